//! The proposals of this member: those that raft hasn't received yet, and the clients that wait for the results.
//!
//! Invariants:
//! 1. A client is found by the identifier of its proposal and not by the position in the log, because entries may be lost with
//!    a leader, and raft may replace a membership change by an empty entry.
//! 2. Sequence numbers are unique across restarts, unless the clock is set back. They start with the current time in
//!    nanoseconds, and no node makes a billion proposals per second.
//! 3. Each client receives exactly one answer.
//! 4. Below format level 7, only lease renewals are proposed repeatedly, because other writes could take effect twice. From that
//!    level on, all proposals are (`proposals/pending.rs`).
//! 5. No write is sent after the deadline of its client (`proposals/deadlines.rs`).

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ringd_storage::ids::{MemberId, Term, UnixNanos};
use ringd_storage::payload::ProposalId;
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::origin::EtcdVersion;
use ringd_storage::payload::v3::Write;

use self::pending::Pending;
use super::entries::ENTRY_ROOM_BYTES;
use crate::etcd::encode::encode_proposal;
use crate::event::ClientToken;
use crate::v2::growth_max;
use crate::v3;

mod deadlines;
mod pending;
mod repetition;

/// Maximum number of renewals that one turn repeats. No space in the log was reserved for them.
const REPEATED_AT_ONCE: usize = 1000;
/// Size of the allocations that encoded proposals share. Each has room for a few hundred writes.
const ARENA_BYTES: usize = 64 << 10;

#[derive(Debug)]
struct WaitingClient {
    token: ClientToken,
    /// See [`Proposals::bytes`].
    bytes: u32,
    since_tick: u64,
    /// The uptime from which the proposal isn't sent anymore.
    deadline: Duration,
}

impl WaitingClient {
    const fn new(token: ClientToken, bytes: u32, since_tick: u64) -> Self {
        Self { token, bytes, since_tick, deadline: Duration::MAX }
    }
}

/// A proposed lease renewal, which is kept until its result is known, so that it can be proposed again.
#[derive(Debug)]
struct RepeatableRenewal {
    id: ProposalId,
    /// The encoded proposal. A copy, because a reference would keep the whole shared allocation alive.
    data: Box<[u8]>,
    /// The context of the log entry.
    client: Bytes,
    /// The tick and the value of [`Proposals::leader_changes`] at the last attempt.
    proposed_at: (u64, u64),
}

/// The approximate memory of a proposal in progress in addition to its encoded size: the waiting client, raft's entry, and the
/// answer.
pub const PROPOSAL_OVERHEAD_BYTES: usize = 256;

#[derive(Debug)]
pub struct Proposals {
    origin: MemberId,
    /// The first sequence number since the start.
    start_seq: u64,
    /// The sequence number of the first element in `window`.
    first_seq: u64,
    /// The clients by the sequence numbers of their proposals. `None` if no client waits for the proposal.
    window: VecDeque<Option<WaitingClient>>,
    /// Number of clients in `window`.
    outstanding: usize,
    bytes: u64,
    arena: BytesMut,
    scratch: Vec<u8>,
    /// The data and the context of the log entries to propose. They wait while there is no leader.
    queued: Vec<(Bytes, Bytes)>,
    /// The encoded client that the next log entry records as its context.
    client: Bytes,
    /// Size of the existing values that the next proposal copies to new key versions (`ignore_value`).
    copied_bytes: u64,
    queued_bytes: u64,
    queued_from_seq: u64,
    /// See [`Proposals::discount_lost`].
    term_without_repetitions: Option<Term>,
    /// Whether proposals move from `queued` to `pending`.
    is_numbered: bool,
    pending: Pending,
    /// Deadlines that `window` doesn't have yet, each with the tick of its arrival. One search finds all their clients.
    new_deadlines: VecDeque<(ClientToken, Duration, u64)>,
    uptime: Duration,
    /// Lease renewals without numbers, ordered by their last attempt.
    renewals: VecDeque<RepeatableRenewal>,
    /// The leader that receives proposals, and its term.
    leader: Option<(MemberId, Term)>,
    /// Number of changes of `leader`.
    leader_changes: u64,
    /// In a trial: the version of etcd into whose requests the commands are translated.
    etcd_version: Option<EtcdVersion>,
}

