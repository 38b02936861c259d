//! Runs scenario files: steps and expectations for a cluster without random faults. `README.md` describes the language.

mod states;
mod v3;

use std::collections::BTreeMap;
use std::time::Duration;

use ringd_core::cluster::membership::{Member, MemberChange};
use ringd_core::cluster::start::Backup;
use ringd_core::event::ClientToken;
use ringd_core::input::Input;
use ringd_core::node::admission::ClientWrite;
use ringd_core::state::quota::{PrefixQuota, Quotas};
use ringd_core::v2::{Event as StoreEvent, PathWatchRequest, WatchStart};
use ringd_storage::ids::{EtcdIndex, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::io::medium::Medium as _;
use ringd_storage::io::memory::Surviving;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::{AlarmKind, KeyWrite, WriteMethod};

use crate::config::RunConfig;
use crate::events::{HostId, MILLI, Nanos, SECOND, SimEvent};
use crate::faults::DiskDamage;
use crate::plan::{Feature, Plan};
use crate::rng::Rng;
use crate::simulation::{HOSTS_MAX, Simulation, member};
use crate::start::{StartFlags, name_of};
use crate::v2_client::V2Response;

/// The `slot` in the tokens of a scenario's requests.
const SCENARIO_SLOT: u32 = u32::MAX - 1;
/// The token of a scenario's first watch. Tokens of [`V2Watcher`](crate::v2_client::V2Watcher) are lower.
const FIRST_WATCH_TOKEN: u64 = 1 << 60;
/// A step that waits fails after this much virtual time.
const WAIT_MAX: Nanos = 30 * SECOND;
/// How long a write of `overwrite` may wait for room in the log.
const ROOM_WAIT_MAX: Nanos = SECOND;
const FILL_UP_VALUE_BYTES: usize = 1000;
/// `fill-up` fails after this many writes. A segment has room for 250 of them.
const FILL_UP_WRITES_MAX: u32 = 1000;
const SEED: u64 = 7;
const V2_REQUESTS: [&str; 6] = ["put", "delete", "post", "refresh", "get", "quorum-get"];
const V3_REQUESTS: [&str; 7] = ["v3-put", "v3-touch", "v3-delete", "v3-get", "compact", "defragment", "disarm"];
/// The states for which `expect` waits.
const HOST_STATES: [&str; 13] = [
    "blocked",
    "campaigns",
    "corrupt",
    "leads",
    "serves",
    "down",
    "disk-refused",
    "removed",
    "may-have-forgotten",
    "learner",
    "log-cut",
    "no-space",
    "snapshot",
];

/// Replies and events that the running scenario has received.
#[derive(Default)]
pub struct ScenarioInbox {
    last_request: u32,
    /// The keys of requested reads.
    read_paths: BTreeMap<u32, Vec<u8>>,
    replies: BTreeMap<u32, V2Response>,
    /// The answers that aren't part of the v2 API, as the words that a scenario uses for them.
    answers: BTreeMap<u32, String>,
    events: BTreeMap<u64, Vec<String>>,
}

impl Simulation {
    /// Stores a reply, if it belongs to the scenario.
    pub(crate) fn receive_scenario_response(&mut self, token: ClientToken, response: V2Response) {
        if token.slot == SCENARIO_SLOT {
            self.scenario_inbox.replies.insert(token.seq, response);
        }
    }

    /// The key that a read of the scenario asks for.
    pub(crate) fn scenario_read_path(&self, token: ClientToken) -> Option<Vec<u8>> {
        self.scenario_inbox.read_paths.get(&token.seq).filter(|_| token.slot == SCENARIO_SLOT).cloned()
    }

    /// Stores an event, if it belongs to a watch of the scenario. Returns whether it does.
    pub(crate) fn receive_scenario_event(&mut self, token: u64, event: &StoreEvent) -> bool {
        let Some(received) = self.scenario_inbox.events.get_mut(&token) else { return false };
        received.push(event.node().value.map_or_else(|| event.action.name().to_owned(), text));
        true
    }
}

/// A scenario in a file.
#[derive(Clone, Copy)]
pub struct Scenario<'a> {
    /// Empty if the file begins without a `scenario` line.
    pub name: &'a str,
    /// The number of lines in the file before `steps`.
    pub lines_before: usize,
    pub steps: &'a str,
}

