//! Random writes for a store whose values move to snapshot files, compared with one that has all values in memory.

use std::convert::Infallible;

use proptest::prelude::*;
use ringd_storage::snapshot::{Removal, SnapshotError, push_removal};

use super::*;
use crate::v3::KeyValue;
use crate::v3::snapshot_files::SnapshotFiles;

const PATHS: [&[u8]; 7] = [b"/a", b"/b", b"/a/b", b"/d/x", b"/d/long/path", b"/d/long", b"/"];
const VALUES: [&[u8]; 5] = [b"", b"x", b"yy", &[7; 200], &[8; 300]];

/// The snapshot files of a store.
#[derive(Default)]
struct Files {
    snapshots: SnapshotFiles,
}

impl Files {
    fn with_value(&self, version: &KeyValue) -> KeyValue {
        self.snapshots.with_value(version)
    }

    fn complete(&self, event: &Rc<Event>) -> Rc<Event> {
        let Ok(event) = event.complete(|version| Ok::<_, Infallible>(self.with_value(version)));
        assert!(event.is_in_memory());
        event
    }

    /// Applies a write, and describes the response and the notifications.
    fn apply(&self, store: &mut Store, write: &KeyWrite<'_>, at: UnixNanos) -> String {
        let mut fired = Vec::new();
        let needed = store.needed_for(write).map(|version| self.with_value(&version));
        let result = store.apply_with(write, needed.as_ref().map(|whole| whole.node_parts().2), at, &mut fired);
        let result = result.map(|event| describe(&self.complete(&event)));
        format!("{result:?} {}", self.describe_fired(&fired))
    }

    fn describe_fired(&self, fired: &[Fired]) -> String {
        fired.iter().map(|fired| describe(&self.complete(&fired.event))).collect()
    }

    fn save(&mut self, store: &mut Store) {
        let mut items = Vec::new();
        push_removal(&mut items, &[&[ItemClass::Event as u8]], Removal::Prefix);
        push_item(&mut items, ItemClass::FormatLevel, &FormatLevel::LEVEL_4);
        store.snapshot_begin(usize::MAX, self.snapshots.has_snapshot());
        while store.capture_step(&mut items, 100).is_more() {}
        self.snapshots.save(items);
        store.snapshot_stored();
    }

    /// Moves values to the newest file. Returns the numbers of all earlier files.
    fn place(&mut self, store: &mut Store, frees_memory: bool) -> Vec<u32> {
        let older = self.snapshots.open_newest(|key, item, older| {
            if key[0] == ItemClass::Node as u8 {
                store.place(&key[1..], item, older, frees_memory);
            }
        });
        self.snapshots.open.retain(|number, _| store.uses_file(*number));
        older
    }

    /// Merges all files. Only the new one is needed afterwards.
    fn merge(&mut self, store: &mut Store) {
        if !self.snapshots.merge() {
            return;
        }
        let older = self.place(store, false);
        let (versions, end) = store.left_in_files(&older, 0);
        assert_eq!(end, None);
        versions.iter().for_each(|version| store.keep_value(&self.with_value(version)));
        drop(versions);
        self.snapshots.open.retain(|number, _| store.uses_file(*number));
    }

    /// Loads the newest snapshot, as after a restart.
    fn load(&mut self) -> Store {
        let mut loader = Loader::new(&StoreOptions { hash_seed: 5, ..small_options() });
        assert!(self.snapshots.restart(|key, value| loader.item(key, value).map(drop).unwrap()), "there is a snapshot");
        loader.finish().unwrap()
    }

    /// The items of the newest snapshot with their values.
    fn items(&self) -> Items {
        let mut items = Items::new();
        let read = self.snapshots.reader().expect("there is a snapshot").for_each(|key, value| {
            items.insert(key.to_vec(), value.to_vec());
            Ok::<_, SnapshotError>(())
        });
        read.unwrap();
        items.remove(&vec![ItemClass::FormatLevel as u8]).expect("the format level");
        items
    }
}

fn push_item<T: serde::Serialize>(out: &mut Vec<u8>, class: ItemClass, value: &T) {
    ringd_storage::snapshot::push_item(out, &[&[class as u8]], |out| codec::encode_into(value, out));
}

fn describe(event: &Event) -> String {
    format!("{} {:?} {:?} {:?};", event.index, event.action, event.node(), event.prev())
}

fn observe(store: &mut Store) {
    let root = PathWatchRequest { path: b"/", recursive: true, stream: true, wait_index: EtcdIndex::ZERO };
    assert!(matches!(store.watch(&root, 0), Ok(WatchStart::Parked(_))));
}

