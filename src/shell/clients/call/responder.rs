//! Writes HTTP responses with the headers that they have in common, and the errors of the v2 API.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Instant;

use ringd_storage::ids::{ClusterId, EtcdIndex, UnixNanos};

use crate::api::v2::auth::INSUFFICIENT;
use crate::api::v2::error::{ApiError, ErrorCode, render_error};
use crate::api::v3::status::Status;
use crate::core::cluster::membership::MemberChange;
use crate::core::node::Node;
use crate::core::v2::{Event, StoreError};
use crate::metrics::{self, Metrics, RequestKind};
use crate::shell::host::clock;
use crate::shell::member::client_outbox::raft_position;
use crate::shell::net::headers::{CorsChoice, CorsLayer, DateHeader};
use crate::wire::http_response::{
    HttpDate, JSON, ResponseHead, StreamFraming, append_head, append_prepared, append_response, append_response_bytes,
    begin_stream, prepare_head,
};

/// The options of a response, which depend on the request.
#[derive(Clone, Copy, Debug)]
pub struct ResponseContext {
    /// 0 for HTTP/1.0, 1 for HTTP/1.1.
    pub http_minor: u8,
    pub keep_alive: bool,
    /// The response has no body, because the method is HEAD.
    pub head_only: bool,
    pub cors: CorsChoice,
    /// The kind of the request for the metrics, if the request is valid.
    pub kind: Option<RequestKind>,
    /// When the request arrived.
    pub begun: Instant,
}

/// The format of the response to a write of the v2 API.
#[derive(Debug)]
pub enum Form {
    Keys {
        /// The response to a successful write contains no nodes, unless the write is a deletion.
        no_value: bool,
    },
    Auth,
    /// The response depends on the change.
    Members(Box<MemberChange>),
    /// A promotion that another member has forwarded in a trial.
    Promotion,
}

const TOO_LARGE: &str =
    "etcdserver: the answer is larger than --ringd-answers-bytes; ask for one directory after the other";

/// The common headers of the last successful response for keys. Usually only the index is different in the next one.
#[derive(Debug, Default)]
struct KeysHead {
    values: Option<HeadValues>,
    bytes: Vec<u8>,
    index: u64,
    /// The position of the index in `bytes`.
    index_at: Range<usize>,
}

/// The values in the common headers, except the index.
#[derive(Debug, PartialEq)]
struct HeadValues {
    status: u16,
    http_minor: u8,
    cors: CorsChoice,
    raft: Option<(u64, u64)>,
    date: HttpDate,
}

impl KeysHead {
    /// The headers for `head`, which is a result of [`Responder::keys_head`] with the same `cors`.
    fn update(&mut self, head: &ResponseHead<'_>, cors: CorsChoice) -> &[u8] {
        let ResponseHead { status, http_minor, raft, date, .. } = *head;
        let index = head.etcd_index.expect("responses for keys have an index");
        let values = Some(HeadValues { status, http_minor, cors, raft, date: *date });
        if self.values != values || !self.replace_index(index) {
            self.values = values;
            self.index = index;
            self.bytes.clear();
            self.index_at = prepare_head(&mut self.bytes, head);
        }
        &self.bytes
    }

    /// Replaces the index. Returns false if the new one has another number of digits.
    fn replace_index(&mut self, index: u64) -> bool {
        if self.index == index {
            return true;
        }
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(index).as_bytes();
        if digits.len() != self.index_at.len() {
            return false;
        }
        self.bytes[self.index_at.clone()].copy_from_slice(digits);
        self.index = index;
        true
    }
}

/// Writes HTTP responses.
#[derive(Debug)]
pub struct Responder {
    pub cors: CorsLayer,
    metrics: Rc<Metrics>,
    cluster_id: String,
    date: DateHeader,
    get_head: RefCell<KeysHead>,
    write_head: RefCell<KeysHead>,
    /// Buffer for a decoded path.
    pub path_scratch: RefCell<Vec<u8>>,
    /// Buffer for decoded parameters.
    pub params_scratch: RefCell<Vec<u8>>,
}

/// Headers of the web console: its pages load only their own files, and can't be part of other pages.
const CONSOLE_LINES: &str = "Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src data:; connect-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'\r\n\
    Referrer-Policy: no-referrer\r\nCache-Control: no-cache\r\n";

/// Responses up to this size are created at once, which takes about half a millisecond.
pub(crate) const AT_ONCE_BYTES: usize = 256 << 10;

impl Responder {
    #[must_use]
    pub fn new(cluster: ClusterId, cors: CorsLayer, metrics: Rc<Metrics>) -> Self {
        Self {
            cors,
            metrics,
            cluster_id: cluster.to_string(),
            date: DateHeader::default(),
            get_head: RefCell::default(),
            write_head: RefCell::default(),
            path_scratch: RefCell::default(),
            params_scratch: RefCell::default(),
        }
    }

    /// The value of the `Date` header.
    pub(crate) fn date(&self, now: UnixNanos) -> HttpDate {
        self.date.at(now)
    }

    /// The value of `X-Etcd-Cluster-Id`.
    pub(crate) fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// The head of any response.
    pub(crate) fn head<'a>(&'a self, status: u16, context: ResponseContext, date: &'a HttpDate) -> ResponseHead<'a> {
        ResponseHead {
            http_minor: context.http_minor,
            keep_alive: context.keep_alive,
            head_only: context.head_only,
            cors: self.cors.lines(context.cors),
            ..ResponseHead::new(status, date)
        }
    }

