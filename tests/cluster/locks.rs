//! Locks and lease renewals while the leader is unreachable.

use std::process::Command;
use std::thread::{scope, sleep};
use std::time::Duration;

use ringd_messages::v3::{LeaseGrantRequest, LeaseKeepAliveRequest, LockRequest, Method};
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{delete_request, put_request};
use ringd_testkit::{Server, free_port, wait_until};

use super::lock_rounds::{LeaderFault, check_locks};

#[test]
fn locks_keep_their_holders_when_the_leader_is_paused() {
    check_locks(LeaderFault::Pause);
}

#[test]
fn a_member_that_was_cut_off_does_not_delete_the_key_of_a_new_holder() {
    let mut cluster = Cluster::new(3, &[]).with_elections().with_network().started();
    let leader = cluster.leader();
    let (cut_off, other) = (cluster.grpc(leader), cluster.grpc(others(leader)[0]));
    let enter = |client: &GrpcClient| {
        let calls = [(Method::Lock, "lock"), (Method::Campaign, "election")];
        calls.map(|(method, name)| client.start(method, &[], &LockRequest { name: name.into(), lease: 1 }, true))
    };
    let holders = ["lock/holder", "election/holder"].map(str::to_owned);
    other.put_all(&holders, "");
    other.call(&LeaseGrantRequest { ttl: 600, id: 1 }).expect("a lease");
    let waiters = enter(&cut_off);
    wait_until("both calls to wait", || cluster.metric(leader, "etcd_debugging_mvcc_watcher_total") == 2.0);

    LeaderFault::Disconnect.begin(&mut cluster, leader);
    drop(waiters);
    cluster.wait_until_served(others(leader)[0]);
    for holder in &holders {
        other.call(&delete_request(holder, "")).expect("a deletion");
    }
    assert_eq!(enter(&other).map(|call| call.status().code), ["OK"; 2]);

    // The member repeats its deletions before this write.
    LeaderFault::Disconnect.end(&mut cluster, leader);
    wait_until("the member to return", || cut_off.call(&put_request("later", "")).is_ok());
    assert_eq!(["lock/1", "election/1"].map(|key| other.range(key, "").count), [1; 2]);
}

#[test]
fn lease_renewals_without_a_leader_wait_for_the_next_one() {
    const ID: i64 = 77;
    const TTL: i64 = 20;
    let mut cluster = Cluster::new(3, &[]).with_elections().started();
    cluster.grpc(0).call(&LeaseGrantRequest { ttl: TTL, id: ID }).expect("a lease");
    let renew = |client: &GrpcClient| client.call(&LeaseKeepAliveRequest { id: ID }).expect("a renewal").ttl;
    for fault in [LeaderFault::Pause, LeaderFault::Kill] {
        let leader = cluster.leader();
        // The proxy uses the first endpoint, which is the leader, until the leader doesn't respond.
        let address = format!("127.0.0.1:{}", free_port());
        let endpoints = [0, 1, 2].map(|step| cluster.nodes[(leader + step) % 3].address().to_string()).join(",");
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringd"));
        command.args(["grpc-proxy", "start", "--listen-addr", &address, "--endpoints", &endpoints]);
        let proxy = Server::spawn(command);
        proxy.wait_for_log("listening for grpc-proxy client requests on");
        let followers = others(leader);
        let direct = followers.map(|member| cluster.grpc(member));
        let proxied = GrpcClient::open(&address).expect("a connection");
        assert_eq!(renew(&proxied), TTL);
        // For a tenth of the TTL after a renewal, the proxy answers without the member.
        sleep(Duration::from_secs(TTL as u64 / 10));

        fault.begin(&mut cluster, leader);
        let shared = &cluster;
        scope(|scope| {
            for client in direct.iter().chain([&proxied]) {
                scope.spawn(|| assert_eq!(renew(client), TTL, "{fault:?}"));
            }
            for member in followers {
                scope.spawn(move || {
                    let response = shared.post_json(member, "/v3/lease/keepalive", &format!("{{\"ID\":\"{ID}\"}}"));
                    let response = response.expect("a response").json();
                    assert_eq!(response["result"]["TTL"], TTL.to_string(), "{fault:?}: {response}");
                });
            }
        });
        fault.end(&mut cluster, leader);
        cluster.wait_until_served(leader);
    }
}
