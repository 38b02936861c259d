//! Proves that the simulator finds known bugs. Each test run breaks ringd in 25 ways (`storage/src/mutation.rs`), one at a
//! time, and expects that a scenario or one of a limited number of seeds fails.
//!
//! For each mutation, more seeds are searched than are currently needed, because changes to ringd also change the run
//! of each seed. If a bug is found much later than usual, a checker has become weaker.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use ringd_storage::mutation::{MUTATIONS, Mutation, turn_on};
use ringsim::config::{DisabledFaults, FIRST_TAKEOVER_SEED, FaultKind};
use ringsim::run::{catch_panics, fault_names, run, shrink};
use ringsim::scenario::Scenario;

/// How many mutations are tried at once. A mutation affects only the thread that turns it on.
const THREADS: usize = 2;

const DURABILITY: &str = include_str!("../../scenarios/durability.scenario");
const DAMAGED_DISKS: &str = include_str!("../../scenarios/damaged_disks.scenario");
const DAMAGED_VALUES: &str = include_str!("../../scenarios/damaged_values.scenario");
const GROWN_CLUSTERS: &str = include_str!("../../scenarios/grown_clusters.scenario");
const WATCHES: &str = include_str!("../../scenarios/watches.scenario");

/// Part of the message that the checker of votes reports.
const VOTE_ERROR: &str = " votes ";

/// The seeds that are searched, and the kinds of faults that are disabled.
fn seeds(mutation: Mutation) -> (Range<u64>, DisabledFaults) {
    let count = match mutation {
        Mutation::ApplyTwice => 20,
        Mutation::DropHardState | Mutation::ForgetRefresh => 50,
        Mutation::AnswerBeforeSync
        | Mutation::ForgetRemoval
        | Mutation::ForgetBase
        | Mutation::ExpireLeaseByWallClock => 100,
        Mutation::ReadWithoutRound | Mutation::NameBeforeSync | Mutation::RetireEarly => 200,
        // Few seeds find these. The search starts shortly before one that does, which saves minutes.
        Mutation::RenewWithoutRound => return (76..376, !(1 << FaultKind::Pause.index())),
        Mutation::SkipFollowerSync => return (106..506, 0),
        Mutation::VoteAfterForgetting => return (114..514, 0),
        Mutation::SkipExchange | Mutation::MirrorNoVote | Mutation::SendAllToEtcd | Mutation::TakeOverAtHandover => {
            return (FIRST_TAKEOVER_SEED..FIRST_TAKEOVER_SEED + 200, 0);
        }
        Mutation::AcceptStaleFrame
        | Mutation::LoseHistoryEvent
        | Mutation::ServeEarly
        | Mutation::CampaignDuringReplay
        | Mutation::FreeGuardDuringReplay
        | Mutation::StopAtDamagedValue
        | Mutation::WaitForDamagedValue
        | Mutation::KeepReplacedFiles => unreachable!("a scenario finds {mutation:?}"),
    };
    (1..1 + count, 0)
}

/// Describes the first seed that fails with a message that contains `text`.
fn find_by_seeds(mutation: Mutation, text: &str) -> Option<String> {
    let (mut seeds, disabled) = seeds(mutation);
    seeds.find_map(|seed| {
        let failure = run(seed, disabled, false).failure.filter(|failure| failure.what.contains(text))?;
        Some(format!("seed {seed}, {:?}: {:.160}", failure.class, failure.what))
    })
}

