//! The functions that take or return the released `Method`, which can't grow. The functions that they call describe the errors.

use ringd_messages::Method;
pub use ringd_messages::schema;
use ringd_storage::ids::{LeaseId, Revision, UnixNanos};
use ringd_storage::payload::v3::{Operand, Write};

use super::auth::{self, AuthCall};
use super::cluster;
use super::json::calls;
use super::locks::{self, LockEntry};
use super::namespace::Namespace;
use super::status::Status;
use crate::api::access::{self, Requirement};
use crate::core::cluster::membership::MemberChange;
use crate::core::v3::auth::AccessRequest;

/// Finds the call that a request's path names.
pub mod method {
    pub use ringd_messages::Method;

    use crate::api::v3::rpc;
    pub use crate::api::v3::rpc::HEALTH;
    use crate::api::v3::status::Status;

    /// The kind of a method in metrics: `unary`, `bidi_stream` or `server_stream`.
    #[must_use]
    pub const fn kind(method: Method) -> &'static str {
        match method {
            Method::Watch | Method::LeaseKeepAlive => "bidi_stream",
            Method::RangeStream | Method::Snapshot | Method::Observe | Method::HealthWatch => "server_stream",
            _ => "unary",
        }
    }

    /// The call with a path.
    pub fn of(path: &[u8]) -> Result<Method, Status> {
        Method::at(rpc::of(path)?.path()).ok_or_else(|| rpc::unknown(path))
    }

    /// The call with a path, if a proxy has it.
    pub fn of_proxy(path: &[u8]) -> Result<Method, Status> {
        rpc::of_proxy(path).and_then(|_| of(path))
    }
}

/// Reads a request of the Auth service.
pub fn parse_request(method: Method, message: &[u8]) -> Result<AuthCall<'_>, Status> {
    auth::parse_call(method.into(), message)
}

/// The hash that a request of [`AuthCall::SetPassword`] stores instead of a hash of its password.
pub fn given_hash(method: Method, message: &[u8]) -> Result<Option<String>, Status> {
    auth::parse_hash(method.into(), message)
}

/// The permission that a call needs before its service handles it. `None` if only the keys in the request decide.
pub fn needs(method: Method, message: &[u8]) -> Result<Option<AccessRequest<'_>>, Status> {
    Ok(match access::for_call(method.into(), message)? {
        Requirement::Keys => None,
        Requirement::Nothing => Some(AccessRequest::Public),
        Requirement::V3(request) => Some(request),
        Requirement::Root | Requirement::V2Root | Requirement::Call => Some(AccessRequest::Root),
    })
}

/// The status with the code that etcd uses for a missing permission in this call.
#[must_use]
pub fn with_etcd_code(method: Method, status: Status) -> Status {
    auth::etcd_status(method.into(), status)
}

/// The call with this path below `/v3/`.
#[must_use]
pub fn named(path: &[u8]) -> Option<Method> {
    Method::at(calls::method_at(path)?.path())
}

/// Reads a request of `Unlock`, `Proclaim` or `Resign`.
pub fn write(method: Method, message: &[u8]) -> Result<Write<'_>, Status> {
    locks::parse_write(method.into(), message)
}

/// Reads a request of `MemberAdd`, `MemberRemove`, `MemberUpdate` or `MemberPromote`, and panics for other methods.
pub fn change(
    method: Method,
    message: &[u8],
    now: UnixNanos,
    check_url: impl Fn(&str) -> Result<String, String>,
) -> Result<MemberChange, Status> {
    cluster::parse_change(method.into(), message, now, check_url)
}

impl LockEntry {
    /// Reads a request of `Lock` or `Campaign`.
    pub fn wanted(method: Method, message: &[u8], fresh: LeaseId) -> Result<Self, Status> {
        Self::parse(method.into(), message, fresh)
    }

    /// A transaction that deletes the key if it was created at this revision.
    #[must_use]
    pub fn give_up(&self, created: Revision) -> Write<'_> {
        self.delete_if(Operand::CreateRevision(created.get().cast_signed()))
    }
}

impl Namespace {
    /// Whether a namespace changes the messages of this call.
    #[must_use]
    pub fn is_for(method: Method) -> bool {
        Self::applies_to(method.into())
    }
}
