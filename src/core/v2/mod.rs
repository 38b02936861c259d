//! The state machine of etcd's v2 API: a tree of directories and values with TTLs, an event history and watchers.
//!
//! | module | content |
//! |---|---|
//! | `ops` | the operations and their checks, and upper bounds for the size that a write adds |
//! | `tree`, `image` | nodes, and their representation in memory |
//! | `history`, `watch` | past events and watchers |
//! | `expiry`, `etcd` | deadlines of keys with a TTL |
//! | `auth` | users, roles and permissions |
//! | `placement`, `files_in_use` | values in snapshot files |
//! | `capture`, `load` | writing and reading snapshots |
//!
//! The store reads no clock, uses no randomness and does no I/O. Commands carry their time, and callers advance the clock for
//! TTLs.
//!
//! It may use `collections`, `history::notes`, and `v3` for values on disk.
//!
//! Invariants:
//! 1. Members with the same history limits that apply the same commands in the same order have equal stores: equal
//!    snapshots and equal responses, except for the order of unsorted listings.
//! 2. A successful change increases the index by one and adds one event to the history. A failed change only
//!    increases counters.
//! 3. Finding an existing node takes one hash lookup, regardless of the number of keys.
//! 4. No function calls itself recursively, and no growing table copies more than a few thousand entries at once.

#[doc(hidden)]
pub mod auth;
mod capture;
mod error;
mod etcd;
mod event;
mod expiry;
mod files_in_use;
mod history;
mod image;
mod load;
mod ops;
mod placement;
mod stats;
#[cfg(test)]
mod tests;
mod tree;
mod view;
mod watch;

use std::rc::Rc;
use std::time::Duration;

use ringd_storage::ids::{EtcdIndex, UnixNanos};

pub use error::{StoreError, StoreErrorCode};
pub(crate) use etcd::etcd_expiry_seq;
pub use event::{Action, Event, NodeView};
pub use image::PATH_BYTES_MAX;
pub use load::{LoadError, Loader};
pub use ops::growth_max;
pub use stats::{COUNTER_NAMES, COUNTERS, Counter, Stats};
pub use view::{Children, NodeId, NodeRef};
pub use watch::{FIRED_MAX, FIRED_PER_WATCHER, Fired, PathWatcherId};

use crate::history::notes::EntryNotes;
use expiry::ExpiryQueue;
use history::EventHistory;
use image::NodeDeadline;
use tree::{ROOT, Tree};
use watch::PathWatchers;

/// Number of events kept for watches, as in etcd.
pub const HISTORY_EVENTS_DEFAULT: usize = 1000;
/// Default limit for the size of the event history. etcd has no such limit. An event has up to two values, so the limit
/// doesn't reduce the default number of events if values are below 32 KiB.
pub const HISTORY_BYTES_DEFAULT: usize = 64 << 20;

/// Settings of a [`Store`].
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// Number of events kept for watches that start in the past, at least one.
    pub history_events_max: usize,
    /// Limit for the bytes of these events. The newest event is always kept. Events share memory with the tree, so they
    /// usually need less additional memory than this.
    pub history_bytes_max: usize,
    /// Seed of the path hash, which protects against crafted collisions. Responses don't depend on the seed, and members may
    /// use different ones.
    pub hash_seed: u64,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self { history_events_max: HISTORY_EVENTS_DEFAULT, history_bytes_max: HISTORY_BYTES_DEFAULT, hash_seed: 0 }
    }
}

/// The parameters of a watch.
#[derive(Clone, Copy, Debug)]
pub struct PathWatchRequest<'a> {
    /// A clean absolute path. The node doesn't have to exist.
    pub path: &'a [u8],
    /// Whether events below the path match, too.
    pub recursive: bool,
    /// Whether the watcher receives more than one event.
    pub stream: bool,
    /// The first index to report, or zero for the next event.
    pub wait_index: EtcdIndex,
}

/// The result of starting a watch.
pub enum WatchStart {
    /// A matching event from the history. The watch is complete, even if it is a stream: in etcd, a stream that starts in
    /// the past receives this event, and then stays open without further events (conformance case
    /// `watch/stream_from_index_then_live`).
    Now(Rc<Event>),
    /// The watcher waits for events, which arrive as [`Fired`] with this identifier.
    Parked(PathWatcherId),
}

/// Identifies a frozen state of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateId(u64);

/// The v2 key space of one member.
pub struct Store {
    index: EtcdIndex,
    tree: Tree,
    expiry: ExpiryQueue,
    history: EventHistory,
    watchers: PathWatchers,
    stats: Stats,
    cluster_version: String,
    capture: Option<StoreCapture>,
    /// Reused buffer for building images.
    scratch: Vec<u8>,
    pub(crate) notes: EntryNotes,
}

