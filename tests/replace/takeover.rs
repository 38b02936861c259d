//! Elections in a trial, and the conditions for the takeover.

use ringd_messages::*;
use ringd_testkit::wait_until;

use super::replacement::Program::{Etcd, Ringd};
use super::replacement::{Replacement, Stage};

fn wait_for_etcd_leader(cluster: &Replacement) {
    wait_until("etcd to lead", || cluster.members[cluster.claimed_leader()].program == Etcd);
}

#[test]
fn ringd_completes_a_quorum_and_updates_an_etcd_that_is_behind() {
    // One ringd member of three can't take over, whatever the timeout is.
    let mut cluster = Replacement::new(3, &["--election-timeout=1000"]);
    cluster.start_etcd();
    cluster.replace(0, Ringd);
    cluster.put(2, "early", "1");

    let removal = MemberRemoveRequest { id: cluster.id(2) };
    wait_until("the refusal of a membership change", || {
        cluster.try_call(0, &removal).unwrap_err().message.contains("send this to an etcd member")
    });

    cluster.stop(2);
    cluster.put(0, "through ringd", "2");
    cluster.put(1, "through etcd", "3");

    // Only ringd has the log that can win the election.
    cluster.kill(1);
    cluster.start(2, Etcd);
    wait_for_etcd_leader(&cluster);

    assert_eq!(cluster.get(2, "through ringd").as_deref(), Some("2"));
    assert_eq!(cluster.get(2, "through etcd").as_deref(), Some("3"));
    cluster.wait_for_equal_hashes();
    cluster.wait_for_stage(0, Stage::Trial);
}

#[test]
fn the_trial_of_five_members_lasts_until_the_last_etcd_stops() {
    let mut cluster = Replacement::new(5, &[]);
    cluster.start_etcd();
    cluster.hand_over_to(4);
    for member in 0..3 {
        cluster.replace(member, Ringd);
    }

    cluster.hand_over_to(0);
    cluster.put(3, "moved", "1");
    wait_for_etcd_leader(&cluster);

    cluster.replace(3, Ringd);
    wait_for_etcd_leader(&cluster);
    cluster.put(4, "last", "2");
    (0..4).for_each(|member| cluster.wait_for_stage(member, Stage::Trial));

    cluster.stop(4);
    (0..4).for_each(|member| cluster.wait_for_stage(member, Stage::TakenOver));
    cluster.put(0, "after", "3");

    cluster.start(4, Ringd);
    cluster.wait_for_stage(4, Stage::TakenOver);
    for (key, value) in [("moved", "1"), ("last", "2"), ("after", "3")] {
        assert_eq!(cluster.get(4, key).as_deref(), Some(value));
    }
    cluster.wait_for_equal_hashes();
}

#[test]
fn a_majority_takes_over_a_stopped_cluster_although_it_needs_a_snapshot() {
    let mut cluster = Replacement::new(3, &["--election-timeout=1000"]);
    cluster.start_etcd();
    cluster.stop(0);
    cluster.put(1, "missed", "1");

    // A stopped etcd has the write in its database, so the log of ringd begins after it.
    cluster.stop(1);
    cluster.kill(2);
    (0..2).for_each(|member| cluster.launch(member, Ringd));
    (0..2).for_each(|member| cluster.wait_for_stage(member, Stage::TakenOver));
    assert_eq!(cluster.get(0, "missed").as_deref(), Some("1"));

    cluster.start(2, Ringd);
    cluster.wait_for_equal_hashes();

    cluster.kill(0);
    cluster.refused(0, Etcd);
    cluster.start(0, Ringd);
    cluster.wait_for_equal_hashes();
}
