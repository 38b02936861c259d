//! Damages logs in memory in the ways that the recovery table of `FORMAT.md` lists, and in other ways.

use std::io;

use crate::common::{
    IDENTITY, SEGMENT_BYTES, append, begin_write, entry, options, publish_snapshot, recover_memory, sync,
};
use ringd_storage::ids::{ClusterId, MemberId, RaftIndex, Term, WalIndex};
use ringd_storage::io::medium::Medium;
use ringd_storage::io::memory::{MemoryMedium, Surviving};
use ringd_storage::log::format::{HardState, Identity, PAGE_BYTES, SnapshotMarker};
use ringd_storage::log::prepare::{discard, prepare_spare};
use ringd_storage::log::recover::{inspect, recover, recover_reading};
use ringd_storage::log::salvage::salvage;
use ringd_storage::log::verdict::{Reason, Rejection};
use ringd_storage::log::wal::Wal;
use ringd_storage::log::walk::WalkError;
use ringd_storage::snapshot::{SnapshotError, SnapshotFault};
use rustix::io::Errno;

/// The size of a frame with an entry of `data` bytes, without its padding.
const fn frame_bytes(data: u64) -> u64 {
    56 + 28 + data
}

/// A log of five synced frames on one page, each with an entry of 20 bytes.
fn five_frames() -> Wal<MemoryMedium> {
    let mut wal = Wal::create(MemoryMedium::new(), IDENTITY, options(SEGMENT_BYTES)).unwrap();
    for index in 1..=5 {
        append(&mut wal, &[entry(1, index, &[index as u8; 20])]);
        sync(&mut wal);
    }
    wal
}

/// A log of two segments. The first one has frames 1 and 2.
fn two_segments() -> Wal<MemoryMedium> {
    let mut wal = Wal::create(MemoryMedium::new(), IDENTITY, options(SEGMENT_BYTES)).unwrap();
    wal.add_spare(prepare_spare(wal.medium(), SEGMENT_BYTES, None, &mut || {}).unwrap());
    for index in 1..=3 {
        append(&mut wal, &[entry(1, index, &[index as u8; 5000])]);
        sync(&mut wal);
    }
    assert_eq!(wal.segments(), 2);
    wal
}

fn offset_of(frame: u64) -> u64 {
    PAGE_BYTES + (frame - 1) * frame_bytes(20)
}

fn rejected(disk: &MemoryMedium) -> Rejection {
    match recover_memory(disk) {
        Err(WalkError::Refused(rejection)) => *rejection,
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("accepted"),
    }
}

fn first_name(disk: &MemoryMedium) -> String {
    disk.list().unwrap().remove(0)
}

/// Overwrites a part of a file.
fn patch(disk: &MemoryMedium, name: &str, at: u64, bytes: &[u8]) {
    let mut contents = disk.contents(name).unwrap();
    contents[at as usize..at as usize + bytes.len()].copy_from_slice(bytes);
    disk.put_file(name, contents);
}

#[test]
fn row_1_the_next_frame_is_kept() {
    let disk = five_frames().medium().crash(&mut |_| 0);
    let recovered = recover_memory(&disk).unwrap();
    assert_eq!((recovered.entries.len(), recovered.wal.appended()), (5, WalIndex::new(5)));
    assert!(recovered.tail.is_none() && !recovered.must_catch_up);
}

#[test]
fn row_2_a_frame_of_another_history_is_rejected() {
    let disk = five_frames().medium().crash(&mut |_| 0);
    let name = first_name(&disk);
    // Another log has a different second frame of the same size. It has the same epoch, because the tests use a fixed seed.
    let mut other = Wal::create(MemoryMedium::new(), IDENTITY, options(SEGMENT_BYTES)).unwrap();
    append(&mut other, &[entry(1, 1, &[9; 20])]);
    append(&mut other, &[entry(1, 2, &[9; 20])]);
    sync(&mut other);
    let bytes = other.medium().contents(&name).unwrap();
    let (from, to) = (offset_of(2) as usize, offset_of(3) as usize);
    patch(&disk, &name, offset_of(2), &bytes[from..to]);
    let rejection = rejected(&disk);
    assert!(matches!(rejection.reason, Reason::OtherFrame { .. }), "{rejection}");
    assert_eq!((rejection.offset, rejection.wal_index), (offset_of(2), WalIndex::new(2)));
}

