//! The followers for which a leader keeps old entries.
//!
//! A follower counts while it answers, and while the leader still has its next entry. The plan for the disk limits how far that may
//! be behind ([`crate::disk::log_manager`]). raft-rs' own flag for activity doesn't suit, because it is cleared once per election
//! timeout, and the entries would be gone before the next response.

use std::collections::BTreeMap;

use raft::ProgressState;
use ringd_storage::ids::{MemberId, RaftIndex};
use ringd_storage::mutation::ProgressMutation;

use super::Replica;

/// A member that has received a snapshot counts for this many ticks without an answer, because it may restart to load the snapshot.
const LOADING_TICKS: u64 = 600;

#[derive(Clone, Copy, Debug)]
pub(crate) struct FollowerPosition {
    pub member: MemberId,
    /// The first entry that the follower needs, after the snapshot that it may be receiving.
    pub next: RaftIndex,
    pub receives_snapshot: bool,
    /// False if the follower will probably get its entries from the leader's memory.
    pub needs_segments: bool,
}

#[derive(Debug, Default)]
pub(super) struct Activity {
    /// The last tick at which each follower counts.
    until: BTreeMap<u64, u64>,
    first_in_wal: RaftIndex,
}

impl Replica {
    /// Reports a response of a follower.
    pub(super) fn follower_answered(&mut self, member: u64) {
        self.count_follower(member, self.election_ticks as u64);
    }

    /// Reports that a follower has stored a snapshot.
    pub(super) fn follower_loads(&mut self, member: u64) {
        self.count_follower(member, LOADING_TICKS);
    }

    fn count_follower(&mut self, member: u64, ticks: u64) {
        if self.knows(member) {
            let until = self.activity.until.entry(member).or_default();
            *until = (self.ticks + ticks).max(*until);
        }
    }

    fn is_counted(&self, member: u64) -> bool {
        self.activity.until.get(&member).is_some_and(|until| self.ticks <= *until)
    }

    pub(crate) fn answering_followers(&self) -> impl Iterator<Item = MemberId> {
        self.followers().filter(|(id, _)| self.is_counted(*id)).map(|(id, _)| MemberId::new(id))
    }

    /// The last entry that a follower has acknowledged.
    pub(crate) fn matched(&self, member: MemberId) -> RaftIndex {
        RaftIndex::new(self.raw.raft.prs().get(member.get()).map_or(0, |progress| progress.matched))
    }

    /// Whether this node is the leader, and a follower can't continue without its snapshot.
    pub(crate) fn needs_snapshot(&self, member: MemberId) -> bool {
        self.lacks_log(member) || self.is_leader() && self.has_requested_snapshot(member.get())
    }

    pub(crate) const fn set_first_in_wal(&mut self, first: RaftIndex) {
        self.activity.first_in_wal = first;
    }

    /// The last entry that all active followers have, or will have after the snapshot that they are receiving. The followers
    /// need the entries after it. `None` if this node isn't the leader or has no active followers.
    #[must_use]
    pub fn held_by_followers(&self) -> Option<RaftIndex> {
        let next = self.active_followers().map(|follower| follower.next).filter(|next| self.can_send(*next)).min()?;
        Some(RaftIndex::new(next.get() - 1))
    }

    /// The active follower that needs the oldest entry of the WAL.
    pub(crate) fn slowest_follower(&self) -> Option<FollowerPosition> {
        let followers = self.active_followers().filter(|follower| follower.next >= self.activity.first_in_wal);
        followers.min_by_key(|follower| (follower.next, follower.member))
    }

    /// Whether a follower receives a snapshot that it can continue from the log.
    pub(crate) fn sends_snapshot(&self) -> bool {
        self.active_followers().any(|follower| follower.receives_snapshot && self.can_send(follower.next))
    }

    /// The last entry of the snapshot that raft is sending to a member, or 0.
    pub(crate) fn pending_snapshot(&self, member: u64) -> u64 {
        self.raw.raft.prs().get(member).map_or(0, |progress| progress.pending_snapshot)
    }

    /// Whether the member receives a snapshot, but the log no longer has the entries after it.
    pub(crate) fn has_dropped(&self, member: u64) -> bool {
        let progress = self.raw.raft.prs().get(member).filter(|progress| progress.state == ProgressState::Snapshot);
        progress
            .is_some_and(|progress| !self.can_send(RaftIndex::new(progress.matched.max(progress.pending_snapshot) + 1)))
    }

    /// Whether an acknowledgement is older than the snapshot that its sender has received since. raft-rs would go back to that entry,
    /// and send another snapshot. A follower with a stalled disk sends its acknowledgements that late.
    pub(super) fn is_before_snapshot(&self, member: u64, acknowledged: u64) -> bool {
        let progress = self.raw.raft.prs().get(member).filter(|progress| progress.state == ProgressState::Probe);
        let next = acknowledged + 1;
        self.is_leader() && next < self.first_to_send() && progress.is_some_and(|progress| next < progress.next_idx)
    }

    /// Whether the memory or the WAL has the entries from `next` on.
    fn can_send(&self, next: RaftIndex) -> bool {
        next.get() >= self.first_to_send()
    }

    /// The oldest entry in the memory or in the WAL.
    pub(super) fn first_to_send(&self) -> u64 {
        let log = self.raw.store();
        self.activity.first_in_wal.get().min(log.tail_start()).max(log.base_index() + 1)
    }

    /// Whether an active follower receives a snapshot, needs entries from the WAL, or lacks more than `entries` committed ones.
    pub(super) fn has_follower_behind(&self, entries: u64) -> bool {
        let committed = self.raw.raft.raft_log.committed;
        self.active_followers()
            .any(|follower| follower.needs_segments || follower.next.get().saturating_add(entries) <= committed)
    }

    /// The followers that count, and whose next entries aren't compacted.
    fn active_followers(&self) -> impl Iterator<Item = FollowerPosition> {
        let log = self.raw.store();
        self.followers().filter_map(move |(id, progress)| {
            let last = match progress.state {
                ProgressState::Replicate => progress.matched,
                // After a snapshot, `matched` is outdated until the follower has answered.
                ProgressState::Probe => progress.matched.max(progress.next_idx.saturating_sub(1)),
                ProgressState::Snapshot => progress.matched.max(progress.pending_snapshot),
            };
            let receives_snapshot = progress.state == ProgressState::Snapshot;
            let is_active = receives_snapshot || self.is_counted(id);

            let counts = is_active && last >= log.base_index() && !ProgressMutation::DropFollowerEntries.is_on();
            counts.then(|| FollowerPosition {
                member: MemberId::new(id),
                next: RaftIndex::new(last + 1),
                receives_snapshot,
                needs_segments: receives_snapshot || log.is_only_in_wal(last + 1),
            })
        })
    }
}
