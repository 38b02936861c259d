//! Measures how much searches in the key history of a server delay the reads of other clients.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use ringd_testkit::bench::Error;
use ringd_testkit::bench::ringbench::{Ringbench, figure};
use ringd_testkit::bench::servers::{Programs, Server};
use ringd_testkit::bench::table::{Goal, Table, median, number};
use ringd_testkit::{StopOnDrop, connect_from};

use crate::Options;

const SEARCHES: u8 = 10;
/// The key was never written, so that each search covers the whole history.
const SEARCH: &[u8] = b"GET /history?key=/never HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";

/// Compares the latency of GETs with and without searches that run all the time. `dir` is a data directory with a long log.
pub fn measure(options: &Options, programs: &Programs, ringbench: &Ringbench, dir: &Path) -> Result<String, Error> {
    let server = Server::start(&programs.ringd, dir)?;
    let mut table = Table::new(&["load", "p99 ms", "p99 ms with searches", "median ratio", "searches", "goal"]);
    let loads: [(&str, &[&str]); 2] = [
        ("64 connections, as fast as possible", &["--clients=64"]),
        ("10,000 GET/s", &["--clients=16", "--rate=10000"]),
    ];
    for (name, load) in loads {
        let p99_ms = || -> Result<f64, Error> {
            let report = ringbench.report(server.pinned, |command| {
                command.args(["get", "--no-fill", "--key-space=1000", "--warmup=500ms"]).args(load);
                command.arg(format!("--target=http://{}", server.address));
                command.arg(format!("--duration={}s", options.seconds));
            })?;
            Ok(figure(&report["latency_us"]["p99"])? / 1000.0)
        };
        let (mut alone, mut with_searches, mut completed) = (Vec::new(), Vec::new(), 0);
        for _ in 0..options.pairs {
            alone.push(p99_ms()?);
            let (p99_ms, searches) = while_searching(&server, p99_ms)?;
            with_searches.push(p99_ms);
            completed += searches;
        }
        let ratio = median(with_searches.iter().zip(&alone).map(|(with, without)| with / without).collect());
        table.row(vec![
            name.to_owned(),
            number(median(alone), 3),
            number(median(with_searches), 3),
            number(ratio, 3),
            completed.to_string(),
            Goal::AtMost(1.05).verdict(ratio),
        ]);
    }
    Ok(format!("\n## Reads during {SEARCHES} searches in the key history\n\n{}", table.markdown()))
}

/// Calls `measure` while several clients search. Returns its result and the number of searches.
fn while_searching(server: &Server, measure: impl Fn() -> Result<f64, Error>) -> Result<(f64, u32), Error> {
    let stop = &AtomicBool::new(false);
    thread::scope(|scope| {
        let clients: Vec<_> = (0..SEARCHES).map(|client| scope.spawn(move || search(server, client, stop))).collect();
        let result = {
            let _stop = StopOnDrop(stop);
            measure()?
        };
        let searches = clients.into_iter().map(|client| client.join().map_err(|_| "a client panicked")?);
        Ok((result, searches.sum::<Result<u32, Error>>()?))
    })
}

/// Repeats a search until `stop` is set, and completes the last one. Returns the number of searches.
fn search(server: &Server, client: u8, stop: &AtomicBool) -> Result<u32, Error> {
    let mut searches = 0;
    while !stop.load(Ordering::Relaxed) {
        // Without auth, each address counts as a user, and a user runs only one search at a time.
        let mut stream = connect_from([127, 0, 1, client + 1], server.address.port())?;
        stream.write_all(SEARCH)?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        if !response.starts_with("HTTP/1.1 200") || !response.contains(r#""end":true"#) {
            return Err(format!("a search failed: {response}").into());
        }
        searches += 1;
    }
    Ok(searches)
}
