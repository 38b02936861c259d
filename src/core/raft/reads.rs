//! Linearizable reads with ReadIndex. In each round, the leader confirms its leadership with a quorum, and reports its commit
//! index. Reads that wait at the start of a round share the round.
//!
//! Invariants:
//! 1. A read only takes part in a round that starts after its arrival (raft paper, section 8).
//! 2. At most one round is in progress. A round may be lost unnoticed, and is therefore repeated after
//!    [`RETRY_TICKS`]. The response to any attempt counts, so a slow round completes, too. Each attempt has its own context, because
//!    raft would take old confirmations for new ones.
//! 3. Each read leaves exactly once, either ready or failed.

use std::collections::VecDeque;

use ringd_storage::ids::{MemberId, RaftIndex, UnixNanos};

use crate::event::ClientToken;

/// Number of ticks after which a round without a response is repeated.
const RETRY_TICKS: u64 = 5;
/// The length of the member's ID and the number of an attempt, with which each context begins.
pub(crate) const ROUND_ID_BYTES: usize = 16;
/// Maximum number of queries about leases that follow (`node/renewals.rs`). The leader answers them in a few milliseconds.
pub(crate) const ROUND_QUERIES_MAX: usize = 4096;

#[derive(Debug)]
struct Round<T> {
    /// The number of the first attempt.
    first_id: u64,
    /// The tick of the last attempt.
    started_at: u64,
    reads: Vec<(T, u64)>,
}

/// The waiting reads of a node, or its waiting queries about leases, which also need a confirmed leader.
#[derive(Debug)]
pub struct Reads<T = ClientToken> {
    /// Part of each round's context, by which the leader distinguishes the rounds of all members.
    member: MemberId,
    next_id: u64,
    /// Reads that are not part of a round yet, with the ticks of their arrival.
    waiting: Vec<(T, u64)>,
    round: Option<Round<T>>,
    /// Reads of completed rounds, which wait until the index is applied.
    confirmed: VecDeque<(RaftIndex, Vec<(T, u64)>)>,
}

impl<T> Reads<T> {
    /// `start` is the current time, with which the numbers of the rounds start. Late responses to rounds from before a restart
    /// therefore have no effect.
    #[must_use]
    pub fn new(member: MemberId, start: UnixNanos) -> Self {
        let (waiting, round, confirmed) = (Vec::new(), None, VecDeque::new());
        Self { member, next_id: start.get(), waiting, round, confirmed }
    }

    /// Adds a read that arrived in this tick. The next round confirms it.
    pub fn push(&mut self, token: T, tick: u64) {
        self.waiting.push((token, tick));
    }

    /// Number of reads that are not part of a round yet.
    pub const fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The tick at which the oldest unanswered read has arrived.
    pub(crate) fn oldest(&self) -> Option<u64> {
        let confirmed = self.confirmed.iter().flat_map(|(_, reads)| reads);
        let in_round = self.round.iter().flat_map(|round| &round.reads);
        confirmed.chain(in_round).chain(&self.waiting).next().map(|(_, tick)| *tick)
    }

    /// Whether reads are waiting and no round is in progress.
    pub fn wait_for_a_round(&self) -> bool {
        self.round.is_none() && !self.waiting.is_empty()
    }

    /// Starts or repeats a round if one is due, and returns its context.
    pub fn begin_round(&mut self, tick: u64) -> Option<Vec<u8>> {
        self.begin_round_of(usize::MAX, tick)
    }

    /// Like [`Self::begin_round`], for at most `limit` reads.
    pub(crate) fn begin_round_of(&mut self, limit: usize, tick: u64) -> Option<Vec<u8>> {
        match &mut self.round {
            Some(round) if tick.saturating_sub(round.started_at) < RETRY_TICKS => return None,
            Some(round) => round.started_at = tick,
            None if self.waiting.is_empty() => return None,
            None => {
                let later = self.waiting.split_off(limit.min(self.waiting.len()));
                let reads = std::mem::replace(&mut self.waiting, later);
                self.round = Some(Round { first_id: self.next_id + 1, started_at: tick, reads });
            }
        }

        self.next_id += 1;
        Some([self.member.get().to_le_bytes(), self.next_id.to_le_bytes()].concat())
    }

    /// Gives up the round in progress, which is probably lost. Its reads take part in the next one.
    pub(crate) fn cancel_round(&mut self) {
        if let Some(round) = self.round.take() {
            self.waiting.splice(..0, round.reads);
        }
    }

    /// Reports that a round is complete. Its reads are ready when `index` is applied.
    pub fn confirmed(&mut self, context: &[u8], index: RaftIndex) {
        if let Some(round) = self.end_round(context) {
            self.confirmed.push_back((index, round.reads));
        }
    }

    /// The reads of the round in progress, oldest first.
    pub(crate) fn in_round(&self) -> impl Iterator<Item = &T> {
        self.round.iter().flat_map(|round| &round.reads).map(|(read, _)| read)
    }

