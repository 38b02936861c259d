//! The commands that use ringd's own HTTP routes, with the login of the v2 API.

use ringd_client::{Client, ClientError, Condition, GetOptions, Node, Response, SetOptions, clean_path};

use super::cluster::V2Cluster;
use super::keys::{KEY_NOT_FOUND, print_response};
use crate::command::Invocation;
use crate::flags::flag_name;
use crate::key_history::{self, HistoryFailure, HistoryKey};
use crate::output::{self, V2Exit, V2Result};
use crate::undo::{self, Plan, Source, Step};
use crate::{erase_history, takeover};

/// The error codes of the v2 API for a condition that isn't met: key not found, compare failed, key already exists.
const CONFLICTS: [u32; 3] = [KEY_NOT_FOUND, 101, 105];
/// The error codes for a directory in the place of a key, and the reverse.
const WRONG_KINDS: [u32; 2] = [102, 104];

fn exit(failure: &HistoryFailure) -> V2Exit {
    match failure {
        HistoryFailure::Call(error) => output::call_error(error, V2Exit::Server),
        HistoryFailure::Plain(text) => output::usage_error(text),
    }
}

/// Whether the output is JSON.
fn is_json(call: &Invocation) -> Result<bool, V2Exit> {
    match call.format() {
        "json" => Ok(true),
        "simple" | "extended" => Ok(false),
        other => Err(output::usage_error(&format!("Unsupported output format: {other}"))),
    }
}

/// The client, the path of the key, and whether the output is JSON.
fn prepare(call: &Invocation, is_key_optional: bool) -> Result<(Client, Vec<u8>, bool), V2Exit> {
    let is_json = is_json(call)?;
    let client = call.client()?;
    Ok((
        client,
        if call.args.is_empty() && is_key_optional { b"/".to_vec() } else { clean_path(call.key()?.as_ref()) },
        is_json,
    ))
}

pub fn log(call: &Invocation) -> V2Result {
    // Unknown options after the key are arguments, which would be ignored.
    if call.args.iter().skip(1).any(|arg| flag_name(arg) == Some("namespace")) {
        return Err(output::usage_error("--namespace needs API 3: set ETCDCTL_API=3"));
    }

    let (mut client, key, is_json) = prepare(call, call.flags.is_set("feed"))?;
    let key = HistoryKey { api: "2", key: &key };
    if call.flags.is_set("follow") {
        call.exit_on_interrupt()?;
    }
    key_history::log(&mut client, &key, &call.flags, is_json).map_err(|failure| exit(&failure))
}

pub fn show(call: &Invocation) -> V2Result {
    let (mut client, key, is_json) = prepare(call, false)?;
    let key = HistoryKey { api: "2", key: &key };
    key_history::show(&mut client, &key, &call.flags, is_json).map_err(|failure| exit(&failure))
}

pub fn restore(call: &Invocation) -> V2Result {
    let (mut client, path, is_json) = prepare(call, undo::is_key_optional(&call.flags))?;
    let key = HistoryKey { api: "2", key: &path };

    // Other commands ignore further arguments, but here one may be a misspelled `--dry-run` or `--at`, or `--yaml`.
    let is_strict = undo::has_preview(&call.flags) || !call.flags.has("at");
    let is_of_v3 = |name| undo::V3_FLAGS.iter().any(|flag| flag.names.contains(&name));
    if let Some(further) = call.args.iter().skip(1).find(|arg| is_strict || flag_name(arg).is_some_and(is_of_v3)) {
        return Err(output::usage_error(&format!("restore takes one key, but also got {}", &**further)));
    }

    if !undo::has_preview(&call.flags) {
        return restore_at_once(call, &mut client, &key);
    }

    let cluster = V2Cluster::new(client.sibling());
    let source = match call.flags.given("data-dir") {
        Some(archive) => Source::files(archive, &call.flags, Some(&cluster)),
        None => Ok(Source::Member(&mut client)),
    };
    let plan = source.and_then(|source| Plan::read(source, &key, &call.flags)).map_err(|failure| exit(&failure))?;
    restore_with_preview(call, &mut client, &plan, is_json)
}

fn restore_at_once(call: &Invocation, client: &mut Client, key: &HistoryKey<'_>) -> V2Result {
    let failed = |why: &str| {
        output::usage_error(why);
        V2Exit::Server
    };
    let node = match client.get(key.key, GetOptions { quorum: true, ..GetOptions::default() }) {
        Ok(response) => response.node.unwrap_or_default(),
        Err(ClientError::Api(error)) if error.error_code == KEY_NOT_FOUND => Node::default(),
        Err(error) => return Err(output::call_error(&error, V2Exit::Server)),
    };
    let seen = Step::unchanged(key.key, node.value.into(), node.modified_index, 0);

    let plan = Plan::read(Source::Member(client), key, &call.flags).map_err(|failure| exit(&failure))?;
    let step = undo::single_step(&plan, key, seen).map_err(|why| failed(&why))?;
    match set(client, &step) {
        Ok(response) => print_response(&response, call.format()),
        Err(ClientError::Api(error)) if CONFLICTS.contains(&error.error_code) => {
            return Err(failed(&key_history::conflict(key)));
        }
        Err(error) => return Err(output::call_error(&error, V2Exit::Server)),
    }
    undo::print_notes(&step, key.api);
    Ok(())
}

fn restore_with_preview(call: &Invocation, client: &mut Client, plan: &Plan, is_json: bool) -> V2Result {
    let prepared = undo::prepare(plan, &call.flags, is_json).map_err(|failure| exit(&failure))?;
    let Some(mut report) = prepared else { return Ok(()) };
    for step in plan.writes() {
        report.record(step, write_step(client, step)).map_err(|error| output::call_error(&error, V2Exit::Server))?;
    }
    report.finish().map_err(|why| {
        output::usage_error(&why);
        V2Exit::Server
    })
}

/// Returns false if the key has changed since the preview.
fn write_step(client: &mut Client, step: &Step) -> Result<bool, ClientError> {
    let is_conflict = |code| CONFLICTS.contains(&code) || WRONG_KINDS.contains(&code);
    match set(client, step) {
        Err(ClientError::Api(error)) if is_conflict(error.error_code) => Ok(false),
        written => written.map(|_| true),
    }
}

fn set(client: &mut Client, step: &Step) -> Result<Response, ClientError> {
    let exists = (step.current == 0).then_some(false);
    let condition = Condition { index: step.current, exists, ..Condition::default() };
    let options = SetOptions { condition, ttl: None, dir: step.value.is_none() };
    client.set(&step.key, step.value.as_deref().unwrap_or_default(), &options)
}

pub fn erase(call: &Invocation) -> V2Result {
    let is_json = is_json(call)?;
    let before = erase_history::moment(&call.flags, !call.args.is_empty()).map_err(|failure| exit(&failure))?;
    let unfinished =
        erase_history::run(&mut call.client()?, before, &call.flags, is_json).map_err(|failure| exit(&failure))?;
    unfinished.map_or(Ok(()), |why| Err(output::plain_error(&why)))
}

pub fn take_over(call: &Invocation) -> V2Result {
    let is_json = is_json(call)?;
    let failure =
        takeover::run(&mut call.client()?, &call.flags, &call.args, is_json).map_err(|failure| exit(&failure))?;
    failure.map_or(Ok(()), |why| Err(output::plain_error(&why)))
}
