//! The values that an entry waits for, and the consequences of their damage. `values.rs` makes the decisions.

use ringd_storage::ids::RaftIndex;

use crate::event::{ClientToken, ProposalFailure};
use crate::v3::KeyValue;

/// A value that the unfinished entry waits for.
#[derive(Debug)]
pub(super) struct AwaitedValue {
    pub(super) kv: KeyValue,
    pub(super) failures: u32,
    /// The tick of the first failure.
    pub(super) failed_at: u64,
    /// The tick of the next read. `None` while a read is in progress.
    pub(super) read_at: Option<u64>,
}

/// An entry that had no effect, until a snapshot contains it.
#[derive(Debug)]
pub(super) struct SkippedEntry {
    pub(super) index: RaftIndex,
    pub(super) waiting: Option<(ClientToken, ProposalFailure)>,
}

#[derive(Debug, Default)]
pub(super) struct EntryValues {
    pub(super) awaited: Vec<AwaitedValue>,
    /// Whether only other members can let the entry continue.
    pub(super) is_blocked: bool,
    pub(super) skipped: Option<SkippedEntry>,
    /// See `Node::permit_skipping`.
    pub(super) may_skip: bool,
}

impl EntryValues {
    /// Whether the entries after a skipped one have to wait.
    pub(super) const fn awaits_snapshot(&self) -> bool {
        self.skipped.is_some()
    }

    /// Reports that the unfinished entry needs no more values.
    pub(super) fn clear(&mut self) {
        self.awaited.clear();
        self.is_blocked = false;
    }
}
