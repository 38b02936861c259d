//! Paces and records the requests of both APIs. One thread serves all connections.
//!
//! A *slot* has one request at a time. Without a rate, a slot begins its next request when the last one ends. With a rate, requests
//! are planned in advance and wait for a free slot, and their latency includes that wait. A connection that fails, or that has no
//! response within the timeout, is replaced by one to the next target.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use mio::Events;
use mio::event::Event;

use super::requests::{Request, Writes};
use crate::cli::LoadOptions;
use crate::connection::{Closed, READ_BUFFER_BYTES, Socket};
use crate::error::BenchError;
use crate::failure::Failure;
use crate::interrupt::{Interrupt, LAST_WAIT};
use crate::measurement::{Measurement, Times};
use crate::poller::Poller;
use crate::process::CpuTimes;
use crate::progress::Progress;
use crate::schedule::Schedule;
use crate::stream::{ServerStream, TlsTarget};
use crate::target::Target;

/// Time between two checks for timeouts and signals.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// What a response means for the request of a slot.
#[derive(Debug, PartialEq)]
pub enum Reply {
    Success(usize),
    /// This many successes, after which the request still waits for further ones.
    Events(usize, u64),
    Failure(usize, Failure),
}

/// Encodes requests, and decodes responses.
pub trait Protocol {
    /// The state of one connection.
    type Session;
    /// Whether the load can go on after a failure.
    const CAN_RECOVER: bool = true;

    fn connections(&self) -> usize;
    /// The connection of each slot.
    fn slots(&self) -> Vec<usize>;
    fn tls(target: &Target) -> Option<&TlsTarget>;

    fn open(&mut self, connection: usize, target: usize) -> Self::Session;
    fn output(session: &mut Self::Session) -> &mut Vec<u8>;
    fn send(&mut self, session: &mut Self::Session, slot: usize, request: Request);
    /// Returns the number of bytes that it has used. Replies may precede an error.
    fn receive(&mut self, session: &mut Self::Session, input: &[u8], replies: &mut Vec<Reply>)
    -> Result<usize, Closed>;

    /// Whether the connection is set up. The warm-up begins only then, so that no latency has the crowd of handshakes.
    fn is_ready(_: &mut Self::Session) -> bool {
        true
    }

    /// The number of successes that each request has.
    fn responses(&self) -> u64 {
        1
    }
}

/// What all steps of a load share.
pub struct Bench<'a> {
    pub options: &'a LoadOptions,
    pub targets: &'a [Target],
    pub interrupt: &'a Interrupt,
    pub writes: Writes,
}

pub struct LoadResult {
    pub measurement: Measurement,
    /// The latencies of reads and of writes, in a mix.
    pub groups: Option<[Times; 2]>,
    pub cpu: CpuTimes,
    /// Why the load has ended early.
    pub stop: Option<BenchError>,
}

impl Bench<'_> {
    /// Runs the warm-up and the measurement. `next` returns the next request of a slot.
    pub fn measure(
        &mut self,
        label: &str,
        protocol: impl Protocol,
        mut next: impl FnMut(usize) -> Request,
    ) -> Result<LoadResult, BenchError> {
        let options = self.options;
        let mut engine = Engine::connect(self, protocol, |slot| Some(next(slot)), None)?;
        engine.wait_until_ready()?;

        let start = engine.poller.now();
        let measured_from = start.saturating_add(options.warmup);
        engine.result.measurement = Measurement::new(measured_from..measured_from.saturating_add(options.duration));
        let failures = &mut engine.result.measurement.failures;
        engine.unreachable.iter().for_each(|error| failures.add(Failure::Connection(error.to_string())));
        engine.result.groups = (options.read_percent > 0).then(Default::default);
        engine.schedule = options.rate.map(|rate| Schedule::with_rate(start, 1, rate));
        engine.run(label)
    }

    /// Sends each of `size` requests once, as fast as possible. Ends at the first failure, and returns the failures.
    pub fn batch(
        &mut self,
        label: &str,
        protocol: impl Protocol,
        size: usize,
        mut requests: impl Iterator<Item = Request>,
    ) -> Result<Measurement, BenchError> {
        let result = Engine::connect(self, protocol, |_| requests.next(), Some(size))?.run(label)?;
        result.stop.map_or(Ok(result.measurement), Err)
    }
}