/// A snapshot that is being written.
struct StoreCapture {
    stage: StoreCaptureStage,
    /// Whether the snapshot contains only the changes since the previous one.
    is_layer: bool,
    /// The number of the tree's frozen state.
    state: u64,
    index: EtcdIndex,
    cluster_version: String,
    stats: Vec<u64>,
    expiry_seq: u64,
}

/// The part of a snapshot that is written next.
enum StoreCaptureStage {
    Store,
    History,
    /// All nodes. Contains the last written node, initially the root.
    Nodes(u32),
    /// For a layer: removed paths. Contains the number of the next chunk.
    Removed(usize),
    /// For a layer: changed nodes. Contains the next slot to check.
    Changed(u32),
}

impl Store {
    #[must_use]
    pub fn new(options: &StoreOptions) -> Self {
        Self {
            index: EtcdIndex::ZERO,
            tree: Tree::new(options.hash_seed),
            expiry: ExpiryQueue::default(),
            history: EventHistory::new(options.history_events_max, options.history_bytes_max),
            watchers: PathWatchers::new(options.hash_seed),
            stats: Stats::default(),
            cluster_version: String::new(),
            capture: None,
            scratch: Vec::new(),
            notes: EntryNotes::default(),
        }
    }

    /// The index of the last change, which responses contain as `X-Etcd-Index`.
    pub const fn index(&self) -> EtcdIndex {
        self.index
    }

    /// Number of nodes, including directories and excluding the root. Removed nodes count until they are cleared
    /// ([`Store::counts_removed`]).
    pub fn nodes(&self) -> usize {
        self.tree.len()
    }

    /// Size of all nodes: paths, values, indexes, deadlines and the overhead per node. An upper bound for both the memory of
    /// the nodes and their size in a snapshot. Excludes the history, which has its own limit, and the queue of deadlines.
    /// Members that have applied the same entries have the same size once all removed nodes are cleared
    /// ([`Store::counts_removed`]).
    pub const fn bytes(&self) -> u64 {
        self.tree.bytes()
    }

    /// Whether [`Store::bytes`] still includes removed nodes.
    pub fn counts_removed(&self) -> bool {
        self.tree.counts_removed()
    }

    /// Whether [`Store::clear_some`] has work to do.
    pub fn has_removed(&self) -> bool {
        self.tree.has_removed()
    }

    /// Frees the memory of removed nodes, for about half a millisecond. This has no effect on the results of operations. Call
    /// this method once per turn of the event loop, because it also resets the number of nodes that removals may free
    /// immediately.
    #[inline]
    pub fn clear_some(&mut self) {
        self.tree.clear_some(|image| self.expiry.forget(image));
    }

    /// Length of the value at `path`, or 0 if there is none.
    #[must_use]
    pub fn value_bytes(&self, path: &[u8]) -> usize {
        self.tree.find(path).map_or(0, |id| self.tree.image(id).value_len())
    }

    /// The cluster version, or an empty string before the members have agreed on one. Stored here as part of snapshots.
    pub fn cluster_version(&self) -> &str {
        &self.cluster_version
    }

    /// Sets the cluster version without changing the index. Callers use [`Store::bump`] in cases where etcd's index changes.
    pub fn set_cluster_version(&mut self, version: &str) {
        version.clone_into(&mut self.cluster_version);
    }

    /// The counters of `/v2/stats/store`, except `watchers` ([`Store::watcher_count`]).
    pub const fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Sets the clock that measures TTLs to the wall clock. [`Store::tick`] then advances the clock by monotonic time.
    pub fn start_clock(&mut self, wall: UnixNanos) {
        self.expiry.set_clock(Duration::from_nanos(wall.get()));
    }

    /// Advances the clock by the monotonic time since the last tick, but by `tick_max` at most.
    pub fn tick(&mut self, passed: Duration, tick_max: Duration) {
        self.expiry.tick(passed, tick_max);
    }

    /// The deadlines of up to `limit` nodes whose TTL has passed, for [`Store::expire_named`].
    #[must_use]
    pub fn due(&self, limit: usize) -> Vec<(UnixNanos, u64)> {
        let in_place = |deadline: &NodeDeadline| self.expiry.get(*deadline).is_some_and(|id| self.tree.is_in_place(id));
        self.expiry.due().take(limit).filter(in_place).map(|deadline| (deadline.at, deadline.seq)).collect()
    }

