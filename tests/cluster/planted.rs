//! Plants defects in the history of a real cluster, which the checks must find.

use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcStatus;
use ringd_testkit::v3::revision;

use super::swarm::check::{Rule, check};
use super::swarm::history::{Call, History, Request};
use super::swarm::logs::Log;
use super::swarm::model::{COMPACTED, Model};
use super::swarm::plan::{Data, Plan, Profile};
use super::swarm::round::Outcome;
use super::swarm::run_round;
use super::swarm::steps::Step;

struct Evidence<'a> {
    history: History,
    logs: Vec<Log>,
    model: &'a Model,
}

type Plant = fn(&mut Evidence<'_>);

const DEFECTS: [(&str, Plant, Rule); 10] = [
    ("a stale read", stale_read, Rule::RealTimeOrder),
    ("a read with a wrong revision", wrong_revision, Rule::Responses),
    ("a current read that fails as compacted", compacted_read, Rule::Compaction),
    ("a removed event", removed_event, Rule::Events),
    ("a revision in two responses", split_revision, Rule::Events),
    ("a wrong previous key", wrong_previous_key, Rule::Events),
    ("a cancelled current watch", cancelled_watch, Rule::Cancellation),
    ("a lost write", lost_write, Rule::Responses),
    ("a write that nobody has sent", unsent_write, Rule::SentWrites),
    ("logs that differ", different_entry, Rule::EqualLogs),
];

#[test]
fn planted_defects_are_found() {
    // The steps only let time pass, until the history has a place for each defect.
    let calm = Plan::new(1, vec![Step::ChangeUsers; 4]);
    let plan = Plan { voters: 3, profile: Profile::Defaults, data: Data::Nothing, has_auth: false, ..calm };
    let Outcome { history, logs, model, .. } = run_round(&plan);

    for (name, plant, rule) in DEFECTS {
        let mut evidence = Evidence { history: history.clone(), logs: logs.clone(), model: &model };
        plant(&mut evidence);
        let violation = check(&evidence.history, &evidence.logs).err();
        assert_eq!(violation.as_ref().map(|violation| violation.rule), Some(rule), "{name}: {violation:?}");
    }
}

/// The last successful linearizable read of the current revision.
fn current_read(history: &mut History) -> &mut Call {
    let is_current = |range: &RangeRequest| range.revision == 0 && !range.serializable;
    let mut calls = history.calls.iter_mut().filter(|call| call.response().is_some());
    calls.rfind(|call| call.request.range().is_some_and(is_current)).expect("a read")
}

/// The response is right for its revision, but that is the last one before a call that had already ended.
fn stale_read(evidence: &mut Evidence<'_>) {
    let begin = current_read(&mut evidence.history).begin;
    let ended = evidence.history.calls.iter().filter(|call| call.end < begin).filter_map(Call::response);
    let known = ended.map(|response| response.revision).max().expect("an earlier call");

    let read = current_read(&mut evidence.history);
    read.result = Some(Ok(evidence.model.read(&read.request, known - 1).expect("a response")));
}

/// The header is current, but the keys are old.
fn wrong_revision(evidence: &mut Evidence<'_>) {
    let is_changed = |call: &Call| {
        let old = |revision: i64| evidence.model.read(&call.request, (revision - 1).max(1)).ok();
        let response = call.response().filter(|_| call.request.range().is_some())?;
        old(response.revision).map(|old| old.body).filter(|body| *body != response.body)
    };
    let mut calls = evidence.history.calls.iter_mut();
    let (body, call) = calls.find_map(|call| Some((is_changed(call)?, call))).expect("a read of a changed key");
    call.result.iter_mut().flatten().for_each(|response| response.body = body.clone());
}

fn compacted_read(evidence: &mut Evidence<'_>) {
    let status = GrpcStatus { code: "OUT_OF_RANGE".to_owned(), message: COMPACTED.to_owned() };
    current_read(&mut evidence.history).result = Some(Err(status));
}

/// The watch and the position of the first response that `is_wanted` accepts.
fn find_response(history: &History, is_wanted: impl Fn(&WatchResponse) -> bool) -> (usize, usize) {
    let positions = history.watches.iter().map(|watch| watch.responses.iter().position(|(_, found)| is_wanted(found)));
    positions.enumerate().find_map(|(watch, position)| Some((watch, position?))).expect("such a response")
}

fn removed_event(evidence: &mut Evidence<'_>) {
    let (watch, position) = find_response(&evidence.history, |response| response.events.len() == 1);
    evidence.history.watches[watch].responses[position].1.events.clear();
}

fn split_revision(evidence: &mut Evidence<'_>) {
    let revision_of = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
    let (watch, position) = find_response(
        &evidence.history,
        |response| matches!(&response.events[..], [.., a, b] if revision_of(a) == revision_of(b)),
    );

    let responses = &mut evidence.history.watches[watch].responses;
    let (received, first) = &mut responses[position];
    let events = first.events.split_off(first.events.len() - 1);
    let second = (*received, WatchResponse { events, ..first.clone() });
    responses.insert(position + 1, second);
}

fn wrong_previous_key(evidence: &mut Evidence<'_>) {
    let has_previous = |response: &WatchResponse| response.events.first().is_some_and(|event| event.prev_kv.is_some());
    let (watch, position) = find_response(&evidence.history, has_previous);
    let event = &mut evidence.history.watches[watch].responses[position].1.events[0];
    event.prev_kv.clone_from(&event.kv);
}

/// The first watch that has started at the next revision is cancelled by the last compaction, without a snapshot.
fn cancelled_watch(evidence: &mut Evidence<'_>) {
    let end = evidence.history.calls.iter().map(|call| call.end).max().expect("a call");
    let watches = evidence.history.watches.iter_mut();
    let current = watches.filter(|watch| watch.request.start_revision == 0 && !watch.responses.is_empty());
    let watch = current.min_by_key(|watch| revision(&watch.responses[0].1.header)).expect("a watch");

    let compact_revision = evidence.model.compacted;
    watch.responses.truncate(1);
    watch.responses.push((end, WatchResponse { canceled: true, compact_revision, ..WatchResponse::default() }));
}

/// The position of the last successful put.
fn last_put(history: &History) -> usize {
    history
        .calls
        .iter()
        .rposition(|call| matches!(call.request, Request::Put(_)) && call.response().is_some())
        .expect("a put")
}

/// The logs end before the last put.
fn lost_write(evidence: &mut Evidence<'_>) {
    let last = last_put(&evidence.history);
    let Request::Put(put) = &evidence.history.calls[last].request else { panic!("no put") };
    let mut entries = evidence.logs[0].entries.iter();
    let (&index, _) =
        entries.rfind(|(_, entry)| memchr::memmem::find(&entry.data, &put.value).is_some()).expect("an entry");
    for log in &mut evidence.logs {
        log.entries.split_off(&index);
    }
}

fn unsent_write(evidence: &mut Evidence<'_>) {
    let last = last_put(&evidence.history);
    evidence.history.calls.remove(last);
}

fn different_entry(evidence: &mut Evidence<'_>) {
    evidence.logs[1].entries.first_entry().expect("an entry").get_mut().data.push(0);
}
