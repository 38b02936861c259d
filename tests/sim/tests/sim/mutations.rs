//! Proves that the simulator finds known bugs. Breaks ringd in each way that `storage/src/mutation.rs` offers, one at a time.

use std::fmt::Debug;

use ringd_storage::mutation::{FailoverMutation, MUTATIONS, Mutation, ProgressMutation, RejoinMutation, turn_on};
use ringsim::run::{fault_names, run, shrink};

use crate::detections::{Detection, Run};

fn search_hint(mutation: impl Debug) -> String {
    format!(
        "search for a new seed with `cargo test -p ringsim --test search {mutation:?}`, and store it in detections.rs"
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
                Run::Seed(seed, _) => {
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
fn failure_is_shrunk_to_the_faults_it_needs() {
    let mutation = Mutation::ApplyTwice;
    let Run::Seed(seed, disabled) = Detection::of(mutation).run else { panic!("{mutation:?} has no seed") };

    turn_on(Some(mutation));
    let failure = run(seed, disabled, false).failure;
    let class = failure.unwrap_or_else(|| panic!("seed {seed} doesn't fail; {}", search_hint(mutation))).class;
    let shrunk = shrink(seed, class, disabled);
    turn_on(None);

    assert_eq!(shrunk.failure.expect("a failed run").class, class);
    let disabled = fault_names(shrunk.disabled);
    assert!(shrunk.disabled.count_ones() >= 10, "a restart is enough, but only these faults are disabled: {disabled}");
    assert!(!shrunk.trace.is_empty());
}
