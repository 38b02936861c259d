//! Tests that count the steps of operations which must not depend on unrelated data, and compare their results with simple models.

use std::time::Duration;

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::{DeleteRange, KeyRange, Op, Put, Range, SortOrder, SortTarget, Txn, Write};

use super::super::versions::end_of;
use super::super::{Body, Event, KeyValue, Mvcc, RangeResult, WatchRead, WatchRequest, WatcherId};
use super::cases::{filled, nth_key};
use super::model::{CONTEXT, Draw, apply, capture, load};

const ALL: KeyRange<'static> = KeyRange { key: b"key", end: b"kez" };

fn watch(store: &mut Mvcc, range: KeyRange<'_>, start_revision: i64) -> WatcherId {
    store.watch(&WatchRequest { range, start_revision, no_put: false, no_delete: false, prev_kv: false }, 0).unwrap()
}

/// Reads all events of a watcher, and calls `between` after each read. Returns the events and the number of reads.
fn read_all(store: &mut Mvcc, watcher: WatcherId, mut between: impl FnMut(&mut Mvcc)) -> (Vec<Event>, usize) {
    let (mut events, mut reads) = (Vec::new(), 1);
    loop {
        match store.read_watch(watcher, 100, &mut events) {
            WatchRead::CaughtUp => return (events, reads),
            WatchRead::More | WatchRead::MidRevision => between(store),
            other => panic!("{other:?}"),
        }
        reads += 1;
    }
}

/// Puts or deletes a few of the first `keys` keys in one revision.
fn change_keys(store: &mut Mvcc, draw: &mut Draw, keys: usize) {
    let first = draw.below(keys) as u32;
    let names: Vec<_> = (first..=first + draw.below(3) as u32).map(nth_key).collect();
    let ops = names.iter().rev().map(|key| match draw.below(3) {
        0 => Op::DeleteRange(DeleteRange { range: KeyRange::one(key), prev_kv: false }),
        _ => Op::Put(Put::new(key, b"")),
    });
    apply(store, &Write::Txn(Txn { success: ops.collect(), ..Txn::default() })).unwrap();
}

#[test]
fn resumed_watchers_skip_the_changes_of_other_keys() {
    let mut store = filled(3000, LeaseId::NONE);
    let (first, end) = (nth_key(2900), nth_key(2910));
    for start in [2, 1000] {
        for (range, expected) in [(KeyRange::one(&first), 1), (KeyRange { key: &first, end: &end }, 10)] {
            let watcher = watch(&mut store, range, start);
            let (events, reads) = read_all(&mut store, watcher, |_| {});
            assert!(events.len() == expected && reads <= 2 + expected, "{} events in {reads} reads", events.len());
        }
    }

    // Many keys are watched, but few of them change.
    let (watcher, start) = (watch(&mut store, ALL, 0), store.revision().next().get().cast_signed());
    for number in 0..=10_000 {
        let key = if number % 5000 == 0 { &first[..] } else { b"other" };
        apply(&mut store, &Write::Put(Put::new(key, b""))).unwrap();
    }
    for watcher in [watcher, watch(&mut store, ALL, start)] {
        let (events, reads) = read_all(&mut store, watcher, |_| {});
        assert!(events.len() == 3 && reads < 200, "{} events in {reads} reads", events.len());
    }
}

#[test]
fn watchers_that_skip_changes_miss_no_event() {
    for seed in 0..200 {
        let (mut store, mut draw) = (Mvcc::new(seed), Draw(seed));
        let keys = 2 + draw.below(60);
        (0..150).for_each(|_| change_keys(&mut store, &mut draw, keys));
        let first = draw.below(keys) as u32;
        let (key, end) = (nth_key(first), nth_key(first + 1 + draw.below(keys) as u32));
        let range = KeyRange { key: &key, end: if draw.below(3) == 0 { b"" } else { &end } };
        let start = 2 + draw.below(50) as i64;

        // A watcher of all keys never skips anything.
        let (model, watcher) = (watch(&mut store, ALL, start), watch(&mut store, range, start));
        let (mut expected, _) = read_all(&mut store, model, |_| {});
        let (events, _) = read_all(&mut store, watcher, |store| match draw.below(8) {
            0 => change_keys(store, &mut draw, keys),
            1 => drop(apply(store, &Write::Compact { revision: store.revision().get().cast_signed() })),
            _ => store.compact_some(),
        });
        expected.extend(read_all(&mut store, model, |_| {}).0);
        expected.retain(|event| range.contains(event.kv.key()));
        assert_eq!(events, expected, "seed {seed}");
    }
}

fn queue_query(order: SortOrder, max_create_revision: i64) -> Range<'static> {
    Range { target: SortTarget::CreateRevision, order: Some(order), limit: 1, max_create_revision, ..Range::new(ALL) }
}

