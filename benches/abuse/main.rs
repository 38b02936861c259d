//! Measures how long other clients wait while one client sends the most expensive requests. Compares ringd and etcd.
//!
//! Each measurement uses a new server. The waiting client reads one small key again and again on its own connection.
//!
//! `cargo bench --profile dist --bench abuse` prints Markdown for `RESULTS.md`. `-- --help` lists the options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use ringd_testkit::bench::servers::{Program, Programs, Server, pin};
use ringd_testkit::bench::table::{Goal, Table, median, number};
use ringd_testkit::bench::{self, Error};
use ringd_testkit::{Client, HttpResponse};

/// The longest time that other clients should wait.
const WAIT_MS_MAX: f64 = 20.0;
/// The number of keys in the large directory.
const KEYS: usize = 100_000;
/// The number of nodes in the large tree. Most are directories.
const NODES: usize = 1_000_000;
/// The number of nodes on each path of the large tree: directories, and a key at the end.
const LEVELS: usize = 40;
/// The number of requests that are sent before their answers are read.
const PIPELINED: usize = 100;
/// The pause between two requests of the waiting client, so that it adds little load.
const PAUSE: Duration = Duration::from_micros(200);
const ANSWER_LIMIT: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, Parser)]
#[command(name = "abuse")]
struct Options {
    /// Number of rounds. The medians are reported
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Measure only scenarios whose names contain this text
    #[arg(long)]
    only: Option<String>,
    /// Set by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

/// The content of the store at the beginning.
#[derive(Clone, Copy, Debug, PartialEq)]
enum StoreContents {
    Nothing,
    Keys,
    Nodes,
}

struct Scenario {
    name: &'static str,
    stored: StoreContents,
    run: fn(&mut Client) -> Result<(), Error>,
}

const SCENARIOS: [Scenario; 9] = [
    Scenario {
        name: "1,000 reads of one key",
        stored: StoreContents::Nothing,
        run: |client| repeat(client, "GET", "/key", 1000),
    },
    Scenario {
        name: "20 simultaneous HEADs of a directory with 100,000 keys",
        stored: StoreContents::Keys,
        run: |client| repeat(client, "HEAD", "/full?recursive=true&sorted=true", 20),
    },
    Scenario {
        name: "sorted GET of a directory with 100,000 keys",
        stored: StoreContents::Keys,
        run: |client| repeat(client, "GET", "/full?recursive=true&sorted=true", 1),
    },
    Scenario {
        name: "GET of a tree of a million nodes",
        stored: StoreContents::Nodes,
        run: |client| repeat(client, "GET", "/large?recursive=true", 1),
    },
    Scenario {
        name: "HEAD of a tree of a million nodes",
        stored: StoreContents::Nodes,
        run: |client| repeat(client, "HEAD", "/large?recursive=true", 1),
    },
    Scenario {
        name: "DELETE of a tree of a million nodes",
        stored: StoreContents::Nodes,
        run: |client| repeat(client, "DELETE", "/large?recursive=true", 1),
    },
    Scenario { name: "expiration of a tree of a million nodes", stored: StoreContents::Nodes, run: expire },
    Scenario { name: "a content type with 11,000 parameters", stored: StoreContents::Nothing, run: many_parameters },
    Scenario { name: "10 MiB of JSON to `/config/local/log`", stored: StoreContents::Nothing, run: long_json },
];

fn main() -> ExitCode {
    let options = Options::parse();
    bench::run("abuse", options.bench, None, || measure(&options))
}

fn measure(options: &Options) -> Result<String, Error> {
    let programs = Programs::find(None)?;
    let dir = tempfile::Builder::new().prefix("abuse-").tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let mut text = format!(
        "# Expensive requests\n\n`cargo bench --profile dist --bench abuse`: the longest time that a client waited for a small key during the \
         expensive requests of another client. Medians of {} rounds, each with new servers.\n\n",
        options.rounds
    );
    let mut table = Table::new(&[
        "expensive requests",
        "ringd: longest wait ms",
        "goal",
        "ringd: longest stall ms",
        "etcd: longest wait ms",
    ]);
    for scenario in &SCENARIOS {
        if options.only.as_ref().is_some_and(|only| !scenario.name.contains(only)) {
            continue;
        }
        eprintln!("abuse: {}", scenario.name);
        let mut waits: [Vec<f64>; 2] = Default::default();
        let mut stalls = Vec::new();
        for round in 0..options.rounds {
            for (side, program) in [Some(&programs.ringd), programs.etcd.as_ref()].into_iter().enumerate() {
                let Some(program) = program else { continue };
                let data_dir = dir.path().join(format!("{side}-{round}"));
                let (wait, stall) = match run_scenario(&programs, program, scenario, data_dir) {
                    // etcd answers some of these requests with an error, after its own time limit.
                    Err(error) if side == 1 => {
                        eprintln!("abuse: etcd has failed: {error}");
                        continue;
                    }
                    result => result?,
                };
                waits[side].push(wait);
                stalls.extend(stall.filter(|_| side == 0));
            }
        }
        let [ringd, etcd] = waits.map(median);
        let goal = Goal::AtMost(WAIT_MS_MAX).verdict(ringd);
        table.row(vec![scenario.name.to_owned(), number(ringd, 1), goal, number(median(stalls), 1), number(etcd, 1)]);
    }
    text.push_str(&table.markdown());
    Ok(text)
}

/// Runs a scenario on a new server. Returns how long another client waited at most, and the longest stall of ringd's
/// event loop since the start of the server (`None` for etcd), in milliseconds.
fn run_scenario(
    programs: &Programs,
    program: &Program,
    scenario: &Scenario,
    data_dir: PathBuf,
) -> Result<(f64, Option<f64>), Error> {
    // Processes and threads inherit the permitted cores when they start: etcd may use all of them, and the clients of
    // ringd don't use its core.
    pin(std::process::id(), &programs.all_cores())?;
    let server = Server::start(program, &data_dir)?;
    if server.pinned {
        pin(std::process::id(), &programs.other_cores())?;
    }
    let open = || Client::connect(server.address, ANSWER_LIMIT);
    let mut client = open()?;
    repeat(&mut client, "PUT", "/key?value=1", 1)?;
    fill_store(&mut client, scenario.stored)?;
    let done = AtomicBool::new(false);
    let wait = thread::scope(|scope| {
        let mut other = open()?;
        let done = &done;
        let waits = scope.spawn(move || -> Result<Duration, Error> {
            let mut longest = Duration::ZERO;
            while !done.load(Ordering::Relaxed) {
                let begun = Instant::now();
                other.try_request("GET", "/v2/keys/key", "")?;
                longest = longest.max(begun.elapsed());
                thread::sleep(PAUSE);
            }
            Ok(longest)
        });
        let result = (scenario.run)(&mut client);
        done.store(true, Ordering::Relaxed);
        result?;
        waits.join().map_err(|_| "the waiting client panicked")?
    })?;
    let stall = Some(server.longest_stall_ms()?).filter(|ms| !ms.is_nan());
    server.stop()?;
    std::fs::remove_dir_all(&data_dir)?;
    Ok((wait.as_secs_f64() * 1e3, stall))
}

fn request_line(method: &str, target: &str) -> String {
    format!("{method} /v2/keys{target} HTTP/1.1\r\nHost: x\r\n\r\n")
}

/// Sends the requests without waiting for single answers. All must succeed.
fn send_all(client: &mut Client, requests: &[String]) -> Result<(), Error> {
    for batch in requests.chunks(PIPELINED) {
        client.try_send(batch.concat().as_bytes())?;
        for request in batch {
            let answer = client.try_receive(request.starts_with("HEAD "))?;
            expect_success(&answer)?;
        }
    }
    Ok(())
}

fn expect_success(answer: &HttpResponse) -> Result<(), Error> {
    if answer.status / 100 == 2 { Ok(()) } else { Err(format!("status {}", answer.status).into()) }
}

fn repeat(client: &mut Client, method: &str, target: &str, times: usize) -> Result<(), Error> {
    send_all(client, &vec![request_line(method, target); times])
}

fn fill_store(client: &mut Client, stored: StoreContents) -> Result<(), Error> {
    let deep = "/d".repeat(LEVELS - 2);
    let requests: Vec<String> = match stored {
        StoreContents::Nothing => Vec::new(),
        StoreContents::Keys => (0..KEYS).map(|key| request_line("PUT", &format!("/full/{key}?value=1"))).collect(),
        StoreContents::Nodes => {
            (0..NODES / LEVELS).map(|key| request_line("PUT", &format!("/large/{key}{deep}/k?value=1"))).collect()
        }
    };
    send_all(client, &requests)
}

fn expire(client: &mut Client) -> Result<(), Error> {
    repeat(client, "PUT", "/large?dir=true&prevExist=true&ttl=1", 1)?;
    while client.try_request("GET", "/v2/keys/large", "")?.status != 404 {
        thread::sleep(Duration::from_millis(20));
    }
    // ringd frees the nodes of the expired tree in steps afterwards. The measurement includes this time.
    thread::sleep(Duration::from_millis(500));
    Ok(())
}

fn many_parameters(client: &mut Client) -> Result<(), Error> {
    let parameters: String = (0..11_000).map(|name| format!(";{name:x}=1")).collect();
    client.try_send(
        format!(
            "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded{parameters}\r\n\
             Content-Length: 7\r\n\r\nvalue=1"
        )
        .as_bytes(),
    )?;
    // Some servers accept this request, and others refuse it.
    client.try_receive(false)?;
    Ok(())
}

fn long_json(client: &mut Client) -> Result<(), Error> {
    let json = format!("{{\"a\":[{}{{}}]}}", "{\"\":0},".repeat((10 << 20) / 7 - 2));
    let head = format!("PUT /config/local/log HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n", json.len());
    client.try_send(head.as_bytes())?;
    // A server may refuse the request before it has read everything.
    let _ = client.try_send(json.as_bytes());
    let _ = client.try_receive(false);
    Ok(())
}
