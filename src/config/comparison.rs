//! Settings of the comparison of the members' states: etcd's flags and feature gates for corruption checks.

use std::time::Duration;

use super::error::StartupNotice;
use super::go_flags::parse_bool;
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
    /// A feature gate takes precedence over the older flag for the same feature.
    pub(super) fn comparison(&mut self) -> ComparisonSettings {
        let mut at_start = self.bool(flag!("experimental-initial-corrupt-check"));
        let mut after_compaction = self.bool(flag!("experimental-compact-hash-check-enabled"));

        let mut ignored = Vec::new();
        for gate in self.list(flag!("feature-gates")) {
            match gate.split_once('=').map(|(name, value)| (name.trim(), parse_bool(value.trim()))) {
                Some(("InitialCorruptCheck", Ok(is_on))) => at_start = is_on,
                Some(("CompactHashCheck", Ok(is_on))) => after_compaction = is_on,
                _ => ignored.push(gate),
            }
        }
        if !ignored.is_empty() {
            self.notices.push(StartupNotice::Warn(format!(
                "--feature-gates has no effect for {:?}: ringd only has InitialCorruptCheck and CompactHashCheck, which can be \
                 true or false",
                ignored.join(",")
            )));
        }

        let time = |name| Some(self.duration(name)).filter(|time| !time.is_zero());
        ComparisonSettings {
            interval: time(flag!("corrupt-check-time")),
            interval_after_compaction: after_compaction
                .then(|| time(flag!("compact-hash-check-time")).unwrap_or(AFTER_COMPACTION_DEFAULT)),
            at_start,
        }
    }
}
