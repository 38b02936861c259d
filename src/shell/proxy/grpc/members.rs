//! Connections to the members behind the gRPC proxy, which all clients share.
//!
//! [`ResponseHandler::ended`] is called once for each call that isn't cancelled, even if the connection fails. At most
//! [`WINDOW`] bytes of a response are received until the handler calls [`MemberCall::resume`].
//!
//! When the proxy leaves a member, the calls that can be repeated end with [`MEMBER_LEFT`]. Writes keep waiting for their result.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_channel::oneshot::{Receiver, Sender};
use futures_lite::future::or;
use glommio::sync::Semaphore;
use ringd_failover::Health;

use super::link::Http2Link;
use crate::api::v3::proto::{push_bytes, push_number};
use crate::api::v3::rpc::Method;
use crate::api::v3::status::{Code, Status};
use crate::config::url::Url;
use crate::shell::host::{clock, executor};
use crate::shell::memory::proxy_account::ProxyReservation;
use crate::shell::net::dial;
use crate::shell::net::stream::Stream;
use crate::shell::net::tls::files::TlsContext;
use crate::shell::net::transfer;
use crate::shell::proxy::failover::{Failover, MemberCheck, MemberFault};
use crate::wire::grpc::push_message;
use crate::wire::grpc_call::{self, MessageAssembler, Metadata};
use crate::wire::http2::connection::{Http2Connection, Http2Event};
use crate::wire::http2::frame::StreamId;
use crate::wire::http2::head::Http2Head;

/// Flow-control window for a response.
pub const WINDOW: u32 = 256 << 10;
/// If a member doesn't answer a small request within this time, it may be paused or unreachable.
pub const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// If a member with open calls sends nothing for this time, it receives a ping. The connection is closed if the member
/// then sends nothing for the same time again.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The status of a call that should be repeated, because its member can't serve and another one can.
pub const MEMBER_LEFT: Status = Status::fixed(Code::Unavailable, "the proxy has left a member that can't serve");

/// Receives the response to a call.
pub trait ResponseHandler {
    /// Processes data of the response. The implementation calls [`MemberCall::resume`] when it can receive more.
    fn data(&self, call: &MemberCall, bytes: &[u8]);
    fn ended(&self, outcome: Result<(), Status>);
}

/// The state of a stream to a member.
#[derive(Default)]
struct MemberStream {
    handler: Option<Rc<dyn ResponseHandler>>,
    /// The memory of a request that waits for a flow-control window.
    request: Option<ProxyReservation>,
    /// See [`can_move`].
    can_move: bool,
}

impl MemberStream {
    fn end(self, outcome: Result<(), Status>) {
        if let Some(handler) = self.handler {
            handler.ended(outcome);
        }
    }
}

type MemberConnection = Http2Link<MemberStream>;

/// A call in progress.
#[derive(Clone)]
pub struct MemberCall {
    member: Rc<MemberConnection>,
    stream: StreamId,
}

impl MemberCall {
    pub fn send(&self, encode: impl FnOnce(&mut Vec<u8>)) {
        self.member.with(|http, out| http.send(self.stream, out, |out| push_message(out, encode)));
    }

    /// Whether a message would be sent without waiting for a flow-control window.
    pub fn has_room(&self) -> bool {
        self.member.access(|http, _| http.room(self.stream) > 0)
    }

    /// Sends the only message of a request and closes this side. `held` is dropped when the member has accepted the data.
    pub fn send_last(&self, message: &[u8], held: Option<ProxyReservation>) {
        self.member.with(|http, out| {
            http.send(self.stream, out, |out| push_message(out, |out| out.extend_from_slice(message)));
            if http.room(self.stream) > 0 {
                http.finish(self.stream, out);
            } else if let Some(kept) = http.kept(self.stream) {
                // `process_events` closes this side.
                kept.request = held;
                http.more(self.stream);
            }
        });
    }

    /// Opens the flow-control window again after received data was processed.
    pub fn resume(&self) {
        self.member.with(|http, out| http.give_back(self.stream, out));
    }

    pub fn cancel(&self) {
        let kept = self.member.with(|http, out| http.close_stream(self.stream, out));
        drop(kept);
    }
}

/// The connections of the gRPC proxy to members.
pub struct MemberConnections {
    pub failover: Rc<Failover>,
    tls: Rc<TlsContext>,
    /// The connections for new calls.
    connections: RefCell<Vec<(Rc<Url>, Rc<MemberConnection>)>>,
    /// Only one task connects to a member at a time.
    connecting: BTreeMap<Url, Semaphore>,
}

