//! Memory limits: the quota of the key space and its NOSPACE alarm, writes in progress, and
//! the pools for requests and responses (`pool.rs`).
//!
//! 1. The quota is checked before a write is proposed, and only by the member that received the write. All members
//!    apply each proposed write, so different quotas never lead to different states. The possible growth by writes in
//!    progress counts, and writes that might exceed the quota are accepted one at a time. Each member therefore exceeds
//!    the quota by at most one write.
//! 2. The quota doesn't apply to deletions, refreshes and writes that don't enlarge the key space.
//! 3. The alarm ends automatically when the size falls below [`CLEAR_PERCENT`] of the quota. As in etcd, `alarm disarm`
//!    ends it at any size within the quota.
//! 4. A single write may exceed the limit for writes in progress, so that large requests are possible even if this limit is
//!    low. The response for a v2 directory, and the values that a v3 range copies to sort them, must fit into the limit for
//!    responses.
//!
//! These limits don't apply to changes of members, nor of users and roles until these take [`AUTH_FREE_BYTES`]. Such
//! changes are small, and operators may need them to resolve an overload.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use super::pool::Pool;
use super::reservation::Total;
use crate::config::Ceilings;
use crate::core::disk::log_manager::{Admission, WriteRejection};
use crate::core::node::Node;
use crate::shell::host::notify::Notify;
use crate::shell::memory::size::MemorySize;
use crate::shell::memory::warnings::MemoryWarnings;

/// The alarm ends below this percentage of the quota. The difference prevents that alternating writes and deletions at
/// the limit change the alarm with each request.
const CLEAR_PERCENT: u64 = 95;
/// If users and roles take more than this, the quota limits them, too.
pub const AUTH_FREE_BYTES: u64 = 16 << 20;

/// A change of the alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AlarmChange {
    Raised,
    Cleared,
}

/// The decisions of `guard.rs`, which measures the memory of the process.
pub struct ProcessMemory {
    pub size: Cell<MemorySize>,
    /// Whether the process has recently exceeded [`MemorySize::threshold`]. Shared with the thread for searches.
    pub is_short: Arc<AtomicBool>,
    /// The result of [`MemorySize::connection_bytes_max`] for the last measurement.
    pub connection_bytes_max: Cell<Option<u64>>,
    /// A measurement has exceeded [`MemorySize::threshold`].
    pub eviction_due: Notify,
    /// The time of the next measurement.
    pub(super) next_check: Cell<Option<Instant>>,
    /// Starts the next measurement.
    pub(super) check_wanted: Notify,
}

impl ProcessMemory {
    fn new(size: MemorySize) -> Self {
        Self {
            size: Cell::new(size),
            is_short: Arc::default(),
            connection_bytes_max: Cell::new(None),
            eviction_due: Notify::default(),
            next_check: Cell::new(None),
            check_wanted: Notify::default(),
        }
    }

    /// Starts the next measurement if it is due. A task that can run for long calls this function, because timers are late
    /// while the event loop and the processors are busy.
    #[inline]
    pub fn check_if_due(&self, now: Instant) {
        if self.next_check.get().is_some_and(|due| now >= due) {
            self.check_wanted.notify();
        }
    }

    /// Whether clients get no further memory.
    #[inline]
    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }
}

/// The memory limits of a member, and their current use.
pub struct MemoryLimits {
    ceilings: Ceilings,
    over_quota: Cell<bool>,
    /// The last argument of [`Self::note_disarm_count`].
    disarm_count: Cell<u64>,
    /// Whether `alarm disarm` was applied since the last update of the alarm.
    is_disarmed: Cell<bool>,
    pub process: ProcessMemory,
    pub warnings: MemoryWarnings,
    /// The pool for requests.
    pub bodies: Rc<Pool>,
    /// The pool for the buffers of responses.
    pub responses: Rc<Pool>,
    /// The pool for the events in mailboxes.
    pub events: Rc<Total>,
    /// The pool for watches, locks and observers.
    pub watches: Rc<Total>,
    /// One more than the number of the last proposal that might have exceeded the quota.
    might_not_fit: Cell<u64>,
    /// Connections with writes that wait for a decision: slot and generation. May contain closed connections and
    /// duplicates.
    waiting: RefCell<Vec<(u32, u32)>>,
}

impl MemoryLimits {
    /// Creates the limits without an active alarm.
    #[must_use]
    pub fn new(ceilings: Ceilings, size: MemorySize) -> Self {
        Self {
            bodies: Pool::new(ceilings.bodies),
            responses: Pool::new(ceilings.answers),
            ceilings,
            over_quota: Cell::new(false),
            disarm_count: Cell::new(0),
            is_disarmed: Cell::new(false),
            process: ProcessMemory::new(size),
            warnings: MemoryWarnings::default(),
            watches: Rc::default(),
            events: Rc::default(),
            might_not_fit: Cell::new(0),
            waiting: RefCell::new(Vec::new()),
        }
    }

    /// Records [`Alarms::disarm_count`](crate::core::state::alarms::Alarms::disarm_count) before [`Self::update_alarm`].
    pub fn note_disarm_count(&self, count: u64) {
        self.is_disarmed.set(self.disarm_count.replace(count) < count);
    }

