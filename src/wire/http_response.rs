//! Writes HTTP/1.1 responses.
//!
//! Headers have the same order as in etcd, so that printed responses look the same, except for `Server`,
//! `X-Ringd-Reason` and `X-Accel-Buffering`, which ringd adds. Header values aren't escaped, so callers must not pass
//! unchecked text from clients.
//!
//! Responses are appended to a buffer, so that several of them can be sent with one write.

use std::ops::Range;

use time::OffsetDateTime;

/// The interim response for a client that waits before it sends the body.
pub const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// The response to a request that doesn't arrive completely in time. The connection is closed after it.
pub const REQUEST_TIMEOUT: &[u8] = b"HTTP/1.1 408 Request Timeout\r\nContent-Type: text/plain; charset=utf-8\r\n\
    Connection: close\r\n\r\n408 Request Timeout";

/// The response if there are too many connections. It is sent without reading a request, and the connection is closed after it.
pub const TOO_MANY_CONNECTIONS: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\n\
    Content-Type: text/plain; charset=utf-8\r\nRetry-After: 1\r\nConnection: close\r\n\r\n\
    503 Service Unavailable: too many connections (see --ringd-connections-max)\n";

/// The response if too many passwords are waiting for their verification.
pub const TOO_MANY_PASSWORDS: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\n\
    Content-Type: application/json\r\nRetry-After: 1\r\nConnection: close\r\n\r\n\
    {\"message\":\"too many passwords wait to be verified; try again\"}\n";

/// The response if too many large bodies are being received. The connection is closed after it.
pub const TOO_MANY_BODIES: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\n\
    Content-Type: application/json\r\nRetry-After: 1\r\nConnection: close\r\n\r\n\
    {\"errorCode\":300,\"message\":\"Raft Internal Error\",\"cause\":\"etcdserver: too many requests\",\"index\":0}\n";

pub const JSON: &str = "application/json";
/// JSON values, each on a line of its own.
pub const JSON_LINES: &str = "application/x-ndjson";
pub const TEXT: &str = "text/plain; charset=utf-8";
pub const HTML: &str = "text/html; charset=utf-8";

/// Number of digits that are reserved for `Content-Length` before the length is known. If it has another number of digits, the
/// body is moved. Most bodies have 100 to 999 bytes.
const LENGTH_DIGITS: usize = 3;
/// Number of hex digits that are reserved for the size of a chunk.
const CHUNK_DIGITS: usize = 2;

/// A date such as `Sun, 06 Nov 1994 08:49:37 GMT`.
pub type HttpDate = [u8; 29];

/// The head of a response. Headers with the values `None` or `""` are omitted.
#[derive(Clone, Copy, Debug)]
pub struct ResponseHead<'a> {
    pub status: u16,
    /// The minor HTTP version of the request, which the response also has.
    pub http_minor: u8,
    /// Whether the connection stays open after the response.
    pub keep_alive: bool,
    /// The response has no body, because the method is HEAD.
    pub head_only: bool,
    /// The result of [`cors_block`], or empty.
    pub cors: &'a [u8],
    pub allow: Option<&'a str>,
    pub encoding: &'a str,
    pub content_type: &'a str,
    pub location: Option<&'a [u8]>,
    /// `X-Content-Type-Options: nosniff`, which Go's error pages have.
    pub nosniff: bool,
    /// Further complete header lines.
    pub lines: &'a str,
    /// `X-Ringd-Reason`: an explanation for people if the body must be equal to etcd's. It contains no line break.
    pub reason: Option<&'a str>,
    /// `X-Etcd-Cluster-Id` in hexadecimal form.
    pub cluster_id: Option<&'a str>,
    /// `X-Etcd-Index`.
    pub etcd_index: Option<u64>,
    /// `X-Raft-Index` and `X-Raft-Term`.
    pub raft: Option<(u64, u64)>,
    pub date: &'a HttpDate,
}

impl<'a> ResponseHead<'a> {
    /// A head without optional headers, for an HTTP/1.1 connection that stays open.
    #[must_use]
    pub const fn new(status: u16, date: &'a HttpDate) -> Self {
        Self {
            status,
            http_minor: 1,
            keep_alive: true,
            head_only: false,
            cors: b"",
            allow: None,
            encoding: "",
            content_type: "",
            location: None,
            nosniff: false,
            lines: "",
            reason: None,
            cluster_id: None,
            etcd_index: None,
            raft: None,
            date,
        }
    }
}

/// The headers for a web page that can use the API. `origin` is `*` or the origin of the page.
#[must_use]
pub fn cors_block(origin: &str) -> Vec<u8> {
    let mut block = Vec::with_capacity(192);
    block.extend_from_slice(b"Access-Control-Allow-Headers: accept, content-type, authorization\r\n");
    block.extend_from_slice(b"Access-Control-Allow-Methods: POST, GET, OPTIONS, PUT, DELETE\r\n");
    line(&mut block, "Access-Control-Allow-Origin: ", origin.as_bytes());
    block
}

/// Appends a response. `body` appends the body to the buffer. It is called for HEAD, too, because the response contains the
/// length, but not for a status that allows no body.
pub fn append_response(out: &mut Vec<u8>, head: &ResponseHead<'_>, body: impl FnOnce(&mut Vec<u8>)) {
    append_common(out, head);
    append_framed(out, head, body);
}

/// Appends the part of the head that doesn't depend on `keep_alive`, `head_only` and the body, for [`append_prepared`]. Returns
/// the position of the digits of `etcd_index`.
pub fn prepare_head(out: &mut Vec<u8>, head: &ResponseHead<'_>) -> Range<usize> {
    append_common(out, head)
}

/// Like [`append_response`], with the result of [`prepare_head`]. The head then needs one copy instead of a dozen.
pub fn append_prepared(out: &mut Vec<u8>, prepared: &[u8], head: &ResponseHead<'_>, body: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(prepared);
    append_framed(out, head, body);
}

/// Appends `Content-Length`, the end of the head, and the body.
fn append_framed(out: &mut Vec<u8>, head: &ResponseHead<'_>, body: impl FnOnce(&mut Vec<u8>)) {
    if is_bodiless(head.status) {
        append_end(out, head);
        return;
    }
    out.extend_from_slice(b"Content-Length: ");
    let length_start = out.len();
    out.extend_from_slice(&[b'0'; LENGTH_DIGITS]);
    out.extend_from_slice(b"\r\n");
    append_end(out, head);
    let body_start = out.len();
    body(out);
    assert!(out.len() >= body_start, "`body` removed bytes from the buffer");
    let body_len = out.len() - body_start;
    if head.head_only {
        out.truncate(body_start);
    }
    let mut digits = itoa::Buffer::new();
    replace_digits(out, length_start, LENGTH_DIGITS, digits.format(body_len).as_bytes());
}

/// Appends the head of a response whose body is appended separately. `length` is `None` only for HEAD if the body is larger
/// than [`MEASURED_BYTES_MAX`]. etcd omits the length in this case, too.
pub fn append_head(out: &mut Vec<u8>, head: &ResponseHead<'_>, length: Option<usize>) {
    append_common(out, head);
    if let Some(length) = length {
        number_line(out, "Content-Length: ", length as u64);
    }
    append_end(out, head);
}

/// Maximum size of a body that is created for a HEAD request, which only needs the length of the body.
pub const MEASURED_BYTES_MAX: usize = 2048;

/// Appends a response with this body.
pub fn append_response_bytes(out: &mut Vec<u8>, head: &ResponseHead<'_>, body: &[u8]) {
    append_common(out, head);
    if is_bodiless(head.status) {
        append_end(out, head);
        return;
    }
    number_line(out, "Content-Length: ", body.len() as u64);
    append_end(out, head);
    if !head.head_only {
        out.extend_from_slice(body);
    }
}

/// Appends the head of a response whose body is sent in parts, such as that of a watch.
#[must_use]
pub fn begin_stream(out: &mut Vec<u8>, head: &ResponseHead<'_>) -> StreamFraming {
    append_common(out, head);
    // Otherwise nginx holds back the parts until its buffer is full.
    out.extend_from_slice(b"X-Accel-Buffering: no\r\n");
    let chunked = head.http_minor > 0;
    if chunked {
        append_connection(out, head);
        out.extend_from_slice(b"Transfer-Encoding: chunked\r\n\r\n");
    } else {
        // HTTP/1.0 has no chunks, so that the body ends with the connection.
        out.extend_from_slice(b"\r\n");
    }
    StreamFraming::of(head.http_minor, head.keep_alive)
}

/// Writes the framing of a body that is sent in parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamFraming {
    chunked: bool,
    must_close: bool,
}

