//! The *plan* of a restore: the keys whose value at an earlier moment differs from their current one. Clients show it as a
//! preview, and then write each key on the condition that it is still as the plan has seen it.
//!
//! A page needs two states, but only one is in memory at a time. The *candidates* of the earlier state are kept without their
//! long values, which are read only for keys that have changed.

use std::collections::BTreeMap;

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::{LeaseId, RaftIndex, Revision};
use ringd_storage::payload::v3::KeyRange;
use serde_json::{Map, Value};

use super::change::{ApiVersion, put_text};
use super::past_keys::{KeyCursor, PastKeysQuery, PastState, find_path, state_at};
use super::search::{RESPONSE_BYTES_MAX, is_itself, new_object, to_line};
use super::select::with_prefix_range;
use crate::history::replay::{HistoryError, HistoryStart, IsWanted, PointInTime, ReadValue, Replay};
use crate::state::machine::Machine;
use crate::v2::NodeRef;
use crate::v3::KeyValue;

/// Approximate limit for the memory of the candidates of a page.
const CANDIDATE_BYTES_MAX: usize = 32 << 20;
/// The memory of a candidate, apart from its key and its value.
const CANDIDATE_OVERHEAD: usize = 192;
/// Approximate limit for the size of a page. It exceeds that of other responses, because each page loads two states.
const PAGE_BYTES_MAX: usize = 2 * RESPONSE_BYTES_MAX;

/// The parts of a plan that need to know about Kubernetes and the formats of values.
pub trait PlanView {
    /// Whether a v3 key that the query selects belongs to the plan.
    fn selects(&self, key: &[u8]) -> bool;

    /// Whether the plan has only keys that don't exist now.
    fn only_deleted(&self) -> bool;

    /// Adds fields that describe the earlier `value` to the line of a key.
    fn describe(&self, line: &mut Map<String, Value>, key: &[u8], value: &[u8], current: Option<&[u8]>);
}

/// A key of either API in one of the two states.
struct Version {
    /// Has the value or its location. `None` for a directory.
    stored: Option<KeyValue>,
    /// Revisions, or indexes of the v2 API.
    created: u64,
    modified: u64,
    lease: LeaseId,
    /// The key has a lease or a TTL, or is in a directory with a TTL.
    expires: bool,
}

impl Version {
    fn of_key(kv: &KeyValue) -> Self {
        let parts = kv.parts();
        let (created, modified, lease) = (parts.create_revision.get(), parts.mod_revision.get(), parts.lease);
        Self { stored: Some(kv.clone()), created, modified, lease, expires: lease != LeaseId::NONE }
    }

    fn of_node(node: NodeRef<'_>) -> Self {
        let in_memory = || Some(KeyValue::of_whole_node(&node.key(), node.modified(), node.value()?));
        Self {
            stored: node.version_in_file().or_else(in_memory),
            created: node.created().get(),
            modified: node.modified().get(),
            lease: LeaseId::NONE,
            expires: node.expires_at().is_some(),
        }
    }

    fn find(machine: &Machine, at: &KeyCursor) -> Option<Self> {
        match at.api {
            ApiVersion::V2 => machine.store.lookup(&at.key).ok().map(Self::of_node),
            ApiVersion::V3 => machine.mvcc.get(&at.key, machine.mvcc.revision()).map(Self::of_key),
        }
    }

    const fn is_dir(&self) -> bool {
        self.stored.is_none()
    }

    fn memory(&self, key: &[u8]) -> usize {
        let value = self.stored.as_ref().filter(|kv| kv.is_in_memory()).map_or(0, KeyValue::value_len);
        CANDIDATE_OVERHEAD + 2 * key.len() + value
    }
}

/// The first selected keys of the earlier state after a cursor.
#[derive(Default)]
struct Candidates<'q> {
    after: Option<&'q KeyCursor>,
    keys: BTreeMap<KeyCursor, Version>,
    bytes: usize,
    /// The first key for which there was no room.
    end: Option<KeyCursor>,
}

