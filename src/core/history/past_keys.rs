//! Reads keys at an earlier moment from the history of a running member.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::{RaftIndex, Revision, UnixNanos};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::payload::v3::KeyRange;
use serde_json::{Map, Value, json};

use super::change::{ApiVersion, put_text};
use super::entries::KeyEntry;
use super::search::{
    ApiSet, RESPONSE_BYTES_MAX, current_position, is_itself, new_object, open_before, position, put_beginning, to_line,
};
use super::select::with_prefix_range;
use crate::history::replay::{History, HistoryError, HistoryStart, IsWanted, LogHistory, PointInTime, Replay};
use crate::state::machine::Machine;
use crate::v2::NodeRef;
use crate::v3::KeyValue;

/// Number of entries between two checks whether the result is still wanted.
const ENTRIES_PER_CHECK: u32 = 64;

/// The last key of a page. Keys are sorted by their bytes, and equal keys by their API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyCursor {
    pub(super) key: Vec<u8>,
    pub(super) api: ApiVersion,
}

impl KeyCursor {
    /// Reads the text that [`ToString`] creates.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (key, api) = text.split_once('.')?;
        let api = match api {
            "2" => ApiVersion::V2,
            "3" => ApiVersion::V3,
            _ => return None,
        };
        Some(Self { key: URL_SAFE_NO_PAD.decode(key).ok()?, api })
    }
}

impl std::fmt::Display for KeyCursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let api = if self.api == ApiVersion::V2 { 2 } else { 3 };
        write!(f, "{}.{api}", URL_SAFE_NO_PAD.encode(&self.key))
    }
}

/// The keys that a client wants to see.
#[derive(Clone, Debug)]
pub struct PastKeysQuery {
    pub key: Vec<u8>,
    pub apis: ApiSet,
    pub at: PointInTime,
    /// A page of all v3 keys that begin with `key`, the v2 path `key`, and everything below this path. If `key` ends with a
    /// slash, the page omits the v2 path itself. `None` selects only `key`.
    pub page: Option<PageQuery>,
}

impl PastKeysQuery {
    /// Checks that the moment names one state of the keys. The keys of one API can have many states while the counter of the other
    /// API stays the same.
    ///
    /// # Errors
    /// A message with the notation to use.
    #[doc(hidden)]
    pub fn check_moment(&self) -> Result<(), String> {
        match self.at {
            PointInTime::Index(index) if self.apis.v3 => Err(format!(
                "at: {index} is an index, which only API 2 has. For a revision of API 3, write rev:{index}"
            )),
            PointInTime::Revision(_) if self.apis.v2 => {
                Err("at: only API 3 has revisions. Select it (ETCDCTL_API=3, or api=3), or give an index or a time"
                    .to_owned())
            }
            _ => Ok(()),
        }
    }
}

/// A page of keys.
#[derive(Clone, Debug)]
pub struct PageQuery {
    /// Maximum number of keys.
    pub limit: usize,
    /// The page begins after this key.
    pub after: Option<KeyCursor>,
}

/// Returns the lines of a response. `newest` is the last entry that is known to be committed.
///
/// # Errors
/// [`HistoryError`].
pub fn read_past_keys(
    dirs: &ReadOnlyDirs,
    newest: RaftIndex,
    query: &PastKeysQuery,
    is_wanted: &IsWanted,
) -> Result<Vec<Vec<u8>>, HistoryError> {
    read_past_keys_after(dirs, (HistoryStart::default(), newest), query, is_wanted)
}

/// Like [`read_past_keys`], but `bounds` also has the end of the erased history, which an archive may still contain.
///
/// # Errors
/// [`HistoryError`].
pub fn read_past_keys_after(
    dirs: &ReadOnlyDirs,
    bounds: (HistoryStart, RaftIndex),
    query: &PastKeysQuery,
    is_wanted: &IsWanted,
) -> Result<Vec<Vec<u8>>, HistoryError> {
    let PastState { mut history, apis, revision, at } = PastState::open(dirs, bounds, query, is_wanted)?;
    let query = &PastKeysQuery { apis, ..query.clone() };
    let replay = history.replay();
    let (mut lines, next) = match &query.page {
        Some(page) => read_page(replay, revision, query, page),
        None => (read_key(replay, revision, query)?, None),
    };
    let mut end = Map::from_iter([("end".to_owned(), true.into()), ("at".to_owned(), at)]);
    end.insert("apis".to_owned(), query.apis.numbers().into());
    end.extend(next.map(|next| ("next".to_owned(), next.to_string().into())));
    lines.push(to_line(end));
    Ok(lines)
}

