//! Tests of the log manager on a small disk in memory. The state consists of items of a fixed size.

use std::time::Duration;

use ringd_storage::dir::usage::Usage;
use ringd_storage::ids::{ClusterId, EtcdIndex, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::io::medium::Medium as _;
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::log::format::{Identity, SnapshotMarker};
use ringd_storage::log::prepare::PACE_BYTES;
use ringd_storage::log::recover::recover;
use ringd_storage::log::wal::{Wal, WalOptions};
use ringd_storage::snapshot::{
    Publish, Removal, SnapshotMeta, SnapshotReader, SnapshotWriter, push_item, push_removal, snapshot_name,
};

use super::log_manager::{
    Admission, DiskNotice, EntrySpace, ForwardedProposals, LogManager, PlanNotice, SizeChange, SnapshotOrigin,
    WriteRejection,
};
use super::retention::{KeepPolicy, SnapshotRetention};
use crate::event::SnapshotLimit;
use crate::input::Input;
use crate::raft::entries::{ChangeAction, Entry, change_entry, first_append};
use crate::raft::message::{MessageType, PeerMessage};
use crate::raft::replica::followers::FollowerPosition;

mod history;

const SEGMENT_BYTES: u64 = 256 << 10;
/// The size of an item in the state.
const ITEM_BYTES: usize = 5000;
const TERM: Term = Term::new(1);
const IDENTITY: Identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(1) };

struct LogHarness {
    wal: MemoryMedium,
    snapshots: MemoryMedium,
    log: LogManager<MemoryMedium>,
    last: RaftIndex,
    now: UnixNanos,
    state_bytes: usize,
    /// Whether the last snapshot has failed. No further ones are created in this case.
    has_failed: bool,
    /// The newest snapshot and its number of items.
    base: Option<(SnapshotMarker, usize)>,
    /// The size of the writes since the newest snapshot. They change the items one after the other.
    changed_bytes: usize,
    merges: usize,
    /// Approximate number of zeros written into new segments.
    filled_bytes: u64,
    notices: Vec<DiskNotice>,
}

impl LogHarness {
    fn new(disk_bytes: Option<u64>) -> Self {
        let (wal, snapshots) = (MemoryMedium::new(), MemoryMedium::new());
        let options = WalOptions { segment_bytes: SEGMENT_BYTES, ..WalOptions::default() };
        snapshots.share_disk(&wal);
        wal.set_capacity(disk_bytes);
        let log = Wal::create(wal.clone(), IDENTITY, options).expect("the disk has space");
        let usage = Usage::measure(&wal, &snapshots).unwrap();
        let log = LogManager::new(log, (snapshots.clone(), KeepPolicy { snapshots: 2, layers: 10 }), None, usage);
        Self {
            wal,
            snapshots,
            log,
            last: RaftIndex::ZERO,
            now: UnixNanos::ZERO,
            state_bytes: 0,
            has_failed: false,
            base: None,
            changed_bytes: 0,
            merges: 0,
            filled_bytes: 0,
            notices: Vec::new(),
        }
    }

    /// Runs all jobs, but no merge.
    fn run_jobs(&mut self) {
        while let Some(job) = self.log.next_job() {
            let _ = self.log.finish(job.run(&mut || {}));
        }
    }

    /// Runs all jobs and merges.
    fn work(&mut self) {
        while self.log.has_job() || self.log.has_merge() {
            if let Some(name) = self.log.next_merge() {
                let layers = SnapshotReader::open(&self.snapshots, &name).expect("the snapshot is readable");
                let merged = Publish::merging(self.snapshots.clone(), &layers).run(&mut || {}, &mut |_| {});
                self.merges += usize::from(merged.is_ok());
                self.log.merge_ended(merged.is_ok());
            }
            let Some(job) = self.log.next_job() else { break };
            let result = job.run(&mut || self.filled_bytes += PACE_BYTES);
            let _ = self.log.finish(result);
        }
    }

    /// Whether a snapshot is needed to free space, and which snapshots fit.
    fn room(&self) -> (bool, SnapshotLimit) {
        let Input::DiskSpace { needs_snapshot, snapshot_limit, .. } = self.log.disk_space() else {
            panic!("another input")
        };
        (needs_snapshot, snapshot_limit)
    }

