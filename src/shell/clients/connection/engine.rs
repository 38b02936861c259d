//! Serves all connections in one task.
//!
//! The state of a connection is a [`Connection`], whose functions never wait. When a socket has data or room, or when a
//! result has arrived, the connection is added to a list (`ready.rs`), and this task processes the list. Tasks of their
//! own exist only for unusual work, such as password checks, closing connections, and streams between members.
//!
//! 1. Other tasks run after connections were served for [`ITERATION_MAX`]. The time is checked after every
//!    [`PER_CHECK`] connections. Queued watch events extend this time: see [`CATCH_UP_MAX`] and [`WatchShare`].
//! 2. While a socket doesn't accept all output, nothing is read from it, and no responses are created for it.
//! 3. A panic ends one connection. A panic that may have left the node in an inconsistent state ends the process.
//! 4. Connections without unprocessed data have no buffers.
//! 5. While connections are closed for lack of memory, none is served, because serving can take memory faster.
//! 6. Output that waits in [`Batches`] is sent before other tasks run.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_lite::FutureExt as _;

use super::batches::Batches;
use super::pre_start::EarlyInput;
use super::ready;
use super::state::{Buffers, Connection, Next};
use super::table::ConnectionHandle;
use super::watch_share::WatchShare;
use crate::metrics::{self, LoopStep};
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::transport::Opening;
use crate::shell::host::ending::die;
use crate::shell::host::ring::batch::SOCKETS_MAX;
use crate::shell::host::{clock, executor};
use crate::shell::member::driver::LocalMember;
use crate::shell::memory::eviction;
use crate::shell::net::listen::Audience;
use crate::shell::net::stream::Stream;
use crate::shell::net::transfer;
use crate::shell::net::turns::Turns;

/// How long connections are served before other tasks run.
const ITERATION_MAX: Duration = Duration::from_micros(500);
/// How long an iteration may last while a connection sends queued watch events. The writes of all connections cause
/// these events, so watchers would fall behind if their connection had the same share as each writer.
const CATCH_UP_MAX: Duration = Duration::from_millis(2);
/// Number of connections that are served between two checks of the time. Connections with much data count more.
const PER_CHECK: usize = 8;
/// For [`PER_CHECK`], output and buffered input of this size count like one more connection.
const BYTES_PER_CHECK: usize = 4 << 10;
/// While connections are evicted, a connection that ends with more data in its socket is reset.
const CLOSING_BYTES_MAX: usize = 4 << 10;

/// Serves a connection on which another member has opened a stream. The last argument is the rest of the input.
pub type ServeMember = Box<dyn Fn(Rc<ConnectionHandle>, Stream, Opening, Vec<u8>) -> Serving>;
pub type Serving = Pin<Box<dyn Future<Output = io::Result<()>>>>;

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
        let connection = Box::new(Connection::new(self.front, stream, audience, counted, early));
        let conn = Rc::clone(&connection.entry.conn);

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
        let (mut batches, mut share) = (Batches::default(), WatchShare::default());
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
                    self.send_batch(&mut buffers, &mut batches);
                    batches.receive(SOCKETS_MAX.min(count - served), &self.connections.borrow(), &mut buffers);
                }
                cost += ready::next().map_or(0, |slot| self.serve(slot, &mut buffers, &mut batches, &mut share));
                if cost >= PER_CHECK {
                    cost = 0;
                    if begun.elapsed() > ITERATION_MAX {
                        self.end_iteration(begun, &mut buffers, &mut batches).await;
                        if eviction_due.take() {
                            self.evict().await;
                        }
                        begun = self.begin_iteration();
                    }
                }
            }
            // The node processes the new requests before connections are served again.
            self.end_iteration(begun, &mut buffers, &mut batches).await;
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
    async fn end_iteration(&self, begun: Instant, buffers: &mut Buffers, batches: &mut Batches) {
        self.send_batch(buffers, batches);

        let now = clock::monotonic();
        self.front.member.metrics.step(LoopStep::Request, now - begun);
        self.front.member.memory.process.check_if_due(now);
        executor::yield_now().await;
    }

    /// Serves the connection in a slot. Returns the cost as described for [`PER_CHECK`].
    fn serve(&self, slot: u32, buffers: &mut Buffers, batches: &mut Batches, share: &mut WatchShare) -> usize {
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
                if matches!(next, Ok(Next::Wait)) && batches.takes(&connection.out) {
                    connection.begin_batched_send(buffers);
                    return (connection, None, length);
                }

                let next = next.and_then(|next| Ok((next, connection.send(self.front)?)));
                let has_events =
                    matches!(next, Ok((Next::Continue, true))) && !connection.session.calls.watching.ready.is_empty();
                if !has_events || !share.continues(length, added) && self.front.now.get().elapsed() > CATCH_UP_MAX {
                    return (connection, Some(next), length);
                }
            }
        }));
        let Ok((connection, next, length)) = served else {
            has_panicked(&self.front.member);
            return 1;
        };

        match next {
            Some(next) => self.proceed(connection, next, buffers),
            None => batches.add(connection),
        }
        1 + length / BYTES_PER_CHECK
    }

    fn send_batch(&self, buffers: &mut Buffers, batches: &mut Batches) {
        for (mut connection, sent) in batches.send() {
            match catch_unwind(AssertUnwindSafe(|| connection.end_batched_send(self.front, sent))) {
                Ok(result) => self.proceed(connection, result.map(|is_sent| (Next::Wait, is_sent)), buffers),
                Err(_) => has_panicked(&self.front.member),
            }
        }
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
