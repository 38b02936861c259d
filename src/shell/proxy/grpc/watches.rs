//! Watches of the gRPC proxy's clients. Equal watches of different clients share a watch at a member.
//!
//! 1. Each client receives each event once and in order. A new watch starts as a separate watch at the member, and is
//!    merged with an equal one later. Events that a client has already received are filtered.
//! 2. If a member fails, watches continue at another one from their current revision.
//! 3. Only clients with the same token share watches, so a client receives no events without permission. A stream to a member
//!    keeps its login after the token has expired, so a client joins it only if a member still accepts the token.
//! 4. Few requests are in progress at a member, which would otherwise end the stream of all clients if one of them creates or
//!    cancels many watches.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::time::Duration;

use glommio::timer::Timer;

use super::link::ClientHandle;
use super::members::{MEMBER_LEFT, MemberCall, MemberConnections, ResponseHandler};
use crate::api::v3::namespace::Namespace;
use crate::api::v3::rpc::Method;
use crate::api::v3::rpc::schema::{WatchRequest, WatchResponse};
use crate::api::v3::status::{COMPACTED, Code, Status};
use crate::api::v3::watch::{
    DUPLICATE_ID, FRAGMENT_BYTES, NO_WATCH, WatchCommand, WatchUpdate, parse_request, push_cancel, push_create,
    push_progress,
};
use crate::shell::memory::proxy_account::ProxyReservation;
use crate::wire::grpc_call::{MessageAssembler, Metadata};
use crate::wire::http2::frame::StreamId;

/// Pause between attempts to reach a member.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of creations and cancellations on a stream that the member hasn't answered.
const OUTSTANDING_MAX: usize = 4096;
/// Size of a watch in memory without its keys.
const WATCH_BYTES: usize = 512;

/// A client's stream: the number of the client, and the ID of the stream.
type StreamKey = (u64, StreamId);
/// A client's watch: the client, its stream, and the ID of the watch on this stream.
type WatchKey = (u64, StreamId, i64);

struct ClientWatch {
    client: Rc<dyn ClientHandle>,
    /// The first revision that the client hasn't received. 0 for a watch of future events that the member hasn't
    /// confirmed yet.
    next: i64,
    /// Whether the client has received the confirmation of the watch.
    has_begun: bool,
    _held: ProxyReservation,
}

/// A watch at the member.
struct MemberWatch {
    /// The encoded request. Watches with the same request can be merged.
    request: Rc<[u8]>,
    /// The revision from which the watch would continue at another member. 0 means the current one.
    from: i64,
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
    watcher: ClientWatch,
}

#[derive(Default)]
struct WatchTable {
    last_id: i64,
    all: BTreeMap<i64, MemberWatch>,
    by_key: BTreeMap<WatchKey, i64>,
    paused: BTreeMap<WatchKey, PausedWatch>,
    /// For each request, the confirmed watch into which others are merged.
    by_request: BTreeMap<Rc<[u8]>, i64>,
    /// The stream to a member.
    call: Option<MemberCall>,
    is_connecting: bool,
    /// Watches that weren't requested yet.
    to_create: BTreeSet<i64>,
    /// Requested watches that the member hasn't confirmed yet. The IDs ascend in the order of the requests.
    unconfirmed: BTreeSet<i64>,
    /// Watches without clients whose cancellation wasn't requested yet.
    to_cancel: BTreeSet<i64>,
    /// Watches whose cancellation the member hasn't confirmed yet.
    cancelling: BTreeSet<i64>,
    /// Clients whose request for a progress notification waits for `to_create`.
    to_report: BTreeMap<StreamKey, Rc<dyn ClientHandle>>,
    /// Clients whose request for a progress notification was sent.
    progress_requests: BTreeMap<StreamKey, Rc<dyn ClientHandle>>,
    gathered: MessageAssembler,
    /// The header of the member's last response.
    header: Vec<u8>,
}

/// The groups that further clients can join, by the metadata that their clients send.
type SharedGroups = RefCell<BTreeMap<Metadata, Weak<WatchGroup>>>;

/// Finds the group for a client's stream.
pub struct WatchGroups {
    all: Rc<SharedGroups>,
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
    /// The table that lists this group, unless the group is for one stream.
    listed_in: Option<Rc<SharedGroups>>,
    watches: RefCell<WatchTable>,
}

impl WatchGroups {
    pub fn new(members: &Rc<MemberConnections>, namespace: &Rc<Option<Namespace>>) -> Self {
        Self { all: Rc::default(), members: Rc::clone(members), namespace: Rc::clone(namespace) }
    }

