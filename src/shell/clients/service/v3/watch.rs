//! The Watch service. A stream can have many watches, and a connection many streams.
//!
//! 1. Events that a client can't receive yet remain in the key space, which stores the position of each watcher.
//! 2. The events of a revision are sent in one response, unless the client accepts fragments. `watch_batches.rs` decides whether
//!    that response has further revisions.
//! 3. A progress response is sent only when its watch has sent all events up to the revision in the response. The
//!    response to a progress request waits for all watches of the stream.
//! 4. Between the fragments of a response, nothing else is sent on its stream, because clients append the next
//!    response. Other streams continue in between.
//! 5. Large events wait for the pool for responses. The lack of memory ends no watch.
//! 6. The ready connections share [`ROUND_REQUESTS`], so that a fleet that creates its watches delays nobody for long.

use std::collections::{BTreeMap, VecDeque};

use ringd_storage::ids::{AuthRevision, Revision};

use super::kv::{KEYS_AT_ONCE, origin};
use super::watch_batches::{Batching, revision_of};
use crate::api::v3::status::{self, Status};
use crate::api::v3::watch::{self, CreateWatch, FRAGMENT_BYTES, WatchCommand, WatchStatus};
use crate::core::step::Step;
use crate::core::v3::{Event, KeyValue};
use crate::core::v3::{WatchRead, WatcherId};
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{Calls, Starved};
use crate::shell::clients::call::long::Wakeup;
use crate::shell::clients::call::results::OnDamage;
use crate::shell::clients::call::state::State;
use crate::shell::clients::connection::ready;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::permissions;
use crate::shell::memory::requests::KeptMessage;
use crate::shell::memory::responses::{RESPONSE_FREE_BYTES, ResponseMemory};
use crate::shell::memory::watches::WatchMemory;
use crate::wire::http2::byte_queue::ByteQueue;

/// Size of the events that are read for a watcher before other watchers continue.
const PART_BYTES: usize = 32 << 10;
/// Number of requests that all connections process in a round of the engine. A time slice for each connection isn't enough,
/// because another client waits for the slices of all.
const ROUND_REQUESTS: usize = 2048;
/// The bounds for the share of one connection.
const STEP_REQUESTS: (usize, usize) = (2, 128);
/// Size of a watch in memory without its keys.
const WATCH_BYTES: usize = 480;
/// The reason why a watch isn't created while the pool for watches is full.
const TOO_MANY_WATCHES: &str = "etcdserver: too many requests: cancel other watches, add memory, or set --ringd-bodies-bytes, of which watches may take twice";

/// The watches on a stream of `Watch`.
#[derive(Default)]
pub struct Watches {
    /// The search for an unused ID starts here.
    next_id: i64,
    /// Boxed, because a node of the map has room for eleven watches, and most streams have one.
    all: BTreeMap<i64, Box<Watch>>,
    /// Watchers whose events wait for the client's flow-control window.
    pub without_window: Vec<WatcherId>,
    /// The watch whose last response was a fragment. Clients append the next response of the stream to a fragment, so
    /// nothing else may be sent before the last fragment.
    fragmented: Option<WatcherId>,
    /// Watchers with events that must wait for the last fragment.
    behind_fragments: Vec<WatcherId>,
    /// Watchers that must wait until values were read from the disk.
    pub behind_reads: Vec<WatcherId>,
    /// The ID of the next watch whose permission has to be checked, because the client may have lost it.
    unchecked_from: Option<i64>,
    /// The client has sent a progress request.
    wants_progress: bool,
    /// Requests that wait for the next step, for the end of a fragmented response, or until this member's state is current.
    waiting_requests: VecDeque<KeptMessage>,
}

impl Watches {
    /// Makes [`check_next`] begin with the first watch. Returns false if a check was scheduled already.
    pub fn schedule_check(&mut self) -> bool {
        self.unchecked_from.replace(i64::MIN).is_none()
    }

