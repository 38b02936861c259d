//! Serves a client of the gRPC proxy: passes its calls to members, and their responses to the client.
//!
//! 1. A request is received completely before it is sent to a member. The size of incomplete requests is limited
//!    (`net/budget.rs`).
//! 2. While a client doesn't read, its responses wait at the member, and its watches are paused.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::leases::RenewalGroup;
use super::link::{ClientHandle, Http2Link};
use super::members::{MemberCall, ResponseHandler};
use super::state::GrpcProxyState;
use super::watches::WatchGroup;
use crate::api::v3::method::{Method, of_proxy};
use crate::api::v3::namespace::Namespace;
use crate::api::v3::registry::push_list;
use crate::api::v3::status::{self, Code, Status};
use crate::shell::net::budget::BudgetShare;
use crate::shell::net::stream::Stream;
use crate::shell::net::transfer;
use crate::shell::net::turns::ClientNetwork;
use crate::wire::grpc::{self, GrpcCall, GrpcCallError, Inbox, Received};
use crate::wire::grpc_call::{MessageAssembler, Metadata};
use crate::wire::http2::connection::{Http2Connection, Http2Error, Http2Event};
use crate::wire::http2::field::HeaderField;
use crate::wire::http2::frame::{ErrorCode, StreamId};

/// Maximum size of the data that is buffered for a client beyond its flow-control windows before its watches are
/// paused. Also the limit for other messages on a stream that the client doesn't read.
const UNREAD_BYTES_MAX: usize = 4 << 20;

/// Incoming messages may exceed `--max-send-bytes` by this size, as in members. [`GrpcClient::pass`] then rejects
/// requests above `--max-send-bytes`.
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;
/// Time limit for more data while a request is incomplete. It begins again whenever there is new output for the client.
const PATIENCE: Duration = Duration::from_secs(60);
/// Time limit for sending the rest of the output to a client that has violated the protocol.
const GOAWAY_LIMIT: Duration = Duration::from_secs(5);

/// The state of a stream.
#[derive(Default)]
pub struct CallState {
    call: GrpcCall,
    metadata: Metadata,
    inbox: Inbox,
    /// Size of the messages that were sent since the flow-control window of this stream was last open.
    unread: usize,
    state: CallStage,
}

/// The progress of a call.
#[derive(Default)]
enum CallStage {
    /// The response is complete or requires no further input.
    #[default]
    Served,
    /// The request is incomplete.
    Receiving(Method),
    /// A member sends the response. The flag is set while the client must read before the member may continue.
    Passing(MemberCall, bool),
    /// A stream of watches, and the next ID for a new watch.
    Watching(Rc<WatchGroup>, i64),
    /// A stream of lease renewals, the number of renewals in progress, and whether the client has closed its side.
    Renewing(Rc<RenewalGroup>, usize, bool),
}

/// See the module documentation.
pub struct GrpcClient {
    number: u64,
    shared: Rc<GrpcProxyState>,
    link: Http2Link<CallState>,
    /// Size of this client's incomplete requests. `budget` counts it toward the limit that all clients share.
    gathering: Cell<usize>,
    budget: BudgetShare,
    /// Whether watches are paused until the client has read more.
    has_paused: Cell<bool>,
}

/// Serves a client with HTTP/2 until it leaves. `arrived` contains the data that was already received.
pub async fn serve(shared: &Rc<GrpcProxyState>, mut stream: Stream, arrived: Vec<u8>) {
    let streams_max = shared.settings.streams_max;
    shared.last_client.set(shared.last_client.get() + 1);
    let client = Rc::new(GrpcClient {
        number: shared.last_client.get(),
        shared: Rc::clone(shared),
        link: Http2Link::new(true, |out| {
            Http2Connection::with_streams(streams_max, 0, out).with_ping_pause(shared.settings.ping_pause)
        }),
        gathering: Cell::new(0),
        budget: BudgetShare::new(&shared.bodies, ClientNetwork::of(stream.address())),
        has_paused: Cell::new(false),
    });
    let ended = client.exchange(&mut stream, arrived).await;
    // Nothing may follow a GOAWAY frame, but the resets below add frames.
    let rest = client.link.take_output();
    for id in client.link.access(|http, _| http.streams_where(|_| true)) {
        if let Some(kept) = client.link.access(|http, out| http.reset(id, ErrorCode::Cancel, out)) {
            client.forget(id, kept);
        }
    }
    let Err(error) = ended else { return };
    tracing::debug!(%error, "a client's connection ended");
    // The GOAWAY frame tells the client the reason.
    if error.get_ref().is_some_and(|cause| cause.is::<Http2Error>())
        && transfer::limited(GOAWAY_LIMIT, transfer::send(&mut stream, &rest)).await.is_ok()
    {
        let _ = transfer::linger(&mut stream).await;
    }
}

