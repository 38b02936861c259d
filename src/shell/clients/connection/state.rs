//! The state of one connection: its socket, its buffers and its [`Session`].

use std::io;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_lite::{AsyncRead as _, AsyncWrite as _};

use super::pre_start::EarlyInput;
use super::table::TableEntry;
use crate::metrics;
use crate::shell::clients::call::calls::Calls;
use crate::shell::clients::call::session::Session;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::transport::http2::{self, Http2State};
use crate::shell::clients::transport::state::Transport;
use crate::shell::clients::transport::{Opening, Progress, http1};
use crate::shell::memory::reservation::{Reservation, Total};
use crate::shell::memory::responses::OUT_HIGH_BYTES;
use crate::shell::net::deadlines::Phase;
use crate::shell::net::input::Input;
use crate::shell::net::listen::Audience;
use crate::shell::net::stream::Stream;
use crate::shell::net::turns::ClientNetwork;
use crate::wire::http_response::REQUEST_TIMEOUT;

/// Number of reads from a connection before others are served.
const READS_MAX: usize = 4;
/// Size of the buffer for received data. It can contain many pipelined requests.
pub(super) const READ_BYTES: usize = 64 << 10;
/// A larger output buffer is freed after use.
const OUTPUT_KEPT: usize = 256 << 10;
/// Approximate memory of a connection without buffers and calls.
pub const CONNECTION_BYTES: usize = 3 << 10;

/// Buffers that all connections share.
#[derive(Default)]
pub(super) struct Buffers {
    input: Vec<u8>,
    out: Vec<u8>,
}

impl Buffers {
    /// The buffer for received data.
    pub(super) fn input(&mut self) -> &mut [u8] {
        // The buffer is missing at the first read and after a panic.
        self.input.resize(READ_BYTES, 0);
        &mut self.input
    }

    /// Keeps an output buffer for the next connection, unless the current one is larger.
    pub(super) fn reuse(&mut self, mut out: Vec<u8>) {
        if (self.out.capacity()..=OUTPUT_KEPT).contains(&out.capacity()) {
            out.clear();
            self.out = out;
        }
    }
}

/// How a connection continues when its output was sent.
pub(super) enum Next {
    /// Serve the connection again when its waker is called.
    Wait,
    /// Serve the connection again after the other ready connections.
    Continue,
    /// All responses are complete.
    Close,
    /// Close the connection without waiting for the client, which has left or must be disconnected.
    Closed,
    Member(Opening),
}

/// The part of a connection that only the engine uses.
pub(super) struct Connection {
    pub(super) session: Session,
    http2: Option<Box<Http2State>>,
    pub(super) stream: Stream,
    pub(super) waker: Waker,
    pub(super) input: Input,
    /// Whether further input can be processed.
    reads: bool,
    /// Output, of which the first `sent` bytes were sent.
    pub(super) out: Vec<u8>,
    sent: usize,
    /// The connection is closed when everything was sent.
    pub(super) is_closing: bool,
    pub(super) entry: TableEntry<'static>,
    pub(super) _counted: Weak<()>,
    _memory: Reservation<Total>,
}

impl Connection {
    pub(super) fn new(
        front: &'static Frontend,
        stream: Stream,
        audience: Audience,
        counted: Weak<()>,
        early: Option<EarlyInput>,
    ) -> Self {
        stream.send_at_once();
        let address = stream.address();
        let (network, message_bytes_max) = (ClientNetwork::of(address), front.limits.v3.message_bytes_max());
        let entry = TableEntry::new(&front.connections, &front.member.memory, audience, network, message_bytes_max);
        let conn = Rc::clone(&entry.conn);
        conn.is_secure.set(stream.is_secure());
        conn.address.set(address);
        if let Some(user) = stream.user() {
            conn.caller.set_certificate_user(user, stream.is_direct());
        }

        let mut calls = Calls::new(front, Rc::clone(&conn), Transport::Http1(Box::default()));
        calls.early_arrival = early.as_ref().map(|early| early.arrived_at);
        let received = early.map_or_else(Vec::new, |early| early.bytes);
        Self {
            session: Session::new(calls),
            http2: None,
            _memory: Reservation::new(&front.member.memory.connections, CONNECTION_BYTES + stream.idle_memory()),
            stream,
            waker: Arc::clone(&conn.results.signal).into(),
            // Received data is processed before more is read.
            reads: received.is_empty(),
            input: Input::new(received),
            out: Vec::new(),
            sent: 0,
            is_closing: false,
            entry,
            _counted: counted,
        }
    }

