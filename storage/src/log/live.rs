//! Notices if another program has removed, replaced or truncated the segment to which the log writes. Writes and syncs of the open
//! file still succeed then, but recovery wouldn't find their frames.

use std::io;

use crate::io::medium::{Access, Medium, StoredFile};

/// The name of a segment, and the file that it must lead to.
#[derive(Clone, Debug)]
pub struct LiveSegment<F> {
    pub(super) name: String,
    pub(super) file: F,
    pub(super) bytes: u64,
}

impl<F: StoredFile> LiveSegment<F> {
    /// Describes what has happened to the file, if that is certain. This blocks.
    pub fn damage(&self, medium: &impl Medium<File = F>) -> Option<String> {
        let what = match medium.open(&self.name, Access::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => "removed",
            Ok(found) if found.id().zip(self.file.id()).is_some_and(|(found, own)| found != own) => "replaced",
            Ok(found) if found.len_bytes().is_ok_and(|bytes| bytes < self.bytes) => "truncated",
            _ => return None,
        };
        Some(format!("{} was {what}", medium.path_of(&self.name)))
    }
}