impl GrpcClient {
    async fn exchange(self: &Rc<Self>, stream: &mut Stream, mut input: Vec<u8>) -> io::Result<()> {
        loop {
            let mut at = 0;
            loop {
                let (used, event) = self.link.take(&input[at..])?;
                at += used;
                match event {
                    Http2Event::NeedMore => break,
                    Http2Event::Head { stream, is_over } => self.request(stream, is_over),
                    Http2Event::Data { stream, bytes, is_over } => self.data(stream, bytes, is_over),
                    Http2Event::Reset { stream, kept } => self.forget(stream, *kept),
                }
            }
            input.drain(..at);
            while let Some(id) = self.link.access(|http, out| http.pump(out, usize::MAX)) {
                let member_call = self.link.access(|http, _| match http.kept(id).map(|kept| &mut kept.state) {
                    Some(CallStage::Passing(member_call, waits)) => std::mem::take(waits).then(|| member_call.clone()),
                    _ => None,
                });
                member_call.iter().for_each(MemberCall::resume);
            }
            self.resume_watches();
            let exchange = self.link.exchange(stream, &mut input);
            // A client that doesn't complete its request would occupy a part of the limit for requests.
            let is_there =
                if self.gathering.get() > 0 { transfer::limited(PATIENCE, exchange).await? } else { exchange.await? };
            if !is_there {
                return Ok(());
            }
            glommio::yield_if_needed().await;
        }
    }

    /// Resumes paused watches when the client has read enough.
    fn resume_watches(self: &Rc<Self>) {
        if !self.has_paused.get() || !self.has_room_for_events() {
            return;
        }
        self.has_paused.set(false);
        let groups = self.link.access(|http, _| {
            let streams = http.streams_where(|kept| matches!(kept.state, CallStage::Watching(..)));
            let group = |id| match http.kept(id).map(|kept| &kept.state) {
                Some(CallStage::Watching(group, _)) => Some((Rc::clone(group), id)),
                _ => None,
            };
            streams.into_iter().filter_map(group).collect::<Vec<_>>()
        });
        groups.into_iter().for_each(|(group, id)| group.resume(&self.as_handle(), id));
    }

    fn has_room_for_events(&self) -> bool {
        self.link.access(|http, _| http.waiting_bytes()) <= UNREAD_BYTES_MAX
    }

    /// Processes the head of a request.
    fn request(self: &Rc<Self>, id: StreamId, is_over: bool) {
        let refused = self.link.access(|http, out| {
            let head = http.head();
            let (read, method) = (GrpcCall::read(head), of_proxy(head.path()));
            let metadata = Metadata {
                token: GrpcCall::token(head).map(Box::from),
                timeout: head.get(HeaderField::GrpcTimeout).map(Box::from),
                traceparent: head.get(HeaderField::Traceparent).map(Box::from),
                needs_leader: read.as_ref().is_ok_and(|call| call.needs_leader),
            };
            let kept = http.kept(id)?;
            match read {
                Ok(call) => {
                    kept.inbox = Inbox::new(call.has_gzip);
                    (kept.call, kept.metadata) = (call, metadata);
                }
                Err(GrpcCallError::Refused(status)) => return Some(status),
                Err(GrpcCallError::OtherContent | GrpcCallError::Malformed) => {
                    http.reset(id, ErrorCode::ProtocolError, out);
                    return None;
                }
            }
            match method {
                Ok(method) => kept.state = CallStage::Receiving(method),
                Err(status) => return Some(status),
            }
            None
        });
        if let Some(status) = refused {
            return self.end(id, Err(status));
        }
        let state = self.link.access(|http, _| {
            let kept = http.kept(id)?;
            match kept.state {
                CallStage::Receiving(Method::Watch) => Some((true, kept.metadata.clone())),
                CallStage::Receiving(Method::LeaseKeepAlive) => Some((false, kept.metadata.clone())),
                _ => None,
            }
        });
        if let Some((is_watch, metadata)) = state {
            // Clients share these streams, which therefore can't belong to the trace of one of them.
            let metadata = Metadata { timeout: None, traceparent: None, ..metadata };
            let state = if is_watch {
                CallStage::Watching(self.shared.watches.of(metadata), 0)
            } else {
                CallStage::Renewing(self.shared.renewals.of(metadata), 0, false)
            };
            self.set_state(id, state);
        }
        if is_over {
            self.data(id, &[], true);
        }
    }

