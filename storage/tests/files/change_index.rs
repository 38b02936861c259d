//! The files of the change index, and the reads of single entries and items with which its values are found.

use std::fs;
use std::path::Path;

use ringd_storage::change_index::{
    BlockReader, FilterItem, IndexFiles, Note, NoteBlock, NoteKind, NotedEntry, NotedState,
};
use ringd_storage::ids::{EtcdIndex, LeaseId, MemberId, RaftIndex, Revision, Term, UnixNanos};
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::log::finder::EntryFinder;
use ringd_storage::log::format::{Identity, SnapshotMarker};
use ringd_storage::log::prepare::prepare_spare;
use ringd_storage::log::wal::Wal;
use ringd_storage::mix::splitmix;
use ringd_storage::payload::FormatLevel;
use ringd_storage::payload::codec;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::key_value::KeyValueRecord;
use ringd_storage::payload::v3::version_key;
use ringd_storage::snapshot::{ItemFinder, SnapshotMeta, SnapshotReader, SnapshotWriter, push_item, snapshot_name};

use crate::common::{IDENTITY, append, entry, options, sync};
use crate::formats::assert_golden;

const FIRST_FILE: &str = "0000000000000000.index";

fn state(raft: u64) -> NotedState {
    let (index, revision, at) = (EtcdIndex::new(raft + 1), Revision::new(raft + 2), UnixNanos::new(raft << 40));
    NotedState { raft: RaftIndex::new(raft), term: Term::new(2), index, revision, at }
}

/// A block of four entries, with one note of each kind.
fn block(after: u64) -> NoteBlock {
    let kinds = [
        NoteKind::Put { lease: LeaseId::new(-7), keeps_value: true },
        NoteKind::Delete,
        NoteKind::SetNode { action: 1, is_dir: false, is_refresh: true, ttl: Some(300) },
        NoteKind::RemoveNode { action: 7, is_dir: true },
    ];
    let names = vec![(IDENTITY.member, "infra1".to_owned())];
    let mut block = NoteBlock { start: state(after), names, ..NoteBlock::default() };
    for (raft, kind) in (after + 1..).zip(kinds) {
        let (key, mut notes) = (format!("/dir/{raft}/key"), Vec::new());
        codec::encode_into(&Note { kind, key: key.as_bytes(), number: raft, previous: after }, &mut notes);
        block.push(&NotedEntry { state: state(raft), branches: &[1, 0], notes: &notes });
    }
    block
}

fn open(directory: &Path, last: u64) -> IndexFiles {
    IndexFiles::open(directory, IDENTITY, RaftIndex::new(last)).unwrap()
}

fn two_blocks() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let mut files = open(directory.path(), 0);
    [0, 4].into_iter().for_each(|after| files.append(&block(after), u64::MAX).unwrap());
    directory
}

/// The undamaged blocks.
fn read(directory: &Path) -> Vec<NoteBlock> {
    let mut reader = BlockReader::new(directory.to_owned());
    open(directory, u64::MAX)
        .blocks()
        .iter()
        .filter_map(|block| reader.filter(block).and(reader.notes(block)))
        .collect()
}

#[test]
fn the_index_equals_its_golden_file() {
    let directory = two_blocks();
    assert_golden("changes_v1.index", &fs::read(directory.path().join(FIRST_FILE)).unwrap());
    assert_eq!(read(directory.path()), [block(0), block(4)]);
}

#[test]
fn format_level_6_begins_a_file_with_the_names_of_directories() {
    let directory = two_blocks();
    let mut files = open(directory.path(), u64::MAX);
    files.set_format_level(FormatLevel::LEVEL_6);
    files.append(&block(8), u64::MAX).unwrap();
    assert_golden("changes_v2.index", &fs::read(directory.path().join("0000000000000008.index")).unwrap());

    let filter = BlockReader::new(directory.path().to_owned()).filter(&files.blocks()[2]).unwrap();
    assert_eq!(
        [&b"dir"[..], b"9", b"key"].map(|name| FilterItem::directory_name(name).may_be_in(&filter)),
        [true, true, false]
    );
    assert_eq!(read(directory.path()), [block(0), block(4), block(8)]);
    let files = open(directory.path(), u64::MAX);
    assert_eq!(Vec::from_iter(files.blocks().iter().map(|block| block.has_directory_names())), [false, false, true]);
}

#[test]
fn blocks_fill_the_gaps_between_others() {
    let directory = tempfile::tempdir().unwrap();
    let mut files = open(directory.path(), 0);
    [4, 16, 0, 8, 12, 20].into_iter().for_each(|after| files.append(&block(after), u64::MAX).unwrap());
    assert!(files.append(&block(6), u64::MAX).is_err());
    assert_eq!(read(directory.path()), [0, 4, 8, 12, 16, 20].map(block));

    files.remove_oldest_file().unwrap();
    assert_eq!(files.oldest_file(), Some((RaftIndex::new(4), RaftIndex::new(24))));
}

