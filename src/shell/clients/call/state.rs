//! A request in progress, and its state.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::mpsc;
use std::time::Instant;

use ringd_storage::ids::{AuthRevision, LeaseId, Revision};
use ringd_storage::payload::client::TraceId;
use sha2::Sha256;

use super::mailbox::Mailbox;
use super::responder::ResponseContext;
use super::results::WorkResult;
use crate::api::route;
use crate::api::v2::listing::EventBody;
use crate::api::v3::locks::{LockEntry, LockPosition, LockQueue};
use crate::api::v3::method::Method;
use crate::api::v3::response::ResponsePieces;
use crate::core::membership::MemberChange;
use crate::core::v3::auth::Login;
use crate::core::v3::{Event, Export, HashReader, KeyValue, RangeReader, Response, TxnReader, WatchRead, WatcherId};
use crate::shell::auth::history_access::HistoryReader;
use crate::shell::auth::tokens::ShownToken;
use crate::shell::clients::CallId;
use crate::shell::clients::connection::table::Conn;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::v2::large::LargeResponse;
use crate::shell::clients::transport::json::JsonResponse;
use crate::shell::clients::transport::text::TextStream;
use crate::shell::net::headers::CorsChoice;
use crate::shell::net::listen::Audience;
use crate::shell::searches::{SearchClient, SearchParts};
use crate::wire::grpc::{GrpcCall, Inbox};
use crate::wire::http_body::HttpRequest;
use crate::wire::http_response::StreamFraming;
use crate::wire::http2::byte_queue::ByteQueue;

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
    pub method: route::Method,
    pub context: ResponseContext,
    pub attempt: Attempt,
    /// Earlier writes of the same connection were not answered yet. Only further writes can be served.
    pub is_behind_writes: bool,
}

