//! Runs a few fixed seeds, each of which must still reach the state that it stands for. The soak tries new seeds.

use ringsim::config::{FAULT_KINDS, FIRST_TAKEOVER_SEED};
use ringsim::marks::Mark;
use ringsim::run::{run, run_with_marks};

/// Asserts that each seed succeeds and has the mark.
fn assert_reached(mark: Mark, seeds: &[u64]) {
    for &seed in seeds {
        let (outcome, marks) = run_with_marks(seed);
        assert!(outcome.failure.is_none(), "ringsim --seed {seed} --trace: {:?}", outcome.failure);
        assert!(
            marks.contains(&mark),
            "seed {seed} doesn't reach {mark:?}; search for a new seed with `cargo test -p ringsim --test search {mark:?}`"
        );
    }
}

#[test]
fn fixed_seeds_succeed_and_have_every_kind_of_fault() {
    let mut counts = [0; FAULT_KINDS.len()];
    for seed in [1, 2, 5, 7, 8, 10, 12, 108] {
        let outcome = run(seed, 0, false);
        assert!(outcome.failure.is_none(), "ringsim --seed {seed} --trace: {:?}", outcome.failure);
        counts.iter_mut().zip(outcome.counts).for_each(|(sum, count)| *sum += count);
    }

    let missing: Vec<_> = FAULT_KINDS.iter().filter(|kind| counts[kind.index()] == 0).collect();
    assert!(missing.is_empty(), "add seeds with these faults, which `ringsim --seed N --json` counts: {missing:?}");
}

#[test]
fn members_are_upgraded_under_faults() {
    // From format levels 1, 2 and 6.
    assert_reached(Mark::Upgrade, &[12, 61, 75]);
}

#[test]
fn the_history_is_erased_under_faults() {
    // Without and with a retention of the history.
    assert_reached(Mark::Erasure, &[47, 14]);
}

#[test]
fn the_memory_is_full_under_faults() {
    // In the second run, the limit ends while two hosts are down.
    assert_reached(Mark::FullMemory, &[1002, 99_003_705]);
}

#[test]
fn members_rejoin_under_faults() {
    assert_reached(Mark::TwoLostDisks, &[62]);
    assert_reached(Mark::OldDirectory, &[47]);
    assert_reached(Mark::RejectedCopy, &[22]);
}

#[test]
fn etcd_is_replaced_under_faults() {
    assert_reached(Mark::Takeover, &[1, 6].map(|offset| FIRST_TAKEOVER_SEED + offset));
    assert_reached(Mark::SentCheckpoint, &[FIRST_TAKEOVER_SEED]);
}

#[test]
fn a_slow_watcher_loses_its_events_just_before_the_memory_is_enlarged() {
    let outcome = run(FIRST_TAKEOVER_SEED + 109_001_705, 0, false);
    assert!(outcome.failure.is_none(), "{:?}", outcome.failure);
}

#[test]
fn a_transfer_outlives_the_term_of_a_leader_that_is_elected_again() {
    assert_reached(Mark::OutdatedTransfer, &[1968]);
}

#[test]
fn same_seed_gives_the_same_run() {
    let hashes = [1, 8, FIRST_TAKEOVER_SEED + 1].map(|seed| {
        // Tracing changes `trace_hash`, but must change nothing else.
        let (first, second, traced) = (run(seed, 0, false), run(seed, 0, false), run(seed, 0, true));
        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed}");
        assert_eq!((first.steps, first.operations, first.counts), (second.steps, second.operations, second.counts));
        assert_eq!((first.steps, first.operations, first.counts), (traced.steps, traced.operations, traced.counts));
        first.trace_hash
    });
    assert!(hashes[0] != hashes[1] && hashes[1] != hashes[2], "{hashes:?}");
}
