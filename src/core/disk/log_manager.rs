//! The log of a member: which writes fit into it, and their appends.
//!
//! The [plan](super::plan) decides about the files around the log. `jobs.rs` tells it what the member needs, and starts its jobs. The
//! caller runs the blocking work, which consists of syncs and [`FileJob`]s, on another thread, and reports the results. The server
//! and the simulator use the same code.
//!
//! Invariants:
//! 1. Admitted writes can be appended. Neither clients nor other members can fill the log so far that an append fails.
//! 2. A new segment leaves enough space for the next snapshot, so that old segments can be deleted at any time.
//! 3. If space is short, writes wait while a snapshot may free some, and are rejected otherwise. Deletions may use half of the
//!    reserve, so they are still accepted after other writes are rejected.
//! 4. A part of the log's space, the reserve, is kept for elections, membership changes and snapshot markers.
//! 5. If the disk was full at the start, even the reserved space may be missing. Appends then wait for space in their order,
//!    and no append counts as persisted before all earlier ones.
//! 6. No write is rejected for lack of a segment while files can give way, or while a recent deletion may still free space.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use ringd_storage::dir::usage::Usage;
use ringd_storage::ids::{MemberId, RaftIndex, SegmentSeq, UnixNanos, WalIndex};
use ringd_storage::io::medium::Medium;
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::log::live::LiveSegment;
use ringd_storage::log::prepare::Retired;
use ringd_storage::log::record::Record;
use ringd_storage::log::wal::{AppendError, SyncTicket, Wal};
use ringd_storage::payload::{KeyWrite, WriteMethod};

pub use self::compat::{EntrySpace, ForwardedProposals};
pub use self::file_job::{FileJob, FileJobResult};
#[doc(hidden)]
pub use self::filling::FillSchedule;
use self::filling::SyncStatistics;
use self::recent::RecentSpace;
use super::disk_budget::reserve_bytes;
use super::history_retention::{FirstClean, HistoryRetention};
use super::ledger::{FileKind, Ledger, Place};
use super::plan::{Needs, Plan, Pressure, plan};
use super::retention::{KeepPolicy, SnapshotRetention};
use crate::input::Input;
use crate::raft::entries::{Append, ReadyNumber};
use crate::raft::message::{PeerMessage, is_forwarded_proposal, room_for};
use crate::raft::replica::followers::FollowerPosition;
use crate::raft::replica::intake::LogRoom;
use crate::step::Step;
use crate::v2::Store;

#[doc(hidden)]
pub use crate::compat::WriteRefusal;

mod compat;
mod file_job;
mod filling;
mod jobs;
mod recent;

/// Approximate maximum size of a frame. The records of a turn of the event loop are split into several frames if necessary, so
/// that no frame needs a whole segment.
const FRAME_BYTES_MAX: u64 = 4 << 20;
/// Approximate maximum by which a log entry exceeds the size of the client's request. The entry also contains the time,
/// and describes the client.
const WRITE_OVERHEAD_BYTES: u64 = 256;
/// A state that was too large for the disk has to shrink to this percentage of the limit before it may grow again.
const CLEAR_PERCENT: u64 = 95;

/// Whether a client's write can be proposed.
///
/// This type gets no new fields or variants. Its successor is `node::admission::Obstacle`, which is hidden because it may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Yes,
    /// The write has to wait until there is more space, or until earlier writes and deletions have been applied, so that the
    /// size of the state is known. Then the check is repeated.
    Later,
    Refused(WriteRejection),
}

/// The reason why a client's write can't be proposed.
///
/// This type gets no new fields or variants. Its successor is `node::admission::Obstacle`, which is hidden because it may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteRejection {
    /// The disk has no space for the write in the log, or for a larger state in snapshots.
    DiskFull,
    /// The state would exceed its quota.
    OverQuota,
    /// The writes in progress need too much memory, or the disk is too slow. The client can try again.
    Overload,
}

/// The effect of a client's write on the size of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeChange {
    /// The state may grow.
    Grows,
    Unchanged,
    Shrinks,
}

impl SizeChange {
    /// The expected effect of a write to the v2 key space. Writes in progress may change it.
    #[must_use]
    pub fn of(write: &KeyWrite<'_>, store: &Store) -> Self {
        match write.method {
            WriteMethod::Delete => Self::Shrinks,
            _ if store.holds_room_for(write) => Self::Unchanged,
            _ => Self::Grows,
        }
    }
}

/// Information about the disk for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskNotice {
    /// Clients' writes are rejected, because the log has no space. Contains the error.
    NoSpace(String),
    /// The log has space again.
    SpaceAvailable,
    /// Clients' writes that enlarge the state are rejected, because the disk has no space for the snapshots of a larger one.
    StateTooLarge { state_bytes: u64, limit_bytes: u64 },
    /// The state fits on the disk again.
    StateFits,
    /// A file that is no longer needed couldn't be deleted. Contains the error.
    DeletionFailed(String),
    /// No segment on this disk has room for an entry of this size from another member, so this member can't follow the leader.
    EntryTooLarge(u64),
}

/// Files that have given way or are lost, for the operator.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanNotice {
    /// The disk is so full that the history and the index keep only `bytes_max`.
    DiskCrowded { bytes_max: u64 },
    /// The changes that an erasure had kept were removed.
    KeptChangesRemoved,
    /// The files with these names were removed before the archive had them.
    ArchiveGap(Vec<String>),
    /// The log no longer has the next entry of a follower, which was behind by `bytes`.
    FollowerDropped { member: MemberId, bytes: u64, receives_snapshot: bool, lacks_space: bool },
    /// Another program has damaged the segment to which the log writes. Contains the description.
    SegmentLost(String),
}

