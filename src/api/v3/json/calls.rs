//! The paths of the JSON gateway and the form of its errors.

use crate::api::json::{push_string, push_u64};
use crate::api::v3::rpc::Method;
use crate::api::v3::status::{Code, Status};

pub use crate::api::v3::compat::named;
#[doc(hidden)]
pub use crate::compat::api_v3_json_calls::*;

/// The method for a path, which is given without `/v3/`.
#[doc(hidden)]
#[must_use]
pub fn method_at(path: &[u8]) -> Option<Method> {
    Some(match path {
        b"kv/range" => Method::Range,
        // As in etcd, the gateway knows these paths, but always responds with `Not Found`.
        b"kv/rangestream" | b"kv/range_stream" => Method::RangeStream,
        b"kv/put" => Method::Put,
        b"kv/deleterange" => Method::DeleteRange,
        b"kv/txn" => Method::Txn,
        b"kv/compaction" => Method::Compact,
        b"watch" => Method::Watch,
        b"lease/grant" => Method::LeaseGrant,
        b"lease/revoke" | b"kv/lease/revoke" => Method::LeaseRevoke,
        b"lease/keepalive" => Method::LeaseKeepAlive,
        b"lease/timetolive" | b"kv/lease/timetolive" => Method::LeaseTimeToLive,
        b"lease/leases" | b"kv/lease/leases" => Method::LeaseLeases,
        b"cluster/member/add" => Method::MemberAdd,
        b"cluster/member/remove" => Method::MemberRemove,
        b"cluster/member/update" => Method::MemberUpdate,
        b"cluster/member/list" => Method::MemberList,
        b"cluster/member/promote" => Method::MemberPromote,
        b"maintenance/alarm" => Method::Alarm,
        b"maintenance/status" => Method::Status,
        b"maintenance/defragment" => Method::Defragment,
        b"maintenance/hash" => Method::Hash,
        b"maintenance/hashkv" => Method::HashKv,
        b"maintenance/snapshot" => Method::Snapshot,
        b"maintenance/transfer-leadership" => Method::MoveLeader,
        b"maintenance/downgrade" => Method::Downgrade,
        b"auth/enable" => Method::AuthEnable,
        b"auth/disable" => Method::AuthDisable,
        b"auth/status" => Method::AuthStatus,
        b"auth/authenticate" => Method::Authenticate,
        b"auth/user/add" => Method::UserAdd,
        b"auth/user/get" => Method::UserGet,
        b"auth/user/list" => Method::UserList,
        b"auth/user/delete" => Method::UserDelete,
        b"auth/user/changepw" => Method::UserChangePassword,
        b"auth/user/grant" => Method::UserGrantRole,
        b"auth/user/revoke" => Method::UserRevokeRole,
        b"auth/role/add" => Method::RoleAdd,
        b"auth/role/get" => Method::RoleGet,
        b"auth/role/list" => Method::RoleList,
        b"auth/role/delete" => Method::RoleDelete,
        b"auth/role/grant" => Method::RoleGrantPermission,
        b"auth/role/revoke" => Method::RoleRevokePermission,
        b"lock/lock" => Method::Lock,
        b"lock/unlock" => Method::Unlock,
        b"election/campaign" => Method::Campaign,
        b"election/proclaim" => Method::Proclaim,
        b"election/leader" => Method::Leader,
        b"election/observe" => Method::Observe,
        b"election/resign" => Method::Resign,
        _ => return None,
    })
}

/// The HTTP status code and reason phrase of an error.
#[must_use]
pub const fn http_status(code: Code) -> (u16, &'static str) {
    match code {
        Code::Ok => (200, "OK"),
        Code::InvalidArgument | Code::OutOfRange => (400, "Bad Request"),
        Code::Unauthenticated => (401, "Unauthorized"),
        Code::PermissionDenied => (403, "Forbidden"),
        Code::NotFound => (404, "Not Found"),
        Code::Cancelled => (408, "Request Timeout"),
        Code::AlreadyExists | Code::Aborted => (409, "Conflict"),
        Code::FailedPrecondition => (412, "Precondition Failed"),
        Code::ResourceExhausted => (429, "Too Many Requests"),
        Code::Unknown | Code::Internal | Code::DataLoss => (500, "Internal Server Error"),
        Code::Unimplemented => (501, "Not Implemented"),
        Code::Unavailable => (503, "Service Unavailable"),
        Code::DeadlineExceeded => (504, "Gateway Timeout"),
    }
}

/// Appends the body of an error response.
pub fn push_rejection(out: &mut Vec<u8>, status: &Status) {
    out.extend_from_slice(b"{\"error\":");
    push_string(out, status.message.as_bytes());
    out.extend_from_slice(b",\"message\":");
    push_string(out, status.message.as_bytes());
    out.extend_from_slice(b",\"code\":");
    push_u64(out, status.code as u64);
    out.push(b'}');
}

/// Appends the last line of a stream that ends with an error.
pub fn push_stream_rejection(out: &mut Vec<u8>, status: &Status) {
    let (http_code, http_status) = http_status(status.code);
    out.extend_from_slice(b"{\"error\":{\"grpc_code\":");
    push_u64(out, status.code as u64);
    out.extend_from_slice(b",\"http_code\":");
    push_u64(out, http_code.into());
    out.extend_from_slice(b",\"message\":");
    push_string(out, status.message.as_bytes());
    out.extend_from_slice(b",\"http_status\":");
    push_string(out, http_status.as_bytes());
    out.extend_from_slice(b"}}");
}
