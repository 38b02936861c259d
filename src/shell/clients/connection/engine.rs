//! Serves all connections in one task.
//!
//! The state of a connection is a [`Session`], whose functions never wait. When a socket has data or room, or when a
//! result has arrived, the connection is added to a list (`ready.rs`), and this task processes the list. Tasks of their
//! own exist only for unusual work, such as password checks, closing connections, and streams between members.
//!
//! 1. Other tasks run after connections were served for [`ITERATION_MAX`]. The time is checked after every
//!    [`PER_CHECK`] connections. Queued watch events extend this time: see [`CATCH_UP_MAX`] and [`WatchShare`].
//! 2. While a socket doesn't accept all output, nothing is read from it, and no responses are created for it.
//! 3. A panic ends one connection. A panic that may have left the node in an inconsistent state ends the process.
//! 4. Connections without unprocessed data have no buffers.
//! 5. While connections are closed for lack of memory, none is served, because serving can take memory faster.
//! 6. Connections that are ready together receive their first bytes in one batch. Their short outputs are sent in one, before
//!    other tasks run.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures_lite::{AsyncRead as _, AsyncWrite as _, FutureExt as _};

use super::pre_start::EarlyInput;
use super::ready;
use super::table::{ConnectionHandle, TableEntry};
use super::watch_share::WatchShare;
use crate::metrics::{self, LoopStep};
use crate::shell::clients::call::calls::Calls;
use crate::shell::clients::call::session::Session;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::transport::http2::{self, Http2State};
use crate::shell::clients::transport::state::Transport;
use crate::shell::clients::transport::{Opening, Progress, http1};
use crate::shell::host::ending::die;
use crate::shell::host::ring::batch::{SOCKETS_MAX, SocketRing};
use crate::shell::host::{clock, executor};
use crate::shell::member::driver::LocalMember;
use crate::shell::memory::eviction;
use crate::shell::memory::reservation::{Reservation, Total};
use crate::shell::memory::responses::OUT_HIGH_BYTES;
use crate::shell::net::deadlines::Phase;
use crate::shell::net::input::Input;
use crate::shell::net::listen::Audience;
use crate::shell::net::stream::Stream;
use crate::shell::net::transfer;
use crate::shell::net::turns::{ClientNetwork, Turns};
use crate::wire::http_response::REQUEST_TIMEOUT;

/// How long connections are served before other tasks run.
const ITERATION_MAX: Duration = Duration::from_micros(500);
/// How long an iteration may last while a connection sends queued watch events. The writes of all connections cause
/// these events, so watchers would fall behind if their connection had the same share as each writer.
const CATCH_UP_MAX: Duration = Duration::from_millis(2);
/// Number of connections that are served between two checks of the time. Connections with much data count more.
const PER_CHECK: usize = 8;
/// For [`PER_CHECK`], output and buffered input of this size count like one more connection.
const BYTES_PER_CHECK: usize = 4 << 10;
/// Number of reads from a connection before others are served.
const READS_MAX: usize = 4;
/// Size of the buffer for received data. It can contain many pipelined requests.
const READ_BYTES: usize = 64 << 10;
/// The part of that buffer for each connection of a batch.
const BATCHED_READ_BYTES: usize = READ_BYTES / SOCKETS_MAX;
/// A larger output buffer is freed after use.
const OUTPUT_KEPT: usize = 256 << 10;
/// Longer output is sent at once, because its bytes cost more than the system call.
const BATCHED_BYTES_MAX: usize = 8 << 10;
/// Approximate memory of a connection without buffers and calls.
pub const CONNECTION_BYTES: usize = 3 << 10;
/// While connections are evicted, a connection that ends with more data in its socket is reset.
const CLOSING_BYTES_MAX: usize = 4 << 10;

/// Serves a connection on which another member has opened a stream. The last argument is the rest of the input.
pub type ServeMember = Box<dyn Fn(Rc<ConnectionHandle>, Stream, Opening, Vec<u8>) -> Serving>;
pub type Serving = Pin<Box<dyn Future<Output = io::Result<()>>>>;

/// Buffers that all connections share.
#[derive(Default)]
struct Buffers {
    input: Vec<u8>,
    out: Vec<u8>,
    /// Served connections whose output is sent together, after which they wait.
    #[expect(clippy::vec_box, reason = "the connections return to their slots")]
    batch: Vec<Box<Connection>>,
    ring: SocketRing,
}

