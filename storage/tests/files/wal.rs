//! The log in memory and on real files: appending, syncing, new segments, and recovery.

use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::common::{IDENTITY, append, begin_write, entry, options, publish_snapshot, recover_memory, sync};
use ringd_storage::dir::datadir::DataDir;
use ringd_storage::ids::{MemberId, RaftIndex, Term, WalIndex};
use ringd_storage::io::medium::Medium;
use ringd_storage::io::memory::{MemoryMedium, Surviving};
use ringd_storage::log::format::{
    FRAME_HEADER_BYTES, HardState, PAGE_BYTES, SnapshotMarker, frame_header, parse_segment_name,
};
use ringd_storage::log::log_reader::LogReader;
use ringd_storage::log::prepare::prepare_spare;
use ringd_storage::log::recover::recover;
use ringd_storage::log::sync::SyncOperation;
use ringd_storage::log::wal::{AppendError, SPARES_MAX, Wal};
use ringd_storage::log::walk::WalkError;
use ringd_storage::step::Step;

const SMALL: u64 = 16 << 10;

fn new_wal(segment_bytes: u64) -> Wal<MemoryMedium> {
    Wal::create(MemoryMedium::new(), IDENTITY, options(segment_bytes)).unwrap()
}

#[test]
fn synced_entries_are_recovered_and_others_may_be_lost() {
    let mut wal = new_wal(SMALL);
    append(&mut wal, &[entry(1, 1, b"one"), entry(1, 2, b"two")]);
    sync(&mut wal);
    append(&mut wal, &[entry(1, 3, b"three")]);
    assert_eq!((wal.appended(), wal.durable()), (WalIndex::new(2), WalIndex::new(1)));
    begin_write(&mut wal);
    let lost = recover_memory(&wal.medium().crash(&mut |_| 0)).unwrap();
    assert_eq!(lost.entries, [entry(1, 1, b"one"), entry(1, 2, b"two")]);
    assert_eq!(lost.tail, None, "a log that ends with zeros is not torn");
    let kept = recover_memory(&wal.medium().crash(&mut |_| 9)).unwrap();
    assert_eq!(kept.entries.len(), 3);
    assert_eq!(kept.wal.appended(), WalIndex::new(2));
}

#[test]
fn a_hard_state_is_recovered_from_the_next_segment_header() {
    let mut wal = new_wal(SMALL);
    let state = HardState { term: Term::new(3), vote: MemberId::new(7), commit: RaftIndex::new(1) };
    let mut frame = wal.begin();
    frame.push_entry(&entry(3, 1, b"x").as_ref());
    frame.push_hard_state(&state);
    frame.finish().unwrap();
    sync(&mut wal);
    assert_eq!(recover_memory(&wal.medium().crash(&mut |_| 0)).unwrap().hard_state, state);
    // The segment with the record is retired. The header of the next segment has a copy.
    wal.add_spare(prepare_spare(wal.medium(), SMALL, None, &mut || {}).unwrap());
    let mut index = 2;
    while !append(&mut wal, &[entry(3, index, &[7; 1000])]).rolled {
        index += 1;
    }
    assert!(wal.retire(RaftIndex::new(1)).is_empty(), "the next segment is not published yet");
    sync(&mut wal);
    let marker = SnapshotMarker { index: RaftIndex::new(index - 1), term: Term::new(3) };
    let mut frame = wal.begin();
    frame.push_snapshot_taken(marker);
    frame.finish().unwrap();
    sync(&mut wal);
    let retired = wal.retire(RaftIndex::new(index));
    assert_eq!(retired.len(), 1);
    let spare = prepare_spare(wal.medium(), SMALL, Some(retired[0].clone()), &mut || {}).unwrap();
    wal.add_spare(spare);
    let (disk, snaps) = (wal.medium().crash(&mut |_| 0), MemoryMedium::new());
    let error = recover_memory(&disk).err().unwrap();
    assert!(error.to_string().contains("the log begins at raft index"), "{error}");
    publish_snapshot(&snaps, IDENTITY, marker);
    let recovered = recover(disk, &snaps, options(SMALL)).unwrap();
    assert_eq!(
        recovered.hard_state,
        HardState { commit: marker.index, ..state },
        "the snapshot's entries are committed"
    );
}

