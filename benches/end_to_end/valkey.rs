//! Compares one member with Valkey, which also syncs its log before it answers a write. Valkey has one thread, no versions, no
//! consensus and a simpler protocol, so it shows what ringd could reach at best.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringd_testkit::bench::Error;
use ringd_testkit::bench::cluster::{cpu_time, wait_until_idle};
use ringd_testkit::bench::servers::{Program, Server};
use ringd_testkit::{find_in_path, free_port, wait_until};

use crate::Bench;
use crate::load::{Sample, V3Work};
use crate::maintenance::{Compactions, with_compactions};
use crate::turns::{Comparison, Turn};
use crate::v3::work;

const SERVER: &str = "valkey-server";
const BENCHMARK: &str = "valkey-benchmark";
const REMEDY: &str =
    "`micromamba create --prefix DIR --channel conda-forge 'valkey-server>=9.1'` installs them in DIR/bin";
/// Valkey rewrites its log by its default rule. It doesn't compress, because all values are equal.
const FLAGS: [&str; 8] = ["--save", "", "--appendonly", "yes", "--appendfsync", "always", "--rdbcompression", "no"];
const COMPACTIONS: Compactions = Compactions { period: Duration::from_secs(1), writes: 1 };

const ROWS: [V3Work; 7] = [
    work("get", 64, 1),
    work("get", 8, 100),
    V3Work { value_size: 4 << 10, ..work("get", 8, 16) },
    work("put", 1, 1),
    work("put", 64, 1),
    work("put", 8, 100),
    V3Work { value_size: 4 << 10, ..work("put", 8, 16) },
];

impl Bench<'_> {
    pub fn valkey(&self) -> Result<String, Error> {
        let title = "\n## Beside Valkey\n\n";
        if [SERVER, BENCHMARK].into_iter().any(|name| find_in_path(name).is_none()) {
            return Ok(format!("{title}skipped: {SERVER} and {BENCHMARK} must be in PATH. {REMEDY}\n"));
        }

        let builds: Vec<&Program> = [&self.programs.ringd].into_iter().chain(&self.programs.earlier).collect();
        let names = [&["ringd", "earlier"][..builds.len()], &["Valkey"]].concat();
        // valkey-benchmark only takes whole seconds.
        let seconds = self.options.seconds.ceil();

        let mut comparison = Comparison::new("connections × calls, size", &names, self.options.rounds);
        for work in &ROWS {
            let subject = format!("{} {} × {}, {} B", work.name, work.clients, work.streams, work.value_size);
            comparison.add(&subject, |server| {
                let dir = tempfile::tempdir_in(&self.dir)?;
                let sample = match builds.get(server) {
                    Some(program) => self.measure_ringd(program, dir.path(), work, seconds)?,
                    None => Valkey::start(dir.path())?.measure(work, seconds)?,
                };
                let figures = vec![
                    ("requests/s", 0, sample.requests_per_second),
                    ("CPU µs", 1, sample.cpu_us),
                    ("p99, ms", 2, sample.p99_us / 1e3),
                ];
                Ok(Turn { figures, errors: sample.errors })
            })?;
        }

        Ok(format!(
            "{title}A new server with 10,000 keys for each turn of {seconds} s, without TLS. The servers and the loads share all \
             cores. Valkey has `appendfsync always`, and ringd its defaults and a compaction every second. CPU time includes \
             the background work after the writes. A pipeline of Valkey waits for all of its responses, while each call of \
             ringbench continues alone.\n\n{}",
            comparison.markdown()
        ))
    }

    fn measure_ringd(&self, program: &Program, dir: &Path, work: &V3Work, seconds: f64) -> Result<Sample, Error> {
        let server = Server::start(&program.on_all_cores(), &dir.join("data"))?;
        self.load.run_v3(&server, &V3Work { name: "get", clients: 8, streams: 16, ..*work }, true)?;

        let (pids, load) = ([server.pid()], || self.load.run_v3_without_warmup(&server, work, seconds));
        with_cpu_time(server.pid(), || {
            if work.name == "get" {
                return load();
            }
            let (sample, _) = with_compactions(server.address, &pids, COMPACTIONS, load)?;
            wait_until_idle(&pids).map(|()| sample)
        })
    }
}

/// Adds the processor time of the server to the result of a load.
fn with_cpu_time(pid: u32, load: impl FnOnce() -> Result<Sample, Error>) -> Result<Sample, Error> {
    let before = cpu_time(pid)?;
    let sample = load()?;
    Ok(Sample { cpu_us: (cpu_time(pid)? - before).as_secs_f64() * 1e6 / sample.requests, ..sample })
}

struct Valkey {
    process: ringd_testkit::Server,
    port: u16,
}

impl Valkey {
    fn start(dir: &Path) -> Result<Self, Error> {
        let (mut command, port) = (Command::new(SERVER), free_port());
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--dir"]).arg(dir).args(FLAGS);
        let valkey = Self { process: ringd_testkit::Server::spawn_with_log(&mut command, &dir.join("log"))?, port };
        valkey.wait_until_at_rest();
        Ok(valkey)
    }

    /// Waits until the server answers, and has no child process that rewrites its log.
    fn wait_until_at_rest(&self) {
        let status = || {
            let (mut stream, mut text) = (TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?, String::new());
            stream.write_all(b"INFO persistence\r\nQUIT\r\n")?;
            stream.read_to_string(&mut text).map(|_| text)
        };
        wait_until("Valkey to be at rest", || status().is_ok_and(|text| text.contains("aof_rewrite_in_progress:0")));
    }

    fn measure(&self, work: &V3Work, seconds: f64) -> Result<Sample, Error> {
        self.run(work, &format!("-t set -c 1 -P 100 --sequential -n {}", work.keys))?;
        let command = if work.name == "put" { "set" } else { work.name };
        let arguments = format!("-t {command} -c {} -P {} --duration {seconds}", work.clients, work.streams);

        with_cpu_time(self.process.pid(), || {
            let report = self.run(work, &arguments)?;
            let (rate, p99_ms) = (column(&report, "rps")?, column(&report, "p99_latency_ms")?);
            Ok(Sample {
                requests: rate * seconds,
                requests_per_second: rate,
                p99_us: p99_ms * 1e3,
                ..Sample::default()
            })
        })
    }

    /// Returns the report of valkey-benchmark, which fails at the first error of the server.
    fn run(&self, work: &V3Work, arguments: &str) -> Result<String, Error> {
        let all = format!("-h 127.0.0.1 -p {} -r {} -d {} --csv {arguments}", self.port, work.keys, work.value_size);
        let output = Command::new(BENCHMARK).args(all.split(' ')).output()?;
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            return Err(format!("{BENCHMARK} {all}: {}. If the programs are too old, {REMEDY}", message.trim()).into());
        }
        self.wait_until_at_rest();
        Ok(String::from_utf8(output.stdout)?)
    }
}

/// A number in a report with a line of names and a line of values.
fn column(report: &str, name: &str) -> Result<f64, Error> {
    let mut lines = report.lines().map(|line| line.split(',').map(|cell| cell.trim_matches('"')));
    let cell = lines.next().zip(lines.next()).and_then(|(names, values)| names.zip(values).find(|cell| cell.0 == name));
    Ok(cell.ok_or_else(|| format!("the report of {BENCHMARK} lacks {name}: {report}"))?.1.parse()?)
}
