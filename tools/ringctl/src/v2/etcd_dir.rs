//! Reads the keys of the v2 API from a data directory of etcd, including hidden keys, which servers don't list. The etcd may be
//! running.
//!
//! Only data with a valid checksum is used. The newest file may end with an incomplete record.

use std::io;
use std::path::Path;

use ringd_core::etcd::import::V2Keys;
use ringd_core::v2::Store;
use ringd_storage::etcd::dir::DirError;
use ringd_storage::etcd::foreign;
use ringd_storage::etcd::snap::EtcdSnapshot;
use ringd_storage::etcd::wal_scan::WalScan;
use ringd_storage::ids::RaftIndex;

/// Why a directory can't be read.
#[derive(Debug, thiserror::Error)]
pub enum EtcdDirError {
    #[error("{path}: {source}")]
    Io { path: String, source: io::Error },
    #[error("{path} is damaged at byte {at}")]
    Damaged { path: String, at: usize },
    #[error("the log has entry {found} instead of entry {wanted}")]
    Gap { found: u64, wanted: u64 },
    #[error("{0}")]
    Store(String),
    #[error(transparent)]
    Other(DirError),
}

/// The remedies in the messages of [`DirError`] are for a member that starts, so they are left out.
impl From<DirError> for EtcdDirError {
    fn from(error: DirError) -> Self {
        match error {
            DirError::Io { path, source, .. } => Self::Io { path: path.display().to_string(), source },
            DirError::Damaged { path, at, .. } => Self::Damaged { path: path.display().to_string(), at: at as usize },
            DirError::Gap { found, wanted } => Self::Gap { found: found.get(), wanted: wanted.get() },
            other => Self::Other(other),
        }
    }
}

/// Whether etcd has written a `member` folder.
pub fn is_etcd_dir(member: &Path) -> bool {
    foreign::check_directory(&member.join("wal")).is_err()
}

/// The store after the directory's last entry. In a cluster of several members, the last entries may not be committed.
pub fn read(member: &Path) -> Result<Store, EtcdDirError> {
    let snapshot = EtcdSnapshot::read_newest(&member.join("snap"))?;
    let covered = snapshot.as_ref().map_or(RaftIndex::ZERO, |snapshot| snapshot.marker.index);
    let mut keys = V2Keys::new(snapshot.map(|snapshot| snapshot.store).as_deref()).map_err(EtcdDirError::Store)?;

    let log = WalScan::read(&member.join("wal"))?;
    let mut entries = log.entries(covered);
    while let Some(entry) = entries.next()? {
        keys.replay(entry);
    }
    Ok(keys.finish())
}
