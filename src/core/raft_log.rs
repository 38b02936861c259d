//! The in-memory copy of the replicated log, which raft-rs reads through its `Storage` trait.
//!
//! Contains all entries since the last compaction, so raft never reads the disk. A follower that needs older entries receives a
//! snapshot. The entries are contiguous. [`super::replica`] tracks which entries are durable.

use std::cell::Cell;

use raft::eraftpb::{ConfState, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use ringd_storage::format::HardState as StoredHardState;
use ringd_storage::ids::{MemberId, RaftIndex, Term};

use super::chunked_queue::ChunkedQueue;
use super::entries::{Entry, room_for_entry};

/// Converts a configuration to raft-rs' type.
#[must_use]
pub fn conf_state(voters: &[MemberId], learners: &[MemberId]) -> ConfState {
    ConfState {
        voters: voters.iter().map(|id| id.get()).collect(),
        learners: learners.iter().map(|id| id.get()).collect(),
        ..ConfState::default()
    }
}

/// Maximum number of entries that an append frees after a snapshot has replaced them.
const REPLACED_STEP: usize = 4096;

/// The size of an entry's variable-length fields.
fn variable_bytes(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len()) as u64
}

#[derive(Debug)]
pub struct RaftLog {
    hard_state: HardState,
    conf_state: ConfState,
    /// Index and term of the last compacted entry, or zeros.
    base_index: u64,
    base_term: u64,
    entries: ChunkedQueue<Entry>,
    /// Entries that a snapshot has replaced. They are freed in small steps.
    replaced: ChunkedQueue<Entry>,
    /// Sum of [`variable_bytes`] over `entries`.
    bytes: u64,
    /// The newest snapshot on disk, for followers that need compacted entries.
    snapshot: Option<Snapshot>,
    /// Whether a follower needed a snapshot, and there was none that was recent enough and had the follower as a member.
    snapshot_missed: Cell<bool>,
}

impl RaftLog {
    /// Creates a log with the entries that follow `(base_index, base_term)`.
    ///
    /// # Panics
    /// The entries are not contiguous. Recovery has checked this before.
    #[must_use]
    pub fn new(
        hard_state: HardState,
        conf_state: ConfState,
        base_index: u64,
        base_term: u64,
        entries: Vec<Entry>,
    ) -> Self {
        for (index, entry) in (base_index + 1..).zip(&entries) {
            assert_eq!(entry.index, index, "gap in the recovered raft log");
        }
        let bytes = entries.iter().map(variable_bytes).sum();
        let mut queue = ChunkedQueue::default();
        queue.extend(entries);
        Self {
            hard_state,
            conf_state,
            base_index,
            base_term,
            bytes,
            entries: queue,
            replaced: ChunkedQueue::default(),
            snapshot: None,
            snapshot_missed: Cell::new(false),
        }
    }

    /// Creates a log from the recovered state.
    #[must_use]
    pub fn recovered(
        hard_state: &StoredHardState,
        voters: &[MemberId],
        learners: &[MemberId],
        base: RaftIndex,
        base_term: Term,
        entries: Vec<Entry>,
    ) -> Self {
        let raft_hard_state = HardState {
            term: hard_state.term.get(),
            vote: hard_state.vote.get(),
            commit: hard_state.commit.get().max(base.get()),
            ..HardState::default()
        };
        let conf_state = conf_state(voters, learners);
        let mut log = Self::new(raft_hard_state, conf_state.clone(), base.get(), base_term.get(), entries);
        if base > RaftIndex::ZERO {
            log.set_snapshot(base.get(), base_term.get(), conf_state);
        }
        log
    }

    fn last(&self) -> u64 {
        self.base_index + self.entries.len() as u64
    }

