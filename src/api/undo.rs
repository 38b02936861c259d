//! `/history/at?undo=true` returns the plan of a restore: its parameters, and its fields about values.

use ringd_storage::ids::UnixNanos;
use ringd_values::Secrets;
use serde_json::{Map, Value};

use super::history::{self, HistoryRequest};
use crate::core::history::replay::PointInTime;
use crate::history::past_keys::PastKeysQuery;
use crate::history::undo::PlanView;

/// The selection that contains all Kubernetes objects.
const ALL_OBJECTS: [&[u8]; 3] = [b"key=/registry/", b"prefix=true", b"api=3"];

/// What a plan contains, in addition to the selection of its request.
#[derive(Clone, Debug, Default)]
pub struct UndoOptions {
    /// Only the objects of this Kubernetes namespace.
    namespace: Option<String>,
    /// Only keys that don't exist now.
    only_deleted: bool,
    /// Add the difference to each key that exists now.
    has_diffs: bool,
}

impl PlanView for UndoOptions {
    fn selects(&self, key: &[u8]) -> bool {
        self.namespace.as_ref().is_none_or(|name| ringd_values::is_in_namespace(key, name))
    }

    fn only_deleted(&self) -> bool {
        self.only_deleted
    }

    fn describe(&self, line: &mut Map<String, Value>, key: &[u8], value: &[u8], current: Option<&[u8]>) {
        if let Some(summary) = ringd_values::summary(value) {
            line.insert("object".to_owned(), summary.into());
            line.insert("terminating".to_owned(), is_terminating(key, value).into());
        }
        if self.has_diffs && current.is_some() {
            line.insert("diff".to_owned(), ringd_values::diff(key, current, Some(value), Secrets::Hidden).text.into());
        }
    }
}

/// Whether Kubernetes had begun to delete an object. It would finish the deletion after a restore.
fn is_terminating(key: &[u8], value: &[u8]) -> bool {
    let yaml = ringd_values::decode(key, value, Secrets::Hidden).text;
    let metadata = yaml.lines().skip_while(|line| *line != "metadata:").skip(1);
    metadata
        .take_while(|line| line.is_empty() || line.starts_with(' '))
        .any(|line| line.strip_prefix("  deletionTimestamp: ").is_some_and(|time| time != "null"))
}

fn pairs(query: &[u8]) -> impl Iterator<Item = &[u8]> {
    query.split(|byte| *byte == b'&')
}

/// Whether a query of `/history/at` asks for a plan.
#[must_use]
pub fn is_requested(query: &[u8]) -> bool {
    pairs(query).any(|pair| matches!(pair, b"undo=true" | b"undo=1"))
}

/// Parses a query that [`is_requested`] accepts. `now` is the current time.
///
/// # Errors
/// A message that names the parameter.
pub fn parse(query: &[u8], now: UnixNanos) -> Result<(HistoryRequest, UndoOptions), String> {
    let (mut options, mut others) = (UndoOptions::default(), Vec::new());
    for pair in pairs(query) {
        // No valid value of these parameters needs an escape.
        let text = String::from_utf8_lossy(pair);
        match text.split_once('=') {
            Some(("undo", _)) => {}
            Some((name @ "deleted", value)) => options.only_deleted = flag(name, value)?,
            Some((name @ "diff", value)) => options.has_diffs = flag(name, value)?,
            Some(("namespace", value)) => options.namespace = Some(namespace(value)?),
            _ => others.push(pair),
        }
    }

    // Later parameters replace earlier ones.
    let defaults = if options.namespace.is_some() { &ALL_OBJECTS[..] } else { &[] };
    let mut request = history::parse(&[defaults, &others].concat().join(&b'&'), true, now)?;
    if options.namespace.is_some() && request.apis().v2 {
        return Err("namespace needs api=3".to_owned());
    }

    if let HistoryRequest::PastKeys(query) = &mut request {
        check_moment(query)?;

        // Each page loads two states, so by default only its size limits it.
        let has_limit = others.iter().any(|pair| pair.starts_with(b"limit="));
        if let Some(page) = query.page.as_mut().filter(|_| !has_limit) {
            page.limit = usize::MAX;
        }
    }
    Ok((request, options))
}

/// The keys of one API can have many states while the counter of the other API stays the same.
fn check_moment(query: &PastKeysQuery) -> Result<(), String> {
    match query.at {
        PointInTime::Index(index) if query.apis.v3 => {
            Err(format!("at: {index} is an index, which only API 2 has. For a revision of API 3, write rev:{index}"))
        }
        PointInTime::Revision(_) if query.apis.v2 => {
            Err("at: only API 3 has revisions. Select it (ETCDCTL_API=3, or api=3), or give an index or a time"
                .to_owned())
        }
        _ => Ok(()),
    }
}

fn flag(name: &str, text: &str) -> Result<bool, String> {
    match text {
        "true" | "1" => Ok(true),
        "false" | "0" | "" => Ok(false),
        _ => Err(format!("{name}: expected true or false, but got {text:?}")),
    }
}

fn namespace(text: &str) -> Result<String, String> {
    if text.is_empty() || !text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
        return Err(format!("namespace: expected a name of lowercase letters, digits and hyphens, but got {text:?}"));
    }
    Ok(text.to_owned())
}
