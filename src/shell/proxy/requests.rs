//! Receives the HTTP/1 requests of a proxy's clients, with limits for time and memory.

use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::config::Timeouts;
use crate::shell::host::{clock, executor};
use crate::shell::memory::proxy::ConnectionMemory;
use crate::shell::memory::requests::RequestMemory;
use crate::shell::net::input::Input;
use crate::shell::net::stream::Stream;
use crate::shell::net::transfer::{linger, poll_receive, send_within, within};
use crate::wire::http_body::{BodyLimit, HttpRequest, ReaderAction, RequestReader};
use crate::wire::http_request::{Limits, RequestError, RequestHead};
use crate::wire::http_response::{CONTINUE, REQUEST_TIMEOUT, TOO_MANY_BODIES};

/// Larger buffers are freed while a client is idle.
const IDLE_BUFFER_BYTES: usize = 4 << 10;

/// The limits for the requests of a client.
#[derive(Clone, Copy)]
pub struct RequestLimits {
    pub heads: Limits,
    pub timeouts: Timeouts,
}

/// An HTTP/1 connection to a client.
pub struct ClientConnection<'m> {
    pub stream: Stream,
    /// Received data that was not processed yet.
    pub input: Input,
    /// Responses that were not sent yet.
    pub out: Vec<u8>,
    limits: RequestLimits,
    reader: RequestReader,
    memory: &'m ConnectionMemory,
    timeout: ReadTimeout,
}

/// The result of waiting for a request.
pub enum Arrival<T> {
    /// The result of the function that has processed the request, and the length of the request, which is still in the input
    /// buffer.
    Request(T, usize),
    /// The client speaks HTTP/2.
    Http2,
    /// The request is invalid or took too long. The output buffer contains the last response of the connection.
    Rejected,
    /// Like `Rejected`, because the body made no progress while others waited for its memory.
    TooManyBodies,
    /// The client has closed its connection, or was idle for too long.
    Gone,
}

/// A large request in the buffer in which it has arrived, which still counts in the pool for requests.
pub struct LargeRequest {
    pub buffer: Vec<u8>,
    _memory: RequestMemory,
}

impl<'m> ClientConnection<'m> {
    pub fn new(stream: Stream, limits: RequestLimits, memory: &'m ConnectionMemory) -> Self {
        let timeout = ReadTimeout::begin(&limits.timeouts, Awaited::Request);
        let (input, out, reader) = Default::default();
        Self { stream, input, out, limits, reader, memory, timeout }
    }

    /// Waits for the next request, and processes it. `body_limit` returns the size limit for the body of a request.
    ///
    /// # Errors
    /// The error of the stream.
    pub async fn next<T>(
        &mut self,
        body_limit: impl Fn(&RequestHead<'_>) -> BodyLimit,
        process: impl FnOnce(&HttpRequest<'_>, &mut Vec<u8>) -> T,
    ) -> io::Result<Arrival<T>> {
        // The time for the last response doesn't count as idle time.
        self.timeout = ReadTimeout::begin(&self.limits.timeouts, Awaited::Request);
        loop {
            match self.reader.next_wanted(self.input.unread(), &self.limits.heads, &body_limit) {
                ReaderAction::Request(request) => {
                    let processed = process(&request, &mut self.out);
                    return Ok(Arrival::Request(processed, self.reader.served()));
                }
                ReaderAction::Decode => self.reader.decode(self.input.unread_mut()),
                ReaderAction::Refuse(RequestError::Http2Preface) => return Ok(Arrival::Http2),
                ReaderAction::Refuse(error) => {
                    self.out.extend_from_slice(error.response());
                    return Ok(Arrival::Rejected);
                }
                ReaderAction::NeedMore { send_continue, total } => {
                    self.input.expect_rest(&mut self.reader, &self.memory.requests, total);
                    if send_continue {
                        self.out.extend_from_slice(CONTINUE);
                        self.flush().await?;
                    }
                    if self.out.capacity() > IDLE_BUFFER_BYTES {
                        self.out = Vec::new();
                    }
                    if let Some(end) = self.receive().await? {
                        return Ok(end);
                    }
                }
            }
            executor::yield_if_needed().await;
        }
    }

    /// Receives a part of a request. Returns `None` if data has arrived, and otherwise the reason why the connection
    /// ends.
    async fn receive<T>(&mut self) -> io::Result<Option<Arrival<T>>> {
        let awaited = match (self.reader.is_inside_body(), self.reader.is_inside_request(self.input.unread())) {
            (true, _) => Awaited::Body,
            (_, true) => Awaited::Head,
            _ => Awaited::Request,
        };
        if awaited != self.timeout.awaited {
            self.timeout = ReadTimeout::begin(&self.limits.timeouts, awaited);
        }

        if !self.memory.requests.may_receive() {
            let begun = clock::monotonic();
            self.memory.turn().await;
            // The client isn't to blame for this time.
            self.timeout.until = self.timeout.until.map(|until| until + begun.elapsed());
        }

        let (stream, input, memory) = (&mut self.stream, &mut self.input, self.memory);
        let bytes = poll_fn(|context| {
            if memory.is_stalled() {
                return Poll::Ready(Ok(None));
            }
            poll_receive(stream, context, |bytes| input.extend(bytes)).map_ok(Some)
        });
        let received = within(self.timeout.left(), bytes).await;
        match received {
            Ok(Some(0)) => Ok(Some(Arrival::Gone)),
            Ok(Some(_)) => Ok(None),
            Ok(None) => {
                self.out.extend_from_slice(TOO_MANY_BODIES);
                Ok(Some(Arrival::TooManyBodies))
            }
            Err(error) if error.kind() != io::ErrorKind::TimedOut => Err(error),
            Err(_) if awaited == Awaited::Request => Ok(Some(Arrival::Gone)),
            Err(_) => {
                self.out.extend_from_slice(REQUEST_TIMEOUT);
                Ok(Some(Arrival::Rejected))
            }
        }
    }

    /// Removes bytes from the input buffer, and from the pool for requests.
    pub fn discard(&mut self, length: usize) {
        if self.memory.requests.share.bytes() > 0 {
            // The next request must not keep the large buffer.
            drop(self.input.take(length));
            self.memory.requests.count_input(0);
        } else {
            self.input.advance(length);
        }
    }

    /// Removes a request from the input buffer, and returns it in the buffer in which it has arrived.
    pub fn take_large(&mut self, length: usize) -> LargeRequest {
        LargeRequest { buffer: self.input.take(length), _memory: RequestMemory::new(&self.memory.requests, length) }
    }

    /// Sends the output buffer.
    ///
    /// # Errors
    /// The error of the stream, or `TimedOut`.
    pub async fn flush(&mut self) -> io::Result<()> {
        let limit = self.limits.timeouts.write.map(|seconds| Duration::from_secs(seconds.get().into()));
        send_within(limit, &mut self.stream, &self.out).await?;
        self.out.clear();
        Ok(())
    }

    /// Sends the output buffer and closes the connection.
    ///
    /// # Errors
    /// The error of the stream, or `TimedOut`.
    pub async fn finish(&mut self) -> io::Result<()> {
        self.discard(self.input.len());
        self.flush().await?;
        linger(&mut self.stream).await
    }
}

/// The next part of the input.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Request,
    Head,
    Body,
}

/// The time limit for a part of the input.
struct ReadTimeout {
    awaited: Awaited,
    until: Option<Instant>,
}

impl ReadTimeout {
    fn begin(timeouts: &Timeouts, awaited: Awaited) -> Self {
        let limit = match awaited {
            Awaited::Request => timeouts.idle,
            Awaited::Head => timeouts.head,
            Awaited::Body => timeouts.body,
        };
        let until = limit.map(|seconds| clock::monotonic() + Duration::from_secs(seconds.get().into()));
        Self { awaited, until }
    }

