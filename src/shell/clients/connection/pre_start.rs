//! Serves connections before there is a node: answers health checks and `/version`, and keeps other connections until
//! the node has started.

use std::cell::{Cell, OnceCell};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::AsyncRead as _;
use futures_lite::future::{or, pending};
use glommio::sync::Semaphore;
use glommio::timer::Timer;

use super::engine::Engine;
use crate::api::router::{Method, Route, Routed, route};
use crate::api::{admin, health};
use crate::metrics;
use crate::shell::host::clock;
use crate::shell::net::callers::Callers;
use crate::shell::net::headers::DateHeader;
use crate::shell::net::listen::Audience;
use crate::shell::net::stream::Stream;
use crate::shell::net::transfer;
use crate::wire::http_body::{ReaderAction, RequestReader};
use crate::wire::http_request::Limits;
use crate::wire::http_response::{JSON, ResponseHead, TEXT, append_response, append_response_bytes};
use crate::wire::http_response_parser::parse_headers;
use crate::wire::http2::connection::{Http2Connection, Http2Event};
use crate::wire::http2::frame::PREFACE;
use crate::wire::http2::plain::{push_head, put_head};

/// Size of a read. Requests that are answered here are smaller.
const READ_BYTES: usize = 4 << 10;
/// Nothing more is read after this number of bytes. The rest stays in the socket.
const HELD_BYTES_MAX: usize = READ_BYTES;
/// A listener keeps one connection for this much memory of the process. With TLS, the connections take up to a tenth.
const MEMORY_PER_CONNECTION: u64 = 512 << 10;

/// How often a held request is examined again, because a member that waits answers more than one that is about to start.
const RECHECK_EVERY: Duration = Duration::from_secs(1);

/// Data that has arrived before the node has started.
pub struct EarlyInput {
    pub bytes: Vec<u8>,
    /// The time of the last part.
    pub arrived_at: Instant,
}

/// Serves connections until the node has started.
pub struct PreStart {
    engine: OnceCell<Rc<Engine>>,
    /// Closed when there is an engine. It never has permits.
    opening: Semaphore,
    pub(crate) callers: Callers,
    /// Number of bytes of the snapshot that were read, and its size.
    progress: Cell<Option<(u64, u64)>>,
    etcd_version: String,
    /// Whether the data directory belongs to etcd. Other members then get no version, with which an etcd leader might raise
    /// that of the cluster beyond what the replaced etcd supports.
    pub(crate) replaces_etcd: Cell<bool>,
    /// Number of connections that each listener accepts before the start, which leaves the memory for the data.
    pub(crate) connections_max: usize,
}

impl PreStart {
    /// `etcd_version` is the version in responses to clients. The process may use `memory_bytes`.
    #[must_use]
    pub(crate) fn new(etcd_version: String, memory_bytes: u64, callers: Callers) -> Self {
        let connections_max = (memory_bytes / MEMORY_PER_CONNECTION) as usize;
        let (engine, progress, replaces_etcd) = Default::default();
        Self { engine, opening: Semaphore::new(0), callers, progress, etcd_version, replaces_etcd, connections_max }
    }

    /// The engine, if the node has started.
    pub fn engine(&self) -> Option<&Rc<Engine>> {
        self.engine.get()
    }

    /// Waits until the node has started.
    pub async fn opened(&self) -> &Rc<Engine> {
        drop(self.opening.acquire(1).await);
        self.engine().expect("only `open` ends the wait")
    }

    /// Passes all connections to the engine.
    ///
    /// # Panics
    /// The function was called before.
    pub fn open(&self, engine: Rc<Engine>) {
        assert!(self.engine.set(engine).is_ok(), "a process has one node");
        self.opening.close();
    }

    /// Sets the number of bytes of the snapshot that were read, and its size.
    pub fn set_progress(&self, progress: (u64, u64)) {
        self.progress.set(Some(progress));
    }

    /// Describes the current step of the start.
    fn current_step(&self) -> String {
        if let Some(wait) = &*self.callers.wait.borrow() {
            return wait.text.clone();
        }

        match self.progress.get() {
            None => "this member asks the others about the cluster, or begins to read its data".to_owned(),
            Some((read, of)) if read < of => {
                format!("this member reads its data: {} of {} MB of the snapshot", read >> 20, of >> 20)
            }
            Some(_) => "this member has read its snapshot, and applies the log after it".to_owned(),
        }
    }

