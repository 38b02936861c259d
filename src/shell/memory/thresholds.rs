//! The sizes of the process at which it protects itself.

/// Keys and values may use `1 / VALUES_PART` of `--ringd-memory`.
pub const VALUES_PART: u64 = 4;

/// Amounts of [`used`](crate::shell::host::memory::used) memory in bytes at which a member protects itself (`memory/guard.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryThresholds {
    /// The data may not grow any further.
    pub full: u64,
    /// Clients get no further memory.
    pub short: u64,
    /// The largest connections are closed.
    pub evict: u64,
    /// The kernel is about to kill the process.
    pub exhausted: u64,
    /// All connections of clients are closed.
    pub evict_all: u64,
    /// Not a threshold, but the highest result of [`Self::connection_bytes_max`].
    pub connections: u64,
}

impl MemoryThresholds {
    /// The memory that all connections may keep if the process uses `used_bytes`. `None` below [`Self::evict`].
    ///
    /// The sizes of connections are estimates, so the result falls to zero while the process continues to grow.
    #[must_use]
    pub fn connection_bytes_max(&self, used_bytes: u64) -> Option<u64> {
        (used_bytes > self.evict).then(|| self.connections.min(self.evict_all.saturating_sub(used_bytes) / 3))
    }
}

#[cfg(test)]
impl MemoryThresholds {
    pub const NONE: Self = Self {
        full: u64::MAX,
        short: u64::MAX,
        evict: u64::MAX,
        exhausted: u64::MAX,
        evict_all: u64::MAX,
        connections: u64::MAX,
    };
}

#[test]
fn connections_may_keep_less_while_the_process_grows() {
    let thresholds =
        MemoryThresholds { full: 800, short: 860, evict: 880, exhausted: 920, evict_all: 940, connections: 15 };
    let limits = [880, 883, 910, 940, 990].map(|used| thresholds.connection_bytes_max(used));
    assert_eq!(limits, [None, Some(15), Some(10), Some(0), Some(0)]);
}
