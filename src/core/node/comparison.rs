//! Comparison of the members' states while they run.
//!
//! An entry starts a round. Each member calculates the hash of its state after that entry in slices (`state_hash.rs`), and
//! proposes an entry with the result. So all members see all hashes, and each one judges itself: if a majority of the voters has
//! another hash, the member applies no further entries, writes no snapshot, and gets the state from the leader
//! (`replica/blocked.rs`). After a restart, the replay of the round leads to the same verdict. If no hash can have a majority,
//! whatever the missing voters would report, nobody knows which state is right, and the leader raises the alarm CORRUPT. It ends the
//! alarm when the states are equal again.

use std::collections::BTreeMap;
use std::time::Duration;

use ringd_storage::ids::{MemberId, RaftIndex, Revision};
use ringd_storage::payload::command::Command;
use ringd_storage::payload::{AlarmKind, AlarmRecord, ComparisonRecord, FormatLevel};

use super::shared::{OwnProposal, Shared};
use crate::effects::{Effects, Notice};
use crate::event::ComparisonResult;
use crate::history::audit::own_client;
use crate::raft::replica::Replica;
use crate::state::machine::Machine;
use crate::state::state_hash::StateHasher;

/// Size of the items that a turn adds to the hash, which takes about 100 µs.
const SLICE_BYTES: usize = 32 << 10;
/// A round is repeated after this time if a snapshot has kept a member from taking part, or if a difference is unresolved.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
/// The alarm of a comparison names no member, as in etcd.
const ALARM: AlarmRecord = AlarmRecord { member: MemberId::new(0), kind: AlarmKind::Corrupt };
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
struct Round {
    index: RaftIndex,
    /// The tick at which the entry was applied.
    began: u64,
    hasher: Option<StateHasher>,
    /// This member's result, until it is proposed.
    unreported: Option<ComparisonRecord>,
    /// The results of the members. `None` for those that couldn't calculate the hash.
    hashes: BTreeMap<MemberId, Option<u64>>,
    /// The tick until which the results of the others are awaited. `None` before this member has its own one, and after the end.
    deadline: Option<u64>,
    /// Whether the hash is for the checks of a trial, which report and judge it themselves.
    is_for_checks: bool,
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

    fn result(&self, replica: &Replica) -> ComparisonResult {
        if let Some(hash) = self.majority(replica) {
            let members: Vec<_> = self.differing(hash).collect();
            return if members.is_empty() { ComparisonResult::Equal } else { ComparisonResult::Minority(members) };
        }
        // A voter that was busy or down may complete a majority in the next round.
        let hashes = || replica.voters().map(|voter| self.hashes.get(&voter).copied().flatten());
        let may_win = |hash| 2 * hashes().filter(|other| other.is_none() || *other == hash).count() > hashes().count();
        if hashes().any(may_win) { ComparisonResult::Incomplete } else { ComparisonResult::NoMajority }
    }

    /// Whether members differ, and it isn't known which of them are right.
    fn is_unresolved(&self, replica: &Replica) -> bool {
        let first = self.hashes.values().flatten().next();
        first.is_some_and(|first| self.differing(*first).next().is_some()) && self.majority(replica).is_none()
    }

    fn set_own_result(&mut self, own: MemberId, hash: Option<u64>) {
        self.hashes.insert(own, hash);
        self.unreported = Some(ComparisonRecord::Hash { index: self.index, hash });
    }
}

/// The progress of a member that differs from the majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Difference {
    KeepingFiles,
    AwaitingSnapshot,
}

/// The comparisons of one node.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    pub(super) policy: ComparisonPolicy,
    /// The last round.
    round: Option<Round>,
    /// The compacted revision when the last round began.
    compacted: Revision,
    /// The last proposal of a round by this member, and the last applied entry at that time.
    proposed: Option<(OwnProposal, RaftIndex)>,
    /// The number of slices that may follow before the next tick.
    slices: u32,
    /// Whether a snapshot waits for the hash.
    delays_snapshot: bool,
    /// Whether the comparison at the start is done.
    has_checked_start: bool,
    difference: Option<Difference>,
    /// The tick since which [`ALARM`] is on.
    alarm_since: Option<u64>,
}

/// What a comparison has to know about the node.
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
    /// Whether an entry waits for a value that only other members have.
    pub(super) lacks_value: bool,
}

impl Comparison {
    /// Whether the state of this member differs from that of the majority.
    pub(super) const fn differs(&self) -> bool {
        self.difference.is_some()
    }

    /// Whether the shell still keeps the differing files, so that no snapshot may replace them yet.
    pub(super) fn is_keeping_files(&self) -> bool {
        self.difference == Some(Difference::KeepingFiles)
    }

    /// Records that the state after this entry differs.
    pub(super) fn set_differs(&mut self, index: RaftIndex, notices: &mut Vec<Notice>) {
        self.difference = Some(Difference::KeepingFiles);
        notices.push(Notice::StateDiffers { index });
    }

