//! The Lock and Election services. Clients wait in a queue of keys, and the first one has the lock.
//!
//! 1. A client gets the lock only if its key is certainly the first one: according to the transaction that has created
//!    the key, or after a round of ReadIndex.
//! 2. The key of a client that stops waiting is deleted. If the key is being created at that moment, it remains until
//!    its lease ends.

use std::time::Instant;

use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::{KeyRange, Range, Write};

use super::kv::{KEYS_AT_ONCE, admit, failure, origin, propose, timed_out};
use super::lease::new_lease_id;
use crate::api::v3::locks::{self, LockEntry};
use crate::api::v3::method::Method;
use crate::api::v3::status;
use crate::core::event::ProposalOutcome;
use crate::core::v3::auth::AccessRequest;
use crate::core::v3::{Body, KeyValue, Mvcc, Response, WatchRead, WatchRequest, WatcherId};
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next, in_name_of};
use crate::shell::clients::call::state::{ElectionObserver, LockWaiter, QueueSearch, State};
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::service::permissions;

/// The TTL in seconds of the lease for clients without one, as in etcd. It isn't renewed.
const SESSION_TTL: u64 = 60;
/// Size of the events that are read for an observer before other watchers continue.
const PART_BYTES: usize = 32 << 10;

/// Size of a waiting request in memory, which contains the name several times.
const fn held_bytes(message: &[u8]) -> usize {
    512 + 4 * message.len()
}

/// `Lock` and `Campaign`.
pub fn enter(calls: &mut Calls, id: CallId, method: Method, message: &[u8]) -> CallResult {
    let new_lease = new_lease_id()?;
    let entry = LockEntry::wanted(method, message, new_lease)?;
    let write = entry.take();
    // The transaction contains the key and the prefix several times.
    let bytes = 8 * message.len() + 512;
    if !admit(calls, id, &write, message.len(), bytes)? {
        return Ok(Next::AfterRoom);
    }
    let held = held_bytes(message);
    if !calls.hold(0, held) {
        return Err(status::TOO_MANY_REQUESTS);
    }
    let (login, is_json) = calls.get(id).map_or((None, false), |call| (call.login.clone(), call.is_json()));
    if entry.lease == new_lease {
        let grant = Write::LeaseGrant { id: new_lease, ttl: SESSION_TTL };
        calls.propose_without_result(is_json, in_name_of(login.as_deref(), grant));
    }
    calls.propose(id, WritePurpose::Lock, in_name_of(login.as_deref(), write));
    let waiter = LockWaiter { entry, is_json, position: None, search: None, watcher: None, held };
    calls.set_state(id, State::WaitingForLock(Box::new(waiter)));
    Ok(Next::Served)
}

/// `Unlock`, `Proclaim` and `Resign`.
pub fn write(calls: &mut Calls, id: CallId, method: Method, message: &[u8]) -> CallResult {
    propose(calls, id, WritePurpose::Lock, locks::write(method, message)?, message.len())
}

/// Processes the result of a write for these services.
pub fn write_ended(calls: &mut Calls, id: CallId, begun: Instant, outcome: ProposalOutcome, out: &mut Vec<u8>) {
    let response = match outcome {
        ProposalOutcome::V3(Ok(response)) => response,
        ProposalOutcome::V3(Err(rejection)) => return calls.reject(id, &locks::rejected(rejection), out),
        other => return calls.reject(id, &failure(calls.front, &other, begun), out),
    };
    if let Some(State::WaitingForLock(waiter)) = calls.state(id) {
        waiter.position = LockEntry::taken(&response);
        return match waiter.position {
            Some(position) if position.is_first => win(calls, id, response.revision, out),
            Some(_) => wait(calls, id),
            // Impossible, unless another member has forged the token of this write.
            None => calls.reject(id, &timed_out(calls.front, begun), out),
        };
    }
    let is_proclaim = calls.get(id).is_some_and(|call| matches!(call.counted, Some((Method::Proclaim, _))));
    if is_proclaim && matches!(response.body, Body::Txn { succeeded: false, .. }) {
        return calls.reject(id, &status::ELECTION_NOT_LEADER, out);
    }
    let origin = origin(calls.front);
    calls.respond(id, out, |out| origin.push(out, response.revision));
}

