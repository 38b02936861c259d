//! Metrics of the server. [`Metrics`] has the counters that change while the server runs, and `metrics/table.rs` lists
//! everything that a member exports at `/metrics`.
//!
//! Counting needs no locks, atomics or reads of the clock, and in most cases only adds to a `Cell`. Metrics with etcd's
//! names have etcd's meaning. ringd's own names start with `ringd_`.

mod calls;
mod cells;
mod clients;
mod compat;
mod health;
mod hot;
mod page;
mod peers;
mod proxy;
pub(crate) mod scrape;
pub(crate) mod table;

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;

pub use calls::{CallCounts, CallMetrics, CallName};
pub use cells::{Histogram, add, doubling, nanos};
pub use clients::ClientVersions;
pub use compat::{Scrape, render};
pub use health::HealthChecks;
pub use hot::{HotPrefix, HotPrefixes, SAMPLE_EVERY, SLOTS, merge as merge_hot};
pub use page::markdown;
pub use peers::{Latency, PeerMetrics};
pub use proxy::{DropReason, ProxyMetrics, render_process};
pub use scrape::{MvccCounts, ProcessStats, Replacement, StoreCounts};

/// The `Content-Type` of `/metrics`.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A piece of work during which no other task of the executor runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum LoopStep {
    /// A turn of the node: proposes, appends and applies entries.
    Turn = 0,
    /// Passes results and events to their connections.
    Settle = 1,
    /// Reads requests from the input of one connection, and answers plain reads (v2 GETs without `quorum=true`).
    Request = 2,
    /// Copies a part of the state for a snapshot.
    Capture = 3,
    /// Passes further events of a turn to watchers. The first ones are part of `Settle`.
    FanOut = 4,
    /// Installs a part of a snapshot from the leader.
    Install = 5,
}

/// Label values of [`LoopStep`].
pub const STEP_NAMES: [&str; 6] = ["turn", "settle", "request", "capture", "fan_out", "install"];

/// The kinds of v2 requests for keys that etcd counts separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum RequestKind {
    Get = 0,
    Head = 1,
    /// A GET with `quorum=true`.
    QuorumGet = 2,
    Put = 3,
    Post = 4,
    Delete = 5,
}

/// Label values of [`RequestKind`].
pub const KIND_NAMES: [&str; 6] = ["GET", "HEAD", "QGET", "PUT", "POST", "DELETE"];

/// The results of a comparison of the members' states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum ComparisonKind {
    Equal = 0,
    Incomplete = 1,
    Minority = 2,
    NoMajority = 3,
}

/// Label values of [`ComparisonKind`].
const COMPARISON_NAMES: [&str; 4] = ["equal", "incomplete", "minority", "no_majority"];

/// etcd's buckets for disk durations: 1 ms to 8.192 s.
const DISK_BOUNDS: [u64; 14] = doubling(1_000_000);
/// etcd's buckets for HTTP durations: 0.5 ms to 2.048 s.
const HTTP_BOUNDS: [u64; 13] = doubling(500_000);
/// ringd's buckets for short durations: 10 µs to 0.65 s.
const FINE_BOUNDS: [u64; 17] = doubling(10_000);
/// Buckets for numbers of entries: 1 to 8192.
const BATCH_BOUNDS: [u64; 14] = doubling(1);
/// A long step counts as recent for one to two of these intervals.
const RECENT: Duration = Duration::from_secs(15);

