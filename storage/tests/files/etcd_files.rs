//! Files of etcd, written and read by this crate. `tests/tools/etcd_files.rs` has tests with a real etcd.

use std::collections::BTreeMap;

use proptest::prelude::*;
use ringd_storage::etcd::bolt::Shape;
use ringd_storage::etcd::bolt_reader::BoltReader;
use ringd_storage::etcd::bolt_writer::BoltWriter;
use ringd_storage::etcd::file::{EtcdFault, EtcdFile};
use ringd_storage::etcd::import::{
    ImportError, ImportSummary, InitialMember, begin_log, write_state, write_state_in_runs,
};
use ringd_storage::etcd::schema::{VERSION_KEY_BYTES_MAX, VersionKey, bucket, name, push_lease};
use ringd_storage::ids::{ClusterId, LeaseId, MemberId, RaftIndex, Revision, UnixNanos};
use ringd_storage::io::medium::{Access, Medium, StoredFile};
use ringd_storage::io::memory::{MemoryFile, MemoryMedium};
use ringd_storage::log::format::{HardState, Identity};
use ringd_storage::log::recover::recover;
use ringd_storage::log::wal::{Wal, WalOptions};
use ringd_storage::payload::MemberRecord;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::key_value::KeyValueRecord;
use ringd_storage::snapshot::{SnapshotError, SnapshotReader, snapshot_name};
use sha2::{Digest, Sha256};

type Buckets = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Vec<u8>>>;

fn file(bytes: Vec<u8>) -> MemoryFile {
    let disk = MemoryMedium::new();
    disk.put_file("db", bytes);
    disk.open("db", Access::Read).unwrap()
}

/// Writes the file twice, because the first writer determines the shape.
fn write(buckets: &Buckets) -> Vec<u8> {
    let (mut shape, mut bytes) = (Shape::default(), Vec::new());
    for _ in 0..2 {
        bytes.clear();
        let mut writer = BoltWriter::begin(shape, &mut bytes);
        for (name, items) in buckets {
            items.iter().for_each(|(key, value)| writer.put(key, value, &mut bytes));
            writer.end_bucket(name, &mut bytes);
        }
        shape = writer.finish(&mut bytes);
    }
    assert_eq!(bytes.len() as u64, shape.bytes());
    bytes
}

fn read(bytes: Vec<u8>) -> Option<Buckets> {
    let (length, mut buckets) = (bytes.len() as u64, Buckets::new());
    let reader = BoltReader::open(file(bytes), length).ok()?;
    let mut named = reader.buckets().ok()?;
    while let Some(bucket) = named.next().ok()? {
        if !bucket.is_bucket {
            continue;
        }
        let (mut items, mut found) = (reader.items(bucket.value).ok()?, BTreeMap::new());
        while let Some(item) = items.next().ok()? {
            found.insert(item.key.to_vec(), item.value.to_vec());
        }
        buckets.insert(bucket.key.to_vec(), found);
    }
    Some(buckets)
}

fn buckets() -> impl Strategy<Value = Buckets> {
    let bytes = |most| proptest::collection::vec(any::<u8>(), 1..most);
    let long = (1..3_usize, any::<u8>()).prop_map(|(pages, byte)| vec![byte; pages * 4096 - 100]);
    let value = prop_oneof![20 => bytes(40), 3 => bytes(1500), 1 => long];
    let items = prop_oneof![
        proptest::collection::btree_map(bytes(20), value.clone(), 0..6),
        proptest::collection::btree_map(bytes(600), value, 0..300),
    ];
    proptest::collection::btree_map(bytes(16), items, 0..6)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn buckets_are_read_as_written_and_damage_does_not_panic(
        buckets in buckets(),
        damage in proptest::collection::vec((any::<u64>(), any::<u8>()), 1..5),
        cut in any::<u64>(),
    ) {
        let bytes = write(&buckets);
        prop_assert_eq!(read(bytes.clone()), Some(buckets));
        let mut damaged = bytes.clone();
        for (at, byte) in damage {
            let at = at as usize % bytes.len();
            damaged[at] = byte;
        }
        drop(read(damaged));
        let cut = (cut % bytes.len() as u64) as usize;
        prop_assert_eq!(read(bytes[..cut].to_vec()), None);
    }
}

/// An item of the bucket `key`. Without a value, it is a deletion.
fn version(revision: u64, sub: u64, key: &str, value: Option<&str>, lease: i64) -> (Vec<u8>, Vec<u8>) {
    let at = Revision::new(revision);
    let version_key = VersionKey { revision: at, sub, is_deletion: value.is_none() };
    let mut record = KeyValueRecord { key: key.as_bytes(), ..KeyValueRecord::default() };
    if let Some(value) = value {
        let (value, lease) = (value.as_bytes(), LeaseId::new(lease));
        record = KeyValueRecord { create_revision: at, mod_revision: at, version: 1, value, lease, ..record };
    }
    let mut bytes = Vec::new();
    record.encode_into(&mut bytes);
    (version_key.encode(&mut [0; VERSION_KEY_BYTES_MAX]).to_vec(), bytes)
}

