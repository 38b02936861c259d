//! Serves one client of the v2 proxy.
//!
//! 1. A request is received completely before it is sent to a member, so that it can be sent to another member if the
//!    first one fails. A response is passed on while it arrives, because watches have no end.
//! 2. A write is not repeated after it was sent to a member, because it may have been executed. (etcd repeats it.)
//! 3. If the response of a member is incomplete, the client's connection is reset, so that the client notices the error.
//! 4. When the proxy leaves a member, reads without a response go to the next one. A watch without events ends like one that
//!    has reached its time limit, so that the client repeats it.

use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Instant;

use futures_lite::future::or;

use super::upstream::{self, HttpProxy, Received, Upstream};
use crate::api::access::{self, RouteGroup};
use crate::api::router::{Method, Route, route};
use crate::api::v2::proxy::render_endpoints;
use crate::config::joining::ProxyMode;
use crate::config::url::Url;
use crate::metrics::{self, DropReason};
use crate::shell::host::{clock, executor};
use crate::shell::memory::proxy::ConnectionMemory;
use crate::shell::net::gzip;
use crate::shell::net::headers::CorsChoice;
use crate::shell::net::stream::Stream;
use crate::shell::net::tls::files::expiries;
use crate::shell::net::transfer::send_within;
use crate::shell::proxy::requests::{Arrival, ClientConnection, LargeRequest};
use crate::wire::forward::{self, BodyForwarding, ForwardClient};
use crate::wire::http_body::{BodyError, BodyLimit, HttpRequest};
use crate::wire::http_request::{RequestError, RequestHead};
use crate::wire::http_response::{JSON, ResponseHead, TEXT, TOO_MANY_CONNECTIONS, append_response_bytes};
use crate::wire::http_response_parser::{BodyParser, ParsedHead, parse_head};

/// Maximum size of a body that is copied behind the head of its request, so that both are sent with one write. Larger
/// bodies are sent from the buffer in which they have arrived.
const COPIED_BODY_MAX: usize = 16 << 10;

/// A request that is passed to a member.
struct ForwardedRequest {
    /// The head, and the body if it is small.
    bytes: Vec<u8>,
    /// A large body, at this position of the received request.
    body: Option<(LargeRequest, Range<usize>)>,
    method: Vec<u8>,
    /// Whether the request changes nothing, so that it can be repeated.
    is_safe: bool,
    http_minor: u8,
    keep_alive: bool,
    cors: CorsChoice,
    begun: Instant,
}

impl ForwardedRequest {
    /// Frees the request when the response begins, because the response to a watch may last forever.
    fn free_buffers(&mut self) {
        (self.bytes, self.body) = (Vec::new(), None);
    }
}

/// How to continue with a request.
enum RequestPlan {
    /// The response is in the output buffer. The flag tells whether the connection can be used for another request.
    Responded(bool),
    /// The request must be sent to a member. A large body is still in the input buffer, at this position.
    Forward(ForwardedRequest, Option<Range<usize>>),
}

/// The result of sending a request to a member.
enum Sent {
    /// The response has begun: the connection to the member, the parsed head, and the received data including the head.
    ResponseBegun(Box<(Upstream, ParsedHead, Vec<u8>)>),
    /// There is no response. The flag tells whether the request can be sent to another member.
    Failed(io::Error, bool),
    /// The proxy has left the member before the response to a read.
    Left,
    ClientGone,
}

/// Serves a client until one side closes the connection. `reject` is set if there are too many clients.
pub async fn serve(proxy: &Rc<HttpProxy>, stream: Stream, memory: &ConnectionMemory, reject: bool) {
    stream.send_at_once();
    let mut connection = ClientConnection::new(stream, proxy.limits, memory);
    let ended = if reject {
        connection.out.extend_from_slice(TOO_MANY_CONNECTIONS);
        connection.finish().await
    } else {
        exchange(proxy, &mut connection).await
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "connection ended");
        // Without a reset, the client might take an incomplete response for complete, and the kernel would keep unread
        // data for minutes.
        connection.stream.reset_on_close();
    }
}

