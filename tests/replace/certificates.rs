//! A trial in a cluster whose users have client certificates, and no passwords.

use super::replacement::Program::Ringd;
use super::replacement::Stage;
use super::single::single_etcd;

#[test]
fn root_takes_over_with_a_certificate() {
    let mut cluster = single_etcd(&[], false);
    cluster.is_manual = true;
    cluster.replace(0, Ringd);
    for command in [
        "user add --no-password root",
        "user grant-role root root",
        // The common name of the certificate.
        "user add --no-password ringd",
        "user grant-role ringd root",
        "auth enable",
        "takeover --yes",
    ] {
        let output = cluster.ctl(0, &Vec::from_iter(command.split(' ')));
        assert!(output.status.success(), "{command}: {output:?}");
    }
    cluster.wait_for_stage(0, Stage::TakenOver);
}