    fn unused_id(&mut self) -> i64 {
        while self.all.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Removes the watchers of a stream that has ended, in parts.
    pub fn end(self, calls: &mut Calls) {
        let mut all = self.all;
        calls.free_later(move |calls| {
            for (_, watch) in std::iter::from_fn(|| all.pop_first()).take(KEYS_AT_ONCE) {
                calls.stop_watching(watch.watcher);
            }
            Step::done_if(all.is_empty())
        });
    }
}

/// The result of reading a watcher.
struct PendingEvents {
    read: WatchRead,
    events: Vec<Event>,
    /// The newest revision when the events were read.
    revision: Revision,
}

impl PendingEvents {
    /// Approximate size of the encoded events.
    fn bytes(&self) -> usize {
        let versions = self.events.iter().flat_map(|event| std::iter::once(&event.kv).chain(&event.prev));
        versions.map(KeyValue::encoded_len).sum()
    }
}

struct Watch {
    watcher: WatcherId,
    /// The revision of users and roles with which the client's permission was checked.
    checked_in: AuthRevision,
    _memory: WatchMemory,
    progress_notify: bool,
    /// The events of a revision can be sent in several responses.
    fragment: bool,
    batching: Batching,
    /// The last revision whose events took several reads.
    long_revision: Revision,
    /// Events that wait for memory, or for values from the disk.
    pending: Option<Box<PendingEvents>>,
    /// Encoded events of a revision that has more events.
    partial: ByteQueue,
    /// Counts `partial`, and large events until they are sent.
    partial_memory: ResponseMemory,
    /// The value of [`Frontend::progress_step`] from which a progress notification is due.
    progress_due: u32,
    /// The client would resume the watch from this revision, or from a later one.
    resumes_from: Revision,
}

impl Watch {
    /// Whether all events up to the newest revision were sent.
    fn is_current(&self, front: &Frontend) -> bool {
        self.partial.is_empty()
            && self.pending.is_none()
            && front.member.node.borrow().mvcc().is_caught_up(self.watcher)
    }
}

/// A stream during a step. Like a long call, it owns its state until the step ends, even if the call ends earlier.
struct WatchStream<'a> {
    calls: &'a mut Calls,
    id: CallId,
    watches: &'a mut Watches,
    out: &'a mut Vec<u8>,
}

