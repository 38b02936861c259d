//! Runs a few fixed seeds, each of which must still reach the states that it stands for. The soak tries new seeds.
//!
//! Each run names its features, so that a new feature doesn't change it.

use ringsim::config::{FAULT_KINDS, FIRST_TAKEOVER_SEED, RunConfig};
use ringsim::marks::Mark;
use ringsim::plan::{Feature, Plan};
use ringsim::run::{RunOutcome, run, run_plan};

/// A seed, its features, and the marks that it must reach.
type FixedRun = (u64, &'static str, &'static [Mark]);

const UPGRADE: &str = "no-rejoin,short-turns,small-member,values-on-disk,defragments,upgrade";

const RUNS: [FixedRun; 16] = [
    (4, "auto-bootstrap,comparisons,few-events,no-handover,no-index,short-turns,values-on-disk,growth", &[]),
    (
        6,
        "archive,comparisons,few-layers,follower-limit,no-index,prefix-quotas,quota,short-history,values-on-disk,erasures,\
         slow-member,small-disks",
        &[Mark::Erasure, Mark::FullQuota, Mark::FullPrefix, Mark::CrashDuringSickness],
    ),
    (13, "few-layers,prefix-quotas,short-history,small-memory", &[Mark::FullMemory]),
    (13, "small-memory,many-clients", &[Mark::FullMemory]),
    // One member first starts after the others have been upgraded.
    (202_701_052_005_539, "upgrade", &[Mark::Upgrade]),
    (
        17,
        "archive,auto-bootstrap,comparisons,few-events,short-log",
        &[Mark::OldDirectory, Mark::RejectedCopy, Mark::TwoLostDisks],
    ),
    (3, "few-events,prefix-quotas,slow-readers", &[]),
    (
        28,
        "archive,few-layers,no-index,prefix-quotas,quota,short-turns,small-member,small-disks",
        &[Mark::EarlierCluster],
    ),
    (
        264,
        "comparisons,few-layers,no-index,retention,short-log,small-memory,many-clients,slow-readers,small-disks",
        &[Mark::SecondCluster],
    ),
    (24, "short-log,values-on-disk", &[]),
    (5, "quota,retention", &[]),
    (24, "values-on-disk,paced-snapshots", &[]),
    // From format levels 1, 2, 6 and 7.
    (7, UPGRADE, &[Mark::Upgrade]),
    (19, UPGRADE, &[Mark::Upgrade]),
    (12, UPGRADE, &[Mark::Upgrade]),
    (9, UPGRADE, &[Mark::Upgrade]),
];

const TAKEOVER_RUNS: [FixedRun; 2] = [
    (
        FIRST_TAKEOVER_SEED + 1,
        "archive,auto-bootstrap,comparisons,few-events,few-layers,no-rejoin,prefix-quotas,short-history,short-log,short-turns,\
         small-member,values-on-disk,defragments,slow-member",
        &[Mark::Takeover],
    ),
    (
        FIRST_TAKEOVER_SEED + 6,
        "archive,auto-bootstrap,few-events,few-layers,no-index,short-history,short-turns,slow-readers",
        &[Mark::SentCheckpoint],
    ),
];

fn assert_reached((seed, features, wanted): FixedRun) -> RunOutcome {
    let (outcome, marks) = run_plan(&Plan::parse(seed, features).unwrap(), false);
    assert!(outcome.failure.is_none(), "ringsim --seed {seed} --features={features} --trace: {:?}", outcome.failure);

    for mark in wanted {
        let search = format!("cargo test --profile soak -p ringsim --test search {mark:?}");
        assert!(marks.contains(mark), "seed {seed} doesn't reach {mark:?}; search for a new seed with `{search}`");
    }
    outcome
}

#[test]
fn fixed_seeds_reach_their_marks_and_have_every_kind_of_fault() {
    let outcomes = RUNS.map(assert_reached);

    let is_missing = |index: usize| outcomes.iter().all(|outcome| outcome.counts[index] == 0);
    let missing: Vec<_> = FAULT_KINDS.iter().filter(|kind| is_missing(kind.index())).collect();
    assert!(missing.is_empty(), "add seeds with these faults, which `ringsim --seed N --json` counts: {missing:?}");
}

#[test]
fn fixed_seeds_have_every_feature() {
    let plans = RUNS.map(|(seed, features, _)| Plan::parse(seed, features).unwrap());
    let missing: Vec<_> = Feature::all().filter(|feature| plans.iter().all(|plan| !plan.has(*feature))).collect();
    assert_eq!(missing, [Feature::Measured], "`sickness.rs` has the measured runs");
}

#[test]
fn fixed_seeds_upgrade_from_each_level() {
    let levels =
        RUNS.map(|(seed, features, _)| RunConfig::of(&Plan::parse(seed, features).unwrap()).format_level.get());
    assert!([1, 2, 6, 7].iter().all(|level| levels.contains(level)), "{levels:?}");
}

#[test]
fn etcd_is_replaced_under_faults() {
    for fixed in TAKEOVER_RUNS {
        assert_reached(fixed);
    }
}

#[test]
fn same_seed_gives_the_same_run() {
    let hashes = [1, 17, FIRST_TAKEOVER_SEED + 1].map(|seed| {
        let first = run(seed, 0, false);
        // No other feature takes part in this run, so it would be the same without any that are added later.
        let (second, _) = run_plan(&Plan::parse(seed, &Plan::draw(seed).names()).unwrap(), false);
        // Tracing changes `trace_hash`, but must change nothing else.
        let traced = run(seed, 0, true);

        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed}");
        assert_eq!((first.steps, first.operations, first.counts), (second.steps, second.operations, second.counts));
        assert_eq!((first.steps, first.operations, first.counts), (traced.steps, traced.operations, traced.counts));
        first.trace_hash
    });
    assert!(hashes[0] != hashes[1] && hashes[1] != hashes[2], "{hashes:?}");
}