/// Tells a client that it has the lock.
fn win(calls: &mut Calls, id: CallId, revision: Revision, out: &mut Vec<u8>) {
    let Some(State::WaitingForLock(waiter)) = calls.take_state(id) else { return };
    calls.hold(waiter.held, 0);
    let (origin, position) = (origin(calls.front), waiter.position.expect("the client has an entry in the queue"));
    calls.respond(id, out, |out| waiter.entry.push_won(out, origin, &position, revision));
}

/// The current version of a key, if it was created at this revision.
fn current_version(mvcc: &Mvcc, key: &[u8], created: Revision) -> Option<KeyValue> {
    let Body::Range(mut found) = mvcc.range(&Range::new(KeyRange::one(key))).ok()?.body else { return None };
    found.kvs.pop().filter(|kv| kv.parts().create_revision == created)
}

fn begin_search(mvcc: &Mvcc, query: &Range<'_>) -> QueueSearch {
    QueueSearch::Running(Box::new(mvcc.begin_range(query).expect("the current revision can be read")))
}

/// Runs a slice of a search. Returns the searched revision and the key when the search is complete.
fn search_some<'a>(mvcc: &Mvcc, search: &'a mut QueueSearch) -> Option<(Revision, &'a mut Option<KeyValue>)> {
    if let QueueSearch::Running(reader) = search
        && reader
            .step(mvcc, KEYS_AT_ONCE)
            .expect("a read of the current revision starts again if that is lost")
            .is_done()
        && let QueueSearch::Running(reader) = std::mem::replace(search, QueueSearch::Complete(Revision::ZERO, None))
        && let Response { revision, body: Body::Range(mut found) } = reader.finish(mvcc)
    {
        *search = QueueSearch::Complete(revision, found.kvs.pop());
    }
    match search {
        QueueSearch::Running(_) => None,
        QueueSearch::Complete(revision, found) => Some((*revision, found)),
    }
}

/// Continues a call that searches a queue.
pub fn continue_search(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    match calls.state(id) {
        Some(State::FindingLeader(_)) => respond_with_leader(calls, id, out),
        Some(State::WaitingForLock(waiter)) if waiter.search.is_some() => wait(calls, id),
        Some(State::ObservingElection(observer)) if observer.search.is_some() => send_current_leader(calls, id, out),
        _ => {}
    }
}

/// Searches the previous key in the queue, and waits until it is deleted. If there is none, waits for ReadIndex.
fn wait(calls: &mut Calls, id: CallId) {
    let (front, token) = (calls.front, calls.conn.watch_token());
    let Some(State::WaitingForLock(waiter)) = calls.state(id) else { return };
    let Some(position) = waiter.position else { return };
    let mut node = front.member.node.borrow_mut();

    let query = waiter.entry.queue.last_before(position.created);
    let search = waiter.search.get_or_insert_with(|| begin_search(node.mvcc(), &query));
    let Some((_, previous)) = search_some(node.mvcc(), search) else { return calls.gathering.push_back(id) };
    let Some(previous) = previous.take() else {
        waiter.search = None;
        return calls.readers.push(id);
    };
    if current_version(node.mvcc(), previous.key(), previous.parts().create_revision).is_none() {
        // The key was deleted during the search.
        *search = begin_search(node.mvcc(), &query);
        return calls.gathering.push_back(id);
    }

    let request = WatchRequest { no_put: true, ..all_events(KeyRange::one(previous.key()), 0) };
    let watcher = front.member.poison.during(|| watch(node.mvcc_mut(), &request, token));
    (waiter.search, waiter.watcher) = (None, watcher);
    calls.watching.all.extend(watcher.map(|watcher| (watcher, (id, 0))));
}