fn compaction(name: &str, revision: u64) -> (Vec<u8>, Vec<u8>) {
    (name.as_bytes().to_vec(), version(revision, 0, "", Some(""), 0).0)
}

fn etcd(keys: &[(Vec<u8>, Vec<u8>)], meta: &[(Vec<u8>, Vec<u8>)], leases: &[i64]) -> Buckets {
    let leases = leases.iter().map(|&id| {
        let mut value = Vec::new();
        push_lease(LeaseId::new(id), 60, &mut value);
        (id.to_be_bytes().to_vec(), value)
    });
    BTreeMap::from([
        (bucket::KEY.into(), keys.iter().cloned().collect()),
        (bucket::META.into(), meta.iter().cloned().collect()),
        (bucket::LEASE.into(), leases.collect()),
    ])
}

const IDENTITY: Identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(2) };

/// Writes the state of a new member.
fn import(buckets: &Buckets, disk: &MemoryMedium) -> Result<ImportSummary, ImportError> {
    let file = EtcdFile::read(file(write(buckets)), true)?;
    let member =
        MemberRecord { id: IDENTITY.member, name: "a", peer_urls: vec!["http://a:1"], client_urls: Vec::new() };
    let initial = InitialMember { identity: IDENTITY, members: &[member], now: UnixNanos::ZERO };
    let (marker, found) = write_state(&file, &initial, disk.clone())?;
    assert_eq!(marker.index, RaftIndex::new(1));
    Ok(found)
}

fn keys(disk: &MemoryMedium) -> Vec<(String, u64)> {
    let name = disk.list().unwrap().into_iter().find(|name| name.ends_with(".snap")).unwrap();
    let (snapshot, mut keys) = (SnapshotReader::open(disk, &name).unwrap(), Vec::new());
    let read = snapshot.for_each(|key, value| {
        if key[0] == ItemClass::KeyVersion as u8 {
            let record = KeyValueRecord::decode(value).unwrap();
            keys.push((String::from_utf8(record.key.to_vec()).unwrap(), record.mod_revision.get()));
        }
        Ok::<_, SnapshotError>(())
    });
    read.unwrap();
    keys
}

#[test]
fn a_large_state_is_sorted_on_disk_with_the_same_result() {
    let value = "v".repeat(50_000);
    let all: Vec<_> = (2..100).map(|at| version(at, 0, &format!("k{}", at * 7 % 31), Some(&value), 5)).collect();
    let file = EtcdFile::read(file(write(&etcd(&all, &[], &[5]))), true).unwrap();
    let member =
        MemberRecord { id: IDENTITY.member, name: "a", peer_urls: vec!["http://a:1"], client_urls: Vec::new() };
    let initial = InitialMember { identity: IDENTITY, members: &[member], now: UnixNanos::ZERO };
    let import = |run_bytes, capacity| {
        let disk = MemoryMedium::new();
        disk.set_capacity(capacity);
        let name =
            write_state_in_runs(&file, &initial, disk.clone(), run_bytes).map(|(marker, _)| snapshot_name(marker));
        assert_eq!(disk.list().unwrap(), Vec::from_iter(name.as_ref().ok().cloned()), "no temporary file remains");
        name.map(|name| disk.contents(&name).unwrap())
    };
    let in_memory = import(usize::MAX, None).unwrap();
    for run_bytes in [1, 2 << 20] {
        assert!(import(run_bytes, None).unwrap() == in_memory, "runs of {run_bytes} bytes");
    }
    assert!(matches!(import(1, Some(2 << 20)), Err(ImportError::Snapshot(_))), "the disk is full");
}

#[test]
fn an_interrupted_compaction_is_completed() {
    let all = [
        version(2, 0, "a", Some("1"), 0),
        version(3, 0, "b", Some("1"), 0),
        version(4, 0, "a", Some("2"), 0),
        version(5, 0, "b", None, 0),
        version(6, 0, "a", Some("3"), 0),
    ];
    for (finished, scheduled, expected) in [
        (0, 0, &[("a", 2), ("a", 4), ("a", 6), ("b", 3), ("b", 5)][..]),
        (0, 4, &[("a", 4), ("a", 6), ("b", 3), ("b", 5)]),
        (4, 5, &[("a", 4), ("a", 6)]),
        (0, 6, &[("a", 6)]),
    ] {
        let meta = [compaction(name::FINISHED_COMPACTION, finished), compaction(name::SCHEDULED_COMPACTION, scheduled)];
        let disk = MemoryMedium::new();
        let found = import(&etcd(&all, &meta, &[]), &disk).unwrap();
        assert_eq!((found.revision.get(), found.compacted.get()), (6, scheduled));
        let expected: Vec<_> = expected.iter().map(|&(key, revision)| (key.to_owned(), revision)).collect();
        assert_eq!(keys(&disk), expected, "{finished} {scheduled}");
    }
}