    /// Appends entries, and replaces existing entries from the index of the first one on (raft paper, figure 2).
    ///
    /// # Panics
    /// The entries would leave a gap or replace a compacted entry.
    pub fn append(&mut self, entries: &[Entry]) {
        self.replaced.take_oldest(REPLACED_STEP).for_each(drop);
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.base_index, "an append below the compacted log");
        assert!(first.index <= self.last() + 1, "gap in the raft log");
        let kept = (first.index - self.base_index - 1) as usize;
        self.bytes -= self.entries.range(kept..self.entries.len()).map(variable_bytes).sum::<u64>();
        self.entries.truncate(kept);
        self.bytes += entries.iter().map(variable_bytes).sum::<u64>();
        self.entries.extend(entries.iter().cloned());
    }

    pub fn set_conf_state(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state;
    }

    /// The configuration after the last applied change.
    pub fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    /// Removes the entries up to and including `index`.
    ///
    /// # Panics
    /// `index` is beyond the end of the log.
    pub fn compact(&mut self, index: u64) {
        if index <= self.base_index {
            return;
        }
        assert!(index <= self.last(), "compaction beyond the log");
        let drop = (index - self.base_index) as usize;
        self.base_term = self.entries[drop - 1].term;
        self.bytes -= self.entries.take_oldest(drop).map(|entry| variable_bytes(&entry)).sum::<u64>();
        self.base_index = index;
    }

    /// The index up to which the log can be compacted if a snapshot covers it up to `covered`. The last covered entries stay
    /// for slow followers: at most `entries` entries with at most `bytes` bytes in total.
    #[must_use]
    pub fn catch_up_from(&self, covered: u64, entries: u64, bytes: u64) -> u64 {
        let in_memory = covered.saturating_sub(self.base_index).min(self.entries.len() as u64);
        let newest_first =
            self.entries.range(0..in_memory as usize).rev().take(usize::try_from(entries).unwrap_or(usize::MAX));
        let mut used = 0;
        let fitting = newest_first.take_while(|entry| {
            used += variable_bytes(entry);
            used <= bytes
        });
        covered - fitting.count() as u64
    }

    /// Memory of the entries in bytes.
    pub fn memory(&self) -> u64 {
        self.bytes + (self.entries.len() * size_of::<Entry>()) as u64
    }

    /// Replaces the whole log by a snapshot that is on disk.
    pub fn restore(&mut self, index: u64, term: u64, conf_state: ConfState) {
        self.replaced = std::mem::take(&mut self.entries);
        self.bytes = 0;
        self.base_index = index;
        self.base_term = term;
        self.conf_state = conf_state.clone();
        self.set_snapshot(index, term, conf_state);
    }

    /// Index of the last compacted entry.
    pub const fn base_index(&self) -> u64 {
        self.base_index
    }

    /// Whether a follower has needed a missing snapshot since the last call.
    pub fn take_snapshot_missed(&self) -> bool {
        self.snapshot_missed.take()
    }

    /// Sets the newest snapshot on disk. Ignores snapshots that are not newer than the current one.
    pub fn set_snapshot(&mut self, index: u64, term: u64, conf_state: ConfState) {
        if self.snapshot.as_ref().is_some_and(|known| known.get_metadata().index >= index) {
            return;
        }
        let mut snapshot = Snapshot::default();
        let meta = snapshot.mut_metadata();
        meta.index = index;
        meta.term = term;
        meta.set_conf_state(conf_state);
        self.snapshot = Some(snapshot);
    }

    /// The entries, oldest first.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Entry> + Clone {
        (0..self.entries.len()).map(|position| &self.entries[position])
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