impl Candidates<'_> {
    /// Accepts keys in any order. Returns false if there is no room for this key and all greater ones.
    fn add(&mut self, at: KeyCursor, version: impl FnOnce() -> Version) -> bool {
        if self.end.as_ref().is_some_and(|end| at >= *end) {
            return false;
        }
        if self.after.is_none_or(|after| at > *after) {
            let version = version();
            self.bytes += version.memory(&at.key);
            self.keys.insert(at, version);
        }

        while self.bytes > CANDIDATE_BYTES_MAX
            && self.keys.len() > 1
            && let Some((last, version)) = self.keys.pop_last()
        {
            self.bytes -= version.memory(&last.key);
            self.end = Some(last);
        }
        true
    }

    /// Adds keys and empty directories. Other directories return with their content.
    fn add_v2(&mut self, machine: &Machine, query: &PastKeysQuery) {
        let parent_expires = parents(machine, &query.key).any(|parent| parent.expires_at().is_some());
        let mut open = Vec::from_iter(find_path(machine, &query.key).map(|node| (node, parent_expires)));

        while let Some((node, parent_expires)) = open.pop() {
            let expires = parent_expires || node.expires_at().is_some();
            if query.page.is_some() {
                open.extend(node.children().map(|child| (child, expires)));
            }
            if node.children().next().is_none() && !node.is_root() && !is_itself(&query.key, &node.key()) {
                let at = KeyCursor { key: node.key().into_owned(), api: ApiVersion::V2 };
                self.add(at, || Version { expires, ..Version::of_node(node) });
            }
        }
    }

    fn add_v3(&mut self, machine: &Machine, revision: Revision, query: &PastKeysQuery, view: &dyn PlanView) {
        let from = self.after.map_or(&[][..], |after| &after.key);
        let add = |kv: &KeyValue| {
            !view.selects(kv.key())
                || self.add(KeyCursor { key: kv.key().to_vec(), api: ApiVersion::V3 }, || Version::of_key(kv))
        };

        with_prefix_range(&query.key, |all| {
            let rest = KeyRange { key: all.key.max(from), end: all.end };
            let range = if query.page.is_some() { rest } else { KeyRange::one(&query.key) };
            machine.mvcc.visit_at(&range, revision, add);
        });
    }
}

/// The existing nodes above a v2 path, without the root.
fn parents<'m>(machine: &'m Machine, path: &[u8]) -> impl Iterator<Item = NodeRef<'m>> {
    memchr::memchr_iter(b'/', path).skip(1).map_while(|end| machine.store.lookup(&path[..end]).ok())
}

/// Returns the lines of a page. `bounds` are the end of the erased history and the last entry that is known to be committed.
///
/// # Errors
/// [`HistoryError`].
pub fn read_plan(
    dirs: &ReadOnlyDirs,
    bounds: (HistoryStart, RaftIndex),
    query: &PastKeysQuery,
    view: &dyn PlanView,
    is_wanted: &IsWanted,
) -> Result<Vec<Vec<u8>>, HistoryError> {
    let (limit, after) = query.page.as_ref().map_or((usize::MAX, None), |page| (page.limit, page.after.as_ref()));
    let mut candidates = Candidates { after, ..Candidates::default() };

    let PastState { mut history, apis, revision, at } = PastState::open(dirs, bounds, query, is_wanted)?;
    let past = history.replay();
    if apis.v2 {
        candidates.add_v2(&past.machine, query);
    }
    if apis.v3 {
        candidates.add_v3(&past.machine, revision, query, view);
    }

    // An age would mean another moment for each page.
    let moment = match query.at {
        PointInTime::Index(index) => index.to_string(),
        PointInTime::Revision(revision) => format!("rev:{revision}"),
        PointInTime::Raft(_) | PointInTime::Time(_) => format!("raft:{}", past.machine.applied),
    };
    let read_past = past.take_value_reader();
    drop(history);

    let (mut history, _) = state_at(dirs, bounds, PointInTime::Raft(bounds.1), is_wanted)?;
    let comparison = Comparison { now: history.replay(), read_past, view };
    let (mut lines, mut bytes, mut compared, mut last) = (Vec::new(), 0, 0, None);
    for (at, past) in &candidates.keys {
        if !is_wanted() {
            return Err(HistoryError::Unwanted);
        }
        if query.page.is_some() && (lines.len() == limit || bytes > PAGE_BYTES_MAX) {
            break;
        }
        lines.extend(comparison.step(at, past).map(to_line).inspect(|line| bytes += line.len()));
        (compared, last) = (compared + 1, Some(at));
    }

    let mut end = Map::from_iter([("end".to_owned(), true.into()), ("at".to_owned(), at)]);
    end.insert("moment".to_owned(), moment.into());
    end.insert("apis".to_owned(), apis.numbers().into());
    end.insert("compared".to_owned(), compared.into());
    let next = last.filter(|_| compared < candidates.keys.len() || candidates.end.is_some());
    end.extend(next.map(|next| ("next".to_owned(), next.to_string().into())));
    lines.push(to_line(end));
    Ok(lines)
}

