//! When a member starts an election.
//!
//! A member that finds its leader's process gone doesn't wait for the election timeout. It only starts the pre-vote, which members
//! that still hear the leader ignore, and the next heartbeat ends it. So a wrong report can't cause an election. An early election is
//! as safe as a transfer, because nothing relies on a lease of the leader: reads and renewals ask a quorum.

use std::cmp::Reverse;

use raft::StateRole;
use ringd_storage::ids::{MemberId, Term};
use ringd_storage::mix::splitmix;

use super::Replica;
use crate::cluster::membership::BOOTSTRAP_TERM;
use crate::effects::Notice;
use crate::raft::causes::{Departure, ElectionCause};
use crate::raft::message::{MessageType, PeerMessage};

/// The range of random election timeouts, as a percentage of the configured timeout of T ticks. Elections start after T + 1
/// ticks at the earliest, and after T + 40 % at the latest.
///
/// With a small range, clients wait less for a new leader. Members tick at different moments, so a few values separate
/// most elections, and [`Replica::meet_rival`] the others. T itself is excluded. Members whose ticks are slightly later would
/// still trust the lost leader at that time (the lease of check-quorum) and ignore the vote request.
const ELECTION_SPREAD_PERCENT: usize = 40;
/// Maximum number of election timeouts for which a candidate waits for the disks of other members.
const VOTE_TIMEOUTS_MAX: usize = 4;
/// Number of election timeouts for which a leader that has resigned leaves the election to the others.
const ABSTENTION_TIMEOUTS: u64 = 3;

impl Replica {
    /// Gives up the leadership without a successor.
    pub(super) fn resign(&mut self) {
        let term = self.term();
        self.raw.raft.become_follower(term.get(), 0);
        self.set_election_timeout();

        self.step_down(Departure::Slow);
        self.transfer_tick = Some(self.ticks);
        self.abstains_until = self.ticks + ABSTENTION_TIMEOUTS * self.election_ticks as u64;
    }

    /// Records that this member's leadership has ended without a successor.
    pub(super) fn step_down(&mut self, why: Departure) {
        let term = self.term();
        self.ended_term = Some(term);
        self.causes.depart(term, why, None);
        self.causes.expect(term, ElectionCause::Resignation(self.id()));
    }

    /// Begins a transfer of the leadership, and records why.
    pub(super) fn hand_over(&mut self, to: MemberId, why: Departure) {
        self.causes.depart(self.term(), why, Some(to));
        self.transfer_leadership_to(to);
    }

    /// Reports a departure or an election that has begun in this turn.
    pub(crate) fn report_causes(&mut self, notices: &mut Vec<Notice>) {
        if let Some((why, to)) = self.causes.take_departure() {
            notices.push(Notice::Departing { why, to });
        }

        let raft = &self.raw.raft;
        let term = Term::new(raft.term);
        let cause = match raft.state {
            StateRole::Follower if raft.leader_id == 0 => None,
            StateRole::Follower => return self.causes.follow(term, MemberId::new(raft.leader_id)),
            StateRole::PreCandidate => self.causes.campaign(term),
            // The only voter wins within one turn.
            StateRole::Candidate | StateRole::Leader => self.causes.campaign(Term::new(raft.term - 1)),
        };
        notices.extend(cause.map(Notice::Campaigning));

        if self.is_leader() {
            self.causes.expect(term, ElectionCause::NoWinner);
        }
    }

    pub(super) fn has_just_resigned(&self) -> bool {
        self.ticks < self.abstains_until && self.ended_term == Some(self.term())
    }

    pub(crate) const fn ended_term(&self) -> Option<Term> {
        self.ended_term
    }

    /// Reports that the leader of this term has resigned. Its remaining messages are ignored, because they would hold up the election.
    pub(crate) fn end_term(&mut self, term: Term) {
        if term == self.term() && self.ended_term.replace(term) != Some(term) && self.raw.raft.leader_id != 0 {
            self.member_gone(self.leader());
        }
    }

    /// Reports that the process of another member has probably ended.
    pub(crate) fn member_gone(&mut self, member: MemberId) {
        self.cancel_transfer_to(member);

        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Follower && raft.leader_id == member.get() {
            let term = Term::new(raft.term);
            let has_resigned = self.ended_term == Some(term);
            let cause = if has_resigned { ElectionCause::Resignation } else { ElectionCause::Disconnection };
            self.causes.expect(term, cause(member));

            raft.leader_id = 0;
            if raft.promotable() {
                self.campaign();
            }
        }
    }

