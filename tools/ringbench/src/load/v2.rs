//! Measures the v2 API: one thread serves all connections, and each connection has one request at a time.
//!
//! Latency is the time from the write of a request to the last byte of its response. If a connection is opened for the
//! request, the latency includes the time to connect. A request fails if its connection breaks, or if it waits too long
//! for its response. Then the connection is replaced.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::{Events, Poll, Registry};

use crate::load::http::{RequestTemplate, ResponseScan, scan_response};
use crate::process;
use crate::progress::Progress;
use crate::results::{BenchError, Measurement};
use crate::rng::Rng;
use crate::stream::{ServerStream, TlsTarget};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two searches for requests that timed out.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time to wait for events. It limits how late the progress bar is updated and the test ends.
const MAX_POLL_TIME: Duration = Duration::from_millis(50);
/// Initial size of the buffer for a response. Larger responses make it grow.
const INITIAL_BUFFER_BYTES: usize = 4096;
/// After this number of replaced connections, the test ends with an error.
const MAX_RECONNECTS: u64 = 10_000;

#[derive(Clone, Copy, Debug)]
pub enum StopCondition {
    /// Send requests for random keys during `warmup` and then during `duration`. Only `duration` is measured.
    Time { warmup: Duration, duration: Duration },
    /// Send one request for each key, in order.
    EachKeyOnce,
}

pub struct V2Plan {
    pub template: RequestTemplate,
    pub address: SocketAddr,
    /// `None` for plain HTTP.
    pub tls: Option<TlsTarget>,
    /// Open a new connection for each request.
    pub new_connections: bool,
    /// Requests per second on all connections together. `None` sends the next request after each response.
    pub rate: Option<f64>,
    pub clients: usize,
    pub seed: u64,
    pub stop: StopCondition,
    /// Poll for events without sleeping.
    pub spin: bool,
    pub server_pid: Option<u32>,
    /// Label of the progress bar.
    pub label: &'static str,
}

struct V2Connection {
    stream: ServerStream,
    /// The response. Its first `received` bytes are valid.
    buffer: Vec<u8>,
    received: usize,
    /// The end of a request that didn't fit into the socket.
    unsent: Vec<u8>,
    sent_at: Instant,
    /// Whether a request waits for its response.
    is_busy: bool,
}

/// The next step after an event of a connection.
enum EventOutcome {
    Keep,
    /// Replace the connection, because it broke or because the server closes it.
    Replace,
    /// The request is complete. The next request needs a new connection.
    RequestDone,
}

struct V2Generator<'a> {
    plan: &'a V2Plan,
    template: RequestTemplate,
    rng: Rng,
    measurement: Measurement,
    reconnects: u64,
    /// Number of the next key for [`StopCondition::EachKeyOnce`].
    next_key: usize,
    /// Number of requests that succeeded or failed.
    finished: usize,
    /// Set for [`StopCondition::EachKeyOnce`] when all requests were sent.
    all_sent: bool,
    schedule: Option<RequestSchedule>,
}

/// Sends requests at a fixed rate, while there are idle connections.
struct RequestSchedule {
    next_at: Instant,
    interval: Duration,
    idle_connections: Vec<usize>,
}

