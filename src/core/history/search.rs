//! Searches the history of a running member, beginning with the newest changes.
//!
//! A *section* of the log begins at a snapshot and ends at the next one. Within a section, entries are replayed in their order.
//! A search returns the changes of one section at a time, so it reads only as much of the log as the client wants to see, and
//! its memory contains one state and a limited number of lines.

use std::collections::VecDeque;

use ringd_storage::datadir::ReadOnlyDirs;
use ringd_storage::fs::FsMedium;
use ringd_storage::ids::{RaftIndex, Revision, UnixNanos};
use ringd_storage::payload::client::Client;
use serde_json::{Map, Value, json};

use super::change::{ApiVersion, EntryContext, LoggedChange, changes, entry_context, put_base64, put_text};
use super::kept;
use super::select::KeySelection;
use super::text::instant;
use crate::replay::{HistoryError, HistoryStart, IsWanted, LogHistory, PointInTime, ReplayedEntry};

/// Lines contain only the first bytes of longer values.
const VALUE_BYTES_MAX: usize = 256;
/// Approximate limit for the size of a response. Only long keys or values reach it.
pub const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// Number of entries between two checks whether a search is still wanted.
const ENTRIES_PER_CHECK: u32 = 64;

/// A selection of APIs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ApiSet {
    pub v2: bool,
    pub v3: bool,
}

impl ApiSet {
    #[must_use]
    pub const fn has(self, api: ApiVersion) -> bool {
        match api {
            ApiVersion::V2 => self.v2,
            ApiVersion::V3 => self.v3,
        }
    }

    /// The numbers of the APIs, for JSON.
    pub fn numbers(self) -> Vec<u8> {
        [(self.v2, 2), (self.v3, 3)].into_iter().filter(|(is_in, _)| *is_in).map(|(_, number)| number).collect()
    }
}

/// The position of a change. A search that continues there returns only older changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeCursor {
    raft: RaftIndex,
    /// The number of the change among the selected ones of the same entry.
    number: usize,
}

impl ChangeCursor {
    /// Reads the text that [`ToString`] creates.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (raft, number) = text.split_once('.')?;
        Some(Self { raft: RaftIndex::new(raft.parse().ok()?), number: number.parse().ok()? })
    }

    /// The position after all changes of the entry `raft`.
    const fn after(raft: RaftIndex) -> Self {
        Self { raft: raft.next(), number: 0 }
    }

    /// The last entry that can have older changes.
    const fn last_entry(self) -> RaftIndex {
        RaftIndex::new(if self.number == 0 { self.raft.get().saturating_sub(1) } else { self.raft.get() })
    }
}

impl std::fmt::Display for ChangeCursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.raft, self.number)
    }
}

/// The changes that a client wants to see.
#[derive(Clone, Debug)]
pub struct ChangeQuery {
    pub key: Vec<u8>,
    /// See [`KeySelection::one`].
    pub is_prefix: bool,
    pub apis: ApiSet,
    pub from: Option<PointInTime>,
    pub to: Option<PointInTime>,
    /// Only changes by this user.
    pub user: Option<String>,
    /// Maximum number of changes.
    pub limit: usize,
    pub cursor: Option<ChangeCursor>,
    /// The APIs for whose changes the client may see users, addresses, programs and traces.
    pub shows_clients: ApiSet,
}

/// Entries that a member doesn't have, because it has received a snapshot instead.
#[derive(Clone, Copy, Debug)]
struct Gap {
    after: HistoryStart,
    until: HistoryStart,
}

struct KeptLine {
    at: ChangeCursor,
    text: Vec<u8>,
}

