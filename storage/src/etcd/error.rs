//! The errors of reading and writing etcd's data directory.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use crate::dir::datadir::DataDirError;
use crate::ids::RaftIndex;
use crate::log::prepare::is_no_space;

const REMEDY: &str = "Keep the directory, and check whether etcd starts with it. If it doesn't, replace the member if its \
                      cluster has others, or restore a backup";

/// The reason why etcd's data directory can't be read or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirError {
    #[error("{path} is in use by another process; stop the etcd or ringd that runs with this directory")]
    InUse { path: PathBuf },
    #[error(
        "there is no log of etcd in {path}. Check that its disk is mounted and that --wal-dir is the same as for etcd"
    )]
    NoLog { path: PathBuf },
    #[error("{path} is damaged at byte {at}: {why}. {REMEDY}")]
    Damaged { path: PathBuf, at: u64, why: &'static str },
    #[error("etcd's log has entry {found} instead of entry {wanted}. {REMEDY}")]
    Gap { found: RaftIndex, wanted: RaftIndex },
    /// A file is missing, or doesn't match the others.
    #[error("{path}: {why}. {REMEDY}")]
    Invalid { path: PathBuf, why: String },
    #[error(
        "{path} contains entry {applied}, but etcd's log ends with entry {last}. Start etcd with this directory, wait until it \
         has caught up with its cluster, stop it, and start ringd again"
    )]
    DatabaseAhead { path: PathBuf, applied: RaftIndex, last: RaftIndex },
    #[error(
        "{path} shows that ringd has replaced etcd's files, or has begun to. Start ringd with the same --data-dir and --wal-dir \
         as before. If you have put etcd's files back, move this file and ringd's other files out of their directories"
    )]
    Exchanged { path: PathBuf },
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The operation had no effect, and can be repeated.
    #[error("cannot {what} {path}: {source}")]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    /// The process must end, because another sync could report success although data was lost.
    #[error("cannot sync {path}: {source}")]
    Sync { path: PathBuf, source: io::Error },
    /// The process must end.
    #[error(
        "the exchange of etcd's files for ringd's is incomplete: {0}. Remove the cause, and start ringd to complete it"
    )]
    Interrupted(Box<DirError>),
}

impl DirError {
    /// Whether the operation can be repeated when the disk has space.
    #[must_use]
    pub fn lacks_space(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_no_space(source))
    }
}

pub(super) fn failed(what: &'static str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> DirError {
    move |source| DirError::Io { what, path: path.as_ref().to_owned(), source }
}

/// Makes the names in a directory durable.
pub(super) fn sync_directory(path: &Path) -> Result<(), DirError> {
    File::open(path).and_then(|opened| opened.sync_all()).map_err(|source| DirError::Sync { path: path.into(), source })
}