#[test]
fn all_entries_of_many_segments_are_recovered() {
    let mut wal = new_wal(SMALL);
    let mut last = 0;
    for round in 0..40u64 {
        while wal.spares_wanted() > 0 {
            wal.add_spare(prepare_spare(wal.medium(), SMALL, None, &mut || {}).unwrap());
        }
        for _ in 0..3 {
            last += 1;
            append(&mut wal, &[entry(1, last, &[round as u8; 900])]);
        }
        sync(&mut wal);
        let recovered = recover_memory(&wal.medium().crash(&mut |_| 0)).unwrap();
        assert_eq!(recovered.entries.last().unwrap().index, RaftIndex::new(last));
        assert_eq!(recovered.entries.len() as u64, last);
    }
    assert!(wal.segments() > 5);
}

#[test]
fn a_reader_reports_that_the_next_segment_was_retired() {
    let mut wal = new_wal(SMALL);
    for index in 1..60 {
        while wal.spares_wanted() > 0 {
            wal.add_spare(prepare_spare(wal.medium(), SMALL, None, &mut || {}).unwrap());
        }
        append(&mut wal, &[entry(1, index, &[7; 900])]);
        sync(&mut wal);
    }
    let medium = wal.medium();
    let mut reader = LogReader::open(medium.clone(), RaftIndex::ZERO).unwrap();
    assert!(reader.read_frame(&mut |_| {}).unwrap().is_more());
    let mut segments = medium.list().unwrap();
    segments.retain(|name| parse_segment_name(name).is_some());
    segments.sort();
    medium.remove(&segments[1]).unwrap();
    let end = loop {
        match reader.read_frame(&mut |_| {}).map(Step::is_more) {
            Ok(true) => {}
            end => break end,
        }
    };
    assert!(matches!(&end, Err(WalkError::Io { source, .. }) if source.kind() == ErrorKind::NotFound), "{end:?}");
}

#[test]
fn a_rename_without_a_sync_becomes_durable_at_the_next_start() {
    let mut wal = new_wal(SMALL);
    wal.add_spare(prepare_spare(wal.medium(), SMALL, None, &mut || {}).unwrap());
    let mut index = 1;
    while !append(&mut wal, &[entry(1, index, &[7; 1000])]).rolled {
        index += 1;
    }
    // The process is killed between the rename of a segment and the sync of the directory.
    let ticket = wal.begin_sync().unwrap().unwrap();
    for step in ticket.operations() {
        match step {
            SyncOperation::Publish { medium, from, to } => medium.rename(from, to).unwrap(),
            other => other.run().unwrap(),
        }
    }
    let mut recovered = recover_memory(wal.medium()).unwrap();
    append(&mut recovered.wal, &[entry(1, index + 1, b"acknowledged")]);
    sync(&mut recovered.wal);
    let after = recover_memory(&recovered.wal.medium().crash(&mut |_| 0)).unwrap();
    assert_eq!(after.entries.last(), Some(&entry(1, index + 1, b"acknowledged")));
}

#[test]
fn frames_during_a_sync_share_the_next_write() {
    let mut wal = new_wal(SMALL);
    append(&mut wal, &[entry(1, 1, b"a")]);
    let ticket = wal.begin_sync().unwrap().unwrap();
    append(&mut wal, &[entry(1, 2, &[7; 5000])]);
    append(&mut wal, &[entry(1, 3, b"c")]);
    ticket.run().unwrap();
    wal.finish_sync(ticket);
    assert_eq!(wal.durable(), WalIndex::new(1));
    assert_eq!(recover_memory(&wal.medium().crash(&mut |_| 9)).unwrap().entries.len(), 1);

    let ticket = wal.begin_sync().unwrap().unwrap();
    let [SyncOperation::Write(write)] = ticket.operations() else { panic!("{ticket:?}") };
    assert_eq!((write.offset, write.pages.len() as u64), (PAGE_BYTES, 2 * PAGE_BYTES));
    ticket.run().unwrap();
    assert_eq!(recover_memory(&wal.medium().crash(&mut |_| 0)).unwrap().entries.len(), 3);
}

