//! Requests at healthy members while the leader or the connections between the members are lost.

use std::time::Duration;

use ringd_messages::v3::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LockRequest, LockResponse,
    Method, RangeResponse, RequestOpKind, TxnResponse,
};
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::v3::{put_request, range_request, txn_request, watch_request};
use ringd_testkit::{Links, wait_until};

use super::common::SIGSTOP;

const REQUIRE_LEADER: [(&str, &str); 1] = [("hasleader", "true")];

fn wait_for_pending(cluster: &Cluster, member: usize, writes: u32) {
    wait_until("pending writes", || cluster.metric(member, "etcd_server_proposals_pending") == f64::from(writes));
}

fn v2_request(method: &str, path: &str) -> String {
    format!("{method} /v2/keys/{path} HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
}

#[test]
fn requests_that_were_lost_with_the_leader_succeed_once_and_in_order() {
    let mut cluster = Cluster::new(3, &[]).started();
    let leader = cluster.leader();
    let [one, other] = others(leader);
    let client = cluster.grpc(one);
    client.call(&LeaseGrantRequest { id: 1, ttl: 600 }).expect("a lease");
    let watch = client.watch(&REQUIRE_LEADER, watch_request("key", ""));

    cluster.signal(leader, SIGSTOP);
    let txn = txn_request([RequestOpKind::RequestPut(put_request("key", "first"))]);
    let txn = client.start(Method::Txn, &REQUIRE_LEADER, &txn, true);
    let grant = client.start(Method::LeaseGrant, &[], &LeaseGrantRequest { id: 2, ttl: 600 }, true);
    let renewal = client.start(Method::LeaseKeepAlive, &REQUIRE_LEADER, &LeaseKeepAliveRequest { id: 1 }, false);
    let lock = client.start(Method::Lock, &[], &LockRequest { name: b"lock".to_vec(), lease: 1 }, true);
    let read = client.start(Method::Range, &[], &range_request("missing", ""), true);
    let mut pipelined = cluster.nodes[other].connect();
    pipelined.send((0..100).map(|number| v2_request("POST", &format!("queue?value={number}"))).collect::<String>());
    wait_for_pending(&cluster, one, 3);
    wait_for_pending(&cluster, other, 100);
    cluster.kill(leader);

    assert!(txn.result::<TxnResponse>().expect("a transaction").succeeded);
    assert_eq!(grant.result::<LeaseGrantResponse>().expect("a lease").id, 2);
    assert_eq!(lock.result::<LockResponse>().expect("a lock").key, b"lock/1");
    assert_eq!(renewal.response::<LeaseKeepAliveResponse>(0).ttl, 600);
    assert_eq!(read.result::<RangeResponse>().expect("a range").count, 0);
    client.put("key", "second");
    assert_eq!(watch.event_values(2), ["first", "second"]);

    (0..100).for_each(|_| assert_eq!(pipelined.receive().status, 201));
    let queue = cluster.request(one, "GET", "/v2/keys/queue?sorted=true&quorum=true", "").json();
    let values = queue["node"]["nodes"].as_array().expect("keys").iter().map(|node| node["value"].clone());
    assert_eq!(values.collect::<Vec<_>>(), (0..100).map(|number| number.to_string()).collect::<Vec<_>>());
}

#[test]
fn a_write_without_a_quorum_times_out_with_the_error_of_etcd() {
    let mut cluster = Cluster::new(3, &[]).with_elections().started();
    cluster.kill(1);
    cluster.kill(2);

    let response = cluster.request(0, "PUT", "/v2/keys/key", "value=late");
    let error = response.json();
    assert_eq!((response.status, error["errorCode"].as_u64(), error["index"].as_u64()), (500, Some(300), Some(0)));
    assert!(error["cause"].as_str().expect("a cause").starts_with("etcdserver: request timed out"), "{error}");
}

#[test]
fn the_writes_of_clients_that_have_left_are_not_repeated() {
    let mut cluster = Cluster::new(3, &[]).started();
    let leader = cluster.leader();
    let member = others(leader)[0];
    let client = cluster.grpc(member);

    cluster.signal(leader, SIGSTOP);
    let cancelled = client.start(Method::Put, &[], &put_request("key", "cancelled"), true);
    let [mut v2, mut json] = [(); 2].map(|()| cluster.nodes[member].connect());
    v2.send(v2_request("PUT", "key?value=closed"));
    json.send("POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 14\r\n\r\n{\"key\":\"a2V5\"}");
    wait_for_pending(&cluster, member, 3);
    drop((cancelled, v2, json));
    client.call_with(&[("grpc-timeout", "100m")], &put_request("key", "late")).expect_err("the leader is paused");
    cluster.kill(leader);

    wait_for_pending(&cluster, member, 0);
    assert_eq!(client.range("key", "").count, 0);
    assert_eq!(cluster.request(member, "GET", "/v2/keys/key?quorum=true", "").status, 404);
}

#[test]
fn silently_dropped_connections_cost_no_request_and_no_election() {
    let cluster = Cluster::new(3, &[]).with_network();
    let links = Links::new(&cluster.net, Duration::from_millis(1));
    let cluster = cluster.started();
    let leader = cluster.leader();
    let member = others(leader)[0];
    let client = cluster.grpc(member);

    links.forget_connections();
    let read = client.start(Method::Range, &[], &range_request("missing", ""), true);
    client.put("key", "value");

    assert_eq!(read.result::<RangeResponse>().expect("a range").count, 0);
    assert_eq!((client.range("key", "").kvs[0].version, cluster.leader()), (1, leader));
}
