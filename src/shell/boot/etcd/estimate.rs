//! Estimates the time, the disk space and the memory that ringd needs for etcd's data, and measures the space that it has.

use std::io;
use std::path::Path;

use ringd_storage::dir::usage::Usage;
use ringd_storage::etcd::dir::EtcdDir;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::payload::detached::LOCATION_BYTES;
use ringd_storage::payload::key_value::KeyValueRecord;
use ringd_storage::snapshot::LONG_VALUE_BYTES;

/// The memory of a version of a key besides its content.
const VERSION_MEMORY_BYTES: u64 = 80;
/// The same for the quota.
const VERSION_QUOTA_BYTES: u64 = 33;
/// The size of an item of a snapshot or of an entry in the log besides its content.
const RECORD_BYTES: u64 = 40;
/// The JSON of the v2 store is up to this many times as large as its keys in memory.
const JSON_FACTOR: u64 = 2;
/// The speed of a start with an SSD, including the checks and the loading of the imported state.
const BYTES_PER_SECOND: u64 = 100 << 20;
/// Like [`BYTES_PER_SECOND`], for versions of keys and entries.
const RECORDS_PER_SECOND: u64 = 200_000;

/// The amount of etcd's data in ringd's form.
#[derive(Clone, Copy, Debug, Default)]
pub struct DataSize {
    /// The number of versions of keys in the database.
    pub versions: u64,
    /// The size of the imported snapshot.
    pub state_bytes: u64,
    /// The memory that the imported snapshot needs at least. Long values stay on disk.
    pub memory_bytes: u64,
    /// The size that counts for the quota.
    pub quota_bytes: u64,
    /// The number of entries after the database.
    pub entries: u64,
    pub entries_bytes: u64,
    /// The size of the part of etcd's log that has to be read.
    pub scanned_bytes: u64,
}

impl DataSize {
    /// Counts a version of a key, as etcd has stored it.
    pub fn add_version(&mut self, stored: &[u8]) {
        let KeyValueRecord { key, value, .. } = KeyValueRecord::decode(stored).unwrap_or_default();
        let on_disk = if value.len() < LONG_VALUE_BYTES { 0 } else { value.len() - LOCATION_BYTES };

        self.versions += 1;
        self.quota_bytes += stored.len() as u64 + VERSION_QUOTA_BYTES;
        self.state_bytes += (key.len() + stored.len()) as u64 + RECORD_BYTES;
        self.memory_bytes += (stored.len() - on_disk) as u64 + VERSION_MEMORY_BYTES;
    }

    pub const fn add_v2_store(&mut self, json_bytes: usize) {
        self.state_bytes += json_bytes as u64;
        self.memory_bytes += json_bytes as u64 / JSON_FACTOR;
    }

    pub const fn add_entry(&mut self, bytes: usize) {
        self.entries += 1;
        self.entries_bytes += bytes as u64 + RECORD_BYTES;
    }

    /// The duration of a start.
    pub const fn seconds(&self) -> u64 {
        let bytes = self.state_bytes + self.scanned_bytes;
        1 + bytes / BYTES_PER_SECOND + (self.versions + self.entries) / RECORDS_PER_SECOND
    }
}

/// The free space, and the size of ringd's files from an earlier start, which the next start replaces. Blocks.
pub fn measure_space(etcd: &EtcdDir, data_dir: &Path, wal_dir: &Path) -> io::Result<Usage> {
    let measure = |wal: &Path, snap: &Path| Usage::measure(&FsMedium::open(wal)?, &FsMedium::open(snap)?);
    if let [Some(wal), Some(snap)] = &etcd.own_directories() {
        return measure(wal, snap);
    }

    let snap = etcd.database.as_deref().and_then(Path::parent).unwrap_or(data_dir);
    Ok(Usage { log: 0, snapshots: 0, ..measure(wal_dir, snap)? })
}

/// Rounds up, so that small sizes aren't shown as zero.
pub const fn mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}
