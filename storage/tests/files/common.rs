//! Shared by the storage tests: entries, snapshots, and functions that append, sync and recover.
#![allow(dead_code)] // Each test binary uses only a part of it.

use ringd_storage::ids::{ClusterId, EtcdIndex, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::io::medium::Medium;
use ringd_storage::io::medium::StoredFile as _;
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::log::format::{Identity, SnapshotMarker};
use ringd_storage::log::record::{Entry, EntryKind};
use ringd_storage::log::recover::{Recovered, recover};
use ringd_storage::log::sync::SyncOperation;
use ringd_storage::log::wal::{Appended, Wal, WalOptions};
use ringd_storage::log::walk::WalkError;
use ringd_storage::snapshot::{SnapshotMeta, SnapshotWriter};

/// The owner of all logs and snapshots.
pub const IDENTITY: Identity = Identity { cluster: ClusterId::new(0xc0ffee), member: MemberId::new(0xabcd) };

/// The segment size for [`recover_memory`].
pub const SEGMENT_BYTES: u64 = 16 << 10;

pub fn options(segment_bytes: u64) -> WalOptions {
    WalOptions { segment_bytes, spares: 1, epoch_seed: 42 }
}

pub fn entry(term: u64, index: u64, data: &[u8]) -> Entry {
    Entry {
        term: Term::new(term),
        index: RaftIndex::new(index),
        kind: EntryKind::Normal,
        data: data.to_vec(),
        context: Vec::new(),
    }
}

/// Appends the entries in one frame.
pub fn append<M: Medium>(wal: &mut Wal<M>, entries: &[Entry]) -> Appended {
    let mut frame = wal.begin();
    entries.iter().for_each(|entry| frame.push_entry(&entry.as_ref()));
    frame.finish().unwrap()
}

pub fn sync<M: Medium>(wal: &mut Wal<M>) {
    if let Some(ticket) = wal.begin_sync().unwrap() {
        ticket.run().unwrap();
        wal.finish_sync(ticket);
    }
    assert_eq!(wal.durable(), wal.appended());
}

/// Recovers a log without snapshots.
pub fn recover_memory(medium: &MemoryMedium) -> Result<Recovered<MemoryMedium>, WalkError> {
    recover(medium.clone(), &MemoryMedium::new(), options(SEGMENT_BYTES))
}

/// Writes a snapshot without items. `identity` is the member that wrote it.
pub fn publish_snapshot(snaps: &MemoryMedium, identity: Identity, marker: SnapshotMarker) {
    let meta = SnapshotMeta {
        identity,
        marker,
        etcd_index: EtcdIndex::new(marker.index.get()),
        voters: vec![IDENTITY.member],
        learners: Vec::new(),
        items: 0,
        base: None,
        created: UnixNanos::ZERO,
    };
    SnapshotWriter::new(meta).publish(snaps.clone(), &mut || {}).unwrap();
}

/// Begins a sync whose write doesn't end, so that a crash keeps any of its sectors.
pub fn begin_write(wal: &mut Wal<MemoryMedium>) {
    let ticket = wal.begin_sync().unwrap().unwrap();
    let [SyncOperation::Write(write)] = ticket.operations() else { panic!("{ticket:?}") };
    write.file.write_at(&write.pages, write.offset).unwrap();
}
