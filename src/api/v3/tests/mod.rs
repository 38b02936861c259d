//! Compares requests and responses with those of the protobuf library.

mod services;

use proptest::prelude::*;
use prost::Message;
use ringd_messages::v3::{self as pb, KeyValue, ResponseHeader};
use ringd_storage::ids::{ClusterId, LeaseId, MemberId, Revision, Term, UnixNanos};
use ringd_storage::payload::v3::{
    Compare, DeleteRange, KeyRange, Op, Operand, Put, Range, Relation, SortOrder, SortTarget, Txn, Write,
};

use super::response::{Origin, ResponsePieces, fits, push_response};
use super::watch::{CreateWatch, NO_WATCH, WatchCommand, WatchStatus};
use super::{kv, lease, watch};
use crate::core::v3::{ApplyContext, Body, LeaseView, Mvcc, Response, WatchRequest};

const ORIGIN: Origin = Origin { cluster: ClusterId::new(1 << 60), member: MemberId::new(7), term: Term::new(300) };
const OPS_MAX: usize = 128;

fn op(kind: pb::RequestOpKind) -> pb::RequestOp {
    pb::RequestOp { request: Some(kind) }
}

fn pb_put(key: &[u8], value: &[u8]) -> pb::PutRequest {
    pb::PutRequest { key: key.to_vec(), value: value.to_vec(), ..pb::PutRequest::default() }
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { cluster_id: 1 << 60, member_id: 7, revision, raft_term: 300 })
}

/// Reads a message, and checks that the library writes the same bytes for it.
fn decoded<M: Message + Default>(bytes: &[u8]) -> M {
    let message = M::decode(bytes).expect("a message");
    assert_eq!(message.encode_to_vec(), bytes);
    message
}

/// All pieces of a counted response.
fn joined(mut pieces: ResponsePieces) -> Vec<u8> {
    let mut all = Vec::new();
    while let Some((first, second)) = pieces.next_piece() {
        all.extend_from_slice(first);
        all.extend_from_slice(second);
    }
    assert_eq!(pieces.length(), all.len());
    all
}

/// Writes a response at once and in pieces, and reads it.
fn responded<M: Message + Default>(response: &Response) -> M {
    let mut out = Vec::new();
    push_response(&mut out, ORIGIN, response);
    assert!(fits(response, 1000) && !fits(response, out.len() - 1));

    let mut pieces = ResponsePieces::new(ORIGIN, response.clone());
    while pieces.count_step(1).is_more() {}
    assert_eq!(joined(pieces), out);
    let mut unread = ResponsePieces::new(ORIGIN, response.clone());
    while unread.drop_part(1).is_more() {}
    assert!(unread.next_piece().is_none_or(|(_, kv)| kv.is_empty()));
    decoded(&out)
}

/// A store with a lease, two versions of `a`, the last with the value `1` and the lease, and `b` with 200 bytes, at revision 4.
fn store() -> Mvcc {
    let mut store = Mvcc::new(0);
    apply(&mut store, &Write::LeaseGrant { id: LeaseId::new(-5), ttl: 60 });
    apply(&mut store, &Write::Put(Put::new(b"a", b"0")));
    apply(&mut store, &Write::Put(Put { lease: LeaseId::new(-5), ..Put::new(b"a", b"1") }));
    apply(&mut store, &Write::Put(Put::new(b"b", &[b'x'; 200])));
    store
}

fn apply(store: &mut Mvcc, write: &Write<'_>) -> Response {
    let context = ApplyContext { at: UnixNanos::new(1), term: Term::new(1), is_awaited: true };
    let mut done = store.apply(write, context);
    loop {
        match done {
            Some(result) => return result.expect("the write is valid"),
            None => done = store.resume(),
        }
    }
}

fn a() -> KeyValue {
    KeyValue { key: b"a".to_vec(), create_revision: 2, mod_revision: 3, version: 2, value: b"1".to_vec(), lease: -5 }
}

fn b() -> KeyValue {
    KeyValue { key: b"b".to_vec(), create_revision: 4, mod_revision: 4, version: 1, value: vec![b'x'; 200], lease: 0 }
}