#[test]
fn no_torn_write_damages_the_acknowledged_frames_of_its_first_page() {
    let acknowledged = [entry(1, 1, &[1; 700]), entry(1, 2, &[2; 900])];
    let mut wal = new_wal(SMALL);
    append(&mut wal, &acknowledged[..1]);
    sync(&mut wal);
    // After a start, the first page comes from the file.
    let mut wal = recover_memory(&wal.medium().crash(&mut |_| 0)).unwrap().wal;
    append(&mut wal, &acknowledged[1..]);
    sync(&mut wal);
    append(&mut wal, &[entry(1, 3, &[3; 3000])]);
    begin_write(&mut wal);

    // The new frame is in the sectors 3 to 9 of the write.
    for sectors in 0..1_u32 << 11 {
        let disk = wal.medium().crash(&mut |what| match what {
            Surviving::Sector { offset, .. } => sectors >> ((offset - PAGE_BYTES) / 512) & 1,
            Surviving::Name(_) => 1,
        });
        let entries = recover_memory(&disk).unwrap().entries;
        assert_eq!(entries[..2], acknowledged, "{sectors:b}");
        assert_eq!(entries.len() == 3, sectors >> 3 & 0x7f == 0x7f, "{sectors:b}");
    }
}

#[test]
#[should_panic(expected = "one sync at a time")]
fn a_second_sync_cannot_begin_before_the_first_has_ended() {
    let mut wal = new_wal(SMALL);
    append(&mut wal, &[entry(1, 1, b"a")]);
    let _ticket = wal.begin_sync().unwrap().unwrap();
    append(&mut wal, &[entry(1, 2, b"b")]);
    let _ = wal.begin_sync();
}

#[test]
fn a_long_batch_is_written_in_parts() {
    let mut wal = new_wal(16 << 20);
    let entries: Vec<_> = (1..=9).map(|index| entry(1, index, &vec![index as u8; 1 << 20])).collect();
    for entry in entries.chunks(1) {
        append(&mut wal, entry);
    }

    let ticket = wal.begin_sync().unwrap().unwrap();
    assert_eq!(ticket.operations().len(), 3);
    ticket.run().unwrap();
    assert!(recover_memory(&wal.medium().crash(&mut |_| 0)).unwrap().entries == entries);
}

#[test]
fn a_discarded_frame_is_not_written() {
    let mut wal = new_wal(SMALL);
    append(&mut wal, &[entry(1, 1, b"kept")]);
    wal.begin().push_entry(&entry(1, 2, &[9; 500]).as_ref());
    sync(&mut wal);

    let recovered = recover_memory(&wal.medium().crash(&mut |_| 0)).unwrap();
    assert_eq!((recovered.entries.len(), recovered.tail), (1, None));
}

#[test]
fn a_failed_append_does_not_change_the_log() {
    let mut wal = new_wal(SMALL);
    let mut frame = wal.begin();
    frame.push_entry(&entry(1, 1, &[0; SMALL as usize]).as_ref());
    assert!(matches!(frame.finish(), Err(AppendError::TooLarge { limit_bytes: 12288, .. })));
    for index in 1..=2 {
        append(&mut wal, &[entry(1, index, &[1; 6000])]);
    }
    let mut frame = wal.begin();
    frame.push_entry(&entry(1, 3, &[1; 6000]).as_ref());
    assert!(matches!(frame.finish(), Err(AppendError::NoSpace { .. })));
    assert_eq!(wal.last_raft_index(), RaftIndex::new(2));
    wal.add_spare(prepare_spare(wal.medium(), SMALL, None, &mut || {}).unwrap());
    assert!(append(&mut wal, &[entry(1, 3, &[1; 6000])]).rolled);
    sync(&mut wal);
    assert_eq!(recover_memory(&wal.medium().crash(&mut |_| 0)).unwrap().entries.len(), 3);
}

#[test]
fn after_a_failed_sync_everything_fails() {
    let mut wal = new_wal(SMALL);
    append(&mut wal, &[entry(1, 1, b"x")]);
    let ticket = wal.begin_sync().unwrap().unwrap();
    wal.medium().fail_next_sync(1);
    let error = ticket.run().unwrap_err();
    assert!(error.to_string().contains(".wal"), "{error}");
    wal.poison(&error.to_string());
    let mut frame = wal.begin();
    frame.push_entry(&entry(1, 2, b"y").as_ref());
    assert!(matches!(frame.finish(), Err(AppendError::Poisoned(_))));
    assert!(matches!(wal.begin_sync(), Err(AppendError::Poisoned(_))));
    assert_eq!(wal.durable(), WalIndex::ZERO);
}

