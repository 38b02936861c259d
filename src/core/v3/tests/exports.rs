//! Exported etcd files, compared with the key space at the start of the export.

use std::collections::BTreeMap;

use proptest::prelude::*;
use ringd_storage::etcd::file::EtcdFile;
use ringd_storage::etcd::import::{InitialMember, write_state};
use ringd_storage::ids::{ClusterId, LeaseId, MemberId, RaftIndex, Revision, Term, UnixNanos};
use ringd_storage::io::medium::{Access, Medium};
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::log::format::Identity;
use ringd_storage::payload::MemberRecord;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::key_value::KeyValueRecord;
use ringd_storage::payload::v3::{KeyRange, Put, Range, Write};
use ringd_storage::payload::v3_auth::{Access as Allowed, Change, PermissionRecord};
use ringd_storage::snapshot::{SnapshotError, SnapshotReader, snapshot_name};

use super::super::auth::Permission;
use super::super::snapshot_files::SnapshotFiles;
use super::super::{Body, ClusterItems, Export, Mvcc, MvccLoader, Replaced, check};
use super::hashes::hash;
use super::model::{Draw, apply, capture, write};

fn begin(store: &Mvcc) -> Option<Export> {
    store.begin_export(RaftIndex::new(7), Term::new(2))
}

/// Exports the key space. Calls `between` after each slice.
fn export(store: &mut Mvcc, between: &mut dyn FnMut(&mut Mvcc)) -> Vec<u8> {
    let (mut export, mut file) = (begin(store).unwrap(), Vec::new());
    while export.step(store, &mut file).unwrap().is_more() {
        between(store);
    }
    assert_eq!(file.len() as u64, export.bytes());
    file
}

/// Loads the key space of a member that starts with an etcd file.
fn import(file: Vec<u8>) -> Mvcc {
    let disk = MemoryMedium::new();
    disk.put_file("db", file);
    let file = EtcdFile::read(disk.open("db", Access::Read).unwrap(), true).unwrap();
    let identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(2) };
    let member = MemberRecord { id: identity.member, name: "", peer_urls: vec!["http://a:1"], client_urls: Vec::new() };
    let founder = InitialMember { identity, members: &[member], now: UnixNanos::ZERO };
    let (marker, found) = write_state(&file, &founder, disk.clone()).unwrap();
    assert_eq!(found.lost_leases, 0);
    let mut loader = MvccLoader::new(3);
    let snapshot = SnapshotReader::open(&disk, &snapshot_name(marker)).unwrap();
    let read = snapshot.for_each(|key, value| {
        loader.item(key, value).unwrap();
        Ok::<_, SnapshotError>(())
    });
    read.unwrap();
    loader.finish().unwrap()
}

/// The record of revisions, and all versions except for deletions in the compacted revision, which etcd doesn't store.
fn history(store: &mut Mvcc) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let compacted = store.compacted();
    let mut items = capture(store, &mut |_| {});
    items.retain(|key, value| match key[0] {
        class if class == ItemClass::Revisions as u8 => true,
        class if class == ItemClass::KeyVersion as u8 => {
            let record = KeyValueRecord::decode(value).unwrap();
            record.version > 0 || record.mod_revision > compacted
        }
        _ => false,
    });
    items
}