    /// Runs a turn that appends and syncs an entry of this size, if any.
    fn turn(&mut self, bytes: Option<usize>) {
        let (needs_snapshot, snapshot_limit) = self.room();
        let fits = match snapshot_limit {
            SnapshotLimit::NoSnapshot => false,
            SnapshotLimit::IncrementalOnly => self.base.is_some(),
            SnapshotLimit::Any | SnapshotLimit::FullOnly => true,
        };
        let needs_snapshot = needs_snapshot && !self.has_failed && fits;
        if needs_snapshot {
            self.log.snapshot_begins();
        }
        self.changed_bytes += bytes.unwrap_or_default();
        let entries = bytes.map(|bytes| {
            self.last = self.last.next();
            change_entry(self.last, TERM, MemberId::new(1), ChangeAction::Voter, vec![7; bytes])
        });
        self.log.append(&first_append(entries.into_iter().collect(), TERM, self.last)).expect("the log has space");
        if let Some((ticket, _)) = self.log.begin_sync().unwrap() {
            ticket.run().unwrap();
            self.log.finish_sync(ticket);
        }
        let _ = self.log.end_turn(0, self.state_bytes as u64, self.last);
        if needs_snapshot {
            self.save();
        }
        self.notices.append(&mut self.log.take_notices());
    }

    /// Writes a snapshot, which is incremental if possible.
    fn save(&mut self) {
        let base = self.base.filter(|_| self.room().1 != SnapshotLimit::FullOnly);
        let marker = SnapshotMarker { index: self.last, term: TERM };
        let meta = SnapshotMeta {
            identity: IDENTITY,
            marker,
            etcd_index: EtcdIndex::new(1),
            voters: vec![MemberId::new(1)],
            learners: Vec::new(),
            items: 0,
            base: base.map(|(marker, _)| marker),
            created: self.now,
        };
        let (mut writer, mut chunk) = (SnapshotWriter::new(meta), Vec::new());
        let items = self.state_bytes.div_ceil(ITEM_BYTES);
        let known = base.map_or(0, |(_, items)| items);
        let changed = self.changed_bytes.div_ceil(ITEM_BYTES);
        for item in (0..items).filter(|item| *item < changed || *item >= known) {
            let bytes = ITEM_BYTES.min(self.state_bytes - item * ITEM_BYTES);
            push_item(&mut chunk, &[&(item as u64).to_be_bytes()], |out| out.resize(out.len() + bytes, 7));
        }
        (items..known).for_each(|item| push_removal(&mut chunk, &[&(item as u64).to_be_bytes()], Removal::Key));
        writer.push_chunk(chunk);
        if writer.publish(self.snapshots.clone(), &mut || {}).is_ok() {
            self.log.append_snapshot_marker(marker).expect("the log has space for a marker");
            self.log.snapshot_stored(marker);
            self.base = Some((marker, items));
            self.changed_bytes = 0;
        } else {
            self.log.snapshot_failed();
            self.has_failed = true;
        }
    }

    /// Writes like a client, and waits for space if necessary. Returns false if the write is rejected.
    fn write(&mut self, bytes: usize, effect: SizeChange) -> bool {
        for _ in 0..20 {
            match self.log.admit(bytes, || effect) {
                Admission::Yes => {
                    self.turn(Some(bytes));
                    return true;
                }
                Admission::Refused(_) => return false,
                Admission::Later => {
                    self.work();
                    self.turn(None);
                }
            }
        }
        panic!("the write waits forever");
    }

    /// Appends entries from the leader until one is rejected. Returns the number of accepted entries.
    fn append_until_rejected(&mut self, bytes: usize) -> u64 {
        let mut accepted = 0;
        while self.log.admit_entries(bytes as u64 + 64, false) {
            self.turn(Some(bytes));
            accepted += 1;
        }
        accepted
    }
}

#[test]
fn the_segment_after_a_small_first_one_is_small_too() {
    const MIB: u64 = 1 << 20;
    let mut member = with_first_segment(4 * MIB);

    assert_eq!(member.log.admit(10 << 20, || SizeChange::Grows), Admission::Later);
    member.work();
    assert_eq!(member.filled_bytes, 16 * MIB);
    assert_eq!(member.log.admit(10 << 20, || SizeChange::Grows), Admission::Yes);

    member.turn(Some(10 << 20));
    member.work();
    assert_eq!(member.filled_bytes, (16 + 64) * MIB, "the next one has the usual size");
}

/// A new snapshot could take the space that the merge needs, and the disk would remain full.
#[test]
fn on_a_small_disk_no_snapshot_starts_during_a_merge() {
    let mut member = LogHarness::new(None);
    member.state_bytes = 50_000;
    let name = loop {
        assert!(member.write(20_000, SizeChange::Unchanged));
        member.save();
        member.run_jobs();
        if let Some(name) = member.log.next_merge() {
            break name;
        }
    };
    assert_eq!(member.room().1, SnapshotLimit::Any, "there is room for any snapshot");
    member.wal.set_capacity(Some(member.wal.used_bytes() + 60_000));
    member.log.retry_allocation();
    member.run_jobs();
    assert_eq!(member.room().1, SnapshotLimit::NoSnapshot);
    let layers = SnapshotReader::open(&member.snapshots, &name).expect("the snapshot is readable");
    Publish::merging(member.snapshots.clone(), &layers).run(&mut || {}, &mut |_| {}).expect("the disk has space");
    member.log.merge_ended(true);
    assert_ne!(member.room().1, SnapshotLimit::NoSnapshot);
}