impl<'a> Scenario<'a> {
    /// Splits a file into its scenarios.
    pub fn parse_file(file: &'a str) -> Vec<Self> {
        let mut scenarios = Vec::new();
        let (mut name, mut lines_before, mut begin, mut end) = ("", 0, 0, 0);
        for (number, line) in file.split_inclusive('\n').enumerate() {
            if let Some(next) = line.strip_prefix("scenario ") {
                scenarios.push(Self { name, lines_before, steps: &file[begin..end] });
                (name, lines_before, begin) = (next.trim(), number + 1, end + line.len());
            }
            end += line.len();
        }
        scenarios.push(Self { name, lines_before, steps: &file[begin..] });
        scenarios
            .retain(|scenario| !scenario.name.is_empty() || scenario.steps.lines().any(|line| !words(line).is_empty()));
        scenarios
    }

    /// Runs the scenario. An error names the line that failed, and why.
    pub fn run(&self) -> Result<(), String> {
        let mut runner: Option<ScenarioRunner> = None;
        for (number, line) in self.steps.lines().enumerate() {
            let words = words(line);
            let Some(first) = words.first() else { continue };
            let result = match (&mut runner, first.as_str()) {
                (None, "nodes" | "cluster") => ScenarioRunner::begin(&words).map(|begun| runner = Some(begun)),
                (None, _) => Err("a scenario begins with `cluster` or `nodes`".to_owned()),
                (Some(runner), _) => runner.step(&words),
            };
            // A failed run ends all waiting, so its failure is the cause of any other error.
            let failure = runner.as_ref().and_then(|runner| runner.sim.failure.as_ref());
            let result = failure.map_or(result, |failure| Err(failure.what.clone()));
            result.map_err(|why| format!("line {}: {line}\n  {why}", self.lines_before + number + 1))?;
        }
        Ok(())
    }
}

/// The words of a line without its comment. `x*20` becomes twenty times `x`.
fn words(line: &str) -> Vec<String> {
    let repeated = |word: &str| {
        let (text, count) = word.split_once('*')?;
        Some(text.repeat(count.parse().ok()?))
    };
    let words = line.split('#').next().unwrap_or_default().split_whitespace();
    words.map(|word| repeated(word).unwrap_or_else(|| word.to_owned())).collect()
}

struct ScenarioRunner {
    sim: Simulation,
    host_names: BTreeMap<String, HostId>,
    /// Requests that were sent with `begin`.
    requests: BTreeMap<String, u32>,
    /// Requests of `burst` for which `answers` has not waited yet.
    burst: Vec<u32>,
    watches: BTreeMap<String, u64>,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn number(word: &str) -> Result<u64, String> {
    word.parse().map_err(|_| format!("{word} is not a number"))
}

fn duration(word: &str) -> Result<Nanos, String> {
    let (digits, unit) = word.strip_suffix("ms").map_or((word.strip_suffix('s'), SECOND), |ms| (Some(ms), MILLI));
    Ok(number(digits.ok_or_else(|| format!("{word} is not a duration"))?)? * unit)
}

/// The word after `name`.
fn option<'w>(words: &'w [String], name: &str) -> Option<&'w str> {
    words.iter().position(|word| *word == name).and_then(|at| words.get(at + 1)).map(String::as_str)
}

fn word(words: &[String], at: usize) -> Result<&str, String> {
    words.get(at).map(String::as_str).ok_or_else(|| "a word is missing".to_owned())
}

