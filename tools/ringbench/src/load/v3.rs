//! Measures the v3 API: one thread serves all connections, and each connection has many streams.
//!
//! Latency is the time from the encoding of a request to the last byte of its response. For watches, it is the time from the
//! encoding of a put request to the last byte of each event.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use mio::{Events, Poll};
use ringbench::grpc::{GrpcEvent, StreamMap};

pub use super::messages::V3Operation;
use super::messages::{FIRST_LEASE, MessageTemplate, authenticate, authentication_token, grant_lease, renew_lease};
use crate::connection::{Connection, READ_BUFFER_BYTES};
use crate::process;
use crate::progress::Progress;
use crate::results::{BenchError, Measurement};
use crate::rng::Rng;
use crate::stream::TlsTarget;

/// The test ends when no connection has received anything for this time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time to wait for events. It limits how late the progress bar is updated and the test ends.
const MAX_POLL_TIME: Duration = Duration::from_millis(50);
/// Long enough for etcd to commit its database, which it does every 100 ms by default.
const ETCD_COMMIT_WAIT: Duration = Duration::from_millis(500);

const PUT: &str = "/etcdserverpb.KV/Put";
const GRANT_LEASE: &str = "/etcdserverpb.Lease/LeaseGrant";
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

pub struct V3Plan<'a> {
    pub operation: V3Operation,
    pub address: SocketAddr,
    /// `HOST:PORT` for the `:authority` header.
    pub authority: &'a str,
    /// `None` for plain HTTP.
    pub tls: Option<TlsTarget>,
    pub clients: usize,
    /// Number of streams on each connection.
    pub streams: usize,
    /// Number of writes in progress for [`V3Operation::Prefixes`], at most one for each stream. Otherwise 1.
    pub writers: usize,
    pub prefix: &'a str,
    pub key_space: usize,
    pub value_size: usize,
    pub seed: u64,
    pub warmup: Duration,
    pub duration: Duration,
    /// Write all keys before a test that reads them.
    pub fill: bool,
    /// Poll for events without sleeping.
    pub spin: bool,
    pub server_pid: Option<u32>,
    /// `NAME:PASSWORD`.
    pub user: Option<&'a str>,
}

struct V3Connection {
    connection: Connection,
    /// Time of the last request on each stream.
    sent_at: StreamMap<Instant>,
}

enum Workload {
    /// Calls with random keys. The end of a call starts the next one.
    RandomKeys { template: MessageTemplate, rng: Rng },
    /// A fixed number of different calls.
    Batch(CallBatch),
    /// Each stream renews its lease again after each response.
    RenewLeases,
    /// On an additional connection, each writer puts a key when all events of its last write have arrived. The writers divide the
    /// watchers among themselves.
    Watch {
        put: MessageTemplate,
        /// Number of watchers that still have to receive an event. At first, each of them receives the confirmation of its
        /// watch.
        pending: usize,
        /// Time of each writer's last write, or `None` until all watches are confirmed.
        put_at: Option<Vec<Instant>>,
        rng: Rng,
    },
}

struct CallBatch {
    /// Returns the request with this number.
    message: Box<dyn FnMut(usize) -> Vec<u8>>,
    /// Number of the next request.
    next: usize,
    size: usize,
}

impl CallBatch {
    fn new(size: usize, message: impl FnMut(usize) -> Vec<u8> + 'static) -> Self {
        Self { message: Box::new(message), next: 0, size }
    }

    fn next_message(&mut self) -> Option<Vec<u8>> {
        let number = self.next;
        self.next += 1;
        (number < self.size).then(|| (self.message)(number))
    }
}

pub fn run(plan: &V3Plan<'_>) -> Result<Measurement, BenchError> {
    let token = plan.user.map(|user| log_in(plan, user)).transpose()?;
    let token = token.as_ref();
    let mut put = MessageTemplate::new(V3Operation::Put, plan.prefix, plan.value_size, plan.seed);
    let rng = Rng::new(plan.seed);
    let workload = match plan.operation {
        V3Operation::Get | V3Operation::List | V3Operation::Put | V3Operation::Txn => {
            if plan.fill && plan.operation != V3Operation::Put {
                run_batch(plan, token, PUT, CallBatch::new(plan.key_space, move |key| put.message(key).to_vec()))?;
                wait_for_fast_reads(plan, token)?;
            }
            let template = MessageTemplate::new(plan.operation, plan.prefix, plan.value_size, plan.seed);
            Workload::RandomKeys { template, rng }
        }
        V3Operation::Lease => {
            let leases = CallBatch::new(plan.clients * plan.streams, |number| grant_lease(FIRST_LEASE + number as u64));
            match run_batch(plan, token, GRANT_LEASE, leases) {
                // The leases of an earlier test may still exist.
                Ok(()) | Err(BenchError::FillFailed { .. }) => {}
                Err(error) => return Err(error),
            }
            Workload::RenewLeases
        }
        V3Operation::Watch | V3Operation::Prefixes => {
            Workload::Watch { put, pending: plan.clients * plan.streams, put_at: None, rng }
        }
    };
    V3Generator::start(plan, token, plan.operation.path(), workload)?.run()
}