async fn exchange(proxy: &Rc<HttpProxy>, connection: &mut ClientConnection<'_>) -> io::Result<()> {
    let is_secure = connection.stream.is_secure();
    let address = connection.stream.address().map(|address| address.to_string());

    loop {
        let body_limit = |head: &RequestHead<'_>| body_limit_of_members(proxy, head, is_secure);
        let plan =
            |request: &HttpRequest<'_>, out: &mut Vec<u8>| plan(proxy, out, request, address.as_deref(), is_secure);
        let can_continue = match connection.next(body_limit, plan).await? {
            Arrival::Request(RequestPlan::Responded(can_continue), length) => {
                connection.discard(length);
                can_continue
            }
            Arrival::Request(RequestPlan::Forward(mut request, body), length) => {
                match body {
                    Some(range) => request.body = Some((connection.take_large(length), range)),
                    None => connection.discard(length),
                }
                forward(proxy, connection, request).await?
            }
            Arrival::Http2 => {
                connection.out.extend_from_slice(RequestError::Http2Preface.response());
                false
            }
            Arrival::Rejected => false,
            Arrival::TooManyBodies => {
                proxy.log_rejection(
                    "rejected a large request body, because it made no progress while others waited for --ringd-bodies-bytes",
                );
                false
            }
            Arrival::Gone => return Ok(()),
        };

        if !can_continue {
            return connection.finish().await;
        }
        connection.flush().await?;
    }
}

/// The size limit for the body of a request: that of the members, on paths where they read a body.
fn body_limit_of_members(proxy: &HttpProxy, head: &RequestHead<'_>, is_secure: bool) -> BodyLimit {
    if proxy.cors.check(head, is_secure).is_some() {
        return BodyLimit::Nothing;
    }
    let mut decoded = Vec::new();
    let route = route(head.target, &mut decoded).route;
    match route.body_bytes_max(Method::from_bytes(head.method), proxy.call_bytes_max) {
        // As in etcd, the body is passed on even if the members ignore it.
        0 => BodyLimit::Bytes(u64::MAX),
        most if matches!(route, Route::Gateway(_)) => BodyLimit::OwnLimit(most),
        most => BodyLimit::Bytes(most),
    }
}

/// Answers requests that concern the proxy itself, and prepares others for a member. The order is that of etcd:
/// metrics, the check of a read-only proxy, OPTIONS, and the endpoints of the proxy.
fn plan(
    proxy: &HttpProxy,
    out: &mut Vec<u8>,
    request: &HttpRequest<'_>,
    address: Option<&str>,
    is_secure: bool,
) -> RequestPlan {
    let head = &request.head;
    let date = proxy.date.at(clock::now());
    let group = access::for_route(&route(head.target, &mut Vec::new()).route, Method::from_bytes(head.method)).group;
    // `/` is the console only for browsers, and status 404 of etcd otherwise. Neither response has any data.
    let is_private = group == RouteGroup::Ringd && head.path != b"/";
    let cors = if is_private { proxy.cors.choose_listed(head.origin) } else { proxy.cors.choose(head.origin) };

    let bare = ResponseHead {
        http_minor: head.http_minor,
        keep_alive: request.keep_alive,
        head_only: head.method == b"HEAD",
        ..ResponseHead::new(200, &date)
    };
    let with_cors = ResponseHead { cors: proxy.cors.lines(cors), ..bare };

    if let Some(rejection) = proxy.cors.check(head, is_secure) {
        proxy.cors.log_rejection(&rejection, proxy.now().as_secs());
        let (status, text) = rejection.response();
        append_response_bytes(
            out,
            &ResponseHead { status, content_type: TEXT, nosniff: true, ..bare },
            text.as_bytes(),
        );
        return RequestPlan::Responded(request.keep_alive);
    }

    if head.path == b"/metrics" {
        let mut text = Vec::new();
        proxy.metrics.set_certificate_expiries(expiries([&proxy.client_tls, &proxy.peer_tls]));
        proxy.metrics.render(&mut text);
        let bare = ResponseHead { content_type: metrics::CONTENT_TYPE, ..bare };
        gzip::append_text(out, &bare, gzip::is_accepted(head), &text);
        return RequestPlan::Responded(request.keep_alive);
    }

    if proxy.settings.mode == ProxyMode::ReadOnly && head.method != b"GET" {
        append_response_bytes(out, &ResponseHead { status: 501, ..bare }, b"");
        return RequestPlan::Responded(request.keep_alive);
    }

    if head.method == b"OPTIONS" {
        append_response_bytes(out, &with_cors, b"");
        return RequestPlan::Responded(request.keep_alive);
    }

    if head.path == b"/v2/config/local/proxy" {
        if head.method == b"GET" {
            let (available, mut text) = (proxy.failover.available(), Vec::new());
            render_endpoints(&mut text, &available.iter().map(|url| url.as_str()).collect::<Vec<_>>());
            append_response_bytes(out, &ResponseHead { content_type: TEXT, ..with_cors }, &text);
        } else {
            let not_allowed =
                ResponseHead { status: 405, allow: Some("GET"), content_type: TEXT, nosniff: true, ..with_cors };
            append_response_bytes(out, &not_allowed, b"Method Not Allowed\n");
        }
        return RequestPlan::Responded(request.keep_alive);
    }

    proxy.metrics.arrived(head.method);

    let body = match request.body {
        Ok(body) => body,
        Err(error) => {
            let why = if error == BodyError::TooLarge { "http: request body too large" } else { error.cause() };
            own_error(proxy, out, &with_cors, 500, &format!("failed to read request body: {why}"));
            return RequestPlan::Responded(false);
        }
    };
    let is_large = body.len() > COPIED_BODY_MAX;
    let mut bytes = Vec::with_capacity(head.bytes.len() + if is_large { 0 } else { body.len() } + 64);
    if forward::append_request(&mut bytes, head, body.len(), address, "localhost").is_err() {
        out.extend_from_slice(RequestError::Malformed("its headers cannot be passed on").response());
        return RequestPlan::Responded(false);
    }
    let range = is_large.then(|| head.bytes.len()..head.bytes.len() + body.len());
    if !is_large {
        bytes.extend_from_slice(body);
    }

    let request = ForwardedRequest {
        bytes,
        body: None,
        method: head.method.to_vec(),
        is_safe: matches!(head.method, b"GET" | b"HEAD"),
        http_minor: head.http_minor,
        keep_alive: request.keep_alive,
        cors,
        begun: clock::monotonic(),
    };
    RequestPlan::Forward(request, range)
}

