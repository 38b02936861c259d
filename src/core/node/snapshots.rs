//! Snapshots of the state: when they start, how the state is captured in slices, and which part of the log is removed
//! afterwards.
//!
//! There is at most one snapshot at a time. An incremental snapshot only contains changes since the one on which it is
//! based. Entries before a snapshot stay in the log for slow followers, within the limits of [`SnapshotPolicy`].

use std::time::Duration;

use ringd_storage::ids::RaftIndex;
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::snapshot::{Removal, push_removal};

use super::defragmentation::Defragmentation;
use super::shared::Shared;
use crate::effects::{Effects, Notice};
use crate::event::{SnapshotLimit, SnapshotSummary};
use crate::outcome::ProposalResponse;
use crate::raft::replica::Replica;
use crate::state::machine::Machine;
use crate::v2::Store;
use crate::v3::{Mvcc, SharedValues};

/// Maximum size of the event history in a snapshot. A follower that receives the snapshot may have a small disk.
const HISTORY_BYTES_MAX: usize = 16 << 20;
/// Maximum size of the entries before a snapshot that remain in the log for slow followers. A follower receives as much in about
/// a second.
const CATCH_UP_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of entries that a turn removes from the log after a snapshot, which limits the duration of a turn. If
/// a turn appends many entries, the maximum is twice their number, so that the log doesn't grow under load.
const COMPACT_STEP: u64 = 1024;
/// The keys that compactions have removed since the last snapshot may take this much memory, or [`SnapshotPolicy::bytes`] if
/// that is more. Beyond the limit, the keys are dropped, and the next snapshot is a full one.
const REMOVED_BYTES_MIN: u64 = 4 << 20;
/// The same limit while the process is short of memory.
const REMOVED_BYTES_SHORT: u64 = 1 << 20;
/// How long after the last snapshot the number of entries causes only a cheap one. The counts of kubeadm and etcd mean seconds for
/// etcd, but ringd would write several snapshots each second, with values that a compaction is about to drop. A start replays the
/// entries of this time in about a second.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
/// A smaller [`SnapshotPolicy::entries`] asks for frequent snapshots, so [`INTERVAL_MIN`] doesn't apply.
const PACED_ENTRIES_MIN: u64 = 10_000;

/// When a node creates snapshots, and how much of the log remains.
#[derive(Clone, Debug)]
pub struct SnapshotPolicy {
    /// Number of applied entries between two snapshots. Zero means one. From 10,000 on, a large snapshot also waits for two seconds.
    pub entries: u64,
    /// Size of the applied entries between two snapshots, for large entries. Limits the size of the log.
    pub bytes: u64,
    /// Number of entries before a snapshot that remain in the log for slow followers (etcd: 5000).
    pub catch_up_entries: u64,
    /// While the log is not larger than this, it also keeps all entries that active followers lack. Without
    /// these entries, a follower that has just received a snapshot would need another one if this node has created one
    /// in the meantime. The server sets no limit here, because the plan for the disk has one.
    pub lagging_bytes: u64,
    /// Maximum size of the committed entries in memory. Older ones are read from the WAL.
    pub log_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SnapshotKind {
    Full,
    /// The changes since this snapshot.
    Incremental(SnapshotMarker),
}

/// The progress of the full snapshot that an erasure of the history needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ErasingSnapshot {
    NotNeeded,
    Needed,
    Started,
    /// The snapshot with this last entry is durable.
    Stored(RaftIndex),
}

/// A snapshot that isn't durable yet.
#[derive(Clone, Debug)]
struct Attempt {
    summary: SnapshotSummary,
    /// Whether it contains the event history.
    has_history: bool,
}

/// The progress of the last snapshot.
#[derive(Debug)]
enum Phase {
    /// It is durable, or there is none.
    Idle,
    Capturing {
        attempt: Attempt,
        /// The items that don't belong to the key spaces. Part of the first slice.
        head: Vec<u8>,
        /// Whether a snapshot from the leader has replaced the captured state in the meantime.
        is_retired: bool,
    },
    /// The shell has all items.
    Storing(Attempt),
    Failed {
        tick: u64,
        had_history: bool,
    },
}

/// Faults of the files that only a new snapshot repairs. They can occur together.
#[derive(Debug, Default)]
struct Faults {
    /// The newest snapshot or one of its layers can't be read, so the next snapshot must be a full one.
    lost_base: bool,
    /// Values were restored that are damaged in the newest snapshot.
    damaged_values: bool,
    /// The log has a skipped entry, which no member may get.
    skipped_entry: bool,
}

