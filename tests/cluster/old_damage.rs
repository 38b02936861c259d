//! Damage in entries that the snapshots cover costs no quorum.

use std::fs;

use memchr::memmem::find;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::{flip_bit, tail_segment, wait_until};

use crate::tools::common::ringctl_with;

const KEYS: usize = 40;

fn value(key: usize) -> String {
    format!("value-{key}.")
}

#[test]
fn members_with_damage_in_covered_entries_vote_and_supply_a_follower() {
    let mut cluster = Cluster::new(3, &[]).with_elections().started();
    cluster.stop(2);
    for key in 0..KEYS {
        let form = format!("value={}", value(key));
        wait_until("a write", || cluster.request(0, "PUT", &format!("/v2/keys/{key}"), &form).status < 300);
    }

    // A defragmentation ends when its snapshot is stored.
    for node in &cluster.nodes[..2] {
        ringctl_with(node, "3", &["defrag"]);
    }
    for member in 0..2 {
        cluster.stop(member);
        let segment = tail_segment(&cluster.nodes[member].data_dir);
        let bytes = fs::read(&segment).expect("a readable segment");
        flip_bit(&segment, find(&bytes, value(member).as_bytes()).expect("the log has the value") as u64);
    }

    (0..3).for_each(|member| cluster.restart(member));
    (0..3).for_each(|member| cluster.wait_until_served(member));
    cluster.wait_until_equal();
    assert!((0..KEYS).all(|key| cluster.request(2, "GET", &format!("/v2/keys/{key}"), "").status == 200));
    cluster.wait_for_log(2, "read the snapshot from the leader");
    for member in 0..2 {
        cluster.wait_for_log(member, ".wal is damaged at offset ");
        assert_eq!(cluster.metric(member, "ringd_rejoins_total"), 0.0);
    }
}
