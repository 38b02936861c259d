//! The disk space of a member: which writes fit into the log, when segments are created, reused and deleted, when a snapshot
//! has to free space, and when the layers of incremental snapshots are merged.
//!
//! The caller runs the blocking work, which consists of syncs and [`FileJob`]s, on another thread, and reports the results.
//! The server and the simulator use the same code.
//!
//! Invariants:
//! 1. Admitted writes can be appended. Neither clients nor other members can fill the log so far that an append fails.
//! 2. A new segment leaves enough space for the next snapshot, so that old segments can be deleted at any time.
//! 3. If space is short, writes wait while a snapshot may free some, and are rejected otherwise. Deletions may use half of the
//!    reserve, so they are still accepted after other writes are rejected.
//! 4. A part of the log's space, the reserve, is kept for elections, membership changes and snapshot markers.
//! 5. If the disk was full at the start, even the reserved space may be missing. Appends then wait for space in their order,
//!    and no append counts as persisted before all earlier ones.
//! 6. History files are removed before a write is rejected for lack of a segment.

use std::collections::VecDeque;
use std::time::Duration;
use std::{fmt, io};

use ringd_storage::dir::usage::Usage;
use ringd_storage::ids::{RaftIndex, SegmentSeq, UnixNanos, WalIndex};
use ringd_storage::io::medium::Medium;
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::log::prepare::{PrepareError, Retired, Spare, discard, prepare_spare};
use ringd_storage::log::record::Record;
use ringd_storage::log::wal::{AppendError, Checked, Guarded, SPARES_MAX, SyncTicket, Wal};
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::payload::{KeyWrite, WriteMethod};
use ringd_storage::snapshot::{self, retain_with_history};

use super::disk_budget::{reserve_bytes, state_bytes_max};
use super::history_retention::{FirstClean, HistoryJob, HistoryLimit, HistoryRetention, HistoryUpdate, is_expired};
use super::retention::{KeepPolicy, SnapshotRetention};
use crate::event::{Input, SnapshotLimit};
use crate::raft::entries::{Append, ReadyNumber};
use crate::raft::message::{PeerMessage, is_forwarded_proposal, room_for};
use crate::step::Step;
use crate::v2::Store;

#[doc(hidden)]
pub use crate::compat::WriteRefusal;

/// Approximate maximum size of a frame. The records of a turn of the event loop are split into several frames if necessary, so
/// that no frame needs a whole segment.
const FRAME_BYTES_MAX: u64 = 4 << 20;
/// The size of the spare that follows a smaller segment, such as the first one. Writes have to wait if they fill that segment
/// before the spare is ready, and a busy disk needs many seconds for a spare of the usual size. This one has room for the largest
/// write of the default settings.
const EARLY_SPARE_BYTES: u64 = 16 << 20;
/// Approximate maximum by which a log entry exceeds the size of the client's request. The entry also contains the time,
/// and describes the client.
const WRITE_OVERHEAD_BYTES: u64 = 256;
/// A state that was too large for the disk has to shrink to this percentage of the limit before it may grow again.
const CLEAR_PERCENT: u64 = 95;
/// Maximum number of waiting messages in [`ForwardedProposals`], which limits their memory. A message has up to about one MiB,
/// or a single larger proposal.
const FORWARDED_MAX: usize = 64;

/// Whether a client's write can be proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Yes,
    /// The write has to wait until there is more space, or until earlier writes and deletions have been applied, so that the
    /// size of the state is known. Then the check is repeated.
    Later,
    Refused(WriteRejection),
}

/// The reason why a client's write can't be proposed.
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

/// Work on files for a thread that may block. At most one job runs at a time.
#[derive(Debug)]
pub struct FileJob<M: Medium> {
    wal: M,
    snapshots: M,
    task: FileTask<M>,
}