/// The disk and the memory, as the shell reports it.
#[derive(Debug)]
pub(super) struct Resources {
    /// See [`crate::input::Input::DiskSpace`].
    pub(super) needs_space: bool,
    pub(super) limit: SnapshotLimit,
    /// Whether layers are being merged.
    pub(super) is_merging: bool,
    /// Whether the length of the log causes no snapshot at the moment.
    pub(super) is_deferred: bool,
    /// See [`super::Node::set_memory_short`].
    pub(super) is_memory_short: bool,
}

/// The memory of long values, which can only leave it through a snapshot.
#[derive(Debug, Default)]
struct LongValues {
    /// At the end of the last turn.
    bytes: u64,
    /// The part of `bytes` that the last snapshot already contains, or less.
    saved_bytes: u64,
    /// The size of new values that is worth a snapshot. `None` unless long values exceed their part of the memory.
    new_bytes_max: Option<u64>,
}

impl LongValues {
    fn need_snapshot(&self) -> bool {
        self.new_bytes_max.is_some_and(|max| self.bytes - self.saved_bytes >= max)
    }
}

#[derive(Debug)]
pub(super) struct Snapshots {
    policy: SnapshotPolicy,
    /// Whether [`INTERVAL_MIN`] applies.
    pub(super) is_paced: bool,
    /// Number of ticks between a failure and the next attempt.
    retry_ticks: u64,
    phase: Phase,
    /// The last entry in the newest snapshot, or the last applied entry at the last failure.
    index: RaftIndex,
    /// The newest snapshot that recovery can use. The key spaces track the changes since this snapshot.
    base: Option<SnapshotMarker>,
    /// [`Machine::applied_bytes`] when the last snapshot was started or installed.
    bytes_from: u64,
    /// The tick at which the last snapshot was started, or zero.
    started_at: u64,
    /// The entries up to here can be removed from the log.
    compact_to: Option<RaftIndex>,
    /// Whether a follower still needs some of them.
    is_held: bool,
    /// The last entry of the log at the end of the last turn.
    log_end: RaftIndex,
    faults: Faults,
    long_values: LongValues,
    pub(super) resources: Resources,
    pub(super) defragmentation: Defragmentation,
    pub(super) erasing: ErasingSnapshot,
}

impl Snapshots {
    /// `base` is the recovered snapshot, and `log_end` the last entry of the log.
    pub(super) fn new(
        policy: SnapshotPolicy,
        retry_ticks: u64,
        base: Option<SnapshotMarker>,
        log_end: RaftIndex,
    ) -> Self {
        Self {
            is_paced: policy.entries >= PACED_ENTRIES_MIN,
            policy,
            retry_ticks,
            phase: Phase::Idle,
            index: base.unwrap_or_default().index,
            base,
            bytes_from: 0,
            started_at: 0,
            compact_to: None,
            is_held: false,
            log_end,
            faults: Faults::default(),
            long_values: LongValues::default(),
            resources: Resources {
                needs_space: false,
                limit: SnapshotLimit::Any,
                is_merging: false,
                is_deferred: false,
                is_memory_short: false,
            },
            defragmentation: Defragmentation::default(),
            erasing: ErasingSnapshot::NotNeeded,
        }
    }

    /// Reports whether a snapshot is needed to free disk space, and which snapshots fit.
    pub(super) const fn set_disk_space(&mut self, needs_snapshot: bool, limit: SnapshotLimit) {
        (self.resources.needs_space, self.resources.limit) = (needs_snapshot, limit);
    }

    /// Reports the memory of long values. If they exceed their part, a snapshot is due when `new_bytes_max` of them are new.
    pub(super) fn note_long_values(&mut self, bytes: u64, new_bytes_max: Option<u64>) {
        self.long_values = LongValues { bytes, saved_bytes: self.long_values.saved_bytes.min(bytes), new_bytes_max };
    }

    pub(super) const fn is_in_progress(&self) -> bool {
        matches!(self.phase, Phase::Capturing { .. } | Phase::Storing(_))
    }

    pub(super) const fn is_full_in_progress(&self) -> bool {
        matches!(&self.phase, Phase::Capturing { attempt, .. } | Phase::Storing(attempt) if attempt.summary.base.is_none())
    }

    /// Whether the last snapshot has failed, or the next one doesn't fit on the disk.
    pub(super) fn is_impossible(&self, machine: &Machine) -> bool {
        matches!(self.phase, Phase::Failed { .. }) || self.lacks_space(machine)
    }