#[test]
fn responses_to_writes_have_the_previous_keys() {
    let mut store = store();
    let put = apply(&mut store, &Write::Put(Put { prev_kv: true, ..Put::new(b"a", b"2") }));
    assert_eq!(responded::<pb::PutResponse>(&put), pb::PutResponse { header: header(5), prev_kv: Some(a()) });
    let delete = DeleteRange { range: KeyRange { key: b"b", end: b"\0" }, prev_kv: true };
    let deleted = apply(&mut store, &Write::DeleteRange(delete));
    let expected = pb::DeleteRangeResponse { header: header(6), deleted: 1, prev_kvs: vec![b()] };
    assert_eq!(responded::<pb::DeleteRangeResponse>(&deleted), expected);
    let compacted = apply(&mut store, &Write::Compact { revision: 3 });
    assert_eq!(responded::<pb::HeadOnly>(&compacted).header, header(6));
}

#[test]
fn responses_to_ranges_have_keys_and_counts() {
    let store = store();
    for keys_only in [false, true] {
        for (limit, count_only) in [(0, false), (1, false), (0, true)] {
            let range = KeyRange { key: b"a", end: b"\0" };
            let response = store.range(&Range { keys_only, limit, count_only, ..Range::new(range) }).unwrap();
            let mut kvs = if count_only { vec![] } else { vec![a(), b()] };
            if limit == 1 {
                kvs.truncate(1);
            }
            if keys_only {
                kvs.iter_mut().for_each(|kv| (kv.value, kv.lease) = (Vec::new(), 0));
            }
            let expected = pb::RangeResponse { header: header(4), kvs, more: limit == 1, count: 2 };
            assert_eq!(responded::<pb::RangeResponse>(&response), expected);
        }
    }
}

#[test]
fn the_last_part_of_a_stream_has_the_header_and_the_count() {
    let store = store();
    for keys_only in [false, true] {
        let range = Range::new(KeyRange { key: b"a", end: b"\0" });
        let response = store.range(&Range { keys_only, ..range }).unwrap();
        let Body::Range(found) = &response.body else { panic!("{response:?}") };
        let part = |numbers: std::ops::Range<usize>, last| {
            let part = joined(ResponsePieces::range_part(found.kvs[numbers].to_vec(), keys_only, last));
            decoded::<pb::RangeStreamResponse>(&part).range_response.expect("a part")
        };
        let [mut a, mut b] = [a(), b()];
        if keys_only {
            [&mut a, &mut b].into_iter().for_each(|kv| (kv.value, kv.lease) = (Vec::new(), 0));
        }
        assert_eq!(part(0..1, None), pb::RangeResponse { kvs: vec![a], ..pb::RangeResponse::default() });
        let last = pb::RangeResponse { header: header(4), kvs: vec![b], more: false, count: 2 };
        assert_eq!(part(1..2, Some((ORIGIN, &response))), last);
        assert!(part(0..0, Some((ORIGIN, &response))).kvs.is_empty());
    }
}

/// As recorded from etcd: the operations' headers only have a revision, and that of a nested transaction is empty.
#[test]
fn responses_to_transactions_have_one_for_each_operation() {
    use pb::ResponseOpKind::{ResponseDeleteRange, ResponsePut, ResponseRange, ResponseTxn};
    let (all, one) = (KeyRange { key: b"a", end: b"\0" }, KeyRange::one(b"b"));
    let inner = Txn { success: vec![Op::Range(Range::new(all))], ..Txn::default() };
    let success = vec![
        Op::Put(Put { prev_kv: true, ..Put::new(b"c", b"") }),
        Op::Txn(inner),
        Op::DeleteRange(DeleteRange { range: one, prev_kv: true }),
    ];
    let response = apply(&mut store(), &Write::Txn(Txn { success, ..Txn::default() }));
    let header_of = |revision| Some(ResponseHeader { revision, ..ResponseHeader::default() });
    let c = KeyValue { key: b"c".to_vec(), create_revision: 5, mod_revision: 5, version: 1, ..KeyValue::default() };
    let op = |kind| pb::ResponseOp { response: Some(kind) };
    let range = pb::RangeResponse { header: header_of(5), kvs: vec![a(), b(), c], more: false, count: 3 };
    let inner = pb::TxnResponse { header: header_of(0), succeeded: true, responses: vec![op(ResponseRange(range))] };
    let delete = pb::DeleteRangeResponse { header: header_of(5), deleted: 1, prev_kvs: vec![b()] };
    let responses = vec![
        op(ResponsePut(pb::PutResponse { header: header_of(5), prev_kv: None })),
        op(ResponseTxn(inner)),
        op(ResponseDeleteRange(delete)),
    ];
    let expected = pb::TxnResponse { header: header(5), succeeded: true, responses };
    assert_eq!(responded::<pb::TxnResponse>(&response), expected);
}

