//! Results of a simulated Kubernetes cluster, as text or JSON.

use std::fmt::Write as _;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use crate::format::{latency_json, times_header, times_row};
use crate::results::{Measurement, histogram, record};

/// A number of nodes is only supported if the 99th percentiles of latency and watch delay are below this limit.
pub const MAX_P99: Duration = Duration::from_millis(100);

/// Groups of requests that are also reported separately.
#[derive(Clone, Copy, Debug)]
pub enum Group {
    Leases,
    Nodes,
    Pods,
    Events,
    Reads,
    Lists,
    Compactions,
}

const GROUPS: [&str; 7] = ["lease renewals", "node status", "pods", "events", "reads", "lists", "compactions"];

pub struct Results {
    /// All requests.
    pub total: Measurement,
    groups: [Histogram<u64>; GROUPS.len()],
    /// The delays from the planned time of a write to the arrival of its watch event at a kube-apiserver. Only the
    /// first event of each watch response is measured.
    pub watch_delay: Histogram<u64>,
    /// Requests that took longer than [`MAX_P99`] or had no response.
    pub slow: u64,
    /// CPU time that the load generator used during the measurement.
    pub own_cpu: Duration,
}

impl Results {
    pub fn new() -> Self {
        let groups = std::array::from_fn(|_| histogram());
        Self { total: Measurement::new(), groups, watch_delay: histogram(), slow: 0, own_cpu: Duration::ZERO }
    }

    /// Counts a response with this HTTP status.
    pub fn count(&mut self, group: Group, status: u16, latency: Duration) {
        self.total.count(status, latency);
        if (200..300).contains(&status) {
            record(&mut self.groups[group as usize], latency);
        }
        self.slow += u64::from(latency > MAX_P99);
    }

    pub fn count_timeouts(&mut self, requests: u64) {
        self.total.errors.timeout += requests;
        self.slow += requests;
    }

    pub fn count_event(&mut self, delay: Duration) {
        record(&mut self.watch_delay, delay);
    }

    /// Whether the server can serve the cluster.
    pub fn is_supported(&self) -> bool {
        let limit = MAX_P99.as_nanos() as u64;
        let is_fast = |times: &Histogram<u64>| times.value_at_quantile(0.99) < limit;
        self.total.errors.total() == 0 && is_fast(&self.total.latency) && is_fast(&self.watch_delay)
    }
}

/// The results for a number of nodes.
pub struct Report {
    pub target: String,
    pub nodes: u32,
    pub pods: u32,
    pub results: Results,
}

impl Report {
    /// The average numbers of CPU cores that the server and the load generator have used.
    fn cores(&self) -> (Option<f64>, f64) {
        let part = |cpu: Duration| cpu.as_secs_f64() / self.results.total.elapsed.as_secs_f64().max(f64::MIN_POSITIVE);
        (self.results.total.server_cpu.map(part), part(self.results.own_cpu))
    }

    fn requests_per_second(&self) -> f64 {
        self.results.total.completed as f64 / self.results.total.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    pub fn json(&self) -> Value {
        let Results { total, groups, watch_delay, .. } = &self.results;
        let groups = GROUPS.iter().zip(groups).map(|(name, times)| {
            let report = json!({"requests": times.len(), "latency_us": latency_json(times)});
            ((*name).to_owned(), report)
        });
        let (server_cores, own_cores) = self.cores();
        json!({
            "command": "kubernetes",
            "target": self.target,
            "nodes": self.nodes,
            "pods": self.pods,
            "seconds": total.elapsed.as_secs_f64(),
            "requests": total.completed,
            "requests_per_second": self.requests_per_second(),
            "latency_us": latency_json(&total.latency),
            "groups": groups.collect::<serde_json::Map<_, _>>(),
            "watch_delay_us": latency_json(watch_delay),
            "errors": total.errors.json(),
            "is_supported": self.results.is_supported(),
            "server_cores": server_cores,
            "own_cores": own_cores,
        })
    }

    pub fn text(&self) -> String {
        let Results { total, groups, watch_delay, .. } = &self.results;
        let mut out = String::new();
        let mut line = |text: String| writeln!(out, "{text}").expect("writing to a String cannot fail");
        let (nodes, pods, seconds) = (self.nodes, self.pods, total.elapsed.as_secs_f64());
        line(format!("kubernetes {}: {nodes} nodes, {pods} pods, {seconds:.1} s", self.target));
        line(format!("requests/s      {:.0}", self.requests_per_second()));
        line(format!("errors          {}", total.errors.summary()));
        let (server_cores, own_cores) = self.cores();
        if let Some(cores) = server_cores {
            line(format!("server CPU      {cores:.2} cores"));
        }
        line(format!("ringbench CPU   {own_cores:.2} cores"));
        line(times_header());
        let all = [("all requests", &total.latency)];
        let groups = GROUPS.into_iter().zip(groups).filter(|(_, times)| !times.is_empty());
        for (name, times) in all.into_iter().chain(groups).chain([("watch delay", watch_delay)]) {
            line(times_row(name, times));
        }
        out
    }
}