/// Finds a moment in all notations. `bounds` are the end of the erased history and the last entry that is known to be committed.
///
/// # Errors
/// [`HistoryError`].
pub fn locate(
    dirs: &ReadOnlyDirs,
    bounds: (HistoryStart, RaftIndex),
    at: PointInTime,
    is_wanted: &IsWanted,
) -> Result<HistoryStart, HistoryError> {
    let (mut history, time) = state_at(dirs, bounds, at, is_wanted)?;
    Ok(current_position(&mut history, time))
}

/// A state that has the keys of an earlier moment.
pub(super) struct PastState {
    pub history: Box<dyn History>,
    /// The requested APIs whose keys are known.
    pub apis: ApiSet,
    /// The revision at which v3 keys are read.
    pub revision: Revision,
    /// The moment, for the last line of a response.
    pub at: Value,
}

impl PastState {
    pub fn open(
        dirs: &ReadOnlyDirs,
        bounds: (HistoryStart, RaftIndex),
        query: &PastKeysQuery,
        is_wanted: &IsWanted,
    ) -> Result<Self, HistoryError> {
        let mut history = open_unless_erased(dirs, bounds.0, query.at, is_wanted)?;
        match replay_until(&mut history, bounds, query.at, is_wanted) {
            Ok(time) => {
                let at = current_position(&mut history, time);
                Ok(Self { history: Box::new(history), apis: query.apis, revision: at.revision, at: position(&at) })
            }
            // The log lacks the moment, but the snapshot after it has all revisions since the last compaction.
            Err(error @ (HistoryError::Before(_) | HistoryError::Missed(_))) if query.apis.v3 => {
                let revision = history.replay().kept_revision(query.at).ok_or(error)?;
                let at = json!({"revision": revision.get()});
                Ok(Self { history: Box::new(history), apis: ApiSet { v2: false, v3: true }, revision, at })
            }
            Err(error) => Err(error),
        }
    }
}

/// Opens the history, and replays its entries up to `at`. Also returns the time of the last one.
pub(super) fn state_at(
    dirs: &ReadOnlyDirs,
    bounds: (HistoryStart, RaftIndex),
    at: PointInTime,
    is_wanted: &IsWanted,
) -> Result<(LogHistory<FsMedium>, UnixNanos), HistoryError> {
    let mut history = open_unless_erased(dirs, bounds.0, at, is_wanted)?;
    let time = replay_until(&mut history, bounds, at, is_wanted)?;
    Ok((history, time))
}

fn open_unless_erased(
    dirs: &ReadOnlyDirs,
    erased: HistoryStart,
    at: PointInTime,
    is_wanted: &IsWanted,
) -> Result<LogHistory<FsMedium>, HistoryError> {
    if erased.knows(at) { open_before(dirs, at, is_wanted) } else { Err(HistoryError::Before(erased)) }
}

/// Replays the entries up to `at`, and returns the time of the last one.
fn replay_until(
    history: &mut LogHistory<FsMedium>,
    (erased, newest): (HistoryStart, RaftIndex),
    at: PointInTime,
    is_wanted: &IsWanted,
) -> Result<UnixNanos, HistoryError> {
    let start = history.beginnings()[0];
    if !start.knows(at) {
        return Err(HistoryError::Before(start));
    }

    // Several states have the same index or revision, and some of them may be erased.
    let (mut count, mut time) = (0_u32, start.at);
    for until in [PointInTime::Raft(erased.after), at] {
        while !history.has_reached(PointInTime::Raft(newest)) {
            let step = match history.next(Some(until)) {
                Err(HistoryError::Missed(_)) if until != at => None,
                step => step?,
            };
            let Some(step) = step else { break };
            (count, time) = (count + 1, step.asked_at().unwrap_or(time));
            if count.is_multiple_of(ENTRIES_PER_CHECK) && !is_wanted() {
                return Err(HistoryError::Unwanted);
            }
        }
    }

    if let Some(later) = history.beginnings().last().filter(|later| !later.knows(at)) {
        return Err(HistoryError::Missed(later.after));
    }
    if !matches!(at, PointInTime::Time(_)) && !history.has_reached(at) {
        let machine = &history.replay().machine;
        return Err(HistoryError::NotYet(machine.store.index(), machine.mvcc.revision(), machine.applied));
    }
    Ok(time)
}

