//! Runs the recorded cases on the members of clusters.

use crate::conformance::runner::cases::{self, Case};
use crate::conformance::runner::{MEMBERS, Profile, run};

/// Each member gets a third of the cases.
fn run_on_members(kind: &str) {
    let cases = cases::load_all(kind).into_iter().filter(Case::suits_a_cluster);
    // An unoptimized leader can need more than the default election timeout for a long value, and would lose it with its leadership.
    let profile_of = |case: &Case| match case.has_long_value() {
        true => Profile::Follower,
        false => Profile::Member(crc32fast::hash(case.name.as_bytes()) as usize % MEMBERS),
    };
    run(cases.collect(), profile_of);
}

#[test]
fn v2_http() {
    run_on_members("v2_http");
}

#[test]
fn v2_ctl() {
    run_on_members("v2_ctl");
}

#[test]
fn v3_grpc() {
    run_on_members("v3_grpc");
}

#[test]
fn v3_gateway() {
    run_on_members("v3_gateway");
}

#[test]
fn v3_ctl() {
    run_on_members("v3_ctl");
}
