//! Measures the memory of the process, and stops its growth before the kernel kills the process.
//!
//! Keys and short values can't move to disk, and the allocator needs more memory than their size. The measures depend on the
//! [`MemoryThresholds`](crate::shell::memory::thresholds::MemoryThresholds) that the process exceeds:
//!
//! 1. *Full*: writes that add data wait, because a snapshot usually frees memory within seconds, and are rejected later. Each
//!    member must apply all writes, so the other members are told to do the same. Deletions and snapshots must remain
//!    possible, so the memory that they would need counts as used.
//! 2. *Short*: large requests, large responses, searches and further client connections are rejected, and the log may grow
//!    only a little during a snapshot.
//! 3. *Evict*: the largest connections are closed (`memory/eviction.rs`).
//! 4. *Exhausted*: entries from the leader are dropped, and the leader sends them again later.
//!
//! The measurement includes the kernel's memory for sockets, which the kernel can't free either.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use glommio::timer::Timer;
use ringd_storage::ids::MemberId;
use ringd_storage::payload::FormatLevel;

use crate::core::log_manager::{Admission, WriteRejection};
use crate::shell::host::memory::SocketBuffers;
use crate::shell::host::readiness::Poller;
use crate::shell::host::{clock, memory, raw};
use crate::shell::member::driver::LocalMember;
use crate::shell::net::socket::SOCKET_BYTES;

/// The fastest growth of the process in bytes per second. The next measurement comes before a threshold can be reached.
const GROWTH_MAX: f64 = 2e9;
/// The shortest interval, unless connections could fill the memory in this time.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Writes are rejected if the memory stays full for this time.
const PATIENCE: Duration = Duration::from_secs(3);
/// Memory counts as short for at least this time, so that a process near the threshold logs few changes.
const SHORT_FOR: Duration = Duration::from_secs(2);
/// Interval between the reports to other members while the memory is full.
const REPORT_EVERY: Duration = Duration::from_millis(500);
/// The report of another member ends after this time, so that a stopped member blocks no writes.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);
/// Minimum time between two releases of free memory, each of which visits all pages of the allocator.
const RELEASE_EVERY: Duration = Duration::from_secs(1);

/// The state of the task.
struct Guard {
    member: Rc<LocalMember>,
    socket_buffers: SocketBuffers,
    /// Since when the memory of any member is full.
    full_since: Option<Instant>,
    /// The time of the last report, while the other members know that this member is full.
    reported_at: Option<Instant>,
    released_at: Option<Instant>,
    /// The last time at which memory was short.
    short_at: Option<Instant>,
}

/// Measures the process regularly, and limits its growth.
pub async fn run(member: Rc<LocalMember>) {
    let socket_buffers = SocketBuffers::find();
    let mut guard =
        Guard { member, socket_buffers, full_since: None, reported_at: None, released_at: None, short_at: None };
    loop {
        let pause = guard.check();
        guard.member.memory.process.next_check.set(Some(clock::monotonic() + pause));
        let timeout = async {
            Timer::new(pause).await;
        };
        or(timeout, guard.member.memory.process.check_wanted.wait()).await;
    }
}

