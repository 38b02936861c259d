//! Progress of reads and commands that are executed in several steps (`range.rs`, `txn.rs` and `write.rs`).
//!
//! While a command is unfinished, no other command is applied, and readers see the previous revision.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use ringd_storage::ids::{LeaseId, Revision};
use ringd_storage::payload::v3::{Range, SortOrder, SortTarget};

use super::index::eight_bytes;
use super::key_value::KeyValue;
use super::needed::NeededValues;
use super::response::{Body, RangeResult, Response};
use super::versions::{Position, end_of};
use crate::step::Step;

/// Maximum cost of a step, which corresponds to about a millisecond. Reading a key has a cost of 1.
pub(super) const STEP: usize = if cfg!(test) { 3 } else { 8192 };
/// Additional cost of changing a key.
pub(super) const CHANGE: usize = if cfg!(test) { 1 } else { 8 };
/// Number of bytes of a value that are copied at a cost of 1.
const BYTES_PER_KEY: usize = 1 << 10;
/// Number of watchers whose notification has a cost of 1.
const WATCHERS_PER_KEY: usize = 16;

/// The changes of a revision that is being created.
#[derive(Clone, Copy, Debug)]
pub(super) struct Changes {
    pub(super) revision: Revision,
    /// Number of changed keys so far.
    pub(super) count: u32,
    /// Cost of the changes since the last call of [`Changes::pay`].
    cost: usize,
}

impl Changes {
    pub(super) const fn new(revision: Revision) -> Self {
        Self { revision, count: 0, cost: 0 }
    }

    /// Records the change of a key and the number of notified watchers.
    pub(super) const fn add(&mut self, watchers: usize) {
        self.count += 1;
        self.cost += CHANGE + watchers / WATCHERS_PER_KEY;
    }

    /// Records the update of queues (`queues.rs`).
    pub(super) const fn add_queues(&mut self, queues: usize) {
        self.cost += queues;
    }

    /// Records the copy of a value.
    pub(super) const fn add_value(&mut self, bytes: usize) {
        self.cost += bytes / BYTES_PER_KEY;
    }

    /// Subtracts the cost of the changes from the budget of a step.
    pub(super) fn pay(&mut self, budget: &mut usize) {
        *budget = budget.saturating_sub(std::mem::take(&mut self.cost));
    }
}

/// Progress of a deletion.
#[derive(Debug, Default)]
pub(super) struct Deleting {
    /// The next key to delete. Empty at the start.
    pub(super) from: Vec<u8>,
    /// Number of deleted keys.
    pub(super) deleted: u64,
    /// The deleted keys, if requested.
    pub(super) prevs: Option<Vec<KeyValue>>,
}

impl Deleting {
    pub(super) fn new(wants_prevs: bool) -> Self {
        Self { prevs: wants_prevs.then(Vec::new), ..Self::default() }
    }
}

/// The next step of a read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReadStage {
    /// Find the keys of the range, up to the limit.
    Find,
    /// Count the keys beyond the limit.
    Count,
    /// Move the keys from [`Reading::sorted`] to the result.
    Arrange,
}

/// Progress of a read. Each step receives the request again.
#[derive(Debug)]
pub(super) struct Reading {
    /// The newest revision at the start of the read. The response contains it, so that clients can watch all later
    /// changes.
    pub(super) now: Revision,
    /// The revision at which keys are read.
    pub(super) revision: Revision,
    /// Number of changes of `revision` that the read sees, if it doesn't see all of them.
    pub(super) changes_seen: Option<u32>,
    pub(super) stage: ReadStage,
    /// The next key to read. Empty for the first key of the range.
    pub(super) from: Vec<u8>,
    /// For a page of a list while the keys are counted: the key at which the search has ended, and the number of keys before it.
    pub(super) page: Option<(Vec<u8>, u64)>,
    /// The keys found so far, unless the request sorts them by key in ascending order.
    pub(super) sorted: BTreeSet<Sorted>,
    /// Sum of [`Sorted::copied_bytes`]. Other values share the memory of the key space.
    pub(super) copied_bytes: usize,
    pub(super) result: RangeResult,
    /// Number of keys that [`super::RangeReader::take_found`] has removed from the result.
    pub(super) taken: usize,
}

impl Reading {
    /// Starts a read. `now` is the newest revision. The caller has checked the revision in the request.
    pub(super) fn new(query: &Range<'_>, now: Revision) -> Self {
        let asked = u64::try_from(query.revision).ok().filter(|revision| *revision > 0);
        Self {
            now,
            revision: asked.map_or(now, Revision::new),
            changes_seen: None,
            stage: if query.count_only { ReadStage::Count } else { ReadStage::Find },
            from: Vec::new(),
            page: None,
            sorted: BTreeSet::new(),
            copied_bytes: 0,
            result: RangeResult::default(),
            taken: 0,
        }
    }

    /// The read sees the changes before this position.
    pub(super) fn end(&self) -> Position {
        self.changes_seen.map_or(end_of(self.revision), |changes| (self.revision, changes))
    }

    /// Frees up to `keys_max` keys of the result, and as many of [`Reading::sorted`].
    pub(super) fn free_step(&mut self, keys_max: usize) -> Step {
        let left = self.result.kvs.len().saturating_sub(keys_max);
        self.result.kvs.truncate(left);
        for _ in 0..keys_max.min(self.sorted.len()) {
            self.sorted.pop_first();
        }
        Step::done_if(left == 0 && self.sorted.is_empty())
    }
}

