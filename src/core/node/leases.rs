//! The leader's work on leases: renewals in memory, and the entries that end leases or record their remaining time.
//!
//! Invariants:
//! 1. Only a leader that has applied all entries of earlier terms renews or ends leases.
//! 2. Before a renewal in memory, a quorum has confirmed the leader after the client's request. A leader that was paused
//!    therefore can't renew a lease that its successor is about to end, even if its clocks don't show the pause.
//! 3. At most one entry with which this leader ends leases or records their remaining time is in the log and not
//!    applied.

use std::ops::RangeBounds;
use std::time::Duration;

use bytes::Bytes;
use ringd_storage::ids::{AuthRevision, LeaseId, MemberId, Term, UnixNanos};
use ringd_storage::payload::ProposalId;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::By;

use super::QUEUED_MAX;
use super::shared::Shared;
use crate::effects::Effects;
use crate::etcd::trial::Stage;
use crate::event::ClientToken;
use crate::outcome::{ProposalOutcome, ProposalResponse};
use crate::raft::reads::Reads;
use crate::v3::auth::AccessRequest;
use crate::v3::{Body, LeaseRenewal, Rejection, Response};

/// Distinguishes the ReadIndex rounds for lease renewals from those for reads. The numbers of both start with the current time
/// in nanoseconds, which has this bit from the year 2262 on.
const RENEWAL_ROUNDS: u64 = 1 << 63;

/// A client's lease renewal that waits until a quorum confirms the leader.
#[derive(Debug)]
pub(super) struct WaitingRenewal {
    pub(super) token: ClientToken,
    id: LeaseId,
    /// The user and the auth revision, if auth is enabled.
    by: Option<(Box<str>, AuthRevision)>,
}

impl WaitingRenewal {
    fn by(&self) -> Option<By<'_>> {
        self.by.as_ref().map(|(user, revision)| By { user, revision: *revision })
    }

    pub(super) fn command(&self) -> Command<'_> {
        let write = Write::LeaseRenew { id: self.id };
        match self.by() {
            Some(by) => Command::V3By { by, write },
            None => Command::V3(write),
        }
    }
}

pub(super) struct Leases {
    /// The term in which this node manages the leases as the leader.
    term: Option<Term>,
    pub(super) renewals: Reads<WaitingRenewal>,
    /// The last entry of the decision in progress (invariant 3), until its application begins.
    awaited: Option<ProposalId>,
    /// Whether that has begun, and the key space doesn't know about the end of the decision yet.
    is_ending: bool,
}

impl Leases {
    pub(super) fn new(own: MemberId, now: UnixNanos) -> Self {
        let renewals = Reads::new(own, UnixNanos::new(now.get() | RENEWAL_ROUNDS));
        Self { term: None, renewals, awaited: None, is_ending: false }
    }

    /// Renews a lease in memory if `is_confirmed` tells that invariant 2 holds.
    pub(super) fn renew(&mut self, shared: &mut Shared, id: LeaseId, is_confirmed: bool) -> LeaseRenewal {
        self.update_term(shared);
        if is_confirmed { shared.machine.mvcc.renew_lease(id) } else { LeaseRenewal::Propose }
    }

    /// Queues a proposed renewal if it needs no entry, only the confirmation of this leader by a quorum. Returns false for
    /// other commands and renewals.
    pub(super) fn takes_renewal(&mut self, shared: &mut Shared, token: ClientToken, command: &Command<'_>) -> bool {
        let (id, by) = match command {
            Command::V3(Write::LeaseRenew { id }) => (*id, None),
            Command::V3By { by, write: Write::LeaseRenew { id } } => (*id, Some((by.user.into(), by.revision))),
            _ => return false,
        };
        self.update_term(shared);
        let takes =
            self.term.is_some() && self.renewals.waiting() < QUEUED_MAX && !shared.machine.mvcc.renewal_needs_entry(id);
        if takes {
            shared.machine.proposals.next_is_from(Bytes::new());
            self.renewals.push(WaitingRenewal { token, id, by }, shared.tick);
        }
        takes
    }

