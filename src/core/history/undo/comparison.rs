//! Compares the candidates of a page with the present, and writes the lines of the plan.

use ringd_storage::ids::LeaseId;
use ringd_values::objects::{Object, has_deletion_begun};
use ringd_values::undo::{Remedy, Rules, Scope, Verdict};
use serde_json::{Map, Value};

use super::candidates::Version;
use super::present::Assumed;
use super::selection::Selection;
use super::{CurrentKey, PastPage, Present};
use crate::history::change::{ApiVersion, put_text};
use crate::history::past_keys::KeyCursor;
use crate::history::replay::{Certainty, HistoryError, IsWanted};
use crate::history::search::{RESPONSE_BYTES_MAX, new_object};

/// Approximate limit for the size of a page. It exceeds that of other responses, because each page loads two states.
const PAGE_BYTES_MAX: usize = 2 * RESPONSE_BYTES_MAX;

const DIFFERS: &str = "it exists, and differs";
const OLDER: &str = "without its changes in the range, which may have marked it for deletion";

type Line = Map<String, Value>;

impl PastPage<'_> {
    /// Returns a line for each key to write and each blocked key, and the last line. That has the skipped objects, so that clients
    /// which don't know about them don't write them. Without `now`, all selected keys count as missing.
    ///
    /// # Errors
    /// [`HistoryError::Unwanted`].
    pub fn compare(&self, now: Option<&dyn Present>, is_wanted: &IsWanted) -> Result<(Vec<Line>, Line), HistoryError> {
        let Selection { query, view, options, candidates, .. } = &self.selection;
        let scope = match options.undoes_deletion {
            _ if view.only_deleted() => Scope::Missing,
            true => Scope::Deletion,
            false => Scope::All,
        };
        let assumed = Assumed(&self.selection);
        let (now, time) = (now.unwrap_or(&assumed), (options.now.get() / 1_000_000_000).cast_signed());
        let rules = Rules::new(&self.selection, now, scope, time);
        let comparison = Comparison { past: &self.selection, now, rules };
        let has_dependents = query.page.is_some() || comparison.brings_dependents(&query.key);

        let (mut lines, mut skipped, mut touched) = (Vec::new(), Vec::new(), Vec::new());
        let (mut bytes, mut compared, mut last, mut is_outdated) = (0, 0, None, false);
        for (at, past) in &candidates.keys {
            if !is_wanted() {
                return Err(HistoryError::Unwanted);
            }
            if query.page.as_ref().is_some_and(|page| lines.len() == page.limit || bytes > PAGE_BYTES_MAX) {
                break;
            }

            if (has_dependents || at.key == query.key)
                && let Some(line) = comparison.line(at, past)
            {
                is_outdated = is_outdated || comparison.lacks_deletion(at);
                bytes += serde_json::to_vec(&line).map_or(0, |line| line.len());
                if line.contains_key("reason") { skipped.push(line.into()) } else { lines.push(line) }
            }
            if at.api == ApiVersion::V3 && comparison.rules.needs_touch(&at.key) {
                touched.push(String::from_utf8_lossy(&at.key));
            }
            (compared, last) = (compared + 1, Some(at));
        }

        let mut end = self.end.clone();
        end.extend([("compared".to_owned(), compared.into()), ("skipped".to_owned(), Value::Array(skipped))]);
        end.insert("touch".to_owned(), touched.into());
        end.insert("outdated".to_owned(), is_outdated.into());
        let next = last.filter(|_| compared < candidates.keys.len() || candidates.end.is_some());
        end.extend(next.map(|next| ("next".to_owned(), next.to_string().into())));
        Ok((lines, end))
    }
}

struct Comparison<'a> {
    past: &'a Selection<'a>,
    now: &'a dyn Present,
    rules: Rules<'a>,
}