pub fn run(plan: &V2Plan) -> Result<Measurement, BenchError> {
    let mut poll = Poll::new().map_err(BenchError::Poll)?;
    let mut events = Events::with_capacity(1024);

    let clients = match plan.stop {
        StopCondition::Time { .. } => plan.clients,
        StopCondition::EachKeyOnce => plan.clients.min(plan.template.key_space()),
    };
    let mut connections = Vec::with_capacity(clients);
    for index in 0..clients {
        connections.push(open(poll.registry(), plan, index)?);
    }

    let start = Instant::now();
    let mut generator = V2Generator {
        plan,
        template: plan.template.clone(),
        rng: Rng::new(plan.seed),
        measurement: Measurement::new(),
        reconnects: 0,
        next_key: 0,
        finished: 0,
        all_sent: false,
        schedule: plan.rate.map(|rate| RequestSchedule {
            next_at: start,
            interval: Duration::from_secs_f64(1.0 / rate),
            idle_connections: Vec::new(),
        }),
    };

    let (warmup, duration) = match plan.stop {
        StopCondition::Time { warmup, duration } => (warmup, duration),
        StopCondition::EachKeyOnce => (Duration::ZERO, Duration::MAX),
    };
    let mut progress = Progress::new(plan.label, start);
    let mut measuring_since: Option<Instant> = None;
    let mut cpu_before = None;
    let mut next_timeout_check = start + TIMEOUT_CHECK_INTERVAL;

    match &mut generator.schedule {
        Some(schedule) => schedule.idle_connections.extend(0..clients),
        None => connections.iter_mut().for_each(|connection| generator.send(connection, start)),
    }

    loop {
        let now = Instant::now();
        if measuring_since.is_none() && now.duration_since(start) >= warmup {
            cpu_before = match plan.server_pid {
                Some(pid) => Some(process::cpu_time(pid).ok_or(BenchError::NoSuchProcess { pid })?),
                None => None,
            };
            generator.measurement = Measurement::new();
            measuring_since = Some(Instant::now());
        }

        let elapsed = measuring_since.map(|since| now.saturating_duration_since(since));
        let is_over = match plan.stop {
            StopCondition::Time { .. } => elapsed.is_some_and(|elapsed| elapsed >= duration),
            StopCondition::EachKeyOnce => generator.finished >= plan.template.key_space(),
        };
        if is_over {
            let cpu_after = plan.server_pid.and_then(process::cpu_time);
            let mut measurement = generator.measurement;
            measurement.server_cpu = cpu_after.zip(cpu_before).map(|(after, before)| after.saturating_sub(before));
            measurement.elapsed = elapsed.unwrap_or_default();
            return Ok(measurement);
        }

        let fraction = match plan.stop {
            StopCondition::Time { .. } => now.duration_since(start).as_secs_f64() / (warmup + duration).as_secs_f64(),
            StopCondition::EachKeyOnce => generator.finished as f64 / plan.template.key_space() as f64,
        };
        progress.update(now, fraction, || format!("{} requests", generator.measurement.completed));

        let idle_time = generator.send_due(poll.registry(), &mut connections, now)?;
        match poll.poll(&mut events, Some(if plan.spin { Duration::ZERO } else { idle_time })) {
            Err(e) if e.kind() != io::ErrorKind::Interrupted => return Err(BenchError::Poll(e)),
            _ => {}
        }
        for event in &events {
            let index = event.token().0;
            let connection = &mut connections[index];
            let was_busy = connection.is_busy;
            match generator.handle_event(connection, event.is_readable()) {
                EventOutcome::Replace => generator.replace(poll.registry(), connection, index)?,
                EventOutcome::RequestDone if plan.rate.is_none() => {
                    generator.send_on_new_connection(poll.registry(), connection, index, Instant::now())?
                }
                EventOutcome::Keep | EventOutcome::RequestDone => {}
            }
            generator.note_idle(connection, was_busy, index);
        }

        if now >= next_timeout_check {
            next_timeout_check = now + TIMEOUT_CHECK_INTERVAL;
            for (index, connection) in connections.iter_mut().enumerate() {
                if connection.is_busy && now.saturating_duration_since(connection.sent_at) > REQUEST_TIMEOUT {
                    generator.measurement.errors.timeout += 1;
                    generator.finished += 1;
                    generator.replace(poll.registry(), connection, index)?;
                    generator.note_idle(connection, true, index);
                }
            }
        }
    }
}

fn open(registry: &Registry, plan: &V2Plan, index: usize) -> Result<V2Connection, BenchError> {
    let stream = ServerStream::connect(plan.address, plan.tls.as_ref(), registry, index)?;
    let buffer = vec![0; INITIAL_BUFFER_BYTES];
    Ok(V2Connection { stream, buffer, received: 0, unsent: Vec::new(), sent_at: Instant::now(), is_busy: false })
}