#[test]
fn on_a_small_disk_no_merge_starts_during_a_snapshot() {
    let mut member = LogHarness::new(None);
    member.state_bytes = 50_000;
    while !member.log.has_merge() {
        assert!(member.write(20_000, SizeChange::Unchanged));
        member.save();
        member.run_jobs();
    }
    member.log.snapshot_begins();
    assert!(member.log.has_merge(), "there is room for both");

    member.wal.set_capacity(Some(member.wal.used_bytes() + 60_000));
    member.log.retry_allocation();
    member.run_jobs();
    assert_eq!(member.log.next_merge(), None);

    member.log.snapshot_failed();
    assert_eq!(member.room().1, SnapshotLimit::NoSnapshot, "the merge is next");
    assert!(member.log.next_merge().is_some());
}

/// Each power failure during a snapshot may leave a file without a marker.
#[test]
fn snapshots_without_a_marker_in_the_log_are_deleted() {
    let mut member = LogHarness::new(None);
    member.turn(Some(1000));
    member.save();
    member.work();
    let left = SnapshotMarker { index: RaftIndex::new(2), term: TERM };
    member.snapshots.create(&snapshot_name(left)).unwrap();
    (0..3).for_each(|_| member.turn(Some(1000)));
    member.log.snapshot_begins();
    member.log.snapshot_failed();
    member.work();
    assert!(member.snapshots.contents(&snapshot_name(left)).is_none());
    let policy = KeepPolicy { snapshots: 2, layers: 10 };
    assert!(SnapshotRetention::new(policy, Some(left)).is_due(), "a start looks for such files");
}

#[test]
fn a_disk_with_few_segments_never_rejects_overwrites() {
    for segments in [4, 5, 8, 20] {
        let mut member = LogHarness::new(Some(segments * SEGMENT_BYTES));
        member.state_bytes = 50_000;
        for number in 0..2000 {
            assert!(member.write(20_000, SizeChange::Unchanged), "{segments} segments: write {number} is refused");
        }
        assert_eq!(member.notices, [], "{segments} segments");
    }
}

#[test]
fn the_largest_permitted_state_can_always_be_overwritten() {
    for segments in [6, 8, 10, 20] {
        let mut member = LogHarness::new(Some(segments * SEGMENT_BYTES));
        member.state_bytes = (segments as usize - 2) * SEGMENT_BYTES as usize / 3 - 20_000;
        for number in 0..2000 {
            assert!(member.write(20_000, SizeChange::Unchanged), "{segments} segments: write {number} is refused");
        }
        assert_eq!(member.notices, [], "{segments} segments");
    }
}

#[test]
fn obsolete_segments_are_reused() {
    let mut member = LogHarness::new(None);
    member.state_bytes = 50_000;
    for _ in 0..100 {
        // Fills four segments.
        assert!((0..50).all(|_| member.write(20_000, SizeChange::Unchanged)));
        member.log.snapshot_begins();
        member.save();
        member.turn(None);
        member.work();
    }
    assert!(member.filled_bytes < 50 * SEGMENT_BYTES, "{}", member.filled_bytes);
    let left = Usage::measure(&member.wal, &member.snapshots).unwrap();
    assert!(left.log <= 12 * SEGMENT_BYTES, "{left:?}");
}

#[test]
fn layers_are_merged_when_most_of_their_data_is_outdated() {
    let mut member = LogHarness::new(None);
    member.state_bytes = 300_000;
    let (mut most, mut written) = (0, 0);
    for _ in 0..100 {
        assert!((0..10).all(|_| member.write(30_000, SizeChange::Unchanged)));
        member.log.snapshot_begins();
        member.save();
        written += member.state_bytes as u64;
        most = most.max(Usage::measure(&member.wal, &member.snapshots).unwrap().snapshots);
        member.work();
    }
    let live = member.state_bytes as u64;
    assert!(most <= 4 * live + SEGMENT_BYTES + 10_000, "{most}");
    assert!(member.merges > 20 && member.merges as u64 * live <= written / 2, "{}", member.merges);
    let newest = snapshot_name(member.base.unwrap().0);
    assert_eq!(SnapshotReader::open(&member.snapshots, &newest).unwrap().meta().marker.index, member.last);
}

