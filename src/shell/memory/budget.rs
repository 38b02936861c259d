//! Derives limits from the memory that ringd may use: `--ringd-memory`.
//!
//! The log, writes, requests and responses have limits of their own. On small machines, they are reduced to a share of the
//! memory, unless the user has set them.

use ringd_storage::dir::datadir::DataDir;
use ringd_storage::io::fallback;

use crate::config::Ceilings;
use crate::config::name::{FlagName, flag};
use crate::config::server::Config;
use crate::shell::host::memory;
use crate::shell::memory::size::MemorySize;

/// The assumed memory in a sandbox that hides it.
const UNKNOWN_BYTES: u64 = 8 << 30;
/// Lower bound for [`MemoryBudget::snapshot`]. Other limits can cause an earlier snapshot.
const SNAPSHOT_BYTES_MIN: u64 = 4 << 20;
/// Lower bound for [`MemoryBudget::watches`].
const WATCHES_BYTES_MIN: u64 = 32 << 20;
/// The limits of proxies without flags for them, which are the defaults of members. A proxy has no data, writes or log.
const PROXY_CEILINGS: Ceilings =
    Ceilings { quota: 0, writes_pending: 0, bodies: 256 << 20, log: 0, answers: 256 << 20 };

/// The limits that follow from `--ringd-memory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    /// Maximum size of the events that the v2 API keeps. Those events count as keys and values, and most of their values are in
    /// memory.
    pub history: u64,
    /// Size of the log after which a snapshot is due, because values can only leave the memory when a snapshot contains them.
    pub snapshot: u64,
    /// The limit for watches, locks, observers and streams: a quarter of the memory, or twice `--ringd-bodies-bytes` if that is set.
    pub watches: u64,
    pub size: MemorySize,
    pub ceilings: Ceilings,
}

impl MemoryBudget {
    /// The budget of a member. Also configures the allocator for the size of the memory.
    #[must_use]
    pub fn new(config: &Config, directory: &DataDir) -> Self {
        let budget = Self::of_process(Some(config), memory::available_beside([directory.wal(), directory.snap()]));
        if budget.size.is_small() {
            memory::return_free_memory();
        }

        let capacity = budget.size.capacity();
        tracing::info!(
            capacity_mib = capacity.fixed >> 20,
            "ringd may use {} MiB of memory, {} MiB of them for keys and values",
            budget.size.total() >> 20,
            capacity.values >> 20
        );
        budget
    }

    /// The memory of a member that has no directory for its files yet.
    #[must_use]
    pub fn size_of(config: &Config) -> MemorySize {
        MemorySize { setting: config.memory, available: memory::available().unwrap_or(UNKNOWN_BYTES) }
    }

    /// Like [`Self::new`], for a proxy. Only the v2 proxy has the flags of a member.
    #[must_use]
    pub fn of_proxy(config: Option<&Config>) -> Self {
        Self::of_process(config, memory::available())
    }

    fn of_process(config: Option<&Config>, available: Option<u64>) -> Self {
        let setting = config.and_then(|config| config.memory);
        match (setting, available) {
            (Some(_), _) => {}
            (None, Some(_)) => memory::warn_of_hidden_limits(),
            (None, None) => fallback::warn(
                "cannot determine the size of the memory",
                "sysinfo is forbidden, and /proc/meminfo is hidden",
                &format!("ringd assumes {} GiB. Set --ringd-memory", UNKNOWN_BYTES >> 30),
            ),
        }

        let size = MemorySize { setting, available: available.unwrap_or(UNKNOWN_BYTES) };
        let is_set = |name: FlagName| config.is_some_and(|config| config.given(name).is_some());
        let (ceilings, history) =
            config.map_or((PROXY_CEILINGS, 0), |config| (config.ceilings, config.history_bytes as u64));
        Self::of(size, &ceilings, history, is_set)
    }

    fn of(size: MemorySize, ceilings: &Ceilings, history: u64, is_set: impl Fn(FlagName) -> bool) -> Self {
        let total = size.total();
        let share = |name: FlagName, setting: u64, part: u64| {
            if is_set(name) { setting } else { setting.min((total / part).max(1)) }
        };
        let watches = if is_set(flag!("ringd-bodies-bytes")) { ceilings.bodies.saturating_mul(2) } else { total / 4 };
        Self {
            size,
            watches: watches.max(WATCHES_BYTES_MIN),
            history: share(flag!("ringd-history-bytes"), history, 8),
            snapshot: (total / 32).max(SNAPSHOT_BYTES_MIN),
            ceilings: Ceilings {
                quota: ceilings.quota,
                writes_pending: share(flag!("ringd-writes-pending-bytes"), ceilings.writes_pending, 16),
                bodies: share(flag!("ringd-bodies-bytes"), ceilings.bodies, 8),
                log: share(flag!("ringd-log-bytes"), ceilings.log, 64),
                answers: share(flag!("ringd-answers-bytes"), ceilings.answers, 8),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(available: u64) -> MemorySize {
        MemorySize { setting: None, available }
    }

    #[test]
    fn limits_fit_the_memory_unless_the_user_has_set_them() {
        let ceilings =
            Ceilings { quota: 2 << 30, writes_pending: 64 << 20, log: 16 << 20, bodies: 256 << 20, answers: 256 << 20 };
        assert_eq!(MemoryBudget::of(size(64 << 30), &ceilings, 64 << 20, |_| false).ceilings, ceilings);
        let small = MemoryBudget::of(size(1 << 30), &ceilings, 64 << 20, |name| name.as_str() == "ringd-answers-bytes");
        assert_eq!(MemoryBudget::of(size(64 << 20), &ceilings, 64 << 20, |_| false).history, 8 << 20);
        assert_eq!(MemoryBudget::of(size(64 << 30), &ceilings, 0, |_| false).watches, 16 << 30);
        assert_eq!(MemoryBudget::of(size(64 << 30), &ceilings, 0, |_| true).watches, 512 << 20);
        let expected = Ceilings { writes_pending: 64 << 20, log: 16 << 20, bodies: 128 << 20, ..ceilings };
        assert_eq!((small.ceilings, small.snapshot, small.history), (expected, 32 << 20, 64 << 20));
        assert_eq!(MemoryBudget::of(size(64 << 20), &ceilings, 64 << 20, |_| false).ceilings.log, 1 << 20);
    }
}
