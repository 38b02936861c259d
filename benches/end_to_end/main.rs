//! Compares ringd and etcd on this machine, and prints Markdown tables for `RESULTS.md`.
//!
//! In each round, the same load is applied to both servers, one after the other. The medians of all rounds are
//! reported. ringd uses one core, and etcd all of them.
//!
//! `cargo bench --profile dist --bench end_to_end` measures everything. `-- --help` lists the options. `-- --only floor` compares ringd
//! with a minimal event loop instead of etcd. `-- --only production` measures mutual TLS, long values and compactions, and
//! `-- --only footprint` memory, idle time and restarts. `-- --only valkey` compares ringd with Valkey.
//!
//! `RINGD_BIN` and `RINGBENCH` name programs that are already built. With `EARLIER_BIN`, the parts `production` and `valkey` also
//! measure that build of ringd.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod floor;
mod footprint;
mod load;
mod machine;
mod maintenance;
mod minimal;
mod production;
mod target;
mod turns;
mod v3;
mod valkey;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use clap::builder::{PossibleValue, PossibleValuesParser};
use load::{Load, Sample};
use ringd_testkit::bench::ringbench::Ringbench;
use ringd_testkit::bench::servers::{Programs, Server};
use ringd_testkit::bench::table::{Goal, Table, median, number, ratio, times};
use ringd_testkit::bench::{self, Error};

/// The size of values in bytes, except in the measurement `v3 list` and the part `production`.
pub const VALUE_SIZE: u64 = 128;
const CONNECTIONS: [u64; 3] = [1, 64, 256];
const KEY_SPACES: [u64; 2] = [1, 10_000];
/// The number of keys with which the part `cold` restarts the servers.
const COLD_KEYS: u64 = 1_000_000;
const COLD_KEYS_QUICK: u64 = 50_000;
const PARTS: [&str; 16] = [
    "get",
    "put",
    "v3",
    "v3-auth",
    "production-writes",
    "production-paced",
    "production-memory",
    "production-reads",
    "production-floor",
    "valkey",
    "footprint",
    "floor",
    "auth",
    "flushes",
    "sync",
    "cold",
];
/// Selects all parts whose names begin with it.
const PRODUCTION: &str = "production";
/// Another name of the part `floor`.
const FLOOR_ALIAS: &str = "constant";
/// The hidden argument that makes this program the server in [`minimal`], which sends recorded responses.
const MINIMAL_SERVER: &str = "--minimal-server";

#[derive(Clone, Debug, Parser)]
#[command(name = "end_to_end")]
struct Options {
    /// Measure one short round, and restart with fewer keys, to see whether everything works
    #[arg(long)]
    quick: bool,
    /// Number of rounds. The medians are reported
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds per measurement
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Seconds per measurement of `production-writes`, which must include several merges. `production-paced` takes three times as long
    #[arg(long, default_value_t = 15.0)]
    write_seconds: f64,
    /// Writes per second of `production-paced`. All servers must sustain them
    #[arg(long, default_value_t = 1500)]
    rate: u32,
    /// Measure only these parts, separated by commas. `floor` compares ringd with a minimal event loop
    #[arg(long, value_delimiter = ',', value_parser = parts())]
    only: Vec<String>,
    /// Leave out etcd
    #[arg(long)]
    no_etcd: bool,
    /// Also write the result to this file
    #[arg(long)]
    out: Option<PathBuf>,
    /// Directory for the data of the servers [default: cargo's directory for temporary files]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// File systems on loop devices on which the part `production-writes` also measures one member. They need root. `none` skips them
    #[arg(long, value_delimiter = ',', default_value = "ext4,xfs", value_parser = ["ext4", "xfs", "btrfs", "none"])]
    file_systems: Vec<String>,
    /// Core to which ringd is pinned [default: the last one]
    #[arg(long)]
    core: Option<usize>,
    /// How ringd executes disk operations [default: ringd's choice]
    #[arg(long, value_parser = ["io_uring", "epoll"])]
    ring: Option<String>,
    /// Set by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn parts() -> PossibleValuesParser {
    let others = [PossibleValue::new(PRODUCTION), PossibleValue::new(FLOOR_ALIAS).hide(true)];
    PossibleValuesParser::new(PARTS.map(PossibleValue::new).into_iter().chain(others))
}

impl Options {
    fn wants(&self, part: &str) -> bool {
        let selects = |name: &String| match name.as_str() {
            PRODUCTION => part.starts_with(PRODUCTION),
            FLOOR_ALIAS => part == "floor",
            name => name == part,
        };
        self.only.is_empty() || self.only.iter().any(selects)
    }
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().collect();
    if let [_, flag, argument] = args.as_slice()
        && flag == MINIMAL_SERVER
    {
        return minimal::serve(argument);
    }

