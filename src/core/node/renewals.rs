//! Renewals of leases without entries. Only the leader measures an open lease (`v3/lease.rs`), so each member sends it *queries*.
//!
//! The queries of a member share a ReadIndex round, and are part of its context. The leader replaces them by its answers before it
//! passes the round to raft, which returns the context when a quorum has confirmed the leader. No step waits for a disk.
//!
//! Invariants:
//! 1. A client gets an answer only if a quorum has confirmed the leader after the renewal. A later leader starts every open lease
//!    again, so a leader that was paused can't promise time that its successor doesn't give.
//! 2. The leader decides nothing about a lease that a committed entry grants or revokes, until that entry is applied.
//! 3. A renewal that the leader doesn't decide becomes a proposal. So do all renewals if the leader is below format level 8.

use bytes::Bytes;
use ringd_storage::ids::{AuthRevision, LeaseId};
use ringd_storage::payload::command::Command;
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::By;
use ringd_storage::payload::{FormatLevel, codec};
use serde::{Deserialize, Serialize};

use super::Node;
use crate::effects::Effects;
use crate::event::ClientToken;
use crate::outcome::{ProposalFailure, ProposalOutcome, ProposalResponse};
use crate::raft::message::{MessageType, PeerMessage};
use crate::raft::reads::{ROUND_ID_BYTES, ROUND_QUERIES_MAX};
use crate::v3::auth::AccessRequest;
use crate::v3::{Body, LeaseRenewal, Rejection, Response};

