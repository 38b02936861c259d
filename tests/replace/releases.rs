//! The releases of etcd that a member finds and reports in a trial.

use ringd_storage::etcd::notes::{EtcdRelease, TrialNotes};
use ringd_testkit::wait_until;

use super::replacement::Program::{Etcd, Ringd};
use super::replacement::Replacement;
use super::single::single_etcd;

#[test]
fn the_question_for_the_release_causes_no_warning_in_etcd() {
    let mut cluster = Replacement::new(2, &["--election-timeout=1000"]);
    cluster.start_etcd();
    let expected = format!("{} is the lowest release", cluster.release(1));

    let report = cluster.command_of(0, Ringd).arg("--check-config").output().expect("ringd runs");
    assert!(String::from_utf8_lossy(&report.stdout).contains(&expected), "{report:?}");

    cluster.replace(0, Ringd);
    assert!(!cluster.log(1).contains("failed to unmarshal"));
}

fn own_release(cluster: &Replacement) -> &'static str {
    ["3.4.45", "3.5.33", "3.6.14", "3.7.1", "3.8.0"][cluster.etcd.minor as usize - 4]
}

#[test]
fn a_single_member_reports_the_patch_level_of_its_behaviour() {
    let mut cluster = single_etcd(&[], false);
    cluster.is_manual = true;
    cluster.replace(0, Ringd);

    let own = own_release(&cluster);
    assert_eq!(cluster.status(0).version, own);
    assert_eq!(cluster.request(0, "GET", "/version", "").json()["etcdserver"], own);
    assert_eq!(cluster.metric(0, &format!("etcd_server_version{{server_version=\"{own}\"}}")), 1.0);
}

#[test]
fn the_patch_level_of_etcd_is_a_limit_only_while_etcd_serves_clients() {
    let mut cluster = Replacement::new(3, &["--election-timeout=1000"]);
    cluster.is_manual = true;
    cluster.start_etcd();
    let of_etcd = cluster.release(0);

    cluster.members[2].ringd_flags.push(format!("--ringd-etcd-version=3.{}.0", cluster.etcd.minor));
    (0..3).for_each(|member| cluster.replace(member, Ringd));
    for member in 0..2 {
        wait_until("ringd's patch level", || cluster.status(member).version == own_release(&cluster));
    }
    assert_eq!(cluster.status(2).version, of_etcd, "a member reports at least the release of etcd");

    // The check `patch-level` depends on this note, which a start renews from the answers of the other members.
    cluster.replace(0, Ringd);
    assert_eq!(TrialNotes::read(&cluster.nodes[0].data_dir).release, EtcdRelease::parse(&of_etcd));

    cluster.replace(1, Etcd);
    wait_until("etcd's patch level", || cluster.status(0).version == of_etcd);
}