#[test]
fn nothing_is_deleted_while_a_layer_of_the_newest_snapshot_is_missing() {
    let mut member = LogHarness::new(None);
    member.state_bytes = 3_000_000;
    let save = |member: &mut LogHarness| {
        assert!((0..10).all(|_| member.write(30_000, SizeChange::Unchanged)));
        member.log.snapshot_begins();
        member.save();
        member.run_jobs();
        member.base.unwrap().0
    };
    let whole = save(&mut member);
    save(&mut member);
    assert!(!member.log.take_lost_layer());

    member.snapshots.remove(&snapshot_name(whole)).unwrap();
    let first_entry = member.log.wal().first_entry();
    for _ in 0..3 {
        save(&mut member);
        assert_eq!((member.log.take_lost_layer(), member.log.wal().first_entry()), (true, first_entry));
    }

    member.base = None;
    save(&mut member);
    assert!(!member.log.take_lost_layer() && member.log.wal().first_entry() > first_entry);
}

#[test]
fn the_number_of_small_layers_is_limited() {
    let mut member = LogHarness::new(None);
    member.state_bytes = 10;
    for _ in 0..100 {
        assert!(member.write(100, SizeChange::Unchanged));
        member.log.snapshot_begins();
        member.save();
        member.work();
        assert!(member.snapshots.list().unwrap().len() <= 12);
    }
    assert!((8..=10).contains(&member.merges), "{}", member.merges);
}

#[test]
fn a_disk_filled_by_others_accepts_deletions_and_recovers() {
    let mut member = LogHarness::new(None);
    member.state_bytes = 300_000;
    member.work();
    // The disk has no free space, so a snapshot of the state doesn't fit.
    member.wal.set_capacity(Some(0));
    let accepted = (0..1000).take_while(|_| member.write(20_000, SizeChange::Unchanged)).count();
    assert!((15..30).contains(&accepted), "{accepted} writes fit into the existing segments");
    assert_eq!(
        member.notices.iter().filter(|notice| matches!(notice, DiskNotice::NoSpace(_))).count(),
        1,
        "{:?}",
        member.notices
    );
    assert!(member.log.is_full() && member.log.lacks_room());
    while member.write(100, SizeChange::Unchanged) {}
    assert!((0..50).all(|_| member.write(10, SizeChange::Shrinks)), "deletions are accepted");
    // The state is small now, and there is a little free space.
    (member.state_bytes, member.has_failed) = (1000, false);
    assert!(member.write(10, SizeChange::Shrinks), "another deletion");
    member.wal.set_capacity(Some(member.wal.used_bytes() + 10_000));
    member.log.retry_allocation();
    member.work();
    member.turn(None);
    member.work();
    assert!(!member.log.is_full());
    assert!((0..1000).all(|_| member.write(20_000, SizeChange::Grows)), "segments are reused");
    assert_eq!(
        member.notices.iter().filter(|notice| matches!(notice, DiskNotice::NoSpace(_))).count(),
        1,
        "{:?}",
        member.notices
    );
}

#[test]
fn a_state_without_space_for_its_snapshots_cannot_grow() {
    let mut member = LogHarness::new(Some(20 * SEGMENT_BYTES));
    let mut added = 0;
    while member.write(20_000, SizeChange::Grows) {
        added += 1;
        member.state_bytes += 20_000;
    }
    let most = (20 - 2) * SEGMENT_BYTES / 3;
    assert!(member.state_bytes as u64 > most && member.state_bytes as u64 <= most + 40_000, "{added}");
    assert!(
        matches!(member.notices[..], [DiskNotice::StateTooLarge { limit_bytes, .. }] if limit_bytes == most),
        "{:?}",
        member.notices
    );
    assert!((0..300).all(|_| member.write(20_000, SizeChange::Unchanged)), "overwrites are accepted");
    assert!(!member.write(1, SizeChange::Grows));
    member.state_bytes = member.state_bytes * 9 / 10;
    assert!(member.write(10, SizeChange::Shrinks) && member.write(20_000, SizeChange::Grows));
}

#[test]
fn compacted_deletions_do_not_keep_a_state_from_growing() {
    let mut member = LogHarness::new(Some(20 * SEGMENT_BYTES));
    while member.write(20_000, SizeChange::Grows) {
        member.state_bytes += 20_000;
    }
    member.log.set_compacted_deletion_bytes(member.state_bytes as u64);
    assert!(member.write(10, SizeChange::Shrinks) && member.write(20_000, SizeChange::Grows));
}