    pub(super) fn memory(&self) -> usize {
        let buffers = self.input.capacity() + self.out.capacity() + self.http2.as_deref().map_or(0, Http2State::memory);
        CONNECTION_BYTES + buffers + self.stream.memory() + self.session.calls.memory()
    }

    /// Whether [`Self::process`] begins with a read.
    pub(super) const fn will_read(&self) -> bool {
        self.reads && self.out.is_empty() && !self.is_closing
    }

    /// Reads and processes input, and processes results. The output must be sent after that.
    pub(super) fn process(&mut self, front: &'static Frontend, buffers: &mut Buffers) -> io::Result<Next> {
        if !self.out.is_empty() && !self.send(front)? {
            return Ok(Next::Wait);
        }
        if self.is_closing {
            return Ok(Next::Close);
        }
        if self.out.capacity() == 0 {
            self.out = std::mem::take(&mut buffers.out);
        }

        for round in 0..READS_MAX {
            let mut has_ended = false;
            if self.reads {
                match self.read(front, buffers) {
                    Poll::Ready(Ok(0)) if self.http2.is_none() && http1::responses_after_end(&mut self.session) => {
                        self.entry.conn.has_sent_all.set(true);
                        has_ended = true;
                    }
                    Poll::Ready(Ok(0)) => {
                        self.is_closing = true;
                        return Ok(Next::Closed);
                    }
                    Poll::Ready(Ok(_)) => {}
                    Poll::Ready(Err(error)) => return Err(error),
                    Poll::Pending if round > 0 => return Ok(Next::Wait),
                    Poll::Pending => {
                        if let Some(phase) = self.entry.conn.deadline.overdue() {
                            return Ok(self.time_out(phase));
                        }
                    }
                }
            }

            let progress = match &mut self.http2 {
                None => http1::step(&mut self.session, &mut self.input, &mut self.out),
                Some(state) => http2::step(&mut self.session, state, &mut self.input, &mut self.out),
            };

            // HTTP/1 reads nothing while writes are in progress.
            let calls = &mut self.session.calls;
            if !calls.writers.is_empty() && self.stream.socket().poll_end(&Context::from_waker(&self.waker)) {
                calls.limit_writes();
            }

            if let Some(buffer) = self.input.return_buffer() {
                buffers.input = buffer;
            }
            match self.follow(progress) {
                Next::Wait if has_ended && http1::responses_after_end(&mut self.session) => return Ok(Next::Wait),
                // The call has ended, and the connection ends with it.
                Next::Wait if has_ended => return Ok(Next::Continue),
                // More input may have arrived.
                Next::Wait if self.reads && self.out.len() < OUT_HIGH_BYTES => {}
                next => return Ok(next),
            }
        }
        Ok(Next::Continue)
    }

    /// Reads into the shared buffer, which the connection uses until the input was processed.
    fn read(&mut self, front: &Frontend, buffers: &mut Buffers) -> Poll<io::Result<usize>> {
        let mut context = Context::from_waker(&self.waker);
        let read = Pin::new(&mut self.stream).poll_read(&mut context, buffers.input());
        if let Poll::Ready(Ok(bytes)) = read
            && bytes > 0
        {
            metrics::add(&front.member.metrics.received_bytes, bytes as u64);
            if self.input.is_empty() {
                self.input = Input::shared(std::mem::take(&mut buffers.input), bytes);
            } else {
                self.input.extend(&buffers.input[..bytes]);
            }
        }
        read
    }

