//! Snapshot layers of a changing store, compared with the store.

use proptest::prelude::*;
use ringd_storage::ids::{ClusterId, MemberId, RaftIndex, Term};
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::log::format::{Identity, SnapshotMarker};
use ringd_storage::snapshot::{Removal, SnapshotError, SnapshotMeta, SnapshotReader, SnapshotWriter, push_removal};

use super::histories::{Driver, Step, any_step};
use super::*;

/// Writes snapshots, each based on the previous one.
struct Saver {
    disk: MemoryMedium,
    base: Option<SnapshotMarker>,
    /// The snapshot in progress: the items that were written so far, and the expected content.
    running: Option<(Vec<u8>, Items)>,
    number: u64,
}

impl Saver {
    /// Starts a snapshot, or writes its next slice, or publishes it after the last slice. If `fails` is set, the publication
    /// fails.
    fn advance(&mut self, store: &mut Store, budget: usize, fails: bool) {
        let Some((written, _)) = &mut self.running else {
            let mut head = Vec::new();
            push_removal(&mut head, &[&[ItemClass::Event as u8]], Removal::Prefix);
            self.running = Some((head, plain_items(store)));
            store.snapshot_begin(usize::MAX, self.base.is_some());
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
        let (name, _) = writer.publish(self.disk.clone(), &mut || {}).unwrap();
        store.snapshot_stored();
        let mut items = Items::new();
        let read = SnapshotReader::open(&self.disk, &name).unwrap().for_each(|key, value| {
            items.insert(key.to_vec(), value.to_vec());
            Ok::<_, SnapshotError>(())
        });
        read.unwrap();
        assert!(items == expected, "snapshot {} differs from the store at its start", self.number);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn layers_together_equal_the_store(
        steps in proptest::collection::vec((any_step(), 0..6_u8), 1..200),
        budget in 1..2000_usize,
    ) {
        let mut driver = Driver::new(Store::new(&small_options()));
        let mut saver = Saver { disk: MemoryMedium::new(), base: None, running: None, number: 0 };
        for (step, then) in &steps {
            driver.step(step);
            if *then > 2 || saver.running.is_some() {
                saver.advance(&mut driver.store, budget, *then == 0);
            }
        }
        while saver.running.is_some() {
            saver.advance(&mut driver.store, budget, false);
        }
        // A loaded store continues with the next layer.
        if saver.base.is_some() {
            let items = plain_items(&driver.store);
            saver.advance(&mut driver.store, budget, false);
            while saver.running.is_some() {
                saver.advance(&mut driver.store, budget, false);
            }
            let mut twin = Driver::new(load(&items));
            (twin.now, twin.events) = (driver.now, twin.store.history.iter().map(Rc::clone).collect());
            let writes = steps.iter().map(|(step, _)| step).filter(|step| !matches!(step, Step::Watch { .. } | Step::Unwatch(_)));
            writes.for_each(|step| twin.step(step));
            saver.advance(&mut twin.store, budget, false);
            while saver.running.is_some() {
                saver.advance(&mut twin.store, budget, false);
            }
        }
    }
}