impl StreamFraming {
    /// The framing for a response whose head was written elsewhere.
    #[must_use]
    pub const fn of(http_minor: u8, keep_alive: bool) -> Self {
        let chunked = http_minor > 0;
        Self { chunked, must_close: !chunked || !keep_alive }
    }

    pub const fn is_chunked(self) -> bool {
        self.chunked
    }

    /// Whether the connection has to be closed after [`StreamFraming::finish`].
    pub const fn must_close(self) -> bool {
        self.must_close
    }

    /// Appends a part, which `part` writes. An empty part is omitted, because an empty chunk would end the body.
    pub fn append(self, out: &mut Vec<u8>, part: impl FnOnce(&mut Vec<u8>)) {
        if !self.chunked {
            part(out);
            return;
        }
        let size_start = out.len();
        out.extend_from_slice(&[b'0'; CHUNK_DIGITS]);
        out.extend_from_slice(b"\r\n");
        let part_start = out.len();
        part(out);
        assert!(out.len() >= part_start, "`part` removed bytes from the buffer");
        let size = out.len() - part_start;
        if size == 0 {
            out.truncate(size_start);
            return;
        }
        out.extend_from_slice(b"\r\n");
        let mut digits = [0; 16];
        replace_digits(out, size_start, CHUNK_DIGITS, hex(size, &mut digits));
    }

