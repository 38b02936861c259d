//! The releases of etcd that a member finds and reports in a trial.

use super::replacement::Program::Ringd;
use super::replacement::Replacement;

#[test]
fn the_question_for_the_release_causes_no_warning_in_etcd() {
    let mut cluster = Replacement::new(2, &["--election-timeout=1000"]);
    cluster.start_etcd();
    let expected = format!("{} is the lowest release", cluster.status(1).version);

    let report = cluster.command_of(0, Ringd).arg("--check-config").output().expect("ringd runs");
    assert!(String::from_utf8_lossy(&report.stdout).contains(&expected), "{report:?}");

    cluster.replace(0, Ringd);
    assert!(!cluster.log(1).contains("failed to unmarshal"));
}
