//! Tests of the whole store: surprising behaviour of etcd, random commands (`histories`), snapshot layers (`layers`), and
//! values in files (`placement`).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ringd_storage::ids::{EtcdIndex, UnixNanos};
use ringd_storage::payload::codec;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::{EventNode, EventRecord, FormatLevel, KeyWrite, NodeRecord, StoreRecord, WriteMethod};

use super::*;

mod histories;
mod layers;
mod placement;

const PUT: KeyWrite<'static> = KeyWrite::new(WriteMethod::Put, b"/");
const DELETE: KeyWrite<'static> = KeyWrite { method: WriteMethod::Delete, ..PUT };

type Items = BTreeMap<Vec<u8>, Vec<u8>>;

fn small_options() -> StoreOptions {
    StoreOptions { history_events_max: 12, history_bytes_max: 1500, hash_seed: 3 }
}

fn apply(store: &mut Store, write: KeyWrite<'_>) -> Result<Rc<Event>, String> {
    let result = store.apply(&write, UnixNanos::ZERO, &mut Vec::new());
    result.map_err(|error| format!("{} {} @{}", error.code as u16, String::from_utf8_lossy(&error.cause), error.index))
}

/// The expected items of a snapshot, created without the code of `capture.rs`.
fn plain_items(store: &Store) -> Items {
    let mut items = Items::new();
    let mut add = |class: ItemClass, rest: &[u8], encode: &dyn Fn(&mut Vec<u8>)| {
        let (mut key, mut value) = (vec![class as u8], Vec::new());
        key.extend_from_slice(rest);
        encode(&mut value);
        assert!(items.insert(key, value).is_none());
    };
    let record = StoreRecord {
        index: store.index,
        cluster_version: &store.cluster_version,
        stats: store.stats.replicated(),
        expiry_seq: store.expiry.next_seq(),
    };
    add(ItemClass::Store, b"", &|out| codec::encode_into(&record, out));
    for id in store.tree.check().into_iter().skip(1) {
        let path = store.tree.path(id);
        let parts = store.tree.image(id).parts_at(&path);
        let record = NodeRecord {
            created: parts.created,
            modified: parts.modified,
            expires_at: parts.deadline.map(|deadline| deadline.at),
            expiry_seq: parts.deadline.map_or(0, |deadline| deadline.seq),
            value: store.tree.image(id).value(),
        };
        add(ItemClass::Node, parts.path, &|out| codec::encode_into(&record, out));
    }
    for event in store.history.iter() {
        let show = |view: NodeView<'_>| EventNode {
            path: Vec::leak(view.key.to_vec()),
            dir: view.dir,
            value: view.value.map(|value| &*Vec::leak(value.to_vec())),
            created: view.created,
            modified: view.modified,
            expires_at: view.expires_at,
        };
        let record = EventRecord {
            index: event.index,
            action: event.action as u8,
            silent: event.silent,
            node: show(event.node()),
            prev: event.prev().map(show),
            at: event.at,
        };
        add(ItemClass::Event, &event.index.get().to_be_bytes(), &|out| codec::encode_into(&record, out));
    }
    items
}

/// Splits the output of [`Store::capture_step`] into items.
fn unframe(mut bytes: &[u8]) -> Items {
    let mut items = Items::new();
    while let Some((head, rest)) = bytes.split_at_checked(8) {
        let length = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().unwrap()) as usize;
        let (key, rest) = rest.split_at(length(0));
        let (value, rest) = rest.split_at(length(4));
        assert!(items.insert(key.to_vec(), value.to_vec()).is_none(), "an item is written once");
        bytes = rest;
    }
    assert!(bytes.is_empty());
    items
}

fn load(items: &Items) -> Store {
    let pairs = items.iter().map(|(key, value)| (key.as_slice(), value.as_slice()));
    // Nothing may depend on the seed.
    Store::load(&StoreOptions { hash_seed: 77, ..small_options() }, pairs).expect("the snapshot is valid")
}