/// A search for changes.
pub struct ChangeSearch {
    query: ChangeQuery,
    selection: KeySelection,
    /// The end of the next section. `None` for the newest entry.
    end: Option<PointInTime>,
    /// Only changes before this position are wanted.
    cursor: Option<ChangeCursor>,
    /// An entry at or after `query.from` was read.
    has_begun: bool,
    /// The newest changes of the section, the oldest one first.
    kept: VecDeque<KeptLine>,
    kept_bytes: usize,
    /// The size of the changes that may still be returned.
    bytes_left: usize,
    /// The section has more changes than those that were kept.
    has_dropped: bool,
    gaps: Vec<Gap>,
    /// The beginning of the whole log, with the time of its first entry if that is known.
    oldest: HistoryStart,
    /// There are no older entries in the log, or they precede `from`.
    is_at_beginning: bool,
    /// The end of the erased history.
    erased: HistoryStart,
}

impl ChangeSearch {
    #[must_use]
    pub fn new(query: ChangeQuery) -> Self {
        let end = query.cursor.map(|cursor| PointInTime::Raft(cursor.last_entry())).or(query.to);
        Self {
            selection: KeySelection::one(&query.key, query.is_prefix),
            cursor: query.cursor,
            query,
            end,
            has_begun: false,
            kept: VecDeque::new(),
            kept_bytes: 0,
            bytes_left: RESPONSE_BYTES_MAX,
            has_dropped: false,
            gaps: Vec::new(),
            oldest: HistoryStart::default(),
            is_at_beginning: false,
            erased: HistoryStart::default(),
        }
    }

    /// Hides the erased changes, which an archive may still contain, or the log until the member has deleted it.
    pub const fn hide_until(&mut self, erased: HistoryStart) {
        self.erased = erased;
    }

    /// The end of the next section, or `None` for the newest entry. Searches with the same end can share the next call of
    /// [`read_section`].
    pub const fn next_section(&self) -> Option<PointInTime> {
        self.end
    }

    /// Whether the response is complete: no older changes can match, or the limit for their number or size was reached.
    pub const fn is_complete(&self) -> bool {
        self.is_at_beginning || self.has_dropped || self.query.limit == 0
    }

    /// Prepares the search for a section.
    fn begin_section(&mut self, history: &mut LogHistory<FsMedium>) -> Result<(), HistoryError> {
        (self.has_begun, self.has_dropped, self.kept_bytes) = (false, false, 0);
        self.kept.clear();
        self.selection.load_current(history.replay()).map_err(HistoryError::State)
    }

    /// Ends a section that has begun with the state `start`.
    fn end_section(&mut self, start: HistoryStart, oldest: HistoryStart, gaps: &[Gap]) {
        let erased = self.erased;
        let oldest = if erased.after > RaftIndex::ZERO && erased.after >= oldest.after { erased } else { oldest };
        self.gaps.extend(gaps.iter().filter(|gap| gap.until.after > erased.after));
        self.oldest = oldest;
        self.end = Some(PointInTime::Raft(start.after));
        self.is_at_beginning = start.after <= oldest.after || self.query.from.is_some_and(|from| start.knows(from));
    }

    /// Calls `found` for each selected change of an entry, with its position.
    fn read_entry(
        &mut self,
        history: &mut LogHistory<FsMedium>,
        step: &mut ReplayedEntry,
        found: &mut dyn FnMut(&mut Self, ChangeCursor, Vec<u8>),
    ) {
        self.has_begun = self.has_begun || self.query.from.is_none_or(|from| history.is_at(from, step));
        if !self.selection.may_match(step) {
            return;
        }

        let replay = history.replay();
        // A change is also shown if a value is damaged.
        for event in step.done.changes.iter_mut().filter(|event| self.selection.has_v3_key(event.kv.key())) {
            for kv in std::iter::once(&mut event.kv).chain(&mut event.prev) {
                if let Ok(whole) = replay.with_value(kv) {
                    *kv = whole;
                }
            }
        }

        for event in &mut step.done.events {
            if let Ok(whole) = event.complete(|version| replay.with_value(version)) {
                *event = whole;
            }
        }

        let context = entry_context(step);
        let mut number = 0;
        for change in changes(step) {
            for change in self.selection.filter(change) {
                let Some(api) = change.api.filter(|api| self.query.apis.has(*api) && change.refused.is_none()) else {
                    continue;
                };
                // `/a/` selects the directory `/a`, but not a key `/a` with a value.
                if api == ApiVersion::V2
                    && self.query.key.ends_with(b"/")
                    && !change.is_dir
                    && is_itself(&self.query.key, &change.key)
                {
                    continue;
                }
                let is_shown = self.has_begun && step.index() > self.erased.after;
                if !is_shown || self.query.user.as_ref().is_some_and(|user| *user != context.user) {
                    continue;
                }
                let line = self.line(api, &change, context, &history.replay().machine.members);
                found(self, ChangeCursor { raft: step.index(), number }, line);
                number += 1;
            }
        }
    }

