//! Compares the tools with a real etcd and etcdctl, and uses them together.

use ringd_testkit::{Instance, Server, etcd_program};

use super::damaged_member::check_saved_snapshot;
use super::error_cases::check_errors;
use super::etcd_files::{etcdctl, start_etcd};
use super::without_v2::check_without_v2;

#[test]
fn commands_work_if_etcd_has_no_v2_api() {
    let etcd = etcd_program();
    let instance = Instance::with_flags(&["--enable-v2=false"]);
    let mut command = instance.command_of(&etcd);
    command.arg(format!("--initial-cluster={}={}", instance.name, instance.peer_url));
    let _server = instance.started(Server::spawn(command));
    check_without_v2(&instance);
}

#[test]
fn the_expected_errors_are_those_of_etcdctl() {
    check_errors(&ringd_testkit::etcd_program().with_file_name("etcdctl"), false);
}

#[test]
fn etcd_restores_a_snapshot_of_a_member_with_damaged_values() {
    check_saved_snapshot(|restored, args| {
        etcdctl(restored, "", args);
        start_etcd(&ringd_testkit::etcd_program(), restored)
    });
}