fn quotas(words: &[String]) -> Result<Quotas, String> {
    let of_prefix =
        |at: usize| Ok(PrefixQuota { prefix: word(words, at + 1)?.to_owned(), bytes: number(word(words, at + 2)?)? });
    Ok(Quotas {
        state_bytes: option(words, "quota").map_or(Ok(u64::MAX), number)?,
        prefixes: (0..words.len())
            .filter(|at| words[*at] == "prefix-quota")
            .map(of_prefix)
            .collect::<Result<_, String>>()?,
        ..Quotas::default()
    })
}

fn start_flags(words: &[String]) -> Result<StartFlags, String> {
    let has = |flag| words.iter().any(|word| word == flag);
    let archive = option(words, "archive")
        .map(number)
        .transpose()?
        .map(|end| Backup::Archive((Term::new(2), RaftIndex::new(end))));
    let backup = archive.or_else(|| has("unreadable-backup").then_some(Backup::Unreadable));
    Ok(StartFlags { is_forced: has("forced"), backup, is_renamed: has("renamed") })
}

fn expect_equal(found: &str, expected: Option<&str>) -> Result<(), String> {
    if found == expected.unwrap_or("ok") { Ok(()) } else { Err(format!("the answer is {found}")) }
}

impl ScenarioRunner {
    fn begin(words: &[String]) -> Result<Self, String> {
        let members = number(word(words, 1)?)?;
        if !(1..=HOSTS_MAX as u64).contains(&members) {
            return Err(format!("a scenario begins with 1 to {HOSTS_MAX} hosts"));
        }
        let mut config = RunConfig::without_faults(members as u8);
        let (compare_every, transfer_time) = (option(words, "compare"), option(words, "transfer"));
        config.disk_bytes = option(words, "disk").map(number).transpose()?;
        let option = |name, default| option(words, name).map_or(Ok(default), number);
        config.snapshot_entries = option("snapshot", config.snapshot_entries)?;
        config.catch_up_entries = option("catch-up", config.catch_up_entries)?;
        config.log_bytes = option("log-bytes", config.log_bytes)?;
        config.lagging_bytes =
            option("lagging", if transfer_time.is_some() { u64::MAX } else { config.lagging_bytes })?;
        config.history_events = option("history", config.history_events as u64)? as usize;
        config.segment_bytes = option("segment", config.segment_bytes)?;
        config.auto_bootstrap = words.iter().any(|word| word == "auto");
        config.values_on_disk = words.iter().any(|word| word == "values-on-disk");
        config.comparisons.interval = compare_every.map(duration).transpose()?.map(Duration::from_nanos);
        let mut runner = Self {
            sim: Simulation::new(SEED, config, false),
            host_names: BTreeMap::new(),
            requests: BTreeMap::new(),
            burst: Vec::new(),
            watches: BTreeMap::new(),
        };
        if words.iter().any(|word| word == "paced") {
            runner.sim.plan = Plan::new(SEED, runner.sim.plan.features().chain([Feature::PacedSnapshots]));
        }
        runner.sim.rejoins.is_on = !words.iter().any(|word| word == "no-rejoin");
        runner.sim.network.transfer_time = transfer_time.map(duration).transpose()?;
        runner.sim.network.has_slow_checks = words.iter().any(|word| word == "slow-check");
        runner.sim.quotas.limits = quotas(words)?;
        if words[0] == "cluster" {
            runner.settle()?;
            let leader = runner.host("leader")?;
            let followers = (0..members as HostId).filter(|host| *host != leader);
            let names = ["l", "f", "g", "h", "i"].into_iter().map(str::to_owned);
            runner.host_names = names.zip([leader].into_iter().chain(followers)).collect();
        }
        Ok(runner)
    }

    fn host(&self, word: &str) -> Result<HostId, String> {
        if let Some(host) = self.host_names.get(word) {
            return Ok(*host);
        }
        match word.as_bytes() {
            b"leader" => self.sim.leader().ok_or_else(|| "there is no leader".to_owned()),
            [letter @ b'a'..=b'h'] if usize::from(letter - b'a') < self.sim.hosts.len() => Ok(letter - b'a'),
            _ => Err(format!("there is no host {word}")),
        }
    }

