//! Serves a client of the gRPC proxy: passes its calls to members, and their responses to the client.
//!
//! 1. A request is received completely before it is sent to a member. While too many requests of a client wait for members,
//!    or its incomplete ones wait for memory, its connection isn't read.
//! 2. While a client doesn't read, its responses wait at the member, and its watches are paused.
//! 3. All memory for a client is in one of its [`Accounts`].

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;

use super::leases::RenewalGroup;
use super::link::{ClientHandle, Http2Link};
use super::members::{MemberCall, ResponseHandler, WINDOW};
use super::state::GrpcProxyState;
use super::watches::WatchGroup;
use crate::api::v3::namespace::Namespace;
use crate::api::v3::registry::push_list;
use crate::api::v3::rpc::{CallKind, Method, of_proxy};
use crate::api::v3::status::{self, Code, Status};
use crate::api::v3::watch::{WatchCommand, parse_request};
use crate::config::commands::GrpcProxy;
use crate::shell::host::executor;
use crate::shell::memory::pool::Pool;
use crate::shell::memory::proxy::ConnectionMemory;
use crate::shell::memory::proxy_account::{ProxyAccount, ProxyReservation};
use crate::shell::memory::requests::{FREE_BYTES, RequestAccount, RequestMemory};
use crate::shell::net::stream::Stream;
use crate::shell::net::transfer;
use crate::wire::grpc::{self, GrpcCall, GrpcCallError, Inbox, PREFIX_BYTES, Received};
use crate::wire::grpc_call::{MessageAssembler, Metadata};
use crate::wire::http2::connection::{Http2Connection, Http2Error, Http2Event};
use crate::wire::http2::field::HeaderField;
use crate::wire::http2::frame::{ErrorCode, StreamId};

/// Maximum size of the output that a client hasn't read before its watches are paused. Also the limit for other messages on
/// a stream that the client doesn't read.
const UNREAD_BYTES_MAX: usize = 4 << 20;
/// Responses wait at the members while this much output waits for the client's socket.
const SOCKET_OUTPUT_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a client's complete requests that members haven't received.
const QUEUED_BYTES_MAX: usize = 8 << 20;
/// One client may use the limit for all responses divided by this number.
const RESPONSES_PART: usize = 4;
/// Size of a call in memory without its metadata and messages.
const CALL_BYTES: usize = 1 << 10;
/// Requests, and the metadata of calls, up to this size are never rejected for lack of memory.
const SMALL_BYTES: usize = 4 << 10;

/// Incoming messages may exceed `--max-send-bytes` by this size, as in members. [`GrpcClient::pass`] then rejects
/// requests above `--max-send-bytes`.
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;
/// A call ends if the client neither continues its request nor reads the response for this number of seconds.
const PATIENCE_SECONDS: u32 = 60;
/// Interval between two searches for such calls.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for sending the rest of the output to a client that has violated the protocol.
const GOAWAY_LIMIT: Duration = Duration::from_secs(5);

/// The state of a stream.
#[derive(Default)]
pub struct CallState {
    call: GrpcCall,
    metadata: Metadata,
    /// The memory of large metadata.
    metadata_held: Option<ProxyReservation>,
    inbox: Inbox,
    /// The memory of `inbox`, while it contains an incomplete message.
    inbox_held: Option<RequestMemory>,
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
    /// A stream of watches that has no group yet, and its messages from the first creation on.
    Joining(Vec<(Vec<u8>, ProxyReservation)>),
    /// A stream of watches, and the next ID for a new watch.
    Watching(Rc<WatchGroup>, i64),
    /// A stream of lease renewals, the number of renewals in progress, and whether the client has closed its side.
    Renewing(Rc<RenewalGroup>, usize, bool),
}

