//! Damage in entries that a snapshot covers: what recovery and readers skip, and what they still refuse.

use std::ops::Range;

use ringd_storage::ids::{MemberId, RaftIndex, Term};
use ringd_storage::io::damage::{Damage, DamageList};
use ringd_storage::io::medium::Medium as _;
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::log::format::{HardState, PAGE_BYTES, SnapshotMarker};
use ringd_storage::log::frames::Frames;
use ringd_storage::log::log_reader::LogReader;
use ringd_storage::log::prepare::{discard, prepare_spare};
use ringd_storage::log::record::{Entry, Record};
use ringd_storage::log::recover::{Recovered, contents, inspect_listing, recover};
use ringd_storage::log::wal::{FrameBuilder, Wal};
use ringd_storage::log::walk::WalkError;

use crate::common::{IDENTITY, SEGMENT_BYTES, append, entry, options, publish_snapshot, sync};

/// The last entry of the snapshot in [`long_log`], and of that log.
const COVERED: u64 = 58;
const LAST: u64 = 64;

fn marker(index: u64) -> SnapshotMarker {
    SnapshotMarker { index: RaftIndex::new(index), term: Term::new(1) }
}

fn hard_state(term: u64, vote: u64, commit: u64) -> HardState {
    HardState { term: Term::new(term), vote: MemberId::new(vote), commit: RaftIndex::new(commit) }
}

fn numbered(index: u64) -> Entry {
    entry(1, index, &[index as u8; 600])
}

struct Log {
    wal: Wal<MemoryMedium>,
    snaps: MemoryMedium,
}

impl Log {
    fn new() -> Self {
        let wal = Wal::create(MemoryMedium::new(), IDENTITY, options(SEGMENT_BYTES)).unwrap();
        Self { wal, snaps: MemoryMedium::new() }
    }

    fn write(&mut self, fill: impl FnOnce(&mut FrameBuilder<'_, MemoryMedium>)) {
        if self.wal.spares_wanted() > 0 {
            self.wal.add_spare(prepare_spare(self.wal.medium(), SEGMENT_BYTES, None, &mut || {}).unwrap());
        }
        let mut frame = self.wal.begin();
        fill(&mut frame);
        frame.finish().unwrap();
        sync(&mut self.wal);
    }

    fn commit(&mut self, index: u64, vote: u64) {
        self.write(|frame| {
            frame.push_entry(&numbered(index).as_ref());
            frame.push_hard_state(&hard_state(1, vote, index));
        });
    }

    fn take_snapshot(&mut self, index: u64) {
        publish_snapshot(&self.snaps, IDENTITY, marker(index));
        self.write(|frame| frame.push_snapshot_taken(marker(index)));
    }

    /// The segment and the bytes of each frame.
    fn frames(&self) -> Vec<(String, Range<u64>)> {
        let of_segment = |name: String| {
            let frames = Frames::open(self.wal.medium(), &name).unwrap().map(Result::unwrap);
            frames.map(move |frame| (name.clone(), frame.offset..frame.end()))
        };
        segments(self.wal.medium()).into_iter().flat_map(of_segment).collect()
    }

    fn copy(&self) -> MemoryMedium {
        self.wal.medium().crash(&mut |_| 1)
    }

    /// A copy with a wrong bit in each of these frames, which are counted from 1.
    fn damaged(&self, numbers: &[u64]) -> MemoryMedium {
        let (disk, frames) = (self.copy(), self.frames());
        for (name, bytes) in numbers.iter().map(|number| &frames[*number as usize - 1]) {
            assert!(disk.flip_bit(name, bytes.start + 60, 0));
        }
        disk
    }

    fn recover(&self, disk: &MemoryMedium) -> Result<Recovered<MemoryMedium>, WalkError> {
        recover(disk.clone(), &self.snaps, options(SEGMENT_BYTES))
    }

    fn is_damage(&self, disk: &MemoryMedium) -> bool {
        matches!(self.recover(disk), Err(WalkError::Refused(rejection)) if rejection.reason.is_damage())
    }

    /// Checks a copy of [`long_log`], and returns the damage in it.
    fn assert_nothing_is_lost(&self, disk: &MemoryMedium, what: &str) -> Vec<Damage> {
        let files = || segments(disk).into_iter().map(|name| (disk.contents(&name), name)).collect::<Vec<_>>();
        let (before, needed) = (files(), (COVERED + 1..=LAST).map(numbered).collect::<Vec<_>>());

        let found = self.recover(disk).unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!((&found.entries, found.hard_state), (&needed, hard_state(1, 0, LAST)), "{what}");
        assert!(!found.must_catch_up && found.wal.segments() == before.len() && files() == before, "{what}");
        assert_eq!(contents(disk, &self.snaps).unwrap().entries, needed, "{what}");

        for covered in [0, COVERED] {
            let (mut reader, mut last) = (bridging(disk, covered).unwrap(), covered);
            let mut follow = |record: Record<'_>| match record {
                Record::Entry(entry) if entry.index.get() > last => {
                    last += 1;
                    assert_eq!(entry.index.get(), last, "{what}: a gap without a snapshot");
                }
                Record::SnapshotMarker { marker, replaces_log: true } => last = marker.index.get(),
                _ => {}
            };
            while reader.read_frame(&mut follow).unwrap().is_more() {}
            assert_eq!(last, LAST, "{what}");
        }

        let skipped = DamageList::default();
        inspect_listing(disk, &self.snaps, &skipped).unwrap();
        skipped.take()
    }
}