#[derive(Debug)]
enum FileTask<M: Medium> {
    /// Create a spare segment of `bytes`, possibly from a segment that is no longer needed. Fails if a new file would leave
    /// less than `leave_bytes` free. With `wipes`, the spare only has zeros.
    CreateSpare {
        bytes: u64,
        recycle: Option<Retired>,
        leave_bytes: u64,
        wipes: bool,
    },
    /// Delete a segment that is no longer needed.
    DeleteSegment(Retired),
    /// Delete the snapshots up to `newest`, except for the last `keep` and their layers. Also delete later snapshots
    /// that end before `applied`, because they are obsolete. Old snapshots from `history_from` on become history files.
    DeleteSnapshots {
        keep: usize,
        newest: SnapshotMarker,
        applied: RaftIndex,
        history_from: Option<RaftIndex>,
    },
    /// Delete the earlier snapshots and history files, because they contain erased history.
    EraseSnapshots(FirstClean),
    UpdateHistory(HistoryJob),
    /// Measure the free space, and check whether the log still owns the blocks of these segments.
    Check(Vec<Guarded<M>>),
}

#[derive(Debug)]
pub struct FileJobResult<M: Medium> {
    result: FileTaskResult<M>,
    usage: io::Result<Usage>,
}

#[derive(Debug)]
enum FileTaskResult<M: Medium> {
    CreateSpare(Result<Spare<M>, PrepareError>),
    DeleteSegment(Result<(), PrepareError>),
    DeleteSnapshots(io::Result<Option<snapshot::Kept>>),
    EraseSnapshots(RaftIndex, io::Result<()>),
    UpdateHistory(io::Result<HistoryUpdate>),
    Check(Vec<Checked>),
}

impl<M: Medium> FileJob<M> {
    /// Lets the job use other handles for the directories of the log and of the snapshots.
    #[must_use]
    pub fn with_directories(self, wal: M, snapshots: M) -> Self {
        Self { wal, snapshots, ..self }
    }

    /// Performs the work. Calls `pace` at regular intervals during long writes.
    pub fn run(self, pace: &mut dyn FnMut()) -> FileJobResult<M> {
        let Self { wal, snapshots, task } = self;
        let result = match task {
            FileTask::CreateSpare { bytes, recycle, leave_bytes, wipes } => {
                let spare = create_spare(&wal, bytes, recycle, leave_bytes, pace);
                FileTaskResult::CreateSpare(if wipes { spare.and_then(|spare| spare.wipe(&wal, pace)) } else { spare })
            }
            FileTask::DeleteSegment(retired) => FileTaskResult::DeleteSegment(discard(&wal, &retired)),
            FileTask::DeleteSnapshots { keep, newest, applied, history_from } => {
                FileTaskResult::DeleteSnapshots(retain_with_history(&snapshots, keep, newest, applied, history_from))
            }
            FileTask::EraseSnapshots(clean) => {
                let erased = clean.erase(&wal, &snapshots).and(snapshot::remove_before(&snapshots, clean.snapshot));
                FileTaskResult::EraseSnapshots(clean.snapshot, erased)
            }
            FileTask::UpdateHistory(job) => FileTaskResult::UpdateHistory(job.run(&wal, &snapshots)),
            FileTask::Check(guarded) => FileTaskResult::Check(guarded.into_iter().map(Guarded::check).collect()),
        };
        FileJobResult { result, usage: Usage::measure(&wal, &snapshots) }
    }
}

fn create_spare<M: Medium>(
    wal: &M,
    bytes: u64,
    mut recycle: Option<Retired>,
    leave_bytes: u64,
    pace: &mut dyn FnMut(),
) -> Result<Spare<M>, PrepareError> {
    if let Some(other_size) = recycle.take_if(|retired| retired.bytes() != bytes) {
        discard(wal, &other_size)?;
    }
    if recycle.is_none() && leave_bytes > 0 {
        let failed = |source| PrepareError::Io { what: "determine the free space of", file: wal.path_of(""), source };
        let wanted_bytes = bytes + leave_bytes;
        if wal.free_bytes().map_err(failed)? < wanted_bytes {
            return Err(PrepareError::NoSpace { file: wal.path_of(""), wanted_bytes });
        }
    }
    prepare_spare(wal, bytes, recycle, pace)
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
    /// See [`crate::event::Effects::adopted`].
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
    /// Whether a request waits for a spare segment. The segment is then created without pauses, and an additional one if all
    /// usual ones are ready.
    is_spare_urgent: bool,
}