    /// Runs until the condition is met. Returns `false` after [`WAIT_MAX`].
    fn wait(&mut self, mut condition: impl FnMut(&mut Simulation) -> bool) -> bool {
        let until = self.sim.now + WAIT_MAX;
        while !condition(&mut self.sim) {
            if self.sim.now >= until || self.sim.failure.is_some() {
                return false;
            }
            self.sim.run_until(self.sim.now + 5 * MILLI);
        }
        true
    }

    fn settle(&mut self) -> Result<(), String> {
        if self.wait(|sim| sim.why_unsettled().is_none()) {
            return Ok(());
        }
        Err(format!("not settled: {}", self.sim.why_unsettled().unwrap_or_default()))
    }

    fn step(&mut self, words: &[String]) -> Result<(), String> {
        let arrow = words.iter().position(|word| word == "->");
        let (words, expected) = arrow.map_or((words, None), |at| (&words[..at], words.get(at + 1).map(String::as_str)));
        match words[0].as_str() {
            "run" => {
                self.sim.run_until(self.sim.now + duration(word(words, 1)?)?);
                Ok(())
            }
            "settle" => self.settle(),
            "decides" => {
                let (at, wanted) = (usize::from(self.host(word(words, 1)?)?), word(words, 2)?);
                let is_met = self.wait(|sim| sim.starts.decisions[at].map(name_of) == Some(wanted));
                is_met.then_some(()).ok_or_else(|| format!("the last decision is {:?}", self.sim.starts.decisions[at]))
            }
            "let" => {
                let host = self.host(word(words, 2)?)?;
                self.host_names.insert(word(words, 1)?.to_owned(), host);
                Ok(())
            }
            "move-leader" => {
                let token = self.next_token();
                self.sim.move_leader_to(self.host(word(words, 1)?)?, token);
                self.expect_response(token.seq, expected)
            }
            step if V2_REQUESTS.contains(&step) || V3_REQUESTS.contains(&step) => {
                let request = self.send(words)?;
                self.expect_response(request, expected)
            }
            "begin" => {
                let request = self.send(words.get(2..).ok_or("a request is missing")?)?;
                self.requests.insert(word(words, 1)?.to_owned(), request);
                Ok(())
            }
            "leave" => {
                let request = *self.requests.get(word(words, 1)?).ok_or("there is no such request")?;
                self.sim.abandon_write(SCENARIO_SLOT as u16, request);
                Ok(())
            }
            "answer" => {
                let request = *self.requests.get(word(words, 1)?).ok_or("there is no such request")?;
                if expected != Some("none") {
                    return self.expect_response(request, expected);
                }
                self.response(request).map_or(Ok(()), |response| Err(format!("it was answered: {response}")))
            }
            "fill" => (0..number(word(words, 2)?)?).try_for_each(|at| {
                let request = self.put(word(words, 1)?, &format!("/fill/{}", at % 10), &format!("f{at}"))?;
                self.expect_response(request, None)
            }),
            "overwrite" => self.overwrite(words),
            "fill-up" => {
                let value = "f".repeat(FILL_UP_VALUE_BYTES);
                for _ in 0..FILL_UP_WRITES_MAX {
                    let request = self.put(word(words, 1)?, "/fill", &value)?;
                    if self.sim.scenario_inbox.replies.contains_key(&request) {
                        return Ok(());
                    }
                }
                Err("no write was refused".to_owned())
            }
            "burst" => {
                let value = "x".repeat(number(word(words, 3)?)? as usize);
                for _ in 0..number(word(words, 2)?)? {
                    let key = format!("/burst/{}", self.sim.scenario_inbox.last_request);
                    let request = self.put(word(words, 1)?, &key, &value)?;
                    self.burst.push(request);
                }
                Ok(())
            }
            "answers" => std::mem::take(&mut self.burst)
                .into_iter()
                .try_for_each(|request| self.expect_response(request, expected)),
            "watch" => self.watch(words, expected),
            "events" => {
                let token = self.watches.get(word(words, 1)?).ok_or("there is no such watch")?;
                let received = &self.sim.scenario_inbox.events[token];
                if *received == words[2..] { Ok(()) } else { Err(format!("the watch received {received:?}")) }
            }
            "add" => {
                if self.sim.hosts.len() >= HOSTS_MAX {
                    return Err(format!("a scenario can have {HOSTS_MAX} hosts, including removed ones"));
                }
                let id = self.sim.next_member;
                self.sim.next_member += 1;
                let config = self.sim.host_config(Vec::new());
                self.sim.add_host(MemberId::new(id), config, &mut Rng::new(SEED, id));
                let host = self.sim.hosts.len() - 1;
                self.host_names.insert(word(words, 1)?.to_owned(), host as HostId);
                self.sim.host_faults[host].manual_start = true;
                let added = Member { name: String::new(), client_urls: vec![], ..member(id) };
                self.change_members(MemberChange::Add(added), expected)
            }
            "remove" => {
                let id = self.sim.hosts[usize::from(self.host(word(words, 1)?)?)].id;
                self.change_members(MemberChange::Remove(id), expected)
            }
            "expect" => self.expect(words),
            "reached" => {
                let (wanted, marks) = (word(words, 1)?, &self.sim.marks);
                let is_reached = marks.iter().any(|mark| format!("{mark:?}") == wanted);
                if is_reached { Ok(()) } else { Err(format!("the run has only the marks {marks:?}")) }
            }
            "damage-value" => self.damage_value(words),
            "diverge" => self.diverge(self.host(word(words, 1)?)?),
            "equal" => self.expect_equal_states(),
            "cut" | "isolate" => {
                let from = self.host(word(words, 1)?)?;
                let others = match words.get(2) {
                    Some(other) => vec![self.host(other)?],
                    None => (0..self.sim.hosts.len() as HostId).filter(|host| *host != from).collect(),
                };
                let cut = self.sim.network.new_cut();
                for to in others {
                    self.sim.network.cut_link(from, to, cut);
                    if !words.iter().any(|word| word == "one-way") {
                        self.sim.network.cut_link(to, from, cut);
                    }
                }
                Ok(())
            }
            "drop-streams" => {
                self.sim.drop_streams();
                Ok(())
            }
            "heal" => {
                self.sim.network.heal();
                Ok(())
            }
            _ => {
                let host = self.host(word(words, 1)?)?;
                self.change_host(host, words)
            }
        }
    }

