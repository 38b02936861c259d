//! The replicated log as raft-rs reads it through its `Storage` trait: the terms of all entries since the last compaction, and
//! the newest entries, the *tail*. Older entries are only in the WAL. A follower that needs compacted entries receives a snapshot.
//!
//! raft-rs asks for entries before the tail in three cases, and can only wait in the first:
//!
//! 1. To send them. They come from a *batch* that was read from the WAL, or are temporarily unavailable.
//! 2. To release them for applying. It gets a placeholder for the last one, and `replica/backlog.rs` reads them later.
//! 3. To look for membership changes before an election. It gets placeholders for these changes.
//!
//! [`crate::raft::replica`] tracks which entries are durable.

use std::cell::Cell;
use std::collections::BTreeSet;

use raft::eraftpb::{ConfState, EntryType, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use ringd_storage::ids::{MemberId, RaftIndex, Term};
use ringd_storage::log::format::HardState as StoredHardState;
use ringd_storage::log::outline::Outline;

use super::entries::{Entry, room_for_entry};
use crate::collections::chunked_queue::ChunkedQueue;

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
/// Maximum size of a message with several entries from the WAL. Unlike the tail, such entries take memory for each follower until
/// they are sent, and raft-rs only limits the number of unacknowledged messages.
const BATCH_MESSAGE_BYTES_MAX: u64 = 256 << 10;

/// The size of an entry's variable-length fields.
fn variable_bytes(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len()
}

fn memory_of(entry: &Entry) -> u64 {
    (variable_bytes(entry) + size_of::<Entry>()) as u64
}

fn is_change(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}

/// Copies the first entries that fit into `bytes_max`, and at least one.
fn copy_fitting<'e>(entries: impl Iterator<Item = &'e Entry>, bytes_max: u64) -> Vec<Entry> {
    let mut used = 0;
    let mut out = Vec::with_capacity(entries.size_hint().0.min(REPLACED_STEP));
    for entry in entries {
        used += room_for_entry(entry);
        if used > bytes_max && !out.is_empty() {
            break;
        }
        out.push(entry.clone());
    }
    out
}

/// The part of a batch from `index` on, if the batch has that entry.
fn rest_of(batch: &[Entry], index: u64) -> Option<&[Entry]> {
    batch.get(index.checked_sub(batch.first()?.index)? as usize..).filter(|rest| !rest.is_empty())
}

#[derive(Debug)]
pub struct RaftLog {
    hard_state: HardState,
    conf_state: ConfState,
    /// Index and term of the last compacted entry, or zeros.
    base_index: u64,
    base_term: u64,
    /// All entries after `base_index`.
    outline: Outline,
    /// The indexes of the membership changes among them.
    changes: BTreeSet<u64>,
    /// The newest entries. All entries before them are durable.
    tail: ChunkedQueue<Entry>,
    /// Sum of [`memory_of`] over `tail`.
    tail_bytes: u64,
    /// Entries that a snapshot has replaced. They are freed in small steps.
    replaced: ChunkedQueue<Entry>,
    /// The entries before the tail that affect the members, until the node has started.
    member_entries: Vec<Entry>,
    /// Consecutive entries from the WAL, for followers.
    batches: Vec<Vec<Entry>>,
    /// The last entry that couldn't be read from the WAL, or zero. Followers that lack it need a snapshot that contains it.
    unreadable: u64,
    /// The newest snapshot on disk, for followers that need compacted entries.
    snapshot: Option<Snapshot>,
    /// Whether a follower needed a snapshot, and there was none that was recent enough and had the follower as a member.
    snapshot_missed: Cell<bool>,
    /// The members that get no snapshot at the moment.
    withheld_from: Vec<u64>,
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
        let mut log = Self {
            hard_state,
            conf_state,
            base_index,
            base_term,
            outline: Outline::default(),
            changes: BTreeSet::new(),
            tail: ChunkedQueue::default(),
            tail_bytes: 0,
            replaced: ChunkedQueue::default(),
            member_entries: Vec::new(),
            batches: Vec::new(),
            unreadable: 0,
            snapshot: None,
            snapshot_missed: Cell::new(false),
            withheld_from: Vec::new(),
        };
        log.append(&entries);
        log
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

    /// Fills an empty log with the entries of `outline`. `kept` are the newest of them, and all that affect the members.
    pub(crate) fn with_outline(mut self, outline: Outline, mut kept: Vec<Entry>) -> Self {
        assert!(self.is_empty());
        self.outline = outline;
        self.changes = kept.iter().filter(|entry| is_change(entry)).map(|entry| entry.index).collect();

        let newest_first = kept.iter().rev().zip((0..=self.last()).rev());
        let count = newest_first.take_while(|(entry, index)| entry.index == *index).count();
        let tail = kept.split_off(kept.len() - count);
        self.tail_bytes = tail.iter().map(memory_of).sum();
        self.tail.extend(tail);
        self.member_entries = kept;
        self
    }

    fn last(&self) -> u64 {
        self.base_index + self.outline.len() as u64
    }

