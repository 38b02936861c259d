//! Simulates the requests that a Kubernetes cluster sends to etcd. One thread serves the connections of three
//! kube-apiservers.
//!
//! Requests begin at planned times. If the server stalls, the latency of all requests that it delays includes the wait.

mod apiservers;
mod messages;
mod objects;
mod results;

use std::time::Duration;

use ringd_input::terminal;

use crate::cli::{KubernetesOptions, MAX_NODES};
use crate::output;
use crate::process;
use crate::progress::Progress;
use crate::results::BenchError;
use crate::schedule::{Schedule, TICK};
use crate::target::Target;
use apiservers::{APISERVERS, Apiservers};
use objects::{Kind, NAMESPACE_PODS};
use results::{Report, Results};

/// kubelets renew the leases of their nodes at this interval. If the next renewal is due before the response arrives,
/// that renewal is skipped and counts as a timeout.
const LEASE_INTERVAL: Duration = Duration::from_secs(10);
/// kubelets update the status of their nodes at this interval if nothing has changed.
const STATUS_INTERVAL: Duration = Duration::from_secs(300);
/// The writes of the scheduler, the kubelet and others when a pod is replaced by another one, in this order.
const POD_STEPS: [PodStep; 7] = [
    PodStep::Terminate,
    PodStep::Update,
    PodStep::Delete,
    PodStep::Create,
    PodStep::Update,
    PodStep::Update,
    PodStep::Update,
];
/// Number of Kubernetes events for each replacement of a pod, such as `Killing`, `Scheduled`, `Pulled`, `Created` and
/// `Started`.
const POD_EVENTS: u32 = 5;
/// While clients read from the caches, kube-apiservers ask for the progress of watches at this interval.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Time between two lists of pods that aren't served from a cache. Every second list uses `RangeStream`.
const LIST_INTERVAL: Duration = Duration::from_secs(1);
/// Duration of the measurements with which `--find` narrows the number of nodes down.
const ATTEMPT: Duration = Duration::from_secs(20);
/// `--find` is exact to this fraction of the number of nodes: one tenth.
const PRECISION: u32 = 10;
/// How long an overloaded server may take to respond to the remaining requests of an attempt.
const RECOVERY_LIMIT: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug)]
enum PodStep {
    Terminate,
    Update,
    Delete,
    Create,
}

#[derive(Clone, Copy, Debug)]
enum Task {
    RenewLease,
    UpdateNode,
    ReplacePod(PodStep),
    CreateEvent,
    ReadFromCache,
    ListPods { is_stream: bool },
}

struct Cluster<'a> {
    options: &'a KubernetesOptions,
    apiservers: Apiservers,
    compaction: Schedule,
}

pub fn run(options: &KubernetesOptions) -> Result<(), BenchError> {
    let targets = options.target.iter().map(|url| Target::resolve(url, &options.tls)).collect::<Result<_, _>>()?;
    let apiservers = Apiservers::connect(targets)?;
    // The first compaction begins after one interval.
    let compaction = Schedule::new(apiservers.now() + options.compaction_interval, 1, options.compaction_interval);
    let mut cluster = Cluster { options, apiservers, compaction };
    let nodes = options.nodes as u32;
    let report = if options.find { cluster.find(nodes)? } else { cluster.measure(nodes, options.duration, false)? };
    if options.json {
        output::print(&format!("{}\n", report.json()));
    } else {
        output::print(&report.text());
    }
    if report.results.total.completed == 0 {
        return Err(BenchError::NothingCompleted { errors: report.results.total.errors.summary() });
    }
    Ok(())
}

/// Searches for the largest supported number up to `max`: starts at `first`, doubles the number until it isn't
/// supported, and then bisects to within [`PRECISION`]. Returns 0 if no number is supported.
fn largest(
    first: u32,
    max: u32,
    mut is_supported: impl FnMut(u32) -> Result<bool, BenchError>,
) -> Result<u32, BenchError> {
    let (mut supported, mut unsupported, mut next) = (0, None, first);
    loop {
        if is_supported(next)? {
            supported = next;
        } else {
            unsupported = Some(next);
        }
        next = match unsupported {
            None if supported == max => return Ok(supported),
            None => supported.saturating_mul(2).min(max),
            Some(limit) if limit - supported <= supported.div_ceil(PRECISION).max(1) => return Ok(supported),
            Some(limit) if supported == 0 => limit / 2,
            Some(limit) => supported.midpoint(limit),
        };
    }
}

