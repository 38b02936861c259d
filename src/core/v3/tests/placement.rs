//! Random commands for a key space whose values move to snapshot files, compared with one that has all values in memory.

use std::time::Duration;

use proptest::prelude::*;
use ringd_storage::ids::{RaftIndex, Term};
use ringd_storage::payload::v3::{DeleteRange, KeyRange, Put, Range, SortTarget, Write};

use super::super::snapshot_files::SnapshotFiles;
use super::super::versions::NONE;
use super::super::{
    Body, KeyValue, Mvcc, MvccLoader, NeededValues, Rejection, Response, WatchRead, WatchRequest, check,
};
use super::model::{CONTEXT, Draw, apply, capture, load, write};

const LONG_KEYS: KeyRange<'static> = KeyRange { key: b"k", end: b"l" };

/// The snapshot files of a key space.
#[derive(Default)]
struct Files {
    snapshots: SnapshotFiles,
}

impl Files {
    fn provide(&self, needed: &mut NeededValues) {
        let found = needed.take_missing().into_iter().map(|kv| (kv.clone(), self.snapshots.with_value(&kv)));
        needed.provide(found.collect::<Vec<_>>());
    }

    /// Adds the values to a response.
    fn complete(&self, body: &mut Body) {
        let all = |kvs: &mut Vec<KeyValue>| kvs.iter_mut().for_each(|kv| *kv = self.snapshots.with_value(kv));
        match body {
            Body::Range(result) => all(&mut result.kvs),
            Body::Put { prev } => *prev = prev.as_ref().map(|prev| self.snapshots.with_value(prev)),
            Body::DeleteRange { prevs, .. } => all(prevs),
            Body::Txn { responses, .. } => responses.iter_mut().for_each(|response| self.complete(&mut response.body)),
            _ => {}
        }
    }

    fn apply(&self, store: &mut Mvcc, write: &Write<'_>) -> Result<Response, Rejection> {
        let mut result = store.apply(write, CONTEXT);
        while result.is_none() {
            if let Some(needed) = store.needed() {
                self.provide(needed);
            }
            result = store.resume();
        }
        let mut response = result.expect("the loop ends with a result")?;
        self.complete(&mut response.body);
        Ok(response)
    }

    fn save(&mut self, store: &mut Mvcc) {
        let mut items = Vec::new();
        store.snapshot_begin(self.snapshots.has_snapshot());
        while store.capture_step(&mut items, 100).is_more() {}
        self.snapshots.save(items);
        store.snapshot_stored();
    }

    /// Points values in older files to the newest file. Moves replaced values from memory to that file, and with `frees_memory` all.
    fn place(&mut self, store: &mut Mvcc, frees_memory: bool) {
        self.snapshots.open_newest(|key, item, older| {
            store.place_change(item, key.last_chunk().copied().map(u32::from_be_bytes), older, frees_memory);
        });
        self.snapshots.open.retain(|number, _| store.uses_file(*number));
    }

    /// Loads the newest snapshot, as after a restart.
    fn load(&mut self) -> Option<Mvcc> {
        let mut loader = MvccLoader::new(9);
        let is_loaded = self.snapshots.restart(|key, value| assert_eq!(loader.item(key, value), Ok(true)));
        is_loaded.then(|| loader.finish().unwrap())
    }

    /// Brings the current values into memory.
    fn load_values(&self, store: &mut Mvcc) {
        for kv in store.current_on_disk(b"", usize::MAX).0 {
            store.load_value(&kv, self.snapshots.with_value(&kv));
        }
    }

    fn hash(&self, store: &Mvcc) -> u32 {
        let mut reader = store.begin_hash(0).unwrap();
        loop {
            if let Some(found) = reader.slice(store).unwrap() {
                return found.hash;
            }
            self.provide(reader.needed());
        }
    }

    fn export(&self, store: &Mvcc) -> Vec<u8> {
        let (mut export, mut file) = (store.begin_export(RaftIndex::new(1), Term::new(1)).unwrap(), Vec::new());
        while export.step(store, &mut file).unwrap().is_more() {
            self.provide(export.needed());
        }
        file
    }

