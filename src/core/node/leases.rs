//! The leader's work on leases: the entries that end leases or record their remaining time. `renewals.rs` has the rounds in which
//! members reach the leader.
//!
//! Invariants:
//! 1. Only a leader that has applied all entries of earlier terms renews or ends leases.
//! 2. At most one entry with which this leader ends leases or records their remaining time is in the log and not
//!    applied.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::time::Duration;

use ringd_storage::ids::{LeaseId, RaftIndex, Term, UnixNanos};
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::By;
use ringd_storage::payload::{FormatLevel, ProposalId};

use super::shared::Shared;
use crate::etcd::request::{self, Request};
use crate::etcd::trial::Stage;
use crate::raft::entries::Entry;
use crate::v3::LeaseRenewal;

#[derive(Default)]
pub(super) struct Leases {
    /// The term in which this node manages the leases as the leader.
    term: Option<Term>,
    /// The leases that entries of this term grant or revoke, each with the last of these entries. See [`Self::note_unapplied`].
    unapplied: BTreeMap<LeaseId, RaftIndex>,
    /// The last entry that was searched for such leases.
    searched: RaftIndex,
    /// The last entry of the decision in progress (invariant 2), until its application begins.
    awaited: Option<ProposalId>,
    /// Whether that has begun, and the key space doesn't know about the end of the decision yet.
    is_ending: bool,
}

impl Leases {
    /// Renews a lease in memory if `is_confirmed` tells that a quorum has confirmed this leader since the request.
    pub(super) fn renew(&mut self, shared: &mut Shared, id: LeaseId, is_confirmed: bool) -> LeaseRenewal {
        self.update_term(shared);
        if is_confirmed { shared.machine.mvcc.renew_lease(id) } else { LeaseRenewal::Propose }
    }

    /// Finds the leases that committed entries may be about to change. Renewals of the other leases don't wait for these entries,
    /// which take long if the disk hangs, or if one of them deletes many keys.
    pub(super) fn note_unapplied(&mut self, shared: &mut Shared) {
        self.update_term(shared);
        let (replica, applied) = (&shared.replica, shared.machine.applied);
        self.unapplied.retain(|_, index| *index > applied);

        self.searched = self.searched.max(applied);
        if self.searched < replica.committed() {
            for entry in replica.entries_after(self.searched) {
                self.searched = RaftIndex::new(entry.index);
                self.unapplied.extend(granted_or_revoked(&entry).map(|id| (id, self.searched)));
            }
        }
    }

    /// Whether a client may know of a change of the lease that isn't applied here. Must follow [`Self::note_unapplied`].
    pub(super) fn may_be_outdated(&self, shared: &Shared, id: LeaseId) -> bool {
        // The search finds no entries that are only in the WAL.
        self.searched < shared.replica.committed() || self.unapplied.contains_key(&id)
    }

    /// Informs the key space when this node starts or ceases to manage the leases.
    fn update_term(&mut self, shared: &mut Shared) {
        shared.machine.mvcc.open_short_leases(shared.machine.format_level >= FormatLevel::LEVEL_8);

        let term = (shared.replica.is_leader() && shared.has_applied_in_term()).then(|| shared.replica.term());
        if self.term != term {
            *self = Self { term, is_ending: self.is_ending, ..Self::default() };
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

fn granted_or_revoked(entry: &Entry) -> Option<LeaseId> {
    let write = match Proposal::decode(&entry.data).ok()?.command {
        Command::V3(write) | Command::V3By { write, .. } => write,
        Command::Etcd(data) => match request::decode(data).ok()?.1 {
            Request::LeaseGrant { id, .. } => return Some(id),
            Request::Write(write) => write,
            _ => return None,
        },
        _ => return None,
    };
    if let Write::LeaseGrant { id, .. } | Write::LeaseRevoke { id } = write { Some(id) } else { None }
}
