//! The messages and methods of etcd's v3 API, for servers, clients and tests. They are defined in `proto/*.proto`, from which
//! `build.rs` generates Rust code.

mod method;
pub mod schema;

pub use generated::authpb::{Permission, UserAddOptions, permission::Type as PermissionType};
/// Any response that has only a header. Encoded messages don't contain the name of their type, so clients can decode
/// all such responses as this type.
pub use generated::etcdserverpb::CompactionResponse as HeadOnly;
pub use generated::etcdserverpb::{HashKvRequest as HashKVRequest, HashKvResponse as HashKVResponse};
pub use generated::etcdserverpb::{
    alarm_request::AlarmAction,
    compare::{CompareResult, CompareTarget, TargetUnion as CompareTargetUnion},
    downgrade_request::DowngradeAction,
    range_request::{SortOrder, SortTarget},
    request_op::Request as RequestOpKind,
    response_op::Response as ResponseOpKind,
    watch_create_request::FilterType,
    watch_request::RequestUnion as WatchRequestKind,
    *,
};
pub use generated::mvccpb::{Event, KeyValue, event::EventType};
pub use generated::{grpc::health::v1::*, v3electionpb::*, v3lockpb::*};
pub use method::{CODES, Method};

#[allow(clippy::all, reason = "generated code")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/messages.rs"));
}

/// The number of a string field of ringd after those of [`StatusResponse`], which says up to when the archive can restore.
#[doc(hidden)]
pub const STATUS_ARCHIVE_TAG: u32 = 1001;