/// Reads in slices, and calls `between` after each slice. Returns the result and the number of slices.
fn read_slices(store: &mut Mvcc, query: &Range<'_>, mut between: impl FnMut(&mut Mvcc)) -> (RangeResult, usize) {
    let (mut reader, mut slices) = (store.begin_range(query).unwrap(), 1);
    while reader.step(store, 5).unwrap().is_more() {
        between(store);
        slices += 1;
    }
    let Body::Range(result) = reader.finish(store).body else { panic!("the response to a range request") };
    (result, slices)
}

#[test]
fn a_queue_is_scanned_only_at_first() {
    let mut store = filled(500, LeaseId::NONE);
    let first = queue_query(SortOrder::Ascend, 0);
    for _ in 0..2 {
        assert!(read_slices(&mut store, &first, |_| {}).1 >= 100);
    }

    for number in 0..400 {
        let key = nth_key(number);
        for query in [first, queue_query(SortOrder::Descend, i64::from(number) + 2)] {
            let (result, slices) = read_slices(&mut store, &query, |_| {});
            assert_eq!((result.kvs[0].key(), slices), (&key[..], 1));
        }
        apply(&mut store, &Write::DeleteRange(DeleteRange { range: KeyRange::one(&key), prev_kv: false })).unwrap();
    }

    let minute = Duration::from_secs(60);
    (0..2).for_each(|_| store.tick_readers(minute));
    assert!(store.queues.get_mut().is_empty(), "an idle queue is dropped");
}

#[test]
fn a_queue_that_outgrows_its_memory_is_dropped() {
    let (mut store, first) = (filled(10, LeaseId::NONE), queue_query(SortOrder::Ascend, 0));
    for number in 10..2000 {
        apply(&mut store, &Write::Put(Put::new(&nth_key(number), b""))).unwrap();
        if number < 20 || number % 500 == 0 {
            assert_eq!(read_slices(&mut store, &first, |_| {}).0.count, u64::from(number) + 1);
        }
    }
    assert!(store.queues.get_mut().is_empty());
}

#[test]
fn queues_give_the_same_responses_as_scans() {
    for seed in 0..100 {
        let (mut store, mut draw) = (Mvcc::new(seed), Draw(seed));
        for _ in 0..100 {
            change_keys(&mut store, &mut draw, 30);
            let now = store.revision().get() as usize;
            let order = [SortOrder::Ascend, SortOrder::Descend][draw.below(2)];
            let revision = (now - draw.below(8) / 6).max(1) as i64;
            let query = Range { revision, ..queue_query(order, (draw.below(2) * draw.below(now + 2)) as i64) };
            // This filter matches all keys, but no queue supports it.
            let (expected, _) = read_slices(&mut store, &Range { min_mod_revision: 1, ..query }, |_| {});

            let everything = Write::DeleteRange(DeleteRange { range: ALL, prev_kv: false });
            let mut is_unfinished = draw.below(30) == 0 && store.apply(&everything, CONTEXT).is_none();
            let (result, _) = read_slices(&mut store, &query, |store| {
                if !is_unfinished && draw.below(4) == 0 {
                    change_keys(store, &mut draw, 30);
                }
            });
            assert_eq!(result, expected, "seed {seed}");
            while is_unfinished {
                is_unfinished = store.resume().is_none();
            }
        }
    }
}

#[test]
fn a_large_transaction_is_decoded_only_a_few_times() {
    let keys: Vec<_> = (0..5000).map(nth_key).collect();
    let delete = |key| Op::DeleteRange(DeleteRange { range: KeyRange::one(key), prev_kv: false });
    let nested = keys.iter().map(|key| Op::Txn(Txn { success: vec![delete(key)], ..Txn::default() }));
    let mut store = filled(5000, LeaseId::NONE);

    let mut result = store.apply(&Write::Txn(Txn { success: nested.collect(), ..Txn::default() }), CONTEXT);
    for _ in 0..5 {
        result = result.or_else(|| store.resume());
    }
    assert!(result.is_some_and(|result| result.is_ok()) && store.keys() == 0);
}

fn put(store: &mut Mvcc, number: u32) {
    apply(store, &Write::Put(Put::new(&nth_key(number), b""))).unwrap();
}

fn delete(store: &mut Mvcc, number: u32) {
    let key = nth_key(number);
    apply(store, &Write::DeleteRange(DeleteRange { range: KeyRange::one(&key), prev_kv: false })).unwrap();
}

