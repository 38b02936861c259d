//! Entries that have left the memory and are needed again: by this member, which hasn't applied them, or by its followers.
//!
//! Reads aren't queued. [`Replica::needed_entry`] derives the next one from the current state, and the result of a read counts
//! only for entries whose index and term are still in the log. So a read may end at any time, also after a snapshot or another
//! leader has replaced its entries.

use raft::Storage as _;
use ringd_storage::ids::RaftIndex;

use super::{COMMITTED_BYTES_PER_READY_MAX, Replica};
use crate::raft::entries::Entry;

/// The entries that stay in memory in case of an election, or for a follower that returns.
const SPARE_TAIL_BYTES: u64 = 2 << 20;

/// The first entry of a read from the WAL.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NeededEntry {
    pub index: RaftIndex,
    term: u64,
}

/// The failed reads of an entry that this member has to apply.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailedReads {
    index: RaftIndex,
    count: usize,
    last_tick: u64,
}

/// What follows from a failed read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadFailure {
    /// The entry is no longer needed, or is read again at the next tick.
    Harmless,
    /// Followers that need the entry get a snapshot.
    ReplacedBySnapshot,
    /// This member can't apply the entry.
    Fatal,
}

impl Replica {
    /// The entry from which the WAL should be read next. Without `for_applying`, only the needs of followers count.
    pub(crate) fn needed_entry(&self, for_applying: bool) -> Option<NeededEntry> {
        let log = self.raw.store();
        let is_applying = for_applying && self.installing.is_none() && self.deferred.is_empty();
        let own = (is_applying && self.queued < self.released).then_some(self.queued + 1);
        let is_due = |index: &u64| {
            let has_just_failed = |failed: FailedReads| failed.index.get() == *index && failed.last_tick == self.ticks;
            log.is_only_in_wal(*index) && !self.failed_reads.is_some_and(has_just_failed)
        };

        // The follower with the longest log is the first one that can complete a quorum.
        let of_followers = || {
            let waiting = self.followers().filter(|(_, progress)| !progress.is_paused());
            waiting.map(|(_, progress)| progress.next_idx).filter(|next| is_due(next) && log.needs_read(*next)).max()
        };
        let index = own.filter(is_due).or_else(of_followers)?;
        Some(NeededEntry { index: RaftIndex::new(index), term: log.term(index).ok()? })
    }

    /// The last entry that isn't in memory. It is durable, like all entries before it.
    pub(crate) fn last_in_wal_only(&self) -> RaftIndex {
        RaftIndex::new(self.raw.store().tail_start() - 1)
    }

    /// Processes the consecutive entries of a read. Returns false if they don't begin with the needed one.
    pub(crate) fn entries_read(&mut self, needed: NeededEntry, mut entries: Vec<Entry>) -> bool {
        let log = self.raw.store();
        let is_current = |entry: &&Entry| log.is_only_in_wal(entry.index) && log.term(entry.index) == Ok(entry.term);
        entries.truncate(entries.iter().take_while(is_current).count());
        let first = needed.index.get();
        if entries.first().is_none_or(|entry| entry.index != first) {
            return false;
        }
        self.failed_reads.take_if(|failed| failed.index == needed.index);

        if self.deferred.is_empty() && first == self.queued + 1 {
            self.queue(entries.iter().take_while(|entry| entry.index <= self.released).cloned().collect());
        }

        let indexes = first..first + entries.len() as u64;
        let mut waiting: Vec<u64> =
            self.followers().filter(|(_, progress)| indexes.contains(&progress.next_idx)).map(|(id, _)| id).collect();
        waiting.sort_unstable();
        self.raw.mut_store().add_batch(entries);
        for follower in waiting {
            self.send_appends(follower, indexes.end);
        }
        self.drop_sent_batches();
        true
    }

    /// Sends the entries before `end` to a follower, as far as it accepts further messages.
    fn send_appends(&mut self, follower: u64, end: u64) {
        let mut sent_from = 0;
        while let Some(next) = self.raw.raft.prs().get(follower).map(|progress| progress.next_idx)
            && (sent_from + 1..end).contains(&next)
        {
            self.raw.raft.send_append(follower);
            sent_from = next;
        }
    }

    /// Decides about an entry that can't be read.
    pub(crate) fn read_failed(&mut self, needed: NeededEntry) -> ReadFailure {
        let (log, index) = (self.raw.store(), needed.index);
        if !log.is_only_in_wal(index.get()) || log.term(index.get()) != Ok(needed.term) {
            return ReadFailure::Harmless;
        }
        if index.get() <= self.queued {
            self.raw.mut_store().set_unreadable(index.get());
            return ReadFailure::ReplacedBySnapshot;
        }

        // The cause may pass, such as a lack of file descriptors.
        let count = self.failed_reads.filter(|failed| failed.index == index).map_or(0, |failed| failed.count) + 1;
        self.failed_reads = Some(FailedReads { index, count, last_tick: self.ticks });
        if count > self.election_ticks { ReadFailure::Fatal } else { ReadFailure::Harmless }
    }

    /// Removes the oldest committed entries from memory, until the others take at most `bytes_max`. Entries that nobody waits for
    /// leave at [`SPARE_TAIL_BYTES`].
    ///
    /// Uncommitted entries stay, because raft-rs limits their total size, and subtracts the size of each one when it releases it.
    pub(crate) fn trim_log(&mut self, bytes_max: u64) {
        let released = self.released;
        let unneeded = released.min(self.queued).min(self.held_by_followers().map_or(u64::MAX, RaftIndex::get));
        self.raw.mut_store().trim(unneeded, SPARE_TAIL_BYTES);
        self.raw.mut_store().trim(released, bytes_max);
        self.drop_sent_batches();
    }

