//! The disk space of the last seconds.
//!
//! One measurement can find too little: a file system frees the blocks of a deleted file some seconds later, and other threads write
//! and close files while they are listed. So a shortage only counts when it has lasted.

use std::collections::VecDeque;
use std::time::Duration;

use ringd_storage::ids::UnixNanos;

use crate::disk::ledger::{FileKind, Ledger, Place};

/// How long a deletion may take to free its space. ext4 commits its journal at this interval. Writes can wait as long.
const DELETION_TIME: Duration = Duration::from_secs(5);
/// How long a measured capacity counts.
const CAPACITY_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct RecentSpace {
    /// The capacities that no later one has reached, oldest first.
    capacities: VecDeque<(UnixNanos, u64)>,
    /// The last time at which a deletion was in progress.
    deleted_at: UnixNanos,
    /// Since when a segment doesn't fit.
    short_since: Option<UnixNanos>,
}

/// Whether `at` is less than `time` ago. Not if there is no clock, or if it was set back.
pub(super) fn is_within(time: Duration, at: UnixNanos, now: UnixNanos) -> bool {
    UnixNanos::ZERO < at && at <= now && Duration::from_nanos(now.nanos_since(at)) < time
}

impl RecentSpace {
    /// Records that the ledger `new` follows `old`.
    pub(super) fn measured(&mut self, old: &Ledger, new: &Ledger, now: UnixNanos) {
        let capacity = new.disk(Place::Snapshots).capacity();
        self.capacities.retain(|(at, earlier)| *earlier > capacity && is_within(CAPACITY_TIME, *at, now));
        self.capacities.push_back((now, capacity));

        let has_shrunk = |kind| new.bytes(kind) < old.bytes(kind);
        if new.bytes(FileKind::Deleting) > 0 || FileKind::ALL.into_iter().any(has_shrunk) {
            self.deleted_at = now;
        }
    }

    /// The largest recent capacity for snapshots.
    pub(super) fn capacity(&self) -> u64 {
        self.capacities.front().map_or(0, |(_, capacity)| *capacity)
    }

    /// Records whether the last segment didn't fit.
    pub(super) fn set_short(&mut self, is_short: bool, now: UnixNanos) {
        self.short_since = is_short.then(|| self.short_since.unwrap_or(now));
    }

    /// Whether the shortage is new, and a deletion may still end it.
    pub(super) fn may_free_space(&self, now: UnixNanos) -> bool {
        self.short_since.is_some_and(|since| is_within(DELETION_TIME, since, now))
            && is_within(DELETION_TIME, self.deleted_at, now)
    }
}