/// The progress of a snapshot that this member creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SnapshotStage {
    NotStarted,
    Writing,
    /// The snapshot is durable, and the files that it replaces are being deleted.
    DeletingOld,
}

/// The kind of a snapshot file that needs a marker in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotOrigin {
    /// This member has written its whole state.
    Whole,
    /// This member has written a layer.
    Layer,
    /// See [`crate::effects::Effects::adopted`].
    Adopted,
}

/// The marker of a snapshot, until it is durable. Recovery only uses snapshots with a marker, so older ones are kept until then.
#[derive(Debug)]
struct PendingMarker {
    marker: SnapshotMarker,
    origin: SnapshotOrigin,
    /// `None` while the log has no space.
    appended: Option<WalIndex>,
}

/// The space in the log that was requested.
#[derive(Debug, Default)]
struct SpaceRequests {
    /// Clients' writes that were admitted and not appended or sent to a leader yet.
    admitted_bytes: u64,
    /// Entries from other members that were accepted since the last turn.
    peer_bytes: u64,
    /// The size of the smallest request that has to wait for space, or zero if there is none.
    awaited_bytes: u64,
    /// The tick since which requests wait for space.
    awaited_since: Option<u64>,
    /// Whether they have waited so long that clients' writes are rejected instead.
    is_overdue: bool,
    /// Whether a request waits for a spare segment. The segment is then created without zeros, and an additional one if all
    /// usual ones are ready.
    is_spare_urgent: bool,
}

/// The lack of disk space.
#[derive(Debug, Default)]
struct SpaceShortage {
    /// The error of the last attempt to create a segment.
    segment_error: Option<String>,
    /// Whether that error is a lack of space.
    lacks_segment_space: bool,
    /// By place: the files that didn't fit since the last job.
    failures: [Pressure; 2],
    /// When files couldn't be removed or measured.
    failed_at: Option<UnixNanos>,
    /// Whether [`PlanNotice::DiskCrowded`] still applies.
    is_crowded: bool,
    /// Whether a snapshot from the leader doesn't fit.
    lacks_snapshot_space: bool,
    /// Whether the marker of a snapshot waits for space in the log.
    lacks_marker_space: bool,
    /// Whether files are being deleted to make room for a snapshot from the leader.
    is_freeing_space: bool,
    /// Whether clients' writes are rejected, because the log has no space.
    is_log_full: bool,
    /// Whether clients' writes that enlarge the state are rejected, because its snapshots wouldn't fit.
    is_state_too_large: bool,
    /// Whether a sync waits for free blocks. This happens if a copy or a snapshot of the file system shares the log's blocks.
    lacks_blocks: bool,
    /// Whether a sync waits for space in etcd's directory, during a trial.
    lacks_mirror_space: bool,
}

/// The removal of erased history from the files. In all stages, reused segments are wiped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Erasing {
    /// The spares are wiped, so that the log can continue in an empty one.
    WipingSpares,
    Sealed,
    /// The snapshots that end before this entry have to be deleted.
    SnapshotsDue(RaftIndex),
    /// The segments that end with this entry or earlier have to be deleted or wiped.
    SegmentsDue(RaftIndex),
}

/// The deletion of a snapshot with erased history that has arrived from the leader after the erasure had deleted the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LateDeletion {
    Due,
    Running,
}

/// The log of a member, and the space that it shares with the snapshots.
///
/// # Example
///
/// A member keeps two snapshots, which end with the entries 120 and 250:
///
/// ```text
///             sealed      sealed        tail                spare
/// segments    [1 .. 100]  [101 .. 200]  [201 .. 290  free]  [free]
/// snapshots                   ^ 120         ^ 250
/// ```
///
/// The first segment only has entries that both snapshots contain, so it is retired: a job turns it into a spare, or deletes it. The
/// second one stays, because recovery needs the entries after 120 if the newer snapshot is damaged.
///
/// 1. [`Self::admit`] accepts a client's write if it fits into the tail or into the spare, besides the writes that were admitted
///    before and the reserve. Otherwise the write waits, and the next spare is created without zeros.
/// 2. [`Self::append`] writes the entries of a turn. The first frame that doesn't fit seals the tail, and the spare becomes the tail.
/// 3. [`Self::next_job`] now returns a job that creates a spare. The caller runs it, and passes the result to [`Self::finish`].
/// 4. When a snapshot up to entry 400 and its marker are durable ([`Self::snapshot_stored`]), a job deletes snapshot 120, unless a
///    later one is a layer on top of it. Recovery then needs the entries after 250, so the second segment is retired, too.
///
/// After [`Self::with_history`], retired segments and old snapshots first become history files.
pub struct LogManager<M: Medium> {
    wal: Wal<M>,
    /// The directory of the snapshots.
    snapshots: M,
    retention: SnapshotRetention,
    history: HistoryRetention,
    /// The first entry that the retained snapshots need.
    keep_from: RaftIndex,
    /// The follower for which the segments reach back furthest.
    slowest_follower: Option<FollowerPosition>,
    /// The size of the segments that only followers need.
    follower_bytes: u64,
    stage: SnapshotStage,
    /// Whether the snapshot in progress has the name of the newest one, to which a merge could write, too.
    rewrites_newest: bool,
    /// The size of the snapshot files when the last snapshot began, if that is a full one.
    replaced_bytes: Option<u64>,
    /// Whether a follower receives a snapshot.
    sends_snapshot: bool,
    markers: VecDeque<PendingMarker>,
    /// Whether the node applies no entries until it gets a snapshot from the leader.
    awaits_snapshot: bool,
    /// The last append with [`Append::must_sync`] that was written completely.
    appended: ReadyNumber,
    appended_bytes: u64,
    syncs: SyncStatistics,
    /// Appends that wait for space, each with the number of its records that are already in the log.
    waiting: VecDeque<(Append, usize)>,
    requests: SpaceRequests,
    shortage: SpaceShortage,
    /// Segments that no snapshot needs. They are reused or deleted.
    retired: VecDeque<Retired>,
    ledger: Ledger,
    /// Whether no job has measured the files yet.
    is_estimate: bool,
    recent: RecentSpace,
    /// The plan after the last turn or job.
    last_plan: Plan,
    now: UnixNanos,
    /// Whether to measure the files again.
    is_check_due: bool,
    state_bytes: u64,
    /// The part of `state_bytes` that doesn't count for the limit of the state.
    compacted_deletion_bytes: u64,
    snapshot_index_bytes: u64,
    applied: RaftIndex,
    /// Whether [`DiskNotice::EntryTooLarge`] was sent.
    has_reported_large_entry: bool,
    notices: Vec<DiskNotice>,
    plan_notices: Vec<PlanNotice>,
    erasing: Option<Erasing>,
    /// The last erasure of this process has deleted the files before these.
    first_clean: FirstClean,
    /// The segment that [`Self::seal_for_erasure`] has begun last.
    after_seal: SegmentSeq,
    late_deletion: Option<LateDeletion>,
    /// Whether a job runs.
    is_busy: bool,
    /// Whether a file that is no longer needed may still exist, because a job has failed.
    has_stray_files: bool,
    /// The tail when the last job began.
    last_tail: Option<LiveSegment<M::File>>,
    has_lost_segment: bool,
    /// See [`Self::take_lost_layer`].
    has_lost_layer: bool,
}

