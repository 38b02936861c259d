//! `--ringd-quota-prefix`.

use ringd_messages::v3::*;
use ringd_testkit::Instance;
use ringd_testkit::v3::{delete_request, put_request, txn_request};
use serde_json::json;

use super::common::start;

fn used(instance: &Instance, prefix: &str) -> f64 {
    instance.metric(&format!("ringd_prefix_used_bytes{{prefix=\"{prefix}\"}}"))
}

/// A put whose key and value have this length together.
fn sized(key: &str, bytes: usize) -> PutRequest {
    put_request(key, &"x".repeat(bytes - key.len()))
}

#[test]
fn only_writes_that_exceed_the_quota_of_a_prefix_fail() {
    let (instance, server, client) = start(&["--ringd-quota-prefix=/a/=3kB", "--ringd-quota-prefix", "/a/b/=1kB"]);
    client.call(&sized("/a/b/1", 1000)).expect("the key fits exactly");
    let refused = client.call(&sized("/a/b/2", 10)).expect_err("the inner prefix is full");
    assert_eq!(refused.code, "RESOURCE_EXHAUSTED");
    assert!(refused.message.contains("1000 bytes for the prefix /a/b/; delete keys"), "{refused}");

    // Earlier versions don't count.
    for key in ["/a/1", "/a/2", "/a/1", "/a/1", "/a0", "/a"] {
        client.call(&sized(key, 1000)).expect("the key fits");
    }
    assert!(client.call(&sized("/a/1", 1001)).is_err());
    assert_eq!([used(&instance, "/a/"), instance.metric("ringd_prefix_quota_bytes{prefix=\"/a/\"}")], [3000.0; 2]);
    assert_eq!(instance.request("GET", "/health", "").status, 200);
    assert_eq!(instance.request("PUT", "/v2/keys/a/3", "value=1").status, 201);
    assert!(client.call(&AlarmRequest::default()).expect("a list").alarms.is_empty());

    client.call_empty::<HeadOnly>(Method::Defragment, &[]).expect("a snapshot");
    server.kill();
    let (_server, client) = (instance.start(), instance.grpc());
    assert!(client.call(&sized("/a/3", 1000)).is_err());

    client.call(&delete_request("/a/2", "")).expect("a deletion");
    client.call(&LeaseGrantRequest { ttl: 3600, id: 7 }).expect("a lease");
    client.call(&PutRequest { lease: 7, ..sized("/a/3", 1000) }).expect("a deletion needs no compaction");
    client.call(&LeaseRevokeRequest { id: 7 }).expect("a revocation");
    assert_eq!(used(&instance, "/a/"), 2000.0);
}

#[test]
fn each_full_prefix_is_logged_once() {
    let (_instance, server, client) = start(&["--ringd-quota-prefix=/a/=1000,/ü/=500"]);
    client.call(&sized("/a/1", 900)).expect("a put");
    for key in ["/a/2", "/a/3", "/a/4", "/ü/1"] {
        client.call(&sized(key, 600)).expect_err("the prefix is full");
    }

    server.wait_for_log("uses 0 of 500 bytes: delete keys there, or raise --ringd-quota-prefix");
    let log = server.stderr();
    let lines: Vec<_> = log.lines().filter(|line| line.contains("rejected a write")).collect();
    assert!(
        matches!(lines[..], [a, b] if a.contains("/a/") && a.contains("900 of 1000") && b.contains("/ü/")),
        "{log}"
    );
}

#[test]
fn all_branches_of_a_transaction_count() {
    let (_instance, _server, client) = start(&["--ringd-quota-prefix=/a/=1000"]);
    client.call(&sized("/a/old", 1000)).expect("a put");
    let put = |bytes| RequestOpKind::RequestPut(sized("/a/new", bytes));
    let delete = || RequestOpKind::RequestDeleteRange(delete_request("/a/old", ""));

    let in_failure = TxnRequest { failure: txn_request([put(10)]).success, ..TxnRequest::default() };
    let nested = txn_request([RequestOpKind::RequestTxn(in_failure.clone())]);
    for request in [in_failure, nested, txn_request([delete(), delete(), put(1001)])] {
        assert_eq!(client.call(&request).expect_err("the prefix is full").code, "RESOURCE_EXHAUSTED");
    }
    client.call(&txn_request([delete(), put(1000)])).expect("the prefix keeps its size");
}

#[test]
fn concurrent_writers_exceed_the_quota_by_at_most_one_write() {
    let (instance, _server, client) = start(&["--ringd-quota-prefix=/a/=20000"]);
    let put = |number| client.start(Method::Put, &[], &sized(&format!("/a/{number}"), 1000), true);
    let calls: Vec<_> = (0..200).map(put).collect();

    let accepted = calls.iter().filter(|call| call.status().code == "OK").count();
    assert!((20..=21).contains(&accepted), "{accepted}");
    assert_eq!(used(&instance, "/a/"), accepted as f64 * 1000.0);
}

#[test]
fn objects_in_a_full_prefix_can_be_marked_for_their_deletion() {
    const KEY: &str = "/registry/pods/shop/web";
    let (_instance, _server, client) = start(&["--ringd-quota-prefix=/registry/pods/=2000"]);
    client.call(&sized("/registry/pods/shop/other", 1950)).expect("a put");
    client.call(&sized(KEY, 50)).expect("a put");

    let pod = |field: &str| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {field: "2026-01-01T00:00:00Z"}}).to_string()
    };
    assert!(client.call(&put_request(KEY, &pod("creationTimestamp"))).is_err());
    client.put(KEY, &pod("deletionTimestamp"));

    let encrypted = |bytes| format!("k8s:enc:aescbc:v1:key:{}", "x".repeat(bytes));
    client.put(KEY, &encrypted(200));
    assert!(client.call(&put_request(KEY, &encrypted(400))).is_err());
}
