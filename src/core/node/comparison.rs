//! Comparison of the members' states while they run.
//!
//! An entry starts a round. Each member calculates the hash of its state after that entry in slices (`state_hash.rs`), and
//! proposes an entry with the result. So all members see all hashes, and each one judges itself: if a majority of the voters has
//! another hash, the member applies no further entries, writes no snapshot, and gets the state from the leader
//! (`replica/blocked.rs`). After a restart, the replay of the round leads to the same verdict. If voters differ and no hash has
//! a majority, nobody knows which state is right, and the leader raises the alarm CORRUPT.

use std::collections::BTreeMap;
use std::time::Duration;

use ringd_storage::ids::{MemberId, RaftIndex, Revision};
use ringd_storage::payload::ComparisonRecord;

use super::own_proposal::OwnProposal;
use crate::event::{ComparisonResult, Effects, Notice};
use crate::raft::replica::Replica;
use crate::state::machine::Machine;
use crate::state::state_hash::StateHasher;

/// Number of slices per second, unless a snapshot or the start waits for the hash. They take a fifth of the event loop's time
/// at most.
const SLICES_PER_SECOND: u32 = 2000;

/// When the members compare their states. By default, a node starts no comparisons, but takes part in those of others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ComparisonPolicy {
    /// The time between two comparisons.
    pub interval: Option<Duration>,
    /// The time between two comparisons if the v3 key space was compacted since the last one.
    pub interval_after_compaction: Option<Duration>,
    /// Whether this member compares its state before it serves clients.
    pub at_start: bool,
}

/// A comparison of the states after one entry.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) index: RaftIndex,
    /// The tick at which the entry was applied.
    pub(super) began: u64,
    pub(super) hasher: Option<StateHasher>,
    /// This member's result, until it is proposed.
    pub(super) unreported: Option<ComparisonRecord>,
    /// The results of the members. `None` for those that couldn't calculate the hash.
    pub(super) hashes: BTreeMap<MemberId, Option<u64>>,
    /// The tick until which the results of the others are awaited. `None` before this member has its own one, and after the end.
    pub(super) deadline: Option<u64>,
}

impl Round {
    /// The hash that a majority of the voters has reported.
    fn majority(&self, replica: &Replica) -> Option<u64> {
        let hashes = || replica.voters().map(|voter| self.hashes.get(&voter).copied().flatten());
        hashes().flatten().find(|hash| 2 * hashes().filter(|other| *other == Some(*hash)).count() > hashes().count())
    }

    /// The members that have reported another hash than `hash`.
    fn differing(&self, hash: u64) -> impl Iterator<Item = MemberId> {
        self.hashes.iter().filter(move |(_, other)| other.is_some_and(|other| other != hash)).map(|(id, _)| *id)
    }

    pub(super) fn result(&self, replica: &Replica) -> ComparisonResult {
        if let Some(hash) = self.majority(replica) {
            let members: Vec<_> = self.differing(hash).collect();
            return if members.is_empty() { ComparisonResult::Equal } else { ComparisonResult::Minority(members) };
        }
        // A voter that was busy may complete a majority in the next round.
        let reported: Option<Vec<u64>> = replica.voters().filter_map(|id| self.hashes.get(&id).copied()).collect();
        let voters_differ = reported.is_some_and(|hashes| hashes.windows(2).any(|pair| pair[0] != pair[1]));
        if voters_differ { ComparisonResult::NoMajority } else { ComparisonResult::Incomplete }
    }

    pub(super) fn set_own_result(&mut self, own: MemberId, hash: Option<u64>) {
        self.hashes.insert(own, hash);
        self.unreported = Some(ComparisonRecord::Hash { index: self.index, hash });
    }
}

/// The progress of a member that differs from the majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Difference {
    KeepingFiles,
    AwaitingSnapshot,
}

/// The comparisons of one node. `compare.rs` starts and continues them.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    pub(super) policy: ComparisonPolicy,
    /// The last round.
    pub(super) round: Option<Round>,
    /// The compacted revision when the last round began.
    pub(super) compacted: Revision,
    /// The last proposal of a round by this member, and the last applied entry at that time.
    pub(super) proposed: Option<(OwnProposal, RaftIndex)>,
    /// The number of slices that may follow before the next tick.
    pub(super) slices: u32,
    /// Whether a snapshot waits for the hash.
    pub(super) delays_snapshot: bool,
    /// Whether the comparison at the start is done.
    pub(super) has_checked_start: bool,
    pub(super) difference: Option<Difference>,
}

