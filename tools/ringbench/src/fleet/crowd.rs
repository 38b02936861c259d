//! Runs all workers and the writer on one thread.

use std::collections::BTreeSet;
use std::time::Duration;

use mio::Events;
use mio::event::Event;

use super::client::{Client, NEVER};
use super::context::{Context, Plan};
use super::tally::Tally;
use super::worker::Worker;
use super::writer::Writer;
use crate::connection::READ_BUFFER_BYTES;
use crate::error::BenchError;
use crate::poller::Poller;
use crate::quota::QuotaGuard;
use crate::rng::Rng;

/// A turn handles at most this many sockets, and as many timers, so that a crowd of either doesn't hold up the other.
const STEPS_PER_TURN: usize = 64;

pub struct Crowd<'a> {
    pub context: Context<'a>,
    pub workers: Vec<Worker>,
    pub writer: Writer,
    /// The client of each worker and then that of the writer, with the time of its next step.
    clients: Vec<(Client, Duration)>,
    timers: BTreeSet<(Duration, usize)>,
}

impl<'a> Crowd<'a> {
    pub fn new(plan: &'a Plan, rng: Rng, guard: QuotaGuard) -> Result<Self, BenchError> {
        let context = Context {
            plan,
            poller: Poller::new()?,
            guard,
            refusal: None,
            now: Duration::ZERO,
            rng,
            buffer: vec![0; READ_BUFFER_BYTES],
            versions: vec![0; plan.keys.watched],
            tally: Tally::new(plan.workers),
        };
        let workers = (0..plan.workers).map(|number| Worker::new(number, &context)).collect();
        let clients =
            (0..=plan.workers).map(|index| (Client::new(index, plan.targets.len()), Duration::ZERO)).collect();
        let timers = (0..=plan.workers).map(|index| (Duration::ZERO, index)).collect();
        Ok(Self { context, workers, writer: Writer::default(), clients, timers })
    }

    /// Handles sockets and timers for this time.
    pub fn run_for(&mut self, time: Duration) -> Result<(), BenchError> {
        let (end, mut events) = (self.context.poller.now() + time, Events::with_capacity(STEPS_PER_TURN));
        while self.context.now < end {
            let next = self.timers.first().map_or(end, |(time, _)| end.min(*time));
            self.context.poller.wait(&mut events, next)?.for_each(|event| self.step(event.token().0, Some(event)));

            self.context.now = self.context.poller.now();
            for _ in 0..STEPS_PER_TURN {
                let Some(&(due, index)) = self.timers.first().filter(|(due, _)| *due <= self.context.now) else {
                    break;
                };
                self.context.tally.record_own_delay(due, self.context.now);
                self.step(index, None);
            }
        }

        self.context.now = self.context.poller.now();
        Ok(())
    }

    fn step(&mut self, index: usize, event: Option<&Event>) {
        self.context.now = self.context.poller.now();
        let client = &mut self.clients[index].0;
        let next = match self.workers.get_mut(index) {
            Some(worker) => client.step(worker, event, &mut self.context),
            None => client.step(&mut self.writer, event, &mut self.context),
        };
        self.set_timer(index, next);
    }

    fn set_timer(&mut self, index: usize, time: Duration) {
        let previous = std::mem::replace(&mut self.clients[index].1, time);
        if previous != time {
            self.timers.remove(&(previous, index));
            self.timers.extend((time != NEVER).then_some((time, index)));
        }
    }

    /// Gives the writer a step, after a change of its plan.
    pub fn wake_writer(&mut self) {
        self.step(self.workers.len(), None);
    }

    /// Gives each client a step, after a change of its plan.
    pub fn wake_all(&mut self) {
        // This time is before the measurement, so the crowd of steps doesn't count as a delay of ringbench.
        (0..self.clients.len()).for_each(|index| self.set_timer(index, Duration::ZERO));
    }

    pub fn end_pauses(&mut self) {
        self.clients.iter_mut().for_each(|(client, _)| client.resume());
    }
}
