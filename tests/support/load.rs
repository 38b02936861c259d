//! Sends as many writes as the connections take, and measures the server meanwhile.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::{Client, form_head, metric};

/// If this many bytes wait for the socket buffer of a connection, the connection gets no further requests.
const QUEUE_BYTES_MAX: usize = 256 << 10;
/// Requests write these keys in turn, so that the amount of data stays the same.
const KEYS: u64 = 1000;
/// The pause after each round over all connections, in which members on the same processor can run.
const ROUND_PAUSE: Duration = Duration::from_micros(500);
/// The pause between two measured reads, which keeps the load of these reads low.
const READ_PAUSE: Duration = Duration::from_millis(2);
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub struct WriteLoad {
    pub to: SocketAddr,
    pub connections: usize,
    pub value_bytes: usize,
    /// Requests per connection that may wait for a response.
    pub depth: usize,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct WriteCounts {
    pub sent: u64,
    /// Responses with status 200 or 201.
    pub accepted: u64,
    /// Responses with status 503.
    pub refused: u64,
    /// Responses with another status.
    pub other: u64,
    /// Lost connections.
    pub broken: u64,
    pub seconds: f64,
}

struct LoadConnection {
    stream: TcpStream,
    queue: VecDeque<u8>,
    /// The end of the received bytes, which may hold a part of a status line.
    tail: Vec<u8>,
    /// Requests without a response.
    pending: usize,
}

impl LoadConnection {
    fn open(to: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(to)?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        Ok(Self { stream, queue: VecDeque::new(), tail: Vec::new(), pending: 0 })
    }

    fn write(&mut self) -> io::Result<()> {
        while !self.queue.is_empty() {
            match self.stream.write(self.queue.as_slices().0) {
                Ok(sent) => drop(self.queue.drain(..sent)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Counts status lines. No value contains text like them, so the responses need not be parsed.
    fn read(&mut self, chunk: &mut [u8], counts: &mut WriteCounts) -> io::Result<()> {
        const MARK: &[u8] = b"HTTP/1.1 ";
        const LINE: usize = MARK.len() + 3;
        loop {
            let read = match self.stream.read(chunk) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            self.tail.extend_from_slice(&chunk[..read]);
            let mut at = 0;
            while let Some(found) = memchr::memmem::find(&self.tail[at..], MARK).map(|found| at + found) {
                let Some(status) = self.tail.get(found + MARK.len()..found + LINE) else { break };
                match status {
                    b"200" | b"201" => counts.accepted += 1,
                    b"503" => counts.refused += 1,
                    _ => counts.other += 1,
                }
                self.pending = self.pending.saturating_sub(1);
                at = found + LINE;
            }
            let keep = (self.tail.len() - at).min(LINE - 1);
            self.tail.drain(..self.tail.len() - keep);
        }
    }
}

/// A thread that sends a [`WriteLoad`].
struct LoadThread {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<io::Result<WriteCounts>>,
}

impl LoadThread {
    fn start(load: WriteLoad) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        Self { stop, thread: thread::spawn(move || run(load, &stopped)) }
    }

    fn stop(self) -> io::Result<WriteCounts> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("the load does not panic")
    }
}

fn run(load: WriteLoad, stop: &AtomicBool) -> io::Result<WriteCounts> {
    let connections: io::Result<Vec<_>> = (0..load.connections).map(|_| LoadConnection::open(load.to)).collect();
    let mut connections = connections?;
    let form = format!("value={}", "x".repeat(load.value_bytes));
    let request = |key| form_head("PUT", &format!("/v2/keys/flood/{key}"), form.len()) + &form;
    let requests: Vec<String> = (0..KEYS).map(request).collect();
    let mut counts = WriteCounts::default();
    let begun = Instant::now();
    let mut chunk = vec![0; 256 << 10];
    while !stop.load(Ordering::Relaxed) {
        for connection in &mut connections {
            while connection.pending < load.depth && connection.queue.len() < QUEUE_BYTES_MAX {
                connection.queue.extend(requests[(counts.sent % KEYS) as usize].as_bytes());
                connection.pending += 1;
                counts.sent += 1;
            }
            if connection.write().and_then(|()| connection.read(&mut chunk, &mut counts)).is_err() {
                counts.broken += 1;
                *connection = LoadConnection::open(load.to)?;
            }
        }
        thread::sleep(ROUND_PAUSE);
    }
    counts.seconds = begun.elapsed().as_secs_f64();
    Ok(counts)
}

/// Sends a request for one key. Returns the milliseconds until the response, and its status.
fn measure(client: &mut Client, method: &str, form: &str) -> io::Result<(f64, u16)> {
    let begun = Instant::now();
    let response = client.try_request(method, "/v2/keys/probe", form)?;
    Ok((begun.elapsed().as_secs_f64() * 1e3, response.status))
}

/// The value below which this share of the values lies. NaN if there are no values.
pub fn quantile(values: &[f64], share: f64) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let at = ((values.len() as f64 * share) as usize).min(values.len().saturating_sub(1));
    values.get(at).copied().unwrap_or(f64::NAN)
}

/// The resident memory of a process in bytes.
pub fn resident(pid: u32) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_ascii_whitespace().next()?.parse::<f64>().ok());
    kib.map_or(f64::NAN, |kib| kib * 1024.0)
}

