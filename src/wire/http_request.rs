//! Parses the heads of HTTP/1.1 requests.
//!
//! A head that arrives in pieces gives the same result as one that arrives at once. Heads are rejected if two HTTP
//! implementations could disagree about the end of the request: with both `Content-Length` and `Transfer-Encoding`, repeated
//! lengths, folded headers, or `Transfer-Encoding` in HTTP/1.0. Otherwise, results and error texts are those of Go's net/http,
//! which etcd 3.4.23 uses. Unlike this parser, Go accepts folded headers, an empty `Content-Length`, equal repeated lengths, a
//! length together with `chunked`, and bare line feeds before a body.
//!
//! # Bare line feeds
//!
//! Some health checks write requests with a shell (`echo >/dev/tcp/...`), so that lines end with LF instead of CRLF. Such a
//! head is accepted if it has no body, and it is the last one of its connection: all further bytes are discarded, and the
//! response has `Connection: close`. Such a head can't be used to smuggle requests through a proxy:
//!
//! - A proxy that ends lines at a bare LF, too, sees the same head.
//! - For any other proxy the LF is part of a header's value, so that the head ends later than it does here. What the proxy
//!   takes for the rest of the head or for a body could contain a second request, but the server discards it. The proxy sent
//!   one request, gets one response to the same request line, and the connection is closed, so that no response can be
//!   assigned to another request.
//! - A part of what such a proxy takes for a value can be a header here, for example `Host` or `Authorization`. The client
//!   could have sent this header itself. A second `Host` is rejected, and `Upgrade` is ignored in such a head.
//!
//! A bare LF together with a length above 0 or a transfer coding is rejected, because the proxy and the server could disagree
//! about where the next request starts.

use std::mem::MaybeUninit;

use ringd_storage::payload::client::TraceId;

use super::trace_context::read_trace_id;
use crate::api::router::strip_authority;

/// Maximum of [`Limits::headers_max`]. The parser needs 32 KiB of stack for this number of headers.
pub const HEADERS_CAPACITY: usize = 1024;

/// Limits for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of the request line and the headers together.
    pub header_bytes_max: usize,
    /// Maximum number of headers, at most [`HEADERS_CAPACITY`].
    pub headers_max: usize,
    /// Maximum size of the body without chunk framing.
    pub body_bytes_max: u64,
}

impl Limits {
    /// etcd accepts 1 MiB. The limit is lower because every connection can use this much memory before its client is known. The
    /// head contains the key of a v2 request, but even a key of 10 KiB would be unusual.
    pub const HEADER_BYTES_MAX: usize = 64 << 10;
    /// Clients of etcd send fewer than ten headers, and a chain of proxies can add twenty. etcd limits only their size.
    pub const HEADERS_MAX: usize = 1000;
    /// The maximum size of a form in Go's `ParseForm`, which etcd uses.
    pub const BODY_BYTES_MAX: u64 = 10 << 20;
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            header_bytes_max: Self::HEADER_BYTES_MAX,
            headers_max: Self::HEADERS_MAX,
            body_bytes_max: Self::BODY_BYTES_MAX,
        }
    }
}

/// How the end of the body is determined (RFC 9112, section 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyKind {
    /// There is no body, or its length is 0.
    None,
    /// The length, which isn't 0.
    Length(u64),
    /// `Transfer-Encoding: chunked`.
    Chunked,
}

/// The head of a request. Header values have no white space around them, and of repeated headers the first one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestHead<'a> {
    pub method: &'a [u8],
    pub target: &'a [u8],
    /// The escaped path of the target. It starts with `/`, or is `*` in an OPTIONS request. Each `%` is followed by two hex
    /// digits.
    pub path: &'a [u8],
    /// The target after the first `?`. Its escape sequences weren't checked.
    pub query: Option<&'a [u8]>,
    /// 0 for HTTP/1.0, 1 for HTTP/1.1.
    pub http_minor: u8,
    /// Always present in HTTP/1.1, but can be empty.
    pub host: Option<&'a [u8]>,
    pub content_type: Option<&'a [u8]>,
    pub authorization: Option<&'a [u8]>,
    pub origin: Option<&'a [u8]>,
    pub user_agent: Option<&'a [u8]>,
    /// Number of headers `traceparent`.
    traceparents: u8,
    /// `None` if `Connection` doesn't contain `upgrade`.
    pub upgrade: Option<&'a [u8]>,
    /// The client waits for `100 Continue` before it sends the body.
    pub expect_continue: bool,
    /// Whether the client allows further requests on this connection.
    pub keep_alive: bool,
    pub body: BodyKind,
    /// The whole head, including the empty line at its end.
    pub bytes: &'a [u8],
}

