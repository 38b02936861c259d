//! Cases of `ringbench fleet` that run with ringd and with etcd.

use std::path::Path;

use ringd_messages::v3::{LeaseLeasesResponse, LeaseRevokeRequest, Method, PermissionType, RangeResponse};
use ringd_testkit::bench::fleet::{Fleet, secure_targets};
use ringd_testkit::bench::secure::{secure_clients, secure_peers};
use ringd_testkit::cluster::Cluster;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{FailoverClient, Metadata, put_request, range_request};
use ringd_testkit::{wait_for, wait_until};
use serde_json::{Value, json};

/// No lease ends on a busy machine, and the measurement lasts until the test ends it.
pub const PATIENT: [&str; 3] = ["--ttl=10m", "--duration=200s", "--timeout=90s"];

/// Starts workers in groups of five, and waits until they have registered.
pub fn registered(targets: &[String], flags: &[&str]) -> Fleet {
    let mut fleet = Fleet::start(targets, &[&["--workers=12", "--group-size=5"], flags].concat());
    assert!(fleet.notice("registered").is_some(), "{}", fleet.report());
    fleet
}

pub fn keys(member: &GrpcClient, metadata: Metadata<'_>) -> RangeResponse {
    member.call_with(metadata, &range_request("/", "0")).expect("a range")
}

/// Waits until each of the 15 watched keys was written.
pub fn wait_for_writes(member: &GrpcClient, metadata: Metadata<'_>) {
    wait_until("the watched keys", || keys(member, metadata).kvs.iter().filter(|pair| pair.lease == 0).count() >= 15);
}

pub fn has_failure(report: &Value, kind: &str) -> bool {
    report["failures"].as_array().expect("a list").iter().any(|failure| failure["kind"] == kind)
}

/// One member with mutual TLS and auth, and the flags for a user who may only use `/ringbench/`.
fn secure_member(program: &Path) -> (Cluster, Vec<String>, impl Sized + use<>) {
    // With the usual timeout, etcd would take that long to elect itself.
    let mut cluster = Cluster::new(1, &["--election-timeout=1000"]);
    let certificates = secure_peers(&mut cluster);
    let mut flags = secure_targets(&secure_clients(&mut cluster, &certificates), &certificates);
    flags.push("--user=worker:worker".to_owned());

    cluster.nodes[0].program = program.to_owned();
    cluster.restart(0);
    let mut client = FailoverClient::new(&cluster.addresses(), 0);
    wait_for("the member to serve", || client.call(&put_request("/ringbench/other", "stays")));
    cluster.grpc(0).enable_auth(&[("worker", PermissionType::ReadWrite, "/ringbench/", "/ringbench0")]);
    (cluster, flags, certificates)
}

fn log_in(cluster: &Cluster) -> (GrpcClient, String) {
    let member = cluster.grpc(0);
    let token = member.log_in("root", "root").expect("a token");
    (member, token)
}

fn assert_is_clean(cluster: &Cluster) {
    let (member, token) = log_in(cluster);
    let names: Vec<_> = keys(&member, &[("token", &token)]).kvs.into_iter().map(|pair| pair.key).collect();
    assert_eq!(names, [b"/ringbench/other"]);

    let leases: LeaseLeasesResponse = member.call_empty(Method::LeaseLeases, &[("token", &token)]).expect("leases");
    assert_eq!(leases.leases, []);
}

pub fn check_restart(program: &Path) {
    let (mut cluster, targets, _certificates) = secure_member(program);
    let mut fleet = registered(&targets, &[&PATIENT[..], &["--rate=50"]].concat());
    let (member, token) = log_in(&cluster);
    wait_for_writes(&member, &[("token", &token)]);

    cluster.kill(0);
    fleet.notice("outage");
    cluster.restart(0);
    fleet.notice("returned");

    let report = fleet.finish();
    assert_eq!(report["problems"], json!([]), "{report}");
    assert_eq!(report["outages"][0]["workers"], 12, "{report}");
    assert!(report["outages"][0]["seconds"].is_f64() && has_failure(&report, "interrupted"), "{report}");
    // The smallest group has two workers.
    assert!(report["events"].as_u64() >= report["writes"].as_u64().map(|writes| 2 * writes), "{report}");
    assert_is_clean(&cluster);
}

pub fn check_revoked_lease(program: &Path) {
    let (cluster, targets, _certificates) = secure_member(program);
    let fleet = registered(&targets, &PATIENT);

    let (member, token) = log_in(&cluster);
    let id = keys(&member, &[("token", &token)]).kvs.iter().map(|pair| pair.lease).max().expect("a key");
    member.call_with(&[("token", &token)], &LeaseRevokeRequest { id }).expect("a revocation");

    // No renewal is due yet, so only the check at the end can notice the loss.
    let report = fleet.finish();
    assert_eq!(report["problems"], json!(["lost leases: 1"]), "{report}");
    assert_is_clean(&cluster);
}
