//! `takeover`: shows the checks of a trial, and closes the way back to etcd.

use ringd_client::Client;
use serde_json::Value;

use crate::flags::{Arg, FlagKind, FlagSpec, FlagValues, flag};
use crate::input;
use crate::key_history::HistoryFailure;
use crate::output::println;

pub const FLAGS: &[FlagSpec] = &[
    flag(&["dry-run"], FlagKind::Bool, "only show the checks"),
    flag(&["yes"], FlagKind::Bool, "take over without a question"),
    flag(&["force"], FlagKind::Bool, "override the checks in the arguments, or without arguments voters that are lost"),
];

pub const DESCRIPTION: &str = "\
Runs the checks of a trial on all members, and shows the results. If they pass, ringd takes over, after
which etcd can't start on any member. This can't be undone. The command needs root, and one of the
endpoints must run ringd. It fails if a check fails, also with --dry-run.";

/// Returns an error message if a check fails.
pub fn run(
    client: &mut Client,
    flags: &FlagValues,
    args: &[Arg],
    is_json: bool,
) -> Result<Option<String>, HistoryFailure> {
    let mut forced: Vec<&str> = args.iter().flat_map(|arg| arg.split(',')).collect();
    match (flags.is_set("force"), forced.is_empty()) {
        (false, false) => return Err(HistoryFailure::Plain("the names of checks need --force".to_owned())),
        (true, true) => forced.push("voters"),
        _ => {}
    }

    let mut report = client.take_over(&forced, true)?;
    if failed(&report).is_empty() && !is_taken_over(&report) && !flags.is_set("dry-run") {
        if !is_json {
            print(&report);
        }
        confirm(flags)?;
        report = client.take_over(&forced, false)?;
    }

    if is_json {
        println(&report.to_string())
    } else {
        print(&report)
    }
    let failed = failed(&report);
    Ok((!failed.is_empty()).then(|| format!("the trial continues, because these checks fail: {}", failed.join(", "))))
}

fn is_taken_over(report: &Value) -> bool {
    report["stage"] == "taken-over"
}

fn list(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn failed(report: &Value) -> Vec<&str> {
    list(&report["checks"]).filter(|check| check["result"] == "failed").map(|check| text(&check["name"])).collect()
}

fn print(report: &Value) {
    for check in list(&report["checks"]) {
        println(&format!("{:<7} {:<12} {}", text(&check["result"]), text(&check["name"]), text(&check["meaning"])));
        list(&check["findings"]).for_each(|finding| println(&format!("        - {}", text(finding))));
    }
    if is_taken_over(report) {
        println("ringd has taken over from etcd, and the way back is closed");
    }
}

fn confirm(flags: &FlagValues) -> Result<(), HistoryFailure> {
    const EFFECT: &str = "After the takeover, etcd can't start on any member. This can't be undone";

    if flags.is_set("yes") || input::confirm(&format!("{EFFECT}. Take over?")) == Some(true) {
        return Ok(());
    }
    Err(HistoryFailure::Plain(format!("the trial continues. {EFFECT}. Add --yes to continue")))
}