    /// Writes keys in turn. Like a client of the server, a write may wait for a moment until the log has room.
    fn overwrite(&mut self, words: &[String]) -> Result<(), String> {
        let [keys, bytes, times] = ["keys", "bytes", "times"].map(|name| number(option(words, name).unwrap_or("1")));
        let [every, stall] = ["every", "stall"].map(|name| duration(option(words, name).unwrap_or("0s")));
        let (keys, value, every, stall) = (keys?.max(1), "o".repeat(bytes? as usize), every?, stall?);

        for at in 0..times? {
            let (begun, host) = (self.sim.now, self.host(word(words, 1)?)?);
            let stuck_until = &mut self.sim.host_faults[usize::from(host)].stuck_until;
            *stuck_until = (begun + stall).max(*stuck_until);

            let key = format!("/overwritten/{}", at % keys);
            let mut request = self.put(word(words, 1)?, &key, &value)?;
            while self.response(request).is_some_and(|response| response == "not-done")
                && self.sim.now < begun + ROOM_WAIT_MAX
            {
                self.sim.plan_file_work(host);
                self.sim.run_until(self.sim.now + 10 * MILLI);
                request = self.put(word(words, 1)?, &key, &value)?;
            }
            self.expect_response(request, None).map_err(|why| format!("write {at}: {why}"))?;
            self.sim.run_until(begun + every);
        }
        Ok(())
    }