#[test]
fn old_snapshots_and_segments_are_deleted_for_a_snapshot_from_the_leader() {
    let mut member = LogHarness::new(Some(20 * SEGMENT_BYTES));
    member.state_bytes = 100_000;
    for _ in 0..3 {
        assert!((0..20).all(|_| member.write(20_000, SizeChange::Unchanged)));
        member.log.snapshot_begins();
        member.save();
        member.work();
    }
    assert!((0..30).all(|_| member.write(20_000, SizeChange::Unchanged)));
    let before = Usage::measure(&member.wal, &member.snapshots).unwrap();
    assert!(before.snapshots > 200_000 && before.log >= 4 * SEGMENT_BYTES, "{before:?}");
    member.log.make_room();
    for _ in 0..3 {
        member.work();
        member.turn(None);
    }
    let after = Usage::measure(&member.wal, &member.snapshots).unwrap();
    assert!(after.snapshots < 110_000 && after.log <= 2 * SEGMENT_BYTES, "{after:?}");
}

#[test]
fn the_spare_segment_gives_way_to_a_snapshot_from_the_leader() {
    let mut member = LogHarness::new(Some(6 * SEGMENT_BYTES));
    member.turn(Some(1000));
    member.work();
    assert_eq!(member.log.wal().spares_ready(), 1);

    member.log.make_room();
    for _ in 0..3 {
        member.work();
        member.turn(None);
    }
    assert_eq!(member.snapshots.free_bytes().unwrap(), 5 * SEGMENT_BYTES);

    member.log.snapshot_received(SnapshotMarker { index: RaftIndex::new(30), term: TERM });
    member.work();
    assert_eq!(member.log.wal().spares_ready(), 1);
}

#[test]
fn the_spare_segment_returns_if_the_member_catches_up_without_the_snapshot() {
    let mut member = LogHarness::new(Some(6 * SEGMENT_BYTES));
    member.log.make_room();
    member.work();
    assert_eq!(member.log.wal().spares_ready(), 0);

    member.turn(Some(1000));
    member.work();
    assert_eq!(member.log.wal().spares_ready(), 1);
}

#[test]
fn a_received_snapshot_that_was_not_installed_is_deleted() {
    let mut member = LogHarness::new(None);
    member.turn(Some(1000));
    member.save();
    member.work();
    let offered = SnapshotMarker { index: RaftIndex::new(3), term: TERM };
    member.snapshots.create(&snapshot_name(offered)).unwrap();
    member.log.snapshot_received(offered);
    let exists = |member: &LogHarness| member.snapshots.contents(&snapshot_name(offered)).is_some();
    for is_left in [true, true, false] {
        // Entry 3 is the last one in the snapshot. After entry 4, the snapshot is obsolete.
        member.turn(Some(1000));
        member.work();
        assert_eq!(exists(&member), is_left, "entry {:?} is applied", member.last);
    }
}

#[test]
fn an_old_snapshot_that_arrives_during_or_after_an_erasure_is_deleted() {
    let mut member = LogHarness::new(None);
    member.turn(Some(1000));
    member.turn(Some(1000));
    member.work();
    member.log.set_erasing(true);
    assert!(member.log.seal_for_erasure().is_some());
    member.turn(Some(1000));
    member.save();
    assert!(member.log.erase_before(member.last).is_more());
    member.work();
    assert!(member.log.erase_before(member.last).is_done());

    let own = snapshot_name(SnapshotMarker { index: member.last, term: TERM });
    let old = SnapshotMarker { index: RaftIndex::new(1), term: TERM };
    for _ in ["before the report", "after the report"] {
        member.snapshots.create(&snapshot_name(old)).unwrap();
        member.log.snapshot_received(old);
        assert!(member.log.has_erased_snapshot());

        member.turn(None);
        member.work();
        assert_eq!(member.snapshots.list().unwrap(), [own.as_str()]);
        assert!(!member.log.has_erased_snapshot());
        member.log.set_erasing(false);
    }
}

/// A member without a spare, whose next segments have 64 MiB.
fn with_first_segment(bytes: u64) -> LogHarness {
    let mut member = LogHarness::new(None);
    let (wal, snapshots) = (MemoryMedium::new(), member.snapshots.clone());
    Wal::create(wal.clone(), IDENTITY, WalOptions { segment_bytes: bytes, ..WalOptions::default() }).unwrap();
    let log = recover(wal.clone(), &snapshots, WalOptions::default()).unwrap().wal;
    let usage = Usage::measure(&wal, &snapshots).unwrap();
    member.log = LogManager::new(log, (snapshots, KeepPolicy { snapshots: 2, layers: 10 }), None, usage);
    member
}