    /// Applies the decision of the transport.
    fn follow(&mut self, progress: Progress) -> Next {
        match progress {
            Progress::Wait { reads } => {
                self.reads = reads;
                Next::Wait
            }
            Progress::Continue { reads } => {
                self.reads = reads;
                Next::Continue
            }
            Progress::Close => {
                self.is_closing = true;
                Next::Close
            }
            Progress::Reset => {
                self.stream.reset_on_close();
                Next::Closed
            }
            Progress::MemberStream(opening) => Next::Member(opening),
            Progress::Http2 => {
                let (transport, state) = http2::begin(&self.session.calls, &mut self.out);
                self.session.calls.transport = transport;
                self.http2 = Some(Box::new(state));
                // The input begins with the preface.
                self.reads = false;
                Next::Continue
            }
        }
    }

    /// Ends a connection whose client was too slow.
    fn time_out(&mut self, phase: Phase) -> Next {
        let progress = match (&self.http2, phase) {
            (Some(_), _) => http2::time_out(&mut self.session, phase, &mut self.out),
            (None, Phase::Head | Phase::Body) => {
                self.out.extend_from_slice(REQUEST_TIMEOUT);
                Progress::Close
            }
            (None, _) => return Next::Closed,
        };
        self.follow(progress)
    }

    /// Prepares the output for a batch, and returns the shared buffer. [`Self::end_batched_send`] must follow.
    pub(super) fn begin_batched_send(&mut self, buffers: &mut Buffers) {
        let copy = self.out.clone();
        buffers.reuse(std::mem::replace(&mut self.out, copy));
        self.stream.begin_write(&self.out[self.sent..]);
    }

    /// The socket and the bytes for the batch.
    pub(super) fn batched_send(&mut self) -> (BorrowedFd<'_>, &[u8]) {
        self.stream.begun_write(&self.out[self.sent..])
    }

    /// Like [`Self::send`], after the socket has accepted `sent` bytes from the batch.
    pub(super) fn end_batched_send(&mut self, front: &Frontend, sent: usize) -> io::Result<bool> {
        let batched = self.stream.end_write(sent);
        self.send_rest(front, batched)
    }

    /// Sends the output. Returns false if the socket hasn't accepted everything.
    pub(super) fn send(&mut self, front: &Frontend) -> io::Result<bool> {
        self.send_rest(front, 0)
    }

    fn send_rest(&mut self, front: &Frontend, batched: usize) -> io::Result<bool> {
        let mut context = Context::from_waker(&self.waker);
        let (conn, before) = (&self.entry.conn, self.sent);
        self.sent += batched;
        let mut is_blocked = false;
        while self.sent < self.out.len() && !is_blocked {
            match Pin::new(&mut self.stream).poll_write(&mut context, &self.out[self.sent..]) {
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(Ok(bytes)) => self.sent += bytes,
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Pending => is_blocked = true,
            }
        }

        let sent = self.sent - before;
        front.sent_bytes.set(front.sent_bytes.get() + sent as u64);
        if is_blocked {
            let phase = if self.session.calls.watching.all.is_empty() { Phase::Writing } else { Phase::WritingEvents };
            conn.deadline.enter(phase, front.second.get());
            conn.deadline.sent(sent);
            if conn.deadline.overdue().is_some() {
                return Err(io::ErrorKind::TimedOut.into());
            }
        } else {
            if conn.deadline.is_writing() {
                conn.deadline.serve();
            }
            self.out.clear();
            self.sent = 0;
        }
        conn.responses.settle(sent, self.out.len() - self.sent);
        conn.requests.share.settle(true);
        Ok(!is_blocked)
    }
}