impl MemberConnections {
    pub fn new(endpoints: Vec<Url>, tls: Rc<TlsContext>) -> Self {
        let connecting = endpoints.iter().map(|url| (url.clone(), Semaphore::new(1))).collect();
        let failover = Failover::new(endpoints, Duration::ZERO, log_change);
        Self { failover, tls, connections: RefCell::default(), connecting }
    }

    /// Starts a call at the best member. Returns `None` if it has no open connection with a free stream.
    pub fn call_if_connected(
        &self,
        method: Method,
        metadata: &Metadata,
        handler: &Rc<dyn ResponseHandler>,
    ) -> Option<MemberCall> {
        let url = self.failover.choose()?;
        Some(begin_call(&url, self.connection_to(&url)?, method, metadata, handler))
    }

    /// Starts a call at the best member that can be reached.
    ///
    /// # Errors
    /// No member can be reached.
    pub async fn call(
        self: &Rc<Self>,
        method: Method,
        metadata: &Metadata,
        handler: &Rc<dyn ResponseHandler>,
    ) -> Result<MemberCall, Status> {
        let mut fault = MemberFault::silent();
        for url in self.failover.order() {
            let left = async {
                self.failover.left(&url).await;
                Err(MemberFault::silent())
            };
            match or(self.connect(&url), left).await {
                Ok(member) => return Ok(begin_call(&url, member, method, metadata, handler)),
                Err(newer) => fault = newer,
            }
            self.failover.failed(&url, &fault);
        }
        Err(Status::new(Code::Unavailable, format!("no member answers: {}", fault.reason)))
    }

    /// Records that a call gets no response, and stops using its connection for new calls. The connection is closed when its
    /// last call has ended and the member has sent nothing for [`SILENCE_MAX`].
    pub fn avoid(&self, call: &MemberCall) {
        if let Some(url) = self.remove(&call.member) {
            self.failover.failed(&url, &MemberFault::silent());
        }
    }

    /// Performs a call of the proxy itself.
    ///
    /// # Errors
    /// The error status of the response.
    pub async fn ask(self: &Rc<Self>, method: Method, message: &[u8]) -> Result<Vec<u8>, Status> {
        self.ask_with(&Metadata::default(), method, message).await
    }

    /// Performs a call with the metadata of a client.
    ///
    /// # Errors
    /// The error status of the response, or `Unavailable` after [`MEMBER_TIMEOUT`].
    pub async fn ask_for(self: &Rc<Self>, metadata: &Metadata, method: Method, message: &[u8]) -> CallResult {
        let response = async { Ok(self.ask_with(metadata, method, message).await) };
        let timeout = |_| Err(Status::fixed(Code::Unavailable, "no member answers"));
        transfer::limited(MEMBER_TIMEOUT, response).await.unwrap_or_else(timeout)
    }

    /// Whether a member accepts the token in `metadata` now, or needs none. A stream to a member keeps the login with which it
    /// began, so it proves nothing about a client that joins it later.
    pub async fn accepts(self: &Rc<Self>, metadata: &Metadata) -> bool {
        // All versions of etcd check the token of a `RangeRequest`.
        match self.ask_for(metadata, Method::Range, &small_range(true)).await {
            Ok(_) => true,
            Err(status) => status.code == Code::PermissionDenied && metadata.token.is_some(),
        }
    }

    /// Whether a client's linearizable read would succeed now, if the client has the permission.
    pub async fn can_serve(self: &Rc<Self>) -> bool {
        let result = self.ask_for(&needs_leader(), Method::Range, &small_range(false)).await;
        result.err().is_none_or(|status| status.is_about_rights())
    }

    async fn ask_with(self: &Rc<Self>, metadata: &Metadata, method: Method, message: &[u8]) -> CallResult {
        let (handler, response) = OwnCall::create();
        let call = CancelOnDrop(self.call(method, metadata, &handler).await?);
        call.0.send_last(message, None);
        response.await.unwrap_or_else(|_| Err(closed()))
    }

    /// An open connection to a member that has a free stream.
    fn connection_to(&self, url: &Rc<Url>) -> Option<Rc<MemberConnection>> {
        let connections = self.connections.borrow();
        let found = connections.iter().find(|(to, member)| to == url && member.access(|http, _| http.has_room()));
        found.map(|(_, member)| Rc::clone(member))
    }