    pub(super) fn files_kept(&mut self) {
        self.difference = self.difference.and(Some(Difference::AwaitingSnapshot));
    }

    /// Whether members differed in the last round, and it isn't known which of them are right.
    pub(super) fn is_unresolved(&self, replica: &Replica) -> bool {
        self.round.as_ref().is_some_and(|round| round.is_unresolved(replica))
    }

    fn is_hashing(&self) -> bool {
        self.round.as_ref().is_some_and(|round| round.hasher.is_some())
    }

    /// Whether this member doesn't know yet if its state is right. A snapshot would take the round out of the replay, so that a
    /// restart would forget a difference.
    fn is_undecided(&self, replica: &Replica) -> bool {
        self.is_hashing()
            || self.round.as_ref().is_some_and(|round| round.deadline.is_some() && round.majority(replica).is_none())
    }

    /// Whether a round has begun since this member has last proposed one.
    fn has_begun(&self) -> bool {
        let rounds = self.proposed.zip(self.round.as_ref());
        rounds.is_some_and(|((_, applied), round)| applied < round.index)
    }

    const fn awaits_start_check(&self) -> bool {
        self.policy.at_start && !self.has_checked_start
    }

    /// Whether the hash continues in the next turn, without waiting for a tick.
    pub(super) fn has_more_to_do(&self) -> bool {
        self.is_hashing() && (self.slices > 0 || self.delays_snapshot || self.awaits_start_check())
    }

    /// Returns whether a snapshot has to wait for this round. `can_wait` tells that one is due, but not urgent.
    pub(super) fn delay_snapshot(&mut self, can_wait: bool, replica: &Replica) -> bool {
        self.delays_snapshot = can_wait && self.is_undecided(replica);
        self.delays_snapshot
    }

    /// Permits the next slices of the hash, and starts a round if one is due.
    pub(super) fn tick(&mut self, shared: &mut Shared, context: RoundContext) {
        let heartbeat = shared.config.heartbeat;
        self.slices = u32::try_from((heartbeat * SLICES_PER_SECOND).as_secs()).unwrap_or(u32::MAX).max(1);

        let has_alarm = shared.machine.alarms.iter().any(|alarm| alarm == ALARM);
        self.alarm_since = has_alarm.then(|| self.alarm_since.unwrap_or(shared.tick));

        let Comparison { policy, round, compacted, alarm_since, .. } = &*self;
        let began = round.as_ref().map_or(0, |round| round.began).max(alarm_since.unwrap_or(0));
        let passed = heartbeat.saturating_mul(u32::try_from(shared.tick - began).unwrap_or(u32::MAX));
        let is_running = round.as_ref().is_some_and(|round| round.hasher.is_some() || round.deadline.is_some());
        let was_busy = round.as_ref().is_some_and(|round| round.hashes.values().any(Option::is_none));

        let after_compaction =
            policy.interval_after_compaction.filter(|_| shared.machine.mvcc.compacted() > *compacted);
        let is_open = was_busy || has_alarm || self.is_unresolved(&shared.replica);
        let repetition = policy.interval.and(is_open.then_some(REPEAT_AFTER));
        let is_due = [policy.interval, after_compaction, repetition].into_iter().flatten().any(|time| passed >= time);
        if !is_due || is_running || !shared.replica.is_leader() {
            return;
        }

        // In a trial, the alarm is etcd's.
        if has_alarm && shared.machine.members.len() == 1 && has_own_hash(&shared.machine) {
            propose_alarm(shared, false);
            self.alarm_since = None;
        }
        self.propose_round(shared, context);
    }

    /// Proposes a round, unless the last such proposal may still be applied.
    fn propose_round(&mut self, shared: &mut Shared, context: RoundContext) {
        let is_pending = shared.is_pending(self.proposed.map(|(proposal, _)| proposal)) && !self.has_begun();
        let is_blocked = context.lacks_value || self.differs();
        if can_compare(shared) && shared.may_propose() && !is_blocked && !is_pending {
            let proposal = shared.propose(Command::Comparison(ComparisonRecord::Begin));
            self.proposed = Some((proposal, shared.machine.applied));
        }
    }

    /// Whether the comparison at the start is done, or not needed. Starts it if necessary.
    pub(super) fn check_at_start(&mut self, shared: &mut Shared, context: RoundContext) -> bool {
        if !self.awaits_start_check() || !can_compare(shared) {
            self.has_checked_start = true;
        } else if !self.has_begun() {
            self.propose_round(shared, context);
        }
        self.has_checked_start
    }