/// With `start_revision` 0, only future events count.
const fn all_events(range: KeyRange<'_>, start_revision: i64) -> WatchRequest<'_> {
    WatchRequest { range, start_revision, no_put: false, no_delete: false, prev_kv: false }
}

fn watch(mvcc: &mut Mvcc, request: &WatchRequest<'_>, token: u64) -> Option<WatcherId> {
    let watcher = mvcc.watch(request, token).ok()?;
    if request.start_revision == 0 {
        // A watcher is woken only after it has read all events, so the new one reads once.
        mvcc.read_watch(watcher, 1, &mut Vec::new());
    }
    Some(watcher)
}

/// ReadIndex has succeeded. The client has the lock if its key still exists, and
/// wasn't deleted and created again.
pub fn confirmed(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let front = calls.front;
    let Some(State::WaitingForLock(waiter)) = calls.state(id) else { return };
    let (lost, created) = (waiter.entry.lost(), waiter.position.map(|position| position.created));
    let node = front.member.node.borrow();
    let own = created.and_then(|created| current_version(node.mvcc(), &waiter.entry.key, created));
    let revision = node.mvcc().revision();
    drop(node);
    if own.is_some() {
        win(calls, id, revision, out);
    } else {
        calls.reject(id, &lost, out);
    }
}

/// Processes events of a watcher that belongs to these services.
pub fn watcher_ready(calls: &mut Calls, id: CallId, watcher: WatcherId, out: &mut Vec<u8>) {
    match calls.state(id) {
        Some(State::WaitingForLock(waiter)) if waiter.watcher == Some(watcher) => {
            waiter.watcher = None;
            calls.stop_watching(watcher);
            wait(calls, id);
        }
        Some(State::ObservingElection(observer)) if observer.watcher == Some(watcher) => {
            send_events(calls, id, watcher, out);
        }
        _ => {}
    }
}

/// `Leader`.
pub fn leader(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let election = locks::election(message)?;
    permissions::check(calls, id, AccessRequest::Read(election.keys()))?;
    if !(is_current || calls.is_current_alone()) {
        return Ok(Next::AfterRound(None));
    }
    let search = begin_search(calls.front.member.node.borrow().mvcc(), &election.first());
    calls.set_state(id, State::FindingLeader(Box::new(search)));
    respond_with_leader(calls, id, out);
    Ok(Next::Served)
}

/// Continues the search for the leader, and answers when the leader's value is in memory.
fn respond_with_leader(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let front = calls.front;
    let Some(State::FindingLeader(search)) = calls.state(id) else { return };
    let found = search_some(front.member.node.borrow().mvcc(), search);
    let Some((revision, leader)) = found else { return calls.gathering.push_back(id) };
    let Some(mut leader) = leader.clone() else { return calls.reject(id, &status::ELECTION_NO_LEADER, out) };

    match calls.read_values(id, [&mut leader]) {
        Ok(true) => {
            calls.set_state(id, State::Served);
            let origin = origin(front);
            calls.respond(id, out, |out| locks::push_leader(out, origin, revision, &leader));
        }
        Ok(false) => {}
        Err(status) => calls.fail(id, &status, out),
    }
}

/// `Observe`.
pub fn observe(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let election = locks::election(message)?;
    permissions::check(calls, id, AccessRequest::Read(election.keys()))?;
    if !(is_current || calls.is_current_alone()) {
        return Ok(Next::AfterRound(None));
    }
    let held = held_bytes(message);
    if !calls.hold(0, held) {
        return Err(status::TOO_MANY_REQUESTS);
    }
    let observer =
        ElectionObserver { election, search: None, watcher: None, has_leader: false, is_unchecked: false, held };
    calls.set_long_lived(id, State::ObservingElection(Box::new(observer)));
    send_current_leader(calls, id, out);
    Ok(Next::Served)
}

/// Searches and sends the current leader, and watches its key. If there is no leader, watches the keys of the election. If the
/// search takes longer, or the value of the leader's key is on the disk, this function is called again.
fn send_current_leader(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let front = calls.front;
    let Some(State::ObservingElection(observer)) = calls.state(id) else { return };
    observer.watcher = None;
    let node = front.member.node.borrow();

    let search = observer.search.get_or_insert_with(|| begin_search(node.mvcc(), &observer.election.first()));
    let Some((searched, found)) = search_some(node.mvcc(), search) else { return calls.gathering.push_back(id) };
    let Some(found) = found else {
        drop(node);
        return follow(calls, id, None, searched);
    };
    let Some(mut leader) = current_version(node.mvcc(), found.key(), found.parts().create_revision) else {
        // The leader has resigned during the search.
        *search = begin_search(node.mvcc(), &observer.election.first());
        return calls.gathering.push_back(id);
    };
    let revision = node.mvcc().revision();
    drop(node);

    match calls.read_values(id, [&mut leader]) {
        Ok(true) => {}
        Ok(false) => return,
        Err(status) => return calls.fail(id, &status, out),
    }
    follow(calls, id, Some(&leader), revision);
    if is_permitted(calls, id, out) {
        send_leader(calls, id, revision, &leader, out);
    }
}

/// Checks whether an observer may still see the key that it watches. Otherwise, ends the call.
fn is_permitted(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> bool {
    let Some(State::ObservingElection(observer)) = calls.state(id) else { return false };
    let checked = observer.watcher.map_or(Ok(()), |watcher| permissions::check_watcher(calls, id, watcher));
    checked.inspect_err(|rejection| calls.reject(id, rejection, out)).is_ok()
}

/// Checks an observer whose client may have lost a permission. An observer without a watcher is checked when it gets one.
pub fn check_observer(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    if let Some(State::ObservingElection(observer)) = calls.state(id) {
        observer.is_unchecked = false;
        is_permitted(calls, id, out);
    }
}

fn send_leader(calls: &mut Calls, id: CallId, revision: Revision, leader: &KeyValue, out: &mut Vec<u8>) {
    let origin = origin(calls.front);
    calls.send(id, out, |out| locks::push_leader(out, origin, revision, leader));
}

/// Sends the events of an election to an observer.
fn send_events(calls: &mut Calls, id: CallId, watcher: WatcherId, out: &mut Vec<u8>) {
    if !is_permitted(calls, id, out) {
        return;
    }
    if calls.room(id, out) == 0 {
        return calls.continue_with_room(id);
    }
    let (member, mut events) = (&calls.front.member, Vec::new());
    let read =
        member.poison.during(|| member.node.borrow_mut().mvcc_mut().read_watch(watcher, PART_BYTES, &mut events));
    let versions = events.iter_mut().map(|event| &mut event.kv);
    if !matches!(calls.read_values(id, versions), Ok(true)) {
        // The values of the events aren't available without waiting for the disk, so the current leader is sent
        // instead.
        calls.stop_watching(watcher);
        return send_current_leader(calls, id, out);
    }
    let Some(State::ObservingElection(observer)) = calls.state(id) else { return };
    let has_leader = observer.has_leader;
    for event in &events {
        if event.deleted {
            // The leader has resigned, or its lease has ended.
            calls.stop_watching(watcher);
            return send_current_leader(calls, id, out);
        }
        let revision = event.kv.parts().mod_revision;
        send_leader(calls, id, revision, &event.kv, out);
        if !has_leader {
            calls.stop_watching(watcher);
            return follow(calls, id, Some(&event.kv), revision);
        }
    }
    match read {
        WatchRead::CaughtUp => {}
        WatchRead::More | WatchRead::MidRevision => calls.watching.ready.push_back(watcher),
        WatchRead::Compacted(_) | WatchRead::Gone => {
            calls.stop_watching(watcher);
            send_current_leader(calls, id, out);
        }
    }
}

/// Watches the key of the leader, or all keys of an election without a leader, starting after the revision that was read.
fn follow(calls: &mut Calls, id: CallId, leader: Option<&KeyValue>, read: Revision) {
    let (front, token) = (calls.front, calls.conn.watch_token());
    let Some(State::ObservingElection(observer)) = calls.state(id) else { return };
    let range = leader.map_or_else(|| observer.election.keys(), |leader| KeyRange::one(leader.key()));
    let request = all_events(range, read.next().get().cast_signed());
    let watcher = front.member.poison.during(|| watch(front.member.node.borrow_mut().mvcc_mut(), &request, token));
    (observer.search, observer.watcher, observer.has_leader) = (None, watcher, leader.is_some());
    calls.watching.all.extend(watcher.map(|watcher| (watcher, (id, 0))));
    calls.watching.ready.extend(watcher);
}

/// Continues an observer whose client can receive data again, or whose value was read from the disk.
pub fn continue_observing(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    if calls.is_reading(id) {
        return;
    }
    match calls.state(id) {
        Some(State::ObservingElection(observer)) if let Some(watcher) = observer.watcher => {
            calls.watching.ready.push_back(watcher);
        }
        Some(State::ObservingElection(_)) => send_current_leader(calls, id, out),
        _ => {}
    }
}
