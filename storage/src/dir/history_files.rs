//! History files: segments and snapshots that recovery no longer needs, and that stay for the key history.
//!
//! Such a file keeps its content and its directory, and its name gets a suffix. Recovery and older releases ignore these names, so
//! a missing or damaged history file never affects a start. [`FsMedium::with_history`](crate::io::fs::FsMedium::with_history) shows
//! the files under their former names. Everything here blocks.

use std::io;

use crate::ids::{RaftIndex, SegmentSeq};
use crate::io::medium::{Access, Medium, StoredFile as _};
use crate::log::format::parse_segment_name;
use crate::log::prepare::{Retired, is_no_space};
use crate::snapshot::{LayerReader, SnapshotMeta, parse_snapshot_name};

const SUFFIX: &str = ".history";

pub(crate) fn history_name(name: &str) -> String {
    format!("{name}{SUFFIX}")
}

/// The name that a history file had as a segment or a snapshot. `None` for other files.
#[must_use]
pub fn former_name(name: &str) -> Option<&str> {
    name.strip_suffix(SUFFIX).filter(|name| parse_segment_name(name).is_some() || parse_snapshot_name(name).is_some())
}

/// Turns a segment or a snapshot into a history file. The caller syncs the directory.
pub fn keep<M: Medium>(medium: &M, name: &str) -> io::Result<()> {
    match medium.rename(name, &history_name(name)) {
        // A full XFS can remove a file, but not rename it.
        Err(error) if is_no_space(&error) => medium.remove(name),
        result => result,
    }
}

/// Durably removes the history files for whose former names `is_unwanted` returns true.
pub fn remove<M: Medium>(medium: &M, is_unwanted: impl Fn(&str) -> bool) -> io::Result<()> {
    let mut names = medium.list()?;
    names.retain(|name| former_name(name).is_some_and(&is_unwanted));

    names.iter().try_for_each(|name| medium.remove(name))?;
    if names.is_empty() { Ok(()) } else { medium.sync_dir() }
}

/// A segment of the log or of the history.
#[derive(Clone, Debug)]
pub struct SegmentFile {
    pub name: String,
    pub is_history: bool,
    pub bytes: u64,
    pub seq: SegmentSeq,
    /// The index after the last entry before this segment.
    pub first: RaftIndex,
}

impl SegmentFile {
    /// All segments in a directory, the oldest first.
    pub fn list<M: Medium>(medium: &M) -> io::Result<Vec<Self>> {
        let mut found = Vec::new();
        for name in medium.list()? {
            let former = former_name(&name);
            let Some((seq, first)) = parse_segment_name(former.unwrap_or(&name)) else { continue };
            found.push(Self { is_history: former.is_some(), bytes: size(medium, &name)?, name, seq, first });
        }
        Ok(found)
    }

    /// Gives up a history file. The caller recycles or deletes it.
    #[must_use]
    pub fn into_retired(self) -> Retired {
        Retired { name: self.name, bytes: self.bytes }
    }
}

/// A snapshot file for recovery or of the history.
#[derive(Clone, Debug)]
pub struct SnapshotFile {
    /// The name without the suffix of history files.
    pub name: String,
    pub is_history: bool,
    pub bytes: u64,
    /// `None` if the file is damaged.
    pub meta: Option<SnapshotMeta>,
}

impl SnapshotFile {
    /// All snapshot files in a directory, sorted by name. History files never change, so those in `known`, which is sorted in the
    /// same way, aren't read again.
    pub fn list<M: Medium>(medium: &M, known: &[Self]) -> io::Result<Vec<Self>> {
        let mut found = Vec::new();
        for stored in medium.list()? {
            let (name, is_history) = former_name(&stored).map_or((stored.as_str(), false), |name| (name, true));
            match known.binary_search_by_key(&name, |file| &file.name) {
                Ok(at) if is_history && known[at].is_history => found.push(known[at].clone()),
                _ if parse_snapshot_name(name).is_some() => {
                    let bytes = size(medium, &stored)?;
                    let meta = LayerReader::open(medium, &stored).ok().map(|file| file.meta().clone());
                    found.push(Self { name: name.to_owned(), is_history, bytes, meta });
                }
                _ => {}
            }
        }
        Ok(found)
    }
}

fn size<M: Medium>(medium: &M, name: &str) -> io::Result<u64> {
    medium.open(name, Access::Read)?.len_bytes()
}