#[test]
fn zeros_keep_pace_with_the_log_and_end_before_the_spare_is_needed() {
    let (mut member, mut pauses) = (with_first_segment(4 << 20), Vec::new());
    while member.log.admit_entries(8 << 10, false) && pauses.last() != Some(&[None; 2]) {
        let pause = |millis| member.log.fill_schedule().pause(200, Duration::from_millis(millis));
        pauses.push([3, 120].map(|millis| pause(millis).map(|pause| pause.as_millis())));
        member.turn(Some(8 << 10));
    }
    pauses.dedup();
    assert_eq!(pauses, [[Some(16), Some(100)], [Some(0), Some(100)], [None; 2]]);
}

#[test]
fn a_log_that_lacks_bandwidth_or_room_gets_no_zeros() {
    let mut member = with_first_segment(64 << 20);
    let has_zeros = |member: &LogHarness| member.log.fill_schedule().pause(0, Duration::ZERO).is_some();

    // The disk has a latency of 4 ms.
    for (syncs, bytes, millis, expected) in
        [(1, 100, 4, true), (30, 400 << 10, 15, true), (20, 400 << 10, 30, false), (20, 100, 30, true)]
    {
        for _ in 0..syncs {
            member.turn(Some(bytes));
            member.log.sync_took(Duration::from_millis(millis));
        }
        assert_eq!(has_zeros(&member), expected, "{bytes} bytes in {millis} ms");
    }
    assert_eq!(member.log.admit(50 << 20, || SizeChange::Grows), Admission::Later);
    assert!(!has_zeros(&member));
}

#[test]
fn entries_from_the_leader_wait_for_a_spare_segment() {
    const ENTRY_BYTES: usize = 8 << 10;
    let mut member = LogHarness::new(None);
    assert!(member.log.spare_due_per_mille() < 100, "the current segment is nearly empty");
    assert!(member.append_until_rejected(ENTRY_BYTES) > 0);
    assert_eq!(member.append_until_rejected(ENTRY_BYTES), 0);
    assert_eq!(member.log.spare_due_per_mille(), 1000);
    assert!(member.log.is_spare_urgent(), "the next spare is created at once");
    assert!(member.log.admit_entries(64, false), "small entries still fit");
    member.turn(None);
    member.work();
    assert!(member.append_until_rejected(ENTRY_BYTES) >= SEGMENT_BYTES / ENTRY_BYTES as u64 - 8);
}

#[test]
fn proposals_that_wait_for_a_leader_keep_their_space() {
    let mut log = LogHarness::new(None).log;
    let keeps = || SizeChange::Unchanged;
    let half = SEGMENT_BYTES as usize / 2;
    assert_eq!(log.admit(half, keeps), Admission::Yes);
    // A vote is written during an election.
    log.append(&first_append(Vec::new(), Term::new(2), RaftIndex::ZERO)).unwrap();
    assert!(!log.end_turn(half as u64, 0, RaftIndex::ZERO));
    assert_eq!(log.admit(half, keeps), Admission::Later);
    assert!(!log.end_turn(half as u64, 0, RaftIndex::ZERO), "no space yet");
    assert!(log.end_turn(0, 0, RaftIndex::ZERO), "waiting requests are checked again");
    assert!(!log.end_turn(0, 0, RaftIndex::ZERO), "but only once");
    assert_eq!(
        log.admit(SEGMENT_BYTES as usize, keeps),
        Admission::Refused(WriteRejection::DiskFull),
        "no segment has room for this write"
    );
    assert_eq!(log.admit(half, keeps), Admission::Yes, "the proposals were sent to a leader");
}

#[test]
fn writes_wait_for_a_slow_disk_only_for_a_limited_time() {
    let mut member = LogHarness::new(None);
    let (keeps, half) = (|| SizeChange::Unchanged, SEGMENT_BYTES as usize / 2);
    assert!(member.append_until_rejected(8 << 10) > 0);

    // The job that creates the next segment doesn't end.
    assert_eq!(member.log.admit(half, keeps), Admission::Later);
    assert!(!member.log.limit_wait(10, 70) && !member.log.limit_wait(80, 70));
    assert_eq!(member.log.admit(half, keeps), Admission::Later);
    assert!(member.log.limit_wait(81, 70), "waiting requests are checked again");
    assert!(!member.log.limit_wait(82, 70), "but only once");
    assert_eq!(member.log.admit(half, keeps), Admission::Refused(WriteRejection::Overload));

    member.work();
    assert!(member.log.end_turn(0, 0, RaftIndex::ZERO) && !member.log.limit_wait(83, 70));
    assert_eq!(member.log.admit(half, keeps), Admission::Yes);
    assert_eq!(member.log.admit(half, keeps), Admission::Later, "the next write may wait again");
}