fn check(store: &Store) {
    let ids = store.tree.check();
    store.history.check();
    assert_eq!(store.history.newest().unwrap_or_default(), store.index);
    let with_deadline: BTreeSet<_> =
        ids.iter().filter_map(|&id| store.tree.image(id).deadline().map(|deadline| (deadline, id))).collect();
    // The queue may still have deadlines of removed nodes.
    let due = store.expiry.iter().filter(|&(_, id)| store.tree.is_in_place(id));
    assert_eq!(with_deadline, due.collect());
    assert!(
        store.counts_removed() || store.nodes() == ids.len() - 1 && store.expiry.iter().count() == with_deadline.len()
    );
}

/// Frees all removed nodes.
fn clear(store: &mut Store) {
    while store.has_removed() {
        store.clear_some();
    }
}

#[test]
fn too_many_undelivered_events_end_streams_and_never_reorder_events() {
    const WATCHERS: u64 = FIRED_MAX as u64 / 128;
    let mut store = Store::new(&StoreOptions::default());
    let everything = PathWatchRequest { path: b"/", recursive: true, stream: true, wait_index: EtcdIndex::ZERO };
    for token in 0..WATCHERS {
        assert!(matches!(store.watch(&everything, token), Ok(WatchStart::Parked(_))));
    }
    let once = PathWatchRequest { path: b"/once", recursive: false, stream: false, wait_index: EtcdIndex::ZERO };
    assert!(matches!(store.watch(&once, WATCHERS), Ok(WatchStart::Parked(_))));
    let mut fired = Vec::new();
    let mut put = |store: &mut Store, path: &[u8]| {
        store.apply(&KeyWrite { path, ..PUT }, UnixNanos::ZERO, &mut fired).expect("a write");
    };
    for _ in 0..200 {
        put(&mut store, b"/k");
    }
    assert_eq!(store.watcher_count(), 1, "streams are ended");
    put(&mut store, b"/once");
    assert_eq!(store.watcher_count(), 0, "a watcher without `stream` still receives its event");
    assert_eq!(fired.len() as u64, FIRED_MAX as u64 + WATCHERS + 1);
    for token in 0..WATCHERS {
        let own: Vec<_> = fired.iter().filter(|one| one.token == token).collect();
        assert!(own.windows(2).all(|pair| pair[1].event.index == pair[0].event.index.next()));
        assert_eq!(own.iter().position(|one| one.last), Some(own.len() - 1));
    }

    // Undelivered events of earlier turns count, too.
    let mut fired = Vec::new();
    store.watch(&everything, 1).expect("a watch");
    for (undelivered, stays) in [(FIRED_MAX - 1, 1), (FIRED_MAX, 0)] {
        store.set_owed(undelivered);
        fired.clear();
        store.apply(&KeyWrite { path: b"/k", ..PUT }, UnixNanos::ZERO, &mut fired).expect("a write");
        assert_eq!((store.watcher_count(), fired.len()), (stays, 1));
    }
}

#[test]
fn a_directory_update_returns_a_new_index_but_stores_the_old_one() {
    let mut store = Store::new(&StoreOptions::default());
    apply(&mut store, KeyWrite { path: b"/d", dir: true, ..PUT }).unwrap();
    let expires_at = Some(UnixNanos::new(5));
    let update = KeyWrite { path: b"/d", dir: true, prev_exist: Some(true), expires_at, ..PUT };
    let event = apply(&mut store, update.clone()).unwrap();
    assert_eq!((event.node().modified.get(), event.node().created.get()), (2, 1));
    let stored = store.get(b"/d").unwrap();
    assert_eq!((stored.modified().get(), stored.expires_at()), (1, expires_at));
    assert_eq!(apply(&mut store, KeyWrite { value: b"v", ..update }).err().unwrap(), "102 /d @2");
}