impl V2Connection {
    /// Sends the rest of the request until the socket is full. The next event of the socket continues.
    fn flush(&mut self) -> io::Result<()> {
        // rustls accepts only a part of a large request at once.
        while !self.unsent.is_empty() {
            match self.stream.write(&self.unsent) {
                Ok(written) => drop(self.unsent.drain(..written)),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }
}

impl V2Generator<'_> {
    /// Sends the requests that are due, while there are idle connections. Returns the time to wait for events.
    fn send_due(
        &mut self,
        registry: &Registry,
        connections: &mut [V2Connection],
        now: Instant,
    ) -> Result<Duration, BenchError> {
        loop {
            let Some(schedule) = &mut self.schedule else { return Ok(MAX_POLL_TIME) };
            if schedule.next_at > now {
                return Ok(MAX_POLL_TIME.min(schedule.next_at - now));
            }
            let Some(index) = schedule.idle_connections.pop() else { return Ok(MAX_POLL_TIME) };
            schedule.next_at += schedule.interval;
            let connection = &mut connections[index];
            if self.plan.new_connections {
                self.send_on_new_connection(registry, connection, index, now)?;
            } else {
                self.send(connection, now);
            }
        }
    }

    /// Adds a connection to the idle connections of the schedule if its request has just ended.
    fn note_idle(&mut self, connection: &V2Connection, was_busy: bool, index: usize) {
        if let Some(schedule) = &mut self.schedule
            && was_busy
            && !connection.is_busy
        {
            schedule.idle_connections.push(index);
        }
    }

    /// Sends the next request, if there is one.
    fn send(&mut self, connection: &mut V2Connection, now: Instant) {
        let key = match self.plan.stop {
            StopCondition::Time { .. } => self.rng.below(self.template.key_space()),
            StopCondition::EachKeyOnce => {
                self.all_sent = self.next_key >= self.template.key_space();
                self.next_key += 1;
                self.next_key - 1
            }
        };
        connection.is_busy = !self.all_sent;
        if self.all_sent {
            return;
        }
        connection.sent_at = now;
        let request = self.template.request(key);
        // If the socket is full or broken, `handle_event` continues, and reports the error.
        let written = connection.stream.write(request).unwrap_or(0);
        connection.unsent.clear();
        connection.unsent.extend_from_slice(&request[written..]);
        connection.flush().ok();
    }

    fn handle_event(&mut self, connection: &mut V2Connection, is_readable: bool) -> EventOutcome {
        if connection.stream.handle_event().and_then(|()| connection.flush()).is_err() {
            return self.connection_failed(connection);
        }
        if !is_readable {
            return EventOutcome::Keep;
        }

        loop {
            if connection.received == connection.buffer.len() {
                connection.buffer.resize(2 * connection.received, 0);
            }
            let free = connection.buffer.len() - connection.received;
            let read = match connection.stream.read(&mut connection.buffer[connection.received..]) {
                Ok(0) => return self.connection_failed(connection),
                Ok(read) => read,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    // The read may have ended the TLS handshake, after which rustls accepts more of the request.
                    return match connection.flush() {
                        Ok(()) => EventOutcome::Keep,
                        Err(_) => self.connection_failed(connection),
                    };
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                Err(_) => return self.connection_failed(connection),
            };
            connection.received += read;

            match scan_response(&connection.buffer[..connection.received]) {
                ResponseScan::Incomplete => {}
                ResponseScan::Invalid => return self.connection_failed(connection),
                ResponseScan::Complete(response) if connection.is_busy && response.length == connection.received => {
                    let now = Instant::now();
                    self.finished += 1;
                    self.measurement.count(response.status, now.saturating_duration_since(connection.sent_at));
                    connection.received = 0;
                    connection.is_busy = false;
                    if self.plan.new_connections {
                        return EventOutcome::RequestDone;
                    }
                    if response.closes_connection {
                        return EventOutcome::Replace;
                    }
                    if self.schedule.is_none() {
                        self.send(connection, now);
                        // The response causes a new event. Waiting for it here would starve the other connections.
                        return EventOutcome::Keep;
                    }
                }
                // The server sent more than one response.
                ResponseScan::Complete(_) => return self.connection_failed(connection),
            }
            if read < free && connection.stream.short_read_drains() {
                return EventOutcome::Keep;
            }
        }
    }

    fn connection_failed(&mut self, connection: &V2Connection) -> EventOutcome {
        if connection.is_busy {
            self.measurement.errors.connection += 1;
            self.finished += 1;
        }
        EventOutcome::Replace
    }

    /// Replaces a connection that failed or that the server closes. Without a schedule, the new connection sends the next
    /// request.
    fn replace(&mut self, registry: &Registry, connection: &mut V2Connection, index: usize) -> Result<(), BenchError> {
        self.reconnects += 1;
        if self.reconnects > MAX_RECONNECTS {
            let errors = self.measurement.errors.summary();
            return Err(BenchError::ConnectionsClosed { address: self.plan.address, errors });
        }
        if self.schedule.is_some() {
            self.reopen(registry, connection, index)
        } else {
            self.send_on_new_connection(registry, connection, index, Instant::now())
        }
    }

    fn reopen(&mut self, registry: &Registry, connection: &mut V2Connection, index: usize) -> Result<(), BenchError> {
        // An error doesn't matter: closing the old socket removes it from epoll, too.
        registry.deregister(connection.stream.socket()).ok();
        *connection = open(registry, self.plan, index)?;
        Ok(())
    }

    /// Opens a new connection and sends the next request. Its latency includes the time since `started_at`.
    fn send_on_new_connection(
        &mut self,
        registry: &Registry,
        connection: &mut V2Connection,
        index: usize,
        started_at: Instant,
    ) -> Result<(), BenchError> {
        self.reopen(registry, connection, index)?;
        self.send(connection, started_at);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;
    use crate::load::http::{RequestOptions, V2Operation};

    /// Starts a server that sends `response` for each request, and closes a connection after `per_connection` of them.
    fn start_server(response: &'static [u8], per_connection: usize) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                thread::spawn(move || {
                    let (mut stream, mut request) = (stream, [0; 4096]);
                    for _ in 0..per_connection {
                        // Each request of these tests arrives in one read.
                        match stream.read(&mut request) {
                            Ok(1..) if stream.write_all(response).is_ok() => {}
                            _ => return,
                        }
                    }
                });
            }
        });
        address
    }

    fn request_each_key_once(address: SocketAddr, key_space: usize) -> Measurement {
        let template = RequestTemplate::new(&RequestOptions {
            operation: V2Operation::Get,
            host: "h:1",
            user: None,
            prefix: "/p",
            key_space,
            value_size: 1,
            seed: 1,
        });
        let plan = V2Plan {
            template,
            address,
            tls: None,
            new_connections: false,
            rate: None,
            clients: 3,
            seed: 1,
            stop: StopCondition::EachKeyOnce,
            spin: false,
            server_pid: None,
            label: "test",
        };
        run(&plan).expect("the test ends")
    }

    #[test]
    fn each_key_is_requested_once() {
        let address = start_server(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", usize::MAX);
        let measurement = request_each_key_once(address, 100);
        assert_eq!((measurement.completed, measurement.errors.total(), measurement.latency.len()), (100, 0, 100));
    }

    #[test]
    fn error_responses_are_counted_by_status() {
        let response = b"HTTP/1.1 404 X\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n";
        let measurement = request_each_key_once(start_server(response, usize::MAX), 10);
        assert_eq!((measurement.completed, measurement.errors.summary()), (0, "10 x 404".into()));
    }

    #[test]
    fn closed_connections_are_replaced() {
        let address = start_server(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", 5);
        let measurement = request_each_key_once(address, 50);
        // The server may close a connection after the next request was sent, which then fails.
        assert_eq!(measurement.completed + measurement.errors.total(), 50);
        let announced = start_server(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n", 1);
        let measurement = request_each_key_once(announced, 20);
        assert_eq!((measurement.completed, measurement.errors.total()), (20, 0));
    }

    #[test]
    fn invalid_responses_are_connection_errors() {
        let address = start_server(b"SSH-2.0-x\r\n\r\n", usize::MAX);
        let measurement = request_each_key_once(address, 7);
        assert_eq!((measurement.completed, measurement.errors.connection), (0, 7));
    }
}
