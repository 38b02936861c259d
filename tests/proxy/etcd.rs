//! A proxy in front of a real etcd, and etcd as a proxy.

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Instance, etcd_program, scratch};

use super::common::{check_readonly, check_requests, check_watches, endpoints};

#[test]
fn a_proxy_of_etcd_forwards_requests_and_watches() {
    let scratch = scratch();
    let mut upstream = Cluster::new(1, &["--enable-v2"]).with_elections();
    upstream.nodes[0].program = etcd_program();
    upstream.bootstrap(&[0]);
    check_requests(&upstream, scratch.path());
    check_watches(&upstream, scratch.path());
    check_readonly(&upstream, scratch.path());
}

#[test]
fn etcd_can_be_a_proxy_of_ringd() {
    let scratch = scratch();
    let program = etcd_program();
    let upstream = Cluster::new(2, &[]).started();
    let instance = Instance::named("etcd", scratch.path());
    let server = instance.etcd(&program, &["--proxy", "on", "--initial-cluster", &upstream.initial(&upstream.all())]);
    instance.wait_until_served(&server);
    assert_eq!(instance.request("PUT", "/v2/keys/a", "value=1").status, 201);
    assert_eq!(endpoints(&instance).len(), 2);
    // ringd can continue with the directory of etcd's proxy.
    server.kill();
    let server = instance.ringd(&[]);
    instance.wait_until_served(&server);
    assert!(server.stderr().contains("from cluster file"), "{}", server.stderr());
    assert_eq!(instance.request("GET", "/v2/keys/a?quorum=true", "").json()["node"]["value"], "1");
}