fn change(store: &mut Mvcc, seed: u64) {
    let mut draw = Draw(seed);
    let kind = draw.below(14);
    let write = write(&mut draw, kind, store.revision().get());
    if check(&write, 128).is_ok() {
        drop(apply(store, &write));
    }
    store.compact_some();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn an_export_contains_one_revision_with_its_history(steps in proptest::collection::vec(any::<u64>(), 1..60)) {
        let mut store = Mvcc::new(5);
        let (before, during) = steps.split_at(steps.len() / 2);
        before.iter().for_each(|seed| change(&mut store, *seed));
        let (expected, leases): (_, Vec<LeaseId>) = (history(&mut store), store.leases(LeaseId::LEAST).collect());
        let hashes = |store: &mut Mvcc| {
            let all = (store.compacted().get() + 1..=store.revision().get()).chain([0]);
            all.map(|revision| hash(store, revision as i64, &mut |_| {})).collect::<Vec<_>>()
        };
        let expected_hashes = hashes(&mut store);
        let mut during = during.iter();
        let mut imported = import(export(&mut store, &mut |store| {
            if let Some(seed) = during.next() {
                change(store, *seed);
            }
        }));
        if !(expected.is_empty() && imported.revision() == Revision::new(1)) {
            prop_assert_eq!(history(&mut imported), expected);
        }
        prop_assert_eq!(hashes(&mut imported), expected_hashes);
        prop_assert!(imported.leases(LeaseId::LEAST).eq(leases.iter().copied()));
        prop_assert!(leases.iter().all(|id| imported.lease(*id).is_some_and(|lease| lease.granted_ttl == 10)));
        // After the export, all compacted versions can be freed.
        while store.has_compacted() {
            store.compact_some();
        }
        prop_assert!(!store.has_versions_to_free());
    }

    #[test]
    fn overlapping_checkpoints_are_unaffected_by_later_writes(steps in proptest::collection::vec(any::<u64>(), 1..60)) {
        let (mut store, mut running) = (Mvcc::new(5), Vec::new());
        for seed in steps {
            let items = || ClusterItems { keeps_deletions: seed % 2 == 0, ..ClusterItems::default() };
            let [mut at_once, slow] = [items(), items()].map(|items| store.begin_checkpoint(RaftIndex::new(7), items));
            let mut expected = Vec::new();
            while at_once.step(&store, &mut expected).unwrap().is_more() {}
            running.push((slow, Vec::new(), expected));

            change(&mut store, seed);
            let is_done = |(export, file, _): &mut (Export, _, _)| (0..2).any(|_| export.step(&store, file).unwrap().is_done());
            prop_assert!(running.extract_if(.., is_done).all(|(_, file, expected)| file == expected));
        }
    }
}

#[test]
fn versions_with_damaged_values_are_exported_as_deletions() {
    const KEYS: usize = 120;
    const ROUNDS: usize = 3;
    // Two versions fill a leaf, so that there are several branch pages.
    let value = |number: usize, round: usize| vec![round as u8; 3880 + number];
    let revision = |number: usize, round: usize| (2 + round * KEYS + number) as i64;
    // All combinations of a version that a compaction has kept, an old one and the current one.
    let is_damaged = |number: usize, round: usize| number >> round & 1 == 1;
    let (mut original, mut files) = (Mvcc::new(1), SnapshotFiles::default());
    for (round, number) in (0..ROUNDS).flat_map(|round| (0..KEYS).map(move |number| (round, number))) {
        apply(&mut original, &Write::Put(Put::new(&[number as u8], &value(number, round)))).unwrap();
    }
    apply(&mut original, &Write::Compact { revision: revision(KEYS - 1, 0) }).unwrap();
    let (mut items, mut loader) = (Vec::new(), MvccLoader::new(1));
    original.capture_begin();
    while original.capture_step(&mut items, usize::MAX).is_more() {}
    files.save(items);
    files.restart(|key, item| assert_eq!(loader.item(key, item), Ok(true)));
    let store = loader.finish().unwrap();

    let (mut export, mut file) = (begin(&store).unwrap(), Vec::new());
    while export.step(&store, &mut file).unwrap().is_more() {
        let found = export.needed().take_missing().into_iter().map(|kv| {
            let is_damaged = is_damaged(kv.key()[0].into(), kv.parts().version as usize - 1);
            (kv.clone(), if is_damaged { kv } else { files.with_value(&kv) })
        });
        export.needed().provide(found);
    }
    assert_eq!(file.len() as u64, export.bytes());

    let mut imported = import(file);
    let check_round = |store: &Mvcc, round: usize| {
        let all = Range { revision: revision(KEYS - 1, round), ..Range::new(KeyRange { key: b"\0", end: b"\0" }) };
        let Body::Range(found) = store.range(&all).unwrap().body else { panic!("no range") };
        let found = found.kvs.iter().map(|kv| (usize::from(kv.key()[0]), kv.parts().value.to_vec()));
        let intact = (0..KEYS).filter(|&number| !is_damaged(number, round));
        assert!(found.eq(intact.map(|number| (number, value(number, round)))), "round {round}");
    };
    (0..ROUNDS).for_each(|round| check_round(&imported, round));
    apply(&mut imported, &Write::Put(Put::new(&[0], b"new"))).unwrap();
    apply(&mut imported, &Write::Compact { revision: revision(KEYS - 1, ROUNDS - 1) }).unwrap();
    while imported.has_compacted() {
        imported.compact_some();
    }
    check_round(&imported, ROUNDS - 1);
}

