//! An etcd learner that follows a trial in which all voters run ringd.

use ringd_messages::v3::*;
use ringd_testkit::wait_until;

use super::checkpoints::replace_in;
use super::replacement::Program::{Etcd, Ringd};
use super::replacement::{Replacement, Stage};
use crate::console::browser::Browser;

const EQUAL_AT: &str = "ringd_replacement_equal_timestamp_seconds";

/// The lines of the metric from which the alert follows.
fn failed_checks(cluster: &Replacement) -> String {
    let metrics = cluster.insist(0, "GET", "/metrics", "");
    metrics.text().lines().filter(|line| line.starts_with("ringd_replacement_failed_checks")).collect()
}

/// Replaces a single member, and then adds an etcd learner as member 1.
fn start_trial() -> Replacement {
    let mut cluster = Replacement::new(1, &["--election-timeout=1000", "--strict-reconfig-check=false"]);
    cluster.is_manual = true;
    cluster.start_etcd();
    cluster.put(0, "key", "the right value");
    cluster.replace(0, Ringd);
    cluster.take_over(0, &["--dry-run"], Ok("never compared with etcd"));

    let learner = cluster.add_learner(0);
    cluster.launch(learner, Etcd);
    wait_until("a comparison", || cluster.metric(0, EQUAL_AT) > 0.0);
    wait_until("the learner's name", || cluster.member_list(0).iter().all(|member| !member.name.is_empty()));
    cluster
}

#[test]
fn a_learner_confirms_checkpoints_and_raises_no_alert() {
    let mut cluster = start_trial();
    // From 3.5.5 on, etcd returns the hash of this compaction if it is asked for its newest one.
    cluster.call_once(0, &CompactionRequest { revision: 0, physical: true }, "compacted");
    let revision = cluster.put(0, "later", "1");
    cluster.method::<()>(0, Method::Defragment, &());
    cluster.wait_for_log(0, &format!("at revision {revision}"));
    assert_eq!(failed_checks(&cluster), "");
    cluster.take_over(0, &["--yes"], Err("remove this learner"));

    let mut browser = Browser::start();
    browser.open(&format!("http://{}/ui/", cluster.nodes[0].address()));
    browser.wait_for_text("equal to etcd ");

    cluster.call_once(0, &MemberRemoveRequest { id: cluster.id(1) }, "not found");
    cluster.kill(1);
    cluster.replace(0, Ringd);
    cluster.take_over(0, &["--yes"], Ok("was last equal to etcd"));
}

#[test]
fn a_learner_that_differs_stops_checkpoints_and_the_takeover_but_no_client() {
    let mut cluster = start_trial();
    let database = cluster.nodes[1].data_dir.join("member/snap/db");
    cluster.stop(1);
    replace_in(&database, "the right value", "the wrong value");
    cluster.launch(1, Etcd);
    cluster.replace(0, Ringd);
    wait_until("the failed check", || failed_checks(&cluster).contains("hash"));
    assert_eq!(cluster.stage(0), Some(Stage::Trial));

    // Neither the absence of the learner nor a restart ends the difference.
    cluster.stop(1);
    cluster.replace(0, Ringd);
    cluster.put(0, "later", "1");
    assert_eq!(cluster.stage(0), Some(Stage::Trial));
    assert!(
        cluster.try_method::<()>(0, Method::Defragment, &()).is_err_and(|error| error.message.contains("rewritten"))
    );
    assert!(String::from_utf8_lossy(&cluster.ctl(0, &["endpoint", "status"]).stdout).contains("hash"));
    cluster.take_over(0, &["--yes", "--force", "learners"], Err("these checks fail: hash"));

    replace_in(&database, "the wrong value", "the right value");
    cluster.launch(1, Etcd);
    wait_until("the end of the difference", || failed_checks(&cluster).is_empty());
    cluster.method::<()>(0, Method::Defragment, &());
}