/// Measurements during an overload, in milliseconds and bytes.
#[derive(Debug)]
pub struct OverloadReport {
    pub counts: WriteCounts,
    /// The largest resident memory of the overloaded member, and that before the load.
    pub resident: f64,
    pub resident_before: f64,
    /// The Raft terms of all members before and after the load.
    pub terms: (Vec<f64>, Vec<f64>),
    /// Heartbeats that the leader sent too late.
    pub late_heartbeats: f64,
    /// The duration of each GET during the load.
    pub gets: Vec<f64>,
    /// The median duration of PUTs before the load.
    pub put_before: f64,
    /// The time from the end of the load to the first successful PUT that took at most twice `put_before`. `None` if
    /// there was no such PUT within the `patience` of [`overload`].
    pub recovered_after: Option<Duration>,
}

/// Sends the load to a leader for `time`. `pid` is the leader's process, `members` are the client addresses of all
/// members, and `patience` limits the wait for the recovery.
pub fn overload(
    load: WriteLoad,
    pid: u32,
    members: &[SocketAddr],
    time: Duration,
    patience: Duration,
) -> io::Result<OverloadReport> {
    const PUTS_BEFORE: usize = 200;
    let member_metric = |member, name| -> io::Result<f64> {
        Ok(metric(&Client::connect(member, RESPONSE_TIMEOUT)?.try_request("GET", "/metrics", "")?.text(), name))
    };
    let terms = || members.iter().map(|&member| member_metric(member, "ringd_raft_term")).collect::<io::Result<_>>();
    let late = || member_metric(load.to, "etcd_server_heartbeat_send_failures_total");
    let mut writer = Client::connect(load.to, RESPONSE_TIMEOUT)?;
    let puts: io::Result<Vec<f64>> = (0..PUTS_BEFORE).map(|_| Ok(measure(&mut writer, "PUT", "value=1")?.0)).collect();
    let put_before = quantile(&puts?, 0.5);
    let (terms_before, late_before, resident_before) = (terms()?, late()?, resident(pid));
    let mut reader = Client::connect(load.to, RESPONSE_TIMEOUT)?;
    let load = LoadThread::start(load);
    let begun = Instant::now();
    let (mut gets, mut resident_max, mut resident_read) = (Vec::new(), resident_before, begun);
    while begun.elapsed() < time {
        gets.push(measure(&mut reader, "GET", "")?.0);
        if resident_read.elapsed() >= MEMORY_INTERVAL {
            resident_read = Instant::now();
            resident_max = resident_max.max(resident(pid));
        }
        thread::sleep(READ_PAUSE);
    }
    let counts = load.stop()?;
    let ended = Instant::now();
    let recovered_after = loop {
        let (duration, status) = measure(&mut writer, "PUT", "value=1")?;
        if duration <= 2.0 * put_before && status < 300 {
            break Some(ended.elapsed());
        }
        if ended.elapsed() > patience {
            break None;
        }
    };
    Ok(OverloadReport {
        counts,
        resident: resident_max,
        resident_before,
        terms: (terms_before, terms()?),
        late_heartbeats: late()? - late_before,
        gets,
        put_before,
        recovered_after,
    })
}
