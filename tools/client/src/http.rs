//! An HTTP/1.1 connection over TCP or a Unix socket, with or without TLS. The caller sets the time limits of reads and
//! writes. The size of an answer is limited.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use ringd_failover::CHECK_INTERVAL;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, RecvFlags, SocketAddrUnix, SocketFlags, SocketType, connect, recv, socket_with};

use crate::endpoint::Endpoint;
use crate::error::{Failure, Said, reason};
use crate::tls::{self, Tls, TlsStream};

const HEADERS_MAX: usize = 64;
/// Maximum size of an answer's head in bytes.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of an answer's body in bytes. It is sufficient for a list of several million keys.
const BODY_BYTES_MAX: usize = 1 << 30;
const READ_BYTES: usize = 16 * 1024;

/// An error message shows this many bytes of an answer that isn't HTTP.
const FIRST_LINE_BYTES_MAX: usize = 80;

/// Time limits for one call.
#[derive(Clone, Copy, Default)]
pub struct TimeLimits<'a> {
    /// For each system call that sends a request or receives the head of an answer. `None`: no limit except `deadline`.
    pub per_step: Option<Duration>,
    /// When the call must end, with all its attempts.
    pub deadline: Option<Instant>,
    /// For a watch, which has no other limits. It is called after each [`CHECK_INTERVAL`] without data. If it returns true, the
    /// watch ends with an empty answer, as it does after the time limit of a server.
    pub should_leave: Option<&'a dyn Fn() -> bool>,
}

#[derive(Debug)]
pub struct HttpResponse {
    /// The URL of the endpoint.
    pub endpoint: String,
    pub status: u16,
    pub etcd_index: u64,
    /// The `X-Ringd-Reason` header, which ringd sends where the body of etcd's answer has no reason.
    pub reason: Option<String>,
    /// The `Location` header.
    pub location: Option<String>,
    /// Whether the `Server` header names ringd.
    pub is_from_ringd: bool,
    pub body: Vec<u8>,
}

impl HttpResponse {
    /// Whether another server than ringd doesn't know the path. The errors of etcd's own APIs are JSON.
    pub fn is_unknown_to_etcd(&self) -> bool {
        self.status == 404 && !self.is_from_ringd && !self.body.starts_with(b"{")
    }
}

impl From<&HttpResponse> for Said {
    fn from(response: &HttpResponse) -> Said {
        let reason = response.reason.clone().unwrap_or_else(|| reason(&response.body));
        Said { endpoint: response.endpoint.clone(), status: response.status, reason }
    }
}

/// Receives a body while the server is still sending it.
pub struct PartReader<'a> {
    /// Called with the unread part of the body after each chunk. Removes what was processed. Returns false if the rest
    /// of the body isn't needed.
    pub take: &'a dyn Fn(&mut Vec<u8>) -> bool,
    /// Whether `take` was called.
    pub is_used: Cell<bool>,
}

/// Why an exchange failed, and whether the server may have processed the request.
#[derive(Debug)]
pub enum ExchangeError {
    Failed { failure: Failure, may_have_acted: bool },
    DeadlinePassed,
}

#[derive(Debug)]
enum Socket {
    Plain(TcpStream),
    Secure(Box<TlsStream>),
}

impl Socket {
    fn inner(&self) -> &TcpStream {
        match self {
            Socket::Plain(socket) => socket,
            Socket::Secure(stream) => &stream.sock,
        }
    }

    /// Sets the time limit of each system call. With TLS, receiving can also send something.
    fn set_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        set_timeout(self.inner(), timeout)
    }

    /// Whether TLS has buffered data that isn't sent yet.
    fn wants_write(&self) -> bool {
        matches!(self, Socket::Secure(stream) if stream.conn.wants_write())
    }

    /// Performs one step of sending `bytes`, with at most one system call, so that the caller can limit the time of all steps
    /// together. Returns how many of the bytes were accepted.
    fn send_step(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(socket) => socket.write(bytes),
            Socket::Secure(stream) if stream.conn.wants_write() => stream.conn.write_tls(&mut stream.sock).map(|_| 0),
            Socket::Secure(stream) => stream.conn.writer().write(bytes),
        }
    }

    /// Performs one step of receiving, also with at most one system call. Returns `None` if the step only processed TLS
    /// records, so that the caller must try again.
    fn receive_step(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        match self {
            Socket::Plain(socket) => socket.read(buffer).map(Some),
            Socket::Secure(stream) => {
                let received = stream.conn.reader().read(buffer);
                match received {
                    Err(e) if e.kind() == io::ErrorKind::WouldBlock => tls::step(stream).map(|()| None),
                    received => received.map(Some),
                }
            }
        }
    }
}