    fn as_handle(self: &Rc<Self>) -> Rc<dyn ClientHandle> {
        Rc::clone(self) as _
    }

    fn set_state(&self, id: StreamId, state: CallStage) {
        self.link.access(|http, _| {
            if let Some(kept) = http.kept(id) {
                kept.state = state;
            }
        });
    }

    /// Processes data of a request.
    fn data(self: &Rc<Self>, id: StreamId, mut bytes: &[u8], is_over: bool) {
        let Some(mut inbox) = self.link.access(|http, _| http.kept(id).map(|kept| std::mem::take(&mut kept.inbox)))
        else {
            return;
        };
        let before = inbox.held_bytes();
        let message_bytes_max = self.shared.settings.send_bytes_max.saturating_add(MESSAGE_OVERHEAD_BYTES);
        loop {
            match inbox.next(&mut bytes, message_bytes_max) {
                Ok(Some(Received::Message(message))) => self.message(id, message),
                Ok(Some(Received::Packed(message))) => self.unpack(id, message, message_bytes_max),
                Ok(None) => break,
                Err(status) => {
                    self.release(before);
                    return self.end(id, Err(status));
                }
            }
        }
        let is_over = !inbox.is_unpacking(is_over) && is_over;
        let (ended, now) = (inbox.ended(), inbox.held_bytes());
        let is_open = self.link.access(|http, _| http.kept(id).map(|kept| kept.inbox = inbox).is_some());
        self.gathering.set(self.gathering.get() + if is_open { now } else { 0 } - before);
        if !self.budget.hold(self.gathering.get()) {
            return self.end(id, Err(status::TOO_MANY_REQUESTS));
        }
        if !is_over {
            return;
        }
        let outcome = self.link.access(|http, _| match http.kept(id).map(|kept| &mut kept.state) {
            Some(CallStage::Receiving(_)) => Some(Err(ended)),
            Some(CallStage::Renewing(_, 0, _)) => Some(Ok(())),
            Some(CallStage::Renewing(_, _, is_last)) => {
                *is_last = true;
                None
            }
            _ => None,
        });
        if let Some(outcome) = outcome {
            self.end(id, outcome);
        }
    }

    /// Decompresses a message on another thread, and then processes the message and the data that has arrived in the meantime.
    fn unpack(self: &Rc<Self>, id: StreamId, message: Vec<u8>, bytes_max: usize) {
        let client = Rc::clone(self);
        glommio::spawn_local(async move {
            let unpacked = glommio::executor().spawn_blocking(move || grpc::unpack(&message, bytes_max)).await;
            let later = client.link.access(|http, _| {
                let inbox = &mut http.kept(id)?.inbox;
                client.gathering.set(client.gathering.get() - inbox.held_bytes());
                Some(inbox.resume())
            });
            let Some((later, is_over)) = later else { return };
            match unpacked {
                Ok(message) => {
                    client.data(id, &message, false);
                    client.data(id, &later, is_over);
                }
                Err(status) => client.end(id, Err(status)),
            }
        })
        .detach();
    }