    /// Asks the voters again that haven't answered. They may have noticed a crash a little later, or have had no connection.
    pub(super) fn repeat_vote_requests(&mut self) {
        let raft = &self.raw.raft;
        let (msg_type, term) = match raft.state {
            StateRole::PreCandidate if self.may_campaign() => (MessageType::MsgRequestPreVote, raft.term + 1),
            StateRole::Candidate if self.may_campaign() => (MessageType::MsgRequestVote, raft.term),
            _ => return,
        };

        let (log_term, index) = (raft.raft_log.last_term(), raft.raft_log.last_index());
        let request = PeerMessage { msg_type, from: raft.id, term, log_term, index, ..PeerMessage::default() };
        let silent: Vec<_> = self.voters().filter(|voter| !raft.prs().votes().contains_key(&voter.get())).collect();
        // Unlike the outbox, these messages wait until the term is durable.
        self.raw.raft.msgs.extend(silent.into_iter().map(|to| PeerMessage { to: to.get(), ..request.clone() }));
    }

    /// Decides between two simultaneous pre-votes. Both would succeed, and the split vote would cost an election timeout. The rival's
    /// request arrives before its consent, so the member with the shorter log or the higher ID can give way in time. It does so
    /// once, because the rival may be unable to win.
    pub(super) fn meet_rival(&mut self, request: &PeerMessage) {
        let raft = &mut self.raw.raft;
        if raft.state != StateRole::PreCandidate || request.term != raft.term + 1 {
            return;
        }

        let (own, theirs) =
            ((raft.raft_log.last_term(), raft.raft_log.last_index()), (request.log_term, request.index));
        if (theirs, Reverse(request.from)) > (own, Reverse(raft.id)) && self.gave_way_in != Some(raft.term) {
            raft.become_follower(raft.term, 0);
            self.gave_way_in = Some(raft.term);
        } else if theirs < own {
            // The rival can't win, and may have ignored this member while it trusted the leader.
            self.repeat_vote_requests();
        }
    }

    /// Whether an election in progress waits for the local disk or, after this member has requested votes, for the disks of the
    /// other members, which may take as long as the local one. The election timeout doesn't advance in the meantime. Another
    /// election would need the same disks and invalidate the votes, so there would be no leader while syncs take longer than an
    /// election timeout.
    pub(super) fn waits_for_disks(&mut self) -> bool {
        let raft = &self.raw.raft;
        let is_over = self.is_leader() || raft.leader_id != 0;
        if !is_over && self.unpersisted.iter().any(|ready| ready.must_sync) {
            self.vote_sync_ticks = (self.vote_sync_ticks + 1).min(VOTE_TIMEOUTS_MAX * self.election_ticks);
            return true;
        }
        let waits_for_others = !is_over && raft.vote == raft.id && self.vote_sync_ticks > 0;
        self.vote_sync_ticks = if waits_for_others { self.vote_sync_ticks - 1 } else { 0 };
        waits_for_others
    }

    /// Shortens the first election timeout of a new cluster, because there is no earlier leader to wait for, and clients are
    /// waiting. The voters start two ticks apart, so that they don't compete. The pre-vote can be repeated at no cost. As soon
    /// as a member requests votes, the term increases and the usual timeout applies, so that the votes of members with slow
    /// disks are not late.
    pub(super) fn hasten_first_election(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.term > BOOTSTRAP_TERM.get() || raft.leader_id != 0 || !raft.promotable() {
            return;
        }
        let own = raft.id;
        let earlier_voters = raft.prs().conf().voters().ids().iter().filter(|id| *id < own).count();
        if raft.election_elapsed >= 2 * earlier_voters {
            raft.election_elapsed = raft.election_elapsed.max(raft.randomized_election_timeout() - 1);
        }
    }

    /// Replaces the random election timeout of raft-rs by one that depends on the seed, the member, the term and the era. Must
    /// be called after each input, because raft-rs sets a new timeout whenever the role changes. An era lasts for two election
    /// timeouts. Members with the same timeout in one era probably have different ones in the next era.
    pub(super) fn set_election_timeout(&mut self) {
        let ticks = self.election_ticks;
        let era = self.ticks / (2 * ticks as u64);
        let mix = |number| splitmix(number, 1);
        let mixed = mix(self.seed ^ mix(self.raw.raft.id) ^ mix(self.raw.raft.term) ^ era);
        // raft-rs requires less than two timeouts. With five heartbeats per timeout, the minimum in etcd, there are two values.
        let values = (ticks * ELECTION_SPREAD_PERCENT / 100).clamp(1, ticks - 1) as u64;
        self.raw.raft.set_randomized_election_timeout(ticks + 1 + (mixed % values) as usize);
    }
}
