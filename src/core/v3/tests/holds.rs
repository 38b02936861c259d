//! Reads and watchers during compactions.

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::{DeleteRange, KeyRange, Op, Put, Range, SortOrder, SortTarget, Txn, Write};

use super::super::holds::Holder;
use super::super::{
    Body, Event, Mvcc, RangeReader, RangeResult, Rejection, Response, WatchRead, WatchRequest, WatcherId,
};
use super::cases::{filled, nth_key, pass};
use super::model::{Draw, apply, capture, load, write};

const KEYS: u32 = 40;
const ALL: KeyRange<'static> = KeyRange { key: b"k", end: b"\0" };

fn put(store: &mut Mvcc, key: u32) {
    apply(store, &Write::Put(Put::new(&nth_key(key), b"new"))).unwrap();
}

fn free(store: &mut Mvcc) {
    while store.has_compacted() {
        store.compact_some();
    }
}

/// Deletes one key, changes another, and compacts all earlier revisions.
fn change_and_compact(store: &mut Mvcc, step: u32) {
    let range = KeyRange { key: &nth_key(KEYS - 1 - step % KEYS), end: b"" };
    apply(store, &Write::DeleteRange(DeleteRange { range, prev_kv: false })).unwrap();
    put(store, step % KEYS);
    apply(store, &Write::Compact { revision: store.revision().get().cast_signed() }).unwrap();
    free(store);
}

fn has_freed_all(store: &mut Mvcc) -> bool {
    free(store);
    store.versions() as u64 == store.keys()
}

fn complete(mut reader: RangeReader, store: &Mvcc) -> Result<Response, Rejection> {
    while reader.step(store, 3)?.is_more() {}
    Ok(reader.finish(store))
}

fn outlast(store: &mut Mvcc, holder: Holder) {
    pass(store, holder.time_max(false).as_secs() + 1);
}

fn watch_all(store: &mut Mvcc) -> WatcherId {
    let request = WatchRequest { range: ALL, start_revision: 0, no_put: false, no_delete: false, prev_kv: true };
    let watcher = store.watch(&request, 0).unwrap();
    assert_eq!(store.read_watch(watcher, 1, &mut Vec::new()), WatchRead::CaughtUp);
    watcher
}

fn read_all(store: &mut Mvcc, watcher: WatcherId) -> (Vec<Event>, WatchRead) {
    let mut events = Vec::new();
    loop {
        match store.read_watch(watcher, 1, &mut events) {
            WatchRead::More | WatchRead::MidRevision => {}
            end => return (events, end),
        }
    }
}

#[test]
fn a_compaction_changes_no_read_in_progress() {
    let all = Range::new(ALL);
    for query in [
        all,
        Range { revision: 30, ..all },
        Range { limit: 2, ..all },
        Range { count_only: true, ..all },
        Range { target: SortTarget::ModRevision, order: Some(SortOrder::Descend), limit: 1, ..all },
        Range { target: SortTarget::Value, ..all },
    ] {
        let mut store = filled(KEYS, LeaseId::NONE);
        let (expected, mut reader) = (store.range(&query).unwrap(), store.begin_range(&query).unwrap());
        for step in 0.. {
            change_and_compact(&mut store, step);
            if reader.step(&store, 3).unwrap().is_done() {
                break;
            }
        }
        assert!(has_freed_all(&mut store), "{query:?}");
        assert_eq!(reader.finish(&store), expected, "{query:?}");
    }
}

#[test]
fn a_read_of_the_current_state_starts_again_if_its_revision_is_lost() {
    let query = Range::new(ALL);
    let txn = Txn { success: vec![Op::Range(query)], ..Txn::default() };
    for is_replaced in [false, true] {
        let mut store = filled(KEYS, LeaseId::NONE);
        let mut current = store.begin_range(&query).unwrap();
        let named = store.begin_range(&Range { revision: 30, ..query }).unwrap();
        let mut in_txn = store.begin_read_txn();
        assert!(current.step(&store, 10).unwrap().is_more() && store.read_txn(&txn, &mut in_txn, 10).is_none());

        change_and_compact(&mut store, 0);
        if is_replaced {
            let mut next = load(&capture(&mut store, &mut |_| {}));
            next.take_over(&mut store);
            store = next;
        } else {
            outlast(&mut store, Holder::Read);
        }
        assert!(has_freed_all(&mut store));

        let expected = store.range(&query).unwrap();
        assert_eq!(complete(current, &store), Ok(expected.clone()));
        assert_eq!(complete(named, &store), Err(Rejection::Compacted));
        let response = (0..KEYS).find_map(|_| store.read_txn(&txn, &mut in_txn, 3)).unwrap().unwrap();
        assert_eq!(response.body, Body::Txn { succeeded: true, responses: vec![expected] });
    }
}

#[test]
fn a_read_continues_in_a_snapshot_that_has_its_revision() {
    let mut store = filled(KEYS, LeaseId::NONE);
    let expected = store.range(&Range::new(ALL));
    let mut reader = store.begin_range(&Range::new(ALL)).unwrap();
    put(&mut store, 5);
    let mut next = load(&capture(&mut store, &mut |_| {}));
    next.take_over(&mut store);

    assert!(reader.step(&next, 3).unwrap().is_more());
    change_and_compact(&mut next, 0);
    assert_eq!(complete(reader, &next), expected);
}

