//! Measures how long `ringctl get` takes from its start to its exit. Compares ringctl and etcdctl, which run in turns.
//! The rows are for `RESULTS.md`.

#![allow(clippy::disallowed_methods, reason = "a measurement reads the clock")]

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Instant;

use ringd_testkit::bench;
use ringd_testkit::bench::table::{Goal, Table, median, number};

/// The number of runs of each client. With this number, the median varies by a few percent.
const RUNS: usize = 200;
/// The number of runs before the measurement, which fill caches.
const WARM_UP: usize = 10;
/// The goal for `ringctl get`.
const GOAL_MS: f64 = 10.0;

struct Client {
    name: String,
    path: PathBuf,
    flags: &'static [&'static str],
    times_ms: Vec<f64>,
}

impl Client {
    fn new(path: &Path, flags: &'static [&'static str]) -> Client {
        let program = path.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
        let name = [program.as_str()].iter().chain(flags).chain([&"get"]).copied().collect::<Vec<_>>().join(" ");
        Client { name: format!("`{name}`"), path: path.to_owned(), flags, times_ms: Vec::new() }
    }

    fn run(&mut self, endpoint: &str) {
        let mut command = Command::new(&self.path);
        command.args(["--endpoints", endpoint]).args(self.flags).args(["get", "/bench"]).env("ETCDCTL_API", "2");
        let begun = Instant::now();
        let output = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output().expect("the client runs");
        self.times_ms.push(begun.elapsed().as_secs_f64() * 1000.0);
        assert_eq!(output.stdout, b"value\n", "{} answers", self.name);
    }
}

fn main() -> ExitCode {
    let is_bench = std::env::args().any(|arg| arg == "--bench");
    bench::run("ctl_start", is_bench, None, || Ok(measure()))
}

fn measure() -> String {
    let ringctl = ringd_testkit::build_program("ringctl");
    let search = std::env::var_os("PATH").unwrap_or_default();
    let etcdctl = std::env::split_paths(&search).map(|dir| dir.join("etcdctl")).find(|path| path.is_file());
    let instance = ringd_testkit::Instance::new();
    let _server = instance.start();
    let endpoint = format!("http://127.0.0.1:{}", instance.client_port);
    let mut connection = instance.connect();
    assert_eq!(connection.request("PUT", "/v2/keys/bench", "value=value").status, 201);
    let mut clients = Vec::new();
    for path in [Some(&ringctl), etcdctl.as_ref()].into_iter().flatten() {
        clients.push(Client::new(path, &[]));
        clients.push(Client::new(path, &["--no-sync"]));
    }
    for run in 0..RUNS + WARM_UP {
        for client in &mut clients {
            client.run(&endpoint);
            if run + 1 == WARM_UP {
                client.times_ms.clear();
            }
        }
    }
    let mut table = Table::new(&["command", "median ms", "p99 ms", "goal"]);
    for client in &mut clients {
        client.times_ms.sort_by(f64::total_cmp);
        let middle = median(client.times_ms.clone());
        let high = client.times_ms.get(client.times_ms.len() * 99 / 100).copied();
        let goal = if client.path == ringctl { Goal::AtMost(GOAL_MS) } else { Goal::None };
        table.row(vec![client.name.clone(), number(middle, 2), number(high, 2), goal.verdict(middle)]);
    }
    let mut text = format!(
        "# Start of the command line client\n\n`cargo bench --bench ctl_start`: the time from start to exit of a `get` \
         from a local ringd, {RUNS} runs in turns.\n\n{}\n",
        table.markdown()
    );
    if etcdctl.is_none() {
        text.push_str("etcdctl is not installed.\n");
    }
    text
}
