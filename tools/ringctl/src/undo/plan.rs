//! Reads all pages of a plan, and prints the preview.

use ringd_cli::filters;
use ringd_client::{ClientError, clean_path};
use ringd_core::history::undo::PlanOptions;
use ringd_values::{Format, Secrets};
use serde_json::{Value, json};

use super::{Source, Step, keys, selects_many};
use crate::flags::FlagValues;
use crate::key_history::{HistoryFailure, HistoryKey, MOMENT, bytes};
use crate::moment;
use crate::output::{eprintln, list_names, println};

const UNCHECKED: &str = "this member runs an older version of ringd, which doesn't check Kubernetes objects before they are \
                         restored. Upgrade it, or ask another member";

/// What a command asks of a [`Source`].
pub struct PlanRequest<'a> {
    pub key: &'a HistoryKey<'a>,
    pub is_prefix: bool,
    pub options: PlanOptions,
}

/// The keys that differ from an earlier moment.
pub struct Plan {
    pub(super) steps: Vec<Step>,
    /// The moment in a notation that doesn't depend on the current time.
    pub(super) moment: String,
    pub(super) undoes_deletion: bool,
    /// The moment in all notations.
    position: Value,
    shows_managed_fields: bool,
}

impl Plan {
    /// Also prints how old the earlier state is.
    pub fn read(mut source: Source<'_>, key: &HistoryKey<'_>, flags: &FlagValues) -> Result<Self, HistoryFailure> {
        let request = PlanRequest { key, is_prefix: selects_many(flags), options: options(key, flags)? };
        let at = match flags.given("at").filter(|_| !request.options.undoes_deletion) {
            Some(at) => at.to_owned(),
            None => before_last_deletion(&mut source, &request)?,
        };

        let mut plan = Self {
            steps: Vec::new(),
            moment: at.clone(),
            undoes_deletion: request.options.undoes_deletion,
            position: Value::Null,
            shows_managed_fields: flags.is_set("show-managed-fields"),
        };
        let compared = plan.read_pages(&mut source, &request, request.is_prefix && !flags.is_set("leased"))?;
        if compared == 0 {
            return Err(source.explain_missing_key(&request, &at).unwrap_or_else(|| nothing_found(&request, &at)));
        }

        let reason = if plan.undoes_deletion { ", before the last deletion" } else { "" };
        eprintln(&format!("State at {}{reason}", moment::describe(&plan.position, key.api)));
        source.warn_if_it_ends_before(&at);
        Ok(plan)
    }

    /// Returns the number of keys that existed at the moment.
    fn read_pages(
        &mut self,
        source: &mut Source<'_>,
        request: &PlanRequest<'_>,
        skips_leased: bool,
    ) -> Result<u64, HistoryFailure> {
        let invalid = || ClientError::Refused("the server has sent an invalid plan".to_owned());
        let (mut next, mut compared) = (None, 0);
        loop {
            let (lines, mut end) = source.page(request, &self.moment, next.as_deref())?;
            for line in lines.iter().chain(end["skipped"].as_array().into_iter().flatten()) {
                self.steps.push(Step::new(line, skips_leased).ok_or_else(invalid)?);
            }
            if !end["skipped"].is_array() && self.steps.iter().any(may_be_object) {
                return Err(ClientError::Refused(UNCHECKED.to_owned()).into());
            }

            compared += end["compared"].as_u64().ok_or_else(invalid)?;
            end["moment"].as_str().ok_or_else(invalid)?.clone_into(&mut self.moment);
            self.position = end["at"].take();
            next = end["next"].as_str().map(str::to_owned);
            if next.is_none() {
                self.steps.sort_by(|one, other| one.key.cmp(&other.key));
                return Ok(compared);
            }
        }
    }

    pub(super) fn print(&self, is_json: bool) {
        let count = |action| self.steps.iter().filter(|step| step.action() == action).count();
        let (create, replace, moment) = (count("create"), count("replace"), &self.moment);
        if is_json {
            self.steps.iter().for_each(Step::print_json);
            println(&json!({"at": moment, "create": create, "replace": replace, "state": self.position}).to_string());
        } else {
            self.steps.iter().for_each(|step| step.print(self.shows_managed_fields));
            let blocked = Some(count("blocked")).filter(|count| *count > 0).map(|count| format!(", {count} blocked"));
            let blocked = blocked.unwrap_or_default();
            println(&format!(
                "Preview for --at {moment}: {create} to create, {replace} to replace{blocked}. All other keys stay."
            ));
        }

        self.warn("had a lease or a TTL, and will be restored only with --leased", |step| step.is_skipped);
        self.warn("had a lease or a TTL, but will never expire", |step| {
            step.is_written() && step.was_leased && step.lease == 0
        });
        self.warn("had a deletionTimestamp, so other objects may have been gone by then. Without --at, the state before the deletion returns", |step| {
            step.is_written() && step.was_terminating
        });
    }

