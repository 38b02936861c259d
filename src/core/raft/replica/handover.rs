//! Leadership transfers: before the process stops, at a client's request, and when the disk of the leader stalls.
//!
//! A stop request always results in a [`Notice::NotLeading`], even if no other member can lead. A stalled disk only leads to a
//! transfer if a follower's disk is demonstrably faster. While a follower catches up, the stall must also endanger requests, because
//! the next leader would begin again with a snapshot of its own.

use raft::ProgressState;
use ringd_storage::ids::MemberId;
use ringd_storage::mutation::ProgressMutation;

use super::Replica;
use crate::effects::{Effects, Notice};
use crate::event::ClientToken;
use crate::outcome::{ProposalFailure, ProposalOutcome, ProposalResponse};

/// No shorter sync counts as stalled, whatever the timeouts are. This is ten times as long as a sync on a healthy disk.
const DISK_STALL_MS_MIN: u64 = 500;
/// Number of consecutive ticks in which a follower's log must be ahead of this node's durable log. Under overload, or if
/// members share a disk, all syncs are slow and a follower may be ahead by chance, so a new leader would be no better.
const QUICKER_TICKS: u32 = 3;

/// A client's request to move the leadership.
#[derive(Clone, Copy, Debug)]
struct TransferRequest {
    token: ClientToken,
    to: MemberId,
    /// The tick of the request.
    since: u64,
}

/// How long a sync may take before the leader hands over.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StallLimits {
    pub usual_ms: u64,
    /// The limit while a follower catches up.
    pub catch_up_ms: u64,
    /// Other members may lack the entries of a follower that is further behind than this.
    pub catch_up_entries: u64,
}

#[derive(Debug, Default)]
pub struct Handover {
    limits: StallLimits,
    requested: Option<TransferRequest>,
    /// The tick of the stop request.
    stop_since: Option<u64>,
    /// Duration of the sync in progress, as reported since the last check.
    stalled_ms: u64,
    /// Duration of the sync at the last check.
    last_stalled_ms: u64,
    /// Number of consecutive checks in which a follower was ahead of this node's disk.
    quicker_ticks: u32,
    /// The earliest tick for another transfer because of the disk.
    next_try: u64,
}

impl Handover {
    pub(crate) fn new(limits: StallLimits) -> Self {
        Self { limits, ..Self::default() }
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
        self.stalled_ms = for_ms;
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
                && let Some(to) = replica.furthest_voter()
            {
                replica.transfer_leadership_to(to);
            }
        }
        self.check_disk(replica, tick, election_ticks, notices);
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
                replica.transfer_leadership_to(to);
            }
            return;
        };
        self.requested = None;
        responses.push(ProposalResponse { token, outcome });
    }

    fn check_disk(&mut self, replica: &mut Replica, tick: u64, election_ticks: u64, notices: &mut Vec<Notice>) {
        let stalled_ms = std::mem::take(&mut self.stalled_ms);
        if stalled_ms == 0 || !replica.is_leader() {
            return;
        }
        let is_same_sync = std::mem::replace(&mut self.last_stalled_ms, stalled_ms) < stalled_ms;
        let quicker = replica.quicker_voter();
        self.quicker_ticks = match quicker {
            Some(_) if is_same_sync => self.quicker_ticks.saturating_add(1),
            Some(_) => 1,
            None => 0,
        };

        let StallLimits { usual_ms, catch_up_ms, catch_up_entries } = self.limits;
        let is_catching_up =
            replica.has_follower_behind(catch_up_entries) && !ProgressMutation::HandOverDuringCatchUp.is_on();
        let limit_ms = if is_catching_up { catch_up_ms } else { usual_ms };
        if stalled_ms >= limit_ms.max(DISK_STALL_MS_MIN)
            && self.quicker_ticks >= QUICKER_TICKS
            && tick >= self.next_try
            && !replica.is_transferring()
            && let Some(to) = quicker
        {
            self.next_try = tick + 2 * election_ticks;
            replica.transfer_leadership_to(to);
            notices.push(Notice::TransferringLeadership { to, stalled_ms });
        }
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
