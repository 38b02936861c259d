//! Types for indexes, ids and times, so that one kind can't be passed for another by accident. There is no `From` and no
//! arithmetic operator between them.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! position {
    ($($(#[$doc:meta])* $name:ident,)+) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(u64);

        impl $name {
            /// Precedes the first position.
            pub const ZERO: Self = Self(0);

            #[must_use]
            pub const fn new(raw: u64) -> Self {
                Self(raw)
            }

            pub const fn get(self) -> u64 {
                self.0
            }

            /// The next position. Overflow isn't handled, because no node reaches `u64::MAX`.
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }

            /// The number of positions from `earlier` to this one, or 0 if this one is not later.
            #[must_use]
            pub const fn steps_since(self, earlier: Self) -> u64 {
                self.0.saturating_sub(earlier.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }
    )+};
}

position! {
    /// The number of a frame in the WAL, from 1. Each member has its own numbering.
    WalIndex,
    /// The index of an entry in raft's replicated log. Elections and membership changes have entries too.
    RaftIndex,
    /// The index of the v2 API (`X-Etcd-Index`, `modifiedIndex`). Only changes that etcd stores in its v2 key space
    /// increase it, such as those of keys, members and users.
    EtcdIndex,
    /// A revision of the v3 key space. An empty key space has revision 1.
    Revision,
    /// The revision of the v3 API's users and roles. Each change increases it.
    AuthRevision,
    Term,
    /// The number of a segment in the WAL, from 1. A recycled file gets a new number.
    SegmentSeq,
}

macro_rules! identity {
    ($($(#[$doc:meta])* $name:ident,)+) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(u64);

        impl $name {
            #[must_use]
            pub const fn new(raw: u64) -> Self {
                Self(raw)
            }

            pub const fn get(self) -> u64 {
                self.0
            }
        }

        /// Lower-case hex without leading zeros, as etcd formats ids.
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({:x})"), self.0)
            }
        }
    )+};
}

identity! {
    /// The id of a member, and of its raft node. No member has the id 0, which stands for none.
    MemberId,
    ClusterId,
}

/// The id of a lease of the v3 API. Clients may choose any number except 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LeaseId(i64);

impl LeaseId {
    /// The value for keys without a lease.
    pub const NONE: Self = Self(0);
    /// The lowest possible id.
    pub const LEAST: Self = Self(i64::MIN);

    #[must_use]
    pub const fn new(raw: i64) -> Self {
        Self(raw)
    }

    pub const fn get(self) -> i64 {
        self.0
    }
}

/// A time of the wall clock, in nanoseconds since 1970-01-01T00:00:00Z.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UnixNanos(u64);

impl UnixNanos {
    pub const ZERO: Self = Self(0);
    /// In the year 2554.
    pub const MAX: Self = Self(u64::MAX);

    #[must_use]
    pub const fn new(nanos: u64) -> Self {
        Self(nanos)
    }

    pub const fn get(self) -> u64 {
        self.0
    }

    /// Saturates at [`Self::MAX`].
    #[must_use]
    pub const fn plus_seconds(self, seconds: u64) -> Self {
        Self(self.0.saturating_add(seconds.saturating_mul(1_000_000_000)))
    }

    /// Returns 0 if `earlier` is later than this time.
    #[must_use]
    pub const fn nanos_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Orders the logs that a member has had. Its first log has the default value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub struct Generation {
    pub rejoins: u64,
    /// The time of the last rejoin. It distinguishes a log from that of an earlier attempt, of which no other member has heard.
    pub at: UnixNanos,
}

impl Generation {
    #[must_use]
    pub const fn next(self, at: UnixNanos) -> Self {
        Self { rejoins: self.rejoins.saturating_add(1), at }
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (rejoins, at) = text.split_once('-')?;
        Some(Self { rejoins: rejoins.parse().ok()?, at: UnixNanos::new(at.parse().ok()?) })
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.rejoins, self.at.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_formatted_as_in_etcd() {
        assert_eq!(MemberId::new(0x0c9e_2d07_4000_d3f1).to_string(), "c9e2d074000d3f1");
        assert_eq!(RaftIndex::new(12).to_string(), "12");
    }

    #[test]
    fn arithmetic_saturates() {
        assert_eq!(RaftIndex::new(3).steps_since(RaftIndex::new(5)), 0);
        assert_eq!(UnixNanos::MAX.plus_seconds(1), UnixNanos::MAX);
    }
}