#[test]
fn a_snapshot_from_the_leader_replaces_a_layer_whose_marker_is_not_durable() {
    let mut member = LogHarness::new(None);
    member.turn(Some(100));
    let marker = SnapshotMarker { index: member.last, term: TERM };
    member.log.mark_snapshot(marker, SnapshotOrigin::Layer);
    member.log.snapshot_received(marker);

    member.turn(Some(100));
    member.turn(Some(100));
    assert_eq!(member.log.take_durable_marker(), Some((marker, SnapshotOrigin::Whole)));
}

#[test]
fn a_disk_without_space_for_a_full_snapshot_is_measured_again() {
    let mut member = LogHarness::new(None);
    member.state_bytes = 10_000;
    member.turn(Some(100));
    member.work();
    member.turn(Some(100));
    member.work();

    // Another program fills the disk for a moment. No write of this member fails.
    member.wal.set_capacity(Some(member.wal.used_bytes()));
    member.log.check_disk();
    member.work();
    member.wal.set_capacity(None);
    assert_eq!(member.room().1, SnapshotLimit::IncrementalOnly);
    assert!(member.log.lacks_room());

    member.log.retry_allocation();
    member.work();
    assert!(member.room().1 == SnapshotLimit::Any && !member.log.lacks_room());
}

#[test]
fn appends_wait_for_space_in_their_order() {
    let mut member = LogHarness::new(Some(SEGMENT_BYTES));
    let mut next = 1;
    let mut append = |log: &mut LogManager<MemoryMedium>, bytes: usize| {
        let index = RaftIndex::new(next);
        let entry = change_entry(index, TERM, MemberId::new(1), ChangeAction::Voter, vec![7; bytes]);
        log.append(&first_append(vec![entry], TERM, index)).unwrap();
        next += 1;
        next - 1
    };
    let mut last = RaftIndex::ZERO;
    while member.log.wal().last_raft_index() == last {
        last = RaftIndex::new(append(&mut member.log, 5000));
    }
    let last = member.log.wal().last_raft_index();
    append(&mut member.log, 10);
    assert_eq!(member.log.wal().last_raft_index(), last, "a small append doesn't overtake a large one");
    member.wal.set_capacity(None);
    member.log.retry_allocation();
    member.work();
    let _ = member.log.end_turn(0, 0, RaftIndex::ZERO);
    assert_eq!(member.log.wal().last_raft_index(), RaftIndex::new(last.get() + 2));
}

#[test]
fn forwarded_proposals_share_the_space_with_own_writes() {
    let mut log = LogHarness::new(None).log;
    let half = SEGMENT_BYTES / 2;
    assert_eq!(log.admit(half as usize, || SizeChange::Unchanged), Admission::Yes);
    assert!(!log.admit_entries(half, true));
    assert!(log.admit_entries(half, false));
    assert_eq!(log.admit(half as usize, || SizeChange::Unchanged), Admission::Later);
}

fn message(kind: MessageType, index: u64, bytes: usize) -> PeerMessage {
    let mut message = PeerMessage::default();
    message.set_msg_type(kind);
    message.index = index;
    if bytes > 0 {
        message.set_entries(vec![Entry { data: vec![7; bytes].into(), ..Entry::default() }].into());
    }
    message
}

#[test]
fn forwarded_proposals_wait_for_space_in_their_order() {
    const LARGE: usize = SEGMENT_BYTES as usize / 2;
    let (mut log, mut forwarded) = (LogHarness::new(None).log, ForwardedProposals::default());
    assert_eq!(log.admit(LARGE, || SizeChange::Unchanged), Admission::Yes);
    let mut space = EntrySpace { log: &mut log, memory_is_full: false };
    assert!(forwarded.arrived(message(MessageType::MsgPropose, 1, LARGE), &mut space).is_none());
    assert!(forwarded.arrived(message(MessageType::MsgPropose, 2, 1), &mut space).is_none(), "the order is kept");
    assert!(forwarded.arrived(message(MessageType::MsgAppend, 3, 2 * LARGE), &mut space).is_none());
    assert!(forwarded.arrived(message(MessageType::MsgHeartbeat, 4, 0), &mut space).is_some(), "no space is needed");
    assert!(forwarded.next(&mut space).is_none());
    let _ = space.log.end_turn(0, 0, RaftIndex::ZERO);
    let accepted: Vec<u64> = std::iter::from_fn(|| forwarded.next(&mut space)).map(|message| message.index).collect();
    assert_eq!(accepted, [1, 2], "appends from the leader don't wait");
    assert!(forwarded.arrived(message(MessageType::MsgPropose, 5, 1), &mut space).is_some());
    assert!(forwarded.arrived(message(MessageType::MsgPropose, 6, LARGE), &mut space).is_none(), "space is reserved");
}

