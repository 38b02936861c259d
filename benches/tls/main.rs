//! Measures requests over TLS, new connections with client certificates, and the effect of new connections on other
//! clients. Compares ringd and etcd.
//!
//! Both servers use the same P-256 certificates, and get the same load in each round. Every new connection does a full
//! handshake.
//!
//! `cargo bench --bench tls` prints Markdown for `RESULTS.md`. `-- --help` lists the options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};

use clap::Parser;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::bench::servers::{Program, Programs, Server, pin};
use ringd_testkit::bench::table::{Goal, Table, median, number, ratio, times};
use ringd_testkit::bench::{self, Error};
use ringd_testkit::{build_program, free_port};
use serde_json::Value;

const KEYS: u64 = 10_000;
/// The number of connections that send requests.
const CLIENTS: u64 = 64;
/// The number of connections that are opened at the same time.
const NEW_CLIENTS: u64 = 16;
/// New connections per second, in addition to the steady load.
const NEW_PER_SECOND: u64 = 200;
/// The steady load in requests per second: far less than one core of ringd can handle.
const STEADY_PER_SECOND: u64 = 10_000;
/// The names of [`Bench::request_and_connection_costs`] and [`Bench::beside_new_connections`] for `--only`.
const PARTS: [&str; 2] = ["costs", "beside"];
/// The duration of the warm-up, as a share of the measured time.
const WARMUP_SHARE: f64 = 0.2;

#[derive(Clone, Debug, Parser)]
#[command(name = "tls")]
struct Options {
    /// Measure one short round, to see whether everything works
    #[arg(long)]
    quick: bool,
    /// Number of rounds. The medians are reported
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds per measurement
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Measure only these parts, separated by commas: the costs of requests and connections, or requests beside new
    /// connections
    #[arg(long, value_delimiter = ',', value_parser = PARTS)]
    only: Vec<String>,
    /// Path of ringbench [default: it is built]
    #[arg(long)]
    ringbench: Option<PathBuf>,
    /// Set by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let mut options = Options::parse();
    if options.quick {
        (options.rounds, options.seconds) = (1, 0.5);
    }
    bench::run("tls", options.bench, None, || measure(&options))
}

/// A server with a TLS listener and a plain one.
struct TlsServer {
    server: Server,
    tls_port: u16,
}

/// The results of one measurement. Times are in microseconds, unless the name says otherwise.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    per_second: f64,
    cpu_us: f64,
    p50: f64,
    p99: f64,
    /// The longest time for which a task has blocked ringd's event loop.
    stall_ms: f64,
}

struct Bench<'a> {
    options: &'a Options,
    programs: Programs,
    ringbench: PathBuf,
    files: CertificateFiles,
    dir: PathBuf,
}

fn measure(options: &Options) -> Result<String, Error> {
    let programs = Programs::find(None)?;
    let ringbench = match &options.ringbench {
        Some(given) => given.clone(),
        None => build_program("ringbench"),
    };
    let dir = tempfile::Builder::new().prefix("tls-").tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let bench = Bench { options, programs, ringbench, files: CertificateFiles::new(), dir: dir.path().to_owned() };
    let mut text = format!(
        "# TLS\n\n`cargo bench --bench tls`: TLS 1.3 with full handshakes, P-256 certificates for servers and clients, medians \
         of {} interleaved rounds of {} s.\n",
        options.rounds, options.seconds
    );
    if bench.programs.etcd.is_none() {
        text.push_str("\netcd is not in PATH: only ringd is measured.\n");
    }
    let wants = |part: &str| options.only.is_empty() || options.only.iter().any(|wanted| wanted == part);
    if wants(PARTS[0]) {
        text.push_str(&bench.request_and_connection_costs()?);
    }
    if wants(PARTS[1]) {
        text.push_str(&bench.beside_new_connections()?);
    }
    Ok(text)
}