impl Proposals {
    /// `start` is the current time, with which the sequence numbers start.
    #[must_use]
    pub fn new(origin: MemberId, start: UnixNanos) -> Self {
        Self {
            origin,
            start_seq: start.get(),
            first_seq: start.get(),
            window: VecDeque::new(),
            outstanding: 0,
            bytes: 0,
            arena: BytesMut::new(),
            scratch: Vec::new(),
            queued: Vec::new(),
            client: Bytes::new(),
            copied_bytes: 0,
            queued_bytes: 0,
            queued_from_seq: start.get(),
            term_without_repetitions: None,
            is_numbered: false,
            pending: Pending::new(start.get()),
            new_deadlines: VecDeque::new(),
            uptime: Duration::ZERO,
            renewals: VecDeque::new(),
            leader: None,
            leader_changes: 0,
            etcd_version: None,
        }
    }

    /// The member that makes these proposals.
    pub const fn origin(&self) -> MemberId {
        self.origin
    }

    /// Whether the proposal `id` comes from this member, and was made since the start of the process.
    #[must_use]
    pub fn is_own(&self, id: ProposalId) -> bool {
        // If the clock was set back, earlier proposals may have higher numbers.
        id.origin == self.origin && (self.start_seq..self.next_seq()).contains(&id.seq)
    }

    /// The sequence number below which no client waits for a proposal.
    pub const fn settled(&self) -> u64 {
        self.first_seq
    }

    /// The sequence number of the next proposal.
    pub fn next_seq(&self) -> u64 {
        // In a replay, `first_seq` can be the ID of any request of etcd.
        self.first_seq.saturating_add(self.window.len() as u64)
    }

    pub(crate) const fn etcd_version(&self) -> Option<EtcdVersion> {
        self.etcd_version
    }

    pub(crate) const fn set_etcd_version(&mut self, version: Option<EtcdVersion>) {
        self.etcd_version = version;
    }

    /// Sets the client that the log entry of the next proposal records.
    #[inline]
    pub fn next_is_from(&mut self, client: Bytes) {
        self.client = client;
    }

    /// Removes the client that [`Self::next_is_from`] has set.
    pub(crate) fn take_client(&mut self) -> Bytes {
        std::mem::take(&mut self.client)
    }

    /// Sets the size of the existing values that the next proposal copies to new key versions (`ignore_value`).
    #[inline]
    pub const fn next_copies(&mut self, bytes: u64) {
        self.copied_bytes = bytes;
    }

    /// Queues a command. `token` is `None` for proposals of the node itself, whose result no client needs.
    pub(crate) fn enqueue(&mut self, token: Option<ClientToken>, command: Command<'_>, at: UnixNanos, tick: u64) {
        let id = ProposalId { origin: self.origin, seq: self.next_seq() };
        let growth = match &command {
            Command::Keys(write) => growth_max(write),
            Command::V3(write) | Command::V3By { write, .. } => v3::growth_max(write),
            _ => 0,
        };
        let growth = growth + std::mem::take(&mut self.copied_bytes);
        let is_renewal = !self.is_numbered && token.is_some() && is_renewal(&command);
        let client = std::mem::take(&mut self.client);
        let renewing_client = is_renewal.then(|| client.clone());
        self.push(&Proposal { id, at, command }, client);
        if let Some(client) = renewing_client {
            let data = self.scratch.as_slice().into();
            self.renewals.push_back(RepeatableRenewal { id, data, client, proposed_at: (tick, self.leader_changes) });
        }

        let bytes = u32::try_from(self.scratch.len() as u64 + PROPOSAL_OVERHEAD_BYTES as u64 + growth);
        let bytes = bytes.unwrap_or(u32::MAX);
        self.window.push_back(token.map(|token| WaitingClient::new(token, bytes, tick)));
        if token.is_some() {
            self.outstanding += 1;
            self.bytes += u64::from(bytes);
        }
        debug_assert_eq!(self.is_awaited(id), token.is_some(), "invariant 1: the identifier finds the client");
    }

    /// Adds an entry to the queue. Its data remains in `scratch`.
    fn push(&mut self, proposal: &Proposal<'_>, client: Bytes) {
        self.scratch.clear();
        match self.etcd_version {
            Some(version) if !matches!(proposal.command, Command::Takeover) => {
                self.scratch = encode_proposal(proposal, &client, version).expect("the node has checked the command");
            }
            _ => proposal.encode_into(&mut self.scratch),
        }

        if self.arena.capacity() < self.scratch.len() {
            self.arena = BytesMut::with_capacity(ARENA_BYTES.max(self.scratch.len()));
        }
        self.arena.extend_from_slice(&self.scratch);
        self.queued_bytes += (self.scratch.len() + client.len()) as u64 + ENTRY_ROOM_BYTES;
        self.queued.push((self.arena.split().freeze(), client));
    }

