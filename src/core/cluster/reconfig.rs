//! Membership changes: the queue of clients' requests, automatic promotions of learners, and the shutdown of a removed member.
//!
//! Invariants:
//! 1. This member proposes a client's change only after the previous one was applied, has failed, or may be lost with a leader.
//!    raft silently drops a change while another one is not applied.
//! 2. Each client receives one answer: from this module if the change is rejected or waits too long, otherwise when the change
//!    is applied or the proposal times out.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use ringd_storage::ids::{MemberId, Term};
use ringd_storage::payload::codec;
use ringd_storage::payload::{MemberRecord, ProposalId};

use super::membership::{MemberChange, MemberRejection, Membership};
use super::removal_reports::RemovalReports;
use crate::effects::Notice;
use crate::etcd::change::translate_change;
use crate::event::{ClientToken, Standing};
use crate::outcome::{ProposalFailure, ProposalOutcome, ProposalResponse};
use crate::raft::entries::{ChangeAction, Entry, EntryType, proposed_change, set_change};
use crate::raft::proposals::Proposals;
use crate::raft::replica::Replica;

/// Maximum number of waiting changes. Further requests fail immediately.
const WAITING_MAX: usize = 64;
/// Number of election timeouts after which a removed member stops even without confirmation from the others. Sufficient for a
/// restart of another member.
const PATIENCE_ELECTIONS: u64 = 30;
/// Maximum number of stored confirmations, which is above any cluster size.
const CONFIRMATIONS_MAX: usize = 64;

#[derive(Debug)]
struct QueuedChange {
    token: ClientToken,
    change: MemberChange,
    client: Bytes,
    since_tick: u64,
    deadline: Duration,
}

/// A change that was proposed and not applied yet.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    id: ProposalId,
    /// Below format level 7, the change may be lost if the term has changed.
    term: Term,
    tick: u64,
}

/// The requested membership changes, which are proposed one at a time in the order of their requests.
#[derive(Debug, Default)]
pub struct Reconfig {
    waiting: VecDeque<QueuedChange>,
    in_flight: Option<InFlight>,
    /// The clients of the last proposed changes. A change may be applied after it has timed out.
    clients: VecDeque<(ProposalId, Bytes)>,
}

impl Reconfig {
    /// Adds a client's request. Returns false if the queue is full. The caller then answers the client.
    pub fn push(&mut self, token: ClientToken, change: MemberChange, tick: u64) -> bool {
        self.push_from(Bytes::new(), token, change, tick)
    }

    /// Like [`Self::push`], with the client for [`Self::name_client`].
    pub(crate) fn push_from(&mut self, client: Bytes, token: ClientToken, change: MemberChange, tick: u64) -> bool {
        let fits = self.waiting.len() < WAITING_MAX;
        if fits {
            self.waiting.push_back(QueuedChange { token, change, client, since_tick: tick, deadline: Duration::MAX });
        }
        fits
    }

    /// Lowers the deadline of a client, if its change waits here.
    pub(crate) fn set_deadline(&mut self, token: ClientToken, at: Duration) {
        if let Some(change) = self.waiting.iter_mut().find(|change| change.token == token) {
            change.deadline = change.deadline.min(at);
        }
    }

    /// Reports that a change was applied.
    pub fn applied(&mut self, id: ProposalId) {
        if self.in_flight.is_some_and(|change| change.id == id) {
            self.in_flight = None;
        }
    }

    /// Adds the client to the notice about an applied change of this member.
    pub(crate) fn name_client(&self, id: ProposalId, notices: &mut [Notice]) {
        let Some((_, known)) = self.clients.iter().find(|(proposal, _)| *proposal == id) else { return };
        for notice in notices {
            if let Notice::MemberChanged { proposal, client, .. } = notice
                && *proposal == Some(id)
            {
                client.clone_from(known);
            }
        }
    }

    /// Fails requests from before `tick` that are still waiting, and stops waiting for a change that was proposed before `tick`.
    pub(crate) fn expire_changes(&mut self, tick: u64, responses: &mut Vec<ProposalResponse>) {
        while self.waiting.front().is_some_and(|front| front.since_tick < tick) {
            let late = self.waiting.pop_front().expect("front exists");
            responses.push(ProposalResponse::failed(late.token, ProposalFailure::Timeout));
        }
        if self.in_flight.is_some_and(|change| change.tick < tick) {
            self.in_flight = None;
        }
    }