/// Returns the user's authentication token.
fn log_in(plan: &V3Plan<'_>, user: &str) -> Result<Rc<str>, BenchError> {
    let (name, password) = user.split_once(':').unwrap_or((user, ""));
    let message = authenticate(name, password);
    let call = Workload::Batch(CallBatch::new(1, move |_| message.clone()));
    let mut generator = V3Generator::start(plan, None, AUTHENTICATE, call)?;
    generator.connections[0].connection.grpc.head_bytes = usize::MAX;
    generator.run()?;
    authentication_token(&generator.last_response).map(Rc::from).ok_or(BenchError::LoginFailed)
}

/// After writes, etcd 3.4 copies its write buffer for each read, until it has committed twice without a write to a key. This
/// function waits for these commits. Each new lease gives etcd something to commit.
fn wait_for_fast_reads(plan: &V3Plan<'_>, token: Option<&Rc<str>>) -> Result<(), BenchError> {
    for _ in 0..3 {
        std::thread::sleep(ETCD_COMMIT_WAIT);
        run_batch(plan, token, GRANT_LEASE, CallBatch::new(1, |_| grant_lease(0)))?;
    }
    Ok(())
}

fn run_batch(plan: &V3Plan<'_>, token: Option<&Rc<str>>, path: &str, batch: CallBatch) -> Result<(), BenchError> {
    let measurement = V3Generator::start(plan, token, path, Workload::Batch(batch))?.run()?;
    if measurement.errors.total() == 0 {
        Ok(())
    } else {
        Err(BenchError::FillFailed { errors: measurement.errors.summary() })
    }
}

struct V3Generator<'a> {
    plan: &'a V3Plan<'a>,
    /// Path of the gRPC method.
    path: &'a str,
    poll: Poll,
    /// One for each client. [`Workload::Watch`] has another one for writes.
    connections: Vec<V3Connection>,
    workload: Workload,
    measurement: Measurement,
    active_calls: usize,
    read_buffer: Vec<u8>,
    /// The first bytes of the last response, at most [`ringbench::grpc::GrpcConnection::head_bytes`].
    last_response: Vec<u8>,
}

impl<'a> V3Generator<'a> {
    /// Opens the connections and starts a call on each stream.
    fn start(
        plan: &'a V3Plan<'a>,
        token: Option<&Rc<str>>,
        path: &'a str,
        workload: Workload,
    ) -> Result<Self, BenchError> {
        let poll = Poll::new().map_err(BenchError::Poll)?;
        let writers = usize::from(matches!(workload, Workload::Watch { .. }));
        let mut connections = Vec::new();
        for index in 0..plan.clients + writers {
            let (tls, token) = (plan.tls.as_ref(), token.cloned());
            let connection = Connection::open(plan.address, tls, poll.registry(), index, token)?;
            connections.push(V3Connection { connection, sent_at: StreamMap::default() });
        }
        let mut generator = Self {
            plan,
            path,
            poll,
            connections,
            workload,
            measurement: Measurement::new(),
            active_calls: 0,
            read_buffer: vec![0; READ_BUFFER_BYTES],
            last_response: Vec::new(),
        };
        let now = Instant::now();
        for index in 0..plan.clients {
            (0..plan.streams).for_each(|stream_index| generator.start_call(index, stream_index, now));
            generator.flush(index)?;
        }
        Ok(generator)
    }

    /// Starts the next call of the workload, if there is one.
    fn start_call(&mut self, index: usize, stream_index: usize, now: Instant) {
        let V3Connection { connection, sent_at } = &mut self.connections[index];
        let mut call = |message: &[u8], is_last| {
            let stream = connection.grpc.start_call(self.path, self.plan.authority);
            connection.grpc.send_message(stream, message, is_last);
            sent_at.insert(stream, now);
            self.active_calls += 1;
        };
        let stream_number = index * self.plan.streams + stream_index;
        match &mut self.workload {
            Workload::RandomKeys { template, rng } => call(template.message(rng.below(self.plan.key_space)), true),
            Workload::Batch(batch) => {
                if let Some(message) = batch.next_message() {
                    call(&message, true);
                }
            }
            Workload::RenewLeases => call(&renew_lease(FIRST_LEASE + stream_number as u64), false),
            Workload::Watch { .. } => {
                let mut watch = MessageTemplate::new(self.plan.operation, self.plan.prefix, 1, self.plan.seed);
                let key = if self.plan.operation == V3Operation::Watch { 0 } else { stream_number };
                call(watch.message(key), false);
            }
        }
    }