fn scenario(file: &'static str, name: &str) -> Scenario<'static> {
    let scenario = Scenario::parse_file(file).into_iter().find(|scenario| scenario.name == name);
    scenario.unwrap_or_else(|| panic!("there is no scenario {name}"))
}

/// Describes how the mutation was found, if it was.
fn find(mutation: Mutation) -> Option<String> {
    match mutation {
        Mutation::AcceptStaleFrame => {
            // A member accepts an old frame only if it begins exactly where the log ends. That depends on the size of
            // the entries, so the scenario runs with different numbers of writes between restarts.
            let ignored = scenario(DURABILITY, "old_frames_of_a_recycled_segment_are_ignored");
            (10..40).find_map(|writes| {
                let steps = ignored.steps.replace("fill l 18", &format!("fill l {writes}"));
                Scenario { steps: &steps, ..ignored }.run().err()
            })
        }
        Mutation::LoseHistoryEvent => scenario(WATCHES, "watch_starts_at_the_oldest_event").run().err(),
        Mutation::ServeEarly => scenario(DURABILITY, "restarted_follower_serves_only_when_current").run().err(),
        Mutation::CampaignDuringReplay => {
            scenario(GROWN_CLUSTERS, "founder_does_not_elect_itself_during_its_replay").run().err()
        }
        Mutation::FreeGuardDuringReplay => {
            scenario(GROWN_CLUSTERS, "founder_with_a_cut_log_does_not_vote_freely_during_its_replay").run().err()
        }
        Mutation::StopAtDamagedValue => {
            let scenario = scenario(DAMAGED_VALUES, "single_member_tests_a_damaged_value_for_equality");
            scenario.run().err().filter(|error| error.contains("had to stop"))
        }
        Mutation::WaitForDamagedValue => {
            scenario(DAMAGED_VALUES, "replay_that_needs_a_compacted_value_ends_with_a_snapshot").run().err()
        }
        Mutation::KeepReplacedFiles => {
            let scenario = scenario(DAMAGED_VALUES, "full_snapshot_frees_the_files_from_before_a_restart");
            scenario.run().err().filter(|error| error.contains("removed snapshot files"))
        }
        Mutation::VoteAfterForgetting => {
            // With this mutation, the member doesn't report that it may have forgotten something. So the checker of votes
            // must find the wrong vote, by the messages on the network.
            let scenario = scenario(DAMAGED_DISKS, "member_with_an_empty_disk_elects_no_outdated_leader");
            scenario.run().err().filter(|error| error.contains(VOTE_ERROR))?;
            find_by_seeds(mutation, VOTE_ERROR)
        }
        Mutation::SkipExchange | Mutation::MirrorNoVote => find_by_seeds(mutation, "etcd's directory lacks"),
        Mutation::SendAllToEtcd => find_by_seeds(mutation, "etcd can't read"),
        Mutation::TakeOverAtHandover => find_by_seeds(mutation, "although etcd answers"),
        _ => find_by_seeds(mutation, ""),
    }
}

#[test]
fn failure_is_shrunk_to_the_faults_it_needs() {
    catch_panics();
    turn_on(Some(Mutation::ApplyTwice));
    let outcome = seeds(Mutation::ApplyTwice).0.map(|seed| run(seed, 0, false)).find(|run| run.failure.is_some());
    let outcome = outcome.expect("a seed fails");
    let class = outcome.failure.expect("a failed run").class;
    let shrunk = shrink(outcome.seed, class, 0);
    turn_on(None);
    assert_eq!(shrunk.failure.expect("a failed run").class, class);
    let disabled = fault_names(shrunk.disabled);
    assert!(shrunk.disabled.count_ones() >= 10, "a restart is enough, but only these faults are disabled: {disabled}");
    assert!(!shrunk.trace.is_empty());
}

#[test]
fn all_mutations_are_found() {
    catch_panics();
    let next = AtomicUsize::new(0);
    let missed = Mutex::new(Vec::new());
    let work = || {
        while let Some(mutation) = MUTATIONS.get(next.fetch_add(1, Ordering::Relaxed)).copied() {
            turn_on(Some(mutation));
            let found = find(mutation);
            turn_on(None);
            match found {
                Some(what) => println!("{mutation:?}: {what}"),
                None => missed.lock().unwrap().push(mutation),
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(work);
        }
    });
    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "not found: {missed:?}");
}
