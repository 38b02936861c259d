//! Sends the same random calls of the v3 API to a real etcd and to ringd, and compares their responses, their errors and the
//! boundaries of their messages. `accepted.rs` has the differences that don't fail the test.
//!
//! `steps.rs` decides what happens next, and `requests.rs` draws the requests. `tests/README.md` lists the variables.

pub mod accepted;
mod call;
mod requests;
mod server;
mod steps;
mod watches;

use std::collections::BTreeMap;
use std::path::PathBuf;

use ringd_messages::v3::Method;
use ringd_testkit::installed_path;
use serde_json::Value;

use accepted::{ACCEPTED, Case, Rule, Situation};
use call::{Call, Outcome, outcome};
use requests::Requests;
use server::Server;
use watches::WatchStream;

/// A report cuts its values to this number of characters.
const SHOWN_CHARS_MAX: usize = 1500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Alone,
    Trial,
}

/// Each pair has etcd first.
struct Run {
    seed: u64,
    servers: [Server; 2],
    watches: Option<[WatchStream; 2]>,
    /// The last request for a watch, by the user of the streams.
    last_watch: Call,
    draw: Requests,
    situation: Situation,
    calls: usize,
    /// How often each method has succeeded, and each accepted difference has applied.
    counts: BTreeMap<&'static str, usize>,
}

/// Compares at least this number of calls.
pub fn run(mode: Mode, seed: u64, calls: usize) {
    let program = std::env::var_os("ETCD_BIN").map_or_else(|| installed_path("etcd-3.5/etcd"), PathBuf::from);
    let etcd = Server::alone(&program);
    let ringd = if mode == Mode::Trial { Server::in_trial(&program) } else { Server::alone(&server::ringd()) };
    let situation = Situation { minor: etcd.minor(), is_trial: mode == Mode::Trial, ..Situation::default() };
    assert!(situation.minor >= 5, "the test needs etcd 3.5 or later");

    let (draw, counts) = (Requests::new(seed), BTreeMap::new());
    let last_watch = Call::new(Method::Watch, &());
    let mut run = Run { seed, servers: [etcd, ringd], watches: None, last_watch, draw, situation, calls: 0, counts };
    run.prepare();
    while run.calls < calls {
        run.round();
    }
    println!("{mode:?}, seed {seed}, etcd 3.{}: {} calls, {:?}", run.situation.minor, run.calls, run.counts);
}

impl Run {
    /// Makes a call at both servers. Returns etcd's last message if the call succeeds.
    fn call(&mut self, call: &Call) -> Option<Value> {
        if self.avoids(call) {
            return None;
        }

        // The messages of a stream add up to the response of `Range`, which older versions have.
        let lacks_stream = call.method == Method::RangeStream && self.situation.minor < 7;
        let for_etcd = Call { method: if lacks_stream { Method::Range } else { call.method }, ..call.clone() };
        let streams = [self.servers[0].start(&for_etcd), self.servers[1].start(call)];
        let outcomes = [outcome(for_etcd.method, &streams[0]), outcome(call.method, &streams[1])];

        let last = outcomes[0].as_ref().ok().and_then(|messages| messages.last().cloned());
        self.calls += 1;
        self.compare(call, outcomes);
        last
    }

    fn avoids(&mut self, call: &Call) -> bool {
        let case = Case::new(call, &self.situation);
        let avoided = ACCEPTED.iter().find(|(_, rule)| matches!(rule, Rule::Avoid(applies) if applies(&case)));
        avoided.map(|(name, _)| *self.counts.entry(name).or_default() += 1).is_some()
    }

    fn compare(&mut self, call: &Call, mut outcomes: [Outcome; 2]) {
        *self.counts.entry(if outcomes[0].is_ok() { call.method.names().1 } else { "errors" }).or_default() += 1;
        if outcomes[0] == outcomes[1] {
            return;
        }

        let case = Case::new(call, &self.situation);
        for (name, rule) in ACCEPTED {
            let Rule::Mask(mask) = rule else { continue };
            mask(&case, &mut outcomes);
            if outcomes[0] == outcomes[1] {
                *self.counts.entry(name).or_default() += 1;
                return;
            }
        }

        let [etcd, ringd] = outcomes.map(|outcome| outcome.map_or_else(Value::from, Value::from));
        panic!(
            "DIFFERENTIAL_SEED={}, call {}, revision {}, compacted {}, {:?}\n{:?} by {}: {}\nresponse{}",
            self.seed,
            self.calls,
            self.draw.revision,
            self.draw.compacted,
            self.situation,
            call.method,
            call.user,
            shown(&call.request()),
            first_difference(&etcd, &ringd),
        );
    }
}

/// The path of the innermost message with the first difference, and both versions of that message.
fn first_difference(etcd: &Value, ringd: &Value) -> String {
    let parts: Vec<_> = match (etcd, ringd) {
        (Value::Array(_), Value::Array(_)) => {
            call::items(etcd).iter().enumerate().map(|(at, item)| (at.to_string(), item, &ringd[at])).collect()
        }
        (Value::Object(fields), _) => fields.iter().map(|(name, field)| (name.clone(), field, &ringd[name])).collect(),
        _ => Vec::new(),
    };
    match parts.into_iter().find(|(_, one, other)| one != other) {
        Some((name, one @ (Value::Array(_) | Value::Object(_)), other)) => {
            format!(".{name}{}", first_difference(one, other))
        }
        _ => format!("\n   etcd: {}\n  ringd: {}", shown(etcd), shown(ringd)),
    }
}

/// JSON in which long runs of a character are shortened.
fn shown(value: &Value) -> String {
    let text: Vec<char> = value.to_string().chars().collect();
    let shorten =
        |run: &[char]| if run.len() > 20 { format!("{}×{}", run[0], run.len()) } else { String::from_iter(run) };
    text.chunk_by(char::eq).map(shorten).collect::<String>().chars().take(SHOWN_CHARS_MAX).collect()
}
