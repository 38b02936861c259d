//! How servers, proxies and clients treat each method. The table has no wildcard, so a new method doesn't compile without a row.

use crate::v3::Method;

/// The messages of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// One request and one response.
    Unary,
    /// One request, and a long result in several responses.
    Download,
    /// One request, and a response for each change until the client ends the call.
    Subscription,
    /// Any number of requests and responses.
    Bidirectional,
}

impl CallKind {
    /// The name in metrics.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::Download | Self::Subscription => "server_stream",
            Self::Bidirectional => "bidi_stream",
        }
    }
}

/// When a client sends a failed call again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// After any temporary error, because the call only reads data or renews a lease.
    Always,
    /// Only if no server has processed the call.
    IfUnprocessed,
    /// Like `IfUnprocessed`. The call never succeeds without a leader, so the client asks a member without one to reject the call.
    IfNoLeader,
}

impl Method {
    pub const fn kind(self) -> CallKind {
        self.properties().0
    }

    pub const fn retry(self) -> Retry {
        self.properties().1
    }

    const fn properties(self) -> (CallKind, Retry) {
        use CallKind::{Bidirectional, Download, Subscription, Unary};
        use Retry::{Always, IfNoLeader, IfUnprocessed};

        match self {
            Self::Range => (Unary, Always),
            Self::RangeStream => (Download, IfUnprocessed),
            Self::Put | Self::DeleteRange | Self::Compact => (Unary, IfNoLeader),
            Self::Txn => (Unary, IfUnprocessed),
            Self::Watch => (Bidirectional, IfUnprocessed),

            Self::LeaseGrant | Self::LeaseRevoke => (Unary, IfNoLeader),
            Self::LeaseKeepAlive => (Bidirectional, Always),
            Self::LeaseTimeToLive | Self::LeaseLeases => (Unary, Always),

            Self::MemberList => (Unary, Always),
            Self::MemberAdd | Self::MemberRemove | Self::MemberUpdate | Self::MemberPromote => (Unary, IfUnprocessed),

            Self::Status | Self::Hash | Self::HashKv => (Unary, Always),
            Self::Alarm | Self::Defragment | Self::MoveLeader | Self::Downgrade => (Unary, IfUnprocessed),
            Self::Snapshot => (Download, IfUnprocessed),

            Self::UserGet | Self::UserList | Self::RoleGet | Self::RoleList => (Unary, Always),
            Self::AuthEnable | Self::AuthDisable | Self::AuthStatus | Self::Authenticate => (Unary, IfUnprocessed),
            Self::UserAdd | Self::UserDelete | Self::UserChangePassword => (Unary, IfUnprocessed),
            Self::UserGrantRole | Self::UserRevokeRole | Self::RoleAdd | Self::RoleDelete => (Unary, IfUnprocessed),
            Self::RoleGrantPermission | Self::RoleRevokePermission => (Unary, IfUnprocessed),

            Self::Lock | Self::Unlock => (Unary, IfUnprocessed),
            Self::Campaign | Self::Proclaim | Self::Leader | Self::Resign => (Unary, IfUnprocessed),
            Self::Observe => (Subscription, IfUnprocessed),

            Self::HealthCheck => (Unary, IfUnprocessed),
            Self::HealthWatch => (Subscription, IfUnprocessed),
        }
    }
}

// Asserts while compiling that each kind has the streams of its method in the `.proto` file.
include!(concat!(env!("OUT_DIR"), "/kinds.rs"));
