//! The proposals that have left the queue, and that this member repeats until they are applied.
//!
//! Invariants:
//! 1. A message contains all pending proposals from the number that it follows up to its last one. A leader that accepts no gap
//!    therefore skips none of them.
//! 2. A proposal moves to a later term only after an entry of a term above its own was applied. Terms never fall within a log, so
//!    the earlier attempt can't be committed anymore.
//! 3. Nothing is sent to a new term before that, so proposals are applied in the order of their numbers.

use std::collections::VecDeque;

use bytes::Bytes;
use ringd_storage::ids::Term;
use ringd_storage::mutation::FailoverMutation;

use crate::raft::entries::{Entry, EntryType, room_for_entry};
use crate::raft::message::{MESSAGE_BYTES_MAX, PeerMessage};
use crate::raft::numbering::Stamp;

#[derive(Debug)]
pub(super) struct PendingProposal {
    pub number: u64,
    pub kind: EntryType,
    pub data: Bytes,
    pub context: Bytes,
    /// False for the member's own decisions, which depend on the term, and if a snapshot may contain the proposal's effect.
    pub outlives_term: bool,
    pub since_tick: u64,
}

#[derive(Debug, Default)]
pub(super) struct Pending {
    /// Sorted by number.
    pub all: VecDeque<PendingProposal>,
    stamp: Stamp,
    /// The last number that was sent in this attempt.
    sent: u64,
    /// Whether the next message begins with a proposal for which no space in the log is reserved.
    is_repeating: bool,
    /// The tick of the last message.
    sent_at: u64,
}

impl Pending {
    pub(super) fn new(process: u64) -> Self {
        Self { stamp: Stamp { process, ..Stamp::default() }, ..Self::default() }
    }

    pub(super) const fn stamp(&self) -> Stamp {
        self.stamp
    }

    pub(super) fn is_repeating(&self) -> bool {
        self.is_repeating && self.has_unsent()
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.all.back().is_some_and(|last| last.number > self.sent)
    }

    /// The number with which the next message begins.
    pub(super) fn first_unsent(&self) -> Option<u64> {
        self.all.get(self.sent_count()).map(|proposal| proposal.number)
    }

    fn sent_count(&self) -> usize {
        self.all.partition_point(|proposal| proposal.number <= self.sent)
    }

    pub(super) fn push(&mut self, proposal: PendingProposal) {
        let last = self.all.back().map_or(0, |last| last.number).max(self.sent);
        assert!(proposal.number > last, "invariant 1: no message has skipped a new proposal");
        self.all.push_back(proposal);
    }

    /// Removes an applied proposal, and the earlier ones, which can't be applied after it.
    #[inline]
    pub(super) fn applied(&mut self, number: u64) {
        while self.all.pop_front_if(|first| first.number <= number).is_some() {}
    }

    /// Whether invariant 2 permits proposals in `term`. `applied` is the term of the last applied entry.
    pub(super) fn may_send_in(&self, term: Term, applied: Term) -> bool {
        self.stamp.term == term.get()
            || self.stamp.term < applied.get()
            || !self.all.iter().any(|proposal| proposal.outlives_term)
            || FailoverMutation::RepeatAtOnce.is_on()
    }

    pub(super) fn begin_term(&mut self, term: Term, applied: Term) {
        self.all.retain(|proposal| proposal.outlives_term && !FailoverMutation::RepeatNothing.is_on());
        assert!(
            self.all.is_empty() || self.stamp.term < applied.get() || FailoverMutation::RepeatAtOnce.is_on(),
            "invariants 2 and 3: the earlier attempt can't be committed anymore"
        );

        self.stamp.term = term.get();
        self.go_back_to(0);
    }

    /// Begins a new attempt with the proposals after this number.
    pub(super) fn go_back_to(&mut self, number: u64) {
        self.stamp.attempt += 1;
        self.sent = self.sent.min(number);
        self.is_repeating = self.has_unsent();
    }

    /// The next message, if one is due. A long repetition takes several, and gains on the `new_bytes` that were added since the last
    /// one. Each tick has a message while proposals are pending, so that the leader notices the loss of the last ones.
    pub(super) fn next_message(&mut self, new_bytes: u64, tick: u64) -> Option<PeerMessage> {
        let first = self.sent_count();
        let mut budget = if self.is_repeating { new_bytes + MESSAGE_BYTES_MAX } else { u64::MAX };
        let mut entries = Vec::with_capacity(if self.is_repeating { 0 } else { self.all.len() - first });
        let after = self.sent;

        for PendingProposal { number, kind, data, context, .. } in self.all.range(first..) {
            let (data, context, term) = (data.clone(), context.clone(), self.stamp.term);
            let entry = Entry { entry_type: *kind, index: *number, term, data, context, ..Entry::default() };
            budget = budget.saturating_sub(room_for_entry(&entry));
            entries.push(entry);
            self.sent = *number;
            if budget == 0 {
                break;
            }
        }
        self.is_repeating = self.has_unsent();
        debug_assert_eq!(
            entries.len(),
            self.all.iter().rev().take_while(|it| it.number > after).filter(|it| it.number <= self.sent).count(),
            "invariant 1: the message has no gap"
        );

        let is_new_tick = std::mem::replace(&mut self.sent_at, tick) != tick;
        (!entries.is_empty() || is_new_tick && !self.all.is_empty()).then(|| self.stamp.message(after, entries))
    }
}