impl<'a> RequestHead<'a> {
    /// Searches for a header that has no field in this struct.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&'a [u8]> {
        self.bytes.split(|&byte| byte == b'\n').skip(1).find_map(|line| {
            let (line_name, value) = line.split_at(line.iter().position(|&byte| byte == b':')?);
            line_name.eq_ignore_ascii_case(name.as_bytes()).then(|| value[1..].trim_ascii())
        })
    }

    /// The distributed trace that the request belongs to. A repeated header is invalid, like an invalid value.
    pub fn trace(&self) -> Option<TraceId> {
        // The value has no field, because most requests don't have this header.
        if self.traceparents == 1 { self.header("traceparent").and_then(read_trace_id) } else { None }
    }

    /// The host to which the request is addressed. Like in Go, this is the host of an absolute target, or the header `Host`.
    pub fn addressee(&self) -> &'a [u8] {
        match strip_authority(self.target) {
            Some(rest) => {
                let authority = &self.target[..self.target.len() - rest.len()];
                let start = authority.iter().rposition(|byte| matches!(byte, b'/' | b'@')).map_or(0, |index| index + 1);
                &authority[start..]
            }
            None => self.host.unwrap_or_default(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParsedHead<'a> {
    Head(RequestHead<'a>),
    /// The head isn't complete.
    NeedMore,
}

/// The reason why a head was rejected. The connection is closed after the response, because the start of the next request is
/// unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The text is for the log. Like in Go, the client only gets `400 Bad Request`.
    #[error("malformed request: {0}")]
    Malformed(&'static str),
    #[error("missing required Host header")]
    MissingHost,
    #[error("malformed Host header")]
    MalformedHost,
    /// An invalid header name, or a folded header.
    #[error("invalid header name")]
    InvalidHeaderName,
    /// A control character in a header value.
    #[error("invalid header value")]
    InvalidHeaderValue,
    #[error("request header too large")]
    HeaderTooLarge,
    /// `Expect` has another value than `100-continue`.
    #[error("expectation failed")]
    ExpectationFailed,
    /// `Transfer-Encoding` isn't a single `chunked`.
    #[error("unsupported transfer encoding")]
    UnsupportedTransferEncoding,
    #[error("unsupported protocol version")]
    UnsupportedVersion,
    /// The client uses HTTP/2 (RFC 9113, section 3.4).
    #[error("HTTP/2 connection preface")]
    Http2Preface,
}

impl RequestError {
    /// The HTTP status of the response.
    pub const fn status(self) -> u16 {
        match self {
            Self::Malformed(_)
            | Self::MissingHost
            | Self::MalformedHost
            | Self::InvalidHeaderName
            | Self::InvalidHeaderValue => 400,
            Self::ExpectationFailed => 417,
            Self::HeaderTooLarge => 431,
            Self::UnsupportedTransferEncoding => 501,
            Self::UnsupportedVersion | Self::Http2Preface => 505,
        }
    }

    /// The whole response. It is identical to Go's, except that the response with status 417 has no `Date`.
    pub const fn response(self) -> &'static [u8] {
        macro_rules! text_page {
            ($status:literal, $body:literal) => {
                concat!(
                    "HTTP/1.1 ",
                    $status,
                    "\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n",
                    $body
                )
                .as_bytes()
            };
            ($status:literal) => {
                text_page!($status, $status)
            };
        }
        match self {
            Self::Malformed(_) => text_page!("400 Bad Request"),
            Self::MissingHost => text_page!("400 Bad Request: missing required Host header"),
            Self::MalformedHost => text_page!("400 Bad Request: malformed Host header"),
            Self::InvalidHeaderName => text_page!("400 Bad Request: invalid header name"),
            Self::InvalidHeaderValue => text_page!("400 Bad Request: invalid header value"),
            Self::ExpectationFailed => {
                b"HTTP/1.1 417 Expectation Failed\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
            }
            Self::HeaderTooLarge => text_page!("431 Request Header Fields Too Large"),
            Self::UnsupportedTransferEncoding => text_page!("501 Not Implemented", "Unsupported transfer encoding"),
            Self::UnsupportedVersion | Self::Http2Preface => {
                text_page!("505 HTTP Version Not Supported: unsupported protocol version")
            }
        }
    }
}

/// Whether the bytes after the first `seen` bytes can change the result of [`parse_head`], because they are the first ones, end
/// a line, or reach the limit. Without this check, the head of a client that sends single bytes would be parsed once per byte.
#[must_use]
#[inline]
pub fn worth_parsing(buf: &[u8], seen: usize, limits: &Limits) -> bool {
    let Some(new) = buf.get(seen..).filter(|new| !new.is_empty()) else { return false };
    seen == 0 || buf.len() >= limits.header_bytes_max || new.contains(&b'\n')
}

/// Parses the head at the start of `buf`. A syntax error is returned as soon as its line is complete. The target and the
/// meaning of the headers are checked when the head is complete.
#[inline]
pub fn parse_head<'a>(buf: &'a [u8], limits: &Limits) -> Result<ParsedHead<'a>, RequestError> {
    // Bytes after the limit are ignored, so that the result doesn't depend on how many bytes have arrived.
    let full = buf.len() >= limits.header_bytes_max;
    parse_window(if full { &buf[..limits.header_bytes_max] } else { buf }, limits, full)
}

