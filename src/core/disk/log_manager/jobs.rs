//! Tells the plan what the member needs, starts the plan's jobs, and processes their results.

use std::io;
use std::time::Duration;

use ringd_storage::ids::RaftIndex;
use ringd_storage::io::medium::Medium;
use ringd_storage::log::prepare::{PrepareError, Spare};
use ringd_storage::log::wal::SPARES_MAX;
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::snapshot::Kept;

use super::file_job::{FileJob, FileJobResult, FileTask, FileTaskResult};
use super::recent::is_within;
use super::{DiskNotice, Erasing, LateDeletion, LogManager, PlanNotice, SnapshotStage, SpaceShortage};
use crate::disk::history_retention::{FirstClean, RETRY_SECONDS, is_expired};
use crate::disk::ledger::{FileKind, Ledger, Place};
use crate::disk::plan::{Job, LogNeeds, Needs, Plan, Pressure, SnapshotNeeds, plan};

/// The size of the spare that follows a smaller segment, such as the first one. A spare of the usual size would mostly lack
/// its zeros when that segment is full. This one has room for the largest write of the default settings.
const EARLY_SPARE_BYTES: u64 = 16 << 20;

/// The needs.
impl<M: Medium> LogManager<M> {
    pub(super) fn plan(&self) -> Plan {
        let needs = Needs {
            segment_bytes: self.wal.options().segment_bytes,
            state_bytes: self.state_bytes,
            recent_capacity: self.recent.capacity(),
            pressure: self.pressure(),
            is_short: self.is_short(),
            is_estimate: self.is_estimate,
            is_check_due: self.is_check_due,
            has_failed: self.has_failed_recently(),
            is_erasing: self.erasing.is_some(),
            has_erasing_job: self.has_erasing_job(),
            log: self.log_needs(),
            snapshots: SnapshotNeeds {
                is_in_progress: self.stage != SnapshotStage::NotStarted,
                replaced_bytes: self.replaced_bytes.filter(|_| self.stage != SnapshotStage::NotStarted),
                is_sent: self.sends_snapshot,
                awaits_leader: self.awaits_snapshot,
                keeps_all: self.retention.keeps_all(),
                is_deletion_due: self.retention.is_due() && !self.keeps_later_history(),
                is_merging: self.retention.is_merging(),
                merge_bytes: self.retention.missing_bytes(),
            },
            history: self.history.needs(&self.retired, self.first_clean.segment, self.now),
        };
        plan(&self.ledger, &needs)
    }

    fn has_failed_recently(&self) -> bool {
        let is_recent = |at| at == self.now || is_within(Duration::from_secs(RETRY_SECONDS), at, self.now);
        self.shortage.failed_at.is_some_and(is_recent)
    }

    fn pressure(&self) -> [Pressure; 2] {
        let SpaceShortage { lacks_blocks, lacks_mirror_space, lacks_snapshot_space, is_log_full, .. } = self.shortage;
        let is_awaited = self.requests.is_spare_urgent || self.requests.awaited_bytes > 0 || !self.waiting.is_empty();
        let lacks_segment = self.shortage.segment_error.is_some() && self.shortage.lacks_segment_space;

        let is_blocked = [lacks_blocks || lacks_segment && (is_awaited || is_log_full), lacks_snapshot_space];
        Place::BOTH.map(|place| match is_blocked[place as usize] || lacks_mirror_space {
            true => Pressure::Blocked,
            false => self.shortage.failures[place as usize],
        })
    }

    fn log_needs(&self) -> LogNeeds {
        let (spares, usual) = (self.wal.spares_ready(), self.wal.options());
        let is_freeing_space = self.shortage.is_freeing_space;

        // A follower that needs a snapshot appends almost nothing before it has the snapshot, so it gives up all spares if the
        // snapshot doesn't fit, as long as the current segment has room for the marker.
        let is_idle = !self.requests.is_spare_urgent && self.waiting.is_empty();
        let can_do_without = is_idle && self.wal.tail_room_bytes() >= self.reserve_bytes() / 2;
        let spares_needed = if self.shortage.lacks_snapshot_space && can_do_without { 0 } else { usual.spares };
        // If requests wait although all usual spares are ready, the next spare would be late, too.
        let needs_additional = self.requests.is_spare_urgent && spares == usual.spares && !is_freeing_space;
        let is_possible = self.shortage.segment_error.is_none() || !self.retired.is_empty();

        let has_usual_size = self.retired.front().is_some_and(|retired| retired.bytes() == usual.segment_bytes);
        LogNeeds {
            follower_bytes: self.follower_bytes,
            retired_files: self.retired.len(),
            retired_bytes: self.retired.iter().filter(|file| !is_expired(file)).map(|file| file.bytes()).sum(),
            may_keep_retired: has_usual_size && spares < SPARES_MAX && !is_freeing_space && self.erasing.is_none(),
            wants_spare: (spares < spares_needed || needs_additional) && is_possible,
            has_spare: spares > 0,
            dispensable_spares: if self.can_give_up_spare() { spares } else { 0 },
            has_surplus_spare: is_freeing_space && spares > spares_needed,
            has_applied_segments: self.wal.oldest_sealed_end().is_some_and(|end| end <= self.applied),
        }
    }

