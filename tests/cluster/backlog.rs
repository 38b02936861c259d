//! Log entries that have left the memory, and are read from the WAL for followers and after a restart, or that
//! a snapshot replaces.

use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::{flip_bit, snapshots_beyond, tail_segment, wait_until};

const TAIL_BYTES: f64 = 10_000.0;
const KEYS: usize = 40;

fn value(key: usize) -> String {
    format!("value-{key}-{}", "x".repeat(2000))
}

/// A cluster with a stopped follower that lacks far more entries than the others have in memory. Returns that follower, too.
fn with_follower_behind() -> (Cluster, usize) {
    let mut cluster = Cluster::new(3, &[&format!("--ringd-log-bytes={TAIL_BYTES}")]).started();
    let leader = cluster.leader();
    let follower = others(leader)[0];
    cluster.stop(follower);

    for key in 0..KEYS {
        let response = cluster.request(leader, "PUT", &format!("/v2/keys/{key}"), &format!("value={}", value(key)));
        assert_eq!(response.status, 201, "{response:?}");
    }
    for member in others(follower) {
        wait_until("old entries to leave the memory", || cluster.metric(member, "ringd_log_bytes") <= TAIL_BYTES);
    }
    (cluster, follower)
}

#[test]
fn a_follower_catches_up_from_the_wal_and_replays_its_own() {
    let (mut cluster, follower) = with_follower_behind();
    for _ in 0..2 {
        cluster.restart(follower);
        cluster.wait_until_served(follower);
        cluster.wait_until_equal();
        assert_eq!(cluster.snapshots(follower), 0, "{}", cluster.log(follower));
        assert!(cluster.metric(follower, "ringd_log_bytes") <= TAIL_BYTES);
        cluster.stop(follower);
    }
}

#[test]
fn a_follower_gets_a_snapshot_instead_of_a_damaged_entry() {
    let (mut cluster, follower) = with_follower_behind();
    for member in others(follower) {
        let segment = tail_segment(&cluster.nodes[member].data_dir);
        let bytes = std::fs::read(&segment).expect("a readable segment");
        let at = memchr::memmem::find(&bytes, value(KEYS / 2).as_bytes()).expect("the log has the value");
        flip_bit(&segment, at as u64);
    }

    cluster.restart(follower);
    cluster.wait_until_served(follower);
    cluster.wait_until_equal();
    wait_until("the snapshot to be logged", || cluster.log(follower).contains("read the snapshot from the leader"));
    let is_reported = |member| cluster.log(member).contains("cannot be read from the write-ahead log");
    wait_until("the damage to be logged", || others(follower).into_iter().any(is_reported));
}

#[test]
fn the_snapshot_of_the_leader_replaces_those_of_a_follower() {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=1", "--max-snapshots=1"];
    let mut cluster = Cluster::new(3, &flags).started();
    let client = cluster.grpc(2);
    wait_until("a snapshot of the follower", || {
        client.put("key", "");
        cluster.snapshots(2) > 0
    });

    cluster.stop_and_forget(2);
    let leader = cluster.leader();
    let client = cluster.grpc(leader);
    let last_index = cluster.metric(leader, "etcd_server_proposals_committed_total") as u64;
    wait_until("later snapshots", || {
        client.put("key", "");
        snapshots_beyond(&cluster.log(leader), last_index + 1) >= 2
    });

    // The follower writes no further snapshot, so only the leader's can cause the removal.
    cluster.spawn(2, &cluster.initial(&[2]), &["--snapshot-count=100000000"]);
    cluster.wait_for_log(2, "read the snapshot from the leader");
    wait_until("older snapshots to be removed", || cluster.snapshots(2) == 1);
}
