//! `Leader` and `Observe`, which read the queue of an election. Candidates enter it like a lock (`locks.rs`).

use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::KeyRange;

use super::kv::origin;
use super::queue::{self, QueueSearch, all_events, current_version};
use crate::api::v3::locks::{self, LockQueue};
use crate::api::v3::status::{self, Status};
use crate::core::v3::auth::AccessRequest;
use crate::core::v3::{KeyValue, WatchRead, WatcherId};
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next};
use crate::shell::clients::call::long::{Flow, Lifetime, LongCall, Wakeup};
use crate::shell::clients::service::permissions;
use crate::shell::memory::watches::WatchMemory;

/// Size of the events that are read for an observer before other watchers continue.
const PART_BYTES: usize = 32 << 10;

/// `Leader`.
pub fn leader(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let election = locks::election(message)?;
    permissions::check(calls, id, AccessRequest::Read(election.keys()))?;
    if !(is_current || calls.is_current_alone()) {
        return Ok(Next::AfterRound(None));
    }

    let search = QueueSearch::new(calls.front.member.node.borrow().mvcc(), &election.first());
    calls.begin_long_now(id, Box::new(LeaderSearch { search }), out);
    Ok(Next::Served)
}

struct LeaderSearch {
    search: QueueSearch,
}

impl LongCall for LeaderSearch {
    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Turn => self.step(calls, id, out),
            other => Flow::by_default(self, other),
        }
    }
}

impl LeaderSearch {
    /// Continues the search, and responds when the leader's value is in memory.
    fn step(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        let found = self.search.step(calls.front.member.node.borrow().mvcc());
        let Some((revision, leader)) = found else { return Flow::Yield(self) };
        let Some(mut leader) = leader else { return Flow::Reject(self, status::ELECTION_NO_LEADER) };
        if calls.read_values(id, [&mut leader]).is_more() {
            return Flow::Wait(self);
        }

        let origin = origin(calls.front);
        calls.respond(id, out, |out| locks::push_leader(out, origin, revision, &leader));
        Flow::Done
    }
}

/// `Observe`.
pub fn observe(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let election = locks::election(message)?;
    permissions::check(calls, id, AccessRequest::Read(election.keys()))?;
    if !(is_current || calls.is_current_alone()) {
        return Ok(Next::AfterRound(None));
    }

    let memory = calls.reserve_watch(queue::request_bytes(message))?;
    let observer = ElectionObserver { election, search: None, watcher: None, has_leader: false, _memory: memory };
    calls.begin_long_now(id, Box::new(observer), out);
    Ok(Next::Served)
}

/// A client that receives the new leader after each election, with `Observe`.
struct ElectionObserver {
    election: LockQueue,
    /// The search for the key of the leader.
    search: Option<QueueSearch>,
    /// Watches the key of the leader. If there is no leader, it watches all keys of the election.
    watcher: Option<WatcherId>,
    has_leader: bool,
    _memory: WatchMemory,
}

impl LongCall for ElectionObserver {
    fn lifetime(&self) -> Lifetime {
        Lifetime::Endless
    }

    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Turn | Wakeup::Room | Wakeup::Values(Ok(())) => match self.watcher {
                Some(watcher) => {
                    calls.watching.ready.push_back(watcher);
                    Flow::Wait(self)
                }
                None => self.send_current_leader(calls, id, out),
            },
            Wakeup::Watcher(watcher) => self.send_events(calls, id, watcher, out),
            Wakeup::Permissions => match self.check_permission(calls, id) {
                Ok(()) => Flow::Wait(self),
                Err(status) => Flow::Reject(self, status),
            },
            other => Flow::by_default(self, other),
        }
    }

    fn end(self: Box<Self>, calls: &mut Calls) {
        if let Some(watcher) = self.watcher {
            calls.stop_watching(watcher);
        }
    }
}

