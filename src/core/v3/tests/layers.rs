//! Snapshot layers of a changing key space, compared with complete snapshots.

use std::collections::BTreeMap;

use proptest::prelude::*;
use ringd_storage::ids::{ClusterId, EtcdIndex, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::log::format::{Identity, SnapshotMarker};
use ringd_storage::payload::v3::{Put, Write};
use ringd_storage::snapshot::{
    Publish, SnapshotError, SnapshotMeta, SnapshotReader, SnapshotWriter, retain, snapshot_name,
};

use super::super::{Mvcc, check};
use super::model::{Draw, apply, capture, load, write};

type Items = BTreeMap<Vec<u8>, Vec<u8>>;

/// Writes snapshots, each based on the previous one.
struct LayerWriter {
    disk: MemoryMedium,
    base: Option<SnapshotMarker>,
    /// The snapshot in progress: the items that were written so far, and the expected content.
    running: Option<(Vec<u8>, Items)>,
    number: u64,
}

impl LayerWriter {
    fn new() -> Self {
        Self { disk: MemoryMedium::new(), base: None, running: None, number: 0 }
    }

    /// Starts a snapshot, or writes its next slice, or publishes it after the last slice. If `fails` is set, the publication
    /// fails.
    fn advance(&mut self, store: &mut Mvcc, budget: usize, fails: bool) {
        let Some((written, _)) = &mut self.running else {
            self.running = Some((Vec::new(), capture(store, &mut |_| {})));
            store.snapshot_begin(self.base.is_some());
            return;
        };
        if store.capture_step(written, budget).is_more() {
            return;
        }
        let (written, expected) = self.running.take().expect("a snapshot is in progress");
        if fails {
            store.snapshot_failed();
            return;
        }
        self.number += 1;
        let marker = SnapshotMarker { index: RaftIndex::new(self.number), term: Term::new(1) };
        let mut writer = SnapshotWriter::new(SnapshotMeta {
            identity: Identity { cluster: ClusterId::new(1), member: MemberId::new(1) },
            marker,
            etcd_index: EtcdIndex::ZERO,
            voters: Vec::new(),
            learners: Vec::new(),
            items: 0,
            base: self.base.replace(marker),
            created: UnixNanos::ZERO,
        });
        writer.push_chunk(written);
        writer.publish(self.disk.clone(), &mut || {}).unwrap();
        store.snapshot_stored();
        let items = self.read(marker);
        // The snapshot of an empty key space may still have the record of revisions.
        let is_equal = items == expected || expected.is_empty() && capture(&mut load(&items), &mut |_| {}).is_empty();
        assert!(is_equal, "snapshot {}: {items:?} is not {expected:?}", self.number);
    }

    fn finish(&mut self, store: &mut Mvcc) {
        while self.running.is_some() {
            self.advance(store, 100, false);
        }
    }

    fn read(&self, marker: SnapshotMarker) -> Items {
        let mut items = Items::new();
        let read = SnapshotReader::open(&self.disk, &snapshot_name(marker)).unwrap().for_each(|key, value| {
            items.insert(key.to_vec(), value.to_vec());
            Ok::<_, SnapshotError>(())
        });
        read.unwrap();
        items
    }

    /// Merges all layers into one file.
    fn merge(&mut self) {
        let Some(base) = self.base else { return };
        let before = self.read(base);
        let layers = SnapshotReader::open(&self.disk, &snapshot_name(base)).unwrap();
        Publish::merging(self.disk.clone(), &layers).run(&mut || {}, &mut |_| {}).unwrap();
        assert_eq!(retain(&self.disk, 1, base, base.index).unwrap().unwrap().layers, 1);
        assert_eq!(self.read(base), before);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(600) })]

    #[test]
    fn layers_together_equal_a_complete_snapshot(
        steps in proptest::collection::vec((0..24_usize, any::<u64>()), 1..200),
        budget in 1..200_usize,
    ) {
        let (mut store, mut writer) = (Mvcc::new(5), LayerWriter::new());
        for (kind, seed) in steps {
            let mut draw = Draw(seed);
            match kind {
                0..14 => {
                    let write = write(&mut draw, kind, store.revision().get());
                    if check(&write, 128).is_ok() {
                        let _ = apply(&mut store, &write);
                    }
                }
                14 => store.compact_some(),
                // Deletes a range.
                15 => {
                    let _ = apply(&mut store, &write(&mut draw, 6, 0));
                }
                16 => {
                    let revision = i64::try_from(store.revision().get()).unwrap();
                    let _ = apply(&mut store, &Write::Compact { revision });
                    while store.has_compacted() {
                        store.compact_some();
                    }
                }
                17..23 => writer.advance(&mut store, budget, seed.is_multiple_of(5)),
                _ => {
                    writer.finish(&mut store);
                    writer.merge();
                    // After a restart, the state is loaded from the files.
                    if let Some(base) = writer.base {
                        store = load(&writer.read(base));
                    }
                }
            }
        }
        writer.finish(&mut store);
        writer.advance(&mut store, budget, false);
        writer.finish(&mut store);
    }
}

#[test]
fn a_layer_contains_only_changes() {
    let (mut store, mut writer) = (Mvcc::new(5), LayerWriter::new());
    let value = [7; 1000];
    let put = |store: &mut Mvcc, from: u32, to: u32| {
        for key in from..to {
            apply(store, &Write::Put(Put::new(&key.to_be_bytes(), &value))).unwrap();
        }
    };
    let mut sizes = Vec::new();
    put(&mut store, 0, 200);
    for new in [10, 0, 5] {
        writer.advance(&mut store, usize::MAX, false);
        writer.finish(&mut store);
        let name = snapshot_name(writer.base.unwrap());
        sizes.push(writer.disk.contents(&name).unwrap().len());
        put(&mut store, 0, new);
        let revision = i64::try_from(store.revision().get()).unwrap();
        let _ = apply(&mut store, &Write::Compact { revision });
        while store.has_compacted() {
            store.compact_some();
        }
    }
    assert!(sizes[0] > 200_000 && (10_000..12_000).contains(&sizes[1]) && sizes[2] < 1000, "{sizes:?}");
}