    /// The snapshot that is due and possible, if there is one. A blocked member writes none.
    pub(super) fn due(
        &mut self,
        Shared { config, replica, machine, tick, .. }: &mut Shared,
        is_blocked: bool,
        responses: &mut Vec<ProposalResponse>,
    ) -> Option<SnapshotKind> {
        if is_blocked {
            self.defragmentation
                .reject("this member waits for a snapshot from the leader; its log names the cause", responses);
            return None;
        }

        let Resources { needs_space, limit, is_merging, is_deferred, is_memory_short } = self.resources;
        if limit == SnapshotLimit::IncrementalOnly {
            let why = "the disk has no space for a full snapshot; delete and compact keys first, or enlarge the disk";
            self.defragmentation.reject(why, responses);
        }
        // While a full snapshot is impossible, incremental ones continue.
        let fits_whole = matches!(limit, SnapshotLimit::Any | SnapshotLimit::FullOnly);
        if fits_whole {
            let usual_bytes = self.policy.bytes.max(REMOVED_BYTES_MIN);
            machine.mvcc.limit_removals(if is_memory_short { REMOVED_BYTES_SHORT } else { usual_bytes });
        }

        let is_retry_due = matches!(self.phase, Phase::Failed { tick: at, .. } if *tick - at >= self.retry_ticks);
        let may_try = is_retry_due || !matches!(self.phase, Phase::Failed { .. });
        let new_entries = machine.applied.steps_since(self.index.min(machine.applied));
        let new_bytes = machine.applied_bytes - self.bytes_from;
        let has_news = self.base.is_none_or(|base| base.index < machine.applied);

        let for_erasure = self.erasing == ErasingSnapshot::Needed && fits_whole && may_try;
        let is_requested = for_erasure || self.defragmentation.is_requested();
        let Faults { lost_base, damaged_values, skipped_entry } = self.faults;
        // An incremental snapshot without new entries would have the same file name as its base and replace it.
        let must_be_full = lost_base || is_requested || damaged_values && !has_news;
        let base =
            self.base.filter(|_| !must_be_full && limit != SnapshotLimit::FullOnly && machine.mvcc.can_write_layer());

        let for_follower = replica.take_snapshot_missed() && (new_entries > 0 || is_retry_due);
        let passed = config.heartbeat.saturating_mul(u32::try_from(*tick - self.started_at).unwrap_or(u32::MAX));
        let is_cheap = machine.bytes() <= new_bytes / 2 && !machine.mvcc.has_compacted();
        let is_early = self.is_paced && passed < INTERVAL_MIN && !is_cheap;
        let is_log_long = new_entries >= self.policy.entries.max(1) && !is_early || new_bytes >= self.policy.bytes;
        // If the state is larger than the new entries, a full snapshot would mostly repeat the previous one.
        let for_log =
            is_log_long && !is_deferred && (base.is_some() || new_bytes >= machine.bytes().min(self.policy.bytes));
        // Values can only leave the memory through a snapshot.
        let for_memory = is_retry_due && (is_memory_short || self.is_log_long(replica))
            || may_try && self.long_values.need_snapshot();
        // If disk space is short, a failed snapshot that contained the event history is repeated immediately without it.
        let for_space = match self.phase {
            Phase::Failed { had_history, .. } => needs_space && (is_retry_due || had_history),
            _ => needs_space && new_entries > 0,
        };
        // A restart and other members need a readable snapshot.
        let for_repair = may_try && (lost_base || damaged_values || skipped_entry && has_news);
        let is_due = is_requested || for_follower || for_log || for_memory || for_space || for_repair;

        // A merge may write a file with the name of the base, too.
        let has_name = has_news || must_be_full && !is_merging && limit != SnapshotLimit::IncrementalOnly;
        let is_possible =
            has_name && !self.lacks_space(machine) && replica.installing().is_none() && !machine.is_unfinished();
        (is_due && is_possible && !self.is_in_progress())
            .then(|| base.map_or(SnapshotKind::Full, SnapshotKind::Incremental))
    }

    /// Whether the snapshot that is due must not wait.
    pub(super) fn is_urgent(&self, replica: &Replica) -> bool {
        self.resources.needs_space
            || self.long_values.need_snapshot()
            || self.faults.skipped_entry
            || self.is_log_long(replica)
    }

    /// Requests a snapshot that replaces the whole log. The caller applies no entries until
    /// [`Self::has_replaced_log`].
    pub(super) const fn replace_log(&mut self) {
        self.faults.skipped_entry = true;
    }

    /// Whether the snapshot from [`Self::replace_log`] is durable, and the entries up to `index` have left the log.
    pub(super) fn has_replaced_log(&self, index: RaftIndex) -> bool {
        self.base.is_some_and(|base| base.index >= index) && (self.compact_to.is_none() || self.is_held)
    }