impl<M: Medium> fmt::Debug for LogManager<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogManager")
            .field("segment_bytes", &self.wal.options().segment_bytes)
            .field("room_bytes", &self.room_bytes())
            .field("spares", &self.wal.spares_ready())
            .field("retired", &self.retired.len())
            .field("keep_from", &self.keep_from)
            .field("applied", &self.applied)
            .field("state_bytes", &self.state_bytes)
            .field("usage", &self.ledger.usage())
            .field("stage", &self.stage)
            .field("requests", &self.requests)
            .field("shortage", &self.shortage)
            .field("retention", &self.retention)
            .field("history_bytes", &self.history.bytes())
            .finish_non_exhaustive()
    }
}

impl<M: Medium> LogManager<M> {
    /// `newest` is the snapshot that recovery has used, and `snapshots` the directory of the snapshots.
    #[must_use]
    pub fn new(
        wal: Wal<M>,
        (snapshots, policy): (M, KeepPolicy),
        newest: Option<SnapshotMarker>,
        usage: Usage,
    ) -> Self {
        let ledger = Ledger::estimate(&usage);
        Self {
            last_plan: plan(&ledger, &Needs { segment_bytes: wal.options().segment_bytes, ..Needs::default() }),
            wal,
            snapshots,
            retention: SnapshotRetention::new(policy, newest),
            history: HistoryRetention::default(),
            keep_from: RaftIndex::ZERO,
            slowest_follower: None,
            follower_bytes: 0,
            stage: SnapshotStage::NotStarted,
            rewrites_newest: false,
            replaced_bytes: None,
            sends_snapshot: false,
            markers: VecDeque::new(),
            awaits_snapshot: false,
            appended: ReadyNumber(0),
            appended_bytes: 0,
            syncs: SyncStatistics::default(),
            waiting: VecDeque::new(),
            requests: SpaceRequests::default(),
            shortage: SpaceShortage::default(),
            retired: VecDeque::new(),
            ledger,
            is_estimate: true,
            recent: RecentSpace::default(),
            now: UnixNanos::ZERO,
            is_check_due: false,
            state_bytes: 0,
            compacted_deletion_bytes: 0,
            snapshot_index_bytes: 0,
            applied: RaftIndex::ZERO,
            has_reported_large_entry: false,
            notices: Vec::new(),
            plan_notices: Vec::new(),
            erasing: None,
            first_clean: FirstClean::default(),
            after_seal: SegmentSeq::ZERO,
            late_deletion: None,
            is_busy: false,
            has_stray_files: false,
            last_tail: None,
            has_lost_segment: false,
            has_lost_layer: false,
        }
    }

    /// Keeps the key history for `time`, as far as there is space. Zero removes the history files of earlier processes.
    #[must_use]
    pub fn with_history(self, time: Duration) -> Self {
        Self { history: HistoryRetention::new(time), ..self }
    }

    /// The size of the history files.
    pub const fn history_bytes(&self) -> u64 {
        self.history.bytes()
    }

    /// The size that the history files may have at the moment.
    pub fn history_bytes_max(&self) -> u64 {
        self.plan().history.total
    }

    /// The files as of the last job.
    #[doc(hidden)]
    pub const fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The size above which jobs remove the oldest files of the change index.
    #[doc(hidden)]
    pub const fn index_bytes_max(&self) -> u64 {
        self.last_plan.index_bytes_max
    }

    /// Whether the disk has room for a copy of the log and the state.
    #[doc(hidden)]
    pub const fn has_room_for_copy(&self) -> bool {
        self.last_plan.has_room_for_copy
    }

    /// Whether an archive may grow on the disk of the log, and on that of the snapshots.
    #[doc(hidden)]
    pub const fn has_room_for_archive(&self) -> [bool; 2] {
        self.last_plan.has_room_for_archive
    }