/// Runs a step of a stream of watches. `None` if the call is something else, or has ended.
fn step<R>(calls: &mut Calls, id: CallId, out: &mut Vec<u8>, run: impl FnOnce(&mut WatchStream<'_>) -> R) -> Option<R> {
    let mut watches = calls.state(id)?.take_watches()?;
    let result = run(&mut WatchStream { calls, id, watches: &mut watches, out });
    match calls.state(id) {
        Some(state @ State::Running(_)) => *state = State::Watching(watches),
        _ => watches.end(calls),
    }
    Some(result)
}

/// Processes a request, or lets it wait behind earlier requests.
pub fn receive(calls: &mut Calls, id: CallId, message: &[u8], out: &mut Vec<u8>) {
    step(calls, id, out, |stream| stream.receive(message));
}

/// Gives the connection its share of requests for a step, and processes those for which the last share didn't suffice.
pub fn begin_step(calls: &mut Calls, out: &mut Vec<u8>) {
    calls.watching.requests_left = (ROUND_REQUESTS / (ready::len() + 1)).clamp(STEP_REQUESTS.0, STEP_REQUESTS.1);
    while calls.watching.requests_left > 0
        && let Some(id) = calls.watching.deferred.pop_front()
    {
        step(calls, id, out, |stream| stream.process_waiting(false));
    }
}

/// Processes the requests that have waited until this member's state was current.
pub fn confirmed(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    step(calls, id, out, |stream| stream.process_waiting(true));
}

/// Sends new events of a watcher, or a part of them. The watcher may also belong to a long call.
pub fn feed(calls: &mut Calls, watcher: WatcherId, out: &mut Vec<u8>) {
    let Some(&(id, watch_id)) = calls.watching.all.get(&watcher) else { return };
    if step(calls, id, out, |stream| stream.feed(watch_id, watcher)).is_none() {
        calls.wake(id, Wakeup::Watcher(watcher), out);
    }
}

/// Checks the next watch of a call whose client may have lost a permission, so that idle watches end, too. Is done if the call
/// has nothing to check now.
pub fn check_next(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Step {
    step(calls, id, out, |stream| stream.check_next()).unwrap_or(Step::Done)
}

/// Answers a progress request when all watches of the stream have sent everything.
pub fn respond_with_progress(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    step(calls, id, out, |stream| stream.respond_with_progress());
}

/// Sends the revision to watches with `progress_notify` that had no response for some time, and schedules the next call.
pub fn send_progress(calls: &mut Calls, out: &mut Vec<u8>) {
    let now = calls.front.progress_step.get();
    let streams = calls.calls_where(|call| matches!(call.state, State::Watching(_)));
    let steps_to_next =
        streams.into_iter().filter_map(|id| step(calls, id, out, |stream| stream.send_progress(now))?).min();
    calls.conn.results.next_progress.set(steps_to_next.map(|steps| now.wrapping_add(steps)));
}

/// Returns whether the client can resume all watches on another stream. A quiet watch may be before the last compaction, unless it
/// accepts the progress notification that is sent here.
pub fn prepare_resumption(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> bool {
    step(calls, id, out, |stream| stream.prepare_resumption()).unwrap_or(false)
}

/// The requests of the client.
impl WatchStream<'_> {
    fn receive(&mut self, message: &[u8]) {
        let is_next = self.watches.waiting_requests.is_empty() && self.watches.fragmented.is_none();
        if is_next && self.process(message, false) {
            return;
        }

        let Ok(message) = KeptMessage::new(&self.calls.conn.requests, message) else {
            return self.calls.reject(self.id, &status::TOO_MANY_REQUESTS, self.out);
        };
        self.watches.waiting_requests.push_back(message);
        if is_next {
            self.continue_later();
        }
    }

    /// Schedules the first waiting request, for which [`Self::process`] has returned false.
    fn continue_later(&mut self) {
        if self.calls.watching.requests_left == 0 {
            self.calls.watching.deferred.push_back(self.id);
        } else {
            self.calls.readers.push(self.id);
        }
    }

    /// Processes the waiting requests in their order, unless they wait for the last fragment of a response.
    fn process_waiting(&mut self, is_current: bool) {
        while self.watches.fragmented.is_none()
            && matches!(self.calls.state(self.id), Some(State::Running(_)))
            && let Some(message) = self.watches.waiting_requests.pop_front()
        {
            if !self.process(&message, is_current) {
                assert!(!is_current, "a current member decides about each request");
                self.watches.waiting_requests.push_front(message);
                return self.continue_later();
            }
        }
    }

    /// Processes a request. Returns false if the connection has used its share, or if the request would be rejected, but this member
    /// may not know the latest permissions.
    fn process(&mut self, message: &[u8], is_current: bool) -> bool {
        if self.calls.watching.requests_left == 0 && !is_current {
            return false;
        }

        match watch::parse_request(message) {
            Ok(Some(WatchCommand::Create(wanted))) if wanted.request.start_revision < 0 => {
                self.send_status(&WatchStatus::rejected(&status::COMPACTED.message));
            }
            Ok(Some(WatchCommand::Create(wanted))) => {
                match permissions::check_new_watch(self.calls, self.id, wanted.request.range) {
                    Ok(()) => self.create(&wanted),
                    Err(_) if !(is_current || self.calls.is_current_alone()) => return false,
                    Err(status) => self.send_status(&WatchStatus::rejected(&status.as_text())),
                }
            }
            Ok(Some(WatchCommand::Cancel(watch_id))) => {
                if self.remove(watch_id) {
                    self.send_status(&WatchStatus::canceled(watch_id));
                }
            }
            Ok(Some(WatchCommand::Progress)) => {
                if !self.watches.all.is_empty() && !std::mem::replace(&mut self.watches.wants_progress, true) {
                    self.calls.watching.want_progress.push(self.id);
                }
            }
            Ok(None) => {}
            Err(status) => self.calls.reject(self.id, &status, self.out),
        }
        self.calls.watching.requests_left = self.calls.watching.requests_left.saturating_sub(1);
        true
    }

    fn create(&mut self, wanted: &CreateWatch<'_>) {
        if wanted.id != 0 && self.watches.all.contains_key(&wanted.id) {
            return self.send_status(&WatchStatus::rejected(watch::DUPLICATE_ID));
        }

        let bytes = WATCH_BYTES + wanted.request.range.key.len() + wanted.request.range.end.len();
        let Ok(memory) = self.calls.reserve_watch(bytes) else {
            return self.send_status(&WatchStatus::rejected(TOO_MANY_WATCHES));
        };

        let (front, token) = (self.calls.front, self.calls.conn.watch_token());
        let member = &front.member;
        let watcher = match member.poison.during(|| member.node.borrow_mut().mvcc_mut().watch(&wanted.request, token)) {
            Ok(watcher) => watcher,
            Err(rejection) => return self.send_status(&WatchStatus::rejected(&Status::from(rejection).message)),
        };

        let watch_id = if wanted.id == 0 { self.watches.unused_id() } else { wanted.id };
        let progress_due = front.progress_step.get().wrapping_add(front.limits.v3.progress_interval);
        let start = wanted.request.start_revision;
        let watch = Watch {
            watcher,
            checked_in: member.node.borrow().mvcc().auth().enforced_revision(),
            _memory: memory,
            progress_notify: wanted.progress_notify,
            fragment: wanted.fragment,
            batching: Batching::new(current_revision(front)),
            long_revision: Revision::ZERO,
            pending: None,
            partial: ByteQueue::default(),
            partial_memory: self.calls.reserve_response(0),
            progress_due,
            resumes_from: if start == 0 { current_revision(front) } else { Revision::new(start.cast_unsigned()) },
        };
        self.watches.all.insert(watch_id, Box::new(watch));
        self.calls.watching.all.insert(watcher, (self.id, watch_id));

        if wanted.progress_notify {
            // An earlier watch is due first.
            self.calls.conn.results.next_progress.update(|next| next.or(Some(progress_due)));
        }
        self.send_status(&WatchStatus::created(watch_id));
        self.calls.watching.ready.push_back(watcher);
    }

    /// Returns whether the watch existed.
    fn remove(&mut self, watch_id: i64) -> bool {
        self.watches.all.remove(&watch_id).map(|watch| self.calls.stop_watching(watch.watcher)).is_some()
    }

    /// Sends a response without events.
    fn send_status(&mut self, status: &WatchStatus<'_>) {
        let front = self.calls.front;
        let revision = if status.compacted.get() == 0 { current_revision(front) } else { Revision::ZERO };
        self.calls.send(self.id, self.out, |out| watch::push_response(out, origin(front), revision, status, &[]));
    }
}

/// Events.
impl WatchStream<'_> {
    fn feed(&mut self, watch_id: i64, watcher: WatcherId) {
        if self.calls.is_reading(self.id) {
            return self.watches.behind_reads.push(watcher);
        }
        if self.watches.fragmented.is_some_and(|fragmented| fragmented != watcher) {
            return self.watches.behind_fragments.push(watcher);
        }
        // A response that has begun is completed without a check.
        if self.watches.fragmented.is_none() && !self.is_permitted(watch_id) {
            return;
        }
        if self.calls.room(self.id, self.out) == 0 {
            self.watches.without_window.push(watcher);
            return self.calls.continue_with_room(self.id);
        }

        let Some((pending, bytes)) = self.read_events(watch_id) else { return };
        let read = pending.read;
        if !self.send_events(watch_id, pending) {
            return self.calls.watching.ready.push_back(watcher);
        }

        if let WatchRead::Compacted(revision) = read {
            self.send_status(&WatchStatus::compacted(watch_id, revision));
        }
        if bytes > RESPONSE_FREE_BYTES {
            // The next watcher has to see these bytes in the pool.
            self.calls.count_responses();
        }
        if matches!(read, WatchRead::More | WatchRead::MidRevision) {
            self.calls.watching.ready.push_back(watcher);
        }

        if read == WatchRead::MidRevision {
            self.watches.fragmented = Some(watcher);
        } else if self.watches.fragmented.take().is_some() {
            self.end_fragments();
        }
    }

    /// The next events of a watch with their values, and the size of its response so far. `None` if they have to wait for memory
    /// or for the disk.
    fn read_events(&mut self, watch_id: i64) -> Option<(PendingEvents, usize)> {
        let (watch, front) = (self.watches.all.get_mut(&watch_id)?, self.calls.front);
        let (watcher, part_bytes) = (watch.watcher, if watch.fragment { FRAGMENT_BYTES } else { PART_BYTES });
        let mut pending = watch.pending.take().map(|pending| *pending).unwrap_or_else(|| {
            let (member, mut events) = (&front.member, Vec::new());
            let read = member
                .poison
                .during(|| member.node.borrow_mut().mvcc_mut().read_watch(watcher, part_bytes, &mut events));
            PendingEvents { read, events, revision: current_revision(front) }
        });

        let bytes = watch.partial.len() + pending.bytes();
        if bytes > RESPONSE_FREE_BYTES && !watch.partial_memory.grow_to(bytes) {
            watch.pending = Some(Box::new(pending));
            self.calls.starved.push_back(Starved::Watcher(watcher));
            return None;
        }

        let versions =
            pending.events.iter_mut().flat_map(|event| std::iter::once(&mut event.kv).chain(&mut event.prev));
        if self.calls.read_values_or(OnDamage::Skip("a watch doesn't get this value"), self.id, versions).is_more() {
            watch.pending = Some(Box::new(pending));
            self.watches.behind_reads.push(watcher);
            return None;
        }

        treat_damage_as_compacted(&mut pending);
        Some((pending, bytes))
    }

    /// Returns false if the last events only become a part of a later response.
    fn send_events(&mut self, watch_id: i64, PendingEvents { read, events, revision: current }: PendingEvents) -> bool {
        if matches!(read, WatchRead::Compacted(_) | WatchRead::Gone) {
            self.remove(watch_id);
            return true;
        }

        let (front, was_fragment) = (self.calls.front, self.watches.fragmented.is_some());
        let watch = self.watches.all.get_mut(&watch_id).expect("the events were read in this step");
        // The current step doesn't count, so that a watch with regular events gets no progress notifications.
        watch.progress_due = front.progress_step.get().wrapping_add(front.limits.v3.progress_interval + 1);
        watch.partial_memory.resize(watch.partial.len());

        if let Some(last) = events.last() {
            watch.resumes_from =
                if read == WatchRead::MidRevision { revision_of(last) } else { revision_of(last).next() };
        }

        // The rest of a revision is read alone.
        let (is_rest, is_cut) = (was_fragment || !watch.partial.is_empty(), read == WatchRead::MidRevision);
        if is_cut && let Some(last) = events.last() {
            watch.long_revision = revision_of(last);
        }
        let is_long = is_rest || is_cut;
        let is_whole = |event: &Event| revision_of(event) < watch.long_revision;
        let (whole, part) = events.split_at(if is_long { events.partition_point(is_whole) } else { events.len() });

        if !whole.is_empty() {
            let (origin, read_until) = (origin(front), (read == WatchRead::CaughtUp).then_some(current));
            self.calls.send_all(self.id, self.out, |messages| {
                watch.batching.split(whole, read_until, |revision, batch| {
                    for (events, has_more) in fragments(batch, watch.fragment) {
                        let status = WatchStatus { fragment: has_more, ..WatchStatus::of(watch_id) };
                        messages.push(|out| watch::push_response(out, origin, revision, &status, events));
                    }
                });
            });
        }
        watch.batching.note_read(read != WatchRead::CaughtUp, current, front.second.get());

        !is_long || self.send_part(watch_id, part, !is_cut)
    }

    /// Like [`Self::send_events`], for a part of a revision that takes several reads.
    fn send_part(&mut self, watch_id: i64, events: &[Event], is_last: bool) -> bool {
        let watch = self.watches.all.get_mut(&watch_id).expect("the events were read in this step");
        let (origin, revision) = (origin(self.calls.front), watch.long_revision);
        if watch.fragment {
            // The last fragment is necessary even if it has no events.
            for (events, has_more) in fragments(events, true).filter(|(events, _)| is_last || !events.is_empty()) {
                let status = WatchStatus { fragment: has_more || !is_last, ..WatchStatus::of(watch_id) };
                self.calls.send(self.id, self.out, |out| watch::push_response(out, origin, revision, &status, events));
            }
            return true;
        }

        // The events are encoded now, because encoding all of them together would take long.
        watch.partial.append(|out| watch::push_events(out, events));
        if !is_last {
            watch.partial_memory.resize(watch.partial.len());
            self.calls.conn.responses.share.note_work();
            return false;
        }

        let mut head = Vec::new();
        watch::push_response(&mut head, origin, revision, &WatchStatus::of(watch_id), &[]);
        watch.partial_memory.resize(0);
        self.calls.send_parts(self.id, self.out, &head, std::mem::take(&mut watch.partial));
        true
    }

    /// Continues with the watchers, checks and requests that have waited for the last fragment of a response.
    fn end_fragments(&mut self) {
        self.calls.watching.ready.extend(std::mem::take(&mut self.watches.behind_fragments));
        self.calls.watching.unchecked.extend(self.watches.unchecked_from.map(|_| self.id));
        self.process_waiting(false);
    }
}

/// Permissions and progress.
impl WatchStream<'_> {
    fn check_next(&mut self) -> Step {
        // `end_fragments` schedules the check again.
        let (Some(from), None) = (self.watches.unchecked_from, self.watches.fragmented) else { return Step::Done };

        let next = self.watches.all.range(from..).next().map(|(watch_id, _)| *watch_id);
        self.watches.unchecked_from = next.and_then(|watch_id| watch_id.checked_add(1));
        let Some(watch_id) = next else { return Step::Done };
        self.is_permitted(watch_id);
        Step::More
    }

    /// Checks whether the client may still see the keys of a watch. Otherwise, cancels the watch.
    fn is_permitted(&mut self, watch_id: i64) -> bool {
        let revision = self.calls.front.member.node.borrow().mvcc().auth().enforced_revision();
        let Some(watch) = self.watches.all.get_mut(&watch_id) else { return false };
        if std::mem::replace(&mut watch.checked_in, revision) == revision {
            return true;
        }
        let Err(status) = permissions::check_watcher(self.calls, self.id, watch.watcher) else { return true };

        self.remove(watch_id);
        self.send_status(&WatchStatus { reason: &status.as_text(), ..WatchStatus::canceled(watch_id) });
        false
    }

    fn respond_with_progress(&mut self) {
        if !self.watches.wants_progress {
            return;
        }

        let front = self.calls.front;
        if let Some(behind) = self.watches.all.values().find(|watch| !watch.is_current(front)) {
            // As in etcd, there is no answer while a watch starts at a later revision, which may never exist.
            self.watches.wants_progress = !front.member.node.borrow().mvcc().starts_later(behind.watcher);
            self.calls.watching.want_progress.extend(self.watches.wants_progress.then_some(self.id));
            return;
        }

        self.watches.wants_progress = false;
        self.watches.all.values_mut().for_each(|watch| watch.resumes_from = current_revision(front));
        self.send_status(&WatchStatus::of(watch::NO_WATCH));
    }

    /// Sends the notifications that are due in this step of the progress timer. Returns the number of steps until the next one.
    fn send_progress(&mut self, now: u32) -> Option<u32> {
        let (front, may_send) = (self.calls.front, self.watches.fragmented.is_none());
        let (mut due, mut steps_to_next) = (Vec::new(), None);
        for (watch_id, watch) in self.watches.all.iter_mut().filter(|(_, watch)| watch.progress_notify) {
            if now.wrapping_sub(watch.progress_due).cast_signed() >= 0 && may_send && watch.is_current(front) {
                watch.progress_due = now.wrapping_add(front.limits.v3.progress_interval);
                due.push(*watch_id);
            }
            let steps = watch.progress_due.wrapping_sub(now).cast_signed().max(1).cast_unsigned();
            steps_to_next = Some(steps.min(steps_to_next.unwrap_or(steps)));
        }

        due.into_iter().for_each(|watch_id| self.notify_progress(watch_id));
        steps_to_next
    }

    fn notify_progress(&mut self, watch_id: i64) {
        let watch = self.watches.all.get_mut(&watch_id).expect("the watch was found in this step");
        watch.resumes_from = current_revision(self.calls.front);
        self.send_status(&WatchStatus::of(watch_id));
    }

    fn prepare_resumption(&mut self) -> bool {
        if self.watches.fragmented.is_some() {
            return false;
        }

        // Older clients resume at the revision of a notification, and would repeat an event of that revision.
        let (front, current) = (self.calls.front, current_revision(self.calls.front));
        let is_due = |watch: &Watch| watch.progress_notify && watch.resumes_from < current && watch.is_current(front);
        let due: Vec<i64> = self.watches.all.iter().filter(|(_, watch)| is_due(watch)).map(|(id, _)| *id).collect();
        due.into_iter().for_each(|watch_id| self.notify_progress(watch_id));

        let compacted = front.member.node.borrow().mvcc().compacted();
        self.watches.all.values().all(|watch| watch.resumes_from >= compacted)
    }
}

/// The events of each message of a response, and whether another message follows. There is at least one message.
fn fragments(events: &[Event], is_allowed: bool) -> impl Iterator<Item = (&[Event], bool)> {
    let mut rest = Some(events);
    std::iter::from_fn(move || {
        let all = rest?;
        let (now, later) = all.split_at(if is_allowed { watch::fragment(all, FRAGMENT_BYTES) } else { all.len() });
        rest = Some(later).filter(|later| !later.is_empty());
        Some((now, rest.is_some()))
    })
}

fn current_revision(front: &Frontend) -> Revision {
    front.member.node.borrow().mvcc().revision()
}

/// Handles the values that couldn't be read like compacted ones, from which clients can recover: an event has no `prev_kv`, or
/// the watch is cancelled with the revision at which it can continue. Other watches of the stream aren't affected.
fn treat_damage_as_compacted(PendingEvents { read, events, .. }: &mut PendingEvents) {
    for event in &mut *events {
        event.prev.take_if(|prev| !prev.is_in_memory());
    }
    if let Some(last) = events.iter().rfind(|event| !event.kv.is_in_memory()) {
        *read = WatchRead::Compacted(last.kv.parts().mod_revision.next());
        events.clear();
    }
}