    /// Like [`Self::connection_to`], but opens a connection if necessary.
    async fn connect(self: &Rc<Self>, url: &Rc<Url>) -> Result<Rc<MemberConnection>, MemberFault> {
        if let Some(member) = self.connection_to(url) {
            return Ok(member);
        }
        let _turn = self.connecting[&**url].acquire_permit(1).await.expect("the semaphore is never closed");
        // Another task may have opened a connection in the meantime.
        if let Some(member) = self.connection_to(url) {
            return Ok(member);
        }

        let stream = dial::reach(&self.tls, url).await.map_err(|error| MemberFault::unreachable(&error))?;
        let member = Rc::new(Http2Link::new(false, |out| Http2Connection::held_back(WINDOW, 0, out)));
        self.connections.borrow_mut().push((Rc::clone(url), Rc::clone(&member)));
        glommio::spawn_local(Rc::clone(self).serve(Rc::clone(&member), stream, Rc::clone(url))).detach();
        Ok(member)
    }

    /// Stops using a connection for new calls. Returns its URL, unless that has happened before.
    fn remove(&self, member: &Rc<MemberConnection>) -> Option<Rc<Url>> {
        let mut connections = self.connections.borrow_mut();
        let index = connections.iter().position(|(_, other)| Rc::ptr_eq(other, member))?;
        Some(connections.remove(index).0)
    }

    /// Serves a connection until it ends, and then ends the calls on it.
    async fn serve(self: Rc<Self>, member: Rc<MemberConnection>, mut stream: Stream, url: Rc<Url>) {
        let is_avoided = || !self.connections.borrow().iter().any(|(_, other)| Rc::ptr_eq(other, &member));
        let move_calls = async {
            loop {
                self.failover.left(&url).await;
                end_calls(&member, |stream| stream.can_move, &MEMBER_LEFT);
            }
        };
        if let Err(error) = or(process_events(&member, &mut stream, is_avoided), move_calls).await {
            tracing::warn!("the connection to the member at {} ended: {error}", url.host_port());
        }

        self.remove(&member);
        end_calls(&member, |_| true, &closed());
    }
}

impl MemberCheck for MemberConnections {
    /// Sends a local read on the connection that clients use.
    async fn check(self: Rc<Self>, url: &Rc<Url>) -> Result<(), MemberFault> {
        let (handler, response) = OwnCall::create();
        let call = CancelOnDrop(begin_call(url, self.connect(url).await?, Method::Range, &needs_leader(), &handler));
        call.0.send_last(&small_range(true), None);
        match response.await.unwrap_or_else(|_| Err(closed())) {
            Err(status) if status.code == Code::Unavailable => {
                let health = if status == closed() { Health::Unreachable } else { Health::Unavailable };
                Err(MemberFault { health, reason: status.message.into_owned() })
            }
            // Members check the leader before the login.
            _ => Ok(()),
        }
    }
}

fn log_change(url: &Url, failure: Option<&str>) {
    match failure {
        Some(reason) => tracing::warn!("the member at {} can't serve: {reason}", url.host_port()),
        None => tracing::info!("the member at {} serves again", url.host_port()),
    }
}

/// Whether a call can be repeated at another member, also if it was processed.
const fn can_move(method: Method) -> bool {
    use Method as M;
    let is_read = matches!(method, M::Range | M::RangeStream | M::LeaseTimeToLive | M::LeaseLeases | M::MemberList);
    is_read || matches!(method, M::Watch | M::LeaseKeepAlive | M::Lock | M::Campaign | M::Leader | M::Observe)
}

fn begin_call(
    url: &Url,
    member: Rc<MemberConnection>,
    method: Method,
    metadata: &Metadata,
    handler: &Rc<dyn ResponseHandler>,
) -> MemberCall {
    let put_head = if url.is_secure() { grpc_call::put_secure_head } else { grpc_call::put_head };
    let state = MemberStream { handler: Some(Rc::clone(handler)), request: None, can_move: can_move(method) };
    let stream = member
        .with(|http, out| http.ask(state, out, |fields| put_head(fields, method.path().as_bytes(), b"etcd", metadata)));
    MemberCall { member, stream }
}

fn end_calls(member: &MemberConnection, is_selected: impl Fn(&MemberStream) -> bool, status: &Status) {
    for stream in member.access(|http, _| http.streams_where(is_selected)) {
        let kept = member.with(|http, out| http.close_stream(stream, out));
        if let Some(kept) = kept {
            kept.end(Err(status.clone()));
        }
    }
}