#[test]
fn row_3_a_damaged_frame_that_was_synced_is_rejected() {
    for (zeros, torn) in [(true, false), (false, true)] {
        let disk = five_frames().medium().crash(&mut |_| 0);
        let name = first_name(&disk);
        if zeros {
            patch(&disk, &name, offset_of(3), &[0; frame_bytes(20) as usize]);
        }
        if torn {
            assert!(disk.flip_bit(&name, offset_of(3) + 60, 0));
        }
        let rejection = rejected(&disk);
        let vouched =
            matches!(rejection.reason, Reason::DamagedButVouched { voucher, .. } if voucher == WalIndex::new(5));
        assert!(vouched, "{rejection}");
        assert_eq!((rejection.file.as_str(), rejection.offset), (disk.path_of(&name).as_str(), offset_of(3)));
        assert_eq!((rejection.wal_index, rejection.raft_index), (WalIndex::new(3), RaftIndex::new(3)));
        assert!(rejection.to_string().contains("ringwal verify"));
    }
}

#[test]
fn row_4_a_damaged_frame_in_a_sealed_segment_is_rejected() {
    let disk = two_segments().medium().crash(&mut |_| 0);
    let name = first_name(&disk);
    let second = PAGE_BYTES + frame_bytes(5000).next_multiple_of(8);
    // This is the last frame of the segment, so only the next segment proves that it was synced.
    assert!(disk.flip_bit(&name, second + 100, 3));
    let rejection = rejected(&disk);
    assert!(matches!(rejection.reason, Reason::DamagedInSealed { .. }), "{rejection}");
    assert_eq!((rejection.offset, rejection.wal_index), (second, WalIndex::new(2)));
}

#[test]
fn row_5_a_missing_unsynced_frame_ends_the_log() {
    let mut wal = Wal::create(MemoryMedium::new(), IDENTITY, options(SEGMENT_BYTES)).unwrap();
    append(&mut wal, &[entry(1, 1, b"synced")]);
    sync(&mut wal);
    for index in 2..=4 {
        append(&mut wal, &[entry(1, index, &[7; 1500])]);
    }
    begin_write(&mut wal);
    // The disk may write frames 3 and 4 before frame 2. Frame 3 begins in the sector at 5632.
    let disk = wal.medium().crash(&mut |what| match what {
        Surviving::Sector { offset, writes, .. } => u32::from(offset >= 5632) * writes,
        Surviving::Name(_) => 1,
    });
    let before = inspect(&disk, &MemoryMedium::new()).unwrap();
    assert_eq!(before.walk.end.torn.as_ref().unwrap().wal_index, WalIndex::new(2));
    let recovered = recover_memory(&disk).unwrap();
    assert_eq!(recovered.entries.len(), 1);
    let bytes = disk.crash(&mut |_| 0).contents(&first_name(&disk)).unwrap();
    let end = recovered.tail.unwrap().offset as usize;
    assert!(bytes[end..].iter().all(|byte| *byte == 0), "the rest is overwritten with zeros");
}

#[test]
fn a_damaged_header_of_the_tail_is_rejected() {
    let disk = two_segments().medium().crash(&mut |_| 0);
    let name = disk.list().unwrap().remove(1);
    assert!(disk.flip_bit(&name, 50, 1));
    let rejection = rejected(&disk);
    assert!(matches!(rejection.reason, Reason::Header(_)), "{rejection}");
    assert_eq!((rejection.file, rejection.offset), (disk.path_of(&name), 0));
}

#[test]
fn a_missing_segment_is_rejected() {
    let disk = two_segments().medium().crash(&mut |_| 0);
    disk.remove(&first_name(&disk)).unwrap();
    let rejection = rejected(&disk);
    assert!(matches!(rejection.reason, Reason::Gap { first, .. } if first == RaftIndex::new(3)), "{rejection}");
}

