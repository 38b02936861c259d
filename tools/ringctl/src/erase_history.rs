//! `erase-history`: erases the history before a moment on all members, and reports the copies that remain.

use ringd_client::Client;
use serde_json::Value;

use crate::flags::{FlagKind, FlagSpec, FlagValues, flag};
use crate::key_history::HistoryFailure;
use crate::output::{eprintln, println};
use crate::{input, moment};

pub const FLAGS: &[FlagSpec] = &[
    flag(
        &["before"],
        FlagKind::Text,
        "the moment (required): now, an index of API 2 (4711), rev:N, raft:N, a time (17:48 in UTC, 19:48+02:00) or an age (1h30m)",
    ),
    flag(&["yes"], FlagKind::Bool, "erase the history for good, without showing the moment and asking first"),
];

pub const DESCRIPTION: &str = "\
Erases the changes of all keys of both APIs up to and including the moment: from the history, old
revisions, events for watchers, the log and the snapshots of all members. This can't be undone.
Values that keys had at the moment or later remain, so overwrite or delete a secret first. A member
that lacks the memory or the disk space to copy the later changes loses them, too. The command needs
root, waits for the members, and lists the copies that it can't reach, such as archives and backups.";

/// Checks the flags, and returns the moment. `has_arguments` is set if the command has any.
pub fn moment(flags: &FlagValues, has_arguments: bool) -> Result<&str, HistoryFailure> {
    if has_arguments {
        return Err(HistoryFailure::Plain("the command takes no key: it erases the history of all keys".to_owned()));
    }
    let missing =
        || HistoryFailure::Plain("--before is missing: give a moment, such as now, rev:4711 or 2h".to_owned());
    flags.given("before").filter(|before| !before.is_empty()).ok_or_else(missing)
}

/// Shows which state `before` means, and asks. Returns that state in a notation that doesn't depend on the current time.
fn confirm(client: &mut Client, before: &str) -> Result<String, HistoryFailure> {
    let position = client.preview_erasure(before)?;
    let effect = format!(
        "The command erases the history of ALL keys up to {} on all members, and compacts the v3 keys up to there. This can't \
         be undone. A member that lacks the memory or the disk space to copy the later changes loses them, too",
        describe(&position)
    );

    let fixed = format!("raft:{}", position["raft"]);
    match input::confirm(&format!("{effect}. Erase it?")) {
        Some(true) => Ok(fixed),
        Some(false) => Err(HistoryFailure::Plain("nothing was erased".to_owned())),
        None => Err(HistoryFailure::Plain(format!(
            "nothing was erased. {effect}. To continue, repeat the command with --before {fixed} --yes"
        ))),
    }
}

/// Erases the history, and prints the report. Returns an error message if a reachable member hasn't finished.
pub fn run(
    client: &mut Client,
    before: &str,
    flags: &FlagValues,
    is_json: bool,
) -> Result<Option<String>, HistoryFailure> {
    let before = if flags.is_set("yes") { before.to_owned() } else { confirm(client, before)? };
    let report = client.erase_history(&before)?;
    if is_json {
        println(&report.to_string());
    } else {
        lines(&report).iter().for_each(|line| println(line));
        eprintln(&format!("The history now begins after {}.", describe(&report["before"])));
    }

    let is_unfinished = list(&report["members"]).any(|member| member["state"] == "erasing");
    Ok(is_unfinished.then(|| "not all members have finished; their logs name the cause".to_owned()))
}

/// An erasure covers both APIs, so the moment has the number of the one that is in use.
fn describe(position: &Value) -> String {
    moment::describe(position, if position["revision"].as_u64() > Some(1) { "3" } else { "2" })
}

fn list(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn lines(report: &Value) -> Vec<String> {
    let before = &report["before"];
    let (index, revision, raft) = (&before["index"], &before["revision"], &before["raft"]);
    let mut lines = vec![format!("Erased the history up to index {index}, rev:{revision}, raft:{raft}")];

    let name = |member: &Value| text(&member[if member["name"] == "" { "id" } else { "name" }]).to_owned();
    for member in list(&report["members"]) {
        let state = match text(&member["state"]) {
            "unreachable" => "unreachable; it erases its files when it returns",
            "erasing" => "still erases its files",
            state => state,
        };
        let loss =
            member["laterHistoryLost"].as_str().map(|why| format!("; it has also lost the later history: {why}"));
        lines.push(format!("  {}: {state}{}", name(member), loss.unwrap_or_default()));
    }
    if list(&report["members"]).any(|member| member["state"] != "done") {
        lines.push(format!("To check these members later, repeat the command with --before raft:{raft}"));
    }

    lines.extend(["Not erased:".to_owned(), "  values that keys had at that moment or later".to_owned()]);
    for member in list(&report["members"]) {
        lines.extend(list(&member["remaining"]).map(|path| format!("  {} on {}", text(path), name(member))));
    }
    lines.extend(list(&report["outOfReach"]).map(|copies| format!("  {}", text(copies))));
    lines
}
