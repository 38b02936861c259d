//! Renewals through followers, and while disks hang.

use prost::Message;
use ringd_messages::v3::*;
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::put_request;
use ringd_testkit::wait_until;

use super::slow_member::{HEALTHY, SICK, stall, start};

const TTL: i64 = 50;
const RENEWAL: LeaseKeepAliveRequest = LeaseKeepAliveRequest { id: 1 };

fn grant(client: &GrpcClient) {
    client.call(&LeaseGrantRequest { id: RENEWAL.id, ttl: TTL }).expect("a lease");
}

fn remaining(client: &GrpcClient) -> i64 {
    client.call(&LeaseTimeToLiveRequest { id: RENEWAL.id, keys: false }).expect("the remaining time").ttl
}

#[test]
fn thousands_of_renewals_on_one_stream_of_a_follower_write_nothing() {
    const COUNT: usize = 20_000;
    let cluster = Cluster::new(3, &[]).started();
    let (leader, follower) = (cluster.grpc(cluster.leader()), cluster.grpc(others(cluster.leader())[0]));
    let index = || leader.call_empty::<StatusResponse>(Method::Status, &[]).expect("a status").raft_index;
    grant(&leader);
    let before = index();

    let stream = follower.start(Method::LeaseKeepAlive, &[], &RENEWAL, false);
    let message = RENEWAL.encode_to_vec();
    let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    stream.send_bytes(&framed.repeat(COUNT), false).expect("the renewals are sent");

    assert_eq!(stream.response::<LeaseKeepAliveResponse>(COUNT).ttl, TTL);
    assert_eq!(index(), before);
}

#[test]
fn all_members_know_of_a_renewal() {
    let cluster = Cluster::new(3, &[]).started();
    let [one, other] = others(cluster.leader()).map(|member| cluster.grpc(member));
    grant(&one);
    wait_until("the lease to age", || remaining(&other) < TTL - 2);

    let renewed_at = std::time::Instant::now();
    one.call(&RENEWAL).expect("a renewal");
    assert!(remaining(&other) >= TTL - 1 - renewed_at.elapsed().as_secs() as i64);
}

#[test]
fn a_member_with_a_frozen_disk_renews_leases_for_the_go_client() {
    let cluster = start(HEALTHY, &[]);
    grant(&cluster.grpc(SICK));
    let _frozen = stall(&cluster);

    let client = cluster.grpc(SICK);
    let stream = client.start(Method::LeaseKeepAlive, &[("client-api-version", "3.6")], &RENEWAL, false);
    for number in 0..3 {
        assert_eq!(stream.response::<LeaseKeepAliveResponse>(number).ttl, TTL);
        // The member checks its connections once a second.
        std::thread::sleep(std::time::Duration::from_secs(1));
        stream.send(&RENEWAL.encode_to_vec(), false).expect("the renewal is sent");
    }
}

#[test]
fn renewals_continue_while_all_disks_are_frozen() {
    let cluster = Cluster::new(3, &[]).on_loop_disks().started();
    let clients = [0, 1, 2].map(|member| cluster.grpc(member));
    grant(&clients[0]);

    let frozen = [0, 1, 2].map(|member| cluster.nodes[member].freeze());
    let write = clients[0].start(Method::Put, &[], &put_request("key", ""), true);
    for client in &clients {
        assert_eq!(client.call(&RENEWAL).expect("a renewal").ttl, TTL);
    }

    drop(frozen);
    write.result::<PutResponse>().expect("a write");
}
