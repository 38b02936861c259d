//! Replays the logs in the model, and compares all that the clients have received with it.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Instant;

use ringd_messages::v3::*;
use ringd_storage::log::record::Entry;
use ringd_testkit::v3::revision;

use super::entries::write_of;
use super::history::{Call, History, Request, Watch, is_unavailable};
use super::logs::Log;
use super::model::{COMPACTED, Model, Outcome, Write};

/// The number of characters of a request or response in a message.
const SHOWN_CHARS: usize = 600;

/// A broken rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The logs have the same committed entries, and together they have all.
    EqualLogs,
    /// The log has no write more often than clients have sent it, and none that was refused for lack of room.
    SentWrites,
    /// Each response and each error is that of the model.
    Responses,
    /// A call sees all calls that have ended before it began.
    RealTimeOrder,
    /// A read fails as compacted if and only if it asks for a compacted revision.
    Compaction,
    /// Each response of a watch has the next events of the model, up to the revision in its header.
    Events,
    /// A watch is only cancelled if it lacks compacted revisions. Once it is current, only a snapshot can cause that.
    Cancellation,
}

#[derive(Debug)]
pub struct Violation {
    pub rule: Rule,
    pub details: String,
}

type Verdict<T = ()> = Result<T, Violation>;

macro_rules! require {
    ($rule:ident, $condition:expr, $($details:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(Violation { rule: Rule::$rule, details: format!($($details)+) });
        }
    };
}

/// A request in a form that can be the key of a map.
type RequestKey = (&'static str, Vec<u8>);

fn key_of(request: &Request) -> RequestKey {
    let (method, message) = request.encode();
    (method.path(), message)
}

/// The result of applying all committed entries.
pub struct Replay {
    pub model: Model,
    /// The outcome of each entry with a request, and whether the entry has created a revision.
    outcomes: BTreeMap<RequestKey, Vec<(Outcome, bool)>>,
    /// The revision and the compacted revision after the entry with each index.
    positions: BTreeMap<u64, (i64, i64)>,
}

/// Checks a history against all logs that the members have had.
pub fn check(history: &History, logs: &[Log]) -> Verdict<Replay> {
    let mut replay = replay(&merge(logs, history.start.index)?, history)?;
    let compactions = Compactions::of(&history.calls);

    let mut ordered = Vec::new();
    for call in history.calls.iter().filter(|call| !call.is_refused()) {
        let has_written = if call.request.is_read() {
            check_read(call, &replay.model, &compactions)?;
            false
        } else {
            check_write(call, &mut replay)?
        };
        ordered.extend(call.response().map(|response| (call, response.revision, has_written)));
    }
    check_order(ordered)?;

    for watch in &history.watches {
        check_watch(watch, &replay, logs, &compactions)?;
    }
    Ok(replay)
}

/// Returns the entries after the index `start`.
fn merge(logs: &[Log], start: u64) -> Verdict<Vec<&Entry>> {
    let mut merged = BTreeMap::new();
    for Log { member, entries, .. } in logs {
        for (&index, entry) in entries.range(start + 1..) {
            let first = *merged.entry(index).or_insert(entry);
            require!(EqualLogs, first == entry, "entry {index} of m{member}: {}", difference(entry, first));
        }
    }

    let missing = (start + 1..).zip(merged.keys()).find(|(expected, index)| expected != *index).map(|(index, _)| index);
    require!(EqualLogs, missing.is_none(), "no log has the entry {missing:?}");
    Ok(merged.into_values().collect())
}

fn replay(entries: &[&Entry], history: &History) -> Verdict<Replay> {
    let mut sent = BTreeMap::new();
    for call in history.calls.iter().filter(|call| !call.is_refused()) {
        *sent.entry(key_of(&call.request)).or_insert(0) += 1;
    }

    let mut replay =
        Replay { model: Model::new(&history.start), outcomes: BTreeMap::new(), positions: BTreeMap::new() };
    for entry in entries {
        let (write, before) = (write_of(entry), replay.model.revision());
        let outcome = write.as_ref().and_then(|write| replay.model.apply(write));
        replay.positions.insert(entry.index.get(), (replay.model.revision(), replay.model.compacted));

        if let (Some(Write::Request { request, .. }), Some(outcome)) = (&write, outcome) {
            let key = key_of(request);
            let times_sent = sent.get(&key).copied().unwrap_or(0);
            let outcomes = replay.outcomes.entry(key).or_default();
            outcomes.push((outcome, replay.model.revision() > before));
            let (index, is_sent) = (entry.index, outcomes.len() <= times_sent);
            require!(SentWrites, is_sent, "entry {index} was sent only {times_sent} times: {}", brief(request));
        }
    }
    Ok(replay)
}

/// The compactions that clients have requested.
struct Compactions<'a>(Vec<(&'a Call, i64)>);

