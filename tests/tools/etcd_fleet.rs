//! `ringbench fleet` with a real etcd.

use ringd_testkit::etcd_program;

use super::fleet_cases::{check_restart, check_revoked_lease};

#[test]
fn workers_return_to_etcd_after_a_restart() {
    check_restart(&etcd_program());
}

#[test]
fn a_lease_that_etcd_has_revoked_is_lost() {
    check_revoked_lease(&etcd_program());
}