impl Storage for RaftLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base_index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        assert!(high <= self.last() + 1, "raft asked for entries up to {high}, the log ends at {}", self.last());
        let from = (low - self.base_index - 1) as usize;
        let to = (high - self.base_index - 1) as usize;
        let budget = max_size.into().unwrap_or(u64::MAX);
        let mut used = 0;
        let mut out = Vec::with_capacity(to - from);
        for entry in self.entries.range(from..to) {
            used += room_for_entry(entry);
            if used > budget && !out.is_empty() {
                break;
            }
            out.push(entry.clone());
        }
        Ok(out)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base_index {
            return Ok(self.base_term);
        }
        if index < self.base_index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        match self.entries.get((index - self.base_index - 1) as usize) {
            Some(entry) => Ok(entry.term),
            None => Err(raft::Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base_index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // A member rejects snapshots from before it joined, because they don't include the member.
        let knows = |snapshot: &Snapshot| {
            let members = snapshot.get_metadata().get_conf_state();
            members.voters.contains(&to) || members.learners.contains(&to)
        };
        match &self.snapshot {
            Some(snapshot) if snapshot.get_metadata().index >= request_index && knows(snapshot) => Ok(snapshot.clone()),
            _ => {
                self.snapshot_missed.set(true);
                Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, ..Entry::default() }
    }

    fn log(upto: u64) -> RaftLog {
        let entries = (1..=upto).map(|index| entry(index, 1)).collect();
        RaftLog::new(HardState::default(), ConfState::default(), 0, 0, entries)
    }

    #[test]
    fn an_append_replaces_the_conflicting_suffix() {
        let mut log = log(5);
        log.append(&[entry(3, 2), entry(4, 2)]);
        assert_eq!(log.last_index().unwrap(), 4);
        assert_eq!(log.term(2).unwrap(), 1);
        assert_eq!(log.term(3).unwrap(), 2);
    }

    #[test]
    fn compaction_keeps_the_term_of_the_last_removed_entry() {
        let mut log = log(5);
        log.compact(3);
        assert_eq!(log.first_index().unwrap(), 4);
        assert_eq!(log.term(3).unwrap(), 1);
        assert!(matches!(log.term(2), Err(raft::Error::Store(StorageError::Compacted))));
        assert!(matches!(log.term(6), Err(raft::Error::Store(StorageError::Unavailable))));
        let context = GetEntriesContext::empty(false);
        assert!(matches!(log.entries(3, 5, None, context), Err(raft::Error::Store(StorageError::Compacted))));
    }

    #[test]
    fn entries_for_slow_followers_are_limited_in_number_and_size() {
        let mut log = log(0);
        let full = |index| Entry { data: vec![0; 100].into(), ..entry(index, 1) };
        log.append(&(1..=5).map(full).collect::<Vec<_>>());
        assert_eq!(log.catch_up_from(4, 2, 1000), 2);
        assert_eq!(log.catch_up_from(4, 10, 399), 1);
        assert_eq!(log.catch_up_from(4, 10, 99), 4);
        assert_eq!(log.catch_up_from(5, 10, 1000), 0);
        log.compact(3);
        assert_eq!(log.catch_up_from(5, 10, 1000), 3);
        assert_eq!(log.catch_up_from(2, 10, 1000), 2, "the entries are already removed");
    }

    #[test]
    fn the_memory_of_the_entries_is_counted() {
        let sized = |index, bytes| Entry { data: vec![0; bytes].into(), ..entry(index, 1) };
        let mut log = RaftLog::new(HardState::default(), ConfState::default(), 0, 0, vec![sized(1, 10), sized(2, 20)]);
        assert_eq!(log.bytes, 30);
        log.append(&[sized(2, 5), sized(3, 7)]);
        assert_eq!(log.bytes, 22, "the replaced suffix no longer counts");
        log.compact(2);
        assert_eq!(log.bytes, 7);
        log.restore(9, 1, ConfState::default());
        assert_eq!(log.bytes, 0);
    }

    #[test]
    fn a_size_limit_permits_at_least_one_entry() {
        let log = log(5);
        assert_eq!(log.entries(1, 6, Some(1), GetEntriesContext::empty(false)).unwrap().len(), 1);
        assert_eq!(log.entries(1, 6, None, GetEntriesContext::empty(false)).unwrap().len(), 5);
    }

    #[test]
    #[should_panic(expected = "gap in the raft log")]
    fn a_gap_panics() {
        log(2).append(&[entry(4, 1)]);
    }
}
