//! The loads of this benchmark.

use std::path::Path;

use ringd_testkit::bench::Error;
use ringd_testkit::bench::ringbench::Ringbench;
use ringd_testkit::bench::servers::Server;
use serde_json::Value;

use crate::VALUE_SIZE;

/// The duration of the warm-up, as a share of the measured time.
const WARMUP_SHARE: f64 = 0.2;
/// The number of connections that write the keys before reads are measured.
const FILL_CLIENTS: u64 = 256;

pub struct Load {
    pub ringbench: Ringbench,
    pub seconds: f64,
}

/// A measurement of the v3 API.
#[derive(Clone, Copy, Debug)]
pub struct V3Work {
    /// The name that `ringbench v3` uses.
    pub name: &'static str,
    pub clients: u64,
    pub streams: u64,
    pub writers: u64,
    pub keys: u64,
    pub value_size: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    pub requests: f64,
    pub requests_per_second: f64,
    pub cpu_us: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub errors: f64,
    pub flushes_per_request: f64,
}

/// The results of `ringbench wal`.
pub struct SyncFigures {
    pub sync_us: f64,
    /// The sync, and the encoding of the frame.
    pub with_append_us: f64,
    /// The fastest possible sync of the disk.
    pub floor_us: f64,
    pub ratio: f64,
}

pub fn error_note(errors: &[f64]) -> String {
    let total: f64 = errors.iter().sum();
    if total == 0.0 { String::new() } else { format!("\n**{total} requests failed.**\n") }
}

impl Load {
    /// Measures `put` or `get`. The keys must exist.
    pub fn run(&self, server: &Server, command: &str, clients: u64, keys: u64) -> Result<Sample, Error> {
        self.measure(server, &[command, "--no-fill"], clients, keys, self.seconds, self.seconds * WARMUP_SHARE)
    }

    /// Like [`Load::run`], but `ringbench` never sleeps. Otherwise, slow servers would spend CPU time on waking
    /// `ringbench`, while the frequent responses of a fast server keep `ringbench` awake.
    pub fn run_awake(&self, server: &Server, command: &str, clients: u64, keys: u64) -> Result<Sample, Error> {
        let command = [command, "--no-fill", "--spin"];
        self.measure(server, &command, clients, keys, self.seconds, self.seconds * WARMUP_SHARE)
    }

    /// Measures `get` like [`Load::run_awake`], as `user`, which has the form `NAME:PASSWORD`.
    pub fn run_as(&self, server: &Server, user: &str, clients: u64, keys: u64) -> Result<Sample, Error> {
        let command = ["get", "--no-fill", "--spin", "--user", user];
        self.measure(server, &command, clients, keys, self.seconds, self.seconds * WARMUP_SHARE)
    }

    /// Measures the v3 API. With `fill`, writes the keys first, and measures only briefly.
    pub fn run_v3(&self, server: &Server, work: &V3Work, fill: bool) -> Result<Sample, Error> {
        self.run_v3_as(server, None, work, fill)
    }

    /// Like [`Load::run_v3`], but `ringbench` never sleeps. The keys must exist.
    pub fn run_v3_awake(&self, server: &Server, work: &V3Work) -> Result<Sample, Error> {
        self.run_v3_with(server, &["--spin", "--no-fill"], work, self.seconds, WARMUP_SHARE)
    }

    /// Measures the v3 API so that the report counts every request. The keys must exist.
    pub fn run_v3_without_warmup(&self, server: &Server, work: &V3Work, seconds: f64) -> Result<Sample, Error> {
        self.run_v3_with(server, &["--no-fill"], work, seconds, 0.0)
    }

    /// Like [`Load::run_v3`], as the user `NAME:PASSWORD`, who sends a token with each request.
    pub fn run_v3_as(&self, server: &Server, user: Option<&str>, work: &V3Work, fill: bool) -> Result<Sample, Error> {
        let mut flags: Vec<&str> = user.into_iter().flat_map(|user| ["--user", user]).collect();
        flags.extend((!fill).then_some("--no-fill"));
        self.run_v3_with(server, &flags, work, if fill { 0.1 } else { self.seconds }, WARMUP_SHARE)
    }

    fn run_v3_with(
        &self,
        server: &Server,
        flags: &[&str],
        work: &V3Work,
        seconds: f64,
        warmup_share: f64,
    ) -> Result<Sample, Error> {
        let (streams, writers) = (work.streams.to_string(), work.writers.to_string());
        let command = [&["v3", work.name, "--streams", &streams, "--writers", &writers], flags].concat();
        self.measure_values(
            server,
            &command,
            (work.clients, work.keys, work.value_size),
            seconds,
            seconds * warmup_share,
        )
    }

    /// Measures without a warm-up, so that the report counts every request.
    pub fn run_without_warmup(&self, server: &Server, command: &str, clients: u64, keys: u64) -> Result<Sample, Error> {
        self.measure(server, &[command, "--no-fill"], clients, keys, self.seconds, 0.0)
    }

    /// Writes each key once.
    pub fn fill(&self, server: &Server, keys: u64) -> Result<(), Error> {
        self.measure(server, &["get"], FILL_CLIENTS, keys, 0.1, 0.0).map(drop)
    }

    fn measure(
        &self,
        server: &Server,
        command: &[&str],
        clients: u64,
        keys: u64,
        seconds: f64,
        warmup: f64,
    ) -> Result<Sample, Error> {
        self.measure_values(server, command, (clients, keys, VALUE_SIZE), seconds, warmup)
    }

    fn measure_values(
        &self,
        server: &Server,
        command: &[&str],
        (clients, keys, value_size): (u64, u64, u64),
        seconds: f64,
        warmup: f64,
    ) -> Result<Sample, Error> {
        let report = self.ringbench.report(server.pinned, |ringbench| {
            ringbench.args(command).arg("--target").arg(format!("http://{}", server.address));
            for (flag, value) in [("--clients", clients), ("--key-space", keys), ("--value-size", value_size)] {
                ringbench.arg(flag).arg(value.to_string());
            }
            ringbench.arg("--duration").arg(format!("{seconds}s")).arg("--warmup").arg(format!("{warmup}s"));
            ringbench.arg("--server-pid").arg(server.pid().to_string());
        })?;
        let number = |value: &Value| value.as_f64().unwrap_or(f64::NAN);
        Ok(Sample {
            requests: number(&report["requests"]),
            requests_per_second: number(&report["requests_per_second"]),
            cpu_us: number(&report["server_cpu_us_per_request"]),
            p50_us: number(&report["latency_us"]["p50"]),
            p99_us: number(&report["latency_us"]["p99"]),
            errors: number(&report["errors"]["total"]),
            flushes_per_request: 0.0,
        })
    }

    /// The median duration of a sync of 128 bytes, compared with the fastest possible sync in the same rounds.
    pub fn sync_over_floor(&self, dir: &Path, quick: bool) -> Result<SyncFigures, Error> {
        let report = self.ringbench.report(false, |ringbench| {
            ringbench.arg("wal").arg(dir);
            if quick {
                ringbench.arg("--quick");
            }
        })?;
        let summary = &report["summary"];
        let figure = |name: &str| summary[name].as_f64().ok_or(format!("the output of `ringbench wal` lacks {name}"));
        Ok(SyncFigures {
            sync_us: figure("sync_p50_us")?,
            with_append_us: figure("append_and_sync_p50_us")?,
            floor_us: figure("floor_p50_us")?,
            ratio: figure("ratio")?,
        })
    }
}
