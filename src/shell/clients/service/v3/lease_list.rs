//! `LeaseLeases` and `LeaseTimeToLive`, whose lists are created in parts.

use std::time::Instant;

use ringd_storage::ids::LeaseId;

use super::kv::{KEYS_AT_ONCE, origin};
use super::long_response::PART_BYTES;
use crate::api::v3::lease;
use crate::api::v3::rpc::Method;
use crate::api::v3::status::Status;
use crate::core::input::Input;
use crate::core::outcome::ProposalOutcome;
use crate::core::v3::auth::AccessRequest;
use crate::core::v3::{Body, LeaseView, Rejection, Response};
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next};
use crate::shell::clients::call::failure::failure;
use crate::shell::clients::call::long::{Flow, LongCall, Wakeup};
use crate::shell::clients::call::state::State;
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::service::{etcd, permissions};
use crate::shell::memory::requests::KeptMessage;
use crate::shell::memory::responses::ResponseMemory;
use crate::wire::http2::byte_queue::ByteQueue;

/// `LeaseTimeToLive`.
pub fn time_to_live(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let (lease, wants_keys) = lease::time_to_live(message)?;
    if wants_keys {
        permissions::check(calls, id, AccessRequest::LeaseKeys(lease))?;
    }

    if !(is_current || calls.is_current_alone()) {
        return Ok(Next::AfterRound(None));
    }

    let node = calls.front.member.node.borrow();
    let (found, is_elsewhere) = (node.mvcc().lease(lease), node.mvcc().is_lease_measured_elsewhere(lease));
    drop(node);
    if !is_elsewhere {
        if let Some(list) = send_time_to_live(calls, id, lease, found, wants_keys, out) {
            calls.begin_long_now(id, list, out);
        }
        return Ok(Next::Served);
    }

    if etcd::leases::must_ask(calls.front) {
        etcd::leases::time_to_live(calls, id, lease);
    } else {
        let token = calls.expect_result(id, WritePurpose::Long);
        calls.front.member.input(Input::TimeToLive { token, id: lease });
    }
    calls.begin_long(id, Box::new(AskingLeader { lease, wants_keys }));
    Ok(Next::Served)
}

/// Answers `LeaseTimeToLive`, or returns the state in which the call adds the keys.
fn send_time_to_live(
    calls: &mut Calls,
    id: CallId,
    lease: LeaseId,
    found: Option<LeaseView>,
    wants_keys: bool,
    out: &mut Vec<u8>,
) -> Option<Box<LeaseList>> {
    let origin = origin(calls.front);
    let (revision, mut parts) = (calls.front.member.node.borrow().mvcc().revision(), ByteQueue::default());
    parts.append(|out| lease::push_time_to_live(out, origin, revision, lease, found, []));

    if wants_keys && found.is_some() {
        let (memory, rest) = (calls.reserve_response(parts.len()), LeasesLeft::Keys(lease, Vec::new()));
        return Some(Box::new(LeaseList { parts, memory, rest, is_current: true }));
    }
    calls.respond(id, out, |out| out.extend_from_slice(parts.first()));
    None
}

/// A call of `LeaseTimeToLive` that waits for the remaining time from the leader.
struct AskingLeader {
    lease: LeaseId,
    wants_keys: bool,
}

impl LongCall for AskingLeader {
    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Written(outcome, begun) => match self.result(calls, id, &outcome, begun) {
                Ok(found) => send_time_to_live(calls, id, self.lease, found, self.wants_keys, out)
                    .map_or(Flow::Done, |list| Flow::Yield(list)),
                Err(status) => Flow::Reject(self, status),
            },
            other => Flow::by_default(self, other),
        }
    }
}

