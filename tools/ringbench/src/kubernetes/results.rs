//! Results of a simulated Kubernetes cluster, as text or JSON.

use std::ops::Range;
use std::time::Duration;

use serde_json::json;

use crate::failure::Failure;
use crate::format::{Outcome, latency_json, message_lines, times_header, times_row};
use crate::measurement::{Measurement, Times};
use crate::output;
use crate::process::{self, CpuTimes};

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
    groups: [Times; GROUPS.len()],
    /// The delays from the planned time of a write to the arrival of its watch event at a kube-apiserver. Only the
    /// first event of each watch response is measured.
    pub watch_delay: Times,
    /// Requests that took longer than [`MAX_P99`] or had no response.
    pub slow: u64,
}

impl Results {
    pub fn new(period: Range<Duration>) -> Self {
        Self { total: Measurement::new(period), groups: Default::default(), watch_delay: Times::default(), slow: 0 }
    }

    pub fn count(&mut self, group: Group, result: Result<(), Failure>, planned: Duration, now: Duration) {
        let latency = now.saturating_sub(planned);
        self.slow += u64::from(latency > MAX_P99);
        match result {
            Ok(()) => self.total.succeed(planned, now),
            Err(Failure::Timeout) => self.total.time_out(planned, now, 1),
            Err(failure) => return self.total.fail(failure, planned, now),
        }
        self.groups[group as usize].record(latency);
    }

    /// Counts a write that wasn't sent, because the previous write to its object has no response yet.
    pub fn count_skipped(&mut self, planned: Duration, now: Duration) {
        self.total.fail(Failure::Timeout, planned, now);
        self.slow += 1;
    }

    /// Whether the server can serve the cluster.
    pub fn is_supported(&self) -> bool {
        let is_fast = |times: &Times| times.quantile(0.99) < MAX_P99;
        self.total.failures.total() == 0 && is_fast(&self.total.latency) && is_fast(&self.watch_delay)
    }
}

/// The results for a number of nodes.
pub struct Report {
    pub target: String,
    pub nodes: u32,
    pub pods: u32,
    pub results: Results,
    pub cpu: CpuTimes,
}

impl Report {
    /// The average numbers of CPU cores that the server and the load generator have used.
    fn cores(&self) -> (Option<f64>, f64) {
        let cores = |cpu| process::cores(cpu, self.results.total.elapsed());
        (self.cpu.server.map(cores), cores(self.cpu.own))
    }

    pub fn json(&self, outcome: &Outcome<'_>) -> String {
        let Results { groups, watch_delay, .. } = &self.results;
        let groups = GROUPS.iter().zip(groups).map(|(name, times)| {
            let report = json!({"requests": times.len(), "latency_us": latency_json(times)});
            ((*name).to_owned(), report)
        });
        let (server_cores, own_cores) = self.cores();
        outcome.json(json!({
            "command": "kubernetes",
            "target": self.target,
            "nodes": self.nodes,
            "pods": self.pods,
            "groups": groups.collect::<serde_json::Map<_, _>>(),
            "watch_delay_us": latency_json(watch_delay),
            "is_supported": self.results.is_supported() && outcome.problems.is_empty(),
            "server_cores": server_cores,
            "own_cores": own_cores,
        }))
    }

    pub fn text(&self, outcome: &Outcome<'_>) -> String {
        let Results { total, groups, watch_delay, .. } = &self.results;
        let (nodes, pods, seconds) = (self.nodes, self.pods, total.elapsed().as_secs_f64());
        let mut lines = vec![
            format!("kubernetes {}: {nodes} nodes, {pods} pods, {seconds:.1} s", self.target),
            format!("requests/s      {:.0}", total.per_second()),
            format!("errors          {}", total.failures.summary()),
        ];
        lines.extend(message_lines(&total.failures));

        let (server_cores, own_cores) = self.cores();
        lines.extend(server_cores.map(|cores| format!("server CPU      {cores:.2} cores")));
        lines.push(format!("ringbench CPU   {own_cores:.2} cores"));

        lines.push(times_header());
        let groups = GROUPS.into_iter().zip(groups).filter(|(_, times)| !times.is_empty());
        let times = [("all requests", &total.latency)].into_iter().chain(groups).chain([("watch delay", watch_delay)]);
        lines.extend(times.map(|(name, times)| times_row(name, times)));

        lines.extend(outcome.text(15));
        output::lines(&lines)
    }
}