    fn run(&mut self) -> Result<Measurement, BenchError> {
        let (mut start, mut last_event_at) = (Instant::now(), Instant::now());
        let mut progress = Progress::new(self.plan.operation.name(), start);
        let mut events = Events::with_capacity(1024);
        let (mut measuring_since, mut cpu_before) = (None, None);

        loop {
            let now = Instant::now();
            if let Workload::Batch(batch) = &self.workload {
                if self.active_calls == 0 {
                    return Ok(self.take_measurement());
                }
                progress.update(now, batch.next as f64 / batch.size as f64, || "fill".to_owned());
            } else {
                // The warmup starts when all watches are confirmed.
                let is_set_up = !matches!(self.workload, Workload::Watch { put_at: None, .. });
                if !is_set_up {
                    start = now;
                }

                let total = self.plan.warmup + self.plan.duration;
                progress.update(now, (now - start).as_secs_f64() / total.as_secs_f64(), || {
                    format!("{} requests", self.measurement.completed)
                });

                if is_set_up && measuring_since.is_none() && now - start >= self.plan.warmup {
                    if let Some(pid) = self.plan.server_pid {
                        cpu_before = Some(process::cpu_time(pid).ok_or(BenchError::NoSuchProcess { pid })?);
                    }
                    self.measurement = Measurement::new();
                    measuring_since = Some(Instant::now());
                }
                if let Some(elapsed) = measuring_since.map(|since| now.saturating_duration_since(since))
                    && elapsed >= self.plan.duration
                {
                    let cpu_after = self.plan.server_pid.and_then(process::cpu_time);
                    self.measurement.server_cpu =
                        cpu_after.zip(cpu_before).map(|(after, before)| after.saturating_sub(before));
                    self.measurement.elapsed = elapsed;
                    self.measurement.errors.timeout += self.stalled_calls(now);
                    return Ok(self.take_measurement());
                }
            }

            let timeout = if self.plan.spin { Duration::ZERO } else { MAX_POLL_TIME };
            match self.poll.poll(&mut events, Some(timeout)) {
                Err(e) if e.kind() != io::ErrorKind::Interrupted => return Err(BenchError::Poll(e)),
                _ => {}
            }
            for event in &events {
                self.handle_socket_event(event.token().0)?;
                last_event_at = now;
            }

            if now.saturating_duration_since(last_event_at) > RESPONSE_TIMEOUT {
                self.measurement.errors.timeout += self.active_calls as u64;
                self.measurement.elapsed = measuring_since.map_or(Duration::ZERO, |since: Instant| since.elapsed());
                return Ok(self.take_measurement());
            }
        }
    }

    /// The number of calls that have waited for more than [`RESPONSE_TIMEOUT`]. Responses on other connections hide them.
    fn stalled_calls(&self, now: Instant) -> u64 {
        let is_stalled = |sent_at: &Instant| now.saturating_duration_since(*sent_at) > RESPONSE_TIMEOUT;
        match &self.workload {
            Workload::Watch { pending, put_at, .. } => {
                (put_at.iter().flatten().filter(|put_at| is_stalled(put_at)).count() * pending) as u64
            }
            _ => {
                let sent_at = self.connections.iter().flat_map(|connection| connection.sent_at.values());
                sent_at.filter(|sent_at| is_stalled(sent_at)).count() as u64
            }
        }
    }

    fn take_measurement(&mut self) -> Measurement {
        std::mem::replace(&mut self.measurement, Measurement::new())
    }

    fn connection_closed(&self) -> BenchError {
        BenchError::ConnectionsClosed { address: self.plan.address, errors: self.measurement.errors.summary() }
    }

    /// Reads everything that a connection has received, and only then sends the next requests. Otherwise a fast server would keep
    /// this loop on one connection, and the calls of the others would seem slow.
    fn handle_socket_event(&mut self, index: usize) -> Result<(), BenchError> {
        if self.connections[index].connection.handle_event().is_err() {
            return Err(self.connection_closed());
        }
        loop {
            let mut events = Vec::new();
            let received = self.connections[index].connection.receive(&mut self.read_buffer, &mut events);
            let has_more = received.map_err(|_| self.connection_closed())?;
            let now = Instant::now();
            events.into_iter().try_for_each(|event| self.handle_grpc_event(index, event, now))?;
            if !has_more {
                return self.flush(index);
            }
        }
    }

