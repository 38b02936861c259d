//! Receives the HTTP/1 requests of a proxy's clients, with limits for time and memory.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::config::Timeouts;
use crate::shell::host::clock;
use crate::shell::memory::bodies::{Bodies, BudgetShare};
use crate::shell::net::input::Input;
use crate::shell::net::stream::Stream;
use crate::shell::net::transfer::{linger, poll_receive, send_within, within};
use crate::shell::net::turns::ClientNetwork;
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
pub struct ClientConnection {
    pub stream: Stream,
    /// Received data that was not processed yet.
    pub input: Input,
    /// Responses that were not sent yet.
    pub out: Vec<u8>,
    limits: RequestLimits,
    reader: RequestReader,
    /// The share of `input` in the limit for request bodies.
    budget: BudgetShare,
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
    /// Like `Rejected`, because all request bodies together exceed their limit.
    TooManyBodies,
    /// The client has closed its connection, or was idle for too long.
    Gone,
}

/// A large request in the buffer in which it has arrived, with its share in the limit for request bodies.
pub struct LargeRequest {
    pub buffer: Vec<u8>,
    _budget: BudgetShare,
}

impl ClientConnection {
    pub fn new(stream: Stream, limits: RequestLimits, bodies: &Rc<Bodies>) -> Self {
        let budget = BudgetShare::new(bodies, ClientNetwork::of(stream.address()));
        let timeout = ReadTimeout::begin(&limits.timeouts, Awaited::Request);
        let (input, out, reader) = Default::default();
        Self { stream, input, out, limits, reader, budget, timeout }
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
                    if !self.input.expect_rest(&mut self.reader, &self.budget, total) {
                        return Ok(self.reject_body());
                    }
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
            glommio::yield_if_needed().await;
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
        let (stream, input) = (&mut self.stream, &mut self.input);
        let bytes = poll_fn(|context| poll_receive(stream, context, |bytes| input.extend(bytes)));
        let Some(received) = self.budget.await_more(pin!(within(self.timeout.left(), bytes))).await else {
            return Ok(Some(self.reject_body()));
        };
        match received {
            Ok(0) => Ok(Some(Arrival::Gone)),
            Ok(_) => Ok(None),
            Err(error) if error.kind() != io::ErrorKind::TimedOut => Err(error),
            Err(_) if awaited == Awaited::Request => Ok(Some(Arrival::Gone)),
            Err(_) => {
                self.out.extend_from_slice(REQUEST_TIMEOUT);
                Ok(Some(Arrival::Rejected))
            }
        }
    }

    fn reject_body<T>(&mut self) -> Arrival<T> {
        self.out.extend_from_slice(TOO_MANY_BODIES);
        Arrival::TooManyBodies
    }

    /// Removes a request from the input buffer, and returns it in the buffer in which it has arrived.
    pub fn take_large(&mut self, length: usize) -> LargeRequest {
        LargeRequest { buffer: self.input.take(length), _budget: self.budget.hand_over() }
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
        self.input = Input::default();
        self.budget.release();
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
    use crate::shell::net::socket::Socket;

    #[test]
    fn the_idle_time_begins_after_the_last_response() {
        glommio::LocalExecutorBuilder::default().make().expect("an executor").run(async {
            let (mut client, server) = UnixStream::pair().expect("sockets");
            server.set_nonblocking(true).expect("a nonblocking socket");
            let stream = Stream::Plain(Socket::adopt(server.into()).expect("a socket"));
            let timeouts = Timeouts { idle: NonZeroU32::new(600), head: None, body: None, write: None };
            let limits = RequestLimits { heads: Limits::default(), timeouts };
            let mut connection = ClientConnection::new(stream, limits, &Bodies::new(1 << 20));
            // As if the last response had taken longer than the idle time.
            connection.timeout.until = Some(clock::monotonic());
            let next = connection.next(|_| BodyLimit::Nothing, |_, _| ());
            let ask = async {
                glommio::timer::sleep(Duration::from_millis(10)).await;
                client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").expect("sent");
            };
            let (arrival, ()) = zip(next, ask).await;
            assert!(matches!(arrival, Ok(Arrival::Request((), _))));
        });
    }
}