#[derive(Clone, Copy)]
struct OpenRequest {
    planned: Duration,
    is_write: bool,
    cost: u64,
}

struct Link<S> {
    target: usize,
    /// Identifies the events of the current socket. Its remainder by the number of links is the index of this link.
    token: usize,
    socket: Option<(Socket, S)>,
    slots: Vec<usize>,
    open_requests: usize,
    /// Since when the open requests have had no reply.
    quiet_since: Duration,
    is_in_flush_list: bool,
}

struct Engine<'a, 'b, P: Protocol, N> {
    bench: &'a mut Bench<'b>,
    protocol: P,
    next: N,
    /// `None` for a load that lasts for some time.
    batch_size: Option<usize>,
    poller: Poller,
    links: Vec<Link<P::Session>>,
    /// Why some targets have no link at the start.
    unreachable: Vec<BenchError>,
    /// The link and the request of each slot.
    slots: Vec<(usize, Option<OpenRequest>)>,
    free_slots: VecDeque<usize>,
    schedule: Option<Schedule>,
    is_sending: bool,
    flush_list: Vec<usize>,
    /// Connections that have failed since the last response on any connection.
    failed_connections: usize,
    buffer: Vec<u8>,
    replies: Vec<Reply>,
    result: LoadResult,
}

impl<'a, 'b, P: Protocol, N: FnMut(usize) -> Option<Request>> Engine<'a, 'b, P, N> {
    fn connect(
        bench: &'a mut Bench<'b>,
        mut protocol: P,
        next: N,
        batch_size: Option<usize>,
    ) -> Result<Self, BenchError> {
        let (poller, mut links, mut unreachable) = (Poller::new()?, Vec::new(), Vec::new());
        let mut targets: Vec<usize> = (0..bench.targets.len()).collect();
        while links.len() < protocol.connections() {
            let (index, target) = (links.len(), targets[links.len() % targets.len()]);
            let server = &bench.targets[target];

            // Connecting one by one doesn't overflow the server's queue of new connections.
            let stream = match ServerStream::connect(server.address, P::tls(server), poller.registry(), index) {
                Ok(stream) => stream,
                Err(error) if targets.len() == 1 => return Err(server.explain(&error.into())),
                // A member may have stopped since the check at the start, and the clean-up works without it.
                Err(error) => {
                    unreachable.push(server.explain(&error.into()));
                    targets.retain(|other| *other != target);
                    continue;
                }
            };
            let socket = Some((Socket::new(stream), protocol.open(index, target)));
            let (slots, open_requests, quiet_since, is_in_flush_list) = Default::default();
            links.push(Link { target, token: index, socket, slots, open_requests, quiet_since, is_in_flush_list });
        }

        let slots: Vec<_> = protocol.slots().into_iter().map(|link| (link, None)).collect();
        slots.iter().enumerate().for_each(|(slot, (link, _))| links[*link].slots.push(slot));
        let measurement = Measurement::new(Duration::ZERO..Duration::MAX);
        Ok(Self {
            bench,
            protocol,
            next,
            batch_size,
            poller,
            links,
            unreachable,
            free_slots: (0..slots.len()).collect(),
            slots,
            schedule: None,
            is_sending: false,
            flush_list: Vec::new(),
            failed_connections: 0,
            buffer: vec![0; READ_BUFFER_BYTES],
            replies: Vec::new(),
            result: LoadResult { measurement, groups: None, cpu: CpuTimes::default(), stop: None },
        })
    }

