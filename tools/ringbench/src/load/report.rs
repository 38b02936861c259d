//! The result of a load, as text or JSON.

use serde_json::json;

use super::engine::LoadResult;
use crate::cli::LoadOptions;
use crate::format::{Outcome, QUANTILES, latency_json, message_lines, micros};
use crate::measurement::Times;
use crate::{output, process, target};

/// With this share of a core, ringbench's one thread may be what limits the rate.
const BUSY_CORES: f64 = 0.9;
const GROUPS: [&str; 2] = ["reads", "writes"];

pub struct LoadReport<'a> {
    /// Name of the operation.
    pub name: &'static str,
    /// Number of streams on each connection, or `None` for the v2 API.
    pub streams: Option<usize>,
    pub options: &'a LoadOptions,
    pub result: &'a LoadResult,
}

fn latency_line(name: &str, latency: &Times) -> String {
    let quantiles = QUANTILES.map(|(name, quantile)| format!("{name} {:.0}", micros(latency.quantile(quantile))));
    format!("{name:12} {}  max {:.0}", quantiles.join("  "), micros(latency.max()))
}

impl LoadReport<'_> {
    fn cpu_micros_per_request(&self) -> Option<f64> {
        self.result.cpu.server.map(|cpu| micros(cpu) / self.result.measurement.completed.max(1) as f64)
    }

    fn own_cores(&self) -> f64 {
        process::cores(self.result.cpu.own, self.result.measurement.elapsed())
    }

    fn groups(&self) -> impl Iterator<Item = (&str, &Times)> {
        GROUPS.into_iter().zip(self.result.groups.iter().flatten())
    }

    /// `server_cpu_us_per_request` is null without `--server-pid`.
    pub fn json(&self, outcome: &Outcome<'_>) -> String {
        let groups = self.groups().map(|(name, times)| {
            (name.to_owned(), json!({"requests": times.len(), "latency_us": latency_json(times)}))
        });
        outcome.json(json!({
            "command": self.name,
            "target": target::list(&self.options.target),
            "clients": self.options.clients,
            "streams": self.streams,
            "key_space": self.options.key_space,
            "value_size": self.options.value_size,
            "seed": self.options.seed,
            "rate": self.options.rate,
            "read_percent": self.options.read_percent,
            "new_connections": self.options.new_connections,
            "groups": groups.collect::<serde_json::Map<_, _>>(),
            "server_cpu_us_per_request": self.cpu_micros_per_request(),
            "own_cores": self.own_cores(),
        }))
    }

    pub fn text(&self, outcome: &Outcome<'_>) -> String {
        let (measurement, name) = (&self.result.measurement, self.name);
        let LoadOptions { target, clients, key_space, value_size, spin, .. } = self.options;
        let (target, seconds) = (target::list(target), measurement.elapsed().as_secs_f64());
        let streams = self.streams.map_or_else(String::new, |streams| format!(" x {streams} streams"));

        let mut lines = vec![
            format!(
                "{name} {target}: {clients} clients{streams}, {key_space} keys, {value_size} B values, {seconds:.1} s"
            ),
            format!("requests     {}", measurement.completed),
            format!("requests/s   {:.0}", measurement.per_second()),
            latency_line("latency µs", &measurement.latency),
        ];
        lines.extend(self.groups().map(|(name, times)| latency_line(&format!("  {name}"), times)));
        lines.push(format!("errors       {}", measurement.failures.summary()));
        lines.extend(self.cpu_micros_per_request().map(|cpu| format!("server CPU   {cpu:.1} µs per request")));
        lines.extend(message_lines(&measurement.failures));
        if !spin && self.own_cores() >= BUSY_CORES {
            lines.push(format!("own CPU      {:.2} cores, so ringbench itself may be the limit", self.own_cores()));
        }

        lines.extend(outcome.text(12));
        output::lines(&lines)
    }
}
