//! The queue of keys behind a lock or an election.

use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::{KeyRange, Range};

use super::kv::KEYS_AT_ONCE;
use crate::api::v3::locks::LockQueue;
use crate::core::v3::{Body, KeyValue, Mvcc, RangeReader, Response, WatchRequest, WatcherId};
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::Calls;

/// Size of a waiting request in memory, which contains the name several times.
pub const fn request_bytes(message: &[u8]) -> usize {
    512 + 4 * message.len()
}

/// The current version of a key, if it was created at this revision.
pub fn current_version(mvcc: &Mvcc, key: &[u8], created: Revision) -> Option<KeyValue> {
    let Body::Range(mut found) = mvcc.range(&Range::new(KeyRange::one(key))).ok()?.body else { return None };
    found.kvs.pop().filter(|kv| kv.parts().create_revision == created)
}

/// Whether a key was the first one of its queue when it got this version. False if one slice can't tell.
pub fn was_written_as_first(mvcc: &Mvcc, queue: &LockQueue, version: &KeyValue) -> bool {
    let query = Range { revision: version.parts().mod_revision.get().cast_signed(), ..queue.first() };
    let Ok(mut reader) = mvcc.begin_range(&query) else { return false };
    let is_complete = reader.step(mvcc, KEYS_AT_ONCE).is_ok_and(|step| step.is_done());
    is_complete && reader.take_found().first().is_some_and(|first| first.key() == version.key())
}

/// With `start_revision` 0, only future events count.
pub const fn all_events(range: KeyRange<'_>, start_revision: i64) -> WatchRequest<'_> {
    WatchRequest { range, start_revision, no_put: false, no_delete: false, prev_kv: false }
}

/// The search for one key in the queue of a lock or election. It runs in slices, because any prefix can be named as a queue.
pub enum QueueSearch {
    Running(Box<RangeReader>),
    /// The revision that was searched, and the key.
    Complete(Revision, Option<KeyValue>),
}

impl QueueSearch {
    pub fn new(mvcc: &Mvcc, query: &Range<'_>) -> Self {
        Self::Running(Box::new(mvcc.begin_range(query).expect("the current revision can be read")))
    }

    /// Runs a slice of the search. Returns the searched revision and the key when the search is complete.
    pub fn step(&mut self, mvcc: &Mvcc) -> Option<(Revision, Option<KeyValue>)> {
        if let Self::Running(reader) = self
            && reader
                .step(mvcc, KEYS_AT_ONCE)
                .expect("a read of the current revision starts again if that is lost")
                .is_done()
            && let Self::Running(reader) = std::mem::replace(self, Self::Complete(Revision::ZERO, None))
            && let Response { revision, body: Body::Range(mut found) } = reader.finish(mvcc)
        {
            *self = Self::Complete(revision, found.kvs.pop());
        }
        match self {
            Self::Running(_) => None,
            Self::Complete(revision, found) => Some((*revision, found.clone())),
        }
    }
}

/// Creates a watcher that wakes a long call.
pub fn watch(calls: &mut Calls, id: CallId, request: &WatchRequest<'_>) -> Option<WatcherId> {
    let member = &calls.front.member;
    let watcher = member.poison.during(|| {
        let mut node = member.node.borrow_mut();
        let watcher = node.mvcc_mut().watch(request, calls.conn.watch_token()).ok()?;
        if request.start_revision == 0 {
            // A watcher is woken only after it has read all events, so the new one reads once.
            node.mvcc_mut().read_watch(watcher, 1, &mut Vec::new());
        }
        Some(watcher)
    })?;
    calls.watching.all.insert(watcher, (id, 0));
    Some(watcher)
}