    /// Proposes the next valid change, if there is a leader and no other change in progress. `strict` enables the check of
    /// `--strict-reconfig-check`, and `learners_max` is the maximum number of learners that are only promoted at a client's
    /// request. `proposals` must not have queued entries.
    pub(crate) fn propose_next(
        &mut self,
        replica: &mut Replica,
        proposals: &mut Proposals,
        members: &Membership,
        (strict, learners_max): (bool, u64),
        tick: u64,
        responses: &mut Vec<ProposalResponse>,
    ) {
        self.in_flight.take_if(|change| {
            if proposals.is_numbered() { !proposals.is_awaited(change.id) } else { change.term != replica.term() }
        });

        while self.in_flight.is_none() && replica.leader() != MemberId::default() && !replica.change_is_pending() {
            let Some(QueuedChange { token, change, client, deadline, .. }) = self.waiting.pop_front() else { return };
            if proposals.has_passed(deadline) {
                responses.push(ProposalResponse::failed(token, ProposalFailure::Timeout));
                continue;
            }

            let quorum = if strict { members.check_quorum(&change) } else { Ok(()) };
            let verdict = quorum.and_then(|()| members.validate(&change)).and_then(|()| match &change {
                MemberChange::AddLearner(_) => members.check_learners(learners_max),
                // All members would reject this entry, but etcd would panic.
                MemberChange::Remove(id) if replica.is_only_voter(*id) => Err(MemberRejection::NotEnoughStarted),
                // etcd checks the progress of a member before its role.
                MemberChange::Promote(id) if members.unstarted().contains(id) => Err(MemberRejection::NotInSync),
                _ => check_promotion(replica, &change),
            });
            if let Err(rejection) = verdict {
                responses.push(ProposalResponse { token, outcome: ProposalOutcome::Members(Err(rejection)) });
                continue;
            }

            // Only a trial queues updates, and etcd's format remains valid after the takeover.
            let proposal = proposals.reserve(token, tick);
            proposals.set_deadline(token, deadline, tick);
            let mut entry = Entry { entry_type: EntryType::EntryConfChange, ..Entry::default() };
            if proposals.etcd_version().is_some() || matches!(change, MemberChange::Update { .. }) {
                entry.data = translate_change(&change, members, proposal).into();
            } else {
                encode(&mut entry, replica, &change, learners_max, proposal);
            }

            let proposed = if proposals.is_numbered() {
                proposals.add_change(proposal, entry, tick);
                Ok(())
            } else {
                replica.propose_entries(vec![entry])
            };
            if proposed.is_ok() {
                debug_assert!(self.in_flight.is_none(), "invariant 1: one change at a time");
                self.in_flight = Some(InFlight { id: proposal, term: replica.term(), tick });
                self.clients.truncate(WAITING_MAX - 1);
                self.clients.push_front((proposal, client));
            } else if let Some(token) = proposals.applied(proposal) {
                responses.push(ProposalResponse::failed(token, ProposalFailure::NotProposed));
            }
        }
    }

    /// On the leader: promotes a learner that has caught up, unless only a client may promote it. Called once per tick, so a
    /// lost proposal is repeated, also by the next leader.
    pub fn promote(&self, replica: &mut Replica, members: &Membership) {
        if replica.change_is_pending() {
            return;
        }
        if let Some(learner) = replica.caught_up_learner(|id| !members.stays_learner(id)) {
            let _ = replica.propose_change(Vec::new(), proposed_change(learner, ChangeAction::Voter, Vec::new()));
        }
    }

    /// Whether a change can be proposed now.
    #[must_use]
    pub fn is_ready(&self, replica: &Replica) -> bool {
        !self.waiting.is_empty()
            && self.in_flight.is_none()
            && replica.leader() != MemberId::default()
            && !replica.change_is_pending()
    }
}

fn encode(entry: &mut Entry, replica: &Replica, change: &MemberChange, learners_max: u64, proposal: ProposalId) {
    let (id, action, record) = match change {
        // A second member joins as a voter, so the cluster has no quorum until that member has started. etcd does the
        // same (conformance case `zz_disposable`). In larger clusters a new member starts as a learner.
        MemberChange::Add(member) if replica.has_other_voters() => {
            (member.id, ChangeAction::Learner, Some(member.record()))
        }
        MemberChange::Add(member) => (member.id, ChangeAction::Voter, Some(member.record())),
        MemberChange::AddLearner(member) => {
            (member.id, ChangeAction::LastingLearner { max: learners_max }, Some(member.record()))
        }
        MemberChange::Promote(id) => (*id, ChangeAction::Voter, None),
        MemberChange::Remove(id) => (*id, ChangeAction::Remove, Some(bare_record(*id))),
        MemberChange::Update { .. } => unreachable!("updates don't change raft's configuration"),
    };

    let (mut context, mut waiter) = (Vec::new(), Vec::new());
    record.inspect(|record| codec::encode_into(record, &mut context));
    codec::encode_into(&proposal, &mut waiter);
    entry.context = waiter.into();
    set_change(entry, proposed_change(id, action, context));
}

/// Checks that a member to be promoted is a learner and, if this node is the leader, that the learner has caught up. The leader
/// repeats the check for proposals from other members.
fn check_promotion(replica: &Replica, change: &MemberChange) -> Result<(), MemberRejection> {
    match change {
        MemberChange::Promote(id) if !replica.configuration().1.contains(id) => Err(MemberRejection::NotLearner),
        MemberChange::Promote(id) if replica.is_leader() && !replica.has_caught_up(*id) => {
            Err(MemberRejection::NotInSync)
        }
        _ => Ok(()),
    }
}