    let mut options = Options::parse_from(args);
    if options.quick {
        (options.rounds, options.seconds, options.write_seconds) = (1, 0.5, 1.5);
    }
    bench::run("end_to_end", options.bench, options.out.as_deref(), || measure(&options))
}

struct Bench<'a> {
    options: &'a Options,
    programs: Programs,
    load: Load,
    /// The parent of the data directories.
    dir: PathBuf,
}

fn measure(options: &Options) -> Result<String, Error> {
    let mut programs = Programs::find(options.core)?;
    programs.etcd.take_if(|_| options.no_etcd);
    for program in [&mut programs.ringd].into_iter().chain(&mut programs.earlier) {
        program.flags.extend(options.ring.iter().map(|ring| format!("--ringd-ring={ring}")));
    }
    let load = Load { ringbench: Ringbench::build(&programs), seconds: options.seconds };
    let parent = options.dir.clone().unwrap_or_else(|| PathBuf::from(env!("CARGO_TARGET_TMPDIR")));
    std::fs::create_dir_all(&parent)?;
    let dir = tempfile::Builder::new().prefix("end-to-end-").tempdir_in(&parent)?;
    let bench = Bench { options, programs, load, dir: dir.path().to_owned() };
    let mut out = machine::describe(&bench.dir, &bench.programs, options.rounds, options.seconds)?;
    if bench.programs.etcd.is_none() && !options.no_etcd {
        let line = "etcd is not in PATH: only ringd is measured";
        eprintln!("end_to_end: {line}");
        out.push_str(&format!("\n{line}.\n"));
    }
    for part in PARTS {
        if options.wants(part) {
            eprintln!("end_to_end: {part}");
            out.push_str(&bench.part(part)?);
        }
    }
    Ok(out)
}

/// The samples of each round.
#[derive(Default)]
struct Pair {
    ringd: Vec<Sample>,
    etcd: Vec<Sample>,
}

impl Pair {
    fn figures(&self, figure: impl Fn(&Sample) -> f64) -> (Option<f64>, Option<f64>) {
        let of = |samples: &[Sample]| median(samples.iter().map(&figure).collect());
        (of(&self.ringd), of(&self.etcd))
    }
}