/// The memory of a client.
struct Accounts {
    /// Incomplete requests.
    incomplete: Rc<RequestAccount>,
    /// Complete requests that no member has received yet.
    queued: Rc<ProxyAccount>,
    /// Watches, renewals and large metadata.
    lasting: Rc<ProxyAccount>,
    /// Output that the client hasn't read, and the data that members may send for large responses.
    responses: Rc<ProxyAccount>,
}

impl Accounts {
    fn new(shared: &GrpcProxyState, memory: &ConnectionMemory) -> Self {
        let (calls, responses, whose) = (&shared.memory.calls, &shared.memory.responses, memory.whose);
        Self {
            incomplete: Rc::clone(&memory.requests),
            queued: ProxyAccount::new(calls, whose, QUEUED_BYTES_MAX),
            lasting: ProxyAccount::new(calls, whose, limit_of(calls)),
            responses: ProxyAccount::new(responses, whose, limit_of(responses) / RESPONSES_PART),
        }
    }

    fn bytes(&self) -> usize {
        self.incomplete.bytes() + self.queued.bytes() + self.lasting.bytes() + self.responses.bytes()
    }
}

pub const fn message_bytes_max(settings: &GrpcProxy) -> usize {
    settings.send_bytes_max.saturating_add(MESSAGE_OVERHEAD_BYTES)
}

fn limit_of(pool: &Pool) -> usize {
    usize::try_from(pool.bytes_max()).unwrap_or(usize::MAX)
}

fn metadata_bytes(metadata: &Metadata) -> usize {
    [&metadata.token, &metadata.timeout, &metadata.traceparent].into_iter().flatten().map(|value| value.len()).sum()
}

/// One client of the gRPC proxy.
pub struct GrpcClient {
    number: u64,
    shared: Rc<GrpcProxyState>,
    link: Http2Link<CallState>,
    accounts: Accounts,
    /// The output of `link` in [`Accounts::responses`].
    unread: RefCell<ProxyReservation>,
    /// Whether watches are paused until the client has read more.
    has_paused: Cell<bool>,
}

/// Ends all calls of a client, also if its task is dropped for lack of memory.
struct EndCallsOnDrop(Rc<GrpcClient>);

impl Drop for EndCallsOnDrop {
    fn drop(&mut self) {
        // A second panic would end the process.
        if !std::thread::panicking() {
            self.0.link.access(|http, _| http.streams_where(|_| true)).into_iter().for_each(|id| self.0.reset(id));
        }
    }
}