#[test]
fn a_missing_lease_is_replaced() {
    let all = [version(2, 0, "a", Some("1"), 7), version(3, 0, "b", Some("1"), 8), version(4, 0, "b", None, 0)];
    let found = import(&etcd(&all, &[], &[5]), &MemoryMedium::new()).unwrap();
    assert_eq!((found.leases, found.lost_leases), (1, 1), "the lease of a deleted key is not needed");
}

#[test]
fn invalid_versions_are_rejected() {
    let odd_key = (b"a".to_vec(), version(2, 0, "a", Some("1"), 0).1);
    let other_revision = (version(2, 0, "a", Some("1"), 0).0, version(3, 0, "a", Some("1"), 0).1);
    let twice = [version(2, 0, "a", Some("1"), 0), version(2, 0, "b", None, 0)];
    let no_message = (version(2, 0, "a", Some("1"), 0).0, b"\xff".to_vec());
    for keys in [&[odd_key][..], &[other_revision], &twice, &[no_message]] {
        let rejected = import(&etcd(keys, &[], &[]), &MemoryMedium::new());
        let Err(ImportError::File(EtcdFault::Item { bucket: "key", .. })) = rejected else { panic!("{rejected:?}") };
    }
    let rejected = import(&Buckets::new(), &MemoryMedium::new());
    assert!(matches!(rejected, Err(ImportError::File(EtcdFault::Item { bucket: "key", .. }))), "{rejected:?}");
}

#[test]
fn a_snapshot_needs_its_hash() {
    let whole = write(&etcd(&[version(2, 0, "a", Some("1"), 0)], &[], &[]));
    let hash = Sha256::digest(&whole);
    let with_hash = [&whole[..], &hash].concat();
    let read = |bytes: &[u8], is_hash_optional| EtcdFile::read(file(bytes.to_vec()), is_hash_optional);
    assert!(read(&with_hash, false).is_ok() && read(&whole, true).is_ok());
    assert!(matches!(read(&whole, false), Err(EtcdFault::NoHash)));
    for at in [20, whole.len() / 2, whole.len() + 3] {
        let mut damaged = with_hash.clone();
        damaged[at] ^= 1;
        assert!(matches!(read(&damaged, true), Err(EtcdFault::OtherHash { .. })));
    }
    for other in [&b""[..], b"text", &[0; 4096]] {
        let rejected = read(other, true).unwrap_err().to_string();
        assert!(rejected.contains("no bbolt file"), "{rejected}");
    }
}

#[test]
fn a_log_begins_after_the_imported_state() {
    let (logs, snapshots) = (MemoryMedium::new(), MemoryMedium::new());
    let options = WalOptions { segment_bytes: 16 << 10, spares: 1, epoch_seed: 42 };
    let mut wal = Wal::create(logs.clone(), IDENTITY, options).unwrap();
    import(&etcd(&[version(2, 0, "a", Some("1"), 0)], &[], &[]), &snapshots).unwrap();
    let name = snapshots.list().unwrap().remove(0);
    let marker = ringd_storage::snapshot::parse_snapshot_name(&name).unwrap();
    begin_log(&mut wal, marker).unwrap();
    drop(wal);
    let recovered = recover(logs.crash(&mut |_| 0), &snapshots, options).unwrap();
    let (meta, found) = recovered.snapshot.unwrap();
    assert_eq!((found, meta.voters), (snapshot_name(marker), vec![IDENTITY.member]));
    assert_eq!(recovered.hard_state, HardState { term: marker.term, vote: MemberId::new(0), commit: marker.index });
    assert!(recovered.entries.is_empty() && snapshots.open(&name, Access::Read).unwrap().len_bytes().unwrap() > 0);
}

#[test]
fn the_status_of_a_file_by_etcd_is_correct() {
    let bytes = include_bytes!("../../../tests/fuzz/corpus/etcd_file/etcd-3.4.23");
    let read = EtcdFile::read(file(bytes.to_vec()), false).unwrap();
    let status = read.status().unwrap();
    // The output of `etcdctl snapshot status`.
    assert_eq!((status.hash, status.revision, status.keys, status.bytes), (3_904_079_349, 6, 16, 20_480));
}