    fn line(
        &self,
        api: ApiVersion,
        change: &LoggedChange<'_>,
        mut context: EntryContext<'_>,
        members: &crate::membership::Membership,
    ) -> Vec<u8> {
        if !self.query.shows_clients.has(api) {
            (context.user, context.client) = ("", Client::default());
        }
        // Only committed entries are read.
        context.is_committed = true;
        let mut object = new_object(api);
        object.extend(LoggedChange { value: None, before: None, ..change.clone() }.object(&context, members));
        if let Some(value) = change.value {
            put_beginning(&mut object, "value", value);
        }
        change.before.iter().for_each(|value| put_beginning(&mut object, "prevValue", value));
        to_line(object)
    }

    fn keep(&mut self, at: ChangeCursor, text: Vec<u8>) {
        if self.cursor.is_some_and(|cursor| at >= cursor) {
            return;
        }
        self.kept_bytes += text.len();
        self.kept.push_back(KeptLine { at, text });
        while self.kept.len() > self.query.limit || self.kept_bytes > self.bytes_left && self.kept.len() > 1 {
            let Some(dropped) = self.kept.pop_front() else { break };
            self.kept_bytes -= dropped.text.len();
            self.has_dropped = true;
        }
    }

    /// Turns a complete search into a follower, which returns the changes after the entry `shown`.
    #[must_use]
    pub fn follow(mut self: Box<Self>, shown: RaftIndex) -> ChangeFollower {
        (self.has_begun, self.query.from) = (true, None);
        ChangeFollower { search: self, shown, last: HistoryStart::default() }
    }

    /// Returns the changes of the last section, with the newest one first.
    pub fn take_lines(&mut self) -> Vec<Vec<u8>> {
        self.query.limit -= self.kept.len();
        self.bytes_left = self.bytes_left.saturating_sub(self.kept_bytes);
        if let Some(oldest) = self.kept.front() {
            self.cursor = Some(oldest.at);
        }
        std::mem::take(&mut self.kept).into_iter().rev().map(|line| line.text).collect()
    }

    /// The last line of the response, after [`ChangeSearch::take_lines`].
    #[must_use]
    pub fn summary(&self) -> Vec<u8> {
        let mut object = Map::new();
        object.insert("end".to_owned(), true.into());
        object.insert("begin".to_owned(), position(&self.oldest));
        if !self.is_at_beginning || self.has_dropped {
            let next = if self.has_dropped { self.cursor } else { None };
            let next = next.or(match self.end {
                Some(PointInTime::Raft(last)) => Some(ChangeCursor::after(last)),
                _ => None,
            });
            object.extend(next.map(|next| ("next".to_owned(), next.to_string().into())));
        }
        if !self.gaps.is_empty() {
            object.insert("gaps".to_owned(), self.gaps.iter().map(gap_object).collect());
        }
        let Self { query: ChangeQuery { apis, shows_clients, .. }, .. } = self;
        if apis.v2 && !shows_clients.v2 || apis.v3 && !shows_clients.v3 {
            object.insert("hidden".to_owned(), true.into());
        }
        object.insert("apis".to_owned(), apis.numbers().into());
        to_line(object)
    }
}

/// Whether `key` is the path `directory` without its last slash.
pub(super) fn is_itself(directory: &[u8], key: &[u8]) -> bool {
    directory.strip_suffix(b"/") == Some(key)
}

