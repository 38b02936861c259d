//! Runs a few fixed seeds. `.ci/run` also tries new seeds with `ringsim`.

use ringsim::config::{FAULT_KINDS, FIRST_TAKEOVER_SEED};
use ringsim::run::{catch_panics, run};

#[test]
fn fixed_seeds_succeed_and_have_every_kind_of_fault() {
    catch_panics();
    let mut counts = [0; FAULT_KINDS.len()];
    // Few seeds damage a value.
    for seed in (1..=12).chain([129]) {
        let outcome = run(seed, 0, false);
        assert!(outcome.failure.is_none(), "ringsim --seed {seed} --trace: {:?}", outcome.failure);
        counts.iter_mut().zip(outcome.counts).for_each(|(sum, count)| *sum += count);
    }
    let missing: Vec<_> = FAULT_KINDS.iter().filter(|kind| counts[kind.index()] == 0).collect();
    assert!(missing.is_empty(), "these faults never happened: {missing:?}");
}

/// With these seeds, the members first run an older version (`RunConfig::format_level`).
#[test]
fn members_are_upgraded_under_faults() {
    catch_panics();
    for seed in [13, 28, 29, 44] {
        let outcome = run(seed, 0, false);
        assert!(outcome.failure.is_none(), "ringsim --seed {seed} --trace: {:?}", outcome.failure);
    }
}

/// With these seeds, the operator erases the history (`RunConfig::erases`).
#[test]
fn the_history_is_erased_under_faults() {
    catch_panics();
    for seed in [14, 15, 30, 31] {
        let outcome = run(seed, 0, false);
        assert!(outcome.failure.is_none(), "ringsim --seed {seed} --trace: {:?}", outcome.failure);
    }
}

/// With these seeds, the members have little memory (`RunConfig::memory`).
#[test]
fn the_memory_is_full_under_faults() {
    catch_panics();
    for seed in [1001, 1017, 1033] {
        let outcome = run(seed, 0, false);
        assert!(outcome.failure.is_none(), "ringsim --seed {seed} --trace: {:?}", outcome.failure);
    }
}

/// With these seeds, the read of a value ends after a snapshot from the leader has replaced the state.
#[test]
fn late_reads_of_values_change_no_result() {
    catch_panics();
    for seed in [202_612_252_006_262, 202_612_252_008_295, 202_612_251_006_384] {
        let outcome = run(seed, 0, false);
        assert!(outcome.failure.is_none(), "ringsim --seed {seed} --trace: {:?}", outcome.failure);
    }
}

/// With this seed, a candidate whose requests were all lost gets a new disk, and then votes in the same term.
#[test]
fn a_forgotten_candidacy_without_support_is_harmless() {
    catch_panics();
    let outcome = run(202_612_260_145_009_428, 0, false);
    assert!(outcome.failure.is_none(), "{:?}", outcome.failure);
}

/// With these seeds, an empty key space is compacted before a snapshot, a v2 comparison fails with a lost value, and a put with
/// `ignore_value` or a snapshot from the leader leaves references in a replaced file.
#[test]
fn rare_states_of_snapshots_and_values_are_handled() {
    catch_panics();
    for seed in [202_612_261_530_000_162, 202_612_261_530_000_603, 3032, 202_612_261_530_000_410] {
        let outcome = run(seed, 0, false);
        assert!(outcome.failure.is_none(), "ringsim --seed {seed} --trace: {:?}", outcome.failure);
    }
}

#[test]
fn etcd_is_replaced_under_faults() {
    catch_panics();
    for seed in FIRST_TAKEOVER_SEED..FIRST_TAKEOVER_SEED + 12 {
        let outcome = run(seed, 0, false);
        assert!(outcome.failure.is_none(), "ringsim --seed {seed} --trace: {:?}", outcome.failure);
    }
}

#[test]
fn same_seed_gives_the_same_run() {
    catch_panics();
    for seed in [3, 4, FIRST_TAKEOVER_SEED + 1] {
        // Tracing changes `trace_hash`, but must change nothing else.
        let (first, second, traced) = (run(seed, 0, false), run(seed, 0, false), run(seed, 0, true));
        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed}");
        assert_eq!((first.steps, first.operations, first.counts), (second.steps, second.operations, second.counts));
        assert_eq!((first.steps, first.operations, first.counts), (traced.steps, traced.operations, traced.counts));
        assert_ne!(first.trace_hash, run(seed + 100, 0, false).trace_hash);
    }
}
