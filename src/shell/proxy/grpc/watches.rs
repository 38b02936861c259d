//! Watches of the gRPC proxy's clients. Equal watches of different clients share a watch at a member.
//!
//! 1. Each client receives each event once and in order. A new watch starts as a separate watch at the member, and is
//!    merged with an equal one later. Events that a client has already received are filtered.
//! 2. If a member fails, watches continue at another one from their current revision.
//! 3. Only clients with the same token share watches, so a client receives no events without permission.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Duration;

use glommio::timer::Timer;

use super::link::ClientHandle;
use super::members::{MemberCall, MemberConnections, ResponseHandler};
use crate::api::v3::json::schema::{WatchRequest, WatchResponse};
use crate::api::v3::method::Method;
use crate::api::v3::namespace::Namespace;
use crate::api::v3::status::{COMPACTED, Code, Status};
use crate::api::v3::watch::{
    DUPLICATE_ID, FRAGMENT_BYTES, NO_WATCH, WatchCommand, WatchUpdate, push_cancel, push_create, push_progress, wish,
};
use crate::wire::grpc_call::{MessageAssembler, Metadata};
use crate::wire::http2::frame::StreamId;

/// Pause between attempts to reach a member.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A client's watch: the client, its stream, and the ID of the watch on this stream.
type WatchKey = (u64, StreamId, i64);

struct ClientWatch {
    client: Rc<dyn ClientHandle>,
    /// The first revision that the client hasn't received. 0 for a watch of future events that the member hasn't
    /// confirmed yet.
    next: i64,
    /// Whether the client has received the confirmation of the watch.
    has_begun: bool,
}

/// A watch at the member.
struct MemberWatch {
    /// The encoded request. Watches with the same request can be merged.
    request: Rc<[u8]>,
    /// The revision from which the watch would continue at another member. 0 means the current one.
    from: i64,
    /// Whether the member has confirmed the watch.
    has_begun: bool,
    /// Whether the watch was requested from the member with a start revision, so that the member may first send old
    /// events. Stays set after the watch has caught up.
    is_replay: bool,
    watchers: BTreeMap<WatchKey, ClientWatch>,
    /// The received parts of a fragmented response.
    parts: Vec<Vec<u8>>,
}

/// A watch that is paused until the client has read more.
struct PausedWatch {
    request: Rc<[u8]>,
    next: i64,
}

#[derive(Default)]
struct WatchTable {
    last_id: i64,
    all: BTreeMap<i64, MemberWatch>,
    by_key: BTreeMap<WatchKey, i64>,
    paused: BTreeMap<WatchKey, PausedWatch>,
    /// IDs of watches by request.
    by_request: BTreeMap<Rc<[u8]>, BTreeSet<i64>>,
    /// The stream to a member.
    call: Option<MemberCall>,
    is_connecting: bool,
    /// Requested watches that the member hasn't confirmed yet, in order.
    unconfirmed: VecDeque<i64>,
    /// Clients that have requested a progress notification.
    progress_requests: Vec<(Rc<dyn ClientHandle>, StreamId)>,
    gathered: MessageAssembler,
    /// The header of the member's last response.
    header: Vec<u8>,
}

/// All groups, by the metadata that their clients send.
pub struct WatchGroups {
    all: RefCell<BTreeMap<Metadata, Weak<WatchGroup>>>,
    members: Rc<MemberConnections>,
    namespace: Rc<Option<Namespace>>,
}

/// The watches of all clients that send the same metadata, such as the token. A member would treat these clients
/// equally, so they can share a stream to it.
pub struct WatchGroup {
    members: Rc<MemberConnections>,
    namespace: Rc<Option<Namespace>>,
    metadata: Metadata,
    me: Weak<Self>,
    watches: RefCell<WatchTable>,
}

impl WatchGroups {
    pub fn new(members: &Rc<MemberConnections>, namespace: &Rc<Option<Namespace>>) -> Self {
        Self { all: RefCell::default(), members: Rc::clone(members), namespace: Rc::clone(namespace) }
    }