impl Guard {
    /// Updates all measures. Returns the time until the next check.
    fn check(&mut self) -> Duration {
        let member = Rc::clone(&self.member);
        let thresholds = member.memory.process.thresholds;
        let (own, data_bytes, reserved_bytes, is_installing) = {
            let node = member.node.borrow();
            let reserved_bytes = node.mvcc().reserved_memory() + node.store().reserved_memory();
            (node.config().id, node.memory(), reserved_bytes, node.is_installing())
        };

        let full_bytes = thresholds.full.saturating_sub(reserved_bytes);
        // With little data, requests and responses take the memory, and rejecting writes wouldn't help.
        let limit_bytes =
            if data_bytes + reserved_bytes > member.values.memory_max { full_bytes } else { thresholds.exhausted };
        let sockets = Poller::here().map_or(0, |poller| poller.watched());
        let socket_bytes = (sockets * SOCKET_BYTES) as u64 + self.socket_buffers.bytes();
        let lowest_threshold = limit_bytes.min(thresholds.short).min(thresholds.evict);
        let used_bytes = self.measure(lowest_threshold.saturating_sub(socket_bytes)) + socket_bytes;
        self.limit_clients_and_entries(used_bytes);
        // The log must not take the memory that a snapshot in progress still needs.
        let is_short = member.memory.process.is_short() || used_bytes + reserved_bytes > thresholds.short;
        member.node.borrow_mut().set_memory_short(is_short);
        let is_full = used_bytes > limit_bytes;
        // A member that loads a snapshot from the leader has two states for a while, and applies no writes.
        self.report(is_full && !is_installing);
        self.limit_writes(is_full.then_some(own).or_else(|| member.peers.with_full_memory(REPORT_LIFETIME)));
        let time_for = |bytes: u64| Duration::from_secs_f64(bytes as f64 / GROWTH_MAX);
        let until_full = time_for(full_bytes.min(thresholds.short).saturating_sub(used_bytes));
        let until_eviction = time_for(thresholds.evict.saturating_sub(used_bytes).max(thresholds.connections));
        until_full.clamp(INTERVAL_MIN, INTERVAL_MAX).min(until_eviction)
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

    fn limit_clients_and_entries(&mut self, used_bytes: u64) {
        let (limits, process) = (&self.member.memory, &self.member.memory.process);
        if used_bytes > process.thresholds.short {
            self.short_at = Some(clock::monotonic());
        }

        let is_short = self.short_at.is_some_and(|at| at.elapsed() < SHORT_FOR);
        limits.bodies.is_closed.set(is_short);
        limits.responses.is_closed.set(is_short);
        match (process.is_short.swap(is_short, Ordering::Relaxed), is_short) {
            (false, true) => tracing::warn!(
                used_bytes,
                "memory is short; large requests, large responses and further connections are rejected"
            ),
            (true, false) => tracing::info!(used_bytes, "memory is no longer short"),
            _ => {}
        }

        process.headroom_bytes.set(process.thresholds.exhausted.saturating_sub(used_bytes));
        process.connection_bytes_max.set(process.thresholds.connection_bytes_max(used_bytes));
        if process.connection_bytes_max.get().is_some() {
            process.eviction_due.notify();
        }

        let is_exhausted = used_bytes > process.thresholds.exhausted;
        match (process.is_exhausted.replace(is_exhausted), is_exhausted) {
            (false, true) => tracing::warn!(
                used_bytes,
                "the memory is exhausted; this member accepts no entries from other members: provide more memory"
            ),
            (true, false) => self.member.retry_waiting(),
            _ => {}
        }
    }

    /// Tells the other members whether the memory of this member is full. Older versions don't know the report.
    fn report(&mut self, is_full: bool) {
        let is_due = self.reported_at.map_or(is_full, |at| !is_full || at.elapsed() >= REPORT_EVERY);
        if is_due && self.member.node.borrow().format_level() >= FormatLevel::LEVEL_4 {
            self.member.peers.report_memory(is_full);
            self.reported_at = is_full.then(clock::monotonic);
        }
    }

    /// `full_member` is a member whose memory is full.
    fn limit_writes(&mut self, full_member: Option<MemberId>) {
        self.full_since = full_member.map(|_| self.full_since.unwrap_or_else(clock::monotonic));
        let admission = match self.full_since {
            None => Admission::Yes,
            Some(since) if since.elapsed() < PATIENCE => Admission::Later,
            Some(_) => Admission::Refused(WriteRejection::Overload),
        };
        let before = self.member.memory.process.growth.replace(admission);
        if before == admission {
            return;
        }

        self.member.retry_waiting();
        if let (Admission::Refused(_), Some(member)) = (admission, full_member) {
            tracing::warn!(
                %member,
                "the memory is full; writes that add data are rejected: delete keys and compact their history, or \
                 provide more memory (--ringd-memory)"
            );
        } else if let Admission::Refused(_) = before {
            tracing::info!("there is free memory; writes are accepted again");
        }
    }
}
