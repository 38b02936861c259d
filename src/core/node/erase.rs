//! How a member removes the erased history from its files.
//!
//! No file that recovery needs is changed. The log continues in a segment that only has zeros, a full snapshot replaces the sealed
//! segments and the older snapshots, and these are deleted or wiped. Then the member reports in the log that it has finished.
//! Until that entry is applied, a restart begins with the first stage again.

use std::rc::Rc;

use ringd_storage::ids::{RaftIndex, UnixNanos};
use ringd_storage::io::medium::Medium;
use ringd_storage::payload::Command;
use ringd_storage::payload::erasure::{ErasedUntil, ErasureReport, ErasureStep};

use super::Node;
use super::erasure_stage::{ErasureStage, OwnErasure};
use super::snapshots::ErasingSnapshot;
use crate::disk::log_manager::LogManager;
use crate::event::{ErasureTask, Notice, ProposalFailure};
use crate::state::erasure::Erasure;

/// Maximum number of erased entries that a turn removes from memory, which takes less than a millisecond.
const COMPACT_STEP: u64 = 8192;
/// Maximum number of entries without an effect that a member proposes at once.
const FILLERS_MAX: u64 = 1024;
/// Number of request timeouts for which a member waits until deleted files are closed. The file of a damaged value may stay open.
const CLOSING_TIMEOUTS: u64 = 4;

impl Node {
    /// The erased history, and the members that have removed it from their files.
    pub const fn erasure(&self) -> &Erasure {
        &self.machine.erasure
    }

    /// Why the history can't be erased, if a member doesn't support that.
    #[must_use]
    pub fn erasure_rejection(&self) -> Option<Rc<str>> {
        let command = Command::Erasure(ErasureStep::Begin(ErasedUntil::default()));
        match self.format_rejection(command.format_level()) {
            Some(ProposalFailure::Unsupported(why)) => Some(why),
            _ => None,
        }
    }

    /// Continues with the erasure on this member, if there is one. `has_replaced_files` is set while deleted snapshots are open.
    pub(crate) fn advance_erasure(
        &mut self,
        log: &mut LogManager<impl Medium>,
        has_replaced_files: impl Fn() -> bool,
        now: UnixNanos,
    ) {
        // Before this member is up to date, its report may be among the entries that it hasn't applied.
        let is_due = self.is_published && self.machine.erasure.is_pending_on(self.config.id);
        let entry = is_due.then(|| self.machine.erasure.entry());
        if entry != self.own_erasure.as_ref().map(|own| own.entry) {
            self.own_erasure = entry.map(|entry| OwnErasure { entry, stage: ErasureStage::Sealing, proposal: None });
            self.snapshots.erasing = ErasingSnapshot::NotNeeded;
            log.set_erasing(is_due);
        }

        let Some(mut own) = self.own_erasure.take() else { return };
        while let Some(stage) = self.next_erasure_stage(&mut own, log, &has_replaced_files, now) {
            (own.stage, own.proposal) = (stage, None);
        }
        self.own_erasure = Some(own);
    }

    /// Works on the current stage. Returns the next one if it is complete.
    fn next_erasure_stage(
        &mut self,
        own: &mut OwnErasure,
        log: &mut LogManager<impl Medium>,
        has_replaced_files: impl Fn() -> bool,
        now: UnixNanos,
    ) -> Option<ErasureStage> {
        let (entry, until) = (own.entry, self.machine.erasure.until());
        let may_propose = self.may_propose() && !self.is_pending(own.proposal);
        match own.stage {
            ErasureStage::Sealing => log.seal_for_erasure().map(|end| ErasureStage::Applying { end }),
            ErasureStage::Applying { end } if self.machine.applied < end => {
                // A new leader may have replaced entries by fewer ones, and an idle cluster would never reach their indexes.
                let missing = end.get().saturating_sub(self.replica.last_index().get());
                if missing > 0 && may_propose {
                    own.proposal = Some(self.own_proposal());
                    for _ in 0..missing.min(FILLERS_MAX) {
                        self.machine.proposals.queue(None, Command::Expire { limit: 0 }, now, self.tick);
                    }
                }
                None
            }
            ErasureStage::Applying { .. } => self.machine.mvcc.has_freed(until.revision).then(|| {
                self.snapshots.erasing = ErasingSnapshot::Needed;
                ErasureStage::WritingSnapshot
            }),
            ErasureStage::WritingSnapshot => {
                let ErasingSnapshot::Stored(snapshot) = self.snapshots.erasing else { return None };
                let task = ErasureTask::KeepLaterHistory { until: snapshot };
                self.early_effects.notices.push(Notice::Erasure { entry, task });
                Some(ErasureStage::KeepingLaterHistory { snapshot })
            }
            ErasureStage::Deleting { snapshot } => {
                // Followers that lack these entries get the snapshot.
                let has_entries = self.replica.compact_step(until.raft.min(snapshot), COMPACT_STEP).is_more();
                let deadline = self.tick + CLOSING_TIMEOUTS * self.config.request_timeout_ticks;
                (log.erase_before(snapshot).is_done() && !has_entries).then_some(ErasureStage::Closing { deadline })
            }
            ErasureStage::Closing { .. } | ErasureStage::Reporting(_) if log.has_erased_snapshot() => None,
            ErasureStage::Closing { deadline } => (self.tick >= deadline || !has_replaced_files()).then(|| {
                log.set_erasing(false);
                self.early_effects.notices.push(Notice::Erasure { entry, task: ErasureTask::Report });
                ErasureStage::AwaitingReport
            }),
            ErasureStage::Reporting(ref report) if may_propose => {
                let command = Command::Erasure(ErasureStep::Finished { entry, report: report.clone() });
                self.machine.proposals.queue(None, command, now, self.tick);
                own.proposal = Some(self.own_proposal());
                None
            }
            ErasureStage::KeepingLaterHistory { .. } | ErasureStage::AwaitingReport | ErasureStage::Reporting(_) => {
                None
            }
        }
    }

    pub(super) fn later_history_kept(&mut self, entry: RaftIndex) {
        if let Some(own) = self.own_erasure.as_mut().filter(|own| own.entry == entry)
            && let ErasureStage::KeepingLaterHistory { snapshot } = own.stage
        {
            own.stage = ErasureStage::Deleting { snapshot };
        }
    }

    pub(super) fn erasure_reported(&mut self, entry: RaftIndex, report: ErasureReport) {
        if let Some(own) = self.own_erasure.as_mut().filter(|own| own.entry == entry)
            && own.stage == ErasureStage::AwaitingReport
        {
            own.stage = ErasureStage::Reporting(report);
        }
    }
}