    /// Continues the hash of this member, reports it, and ends the round when the others have reported theirs.
    pub(super) fn advance(&mut self, shared: &mut Shared, context: RoundContext, effects: &mut Effects) {
        let has_slice = self.has_more_to_do();
        let Some(round) = &mut self.round else { return };
        if let Some(hasher) = round.hasher.as_mut().filter(|_| has_slice) {
            assert!(!context.is_capturing, "a hash and a snapshot never read the key spaces at the same time");
            self.slices = self.slices.saturating_sub(1);
            if let Some(hash) = hasher.slice(&mut shared.machine, SLICE_BYTES) {
                round.hasher = None;
                round.set_own_result(context.own, Some(hash));
            }
        }

        if let Some(record) = round.unreported.take_if(|_| !round.is_for_checks) {
            // Other members may be several times slower.
            round.deadline = Some(shared.tick + shared.config.request_timeout_ticks + 3 * (shared.tick - round.began));
            shared.propose(Command::Comparison(record));
            self.compare_with_majority(context, &shared.replica, effects);
        }
        self.end_round_if_complete(shared, effects);
    }

    fn end_round_if_complete(&mut self, shared: &mut Shared, effects: &mut Effects) {
        let has_begun = self.has_begun();
        let Comparison { round: Some(round), has_checked_start, alarm_since, .. } = self else { return };
        let has_all = || shared.machine.members.iter().all(|member| round.hashes.contains_key(&member.id));
        if round.deadline.is_none_or(|deadline| shared.tick < deadline && !has_all()) {
            return;
        }
        round.deadline = None;
        // As in etcd, members that don't answer don't prevent the start.
        *has_checked_start |= has_begun;

        let result = round.result(&shared.replica);
        let are_all_equal = result == ComparisonResult::Equal
            && shared.machine.members.iter().all(|member| matches!(round.hashes.get(&member.id), Some(Some(_))));
        let is_on = result == ComparisonResult::NoMajority;
        if (is_on || are_all_equal && alarm_since.is_some()) && shared.replica.is_leader() {
            propose_alarm(shared, is_on);
        }
        effects.notices.push(Notice::StatesCompared { index: round.index, result });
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

    /// Processes an entry of a comparison that was just applied.
    pub(super) fn applied(
        &mut self,
        (proposer, record): (MemberId, ComparisonRecord),
        context: RoundContext,
        (machine, replica): (&mut Machine, &Replica),
        effects: &mut Effects,
    ) {
        assert!(!self.differs(), "a member that differs applies no entries");

        if let ComparisonRecord::Hash { index, hash } = record {
            if let Some(round) = self.round.as_mut().filter(|round| round.index == index)
                && machine.members.get(proposer).is_some()
            {
                round.hashes.insert(proposer, hash);
                self.compare_with_majority(context, replica, effects);
            }
            return;
        }

        self.begin(false, context, machine);
    }

    /// Begins the hash of the state after the entry that was just applied.
    pub(super) fn begin(&mut self, is_for_checks: bool, context: RoundContext, machine: &mut Machine) {
        self.cancel_hash(context.own, machine);
        let (index, began, hashes) = (machine.applied, context.tick, BTreeMap::new());
        let mut round = Round { index, began, hasher: None, unreported: None, hashes, deadline: None, is_for_checks };

        // Before the alignment, other members may calculate the hash of format level 5.
        let abstains = !is_for_checks && machine.awaits_alignment() && !context.is_replay;
        if is_for_checks && machine.members.len() == 1 {
            round.set_own_result(context.own, Some(0));
        } else if context.is_capturing || abstains {
            round.set_own_result(context.own, None);
        } else if !context.is_replay {
            round.hasher = Some(StateHasher::begin(machine));
        }
        (self.round, self.compacted) = (Some(round), machine.mvcc.compacted());
    }

    /// The hash for the checks, once, when it is complete.
    pub(super) fn take_hash_for_checks(&mut self) -> Option<ComparisonRecord> {
        self.round.as_mut().filter(|round| round.is_for_checks)?.unreported.take()
    }

    /// Compares this member's hash with that of the majority.
    fn compare_with_majority(&mut self, context: RoundContext, replica: &Replica, effects: &mut Effects) {
        let Some(round) = self.round.as_ref().filter(|_| self.difference.is_none()) else { return };
        let (Some(majority), Some(Some(own))) = (round.majority(replica), round.hashes.get(&context.own)) else {
            return;
        };
        if *own == majority {
            self.has_checked_start |= self.has_begun();
        } else if context.has_other_members {
            self.set_differs(round.index, &mut effects.notices);
        }
    }
}

fn can_compare(Shared { machine, .. }: &Shared) -> bool {
    machine.members.len() > 1 && has_own_hash(machine)
}

fn propose_alarm(shared: &mut Shared, is_on: bool) {
    shared.machine.proposals.next_is_from(own_client("state comparison"));
    shared.propose(Command::Alarm { alarm: ALARM, is_on });
}

/// Whether all members calculate the same kind of hash.
fn has_own_hash(machine: &Machine) -> bool {
    machine.format_level >= FormatLevel::LEVEL_5 && !machine.awaits_alignment()
}
