//! Finds for each stored revision the last entry that can have created it.
//!
//! etcd records only that the newest revision belongs to its last applied entry or an earlier one. Each entry creates at most one
//! revision, so a walk from there to the past pairs the revisions with the entries that ask for their first changes.

use std::cell::LazyCell;
use std::hash::Hash;

use ringd_storage::ids::{RaftIndex, Revision};
use ringd_storage::payload::v3::{DeleteRange, Op, Put, Write};

use crate::history::replay::inference::hash;
use crate::v3::Parts;

/// In a request: all keys, or all values.
const ANY: u32 = 0;
const DELETED: u32 = 1;
/// How many requests before an entry are searched for one that it repeats.
const REPEATS_MAX: usize = 64;

/// The hashes of a change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Fingerprint {
    key: u32,
    /// Includes the lease.
    value: u32,
}

fn short_hash(parts: impl Hash) -> u32 {
    (hash(parts) as u32).max(DELETED + 1)
}

impl Fingerprint {
    fn of_put(put: &Put<'_>) -> Self {
        let value = if put.ignore_value || put.ignore_lease { ANY } else { short_hash((put.value, put.lease)) };
        Self { key: short_hash(put.key), value }
    }

    fn of_deletion(DeleteRange { range, .. }: &DeleteRange<'_>) -> Self {
        Self { key: if range.is_one() { short_hash(range.key) } else { ANY }, value: DELETED }
    }

    fn of_version(version: &Parts<'_>) -> Self {
        Self {
            key: short_hash(version.key),
            value: if version.version == 0 { DELETED } else { short_hash((version.value, version.lease)) },
        }
    }

    fn asks_for(self, stored: Self) -> bool {
        [ANY, stored.key].contains(&self.key) && [ANY, stored.value].contains(&self.value)
    }
}

/// When a revision was created.
#[derive(Clone, Copy)]
pub(super) struct Deadline {
    pub entry: RaftIndex,
    /// Whether that entry asks for the change.
    pub is_paired: bool,
}

#[derive(Default)]
pub(super) struct Fingerprints {
    /// Each change with which an entry can begin its revision.
    requests: Vec<(RaftIndex, Fingerprint)>,
    /// The first change of each revision.
    revisions: Vec<(Revision, Fingerprint)>,
}

impl Fingerprints {
    pub fn add_request(&mut self, index: RaftIndex, write: &Write<'_>) {
        match write {
            Write::Put(put) => self.requests.push((index, Fingerprint::of_put(put))),
            Write::DeleteRange(delete) => self.requests.push((index, Fingerprint::of_deletion(delete))),
            Write::LeaseRevoke { .. } => self.requests.push((index, Fingerprint { key: ANY, value: DELETED })),
            Write::Txn(txn) => [&txn.success, &txn.failure].into_iter().for_each(|ops| self.add_branch(index, ops)),
            _ => {}
        }
    }

    fn add_branch(&mut self, index: RaftIndex, ops: &[Op<'_>]) {
        for op in ops {
            match op {
                Op::Put(put) => return self.requests.push((index, Fingerprint::of_put(put))),
                Op::DeleteRange(delete) => self.requests.push((index, Fingerprint::of_deletion(delete))),
                Op::Txn(txn) => [&txn.success, &txn.failure].into_iter().for_each(|ops| self.add_branch(index, ops)),
                Op::Range(_) => {}
            }
        }
    }

    /// At most the last `entries` revisions can belong to the log.
    pub fn add_revision(&mut self, first: &Parts<'_>, entries: usize) {
        self.revisions.push((first.mod_revision, Fingerprint::of_version(first)));
        if self.revisions.len() / 2 > entries {
            self.revisions.drain(..self.revisions.len() - entries);
        }
    }

    /// The log begins after the entry `start`. `gaps` are the first entries of its missing parts, sorted.
    pub fn align(self, start: RaftIndex, applied: RaftIndex, gaps: &[RaftIndex]) -> Alignment {
        let has_gap =
            |after, last| gaps.partition_point(|gap| *gap <= after) < gaps.partition_point(|gap| *gap <= last);
        let sorted = LazyCell::new(|| {
            let mut sorted = Vec::from_iter(self.revisions.iter().map(|(_, change)| *change).zip(0_usize..));
            sorted.sort_unstable();
            sorted
        });

        // The first `open` revisions were created up to the entry `last`.
        let (mut pairs, mut open, mut last) = (Vec::new(), self.revisions.len(), applied);
        for &(index, request) in self.requests.iter().rev() {
            if open == 0 || index > last {
                continue;
            }

            // Damage of either file leaves revisions without a pair, one for each entry since the last pair at most.
            let only_candidate = || {
                let first = (open - 1).saturating_sub(last.steps_since(index) as usize);
                let [from, to] = [first, open].map(|end| sorted.partition_point(|other| *other < (request, end)));
                (to - from == 1 && request.value != DELETED).then(|| sorted[from].1)
            };
            let is_next = request.asks_for(self.revisions[open - 1].1) && !has_gap(index, last);
            if let Some(found) = is_next.then(|| open - 1).or_else(only_candidate) {
                pairs.push((self.revisions[found].0, index));
                (open, last) = (found, RaftIndex::new(index.get() - 1));
            }
        }

        drop(sorted);
        pairs.reverse();
        Alignment {
            pairs,
            oldest: if has_gap(start, last) { last } else { start.min(last) },
            applied,
            fingerprints: self,
        }
    }
}

#[derive(Default)]
pub(super) struct Alignment {
    pairs: Vec<(Revision, RaftIndex)>,
    /// The deadline of the revisions before the first pair.
    oldest: RaftIndex,
    applied: RaftIndex,
    fingerprints: Fingerprints,
}

impl Alignment {
    /// The newest revision that the entries up to `last` can have created. It has a later deadline if a request was repeated.
    pub fn reachable(&self, last: RaftIndex) -> Revision {
        let end = self.fingerprints.requests.partition_point(|(index, _)| *index <= last);
        let mut requests = self.fingerprints.requests[end.saturating_sub(REPEATS_MAX)..end].iter();
        let reached = self
            .fingerprints
            .revisions
            .iter()
            .take_while(|(_, change)| requests.any(|(_, request)| request.asks_for(*change)));
        reached.last().map_or(Revision::ZERO, |(revision, _)| *revision)
    }

    /// The first entry after `after` and up to `last` that asks for the first change of a revision.
    pub fn first_request(&self, first: &Parts<'_>, after: RaftIndex, last: RaftIndex) -> Option<RaftIndex> {
        let (requests, change) = (&self.fingerprints.requests, LazyCell::new(|| Fingerprint::of_version(first)));
        let later = requests[requests.partition_point(|(index, _)| *index <= after)..].iter();
        later
            .take_while(|(index, _)| *index <= last)
            .find(|(_, request)| request.asks_for(*change))
            .map(|(index, _)| *index)
    }

    pub fn deadline(&self, revision: Revision) -> Deadline {
        let next = self.pairs.partition_point(|(paired, _)| *paired < revision);
        let (entry, is_paired) = match self.pairs.get(next) {
            Some(&(paired, entry)) if paired == revision => (entry, true),
            _ if next == 0 => (self.oldest, false),
            Some((_, later)) => (RaftIndex::new(later.get() - 1), false),
            None => (self.applied, false),
        };
        Deadline { entry, is_paired }
    }
}