    fn warn(&self, text: &str, applies: impl Fn(&Step) -> bool) {
        let names: Vec<String> = self.steps.iter().filter(|step| applies(step)).map(Step::name).collect();
        if !names.is_empty() {
            eprintln(&format!("warning: {} {text}: {}", keys(names.len()), list_names(names.iter())));
        }
    }
}

fn may_be_object(step: &Step) -> bool {
    step.object.is_some() || step.value.as_ref().is_some_and(|value| value.starts_with(b"k8s"))
}

fn options(key: &HistoryKey<'_>, flags: &FlagValues) -> Result<PlanOptions, HistoryFailure> {
    let plain = HistoryFailure::Plain;
    for (option, needed) in [("show-secrets", "yaml"), ("show-managed-fields", "patch")] {
        if flags.is_set(option) && !flags.is_set(needed) {
            return Err(plain(format!("--{option} needs --{needed}")));
        }
    }

    // An unset variable of a script must not select another moment.
    let namespace = flags.given("namespace");
    if flags.given("at").map_or(flags.is_set("prefix") && namespace.is_none(), str::is_empty) {
        return Err(plain(format!("--at is missing: {MOMENT}")));
    }

    let excluded = flags.list("exclude").iter().map(|prefix| {
        let prefix = filters::excluded_prefix(prefix).map_err(|why| plain(format!("--exclude: {why}")))?;
        Ok(if key.api == "2" { clean_path(prefix.as_bytes()) } else { prefix.into() })
    });
    Ok(PlanOptions {
        namespace: namespace.map(filters::namespace).transpose().map_err(|why| plain(format!("--namespace: {why}")))?,
        excluded: excluded.collect::<Result<_, HistoryFailure>>()?,
        only_deleted: flags.is_set("deleted"),
        undoes_deletion: !flags.has("at"),
        // The manifests are made from the whole earlier objects.
        is_exact: flags.is_set("exact") || flags.is_set("yaml"),
        has_diffs: flags.is_set("patch"),
        ..PlanOptions::default()
    })
}

/// The moment before the last deletion of the key or the Namespace began.
fn before_last_deletion(source: &mut Source<'_>, request: &PlanRequest<'_>) -> Result<String, HistoryFailure> {
    let namespace = request.options.namespace.as_ref().map(|name| format!("/registry/namespaces/{name}"));
    let key = HistoryKey { api: request.key.api, key: namespace.as_ref().map_or(request.key.key, String::as_bytes) };
    let name = key.name();

    let Some(change) = source.last_deletion(&key)? else {
        let why =
            format!("--at is missing, and the history has no deletion of {name} to undo. Give a moment: {MOMENT}");
        return Err(HistoryFailure::Plain(why));
    };
    let format = bytes(&change, "prevValue").map(|value| ringd_values::decode(key.key, &value, Secrets::Hidden).format);
    if namespace.is_some() && format == Some(Format::Encrypted) {
        return Err(HistoryFailure::Plain(format!(
            "--at is missing: {name} was encrypted, so the beginning of its deletion can't be seen. Give a moment before its \
             last changes, which `ringctl log {name}` shows"
        )));
    }

    let before = |name: &str| change[name].as_u64().unwrap_or(0).saturating_sub(1);
    Ok(if key.api == "2" { before("index").to_string() } else { format!("rev:{}", before("revision")) })
}

fn nothing_found(request: &PlanRequest<'_>, at: &str) -> HistoryFailure {
    let (name, api) = (request.key.name(), request.key.api);
    let missing = match &request.options.namespace {
        Some(namespace) => format!("{name} had no objects of the namespace {namespace}"),
        None if request.is_prefix => format!("API {api} had no keys with the prefix {name}"),
        None => format!("API {api} had no key {name}"),
    };
    let hint = if api == "2" { ". For keys of API 3, set ETCDCTL_API=3" } else { "" };
    HistoryFailure::Plain(format!("{missing} at {at}: `ringctl log` shows when keys existed{hint}"))
}