impl Comparison<'_> {
    /// Whether the plan for a single key has further ones: only if a deletion of this key is undone, or was.
    fn brings_dependents(&self, key: &[u8]) -> bool {
        match self.rules.judge(key, self.now.get(key).as_deref()) {
            None | Some(Verdict::Write { .. }) => true,
            Some(verdict) => verdict == Verdict::Same && self.past.options.undoes_deletion,
        }
    }

    /// Whether a key was deleted after the end of the files.
    fn lacks_deletion(&self, at: &KeyCursor) -> bool {
        let is_deleted = |current: CurrentKey| current.value.is_some_and(|value| has_deletion_begun(&value));
        self.past.surviving.contains(at) && self.now.find(at.api, &at.key).is_none_or(is_deleted)
    }

    /// The line for a key, or `None` if the key stays as it is.
    fn line(&self, at: &KeyCursor, past: &Version) -> Option<Line> {
        let (view, options) = (self.past.view, &self.past.options);
        if self.now.is_unchanged(at.api, &at.key, past.modified) {
            return None;
        }
        let current = self.now.find(at.api, &at.key);
        if current.as_ref().is_some_and(|current| current.is_dir && past.is_dir()) {
            return None;
        }

        let earlier = past.stored.as_ref().and_then(|kv| self.past.value(kv));
        let current_value = current.as_ref().and_then(|current| current.value.as_deref());
        let is_equal = earlier.is_some() && earlier.as_deref() == current_value;
        let is_kept = is_equal || current.is_some() && view.only_deleted();

        let v3_value = earlier.as_deref().filter(|_| at.api == ApiVersion::V3);
        let object = v3_value.and_then(|value| Object::read(&at.key, value));
        let live = current.as_ref().map(|_| current_value.unwrap_or_default());
        let verdict = v3_value.and_then(|_| self.rules.judge(&at.key, live));

        // The UID of an encrypted object is unknown, but a key that was never deleted has the same object.
        let is_opaque = object.as_ref().is_some_and(Object::is_opaque);
        let current_created = current.as_ref().filter(|_| is_opaque).map(|current| current.created);
        let is_same_object = current_created == Some(past.created) && !options.undoes_deletion;

        let (mut value, mut notes, mut is_risk, mut is_lost) = (earlier.clone(), Vec::new(), false, false);
        let (mut obstacle, mut remedy) = match self.obstacle(at, past, current.as_ref(), earlier.is_some()) {
            Some((why, remedy)) => (Some(why.to_owned()), remedy),
            None => (None, None),
        };
        let (mut reason, mut differs) = (None, false);
        match verdict {
            None if is_kept || current.is_some() && options.undoes_deletion => return None,
            Some(_) if is_kept && options.is_exact => return None,
            Some(Verdict::Same) if options.undoes_deletion || !options.is_exact => return None,
            Some(Verdict::Block(why)) if options.is_exact => {
                (notes, is_risk) = (vec![format!("a risk: {}", cause(&why.text))], true)
            }
            Some(_) if options.is_exact => {}
            Some(Verdict::Block(_)) if is_same_object => (differs, remedy) = (true, Some(Remedy::Exact)),
            Some(Verdict::Differs) => (differs, remedy) = (true, Some(Remedy::Apply)),
            Some(Verdict::Skip(why)) => reason = Some(why.to_owned()),
            Some(Verdict::LeaveOut(why)) => (reason, is_risk, remedy) = (Some(why.to_owned()), true, Some(Remedy::Key)),
            Some(Verdict::Block(why)) => (obstacle, remedy, is_lost) = (Some(why.text), why.remedy, why.is_lost),
            Some(Verdict::Write { value: repaired, note, mut risks, is_lost: loses }) => {
                risks.extend(self.past.older.contains(&at.key).then(|| OLDER.to_owned()));
                (value, is_risk, is_lost) = (Some(repaired), !risks.is_empty(), loses);
                notes.extend(note.into_iter().chain(risks));
            }
            None | Some(Verdict::Same) => {}
        }
        reason = reason.or_else(|| differs.then(|| DIFFERS.to_owned()));

        let is_written = reason.is_none() && obstacle.is_none();
        match v3_value.filter(|_| is_written || remedy.is_some()).and_then(|_| self.rules.hazard(&at.key, live)) {
            Some(hazard) if is_written && at.key != self.past.query.key => {
                (reason, notes) = (Some(format!("{hazard}. It returns only by its own key")), Vec::new());
                (is_risk, is_lost) = (true, false);
                remedy = Some(if options.is_exact { Remedy::Exact } else { Remedy::Key });
            }
            Some(hazard) => {
                notes.push(format!("a risk: {hazard}"));
                is_risk |= is_written;
            }
            None => {}
        }

        let mut line = new_object(at.api);
        put_text(&mut line, "key", &at.key);
        if let Some(value) = &value {
            if reason.is_none() {
                put_text(&mut line, "value", value);
            }
            view.describe(&mut line, &at.key, value, current_value);
        }

        let flag = |is_set: bool| is_set.then_some(Value::Bool(true));
        let fields = [
            ("root", object.as_ref().map(|object| object.key.root.into())),
            ("risk", flag(is_risk)),
            ("lost", flag(is_lost)),
            ("notes", (!notes.is_empty()).then(|| notes.into())),
            ("remedy", remedy.map(|remedy| remedy.name().into())),
        ];
        put_fields(&mut line, fields);
        if let Some(reason) = reason {
            put_fields(&mut line, [("reason", Some(reason.into())), ("differs", flag(differs))]);
            return Some(line);
        }

        let lease = |lease: LeaseId| (lease != LeaseId::NONE).then(|| format!("{:016x}", lease.get()).into());
        let (rank, family) = object.as_ref().and_then(|_| self.rules.rank(&at.key)).map(|rank| rank.numbers()).unzip();
        let fields = [
            (
                "terminating",
                line.contains_key("object").then(|| earlier.as_deref().is_some_and(has_deletion_begun).into()),
            ),
            ("dir", flag(past.is_dir())),
            ("rank", rank.map(Value::from)),
            ("family", family.map(Value::from)),
            ("stopsDeletion", flag(object.is_some() && current_value.is_some_and(has_deletion_begun))),
            ("suspect", object.map(|object| object.suspect().into())),
            ("currentCreated", current_created.map(Value::from)),
            ("created", Some(past.created.into())),
            ("current", Some(current.as_ref().map_or(0, |current| current.modified).into())),
            ("leased", flag(past.expires)),
            ("lease", lease(past.lease)),
            ("newLease", lease(self.new_lease(past, current.as_ref()))),
            ("obstacle", obstacle.map(Value::from)),
        ];
        put_fields(&mut line, fields);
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
    fn obstacle(
        &self,
        at: &KeyCursor,
        past: &Version,
        current: Option<&CurrentKey>,
        has_value: bool,
    ) -> Option<(&str, Option<Remedy>)> {
        let parents = memchr::memchr_iter(b'/', &at.key).skip(1).map_while(|end| self.now.find(at.api, &at.key[..end]));
        let certainty = past.stored.as_ref().map(Certainty::of);
        let why = match current {
            _ if certainty == Some(Certainty::Unknown) => {
                "its value is older than these files: restore it from a snapshot"
            }
            _ if certainty == Some(Certainty::Undecided) && !self.past.options.is_exact => {
                return Some(("the files don't say whether its last request succeeded", Some(Remedy::Exact)));
            }
            _ if !has_value && !past.is_dir() => "the earlier value is damaged on this member: ask another one",
            Some(current) if current.is_dir => "it is a directory now",
            Some(_) if past.is_dir() => "it is a key with a value now",
            None if at.api == ApiVersion::V2 && { parents }.any(|parent| !parent.is_dir) => {
                "its directory is a key with a value now"
            }
            _ => return None,
        };
        Some((why, None))
    }
}

fn put_fields<const N: usize>(line: &mut Line, fields: [(&str, Option<Value>); N]) {
    line.extend(fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
}

/// The first sentence of an obstacle, without the remedy.
fn cause(obstacle: &str) -> &str {
    obstacle.split(". ").next().unwrap_or(obstacle)
}
