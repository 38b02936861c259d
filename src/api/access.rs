//! What each route and each call requires of a client, and where it is served.
//!
//! No `match` here has a wildcard for routes or calls, so a new one doesn't compile without a row. `permissions.md` in the manual
//! has the same rows, and tests check them with every kind of login.

use super::console::KeyRoute;
use super::router::{Method, MethodVerdict, Route};
use super::v3::rpc::Method as Call;
use super::v3::status::Status;
use super::v3::{auth, maintenance};
use crate::core::v3::auth::AccessRequest;

pub use super::compat::{of_call, of_route};

/// What a client needs for a request.
#[derive(Clone, Copy, Debug)]
pub enum Requirement<'a> {
    Nothing,
    /// Permissions for the keys in the request. The service checks them, because it knows the keys.
    Keys,
    /// Root of the v2 API, if that API has auth.
    V2Root,
    /// A permission of the v3 API, if that API has auth.
    V3(AccessRequest<'a>),
    /// Root of an API that has auth, if either has. The request affects both APIs.
    Root,
    /// The request is a call of the v3 API: see [`for_call`].
    Call,
}

/// The listeners that serve a route. The others answer with status 404.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listeners {
    /// Also those of `--listen-metrics-urls`.
    All,
    ClientsAndPeers,
    Clients,
    Peers,
}

/// The group of routes that a route belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteGroup {
    /// Turned off by `--enable-v2=false`.
    V2,
    /// Turned off by `--enable-grpc-gateway=false`.
    Gateway,
    /// The other routes of etcd.
    Etcd,
    /// Routes that etcd doesn't have. Web pages can use them only if their origin is listed, and only with a known host name.
    Ringd,
}

/// The row of a route.
#[derive(Clone, Copy, Debug)]
pub struct RouteAccess {
    pub listeners: Listeners,
    pub group: RouteGroup,
    pub requires: Requirement<'static>,
}

/// A path of the web console.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsolePath {
    /// A file for the browser, a route of `console.rs`, or a path that doesn't exist.
    File,
    Apis,
    List,
    Value,
    Metrics,
    Vars,
    Learners,
}

impl ConsolePath {
    /// Classifies the path in a [`Route::Console`].
    #[must_use]
    pub const fn of(path: &[u8]) -> Self {
        match path {
            b"/ui/apis" => Self::Apis,
            b"/ui/ls" => Self::List,
            b"/ui/value" => Self::Value,
            b"/ui/metrics" => Self::Metrics,
            b"/ui/vars" => Self::Vars,
            b"/ui/learners" => Self::Learners,
            _ => Self::File,
        }
    }
}

/// The row for an HTTP request.
#[inline]
pub(crate) fn for_route(route: &Route<'_>, method: Method) -> RouteAccess {
    use Listeners::{All, Clients, ClientsAndPeers, Peers};
    use Requirement::{Keys, Nothing, Root, V2Root};
    use RouteGroup::{Etcd, Gateway, Ringd, V2};

    let reads = matches!(method, Method::Get | Method::Head);
    let (listeners, group, requires) = match route {
        Route::Keys(_) => (Clients, V2, Keys),
        Route::Members | Route::MembersLeader | Route::Member(_) => (Clients, V2, if reads { Nothing } else { Root }),
        Route::Machines | Route::StatsSelf | Route::StatsStore | Route::StatsLeader => (Clients, V2, Nothing),
        Route::AuthEnable if reads => (Clients, V2, Nothing),
        // Whoever enables auth decides who is root.
        Route::AuthEnable if method == Method::Put => (Clients, V2, Root),
        Route::AuthEnable | Route::AuthUsers | Route::AuthUser(_) | Route::AuthRoles | Route::AuthRole(_) => {
            (Clients, V2, V2Root)
        }
        Route::Gateway(_) => (Clients, Gateway, Requirement::Call),
        Route::Health | Route::Livez(_) | Route::Readyz(_) | Route::Metrics => (All, Etcd, Nothing),
        Route::Redirect(_) | Route::NotFound | Route::BadTarget => (All, Etcd, Nothing),
        Route::Version => (ClientsAndPeers, Etcd, Nothing),
        Route::PeerMembers => (Peers, Etcd, Nothing),
        Route::DebugVars => (ClientsAndPeers, Etcd, Root),
        Route::Pprof(_) | Route::LocalLog => (Clients, Etcd, Root),
        Route::History | Route::PastKeys => (Clients, Ringd, if reads { Keys } else { Root }),
        // The service answers every method itself, so the preflight request of a web page fails.
        Route::Takeover => return RouteAccess { listeners: Clients, group: Ringd, requires: Root },
        Route::Console(path) if let Some(route) = KeyRoute::of(path) => match route {
            KeyRoute::Permissions => (Clients, Ringd, Nothing),
            KeyRoute::Decode | KeyRoute::Diff => (Clients, Ringd, Keys),
            KeyRoute::Read(_) => (Clients, Ringd, Requirement::Call),
        },
        Route::Console(path) => match ConsolePath::of(path) {
            ConsolePath::File | ConsolePath::Apis | ConsolePath::Metrics | ConsolePath::Learners => {
                (Clients, Ringd, Nothing)
            }
            ConsolePath::List | ConsolePath::Value => (Clients, Ringd, Keys),
            ConsolePath::Vars => (Clients, Ringd, Root),
        },
    };

    // As in etcd, these requests get their response before the permission is checked. No service sees them.
    let is_unserved = || {
        method == Method::Options || matches!(route.check_method(method), MethodVerdict::NotAllowed { allow: Some(_) })
    };
    let requires = if matches!(requires, Root | V2Root) && is_unserved() { Nothing } else { requires };
    RouteAccess { listeners, group, requires }
}