/// Appends an error response of the proxy in etcd's format.
fn own_error(proxy: &HttpProxy, out: &mut Vec<u8>, head: &ResponseHead<'_>, status: u16, why: &str) {
    proxy.log_rejection(why);
    let body = format!("{{\"message\":\"httpproxy: {why}\"}}");
    append_response_bytes(out, &ResponseHead { status, content_type: JSON, ..*head }, body.as_bytes());
}

/// Sends a request to the members until one of them answers. Returns whether the client's connection can be used for
/// another request.
async fn forward(
    proxy: &Rc<HttpProxy>,
    connection: &mut ClientConnection<'_>,
    mut request: ForwardedRequest,
) -> io::Result<bool> {
    let endpoints = proxy.failover.order();
    let mut untried = endpoints.clone();

    while !untried.is_empty() {
        let url = &untried.remove(0);
        let left = async {
            if !request.is_safe {
                std::future::pending::<()>().await;
            }
            proxy.failover.left(url).await;
            Sent::Left
        };
        let sent = or(ask(proxy, connection, &request, url), left).await;

        match sent {
            Sent::ResponseBegun(begun) => {
                let (upstream, head, arrived) = *begun;
                request.free_buffers();
                proxy.metrics.handled(&request.method, head.status, request.begun.elapsed());
                return pass(proxy, connection, &request, url, upstream, &head, arrived).await;
            }
            Sent::Failed(error, can_repeat) => {
                proxy.metrics.dropped(&request.method, DropReason::FailedSending);
                tracing::warn!("failed to direct request to {url}: {error}");
                proxy.failed(url, &error);
                if !can_repeat {
                    break;
                }
            }
            Sent::Left => untried = proxy.failover.order(),
            Sent::ClientGone => return Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }

    let date = proxy.date.at(clock::now());
    let head = ResponseHead {
        http_minor: request.http_minor,
        keep_alive: request.keep_alive,
        head_only: request.method == b"HEAD",
        cors: proxy.cors.lines(request.cors),
        ..ResponseHead::new(502, &date)
    };

    if endpoints.is_empty() {
        proxy.metrics.dropped(&request.method, DropReason::ZeroEndpoints);
        own_error(proxy, &mut connection.out, &head, 503, "zero endpoints currently available");
    } else {
        proxy.metrics.dropped(&request.method, DropReason::FailedGetting);
        own_error(
            proxy,
            &mut connection.out,
            &head,
            502,
            &format!("unable to get response from {} endpoint(s)", endpoints.len()),
        );
    }
    Ok(request.keep_alive)
}

/// Sends a request to a member and waits for the head of the response.
async fn ask(
    proxy: &Rc<HttpProxy>,
    connection: &mut ClientConnection<'_>,
    request: &ForwardedRequest,
    url: &Rc<Url>,
) -> Sent {
    let mut may_reuse = true;
    loop {
        let mut upstream = match upstream::open(proxy, url, may_reuse).await {
            Ok(upstream) => upstream,
            Err(error) => return Sent::Failed(error, true),
        };
        match exchange_head(proxy, connection, request, &mut upstream.stream).await {
            Ok(Some((head, arrived))) => return Sent::ResponseBegun(Box::new((upstream, head, arrived))),
            Ok(None) => return Sent::ClientGone,
            // The member may have closed the idle connection at the same time, so the request is repeated on a new one.
            Err(error) if upstream.is_used && request.is_safe && error.kind() != io::ErrorKind::TimedOut => {
                may_reuse = false;
            }
            Err(error) => return Sent::Failed(error, request.is_safe),
        }
    }
}

/// Sends a request, and waits for the head of the response. Also returns the received data, which includes the head.
/// Returns `None` if the client has closed its connection.
async fn exchange_head(
    proxy: &Rc<HttpProxy>,
    connection: &mut ClientConnection<'_>,
    request: &ForwardedRequest,
    stream: &mut Stream,
) -> io::Result<Option<(ParsedHead, Vec<u8>)>> {
    let limit = proxy.settings.write_timeout;
    send_within(limit, stream, &request.bytes).await?;
    if let Some((received, range)) = &request.body {
        send_within(limit, stream, &received.buffer[range.clone()]).await?;
    }
    let to_head = request.method == b"HEAD";
    let mut arrived = Vec::new();
    loop {
        let parsed =
            parse_head(&arrived, to_head).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        match parsed {
            Some(head) if head.status == 101 => return Err(io::ErrorKind::InvalidData.into()),
            Some(head) if head.status < 200 => drop(arrived.drain(..head.head_bytes)),
            Some(head) => return Ok(Some((head, arrived))),
            None => match upstream::receive(proxy, stream, &mut arrived, &mut connection.stream, &mut connection.input)
                .await?
            {
                Received::Bytes(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Received::Bytes(_) => {}
                Received::ClientGone => return Ok(None),
            },
        }
    }
}

/// Passes a response to the client while it arrives. Returns whether the client's connection can be used for another request.
async fn pass(
    proxy: &Rc<HttpProxy>,
    connection: &mut ClientConnection<'_>,
    request: &ForwardedRequest,
    url: &Rc<Url>,
    mut upstream: Upstream,
    head: &ParsedHead,
    mut arrived: Vec<u8>,
) -> io::Result<bool> {
    let invalid = |error: String| io::Error::new(io::ErrorKind::InvalidData, error);
    let (mut is_empty, mut is_reusable) = (true, head.keep_alive);
    let must_close = {
        let client = ForwardClient {
            http_minor: request.http_minor,
            keep_alive: request.keep_alive,
            cors: proxy.cors.lines(request.cors),
        };
        let passage = forward::append_response(&mut connection.out, &arrived[..head.head_bytes], head, &client)
            .map_err(|error| invalid(error.to_string()))?;

        arrived.drain(..head.head_bytes);
        let mut body = BodyParser::new(head.framing);

        loop {
            let out = &mut connection.out;
            let taken = body.advance(&mut arrived, |part| {
                is_empty &= part.is_empty();
                match passage {
                    BodyForwarding::Plain => out.extend_from_slice(part),
                    BodyForwarding::Parts(stream) => stream.append(out, |out| out.extend_from_slice(part)),
                }
            });
            taken.map_err(|error| invalid(error.to_string()))?;
            if body.is_done() {
                break;
            }

            connection.flush().await?;
            let (client, input) = (&mut connection.stream, &mut connection.input);
            let receive = upstream::receive(proxy, &mut upstream.stream, &mut arrived, client, input);
            let left = async {
                proxy.failover.left(url).await;
                Ok(None)
            };
            let Some(received) = or(async { receive.await.map(Some) }, left).await? else {
                if !(is_empty && matches!(passage, BodyForwarding::Parts(_))) {
                    return Err(io::Error::other("the member can't serve"));
                }
                is_reusable = false;
                break;
            };
            match received {
                Received::Bytes(0) if body.end() => break,
                Received::Bytes(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Received::Bytes(_) => {}
                Received::ClientGone => return Err(io::ErrorKind::ConnectionAborted.into()),
            }
            executor::yield_if_needed().await;
        }

        if let BodyForwarding::Parts(stream) = passage {
            stream.finish(&mut connection.out);
        }
        passage.must_close(&client)
    };

    if is_reusable && arrived.is_empty() {
        proxy.pool.put(url, upstream.stream, proxy.now());
    }
    Ok(!must_close)
}
