//! Elections in a trial, and the conditions for the takeover.

use ringd_messages::v3::*;
use ringd_testkit::v3::put_request;
use ringd_testkit::wait_until;

use super::replacement::Program::{Etcd, Ringd};
use super::replacement::{Replacement, Stage};
use crate::console::browser::Browser;

fn wait_for_etcd_leader(cluster: &Replacement) {
    wait_until("etcd to lead", || cluster.members[cluster.claimed_leader()].program == Etcd);
}

#[test]
fn ringd_completes_a_quorum_and_updates_an_etcd_that_is_behind() {
    let mut cluster = Replacement::new(3, &["--election-timeout=1000"]);
    cluster.start_etcd();
    cluster.replace(0, Ringd);
    cluster.put(2, "early", "1");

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
fn the_trial_of_five_members_lasts_until_all_run_ringd() {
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

    // The absence of the last etcd changes nothing.
    cluster.stop(4);
    cluster.put(0, "without etcd", "3");
    cluster.take_over(0, &["--yes"], Err("doesn't answer"));
    cluster.start(4, Etcd);
    cluster.wait_for_equal_hashes();
    cluster.take_over(0, &["--yes", "--force"], Err("runs etcd"));

    cluster.replace(4, Ringd);
    (0..5).for_each(|member| cluster.wait_for_stage(member, Stage::TakenOver));
    for (key, value) in [("moved", "1"), ("last", "2"), ("without etcd", "3")] {
        assert_eq!(cluster.get(4, key).as_deref(), Some(value));
    }
    cluster.wait_for_equal_hashes();
}

#[test]
fn the_operator_lets_a_majority_take_over_although_it_needs_a_snapshot() {
    let mut cluster = Replacement::new(3, &["--election-timeout=1000"]);
    cluster.start_etcd();
    cluster.stop(0);
    cluster.put(1, "missed", "1");

    // A stopped etcd has the write in its database, so the log of ringd begins after it.
    cluster.stop(1);
    cluster.kill(2);
    (0..2).for_each(|member| cluster.launch(member, Ringd));
    assert_eq!(cluster.get(0, "missed").as_deref(), Some("1"));
    cluster.wait_for_log(0, "ringd can't take over");

    cluster.take_over(0, &["--yes", "--force"], Ok("the way back is closed"));
    (0..2).for_each(|member| cluster.wait_for_stage(member, Stage::TakenOver));

    cluster.start(2, Ringd);
    cluster.wait_for_equal_hashes();

    cluster.kill(0);
    cluster.refused(0, Etcd);
    cluster.start(0, Ringd);
    cluster.wait_for_equal_hashes();
}

#[test]
fn ringd_sends_a_snapshot_to_an_etcd_that_is_behind_its_import() {
    let mut cluster = Replacement::new(3, &["--election-timeout=1000"]);
    cluster.start_etcd();
    cluster.stop(2);
    cluster.put(0, "missed", "1");
    cluster.replace(0, Ringd);

    cluster.put(0, "later", "2");
    cluster.kill(1);
    cluster.start(2, Etcd);
    cluster.put(2, "with two members", "3");
    cluster.wait_for_equal_hashes();
}

#[test]
fn data_above_the_quota_keeps_the_trial_running() {
    let mut cluster = Replacement::new(2, &["--election-timeout=1000"]);
    cluster.start_etcd();
    cluster.put(0, "long", &"x".repeat(1_200_000));
    cluster.members[1].ringd_flags.push("--quota-backend-bytes=1048576".to_owned());
    (0..2).for_each(|member| cluster.replace(member, Ringd));

    cluster.wait_for_log(1, "raise --quota-backend-bytes");
    wait_until("the metric", || cluster.metric(1, "ringd_replacement_failed_checks{check=\"quota\"}") == 1.0);
    assert!(String::from_utf8_lossy(&cluster.ctl(1, &["endpoint", "status"]).stdout).contains("failed checks: quota"));
    cluster.take_over(0, &["--yes"], Err("these checks fail: quota"));
    let refused = cluster.grpc(1).call(&put_request("compact_rev_key", "1")).expect_err("a trial has etcd's rules");
    assert_eq!(refused.message, "etcdserver: mvcc: database space exceeded");

    let mut browser = Browser::start();
    browser.open(&format!("http://{}/ui/", cluster.nodes[1].address()));
    browser.wait_for_text("m1 can't take over (quota): run ringctl takeover --dry-run.");

    cluster.members[1].ringd_flags.clear();
    cluster.replace(1, Ringd);
    (0..2).for_each(|member| cluster.wait_for_stage(member, Stage::TakenOver));
    cluster.call(1, &put_request("after", "1"));
}

#[test]
fn an_alarm_of_etcd_and_long_lists_of_permissions_leave_no_trace() {
    let mut cluster = Replacement::pair();
    cluster.start_etcd();
    cluster.hand_over_to(0);
    cluster.replace(1, Ringd);

    cluster.add_role_with_many_permissions();
    cluster.method::<()>(0, Method::AuthDisable, &());
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::NoSpace.into());
    cluster.call(0, &AlarmRequest { action, member_id: cluster.id(0), alarm });

    cluster.replace(0, Ringd);
    cluster.wait_for_equal_comparison();
    cluster.put(0, "after", "1");
    assert_eq!(cluster.call(1, &AlarmRequest::default()).alarms, []);
}
