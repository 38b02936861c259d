//! Measures the cost of many connections, many watchers and many expiring keys, and their effect on other clients.
//!
//! If the machine doesn't allow enough file descriptors, the table shows the lower number of connections.
//!
//! `cargo bench --bench scale` prints Markdown for `RESULTS.md`. `-- --help` lists the options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod clients;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use clients::{CLIENTS_PER_ADDRESS, Client, Probe, SlowClients, latencies_between, quantile, request};
use ringd_testkit::bench::cluster::cpu_time;
use ringd_testkit::bench::servers::{Programs, Server, pin};
use ringd_testkit::bench::table::{Goal, Table, median, number};
use ringd_testkit::bench::{self, Error};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The number of waiting watchers.
const WATCHERS: usize = 50_000;
/// The number of watchers of the key that is written.
const FAN_OUT: usize = 10_000;
/// The number of keys that expire in the same second.
const EXPIRING: usize = 100_000;
/// The number of idle connections.
const IDLE: usize = 10_000;
/// The number of clients that send one byte per second.
pub const SLOW_CLIENTS: usize = 1000;
/// File descriptors that are not for the clients of a measurement. ringd reserves up to 384 for files, the executor and
/// rejected clients. The rest is for probes and the connections of [`load`].
const OTHER_DESCRIPTORS: usize = 512;
/// ringd reserves `1 / PEERS_SHARE` of its file descriptors for other members and for metrics. Clients for which the
/// remaining descriptors don't suffice get status 503.
const PEERS_SHARE: usize = 8;
/// The number of connections whose throughput is compared. Each one has one request at a time.
const LOAD: usize = 32;
/// The number of rounds. The table has their median, or the longest time of all rounds.
pub const ROUNDS: usize = 9;
const LOAD_TIME: Duration = Duration::from_millis(1000);
const PROBE_TIME: Duration = Duration::from_millis(500);
const PARTS: [&str; 3] = ["watchers", "expiry", "idle"];

#[derive(Clone, Debug, Parser)]
#[command(name = "scale")]
struct Options {
    /// Measure only these parts, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = PARTS)]
    only: Vec<String>,
    /// Also write the result to this file
    #[arg(long)]
    out: Option<PathBuf>,
    /// Core to which ringd is pinned [default: the last one]
    #[arg(long)]
    core: Option<usize>,
    /// Set by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    bench::run("scale", options.bench, options.out.as_deref(), || measure(&options))
}

fn measure(options: &Options) -> Result<String, Error> {
    let programs = Programs::find(options.core)?;
    pin(std::process::id(), &programs.other_cores())?;
    let max_connections = raise_descriptor_limit();
    let mut table = Table::new(&["measurement", "value", "goal"]);
    let wants = |part: &str| options.only.is_empty() || options.only.iter().any(|p| p == part);
    if wants("watchers") {
        watchers(&programs, max_connections, &mut table)?;
    }
    if wants("expiry") {
        expiry(&programs, &mut table)?;
    }
    if wants("idle") {
        idle(&programs, max_connections, &mut table)?;
    }
    Ok(format!("## Scale\n\nOne ringd on core {}, clients on the others.\n\n{}", programs.core, table.markdown()))
}

/// Raises the limit of file descriptors, which ringd inherits. Returns how many clients a measurement may connect.
fn raise_descriptor_limit() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
    let limit = limit.maximum.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    (limit - limit / PEERS_SHARE).saturating_sub(OTHER_DESCRIPTORS)
}

fn start(programs: &Programs) -> Result<(Server, tempfile::TempDir), Error> {
    let dir = tempfile::tempdir_in(Path::new(env!("CARGO_TARGET_TMPDIR")))?;
    let server = Server::start(&programs.ringd, &dir.path().join("data"))?;
    Ok((server, dir))
}

fn line(table: &mut Table, what: &str, value: Option<f64>, digits: usize, unit: &str, goal: Goal) {
    let figure = format!("{} {unit}", number(value, digits));
    table.row(vec![what.to_owned(), figure, goal.verdict(value)]);
}

