//! What Kubernetes can still do while the quota is full.

use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{delete_request, put_request, range_request, txn_request};
use ringd_testkit::wait_until;
use serde_json::json;

use super::common::start;

const QUOTA: &str = "--quota-backend-bytes=1000000";
const SIZE: &str = "etcd_mvcc_db_total_size_in_bytes";
const LEASE: &str = "/registry/leases/kube-node-lease/node-1";
const REPORTS: &str = "/registry/shop.example/reports/";

/// Writes a key like kube-apiserver. Returns false if there is no space.
fn write(client: &GrpcClient, key: &str, value: &str) -> bool {
    let revision = client.range(key, "").kvs.first().map_or(0, |kv| kv.mod_revision);
    let compare = Compare {
        key: key.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(CompareTargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let failure = vec![RequestOp { request: Some(RequestOpKind::RequestRange(range_request(key, ""))) }];
    let put = txn_request([RequestOpKind::RequestPut(put_request(key, value))]);

    let result = client.call(&TxnRequest { compare: vec![compare], failure, ..put });
    result.inspect_err(|error| assert_eq!(error.message, "etcdserver: mvcc: database space exceeded")).is_ok()
}

fn long_value() -> String {
    "x".repeat(20_000)
}

/// Writes until there is no space.
fn fill(client: &GrpcClient, key: impl Fn(usize) -> String) {
    assert!((0..100).any(|number| !write(client, &key(number), &long_value())), "the quota has no effect");
}

fn report(number: usize) -> String {
    format!("{REPORTS}shop/r{number}")
}

fn can_grant(client: &GrpcClient) -> bool {
    client.call(&LeaseGrantRequest { ttl: 3600, id: 0 }).is_ok()
}

#[test]
fn kubernetes_renews_deletes_and_compacts_while_the_quota_is_full() {
    let (instance, server, client) = start(&[QUOTA]);
    let in_other_root = ("/tenant/pods/shop/web", "k8s:enc:aescbc:v1:key:secret");
    let existing = [(LEASE, "1"), in_other_root, ("/registry/masterleases/10.0.0.1", "1")];
    existing.iter().for_each(|(key, value)| _ = client.put(key, value));
    fill(&client, report);
    server.wait_for_log(&format!("The largest prefix is {REPORTS}, whose current keys and values take 99 %"));

    assert!(existing.iter().all(|(key, value)| write(&client, key, value)));
    assert!(write(&client, "/registry/leases/kube-system/new", "1") && can_grant(&client));
    assert!(!write(&client, "/registry/configmaps/shop/new", "1"));

    // Updates without end leave room for renewals and deletions.
    fill(&client, |_| report(0));
    assert!((1_125_000.0..1_150_000.0).contains(&instance.metric(SIZE)));
    let marked = json!({"apiVersion": "shop.example/v1", "kind": "Report", "metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    assert!(write(&client, &report(0), &marked.to_string()) && write(&client, LEASE, "2"));

    fill(&client, |_| LEASE.to_owned());
    assert!((1_250_000.0..1_275_000.0).contains(&instance.metric(SIZE)));

    client.call(&delete_request(REPORTS, &format!("{REPORTS}~"))).expect("a deletion");
    assert!(write(&client, "compact_rev_key", "1"));
    let revision = client.range("compact_rev_key", "").kvs[0].mod_revision;
    client.call(&CompactionRequest { revision, physical: false }).expect("a compaction");
    wait_until("the end of the alarm", || instance.metric("ringd_alarm_nospace") == 0.0);
    assert!(write(&client, "/registry/configmaps/shop/new", "1"));
}

#[test]
fn other_clients_get_no_reserve() {
    let (_instance, _server, client) = start(&[QUOTA]);
    let keys = ["/service/postgres/leader", "/dhcp/leases/office/printer"];
    keys.iter().for_each(|key| _ = client.put(key, "1"));
    fill(&client, |number| format!("/logs/{number}"));

    assert!(!keys.iter().any(|key| write(&client, key, "2")));
    assert!(!can_grant(&client) && !write(&client, "compact_rev_key", &long_value()));
    let puts = ["compact_rev_key", "other"].map(|key| RequestOpKind::RequestPut(put_request(key, "1")));
    assert!(client.call(&txn_request(puts)).is_err());
}

#[test]
fn an_alarm_that_the_operator_has_raised_stops_kubernetes() {
    let (_instance, _server, client) = start(&[]);
    client.put(LEASE, "1");
    let alarm = AlarmRequest { action: AlarmAction::Activate.into(), member_id: 0, alarm: AlarmType::NoSpace.into() };
    client.call(&alarm).expect("an alarm");

    assert!(!write(&client, LEASE, "2") && !write(&client, "compact_rev_key", "1"));
}