    /// The first entry of the tail, or the next entry if the tail is empty.
    pub(super) fn tail_start(&self) -> u64 {
        self.last() + 1 - self.tail.len() as u64
    }

    /// Whether an entry is in the log, but before the tail.
    pub(super) fn is_only_in_wal(&self, index: u64) -> bool {
        index < self.tail_start() && index > self.base_index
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
        if first.index <= self.last() {
            let kept = first.index.saturating_sub(self.tail_start()) as usize;
            self.tail_bytes -= self.tail.range(kept..self.tail.len()).map(memory_of).sum::<u64>();
            self.tail.truncate(kept);
            self.changes.retain(|index| *index < first.index);
            self.batches.clear();
        }

        for entry in entries {
            self.outline.push(RaftIndex::new(entry.index), Term::new(entry.term), variable_bytes(entry));
            if is_change(entry) {
                self.changes.insert(entry.index);
            }
            self.tail_bytes += memory_of(entry);
            self.tail.push(entry.clone());
        }
    }

    /// Shortens the tail until it takes at most `bytes_max`, or begins after `durable`.
    pub(crate) fn trim(&mut self, durable: u64, bytes_max: u64) {
        while self.tail_bytes > bytes_max && self.tail_start() <= durable {
            self.drop_oldest(1);
        }
    }

    fn drop_oldest(&mut self, count: usize) {
        self.tail_bytes -= self.tail.take_oldest(count).map(|entry| memory_of(&entry)).sum::<u64>();
    }

    /// Copies the entries of the tail from `low` on and before `high` that fit into `bytes_max`, and at least one.
    pub(super) fn copy_tail(&self, low: u64, high: u64, bytes_max: u64) -> Vec<Entry> {
        let start = self.tail_start();
        copy_fitting(self.tail.range((low - start) as usize..(high - start) as usize), bytes_max)
    }

    /// Whether a follower can only get this entry before the tail after a read.
    pub(super) fn needs_read(&self, index: u64) -> bool {
        index > self.unreadable && self.batches.iter().all(|batch| rest_of(batch, index).is_none())
    }

    pub(super) fn add_batch(&mut self, entries: Vec<Entry>) {
        self.batches.push(entries);
    }

    pub(super) fn has_batches(&self) -> bool {
        !self.batches.is_empty()
    }

    /// Keeps one batch for each of these entries, at most.
    pub(super) fn keep_batches_with(&mut self, indexes: &[u64]) {
        let mut left = indexes.to_vec();
        self.batches.retain(|batch| left.extract_if(.., |index| rest_of(batch, *index).is_some()).count() > 0);
    }

    pub(super) fn set_unreadable(&mut self, index: u64) {
        self.unreadable = self.unreadable.max(index);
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
        self.base_term = self.term(index).expect("the entry is in the log");
        self.drop_oldest((index + 1).saturating_sub(self.tail_start()) as usize);
        self.outline.compact(RaftIndex::new(index));
        self.changes.retain(|change| *change > index);
        self.batches.retain(|batch| batch.first().is_some_and(|first| first.index > index));
        self.base_index = index;
    }

    /// The index up to which the log can be compacted if a snapshot covers it up to `covered`. The last covered entries stay
    /// for slow followers: at most `entries` entries with at most `bytes` bytes in total.
    #[must_use]
    pub fn catch_up_from(&self, covered: u64, entries: u64, bytes: u64) -> u64 {
        let sizes = self.outline.sizes_up_to(RaftIndex::new(covered));
        let newest_first = sizes.rev().take(usize::try_from(entries).unwrap_or(usize::MAX));
        let mut used = 0;
        let fitting = newest_first.take_while(|size| {
            used += size;
            used <= bytes
        });
        covered - fitting.count() as u64
    }

    /// The size of the entries that are in memory.
    pub fn memory(&self) -> u64 {
        self.tail_bytes + self.batches.iter().flatten().map(memory_of).sum::<u64>()
    }

    /// The size of all entries, wherever they are.
    pub(crate) fn size(&self) -> u64 {
        self.outline.bytes() + (self.outline.len() * size_of::<Entry>()) as u64
    }