    fn drop_sent_batches(&mut self) {
        if self.raw.store().has_batches() {
            let needed: Vec<u64> = self.followers().map(|(_, progress)| progress.next_idx).collect();
            self.raw.mut_store().keep_batches_with(&needed);
        }
    }

    /// Takes note of the entries that raft-rs has released for applying. They may be placeholders; see [`crate::raft::raft_log`].
    pub(super) fn release(&mut self, committed: Vec<Entry>) {
        let (Some(first), Some(last)) = (committed.first(), committed.last()) else { return };
        self.released = last.index;
        if self.deferred.is_empty() && first.index == self.queued + 1 && !self.raw.store().is_only_in_wal(first.index) {
            self.queue(committed);
        }
    }

    /// Whether the next entry to apply is in memory.
    pub(super) fn has_next_to_apply(&self) -> bool {
        !self.deferred.is_empty() || self.queued < self.released && !self.raw.store().is_only_in_wal(self.queued + 1)
    }

    pub(super) fn take_next_to_apply(&mut self) -> Option<Entry> {
        if self.deferred.is_empty() && self.has_next_to_apply() {
            self.queue(self.raw.store().copy_tail(self.queued + 1, self.released + 1, COMMITTED_BYTES_PER_READY_MAX));
        }
        self.deferred.pop_front()
    }

    fn queue(&mut self, entries: Vec<Entry>) {
        debug_assert!(self.deferred.is_empty() && entries.first().is_none_or(|first| first.index == self.queued + 1));
        self.queued += entries.len() as u64;
        self.deferred = entries.into();
    }
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::{MemberId, Term};
    use ringd_storage::log::format::HardState;
    use ringd_storage::log::outline::Outline;

    use super::*;
    use crate::effects::Effects;
    use crate::raft::raft_log::RaftLog;
    use crate::raft::replica::ReplicaStart;

    const ELECTION_TICKS: usize = 10;
    const LAST: u64 = 6;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, ..Entry::default() }
    }

    /// A follower whose log is committed, and has only its last entry in memory.
    fn restarted() -> Replica {
        let mut outline = Outline::default();
        (1..=LAST).for_each(|index| outline.push(RaftIndex::new(index), Term::new(1), 0));
        let state = HardState { term: Term::new(1), commit: RaftIndex::new(LAST), ..HardState::default() };
        let voters = [1, 2, 3].map(MemberId::new);
        let log = RaftLog::recovered(&state, &voters, &[], RaftIndex::ZERO, Term::ZERO, Vec::new());
        let log = log.with_outline(outline, vec![entry(LAST, 1)]);
        let start =
            ReplicaStart { id: voters[0], election_ticks: ELECTION_TICKS, seed: 0, applied: RaftIndex::ZERO, log };
        Replica::new(start).unwrap()
    }

    fn apply(replica: &mut Replica) -> Vec<u64> {
        let mut applied = Vec::new();
        let record = |_: &mut Replica, entry: Entry, _: &mut Effects| {
            applied.push(entry.index);
            Ok(true)
        };
        replica.drain_ready(&mut Effects::default(), true, record).unwrap();
        applied
    }

    #[test]
    fn entries_are_applied_as_they_are_read_unless_their_term_differs() {
        let mut replica = restarted();
        assert!(apply(&mut replica).is_empty() && !replica.has_deferred());
        assert!(replica.needed_entry(false).is_none());

        let needed = replica.needed_entry(true).unwrap();
        assert!(!replica.entries_read(needed, vec![entry(1, 2)]));
        assert!(replica.entries_read(needed, vec![entry(1, 1), entry(2, 1), entry(3, 2)]));
        assert!(replica.needed_entry(true).is_none(), "the next read waits until these entries are applied");
        assert_eq!(apply(&mut replica), [1, 2]);

        let needed = replica.needed_entry(true).unwrap();
        assert!(replica.entries_read(needed, (3..LAST).map(|index| entry(index, 1)).collect()));
        assert_eq!(apply(&mut replica), [3, 4, 5, 6]);
        assert!(replica.needed_entry(true).is_none());
    }

    /// Before an election, raft-rs 0.7 asks for all unapplied entries without a size limit (its pull request 530).
    #[test]
    fn an_election_loads_no_unapplied_entries() {
        let mut replica = restarted();
        let scanned = replica.raw.raft.raft_log.slice(1, LAST + 1, None, raft::GetEntriesContext::empty(false));
        assert_eq!(scanned, Ok(Vec::new()));

        replica.campaign();
        assert_eq!(replica.status(RaftIndex::ZERO).role, "StatePreCandidate");
    }

    #[test]
    fn an_unapplied_entry_is_read_once_per_tick_before_its_loss_is_fatal() {
        let mut replica = restarted();
        apply(&mut replica);
        for attempt in 0..=ELECTION_TICKS {
            let needed = replica.needed_entry(true).unwrap();
            let expected = if attempt < ELECTION_TICKS { ReadFailure::Harmless } else { ReadFailure::Fatal };
            assert_eq!(replica.read_failed(needed), expected);
            assert!(replica.needed_entry(true).is_none());
            replica.tick();
        }
    }
}
