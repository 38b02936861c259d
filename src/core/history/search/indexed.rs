//! Continues a search with blocks of the change index.

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::RaftIndex;

use super::beginning::beginning;
use super::{ChangeCursor, ChangeSearch, Progress};
use crate::history::index::{IndexReader, IndexedChange, Span};
use crate::history::replay::PointInTime;

/// Number of blocks in which a search with a full response looks for one more change, so that it rarely announces an empty page.
const LOOKAHEAD_BLOCKS: u32 = 128;

/// Why a search or a follower has stopped reading the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexStop {
    /// The response is complete, or the follower has all changes.
    Done,
    /// The caller has interrupted it. Each call makes some progress before.
    Interrupted,
    /// The index can't provide the next change.
    NeedsReplay,
}

impl ChangeSearch {
    /// Finds changes while `may_continue` returns true. `newest` is the last entry that is known to be committed. After
    /// [`IndexStop::NeedsReplay`], the search continues with [`super::read_section`].
    pub fn read_index(
        &mut self,
        dirs: &ReadOnlyDirs,
        reader: &mut IndexReader,
        newest: RaftIndex,
        may_continue: &dyn Fn() -> bool,
    ) -> IndexStop {
        match self.read_blocks(dirs, reader, newest, may_continue) {
            Ok(()) => IndexStop::Done,
            Err(IndexStop::NeedsReplay) if self.is_full() => {
                self.progress = Progress::Full;
                IndexStop::Done
            }
            Err(stop) => stop,
        }
    }

    fn read_blocks(
        &mut self,
        dirs: &ReadOnlyDirs,
        reader: &mut IndexReader,
        newest: RaftIndex,
        may_continue: &dyn Fn() -> bool,
    ) -> Result<(), IndexStop> {
        let mut last = match self.next_section() {
            None => newest,
            Some(PointInTime::Raft(last)) => last.min(newest),
            Some(point) => reader.locate(point).ok_or(IndexStop::NeedsReplay)?.min(newest),
        };
        self.continue_before(ChangeCursor::after(last));

        if self.oldest.is_none() {
            // The replay tries again, and reports the error.
            self.oldest = Some(beginning(dirs).map_err(|_| IndexStop::NeedsReplay)?);
        }
        if !self.is_complete() && last <= self.begin().after {
            self.progress = Progress::AtBeginning;
        }

        while !self.is_complete() {
            let Span::Indexed { start, changes, .. } = self.lines.span(reader, last) else {
                return Err(IndexStop::NeedsReplay);
            };
            self.read_changes(reader, changes, may_continue)?;
            self.pass(start);
            last = start.after;

            self.lookahead += u32::from(self.is_full());
            match self.progress {
                Progress::Searching if self.lookahead > LOOKAHEAD_BLOCKS => self.progress = Progress::Full,
                Progress::Searching if !may_continue() => return Err(IndexStop::Interrupted),
                _ => {}
            }
        }
        Ok(())
    }

    /// Adds the changes of a block to the response. Reads values only for those that it has room for.
    pub(super) fn read_changes(
        &mut self,
        reader: &mut IndexReader,
        changes: Vec<IndexedChange>,
        may_continue: &dyn Fn() -> bool,
    ) -> Result<(), IndexStop> {
        for (at, change) in self.lines.select_indexed(changes).into_iter().rev() {
            if !self.wants(at) || self.lines.query.from.is_some_and(|from| !change.is_at(from)) {
                continue;
            }

            if !self.lines.has_user(reader, &change)? {
                self.continue_before(at);
            } else if self.is_full() {
                self.progress = Progress::Full;
                break;
            } else {
                self.add(at, &reader.load(&change).ok_or(IndexStop::NeedsReplay)?);
            }

            if !may_continue() {
                return Err(IndexStop::Interrupted);
            }
        }
        Ok(())
    }
}
