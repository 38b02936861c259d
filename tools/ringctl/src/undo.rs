//! `restore` with a preview, for both APIs: reads the server's plan, shows it, asks for a confirmation, and reports the result.

use std::io::{self, IsTerminal as _};

use indicatif::ProgressBar;
use ringd_client::{Client, ClientError};
use ringd_core::history::text::escape;
use serde_json::{Value, json};

use crate::flags::{FlagKind, FlagSpec, FlagValues, flag};
use crate::key_history::{AT, HistoryFailure, HistoryKey, MOMENT, bytes};
use crate::output::{eprintln, list_names, print_diff, println};
use crate::{input, terminal};

const DELETED: FlagSpec = flag(&["deleted"], FlagKind::Bool, "restore only keys that don't exist now").in_any_order();
const DRY_RUN: FlagSpec = flag(&["dry-run"], FlagKind::Bool, "only show the preview").in_any_order();
const LEASED: FlagSpec =
    flag(&["leased"], FlagKind::Bool, "also restore keys that had a lease or a TTL").in_any_order();
const NAMESPACE: FlagSpec =
    flag(&["namespace"], FlagKind::Text, "restore this Kubernetes namespace and its objects; <key> is optional")
        .in_any_order();
const PATCH: FlagSpec =
    flag(&["patch", "p"], FlagKind::Bool, "show how existing values change in the preview").in_any_order();
const PREFIX: FlagSpec =
    flag(&["prefix"], FlagKind::Bool, "also restore keys below <key> (API 3: keys that begin with <key>)")
        .in_any_order();
const YES: FlagSpec = flag(&["yes"], FlagKind::Bool, "don't ask for a confirmation after the preview").in_any_order();

pub const V2_FLAGS: &[FlagSpec] = &[AT, DELETED, DRY_RUN, LEASED, PATCH, PREFIX, YES];
pub const V3_FLAGS: &[FlagSpec] = &[AT, DELETED, DRY_RUN, LEASED, NAMESPACE, PATCH, PREFIX, YES];

pub const DESCRIPTION: &str = "\
With only --at, the command restores one key at once. Otherwise it shows a preview and asks first.
It deletes nothing, and fails for keys that another client changes at the same time. In API 2,
restored keys have no TTL. In API 3, existing keys keep their current lease.";

const CONTROLLERS: &str = "stop all instances of kube-controller-manager before the restore, and start them afterwards: \
                           a running one remembers deleted owners, and may delete restored objects again";

/// Whether the command shows a preview, instead of restoring one key at once.
pub fn has_preview(flags: &FlagValues) -> bool {
    selects_many(flags) || ["deleted", "dry-run", "leased", "patch"].iter().any(|name| flags.is_set(name))
}

fn selects_many(flags: &FlagValues) -> bool {
    flags.is_set("prefix") || flags.has("namespace")
}

/// Warns about a key that was restored without a lease or a TTL, if it had one. `past` is the server's object about the key.
pub fn warn_if_permanent(key: &[u8], past: &Value) {
    for (field, what) in [("lease", "a lease"), ("expiration", "a TTL")] {
        if past[field].is_string() {
            let name = escape(key, false);
            eprintln(&format!("warning: {name} had {what}, but now never expires: delete it when its owner is gone"));
        }
    }
}

/// A key in a plan.
pub struct Step {
    pub key: Vec<u8>,
    /// `None` for an empty directory of the v2 API.
    pub value: Option<Vec<u8>>,
    /// The revision or index that the key must still have, or 0 if it must not exist.
    pub current: u64,
    /// The lease of the restored key, or 0.
    pub lease: i64,
    created: u64,
    was_leased: bool,
    was_terminating: bool,
    /// The key is left out because it had a lease or a TTL.
    is_skipped: bool,
    obstacle: Option<String>,
    object: Option<String>,
    diff: Option<String>,
}

impl Step {
    fn new(line: &Value, skips_leased: bool) -> Option<Self> {
        let text = |name: &str| line[name].as_str().map(str::to_owned);
        Some(Self {
            key: bytes(line, "key")?,
            value: bytes(line, "value"),
            current: line["current"].as_u64()?,
            lease: u64::from_str_radix(line["newLease"].as_str().unwrap_or("0"), 16).ok()?.cast_signed(),
            created: line["created"].as_u64()?,
            was_leased: line["leased"] == true,
            was_terminating: line["terminating"] == true,
            is_skipped: skips_leased && line["leased"] == true,
            obstacle: text("obstacle"),
            object: text("object"),
            diff: text("diff"),
        })
    }