    fn handle_grpc_event(&mut self, index: usize, event: GrpcEvent, now: Instant) -> Result<(), BenchError> {
        let V3Connection { connection, sent_at } = &mut self.connections[index];
        match (&mut self.workload, event) {
            (Workload::RandomKeys { .. } | Workload::Batch(_), GrpcEvent::Message { head, .. }) => {
                self.last_response = head;
            }
            (Workload::RandomKeys { .. } | Workload::Batch(_), GrpcEvent::End { stream, succeeded }) => {
                self.active_calls -= 1;
                let sent_at = sent_at.remove(&stream).unwrap_or(now);
                self.measurement.count(if succeeded { 200 } else { 500 }, now.saturating_duration_since(sent_at));
                self.start_call(index, 0, now);
            }
            (Workload::RenewLeases, GrpcEvent::Message { stream, .. }) => {
                let sent_at = sent_at.insert(stream, now).unwrap_or(now);
                self.measurement.count(200, now.saturating_duration_since(sent_at));
                // The streams of a client have odd identifiers: 1, 3, 5, …
                let stream_index = (stream / 2) as usize;
                let lease = FIRST_LEASE + (index * self.plan.streams + stream_index) as u64;
                connection.grpc.send_message(stream, &renew_lease(lease), false);
            }
            // Responses to writes aren't measured.
            (Workload::Watch { .. }, _) if index == self.plan.clients => {}
            (Workload::Watch { put, pending, put_at, rng }, GrpcEvent::Message { stream, .. }) => {
                let V3Plan { clients, streams, writers, .. } = *self.plan;
                let writer = (index * streams + (stream / 2) as usize) % writers;
                if let Some(put_at) = put_at {
                    self.measurement.count(200, now.saturating_duration_since(put_at[writer]));
                }
                // Another client may write to the same keys.
                *pending = pending.saturating_sub(1);
                if *pending > 0 {
                    return Ok(());
                }

                let (watchers, is_shared_key) = (clients * streams, self.plan.operation == V3Operation::Watch);
                *pending = if is_shared_key { watchers } else { 1 };
                let due = if put_at.is_some() { writer..writer + 1 } else { 0..writers };
                for writer in due {
                    put_at.get_or_insert_with(|| vec![now; writers])[writer] = now;
                    let key = if is_shared_key {
                        0
                    } else {
                        writer + writers * rng.below((watchers - writer).div_ceil(writers))
                    };
                    let grpc = &mut self.connections[clients].connection.grpc;
                    let stream = grpc.start_call(PUT, self.plan.authority);
                    grpc.send_message(stream, put.message(key), true);
                }
                self.flush(clients)?;
            }
            (Workload::RenewLeases | Workload::Watch { .. }, GrpcEvent::End { .. }) => {
                return Err(self.connection_closed());
            }
        }
        Ok(())
    }

    fn flush(&mut self, index: usize) -> Result<(), BenchError> {
        self.connections[index].connection.flush().map_err(|_| self.connection_closed())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    fn plan(operation: V3Operation, listener: &TcpListener) -> V3Plan<'static> {
        V3Plan {
            operation,
            address: listener.local_addr().unwrap(),
            authority: "localhost",
            tls: None,
            clients: 1,
            streams: 1,
            writers: 1,
            prefix: "/",
            key_space: 1,
            value_size: 1,
            seed: 1,
            warmup: Duration::ZERO,
            duration: Duration::ZERO,
            fill: false,
            spin: false,
            server_pid: None,
            user: None,
        }
    }

    #[test]
    fn a_call_without_a_response_is_an_error_at_the_end() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let plan = plan(V3Operation::Lease, &listener);
        let mut generator = V3Generator::start(&plan, None, plan.operation.path(), Workload::RenewLeases).unwrap();
        generator.connections[0].sent_at.values_mut().for_each(|sent_at| *sent_at -= 2 * RESPONSE_TIMEOUT);
        assert_eq!(generator.run().unwrap().errors.timeout, 1);
    }

    #[test]
    fn without_a_warmup_the_measurement_starts_when_all_watches_are_confirmed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let plan = plan(V3Operation::Watch, &listener);
        let put = MessageTemplate::new(V3Operation::Put, plan.prefix, plan.value_size, plan.seed);
        let watch = Workload::Watch { put, pending: 1, put_at: None, rng: Rng::new(plan.seed) };
        let mut generator = V3Generator::start(&plan, None, plan.operation.path(), watch).unwrap();
        let (mut client, _) = listener.accept().unwrap();
        // A DATA frame on stream 1 with an empty message.
        client.write_all(&[0, 0, 5, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0]).unwrap();
        generator.run().unwrap();
        assert!(matches!(generator.workload, Workload::Watch { put_at: Some(_), .. }), "no watch is confirmed");
    }
}