    fn next_token(&mut self) -> ClientToken {
        self.sim.scenario_inbox.last_request += 1;
        ClientToken { slot: SCENARIO_SLOT, generation: 0, seq: self.sim.scenario_inbox.last_request }
    }

    fn change_members(&mut self, change: MemberChange, expected: Option<&str>) -> Result<(), String> {
        let (token, leader) = (self.next_token(), self.host("leader")?);
        self.sim.give_input(leader, Input::Members { token, change });
        self.expect_response(token.seq, expected)
    }

    fn put(&mut self, host: &str, key: &str, value: &str) -> Result<u32, String> {
        self.send(&["put", host, key, value].map(str::to_owned))
    }

    /// Sends a request, and returns its number.
    fn send(&mut self, words: &[String]) -> Result<u32, String> {
        let host = self.host(word(words, 1)?)?;
        let token = self.next_token();
        let at = usize::from(host);
        let wall = self.sim.hosts[at].clock(self.sim.now);
        let ttl = option(words, "ttl").map(duration).transpose()?;
        if !self.sim.hosts[at].process.as_ref().is_some_and(|process| process.serves_clients) {
            self.sim.scenario_inbox.replies.insert(token.seq, V2Response::NotDone);
            return Ok(token.seq);
        }
        if V3_REQUESTS.contains(&words[0].as_str()) {
            return self.send_v3(host, token, words).map(|()| token.seq);
        }

        let path = word(words, 2)?.as_bytes();
        match words[0].as_str() {
            method @ ("get" | "quorum-get") => {
                self.sim.scenario_inbox.read_paths.insert(token.seq, path.to_vec());
                if method == "get" {
                    self.sim.respond_to_v2_read(host, token);
                } else {
                    self.sim.give_input(host, Input::LinearRead { token });
                }
            }
            method => {
                let write = KeyWrite {
                    method: match method {
                        "delete" => WriteMethod::Delete,
                        "post" => WriteMethod::Post,
                        _ => WriteMethod::Put,
                    },
                    path,
                    value: if matches!(method, "put" | "post") { word(words, 3)?.as_bytes() } else { b"" },
                    dir: false,
                    recursive: false,
                    refresh: method == "refresh",
                    prev_exist: match option(words, "exists") {
                        Some(exists) => Some(exists == "yes"),
                        None => (method == "refresh").then_some(true),
                    },
                    prev_value: option(words, "was").map(str::as_bytes),
                    prev_index: EtcdIndex::ZERO,
                    expires_at: ttl.map(|ttl| UnixNanos::new(wall.get() + ttl)),
                };
                if self.sim.admit_write(host, token, ClientWrite::V2(&write), path.len() + write.value.len()).is_ok() {
                    self.sim.propose_revocably(host, token, Command::Keys(write));
                } else {
                    self.sim.scenario_inbox.replies.insert(token.seq, V2Response::NotDone);
                }
            }
        }
        Ok(token.seq)
    }

    /// Waits for the reply, and compares it. The default for `expected` is `ok`, the reply to a successful change.
    fn expect_response(&mut self, request: u32, expected: Option<&str>) -> Result<(), String> {
        self.wait(|Simulation { scenario_inbox: inbox, .. }| {
            inbox.replies.contains_key(&request) || inbox.answers.contains_key(&request)
        });
        expect_equal(self.response(request).as_deref().unwrap_or("nothing"), expected)
    }

    /// The answer to a request, if it has arrived.
    fn response(&self, request: u32) -> Option<String> {
        Some(match self.sim.scenario_inbox.replies.get(&request) {
            None => return self.sim.scenario_inbox.answers.get(&request).cloned(),
            Some(V2Response::Unknown) => "unknown".to_owned(),
            Some(V2Response::NotDone) => "not-done".to_owned(),
            Some(V2Response::Refused { code, .. }) => code.to_string(),
            Some(V2Response::Read { found: Some((value, _)), .. }) => text(value),
            Some(V2Response::Read { found: None, .. }) => "missing".to_owned(),
            Some(V2Response::Applied { .. } | V2Response::Members(true)) => "ok".to_owned(),
            Some(V2Response::Members(false)) => "refused".to_owned(),
            Some(response @ (V2Response::Auth(_) | V2Response::AuthRead(..))) => format!("{response:?}"),
        })
    }