    /// Whether the next snapshot doesn't fit on the disk.
    fn lacks_space(&self, machine: &Machine) -> bool {
        match self.resources.limit {
            SnapshotLimit::NoSnapshot => true,
            SnapshotLimit::IncrementalOnly => {
                self.base.is_none() || self.faults.lost_base || !machine.mvcc.can_write_layer()
            }
            SnapshotLimit::Any | SnapshotLimit::FullOnly => false,
        }
    }

    /// Starts a snapshot.
    ///
    /// # Panics
    /// Another snapshot is in progress.
    pub(super) fn start(
        &mut self,
        kind: SnapshotKind,
        Shared { replica, machine, tick, .. }: &mut Shared,
        effects: &mut Effects,
    ) {
        let base = if let SnapshotKind::Incremental(base) = kind { Some(base) } else { None };
        assert!(!self.is_in_progress(), "one snapshot at a time");
        assert!(base.is_none_or(|base| base.index < machine.applied), "a layer has something to add to its base");
        if kind == SnapshotKind::Full {
            self.defragmentation.started();
            if self.erasing == ErasingSnapshot::Needed {
                self.erasing = ErasingSnapshot::Started;
            }
        }

        let has_history = !self.resources.needs_space && matches!(self.phase, Phase::Idle);
        machine.store.snapshot_begin(if has_history { HISTORY_BYTES_MAX } else { 0 }, base.is_some());
        machine.mvcc.snapshot_begin(base.is_some());
        machine.end_note_block();
        (self.bytes_from, self.started_at) = (machine.applied_bytes, *tick);
        self.long_values.saved_bytes = self.long_values.bytes;
        self.faults.damaged_values = false;

        let (voters, learners) = replica.configuration();
        let (index, term, etcd_index) = (machine.applied, machine.applied_term, machine.store.index());
        let summary = SnapshotSummary { index, term, voters, learners, etcd_index, base };
        let (attempt, head) = (Attempt { summary, has_history }, head_items(machine, base.is_some()));
        self.phase = Phase::Capturing { attempt, head, is_retired: false };
        effects.snapshot_begun = true;
        effects.notices.push(Notice::SnapshotStarted { index });
    }

    pub(super) const fn is_capturing(&self) -> bool {
        matches!(self.phase, Phase::Capturing { .. })
    }

    /// Whether the captured state was replaced by a snapshot from the leader.
    pub(super) const fn reads_retired(&self) -> bool {
        matches!(self.phase, Phase::Capturing { is_retired: true, .. })
    }

    /// Reports that a snapshot from the leader replaces the state. Returns whether the replaced state is still being captured.
    pub(super) fn retire(&mut self) -> bool {
        let Phase::Capturing { is_retired, .. } = &mut self.phase else { return false };
        !std::mem::replace(is_retired, true)
    }

    /// Appends about `budget_bytes` of the captured key spaces to `out`. Returns the summary with the last slice.
    pub(super) fn slice(
        &mut self,
        store: &mut Store,
        mvcc: &mut Mvcc,
        out: &mut Vec<u8>,
        shared: SharedValues<'_>,
        budget_bytes: usize,
    ) -> Option<SnapshotSummary> {
        let Phase::Capturing { attempt, head, .. } = &mut self.phase else { return None };
        out.append(head);
        if store.is_capturing() && store.capture_step(out, budget_bytes).is_more()
            || mvcc.capture_step_sharing(out, shared, budget_bytes).is_more()
        {
            return None;
        }

        let attempt = attempt.clone();
        self.phase = Phase::Storing(attempt.clone());
        Some(attempt.summary)
    }

    /// Reports that the captured snapshot is durable.
    pub(super) fn stored(&mut self, index: RaftIndex, machine: &mut Machine, replica: &mut Replica) {
        let Phase::Storing(Attempt { summary, .. }) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            panic!("only a snapshot that was captured completely can be stored");
        };
        assert_eq!(summary.index, index, "the stored snapshot is the captured one");
        self.defragmentation.stored();
        if self.erasing == ErasingSnapshot::Started {
            self.erasing = ErasingSnapshot::Stored(index);
        }
        if index < self.index {
            // A newer snapshot from the leader was installed in the meantime.
            return;
        }

