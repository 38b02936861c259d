//! The Watch service. A stream can have many watches, and a connection many streams.
//!
//! 1. Events that a client can't receive yet remain in the key space, which stores the position of each watcher.
//! 2. The events of a revision are sent in one response, unless the client accepts fragments.
//! 3. A progress response is sent only when its watch has sent all events up to the revision in the response. The
//!    response to a progress request waits for all watches of the stream.
//! 4. Between the fragments of a response, nothing else is sent on its stream, because clients append the next
//!    response. Other streams continue in between.
//! 5. Large events wait for the pool for responses. The lack of memory ends no watch.

use std::collections::{BTreeMap, VecDeque};

use ringd_storage::ids::{AuthRevision, Revision};

use super::kv::{KEYS_AT_ONCE, origin};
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
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::permissions;
use crate::shell::memory::requests::KeptMessage;
use crate::shell::memory::responses::{RESPONSE_FREE_BYTES, ResponseMemory};
use crate::shell::memory::watches::WatchMemory;
use crate::wire::http2::byte_queue::ByteQueue;

/// Size of the events that are read for a watcher before other watchers continue.
const PART_BYTES: usize = 32 << 10;
/// Size of a watch in memory without its keys.
const WATCH_BYTES: usize = 256;
/// The reason why a watch isn't created while the pool for watches is full.
const TOO_MANY_WATCHES: &str = "etcdserver: too many requests: cancel other watches, or raise --ringd-bodies-bytes, of which watches may take twice";

/// The watches on a stream of `Watch`.
#[derive(Default)]
pub struct Watches {
    /// The search for an unused ID starts here.
    next_id: i64,
    all: BTreeMap<i64, Watch>,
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
    /// Requests that wait for the end of a fragmented response, or until this member's state is current.
    waiting_requests: VecDeque<KeptMessage>,
}