    pub(crate) const fn set_time(&mut self, now: UnixNanos) {
        self.now = now;
    }

    /// Reports that the disk had no space for a snapshot or a merge.
    pub(crate) const fn snapshot_did_not_fit(&mut self) {
        self.shortage.failures[Place::Snapshots as usize] = Pressure::Blocked;
    }

    pub const fn wal(&self) -> &Wal<M> {
        &self.wal
    }

    /// Whether a client's write of `bytes` can be proposed. Reserves the space if so. `change` is only called if space is
    /// short.
    pub fn admit(&mut self, bytes: usize, change: impl FnOnce() -> SizeChange) -> Admission {
        let own = bytes as u64 + WRITE_OVERHEAD_BYTES;
        let admitted = self.requests.admitted_bytes + own;
        let reserve = self.reserve_bytes();
        let left = self.room_bytes().checked_sub(admitted + self.requests.peer_bytes);
        let SpaceShortage { is_log_full, is_state_too_large, .. } = self.shortage;
        let cannot_store = self.cannot_store();
        let is_ample = !is_state_too_large && !cannot_store && left.is_some_and(|left| left >= reserve);
        let change = if is_ample { SizeChange::Unchanged } else { change() };
        let reserve_kept = if change == SizeChange::Shrinks { reserve / 2 } else { reserve };
        if cannot_store || is_state_too_large && change == SizeChange::Grows {
            Admission::Refused(WriteRejection::DiskFull)
        } else if left.is_some_and(|left| left >= reserve_kept) {
            debug_assert!(
                admitted + reserve / 2 <= self.room_bytes(),
                "invariants 1 and 4: the write fits beside the reserve"
            );
            self.requests.admitted_bytes = admitted;
            Admission::Yes
        } else if is_log_full || own + reserve > self.wal.frame_limit_bytes() {
            Admission::Refused(WriteRejection::DiskFull)
        } else if self.requests.is_overdue {
            Admission::Refused(WriteRejection::Overload)
        } else {
            self.await_room(own);
            Admission::Later
        }
    }

    /// Whether entries of `bytes` from another member can be accepted. Reserves the space if so. `beside_own` is set for
    /// forwarded proposals, which are appended together with the writes of this member's clients, and not for entries from the
    /// leader.
    ///
    /// Without this check, a follower that catches up would fail when entries arrive faster than segments are created, or when
    /// its disk is full.
    pub fn admit_entries(&mut self, bytes: u64, beside_own: bool) -> bool {
        if self.shortage.lacks_mirror_space {
            return false;
        }

        let peer_bytes = self.requests.peer_bytes + bytes;
        let reserve = self.reserve_bytes();
        // Entries from the leader may use half of the reserve, because they may free space.
        let (own, reserve_kept) = if beside_own { (self.requests.admitted_bytes, reserve) } else { (0, reserve / 2) };
        if own + peer_bytes + reserve_kept <= self.room_bytes() {
            self.requests.peer_bytes = peer_bytes;
            return true;
        }
        if beside_own {
            self.await_room(bytes);
            return false;
        }
        self.requests.is_spare_urgent = true;
        if bytes + reserve_kept > self.wal.frame_limit_bytes() && !self.has_reported_large_entry {
            self.has_reported_large_entry = true;
            self.notices.push(DiskNotice::EntryTooLarge(bytes));
        }
        false
    }

    /// Whether a message from another member may be passed to the node. Entries without space are dropped, because the leader sends
    /// them again. Proposals wait in the node.
    #[doc(hidden)]
    pub fn admit_message(&mut self, message: &PeerMessage) -> bool {
        let bytes = if is_forwarded_proposal(message) { 0 } else { room_for(message) };
        bytes == 0 || self.admit_entries(bytes, false)
    }

    /// The space that the next turn has for forwarded and repeated proposals.
    pub(crate) fn room_for_proposals(&self) -> LogRoom {
        let reserved = self.requests.admitted_bytes + self.requests.peer_bytes + self.reserve_bytes();
        let free = if self.shortage.lacks_mirror_space { 0 } else { self.room_bytes().saturating_sub(reserved) };
        // A member with larger segments may have accepted a write that no segment of this member can hold.
        let in_new_segment = self.wal.frame_limit_bytes().saturating_sub(self.reserve_bytes());
        LogRoom { free, entry_max: if self.shortage.is_log_full { free } else { in_new_segment } }
    }

    /// Records a request that has to wait for space, so that [`Self::end_turn`] reports when there is enough.
    pub(crate) fn await_room(&mut self, bytes: u64) {
        // Space in the log wouldn't help.
        if self.shortage.lacks_mirror_space {
            return;
        }

        let awaited = &mut self.requests.awaited_bytes;
        *awaited = if *awaited == 0 { bytes } else { bytes.min(*awaited) };
        self.requests.is_spare_urgent = true;
    }

    /// Limits the wait for space to `ticks_max`, because the creation of a segment can take any time: a busy btrfs needs
    /// many seconds to report that it is full. Returns whether the waiting requests have to be checked again.
    pub(crate) fn limit_wait(&mut self, tick: u64, ticks_max: u64) -> bool {
        let is_waiting = self.requests.awaited_bytes > 0 && !self.shortage.is_log_full;
        let SpaceRequests { awaited_since, is_overdue, .. } = &mut self.requests;
        *awaited_since = is_waiting.then(|| awaited_since.unwrap_or(tick));

        let was_overdue = *is_overdue;
        *is_overdue = awaited_since.is_some_and(|since| tick - since > ticks_max);
        *is_overdue && !was_overdue
    }