fn needs_leader() -> Metadata {
    Metadata { needs_leader: true, ..Metadata::default() }
}

/// A `RangeRequest` for one key with `count_only`.
fn small_range(is_serializable: bool) -> Vec<u8> {
    let mut range = Vec::new();
    push_bytes(&mut range, 1, b"\0");
    push_number(&mut range, 7, u64::from(is_serializable));
    push_number(&mut range, 9, 1);
    range
}

type CallResult = Result<Vec<u8>, Status>;

/// Cancels a call whose caller has given up.
struct CancelOnDrop(MemberCall);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// Collects the response to a call of the proxy itself.
struct OwnCall {
    sender: Cell<Option<Sender<CallResult>>>,
    response: RefCell<(MessageAssembler, Vec<u8>)>,
}

impl OwnCall {
    fn create() -> (Rc<dyn ResponseHandler>, Receiver<CallResult>) {
        let (sender, receiver) = futures_channel::oneshot::channel();
        (Rc::new(Self { sender: Cell::new(Some(sender)), response: RefCell::default() }), receiver)
    }
}

impl ResponseHandler for OwnCall {
    fn data(&self, call: &MemberCall, bytes: &[u8]) {
        let (gathered, response) = &mut *self.response.borrow_mut();
        gathered.add(bytes, |message| message.clone_into(response));
        call.resume();
    }

    fn ended(&self, outcome: Result<(), Status>) {
        if let Some(sender) = self.sender.take() {
            // The caller may have given up.
            let _ = sender.send(outcome.map(|()| std::mem::take(&mut self.response.borrow_mut().1)));
        }
    }
}

fn closed() -> Status {
    Status::fixed(Code::Unavailable, "transport is closing")
}

async fn process_events(
    member: &Rc<MemberConnection>,
    stream: &mut Stream,
    is_avoided: impl Fn() -> bool,
) -> io::Result<()> {
    let (mut input, mut has_pinged, mut received_at) = (Vec::new(), false, clock::monotonic());
    loop {
        let before = input.len();
        // An exchange also ends when a client sends data to the member, which doesn't show that the member works.
        let left = SILENCE_MAX.saturating_sub(received_at.elapsed());
        let exchanged = match left.is_zero() {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => transfer::limited(left, member.exchange(stream, Some(&mut input))).await,
        };

        if exchanged.is_err() || input.len() > before {
            received_at = clock::monotonic();
        }
        match exchanged {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(error) if error.kind() != io::ErrorKind::TimedOut || has_pinged => return Err(error),
            Err(_) if is_avoided() && member.access(|http, _| http.open_streams() == 0) => return Ok(()),
            // The process of the member may be paused. Its connections remain open, but watches would receive nothing.
            Err(_) => member.access(|http, out| {
                has_pinged = http.open_streams() > 0;
                if has_pinged {
                    http.ping(out);
                }
            }),
        }
        has_pinged &= input.len() == before;

        let mut at = 0;
        loop {
            let (used, event) = member.take(&input[at..])?;
            at += used;
            match event {
                Http2Event::NeedMore => break,
                Http2Event::Head { stream, is_over: true } => {
                    let (outcome, kept) =
                        member.access(|http, out| (grpc_call::outcome(http.head()), http.close_stream(stream, out)));
                    if let Some(kept) = kept {
                        kept.end(outcome.clone());
                    }
                }
                Http2Event::Head { .. } => {}
                Http2Event::Data { stream, bytes, is_over } => {
                    let handler = member.access(|http, _| http.kept(stream).and_then(|kept| kept.handler.clone()));
                    if let Some(handler) = handler {
                        handler.data(&MemberCall { member: Rc::clone(member), stream }, bytes);
                        if is_over {
                            // This response is invalid, because a gRPC response must end with trailers.
                            member.access(|http, out| http.close_stream(stream, out));
                            handler.ended(grpc_call::outcome(&Http2Head::default()));
                        }
                    }
                }
                Http2Event::Reset { kept, .. } => kept.end(Err(closed())),
            }
        }
        input.drain(..at);

        member.access(|http, out| {
            while let Some(sent) = http.pump(out, usize::MAX) {
                if let Some(kept) = http.kept(sent) {
                    kept.request = None;
                }
                http.finish(sent, out);
            }
        });
        executor::yield_if_needed().await;
    }
}
