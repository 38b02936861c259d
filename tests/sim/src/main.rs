//! The command line of the simulator.
#![allow(clippy::disallowed_methods, reason = "real time only decides when to stop")]

use ringd_cli::man;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{CommandFactory as _, Parser};
use ringsim::config::{DisabledFaults, FAULT_KINDS, FaultKind};
use ringsim::events::SECOND;
use ringsim::plan::{Feature, Plan};
use ringsim::run::{RunOutcome, catch_panics, exit_code, fault_names, run_plan, shrink_plan};
use ringsim::scenario::Scenario;
use ringsim::simulation::{FailureClass, RunFailure};
use serde_json::{Map, Value, json};

/// Runs simulated ringd clusters with random faults, and checks them
///
/// The same seed always gives the same run of the same build. A failure is reported with the command that repeats it.
///
/// Exit codes: 0 success, 1 a checked property was violated or a scenario failed, 2 a cluster did not recover in time,
/// 3 ringd or the simulator panicked, 64 wrong usage.
#[derive(Parser)]
#[command(name = "ringsim", version)]
struct Args {
    /// Number of seeds to run, at least one
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Run only this seed. --minutes and --seconds have no effect
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    seed: Option<u64>,
    /// Print every event of the run, with --json to standard error. Requires --seed
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Print the summary as JSON
    #[arg(long)]
    json: bool,
    /// Run seeds for this many minutes, instead of a number of seeds
    #[arg(long)]
    minutes: Option<u64>,
    /// Run seeds for this many seconds, instead of a number of seeds. Added to --minutes
    #[arg(long)]
    seconds: Option<u64>,
    #[arg(
        long,
        value_delimiter = ',',
        help = format!("Disable these kinds of faults, separated by commas: {}", fault_names(DisabledFaults::MAX))
    )]
    without: Vec<String>,
    #[arg(
        long,
        help = format!(
            "Use exactly these features instead of those that the seed draws, separated by commas: {}",
            Feature::all().map(Feature::name).collect::<Vec<_>>().join(",")
        )
    )]
    features: Option<String>,
    /// Run the scenarios in these files instead of random runs
    #[arg(long, num_args = 1.., conflicts_with_all = ["seeds", "seed", "minutes", "seconds", "without", "features"])]
    script: Vec<PathBuf>,
    /// Continue with the next seed after a failure
    #[arg(long)]
    keep_going: bool,
    /// Print the manual page
    #[arg(long, exclusive = true)]
    man: bool,
}

fn main() -> ExitCode {
    let args = match Args::try_parse() {
        Ok(args) => args,
        Err(error) => {
            let is_wrong_usage = error.use_stderr();
            drop(error.print());
            return if is_wrong_usage { ExitCode::from(64) } else { ExitCode::SUCCESS };
        }
    };
    if args.man {
        print!("{}", man::page(&Args::command()));
        return ExitCode::SUCCESS;
    }
    let mut disabled: DisabledFaults = 0;
    for name in &args.without {
        let Some(kind) = FaultKind::from_name(name) else {
            eprintln!("{name} is not a kind of fault. The kinds are: {}", fault_names(DisabledFaults::MAX));
            return ExitCode::from(64);
        };
        disabled |= 1 << kind.index();
    }
    if !args.script.is_empty() {
        return run_scenarios(&args.script, args.json);
    }
    catch_panics();
    let begun = Instant::now();
    let limit = match (args.minutes, args.seconds) {
        (None, None) => None,
        (minutes, seconds) => Some(Duration::from_secs(minutes.unwrap_or(0) * 60 + seconds.unwrap_or(0))),
    };
    let mut total = Total::default();
    let mut seed = args.seed.unwrap_or(args.from);
    loop {
        let plan = match args.features.as_ref().map_or_else(|| Ok(Plan::draw(seed)), |names| Plan::parse(seed, names)) {
            Ok(plan) => plan.with_disabled(disabled),
            Err(why) => {
                eprintln!("{why}");
                return ExitCode::from(64);
            }
        };

        let (mut outcome, _) = run_plan(&plan, args.trace);
        if args.trace {
            // With --json, standard output contains only the summary.
            let print = |line: &String| if args.json { eprintln!("{line}") } else { println!("{line}") };
            outcome.trace.iter().for_each(print);
        }
        if let Some(failure) = outcome.failure.clone() {
            report(&plan, &failure, args.seed.is_none());
            total.failed(failure.class);
            if args.seed.is_none() && !args.keep_going {
                total.add(&outcome);
                break;
            }
        }
        outcome.trace.clear();
        total.add(&outcome);
        seed += 1;
        let is_done = match limit {
            Some(limit) => begun.elapsed() >= limit,
            None => seed >= args.from.saturating_add(args.seeds),
        };
        if args.seed.is_some() || is_done {
            break;
        }
    }
    let seconds = begun.elapsed().as_secs_f64();
    if args.json {
        println!("{}", total.json(args.seed.is_some(), seconds));
    } else {
        total.print(seconds);
    }
    total.exit_code()
}