    /// Whether old segments and snapshots stay, because the changes after the erased ones have yet to be copied from them. If
    /// space is scarce, there is no such copy.
    fn keeps_later_history(&self) -> bool {
        self.erasing == Some(Erasing::Sealed) && !self.is_tight()
    }

    /// Whether a spare has to be wiped or deleted, because it may contain erased history.
    fn has_erased_spare(&self) -> bool {
        self.erasing == Some(Erasing::WipingSpares) && self.wal.has_used_spare() && self.can_give_up_spare()
    }

    fn has_erasing_job(&self) -> bool {
        let are_snapshots_due = matches!(self.erasing, Some(Erasing::SnapshotsDue(_))) && !self.retention.is_merging();
        are_snapshots_due || self.late_deletion == Some(LateDeletion::Due) || self.has_erased_spare()
    }
}

/// The start of jobs.
impl<M: Medium> LogManager<M> {
    /// Removes the segments from the log that neither a snapshot nor a follower needs. An erasure ignores the followers.
    pub(super) fn retire(&mut self) {
        self.follower_bytes = 0;
        if self.keeps_later_history() {
            return;
        }

        let is_early = mutation::is_on(Mutation::RetireEarly) && self.keep_from > RaftIndex::ZERO;
        let follower = self.slowest_follower.filter(|_| self.erasing.is_none());
        let keep_from = follower.map_or(self.keep_from, |follower| follower.next.min(self.keep_from));
        self.retired.extend(self.wal.retire(if is_early { self.applied.next() } else { keep_from }));
        self.follower_bytes = self.wal.retirable_bytes(self.keep_from);
    }

    /// Whether [`Self::next_job`] will return a job.
    #[must_use]
    pub fn has_job(&self) -> bool {
        self.plan().job.is_some()
    }

    /// The next job, if there is one.
    pub fn next_job(&mut self) -> Option<FileJob<M>> {
        // A segment can only be retired after a sync has published its successor, which may have happened since the last call.
        self.retire();
        let plan = self.plan();
        // One job answers a failure. If that isn't enough, the file fails again.
        self.shortage.failures = Default::default();

        let Some(job) = plan.job else {
            self.requests.is_spare_urgent = false;
            return None;
        };
        let task = self.begin(job, &plan);
        self.is_busy = true;

        let tail = self.wal.live_segment();
        let live = [std::mem::replace(&mut self.last_tail, tail.clone()), tail];
        Some(FileJob { wal: self.wal.medium().clone(), snapshots: self.snapshots.clone(), task, live })
    }

    fn begin(&mut self, job: Job, plan: &Plan) -> FileTask<M> {
        let measure = FileTask::Check(Vec::new());
        match job {
            Job::Measure => {
                self.is_check_due = false;
                FileTask::Check(self.wal.guarded())
            }
            Job::Erase => self.begin_erasing().unwrap_or(measure),
            Job::UpdateHistory => {
                let log = (self.wal.identity(), self.wal.options().segment_bytes);
                FileTask::UpdateHistory(self.history.job(&mut self.retired, log, plan.history, self.now))
            }
            Job::Remove(kind, place, bytes_max) => FileTask::Remove(self.ledger.oldest(kind, place, bytes_max)),
            Job::DropFollower { lacks_space } => {
                self.drop_follower(lacks_space);
                measure
            }
            Job::DeleteSnapshots => {
                let Some((keep, newest)) = self.retention.take_due() else { return measure };
                // While a snapshot is being written, it has no marker yet and must not be mistaken for an obsolete one.
                let applied = if self.stage == SnapshotStage::Writing { RaftIndex::ZERO } else { self.applied };
                let history_from = (plan.history.total > 0).then_some(self.first_clean.snapshot);
                FileTask::DeleteSnapshots { keep, newest, applied, history_from }
            }
            Job::FitMerge => {
                if !self.retention.keep_newest_only() {
                    self.retention.has_room(self.snapshots_free(), true);
                }
                measure
            }
            Job::CreateSpare { leave_bytes } => FileTask::CreateSpare {
                bytes: self.spare_bytes(),
                recycle: self.retired.pop_front(),
                leave_bytes,
                wipes: self.erasing.is_some(),
            },
            Job::DeleteSpare => FileTask::DeleteSegment(self.wal.take_spare().expect("the plan has counted a spare")),
            Job::DeleteRetired => {
                FileTask::DeleteSegment(self.retired.pop_front().expect("the plan has counted a file"))
            }
        }
    }

