//! Reads of entries from an open log, and recovery that keeps few entries in memory.

use ringd_storage::ids::{RaftIndex, Term};
use ringd_storage::io::medium::Medium as _;
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::log::finder::EntryRead;
use ringd_storage::log::format::{PAGE_BYTES, SnapshotMarker, parse_segment_name, segment_header};
use ringd_storage::log::prepare::prepare_spare;
use ringd_storage::log::record::Entry;
use ringd_storage::log::recover::{Recovered, Selection, recover_selecting};
use ringd_storage::log::wal::Wal;

use crate::common::{IDENTITY, append, entry, options, sync};

const SMALL: u64 = 16 << 10;

fn new_wal(segment_bytes: u64, spares: usize) -> Wal<MemoryMedium> {
    let mut wal = Wal::create(MemoryMedium::new(), IDENTITY, options(segment_bytes)).unwrap();
    (0..spares).for_each(|_| wal.add_spare(prepare_spare(wal.medium(), segment_bytes, None, &mut || {}).unwrap()));
    wal
}

/// Appends and syncs one entry after the other.
fn fill(wal: &mut Wal<MemoryMedium>, term: u64, indexes: std::ops::RangeInclusive<u64>, bytes: usize) -> Vec<Entry> {
    let entries: Vec<_> = indexes.map(|index| entry(term, index, &vec![index as u8; bytes])).collect();
    for entry in &entries {
        append(wal, std::slice::from_ref(entry));
        sync(wal);
    }
    entries
}

fn begin(wal: &Wal<MemoryMedium>, first: u64) -> Option<EntryRead<MemoryMedium>> {
    wal.read_entries(RaftIndex::new(first), wal.last_raft_index())
}

fn run(read: &EntryRead<MemoryMedium>) -> Result<Vec<Entry>, String> {
    read.run(|entry| entry.into()).map_err(|error| error.to_string())
}

fn read_from(wal: &Wal<MemoryMedium>, first: u64) -> Vec<Entry> {
    let mut entries = Vec::new();
    while let Some(read) = begin(wal, first + entries.len() as u64) {
        entries.extend(run(&read).unwrap());
    }
    entries
}

fn first_segment(wal: &Wal<MemoryMedium>) -> String {
    wal.medium().list().unwrap().into_iter().find(|name| parse_segment_name(name).is_some()).unwrap()
}

/// Keeps the last entry, and those whose index is a multiple of ten.
fn recover_few(wal: &Wal<MemoryMedium>) -> Recovered<MemoryMedium> {
    let selection = Selection { newest_bytes: 0, keeps_older: |entry| entry.index.get() % 10 == 0 };
    let (disk, snapshots) = (wal.medium().crash(&mut |_| 0), MemoryMedium::new());
    recover_selecting(disk, &snapshots, wal.options(), selection, &mut |_| unreachable!("no snapshots")).unwrap()
}

#[test]
fn replaced_entries_are_never_read() {
    let mut wal = new_wal(SMALL, 4);
    let mut expected = fill(&mut wal, 1, 1..=32, 1000);
    expected.truncate(14);
    expected.extend(fill(&mut wal, 2, 15..=18, 1000));
    // This frame replaces a part of the previous ones, and one of its own entries.
    append(&mut wal, &[entry(3, 18, b"a"), entry(3, 19, b"b"), entry(4, 19, b"c")]);
    sync(&mut wal);
    expected.truncate(17);
    expected.extend([entry(3, 18, b"a"), entry(4, 19, b"c")]);

    let recovered = recover_few(&wal);
    assert_eq!(recovered.entries, [expected[9].clone(), expected[18].clone()]);
    assert_eq!(recovered.outline.len(), expected.len());
    for (before, entry) in expected.iter().enumerate() {
        assert_eq!(recovered.outline.term(entry.index), Some(entry.term));
        assert_eq!(read_from(&wal, entry.index.get()), expected[before..]);
        assert_eq!(read_from(&recovered.wal, entry.index.get()), expected[before..]);
    }
}