    /// Returns the group for this metadata.
    pub fn of(&self, metadata: Metadata) -> Rc<WatchGroup> {
        let mut all = self.all.borrow_mut();
        if let Some(group) = all.get(&metadata).and_then(Weak::upgrade) {
            return group;
        }
        all.retain(|_, group| group.strong_count() > 0);
        let group = Rc::new_cyclic(|me| WatchGroup {
            members: Rc::clone(&self.members),
            namespace: Rc::clone(&self.namespace),
            metadata: metadata.clone(),
            me: Weak::clone(me),
            watches: RefCell::default(),
        });
        all.insert(metadata, Rc::downgrade(&group));
        group
    }
}

impl WatchGroup {
    /// Processes a client's message. `next` is the next ID for a new watch on its stream. Returns the new value of
    /// `next`.
    ///
    /// # Errors
    /// The message is invalid, and the stream must end.
    pub fn message(
        &self,
        client: &Rc<dyn ClientHandle>,
        stream: StreamId,
        next: i64,
        message: &[u8],
    ) -> Result<i64, Status> {
        let mut inside = Vec::new();
        let message = match &*self.namespace {
            Some(namespace) => {
                namespace.enter(&WatchRequest, message, &mut inside)?;
                &inside[..]
            }
            None => message,
        };
        match wish(message)? {
            None => Ok(next),
            Some(WatchCommand::Progress) => {
                let mut watches = self.watches.borrow_mut();
                let all = (client.number(), stream, i64::MIN)..=(client.number(), stream, i64::MAX);
                // Members don't answer these requests either if the stream has no watches.
                if watches.by_key.range(all.clone()).next().is_none() && watches.paused.range(all).next().is_none() {
                    return Ok(next);
                }
                watches.progress_requests.push((Rc::clone(client), stream));
                watches.send(push_progress);
                drop(watches);
                self.connect_if_needed(Duration::ZERO);
                Ok(next)
            }
            Some(WatchCommand::Cancel(id)) => {
                if self.leave((client.number(), stream, id)) {
                    let header = self.watches.borrow().header.clone();
                    let response = WatchUpdate::canceled(&header);
                    send_all(client, stream, &response.messages(id, 0, usize::MAX));
                }
                Ok(next)
            }
            Some(WatchCommand::Create(create)) if create.request.start_revision < 0 => {
                let header = self.watches.borrow().header.clone();
                let reason = COMPACTED.message;
                let response = WatchUpdate::refused(&header, &reason);
                send_all(client, stream, &response.messages(NO_WATCH, 0, usize::MAX));
                Ok(next)
            }
            Some(WatchCommand::Create(create)) => {
                let mut watches = self.watches.borrow_mut();
                let is_taken = |id: i64| {
                    let key = (client.number(), stream, id);
                    watches.by_key.contains_key(&key) || watches.paused.contains_key(&key)
                };
                let (id, next) = match create.id {
                    0 => {
                        let id = (next..).find(|id| !is_taken(*id)).expect("there are more IDs than watches");
                        (id, id + 1)
                    }
                    id if is_taken(id) => {
                        let header = watches.header.clone();
                        drop(watches);
                        let response = WatchUpdate::refused(&header, DUPLICATE_ID);
                        send_all(client, stream, &response.messages(NO_WATCH, 0, usize::MAX));
                        return Ok(next);
                    }
                    id => (id, next),
                };
                let mut request = Vec::new();
                push_create(&mut request, &create, 0, 0);
                let from = create.request.start_revision;
                watches.begin((client, (client.number(), stream, id)), request.into(), from, false);
                drop(watches);
                self.connect_if_needed(Duration::ZERO);
                Ok(next)
            }
        }
    }

    /// Cancels a watch. Returns false if it doesn't exist.
    fn leave(&self, key: WatchKey) -> bool {
        let mut watches = self.watches.borrow_mut();
        let was_there = watches.leave(key);
        let idle = watches.take_call_if_idle();
        drop(watches);
        idle.iter().for_each(MemberCall::cancel);
        was_there
    }

    /// Removes a client's stream.
    pub fn leave_all(&self, client: u64, stream: StreamId) {
        let keys = || (client, stream, i64::MIN)..=(client, stream, i64::MAX);
        let mut watches = self.watches.borrow_mut();
        let begun = watches.by_key.range(keys()).map(|(key, _)| *key);
        let all: Vec<WatchKey> = begun.chain(watches.paused.range(keys()).map(|(key, _)| *key)).collect();
        watches.progress_requests.retain(|(other, id)| (other.number(), *id) != (client, stream));
        for key in all {
            watches.leave(key);
        }
        let idle = watches.take_call_if_idle();
        drop(watches);
        idle.iter().for_each(MemberCall::cancel);
    }