#[test]
fn a_failed_comparison_names_the_differences() {
    let mut store = Store::new(&StoreOptions::default());
    apply(&mut store, KeyWrite { path: b"/k", value: b"v1", ..PUT }).unwrap();
    let cause = |store: &mut Store, value: Option<&'static [u8]>, index| {
        let write = KeyWrite { path: b"/k", prev_value: value, prev_index: EtcdIndex::new(index), ..PUT };
        apply(store, write).err().unwrap()
    };
    assert_eq!(cause(&mut store, Some(b"bad"), 0), "101 [bad != v1] @1");
    assert_eq!(cause(&mut store, Some(b"bad"), 1), "101 [bad != v1] @1");
    assert_eq!(cause(&mut store, None, 7), "101 [7 != 1] @1");
    assert_eq!(cause(&mut store, Some(b"v1"), 7), "101 [7 != 1] @1");
    assert_eq!(cause(&mut store, Some(b"bad"), 7), "101 [bad != v1] [7 != 1] @1");
}

#[test]
fn the_cause_is_the_first_missing_directory_or_the_file_in_its_place() {
    let mut store = Store::new(&StoreOptions::default());
    apply(&mut store, KeyWrite { path: b"/a/b/f", ..PUT }).unwrap();
    let cause = |path: &[u8]| {
        let error = store.get(path).err().unwrap();
        format!("{} {}", error.code as u16, String::from_utf8(error.cause).unwrap())
    };
    assert_eq!(cause(b"/x/y/z"), "100 /x");
    assert_eq!(cause(b"/a/x/y/z/1/2/3/4/5"), "100 /a/x");
    assert_eq!(cause(b"/a/b/x"), "100 /a/b/x");
    assert_eq!(cause(b"/a/b/f/1/2/3/4/5/6"), "104 /a/b/f");
    assert_eq!(cause(b""), "100 ");
    assert_eq!(cause(b"x"), "100 x");
}

#[test]
fn the_root_cannot_be_changed() {
    let mut store = Store::new(&StoreOptions::default());
    assert_eq!(apply(&mut store, PUT).err().unwrap(), "107 / @0");
    assert_eq!(apply(&mut store, KeyWrite { recursive: true, ..DELETE }).err().unwrap(), "107 / @0");
    assert_eq!(apply(&mut store, KeyWrite { prev_value: Some(b"x"), ..DELETE }).err().unwrap(), "102  @0");
    let event = apply(&mut store, KeyWrite { method: WriteMethod::Post, ..PUT }).unwrap();
    assert_eq!(event.key(), b"/00000000000000000001");
}

#[test]
fn invalid_paths_are_rejected() {
    let mut store = Store::new(&StoreOptions::default());
    let long = [b"/".as_slice(), &[b'a'; PATH_BYTES_MAX]].concat();
    for path in [b"".as_slice(), b"a", b"/a/", b"//", b"/a//b", &long] {
        assert_eq!(apply(&mut store, KeyWrite { path, ..PUT }).err().unwrap(), "209 path @0");
    }
    apply(&mut store, KeyWrite { path: &long[..PATH_BYTES_MAX], ..PUT }).unwrap();
    let post = KeyWrite { path: &long[..PATH_BYTES_MAX], method: WriteMethod::Post, ..PUT };
    assert_eq!(apply(&mut store, post).err().unwrap(), "209 path @1");
}

#[test]
fn deep_trees_do_not_overflow_the_stack() {
    let mut store = Store::new(&StoreOptions::default());
    let deep = b"/d".repeat(PATH_BYTES_MAX / 2);
    apply(&mut store, KeyWrite { path: &deep, ..PUT }).unwrap();
    assert_eq!(store.nodes(), PATH_BYTES_MAX / 2);
    assert_eq!(store.get(&deep).unwrap().key(), deep);
    apply(&mut store, KeyWrite { path: b"/d", recursive: true, ..DELETE }).unwrap();
    assert!(store.counts_removed() && store.get(&deep).is_err() && store.get(b"/d").is_err());
    apply(&mut store, KeyWrite { path: &deep[..10], ..PUT }).unwrap();
    assert_eq!(store.get(&deep[..10]).unwrap().key(), &deep[..10]);
    clear(&mut store);
    assert_eq!((store.nodes(), store.get(&deep).is_err()), (5, true));
    apply(&mut store, KeyWrite { path: b"/d", recursive: true, ..DELETE }).unwrap();
    clear(&mut store);
    assert_eq!((store.nodes(), store.bytes()), (0, 0));
    check(&store);
}