#[test]
fn exports_contain_users_and_roles() {
    let mut store = Mvcc::new(1);
    let permission = PermissionRecord { access: Allowed::Write, key: b"a", end: b"b" };
    for change in [
        Change::AddUser { name: "root", password_hash: Some("$2a$04$x") },
        Change::GrantRole { user: "root", role: "root" },
        Change::AddUser { name: "al", password_hash: None },
        Change::AddRole { name: "r" },
        Change::GrantPermission { role: "r", permission },
        Change::GrantRole { user: "al", role: "r" },
        Change::Enable,
    ] {
        apply(&mut store, &Write::Auth(change)).unwrap();
    }
    let imported = import(export(&mut store, &mut |_| {}));
    let (old, new) = (store.auth(), imported.auth());
    assert_eq!((new.is_enabled(), new.revision()), (true, old.revision()));
    assert_eq!(new.users().collect::<Vec<_>>(), ["al", "root"]);
    let password = |name| new.user(name).unwrap().password_hash();
    assert_eq!((password("root"), password("al")), (Some("$2a$04$x"), None));
    assert_eq!(new.user("al").unwrap().roles().collect::<Vec<_>>(), ["r"]);
    assert_eq!(new.role("r"), Some(&[Permission::from(&permission)][..]));
}

#[test]
fn an_export_only_keeps_the_versions_that_are_compacted_after_its_start() {
    let mut store = Mvcc::new(1);
    for value in [b"1", b"2", b"3"] {
        apply(&mut store, &Write::Put(Put::new(b"a", value))).unwrap();
    }
    let first = begin(&store).unwrap();
    apply(&mut store, &Write::Compact { revision: 4 }).unwrap();
    let _second = begin(&store).expect("no export waits for another one");
    assert!(!store.has_compacted());

    drop(first);
    assert!(store.has_compacted());
    while store.has_compacted() {
        store.compact_some();
    }
    assert_eq!(store.versions(), 1);
}

#[test]
fn a_slow_export_is_cancelled_only_if_writes_need_the_room_of_compacted_versions() {
    const HOUR: std::time::Duration = std::time::Duration::from_secs(3600);
    let mut store = Mvcc::new(1);
    for value in [b"1", b"2", b"3"] {
        apply(&mut store, &Write::Put(Put::new(b"a", value))).unwrap();
    }
    let mut export = begin(&store).unwrap();

    assert!(!store.urge_compaction(), "nothing was compacted");
    apply(&mut store, &Write::Compact { revision: 4 }).unwrap();
    store.tick_readers(HOUR);
    assert!(export.step(&store, &mut Vec::new()).is_ok() && !store.has_compacted());

    assert!(store.urge_compaction(), "the write waits");
    store.tick_readers(HOUR);
    assert!(store.has_compacted() && export.is_cancelled());
    assert_eq!(export.step(&store, &mut Vec::new()), Err(Replaced));
}

#[test]
fn exports_contain_no_leases_that_ended_before() {
    let mut store = Mvcc::new(1);
    for id in [1, 2, 3].map(LeaseId::new) {
        apply(&mut store, &Write::LeaseGrant { id, ttl: 10 }).unwrap();
    }
    let revoke = |store: &mut Mvcc, id| drop(apply(store, &Write::LeaseRevoke { id: LeaseId::new(id) }));
    // Another export has started before.
    let first = begin(&store).unwrap();
    revoke(&mut store, 1);
    let mut file = export(&mut store, &mut |store| revoke(store, 2));
    drop(first);
    for expected in [vec![2, 3], vec![3]] {
        let found = import(file).leases(LeaseId::LEAST).map(LeaseId::get).collect::<Vec<_>>();
        assert_eq!(found, expected);
        file = export(&mut store, &mut |_| {});
    }
}

#[test]
fn an_export_fails_if_a_snapshot_replaces_the_key_space() {
    let (mut store, mut next) = (Mvcc::new(1), Mvcc::new(1));
    let mut export = begin(&store).unwrap();
    next.take_over(&mut store);
    assert_eq!(export.step(&next, &mut Vec::new()), Err(Replaced));
}
