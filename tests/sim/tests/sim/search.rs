//! Searches for the first seed that finds each mutation, and that reaches each mark that random runs are meant to reach.
//!
//! `cargo test --profile soak -p ringsim --test search [NAME]` fails if there is none. The seeds draw their features, as in the soak.
//! The ranges have more seeds than are needed, because changes to ringd change the run of each seed. If a mutation is found much later
//! than usual, a checker has become weaker.

mod detections;

use std::ops::Range;
use std::process::ExitCode;

use ringd_storage::mutation::{
    CAN_BREAK, FailoverMutation, MUTATIONS, Mutation, ProgressMutation, RejoinMutation, turn_on,
};
use ringsim::config::{FIRST_TAKEOVER_SEED, FaultKind, RunConfig};
use ringsim::marks::Mark;
use ringsim::plan::{Feature, Plan};
use ringsim::run::run_plan;

use detections::{Detection, Run, failure_of};

const SEEDS: Range<u64> = 1..5000;
const TAKEOVER_SEEDS: Range<u64> = FIRST_TAKEOVER_SEED..FIRST_TAKEOVER_SEED + 2000;

/// The condition without which a run can't find a mutation or reach a mark.
type Condition = fn(&Plan) -> bool;

const MARK_SEARCHES: [(Mark, Range<u64>, Condition); 13] = [
    (Mark::TwoLostDisks, SEEDS, loses_disks),
    (Mark::OldDirectory, SEEDS, loses_disks),
    (Mark::RejectedCopy, SEEDS, loses_disks),
    (Mark::EarlierCluster, SEEDS, loses_disks),
    (Mark::SecondCluster, SEEDS, |plan| plan.has_fault(FaultKind::DiskReplaced)),
    (Mark::Upgrade, SEEDS, |plan| plan.has(Feature::Upgrade)),
    (Mark::Erasure, SEEDS, |plan| plan.has(Feature::Erasures)),
    (Mark::FullMemory, SEEDS, |plan| plan.has(Feature::SmallMemory)),
    (Mark::FullQuota, SEEDS, |plan| plan.has(Feature::Quota)),
    (Mark::FullPrefix, SEEDS, |plan| plan.has(Feature::PrefixQuotas)),
    (Mark::CrashDuringSickness, SEEDS, |plan| plan.has(Feature::SlowMember)),
    (Mark::Takeover, TAKEOVER_SEEDS, |_| true),
    (Mark::SentCheckpoint, TAKEOVER_SEEDS, |_| true),
];

/// The seeds that are searched for a mutation. `None` if only its scenario finds it.
fn seeds(mutation: Mutation) -> Option<Range<u64>> {
    Some(match mutation {
        Mutation::ApplyTwice => 1..21,
        Mutation::DropHardState | Mutation::ForgetRefresh => 1..51,
        Mutation::ForgetRemoval | Mutation::ForgetBase | Mutation::ExpireLeaseByWallClock => 1..201,
        Mutation::ReadWithoutRound | Mutation::NameBeforeSync | Mutation::RetireEarly => 1..401,
        Mutation::AnswerBeforeSync
        | Mutation::RenewWithoutRound
        | Mutation::SkipFollowerSync
        | Mutation::VoteAfterForgetting => SEEDS,
        Mutation::SkipExchange | Mutation::MirrorNoVote | Mutation::SendAllToEtcd | Mutation::TakeOverAtHandover => {
            TAKEOVER_SEEDS
        }
        Mutation::AcceptStaleFrame
        | Mutation::LoseHistoryEvent
        | Mutation::ServeEarly
        | Mutation::CampaignDuringReplay
        | Mutation::FreeGuardDuringReplay
        | Mutation::StopAtDamagedValue
        | Mutation::WaitForDamagedValue
        | Mutation::KeepReplacedFiles => return None,
    })
}

/// Describes the first run that fails with a mutation, which must be on.
fn find_mutation(mutation: Mutation) -> Option<String> {
    let stored = Detection::of(mutation);
    let Some(seeds) = seeds(mutation) else { return stored.failure().map(|_| "its scenario".to_owned()) };

    let (disabled, text) = match stored.run {
        Run::Seed(.., disabled) => (disabled, stored.text),
        // Random runs must find the wrong vote itself, and not only its consequences.
        _ if mutation == Mutation::VoteAfterForgetting => (0, " votes "),
        _ => (0, ""),
    };
    let is_possible: Condition = if mutation == Mutation::VoteAfterForgetting { loses_disks } else { |_| true };
    first_failure(plans(seeds, is_possible).map(|plan| plan.with_disabled(disabled)), text)
}