#[test]
fn a_torn_end_is_cut_and_overwritten() {
    let mut wal = new_wal(SMALL);
    append(&mut wal, &[entry(1, 1, b"safe")]);
    sync(&mut wal);
    append(&mut wal, &[entry(1, 2, &[9; 2000])]);
    begin_write(&mut wal);
    // Only the first sector of the frame reaches the disk.
    let disk = wal.medium().crash(&mut |what| match what {
        Surviving::Sector { offset: 4096, writes, .. } => writes,
        _ => 0,
    });
    let mut recovered = recover_memory(&disk).unwrap();
    let cut = recovered.tail.clone().unwrap();
    assert_eq!((cut.wal_index, cut.offset), (WalIndex::new(2), 4096 + 56 + 28 + 4));
    assert!(recovered.must_catch_up);
    append(&mut recovered.wal, &[entry(2, 2, b"new")]);
    sync(&mut recovered.wal);
    let again = recover_memory(&disk.crash(&mut |_| 0)).unwrap();
    assert_eq!(again.entries, [entry(1, 1, b"safe"), entry(2, 2, b"new")]);
    assert!(again.tail.is_none() && again.must_catch_up, "until it has caught up");
    ringd_storage::log::recover::clear_tail_cut(&disk).unwrap();
    assert!(!recover_memory(&disk.crash(&mut |_| 0)).unwrap().must_catch_up);
}

#[test]
fn an_entry_replaces_all_entries_from_its_index_on() {
    let mut wal = new_wal(SMALL);
    append(&mut wal, &[entry(1, 1, b"a"), entry(1, 2, b"b"), entry(1, 3, b"c")]);
    append(&mut wal, &[entry(2, 2, b"B")]);
    sync(&mut wal);
    let recovered = recover_memory(&wal.medium().crash(&mut |_| 0)).unwrap();
    assert_eq!(recovered.entries, [entry(1, 1, b"a"), entry(2, 2, b"B")]);
    assert_eq!(recovered.wal.last_raft_index(), RaftIndex::new(2));
}

#[test]
#[should_panic(expected = "a gap in the raft log")]
fn a_gap_between_entries_panics() {
    let mut wal = new_wal(SMALL);
    append(&mut wal, &[entry(1, 2, b"b")]);
}

#[test]
fn the_log_works_on_real_files() {
    let root = tempfile::tempdir().unwrap();
    let data = DataDir::open(root.path(), None).unwrap();
    let mut wal = Wal::create(data.wal().clone(), IDENTITY, options(1 << 20)).unwrap();
    let mut last = 0;
    for _ in 0..30 {
        while wal.spares_wanted() > 0 {
            let recycle = wal.retire(RaftIndex::new(last.max(1))).pop();
            wal.add_spare(prepare_spare(wal.medium(), 1 << 20, recycle, &mut || {}).unwrap());
        }
        last += 1;
        append(&mut wal, &[entry(1, last, &[last as u8; 100 << 10])]);
        last += 1;
        append(&mut wal, &[entry(1, last, &[last as u8; 10 << 10])]);
        sync(&mut wal);
    }
    assert!(wal.segments() <= 4, "old segments were recycled");
    let (appended, durable) = (wal.appended(), wal.durable());
    assert_eq!(appended, durable);
    drop(wal);
    // The log begins after the first entry, so it needs a snapshot.
    assert!(recover(data.wal().clone(), data.snap(), options(1 << 20)).is_err());

    let other = tempfile::tempdir().unwrap();
    let data = DataDir::open(other.path(), None).unwrap();
    let mut wal = Wal::create(data.wal().clone(), IDENTITY, options(1 << 20)).unwrap();
    for index in 1..=20 {
        wal.add_spare(prepare_spare(wal.medium(), 1 << 20, None, &mut || {}).unwrap());
        append(&mut wal, &[entry(1, index, &[index as u8; 70 << 10])]);
    }
    sync(&mut wal);
    drop(wal);
    let recovered = recover(data.wal().clone(), data.snap(), options(1 << 20)).unwrap();
    assert_eq!(recovered.entries.len(), 20);
    assert_eq!(recovered.entries[19], entry(1, 20, &[20; 70 << 10]));
    assert_eq!(recovered.identity, IDENTITY);
    assert_eq!(
        recovered.wal.spares_ready(),
        SPARES_MAX,
        "some of the leftover spares are adopted, the others are removed"
    );
    assert!(Wal::create(data.wal().clone(), IDENTITY, options(1 << 20)).is_err());
}

