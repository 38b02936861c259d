//! Simulates a fleet of workers, each with its own connection, login, lease and watches.
//!
//! A run has four phases: the workers register, the writer writes, the workers confirm their leases and receive the remaining events, and
//! all is removed. Each phase has a time limit, and a signal ends the current one.

mod backoff;
mod check;
mod client;
mod context;
mod crowd;
mod error;
mod keys;
mod registration;
mod report;
mod tally;
mod watches;
mod worker;
mod writer;

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::cli::{FleetOptions, MAX_CLIENTS};
use crate::error::BenchError;
use crate::interrupt::Interrupt;
use crate::process::CpuTimes;
use crate::progress::Progress;
use crate::quota::QuotaGuard;
use crate::rng::Rng;
use crate::target::Target;
use crate::{direct, output};
use client::Role;
use context::Plan;
use crowd::Crowd;
use error::FleetError;
use keys::Keys;
use report::Report;

/// Open files besides the sockets of the workers.
const OTHER_FILES: u64 = 32;
/// How often a phase checks whether it has ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

struct Run<'a> {
    options: &'a FleetOptions,
    crowd: Crowd<'a>,
    interrupt: &'a Interrupt,
}

pub fn run(options: &FleetOptions, interrupt: &Interrupt) -> Result<(), FleetError> {
    if options.workers as u64 > MAX_CLIENTS * options.target.len() as u64 {
        return Err(FleetError::TooManyWorkers);
    }
    raise_file_limit(options.workers)?;

    // There is no option for the seed, because runs at the same time need different keys and leases.
    let seed = RandomState::new().hash_one(());
    let plan = plan(options, seed)?;
    check::check(&plan)?;

    let guard =
        QuotaGuard::start(&plan.targets, options.ignore_quota || options.rate == 0.0, writer::cost(&plan.keys.root));
    interrupt.catch()?;
    let crowd = Crowd::new(&plan, Rng::new(seed), guard)?;
    let report = Run { options, crowd, interrupt }.measure()?;

    output::print(&if options.json { report.json() } else { report.text() });
    let problems = report.problems();
    if problems.is_empty() { Ok(()) } else { Err(FleetError::Failed(problems)) }
}

fn raise_file_limit(workers: usize) -> Result<(), FleetError> {
    let (needed, Rlimit { current, maximum }) = (workers as u64 + OTHER_FILES, getrlimit(Resource::Nofile));
    if let Some(limit) = maximum.filter(|limit| *limit < needed) {
        return Err(FleetError::FileLimit { workers, needed, limit });
    }

    let current = current.map(|limit| limit.max(needed));
    setrlimit(Resource::Nofile, Rlimit { current, maximum })
        .map_err(|error| BenchError::io("raise the limit of open files")(error.into()).into())
}

fn plan(options: &FleetOptions, seed: u64) -> Result<Plan, FleetError> {
    Ok(Plan {
        targets: Target::resolve_all(&options.target, &options.tls)?,
        login: direct::login(options.user.as_deref()),
        keys: Keys::new(&options.prefix, seed, options.workers, options.group_size),
        workers: options.workers,
        ttl: options.ttl,
    })
}

impl<'a> Run<'a> {
    fn measure(mut self) -> Result<Report<'a>, FleetError> {
        let (options, plan) = (self.options, self.crowd.context.plan);
        self.phase("start", options.timeout, |crowd| Some(plan.workers - crowd.context.tally.registered))?;

        let (mut own_cpu, mut unconfirmed) = Default::default();
        if self.crowd.context.tally.registered_at.is_some() {
            own_cpu = self.write()?;
            unconfirmed = self.settle()?;
        }

        let failed_writes = self.crowd.writer.leave(&mut self.crowd.context);
        let is_interrupted = self.interrupt.has_happened();
        let tally = self.crowd.context.tally.clone();
        let left_leases = self.revoke_leases()?;
        let has_left_keys = !check::delete_keys(plan);