#[test]
fn lease_messages_are_read_and_written() {
    let revision = Revision::new(4);
    let grant = pb::LeaseGrantRequest { ttl: -3, id: 0 }.encode_to_vec();
    let write = lease::grant(&grant, 2, LeaseId::new(99)).unwrap();
    assert_eq!(write, Write::LeaseGrant { id: LeaseId::new(99), ttl: 2 });
    let granted = apply(&mut store(), &write);
    let expected = pb::LeaseGrantResponse { header: header(4), id: 99, ttl: 2, error: String::new() };
    assert_eq!(responded::<pb::LeaseGrantResponse>(&granted), expected);
    let grant = pb::LeaseGrantRequest { ttl: 9_000_000_001, id: 1 }.encode_to_vec();
    let rejection = lease::grant(&grant, 2, LeaseId::new(99)).unwrap_err();
    assert_eq!(rejection.to_string(), "OutOfRange: etcdserver: too large lease TTL");

    let id = LeaseId::new(-5);
    let request = pb::LeaseTimeToLiveRequest { id: -5, keys: true }.encode_to_vec();
    assert_eq!(lease::time_to_live(&request), Ok((id, true)));
    assert_eq!(lease::keep_alive(&pb::LeaseKeepAliveRequest { id: -5 }.encode_to_vec()), Ok(id));
    assert_eq!(lease::revoke(&pb::LeaseRevokeRequest { id: -5 }.encode_to_vec()), Ok(Write::LeaseRevoke { id }));

    let mut out = Vec::new();
    let view = LeaseView { granted_ttl: 60, remaining: 0 };
    lease::push_time_to_live(&mut out, ORIGIN, revision, id, Some(view), [&b"a"[..], b"b"]);
    let keys = vec![b"a".to_vec(), b"b".to_vec()];
    let expected = pb::LeaseTimeToLiveResponse { header: header(4), id: -5, ttl: 0, granted_ttl: 60, keys };
    assert_eq!(decoded::<pb::LeaseTimeToLiveResponse>(&out), expected);
    out.clear();
    lease::push_time_to_live(&mut out, ORIGIN, revision, id, None, []);
    let expected = pb::LeaseTimeToLiveResponse { header: header(4), id: -5, ttl: -1, granted_ttl: 0, keys: vec![] };
    assert_eq!(decoded::<pb::LeaseTimeToLiveResponse>(&out), expected);
    out.clear();
    lease::push_keep_alive(&mut out, ORIGIN, revision, id, 60);
    let expected = pb::LeaseKeepAliveResponse { header: header(4), id: -5, ttl: 60 };
    assert_eq!(decoded::<pb::LeaseKeepAliveResponse>(&out), expected);
    out.clear();
    lease::push_leases(&mut out, ORIGIN, revision, [id, LeaseId::new(7)]);
    let leases = vec![pb::LeaseStatus { id: -5 }, pb::LeaseStatus { id: 7 }];
    assert_eq!(decoded::<pb::LeaseLeasesResponse>(&out), pb::LeaseLeasesResponse { header: header(4), leases });
}

