//! New rounds of [the swarm test](crate::cluster::swarm), two at a time. `tests/README.md` describes the variables.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::cluster::swarm::plan::Plan;
use crate::cluster::swarm::steps::Step;
use crate::cluster::swarm::try_round;

const MINUTES: u64 = 15;
const ROUNDS_AT_ONCE: usize = 2;

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}

#[derive(Default)]
struct Totals {
    rounds: usize,
    steps: BTreeMap<Step, usize>,
    /// For each failed round, where its record is, and how to repeat it.
    failures: Vec<String>,
}

fn run(plan: &Plan, totals: &Mutex<Totals>) {
    let begun = Instant::now();
    let result = try_round(plan);
    let verdict = if result.is_ok() { "passed" } else { "FAILED" };
    println!("round {} with {} voters has {verdict} after {:.0?}", plan.seed, plan.voters, begun.elapsed());

    let mut totals = totals.lock().expect("no thread panicked while holding the lock");
    totals.rounds += 1;
    match result {
        Ok(outcome) => outcome.steps.into_iter().for_each(|step| *totals.steps.entry(step).or_default() += 1),
        Err(directory) => {
            let steps: Vec<String> = plan.steps.iter().map(|step| format!("{step:?}")).collect();
            let command = format!("SOAK_SEED={} SWARM_STEPS={} .ci/run soak swarm", plan.seed, steps.join(","));
            let failure = format!("the record is in {}. To run the steps again:\n    {command}", directory.display());
            println!("{failure}");
            totals.failures.push(failure);
        }
    }
}

#[test]
fn new_rounds() {
    let first_seed = number("SWARM_SEED").unwrap_or(1);
    let totals = Mutex::new(Totals::default());
    if let Ok(steps) = std::env::var("SWARM_STEPS") {
        run(&Plan::new(first_seed, steps.split(',').map(Step::parse).collect()), &totals);
    } else {
        let end = Instant::now() + Duration::from_secs(60 * number("SWARM_MINUTES").unwrap_or(MINUTES));
        let has_last_release = std::env::var_os("UPGRADE_FROM").is_some();
        let next_seed = AtomicU64::new(first_seed);
        let run_rounds = || {
            while Instant::now() < end {
                run(&Plan::drawn(next_seed.fetch_add(1, Ordering::Relaxed), has_last_release), &totals);
            }
        };

        thread::scope(|scope| {
            for number in 0..ROUNDS_AT_ONCE {
                // The testkit only watches the servers of threads with a name.
                thread::Builder::new()
                    .name(format!("swarm {number}"))
                    .spawn_scoped(scope, run_rounds)
                    .expect("a thread");
            }
        });
    }

    let Totals { rounds, steps, failures } = totals.into_inner().expect("no thread panicked while holding the lock");
    println!("{rounds} rounds. The steps of those that have passed: {steps:?}");
    assert!(failures.is_empty(), "{} rounds have failed:\n{}", failures.len(), failures.join("\n"));
}