/// Follows the log after a search, and returns new changes, the oldest one first.
pub struct ChangeFollower {
    search: Box<ChangeSearch>,
    /// The last entry whose changes were returned.
    shown: RaftIndex,
    /// The state after the last entry.
    last: HistoryStart,
}

impl ChangeFollower {
    /// The last entry whose changes were returned.
    pub const fn shown(&self) -> RaftIndex {
        self.shown
    }

    /// See [`ChangeSearch::hide_until`].
    pub const fn hide_until(&mut self, erased: HistoryStart) {
        self.search.hide_until(erased);
    }

    /// Prepares for reading from `history`, beginning at its current state.
    ///
    /// # Errors
    /// A value can't be read.
    pub fn begin(&mut self, history: &mut LogHistory<FsMedium>) -> Result<(), HistoryError> {
        self.search.selection.load_current(history.replay()).map_err(HistoryError::State)?;
        self.last = current_position(history, UnixNanos::ZERO);
        Ok(())
    }

    /// Calls `found` with the lines for an entry.
    ///
    /// # Errors
    /// A value can't be read.
    pub fn read(
        &mut self,
        history: &mut LogHistory<FsMedium>,
        step: &mut ReplayedEntry,
        found: &mut dyn FnMut(&[u8]),
    ) -> Result<(), HistoryError> {
        if step.index() > self.last.after.next() {
            let until = history.beginnings().last().copied().unwrap_or_default();
            if until.after > self.shown {
                let gaps = json!([gap_object(&Gap { after: self.last, until })]);
                found(&to_line(Map::from_iter([("gaps".to_owned(), gaps)])));
            }
            self.search.selection.load_current(history.replay()).map_err(HistoryError::State)?;
        }
        let is_new = step.index() > self.shown;
        self.search.read_entry(history, step, &mut |_, _, line| {
            if is_new {
                found(&line);
            }
        });
        self.shown = self.shown.max(step.index());
        self.last = current_position(history, step.asked_at().unwrap_or(self.last.at));
        Ok(())
    }
}

fn gap_object(gap: &Gap) -> Value {
    json!({"after": position(&gap.after), "until": position(&gap.until)})
}

pub(super) fn new_object(api: ApiVersion) -> Map<String, Value> {
    let number = if api == ApiVersion::V2 { 2 } else { 3 };
    Map::from_iter([("api".to_owned(), number.into())])
}

pub(super) fn to_line(object: Map<String, Value>) -> Vec<u8> {
    let mut line = Value::Object(object).to_string().into_bytes();
    line.push(b'\n');
    line
}

/// Adds the beginning of a value, and its size.
pub(super) fn put_beginning(object: &mut Map<String, Value>, name: &str, value: &[u8]) {
    match std::str::from_utf8(value) {
        Ok(text) => put_text(object, name, &value[..text.floor_char_boundary(VALUE_BYTES_MAX)]),
        Err(_) => put_base64(object, name, &value[..value.len().min(VALUE_BYTES_MAX)]),
    }
    object.insert(format!("{name}Bytes"), value.len().into());
}

pub fn position(start: &HistoryStart) -> Value {
    let mut object = Map::new();
    object.insert("raft".to_owned(), start.after.get().into());
    object.insert("index".to_owned(), start.index.get().into());
    if start.revision != Revision::ZERO {
        object.insert("revision".to_owned(), start.revision.get().into());
    }
    if start.at != UnixNanos::ZERO {
        object.insert("time".to_owned(), instant(start.at).into());
    }
    Value::Object(object)
}

/// Opens the history at the newest snapshot that is known to precede `point`, in the log or in the changes that an erasure has
/// kept. These end where the log begins.
///
/// # Errors
/// [`HistoryError`].
pub fn open_before(
    dirs: &ReadOnlyDirs,
    point: PointInTime,
    is_wanted: &IsWanted,
) -> Result<LogHistory<FsMedium>, HistoryError> {
    let history = open_log_before(dirs, point, is_wanted)?;
    let start = history.beginnings()[0];
    let is_earlier = !start.knows(point) || point == PointInTime::Raft(start.after);
    match is_earlier.then(|| kept::before(dirs, &history)).flatten() {
        Some((kept, _)) => {
            drop(history);
            open_log_before(&kept, point, is_wanted)
        }
        None => Ok(history),
    }
}