#[test]
fn watch_responses_are_written() {
    let mut store = store();
    let range = KeyRange { key: b"a", end: b"\0" };
    let request = WatchRequest { range, start_revision: 3, no_put: false, no_delete: false, prev_kv: true };
    let watcher = store.watch(&request, 0).unwrap();
    apply(&mut store, &Write::DeleteRange(DeleteRange { range: KeyRange::one(b"b"), prev_kv: false }));
    let mut events = Vec::new();
    while events.len() < 3 {
        store.read_watch(watcher, 1 << 20, &mut events);
    }
    let response = |status: &WatchStatus<'_>, revision: u64, events: &[_]| {
        let mut out = Vec::new();
        watch::push_response(&mut out, ORIGIN, Revision::new(revision), status, events);
        assert!(watch::events_len(events) <= out.len() + 5 * events.len());
        decoded::<pb::WatchResponse>(&out)
    };
    let before = KeyValue { mod_revision: 2, version: 1, value: b"0".to_vec(), lease: 0, ..a() };
    let gone = KeyValue { key: b"b".to_vec(), mod_revision: 5, ..KeyValue::default() };
    let event = |kind, kv, prev_kv| pb::Event { kind, kv: Some(kv), prev_kv };
    let all = vec![event(0, a(), Some(before)), event(0, b(), None), event(1, gone, Some(b()))];
    let expected = pb::WatchResponse { header: header(5), watch_id: 9, events: all, ..pb::WatchResponse::default() };
    assert_eq!(response(&WatchStatus::of(9), 5, &events), expected);
    assert_eq!([0, 60, 300, 700].map(|bytes_max| watch::fragment(&events, bytes_max)), [1, 1, 2, 3]);
    assert_eq!(watch::fragment(&[], 9), 0);

    let rest = pb::WatchResponse::default;
    for (status, expected) in [
        (WatchStatus::created(3), pb::WatchResponse { watch_id: 3, created: true, ..rest() }),
        (WatchStatus::canceled(3), pb::WatchResponse { watch_id: 3, canceled: true, ..rest() }),
        (WatchStatus::of(NO_WATCH), pb::WatchResponse { watch_id: -1, ..rest() }),
        (
            WatchStatus::rejected(watch::DUPLICATE_ID),
            pb::WatchResponse {
                watch_id: -1,
                created: true,
                canceled: true,
                cancel_reason: "mvcc: duplicate watch ID provided on the WatchStream".to_owned(),
                ..rest()
            },
        ),
        (
            WatchStatus::compacted(3, Revision::new(4)),
            pb::WatchResponse { watch_id: 3, canceled: true, compact_revision: 4, ..rest() },
        ),
        (WatchStatus { fragment: true, ..WatchStatus::of(0) }, pb::WatchResponse { fragment: true, ..rest() }),
    ] {
        assert_eq!(response(&status, 0, &[]), pb::WatchResponse { header: header(0), ..expected });
    }
}

#[test]
fn watch_requests_are_read() {
    use pb::WatchRequestKind::{CancelRequest, CreateRequest, ProgressRequest};
    let read = |kind| pb::WatchRequest { request_union: Some(kind) }.encode_to_vec();
    let create = pb::WatchCreateRequest {
        range_end: b"\0".to_vec(),
        start_revision: -4,
        progress_notify: true,
        filters: vec![0, 1],
        prev_kv: true,
        watch_id: 8,
        fragment: true,
        ..pb::WatchCreateRequest::default()
    };
    let bytes = read(CreateRequest(create));
    let Ok(Some(WatchCommand::Create(CreateWatch { request, id: 8, progress_notify: true, fragment: true }))) =
        watch::parse_request(&bytes)
    else {
        panic!("{:?}", watch::parse_request(&bytes));
    };
    assert_eq!((request.range, request.start_revision), (KeyRange { key: b"\0", end: b"\0" }, -4));
    assert!(request.no_put && request.no_delete && request.prev_kv);
    // Older libraries write each filter as a field of its own.
    let Ok(Some(WatchCommand::Create(create))) = watch::parse_request(b"\x0a\x05\x0a\x01k\x28\x01") else {
        panic!("a watch")
    };
    assert!(create.request.no_delete && !create.request.no_put);
    let bytes = read(CancelRequest(pb::WatchCancelRequest { watch_id: 5 }));
    assert!(matches!(watch::parse_request(&bytes), Ok(Some(WatchCommand::Cancel(5)))));
    assert!(matches!(watch::parse_request(&read(ProgressRequest(()))), Ok(Some(WatchCommand::Progress))));
    assert!(matches!(watch::parse_request(b""), Ok(None)));
}

