//! The Lease service. A lease can be renewed through any member.

use std::time::Instant;

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::Write;

use super::kv::{KEYS_AT_ONCE, failure, origin, propose};
use crate::api::v3::lease;
use crate::api::v3::method::Method;
use crate::api::v3::status::{self, Status};
use crate::core::event::ProposalOutcome;
use crate::core::v3::auth::AccessRequest;
use crate::core::v3::{Body, LeaseRenewal, Rejection};
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next, in_name_of};
use crate::shell::clients::call::state::{LeaseList, LeasesLeft, Renewals, State};
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::service::permissions;
use crate::shell::host::random::random_u64;
use crate::wire::http2::byte_queue::ByteQueue;

/// Maximum number of renewals without a result on a stream.
const RENEWALS_MAX: usize = 1000;

/// A random ID for a new lease.
pub fn new_lease_id() -> Result<LeaseId, Status> {
    let random = random_u64().map_err(|error| Status::new(status::Code::Internal, error.to_string()))?;
    Ok(LeaseId::new((random >> 1 | 1).cast_signed()))
}

/// `LeaseGrant` and `LeaseRevoke`.
pub fn write(calls: &mut Calls, id: CallId, method: Method, message: &[u8]) -> CallResult {
    let write = if method == Method::LeaseGrant {
        // As in etcd, a lease lasts at least one and a half election timeouts.
        let election = calls.front.member.leadership.election_timeout;
        let ttl_min = (election * 3 / 2).as_millis().div_ceil(1000) as u64;
        lease::grant(message, ttl_min, new_lease_id()?)
    } else {
        lease::revoke(message)
    };
    propose(calls, id, WritePurpose::Call, write?, message.len())
}

/// `LeaseTimeToLive`.
pub fn time_to_live(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let (lease, wants_keys) = lease::time_to_live(message)?;
    if wants_keys {
        permissions::check(calls, id, AccessRequest::LeaseKeys(lease))?;
    }
    let origin = origin(calls.front);
    let node = calls.front.member.node.borrow();
    if !(is_current || node.is_current_alone()) {
        return Ok(Next::AfterRound(None));
    }
    let mvcc = node.mvcc();
    let (found, mut parts) = (mvcc.lease(lease), ByteQueue::default());
    parts.append(|out| lease::push_time_to_live(out, origin, mvcc.revision(), lease, found, []));
    drop(node);
    if wants_keys && found.is_some() {
        let rest = LeasesLeft::Keys(lease, Vec::new());
        begin_list(calls, id, LeaseList { parts, rest, is_current: true }, out);
    } else {
        calls.respond(id, out, |out| out.extend_from_slice(parts.first()));
    }
    Ok(Next::Served)
}

/// `LeaseLeases`. As in etcd, the response contains the leases that this member knows.
pub fn leases(calls: &mut Calls, id: CallId, is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let origin = origin(calls.front);
    let (revision, mut parts) = (calls.front.member.node.borrow().mvcc().revision(), ByteQueue::default());
    parts.append(|out| lease::push_leases(out, origin, revision, []));
    begin_list(calls, id, LeaseList { parts, rest: LeasesLeft::Leases(LeaseId::LEAST), is_current }, out);
    Ok(Next::Served)
}

fn begin_list(calls: &mut Calls, id: CallId, list: LeaseList, out: &mut Vec<u8>) {
    calls.hold_response(0, list.parts.len());
    calls.set_state(id, State::ListingLeases(Box::new(list)));
    continue_list(calls, id, out);
}

/// Adds the next leases, or keys of a lease, to a list.
pub fn continue_list(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let Some(State::ListingLeases(list)) = calls.take_state(id) else { return };
    let LeaseList { mut parts, rest, is_current } = *list;
    let (front, before) = (calls.front, parts.len());
    let node = front.member.node.borrow();
    let rest = match rest {
        LeasesLeft::Leases(start) => {
            let mut leases = node.mvcc().leases(start);
            let next: Vec<LeaseId> = leases.by_ref().take(KEYS_AT_ONCE).collect();
            // As in etcd, clients without access to the keys of all leases get no list.
            let check = |lease| permissions::check(calls, id, AccessRequest::LeaseKeys(lease));
            if let Err(status) = next.iter().copied().try_for_each(check) {
                calls.hold_response(before, 0);
                return reject_list(calls, id, is_current, &status, out);
            }
            parts.append(|out| lease::push_more_leases(out, next));
            leases.next().map(LeasesLeft::Leases)
        }
        LeasesLeft::Keys(lease, start) => {
            let mut keys = node.mvcc().lease_keys(lease, &start);
            parts.append(|out| lease::push_lease_keys(out, keys.by_ref().take(KEYS_AT_ONCE)));
            keys.next().map(|key| LeasesLeft::Keys(lease, key.to_vec()))
        }
    };
    drop(node);
    if let Some(rest) = rest {
        calls.hold_response(before, parts.len());
        calls.set_state(id, State::ListingLeases(Box::new(LeaseList { parts, rest, is_current })));
        return calls.gathering.push_back(id);
    }
    calls.hold_response(before, 0);
    calls.send_parts(id, out, &[], parts);
    calls.finish(id, out);
}

