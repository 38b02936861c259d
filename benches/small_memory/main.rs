//! Compares ringd and etcd when the data is larger than the memory: throughput, latency, and the time of a restart.
//!
//! The servers run in turns. Each one is in a control group that limits its memory, including the parts of its files
//! that the kernel caches.
//!
//! `cargo bench --profile dist --bench small_memory` takes up to half an hour, prints Markdown for `RESULTS.md` and draws
//! `small_memory.svg`. `-- --quick` takes up to two minutes. `-- --help` lists the options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use ringd_testkit::bench::control_group::ControlGroup;
use ringd_testkit::bench::plot::{self, Axis, Line, Plot};
use ringd_testkit::bench::ringbench::{Ringbench, figure};
use ringd_testkit::bench::servers::{LARGE_QUOTA, Program, Programs, Server};
use ringd_testkit::bench::table::{Table, number};
use ringd_testkit::bench::{self, Error};

const VALUE_BYTES: f64 = 4096.0;
/// 64 requests in parallel.
const CONNECTIONS: &str = "16";
const STREAMS: &str = "4";
/// By default, etcd keeps 100,000 log entries in memory, which need more than the memory limit.
const ETCD_SNAPSHOTS: &str = "--snapshot-count=5000";
/// `ringbench` writes all keys only before a test that reads them, so the data is loaded by a read test of this
/// duration. Even a slow server answers a read in this time.
const READS_AFTER_LOAD: Duration = Duration::from_secs(2);
/// The duration of the warm-up before reads, as a share of the measured time. Writes have none, so that all are
/// counted.
const WARMUP_SHARE: f64 = 0.2;
const GB: f64 = 1e9;
const MIB: f64 = 1024.0 * 1024.0;

#[derive(Clone, Debug, Parser)]
#[command(name = "small_memory")]
struct Options {
    /// Measure two sizes for a few seconds with a limit of 128 MiB, to see whether everything works. Other options have
    /// precedence
    #[arg(long)]
    quick: bool,
    /// Memory limit of a server in MiB
    #[arg(long, default_value_t = 256, default_value_if("quick", "true", "128"),
        value_parser = clap::value_parser!(u32).range(16..))]
    memory_mib: u32,
    /// Sizes of the data as multiples of the memory limit, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "0.5,1,2,4,8,16", value_parser = positive,
        default_value_if("quick", "true", "0.5,2"))]
    sizes: Vec<f64>,
    /// Seconds of reads, and then of writes, for each size
    #[arg(long, default_value = "10", value_parser = positive, default_value_if("quick", "true", "3"))]
    seconds: f64,
    /// Servers to measure, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "ringd,etcd", value_parser = ["ringd", "etcd"])]
    servers: Vec<String>,
    /// Time limit for loading the data in seconds. A server that exceeds it isn't measured with larger data
    #[arg(long, default_value = "600", value_parser = positive)]
    load_limit: f64,
    /// Time limit for the first start and for the restart of a server in seconds
    #[arg(long, default_value = "60", value_parser = positive)]
    restart_limit: f64,
    /// File for the plot [default: benches/small_memory.svg, or a temporary file with --quick]
    #[arg(long, hide_default_value = true,
        default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/small_memory.svg"),
        default_value_if("quick", "true", concat!(env!("CARGO_TARGET_TMPDIR"), "/small_memory.svg")))]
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

fn positive(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(number) if number > 0.0 && number <= 1e6 => Ok(number),
        _ => Err("must be a number above 0, and at most a million".into()),
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    bench::run("small_memory", options.bench, None, || measure(&options))
}

/// The results of a server with one size of data. The step that failed and those after it have no results.
struct Row {
    server: &'static str,
    /// The size of the loaded values as a multiple of the memory limit.
    size: f64,
    load_seconds: Option<f64>,
    reads: Option<Sample>,
    writes: Option<Sample>,
    /// The size of all values, including those that the measured writes have replaced.
    final_bytes: Option<f64>,
    restart_seconds: Option<f64>,
    failure: Option<Failure>,
}

#[derive(Clone, Copy)]
struct Sample {
    requests: f64,
    errors: f64,
    rate: f64,
    p99_ms: f64,
}

struct Failure {
    reason: &'static str,
    step: &'static str,
}