    /// The size of the records that one turn can always append. They fit either into the current segment or into a spare one.
    /// The two don't add up, because a frame never spans segments.
    fn room_bytes(&self) -> u64 {
        self.wal.tail_room_bytes().max(self.wal.spare_room_bytes())
    }

    fn reserve_bytes(&self) -> u64 {
        reserve_bytes(self.wal.options().segment_bytes)
    }

    /// The input for the node at the start of a turn. Expiry may use more of the reserve than clients' writes, because it frees
    /// space, but less than clients' deletions.
    #[must_use]
    #[doc(hidden)]
    pub fn disk_space(&self) -> Input<'static> {
        let Plan { needs_snapshot, snapshot_limit, .. } = self.plan();
        Input::DiskSpace { can_expire: self.has_room_for_own_entries(), needs_snapshot, snapshot_limit }
    }

    fn has_room_for_own_entries(&self) -> bool {
        self.room_bytes() > self.reserve_bytes() / 4 * 3
    }

    /// By how much the state may still grow. `None` if the log can't even take a compaction.
    pub(crate) fn room_for_state(&self) -> Option<u64> {
        let state_bytes = self.state_bytes.saturating_sub(self.compacted_deletion_bytes);
        let room = if self.is_full() { 0 } else { self.last_plan.state_bytes_max.saturating_sub(state_bytes) };
        (self.has_room_for_own_entries() && !self.cannot_store()).then_some(room)
    }

    /// Reports that the node has started a snapshot. [`Self::snapshot_stored`] or [`Self::snapshot_failed`] must follow.
    pub fn snapshot_begins(&mut self) {
        (self.stage, self.replaced_bytes) = (SnapshotStage::Writing, None);
    }

    /// Like [`Self::snapshot_begins`], for a snapshot that ends with this entry.
    pub(crate) fn snapshot_begins_at(&mut self, index: RaftIndex, is_full: bool) {
        self.snapshot_begins();
        self.replaced_bytes = is_full.then(|| self.ledger.bytes(FileKind::Snapshots));
        self.rewrites_newest = self.retention.newest().is_some_and(|newest| newest.index == index);
    }

    /// Records in the log that a snapshot has its final name, as soon as there is space.
    pub(crate) fn mark_snapshot(&mut self, marker: SnapshotMarker, origin: SnapshotOrigin) {
        self.markers.push_back(PendingMarker { marker, origin, appended: None });
    }

    fn append_markers(&mut self) {
        for position in 0..self.markers.len() {
            if self.markers[position].appended.is_none() {
                // Other errors than a lack of space are returned again when the next sync starts.
                self.markers[position].appended = self.append_snapshot_marker(self.markers[position].marker).ok();
            }
        }
        self.shortage.lacks_marker_space = self.markers.iter().any(|pending| pending.appended.is_none());
    }

    /// The next marker from [`Self::mark_snapshot`] that has become durable.
    pub(crate) fn take_durable_marker(&mut self) -> Option<(SnapshotMarker, SnapshotOrigin)> {
        let durable = self.wal.durable();
        let pending = self.markers.pop_front_if(|pending| pending.appended.is_some_and(|frame| frame <= durable))?;
        Some((pending.marker, pending.origin))
    }

    /// Requests the deletion of all snapshots but the newest, unless the policy keeps all.
    pub(crate) fn keep_newest_snapshot_only(&mut self) {
        self.retention.keep_newest_only();
    }

    /// Begins or ends the removal of erased history. It continues with [`Self::seal_for_erasure`] and [`Self::erase_before`].
    pub(crate) fn set_erasing(&mut self, is_on: bool) {
        self.erasing = is_on.then_some(Erasing::WipingSpares);
    }

    /// Continues the log in an empty segment as soon as all spares are wiped. Then returns the last entry that a snapshot must
    /// contain to replace the other segments.
    pub(crate) fn seal_for_erasure(&mut self) -> Option<RaftIndex> {
        // A job from before the erasure may return a spare that isn't wiped.
        if self.is_busy {
            return None;
        }
        if self.wal.has_used_spare() {
            if !self.can_give_up_spare() {
                // A used spare provides the room until the next one is ready. Errors are returned again when the next sync starts.
                let _ = self.wal.seal();
            }
            return None;
        }

        let end = self.wal.seal().ok()?;
        self.erasing = Some(Erasing::Sealed);
        self.after_seal = self.wal.tail_seq();
        Some(end)
    }

    /// Whether the admitted writes can be appended without one of the spares.
    fn can_give_up_spare(&self) -> bool {
        let admitted = self.requests.admitted_bytes + self.requests.peer_bytes + self.reserve_bytes();
        self.wal.tail_room_bytes() >= admitted
    }

    /// Deletes the files that the durable, full snapshot with the last entry `snapshot` replaces, whatever the policy keeps.
    pub(crate) fn erase_before(&mut self, snapshot: RaftIndex) -> Step {
        if self.erasing == Some(Erasing::Sealed) {
            self.erasing = Some(Erasing::SnapshotsDue(snapshot));
        }
        if self.erasing != Some(Erasing::SegmentsDue(snapshot)) {
            return Step::More;
        }

        self.retire();
        let has_segments = self.wal.oldest_sealed_end().is_some_and(|end| end <= snapshot);
        Step::done_if(!has_segments && self.retired.is_empty() && !self.is_busy)
    }

    /// Whether a snapshot with erased history has arrived after the others were deleted, and still exists.
    pub(crate) const fn has_erased_snapshot(&self) -> bool {
        self.late_deletion.is_some()
    }

    /// Whether the directories may contain old segments or snapshots that couldn't be deleted.
    pub const fn has_stray_files(&self) -> bool {
        self.has_stray_files
    }

    pub(crate) const fn keep_policy(&self) -> KeepPolicy {
        self.retention.policy()
    }

    /// Whether a merge runs or is due.
    pub(crate) const fn is_merging(&self) -> bool {
        self.retention.is_merging()
    }

    pub(crate) const fn set_slowest_follower(&mut self, follower: Option<FollowerPosition>) {
        self.slowest_follower = follower;
    }

    pub(crate) const fn set_sends_snapshot(&mut self, sends: bool) {
        self.sends_snapshot = sends;
    }

    /// See [`Plan::defers_snapshot`].
    pub(crate) const fn defers_snapshot(&self) -> bool {
        self.last_plan.defers_snapshot
    }

    pub(crate) const fn set_awaits_snapshot(&mut self, awaits: bool) {
        self.awaits_snapshot = awaits;
    }

    pub fn is_writing_snapshot(&self) -> bool {
        self.stage == SnapshotStage::Writing
    }

    /// Reports that the started snapshot and its marker are durable.
    pub fn snapshot_stored(&mut self, marker: SnapshotMarker) {
        self.stage = SnapshotStage::DeletingOld;
        self.snapshot_installed(marker);
    }

    /// Reports that the started snapshot has failed.
    pub fn snapshot_failed(&mut self) {
        self.stage = SnapshotStage::NotStarted;
        // While the snapshot was being written, obsolete snapshots without a marker were kept.
        self.retention.force_check();
    }

    /// Reports that a snapshot from the leader has replaced the state, and that its marker is durable.
    pub fn snapshot_installed(&mut self, marker: SnapshotMarker) {
        self.retention.saved(marker, self.is_tight());
    }

    /// Reports that a snapshot from the leader is on disk. The snapshot will be installed, unless this member receives
    /// the leader's log entries first.
    pub fn snapshot_received(&mut self, marker: SnapshotMarker) {
        // The file has replaced a layer that this member has just written for the same entry.
        let replaced = |own: &&mut PendingMarker| own.marker == marker && own.origin == SnapshotOrigin::Layer;
        self.markers.iter_mut().filter(replaced).for_each(|own| own.origin = SnapshotOrigin::Whole);

        // The transfer may have begun before an erasure. The policy would keep the file like any other old snapshot.
        if marker.index < self.first_clean.snapshot {
            self.late_deletion = Some(LateDeletion::Due);
        }

        self.retention.received(marker);
        (self.shortage.lacks_snapshot_space, self.shortage.is_freeing_space) = (false, false);
    }

    const fn is_short(&self) -> bool {
        self.shortage.segment_error.is_some() || self.shortage.lacks_snapshot_space
    }

    /// See [`Plan::is_scarce`].
    const fn is_tight(&self) -> bool {
        self.is_short() || self.last_plan.is_scarce
    }

    /// Whether [`Self::next_merge`] will return a snapshot.
    pub const fn has_merge(&self) -> bool {
        let shares_name = self.rewrites_newest && matches!(self.stage, SnapshotStage::Writing);
        let shares_space = !matches!(self.stage, SnapshotStage::NotStarted) && self.is_tight();
        self.retention.has_merge() && !shares_name && (!shares_space || self.shortage.lacks_marker_space)
    }

    /// The name of a snapshot whose layers have to be merged ([`ringd_storage::snapshot::Publish::merging`]).
    /// [`Self::merge_ended`] must follow. Snapshots may be created in the meantime.
    pub fn next_merge(&mut self) -> Option<String> {
        if self.has_merge() { self.retention.take_merge() } else { None }
    }

    /// Reports the end of a merge.
    pub fn merge_ended(&mut self, is_published: bool) {
        self.retention.merged(is_published);
    }

    /// Whether unneeded snapshots may still exist.
    pub const fn retains(&self) -> bool {
        self.retention.is_under_way() || self.history.has_unselected_files()
    }

    /// Whether the disk has ample space, so that `bytes` of unneeded data can stay for some time.
    #[must_use]
    pub const fn is_ample(&self, bytes: u64) -> bool {
        !self.is_short() && bytes < self.last_plan.ample_bytes
    }

    /// Whether removed files of `bytes` may be freed slowly. Not if their space is needed, or if they may contain erased history.
    #[must_use]
    pub const fn can_free_slowly(&self, bytes: u64) -> bool {
        self.is_ample(bytes) && self.last_plan.frees_slowly && self.erasing.is_none() && self.late_deletion.is_none()
    }

    /// Reports that a snapshot from the leader doesn't fit on the disk. The next jobs delete unneeded files, to make room for
    /// the leader's next attempt.
    pub fn make_room(&mut self) {
        (self.shortage.lacks_snapshot_space, self.shortage.is_freeing_space) = (true, true);
        if !self.retention.keep_newest_only() {
            self.retention.request_garbage_check();
        }
    }

    /// Appends the records of a turn, or stores them until there is space.
    ///
    /// # Errors
    /// A write has failed. The process must end.
    pub fn append(&mut self, append: &Append) -> Result<(), AppendError> {
        if self.waiting.is_empty() {
            let mut written = 0;
            match self.append_from(append, &mut written) {
                Err(AppendError::NoSpace { .. }) => self.waiting.push_back((append.clone(), written)),
                result => return result,
            }
        } else if let Some((last, 0)) = self.waiting.back_mut()
            && last.is_hard_state_only()
            && append.is_hard_state_only()
        {
            // Without space, a member repeatedly starts elections. Only the last hard state is relevant.
            let must_sync = last.must_sync || append.must_sync;
            *last = Append { must_sync, ..append.clone() };
        } else {
            self.waiting.push_back((append.clone(), 0));
        }
        Ok(())
    }

    /// Appends the waiting records for which there is space.
    fn append_waiting(&mut self) {
        while let Some((append, mut written)) = self.waiting.pop_front() {
            // Other errors are returned again when the next sync starts.
            if self.append_from(&append, &mut written).is_err() {
                self.waiting.push_front((append, written));
                break;
            }
        }
    }

    /// Appends all records but the first `written` ones, and updates this number after each frame.
    fn append_from(&mut self, append: &Append, written: &mut usize) -> Result<(), AppendError> {
        let frame_bytes_max = FRAME_BYTES_MAX.min(self.wal.options().segment_bytes / 4);
        let mut frame = self.wal.begin();
        for (number, record) in append.records().enumerate().skip(*written) {
            match record {
                Record::Entry(entry) => frame.push_entry(&entry),
                Record::HardState(state) => frame.push_hard_state(&state),
                Record::SnapshotMarker { marker, replaces_log: true } => frame.push_snapshot_received(marker),
                Record::SnapshotMarker { marker, replaces_log: false } => frame.push_snapshot_taken(marker),
            }
            if frame.bytes() >= frame_bytes_max {
                self.appended_bytes += frame.finish()?.bytes;
                *written = number + 1;
                frame = self.wal.begin();
            }
        }

        if !frame.is_empty() {
            self.appended_bytes += frame.finish()?.bytes;
        }
        if append.must_sync {
            debug_assert!(append.ready.0 >= self.appended.0, "invariant 5: appends are written in their order");
            self.appended = append.ready;
        }
        Ok(())
    }

    /// Appends the marker of a snapshot that this member has created. The marker is durable when [`Wal::durable`] reaches the
    /// returned index.
    ///
    /// # Errors
    /// [`AppendError::NoSpace`] if the marker has to wait for space. After other errors, the process must end.
    pub fn append_snapshot_marker(&mut self, marker: SnapshotMarker) -> Result<WalIndex, AppendError> {
        let mut frame = self.wal.begin();
        frame.push_snapshot_taken(marker);
        Ok(frame.finish()?.index)
    }

    /// The size of all frames since the start.
    pub const fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    /// Starts a sync of all appended records, unless all are durable or another sync is in progress. Also returns the last
    /// append that the sync makes durable.
    ///
    /// # Errors
    /// [`AppendError::Poisoned`].
    pub fn begin_sync(&mut self) -> Result<Option<(SyncTicket<M>, ReadyNumber)>, AppendError> {
        if self.wal.sync_in_flight() {
            return Ok(None);
        }
        let Some(ticket) = self.wal.begin_sync()? else { return Ok(None) };
        self.syncs.sync_begins(self.appended_bytes);
        Ok(Some((ticket, self.appended)))
    }

    /// Reports that a sync has succeeded.
    pub fn finish_sync(&mut self, ticket: SyncTicket<M>) {
        self.wal.finish_sync(ticket);
    }

    /// Reports the duration of the sync that has just succeeded.
    #[doc(hidden)]
    pub fn sync_took(&mut self, time: Duration) {
        self.syncs.sync_took(time);
    }

    /// The duration of the last sync, if it has ended since the last call.
    pub(crate) const fn take_sync_time(&mut self) -> Option<Duration> {
        self.syncs.last_time.take()
    }

    /// Whether entries wait for a segment that the disk has space for.
    pub(crate) fn awaits_segment(&self) -> bool {
        self.requests.is_spare_urgent && self.wal.spares_ready() == 0 && !self.is_full()
    }

    /// Reports that a write or a sync has failed. Nothing is appended or synced afterwards.
    pub fn poison(&mut self, reason: &str) -> AppendError {
        self.wal.poison(reason)
    }

    /// Reports the end of a turn, after its appends.
    ///
    /// `queued_bytes` is the size of the admitted proposals that wait for a leader. They will be appended in one turn, possibly
    /// after other appends such as hard states or entries of a former leader. `state_bytes` is the size of the state, and
    /// `applied` the last applied entry.
    ///
    /// Returns whether all requests that wait for space must be checked again, because there is space for one of them, or
    /// because [`Self::is_full`] has changed.
    #[must_use]
    pub fn end_turn(&mut self, queued_bytes: u64, state_bytes: u64, applied: RaftIndex) -> bool {
        if !self.waiting.is_empty() {
            self.append_waiting();
        }
        self.append_markers();
        self.requests.peer_bytes = 0;
        self.requests.admitted_bytes = queued_bytes;
        // A member that proceeds with the log may get no further snapshot. If it needs one, it soon runs out of entries.
        self.shortage.lacks_snapshot_space &= applied == self.applied;
        (self.state_bytes, self.applied) = (state_bytes, applied);
        if self.stage != SnapshotStage::Writing {
            self.retention.passed(applied);
        }
        let was_full = self.is_full();
        self.last_plan = self.plan();
        let will_free_space = self.stage != SnapshotStage::NotStarted
            || self.retention.merges()
            || self.shortage.lacks_segment_space
                && (self.last_plan.can_give_way || self.recent.may_free_space(self.now));
        if let Some(error) =
            self.shortage.segment_error.as_ref().filter(|_| !self.shortage.is_log_full && !will_free_space)
        {
            self.notices.push(DiskNotice::NoSpace(error.clone()));
            self.shortage.is_log_full = true;
        }

        if self.last_plan.job.is_none() {
            self.shortage.is_freeing_space = self.shortage.lacks_snapshot_space;
        }
        self.check_state_size();
        let needed = queued_bytes + self.requests.awaited_bytes + self.reserve_bytes();
        let fits = self.requests.awaited_bytes > 0 && needed <= self.room_bytes();
        if fits {
            self.requests.awaited_bytes = 0;
        }
        fits || was_full != self.is_full()
    }

    /// Reports the part of the state that can't be freed before the next write. Snapshots need space for it, but it must not
    /// prevent that write.
    pub const fn set_compacted_deletion_bytes(&mut self, bytes: u64) {
        self.compacted_deletion_bytes = bytes;
    }

    /// Reports the size of the index of a full snapshot. If it counted as outdated data, each merge would cause the next one.
    pub(crate) const fn set_snapshot_index_bytes(&mut self, bytes: u64) {
        self.snapshot_index_bytes = bytes;
    }

    fn check_state_size(&mut self) {
        let limit_bytes = self.last_plan.state_bytes_max;
        let state_bytes = self.state_bytes.saturating_sub(self.compacted_deletion_bytes);
        if !self.shortage.is_state_too_large && state_bytes > limit_bytes {
            (self.shortage.is_state_too_large, self.is_check_due) = (true, true);
            self.notices.push(DiskNotice::StateTooLarge { state_bytes, limit_bytes });
        } else if self.shortage.is_state_too_large && state_bytes <= limit_bytes / 100 * CLEAR_PERCENT {
            self.shortage.is_state_too_large = false;
            self.notices.push(DiskNotice::StateFits);
        }
    }

    /// Whether clients' writes, or those that enlarge the state, are rejected because of the disk.
    pub const fn is_full(&self) -> bool {
        self.shortage.is_log_full || self.shortage.is_state_too_large || self.cannot_store()
    }

    const fn cannot_store(&self) -> bool {
        self.shortage.lacks_blocks || self.shortage.lacks_mirror_space || self.has_lost_segment
    }

    /// Whether a file of the newest snapshot was found missing since the last call.
    pub(crate) const fn take_lost_layer(&mut self) -> bool {
        std::mem::replace(&mut self.has_lost_layer, false)
    }

    /// Whether there was a [`PlanNotice::SegmentLost`]. Clients' writes are rejected from then on.
    pub(crate) const fn has_lost_segment(&self) -> bool {
        self.has_lost_segment
    }

    /// Reports whether a sync waits for space in etcd's directory. No entries are accepted in the meantime, because they would
    /// stay in memory.
    pub const fn set_mirror_shortage(&mut self, is_short: bool) {
        self.shortage.lacks_mirror_space = is_short;
    }

    /// Reports that a sync waits for free blocks. `reason` is the error, or `None` if the sync continues. Clients' writes are
    /// rejected in the meantime.
    pub fn set_block_shortage(&mut self, reason: Option<String>) {
        if self.shortage.lacks_blocks != reason.is_some() {
            self.shortage.lacks_blocks = reason.is_some();
            self.notices.push(reason.map_or(DiskNotice::SpaceAvailable, DiskNotice::NoSpace));
        }
    }

    /// Whether space is missing that other programs may free, so that [`Self::retry_allocation`] should be called regularly.
    pub const fn lacks_room(&self) -> bool {
        self.shortage.segment_error.is_some()
            || self.shortage.is_state_too_large
            || !self.last_plan.may_fit_full_snapshot
    }

    /// Whether copies of the log's files may share its blocks, so that [`Self::check_disk`] should be called regularly.
    pub fn is_guarded(&self) -> bool {
        !self.wal.guarded().is_empty()
    }

    /// Requests a check of the disk.
    pub const fn check_disk(&mut self) {
        self.is_check_due = true;
    }

    /// Requests a check of the disk, and another attempt to create a segment, because other programs may have freed space.
    pub fn retry_allocation(&mut self) {
        self.shortage.segment_error = None;
        self.is_check_due = true;
    }

    /// Notices what other programs and threads have done to the disk. Called after a second without jobs.
    #[doc(hidden)]
    pub fn poll_disk(&mut self) {
        if self.lacks_room() { self.retry_allocation() } else { self.check_disk() }
    }

    /// Whether a request waits for a spare segment, which should therefore be created at once.
    pub const fn is_spare_urgent(&self) -> bool {
        self.requests.is_spare_urgent
    }

    /// The part of the next spare segment, in thousandths, that should be written by now. It should be complete when three
    /// quarters of the current segment are used, so that no request has to wait for it.
    #[must_use]
    pub fn spare_due_per_mille(&self) -> u64 {
        match self.wal.spares_ready() {
            _ if self.requests.is_spare_urgent => 1000,
            0 => self.wal.tail_used_per_mille() * 4 / 3,
            _ => 0,
        }
    }

    /// How the job that creates a spare segment proceeds at the moment.
    #[doc(hidden)]
    #[must_use]
    pub fn fill_schedule(&self) -> FillSchedule {
        FillSchedule { due_per_mille: self.spare_due_per_mille(), lacks_bandwidth: self.syncs.lacks_bandwidth() }
    }

    /// The notices since the last call.
    pub fn take_notices(&mut self) -> Vec<DiskNotice> {
        std::mem::take(&mut self.notices)
    }

    /// Like [`Self::take_notices`].
    #[doc(hidden)]
    pub fn take_plan_notices(&mut self) -> Vec<PlanNotice> {
        std::mem::take(&mut self.plan_notices)
    }
}
