//! How a member removes the erased history from its files.
//!
//! No file that recovery needs is changed. The log continues in a segment that only has zeros, a full snapshot replaces the sealed
//! segments and the older snapshots, and these are deleted or wiped. Then the member reports in the log that it has finished.
//! Until that entry is applied, a restart begins with the first stage again.

use ringd_storage::ids::RaftIndex;
use ringd_storage::io::medium::Medium;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::erasure::{ErasureReport, ErasureStep};

use super::shared::{OwnProposal, Shared};
use super::snapshots::ErasingSnapshot;
use crate::disk::log_manager::LogManager;
use crate::effects::Notice;
use crate::event::ErasureTask;

/// Maximum number of erased entries that a turn removes from memory, which takes less than a millisecond.
const COMPACT_STEP: u64 = 8192;
/// Maximum number of entries without an effect that a member proposes at once.
const FILLERS_MAX: u64 = 1024;
/// Number of request timeouts for which a member waits until deleted files are closed. The file of a damaged value may stay open.
const CLOSING_TIMEOUTS: u64 = 4;

/// The stages in their order. `snapshot` is the last entry of the full snapshot that replaces the older files.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ErasureStage {
    /// The log continues in an empty segment.
    Sealing,
    /// The entries of the sealed segments, which end at `end`, are applied.
    Applying {
        end: RaftIndex,
    },
    WritingSnapshot,
    KeepingLaterHistory {
        snapshot: RaftIndex,
    },
    Deleting {
        snapshot: RaftIndex,
    },
    /// The deleted files are closed. The wait ends at this tick.
    Closing {
        deadline: u64,
    },
    AwaitingReport,
    Reporting(ErasureReport),
}

/// The files that an erasure replaces.
pub(super) struct ErasedFiles<'a, M: Medium> {
    pub(super) log: &'a mut LogManager<M>,
    pub(super) snapshot: &'a mut ErasingSnapshot,
    /// Whether deleted snapshots are still open.
    pub(super) has_replaced: &'a dyn Fn() -> bool,
}

/// An erasure that this member hasn't finished.
#[derive(Debug)]
pub(super) struct OwnErasure {
    /// The entry that has begun the erasure.
    entry: RaftIndex,
    stage: ErasureStage,
    /// The last proposal of the stage.
    proposal: Option<OwnProposal>,
}

impl OwnErasure {
    /// Continues with the last erasure in the state, unless this member has finished it.
    pub(super) fn advance(
        own: &mut Option<Self>,
        shared: &mut Shared,
        is_up_to_date: bool,
        mut files: ErasedFiles<'_, impl Medium>,
        notices: &mut Vec<Notice>,
    ) {
        // Before this member is up to date, its report may be among the entries that it hasn't applied.
        let is_due = is_up_to_date && shared.machine.erasure.is_pending_on(shared.config.id);
        let entry = is_due.then(|| shared.machine.erasure.entry());
        if entry != own.as_ref().map(|own| own.entry) {
            *own = entry.map(|entry| Self { entry, stage: ErasureStage::Sealing, proposal: None });
            *files.snapshot = ErasingSnapshot::NotNeeded;
            files.log.set_erasing(is_due);
        }

        let Some(own) = own else { return };
        while let Some(stage) = own.next_stage(shared, &mut files, notices) {
            (own.stage, own.proposal) = (stage, None);
        }
    }

    /// Works on the current stage. Returns the next one if it is complete.
    fn next_stage(
        &mut self,
        shared: &mut Shared,
        ErasedFiles { log, snapshot: erasing, has_replaced }: &mut ErasedFiles<'_, impl Medium>,
        notices: &mut Vec<Notice>,
    ) -> Option<ErasureStage> {
        let (entry, until) = (self.entry, shared.machine.erasure.until());
        let may_propose = shared.may_propose() && !shared.is_pending(self.proposal);
        match self.stage {
            ErasureStage::Sealing => log.seal_for_erasure().map(|end| ErasureStage::Applying { end }),
            ErasureStage::Applying { end } if shared.machine.applied < end => {
                // A new leader may have replaced entries by fewer ones, and an idle cluster would never reach their indexes.
                let missing = end.get().saturating_sub(shared.replica.last_index().get());
                if missing > 0 && may_propose {
                    for _ in 0..missing.min(FILLERS_MAX) {
                        self.proposal = Some(shared.propose(Command::Expire { limit: 0 }));
                    }
                }
                None
            }
            ErasureStage::Applying { .. } => shared.machine.mvcc.has_freed(until.revision).then(|| {
                assert_eq!(
                    **erasing,
                    ErasingSnapshot::NotNeeded,
                    "the snapshot begins when the erased versions are freed"
                );
                **erasing = ErasingSnapshot::Needed;
                ErasureStage::WritingSnapshot
            }),
            ErasureStage::WritingSnapshot => {
                let ErasingSnapshot::Stored(snapshot) = **erasing else { return None };
                let task = ErasureTask::KeepLaterHistory { until: snapshot };
                notices.push(Notice::Erasure { entry, task });
                Some(ErasureStage::KeepingLaterHistory { snapshot })
            }
            ErasureStage::Deleting { snapshot } => {
                // Followers that lack these entries get the snapshot.
                let has_entries = shared.replica.compact_step(until.raft.min(snapshot), COMPACT_STEP).is_more();
                let deadline = shared.tick + CLOSING_TIMEOUTS * shared.config.request_timeout_ticks;
                (log.erase_before(snapshot).is_done() && !has_entries).then_some(ErasureStage::Closing { deadline })
            }
            ErasureStage::Closing { .. } | ErasureStage::Reporting(_) if log.has_erased_snapshot() => None,
            ErasureStage::Closing { deadline } => (shared.tick >= deadline || !has_replaced()).then(|| {
                log.set_erasing(false);
                notices.push(Notice::Erasure { entry, task: ErasureTask::Report });
                ErasureStage::AwaitingReport
            }),
            ErasureStage::Reporting(ref report) if may_propose => {
                let command = Command::Erasure(ErasureStep::Finished { entry, report: report.clone() });
                self.proposal = Some(shared.propose(command));
                None
            }
            ErasureStage::KeepingLaterHistory { .. } | ErasureStage::AwaitingReport | ErasureStage::Reporting(_) => {
                None
            }
        }
    }

    pub(super) fn later_history_kept(&mut self, entry: RaftIndex) {
        if self.entry == entry
            && let ErasureStage::KeepingLaterHistory { snapshot } = self.stage
        {
            self.stage = ErasureStage::Deleting { snapshot };
        }
    }

    pub(super) fn reported(&mut self, entry: RaftIndex, report: ErasureReport) {
        if self.entry == entry && self.stage == ErasureStage::AwaitingReport {
            self.stage = ErasureStage::Reporting(report);
        }
    }
}
