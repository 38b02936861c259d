//! The Lease service. A lease can be renewed through any member.

use std::rc::Rc;
use std::time::{Duration, Instant};

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::Write;

use super::kv::{origin, propose};
use crate::api::v3::lease;
use crate::api::v3::rpc::Method;
use crate::api::v3::status::{self, Status};
use crate::core::outcome::{ProposalFailure, ProposalOutcome};
use crate::core::v3::auth::AccessRequest;
use crate::core::v3::{Body, LeaseRenewal, Rejection};
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, in_name_of};
use crate::shell::clients::call::failure::failure;
use crate::shell::clients::call::state::State;
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::service::{etcd, permissions};
use crate::shell::host::clock;
use crate::shell::host::random::random_u64;
use crate::shell::memory::requests::{RequestAccount, RequestMemory};
use crate::shell::memory::reservation::NoRoom;

/// The memory of a renewal without a result, in the connection and in the node.
const RENEWAL_BYTES: usize = 384;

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
    propose(calls, id, WritePurpose::Keys, write?, message.len())
}

/// The renewals on a stream of `LeaseKeepAlive`.
#[derive(Default)]
pub struct Renewals {
    /// Number of renewals without a result.
    in_progress: usize,
    /// Since when there have been such renewals, and no result.
    waits_since: Option<Instant>,
    /// Counts these renewals as requests of the connection.
    memory: Option<RequestMemory>,
    /// Leases that the client may not renew as far as this member knows. They are checked again when its state is
    /// current.
    unconfirmed: Vec<LeaseId>,
    /// The client has ended its side of the stream.
    pub is_client_done: bool,
}

impl Renewals {
    pub const fn waits_since(&self) -> Option<Instant> {
        self.waits_since
    }

    fn begin_one(&mut self, account: &Rc<RequestAccount>) -> Result<(), NoRoom> {
        account.try_resize(&mut self.memory, (self.in_progress + 1) * RENEWAL_BYTES)?;
        self.in_progress += 1;
        self.waits_since.get_or_insert_with(clock::monotonic);
        Ok(())
    }

    fn end(&mut self, count: usize) {
        self.in_progress -= count;
        self.waits_since = (self.in_progress > 0).then(clock::monotonic);
        self.memory.iter_mut().for_each(|memory| memory.resize(self.in_progress * RENEWAL_BYTES));
    }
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
            let account = Rc::clone(&calls.conn.requests);
            let Some(State::KeepingAlive(renewals)) = calls.state(id) else { return };
            if renewals.begin_one(&account).is_err() {
                return calls.reject(id, &status::TOO_MANY_REQUESTS, out);
            }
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
    // `renew` adds the renewals that have to wait to `in_progress` again.
    let unconfirmed = std::mem::take(&mut renewals.unconfirmed);
    renewals.end(unconfirmed.len());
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
            let account = Rc::clone(&calls.conn.requests);
            let Some(State::KeepingAlive(renewals)) = calls.state(id) else { return };
            if renewals.begin_one(&account).is_err() {
                return calls.reject(id, &status::TOO_MANY_REQUESTS, out);
            }
            if etcd::leases::must_ask(calls.front) {
                return etcd::leases::renew(calls, id, lease, Duration::ZERO);
            }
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

/// Answers a renewal that has waited for the leader or for an entry.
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
        // This member has handed over to etcd, or has only just become the leader.
        ProposalOutcome::Failed(ProposalFailure::NotProposed)
            if calls.front.member.node.borrow().is_in_trial() && calls.get(id).is_some() =>
        {
            return etcd::leases::renew(calls, id, lease, etcd::leases::RETRY_PAUSE);
        }
        other => return calls.reject(id, &failure(calls.front, &other, begun), out),
    };
    send_ttl(calls, id, lease, ttl, out);
    if let Some(State::KeepingAlive(renewals)) = calls.state(id) {
        renewals.end(1);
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
