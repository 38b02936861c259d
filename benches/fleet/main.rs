//! Measures three members with TLS and auth under a fleet of workers: in the steady state, during faults, and during bulk work. Compares
//! ringd and etcd, each row on new clusters.
//!
//! `cargo bench --profile dist --bench fleet` prints Markdown for `RESULTS.md`. The row `disks-hang` needs
//! root. `-- --help` lists the options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod bulk;
mod faults;
mod members;
mod probes;
mod steady;
mod workers;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Parser, value_parser};
use ringd_testkit::bench::servers::Programs;
use ringd_testkit::bench::table::Table;
use ringd_testkit::bench::{self, Error};
use ringd_testkit::build_program;
use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};

/// Measures a row with one program, and returns the cells after the names of the row and of the server.
type Measure = fn(&Path, &Options) -> Result<Vec<String>, Error>;

struct Section {
    title: &'static str,
    columns: &'static [&'static str],
    rows: &'static [(&'static str, Measure)],
}

const DISKS_HANG: &str = "disks-hang";
const SECTIONS: [Section; 3] = [
    Section { title: "Steady state", columns: &steady::COLUMNS, rows: &[("steady", steady::measure)] },
    Section {
        title: "Faults",
        columns: &faults::COLUMNS,
        rows: &[
            ("leader-killed", faults::kill_leader),
            (DISKS_HANG, faults::hang_disks),
            ("all-restart", faults::restart),
        ],
    },
    Section {
        title: "Longest waits of other clients during bulk work",
        columns: &bulk::COLUMNS,
        rows: &[
            ("create-watches", bulk::create_watches),
            ("revoke-lease", bulk::revoke),
            ("delete-keys", bulk::delete),
        ],
    },
];

#[derive(Debug, Parser)]
#[command(name = "fleet")]
struct Options {
    /// Measure only these rows, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = row_names())]
    only: Vec<String>,
    /// Number of workers
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..=60_000))]
    workers: u32,
    /// Duration of the steady state, and of the measurement after a fault. The leases have a TTL of 10 s
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u64).range(1..=240))]
    seconds: u64,
    /// Size of the bulk work, in percent of 100,000 watches, a lease with a million keys, and 500,000 deleted keys
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=1000))]
    bulk_percent: u32,
    /// Measure only ringd
    #[arg(long)]
    no_etcd: bool,
    /// Also write the result to this file
    #[arg(long)]
    out: Option<PathBuf>,
    /// Set by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    fn duration(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    fn has_row(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == name)
    }
}

fn row_names() -> PossibleValuesParser {
    PossibleValuesParser::new(SECTIONS.iter().flat_map(|section| section.rows).map(|(name, _)| name))
}

fn main() -> ExitCode {
    let options = Options::parse();
    bench::run("fleet", options.bench, options.out.as_deref(), || report(&options))
}

fn report(options: &Options) -> Result<String, Error> {
    if options.has_row(DISKS_HANG) && !geteuid().is_root() {
        return Err(format!("the row {DISKS_HANG} needs root: choose other rows with --only").into());
    }

    // The members inherit the limit, and etcd doesn't raise it.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    build_program("ringbench");

    let Programs { ringd, etcd, .. } = Programs::find(None)?;
    let note = if etcd.is_none() { "etcd is not in PATH: only ringd is measured.\n\n" } else { "" };
    let programs = [("ringd", Some(ringd)), ("etcd", etcd.filter(|_| !options.no_etcd))];

    let mut text = format!("# Fleet\n\n{note}{} workers.\n", options.workers);
    for section in SECTIONS.iter().filter(|section| section.rows.iter().any(|(name, _)| options.has_row(name))) {
        let mut table = Table::new(&[&["row", "server"], section.columns].concat());
        for (name, measure) in section.rows.iter().filter(|(name, _)| options.has_row(name)) {
            for (server, program) in &programs {
                let Some(program) = program else { continue };

                // A server that can't carry the fleet is a result, so the other rows still run. The members run in another directory.
                let mut cells = vec![(*name).to_owned(), (*server).to_owned()];
                let figures = measure(&std::path::absolute(&program.path)?, options);
                cells.extend(figures.unwrap_or_else(|error| vec![format!("**failed**: {error}")]));
                cells.resize(2 + section.columns.len(), "-".to_owned());

                eprintln!("fleet: {}", cells.join(" | "));
                table.row(cells);
            }
        }
        text += &format!("\n## {}\n\n{}", section.title, table.markdown());
    }
    Ok(text)
}
