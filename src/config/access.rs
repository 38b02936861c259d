//! Settings that decide which clients get which data.

use super::name::{choice, flag};
use super::settings::SettingValues;

/// Who may read the history of keys (`--ringd-key-history`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyHistory {
    /// Clients that may read the keys now.
    Readers,
    Root,
    Off,
}

/// The settings for access by clients. `None` if a flag isn't given, because the default depends on the origin of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessSettings {
    /// `--enable-v2`.
    pub has_v2: Option<bool>,
    pub key_history: Option<KeyHistory>,
}

impl SettingValues {
    pub(super) fn access(&self) -> AccessSettings {
        let key_history = if self.has(choice!("ringd-key-history", "root")) {
            KeyHistory::Root
        } else if self.has(choice!("ringd-key-history", "off")) {
            KeyHistory::Off
        } else {
            KeyHistory::Readers
        };
        AccessSettings {
            has_v2: self.is_set(flag!("enable-v2")).then(|| self.bool(flag!("enable-v2"))),
            key_history: self.is_set(flag!("ringd-key-history")).then_some(key_history),
        }
    }
}