impl Buffers {
    /// Whether a connection's output should wait for that of others.
    fn is_for_batch(&self, out: &[u8]) -> bool {
        let has_others = !self.batch.is_empty() || ready::len() > 0;
        has_others && self.ring.is_available() && (1..=BATCHED_BYTES_MAX).contains(&out.len())
    }

    /// Keeps an output buffer for the next connection, unless the current one is larger.
    fn reuse(&mut self, mut out: Vec<u8>) {
        if (self.out.capacity()..=OUTPUT_KEPT).contains(&out.capacity()) {
            out.clear();
            self.out = out;
        }
    }
}

/// How a connection continues when its output was sent.
enum Next {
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

/// The part of a connection that only this task uses: its socket, its buffers and its session.
struct Connection {
    session: Session,
    http2: Option<Box<Http2State>>,
    stream: Stream,
    waker: Waker,
    input: Input,
    /// Whether further input can be processed.
    reads: bool,
    /// Output, of which the first `sent` bytes were sent.
    out: Vec<u8>,
    sent: usize,
    /// The connection is closed when everything was sent.
    is_closing: bool,
    entry: TableEntry<'static>,
    _counted: Weak<()>,
    _memory: Reservation<Total>,
}

impl Connection {
    fn memory(&self) -> usize {
        let buffers = self.input.capacity() + self.out.capacity() + self.http2.as_deref().map_or(0, Http2State::memory);
        CONNECTION_BYTES + buffers + self.stream.memory() + self.session.calls.memory()
    }

