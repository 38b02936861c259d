//! `ringctl backup` of a log that still has entries of etcd.

use std::process::Command;

use ringd_messages::v3::{AlarmAction, AlarmRequest, AlarmType};
use ringd_testkit::v3::put_request;
use ringd_testkit::{build_program, wait_until};

use super::replacement::Program::Ringd;
use super::replacement::{Replacement, Stage};

#[test]
fn a_backup_has_the_keys_and_the_protection_of_its_source() {
    let mut cluster = Replacement::new(2, &["--election-timeout=1000"]);
    cluster.start_etcd();
    let member_id = cluster.id(0);
    let alarm =
        |action: AlarmAction| AlarmRequest { action: action.into(), member_id, alarm: AlarmType::NoSpace.into() };

    // ringd imports the alarm, and its log gets a write that only the alarm keeps from being applied.
    cluster.call(1, &alarm(AlarmAction::Activate));
    cluster.replace(1, Ringd);
    wait_until("a refused write", || {
        cluster.try_call(0, &put_request("refused", "x")).is_err_and(|status| format!("{status:?}").contains("space"))
    });
    cluster.call(0, &alarm(AlarmAction::Deactivate));
    cluster.put(0, "kept", "x");

    cluster.replace(0, Ringd);
    cluster.wait_for_stage(1, Stage::TakenOver);
    let keys = |cluster: &Replacement| ["refused", "kept"].map(|key| cluster.get(1, key));
    let expected = keys(&cluster);
    (0..2).for_each(|member| cluster.kill(member));

    let copy = cluster.scratch.path().join("copy");
    let source = std::mem::replace(&mut cluster.nodes[1].data_dir, copy.clone());
    let mut backup = Command::new(build_program("ringctl"));
    backup.env_clear().env("ETCDCTL_API", "2").args(["backup", "--data-dir"]).arg(source).arg("--backup-dir").arg(copy);
    let output = backup.output().expect("ringctl runs");
    assert!(output.status.success(), "{output:?}");

    let flags = ["--force-new-cluster".to_owned(), format!("--initial-cluster={}", cluster.initial(&[1]))];
    cluster.members[1].ringd_flags.extend(flags);
    cluster.start(1, Ringd);
    assert_eq!(keys(&cluster), expected);
    assert_eq!(cluster.insist(1, "GET", "/v2/keys/", "").status, 404);
}
