//! Connects the waiting clients with the pending proposals: which proposals are repeated, and which clients get an error.
//!
//! The assertions name the invariants of `proposals.rs`.

use std::ops::RangeInclusive;

use ringd_storage::ids::Term;
use ringd_storage::mutation::FailoverMutation;
use ringd_storage::payload::ProposalId;
use ringd_storage::payload::command::Proposal;

use super::pending::PendingProposal;
use super::{Proposals, is_renewal};
use crate::outcome::{ProposalFailure, ProposalResponse};
use crate::raft::entries::{Entry, EntryType};
use crate::raft::numbering::{Reply, Stamp};
use crate::raft::replica::Replica;

impl Proposals {
    /// Numbers and repeats all further proposals. All members must support format level 7.
    pub(crate) fn begin_numbering(&mut self) {
        self.is_numbered = true;
        self.renewals.clear();
    }

    pub(crate) const fn is_numbered(&self) -> bool {
        self.is_numbered
    }

    /// See [`super::Pending::may_send_in`].
    pub(crate) fn may_send_in(&self, term: Term, applied: Term) -> bool {
        self.pending.may_send_in(term, applied)
    }

    /// Whether there are proposals that must be sent in this turn, if a leader takes them.
    pub(crate) fn has_new(&self) -> bool {
        self.has_queued() || self.pending.has_unsent() && !self.pending.is_repeating()
    }

    /// Whether a repetition continues in the next turn.
    pub(crate) fn is_repeating(&self) -> bool {
        self.pending.is_repeating()
    }

    /// Adds the membership change that has just got its identifier from [`Self::reserve`].
    pub(crate) fn add_change(
        &mut self,
        id: ProposalId,
        Entry { entry_type: kind, data, context, .. }: Entry,
        tick: u64,
    ) {
        let number = self.number_of(id.seq);
        self.pending.push(PendingProposal { number, kind, data, context, outlives_term: true, since_tick: tick });
    }

    /// Sends the proposals that are due to the leader. [`Self::may_send_in`] must permit that.
    pub(crate) fn send(
        &mut self,
        replica: &mut Replica,
        applied: Term,
        tick: u64,
        responses: &mut Vec<ProposalResponse>,
    ) {
        assert!(self.is_numbered, "invariant 4: leaders of lower format levels would append a repetition again");
        if self.pending.stamp().term != replica.term().get() {
            self.pending.begin_term(replica.term(), applied);
            debug_assert!(
                self.pending.all.iter().all(|proposal| self.waits_for(self.seq_of(proposal.number))),
                "invariant 3: no proposal moves to a later term after its client has got the answer"
            );
        }

        self.drop_late(responses);

        let has_room = !self.pending.is_repeating();
        let mut queued = std::mem::take(&mut self.queued);
        for (data, context) in queued.drain(..) {
            let (id, _) = Proposal::decode_head(&data).expect("this node encoded it");
            let outlives_term = self.waits_for(id.seq);
            let (number, kind) = (self.number_of(id.seq), EntryType::EntryNormal);
            self.pending.push(PendingProposal { number, kind, data, context, outlives_term, since_tick: tick });
        }
        (self.queued, self.queued_from_seq) = (queued, self.next_seq());

        if let Some(message) = self.pending.next_message(std::mem::take(&mut self.queued_bytes), tick) {
            replica.propose_numbered(message, has_room);
        }
    }

    /// Processes a reply of the leader. Returns the sequence numbers of the proposals that will never be applied.
    pub(crate) fn take_reply(
        &mut self,
        (stamp, reply): (Stamp, Reply),
        responses: &mut Vec<ProposalResponse>,
    ) -> Option<RangeInclusive<u64>> {
        let own = self.pending.stamp();
        match reply {
            Reply::Missing { after } if stamp == own => {
                self.pending.go_back_to(after);
                None
            }
            Reply::Refused { after, last } if (stamp.term, stamp.process) == (own.term, own.process) => {
                let end_of = |number| self.pending.all.partition_point(|proposal| proposal.number <= number);
                let positions = end_of(after)..end_of(last.max(after));
                let refused: Vec<_> = self.pending.all.drain(positions).collect();

                let clients = refused.iter().filter_map(|proposal| self.take_waiter(self.seq_of(proposal.number)));
                responses.extend(
                    clients.map(|waiter| ProposalResponse::failed(waiter.token, ProposalFailure::NoRoomAtLeader)),
                );
                Some(self.seq_of(refused.first()?.number)..=self.seq_of(refused.last()?.number))
            }
            _ => None,
        }
    }

    /// Stops repeating the proposals that were first sent before `tick`. The node makes its own ones again after a timeout, so they
    /// would accumulate while it applies nothing.
    pub(crate) fn expire_pending(&mut self, tick: u64) {
        while self.pending.all.pop_front_if(|first| first.since_tick < tick).is_some() {}
    }

    /// Reports that a snapshot has replaced entries up to this term. It doesn't show which proposals were among them.
    pub(crate) fn skip_entries(&mut self, term: Term) {
        if term.get() < self.pending.stamp().term || FailoverMutation::RepeatAfterSnapshot.is_on() {
            return;
        }

        let mut renewals = Vec::new();
        for proposal in self.pending.all.iter_mut().filter(|proposal| proposal.outlives_term) {
            proposal.outlives_term = false;
            if Proposal::decode(&proposal.data).is_ok_and(|decoded| is_renewal(&decoded.command)) {
                renewals.push((proposal.data.clone(), proposal.context.clone()));
            }
        }

        // A renewal may take effect twice, and its client would give up the lease without a response.
        for (data, context) in renewals {
            let Proposal { id, at, command } = Proposal::decode(&data).expect("it was decoded above");
            let waiter = self.take_waiter(id.seq).expect("only a client's proposal outlives its term");
            self.next_is_from(context);
            self.enqueue(Some(waiter.token), command, at, waiter.since_tick);
            self.set_deadline(waiter.token, waiter.deadline, waiter.since_tick);
        }
    }

    /// Sequence numbers are too large for the fields of raft's messages.
    pub(super) const fn number_of(&self, seq: u64) -> u64 {
        seq - self.start_seq + 1
    }

    pub(super) const fn seq_of(&self, number: u64) -> u64 {
        self.start_seq + number - 1
    }
}
