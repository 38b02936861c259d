//! Logs when the fixed memory approaches the capacity of this member, and when it exceeds the quota of the cluster.

use std::cell::Cell;

use crate::api::health::MEMORY_IS_FULL;
use crate::core::node::Node;

/// A member warns when the fixed memory exceeds this share of its capacity, in percent.
const WARN_PERCENT: u64 = 80;
/// The warning is repeated only after the fixed memory was below this share, in percent.
const REARM_PERCENT: u64 = 70;

/// The conditions that were last logged.
#[derive(Default)]
pub struct MemoryWarnings {
    is_near_capacity: Cell<bool>,
    is_full: Cell<bool>,
}

impl MemoryWarnings {
    /// Logs the changes of a turn.
    pub fn update(&self, node: &Node) {
        let (used_bytes, quota) = (node.fixed_memory().total(), node.memory_quota());
        let (capacity_bytes, quota_bytes) = (quota.capacity().fixed, quota.limit());

        let percent = if self.is_near_capacity.get() { REARM_PERCENT } else { WARN_PERCENT };
        let is_near_capacity = used_bytes > capacity_bytes / 100 * percent;
        if !self.is_near_capacity.replace(is_near_capacity) && is_near_capacity {
            let consequence = match capacity_bytes < quota_bytes {
                true => "other members have more memory, so this one ends when the keys don't fit",
                false => "writes that add data fail when the memory is full",
            };
            tracing::warn!(
                used_bytes,
                capacity_bytes,
                "the keys take more than {WARN_PERCENT} % of this member's capacity; {consequence}: delete keys and compact \
                 their history, or provide more memory (--ringd-memory)"
            );
        }

        match (self.is_full.replace(quota.is_full()), quota.is_full()) {
            (false, true) => tracing::warn!(used_bytes, quota_bytes, "alarm NOSPACE: {MEMORY_IS_FULL}"),
            (true, false) => tracing::info!(used_bytes, quota_bytes, "there is free memory; writes are accepted again"),
            _ => {}
        }
    }
}
