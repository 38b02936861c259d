//! Completes the work of simulated devices at planned times.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

type Job = (Instant, Box<dyn FnOnce() + Send>);

/// A thread that runs jobs. It ends with the last clone, and drops the jobs that aren't due yet.
#[derive(Clone)]
pub(crate) struct DelayQueue(Sender<Job>);

impl DelayQueue {
    pub fn new() -> Self {
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || run(&receiver));
        Self(sender)
    }

    /// Jobs with the same time keep their order.
    pub fn run_at(&self, due: Instant, job: impl FnOnce() + Send + 'static) {
        self.0.send((due, Box::new(job))).expect("no job has panicked");
    }
}

fn run(receiver: &Receiver<Job>) {
    let mut jobs = VecDeque::<Job>::new();
    loop {
        while let Some((_, job)) = jobs.pop_front_if(|(due, _)| *due <= Instant::now()) {
            job();
        }

        let timeout = jobs.front().map_or(Duration::MAX, |(due, _)| due.saturating_duration_since(Instant::now()));
        match receiver.recv_timeout(timeout) {
            Ok(job) => jobs.insert(jobs.partition_point(|(due, _)| *due <= job.0), job),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

#[test]
fn due_jobs_keep_their_order_and_pass_later_ones() {
    let (queue, (sender, done), now) = (DelayQueue::new(), mpsc::channel(), Instant::now());
    for (number, delay_ms) in [3_600_000, 10, 10].into_iter().enumerate() {
        let sender = sender.clone();
        queue.run_at(now + Duration::from_millis(delay_ms), move || sender.send(number).expect("a receiver"));
    }

    assert_eq!([done.recv_timeout(crate::PATIENCE), done.recv_timeout(crate::PATIENCE)], [Ok(1), Ok(2)]);
}
