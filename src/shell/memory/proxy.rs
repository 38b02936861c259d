//! The memory limits of a proxy, which are those of a member without data.
//!
//! 1. Incomplete requests wait for their [`Pool`], as in a member. The gRPC proxy has two more pools for memory that can't wait
//!    (`proxy_account.rs`).
//! 2. Above [`MemorySize::threshold`], the pools count as full, further connections are rejected, and the largest connections
//!    are closed (`eviction.rs`).

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_lite::future::or;
use glommio::timer::Timer;
use slab::Slab;

use crate::shell::host::memory::{self, SocketBuffers};
use crate::shell::host::notify::Notify;
use crate::shell::memory::budget::MemoryBudget;
use crate::shell::memory::eviction;
use crate::shell::memory::pool::{Pool, Share};
use crate::shell::memory::requests::{DECOMPRESSIONS_MAX, RequestAccount};
use crate::shell::memory::size::MemorySize;
use crate::shell::net::socket::SOCKET_BYTES;
use crate::shell::net::turns::{ClientNetwork, Turns};

/// Number of connections that are accepted even while memory is short.
const SHORT_OF_MEMORY_MAX: usize = 64;
/// The size of a connection that reports none, because its buffers are small.
const CONNECTION_BYTES: usize = 16 << 10;
/// The fastest growth of the process in bytes per second. The next measurement comes before a threshold can be reached.
const GROWTH_MAX: f64 = 2e9;
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The memory limits of a proxy.
pub struct ProxyMemory {
    /// Requests that are being received. The v2 proxy also counts those that it forwards.
    bodies: Rc<Pool>,
    /// The complete requests, watches and renewals of the gRPC proxy.
    pub calls: Rc<Pool>,
    pub responses: Rc<Pool>,
    pub decompressions: Turns,
    /// The largest message that a client may send.
    message_bytes_max: usize,
    connections: RefCell<Slab<Rc<ConnectionMemory>>>,
}

/// The memory of a client's connection.
pub struct ConnectionMemory {
    /// The size of the buffers and calls, without [`CONNECTION_BYTES`].
    pub bytes: Cell<usize>,
    pub requests: Rc<RequestAccount>,
    pub whose: ClientNetwork,
    /// The task of the connection.
    waker: Waker,
    evicted: Notify,
}

impl ConnectionMemory {
    /// Waits until it is the connection's turn to receive data.
    pub async fn turn(&self) {
        poll_fn(|_| if self.requests.may_receive() { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Whether the incomplete requests must be rejected, because they make no progress while others wait for their memory.
    pub fn is_stalled(&self) -> bool {
        self.requests.share.is_stalled() && self.requests.share.bytes() > 0
    }
}

/// An entry of [`ProxyMemory::connections`], until this value is dropped.
struct Registration<'a>(&'a ProxyMemory, usize);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.connections.borrow_mut().remove(self.1).requests.share.close();
    }
}

impl ProxyMemory {
    /// Creates the limits, and starts the tasks that measure the process and the progress of requests.
    pub fn start(budget: &MemoryBudget, message_bytes_max: usize) -> Rc<Self> {
        let memory = Self::new(budget.ceilings.bodies, budget.ceilings.answers, message_bytes_max);
        glommio::spawn_local(Rc::clone(&memory).guard(budget.size)).detach();
        glommio::spawn_local(Rc::clone(&memory).find_stalled()).detach();
        memory
    }

    pub fn new(requests_bytes: u64, responses_bytes: u64, message_bytes_max: usize) -> Rc<Self> {
        let [bodies, calls, responses] = [requests_bytes, requests_bytes, responses_bytes].map(Pool::new);
        let decompressions = Turns::new(DECOMPRESSIONS_MAX);
        Rc::new(Self { bodies, calls, responses, decompressions, message_bytes_max, connections: RefCell::default() })
    }

