//! Measures a load like that of a production cluster: mutual TLS, several calls on each connection, long values, and regular
//! compactions. Compares ringd and etcd, with one member and with three.

use std::fs;
use std::net::SocketAddr;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::bench::Error;
use ringd_testkit::bench::cluster::{Cluster, MEMBERS, Program, cpu_time, request};
use ringd_testkit::bench::ringbench::figure;
use ringd_testkit::bench::servers::LARGE_QUOTA;
use ringd_testkit::bench::table::{Goal, Table, median, number, ratio, times};
use serde_json::Value;

use crate::Bench;
use crate::load::error_note;

const CONNECTIONS: u64 = 8;
const STREAMS: u64 = 16;
const VALUE_BYTES: u64 = 4 << 10;
const KEYS: u64 = 10_000;
/// The number of keys in a list of 10 MB.
const LISTED_KEYS: u64 = 2500;
/// The time between two compactions. Measurements that are too short for [`COMPACTIONS_MIN`] compact more often.
const COMPACTION_PERIOD: Duration = Duration::from_secs(5);
const COMPACTIONS_MIN: u32 = 3;
/// The time between two measurements of the memory.
const MEMORY_PERIOD: Duration = Duration::from_millis(20);
const CALL_LIMIT: Duration = Duration::from_secs(60);

/// The results of one run of `ringbench`.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    requests: f64,
    per_second: f64,
    /// The processor time of all members per request.
    cpu_us: f64,
    p999_ms: f64,
    errors: f64,
}

/// The results of one new cluster.
#[derive(Clone, Copy, Debug, Default)]
struct Round {
    writes: Sample,
    reads: Sample,
    tls_lists: Sample,
    plain_lists: Sample,
    /// The highest anonymous memory of a member during the writes.
    peak_mib: f64,
    /// The bytes that a member has written to the disk for each byte of a value.
    written_per_byte: f64,
}

/// The name of a row, the number of its decimal places, and its figure.
type Row = (&'static str, usize, fn(&Round) -> f64);

const WRITE_RATE: &str = "writes/s";
const ROWS: [Row; 11] = [
    (WRITE_RATE, 0, |round| round.writes.per_second),
    ("CPU µs per write", 1, |round| round.writes.cpu_us),
    ("p99.9 of writes, ms", 1, |round| round.writes.p999_ms),
    ("peak memory, MiB", 0, |round| round.peak_mib),
    ("bytes written per byte", 2, |round| round.written_per_byte),
    ("reads/s", 0, |round| round.reads.per_second),
    ("CPU µs per read", 1, |round| round.reads.cpu_us),
    ("p99.9 of reads, ms", 1, |round| round.reads.p999_ms),
    ("CPU ms per list of 10 MB", 1, |round| round.tls_lists.cpu_us / 1e3),
    ("… without TLS", 1, |round| round.plain_lists.cpu_us / 1e3),
    ("… with TLS / without", 2, |round| round.tls_lists.cpu_us / round.plain_lists.cpu_us),
];

/// A running cluster.
struct Target<'a> {
    bench: &'a Bench<'a>,
    certificates: &'a CertificateFiles,
    pids: Vec<u32>,
    /// The leader's address without TLS.
    address: SocketAddr,
    tls_url: String,
}

