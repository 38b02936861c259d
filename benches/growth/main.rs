//! Measures how the cost of a write changes while the data grows. Compares ringd and etcd.
//!
//! The same load is applied to both servers, one after the other. Keys are random and hardly ever repeat, so each
//! write counts as new data.
//!
//! `cargo bench --bench growth` takes about ten minutes, prints Markdown for `RESULTS.md` and draws `growth.svg`.
//! `-- --help` lists the options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use ringd_testkit::bench::plot::{self, Axis, Line, Plot};
use ringd_testkit::bench::ringbench::{Ringbench, figure};
use ringd_testkit::bench::servers::{LARGE_QUOTA, Program, Programs, Server};
use ringd_testkit::bench::table::{Table, median, number};
use ringd_testkit::bench::{self, Error};

/// So large that random keys hardly ever repeat.
const KEY_SPACE: &str = "100000000";
const MB: f64 = 1e6;
const GB: f64 = 1e9;

#[derive(Clone, Debug, Parser)]
#[command(name = "growth")]
struct Options {
    /// Total size of the values in GB
    #[arg(long, default_value_t = 1.5)]
    gigabytes: f64,
    /// Number of rows per table. The server is restarted after each one
    #[arg(long, default_value_t = 5)]
    rows: usize,
    /// Size of a value in bytes
    #[arg(long, default_value_t = 1024)]
    value_bytes: u64,
    /// Number of connections. Each one has one request at a time
    #[arg(long, default_value_t = 128)]
    clients: u64,
    /// Seconds per point of the plot
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// API for the writes
    #[arg(long, default_value = "v3", value_parser = ["v2", "v3"])]
    api: String,
    /// File for the plot
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/growth.svg"))]
    plot: PathBuf,
    /// Directory for the data of the servers [default: cargo's directory for temporary files]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Core to which ringd is pinned [default: the last one]
    #[arg(long)]
    core: Option<usize>,
    /// Set by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    bench::run("growth", options.bench, None, || measure(&options))
}

/// The results of a few seconds of load.
struct Point {
    /// The total size of the values at the end.
    size: f64,
    requests: f64,
    rate: f64,
    p50_ms: f64,
    p999_ms: f64,
    max_ms: f64,
}

/// The results of several points, and the state after them.
struct Row {
    points: Vec<Point>,
    /// The bytes that the server has written to the disk.
    written: f64,
    /// The bytes that were appended to the log. NaN if the server doesn't report them.
    logged: f64,
    resident: f64,
    disk: f64,
    /// Seconds until the first answer after a restart.
    restart: f64,
}

fn measure(options: &Options) -> Result<String, Error> {
    let programs = Programs::find(options.core)?;
    let ringbench = Ringbench::build(&programs);
    let parent = options.dir.clone().unwrap_or_else(|| PathBuf::from(env!("CARGO_TARGET_TMPDIR")));
    fs::create_dir_all(&parent)?;
    let mut out = format!(
        "# Writes while the data grows\n\n{} connections write new keys with {} B values through the {} API. ringd uses one \
         core, etcd all cores. Each row covers the writes since the row before. p99.9 and the longest write are the worst \
         of all measurements in the row, which last {} s each.\n",
        options.clients, options.value_bytes, options.api, options.seconds
    );
    let mut lines = Vec::new();
    let ringd = ("ringd", Some(programs.ringd.clone()));
    for (name, program) in [ringd, ("etcd", programs.etcd.clone())] {
        let Some(mut program) = program else {
            out.push_str("\netcd is not in PATH: only ringd is measured.\n");
            continue;
        };
        program.flags.push(LARGE_QUOTA.to_owned());
        let dir = tempfile::Builder::new().prefix("growth-").tempdir_in(&parent)?;
        let rows = Growth { options, name, program, ringbench: &ringbench }.run(&dir.path().join("data"))?;
        out.push_str(&format!("\n## {name}\n\n{}", table(options, &rows)));
        lines.push((name, rows));
    }
    let line = |figure: fn(&Point) -> f64| {
        let of = |rows: &[Row]| rows.iter().flat_map(|row| &row.points).map(|p| (p.size / GB, figure(p))).collect();
        lines.iter().map(|(name, rows)| Line { name, points: of(rows), failures: Vec::new() }).collect()
    };
    let plots = [
        Plot { title: "PUT/s", is_log: false, lines: line(|point| point.rate) },
        Plot { title: "p99.9 of a PUT, ms", is_log: true, lines: line(|point| point.p999_ms) },
    ];
    fs::write(&options.plot, plot::svg(&Axis { title: "GB of values", is_log: false }, &plots))?;
    out.push_str(&format!("\nPlot: {}.\n", options.plot.display()));
    Ok(out)
}

