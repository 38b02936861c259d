//! Searches the history of a running member, beginning with the newest changes.
//!
//! A search reads only blocks of the change index. Where the stored index lacks something, a replay makes the blocks first.

mod accidents;
mod beginning;
mod compat;
mod feed;
mod follower;
mod indexed;
mod lines;
mod section;

use ringd_storage::ids::{RaftIndex, Revision, UnixNanos};
use ringd_storage::io::fs::FsMedium;
use serde_json::{Map, Value, json};

pub use beginning::open_before;
pub(crate) use beginning::{beginning, open_with_dirs};
#[doc(hidden)]
pub use feed::Feed;
pub use follower::{ChangeFollower, LineSink, catch_up};
pub use indexed::IndexStop;
pub use lines::ChangeView;
pub use section::read_section;

use super::change::{ApiVersion, put_base64, put_text};
use super::index::{Gap, LoadedChange};
use super::text::instant;
use crate::history::replay::{HistoryStart, LogHistory, PointInTime};
use accidents::Accidents;
use lines::ChangeLines;

/// Lines contain only the first bytes of longer values.
const VALUE_BYTES_MAX: usize = 256;
/// Approximate limit for the size of a response. Only long keys or values reach it.
pub const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// A response ends after its view has dropped this number of changes, so that the client sees progress.
const DROPPED_MAX: usize = 20_000;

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

    /// The position after this change.
    const fn next(self) -> Self {
        Self { number: self.number + 1, ..self }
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
    /// See [`KeySelection::one`](super::select::KeySelection::one).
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Searching,
    /// The response has no room for older changes.
    Full,
    /// There are no older entries in the history, or they precede `from`.
    AtBeginning,
}

/// A search for changes.
pub struct ChangeSearch {
    lines: ChangeLines,
    progress: Progress,
    /// Only changes before this position are still wanted.
    cursor: Option<ChangeCursor>,
    /// The lines that weren't taken yet, the newest one first.
    found: Vec<Vec<u8>>,
    /// Holds the lines until the response is complete, if the view folds them.
    accidents: Option<Accidents>,
    /// The number and the size of the changes that may still be returned.
    changes_left: usize,
    bytes_left: usize,
    /// See [`ChangeView::keeps`].
    dropped: usize,
    /// The number of blocks of the index that were read since the response is full.
    lookahead: u32,
    gaps: Vec<Gap>,
    /// The beginning of the whole log, once it was read.
    oldest: Option<HistoryStart>,
    /// The end of the erased history.
    erased: HistoryStart,
}

impl ChangeSearch {
    #[must_use]
    pub fn new(query: ChangeQuery) -> Self {
        Self {
            progress: if query.limit == 0 { Progress::Full } else { Progress::Searching },
            cursor: query.cursor,
            found: Vec::new(),
            accidents: None,
            changes_left: query.limit,
            bytes_left: RESPONSE_BYTES_MAX,
            dropped: 0,
            lookahead: 0,
            gaps: Vec::new(),
            oldest: None,
            erased: HistoryStart::default(),
            lines: ChangeLines { query, view: None },
        }
    }

    /// Adds filters and fields.
    #[must_use]
    pub fn with_view(mut self, view: impl ChangeView + 'static) -> Self {
        self.accidents = view.folds_accidents().then(Accidents::default);
        self.lines.view = Some(Box::new(view));
        self
    }

    /// Hides the erased changes, which an archive may still contain, or the log until the member has deleted it.
    pub const fn hide_until(&mut self, erased: HistoryStart) {
        self.erased = erased;
    }

    /// The end of the next section, or `None` for the newest entry. Searches with the same end can share the next call of
    /// [`read_section`].
    pub const fn next_section(&self) -> Option<PointInTime> {
        match self.cursor {
            Some(cursor) => Some(PointInTime::Raft(cursor.last_entry())),
            None => self.lines.query.to,
        }
    }

    /// Whether the response is complete: no older changes can match, or the limit for their number or size was reached.
    pub const fn is_complete(&self) -> bool {
        !matches!(self.progress, Progress::Searching)
    }

