//! The last defence: measures the process, for the kernel's buffers of sockets and for mistakes in the accounting.
//!
//! Above [`MemorySize::threshold`], the largest connections are closed (`memory/eviction.rs`), and clients get no further memory.
//! The measurement never decides about the data, because it includes the history of the allocator.
//!
//! A second task reports the control group's limit and the memory of the clients to the node.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_lite::future::or;

use crate::shell::host::memory::SocketBuffers;
use crate::shell::host::readiness::Poller;
use crate::shell::host::{clock, interval, memory, raw};
use crate::shell::member::driver::LocalMember;
use crate::shell::memory::size::MemorySize;
use crate::shell::net::socket::SOCKET_BYTES;

/// The fastest growth of the process in bytes per second. The next measurement comes before the threshold can be reached.
const GROWTH_MAX: f64 = 2e9;
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Memory counts as short for at least this time, so that closed connections don't return at once.
const SHORT_FOR: Duration = Duration::from_secs(2);
/// Minimum time between two releases of free memory, each of which visits all pages of the allocator.
const RELEASE_EVERY: Duration = Duration::from_secs(1);
/// Time between two updates of the capacity.
const RESIZE_EVERY: Duration = Duration::from_secs(1);

/// The state of the task.
struct Guard {
    member: Rc<LocalMember>,
    socket_buffers: SocketBuffers,
    /// The size with which `socket_buffers` was found. Another control group may have the lowest limit after a change.
    size: MemorySize,
    released_at: Option<Instant>,
    /// The last time at which the process exceeded the threshold.
    short_at: Option<Instant>,
}

/// Measures the process regularly, and limits its growth.
pub async fn run(member: Rc<LocalMember>) {
    glommio::spawn_local(follow_capacity(Rc::clone(&member))).detach();

    let (socket_buffers, size) = (SocketBuffers::find(), member.memory.process.size.get());
    let mut guard = Guard { member, socket_buffers, size, released_at: None, short_at: None };
    loop {
        let pause = guard.check();
        guard.member.memory.process.next_check.set(Some(clock::monotonic() + pause));
        let timeout = async {
            interval::next(pause).await;
        };
        or(timeout, guard.member.memory.process.check_wanted.wait()).await;
    }
}

/// Keeps the capacity up to date, for the node and for the other members.
async fn follow_capacity(member: Rc<LocalMember>) {
    let (mut client_bytes, mut announced) = (0, member.node.borrow().memory_quota().offered());
    loop {
        interval::next(RESIZE_EVERY).await;
        follow_limit(&member).await;
        if std::mem::replace(&mut client_bytes, member.memory.client_bytes()) != client_bytes {
            member.change(|core| core.node.set_client_memory(client_bytes));
        }

        let node = member.node.borrow();
        if std::mem::replace(&mut announced, node.memory_quota().offered()) != announced {
            member.peers.all().iter().for_each(|peer| peer.announce_capacity(&node));
        }
    }
}

/// Passes a changed limit of the control group to the node.
async fn follow_limit(member: &LocalMember) {
    // This asks the file system of the data directory, which may hang.
    let (wal, snap) = (member.disk.segments(), member.disk.snapshots());
    let available = glommio::executor().spawn_blocking(move || memory::available_beside([&wal, &snap])).await;

    let before = member.memory.process.size.get();
    let size = MemorySize { available: available.unwrap_or(before.available), ..before };
    if size == before {
        return;
    }

    tracing::info!("the limit for memory has changed: ringd may use {} MiB", size.total() >> 20);
    member.memory.process.size.set(size);
    member.change(|core| {
        core.node.set_memory_capacity(size.capacity());
        core.files.set_memory_max(size.capacity().values);
    });
}

impl Guard {
    /// Measures the process, and starts an eviction if necessary. Returns the time until the next check.
    fn check(&mut self) -> Duration {
        let size = self.member.memory.process.size.get();
        if std::mem::replace(&mut self.size, size) != size {
            self.socket_buffers = SocketBuffers::find();
        }

        let sockets = Poller::here().map_or(0, |poller| poller.watched());
        let socket_bytes = (sockets * SOCKET_BYTES) as u64 + self.socket_buffers.bytes();
        let used_bytes = self.measure(size.threshold().saturating_sub(socket_bytes)) + socket_bytes;

        let (limits, process) = (&self.member.memory, &self.member.memory.process);
        process.connection_bytes_max.set(size.connection_bytes_max(used_bytes));
        if used_bytes > size.threshold() {
            self.short_at = Some(clock::monotonic());
            process.eviction_due.notify();
        }

        let is_short = self.short_at.is_some_and(|at| at.elapsed() < SHORT_FOR);
        limits.bodies.is_closed.set(is_short);
        limits.responses.is_closed.set(is_short);
        match (process.is_short.swap(is_short, Ordering::Relaxed), is_short) {
            (false, true) => tracing::warn!(
                used_bytes,
                "memory is short; large requests and large responses take turns, and further connections are rejected"
            ),
            (true, false) => tracing::info!(used_bytes, "memory is no longer short"),
            _ => {}
        }

        let room_bytes = size.threshold().saturating_sub(used_bytes).max(size.connection_bytes());
        Duration::from_secs_f64(room_bytes as f64 / GROWTH_MAX).min(INTERVAL_MAX)
    }

    /// The memory of the process. Above `limit_bytes`, free memory is released first.
    fn measure(&mut self, limit_bytes: u64) -> u64 {
        let used_bytes = memory::used().unwrap_or(0);
        if used_bytes <= limit_bytes || self.released_at.is_some_and(|at| at.elapsed() < RELEASE_EVERY) {
            return used_bytes;
        }
        self.released_at = Some(clock::monotonic());
        raw::release_free_memory();
        memory::used().unwrap_or(used_bytes)
    }
}
