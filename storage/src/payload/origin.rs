//! The part of the replicated state that only a cluster that comes from etcd has.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::AuthRevision;

/// The key of a second item of [`super::ItemClass::Origin`], with the revision to which etcd's `snapshot restore` has bumped.
pub const BUMP_KEY: &[u8] = b"bump";

/// The version of an etcd cluster. 0.0 until the cluster has agreed on one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct EtcdVersion {
    pub major: u32,
    pub minor: u32,
}

impl EtcdVersion {
    pub const V3_4: Self = Self { major: 3, minor: 4 };
    pub const V3_5: Self = Self { major: 3, minor: 5 };
    pub const V3_6: Self = Self { major: 3, minor: 6 };
    pub const V3_7: Self = Self { major: 3, minor: 7 };
    #[doc(hidden)]
    pub const V3_8: Self = Self { major: 3, minor: 8 };

    /// Parses a text such as `3.5` or `3.5.21`. The patch level is ignored.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(|number| number.parse().ok());
        Some(Self { major: numbers.next()??, minor: numbers.next()?? })
    }
}

impl fmt::Display for EtcdVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Records that a cluster comes from etcd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginRecord {
    /// The last version that etcd has set for the cluster.
    pub version: EtcdVersion,
    /// Whether [`super::Command::Takeover`] was applied.
    pub is_taken_over: bool,
    /// Whether etcd had keys of the v2 API. Only a takeover by 0.3.0 keeps this, and the API is then on by default.
    pub had_v2_keys: bool,
    /// Whether etcd required authentication.
    pub had_auth: bool,
    /// The auth revision at the takeover. etcd doesn't record when passwords have changed, so members know different parts of
    /// the changes before it. These changes don't affect later entries.
    pub auth_revision: AuthRevision,
}
