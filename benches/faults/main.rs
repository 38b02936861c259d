//! Measures what clients notice of the fault of one member, on simulated cloud disks and links. Compares ringd and etcd. The clients use the
//! other two members. With `--libraries`, real gRPC libraries choose the members.
//!
//! `cargo bench --profile dist --bench faults` needs root, takes about ten minutes and prints Markdown for `RESULTS.md`. `-- --help` lists the options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod chart;
mod cloud;
mod history;
mod libraries;
mod load;
mod measure;
mod rows;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use clap::builder::PossibleValuesParser;
use ringd_testkit::bench::plot::Plot;
use ringd_testkit::bench::servers::Programs;
use ringd_testkit::bench::table::{Goal, Table, number};
use ringd_testkit::bench::{self, Error};

use history::{History, Kind, Request};
use measure::Outcome;
use rows::{ROWS, Row};

const COLUMNS: [&str; 11] = [
    "fault",
    "server",
    "write p50 / p99, ms",
    "write p50 after 5 s, ms",
    "longest pause, ms: writes / reads / renewals / events",
    "goal",
    "slowest success, ms",
    "failed requests",
    "lost leases",
    "elections",
    "missing writes",
];

#[derive(Debug, Parser)]
#[command(name = "faults")]
struct Options {
    /// Measure only these rows, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(ROWS.iter().map(|row| row.name)))]
    only: Vec<String>,
    /// Measure etcd's Go client and Python's gRPC, with all endpoints, with only the affected member, and behind a balancer
    #[arg(long, conflicts_with = "plot")]
    libraries: bool,
    /// How often to measure the libraries
    #[arg(long, default_value_t = 3, requires = "libraries")]
    runs: usize,
    /// Measure only ringd
    #[arg(long)]
    no_etcd: bool,
    /// Also write the result to this file
    #[arg(long)]
    out: Option<PathBuf>,
    /// Draw the rows leader-killed and leader-throttled into this SVG file
    #[arg(long)]
    plot: Option<PathBuf>,
    /// Set by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    bench::run("faults", options.bench, options.out.as_deref(), || report(&options))
}

fn report(options: &Options) -> Result<String, Error> {
    if !rustix::process::geteuid().is_root() {
        return Err("the simulated disks and links need root".into());
    }

    let Programs { ringd, etcd, .. } = Programs::find(None)?;
    let note = if etcd.is_none() { "etcd is not in PATH: only ringd is measured.\n\n" } else { "" };
    let etcd = etcd.filter(|_| !options.no_etcd);

    let is_selected = |row: &&Row| options.only.is_empty() || options.only.iter().any(|only| only == row.name);
    let rows: Vec<&Row> = ROWS.iter().filter(is_selected).collect();
    if options.libraries {
        let programs: Vec<_> = [Some(ringd), etcd].into_iter().flatten().map(|program| program.path).collect();
        return Ok(format!("# Faults\n\n{note}{}", libraries::report(&rows, &programs, options.runs)?));
    }

    let mut table = Table::new(&COLUMNS);
    let mut plots = Vec::new();
    for row in rows.into_iter().filter(|row| row.spares_others) {
        let mut lines = Vec::new();
        for (server, program, goal) in [("ringd", Some(&ringd), row.pause_ms), ("etcd", etcd.as_ref(), Goal::None)] {
            let Some(program) = program else { continue };
            // The members run in another directory.
            let outcome = measure::run(row, &std::path::absolute(&program.path)?)?;

            let cells = [vec![row.name.to_owned(), server.to_owned()], figures(&outcome, goal)].concat();
            eprintln!("faults: {}", cells.join(" | "));
            table.row(cells);
            lines.push(chart::line(server, &outcome));
        }
        plots.extend(row.title.map(|title| Plot { title, is_log: true, lines }));
    }

    if let Some(file) = &options.plot {
        std::fs::write(file, chart::svg(&plots))?;
    }
    Ok(format!("# Faults\n\n{note}{}", table.markdown()))
}

fn figures(outcome: &Outcome, goal: Goal) -> Vec<String> {
    let ms = |time: Option<Duration>| time.map(|time| time.as_secs_f64() * 1e3);
    let requests = || outcome.histories.iter().flat_map(History::measured);

    // Failed writes count as the slowest, so that failures don't improve a percentile.
    let percentile = |percent: usize, since: Option<Instant>| {
        let writes = requests().filter(|request| request.kind == Kind::Write && Some(request.planned) >= since);
        let mut latencies: Vec<_> = writes.map(Request::latency).collect();
        latencies.sort_by_key(|latency| latency.unwrap_or(Duration::MAX));
        match latencies[latencies.len() * percent / 100] {
            None => "failed".to_owned(),
            latency => number(ms(latency), 1),
        }
    };

    let pause = |kind| outcome.histories.iter().map(|history| history.pause(kind)).max();
    let of_events = outcome.histories.iter().map(History::pause_of_events).max();
    let pauses = [pause(Kind::Write), pause(Kind::Read), pause(Kind::Renewal), of_events];

    vec![
        [50, 99].map(|percent| percentile(percent, None)).join(" / "),
        percentile(50, Some(outcome.settled())),
        pauses.map(|pause| number(ms(pause), 0)).join(" / "),
        goal.verdict(ms(pauses.into_iter().flatten().max())),
        number(ms(requests().filter_map(Request::latency).max()), 0),
        format!("{} of {}", requests().filter(|request| request.succeeded.is_none()).count(), requests().count()),
        outcome.lost_leases.to_string(),
        outcome.elections.to_string(),
        outcome.missing_writes.to_string(),
    ]
}