fn measure(options: &Options) -> Result<String, Error> {
    let limit_bytes = u64::from(options.memory_mib) << 20;
    // If control groups aren't permitted, the benchmark ends before anything is built.
    drop(ControlGroup::with_memory(limit_bytes)?);
    let programs = Programs::find(options.core)?;
    let mut servers = Vec::new();
    for (name, program, flag) in
        [("ringd", Some(&programs.ringd), None), ("etcd", programs.etcd.as_ref(), Some(ETCD_SNAPSHOTS))]
    {
        if let Some(program) = program.filter(|_| options.servers.iter().any(|server| server == name)) {
            let mut program = program.clone();
            program.flags.extend([LARGE_QUOTA].into_iter().chain(flag).map(str::to_owned));
            program.start_limit = Duration::from_secs_f64(options.restart_limit);
            servers.push((name, program));
        }
    }
    let lacks_etcd = programs.etcd.is_none() && options.servers.iter().any(|server| server == "etcd");
    if servers.is_empty() {
        return Err("etcd is not in PATH".into());
    }
    let parent = options.dir.clone().unwrap_or_else(|| PathBuf::from(env!("CARGO_TARGET_TMPDIR")));
    fs::create_dir_all(&parent)?;
    let bench = Bench { options, limit_bytes, ringbench: Ringbench::build(&programs), parent };
    // Ctrl+C also ends the running server and ringbench. The benchmark then removes the data and the control group.
    let is_interrupted = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGINT, is_interrupted.clone())?;

    let mut sizes = options.sizes.clone();
    sizes.sort_by(f64::total_cmp);
    sizes.dedup();
    let mut rows: Vec<Row> = Vec::new();
    for size in sizes {
        for (name, program) in &servers {
            // A server that has failed to load smaller data would fail again.
            if rows.iter().any(|row| row.server == *name && row.load_seconds.is_none()) {
                continue;
            }
            rows.push(bench.run(name, program, size)?);
            if is_interrupted.load(Ordering::Relaxed) {
                return Err("interrupted".into());
            }
        }
    }
    fs::write(&options.plot, plot(&servers, &rows))?;
    let note = if lacks_etcd { "\netcd is not in PATH: only ringd is measured.\n" } else { "" };
    Ok(format!(
        "# More data than memory\n\nEach server may use {} MiB of memory, including cached files. 64 requests run in \
         parallel, with values of 4 KiB, for {} s each. ringd uses one core, etcd all cores. \"Too slow\" means more \
         than {} s for loading, {} s for a start, or 10 s without any response. Larger data is left out after a failed \
         load.\n{note}\n{}\nPlot: {}.\n",
        options.memory_mib,
        options.seconds,
        options.load_limit,
        options.restart_limit,
        table(options, &rows),
        options.plot.display()
    ))
}

fn table(options: &Options, rows: &[Row]) -> String {
    let header =
        ["data / memory", "server", "load s", "GET/s", "p99 ms", "PUT/s", "p99 ms", "GB after PUTs", "restart s"];
    let mut table = Table::new(&[&header[..], &["failures"]].concat());
    for row in rows {
        let rate = |sample: Option<Sample>| number(sample.map(|sample| sample.rate), 0);
        let p99 = |sample: Option<Sample>| number(sample.map(|sample| sample.p99_ms), 1);
        let failed_requests = [(row.reads, "GETs"), (row.writes, "PUTs")].into_iter().filter_map(|(sample, name)| {
            let errors = sample?.errors;
            (errors > 0.0).then(|| format!("{errors} {name} failed"))
        });
        let failure = row.failure.iter().map(|failure| format!("**{} {}**", failure.reason, failure.step));
        table.row(vec![
            format!("{} ({:.2} GB)", row.size, row.size * f64::from(options.memory_mib) * MIB / GB),
            row.server.to_owned(),
            number(row.load_seconds, 1),
            rate(row.reads),
            p99(row.reads),
            rate(row.writes),
            p99(row.writes),
            number(row.final_bytes.map(|bytes| bytes / GB), 2),
            number(row.restart_seconds, 2),
            failed_requests.chain(failure).collect::<Vec<_>>().join(", "),
        ]);
    }
    table.markdown()
}

fn plot(servers: &[(&'static str, Program)], rows: &[Row]) -> String {
    let lines = |figure: fn(&Row) -> Option<f64>| {
        let line = |name: &'static str| {
            let rows = || rows.iter().filter(move |row| row.server == name);
            Line {
                name,
                points: rows().filter_map(|row| Some((row.size, figure(row)?))).collect(),
                failures: rows()
                    .filter(|row| figure(row).is_none())
                    .filter_map(|row| Some((row.size, row.failure.as_ref()?.reason)))
                    .collect(),
            }
        };
        servers.iter().map(|(name, _)| line(name)).collect()
    };
    let plots = [
        Plot { title: "GET/s", is_log: true, lines: lines(|row| Some(row.reads?.rate)) },
        Plot { title: "p99 of a GET, ms", is_log: true, lines: lines(|row| Some(row.reads?.p99_ms)) },
        Plot { title: "PUT/s", is_log: true, lines: lines(|row| Some(row.writes?.rate)) },
        Plot { title: "p99 of a PUT, ms", is_log: true, lines: lines(|row| Some(row.writes?.p99_ms)) },
    ];
    plot::svg(&Axis { title: "size of the data / memory limit", is_log: true }, &plots)
}

struct Bench<'a> {
    options: &'a Options,
    limit_bytes: u64,
    ringbench: Ringbench,
    /// The parent of the data directories.
    parent: PathBuf,
}