#[inline]
fn parse_window<'a>(window: &'a [u8], limits: &Limits, full: bool) -> Result<ParsedHead<'a>, RequestError> {
    // httparse skips empty lines before a request, but Go rejects them.
    if matches!(window.first(), Some(b'\r' | b'\n')) {
        return Err(RequestError::Malformed("empty line before the request"));
    }
    let mut slots = [const { MaybeUninit::uninit() }; HEADERS_CAPACITY];
    let slots = &mut slots[..limits.headers_max.min(HEADERS_CAPACITY)];
    let mut request = httparse::Request::new(&mut []);
    let head_len = match request.parse_with_uninit_headers(window, slots) {
        Ok(httparse::Status::Complete(head_len)) => head_len,
        Ok(httparse::Status::Partial) if full => return Err(RequestError::HeaderTooLarge),
        Ok(httparse::Status::Partial) => return Ok(ParsedHead::NeedMore),
        // An error in an incomplete line isn't reported yet, because the error can differ when the rest of the line has
        // arrived.
        Err(error) if full || window.ends_with(b"\n") => return Err(convert_error(window, error)),
        Err(_) => {
            let complete_lines = window.iter().rposition(|&byte| byte == b'\n').map_or(0, |end| end + 1);
            return parse_window(&window[..complete_lines], limits, false);
        }
    };
    let raw = &window[..head_len];
    // httparse accepts a bare LF, but not a bare CR. If there is a CR for each line, all lines end with CRLF.
    let has_bare_line_feeds = count(raw, b'\r') != request.headers.len() + 2;
    let (Some(method), Some(target), Some(http_minor)) = (request.method, request.path, request.version) else {
        return Err(RequestError::Malformed("request line"));
    };
    let head = interpret(method.as_bytes(), target.as_bytes(), http_minor, request.headers, raw)?;
    if has_bare_line_feeds { accept_bare_line_feeds(head) } else { Ok(ParsedHead::Head(head)) }
}

