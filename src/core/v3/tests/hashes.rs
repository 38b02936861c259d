//! Hashes of the key space, compared with those of etcd 3.4.23 for the same history.

use ringd_storage::ids::{LeaseId, Revision};
use ringd_storage::payload::v3::{DeleteRange, KeyRange, Op, Put, Txn, Write};

use super::super::{Mvcc, Rejection};
use super::model::{Draw, apply, capture, load};

// Recorded from etcd, in the order of the calls.
const EMPTY: [u32; 1] = [1_084_519_789];
const WHOLE: [u32; 8] = [
    279_810_624,
    1_084_519_789,
    2_587_454_935,
    1_848_723_582,
    1_047_984_395,
    2_844_426_126,
    4_193_653_208,
    279_810_624,
];
const COMPACTED: [u32; 4] = [2_433_102_948, 1_785_738_881, 1_033_518_858, 2_433_102_948];
const DELETED: [u32; 3] = [15_174_965, 2_433_102_948, 15_174_965];
const NOTHING_LEFT: [u32; 1] = [1_084_519_789];
const ONE_AGAIN: [u32; 1] = [3_530_346_224];

/// The hash at a revision. Calls `between` after each slice.
pub(super) fn hash(store: &mut Mvcc, revision: i64, between: &mut dyn FnMut(&mut Mvcc)) -> Result<u32, Rejection> {
    let mut reader = store.begin_hash(revision)?;
    loop {
        if let Some(found) = reader.slice(store)? {
            return Ok(found.hash);
        }
        between(store);
    }
}

fn hashes(store: &mut Mvcc, revisions: &[i64]) -> Vec<u32> {
    revisions.iter().map(|revision| hash(store, *revision, &mut |_| {}).expect("the revision is readable")).collect()
}

fn delete<'a>(key: &'a [u8], end: &'a [u8]) -> DeleteRange<'a> {
    DeleteRange { range: KeyRange { key, end }, prev_kv: false }
}

#[test]
fn equal_histories_have_etcds_hash() {
    let mut store = Mvcc::new(1);
    let lease = LeaseId::new(7);
    let put = |store: &mut Mvcc, key: &[u8], value: &[u8], lease| {
        apply(store, &Write::Put(Put { lease, ..Put::new(key, value) })).unwrap();
    };
    apply(&mut store, &Write::LeaseGrant { id: lease, ttl: 60 }).unwrap();
    assert_eq!(hashes(&mut store, &[0]), EMPTY);
    put(&mut store, b"a", b"1", LeaseId::NONE);
    put(&mut store, b"b", b"2", lease);
    let success = vec![Op::Put(Put::new(b"c", b"3")), Op::DeleteRange(delete(b"a", b""))];
    apply(&mut store, &Write::Txn(Txn { success, ..Txn::default() })).unwrap();
    put(&mut store, b"a", b"", LeaseId::NONE);
    apply(&mut store, &Write::DeleteRange(delete(b"b", b"d"))).unwrap();
    put(&mut store, b"b", &[b'x'; 300], LeaseId::NONE);
    assert_eq!(hashes(&mut store, &[0, 1, 2, 3, 4, 5, 6, 7]), WHOLE);
    apply(&mut store, &Write::Compact { revision: 4 }).unwrap();
    assert_eq!(hashes(&mut store, &[0, 5, 6, 7]), COMPACTED);
    apply(&mut store, &Write::DeleteRange(delete(b"\0", b"\0"))).unwrap();
    assert_eq!(hashes(&mut store, &[0, 7, 8]), DELETED);
    apply(&mut store, &Write::Compact { revision: 8 }).unwrap();
    assert_eq!(hashes(&mut store, &[0]), NOTHING_LEFT);
    put(&mut store, b"a", b"9", LeaseId::NONE);
    assert_eq!(hashes(&mut store, &[0]), ONE_AGAIN);
    assert!(hash(&mut store, 8, &mut |_| {}).is_ok(), "the revision of the compaction is still readable");
    assert_eq!(hash(&mut store, 7, &mut |_| {}), Err(Rejection::Compacted));
    assert_eq!(hash(&mut store, 10, &mut |_| {}), Err(Rejection::FutureRevision));
}

