//! Compares the tables of `FORMAT.md` with the code, and the written files with golden files.
//!
//! `RINGD_WRITE_GOLDEN=1 cargo test -p ringd-storage --test files formats` writes the golden files. Use it only for a new
//! format version, because files of old versions must stay readable.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::common::{IDENTITY, entry, options, recover_memory, sync};
use proptest::prelude::*;
use ringd_storage::ids::{AuthRevision, EtcdIndex, LeaseId, MemberId, RaftIndex, Revision, Term, UnixNanos, WalIndex};
use ringd_storage::io::medium::{Access, Medium};
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::log::format::{self, Field, HardState, SnapshotMarker, frame_header, segment_header};
use ringd_storage::log::prepare::prepare_spare;
use ringd_storage::log::record::{self, EntryKind, EntryRef};
use ringd_storage::log::scan::SegmentReader;
use ringd_storage::log::wal::Wal;
use ringd_storage::payload::client::{CLIENT_VERSION, TRACED_CLIENT_VERSION};
use ringd_storage::payload::codec;
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::erasure::{ErasedUntil, ErasureStep};
use ringd_storage::payload::history_id::NewHistoryId;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::key_value::KeyValueRecord;
use ringd_storage::payload::{
    AlarmKind, AlarmRecord, AuthRecord, AuthWrite, ComparisonRecord, EventNode, EventRecord, FormatLevel, KeyWrite,
    MemberRecord, NodeRecord, PermissionRecord, ProposalId, RoleChange, RoleRecord, StoreRecord, UserChange,
    UserRecord, WriteMethod, v3, v3_auth,
};
use ringd_storage::snapshot::{
    self, LayerReader, Removal, SnapshotError, SnapshotMeta, SnapshotReader, SnapshotWriter, push_item, push_removal,
};

fn package_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// The cells of the table after `<!-- table: name -->`.
fn table(name: &str) -> Vec<Vec<String>> {
    let text = std::fs::read_to_string(package_dir().join("FORMAT.md")).unwrap();
    let marker = format!("<!-- table: {name} -->\n");
    let (_, after) = text.split_once(&marker).unwrap_or_else(|| panic!("FORMAT.md has no table {name}"));
    let rows = after.lines().take_while(|line| line.starts_with('|')).skip(2);
    rows.map(|line| line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()).collect()
}

fn assert_layout(name: &str, fields: &[Field]) {
    let documented: Vec<(String, usize, usize)> =
        table(name).into_iter().map(|row| (row[0].clone(), row[1].parse().unwrap(), row[2].parse().unwrap())).collect();
    let defined: Vec<_> = fields.iter().map(|field| (field.name.to_owned(), field.offset, field.bytes)).collect();
    assert_eq!(documented, defined, "table {name} of FORMAT.md");
}

#[test]
fn layouts_are_documented() {
    assert_layout("segment_header", segment_header::FIELDS);
    assert_layout("frame_header", frame_header::FIELDS);
    assert_layout("block_header", snapshot::BLOCK_HEADER_FIELDS);
    assert_layout("reference", snapshot::REFERENCE_FIELDS);
    assert_layout("snapshot_meta", snapshot::META_FIELDS);
    assert_layout("base", snapshot::BASE_FIELDS);
    assert_layout("block_index", snapshot::INDEX_FIELDS);
    assert_layout("trailer", snapshot::TRAILER_FIELDS);
    let end = |fields: &[Field]| fields.last().map(|field| field.offset + field.bytes).unwrap();
    assert_eq!(end(snapshot::BLOCK_HEADER_FIELDS), snapshot::BLOCK_HEADER_BYTES);
    assert_eq!(end(snapshot::REFERENCE_FIELDS), snapshot::REFERENCE_BYTES);
    assert_eq!(end(snapshot::META_FIELDS), snapshot::META_FIXED_BYTES);
    assert_eq!(end(snapshot::BASE_FIELDS), snapshot::BASE_BYTES);
    assert_eq!(end(snapshot::INDEX_FIELDS), snapshot::INDEX_ENTRY_BYTES);
    assert_eq!(end(snapshot::TRAILER_FIELDS), snapshot::TRAILER_BYTES);
    let record_header: usize = table("record_header").iter().map(|row| row[2].parse::<usize>().unwrap()).sum();
    assert_eq!(record_header, record::RECORD_HEADER_BYTES);
}