#[test]
fn a_renamed_segment_is_rejected() {
    let disk = two_segments().medium().crash(&mut |_| 0);
    let name = disk.list().unwrap().remove(1);
    disk.rename(&name, "0000000000000002-0000000000000009.wal").unwrap();
    let rejection = rejected(&disk);
    assert!(matches!(rejection.reason, Reason::HeaderMismatch { field: "first raft index", .. }), "{rejection}");
}

#[test]
fn a_segment_of_another_member_is_rejected() {
    let disk = two_segments().medium().crash(&mut |_| 0);
    let stranger = Identity { cluster: ClusterId::new(0xc0ffee), member: MemberId::new(1) };
    let mut wal = Wal::create(MemoryMedium::new(), stranger, options(SEGMENT_BYTES)).unwrap();
    wal.add_spare(prepare_spare(wal.medium(), SEGMENT_BYTES, None, &mut || {}).unwrap());
    for index in 1..=3 {
        append(&mut wal, &[entry(1, index, &[index as u8; 5000])]);
    }
    sync(&mut wal);
    let name = wal.medium().list().unwrap().remove(1);
    disk.put_file(&name, wal.medium().contents(&name).unwrap());
    let rejection = rejected(&disk);
    assert!(matches!(rejection.reason, Reason::HeaderMismatch { field: "member id", .. }), "{rejection}");
}

#[test]
fn a_commit_index_after_the_last_entry_is_rejected() {
    let mut wal = five_frames();
    let mut frame = wal.begin();
    frame.push_hard_state(&HardState { term: Term::new(1), vote: MemberId::new(0), commit: RaftIndex::new(6) });
    frame.finish().unwrap();
    sync(&mut wal);
    let rejection = rejected(&wal.medium().crash(&mut |_| 0));
    let expected = (RaftIndex::new(6), RaftIndex::new(5));
    assert!(
        matches!(rejection.reason, Reason::CommitPastEnd { commit, last } if (commit, last) == expected),
        "{rejection}"
    );
}

#[test]
fn a_rejected_log_is_not_changed() {
    let disk = five_frames().medium().crash(&mut |_| 0);
    let name = first_name(&disk);
    assert!(disk.flip_bit(&name, offset_of(2) + 60, 0));
    let before = (disk.list().unwrap(), disk.contents(&name));
    rejected(&disk);
    assert_eq!((disk.list().unwrap(), disk.contents(&name)), before);
}

#[test]
fn leftover_segments_are_removed_if_a_snapshot_has_their_entries() {
    let mut wal = Wal::create(MemoryMedium::new(), IDENTITY, options(SEGMENT_BYTES)).unwrap();
    let marker = SnapshotMarker { index: RaftIndex::new(4), term: Term::new(1) };
    for index in 1..=7 {
        wal.add_spare(prepare_spare(wal.medium(), SEGMENT_BYTES, None, &mut || {}).unwrap());
        append(&mut wal, &[entry(1, index, &[index as u8; 5000])]);
    }
    let mut frame = wal.begin();
    frame.push_snapshot_taken(marker);
    frame.finish().unwrap();
    sync(&mut wal);
    let disk = wal.medium().crash(&mut |_| 0);
    let names = disk.list().unwrap();
    // Each segment has two entries. The first two segments were retired, but the removal of the first one wasn't durable.
    disk.remove(&names[1]).unwrap();
    let rejection = rejected(&disk);
    assert!(matches!(rejection.reason, Reason::Gap { .. }), "{rejection}");
    assert!(disk.list().unwrap().contains(&names[0]), "nothing is removed");
    let snaps = MemoryMedium::new();
    publish_snapshot(&snaps, IDENTITY, marker);
    let recovered = recover(disk.clone(), &snaps, options(SEGMENT_BYTES)).unwrap();
    assert_eq!(recovered.entries.iter().map(|entry| entry.index.get()).collect::<Vec<_>>(), [5, 6, 7]);
    assert!(!disk.list().unwrap().contains(&names[0]));
}

#[test]
fn an_empty_directory_is_not_reported_as_damage() {
    let error = recover_memory(&MemoryMedium::new()).err().unwrap();
    assert!(matches!(error, WalkError::Empty(_)), "{error}");
}