fn segments(disk: &MemoryMedium) -> Vec<String> {
    disk.list().unwrap().into_iter().filter(|name| name.ends_with(".wal")).collect()
}

fn bridging(disk: &MemoryMedium, covered: u64) -> Result<LogReader<MemoryMedium>, WalkError> {
    LogReader::open_bridging(disk.clone(), RaftIndex::new(covered), vec![marker(COVERED)])
}

/// Four segments with a frame for each entry, and then the marker. The newest segment has covered entries, too.
fn long_log() -> Log {
    let mut log = Log::new();
    (1..=LAST).for_each(|index| log.commit(index, 0));
    log.take_snapshot(COVERED);

    let frames = log.frames();
    assert!(log.wal.segments() == 4 && frames[COVERED as usize - 2].0 == frames[LAST as usize].0);
    log
}

#[test]
fn a_wrong_byte_in_any_part_of_a_frame_only_matters_if_its_entry_is_needed() {
    let log = long_log();
    for (index, (name, bytes)) in (1..=LAST).zip(log.frames()) {
        // Each field of the header, the header of a record, the data, and the end.
        for offset in [0, 4, 7, 8, 16, 24, 32, 40, 48, 52, 56, 300, bytes.end - bytes.start - 1] {
            let (disk, what) = (log.copy(), format!("entry {index}, byte {offset}"));
            assert!(disk.flip_bit(&name, bytes.start + offset, 1));
            if index > COVERED {
                assert!(log.is_damage(&disk), "{what}");
                continue;
            }

            let [found] = &log.assert_nothing_is_lost(&disk, &what)[..] else { panic!("{what}") };
            assert_eq!((&found.file, found.offset), (&disk.path_of(&name), bytes.start), "{what}");
        }
    }
}

#[test]
fn zeroed_sectors_and_pages_only_matter_in_needed_entries_and_their_header() {
    let log = long_log();
    let (tail, needed) = log.frames().remove(COVERED as usize);
    for (name, bytes) in segments(&log.copy()).iter().flat_map(|name| [(name, 512), (name, PAGE_BYTES)]) {
        for at in (0..SEGMENT_BYTES).step_by(bytes as usize) {
            let (disk, what) = (log.copy(), format!("{bytes} bytes at {at} of {name}"));
            let mut content = disk.contents(name).unwrap();
            content[at as usize..][..bytes as usize].fill(0);
            let is_changed = disk.contents(name).unwrap() != content;
            disk.put_file(name, content);

            if !is_changed || *name != tail || at >= PAGE_BYTES && at + bytes <= needed.start {
                assert_eq!(log.assert_nothing_is_lost(&disk, &what).len(), usize::from(is_changed), "{what}");
            } else {
                assert!(log.is_damage(&disk) || log.recover(&disk).unwrap().must_catch_up, "{what}");
            }
        }
    }
}

#[test]
fn several_holes_and_whole_segments_are_skipped() {
    let log = long_log();
    assert_eq!(log.assert_nothing_is_lost(&log.damaged(&[1, 3, 20, 21, COVERED]), "frames").len(), 4);
    assert!(log.is_damage(&log.damaged(&[3, COVERED + 2])));

    for bytes in [0, 100, 2 * PAGE_BYTES as usize] {
        let disk = log.damaged(&[COVERED]);
        for name in &segments(&disk)[..2] {
            disk.put_file(name, disk.contents(name).unwrap()[..bytes].to_vec());
        }
        assert_eq!(log.assert_nothing_is_lost(&disk, &format!("{bytes} bytes")).len(), 3);
    }
}

