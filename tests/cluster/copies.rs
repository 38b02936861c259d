//! What the log says about copies of a member. `rejoin.rs` tests that a copy can't displace the member.

use std::process::Command;
use std::time::Duration;

use ringd_testkit::Links;
use ringd_testkit::cluster::{Cluster, others};

use super::rejoin::put;

const COPY_CALLS: &str = "a copy of the data directory is in use";

/// Two running members, and a third one whose peer URL leads to the first.
fn with_misleading_url() -> Cluster {
    let mut cluster = Cluster::new(3, &[]).with_elections();
    cluster.nodes[0].listen_peer = Some(format!("{},{}", cluster.nodes[0].peer_url, cluster.nodes[2].peer_url));

    let initial = cluster.initial(&cluster.all());
    (0..2).for_each(|member| cluster.spawn(member, &initial, &[]));
    put(&cluster, 0, "key");
    cluster
}

#[test]
fn a_member_tells_its_own_call_from_that_of_a_copy() {
    let mut cluster = with_misleading_url();
    cluster.wait_for_log(0, "the URL leads to this member");
    assert!(!cluster.log(0).contains(COPY_CALLS), "{}", cluster.log(0));

    let twin = cluster.prepare_node();
    cluster.stop(0);
    let directories = [0, twin].map(|member| &cluster.nodes[member].data_dir);
    assert!(Command::new("cp").arg("-a").args(directories).status().expect("cp runs").success());
    cluster.restart(0);
    cluster.restart(twin);
    cluster.wait_for_log(0, COPY_CALLS);
}

#[test]
fn a_member_is_no_copy_if_its_peers_have_missed_its_restart() {
    let cluster = Cluster::new(3, &[]).with_network();
    let links = Links::new(&cluster.net, Duration::from_millis(1));
    let mut cluster = cluster.started();
    let member = others(cluster.leader())[0];

    // As after a crash of the host, nothing tells the peers that their streams have ended.
    links.forget_connections();
    cluster.kill(member);
    cluster.restart(member);

    cluster.wait_until_served(member);
    assert!(!cluster.log(member).contains("copy"), "{}", cluster.log(member));
}
