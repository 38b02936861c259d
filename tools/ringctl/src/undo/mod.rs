//! `restore`, for both APIs. Every restore begins with a `plan`, which comes from one of the `sources`. This module decides what
//! happens with it, and the commands of each API write its steps.

mod manifests;
mod plan;
mod preview;
mod report;
mod request;
mod sources;
mod step;

pub use plan::Plan;
pub use report::Report;
pub use request::PlanRequest;
pub use sources::{Cluster, Source};
pub use step::Step;

use crate::flags::{FlagKind, FlagSpec, FlagValues, flag};
use crate::input;
use crate::key_history::{HistoryFailure, HistoryKey, conflict};
use crate::output::eprintln;

const fn switch(names: &'static [&'static str], help: &'static str) -> FlagSpec {
    flag(names, FlagKind::Bool, help).in_any_order()
}

/// The flags of both APIs come first. The others select the v3 API.
pub const V3_FLAGS: &[FlagSpec] = &[
    flag(
        &["at"],
        FlagKind::Text,
        "the moment: an index of API 2 (4711), rev:N, raft:N, a time (17:48 in UTC, 19:48+02:00) or an age (1h30m)",
    )
    .with_default("before the last deletion"),
    flag(
        &["data-dir"],
        FlagKind::Text,
        "read the earlier state from this archive or data directory, or from etcd's directory, snapshot or WAL file",
    )
    .in_any_order(),
    switch(&["deleted"], "restore only keys that don't exist now"),
    switch(&["dry-run"], "only show the preview"),
    flag(&["exclude"], FlagKind::List, "omit the keys that begin with this prefix; can be repeated").in_any_order(),
    switch(&["leased"], "also restore keys that had a lease or a TTL"),
    switch(&["patch", "p"], "show how existing values change in the preview"),
    switch(&["prefix"], "also restore keys below <key> (API 3: keys that begin with <key>)"),
    flag(&["since"], FlagKind::Text, "undo the deletions from this moment on; <key> is optional").in_any_order(),
    flag(&["until"], FlagKind::Text, "with --since, undo only the deletions up to this moment")
        .with_default("now")
        .in_any_order(),
    flag(&["wal-dir"], FlagKind::Text, "with --data-dir, the directory of the log, if it is separate").in_any_order(),
    switch(&["yes"], "don't ask for a confirmation after the preview"),
    switch(&["exact"], "write the earlier bytes of Kubernetes objects, also of live, skipped and blocked ones"),
    switch(&["ignore-damage"], "also read a damaged database or snapshot of etcd, whose values may be wrong"),
    flag(&["namespace"], FlagKind::Text, "restore this Kubernetes namespace and its objects; <key> is optional")
        .in_any_order(),
    flag(&["settle"], FlagKind::Time, "how long the restored Kubernetes objects must stay")
        .with_default("5s")
        .in_any_order(),
    switch(&["show-managed-fields"], "with --patch, also compare managedFields and the last-applied copy"),
    switch(&["show-secrets"], "with --yaml, also print Secrets"),
    switch(&["yaml"], "write nothing, and print the Kubernetes objects of the preview for kubectl apply"),
];
pub const V2_FLAGS: &[FlagSpec] = V3_FLAGS.split_at(12).0;

pub const DESCRIPTION: &str = "\
Without --at or --since, the command undoes the last deletion of the key or namespace. With no other
option, it restores one key at once. Otherwise it shows a preview and asks first. It deletes nothing,
and fails for keys that another client changes at the same time. In API 2, restored keys have no TTL.
In API 3, existing keys keep their current lease. Deleted Kubernetes objects return with their
dependents, and live ones stay as they are. Objects that may do harm return only by their own key,
also with --exact. `ringctl log --feed` prints the range of an accident.";

/// Whether the command shows a preview, instead of restoring one key at once.
pub fn has_preview(flags: &FlagValues) -> bool {
    ["deleted", "dry-run", "exact", "leased", "patch", "prefix", "yaml"].iter().any(|name| flags.is_set(name))
        || flags.has("data-dir")
        || flags.has("wal-dir")
        || is_key_optional(flags)
}

pub fn is_key_optional(flags: &FlagValues) -> bool {
    ["namespace", "since", "until"].iter().any(|name| flags.has(name))
}

/// The step of a restore without a preview. `seen` is the key as it was before the plan was made, which can take
/// long. Nobody has seen a later change, so that isn't overwritten.
pub fn single_step(plan: &Plan, key: &HistoryKey<'_>, seen: Step) -> Result<Step, String> {
    let name = key.name();
    let moment = &plan.request.moment;
    match plan.steps.iter().find(|step| step.key == key.key).or(plan.steps.first()).cloned() {
        None if plan.request.options.undoes_deletion => {
            Err(format!("{name} exists again. To set it to the value before its deletion, add --at {moment}"))
        }
        None if seen.current > 0 => Ok(seen),
        None => Err(conflict(key)),
        Some(step) => match (&step.reason, &step.obstacle) {
            (Some(why), _) | (_, Some(why)) => Err(plan.refusal(&step, why)),
            _ if step.value.is_none() => Err(format!("{name} was a directory: add --prefix --at {moment}")),
            _ if step.current != seen.current => Err(conflict(key)),
            // Without a preview, the user doesn't learn that the key would end with its earlier lease.
            _ if step.current == 0 => Ok(Step { lease: 0, ..step }),
            _ => Ok(step),
        },
    }
}

/// Prints what the preview would have said about a key that was restored without one.
pub fn print_notes(step: &Step, api: &str) {
    let name = step.name();
    step.notes.iter().for_each(|note| eprintln(&format!("note: {name}: {note}")));
    if step.was_leased && step.lease == 0 {
        let what = if api == "2" { "a TTL" } else { "a lease" };
        eprintln(&format!("warning: {name} had {what}, but now never expires: delete it when its owner is gone"));
    }
}

/// Shows the preview, and asks for a confirmation. Returns `None` if nothing is to be written.
pub fn prepare(plan: &Plan, flags: &FlagValues, is_json: bool) -> Result<Option<Report>, HistoryFailure> {
    if flags.is_set("yaml") {
        return manifests::print_all(plan, flags.is_set("show-secrets")).map(|()| None);
    }

    plan.print(is_json, flags.is_set("show-managed-fields"));
    if flags.is_set("dry-run") {
        return Ok(None);
    }
    if let Some(step) = plan.steps.iter().find(|step| step.differs && plan.is_named(step)) {
        return Err(HistoryFailure::Plain(plan.refusal(step, "")));
    }

    let total = plan.writes().len();
    let repetition = if flags.has("at") || flags.has("since") { plan.request.moments() + " " } else { String::new() };
    if total > 0 && !flags.is_set("yes") && input::confirm(&format!("Restore {}?", keys(total))) != Some(true) {
        let remedy = format!("To restore these keys, repeat the command with {repetition}--yes");
        return Err(HistoryFailure::Plain(format!("nothing was restored. {remedy}")));
    }
    Ok(Some(Report::new(plan, is_json)))
}

fn keys(count: usize) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}