impl Bench<'_> {
    pub fn production(&self) -> Result<String, Error> {
        let (ringd, etcd) = (&self.programs.ringd, self.programs.etcd.as_ref());
        let flags = [&ringd.flags[..], &[LARGE_QUOTA.to_owned()]].concat();
        let mut programs = vec![Program { name: "ringd", path: ringd.path.clone(), flags }];
        programs.extend(etcd.map(|etcd| Program {
            name: "etcd",
            path: etcd.path.clone(),
            flags: vec![LARGE_QUOTA.to_owned()],
        }));

        let certificates = CertificateFiles::new();
        let mut table = Table::new(&["members", "measurement", "ringd", "etcd", "ratio", "goal"]);
        let mut errors = Vec::new();
        for members in [1, MEMBERS] {
            let mut rounds: [Vec<Round>; 2] = Default::default();
            for round in 0..self.options.rounds {
                for side in (round..).take(programs.len()).map(|turn| turn % programs.len()) {
                    rounds[side].push(self.production_round(&programs[side], members, &certificates)?);
                }
            }

            for (name, digits, figure) in ROWS {
                let [ringd, etcd] = [0, 1].map(|side: usize| median(rounds[side].iter().map(figure).collect()));
                let goal = if (name, members) == (WRITE_RATE, MEMBERS) { Goal::AtLeast(6.0) } else { Goal::None };
                let over = ratio(ringd, etcd);
                let figures = [number(ringd, digits), number(etcd, digits), times(over), goal.verdict(over)];
                table.row([&[members.to_string(), name.to_owned()][..], &figures].concat());
            }
            let samples = rounds.iter().flatten().flat_map(|r| [r.writes, r.reads, r.tls_lists, r.plain_lists]);
            errors.extend(samples.map(|sample| sample.errors));
        }

        Ok(format!(
            "\n## Production load\n\nMutual TLS, {CONNECTIONS} connections × {STREAMS} calls to the leader, transactions on {KEYS} \
             keys with values of {VALUE_BYTES} B, a compaction every {:.1} s, and a new cluster in each round. The members and the \
             load share all cores. CPU is the sum of all members. Memory is the anonymous memory of the largest member during the \
             writes. Bytes written are those of an average member, for each byte of a value.\n\n{}{}",
            self.compaction_period().as_secs_f64(),
            table.markdown(),
            error_note(&errors)
        ))
    }

    fn compaction_period(&self) -> Duration {
        COMPACTION_PERIOD.min(Duration::from_secs_f64(self.options.seconds) / (COMPACTIONS_MIN + 1))
    }

    fn production_round(
        &self,
        program: &Program,
        members: usize,
        certificates: &CertificateFiles,
    ) -> Result<Round, Error> {
        let dir = self.dir.join("production");
        let cluster = Cluster::launch_with(program, &dir, members, Some(certificates))?;
        cluster.wait_until_healthy()?;
        let is_leader = |number: &usize| {
            status(cluster.client(*number)).is_ok_and(|status| status["leader"] == status["header"]["member_id"])
        };
        let leader = (0..members).find(is_leader).ok_or("the cluster has no leader")?;
        let target = Target {
            bench: self,
            certificates,
            pids: (0..members).map(|number| cluster.pid(number)).collect::<Result<_, _>>()?,
            address: cluster.client(leader),
            tls_url: cluster.tls_url(leader).ok_or("the cluster doesn't use TLS")?,
        };

        let round = target.measure()?;
        drop(cluster);
        fs::remove_dir_all(&dir)?;
        Ok(round)
    }
}

