//! The checks behind `/health`, `/livez` and `/readyz`.

use std::time::Duration;

use ringd_storage::payload::AlarmKind;

use crate::api::health::{self, CheckResult, MEMORY_IS_FULL, ProbeQuery, render};
use crate::core::etcd::trial::Stage;
use crate::metrics;
use crate::shell::clients::call::calls::Next;
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::ops::observe::has_no_space;
use crate::shell::host::clock;
use crate::wire::http_response::{ResponseHead, TEXT, append_response_bytes};

/// How long a check waits for a quorum, as in etcd 3.4.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
const STATE_DIFFERS: &str = "the state of this member differs from that of the majority";
const UNAVAILABLE: &str = "this member can't keep up with the cluster";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// `/health`: etcd's alarms. The leader and the quorum are checked separately.
    Health,
    /// `/livez`: fails only if a restart could help.
    Live,
    /// `/readyz`: whether this member should receive requests.
    Ready,
}

struct Check {
    /// The name for `?exclude=` and `/livez/NAME`, which is etcd's if etcd has this check.
    name: &'static str,
    probes: &'static [Probe],
    /// Returns the reason if the check fails.
    run: fn(&Frontend) -> Result<(), &'static str>,
}

/// All checks that don't need other members, in the order of the responses.
const CHECKS: &[Check] = &[
    Check { name: "NOSPACE", probes: &[Probe::Health], run: has_space },
    Check { name: "CORRUPT", probes: &[Probe::Health], run: has_no_corruption_alarm },
    // Damaged values in snapshot files are handled by `member/repair.rs`.
    Check { name: "data_corruption", probes: &[Probe::Ready], run: has_correct_state },
    Check { name: "serializable_read", probes: &[Probe::Live], run: |_| Ok(()) },
    Check { name: "serializable_read", probes: &[Probe::Ready], run: serves_clients },
    Check { name: "non_learner", probes: &[Probe::Ready], run: is_voter },
];

/// The check of `/readyz` that needs a quorum.
const LINEARIZABLE_READ: &str = "linearizable_read";

fn has_space(front: &Frontend) -> Result<(), &'static str> {
    if front.member.node.borrow().memory_quota().is_full() {
        Err(MEMORY_IS_FULL)
    } else if has_no_space(front) {
        Err("the key space exceeds its quota, or the log's disk is full")
    } else if front.member.node.borrow().alarms().is_on(AlarmKind::NoSpace) {
        Err("the alarm was raised with the Alarm call")
    } else {
        Ok(())
    }
}

fn has_no_corruption_alarm(front: &Frontend) -> Result<(), &'static str> {
    let is_raised = front.member.node.borrow().alarms().is_on(AlarmKind::Corrupt);
    if is_raised { Err("the alarm was raised with the Alarm call, or because the members differ") } else { Ok(()) }
}

fn has_correct_state(front: &Frontend) -> Result<(), &'static str> {
    if front.state_differs() { Err(STATE_DIFFERS) } else { has_no_corruption_alarm(front) }
}

fn serves_clients(front: &Frontend) -> Result<(), &'static str> {
    match () {
        () if front.is_stopping() => Err("the server is stopping"),
        () if !front.is_ready() => Err("clients are not served yet"),
        () if front.state_differs() => Err(STATE_DIFFERS),
        () => Ok(()),
    }
}

fn is_voter(front: &Frontend) -> Result<(), &'static str> {
    if front.member.node.borrow().is_learner() { Err("this member is a learner") } else { Ok(()) }
}

/// Runs the checks of a probe for whose names `is_selected` returns true.
fn run(front: &Frontend, probe: Probe, is_selected: impl Fn(&str) -> bool) -> Vec<CheckResult> {
    let selected = CHECKS.iter().filter(|check| check.probes.contains(&probe) && is_selected(check.name));
    selected.map(|check| (check.name, (check.run)(front).map_err(str::to_owned))).collect()
}

/// `/health`.
pub fn health(front: &Frontend, call: &HttpCall<'_>, query: &[u8], out: &mut Vec<u8>) -> Next {
    let query = ProbeQuery(query);
    let results = run(front, Probe::Health, |name| !query.excludes(name));
    let alarm = results.iter().find(|(_, result)| result.is_err()).map(|(name, result)| match result {
        Err(why) if why == MEMORY_IS_FULL => format!("ALARM {name}: {why}"),
        _ => format!("ALARM {name}"),
    });
    // The words are etcd's, which has no limit for memory.
    let reason = match call.attempt.is_confirmed {
        // Liveness probes use this query. In a trial, a restart would only take a vote from the quorum.
        _ if query.is_serializable() && front.member.node.borrow().stage() == Stage::Differs => None,
        _ if front.state_differs() => Some(STATE_DIFFERS),
        _ if alarm.is_some() => alarm.as_deref(),
        _ if query.is_serializable() => None,
        Some(true) => None,
        _ if !front.member.node.borrow().has_leader() => Some("RAFT NO LEADER"),
        _ if front.is_lagging() => Some(UNAVAILABLE),
        None => return Next::AfterRound(Some(QUORUM_TIMEOUT)),
        Some(false) => Some("RANGE ERROR:etcdserver: request timed out"),
    };

    let (is_healthy, counters) = (reason.is_none(), &front.member.metrics);
    metrics::add(if is_healthy { &counters.health_success } else { &counters.health_failures }, 1);
    let date = front.responder.date(clock::now());
    // etcd sends the failure with Go's `http.Error`, which adds a header.
    let status = if is_healthy { 200 } else { 503 };
    let head =
        ResponseHead { content_type: TEXT, nosniff: !is_healthy, ..front.responder.head(status, call.context, &date) };
    append_response_bytes(out, &head, health::health(reason).as_bytes());
    Next::Served
}

/// `/livez` and `/readyz`, for which `name` is empty, or a single check. Returns `None` if there is no such check.
pub fn serve(
    front: &Frontend,
    call: &HttpCall<'_>,
    probe: Probe,
    name: &[u8],
    query: &[u8],
    out: &mut Vec<u8>,
) -> Option<Next> {
    let query = ProbeQuery(query);
    // As in etcd, a check that is requested by its name can't be excluded.
    let is_selected = |check: &str| if name.is_empty() { !query.excludes(check) } else { check.as_bytes() == name };
    let mut results = run(front, probe, is_selected);
    let needs_quorum = probe == Probe::Ready && is_selected(LINEARIZABLE_READ);
    if !name.is_empty() && results.is_empty() && !needs_quorum {
        return None;
    }

    if needs_quorum {
        let result = match call.attempt.is_confirmed {
            _ if front.is_lagging() => Err(UNAVAILABLE.to_owned()),
            None => return Some(Next::AfterRound(Some(QUORUM_TIMEOUT))),
            Some(true) => Ok(()),
            Some(false) => Err("no quorum answered in time".to_owned()),
        };
        results.push((LINEARIZABLE_READ, result));
    }

    let kind = if probe == Probe::Live { "livez" } else { "readyz" };
    for (name, result) in &results {
        front.member.metrics.health_checks.count((kind, name), result.is_ok());
    }

    let (status, body) = render(&results, query.is_verbose());
    front.responder.page(out, status, TEXT, &body, call.context);
    Some(Next::Served)
}
