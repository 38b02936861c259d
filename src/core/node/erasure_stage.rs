//! The progress of a member that removes the erased history from its files. `erase.rs` has the steps.

use ringd_storage::ids::RaftIndex;
use ringd_storage::payload::erasure::ErasureReport;

use super::own_proposal::OwnProposal;

/// The stages in their order. `snapshot` is the last entry of the full snapshot that replaces the older files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ErasureStage {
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

#[derive(Debug)]
pub(super) struct OwnErasure {
    /// The entry that has begun the erasure.
    pub(super) entry: RaftIndex,
    pub(super) stage: ErasureStage,
    /// The last proposal of the stage.
    pub(super) proposal: Option<OwnProposal>,
}