    /// Updates the alarm after a turn, and logs its changes.
    pub fn update_alarm(&self, store_bytes: u64) {
        let quota = self.ceilings.quota;
        match self.update(store_bytes) {
            None => {}
            Some(AlarmChange::Raised) => tracing::warn!(
                store_bytes,
                quota,
                "alarm NOSPACE: the key space exceeds --quota-backend-bytes; writes that enlarge it are rejected until it is \
                 smaller than {CLEAR_PERCENT} % of the quota"
            ),
            Some(AlarmChange::Cleared) => {
                tracing::info!(store_bytes, quota, "alarm NOSPACE is over; writes are accepted again");
            }
        }
    }

    fn update(&self, store_bytes: u64) -> Option<AlarmChange> {
        let quota = self.ceilings.quota;
        if self.over_quota.get() {
            let clear = u64::try_from(u128::from(quota) * u128::from(CLEAR_PERCENT) / 100).unwrap_or(u64::MAX);
            if store_bytes < clear || self.is_disarmed.get() && store_bytes <= quota {
                self.over_quota.set(false);
                return Some(AlarmChange::Cleared);
            }
        } else if store_bytes > quota {
            self.over_quota.set(true);
            return Some(AlarmChange::Raised);
        }
        None
    }

    /// Checks a client's write against the quota and the memory limits. `cost` is the size of the write plus its
    /// possible growth of the state. `keeps_size` returns whether the write doesn't enlarge the state, and is only called
    /// if necessary.
    #[inline]
    #[must_use]
    pub fn admit(&self, node: &Node, cost: u64, keeps_size: impl Fn() -> bool) -> Admission {
        let under_way = node.write_bytes_outstanding();
        // The other members may accept writes of the same size at the same time.
        let members = node.members().len().max(1) as u64;
        let expected = members.saturating_mul(under_way + cost).saturating_add(node.quota_bytes());
        if (self.over_quota.get() || expected > self.ceilings.quota)
            && let Some(admission) = self.check_at_quota(node, keeps_size)
        {
            return admission;
        }

        let is_too_much = under_way > 0 && under_way + cost > self.ceilings.writes_pending;
        if is_too_much { Admission::Refused(WriteRejection::Overload) } else { Admission::Yes }
    }

    /// Checks a write that might exceed the quota. Returns `None` if the quota permits the write.
    #[cold]
    fn check_at_quota(&self, node: &Node, keeps_size: impl FnOnce() -> bool) -> Option<Admission> {
        if keeps_size() {
            return None;
        }
        if node.store().counts_removed() {
            return Some(Admission::Later);
        }
        if self.over_quota.get() {
            return Some(Admission::Refused(WriteRejection::OverQuota));
        }

        if !self.is_settled(node) {
            // Without a leader, the writes in progress don't complete.
            return Some(if node.expects_leader() {
                Admission::Later
            } else {
                Admission::Refused(WriteRejection::Overload)
            });
        }
        self.might_not_fit.set(node.proposals_settled().1 + 1);
        None
    }

    /// Whether the last write that might have exceeded the quota was applied or dropped.
    fn is_settled(&self, node: &Node) -> bool {
        let (settled, next) = node.proposals_settled();
        settled >= self.might_not_fit.get() || settled == next
    }

    /// Registers a connection whose write received [`Admission::Later`].
    pub fn wait(&self, slot: u32, generation: u32) {
        self.waiting.borrow_mut().push((slot, generation));
    }

    /// The connections whose writes can be checked again after a turn.
    pub fn take_waiting(&self, node: &Node) -> Vec<(u32, u32)> {
        let is_known = !node.store().counts_removed() && (self.is_settled(node) || !node.expects_leader());
        if self.waiting.borrow().is_empty() || !is_known {
            return Vec::new();
        }
        self.waiting.take()
    }

    /// Whether a response of `bytes` exceeds the limit for all responses together.
    #[must_use]
    pub const fn is_too_large(&self, bytes: u64) -> bool {
        bytes > self.ceilings.answers
    }

    /// Whether the NOSPACE alarm is active, because the key space exceeds its quota.
    pub const fn is_over_quota(&self) -> bool {
        self.over_quota.get()
    }

    pub const fn ceilings(&self) -> &Ceilings {
        &self.ceilings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn memory(quota: u64, large: u64) -> MemoryLimits {
        let ceilings = Ceilings { quota, writes_pending: 1, log: large, bodies: large, answers: large };
        MemoryLimits::new(ceilings, MemorySize::UNLIMITED)
    }

    #[test]
    fn the_alarm_is_cleared_below_a_lower_limit() {
        let memory = memory(1000, 1);
        assert_eq!(memory.update(1000), None);
        assert_eq!(memory.update(1001), Some(AlarmChange::Raised));
        for between in [2000, 1000, 951, 950] {
            assert_eq!(memory.update(between), None, "{between}");
            assert!(memory.is_over_quota());
        }
        assert_eq!(memory.update(949), Some(AlarmChange::Cleared));
        assert_eq!(memory.update(1000), None);
        assert!(!memory.is_over_quota());
    }

    #[test]
    fn disarming_clears_the_alarm_within_the_quota() {
        let memory = memory(1000, 1);
        let turn = |disarm_count, bytes| {
            memory.note_disarm_count(disarm_count);
            memory.update(bytes)
        };
        assert_eq!(turn(0, 1001), Some(AlarmChange::Raised));
        assert_eq!([turn(1, 1001), turn(1, 990), turn(2, 990)], [None, None, Some(AlarmChange::Cleared)]);
    }

    #[test]
    fn the_largest_quota_does_not_overflow() {
        let memory = memory(u64::MAX, 1);
        assert_eq!(memory.update(u64::MAX), None);
    }
}
