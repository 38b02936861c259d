//! Keeps a write from leaving this member when its client no longer waits, because the client may have made a later write at another
//! member. A write that is already on its way still counts for the limits.

use std::collections::BTreeMap;
use std::time::Duration;

use ringd_storage::mutation::FailoverMutation;

use super::Proposals;
use crate::event::ClientToken;
use crate::outcome::{ProposalFailure, ProposalResponse};

impl Proposals {
    pub(crate) const fn set_uptime(&mut self, uptime: Duration) {
        self.uptime = uptime;
    }

    pub(crate) fn has_passed(&self, deadline: Duration) -> bool {
        deadline <= self.uptime && !FailoverMutation::SendAfterDeadline.is_on()
    }

    /// Lowers the deadline of a client.
    pub(crate) fn set_deadline(&mut self, token: ClientToken, at: Duration, tick: u64) {
        match self.window.back_mut() {
            Some(Some(last)) if last.token == token => last.deadline = last.deadline.min(at),
            _ => self.new_deadlines.push_back((token, at, tick)),
        }
    }

    /// Fails the late proposals among those that the leader doesn't have. Must precede each message to the leader.
    pub(crate) fn drop_late(&mut self, responses: &mut Vec<ProposalResponse>) {
        self.assign_deadlines();

        let first = self.pending.first_unsent().map_or(self.queued_from_seq, |number| self.seq_of(number));
        let is_late = |seq: &u64| self.waiter(*seq).is_some_and(|waiter| self.has_passed(waiter.deadline));
        let seqs = (first..self.next_seq()).filter(is_late).collect();

        let clients = self.give_up(&seqs).into_iter();
        responses.extend(clients.map(|token| ProposalResponse::failed(token, ProposalFailure::Timeout)));
    }

    fn assign_deadlines(&mut self) {
        if self.new_deadlines.is_empty() {
            return;
        }

        let mut earliest = BTreeMap::new();
        for (token, at, _) in self.new_deadlines.drain(..) {
            earliest.entry(token).and_modify(|known| *known = at.min(*known)).or_insert(at);
        }
        for waiter in self.window.iter_mut().flatten() {
            waiter.deadline = earliest.get(&waiter.token).map_or(waiter.deadline, |at| waiter.deadline.min(*at));
        }
    }
}