impl Cluster<'_> {
    /// Finds the largest supported number of nodes, and confirms it with a measurement of the full duration.
    fn find(&mut self, first: u32) -> Result<Report, BenchError> {
        let attempt = ATTEMPT.min(self.options.duration);
        let mut nodes = largest(first, MAX_NODES as u32, |nodes| {
            // Other programs on the machine may have disturbed the first attempt.
            Ok(self.measure_and_log(nodes, attempt)?.results.is_supported()
                || self.measure_and_log(nodes, attempt)?.results.is_supported())
        })?;
        while nodes > 0 {
            let report = self.measure_and_log(nodes, self.options.duration)?;
            if report.results.is_supported() {
                return Ok(report);
            }
            nodes -= nodes.div_ceil(PRECISION);
        }
        Err(BenchError::NoNodes)
    }

    fn measure_and_log(&mut self, nodes: u32, duration: Duration) -> Result<Report, BenchError> {
        let report = self.measure(nodes, duration, true)?;
        let Results { total, watch_delay, .. } = &report.results;
        let [requests, events] = [&total.latency, watch_delay].map(|times| times.value_at_quantile(0.99) as f64 / 1e6);
        let errors = total.errors.summary();
        terminal::report(&format!("{nodes} nodes: p99 {requests:.1} ms, watch delay {events:.1} ms, errors: {errors}"));
        Ok(report)
    }

    fn tasks(&self, nodes: u32, pods: u32, start: Duration) -> Vec<(Task, Schedule)> {
        let lifetime = self.options.pod_lifetime;
        let namespaces = pods.div_ceil(NAMESPACE_PODS);
        let mut tasks = vec![
            (Task::RenewLease, Schedule::new(start, nodes, LEASE_INTERVAL)),
            (Task::UpdateNode, Schedule::new(start, nodes, STATUS_INTERVAL)),
            (Task::CreateEvent, Schedule::new(start, pods * POD_EVENTS, lifetime)),
            (Task::ReadFromCache, Schedule::new(start, APISERVERS as u32 * 2, PROGRESS_INTERVAL)),
        ];
        for (delay, is_stream) in [(Duration::ZERO, false), (LIST_INTERVAL, true)] {
            let schedule = Schedule::new(start + delay, namespaces, 2 * LIST_INTERVAL * namespaces);
            tasks.push((Task::ListPods { is_stream }, schedule));
        }
        // As with leases, a step counts as a timeout if the pod's previous write has no response yet.
        let step_interval = LEASE_INTERVAL.min(lifetime / POD_STEPS.len() as u32);
        for (number, step) in POD_STEPS.into_iter().enumerate() {
            let schedule = Schedule::new(start + step_interval * number as u32, pods, lifetime);
            tasks.push((Task::ReplacePod(step), schedule));
        }
        tasks
    }

    fn begin(&mut self, task: Task, number: u32, planned_at: Duration) {
        let apiservers = &mut self.apiservers;
        match task {
            Task::RenewLease => apiservers.update(Kind::Lease, number, planned_at),
            Task::UpdateNode => apiservers.update(Kind::Node, number, planned_at),
            Task::ReplacePod(PodStep::Terminate) => {
                apiservers.get(Kind::Pod, number, planned_at);
                apiservers.update(Kind::Pod, number, planned_at);
            }
            Task::ReplacePod(PodStep::Update) => apiservers.update(Kind::Pod, number, planned_at),
            Task::ReplacePod(PodStep::Delete) => apiservers.delete(Kind::Pod, number, planned_at),
            Task::ReplacePod(PodStep::Create) => apiservers.create(Kind::Pod, number, planned_at),
            Task::CreateEvent => apiservers.create_event(number / POD_EVENTS, planned_at),
            Task::ReadFromCache => {
                let kind = if number.is_multiple_of(2) { Kind::Node } else { Kind::Pod };
                apiservers.read_from_cache(number as usize / 2, kind, planned_at);
            }
            Task::ListPods { is_stream } => {
                apiservers.list_namespace(number as usize % APISERVERS, number, is_stream, planned_at);
            }
        }
    }

    /// Creates missing objects, and measures the load of this many nodes. If `is_attempt`, the measurement ends as soon
    /// as more than 1 % of all planned requests were slow, because the p99 then exceeds [`results::MAX_P99`].
    fn measure(&mut self, nodes: u32, duration: Duration, is_attempt: bool) -> Result<Report, BenchError> {
        let options = self.options;
        let pods = nodes * options.pods_per_node as u32;
        let counts = [nodes, nodes, pods];

        let mut progress = Progress::new("fill", std::time::Instant::now());
        self.apiservers.load(counts, |part| {
            progress.update(std::time::Instant::now(), part, || format!("{nodes} nodes"));
        })?;
        // The snapshots of the new objects would otherwise decide the p99 of a short measurement.
        options.server_pid.inspect(|pid| process::wait_until_idle(*pid));
        self.apiservers.watch()?;
        drop(progress);

        let start = self.apiservers.now();

        let (measured_from, end) = (start + options.warmup, start + options.warmup + duration);
        let mut tasks = self.tasks(nodes, pods, start);
        let requests: f64 = tasks.iter().map(|(_, schedule)| schedule.per_second() * duration.as_secs_f64()).sum();
        let mut restart_at = options.restart_apiserver.then_some(measured_from + duration / 2);
        let mut progress = Progress::new("test", std::time::Instant::now());

        let server_cpu = || options.server_pid.map(|pid| process::cpu_time(pid).ok_or(pid)).transpose();
        let server_cpu = || server_cpu().map_err(|pid| BenchError::NoSuchProcess { pid });
        let own_cpu = || process::cpu_time(std::process::id()).unwrap_or_default();
        let (mut server_cpu_before, mut own_cpu_before) = (server_cpu()?, own_cpu());

        self.apiservers.measure(measured_from..end);
        let mut is_measuring = false;

        loop {
            let now = self.apiservers.now();
            if now >= end || (is_attempt && self.apiservers.results.slow as f64 > requests / 100.0) {
                break;
            }
            if !is_measuring && now >= measured_from {
                is_measuring = true;
                (server_cpu_before, own_cpu_before) = (server_cpu()?, own_cpu());
            }

            for (task, schedule) in &mut tasks {
                while let Some((number, planned_at)) = schedule.take_due(now) {
                    self.begin(*task, number, planned_at);
                }
            }
            // No compactions run while objects are created, so several can be due. Only the last one runs.
            if let Some((_, planned_at)) = std::iter::from_fn(|| self.compaction.take_due(now)).last() {
                self.apiservers.compact(planned_at);
            }
            if let Some(planned_at) = restart_at.take_if(|time| *time <= now) {
                self.apiservers.list_all(0, counts, planned_at);
            }

            progress.update(
                std::time::Instant::now(),
                (now - start).as_secs_f64() / (end - start).as_secs_f64(),
                || format!("{} requests", self.apiservers.results.total.completed),
            );
            self.apiservers.turn(now + TICK)?;
        }

        let elapsed = self.apiservers.now().saturating_sub(measured_from);
        let (server_cpu, own_cpu) = (server_cpu()?, own_cpu());

        let outstanding = self.apiservers.finish_calls(LEASE_INTERVAL)?;
        self.apiservers.results.count_timeouts(outstanding as u64);
        let mut results = std::mem::replace(&mut self.apiservers.results, Results::new());
        if is_attempt && self.apiservers.finish_calls(RECOVERY_LIMIT)? > 0 {
            return Err(BenchError::NothingCompleted { errors: results.total.errors.summary() });
        }

        results.total.elapsed = elapsed;
        results.total.server_cpu =
            server_cpu.zip(server_cpu_before).map(|(after, before)| after.saturating_sub(before));
        results.own_cpu = own_cpu.saturating_sub(own_cpu_before);

        let targets: Vec<String> = options.target.iter().map(ToString::to_string).collect();
        Ok(Report { target: targets.join(","), nodes, pods, results })
    }
}

#[test]
fn the_largest_supported_number_is_found() {
    for limit in [0, 1, 2, 3, 99, 100, 101, 5000, 123_456] {
        let mut attempts = 0;
        let found = largest(100, 100_000, |nodes| {
            attempts += 1;
            Ok(nodes <= limit)
        });
        let (found, exact) = (found.expect("no attempt fails"), limit.min(100_000));
        assert!(found <= exact && exact - found <= exact.div_ceil(PRECISION), "{found} instead of {exact}");
        assert!(attempts < 20);
    }
}
