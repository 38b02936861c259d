//! The plan for the disk: how much room writes have, how much each kind of file may take, and which job is next.
//!
//! All decisions that depend on the free space are made by [`plan`], a pure function of the [`Ledger`] and the [`Needs`]. Files give
//! way in this order:
//!
//! 1. the history and the change index beyond their time, whatever the free space is,
//! 2. the files that a rejoin has replaced, and then the history and the index within their time, oldest first,
//! 3. files that wait for the archive,
//! 4. log entries that only a follower needs.
//!
//! Each of them may use the space that the later ones leave. Writes are rejected only when all are gone. Copies never give way.
//!
//! The smallest permitted disk has three times the size of the state: for a snapshot, for its successor, and for the log. While a
//! follower catches up, the log needs all of its part. So the space for the successor is reserved only once ([`snapshot_reserve`]),
//! and the successor waits while a transfer keeps the old file open ([`Plan::defers_snapshot`]).

use ringd_storage::archive::WAITING_BYTES_MAX;
use ringd_storage::log::wal::SPARES_MAX;
use ringd_storage::mutation::ProgressMutation;

use super::disk_budget::{reserve_bytes, state_bytes_in};
use super::history_retention::{Allowance, HistorySize};
use super::ledger::{Disk, FileKind, Ledger, Place};
use crate::event::SnapshotLimit;

#[cfg(test)]
mod tests;

/// The history and the index get the space that would be free without them, divided by this number.
const HISTORY_SHARES: u64 = 4;
/// The index gets their space divided by this number.
const INDEX_SHARES: u64 = 4;
/// They leave space for this many full snapshots and as many segments. The disk is tight below two, and a snapshot and a merge may
/// be in progress.
const FREE_SNAPSHOTS: u64 = 4;
/// They leave the size of the disk divided by this number, because a kubelet evicts pods below 15 % of free space.
const FREE_SHARES: u64 = 5;
/// They are at most as large as this many segments, because searches and jobs list all files.
const HISTORY_SEGMENTS_MAX: u64 = 1024;
/// A working archive and a healthy follower are a moment behind, so they keep this many segments unless writes need the space.
const SEGMENTS_MIN: u64 = 2;
/// A follower may be behind by this multiple of the state, and by [`FOLLOWER_SEGMENTS`]. One that is faster than the writes
/// receives the state before as much is written.
const FOLLOWER_STATES: u64 = 4;
const FOLLOWER_SEGMENTS: u64 = 16;
/// A snapshot is only deferred while the log can still grow by the state divided by this number. The writes need that space until the
/// snapshot is complete.
const DEFERRAL_SHARES: u64 = 4;
/// Removed files are freed at once on a disk with less free space.
const SLOW_FREE_BYTES_MIN: u64 = 2 << 30;

/// Evidence that a disk has too little space. With a disk quota, the free space doesn't show this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    #[default]
    None,
    /// A file didn't fit, but nothing waits for it yet.
    DidNotFit,
    /// A write, a sync or a snapshot depends on further space.
    Blocked,
}