    /// Returns the group for this metadata, unless a member has to accept the token first. Members check each watch of a
    /// stream without a token, and the first one of a new stream.
    pub fn without_check(&self, metadata: &Metadata) -> Option<Rc<WatchGroup>> {
        (metadata.token.is_none() || !self.all.borrow().contains_key(metadata)).then(|| self.shared(metadata))
    }

    /// Returns the group for this metadata if a member accepts the token. Otherwise the client gets a group of its own, in
    /// which it receives the member's responses to this token.
    pub async fn after_check(&self, metadata: &Metadata) -> Rc<WatchGroup> {
        if self.members.accepts(metadata).await { self.shared(metadata) } else { self.create(metadata, None) }
    }

    fn shared(&self, metadata: &Metadata) -> Rc<WatchGroup> {
        if let Some(group) = self.all.borrow().get(metadata).and_then(Weak::upgrade) {
            return group;
        }
        let group = self.create(metadata, Some(Rc::clone(&self.all)));
        self.all.borrow_mut().insert(metadata.clone(), Rc::downgrade(&group));
        group
    }

    fn create(&self, metadata: &Metadata, listed_in: Option<Rc<SharedGroups>>) -> Rc<WatchGroup> {
        Rc::new_cyclic(|me| WatchGroup {
            members: Rc::clone(&self.members),
            namespace: Rc::clone(&self.namespace),
            metadata: metadata.clone(),
            me: Weak::clone(me),
            listed_in,
            watches: RefCell::default(),
        })
    }
}

impl Drop for WatchGroup {
    fn drop(&mut self) {
        if let Some(all) = &self.listed_in {
            all.borrow_mut().remove(&self.metadata);
        }
    }
}

impl WatchGroup {
    /// Processes a client's message. `next` is the next ID for a new watch on its stream. Returns the new value of
    /// `next`.
    ///
    /// # Errors
    /// The message is invalid or there are too many watches, and the stream must end.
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

        match parse_request(message)? {
            None => Ok(next),
            Some(WatchCommand::Progress) => {
                let mut watches = self.watches.borrow_mut();
                let all = (client.number(), stream, i64::MIN)..=(client.number(), stream, i64::MAX);
                // Members don't answer these requests either if the stream has no watches.
                if watches.by_key.range(all.clone()).next().is_none() && watches.paused.range(all).next().is_none() {
                    return Ok(next);
                }
                watches.to_report.insert((client.number(), stream), Rc::clone(client));
                watches.send_requests();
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
                let response = WatchUpdate::rejected(&header, &reason);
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
                        let response = WatchUpdate::rejected(&header, DUPLICATE_ID);
                        send_all(client, stream, &response.messages(NO_WATCH, 0, usize::MAX));
                        return Ok(next);
                    }
                    id => (id, next),
                };

                let mut request = Vec::new();
                push_create(&mut request, &create, 0, 0);
                let (from, held) =
                    (create.request.start_revision, client.reserve_lasting(WATCH_BYTES + request.len())?);
                let watcher = ClientWatch { client: Rc::clone(client), next: from, has_begun: false, _held: held };
                watches.begin(request.into(), from, BTreeMap::from([((client.number(), stream, id), watcher)]));

