//! Measures the processor time of the server for each list that clients can grow, at a usual size and at ten times that size.
//!
//! Each measurement uses a new server. A ratio of about 10 means linear costs, and one of about 100 quadratic costs. Other
//! processes affect processor time much less than they affect durations.
//!
//! `cargo bench --profile dist --bench costs` prints Markdown for `RESULTS.md`. `RINGD_BIN` selects another build of the server, and
//! `-- --help` lists the options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod cases;
mod load;

use std::fs;
use std::process::ExitCode;

use cases::{CASES, Case, Target};
use clap::Parser;
use load::Load;
use ringd_testkit::bench::servers::{Program, Programs, Server};
use ringd_testkit::bench::table::{Goal, Table, median, number, ratio};
use ringd_testkit::bench::{self, Error};

/// The ratio for n log n is about 13. Larger data also fits less well into the caches of the processor.
const RATIO_MAX: f64 = 20.0;

#[derive(Clone, Debug, Parser)]
#[command(name = "costs")]
struct Options {
    /// Number of rounds. The medians are reported
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Measure only cases whose names contain this text
    #[arg(long)]
    only: Option<String>,
    /// Set by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    bench::run("costs", options.bench, None, || measure(&options))
}

fn measure(options: &Options) -> Result<String, Error> {
    let only = options.only.as_deref().unwrap_or_default();
    let cases: Vec<&Case> = CASES.iter().filter(|case| case.name.contains(only)).collect();
    if cases.is_empty() {
        let names: Vec<&str> = CASES.iter().map(|case| case.name).collect();
        return Err(format!("no case contains {only:?}. The cases are:\n{}", names.join("\n")).into());
    }

    let mut program = Programs::find(None)?.ringd;
    program.flags.extend(["--max-txn-ops=1000000", "--bcrypt-cost=4"].map(str::to_owned));
    let mut table = Table::new(&["case", "n", "ms for n", "ms for 10 n", "ratio", "goal"]);
    for case in cases {
        let milliseconds = |size| {
            let rounds = (0..options.rounds).map(|_| run(&program, case, size));
            rounds.collect::<Result<_, _>>().map(median).map_err(|error| format!("{}: {error}", case.name))
        };
        let (small, large) = (milliseconds(case.size)?, milliseconds(10 * case.size)?);
        let growth = ratio(large, small);
        let figures = [number(small, 1), number(large, 1), number(growth, 1), Goal::AtMost(RATIO_MAX).verdict(growth)];
        let row = [&[case.name.to_owned(), case.size.to_string()][..], &figures].concat();
        eprintln!("costs: {}", row.join(" | "));
        table.row(row);
    }
    Ok(table.markdown())
}

/// The processor time of a case in milliseconds.
fn run(program: &Program, case: &Case, size: usize) -> Result<f64, Error> {
    fs::create_dir_all(env!("CARGO_TARGET_TMPDIR"))?;
    let dir = tempfile::Builder::new().prefix("costs-").tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let member = Server::start(program, &dir.path().join("data"))?;
    let proxy = match case.target {
        Target::Member => None,
        Target::Proxy => Some(Server::start_grpc_proxy(program, &member, &dir.path().join("proxy.log"))?),
    };

    let load = Load::new(proxy.as_ref().unwrap_or(&member))?;
    Ok((case.run)(&load, size)?.as_secs_f64() * 1e3)
}
