//! The released routes, which can't grow, and the functions that take them. Their successor in `router.rs` describes the variants.

use super::access::{self, Requirement, RouteAccess};
use super::router::{self, AUTH_BODY_BYTES, Method, MethodVerdict, SMALL_BODY_BYTES};
use super::v3::method::Method as Call;
use super::v3::status::Status;

/// Maps the method and target of a request to an endpoint.
pub mod route {
    pub use super::{Route, Routed};
    use crate::api::router;
    pub use crate::api::router::{Method, MethodVerdict, strip_authority};

    /// Routes the target of a request line. `decoded` is a reusable buffer from which the route may borrow.
    #[must_use]
    pub fn route<'a>(target: &'a [u8], decoded: &'a mut Vec<u8>) -> Routed<'a> {
        let routed = router::route(target, decoded);
        Routed { route: Route::from_current(routed.route), query: routed.query }
    }
}

/// An endpoint. Endpoints without a variant are [`Route::NotFound`].
///
/// This type gets no new fields or variants. Its successor is `api::router::Route`, which is hidden because it may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route<'a> {
    Keys(&'a [u8]),
    Members,
    MembersLeader,
    Member(&'a [u8]),
    PeerMembers,
    Machines,
    StatsSelf,
    StatsStore,
    StatsLeader,
    AuthEnable,
    AuthUsers,
    AuthUser(&'a [u8]),
    AuthRoles,
    AuthRole(&'a [u8]),
    Gateway(Option<Call>),
    Version,
    Health,
    Livez(&'a [u8]),
    Readyz(&'a [u8]),
    Metrics,
    Pprof(&'a [u8]),
    DebugVars,
    Console(&'a [u8]),
    History,
    PastKeys,
    LocalLog,
    Redirect(Vec<u8>),
    NotFound,
    BadTarget,
}

/// The endpoint and the query of a request.
///
/// This type gets no new fields or variants. Its successor is `api::router::Routed`, which is hidden because it may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Routed<'a> {
    pub route: Route<'a>,
    /// The raw query without the question mark, or nothing.
    pub query: &'a [u8],
}

/// Converts routes in both directions. Each variant in the list serves as a pattern and as an expression.
macro_rules! convert_routes {
    ($($variant:ident $(($value:ident))?,)*) => {
        impl<'a> Route<'a> {
            fn from_current(route: router::Route<'a>) -> Self {
                match route {
                    $(router::Route::$variant $(($value))? => Self::$variant $(($value))?,)*
                    router::Route::Gateway(call) => Self::Gateway(call.and_then(|call| Call::at(call.path()))),
                    _ => Self::NotFound,
                }
            }

            fn to_current(&self) -> router::Route<'a> {
                match self.clone() {
                    $(Self::$variant $(($value))? => router::Route::$variant $(($value))?,)*
                    Self::Gateway(call) => router::Route::Gateway(call.map(Into::into)),
                }
            }
        }
    };
}

convert_routes! {
    Keys(value), Members, MembersLeader, Member(value), PeerMembers, Machines, StatsSelf, StatsStore, StatsLeader,
    AuthEnable, AuthUsers, AuthUser(value), AuthRoles, AuthRole(value), Version, Health, Livez(value), Readyz(value),
    Metrics, Pprof(value), DebugVars, Console(value), History, PastKeys, LocalLog, Redirect(value), NotFound,
    BadTarget,
}

impl Route<'_> {
    /// The longest request body that the endpoint takes. Calls of the v3 API have `call_bytes_max`.
    #[must_use]
    pub const fn body_bytes_max(&self, method: Method, call_bytes_max: u64) -> u64 {
        // A constant function can't call `to_current`.
        match (self, method) {
            (Self::Keys(_), _) => u64::MAX,
            (Self::AuthUser(_) | Self::AuthRole(_), Method::Put) => AUTH_BODY_BYTES,
            (Self::Gateway(Some(_)) | Self::Console(b"/ui/decode" | b"/ui/diff"), Method::Post) => call_bytes_max,
            (Self::Console(path), Method::Post) if matches!(path.first_chunk(), Some(b"/ui/v3/")) => call_bytes_max,
            (Self::LocalLog | Self::Members | Self::MembersLeader | Self::Member(_), Method::Put | Method::Post) => {
                SMALL_BODY_BYTES
            }
            _ => 0,
        }
    }

    /// Whether the endpoint takes `method`.
    #[must_use]
    pub fn check_method(&self, method: Method) -> MethodVerdict {
        self.to_current().check_method(method)
    }
}

/// The row for an HTTP request.
#[must_use]
pub fn of_route(route: &Route<'_>, method: Method) -> RouteAccess {
    access::for_route(&route.to_current(), method)
}

/// What a call of the v3 API requires. Fails if the message is malformed.
pub fn of_call(call: Call, message: &[u8]) -> Result<Requirement<'_>, Status> {
    access::for_call(call.into(), message)
}
