//! The loads of ringbench with a real etcd.

use ringd_testkit::etcd_program;

use super::ringbench_cases::{check_clean_up, check_failed_connections, check_large_values, check_quota};

#[test]
fn large_values_stay_within_the_windows_of_etcd() {
    check_large_values(&etcd_program());
}

#[test]
fn loads_stop_before_the_quota_of_etcd_is_full() {
    check_quota(&etcd_program());
}

#[test]
fn the_clean_up_leaves_the_other_keys_of_etcd() {
    check_clean_up(&etcd_program());
}

#[test]
fn the_cause_of_a_failed_connection_to_etcd_is_named() {
    check_failed_connections(&etcd_program());
}