    fn message(self: &Rc<Self>, id: StreamId, message: &[u8]) {
        /// Where a message is processed.
        enum Destination {
            Request(Method, Metadata),
            WatchGroup(Rc<WatchGroup>, i64),
            RenewalGroup(Rc<RenewalGroup>),
        }
        let destination = self.link.access(|http, _| {
            let kept = http.kept(id)?;
            match &mut kept.state {
                CallStage::Receiving(method) => {
                    let method = *method;
                    kept.state = CallStage::Served;
                    Some(Destination::Request(method, kept.metadata.clone()))
                }
                CallStage::Watching(group, next) => Some(Destination::WatchGroup(Rc::clone(group), *next)),
                CallStage::Renewing(renewals, in_progress, _) => {
                    *in_progress += 1;
                    Some(Destination::RenewalGroup(Rc::clone(renewals)))
                }
                CallStage::Served | CallStage::Passing(..) => None,
            }
        });
        match destination {
            None => {}
            Some(Destination::Request(method, metadata)) => self.pass(id, method, &metadata, message),
            Some(Destination::RenewalGroup(renewals)) => renewals.renew(&self.as_handle(), id, message),
            Some(Destination::WatchGroup(group, next)) => match group.message(&self.as_handle(), id, next, message) {
                Ok(next) => self.set_state(id, CallStage::Watching(group, next)),
                Err(status) => self.end(id, Err(status)),
            },
        }
    }

    /// Answers `MemberList` with the addresses of the registered proxies, or without `--resolver-prefix` with this
    /// proxy's address, so that clients keep using proxies instead of members.
    fn list_proxies(self: &Rc<Self>, id: StreamId) {
        let client = Rc::clone(self);
        glommio::spawn_local(async move {
            let shared = &client.shared;
            let all =
                if shared.settings.resolver_prefix.is_empty() { vec![shared.own()] } else { shared.registered().await };
            let mut list = Vec::new();
            push_list(&mut list, &all);
            client.send(id, &list);
            client.end(id, Ok(()));
        })
        .detach();
    }

    /// Sends a request to a member.
    fn pass(self: &Rc<Self>, id: StreamId, method: Method, metadata: &Metadata, message: &[u8]) {
        let settings = &self.shared.settings;
        if method == Method::MemberList && !settings.advertised.is_empty() {
            return self.list_proxies(id);
        }
        let namespace = (*self.shared.namespace).as_ref().filter(|_| Namespace::is_for(method));
        let mut inside = Vec::new();
        let entered = match namespace {
            Some(namespace) => namespace.enter(method.messages().0, message, &mut inside),
            None => {
                inside.extend_from_slice(message);
                Ok(())
            }
        };
        if let Err(error) = entered {
            return self.end(id, Err(error.into()));
        }
        if inside.len() > settings.send_bytes_max {
            let words =
                format!("trying to send message larger than max ({} vs. {})", inside.len(), settings.send_bytes_max);
            return self.end(id, Err(Status::new(Code::ResourceExhausted, words)));
        }
        let gathered = namespace.map(|_| RefCell::default());
        let handler: Rc<dyn ResponseHandler> =
            Rc::new(ResponseForwarder { client: Rc::clone(self), id, method, gathered });
        let members = &self.shared.members;
        if let Some(member_call) = members.call_if_connected(method, metadata, &handler) {
            return self.ask(id, member_call, &inside);
        }
        let (client, members, metadata) = (Rc::clone(self), Rc::clone(members), metadata.clone());
        glommio::spawn_local(async move {
            match members.call(method, &metadata, &handler).await {
                Ok(member_call) => client.ask(id, member_call, &inside),
                Err(status) => client.end(id, Err(status)),
            }
        })
        .detach();
    }

    /// Sends a request on a call that was started for it, or cancels the call if the client has left.
    fn ask(&self, id: StreamId, member_call: MemberCall, message: &[u8]) {
        let is_wanted = self.link.access(|http, _| {
            http.kept(id).map(|kept| kept.state = CallStage::Passing(member_call.clone(), false)).is_some()
        });
        if is_wanted { member_call.send_last(message) } else { member_call.cancel() }
    }

    fn with_call<R>(
        &self,
        id: StreamId,
        act: impl FnOnce(&mut Http2Connection<CallState>, &mut Vec<u8>, &GrpcCall) -> R,
    ) -> Option<R> {
        self.link.with(|http, out| {
            let call = std::mem::take(&mut http.kept(id)?.call);
            let done = act(http, out, &call);
            if let Some(kept) = http.kept(id) {
                kept.call = call;
            }
            Some(done)
        })
    }