#[test]
fn deep_paths_take_little_memory_but_count_like_in_a_snapshot() {
    let mut store = Store::new(&StoreOptions::default());
    // Not the greatest depth, because the size of the snapshot grows with its square.
    let deep = b"/d".repeat(PATH_BYTES_MAX / 16);
    let write = KeyWrite { path: &deep, ..PUT };
    apply(&mut store, write.clone()).unwrap();
    let images = store.tree.check().into_iter().map(|id| store.tree.image(id).len());
    assert!(images.max() < Some(50));
    assert!(store.bytes() <= growth_max(&write) && store.bytes() > growth_max(&write) / 3);
    let mut loaded = load(&plain_items(&store));
    assert_eq!(loaded.bytes(), store.bytes());
    apply(&mut loaded, KeyWrite { recursive: true, path: b"/d", ..DELETE }).unwrap();
}

#[test]
fn frozen_states_do_not_keep_later_nodes() {
    let mut store = Store::new(&small_options());
    apply(&mut store, KeyWrite { path: b"/d/old", ..PUT }).unwrap();
    let state = store.freeze(u64::MAX);
    for key in 0..100 {
        let path = format!("/d/{key}/k");
        apply(&mut store, KeyWrite { path: path.as_bytes(), ..PUT }).unwrap();
        apply(&mut store, KeyWrite { path: path.as_bytes(), ..PUT }).unwrap();
        apply(&mut store, KeyWrite { path: &path.as_bytes()[..path.len() - 2], recursive: true, ..DELETE }).unwrap();
        store.clear_some();
    }
    assert!(store.tree.slots() < 10, "{}", store.tree.slots());
    assert_eq!(store.frozen(state).unwrap().children().next().unwrap().children().count(), 1);
    apply(&mut store, KeyWrite { path: b"/d/old", ..DELETE }).unwrap();
    apply(&mut store, KeyWrite { path: b"/d/new", ..PUT }).unwrap();
    let seen = store.frozen(state).unwrap().children().next().unwrap().children().next().unwrap();
    assert_eq!(&*seen.key(), b"/d/old");
}

#[test]
fn watchers_below_a_large_directory_are_notified_of_its_removal() {
    let mut store = Store::new(&small_options());
    for key in 0..100 {
        apply(&mut store, KeyWrite { path: format!("/d/{key}/k").as_bytes(), ..PUT }).unwrap();
    }
    for (token, path) in [&b"/d/7/k"[..], b"/d/7", b"/d/7/none", b"/d", b"/e", b"/d/77"].into_iter().enumerate() {
        let request = PathWatchRequest { path, recursive: false, stream: false, wait_index: EtcdIndex::ZERO };
        store.watch(&request, token as u64).unwrap();
    }
    let mut fired = Vec::new();
    let delete = KeyWrite { path: b"/d", recursive: true, ..DELETE };
    store.apply(&delete, UnixNanos::ZERO, &mut fired).unwrap();
    assert_eq!(fired.iter().map(|fired| fired.token).collect::<Vec<_>>(), [5, 0, 1, 3], "children before parents");
}