    fn read(&self, store: &Mvcc, query: &Range<'_>) -> Response {
        let mut reader = store.begin_range(query).unwrap();
        while reader.step(store, 2).unwrap().is_more() {
            self.provide(reader.needed());
        }
        let mut response = reader.finish(store);
        self.complete(&mut response.body);
        response
    }

    /// All events that can be read.
    fn events(&self, store: &mut Mvcc) -> Vec<(KeyValue, Option<KeyValue>)> {
        let start_revision = store.compacted().get().max(1).cast_signed();
        let range = KeyRange { key: b"\0", end: b"\0" };
        let request = WatchRequest { range, start_revision, no_put: false, no_delete: false, prev_kv: false };
        let (watcher, mut events) = (store.watch(&request, 0).unwrap(), Vec::new());
        while store.read_watch(watcher, 30, &mut events) != WatchRead::CaughtUp {}
        store.unwatch(watcher);
        events.iter().map(|event| (self.snapshots.with_value(&event.kv), event.prev.clone())).collect()
    }
}

/// Frees all replaced values that no client needs.
fn release(store: &mut Mvcc) {
    while store.release_some().is_more() {}
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(400) })]

    #[test]
    fn results_do_not_depend_on_where_values_are_stored(
        steps in proptest::collection::vec((0..24_usize, any::<u64>()), 1..120),
    ) {
        let (mut whole, mut store, mut files) = (Mvcc::new(5), Mvcc::new(5), Files::default());
        for (kind, seed) in steps {
            let mut draw = Draw(seed);
            match kind {
                0..14 => {
                    let write = write(&mut draw, kind, whole.revision().get());
                    if check(&write, 128).is_ok() {
                        prop_assert_eq!(files.apply(&mut store, &write), apply(&mut whole, &write), "{:?}", write);
                    }
                }
                14 => {
                    store.compact_some();
                    whole.compact_some();
                }
                15 | 16 => files.save(&mut store),
                17 => {
                    files.snapshots.merge();
                }
                18 | 19 => files.place(&mut store, draw.below(2) == 0),
                22 => files.load_values(&mut store),
                23 => {
                    release(&mut store);
                    let versions = &store.versions;
                    let mut replaced = (0..versions.slots()).map(|id| versions[id].older).filter(|id| *id != NONE);
                    prop_assert!(replaced.all(|id| versions.copy_of(id).is_none()));
                }
                20 => {
                    files.save(&mut store);
                    store = files.load().unwrap();
                    let items = capture(&mut whole, &mut |_| {});
                    whole = if items.is_empty() { Mvcc::new(5) } else { load(&items) };
                }
                _ => {
                    let query = Range { target: SortTarget::Value, ..Range::new(KeyRange { key: b"\0", end: b"\0" }) };
                    prop_assert_eq!(files.read(&store, &query), files.read(&whole, &query));
                    prop_assert_eq!(files.hash(&store), files.hash(&whole));
                    prop_assert_eq!(files.events(&mut store), files.events(&mut whole));
                }
            }
        }
        for store in [&mut store, &mut whole] {
            while store.has_compacted() {
                store.compact_some();
            }
        }
        prop_assert!(files.export(&store) == files.export(&whole));
    }
}

#[test]
fn values_in_files_need_no_memory() {
    let (mut store, mut files) = (Mvcc::new(5), Files::default());
    for key in 0..100_u32 {
        apply(&mut store, &Write::Put(Put::new(&key.to_be_bytes(), &[7; 1000]))).unwrap();
    }
    let (bytes, memory) = (store.bytes(), store.memory());
    files.save(&mut store);
    files.place(&mut store, false);
    assert_eq!(store.memory(), memory);
    files.place(&mut store, true);
    assert!(store.memory() < memory / 6 && store.bytes() == bytes, "{} of {memory}", store.memory());
    // A response that is being created keeps its file open.
    let response = store.range(&Range::new(KeyRange::one(&[0; 4]))).unwrap();
    files.snapshots.merge();
    files.place(&mut store, false);
    assert_eq!(files.snapshots.open.len(), 2);
    drop(response);
    files.place(&mut store, false);
    assert_eq!(files.snapshots.open.len(), 1);
}