/// Serves a client with HTTP/2 until it leaves. `arrived` contains the data that was already received.
pub async fn serve(shared: &Rc<GrpcProxyState>, mut stream: Stream, arrived: Vec<u8>, memory: &ConnectionMemory) {
    let streams_max = shared.settings.streams_max;
    let accounts = Accounts::new(shared, memory);
    shared.last_client.set(shared.last_client.get() + 1);
    let client = EndCallsOnDrop(Rc::new(GrpcClient {
        number: shared.last_client.get(),
        shared: Rc::clone(shared),
        link: Http2Link::new(true, |out| {
            Http2Connection::with_streams(streams_max, 0, out).with_ping_pause(shared.settings.ping_pause)
        }),
        unread: RefCell::new(accounts.responses.reserve(0)),
        accounts,
        has_paused: Cell::new(false),
    }));
    let ended = client.0.exchange(&mut stream, arrived, memory).await;

    // Nothing may follow a GOAWAY frame, but the end of the calls adds frames.
    let rest = client.0.link.take_output();
    drop(client);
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
    async fn exchange(
        self: &Rc<Self>,
        stream: &mut Stream,
        mut input: Vec<u8>,
        memory: &ConnectionMemory,
    ) -> io::Result<()> {
        let mut checked_in = 0;
        loop {
            let is_processed = self.process(&mut input).await?;
            while let Some(id) = self.link.access(|http, out| http.pump(out, SOCKET_OUTPUT_BYTES_MAX)) {
                let member_call = self.link.access(|http, _| match http.kept(id).map(|kept| &mut kept.state) {
                    Some(CallStage::Passing(member_call, waits)) => std::mem::take(waits).then(|| member_call.clone()),
                    _ => None,
                });
                if let Some(member_call) = &member_call {
                    member_call.resume();
                }
            }
            self.count_unread();
            self.resume_watches();

            let (streams, waiting_bytes) = self.link.access(|http, _| (http.open_streams(), http.waiting_bytes()));
            memory.bytes.set(self.accounts.bytes() + streams * CALL_BYTES);
            let needs_check = self.accounts.incomplete.bytes() > 0 || waiting_bytes > 0 || !is_processed;
            if !is_processed {
                // The connection waits for a member, not for its client.
                memory.requests.share.note_work();
            } else if memory.is_stalled() {
                self.end_incomplete_calls();
            }
            let may_receive = is_processed && memory.requests.may_receive();
            if needs_check && may_receive && std::mem::replace(&mut checked_in, self.link.second()) != checked_in {
                self.end_overdue_calls();
            }

            let unblocked = async {
                match (is_processed, may_receive) {
                    (false, _) => self.accounts.queued.released.wait().await,
                    (true, false) => memory.turn().await,
                    (true, true) => std::future::pending().await,
                }
                Ok(true)
            };
            let exchange = or(self.link.exchange(stream, may_receive.then_some(&mut input)), unblocked);
            // The time limit only leads to the next check.
            let exchange = transfer::within(needs_check.then_some(CHECK_INTERVAL), async { Ok(exchange.await) });
            if !exchange.await.unwrap_or(Ok(true))? {
                return Ok(());
            }
            executor::yield_if_needed().await;
        }
    }

    /// Processes and removes the complete frames of `input`. Returns false if some may be left, because members have to receive
    /// earlier requests first.
    async fn process(self: &Rc<Self>, input: &mut Vec<u8>) -> io::Result<bool> {
        let mut at = 0;
        let is_processed = loop {
            if !self.accounts.queued.has_room() {
                break false;
            }
            let (used, event) = self.link.take(&input[at..])?;
            at += used;
            match event {
                Http2Event::NeedMore => break true,
                Http2Event::Head { stream, is_over } => {
                    self.request(stream);
                    if is_over {
                        self.data(stream, &[], true).await;
                    }
                }
                Http2Event::Data { stream, bytes, is_over } => self.data(stream, bytes, is_over).await,
                Http2Event::Reset { stream, kept } => self.forget(stream, *kept),
            }
        };
        self.accounts.incomplete.share.note_progress(at);
        input.drain(..at);
        Ok(is_processed)
    }

    /// Ends the calls that occupy memory while their client does nothing. Long-lived streams have limits of their own.
    fn end_overdue_calls(&self) {
        let may_wait = |kept: &CallState| {
            kept.inbox_held.is_none() && !matches!(kept.state, CallStage::Passing(_, true) | CallStage::Served)
        };
        let overdue = self.link.access(|http, _| http.overdue(self.link.second(), PATIENCE_SECONDS, may_wait));
        overdue.into_iter().for_each(|id| self.reset(id));
    }

    fn end_incomplete_calls(&self) {
        let incomplete = self.link.access(|http, _| http.streams_where(|kept| kept.inbox_held.is_some()));
        incomplete.into_iter().for_each(|id| self.end(id, Err(status::TOO_MANY_REQUESTS)));
    }

    /// Updates the size of the output in the account, and returns it.
    fn count_unread(&self) -> usize {
        let bytes = self.link.unsent_bytes();
        self.unread.borrow_mut().resize(bytes);
        bytes
    }

    /// Whether the client has left so much output unread that even small messages and results of writes end their calls.
    fn is_flooded(&self) -> bool {
        self.count_unread() > limit_of(&self.shared.memory.responses)
    }

    /// Resumes paused watches when the client has read enough.
    fn resume_watches(&self) {
        // With a lower limit than for the pause, the member sends fewer events that have to be dropped.
        if !self.has_paused.get() || !self.has_room_for_events(UNREAD_BYTES_MAX / 2) {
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
        groups.into_iter().for_each(|(group, id)| group.resume(self.number, id));
    }

    fn has_room_for_events(&self, unread_bytes_max: usize) -> bool {
        let unread = self.count_unread();
        unread < FREE_BYTES || (unread <= unread_bytes_max && self.accounts.responses.has_room())
    }

    /// Processes the head of a request.
    fn request(&self, id: StreamId) {
        let rejected = self.link.access(|http, out| {
            let head = http.head();
            let (read, method) = (GrpcCall::read(head), of_proxy(head.path()));
            // Clients share long-lived streams, which therefore can't belong to the deadline or trace of one of them.
            let is_shared = matches!(method, Ok(Method::Watch | Method::LeaseKeepAlive));
            let own_field = |field| head.get(field).filter(|_| !is_shared).map(Box::from);
            let metadata = Metadata {
                token: GrpcCall::token(head).map(Box::from),
                timeout: own_field(HeaderField::GrpcTimeout),
                traceparent: own_field(HeaderField::Traceparent),
                needs_leader: read.as_ref().is_ok_and(|call| call.needs_leader),
            };
            let head_bytes = metadata_bytes(&metadata) + head.get(HeaderField::ContentType).map_or(0, <[u8]>::len);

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
            if head_bytes > SMALL_BYTES {
                match self.reserve_lasting(head_bytes) {
                    Ok(held) => kept.metadata_held = Some(held),
                    Err(status) => return Some(status),
                }
            }

            kept.state = match method {
                Ok(Method::Watch) => CallStage::Joining(Vec::new()),
                Ok(Method::LeaseKeepAlive) => CallStage::Renewing(self.shared.renewals.of(&kept.metadata), 0, false),
                Ok(method) => CallStage::Receiving(method),
                Err(status) => return Some(status),
            };
            None
        });
        if let Some(status) = rejected {
            self.end(id, Err(status));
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

    /// Processes data of a request. A large message is decompressed on another thread while the connection waits, so that a
    /// client has only one such message whose size isn't known yet.
    async fn data(self: &Rc<Self>, id: StreamId, mut bytes: &[u8], is_over: bool) {
        let take_inbox = |kept: &mut CallState| (std::mem::take(&mut kept.inbox), kept.inbox_held.take());
        let Some((mut inbox, mut held)) = self.link.access(|http, _| http.kept(id).map(take_inbox)) else { return };

        let bytes_max = message_bytes_max(&self.shared.settings);
        loop {
            let processed = match inbox.next(&mut bytes, bytes_max) {
                Ok(Some(Received::Message(message))) => {
                    held = None;
                    self.message(id, message)
                }
                Ok(Some(Received::Packed(packed))) => {
                    let _turn = self.shared.memory.decompressions.take(None).await;
                    let unpacked = glommio::executor().spawn_blocking(move || grpc::unpack(&packed, bytes_max)).await;
                    inbox.resume();
                    held = None;
                    unpacked.and_then(|message| self.message(id, &message[PREFIX_BYTES..]))
                }
                Ok(None) => break,
                Err(status) => Err(status),
            };
            if let Err(status) = processed {
                return self.end(id, Err(status));
            }
        }

        let (ended, now) = (inbox.ended(), inbox.held_bytes());
        if now > 0 && self.accounts.incomplete.try_resize(&mut held, now).is_err() {
            return self.end(id, Err(status::TOO_MANY_REQUESTS));
        }
        self.link.access(|http, _| http.kept(id).map(|kept| (kept.inbox, kept.inbox_held) = (inbox, held)));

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

    /// Processes a message of a request.
    ///
    /// # Errors
    /// The call must end with this status.
    fn message(self: &Rc<Self>, id: StreamId, message: &[u8]) -> Result<(), Status> {
        /// Where a message is processed.
        enum Destination {
            Request(Method, Metadata),
            NoGroup,
            WatchGroup(Rc<WatchGroup>, i64),
            RenewalGroup(Rc<RenewalGroup>, usize),
        }
        let destination = self.link.access(|http, _| {
            let kept = http.kept(id)?;
            match &mut kept.state {
                CallStage::Receiving(method) => {
                    let method = *method;
                    kept.state = CallStage::Served;
                    Some(Destination::Request(method, std::mem::take(&mut kept.metadata)))
                }
                CallStage::Joining(_) => Some(Destination::NoGroup),
                CallStage::Watching(group, next) => Some(Destination::WatchGroup(Rc::clone(group), *next)),
                CallStage::Renewing(renewals, in_progress, _) => {
                    *in_progress += 1;
                    Some(Destination::RenewalGroup(Rc::clone(renewals), *in_progress))
                }
                CallStage::Served | CallStage::Passing(..) => None,
            }
        });
        match destination {
            None => Ok(()),
            Some(Destination::Request(method, metadata)) => self.pass(id, method, metadata, message),
            Some(Destination::NoGroup) => self.join_group(id, message),
            Some(Destination::RenewalGroup(renewals, in_progress)) => {
                renewals.renew(&self.as_handle(), id, in_progress, message)
            }
            Some(Destination::WatchGroup(group, next)) => {
                // A message above the member's limit would end the stream of all clients.
                self.check_size(message)?;
                let next = group.message(&self.as_handle(), id, next, message)?;
                self.link.access(|http, _| {
                    // A response may have ended the stream.
                    if let Some(CallStage::Watching(_, stored)) = http.kept(id).map(|kept| &mut kept.state) {
                        *stored = next;
                    }
                });
                Ok(())
            }
        }
    }

    /// Processes a message on a stream of watches without a group. The token counts when the first watch is created, as in members.
    fn join_group(self: &Rc<Self>, id: StreamId, message: &[u8]) -> Result<(), Status> {
        let first = self.link.access(|http, _| {
            let kept = http.kept(id)?;
            matches!(&kept.state, CallStage::Joining(waiting) if waiting.is_empty()).then(|| kept.metadata.clone())
        });
        if let Some(metadata) = &first {
            // Other requests have no effect on a stream without watches.
            if !matches!(parse_request(message)?, Some(WatchCommand::Create(_))) {
                return Ok(());
            }
            if let Some(group) = self.shared.watches.without_check(metadata) {
                self.set_state(id, CallStage::Watching(group, 0));
                return self.message(id, message);
            }
        }

        let held = self.reserve_request(message.len())?;
        self.link.access(|http, _| {
            if let Some(CallStage::Joining(waiting)) = http.kept(id).map(|kept| &mut kept.state) {
                waiting.push((message.to_vec(), held));
            }
        });

        let Some(metadata) = first else { return Ok(()) };
        // The task can last longer than the stream.
        let (client, held) = (Rc::clone(self), self.reserve_request(metadata_bytes(&metadata))?);
        glommio::spawn_local(async move {
            let state = CallStage::Watching(client.shared.watches.after_check(&metadata).await, 0);
            drop(held);
            let before = client.link.access(|http, _| {
                let kept = http.kept(id).filter(|kept| matches!(kept.state, CallStage::Joining(_)))?;
                Some(std::mem::replace(&mut kept.state, state))
            });
            if let Some(CallStage::Joining(waiting)) = before
                && let Err(status) = waiting.into_iter().try_for_each(|(message, _)| client.message(id, &message))
            {
                client.end(id, Err(status));
            }
        })
        .detach();
        Ok(())
    }

    /// Counts a request that waits for a member. After small requests, only the connection isn't read any further.
    fn reserve_request(&self, bytes: usize) -> Result<ProxyReservation, Status> {
        let queued = &self.accounts.queued;
        let held = if bytes > SMALL_BYTES {
            queued.try_reserve(CALL_BYTES + bytes)
        } else {
            Some(queued.reserve(CALL_BYTES + bytes))
        };
        held.ok_or(status::TOO_MANY_REQUESTS)
    }

    fn check_size(&self, message: &[u8]) -> Result<(), Status> {
        let (bytes, bytes_max) = (message.len(), self.shared.settings.send_bytes_max);
        if bytes <= bytes_max {
            return Ok(());
        }
        Err(Status::new(
            Code::ResourceExhausted,
            format!("trying to send message larger than max ({bytes} vs. {bytes_max})"),
        ))
    }

    /// Answers `MemberList` with the addresses of the registered proxies, or without `--resolver-prefix` with this
    /// proxy's address, so that clients keep using proxies instead of members. A member decides whether the client may ask.
    async fn list_proxies(&self, id: StreamId, metadata: &Metadata) {
        let shared = &self.shared;
        let all = match shared.members.ask_for(metadata, Method::MemberList, &[]).await {
            Err(status) if status.is_about_rights() => return self.end(id, Err(status)),
            Ok(_) if !shared.settings.resolver_prefix.is_empty() => shared.registered().await,
            // The client already knows this proxy.
            _ => vec![shared.own()],
        };

        let mut list = Vec::new();
        push_list(&mut list, &all);
        self.send(id, &list);
        self.end(id, Ok(()));
    }

    /// Sends a request to a member.
    fn pass(self: &Rc<Self>, id: StreamId, method: Method, metadata: Metadata, message: &[u8]) -> Result<(), Status> {
        let namespace = (*self.shared.namespace).as_ref().filter(|_| Namespace::applies_to(method));
        let mut inside = Vec::new();
        match namespace {
            Some(namespace) => namespace.enter(method.messages().0, message, &mut inside)?,
            None => inside.extend_from_slice(message),
        }
        self.check_size(&inside)?;
        let (client, held) = (Rc::clone(self), self.reserve_request(inside.len() + metadata_bytes(&metadata))?);

        if method == Method::MemberList && !self.shared.settings.advertised.is_empty() {
            glommio::spawn_local(async move {
                client.list_proxies(id, &metadata).await;
                drop(held);
            })
            .detach();
            return Ok(());
        }

        let (gathered, reserved) = (namespace.map(|_| RefCell::default()), OnceCell::new());
        let handler: Rc<dyn ResponseHandler> =
            Rc::new(ResponseForwarder { client: Rc::clone(self), id, method, gathered, reserved });
        if let Some(member_call) = self.shared.members.call_if_connected(method, &metadata, &handler) {
            self.ask(id, member_call, &inside, held);
            return Ok(());
        }
        glommio::spawn_local(async move {
            match client.shared.members.call(method, &metadata, &handler).await {
                Ok(member_call) => client.ask(id, member_call, &inside, held),
                Err(status) => client.end(id, Err(status)),
            }
        })
        .detach();
        Ok(())
    }

    /// Sends a request on a call that was started for it, or cancels the call if the client has left.
    fn ask(&self, id: StreamId, member_call: MemberCall, message: &[u8], held: ProxyReservation) {
        let is_wanted = self.link.access(|http, _| {
            http.kept(id).map(|kept| kept.state = CallStage::Passing(member_call.clone(), false)).is_some()
        });
        if is_wanted { member_call.send_last(message, Some(held)) } else { member_call.cancel() }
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

    /// Ends a call, and drops the output that waits for it.
    fn reset(&self, id: StreamId) {
        if let Some(kept) = self.link.access(|http, out| http.reset(id, ErrorCode::Cancel, out)) {
            self.forget(id, kept);
        }
    }

    /// Releases the resources of an ended stream.
    fn forget(&self, id: StreamId, kept: CallState) {
        match kept.state {
            CallStage::Passing(member_call, _) => member_call.cancel(),
            CallStage::Watching(group, _) => group.leave_all(self.number, id),
            CallStage::Renewing(renewals, ..) => renewals.leave(self.number, id),
            CallStage::Served | CallStage::Receiving(_) | CallStage::Joining(_) => {}
        }
    }
}

impl ClientHandle for GrpcClient {
    fn number(&self) -> u64 {
        self.number
    }

    fn reserve_lasting(&self, bytes: usize) -> Result<ProxyReservation, Status> {
        self.accounts.lasting.try_reserve(bytes).ok_or(status::TOO_MANY_REQUESTS)
    }

    fn send(&self, id: StreamId, message: &[u8]) -> bool {
        let is_flooded = self.is_flooded();
        let is_read = self.link.access(|http, _| {
            let is_read = http.room(id) > 0;
            let kept = http.kept(id)?;
            let before = if is_read { 0 } else { kept.unread };
            kept.unread = before + message.len();
            Some(before <= UNREAD_BYTES_MAX && !is_flooded)
        });
        if is_read == Some(true) {
            self.with_call(id, |http, out, call| {
                grpc::send(http, id, call, out, |out| out.extend_from_slice(message));
            });
        } else if is_read == Some(false) {
            self.end(id, Err(not_reading()));
        }
        is_read == Some(true)
    }

    fn takes_events(&self) -> bool {
        let has_room = self.has_room_for_events(UNREAD_BYTES_MAX);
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
                Err(status) => grpc::reject(http, id, &kept.call, out, &status),
            };
            Some(kept)
        });
        if let Some(kept) = kept {
            self.forget(id, kept);
        }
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

fn not_reading() -> Status {
    Status::fixed(Code::Unavailable, "the client does not read its answers")
}

/// Passes the response of a member to the client.
struct ResponseForwarder {
    client: Rc<GrpcClient>,
    id: StreamId,
    method: Method,
    /// Incomplete messages, if a namespace requires changes of the keys in them.
    gathered: Option<RefCell<MessageAssembler>>,
    /// The memory for the data that the member may send, from the start of the response on.
    reserved: OnceCell<ProxyReservation>,
}

impl ResponseForwarder {
    /// Reserves memory for a response that begins with `bytes`. The member's data can't be held back within its window.
    fn reserve(&self, bytes: &[u8]) -> Result<ProxyReservation, Status> {
        let (client, window) = (&self.client, WINDOW as usize);
        let length = bytes.first_chunk::<PREFIX_BYTES>().map(|[_, length @ ..]| u32::from_be_bytes(*length) as usize);
        let length = length.unwrap_or(window);
        let is_stream = self.method.kind() == CallKind::Download;
        let needed = match self.gathered {
            Some(_) if !is_stream => length,
            _ if is_stream => window,
            _ => length.min(window),
        };
        if client.is_flooded() {
            return Err(not_reading());
        }

        // The result of a write isn't dropped, and clients that don't read block no client that does.
        let responses = &client.accounts.responses;
        let is_read_only = is_stream || self.method == Method::Range;
        if !is_read_only || (responses.bytes() <= FREE_BYTES && needed <= window) {
            return Ok(responses.reserve(needed));
        }
        responses.try_reserve(needed).ok_or(status::TOO_MANY_REQUESTS)
    }
}

impl ResponseHandler for ResponseForwarder {
    fn data(&self, member_call: &MemberCall, bytes: &[u8]) {
        if self.reserved.get().is_none() {
            match self.reserve(bytes) {
                Ok(held) => drop(self.reserved.set(held)),
                Err(status) => return self.client.end(self.id, Err(status)),
            }
        } else if self.client.is_flooded() {
            return self.client.end(self.id, Err(not_reading()));
        }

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
        let waits = self.client.link.with(|http, out| {
            // A client can have large windows, and still not read its socket.
            let waits = http.room(self.id) == 0 || out.len() > SOCKET_OUTPUT_BYTES_MAX;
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
