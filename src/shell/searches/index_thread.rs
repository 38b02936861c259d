//! The thread that reads the change index. In each round, all searches and followers get a short turn.

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use super::job::{Job, Task, describe};
use super::{Sources, THREAD_ENDED};
use crate::core::history::replay::HistoryError;
use crate::history::search::IndexStop;
use crate::shell::host::clock;
use crate::shell::host::pace::pause_for_others;

/// How often followers look for new changes.
const POLL: Duration = Duration::from_millis(200);
/// The time that the turns of a round share.
const ROUND: Duration = Duration::from_millis(100);

pub(super) struct IndexThread {
    sources: Arc<Sources>,
    replays: Sender<Job>,
    /// The jobs of the next round.
    ready: Vec<Job>,
    /// Followers that wait for new entries, or for their clients to read.
    waiting: Vec<Job>,
}

impl IndexThread {
    pub const fn new(sources: Arc<Sources>, replays: Sender<Job>) -> Self {
        Self { sources, replays, ready: Vec::new(), waiting: Vec::new() }
    }

    pub fn run(mut self, jobs: &Receiver<Job>) {
        let mut next_poll = clock::monotonic();
        loop {
            let received = match (self.ready.is_empty(), self.waiting.is_empty()) {
                (true, true) => jobs.recv().map_err(RecvTimeoutError::from),
                (true, false) => jobs.recv_timeout(next_poll.saturating_duration_since(clock::monotonic())),
                (false, _) => jobs.recv_timeout(Duration::ZERO),
            };
            if matches!(received, Err(RecvTimeoutError::Disconnected)) {
                return;
            }
            received.into_iter().chain(jobs.try_iter()).for_each(|job| self.accept(job));

            if clock::monotonic() >= next_poll {
                self.poll();
                next_poll = clock::monotonic() + POLL;
            }

            self.ready.retain(|job| job.output.is_wanted());
            if !self.ready.is_empty() {
                self.round();
            }
        }
    }

    fn accept(&mut self, job: Job) {
        match job.task {
            // Most searches end in their first turn.
            Task::Changes { .. } => self.ready.insert(0, job),
            Task::Follow(_) => self.waiting.push(job),
            Task::Replay(_) => self.pass_on(job),
        }
    }

    fn pass_on(&self, job: Job) {
        if let Err(mut unsent) = self.replays.send(job) {
            unsent.0.output.fail(503, THREAD_ENDED.to_owned());
        }
    }

    fn poll(&mut self) {
        let (_, newest) = self.sources.bounds();
        self.waiting.retain(|job| job.output.is_wanted());
        self.ready.extend(self.waiting.extract_if(.., |job| {
            job.output.has_room() && matches!(&job.task, Task::Follow(follower) if follower.shown() < newest)
        }));
    }

    fn round(&mut self) {
        let jobs = std::mem::take(&mut self.ready);
        let opened = match self.sources.is_memory_short.load(Ordering::Relaxed) {
            true => Err(describe(&HistoryError::Unwanted)),
            false => self.sources.open(),
        };
        let dirs = match opened {
            Ok(dirs) => dirs,
            Err(failure) => return Job::fail_all(jobs, &failure),
        };

        // In this order, the reader knows all entries up to `newest`.
        let (erased, newest) = self.sources.bounds();
        let mut reader = self.sources.index.reader(&dirs);

        let turn = ROUND.div_f64(jobs.len() as f64);
        for mut job in jobs {
            // The time begins after the first step, which opens files. Otherwise, a slow disk would allow only one step per turn.
            let begun = OnceCell::new();
            let may_continue = || {
                pause_for_others();
                let now = clock::monotonic();
                now < *begun.get_or_init(|| now) + turn
            };

            job.hide_until(erased);
            let stop = match &mut job.task {
                Task::Changes { search, begun_at, .. } => {
                    search.read_index(&dirs, &mut reader, *begun_at.get_or_insert(newest), &may_continue)
                }
                Task::Follow(follower) => {
                    follower.read_index(&mut reader, newest, &may_continue, &mut job.output.sink())
                }
                Task::Replay(_) => IndexStop::NeedsReplay,
            };

            let Some(job) = job.deliver() else { continue };
            match stop {
                IndexStop::NeedsReplay => self.pass_on(job),
                IndexStop::Interrupted if job.output.has_room() => self.ready.push(job),
                IndexStop::Interrupted | IndexStop::Done => self.accept(job),
            }
        }
    }
}