/// What the member needs of its disks, and which work is due.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Needs {
    pub segment_bytes: u64,
    pub state_bytes: u64,
    /// The largest [`Disk::capacity`] for snapshots in the last seconds. File systems free the space of deleted files late.
    pub recent_capacity: u64,
    /// By [`Place`].
    pub pressure: [Pressure; 2],
    /// Whether a segment or a snapshot from the leader is missing.
    pub is_short: bool,
    /// Whether the ledger only knows totals.
    pub is_estimate: bool,
    pub is_check_due: bool,
    /// Whether files can't be removed or measured, so that none gives way.
    pub has_failed: bool,
    pub is_erasing: bool,
    pub has_erasing_job: bool,
    pub log: LogNeeds,
    pub snapshots: SnapshotNeeds,
    pub history: HistoryNeeds,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogNeeds {
    /// The segments that only followers need.
    pub follower_bytes: u64,
    /// The files that wait to be reused or deleted, and the part of them that the ledger doesn't count as history.
    pub retired_files: usize,
    pub retired_bytes: u64,
    /// Whether the next of them can become a further spare.
    pub may_keep_retired: bool,
    pub wants_spare: bool,
    pub has_spare: bool,
    /// The spares without which the admitted writes can be appended.
    pub dispensable_spares: usize,
    /// Whether a spare has to make room for a snapshot from the leader.
    pub has_surplus_spare: bool,
    /// Whether a snapshot would make segments obsolete.
    pub has_applied_segments: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SnapshotNeeds {
    pub is_in_progress: bool,
    /// If a full snapshot is in progress: the size of the snapshot files when it began.
    pub replaced_bytes: Option<u64>,
    /// Whether a follower receives a snapshot.
    pub is_sent: bool,
    pub awaits_leader: bool,
    pub keeps_all: bool,
    pub is_deletion_due: bool,
    /// Whether a merge runs or is due.
    pub is_merging: bool,
    /// The space for which a merge waits.
    pub merge_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HistoryNeeds {
    /// Whether old files become history files.
    pub is_wanted: bool,
    /// The files that the last selection has kept.
    pub size: HistorySize,
    /// Whether files may be too old, or were added since the last selection.
    pub is_due: bool,
    /// Whether retired segments can be added.
    pub has_new_segments: bool,
    /// Whether expired or erased segments have to go first: the former still take space, and the log loses its segments in order.
    pub must_wait: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// Update the ledger.
    Measure,
    Erase,
    /// Select the history files that stay.
    UpdateHistory,
    /// Remove the oldest files of a kind from a disk, until the others take at most this many bytes.
    Remove(FileKind, Place, u64),
    /// Retire the oldest segment, although a follower needs it.
    DropFollower {
        lacks_space: bool,
    },
    DeleteSnapshots,
    /// Delete older snapshots for a merge, or else try the merge with the space that there is.
    FitMerge,
    /// Create a spare, but no new file that leaves less than `leave_bytes` free.
    CreateSpare {
        leave_bytes: u64,
    },
    DeleteSpare,
    DeleteRetired,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub job: Option<Job>,
    /// The size up to which the state may grow.
    pub state_bytes_max: u64,
    pub snapshot_limit: SnapshotLimit,
    /// Whether space is short, and a snapshot would free some: old segments, or older snapshots of a larger state.
    pub needs_snapshot: bool,
    /// Whether the length of the log causes no snapshot at the moment. Such a snapshot would take the space of a further copy of the
    /// state and free nothing, because a transfer keeps both the old snapshot and the log.
    pub defers_snapshot: bool,
    pub may_fit_full_snapshot: bool,
    /// Whether the free space is less than that of two snapshots. Only one snapshot stays then, and snapshots and merges take turns,
    /// because both could run out of space side by side. The same applies while [`Needs::is_short`].
    pub is_scarce: bool,
    /// On a tight disk: the size of the layers, as a percentage of the full snapshot below them, above which they are merged while
    /// there is still space for it.
    pub layers_percent_max: Option<u64>,
    pub history: Allowance,
    pub index_bytes_max: u64,
    /// Whether the history is shorter than wanted, because other programs have filled the disk.
    pub is_crowded: bool,
    /// Whether the disks are far from being crowded.
    pub is_roomy: bool,
    /// Whether some files exceed their limit, so that the next jobs free space.
    pub frees_space: bool,
    /// Whether the disk of the log has files that give way before a write is rejected.
    pub can_give_way: bool,
    /// The size of unneeded data that can stay for some time.
    pub ample_bytes: u64,
    /// Whether removed files may be freed in steps.
    pub frees_slowly: bool,
    /// Whether the disks have room for a copy of the log and the state that doesn't give way at once.
    pub has_room_for_copy: bool,
    /// By [`Place`]: whether an archive on the same disk may grow.
    pub has_room_for_archive: [bool; 2],
}

/// The limits for the files on one disk that give way.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// For the history, the kept changes, the index and replaced files together.
    history: u64,
    waiting: u64,
    followers: u64,
    /// The size of all these files.
    used: u64,
    is_crowded: bool,
    has_room_for_archive: bool,
}

/// The needs on one disk.
struct Demand {
    state: u64,
    history: u64,
    followers: u64,
    retired: u64,
    pressure: Pressure,
}

impl Demand {
    fn on(place: Place, ledger: &Ledger, needs: &Needs) -> Self {
        let part = |of: Place, bytes: u64| if ledger.is_shared() || of == place { bytes } else { 0 };
        let HistorySize { segments, snapshots } = needs.history.size;
        let [of_log, of_snapshots] = needs.pressure;
        Self {
            state: part(Place::Snapshots, needs.state_bytes),
            history: part(Place::Log, segments) + part(Place::Snapshots, snapshots),
            followers: part(Place::Log, needs.log.follower_bytes),
            retired: part(Place::Log, needs.log.retired_bytes),
            pressure: if ledger.is_shared() { of_log.max(of_snapshots) } else { needs.pressure[place as usize] },
        }
    }
}

pub(crate) fn plan(ledger: &Ledger, needs: &Needs) -> Plan {
    let Needs { segment_bytes, state_bytes, is_short, snapshots, .. } = *needs;
    let (log_disk, disk) = (ledger.disk(Place::Log), ledger.disk(Place::Snapshots));

    let of_snapshots = limits(Place::Snapshots, ledger, needs);
    let of_log = if ledger.is_shared() { of_snapshots } else { limits(Place::Log, ledger, needs) };
    let index_bytes_max = of_snapshots.history / INDEX_SHARES;
    let beside_index = of_snapshots.history - disk.bytes(FileKind::Index).min(index_bytes_max);
    let history = match ledger.is_shared() {
        _ if !needs.history.is_wanted => Allowance::shared(0),
        true => Allowance::shared(beside_index),
        false => Allowance::separate(of_log.history, beside_index, HISTORY_SEGMENTS_MAX * segment_bytes),
    };
    let giving_way = give_way(ledger, needs, [of_log, of_snapshots], history).filter(|_| !needs.has_failed);

    // Keys with small values need only half as much space in a snapshot as in memory.
    let may_fit_full_snapshot = disk.free >= state_bytes / 2;
    let is_scarce = disk.free < 2 * snapshot_bytes(needs);
    let is_tight = is_short || is_scarce;
    let snapshot_limit = if is_tight && snapshots.is_merging {
        SnapshotLimit::NoSnapshot
    } else if !may_fit_full_snapshot {
        SnapshotLimit::IncrementalOnly
    } else if is_tight && disk.free >= state_bytes {
        SnapshotLimit::FullOnly
    } else {
        SnapshotLimit::Any
    };
    let has_garbage = disk.bytes(FileKind::Snapshots) + disk.bytes(FileKind::Deleting) > snapshot_bytes(needs);
    let frees_files = needs.log.has_applied_segments || has_garbage;

    let without_follower = disk.free.saturating_add(disk.bytes(FileKind::Deleting) + needs.log.follower_bytes);
    let can_wait = without_follower >= snapshot_bytes(needs) + state_bytes / DEFERRAL_SHARES;
    let is_sent = snapshots.is_sent && !ProgressMutation::ReserveTwoSnapshots.is_on();

    Plan {
        job: next_job(ledger, needs, history, giving_way),
        state_bytes_max: state_bytes_in(disk.capacity().max(needs.recent_capacity), ledger.is_shared(), segment_bytes),
        snapshot_limit,
        needs_snapshot: is_short && !snapshots.is_in_progress && !snapshots.keeps_all && frees_files,
        defers_snapshot: is_sent && is_scarce && ledger.is_shared() && can_wait,
        may_fit_full_snapshot,
        is_scarce,
        layers_percent_max: is_tight.then_some(if is_short { 25 } else { 50 }),
        history,
        index_bytes_max,
        is_crowded: needs.history.is_wanted && (of_log.is_crowded || of_snapshots.is_crowded),
        is_roomy: [log_disk, disk].iter().all(|disk| disk.free >= free_bytes_wanted(disk) / 2 * 3 + 4 * segment_bytes),
        frees_space: giving_way.is_some(),
        can_give_way: of_log.used > 0 && !needs.has_failed,
        ample_bytes: (disk.free / 2).saturating_sub(state_bytes),
        frees_slowly: disk.free.min(log_disk.free) >= SLOW_FREE_BYTES_MIN && needs.pressure == [Pressure::None; 2],
        // The rest has to hold the largest permitted state, and another log.
        has_room_for_copy: disk.free >= 3 * snapshot_bytes(needs) + ledger.bytes(FileKind::Log),
        has_room_for_archive: [of_log.has_room_for_archive, of_snapshots.has_room_for_archive],
    }
}

/// The space for the next snapshot, including the possible growth of the state until it starts.
const fn snapshot_bytes(needs: &Needs) -> u64 {
    needs.state_bytes + needs.segment_bytes
}

/// The part of the state for which the next snapshot still needs free space.
///
/// A full snapshot in progress only needs space for its rest, and then frees the older files for its successor. Otherwise, the files
/// that are being deleted count as free.
fn snapshot_reserve(ledger: &Ledger, needs: &Needs) -> u64 {
    let disk = ledger.disk(Place::Snapshots);
    let provided = match needs.snapshots.replaced_bytes {
        _ if ProgressMutation::ReserveTwoSnapshots.is_on() => 0,
        Some(replaced) => disk.bytes(FileKind::Snapshots).saturating_sub(replaced),
        None => disk.bytes(FileKind::Deleting),
    };
    needs.state_bytes.saturating_sub(provided)
}

fn limits(place: Place, ledger: &Ledger, needs: &Needs) -> Limits {
    let (disk, demand, segment) = (ledger.disk(place), Demand::on(place, ledger, needs), needs.segment_bytes);
    let beside_history =
        disk.bytes(FileKind::Replaced) + disk.bytes(FileKind::KeptChanges) + disk.bytes(FileKind::Index);
    let (history, waiting) = (demand.history + beside_history, disk.bytes(FileKind::Waiting));
    let unclaimed = disk.free.saturating_add(demand.retired + disk.bytes(FileKind::History) + beside_history);

    // Followers and the archive only leave the space for the next segment and the next snapshot.
    let (least, for_writes) = (SEGMENTS_MIN * segment, demand.state.min(snapshot_reserve(ledger, needs)) + 2 * segment);
    let room_with = |bytes: u64| unclaimed.saturating_add(bytes).saturating_sub(for_writes).max(least);
    let mut followers_max = room_with(waiting + demand.followers).min(follower_bytes_max(needs));
    let mut waiting_max = room_with(waiting).min(WAITING_BYTES_MAX * if ledger.is_shared() { 2 } else { 1 });

    // Files that are being deleted will be gone long before the space that the history leaves is needed.
    let room = unclaimed.saturating_add(disk.bytes(FileKind::Deleting));
    let beside_writes = room.saturating_sub(FREE_SNAPSHOTS * (demand.state + segment));
    let (small, beside_others) = (segment / 2 * 3, room.saturating_sub(free_bytes_wanted(disk)));
    let mut history_max = (room / HISTORY_SHARES).min(beside_writes).min(HISTORY_SEGMENTS_MAX * segment);
    history_max = history_max.min(if disk.size.is_memory { small } else { beside_others.max(small) });

    // Under pressure, the first kind that still takes space loses half of it.
    let stays = |bytes: u64| if demand.pressure == Pressure::Blocked { bytes / 2 } else { (bytes / 2).max(least) };
    if demand.pressure != Pressure::None {
        history_max = history_max.min(history / 2);
        if history == 0 && demand.retired == 0 {
            waiting_max = waiting_max.min(stays(waiting));
            if waiting <= waiting_max {
                followers_max = followers_max.min(stays(demand.followers));
            }
        }
    }

    Limits {
        history: history_max,
        waiting: waiting_max,
        followers: followers_max,
        used: history + waiting + demand.followers,
        is_crowded: !disk.size.is_memory && disk.size.bytes > 0 && beside_others < small,
        has_room_for_archive: beside_writes > 0,
    }
}

/// The space that files leave free if the member can do without them.
const fn free_bytes_wanted(disk: &Disk) -> u64 {
    disk.size.bytes / FREE_SHARES
}

const fn follower_bytes_max(needs: &Needs) -> u64 {
    FOLLOWER_STATES * needs.state_bytes + FOLLOWER_SEGMENTS * needs.segment_bytes
}

/// The job for the first kind of files that exceeds its limit.
fn give_way(ledger: &Ledger, needs: &Needs, limits: [Limits; 2], history: Allowance) -> Option<Job> {
    let [of_log, of_snapshots] = limits;
    let exceeds = |kind, place, bytes_max| {
        (ledger.disk(place).bytes(kind) > bytes_max).then_some(Job::Remove(kind, place, bytes_max))
    };

    // The changes that an erasure has kept are the oldest part of the history. The erasure itself removes the older files.
    let index_bytes_max = of_snapshots.history / INDEX_SHARES;
    let index_bytes = ledger.bytes(FileKind::Index).min(index_bytes_max);
    let newer_bytes = Demand::on(Place::Snapshots, ledger, needs).history + index_bytes;
    let kept_bytes_max = if needs.is_erasing { u64::MAX } else { of_snapshots.history.saturating_sub(newer_bytes) };

    let replaced_exceed = |place: Place| {
        let disk = ledger.disk(place);
        let newer =
            Demand::on(place, ledger, needs).history + disk.bytes(FileKind::KeptChanges) + disk.bytes(FileKind::Index);
        exceeds(FileKind::Replaced, place, limits[place as usize].history.saturating_sub(newer))
    };

    Place::BOTH
        .into_iter()
        .find_map(replaced_exceed)
        .or_else(|| exceeds(FileKind::KeptChanges, Place::Snapshots, kept_bytes_max))
        .or_else(|| exceeds(FileKind::Index, Place::Snapshots, index_bytes_max))
        .or_else(|| (!history.covers(needs.history.size)).then_some(Job::UpdateHistory))
        .or_else(|| exceeds(FileKind::Waiting, Place::Log, of_log.waiting))
        .or_else(|| exceeds(FileKind::Waiting, Place::Snapshots, of_snapshots.waiting))
        .or_else(|| {
            let lacks_space = needs.log.follower_bytes <= follower_bytes_max(needs);
            (needs.log.follower_bytes > of_log.followers).then_some(Job::DropFollower { lacks_space })
        })
}

fn next_job(ledger: &Ledger, needs: &Needs, allowance: Allowance, giving_way: Option<Job>) -> Option<Job> {
    let Needs { log, snapshots, history, .. } = needs;
    let is_history_due = history.is_due || history.has_new_segments && allowance.total > 0;

    Some(if needs.is_estimate {
        Job::Measure
    } else if needs.has_erasing_job {
        Job::Erase
    } else if let Some(job) = giving_way.filter(|job| *job != Job::UpdateHistory || !history.must_wait) {
        job
    } else if is_history_due && !history.must_wait {
        Job::UpdateHistory
    } else if snapshots.is_deletion_due {
        Job::DeleteSnapshots
    } else if let Some(needed) = snapshots.merge_bytes {
        let unneeded = (log.retired_files + log.dispensable_spares) as u64 * needs.segment_bytes;
        let helps = ledger.is_shared() && unneeded > 0 && ledger.free_bytes().saturating_add(unneeded) >= needed;
        match log.retired_files {
            _ if !helps => Job::FitMerge,
            0 => Job::DeleteSpare,
            _ => Job::DeleteRetired,
        }
    } else if log.has_surplus_spare {
        Job::DeleteSpare
    } else if log.wants_spare || log.may_keep_retired && has_room_for_spares(ledger, needs) {
        Job::CreateSpare { leave_bytes: if ledger.is_shared() { leave_bytes(ledger, needs) } else { 0 } }
    } else if log.retired_files > 0 {
        Job::DeleteRetired
    } else if needs.is_check_due {
        Job::Measure
    } else {
        return None;
    })
}

/// Whether obsolete segments stay as further spares, which saves filling new ones.
fn has_room_for_spares(ledger: &Ledger, needs: &Needs) -> bool {
    let (disk, demand) = (ledger.disk(Place::Log), Demand::on(Place::Log, ledger, needs));
    let is_ample = disk.free / 2 > SPARES_MAX as u64 * needs.segment_bytes + demand.state;
    is_ample && !needs.is_short && disk.free.saturating_add(demand.history) >= free_bytes_wanted(disk)
}

/// The space that must remain free after the creation of a segment: enough for the next snapshot of any kind. If there is no spare
/// and nothing else can free space, only enough for an incremental snapshot, which makes older segments obsolete.
fn leave_bytes(ledger: &Ledger, needs: &Needs) -> u64 {
    let Needs { log, snapshots, segment_bytes, state_bytes, .. } = *needs;
    let for_snapshot = snapshot_reserve(ledger, needs) + segment_bytes;
    // The job would count the bytes twice that the snapshot has written since the last measurement.
    if snapshots.replaced_bytes.is_some() && ledger.free_bytes() >= for_snapshot + segment_bytes {
        return segment_bytes;
    }

    let can_free_space = log.has_applied_segments || snapshots.is_merging || snapshots.is_in_progress;
    if log.has_spare || can_free_space || snapshots.awaits_leader {
        for_snapshot
    } else {
        segment_bytes.min(state_bytes + reserve_bytes(segment_bytes))
    }
}