impl ElectionObserver {
    /// Searches and sends the current leader, and watches its key. If there is no leader, watches the keys of the election.
    fn send_current_leader(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        self.stop_watching(calls);

        let node = calls.front.member.node.borrow();
        let search = self.search.get_or_insert_with(|| QueueSearch::new(node.mvcc(), &self.election.first()));
        let Some((searched, found)) = search.step(node.mvcc()) else { return Flow::Yield(self) };
        let Some(found) = found else {
            drop(node);
            self.follow(calls, id, None, searched);
            return Flow::Wait(self);
        };
        let Some(mut leader) = current_version(node.mvcc(), found.key(), found.parts().create_revision) else {
            // The leader has resigned during the search.
            *search = QueueSearch::new(node.mvcc(), &self.election.first());
            return Flow::Yield(self);
        };
        let revision = node.mvcc().revision();
        drop(node);
        if calls.read_values(id, [&mut leader]).is_more() {
            return Flow::Wait(self);
        }

        self.follow(calls, id, Some(&leader), revision);
        if let Err(status) = self.check_permission(calls, id) {
            return Flow::Reject(self, status);
        }
        send_leader(calls, id, revision, &leader, out);
        Flow::Wait(self)
    }

    /// Watches the key of the leader, or all keys of an election without a leader, starting after the revision that was read.
    fn follow(&mut self, calls: &mut Calls, id: CallId, leader: Option<&KeyValue>, read: Revision) {
        self.stop_watching(calls);
        let range = leader.map_or_else(|| self.election.keys(), |leader| KeyRange::one(leader.key()));
        let watcher = queue::watch(calls, id, &all_events(range, read.next().get().cast_signed()));
        (self.search, self.watcher, self.has_leader) = (None, watcher, leader.is_some());
        calls.watching.ready.extend(watcher);
    }

    /// Sends the events of the election.
    fn send_events(mut self: Box<Self>, calls: &mut Calls, id: CallId, watcher: WatcherId, out: &mut Vec<u8>) -> Flow {
        if let Err(status) = self.check_permission(calls, id) {
            return Flow::Reject(self, status);
        }
        if calls.room(id, out) == 0 {
            return Flow::WaitForRoom(self);
        }

        let (member, mut events) = (&calls.front.member, Vec::new());
        let read =
            member.poison.during(|| member.node.borrow_mut().mvcc_mut().read_watch(watcher, PART_BYTES, &mut events));
        if calls.read_values(id, events.iter_mut().map(|event| &mut event.kv)).is_more() {
            // The values of the events aren't available without waiting for the disk, so the current leader is sent
            // instead.
            return self.send_current_leader(calls, id, out);
        }

        for event in &events {
            if event.deleted {
                // The leader has resigned, or its lease has ended.
                return self.send_current_leader(calls, id, out);
            }
            let revision = event.kv.parts().mod_revision;
            send_leader(calls, id, revision, &event.kv, out);
            if !self.has_leader {
                self.follow(calls, id, Some(&event.kv), revision);
                return Flow::Wait(self);
            }
        }

        match read {
            WatchRead::CaughtUp => {}
            WatchRead::More | WatchRead::MidRevision => calls.watching.ready.push_back(watcher),
            WatchRead::Compacted(_) | WatchRead::Gone => return self.send_current_leader(calls, id, out),
        }
        Flow::Wait(self)
    }

    /// Checks whether the client may still see the watched key. An observer without a watcher is checked when it gets one.
    fn check_permission(&self, calls: &mut Calls, id: CallId) -> Result<(), Status> {
        self.watcher.map_or(Ok(()), |watcher| permissions::check_watcher(calls, id, watcher))
    }

    fn stop_watching(&mut self, calls: &mut Calls) {
        if let Some(watcher) = self.watcher.take() {
            calls.stop_watching(watcher);
        }
    }
}

fn send_leader(calls: &mut Calls, id: CallId, revision: Revision, leader: &KeyValue, out: &mut Vec<u8>) {
    let origin = origin(calls.front);
    calls.send(id, out, |out| locks::push_leader(out, origin, revision, leader));
}