    /// Replaces the whole log by a snapshot that is on disk.
    pub fn restore(&mut self, index: u64, term: u64, conf_state: ConfState) {
        self.replaced = std::mem::take(&mut self.tail);
        self.tail_bytes = 0;
        self.outline = Outline::default();
        self.changes.clear();
        self.batches.clear();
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

    pub(super) fn withhold_snapshot(&mut self, members: Vec<u64>) {
        self.withheld_from = members;
    }

    pub(super) fn is_snapshot_withheld(&self, member: u64) -> bool {
        self.withheld_from.contains(&member)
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

    /// The entries that a recovery has kept in memory, oldest first.
    pub(crate) fn recovered_entries(&self) -> impl Iterator<Item = &Entry> {
        self.member_entries.iter().chain(self.tail.range(0..self.tail.len()))
    }

    /// The entries of a recovered log that may affect the members, oldest first. Only the first call returns all of them.
    pub(crate) fn take_member_entries(&mut self) -> Vec<Entry> {
        let last_change = self.changes.last().copied().unwrap_or(0);
        let older = std::mem::take(&mut self.member_entries);
        let all = older.into_iter().chain(self.tail.range(0..self.tail.len()).cloned());
        all.take_while(|entry| entry.index <= last_change).collect()
    }

    pub fn len(&self) -> usize {
        self.outline.len()
    }

    pub fn is_empty(&self) -> bool {
        self.outline.is_empty()
    }

    /// The entries for a message, from `low` on, which is before the tail.
    fn entries_from_batch(&self, low: u64, high: u64, bytes_max: u64) -> Result<Vec<Entry>, StorageError> {
        match self.batches.iter().find_map(|batch| rest_of(batch, low)) {
            Some(rest) => {
                Ok(copy_fitting(rest.iter().take((high - low) as usize), bytes_max.min(BATCH_MESSAGE_BYTES_MAX)))
            }
            None if low <= self.unreadable => Err(StorageError::Compacted),
            None => Err(StorageError::LogTemporarilyUnavailable),
        }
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
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base_index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        assert!(high <= self.last() + 1, "raft asked for entries up to {high}, the log ends at {}", self.last());
        let bytes_max = max_size.into();
        if low >= self.tail_start() {
            return Ok(self.copy_tail(low, high, bytes_max.unwrap_or(u64::MAX)));
        }

        // The three cases of the module documentation. Only the search for membership changes has no size limit.
        let placeholder = |index, entry_type| Entry { index, entry_type, ..Entry::default() };
        match bytes_max {
            _ if context.can_async() => {
                self.entries_from_batch(low, high, bytes_max.unwrap_or(u64::MAX)).map_err(raft::Error::Store)
            }
            Some(_) => Ok(vec![placeholder(high.min(self.tail_start()) - 1, EntryType::EntryNormal)]),
            None => {
                Ok(self.changes.range(low..high).map(|index| placeholder(*index, EntryType::EntryConfChange)).collect())
            }
        }
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base_index {
            return Ok(self.base_term);
        }
        if index < self.base_index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        match self.outline.term(RaftIndex::new(index)) {
            Some(term) => Ok(term.get()),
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
        if self.is_snapshot_withheld(to) {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }

        // A member rejects snapshots from before it joined, because they don't include the member.
        let knows = |snapshot: &Snapshot| {
            let members = snapshot.get_metadata().get_conf_state();
            members.voters.contains(&to) || members.learners.contains(&to)
        };
        let request_index = request_index.max(self.unreadable);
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
        assert_eq!(log.memory() - (log.len() * size_of::<Entry>()) as u64, 30);
        log.append(&[sized(2, 5), sized(3, 7)]);
        assert_eq!(log.memory() - (log.len() * size_of::<Entry>()) as u64, 22, "the replaced suffix no longer counts");
        log.compact(2);
        assert_eq!(log.memory() - (log.len() * size_of::<Entry>()) as u64, 7);
        log.restore(9, 1, ConfState::default());
        assert_eq!(log.memory() - (log.len() * size_of::<Entry>()) as u64, 0);
    }

    #[test]
    fn raft_finds_terms_and_membership_changes_before_the_tail() {
        let mut log = log(2);
        log.append(&[Entry { entry_type: EntryType::EntryConfChange, ..entry(3, 2) }, entry(4, 2), entry(5, 3)]);
        log.trim(4, 0);
        assert_eq!((log.tail_start(), log.term(2), log.term(4)), (5, Ok(1), Ok(2)));

        let changes = |log: &RaftLog, low| {
            let found = log.entries(low, log.last() + 1, None, GetEntriesContext::empty(false)).unwrap();
            found.into_iter().filter(is_change).count()
        };
        assert_eq!((changes(&log, 1), changes(&log, 4)), (1, 0));
        log.append(&[entry(3, 4)]);
        assert_eq!((changes(&log, 1), log.tail_start(), log.term(3)), (0, 3, Ok(4)));
    }

    #[test]
    fn entries_before_the_tail_are_sent_from_a_batch_or_replaced_by_a_snapshot() {
        let mut log = log(5);
        let members = conf_state(&[MemberId::new(7)], &[]);
        log.set_snapshot(1, 1, members.clone());
        log.trim(5, 0);
        let send = |log: &RaftLog, low| log.entries(low, 6, Some(1 << 20), GetEntriesContext::empty(true));
        assert_eq!(send(&log, 2), Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable)));

        log.add_batch(vec![entry(2, 1), entry(3, 1)]);
        assert_eq!(send(&log, 3), Ok(vec![entry(3, 1)]));
        log.keep_batches_with(&[4]);
        assert_eq!(log.memory(), 0);

        log.set_unreadable(4);
        assert_eq!(send(&log, 4), Err(raft::Error::Store(StorageError::Compacted)));
        assert!(log.snapshot(0, 7).is_err() && log.take_snapshot_missed(), "the snapshot lacks the entry");
        log.set_snapshot(4, 1, members);
        assert!(log.snapshot(0, 7).is_ok());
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
