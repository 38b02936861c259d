//! Format levels: which log entries, snapshot items and peer messages a version of ringd can read.
//!
//! From level 3 on, each member announces its level when it connects to another one. The log records the highest level that all
//! members of the cluster have supported at the same time (`src/core/cluster/format_levels.rs`). Members write only what that level can
//! read, so that members can be upgraded one at a time.
//!
//! `CONTRIBUTING.md` has the steps for adding a level.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Levels above [`FormatLevel::CURRENT`] belong to newer versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FormatLevel(u32);

impl FormatLevel {
    /// The v2 API. Members of this level don't announce it.
    pub const LEVEL_1: Self = Self(1);
    /// Adds the v3 API, alarms, and learners that only a client can promote. Members of this level don't announce it.
    pub const LEVEL_2: Self = Self(2);
    /// Adds [`super::Command::RaiseFormatLevel`] and [`super::Command::ExpireNodes`]. With auth enabled, entries of the v3 API
    /// that grant, renew or revoke leases need a user, and compactions need root.
    pub const LEVEL_3: Self = Self(3);
    /// Adds traces to the contexts of entries ([`super::client`]), `--max-learners` above 1, long values outside of the blocks of
    /// snapshots, nested transactions that put a key in the branch `failure` and delete the same key in `success`, messages
    /// with which members replace damaged values, and reports that the memory of a member is full.
    pub const LEVEL_4: Self = Self(4);
    /// Adds [`super::Command::Comparison`], [`super::Command::Erasure`], requests for a snapshot in the responses to heartbeats,
    /// snapshots for other members that lack damaged values, and announcements of the capacity of a member's memory.
    /// A new password for root applies to both APIs if root has the
    /// same hash in both. Also adds [`super::Command::Etcd`], [`super::Command::Takeover`] and [`super::origin`].
    pub const LEVEL_5: Self = Self(5);
    /// Adds the alignment of a cluster that comes from etcd, and another hash for the comparisons of such a cluster.
    #[doc(hidden)]
    pub const LEVEL_6: Self = Self(6);
    /// Adds terms and numbers to the proposals between members, which can therefore be repeated.
    #[doc(hidden)]
    pub const LEVEL_7: Self = Self(7);
    /// Adds the history ID, and renewals of leases that followers pass to the leader without an entry.
    #[doc(hidden)]
    pub const LEVEL_8: Self = Self(8);
    /// The highest level that this version can read.
    pub const CURRENT: Self = Self::LEVEL_8;

    #[must_use]
    pub const fn new(number: u32) -> Self {
        Self(number)
    }

    pub const fn get(self) -> u32 {
        self.0
    }
}

impl fmt::Display for FormatLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