    /// Runs `serving`, which owns a new connection. It is dropped if there isn't enough memory for the connection.
    pub async fn serve(&self, whose: ClientNetwork, serving: impl AsyncFnOnce(&ConnectionMemory)) {
        if self.bodies.is_closed.get() && self.connections.borrow().len() >= SHORT_OF_MEMORY_MAX {
            return;
        }

        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let requests = RequestAccount::new(Share::new(&self.bodies, whose, waker.clone()), self.message_bytes_max);
        let connection =
            Rc::new(ConnectionMemory { bytes: Cell::new(0), requests, whose, waker, evicted: Notify::default() });
        let _registration = Registration(self, self.connections.borrow_mut().insert(Rc::clone(&connection)));

        let mut serving = pin!(or(connection.evicted.wait(), serving(&connection)));
        poll_fn(|context| {
            let polled = serving.as_mut().poll(context);
            // Whatever the connection waits for now, the next one gets the memory and the turn that this one no longer needs.
            connection.requests.share.settle(true);
            polled
        })
        .await;
    }

    /// Wakes the connections that are stalled.
    async fn find_stalled(self: Rc<Self>) {
        for second in (0..=u32::MAX).cycle() {
            Timer::new(Duration::from_secs(1)).await;
            // The pool also gets room when the process is no longer short of memory.
            self.bodies.pass_turn();
            if self.bodies.has_waiters() {
                let connections = self.connections.borrow();
                let stalled = connections.iter().filter(|(_, connection)| connection.requests.share.tick(second));
                stalled.for_each(|(_, connection)| connection.waker.wake_by_ref());
            }
        }
    }

    async fn guard(self: Rc<Self>, size: MemorySize) {
        let socket_buffers = SocketBuffers::find();
        let threshold = size.threshold();
        loop {
            let socket_bytes = (self.connections.borrow().len() * SOCKET_BYTES) as u64 + socket_buffers.bytes();
            let process_bytes = memory::used_above(threshold.saturating_sub(socket_bytes)).or_else(memory::used);
            let used_bytes = process_bytes.unwrap_or(0) + socket_bytes;

            self.set_short(used_bytes > threshold, used_bytes);
            if let Some(bytes_max) = size.connection_bytes_max(used_bytes) {
                self.evict(bytes_max).await;
            }

            let pause = Duration::from_secs_f64(threshold.saturating_sub(used_bytes) as f64 / GROWTH_MAX);
            Timer::new(pause.clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
        }
    }

    fn set_short(&self, is_short: bool, used_bytes: u64) {
        self.calls.is_closed.set(is_short);
        self.responses.is_closed.set(is_short);
        match (self.bodies.is_closed.replace(is_short), is_short) {
            (false, true) => tracing::warn!(
                used_bytes,
                "memory is short; large requests wait, and large responses and further connections are rejected"
            ),
            (true, false) => tracing::info!(used_bytes, "memory is no longer short"),
            _ => {}
        }
    }

    /// Closes the largest connections until the others take at most `bytes_max`.
    async fn evict(&self, bytes_max: u64) {
        let all: Vec<_> = self.connections.borrow().iter().map(|(_, connection)| Rc::clone(connection)).collect();
        let memory_of = |index: usize| Some(CONNECTION_BYTES + all[index].bytes.get());
        let closed = eviction::evict(all.len(), bytes_max, memory_of, |index| all[index].evicted.notify()).await;
        if closed > 0 {
            tracing::warn!(closed, "closed the largest connections for lack of memory: provide more memory");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_lite::future::yield_now;

    use super::*;

    #[test]
    fn a_lack_of_memory_closes_the_largest_connection_and_rejects_further_ones() {
        glommio::LocalExecutor::default().run(async {
            let memory = ProxyMemory::new(1, 1, 1);
            let connect = |bytes| {
                let memory = Rc::clone(&memory);
                glommio::spawn_local(async move {
                    let serving = async |connection: &ConnectionMemory| {
                        connection.bytes.set(bytes);
                        pending::<()>().await;
                    };
                    memory.serve(ClientNetwork::default(), serving).await;
                })
            };
            let _small: Vec<_> = (0..SHORT_OF_MEMORY_MAX).map(|_| connect(0)).collect();
            let large = connect(100 << 20);
            while memory.connections.borrow().len() <= SHORT_OF_MEMORY_MAX {
                yield_now().await;
            }

            memory.evict(10 << 20).await;
            large.await;
            memory.set_short(true, 0);
            connect(0).await;
            assert_eq!(memory.connections.borrow().len(), SHORT_OF_MEMORY_MAX);
        });
    }
}