    /// Keeps a connection until there is an engine, and returns the received data. Returns `None` if the request was
    /// answered here or the client has left.
    ///
    /// # Errors
    /// The error of the connection.
    pub async fn receive(
        &self,
        stream: &mut Stream,
        audience: Audience,
    ) -> io::Result<Option<(&Rc<Engine>, Option<EarlyInput>)>> {
        let (mut received, mut chunk, mut last_read) = (Vec::new(), vec![0; READ_BYTES], None);
        loop {
            if let Some(engine) = self.engine() {
                return Ok(Some((engine, last_read.map(|arrived_at| EarlyInput { bytes: received, arrived_at }))));
            }
            if let Some(response) = self.respond(&received, audience) {
                transfer::send(stream, &response).await?;
                // An HTTP/2 client still acknowledges the settings, and a reset could overtake the response.
                transfer::linger(stream).await?;
                return Ok(None);
            }
            if audience == Audience::Members && !self.callers.record(stream, &received).await? {
                return Ok(None);
            }

            let opened = async {
                let began_to_wait = async {
                    // Each repetition would count as another call of a member.
                    if audience == Audience::Members {
                        pending::<()>().await;
                    }
                    Timer::new(RECHECK_EVERY).await;
                };
                or(async { _ = self.opened().await }, began_to_wait).await;
                Ok::<_, io::Error>(None)
            };

            let read = if received.len() < HELD_BYTES_MAX {
                let more =
                    async { poll_fn(|context| Pin::new(&mut *stream).poll_read(context, &mut chunk)).await.map(Some) };
                or(more, opened).await?
            } else {
                opened.await?
            };
            match read {
                Some(0) => return Ok(None),
                Some(bytes) => {
                    received.extend_from_slice(&chunk[..bytes]);
                    last_read = Some(clock::monotonic());
                }
                None => {}
            }
        }
    }

    /// Like [`PreStart::respond`] for HTTP/2. The connection is closed after the response.
    fn respond_http2(&self, arrived: &[u8], audience: Audience) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        let mut http = Http2Connection::<()>::new(0, &mut out);
        let mut at = 0;
        let stream = loop {
            match http.take(&arrived[at..], 0, &mut out).ok()? {
                (_, Http2Event::NeedMore) => return None,
                (_, Http2Event::Head { stream, is_over: true } | Http2Event::Data { stream, is_over: true, .. }) => {
                    break stream;
                }
                (used, _) => at += used,
            }
        };

