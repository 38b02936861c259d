//! Measures how fast `ringwal` reads a long log, and how much `ringwal` and searches in the key history slow down a
//! server. Only the first run of a command may read the log from the disk, so its speed doesn't affect the median.
//!
//! `cargo bench --profile dist --bench replay` takes about four minutes and prints Markdown for `RESULTS.md`. `-- --help` lists the
//! options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod log;
mod one_key;
mod searches;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use clap::Parser;
use log::LogPlan;
use ringd_testkit::bench::ringbench::{Ringbench, figure};
use ringd_testkit::bench::servers::{Programs, Server};
use ringd_testkit::bench::table::{Goal, Table, median, number, ratio};
use ringd_testkit::bench::{self, Error};
use ringd_testkit::build_program;

/// How often the memory usage of a process is read.
const POLL: Duration = Duration::from_millis(20);
const GIB: f64 = (1u64 << 30) as f64;
const MB: f64 = 1e6;

#[derive(Clone, Debug, Parser)]
#[command(name = "replay")]
struct Options {
    /// Number of entries in the log
    #[arg(long, default_value_t = 1_200_000)]
    entries: u64,
    /// Number of entries among which a server searches for one key, or 0 to skip this
    #[arg(long, default_value_t = 10_000_000)]
    search_entries: u64,
    /// Number of runs of each command. The median time and the highest memory usage are reported
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Number of comparisons of a server with and without readers of its log
    #[arg(long, default_value_t = 6)]
    pairs: usize,
    /// Seconds per load
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Directory for the logs, which are reused if they exist [default: a temporary directory]
    #[arg(long)]
    logs: Option<PathBuf>,
    /// Path of ringwal [default: it is built]
    #[arg(long)]
    ringwal: Option<PathBuf>,
    /// Path of ringbench [default: it is built]
    #[arg(long)]
    ringbench: Option<PathBuf>,
    /// Core to which ringd is pinned [default: the last one]
    #[arg(long)]
    core: Option<usize>,
    /// Set by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    bench::run("replay", options.bench, None, || measure(&options))
}

fn measure(options: &Options) -> Result<String, Error> {
    let ringwal = options.ringwal.clone().unwrap_or_else(|| build_program("ringwal"));
    let parent = PathBuf::from(env!("CARGO_TARGET_TMPDIR"));
    fs::create_dir_all(&parent)?;
    let dir = tempfile::Builder::new().prefix("replay-").tempdir_in(&parent)?;
    let logs = options.logs.clone().unwrap_or_else(|| dir.path().to_owned());
    let (large, small) = (logs.join("large"), logs.join("small"));
    let entries = options.entries;
    let large_bytes = log::create(&large, LogPlan { entries, value_bytes: 1000, both_apis: false })?;
    let small_bytes = log::create(&small, LogPlan { entries, value_bytes: 100, both_apis: true })?;
    let mut table = Table::new(&["command", "log", "s", "GiB/s", "entries/s", "MB", "goal"]);
    let near_end = format!("raft:{}", entries - 1);
    let (gib_goal, rate_goal) = (Goal::AtLeast(1.0), Goal::AtLeast(500_000.0));
    let runs: [(&str, &[&str], &Path, u64, Goal); 6] = [
        ("verify", &[], &large, large_bytes, gib_goal),
        ("verify", &[], &small, small_bytes, gib_goal),
        ("log", &["/bench/00001"], &large, large_bytes, rate_goal),
        ("log", &["/bench/00001"], &small, small_bytes, rate_goal),
        ("ls", &["/", "--at", &near_end], &large, large_bytes, rate_goal),
        ("ls", &["/", "--at", &near_end], &small, small_bytes, rate_goal),
    ];
    for (command, args, log, bytes, goal) in runs {
        let mut found = Vec::new();
        for _ in 0..options.runs.max(1) {
            found.push(timed(&ringwal, command, log, args)?);
        }
        let seconds = median(found.iter().map(|(seconds, _)| *seconds).collect());
        let memory = found.iter().map(|(_, bytes)| *bytes).fold(0.0, f64::max);
        let (gib, rate) = (ratio(Some(bytes as f64 / GIB), seconds), ratio(Some(entries as f64), seconds));
        let verdict = goal.verdict(if command == "verify" { gib } else { rate });
        table.row(vec![
            format!("`ringwal {command}`"),
            format!("{} GiB, {entries} entries", number(Some(bytes as f64 / GIB), 2)),
            number(seconds, 2),
            number(gib, 2),
            number(rate, 0),
            number(Some(memory / MB), 0),
            verdict,
        ]);
    }
    let mut out = format!("# Reading a log\n\n{}", table.markdown());
    if options.search_entries > 0 {
        out.push_str(&one_key::measure(options, &dir.path().join("one-key"))?);
    }
    if options.pairs > 0 {
        let programs = Programs::find(options.core)?;
        let ringbench = match &options.ringbench {
            Some(path) => Ringbench::at(path.clone(), &programs),
            None => Ringbench::build(&programs),
        };
        let live = dir.path().join("live");
        out.push_str(&measure_reading_beside_load(options, &programs, &ringbench, &ringwal, &live)?);
        out.push_str(&searches::measure(options, &programs, &ringbench, &live)?);
    }
    Ok(out)
}

