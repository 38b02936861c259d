//! The released messages and methods, which can't grow. A message and its successor in `v3.rs` have the same encoding.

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

use crate::method::methods;
use crate::v3;

#[allow(clippy::all, reason = "generated code")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/compat/messages.rs"));
}

/// The fields of each message as data, for code that handles messages of any type.
pub mod schema {
    pub use crate::fields::{FieldKind, FieldSchema, MessageSchema};

    include!(concat!(env!("OUT_DIR"), "/compat/schema.rs"));
}

include!(concat!(env!("OUT_DIR"), "/compat/methods.rs"));

impl From<Method> for v3::Method {
    fn from(method: Method) -> Self {
        Self::at(method.path()).expect("both enums are generated from the same services")
    }
}

#[test]
fn each_released_method_has_a_successor() {
    assert_eq!(Method::ALL.len(), 51);
    for method in Method::ALL {
        assert_eq!(v3::Method::from(*method).names(), method.names());
    }
}