    /// The next task of an erasure, unless the usual jobs have the next step.
    fn begin_erasing(&mut self) -> Option<FileTask<M>> {
        match self.erasing {
            _ if self.late_deletion == Some(LateDeletion::Due) => self.late_deletion = Some(LateDeletion::Running),
            Some(Erasing::SnapshotsDue(before)) if self.retention.cancel_merge() => {
                self.first_clean = FirstClean { segment: self.after_seal, snapshot: before };
                // The job removes these files, too.
                self.retired.retain(|file| !is_expired(file));
            }
            _ => {
                self.retired.extend(self.wal.take_used_spare());
                return None;
            }
        }
        Some(FileTask::EraseSnapshots(self.first_clean))
    }

    /// Retires the oldest segment. From the next turn on, the segments stay for the follower that is the slowest then.
    fn drop_follower(&mut self, lacks_space: bool) {
        let end = self.wal.oldest_sealed_end().expect("the plan has counted a segment");
        let bytes = self.follower_bytes;
        self.retired.extend(self.wal.retire(end.next()));
        self.follower_bytes = self.wal.retirable_bytes(self.keep_from);

        let Some(follower) = self.slowest_follower.as_mut().filter(|follower| follower.next <= end) else { return };
        if std::mem::take(&mut follower.needs_segments) {
            let (member, receives_snapshot) = (follower.member, follower.receives_snapshot);
            self.plan_notices.push(PlanNotice::FollowerDropped { member, bytes, receives_snapshot, lacks_space });
        }
    }

    /// The size of the next spare segment.
    fn spare_bytes(&self) -> u64 {
        let segment_bytes = self.wal.options().segment_bytes;
        let is_early = self.wal.tail_capacity_bytes() < EARLY_SPARE_BYTES && self.wal.spares_ready() == 0;
        if is_early && self.retired.is_empty() { segment_bytes.min(EARLY_SPARE_BYTES) } else { segment_bytes }
    }

    const fn snapshots_free(&self) -> u64 {
        self.ledger.disk(Place::Snapshots).free
    }
}

/// The end of jobs.
impl<M: Medium> LogManager<M> {
    /// Processes the result of a job. Returns whether all requests that wait for space must be checked again, and a turn must
    /// follow.
    #[must_use]
    pub fn finish(&mut self, FileJobResult { result, ledger, damage }: FileJobResult<M>) -> bool {
        (self.is_busy, self.is_estimate) = (false, false);
        self.measured(ledger);

        let mut has_changed = self.process(result);
        if let Some(damage) = damage.filter(|_| !self.has_lost_segment) {
            (self.has_lost_segment, has_changed) = (true, true);
            self.plan_notices.push(PlanNotice::SegmentLost(damage));
        }
        self.retention.has_room(self.snapshots_free(), false);
        self.last_plan = self.plan();
        has_changed
    }

    fn measured(&mut self, ledger: io::Result<Ledger>) {
        match ledger {
            Ok(ledger) => {
                self.recent.measured(&self.ledger, &ledger, self.now);
                self.ledger = ledger;
            }
            // The old ledger has files that may be gone.
            Err(_) => self.shortage.failed_at = Some(self.now),
        }

        let plan = self.plan();
        if plan.is_crowded && !std::mem::replace(&mut self.shortage.is_crowded, true) {
            self.plan_notices.push(PlanNotice::DiskCrowded { bytes_max: plan.history.total.max(plan.index_bytes_max) });
        }
        self.shortage.is_crowded &= !plan.is_roomy;
    }

