//! Members are disconnected or without a quorum while clients write.

use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::wait_until;

use super::common::SOME;
use super::load::Load;

#[test]
fn a_leader_keeps_leading_when_one_direction_to_a_follower_fails() {
    let cluster = Cluster::new(3, &[]).with_elections().with_network().started();
    let load = Load::start(cluster.addresses());
    load.wait_for_writes(SOME);
    let leader = cluster.leader();
    let follower = others(leader)[0];
    // The follower receives nothing from the leader.
    cluster.net.disconnect(leader, follower);
    load.wait_for_writes(10 * SOME);
    assert_eq!(cluster.leader(), leader);
    cluster.net.reconnect(leader, follower);
    load.wait_for_writes(SOME);
    // The other members receive nothing from a follower.
    let mute = others(cluster.leader())[0];
    others(mute).into_iter().for_each(|other| cluster.net.disconnect(mute, other));
    load.wait_for_writes(10 * SOME);
    others(mute).into_iter().for_each(|other| cluster.net.reconnect(mute, other));
    load.wait_for_writes(SOME);
    cluster.wait_until_served(mute);
    load.finish_and_check(&cluster);
}

#[test]
fn members_without_a_quorum_report_it_and_serve_local_reads() {
    let cluster = Cluster::new(3, &[]).with_elections().with_network().started();
    let load = Load::start(cluster.addresses());
    load.wait_for_writes(SOME);
    let has_leader = |member: usize| cluster.metric(member, "etcd_server_has_leader") == 1.0;
    let health = |member: usize| {
        let response = cluster.try_request(member, "GET", "/health", "")?;
        Some((response.status, response.json()["health"].as_str().expect("text").to_owned()))
    };
    for member in 0..3 {
        wait_until("a member to be healthy", || health(member) == Some((200, "true".to_owned())));
        wait_until("a member to know a leader", || has_leader(member));
    }
    let pairs = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];
    pairs.iter().for_each(|&(from, to)| cluster.net.disconnect(from, to));
    for member in 0..3 {
        wait_until("a member to miss the leader", || {
            !has_leader(member) && cluster.metric(member, "etcd_server_is_leader") == 0.0
        });
        assert_eq!(health(member), Some((503, "false".to_owned())), "m{member}");
        assert_eq!(cluster.request(member, "GET", "/v2/keys/", "").status, 200);
        assert_eq!(cluster.request(member, "GET", "/v2/stats/leader", "").status, 403);
        assert!(cluster.metric(member, "etcd_server_health_failures") > 0.0, "m{member}");
    }
    // In parallel, because each request waits for its timeout.
    std::thread::scope(|scope| {
        for member in 0..3 {
            for (method, path) in [("PUT", "/v2/keys/alone"), ("GET", "/v2/keys/?quorum=true")] {
                let cluster = &cluster;
                scope.spawn(move || {
                    let refused = cluster.request(member, method, path, "value=1");
                    assert_eq!(refused.status, 500, "{refused:?}");
                });
            }
        }
    });
    pairs.iter().for_each(|&(from, to)| cluster.net.reconnect(from, to));
    (0..3).for_each(|member| cluster.wait_until_served(member));
    (0..3).for_each(|member| wait_until("a member to find the leader", || has_leader(member)));
    load.wait_for_writes(SOME);
    load.finish_and_check(&cluster);
}