    fn is_full(&self) -> bool {
        let is_amid_accident = self.accidents.as_ref().is_some_and(Accidents::may_continue);
        self.changes_left == 0 && !is_amid_accident || self.bytes_left == 0 || self.dropped >= DROPPED_MAX
    }

    /// The state before the first change that may be shown.
    fn begin(&self) -> HistoryStart {
        let (erased, oldest) = (self.erased, self.oldest.unwrap_or_default());
        if erased.after > RaftIndex::ZERO && erased.after >= oldest.after { erased } else { oldest }
    }

    /// Whether a position is in the part of the history that remains to be searched.
    fn wants(&self, at: ChangeCursor) -> bool {
        at.raft > self.begin().after && self.cursor.is_none_or(|cursor| at < cursor)
    }

    fn continue_before(&mut self, at: ChangeCursor) {
        self.cursor = Some(self.cursor.map_or(at, |cursor| cursor.min(at)));
    }

    fn add(&mut self, at: ChangeCursor, loaded: &LoadedChange) {
        let line = self.lines.kept_line(loaded);
        let (mut is_counted, bytes) = (line.is_some(), line.as_ref().map_or(0, Vec::len));
        match &mut self.accidents {
            Some(accidents) => is_counted &= accidents.add(&loaded.change(), &loaded.context(), line),
            None => self.found.extend(line),
        }

        if is_counted {
            self.changes_left = self.changes_left.saturating_sub(1);
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
        } else {
            self.dropped += 1;
        }
        self.continue_before(at);
    }

    /// Moves an incomplete search to the state `start`, after it has read all later changes.
    fn pass(&mut self, start: HistoryStart) {
        if self.is_complete() {
            return;
        }
        self.continue_before(ChangeCursor::after(start.after));

        // `from` includes the change that has led to its moment.
        let precedes_from = self.lines.query.from.is_some_and(|from| match from {
            PointInTime::Index(index) => start.index < index,
            PointInTime::Revision(revision) => start.revision < revision,
            PointInTime::Raft(index) => start.after < index,
            PointInTime::Time(time) => start.at != UnixNanos::ZERO && start.at < time,
        });
        if precedes_from || start.after <= self.begin().after {
            self.progress = Progress::AtBeginning;
        }
    }

    /// Turns a complete search into a follower, which returns the changes after the entry `shown`.
    #[must_use]
    pub fn follow(self: Box<Self>, shown: RaftIndex) -> ChangeFollower {
        let begin = self.begin();
        ChangeFollower::new(self.lines, shown.max(self.erased.after), begin)
    }

    /// Returns the changes that were found since the last call, with the newest one first.
    pub fn take_lines(&mut self) -> Vec<Vec<u8>> {
        let is_complete = self.is_complete();
        self.found.extend(self.accidents.take_if(|_| is_complete).map(Accidents::into_lines).unwrap_or_default());
        std::mem::take(&mut self.found)
    }

    /// Where the search for older changes continues, if there may be any.
    #[doc(hidden)]
    #[must_use]
    pub fn next_page(&self) -> Option<ChangeCursor> {
        self.cursor.filter(|_| self.progress != Progress::AtBeginning)
    }

    /// The last line of the response, after [`ChangeSearch::take_lines`].
    #[must_use]
    pub fn summary(&self) -> Vec<u8> {
        let mut object = Map::new();
        object.insert("end".to_owned(), true.into());
        object.insert("begin".to_owned(), position(&self.begin()));
        object.extend(self.next_page().map(|next| ("next".to_owned(), next.to_string().into())));
        if !self.gaps.is_empty() {
            object.insert("gaps".to_owned(), self.gaps.iter().map(gap_object).collect());
        }
        let ChangeQuery { apis, shows_clients, .. } = self.lines.query;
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

/// The position of the state after the last entry.
pub(super) fn current_position(history: &mut LogHistory<FsMedium>, at: UnixNanos) -> HistoryStart {
    let machine = &history.replay().machine;
    HistoryStart { after: machine.applied, index: machine.store.index(), revision: machine.mvcc.revision(), at }
}
