//! Reads etcd's files for `ringwal` and `ringctl restore`. Nothing is written or locked, etcd may be running, and damage is listed
//! and skipped.

mod database;
mod entries;
mod files;
mod start;
mod versions;

use std::io;

pub use super::wal_reader::records::{Found, RecordPlace, Records};
pub use database::{Database, DatabaseHead};
pub use entries::{LogEntries, LogEntry};
pub use files::EtcdFiles;
pub use start::Start;
pub use versions::{REVISION_LIMIT, StoredVersion, StoredVersions};

use super::error::DirError;

/// The reason why reading can't go on.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(
        "etcd has compacted or removed data while it was read. Try again, or read a snapshot or a copy of the directory"
    )]
    Outdated,
    #[error(transparent)]
    File(DirError),
}

impl From<DirError> for ReadError {
    fn from(error: DirError) -> Self {
        match error {
            DirError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => Self::Outdated,
            error => Self::File(error),
        }
    }
}