    fn watch(&mut self, words: &[String], expected: Option<&str>) -> Result<(), String> {
        let host = self.host(word(words, 2)?)?;
        let token = FIRST_WATCH_TOKEN + self.watches.len() as u64;
        let request = PathWatchRequest {
            path: word(words, 3)?.as_bytes(),
            recursive: words.iter().any(|word| word == "recursive"),
            stream: words.iter().any(|word| word == "stream"),
            wait_index: EtcdIndex::new(option(words, "from").map_or(Ok(0), number)?),
        };
        self.watches.insert(word(words, 1)?.to_owned(), token);
        self.sim.scenario_inbox.events.insert(token, Vec::new());
        let process = self.sim.hosts[usize::from(host)].process.as_mut().ok_or("the host is down")?;
        let found = match process.node.store_mut().watch(&request, token) {
            Ok(WatchStart::Parked(_)) => "ok".to_owned(),
            Ok(WatchStart::Now(event)) => {
                self.sim.receive_scenario_event(token, &event);
                "ok".to_owned()
            }
            Err(error) => (error.code as u16).to_string(),
        };
        expect_equal(&found, expected)
    }

    /// Performs a step that stops or starts a host, or changes its disk or clock.
    fn change_host(&mut self, host: HostId, words: &[String]) -> Result<(), String> {
        let at = usize::from(host);
        let sim = &mut self.sim;
        match words[0].as_str() {
            "kill" => {
                sim.host_faults[at].manual_start = true;
                sim.kill(host);
            }
            "power-cut" => {
                sim.host_faults[at].manual_start = true;
                let survives = words.get(2).map_or("nothing", String::as_str);
                sim.hosts[at].disk.power_cut_with(&mut |what| match (survives, what) {
                    ("all", _) | ("torn", Surviving::Name(_)) => u32::MAX,
                    ("torn", Surviving::Sector { offset, .. }) => u32::from(offset / 512 % 2 == 0) * u32::MAX,
                    _ => 0,
                });
                sim.end_process(host, "loses power");
            }
            "hand-over" => {
                sim.host_faults[at].manual_start = true;
                sim.give_input(host, Input::TransferLeadership);
            }
            "stop" => {
                sim.host_faults[at].manual_start = true;
                sim.hosts[at].process.as_mut().ok_or("the host is down")?.stop_cleanly();
                sim.kill(host);
            }
            "start" => {
                sim.host_faults[at].manual_start = false;
                sim.host_faults[at].start_rejected = false;
                sim.hosts[at].config.may_skip_entries = words.iter().any(|word| word == "skipping");
                sim.starts.flags[at] = start_flags(words)?;
                (sim.starts.decisions[at], sim.starts.found_damage[at]) = (None, false);
                sim.start(host);
            }
            "hold-syncs" => sim.host_faults[at].stuck_until = Nanos::MAX / 2,
            "release-syncs" => {
                sim.host_faults[at].stuck_until = 0;
                let incarnation = sim.hosts[at].incarnation;
                if sim.hosts[at].process.as_ref().is_some_and(|process| process.is_syncing()) {
                    sim.queue.plan(sim.now + MILLI, SimEvent::SyncStep(host, incarnation));
                }
            }
            "hold-reads" => _ = sim.held_reads.insert(host),
            "release-reads" => _ = sim.held_reads.remove(&host),
            "fail-sync" => {
                sim.host_faults[at].manual_start = true;
                sim.host_faults[at].sync_fails = true;
            }
            "fill-disk" => sim.hosts[at].disk.fill(true),
            "free-disk" => sim.free_disk(host),
            "new-disk" => {
                sim.unmount_disk(host);
                sim.forget_promises(host);
                sim.data_loss_host = Some(host);
            }
            "old-disk" => {
                sim.mount_old_disk(host).then_some(()).ok_or("the host has lost no disk")?;
                sim.forget_promises(host);
            }
            "pause" => sim.host_faults[at].paused_until = sim.now + duration(word(words, 2)?)?,
            "copy" => sim.start_copies(host),
            "earlier-cluster" => sim.start_with_earlier_cluster(host),
            "clock" => sim.hosts[at].clock_offset += duration(word(words, 2)?)? as i64,
            "flip" => {
                let disk = &mut sim.hosts[at].disk;
                let name = disk.newest_segment().ok_or("there is no segment")?;
                let offset = match word(words, 2)? {
                    "end" => disk.last_written(&name).ok_or("the segment is empty")?,
                    offset => number(offset)?,
                };
                if !disk.wal.flip_bit(&name, offset, 0) {
                    return Err("the segment is shorter".to_owned());
                }
                sim.host_faults[at].damage = Some(DiskDamage { text: name, must_be_detected: false });
                sim.data_loss_host = Some(host);
            }
            "damage-snapshots" => {
                sim.hosts[at].disk.damage_snapshots(words.iter().any(|word| word == "newest"));
                sim.scans_values = true;
                let damage = DiskDamage { text: "snapshots".to_owned(), must_be_detected: false };
                sim.host_faults[at].damage = Some(damage);
                sim.data_loss_host = Some(host);
            }
            other => return Err(format!("there is no step `{other}`")),
        }
        Ok(())
    }

