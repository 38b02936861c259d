//! gRPC status codes, and the errors of the v3 API. If etcd has the same error, the text is that of etcd, because
//! clients distinguish errors by their text.

use std::borrow::Cow;

use prost::DecodeError;

use super::proto::Malformed;
use crate::core::state::quota::PrefixQuota;
use crate::core::v3::Rejection;
use crate::core::v3::auth::AuthStoreRejection;

/// gRPC's status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Code {
    Ok = 0,
    Cancelled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

impl Code {
    const ALL: [Self; 17] = [
        Self::Ok,
        Self::Cancelled,
        Self::Unknown,
        Self::InvalidArgument,
        Self::DeadlineExceeded,
        Self::NotFound,
        Self::AlreadyExists,
        Self::PermissionDenied,
        Self::ResourceExhausted,
        Self::FailedPrecondition,
        Self::Aborted,
        Self::OutOfRange,
        Self::Unimplemented,
        Self::Internal,
        Self::Unavailable,
        Self::DataLoss,
        Self::Unauthenticated,
    ];

    #[must_use]
    pub fn numbered(number: usize) -> Option<Self> {
        Self::ALL.get(number).copied()
    }
}

/// The error of a call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code:?}: {message}")]
pub struct Status {
    pub code: Code,
    pub message: Cow<'static, str>,
}

impl Status {
    /// An error with a formatted text.
    #[must_use]
    pub const fn new(code: Code, message: String) -> Self {
        Self { code, message: Cow::Owned(message) }
    }

    /// An error with a fixed text.
    #[must_use]
    pub const fn fixed(code: Code, message: &'static str) -> Self {
        Self { code, message: Cow::Borrowed(message) }
    }

    /// Whether the error is about a missing or invalid login, or a missing permission. A member that hasn't applied the
    /// latest changes of users and roles may return such an error by mistake.
    pub fn is_about_rights(&self) -> bool {
        matches!(self.code, Code::PermissionDenied | Code::Unauthenticated)
            || [USER_NAME_EMPTY, OLD_AUTH_REVISION].contains(self)
    }

    /// The error as Go prints it, for the `cancel_reason` of a watch.
    pub fn as_text(&self) -> String {
        format!("rpc error: code = {:?} desc = {}", self.code, self.message)
    }
}

/// The error for a write that would exceed the quota of a prefix.
pub(crate) fn prefix_full(PrefixQuota { prefix, bytes }: &PrefixQuota) -> Status {
    let text = format!(
        "etcdserver: the write would exceed the quota of {bytes} bytes for the prefix {prefix}; delete keys with this prefix, \
         or raise --ringd-quota-prefix"
    );
    Status::new(Code::ResourceExhausted, text)
}

impl From<Malformed> for Status {
    fn from(error: Malformed) -> Self {
        Self::new(Code::Internal, format!("grpc: error unmarshalling request: {error}"))
    }
}

impl From<DecodeError> for Status {
    fn from(error: DecodeError) -> Self {
        Self::new(Code::Internal, format!("grpc: error unmarshalling request: {error}"))
    }
}

impl From<Rejection> for Status {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Compacted => COMPACTED,
            Rejection::FutureRevision => FUTURE_REVISION,
            Rejection::LeaseNotFound => LEASE_NOT_FOUND,
            Rejection::LeaseExists => LEASE_EXISTS,
            Rejection::LeaseTtlTooLarge => LEASE_TTL_TOO_LARGE,
            Rejection::KeyNotFound => KEY_NOT_FOUND,
            Rejection::KeyMissing => KEY_MISSING,
            Rejection::ValueProvided => VALUE_PROVIDED,
            Rejection::LeaseProvided => LEASE_PROVIDED,
            Rejection::DuplicateKey => DUPLICATE_KEY,
            Rejection::TooManyOps => TOO_MANY_OPS,
            Rejection::NoSpace => NO_SPACE,
            Rejection::Corrupt => CORRUPT,
            Rejection::EmptyRange => EMPTY_WATCH_RANGE,
            Rejection::Auth(rejection) => rejection.into(),
        }
    }
}