#[test]
fn additional_spares_are_kept_on_a_large_disk() {
    for (free_segments, kept) in [(15, 1), (16, SPARES_MAX)] {
        let mut wal = new_wal(SMALL);
        append(&mut wal, &[entry(1, 1, b"one")]);
        sync(&mut wal);
        for _ in 0..=SPARES_MAX {
            prepare_spare(wal.medium(), SMALL, None, &mut || {}).unwrap();
        }
        let disk = wal.medium().crash(&mut |_| 0);
        disk.set_capacity(Some(disk.used_bytes() + free_segments * SMALL));
        let recovered = recover_memory(&disk).unwrap();
        assert_eq!(recovered.wal.spares_ready(), kept, "{free_segments} more segments fit");
        let names = disk.list().unwrap();
        assert_eq!(names.iter().filter(|name| name.starts_with("spare-")).count(), kept, "{names:?}");
    }
}

/// A disk with a log whose only segment is full, and the number of entries.
fn full_segment() -> (MemoryMedium, u64) {
    let mut wal = new_wal(SMALL);
    let mut index = 0;
    loop {
        let mut frame = wal.begin();
        frame.push_entry(&entry(1, index + 1, &[7; 20]).as_ref());
        match frame.finish() {
            Ok(_) => index += 1,
            Err(AppendError::NoSpace { .. }) => break,
            Err(error) => panic!("{error}"),
        }
    }
    sync(&mut wal);
    (wal.medium().crash(&mut |_| 0), index)
}

#[test]
fn a_log_with_a_full_segment_continues_after_a_restart() {
    let (disk, last) = full_segment();
    // A spare from when the disk had another size.
    let other = disk.crash(&mut |_| 0);
    prepare_spare(&other, 4 * SMALL, None, &mut || {}).unwrap();
    other.set_capacity(Some(other.used_bytes()));
    for disk in [disk, other] {
        let mut recovered = recover_memory(&disk).unwrap();
        append(&mut recovered.wal, &[entry(1, last + 1, b"more")]);
        sync(&mut recovered.wal);
        assert_eq!(recover_memory(&disk.crash(&mut |_| 0)).unwrap().entries.len() as u64, last + 1);
    }
}

#[test]
fn on_a_full_disk_a_full_log_can_be_opened() {
    let (disk, last) = full_segment();
    disk.set_capacity(Some(disk.used_bytes()));
    let mut recovered = recover_memory(&disk).unwrap();
    assert_eq!((recovered.entries.len() as u64, recovered.wal.room_bytes()), (last, recovered.wal.tail_room_bytes()));
    let mut frame = recovered.wal.begin();
    frame.push_entry(&entry(1, last + 1, b"more").as_ref());
    assert!(matches!(frame.finish(), Err(AppendError::NoSpace { .. })));
    disk.set_capacity(None);
    recovered.wal.add_spare(prepare_spare(&disk, SMALL, None, &mut || {}).unwrap());
    append(&mut recovered.wal, &[entry(1, last + 1, b"more")]);
}

#[test]
fn a_torn_end_is_cut_on_a_full_disk() {
    let mut wal = new_wal(SMALL);
    append(&mut wal, &[entry(1, 1, b"one")]);
    sync(&mut wal);
    append(&mut wal, &[entry(1, 2, &[7; 2000])]);
    begin_write(&mut wal);
    // Only the first sector of the frame reaches the disk.
    let disk = wal.medium().crash(&mut |what| match what {
        Surviving::Sector { offset: 4096, writes, .. } => writes,
        _ => 0,
    });
    disk.set_capacity(Some(disk.used_bytes()));
    let recovered = recover_memory(&disk).unwrap();
    assert!(recovered.tail.is_some() && recovered.must_catch_up);
    assert!(recover_memory(&disk).unwrap().must_catch_up, "an empty `tail-cut` is enough");
}

