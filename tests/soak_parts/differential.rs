//! Long runs of the differential test with new seeds.

use crate::differential::run::{Mode, run};

/// Each run has new servers and the next seed, so that a failure is quick to repeat.
const CALLS_PER_RUN: usize = 10_000;

fn run_all(mode: Mode) {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let first: u64 = setting("DIFFERENTIAL_SEED", 1);
    for seed in first..first + setting("DIFFERENTIAL_RUNS", 10) {
        run(mode, seed, CALLS_PER_RUN);
    }
}

#[test]
fn many_calls_have_the_outcomes_of_etcd() {
    run_all(Mode::Alone);
}

#[test]
fn many_calls_have_the_outcomes_of_etcd_in_a_trial() {
    run_all(Mode::Trial);
}
