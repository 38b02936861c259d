//! The leader's work on leases: renewals in memory, and the entries that end leases or record their remaining time.
//!
//! Invariants:
//! 1. Only a leader that has applied all entries of earlier terms renews or ends leases.
//! 2. Before a renewal in memory, a quorum has confirmed the leader after the client's request. A leader that was paused
//!    therefore can't renew a lease that its successor is about to end, even if its clocks don't show the pause.
//! 3. At most one entry with which this leader ends leases or records their remaining time is in the log and not
//!    applied.

use std::time::Duration;

use bytes::Bytes;
use ringd_storage::ids::{LeaseId, UnixNanos};
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::By;
use ringd_storage::payload::{Command, ProposalId};

use super::{Node, QUEUED_MAX, WaitingRenewal};
use crate::event::{ClientToken, Effects, ProposalOutcome, ProposalResponse};
use crate::v3::auth::AccessRequest;
use crate::v3::{Body, LeaseRenewal, Rejection, Response};

impl Node {
    /// Renews a lease if this node can do that without other members. Otherwise, the renewal has to be proposed.
    pub fn renew_lease(&mut self, id: LeaseId) -> LeaseRenewal {
        self.update_lease_term();
        if self.is_current_alone() || mutation::is_on(Mutation::RenewWithoutRound) {
            self.machine.mvcc.renew_lease(id)
        } else {
            LeaseRenewal::Propose
        }
    }

    /// Renews a lease for another member in a trial. A linearizable read must have succeeded since its request.
    pub fn renew_confirmed_lease(&mut self, id: LeaseId) -> LeaseRenewal {
        self.update_lease_term();
        self.machine.mvcc.renew_lease(id)
    }

    /// Queues a proposed renewal if it needs no entry, only the confirmation of this leader by a quorum. Returns false for
    /// other commands and renewals.
    pub(super) fn takes_renewal(&mut self, token: ClientToken, command: &Command<'_>) -> bool {
        let (id, by) = match command {
            Command::V3(Write::LeaseRenew { id }) => (*id, None),
            Command::V3By { by, write: Write::LeaseRenew { id } } => (*id, Some((by.user.into(), by.revision))),
            _ => return false,
        };
        self.update_lease_term();
        let takes = self.lease_term.is_some()
            && self.lease_renewals.waiting() < QUEUED_MAX
            && !self.machine.mvcc.renewal_needs_entry(id);
        if takes {
            self.machine.proposals.next_is_from(Bytes::new());
            self.lease_renewals.push(WaitingRenewal { token, id, by }, self.tick);
        }
        takes
    }

    /// Renews the leases whose requests came before the last confirmation of this leader.
    pub(super) fn renew_confirmed(&mut self, now: UnixNanos, effects: &mut Effects) {
        let mut confirmed = Vec::new();
        self.lease_renewals.applied(self.machine.applied, &mut confirmed);
        if !confirmed.is_empty() {
            self.update_lease_term();
        }

        for WaitingRenewal { token, id, by } in confirmed {
            let by = by.as_ref().map(|(user, revision)| By { user, revision: *revision });
            let write = Write::LeaseRenew { id };
            let mvcc = &mut self.machine.mvcc;
            let result = match mvcc.authorize(by, AccessRequest::StrictWrite(&write)).map(|()| mvcc.renew_lease(id)) {
                Ok(LeaseRenewal::Renewed { ttl }) => {
                    Ok(Response { revision: mvcc.revision(), body: Body::LeaseRenew { ttl } })
                }
                Ok(LeaseRenewal::NotFound) => Err(Rejection::LeaseNotFound),
                Ok(LeaseRenewal::Propose) => {
                    // The lease has changed since the request, or this node is no longer the leader.
                    let command = match by {
                        Some(by) => Command::V3By { by, write },
                        None => Command::V3(write),
                    };
                    self.propose(token, command, now);
                    continue;
                }
                Err(rejection) => Err(rejection),
            };
            effects.answers.push(ProposalResponse { token, outcome: ProposalOutcome::V3(result) });
        }
    }

    /// Informs the key space when this node starts or ceases to manage the leases.
    fn update_lease_term(&mut self) {
        let term = self.replica.term();
        let lease_term = (self.replica.is_leader() && self.machine.applied_term == term).then_some(term);
        if self.lease_term != lease_term {
            self.lease_term = lease_term;
            self.machine.awaited_lease_entry = None;
            self.machine.mvcc.lead_leases(lease_term);
        }
    }

    /// Proposes to end leases, or to record their remaining time, unless such an entry is in progress.
    pub(super) fn propose_lease_changes(&mut self, now: UnixNanos) {
        self.update_lease_term();
        let Some(term) = self.lease_term.filter(|_| self.may_expire()) else { return };
        if self.machine.awaited_lease_entry.is_some() || self.machine.is_unfinished() {
            return;
        }

        let due = self.machine.mvcc.due_leases(now);
        if self.is_in_trial() {
            return self.revoke_in_trial(&due.over, now);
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
        if !self.may_write(&command) {
            // The leases continue until the member that can't read the command is upgraded or removed.
            return self.machine.mvcc.leases_decided();
        }

        debug_assert!(
            self.replica.is_leader() && self.machine.applied_term == term,
            "invariant 1: a current leader decides"
        );
        debug_assert!(self.machine.awaited_lease_entry.is_none(), "invariant 3: one decision at a time");
        let proposals = &mut self.machine.proposals;
        self.machine.awaited_lease_entry = Some(ProposalId { origin: proposals.origin(), seq: proposals.next_seq() });
        proposals.queue(None, command, at, self.tick);
    }

    /// Ends leases as etcd does, with one request of the user root for each. These entries count as one decision.
    fn revoke_in_trial(&mut self, ids: &[LeaseId], now: UnixNanos) {
        let by = By { user: "root", revision: self.machine.mvcc.auth().revision() };
        let proposals = &mut self.machine.proposals;
        for &id in ids {
            self.machine.awaited_lease_entry =
                Some(ProposalId { origin: proposals.origin(), seq: proposals.next_seq() });
            proposals.queue(None, Command::V3By { by, write: Write::LeaseRevoke { id } }, now, self.tick);
        }
    }
}
