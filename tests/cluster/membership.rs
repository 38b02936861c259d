//! Adding, promoting, removing and replacing members.

use std::time::Duration;

use ringd_messages::v3::*;
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::{wait_for, wait_until};

const EXISTING: &str = "--initial-cluster-state=existing";

#[test]
fn without_rejoins_a_member_refuses_to_bootstrap_its_cluster_again() {
    let mut cluster = Cluster::new(3, &["--ringd-rejoin=false"]).with_elections().started();
    let initial = cluster.initial(&[0, 1, 2]);
    let lost = cluster.leader();
    cluster.request(lost, "PUT", "/v2/keys/a", "value=1");
    cluster.destroy(lost);
    // The next leader has applied the entry that shows that the lost member had started.
    cluster.leader();
    cluster.spawn(lost, &initial, &[]);
    let (code, log) = cluster.wait_for_exit(lost);
    assert!(code == Some(1) && log.contains("has already been bootstrapped"), "{log}");
    let leader = cluster.leader();
    assert_eq!(cluster.request(leader, "GET", "/v2/keys/a?quorum=true", "").status, 200);
}

#[test]
fn a_change_that_could_cost_the_quorum_is_refused_with_a_reason() {
    let mut cluster = Cluster::new(3, &["--strict-reconfig-check=true"]).with_elections().started();
    let leader = cluster.leader();
    let [stopped, running] = others(leader);
    let [stopped_id, running_id] =
        [stopped, running].map(|member| cluster.member_id(leader, &cluster.nodes[member].name).expect("an id"));
    cluster.kill(stopped);
    let inactive = format!("peer {stopped_id} became inactive");
    wait_until("both members to miss the stopped one", || {
        cluster.log(leader).contains(&inactive) && cluster.log(running).contains(&inactive)
    });
    let why = "etcdserver: unhealthy cluster: this change of members could cost the quorum while ";
    for asked in [leader, running] {
        let added = cluster.post_json(asked, "/v2/members", r#"{"peerURLs":["http://127.0.0.1:9"]}"#);
        let removed = cluster.request(asked, "DELETE", &format!("/v2/members/{running_id}"), "");
        for refused in [added.expect("a response"), removed] {
            // The body is that of etcd and contains no reason.
            assert_eq!((refused.status, refused.json()["message"].as_str()), (500, Some("Internal Server Error")));
            let reason = refused.header("x-ringd-reason").expect("a reason").to_owned();
            assert!(reason.starts_with(why) && reason.contains(&stopped_id), "{reason}");
            let line = format!("{reason}, rejecting the change of members");
            wait_until(&line, || cluster.log(asked).contains(&line));
        }
    }
    let members = || cluster.request(leader, "GET", "/v2/members", "").json()["members"].as_array().map(Vec::len);
    assert_eq!(members(), Some(3));
    // Removing the stopped member can't cost the quorum.
    cluster.remove(running, stopped);
    wait_until("two members to be left", || members() == Some(2));
}

#[test]
fn a_member_is_added_while_one_of_five_is_down() {
    let mut cluster = Cluster::new(6, &["--strict-reconfig-check=true"]).with_elections();
    cluster.bootstrap(&[0, 1, 2, 3, 4]);
    cluster.kill(4);
    cluster.add(0, 5);
    wait_until("six members", || {
        cluster.request(0, "GET", "/v2/members", "").json()["members"].as_array().map(Vec::len) == Some(6)
    });
}

#[test]
fn a_new_member_without_state_existing_is_told_to_set_it() {
    let mut cluster = Cluster::new(4, &[]).with_elections();
    cluster.bootstrap(&[0, 1, 2]);
    cluster.add(0, 3);
    let initial = cluster.initial(&[0, 1, 2, 3]);
    cluster.spawn(3, &initial, &[]);
    let warning = cluster.wait_for_log(3, "cluster ID mismatch");
    let advice = "move its data directory aside, and start it with --initial-cluster-state existing";
    assert!(warning.contains(advice), "{warning}");
    let warning = cluster.wait_for_log(0, "cluster ID mismatch");
    let advice = "move its data directory aside, and start it with --initial-cluster-state existing";
    assert!(warning.contains(advice), "{warning}");
    std::thread::sleep(Duration::from_secs(8));
    for member in 0..4 {
        assert_eq!(cluster.log(member).matches("cluster ID mismatch").count(), 1, "{}", cluster.log(member));
    }
    // A member that follows the advice joins.
    cluster.destroy(3);
    cluster.spawn(3, &initial, &[EXISTING]);
    cluster.wait_until_served(3);
}

#[test]
fn a_learner_is_promoted_through_any_member_and_can_lead() {
    let mut cluster = Cluster::new(4, &[]).with_elections();
    cluster.bootstrap(&[0, 1, 2]);
    let client = cluster.grpc(others(cluster.leader())[0]);
    let add = MemberAddRequest { peer_urls: vec![cluster.nodes[3].peer_url.clone()], is_learner: true };
    let added = wait_for("a learner", || client.call(&add).ok());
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
