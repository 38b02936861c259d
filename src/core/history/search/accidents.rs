//! Folds the deletions in a page of the feed into *accidents*, each with one line and the range that undoes it.
//!
//! A deletion belongs to the accident that has deleted its namespace, its definition or its owner. Other deletions belong together
//! if they follow each other closely: for Kubernetes, the log can't tell who has asked for them.

use std::collections::{BTreeMap, BTreeSet};

use ringd_storage::ids::UnixNanos;
use ringd_values::objects::{Object, has_deletion_begun};
use serde_json::{Map, Value, json};

use super::to_line;
use crate::history::change::{ApiVersion, EntryContext, HistoryPosition, LoggedChange};

/// The longest pause between the deletions of one command.
const PAUSE_NANOS: u64 = 1_000_000_000;
/// How long before the deletion of an object its cause is sought. Kubernetes waits for Pods before it empties a namespace.
const CAUSE_NANOS: u64 = 60 * PAUSE_NANOS;
/// Longer lines always count towards the size of a response, which limits the memory.
const FOLDED_LINE_BYTES_MAX: usize = 4096;

/// What a change does to the deletion of its key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Begins,
    Continues,
    /// The key exists, and isn't being deleted.
    None,
}

/// The kinds of keys that join accidents in different ways.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Plain,
    Declared,
    Namespace,
    Generated,
    Encrypted,
}

