//! Measures how long a server takes to find the last changes of one key in a long log.

use std::path::Path;
use std::time::{Duration, Instant};

use ringd_testkit::Client;
use ringd_testkit::bench::Error;
use ringd_testkit::bench::servers::{Programs, Server};
use ringd_testkit::bench::table::{Goal, Table, median, number};

use crate::Options;
use crate::log::{self, LogPlan};

/// The limit for the start, which applies the whole log and writes the change index, and for a search.
const PATIENCE: Duration = Duration::from_secs(600);

/// `dir` must not exist.
pub fn measure(options: &Options, dir: &Path) -> Result<String, Error> {
    let entries = options.search_entries;
    log::create(dir, LogPlan { entries, value_bytes: 100, both_apis: true })?;

    let mut ringd = Programs::find(options.core)?.ringd;
    ringd.start_limit = PATIENCE;
    // The times in the log are years ago, and its length must not depend on the share of the history on this disk.
    ringd.flags.push("--max-snapshots=0".into());
    let server = Server::start(&ringd, dir)?;

    let mut table = Table::new(&["key", "entries in the history", "changes", "s", "goal"]);
    for (name, key) in
        [("of the v2 API", "/bench/00001"), ("of the v3 API", "/bench/00002"), ("never written", "/never")]
    {
        let (mut seconds, mut text) = (Vec::new(), String::new());
        for _ in 0..options.runs.max(1) {
            let mut client = Client::connect(server.address, PATIENCE)?;
            let started = Instant::now();
            client.try_send(format!("GET /history?key={key} HTTP/1.1\r\nHost: localhost\r\n\r\n"))?;
            text = client.try_receive(false)?.text();
            seconds.push(started.elapsed().as_secs_f64());
        }

        let end: serde_json::Value = serde_json::from_str(text.lines().last().unwrap_or_default())?;
        let begin = end["begin"]["raft"].as_u64().ok_or_else(|| format!("a search failed: {end}"))?;
        let seconds = median(seconds);
        table.row(vec![
            name.to_owned(),
            entries.saturating_sub(begin).to_string(),
            (text.lines().count() - 1).to_string(),
            number(seconds, 3),
            Goal::AtMost(0.3).verdict(seconds),
        ]);
    }
    Ok(format!("\n## The last changes of one key\n\n{}", table.markdown()))
}