/// Runs scenario files, and reports the scenarios that fail.
fn run_scenarios(paths: &[PathBuf], prints_json: bool) -> ExitCode {
    let (mut count, mut failed, mut has_panicked) = (0, 0, false);
    let mut run = |scenario: &Scenario<'_>| {
        catch_unwind(AssertUnwindSafe(|| scenario.run())).unwrap_or_else(|_| {
            has_panicked = true;
            Err("ringd or the simulator panicked".to_owned())
        })
    };
    let mut report = |path: &Path, name: &str, result: Result<(), String>| {
        count += 1;
        if let Err(why) = result {
            failed += 1;
            eprintln!("{}: {name}: {why}", path.display());
        }
    };
    for path in paths {
        match std::fs::read_to_string(path) {
            Ok(file) => {
                Scenario::parse_file(&file).iter().for_each(|scenario| report(path, scenario.name, run(scenario)));
            }
            Err(error) => report(path, "file", Err(error.to_string())),
        }
    }
    if prints_json {
        println!("{}", json!({ "scenarios": count, "failures": failed }));
    } else {
        println!("{count} scenarios, {failed} failed");
    }
    match (has_panicked, failed) {
        (true, _) => ExitCode::from(exit_code(&[FailureClass::Crash])),
        (false, 0) => ExitCode::SUCCESS,
        (false, _) => ExitCode::FAILURE,
    }
}

fn commit() -> String {
    let output = std::process::Command::new("git").args(["rev-parse", "--short", "HEAD"]).output();
    let text = output.ok().filter(|output| output.status.success()).map(|output| output.stdout);
    text.map_or_else(|| "unknown".to_owned(), |text| String::from_utf8_lossy(&text).trim().to_owned())
}

/// Prints a failure and the command that repeats it. With `shrinks`, also prints the command of a failing run with
/// fewer kinds of faults and fewer features.
fn report(plan: &Plan, failure: &RunFailure, shrinks: bool) {
    eprintln!(
        "seed {} at {:.3} s: {:?}: {}",
        plan.seed,
        failure.at as f64 / SECOND as f64,
        failure.class,
        failure.what
    );
    eprintln!("  commit {}, replay with: {}", commit(), replay_command(plan));
    if shrinks {
        let shrunk = shrink_plan(plan.clone(), failure.class);
        if let Some(failure) = run_plan(&shrunk, false).0.failure {
            eprintln!("  with fewer faults: {}", replay_command(&shrunk));
            eprintln!("  its failure: {}", failure.what);
        }
    }
}

fn replay_command(plan: &Plan) -> String {
    let without = if plan.disabled == 0 { String::new() } else { format!(" --without {}", fault_names(plan.disabled)) };
    format!("ringsim --seed {} --features={}{without} --trace", plan.seed, plan.names())
}

#[derive(Default)]
struct Total {
    seeds: u64,
    simulated: u64,
    operations: u64,
    acknowledged: u64,
    steps: u64,
    counts: [u64; FAULT_KINDS.len()],
    failures: [u64; 3],
    trace_hash: u64,
}

impl Total {
    fn add(&mut self, outcome: &RunOutcome) {
        self.seeds += 1;
        self.simulated += outcome.simulated;
        self.operations += outcome.operations;
        self.acknowledged += outcome.acknowledged;
        self.steps += outcome.steps;
        self.counts.iter_mut().zip(outcome.counts).for_each(|(sum, count)| *sum += count);
        self.trace_hash = outcome.trace_hash;
    }

    fn failed(&mut self, class: FailureClass) {
        self.failures[class as usize] += 1;
    }

    fn exit_code(&self) -> ExitCode {
        let classes = [FailureClass::Correctness, FailureClass::Liveness, FailureClass::Crash];
        let failed: Vec<FailureClass> =
            classes.into_iter().filter(|class| self.failures[*class as usize] > 0).collect();
        ExitCode::from(exit_code(&failed))
    }

    fn json(&self, single: bool, seconds: f64) -> Value {
        let faults: Map<String, Value> =
            FAULT_KINDS.iter().map(|kind| (kind.name().to_owned(), self.counts[kind.index()].into())).collect();
        let mut all = json!({
            "seeds": self.seeds,
            "simulated_seconds": self.simulated / SECOND,
            "real_seconds": seconds,
            "speed": self.simulated as f64 / SECOND as f64 / seconds,
            "operations": self.operations,
            "acknowledged_writes": self.acknowledged,
            "events": self.steps,
            "faults": faults,
            "failures": self.failures.iter().sum::<u64>(),
            "failures_by_class": {
                "correctness": self.failures[0], "liveness": self.failures[1], "crash": self.failures[2],
            },
            "commit": commit(),
        });
        if single {
            all["trace_hash"] = format!("{:016x}", self.trace_hash).into();
        }
        all
    }

    fn print(&self, seconds: f64) {
        let simulated = self.simulated as f64 / SECOND as f64;
        println!(
            "{} seeds, {simulated:.0} simulated seconds in {seconds:.1} s ({:.0} per second), {} operations, {} writes \
             acknowledged, {} failures",
            self.seeds,
            simulated / seconds,
            self.operations,
            self.acknowledged,
            self.failures.iter().sum::<u64>()
        );
        for kind in FAULT_KINDS {
            println!("  {:>10} {}", self.counts[kind.index()], kind.name());
        }
    }
}