impl<'a> HttpCall<'a> {
    pub fn new(front: &Frontend, conn: &Conn, id: CallId, request: &'a HttpRequest<'a>, attempt: Attempt) -> Self {
        let head = &request.head;
        let method = route::Method::from_bytes(head.method);
        // As in etcd, only the API for clients has CORS headers.
        let is_api = conn.audience == Audience::Clients;
        let context = ResponseContext {
            http_minor: head.http_minor,
            keep_alive: request.keep_alive,
            head_only: method == route::Method::Head,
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
    /// An incomplete message of the client.
    pub inbox: Inbox,
    /// The method for the metrics, and when the call began. `None` after the end of the call was counted.
    pub counted: Option<(Method, Instant)>,
    /// When the client stops waiting for the response.
    pub deadline: Option<Instant>,
    /// The client wants an error if the member knows no leader.
    pub needs_leader: bool,
    /// The token that the client has sent.
    pub token: Option<Rc<ShownToken>>,
    /// The user of the token or certificate. Set when the call's permissions are checked.
    pub login: Option<Rc<Login>>,
    /// The result of the last task that ran for the call.
    pub work: Option<Box<WorkResult>>,
    /// The share in the memory limit for requests: the size of a JSON text or a compressed message that another thread
    /// converts, or of an HTTP/1 request that waits in the input buffer.
    pub held: usize,
    /// Converts an HTTP/2 stream to and from HTTP/1.1, unless it is a gRPC call.
    pub text: Option<Box<TextStream>>,
    /// Versions of v3 keys whose values were read from the disk. Each pair is a version without its value, and the same
    /// version with it.
    pub values: Vec<(KeyValue, KeyValue)>,
    /// Values are being read from the disk for the call.
    pub is_reading: bool,
    /// The call has needed values from snapshot files before.
    pub has_read: bool,
    pub state: State,
}

impl Call {
    /// Whether the call can last until the client ends it.
    pub const fn has_no_end(&self) -> bool {
        self.deadline.is_none() && self.state.is_long_lived()
    }

    /// The distributed trace that the call belongs to.
    pub const fn trace(&self) -> Option<TraceId> {
        match &self.format {
            ResponseFormat::Grpc(call) => call.trace,
            ResponseFormat::Json(json) => json.trace,
            ResponseFormat::Http(_) => None,
        }
    }

    /// Approximate memory of the parts that count neither as a request nor as a response.
    pub fn memory(&self) -> usize {
        let watch = if let State::WatchingPath(watch) = &self.state { watch.mailbox.memory() } else { 0 };
        watch + self.token.as_ref().map_or(0, ShownToken::memory)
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
    Http(ResponseContext),
}

impl Default for ResponseFormat {
    fn default() -> Self {
        Self::Grpc(GrpcCall::default())
    }
}

/// The progress of a call.
#[derive(Default)]
pub enum State {
    /// The response is complete, or a write is in progress. Also the placeholder while the state is taken out.
    #[default]
    Served,
    /// The request isn't complete.
    Receiving(Method),
    /// The request waits for room for its write or response, for a task, or for ReadIndex.
    /// Then it is served again.
    Waiting(Method, Box<[u8]>),
    /// Like `Waiting`, for an HTTP request, which stays in the input buffer or in [`Call::text`].
    WaitingText(Attempt),
    ReadingRange(Box<RangeReader>),
    StreamingRange(Box<RangeStream>),
    /// A read-only transaction, with its request.
    ReadingTxn(Box<[u8]>, Box<TxnReader>),
    ListingLeases(Box<LeaseList>),
    /// The length of a long response is being determined.
    /// The flag tells that the response doesn't belong to a write, so that it can be rejected.
    Measuring(Box<ResponsePieces>, bool),
    Sending(Box<LongResponse>),
    Hashing(Box<Hashing>),
    /// An etcd snapshot file is being created.
    Exporting(Box<Exporting>),
    WaitingForLock(Box<LockWaiter>),
    FindingLeader(Box<QueueSearch>),
    ObservingElection(Box<ElectionObserver>),
    ChangingMembers(Box<MemberChange>),
    /// The client has left before the response was sent.
    Abandoned(Box<Response>),
    Watching(Box<Watches>),
    KeepingAlive(Renewals),
    /// A stream of `grpc.health.v1.Health/Watch`, whose service doesn't change its status while the server runs.
    WatchingHealth,
    /// A watch of the v2 API.
    WatchingPath(Box<PathWatch>),
    /// A large response of the v2 API.
    SendingLarge(Box<LargeResponse>),
    /// The metrics or variables of another member are awaited.
    AskingMember {
        content_type: &'static str,
        accepts_gzip: bool,
    },
    /// A CPU profile is being recorded. The recording ends early if `_client` is dropped.
    Profiling {
        _client: mpsc::Sender<()>,
        as_text: bool,
    },
    /// A search in the history of keys.
    SearchingHistory(Box<HistoryResponse>),
    /// The members erase the history.
    Erasing,
}

impl State {
    /// Drops up to `keys_max` keys of the state, or one piece of a large v2 response, so that no drop blocks the event
    /// loop for long. Returns whether the rest can be dropped at once.
    pub fn drop_part(&mut self, keys_max: usize) -> bool {
        match self {
            Self::ReadingRange(reader) => reader.free_step(keys_max).is_done(),
            Self::StreamingRange(stream) => stream.reader.free_step(keys_max).is_done(),
            Self::ReadingTxn(_, reader) => reader.free_step(keys_max).is_done(),
            Self::Abandoned(response) => response.free_step(&mut { keys_max }).is_done(),
            Self::Measuring(pieces, _) => pieces.drop_part(keys_max).is_done(),
            Self::Sending(response) => response.pieces.drop_part(keys_max).is_done(),
            Self::SendingLarge(response) => response.drop_part(),
            _ => true,
        }
    }

    /// Whether the call can last until the client ends it, or until its deadline.
    pub const fn is_long_lived(&self) -> bool {
        matches!(
            self,
            Self::Watching(_)
                | Self::KeepingAlive(_)
                | Self::ObservingElection(_)
                | Self::WatchingHealth
                | Self::WatchingPath(_)
                | Self::SearchingHistory(_)
        )
    }
}

/// The progress of `RangeStream`.
pub struct RangeStream {
    pub reader: RangeReader,
    /// Keys that were read and don't belong to a message yet, at most [`KEYS_AT_ONCE`](crate::shell::clients::service::v3::kv::KEYS_AT_ONCE).
    pub found: VecDeque<KeyValue>,
    /// The message that is being sent. Its length counts for the memory limit for responses.
    pub part: Option<ResponsePieces>,
    /// The share of the keys that the reader sorts in the memory limit for responses.
    pub sorting_bytes: usize,
    pub keys_only: bool,
    /// Whether the request names a revision.
    pub has_revision: bool,
    /// The reader has found all keys.
    pub is_complete: bool,
}

/// A long response that is being sent. Its length counts for the memory limit for responses.
pub struct LongResponse {
    pub pieces: ResponsePieces,
    /// The length prefix of the message was sent.
    pub is_begun: bool,
}

pub struct Hashing {
    pub reader: HashReader,
    /// `HashKV` instead of `Hash`.
    pub is_kv: bool,
}

pub struct Exporting {
    pub export: Export,
    /// The hash of everything that was sent.
    pub hash: Sha256,
    /// Number of bytes that were not sent yet.
    pub left: u64,
    /// Data that was created, but not sent.
    pub blob: Vec<u8>,
}

/// The search for one key in the queue of a lock or election. It runs in slices, because any prefix can be named as a queue.
pub enum QueueSearch {
    Running(Box<RangeReader>),
    /// The revision that was searched, and the key.
    Complete(Revision, Option<KeyValue>),
}

/// A client that waits for a lock or an election.
pub struct LockWaiter {
    pub entry: LockEntry,
    /// The request was JSON.
    pub is_json: bool,
    /// The position in the queue. `None` until the entry is created.
    pub position: Option<LockPosition>,
    /// The search for the key of the previous waiter.
    pub search: Option<QueueSearch>,
    /// Watches the key of the previous waiter.
    pub watcher: Option<WatcherId>,
    /// The share in the memory limit for requests.
    pub held: usize,
}

/// A client that receives the new leader after each election, with `Observe`.
pub struct ElectionObserver {
    pub election: LockQueue,
    /// The search for the key of the leader.
    pub search: Option<QueueSearch>,
    /// Watches the key of the leader. If there is no leader, it watches all keys of the election.
    pub watcher: Option<WatcherId>,
    pub has_leader: bool,
    /// The call waits for a check of its permission.
    pub is_unchecked: bool,
    /// The share in the memory limit for requests.
    pub held: usize,
}

/// A list of leases, or of the keys of a lease, that is being created. Items that are added or removed meanwhile may or
/// may not be listed.
pub struct LeaseList {
    /// The response up to now.
    pub parts: ByteQueue,
    pub rest: LeasesLeft,
    /// ReadIndex has succeeded, so a rejection is final.
    pub is_current: bool,
}

/// The start of the next part of a [`LeaseList`].
pub enum LeasesLeft {
    Leases(LeaseId),
    /// The next key of a lease.
    Keys(LeaseId, Vec<u8>),
}

/// The renewals on a stream of `LeaseKeepAlive`.
#[derive(Default)]
pub struct Renewals {
    /// Number of renewals without a result.
    pub in_progress: usize,
    /// Leases that the client may not renew as far as this member knows. They are checked again when its state is
    /// current.
    pub unconfirmed: Vec<LeaseId>,
    /// The client has ended its side of the stream.
    pub is_client_done: bool,
}

/// The watches on a stream of `Watch`.
#[derive(Default)]
pub struct Watches {
    /// The search for an unused ID starts here.
    pub next_id: i64,
    pub all: BTreeMap<i64, Watch>,
    /// Watchers whose events wait for the client's flow-control window.
    pub without_window: Vec<WatcherId>,
    /// The watch whose last response was a fragment. Clients append the next response of the stream to a fragment, so
    /// nothing else may be sent before the last fragment.
    pub fragmented: Option<WatcherId>,
    /// Watchers with events that must wait for the last fragment.
    pub behind_fragments: Vec<WatcherId>,
    /// Watchers that must wait until values were read from the disk.
    pub behind_reads: Vec<WatcherId>,
    /// The ID of the next watch whose permission has to be checked, because the client may have lost it.
    pub unchecked_from: Option<i64>,
    /// The client has sent a progress request.
    pub wants_progress: bool,
    /// Requests that wait for the end of a fragmented response, or until this member's state is current.
    pub waiting_requests: VecDeque<Box<[u8]>>,
}

/// The result of reading a watcher.
pub struct PendingEvents {
    pub read: WatchRead,
    pub events: Vec<Event>,
    /// The newest revision when the events were read.
    pub revision: Revision,
}

pub struct Watch {
    pub watcher: WatcherId,
    /// The revision of users and roles with which the client's permission was checked.
    pub checked_in: AuthRevision,
    /// The share in the memory limit for requests.
    pub held: usize,
    pub progress_notify: bool,
    /// The events of a revision can be sent in several responses.
    pub fragment: bool,
    /// The revision of the last event that was read.
    pub last_revision: Revision,
    /// Events that wait for values from the disk.
    pub pending: Option<Box<PendingEvents>>,
    /// Encoded events of a revision that has more events.
    pub partial: ByteQueue,
    /// The value of [`Frontend::progress_step`] from which a progress notification is due.
    pub progress_due: u32,
}

impl Watch {
    /// Whether everything that was read from the watcher was also sent.
    pub fn has_sent_all(&self) -> bool {
        self.partial.is_empty() && self.pending.is_none()
    }
}

/// The response to a search in the history of keys.
pub struct HistoryResponse {
    pub reader: HistoryReader,
    /// The search ends together with the call.
    pub _client: SearchClient,
    /// Further parts of the response, while the client has no room for them.
    pub parts: Option<SearchParts>,
    /// Set when the head of the response was written.
    pub framing: Option<StreamFraming>,
}

/// A watch of the v2 API.
pub struct PathWatch {
    pub mailbox: Rc<Mailbox>,
    pub framing: StreamFraming,
    /// A large event that is being sent.
    pub event: Option<EventBody>,
}
