//! Prints the results of a load test as text or JSON.

use std::fmt::Write;

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use crate::cli::LoadOptions;
use crate::results::Measurement;

const QUANTILES: [(&str, f64); 4] = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999)];

pub struct LoadReport<'a> {
    /// Name of the operation.
    pub name: &'static str,
    /// Number of streams on each connection, or `None` for the v2 API.
    pub streams: Option<usize>,
    pub options: &'a LoadOptions,
    pub measurement: &'a Measurement,
}

fn micros(nanos: u64) -> f64 {
    nanos as f64 / 1000.0
}

/// Returns an object with the mean, the quantiles and the maximum in microseconds.
pub fn latency_json(latency: &Histogram<u64>) -> Value {
    let mut latencies = json!({"mean": latency.mean() / 1000.0});
    for (name, quantile) in QUANTILES {
        latencies[name] = json!(micros(latency.value_at_quantile(quantile)));
    }
    latencies["max"] = json!(micros(latency.max()));
    latencies
}

/// The first line of a table of [`times_row`].
pub fn times_header() -> String {
    format!("{:15}{:>9}{:>9}{:>9}{:>9}{:>10}", "ms", "p50", "p99", "p99.9", "max", "number")
}

/// Formats the quantiles and the maximum in milliseconds, and the number of times.
pub fn times_row(name: &str, times: &Histogram<u64>) -> String {
    let millis = |nanos: u64| nanos as f64 / 1e6;
    let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|quantile| millis(times.value_at_quantile(quantile)));
    let (max, number) = (millis(times.max()), times.len());
    format!("{name:15}{p50:9.1}{p99:9.1}{p999:9.1}{max:9.1}{number:10}")
}

impl LoadReport<'_> {
    fn requests_per_second(&self) -> f64 {
        self.measurement.completed as f64 / self.measurement.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    fn cpu_micros_per_request(&self) -> Option<f64> {
        let completed = self.measurement.completed.max(1) as f64;
        self.measurement.server_cpu.map(|cpu| cpu.as_secs_f64() * 1e6 / completed)
    }

    /// Returns one object. `server_cpu_us_per_request` is null without `--server-pid`.
    pub fn json(&self) -> Value {
        let Measurement { completed, elapsed, latency, errors, .. } = self.measurement;
        json!({
            "command": self.name,
            "target": self.options.target.to_string(),
            "clients": self.options.clients,
            "streams": self.streams,
            "key_space": self.options.key_space,
            "value_size": self.options.value_size,
            "seed": self.options.seed,
            "seconds": elapsed.as_secs_f64(),
            "requests": completed,
            "requests_per_second": self.requests_per_second(),
            "latency_us": latency_json(latency),
            "errors": errors.json(),
            "server_cpu_us_per_request": self.cpu_micros_per_request(),
        })
    }

    pub fn text(&self) -> String {
        let Measurement { completed, elapsed, latency, errors, .. } = self.measurement;
        let LoadOptions { target, clients, key_space, value_size, .. } = self.options;
        let mut out = String::new();
        let mut line = |text: String| writeln!(out, "{text}").expect("writing to a String cannot fail");
        let (name, seconds) = (self.name, elapsed.as_secs_f64());
        let streams = self.streams.map_or_else(String::new, |streams| format!(" x {streams} streams"));
        line(format!(
            "{name} {target}: {clients} clients{streams}, {key_space} keys, {value_size} B values, {seconds:.1} s"
        ));
        line(format!("requests     {completed}"));
        line(format!("requests/s   {:.0}", self.requests_per_second()));
        let quantiles = QUANTILES.map(|(name, q)| format!("{name} {:.0}", micros(latency.value_at_quantile(q))));
        line(format!("latency µs   {}  max {:.0}", quantiles.join("  "), micros(latency.max())));
        line(format!("errors       {}", errors.summary()));
        if let Some(cpu) = self.cpu_micros_per_request() {
            line(format!("server CPU   {cpu:.1} µs per request"));
        }
        out
    }
}
