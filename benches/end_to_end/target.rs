//! Servers with the keys of [the production load](crate::production), and what a load costs them.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use ringd_storage::payload::protobuf::push_bytes;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::bench::Error;
use ringd_testkit::bench::cluster::{Cluster, cpu_time, process_figure, request, wait_until_idle};
use ringd_testkit::bench::ringbench::{Ringbench, figure};
use ringd_testkit::metric;

use crate::floor::call_response;
use crate::machine::Device;
use crate::maintenance::{CALL_LIMIT, Compactions, save_all, status, with_compactions};
use crate::turns::Turn;

pub const CONNECTIONS: u64 = 8;
pub const STREAMS: u64 = 16;
pub const VALUE_BYTES: u64 = 4 << 10;
pub const KEYS: u64 = 10_000;
/// `ringbench` writes the keys before it measures reads, and fails if a stall lasts for all of this time.
const FILL_READ_SECONDS: f64 = 0.5;
/// After the writes, snapshots that wait for a timer get this share of their time.
const AFTERMATH_SHARE: f64 = 0.2;

/// The results of one run of `ringbench`.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub requests: f64,
    pub per_second: f64,
    /// The processor time of all members per request.
    pub cpu_us: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub p999_ms: f64,
    pub errors: f64,
}

/// Running servers.
pub struct Target<'a> {
    pub ringbench: &'a Ringbench,
    pub certificates: &'a CertificateFiles,
    pub pids: Vec<u32>,
    /// The addresses without TLS. The leader is the first.
    pub addresses: Vec<SocketAddr>,
    pub tls_url: String,
}

/// The arguments of `ringbench` for the calls and the keys.
pub fn keys() -> String {
    format!("--clients {CONNECTIONS} --streams {STREAMS} --key-space {KEYS}")
}

impl<'a> Target<'a> {
    pub fn of_cluster(
        ringbench: &'a Ringbench,
        cluster: &Cluster,
        members: usize,
        certificates: &'a CertificateFiles,
    ) -> Result<Self, Error> {
        cluster.wait_until_healthy()?;
        let is_leader = |number: &usize| {
            status(cluster.client(*number)).is_ok_and(|status| status["leader"] == status["header"]["member_id"])
        };
        let leader = (0..members).find(is_leader).ok_or("the cluster has no leader")?;

        Ok(Target {
            ringbench,
            certificates,
            pids: (0..members).map(|number| cluster.pid(number)).collect::<Result<_, _>>()?,
            addresses: (leader..).take(members).map(|number| cluster.client(number % members)).collect(),
            tls_url: cluster.tls_url(leader).ok_or("the cluster doesn't use TLS")?,
        })
    }

    /// The frames of the responses to a read and to a write.
    pub fn responses(&self) -> Result<[Vec<u8>; 2], Error> {
        let field = |number, content: &[u8]| {
            let mut message = Vec::new();
            push_bytes(&mut message, number, content);
            message
        };
        let key = field(1, b"/ringbench/k00000000");
        let put = [key.clone(), field(2, &[b'v'; VALUE_BYTES as usize])].concat();

        let write = call_response(self.addresses[0], "/etcdserverpb.KV/Txn", &field(2, &field(2, &put)))?;
        Ok([call_response(self.addresses[0], "/etcdserverpb.KV/Range", &key)?, write])
    }

    /// Writes each set of keys, and waits until a snapshot has them.
    pub fn fill(&self, key_sets: &[String]) -> Result<(), Error> {
        for keys in key_sets {
            self.run(&self.tls_url, &format!("get {keys}"), FILL_READ_SECONDS)?;
        }
        self.addresses.iter().try_for_each(|address| save_all(*address))?;
        wait_until_idle(&self.pids)
    }

    /// Runs the transactions, with further `flags` of `ringbench`.
    pub fn update(&self, flags: &str, seconds: f64) -> Result<Sample, Error> {
        self.run(&self.tls_url, &format!("txn --no-fill {} {flags}", keys()), seconds)
    }