    fn wait_until_ready(&mut self) -> Result<(), BenchError> {
        let (mut events, mut quiet_since) = (Events::with_capacity(1024), self.poller.now());
        while !self.links.iter_mut().flat_map(|link| &mut link.socket).all(|(_, session)| P::is_ready(session)) {
            let now = self.poller.now();
            if self.bench.interrupt.take() {
                return Err(BenchError::Interrupted);
            }
            if now - quiet_since > self.bench.options.timeout {
                return Err(BenchError::RequestsFailed {
                    action: "set up all connections",
                    errors: "no answer within --timeout".to_owned(),
                });
            }

            if self.turn(&mut events, now + CHECK_INTERVAL)? {
                quiet_since = self.poller.now();
            }
            self.result.stop.take().map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    fn run(mut self, label: &str) -> Result<LoadResult, BenchError> {
        let (mut events, start, server_pid) =
            (Events::with_capacity(1024), self.poller.now(), self.bench.options.server_pid);
        let mut progress = Progress::new(label, Instant::now());
        let (mut next_check, mut last_wait_end, mut cpu_before) = (start, None, None);
        self.is_sending = true;

        while self.is_sending || self.free_slots.len() < self.slots.len() {
            let (now, period) = (self.poller.now(), self.result.measurement.period());
            if cpu_before.is_none() && now >= period.start {
                cpu_before = Some(CpuTimes::read(server_pid));
            }

            if now >= next_check {
                next_check = now + CHECK_INTERVAL;
                if self.bench.interrupt.take() {
                    last_wait_end = Some(now + LAST_WAIT);
                    self.stop(self.batch_size.map(|_| BenchError::Interrupted), now);
                }
                self.give_up_silent_links(last_wait_end.is_some_and(|end| now >= end), now);
                self.show_progress(&mut progress, start, now);
            }

            self.begin_due(now);
            if now >= period.end {
                self.stop(None, now);
            }
            if !self.is_sending
                && let Some(before) = cpu_before.filter(|_| self.result.cpu.own.is_zero())
            {
                self.result.cpu = CpuTimes::read(server_pid).since(before);
            }

            if self.is_sending || self.free_slots.len() < self.slots.len() {
                let edges = [period.start, period.end].into_iter().filter(|edge| *edge > now);
                let end = edges.chain(self.next_begin()).fold(next_check, Duration::min);
                self.turn(&mut events, if self.bench.options.spin { Duration::ZERO } else { end })?;
            }
        }

        self.count_unsent();
        Ok(self.result)
    }

    fn show_progress(&self, progress: &mut Progress, start: Duration, now: Duration) {
        let measurement = &self.result.measurement;
        let fraction = match self.batch_size {
            Some(size) => measurement.completed as f64 / size as f64,
            None => (now - start).div_duration_f64(measurement.period().end - start),
        };
        progress.update(Instant::now(), fraction, || match self.is_sending {
            true => format!("{} requests, {} errors", measurement.completed, measurement.failures.total()),
            false => format!("waiting for {} responses", self.slots.len() - self.free_slots.len()),
        });
    }

    /// Begins no further requests.
    fn stop(&mut self, cause: Option<BenchError>, now: Duration) {
        self.result.stop = self.result.stop.take().or(cause);
        self.is_sending = false;
        self.result.measurement.stop(now);
    }

    /// After a long overload, this takes seconds, so no request may be open.
    fn count_unsent(&mut self) {
        let (Some(schedule), measurement) = (&mut self.schedule, &mut self.result.measurement) else { return };
        let end = measurement.period().end;
        while let Some(planned) = schedule.next_time().filter(|planned| *planned < end) {
            let count = std::iter::from_fn(|| schedule.take_due(planned)).count();
            measurement.leave_unsent(planned, count as u64, self.protocol.responses());
        }
    }

    /// When the next request can begin, unless it needs a response first.
    fn next_begin(&self) -> Option<Duration> {
        self.free_slots.front().filter(|_| self.is_sending)?;
        self.schedule.as_ref().map_or(Some(Duration::ZERO), Schedule::next_time)
    }

    /// Sends the requests that are due and have a free slot, and all other output.
    fn begin_due(&mut self, now: Duration) {
        // A slot whose connection fails at once waits for the next turn.
        for _ in 0..self.free_slots.len() {
            let planned = if self.schedule.is_some() { self.next_begin() } else { self.next_begin().map(|_| now) };
            let end = self.result.measurement.period().end;
            let Some(planned) = planned.filter(|planned| *planned <= now && *planned < end) else { break };

            let slot = self.free_slots[0];
            let Some(request) = (self.next)(slot) else {
                self.stop(None, now);
                break;
            };
            match self.bench.writes.begin(request) {
                Ok(cost) => {
                    self.free_slots.pop_front();
                    self.schedule.as_mut().map(|schedule| schedule.take_due(now));
                    self.begin(slot, request, OpenRequest { planned, is_write: request.is_write(), cost }, now);
                }
                Err(error) => self.stop(Some(error), now),
            }
        }

        while let Some(index) = self.flush_list.pop() {
            let link = &mut self.links[index];
            link.is_in_flush_list = false;
            if let Some((socket, session)) = &mut link.socket
                && let Err(closed) = socket.flush(P::output(session))
            {
                self.lose(index, &closed, now);
            }
        }
    }

    fn begin(&mut self, slot: usize, request: Request, open: OpenRequest, now: Duration) {
        let (index, links) = (self.slots[slot].0, self.links.len());
        self.slots[slot].1 = Some(open);
        let link = &mut self.links[index];
        if link.open_requests == 0 {
            link.quiet_since = now;
        }
        link.open_requests += 1;

        if link.socket.is_none() {
            let target = &self.bench.targets[link.target];
            link.token += links;
            match ServerStream::dial(target.address, P::tls(target), self.poller.registry(), link.token) {
                Ok(stream) => link.socket = Some((Socket::new(stream), self.protocol.open(index, link.target))),
                Err(error) => return self.lose(index, &error.into(), now),
            }
        }

        let (_, session) = link.socket.as_mut().expect("the link was connected");
        self.protocol.send(session, slot, request);
        self.flush_later(index);
    }

    fn flush_later(&mut self, index: usize) {
        if !std::mem::replace(&mut self.links[index].is_in_flush_list, true) {
            self.flush_list.push(index);
        }
    }

    /// Handles the events that arrive until `end`. Returns whether there were any.
    fn turn(&mut self, events: &mut Events, end: Duration) -> Result<bool, BenchError> {
        let mut has_events = false;
        for event in self.poller.wait(events, end)? {
            let index = event.token().0 % self.links.len();
            if self.links[index].token == event.token().0 {
                let now = self.handle_event(index, event);
                self.begin_due(now);
            }
            has_events = true;
        }
        Ok(has_events)
    }

    /// Reads everything that a connection has received, before further requests are sent. Otherwise a fast server would keep the
    /// thread on one connection, and the requests of the others would seem slow. Returns the current time.
    fn handle_event(&mut self, index: usize, event: &Event) -> Duration {
        let Self { links, protocol, buffer, replies, .. } = self;
        let result = links[index].socket.as_mut().map_or(Ok(()), |(socket, session)| {
            socket.handle_event(event)?;
            while (event.is_readable() || event.is_error())
                && socket.receive(buffer, |input| protocol.receive(session, input, replies))?
            {}
            Ok(())
        });

        let (now, mut replies) = (self.poller.now(), std::mem::take(&mut self.replies));
        let is_used_up = self.bench.options.new_connections && self.batch_size.is_none() && !replies.is_empty();
        replies.drain(..).for_each(|reply| self.record(reply, now));
        self.replies = replies;

        match result {
            Err(closed) => self.lose(index, &closed, now),
            Ok(()) if is_used_up => self.links[index].socket = None,
            Ok(()) => self.flush_later(index),
        }
        now
    }

    fn record(&mut self, reply: Reply, now: Duration) {
        let (Reply::Success(slot) | Reply::Events(slot, _) | Reply::Failure(slot, _)) = reply;
        let (link, Some(OpenRequest { planned, is_write, .. })) = self.slots[slot] else { return };
        self.links[link].quiet_since = now;
        self.failed_connections = 0;
        if !matches!(reply, Reply::Events(..)) {
            self.free(slot, matches!(reply, Reply::Failure(..)));
        }

        let LoadResult { measurement, groups, .. } = &mut self.result;
        match reply {
            Reply::Success(_) => measurement.succeed(planned, now),
            Reply::Events(_, count) => measurement.succeed_many(planned, now, count),
            Reply::Failure(_, failure) => return self.fail(failure, planned, now),
        }
        if let Some(groups) = groups.as_mut().filter(|_| now >= measurement.period().start) {
            groups[usize::from(is_write)].record(now - planned);
        }
    }

    fn free(&mut self, slot: usize, is_rejected: bool) -> Option<OpenRequest> {
        let (link, open) = &mut self.slots[slot];
        let open = open.take()?;
        self.links[*link].open_requests -= 1;
        self.free_slots.push_back(slot);
        self.bench.writes.guard.settle(open.cost, is_rejected);
        Some(open)
    }

    fn fail(&mut self, failure: Failure, planned: Duration, now: Duration) {
        let fatal = (!P::CAN_RECOVER).then(|| failure.to_string());
        match failure {
            Failure::Timeout => self.result.measurement.time_out(planned, now, self.protocol.responses()),
            _ => self.result.measurement.fail(failure, planned, now),
        }

        if let Some(errors) = fatal {
            self.stop(Some(BenchError::RequestsFailed { action: "go on after a failed write", errors }), now);
        } else if self.batch_size.is_some() {
            self.stop(None, now);
        }
    }

    /// Fails the requests of a link. Its next request connects to the next target.
    fn leave_target(&mut self, index: usize, failure: &Failure, now: Duration) {
        let link = &mut self.links[index];
        link.socket = None;
        link.target = (link.target + 1) % self.bench.targets.len();

        for at in 0..link.slots.len() {
            if let Some(open) = self.free(self.links[index].slots[at], false) {
                self.fail(failure.clone(), open.planned, now);
            }
        }
    }

    fn lose(&mut self, index: usize, closed: &Closed, now: Duration) {
        let (link, targets) = (&mut self.links[index], self.bench.targets);
        // A server may close a connection between two requests.
        if P::CAN_RECOVER && link.open_requests == 0 {
            return link.socket = None;
        }

        // The load ends when each connection has had the chance to try each target.
        self.failed_connections += 1;
        let target = &targets[link.target];
        let is_fatal = !P::CAN_RECOVER || self.failed_connections > self.links.len() * targets.len();
        if is_fatal {
            self.result.stop.get_or_insert_with(|| target.explain(closed));
        }

        // Without recovery, the requests of the other links depend on this one.
        let failed = if P::CAN_RECOVER { index..index + 1 } else { 0..self.links.len() };
        failed.for_each(|index| self.leave_target(index, &Failure::Connection(closed.to_string()), now));
        if is_fatal {
            self.stop(None, now);
        }
    }

    fn give_up_silent_links(&mut self, is_impatient: bool, now: Duration) {
        for index in 0..self.links.len() {
            let link = &self.links[index];
            if link.open_requests > 0 && (is_impatient || now - link.quiet_since >= self.bench.options.timeout) {
                self.leave_target(index, &Failure::Timeout, now);
            }
        }
    }
}

#[cfg(test)]
mod tests;
