//! Returns new changes after a search, from the change index or else from a replay.

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::{RaftIndex, UnixNanos};
use ringd_storage::io::fs::FsMedium;
use serde_json::{Map, json};

use super::lines::ChangeLines;
use super::{ChangeCursor, ENTRIES_PER_CHECK, Gap, IndexStop, current_position, gap_object, open_before, to_line};
use crate::history::index::{IndexReader, Span};
use crate::history::replay::{HistoryError, HistoryStart, IsWanted, LogHistory, PointInTime, ReplayedEntry};

/// Takes a line, and returns whether there is room for more.
pub type LineSink<'a> = dyn FnMut(&[u8]) -> bool + 'a;

/// Follows the log after a search, and returns new changes, the oldest one first.
pub struct ChangeFollower {
    lines: ChangeLines,
    /// All changes before this position were returned.
    next: ChangeCursor,
    /// The last known state before `next`, with which a gap would begin.
    known: HistoryStart,
    /// The last entry that the current replay has applied.
    replayed: RaftIndex,
}

impl ChangeFollower {
    pub(super) const fn new(lines: ChangeLines, shown: RaftIndex, known: HistoryStart) -> Self {
        Self { lines, next: ChangeCursor::after(shown), known, replayed: RaftIndex::ZERO }
    }

    /// The last entry whose changes were returned.
    pub const fn shown(&self) -> RaftIndex {
        RaftIndex::new(self.next.raft.get() - 1)
    }

    /// See [`super::ChangeSearch::hide_until`].
    pub const fn hide_until(&mut self, erased: HistoryStart) {
        self.pass(erased);
    }

    /// Records that no changes up to this state remain to be returned.
    const fn pass(&mut self, state: HistoryStart) {
        if state.after.get() > self.shown().get() {
            self.next = ChangeCursor::after(state.after);
        }
        if state.after.get() > self.known.after.get() {
            self.known = state;
        }
    }

    /// Returns the changes up to the entry `newest`, while `may_continue` returns true. After [`IndexStop::NeedsReplay`], the
    /// follower continues with [`catch_up`].
    pub fn read_index(
        &mut self,
        reader: &mut IndexReader,
        newest: RaftIndex,
        may_continue: &dyn Fn() -> bool,
        found: &mut LineSink<'_>,
    ) -> IndexStop {
        while self.shown() < newest {
            let Span::Indexed { start, end, changes } = reader.span(self.next.raft, self.lines.key_filter()) else {
                return IndexStop::NeedsReplay;
            };
            self.pass(start);

            let wanted = self.next..ChangeCursor::after(newest);
            for (at, change) in self.lines.select_indexed(changes).iter().filter(|(at, _)| wanted.contains(at)) {
                let has_room = match self.lines.has_user(reader, change) {
                    Some(true) => self.lines.load_line(reader, change).map(|line| found(&line)),
                    Some(false) => Some(true),
                    None => None,
                };
                let Some(has_room) = has_room else { return IndexStop::NeedsReplay };

                self.next = at.next();
                if !has_room || !may_continue() {
                    return IndexStop::Interrupted;
                }
            }

            if end.after <= newest {
                self.pass(end)
            } else {
                self.next = wanted.end
            }
            if self.shown() < newest && !may_continue() {
                return IndexStop::Interrupted;
            }
        }
        IndexStop::Done
    }

    /// Prepares for reading from `history`, beginning at its current state.
    ///
    /// # Errors
    /// A value can't be read.
    pub fn begin(&mut self, history: &mut LogHistory<FsMedium>) -> Result<(), HistoryError> {
        let state = current_position(history, UnixNanos::ZERO);
        if state.after <= self.shown() {
            self.pass(state);
        }
        self.replayed = state.after;
        self.lines.selection.load_current(history.replay()).map_err(HistoryError::State)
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
        let mut unlimited = |line: &[u8]| {
            found(line);
            true
        };
        self.read_entry(history, step, &mut unlimited).map(drop)
    }

    /// Returns false if `found` has no more room. The follower must then leave this replay.
    fn read_entry(
        &mut self,
        history: &mut LogHistory<FsMedium>,
        step: &mut ReplayedEntry,
        found: &mut LineSink<'_>,
    ) -> Result<bool, HistoryError> {
        self.report_gap(history, found);
        if step.index() > self.replayed.next() {
            self.lines.selection.load_current(history.replay()).map_err(HistoryError::State)?;
        }
        self.replayed = step.index();

        let (replay, first) = (history.replay(), self.next);
        if let Some((context, changes)) = self.lines.select_replayed(replay, step) {
            for (at, change) in changes.iter().filter(|(at, _)| *at >= first) {
                self.next = at.next();
                if !found(&self.lines.line(change, context, &replay.machine.members)) {
                    return Ok(false);
                }
            }
        }

        self.pass(current_position(history, step.asked_at().unwrap_or(self.known.at)));
        Ok(true)
    }

    /// Reports the changes that the follower misses because the replay has continued with a later snapshot.
    fn report_gap(&mut self, history: &LogHistory<FsMedium>, found: &mut LineSink<'_>) {
        let Some(&until) = history.beginnings().last().filter(|until| until.after > self.shown()) else { return };
        if (until.index, until.revision) != (self.known.index, self.known.revision) {
            let gaps = json!([gap_object(&Gap { after: self.known, until })]);
            found(&to_line(Map::from_iter([("gaps".to_owned(), gaps)])));
        }
        self.pass(until);
    }
}

/// Replays the log for several followers, up to the entry `newest`, or until they have no more room.
///
/// # Errors
/// [`HistoryError`]. The followers can be continued with another call.
pub fn catch_up(
    dirs: &ReadOnlyDirs,
    newest: RaftIndex,
    followers: &mut [(&mut ChangeFollower, impl FnMut(&[u8]) -> bool)],
    is_wanted: &IsWanted,
) -> Result<(), HistoryError> {
    let Some(first) = followers.iter().map(|(follower, _)| follower.next.raft).min() else { return Ok(()) };
    let mut history = open_before(dirs, PointInTime::Raft(first), is_wanted)?;
    followers.iter_mut().try_for_each(|(follower, _)| follower.begin(&mut history))?;

    let (mut reading, mut count) = (Vec::from_iter(followers), 0_u32);
    while !reading.is_empty() {
        count += 1;
        if count.is_multiple_of(ENTRIES_PER_CHECK) && !is_wanted() {
            return Err(HistoryError::Unwanted);
        }

        let mut step = match history.next(Some(PointInTime::Raft(newest))) {
            Ok(Some(step)) => step,
            Ok(None) | Err(HistoryError::Missed(_)) => break,
            Err(error) => return Err(error),
        };
        for number in (0..reading.len()).rev() {
            let (follower, found) = &mut *reading[number];
            if !follower.read_entry(&mut history, &mut step, found)? {
                reading.swap_remove(number);
            }
        }
    }

    reading.into_iter().for_each(|(follower, found)| follower.report_gap(&history, found));
    Ok(())
}