/// Measured runs take long, and have no faults.
fn plans(seeds: Range<u64>, is_possible: Condition) -> impl Iterator<Item = Plan> {
    seeds.map(Plan::draw).filter(|plan| !plan.has(Feature::Measured)).filter(is_possible)
}

fn describe(plan: &Plan) -> String {
    format!("seed {} with the features {:?}", plan.seed, plan.names())
}

/// Describes the first run whose failure has this text.
fn first_failure(mut plans: impl Iterator<Item = Plan>, text: &str) -> Option<String> {
    plans.find_map(|plan| {
        let what = failure_of(&plan).filter(|what| what.contains(text))?;
        Some(format!("{}: {what:.120}", describe(&plan)))
    })
}

/// Like [`find_mutation`].
fn find_loss_of_progress(mutation: ProgressMutation) -> Option<String> {
    let stored = Detection::of_progress(mutation);
    let is_possible: Condition = match mutation {
        ProgressMutation::DropFollowerEntries => |plan| !plan.has(Feature::FollowerLimit),
        ProgressMutation::KeepWaitingFiles => |plan| plan.has(Feature::SmallDisks) && plan.has(Feature::Archive),
        ProgressMutation::CountAbsentMembers => {
            |plan| plan.has(Feature::SmallMember) && !plan.has(Feature::SmallMemory) && RunConfig::of(plan).members == 3
        }
        ProgressMutation::HandOverDuringCatchUp
        | ProgressMutation::ReserveTwoSnapshots
        | ProgressMutation::DiscardSnapshot => {
            return stored.failure().map(|_| "its scenario".to_owned());
        }
    };
    first_failure(plans(1..20_000, is_possible), stored.text)
}

fn loses_disks(plan: &Plan) -> bool {
    plan.has_fault(FaultKind::DiskReplaced) && RunConfig::of(plan).members >= 3
}

/// Like [`find_mutation`].
fn find_unsafe_rejoin(mutation: RejoinMutation) -> Option<String> {
    let text = match mutation {
        RejoinMutation::NeedNoMajority => "only one of three members has data",
        RejoinMutation::AcceptOldDirectory => "serves with an old directory",
        _ => Detection::of_rejoin(mutation).text,
    };
    first_failure(plans(SEEDS, loses_disks), text)
}

/// Like [`find_mutation`].
fn find_wrong_repetition(mutation: FailoverMutation) -> Option<String> {
    let text = match mutation {
        FailoverMutation::IgnoreNumbers => "after a later one",
        _ => Detection::of_failover(mutation).text,
    };
    first_failure(plans(SEEDS, |_| true), text)
}

fn find_mark(mark: Mark, mut plans: impl Iterator<Item = Plan>) -> Option<String> {
    plans.find(|plan| run_plan(plan, false).1.contains(&mark)).as_ref().map(describe)
}

fn main() -> ExitCode {
    if !CAN_BREAK {
        eprintln!("builds without debug assertions can't turn mutations on");
        return ExitCode::FAILURE;
    }

    // Cargo passes on the flags that are meant for other test programs.
    let wanted = std::env::args().skip(1).find(|arg| !arg.starts_with('-'));
    let mut results = Vec::new();
    let mut search = |name: String, find: &dyn Fn() -> Option<String>| {
        if wanted.as_ref().is_none_or(|wanted| *wanted == name) {
            let found = find();
            println!("{name}: {}", found.as_deref().unwrap_or("NOT FOUND"));
            results.push(found.is_some());
        }
    };

    for mutation in MUTATIONS {
        turn_on(Some(mutation));
        search(format!("{mutation:?}"), &|| find_mutation(mutation));
    }
    turn_on(None);
    for mutation in ProgressMutation::ALL {
        ProgressMutation::turn_on(Some(mutation));
        search(format!("{mutation:?}"), &|| find_loss_of_progress(mutation));
    }
    ProgressMutation::turn_on(None);
    for mutation in RejoinMutation::ALL {
        RejoinMutation::turn_on(Some(mutation));
        search(format!("{mutation:?}"), &|| find_unsafe_rejoin(mutation));
    }
    RejoinMutation::turn_on(None);
    for mutation in FailoverMutation::ALL {
        FailoverMutation::turn_on(Some(mutation));
        search(format!("{mutation:?}"), &|| find_wrong_repetition(mutation));
    }
    FailoverMutation::turn_on(None);
    for (mark, seeds, is_possible) in MARK_SEARCHES {
        search(format!("{mark:?}"), &|| find_mark(mark, plans(seeds.clone(), is_possible)));
    }

    if results.is_empty() {
        eprintln!("there is no mutation or mark {}", wanted.unwrap_or_default());
        return ExitCode::FAILURE;
    }
    if results.contains(&false) { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
