//! Derives limits from the memory that ringd may use: `--ringd-memory`.
//!
//! The log, writes, requests and responses have limits of their own. On small machines, they are reduced to a share of the
//! memory, unless the user has set them.

use crate::config::{Ceilings, Config};
use crate::shell::host::memory;
use crate::shell::memory::thresholds::{MemoryThresholds, VALUES_PART};

/// The assumed memory on systems without `/proc`, where it can't be determined.
const UNKNOWN_BYTES: u64 = 8 << 30;
/// Up to this amount of memory, the process uses no huge pages. The allocator's partly used huge pages take about 50 MiB.
const SMALL_BYTES: u64 = 2 << 30;
/// Share of the memory for [`MemoryThresholds::full`], in percent. The rest is for writes in progress and for clients.
const FULL_PERCENT: u64 = 80;
/// Share of the memory for [`MemoryThresholds::short`], in percent.
const SHORT_PERCENT: u64 = 86;
/// Share of the memory for [`MemoryThresholds::evict`], in percent.
const EVICT_PERCENT: u64 = 88;
/// Share of the memory for [`MemoryThresholds::exhausted`], in percent.
const EXHAUSTED_PERCENT: u64 = 92;
/// Share of the memory for [`MemoryThresholds::evict_all`], in percent. The rest is for the kernel, the program's code, and the
/// growth until the next measurement.
const EVICT_ALL_PERCENT: u64 = 94;
/// Share of the memory for [`MemoryThresholds::connections`], in percent.
const CONNECTIONS_PERCENT: u64 = 2;
/// The thresholds for a smaller `--ringd-memory` are those for this size, because the process needs more than a very small
/// setting in normal operation.
const SETTING_BYTES_MIN: u64 = 250 << 20;
/// Lower bound for [`MemoryBudget::snapshot`]. Other limits can cause an earlier snapshot.
const SNAPSHOT_BYTES_MIN: u64 = 4 << 20;
/// The limits of proxies without flags for them, which are the defaults of members. A proxy has no data, writes or log.
const PROXY_CEILINGS: Ceilings =
    Ceilings { quota: 0, writes_pending: 0, bodies: 256 << 20, log: 0, answers: 256 << 20 };

/// The limits that follow from `--ringd-memory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    /// Maximum memory of the keys and values of both APIs. Beyond it, values are read from snapshot files.
    pub values: u64,
    /// Maximum size of the events that the v2 API keeps. Those events are a part of `values`, and most of their values are in
    /// memory.
    pub history: u64,
    /// Size of the log after which a snapshot is due, because values can only leave the memory when a snapshot contains them.
    pub snapshot: u64,
    pub process: MemoryThresholds,
    pub ceilings: Ceilings,
}

impl MemoryBudget {
    /// The budget of a member. Also disables huge pages for the process if the memory is small.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        let (total, budget) = Self::of_process(Some(config));
        if total > SMALL_BYTES {
            memory::reuse_free_memory();
        }
        tracing::info!(
            "ringd may use {} MiB of memory, {} MiB of them for keys and values",
            total >> 20,
            budget.values >> 20
        );
        budget
    }

    /// Like [`Self::new`], for a proxy. Only the v2 proxy has the flags of a member.
    #[must_use]
    pub fn of_proxy(config: Option<&Config>) -> Self {
        Self::of_process(config).1
    }

    /// Also returns the memory that the process may use.
    fn of_process(config: Option<&Config>) -> (u64, Self) {
        let available = memory::available().unwrap_or(UNKNOWN_BYTES);
        let setting = config.and_then(|config| config.memory);
        let total = setting.unwrap_or(available);
        if total <= SMALL_BYTES {
            memory::disable_huge_pages();
        }

        let is_set = |name: &str| config.is_some_and(|config| config.settings.iter().any(|given| given.name == name));
        let (ceilings, history) =
            config.map_or((PROXY_CEILINGS, 0), |config| (config.ceilings, config.history_bytes as u64));
        let mut budget = Self::of(total, &ceilings, history, is_set);
        if setting.is_some() {
            budget.process = thresholds_of_setting(total, available);
        }
        (total, budget)
    }

    fn of(total: u64, ceilings: &Ceilings, history: u64, is_set: impl Fn(&str) -> bool) -> Self {
        let share = |name: &str, setting: u64, part: u64| {
            if is_set(name) { setting } else { setting.min((total / part).max(1)) }
        };
        Self {
            process: thresholds(total),
            values: total / VALUES_PART,
            history: share("ringd-history-bytes", history, 8),
            snapshot: (total / 32).max(SNAPSHOT_BYTES_MIN),
            ceilings: Ceilings {
                quota: ceilings.quota,
                writes_pending: share("ringd-writes-pending-bytes", ceilings.writes_pending, 16),
                bodies: share("ringd-bodies-bytes", ceilings.bodies, 8),
                log: share("ringd-log-bytes", ceilings.log, 64),
                answers: share("ringd-answers-bytes", ceilings.answers, 8),
            },
        }
    }
}

/// The thresholds if the user has given a size. The measures that disturb all clients or other members begin only at the limit of
/// the kernel, `available`, because only the danger of a kill justifies them.
fn thresholds_of_setting(setting: u64, available: u64) -> MemoryThresholds {
    let total = setting.max(SETTING_BYTES_MIN);
    let (own, kernel) = (thresholds(total), thresholds(setting.max(available)));
    MemoryThresholds { full: own.full, evict: kernel.evict.min(total), connections: own.connections, ..kernel }
}

const fn thresholds(total: u64) -> MemoryThresholds {
    let percent = total / 100;
    MemoryThresholds {
        full: percent * FULL_PERCENT,
        short: percent * SHORT_PERCENT,
        evict: percent * EVICT_PERCENT,
        exhausted: percent * EXHAUSTED_PERCENT,
        evict_all: percent * EVICT_ALL_PERCENT,
        connections: percent * CONNECTIONS_PERCENT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_limits_the_data_and_the_connections() {
        assert_eq!(thresholds_of_setting(1 << 30, 1 << 30), thresholds(1 << 30));
        let small = thresholds_of_setting(64 << 20, 16 << 30);
        assert_eq!((small.full, small.short), (200 << 20, thresholds(16 << 30).short));
        assert_eq!([250 << 20, 251 << 20].map(|used| small.connection_bytes_max(used)), [None, Some(5 << 20)]);
    }

    #[test]
    fn limits_fit_the_memory_unless_the_user_has_set_them() {
        let ceilings =
            Ceilings { quota: 2 << 30, writes_pending: 64 << 20, log: 16 << 20, bodies: 256 << 20, answers: 256 << 20 };
        assert_eq!(MemoryBudget::of(64 << 30, &ceilings, 64 << 20, |_| false).ceilings, ceilings);
        let small = MemoryBudget::of(1 << 30, &ceilings, 64 << 20, |name| name == "ringd-answers-bytes");
        assert_eq!(MemoryBudget::of(64 << 20, &ceilings, 64 << 20, |_| false).history, 8 << 20);
        let expected = Ceilings { writes_pending: 64 << 20, log: 16 << 20, bodies: 128 << 20, ..ceilings };
        assert_eq!((small.ceilings, small.snapshot, small.history), (expected, 32 << 20, 64 << 20));
        assert_eq!(MemoryBudget::of(64 << 20, &ceilings, 64 << 20, |_| false).ceilings.log, 1 << 20);
    }
}