#[test]
fn transactions_are_read() {
    use pb::CompareTargetUnion as Union;
    let compare = |target, result, target_union| pb::Compare {
        result,
        target,
        key: b"k".to_vec(),
        range_end: b"m".to_vec(),
        target_union: Some(target_union),
    };
    let inner =
        pb::TxnRequest { failure: vec![op(pb::RequestOpKind::RequestPut(pb_put(b"d", b"e")))], ..Default::default() };
    let delete = pb::DeleteRangeRequest { key: b"k".to_vec(), range_end: vec![], prev_kv: true };
    let range = pb::RangeRequest { key: b"r".to_vec(), ..pb::RangeRequest::default() };
    let message = pb::TxnRequest {
        compare: vec![
            compare(0, 1, Union::Version(4)),
            compare(1, 2, Union::ModRevision(4)),
            compare(2, 3, Union::ModRevision(-4)),
            compare(3, 0, Union::Value(b"v".to_vec())),
            compare(3, 0, Union::Lease(3)),
            compare(4, 0, Union::Lease(3)),
        ],
        success: vec![op(pb::RequestOpKind::RequestTxn(inner)), op(pb::RequestOpKind::RequestDeleteRange(delete))],
        failure: vec![op(pb::RequestOpKind::RequestRange(range))],
    };
    let range = KeyRange { key: b"k", end: b"m" };
    let compare = |relation, operand| Compare { range, relation, operand };
    let inner = Txn { failure: vec![Op::Put(Put::new(b"d", b"e"))], ..Txn::default() };
    let expected = Txn {
        compares: vec![
            compare(Relation::Greater, Operand::Version(4)),
            compare(Relation::Less, Operand::CreateRevision(0)),
            compare(Relation::NotEqual, Operand::ModRevision(-4)),
            compare(Relation::Equal, Operand::Value(b"v")),
            compare(Relation::Equal, Operand::Value(b"")),
            compare(Relation::Equal, Operand::Lease(3)),
        ],
        success: vec![Op::Txn(inner), Op::DeleteRange(DeleteRange { range: KeyRange::one(b"k"), prev_kv: true })],
        failure: vec![Op::Range(Range::new(KeyRange::one(b"r")))],
    };
    assert_eq!(kv::txn(&message.encode_to_vec(), OPS_MAX), Ok(expected));
}

/// As recorded from etcd.
#[test]
fn requests_that_cannot_succeed_have_etcds_errors() {
    let rejected = |result: Result<(), super::status::Status>| result.unwrap_err().to_string();
    let put = |put: pb::PutRequest| rejected(kv::put(&put.encode_to_vec()).map(drop));
    let missing = "InvalidArgument: etcdserver: key is not provided";
    assert_eq!(put(pb_put(b"", b"x")), missing);
    assert_eq!(
        put(pb::PutRequest { ignore_value: true, ..pb_put(b"a", b"x") }),
        "InvalidArgument: etcdserver: value is provided"
    );
    let both = pb::PutRequest { ignore_lease: true, lease: 3, ..pb_put(b"a", b"x") };
    assert_eq!(put(both), "InvalidArgument: etcdserver: lease is provided");
    assert_eq!(rejected(kv::range(b"\x12\x01x").map(drop)), missing);
    assert_eq!(rejected(kv::delete_range(b"\x12\x01x").map(drop)), missing);
    assert_eq!(rejected(kv::range(b"\x0a\x01a\x30\x09").map(drop)), "InvalidArgument: etcdserver: invalid sort option");
    assert_eq!(
        rejected(kv::range(b"\x0a\x05a").map(drop)),
        "Internal: grpc: error unmarshalling request: unexpected EOF"
    );

    let txn = |success: Vec<pb::RequestOp>| {
        let message = pb::TxnRequest { success, ..pb::TxnRequest::default() };
        rejected(kv::txn(&message.encode_to_vec(), OPS_MAX).map(drop))
    };
    let set = |key: &[u8]| op(pb::RequestOpKind::RequestPut(pb_put(key, b"")));
    let many = (0..129_u8).map(|at| set(&[at])).collect();
    assert_eq!(txn(many), "InvalidArgument: etcdserver: too many operations in txn request");
    assert_eq!(txn(vec![set(b"a"), set(b"a")]), "InvalidArgument: etcdserver: duplicate key given in txn request");
    assert_eq!(txn(vec![pb::RequestOp::default()]), "InvalidArgument: etcdserver: key not found");
    assert_eq!(txn(vec![set(b"")]), missing);
}

