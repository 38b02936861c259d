//! Turns the flags of `restore` into the request for a plan.

use std::collections::BTreeSet;

use ringd_cli::{filters, point, shell_word};
use ringd_client::{ClientError, clean_path};
use ringd_core::history::undo::PlanOptions;
use ringd_values::undo::Remedy;
use ringd_values::{Format, Secrets};
use serde_json::Value;

use super::{Source, Step};
use crate::flags::FlagValues;
use crate::key_history::{ANY_ROOT, DEFAULT_ROOT, HistoryFailure, HistoryKey, MOMENT, bytes};
use crate::output::list_names;

/// What a command asks of a [`Source`].
#[derive(Clone)]
pub struct PlanRequest {
    pub(super) api: &'static str,
    pub key: Vec<u8>,
    pub is_prefix: bool,
    pub options: PlanOptions,
    pub(super) skips_leased: bool,
    /// The objects are printed instead of written.
    pub(super) has_manifests: bool,
    /// The source has no deletion to undo, so `moment` is its last state.
    pub(super) lacks_deletion: bool,
    /// The earlier state. The first page replaces all moments by some that don't depend on the current time.
    pub(super) moment: String,
    /// The range, which takes the place of `moment`.
    pub since: Option<String>,
    pub(super) until: Option<String>,
    /// For advice: the options that name the source, and the command that shows its changes.
    pub(super) source_options: String,
    pub(super) log_command: String,
}

impl PlanRequest {
    /// With a namespace, an empty key stands for the root that has it.
    pub(super) fn new(
        source: &mut Source<'_>,
        key: &HistoryKey<'_>,
        flags: &FlagValues,
    ) -> Result<Self, HistoryFailure> {
        let [mut at, since, until] = ["at", "since", "until"].map(|name| flags.given(name).map(str::to_owned));
        let is_directory = key.key.is_empty() || key.key.ends_with(b"/");
        let is_prefix = flags.is_set("prefix") || flags.has("namespace") || since.is_some() && is_directory;
        if at.as_deref() == Some("now") || at.is_none() && since.is_none() && is_prefix && !flags.has("namespace") {
            at = source.last_moment(key)?.or(at);
        }

        let path = |name| flags.given(name).map(|path| shell_word(path.as_bytes()));
        let files = path("data-dir")
            .map(|files| files + &path("wal-dir").map_or_else(String::new, |wal| format!(" --wal-dir {wal}")));
        let damage = if flags.is_set("ignore-damage") { " --ignore-damage" } else { "" };
        let mut request = Self {
            source_options: files.as_ref().map_or_else(String::new, |files| format!(" --data-dir {files}{damage}")),
            log_command: files.map_or_else(|| "ringctl log".to_owned(), |files| format!("ringwal log {files}")),
            api: key.api,
            key: key.key.to_vec(),
            is_prefix,
            options: options(key, flags, at.is_some())?,
            skips_leased: is_prefix && !flags.is_set("leased"),
            has_manifests: flags.is_set("yaml"),
            lacks_deletion: false,
            moment: at.unwrap_or_default(),
            since,
            until,
        };

        if request.moment.is_empty() && request.since.is_none() {
            let change = match request.options.namespace.clone() {
                Some(name) => request.deletion_of_namespace(source, &name)?,
                None => source.last_deletion(key)?.ok_or_else(|| no_deletion(key, &request.log_command))?,
            };
            request.lacks_deletion = change["outdated"] == true;
            let before = |name: &str| change[name].as_u64().unwrap_or(0).saturating_sub(1);
            request.moment = match change["before"].as_str() {
                Some(moment) => moment.to_owned(),
                None if key.api == "2" => before("index").to_string(),
                None => format!("rev:{}", before("revision")),
            };
        }
        Ok(request)
    }

    /// The change with which the last deletion of a Namespace began. Limits the request to its root.
    fn deletion_of_namespace(&mut self, source: &mut Source<'_>, name: &str) -> Result<Value, HistoryFailure> {
        let suffix = format!("/namespaces/{name}").into_bytes();
        let given = if self.key.is_empty() { DEFAULT_ROOT } else { &self.key };
        let directory = [given.strip_suffix(b"/").unwrap_or(given), b"/"].concat();

        // The key can be a root, be above some, or be in one. The user may not be allowed to read all of these.
        let own = (0..directory.len())
            .rev()
            .filter(|at| directory[*at] == b'/')
            .map(|at| [&directory[..at], &suffix].concat());
        let mut searches = Vec::from_iter(own.map(|key| (key, None)));
        searches.insert(1, (if self.key.is_empty() { ANY_ROOT.to_vec() } else { directory }, Some(&*suffix)));

        let mut failure = no_deletion(&HistoryKey { api: "3", key: &searches[0].0 }, &self.log_command);
        for (number, (key, below)) in searches.iter().enumerate() {
            let changes = match source.deletions(&HistoryKey { api: "3", key }, *below) {
                Err(refusal @ HistoryFailure::Call(ClientError::Refused(_))) => {
                    failure = if number == 0 { refusal } else { failure };
                    continue;
                }
                changes => changes?,
            };

            let keys = Vec::from_iter(changes.iter().filter_map(|change| bytes(change, "key")));
            let roots = keys.iter().filter_map(|key| key.strip_suffix(&suffix[1..]));
            let Some(root) = only_root(roots, name)? else { continue };
            if root.starts_with(&self.key) && self.key != ANY_ROOT {
                self.key = root.to_vec();
            }
            return check_readable(&HistoryKey { api: "3", key: &keys[0] }, &changes[0], &self.log_command)
                .map(|()| changes[0].clone());
        }
        Err(failure)
    }

