//! Clusters that have the same flags and IDs, but other data.

use std::fs;

use ringd_testkit::cluster::Cluster;
use ringd_testkit::wait_until;

use super::common::{SIGCONT, SIGSTOP};
use super::rejoin::{
    VOTES_AGAIN, copy, grow, has, path, put, start, start_in_order, three, three_with_secret, with_key,
};

const OTHER_HISTORY: &str = "it has the same cluster ID, but another history";

fn wait_for_alert(cluster: &Cluster, member: usize, peers: f64) {
    assert!(cluster.wait_for_log(member, OTHER_HISTORY).contains("quorum.md"));
    wait_until("the metric", || cluster.metric(member, "ringd_foreign_peers") == peers);
}

#[test]
fn a_wiped_majority_does_not_overwrite_the_only_copy() {
    for mut cluster in [three(&[]), three_with_secret()] {
        cluster.flags.extend(["--snapshot-count=5", "--snapshot-catchup-entries=1"].map(str::to_owned));
        cluster.kill(2);
        (0..2).for_each(|member| cluster.destroy(member));
        (0..2).for_each(|member| start(&mut cluster, member));
        (0..30).for_each(|_| put(&cluster, 0, "new"));

        start(&mut cluster, 2);
        wait_for_alert(&cluster, 2, 2.0);
        wait_for_alert(&cluster, 0, 1.0);
        put(&cluster, 0, "new");

        // The steps of quorum.md.
        (0..3).for_each(|member| cluster.kill(member));
        cluster.spawn(2, &cluster.initial(&[2]), &["--force-new-cluster"]);
        assert!(has(&cluster, 2, "old") && !has(&cluster, 2, "new"));
    }
}

#[test]
fn a_wiped_majority_waits_for_a_peer_that_does_not_answer() {
    let mut cluster = Cluster::new(3, &["--peer-auto-tls"]).with_elections();
    cluster.nodes.iter_mut().for_each(|node| node.use_https_for_peers());
    let mut cluster = with_key(cluster.started());
    cluster.signal(2, SIGSTOP);
    (0..2).for_each(|member| cluster.destroy(member));
    (0..2).for_each(|member| start(&mut cluster, member));
    cluster.wait_for_log(0, "waiting for m2, which accepts connections but doesn't answer");

    cluster.signal(2, SIGCONT);
    cluster.wait_for_log(0, "quorum.md");

    // Nothing is remembered of a host that was switched off.
    cluster.kill(2);
    assert!(!has(&cluster, 0, "old"));
}

#[test]
fn a_host_of_an_earlier_cluster_stops_nobody() {
    let mut cluster = three(&[]);
    for member in [0, 1] {
        cluster.destroy(member);
        start(&mut cluster, member);
        cluster.wait_for_log(member, VOTES_AGAIN);
    }
    cluster.kill(2);
    (0..2).for_each(|member| cluster.destroy(member));
    (0..2).for_each(|member| start(&mut cluster, member));
    put(&cluster, 0, "new");

    start(&mut cluster, 2);
    (0..2).for_each(|member| wait_for_alert(&cluster, member, 1.0));
    assert!((0..2).all(|member| has(&cluster, member, "new") && !cluster.log(member).contains("restarts")));

    cluster.destroy(2);
    start(&mut cluster, 2);
    assert!(has(&cluster, 2, "new"));
    wait_until("the end of the alert", || cluster.metric(0, "ringd_foreign_peers") == 0.0);
}

#[test]
fn a_host_of_an_earlier_cluster_does_not_stop_an_only_founder() {
    let mut cluster = grow(Cluster::new(3, &[]).with_elections());
    (1..3).for_each(|member| cluster.kill(member));
    cluster.destroy(0);
    start_in_order(&mut cluster, 0);
    put(&cluster, 0, "new");

    cluster.restart(1);
    wait_for_alert(&cluster, 1, 1.0);
    assert!(has(&cluster, 0, "new") && !cluster.log(0).contains("restarts"));
}

#[test]
fn members_do_not_follow_a_second_forced_start_of_the_same_directory() {
    let mut cluster = three(&[]);
    let (data_dir, saved) = (cluster.nodes[0].data_dir.clone(), cluster.scratch.path().join("copy"));
    cluster.kill(0);
    (1..3).for_each(|member| cluster.destroy(member));
    copy(&data_dir, &saved);

    cluster.spawn(0, &cluster.initial(&[0]), &["--force-new-cluster"]);
    put(&cluster, 0, "first");
    cluster.add(0, 1);
    start_in_order(&mut cluster, 1);
    assert!(has(&cluster, 1, "first"));
    wait_until("its vote", || !path(&cluster, 1, "wal/tail-cut").exists());

    cluster.kill(1);
    cluster.destroy(0);
    fs::rename(&saved, &data_dir).expect("a rename");
    cluster.spawn(0, &cluster.initial(&[0]), &["--force-new-cluster"]);
    put(&cluster, 0, "second");

    cluster.restart(1);
    wait_for_alert(&cluster, 1, 1.0);
    assert!(!has(&cluster, 0, "first"));
}