impl Bench<'_> {
    fn part(&self, name: &str) -> Result<String, Error> {
        match name {
            "floor" => self.floor(),
            "v3" => self.v3(),
            "v3-auth" => self.v3_auth(),
            "production-writes" => self.production_writes(),
            "production-paced" => self.production_paced(),
            "production-memory" => self.production_memory(),
            "production-reads" => self.production_reads(),
            "production-floor" => self.production_floor(),
            "valkey" => self.valkey(),
            "footprint" => self.footprint(),
            "auth" => self.auth(),
            "flushes" => self.flushes(),
            "sync" => self.sync(),
            "cold" => self.cold(),
            command => self.throughput(command),
        }
    }

    fn start_both(&self, part: &str) -> Result<(Server, Option<Server>), Error> {
        let ringd = Server::start(&self.programs.ringd, &self.dir.join(format!("{part}-ringd")))?;
        let etcd = match &self.programs.etcd {
            Some(program) => Some(Server::start(program, &self.dir.join(format!("{part}-etcd")))?),
            None => None,
        };
        Ok((ringd, etcd))
    }

    /// Measures both servers once. ringd comes first in every other round.
    fn measure_both(
        &self,
        both: &(Server, Option<Server>),
        round: usize,
        pair: &mut Pair,
        run: impl Fn(&Server) -> Result<Sample, Error>,
    ) -> Result<(), Error> {
        let (ringd, etcd) = both;
        if round.is_multiple_of(2) {
            pair.ringd.push(run(ringd)?);
        }
        if let Some(etcd) = etcd {
            pair.etcd.push(run(etcd)?);
        }
        if !round.is_multiple_of(2) {
            pair.ringd.push(run(ringd)?);
        }
        Ok(())
    }

    /// Requests per second and CPU time per request, for different numbers of connections and keys.
    fn throughput(&self, command: &str) -> Result<String, Error> {
        let both = self.start_both(command)?;
        for server in [Some(&both.0), both.1.as_ref()].into_iter().flatten() {
            self.load.fill(server, KEY_SPACES[KEY_SPACES.len() - 1])?;
        }
        let cells: Vec<(u64, u64)> = KEY_SPACES.iter().flat_map(|k| CONNECTIONS.map(|c| (c, *k))).collect();
        let mut pairs: Vec<Pair> = cells.iter().map(|_| Pair::default()).collect();
        for round in 0..self.options.rounds {
            for ((connections, keys), pair) in cells.iter().zip(&mut pairs) {
                self.measure_both(&both, round, pair, |server| self.load.run(server, command, *connections, *keys))?;
            }
        }
        let mut table = Table::new(&[
            "connections",
            "keys",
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
        for ((connections, keys), pair) in cells.iter().zip(&pairs) {
            let rate = pair.figures(|s| s.requests_per_second);
            let cpu = pair.figures(|s| s.cpu_us);
            let (rate_goal, cpu_goal) = goals(command, *connections);
            let (p50, p99) = (pair.figures(|s| s.p50_us), pair.figures(|s| s.p99_us));
            let latency = |p50: Option<f64>, p99: Option<f64>| match (p50, p99) {
                (Some(p50), Some(p99)) => format!("{p50:.0} / {p99:.0}"),
                _ => "-".to_owned(),
            };
            table.row(vec![
                connections.to_string(),
                keys.to_string(),
                number(rate.0, 0),
                number(rate.1, 0),
                times(ratio(rate.0, rate.1)),
                rate_goal.verdict(ratio(rate.0, rate.1)),
                number(cpu.0, 1),
                number(cpu.1, 1),
                times(ratio(cpu.0, cpu.1)),
                cpu_goal.verdict(ratio(cpu.0, cpu.1)),
                latency(p50.0, p99.0),
                latency(p50.1, p99.1),
            ]);
        }
        let title = if command == "put" { "PUT, durable" } else { "GET" };
        Ok(format!("\n## {title}\n\n{}{}", table.markdown(), load::error_note(&pairs_errors(&pairs))))
    }

    /// Reads with and without authentication, on two servers with the same keys.
    fn auth(&self) -> Result<String, Error> {
        const CLIENTS: u64 = 64;
        const USER: &str = "reader:secret";
        let open = Server::start(&self.programs.ringd, &self.dir.join("auth-open"))?;
        let guarded = Server::start(&self.programs.ringd, &self.dir.join("auth-guarded"))?;
        for server in [&open, &guarded] {
            self.load.fill(server, KEY_SPACES[KEY_SPACES.len() - 1])?;
        }
        let read = r#"{"role":"readers","permissions":{"kv":{"read":["/*"],"write":[]}}}"#;
        guarded.put("/v2/auth/users/root", r#"{"user":"root","password":"root"}"#)?;
        guarded.put("/v2/auth/roles/readers", read)?;
        guarded.put("/v2/auth/users/reader", r#"{"user":"reader","password":"secret","roles":["readers"]}"#)?;
        guarded.put("/v2/auth/enable", "")?;
        let mut samples: [Vec<Sample>; 2] = Default::default();
        for _ in 0..self.options.rounds {
            samples[0].push(self.load.run_awake(&open, "get", CLIENTS, 10_000)?);
            samples[1].push(self.load.run_as(&guarded, USER, CLIENTS, 10_000)?);
        }
        let mut table = Table::new(&["server", "GET/s, 64 connections", "CPU µs per request"]);
        let rates = [0, 1].map(|at: usize| median(samples[at].iter().map(|s| s.requests_per_second).collect()));
        for (at, name) in
            ["without authentication", "with authentication, as a user with one role"].into_iter().enumerate()
        {
            let cpu = median(samples[at].iter().map(|s| s.cpu_us).collect());
            table.row(vec![name.to_owned(), number(rates[at], 0), number(cpu, 1)]);
        }
        let share = ratio(rates[1], rates[0]);
        Ok(format!(
            "\n## GET with a password\n\n{}\nGET/s with authentication: {} the rate without it (goal {}).\n",
            table.markdown(),
            times(share),
            Goal::AtLeast(0.8).verdict(share)
        ))
    }

    /// Disk flushes per acknowledged write.
    fn flushes(&self) -> Result<String, Error> {
        let Some(device) = machine::Device::of(&self.dir)? else {
            return Ok("\n## Disk flushes per PUT\n\nskipped: the file system isn't on a single block device\n".into());
        };
        let both = self.start_both("flushes")?;
        let mut table = Table::new(&["connections", "ringd flushes/PUT", "etcd flushes/PUT", "goal for ringd"]);
        for (connections, goal) in [(1, Goal::Within(0.95, 1.1)), (64, Goal::Below(0.1))] {
            let mut pair = Pair::default();
            for round in 0..self.options.rounds {
                self.measure_both(&both, round, &mut pair, |server| {
                    let before = device.flushes()?;
                    let sample = self.load.run_without_warmup(server, "put", connections, 10_000)?;
                    let flushes = device.flushes()?.saturating_sub(before);
                    Ok(Sample { flushes_per_request: flushes as f64 / sample.requests.max(1.0), ..sample })
                })?;
            }
            let (ringd, etcd) = pair.figures(|s| s.flushes_per_request);
            let cells = [number(ringd, 3), number(etcd, 3), goal.verdict(ringd)];
            table.row([vec![connections.to_string()], cells.to_vec()].concat());
        }
        let source =
            format!("The flush requests that `{}` has completed, including those of other processes.", device.name);
        Ok(format!("\n## Disk flushes per PUT\n\n{}\n{source}\n", table.markdown()))
    }

    /// The sync of a small write, compared with the fastest possible sync of the disk.
    fn sync(&self) -> Result<String, Error> {
        let title = "\n## Sync compared with the minimum of the disk\n\n";
        match self.load.sync_over_floor(&self.dir, self.options.quick) {
            Ok(figures) => {
                let verdict = Goal::AtMost(1.1).verdict(Some(figures.ratio));
                Ok(format!(
                    "{title}Median sync after an append of 128 B: {:.0} µs. Median 4 KiB O_DIRECT write with \
                     fdatasync, in the same rounds: {:.0} µs. Ratio: {:.2} (goal {verdict}). With the append: {:.0} µs.\n",
                    figures.sync_us, figures.floor_us, figures.ratio, figures.with_append_us
                ))
            }
            Err(error) => Ok(format!("{title}skipped: {error}\n")),
        }
    }

    /// A restart with many keys: the time to the first answer, and the memory in relation to the data.
    fn cold(&self) -> Result<String, Error> {
        let keys = if self.options.quick { COLD_KEYS_QUICK } else { COLD_KEYS };
        let mut table = Table::new(&["server", "first answer s", "RSS MB", "RSS / data"]);
        let data = (keys * VALUE_SIZE) as f64;
        let mut met = String::new();
        let servers = [("ringd", Some(&self.programs.ringd)), ("etcd", self.programs.etcd.as_ref())];
        for (name, program) in servers.into_iter().filter_map(|(name, program)| Some((name, program?))) {
            let dir = self.dir.join(format!("cold-{name}"));
            let server = Server::start(program, &dir)?;
            self.load.fill(&server, keys)?;
            server.stop()?;
            let mut seconds = Vec::new();
            let mut memory = 0.0;
            for _ in 0..self.options.rounds.min(3) {
                let server = Server::start(program, &dir)?;
                seconds.push(server.answered_after.as_secs_f64());
                memory = server.resident_bytes()?;
                server.stop()?;
            }
            let seconds = median(seconds);
            if name == "ringd" {
                let (time, space) =
                    (Goal::AtMost(1.0).verdict(seconds), Goal::AtMost(3.0).verdict(Some(memory / data)));
                met = format!("\nGoals for ringd with a million keys: first answer {time}, RSS / data {space}\n");
            }
            let memory = [format!("{:.0}", memory / 1e6), format!("{:.2}", memory / data)];
            table.row([vec![name.to_owned(), number(seconds, 2)], memory.to_vec()].concat());
            // Frees the page cache before the other server is measured.
            std::fs::remove_dir_all(&dir)?;
        }
        let title = format!("\n## Restart with {keys} keys of {VALUE_SIZE} B\n\n");
        Ok(format!("{title}{}{met}\n\"Data\" is the size of all values.\n", table.markdown()))
    }
}

fn pairs_errors(pairs: &[Pair]) -> Vec<f64> {
    pairs.iter().flat_map(|p| p.ringd.iter().chain(&p.etcd)).map(|s| s.errors).collect()
}

/// The goals for requests per second and for CPU time per request, in relation to etcd.
fn goals(command: &str, connections: u64) -> (Goal, Goal) {
    match (command, connections) {
        ("get", 64) => (Goal::AtLeast(2.0), Goal::AtMost(0.45)),
        ("put", 1) => (Goal::AtLeast(1.1), Goal::None),
        ("put", 64) => (Goal::AtLeast(2.2), Goal::AtMost(0.3)),
        ("put", 256) => (Goal::AtLeast(2.8), Goal::AtMost(0.3)),
        _ => (Goal::None, Goal::None),
    }
}
