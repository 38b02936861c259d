//! `/history/at?undo=true` returns the plan of a restore. These are its parameters.

use ringd_storage::ids::UnixNanos;
use serde_json::{Map, Value};

use super::history::{self, HistoryRequest};
use super::history_view::HistoryView;
use crate::history::undo::{PlanOptions, PlanView};

/// The selection that contains all Kubernetes objects.
const ALL_OBJECTS: [&[u8]; 3] = [b"key=/registry/", b"prefix=true", b"api=3"];

/// What a plan contains, in addition to the selection of its request.
#[derive(Clone, Debug, Default)]
pub struct UndoOptions(PlanOptions);

impl PlanView for UndoOptions {
    fn selects(&self, key: &[u8]) -> bool {
        self.0.selects(key)
    }

    fn only_deleted(&self) -> bool {
        self.0.only_deleted()
    }

    fn describe(&self, line: &mut Map<String, Value>, key: &[u8], value: &[u8], current: Option<&[u8]>) {
        self.0.describe(line, key, value, current);
    }

    fn options(&self) -> PlanOptions {
        self.0.clone()
    }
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
    let (mut options, mut others) = (PlanOptions::default(), Vec::new());
    for pair in pairs(query) {
        // No valid value of these parameters needs an escape.
        let text = String::from_utf8_lossy(pair);
        match text.split_once('=') {
            Some(("undo", _)) => {}
            Some((name @ "deleted", value)) => options.only_deleted = flag(name, value)?,
            Some((name @ "deletion", value)) => options.undoes_deletion = flag(name, value)?,
            Some((name @ "exact", value)) => options.is_exact = flag(name, value)?,
            Some(("feed" | "secrets" | "deletion-starts", _)) => {
                return Err(format!("{text} is not a parameter of a plan"));
            }
            Some((name @ "diff", value)) => options.has_diffs = flag(name, value)?,
            Some(("namespace", value)) => options.namespace = Some(namespace(value)?),
            _ => others.push(pair),
        }
    }

    // Later parameters replace earlier ones.
    let defaults = if options.namespace.is_some() { &ALL_OBJECTS[..] } else { &[] };
    let mut view = HistoryView::default();
    let mut request = history::parse_with_view(&[defaults, &others].concat().join(&b'&'), true, now, Some(&mut view))?;
    options.excluded = view.excluded;
    if options.namespace.is_some() && request.apis().v2 {
        return Err("namespace needs api=3".to_owned());
    }

    if let HistoryRequest::PastKeys(query) = &mut request {
        query.check_moment()?;

        // Each page loads two states, so by default only its size limits it.
        let has_limit = others.iter().any(|pair| pair.starts_with(b"limit="));
        if let Some(page) = query.page.as_mut().filter(|_| !has_limit) {
            page.limit = usize::MAX;
        }
    }
    Ok((request, UndoOptions(options)))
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