#[test]
fn the_numbers_of_enums_are_documented() {
    let documented: Vec<(String, u8, usize)> = table("record_types")
        .into_iter()
        .map(|row| (row[0].clone(), row[1].parse().unwrap(), row[2].parse().unwrap()))
        .collect();
    let defined = [
        ("entry".to_owned(), record::TYPE_ENTRY, record::ENTRY_FIXED_BYTES),
        ("hard state".to_owned(), record::TYPE_HARD_STATE, record::HARD_STATE_BYTES),
        ("snapshot marker".to_owned(), record::TYPE_SNAPSHOT_MARKER, record::SNAPSHOT_MARKER_BYTES),
    ];
    assert_eq!(documented, defined);
    let numbers = |name| -> Vec<(String, u8)> {
        table(name).into_iter().map(|row| (row[0].clone(), row[1].parse().unwrap())).collect()
    };
    let classes = [
        ItemClass::Store,
        ItemClass::Member,
        ItemClass::Node,
        ItemClass::Event,
        ItemClass::RemovedMember,
        ItemClass::Auth,
        ItemClass::User,
        ItemClass::Role,
        ItemClass::Revisions,
        ItemClass::Lease,
        ItemClass::KeyVersion,
        ItemClass::V3Auth,
        ItemClass::V3User,
        ItemClass::V3Role,
        ItemClass::Learner,
        ItemClass::Alarm,
        ItemClass::FormatLevel,
        ItemClass::Erasure,
        ItemClass::Origin,
        ItemClass::HistoryId,
    ];
    assert_eq!(numbers("item_classes"), classes.map(|class| (format!("{class:?}"), class as u8)));
    // The number of the command follows the version byte and three zeros: two numbers of the id, and the time.
    let member = MemberRecord { id: MemberId::new(1), name: "", peer_urls: vec![], client_urls: vec![] };
    let keys = KeyWrite::new(WriteMethod::Put, b"/");
    let commands = [
        ("Keys", Command::Keys(keys)),
        ("Expire", Command::Expire { limit: 1 }),
        ("Publish", Command::Publish(member.clone())),
        ("ClusterVersion", Command::ClusterVersion("")),
        ("Auth", Command::Auth(AuthWrite::Enable)),
        ("UpdateMember", Command::UpdateMember(member)),
        ("V3", Command::V3(v3::Write::Compact { revision: 1 })),
        (
            "Alarm",
            Command::Alarm { alarm: AlarmRecord { member: MemberId::new(1), kind: AlarmKind::NoSpace }, is_on: true },
        ),
        ("V3By", Command::V3By { by: BY, write: v3::Write::Compact { revision: 1 } }),
        ("RaiseFormatLevel", Command::RaiseFormatLevel(FormatLevel::LEVEL_3)),
        ("ExpireNodes", Command::ExpireNodes { deadlines: vec![(UnixNanos::new(5), 1)] }),
        ("Comparison", Command::Comparison(ComparisonRecord::Begin)),
        ("Erasure", Command::Erasure(ErasureStep::Begin(ErasedUntil::default()))),
        ("Etcd", Command::Etcd(b"")),
        ("Takeover", Command::Takeover),
        ("HistoryId", Command::HistoryId(NewHistoryId { cluster: IDENTITY.cluster, number: 1, replaces: None })),
    ];
    let encoded: Vec<(String, u8)> = commands
        .into_iter()
        .map(|(name, command)| {
            let id = ProposalId { origin: MemberId::new(0), seq: 0 };
            let mut bytes = Vec::new();
            let level = command.format_level();
            let version = if level < FormatLevel::LEVEL_3 { 1 } else { level.get() as u8 };
            let proposal = Proposal { id, at: UnixNanos::ZERO, command };
            proposal.encode_into(&mut bytes);
            assert_eq!(Proposal::decode(&bytes).unwrap(), proposal);
            assert_eq!(bytes[..4], [version, 0, 0, 0]);
            (name.to_owned(), bytes[4])
        })
        .collect();
    assert_eq!(numbers("commands"), encoded);
    let user = UserChange { name: "", password_hash: None, roles: None, grant: vec![], revoke: vec![] };
    let writes = [
        ("Enable", AuthWrite::Enable),
        ("Disable", AuthWrite::Disable),
        ("PutUser", AuthWrite::PutUser(user)),
        ("DeleteUser", AuthWrite::DeleteUser("")),
        ("CreateRole", AuthWrite::CreateRole(RoleRecord { name: "", permissions: PermissionRecord::default() })),
        ("UpdateRole", AuthWrite::UpdateRole(RoleChange { name: "", grant: None, revoke: None })),
        ("DeleteRole", AuthWrite::DeleteRole("")),
    ];
    let encoded = writes.map(|(name, write)| {
        let mut bytes = Vec::new();
        codec::encode_into(&write, &mut bytes);
        (name.to_owned(), bytes[0])
    });
    assert_eq!(numbers("auth_writes"), encoded);
}

