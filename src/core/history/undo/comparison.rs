//! Compares the candidates of a page with the present, and writes the lines of the plan.

use ringd_storage::ids::LeaseId;
use ringd_values::summary;
use ringd_values::undo::{Rules, Scope, Verdict, has_deletion_begun, rank};
use serde_json::{Map, Value};

use super::candidates::Version;
use super::{CurrentKey, PastPage, PlanOptions, Present};
use crate::history::change::{ApiVersion, put_text};
use crate::history::past_keys::KeyCursor;
use crate::history::replay::{HistoryError, IsWanted};
use crate::history::search::{RESPONSE_BYTES_MAX, new_object};

/// Approximate limit for the size of a page. It exceeds that of other responses, because each page loads two states.
const PAGE_BYTES_MAX: usize = 2 * RESPONSE_BYTES_MAX;

type Line = Map<String, Value>;

impl PastPage<'_> {
    /// Returns a line for each key to write and each blocked key, and the last line. That has the skipped objects, so that clients
    /// which don't know about them don't write them.
    ///
    /// # Errors
    /// [`HistoryError::Unwanted`].
    pub fn compare(&self, now: &dyn Present, is_wanted: &IsWanted) -> Result<(Vec<Line>, Line), HistoryError> {
        let options = self.view.options();
        let scope = match options.undoes_deletion {
            _ if self.view.only_deleted() => Scope::Missing,
            true => Scope::Deletion,
            false => Scope::All,
        };
        let rules = Rules::new(self, now, scope);
        let comparison = Comparison { past: self, now, rules, options };

        let (mut lines, mut skipped, mut bytes, mut compared, mut last) = (Vec::new(), Vec::new(), 0, 0, None);
        for (at, past) in &self.candidates.keys {
            if !is_wanted() {
                return Err(HistoryError::Unwanted);
            }
            if self.query.page.as_ref().is_some_and(|page| lines.len() == page.limit || bytes > PAGE_BYTES_MAX) {
                break;
            }

            if let Some(line) = comparison.line(at, past) {
                bytes += serde_json::to_vec(&line).map_or(0, |line| line.len());
                if line.contains_key("reason") { skipped.push(line.into()) } else { lines.push(line) }
            }
            (compared, last) = (compared + 1, Some(at));
        }

        let mut end = self.end.clone();
        end.extend([("compared".to_owned(), compared.into()), ("skipped".to_owned(), Value::Array(skipped))]);
        let next = last.filter(|_| compared < self.candidates.keys.len() || self.candidates.end.is_some());
        end.extend(next.map(|next| ("next".to_owned(), next.to_string().into())));
        Ok((lines, end))
    }
}

struct Comparison<'a> {
    past: &'a PastPage<'a>,
    now: &'a dyn Present,
    rules: Rules<'a>,
    options: PlanOptions,
}

impl Comparison<'_> {
    /// The line for a key, or `None` if the key stays as it is.
    fn line(&self, at: &KeyCursor, past: &Version) -> Option<Line> {
        if self.now.is_unchanged(at.api, &at.key, past.modified) {
            return None;
        }
        let current = self.now.find(at.api, &at.key);
        if current.as_ref().is_some_and(|current| self.past.view.only_deleted() || current.is_dir && past.is_dir()) {
            return None;
        }

        let earlier = past.stored.as_ref().and_then(|kv| self.past.value(kv));
        let current_value = current.as_ref().and_then(|current| current.value.as_deref());
        if earlier.is_some() && earlier.as_deref() == current_value {
            return None;
        }

        let mut line = new_object(at.api);
        put_text(&mut line, "key", &at.key);
        let judged = current.as_ref().map(|_| current_value.unwrap_or_default());
        let verdict = earlier
            .as_deref()
            .filter(|_| at.api == ApiVersion::V3)
            .and_then(|value| self.rules.judge(&at.key, value, judged));
        let is_object = verdict.is_some();

        let (mut value, mut notes) = (earlier.clone(), Vec::new());
        let mut obstacle = self.obstacle(at, past, current.as_ref(), earlier.is_some()).map(str::to_owned);
        match verdict {
            None if current.is_some() && self.options.undoes_deletion => return None,
            Some(Verdict::Same) if self.options.undoes_deletion || !self.options.is_exact => return None,
            Some(Verdict::Block(why)) if self.options.is_exact => notes.push(format!("a risk: {}", cause(&why))),
            Some(_) if self.options.is_exact => {}
            Some(Verdict::Skip(reason)) => {
                line.extend(earlier.as_deref().and_then(summary).map(|summary| ("object".to_owned(), summary.into())));
                line.insert("reason".to_owned(), reason.into());
                return Some(line);
            }
            Some(Verdict::Block(why)) => obstacle = Some(why),
            Some(Verdict::Write { value: repaired, notes: more }) => (value, notes) = (Some(repaired), more),
            None | Some(Verdict::Same) => {}
        }

        if let Some(value) = &value {
            put_text(&mut line, "value", value);
            self.past.view.describe(&mut line, &at.key, value, current_value);
        }

        let flag = |is_set: bool| is_set.then_some(Value::Bool(true));
        let lease = |lease: LeaseId| (lease != LeaseId::NONE).then(|| format!("{:016x}", lease.get()).into());
        let fields = [
            (
                "terminating",
                line.contains_key("object").then(|| earlier.as_deref().is_some_and(has_deletion_begun).into()),
            ),
            ("dir", flag(past.is_dir())),
            ("rank", is_object.then(|| rank(&at.key).into())),
            ("created", Some(past.created.into())),
            ("current", Some(current.as_ref().map_or(0, |current| current.modified).into())),
            ("leased", flag(past.expires)),
            ("lease", lease(past.lease)),
            ("newLease", lease(self.new_lease(past, current.as_ref()))),
            ("notes", (!notes.is_empty()).then(|| notes.into())),
            ("obstacle", obstacle.map(Value::from)),
        ];
        line.extend(fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
        Some(line)
    }

    /// An existing key keeps its lease. A deleted key gets its earlier one, unless that has ended.
    fn new_lease(&self, past: &Version, current: Option<&CurrentKey>) -> LeaseId {
        match current {
            Some(current) => current.lease,
            None if past.lease != LeaseId::NONE && self.now.has_lease(past.lease) => past.lease,
            None => LeaseId::NONE,
        }
    }

    /// Why a key can't be written.
    fn obstacle(&self, at: &KeyCursor, past: &Version, current: Option<&CurrentKey>, has_value: bool) -> Option<&str> {
        let parents = memchr::memchr_iter(b'/', &at.key).skip(1).map_while(|end| self.now.find(at.api, &at.key[..end]));
        match current {
            _ if !has_value && !past.is_dir() => Some("the earlier value is damaged on this member: ask another one"),
            Some(current) if current.is_dir => Some("it is a directory now"),
            Some(_) if past.is_dir() => Some("it is a key with a value now"),
            None if at.api == ApiVersion::V2 && { parents }.any(|parent| !parent.is_dir) => {
                Some("its directory is a key with a value now")
            }
            _ => None,
        }
    }
}

/// The first sentence of an obstacle, without the remedy.
fn cause(obstacle: &str) -> &str {
    obstacle.split(". ").next().unwrap_or(obstacle)
}
