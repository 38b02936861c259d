//! Simulates a fleet of workers, each with its own connection, login, lease and watches.
//!
//! A run has four phases: the workers register, the writer writes, the workers confirm their leases and receive the remaining events, and
//! all is removed. Each phase has a time limit, and a signal ends the current one.

mod backoff;
mod client;
mod context;
mod crowd;
mod direct;
mod error;
mod keys;
mod registration;
mod report;
mod tally;
mod watches;
mod worker;
mod writer;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringd_messages::v3::AuthenticateRequest;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::cli::{FleetOptions, MAX_CLIENTS};
use crate::progress::Progress;
use crate::rng::Rng;
use crate::target::Target;
use crate::{output, process};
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
/// Signals within this time count as one. `timeout` sends its signal twice, and `sudo` may repeat that of the terminal.
const SIGNAL_ECHO: Duration = Duration::from_millis(500);

struct Run<'a> {
    options: &'a FleetOptions,
    crowd: Crowd<'a>,
    has_signal: Arc<AtomicBool>,
    signalled_at: Option<Duration>,
}

pub fn run(options: &FleetOptions) -> Result<(), FleetError> {
    if options.workers as u64 > MAX_CLIENTS * options.target.len() as u64 {
        return Err(FleetError::TooManyWorkers);
    }
    raise_file_limit(options.workers)?;

    // There is no option for the seed, because runs at the same time need different keys and leases.
    let seed = RandomState::new().hash_one(());
    let plan = plan(options, seed)?;
    direct::check(&plan)?;

    let has_signal = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&has_signal)).map_err(FleetError::io("handle signals"))?;
    }
    let crowd = Crowd::new(&plan, Rng::new(seed)).map_err(FleetError::io("wait for sockets"))?;
    let report = Run { options, crowd, has_signal, signalled_at: None }.measure()?;

    output::print(&if options.json { format!("{}\n", report.json()) } else { report.text() });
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
        .map_err(|error| FleetError::io("raise the limit of open files")(error.into()))
}

fn plan(options: &FleetOptions, seed: u64) -> Result<Plan, FleetError> {
    let login = options.user.as_ref().and_then(|user| user.split_once(':'));
    Ok(Plan {
        targets: options.target.iter().map(|url| Target::resolve(url, &options.tls)).collect::<Result<_, _>>()?,
        login: login.map(|(name, password)| AuthenticateRequest { name: name.into(), password: password.into() }),
        keys: Keys::new(&options.prefix, seed, options.workers, options.group_size),
        workers: options.workers,
        ttl: options.ttl,
    })
}

impl<'a> Run<'a> {
    fn measure(mut self) -> Result<Report<'a>, FleetError> {
        let (options, plan) = (self.options, self.crowd.context.plan);
        self.phase("start", options.timeout, |crowd| Some(plan.workers - crowd.context.tally.registered))?;

        let (mut measured, mut own_cpu, mut unconfirmed) = Default::default();
        if self.crowd.context.tally.registered_at.is_some() {
            (measured, own_cpu) = self.write()?;
            unconfirmed = self.settle()?;
        }

        let failed_writes = self.crowd.writer.leave();
        let tally = self.crowd.context.tally.clone();
        let left_leases = self.revoke_leases()?;
        let has_left_keys = !direct::delete_keys(plan);

        let (root, never_returned) = (&plan.keys.root, tally.away + unconfirmed);
        Ok(Report {
            options,
            root,
            tally,
            measured,
            own_cpu,
            never_returned,
            failed_writes,
            left_leases,
            has_left_keys,
        })
    }

    /// Returns the duration, and the CPU time of ringbench.
    fn write(&mut self) -> Result<(Duration, Duration), FleetError> {
        let own_cpu = || process::cpu_time(std::process::id()).unwrap_or_default();
        let (start, cpu_before) = (self.crowd.context.now, own_cpu());

        self.crowd.writer.start(self.options.rate, &self.crowd.context);
        self.crowd.wake_writer();
        self.phase("test", self.options.duration, |_| None)?;

        let end = self.crowd.context.now;
        self.crowd.writer.stop(end);
        Ok((end - start, own_cpu().saturating_sub(cpu_before)))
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
            worker.registration.record_wait(context);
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

    fn take_signal(&mut self) -> bool {
        let now = self.crowd.context.now;
        let is_new = self.has_signal.swap(false, Ordering::Relaxed)
            && self.signalled_at.is_none_or(|last| now >= last + SIGNAL_ECHO);
        if is_new {
            self.signalled_at = Some(now);
        }
        is_new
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
            if missing == Some(0) || elapsed >= limit || self.take_signal() {
                return Ok(());
            }

            let tally = &self.crowd.context.tally;
            let fraction = missing.map_or(elapsed.div_duration_f64(limit), |n| 1.0 - n as f64 / workers as f64);
            progress.update(Instant::now(), fraction, || match missing {
                Some(missing) => format!("waiting for {missing} workers; Ctrl-C ends the wait"),
                None => format!("{} workers away, {} lost leases", tally.away, tally.lost_leases),
            });

            self.crowd.run_for(CHECK_INTERVAL.min(limit - elapsed)).map_err(FleetError::io("wait for sockets"))?;

            let context = &mut self.crowd.context;
            for notice in std::mem::take(&mut context.tally.notices) {
                progress.report(&report::notice(notice, context.now, &context.tally, self.options.json));
            }
        }
    }
}