    /// Waits until the host is in the expected state, or checks that it is not in that state now.
    fn expect(&mut self, words: &[String]) -> Result<(), String> {
        let host = usize::from(self.host(word(words, 1)?)?);
        let (is_negated, state) =
            if word(words, 2)? == "not" { (true, word(words, 3)?) } else { (false, word(words, 2)?) };
        if state == "children" {
            let (key, expected) = (word(words, 3)?, number(word(words, 4)?)?);
            let process = self.sim.hosts[host].process.as_ref().ok_or("the host is down")?;
            let found = process.node.store().get(key.as_bytes()).map_or(0, |node| node.children().count() as u64);
            return if found == expected { Ok(()) } else { Err(format!("there are {found}")) };
        }
        if !HOST_STATES.contains(&state) {
            return Err(format!("there is no state `{state}`"));
        }
        let is_met = if is_negated {
            !is_in_state(&self.sim, host, state)
        } else {
            self.wait(|sim| is_in_state(sim, host, state))
        };
        if is_met {
            return Ok(());
        }
        let process = self.sim.hosts[host].process.as_ref();
        Err(format!("the host is in another state: {:?}", process.map(|process| process.node.raft_status())))
    }
}

fn is_in_state(sim: &Simulation, host: usize, state: &str) -> bool {
    let faults = &sim.host_faults[host];
    if state == "disk-refused" {
        return faults.start_rejected || sim.starts.found_damage[host];
    }

    let Some(process) = &sim.hosts[host].process else {
        return state == "down" || state == "removed" && faults.removed;
    };
    match state {
        "leads" => process.node.is_leader(),
        "campaigns" => process.node.raft_status().role == "StateCandidate",
        "serves" => process.serves_clients,
        "may-have-forgotten" => process.node.may_have_forgotten(),
        "blocked" => process.node.is_blocked(),
        "corrupt" => process.node.alarms().is_on(AlarmKind::Corrupt),
        "no-space" => process.node.is_over_quota(),
        "learner" => process.node.is_learner(),
        "log-cut" => process.cut,
        "snapshot" => {
            let names = sim.hosts[host].disk.snap.list().unwrap_or_default();
            names.iter().any(|name| name.ends_with(".snap"))
        }
        _ => false,
    }
}
