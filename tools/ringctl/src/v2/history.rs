//! The commands that use ringd's own HTTP routes, with the login of the v2 API.

use ringd_client::{Client, ClientError, Condition, GetOptions, SetOptions, clean_path};

use super::keys::{KEY_NOT_FOUND, print_response};
use crate::command::Invocation;
use crate::flags::flag_name;
use crate::key_history::{self, HistoryFailure, HistoryKey};
use crate::output::{self, V2Exit, V2Result};
use crate::undo::{self, Step};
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
fn prepare(call: &Invocation) -> Result<(Client, Vec<u8>, bool), V2Exit> {
    let is_json = is_json(call)?;
    let client = call.client()?;
    Ok((client, clean_path(call.key()?.as_ref()), is_json))
}

pub fn log(call: &Invocation) -> V2Result {
    // Unknown options after the key are arguments, which would be ignored.
    if call.args.iter().skip(1).any(|arg| flag_name(arg) == Some("namespace")) {
        return Err(output::usage_error("--namespace needs API 3: set ETCDCTL_API=3"));
    }

    let (mut client, key, is_json) = prepare(call)?;
    let key = HistoryKey { api: "2", key: &key };
    if call.flags.is_set("follow") {
        call.exit_on_interrupt()?;
    }
    key_history::log(&mut client, &key, &call.flags, is_json).map_err(|failure| exit(&failure))
}

pub fn show(call: &Invocation) -> V2Result {
    let (mut client, key, is_json) = prepare(call)?;
    let key = HistoryKey { api: "2", key: &key };
    key_history::show(&mut client, &key, &call.flags, is_json).map_err(|failure| exit(&failure))
}

pub fn restore(call: &Invocation) -> V2Result {
    let (mut client, path, is_json) = prepare(call)?;
    let key = HistoryKey { api: "2", key: &path };
    if undo::has_preview(&call.flags) {
        return restore_with_preview(call, &mut client, &key, is_json);
    }

    // The current state is read before the history, so that the write fails if the key changes in the meantime.
    let current = match client.get(&path, GetOptions { quorum: true, ..GetOptions::default() }) {
        Ok(response) => response.node,
        Err(ClientError::Api(error)) if error.error_code == KEY_NOT_FOUND => None,
        Err(error) => return Err(output::call_error(&error, V2Exit::Server)),
    };
    let condition = match &current {
        Some(node) => Condition { index: node.modified_index, ..Condition::default() },
        None => Condition { exists: Some(false), ..Condition::default() },
    };
    let (value, past) = key_history::past_value(&mut client, &key, &call.flags).map_err(|failure| exit(&failure))?;
    match client.set(&path, &value, &SetOptions { condition, ..SetOptions::default() }) {
        Ok(response) => {
            print_response(&response, call.format());
            undo::warn_if_permanent(&path, &past);
            Ok(())
        }
        Err(ClientError::Api(error)) if CONFLICTS.contains(&error.error_code) => {
            output::usage_error(&key_history::conflict(&key));
            Err(V2Exit::Server)
        }
        Err(error) => Err(output::call_error(&error, V2Exit::Server)),
    }
}

fn restore_with_preview(call: &Invocation, client: &mut Client, key: &HistoryKey<'_>, is_json: bool) -> V2Result {
    // Other commands ignore further arguments, but here one may be a misspelled `--dry-run`.
    if let Some(further) = call.args.get(1) {
        return Err(output::usage_error(&format!("restore takes one key, but also got {}", &**further)));
    }

    let prepared = undo::prepare(client, key, &call.flags, is_json).map_err(|failure| exit(&failure))?;
    let Some((steps, mut report)) = prepared else { return Ok(()) };
    for step in &steps {
        report.record(step, write_step(client, step)).map_err(|error| output::call_error(&error, V2Exit::Server))?;
    }
    report.finish().map_err(|why| {
        output::usage_error(&why);
        V2Exit::Server
    })
}

/// Returns false if the key has changed since the preview.
fn write_step(client: &mut Client, step: &Step) -> Result<bool, ClientError> {
    let exists = (step.current == 0).then_some(false);
    let condition = Condition { index: step.current, exists, ..Condition::default() };
    let options = SetOptions { condition, ttl: None, dir: step.value.is_none() };
    let is_conflict = |code| CONFLICTS.contains(&code) || WRONG_KINDS.contains(&code);
    match client.set(&step.key, step.value.as_deref().unwrap_or_default(), &options) {
        Err(ClientError::Api(error)) if is_conflict(error.error_code) => Ok(false),
        written => written.map(|_| true),
    }
}

pub fn erase(call: &Invocation) -> V2Result {
    let is_json = is_json(call)?;
    let before =
        erase_history::confirmed_moment(&call.flags, !call.args.is_empty()).map_err(|failure| exit(&failure))?;
    let unfinished = erase_history::run(&mut call.client()?, before, is_json).map_err(|failure| exit(&failure))?;
    unfinished.map_or(Ok(()), |why| Err(output::plain_error(&why)))
}

pub fn take_over(call: &Invocation) -> V2Result {
    let is_json = is_json(call)?;
    let failure =
        takeover::run(&mut call.client()?, &call.flags, &call.args, is_json).map_err(|failure| exit(&failure))?;
    failure.map_or(Ok(()), |why| Err(output::plain_error(&why)))
}