    /// Reads and processes input, and processes results. The output must be sent after that.
    fn process(&mut self, front: &'static Frontend, buffers: &mut Buffers) -> io::Result<Next> {
        if !self.out.is_empty() && !self.send(front, 0)? {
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
        // The buffer is missing at the first read and after a panic.
        buffers.input.resize(READ_BYTES, 0);
        let mut context = Context::from_waker(&self.waker);
        let read = Pin::new(&mut self.stream).poll_read(&mut context, &mut buffers.input);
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

    /// Sends the output, of which a batch has just sent `batched` bytes. Returns false if the socket hasn't accepted everything.
    fn send(&mut self, front: &Frontend, batched: usize) -> io::Result<bool> {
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

/// The state of the task that serves all connections.
pub struct Engine {
    pub front: &'static Frontend,
    serve_member: ServeMember,
    /// By the slots of [`ConnectionTable`](super::table::ConnectionTable). A connection is missing while it is being
    /// served.
    connections: RefCell<Vec<Option<Box<Connection>>>>,
    /// The second of the last message about connections that were closed for lack of memory.
    evicted_in: Cell<Option<u32>>,
    /// Closed connections free their calls one after the other, because other clients would wait for a time slice of each.
    closings: Rc<Turns>,
}

impl Engine {
    #[must_use]
    pub fn new(front: &'static Frontend, serve_member: ServeMember) -> Rc<Self> {
        let closings = Rc::new(Turns::new(1));
        Rc::new(Self { front, serve_member, connections: RefCell::default(), evicted_in: Cell::new(None), closings })
    }

    /// Adds a connection, on which `early` has arrived already. Its listener counts the references to `counted`.
    pub fn add(&self, stream: Stream, audience: Audience, counted: Weak<()>, early: Option<EarlyInput>) {
        stream.send_at_once();
        let (front, address) = (self.front, stream.address());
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
        let connection = Box::new(Connection {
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
        });

        let (index, mut connections) = (conn.id().0 as usize, self.connections.borrow_mut());
        if connections.len() <= index {
            connections.resize_with(index + 1, || None);
        }
        connections[index] = Some(connection);
        conn.wake();
    }

    /// Serves connections until the process ends.
    pub async fn run(self: Rc<Self>) {
        let (mut buffers, eviction_due) = (Buffers::default(), &self.front.member.memory.process.eviction_due);
        let mut share = WatchShare::default();
        loop {
            let must_evict = poll_fn(|context| match eviction_due.poll(context) {
                Poll::Ready(()) => Poll::Ready(true),
                Poll::Pending => ready::poll(context).map(|()| false),
            });
            if must_evict.await {
                self.evict().await;
            }

            share.begin_round(self.front.member.disk.appended_bytes());
            let (mut begun, mut cost) = (self.begin_iteration(), 0);
            // Connections that are added meanwhile are served in the next iteration.
            let count = ready::len();
            for served in 0..count {
                if served % SOCKETS_MAX == 0 {
                    self.send_batch(&mut buffers);
                    self.receive_batch(SOCKETS_MAX.min(count - served), &mut buffers);
                }
                cost += ready::next().map_or(0, |slot| self.serve(slot, &mut buffers, &mut share));
                if cost >= PER_CHECK {
                    cost = 0;
                    if begun.elapsed() > ITERATION_MAX {
                        self.end_iteration(begun, &mut buffers).await;
                        if eviction_due.take() {
                            self.evict().await;
                        }
                        begun = self.begin_iteration();
                    }
                }
            }
            // The node processes the new requests before connections are served again.
            self.end_iteration(begun, &mut buffers).await;
        }
    }

    /// Resets the largest connections, if the connections take more than the remaining memory permits.
    async fn evict(&self) {
        let member = &self.front.member;
        let Some(bytes_max) = member.memory.process.connection_bytes_max.get() else { return };
        let slots = self.connections.borrow().len();
        let memory_of = |slot: usize| self.connections.borrow()[slot].as_deref().map(Connection::memory);
        let close = |slot: usize| {
            let Some(connection) = self.connections.borrow_mut()[slot].take() else { return };
            connection.stream.reset_on_close();
            self.close(*connection, false);
        };
        let closed = eviction::evict(slots, bytes_max, memory_of, close).await;
        metrics::add(&member.metrics.evicted, closed);
        let second = Some(self.front.second.get());
        if closed > 0 && self.evicted_in.replace(second) != second {
            tracing::warn!(closed, "closed the largest connections for lack of memory: provide more memory");
        }
    }

    fn begin_iteration(&self) -> Instant {
        let now = clock::monotonic();
        self.front.now.set(now);
        now
    }

    /// Lets other tasks run.
    async fn end_iteration(&self, begun: Instant, buffers: &mut Buffers) {
        self.send_batch(buffers);

        let now = clock::monotonic();
        self.front.member.metrics.step(LoopStep::Request, now - begun);
        self.front.member.memory.process.check_if_due(now);
        executor::yield_now().await;
    }

    /// Serves the connection in a slot. Returns the cost as described for [`PER_CHECK`].
    fn serve(&self, slot: u32, buffers: &mut Buffers, share: &mut WatchShare) -> usize {
        let connection = self.connections.borrow_mut().get_mut(slot as usize).and_then(Option::take);
        // The slot is empty if the connection was closed, or passed to the task for a stream of another member.
        let Some(mut connection) = connection else { return 0 };
        connection.entry.conn.results.signal.clear();

        let served = catch_unwind(AssertUnwindSafe(|| {
            let mut length = connection.input.len();
            loop {
                let next = connection.process(self.front, buffers);
                let added = connection.out.len();
                length += added;
                if matches!(next, Ok(Next::Wait)) && buffers.is_for_batch(&connection.out) {
                    return (connection, None, length);
                }

                let next = next.and_then(|next| Ok((next, connection.send(self.front, 0)?)));
                let has_events =
                    matches!(next, Ok((Next::Continue, true))) && !connection.session.calls.watching.ready.is_empty();
                if !has_events || !share.continues(length, added) && self.front.now.get().elapsed() > CATCH_UP_MAX {
                    return (connection, Some(next), length);
                }
            }
        }));
        let Ok((mut connection, next, length)) = served else {
            has_panicked(&self.front.member);
            return 1;
        };

        if let Some(next) = next {
            self.proceed(connection, next, buffers);
        } else {
            let copy = connection.out.clone();
            buffers.reuse(std::mem::replace(&mut connection.out, copy));
            buffers.batch.push(connection);
        }
        1 + length / BYTES_PER_CHECK
    }

    /// Receives for those of the next `count` connections that will read.
    fn receive_batch(&self, count: usize, buffers: &mut Buffers) {
        if count < 2 || !buffers.ring.is_available() {
            return;
        }

        // A reused slot can be in the list twice.
        let mut slots = ready::first(count);
        slots.sort_unstable();
        slots.dedup();
        let connections = self.connections.borrow();
        let sockets: Vec<_> = slots
            .into_iter()
            .filter_map(|slot| connections.get(slot as usize)?.as_deref())
            .filter(|connection| connection.reads && connection.out.is_empty() && !connection.is_closing)
            .map(|connection| connection.stream.socket())
            .filter(|socket| socket.may_receive_ahead())
            .collect();

        buffers.input.resize(READ_BYTES, 0);
        let parts = buffers.input.chunks_mut(BATCHED_READ_BYTES);
        let lengths = buffers.ring.receive(sockets.iter().map(|socket| socket.as_fd()).zip(parts));
        for ((socket, part), length) in sockets.iter().zip(buffers.input.chunks(BATCHED_READ_BYTES)).zip(lengths) {
            socket.add_received(&part[..length], part.len());
        }
    }

    fn send_batch(&self, buffers: &mut Buffers) {
        if buffers.batch.is_empty() {
            return;
        }

        let mut batch = std::mem::take(&mut buffers.batch);
        let sends =
            batch.iter_mut().map(|connection| connection.stream.begin_write(&connection.out[connection.sent..]));
        let results = buffers.ring.send(sends);

        for (mut connection, sent) in batch.drain(..).zip(results) {
            let batched = connection.stream.end_write(sent);
            let next = connection.send(self.front, batched).map(|is_sent| (Next::Wait, is_sent));
            self.proceed(connection, next, buffers);
        }
        buffers.batch = batch;
    }

    /// Closes a served connection, or returns it to its slot. `next` also tells whether all output was sent.
    fn proceed(&self, mut connection: Box<Connection>, next: io::Result<(Next, bool)>, buffers: &mut Buffers) {
        match next {
            Err(error) => self.fail(*connection, &error),
            Ok((Next::Member(opening), _)) => self.pass_to_member(*connection, opening),
            // A client that has sent everything may still read the responses.
            Ok((Next::Closed, is_sent)) if is_sent || !connection.is_closing => self.close(*connection, false),
            Ok((Next::Close, true)) => self.close(*connection, true),
            Ok((next, is_sent)) => {
                if is_sent {
                    buffers.reuse(std::mem::take(&mut connection.out));
                    if let Next::Continue = next {
                        connection.waker.wake_by_ref();
                    }
                }
                let slot = connection.entry.conn.id().0 as usize;
                self.connections.borrow_mut()[slot] = Some(connection);
            }
        }
    }

    /// Closes a connection after an error.
    fn fail(&self, connection: Connection, error: &io::Error) {
        tracing::debug!(%error, "connection ended");
        if error.kind() == io::ErrorKind::TimedOut {
            // Otherwise, the kernel would keep the unread data for minutes.
            connection.stream.reset_on_close();
        }
        self.close(connection, false);
    }

    /// Closes a connection. With `lingers`, the client first gets time to read the last response.
    fn close(&self, connection: Connection, mut lingers: bool) {
        let Connection { mut session, mut stream, entry, _counted, .. } = connection;
        let front = self.front;
        let process = &front.member.memory.process;
        if process.connection_bytes_max.get().is_some() && stream.queued_bytes() > CLOSING_BYTES_MAX {
            // Otherwise, the kernel would keep the unread data for minutes.
            stream.reset_on_close();
            lingers = false;
        }

        let is_freed = session.close().is_done();
        if is_freed && !lingers {
            return;
        }
        let closings = Rc::clone(&self.closings);
        glommio::spawn_local(async move {
            let (_counted, entry) = (_counted, entry);
            let closing = async {
                if !is_freed {
                    let _turn = closings.take(None).await;
                    executor::yield_now().await;
                    while session.close().is_more() {
                        executor::yield_now().await;
                    }
                }
                drop(session);
                entry.conn.release_memory();
                if lingers {
                    let _ = transfer::linger(&mut stream).await;
                }
            };
            survive(&front.member, closing).await;
        })
        .detach();
    }

    /// Starts the task for a stream of another member.
    fn pass_to_member(&self, connection: Connection, opening: Opening) {
        let Connection { stream, input, entry, _counted, .. } = connection;
        let serving = (self.serve_member)(Rc::clone(&entry.conn), stream, opening, input.unread().to_vec());
        let front = self.front;
        glommio::spawn_local(async move {
            let (_counted, _entry) = (_counted, entry);
            let serving = async {
                if let Err(error) = serving.await {
                    tracing::debug!(%error, "a stream of a member ended");
                }
            };
            survive(&front.member, serving).await;
        })
        .detach();
    }
}

/// Runs a task of a connection. A panic ends only the task, unless the node may be inconsistent.
async fn survive(member: &LocalMember, work: impl Future<Output = ()>) {
    if AssertUnwindSafe(work).catch_unwind().await.is_err() {
        has_panicked(member);
    }
}

fn has_panicked(member: &LocalMember) {
    if member.poison.is_set() {
        die("a panic has interrupted a change of this member's state, which can no longer be trusted");
    }
    tracing::error!("a panic has ended a connection");
}