/// What a call of the v3 API requires before its service handles it: the rule of etcd 3.6, extended to calls that also affect the v2
/// API. Calls with keys or leases are checked again by their service, which knows the affected keys.
///
/// # Errors
/// The message is malformed.
pub(crate) fn for_call(call: Call, message: &[u8]) -> Result<Requirement<'_>, Status> {
    use Requirement::{Keys, Nothing, Root, V3};

    Ok(match call {
        Call::Range | Call::RangeStream | Call::Put | Call::DeleteRange | Call::Txn | Call::Watch => Keys,
        // Clients ask whether they need a login.
        Call::Authenticate | Call::AuthStatus => Nothing,
        // Health probes come from load balancers, which have no users.
        Call::HealthCheck | Call::HealthWatch => Nothing,
        Call::LeaseGrant
        | Call::LeaseRevoke
        | Call::LeaseKeepAlive
        | Call::LeaseTimeToLive
        | Call::LeaseLeases
        | Call::MemberList
        | Call::Status
        | Call::Lock
        | Call::Unlock
        | Call::Campaign
        | Call::Proclaim
        | Call::Leader
        | Call::Observe
        | Call::Resign => V3(AccessRequest::AnyUser),
        Call::Alarm if !maintenance::changes_alarms(message)? => V3(AccessRequest::AnyUser),
        Call::UserGet => V3(AccessRequest::User(auth::parse_name(message)?)),
        Call::RoleGet => V3(AccessRequest::Role(auth::parse_name(message)?)),
        Call::Compact
        | Call::Hash
        | Call::HashKv
        | Call::Snapshot
        | Call::AuthDisable
        | Call::UserAdd
        | Call::UserList
        | Call::UserDelete
        | Call::UserChangePassword
        | Call::UserGrantRole
        | Call::UserRevokeRole
        | Call::RoleAdd
        | Call::RoleList
        | Call::RoleDelete
        | Call::RoleGrantPermission
        | Call::RoleRevokePermission => V3(AccessRequest::Root),
        Call::MemberAdd
        | Call::MemberRemove
        | Call::MemberUpdate
        | Call::MemberPromote
        | Call::MoveLeader
        | Call::Downgrade
        | Call::Alarm
        | Call::Defragment
        | Call::AuthEnable => Root,
    })
}

#[test]
fn listing_alarms_needs_a_login_and_changing_them_needs_root() {
    // The first field of the request is its action.
    assert!(matches!(for_call(Call::Alarm, b""), Ok(Requirement::V3(AccessRequest::AnyUser))));
    assert!(matches!(for_call(Call::Alarm, b"\x08\x01"), Ok(Requirement::Root)));
    assert!(matches!(for_call(Call::Alarm, b"\x08\x02"), Ok(Requirement::Root)));
}