#[test]
fn a_search_for_an_old_version_skips_the_newer_ones() {
    let (mut store, key) = (Mvcc::new(1), nth_key(0));
    // The revision of each change of the key, and whether it was a put.
    let mut changes = Vec::new();

    for round in 0..3 {
        for number in 0..3000 {
            let is_put = number % 3 < 2;
            if is_put {
                put(&mut store, 0)
            } else {
                delete(&mut store, 0)
            }
            changes.push((store.revision(), is_put));
            put(&mut store, 1);
        }

        // Later versions reuse the slots of the compacted ones.
        changes.drain(..1000);
        apply(&mut store, &Write::Compact { revision: changes[0].0.get().cast_signed() }).unwrap();
        while store.has_compacted() {
            store.compact_some();
        }
        if round == 2 {
            store = load(&capture(&mut store, &mut |_| {}));
        }

        store.versions.assert_shortcuts();
        for &(revision, is_put) in &changes {
            let mut budget = 40;
            let found = store.get_before(&key, end_of(revision), &mut budget);
            assert_eq!(found.map(|kv| kv.parts().mod_revision), is_put.then_some(revision));
            assert!(budget > 0, "revision {revision}");
        }
    }
}

#[test]
fn slices_count_the_search_for_old_versions() {
    const KEYS: u32 = 50;
    let mut store = filled(KEYS, LeaseId::NONE);
    let old = store.revision().get().cast_signed();
    for number in 0..100 * KEYS {
        delete(&mut store, number % KEYS);
        put(&mut store, number % KEYS);
    }

    for count_only in [false, true] {
        let mut slices_at = |revision| {
            let (result, slices) = read_slices(&mut store, &Range { revision, count_only, ..Range::new(ALL) }, |_| {});
            assert_eq!(result.count, u64::from(KEYS));
            slices
        };
        let (now, then) = (slices_at(0), slices_at(old));
        assert!(now < then && then <= KEYS as usize + 2, "{now} and {then} slices");
    }
}

#[test]
fn updates_do_not_make_a_count_expensive() {
    let mut store = filled(2000, LeaseId::NONE);
    let count = Range { revision: store.revision().get().cast_signed(), count_only: true, ..Range::new(ALL) };
    let before = read_slices(&mut store, &count, |_| {});
    (0..2000).for_each(|number| put(&mut store, number));
    assert_eq!(read_slices(&mut store, &count, |_| {}), before);
}

/// A client that reads a list in pages.
struct Lister {
    revision: i64,
    from: Vec<u8>,
    end: Vec<u8>,
    /// The keys that the remaining pages must have.
    expected: Vec<KeyValue>,
}

impl Lister {
    fn new(store: &Mvcc, range: KeyRange<'_>) -> Self {
        let Body::Range(all) = store.range(&Range::new(range)).unwrap().body else { panic!("a range") };
        let revision = store.revision().get().cast_signed();
        Self { revision, from: range.key.to_vec(), end: range.end.to_vec(), expected: all.kvs }
    }

    /// Checks the next page, and returns the number of its slices. The client then skips the first `taken` keys of the page.
    fn page(&mut self, store: &mut Mvcc, limit: usize, taken: usize, between: impl FnMut(&mut Mvcc)) -> usize {
        let range = KeyRange { key: &self.from, end: &self.end };
        let query = Range { revision: self.revision, limit: limit as i64, ..Range::new(range) };
        let (page, slices) = read_slices(store, &query, between);

        let left = self.expected.len();
        assert_eq!((page.count, page.more), (left as u64, left > limit));
        assert_eq!(page.kvs, self.expected[..limit.min(left)]);
        if let Some(last) = self.expected.drain(..taken.min(left)).next_back() {
            self.from = [last.key(), b"\0"].concat();
        }
        slices
    }
}

#[test]
fn pages_count_the_rest_of_their_list_only_once() {
    const KEYS: u32 = 2000;
    let mut store = filled(KEYS, LeaseId::NONE);
    let mut listers = Vec::new();
    for round in 0..3 {
        listers.extend([ALL, ALL, KeyRange { end: b"\0", ..ALL }].map(|range| Lister::new(&store, range)));
        for number in (round..KEYS).step_by(4) {
            delete(&mut store, number);
            put(&mut store, number);
        }
    }

    for page in 0..100 {
        for (number, lister) in listers.iter_mut().enumerate() {
            let limit = 10 + number % 2 * 5;
            let slices = lister.page(&mut store, limit, limit, |_| {});
            assert!(page < 2 || slices <= 2 * limit, "page {page} of list {number} has {slices} slices");
        }
    }
}

#[test]
fn pages_have_exact_counts_beside_writes_and_other_lists() {
    for seed in 0..100 {
        let (mut store, mut draw) = (filled(40, LeaseId::NONE), Draw(seed));
        let mut listers = Vec::new();
        for _ in 0..150 {
            if listers.is_empty() || draw.below(8) == 0 {
                let (key, end) = (nth_key(draw.below(20) as u32), nth_key(40 + draw.below(2) as u32 * 10));
                for end in [&end[..], &end, b"\0"] {
                    listers.push(Lister::new(&store, KeyRange { key: &key, end }));
                }
            }

            // Clients also repeat pages, or parts of them.
            let (number, limit) = (draw.below(listers.len()), 1 + draw.below(8));
            let taken = limit.min(draw.below(4 * limit));
            listers[number].page(&mut store, limit, taken, |store| change_keys(store, &mut draw, 60));
        }
    }
}