    /// The reads that wait for a later round, newest first.
    pub(crate) fn after_round(&self) -> impl Iterator<Item = &T> {
        self.waiting.iter().rev().map(|(read, _)| read)
    }

    /// Like [`Self::confirmed`], for reads that wait for no entry. Returns them if the context is that of their round.
    pub(crate) fn take_round(&mut self, context: &[u8]) -> Vec<T> {
        self.end_round(context).into_iter().flat_map(|round| round.reads).map(|(read, _)| read).collect()
    }

    fn end_round(&mut self, context: &[u8]) -> Option<Round<T>> {
        let (member, id) = context.split_first_chunk::<8>()?;
        let id = u64::from_le_bytes(id.try_into().ok()?);
        let is_own = u64::from_le_bytes(*member) == self.member.get();
        self.round.take_if(|round| is_own && (round.first_id..=self.next_id).contains(&id))
    }

    /// Reports that `index` is applied. Moves the reads that are ready now to `ready`.
    pub fn applied(&mut self, index: RaftIndex, ready: &mut Vec<T>) {
        while self.confirmed.front().is_some_and(|(needs, _)| *needs <= index) {
            let (_, reads) = self.confirmed.pop_front().expect("the queue has an element");
            ready.extend(reads.into_iter().map(|(token, _)| token));
        }
    }

    /// Moves the reads that have arrived before `tick` to `failed`.
    pub fn expire(&mut self, tick: u64, failed: &mut Vec<T>) {
        let mut remove_late = |reads: &mut Vec<(T, u64)>| {
            failed.extend(reads.extract_if(.., |(_, arrived)| *arrived < tick).map(|(token, _)| token));
        };
        remove_late(&mut self.waiting);
        if let Some(round) = &mut self.round {
            remove_late(&mut round.reads);
            if round.reads.is_empty() {
                self.round = None;
            }
        }
        for (_, reads) in &mut self.confirmed {
            remove_late(reads);
        }
        self.confirmed.retain(|(_, reads)| !reads.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads() -> Reads {
        Reads::new(MemberId::default(), UnixNanos::ZERO)
    }

    fn token(seq: u32) -> ClientToken {
        ClientToken { slot: 0, generation: 0, seq }
    }

    #[test]
    fn a_read_never_joins_a_round_that_started_before_its_arrival() {
        let mut reads = reads();
        reads.push(token(1), 0);
        let first = reads.begin_round(0).unwrap();
        reads.push(token(2), 0);
        assert!(reads.begin_round(0).is_none(), "one round at a time");
        reads.confirmed(&first, RaftIndex::new(5));
        let mut ready = Vec::new();
        reads.applied(RaftIndex::new(4), &mut ready);
        assert!(ready.is_empty(), "not applied yet");
        reads.applied(RaftIndex::new(5), &mut ready);
        assert_eq!(ready, [token(1)]);
        let second = reads.begin_round(0).unwrap();
        reads.confirmed(&second, RaftIndex::new(5));
        reads.applied(RaftIndex::new(5), &mut ready);
        assert_eq!(ready, [token(1), token(2)]);
    }

    #[test]
    fn a_late_response_confirms_only_the_reads_from_before_the_first_attempt() {
        let mut reads = reads();
        reads.push(token(1), 0);
        let late = reads.begin_round(0).unwrap();
        reads.push(token(2), 0);
        let [again, last] = [1, 2].map(|attempt| reads.begin_round(attempt * RETRY_TICKS).unwrap());
        assert_ne!(late, again);

        let mut ready = Vec::new();
        for context in [late, again, last] {
            reads.confirmed(&context, RaftIndex::new(1));
            reads.applied(RaftIndex::new(9), &mut ready);
            assert_eq!(ready, [token(1)]);
            reads.begin_round(2 * RETRY_TICKS);
        }
    }

    #[test]
    fn a_read_of_a_completed_round_fails_once_if_the_index_is_not_applied() {
        let mut reads = reads();
        reads.push(token(1), 3);
        let round = reads.begin_round(3).unwrap();
        reads.confirmed(&round, RaftIndex::new(5));
        let (mut failed, mut ready) = (Vec::new(), Vec::new());
        reads.expire(4, &mut failed);
        assert_eq!(failed, [token(1)]);
        reads.expire(5, &mut failed);
        reads.applied(RaftIndex::new(5), &mut ready);
        assert_eq!((failed.len(), ready.len()), (1, 0));
    }

    #[test]
    fn a_read_without_a_quorum_fails_once() {
        let mut reads = reads();
        reads.push(token(1), 3);
        reads.begin_round(3);
        reads.push(token(2), 8);
        let mut failed = Vec::new();
        reads.expire(4, &mut failed);
        assert_eq!(failed, [token(1)]);
        reads.expire(9, &mut failed);
        reads.expire(99, &mut failed);
        assert_eq!(failed, [token(1), token(2)]);
    }
}