/// Compares candidates with the current state.
struct Comparison<'a> {
    now: &'a Replay,
    read_past: Option<ReadValue>,
    view: &'a dyn PlanView,
}

impl Comparison<'_> {
    /// The line for a key, or `None` if the key stays as it is.
    fn step(&self, at: &KeyCursor, past: &Version) -> Option<Map<String, Value>> {
        let current = Version::find(&self.now.machine, at);
        let current = current.as_ref();
        let is_same = |current: &Version| current.modified == past.modified || current.is_dir() && past.is_dir();
        if current.is_some_and(|current| self.view.only_deleted() || is_same(current)) {
            return None;
        }

        let read = |kv: &KeyValue| if kv.is_in_memory() { Some(kv.clone()) } else { self.read_past.as_ref()?(kv) };
        let whole = past.stored.as_ref().and_then(read);
        let current_whole = current.and_then(|current| self.now.with_value(current.stored.as_ref()?).ok());
        let [value, current_value] = [&whole, &current_whole].map(|kv| kv.as_ref().map(|kv| kv.parts().value));
        if value.is_some() && value == current_value {
            return None;
        }

        let mut object = new_object(at.api);
        put_text(&mut object, "key", &at.key);
        if let Some(value) = value {
            put_text(&mut object, "value", value);
            self.view.describe(&mut object, &at.key, value, current_value);
        }

        let flag = |is_set: bool| is_set.then_some(Value::Bool(true));
        let lease = |lease: LeaseId| (lease != LeaseId::NONE).then(|| format!("{:016x}", lease.get()).into());
        let fields = [
            ("dir", flag(past.is_dir())),
            ("created", Some(past.created.into())),
            ("current", Some(current.map_or(0, |current| current.modified).into())),
            ("leased", flag(past.expires)),
            ("lease", lease(past.lease)),
            ("newLease", lease(self.new_lease(past, current))),
            ("obstacle", self.obstacle(at, past, current, value.is_some()).map(Value::from)),
        ];
        object.extend(fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
        Some(object)
    }

    /// An existing key keeps its lease. A deleted key gets its earlier one, unless that has ended.
    fn new_lease(&self, past: &Version, current: Option<&Version>) -> LeaseId {
        match current {
            Some(current) => current.lease,
            None if self.now.machine.mvcc.lease(past.lease).is_some() => past.lease,
            None => LeaseId::NONE,
        }
    }

    /// Why a key can't be restored.
    fn obstacle(&self, at: &KeyCursor, past: &Version, current: Option<&Version>, has_value: bool) -> Option<&str> {
        if !has_value && !past.is_dir() {
            Some("the earlier value is damaged on this member: ask another one")
        } else if current.is_some_and(Version::is_dir) {
            Some("it is a directory now")
        } else if current.is_some() && past.is_dir() {
            Some("it is a key with a value now")
        } else if at.api == ApiVersion::V2 && parents(&self.now.machine, &at.key).any(|parent| !parent.is_dir()) {
            Some("its directory is a key with a value now")
        } else {
            None
        }
    }
}
