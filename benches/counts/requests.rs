//! The requests that are counted.

use prost::Message;
use ringd_messages::v3::*;
use ringd_testkit::v3::{put_request, range_request, txn_request};

pub struct Case {
    pub name: &'static str,
    pub has_tls: bool,
    /// The calls of a batch, each with its own key. They fit into one TCP segment of loopback, and so arrive together.
    pub calls: usize,
    /// The batches of a round.
    pub batches: usize,
    pub method: Method,
    /// Encodes the request for a key.
    pub request: fn(&str) -> Vec<u8>,
}

/// Each read and each transaction follows a case that writes its key.
pub const CASES: [Case; 4] = [
    Case { name: "a lone write", has_tls: false, calls: 1, batches: 100, method: Method::Put, request: put },
    Case { name: "a lone read", has_tls: false, calls: 1, batches: 200, method: Method::Range, request: get },
    Case { name: "a put in a batch of 50", has_tls: false, calls: 50, batches: 15, method: Method::Put, request: put },
    Case {
        name: "a transaction with 4 KiB and TLS in a batch of 7",
        has_tls: true,
        calls: 7,
        batches: 25,
        method: Method::Txn,
        request: update,
    },
];

fn put(key: &str) -> Vec<u8> {
    put_request(key, &"v".repeat(128)).encode_to_vec()
}

fn get(key: &str) -> Vec<u8> {
    range_request(key, "").encode_to_vec()
}

/// Like `ringbench v3 txn`: writes the key if it exists, and otherwise reads it.
fn update(key: &str) -> Vec<u8> {
    let exists = Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Mod.into(),
        key: key.to_owned().into(),
        target_union: Some(CompareTargetUnion::ModRevision(0)),
        ..Compare::default()
    };
    let failure = txn_request([RequestOpKind::RequestRange(range_request(key, ""))]).success;
    let put = RequestOpKind::RequestPut(put_request(key, &"v".repeat(4 << 10)));
    TxnRequest { compare: vec![exists], failure, ..txn_request([put]) }.encode_to_vec()
}