/// Creates a log with a few entries on real files, and closes it.
fn small_log(root: &Path) -> (DataDir, PathBuf) {
    let data = DataDir::open(root, None).unwrap();
    let mut wal = Wal::create(data.wal().clone(), IDENTITY, options(1 << 20)).unwrap();
    for index in 1..=5 {
        append(&mut wal, &[entry(1, index, &[index as u8; 100])]);
        sync(&mut wal);
    }
    let name = data.wal().list().unwrap().remove(0);
    let path = data.wal().path().join(name);
    (data, path)
}

#[test]
fn the_next_owner_of_a_directory_waits_for_a_write_of_the_last_one() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let data = DataDir::open(root.path(), None).unwrap();
    let mut wal = Wal::create(data.wal().clone(), IDENTITY, options(1 << 20)).unwrap();
    assert!(wal.is_direct(), "this test needs the build directory on a disk");
    append(&mut wal, &[entry(1, 1, b"late")]);
    let ticket = wal.begin_sync().unwrap().unwrap();
    drop((wal, data));

    std::thread::scope(|scope| {
        let next = scope.spawn(|| {
            let data = DataDir::open(root.path(), None).unwrap();
            recover(data.wal().clone(), data.snap(), options(1 << 20)).unwrap().entries
        });
        std::thread::sleep(Duration::from_millis(200));
        ticket.run().unwrap();
        drop(ticket);
        assert_eq!(next.join().unwrap(), [entry(1, 1, b"late")]);
    });
}

#[test]
fn recovery_allocates_the_blocks_of_a_copy_with_holes() {
    let root = tempfile::tempdir().unwrap();
    let (data, segment) = small_log(root.path());
    let blocks = || std::fs::metadata(&segment).unwrap().blocks() * 512;
    let bytes = std::fs::read(&segment).unwrap();
    let file = std::fs::File::create(&segment).unwrap();
    file.write_all_at(&bytes[..16 << 10], 0).unwrap();
    file.set_len(bytes.len() as u64).unwrap();
    assert!(blocks() < 1 << 20, "the zeros became a hole");
    let recovered = recover(data.wal().clone(), data.snap(), options(1 << 20)).unwrap();
    assert_eq!(recovered.entries.len(), 5);
    assert!(blocks() >= 1 << 20, "a write into a hole could find the disk full");
}

#[test]
fn a_directory_with_the_name_of_a_file_is_ignored_or_reported() {
    let root = tempfile::tempdir().unwrap();
    let (data, segment) = small_log(root.path());
    std::fs::create_dir(data.wal().path().join("spare-7")).unwrap();
    std::fs::create_dir(data.snap().path().join("0000000000000001-0000000000000002.snap")).unwrap();
    let recovered = recover(data.wal().clone(), data.snap(), options(1 << 20)).unwrap();
    assert_eq!((recovered.entries.len(), recovered.passed_over.len()), (5, 1));
    drop(recovered);
    std::fs::remove_file(&segment).unwrap();
    std::fs::create_dir(&segment).unwrap();
    let error = recover(data.wal().clone(), data.snap(), options(1 << 20)).err().unwrap().to_string();
    assert!(error.contains(segment.to_str().unwrap()) && error.contains("directory"), "{error}");
}

#[test]
fn a_segment_full_of_frame_headers_is_rejected_quickly() {
    let mut wal = new_wal(SMALL);
    append(&mut wal, &[entry(1, 1, b"one")]);
    sync(&mut wal);
    let name = wal.medium().list().unwrap().into_iter().find(|name| name.ends_with(".wal")).unwrap();
    let mut bytes = wal.medium().contents(&name).unwrap();
    let mut fake = bytes[PAGE_BYTES as usize..][..FRAME_HEADER_BYTES as usize].to_vec();
    // The header of a much later frame, which is half as long as the segment.
    fake[frame_header::LENGTH.offset..][..4].copy_from_slice(&(SMALL as u32 / 2).to_le_bytes());
    fake[frame_header::WAL_INDEX.offset] = 99;
    bytes[PAGE_BYTES as usize + 512..][..SMALL as usize / 4].chunks_exact_mut(fake.len()).for_each(|header| {
        header.copy_from_slice(&fake);
    });
    wal.medium().put_file(&name, bytes);
    let error = recover_memory(&wal.medium().crash(&mut |_| 0)).err().unwrap();
    assert!(error.to_string().contains("frame headers without valid frames"), "{error}");
}
