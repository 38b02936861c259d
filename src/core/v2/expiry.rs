//! The deadlines of nodes with a TTL.
//!
//! A deadline is a date by the wall clock of the member that received the request. Clients see this date, but members don't
//! rely on it: each member measures the TTL by its own monotonic clock, starting when it applies the request. Only nodes that
//! were loaded from a snapshot expire at their date, because snapshots don't contain TTLs.
//!
//! Invariants:
//! 1. The queue contains all nodes with a deadline. It may also contain removed nodes for some time.
//! 2. The order number of a deadline is unique, so that a deadline identifies the same node on all members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringd_storage::ids::UnixNanos;

use super::image::{Image, NodeDeadline};
use crate::step::Step;

/// TTLs are extended by a thousandth. The clock rates of two machines differ by less, because the kernel adjusts each rate by
/// 500 ppm at most.
const CLOCK_RATE_DIVISOR: u32 = 1000;
/// The memory of a deadline in both trees. Deadlines arrive in ascending order, which leaves the nodes of the trees half empty.
const DEADLINE_BYTES: u64 = 168;

struct Timer {
    id: u32,
    /// The end of the TTL by [`ExpiryQueue::clock`].
    due: Duration,
}

/// All deadlines.
#[derive(Default)]
pub(super) struct ExpiryQueue {
    by_date: BTreeMap<NodeDeadline, Timer>,
    by_due_time: BTreeSet<(Duration, NodeDeadline)>,
    /// The length of the trees, which a `const fn` can't ask for.
    len: u64,
    /// The wall clock at the start of the process, plus the monotonic time since then, as of the last tick.
    clock: Duration,
    /// The maximum that one tick adds to `clock`.
    tick_max: Duration,
    /// The time in the log entry that is being applied, by the clock of the member that proposed the entry. The entry's
    /// deadlines minus this time are the TTLs.
    proposed_at: UnixNanos,
    next_seq: u64,
}

impl ExpiryQueue {
    /// Creates a deadline that follows all earlier ones with the same date. Doesn't add it to the queue.
    pub(super) fn deadline(&mut self, at: UnixNanos) -> NodeDeadline {
        let seq = self.next_seq;
        self.next_seq += 1;
        NodeDeadline { at, seq }
    }

    pub(super) const fn memory(&self) -> u64 {
        self.len * DEADLINE_BYTES
    }

    /// Sets the time in the log entry that is applied next.
    #[inline]
    pub(super) const fn begin_entry(&mut self, proposed_at: UnixNanos) {
        self.proposed_at = proposed_at;
    }

    /// Adds a node whose TTL comes from the current entry.
    pub(super) fn insert(&mut self, deadline: NodeDeadline, id: u32) {
        let ttl = Duration::from_nanos(deadline.at.nanos_since(self.proposed_at));
        self.insert_due(deadline, id, self.clock + ttl + ttl / CLOCK_RATE_DIVISOR);
    }

    /// Adds a node from a snapshot.
    pub(super) fn insert_loaded(&mut self, deadline: NodeDeadline, id: u32) {
        self.insert_due(deadline, id, Duration::from_nanos(deadline.at.get()));
    }

    fn insert_due(&mut self, deadline: NodeDeadline, id: u32, due: Duration) {
        let before = self.by_date.insert(deadline, Timer { id, due });
        assert!(before.is_none(), "expiry: order numbers are unique");
        self.by_due_time.insert((due, deadline));
        self.len += 1;
    }

    pub(super) fn remove(&mut self, deadline: NodeDeadline) {
        let before = self.by_date.remove(&deadline).expect("expiry: a node with a deadline is in the queue");
        self.by_due_time.remove(&(before.due, deadline));
        self.len -= 1;
    }

    /// Removes the deadline of a removed node, if there is one.
    #[inline]
    pub(super) fn forget(&mut self, image: &Image) {
        if let Some(deadline) = image.deadline()
            && let Some(timer) = self.by_date.remove(&deadline)
        {
            self.by_due_time.remove(&(timer.due, deadline));
            self.len -= 1;
        }
    }

    /// The earliest deadline and its node.
    pub(super) fn first(&self) -> Option<(NodeDeadline, u32)> {
        self.by_date.first_key_value().map(|(deadline, timer)| (*deadline, timer.id))
    }

    /// The node with this deadline.
    pub(super) fn get(&self, deadline: NodeDeadline) -> Option<u32> {
        self.by_date.get(&deadline).map(|timer| timer.id)
    }

    /// Advances the clock by the monotonic time since the last tick, but by `tick_max` at most.
    pub(super) fn tick(&mut self, passed: Duration, tick_max: Duration) {
        self.clock += passed.min(tick_max);
        self.tick_max = tick_max;
    }

    pub(super) const fn clock(&self) -> Duration {
        self.clock
    }

    pub(super) const fn set_clock(&mut self, clock: Duration) {
        self.clock = clock;
    }

    /// Whether a time has surely passed. Includes one tick, because `clock` may have been behind when the time was calculated.
    fn has_passed(&self, due: Duration) -> bool {
        due + self.tick_max <= self.clock
    }

    /// The deadlines whose TTL has passed.
    pub(super) fn due(&self) -> impl Iterator<Item = NodeDeadline> {
        self.by_due_time.iter().take_while(|(due, _)| self.has_passed(*due)).map(|(_, deadline)| *deadline)
    }

    /// The deadlines in the order of their dates, up to the first one whose TTL hasn't passed.
    pub(super) fn due_by_date(&self) -> impl Iterator<Item = NodeDeadline> {
        self.by_date.iter().take_while(|(_, timer)| self.has_passed(timer.due)).map(|(deadline, _)| *deadline)
    }

    /// Frees up to `count` deadlines of a discarded store.
    pub(super) fn free_step(&mut self, count: usize) -> Step {
        let step = Step::done_if(self.by_date.is_empty());
        for _ in 0..count.min(self.by_date.len()) {
            self.by_date.pop_first();
            self.by_due_time.pop_first();
            self.len -= 1;
        }
        step
    }

    pub(super) const fn next_seq(&self) -> u64 {
        self.next_seq
    }

    pub(super) fn set_next_seq(&mut self, seq: u64) {
        self.next_seq = seq;
    }

    #[cfg(test)]
    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeDeadline, u32)> {
        self.by_date.iter().map(|(deadline, timer)| (*deadline, timer.id))
    }
}