#[test]
fn filters_have_keys_and_prefixes() {
    let directory = two_blocks();
    let filter = BlockReader::new(directory.path().to_owned()).filter(&open(directory.path(), 8).blocks()[0]).unwrap();
    let prefixes = ["/", "/d", "/dir/", "/dir/3/k"].map(|prefix| FilterItem::prefix(prefix.as_bytes()).unwrap());
    let others = [FilterItem::key(b"/dir/2/key"), FilterItem::REMOVAL];
    assert!(prefixes.iter().chain(&others).all(|item| item.may_be_in(&filter)));

    let absent = (5..1000).map(|number| FilterItem::key(format!("/dir/{number}/key").as_bytes()));
    assert!(absent.filter(|item| item.may_be_in(&filter)).count() < 10);
}

#[test]
fn damage_hides_blocks_and_never_changes_them() {
    let directory = two_blocks();
    let path = directory.path().join(FIRST_FILE);
    let whole = fs::read(&path).unwrap();
    for offset in (0..whole.len()).step_by(11) {
        let mut flipped = whole.clone();
        flipped[offset] ^= 1;
        for damaged in [&flipped, &whole[..offset]] {
            fs::write(&path, damaged).unwrap();
            let found = read(directory.path());
            assert!(found.len() < 2 && found.iter().all(|found| *found == block(found.start.raft.get())), "{offset}");
        }
    }
}

#[test]
fn later_blocks_and_files_of_other_members_are_removed() {
    let directory = two_blocks();
    let mut files = open(directory.path(), 7);
    files.append(&block(20), 0).unwrap();
    assert_eq!(read(directory.path()), [block(0), block(20)]);

    files.remove_oldest_file().unwrap();
    assert_eq!(read(directory.path()), [block(20)]);

    IndexFiles::open(directory.path(), Identity { member: MemberId::new(1), ..IDENTITY }, files.last()).unwrap();
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn single_entries_are_found_among_long_and_replaced_ones() {
    const SEGMENT_BYTES: u64 = 512 << 10;
    let mut wal = Wal::create(MemoryMedium::new(), IDENTITY, options(SEGMENT_BYTES)).unwrap();
    (0..8).for_each(|_| wal.add_spare(prepare_spare(wal.medium(), SEGMENT_BYTES, None, &mut || {}).unwrap()));

    let (mut log, mut term) = (Vec::new(), 1);
    for frame in 1..600 {
        let random = splitmix(60, frame);
        if random.is_multiple_of(23) {
            log.truncate(log.len().saturating_sub(15));
            term += 1;
        }

        let data = vec![frame as u8; if random.is_multiple_of(41) { 40_000 } else { 300 }];
        let entries: Vec<_> =
            (1..=1 + random % 3).map(|number| entry(term, log.len() as u64 + number, &data)).collect();
        append(&mut wal, &entries);
        sync(&mut wal);
        log.extend(entries);
    }

    let mut finder = EntryFinder::new(wal.medium().clone()).unwrap();
    for entry in log.iter().rev() {
        assert!(finder.find(entry.index, entry.term).as_ref() == Some(entry), "{}", entry.index);
    }
    assert_eq!(finder.find(RaftIndex::new(1), Term::new(term)), None);
    assert_eq!(finder.find(wal.last_raft_index().next(), Term::new(term)), None);
}

#[test]
fn single_versions_are_found_in_a_snapshot_with_many_blocks() {
    let keys: Vec<_> = (0..120).map(|number| format!("{number:03}").repeat(1000).into_bytes()).collect();
    let (revision, mut chunk) = (Revision::new(5), Vec::new());
    for key in keys.iter().skip(1).step_by(2) {
        let mut name = vec![ItemClass::KeyVersion as u8];
        version_key(key, revision, 3, &mut name);
        let version = KeyValueRecord { key, value: key, mod_revision: revision, version: 1, ..Default::default() };
        push_item(&mut chunk, &[&name], |out| version.encode_into(out));
    }

    let (snap, marker) = (MemoryMedium::new(), SnapshotMarker { index: RaftIndex::new(9), term: Term::new(1) });
    let (voters, learners, etcd_index, created) = Default::default();
    let meta = SnapshotMeta { identity: IDENTITY, marker, etcd_index, voters, learners, items: 0, base: None, created };
    let mut writer = SnapshotWriter::new(meta);
    writer.push_chunk(chunk);
    writer.publish(snap.clone(), &mut || {}).unwrap();

    let mut finder = ItemFinder::new(SnapshotReader::open(&snap, &snapshot_name(marker)).unwrap());
    for (number, key) in keys.iter().enumerate() {
        let found = finder.version(key, revision).unwrap();
        let value = found.as_deref().map(|item| KeyValueRecord::decode(item).unwrap().value);
        assert!(value == (number % 2 == 1).then_some(key), "{number}");
        assert_eq!(finder.version(key, revision.next()).unwrap(), None);
    }
}