/// The counters and histograms of a member. Durations are in nanoseconds.
#[derive(Debug)]
pub struct Metrics {
    /// Duration of each [`LoopStep`].
    pub loop_stall: Histogram,
    /// The longest duration by [`LoopStep`].
    longest: [Cell<u64>; STEP_NAMES.len()],
    /// The longest step of the current [`RECENT`] interval and of the previous one.
    recent: Cell<(u64, u64)>,
    /// Start of the current interval, as time since the start of the process.
    recent_since: Cell<Duration>,
    /// Number of entries that one turn appended.
    pub batch_entries: Histogram,
    /// Duration of a sync of the write-ahead log.
    pub sync: Histogram,
    /// The same duration in etcd's buckets.
    pub wal_fsync: Histogram,
    /// Time in which the entries of a turn are copied to the write-ahead log.
    pub wal_write: Histogram,
    /// Time from the start of a snapshot to its completion.
    pub snapshot: Histogram,
    /// Duration of the sync of a snapshot file.
    pub snapshot_sync: Histogram,
    /// When the last snapshot was saved, in nanoseconds since 1970, or zero if this process has saved none.
    pub snapshot_saved: Cell<u64>,
    /// Time from the start of the process until clients are served.
    pub ready_after: Cell<u64>,
    /// Duration of the recovery of the data directory.
    pub recovery: Cell<u64>,
    /// 1 while a path doesn't lead to the open directory.
    pub(crate) directory_displaced: Cell<u64>,
    /// Number of accepted connections, including those of other members.
    pub accepted: Cell<u64>,
    /// Connections that were rejected because there were too many.
    pub turned_away: Cell<u64>,
    /// Connections that were closed for lack of memory.
    pub evicted: Cell<u64>,
    /// Bytes received from clients.
    pub received_bytes: Cell<u64>,
    pub leader_changes: Cell<u64>,
    /// Learners that were promoted while this member was the leader.
    pub learner_promotions: Cell<u64>,
    /// Turns that took longer than etcd's limit for an apply.
    pub slow_applies: Cell<u64>,
    /// Proposals that timed out or couldn't be proposed.
    pub proposals_failed: Cell<u64>,
    /// Linearizable reads that no quorum confirmed in time. Simultaneous reads of a connection count once.
    pub reads_failed: Cell<u64>,
    /// Linearizable reads that waited long for a quorum. Simultaneous reads of a connection count once.
    pub slow_reads: Cell<u64>,
    /// Heartbeats that this member sent too late as the leader.
    pub late_heartbeats: Cell<u64>,
    /// Successful requests for `/health`.
    pub health_success: Cell<u64>,
    pub health_failures: Cell<u64>,
    pub health_checks: HealthChecks,
    pub watch_requests: Cell<u64>,
    /// Successful and failed recursive v2 reads.
    pub recursive_reads: (Cell<u64>, Cell<u64>),
    received: [Cell<u64>; KIND_NAMES.len()],
    served: [Histogram; KIND_NAMES.len()],
    /// The same durations in finer buckets, with `--metrics extensive`.
    served_fine: OnceCell<Box<[Histogram; KIND_NAMES.len()]>>,
    /// Number of failures by kind and HTTP status. There are only a few pairs.
    failed: RefCell<Vec<(RequestKind, u16, u64)>>,
    /// Plain reads that were answered in the current [`LoopStep`].
    gets_in_step: Cell<u64>,
    /// The other members in the order of their IDs.
    pub peers: RefCell<Vec<Rc<PeerMetrics>>>,
    /// Writes that were rejected because of the quota.
    pub refused_quota: Cell<u64>,
    /// Writes that were rejected because too many were in progress.
    pub refused_overload: Cell<u64>,
    /// Requests that were rejected because too many large bodies were being received.
    pub bodies_refused: Cell<u64>,
    /// Reads that were rejected because the response was too large, or too many large ones were waiting for their clients.
    pub answers_refused: Cell<u64>,
    /// The most requested prefixes of the v2 API.
    pub hot: HotPrefixes,
    /// The most requested prefixes of the v3 API. They are separate because each API has its own users and permissions.
    pub hot_v3: HotPrefixes,
    /// Calls of the v3 API.
    pub calls: CallMetrics,
    pub client_versions: ClientVersions,
    /// Append messages from the leader.
    pub appends_received: Cell<u64>,
    /// Append messages to followers.
    pub appends_sent: Cell<u64>,
    /// Comparisons of the members' states by [`ComparisonKind`].
    pub comparisons: [Cell<u64>; COMPARISON_NAMES.len()],
    /// How often the state of this member has differed from that of the majority.
    pub state_differences: Cell<u64>,
    /// How often this member has begun to hand the leadership over because it was slow.
    pub(crate) slow_handovers: Cell<u64>,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            loop_stall: Histogram::of_seconds(&FINE_BOUNDS),
            longest: Default::default(),
            recent: Cell::default(),
            recent_since: Cell::default(),
            batch_entries: Histogram::of_units(&BATCH_BOUNDS),
            sync: Histogram::of_seconds(&FINE_BOUNDS),
            wal_fsync: Histogram::of_seconds(&DISK_BOUNDS),
            wal_write: Histogram::of_seconds(&DISK_BOUNDS),
            snapshot: Histogram::of_seconds(&DISK_BOUNDS),
            snapshot_sync: Histogram::of_seconds(&DISK_BOUNDS),
            snapshot_saved: Cell::default(),
            ready_after: Cell::default(),
            recovery: Cell::default(),
            directory_displaced: Cell::default(),
            accepted: Cell::default(),
            turned_away: Cell::default(),
            evicted: Cell::default(),
            received_bytes: Cell::default(),
            leader_changes: Cell::default(),
            learner_promotions: Cell::default(),
            slow_applies: Cell::default(),
            proposals_failed: Cell::default(),
            reads_failed: Cell::default(),
            slow_reads: Cell::default(),
            late_heartbeats: Cell::default(),
            health_success: Cell::default(),
            health_failures: Cell::default(),
            health_checks: HealthChecks::default(),
            watch_requests: Cell::default(),
            recursive_reads: Default::default(),
            received: Default::default(),
            served_fine: OnceCell::new(),
            served: std::array::from_fn(|_| Histogram::of_seconds(&HTTP_BOUNDS)),
            failed: RefCell::default(),
            gets_in_step: Cell::default(),
            peers: RefCell::default(),
            refused_quota: Cell::default(),
            refused_overload: Cell::default(),
            bodies_refused: Cell::default(),
            answers_refused: Cell::default(),
            hot: HotPrefixes::default(),
            hot_v3: HotPrefixes::default(),
            calls: CallMetrics::default(),
            client_versions: ClientVersions::default(),
            appends_received: Cell::default(),
            appends_sent: Cell::default(),
            comparisons: Default::default(),
            state_differences: Cell::default(),
            slow_handovers: Cell::default(),
        }
    }
}

