//! What the commands that create data directories ([`ringd_storage::dir::new_data_dir`]) have in common.

use std::io;
use std::path::{Path, PathBuf};

use ringd_storage::dir::datadir::DataDirError;
use ringd_storage::ids::Revision;
use ringd_storage::log::wal::{AppendError, CreateError, SyncError};
use ringd_storage::log::walk::WalkError;
use ringd_storage::snapshot::SnapshotError;

/// Why a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum NewDirError {
    /// A file or a directory is missing or can't be used.
    #[error("{what} {path}: {why}")]
    Path { what: &'static str, path: PathBuf, why: String },
    #[error(transparent)]
    Source(#[from] WalkError),
    /// A snapshot of the source can't be read, or one of the target can't be written.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The target is in use or can't be created.
    #[error(transparent)]
    Target(#[from] DataDirError),
    /// The source's log contains an entry that ringd doesn't write.
    #[error("the entry at raft index {index} {why}: `ringwal dump` prints it")]
    Entry { index: u64, why: String },
    #[error("cannot write the log of the backup: {0}")]
    Log(String),
    /// Another error, with its complete message.
    #[error("{0}")]
    Other(String),
    #[error("the copy differs from its source: {0}")]
    Differs(String),
}

impl From<AppendError> for NewDirError {
    fn from(error: AppendError) -> Self {
        NewDirError::Log(error.to_string())
    }
}

impl From<SyncError> for NewDirError {
    fn from(error: SyncError) -> Self {
        NewDirError::Log(error.to_string())
    }
}

impl From<CreateError> for NewDirError {
    fn from(error: CreateError) -> Self {
        NewDirError::Log(error.to_string())
    }
}

/// The error for a failed step with a path, in etcdctl's words.
pub fn path_error<'a>(what: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> NewDirError + 'a {
    move |error| {
        let why = match error.kind() {
            io::ErrorKind::NotFound => "no such file or directory".to_owned(),
            _ => error.to_string(),
        };
        NewDirError::Path { what, path: path.to_owned(), why }
    }
}

/// A random number for an ID.
pub fn random_id() -> Result<u64, NewDirError> {
    let mut bytes = [0; 8];
    let got = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty());
    got.map_err(|e| NewDirError::Other(format!("no random numbers: {e}")))?;
    // 0 means that there is no ID.
    Ok(u64::from_ne_bytes(bytes).max(1))
}

/// The revision after `--bump-revision`.
pub fn bumped(revision: Revision, amount: u64) -> Result<Revision, &'static str> {
    let sum = revision.get().checked_add(amount).filter(|sum| i64::try_from(*sum).is_ok());
    sum.map(Revision::new).ok_or("--bump-revision is too large")
}