    fn name(&self) -> String {
        escape(&self.key, false)
    }

    const fn action(&self) -> &'static str {
        match self {
            Self { is_skipped: true, .. } => "skip",
            Self { obstacle: Some(_), .. } => "blocked",
            Self { current: 0, .. } => "create",
            _ => "replace",
        }
    }

    const fn is_written(&self) -> bool {
        !self.is_skipped && self.obstacle.is_none()
    }

    fn print(&self, is_json: bool) {
        let Self { object, obstacle, diff, .. } = self;
        if is_json {
            let line = json!({
                "action": self.action(), "key": self.name(), "object": object, "leased": self.was_leased,
                "terminating": self.was_terminating, "obstacle": obstacle, "diff": diff
            });
            return println(&line.to_string());
        }

        let leased = self.was_leased.then_some("had a lease or a TTL");
        let notes: Vec<&str> = [object.as_deref(), leased, obstacle.as_deref()].into_iter().flatten().collect();
        println(format!("{:<7}  {}  {}", self.action(), self.name(), notes.join("; ")).trim_end());
        if let Some(diff) = diff {
            print_diff(diff);
        }
    }
}

/// The keys that differ from an earlier moment.
struct Plan {
    steps: Vec<Step>,
    /// The moment in a notation that doesn't depend on the current time.
    moment: String,
}

impl Plan {
    fn read(client: &mut Client, key: &HistoryKey<'_>, flags: &FlagValues) -> Result<Self, HistoryFailure> {
        let at = flags.text("at").ok_or_else(|| HistoryFailure::Plain(format!("--at is missing: {MOMENT}")))?;
        let namespace = flags.given("namespace");
        let mut query = vec![("undo", "true".into()), ("api", key.api.into()), ("key", key.key.to_vec())];
        query.extend(namespace.map(|name| ("namespace", name.into())));
        let switches =
            [("prefix", selects_many(flags)), ("deleted", flags.is_set("deleted")), ("diff", flags.is_set("patch"))];
        query.extend(switches.map(|(name, is_set)| (name, is_set.to_string().into())));

        let skips_leased = selects_many(flags) && !flags.is_set("leased");
        let invalid = || ClientError::Refused("the server has sent an invalid plan".to_owned());
        let (mut plan, mut next, mut compared) = (Self { steps: Vec::new(), moment: at.to_owned() }, None, 0);
        loop {
            let mut page = query.clone();
            page.push(("at", plan.moment.clone().into()));
            page.extend(next);
            let (lines, end) = client.history("/history/at", &page)?;
            for line in &lines {
                plan.steps.push(Step::new(line, skips_leased).ok_or_else(invalid)?);
            }

            compared += end["compared"].as_u64().ok_or_else(invalid)?;
            end["moment"].as_str().ok_or_else(invalid)?.clone_into(&mut plan.moment);
            next = end["next"].as_str().map(|next| ("continue", next.into()));
            if next.is_none() {
                break;
            }
        }

        if compared > 0 {
            return Ok(plan);
        }
        let name = escape(key.key, false);
        let missing = match namespace {
            Some(namespace) => format!("{name} had no objects of the namespace {namespace}"),
            None if selects_many(flags) => format!("API {} had no keys with the prefix {name}", key.api),
            None => format!("API {} had no key {name}", key.api),
        };
        let hint = if key.api == "2" { ". For keys of API 3, set ETCDCTL_API=3" } else { "" };
        Err(HistoryFailure::Plain(format!("{missing} at {at}: `ringctl log` shows when keys existed{hint}")))
    }