fn open_log_before(
    dirs: &ReadOnlyDirs,
    point: PointInTime,
    is_wanted: &IsWanted,
) -> Result<LogHistory<FsMedium>, HistoryError> {
    // If there is no directory for snapshots, the directory of the log is used, which contains no snapshots.
    let snap = dirs.snap.as_ref().unwrap_or(&dirs.wal);
    // The revision of a snapshot is only known after it was loaded.
    let is_revision = matches!(point, PointInTime::Revision(_));
    let mut before = if is_revision { PointInTime::Raft(RaftIndex::new(u64::MAX)) } else { point };
    loop {
        let history =
            LogHistory::open_in_background(&dirs.wal, snap.clone(), Some(before), IsWanted::clone(is_wanted))?;
        let start = history.beginnings()[0];
        if !is_revision || start.knows(point) || start.after <= history.oldest().after {
            return Ok(history);
        }
        before = PointInTime::Raft(start.after);
    }
}

/// The position of the state after the last entry.
pub(super) fn current_position(history: &mut LogHistory<FsMedium>, at: UnixNanos) -> HistoryStart {
    let machine = &history.replay().machine;
    HistoryStart { after: machine.applied, index: machine.store.index(), revision: machine.mvcc.revision(), at }
}

/// Reads a section of the log for several searches, which have the same [`ChangeSearch::next_section`]. `newest` is the last
/// entry that is known to be committed.
///
/// # Errors
/// [`HistoryError`]. The searches can be continued with another call.
pub fn read_section(
    dirs: &ReadOnlyDirs,
    newest: RaftIndex,
    searches: &mut [&mut ChangeSearch],
    is_wanted: &IsWanted,
) -> Result<(), HistoryError> {
    let newest = PointInTime::Raft(newest);
    let end = searches.first().and_then(|search| search.next_section()).unwrap_or(newest);
    let mut history = open_before(dirs, end, is_wanted)?;
    let start = history.beginnings()[0];
    let mut oldest = kept::before(dirs, &history).map_or(history.oldest(), |(_, start)| start);
    searches.iter_mut().try_for_each(|search| search.begin_section(&mut history))?;
    let (mut last, mut gaps, mut count) = (start, Vec::new(), 0_u32);
    loop {
        count += 1;
        if count.is_multiple_of(ENTRIES_PER_CHECK) && !is_wanted() {
            return Err(HistoryError::Unwanted);
        }

        let step = match history.has_reached(newest) {
            true => None,
            false => match history.next(Some(end)) {
                // `end` is among the missing entries.
                Err(HistoryError::Missed(_)) => None,
                step => step?,
            },
        };

        // The state after missing entries comes from a snapshot, which was loaded before the next entry.
        let before = step.as_ref().map_or_else(|| history.replay().machine.applied.next(), ReplayedEntry::index);
        if before > last.after.next() {
            gaps.push(Gap { after: last, until: *history.beginnings().last().unwrap_or(&start) });
            let replay = history.replay();
            let loaded = searches.iter_mut().try_for_each(|search| search.selection.load_current(replay));
            loaded.map_err(HistoryError::State)?;
        }

        let Some(mut step) = step else { break };
        let at = step.asked_at().unwrap_or(last.at);
        if oldest.at == UnixNanos::ZERO && start.after == oldest.after {
            oldest.at = at;
        }
        for search in &mut *searches {
            search.read_entry(&mut history, &mut step, &mut ChangeSearch::keep);
        }
        last = current_position(&mut history, at);
    }
    searches.iter_mut().for_each(|search| search.end_section(start, oldest, &gaps));
    Ok(())
}
