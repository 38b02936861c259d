//! Tests of the v3 key space with fixed commands. `model.rs` tests random commands.

use std::time::Duration;

use ringd_storage::ids::{LeaseId, Revision, Term, UnixNanos};
use ringd_storage::payload::v3::{
    Compare, DeleteRange, KeyRange, Op, Operand, Put, Range, Relation, SortOrder, SortTarget, Txn, Write,
};

use super::super::progress::STEP;
use super::super::watch::{WatchRead, WatchRequest};
use super::super::{ApplyContext, Body, LeaseRenewal, Mvcc, Rejection, Response, check, growth_max};
use super::model::{Draw, apply, capture, load};

const SECOND: u64 = 1_000_000_000;

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Op<'a> {
    Op::Put(Put::new(key, value))
}

fn delete<'a>(key: &'a [u8], end: &'a [u8]) -> Op<'a> {
    Op::DeleteRange(DeleteRange { range: KeyRange { key, end }, prev_kv: false })
}

fn success(ops: Vec<Op<'_>>) -> Write<'_> {
    Write::Txn(Txn { success: ops, ..Txn::default() })
}

fn nested<'a>(success: Vec<Op<'a>>, failure: Vec<Op<'a>>) -> Op<'a> {
    Op::Txn(Txn { compares: vec![], success, failure })
}

#[test]
fn a_transaction_writes_each_key_only_once() {
    let rejected = |ops| check(&success(ops), 128) == Err(Rejection::DuplicateKey);
    assert!(rejected(vec![put(b"a", b"1"), put(b"a", b"2")]));
    assert!(rejected(vec![put(b"b", b"1"), delete(b"a", b"c")]));
    assert!(rejected(vec![delete(b"b", b""), put(b"b", b"1")]));
    assert!(rejected(vec![delete(b"b", b"\0"), put(b"z", b"1")]));
    assert!(rejected(vec![put(b"a", b"1"), nested(vec![], vec![put(b"a", b"1")])]));
    assert!(rejected(vec![delete(b"a", b""), nested(vec![], vec![put(b"a", b"1")])]));
    assert!(rejected(vec![nested(vec![put(b"a", b"1")], vec![]), nested(vec![], vec![put(b"a", b"1")])]));
    assert!(rejected(vec![nested(vec![delete(b"a", b"")], vec![]), put(b"a", b"1")]));
    assert!(rejected(vec![nested(vec![put(b"b", b"1")], vec![]), nested(vec![], vec![delete(b"a", b"c")])]));
    assert!(rejected(vec![nested(vec![put(b"b", b"1")], vec![]), nested(vec![delete(b"b", b"")], vec![])]));
    assert!(rejected(vec![nested(vec![delete(b"b", b"")], vec![put(b"b", b"1")]), put(b"b", b"2")]));
    assert!(rejected(vec![delete(b"b", b""), nested(vec![delete(b"b", b"")], vec![put(b"b", b"1")])]));
    assert!(!rejected(vec![nested(vec![put(b"b", b"1")], vec![delete(b"b", b"")])]));
    assert!(!rejected(vec![nested(vec![delete(b"b", b"")], vec![put(b"b", b"1")])]));
    assert!(!rejected(vec![nested(vec![delete(b"a", b"c")], vec![nested(vec![], vec![put(b"b", b"1")])])]));
    assert!(!rejected(vec![put(b"c", b"1"), delete(b"a", b"c"), delete(b"b", b"c"), delete(b"a", b"")]));
    assert!(!rejected(vec![nested(vec![put(b"a", b"1")], vec![put(b"a", b"2")])]));
    assert!(!rejected(vec![delete(b"c", b"a"), put(b"b", b"1")]), "a range that ends before its start is empty");
    let both = Txn { success: vec![put(b"a", b"1")], failure: vec![put(b"a", b"1")], ..Txn::default() };
    assert_eq!(check(&Write::Txn(both), 128), Ok(()));
}

#[test]
fn overlapping_deletions_are_merged_in_any_order() {
    let names = [&b"a"[..], b"b", b"c", b"d", b"e", b"f", b"g"];
    for seed in 0..500 {
        let mut draw = Draw(seed);
        let ranges: Vec<_> = (0..4).map(|_| (names[draw.below(7)], names[draw.below(7)])).collect();
        for key in names {
            let ops = ranges.iter().map(|(from, to)| delete(from, to)).chain([put(key, b"")]).collect();
            let is_deleted = ranges.iter().any(|(from, to)| *from <= key && key < *to);
            assert_eq!(check(&success(ops), 128).is_err(), is_deleted, "{ranges:?} {key:?}");
        }
    }
}

#[test]
fn invalid_requests_are_rejected() {
    let wrong = |write| check(&write, 2).unwrap_err();
    assert_eq!(wrong(Write::Put(Put::new(b"", b""))), Rejection::KeyMissing);
    assert_eq!(wrong(Write::Put(Put { ignore_value: true, ..Put::new(b"a", b"x") })), Rejection::ValueProvided);
    let lease = LeaseId::new(1);
    assert_eq!(wrong(Write::Put(Put { ignore_lease: true, lease, ..Put::new(b"a", b"") })), Rejection::LeaseProvided);
    assert_eq!(wrong(success(vec![put(b"a", b""), put(b"b", b""), put(b"c", b"")])), Rejection::TooManyOps);
    assert_eq!(wrong(success(vec![Op::Range(Range::new(KeyRange::one(b"")))])), Rejection::KeyMissing);
}

#[test]
fn writes_add_at_most_growth_max() {
    let mut store = Mvcc::new(1);
    apply(&mut store, &Write::LeaseGrant { id: LeaseId::new(1), ttl: 60 }).unwrap();
    for seed in 0..2000 {
        let write = Write::Put(Put { ignore_value: false, ..Draw(seed).put() });
        let before = store.bytes();
        let _ = apply(&mut store, &write);
        assert!(store.bytes() <= before + growth_max(&write), "{write:?}");
    }
}

pub(super) fn nth_key(number: u32) -> Vec<u8> {
    format!("key{number:08}").into_bytes()
}

/// A key space with the lease 7 and `keys` keys, which belong to `lease`.
pub(super) fn filled(keys: u32, lease: LeaseId) -> Mvcc {
    let mut store = Mvcc::new(1);
    apply(&mut store, &Write::LeaseGrant { id: LeaseId::new(7), ttl: 60 }).unwrap();
    for at in 0..keys {
        apply(&mut store, &Write::Put(Put { lease, ..Put::new(&nth_key(at), b"v") })).unwrap();
    }
    store
}

#[test]
fn deletions_have_no_copies_of_their_keys() {
    const KEYS: u64 = 50;
    let mut store = Mvcc::new(1);
    for at in 0..KEYS {
        let value = vec![b'v'; if at == 0 { 100_000 } else { 1 }];
        apply(&mut store, &Write::Put(Put::new(&nth_key(at as u32).repeat(100), &value))).unwrap();
    }
    let (memory, bytes) = (store.memory(), store.bytes());
    apply(&mut store, &success(vec![delete(b"k", b"l")])).unwrap();
    assert!(store.memory() <= memory + 50 * KEYS && store.bytes() > bytes + 1000 * KEYS);
    let loaded = load(&capture(&mut store, &mut |_| {}));
    assert_eq!((loaded.memory(), loaded.bytes()), (store.memory(), store.bytes()));

    let compact = |store: &mut Mvcc| {
        let revision = store.revision().get().cast_signed();
        apply(store, &Write::Compact { revision }).unwrap();
        while store.has_compacted() {
            store.compact_some();
        }
    };
    assert!(!store.keeps_compacted_deletions());
    assert_eq!(store.compacted_deletion_bytes(), 0);
    compact(&mut store);
    assert!(store.keeps_compacted_deletions() && store.memory() < memory - 90_000, "the long value is freed");
    let items = capture(&mut store, &mut |_| {});
    assert_eq!((load(&items).versions(), load(&items).bytes()), (KEYS as usize, store.bytes()));
    assert_eq!([&store, &load(&items)].map(Mvcc::compacted_deletion_bytes), [store.bytes(); 2]);
    apply(&mut store, &Write::Put(Put::new(b"a", b""))).unwrap();
    compact(&mut store);
    assert!(!store.keeps_compacted_deletions() && store.memory() < 100, "{}", store.memory());
    assert_eq!(store.compacted_deletion_bytes(), 0);
}

#[test]
fn a_long_read_shows_a_single_revision() {
    let mut store = filled(100, LeaseId::NONE);
    let query = Range::new(KeyRange { key: b"k", end: b"\0" });
    let expected = store.range(&query).unwrap();
    let mut reader = store.begin_range(&query).unwrap();
    let mut at = 0;
    while reader.step(&store, 7).unwrap().is_more() {
        apply(&mut store, &Write::Put(Put::new(&nth_key(at * 7), b"new"))).unwrap();
        apply(&mut store, &success(vec![delete(&nth_key(99 - at), b"")])).unwrap();
        at += 1;
    }
    assert!(at > 10);
    let Response { revision, body } = reader.finish(&store);
    // The response has the revision at which the read began, so that a watch from this revision on misses no event.
    assert_eq!((body, revision), (expected.body, expected.revision));
}

/// Applies a command, and checks that no step changes more than a few keys. Returns the number of steps.
fn count_steps(store: &mut Mvcc, write: &Write<'_>) -> usize {
    let (mut steps, mut before) = (1, store.versions());
    let mut result = store.apply(write, ApplyContext { at: at(1000), term: Term::new(1), is_awaited: true });
    loop {
        assert!(store.versions() - before <= STEP, "{write:?}");
        before = store.versions();
        let Some(done) = result else {
            result = store.resume();
            steps += 1;
            continue;
        };
        done.expect("the write is valid");
        return steps;
    }
}

#[test]
fn long_commands_are_split_into_steps() {
    const KEYS: usize = 100;
    let all = KeyRange { key: b"k", end: b"\0" };
    let id = LeaseId::new(7);
    let delete = DeleteRange { range: all, prev_kv: true };
    let in_txn = success(vec![put(b"a", b""), Op::DeleteRange(delete), Op::Range(Range::new(all)), put(b"b", b"")]);
    let expire = Write::LeaseExpire { term: Term::new(1), ids: vec![id] };
    for write in [Write::DeleteRange(delete), in_txn, Write::LeaseRevoke { id }, expire] {
        let mut store = filled(KEYS as u32, id);
        assert!(count_steps(&mut store, &write) > KEYS / STEP, "{write:?}");
        assert_eq!(store.lease_keys(id, b"").count(), 0);
    }
    let mut store = filled(KEYS as u32, LeaseId::NONE);
    let compare = Compare { range: all, relation: Relation::Greater, operand: Operand::Version(0) };
    let compares = Txn { compares: vec![compare; 3], success: vec![put(b"a", b"")], failure: vec![] };
    assert!(count_steps(&mut store, &Write::Txn(compares)) > 3 * KEYS / STEP);
    assert!(
        store
            .range(&Range::new(KeyRange::one(b"a")))
            .is_ok_and(|found| found != store.range(&Range::new(all)).unwrap())
    );
    let puts = (0..KEYS as u32).map(nth_key).collect::<Vec<_>>();
    let puts = success(puts.iter().map(|key| put(key, b"")).collect());
    assert!(count_steps(&mut store, &puts) > KEYS / STEP);
}

#[test]
fn a_visit_shows_no_part_of_an_unfinished_command() {
    let all = KeyRange { key: b"k", end: b"\0" };
    let mut store = filled(100, LeaseId::NONE);
    let context = ApplyContext { at: at(1), term: Term::new(1), is_awaited: true };
    assert!(store.apply(&Write::DeleteRange(DeleteRange { range: all, prev_kv: false }), context).is_none());
    let mut keys = 0;
    store.visit(&all, &mut 1000, |_| {
        keys += 1;
        true
    });
    assert_eq!(keys, 100);
}

#[test]
fn a_replaced_key_space_frees_many_leases_in_each_slice() {
    let mut store = Mvcc::new(1);
    for id in 1..=1000 {
        apply(&mut store, &Write::LeaseGrant { id: LeaseId::new(id), ttl: 60 }).unwrap();
    }
    assert!((0..10).any(|_| store.free_step().is_done()));
}

#[test]
fn members_without_a_waiting_client_skip_reads_but_not_writes() {
    let (mut store, mut other) = (filled(10, LeaseId::NONE), filled(10, LeaseId::NONE));
    let all = KeyRange { key: b"k", end: b"\0" };
    let write = success(vec![Op::Range(Range::new(all)), Op::DeleteRange(DeleteRange { range: all, prev_kv: true })]);
    apply(&mut store, &write).unwrap();
    let mut result = other.apply(&write, ApplyContext { at: at(1), term: Term::new(1), is_awaited: false });
    while result.is_none() {
        result = other.resume();
    }
    let mut response = result.unwrap().unwrap();
    assert!(response.free_step(&mut 0).is_done(), "the response has no keys");
    assert_eq!(capture(&mut store, &mut |_| {}), capture(&mut other, &mut |_| {}));
}

#[test]
fn the_work_of_a_turn_is_limited() {
    let mut store = Mvcc::new(1);
    let mut puts = 0;
    while !store.has_done_enough() {
        apply(&mut store, &Write::Put(Put::new(b"a", b""))).unwrap();
        puts += 1;
    }
    assert!(puts > 1000, "the limit allows many ordinary writes");
    store.compact_some();
    assert!(!store.has_done_enough());
}

#[test]
fn streamed_reads_find_the_same_keys_and_keep_few_of_them() {
    const KEYS: usize = 100;
    const SLICE: usize = 7;
    let mut store = filled(KEYS as u32, LeaseId::NONE);
    let then = store.revision().get() as i64;
    apply(&mut store, &success(vec![delete(&nth_key(50), b"")])).unwrap();
    let all = Range::new(KeyRange { key: b"k", end: b"\0" });
    for (limit, revision) in (0..=KEYS as i64 + 1).flat_map(|limit| [(limit, 0), (limit, then)]) {
        let query = Range { limit, revision, ..all };
        let (mut reader, mut kvs) = (store.begin_stream(&query).unwrap(), Vec::new());
        loop {
            let has_more = reader.step(&store, SLICE).unwrap().is_more();
            let found = reader.take_found();
            assert!(found.len() <= SLICE);
            kvs.extend(found);
            if !has_more {
                break;
            }
        }
        let mut streamed = reader.finish(&store);
        let Body::Range(result) = &mut streamed.body else { panic!("a range") };
        assert!(result.kvs.is_empty());
        result.kvs = kvs;
        assert_eq!(streamed, store.range(&query).unwrap(), "limit {limit} at revision {revision}");
    }
}

#[test]
fn long_reads_are_split_into_slices() {
    const KEYS: usize = 100;
    const SLICE: usize = 7;
    let mut store = filled(KEYS as u32, LeaseId::NONE);
    let then = store.revision().get() as i64;
    for key in 0..KEYS as u32 {
        apply(&mut store, &success(vec![delete(&nth_key(key), b"")])).unwrap();
    }
    let now = Range::new(KeyRange { key: b"k", end: b"\0" });
    let old = Range { revision: then, ..now };
    let sorted = Range { target: SortTarget::Value, order: Some(SortOrder::Descend), ..old };
    // A slice checks up to `SLICE` keys, including deleted ones. A slice that only counts keys continues to the end of
    // a leaf of the index.
    for (query, keys, slices_min) in [
        (now, 0, KEYS / SLICE),
        (old, KEYS, KEYS / SLICE),
        (sorted, KEYS, 2 * KEYS / SLICE),
        (Range { count_only: true, ..old }, 0, KEYS / (SLICE + 4)),
        (Range { limit: 1, ..old }, 1, KEYS / (SLICE + 4)),
        (Range { limit: 1, ..sorted }, 1, KEYS / SLICE),
    ] {
        let (mut reader, mut slices) = (store.begin_range(&query).unwrap(), 1);
        while reader.step(&store, SLICE).unwrap().is_more() {
            slices += 1;
        }
        let Response { body: Body::Range(result), .. } = reader.finish(&store) else { panic!("a range") };
        assert_eq!((result.kvs.len(), result.count), (keys, if query.revision > 0 { KEYS as u64 } else { 0 }));
        assert!(slices >= slices_min, "{slices} of {slices_min}: {query:?}");
    }
}

#[test]
fn a_long_read_only_transaction_shows_a_single_revision() {
    let mut store = filled(100, LeaseId::NONE);
    let all = KeyRange { key: b"k", end: b"\0" };
    let compare = Compare { range: all, relation: Relation::Equal, operand: Operand::Version(1) };
    let reads = vec![Op::Range(Range::new(all)), nested(vec![Op::Range(Range::new(all))], vec![])];
    let txn = Txn { compares: vec![compare], success: reads, failure: vec![] };
    let read = |store: &mut Mvcc, keys_max, meanwhile: &mut dyn FnMut(&mut Mvcc)| {
        let mut reader = store.begin_read_txn();
        loop {
            if let Some(response) = store.read_txn(&txn, &mut reader, keys_max) {
                return response;
            }
            meanwhile(store);
        }
    };
    let expected = read(&mut store, usize::MAX, &mut |_| panic!("one slice is enough"));
    let mut at = 0;
    let in_slices = read(&mut store, 7, &mut |store| {
        apply(store, &Write::Put(Put::new(&nth_key(at), b"new"))).unwrap();
        at += 1;
    });
    assert!(at >= 3 * 100 / 7, "{at}");
    assert_eq!(in_slices, expected);
    let mut store = filled(100, LeaseId::NONE);
    let compacted = read(&mut store, 7, &mut |store| {
        apply(store, &Write::Put(Put::new(b"k", b"new"))).unwrap();
        apply(store, &Write::Compact { revision: store.revision().get() as i64 }).unwrap();
        store.compact_some();
    });
    assert_eq!(compacted, expected);
    let mut store = filled(100, LeaseId::NONE);
    let mut abandoned = store.begin_read_txn();
    assert_eq!(store.read_txn(&txn, &mut abandoned, 250), None);
    let parts = (0..).take_while(|_| abandoned.free_step(10).is_more()).count();
    assert!(parts > 5, "{parts}");
}

#[test]
fn compaction_frees_memory() {
    let mut store = filled(300, LeaseId::NONE);
    let one = store.bytes();
    for _ in 0..3 {
        (0..300).for_each(|at| drop(apply(&mut store, &Write::Put(Put::new(&nth_key(at), b"v")))));
    }
    apply(
        &mut store,
        &Write::DeleteRange(DeleteRange { range: KeyRange { key: &nth_key(100), end: b"\0" }, prev_kv: false }),
    )
    .unwrap();
    apply(&mut store, &Write::Put(Put::new(&nth_key(0), b"v"))).unwrap();
    let revision = store.revision().get() as i64;
    apply(&mut store, &Write::Compact { revision }).unwrap();
    while store.has_compacted() {
        store.compact_some();
    }
    assert_eq!((store.versions(), store.keys()), (100, 100));
    // A third of the keys is left. Each of them may need a few more bytes, because the encoding of large revisions is longer.
    assert!(store.bytes() < one / 2);
}

fn at(seconds: u64) -> UnixNanos {
    UnixNanos::new(seconds * SECOND)
}

fn apply_at(store: &mut Mvcc, write: &Write<'_>, now: UnixNanos, term: Term) -> Result<Response, Rejection> {
    let context = ApplyContext { at: now, term, is_awaited: true };
    let mut result = store.apply(write, context);
    while result.is_none() {
        result = store.resume();
    }
    result.unwrap()
}

/// Advances the monotonic clock of leases and holds.
pub(super) fn pass(store: &mut Mvcc, seconds: u64) {
    for _ in 0..seconds {
        store.tick_leases(Duration::from_secs(1), Duration::from_secs(1));
        store.tick_readers(Duration::from_secs(1));
    }
}

/// The leader's next entry about leases, and the time of the entry. `wall` is the leader's wall clock.
fn decide(store: &mut Mvcc, wall: UnixNanos, term: Term) -> Option<(Write<'static>, UnixNanos)> {
    let due = store.due_leases(wall);
    if !due.over.is_empty() {
        return Some((Write::LeaseExpire { term, ids: due.over }, UnixNanos::ZERO));
    }
    let deadline = |left: Duration| if left.is_zero() { UnixNanos::ZERO } else { wall.plus_seconds(left.as_secs()) };
    let leases: Vec<_> = due.checkpoints.into_iter().map(|(id, left)| (id, deadline(left))).collect();
    (!leases.is_empty()).then_some((Write::LeaseCheckpoint { term, leases }, wall))
}

/// Applies the leader's entries about leases on all members, until there are no more.
fn apply_decisions(stores: &mut [Mvcc], leader: usize, wall: UnixNanos, term: Term) {
    while let Some((write, at)) = decide(&mut stores[leader], wall, term) {
        stores.iter_mut().for_each(|store| drop(apply_at(store, &write, at, term)));
        stores[leader].leases_decided();
    }
}

fn ids(store: &Mvcc) -> Vec<i64> {
    store.leases(LeaseId::LEAST).map(LeaseId::get).collect()
}

#[test]
fn leases_end_in_time_and_delete_their_keys() {
    let (mut store, term) = ([Mvcc::new(1)], Term::new(2));
    store[0].lead_leases(Some(term));
    let id = LeaseId::new(7);
    apply_at(&mut store[0], &Write::LeaseGrant { id, ttl: 10 }, at(100), term).unwrap();
    for key in [b"b", b"a", b"c"] {
        apply_at(&mut store[0], &Write::Put(Put { lease: id, ..Put::new(key, b"") }), at(100), term).unwrap();
    }
    pass(&mut store[0], 3);
    assert_eq!(store[0].lease(id).map(|lease| (lease.granted_ttl, lease.remaining)), Some((10, 7)));
    assert_eq!(store[0].renew_lease(id), LeaseRenewal::Propose, "no entry has marked the lease as open");
    apply_at(&mut store[0], &Write::LeaseRenew { id }, at(105), term).unwrap();
    pass(&mut store[0], 8);
    assert_eq!(store[0].renew_lease(id), LeaseRenewal::Renewed { ttl: 10 });
    pass(&mut store[0], 10);
    apply_decisions(&mut store, 0, at(121), term);
    let revision = store[0].revision();
    assert_eq!(store[0].keys(), 3);
    pass(&mut store[0], 2);
    apply_decisions(&mut store, 0, at(123), term);
    assert_eq!((store[0].keys(), store[0].lease(id), store[0].revision()), (0, None, revision.next()));
    assert_eq!(store[0].renew_lease(id), LeaseRenewal::NotFound);
}

#[test]
fn wall_clocks_do_not_affect_leases() {
    let hour = 3600;
    for leader_clock in [0, hour, 2 * hour] {
        let (mut store, term) = ([Mvcc::new(1)], Term::new(2));
        store[0].lead_leases(Some(term));
        for (id, clock) in [(1, 0), (2, hour), (3, 2 * hour)] {
            apply_at(&mut store[0], &Write::LeaseGrant { id: LeaseId::new(id), ttl: 10 }, at(1 + clock), term).unwrap();
        }
        pass(&mut store[0], 9);
        apply_decisions(&mut store, 0, at(10 + leader_clock), term);
        assert_eq!(ids(&store[0]), [1, 2, 3]);
        // The wall clock of the proposer is far behind.
        apply_at(&mut store[0], &Write::LeaseRenew { id: LeaseId::new(2) }, at(1), term).unwrap();
        pass(&mut store[0], 3);
        apply_decisions(&mut store, 0, at(13 + leader_clock), term);
        assert_eq!(ids(&store[0]), [2]);
        pass(&mut store[0], 9);
        apply_decisions(&mut store, 0, at(22 + leader_clock), term);
        assert_eq!(ids(&store[0]), [0; 0]);
    }
}

#[test]
fn a_renewal_in_the_log_prevents_the_end_of_a_lease() {
    let (term, id) = (Term::new(2), LeaseId::new(1));
    for renewed_before in [0, 1, 2] {
        let mut store = Mvcc::new(1);
        store.lead_leases(Some(term));
        apply_at(&mut store, &Write::LeaseGrant { id, ttl: 10 }, at(5000), term).unwrap();
        pass(&mut store, 12);
        for step in 0..3 {
            let next = decide(&mut store, at(9000), term);
            if step == renewed_before {
                assert_eq!(apply_at(&mut store, &Write::LeaseRenew { id }, at(1), term).is_ok(), next.is_some());
                assert_eq!(
                    store.renew_lease(id),
                    if next.is_some() { LeaseRenewal::Propose } else { LeaseRenewal::NotFound }
                );
            }
            if let Some((write, at)) = next {
                apply_at(&mut store, &write, at, term).unwrap();
            }
            store.leases_decided();
        }
        assert_eq!(store.lease(id).map(|lease| lease.remaining), (renewed_before < 2).then_some(10));
    }
}

#[test]
fn a_new_leader_ends_no_lease_early_and_extends_only_recently_renewed_ones() {
    let mut stores = [Mvcc::new(1), Mvcc::new(2)];
    let [granted, renewed, quiet] = [1, 2, 3].map(LeaseId::new);
    let (first, second) = (Term::new(1), Term::new(2));
    stores[0].lead_leases(Some(first));
    for store in &mut stores {
        for id in [granted, renewed, quiet] {
            apply_at(store, &Write::LeaseGrant { id, ttl: 1000 }, at(0), first).unwrap();
        }
        for id in [renewed, quiet] {
            apply_at(store, &Write::LeaseRenew { id }, at(0), first).unwrap();
        }
        pass(store, 490);
    }
    assert_eq!(stores[0].renew_lease(renewed), LeaseRenewal::Renewed { ttl: 1000 });
    stores.iter_mut().for_each(|store| pass(store, 30));
    // The third lease was not renewed for half of its TTL.
    apply_decisions(&mut stores, 0, at(520), first);
    assert_eq!(stores[0].renew_lease(quiet), LeaseRenewal::Propose);
    stores.iter_mut().for_each(|store| pass(store, 80));
    let left = |store: &Mvcc| [granted, renewed, quiet].map(|id| store.lease(id).unwrap().remaining);
    assert_eq!(left(&stores[0]), [400, 890, 400]);
    stores[1].lead_leases(Some(second));
    assert_eq!(left(&stores[1]), [400, 1000, 400]);
    // Snapshots have only deadlines by wall clocks, so all leases start again.
    let items = capture(&mut stores[1], &mut |_| {});
    assert_eq!(left(&load(&items)), [1000; 3]);
    // Entries of the old leader have no effect in a later term.
    let late = Write::LeaseExpire { term: first, ids: vec![granted] };
    apply_at(&mut stores[1], &late, at(5000), second).unwrap();
    assert_eq!(ids(&stores[1]), [1, 2, 3]);
    pass(&mut stores[1], 402);
    apply_decisions(&mut stores[1..], 0, at(1), second);
    assert_eq!(ids(&stores[1]), [2]);
}

#[test]
fn many_leases_end_in_several_entries() {
    let (mut store, term) = (Mvcc::new(1), Term::new(1));
    store.lead_leases(Some(term));
    for id in 1..2501 {
        apply_at(&mut store, &Write::LeaseGrant { id: LeaseId::new(id), ttl: 5 }, at(0), term).unwrap();
    }
    pass(&mut store, 7);
    let mut ended = Vec::new();
    while let Some((write, at)) = decide(&mut store, at(7), term) {
        let before = ids(&store).len();
        apply_at(&mut store, &write, at, term).unwrap();
        store.leases_decided();
        ended.extend(Some(before - ids(&store).len()).filter(|ended| *ended > 0));
    }
    assert!(ended.iter().sum::<usize>() == 2500 && ended.iter().all(|ended| *ended <= 1000), "{ended:?}");
}

#[test]
fn the_keys_of_a_lease_are_deleted_in_one_revision() {
    let mut store = filled(100, LeaseId::new(7));
    let revision = store.revision();
    let response = apply(&mut store, &Write::LeaseRevoke { id: LeaseId::new(7) });
    assert_eq!(response, Ok(Response { revision: revision.next(), body: Body::LeaseRevoke }));
    assert_eq!(store.keys(), 0);
}

#[test]
fn damaged_items_never_cause_a_panic() {
    let mut store = filled(5, LeaseId::new(7));
    let items = capture(&mut store, &mut |_| {});
    for (key, value) in &items {
        for at in 0..key.len() + value.len() {
            let mut damaged = items.clone();
            let (mut new_key, mut new_value) = (key.clone(), value.clone());
            let byte = if at < key.len() { &mut new_key[at] } else { &mut new_value[at - key.len()] };
            *byte ^= 1;
            damaged.remove(key);
            damaged.insert(new_key, new_value);
            let mut loader = super::super::MvccLoader::new(1);
            // Some damage can't be detected, so the result doesn't matter.
            let taken = damaged.iter().try_for_each(|(key, value)| loader.item(key, value).map(drop));
            let _ = taken.and_then(|()| loader.finish().map(drop));
        }
    }
    assert_eq!(load(&items).revision(), Revision::new(6));
}

/// The revision has two events for the watcher, with more log entries between them, and more watched keys, than one read checks.
#[test]
fn a_watcher_learns_where_a_revision_ends() {
    let mut store = Mvcc::new(5);
    apply(&mut store, &success([b"a4", b"a5", b"a6"].map(|key| put(key, b"1")).into())).unwrap();
    let range = KeyRange { key: b"a", end: b"b" };
    let request = WatchRequest { range, start_revision: 0, no_put: false, no_delete: false, prev_kv: false };
    let watcher = store.watch(&request, 0).unwrap();
    assert_eq!(store.read_watch(watcher, 1000, &mut Vec::new()), WatchRead::CaughtUp);
    let keys = [&b"a1"[..], b"x1", b"x2", b"x3", b"x4", b"x5", b"x6", b"x7", b"a2"];
    apply(&mut store, &success(keys.iter().map(|key| put(key, b"1")).collect())).unwrap();
    apply(&mut store, &Write::Put(Put::new(b"a3", b"1"))).unwrap();
    let mut parts = Vec::new();
    loop {
        let mut events = Vec::new();
        let read = store.read_watch(watcher, 1000, &mut events);
        parts.push((events.iter().map(|event| event.kv.key().to_vec()).collect::<Vec<_>>(), read));
        if read == WatchRead::CaughtUp {
            break;
        }
    }
    use WatchRead::{CaughtUp, MidRevision, More};
    let key = |key: &[u8]| vec![key.to_vec()];
    assert_eq!(parts, [(key(b"a1"), MidRevision), (vec![], MidRevision), (key(b"a2"), More), (key(b"a3"), CaughtUp)]);
}

/// Clients resume after the revision of the last notification.
#[test]
fn a_watcher_makes_no_progress_before_its_start() {
    let mut store = Mvcc::new(5);
    let range = KeyRange { key: b"a", end: b"" };
    let request =
        |start_revision| WatchRequest { range, start_revision, no_put: false, no_delete: false, prev_kv: false };
    let watchers = [0, 2, 3, 4].map(|start| store.watch(&request(start), 0).unwrap());
    let caught_up = |store: &mut Mvcc| {
        watchers.map(|watcher| {
            store.read_watch(watcher, 1000, &mut Vec::new());
            (store.is_caught_up(watcher), store.starts_later(watcher))
        })
    };
    const YES: (bool, bool) = (true, false);
    const NOT_YET: (bool, bool) = (false, true);
    assert_eq!(store.revision(), Revision::new(1));
    assert_eq!(caught_up(&mut store), [YES, YES, NOT_YET, NOT_YET]);
    apply(&mut store, &Write::Put(Put::new(b"x", b"1"))).unwrap();
    assert_eq!(caught_up(&mut store), [YES, YES, YES, NOT_YET]);
    apply(&mut store, &Write::Put(Put::new(b"x", b"1"))).unwrap();
    assert_eq!(caught_up(&mut store), [YES; 4]);
}

/// The member of the watcher is behind, and installs a snapshot. Then the revisions before the watcher's start are compacted.
#[test]
fn a_watcher_with_a_future_start_survives_a_snapshot_and_a_compaction() {
    let (mut ahead, mut left_behind) = (Mvcc::new(5), Mvcc::new(6));
    for key in [b"a", b"b", b"c", b"d"] {
        apply(&mut ahead, &Write::Put(Put::new(key, b"1"))).unwrap();
    }
    let range = KeyRange { key: b"\0", end: b"\0" };
    let request = WatchRequest { range, start_revision: 5, no_put: false, no_delete: false, prev_kv: false };
    let watcher = left_behind.watch(&request, 0).unwrap();
    let mut successor = load(&capture(&mut ahead, &mut |_| {}));
    successor.take_over(&mut left_behind);
    apply(&mut successor, &Write::Compact { revision: 4 }).unwrap();
    while successor.has_compacted() {
        successor.compact_some();
    }
    let mut events = Vec::new();
    assert_eq!(successor.read_watch(watcher, 1000, &mut events), WatchRead::CaughtUp);
    assert_eq!(events.iter().map(|event| event.kv.key()).collect::<Vec<_>>(), [b"d"]);
}
