//! The memory that the process may use, and what follows from it for the data and for the last defence.

use crate::core::state::memory_quota::MemoryCapacity;

/// The memory for the program, its threads and its buffers, whatever the data.
const BASE_BYTES: u64 = 64 << 20;
/// Share of the memory above [`BASE_BYTES`] for [`MemoryCapacity::fixed`], in percent. The rest is for the reserve of the quota,
/// new values, clients and the allocator.
const FIXED_PERCENT: u64 = 60;
/// Share of the memory above [`BASE_BYTES`] for [`MemoryCapacity::physical`], in percent. The rest is for the allocator.
const PHYSICAL_PERCENT: u64 = 80;
/// Share of the memory for [`MemoryCapacity::values`], in percent.
const VALUES_PERCENT: u64 = 25;
/// Share of the memory for [`MemorySize::threshold`], in percent. The rest is for the kernel, the program's code, and the growth
/// until the next measurement.
const THRESHOLD_PERCENT: u64 = 86;
/// Share of the memory for [`MemorySize::threshold_at_start`], in percent.
const START_PERCENT: u64 = 92;
/// Share of the memory for [`MemorySize::connection_bytes`], in percent.
const CONNECTIONS_PERCENT: u64 = 2;
/// Share of the memory at which connections may keep nothing, in percent.
const NO_CONNECTIONS_PERCENT: u64 = 94;
/// A smaller `--ringd-memory` only moves values to disk earlier, because the process needs more in normal operation.
const SETTING_BYTES_MIN: u64 = 250 << 20;
/// See [`MemorySize::is_small`].
const SMALL_BYTES: u64 = 2 << 30;

/// The memory of a process, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemorySize {
    /// `--ringd-memory`, unless it is `auto`.
    pub setting: Option<u64>,
    /// What the machine or the control group leaves for the process.
    pub available: u64,
}

impl MemorySize {
    #[cfg(test)]
    pub const UNLIMITED: Self = Self { setting: None, available: u64::MAX };

    /// The memory that the process may use.
    #[must_use]
    pub fn total(self) -> u64 {
        self.setting.unwrap_or(self.available)
    }

    /// Whether the process can afford neither huge pages nor free memory in the allocator.
    #[must_use]
    pub fn is_small(self) -> bool {
        self.total() <= SMALL_BYTES
    }

    /// The size at which the kernel kills the process. A setting above the available memory means that there is swap space.
    #[must_use]
    pub fn physical(self) -> u64 {
        self.total().max(self.available)
    }

    /// [`Self::total`] with [`SETTING_BYTES_MIN`].
    fn usable(self) -> u64 {
        self.total().max(SETTING_BYTES_MIN).min(self.physical())
    }

    #[must_use]
    pub fn capacity(self) -> MemoryCapacity {
        let physical = percent(self.physical().saturating_sub(BASE_BYTES), PHYSICAL_PERCENT);
        MemoryCapacity {
            fixed: fixed_bytes(self.usable()),
            physical: physical.max(self.physical() / 2),
            values: percent(self.total(), VALUES_PERCENT),
        }
    }

    /// The memory that the state and a snapshot from the leader may take together. The setting doesn't limit it, because only the
    /// danger of a kill justifies a restart.
    #[must_use]
    pub fn two_states_bytes(self) -> u64 {
        fixed_bytes(self.physical())
    }

    /// The [`used`](crate::shell::host::memory::used) memory above which the largest connections are closed.
    #[must_use]
    pub fn threshold(self) -> u64 {
        percent(self.physical(), THRESHOLD_PERCENT).min(self.usable())
    }

    /// The used memory above which a start fails. It is as high as possible, so that a member with too many keys can still start
    /// and delete some.
    #[must_use]
    pub fn threshold_at_start(self) -> u64 {
        percent(self.physical(), START_PERCENT)
    }

    /// The highest result of [`Self::connection_bytes_max`].
    #[must_use]
    pub fn connection_bytes(self) -> u64 {
        percent(self.usable(), CONNECTIONS_PERCENT)
    }

    /// The memory that all connections may keep if the process uses `used_bytes`. `None` up to the threshold.
    ///
    /// The sizes of connections are estimates, so the result falls to zero while the process continues to grow.
    #[must_use]
    pub fn connection_bytes_max(self, used_bytes: u64) -> Option<u64> {
        let room_bytes = percent(self.physical(), NO_CONNECTIONS_PERCENT).saturating_sub(used_bytes);
        (used_bytes > self.threshold()).then(|| self.connection_bytes().min(room_bytes / 3))
    }
}

/// The fixed memory that fits into `total` bytes. A process with hardly more than [`BASE_BYTES`] must still accept some keys.
fn fixed_bytes(total: u64) -> u64 {
    percent(total.saturating_sub(BASE_BYTES), FIXED_PERCENT).max(total / 4)
}

const fn percent(bytes: u64, percent: u64) -> u64 {
    (bytes as u128 * percent as u128 / 100) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_capacity_is_60_percent_of_the_memory_above_64_mib() {
        let capacity = |setting, available| MemorySize { setting, available }.capacity().fixed / MIB;
        assert_eq!([capacity(None, 1064 * MIB), capacity(Some(1064 * MIB), 8000 * MIB)], [600, 600]);
        assert_eq!([capacity(Some(64 * MIB), 8000 * MIB), capacity(Some(64 * MIB), 164 * MIB)], [111, 60]);
        assert_eq!(capacity(None, 64 * MIB), 16);
    }

    #[test]
    fn a_member_ends_while_its_buffers_still_fit() {
        for available in [256 * MIB, 1024 * MIB, 65536 * MIB] {
            let MemoryCapacity { fixed, physical, .. } = MemorySize { setting: None, available }.capacity();
            assert!(physical + physical / 8 + BASE_BYTES <= available, "{available}");
            assert!(physical > fixed + fixed / 8, "{available}: the reserve of the quota doesn't fit");
        }
    }

    #[test]
    fn connections_may_keep_less_while_the_process_grows() {
        let size = MemorySize { setting: None, available: 1000 * MIB };
        let limits = [860, 861, 910, 940].map(|used| size.connection_bytes_max(used * MIB));
        assert_eq!(limits, [None, Some(20 * MIB), Some(10 * MIB), Some(0)]);

        let small = MemorySize { setting: Some(64 * MIB), ..size };
        assert_eq!([250, 251].map(|used| small.connection_bytes_max(used * MIB)), [None, Some(5 * MIB)]);
    }
}
