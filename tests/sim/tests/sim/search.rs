//! Searches for the first seed that finds each mutation, and that reaches each mark of `seeds.rs`.
//!
//! `cargo test -p ringsim --test search [NAME]` fails if there is none. The ranges have more seeds than are needed, because changes
//! to ringd change the run of each seed. If a mutation is found much later than usual, a checker has become weaker.

mod detections;

use std::ops::Range;
use std::process::ExitCode;

use ringd_core::state::memory_quota::MemoryCapacity;
use ringd_storage::mutation::{
    CAN_BREAK, FailoverMutation, MUTATIONS, Mutation, ProgressMutation, RejoinMutation, turn_on,
};
use ringd_storage::payload::FormatLevel;
use ringsim::config::{DisabledFaults, FIRST_TAKEOVER_SEED, FaultKind, RunConfig};
use ringsim::marks::Mark;
use ringsim::run::run_with_marks;

use detections::{Detection, Run};

const TAKEOVER_SEEDS: Range<u64> = FIRST_TAKEOVER_SEED..FIRST_TAKEOVER_SEED + 200;

/// A mark, the seeds that are searched for it, and the condition without which a run can't reach it.
type MarkSearch = (Mark, Range<u64>, fn(&RunConfig) -> bool);

const MARK_SEARCHES: [MarkSearch; 9] = [
    (Mark::TwoLostDisks, 1..1000, loses_disks),
    (Mark::OldDirectory, 1..1000, loses_disks),
    (Mark::RejectedCopy, 1..1000, loses_disks),
    (Mark::Upgrade, 1..1000, |config| config.format_level < FormatLevel::CURRENT),
    (Mark::Erasure, 1..1000, |config| config.erases),
    (Mark::FullMemory, 1..3000, |config| config.memory != MemoryCapacity::UNLIMITED),
    // Few seeds reach this state, so the search starts shortly before one that does.
    (Mark::OutdatedTransfer, 1900..4900, |config| config.lagging_bytes == u64::MAX),
    (Mark::Takeover, TAKEOVER_SEEDS, |config| config.replaces_etcd),
    (Mark::SentCheckpoint, TAKEOVER_SEEDS, |config| config.replaces_etcd),
];

/// The seeds that are searched for a mutation. `None` if only its scenario finds it.
fn seeds(mutation: Mutation) -> Option<Range<u64>> {
    Some(match mutation {
        Mutation::ApplyTwice => 1..21,
        Mutation::DropHardState | Mutation::ForgetRefresh => 1..51,
        Mutation::AnswerBeforeSync
        | Mutation::ForgetRemoval
        | Mutation::ForgetBase
        | Mutation::ExpireLeaseByWallClock => 1..101,
        Mutation::ReadWithoutRound | Mutation::NameBeforeSync | Mutation::RetireEarly => 1..201,
        // Few seeds find these. The search starts shortly before one that does, which saves minutes.
        Mutation::RenewWithoutRound => 76..376,
        Mutation::SkipFollowerSync => 106..506,
        Mutation::VoteAfterForgetting => 114..514,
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
        Run::Seed(_, disabled) => (disabled, stored.text),
        // Random runs must find the wrong vote itself, and not only its consequences.
        _ if mutation == Mutation::VoteAfterForgetting => (0, " votes "),
        _ => (0, ""),
    };
    first_failure(seeds, disabled, text)
}

/// Describes the first run whose failure has this text.
fn first_failure(mut seeds: impl Iterator<Item = u64>, disabled: DisabledFaults, text: &'static str) -> Option<String> {
    seeds.find_map(|seed| {
        let what = Detection { run: Run::Seed(seed, disabled), text }.failure()?;
        Some(format!("seed {seed}: {what:.120}"))
    })
}

/// Like [`find_mutation`].
fn find_loss_of_progress(mutation: ProgressMutation) -> Option<String> {
    let stored = Detection::of_progress(mutation);
    let is_possible: fn(RunConfig) -> bool = match mutation {
        ProgressMutation::DropFollowerEntries => |config| config.lagging_bytes == u64::MAX,
        ProgressMutation::KeepWaitingFiles => |config| config.disk_bytes.is_some(),
        // One of three members is small, and the others have no limit for values.
        ProgressMutation::CountAbsentMembers => |config| {
            config.members == 3
                && config.memory != MemoryCapacity::UNLIMITED
                && config.memory.values == MemoryCapacity::UNLIMITED.values
        },
        ProgressMutation::HandOverDuringCatchUp
        | ProgressMutation::ReserveTwoSnapshots
        | ProgressMutation::DiscardSnapshot => {
            return stored.failure().map(|_| "its scenario".to_owned());
        }
    };
    let text = stored.text;
    first_failure((1000..10_000).filter(|seed| is_possible(RunConfig::draw(*seed, 0))), 0, text)
}

fn loses_disks(config: &RunConfig) -> bool {
    config.members >= 3 && config.fault_interval(FaultKind::DiskReplaced) > 0
}

/// Like [`find_mutation`].
fn find_unsafe_rejoin(mutation: RejoinMutation) -> Option<String> {
    let text = match mutation {
        RejoinMutation::NeedNoWitnesses => "only one of three members has data",
        RejoinMutation::AcceptOldDirectory => "serves with an old directory",
        _ => Detection::of_rejoin(mutation).text,
    };
    first_failure((1..2000).filter(|seed| loses_disks(&RunConfig::draw(*seed, 0))), 0, text)
}

/// Like [`find_mutation`].
fn find_wrong_repetition(mutation: FailoverMutation) -> Option<String> {
    let text = match mutation {
        FailoverMutation::IgnoreNumbers => "after a later one",
        _ => Detection::of_failover(mutation).text,
    };
    first_failure(1..1000, 0, text)
}

fn find_mark((mark, seeds, is_possible): MarkSearch) -> Option<String> {
    let mut seeds = seeds.filter(|seed| is_possible(&RunConfig::draw(*seed, 0)));
    seeds.find(|seed| run_with_marks(*seed).1.contains(&mark)).map(|seed| format!("seed {seed}"))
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
    for mark in MARK_SEARCHES {
        search(format!("{:?}", mark.0), &|| find_mark(mark.clone()));
    }

    if results.is_empty() {
        eprintln!("there is no mutation or mark {}", wanted.unwrap_or_default());
        return ExitCode::FAILURE;
    }
    if results.contains(&false) { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