#[test]
fn few_forwarded_proposals_wait_and_none_on_a_full_disk() {
    let (mut member, mut forwarded) = (LogHarness::new(Some(SEGMENT_BYTES)), ForwardedProposals::default());
    let fill = |forwarded: &mut ForwardedProposals, member: &mut LogHarness| {
        let mut space = EntrySpace { log: &mut member.log, memory_is_full: true };
        (0..200).for_each(|index| {
            assert!(forwarded.arrived(message(MessageType::MsgPropose, index, 1), &mut space).is_none())
        });
    };
    fill(&mut forwarded, &mut member);
    let mut space = EntrySpace { log: &mut member.log, memory_is_full: false };
    assert_eq!(std::iter::from_fn(|| forwarded.next(&mut space)).count(), 64);
    fill(&mut forwarded, &mut member);
    member.work();
    member.turn(None);
    assert!(member.log.is_full(), "no further segment fits");
    let mut space = EntrySpace { log: &mut member.log, memory_is_full: false };
    assert!(forwarded.next(&mut space).is_none() && forwarded.is_empty());
    fill(&mut forwarded, &mut member);
    assert!(forwarded.is_empty());
}

fn follower_at(next: RaftIndex) -> FollowerPosition {
    FollowerPosition { member: MemberId::new(2), next, receives_snapshot: true, needs_segments: true }
}

#[test]
fn segments_stay_for_a_follower_unless_the_history_is_erased() {
    let first = RaftIndex::new(1);
    let has_first = |harness: &LogHarness| harness.log.wal().read_entries(first, first).is_some();
    for is_erased in [false, true] {
        let mut harness = LogHarness::new(None);
        harness.log.set_slowest_follower(Some(follower_at(first)));
        for _ in 0..8 {
            harness.work();
            harness.turn(Some(100 << 10));
            harness.base = None;
            harness.save();
        }
        assert!(has_first(&harness));

        if is_erased {
            harness.log.set_erasing(true);
        } else {
            harness.log.set_slowest_follower(None);
        }
        harness.log.check_disk();
        harness.work();
        assert!(!has_first(&harness), "erased: {is_erased}");
    }
}

#[test]
fn a_follower_keeps_its_segments_until_it_is_too_slow_or_writes_need_them() {
    for (segments, lacks_space) in [(None, false), (Some(10), true)] {
        let mut member = LogHarness::new(segments.map(|segments| segments * SEGMENT_BYTES));
        member.log.set_slowest_follower(Some(follower_at(RaftIndex::new(1))));
        let notice = loop {
            assert_eq!(member.log.wal().first_entry(), RaftIndex::new(1));
            assert!(member.write(50_000, SizeChange::Grows), "{:?}", member.log);
            member.base = None;
            member.save();
            member.work();
            let is_about_follower = |notice: &PlanNotice| matches!(notice, PlanNotice::FollowerDropped { .. });
            if let Some(notice) = member.log.take_plan_notices().into_iter().find(is_about_follower) {
                break notice;
            }
        };

        let PlanNotice::FollowerDropped { bytes, lacks_space: reason, .. } = notice else { unreachable!() };
        assert_eq!((bytes / SEGMENT_BYTES, reason), (if lacks_space { 6 } else { 17 }, lacks_space));
        assert!(member.log.wal().first_entry() > RaftIndex::new(1));
    }
}

#[test]
fn a_write_waits_for_the_space_of_a_deleted_file_for_some_seconds() {
    let mut member = LogHarness::new(Some(2 * SEGMENT_BYTES + 1000));
    member.wal.put_file("deleted", vec![1; SEGMENT_BYTES as usize]);
    let _open = member.wal.open("deleted", ringd_storage::io::medium::Access::Read).unwrap();
    member.wal.remove("deleted").unwrap();
    member.append_until_rejected(8 << 10);

    for (seconds, admission) in
        [(100, Admission::Later), (104, Admission::Later), (106, Admission::Refused(WriteRejection::DiskFull))]
    {
        member.log.set_time(UnixNanos::ZERO.plus_seconds(seconds));
        member.log.poll_disk();
        for _ in 0..2 {
            member.work();
            member.turn(None);
        }
        assert_eq!(member.log.admit(50_000, || SizeChange::Unchanged), admission, "after {seconds} s");
    }
}
