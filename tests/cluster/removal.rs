//! Members that are removed from a cluster, one at a time or by `--force-new-cluster`.

use ringd_testkit::cluster::{Cluster, others};

const REMOVED: &str = "the member has been permanently removed from the cluster";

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