const ENTRIES: u64 = 7;

fn data_of(index: u64) -> [u8; 5000] {
    [index as u8; 5000]
}

/// Seven synced entries in four segments, and a snapshot of the first four entries. With `needs_snapshot`, the segments with
/// these entries are removed.
fn long_lived(needs_snapshot: bool) -> (MemoryMedium, MemoryMedium) {
    let mut wal = Wal::create(MemoryMedium::new(), IDENTITY, options(SEGMENT_BYTES)).unwrap();
    for index in 1..=ENTRIES {
        while wal.spares_wanted() > 0 {
            wal.add_spare(prepare_spare(wal.medium(), SEGMENT_BYTES, None, &mut || {}).unwrap());
        }
        append(&mut wal, &[entry(1, index, &data_of(index))]);
        sync(&mut wal);
    }
    let marker = SnapshotMarker { index: RaftIndex::new(4), term: Term::new(1) };
    let snaps = MemoryMedium::new();
    publish_snapshot(&snaps, IDENTITY, marker);
    let mut frame = wal.begin();
    frame.push_snapshot_taken(marker);
    frame.finish().unwrap();
    sync(&mut wal);
    // A frame after the marker proves that the marker was synced.
    let mut frame = wal.begin();
    frame.push_hard_state(&HardState::default());
    frame.finish().unwrap();
    sync(&mut wal);
    if needs_snapshot {
        for retired in wal.retire(marker.index.next()) {
            discard(wal.medium(), &retired).unwrap();
        }
    }
    (wal.medium().crash(&mut |_| 1), snaps)
}

/// Damages a file. The arguments are its directory, its name, and the names of all files of its kind.
type Damage = fn(&MemoryMedium, &str, &[String]);

/// Kinds of damage that a crash can't cause.
fn damages() -> Vec<(&'static str, Damage)> {
    fn resize(disk: &MemoryMedium, name: &str, change: impl FnOnce(usize) -> usize) {
        let mut bytes = disk.contents(name).unwrap();
        bytes.resize(change(bytes.len()), 0);
        disk.put_file(name, bytes);
    }
    fn used(disk: &MemoryMedium, name: &str) -> usize {
        disk.contents(name).unwrap().iter().rposition(|byte| *byte != 0).unwrap() + 1
    }
    vec![
        ("missing", |disk, name, _| disk.remove(name).unwrap()),
        ("empty", |disk, name, _| resize(disk, name, |_| 0)),
        ("one byte", |disk, name, _| resize(disk, name, |_| 1)),
        ("only its header", |disk, name, _| resize(disk, name, |_| PAGE_BYTES as usize)),
        ("half of what is used", |disk, name, _| resize(disk, name, |_| used(disk, name) / 2)),
        ("half of what is used, in whole pages", |disk, name, _| {
            resize(disk, name, |_| used(disk, name) / 2 / PAGE_BYTES as usize * PAGE_BYTES as usize);
        }),
        ("a page too short", |disk, name, _| resize(disk, name, |bytes| bytes.saturating_sub(PAGE_BYTES as usize))),
        ("a page too long", |disk, name, _| resize(disk, name, |bytes| bytes + PAGE_BYTES as usize)),
        ("a byte too long", |disk, name, _| resize(disk, name, |bytes| bytes + 1)),
        ("all zeros", |disk, name, _| disk.put_file(name, vec![0; disk.contents(name).unwrap().len()])),
        ("replaced by the next file", |disk, name, others| {
            let next = others.iter().position(|other| other == name).unwrap() + 1;
            disk.put_file(name, disk.contents(&others[next % others.len()]).unwrap());
        }),
        ("swapped with the next file", |disk, name, others| {
            let next = &others[(others.iter().position(|other| other == name).unwrap() + 1) % others.len()];
            let (one, other) = (disk.contents(name).unwrap(), disk.contents(next).unwrap());
            disk.put_file(name, other);
            disk.put_file(next, one);
        }),
        ("renamed to a later number", |disk, name, _| {
            disk.rename(name, &name.replacen("000000000000000", "000000000000001", 1)).unwrap();
        }),
        ("renamed to a backup", |disk, name, _| disk.rename(name, &format!("{name}~")).unwrap()),
        ("copied to the next number", |disk, name, _| {
            let number = name.as_bytes()[15] + 1;
            disk.put_file(
                &format!("{}{}{}", &name[..15], char::from(number), &name[16..]),
                disk.contents(name).unwrap(),
            );
        }),
        ("zeros in the middle", |disk, name, _| {
            let (mut bytes, middle) = (disk.contents(name).unwrap(), used(disk, name) / 2);
            bytes[middle - 50..middle + 50].fill(0);
            disk.put_file(name, bytes);
        }),
    ]
}