    /// Renews the leases whose requests came before the last confirmation of this leader. Returns the renewals that have to be
    /// proposed, because the lease has changed since the request, or this node is no longer the leader.
    pub(super) fn renew_confirmed(&mut self, shared: &mut Shared, effects: &mut Effects) -> Vec<WaitingRenewal> {
        let mut confirmed = Vec::new();
        self.renewals.applied(shared.machine.applied, &mut confirmed);
        if !confirmed.is_empty() {
            self.update_term(shared);
        }

        let mvcc = &mut shared.machine.mvcc;
        confirmed.retain(|renewal| {
            let write = Write::LeaseRenew { id: renewal.id };
            let authorized = mvcc.authorize(renewal.by(), AccessRequest::StrictWrite(&write));
            let result = match authorized.map(|()| mvcc.renew_lease(renewal.id)) {
                Ok(LeaseRenewal::Renewed { ttl }) => {
                    Ok(Response { revision: mvcc.revision(), body: Body::LeaseRenew { ttl } })
                }
                Ok(LeaseRenewal::NotFound) => Err(Rejection::LeaseNotFound),
                Ok(LeaseRenewal::Propose) => return true,
                Err(rejection) => Err(rejection),
            };
            effects.answers.push(ProposalResponse { token: renewal.token, outcome: ProposalOutcome::V3(result) });
            false
        });
        confirmed
    }

    /// Informs the key space when this node starts or ceases to manage the leases.
    fn update_term(&mut self, shared: &mut Shared) {
        let term = (shared.replica.is_leader() && shared.has_applied_in_term()).then(|| shared.replica.term());
        if self.term != term {
            self.term = term;
            self.awaited = None;
            shared.machine.mvcc.lead_leases(term);
        }
    }

    /// Reports that the entry of a proposal is applied, or that its first step is.
    #[inline]
    pub(super) fn applied(&mut self, id: ProposalId) {
        self.is_ending |= self.awaited.take_if(|awaited| *awaited == id).is_some();
    }

    /// Ends the last decision if its entry is completely applied. Returns whether the next one can follow.
    pub(super) fn end_decision(&mut self, shared: &mut Shared) -> bool {
        let has_ended = !shared.machine.is_unfinished() && std::mem::take(&mut self.is_ending);
        if has_ended {
            shared.machine.mvcc.leases_decided();
        }
        has_ended
    }

    /// Reports that the proposals with these sequence numbers will never be applied.
    pub(super) fn refused(&mut self, shared: &mut Shared, seqs: &impl RangeBounds<u64>) {
        if self.awaited.take_if(|id| seqs.contains(&id.seq)).is_some() {
            shared.machine.mvcc.leases_decided();
        }
    }

    /// Proposes to end leases, or to record their remaining time, unless such an entry is in progress.
    pub(super) fn propose_changes(&mut self, shared: &mut Shared, stage: Stage, may_expire: bool) {
        self.update_term(shared);
        let Some(term) = self.term.filter(|_| may_expire) else { return };
        if self.awaited.is_some() || shared.machine.is_unfinished() {
            return;
        }

        let now = shared.now;
        let due = shared.machine.mvcc.due_leases(now);
        if stage.is_trial() {
            // etcd ends each lease with a request of the user root. These entries count as one decision.
            let by = By { user: "root", revision: shared.machine.mvcc.auth().revision() };
            for id in due.over {
                self.decide(shared, Command::V3By { by, write: Write::LeaseRevoke { id } }, now);
            }
            return;
        }

        let (write, at) = if !due.over.is_empty() {
            // An earlier checkpoint has set the deadlines of these leases to zero. The entry ends leases whose deadline is not
            // after its own time, so with the time zero it spares those that were renewed in between.
            (Write::LeaseExpire { term, ids: due.over }, UnixNanos::ZERO)
        } else if !due.checkpoints.is_empty() {
            let deadline = |left: Duration| match u64::try_from(left.as_nanos()).unwrap_or(u64::MAX) {
                0 => UnixNanos::ZERO,
                left => UnixNanos::new(now.get().saturating_add(left)),
            };
            let leases = due.checkpoints.into_iter().map(|(id, left)| (id, deadline(left))).collect();
            (Write::LeaseCheckpoint { term, leases }, now)
        } else {
            return;
        };

        let command = Command::V3(write);
        if shared.may_write(&command) {
            self.decide(shared, command, at);
        } else {
            // The leases continue until the member that can't read the command is upgraded or removed.
            shared.machine.mvcc.leases_decided();
        }
    }

    fn decide(&mut self, shared: &mut Shared, command: Command<'_>, at: UnixNanos) {
        assert!(shared.replica.is_leader() && shared.has_applied_in_term(), "invariant 1: a current leader decides");

        let proposals = &shared.machine.proposals;
        self.awaited = Some(ProposalId { origin: proposals.origin(), seq: proposals.next_seq() });
        shared.propose_at(command, at);
    }
}