/// The lack of disk space.
#[derive(Debug, Default)]
struct SpaceShortage {
    /// The error of the last attempt to create a segment.
    segment_error: Option<String>,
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
///    before and the reserve. Otherwise the write waits, and the next spare is created without pauses.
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
    /// The first entry that a follower has yet to get from the segments.
    first_for_followers: Option<RaftIndex>,
    stage: SnapshotStage,
    /// Whether the snapshot in progress has the name of the newest one, to which a merge could write, too.
    rewrites_newest: bool,
    markers: VecDeque<PendingMarker>,
    /// Whether the node applies no entries until it gets a snapshot from the leader.
    awaits_snapshot: bool,
    /// The last append with [`Append::must_sync`] that was written completely.
    appended: ReadyNumber,
    appended_bytes: u64,
    /// Appends that wait for space, each with the number of its records that are already in the log.
    waiting: VecDeque<(Append, usize)>,
    requests: SpaceRequests,
    shortage: SpaceShortage,
    /// Segments that no snapshot needs. They are reused or deleted.
    retired: VecDeque<Retired>,
    usage: Usage,
    /// Whether to measure the free space again.
    is_check_due: bool,
    state_bytes: u64,
    /// The part of `state_bytes` that doesn't count for the limit of the state.
    compacted_deletion_bytes: u64,
    applied: RaftIndex,
    /// Whether [`DiskNotice::EntryTooLarge`] was sent.
    has_reported_large_entry: bool,
    notices: Vec<DiskNotice>,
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
            .field("usage", &self.usage)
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
        Self {
            wal,
            snapshots,
            retention: SnapshotRetention::new(policy, newest),
            history: HistoryRetention::default(),
            keep_from: RaftIndex::ZERO,
            first_for_followers: None,
            stage: SnapshotStage::NotStarted,
            rewrites_newest: false,
            markers: VecDeque::new(),
            awaits_snapshot: false,
            appended: ReadyNumber(0),
            appended_bytes: 0,
            waiting: VecDeque::new(),
            requests: SpaceRequests::default(),
            shortage: SpaceShortage::default(),
            retired: VecDeque::new(),
            usage,
            is_check_due: false,
            state_bytes: 0,
            compacted_deletion_bytes: 0,
            applied: RaftIndex::ZERO,
            has_reported_large_entry: false,
            notices: Vec::new(),
            erasing: None,
            first_clean: FirstClean::default(),
            after_seal: SegmentSeq::ZERO,
            late_deletion: None,
            is_busy: false,
            has_stray_files: false,
        }
    }

    /// Keeps the key history for `time`, as far as there is space. Zero removes the history files of earlier processes.
    #[must_use]
    pub fn with_history(self, time: Duration) -> Self {
        Self { history: HistoryRetention::new(time), ..self }
    }

    /// The size of the history files. While there are any, [`Self::check_disk`] should be called regularly, because other
    /// programs may fill the disk.
    pub const fn history_bytes(&self) -> u64 {
        self.history.bytes()
    }

    /// The size that the history files may have at the moment.
    pub fn history_bytes_max(&self) -> u64 {
        self.history.bytes_max(self.history_limit(), &self.usage)
    }

    fn history_limit(&self) -> HistoryLimit {
        let limit = HistoryLimit::new(self.wal.options().segment_bytes, self.state_bytes);
        let SpaceShortage { lacks_snapshot_space, lacks_blocks, lacks_mirror_space, .. } = self.shortage;
        if lacks_snapshot_space || lacks_blocks || lacks_mirror_space { limit.at_most(0) } else { limit }
    }

    /// Reports the time, by which the history expires.
    pub(crate) const fn set_time(&mut self, now: UnixNanos) {
        self.history.set_time(now);
    }

    /// Reports that the disk had no space for a snapshot or a merge.
    pub(crate) const fn shrink_history(&mut self) {
        self.history.give_way();
    }

    fn history_task(&mut self) -> Option<FileTask<M>> {
        let (log, limit) = ((self.wal.identity(), self.first_clean.segment), self.history_limit());
        self.history.next_job(&mut self.retired, log, limit, &self.usage).map(FileTask::UpdateHistory)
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
        let SpaceShortage { is_log_full, is_state_too_large, lacks_blocks, lacks_mirror_space, .. } = self.shortage;
        let lacks_blocks = lacks_blocks || lacks_mirror_space;
        let is_ample = !is_state_too_large && !lacks_blocks && left.is_some_and(|left| left >= reserve);
        let change = if is_ample { SizeChange::Unchanged } else { change() };
        let reserve_kept = if change == SizeChange::Shrinks { reserve / 2 } else { reserve };
        if lacks_blocks || is_state_too_large && change == SizeChange::Grows {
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

    /// Records a request that has to wait for space, so that [`Self::end_turn`] reports when there is enough.
    fn await_room(&mut self, bytes: u64) {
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
    pub fn room(&self) -> Input<'static> {
        let can_expire = self.room_bytes() > self.reserve_bytes() / 4 * 3;
        Input::DiskSpace { can_expire, needs_snapshot: self.needs_snapshot(), snapshot_limit: self.snapshot_limit() }
    }

    /// Whether space is short and a snapshot would free some: old segments, or older snapshots of a larger state.
    fn needs_snapshot(&self) -> bool {
        let frees_space = self.has_applied_segments() || self.usage.snapshots > self.snapshot_needs();
        self.is_short() && self.stage == SnapshotStage::NotStarted && !self.retention.keeps_all() && frees_space
    }

    /// Whether a snapshot of the current state would make old segments obsolete.
    fn has_applied_segments(&self) -> bool {
        self.wal.oldest_sealed_end().is_some_and(|end| end <= self.applied)
    }

    /// Keys with small values need only half as much space in a snapshot as in memory.
    const fn may_fit_full_snapshot(&self) -> bool {
        self.usage.snapshots_free >= self.state_bytes / 2
    }

    /// The kinds of snapshots for which the disk has space.
    fn snapshot_limit(&self) -> SnapshotLimit {
        if self.is_narrow() && self.retention.is_merging() {
            SnapshotLimit::NoSnapshot
        } else if !self.may_fit_full_snapshot() {
            SnapshotLimit::IncrementalOnly
        } else if self.is_narrow() && self.usage.snapshots_free >= self.state_bytes {
            SnapshotLimit::FullOnly
        } else {
            SnapshotLimit::Any
        }
    }

    /// The space for the next snapshot, including the possible growth of the state until it starts.
    const fn snapshot_needs(&self) -> u64 {
        self.state_bytes + self.wal.options().segment_bytes
    }

    /// Reports that the node has started a snapshot. [`Self::snapshot_stored`] or [`Self::snapshot_failed`] must follow.
    pub fn snapshot_begins(&mut self) {
        self.stage = SnapshotStage::Writing;
    }

    /// Like [`Self::snapshot_begins`], for a snapshot that ends with this entry.
    pub(crate) fn snapshot_begins_at(&mut self, index: RaftIndex) {
        self.snapshot_begins();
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

    /// Whether old segments and snapshots stay, because the changes after the erased ones have yet to be copied from them. If
    /// space is scarce, there is no such copy.
    fn keeps_later_history(&self) -> bool {
        self.erasing == Some(Erasing::Sealed) && !self.is_narrow()
    }

    /// The next job of an erasure, if there is one.
    fn erasing_task(&mut self) -> Option<FileTask<M>> {
        if self.late_deletion == Some(LateDeletion::Due) {
            self.late_deletion = Some(LateDeletion::Running);
            return Some(FileTask::EraseSnapshots(self.first_clean));
        }

        match self.erasing? {
            Erasing::WipingSpares if self.can_give_up_spare() => {
                // The usual jobs wipe or delete it.
                self.retired.extend(self.wal.take_used_spare());
                None
            }
            Erasing::SnapshotsDue(before) if self.retention.cancel_merge() => {
                self.first_clean = FirstClean { segment: self.after_seal, snapshot: before };
                // The job removes these files, too.
                self.retired.retain(|file| !is_expired(file));
                Some(FileTask::EraseSnapshots(self.first_clean))
            }
            _ => None,
        }
    }

    fn has_erasing_task(&self) -> bool {
        match self.erasing {
            _ if self.late_deletion == Some(LateDeletion::Due) => true,
            Some(Erasing::WipingSpares) => self.wal.has_used_spare() && self.can_give_up_spare(),
            Some(Erasing::SnapshotsDue(_)) => !self.retention.is_merging(),
            _ => false,
        }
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

    pub(crate) const fn set_first_for_followers(&mut self, first: Option<RaftIndex>) {
        self.first_for_followers = first;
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
        self.retention.saved(marker, self.is_narrow());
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

    /// Whether [`Self::next_merge`] will return a snapshot.
    pub const fn has_merge(&self) -> bool {
        let shares_name = self.rewrites_newest && matches!(self.stage, SnapshotStage::Writing);
        // Side by side, a merge and a snapshot can both run out of space, although either one fits.
        let shares_space = !matches!(self.stage, SnapshotStage::NotStarted) && self.is_narrow();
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
        !self.is_short() && self.usage.snapshots_free / 2 > bytes + self.state_bytes
    }

    /// Whether removed files of `bytes` may be freed slowly. Not if their space is needed, or if they may contain erased history.
    #[must_use]
    pub const fn can_free_slowly(&self, bytes: u64) -> bool {
        // Otherwise, more history would give way for space that is about to be free.
        let free_min = HistoryLimit::new(self.wal.options().segment_bytes, self.state_bytes).free_bytes_min();
        let displaces_history = self.history.bytes() > 0 && self.usage.snapshots_free < free_min;
        self.is_ample(bytes) && !displaces_history && self.erasing.is_none() && self.late_deletion.is_none()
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
        Ok(self.wal.begin_sync()?.map(|ticket| (ticket, self.appended)))
    }

    /// Reports that a sync has succeeded.
    pub fn finish_sync(&mut self, ticket: SyncTicket<M>) {
        self.wal.finish_sync(ticket);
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
        let will_free_space = self.stage != SnapshotStage::NotStarted || self.retention.merges();
        if let Some(error) =
            self.shortage.segment_error.as_ref().filter(|_| !self.shortage.is_log_full && !will_free_space)
        {
            self.notices.push(DiskNotice::NoSpace(error.clone()));
            self.shortage.is_log_full = true;
        }

        if !self.has_job() {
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

    fn check_state_size(&mut self) {
        let limit_bytes = state_bytes_max(&self.usage, self.wal.options().segment_bytes);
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
        let SpaceShortage { is_log_full, is_state_too_large, lacks_blocks, lacks_mirror_space, .. } = self.shortage;
        is_log_full || is_state_too_large || lacks_blocks || lacks_mirror_space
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
        self.shortage.segment_error.is_some() || self.shortage.is_state_too_large || !self.may_fit_full_snapshot()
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

    /// Whether a request waits for a spare segment, which should therefore be created without pauses.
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

    /// The notices since the last call.
    pub fn take_notices(&mut self) -> Vec<DiskNotice> {
        std::mem::take(&mut self.notices)
    }

    /// Removes the segments from the log that no snapshot needs. Those that a follower needs stay while the disk has ample
    /// space, unless the history is being erased.
    fn retire(&mut self) {
        if self.keeps_later_history() {
            return;
        }
        let is_early = mutation::is_on(Mutation::RetireEarly) && self.keep_from > RaftIndex::ZERO;
        let may_keep = self.erasing.is_none() && self.is_ample(SPARES_MAX as u64 * self.wal.options().segment_bytes);
        let keep_from = self.first_for_followers.filter(|_| may_keep).unwrap_or(self.keep_from).min(self.keep_from);
        self.retired.extend(self.wal.retire(if is_early { self.applied.next() } else { keep_from }));
    }

    /// Whether [`Self::next_job`] will return a job.
    #[must_use]
    pub fn has_job(&self) -> bool {
        self.wants_spare()
            || !self.retired.is_empty()
            || self.retention.is_due() && !self.keeps_later_history()
            || self.retention.missing_bytes().is_some()
            || self.has_surplus()
            || self.is_check_due
            || self.has_erasing_task()
            || self.history.is_due(self.history_limit(), &self.usage)
    }

    /// The number of spare segments to keep. A follower that needs a snapshot appends almost nothing before it has the snapshot,
    /// so it gives up all spares if the snapshot doesn't fit, as long as the current segment has room for the marker.
    fn spares_needed(&self) -> usize {
        let is_idle = !self.requests.is_spare_urgent && self.waiting.is_empty();
        let can_do_without = is_idle && self.wal.tail_room_bytes() >= self.reserve_bytes() / 2;
        if self.shortage.lacks_snapshot_space && can_do_without { 0 } else { self.wal.options().spares }
    }

    /// Whether to delete spare segments, because space is short.
    fn has_surplus(&self) -> bool {
        self.shortage.is_freeing_space && self.wal.spares_ready() > self.spares_needed()
    }

    fn wants_spare(&self) -> bool {
        // If requests wait although all usual spares are ready, the next spare would be late, too.
        let has_all = self.wal.spares_ready() == self.wal.options().spares;
        let needs_additional = self.requests.is_spare_urgent && has_all && !self.shortage.is_freeing_space;
        let is_possible = self.shortage.segment_error.is_none() || !self.retired.is_empty();
        (self.wal.spares_ready() < self.spares_needed() || needs_additional) && is_possible
    }

    /// The size of the next spare segment.
    fn spare_bytes(&self) -> u64 {
        let segment_bytes = self.wal.options().segment_bytes;
        let is_early = self.wal.tail_capacity_bytes() < EARLY_SPARE_BYTES && self.wal.spares_ready() == 0;
        if is_early && self.retired.is_empty() { segment_bytes.min(EARLY_SPARE_BYTES) } else { segment_bytes }
    }

    /// Whether to keep the next obsolete segment as an additional spare.
    fn keeps_retired(&self) -> bool {
        let segment_bytes = self.wal.options().segment_bytes;
        let fits = self.retired.front().is_some_and(|retired| retired.bytes() == segment_bytes);
        let takes_more =
            self.wal.spares_ready() < SPARES_MAX && !self.shortage.is_freeing_space && self.erasing.is_none();
        fits && takes_more && self.is_ample(SPARES_MAX as u64 * segment_bytes)
    }

    /// The next step towards a merge that waits for space. Deletes obsolete segments if this frees enough space, and also
    /// spares if the current segment has room for all admitted writes. Otherwise, deletes older snapshots and the segments that
    /// only these snapshots need.
    fn make_room_to_merge(&mut self) -> Option<FileTask<M>> {
        let needed = self.retention.missing_bytes()?;
        let (wal, free) = (&self.wal, self.usage.snapshots_free);
        let spares = if self.can_give_up_spare() { wal.spares_ready() } else { 0 };
        let unneeded_bytes = (self.retired.len() + spares) as u64 * wal.options().segment_bytes;
        if self.usage.is_shared && free + unneeded_bytes >= needed {
            let unneeded = self.retired.pop_front().or_else(|| self.wal.take_spare());
            if let Some(unneeded) = unneeded {
                return Some(FileTask::DeleteSegment(unneeded));
            }
        }
        if !self.retention.keep_newest_only() {
            self.retention.has_room(free, true);
        }
        Some(FileTask::Check(Vec::new()))
    }

    /// The next job, if there is one.
    pub fn next_job(&mut self) -> Option<FileJob<M>> {
        // A segment can only be retired after a sync has published its successor, which may have happened since the last call.
        self.retire();
        let task = if let Some(task) = self.erasing_task().or_else(|| self.history_task()) {
            task
        } else if !self.keeps_later_history()
            && let Some((keep, newest)) = self.retention.take_due()
        {
            // While a snapshot is being written, it has no marker yet and must not be mistaken for an obsolete one.
            let applied = if self.stage == SnapshotStage::Writing { RaftIndex::ZERO } else { self.applied };
            let history_from = (self.history_bytes_max() > 0).then_some(self.first_clean.snapshot);
            FileTask::DeleteSnapshots { keep, newest, applied, history_from }
        } else if let Some(task) = self.make_room_to_merge() {
            task
        } else if let Some(surplus) = self.has_surplus().then(|| self.wal.take_spare()).flatten() {
            FileTask::DeleteSegment(surplus)
        } else if self.wants_spare() || self.keeps_retired() {
            let leave_bytes = if self.usage.is_shared { self.leave_bytes() } else { 0 };
            FileTask::CreateSpare {
                bytes: self.spare_bytes(),
                recycle: self.retired.pop_front(),
                leave_bytes,
                wipes: self.erasing.is_some(),
            }
        } else if let Some(retired) = self.retired.pop_front() {
            FileTask::DeleteSegment(retired)
        } else if std::mem::take(&mut self.is_check_due) {
            FileTask::Check(self.wal.guarded())
        } else {
            self.requests.is_spare_urgent = false;
            return None;
        };
        self.is_busy = true;
        Some(FileJob { wal: self.wal.medium().clone(), snapshots: self.snapshots.clone(), task })
    }

    /// Processes the result of a job. Returns whether all requests that wait for space must be checked again, and a turn must
    /// follow.
    #[must_use]
    pub fn finish(&mut self, done: FileJobResult<M>) -> bool {
        if let Ok(usage) = done.usage {
            self.usage = usage;
        }
        self.is_busy = false;
        self.has_stray_files |= matches!(
            done.result,
            FileTaskResult::CreateSpare(Err(PrepareError::Io { .. }))
                | FileTaskResult::DeleteSegment(Err(_))
                | FileTaskResult::UpdateHistory(Err(_))
                | FileTaskResult::EraseSnapshots(_, Err(_))
        );
        match done.result {
            FileTaskResult::CreateSpare(Ok(spare)) => {
                self.wal.add_spare(spare);
                self.requests.is_spare_urgent = false;
                self.shortage.segment_error = None;
                if std::mem::take(&mut self.shortage.is_log_full) {
                    self.notices.push(DiskNotice::SpaceAvailable);
                }
                return true;
            }
            // Only an additional spare was missing.
            FileTaskResult::CreateSpare(Err(_)) if self.wal.spares_wanted() == 0 => {
                self.requests.is_spare_urgent = false
            }
            // The next obsolete segment may have the right size for another attempt.
            FileTaskResult::CreateSpare(Err(_)) if !self.retired.is_empty() => {}
            FileTaskResult::CreateSpare(Err(PrepareError::NoSpace { .. })) if self.history.give_way() => {}
            FileTaskResult::CreateSpare(Err(error)) => {
                if !self.retention.keep_newest_only() {
                    self.shortage.segment_error = Some(error.to_string());
                    self.retention.request_garbage_check();
                    return !self.shortage.is_log_full;
                }
            }
            FileTaskResult::UpdateHistory(result) => {
                if let Err(error) = self.history.finish(result, &mut self.retired) {
                    self.notices.push(DiskNotice::DeletionFailed(format!("cannot trim the key history: {error}")));
                }
            }
            FileTaskResult::DeleteSnapshots(result) => {
                self.history.files_changed();
                let segment_bytes = self.wal.options().segment_bytes;
                let kept = result.as_ref().ok().and_then(Option::as_ref);
                self.retention.done(
                    kept,
                    self.state_bytes,
                    segment_bytes,
                    self.usage.snapshots_free,
                    self.tolerated_percent(),
                );
                match result {
                    Ok(Some(kept)) => {
                        self.keep_from = self.keep_from.max(kept.oldest.index.next());
                        self.retire();
                    }
                    Ok(None) => {}
                    Err(error) => {
                        self.notices.push(DiskNotice::DeletionFailed(format!("cannot remove old snapshots: {error}")));
                    }
                }
                if self.stage == SnapshotStage::DeletingOld && !self.retention.is_due() {
                    (self.stage, self.shortage.lacks_snapshot_space) = (SnapshotStage::NotStarted, false);
                }
                self.shortage.segment_error = None;
            }
            FileTaskResult::EraseSnapshots(before, result) => {
                self.history.files_changed();
                if let Err(error) = result {
                    self.notices.push(DiskNotice::DeletionFailed(format!("cannot remove old snapshots: {error}")));
                }
                if self.erasing == Some(Erasing::SnapshotsDue(before)) {
                    self.erasing = Some(Erasing::SegmentsDue(before));
                }
                self.late_deletion.take_if(|deletion| *deletion == LateDeletion::Running);
                self.keep_from = self.keep_from.max(before.next());
                self.retention.force_check();
            }
            FileTaskResult::DeleteSegment(Err(error)) => {
                let text = format!("cannot remove a segment that is no longer needed: {error}");
                self.notices.push(DiskNotice::DeletionFailed(text));
            }
            // A merge that had no space may fit now.
            FileTaskResult::DeleteSegment(Ok(())) if self.shortage.lacks_snapshot_space => self.retention.force_check(),
            FileTaskResult::DeleteSegment(Ok(())) => {}
            FileTaskResult::Check(found) => self.retired.extend(self.wal.note_checked(&found)),
        }
        self.retention.has_room(self.usage.snapshots_free, false);
        false
    }

    /// The space that must remain free after the creation of a segment: enough for the next snapshot of any kind. If there is
    /// no spare segment and nothing else can free space, only enough for an incremental snapshot, which makes older segments
    /// obsolete.
    fn leave_bytes(&self) -> u64 {
        let can_free_space =
            self.has_applied_segments() || self.retention.merges() || self.stage != SnapshotStage::NotStarted;
        if self.wal.spares_ready() > 0 || can_free_space || self.awaits_snapshot {
            self.snapshot_needs()
        } else {
            self.wal.options().segment_bytes.min(self.state_bytes + self.reserve_bytes())
        }
    }

    /// Whether space is short, or the free space is less than twice [`Self::snapshot_needs`].
    const fn is_narrow(&self) -> bool {
        self.is_short() || self.usage.snapshots_free < 2 * self.snapshot_needs()
    }

    /// If [`Self::is_narrow`]: the maximum size of incremental layers, as a percentage of the full snapshot below them. Larger
    /// layers are merged while there is still space for it.
    fn tolerated_percent(&self) -> Option<u64> {
        self.is_narrow().then_some(if self.is_short() { 25 } else { 50 })
    }
}

/// The space for entries from other members.
pub struct EntrySpace<'a, M: Medium> {
    pub log: &'a mut LogManager<M>,
    /// Rejects all entries. The server never sets it, because entries leave the memory when they are in the WAL.
    pub memory_is_full: bool,
}

impl<'a, M: Medium> EntrySpace<'a, M> {
    pub const fn new(log: &'a mut LogManager<M>) -> Self {
        Self { log, memory_is_full: false }
    }

    fn admit(&mut self, bytes: u64, beside_own: bool) -> bool {
        !self.memory_is_full && self.log.admit_entries(bytes, beside_own)
    }
}

/// Messages with forwarded proposals from other members that wait for space in the log.
///
/// If there is no space for entries from the leader, the message is dropped, and the leader sends the entries again. Proposals
/// are never sent again, and their clients would have to wait for a timeout. Therefore they wait, but only while there may be
/// space soon. They are proposed in the order of their arrival.
#[derive(Debug, Default)]
pub struct ForwardedProposals {
    waiting: VecDeque<PeerMessage>,
}

impl ForwardedProposals {
    /// Whether no messages wait.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Processes a message from another member. Returns the message if it can be passed to the node now.
    pub fn arrived(&mut self, message: PeerMessage, space: &mut EntrySpace<'_, impl Medium>) -> Option<PeerMessage> {
        let (bytes, is_forwarded) = (room_for(&message), is_forwarded_proposal(&message));
        let is_next = !is_forwarded || self.waiting.is_empty();
        if bytes == 0 || is_next && space.admit(bytes, is_forwarded) {
            return Some(message);
        }
        // A member with larger segments may have accepted a write that no segment of this member can hold.
        let can_fit = bytes + space.log.reserve_bytes() <= space.log.wal.frame_limit_bytes();
        if is_forwarded && can_fit && self.waiting.len() < FORWARDED_MAX && !space.log.shortage.is_log_full {
            self.waiting.push_back(message);
        }
        None
    }

    /// The next waiting message, if there is space for it. Called before each turn until it returns `None`.
    pub fn next(&mut self, space: &mut EntrySpace<'_, impl Medium>) -> Option<PeerMessage> {
        if space.log.shortage.is_log_full {
            self.waiting.clear();
        }
        self.waiting.pop_front_if(|message| space.admit(room_for(message), true))
    }
}
