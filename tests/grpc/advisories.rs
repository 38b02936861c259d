//! Security advisories of etcd: clients attempt the actions that an affected etcd permits.

use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{put_request, range_request, txn_request, watch_request};
use ringd_testkit::{Instance, Server};

use super::common::start;

const DENIED: &str = "PERMISSION_DENIED etcdserver: permission denied";

/// Starts a server with the user `al`, who can read and write `own`, and only write `writable`. Returns the user's
/// token.
fn start_with_user() -> (Instance, Server, GrpcClient, String) {
    let (instance, server, client) = start(&[]);
    for key in ["other", "writable"] {
        client.call(&put_request(key, "secret")).expect("a put");
    }
    let lease = client.call(&LeaseGrantRequest { id: 7, ttl: 600 }).expect("a lease");
    client.call(&PutRequest { lease: lease.id, ..put_request("other", "secret") }).expect("a key with a lease");
    client.enable_auth(&[("al", PermissionType::ReadWrite, "own", ""), ("al", PermissionType::Write, "writable", "")]);
    let token = client.log_in("al", "al").expect("a token");
    (instance, server, client, token)
}

/// CVE-2026-33343
#[test]
fn nested_transactions_need_permission_for_their_keys() {
    let (_instance, _server, client, token) = start_with_user();
    let call = |operation| {
        let nested = |inner| txn_request([RequestOpKind::RequestTxn(inner)]);
        let request = nested(nested(txn_request([operation])));
        client.call_with(&[("token", &token)], &request).map(drop).map_err(|status| status.to_string())
    };
    for (key, expected) in [("own", Ok(())), ("other", Err(DENIED.to_owned()))] {
        assert_eq!(call(RequestOpKind::RequestRange(range_request(key, ""))), expected, "{key}");
        assert_eq!(call(RequestOpKind::RequestPut(put_request(key, "1"))), expected, "{key}");
    }
}

/// CVE-2026-44283
#[test]
fn puts_in_transactions_neither_return_values_nor_use_leases_without_permission() {
    let (_instance, _server, client, token) = start_with_user();
    let put = put_request("writable", "1");
    for (request, expected) in [
        (put.clone(), None),
        (PutRequest { prev_kv: true, ..put.clone() }, Some(DENIED)),
        (PutRequest { lease: 7, ..put }, Some(DENIED)),
    ] {
        let txn = txn_request([RequestOpKind::RequestPut(request.clone())]);
        let refusal = client.call_with(&[("token", &token)], &txn).err().map(|status| status.to_string());
        assert_eq!(refusal.as_deref(), expected, "{request:?}");
    }
}

/// CVE-2026-73499
#[test]
fn a_watch_without_an_end_needs_permission_for_all_keys() {
    let (_instance, _server, client, token) = start_with_user();
    for (end, is_allowed) in [("", true), ("\0", false)] {
        let request = WatchRequest { request_union: Some(WatchRequestKind::CreateRequest(watch_request("own", end))) };
        let watch = client.start(Method::Watch, &[("token", &token)], &request, false);
        assert_eq!(!watch.response::<WatchResponse>(0).canceled, is_allowed, "{end:?}");
    }
}