impl From<AuthStoreRejection> for Status {
    fn from(rejection: AuthStoreRejection) -> Self {
        match rejection {
            AuthStoreRejection::UserNameMissing => USER_NAME_EMPTY,
            AuthStoreRejection::PermissionDenied => PERMISSION_DENIED,
            AuthStoreRejection::OldRevision => OLD_AUTH_REVISION,
            AuthStoreRejection::NotEnabled => AUTH_NOT_ENABLED,
            AuthStoreRejection::NoRootUser => NO_ROOT_USER,
            AuthStoreRejection::RootWithoutRole => ROOT_WITHOUT_ROLE,
            AuthStoreRejection::InvalidManagement => INVALID_AUTH_MANAGEMENT,
            AuthStoreRejection::UserExists => USER_EXISTS,
            AuthStoreRejection::UserNotFound => USER_NOT_FOUND,
            AuthStoreRejection::RoleNameMissing => ROLE_NAME_EMPTY,
            AuthStoreRejection::RoleExists => ROLE_EXISTS,
            AuthStoreRejection::RoleNotFound => ROLE_NOT_FOUND,
            AuthStoreRejection::RoleNotGranted => ROLE_NOT_GRANTED,
            AuthStoreRejection::PermissionNotGranted => PERMISSION_NOT_GRANTED,
        }
    }
}

/// Defines errors with a fixed text.
macro_rules! rejections {
    ($($name:ident = $code:ident $message:literal;)*) => {
        $(
            #[doc = $message]
            pub const $name: Status = Status::fixed(Code::$code, $message);
        )*
    };
}

pub(crate) const MEMBER_BEHIND: Status =
    Status::fixed(Code::Unavailable, "etcdserver: this member can't keep up with the cluster: use another member");

pub(crate) const SNAPSHOT_CANCELLED: Status = Status::fixed(
    Code::Unavailable,
    "etcdserver: the snapshot was cancelled, because writes need the space of the compacted revisions that it kept: try again with a \
     faster connection",
);