    /// Measures [`Target::update`] with a compaction after each `period`. The members have their data in `dir`.
    ///
    /// Processor time and bytes count until the members are idle, because the load has caused their snapshots and merges.
    pub fn measure_writes(&self, dir: &Path, flags: &str, seconds: f64, period: Duration) -> Result<Turn, Error> {
        let device = Device::of(dir)?;
        let at_device = || {
            // The device hasn't seen the pages that are still dirty.
            rustix::fs::syncfs(File::open(dir)?)?;
            let Some(device) = &device else { return Ok([f64::NAN; 2]) };
            Ok::<_, Error>([device.written_bytes()? as f64, device.flushes()? as f64])
        };

        let ([bytes_at_rest, _], rest_start) = (at_device()?, Instant::now());
        wait_until_idle(&self.pids)?;
        let [bytes_before, flushes_before] = at_device()?;
        let foreign_rate = (bytes_before - bytes_at_rest) / rest_start.elapsed().as_secs_f64();

        let (cpu_before, batches_before) = (self.cpu_time()?, self.batches()?);
        let (compactions, write) = (Compactions { period, writes: 1 }, || self.update(flags, seconds));
        let (writes, peak_mib) = with_compactions(self.addresses[0], &self.pids, compactions, write)?;
        std::thread::sleep(Duration::from_secs_f64(seconds * AFTERMATH_SHARE));
        wait_until_idle(&self.pids)?;

        let (cpu, [bytes, flushes]) = (self.cpu_time()? - cpu_before, at_device()?);
        let value_bytes = writes.requests * (VALUE_BYTES as usize * self.pids.len()) as f64;
        let figures = vec![
            ("writes/s", 0, writes.per_second),
            ("CPU µs per write", 1, cpu.as_secs_f64() * 1e6 / writes.requests),
            ("p50 of writes, ms", 2, writes.p50_ms),
            ("p99 of writes, ms", 1, writes.p99_ms),
            ("p99.9 of writes, ms", 1, writes.p999_ms),
            ("peak memory, MiB", 0, peak_mib),
            ("bytes written per byte", 2, (bytes - bytes_before) / value_bytes),
            ("flushes per batch", 2, (flushes - flushes_before) / (self.batches()? - batches_before)),
            ("MB/s written before the load", 1, foreign_rate / 1e6),
        ];
        Ok(Turn { figures, errors: writes.errors })
    }

    /// The resident memory of the first member after its background work.
    pub fn resident_mib_at_rest(&self) -> Result<f64, Error> {
        wait_until_idle(&self.pids)?;
        Ok(process_figure(self.pids[0], "status", "VmRSS:")? / 1024.0)
    }

    fn cpu_time(&self) -> Result<Duration, Error> {
        self.pids.iter().map(|pid| cpu_time(*pid)).sum()
    }

    /// The number of syncs of all logs.
    fn batches(&self) -> Result<f64, Error> {
        let of_member = |address: &SocketAddr| {
            let (_, text) = request(*address, "GET", "/metrics", "", CALL_LIMIT)?;
            Ok(metric(&text, "etcd_disk_wal_fsync_duration_seconds_count"))
        };
        self.addresses.iter().map(of_member).sum()
    }

    /// Runs `ringbench v3`. There is no warm-up, because the processor time of the members includes all requests.
    pub fn run(&self, url: &str, arguments: &str, seconds: f64) -> Result<Sample, Error> {
        let before = self.cpu_time()?;
        let report = self.ringbench.report(false, |ringbench| {
            ringbench.arg("v3").args(arguments.split_whitespace()).args(["--target", url, "--warmup", "0s"]);
            ringbench.args(["--duration", &format!("{seconds:.3}s"), "--value-size", &VALUE_BYTES.to_string()]);
            for (flag, file) in [("--cacert", "ca.crt"), ("--cert", "good.crt"), ("--key", "good.key")] {
                ringbench.arg(flag).arg(self.certificates.path(file));
            }
        })?;

        let requests = figure(&report["requests"])?;
        let milliseconds = |percentile: &str| figure(&report["latency_us"][percentile]).map(|micros| micros / 1e3);
        Ok(Sample {
            requests,
            per_second: figure(&report["requests_per_second"])?,
            cpu_us: self.cpu_time()?.saturating_sub(before).as_secs_f64() * 1e6 / requests,
            p50_ms: milliseconds("p50")?,
            p99_ms: milliseconds("p99")?,
            p999_ms: milliseconds("p99.9")?,
            errors: figure(&report["errors"]["total"])?,
        })
    }
}