/// Measures the memory per waiting watcher, and the time until a write has reached many of them.
fn watchers(programs: &Programs, max_connections: usize, table: &mut Table) -> Result<(), Error> {
    let wanted = WATCHERS.min(max_connections);
    let (server, _dir) = start(programs)?;
    let mut writer = Client::open(server.address, 0)?;
    writer.put("/probe", "value=1")?;
    writer.answer()?;
    let before = server.resident_bytes()?;
    let before_descriptors = descriptors(&server)?;
    let mut waiting = Vec::with_capacity(wanted);
    for watcher in 0..wanted {
        let mut client = Client::open(server.address, watcher)?;
        client.get(&watched(watcher))?;
        waiting.push(client);
    }
    for client in &mut waiting {
        let (status, _) = client.head()?;
        assert_eq!(status, 200, "the watch is accepted");
    }
    let each = (server.resident_bytes()? - before) / wanted as f64;
    let allowed = if wanted < WATCHERS { format!(" (this machine doesn't allow {WATCHERS})") } else { String::new() };
    line(
        table,
        &format!("memory per watcher, with {wanted} watchers{allowed}"),
        Some(each),
        0,
        "B",
        Goal::AtMost(4096.0),
    );

    let many = FAN_OUT.min(wanted);
    for writes in [false, true] {
        let (mut worst, mut middle, mut calm, mut all) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            let probe = Probe::start(server.address, writes)?;
            let started = Instant::now();
            thread::sleep(Duration::from_millis(300));
            let written_at = Instant::now();
            writer.put("/fan/out", "value=1")?;
            // The server sends an event to the watchers in the order of their requests, so the last watcher gets it last.
            waiting[many - 1].event()?;
            let received = Instant::now();
            writer.answer()?;
            thread::sleep(Duration::from_millis(20));
            let taken = probe.stop()?;
            calm.extend(latencies_between(&taken, started, written_at - Duration::from_millis(20)).last().copied());
            let latencies = latencies_between(&taken, written_at, received);
            worst.extend(latencies.last().copied());
            middle.extend(quantile(&latencies, 0.5));
            all.push((received - written_at).as_secs_f64() * 1e3);
            for client in &mut waiting[..many - 1] {
                client.event()?;
            }
            for (watcher, client) in waiting[..many].iter_mut().enumerate() {
                client.get(&watched(watcher))?;
                client.head()?;
            }
        }
        let kind = if writes { "PUT" } else { "GET" };
        let max = worst.iter().copied().reduce(f64::max).map(|micros| micros / 1e3);
        line(
            table,
            &format!("event for {many} watchers during {kind} requests: time until the last watcher has it"),
            median(all),
            1,
            "ms",
            Goal::None,
        );
        line(
            table,
            &format!("… longest {kind} of another client at this time, in {ROUNDS} rounds"),
            max,
            2,
            "ms",
            Goal::AtMost(20.0),
        );
        line(table, &format!("… median {kind} at this time"), median(middle), 0, "µs", Goal::None);
        line(
            table,
            &format!("… longest {kind} before the event"),
            median(calm).map(|micros| micros / 1e3),
            2,
            "ms",
            Goal::None,
        );
    }

    let leaving = Instant::now();
    drop(waiting);
    wait_for_descriptors(&server, before_descriptors)?;
    line(
        table,
        &format!("{wanted} watchers disconnect: time until the server has closed all connections"),
        Some(leaving.elapsed().as_secs_f64() * 1e3),
        0,
        "ms",
        Goal::None,
    );
    server.stop()
}

fn watched(watcher: usize) -> String {
    if watcher < FAN_OUT { "/fan?wait=true&recursive=true".to_owned() } else { format!("/service/{watcher}?wait=true") }
}