    fn left(&self) -> Option<Duration> {
        self.until.map(|until| until.saturating_duration_since(clock::monotonic()))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::num::NonZeroU32;
    use std::os::unix::net::UnixStream;

    use futures_lite::future::zip;

    use super::*;
    use crate::shell::memory::proxy::ProxyMemory;
    use crate::shell::net::socket::Socket;
    use crate::shell::net::turns::ClientNetwork;

    #[test]
    fn the_idle_time_begins_after_the_last_response() {
        glommio::LocalExecutorBuilder::default().make().expect("an executor").run(async {
            let (mut client, server) = UnixStream::pair().expect("sockets");
            server.set_nonblocking(true).expect("a nonblocking socket");
            let stream = Stream::Plain(Socket::adopt(server.into()).expect("a socket"));
            let timeouts = Timeouts { idle: NonZeroU32::new(600), head: None, body: None, write: None };
            let limits = RequestLimits { heads: Limits::default(), timeouts };
            let serving = async |memory: &ConnectionMemory| {
                let mut connection = ClientConnection::new(stream, limits, memory);
                // As if the last response had taken longer than the idle time.
                connection.timeout.until = Some(clock::monotonic());
                let next = connection.next(|_| BodyLimit::Nothing, |_, _| ());
                let ask = async {
                    glommio::timer::sleep(Duration::from_millis(10)).await;
                    client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").expect("sent");
                };
                let (arrival, ()) = zip(next, ask).await;
                assert!(matches!(arrival, Ok(Arrival::Request((), _))));
            };
            ProxyMemory::new(1 << 20, 1 << 20, 0).serve(ClientNetwork::default(), serving).await;
        });
    }

    #[test]
    fn a_request_that_is_answered_at_once_leaves_no_large_buffer_behind() {
        glommio::LocalExecutorBuilder::default().make().expect("an executor").run(async {
            let (_client, server) = UnixStream::pair().expect("sockets");
            let stream = Stream::Plain(Socket::adopt(server.into()).expect("a socket"));
            let timeouts = Timeouts { idle: None, head: None, body: None, write: None };
            let serving = async |memory: &ConnectionMemory| {
                let mut connection =
                    ClientConnection::new(stream, RequestLimits { heads: Limits::default(), timeouts }, memory);
                connection.input.extend(&vec![b'x'; 1 << 20]);
                connection.input.expect_rest(&mut connection.reader, &memory.requests, None);
                connection.input.extend(b"GET /");

                connection.discard(1 << 20);
                assert_eq!((connection.input.unread(), memory.requests.share.bytes()), (&b"GET /"[..], 0));
                assert!(connection.input.capacity() < 1000);
            };
            ProxyMemory::new(1 << 20, 1 << 20, 0).serve(ClientNetwork::default(), serving).await;
        });
    }
}
