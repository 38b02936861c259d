//! Measures a cluster of three members under five times the load that it can handle: memory, elections, reads, and
//! recovery.
//!
//! The highest load that the cluster can handle is measured first, with the same requests.
//!
//! `cargo bench --bench overload` prints Markdown for `RESULTS.md`. `-- --help` lists the options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use clap::Parser;
use ringd_testkit::bench::cluster::{Cluster, MEMBERS, Program};
use ringd_testkit::bench::table::{Goal, Table, number};
use ringd_testkit::bench::{self, Error};
use ringd_testkit::load::{LoadThread, WriteLoad, overload, quantile};

const RECOVERY_PATIENCE: Duration = Duration::from_secs(10);
/// The number of connections that measure the highest load. They wait for responses before they send more requests.
/// More connections wouldn't increase the throughput.
const WAITING_CONNECTIONS: usize = 64;
/// The number of unanswered requests on each of these connections.
const WAITING_DEPTH: usize = 32;
/// The number of connections that cause the overload. They send at a constant rate, without waiting for responses.
const CONSTANT_CONNECTIONS: usize = 256;
const MIB: f64 = 1024.0 * 1024.0;

#[derive(Clone, Debug, Parser)]
#[command(name = "overload")]
struct Options {
    /// Seconds under load
    #[arg(long, default_value_t = 60.0)]
    seconds: f64,
    /// Seconds for measuring the highest load that the cluster can handle
    #[arg(long, default_value_t = 5.0)]
    calibrate: f64,
    /// Load, as a multiple of what the cluster can handle
    #[arg(long, default_value_t = 5.0)]
    times: f64,
    /// Sizes of values in bytes, separated by commas. Each size is measured separately
    #[arg(long, value_delimiter = ',', default_values_t = [128, 16384])]
    value_bytes: Vec<usize>,
    /// Set by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    bench::run("overload", options.bench, None, || measure(&options))
}

fn measure(options: &Options) -> Result<String, Error> {
    let mut table = Table::new(&["value bytes", "measurement", "value", "goal"]);
    for &value_bytes in &options.value_bytes {
        run(options, value_bytes, &mut table)?;
    }
    let title = format!(
        "## Overload\n\nThree members on this machine, {} times the load that the leader can handle, {} s for each value size.",
        options.times, options.seconds
    );
    Ok(format!("{title}\n\n{}", table.markdown()))
}

fn run(options: &Options, value_bytes: usize, table: &mut Table) -> Result<(), Error> {
    let path = std::env::var_os("RINGD_BIN").map_or_else(|| env!("CARGO_BIN_EXE_ringd").into(), Into::into);
    let dir = tempfile::tempdir_in(Path::new(env!("CARGO_TARGET_TMPDIR")))?;
    let cluster = Cluster::start(&Program { name: "ringd", path, flags: Vec::new() }, dir.path())?;
    let leader = cluster.leader()?;
    let to = cluster.client(leader);
    let members: Vec<_> = (0..MEMBERS).map(|number| cluster.client(number)).collect();
    let waiting =
        WriteLoad { to, connections: WAITING_CONNECTIONS, value_bytes, depth: WAITING_DEPTH, rate: f64::INFINITY };
    let running = LoadThread::start(waiting);
    thread::sleep(Duration::from_secs_f64(options.calibrate));
    let capacity = running.stop()?;
    let capacity = capacity.accepted as f64 / capacity.seconds;
    let load =
        WriteLoad { connections: CONSTANT_CONNECTIONS, depth: usize::MAX, rate: capacity * options.times, ..waiting };
    let time = Duration::from_secs_f64(options.seconds);
    let figures = overload(load, cluster.pid(leader)?, &members, time, RECOVERY_PATIENCE)?;
    let counts = figures.counts;
    let per_second = |count: u64| count as f64 / counts.seconds;
    // All members count the same elections.
    let elections =
        figures.terms.1.iter().zip(&figures.terms.0).map(|(after, before)| after - before).fold(0.0, f64::max);
    let worst = figures.gets.iter().copied().fold(f64::NAN, f64::max);
    let rows: [(&str, f64, usize, &str, Goal); 14] = [
        ("highest rate without overload", capacity, 0, "PUT/s", Goal::None),
        ("offered load", per_second(counts.sent + counts.withheld), 0, "PUT/s", Goal::None),
        ("… not sent, because sockets were full", per_second(counts.withheld), 0, "PUT/s", Goal::None),
        ("successful", per_second(counts.accepted), 0, "PUT/s", Goal::None),
        ("answered 503", per_second(counts.refused), 0, "PUT/s", Goal::None),
        ("other answers and broken connections", (counts.other + counts.broken) as f64, 0, "", Goal::AtMost(0.0)),
        ("resident memory before", figures.resident_before / MIB, 0, "MiB", Goal::None),
        ("resident memory, maximum", figures.resident / MIB, 0, "MiB", Goal::AtMost(1024.0)),
        ("elections", elections, 0, "", Goal::AtMost(0.0)),
        ("heartbeats of the leader that were over 100 ms late", figures.late_heartbeats, 0, "", Goal::None),
        ("GET during the overload, p99", quantile(&figures.gets, 0.99), 1, "ms", Goal::None),
        ("GET during the overload, longest", worst, 1, "ms", Goal::None),
        ("PUT before, median", figures.put_before, 2, "ms", Goal::None),
        (
            "time until a PUT takes at most twice as long as before",
            figures.recovered_after.map_or(f64::NAN, |after| after.as_secs_f64() * 1e3),
            0,
            "ms",
            Goal::AtMost(1000.0),
        ),
    ];
    for (what, value, digits, unit, goal) in rows {
        let value = Some(value).filter(|value| !value.is_nan());
        table.row(vec![
            value_bytes.to_string(),
            what.to_owned(),
            format!("{} {unit}", number(value, digits)),
            goal.verdict(value),
        ]);
    }
    Ok(())
}