/// The prefix and the number of a change's moment.
type Moment = (&'static str, u64);

pub(super) struct Change {
    line: Option<Vec<u8>>,
    effect: Effect,
    class: Class,
    position: Moment,
    at: Option<UnixNanos>,
    /// The root of an object, or the client of another key.
    party: String,
    /// See [`Object::ids`] and [`Object::causes`].
    ids: Vec<Vec<u8>>,
    causes: Vec<Vec<u8>>,
    /// The key of an object that may hide its mark.
    opaque_key: Option<Vec<u8>>,
    existed: bool,
    removes: bool,
}

impl Change {
    /// `None` if the change has no line, and can't affect another one.
    pub fn new(logged: &LoggedChange<'_>, context: &EntryContext<'_>, line: Option<Vec<u8>>) -> Option<Self> {
        let (before, after) = (logged.before.as_deref(), logged.value);
        let object = after
            .or(before)
            .filter(|_| logged.api == Some(ApiVersion::V3))
            .and_then(|value| Object::read(&logged.key, value));
        if line.is_none() && object.as_ref().is_none_or(Object::is_transient) {
            return None;
        }

        let class = object.as_ref().map_or(Class::Plain, class_of);
        let is_marked = |value: Option<&[u8]>| class != Class::Plain && value.is_some_and(has_deletion_begun);
        let effect = match logged.removes && logged.action != "expire" || is_marked(after) {
            true if is_marked(before) => Effect::Continues,
            true => Effect::Begins,
            false => Effect::None,
        };
        let position = match logged.position {
            HistoryPosition::Index(index) => ("", index),
            HistoryPosition::Revision(revision) => ("rev:", revision),
            HistoryPosition::Nowhere => ("raft:", context.raft),
        };

        let opaque_key = object.as_ref().is_some_and(Object::may_hide_mark).then(|| logged.key.to_vec());
        let (party, ids, causes) = match object {
            Some(object) => (object.key.root.to_owned(), object.ids(), object.causes()),
            None => (format!("{:?}", (logged.api, context.user, context.client.address)), Vec::new(), Vec::new()),
        };
        let (at, existed, removes) = (context.at, before.is_some(), logged.removes);
        Some(Self { line, effect, class, position, at, party, ids, causes, opaque_key, existed, removes })
    }
}

/// The changes of a page, the newest one first.
#[derive(Default)]
pub(super) struct Accidents {
    changes: Vec<Change>,
    /// The objects that a newer change removes, and that may hide their mark.
    removed: BTreeSet<Vec<u8>>,
    /// The oldest deletion with a line.
    deletion: Option<usize>,
    /// The time of the oldest change.
    reached: Option<UnixNanos>,
}

impl Accidents {
    /// Adds an older change. Returns false if its line will probably be folded.
    pub fn add(&mut self, logged: &LoggedChange<'_>, context: &EntryContext<'_>, line: Option<Vec<u8>>) -> bool {
        self.reached = context.at;
        Change::new(logged, context, line).is_some_and(|change| self.push(change))
    }

    pub fn push(&mut self, mut change: Change) -> bool {
        let newer = self.deletion.map(|newer| &self.changes[newer]);
        let precedes_deletion =
            newer.is_some_and(|newer| newer.position == change.position || is_within(PAUSE_NANOS, change.at, newer.at));

        // The mark of an encrypted object can't be seen.
        match change.opaque_key.take() {
            Some(key) if change.removes => _ = self.removed.insert(key),
            Some(key) if change.existed && precedes_deletion && self.removed.contains(&key) => {
                change.effect = Effect::Begins
            }
            Some(key) => _ = self.removed.remove(&key),
            None => {}
        }

        let begins = change.effect == Effect::Begins;
        if begins && change.line.is_some() {
            self.deletion = Some(self.changes.len());
        }

        let is_short = change.line.as_ref().is_none_or(|line| line.len() <= FOLDED_LINE_BYTES_MAX);
        self.changes.push(change);
        !(begins && precedes_deletion && is_short)
    }

    /// Whether older changes may belong to an accident of this page.
    pub fn may_continue(&self) -> bool {
        self.deletion.is_some_and(|oldest| match &self.changes[oldest] {
            Change { class: Class::Plain, .. } => oldest + 1 == self.changes.len(),
            Change { at, .. } => is_within(CAUSE_NANOS, self.reached, *at),
        })
    }

    /// The lines of the page, the newest one first.
    pub fn into_lines(self) -> Vec<Vec<u8>> {
        let (mut folding, mut lines) = (Folding::default(), Vec::new());
        for mut change in self.changes.into_iter().rev() {
            let accident = folding.assign(&change).map(|number| &mut folding.accidents[number]);
            let Some(line) = change.line.take() else { continue };
            if accident.is_none_or(|accident| *accident.line.get_or_insert(lines.len()) == lines.len()) {
                lines.push(line);
            }
        }

        for accident in &folding.accidents {
            if let Some(number) = accident.line {
                lines[number] = accident.describe(&lines[number]);
            }
        }
        lines.reverse();
        lines
    }
}

fn class_of(object: &Object<'_>) -> Class {
    match object {
        _ if object.is_opaque() => Class::Encrypted,
        _ if object.key.resource == "namespaces" => Class::Namespace,
        _ if object.is_generated() => Class::Generated,
        _ => Class::Declared,
    }
}

/// False for the entries of etcd, which have no time.
fn is_within(nanos: u64, earlier: Option<UnixNanos>, later: Option<UnixNanos>) -> bool {
    earlier.zip(later).is_some_and(|(earlier, later)| earlier.get().abs_diff(later.get()) <= nanos)
}

struct Accident {
    /// The number of its line in the page.
    line: Option<usize>,
    /// The class of its first key.
    class: Class,
    count: usize,
    since: Moment,
    until: Moment,
    /// The time of the last deletion that somebody has asked for, and of the last one at all.
    asked_at: Option<UnixNanos>,
    active_at: Option<UnixNanos>,
    /// Another accident has happened meanwhile. The range ends before it, because a restore finds later consequences by itself.
    is_interrupted: bool,
}

impl Accident {
    /// Whether a deletion without a known cause is from the same command.
    fn accepts(&self, change: &Change) -> bool {
        match (self.class, change.class) {
            _ if change.position == self.until => true,
            (Class::Namespace, _) | (_, Class::Namespace) => false,
            // Its owner may be a part of this accident.
            (_, Class::Encrypted) => is_within(PAUSE_NANOS, self.active_at, change.at),
            _ => is_within(PAUSE_NANOS, self.asked_at, change.at),
        }
    }

    fn describe(&self, line: &[u8]) -> Vec<u8> {
        let [since, until] = [self.since, self.until].map(|(prefix, number)| format!("{prefix}{number}"));
        let intent = match (self.count, self.class) {
            (1, _) => "deleted".to_owned(),
            (count, Class::Plain) => format!("deleted, {count} keys"),
            (count, _) => format!("deleted, {count} objects"),
        };

        let mut fields: Map<String, Value> = serde_json::from_slice(line).expect("a line is an object");
        fields.insert("intent".to_owned(), intent.into());
        fields.insert("accident".to_owned(), json!({"count": self.count, "since": since, "until": until}));
        to_line(fields)
    }
}

/// Assigns changes to accidents, the oldest change first.
#[derive(Default)]
struct Folding {
    accidents: Vec<Accident>,
    /// The accidents by the IDs of their objects that are still deleted.
    by_id: BTreeMap<Vec<u8>, usize>,
    /// The newest accident of each party.
    by_party: BTreeMap<String, usize>,
    /// The accident of the last deletion.
    last: Option<usize>,
}

impl Folding {
    fn assign(&mut self, change: &Change) -> Option<usize> {
        let find = |ids: &[Vec<u8>]| ids.iter().filter_map(|id| self.by_id.get(id)).min().copied();
        let number = match (change.effect, find(&change.ids)) {
            (Effect::None, _) => {
                change.ids.iter().for_each(|id| _ = self.by_id.remove(id));
                // A client that also writes is doing its usual work.
                if change.class == Class::Plain {
                    self.by_party.remove(&change.party);
                }
                return None;
            }
            (Effect::Begins, None) => self.add_deletion(change, find(&change.causes)),
            (_, known) => known?,
        };

        let accident = &mut self.accidents[number];
        if !accident.is_interrupted {
            accident.until = change.position;
        }
        accident.active_at = change.at;
        Some(number)
    }

    fn add_deletion(&mut self, change: &Change, cause: Option<usize>) -> usize {
        let Change { class, position, at, .. } = *change;
        let similar =
            self.by_party.get(&change.party).copied().filter(|number| self.accidents[*number].accepts(change));
        let number = cause.or(similar).unwrap_or_else(|| {
            let (since, until) = (position, position);
            self.accidents.push(Accident {
                line: None,
                class,
                count: 0,
                since,
                until,
                asked_at: at,
                active_at: None,
                is_interrupted: false,
            });
            self.by_party.insert(change.party.clone(), self.accidents.len() - 1);
            self.accidents.len() - 1
        });

        let accident = &mut self.accidents[number];
        accident.count += 1;
        if cause.is_none() {
            accident.until = position;
            accident.asked_at = if class == Class::Generated { accident.asked_at } else { at };
        }

        self.by_id.extend(change.ids.iter().map(|id| (id.clone(), number)));
        if let Some(other) = self.last.replace(number).filter(|other| *other != number) {
            self.accidents[other].is_interrupted = true;
        }
        number
    }
}
