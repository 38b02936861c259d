//! Prepares the start: determines the role of the process and its cluster, opens the data directory, and recovers the
//! node.
//!
//! | module | content |
//! |---|---|
//! | `open`, `load` | the data directory and its recovery |
//! | `start`, `step`, `explain` | the loop around the core's decision, the step that follows, and the messages |
//! | `disk`, `survey`, `rounds` | the inputs of that decision. A running member restarts, so only the start repairs |
//! | `discovery`, `peer_urls` | finding the founders, and which peer URLs are equal |
//! | `restore`, `archived_log` | `--ringd-restore-from` |
//! | `etcd` | the start on etcd's files |

mod archive_choice;
mod archived_log;
pub mod check;
pub(crate) mod directory;
pub(crate) mod discovery;
mod discovery_v3;
mod disk;
pub mod etcd;
mod explain;
pub mod identity;
pub mod load;
pub mod open;
pub(crate) mod other_process;
mod peer_urls;
mod restore;
pub(crate) mod role;
pub(crate) mod rounds;
pub(crate) mod srv;
mod start;
mod step;
pub(crate) mod survey;

use std::io;

use glommio::GlommioError;

/// The reason why the process can't start. Most messages contain the remedy.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot start the executor, because file descriptors, threads or memory are missing: {0}")]
    Executor(#[from] GlommioError<()>),
    #[error(transparent)]
    DataDir(#[from] ringd_storage::dir::datadir::DataDirError),
    #[error(transparent)]
    Recover(#[from] ringd_storage::log::walk::WalkError),
    #[error(transparent)]
    Create(#[from] ringd_storage::log::wal::CreateError),
    #[error("cannot write the first records of the log: {0}")]
    Bootstrap(String),
    #[error(transparent)]
    EtcdDir(#[from] ringd_storage::etcd::dir::DirError),
    #[error("cannot start in place of etcd, whose data is unchanged: {0}")]
    Import(String),
    #[error("cannot restore from {0}")]
    Restore(String),
    #[error(transparent)]
    Load(#[from] LoadSnapshotError),
    #[error(
        "the keys of this member don't fit into its memory: {loaded_percent} % of the snapshot take {used_mib} MiB. Give the \
         member more memory, or raise --ringd-memory if the system has swap space"
    )]
    Memory { loaded_percent: u64, used_mib: u64 },
    #[error("{0}")]
    Config(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A valid snapshot file whose items don't form a valid state.
#[derive(Debug, thiserror::Error)]
#[error("{file}: {reason}; check the file with `ringwal verify`")]
pub struct LoadSnapshotError {
    pub file: String,
    pub reason: String,
}