impl Metrics {
    /// Records the end of a step. Its duration is also that of the plain reads and the calls that it answered.
    #[inline]
    pub fn step(&self, step: LoopStep, took: Duration) {
        let took = nanos(took);
        self.loop_stall.observe(took);
        let longest = &self.longest[step as usize];
        if took > longest.get() {
            longest.set(took);
        }
        let (current, previous) = self.recent.get();
        if took > current {
            self.recent.set((took, previous));
        }
        self.calls.step_ended(took);
        let gets = self.gets_in_step.take();
        if gets > 0 {
            self.observe_served(RequestKind::Get, took, gets);
        }
    }

    /// Forgets steps that are no longer recent. Called once per heartbeat interval. `uptime` is the time since the start of the
    /// process.
    pub fn tick(&self, uptime: Duration) {
        if uptime.saturating_sub(self.recent_since.get()) >= RECENT {
            self.recent_since.set(uptime);
            let (current, _) = self.recent.get();
            self.recent.set((0, current));
        }
    }

    /// The longest step of the last 15 to 30 seconds, in nanoseconds.
    pub fn recent_stall(&self) -> u64 {
        let (current, previous) = self.recent.get();
        current.max(previous)
    }

    /// The longest step of a kind since the start of the process, in nanoseconds.
    #[must_use]
    pub fn longest(&self, step: LoopStep) -> u64 {
        self.longest[step as usize].get()
    }

    /// Counts a valid v2 request for keys.
    #[inline]
    pub fn received(&self, kind: RequestKind) {
        add(&self.received[kind as usize], 1);
    }

    /// Counts a write that was rejected before it was proposed.
    pub fn write_rejected(&self, over_quota: bool, overload: bool) {
        add(&self.refused_quota, u64::from(over_quota));
        add(&self.refused_overload, u64::from(overload));
    }

    /// Counts a plain read that was answered in the current step. [`Metrics::step`] records its duration.
    #[inline]
    pub fn get_served(&self) {
        add(&self.gets_in_step, 1);
    }

    /// Records a successful v2 request for keys.
    #[inline]
    pub fn served(&self, kind: RequestKind, took: Duration) {
        self.observe_served(kind, nanos(took), 1);
    }

    #[inline]
    fn observe_served(&self, kind: RequestKind, took: u64, times: u64) {
        self.served[kind as usize].observe_many(took, times);
        if let Some(fine) = self.served_fine.get() {
            fine[kind as usize].observe_many(took, times);
        }
    }

    /// Enables the additional histograms of `--metrics extensive`.
    pub fn extend(&self) {
        self.served_fine.get_or_init(|| Box::new(std::array::from_fn(|_| Histogram::of_seconds(&FINE_BOUNDS))));
    }

    fn is_extensive(&self) -> bool {
        self.served_fine.get().is_some()
    }

    /// Counts a valid v2 request for keys that ended with an error.
    pub fn failed(&self, kind: RequestKind, status: u16) {
        let mut failed = self.failed.borrow_mut();
        match failed.iter_mut().find(|(known, code, _)| (*known, *code) == (kind, status)) {
            Some((_, _, count)) => *count += 1,
            None => failed.push((kind, status, 1)),
        }
    }
}

#[cfg(test)]
mod tests;