impl Watches {
    /// Makes [`check_next`] begin with the first watch. Returns false if a check was scheduled already.
    pub fn schedule_check(&mut self) -> bool {
        self.unchecked_from.replace(i64::MIN).is_none()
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
    /// The revision of the last event that was read.
    last_revision: Revision,
    /// Events that wait for memory, or for values from the disk.
    pending: Option<Box<PendingEvents>>,
    /// Encoded events of a revision that has more events.
    partial: ByteQueue,
    /// Counts `partial`, and large events until they are sent.
    partial_memory: ResponseMemory,
    /// The value of [`Frontend::progress_step`] from which a progress notification is due.
    progress_due: u32,
}

impl Watch {
    /// Whether everything that was read from the watcher was also sent.
    fn has_sent_all(&self) -> bool {
        self.partial.is_empty() && self.pending.is_none()
    }
}

/// Processes a request, or lets it wait behind earlier requests.
pub fn receive(calls: &mut Calls, id: CallId, message: &[u8], out: &mut Vec<u8>) {
    let Some(State::Watching(watches)) = calls.state(id) else { return };
    let is_next = watches.waiting_requests.is_empty() && watches.fragmented.is_none();
    if is_next && process(calls, id, message, false, out) {
        return;
    }

    let Ok(message) = KeptMessage::new(&calls.conn.requests, message) else {
        return calls.reject(id, &status::TOO_MANY_REQUESTS, out);
    };
    if let Some(State::Watching(watches)) = calls.state(id) {
        watches.waiting_requests.push_back(message);
    }
    if is_next {
        calls.readers.push(id);
    }
}

/// Processes the requests that have waited until this member's state was current.
pub fn confirmed(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let Some(State::Watching(watches)) = calls.state(id) else { return };
    if watches.fragmented.is_some() {
        // `end_fragments` processes the requests.
        return;
    }
    for message in std::mem::take(&mut watches.waiting_requests) {
        process(calls, id, &message.into_bytes(), true, out);
    }
}

/// Continues with the watchers and requests that have waited for the last fragment of a response.
fn end_fragments(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let Some(State::Watching(watches)) = calls.state(id) else { return };
    watches.fragmented = None;
    let behind = std::mem::take(&mut watches.behind_fragments);
    let is_unchecked = watches.unchecked_from.is_some();
    calls.watching.ready.extend(behind);
    calls.watching.unchecked.extend(is_unchecked.then_some(id));
    while let Some(State::Watching(watches)) = calls.state(id)
        && let Some(message) = watches.waiting_requests.pop_front()
    {
        if !process(calls, id, &message, false, out) {
            if let Some(State::Watching(watches)) = calls.state(id) {
                watches.waiting_requests.push_front(message);
            }
            return calls.readers.push(id);
        }
    }
}

/// Processes a request. Returns false if it would be rejected, but this member may not know the latest permissions.
fn process(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> bool {
    match watch::parse_request(message) {
        Ok(Some(WatchCommand::Create(wanted))) => match permissions::check_new_watch(calls, id, wanted.request.range) {
            Ok(()) => create(calls, id, &wanted, out),
            Err(_) if !(is_current || calls.is_current_alone()) => return false,
            Err(status) => send_status(calls, id, &WatchStatus::rejected(&status.as_text()), out),
        },
        Ok(Some(WatchCommand::Cancel(watch_id))) => {
            let Some(State::Watching(watches)) = calls.state(id) else { return true };
            if let Some(watch) = watches.all.remove(&watch_id) {
                calls.stop_watching(watch.watcher);
                send_status(calls, id, &WatchStatus::canceled(watch_id), out);
            }
        }
        Ok(Some(WatchCommand::Progress)) => {
            if let Some(State::Watching(watches)) = calls.state(id)
                && !watches.all.is_empty()
                && !std::mem::replace(&mut watches.wants_progress, true)
            {
                calls.watching.want_progress.push(id);
            }
        }
        Ok(None) => {}
        Err(status) => calls.reject(id, &status, out),
    }
    true
}

fn create(calls: &mut Calls, id: CallId, wanted: &CreateWatch<'_>, out: &mut Vec<u8>) {
    let front = calls.front;
    let Some(State::Watching(watches)) = calls.state(id) else { return };
    if wanted.request.start_revision < 0 {
        return send_status(calls, id, &WatchStatus::rejected(&status::COMPACTED.message), out);
    }
    if wanted.id != 0 && watches.all.contains_key(&wanted.id) {
        return send_status(calls, id, &WatchStatus::rejected(watch::DUPLICATE_ID), out);
    }

    let bytes = WATCH_BYTES + wanted.request.range.key.len() + wanted.request.range.end.len();
    let Ok(memory) = calls.reserve_watch(bytes) else {
        return send_status(calls, id, &WatchStatus::rejected(TOO_MANY_WATCHES), out);
    };
    let partial_memory = calls.reserve_response(0);

    let (member, token) = (&front.member, calls.conn.watch_token());
    let begun = member.poison.during(|| member.node.borrow_mut().mvcc_mut().watch(&wanted.request, token));
    let watcher = match begun {
        Ok(watcher) => watcher,
        Err(rejection) => {
            let reason = Status::from(rejection).message;
            return send_status(calls, id, &WatchStatus::rejected(&reason), out);
        }
    };

    let Some(State::Watching(watches)) = calls.state(id) else { return };
    let watch_id = if wanted.id == 0 {
        while watches.all.contains_key(&watches.next_id) {
            watches.next_id += 1;
        }
        watches.next_id += 1;
        watches.next_id - 1
    } else {
        wanted.id
    };

    let &CreateWatch { progress_notify, fragment, .. } = wanted;
    let checked_in = front.member.node.borrow().mvcc().auth().enforced_revision();
    let progress_due = front.progress_step.get().wrapping_add(front.limits.v3.progress_interval);
    let (last_revision, pending, partial) = (Revision::ZERO, None, ByteQueue::default());
    let watch = Watch {
        watcher,
        checked_in,
        _memory: memory,
        progress_notify,
        fragment,
        last_revision,
        pending,
        partial,
        partial_memory,
        progress_due,
    };

    watches.all.insert(watch_id, watch);
    calls.watching.all.insert(watcher, (id, watch_id));
    if progress_notify {
        // An earlier watch is due first.
        calls.conn.results.next_progress.update(|next| next.or(Some(progress_due)));
    }
    send_status(calls, id, &WatchStatus::created(watch_id), out);
    calls.watching.ready.push_back(watcher);
}

/// Sends a response without events.
fn send_status(calls: &mut Calls, id: CallId, status: &WatchStatus<'_>, out: &mut Vec<u8>) {
    let front = calls.front;
    let revision = if status.compacted.get() == 0 { current_revision(front) } else { Revision::ZERO };
    calls.send(id, out, |out| watch::push_response(out, origin(front), revision, status, &[]));
}

fn current_revision(front: &Frontend) -> Revision {
    front.member.node.borrow().mvcc().revision()
}

/// Sends new events of a watcher, or a part of them.
pub fn feed(calls: &mut Calls, watcher: WatcherId, out: &mut Vec<u8>) {
    let Some(&(id, watch_id)) = calls.watching.all.get(&watcher) else { return };
    let is_reading = calls.is_reading(id);
    let Some(State::Watching(watches)) = calls.state(id) else {
        return calls.wake(id, Wakeup::Watcher(watcher), out);
    };

    if is_reading {
        return watches.behind_reads.push(watcher);
    }
    let fragmented = watches.fragmented;
    if fragmented.is_some_and(|fragmented| fragmented != watcher) {
        return watches.behind_fragments.push(watcher);
    }

    // A response that has begun is completed without a check.
    if fragmented.is_none() && !is_permitted(calls, watcher, id, watch_id, out) {
        return;
    }

    let has_room = calls.room(id, out) > 0;
    // The current step doesn't count, so that a watch with regular events gets no progress notifications.
    let progress_due = calls.front.progress_step.get().wrapping_add(calls.front.limits.v3.progress_interval + 1);
    let Some(State::Watching(watches)) = calls.state(id) else { return };
    if !has_room {
        watches.without_window.push(watcher);
        return calls.continue_with_room(id);
    }

    let Some(watch) = watches.all.get_mut(&watch_id) else { return };
    let (fragment, pending, partial_bytes) = (watch.fragment, watch.pending.take(), watch.partial.len());
    let part_bytes = if fragment { FRAGMENT_BYTES } else { PART_BYTES };
    let mut pending = pending.unwrap_or_else(|| {
        let (member, mut events) = (&calls.front.member, Vec::new());
        let read =
            member.poison.during(|| member.node.borrow_mut().mvcc_mut().read_watch(watcher, part_bytes, &mut events));
        Box::new(PendingEvents { read, events, revision: current_revision(calls.front) })
    });

    let bytes = partial_bytes + pending.bytes();
    if bytes > RESPONSE_FREE_BYTES
        && let Some(State::Watching(watches)) = calls.state(id)
        && let Some(watch) = watches.all.get_mut(&watch_id)
        && !watch.partial_memory.grow_to(bytes)
    {
        watch.pending = Some(pending);
        return calls.starved.push_back(Starved::Watcher(watcher));
    }

    let versions = pending.events.iter_mut().flat_map(|event| std::iter::once(&mut event.kv).chain(&mut event.prev));
    if calls.read_values_or(OnDamage::Skip("a watch doesn't get this value"), id, versions).is_more() {
        if let Some(State::Watching(watches)) = calls.state(id)
            && let Some(watch) = watches.all.get_mut(&watch_id)
        {
            watch.pending = Some(pending);
            watches.behind_reads.push(watcher);
        }
        return;
    }

    treat_damage_as_compacted(&mut pending);
    let PendingEvents { read, mut events, revision: current } = *pending;
    let origin = origin(calls.front);
    let Some(State::Watching(watches)) = calls.state(id) else { return };
    let Some(watch) = watches.all.get_mut(&watch_id) else { return };
    if let Some(last) = events.last() {
        watch.last_revision = last.kv.parts().mod_revision;
    }

    // Some clients resume after the revision in the header, so it must not be higher than that of the sent events while
    // the watcher has unread ones. All fragments of a response have the same revision in their headers.
    let is_current = read == WatchRead::CaughtUp && fragmented.is_none();
    let revision = if is_current { current } else { watch.last_revision };
    match read {
        WatchRead::MidRevision if !fragment => {
            // The events are encoded now, because encoding all of them together would take long.
            watch.partial.append(|out| watch::push_events(out, &events));
            watch.partial_memory.resize(watch.partial.len());
            calls.conn.responses.share.note_work();
            return calls.watching.ready.push_back(watcher);
        }
        WatchRead::Compacted(_) | WatchRead::Gone => {
            if let Some(watch) = watches.all.remove(&watch_id) {
                calls.stop_watching(watch.watcher);
            }
        }
        WatchRead::CaughtUp | WatchRead::More | WatchRead::MidRevision => {
            watch.progress_due = progress_due;
            watch.partial_memory.resize(0);
            if !watch.partial.is_empty() {
                let mut partial = std::mem::take(&mut watch.partial);
                partial.append(|out| watch::push_events(out, &events));
                events.clear();
                let mut head = Vec::new();
                watch::push_response(&mut head, origin, revision, &WatchStatus::of(watch_id), &[]);
                calls.send_parts(id, out, &head, partial);
            }
        }
    }

    let is_last = matches!(read, WatchRead::CaughtUp | WatchRead::More);
    let mut rest = &events[..];
    // The last fragment is necessary even if it has no events.
    let mut needs_last = fragmented.is_some() && is_last;
    while !rest.is_empty() || std::mem::take(&mut needs_last) {
        let (now, later) = rest.split_at(if fragment { watch::fragment(rest, FRAGMENT_BYTES) } else { rest.len() });
        (rest, needs_last) = (later, false);
        let status = WatchStatus { fragment: !is_last || !rest.is_empty(), ..WatchStatus::of(watch_id) };
        calls.send(id, out, |out| watch::push_response(out, origin, revision, &status, now));
    }

    if let WatchRead::Compacted(revision) = read {
        send_status(calls, id, &WatchStatus::compacted(watch_id, revision), out);
    }
    if bytes > RESPONSE_FREE_BYTES {
        // The next watcher has to see these bytes in the pool.
        calls.count_responses();
    }
    if matches!(read, WatchRead::More | WatchRead::MidRevision) {
        calls.watching.ready.push_back(watcher);
    }

    if read != WatchRead::MidRevision {
        if fragmented.is_some() {
            end_fragments(calls, id, out);
        }
    } else if let Some(State::Watching(watches)) = calls.state(id) {
        watches.fragmented = Some(watcher);
    }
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

/// Checks the next watch of a call whose client may have lost a permission, so that idle watches end, too. Is done if the call
/// has nothing to check now.
pub fn check_next(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Step {
    let Some(State::Watching(watches)) = calls.state(id) else { return Step::Done };
    // `end_fragments` schedules the check again.
    let (Some(from), None) = (watches.unchecked_from, watches.fragmented) else { return Step::Done };

    let next = watches.all.range(from..).next().map(|(watch_id, watch)| (*watch_id, watch.watcher));
    watches.unchecked_from = next.and_then(|(watch_id, _)| watch_id.checked_add(1));
    let Some((watch_id, watcher)) = next else { return Step::Done };
    is_permitted(calls, watcher, id, watch_id, out);
    Step::More
}

/// Checks whether the client may still see the keys of a watch. Otherwise, cancels the watch.
fn is_permitted(calls: &mut Calls, watcher: WatcherId, id: CallId, watch_id: i64, out: &mut Vec<u8>) -> bool {
    let revision = calls.front.member.node.borrow().mvcc().auth().enforced_revision();
    let Some(State::Watching(watches)) = calls.state(id) else { return false };
    let Some(watch) = watches.all.get_mut(&watch_id) else { return false };
    if std::mem::replace(&mut watch.checked_in, revision) == revision {
        return true;
    }
    let Err(status) = permissions::check_watcher(calls, id, watcher) else { return true };
    if let Some(State::Watching(watches)) = calls.state(id)
        && let Some(watch) = watches.all.remove(&watch_id)
    {
        calls.stop_watching(watch.watcher);
    }
    send_status(calls, id, &WatchStatus { reason: &status.as_text(), ..WatchStatus::canceled(watch_id) }, out);
    false
}

/// Answers a progress request when all watches of the stream have sent everything.
pub fn respond_with_progress(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let front = calls.front;
    let Some(State::Watching(watches)) = calls.state(id) else { return };
    let node = front.member.node.borrow();
    let is_current = |watch: &Watch| watch.has_sent_all() && node.mvcc().is_caught_up(watch.watcher);
    if !watches.wants_progress {
        return;
    }

    if let Some(behind) = watches.all.values().find(|watch| !is_current(watch)) {
        // As in etcd, there is no answer while a watch starts at a later revision, which may never exist.
        watches.wants_progress = !node.mvcc().starts_later(behind.watcher);
        if watches.wants_progress {
            calls.watching.want_progress.push(id);
        }
        return;
    }

    drop(node);
    watches.wants_progress = false;
    send_status(calls, id, &WatchStatus::of(watch::NO_WATCH), out);
}

/// Sends the revision to watches with `progress_notify` that had no response for some time, and schedules the next call.
pub fn send_progress(calls: &mut Calls, out: &mut Vec<u8>) {
    let front = calls.front;
    let (step, mut steps_to_next) = (front.progress_step.get(), None);
    for id in calls.calls_where(|call| matches!(call.state, State::Watching(_))) {
        let Some(State::Watching(watches)) = calls.state(id) else { continue };
        let (node, may_send) = (front.member.node.borrow(), watches.fragmented.is_none());
        let mut due = Vec::new();
        for (watch_id, watch) in watches.all.iter_mut().filter(|(_, watch)| watch.progress_notify) {
            let is_due = step.wrapping_sub(watch.progress_due).cast_signed() >= 0;
            if is_due && may_send && watch.has_sent_all() && node.mvcc().is_caught_up(watch.watcher) {
                watch.progress_due = step.wrapping_add(front.limits.v3.progress_interval);
                due.push(*watch_id);
            }
            let steps = watch.progress_due.wrapping_sub(step).cast_signed().max(1).cast_unsigned();
            steps_to_next = Some(steps.min(steps_to_next.unwrap_or(steps)));
        }
        drop(node);
        for watch_id in due {
            send_status(calls, id, &WatchStatus::of(watch_id), out);
        }
    }
    calls.conn.results.next_progress.set(steps_to_next.map(|steps| step.wrapping_add(steps)));
}