#[test]
fn replaced_values_leave_the_memory_unless_a_watcher_needs_them() {
    let (mut store, mut files) = (Mvcc::new(5), Files::default());
    let put = |store: &mut Mvcc, key: &[u8]| apply(store, &Write::Put(Put::new(key, &[7; 1000]))).unwrap().revision;
    let first = put(&mut store, b"once");
    let early = [(); 3].map(|()| put(&mut store, b"hot"));
    let watch = WatchRequest {
        range: KeyRange::one(b"hot"),
        start_revision: 0,
        no_put: false,
        no_delete: false,
        prev_kv: true,
    };
    let watcher = store.watch(&watch, 1).unwrap();
    let unread = [(); 3].map(|()| put(&mut store, b"hot"));

    assert!(store.may_have_replaced_values());
    files.save(&mut store);
    files.place(&mut store, false);

    let is_in_memory = |revision| store.version(b"hot", revision).unwrap().is_in_memory();
    assert_eq!(early.map(is_in_memory), [false, false, true], "the last one is the prev_kv of an unread event");
    assert_eq!(unread.map(is_in_memory), [true; 3]);
    assert!(store.version(b"once", first).unwrap().is_in_memory());

    store.take_events(watcher, &mut Vec::new());
    release(&mut store);
    assert_eq!(unread.map(|revision| store.version(b"hot", revision).unwrap().is_in_memory()), [false, false, true]);
}

/// A key space with ten long values, which are in memory and in a file.
fn saved() -> (Mvcc, Files) {
    let (mut store, mut files) = (Mvcc::new(5), Files::default());
    (0..10).for_each(|key| put_long(&mut store, key));
    files.save(&mut store);
    files.place(&mut store, false);
    (store, files)
}

fn put_long(store: &mut Mvcc, key: u8) {
    apply(store, &Write::Put(Put::new(&[b'k', key], &[key; 1000]))).unwrap();
}

/// The number of long values in memory when no more can be freed.
fn long_values(store: &mut Mvcc) -> u64 {
    release(store);
    (store.memory() + 500 - store.fixed_memory()) / 1000
}

#[test]
fn saved_values_leave_the_memory_when_they_are_replaced() {
    for (merges, restarts) in [(false, false), (true, false), (false, true), (true, true)] {
        let (mut store, mut files) = saved();
        if restarts {
            store = files.load().unwrap();
            files.load_values(&mut store);
        }
        if merges {
            files.snapshots.merge();
            files.place(&mut store, false);
        }
        assert_eq!((long_values(&mut store), files.snapshots.open.len()), (10, 1));

        let all = Range { revision: store.revision().get().cast_signed(), ..Range::new(LONG_KEYS) };
        let before = files.read(&store, &all).body;
        (0..4).for_each(|key| put_long(&mut store, key));
        assert_eq!(long_values(&mut store), 10);
        apply(&mut store, &Write::DeleteRange(DeleteRange { range: LONG_KEYS, prev_kv: false })).unwrap();
        assert_eq!(long_values(&mut store), 4, "no file has the new values");
        assert_eq!(files.read(&store, &all).body, before);

        files.save(&mut store);
        files.place(&mut store, false);
        assert_eq!(long_values(&mut store), 0);
    }
}

#[test]
fn clients_keep_replaced_values_in_memory_for_some_seconds() {
    for is_paged in [false, true] {
        let (mut store, _files) = saved();
        let page = Range { revision: store.revision().get().cast_signed(), limit: 1, ..Range::new(LONG_KEYS) };
        let _reader = (!is_paged).then(|| store.begin_range(&page).unwrap());

        let counts = [(); 10].map(|()| {
            if is_paged {
                store.range(&page).unwrap();
            }
            if store.revision().get().cast_signed() == page.revision {
                (0..10).for_each(|key| put_long(&mut store, key));
            }
            store.tick_readers(Duration::from_secs(1));
            long_values(&mut store)
        });
        assert_eq!((counts[3], counts[9]), (20, 10));
    }
}

