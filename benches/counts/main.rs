//! Counts the instructions and the system calls of a few requests, and fails if this build needs more than an earlier one.
//!
//! `.ci/run soak counts` builds both servers and runs this program. `EARLIER_BIN` names the earlier build, and `RINGD_BIN` may name
//! another build than that of this profile.
//!
//! Unlike times, counts hardly depend on the machine's load, as long as the server always gets the same batches and doesn't busy-wait.
//! Timers and the moment at which the disk completes a write still change them a little. So both builds are measured in turns, and
//! a count may exceed the earlier one by a margin.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod client;
mod counter;
mod requests;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;

use client::Client;
use counter::{Counted, Counts, TIMED_OUT, Tool};
use requests::{CASES, Case};
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::bench::servers::Programs;
use ringd_testkit::bench::table::{Goal, Table, number};
use ringd_testkit::bench::{self, Error};

/// The cheapest round counts, because timers, delays and occasional background work only add to a round.
const ROUNDS: usize = 12;

fn main() -> ExitCode {
    bench::run("counts", std::env::args().any(|argument| argument == "--bench"), None, compare)
}

fn compare() -> Result<String, Error> {
    let programs = Programs::find(None)?;
    let earlier = programs.earlier.ok_or("set EARLIER_BIN to an optimized build of the last release")?;
    let (builds, certificates) = ([&*programs.ringd.path, &earlier.path], CertificateFiles::new());

    let mut table = Table::new(&["request", "count", "this build", "earlier", "ratio", "limit"]);
    let (mut by_name, mut exceeded) = (String::new(), Vec::new());
    for (tool, unit, digits, ratio_max) in
        [(Tool::Callgrind, "instructions", 0, 1.1), (Tool::Strace, "system calls", 2, 1.3)]
    {
        for (case, counts) in CASES.iter().zip(count(tool, builds, &certificates)?) {
            let [this, earlier] = counts.each_ref().map(total);
            let ratio = this / earlier;
            let figures = [number(Some(this), digits), number(Some(earlier), digits), number(Some(ratio), 3)];
            let limit = Goal::AtMost(ratio_max).verdict(Some(ratio));
            table.row([&[case.name.to_owned(), unit.to_owned()][..], &figures, &[limit]].concat());

            if ratio > ratio_max {
                exceeded.push(format!("{unit} of {}", case.name));
            }
            if tool == Tool::Strace && case.calls == 1 {
                by_name += &format!("\n{}", system_calls_by_name(case, &counts));
            }
        }
    }

    let text = format!("Counts for each request, in all threads:\n\n{}{by_name}", table.markdown());
    if exceeded.is_empty() {
        return Ok(text);
    }
    Err(format!("{text}\nthese counts exceed those of the earlier build: {}", exceeded.join("; ")).into())
}

/// For each case and each build, the counts of one request.
fn count(tool: Tool, builds: [&Path; 2], certificates: &CertificateFiles) -> Result<Vec<[Counts; 2]>, Error> {
    let [this, earlier] = builds.map(|program| Counted::start(tool, program, certificates));
    let mut servers = [this?, earlier?];

    let count_case = |case: &Case| {
        let [this, earlier] = servers.each_ref().map(|server| Client::warmed_up(server, case, certificates));
        let (mut clients, mut rounds) = ([this?, earlier?], [Vec::new(), Vec::new()]);
        for _ in 0..ROUNDS {
            for ((server, client), rounds) in servers.iter_mut().zip(&mut clients).zip(&mut rounds) {
                let mut counts = server.count(|| client.run_round())?;
                counts.values_mut().for_each(|count| *count /= (case.batches * case.calls) as f64);
                rounds.push(counts);
            }
        }
        Ok(rounds.map(|mut rounds| {
            rounds.sort_by(|one, other| total(one).total_cmp(&total(other)));
            let totals: Vec<f64> = rounds.iter().map(total).collect();
            eprintln!("counts: the rounds of {} under {tool:?}: {totals:.2?}", case.name);
            rounds.swap_remove(0)
        }))
    };
    CASES.iter().map(count_case).collect()
}

/// Leaves out the waits that have timed out, whose number follows the duration of a round.
fn total(counts: &Counts) -> f64 {
    counts.iter().filter(|(name, _)| !name.ends_with(TIMED_OUT)).map(|(_, count)| count).sum()
}

fn system_calls_by_name(case: &Case, counts: &[Counts; 2]) -> String {
    let mut table = Table::new(&[&format!("system calls of {}", case.name), "this build", "earlier"]);
    let mut add = |name: &str, figures: [f64; 2]| {
        table.row([&[name.to_owned()][..], &figures.map(|figure| number(Some(figure), 2))].concat());
    };
    for name in counts.iter().flat_map(Counts::keys).collect::<BTreeSet<_>>() {
        add(name, counts.each_ref().map(|counts| counts.get(name).copied().unwrap_or_default()));
    }
    add("all", counts.each_ref().map(|counts| counts.values().sum()));
    table.markdown()
}