#[test]
fn v3_payloads_are_encoded_as_documented() {
    let (id, ttl) = (LeaseId::new(-1), 300);
    let range = v3::KeyRange { key: b"a", end: b"b" };
    let put = v3::Put { lease: id, prev_kv: true, ..v3::Put::new(b"k", b"v") };
    let delete = v3::DeleteRange { range, prev_kv: false };
    let relation = v3::Relation::Less;
    let compares =
        vec![v3::Compare { range: v3::KeyRange::one(b"k"), relation, operand: v3::Operand::ModRevision(-2) }];
    let read = v3::Range { revision: 3, order: Some(v3::SortOrder::Descend), ..v3::Range::new(range) };
    let success = vec![v3::Op::Put(put), v3::Op::DeleteRange(delete), v3::Op::Range(read)];
    let txn = v3::Txn { compares, success, failure: vec![v3::Op::Txn(v3::Txn::default())] };
    let term = Term::new(2);
    let writes: [(&str, v3::Write<'_>, &[u8]); 10] = [
        ("Put", v3::Write::Put(put), b"\x01k\x01v\x01\x01\x00\x00"),
        ("DeleteRange", v3::Write::DeleteRange(delete), b"\x01a\x01b\x00"),
        (
            "Txn",
            v3::Write::Txn(txn),
            b"\x01\x01k\x00\x02\x02\x03\
              \x03\x01\x01k\x01v\x01\x01\x00\x00\x02\x01a\x01b\x00\x00\x01a\x01b\x06\x00\x01\x01\x00\x00\x00\x00\x00\x00\x00\
              \x01\x03\x00\x00\x00",
        ),
        ("Compact", v3::Write::Compact { revision: -1 }, b"\x01"),
        ("LeaseGrant", v3::Write::LeaseGrant { id, ttl }, b"\x01\xfb\x2c\x01"),
        ("LeaseRevoke", v3::Write::LeaseRevoke { id }, b"\x01"),
        ("LeaseRenew", v3::Write::LeaseRenew { id }, b"\x01"),
        ("LeaseExpire", v3::Write::LeaseExpire { term, ids: vec![id] }, b"\x02\x01\x01"),
        (
            "LeaseCheckpoint",
            v3::Write::LeaseCheckpoint { term, leases: vec![(id, UnixNanos::new(5))] },
            b"\x02\x01\x01\x05",
        ),
        ("Auth", v3::Write::Auth(v3_auth::Change::Disable), b"\x01"),
    ];
    let documented = table("v3_writes").into_iter().map(|row| (row[0].clone(), row[1].parse::<u8>().unwrap()));
    for ((name, write, fields), (row, number)) in writes.iter().zip(documented) {
        let mut bytes = Vec::new();
        codec::encode_into(write, &mut bytes);
        assert_eq!((*name, bytes[0]), (row.as_str(), number));
        assert_eq!(&bytes[1..], *fields, "{name}");
        assert_eq!(&codec::decode::<v3::Write<'_>>(&bytes).unwrap(), write);
    }
    let mut bytes = Vec::new();
    codec::encode_into(&v3::RevisionsRecord { revision: Revision::new(7), compacted: Revision::new(3) }, &mut bytes);
    codec::encode_into(&v3::LeaseRecord { ttl: 9, deadline: UnixNanos::new(5), is_open: true }, &mut bytes);
    assert_eq!(bytes, b"\x07\x03\x09\x05\x01");
    bytes.clear();
    v3::version_key(b"a\0b", Revision::new(7), 2, &mut bytes);
    assert_eq!(bytes, b"a\0\xffb\0\x01\0\0\0\0\0\0\0\x07\0\0\0\x02");
}

const BY: v3_auth::By<'_> = v3_auth::By { user: "al", revision: AuthRevision::new(3) };

#[test]
fn v3_auth_payloads_are_encoded_as_documented() {
    use v3_auth::{Access, Change, PermissionRecord};
    let permission = PermissionRecord { access: Access::ReadWrite, key: b"a", end: b"b" };
    let token = [7; 32];
    let changes: [(&str, Change<'_>, &[u8]); 12] = [
        ("Enable", Change::Enable, b""),
        ("Disable", Change::Disable, b""),
        ("AddUser", Change::AddUser { name: "u", password_hash: Some("$2") }, b"\x01u\x01\x02$2"),
        ("DeleteUser", Change::DeleteUser { name: "u" }, b"\x01u"),
        ("ChangePassword", Change::ChangePassword { name: "u", password_hash: "$2" }, b"\x01u\x02$2"),
        ("GrantRole", Change::GrantRole { user: "u", role: "r" }, b"\x01u\x01r"),
        ("RevokeRole", Change::RevokeRole { user: "u", role: "r" }, b"\x01u\x01r"),
        ("AddRole", Change::AddRole { name: "r" }, b"\x01r"),
        ("DeleteRole", Change::DeleteRole { name: "r" }, b"\x01r"),
        ("GrantPermission", Change::GrantPermission { role: "r", permission }, b"\x01r\x02\x01a\x01b"),
        ("RevokePermission", Change::RevokePermission { role: "r", key: b"a", end: b"" }, b"\x01r\x01a\x00"),
        (
            "Login",
            Change::Login { by: BY, token, ttl: 5 },
            b"\x02al\x03\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\
              \x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x05",
        ),
    ];
    let documented: Vec<(String, u8)> =
        table("v3_auth_changes").into_iter().map(|row| (row[0].clone(), row[1].parse().unwrap())).collect();
    assert_eq!(documented.len(), changes.len());
    for ((name, change, fields), (row, number)) in changes.iter().zip(documented) {
        let mut bytes = Vec::new();
        codec::encode_into(change, &mut bytes);
        assert_eq!((*name, bytes[0], &bytes[1..]), (row.as_str(), number, *fields));
        assert_eq!(&codec::decode::<Change<'_>>(&bytes).unwrap(), change);
    }
    let (revision, since) = (AuthRevision::new(9), AuthRevision::new(4));
    let mut bytes = Vec::new();
    codec::encode_into(&v3_auth::AuthRecord { is_enabled: true, revision, since }, &mut bytes);
    codec::encode_into(&v3_auth::UserRecord { password_hash: None, changed: since, roles: vec!["r"] }, &mut bytes);
    codec::encode_into(&v3_auth::RoleRecord { permissions: vec![permission] }, &mut bytes);
    assert_eq!(bytes, b"\x01\x09\x04\x00\x04\x01\x01r\x01\x02\x01a\x01b");
}

#[test]
fn auth_payloads_are_encoded_as_documented() {
    let change = UserChange {
        name: "al",
        password_hash: Some("$2"),
        roles: Some(vec!["r"]),
        grant: vec!["a", "b"],
        revoke: vec![],
    };
    let mut bytes = Vec::new();
    codec::encode_into(&AuthWrite::PutUser(change), &mut bytes);
    assert_eq!(bytes, b"\x02\x02al\x01\x02$2\x01\x01\x01r\x02\x01a\x01b\x00");
    let permissions = PermissionRecord { read: Some(vec!["/*"]), write: None };
    bytes.clear();
    codec::encode_into(&RoleRecord { name: "r", permissions }, &mut bytes);
    assert_eq!(bytes, b"\x01r\x01\x01\x02/*\x00");
    bytes.clear();
    codec::encode_into(&AuthRecord { enabled: true, prepared: false }, &mut bytes);
    assert_eq!(bytes, b"\x01\x00");
}

#[test]
fn constants_in_the_text_are_correct() {
    let text = std::fs::read_to_string(package_dir().join("FORMAT.md")).unwrap();
    for fact in [
        format!("`{}`", String::from_utf8_lossy(&format::SEGMENT_MAGIC)),
        format!("`{}`", String::from_utf8_lossy(&snapshot::SNAPSHOT_MAGIC)),
        format!("at most {} bytes long", snapshot::BLOCK_BYTES),
        format!("values of at least {} bytes are outside of the blocks", snapshot::LONG_VALUE_BYTES),
        format!("one version byte, which is {CLIENT_VERSION}, or {TRACED_CLIENT_VERSION} with a trace;"),
        format!("| WAL | {} |", format::WAL_VERSION),
        format!("| snapshot | {} |", snapshot::SNAPSHOT_VERSION),
        format!("Frames begin at multiples of {}.", format::FRAME_ALIGN_BYTES),
        format!("the next multiple of {}", format::PAGE_BYTES),
        format!("A {}-byte sector", format::SECTOR_BYTES),
        format!("  {}", ringd_storage::dir::datadir::LOCK_NAME),
        format!("`{}<decimal>`", ringd_storage::dir::datadir::LOCK_PREFIX),
        format!("  {} ", ringd_storage::log::format::OWNER_NAME),
        format!("  {} ", ringd_storage::log::format::TAIL_CUT_NAME),
        format!("  {} ", ringd_storage::etcd::foreign::DATABASE_NAME),
    ] {
        assert!(text.contains(&fact), "FORMAT.md does not say {fact:?}");
    }
}

/// Compares the bytes with a golden file, or writes it if `RINGD_WRITE_GOLDEN` is set.
pub fn assert_golden(name: &str, bytes: &[u8]) {
    let path = package_dir().join("testdata").join(name);
    if std::env::var_os("RINGD_WRITE_GOLDEN").is_some() {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, bytes).unwrap();
    }
    let golden = read(&path);
    let first = golden.iter().zip(bytes).position(|(a, b)| a != b);
    assert_eq!((golden.len(), first), (bytes.len(), None), "{name} differs (length, first differing offset)");
}

fn read(path: &Path) -> Vec<u8> {
    std::fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

const MARKER: SnapshotMarker = SnapshotMarker { index: RaftIndex::new(2), term: Term::new(1) };
const STATE: HardState = HardState { term: Term::new(2), vote: MemberId::new(0xabcd), commit: RaftIndex::new(3) };

/// Two small segments with records of every type. The second frame was appended during a sync.
fn golden_wal() -> MemoryMedium {
    let mut wal = Wal::create(MemoryMedium::new(), IDENTITY, options(12 << 10)).unwrap();
    wal.add_spare(prepare_spare(wal.medium(), 12 << 10, None, &mut || {}).unwrap());
    let mut frame = wal.begin();
    frame.push_entry(&entry(1, 1, b"").as_ref());
    let context = b"context".as_slice();
    let (term, kind) = (Term::new(1), EntryKind::ConfChange);
    frame.push_entry(&EntryRef { term, index: RaftIndex::new(2), kind, data: b"change", context });
    frame.finish().unwrap();
    let ticket = wal.begin_sync().unwrap().unwrap();
    let mut frame = wal.begin();
    frame.push_entry(&entry(2, 3, &[0x33; 3900]).as_ref());
    frame.push_hard_state(&STATE);
    frame.finish().unwrap();
    ticket.run().unwrap();
    wal.finish_sync(ticket);
    let mut frame = wal.begin();
    frame.push_snapshot_taken(MARKER);
    frame.push_entry(&entry(2, 4, &[0x44; 4100]).as_ref());
    frame.finish().unwrap();
    sync(&mut wal);
    wal.medium().clone()
}

#[test]
fn segments_are_written_in_version_2() {
    let disk = golden_wal();
    let names: Vec<String> = disk.list().unwrap();
    let segments = ["0000000000000001-0000000000000001.wal", "0000000000000002-0000000000000004.wal"];
    assert_eq!(names, [segments[0], segments[1], "newest-0000000000000002"]);
    assert_golden("segment_v2_dense_first.wal", &disk.contents(&names[0]).unwrap());
    assert_golden("segment_v2_dense.wal", &disk.contents(&names[1]).unwrap());
}

#[test]
fn segments_of_versions_1_and_2_are_read() {
    // In the first two, the frame that was appended during a sync begins on a new page.
    for version in ["1", "2", "2_dense"] {
        let golden = |name: &str| read(&package_dir().join(format!("testdata/segment_v{version}{name}.wal")));
        let disk = MemoryMedium::new();
        disk.put_file("0000000000000001-0000000000000001.wal", golden("_first"));
        disk.put_file("0000000000000002-0000000000000004.wal", golden(""));
        check_golden(&disk);
    }
}

fn check_golden(disk: &MemoryMedium) {
    let recovered = recover_memory(disk).unwrap();
    assert_eq!(recovered.entries.len(), 4);
    assert_eq!(
        (recovered.entries[1].context.as_slice(), recovered.entries[1].kind),
        (&b"context"[..], EntryKind::ConfChange)
    );
    assert_eq!(recovered.entries[2].data, [0x33; 3900]);
    assert_eq!((recovered.hard_state, recovered.identity), (STATE, IDENTITY));
    assert_eq!(recovered.wal.appended(), WalIndex::new(3));
}

fn golden_snapshot() -> (MemoryMedium, String) {
    let meta = SnapshotMeta {
        identity: IDENTITY,
        marker: MARKER,
        etcd_index: EtcdIndex::new(9),
        voters: vec![MemberId::new(1), MemberId::new(2)],
        learners: vec![MemberId::new(3)],
        items: 0,
        base: None,
        created: UnixNanos::new(1_700_000_000_000_000_000),
    };
    let mut chunk = Vec::new();
    let node = NodeRecord {
        created: EtcdIndex::new(300),
        modified: EtcdIndex::new(70_000),
        expires_at: Some(UnixNanos::new(1_700_000_001_000_000_000)),
        expiry_seq: 1,
        value: Some(b"value"),
    };
    let store = StoreRecord { index: EtcdIndex::new(9), cluster_version: "2.3.0", stats: vec![1, 2], expiry_seq: 2 };
    push_item(&mut chunk, &[&[ItemClass::Node as u8], b"/a/b"], |out| codec::encode_into(&node, out));
    push_item(&mut chunk, &[&[ItemClass::Store as u8]], |out| codec::encode_into(&store, out));
    let mut writer = SnapshotWriter::new(meta);
    writer.push_chunk(chunk);
    let disk = MemoryMedium::new();
    let (name, _) = writer.publish(disk.clone(), &mut || {}).unwrap();
    (disk, name)
}

#[test]
fn snapshots_are_written_in_version_1() {
    let (disk, name) = golden_snapshot();
    assert_eq!(name, "0000000000000001-0000000000000002.snap");
    assert_golden("snapshot_v1.snap", &disk.contents(&name).unwrap());
}

/// Adds a layer to the golden snapshot that removes the directory `/a` with its content, and puts `/c`.
fn golden_layer(disk: &MemoryMedium) -> String {
    let marker = SnapshotMarker { index: MARKER.index.next(), ..MARKER };
    let meta = SnapshotMeta {
        identity: IDENTITY,
        marker,
        etcd_index: EtcdIndex::new(10),
        voters: vec![MemberId::new(1)],
        learners: Vec::new(),
        items: 0,
        base: Some(MARKER),
        created: UnixNanos::new(1_700_000_000_000_000_000),
    };
    let mut chunk = Vec::new();
    push_removal(&mut chunk, &[b"\x03/a"], Removal::Key);
    push_removal(&mut chunk, &[b"\x03/a/"], Removal::Prefix);
    push_item(&mut chunk, &[b"\x03/c"], |out| out.extend_from_slice(b"value"));
    let mut writer = SnapshotWriter::new(meta);
    writer.push_chunk(chunk);
    writer.publish(disk.clone(), &mut || {}).unwrap().0
}

#[test]
fn layers_are_written_in_version_2() {
    let (disk, _) = golden_snapshot();
    let name = golden_layer(&disk);
    assert_golden("snapshot_v2.snap", &disk.contents(&name).unwrap());
}

#[test]
fn layers_of_version_2_are_read() {
    let (disk, base) = golden_snapshot();
    disk.put_file(&base, read(&package_dir().join("testdata/snapshot_v1.snap")));
    let name = golden_layer(&disk);
    disk.put_file(&name, read(&package_dir().join("testdata/snapshot_v2.snap")));
    let reader = SnapshotReader::open(&disk, &name).unwrap();
    assert_eq!((reader.meta().items, reader.meta().base), (3, Some(MARKER)));
    let mut keys = Vec::new();
    let read = reader.for_each(|key, _| {
        keys.push(key.to_vec());
        Ok::<_, SnapshotError>(())
    });
    read.unwrap();
    assert_eq!(keys, [&b"\x01"[..], b"\x03/c"]);
}

/// The items of the golden files from format level 4 on: the level, versions of two v3 keys with a short and a long value, and a v2
/// node and an event with long values.
fn golden_versions(format_level: FormatLevel, revision: u64) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (mut level, long) = (Vec::new(), [b'v'; 200]);
    codec::encode_into(&format_level, &mut level);
    let version = |(key, value): (&[u8], &[u8])| {
        let (mut item, mut message) = (vec![ItemClass::KeyVersion as u8], Vec::new());
        let (mod_revision, create_revision) = (Revision::new(revision), Revision::new(2));
        v3::version_key(key, mod_revision, 0, &mut item);
        let (version, lease) = (revision - 1, LeaseId::new(5));
        KeyValueRecord { key, create_revision, mod_revision, version, value, lease }.encode_into(&mut message);
        (item, message)
    };
    let versions = [(&b"long"[..], &long[..]), (b"short", b"value")].map(version);
    let index = EtcdIndex::new(revision);
    let node = NodeRecord { created: index, modified: index, expires_at: None, expiry_seq: 0, value: Some(&long) };
    let event_node =
        |value| EventNode { path: b"/a", dir: false, value, created: index, modified: index, expires_at: None };
    let event = EventRecord {
        index,
        action: 1,
        silent: false,
        node: event_node(Some(b"value")),
        prev: Some(event_node(Some(&long))),
        at: UnixNanos::new(7),
    };
    let (mut node_item, mut event_item) = (Vec::new(), Vec::new());
    codec::encode_into(&node, &mut node_item);
    codec::encode_into(&event, &mut event_item);
    let event_key = [&[ItemClass::Event as u8][..], &revision.to_be_bytes()].concat();
    let others =
        [(b"\x03/a".to_vec(), node_item), (event_key, event_item), (vec![ItemClass::FormatLevel as u8], level)];
    versions.into_iter().chain(others).collect()
}

/// The format levels with long values, each with the versions of its whole states and layers.
const LEVELS: [(FormatLevel, [u32; 2]); 5] = [
    (FormatLevel::LEVEL_4, [5, 6]),
    (FormatLevel::LEVEL_5, [7, 8]),
    (FormatLevel::LEVEL_6, [9, 10]),
    (FormatLevel::LEVEL_7, [11, 12]),
    (FormatLevel::LEVEL_8, [13, 14]),
];

/// A whole state and a layer.
fn golden_level(level: FormatLevel) -> (MemoryMedium, [String; 2]) {
    let disk = MemoryMedium::new();
    let names = [(2, None), (3, Some(MARKER))].map(|(index, base)| {
        let meta = SnapshotMeta {
            identity: IDENTITY,
            marker: SnapshotMarker { index: RaftIndex::new(index), ..MARKER },
            etcd_index: EtcdIndex::new(9),
            voters: vec![MemberId::new(1)],
            learners: Vec::new(),
            items: 0,
            base,
            created: UnixNanos::new(1_700_000_000_000_000_000),
        };
        let (mut writer, mut chunk) = (SnapshotWriter::new(meta), Vec::new());
        for (key, value) in golden_versions(level, index) {
            push_item(&mut chunk, &[&key], |out| out.extend_from_slice(&value));
        }
        writer.push_chunk(chunk);
        writer.publish(disk.clone(), &mut || {}).unwrap().0
    });
    (disk, names)
}

#[test]
fn snapshots_with_long_values_are_written_in_the_versions_of_their_format_level() {
    for (level, versions) in LEVELS {
        let (disk, names) = golden_level(level);
        for (name, version) in names.iter().zip(versions) {
            assert_golden(&format!("snapshot_v{version}.snap"), &disk.contents(name).unwrap());
        }
    }
}

#[test]
fn snapshots_of_versions_5_to_10_are_read() {
    for (level, [whole, layer]) in LEVELS {
        let (disk, names) = golden_level(level);
        for (name, version) in names.iter().zip([whole, layer]) {
            disk.put_file(name, read(&package_dir().join(format!("testdata/snapshot_v{version}.snap"))));
        }
        let mut items = BTreeMap::new();
        let reader = SnapshotReader::open(&disk, &names[1]).unwrap();
        assert_eq!(reader.layers().map(LayerReader::version).collect::<Vec<_>>(), [layer, whole]);
        let read = reader.for_each(|key, value| {
            items.insert(key.to_vec(), value.to_vec());
            Ok::<_, SnapshotError>(())
        });
        read.unwrap();
        assert_eq!(items, golden_versions(level, 2).into_iter().chain(golden_versions(level, 3)).collect());
    }
}

#[test]
fn snapshots_of_version_1_are_read() {
    let disk = MemoryMedium::new();
    disk.put_file("x.snap", read(&package_dir().join("testdata/snapshot_v1.snap")));
    let reader = SnapshotReader::open(&disk, "x.snap").unwrap();
    assert_eq!((reader.meta().items, reader.meta().learners.as_slice()), (2, &[MemberId::new(3)][..]));
    let mut items = BTreeMap::new();
    let read = reader.for_each(|key, value| {
        items.insert(key.to_vec(), value.to_vec());
        Ok::<_, SnapshotError>(())
    });
    read.unwrap();
    let node: NodeRecord<'_> = codec::decode(&items[&b"\x03/a/b"[..]]).unwrap();
    assert_eq!((node.value, node.modified), (Some(&b"value"[..]), EtcdIndex::new(70_000)));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// All decoders get untrusted bytes.
    #[test]
    fn no_decoder_panics(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
        let _ = Proposal::decode(&bytes).is_ok();
        let _ = codec::decode::<StoreRecord<'_>>(&bytes).is_ok();
        let _ = codec::decode::<MemberRecord<'_>>(&bytes).is_ok();
        let _ = codec::decode::<NodeRecord<'_>>(&bytes).is_ok();
        let _ = codec::decode::<EventRecord<'_>>(&bytes).is_ok();
        let _ = codec::decode::<UserRecord<'_>>(&bytes).is_ok();
        let _ = codec::decode::<RoleRecord<'_>>(&bytes).is_ok();
        let _ = codec::decode::<AuthRecord>(&bytes).is_ok();
        let _ = codec::decode::<v3::Write<'_>>(&bytes).is_ok();
        let _ = KeyValueRecord::decode(&bytes).is_some();
        let _ = format::SegmentHeader::decode(&bytes).is_ok();
        let disk = MemoryMedium::new();
        disk.put_file("x.snap", bytes);
        prop_assert!(SnapshotReader::open(&disk, "x.snap").is_err());
    }

    /// Files with damaged or missing bytes may be refused, but must not cause a panic.
    #[test]
    fn no_damaged_file_panics(
        flips in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        cut in any::<prop::sample::Index>(),
    ) {
        let (disk, name) = golden_snapshot();
        let damage = |mut bytes: Vec<u8>| {
            flips.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
            bytes.truncate(cut.index(bytes.len()) + 1);
            bytes
        };
        disk.put_file(&name, damage(disk.contents(&name).unwrap()));
        let _ = snapshot::verify(&disk, &name).is_ok();
        let (disk, [_, layer]) = golden_level(FormatLevel::LEVEL_4);
        disk.put_file(&layer, damage(disk.contents(&layer).unwrap()));
        let _ = snapshot::verify(&disk, &layer).is_ok();
        let disk = golden_wal();
        let name = disk.list().unwrap().remove(1);
        disk.put_file(&name, damage(disk.contents(&name).unwrap()));
        if let Ok(mut reader) = SegmentReader::open(disk.open(&name, Access::Read).unwrap()) {
            let _ = (reader.next(4096, WalIndex::new(3), 0).is_ok(), reader.rest(4096).is_ok());
        }
        let _ = recover_memory(&disk).is_ok();
    }
}