    /// Resumes the paused watches of a stream, because the client has read enough.
    pub fn resume(&self, client: &Rc<dyn ClientHandle>, stream: StreamId) {
        let number = client.number();
        let mut watches = self.watches.borrow_mut();
        let keys = (number, stream, i64::MIN)..=(number, stream, i64::MAX);
        let all: Vec<WatchKey> = watches.paused.range(keys).map(|(key, _)| *key).collect();
        for key in all {
            if let Some(PausedWatch { request, next }) = watches.paused.remove(&key) {
                watches.begin((client, key), request, next, true);
            }
        }
        drop(watches);
        self.connect_if_needed(Duration::ZERO);
    }

    /// Opens a stream to a member after `pause`, if there is none and a client needs it.
    fn connect_if_needed(&self, pause: Duration) {
        let Some(me) = self.me.upgrade() else { return };
        let mut watches = self.watches.borrow_mut();
        if watches.call.is_some() || watches.is_idle() || std::mem::replace(&mut watches.is_connecting, true) {
            return;
        }
        drop(watches);
        glommio::spawn_local(async move {
            if !pause.is_zero() {
                Timer::new(pause).await;
            }
            let handler: Rc<dyn ResponseHandler> = Rc::clone(&me) as _;
            let found = loop {
                match me.members.call(Method::Watch, &me.metadata, &handler).await {
                    Ok(call) => break Some(call),
                    Err(_) if me.watches.borrow().is_idle() => break None,
                    Err(_) => Timer::new(RETRY_PAUSE).await,
                };
            };
            let mut watches = me.watches.borrow_mut();
            watches.is_connecting = false;
            watches.call = found;
            watches.request_all();
            let idle = watches.take_call_if_idle();
            drop(watches);
            idle.iter().for_each(MemberCall::cancel);
        })
        .detach();
    }

    /// Processes a response of the member.
    fn receive(&self, message: &[u8]) {
        let mut outside = Vec::new();
        let message = match &*self.namespace {
            Some(namespace) if namespace.leave(&WatchResponse, message, &mut outside).is_ok() => &outside[..],
            _ => message,
        };
        let response = match WatchUpdate::read(message) {
            Ok(response) => response,
            Err(error) => return tracing::warn!("ignored an invalid watch response of a member: {error}"),
        };
        let mut watches = self.watches.borrow_mut();
        // The parts of a fragmented response are collected and sent together. Otherwise other messages could come
        // between them, and parts could be repeated if the member fails.
        let parts = match watches.all.get_mut(&response.id) {
            Some(watch) if response.fragment => return watch.parts.push(message.to_vec()),
            Some(watch) => std::mem::take(&mut watch.parts),
            None => Vec::new(),
        };
        let mut parts = if response.canceled { Vec::new() } else { parts };
        let part_bytes = if parts.is_empty() { usize::MAX } else { FRAGMENT_BYTES };
        parts.push(message.to_vec());
        let mut all = parts.iter().filter_map(|part| WatchUpdate::read(part).ok());
        let Some(mut response) = all.next() else { return };
        all.for_each(|part| response.join(part));
        let recipients = watches.process(&response);
        let idle = watches.take_call_if_idle();
        drop(watches);
        idle.iter().for_each(MemberCall::cancel);
        let created = response.created;
        for (client, stream, id, from) in recipients {
            // If a member rejects a watch that existed at another member before, the client only receives the end of the watch.
            response.created = created && !(response.canceled && id != NO_WATCH);
            let messages = response.messages(id, from, part_bytes);
            if response.has_events() {
                client.send_events(stream, &messages);
            } else {
                send_all(&client, stream, &messages);
            }
        }
    }
}

impl ResponseHandler for WatchGroup {
    fn data(&self, call: &MemberCall, bytes: &[u8]) {
        let mut gathered = std::mem::take(&mut self.watches.borrow_mut().gathered);
        gathered.add(bytes, |message| self.receive(message));
        let mut watches = self.watches.borrow_mut();
        // If no client is left, the stream was already cancelled.
        if watches.call.is_some() {
            watches.gathered = gathered;
            call.resume();
        }
    }

