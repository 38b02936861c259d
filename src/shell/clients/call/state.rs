//! A request in progress, and its state.

use std::any::Any;
use std::rc::Rc;
use std::time::Instant;

use ringd_storage::payload::client::TraceId;

use super::long::{Lifetime, LongCall};
use super::responder::ResponseContext;
use super::results::WorkResult;
use crate::api::router;
use crate::api::v3::rpc::Method;
use crate::core::v3::KeyValue;
use crate::core::v3::auth::Login;
use crate::shell::auth::tokens::ShownToken;
use crate::shell::auth::waiter::Presence;
use crate::shell::clients::CallId;
use crate::shell::clients::connection::table::ConnectionHandle;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::v3::lease::Renewals;
use crate::shell::clients::service::v3::watch::Watches;
use crate::shell::clients::transport::json::JsonResponse;
use crate::shell::clients::transport::text::TextStream;
use crate::shell::memory::requests::{KeptMessage, RequestMemory};
use crate::shell::memory::watches::StreamMemory;
use crate::shell::net::headers::CorsChoice;
use crate::shell::net::listen::Audience;
use crate::wire::grpc::{GrpcCall, Inbox};
use crate::wire::http_body::HttpRequest;

/// An attempt to serve an HTTP request. A request that has to wait is attempted again later.
#[derive(Clone, Copy)]
pub struct Attempt {
    /// When the request arrived.
    pub begun: Instant,
    /// Whether ReadIndex has succeeded. `None` if none was requested.
    pub is_confirmed: Option<bool>,
}

/// A complete HTTP request that is being served.
#[derive(Clone, Copy)]
pub struct HttpCall<'a> {
    pub id: CallId,
    pub request: &'a HttpRequest<'a>,
    pub method: router::Method,
    pub context: ResponseContext,
    pub attempt: Attempt,
    /// Earlier writes of the same connection were not answered yet. Only further writes can be served.
    pub is_behind_writes: bool,
}

impl<'a> HttpCall<'a> {
    pub fn new(
        front: &Frontend,
        conn: &ConnectionHandle,
        id: CallId,
        request: &'a HttpRequest<'a>,
        attempt: Attempt,
    ) -> Self {
        let head = &request.head;
        let method = router::Method::from_bytes(head.method);
        // As in etcd, only the API for clients has CORS headers.
        let is_api = conn.audience == Audience::Clients;
        let context = ResponseContext {
            http_minor: head.http_minor,
            keep_alive: request.keep_alive,
            head_only: method == router::Method::Head,
            cors: if is_api { front.responder.cors.choose(head.origin) } else { CorsChoice::NONE },
            kind: None,
            begun: attempt.begun,
        };
        Self { id, request, method, context, attempt, is_behind_writes: false }
    }
}

/// A request in progress.
#[derive(Default)]
pub struct Call {
    pub format: ResponseFormat,
    /// `None` with HTTP/1, which has one call at a time.
    pub stream_memory: Option<StreamMemory>,
    /// An incomplete message of the client.
    pub inbox: Inbox,
    pub inbox_memory: Option<RequestMemory>,
    /// The method of a v3 call, and when it began, until its response is complete. Its stream stays open until the client has read
    /// that response.
    pub open: Option<(Method, Instant)>,
    /// When the client stops waiting for the response.
    pub deadline: Option<Instant>,
    /// The number of the call's last write in [`super::writers::Writers`].
    pub last_write: Option<u32>,
    /// The client wants an error if the member knows no leader.
    pub needs_leader: bool,
    /// The call comes from etcd's Go client, which names its version.
    pub is_from_go: bool,
    /// A ReadIndex has succeeded since the waiting request arrived.
    pub is_current: bool,
    /// The token that the client has sent.
    pub token: Option<Rc<ShownToken>>,
    /// The user of the token or certificate. Set when the call's permissions are checked.
    pub login: Option<Rc<Login>>,
    /// Keeps the place of a password task in its queue, until the call ends.
    pub presence: Option<Presence>,
    /// The result of the last task that ran for the call.
    pub work: Option<Box<WorkResult>>,
    /// A JSON text or a compressed message that another thread converts, or an HTTP request that is incomplete or waits.
    pub request_memory: Option<RequestMemory>,
    /// Converts an HTTP/2 stream to and from HTTP/1.1, unless it is a gRPC call.
    pub text: Option<Box<TextStream>>,
    /// Versions of v3 keys whose values were read from the disk. Each pair is a version without its value, and the same
    /// version with it.
    pub values: Vec<(KeyValue, KeyValue)>,
    /// Values are being read from the disk for the call.
    pub is_reading: bool,
    /// The call has needed values from snapshot files before.
    pub has_read: bool,
    /// A long call waits for [`Wakeup::Permissions`](super::long::Wakeup::Permissions).
    pub is_unchecked: bool,
    pub state: State,
}

