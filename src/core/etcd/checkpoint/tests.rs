//! Checkpoints that are imported again, and v2 stores that the import refuses.

use std::collections::BTreeMap;

use ringd_storage::etcd::file::EtcdFile;
use ringd_storage::etcd::hash::hash_keys;
use ringd_storage::ids::{ClusterId, LeaseId, RaftIndex, Revision, Term, UnixNanos};
use ringd_storage::io::medium::{Access, Medium};
use ringd_storage::io::memory::{MemoryFile, MemoryMedium};
use ringd_storage::log::format::Identity;
use ringd_storage::log::record::{EntryKind, EntryRef};
use ringd_storage::mix::splitmix;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::origin::OriginRecord;
use ringd_storage::payload::v3::{Put, Write};
use ringd_storage::payload::{AlarmKind, AlarmRecord, FormatLevel, KeyWrite, WriteMethod};
use ringd_storage::snapshot::{SnapshotError, SnapshotReader};

use super::*;
use crate::cluster::membership::Member;
use crate::etcd::import::Import;
use crate::etcd::wrap::wrap;
use crate::raft::entries::{Entry, entry_from_record};
use crate::raft::proposals::Proposals;
use crate::state::install::{State, StateLoader};
use crate::state::state_hash::{StateHasher, items_of};
use crate::v2::{PATH_BYTES_MAX, StoreOptions};
use crate::v3::ApplyContext;
use crate::v3::snapshot_files::SnapshotFiles;

const IDENTITY: Identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(0xa) };

fn machine_of(state: State) -> Machine {
    Machine::new(state, Proposals::new(IDENTITY.member, UnixNanos::ZERO), (RaftIndex::new(70), Term::new(3)))
}

fn apply(machine: &mut Machine, write: &Write<'_>) {
    let context = ApplyContext { at: UnixNanos::ZERO, term: Term::new(3), is_awaited: false };
    let mut result = machine.mvcc.apply(write, context);
    while result.is_none() {
        result = machine.mvcc.resume();
    }
}

fn set(machine: &mut Machine, path: &[u8], value: &[u8]) {
    let expires_at = Some(UnixNanos::new(1_800_000_000_123_456_789));
    let write = KeyWrite { value, dir: value.is_empty(), expires_at, ..KeyWrite::new(WriteMethod::Put, path) };
    machine.store.apply_from_etcd(&write, None, EtcdVersion::V3_4, UnixNanos::ZERO, &mut Vec::new()).unwrap();
}

