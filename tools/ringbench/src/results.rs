//! Results of load tests, and the errors that end a test.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Value, json};

/// The histogram stores latencies up to this value with 3 significant digits.
const MAX_LATENCY_NANOS: u64 = 60_000_000_000;

#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error("cannot resolve {host}: {reason}")]
    UnknownHost { host: String, reason: String },
    #[error("cannot connect to {address}: {source} (is the server running there?)")]
    Connect { address: SocketAddr, source: io::Error },
    #[error("{0}")]
    Tls(String),
    #[error("cannot wait for sockets: {0}")]
    Poll(io::Error),
    #[error("the server at {address} keeps closing connections ({errors})")]
    ConnectionsClosed { address: SocketAddr, errors: String },
    #[error("cannot write the keys that the test reads ({errors})")]
    FillFailed { errors: String },
    #[error("no request succeeded ({errors})")]
    NothingCompleted { errors: String },
    #[error("the server answers writes with status 404, so its v2 API is off (--enable-v2=false): use `ringbench v3`")]
    V2IsOff,
    #[error("the server rejected the name or the password of --user")]
    LoginFailed,
    #[error("the server has {objects} keys below /registry/, but the test needs a new server without data")]
    NotEmpty { objects: u64 },
    #[error("not even a single node has a p99 below the limit")]
    NoNodes,
    #[error("{0}")]
    Unsupported(&'static str),
    #[error("cannot read the CPU time of process {pid}: it doesn't exist")]
    NoSuchProcess { pid: u32 },
}

/// Numbers of requests that failed.
#[derive(Clone, Debug, Default)]
pub struct RequestErrors {
    /// Responses with a status other than 2xx. Failed calls of the v3 API count as status 500.
    pub by_status: BTreeMap<u16, u64>,
    /// Requests whose connection broke or sent an invalid response.
    pub connection: u64,
    pub timeout: u64,
}

impl RequestErrors {
    pub fn total(&self) -> u64 {
        self.by_status.values().sum::<u64>() + self.connection + self.timeout
    }

    pub fn add_status(&mut self, status: u16) {
        *self.by_status.entry(status).or_default() += 1;
    }

    pub fn json(&self) -> Value {
        json!({
            "total": self.total(),
            "by_status": self.by_status,
            "connection": self.connection,
            "timeout": self.timeout,
        })
    }

    /// Returns a text such as `2 x 404, 1 x timeout`, or `none`.
    pub fn summary(&self) -> String {
        let statuses = self.by_status.iter().map(|(status, n)| format!("{n} x {status}"));
        let others = [(self.connection, "connection"), (self.timeout, "timeout")];
        let others = others.iter().filter(|(n, _)| *n > 0).map(|(n, name)| format!("{n} x {name}"));
        let all: Vec<String> = statuses.chain(others).collect();
        if all.is_empty() { "none".into() } else { all.join(", ") }
    }
}

#[derive(Debug)]
pub struct Measurement {
    /// Number of successful requests.
    pub completed: u64,
    pub elapsed: Duration,
    /// Latencies of successful requests in nanoseconds.
    pub latency: Histogram<u64>,
    pub errors: RequestErrors,
    /// CPU time that the server used during the measurement.
    pub server_cpu: Option<Duration>,
}

/// Returns an empty histogram of times in nanoseconds.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, MAX_LATENCY_NANOS, 3).expect("constant bounds are valid")
}

pub fn record(histogram: &mut Histogram<u64>, time: Duration) {
    let nanos = u64::try_from(time.as_nanos()).unwrap_or(MAX_LATENCY_NANOS).clamp(1, MAX_LATENCY_NANOS);
    histogram.record(nanos).expect("the value was clamped to the bounds");
}

impl Measurement {
    pub fn new() -> Self {
        let latency = histogram();
        Self { completed: 0, elapsed: Duration::ZERO, latency, errors: RequestErrors::default(), server_cpu: None }
    }

    /// Counts a response with this HTTP status.
    pub fn count(&mut self, status: u16, latency: Duration) {
        if (200..300).contains(&status) {
            self.completed += 1;
            record(&mut self.latency, latency);
        } else {
            self.errors.add_status(status);
        }
    }
}