/// Maximum number of renewals that wait for a round. They count in the memory of their connections, but outlast closed ones.
const WAITING_MAX: usize = 1 << 19;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Query {
    Renew(LeaseId),
    TimeToLive(LeaseId),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Answer {
    /// The lease lasts for this number of seconds.
    Remaining(u64),
    NotFound,
    Undecided,
}

/// What follows the ID of a round in its context. A leader that doesn't know queries would return them unchanged.
#[derive(Serialize, Deserialize)]
enum Batch {
    Queries(Vec<Query>),
    Answers(Vec<Answer>),
}

/// A client's query that waits for the leader.
#[derive(Debug)]
pub(super) struct WaitingQuery {
    pub(super) token: ClientToken,
    query: Query,
    /// The user and the auth revision, if auth is enabled.
    by: Option<(Box<str>, AuthRevision)>,
    /// The context of the entry, if the renewal needs one.
    client: Bytes,
}

impl Node {
    /// Takes a command if it is a renewal that the leader may make in memory.
    pub(super) fn takes_renewal(&mut self, token: ClientToken, command: &Command<'_>) -> bool {
        let (id, by) = match *command {
            Command::V3(Write::LeaseRenew { id }) => (id, None),
            Command::V3By { by, write: Write::LeaseRenew { id } } => (id, Some(by)),
            _ => return false,
        };

        // This member may not know the latest permissions, so only an entry rejects a renewal.
        let is_permitted = self.mvcc().authorize(by, AccessRequest::StrictWrite(&Write::LeaseRenew { id })).is_ok();
        let takes = is_permitted && (self.is_leader() || !self.is_in_trial());
        if takes && self.lease_queries.waiting() >= WAITING_MAX {
            self.reject(token, ProposalFailure::NotProposed);
        } else if takes {
            let (by, client) =
                (by.map(|by| (by.user.into(), by.revision)), self.shared.machine.proposals.take_client());
            self.lease_queries.push(WaitingQuery { token, query: Query::Renew(id), by, client }, self.shared.tick);
        }
        takes
    }

    pub(super) fn ask_time_to_live(&mut self, token: ClientToken, id: LeaseId) {
        let waiting = WaitingQuery { token, query: Query::TimeToLive(id), by: None, client: Bytes::new() };
        self.lease_queries.push(waiting, self.shared.tick);
    }

    /// Whether a round of queries can start. A leader drops rounds until it has applied an entry of its term. A follower doesn't
    /// wait until it has applied that entry itself, because its disk may hang.
    pub(super) fn may_query(&self) -> bool {
        let replica = &self.shared.replica;
        if self.is_leader() {
            self.shared.has_applied_in_term()
        } else {
            self.has_leader() && replica.term_of(replica.committed()) == replica.term()
        }
    }

    /// Starts or repeats a round if one is due.
    pub(super) fn send_lease_queries(&mut self, effects: &mut Effects) {
        if !self.may_query() {
            return;
        }
        let Some(mut context) = self.lease_queries.begin_round_of(ROUND_QUERIES_MAX, self.shared.tick) else { return };

        // Later renewals must reach the leader in time even if its answers are slow. They get their own answers in the next round.
        let later = self.lease_queries.after_round().take(ROUND_QUERIES_MAX - self.lease_queries.in_round().count());
        let queries: Vec<Query> = later.chain(self.lease_queries.in_round()).map(|waiting| waiting.query).collect();

        let batch = if self.is_leader() {
            Batch::Answers(self.answer(&queries))
        } else if !self.is_in_trial() && self.shared.member_reads(self.leader(), FormatLevel::LEVEL_8) {
            Batch::Queries(queries)
        } else {
            return self.end_round(&context, &vec![Answer::Undecided; queries.len()], effects);
        };
        codec::encode_into(&batch, &mut context);
        self.shared.replica.read_index(context);
    }

    /// Replaces the queries in a message by the answers. Returns false if the message has queries that this member can't answer.
    pub(super) fn answer_lease_queries(&mut self, message: &mut PeerMessage) -> bool {
        let (MessageType::MsgReadIndex, [entry]) = (message.get_msg_type(), message.entries.as_mut_slice()) else {
            return true;
        };
        let Some((round, Batch::Queries(queries))) = split(&entry.data) else { return true };

        let is_valid = queries.len() <= ROUND_QUERIES_MAX && self.shared.replica.knows(message.from);
        if !(is_valid && self.is_leader() && self.may_query()) {
            return false;
        }

        let mut context = round.to_vec();
        codec::encode_into(&Batch::Answers(self.answer(&queries)), &mut context);
        entry.data = context.into();
        true
    }

    /// Renews the leases at once. A renewal that is never confirmed only lets its lease last longer.
    fn answer(&mut self, queries: &[Query]) -> Vec<Answer> {
        self.leases.note_unapplied(&mut self.shared);

        let answer = |query: &Query| match *query {
            Query::Renew(id) | Query::TimeToLive(id) if self.leases.may_be_outdated(&self.shared, id) => {
                Answer::Undecided
            }
            Query::Renew(id) => match self.shared.machine.mvcc.renew_lease(id) {
                LeaseRenewal::Renewed { ttl } => Answer::Remaining(ttl),
                LeaseRenewal::NotFound => Answer::NotFound,
                LeaseRenewal::Propose => Answer::Undecided,
            },
            Query::TimeToLive(id) => {
                self.shared.machine.mvcc.lease(id).map_or(Answer::NotFound, |lease| Answer::Remaining(lease.remaining))
            }
        };
        queries.iter().map(answer).collect()
    }

    /// Reports that a quorum has confirmed the leader for the ReadIndex round with this context.
    pub(super) fn lease_queries_confirmed(&mut self, context: &[u8], effects: &mut Effects) {
        if let Some((round, Batch::Answers(answers))) = split(context) {
            self.end_round(round, &answers, effects);
        }
    }

    fn end_round(&mut self, round: &[u8], answers: &[Answer], effects: &mut Effects) {
        // The first answers are those for later queries, and for queries that have timed out since the attempt.
        let Some(skipped) = answers.len().checked_sub(self.lease_queries.in_round().count()) else { return };

        for (waiting, answer) in self.lease_queries.take_round(round).into_iter().zip(&answers[skipped..]) {
            let ttl = match (*answer, waiting.query) {
                (Answer::Remaining(ttl), _) => Some(ttl),
                (Answer::NotFound, _) => None,
                (Answer::Undecided, Query::TimeToLive(id)) => self.mvcc().lease(id).map(|lease| lease.remaining),
                (Answer::Undecided, Query::Renew(id)) => {
                    self.propose_renewal(waiting, id);
                    continue;
                }
            };

            let response = ttl.map(|ttl| Response { revision: self.mvcc().revision(), body: Body::LeaseRenew { ttl } });
            let outcome = ProposalOutcome::V3(response.ok_or(Rejection::LeaseNotFound));
            effects.answers.push(ProposalResponse { token: waiting.token, outcome });
        }
        effects.answers.append(&mut self.early_effects.answers);
    }

    fn propose_renewal(&mut self, WaitingQuery { token, by, client, .. }: WaitingQuery, id: LeaseId) {
        let write = Write::LeaseRenew { id };
        let command = match &by {
            Some((user, revision)) => Command::V3By { by: By { user, revision: *revision }, write },
            None => Command::V3(write),
        };
        self.shared.machine.proposals.next_is_from(client);
        self.propose_entry(token, command);
    }
}

/// The ID of a round and its batch. `None` for a round of reads.
fn split(context: &[u8]) -> Option<(&[u8], Batch)> {
    let (round, batch) = context.split_at_checked(ROUND_ID_BYTES).filter(|(_, batch)| !batch.is_empty())?;
    Some((round, codec::decode(batch).ok()?))
}
