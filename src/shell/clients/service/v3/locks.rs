//! `Lock` and `Campaign`, and the writes that end them. Clients wait in a queue of keys, and the first one has the lock.
//!
//! 1. A client gets the lock only if its key is certainly the first one: according to the transaction that has created
//!    the key, or after a round of ReadIndex.
//! 2. The key of a client that stops waiting is deleted. If the key is being created at that moment, or the node is
//!    unavailable, it remains until its lease ends.
//! 3. That deletion never takes the lock from another call with the same lease, however late it arrives. A call only deletes a
//!    version of the key that it has written while the key wasn't the first one. No other call wins with such a version: it writes
//!    a new one first.

use std::rc::Rc;
use std::time::Instant;

use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::{KeyRange, Write};

use super::kv::{admit, origin, propose};
use super::lease::new_lease_id;
use super::queue::{self, QueueSearch, all_events, current_version, was_written_as_first};
use crate::api::v3::locks::{self, LockEntry, LockPosition};
use crate::api::v3::rpc::Method;
use crate::api::v3::status::{self, Status};
use crate::core::disk::log_manager::{Admission, SizeChange};
use crate::core::node::admission::ClientWrite;
use crate::core::outcome::ProposalOutcome;
use crate::core::v3::auth::Login;
use crate::core::v3::{Body, Response, WatchRequest, WatcherId};
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next, in_name_of};
use crate::shell::clients::call::failure::{failure, timed_out};
use crate::shell::clients::call::long::{Flow, Lifetime, LongCall, Wakeup};
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::memory::watches::WatchMemory;

/// The TTL in seconds of the lease for clients without one, as in etcd. It isn't renewed.
const SESSION_TTL: u64 = 60;
/// Size of the log entry that writes or deletes a lock entry, without its key and its value.
const CHANGE_BYTES: usize = 512;

/// `Lock` and `Campaign`.
pub fn enter(calls: &mut Calls, id: CallId, method: Method, message: &[u8]) -> CallResult {
    let new_lease = new_lease_id()?;
    let entry = LockEntry::parse(method, message, new_lease)?;
    let write = entry.take();
    // The transaction contains the key and the prefix several times.
    let bytes = 8 * message.len() + CHANGE_BYTES;
    if !admit(calls, id, &write, message.len(), bytes)? {
        return Ok(Next::AfterRoom);
    }
    let memory = calls.reserve_watch(queue::request_bytes(message))?;

    let login = calls.get(id).and_then(|call| call.login.clone());
    if entry.lease == new_lease {
        let grant = Write::LeaseGrant { id: new_lease, ttl: SESSION_TTL };
        calls.propose_without_result(in_name_of(login.as_deref(), grant));
    }
    calls.propose(id, WritePurpose::Long, in_name_of(login.as_deref(), write));

    let waiter = LockWaiter {
        entry,
        login,
        write_bytes: bytes,
        position: None,
        written: None,
        search: None,
        watcher: None,
        _memory: memory,
    };
    calls.begin_long(id, Box::new(waiter));
    Ok(Next::Served)
}

/// A client that waits for a lock or an election.
struct LockWaiter {
    entry: LockEntry,
    login: Option<Rc<Login>>,
    /// An upper bound for the size of a log entry that writes the key.
    write_bytes: usize,
    /// The position in the queue. `None` until the entry is created.
    position: Option<LockPosition>,
    /// The revision at which this call has written the key.
    written: Option<Revision>,
    /// The search for the key of the previous waiter.
    search: Option<QueueSearch>,
    /// Watches the key of the previous waiter.
    watcher: Option<WatcherId>,
    _memory: WatchMemory,
}

impl LongCall for LockWaiter {
    fn lifetime(&self) -> Lifetime {
        Lifetime::Blocked
    }

    fn resume(mut self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Written(outcome, begun) => self.entered(calls, id, outcome, begun, out),
            Wakeup::Turn => self.wait_for_previous(calls, id),
            Wakeup::Watcher(watcher) => {
                self.watcher = None;
                calls.stop_watching(watcher);
                self.wait_for_previous(calls, id)
            }
            Wakeup::Confirmed => self.confirmed(calls, id, out),
            Wakeup::Admission => self.rewrite(calls, id),
            other => Flow::by_default(self, other),
        }
    }

    fn end(self: Box<Self>, calls: &mut Calls) {
        if let Some(watcher) = self.watcher {
            calls.stop_watching(watcher);
        }

        // If the log has no room, the entry remains until its lease ends.
        let bytes = CHANGE_BYTES + 2 * self.entry.key.len();
        if let Some(written) = self.written
            && calls.front.member.disk.admit(bytes, SizeChange::Shrinks) == Admission::Yes
        {
            let deletion = in_name_of(self.login.as_deref(), self.entry.withdraw(written));
            calls.propose_without_result(deletion);
        }
    }
}