/// A key with its position in the requested sort order.
#[derive(Debug)]
pub(super) struct Sorted {
    /// The number to sort by (`position` for keys), or the first eight bytes of the value. Inverted for descending order.
    pub(super) first: u64,
    /// When sorting by value: whether the order is descending.
    pub(super) by_value: Option<bool>,
    /// The position in key order. Keys with equal sort targets stay in key order, also for descending order.
    pub(super) position: u64,
    pub(super) kv: KeyValue,
    /// Size of the value if it was read from a snapshot file to sort by value, otherwise zero.
    pub(super) copied_bytes: usize,
}

impl Sorted {
    pub(super) fn new(query: &Range<'_>, position: u64, kv: KeyValue, copied_bytes: usize) -> Self {
        let (parts, descends) = (kv.parts(), query.order == Some(SortOrder::Descend));
        let first = match query.target {
            SortTarget::Key => position,
            SortTarget::Version => parts.version,
            SortTarget::CreateRevision => parts.create_revision.get(),
            SortTarget::ModRevision => parts.mod_revision.get(),
            SortTarget::Value => eight_bytes(parts.value, 0),
        };
        let by_value = (query.target == SortTarget::Value).then_some(descends);
        Self { first: if descends { !first } else { first }, by_value, position, kv, copied_bytes }
    }
}

impl Ord for Sorted {
    fn cmp(&self, other: &Self) -> Ordering {
        let values = || match self.by_value {
            None => Ordering::Equal,
            Some(false) => self.kv.parts().value.cmp(other.kv.parts().value),
            Some(true) => other.kv.parts().value.cmp(self.kv.parts().value),
        };
        self.first.cmp(&other.first).then_with(values).then(self.position.cmp(&other.position))
    }
}

impl PartialOrd for Sorted {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Sorted {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Sorted {}

/// Progress of a transaction.
#[derive(Debug)]
pub(super) struct RunningTxn {
    /// The newest revision at the start, which comparisons use. Reads also see earlier changes of the transaction itself.
    pub(super) now: Revision,
    /// Whether a client of this member waits for the response.
    pub(super) is_awaited: bool,
    pub(super) changes: Changes,
    pub(super) comparing: Comparing,
    /// Number of checked operations. The start of each transaction counts as one.
    pub(super) checked: usize,
    /// Number of executed operations. The start of each transaction counts as one.
    pub(super) done: usize,
    /// Number of keys in the results of the ranges so far.
    pub(super) found: usize,
    pub(super) operation: PartialOperation,
    pub(super) needed: NeededValues,
    /// Transactions with an incomplete response, outermost first.
    pub(super) open: Vec<OpenTxn>,
}

/// Progress of evaluating comparisons.
#[derive(Debug, Default)]
pub(super) struct Comparing {
    /// Whether each transaction executes its success branch, in the order of their evaluation.
    pub(super) outcomes: Vec<bool>,
    /// Position of the current comparison in its transaction.
    pub(super) at: usize,
    /// The next key to compare. Empty at the start.
    pub(super) from: Vec<u8>,
    /// Whether the range contains a key.
    pub(super) found: bool,
}

/// An operation that takes more than one step.
#[derive(Debug)]
pub(super) enum PartialOperation {
    None,
    Range(Box<Reading>),
    Delete(Deleting),
}

/// A transaction with an incomplete response.
#[derive(Debug)]
pub(super) struct OpenTxn {
    pub(super) succeeded: bool,
    /// The number of responses of the complete transaction.
    pub(super) expected: usize,
    pub(super) responses: Vec<Response>,
}

impl RunningTxn {
    pub(super) fn new(changes: Changes, now: Revision, is_awaited: bool) -> Self {
        let (comparing, needed, open) = Default::default();
        Self {
            now,
            is_awaited,
            changes,
            comparing,
            checked: 0,
            done: 0,
            found: 0,
            operation: PartialOperation::None,
            needed,
            open,
        }
    }

    /// The revision that the operations of the transaction see.
    pub(super) const fn seen(&self) -> Revision {
        if self.changes.count == 0 { self.now } else { self.changes.revision }
    }

    /// Adds the next part of the response. Returns the whole response when it is complete.
    pub(super) fn push_response(&mut self, mut body: Body) -> Option<Body> {
        let revision = self.seen();
        while let Some(open) = self.open.last_mut() {
            open.responses.push(Response { revision, body });
            if open.responses.len() < open.expected {
                return None;
            }
            body = self.close()?;
        }
        Some(body)
    }

    pub(super) fn close(&mut self) -> Option<Body> {
        self.open.pop().map(|OpenTxn { succeeded, responses, .. }| Body::Txn { succeeded, responses })
    }
}

/// A command that needs further steps.
pub(super) enum UnfinishedCommand {
    /// The deletion of a range.
    Delete {
        changes: Changes,
        /// The end of the range, as in the request.
        end: Vec<u8>,
        deleting: Deleting,
    },
    /// A transaction as encoded in the log. Decoding it for each step costs less than an owned copy of the decoded transaction.
    Txn(Vec<u8>, Box<RunningTxn>),
    /// The end of leases. Starts with the last element of `ids`. The keys of each lease are deleted in a revision of their own.
    EndLeases {
        changes: Changes,
        ids: Vec<LeaseId>,
        /// Whether a client has revoked the lease. Otherwise the leases have expired.
        is_revoke: bool,
    },
}