/// Accepts a head with bare line feeds as the last one of its connection, if it has no body. See the module documentation.
#[cold]
fn accept_bare_line_feeds(head: RequestHead<'_>) -> Result<ParsedHead<'_>, RequestError> {
    if head.body != BodyKind::None {
        return Err(RequestError::Malformed("line feed without carriage return before a body"));
    }
    Ok(ParsedHead::Head(RequestHead { keep_alive: false, upgrade: None, ..head }))
}

fn convert_error(window: &[u8], error: httparse::Error) -> RequestError {
    match error {
        httparse::Error::TooManyHeaders => RequestError::HeaderTooLarge,
        httparse::Error::HeaderName => RequestError::InvalidHeaderName,
        httparse::Error::HeaderValue => RequestError::InvalidHeaderValue,
        httparse::Error::Version => match window.iter().position(|&b| b == b'\n') {
            Some(end) => version_error(&window[..end]),
            None => RequestError::HeaderTooLarge,
        },
        _ => RequestError::Malformed("request line"),
    }
}

/// The error for a request line with an invalid version. `line` has no LF.
fn version_error(line: &[u8]) -> RequestError {
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    if line == b"PRI * HTTP/2.0" {
        return RequestError::Http2Preface;
    }
    let version = line.splitn(3, |&b| b == b' ').nth(2).unwrap_or_default();
    match version {
        [b'H', b'T', b'T', b'P', b'/', major, b'.', minor] if major.is_ascii_digit() && minor.is_ascii_digit() => {
            RequestError::UnsupportedVersion
        }
        _ => RequestError::Malformed("request line"),
    }
}

/// The number of occurrences of `byte`. The 8-bit sum of each block lets the compiler use full vector registers. A simple
/// count needs ten times as long, which would be a third of the time for parsing a head.
fn count(bytes: &[u8], byte: u8) -> usize {
    const BLOCK: usize = 128;
    bytes.chunks(BLOCK).map(|block| usize::from(block.iter().map(|&b| u8::from(b == byte)).sum::<u8>())).sum()
}

/// Reads the relevant headers, and checks that they don't contradict each other.
#[inline]
fn interpret<'a>(
    method: &'a [u8],
    target: &'a [u8],
    http_minor: u8,
    headers: &[httparse::Header<'a>],
    bytes: &'a [u8],
) -> Result<RequestHead<'a>, RequestError> {
    let (path, query) = split_target(method, target)?;
    let mut head = RequestHead {
        method,
        target,
        path,
        query,
        http_minor,
        host: None,
        content_type: None,
        authorization: None,
        origin: None,
        user_agent: None,
        traceparents: 0,
        upgrade: None,
        expect_continue: false,
        keep_alive: http_minor == 1,
        body: BodyKind::None,
        bytes,
    };

    let mut length = None;
    let mut codings = 0_u32;
    let mut is_chunked = true;
    let mut connection = ConnectionTokens::default();
    let mut upgrade = None;
    let mut expect = None;

    for header in headers {
        let (name, value) = (header.name, header.value);
        // The comparison of lengths excludes most headers.
        match name.len() {
            4 if is(name, "host") && head.host.replace(value).is_some() => {
                return Err(RequestError::Malformed("more than one Host"));
            }
            6 if is(name, "origin") => _ = head.origin.get_or_insert(value),
            6 if is(name, "expect") => _ = expect.get_or_insert(value),
            7 if is(name, "upgrade") => _ = upgrade.get_or_insert(value),
            10 if is(name, "connection") => connection.add(value),
            10 if is(name, "user-agent") => _ = head.user_agent.get_or_insert(value),
            11 if is(name, "traceparent") => head.traceparents = head.traceparents.saturating_add(1),
            12 if is(name, "content-type") => _ = head.content_type.get_or_insert(value),
            13 if is(name, "authorization") => _ = head.authorization.get_or_insert(value),
            14 if is(name, "content-length") && length.replace(parse_length(value)?).is_some() => {
                return Err(RequestError::Malformed("more than one Content-Length"));
            }
            17 if is(name, "transfer-encoding") => {
                codings += 1;
                is_chunked &= value.eq_ignore_ascii_case(b"chunked");
            }
            _ => {}
        }
    }

    head.body = match (codings, length) {
        (0, None | Some(0)) => BodyKind::None,
        (0, Some(n)) => BodyKind::Length(n),
        (_, Some(_)) => return Err(RequestError::Malformed("both Content-Length and Transfer-Encoding")),
        _ if http_minor == 0 => return Err(RequestError::Malformed("Transfer-Encoding on HTTP/1.0")),
        (1, None) if is_chunked => BodyKind::Chunked,
        _ => return Err(RequestError::UnsupportedTransferEncoding),
    };

    match head.host {
        None if http_minor == 1 => return Err(RequestError::MissingHost),
        Some(host) if !host.iter().all(|&b| HOST_BYTES[usize::from(b)]) => return Err(RequestError::MalformedHost),
        _ => {}
    }
    match expect {
        None | Some(b"") => {}
        Some(value) if value.eq_ignore_ascii_case(b"100-continue") => {
            head.expect_continue = http_minor == 1 && head.body != BodyKind::None;
        }
        Some(_) => return Err(RequestError::ExpectationFailed),
    }

    head.keep_alive = !connection.close && (http_minor == 1 || connection.keep_alive);
    head.upgrade = if connection.upgrade { upgrade } else { None };
    Ok(head)
}

