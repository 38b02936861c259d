//! Leadership transfers: before the process stops, at a client's request, and when the leader is slow (`raft/delays.rs`).
//!
//! Invariants:
//! 1. Within an election timeout, a stop request results in a [`Notice::NotLeading`], even if no other member can lead, and a client's
//!    request gets its answer.
//! 2. A slow leader whose transfer times out resigns, because the request may wait behind its appends for any time.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::ProgressState;
use ringd_storage::ids::MemberId;
use ringd_storage::mutation::ProgressMutation;

use super::Replica;
use crate::effects::{Effects, Notice};
use crate::event::ClientToken;
use crate::outcome::{ProposalFailure, ProposalOutcome, ProposalResponse};
use crate::raft::causes::Departure;
use crate::raft::delays::meter::{Meter, Timing};
use crate::raft::delays::probation::Probation;
use crate::raft::delays::succession::{Handovers, Tenure};

/// A client's request to move the leadership.
#[derive(Clone, Copy, Debug)]
struct TransferRequest {
    token: ClientToken,
    to: MemberId,
    /// The tick of the request.
    since: u64,
}

#[derive(Debug, Default)]
pub struct Handover {
    requested: Option<TransferRequest>,
    /// The tick of the stop request.
    stop_since: Option<u64>,
    pub(crate) meter: Meter,
    pub(crate) history: Handovers,
    /// `--ringd-slow-leader-handover=false`
    pub(crate) stays_when_slow: bool,
    /// How much longer than a heartbeat interval the last tick took.
    pub(crate) tick_delay: Duration,
    /// Other members may lack the entries of a follower that is further behind than this.
    catch_up_entries: u64,
    last_tick: u64,
    tenure: Option<Tenure>,
    probations: BTreeMap<MemberId, Probation>,
    /// Whether this leader has begun a transfer because it is slow.
    is_leaving: bool,
}

impl Handover {
    pub(crate) fn new(timing: Timing, catch_up_entries: u64) -> Self {
        Self { meter: Meter::new(timing), catch_up_entries, ..Self::default() }
    }

    /// Requests a transfer because the process is about to stop.
    pub fn stop(&mut self, tick: u64) {
        self.stop_since = Some(tick);
    }

    /// Requests a transfer to a specific member. Returns the token of an earlier request that this one replaces.
    pub fn move_to(&mut self, token: ClientToken, to: MemberId, tick: u64) -> Option<ClientToken> {
        self.requested.replace(TransferRequest { token, to, since: tick }).map(|request| request.token)
    }

    /// Reports the duration of the sync in progress.
    pub fn disk_stalled(&mut self, for_ms: u64) {
        self.meter.observed.sync_age = Duration::from_millis(for_ms);
    }

    /// Starts transfers and reports their results. If a transfer ends without a new leader, this method starts another one,
    /// until an election timeout has passed since the stop request or the client's request.
    pub(crate) fn poll(&mut self, replica: &mut Replica, tick: u64, election_ticks: u64, effects: &mut Effects) {
        self.advance_request(replica, tick, election_ticks, &mut effects.answers);
        let notices = &mut effects.notices;
        if let Some(since) = self.stop_since {
            // The successor may need this member's vote, and the proposals that wait here.
            let is_over = !replica.is_leader() && !replica.awaits_successor() || !replica.has_other_voters();
            let is_late = tick.saturating_sub(since) > election_ticks;
            if is_over || is_late {
                self.stop_since = None;
                notices.push(Notice::NotLeading);
            } else if !replica.is_transferring()
                && let Some(furthest) = replica.furthest_voter()
            {
                let best = self.meter.delays().best_except(replica.id()).filter(|_| self.meter.is_suspect(furthest));
                replica.hand_over(best.map_or(furthest, |(_, member)| member), Departure::Stop);
            }
        }

        self.meter.time_appends(replica);
        if std::mem::replace(&mut self.last_tick, tick) != tick {
            let passed = self.meter.timing.heartbeat + self.tick_delay;
            self.meter.tick(replica, passed, notices);
            self.history.advance(passed);
            self.advance_probations(replica, passed);

            let must_resign = cfg!(debug_assertions) && self.has_failed_to_leave(replica);
            self.leave_if_slow(replica, passed, notices);
            debug_assert!(!must_resign || !replica.is_leader(), "invariant 2: a slow leader doesn't stay");
        }

        let mut waiting = self.stop_since.into_iter().chain(self.requested.map(|request| request.since));
        debug_assert!(waiting.all(|since| tick <= since + election_ticks), "invariant 1: no request waits for long");
    }

    fn advance_request(
        &mut self,
        replica: &mut Replica,
        tick: u64,
        election_ticks: u64,
        responses: &mut Vec<ProposalResponse>,
    ) {
        let Some(TransferRequest { token, to, since }) = self.requested else { return };
        let outcome = if replica.leader() == to {
            ProposalOutcome::LeaderMoved
        } else if tick.saturating_sub(since) >= election_ticks {
            ProposalOutcome::Failed(ProposalFailure::Timeout)
        } else {
            if replica.is_leader() && !replica.is_transferring() {
                self.history.chosen = Some((replica.term(), to));
                replica.transfer_leadership_to(to);
            }
            return;
        };
        self.requested = None;
        responses.push(ProposalResponse { token, outcome });
    }