                watches.send_requests();
                drop(watches);
                self.connect_if_needed(Duration::ZERO);
                Ok(next)
            }
        }
    }

    /// Cancels a watch. Returns false if it doesn't exist.
    fn leave(&self, key: WatchKey) -> bool {
        let mut watches = self.watches.borrow_mut();
        let was_there = watches.leave(key).is_some();
        watches.send_requests();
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
        watches.to_report.remove(&(client, stream));
        watches.progress_requests.remove(&(client, stream));
        for key in all {
            watches.leave(key);
        }
        watches.send_requests();
        let idle = watches.take_call_if_idle();
        drop(watches);
        idle.iter().for_each(MemberCall::cancel);
    }

    /// Resumes the paused watches of a stream, because the client has read enough.
    pub fn resume(&self, client: u64, stream: StreamId) {
        let mut watches = self.watches.borrow_mut();
        let keys = (client, stream, i64::MIN)..=(client, stream, i64::MAX);
        let all: Vec<WatchKey> = watches.paused.range(keys).map(|(key, _)| *key).collect();

        // Otherwise the member would send the same events for each of the equal watches.
        let mut equal = BTreeMap::<_, BTreeMap<_, _>>::new();
        for key in all {
            if let Some(PausedWatch { request, watcher }) = watches.paused.remove(&key) {
                equal.entry((request, watcher.next)).or_default().insert(key, watcher);
            }
        }
        for ((request, from), watchers) in equal {
            watches.begin(request, from, watchers);
        }
        watches.send_requests();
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

        let recipients = watches.process(&response, part_bytes);
        watches.send_requests();
        let idle = watches.take_call_if_idle();
        drop(watches);
        idle.iter().for_each(MemberCall::cancel);

        let created = response.created;
        for (client, stream, id) in recipients {
            // If a member rejects a watch that existed at another member before, the client only receives the end of the watch.
            response.created = created && !(response.canceled && id != NO_WATCH);
            send_all(&client, stream, &response.messages(id, 0, part_bytes));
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
        watches.take_call();
        let status =
            outcome.err().unwrap_or_else(|| Status::fixed(Code::Unavailable, "the member has ended the stream"));
        if status == MEMBER_LEFT {
            drop(watches);
            return self.connect_if_needed(Duration::ZERO);
        }
        // Clients that want to be notified of a missing leader decide themselves how to continue.
        if status.code == Code::Unavailable && !self.metadata.needs_leader {
            drop(watches);
            return self.connect_if_needed(RETRY_PAUSE);
        }
        let streams: BTreeMap<StreamKey, Rc<dyn ClientHandle>> = watches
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

/// A recipient of a response without events: the client, its stream, and the ID of the watch there.
type Recipient = (Rc<dyn ClientHandle>, StreamId, i64);

impl WatchTable {
    /// Whether no client needs a member. Paused watches are requested again later.
    fn is_idle(&self) -> bool {
        self.all.is_empty() && self.to_report.is_empty() && self.progress_requests.is_empty()
    }

    /// Removes the stream to the member, and its requests.
    fn take_call(&mut self) -> Option<MemberCall> {
        (self.to_create, self.unconfirmed, self.to_cancel, self.cancelling, self.gathered) = Default::default();
        self.call.take()
    }

    /// Removes the stream to the member if no client needs it.
    fn take_call_if_idle(&mut self) -> Option<MemberCall> {
        if self.is_idle() { self.take_call() } else { None }
    }

    /// Creates a watch at the member for these clients.
    fn begin(&mut self, request: Rc<[u8]>, from: i64, watchers: BTreeMap<WatchKey, ClientWatch>) {
        self.last_id += 1;
        let id = self.last_id;
        self.by_key.extend(watchers.keys().map(|key| (*key, id)));
        self.all.insert(id, MemberWatch { request, from, is_replay: from != 0, watchers, parts: Vec::new() });
        self.to_create.insert(id);
    }

    /// Sends waiting requests to the member, as far as [`OUTSTANDING_MAX`] and the flow-control windows allow.
    fn send_requests(&mut self) {
        let Some(call) = self.call.as_ref().filter(|_| !self.is_idle()) else { return };
        loop {
            // Each response of the member leads here again.
            let outstanding = self.unconfirmed.len() + self.cancelling.len();
            if outstanding >= OUTSTANDING_MAX || (outstanding > 0 && !call.has_room()) {
                break;
            }

            if let Some(id) = self.to_cancel.pop_first() {
                call.send(|out| push_cancel(out, id));
                self.cancelling.insert(id);
            } else if let Some(id) = self.to_create.pop_first() {
                let watch = &self.all[&id];
                if let Ok(Some(WatchCommand::Create(create))) = parse_request(&watch.request) {
                    call.send(|out| push_create(out, &create, id, watch.from));
                    self.unconfirmed.insert(id);
                }
            } else {
                break;
            }
        }

        // The member's answer only covers the watches that it knows.
        if self.to_create.is_empty() && !self.to_report.is_empty() {
            call.send(push_progress);
            self.progress_requests.extend(std::mem::take(&mut self.to_report));
        }
    }

    /// Repeats all requests on a new stream to a member.
    fn request_all(&mut self) {
        for watch in self.all.values_mut() {
            watch.parts.clear();
            watch.is_replay = watch.from != 0;
        }
        self.by_request.clear();
        self.to_create = self.all.keys().copied().collect();
        self.to_report.append(&mut self.progress_requests);
        self.send_requests();
    }

    /// Removes a client's watch, and the watch at the member if it has no other clients.
    fn leave(&mut self, key: WatchKey) -> Option<PausedWatch> {
        let Some(id) = self.by_key.remove(&key) else { return self.paused.remove(&key) };
        let watch = self.all.get_mut(&id)?;
        let left = PausedWatch { request: Rc::clone(&watch.request), watcher: watch.watchers.remove(&key)? };
        if watch.watchers.is_empty() {
            self.cancel(id);
        }
        Some(left)
    }

    /// Removes a watch, also at the member.
    fn cancel(&mut self, id: i64) -> Option<MemberWatch> {
        if self.call.is_some() && !self.to_create.contains(&id) {
            self.to_cancel.insert(id);
        }
        self.forget(id)
    }

    fn forget(&mut self, id: i64) -> Option<MemberWatch> {
        let watch = self.all.remove(&id)?;
        self.to_create.remove(&id);
        if self.by_request.get(&watch.request) == Some(&id) {
            self.by_request.remove(&watch.request);
        }
        Some(watch)
    }

    /// Updates the watches with a response, and sends its events in parts of `part_bytes`. The recipients of other responses
    /// are returned instead, because sending these can end a stream and its watches.
    fn process(&mut self, response: &WatchUpdate<'_>, part_bytes: usize) -> Vec<Recipient> {
        response.header.clone_into(&mut self.header);
        let id = match (response.created, response.id) {
            // A rejected watch has no ID, but members answer requests in order.
            (true, NO_WATCH) => self.unconfirmed.pop_first().unwrap_or(NO_WATCH),
            (true, id) => {
                self.unconfirmed.remove(&id);
                id
            }
            (false, NO_WATCH) => {
                // Clients with paused watches haven't received all events up to this revision.
                let has_paused = |&(number, stream): &StreamKey| {
                    self.paused.range((number, stream, i64::MIN)..=(number, stream, i64::MAX)).next().is_some()
                };
                let current =
                    std::mem::take(&mut self.progress_requests).into_iter().filter(|(key, _)| !has_paused(key));
                return current.map(|((_, stream), client)| (client, stream, NO_WATCH)).collect();
            }
            (false, id) => id,
        };
        if response.canceled {
            // The member doesn't answer the cancellation of a watch that it has ended itself.
            self.to_cancel.remove(&id);
            self.cancelling.remove(&id);
        }
        let Some(watch) = self.all.get_mut(&id) else { return Vec::new() };

        let next = response.next().map(|next| next.max(watch.from));
        // A watch that starts at an earlier revision has not delivered any events yet.
        let next = if response.created && watch.from != 0 { Some(watch.from) } else { next };
        let (mut recipients, mut paused) = (Vec::new(), Vec::new());
        for (key @ (_, stream, id), watcher) in &mut watch.watchers {
            let is_new = !response.created || response.canceled || !watcher.has_begun;
            if is_new && response.is_for(watcher.next) {
                if !response.has_events() {
                    let shown =
                        if response.created && response.canceled && !watcher.has_begun { NO_WATCH } else { *id };
                    recipients.push((Rc::clone(&watcher.client), *stream, shown));
                } else if watcher.client.takes_events() {
                    // Each copy counts before the next one is made, because a client can have many equal watches.
                    watcher.client.send_events(*stream, &response.messages(*id, watcher.next, part_bytes));
                } else {
                    paused.push(*key);
                    continue;
                }
            }
            watcher.has_begun = true;
            watcher.next = next.unwrap_or(0).max(watcher.next);
        }
        watch.from = next.unwrap_or(watch.from);

        for key in paused {
            if let Some(paused) = self.leave(key) {
                self.paused.insert(key, paused);
            }
        }
        if response.canceled {
            let watch = self.forget(id);
            for key in watch.iter().flat_map(|watch| watch.watchers.keys()) {
                self.by_key.remove(key);
            }
        } else {
            self.join(id);
        }
        recipients
    }

    /// Merges a watch that has received a response into an equal one that hasn't progressed further. This takes no more time
    /// than passing the response to the clients.
    fn join(&mut self, id: i64) {
        let Some(watch) = self.all.get(&id) else { return };
        let target_id = self.by_request.entry(Rc::clone(&watch.request)).or_insert(id);
        let target = &self.all[&*target_id];
        // No merge during a replay: clients that are up to date would have to wait for it, and lose their watch if its
        // revision was compacted.
        if target.is_replay && target.from != watch.from {
            *target_id = id;
        }
        let target_id = *target_id;
        if target_id == id || target.from > watch.from {
            return;
        }

        let Some(gone) = self.cancel(id) else { return };
        self.by_key.extend(gone.watchers.keys().map(|key| (*key, target_id)));
        if let Some(target) = self.all.get_mut(&target_id) {
            target.watchers.extend(gone.watchers);
        }
    }
}