        let mut request = Vec::new();
        push_head(&mut request, http.head(), true);
        let response = self.respond(&request, audience)?;
        let head = parse_headers(&response, false, |head, parsed| {
            http.begin(stream, &mut out, |fields| put_head(fields, head.status, parsed.headers));
            head
        });
        let head = head.ok()??;
        http.send(stream, &mut out, |out| out.extend_from_slice(&response[head.head_bytes..]));
        http.finish(stream, &mut out);
        http.leave(&mut out);
        Some(out)
    }

    /// The response to a complete request that needs no node.
    fn respond(&self, arrived: &[u8], audience: Audience) -> Option<Vec<u8>> {
        if arrived.starts_with(PREFACE) {
            return self.respond_http2(arrived, audience);
        }
        let ReaderAction::Request(request) = RequestReader::new().next(arrived, &Limits::default()) else {
            return None;
        };

        if Method::from_bytes(request.head.method) != Method::Get {
            return None;
        }
        let (mut decoded, mut out) = (Vec::new(), Vec::new());
        let Routed { route, query } = route(request.head.target, &mut decoded);
        let date = DateHeader::default().at(clock::now());
        let head = |status, content_type| ResponseHead {
            http_minor: request.head.http_minor,
            keep_alive: false,
            content_type,
            ..ResponseHead::new(status, &date)
        };

        let probe = |finding: Result<(), String>| {
            health::render(&[("serializable_read", finding)], health::ProbeQuery(query).is_verbose())
        };
        let is_from_member = audience == Audience::Members && request.head.path == b"/members";
        let (status, body) = match (route, self.callers.answer.get()) {
            (Route::Livez(_), _) => {
                let (status, mut body) = probe(Ok(()));
                if health::ProbeQuery(query).is_verbose() {
                    body.splice(..0, format!("[+]start goes on: {}\n", self.current_step()).into_bytes());
                }
                (status, body)
            }
            (Route::Readyz(_), _) => probe(Err(self.current_step())),
            (Route::Health, _) => (503, health::health(Some("RAFT NO LEADER")).into_bytes()),
            (Route::Metrics, _) if audience != Audience::Members => {
                let reason = self.callers.wait.borrow().as_ref()?.reason;
                append_response(&mut out, &head(200, metrics::CONTENT_TYPE), |out| {
                    metrics::table::render_waiting(out, reason)
                });
                return Some(out);
            }
            // The version of a trial is in etcd's files. Clients wait for it, because they may ask only once.
            (Route::Version, _) if audience == Audience::Clients && self.replaces_etcd.get() => return None,
            (Route::Version, _) if audience != Audience::Monitors => {
                let is_withheld = audience == Audience::Members && self.replaces_etcd.get();
                let version = if is_withheld { admin::NOT_DECIDED } else { &self.etcd_version };
                append_response(&mut out, &head(200, JSON), |out| admin::render_version(out, version, ""));
                return Some(out);
            }
            (Route::NotFound, Some((cluster, headers))) if is_from_member => {
                let (cluster, lines) = (cluster.to_string(), headers.render());
                let head = ResponseHead { cluster_id: Some(&cluster), lines: &lines, ..head(503, JSON) };
                append_response(&mut out, &head, |out| admin::render_version(out, &self.etcd_version, ""));
                return Some(out);
            }
            _ => return None,
        };
        append_response_bytes(&mut out, &ResponseHead { nosniff: true, ..head(status, TEXT) }, &body);
        Some(out)
    }
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::ClusterId;

    use super::*;
    use crate::wire::http2::field::HeaderField;

    #[test]
    fn only_requests_that_need_no_node_are_answered() {
        let pre_start = PreStart::new("3.7.1".to_owned(), 1 << 30, Callers::default());
        let ask = |path: &str, audience| {
            let response = pre_start.respond(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes(), audience)?;
            Some(String::from_utf8(response).expect("text"))
        };
        let begins =
            |response: Option<String>, status: &str| response.is_some_and(|response| response.starts_with(status));
        assert!(begins(ask("/livez", Audience::Monitors), "HTTP/1.1 200"));
        assert!(begins(ask("/readyz?verbose", Audience::Clients), "HTTP/1.1 503"));
        assert!(begins(ask("/health", Audience::Clients), "HTTP/1.1 503"));
        assert!(
            ask("/version", Audience::Clients)
                .is_some_and(|response| response.contains("\"etcdcluster\":\"not_decided\""))
        );
        for (path, audience) in
            [("/v2/keys/a", Audience::Clients), ("/members", Audience::Clients), ("/members", Audience::Members)]
        {
            assert_eq!(ask(path, audience), None, "{path}");
        }
        let over_http2 = |method: &[u8]| {
            let mut bytes = Vec::new();
            let mut client = Http2Connection::<()>::to_server(0, &mut bytes);
            let stream = client.ask((), &mut bytes, |fields| {
                for (name, value) in [(&b":method"[..], method), (b":scheme", b"https"), (b":path", b"/livez")] {
                    fields.field(name, value);
                }
            });
            assert_eq!(pre_start.respond(&bytes, Audience::Clients), None, "there may be more of it");
            client.finish(stream, &mut bytes);
            let response = pre_start.respond(&bytes, Audience::Clients)?;
            let (used, begun) = client.take(&response, 0, &mut bytes).expect("an answer");
            assert_eq!(begun, Http2Event::Head { stream, is_over: false });
            assert_eq!(client.head().get(HeaderField::Status), Some(&b"200"[..]));
            match client.take(&response[used..], 0, &mut bytes) {
                Ok((_, Http2Event::Data { bytes, .. })) => Some(bytes.to_vec()),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(over_http2(b"GET").as_deref(), Some(&b"ok\n"[..]));
        assert_eq!(over_http2(b"POST"), None);
        pre_start.replaces_etcd.set(true);
        assert!(ask("/version", Audience::Members).is_some_and(|response| !response.contains("3.7.1")));
        assert_eq!(ask("/version", Audience::Clients), None);
        pre_start.set_progress((300 << 20, 1200 << 20));
        for path in ["/livez?verbose", "/readyz"] {
            let response = ask(path, Audience::Monitors).expect("an answer");
            assert!(response.contains("300 of 1200 MB"), "{response}");
        }
        pre_start.callers.answer.set(Some((ClusterId::new(0xabc), Default::default())));
        let response = ask("/members", Audience::Members).expect("an answer");
        assert!(response.starts_with("HTTP/1.1 503") && response.contains("X-Etcd-Cluster-Id: abc\r\n"), "{response}");
        assert_eq!(ask("/members", Audience::Clients), None);
        assert_eq!(pre_start.respond(b"GET /health HTTP/1.1\r\n", Audience::Clients), None, "half a request");
        assert_eq!(pre_start.respond(b"PUT /health HTTP/1.1\r\nHost: x\r\n\r\n", Audience::Clients), None);
    }
}