impl LockWaiter {
    /// Processes the result of the transaction that creates or rewrites the client's key.
    fn entered(
        mut self: Box<Self>,
        calls: &mut Calls,
        id: CallId,
        outcome: ProposalOutcome,
        begun: Instant,
        out: &mut Vec<u8>,
    ) -> Flow {
        let response = match response_of(calls, outcome, begun) {
            Ok(response) => response,
            Err(status) => return Flow::Reject(self, status),
        };

        self.position = LockEntry::taken(&response);
        self.written = LockEntry::written(&response);
        match self.position.map(|position| (position.is_first, self.written)) {
            Some((true, Some(_))) => self.win(calls, id, response.revision, out),
            Some((true, None)) if self.may_win(calls) == Some(true) => self.win(calls, id, response.revision, out),
            Some((false, Some(_))) => self.wait_for_previous(calls, id),
            Some((_, None)) => self.rewrite(calls, id),
            // Impossible, unless another member has forged the token of this write.
            None => Flow::Reject(self, timed_out(calls.front, begun).status()),
        }
    }

    /// Whether no other call can delete the current version of the key. `None` if the key was deleted, even if it exists again.
    fn may_win(&self, calls: &Calls) -> Option<bool> {
        let node = calls.front.member.node.borrow();
        let version = current_version(node.mvcc(), &self.entry.key, self.position().created)?;
        let is_own = self.written == Some(version.parts().mod_revision);
        Some(is_own || was_written_as_first(node.mvcc(), &self.entry.queue, &version))
    }

    /// Takes the key over from another call with the same lease.
    fn rewrite(self: Box<Self>, calls: &mut Calls, id: CallId) -> Flow {
        match calls.admit_v3(id, ClientWrite::Administration, self.write_bytes) {
            Ok(true) => {
                calls.propose(id, WritePurpose::Long, in_name_of(self.login.as_deref(), self.entry.rewrite()));
                Flow::Wait(self)
            }
            Ok(false) => Flow::WaitForAdmission(self),
            Err(status) => Flow::Reject(self, status),
        }
    }

    fn position(&self) -> LockPosition {
        self.position.expect("the client has an entry in the queue")
    }

    /// Searches the previous key in the queue, and waits until it is deleted. If there is none, waits for ReadIndex.
    fn wait_for_previous(mut self: Box<Self>, calls: &mut Calls, id: CallId) -> Flow {
        let node = calls.front.member.node.borrow();
        let query = self.entry.queue.last_before(self.position().created);
        let search = self.search.get_or_insert_with(|| QueueSearch::new(node.mvcc(), &query));
        let Some((_, previous)) = search.step(node.mvcc()) else { return Flow::Yield(self) };
        self.search = None;

        let Some(previous) = previous else {
            calls.readers.push(id);
            return Flow::Wait(self);
        };
        if current_version(node.mvcc(), previous.key(), previous.parts().create_revision).is_none() {
            // The key was deleted during the search.
            self.search = Some(QueueSearch::new(node.mvcc(), &query));
            return Flow::Yield(self);
        }
        drop(node);

        let deletion = WatchRequest { no_put: true, ..all_events(KeyRange::one(previous.key()), 0) };
        self.watcher = queue::watch(calls, id, &deletion);
        Flow::Wait(self)
    }

    /// The client has the lock if its key still exists, and wasn't deleted and created again.
    fn confirmed(self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        let revision = calls.front.member.node.borrow().mvcc().revision();
        match self.may_win(calls) {
            Some(true) => self.win(calls, id, revision, out),
            Some(false) => self.rewrite(calls, id),
            None => {
                let lost = self.entry.lost();
                Flow::Reject(self, lost)
            }
        }
    }

    /// Tells the client that it has the lock. Its key stays.
    fn win(&self, calls: &mut Calls, id: CallId, revision: Revision, out: &mut Vec<u8>) -> Flow {
        let origin = origin(calls.front);
        calls.respond(id, out, |out| self.entry.push_won(out, origin, &self.position(), revision));
        Flow::Done
    }
}

/// `Unlock`, `Proclaim` and `Resign`.
pub fn write(calls: &mut Calls, id: CallId, method: Method, message: &[u8]) -> CallResult {
    propose(calls, id, WritePurpose::Lock, locks::parse_write(method, message)?, message.len())
}

/// Responds with the result of [`write()`].
pub fn write_ended(calls: &mut Calls, id: CallId, begun: Instant, outcome: ProposalOutcome, out: &mut Vec<u8>) {
    let response = match response_of(calls, outcome, begun) {
        Ok(response) => response,
        Err(status) => return calls.reject(id, &status, out),
    };

    let is_proclaim = calls.get(id).is_some_and(|call| matches!(call.open, Some((Method::Proclaim, _))));
    if is_proclaim && matches!(response.body, Body::Txn { succeeded: false, .. }) {
        return calls.reject(id, &status::ELECTION_NOT_LEADER, out);
    }
    let origin = origin(calls.front);
    calls.respond(id, out, |out| origin.push(out, response.revision));
}

fn response_of(calls: &Calls, outcome: ProposalOutcome, begun: Instant) -> Result<Response, Status> {
    match outcome {
        ProposalOutcome::V3(result) => result.map_err(locks::rejected),
        other => Err(failure(calls.front, &other, begun)),
    }
}
