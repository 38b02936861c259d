//! Uses the crate like programs that were written for earlier releases.

#![allow(deprecated)]

use std::io;

use ringd_storage::format::PAGE_BYTES;
use ringd_storage::fs::FsMedium;
use ringd_storage::ids::WalIndex;
use ringd_storage::medium::{Access, Medium, StoredFile};
use ringd_storage::memory::MemoryMedium;
use ringd_storage::scan::{Next, SegmentReader};
use ringd_storage::wal::{SyncStep, Wal};
use ringd_storage::writer::{DirectWriter, FileState, GroupWriter, MappedWriter, lay_out_state, remove_measured};

use crate::common::{IDENTITY, append, entry, options, recover_memory};

/// The offset, the number of records and the durable mark of each frame.
fn frames(medium: &FsMedium, name: &str) -> Vec<(u64, u32, u64)> {
    let mut reader = SegmentReader::open(medium.open(name, Access::Read).unwrap()).unwrap();
    let (mut at, mut crc, mut found) = (PAGE_BYTES, reader.header_crc(), Vec::new());
    while let Next::Frame(offset, frame) = reader.next(at, WalIndex::new(found.len() as u64 + 1), crc).unwrap() {
        found.push((offset, frame.records, frame.durable.get()));
        (at, crc) = (offset + frame.total_bytes(), frame.crc);
    }
    found
}

fn exercise(writer: &mut dyn GroupWriter) {
    let large = vec![7u8; 80 << 10];
    for size in [1usize, 3] {
        writer.append(&vec![b"0123456789".as_slice(); size]).unwrap();
        writer.sync().unwrap();
    }
    writer.append(&[&large]).unwrap();
    writer.append(&[b"z"]).unwrap();
    writer.sync().unwrap();
    let error = (0..100).find_map(|_| writer.append(&[&large]).err()).unwrap();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
}

#[test]
fn the_writers_create_readable_segments() {
    let root = tempfile::tempdir().unwrap();
    let medium = FsMedium::open(root.path()).unwrap();
    for state in [FileState::ZeroFilled, FileState::Recycled, FileState::Allocated] {
        lay_out_state(&medium, "mapped", 1 << 20, state, &mut || {}).unwrap();
        exercise(&mut MappedWriter::open(&medium, "mapped", 9).unwrap());
        let found = frames(&medium, "mapped");
        assert_eq!(found[..4].iter().map(|frame| frame.1).collect::<Vec<_>>(), [1, 3, 1, 1]);
        assert_eq!((found[2].2, found[4].2), (2, 4), "durable marks follow the syncs");

        lay_out_state(&medium, "direct", 1 << 20, state, &mut || {}).unwrap();
        match DirectWriter::open(&medium, "direct", 9) {
            Ok(mut writer) => {
                exercise(&mut writer);
                assert_eq!(frames(&medium, "direct")[..4], found[..4], "the same bytes in the same places");
            }
            // Some file systems (tmpfs before Linux 6.6) have no direct I/O.
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::InvalidInput),
        }
        remove_measured(&medium, "mapped").unwrap();
        remove_measured(&medium, "direct").unwrap();
    }
    assert_eq!(medium.list().unwrap(), [""; 0]);
}

#[test]
fn writes_in_memory_are_synced_with_the_old_names() {
    let file = MemoryMedium::new().create("file").unwrap();
    file.write_at(b"a", 0).unwrap();
    file.write_at(b"b", 4096).unwrap();
    assert_eq!(file.stores_pending(), 2);

    file.sync_stores(1);
    assert_eq!(file.stores_pending(), 1);
}

#[test]
fn a_program_can_perform_the_steps_of_a_sync() {
    let mut wal = Wal::create(MemoryMedium::new(), IDENTITY, options(16 << 10)).unwrap();
    append(&mut wal, &[entry(1, 1, b"one")]);
    let ticket = wal.begin_sync().unwrap().unwrap();
    let [SyncStep::Write { file, offset, bytes, .. }, SyncStep::SyncData { .. }] = ticket.steps() else {
        panic!("{ticket:?}");
    };

    file.write_at(bytes, *offset).unwrap();
    ticket.run_from(1).unwrap();
    wal.finish_sync(ticket);
    assert_eq!(recover_memory(&wal.medium().crash(&mut |_| 0)).unwrap().entries, [entry(1, 1, b"one")]);
}