        self.index = index;
        self.base = Some(SnapshotMarker { index, term: summary.term });
        // Only a full snapshot ends the loss, because an incremental one may be based on the one that can't be read.
        self.faults.lost_base &= summary.base.is_some();
        machine.store.snapshot_stored();
        machine.mvcc.snapshot_stored();
        replica.set_snapshot(&summary);
        let catch_up_bytes = CATCH_UP_BYTES_MAX.min(self.policy.lagging_bytes.min(self.policy.bytes) / 4);
        self.compact_to = Some(replica.catch_up_from(index, self.policy.catch_up_entries, catch_up_bytes));
        if self.faults.skipped_entry && index == machine.applied {
            (self.compact_to, self.faults.skipped_entry) = (Some(index), false);
        }
    }

    /// Reports that the base of the next snapshot can't be read. A full snapshot follows as soon as possible.
    pub(super) const fn lose_base(&mut self) {
        self.faults.lost_base = true;
    }

    /// Reports that a value was restored that is damaged in the last snapshot. A new snapshot follows as soon as possible.
    pub(super) const fn value_repaired(&mut self) {
        self.faults.damaged_values = true;
    }

    /// Reports that the captured snapshot could not be written. The next snapshot starts after the usual number of
    /// entries, because a full disk is rarely free again immediately. If a follower needs a snapshot, or memory or disk
    /// space is short, another attempt follows after `retry_ticks` at the latest.
    pub(super) fn failed(&mut self, tick: u64, machine: &mut Machine, responses: &mut Vec<ProposalResponse>) {
        self.defragmentation.failed(responses);
        if self.erasing == ErasingSnapshot::Started {
            self.erasing = ErasingSnapshot::Needed;
        }
        let had_history =
            matches!(&self.phase, Phase::Storing(attempt) | Phase::Capturing { attempt, .. } if attempt.has_history);
        if self.is_capturing() {
            machine.store.capture_end();
            machine.mvcc.capture_end();
        }
        self.phase = Phase::Failed { tick, had_history };
        machine.store.snapshot_failed();
        machine.mvcc.snapshot_failed();
        self.index = machine.applied;
        self.long_values.saved_bytes = 0;
    }

    /// Reports that a snapshot from the leader has replaced the state.
    pub(super) fn installed(&mut self, marker: SnapshotMarker, applied_bytes: u64) {
        self.index = marker.index;
        (self.base, self.faults.lost_base) = (Some(marker), false);
        if let Phase::Failed { .. } = self.phase {
            self.phase = Phase::Idle;
        }
        self.bytes_from = applied_bytes;
        // The log still contains the entries of an adopted snapshot.
        self.compact_to = Some(marker.index);
    }

    /// See [`super::Node::is_log_long`].
    pub(super) fn is_log_long(&self, replica: &Replica) -> bool {
        // No snapshot shortens the log that a follower needs.
        replica.log_size() / 2 > self.policy.bytes && !self.is_held
    }

    /// Whether the size of the applied entries calls for the next snapshot while one is still in progress.
    pub(super) const fn is_outrun(&self, machine: &Machine) -> bool {
        self.is_in_progress() && machine.applied_bytes - self.bytes_from >= self.policy.bytes
    }

    /// Removes entries from the log that the last snapshot contains. Entries that active followers lack are kept within
    /// [`SnapshotPolicy::lagging_bytes`].
    pub(super) fn compact_log(&mut self, replica: &mut Replica) {
        let end = replica.last_index();
        let appended = end.get().saturating_sub(std::mem::replace(&mut self.log_end, end).get());
        let Some(covered) = self.compact_to else { return };
        let keeps_for_followers = replica.log_size() <= self.policy.lagging_bytes;
        let held = replica.held_by_followers().filter(|_| keeps_for_followers);
        let target = held.map_or(covered, |held| held.min(covered));
        let is_done = replica.compact_step(target, COMPACT_STEP.max(2 * appended)).is_done();
        self.is_held = target < covered;
        if is_done && !self.is_held {
            self.compact_to = None;
        }
    }
}

/// The items of a snapshot that don't belong to the key spaces. There are few of them, so an incremental snapshot removes all
/// such items of its base and contains the current ones. It also removes the events of its base, because the v2 key space writes
/// all current events.
fn head_items(machine: &Machine, is_incremental: bool) -> Vec<u8> {
    let mut head = Vec::new();
    if is_incremental {
        let classes = [
            ItemClass::Member,
            ItemClass::Event,
            ItemClass::RemovedMember,
            ItemClass::User,
            ItemClass::Role,
            ItemClass::Learner,
            ItemClass::Alarm,
        ];
        classes.iter().for_each(|&class| push_removal(&mut head, &[&[class as u8]], Removal::Prefix));
        push_removal(&mut head, &[&[ItemClass::Auth as u8]], Removal::Key);
    }
    machine.write_head_items(&mut head);
    head
}