    fn process(&mut self, result: FileTaskResult<M>) -> bool {
        match result {
            FileTaskResult::CreateSpare(Ok(spare)) => {
                self.spare_created(spare);
                return true;
            }
            FileTaskResult::CreateSpare(Err(error)) => return self.spare_failed(&error),
            FileTaskResult::UpdateHistory(result) => {
                if let Err(error) = self.history.finish(result, &mut self.retired, self.now) {
                    self.shortage.failed_at = Some(self.now);
                    self.deletion_failed(format!("cannot trim the key history: {error}"));
                }
            }
            FileTaskResult::Remove(removed, result) => {
                let waiting = removed.iter().filter(|file| file.kind == FileKind::Waiting);
                let names: Vec<_> = waiting.map(|file| file.name().to_owned()).collect();
                self.plan_notices.extend((!names.is_empty()).then_some(PlanNotice::ArchiveGap(names)));
                let had_kept_changes = removed.iter().any(|file| file.kind == FileKind::KeptChanges);
                self.plan_notices.extend(had_kept_changes.then_some(PlanNotice::KeptChangesRemoved));

                self.shortage.segment_error = None;
                if let Err(error) = result {
                    self.shortage.failed_at = Some(self.now);
                    self.notices.push(DiskNotice::DeletionFailed(format!("cannot remove {error}")));
                }
            }
            FileTaskResult::DeleteSnapshots(result) => {
                self.snapshots_deleted(result);
                return self.has_lost_layer;
            }
            FileTaskResult::EraseSnapshots(before, result) => {
                self.history.files_changed();
                if let Err(error) = result {
                    self.deletion_failed(format!("cannot remove old snapshots: {error}"));
                }
                if self.erasing == Some(Erasing::SnapshotsDue(before)) {
                    self.erasing = Some(Erasing::SegmentsDue(before));
                }
                self.late_deletion.take_if(|deletion| *deletion == LateDeletion::Running);
                self.keep_from = self.keep_from.max(before.next());
                self.retention.force_check();
            }
            FileTaskResult::DeleteSegment(Err(error)) => {
                self.deletion_failed(format!("cannot remove a segment that is no longer needed: {error}"));
            }
            // A merge that had no space may fit now.
            FileTaskResult::DeleteSegment(Ok(())) if self.shortage.lacks_snapshot_space => self.retention.force_check(),
            FileTaskResult::DeleteSegment(Ok(())) => {}
            FileTaskResult::Check(found) => self.retired.extend(self.wal.note_checked(&found)),
        }
        false
    }

    /// Reports that a file may stay that no later job removes.
    fn deletion_failed(&mut self, text: String) {
        self.has_stray_files = true;
        self.notices.push(DiskNotice::DeletionFailed(text));
    }

    fn spare_created(&mut self, spare: Spare<M>) {
        self.wal.add_spare(spare);
        self.requests.is_spare_urgent = false;
        self.shortage.segment_error = None;
        self.recent.set_short(false, self.now);
        if std::mem::take(&mut self.shortage.is_log_full) {
            self.notices.push(DiskNotice::SpaceAvailable);
        }
    }

    /// Returns whether a turn must follow.
    fn spare_failed(&mut self, error: &PrepareError) -> bool {
        let lacks_space = matches!(error, PrepareError::NoSpace { .. });
        self.has_stray_files |= !lacks_space;
        if self.wal.spares_wanted() == 0 {
            // Only an additional spare was missing.
            self.requests.is_spare_urgent = false;
            return false;
        }
        if !self.retired.is_empty() {
            // The next obsolete segment may have the right size for another attempt.
            return false;
        }

        if lacks_space {
            self.shortage.failures[Place::Log as usize] = Pressure::DidNotFit;
        }
        if self.plan().frees_space || self.retention.keep_newest_only() {
            return false;
        }

        (self.shortage.segment_error, self.shortage.lacks_segment_space) = (Some(error.to_string()), lacks_space);
        self.recent.set_short(true, self.now);
        self.retention.request_garbage_check();
        !self.shortage.is_log_full
    }

    fn snapshots_deleted(&mut self, result: io::Result<Option<Kept>>) {
        self.history.files_changed();
        let kept = result.as_ref().ok().and_then(Option::as_ref);
        let (segment_bytes, percent_max) = (self.wal.options().segment_bytes, self.plan().layers_percent_max);
        let live_bytes = self.state_bytes + self.snapshot_index_bytes;
        self.retention.done(kept, live_bytes, segment_bytes, self.snapshots_free(), percent_max);

        match result {
            Ok(Some(kept)) => {
                self.keep_from = self.keep_from.max(kept.oldest.index.next());
                self.retire();
            }
            Ok(None) => {}
            Err(error) => {
                self.has_lost_layer = error.kind() == io::ErrorKind::NotFound;
                let sequel = if self.has_lost_layer { "; a snapshot with the whole state follows" } else { "" };
                self.notices.push(DiskNotice::DeletionFailed(format!("cannot remove old snapshots: {error}{sequel}")));
            }
        }

        if self.stage == SnapshotStage::DeletingOld && !self.retention.is_due() {
            (self.stage, self.shortage.lacks_snapshot_space) = (SnapshotStage::NotStarted, false);
        }
        self.shortage.segment_error = None;
    }
}