    /// Subtracts a buffer that isn't needed any longer from the size of incomplete requests.
    fn release(&self, bytes: usize) {
        self.gathering.set(self.gathering.get() - bytes);
        // The limit always allows a smaller size.
        self.budget.hold(self.gathering.get());
    }

    /// Releases the resources of an ended stream.
    fn forget(&self, id: StreamId, kept: CallState) {
        self.release(kept.inbox.held_bytes());
        match kept.state {
            CallStage::Passing(member_call, _) => member_call.cancel(),
            CallStage::Watching(group, _) => group.leave_all(self.number, id),
            CallStage::Renewing(renewals, ..) => renewals.leave(self.number, id),
            CallStage::Served | CallStage::Receiving(_) => {}
        }
    }
}

impl ClientHandle for GrpcClient {
    fn number(&self) -> u64 {
        self.number
    }

    fn send(&self, id: StreamId, message: &[u8]) -> bool {
        let is_read = self.link.access(|http, _| {
            let is_read = http.room(id) > 0;
            let kept = http.kept(id)?;
            let before = if is_read { 0 } else { kept.unread };
            kept.unread = before + message.len();
            Some(before <= UNREAD_BYTES_MAX)
        });
        if is_read == Some(true) {
            self.with_call(id, |http, out, call| {
                grpc::send(http, id, call, out, |out| out.extend_from_slice(message));
            });
        } else if is_read == Some(false) {
            self.end(id, Err(Status::fixed(Code::Unavailable, "the client does not read its answers")));
        }
        is_read == Some(true)
    }

    fn takes_events(&self) -> bool {
        let has_room = self.has_room_for_events();
        self.has_paused.set(self.has_paused.get() || !has_room);
        has_room
    }

    fn send_events(&self, id: StreamId, parts: &[Vec<u8>]) {
        self.with_call(id, |http, out, call| {
            for part in parts {
                grpc::send(http, id, call, out, |out| out.extend_from_slice(part));
            }
        });
    }

    fn end(&self, id: StreamId, outcome: Result<(), Status>) {
        let kept = self.link.with(|http, out| {
            let kept = std::mem::take(http.kept(id)?);
            match outcome {
                Ok(()) => grpc::finish(http, id, &kept.call, out),
                Err(status) => grpc::refuse(http, id, &kept.call, out, &status),
            };
            Some(kept)
        });
        kept.into_iter().for_each(|kept| self.forget(id, kept));
    }

    fn renewed(&self, id: StreamId) {
        let is_done = self.link.access(|http, _| match http.kept(id).map(|kept| &mut kept.state) {
            Some(CallStage::Renewing(_, in_progress, is_last)) => {
                *in_progress -= 1;
                *is_last && *in_progress == 0
            }
            _ => false,
        });
        if is_done {
            self.end(id, Ok(()));
        }
    }
}

/// Passes the response of a member to the client.
struct ResponseForwarder {
    client: Rc<GrpcClient>,
    id: StreamId,
    method: Method,
    /// Incomplete messages, if a namespace requires changes of the keys in them.
    gathered: Option<RefCell<MessageAssembler>>,
}

impl ResponseHandler for ResponseForwarder {
    fn data(&self, member_call: &MemberCall, bytes: &[u8]) {
        if let (Some(gathered), Some(namespace)) = (&self.gathered, &*self.client.shared.namespace) {
            gathered.borrow_mut().add(bytes, |message| {
                let mut outside = Vec::new();
                if let Err(error) = namespace.leave(self.method.messages().1, message, &mut outside) {
                    tracing::warn!("passed on an incomplete response of a member, which could not be decoded: {error}");
                }
                self.client.send(self.id, &outside);
            });
        } else {
            self.client.with_call(self.id, |http, out, call| {
                if grpc::begin(http, self.id, call, out)
                    && let Some(mut writer) = http.writer(self.id, out)
                {
                    writer.put(bytes);
                }
            });
        }
        let waits = self.client.link.with(|http, _| {
            let waits = http.room(self.id) == 0;
            if waits && let Some(CallStage::Passing(_, waiting)) = http.kept(self.id).map(|kept| &mut kept.state) {
                *waiting = true;
                http.more(self.id);
            }
            waits
        });
        if !waits {
            member_call.resume();
        }
    }

    fn ended(&self, outcome: Result<(), Status>) {
        self.client.end(self.id, outcome);
    }
}