fn set_timeout(socket: &TcpStream, timeout: Option<Duration>) -> io::Result<()> {
    socket.set_read_timeout(timeout)?;
    socket.set_write_timeout(timeout)
}

/// Connects to a Unix socket. A `TcpStream` can contain it, because reads, writes and time limits are the same for all kinds
/// of sockets.
fn connect_unix(path: &str, timeout: Duration) -> io::Result<TcpStream> {
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    // Without a limit, this would wait forever for a stopped server whose queue is full.
    set_socket_timeout(&socket, Timeout::Send, Some(timeout))?;
    connect(&socket, &SocketAddrUnix::new(path)?)?;
    Ok(socket.into())
}

#[derive(Debug)]
pub struct HttpConnection {
    stream: Socket,
    endpoint: Endpoint,
    /// `NETWORK LOCAL->REMOTE`, for errors. A lost connection can't report its addresses.
    ends: String,
    pending: Vec<u8>,
    /// Whether an answer was received on this connection.
    reused: bool,
    /// Whether [`TimeLimits::should_leave`] has ended an exchange.
    is_left: bool,
}

enum BodyLength {
    Known(usize),
    Chunked,
    UntilClose,
}

struct ResponseHead {
    status: u16,
    etcd_index: u64,
    reason: Option<String>,
    location: Option<String>,
    is_from_ringd: bool,
    body_length: BodyLength,
    closes: bool,
}

/// The text of a system error like in Go: without the capital letter and the number.
pub fn plain(error: &io::Error) -> String {
    let text = error.to_string();
    let mut rest = text.split(" (os error").next().unwrap_or_default().chars();
    rest.next().iter().flat_map(|first| first.to_lowercase()).chain(rest).collect()
}

/// Why a host name wasn't found, in Go's words.
fn lookup_error(error: &io::Error) -> String {
    let text = error.to_string();
    match text.rsplit(": ").next().unwrap_or_default() {
        "Name or service not known" | "No address associated with hostname" => "no such host".to_owned(),
        other => other.to_lowercase(),
    }
}

/// The beginning of an answer that isn't HTTP, for an error message.
fn first_line(bytes: &[u8]) -> String {
    let line = bytes.split(|b| matches!(b, b'\r' | b'\n')).next().unwrap_or_default();
    line[..line.len().min(FIRST_LINE_BYTES_MAX)].escape_ascii().to_string()
}

fn is_lost(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset};
    matches!(error.kind(), ConnectionReset | BrokenPipe | ConnectionAborted)
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

impl TimeLimits<'_> {
    /// The time limit for the next step. Fails if the deadline has passed.
    fn remaining(&self, per_step: Option<Duration>) -> Result<Option<Duration>, ExchangeError> {
        let until_deadline = self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        if until_deadline.is_some_and(|left| left.is_zero()) {
            return Err(ExchangeError::DeadlinePassed);
        }
        Ok([per_step, until_deadline].into_iter().flatten().min())
    }
}

/// Performs the TLS handshake of a new connection. Each step may take `step_timeout`.
fn tls_handshake(
    endpoint: &Endpoint,
    tls: &Tls,
    socket: TcpStream,
    ends: &str,
    step_timeout: Duration,
    limits: TimeLimits<'_>,
) -> Result<TlsStream, ExchangeError> {
    let failed = |failure| ExchangeError::Failed { failure, may_have_acted: false };
    let broken = |why: String| failed(Failure::Broken { endpoint: endpoint.to_string(), why });
    let mut stream = tls.begin(endpoint.server_name(), socket).map_err(&broken)?;
    while stream.conn.is_handshaking() {
        let timeout = limits.remaining(Some(step_timeout))?;
        set_timeout(&stream.sock, timeout).map_err(|e| broken(plain(&e)))?;
        if let Err(e) = tls::step(&mut stream) {
            if e.kind() == io::ErrorKind::Interrupted {
                continue;
            }
            limits.remaining(None)?;
            return Err(if is_timeout(&e) {
                failed(Failure::HeaderTimeout { endpoint: endpoint.to_string() })
            } else if is_lost(&e) {
                failed(Failure::Lost { step: "read", ends: ends.to_owned(), why: plain(&e) })
            } else {
                broken(tls::words(&e))
            });
        }
    }
    Ok(stream)
}

