//! Simulates the requests that a Kubernetes cluster sends to etcd. One thread serves the connections of three
//! kube-apiservers.
//!
//! Requests begin at planned times. If the server stalls, the latency of all requests that it delays includes the wait.

mod apiservers;
mod keys;
mod messages;
mod objects;
mod results;

use std::time::{Duration, Instant};

use ringd_input::terminal;

use crate::cli::{KubernetesOptions, MAX_NODES};
use crate::direct::Direct;
use crate::error::BenchError;
use crate::failure::Failure;
use crate::format::{Outcome, millis};
use crate::interrupt::{Interrupt, LAST_WAIT};
use crate::process::{self, CpuTimes};
use crate::progress::Progress;
use crate::quota::QuotaGuard;
use crate::schedule::{self, Schedule};
use crate::target::Target;
use crate::{output, target};
use apiservers::{APISERVERS, Apiservers, cost_of};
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
    interrupt: &'a Interrupt,
    apiservers: Apiservers<'a>,
    compaction: Schedule,
    /// The last measurement.
    report: Option<Report>,
}

pub fn run(options: &KubernetesOptions, interrupt: &Interrupt) -> Result<(), BenchError> {
    process::check_exists(options.server_pid)?;
    let targets = Target::resolve_all(&options.target, &options.tls)?;
    targets[1..].iter().try_for_each(|target| Direct::open(target, None).map(drop))?;
    let may_compact = keys::check(&targets[0])?;
    if !may_compact {
        terminal::report(
            "ringbench: the server has other keys, so the test doesn't compact. Use a new server for a complete test",
        );
    }

    let guard = QuotaGuard::start(&targets, options.ignore_quota, cost_of(Kind::Lease));
    let apiservers = Apiservers::connect(&targets, guard)?;
    interrupt.catch()?;

    // The first compaction begins after one interval.
    let interval = options.compaction_interval;
    let compaction = Schedule::new(apiservers.now() + interval, may_compact.into(), interval);
    let mut cluster = Cluster { options, interrupt, apiservers, compaction, report: None };
    let nodes = options.nodes as u32;
    let ended =
        if options.find { cluster.find(nodes) } else { cluster.measure(nodes, options.duration, false).map(drop) };
    let measured = cluster.print(ended);
    if !options.clean_up {
        return measured;
    }

    // A write that is under way could otherwise follow the deletion.
    let mut apiservers = cluster.apiservers;
    apiservers.finish_calls(LAST_WAIT).ok();
    let remove = |target| keys::remove(target, &apiservers.leases, apiservers.has_compacted());
    let cleaned = targets[1..].iter().fold(remove(&targets[0]), |removed, target| removed.or_else(|_| remove(target)));
    BenchError::with_clean_up(measured, cleaned)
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
    /// Prints the last measurement, if any.
    fn print(&self, ended: Result<(), BenchError>) -> Result<(), BenchError> {
        let Some(report) = &self.report else { return ended };
        let (measurement, is_interrupted) = (&report.results.total, self.interrupt.has_happened());
        let problem = match ended {
            Ok(()) => measurement.problem(),
            Err(BenchError::Interrupted) if !self.options.find => measurement.problem(),
            Err(error) => Some(error.to_string()),
        };

        let (label, problems) = (self.options.label.as_deref(), problem.into_iter().collect());
        let outcome = Outcome { label, measurement, is_interrupted, problems };
        output::print(&if self.options.json { report.json(&outcome) } else { report.text(&outcome) });
        BenchError::check(outcome.problems)
    }

    /// Finds the largest supported number of nodes, and confirms it with a measurement of the full duration.
    fn find(&mut self, first: u32) -> Result<(), BenchError> {
        let attempt = ATTEMPT.min(self.options.duration);
        let mut nodes = largest(first, MAX_NODES as u32, |nodes| {
            // Other programs on the machine may have disturbed the first attempt.
            Ok(self.is_supported(nodes, attempt)? || self.is_supported(nodes, attempt)?)
        })?;
        while nodes > 0 {
            if self.is_supported(nodes, self.options.duration)? {
                return Ok(());
            }
            nodes -= nodes.div_ceil(PRECISION);
        }
        Err(BenchError::NoNodes)
    }

    fn is_supported(&mut self, nodes: u32, duration: Duration) -> Result<bool, BenchError> {
        let results = self.measure(nodes, duration, true)?;
        let [requests, events] =
            [&results.total.latency, &results.watch_delay].map(|times| millis(times.quantile(0.99)));
        let (errors, is_supported) = (results.total.failures.summary(), results.is_supported());
        terminal::report(&format!("{nodes} nodes: p99 {requests:.1} ms, watch delay {events:.1} ms, errors: {errors}"));

        if self.finish_calls(RECOVERY_LIMIT)? > 0 {
            return Err(BenchError::RequestsFailed { action: "go on, because the server hangs", errors });
        }
        Ok(is_supported)
    }

    /// Like [`Apiservers::finish_calls`], but waits only briefly after Ctrl-C.
    fn finish_calls(&mut self, limit: Duration) -> Result<usize, BenchError> {
        let end = self.apiservers.now() + limit;
        loop {
            let is_last = self.interrupt.has_happened() || self.apiservers.now() + LAST_WAIT >= end;
            match self.apiservers.finish_calls(LAST_WAIT)? {
                open if open == 0 || is_last => return Ok(open),
                _ => {}
            }
        }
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
    fn measure(&mut self, nodes: u32, duration: Duration, is_attempt: bool) -> Result<&Results, BenchError> {
        let (options, interrupt) = (self.options, self.interrupt);
        let pods = nodes * options.pods_per_node as u32;

        let mut progress = Progress::new("fill", Instant::now());
        self.apiservers.load([nodes, nodes, pods], |part| {
            progress.update(Instant::now(), part, || format!("{nodes} nodes"));
            interrupt.check()
        })?;
        // The snapshots of the new objects would otherwise decide the p99 of a short measurement.
        options.server_pid.inspect(|pid| process::wait_until_idle(*pid, interrupt));
        self.apiservers.watch()?;
        drop(progress);

        let mut cpu_before = None;
        let ended = self.send_requests([nodes, nodes, pods], duration, is_attempt, &mut cpu_before);
        let cpu = cpu_before.map_or_else(CpuTimes::default, |before| CpuTimes::read(options.server_pid).since(before));
        self.apiservers.stop();

        let ended = match ended {
            Err(BenchError::Unusable { .. }) => ended,
            _ => self.finish_calls(LEASE_INTERVAL).and(ended),
        };
        let results = self.apiservers.take_results(&match &ended {
            Err(BenchError::Unusable { problem, .. }) => Failure::Connection(problem.clone()),
            _ => Failure::Timeout,
        });

        let report = self.report.insert(Report { target: target::list(&options.target), nodes, pods, results, cpu });
        ended.map(|()| &report.results)
    }

    /// Runs the warm-up and the measurement. `counts` has the numbers of leases, nodes and pods.
    fn send_requests(
        &mut self,
        counts: [u32; 3],
        duration: Duration,
        is_attempt: bool,
        cpu_before: &mut Option<CpuTimes>,
    ) -> Result<(), BenchError> {
        let (options, start) = (self.options, self.apiservers.now());
        let (measured_from, end) = (start + options.warmup, start + options.warmup + duration);
        let mut tasks = self.tasks(counts[1], counts[2], start);
        let requests: f64 = tasks.iter().map(|(_, schedule)| schedule.per_second() * duration.as_secs_f64()).sum();
        let mut restart_at = options.restart_apiserver.then_some(measured_from + duration / 2);
        let mut progress = Progress::new("test", Instant::now());
        self.apiservers.measure(measured_from..end);

        loop {
            let now = self.apiservers.now();
            if now >= end || (is_attempt && self.apiservers.results.slow as f64 > requests / 100.0) {
                return Ok(());
            }
            self.interrupt.check()?;
            if cpu_before.is_none() && now >= measured_from {
                *cpu_before = Some(CpuTimes::read(options.server_pid));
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

            progress.update(Instant::now(), (now - start).as_secs_f64() / (end - start).as_secs_f64(), || {
                format!("{} requests", self.apiservers.results.total.completed)
            });
            self.apiservers.turn(schedule::next_tick(now))?;
        }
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
