//! Log messages about writes that the quota of a prefix rejects. A full prefix raises no alarm, so only its clients would notice.

use crate::core::node::Node;
use crate::history::audit::quoted;
use crate::shell::host::throttle::{Omitted, Throttle};

/// Each prefix gets one line in this time.
const PERIOD_SECONDS: u32 = 60;

pub struct FullPrefixes(Throttle);

impl Default for FullPrefixes {
    fn default() -> Self {
        Self(Throttle::new(1, PERIOD_SECONDS))
    }
}

impl FullPrefixes {
    /// Logs an [`Obstacle::PrefixFull`](crate::core::node::admission::Obstacle::PrefixFull).
    #[cold]
    pub(super) fn log(&self, node: &Node, position: usize) {
        let quota = &node.quotas().prefixes[position];
        let used_bytes = node.mvcc().prefix_bytes(quota.prefix.as_bytes());
        let line = format!("the prefix {} uses {used_bytes} of {} bytes", quoted(&quota.prefix), quota.bytes);

        if let Some(line) = self.0.pass(None, &quota.prefix, line) {
            tracing::warn!("rejected a write, because {line}: delete keys there, or raise --ringd-quota-prefix");
        }
    }

    /// See [`Throttle::tick`].
    pub fn tick(&self, is_last: bool) {
        if let Some(Omitted { count, last }) = self.0.tick(is_last) {
            tracing::warn!("rejected {count} further writes for the quota of a prefix; the last one because {last}");
        }
    }
}