/// A state whose compacted revision has a deletion.
fn example(version: EtcdVersion) -> Machine {
    let mut machine = machine_of(State::empty(&StoreOptions::default()));
    let had_v2_keys = version < EtcdVersion::V3_6;
    machine.origin = Some(OriginRecord { version, had_v2_keys, ..OriginRecord::default() });
    machine.format_level = FormatLevel::LEVEL_5;

    for id in [0xa, 0x10, 0x200, u64::MAX].map(MemberId::new) {
        let urls = |port| vec![format!("http://m{id}:{port}")];
        machine.members.put(Member { id, name: format!("m{id}"), peer_urls: urls(2380), client_urls: urls(2379) });
        machine.alarms.set(AlarmRecord { member: id, kind: AlarmKind::Corrupt }, true);
    }
    machine.members.remove(MemberId::new(0x10));
    machine.members.keep_learner(MemberId::new(0x200));

    for number in 1..=9_u8 {
        let id = LeaseId::new(number.into());
        apply(&mut machine, &Write::LeaseGrant { id, ttl: 100 });
        apply(&mut machine, &Write::Put(Put { lease: id, ..Put::new(&[number], b"value") }));
    }
    apply(&mut machine, &Write::LeaseRevoke { id: LeaseId::new(1) });
    apply(&mut machine, &Write::Compact { revision: 11 });

    if had_v2_keys {
        set(&mut machine, b"/dir/_\"\xff", b"\0\n\\\xfe{");
        set(&mut machine, b"/dir/empty", b"");
        machine.auth.put_etcd_node("/2/enabled", "false").unwrap();
        machine.auth.put_etcd_node("/2/users/al", r#"{"password":"hash","roles":null}"#).unwrap();
        machine.auth.put_etcd_node("/2/roles/r", r#"{"permissions":{"kv":{"read":["/a"]}}}"#).unwrap();
    }
    machine
}

/// Writes a checkpoint, and calls `between` before each slice.
fn export(
    machine: &mut Machine,
    mut between: impl FnMut(&mut Machine, &mut NeededValues),
) -> (EtcdFile<MemoryFile>, EtcdSnapshot) {
    let configuration =
        machine.members.iter().map(|member| member.id).partition(|id| !machine.members.stays_learner(*id));
    let (mut checkpoint, mut bytes, mut step) =
        (Checkpoint::begin(machine, configuration).unwrap(), Vec::new(), Step::More);
    while step.is_more() {
        between(machine, checkpoint.needed());
        step = checkpoint.step(&machine.store, &machine.mvcc, &mut bytes).unwrap();
    }

    let disk = MemoryMedium::new();
    disk.put_file("db", bytes);
    (EtcdFile::read_unhashed(disk.open("db", Access::Read).unwrap()).unwrap(), checkpoint.end(&mut machine.store))
}

fn import(database: &EtcdFile<MemoryFile>, store: &[u8], marker: SnapshotMarker) -> Result<Machine, String> {
    let (disk, import) = (MemoryMedium::new(), Import::new(database, store, marker)?);
    let (meta, _) = import.write(database, IDENTITY, UnixNanos::ZERO, disk.clone(), &mut |_| {})?;

    let mut loader = StateLoader::new(&StoreOptions::default());
    let read = SnapshotReader::open(&disk, &meta.file_name()).unwrap().for_each(|key, value| {
        loader.item(key, value).unwrap();
        Ok::<_, SnapshotError>(())
    });
    read.unwrap();
    Ok(machine_of(loader.finish().unwrap()))
}

/// The hash that members compare after the takeover, and the items that it omits.
fn summary(machine: &mut Machine) -> (u64, BTreeMap<Vec<u8>, Vec<u8>>) {
    let (mut hasher, mut head) = (StateHasher::begin(machine), Vec::new());
    machine.write_head_items(&mut head);
    let hash = std::iter::repeat_with(|| hasher.slice(machine, 1 << 20)).flatten().next().unwrap();
    (hash, items_of(&head).map(|(key, value)| (key.to_vec(), value.to_vec())).collect())
}

#[test]
fn the_voters_are_those_of_raft_and_not_of_the_member_list() {
    for version in [EtcdVersion::V3_4, EtcdVersion::V3_6] {
        let mut machine = example(version);
        let ids: Vec<_> = machine.members.iter().map(|member| member.id).collect();
        let (expected, mut bytes) = ((vec![ids[1]], vec![ids[0]]), Vec::new());

        let mut checkpoint = Checkpoint::begin(&mut machine, expected.clone()).unwrap();
        while checkpoint.step(&machine.store, &machine.mvcc, &mut bytes).unwrap().is_more() {}
        let (snapshot, disk) = (checkpoint.end(&mut machine.store), MemoryMedium::new());
        disk.put_file("db", bytes);

        let database = EtcdFile::read_unhashed(disk.open("db", Access::Read).unwrap()).unwrap();
        let import = Import::new(&database, &snapshot.store, snapshot.marker).unwrap();
        assert_eq!(import.configuration() == expected, version == EtcdVersion::V3_6, "only later databases have it");
        assert_eq!(import.with_configuration(&snapshot.voters, &snapshot.learners).configuration(), expected);
    }
}

#[test]
fn the_voters_in_a_database_only_count_after_a_change_of_the_members() {
    let (database, stored) = export(&mut example(EtcdVersion::V3_6), |_, _| {});
    let restored = SnapshotMarker { index: RaftIndex::new(68), term: Term::new(1) };
    let mut import = Import::new(&database, &[], restored).unwrap().with_configuration(&[IDENTITY.member], &[]);

    import.replay(&Entry { index: 69, term: 3, ..Entry::default() }).unwrap();
    assert_eq!(import.configuration(), (vec![IDENTITY.member], Vec::new()));

    // The removal of the member 0x10.
    let SnapshotMarker { index, term } = stored.marker;
    let change = EntryRef { term, index, kind: EntryKind::ConfChange, data: &[0x10, 1, 0x18, 0x10], context: &[] };
    import.replay(&wrap(&entry_from_record(change))).unwrap();
    assert_eq!(import.configuration(), (stored.voters, stored.learners));
}

#[test]
fn a_checkpoint_has_the_state_of_its_start() {
    for version in [EtcdVersion::V3_4, EtcdVersion::V3_5, EtcdVersion::V3_6, EtcdVersion::V3_7, EtcdVersion::V3_8] {
        let (mut machine, mut round) = (example(version), 0);
        let expected = summary(&mut machine);

        let (database, snapshot) = export(&mut machine, |machine, _| {
            round += 1;
            set(machine, b"/dir/_\"\xff", b"later");
            apply(machine, &Write::LeaseRevoke { id: LeaseId::new(9) });
            for id in [9, 100 + round].map(LeaseId::new) {
                apply(machine, &Write::LeaseGrant { id, ttl: 200 });
            }
            apply(machine, &Write::Compact { revision: machine.mvcc.revision().get().cast_signed() });
            machine.mvcc.compact_some();
        });

        let mut imported = import(&database, &snapshot.store, snapshot.marker).unwrap();
        assert_eq!(summary(&mut imported), expected, "{version}");
        assert_eq!(imported.mvcc.keeps_compacted_deletions(), version > EtcdVersion::V3_4);
    }
}

#[test]
fn a_checkpoint_has_deep_trees_and_values_from_files() {
    let mut machine = example(EtcdVersion::V3_5);
    set(&mut machine, "/d".repeat(600).as_bytes(), b"deep");
    set(&mut machine, b"/long", &[b'x'; 300]);
    let expected = summary(&mut machine);

    let (mut files, mut items) = (SnapshotFiles::default(), Vec::new());
    machine.write_head_items(&mut items);
    machine.store.snapshot_begin(0, false);
    while machine.store.capture_step(&mut items, 1 << 20).is_more() {}
    files.save(items);
    machine.store.snapshot_stored();
    files.open_newest(|key, item, older| {
        if key[0] == ItemClass::Node as u8 {
            machine.store.place(&key[1..], item, older, true);
        }
    });
    assert!(machine.store.lookup(b"/long").unwrap().value().is_none());

    let (database, snapshot) = export(&mut machine, |_, needed| {
        let missing = needed.take_missing();
        needed.provide(missing.iter().map(|kv| (kv.clone(), files.with_value(kv))));
    });
    assert_eq!(summary(&mut import(&database, &snapshot.store, snapshot.marker).unwrap()), expected);
}

#[test]
fn a_bumped_revision_stays_in_the_hash() {
    let mut machine = example(EtcdVersion::V3_5);
    machine.mvcc.continue_above(Revision::new(1000));
    machine.mvcc.bump = Some(machine.mvcc.revision());
    apply(&mut machine, &Write::Put(Put::new(b"later", b"value")));

    let (database, snapshot) = export(&mut machine, |_, _| {});
    let mvcc = import(&database, &snapshot.store, snapshot.marker).unwrap().mvcc;
    let mut reader = mvcc.begin_hash(0).unwrap();
    let own = std::iter::repeat_with(|| reader.slice(&mvcc).unwrap()).flatten().next().unwrap();
    assert_eq!((mvcc.bump, own.hash), (machine.mvcc.bump, hash_keys(&database, None).unwrap().hash));
}

#[test]
fn an_incomplete_or_unknown_state_is_refused() {
    let (database, EtcdSnapshot { store, marker, .. }) = export(&mut example(EtcdVersion::V3_5), |_, _| {});
    let json = String::from_utf8_lossy(&store);
    let older = SnapshotMarker { index: RaftIndex::new(60), ..marker };

    for (json, marker, expected) in [
        (String::new(), marker, "the .snap file for entry 70"),
        (json.to_string(), older, "its log ends at 60"),
        (json.replace("/1/dir/empty", &format!("/1/{}", "x".repeat(PATH_BYTES_MAX))), marker, "ringd's limit"),
        (json.replace("/1/dir/empty", "/3"), marker, "/3 in its v2 store is unknown"),
        (json.replace("/2/users/al", "/2/al"), marker, "/2/al in its v2 store is unknown"),
        (r#"{"Root":"#.to_owned() + &r#"{"Children":{"a":"#.repeat(50_000), marker, "malformed at byte"),
    ] {
        let error = import(&database, json.as_bytes(), marker).err().expect(expected);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_damaged_store_is_refused_or_gives_a_valid_snapshot() {
    let (database, EtcdSnapshot { store, marker, .. }) = export(&mut example(EtcdVersion::V3_5), |_, _| {});
    for seed in 0..1000 {
        let [at, from, length] = [1, 2, 3].map(|step| splitmix(seed, step) as usize % (store.len() - 16));
        let damaged = [&store[..at], &store[from..from + length % 4], &store[at + length / 4 % 4..]].concat();
        drop(import(&database, &damaged, marker));
    }
}

#[test]
fn a_large_state_gets_fewer_checkpoints() {
    assert!(is_due(10, 100, 10, 1 << 20) && !is_due(9, 100, 10, 1 << 20));
    assert!(is_due(9, LOG_BYTES_MAX, 10, 1 << 20) && !is_due(0, LOG_BYTES_MAX, 10, 1 << 20));
    assert!(is_due(10, 1 << 30, 10, 4 << 30) && !is_due(10, LOG_BYTES_MAX, 10, 4 << 30));
}