#[test]
fn a_stalled_stream_keeps_versions_for_a_limited_time() {
    let mut store = filled(KEYS, LeaseId::NONE);
    let mut reader = store.begin_stream(&Range::new(ALL)).unwrap();
    assert!(reader.step(&store, 3).unwrap().is_more() && reader.take_found().len() == 3);
    change_and_compact(&mut store, 0);
    assert!(reader.step(&store, 3).unwrap().is_more() && !has_freed_all(&mut store));

    outlast(&mut store, Holder::Stream);
    assert!(has_freed_all(&mut store));
    assert_eq!(reader.step(&store, 3), Err(Rejection::Compacted));
}

#[test]
fn a_woken_watcher_gets_compacted_events_with_their_previous_versions() {
    let mut store = filled(KEYS, LeaseId::NONE);
    let watcher = watch_all(&mut store);
    outlast(&mut store, Holder::Watcher);
    (0..5).for_each(|step| change_and_compact(&mut store, step));
    pass(&mut store, 5);
    free(&mut store);

    let (events, end) = read_all(&mut store, watcher);
    assert_eq!((events.len(), end), (10, WatchRead::CaughtUp));
    assert!(events.iter().all(|event| event.prev.is_some()));
    assert!(has_freed_all(&mut store));
}

#[test]
fn a_watcher_that_is_always_slightly_behind_is_not_cancelled() {
    let mut store = filled(KEYS, LeaseId::NONE);
    let watcher = watch_all(&mut store);
    put(&mut store, 0);
    for _ in 0..100 {
        put(&mut store, 0);
        let revision = store.revision().get().cast_signed();
        apply(&mut store, &Write::Compact { revision }).unwrap();
        pass(&mut store, 1);
        free(&mut store);
        assert_eq!(store.read_watch(watcher, 10, &mut Vec::new()), WatchRead::More);
        assert!(store.versions() < KEYS as usize + 5);
    }
}

#[test]
fn a_stalled_watcher_keeps_versions_for_a_limited_time() {
    for is_urgent in [false, true] {
        let mut store = filled(KEYS, LeaseId::NONE);
        let watcher = watch_all(&mut store);
        change_and_compact(&mut store, 0);
        pass(&mut store, 2);
        assert!(!has_freed_all(&mut store));

        if is_urgent {
            assert!(store.urge_compaction());
            pass(&mut store, 1);
        } else {
            outlast(&mut store, Holder::Watcher);
        }
        assert!(has_freed_all(&mut store) && !store.urge_compaction());
        assert_eq!(read_all(&mut store, watcher), (Vec::new(), WatchRead::Compacted(store.compacted())));
    }
}

/// Replaces the pinned ranges of a response by their results. Returns their number.
fn read_pinned(store: &Mvcc, body: &mut Body) -> Result<usize, Rejection> {
    match body {
        Body::PinnedRange(range) => {
            let (mut reader, mut kvs) = (range.read(), Vec::new());
            loop {
                let (found, step) = reader.step(store, 2)?;
                kvs.extend(found);
                if step.is_done() {
                    *body = Body::Range(RangeResult { kvs, ..reader.result() });
                    return Ok(1);
                }
            }
        }
        Body::Txn { responses, .. } => responses.iter_mut().map(|op| read_pinned(store, &mut op.body)).sum(),
        _ => Ok(0),
    }
}

#[test]
fn pinned_ranges_show_what_their_transactions_saw_after_later_writes_and_compactions() {
    let mut pinned = 0;
    for seed in 0..300 {
        let (mut plain, mut pinning, mut draw) = (Mvcc::new(1), Mvcc::new(2), Draw(seed));
        pinning.pin_ranges_above(0);
        let mut responses = Vec::new();
        for _ in 0..100 {
            let kind = draw.below(14);
            let write = write(&mut draw, kind, plain.revision().get());
            responses.push((apply(&mut pinning, &write), apply(&mut plain, &write)));
            free(&mut pinning);
        }

        for (mut response, expected) in responses {
            pinned += response.as_mut().map_or(0, |response| read_pinned(&pinning, &mut response.body).unwrap());
            assert_eq!(response, expected, "seed {seed}");
        }
        assert_eq!(capture(&mut pinning, &mut |_| {}), capture(&mut plain, &mut |_| {}), "seed {seed}");
    }
    assert!(pinned > 100, "{pinned}");
}

#[test]
fn a_range_between_two_writes_is_pinned_until_its_revision_is_lost() {
    let (first, last) = (nth_key(0), nth_key(KEYS - 1));
    let ops = vec![
        Op::Put(Put::new(&first, b"seen")),
        Op::Range(Range::new(ALL)),
        Op::Range(Range { limit: 5, ..Range::new(ALL) }),
        Op::DeleteRange(DeleteRange { range: KeyRange::one(&last), prev_kv: false }),
    ];
    let txn = Write::Txn(Txn { success: ops, ..Txn::default() });
    let expected = apply(&mut filled(KEYS, LeaseId::NONE), &txn).unwrap();
    for is_replaced in [false, true] {
        let mut store = filled(KEYS, LeaseId::NONE);
        store.pin_ranges_above(3);
        let mut response = apply(&mut store, &txn).unwrap();
        if is_replaced {
            let mut next = load(&capture(&mut store, &mut |_| {}));
            next.take_over(&mut store);
            store = next;
        }

        let mut early = response.clone();
        assert_eq!(read_pinned(&store, &mut early.body), Ok(2));
        assert_eq!(early, expected);

        change_and_compact(&mut store, 1);
        outlast(&mut store, Holder::Response);
        assert!(has_freed_all(&mut store));
        assert_eq!(read_pinned(&store, &mut response.body), Err(Rejection::Compacted));
    }
}