    /// Appends the end of the body.
    pub fn finish(self, out: &mut Vec<u8>) {
        if self.chunked {
            out.extend_from_slice(b"0\r\n\r\n");
        }
    }
}

/// Converts Unix time to a date for HTTP headers (RFC 9110, section 5.6.7). Times after the year 9999 are replaced by its last
/// second.
pub fn http_date(unix_seconds: u64, out: &mut HttpDate) {
    const DAYS: [&[u8; 3]; 7] = [b"Sun", b"Mon", b"Tue", b"Wed", b"Thu", b"Fri", b"Sat"];
    const MONTHS: [&[u8; 3]; 12] =
        [b"Jan", b"Feb", b"Mar", b"Apr", b"May", b"Jun", b"Jul", b"Aug", b"Sep", b"Oct", b"Nov", b"Dec"];
    const LAST_SECOND_OF_9999: u64 = 253_402_300_799;
    let seconds = unix_seconds.min(LAST_SECOND_OF_9999).cast_signed();
    let at = OffsetDateTime::from_unix_timestamp(seconds).expect("the year is at most 9999");
    let year = at.year().unsigned_abs();
    out[..3].copy_from_slice(DAYS[usize::from(at.weekday().number_days_from_sunday())]);
    out[3..5].copy_from_slice(b", ");
    two_digits(&mut out[5..7], at.day().into());
    out[7] = b' ';
    out[8..11].copy_from_slice(MONTHS[usize::from(u8::from(at.month())) - 1]);
    out[11] = b' ';
    two_digits(&mut out[12..14], year / 100);
    two_digits(&mut out[14..16], year % 100);
    out[16] = b' ';
    two_digits(&mut out[17..19], at.hour().into());
    out[19] = b':';
    two_digits(&mut out[20..22], at.minute().into());
    out[22] = b':';
    two_digits(&mut out[23..25], at.second().into());
    out[25..].copy_from_slice(b" GMT");
}

fn two_digits(out: &mut [u8], value: u32) {
    out[0] = b'0' + (value / 10 % 10) as u8;
    out[1] = b'0' + (value % 10) as u8;
}

/// Appends the status line and all headers up to `Date`. Returns the position of the digits of `etcd_index`.
fn append_common(out: &mut Vec<u8>, head: &ResponseHead<'_>) -> Range<usize> {
    out.extend_from_slice(if head.http_minor == 0 { b"HTTP/1.0 " } else { b"HTTP/1.1 " });
    append_status(out, head.status);

    out.extend_from_slice(head.cors);
    if let Some(allow) = head.allow {
        line(out, "Allow: ", allow.as_bytes());
    }
    if !head.encoding.is_empty() {
        line(out, "Content-Encoding: ", head.encoding.as_bytes());
    }
    match head.content_type {
        "" => {}
        // The most frequent type needs one copy instead of three.
        JSON => out.extend_from_slice(b"Content-Type: application/json\r\n"),
        other => line(out, "Content-Type: ", other.as_bytes()),
    }
    if let Some(location) = head.location {
        line(out, "Location: ", location);
    }

    // etcd doesn't send this header. It shows operators that the server is ringd.
    out.extend_from_slice(concat!("Server: ringd/", env!("CARGO_PKG_VERSION"), "\r\n").as_bytes());
    if head.nosniff {
        out.extend_from_slice(b"X-Content-Type-Options: nosniff\r\n");
    }
    out.extend_from_slice(head.lines.as_bytes());

    if let Some(id) = head.cluster_id {
        line(out, "X-Etcd-Cluster-Id: ", id.as_bytes());
    }
    let mut index_range = 0..0;
    if let Some(index) = head.etcd_index {
        number_line(out, "X-Etcd-Index: ", index);
        let end = out.len() - b"\r\n".len();
        index_range = end - index.checked_ilog10().unwrap_or(0) as usize - 1..end;
    }
    if let Some((index, term)) = head.raft {
        number_line(out, "X-Raft-Index: ", index);
        number_line(out, "X-Raft-Term: ", term);
    }
    if let Some(reason) = head.reason {
        line(out, "X-Ringd-Reason: ", reason.as_bytes());
    }

    line(out, "Date: ", head.date);
    index_range
}