    fn leave_if_slow(&mut self, replica: &mut Replica, passed: Duration, notices: &mut Vec<Notice>) {
        let (own, term) = (replica.id(), replica.term());
        if self.tenure.take_if(|tenure| tenure.term != term).is_some() {
            self.is_leaving = false;
        }
        if let Some(tenure) = self.tenure.as_ref().filter(|_| replica.ended_term() == Some(term)) {
            // Full links can cost the quorum before the slowness has lasted.
            tenure.suspect_overload(&mut self.history, self.meter.timing.patience());
        }

        if self.stays_when_slow || !replica.is_leader() || replica.is_transferring() {
            return;
        }
        if std::mem::take(&mut self.is_leaving) && self.meter.delays().is_slow(own) {
            return replica.resign();
        }

        let is_catching_up =
            replica.has_follower_behind(self.catch_up_entries) && !ProgressMutation::HandOverDuringCatchUp.is_on();
        let tenure = self.tenure.get_or_insert_with(|| Tenure::begin(term, own, &self.meter));
        let Some(to) = tenure.due_successor(&self.meter, &mut self.history, is_catching_up, passed) else { return };

        self.is_leaving = true;
        replica.transfer_leadership_to(to);

        let delay = self.meter.delays().delay(own).unwrap_or_default().max(self.meter.disk_wait());
        self.history.record(term, own, delay);
        notices.push(Notice::TransferringLeadership { to, stalled_ms: delay.as_millis() as u64 });
    }

    /// Whether the transfer of a slow leader has ended without an election, and the leader is still slow.
    fn has_failed_to_leave(&self, replica: &Replica) -> bool {
        let is_same_term = self.tenure.as_ref().is_some_and(|tenure| tenure.term == replica.term());
        let has_ended = self.is_leaving && is_same_term && !replica.is_transferring();
        has_ended && !self.stays_when_slow && self.meter.delays().is_slow(replica.id())
    }

    fn advance_probations(&mut self, replica: &Replica, passed: Duration) {
        self.probations.retain(|member, _| replica.knows(member.get()));
        for voter in replica.voters() {
            let probation = self.probations.entry(voter).or_default();
            probation.advance(replica.leader() == voter, self.meter.is_fit(voter), passed);
        }
    }

    /// Whether the rule permits a transfer that isn't necessary.
    pub(crate) fn may_prefer(&self, member: MemberId) -> bool {
        self.stays_when_slow || self.probations.get(&member).is_some_and(Probation::is_over)
    }

    /// Begins such a transfer.
    pub(crate) fn prefer(&mut self, replica: &mut Replica, member: MemberId) {
        self.probations.entry(member).or_default().restart();
        replica.hand_over(member, Departure::Trial);
    }
}

impl Replica {
    /// The active voter with the longest log, except for this node. `None` if there is none or this node isn't the leader.
    pub fn furthest_voter(&self) -> Option<MemberId> {
        self.furthest_voter_beyond(None)
    }

    /// Like [`Replica::furthest_voter`], but only if more entries are durable on that voter than on this node.
    #[must_use]
    pub fn quicker_voter(&self) -> Option<MemberId> {
        let raft = &self.raw.raft;
        self.furthest_voter_beyond(Some(raft.prs().get(raft.id)?.matched))
    }

    fn furthest_voter_beyond(&self, floor: Option<u64>) -> Option<MemberId> {
        if !self.is_leader() {
            return None;
        }
        let raft = &self.raw.raft;
        let voters = raft.prs().conf().voters();
        let candidates = raft.prs().iter().filter(|(id, progress)| {
            let is_beyond = floor.is_none_or(|floor| progress.matched > floor);
            let can_lead = voters.contains(**id) && !self.has_requested_snapshot(**id);
            **id != raft.id && can_lead && progress.recent_active && is_beyond
        });
        // A member whose stream has just ended still counts as active, but is probed.
        let (&furthest, _) = candidates
            .max_by_key(|(id, progress)| (progress.matched, progress.state == ProgressState::Replicate, **id))?;
        Some(MemberId::new(furthest))
    }

    pub fn transfer_leadership_to(&mut self, to: MemberId) {
        self.raw.transfer_leader(to.get());
        self.transfer_tick = Some(self.ticks);
    }

    pub(crate) fn cancel_transfer_to(&mut self, member: MemberId) {
        if self.raw.raft.lead_transferee == Some(member.get()) {
            self.raw.raft.abort_leader_transfer();
        }
    }

    #[must_use]
    pub fn has_other_voters(&self) -> bool {
        let raft = &self.raw.raft;
        raft.prs().conf().voters().ids().iter().any(|id| id != raft.id)
    }

    pub fn is_transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Whether this member has begun a transfer within the last election timeout.
    pub(super) fn has_just_transferred(&self) -> bool {
        self.transfer_tick.is_some_and(|since| self.ticks.saturating_sub(since) <= self.election_ticks as u64)
    }

    /// Whether the election after a transfer by this member is in progress.
    pub(super) fn awaits_successor(&self) -> bool {
        self.raw.raft.leader_id == 0 && self.has_just_transferred()
    }
}