fn table(options: &Options, rows: &[Row]) -> String {
    let has_log_bytes = rows.iter().all(|row| !row.logged.is_nan());
    let written = if has_log_bytes { "written / log" } else { "written / values" };
    let header = ["GB", "PUT/s", "p50 ms", "p99.9 ms", "longest ms", written];
    let mut table = Table::new(&[&header[..], &["RSS MB", "disk MB", "restart s"]].concat());
    for row in rows {
        let worst = |figure: fn(&Point) -> f64| row.points.iter().map(figure).fold(0.0, f64::max);
        let requests: f64 = row.points.iter().map(|point| point.requests).sum();
        let seconds: f64 = row.points.iter().map(|point| point.requests / point.rate).sum();
        let size = row.points.last().map(|point| point.size / GB);
        table.row(vec![
            number(size, 2),
            number(Some(requests / seconds), 0),
            number(median(row.points.iter().map(|point| point.p50_ms).collect()), 1),
            number(Some(worst(|point| point.p999_ms)), 1),
            number(Some(worst(|point| point.max_ms)), 0),
            number(
                Some(row.written / if has_log_bytes { row.logged } else { requests * options.value_bytes as f64 }),
                1,
            ),
            number(Some(row.resident / MB), 0),
            number(Some(row.disk / MB), 0),
            number(Some(row.restart), 2),
        ]);
    }
    table.markdown()
}

/// The measurement of one server.
struct Growth<'a> {
    options: &'a Options,
    name: &'static str,
    program: Program,
    ringbench: &'a Ringbench,
}

impl Growth<'_> {
    fn run(&self, dir: &Path) -> Result<Vec<Row>, Error> {
        let goal = self.options.gigabytes * GB;
        let (mut size, mut seed, mut rows) = (0.0, 0, Vec::new());
        let mut server = Server::start(&self.program, dir)?;
        while size < goal {
            let end = goal * (rows.len() + 1) as f64 / self.options.rows.max(1) as f64;
            let before = written_bytes(&server)?;
            let mut points = Vec::new();
            while size < end {
                seed += 1;
                let point = self.point(&server, size, seed)?;
                size = point.size;
                eprintln!(
                    "growth: {} {:.2} GB, {:.0} PUT/s, p99.9 {:.1} ms",
                    self.name,
                    size / GB,
                    point.rate,
                    point.p999_ms
                );
                points.push(point);
            }
            let written = written_bytes(&server)? - before;
            // etcd's metric counts some bytes of the log several times.
            let reports_log_bytes = self.name == "ringd";
            let logged = if reports_log_bytes { server.metric("etcd_disk_wal_write_bytes_total")? } else { f64::NAN };
            let (resident, disk) = (server.resident_bytes()?, disk_bytes(dir)?);
            server.stop()?;
            server = Server::start(&self.program, dir)?;
            rows.push(Row { points, written, logged, resident, disk, restart: server.answered_after.as_secs_f64() });
        }
        Ok(rows)
    }

    fn point(&self, server: &Server, size: f64, seed: u64) -> Result<Point, Error> {
        let Options { api, clients, value_bytes, seconds, .. } = self.options;
        let report = self.ringbench.report(server.pinned, |ringbench| {
            ringbench.args(if api == "v3" { &["v3", "put"][..] } else { &["put"] });
            ringbench.args(["--target", &format!("http://{}", server.address), "--key-space", KEY_SPACE]);
            // No warm-up, so that every request is counted.
            ringbench.args(["--warmup", "0s", "--duration", &format!("{seconds}s"), "--seed", &seed.to_string()]);
            ringbench.args(["--clients", &clients.to_string(), "--value-size", &value_bytes.to_string()]);
        })?;
        let (requests, errors) = (figure(&report["requests"])?, figure(&report["errors"]["total"])?);
        if requests == 0.0 || errors > 0.0 {
            return Err(
                format!("{}: {requests} PUTs, and {errors} that failed: {}", self.name, report["errors"]).into()
            );
        }
        let latency = |name: &str| Ok::<_, Error>(figure(&report["latency_us"][name])? / 1000.0);
        Ok(Point {
            size: size + requests * *value_bytes as f64,
            requests,
            rate: figure(&report["requests_per_second"])?,
            p50_ms: latency("p50")?,
            p999_ms: latency("p99.9")?,
            max_ms: latency("max")?,
        })
    }
}

/// The bytes that the server has written to the disk since it started.
fn written_bytes(server: &Server) -> Result<f64, Error> {
    let text = fs::read_to_string(format!("/proc/{}/io", server.pid()))?;
    let line = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    Ok(line.ok_or("the kernel doesn't count the written bytes of processes")?.parse()?)
}

/// The disk space of a directory. Files that are removed meanwhile are ignored.
fn disk_bytes(dir: &Path) -> Result<f64, Error> {
    let mut bytes = 0.0;
    for entry in fs::read_dir(dir)?.flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        bytes += if metadata.is_dir() { disk_bytes(&entry.path())? } else { metadata.blocks() as f64 * 512.0 };
    }
    Ok(bytes)
}
