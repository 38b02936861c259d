//! Returns new changes after a search.

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::RaftIndex;
use ringd_storage::snapshot;
use serde_json::{Map, json};

use super::lines::ChangeLines;
use super::{ChangeCursor, IndexStop, gap_object, to_line};
use crate::history::index::{Gap, IndexReader, Section, Span};
use crate::history::replay::{HistoryError, HistoryStart, IsWanted, PointInTime};
use crate::history::select::KeySelection;

/// Takes a line, and returns whether there is room for more.
pub type LineSink<'a> = dyn FnMut(&[u8]) -> bool + 'a;

/// Follows the log after a search, and returns new changes, the oldest one first.
pub struct ChangeFollower {
    pub(super) lines: ChangeLines,
    /// All changes before this position were returned.
    pub(super) next: ChangeCursor,
    /// The last known state before `next`, with which a gap would begin.
    pub(super) known: HistoryStart,
    /// Only for [`ChangeFollower::read`]: the last entry that it has got, and the selected v2 key after it.
    pub(super) replayed: Option<(RaftIndex, KeySelection)>,
}

impl ChangeFollower {
    pub(super) const fn new(lines: ChangeLines, shown: RaftIndex, known: HistoryStart) -> Self {
        Self { lines, next: ChangeCursor::after(shown), known, replayed: None }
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
    pub(super) const fn pass(&mut self, state: HistoryStart) {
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
        self.read_blocks(reader, newest, may_continue, found).err().unwrap_or(IndexStop::Done)
    }

    fn read_blocks(
        &mut self,
        reader: &mut IndexReader,
        newest: RaftIndex,
        may_continue: &dyn Fn() -> bool,
        found: &mut LineSink<'_>,
    ) -> Result<(), IndexStop> {
        while self.shown() < newest {
            let Span::Indexed { start, end, changes } = self.lines.span(reader, self.next.raft) else {
                return Err(IndexStop::NeedsReplay);
            };
            self.pass(start);

            let wanted = self.next..ChangeCursor::after(newest);
            for (at, change) in self.lines.select_indexed(changes).iter().filter(|(at, _)| wanted.contains(at)) {
                let line =
                    if self.lines.has_user(reader, change)? { self.lines.load_line(reader, change)? } else { None };
                self.next = at.next();
                if !line.is_none_or(|line| found(&line)) || !may_continue() {
                    return Err(IndexStop::Interrupted);
                }
            }

            if end.after <= newest {
                self.pass(end)
            } else {
                self.next = wanted.end
            }
            if self.shown() < newest && !may_continue() {
                return Err(IndexStop::Interrupted);
            }
        }
        Ok(())
    }

    fn read_replayed(&mut self, section: &Section, found: &mut LineSink<'_>) -> Result<(), IndexStop> {
        let (mut reader, mut gaps) = (section.reader(), section.gaps.iter().peekable());
        self.continue_at(section.start, found);
        for block in &section.blocks {
            while let Some(gap) = gaps.next_if(|gap| gap.until.after <= block.start.raft) {
                self.continue_at(gap.until, found);
            }
            self.read_blocks(&mut reader, block.end.raft, &|| true, found)?;
        }
        gaps.for_each(|gap| self.continue_at(gap.until, found));
        Ok(())
    }

    /// Moves to the state of a snapshot, and reports the changes that the follower misses by that.
    pub(super) fn continue_at(&mut self, until: HistoryStart, found: &mut LineSink<'_>) {
        if until.after > self.shown() && (until.index, until.revision) != (self.known.index, self.known.revision) {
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
    let (mut reading, mut last_first) = (Vec::from_iter(followers), None);
    while let Some(first) = reading.iter().map(|(follower, _)| follower.next.raft).min()
        && first <= newest
        && last_first.replace(first) != Some(first)
    {
        let snapshots = dirs.snap.as_ref().and_then(|snap| snapshot::list(snap).ok()).unwrap_or_default();
        let end = snapshots.iter().map(|(marker, _)| marker.index).find(|end| *end >= first).unwrap_or(newest);
        let section = Section::replay(dirs, PointInTime::Raft(first), (PointInTime::Raft(end), newest), is_wanted)?;

        for number in (0..reading.len()).rev() {
            let (follower, found) = &mut *reading[number];
            match follower.read_replayed(&section, found) {
                Ok(()) => {}
                Err(IndexStop::Interrupted) => _ = reading.swap_remove(number),
                Err(stop) => return Err(section.error(stop)),
            }
        }
    }
    Ok(())
}