impl Target<'_> {
    /// Reads come first, so that the background work after the writes doesn't count as their processor time.
    fn measure(&self) -> Result<Round, Error> {
        let keys = format!("--clients {CONNECTIONS} --streams {STREAMS} --key-space {KEYS}");
        let listed = format!("--prefix /listed --key-space {LISTED_KEYS}");
        self.run(&self.tls_url, &format!("get {keys}"), 0.5)?;
        self.run(&self.tls_url, &format!("get {listed}"), 0.5)?;

        let seconds = self.bench.options.seconds;
        let reads = self.run(&self.tls_url, &format!("get --no-fill {keys}"), seconds)?;
        let list = format!("list --no-fill --clients 1 {listed}");
        let tls_lists = self.run(&self.tls_url, &list, seconds.clamp(1.0, 3.0))?;
        let plain_lists = self.run(&format!("http://{}", self.address), &list, seconds.clamp(1.0, 3.0))?;

        let (written_before, period) = (self.written_bytes()?, self.bench.compaction_period());
        let (pids, address) = (&self.pids, self.address);
        let (writes, peak_kib) = thread::scope(|scope| {
            let ((compacting, compactions_end), (sampling, samples_end)) = (mpsc::channel(), mpsc::channel());
            let compactions = scope.spawn(move || compact_regularly(address, period, &compactions_end));
            let peak = scope.spawn(move || peak_kib(pids, &samples_end));
            let writes = self.run(&self.tls_url, &format!("txn --no-fill {keys}"), seconds);
            drop((compacting, sampling));
            compactions.join().expect("the thread doesn't panic")?;
            Ok::<_, Error>((writes?, peak.join().expect("the thread doesn't panic")?))
        })?;
        let written = (self.written_bytes()? - written_before) / self.pids.len() as f64;
        let written_per_byte = written / (writes.requests * VALUE_BYTES as f64);
        Ok(Round { writes, reads, tls_lists, plain_lists, peak_mib: peak_kib / 1024.0, written_per_byte })
    }

    /// Runs `ringbench v3`. There is no warm-up, because the processor time of the members includes all requests.
    fn run(&self, url: &str, arguments: &str, seconds: f64) -> Result<Sample, Error> {
        let cpu = || self.pids.iter().map(|pid| cpu_time(*pid)).sum::<Result<Duration, Error>>();
        let before = cpu()?;
        let report = self.bench.load.ringbench.report(false, |ringbench| {
            ringbench.arg("v3").args(arguments.split(' ')).args(["--target", url, "--warmup", "0s"]);
            ringbench.args(["--duration", &format!("{seconds}s"), "--value-size", &VALUE_BYTES.to_string()]);
            for (flag, file) in [("--cacert", "ca.crt"), ("--cert", "good.crt"), ("--key", "good.key")] {
                ringbench.arg(flag).arg(self.certificates.path(file));
            }
        })?;

        let requests = figure(&report["requests"])?;
        Ok(Sample {
            requests,
            per_second: figure(&report["requests_per_second"])?,
            cpu_us: cpu()?.saturating_sub(before).as_secs_f64() * 1e6 / requests,
            p999_ms: figure(&report["latency_us"]["p99.9"])? / 1e3,
            errors: figure(&report["errors"]["total"])?,
        })
    }

    /// The bytes that all members have written to the disk, or have changed in the page cache.
    fn written_bytes(&self) -> Result<f64, Error> {
        self.pids.iter().map(|pid| process_figure(*pid, "io", "write_bytes:")).sum()
    }
}

/// Calls the v3 API.
fn call(address: SocketAddr, path: &str, message: &str) -> Result<Value, Error> {
    let (status, body) = request(address, "POST", path, message, CALL_LIMIT)?;
    // The body may be a single chunk.
    match body.find('{').zip(body.rfind('}')) {
        Some((start, end)) if status == 200 => Ok(serde_json::from_str(&body[start..=end])?),
        _ => Err(format!("{path}: {status} {body}").into()),
    }
}

fn status(address: SocketAddr) -> Result<Value, Error> {
    call(address, "/v3/maintenance/status", "{}")
}

/// Waits for `time`. Returns false as soon as the sender of `end` is dropped.
fn continues_after(time: Duration, end: &Receiver<()>) -> bool {
    end.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
}

/// Compacts up to the current revision after each `period`.
fn compact_regularly(address: SocketAddr, period: Duration, end: &Receiver<()>) -> Result<(), Error> {
    let (mut due, mut compacted) = (Instant::now() + period, Value::Null);
    while continues_after(due.saturating_duration_since(Instant::now()), end) {
        let revision = status(address)?["header"]["revision"].take();
        if revision != compacted {
            call(address, "/v3/kv/compaction", &format!(r#"{{"revision":{revision}}}"#))?;
        }
        (due, compacted) = (due + period, revision);
    }
    Ok(())
}

/// The highest anonymous memory of any of these processes. The kernel's own peak includes mapped files.
fn peak_kib(pids: &[u32], end: &Receiver<()>) -> Result<f64, Error> {
    let mut peak = 0.0_f64;
    while continues_after(MEMORY_PERIOD, end) {
        for pid in pids {
            peak = peak.max(process_figure(*pid, "status", "RssAnon:")?);
        }
    }
    Ok(peak)
}

/// The number after `label` in a file of `/proc/PID`.
fn process_figure(pid: u32, file: &str, label: &str) -> Result<f64, Error> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let number = text.lines().find_map(|line| line.strip_prefix(label)?.split_ascii_whitespace().next());
    Ok(number.ok_or_else(|| format!("/proc/{pid}/{file} has no {label}"))?.parse()?)
}
