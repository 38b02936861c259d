//! Short runs of the differential test with fixed seeds.

use super::run::accepted::ACCEPTED;
use super::run::{Mode, run};

const CALLS: usize = 4000;

#[test]
fn ringd_responds_like_etcd() {
    run(Mode::Alone, 1, CALLS);
}

#[test]
fn ringd_responds_like_etcd_in_a_trial() {
    run(Mode::Trial, 2, CALLS);
}

#[test]
fn the_manual_has_a_row_for_each_accepted_difference() {
    let page = std::fs::read_to_string("tools/manual/src/differences.md").expect("the manual");
    for (name, _) in ACCEPTED {
        assert!(page.contains(&format!("\n| {name} |")), "differences.md has no row for {name:?}");
    }
}