#[test]
fn nodes_expire_by_date_and_then_in_the_order_of_their_writes() {
    let mut store = Store::new(&StoreOptions::default());
    for (path, at) in [("/c", 7), ("/a", 5), ("/d/x", 9), ("/b", 5), ("/late", 50), ("/again", 5)] {
        let expires_at = Some(UnixNanos::new(at));
        apply(&mut store, KeyWrite { path: path.as_bytes(), expires_at, ..PUT }).unwrap();
    }
    let dir = KeyWrite { path: b"/d", prev_exist: Some(true), expires_at: Some(UnixNanos::new(6)), ..PUT };
    apply(&mut store, dir).unwrap();
    apply(&mut store, KeyWrite { path: b"/again", ..PUT }).unwrap();
    let before = store.index().get();
    let mut fired = Vec::new();
    let root = PathWatchRequest { path: b"/", recursive: true, stream: true, wait_index: EtcdIndex::ZERO };
    assert!(matches!(store.watch(&root, 1), Ok(WatchStart::Parked(_))));
    assert_eq!(store.expiry.first().map(|(deadline, _)| deadline.at), Some(UnixNanos::new(5)));
    assert_eq!(store.expire(UnixNanos::new(40), 3, &mut fired), 3);
    assert_eq!(store.expire(UnixNanos::new(40), 3, &mut fired), 1);
    let order: Vec<_> = fired.iter().map(|fired| String::from_utf8_lossy(fired.event.key()).into_owned()).collect();
    assert_eq!(order, ["/a", "/b", "/d", "/c"]);
    clear(&mut store);
    assert_eq!((store.index().get(), store.nodes()), (before + 4, 2));
    assert_eq!(store.expiry.first().map(|(deadline, _)| deadline.at), Some(UnixNanos::new(50)));
}

#[test]
fn the_history_has_limits_for_events_and_bytes() {
    let mut store = Store::new(&StoreOptions { history_events_max: 3, history_bytes_max: 10_000, hash_seed: 0 });
    let watch = |store: &mut Store, from| {
        let request =
            PathWatchRequest { path: b"/k", recursive: false, stream: true, wait_index: EtcdIndex::new(from) };
        match store.watch(&request, 0) {
            Ok(WatchStart::Now(event)) => event.index.to_string(),
            Ok(WatchStart::Parked(_)) => "parked".to_owned(),
            Err(error) => String::from_utf8(error.cause).unwrap(),
        }
    };
    assert_eq!(watch(&mut store, 1), "parked");
    for _ in 0..5 {
        apply(&mut store, KeyWrite { path: b"/k", ..PUT }).unwrap();
    }
    assert_eq!(watch(&mut store, 2), "the requested history has been cleared [3/2]");
    assert_eq!(watch(&mut store, 3), "3");
    apply(&mut store, KeyWrite { path: b"/big", value: &[0; 20_000], ..PUT }).unwrap();
    assert_eq!(watch(&mut store, 5), "the requested history has been cleared [6/5]");
    assert_eq!(watch(&mut store, 6), "parked");
}

#[test]
fn damaged_snapshots_are_rejected() {
    let mut store = Store::new(&small_options());
    let expires_at = Some(UnixNanos::new(9));
    for path in [b"/a/b".as_slice(), b"/a/c", b"/d"] {
        apply(&mut store, KeyWrite { path, value: b"v", expires_at, ..PUT }).unwrap();
    }
    apply(&mut store, KeyWrite { path: b"/d", ..DELETE }).unwrap();
    let items = plain_items(&store);
    let try_load = |items: &[(&[u8], &[u8])]| Store::load(&small_options(), items.iter().copied()).is_ok();
    let whole: Vec<_> = items.iter().map(|(key, value)| (key.as_slice(), value.as_slice())).collect();
    assert!(try_load(&whole));
    for at in 0..whole.len() {
        let mut some = whole.clone();
        let (key, value) = some.remove(at);
        // Only nodes without children and the oldest event may be missing.
        let may_be_missing = [&b"\x03/a/b"[..], b"\x03/a/c", b"\x04\0\0\0\0\0\0\0\x01"].contains(&key);
        assert_eq!(try_load(&some), may_be_missing, "without {key:?}");
        some.insert(at, (key, &value[..value.len() - 1]));
        assert!(!try_load(&some), "{key:?} cut short");
        some.insert(at, whole[at]);
        assert!(!try_load(&some), "{key:?} twice");
    }
}

#[test]
fn a_snapshot_in_progress_keeps_its_events_if_the_index_jumps() {
    let mut store = Store::new(&small_options());
    apply(&mut store, KeyWrite { path: b"/a", ..PUT }).unwrap();
    let (index, mut items) = (store.index, Vec::new());

    store.capture_begin(usize::MAX);
    store.continue_above(EtcdIndex::new(1000));
    while store.capture_step(&mut items, usize::MAX).is_more() {}
    assert_eq!(load(&unframe(&items)).index, index);
}