    /// Queues lease renewals again that may be lost: those that were sent before a change of the leader, and those without a
    /// result after `patience` ticks. Must be called before [`Proposals::take_queued`], with the leader that receives the
    /// proposals.
    pub fn repeat_renewals(&mut self, leader: Option<(MemberId, Term)>, at: UnixNanos, tick: u64, patience: u64) {
        if self.leader != leader {
            self.leader = leader;
            self.leader_changes += 1;
        }

        if leader.is_none() {
            return;
        }

        let now = (tick, self.leader_changes);
        let is_due = |renewal: &mut RepeatableRenewal| {
            renewal.proposed_at.1 != now.1 || renewal.proposed_at.0 + patience <= tick
        };

        for _ in 0..self.renewals.len().min(REPEATED_AT_ONCE) {
            let Some(mut renewal) = self.renewals.pop_front_if(is_due) else { break };
            if !self.is_awaited(renewal.id) {
                continue;
            }
            // Renewals that are still queued were not sent yet.
            if renewal.id.seq < self.queued_from_seq {
                let proposal = Proposal::decode(&renewal.data).expect("this node encoded it");
                debug_assert!(is_renewal(&proposal.command), "invariant 4: only renewals are repeated without numbers");
                self.push(&Proposal { at, ..proposal }, renewal.client.clone());
            }
            renewal.proposed_at = now;
            self.renewals.push_back(renewal);
        }
    }

    /// Creates the identifier of a proposal that bypasses the queue, such as a membership change. The client waits for it.
    ///
    /// # Panics
    /// Other proposals are queued.
    pub fn reserve(&mut self, token: ClientToken, tick: u64) -> ProposalId {
        assert!(self.queued.is_empty(), "other proposals are queued");
        let id = ProposalId { origin: self.origin, seq: self.next_seq() };
        self.outstanding += 1;
        self.window.push_back(Some(WaitingClient::new(token, 0, tick)));
        self.queued_from_seq = self.next_seq();
        debug_assert!(self.is_awaited(id), "invariant 1: the identifier finds the client");
        id
    }

    /// Waits for the result of a single proposal, which any member may have made. Used to replay a log.
    pub fn wait_for(&mut self, id: ProposalId, token: ClientToken) {
        (self.origin, self.first_seq) = (id.origin, id.seq);
        self.window.clear();
        self.window.push_back(Some(WaitingClient::new(token, 0, 0)));
        (self.outstanding, self.bytes) = (1, 0);
    }

    /// Number of queued proposals.
    pub fn queued(&self) -> usize {
        self.queued.len()
    }

    /// Upper bound for the space that the queued proposals need in the log.
    pub fn queued_bytes(&self) -> u64 {
        self.queued_bytes
    }

    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// The data of the queued entries.
    pub fn queued_data(&self) -> impl Iterator<Item = &[u8]> {
        self.queued.iter().map(|(data, _)| &data[..])
    }

