//! Measures clusters of three members on one machine: the first start, replicated writes, and a follower that catches up.
//! Compares ringd and etcd where possible.
//!
//! `cargo bench --profile dist --bench cluster` takes a few minutes and prints Markdown for `RESULTS.md`. `-- --help` lists the
//! options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use clap::Parser;
use ringd_testkit::bench::cluster::{Cluster, MEMBERS, Program, request};
use ringd_testkit::bench::servers::Programs;
use ringd_testkit::bench::table::{Goal, Table, median, number, ratio, times};
use ringd_testkit::bench::{self, Error};
use ringd_testkit::build_program;
use serde_json::Value;

const CLIENTS: u64 = 64;
const KEYS: u64 = 10_000;
/// The minimum number of entries that the follower misses while it is down.
const MISSED: u64 = 1_000_000;
const MISSED_QUICK: u64 = 20_000;
/// The p99 latency is measured in periods of this length, and the worst periods are compared.
const SLICE_SECONDS: f64 = 1.0;
/// The number of periods that are measured before the follower is killed, and again before it is restarted.
const BEFORE: usize = 5;
/// The log message of a follower that receives a snapshot.
const BY_SNAPSHOT: &str = "read the snapshot from the leader";
const CATCH_UP_LIMIT: Duration = Duration::from_secs(120);
const PARTS: [&str; 3] = ["start", "put", "catchup"];

#[derive(Clone, Debug, Parser)]
#[command(name = "cluster")]
struct Options {
    /// Measure only these parts, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = PARTS)]
    only: Vec<String>,
    /// Number of rounds. The medians are reported
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds per measurement
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Measure briefly, to see whether everything works. Overrides --rounds and --seconds
    #[arg(long)]
    quick: bool,
    /// Also write the result to this file
    #[arg(long)]
    out: Option<PathBuf>,
    /// Set by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let mut options = Options::parse();
    if options.quick {
        (options.rounds, options.seconds) = (1, 0.5);
    }
    bench::run("cluster", options.bench, options.out.as_deref(), || measure(&options))
}

struct Bench<'a> {
    options: &'a Options,
    ringbench: PathBuf,
    ringd: Program,
    etcd: Option<Program>,
    dir: PathBuf,
}

fn measure(options: &Options) -> Result<String, Error> {
    let dir = tempfile::Builder::new().prefix("cluster-").tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let Programs { ringd, etcd, .. } = Programs::find(None)?;
    let bench = Bench {
        options,
        ringbench: build_program("ringbench"),
        ringd: Program { name: "ringd", path: ringd.path, flags: Vec::new() },
        etcd: etcd.map(|etcd| Program { name: "etcd", path: etcd.path, flags: etcd.flags }),
        dir: dir.path().to_owned(),
    };
    let mut out = "# Three members on one machine\n\nAll members and the load share its cores.\n".to_owned();
    if bench.etcd.is_none() {
        out.push_str("\netcd is not in PATH: only ringd is measured.\n");
    }
    for part in PARTS.iter().filter(|part| options.only.is_empty() || options.only.iter().any(|only| only == *part)) {
        eprintln!("cluster: {part}");
        out.push_str(&match *part {
            "start" => bench.start()?,
            "put" => bench.put()?,
            _ => bench.catch_up()?,
        });
    }
    Ok(out)
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    rate: f64,
    cpu_us: f64,
    p50_us: f64,
    p99_us: f64,
}

