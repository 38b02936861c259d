//! Logs when the state approaches its quota or the capacity of the memory, and when it exceeds them.

use std::cell::Cell;

use crate::api::health::MEMORY_IS_FULL;
use crate::core::node::Node;
use crate::core::state::quota::CLEAR_PERCENT;

/// A member warns above this share of a limit, in percent.
const WARN_PERCENT: u64 = 80;
/// The warning is repeated only after the size was below this share, in percent.
const REARM_PERCENT: u64 = 70;
/// The longest part of a prefix in the log.
const PREFIX_BYTES_MAX: usize = 200;

/// The conditions that were last logged.
#[derive(Default)]
pub struct MemoryWarnings {
    is_near_capacity: Cell<bool>,
    is_full: Cell<bool>,
    is_near_quota: Cell<bool>,
    is_over_quota: Cell<bool>,
}

/// Updates `is_near`, and returns whether a warning is due.
fn has_approached(is_near: &Cell<bool>, used_bytes: u64, limit_bytes: u64) -> bool {
    let percent = if is_near.get() { REARM_PERCENT } else { WARN_PERCENT };
    !is_near.replace(used_bytes > limit_bytes / 100 * percent) && is_near.get()
}

/// Names the largest prefix of v3 keys.
fn prefix_advice(node: &Node) -> Option<String> {
    let prefix = node.mvcc().largest_prefix()?;
    let percent = node.mvcc().prefix_bytes(prefix) * 100 / node.quota_bytes().max(1);
    let shown = prefix[..prefix.len().min(PREFIX_BYTES_MAX)].escape_ascii();
    Some(format!(
        ". The largest prefix is {shown}, whose current keys and values take {percent} % of the key space: \
         --ringd-quota-prefix can limit it"
    ))
}

impl MemoryWarnings {
    /// Logs the changes of a turn.
    pub fn update(&self, node: &Node) {
        self.update_quota(node);
        self.update_memory(node);
    }

    fn update_quota(&self, node: &Node) {
        let (store_bytes, quota) = (node.quota_bytes(), node.quotas().state_bytes);
        if has_approached(&self.is_near_quota, store_bytes, quota) {
            tracing::warn!(
                store_bytes,
                quota,
                "the key space takes more than {WARN_PERCENT} % of --quota-backend-bytes: compact, delete keys, or raise the \
                 quota{}",
                prefix_advice(node).unwrap_or_default()
            );
        }

        match (self.is_over_quota.replace(node.is_over_quota()), node.is_over_quota()) {
            (false, true) => tracing::warn!(
                store_bytes,
                quota,
                "alarm NOSPACE: the key space exceeds --quota-backend-bytes; writes that enlarge it are rejected until it is \
                 smaller than {CLEAR_PERCENT} % of the quota"
            ),
            (true, false) => tracing::info!(store_bytes, quota, "alarm NOSPACE is over; writes are accepted again"),
            _ => {}
        }
    }

    fn update_memory(&self, node: &Node) {
        let (used_bytes, quota) = (node.fixed_memory().total(), node.memory_quota());
        let (capacity_bytes, quota_bytes) = (quota.offered(), quota.limit());

        if has_approached(&self.is_near_capacity, used_bytes, capacity_bytes) {
            let consequence = match quota.capacity().fixed < quota_bytes {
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