fn bare_record(id: MemberId) -> MemberRecord<'static> {
    MemberRecord { id, name: "", peer_urls: Vec::new(), client_urls: Vec::new() }
}

/// Decides when the process of a removed member may end.
///
/// Other members may still need a removed member. Until they know that the removal is committed, they count its vote, and a
/// member that has lost the tail of its log waits until each voter has reported the end of its log. A removed member therefore
/// continues to serve raft messages, but no clients.
///
/// Each notice is sent once, and [`Notice::CanStop`] always follows within a limited time.
#[derive(Debug, Default)]
pub struct OwnRemoval {
    since: Option<u64>,
    reports: RemovalReports,
    confirmed_by: BTreeSet<MemberId>,
    /// This member has already waited for [`PATIENCE_ELECTIONS`] before it believed the reports.
    has_waited: bool,
    /// The remaining members have written an entry that this version can't read. This member must not apply further
    /// entries.
    pub is_outdated: bool,
    is_over: bool,
}

impl OwnRemoval {
    /// Stores the newest report of another member for [`Self::weigh_reports`].
    pub(crate) fn record_report(&mut self, member: MemberId, standing: &Standing, tick: u64) {
        self.reports.record_report(member, standing, tick);
    }

    pub(crate) fn is_reported(&self) -> bool {
        self.reports.reporters().next().is_some()
    }

    /// Whether the removal is reported, but not by enough of `voters`.
    pub(crate) fn is_doubtful(&self, voters: &[MemberId]) -> bool {
        self.is_reported() && self.since.is_none() && !self.reports.leave_no_quorum(voters)
    }

    /// Turns the reports into confirmations if they are credible (`removal_reports.rs`). `is_removed` is set if this member
    /// has applied the removal. `voters` are all voters that it knows.
    pub(crate) fn weigh_reports(
        &mut self,
        is_removed: bool,
        voters: &[MemberId],
        has_leader_contact: bool,
        (tick, election_ticks): (u64, u64),
    ) {
        if has_leader_contact {
            self.reports.record_leader_contact();
        }
        if !is_removed && self.is_doubtful(voters) {
            if self.reports.leaderless_ticks(tick) < PATIENCE_ELECTIONS * election_ticks {
                return;
            }
            self.has_waited = true;
        }

        let reporters: Vec<MemberId> = self.reports.reporters().collect();
        for member in reporters {
            self.reported_by(member);
        }
    }

    /// Records that another member has applied the removal.
    pub fn reported_by(&mut self, member: MemberId) {
        if self.confirmed_by.len() < CONFIRMATIONS_MAX {
            self.confirmed_by.insert(member);
        }
    }

    /// Sends the notices that are due at `tick`. `is_removed` is set if this member has applied the removal. `voters` are the
    /// other voters in the configuration that this member knows.
    pub(crate) fn poll(
        &mut self,
        is_removed: bool,
        (tick, election_ticks): (u64, u64),
        voters: impl Iterator<Item = MemberId>,
        notices: &mut Vec<Notice>,
    ) {
        if self.is_over || !(is_removed || self.since.is_some() || !self.confirmed_by.is_empty()) {
            return;
        }
        let since = *self.since.get_or_insert_with(|| {
            notices.push(Notice::Removed);
            tick
        });
        let (mut others, mut know) = (0, 0);
        for voter in voters {
            others += 1;
            know += usize::from(self.confirmed_by.contains(&voter));
        }
        // A quorum of the remaining members can elect a leader, which informs the others.
        let is_late = self.has_waited || tick.saturating_sub(since) >= PATIENCE_ELECTIONS * election_ticks;
        if 2 * know > others || is_late || self.is_outdated {
            self.is_over = true;
            notices.push(Notice::CanStop);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advance(removal: &mut OwnRemoval, is_removed: bool, tick: u64) -> Vec<Notice> {
        let mut notices = Vec::new();
        removal.poll(is_removed, (tick, 10), (2..=5).map(MemberId::new), &mut notices);
        notices
    }

    #[test]
    fn a_removed_member_stops_when_a_quorum_of_the_others_has_applied_the_removal() {
        let mut removal = OwnRemoval::default();
        assert_eq!(advance(&mut removal, false, 1), []);
        assert_eq!(advance(&mut removal, true, 2), [Notice::Removed]);
        removal.reported_by(MemberId::new(2));
        removal.reported_by(MemberId::new(3));
        removal.reported_by(MemberId::new(9));
        assert_eq!(advance(&mut removal, true, 3), []);
        removal.reported_by(MemberId::new(5));
        assert_eq!(advance(&mut removal, true, 4), [Notice::CanStop]);
        assert_eq!(advance(&mut removal, true, 400), []);
    }

    #[test]
    fn a_member_that_another_reports_as_removed_stops_after_a_limited_time() {
        let mut removal = OwnRemoval::default();
        removal.reported_by(MemberId::new(2));
        assert_eq!(advance(&mut removal, false, 7), [Notice::Removed]);
        assert_eq!(advance(&mut removal, false, 306), []);
        assert_eq!(advance(&mut removal, false, 307), [Notice::CanStop]);
    }
}