impl Bench<'_> {
    /// Measures a new server with data of this size.
    fn run(&self, name: &'static str, program: &Program, size: f64) -> Result<Row, Error> {
        let group = ControlGroup::with_memory(self.limit_bytes)?;
        let dir = tempfile::Builder::new().prefix("small-memory-").tempdir_in(&self.parent)?;
        let mut program = program.clone();
        program.control_group = Some(group.processes());
        let mut row = Row {
            server: name,
            size,
            load_seconds: None,
            reads: None,
            writes: None,
            final_bytes: None,
            restart_seconds: None,
            failure: None,
        };
        eprintln!("small_memory: {name}, data of {size} times the memory");
        if let Err((step, error)) = self.steps(&program, &dir.path().join("data"), &mut row) {
            let text = error.to_string();
            // `ringbench` counts timeouts when there was no response for 10 seconds.
            let is_too_slow = ["took more than", "doesn't answer", "x timeout"].iter().any(|part| text.contains(part));
            let reason = match group.has_killed()? {
                true => "killed",
                false if is_too_slow => "too slow",
                false => "failed",
            };
            eprintln!("small_memory: {name} {reason} {step}: {text}");
            if reason == "failed" {
                let log = fs::read_to_string(dir.path().join("data.log")).unwrap_or_default();
                eprintln!("small_memory: the last line of its log: {}", log.lines().last().unwrap_or_default());
            }
            row.failure = Some(Failure { reason, step });
        }
        Ok(row)
    }

    /// Stores the results of all steps in `row`, up to the first that fails.
    fn steps(&self, program: &Program, dir: &Path, row: &mut Row) -> Result<(), (&'static str, Error)> {
        let during = |step: &'static str| move |error: Error| (step, error);
        let server = Server::start(program, dir).map_err(during("at the first start"))?;
        let keys = (row.size * self.limit_bytes as f64 / VALUE_BYTES).ceil();

        let started = Instant::now();
        let limit = Some(Duration::from_secs_f64(self.options.load_limit) + READS_AFTER_LOAD);
        let load = ["get", "--warmup", "0s", "--duration", &format!("{}s", READS_AFTER_LOAD.as_secs())];
        self.ringbench(&server, keys, limit, &load).map_err(during("while loading"))?;
        row.load_seconds = Some(started.elapsed().saturating_sub(READS_AFTER_LOAD).as_secs_f64());

        let (duration, warmup) =
            (format!("{}s", self.options.seconds), format!("{}s", self.options.seconds * WARMUP_SHARE));
        let reads = ["get", "--no-fill", "--warmup", &warmup, "--duration", &duration];
        row.reads = Some(self.ringbench(&server, keys, None, &reads).map_err(during("during GETs"))?);
        let writes = ["put", "--warmup", "0s", "--duration", &duration];
        let writes = self.ringbench(&server, keys, None, &writes).map_err(during("during PUTs"))?;
        row.writes = Some(writes);
        row.final_bytes = Some((keys + writes.requests) * VALUE_BYTES);

        server.stop().map_err(during("at the stop"))?;
        let server = Server::start(program, dir).map_err(during("at the restart"))?;
        row.restart_seconds = Some(server.answered_after.as_secs_f64());
        Ok(())
    }

    fn ringbench(
        &self,
        server: &Server,
        keys: f64,
        limit: Option<Duration>,
        arguments: &[&str],
    ) -> Result<Sample, Error> {
        let report = self.ringbench.report_within(limit, server.pinned, |ringbench| {
            ringbench.arg("v3").args(arguments).args(["--clients", CONNECTIONS, "--streams", STREAMS]);
            ringbench.args(["--target", &format!("http://{}", server.address)]);
            ringbench.args(["--key-space", &keys.to_string(), "--value-size", &VALUE_BYTES.to_string()]);
        })?;
        Ok(Sample {
            requests: figure(&report["requests"])?,
            errors: figure(&report["errors"]["total"])?,
            rate: figure(&report["requests_per_second"])?,
            p99_ms: figure(&report["latency_us"]["p99"])? / 1000.0,
        })
    }
}