    /// The arguments for [`Store::expire`]: the wall-clock deadline up to which nodes may expire, and the number of these
    /// nodes. TTLs are measured by the monotonic clock, so an expired node may wait for one with an earlier deadline.
    #[must_use]
    pub fn due_by_date(&self, limit: usize) -> Option<(UnixNanos, u32)> {
        let due: Vec<NodeDeadline> = self.expiry.due_by_date().take(limit).collect();
        due.last().map(|last| (last.at, due.len() as u32))
    }

    /// The node at `path`. Updates the read counters.
    ///
    /// # Errors
    /// [`StoreErrorCode::KeyNotFound`] or [`StoreErrorCode::NotDirectory`].
    pub fn get(&self, path: &[u8]) -> Result<NodeRef<'_>, StoreError> {
        let found = self.lookup(path);
        self.stats.count(if found.is_ok() { Counter::GetsSuccess } else { Counter::GetsFail });
        found
    }

    /// The node at `path`, without updating the read counters.
    ///
    /// # Errors
    /// See [`Store::get`].
    pub fn lookup(&self, path: &[u8]) -> Result<NodeRef<'_>, StoreError> {
        self.find(path).map(|id| NodeRef::new(self.tree.now(), id))
    }

    /// Freezes the current state of the tree, so that it can be read in slices until [`Store::thaw`]. The state is discarded
    /// earlier if the nodes that changed since exceed `bytes_max`.
    pub fn freeze(&mut self, bytes_max: u64) -> StateId {
        StateId(self.tree.freeze(bytes_max))
    }

    /// The root in a frozen state, or `None` if the state was discarded.
    #[must_use]
    pub fn frozen(&self, state: StateId) -> Option<NodeRef<'_>> {
        Some(NodeRef::new(self.tree.frozen(state.0)?, ROOT))
    }

    /// Discards a frozen state.
    pub fn thaw(&mut self, state: StateId) {
        self.tree.thaw(state.0);
    }

    /// Starts a watch. Each [`Fired`] of the watcher contains `token`.
    ///
    /// # Errors
    /// [`StoreErrorCode::IndexCleared`] if `wait_index` is older than the history.
    pub fn watch(&mut self, request: &PathWatchRequest<'_>, token: u64) -> Result<WatchStart, StoreError> {
        let since = if request.wait_index == EtcdIndex::ZERO { self.index.next() } else { request.wait_index };
        match self.history.scan(request.path, request.recursive, since) {
            Ok(Some(event)) => Ok(WatchStart::Now(Rc::clone(event))),
            Ok(None) => {
                let PathWatchRequest { path, recursive, stream, .. } = *request;
                Ok(WatchStart::Parked(self.watchers.add(path, recursive, stream, since, token)))
            }
            Err(oldest) => {
                let cause = format!("the requested history has been cleared [{oldest}/{since}]");
                Err(self.error(StoreErrorCode::IndexCleared, cause.as_bytes()))
            }
        }
    }

    /// Removes a watcher. Has no effect if the watcher has already received its last event.
    pub fn unwatch(&mut self, watcher: PathWatcherId) {
        self.watchers.remove(watcher);
    }

    /// Sets the number of fired events that have not reached their watchers yet. The sum of these and newly fired
    /// events is limited by [`FIRED_MAX`], or by [`FIRED_PER_WATCHER`] for each watcher if that is more.
    pub fn set_owed(&mut self, events: usize) {
        self.watchers.set_undelivered(events);
    }

    /// Appends all events after `index` to `out`, including those that watchers don't receive, and then keeps only the newest
    /// event in the history. For replaying a log into a store whose history has no limits. Incremental snapshots are impossible
    /// afterwards, because removed paths are forgotten.
    ///
    /// # Panics
    /// A snapshot is being written.
    pub fn take_events(&mut self, index: EtcdIndex, out: &mut Vec<Rc<Event>>) {
        assert!(self.capture.is_none(), "store: a capture reads the history");
        self.history.take(index, out);
        self.tree.unsaved.forget_removed();
    }

    pub fn watcher_count(&self) -> usize {
        self.watchers.len()
    }

    fn find(&self, path: &[u8]) -> Result<u32, StoreError> {
        self.tree.find(path).ok_or_else(|| self.miss(path))
    }

    #[cold]
    fn miss(&self, path: &[u8]) -> StoreError {
        let miss = self.tree.miss(path);
        if self.tree.is_dir(miss.deepest) {
            self.error(StoreErrorCode::KeyNotFound, &path[..miss.missing_len])
        } else {
            self.error(StoreErrorCode::NotDirectory, &path[..miss.deepest_len])
        }
    }

    fn error(&self, code: StoreErrorCode, cause: &[u8]) -> StoreError {
        StoreError { code, cause: cause.to_vec(), index: self.index }
    }
}