/// The same as in etcd 3.4.23.
#[test]
fn nested_transactions_share_the_limit_of_operations() {
    let puts = |count: u8| (0..count).map(|at| op(pb::RequestOpKind::RequestPut(pb_put(&[1, at], b"")))).collect();
    let txn = |beside: &[u8], inside: u8| {
        let inner = pb::TxnRequest { success: puts(inside), ..pb::TxnRequest::default() };
        let mut success = vec![op(pb::RequestOpKind::RequestTxn(inner))];
        success.extend(beside.iter().map(|&key| op(pb::RequestOpKind::RequestPut(pb_put(&[key], b"")))));
        kv::txn(&pb::TxnRequest { success, ..pb::TxnRequest::default() }.encode_to_vec(), OPS_MAX).is_ok()
    };
    assert_eq!([txn(&[], 127), txn(&[], 128), txn(&[1, 2], 125), txn(&[1, 2], 126)], [true, false, true, false]);
}

#[test]
fn nested_transactions_have_a_common_limit_that_one_level_cannot_reach() {
    // Both branches have `count` operations on each level.
    let is_accepted = |counts: &[usize]| {
        let read = pb::RequestOpKind::RequestRange(pb::RangeRequest { key: b"k".to_vec(), ..Default::default() });
        let nested = counts.iter().fold(read, |inner, &count| {
            let branch = vec![op(inner); count];
            pb::RequestOpKind::RequestTxn(pb::TxnRequest { success: branch.clone(), failure: branch, compare: vec![] })
        });
        let pb::RequestOpKind::RequestTxn(txn) = nested else { unreachable!("there is a level") };
        kv::txn(&txn.encode_to_vec(), OPS_MAX).is_ok()
    };
    assert_eq!([&[64, 64][..], &[15, 15, 15], &[16, 16, 16]].map(is_accepted), [true, true, false]);
}

#[test]
fn the_depth_of_nested_transactions_is_limited() {
    let nested = |depth: usize| {
        let mut message = pb::TxnRequest::default().encode_to_vec();
        for _ in 1..depth {
            // The field `request_txn` in an operation of the field `success`.
            for tag in [0x22, 0x12] {
                let mut outer = vec![tag];
                prost::encoding::encode_varint(message.len() as u64, &mut outer);
                outer.append(&mut message);
                message = outer;
            }
        }
        kv::txn(&message, OPS_MAX).map(drop)
    };
    assert_eq!(nested(32), Ok(()));
    let rejection = nested(50_000).unwrap_err();
    assert_eq!(rejection.to_string(), "InvalidArgument: etcdserver: too many operations in txn request");
}

prop_compose! {
    fn range_request()(
        bytes in (proptest::collection::vec(any::<u8>(), 1..9), proptest::collection::vec(any::<u8>(), 0..9)),
        numbers in proptest::array::uniform6(any::<i64>()),
        flags in proptest::array::uniform3(any::<bool>()),
        order in 0..3_i32,
        target in 0..5_i32,
    ) -> pb::RangeRequest {
        let [limit, revision, min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] = numbers;
        let [serializable, keys_only, count_only] = flags;
        pb::RangeRequest {
            key: bytes.0, range_end: bytes.1, limit, revision, sort_order: order, sort_target: target, serializable,
            keys_only, count_only, min_mod_revision, max_mod_revision, min_create_revision, max_create_revision,
        }
    }
}

proptest! {
    #[test]
    fn all_fields_of_a_range_are_read(message in range_request()) {
        let expected = Range {
            range: KeyRange { key: &message.key, end: &message.range_end },
            revision: message.revision,
            limit: message.limit,
            order: [None, Some(SortOrder::Ascend), Some(SortOrder::Descend)][message.sort_order as usize],
            target: [
                SortTarget::Key, SortTarget::Version, SortTarget::CreateRevision, SortTarget::ModRevision, SortTarget::Value,
            ][message.sort_target as usize],
            keys_only: message.keys_only,
            count_only: message.count_only,
            min_mod_revision: message.min_mod_revision,
            max_mod_revision: message.max_mod_revision,
            min_create_revision: message.min_create_revision,
            max_create_revision: message.max_create_revision,
        };
        let bytes = message.encode_to_vec();
        let read = kv::range(&bytes).unwrap();
        prop_assert_eq!((read.range, read.is_serializable), (expected, message.serializable));
    }

    #[test]
    fn puts_that_the_library_decodes_are_not_malformed(bytes in proptest::collection::vec(0..40_u8, 0..24)) {
        if pb::PutRequest::decode(&bytes[..]).is_ok_and(|put| !put.key.is_empty()) {
            let read = kv::put(&bytes);
            prop_assert!(read.is_ok() || read.unwrap_err().message.contains("provided"));
        }
    }
}