impl<'a> Compactions<'a> {
    fn of(calls: &'a [Call]) -> Self {
        let compactions = calls.iter().filter_map(|call| match &call.request {
            Request::Compact(compaction) => Some((call, compaction.revision)),
            _ => None,
        });
        Self(compactions.collect())
    }

    /// Whether a member may have compacted `revision` away by this time.
    fn may_have_removed(&self, revision: i64, time: Instant) -> bool {
        self.0.iter().any(|&(call, kept)| kept > revision && call.begin < time)
    }

    /// Whether a compaction that removes `revision` was acknowledged by this time.
    fn have_removed(&self, revision: i64, time: Instant) -> bool {
        self.0.iter().any(|&(call, kept)| kept > revision && call.response().is_some() && call.end < time)
    }
}

fn check_read(call: &Call, model: &Model, compactions: &Compactions<'_>) -> Verdict {
    let wanted = call.request.range().map(|range| range.revision).filter(|&revision| revision > 0);
    match &call.result {
        None => {}
        Some(Err(status)) => {
            require!(Responses, status.message == COMPACTED, "{} failed: {status}", describe(call));
            let is_compacted = wanted.is_some_and(|revision| compactions.may_have_removed(revision, call.end));
            require!(Compaction, is_compacted, "{} failed as compacted", describe(call));
        }
        Some(Ok(response)) => {
            let is_compacted = wanted.is_some_and(|revision| compactions.have_removed(revision, call.begin));
            require!(Compaction, !is_compacted, "{} has read a compacted revision", describe(call));
            require!(Responses, response.revision <= model.revision(), "{} has a lost revision", describe(call));
            let expected = model.read(&call.request, response.revision);
            let (found, expected) = (Ok(response), expected.as_ref());
            require!(Responses, found == expected, "{}: {}", describe(call), difference(&found, &expected));
        }
    }
    Ok(())
}

/// Finds the entry of a write, which no other call can have then. Returns whether the write has created a revision.
fn check_write(call: &Call, replay: &mut Replay) -> Verdict<bool> {
    let Some(result) = &call.result else { return Ok(false) };
    let found = result.as_ref().map_err(|status| status.message.as_str());
    let outcomes = replay.outcomes.entry(key_of(&call.request)).or_default();
    require!(Responses, !outcomes.is_empty(), "{} isn't in the log, but got {}", describe(call), brief(&found));

    let position = outcomes.iter().position(|(outcome, _)| outcome.as_ref().map_err(|message| *message) == found);
    let (outcome, has_written) = outcomes.swap_remove(position.unwrap_or(0));
    require!(Responses, position.is_some(), "{}: {}", describe(call), difference(&found, &outcome));
    Ok(has_written)
}

/// `calls` has each successful call, its revision, and whether it has created that revision.
fn check_order(mut calls: Vec<(&Call, i64, bool)>) -> Verdict {
    calls.sort_by_key(|(call, ..)| call.end);
    let highest_so_far = calls.iter().scan(None, |highest: &mut Option<(&Call, i64)>, &(call, revision, _)| {
        *highest = highest.filter(|&(_, known)| known >= revision).or(Some((call, revision)));
        *highest
    });
    let highest: Vec<(&Call, i64)> = highest_so_far.collect();

    for &(call, revision, has_written) in &calls {
        let ended_before = calls.partition_point(|(earlier, ..)| earlier.end < call.begin);
        let Some(&(earlier, known)) = highest[..ended_before].last() else { continue };
        let may_be_stale = call.request.range().is_some_and(|range| range.serializable);
        let is_in_order = may_be_stale || revision >= known + i64::from(has_written);
        require!(RealTimeOrder, is_in_order, "{} began after the end of {}", describe(call), describe(earlier));
    }
    Ok(())
}