/// Measures the effect of many keys that expire in the same second.
fn expiry(programs: &Programs, table: &mut Table) -> Result<(), Error> {
    // The number of pipelined requests. ringd processes up to 256 writes of a connection at the same time.
    const BATCH: usize = 250;
    // The number of connections that write at the same time, and share syncs.
    const WRITERS: usize = 16;
    const _: () = assert!(EXPIRING.is_multiple_of(WRITERS * BATCH), "every batch is full");
    // The keys are written over several seconds, with TTLs that end in the same second.
    const LIFE_SECONDS: u64 = 20;
    let mut programs = programs.clone();
    let history = ["--ringd-history-events", "200000", "--ringd-history-bytes", "1000000000"];
    programs.ringd.flags.extend(history.map(str::to_owned));
    let (server, _dir) = start(&programs)?;
    let writers: Result<Vec<Client>, Error> = (0..WRITERS).map(|_| Client::open(server.address, 0)).collect();
    let mut writers = writers?;
    let started = Instant::now();
    for round in 0..EXPIRING / (WRITERS * BATCH) {
        let elapsed = started.elapsed().as_secs();
        if elapsed + 2 > LIFE_SECONDS {
            return Err("this machine is too slow to write the keys in time".into());
        }
        let form = format!("value=x&ttl={}", LIFE_SECONDS - elapsed);
        for (writer_index, client) in writers.iter_mut().enumerate() {
            let first = (round * WRITERS + writer_index) * BATCH;
            let keys = first..first + BATCH;
            let requests: String = keys.map(|key| request("PUT", &format!("/t/{key}"), &form)).collect();
            client.send(requests.as_bytes())?;
        }
        for client in &mut writers {
            for _ in 0..BATCH {
                assert_eq!(client.answer()?, 201, "a key is created");
            }
        }
    }
    let mut writer = writers.pop().ok_or("no connection")?;
    drop(writers);
    writer.put("/probe", "value=1")?;
    let before = writer.index()?;
    let mut watcher = Client::open(server.address, 0)?;
    watcher.get("/t?wait=true&recursive=true")?;
    watcher.head()?;
    let probe = Probe::start(server.address, false)?;
    let calm = Instant::now();
    watcher.event()?;
    let first = Instant::now();
    while writer.get("/probe").and_then(|()| writer.index())? < before + EXPIRING as u64 {
        thread::sleep(Duration::from_millis(5));
    }
    let last = Instant::now();
    let taken = probe.stop()?;
    let mut events = Vec::with_capacity(EXPIRING);
    for batch in 0..EXPIRING / BATCH {
        let indexes = (0..BATCH).map(|offset| before + 1 + (batch * BATCH + offset) as u64);
        let watches =
            indexes.map(|index| request("GET", &format!("/t?wait=true&recursive=true&waitIndex={index}"), ""));
        writer.send(watches.collect::<String>().as_bytes())?;
        for _ in 0..BATCH {
            events.extend(expirations(&writer.event()?)?);
        }
    }
    let in_order = events.iter().zip(events.iter().skip(1)).all(|(a, b)| a.0 + 1 == b.0 && a.1 <= b.1);
    let figure = format!("{} of {EXPIRING}, {}", events.len(), if in_order { "in order" } else { "out of order" });
    let verdict = if in_order && events.len() == EXPIRING { "all in order: met" } else { "all in order: **missed**" };
    table.row(vec!["expiry events in the history".to_owned(), figure, verdict.to_owned()]);
    let duration_ms = (last - first).as_secs_f64() * 1e3;
    line(
        table,
        &format!("{EXPIRING} keys expire: time from the first to the last event"),
        Some(duration_ms),
        0,
        "ms",
        Goal::None,
    );
    let stall = |from, to| latencies_between(&taken, from, to).last().map(|micros| micros / 1e3);
    line(table, "… longest GET of another client at this time", stall(first, last), 2, "ms", Goal::AtMost(5.0));
    line(
        table,
        "… median GET at this time",
        quantile(&latencies_between(&taken, first, last), 0.5),
        0,
        "µs",
        Goal::None,
    );
    line(table, "… longest GET in the seconds before", stall(calm, first), 2, "ms", Goal::None);
    server.stop()
}

/// The index and the expiration date of each expiry event in a stream. The dates sort as text.
fn expirations(stream: &[u8]) -> Result<Vec<(u64, String)>, Error> {
    let lines = stream.split(|&byte| byte == b'\n').filter(|line| line.starts_with(b"{"));
    lines
        .map(|line| {
            let event: serde_json::Value = serde_json::from_slice(line)?;
            assert_eq!(event["action"], "expire");
            let index = event["node"]["modifiedIndex"].as_u64().ok_or("an index")?;
            let at = event["prevNode"]["expiration"].as_str().ok_or("a deadline")?.trim_end_matches('Z');
            let (seconds, fraction) = at.split_once('.').unwrap_or((at, ""));
            Ok((index, format!("{seconds}.{fraction:0<9}")))
        })
        .collect()
}

/// Measures the server's CPU time per request of [`LOAD`] connections, their requests per second, and the 99th percentile
/// of a probe. Times are in microseconds.
fn load(server: &Server) -> Result<[f64; 3], Error> {
    let clients: Result<Vec<Client>, Error> = (0..LOAD).map(|_| Client::open(server.address, 0)).collect();
    let mut clients = clients?;
    let get = request("GET", "/probe", "");
    let (started, mut answers, cpu_before) = (Instant::now(), 0, cpu_time(server.pid())?);
    while started.elapsed() < LOAD_TIME {
        for client in &mut clients {
            client.send(get.as_bytes())?;
        }
        for client in &mut clients {
            client.answer()?;
            answers += 1;
        }
    }
    let rate = f64::from(answers) / started.elapsed().as_secs_f64();
    let cpu = cpu_time(server.pid())?.saturating_sub(cpu_before);
    let cost = cpu.as_secs_f64() * 1e6 / f64::from(answers);
    drop(clients);
    let probe = Probe::start(server.address, false)?;
    let started = Instant::now();
    thread::sleep(PROBE_TIME);
    let latencies = latencies_between(&probe.stop()?, started, Instant::now());
    Ok([cost, rate, quantile(&latencies, 0.99).ok_or("the probe got no answer")?])
}