#[test]
fn damaged_files_are_rejected_or_not_needed() {
    for needs_snapshot in [false, true] {
        let (disk, snaps) = long_lived(needs_snapshot);
        let of_kind = |medium: &MemoryMedium, suffix: &str| -> Vec<String> {
            medium.list().unwrap().into_iter().filter(|name| name.ends_with(suffix)).collect()
        };
        let (segments, snapshots) = (of_kind(&disk, ".wal"), of_kind(&snaps, ".snap"));
        assert_eq!((segments.len(), snapshots.len()), (if needs_snapshot { 2 } else { 4 }, 1));
        let files = segments.iter().map(|name| (name, true)).chain(snapshots.iter().map(|name| (name, false)));
        for (name, is_segment) in files {
            for (what, damage) in damages() {
                let (disk, snaps) = (disk.crash(&mut |_| 1), snaps.crash(&mut |_| 1));
                let (medium, others) = if is_segment { (&disk, &segments) } else { (&snaps, &snapshots) };
                damage(medium, name, others);
                check_salvage(&disk, &snaps, &format!("{name}: {what}"));
                match recover(disk.clone(), &snaps, options(SEGMENT_BYTES)) {
                    Err(WalkError::Refused(rejection)) => {
                        assert!(rejection.remedy.contains("remove nothing"), "{rejection}")
                    }
                    Err(other) => panic!("{name}: {what}: {other}"),
                    Ok(found) => {
                        let base = found.snapshot.map_or(0, |(meta, _)| meta.marker.index.get());
                        let after: Vec<_> =
                            (base + 1..=ENTRIES).map(|index| entry(1, index, &data_of(index))).collect();
                        assert_eq!(found.entries, after, "{name}: {what}: acknowledged entries are missing");
                    }
                }
            }
        }
    }
}

/// Checks that the salvaged data is a state that the log had.
fn check_salvage(disk: &MemoryMedium, snaps: &MemoryMedium, what: &str) {
    let saved = salvage(disk, snaps).unwrap_or_else(|error| panic!("{what}: {error}"));
    let base = saved.contents.snapshot.as_ref().map_or(0, |(meta, _)| meta.marker.index.get());
    let after: Vec<_> = (base + 1..=saved.last().get()).map(|index| entry(1, index, &data_of(index))).collect();
    assert_eq!(saved.contents.entries, after, "{what}");
    assert_eq!(saved.contents.identity, IDENTITY, "{what}");
    assert!(saved.last() <= saved.known_last, "{what}");
}

#[test]
fn salvage_finds_the_longest_state() {
    let of = |damaged: usize, needs_snapshot: bool| {
        let (disk, snaps) = long_lived(needs_snapshot);
        let name = disk.list().unwrap().remove(damaged);
        // In the first frame of the segment.
        assert!(disk.flip_bit(&name, PAGE_BYTES + 200, 1));
        let saved = salvage(&disk, &snaps).unwrap();
        (saved.last().get(), saved.known_last.get(), saved.contents.snapshot.is_some())
    };
    assert_eq!(of(0, false), (7, 7, true), "the snapshot has the damaged entry");
    assert_eq!(of(2, false), (4, 7, true), "entry 5 is damaged, and entries 6 and 7 depend on it");
    assert_eq!(of(3, false), (6, 7, true), "later frames prove that entry 7 existed");
    assert_eq!(of(0, true), (4, 7, true));
    // A damaged frame replaces entries. The frames after it must not be combined with the replaced entries.
    let mut wal = Wal::create(MemoryMedium::new(), IDENTITY, options(SEGMENT_BYTES)).unwrap();
    for frame in [vec![entry(1, 1, b"a"), entry(1, 2, b"old"), entry(1, 3, b"old")], vec![entry(2, 2, b"new")]] {
        append(&mut wal, &frame);
        sync(&mut wal);
    }
    append(&mut wal, &[entry(2, 3, b"new")]);
    sync(&mut wal);
    let disk = wal.medium().crash(&mut |_| 1);
    let lost = PAGE_BYTES + (56 + 3 * 28 + 1 + 3 + 3_u64).next_multiple_of(8);
    assert!(disk.flip_bit(&first_name(&disk), lost + 60, 0));
    let saved = salvage(&disk, &MemoryMedium::new()).unwrap();
    let terms: Vec<u64> = saved.contents.entries.iter().map(|entry| entry.term.get()).collect();
    assert!(terms == [1, 1, 1] && saved.last() == RaftIndex::new(3), "{terms:?}");
}

