//! The log entries and the snapshot item with which a cluster erases its history.

use serde::{Deserialize, Serialize};

use crate::ids::{EtcdIndex, MemberId, RaftIndex, Revision, UnixNanos};

/// The last moment of an erased history. The state at this moment remains, but not the changes that have led to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasedUntil {
    /// The last erased entry.
    pub raft: RaftIndex,
    /// The index of the v2 key space after that entry.
    pub index: EtcdIndex,
    /// The revision of the v3 key space after that entry.
    pub revision: Revision,
    pub at: UnixNanos,
}

/// See [`super::Command::Erasure`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErasureStep {
    /// Removes the history from the state, and lets each member remove it from its files.
    Begin(ErasedUntil),
    /// The member that has proposed this entry has removed the history from its files.
    Finished {
        /// The index of the entry with [`ErasureStep::Begin`].
        entry: RaftIndex,
        report: ErasureReport,
    },
}

/// What the operator has to know about the erasure on one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureReport {
    /// The directories of the member that may still contain erased values.
    pub remaining: Vec<String>,
    /// Why the member has also lost the changes after the erased ones, if it has.
    pub later_history_lost: Option<String>,
}

/// The last erasure of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureRecord {
    /// The index of the entry with [`ErasureStep::Begin`], or zero if nothing was ever erased.
    pub entry: RaftIndex,
    /// The latest moment of this and all earlier erasures.
    pub until: ErasedUntil,
    /// Whether all members have finished, so that later members never get erased entries.
    pub is_complete: bool,
    pub finished: Vec<(MemberId, ErasureReport)>,
}
