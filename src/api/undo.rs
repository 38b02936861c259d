//! `/history/at?undo=true` returns the plan of a restore. These are its parameters.

use ringd_storage::ids::UnixNanos;
use serde_json::{Map, Value};

use super::history::{self, HistoryRequest, decoded_pairs, parse_flag, parse_moment};
use crate::history::moment;
use crate::history::undo::{PlanOptions, PlanView};
use crate::history::view::HistoryView;

/// The selection that contains all Kubernetes objects.
const ALL_OBJECTS: [&[u8]; 3] = [b"key=/registry/", b"prefix=true", b"api=3"];

/// What a plan contains, in addition to the selection of its request.
#[derive(Clone, Debug, Default)]
pub struct UndoOptions(PlanOptions);

impl UndoOptions {
    /// If the plan can have keys outside of its request: the prefix that limits them, which is empty at first.
    pub(crate) const fn dependents_within(&mut self) -> &mut Option<Vec<u8>> {
        &mut self.0.dependents_within
    }
}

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
    let (mut options, mut others) = (PlanOptions { now, ..PlanOptions::default() }, Vec::new());
    let (mut since, mut until, mut has_moment) = (None, None, false);
    for pair in pairs(query) {
        for (name, value) in decoded_pairs(pair)? {
            has_moment |= name == "at";
            match &*name {
                "undo" => {}
                "deleted" => options.only_deleted = parse_flag(&name, &value)?,
                "deletion" => options.undoes_deletion = parse_flag(&name, &value)?,
                "dependents" => options.dependents_within = parse_flag(&name, &value)?.then(Vec::new),
                "diff" => options.has_diffs = parse_flag(&name, &value)?,
                "exact" => options.is_exact = parse_flag(&name, &value)?,
                "namespace" => options.namespace = Some(namespace(&String::from_utf8_lossy(&value))?),
                "omit" => _ = options.omitted.insert(value),
                "since" => since = Some(parse_moment(&name, &value, moment::parse, now)?),
                "until" => until = Some(parse_moment(&name, &value, moment::parse_end, now)?),
                "feed" | "fold" | "secrets" | "suffix" | "deletion-starts" => {
                    return Err(format!("{} is not a parameter of a plan", String::from_utf8_lossy(pair)));
                }
                _ => others.push(pair),
            }
        }
    }

    match since {
        Some(_) if has_moment => return Err("at and since exclude each other".to_owned()),
        // The range replaces this moment.
        Some(_) => others.push(b"at=now"),
        None if until.is_some() => return Err("until needs since".to_owned()),
        None => {}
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
        match since {
            Some(since) => options.select_range(query, since, until)?,
            None => query.check_moment()?,
        }

        // Each page loads two states, so by default only its size limits it.
        let has_limit = others.iter().any(|pair| pair.starts_with(b"limit="));
        if let Some(page) = query.page.as_mut().filter(|_| !has_limit) {
            page.limit = usize::MAX;
        }
    }
    Ok((request, UndoOptions(options)))
}

fn namespace(text: &str) -> Result<String, String> {
    if text.is_empty() || !text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
        return Err(format!("namespace: expected a name of lowercase letters, digits and hyphens, but got {text:?}"));
    }
    Ok(text.to_owned())
}
