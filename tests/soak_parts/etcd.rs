//! The scripts of the client libraries run against etcd, which proves that they test its behavior. The recorded cases run
//! against clusters in a trial.

use ringd_testkit::{Instance, etcd_program};

use crate::clients::scripts::{Library, NODE_ETCD, NODE_ETCD3, PYTHON_ETCD, PYTHON_ETCD3, run};
use crate::conformance::runner::cases;
use crate::conformance::runner::{self, MEMBERS, Profile};

fn test_with_etcd(library: &Library) {
    let instance = Instance::new();
    let cluster = format!("default={}", instance.peer_url);
    let _server = instance.started(instance.etcd(&etcd_program(), &["--initial-cluster", &cluster]));
    run(library.command(), &instance, library.groups);
}

#[test]
fn node_etcd3_works_with_etcd() {
    test_with_etcd(&NODE_ETCD3);
}

#[test]
fn python_etcd3_works_with_etcd() {
    test_with_etcd(&PYTHON_ETCD3);
}

#[test]
fn python_etcd_works_with_etcd() {
    test_with_etcd(&PYTHON_ETCD);
}

#[test]
fn node_etcd_works_with_etcd() {
    test_with_etcd(&NODE_ETCD);
}

/// In a trial, the status has the stage, and downgrades are rejected.
const OTHER_IN_TRIAL: [&str; 4] =
    ["*downgrade*", "*/maintenance/status_*", "*/endpoint/status_*", "*/cluster_flag_status"];

/// The ringd members share the cases of the v3 API. The etcd members would fail those that expect a newer version.
fn run_cases_in_trial(replaced: usize) {
    let mut all: Vec<_> = ["v3_grpc", "v3_gateway", "v3_ctl"].into_iter().flat_map(cases::load_all).collect();
    all.retain(|case| case.suits_a_cluster() && !case.has_long_value());
    all.retain(|case| !OTHER_IN_TRIAL.iter().any(|glob| cases::matches(glob, &case.name)));

    let etcd = &*Box::leak(etcd_program().into_boxed_path());
    runner::run(all, |case| {
        let member = MEMBERS - 1 - crc32fast::hash(case.name.as_bytes()) as usize % replaced;
        Profile::Trial { etcd, replaced, member }
    });
}

#[test]
fn the_recorded_cases_pass_in_a_trial_of_one_member() {
    run_cases_in_trial(1);
}

#[test]
fn the_recorded_cases_pass_in_a_trial_of_all_members() {
    run_cases_in_trial(MEMBERS);
}