fn is(name: &str, lower: &str) -> bool {
    name.eq_ignore_ascii_case(lower)
}

/// The relevant tokens of all `Connection` headers.
#[derive(Default)]
struct ConnectionTokens {
    close: bool,
    keep_alive: bool,
    upgrade: bool,
}

impl ConnectionTokens {
    fn add(&mut self, value: &[u8]) {
        for token in value.split(|&b| b == b',') {
            let token = token.trim_ascii();
            self.close |= token.eq_ignore_ascii_case(b"close");
            self.keep_alive |= token.eq_ignore_ascii_case(b"keep-alive");
            self.upgrade |= token.eq_ignore_ascii_case(b"upgrade");
        }
    }
}

/// Parses a `Content-Length`, which consists of digits only (RFC 9112, section 6.3). As in Go, it must be less than 2^63.
fn parse_length(value: &[u8]) -> Result<u64, RequestError> {
    const ERROR: RequestError = RequestError::Malformed("Content-Length");
    if value.is_empty() {
        return Err(ERROR);
    }
    let mut length = 0_u64;
    for &byte in value {
        if !byte.is_ascii_digit() {
            return Err(ERROR);
        }
        length = length.checked_mul(10).and_then(|n| n.checked_add(u64::from(byte - b'0'))).ok_or(ERROR)?;
    }
    if i64::try_from(length).is_err() { Err(ERROR) } else { Ok(length) }
}

/// Splits a target into path and query. The target is `/PATH`, an absolute URL, or `*` in an OPTIONS request. An invalid escape
/// sequence in the path is an error, as in Go. The form decoder checks those of the query.
#[inline]
fn split_target<'a>(method: &[u8], target: &'a [u8]) -> Result<(&'a [u8], Option<&'a [u8]>), RequestError> {
    const ERROR: RequestError = RequestError::Malformed("request target");
    let local = match target.first() {
        Some(b'/') => target,
        Some(b'*') if target.len() == 1 && method == b"OPTIONS" => return Ok((target, None)),
        _ => strip_authority(target).ok_or(ERROR)?,
    };
    let (path, query) = match memchr::memchr(b'?', local) {
        Some(at) => (&local[..at], Some(&local[at + 1..])),
        None => (local, None),
    };
    let mut rest = path;
    while let Some(at) = memchr::memchr(b'%', rest) {
        match rest.get(at + 1..at + 3) {
            Some(hex) if hex.iter().all(u8::is_ascii_hexdigit) => rest = &rest[at + 3..],
            _ => return Err(ERROR),
        }
    }
    Ok((if path.is_empty() { b"/" } else { path }, query))
}

/// Bytes that are allowed in `Host`: names (`reg-name` in RFC 3986), IP addresses and ports.
static HOST_BYTES: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < 256 {
        table[byte] = (byte as u8).is_ascii_alphanumeric();
        byte += 1;
    }
    let punctuation = b"!$%&'()*+,-.:;=[]_~";
    let mut index = 0;
    while index < punctuation.len() {
        table[punctuation[index] as usize] = true;
        index += 1;
    }
    table
};
