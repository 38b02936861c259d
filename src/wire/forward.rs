//! Converts the heads of requests and responses that the v2 proxy forwards.
//!
//! Headers are handled like in the proxy of etcd 3.4. Headers that describe the length of the body are always written anew. The
//! CORS headers of the proxy replace those of the member. etcd sends both, which browsers reject.

use super::http_request::{HEADERS_CAPACITY, RequestHead};
use super::http_response::StreamFraming;
use super::http_response_parser::{ParsedHead, ResponseFraming, parse_headers};

#[doc(hidden)]
pub use crate::compat::wire_forward::*;

/// Headers that apply only to one connection. This is etcd's list, which has `Trailers` instead of HTTP's `Trailer`.
const SINGLE_HOP: [&str; 8] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "trailers",
    "transfer-encoding",
    "upgrade",
];
/// Headers that aren't copied. `Content-Length` is written anew, and `Expect` isn't needed, because the proxy receives
/// the whole body before it forwards a request.
const ABOUT_BODY: [&str; 2] = ["content-length", "expect"];
const FORWARDED_FOR: &str = "X-Forwarded-For";

/// The head can't be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a head that cannot be forwarded")]
pub struct NotForwardable;

fn is_one_of(name: &str, names: &[&str]) -> bool {
    names.iter().any(|other| name.eq_ignore_ascii_case(other))
}

fn line(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

/// Appends the head of a request to a member. `body_len` is the length of the whole body, `client` is the IP address of the
/// client, and `host` is used if the request has no `Host`.
pub fn append_request(
    out: &mut Vec<u8>,
    head: &RequestHead<'_>,
    body_len: usize,
    client: Option<&str>,
    host: &str,
) -> Result<(), NotForwardable> {
    let mut slots = [httparse::EMPTY_HEADER; HEADERS_CAPACITY];
    let mut request = httparse::Request::new(&mut slots);
    if !matches!(request.parse(head.bytes), Ok(httparse::Status::Complete(_))) {
        return Err(NotForwardable);
    }

    out.extend_from_slice(head.method);
    out.push(b' ');
    out.extend_from_slice(head.path);
    if let Some(query) = head.query {
        out.push(b'?');
        out.extend_from_slice(query);
    }
    out.extend_from_slice(b" HTTP/1.1\r\n");
    if head.host.is_none() {
        line(out, "Host", host.as_bytes());
    }

    let mut forwarded_for = Vec::new();
    for header in request.headers.iter() {
        if client.is_some() && header.name.eq_ignore_ascii_case(FORWARDED_FOR) {
            forwarded_for.extend_from_slice(header.value);
            forwarded_for.extend_from_slice(b", ");
        } else if !is_one_of(header.name, &SINGLE_HOP) && !is_one_of(header.name, &ABOUT_BODY) {
            line(out, header.name, header.value);
        }
    }

    if let Some(client) = client {
        forwarded_for.extend_from_slice(client.as_bytes());
        line(out, FORWARDED_FOR, &forwarded_for);
    }
    if body_len > 0 || matches!(head.method, b"PUT" | b"POST" | b"PATCH") {
        line(out, "Content-Length", itoa::Buffer::new().format(body_len).as_bytes());
    }
    out.extend_from_slice(b"\r\n");
    Ok(())
}

/// Properties of the client that affect the response.
#[derive(Clone, Copy, Debug)]
pub struct ForwardClient<'a> {
    /// Minor HTTP version of the request.
    pub http_minor: u8,
    /// Whether the client allows further requests on this connection.
    pub keep_alive: bool,
    /// The CORS headers of the proxy for this client.
    pub cors: &'a [u8],
}

/// How the body of a response is forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyForwarding {
    /// Unchanged, because the head contains its length.
    Plain,
    /// With new framing for each part.
    Parts(StreamFraming),
}

impl BodyForwarding {
    /// Whether the connection has to be closed after the response.
    #[must_use]
    pub const fn must_close(self, client: &ForwardClient<'_>) -> bool {
        match self {
            Self::Plain => !client.keep_alive,
            Self::Parts(stream) => stream.must_close(),
        }
    }
}

/// Appends the head of a response to a client. `raw` is the response of the member, and `head` is its parsed head.
pub fn append_response(
    out: &mut Vec<u8>,
    raw: &[u8],
    head: &ParsedHead,
    client: &ForwardClient<'_>,
) -> Result<BodyForwarding, NotForwardable> {
    // `head` already has the framing. `true` parses `raw` as a response to HEAD, which may have both `Content-Length` and
    // `Transfer-Encoding`, so the method of the request isn't needed.
    let forwarding = parse_headers(raw, true, |_, response| append_head(out, response, head, client));
    forwarding.ok().flatten().ok_or(NotForwardable)
}