impl HttpConnection {
    /// Connects to `endpoint`. If its host name has several addresses, they are tried in order.
    pub fn open(
        endpoint: &Endpoint,
        tls: &Tls,
        prepare_socket: fn(&TcpStream),
        connect_timeout: Duration,
        limits: TimeLimits<'_>,
    ) -> Result<HttpConnection, ExchangeError> {
        let failed = |failure| ExchangeError::Failed { failure, may_have_acted: false };
        let is_secure = match endpoint.scheme.as_str() {
            "http" | "unix" => false,
            "https" | "unixs" => true,
            other => return Err(failed(Failure::Scheme { scheme: other.to_owned() })),
        };
        limits.remaining(None)?;
        if endpoint.socket_path().unwrap_or(&endpoint.host).is_empty() {
            let why = "http: no Host in request URL".to_owned();
            return Err(failed(Failure::Broken { endpoint: endpoint.to_string(), why }));
        }

        let start = |socket: TcpStream, ends: String| -> Result<HttpConnection, ExchangeError> {
            let stream = if is_secure {
                Socket::Secure(Box::new(tls_handshake(endpoint, tls, socket, &ends, connect_timeout, limits)?))
            } else {
                Socket::Plain(socket)
            };
            Ok(HttpConnection {
                stream,
                endpoint: endpoint.clone(),
                ends,
                pending: Vec::new(),
                reused: false,
                is_left: false,
            })
        };
        let rejected = |address: String, e: &io::Error| {
            failed(if is_timeout(e) {
                Failure::HeaderTimeout { endpoint: endpoint.to_string() }
            } else {
                Failure::Dial { address, why: format!("connect: {}", plain(e)) }
            })
        };

        if let Some(path) = endpoint.socket_path() {
            let timeout = limits.remaining(Some(connect_timeout))?.unwrap_or(connect_timeout);
            return match connect_unix(path, timeout) {
                Ok(socket) => start(socket, format!("unix @->{path}")),
                Err(e) => {
                    limits.remaining(None)?;
                    Err(rejected(format!("unix {path}"), &e))
                }
            };
        }

        let unknown = |why| failed(Failure::Lookup { host: endpoint.host.clone(), why });
        let addresses = (endpoint.host.as_str(), endpoint.port).to_socket_addrs();
        let addresses = addresses.map_err(|e| unknown(lookup_error(&e)))?;

        let mut last = unknown("no such host".to_owned());
        for address in addresses {
            let timeout = limits.remaining(Some(connect_timeout))?.unwrap_or(connect_timeout);
            match TcpStream::connect_timeout(&address, timeout) {
                Ok(socket) => {
                    // Nagle's algorithm would delay small requests. If it can't be disabled, the connection still works.
                    socket.set_nodelay(true).ok();
                    prepare_socket(&socket);
                    let here = socket.local_addr().map(|here| here.to_string()).unwrap_or_default();
                    return start(socket, format!("tcp {here}->{address}"));
                }
                Err(e) => last = rejected(format!("tcp {address}"), &e),
            }
        }
        limits.remaining(None)?;
        Err(last)
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Whether an answer was received on this connection. If so, a failure may only mean that the server has closed the idle
    /// connection.
    pub fn reused(&self) -> bool {
        self.reused
    }

    /// Whether an idle connection is still open. Servers send nothing without a request, except to close the connection.
    pub fn is_open(&self) -> bool {
        let received = recv(self.stream.inner(), &mut [0_u8; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
        received.is_err_and(|error| error == rustix::io::Errno::AGAIN)
    }

    /// Sends a complete request and reads the answer. The returned flag tells whether the connection can be used again.
    /// `reader` receives the chunks of an answer with status 200.
    pub fn exchange(
        &mut self,
        request: &[u8],
        reader: Option<&PartReader<'_>>,
        limits: TimeLimits<'_>,
    ) -> Result<(HttpResponse, bool), ExchangeError> {
        self.pending.clear();
        let head = match self.send(request, limits) {
            Ok(()) => match self.read_head(limits) {
                Err(_) if self.is_left => return Ok((self.empty_response(0), false)),
                head => head?,
            },
            // A server that closes the connection early may have sent the reason, such as a too large request.
            Err(e) if is_lost(&e) => {
                let head = self.read_head(limits).map_err(|_| self.io_error("write", &e))?;
                ResponseHead { closes: true, ..head }
            }
            Err(e) => {
                if is_timeout(&e) {
                    limits.remaining(None)?;
                }
                return Err(self.io_error("write", &e));
            }
        };
        let mut body = Vec::new();
        let reader = reader.filter(|_| head.status == 200);
        let keeps = match self.read_body(&head.body_length, &mut body, reader, limits) {
            Err(_) if self.is_left => return Ok((self.empty_response(head.etcd_index), false)),
            keeps => keeps? && !head.closes,
        };
        self.reused = true;
        let ResponseHead { status, etcd_index, reason, location, is_from_ringd, .. } = head;
        let endpoint = self.endpoint.to_string();
        Ok((HttpResponse { endpoint, status, etcd_index, reason, location, is_from_ringd, body }, keeps))
    }

    fn empty_response(&self, etcd_index: u64) -> HttpResponse {
        let endpoint = self.endpoint.to_string();
        HttpResponse {
            endpoint,
            status: 200,
            etcd_index,
            reason: None,
            location: None,
            is_from_ringd: false,
            body: Vec::new(),
        }
    }

    /// Sends a request. If the deadline passes, the error is a timeout.
    fn send(&mut self, mut request: &[u8], limits: TimeLimits<'_>) -> io::Result<()> {
        while !request.is_empty() || self.stream.wants_write() {
            let timeout = limits.remaining(limits.per_step).map_err(|_| io::ErrorKind::TimedOut)?;
            self.stream.set_timeout(timeout)?;
            match self.stream.send_step(request) {
                Ok(accepted) => request = &request[accepted..],
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    /// The error for a failed `read` or `write`. The server may have received the request.
    fn io_error(&self, step: &'static str, error: &io::Error) -> ExchangeError {
        let failure = if is_timeout(error) {
            Failure::HeaderTimeout { endpoint: self.endpoint.to_string() }
        } else if is_lost(error) {
            Failure::Lost { step, ends: self.ends.clone(), why: plain(error) }
        } else {
            Failure::Broken { endpoint: self.endpoint.to_string(), why: tls::words(error) }
        };
        ExchangeError::Failed { failure, may_have_acted: true }
    }

    fn invalid_response(&self, why: &str) -> ExchangeError {
        let failure = Failure::Broken { endpoint: self.endpoint.to_string(), why: why.to_owned() };
        ExchangeError::Failed { failure, may_have_acted: true }
    }

    /// Reads more bytes into `pending`. Returns 0 at the end of the stream.
    fn fill(&mut self, per_step: Option<Duration>, limits: TimeLimits<'_>) -> Result<usize, ExchangeError> {
        let start = self.pending.len();
        self.pending.resize(start + READ_BYTES, 0);
        let received = self.receive(start, per_step, limits);
        self.pending.truncate(start + received.as_ref().unwrap_or(&0));
        received
    }

    /// Waits for bytes, and writes them to `pending` from `start` on.
    fn receive(
        &mut self,
        start: usize,
        per_step: Option<Duration>,
        limits: TimeLimits<'_>,
    ) -> Result<usize, ExchangeError> {
        loop {
            let timeout = limits.remaining(per_step.or(limits.should_leave.map(|_| CHECK_INTERVAL)))?;
            self.stream.set_timeout(timeout).map_err(|e| self.io_error("read", &e))?;
            match self.stream.receive_step(&mut self.pending[start..]) {
                Ok(Some(received)) => return Ok(received),
                Ok(None) => {}
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => {
                    if is_timeout(&e) {
                        limits.remaining(None)?;
                        match limits.should_leave.map(|should_leave| should_leave()) {
                            Some(false) => continue,
                            Some(true) => self.is_left = true,
                            None => {}
                        }
                    }
                    return Err(self.io_error("read", &e));
                }
            }
        }
    }

    fn fill_or_fail(&mut self, per_step: Option<Duration>, limits: TimeLimits<'_>) -> Result<(), ExchangeError> {
        match self.fill(per_step, limits)? {
            0 => Err(self.invalid_response("unexpected EOF")),
            _ => Ok(()),
        }
    }

    fn read_head(&mut self, limits: TimeLimits<'_>) -> Result<ResponseHead, ExchangeError> {
        loop {
            let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            let mut parsed = httparse::Response::new(&mut headers);
            let used = match parsed.parse(&self.pending) {
                Ok(httparse::Status::Complete(used)) => used,
                Ok(httparse::Status::Partial) if self.pending.len() > HEAD_BYTES_MAX => {
                    return Err(self.invalid_response("the head of the answer is too large"));
                }
                Ok(httparse::Status::Partial) => {
                    let nothing_yet = self.pending.is_empty();
                    if self.fill(limits.per_step, limits)? == 0 {
                        return Err(self.invalid_response(if nothing_yet { "EOF" } else { "unexpected EOF" }));
                    }
                    continue;
                }
                Err(_) => {
                    return Err(
                        self.invalid_response(&format!("malformed HTTP response \"{}\"", first_line(&self.pending)))
                    );
                }
            };

            let status = parsed.code.unwrap_or(0);
            let mut head = ResponseHead {
                status,
                etcd_index: 0,
                reason: None,
                location: None,
                is_from_ringd: false,
                body_length: BodyLength::UntilClose,
                closes: parsed.version == Some(0),
            };
            for header in parsed.headers.iter() {
                let value = std::str::from_utf8(header.value).unwrap_or("").trim();
                match header.name.to_ascii_lowercase().as_str() {
                    // Ignored in a chunked response.
                    "content-length" if matches!(head.body_length, BodyLength::Chunked) => {}
                    "content-length" => match value.parse() {
                        Ok(length) => head.body_length = BodyLength::Known(length),
                        Err(_) => return Err(self.invalid_response("malformed HTTP response: bad Content-Length")),
                    },
                    "transfer-encoding" => head.body_length = BodyLength::Chunked,
                    "connection" => head.closes |= value.eq_ignore_ascii_case("close"),
                    "x-ringd-reason" => head.reason = Some(value.to_owned()),
                    "location" => head.location = Some(value.to_owned()),
                    "server" => head.is_from_ringd = value.starts_with("ringd/"),
                    "x-etcd-index" => head.etcd_index = value.parse().unwrap_or(0),
                    _ => {}
                }
            }

            self.pending.drain(..used);
            match status {
                100..200 => continue,
                204 | 304 => head.body_length = BodyLength::Known(0),
                _ => {}
            }
            return Ok(head);
        }
    }

    /// Reads a body. Returns false if the connection can't be used again, because the server has closed the connection
    /// to mark the end of the body, or `reader` doesn't need the rest.
    fn read_body(
        &mut self,
        body_length: &BodyLength,
        body: &mut Vec<u8>,
        reader: Option<&PartReader<'_>>,
        limits: TimeLimits<'_>,
    ) -> Result<bool, ExchangeError> {
        match *body_length {
            BodyLength::Known(length) => self.read_exact(length, body, limits).map(|()| true),
            BodyLength::UntilClose => loop {
                self.read_exact(self.pending.len(), body, limits)?;
                if self.fill(None, limits)? == 0 {
                    return Ok(false);
                }
            },
            BodyLength::Chunked => loop {
                let line = self.read_line(limits)?;
                let digits = line.split(';').next().unwrap_or("").trim();
                let Ok(size) = usize::from_str_radix(digits, 16) else {
                    return Err(self.invalid_response("malformed chunked encoding"));
                };
                if size == 0 {
                    while !self.read_line(limits)?.is_empty() {}
                    return Ok(true);
                }
                self.read_exact(size, body, limits)?;
                self.read_line(limits)?;
                if let Some(reader) = reader {
                    reader.is_used.set(true);
                    if !(reader.take)(body) {
                        return Ok(false);
                    }
                }
            },
        }
    }

    fn read_exact(
        &mut self,
        mut length: usize,
        body: &mut Vec<u8>,
        limits: TimeLimits<'_>,
    ) -> Result<(), ExchangeError> {
        if length > BODY_BYTES_MAX - body.len().min(BODY_BYTES_MAX) {
            return Err(self.invalid_response("the answer is too large"));
        }
        while length > 0 {
            if self.pending.is_empty() {
                self.fill_or_fail(None, limits)?;
            }
            let part = length.min(self.pending.len());
            body.extend(self.pending.drain(..part));
            length -= part;
        }
        Ok(())
    }

    fn read_line(&mut self, limits: TimeLimits<'_>) -> Result<String, ExchangeError> {
        loop {
            if let Some(end) = self.pending.windows(2).position(|w| w == b"\r\n") {
                let line = String::from_utf8_lossy(&self.pending[..end]).into_owned();
                self.pending.drain(..end + 2);
                return Ok(line);
            }
            if self.pending.len() > HEAD_BYTES_MAX {
                return Err(self.invalid_response("malformed chunked encoding"));
            }
            self.fill_or_fail(None, limits)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::net::{bind, listen};

    use super::*;

    #[test]
    fn connecting_to_a_full_unix_socket_has_a_time_limit() {
        let scratch = tempfile::tempdir().expect("a scratch directory");
        let path = scratch.path().join("full");
        let path = path.to_str().expect("a path");
        let listener = socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None);
        let (listener, address) = (listener.expect("a socket"), SocketAddrUnix::new(path).expect("an address"));
        bind(&listener, &address).and_then(|()| listen(&listener, 0)).expect("a listener");
        let connect = || connect_unix(path, Duration::from_millis(20));
        let waiting: Vec<TcpStream> = std::iter::from_fn(|| connect().ok()).take(100).collect();
        assert!(waiting.len() < 100, "the queue never fills");
        assert!(connect().is_err_and(|e| is_timeout(&e)));
    }
}