/// Replaces `old` by a copy to which the writes `later` were applied. Returns the tokens and indexes of the notifications, and
/// the tokens of ended watchers.
fn take_over(old: &mut Store, later: &[KeyWrite<'_>]) -> (Vec<(u64, u64)>, Vec<u64>) {
    let mut items = Vec::new();
    old.capture_begin(usize::MAX);
    while old.capture_step(&mut items, usize::MAX).is_more() {}
    let mut new = load(&unframe(&items));
    for write in later {
        apply(&mut new, write.clone()).unwrap();
    }
    let (mut fired, mut ended) = (Vec::new(), Vec::new());
    new.take_over(old, &mut fired, &mut ended);
    while old.free_step().is_more() {}
    let fired = fired.iter().map(|fired| (fired.token, fired.event.index.get())).collect();
    (fired, ended.iter().map(|(token, _)| *token).collect())
}

/// Creates a store with three keys, and watchers of these paths with the flags `recursive` and `stream`. The token of a watcher
/// is its position in `paths`.
fn watched(paths: &[(&'static [u8], bool, bool)]) -> Store {
    let mut store = Store::new(&small_options());
    for path in [&b"/d/a"[..], b"/d/b", b"/e"] {
        apply(&mut store, KeyWrite { path, ..PUT }).unwrap();
    }
    for (token, &(path, recursive, stream)) in paths.iter().enumerate() {
        let request = PathWatchRequest { path, recursive, stream, wait_index: EtcdIndex::ZERO };
        assert!(matches!(store.watch(&request, token as u64), Ok(WatchStart::Parked(_))));
    }
    store
}

#[test]
fn watchers_receive_missed_events_when_a_snapshot_replaces_the_store() {
    let mut store = watched(&[(b"/d", true, true), (b"/d/a", false, false), (b"/e", false, true)]);
    let later =
        [KeyWrite { path: b"/d/a", ..PUT }, KeyWrite { path: b"/d/b", ..PUT }, KeyWrite { path: b"/d/a", ..DELETE }];
    let (fired, ended) = take_over(&mut store, &later);
    let stream: Vec<u64> = fired.iter().filter(|(token, _)| *token == 0).map(|(_, index)| *index).collect();
    let once: Vec<u64> = fired.iter().filter(|(token, _)| *token == 1).map(|(_, index)| *index).collect();
    assert_eq!((stream, once), (vec![4, 5, 6], vec![4]));
    assert!(ended.is_empty() && fired.iter().all(|(token, _)| *token != 2));
}

#[test]
fn watchers_with_unknown_missed_events_are_ended() {
    let mut store = watched(&[(b"/d", true, true), (b"/d/a", false, true), (b"/e", false, true)]);
    let gone = [KeyWrite { path: b"/d", recursive: true, dir: true, ..DELETE }];
    let (fired, ended) = take_over(&mut store, &gone);
    assert_eq!(ended, [1], "the content of the removed directory is unknown");
    assert!(fired.iter().any(|(token, _)| *token == 0));
    let mut store = watched(&[(b"/d", true, true), (b"/e", false, false)]);
    let many = vec![KeyWrite { path: b"/x", ..PUT }; 20];
    let (fired, ended) = take_over(&mut store, &many);
    assert_eq!((fired.len(), ended), (0, vec![0, 1]), "the history starts too late");
}

#[test]
fn a_creation_needs_room_despite_the_refresh_flag() {
    let mut store = Store::new(&StoreOptions::default());
    apply(&mut store, KeyWrite { path: b"/a", value: b"1", ..PUT }).unwrap();
    let refresh = KeyWrite { path: b"/a", refresh: true, ..PUT };
    assert!(store.holds_room_for(&refresh));
    assert!(!store.holds_room_for(&KeyWrite { path: b"/b/c", prev_exist: Some(false), ..refresh }));
}