/// A random number below `end` from a part of `seed`.
fn draw(seed: &mut u64, end: usize) -> usize {
    let drawn = *seed % end as u64;
    *seed /= end as u64;
    drawn as usize
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(100) })]

    #[test]
    fn results_do_not_depend_on_where_values_are_stored(
        steps in proptest::collection::vec((0..24_usize, any::<u64>()), 1..120),
    ) {
        let (mut whole, mut store, mut files) = (Store::new(&small_options()), Store::new(&small_options()), Files::default());
        [&mut whole, &mut store].into_iter().for_each(observe);
        for (now, (kind, mut seed)) in steps.into_iter().enumerate() {
            let at = UnixNanos::new(now as u64);
            match kind {
                0..14 => {
                    let path = PATHS[draw(&mut seed, PATHS.len())];
                    let write = KeyWrite {
                        method: [WriteMethod::Put, WriteMethod::Put, WriteMethod::Delete][draw(&mut seed, 3)],
                        value: VALUES[draw(&mut seed, VALUES.len())],
                        refresh: draw(&mut seed, 5) == 0,
                        recursive: draw(&mut seed, 2) == 0,
                        prev_exist: [None, None, Some(true), Some(false)][draw(&mut seed, 4)],
                        prev_value: [None, Some(VALUES[1 + draw(&mut seed, VALUES.len() - 1)])][draw(&mut seed, 2)],
                        expires_at: [None, Some(UnixNanos::new(now as u64 + 9))][draw(&mut seed, 2)],
                        ..KeyWrite::new(WriteMethod::Put, path)
                    };
                    prop_assert_eq!(files.apply(&mut store, &write, at), files.apply(&mut whole, &write, at), "{:?}", write);
                }
                14 => {
                    let (mut of_store, mut of_whole) = (Vec::new(), Vec::new());
                    store.expire(at, 2, &mut of_store);
                    whole.expire(at, 2, &mut of_whole);
                    prop_assert_eq!(files.describe_fired(&of_store), files.describe_fired(&of_whole));
                }
                15 => [&mut whole, &mut store].into_iter().for_each(Store::clear_some),
                16 | 17 => {
                    files.save(&mut store);
                    prop_assert!(files.items() == plain_items(&whole));
                }
                18 => files.merge(&mut store),
                19 | 20 => drop(files.place(&mut store, draw(&mut seed, 3) > 0)),
                21 => {
                    files.save(&mut store);
                    (store, whole) = (files.load(), load(&plain_items(&whole)));
                    [&mut whole, &mut store].into_iter().for_each(observe);
                }
                22 => {
                    // Puts some values back into memory, as if they were damaged in their files.
                    let (versions, _) = store.versions_on_disk(0, usize::MAX);
                    for version in versions.iter().filter(|_| draw(&mut seed, 2) == 0) {
                        let (path, modified, _) = version.node_parts();
                        let known = whole.version(path, modified).expect("the other store has the same versions");
                        prop_assert!(known.is_in_memory() && known == files.with_value(version));
                        store.repair(&known);
                    }
                }
                _ => {
                    let path = PATHS[draw(&mut seed, PATHS.len())];
                    let wait_index = EtcdIndex::new(store.index().get().saturating_sub(draw(&mut seed, 12) as u64).max(1));
                    let request = PathWatchRequest { path, recursive: true, stream: false, wait_index };
                    let found = [&mut store, &mut whole].map(|store| match store.watch(&request, 1) {
                        Ok(WatchStart::Now(event)) => describe(&files.complete(&event)),
                        Ok(WatchStart::Parked(watcher)) => {
                            store.unwatch(watcher);
                            String::new()
                        }
                        Err(error) => error.to_string(),
                    });
                    prop_assert_eq!(&found[0], &found[1]);
                }
            }
            prop_assert_eq!((store.bytes(), store.nodes()), (whole.bytes(), whole.nodes()));
        }
        check(&store);
        files.save(&mut store);
        prop_assert!(files.items() == plain_items(&whole));
        // After a merge, only the new file is needed.
        clear(&mut store);
        files.merge(&mut store);
        prop_assert!(files.snapshots.open.len() <= 1, "{:?}", files.snapshots.open.keys());
    }
}

#[test]
fn values_in_files_need_no_memory() {
    let mut store = Store::new(&StoreOptions { history_events_max: 1, ..StoreOptions::default() });
    let mut files = Files::default();
    for key in 0..100 {
        apply(&mut store, KeyWrite { path: format!("/{key}").as_bytes(), value: &[7; 1000], ..PUT }).unwrap();
    }
    let (bytes, memory) = (store.bytes(), store.memory());
    files.save(&mut store);
    files.place(&mut store, false);
    assert_eq!(store.memory(), memory);
    files.place(&mut store, true);
    assert!(store.memory() < memory / 3 && store.bytes() == bytes, "{} of {memory}", store.memory());
    assert_eq!((store.value_bytes(b"/7"), store.bytes_in_file(b"/7")), (1000, 1000));
    // A caller that is reading the value keeps the file open.
    let read = store.lookup(b"/7").unwrap().version_in_file().expect("the value is in a file");
    files.merge(&mut store);
    assert_eq!(files.snapshots.open.len(), 2);
    drop(read);
    files.place(&mut store, false);
    assert_eq!(files.snapshots.open.len(), 1);
}

#[test]
fn nodes_of_a_deleted_directory_are_not_listed_for_the_check_of_values() {
    let mut store = Store::new(&StoreOptions { history_events_max: 1, ..StoreOptions::default() });
    let mut files = Files::default();
    apply(&mut store, KeyWrite { path: b"/d/x", value: &[7; 1000], ..PUT }).unwrap();
    apply(&mut store, KeyWrite { path: b"/kept", value: &[8; 1000], ..PUT }).unwrap();
    files.save(&mut store);
    files.place(&mut store, true);

    apply(&mut store, KeyWrite { recursive: true, ..KeyWrite::new(WriteMethod::Delete, b"/d") }).unwrap();

    let (versions, _) = store.versions_on_disk(0, usize::MAX);
    let paths: Vec<_> = versions.iter().map(|version| version.node_parts().0).collect();
    assert_eq!(paths, [b"/kept"]);
}
