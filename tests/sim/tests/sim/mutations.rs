//! Proves that the simulator finds known bugs. Breaks ringd in each way that `storage/src/mutation.rs` offers, one at a time.

use std::fmt::Debug;

use ringd_storage::mutation::{FailoverMutation, MUTATIONS, Mutation, ProgressMutation, RejoinMutation, turn_on};
use ringsim::plan::{Feature, Plan};
use ringsim::run::{fault_names, run_plan, shrink_plan};

use crate::detections::{Detection, Run};

fn search_hint(mutation: impl Debug) -> String {
    format!(
        "search for a new seed with `cargo test --profile soak -p ringsim --test search {mutation:?}`, and store it in detections.rs"
    )
}

fn assert_found<M: Copy + Debug>(mutations: &[M], turn_on: fn(Option<M>), detection_of: fn(M) -> Detection) {
    let mut missed = Vec::new();
    for &mutation in mutations {
        let detection = detection_of(mutation);
        turn_on(Some(mutation));
        let failure = detection.failure();
        turn_on(None);

        if failure.is_none() {
            let text = detection.text;
            missed.push(match detection.run {
                Run::Seed(seed, ..) => {
                    format!("{mutation:?}: seed {seed} doesn't fail with {text:?}; {}", search_hint(mutation))
                }
                Run::Scenario(_, name) => {
                    format!("{mutation:?}: scenario {name} doesn't fail with {text:?}")
                }
            });
        }
    }
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

#[test]
fn all_mutations_are_found() {
    assert_found(&MUTATIONS, turn_on, Detection::of);
}

#[test]
fn all_losses_of_progress_are_found() {
    assert_found(&ProgressMutation::ALL, ProgressMutation::turn_on, Detection::of_progress);
}

#[test]
fn all_unsafe_rejoins_are_found() {
    assert_found(&RejoinMutation::ALL, RejoinMutation::turn_on, Detection::of_rejoin);
}

#[test]
fn all_wrong_repetitions_are_found() {
    assert_found(&FailoverMutation::ALL, FailoverMutation::turn_on, Detection::of_failover);
}

#[test]
fn failure_is_shrunk_to_the_faults_and_features_it_needs() {
    let mutation = Mutation::ApplyTwice;
    let Run::Seed(seed, features, _) = Detection::of(mutation).run else { panic!("{mutation:?} has no seed") };
    let needed = Plan::parse(seed, features).unwrap();
    let plan = Plan::new(seed, needed.features().chain([Feature::NoHandover]));

    turn_on(Some(mutation));
    let failure = run_plan(&plan, false).0.failure;
    let class = failure.unwrap_or_else(|| panic!("seed {seed} doesn't fail; {}", search_hint(mutation))).class;
    let shrunk = shrink_plan(plan, class);
    let (outcome, _) = run_plan(&shrunk, false);
    turn_on(None);

    assert_eq!(outcome.failure.expect("a failed run").class, class);
    assert!(!shrunk.has(Feature::NoHandover));
    let disabled = fault_names(outcome.disabled);
    assert!(outcome.disabled.count_ones() >= 18, "a restart is enough, but only these faults are disabled: {disabled}");
}