rejections! {
    KEY_MISSING = InvalidArgument "etcdserver: key is not provided";
    KEY_NOT_FOUND = InvalidArgument "etcdserver: key not found";
    VALUE_PROVIDED = InvalidArgument "etcdserver: value is provided";
    LEASE_PROVIDED = InvalidArgument "etcdserver: lease is provided";
    TOO_MANY_OPS = InvalidArgument "etcdserver: too many operations in txn request";
    DUPLICATE_KEY = InvalidArgument "etcdserver: duplicate key given in txn request";
    INVALID_SORT = InvalidArgument "etcdserver: invalid sort option";
    TOO_LARGE = InvalidArgument "etcdserver: request is too large";
    COMPACTED = OutOfRange "etcdserver: mvcc: required revision has been compacted";
    FUTURE_REVISION = OutOfRange "etcdserver: mvcc: required revision is a future revision";
    LEASE_NOT_FOUND = NotFound "etcdserver: requested lease not found";
    LEASE_EXISTS = FailedPrecondition "etcdserver: lease already exists";
    LEASE_TTL_TOO_LARGE = OutOfRange "etcdserver: too large lease TTL";
    // This is the `cancel_reason` of a watch that isn't created.
    EMPTY_WATCH_RANGE = Unknown "mvcc: watcher range is empty";
    BAD_MEMBER_URLS = InvalidArgument "etcdserver: given member URLs are invalid";
    MEMBER_EXISTS = FailedPrecondition "etcdserver: member ID already exist";
    PEER_URL_EXISTS = FailedPrecondition "etcdserver: Peer URLs already exists";
    MEMBER_NOT_FOUND = NotFound "etcdserver: member not found";
    TOO_MANY_LEARNERS = FailedPrecondition "etcdserver: too many learner members in cluster";
    NOT_LEARNER = FailedPrecondition "etcdserver: can only promote a learner member";
    LEARNER_NOT_IN_SYNC = FailedPrecondition "etcdserver: can only promote a learner member which is in sync with leader";
    UNHEALTHY = Unavailable "etcdserver: unhealthy cluster";
    NOT_LEADER = FailedPrecondition "etcdserver: not leader";
    BAD_TRANSFEREE = FailedPrecondition "etcdserver: bad leader transferee";
    CORRUPT = DataLoss "etcdserver: corrupt cluster";
    // etcd gives these four errors no code.
    LOCK_EXPIRED = Unknown "mutex: session is expired";
    ELECTION_NOT_LEADER = Unknown "election: not leader";
    ELECTION_NO_LEADER = Unknown "election: no leader";
    LEADER_MISSING = Unknown "\"leader\" field must be provided";
    USER_NAME_EMPTY = InvalidArgument "etcdserver: user name is empty";
    PERMISSION_DENIED = PermissionDenied "etcdserver: permission denied";
    INVALID_TOKEN = Unauthenticated "etcdserver: invalid auth token";
    OLD_AUTH_REVISION = InvalidArgument "etcdserver: revision of auth store is old";
    AUTH_NOT_ENABLED = FailedPrecondition "etcdserver: authentication is not enabled";
    AUTH_FAILED = InvalidArgument "etcdserver: authentication failed, invalid user ID or password";
    NO_PASSWORD_USER = Unknown "auth: authentication failed, password was given for no password user";
    NO_ROOT_USER = FailedPrecondition "etcdserver: root user does not exist";
    ROOT_WITHOUT_ROLE = FailedPrecondition "etcdserver: root user does not have root role";
    INVALID_AUTH_MANAGEMENT = InvalidArgument "etcdserver: invalid auth management";
    USER_EXISTS = FailedPrecondition "etcdserver: user name already exists";
    USER_NOT_FOUND = FailedPrecondition "etcdserver: user name not found";
    ROLE_NAME_EMPTY = InvalidArgument "etcdserver: role name is empty";
    ROLE_EXISTS = FailedPrecondition "etcdserver: role name already exists";
    ROLE_NOT_FOUND = FailedPrecondition "etcdserver: role name not found";
    ROLE_NOT_GRANTED = FailedPrecondition "etcdserver: role is not granted to the user";
    PERMISSION_NOT_GRANTED = FailedPrecondition "etcdserver: permission is not granted to the role";
    // For a `RoleGrantPermission` without a permission. etcd 3.4 crashes then, and later releases return this error.
    PERMISSION_MISSING = InvalidArgument "etcdserver: permission not given";
    MALFORMED_DOWNGRADE_VERSION = InvalidArgument "etcdserver: wrong downgrade target version format";
    BAD_DOWNGRADE_VERSION = InvalidArgument "etcdserver: invalid downgrade target version";
    NO_CLUSTER_VERSION = FailedPrecondition "etcdserver: cluster version not found during downgrade";
    DOWNGRADE_IN_PROGRESS = FailedPrecondition "etcdserver: cluster has a downgrade job in progress";
    UNKNOWN_METHOD = Unknown "etcdserver: unknown method";
    NO_SUCH_PATH = NotFound "Not Found";
    NO_SPACE = ResourceExhausted "etcdserver: mvcc: database space exceeded";
    TOO_MANY_REQUESTS = ResourceExhausted "etcdserver: too many requests";
    NO_LEADER = Unavailable "etcdserver: no leader";
    LEADER_CHANGED = Unavailable "etcdserver: leader changed";
    STATE_DIFFERS = Unavailable "etcdserver: this member's state differs from that of the majority: use another member";
    STATE_REPLACED = Unavailable "etcdserver: the leader replaced this member's state during the snapshot: try again";
    STOPPED = Unavailable "etcdserver: server stopped";
    TIMEOUT = Unavailable "etcdserver: request timed out";
    TIMEOUT_LEADER_FAILED = Unavailable "etcdserver: request timed out, possibly due to previous leader failure";
    TIMEOUT_CONNECTION_LOST = Unavailable "etcdserver: request timed out, possibly due to connection lost";
    DEADLINE_EXCEEDED = DeadlineExceeded "context deadline exceeded";
}