    fn print(&self, is_json: bool) {
        self.steps.iter().for_each(|step| step.print(is_json));
        let count = |action| self.steps.iter().filter(|step| step.action() == action).count();
        let (create, replace, moment) = (count("create"), count("replace"), &self.moment);
        println(&if is_json {
            json!({"at": moment, "create": create, "replace": replace}).to_string()
        } else {
            format!("Preview for --at {moment}: {create} to create, {replace} to replace. All other keys stay.")
        });

        self.warn("had a lease or a TTL, and will be restored only with --leased", |step| step.is_skipped);
        self.warn("had a lease or a TTL, but will never expire", |step| {
            step.is_written() && step.was_leased && step.lease == 0
        });
        self.warn("had a deletionTimestamp, and will be deleted again unless you choose an earlier moment", |step| {
            step.is_written() && step.was_terminating
        });
        let is_object = |step: &Step| step.object.is_some() || step.key.starts_with(b"/registry/");
        if self.steps.iter().any(|step| step.action() == "create" && is_object(step)) {
            eprintln(&format!("warning: {CONTROLLERS}"));
        }
    }

    fn warn(&self, text: &str, applies: impl Fn(&Step) -> bool) {
        let names: Vec<String> = self.steps.iter().filter(|step| applies(step)).map(Step::name).collect();
        if !names.is_empty() {
            eprintln(&format!("warning: {} {text}: {}", keys(names.len()), list_names(names.iter())));
        }
    }

    fn confirm(&self, count: usize) -> Result<(), HistoryFailure> {
        if io::stdin().is_terminal() {
            eprintln(&format!("Restore {}? [y/N]", keys(count)));
            if input::line().is_ok_and(|answer| matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")) {
                return Ok(());
            }
        }
        let remedy = format!("To restore these keys, repeat the command with --at {} --yes", self.moment);
        Err(HistoryFailure::Plain(format!("nothing was restored. {remedy}")))
    }
}

fn keys(count: usize) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

/// Shows the preview, and asks for a confirmation. Returns the keys to write in their order, or `None` for a dry run.
pub fn prepare(
    client: &mut Client,
    key: &HistoryKey<'_>,
    flags: &FlagValues,
    is_json: bool,
) -> Result<Option<(Vec<Step>, Report)>, HistoryFailure> {
    let plan = Plan::read(client, key, flags)?;
    plan.print(is_json);
    if flags.is_set("dry-run") {
        return Ok(None);
    }

    let total = plan.steps.iter().filter(|step| step.is_written()).count();
    if total > 0 && !flags.is_set("yes") {
        plan.confirm(total)?;
    }

    // In the order of their creation, a Namespace precedes its objects, and an owner its dependents.
    let Plan { mut steps, moment } = plan;
    let blocked = steps.iter().filter(|step| step.action() == "blocked").count();
    steps.retain(Step::is_written);
    steps.sort_by_key(|step| step.created);

    let bar = terminal::progress(total as u64, "restoring", false);
    Ok(Some((steps, Report { bar, is_json, moment, blocked, restored: 0, conflicts: Vec::new() })))
}

/// The results of the writes.
pub struct Report {
    bar: ProgressBar,
    is_json: bool,
    moment: String,
    blocked: usize,
    restored: usize,
    /// The keys that have changed since the preview.
    conflicts: Vec<String>,
}

impl Report {
    /// Records whether the condition of a write was met. After an error, which is passed on, prints how to continue.
    pub fn record<E>(&mut self, step: &Step, written: Result<bool, E>) -> Result<(), E> {
        self.bar.inc(1);
        match written {
            Ok(true) => self.restored += 1,
            Ok(false) => self.conflicts.push(step.name()),
            Err(_) => {
                self.print();
                let (name, moment) = (step.name(), &self.moment);
                eprintln(&format!("The restore has stopped at {name}. To continue, repeat it with --at {moment}"));
            }
        }
        written.map(drop)
    }

    /// Prints the result. Fails with a message if keys are left.
    pub fn finish(self) -> Result<(), String> {
        self.print();
        match self.blocked + self.conflicts.len() {
            0 => Ok(()),
            left => Err(format!("{} could not be restored: `ringctl log KEY` shows the changes of a key", keys(left))),
        }
    }

    fn print(&self) {
        self.bar.finish_and_clear();
        if self.is_json {
            return println(&json!({"restored": self.restored, "conflicts": self.conflicts}).to_string());
        }
        for name in &self.conflicts {
            println(&format!("{name} has changed since the preview, and was not restored"));
        }
        println(&format!("Restored {}.", keys(self.restored)));
    }
}