    fn ended(&self, outcome: Result<(), Status>) {
        let mut watches = self.watches.borrow_mut();
        watches.call = None;
        watches.gathered = MessageAssembler::default();
        let status =
            outcome.err().unwrap_or_else(|| Status::fixed(Code::Unavailable, "the member has ended the stream"));
        // Clients that want to be notified of a missing leader decide themselves how to continue.
        if status.code == Code::Unavailable && !self.metadata.needs_leader {
            drop(watches);
            return self.connect_if_needed(RETRY_PAUSE);
        }
        let streams: BTreeMap<(u64, StreamId), Rc<dyn ClientHandle>> = watches
            .all
            .values()
            .flat_map(|watch| &watch.watchers)
            .map(|((number, stream, _), watcher)| ((*number, *stream), Rc::clone(&watcher.client)))
            .collect();
        drop(watches);
        for ((_, stream), client) in streams {
            client.end(stream, Err(status.clone()));
        }
    }
}

fn send_all(client: &Rc<dyn ClientHandle>, stream: StreamId, messages: &[Vec<u8>]) {
    for message in messages {
        client.send(stream, message);
    }
}

/// A recipient of a response: the client, its stream, the ID of the watch there, and the first revision that the client
/// hasn't received.
type Recipient = (Rc<dyn ClientHandle>, StreamId, i64, i64);

impl WatchTable {
    /// Whether no client needs a member. Paused watches are requested again later.
    fn is_idle(&self) -> bool {
        self.all.is_empty() && self.progress_requests.is_empty()
    }

    /// Removes the stream to the member if no client needs it.
    fn take_call_if_idle(&mut self) -> Option<MemberCall> {
        if !self.is_idle() {
            return None;
        }
        self.unconfirmed.clear();
        self.gathered = MessageAssembler::default();
        self.call.take()
    }

    /// Sends a message to the member, if there is a stream.
    fn send(&self, encode: impl FnOnce(&mut Vec<u8>)) {
        if let Some(call) = &self.call {
            call.send(encode);
        }
    }

    /// Creates a watch. `has_begun` is set if the client already knows it.
    fn begin(
        &mut self,
        (client, key): (&Rc<dyn ClientHandle>, WatchKey),
        request: Rc<[u8]>,
        from: i64,
        has_begun: bool,
    ) {
        self.last_id += 1;
        let id = self.last_id;
        let watcher = ClientWatch { client: Rc::clone(client), next: from, has_begun };
        self.by_request.entry(Rc::clone(&request)).or_default().insert(id);
        let watchers = BTreeMap::from([(key, watcher)]);
        self.all.insert(
            id,
            MemberWatch { request, from, has_begun: false, is_replay: from != 0, watchers, parts: Vec::new() },
        );
        self.by_key.insert(key, id);
        self.ask(id);
    }

    /// Requests a watch from the member, starting at [`MemberWatch::from`].
    fn ask(&mut self, id: i64) {
        let Some(watch) = self.all.get(&id).filter(|_| self.call.is_some()) else { return };
        if let Ok(Some(WatchCommand::Create(create))) = wish(&watch.request) {
            self.send(|out| push_create(out, &create, id, watch.from));
            self.unconfirmed.push_back(id);
        }
    }

    /// Repeats all requests on a new stream to a member.
    fn request_all(&mut self) {
        self.unconfirmed.clear();
        for watch in self.all.values_mut() {
            watch.parts.clear();
            watch.is_replay = watch.from != 0;
        }
        for id in self.all.keys().copied().collect::<Vec<_>>() {
            self.ask(id);
        }
        if !self.progress_requests.is_empty() {
            self.send(push_progress);
        }
    }

    fn leave(&mut self, key: WatchKey) -> bool {
        let Some(id) = self.by_key.remove(&key) else { return self.paused.remove(&key).is_some() };
        if let Some(watch) = self.all.get_mut(&id) {
            watch.watchers.remove(&key);
            if watch.watchers.is_empty() {
                self.forget(id);
                self.send(|out| push_cancel(out, id));
            }
        }
        true
    }

