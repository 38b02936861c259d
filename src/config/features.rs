//! The feature gates of etcd that have an effect in ringd.

use super::error::StartupNotice;
use super::go_flags::parse_bool;
use super::name::flag;
use super::settings::SettingValues;

#[derive(Clone, Copy)]
pub(super) struct Features {
    pub(super) initial_corrupt_check: bool,
    pub(super) compact_hash_check: bool,
}

impl SettingValues {
    /// A feature gate takes precedence over the older flag for the same feature.
    pub(super) fn features(&mut self) -> Features {
        let mut features = Features {
            initial_corrupt_check: self.bool(flag!("experimental-initial-corrupt-check")),
            compact_hash_check: self.bool(flag!("experimental-compact-hash-check-enabled")),
        };

        let mut ignored = Vec::new();
        for gate in self.list(flag!("feature-gates")) {
            match gate.split_once('=').map(|(name, value)| (name.trim(), parse_bool(value.trim()))) {
                Some(("InitialCorruptCheck", Ok(is_on))) => features.initial_corrupt_check = is_on,
                Some(("CompactHashCheck", Ok(is_on))) => features.compact_hash_check = is_on,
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
        features
    }
}