/// What [`Comparison::applied`] has to know about the node.
#[derive(Clone, Copy)]
pub(super) struct RoundContext {
    pub(super) own: MemberId,
    pub(super) tick: u64,
    /// Whether the entry is from before the start, so that the other members don't wait for a hash any more.
    pub(super) is_replay: bool,
    /// Whether the key spaces are being captured for a snapshot.
    pub(super) is_capturing: bool,
    /// False after `--force-new-cluster`, which makes the state of this member the right one.
    pub(super) has_other_members: bool,
}

impl Comparison {
    pub(super) fn is_hashing(&self) -> bool {
        self.round.as_ref().is_some_and(|round| round.hasher.is_some())
    }

    /// Whether this member doesn't know yet if its state is right. A snapshot would take the round out of the replay, so that a
    /// restart would forget a difference.
    pub(super) fn is_undecided(&self, replica: &Replica) -> bool {
        self.is_hashing()
            || self.round.as_ref().is_some_and(|round| round.deadline.is_some() && round.majority(replica).is_none())
    }

    /// Whether the hash continues in the next turn, without waiting for a tick.
    pub(super) fn has_more_to_do(&self) -> bool {
        self.is_hashing() && (self.slices > 0 || self.delays_snapshot || self.awaits_start_check())
    }

    /// Whether a round has begun since this member has last proposed one.
    pub(super) fn has_begun(&self) -> bool {
        let rounds = self.proposed.zip(self.round.as_ref());
        rounds.is_some_and(|((_, applied), round)| applied < round.index)
    }

    pub(super) const fn awaits_start_check(&self) -> bool {
        self.policy.at_start && !self.has_checked_start
    }

    pub(super) fn tick(&mut self, heartbeat: Duration) {
        self.slices = u32::try_from((heartbeat * SLICES_PER_SECOND).as_secs()).unwrap_or(u32::MAX).max(1);
    }

    /// Ends the hash in progress, because a snapshot can't wait.
    pub(super) fn cancel_hash(&mut self, own: MemberId, machine: &mut Machine) {
        if let Some(round) = &mut self.round
            && let Some(hasher) = round.hasher.take()
        {
            hasher.abandon(machine);
            round.set_own_result(own, None);
        }
    }

    /// Reports that a snapshot from the leader is about to replace the state, so that the last round doesn't describe it.
    pub(super) fn replace_state(&mut self, own: MemberId, machine: &mut Machine) {
        self.cancel_hash(own, machine);
        (self.round, self.proposed) = (None, None);
        self.difference = None;
    }

    /// Processes the entry that was just applied, if it belongs to a comparison.
    pub(super) fn applied(
        &mut self,
        (proposer, record): (MemberId, ComparisonRecord),
        context: RoundContext,
        (machine, replica): (&mut Machine, &Replica),
        effects: &mut Effects,
    ) {
        if let ComparisonRecord::Hash { index, hash } = record {
            if let Some(round) = self.round.as_mut().filter(|round| round.index == index)
                && machine.members.get(proposer).is_some()
            {
                round.hashes.insert(proposer, hash);
                self.compare_with_majority(context, replica, effects);
            }
            return;
        }

        self.cancel_hash(context.own, machine);
        let (index, began) = (machine.applied, context.tick);
        let mut round = Round { index, began, hasher: None, unreported: None, hashes: BTreeMap::new(), deadline: None };
        if context.is_capturing {
            round.set_own_result(context.own, None);
        } else if !context.is_replay {
            round.hasher = Some(StateHasher::begin(machine));
        }
        (self.round, self.compacted) = (Some(round), machine.mvcc.compacted());
    }

    /// Compares this member's hash with that of the majority.
    pub(super) fn compare_with_majority(&mut self, context: RoundContext, replica: &Replica, effects: &mut Effects) {
        let Some(round) = self.round.as_ref().filter(|_| self.difference.is_none()) else { return };
        let (Some(majority), Some(Some(own))) = (round.majority(replica), round.hashes.get(&context.own)) else {
            return;
        };
        if *own == majority {
            self.has_checked_start |= self.has_begun();
        } else if context.has_other_members {
            self.difference = Some(Difference::KeepingFiles);
            effects.notices.push(Notice::StateDiffers { index: round.index });
        }
    }
}