impl AskingLeader {
    fn result(
        &self,
        calls: &mut Calls,
        id: CallId,
        outcome: &ProposalOutcome,
        begun: Instant,
    ) -> Result<Option<LeaseView>, Status> {
        if self.wants_keys {
            // The lease may have got further keys.
            permissions::check(calls, id, AccessRequest::LeaseKeys(self.lease))?;
        }
        let found = calls.front.member.node.borrow().mvcc().lease(self.lease);
        match *outcome {
            ProposalOutcome::V3(Ok(Response { body: Body::LeaseRenew { ttl }, .. })) => {
                Ok(found.map(|found| LeaseView { remaining: ttl, ..found }))
            }
            ProposalOutcome::V3(Err(Rejection::LeaseNotFound)) => Ok(None),
            _ => Err(failure(calls.front, outcome, begun)),
        }
    }
}

/// `LeaseLeases`. As in etcd, the response contains the leases that this member knows.
pub fn leases(calls: &mut Calls, id: CallId, is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let origin = origin(calls.front);
    let (revision, mut parts) = (calls.front.member.node.borrow().mvcc().revision(), ByteQueue::default());
    parts.append(|out| lease::push_leases(out, origin, revision, []));

    let (memory, rest) = (calls.reserve_response(parts.len()), LeasesLeft::Leases(LeaseId::LEAST));
    calls.begin_long_now(id, Box::new(LeaseList { parts, memory, rest, is_current }), out);
    Ok(Next::Served)
}

/// A list of leases, or of the keys of a lease, that is being created. Items that are added or removed meanwhile may or
/// may not be listed.
struct LeaseList {
    /// The response up to now.
    parts: ByteQueue,
    memory: ResponseMemory,
    rest: LeasesLeft,
    /// ReadIndex has succeeded, so a rejection is final.
    is_current: bool,
}

/// The start of the next part of a [`LeaseList`].
enum LeasesLeft {
    Leases(LeaseId),
    /// The next key of a lease.
    Keys(LeaseId, Vec<u8>),
}

impl LongCall for LeaseList {
    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Turn => self.step(calls, id, out),
            other => Flow::by_default(self, other),
        }
    }
}

impl LeaseList {
    /// Adds the next leases, or keys of a lease.
    fn step(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        if !self.memory.grow_to(self.parts.len() + PART_BYTES) {
            return Flow::WaitForMemory(self);
        }

        let node = calls.front.member.node.borrow();
        let rest = match &self.rest {
            LeasesLeft::Leases(start) => {
                let mut leases = node.mvcc().leases(*start);
                let next: Vec<LeaseId> = leases.by_ref().take(KEYS_AT_ONCE).collect();
                // As in etcd, clients without access to the keys of all leases get no list.
                let check = |lease| permissions::check(calls, id, AccessRequest::LeaseKeys(lease));
                if let Err(status) = next.iter().copied().try_for_each(check) {
                    return self.deny(calls, id, status);
                }
                self.parts.append(|out| lease::push_more_leases(out, next));
                leases.next().map(LeasesLeft::Leases)
            }
            LeasesLeft::Keys(lease, start) => {
                let mut keys = node.mvcc().lease_keys(*lease, start);
                self.parts.append(|out| lease::push_lease_keys(out, keys.by_ref().take(KEYS_AT_ONCE)));
                keys.next().map(|key| LeasesLeft::Keys(*lease, key.to_vec()))
            }
        };
        drop(node);

        if let Some(rest) = rest {
            self.rest = rest;
            self.memory.resize(self.parts.len());
            return Flow::Yield(self);
        }
        calls.send_parts(id, out, &[], self.parts);
        calls.finish(id, out);
        calls.count_responses();
        Flow::Done
    }

    /// A member that may not know the latest permissions waits for ReadIndex, and serves the request again.
    fn deny(self: Box<Self>, calls: &mut Calls, id: CallId, status: Status) -> Flow {
        if self.is_current || calls.is_current_alone() {
            return Flow::Reject(self, status);
        }
        calls.set_state(id, State::Waiting(Method::LeaseLeases, KeptMessage::empty(&calls.conn.requests)));
        calls.readers.push(id);
        Flow::Done
    }
}
