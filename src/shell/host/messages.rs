//! Helpers for messages: the wording of I/O errors, and a rate limit for log messages that clients can cause.

use std::cell::Cell;
use std::io::{self, ErrorKind};

const LINES_PER_SECOND: u32 = 20;

/// A rate limit for log messages, so that clients can't fill the disk.
#[derive(Debug, Default)]
pub struct LogLimit {
    second: Cell<u64>,
    lines: Cell<u32>,
}

impl LogLimit {
    /// Whether another message may be logged in this second.
    pub fn may_log(&self, second: u64) -> bool {
        if self.second.replace(second) != second {
            self.lines.set(0);
        }
        self.lines.set(self.lines.get().saturating_add(1));
        self.lines.get() <= LINES_PER_SECOND
    }
}

/// The message for an I/O error in the wording of Go programs, which operators know from etcd.
#[must_use]
pub fn why(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::NotFound => "no such file or directory".to_owned(),
        ErrorKind::PermissionDenied => "permission denied".to_owned(),
        ErrorKind::IsADirectory => "is a directory".to_owned(),
        ErrorKind::NotADirectory => "not a directory".to_owned(),
        ErrorKind::ReadOnlyFilesystem => "read-only file system".to_owned(),
        _ => error.to_string(),
    }
}