fn append_head(
    out: &mut Vec<u8>,
    response: &httparse::Response<'_, '_>,
    head: &ParsedHead,
    client: &ForwardClient<'_>,
) -> BodyForwarding {
    out.extend_from_slice(if client.http_minor == 0 { b"HTTP/1.0 " } else { b"HTTP/1.1 " });
    out.extend_from_slice(itoa::Buffer::new().format(head.status).as_bytes());
    out.push(b' ');
    out.extend_from_slice(response.reason.unwrap_or_default().as_bytes());
    out.extend_from_slice(b"\r\n");

    out.extend_from_slice(client.cors);
    for header in response.headers.iter() {
        let is_omitted = is_one_of(header.name, &SINGLE_HOP)
            || is_one_of(header.name, &ABOUT_BODY)
            || header.name.get(..21).is_some_and(|prefix| prefix.eq_ignore_ascii_case("access-control-allow-"));
        if !is_omitted {
            line(out, header.name, header.value);
        }
    }

    let forwarding = match (head.framing, head.length) {
        (ResponseFraming::Length(_), length) => {
            if let Some(length) = length {
                line(out, "Content-Length", itoa::Buffer::new().format(length).as_bytes());
            }
            BodyForwarding::Plain
        }
        (ResponseFraming::Chunked | ResponseFraming::UntilClose, _) => {
            BodyForwarding::Parts(StreamFraming::of(client.http_minor, client.keep_alive))
        }
    };
    match (client.http_minor, forwarding.must_close(client)) {
        (0, false) => line(out, "Connection", b"keep-alive"),
        (1.., true) => line(out, "Connection", b"close"),
        _ => {}
    }
    if let BodyForwarding::Parts(stream) = forwarding
        && stream.is_chunked()
    {
        line(out, "Transfer-Encoding", b"chunked");
    }

    out.extend_from_slice(b"\r\n");
    forwarding
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::http_request::{Limits, ParsedHead, parse_head};
    use crate::wire::http_response_parser;

    fn request(raw: &str, body_len: usize, client: Option<&str>) -> String {
        let Ok(ParsedHead::Head(head)) = parse_head(raw.as_bytes(), &Limits::default()) else { panic!("{raw}") };
        let mut out = Vec::new();
        append_request(&mut out, &head, body_len, client, "member:1").unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn forwards_requests_without_headers_of_the_connection() {
        assert_eq!(
            request(
                "PUT http://x/v2/keys/a?b=c HTTP/1.1\r\nHost: p:1\r\nConnection: keep-alive, X-Mine\r\nX-Mine: 1\r\n\
                 Te: trailers\r\nKeep-Alive: 5\r\nX-Forwarded-For: 9.9.9.9\r\nUpgrade: foo\r\n\
                 Proxy-Authorization: b\r\nAuthorization: c\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n",
                7,
                Some("127.0.0.1")
            ),
            "PUT /v2/keys/a?b=c HTTP/1.1\r\nHost: p:1\r\nX-Mine: 1\r\nAuthorization: c\r\n\
             X-Forwarded-For: 9.9.9.9, 127.0.0.1\r\nContent-Length: 7\r\n\r\n"
        );
        assert_eq!(request("GET / HTTP/1.0\r\n\r\n", 0, None), "GET / HTTP/1.1\r\nHost: member:1\r\n\r\n");
        assert!(request("POST / HTTP/1.1\r\nHost: a\r\n\r\n", 0, None).contains("Content-Length: 0\r\n"));
    }

    fn response(raw: &str, client: &ForwardClient<'_>, to_head: bool) -> (String, BodyForwarding) {
        let head = http_response_parser::parse_head(raw.as_bytes(), to_head).unwrap().unwrap();
        let mut out = Vec::new();
        let forwarding = append_response(&mut out, raw.as_bytes(), &head, client).unwrap();
        (String::from_utf8(out).unwrap(), forwarding)
    }

    #[test]
    fn forwards_responses_with_new_framing() {
        let modern = ForwardClient { http_minor: 1, keep_alive: true, cors: b"Access-Control-Allow-Origin: *\r\n" };
        let old = ForwardClient { http_minor: 0, keep_alive: true, cors: b"" };
        let plain = "HTTP/1.1 201 Created\r\nAccess-Control-Allow-Origin: up\r\nKeep-Alive: x\r\nX-Etcd-Index: 4\r\n\
                     Connection: close\r\nContent-Length: 2\r\n\r\n";
        assert_eq!(
            response(plain, &modern, false),
            (
                "HTTP/1.1 201 Created\r\nAccess-Control-Allow-Origin: *\r\nX-Etcd-Index: 4\r\nContent-Length: 2\r\n\r\n"
                    .to_owned(),
                BodyForwarding::Plain
            )
        );
        let (text, forwarding) = response(plain, &old, true);
        assert!(
            text.starts_with("HTTP/1.0 201 Created\r\nX-Etcd") && text.contains("Connection: keep-alive"),
            "{text}"
        );
        assert!(!forwarding.must_close(&old));
        let two_lengths = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert_eq!(
            response(two_lengths, &modern, true),
            ("HTTP/1.1 200 OK\r\nAccess-Control-Allow-Origin: *\r\n\r\n".to_owned(), BodyForwarding::Plain)
        );
        let stream = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        let (text, forwarding) = response(stream, &modern, false);
        assert_eq!(text, "HTTP/1.1 200 OK\r\nAccess-Control-Allow-Origin: *\r\nTransfer-Encoding: chunked\r\n\r\n");
        assert!(!forwarding.must_close(&modern));
        let (text, forwarding) = response(stream, &old, false);
        assert_eq!(text, "HTTP/1.0 200 OK\r\n\r\n");
        assert!(forwarding.must_close(&old));
        let (text, forwarding) =
            response("HTTP/1.1 200 OK\r\n\r\n", &ForwardClient { keep_alive: false, ..modern }, false);
        assert!(text.ends_with("Connection: close\r\nTransfer-Encoding: chunked\r\n\r\n"), "{text}");
        assert!(matches!(forwarding, BodyForwarding::Parts(_)));
    }
}