#[test]
fn writes_and_compactions_do_not_change_a_hash_in_progress() {
    let mut store = Mvcc::new(1);
    apply(&mut store, &Write::LeaseGrant { id: LeaseId::new(1), ttl: 60 }).unwrap();
    let mut draw = Draw(5);
    while store.revision() < Revision::new(100) {
        let _ = apply(&mut store, &Write::Put(draw.put()));
    }
    apply(&mut store, &Write::Compact { revision: 40 }).unwrap();
    let before = hashes(&mut store, &[41, 70, 100]);
    let mut loaded = load(&capture(&mut store, &mut |_| {}));
    assert_eq!(hashes(&mut loaded, &[41, 70, 100]), before);
    let mut change = |store: &mut Mvcc| {
        let _ = apply(store, &Write::Put(draw.put()));
        store.compact_some();
    };
    for (revision, expected) in [41, 70, 100].into_iter().zip(before) {
        assert_eq!(hash(&mut store, revision, &mut change), Ok(expected));
    }

    let expected = hashes(&mut store, &[70]);
    let mut compactions = vec![80, 60, 50];
    let mut compact = |store: &mut Mvcc| {
        if let Some(revision) = compactions.pop() {
            apply(store, &Write::Compact { revision }).unwrap();
            while store.has_compacted() {
                store.compact_some();
            }
        }
    };
    assert_eq!(hash(&mut store, 70, &mut compact), Ok(expected[0]));
    assert_eq!(hash(&mut store, 70, &mut compact), Err(Rejection::Compacted));
}

#[test]
fn a_requested_hash_stays_the_same_when_its_revision_is_compacted() {
    let mut store = Mvcc::new(1);
    let mut known = Vec::new();
    for _ in 0..11 {
        (0..3).for_each(|_| drop(apply(&mut store, &Write::Put(Put::new(b"a", b"1")))));
        let revision = store.revision().get().cast_signed();
        let before = hashes(&mut store, &[revision - 1, revision])[1];
        known.push((revision, before));

        apply(&mut store, &Write::Compact { revision }).unwrap();
        assert_eq!(hashes(&mut store, &[revision]), [before]);
        assert_ne!(hashes(&mut store, &[0]), [before], "as in etcd, the current hash is always computed");
        assert_eq!(hash(&mut store, revision - 1, &mut |_| {}), Err(Rejection::Compacted));
    }

    assert_eq!(hash(&mut store, known[0].0, &mut |_| {}), Err(Rejection::Compacted));
    for (revision, before) in &known[1..] {
        assert_eq!(hashes(&mut store, &[*revision]), [*before]);
    }
}

#[test]
fn deferred_hashes_are_those_from_before_their_compactions() {
    let (mut eager, mut lazy, mut expected) = (Mvcc::new(1), Mvcc::new(1), Vec::new());
    for revision in [3, 6, 9] {
        for store in [&mut eager, &mut lazy] {
            [b"a", b"b", b"a"].into_iter().for_each(|key| drop(apply(store, &Write::Put(Put::new(key, b"")))));
        }
        expected.insert(0, hashes(&mut eager, &[revision])[0]);
        lazy.defer_hash(revision);
        for store in [&mut eager, &mut lazy] {
            apply(store, &Write::Compact { revision }).unwrap();
            (0..10).for_each(|_| store.compact_some());
        }
    }

    for _ in 0..2 {
        assert_eq!(hashes(&mut lazy, &[9, 6, 3]), expected);
        (0..10).for_each(|_| lazy.compact_some());
        assert_eq!((lazy.versions(), lazy.deferred_hashes()), (eager.versions(), Vec::new()));
    }
}
