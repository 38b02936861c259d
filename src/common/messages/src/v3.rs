//! All messages and methods of `proto/*.proto`.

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

pub use crate::method::CODES;
use crate::method::methods;
pub use crate::properties::{CallKind, Retry};

#[allow(clippy::all, reason = "generated code")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/messages.rs"));
}

/// The fields of each message as data.
#[allow(non_upper_case_globals, reason = "each static has the name of its message")]
pub mod schema {
    pub use crate::fields::{FieldKind, FieldSchema, MessageSchema};

    include!(concat!(env!("OUT_DIR"), "/schema.rs"));
}

include!(concat!(env!("OUT_DIR"), "/methods.rs"));

#[test]
fn paths_name_methods() {
    for method in Method::ALL {
        let (service, name) = method.names();
        assert_eq!(method.path(), format!("/{service}/{name}"));
        assert_eq!(Method::at(method.path()), Some(*method));
    }
}