fn line(entry: &KeyEntry<'_>, put_value: impl FnOnce(&mut Map<String, Value>, &[u8])) -> Vec<u8> {
    let mut object = new_object(entry.api());
    object.extend(entry.object_with(put_value));
    to_line(object)
}

/// The lines of a single key, with its whole value.
fn read_key(replay: &Replay, revision: Revision, query: &PastKeysQuery) -> Result<Vec<Vec<u8>>, HistoryError> {
    let whole = |object: &mut Map<String, Value>, value: &[u8]| {
        put_text(object, "value", value);
        object.insert("valueBytes".to_owned(), value.len().into());
    };
    let mut lines = Vec::new();
    if query.apis.v2
        && let Some(node) = find_path(&replay.machine, &query.key)
    {
        let value = replay.value_of(&node).map_err(HistoryError::State)?;
        lines.push(line(&KeyEntry::V2(node, node.key(), value), whole));
    }
    if query.apis.v3 && !query.key.is_empty() {
        for kv in range(replay, revision, KeyRange::one(&query.key), 1) {
            let kv = replay.with_value(&kv).map_err(HistoryError::State)?;
            lines.push(line(&KeyEntry::V3(kv), whole));
        }
    }
    Ok(lines)
}

/// The node at a v2 path, which may end with a slash.
pub(super) fn find_path<'m>(machine: &'m Machine, path: &[u8]) -> Option<NodeRef<'m>> {
    let path: &[u8] = match path.strip_suffix(b"/").unwrap_or(path) {
        b"" => b"/",
        path => path,
    };
    machine.store.lookup(path).ok()
}

/// v3 keys, whose values may be in files.
fn range(replay: &Replay, revision: Revision, range: KeyRange<'_>, limit: usize) -> Vec<KeyValue> {
    let mut found = Vec::new();
    replay.machine.mvcc.visit_at(&range, revision, |kv| {
        found.push(kv.clone());
        found.len() < limit
    });
    found
}

/// The lines of a page, and its last key if there are more keys.
fn read_page(
    replay: &Replay,
    revision: Revision,
    query: &PastKeysQuery,
    page: &PageQuery,
) -> (Vec<Vec<u8>>, Option<KeyCursor>) {
    // An additional key shows whether there is another page.
    let limit = page.limit + 1;
    let mut found: BTreeMap<KeyCursor, KeyEntry<'_>> = BTreeMap::new();
    if query.apis.v2 {
        let mut open = Vec::from_iter(find_path(&replay.machine, &query.key));
        while let Some(node) = open.pop() {
            if node.is_dir() {
                open.extend(node.children());
            }
            let at = KeyCursor { key: node.key().into_owned(), api: ApiVersion::V2 };
            // `/a/` selects only what is below a directory.
            if is_itself(&query.key, &at.key) {
                continue;
            }
            if !node.is_root() && page.after.as_ref().is_none_or(|after| at > *after) {
                found.insert(at, KeyEntry::V2(node, node.key(), None));
            }
            if found.len() > limit {
                found.pop_last();
            }
        }
    }

    if query.apis.v3 {
        let kvs = with_prefix_range(&query.key, |all| match &page.after {
            // A v3 key follows the equal v2 key.
            Some(KeyCursor { key, api }) if **key >= *all.key => {
                let next = if *api == ApiVersion::V3 { [key.as_slice(), b"\0"].concat() } else { key.clone() };
                range(replay, revision, KeyRange { key: &next, end: all.end }, limit)
            }
            _ => range(replay, revision, all, limit),
        });
        for kv in kvs {
            found.insert(KeyCursor { key: kv.key().to_vec(), api: ApiVersion::V3 }, KeyEntry::V3(kv));
        }
    }

    let (mut lines, mut bytes, mut last) = (Vec::new(), 0, None);
    for (at, entry) in &mut found {
        if lines.len() == page.limit || bytes > RESPONSE_BYTES_MAX {
            return (lines, last);
        }
        // A key is also listed if its value is damaged.
        match entry {
            KeyEntry::V2(node, _, value) => *value = replay.value_of(node).unwrap_or_default(),
            KeyEntry::V3(kv) => *kv = replay.with_value(kv).unwrap_or_else(|_| kv.clone()),
        }
        let line = line(entry, |object, value| put_beginning(object, "value", value));
        bytes += line.len();
        lines.push(line);
        last = Some(at.clone());
    }
    (lines, None)
}