#[test]
fn a_log_with_holes_is_continued_and_retired() {
    let log = long_log();
    let disk = log.damaged(&[COVERED]);
    assert!(disk.flip_bit(&segments(&disk)[1], 50, 0));
    let mut wal = log.recover(&disk).unwrap().wal;

    // Followers that need an entry before the hole get a snapshot.
    let read = |index| wal.read_entries(RaftIndex::new(index), RaftIndex::new(LAST));
    assert!(read(COVERED - 1).is_none() && wal.first_entry().get() == COVERED + 1);
    assert_eq!(read(COVERED + 1).unwrap().run(|entry| entry.index.get()).unwrap().last(), Some(&LAST));

    append(&mut wal, &[numbered(LAST + 1)]);
    sync(&mut wal);
    assert_eq!(log.recover(&disk.crash(&mut |_| 1)).unwrap().entries.last(), Some(&numbered(LAST + 1)));

    assert_eq!(wal.retire(RaftIndex::new(2)).len(), 0);
    wal.retire(marker(COVERED).index.next()).iter().for_each(|retired| discard(&disk, retired).unwrap());
    assert_eq!(segments(&disk).len(), 1);
    assert_eq!(log.recover(&disk.crash(&mut |_| 1)).unwrap().entries.last(), Some(&numbered(LAST + 1)));
}

#[test]
fn a_hole_without_an_intact_snapshot_is_damage() {
    let log = long_log();
    assert!(log.snaps.flip_bit(&log.snaps.list().unwrap()[0], 3, 0));
    assert!(log.is_damage(&log.damaged(&[3])));

    let mut reader = bridging(&log.damaged(&[COVERED + 1]), COVERED).unwrap();
    let error = (0..LAST).find_map(|_| reader.read_frame(&mut |_| {}).err());
    assert!(matches!(error, Some(WalkError::Refused(_))), "{error:?}");
}

#[test]
fn a_hole_may_not_hide_a_term_or_a_vote() {
    // The vote before the hole, the hard state in it, and whether the frames around the hole prove its term and vote.
    for (vote, hidden, is_certain) in
        [(7, hard_state(1, 7, 2), true), (0, hard_state(1, 7, 2), false), (7, hard_state(2, 8, 2), false)]
    {
        let mut log = Log::new();
        log.commit(1, vote);
        log.write(|frame| {
            frame.push_entry(&numbered(2).as_ref());
            frame.push_hard_state(&hidden);
        });
        log.take_snapshot(2);

        let disk = log.damaged(&[2]);
        assert_eq!(log.is_damage(&disk), !is_certain, "{hidden:?}");
        assert_eq!(log.recover(&disk).ok().map(|found| found.hard_state), is_certain.then_some(hidden));

        // The header of a later segment has the hard state, too.
        log.write(|frame| frame.push_entry(&entry(hidden.term.get(), 3, &[0; 12_000]).as_ref()));
        assert_eq!((log.wal.segments(), log.recover(&log.damaged(&[2])).unwrap().hard_state), (2, hidden));
    }
}

#[test]
fn a_snapshot_whose_marker_is_in_the_hole_is_used_if_the_log_commits_it() {
    let mut log = Log::new();
    (1..=2).for_each(|index| log.commit(index, 7));
    log.take_snapshot(2);
    log.commit(3, 7);
    let found = log.recover(&log.damaged(&[2, 3])).unwrap();
    assert_eq!((found.snapshot.unwrap().0.marker, found.entries), (marker(2), vec![numbered(3)]));

    // A snapshot of the leader was stored but not installed, and the log has other entries.
    let mut log = Log::new();
    log.commit(1, 7);
    log.write(|frame| frame.push_entry(&numbered(2).as_ref()));
    log.write(|frame| frame.push_hard_state(&hard_state(2, 0, 1)));
    publish_snapshot(&log.snaps, IDENTITY, SnapshotMarker { term: Term::new(2), ..marker(2) });
    assert!(log.is_damage(&log.damaged(&[2])));
}

#[test]
fn entries_that_a_hole_has_replaced_do_not_return() {
    let mut log = Log::new();
    log.commit(1, 7);
    log.write(|frame| (2..=4).for_each(|index| frame.push_entry(&numbered(index).as_ref())));
    log.write(|frame| frame.push_entry(&entry(2, 2, b"new").as_ref()));
    log.write(|frame| frame.push_hard_state(&hard_state(2, 0, 2)));
    let covered = SnapshotMarker { term: Term::new(2), ..marker(2) };
    publish_snapshot(&log.snaps, IDENTITY, covered);
    log.write(|frame| frame.push_snapshot_taken(covered));

    let found = log.recover(&log.damaged(&[3])).unwrap();
    assert_eq!((found.entries, found.wal.last_raft_index()), (Vec::new(), covered.index));
}