/// Appends `Connection`, if its value isn't the default of the HTTP version, and the empty line.
fn append_end(out: &mut Vec<u8>, head: &ResponseHead<'_>) {
    append_connection(out, head);
    out.extend_from_slice(b"\r\n");
}

fn append_connection(out: &mut Vec<u8>, head: &ResponseHead<'_>) {
    match (head.http_minor, head.keep_alive) {
        (0, true) => out.extend_from_slice(b"Connection: keep-alive\r\n"),
        (0, false) | (_, true) => {}
        (_, false) => out.extend_from_slice(b"Connection: close\r\n"),
    }
}

fn append_status(out: &mut Vec<u8>, status: u16) {
    let known: &[u8] = match status {
        200 => b"200 OK\r\n",
        201 => b"201 Created\r\n",
        204 => b"204 No Content\r\n",
        301 => b"301 Moved Permanently\r\n",
        304 => b"304 Not Modified\r\n",
        307 => b"307 Temporary Redirect\r\n",
        400 => b"400 Bad Request\r\n",
        401 => b"401 Unauthorized\r\n",
        403 => b"403 Forbidden\r\n",
        404 => b"404 Not Found\r\n",
        405 => b"405 Method Not Allowed\r\n",
        408 => b"408 Request Timeout\r\n",
        409 => b"409 Conflict\r\n",
        410 => b"410 Gone\r\n",
        412 => b"412 Precondition Failed\r\n",
        413 => b"413 Request Entity Too Large\r\n",
        415 => b"415 Unsupported Media Type\r\n",
        421 => b"421 Misdirected Request\r\n",
        429 => b"429 Too Many Requests\r\n",
        500 => b"500 Internal Server Error\r\n",
        501 => b"501 Not Implemented\r\n",
        502 => b"502 Bad Gateway\r\n",
        503 => b"503 Service Unavailable\r\n",
        504 => b"504 Gateway Timeout\r\n",
        507 => b"507 Insufficient Storage\r\n",
        other => {
            let mut digits = itoa::Buffer::new();
            out.extend_from_slice(digits.format(other).as_bytes());
            // Go's text for an unknown code.
            out.extend_from_slice(b" status code ");
            out.extend_from_slice(digits.format(other).as_bytes());
            b"\r\n"
        }
    };
    out.extend_from_slice(known);
}

/// Whether responses with this status have neither a body nor a length (RFC 9112, section 6.3).
const fn is_bodiless(status: u16) -> bool {
    status < 200 || status == 204 || status == 304
}

fn line(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

fn number_line(out: &mut Vec<u8>, name: &str, value: u64) {
    let mut digits = itoa::Buffer::new();
    line(out, name, digits.format(value).as_bytes());
}

/// Replaces the `reserved` bytes at `start` by `digits`, and moves the following bytes if the length differs.
fn replace_digits(out: &mut Vec<u8>, start: usize, reserved: usize, digits: &[u8]) {
    let end = out.len();
    if digits.len() > reserved {
        out.resize(end + digits.len() - reserved, 0);
    }
    if digits.len() != reserved {
        out.copy_within(start + reserved..end, start + digits.len());
        out.truncate(end + digits.len() - reserved);
    }
    out[start..start + digits.len()].copy_from_slice(digits);
}

/// Formats a number in hexadecimal form without leading zeros. The result is the end of `buffer`.
fn hex(value: usize, buffer: &mut [u8; 16]) -> &[u8] {
    let mut value = value as u64;
    let mut start = buffer.len();
    loop {
        start -= 1;
        buffer[start] = b"0123456789abcdef"[(value % 16) as usize];
        value /= 16;
        if value == 0 {
            return &buffer[start..];
        }
    }
}