impl Bench<'_> {
    fn start(&self, program: &Program, name: &str) -> Result<TlsServer, Error> {
        let (plain, tls_port) = (free_port(), free_port());
        let mut program = program.clone();
        // If a flag is repeated, both programs use the last one.
        let flags = [
            format!("--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{tls_port}"),
            format!("--cert-file={}", self.files.text("good.crt")),
            format!("--key-file={}", self.files.text("good.key")),
            format!("--trusted-ca-file={}", self.files.text("ca.crt")),
            "--client-cert-auth".to_owned(),
        ];
        program.flags.extend(flags);
        let server = Server::start_at(&program, &self.dir.join(name), plain)?;
        let tls_server = TlsServer { server, tls_port };
        let target = format!("http://127.0.0.1:{plain}");
        let mut fill = self.start_ringbench(&tls_server, &["get", "--target", &target, "--duration", "50ms"])?;
        fill.wait()?;
        Ok(tls_server)
    }

    fn start_ringbench(&self, at: &TlsServer, arguments: &[&str]) -> Result<Child, Error> {
        let mut command = Command::new(&self.ringbench);
        command.args(arguments).args(["--key-space", &KEYS.to_string(), "--json"]);
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        if at.server.pinned {
            pin(child.id(), &self.programs.other_cores())?;
        }
        Ok(child)
    }

    fn load(&self, at: &TlsServer, clients: u64, more: &[&str]) -> Result<Child, Error> {
        let seconds = self.options.seconds;
        let texts = [
            format!("https://127.0.0.1:{}", at.tls_port),
            clients.to_string(),
            format!("{seconds}s"),
            format!("{}s", seconds * WARMUP_SHARE),
            at.server.pid().to_string(),
            self.files.text("ca.crt"),
            self.files.text("good.crt"),
            self.files.text("good.key"),
        ];
        let flags = ["--target", "--clients", "--duration", "--warmup", "--server-pid", "--cacert", "--cert", "--key"];
        let mut arguments = vec!["get", "--no-fill"];
        flags.iter().zip(&texts).for_each(|(flag, text)| arguments.extend([*flag, text]));
        arguments.extend(more);
        self.start_ringbench(at, &arguments)
    }

    fn request_and_connection_costs(&self) -> Result<String, Error> {
        let cells: [(u64, &[&str]); 2] = [(CLIENTS, &[]), (NEW_CLIENTS, &["--new-connections"])];
        let mut samples: [[Vec<Sample>; 2]; 2] = Default::default();
        let ringd = self.start(&self.programs.ringd, "costs-ringd")?;
        let etcd = self.programs.etcd.as_ref().map(|etcd| self.start(etcd, "costs-etcd")).transpose()?;
        for round in 0..self.options.rounds {
            for (cell, (clients, more)) in cells.iter().enumerate() {
                let mut order = [Some((0, &ringd)), etcd.as_ref().map(|etcd| (1, etcd))];
                if !round.is_multiple_of(2) {
                    order.reverse();
                }
                for (side, at) in order.into_iter().flatten() {
                    samples[cell][side].push(read_report(self.load(at, *clients, more)?)?);
                }
            }
        }
        let mut table = Table::new(&["measurement", "ringd", "etcd", "ratio", "goal"]);
        let both = |cell: usize, figure: fn(&Sample) -> f64| {
            [0, 1].map(|side: usize| median(samples[cell][side].iter().map(figure).collect()))
        };
        let mut row = |what: &str, [ringd, etcd]: [Option<f64>; 2], over: Option<f64>, goal: Goal| {
            table.row(vec![what.to_owned(), number(ringd, 1), number(etcd, 1), times(over), goal.verdict(over)]);
        };
        let rate = both(0, |sample| sample.per_second);
        row("HTTPS GET/s, keep-alive, 64 connections", rate, ratio(rate[0], rate[1]), Goal::AtLeast(2.0));
        let cpu = both(0, |sample| sample.cpu_us);
        row("… server CPU µs per request", cpu, ratio(cpu[0], cpu[1]), Goal::None);
        let p99 = both(0, |sample| sample.p99);
        row("… p99 µs", p99, ratio(p99[0], p99[1]), Goal::None);
        let rate = both(1, |sample| sample.per_second);
        row("new mTLS connections/s, 16 at a time, one GET each", rate, ratio(rate[0], rate[1]), Goal::None);
        let cpu = both(1, |sample| sample.cpu_us);
        let per_cpu_second = cpu.map(|us| us.map(|us| 1e6 / us));
        let over = ratio(per_cpu_second[0], per_cpu_second[1]);
        row("… per CPU second of the server", per_cpu_second, over, Goal::AtLeast(1.5));
        Ok(format!("\n{}", table.markdown()))
    }

    fn beside_new_connections(&self) -> Result<String, Error> {
        let programs = [("ringd", Some(&self.programs.ringd)), ("etcd", self.programs.etcd.as_ref())];
        let mut table = Table::new(&["server", "other load", "GET/s", "p50 / p99 µs", "longest stall ms"]);
        for (name, program) in programs.into_iter().filter_map(|(name, program)| Some((name, program?))) {
            let mut samples: [Vec<Sample>; 2] = Default::default();
            for round in 0..self.options.rounds {
                for (with, samples) in samples.iter_mut().enumerate() {
                    // A new server, so that its longest stall is from this measurement.
                    let at = self.start(program, &format!("beside-{name}-{round}-{with}"))?;
                    let steady = STEADY_PER_SECOND.to_string();
                    let load = self.load(&at, CLIENTS, &["--rate", &steady])?;
                    let new = NEW_PER_SECOND.to_string();
                    let new_connections = match with {
                        0 => None,
                        _ => Some(self.load(&at, NEW_CLIENTS, &["--new-connections", "--rate", &new])?),
                    };
                    let sample = read_report(load)?;
                    if let Some(new_connections) = new_connections {
                        let made = read_report(new_connections)?.per_second;
                        if made < 0.9 * NEW_PER_SECOND as f64 {
                            return Err(format!("only {made} connections per second were made").into());
                        }
                    }
                    samples.push(Sample { stall_ms: at.server.longest_stall_ms()?, ..sample });
                }
            }
            for (with, samples) in samples.iter().enumerate() {
                let of = |figure: fn(&Sample) -> f64| median(samples.iter().map(figure).collect());
                let beside = if with == 0 { "none" } else { "200 new mTLS connections/s" };
                table.row(vec![
                    name.to_owned(),
                    beside.to_owned(),
                    number(of(|sample| sample.per_second), 0),
                    format!("{} / {}", number(of(|sample| sample.p50), 0), number(of(|sample| sample.p99), 0)),
                    number(of(|sample| sample.stall_ms).filter(|ms| !ms.is_nan()), 2),
                ]);
            }
        }
        Ok(format!(
            "\nA constant load of {STEADY_PER_SECOND} GET/s with TLS. The longest stall is the value of \
             `ringd_loop_stall_longest_seconds`.\n\n{}",
            table.markdown()
        ))
    }
}

/// Waits for `ringbench`, and reads its report.
fn read_report(child: Child) -> Result<Sample, Error> {
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(format!("ringbench: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    let report: Value = serde_json::from_slice(&output.stdout)?;
    let number = |value: &Value| value.as_f64().unwrap_or(f64::NAN);
    if report["errors"]["total"].as_u64() != Some(0) {
        return Err(format!("requests failed: {}", report["errors"]).into());
    }
    Ok(Sample {
        per_second: number(&report["requests_per_second"]),
        cpu_us: number(&report["server_cpu_us_per_request"]),
        p50: number(&report["latency_us"]["p50"]),
        p99: number(&report["latency_us"]["p99"]),
        stall_ms: f64::NAN,
    })
}