#[test]
fn a_value_that_was_replaced_during_its_read_is_not_loaded() {
    let (_, mut files) = saved();
    let mut store = files.load().unwrap();
    let (reading, _) = store.current_on_disk(b"", usize::MAX);
    put_long(&mut store, 0);
    reading.iter().for_each(|kv| store.load_value(kv, files.snapshots.with_value(kv)));
    assert_eq!(long_values(&mut store), 10);
}

#[test]
fn a_captured_snapshot_has_no_copy_of_long_values() {
    for is_layer in [false, true] {
        let mut store = Mvcc::new(5);
        for key in 0..100_u32 {
            apply(&mut store, &Write::Put(Put::new(&key.to_be_bytes(), &[7; 4000]))).unwrap();
        }
        apply(&mut store, &Write::Put(Put::new(b"short", b"value"))).unwrap();

        let (mut items, mut shared, mut slices) = (Vec::new(), Vec::new(), 0);
        store.snapshot_begin(is_layer);
        while store.capture_step_sharing(&mut items, Some(&mut shared), 2000).is_more() {
            slices += 1;
        }
        assert!(items.len() < 10_000 && slices >= 10, "{} bytes in {slices} slices", items.len());
        assert_eq!(shared.len(), 100);
        assert!(shared.iter().all(|version| std::sync::Arc::strong_count(version) == 2));
    }
}

#[test]
fn a_hash_reads_each_value_once() {
    const KEYS: u32 = 100;
    let (mut store, mut files) = (Mvcc::new(5), Files::default());
    for key in 0..KEYS {
        apply(&mut store, &Write::Put(Put::new(&key.to_be_bytes(), &[7; 1000]))).unwrap();
    }
    files.save(&mut store);
    files.place(&mut store, true);
    let (mut reader, mut provided) = (store.begin_hash(0).unwrap(), 0);
    while reader.slice(&store).unwrap().is_none() {
        let missing = reader.needed().take_missing();
        // Only the first of several values has to be read from the disk, so the others arrive earlier.
        let cached = &missing[usize::from(missing.len() > 1)..];
        provided += cached.len();
        reader
            .needed()
            .provide(cached.iter().map(|kv| (kv.clone(), files.snapshots.with_value(kv))).collect::<Vec<_>>());
    }
    assert_eq!(provided, KEYS as usize);
}

#[test]
fn current_values_are_copied_once_after_many_others_have_left() {
    let (mut store, mut files) = saved();
    let addresses =
        |store: &Mvcc| -> Vec<_> { (0..10).map(|key| store.newest(&[b'k', key]).unwrap().stored().as_ptr()).collect() };
    let wait = |store: &mut Mvcc| (0..4).for_each(|_| store.tick_readers(Duration::from_secs(1)));

    (0..50).for_each(|number| put_long(&mut store, number % 10));
    wait(&mut store);
    assert!(!store.is_repacking());
    files.save(&mut store);
    files.place(&mut store, false);
    assert_eq!(long_values(&mut store), 10);

    let (before, memory, shared) = (addresses(&store), store.memory(), store.newest(b"k\0").unwrap().clone());
    wait(&mut store);
    let slices = std::iter::repeat_with(|| store.repack_some()).take_while(|step| step.is_more()).count();
    let moved = addresses(&store).into_iter().zip(before).filter(|(now, before)| now != before).count();
    assert!(slices >= 4 && moved == 9, "{moved} values in {slices} slices");
    assert!(store.newest(b"k\0").unwrap().is_same(&shared) && store.memory() == memory);

    wait(&mut store);
    assert!(!store.is_repacking());
    put_long(&mut store, 1);
    assert_eq!(long_values(&mut store), 10, "the copy in the file is still known");
}