        let (root, never_returned) = (&plan.keys.root, tally.away + unconfirmed);
        Ok(Report {
            options,
            root,
            tally,
            is_interrupted,
            refusal: self.crowd.context.refusal,
            own_cpu,
            never_returned,
            failed_writes,
            left_leases,
            has_left_keys,
        })
    }

    /// Returns the CPU time of ringbench.
    fn write(&mut self) -> Result<Duration, FleetError> {
        let cpu_before = CpuTimes::read(None);

        self.crowd.writer.start(self.options.rate, &self.crowd.context);
        self.crowd.wake_writer();
        self.phase("test", self.options.duration, |crowd| crowd.context.refusal.is_some().then_some(0))?;

        let end = self.crowd.context.now;
        self.crowd.writer.stop(end);
        self.crowd.context.tally.requests.stop(end);
        Ok(CpuTimes::read(None).since(cpu_before).own)
    }

    /// Waits until all workers are present, have all events, and have renewed their leases once more. Otherwise a stall or a loss
    /// shortly before the end would go unnoticed. Returns the number of present workers without that renewal.
    fn settle(&mut self) -> Result<usize, FleetError> {
        let now = self.crowd.context.now;
        self.crowd.workers.iter_mut().for_each(|worker| worker.registration.doubt(now));
        self.crowd.wake_all();

        self.phase("check", self.options.timeout, |Crowd { workers, writer, context, .. }| {
            let unsettled = workers.iter().filter(|worker| !worker.is_settled(&context.versions)).count();
            Some(unsettled.max(usize::from(!writer.is_settled())))
        })?;

        let Crowd { workers, context, .. } = &mut self.crowd;
        for worker in workers.iter().filter(|worker| !worker.is_settled(&context.versions)).collect::<Vec<_>>() {
            worker.registration.record_wait(false, context);
            context.tally.missed_events += worker.watches.outstanding(&context.versions);
        }
        Ok(workers.iter().filter(|worker| worker.is_unconfirmed()).count())
    }

    /// Returns the number of leases that are left.
    fn revoke_leases(&mut self) -> Result<usize, FleetError> {
        self.crowd.workers.iter_mut().for_each(worker::Worker::leave);
        self.crowd.end_pauses();
        self.crowd.wake_all();

        let left = |crowd: &Crowd| crowd.workers.iter().filter(|worker| !worker.is_finished()).count();
        self.phase("clean", self.options.timeout, |crowd| {
            Some(left(crowd).max(usize::from(!crowd.writer.is_finished())))
        })?;
        Ok(left(&self.crowd))
    }

    /// Runs the crowd until the time limit, a signal, or until `missing` returns 0. That is the number of workers for which the phase
    /// waits, or `None` if it only waits for the time.
    fn phase(
        &mut self,
        label: &str,
        limit: Duration,
        missing: impl Fn(&Crowd) -> Option<usize>,
    ) -> Result<(), FleetError> {
        let (start, workers) = (self.crowd.context.now, self.options.workers);
        let mut progress = Progress::new(label, Instant::now());
        loop {
            let (elapsed, missing) = (self.crowd.context.now - start, missing(&self.crowd));
            if missing == Some(0) || elapsed >= limit || self.interrupt.take() {
                return Ok(());
            }

            let tally = &self.crowd.context.tally;
            let fraction = missing.map_or(elapsed.div_duration_f64(limit), |n| 1.0 - n as f64 / workers as f64);
            progress.update(Instant::now(), fraction, || match missing {
                Some(missing) => format!("waiting for {missing} workers; Ctrl-C ends the wait"),
                None => format!("{} workers away, {} lost leases", tally.away, tally.lost_leases),
            });

            self.crowd.run_for(CHECK_INTERVAL.min(limit - elapsed))?;

            let context = &mut self.crowd.context;
            for notice in std::mem::take(&mut context.tally.notices) {
                progress.report(&report::notice(notice, context.now, &context.tally, self.options.json));
            }
        }
    }
}
