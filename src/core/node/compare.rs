//! When a node starts a comparison of states, continues its hash, and ends the round. `comparison.rs` describes the protocol.

use std::time::Duration;

use ringd_storage::ids::{MemberId, UnixNanos};
use ringd_storage::payload::{AlarmKind, AlarmRecord, Command, ComparisonRecord, FormatLevel};

use super::Node;
use super::comparison::{Comparison, ComparisonPolicy, RoundContext};
use crate::etcd::trial::Stage;
use crate::event::{ComparisonResult, Effects, Notice};

/// Size of the items that a turn adds to the hash, which takes about 100 µs.
const SLICE_BYTES: usize = 32 << 10;
/// A round is repeated after this time if a snapshot has kept a member from taking part.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

impl Node {
    pub const fn set_comparison_policy(&mut self, policy: ComparisonPolicy) {
        self.comparison.policy = policy;
    }

    /// Whether the state of this member differs from that of the majority, or from etcd's. The member must not serve clients.
    #[inline]
    pub const fn state_differs(&self) -> bool {
        self.comparison.difference.is_some() || matches!(self.stage(), Stage::Differs)
    }

    pub(super) fn round_context(&self) -> RoundContext {
        RoundContext {
            own: self.config.id,
            tick: self.tick,
            is_replay: self.start.is_some(),
            is_capturing: self.snapshots.is_capturing(),
            has_other_members: self.known_members().len() > 1,
        }
    }

    fn can_compare(&self) -> bool {
        self.format_level() >= FormatLevel::LEVEL_5 && self.machine.members.len() > 1 && !self.is_in_trial()
    }

    /// Starts a round if one is due. Called once per tick.
    pub(super) fn begin_comparison_if_due(&mut self, now: UnixNanos) {
        let Comparison { policy, round, compacted, .. } = &self.comparison;
        let ticks = self.tick - round.as_ref().map_or(0, |round| round.began);
        let passed = self.config.heartbeat.saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX));
        let is_running = round.as_ref().is_some_and(|round| round.hasher.is_some() || round.deadline.is_some());
        let was_busy = round.as_ref().is_some_and(|round| round.hashes.values().any(Option::is_none));

        let after_compaction = policy.interval_after_compaction.filter(|_| self.machine.mvcc.compacted() > *compacted);
        let repetition = policy.interval.and(was_busy.then_some(REPEAT_AFTER));
        let is_due = [policy.interval, after_compaction, repetition].into_iter().flatten().any(|time| passed >= time);
        if is_due && !is_running && self.replica.is_leader() {
            self.propose_comparison(now);
        }
    }

    /// Proposes a round, unless the last such proposal may still be applied.
    fn propose_comparison(&mut self, now: UnixNanos) {
        let is_pending =
            self.is_pending(self.comparison.proposed.map(|(proposal, _)| proposal)) && !self.comparison.has_begun();
        if self.can_compare() && self.may_propose() && !self.is_blocked() && !is_pending {
            self.comparison.proposed = Some((self.own_proposal(), self.machine.applied));
            self.machine.proposals.queue(None, Command::Comparison(ComparisonRecord::Begin), now, self.tick);
        }
    }

    /// Whether clients can be served as far as the comparison at the start is concerned. Starts that comparison if necessary.
    pub(super) fn check_state_at_start(&mut self, now: UnixNanos) -> bool {
        if !self.comparison.awaits_start_check() || !self.can_compare() {
            self.comparison.has_checked_start = true;
            return !self.state_differs();
        }
        if !self.comparison.has_begun() {
            self.propose_comparison(now);
        }
        false
    }

    /// Continues the hash of this member, reports it, and ends the round when the others have reported theirs.
    pub(super) fn advance_comparison(&mut self, now: UnixNanos, effects: &mut Effects) {
        let (own, has_slice) = (self.config.id, self.comparison.has_more_to_do());
        let Some(round) = &mut self.comparison.round else { return };
        if let Some(hasher) = round.hasher.as_mut().filter(|_| has_slice) {
            self.comparison.slices = self.comparison.slices.saturating_sub(1);
            if let Some(hash) = hasher.slice(&mut self.machine, SLICE_BYTES) {
                round.hasher = None;
                round.set_own_result(own, Some(hash));
            }
        }

        if let Some(record) = round.unreported.take() {
            // Other members may be several times slower.
            round.deadline = Some(self.tick + self.config.request_timeout_ticks + 3 * (self.tick - round.began));
            self.machine.proposals.queue(None, Command::Comparison(record), now, self.tick);
            let context = self.round_context();
            self.comparison.compare_with_majority(context, &self.replica, effects);
        }
        self.end_round_if_complete(now, effects);
    }

    fn end_round_if_complete(&mut self, now: UnixNanos, effects: &mut Effects) {
        let has_begun = self.comparison.has_begun();
        let Comparison { round: Some(round), has_checked_start, .. } = &mut self.comparison else { return };
        let has_all = || self.machine.members.iter().all(|member| round.hashes.contains_key(&member.id));
        if round.deadline.is_none_or(|deadline| self.tick < deadline && !has_all()) {
            return;
        }
        round.deadline = None;
        // As in etcd, members that don't answer don't prevent the start.
        *has_checked_start |= has_begun;

        let result = round.result(&self.replica);
        let alarm = AlarmRecord { member: MemberId::default(), kind: AlarmKind::Corrupt };
        if result == ComparisonResult::NoMajority && self.replica.is_leader() {
            self.machine.proposals.queue(None, Command::Alarm { alarm, is_on: true }, now, self.tick);
        }
        effects.notices.push(Notice::StatesCompared { index: round.index, result });
    }
}