/// Runs a command. Returns its duration in seconds, and its highest memory usage in bytes.
fn timed(ringwal: &Path, command: &str, log: &Path, args: &[&str]) -> Result<(f64, f64), Error> {
    let started = Instant::now();
    let mut child = start(ringwal, command, log, args)?;
    let (status, mut most) = (format!("/proc/{}/status", child.id()), 0.0);
    let ended = loop {
        if let Some(ended) = child.try_wait()? {
            break ended;
        }
        let text = fs::read_to_string(&status).unwrap_or_default();
        let peak = text.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok());
        most = peak.map_or(most, |kilobytes: f64| kilobytes * 1024.0);
        thread::sleep(POLL);
    };
    let seconds = started.elapsed().as_secs_f64();
    if ended.success() {
        Ok((seconds, most))
    } else {
        Err(format!("ringwal {command} {args:?} ended with {ended}").into())
    }
}

fn start(ringwal: &Path, command: &str, log: &Path, args: &[&str]) -> Result<Child, Error> {
    let mut program = Command::new(ringwal);
    program.arg(command).arg(log).args(args).stdin(Stdio::null()).stdout(Stdio::null());
    Ok(program.spawn()?)
}

/// Compares the throughput of a server with and without a `ringwal` that reads its log all the time.
fn measure_reading_beside_load(
    options: &Options,
    programs: &Programs,
    ringbench: &Ringbench,
    ringwal: &Path,
    dir: &Path,
) -> Result<String, Error> {
    let server = Server::start(&programs.ringd, dir)?;
    let put = || -> Result<f64, Error> {
        let report = ringbench.report(server.pinned, |command| {
            command.args(["put", "--target", &format!("http://{}", server.address), "--key-space", "50000"]);
            command.args(["--warmup", "500ms", "--duration", &format!("{}s", options.seconds), "--clients", "64"]);
        })?;
        figure(&report["requests_per_second"])
    };
    put()?;
    let (mut alone, mut with_reader, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for pair in 0..options.pairs {
        let mut rates = [0.0; 2];
        // The order alternates, because the log is shorter in the first measurement.
        for turn in [pair % 2, 1 - pair % 2] {
            let reader = if turn == 1 { Some(BackgroundReader::begin(ringwal, dir)) } else { None };
            rates[turn] = put()?;
            if let Some(reader) = reader {
                reader.end()?;
            }
        }
        alone.push(rates[0]);
        with_reader.push(rates[1]);
        ratios.push(rates[1] / rates[0]);
    }
    let mut table = Table::new(&["PUT/s", "PUT/s while `ringwal` reads", "median ratio", "goal"]);
    let kept = median(ratios);
    let verdict = Goal::AtLeast(0.95).verdict(kept);
    table.row(vec![number(median(alone), 0), number(median(with_reader), 0), number(kept, 3), verdict]);
    Ok(format!("\n## Writes while ringwal reads the log\n\n{}", table.markdown()))
}

/// Runs `verify` and `log` in turns until it is stopped.
struct BackgroundReader {
    stop: std::sync::Arc<std::sync::atomic::AtomicBool>,
    thread: thread::JoinHandle<Result<(), String>>,
}

impl BackgroundReader {
    fn begin(ringwal: &Path, dir: &Path) -> Self {
        let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
        let (ringwal, dir, ends) = (ringwal.to_owned(), dir.to_owned(), stop.clone());
        let read = move || {
            let commands: [(&str, &[&str]); 2] = [("verify", &[]), ("log", &["/never"])];
            for (command, args) in commands.into_iter().cycle() {
                let mut child = start(&ringwal, command, &dir, args).map_err(|error| error.to_string())?;
                while child.try_wait().map_err(|error| error.to_string())?.is_none() {
                    if ends.load(std::sync::atomic::Ordering::Relaxed) {
                        child.kill().and_then(|()| child.wait()).map_err(|error| error.to_string())?;
                        return Ok(());
                    }
                    thread::sleep(POLL);
                }
            }
            Ok(())
        };
        Self { stop, thread: thread::spawn(read) }
    }

    fn end(self) -> Result<(), Error> {
        self.stop.store(true, std::sync::atomic::Ordering::Relaxed);
        Ok(self.thread.join().map_err(|_| "the reader panicked")??)
    }
}
