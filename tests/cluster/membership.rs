//! Adding, promoting, removing and replacing members.

use ringd_messages::*;
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::wait_until;

use super::common::SOME;
use super::load::Load;

const EXISTING: &str = "--initial-cluster-state=existing";
const REMOVED: &str = "the member has been permanently removed from the cluster";

/// Adds a member through m0, starts it, and waits until it serves clients.
fn add_and_start(cluster: &mut Cluster, member: usize) {
    cluster.add(0, member);
    let mut members = cluster.running();
    members.push(member);
    let initial = cluster.initial(&members);
    cluster.spawn(member, &initial, &[EXISTING]);
    cluster.wait_until_served(member);
}

#[test]
fn a_cluster_grows_from_one_to_five_members_and_shrinks_again() {
    let mut cluster = Cluster::new(5, &["--snapshot-count=300"]);
    cluster.bootstrap(&[0]);
    let load = Load::start(vec![cluster.nodes[0].address()]);
    load.wait_for_writes(5 * SOME);
    for member in 1..5 {
        add_and_start(&mut cluster, member);
        load.wait_for_writes(SOME);
    }
    for member in (1..5).rev() {
        cluster.remove(0, member);
        let (_, log) = cluster.wait_for_exit(member);
        assert!(log.contains(REMOVED), "{log}");
        load.wait_for_writes(SOME);
    }
    load.finish_and_check(&cluster);
}

#[test]
fn a_member_that_was_removed_while_it_was_stopped_exits_at_its_next_start() {
    let mut cluster = Cluster::new(3, &[]).started();
    let leader = cluster.leader();
    let stopped = others(leader)[0];
    cluster.kill(stopped);
    cluster.remove(leader, stopped);
    cluster.restart(stopped);
    let (_, log) = cluster.wait_for_exit(stopped);
    assert!(log.contains(REMOVED), "{log}");
}

#[test]
fn force_new_cluster_keeps_the_data_of_the_last_member() {
    let mut cluster = Cluster::new(3, &[]).started();
    assert_eq!(cluster.request(0, "PUT", "/v2/keys/a", "value=1").status, 201);
    cluster.wait_until_equal();
    (0..3).for_each(|member| cluster.kill(member));
    let initial = cluster.initial(&[0, 1, 2]);
    cluster.spawn(2, &initial, &["--force-new-cluster"]);
    cluster.wait_until_served(2);
    assert!(cluster.log(2).contains("forcing restart of member"), "{}", cluster.log(2));
    assert_eq!(cluster.request(2, "GET", "/v2/keys/a?quorum=true", "").status, 200);
    let members = cluster.request(2, "GET", "/v2/members", "").json();
    assert_eq!(members["members"].as_array().map(Vec::len), Some(1), "{members}");
    cluster.stop(2);
    cluster.restart(2);
    cluster.wait_until_served(2);
    assert_eq!(cluster.request(2, "PUT", "/v2/keys/b", "value=1").status, 201);
}

#[test]
fn a_learner_is_promoted_through_any_member_and_can_lead() {
    let mut cluster = Cluster::new(4, &[]);
    cluster.bootstrap(&[0, 1, 2]);
    let client = cluster.grpc(others(cluster.leader())[0]);
    let add = MemberAddRequest { peer_urls: vec![cluster.nodes[3].peer_url.clone()], is_learner: true };
    let added = client.call(&add).expect("a learner");
    let id = added.member.expect("a member").id;
    let promote = || client.call(&MemberPromoteRequest { id }).map_err(|status| status.message);
    let refused = promote().expect_err("the learner has not started");
    assert_eq!(refused, "etcdserver: can only promote a learner member which is in sync with leader");
    cluster.spawn(3, &cluster.initial(&[0, 1, 2, 3]), &[EXISTING]);
    cluster.wait_until_served(3);
    let is_learner = || {
        let status = cluster.grpc(3).call_empty::<StatusResponse>(Method::Status, &[]);
        status.expect("a status").is_learner
    };
    assert!(is_learner(), "a learner is promoted only on request");
    wait_until("the promotion", || promote().is_ok());
    wait_until("the member to know its promotion", || !is_learner());
    // kubeadm repeats a request that got no response. It accepts the errors of a repeated promotion and addition.
    assert_eq!(promote().expect_err("the member is a voter"), "etcdserver: can only promote a learner member");
    wait_until("the second addition to be refused", || {
        client.call(&add).expect_err("the URL belongs to a member").message == "etcdserver: Peer URLs already exists"
    });
    let leader = cluster.grpc(cluster.leader());
    leader.call(&MoveLeaderRequest { target_id: id }).expect("a completed transfer");
    assert!(cluster.says_it_leads(3));
    wait_until("the removal", || {
        let removed = client.call(&MemberRemoveRequest { id });
        removed.is_err_and(|status| status.message == "etcdserver: member not found")
    });
}