#[test]
fn a_log_without_a_marker_of_the_newest_segment_is_recovered() {
    let (disk, snaps) = long_lived(false);
    let note = disk.list().unwrap().into_iter().find(|name| name.starts_with("newest-")).unwrap();
    disk.remove(&note).unwrap();
    let recovered = recover(disk.clone(), &snaps, options(SEGMENT_BYTES)).unwrap();
    assert_eq!(recovered.entries.len(), 3);
    assert!(disk.list().unwrap().contains(&note), "recovery creates the marker");
}

#[test]
fn a_failed_read_of_a_segment_is_no_damage() {
    for (segment, offset) in [(0, 0), (0, PAGE_BYTES), (3, 0), (3, PAGE_BYTES)] {
        let (disk, snaps) = long_lived(false);
        let name = disk.list().unwrap().remove(segment);
        assert!(disk.fail_reads(&name, offset..offset + 1));

        let Err(WalkError::Refused(rejection)) = recover(disk, &snaps, options(SEGMENT_BYTES)) else {
            panic!("{name}")
        };
        assert!(!rejection.reason.is_damage() && rejection.remedy.contains("try again"), "{rejection}");
    }
}

#[test]
fn a_failed_read_of_a_snapshot_ends_the_recovery_and_is_no_damage() {
    for needs_snapshot in [false, true] {
        for errno in [Errno::NOMEM, Errno::IO, Errno::MFILE, Errno::STALE, Errno::TIMEDOUT, Errno::PERM] {
            let (disk, snaps) = long_lived(needs_snapshot);
            let mut read = |name: &str| {
                Err(SnapshotError { file: name.to_owned(), offset: 0, fault: io::Error::from(errno).into() })
            };

            let result = recover_reading(disk, &snaps, options(SEGMENT_BYTES), &mut read);
            let Err(WalkError::Refused(rejection)) = result else { panic!("{errno}: the snapshot is passed over") };
            assert!(!rejection.reason.is_damage() && rejection.file.ends_with(".snap"), "{rejection}");
        }
    }
}

#[test]
fn a_snapshot_keeps_its_chance_if_its_name_cannot_be_restored() {
    let (disk, snaps) = long_lived(true);
    let (name, broken) = (first_name(&snaps), format!("{}.broken", first_name(&snaps)));
    snaps.rename(&name, &broken).unwrap();
    assert!(snaps.fail_reads(&broken, 0..u64::MAX));

    let error = recover(disk, &snaps, options(SEGMENT_BYTES)).err().unwrap();
    assert!(matches!(error, WalkError::Io { .. }), "{error}");
}

#[test]
fn the_path_of_a_snapshot_does_not_decide_whether_it_is_damaged() {
    let (disk, snaps) = long_lived(true);
    let file = "written by a newer version of ringd/1.snap";
    let mut read = |_: &str| Err(SnapshotError { file: file.to_owned(), offset: 0, fault: SnapshotFault::Magic });

    let result = recover_reading(disk, &snaps, options(SEGMENT_BYTES), &mut read);
    assert!(matches!(result, Err(WalkError::Refused(rejection)) if rejection.reason.is_damage()));
}