    /// The request that shows which of the restored objects are missing again.
    pub fn for_check(&self) -> Self {
        let options = PlanOptions {
            // The plan for a live key has dependents only with this option.
            undoes_deletion: self.options.undoes_deletion || !self.is_prefix,
            only_deleted: false,
            is_exact: false,
            has_diffs: false,
            ..self.options.clone()
        };
        Self { options, ..self.clone() }
    }

    /// The request for the earlier bytes of the selected keys.
    pub(super) fn for_exact_values(&self) -> Self {
        Self {
            options: PlanOptions { is_exact: true, dependents_within: None, ..self.options.clone() },
            ..self.clone()
        }
    }

    /// The command that restores only the key of `step`.
    pub(super) fn command(&self, step: &Step, remedy: Remedy) -> String {
        let yaml = if step.is_kind("Secret") { " --yaml --show-secrets" } else { " --yaml" };
        let remedy =
            if self.has_manifests && step.object.is_some() && remedy != Remedy::Edit { Remedy::Apply } else { remedy };
        let end = match remedy {
            Remedy::Key => String::new(),
            Remedy::Exact => " --exact".to_owned(),
            Remedy::Apply => format!("{yaml} | kubectl apply -f -"),
            Remedy::Edit => yaml.to_owned(),
        };

        // A dependent may have been deleted after the range.
        let moment =
            self.since.as_ref().map_or_else(|| format!("--at {}", self.moment), |since| format!("--since {since}"));
        format!("ringctl restore {} {moment}{}{end}", shell_word(&step.key), self.source_options)
    }

    pub(super) fn history_key(&self) -> HistoryKey<'_> {
        HistoryKey { api: self.api, key: &self.key }
    }

    /// The options that select the same moments again.
    pub(super) fn moments(&self) -> String {
        match self.since.as_ref().zip(self.until.as_ref()) {
            Some((since, until)) => format!("--since {since} --until {until}"),
            None => format!("--at {}", self.moment),
        }
    }
}

/// Fails if the roots differ.
pub(super) fn only_root<'r>(
    roots: impl Iterator<Item = &'r [u8]>,
    namespace: &str,
) -> Result<Option<&'r [u8]>, HistoryFailure> {
    let roots = BTreeSet::from_iter(roots);
    if roots.len() > 1 {
        let names = list_names(roots.into_iter().map(shell_word));
        return Err(HistoryFailure::Plain(format!(
            "several roots of Kubernetes had a namespace {namespace}. Give one as the key: {names}"
        )));
    }
    Ok(roots.first().copied())
}

fn no_deletion(key: &HistoryKey<'_>, log: &str) -> HistoryFailure {
    HistoryFailure::Plain(format!(
        "--at is missing, and the history has no deletion of {} to undo. `{log} --feed` shows other deletions with their \
         range. Or give a moment: {MOMENT}",
        key.name()
    ))
}

fn check_readable(namespace: &HistoryKey<'_>, deletion: &Value, log: &str) -> Result<(), HistoryFailure> {
    let (name, value) = (namespace.name(), bytes(deletion, "prevValue").unwrap_or_default());
    if ringd_values::decode(namespace.key, &value, Secrets::Hidden).format == Format::Encrypted {
        return Err(HistoryFailure::Plain(format!(
            "--at is missing: {name} was encrypted, so the beginning of its deletion can't be seen. Give a moment before its \
             last changes, which `{log} {name}` shows"
        )));
    }
    Ok(())
}

fn options(key: &HistoryKey<'_>, flags: &FlagValues, has_moment: bool) -> Result<PlanOptions, HistoryFailure> {
    let plain = HistoryFailure::Plain;
    for (option, needed) in [("show-secrets", "yaml"), ("show-managed-fields", "patch")] {
        if flags.is_set(option) && !flags.is_set(needed) {
            return Err(plain(format!("--{option} needs --{needed}")));
        }
    }

    if flags.has("wal-dir") && !flags.has("data-dir") {
        return Err(plain("--wal-dir needs --data-dir".to_owned()));
    }

    // An unset variable of a script must not select another moment.
    let namespace = flags.given("namespace");
    let empty = ["at", "since", "until"].into_iter().find(|name| flags.given(name) == Some(""));
    let missing = match (has_moment, flags.has("since")) {
        (true, true) => return Err(plain("--at and --since exclude each other".to_owned())),
        (_, false) if flags.has("until") => Some("since"),
        (false, false) if flags.is_set("prefix") && namespace.is_none() => Some("at"),
        _ => empty,
    };
    if let Some(name) = missing {
        return Err(plain(format!("--{name} is missing: {MOMENT}")));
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
        is_exact: flags.is_set("exact"),
        has_diffs: flags.is_set("patch"),
        dependents_within: (key.api == "3" && !flags.is_set("exact")).then(Vec::new),
        now: point::now(),
        ..PlanOptions::default()
    })
}
