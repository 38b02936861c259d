//! Settings of the comparison of the members' states: etcd's flags and feature gates for corruption checks.

use std::time::Duration;

use super::features::Features;
use super::name::flag;
use super::settings::SettingValues;

/// Replaces a `--compact-hash-check-time` of 0, as in etcd.
const AFTER_COMPACTION_DEFAULT: Duration = Duration::from_secs(60);

/// When the members compare their states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ComparisonSettings {
    /// `--corrupt-check-time`, unless it is 0.
    pub interval: Option<Duration>,
    /// `--compact-hash-check-time`, if the feature `CompactHashCheck` is enabled.
    pub interval_after_compaction: Option<Duration>,
    /// The feature `InitialCorruptCheck`.
    pub at_start: bool,
}

impl SettingValues {
    pub(super) fn comparison(&self, features: Features) -> ComparisonSettings {
        let time = |name| Some(self.duration(name)).filter(|time| !time.is_zero());
        ComparisonSettings {
            interval: time(flag!("corrupt-check-time")),
            interval_after_compaction: features
                .compact_hash_check
                .then(|| time(flag!("compact-hash-check-time")).unwrap_or(AFTER_COMPACTION_DEFAULT)),
            at_start: features.initial_corrupt_check,
        }
    }
}