/// Rejects a list of leases. A member that may not know the latest permissions waits for ReadIndex first.
fn reject_list(calls: &mut Calls, id: CallId, is_current: bool, status: &Status, out: &mut Vec<u8>) {
    if is_current || calls.is_current_alone() {
        return calls.reject(id, status, out);
    }
    calls.set_state(id, State::Waiting(Method::LeaseLeases, Box::default()));
    calls.readers.push(id);
}

/// Processes a message on a stream of `LeaseKeepAlive`.
pub fn keep_alive(calls: &mut Calls, id: CallId, message: &[u8], out: &mut Vec<u8>) {
    let lease = match lease::keep_alive(message) {
        Ok(lease) => lease,
        Err(status) => return calls.reject(id, &status, out),
    };
    match check_renewal(calls, id, lease) {
        Ok(()) => renew(calls, id, lease, out),
        Err(status) if calls.is_current_alone() => calls.reject(id, &status, out),
        // This member may not know the latest permissions.
        Err(_) => {
            let Some(State::KeepingAlive(renewals)) = calls.state(id) else { return };
            if renewals.in_progress >= RENEWALS_MAX {
                return calls.reject(id, &status::TOO_MANY_REQUESTS, out);
            }
            renewals.in_progress += 1;
            renewals.unconfirmed.push(lease);
            if renewals.unconfirmed.len() == 1 {
                calls.readers.push(id);
            }
        }
    }
}

/// Checks whether the client may renew a lease. It needs a login, and write access to the lease's keys.
fn check_renewal(calls: &mut Calls, id: CallId, lease: LeaseId) -> Result<(), Status> {
    permissions::check_call(calls, id, Method::LeaseKeepAlive, &[])?;
    permissions::check(calls, id, AccessRequest::RenewLease(lease))
}

/// Processes the renewals that have waited until this member's state was current.
pub fn confirmed(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let Some(State::KeepingAlive(renewals)) = calls.state(id) else { return };
    // `renew` adds the renewals that become log entries to `in_progress` again.
    let unconfirmed = std::mem::take(&mut renewals.unconfirmed);
    renewals.in_progress -= unconfirmed.len();
    for lease in unconfirmed {
        match check_renewal(calls, id, lease) {
            Ok(()) => renew(calls, id, lease, out),
            Err(status) => return calls.reject(id, &status, out),
        }
    }
    end_if_complete(calls, id, out);
}

fn renew(calls: &mut Calls, id: CallId, lease: LeaseId, out: &mut Vec<u8>) {
    let member = &calls.front.member;
    let renewal = member.poison.during(|| member.node.borrow_mut().renew_lease(lease));
    match renewal {
        LeaseRenewal::Renewed { ttl } => send_ttl(calls, id, lease, ttl, out),
        LeaseRenewal::NotFound => send_ttl(calls, id, lease, 0, out),
        LeaseRenewal::Propose => {
            let Some(State::KeepingAlive(renewals)) = calls.state(id) else { return };
            if renewals.in_progress >= RENEWALS_MAX {
                return calls.reject(id, &status::TOO_MANY_REQUESTS, out);
            }
            renewals.in_progress += 1;
            let login = calls.get(id).and_then(|call| call.login.clone());
            let write = in_name_of(login.as_deref(), Write::LeaseRenew { id: lease });
            calls.propose(id, WritePurpose::Renewal(lease), write);
        }
    }
}

fn send_ttl(calls: &mut Calls, id: CallId, lease: LeaseId, ttl: u64, out: &mut Vec<u8>) {
    let origin = origin(calls.front);
    let revision = calls.front.member.node.borrow().mvcc().revision();
    calls.send(id, out, |out| lease::push_keep_alive(out, origin, revision, lease, ttl));
}

/// Answers a renewal that was a log entry.
pub fn renewed(
    calls: &mut Calls,
    id: CallId,
    lease: LeaseId,
    begun: Instant,
    outcome: ProposalOutcome,
    out: &mut Vec<u8>,
) {
    let ttl = match outcome {
        ProposalOutcome::V3(Ok(response)) => match response.body {
            Body::LeaseRenew { ttl } => ttl,
            _ => 0,
        },
        ProposalOutcome::V3(Err(Rejection::LeaseNotFound)) => 0,
        ProposalOutcome::V3(Err(rejection)) => return calls.reject(id, &rejection.into(), out),
        other => return calls.reject(id, &failure(calls.front, &other, begun), out),
    };
    send_ttl(calls, id, lease, ttl, out);
    if let Some(State::KeepingAlive(renewals)) = calls.state(id) {
        renewals.in_progress -= 1;
    }
    end_if_complete(calls, id, out);
}

/// Ends the stream after the last response, if the client has sent everything.
fn end_if_complete(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    if let Some(State::KeepingAlive(Renewals { in_progress: 0, is_client_done: true, .. })) = calls.state(id) {
        calls.finish(id, out);
    }
}

/// The client has ended its side of the stream, which ends after the last response.
pub fn end_of_requests(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let Some(State::KeepingAlive(renewals)) = calls.state(id) else { return };
    renewals.is_client_done = true;
    end_if_complete(calls, id, out);
}