fn check_watch(watch: &Watch, replay: &Replay, logs: &[Log], compactions: &Compactions<'_>) -> Verdict {
    let WatchCreateRequest { key, range_end, start_revision, .. } = &watch.request;
    let (start, end) = (key.escape_ascii(), range_end.escape_ascii());
    let name = format!("the watch of {start}..{end} from revision {start_revision} at m{}", watch.member);
    require!(Cancellation, watch.ended.as_ref().is_none_or(is_unavailable), "{name} ended with {:?}", watch.ended);
    let Some(((_, first), later)) = watch.responses.split_first() else { return Ok(()) };
    require!(Events, first.created && !first.canceled && first.events.is_empty(), "{name} began with {first:?}");

    // The first revision whose events haven't arrived.
    let created = revision(&first.header);
    let mut next = if *start_revision == 0 { created + 1 } else { *start_revision };
    for (position, (received, response)) in later.iter().enumerate() {
        if response.canceled {
            let compacted = response.compact_revision;
            let is_behind = next < compacted && compactions.may_have_removed(compacted - 1, *received);
            require!(Cancellation, is_behind, "{name} was cancelled before revision {next}: {response:?}");

            let installed = logs.iter().filter(|log| log.member == watch.member).flat_map(|log| &log.installed);
            let mut snapshots = installed.filter_map(|index| replay.positions.get(index));
            let has_skipped =
                snapshots.any(|&(revision, its_compacted)| revision >= next && its_compacted <= compacted);
            let was_current = next > created;
            require!(Cancellation, !was_current || has_skipped, "{name} was current at revision {next}: {response:?}");

            // The answer to a progress request may follow, but no longer concerns this watch.
            let has_ended = later[position..].iter().all(|(_, response)| response.events.is_empty());
            require!(Events, has_ended, "{name} got events after its cancellation");
            break;
        }

        let reached = revision(&response.header);
        let is_possible = (next - 1..=replay.model.revision()).contains(&reached);
        require!(Events, is_possible, "{name} got revision {reached} when it awaited {next}");
        let mut expected = replay.model.events(&watch.request, next..=reached);
        for (expected, found) in expected.iter_mut().zip(&response.events) {
            // As in etcd, the previous key is missing if the revision before the event is compacted.
            let before = expected.kv.as_ref().expect("a key").mod_revision - 1;
            if found.prev_kv.is_none() && compactions.may_have_removed(before, *received) {
                expected.prev_kv = None;
            }
        }
        let found = &response.events;
        require!(Events, *found == expected, "{name}, revisions {next} to {reached}: {}", difference(found, &expected));
        next = reached + 1;
    }
    Ok(())
}

fn describe(call: &Call) -> String {
    let revision = call.response().map(|response| response.revision);
    format!("{} at m{} with the revision {revision:?}", brief(&call.request), call.member)
}

fn brief(value: &impl Debug) -> String {
    format!("{value:?}").chars().take(SHOWN_CHARS).collect()
}

/// Shows two values around the first place in which they differ.
fn difference(found: &impl Debug, expected: &impl Debug) -> String {
    let (found, expected) = (format!("{found:?}"), format!("{expected:?}"));
    let equal = found.chars().zip(expected.chars()).take_while(|(a, b)| a == b).count();
    let around = |text: &str| text.chars().skip(equal.saturating_sub(SHOWN_CHARS / 2)).take(SHOWN_CHARS).collect();
    let [found, expected]: [String; 2] = [around(&found), around(&expected)];
    format!("\n   found: {found}\nexpected: {expected}")
}
