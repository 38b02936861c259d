//! What the clients have sent and received, with times.

use std::time::Instant;

use prost::Message;
use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcStatus;

#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    Range(RangeRequest),
    RangeStream(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    LeaseGrant(LeaseGrantRequest),
    LeaseRevoke(LeaseRevokeRequest),
}

impl Request {
    pub fn encode(&self) -> (Method, Vec<u8>) {
        match self {
            Self::Range(range) => (Method::Range, range.encode_to_vec()),
            Self::RangeStream(range) => (Method::RangeStream, range.encode_to_vec()),
            Self::Put(put) => (Method::Put, put.encode_to_vec()),
            Self::DeleteRange(delete) => (Method::DeleteRange, delete.encode_to_vec()),
            Self::Txn(txn) => (Method::Txn, txn.encode_to_vec()),
            Self::Compact(compaction) => (Method::Compact, compaction.encode_to_vec()),
            Self::LeaseGrant(grant) => (Method::LeaseGrant, grant.encode_to_vec()),
            Self::LeaseRevoke(revoke) => (Method::LeaseRevoke, revoke.encode_to_vec()),
        }
    }

    /// The request of `Range` or `RangeStream`.
    pub fn range(&self) -> Option<&RangeRequest> {
        match self {
            Self::Range(range) | Self::RangeStream(range) => Some(range),
            _ => None,
        }
    }

    /// Whether the request is answered without a log entry.
    pub fn is_read(&self) -> bool {
        match self {
            Self::Txn(txn) => only_reads(txn),
            _ => self.range().is_some(),
        }
    }
}

fn only_reads(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|operation| match &operation.request {
        Some(RequestOpKind::RequestRange(_)) => true,
        Some(RequestOpKind::RequestTxn(nested)) => only_reads(nested),
        _ => false,
    })
}

#[derive(Clone, Debug, PartialEq)]
pub struct Response {
    /// The only field of the header that is the same on all members.
    pub revision: i64,
    pub body: Body,
}

/// A response without its header. The parts of a `RangeStream` are joined.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    Range(RangeResponse),
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    LeaseGrant(LeaseGrantResponse),
    Empty,
}

#[derive(Clone)]
pub struct Call {
    pub member: usize,
    pub request: Request,
    pub begin: Instant,
    pub end: Instant,
    /// `None` if the member was unavailable or didn't respond in time. A write may then have an effect at any later time.
    pub result: Option<Result<Response, GrpcStatus>>,
}

impl Call {
    /// A write that no recorded client has sent.
    pub fn unanswered(request: Request, begin: Instant) -> Self {
        Self { member: 0, request, begin, end: begin, result: None }
    }

    /// Whether the member has rejected the write for lack of room.
    pub fn is_refused(&self) -> bool {
        matches!(&self.result, Some(Err(status)) if status.code == "RESOURCE_EXHAUSTED") && !self.request.is_read()
    }

    pub fn response(&self) -> Option<&Response> {
        self.result.as_ref()?.as_ref().ok()
    }
}

/// A stream with one watch.
#[derive(Clone)]
pub struct Watch {
    pub member: usize,
    pub request: WatchCreateRequest,
    /// Each response with a time after its arrival.
    pub responses: Vec<(Instant, WatchResponse)>,
    /// The status with which the stream has ended, unless the client has closed it.
    pub ended: Option<GrpcStatus>,
}

/// The state from which a history begins. It has no leases.
#[derive(Clone)]
pub struct Start {
    /// The last entry that the state contains.
    pub index: u64,
    /// All earlier revisions are compacted.
    pub revision: i64,
    pub keys: Vec<KeyValue>,
}

impl Default for Start {
    /// The state of a new cluster.
    fn default() -> Self {
        Self { index: 0, revision: 1, keys: Vec::new() }
    }
}

#[derive(Clone, Default)]
pub struct History {
    pub start: Start,
    pub calls: Vec<Call>,
    pub watches: Vec<Watch>,
}

/// Whether faults or overload explain a status.
pub fn is_unavailable(status: &GrpcStatus) -> bool {
    status.code == "UNAVAILABLE" || status.message == "etcdserver: too many requests"
}