impl Call {
    /// Whether the call can last until the client ends it.
    pub fn has_no_end(&self) -> bool {
        self.deadline.is_none() && self.state.is_long_lived()
    }

    /// The distributed trace that the call belongs to.
    pub const fn trace(&self) -> Option<TraceId> {
        match &self.format {
            ResponseFormat::Grpc(call) => call.trace,
            ResponseFormat::Json(json) => json.trace,
            ResponseFormat::Http => None,
        }
    }

    /// When the request of a JSON call has arrived.
    pub fn json_arrival(&self) -> Option<Instant> {
        let ResponseFormat::Json(json) = &self.format else { return None };
        json.context().map(|context| context.begun)
    }

    /// Approximate memory of the parts that count neither as a request nor as a response.
    pub fn memory(&self) -> usize {
        let long = if let State::Long(long) = &self.state { long.memory() } else { 0 };
        long + self.token.as_ref().map_or(0, ShownToken::memory)
    }

    /// Whether the response contains v3 messages as JSON.
    pub const fn is_json(&self) -> bool {
        matches!(self.format, ResponseFormat::Json(_))
    }
}

/// The format of a response.
pub enum ResponseFormat {
    Grpc(GrpcCall),
    Json(Box<JsonResponse>),
    /// An HTTP response that the service writes itself.
    Http,
}

impl Default for ResponseFormat {
    fn default() -> Self {
        Self::Grpc(GrpcCall::default())
    }
}

/// The progress of a call. Short requests and the two busiest kinds of streams have variants of their own, which need no
/// dynamic dispatch.
#[derive(Default)]
pub enum State {
    /// The response is complete, or a write is in progress.
    #[default]
    Served,
    /// The request isn't complete, or its data stays in [`Call::inbox`] until this member serves clients.
    Receiving(Method),
    /// The request waits for room for its write or response, for a task, or for ReadIndex.
    /// Then it is served again.
    Waiting(Method, KeptMessage),
    /// Like `Waiting`, for an HTTP request, which stays in the input buffer or in [`Call::text`].
    WaitingText(Attempt),
    Watching(Box<Watches>),
    KeepingAlive(Renewals),
    Long(Box<dyn LongCall>),
    /// A long call or a stream of watches is in a step, which owns its state.
    Running(Lifetime),
}

impl State {
    #[inline]
    pub fn lifetime(&self) -> Lifetime {
        match self {
            Self::Served | Self::Receiving(_) | Self::Waiting(..) | Self::WaitingText(_) => Lifetime::Bounded,
            Self::Watching(_) | Self::KeepingAlive(_) => Lifetime::Endless,
            Self::Long(long) => long.lifetime(),
            Self::Running(lifetime) => *lifetime,
        }
    }

    /// Whether the call can last until the client ends it, or until its deadline.
    #[inline]
    pub fn is_long_lived(&self) -> bool {
        self.lifetime() == Lifetime::Endless
    }

    /// Whether this is a long call of the type `T`.
    pub fn is<T: LongCall>(&self) -> bool {
        matches!(self, Self::Long(long) if <dyn Any>::is::<T>(&**long))
    }

    /// Takes the watches of a stream out for a step.
    pub fn take_watches(&mut self) -> Option<Box<Watches>> {
        match std::mem::replace(self, Self::Running(Lifetime::Endless)) {
            Self::Watching(watches) => Some(watches),
            other => {
                *self = other;
                None
            }
        }
    }

    /// Takes a long call out for a step.
    pub fn take_long(&mut self) -> Option<Box<dyn LongCall>> {
        let running = Self::Running(self.lifetime());
        match std::mem::replace(self, running) {
            Self::Long(long) => Some(long),
            other => {
                *self = other;
                None
            }
        }
    }
}