/// Compares a load with and without idle and slow connections. Each ratio is from two successive measurements of the
/// same round.
fn idle(programs: &Programs, max_connections: usize, table: &mut Table) -> Result<(), Error> {
    let Some(idle @ 1..) = max_connections.checked_sub(SLOW_CLIENTS).map(|rest| rest.min(IDLE)) else {
        eprintln!("skipped idle connections: raise the limit of open files with `ulimit -Hn`");
        return Ok(());
    };
    let (server, _dir) = start(programs)?;
    // For each round and each set of other connections: the three results of [`load`].
    let mut rounds: Vec<[[f64; 3]; 4]> = Vec::with_capacity(ROUNDS);
    for round in 0..ROUNDS {
        let before = descriptors(&server)?;
        let alone = load(&server)?;
        let mut quiet = Vec::with_capacity(idle);
        for number in 0..idle {
            let mut client = Client::open(server.address, (round + 1) * CLIENTS_PER_ADDRESS + number)?;
            client.get("/probe")?;
            client.answer()?;
            quiet.push(client);
        }
        let with_idle = load(&server)?;
        let slow_clients = SlowClients::start_without_server()?;
        let with_slow_elsewhere = load(&server)?;
        slow_clients.stop()?;
        let slow_clients = SlowClients::start(server.address)?;
        let with_idle_and_slow = load(&server)?;
        slow_clients.stop()?;
        rounds.push([alone, with_idle, with_slow_elsewhere, with_idle_and_slow]);
        drop(quiet);
        wait_for_descriptors(&server, before)?;
    }
    // The number of a load in `rounds`, its name, and the load to compare with. Load 1 differs from load 0 only by the idle
    // connections, and load 3 from load 2 only by the server to which the slow clients send.
    let sides = [
        (0, format!("{LOAD} active connections"), None),
        (1, format!("{LOAD} active and {idle} idle connections"), Some((0, "active connections only"))),
        (
            2,
            format!(
                "{LOAD} active and {idle} idle connections, while {SLOW_CLIENTS} slow clients send to the benchmark"
            ),
            None,
        ),
        (
            3,
            format!(
                "{LOAD} active and {idle} idle connections, and {SLOW_CLIENTS} slow clients that send a byte per second"
            ),
            Some((2, "slow clients that send to the benchmark")),
        ),
    ];
    for (side, name, other) in sides {
        let of = |figure: usize| median(rounds.iter().map(|round| round[side][figure]).collect());
        line(table, &format!("{name}: server CPU time per GET"), of(0), 1, "µs", Goal::None);
        line(table, "… GET/s (limited by the single client thread)", of(1), 0, "", Goal::None);
        line(table, "… GET p99 of a single client", of(2), 0, "µs", Goal::None);
        if let Some((other, baseline)) = other {
            let share =
                |figure: usize| median(rounds.iter().map(|round| round[side][figure] / round[other][figure]).collect());
            line(table, &format!("… server CPU time compared with {baseline}"), share(0), 2, "×", Goal::AtMost(1.1));
            line(table, &format!("… GET/s compared with {baseline}"), share(1), 2, "×", Goal::AtLeast(0.9));
            line(table, &format!("… p99 compared with {baseline}"), share(2), 2, "×", Goal::None);
        }
    }
    server.stop()
}

/// The number of file descriptors that the server has open.
fn descriptors(server: &Server) -> Result<usize, Error> {
    Ok(std::fs::read_dir(format!("/proc/{}/fd", server.pid()))?.count())
}

/// Waits until the server has at most this many file descriptors open.
fn wait_for_descriptors(server: &Server, max_descriptors: usize) -> Result<(), Error> {
    let started = Instant::now();
    while descriptors(server)? > max_descriptors {
        thread::sleep(Duration::from_millis(1));
        if started.elapsed() > Duration::from_secs(60) {
            return Err("the server doesn't close the connections of clients that have disconnected".into());
        }
    }
    Ok(())
}