    /// Removes all entries from the queue, and returns their data and contexts in order.
    pub fn take_queued(&mut self) -> std::vec::Drain<'_, (Bytes, Bytes)> {
        self.queued_from_seq = self.next_seq();
        self.queued_bytes = 0;
        self.queued.drain(..)
    }

    /// Removes the proposals from `from_seq` on, which raft has rejected. Adds their clients to `rejected`, in order.
    pub fn reject_from(&mut self, from_seq: u64, rejected: &mut Vec<ClientToken>) {
        assert!(!self.is_numbered, "invariant 2: a number that a leader may know isn't given out again");
        while self.next_seq() > from_seq {
            if let Some(Some(waiter)) = self.window.pop_back() {
                self.outstanding -= 1;
                self.bytes -= u64::from(waiter.bytes);
                rejected.push(waiter.token);
            }
        }
        self.queued_from_seq = self.next_seq();
        // Later proposals get the same sequence numbers, so a repeated renewal would be mistaken for one of them.
        self.renewals.retain(|renewal| renewal.id.seq < from_seq);
        rejected.reverse();
    }

    /// The sequence number of the first queued proposal.
    pub fn queued_from(&self) -> u64 {
        self.queued_from_seq
    }

    /// Whether a client of this member waits for a proposal.
    #[must_use]
    pub fn is_awaited(&self, id: ProposalId) -> bool {
        id.origin == self.origin && self.waits_for(id.seq)
    }

    pub(crate) fn waits_for(&self, seq: u64) -> bool {
        self.waiter(seq).is_some()
    }

    /// Whether a proposal counts for [`Self::bytes`].
    pub(crate) fn counts(&self, seq: u64) -> bool {
        self.waiter(seq).is_some_and(|waiter| waiter.bytes > 0)
    }

    fn waiter(&self, seq: u64) -> Option<&WaitingClient> {
        self.window.get(usize::try_from(seq.checked_sub(self.first_seq)?).ok()?)?.as_ref()
    }

    /// Stops counting the sent proposals when a term without repetitions has ended. The client of a lost proposal waits until its
    /// timeout, and near a limit all other writes would wait with it.
    pub(crate) fn discount_lost(&mut self, term_without_repetitions: Option<Term>) {
        if std::mem::replace(&mut self.term_without_repetitions, term_without_repetitions) == term_without_repetitions {
            return;
        }

        let sent = (self.first_seq..self.queued_from_seq).zip(&mut self.window);
        for waiter in sent.filter_map(|(_, waiter)| waiter.as_mut()) {
            self.bytes -= u64::from(std::mem::take(&mut waiter.bytes));
        }
    }

    /// Reports that a proposal was applied. Returns the client that waits for it, if there is one.
    pub fn applied(&mut self, id: ProposalId) -> Option<ClientToken> {
        if self.is_numbered && self.is_own(id) {
            self.pending.applied(self.number_of(id.seq));
        }
        if id.origin == self.origin { self.take_waiter(id.seq).map(|waiter| waiter.token) } else { None }
    }

    #[inline]
    fn take_waiter(&mut self, seq: u64) -> Option<WaitingClient> {
        let offset = usize::try_from(seq.checked_sub(self.first_seq)?).ok()?;
        let waiter = self.window.get_mut(offset)?.take();
        if let Some(waiter) = &waiter {
            self.outstanding -= 1;
            self.bytes -= u64::from(waiter.bytes);
        }

        self.trim();
        waiter
    }

    /// The waiting clients with their sequence numbers, in order.
    fn waiters(&self) -> impl Iterator<Item = (u64, &WaitingClient)> {
        (self.first_seq..).zip(&self.window).filter_map(|(seq, waiter)| Some((seq, waiter.as_ref()?)))
    }

    /// Stops waiting for proposals from before `tick`, and adds their clients to `expired`. Their proposals aren't sent anymore,
    /// because the clients may have repeated them at other members.
    pub fn expire(&mut self, tick: u64, expired: &mut Vec<ClientToken>) {
        let seqs = self.waiters().take_while(|(_, waiter)| waiter.since_tick < tick).map(|(seq, _)| seq).collect();
        expired.append(&mut self.give_up(&seqs));
        while self.new_deadlines.pop_front_if(|(.., since)| *since < tick).is_some() {}
        self.trim();
    }

    /// Removes the proposals with these sequence numbers, and returns their clients.
    fn give_up(&mut self, seqs: &BTreeSet<u64>) -> Vec<ClientToken> {
        if seqs.is_empty() {
            return Vec::new();
        }

        let is_listed = |data: &[u8]| Proposal::decode_head(data).is_ok_and(|(id, _)| seqs.contains(&id.seq));
        for (data, client) in self.queued.extract_if(.., |(data, _)| is_listed(data)) {
            self.queued_bytes -= (data.len() + client.len()) as u64 + ENTRY_ROOM_BYTES;
        }

        let mut pending = std::mem::take(&mut self.pending.all);
        pending.retain(|proposal| !seqs.contains(&self.seq_of(proposal.number)));
        self.pending.all = pending;

        seqs.iter().filter_map(|seq| self.take_waiter(*seq)).map(|waiter| waiter.token).collect()
    }

    /// Removes elements without a client from the start of the window.
    fn trim(&mut self) {
        while matches!(self.window.front(), Some(None)) && self.first_seq < self.queued_from_seq {
            self.window.pop_front();
            self.first_seq += 1;
        }
        debug_assert!(
            self.outstanding <= self.window.len() && (self.outstanding > 0 || self.bytes == 0),
            "invariant 3: a client leaves the window only for its answer"
        );
    }

    /// Number of waiting clients.
    pub fn outstanding(&self) -> usize {
        self.outstanding
    }

    /// The size of the proposals for which clients wait, including those already sent to the leader. Proposals from
    /// [`Proposals::reserve`] count as zero, as do those that may be lost. Each other one counts with [`PROPOSAL_OVERHEAD_BYTES`] and with its possible
    /// growth of the state ([`growth_max`]).
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