    fn forget(&mut self, id: i64) -> Option<MemberWatch> {
        let watch = self.all.remove(&id)?;
        if let Some(ids) = self.by_request.get_mut(&watch.request) {
            ids.remove(&id);
            if ids.is_empty() {
                self.by_request.remove(&watch.request);
            }
        }
        Some(watch)
    }

    /// Updates the watches with a response, and returns its recipients.
    fn process(&mut self, response: &WatchUpdate<'_>) -> Vec<Recipient> {
        response.header.clone_into(&mut self.header);
        let id = match (response.created, response.id) {
            // A rejected watch has no ID, but members answer requests in order.
            (true, NO_WATCH) => self.unconfirmed.pop_front().unwrap_or(NO_WATCH),
            (true, id) => {
                self.unconfirmed.retain(|other| *other != id);
                id
            }
            (false, NO_WATCH) => {
                // Clients with paused watches haven't received all events up to this revision.
                let has_paused = |number, stream| {
                    self.paused.range((number, stream, i64::MIN)..=(number, stream, i64::MAX)).next().is_some()
                };
                let mut progress_requests = std::mem::take(&mut self.progress_requests);
                progress_requests.retain(|(client, stream)| !has_paused(client.number(), *stream));
                return progress_requests.into_iter().map(|(client, stream)| (client, stream, NO_WATCH, 0)).collect();
            }
            (false, id) => id,
        };
        let Some(watch) = self.all.get_mut(&id) else { return Vec::new() };
        if response.created && !response.canceled {
            watch.has_begun = true;
        }
        let next = response.next().map(|next| next.max(watch.from));
        // A watch that starts at an earlier revision has not delivered any events yet.
        let next = if response.created && watch.from != 0 { Some(watch.from) } else { next };
        let (mut recipients, mut paused) = (Vec::new(), Vec::new());
        for (key @ (_, stream, id), watcher) in &mut watch.watchers {
            let is_new = !response.created || response.canceled || !watcher.has_begun;
            if is_new && response.is_for(watcher.next) {
                if response.has_events() && !watcher.client.takes_events() {
                    paused.push((*key, PausedWatch { request: Rc::clone(&watch.request), next: watcher.next }));
                    continue;
                }
                let shown = if response.created && response.canceled && !watcher.has_begun { NO_WATCH } else { *id };
                recipients.push((Rc::clone(&watcher.client), *stream, shown, watcher.next));
            }
            watcher.has_begun = true;
            watcher.next = next.unwrap_or(0).max(watcher.next);
        }
        watch.from = next.unwrap_or(watch.from);
        if response.canceled {
            let watch = self.forget(id);
            for key in watch.iter().flat_map(|watch| watch.watchers.keys()) {
                self.by_key.remove(key);
            }
        } else {
            self.join(id);
        }
        for (key, paused) in paused {
            self.leave(key);
            self.paused.insert(key, paused);
        }
        recipients
    }

    /// Merges a watch with an equal one. Both continue from the revision of the one that has progressed less.
    fn join(&mut self, id: i64) {
        let Some(watch) = self.all.get(&id).filter(|watch| watch.has_begun) else { return };
        let Some(ids) = self.by_request.get(&watch.request) else { return };
        let progress = |id: i64| self.all.get(&id).filter(|watch| watch.has_begun).map(|watch| (watch.from, id));
        let Some(other) = ids.iter().filter(|other| **other != id).find_map(|other| progress(*other)) else { return };
        let (behind, ahead) = if other <= (watch.from, id) { (other.1, id) } else { (id, other.1) };
        // No merge during a replay: clients that are up to date would have to wait for it, and lose their watch if its
        // revision was compacted.
        let from = |id| self.all.get(&id).map(|watch| watch.from);
        if self.all.get(&behind).is_some_and(|watch| watch.is_replay) && from(behind) < from(ahead) {
            return;
        }
        let Some(gone) = self.forget(ahead) else { return };
        self.send(|out| push_cancel(out, ahead));
        for key in gone.watchers.keys() {
            self.by_key.insert(*key, behind);
        }
        if let Some(watch) = self.all.get_mut(&behind) {
            watch.watchers.extend(gone.watchers);
        }
    }
}
