//! The memory limits of a proxy, which are those of a member without data.
//!
//! 1. Large requests share a limit, and so do responses that clients haven't read (`memory/bodies.rs`).
//! 2. Above [`MemorySize::threshold`], these buffers may not grow, further connections are rejected, and the largest connections
//!    are closed (`memory/eviction.rs`).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use glommio::timer::Timer;
use slab::Slab;

use crate::shell::host::memory::{self, SocketBuffers};
use crate::shell::host::notify::Notify;
use crate::shell::memory::bodies::Bodies;
use crate::shell::memory::budget::MemoryBudget;
use crate::shell::memory::eviction;
use crate::shell::memory::size::MemorySize;
use crate::shell::net::socket::SOCKET_BYTES;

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
    /// The limit for requests.
    pub bodies: Rc<Bodies>,
    /// The limit for responses.
    pub responses: Rc<Bodies>,
    connections: RefCell<Slab<Rc<ConnectionMemory>>>,
}

/// The memory of a client's connection.
#[derive(Default)]
pub struct ConnectionMemory {
    /// The size of the buffers and calls, without [`CONNECTION_BYTES`].
    pub bytes: Cell<usize>,
    evicted: Notify,
}

/// An entry of [`ProxyMemory::connections`], until this value is dropped.
struct Registration<'a>(&'a ProxyMemory, usize);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.connections.borrow_mut().remove(self.1);
    }
}

impl ProxyMemory {
    /// Creates the limits, and starts the task that measures the process.
    pub fn start(budget: &MemoryBudget) -> Rc<Self> {
        let (bodies, responses) = (Bodies::new(budget.ceilings.bodies), Bodies::new(budget.ceilings.answers));
        let memory = Rc::new(Self { bodies, responses, connections: RefCell::default() });
        glommio::spawn_local(Rc::clone(&memory).guard(budget.size)).detach();
        memory
    }

    /// Runs `serving`, which owns a new connection. It is dropped if there isn't enough memory for the connection.
    pub async fn serve(&self, serving: impl AsyncFnOnce(&ConnectionMemory)) {
        if self.bodies.is_closed.get() && self.connections.borrow().len() >= SHORT_OF_MEMORY_MAX {
            return;
        }

        let connection = Rc::<ConnectionMemory>::default();
        let _registration = Registration(self, self.connections.borrow_mut().insert(Rc::clone(&connection)));
        or(connection.evicted.wait(), serving(&connection)).await;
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
        self.responses.is_closed.set(is_short);
        match (self.bodies.is_closed.replace(is_short), is_short) {
            (false, true) => tracing::warn!(
                used_bytes,
                "memory is short; large requests, large responses and further connections are rejected"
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
            let (bodies, responses) = (Bodies::new(1), Bodies::new(1));
            let memory = Rc::new(ProxyMemory { bodies, responses, connections: RefCell::default() });
            let connect = |bytes| {
                let memory = Rc::clone(&memory);
                glommio::spawn_local(async move {
                    let serving = async |connection: &ConnectionMemory| {
                        connection.bytes.set(bytes);
                        pending::<()>().await;
                    };
                    memory.serve(serving).await;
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