#[test]
fn entries_after_a_snapshot_from_the_leader_are_read() {
    let mut wal = new_wal(SMALL, 0);
    fill(&mut wal, 1, 1..=8, 10);
    let mut frame = wal.begin();
    frame.push_snapshot_received(SnapshotMarker { index: RaftIndex::new(5), term: Term::new(2) });
    frame.finish().unwrap();
    let expected = fill(&mut wal, 2, 6..=7, 10);
    assert_eq!(read_from(&wal, 6), expected);
}

#[test]
fn a_read_is_short_and_ends_before_frames_that_are_not_written() {
    let mut wal = new_wal(4 << 20, 0);
    let expected = fill(&mut wal, 1, 1..=40, 64 << 10);
    assert_eq!(run(&begin(&wal, 1).unwrap()).unwrap(), expected[..16]);
    assert_eq!(read_from(&recover_few(&wal).wal, 1), expected);

    append(&mut wal, &[entry(1, 41, &[1; 64 << 10])]);
    assert_eq!(run(&begin(&wal, 39).unwrap()).unwrap(), expected[38..]);
}

#[test]
fn a_read_fails_if_its_segment_is_recycled_meanwhile() {
    let mut wal = new_wal(SMALL, 1);
    let entries = fill(&mut wal, 1, 1..=20, 1000);
    let read = begin(&wal, 1).unwrap();
    let retired = wal.retire(RaftIndex::new(20)).pop().unwrap();
    assert!(begin(&wal, 1).is_none());
    assert_eq!(read_from(&wal, 19), entries[18..]);

    assert!(run(&read).is_ok(), "the file still exists");
    let name = retired.name().to_owned();
    let spare = prepare_spare(wal.medium(), SMALL, Some(retired), &mut || {}).unwrap();
    assert!(run(&read).unwrap_err().contains(&name));

    // A read that has opened the file before sees the zeros of an erasure, or the frames of another segment.
    wal.add_spare(spare);
    fill(&mut wal, 1, 21..=30, 1000);
    let newest = wal.medium().list().unwrap().into_iter().rfind(|name| parse_segment_name(name).is_some()).unwrap();
    for bytes in [vec![0; SMALL as usize], wal.medium().contents(&newest).unwrap()] {
        wal.medium().put_file(&name, bytes);
        assert!(run(&read).is_err());
    }
}

#[test]
fn a_read_ends_at_damage() {
    let mut wal = new_wal(SMALL, 0);
    let entries = fill(&mut wal, 1, 1..=3, 1000);
    let name = first_segment(&wal);
    assert!(wal.medium().flip_bit(&name, PAGE_BYTES + 1500, 0));
    assert_eq!(run(&begin(&wal, 1).unwrap()).unwrap(), entries[..1]);
    let error = run(&begin(&wal, 2).unwrap()).unwrap_err();
    assert!(error.contains(&name) && error.contains("the frame is damaged"), "{error}");

    assert!(wal.medium().fail_reads(&name, PAGE_BYTES..PAGE_BYTES + 1));
    assert!(run(&begin(&wal, 1).unwrap()).is_err());
}

#[test]
fn segments_of_version_1_are_read() {
    let wal = new_wal(SMALL, 0);
    let name = first_segment(&wal);
    let mut bytes = wal.medium().contents(&name).unwrap();
    for (field, value) in [(segment_header::VERSION, 1u32), (segment_header::PAGES, 0)] {
        bytes[field.offset..][..4].copy_from_slice(&value.to_le_bytes());
    }
    let crc = crc32fast::hash(&bytes[..segment_header::CRC.offset]);
    bytes[segment_header::CRC.offset..][..4].copy_from_slice(&crc.to_le_bytes());
    wal.medium().put_file(&name, bytes);

    let mut wal = recover_few(&wal).wal;
    let entries = fill(&mut wal, 1, 1..=3, 100);
    assert_eq!(read_from(&recover_few(&wal).wal, 1), entries);
}
