//! A fixed limit for the files that wait for an archive, for programs that use this crate. A member has a plan for its whole disk.

use std::io;

use super::{ArchiveQueue, Backlog, SourceDir, remove};
use crate::io::medium::Medium as _;

impl ArchiveQueue {
    /// Adds the files that were finished since the last call, and removes the oldest ones beyond the limit. Must be called before
    /// the member removes any file. After an error, the next call continues.
    pub fn scan(&mut self) -> io::Result<Backlog> {
        let bytes_max = self.bytes_max;
        let files = self.hold_with(|dir, given_up| limit(dir, bytes_max, given_up))?;
        Ok(Backlog { files, given_up: std::mem::take(&mut self.given_up) })
    }
}

/// Removes the oldest files that the member no longer has, until the rest takes no more than `bytes_max` and no more than the
/// disk has free. Returns the number of files that are left.
fn limit(dir: &SourceDir, bytes_max: u64, given_up: &mut Vec<String>) -> io::Result<u64> {
    let held = dir.held()?;
    let names = dir.names(&held)?;
    // A file that the member has as well takes no additional space.
    let sizes: Vec<u64> = names.iter().map(|name| held.unshared_bytes(name)).collect();
    let (mut bytes, mut left) = (sizes.iter().sum::<u64>(), names.len() as u64);
    if bytes == 0 {
        return Ok(left);
    }

    let mut free = held.free_bytes()?;
    for (name, size) in names.into_iter().zip(sizes) {
        if bytes <= bytes_max.min(free) {
            break;
        }
        if size > 0 {
            remove(&held, &name)?;
            (bytes, free, left) = (bytes - size, free + size, left - 1);
            given_up.push(name);
        }
    }
    Ok(left)
}