impl Bench<'_> {
    fn programs(&self) -> Vec<Program> {
        [Some(&self.ringd), self.etcd.as_ref()].into_iter().flatten().cloned().collect()
    }

    fn load(&self, cluster: &Cluster, member: usize, keys: u64, seconds: f64) -> Result<Sample, Error> {
        let before = cluster.cpu()?;
        let mut command = Command::new(&self.ringbench);
        command.args([
            "put",
            "--json",
            "--ignore-quota",
            "--warmup",
            "0s",
            "--target",
            &format!("http://{}", cluster.client(member)),
        ]);
        command.args(["--clients", &CLIENTS.to_string(), "--key-space", &keys.to_string()]);
        command.args(["--duration", &format!("{seconds}s")]).stdin(Stdio::null());
        let output = command.output()?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).trim().into());
        }
        let spent = cluster.cpu()?.saturating_sub(before);
        let report: Value = serde_json::from_slice(&output.stdout)?;
        let figure = |value: &Value| value.as_f64().ok_or("the output of ringbench lacks a number");
        if figure(&report["errors"]["total"])? > 0.0 {
            return Err(format!("requests failed: {}", report["errors"]).into());
        }
        Ok(Sample {
            rate: figure(&report["requests_per_second"])?,
            cpu_us: spent.as_secs_f64() * 1e6 / figure(&report["requests"])?,
            p50_us: figure(&report["latency_us"]["p50"])?,
            p99_us: figure(&report["latency_us"]["p99"])?,
        })
    }

    /// The time until all members of a new cluster are healthy.
    fn start(&self) -> Result<String, Error> {
        let mut table = Table::new(&["members", "ringd ms", "etcd ms", "ratio", "goal"]);
        for members in [1, MEMBERS] {
            let programs = self.programs();
            let mut taken = [Vec::new(), Vec::new()];
            for round in 0..2 * self.options.rounds {
                for turn in 0..programs.len() {
                    let side = (turn + round) % programs.len();
                    let dir = self.dir.join(format!("start-{members}-{round}-{}", programs[side].name));
                    let begun = Instant::now();
                    let cluster = Cluster::launch_new(&programs[side], &dir, members)?;
                    cluster.wait_until_healthy()?;
                    taken[side].push(begun.elapsed().as_secs_f64() * 1e3);
                    drop(cluster);
                    std::fs::remove_dir_all(&dir)?;
                }
            }
            let (ringd, etcd) = (median(taken[0].clone()), median(taken[1].clone()));
            let goal = Goal::AtMost(1.0).verdict(ratio(ringd, etcd));
            let cells = [members.to_string(), number(ringd, 0), number(etcd, 0), times(ratio(ringd, etcd)), goal];
            table.row(cells.to_vec());
        }
        let text = "The time from the start of the processes, with empty directories, until all members are healthy.";
        Ok(format!("\n## A new cluster\n\n{text}\n\n{}", table.markdown()))
    }

    /// Durable writes through the leader and through a follower.
    fn put(&self) -> Result<String, Error> {
        let mut clusters = Vec::new();
        for program in self.programs() {
            clusters.push(Cluster::start(&program, &self.dir.join(format!("put-{}", program.name)))?);
        }
        // The first index is the program (ringd, etcd), the second one the member that receives the writes (the leader,
        // a follower).
        let mut taken: [[Vec<Sample>; 2]; 2] = Default::default();
        for round in 0..self.options.rounds {
            for turn in 0..clusters.len() {
                let side = (turn + round) % clusters.len();
                let leader = clusters[side].leader()?;
                for (through, member) in [leader, (leader + 1) % MEMBERS].into_iter().enumerate() {
                    let sample = self.load(&clusters[side], member, KEYS, self.options.seconds)?;
                    taken[side][through].push(sample);
                }
            }
        }
        let mut table = Table::new(&[
            "PUT through",
            "ringd req/s",
            "etcd req/s",
            "ratio",
            "goal",
            "ringd CPU µs",
            "etcd CPU µs",
            "ratio",
            "goal",
            "ringd p50/p99 µs",
            "etcd p50/p99 µs",
        ]);
        for (through, name) in ["the leader", "a follower"].into_iter().enumerate() {
            let of =
                |side: usize, figure: fn(&Sample) -> f64| median(taken[side][through].iter().map(figure).collect());
            let both = |figure: fn(&Sample) -> f64| (of(0, figure), of(1, figure));
            let (rate, cpu) = (both(|s| s.rate), both(|s| s.cpu_us));
            let (p50, p99) = (both(|s| s.p50_us), both(|s| s.p99_us));
            let (rate_ratio, cpu_ratio) = (ratio(rate.0, rate.1), ratio(cpu.0, cpu.1));
            let has_goals = through == 0;
            table.row(vec![
                format!("{name}, {CLIENTS} connections"),
                number(rate.0, 0),
                number(rate.1, 0),
                times(rate_ratio),
                if has_goals { Goal::AtLeast(2.0).verdict(rate_ratio) } else { String::new() },
                number(cpu.0, 1),
                number(cpu.1, 1),
                times(cpu_ratio),
                if has_goals { Goal::AtMost(0.4).verdict(cpu_ratio) } else { String::new() },
                format!("{} / {}", number(p50.0, 0), number(p99.0, 0)),
                format!("{} / {}", number(p50.1, 0), number(p99.1, 0)),
            ]);
        }
        Ok(format!("\n## Replicated PUT, durable\n\nCPU is that of all three members.\n\n{}", table.markdown()))
    }

    /// The effect on writes while a follower that has missed many entries catches up from a snapshot.
    fn catch_up(&self) -> Result<String, Error> {
        let missed = if self.options.quick { MISSED_QUICK } else { MISSED };
        // With frequent snapshots, the leader keeps only a few thousand entries, so the follower needs a snapshot.
        let flags = vec!["--snapshot-count".to_owned(), (missed / 10).to_string()];
        let program = Program { flags, ..self.ringd.clone() };
        let mut cluster = Cluster::start(&program, &self.dir.join("catchup"))?;
        let leader = cluster.leader()?;
        let follower = (leader + 1) % MEMBERS;
        let load = |cluster: &Cluster, seconds: f64| self.load(cluster, leader, missed, seconds);
        let mut healthy = Vec::new();
        for _ in 0..BEFORE {
            healthy.push(load(&cluster, SLICE_SECONDS)?);
        }
        cluster.kill(follower);
        let begin = ready_index(&cluster, leader)?;
        while ready_index(&cluster, leader)? - begin < missed {
            load(&cluster, self.options.seconds)?;
        }
        let behind = ready_index(&cluster, leader)? - begin;
        let mut before = Vec::new();
        for _ in 0..BEFORE {
            before.push(load(&cluster, SLICE_SECONDS)?);
        }
        let restarted_at = Instant::now();
        cluster.launch(follower)?;
        let mut during = Vec::new();
        let caught_up = loop {
            let target = ready_index(&cluster, leader)?;
            during.push(load(&cluster, SLICE_SECONDS)?);
            if cluster.index(follower).is_some_and(|index| index >= target) {
                break restarted_at.elapsed();
            }
            if restarted_at.elapsed() > CATCH_UP_LIMIT {
                return Err("the follower doesn't catch up".into());
            }
        };
        if !cluster.log(follower)?.contains(BY_SNAPSHOT) {
            return Err("the follower caught up without a snapshot: nothing was measured".into());
        }
        let worst = |samples: &[Sample]| samples.iter().map(|sample| sample.p99_us).reduce(f64::max);
        for (what, samples) in [("three members", &healthy), ("two members", &before), ("catching up", &during)] {
            let p99s: Vec<String> = samples.iter().map(|sample| format!("{:.0}", sample.p99_us)).collect();
            eprintln!("cluster: p99 per slice, {what}: {} µs", p99s.join(" "));
        }
        let (meanwhile, healthy, before) = (worst(&during), worst(&healthy), worst(&before));
        let mut table = Table::new(&["measurement", "value", "goal"]);
        let mut line = |what: &str, figure: String, goal: String| table.row(vec![what.to_owned(), figure, goal]);
        line("entries that the follower has missed: writes to random keys", behind.to_string(), String::new());
        line(
            "time until it has caught up, including the start of the process",
            format!("{} s", number(Some(caught_up.as_secs_f64()), 1)),
            String::new(),
        );
        line(
            "PUT p99 at the leader while it catches up, worst second",
            format!("{} µs", number(meanwhile, 0)),
            String::new(),
        );
        for (what, calm) in
            [("before the restart, with two members", before), ("before the kill, with three members", healthy)]
        {
            let slower = ratio(meanwhile, calm);
            let figure = format!("{} µs; {} as long while it catches up", number(calm, 0), times(slower));
            line(&format!("… {what}"), figure, Goal::AtMost(2.0).verdict(slower));
        }
        Ok(format!("\n## A follower far behind\n\n{}", table.markdown()))
    }
}

/// Writes the key `/ready`, and returns the index of the write.
fn ready_index(cluster: &Cluster, member: usize) -> Result<u64, Error> {
    request(cluster.client(member), "PUT", "/v2/keys/ready", "value=1", Duration::from_secs(10))?;
    cluster.index(member).ok_or_else(|| "the member doesn't answer".into())
}