const fn is_renewal(command: &Command<'_>) -> bool {
    matches!(command, Command::V3(Write::LeaseRenew { .. }) | Command::V3By { write: Write::LeaseRenew { .. }, .. })
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::LeaseId;

    use super::*;

    fn token(seq: u32) -> ClientToken {
        ClientToken { slot: 0, generation: 0, seq }
    }

    fn filled(count: u32) -> Proposals {
        let mut proposals = Proposals::new(MemberId::new(1), UnixNanos::new(1000));
        for seq in 0..count {
            proposals.enqueue(Some(token(seq)), Command::Expire { limit: 1 }, UnixNanos::ZERO, u64::from(seq));
        }
        proposals
    }

    fn id(seq: u64) -> ProposalId {
        ProposalId { origin: MemberId::new(1), seq: 1000 + seq }
    }

    #[test]
    fn clients_are_found_by_the_proposal_once_and_in_any_order() {
        let mut proposals = filled(3);
        assert_eq!(proposals.take_queued().count(), 3);
        assert_eq!(proposals.applied(id(1)), Some(token(1)));
        assert_eq!(proposals.applied(id(1)), None);
        assert_eq!(proposals.applied(id(0)), Some(token(0)));
        assert_eq!(proposals.applied(id(2)), Some(token(2)));
        assert_eq!((proposals.outstanding(), proposals.bytes()), (0, 0));
        assert_eq!(proposals.applied(id(3)), None);
        assert_eq!(proposals.applied(ProposalId { origin: MemberId::new(2), seq: 1000 }), None);
    }

    #[test]
    fn rejecting_queued_proposals_does_not_affect_earlier_ones() {
        let mut proposals = filled(2);
        proposals.take_queued();
        let (from, bytes) = (proposals.queued_from(), proposals.bytes());
        assert!(bytes > 2 * PROPOSAL_OVERHEAD_BYTES as u64);
        proposals.enqueue(Some(token(7)), Command::Expire { limit: 1 }, UnixNanos::ZERO, 0);
        proposals.enqueue(None, Command::Expire { limit: 1 }, UnixNanos::ZERO, 0);
        proposals.take_queued();
        let mut rejected = Vec::new();
        proposals.reject_from(from, &mut rejected);
        assert_eq!(rejected, [token(7)]);
        assert_eq!((proposals.outstanding(), proposals.bytes()), (2, bytes));
    }

    #[test]
    fn an_expired_proposal_has_no_client_when_it_is_applied() {
        let mut proposals = filled(3);
        proposals.take_queued();
        let mut expired = Vec::new();
        let bytes = proposals.bytes();
        proposals.expire(2, &mut expired);
        assert_eq!(expired, [token(0), token(1)]);
        assert_eq!(proposals.bytes(), bytes / 3);
        assert_eq!(proposals.applied(id(0)), None);
        assert_eq!(proposals.applied(id(2)), Some(token(2)));
    }

    #[test]
    fn an_expired_proposal_that_is_still_queued_is_never_sent() {
        let mut proposals = filled(3);
        proposals.enqueue(None, Command::Expire { limit: 1 }, UnixNanos::ZERO, 0);
        proposals.expire(2, &mut Vec::new());
        let left: Vec<ProposalId> = proposals.queued_data().map(|data| Proposal::decode(data).unwrap().id).collect();
        assert_eq!(left, [id(2), id(3)]);
        let bytes = proposals.queued_bytes();
        assert!(bytes > 0 && bytes == filled(2).queued_bytes());
    }

    #[test]
    fn a_rejected_renewal_is_not_repeated() {
        let mut proposals = filled(0);
        let renew = || Command::V3(Write::LeaseRenew { id: LeaseId::new(7) });
        proposals.enqueue(Some(token(0)), renew(), UnixNanos::ZERO, 0);
        let from = proposals.queued_from();
        proposals.take_queued();
        proposals.reject_from(from, &mut Vec::new());
        proposals.enqueue(Some(token(1)), Command::Expire { limit: 1 }, UnixNanos::ZERO, 0);
        proposals.take_queued();
        proposals.repeat_renewals(Some((MemberId::new(2), Term::new(1))), UnixNanos::ZERO, 100, 1);
        assert!(!proposals.has_queued(), "another proposal has the number of the renewal");
    }

    #[test]
    fn a_separate_proposal_is_not_rejected_with_queued_ones() {
        let mut proposals = filled(1);
        proposals.take_queued();
        let reserved = proposals.reserve(token(5), 1);
        assert_eq!(reserved, id(1));
        let from = proposals.queued_from();
        proposals.enqueue(Some(token(6)), Command::Expire { limit: 1 }, UnixNanos::ZERO, 1);
        proposals.take_queued();
        let mut rejected = Vec::new();
        proposals.reject_from(from, &mut rejected);
        assert_eq!(rejected, [token(6)]);
        assert_eq!(proposals.applied(reserved), Some(token(5)));
        assert_eq!(proposals.outstanding(), 1);
    }

    #[test]
    fn proposals_from_before_a_restart_are_not_own_ones_even_if_the_clock_was_set_back() {
        let mut proposals = filled(2);
        assert!(proposals.is_own(id(1)));
        let later = ProposalId { origin: MemberId::new(1), seq: 5_000_000 };
        assert!(!proposals.is_own(later), "made before a restart, when the clock was ahead");
        proposals.take_queued();
        assert!(proposals.is_own(id(0)));
    }

    #[test]
    fn encoded_proposals_decode() {
        let mut proposals = filled(1);
        let (data, context) = proposals.take_queued().next().unwrap();
        assert_eq!((Proposal::decode(&data).unwrap().id, context.len()), (id(0), 0));
    }

    #[test]
    fn only_renewals_without_a_result_are_repeated() {
        const PATIENCE: u64 = 20;
        let leader = |id, term| Some((MemberId::new(id), Term::new(term)));
        let repeat = |proposals: &mut Proposals, leader, tick| {
            proposals.repeat_renewals(leader, UnixNanos::new(tick), tick, PATIENCE);
            let queued: Vec<(Bytes, Bytes)> = proposals.take_queued().collect();
            queued
                .iter()
                .map(|(data, _)| Proposal::decode(data).unwrap())
                .map(|p| (p.id, p.at.get()))
                .collect::<Vec<_>>()
        };
        // Proposal 0 is another write; 1 and 2 are renewals.
        let mut proposals = filled(1);
        for seq in 1..3 {
            let renew = Command::V3(Write::LeaseRenew { id: LeaseId::new(7) });
            proposals.enqueue(Some(token(seq)), renew, UnixNanos::ZERO, 0);
        }
        assert_eq!(repeat(&mut proposals, leader(2, 1), 1).len(), 3, "each is sent once");
        assert_eq!(repeat(&mut proposals, leader(2, 1), PATIENCE), []);
        assert_eq!(proposals.applied(id(1)), Some(token(1)));
        assert_eq!(repeat(&mut proposals, leader(2, 1), PATIENCE + 1), [(id(2), PATIENCE + 1)], "no result in time");
        assert_eq!(repeat(&mut proposals, leader(3, 2), PATIENCE + 2), [(id(2), PATIENCE + 2)], "another leader");
        assert_eq!(repeat(&mut proposals, None, PATIENCE + 3), []);
        assert_eq!(
            repeat(&mut proposals, leader(3, 2), PATIENCE + 4),
            [(id(2), PATIENCE + 4)],
            "the same leader is back"
        );
        assert_eq!(proposals.applied(id(2)), Some(token(2)));
        assert_eq!(proposals.applied(id(2)), None, "repetitions have no client");
        assert_eq!(repeat(&mut proposals, leader(1, 3), PATIENCE + 5), []);
        assert!(proposals.renewals.is_empty());
        assert_eq!(proposals.outstanding(), 1);
    }

    #[test]
    fn the_client_is_recorded_for_one_proposal_only() {
        let mut proposals = filled(0);
        proposals.next_is_from(Bytes::from_static(b"me"));
        (0..2).for_each(|_| proposals.enqueue(None, Command::Expire { limit: 1 }, UnixNanos::ZERO, 0));
        let contexts: Vec<Bytes> = proposals.take_queued().map(|(_, context)| context).collect();
        assert_eq!(contexts, [&b"me"[..], b""]);
    }
}