    /// Appends a response with the header `X-Content-Type-Options: nosniff`, which Go's error pages have.
    pub(crate) fn page(
        &self,
        out: &mut Vec<u8>,
        status: u16,
        content_type: &str,
        body: &[u8],
        context: ResponseContext,
    ) {
        let date = self.date(clock::now());
        let head = ResponseHead { content_type, nosniff: true, ..self.head(status, context, &date) };
        append_response_bytes(out, &head, body);
    }

    /// The head of a response for the web console. Pages of other origins can't read it.
    pub(crate) fn console_head<'a>(
        &'a self,
        status: u16,
        content_type: &'a str,
        context: ResponseContext,
        date: &'a HttpDate,
    ) -> ResponseHead<'a> {
        ResponseHead { content_type, nosniff: true, lines: CONSOLE_LINES, ..self.head(status, context, date) }
    }

    /// The head of a response for keys.
    pub(crate) fn keys_head<'a>(
        &'a self,
        status: u16,
        context: ResponseContext,
        index: EtcdIndex,
        raft: Option<(u64, u64)>,
        date: &'a HttpDate,
    ) -> ResponseHead<'a> {
        ResponseHead {
            content_type: JSON,
            cluster_id: Some(&self.cluster_id),
            etcd_index: Some(index.get()),
            raft,
            ..self.head(status, context, date)
        }
    }

    /// Appends the response to a GET. `render` appends the body, and returns false if it is too large. Then a HEAD
    /// request gets a head without a length. For other requests, nothing is appended and the result is false.
    pub(crate) fn found(
        &self,
        out: &mut Vec<u8>,
        index: EtcdIndex,
        raft: (u64, u64),
        now: UnixNanos,
        context: ResponseContext,
        render: impl FnOnce(&mut Vec<u8>) -> bool,
    ) -> bool {
        let date = self.date.at(now);
        let head = self.keys_head(200, context, index, Some(raft), &date);
        let mut prepared = self.get_head.borrow_mut();
        let begin = out.len();
        let mut is_whole = false;
        append_prepared(out, prepared.update(&head, context.cors), &head, |out| is_whole = render(out));
        if !is_whole {
            out.truncate(begin);
            if !context.head_only {
                return false;
            }
            append_head(out, &head, None);
        }
        self.get_served(context);
        true
    }

    /// Appends the response to a successful write. `render` appends the body.
    pub(crate) fn written(
        &self,
        out: &mut Vec<u8>,
        head: &ResponseHead<'_>,
        cors: CorsChoice,
        render: impl FnOnce(&mut Vec<u8>),
    ) {
        append_prepared(out, self.write_head.borrow_mut().update(head, cors), head, render);
    }

    /// Counts an answered GET or HEAD request.
    pub(crate) fn get_served(&self, context: ResponseContext) {
        match context.kind {
            Some(RequestKind::Get) => self.metrics.get_served(),
            Some(kind) => self.metrics.served(kind, context.begun.elapsed()),
            None => {}
        }
    }

    /// Appends the head of the response to a GET whose body is sent separately. `index` and `raft` belong to the body.
    pub(crate) fn large_get(
        &self,
        out: &mut Vec<u8>,
        index: EtcdIndex,
        raft: (u64, u64),
        length: usize,
        context: ResponseContext,
    ) {
        let date = self.date.at(clock::now());
        append_head(out, &self.keys_head(200, context, index, Some(raft), &date), Some(length));
        self.get_served(context);
    }

    /// Appends an error of the store.
    pub fn store_error(&self, out: &mut Vec<u8>, error: &StoreError, context: ResponseContext) {
        self.error(out, &ApiError::from(error.clone()), context);
    }

    /// Appends the error for a value that can't be read.
    pub(crate) fn value_error(&self, out: &mut Vec<u8>, status: &Status, context: ResponseContext) {
        self.error(out, &ApiError::request(ErrorCode::RaftInternal, &*status.message), context);
    }

    /// Appends the error for a missing permission.
    pub(crate) fn deny(&self, out: &mut Vec<u8>, context: ResponseContext) {
        self.error(out, &ApiError::request(ErrorCode::Unauthorized, INSUFFICIENT), context);
    }

    /// Appends the error for a large response during which the store has changed too much.
    pub(crate) fn reject_response(&self, out: &mut Vec<u8>, context: ResponseContext) {
        metrics::add(&self.metrics.answers_refused, 1);
        self.error(out, &ApiError::too_many_requests(), context);
    }

    /// Appends the error for a response that exceeds the limit for all responses.
    pub(crate) fn reject_listing(&self, out: &mut Vec<u8>, context: ResponseContext) {
        metrics::add(&self.metrics.answers_refused, 1);
        self.error(out, &ApiError::request(ErrorCode::RaftInternal, TOO_LARGE), context);
    }

    /// Counts a valid request.
    pub(crate) fn count_received(&self, context: ResponseContext) {
        if let Some(kind) = context.kind {
            self.metrics.received(kind);
        }
    }

    /// Appends an error of the v2 API.
    pub(crate) fn error(&self, out: &mut Vec<u8>, error: &ApiError, context: ResponseContext) {
        if let Some(kind) = context.kind {
            self.metrics.failed(kind, error.status());
        }
        let date = self.date.at(clock::now());
        let head = self.keys_head(error.status(), context, error.index, None, &date);
        append_response(out, &head, |out| render_error(out, error));
    }

    /// Appends the head of the response to a watch.
    pub fn watch_begins(&self, out: &mut Vec<u8>, node: &Node, context: ResponseContext) -> StreamFraming {
        let date = self.date.at(clock::now());
        begin_stream(out, &self.keys_head(200, context, node.store().index(), Some(raft_position(node)), &date))
    }
}

/// Whether the response for an event is too large to be created at once.
pub(crate) fn is_large(event: &Event) -> bool {
    event.weight() > AT_ONCE_BYTES
}
