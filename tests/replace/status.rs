//! The log, the metrics, `endpoint status` and the console show the stage, and whether the way back is open.

use ringd_messages::v3::{DowngradeAction, DowngradeRequest, Method};
use ringd_testkit::{wait_for, wait_until};

use super::replacement::Program::Ringd;
use super::replacement::{Replacement, Stage};
use crate::console::browser::Browser;

fn endpoint_status(cluster: &Replacement, member: usize) -> String {
    let output = cluster.ctl(member, &["endpoint", "status"]);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Checks the commands that etcd lacks, while the first of the endpoints runs etcd and member 0 runs ringd.
fn check_commands_find_ringd(cluster: &Replacement) {
    cluster.put(0, "/key", "in the trial");
    let ringd = format!("--endpoints={}", cluster.members[0].tls_url);
    let commands =
        [(["log", "/key"], "in the trial"), (["top", "--once"], "m2"), (["takeover", "--dry-run"], "majority")];
    for ([command, argument], expected) in commands {
        let output = cluster.ctl(1, &[&ringd, command, argument]);
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}

#[test]
fn each_stage_is_shown_to_the_operator() {
    let mut cluster = Replacement::new(3, &[]);
    cluster.start_etcd();
    let etcd_version = cluster.release(0);

    cluster.replace(0, Ringd);
    cluster.wait_for_stage(0, Stage::Trial);
    cluster.wait_for_log(0, "way back is open");
    wait_until("an open way back", || cluster.metric(0, "ringd_replacement_way_back_open") == 1.0);
    let etcd_member = format!("ringd_replacement_etcd_members{{member=\"{:x}\"}}", cluster.id(1));
    wait_until("the etcd member in the metrics", || cluster.metric(0, &etcd_member) == 1.0);
    assert!(endpoint_status(&cluster, 0).ends_with(", trial (way back open)\n"));
    assert!(!endpoint_status(&cluster, 1).contains("way back"));
    check_commands_find_ringd(&cluster);

    // To clients and operators' tools, the member is a healthy etcd of the same version as the others.
    wait_for("etcd's version", || {
        Some(cluster.status(0)).filter(|now| now.version == etcd_version && now.errors.is_empty())
    });
    wait_until("etcd's version", || cluster.insist(0, "GET", "/version", "").json()["etcdserver"] == *etcd_version);
    assert_eq!(cluster.insist(0, "GET", "/version", "").json()["etcdcluster"], format!("3.{}.0", cluster.etcd.minor));

    let mut browser = Browser::start();
    browser.open(&format!("http://{}/ui/", cluster.nodes[0].address()));
    browser.wait_for_text("3 members, tolerates 1 failure; trial beside etcd, the way back is open");
    browser.wait_for("document.querySelectorAll('td.etcd').length === 2 && !document.querySelector('#status.bad')");

    // The log has the format that etcd has by default.
    let is_json = |cluster: &Replacement| cluster.log(0).lines().all(|line| line.starts_with("{\"level\""));
    assert_eq!(is_json(&cluster), cluster.etcd.minor > 4);
    let downgrade = |cluster: &Replacement| {
        let request = DowngradeRequest { action: DowngradeAction::Enable.into(), version: "3.6".to_owned() };
        cluster.try_method::<()>(0, Method::Downgrade, &request).unwrap_err().message
    };
    wait_until("the way back in a trial", || downgrade(&cluster).contains("start etcd again"));

    cluster.replace(1, Ringd);
    cluster.replace(2, Ringd);
    cluster.wait_for_stage(0, Stage::TakenOver);
    cluster.wait_for_log(0, "way back is closed");
    wait_until("a closed way back", || cluster.metric(0, "ringd_replacement_way_back_open") == 0.0);
    assert!(endpoint_status(&cluster, 0).ends_with(", taken-over (way back closed)\n"));
    assert_eq!(cluster.status(0).version, ringd::config::ETCD_LEVEL);
    browser.wait_for_text("taken over from etcd, the way back is closed");

    cluster.replace(0, Ringd);
    assert_eq!(is_json(&cluster), cluster.etcd.minor > 4);
    wait_until("the way back after the takeover", || downgrade(&cluster).contains("snapshot save"));
}
