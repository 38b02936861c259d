//! Makes the blocks that the index lacks, with a replay that takes the same notes as a member.
//!
//! A *section* of the log begins at a snapshot and ends at the next one. So its notes and its snapshot lead to all previous values,
//! and the memory contains one state and the notes of one section.

use std::io;
use std::sync::Arc;

use ringd_storage::change_index::NoteBlock;
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::{ClusterId, RaftIndex};
use ringd_storage::log::walk::WalkError;

use super::IndexReader;
use super::blocks::{BlockView, IndexBlock};
use super::values::ValueFinder;
use crate::history::replay::{HistoryError, HistoryStart, IsWanted, PointInTime, ReplayedEntry};
use crate::history::search::{IndexStop, current_position, open_with_dirs};

/// Number of entries between two checks whether a section is still wanted.
const ENTRIES_PER_CHECK: u32 = 64;

/// Entries that a member doesn't have, because it has received a snapshot instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    pub after: HistoryStart,
    pub until: HistoryStart,
}

pub(crate) struct Section {
    pub start: HistoryStart,
    /// The oldest first.
    pub blocks: Vec<Arc<NoteBlock>>,
    pub gaps: Vec<Gap>,
    /// The files that were replayed, which may be those of the changes that an erasure has kept.
    dirs: ReadOnlyDirs,
    cluster: ClusterId,
}

impl Section {
    /// Replays from the newest snapshot before `first` up to `end`, and at most up to the entry `newest`.
    pub fn replay(
        dirs: &ReadOnlyDirs,
        first: PointInTime,
        (end, newest): (PointInTime, RaftIndex),
        is_wanted: &IsWanted,
    ) -> Result<Self, HistoryError> {
        let (mut history, dirs) = open_with_dirs(dirs, first, is_wanted)?;
        let start = history.beginnings()[0];
        history.replay().machine.begin_all_notes();

        let (mut last, mut gaps, mut count) = (start, Vec::new(), 0_u32);
        while !history.has_reached(PointInTime::Raft(newest)) {
            count += 1;
            if count.is_multiple_of(ENTRIES_PER_CHECK) && !is_wanted() {
                return Err(HistoryError::Unwanted);
            }

            let step = match history.next(Some(end)) {
                // `end` is among the missing entries.
                Err(HistoryError::Missed(_)) => None,
                step => step?,
            };

            // The state after missing entries comes from a snapshot, which was loaded before the next entry.
            let before = step.as_ref().map_or_else(|| history.replay().machine.applied.next(), ReplayedEntry::index);
            if before > last.after.next() {
                gaps.push(Gap { after: last, until: *history.beginnings().last().unwrap_or(&start) });
            }

            let Some(step) = step else { break };
            last = current_position(&mut history, step.asked_at().unwrap_or(last.at));
        }

        let batches = history.replay().machine.notes.iter_mut().flat_map(|notes| notes.take());
        let blocks = batches.map(|batch| batch.block).filter(|block| !block.entries.is_empty()).map(Arc::new).collect();
        Ok(Self { start, blocks, gaps, dirs, cluster: history.identity().cluster })
    }

    /// A value that this reader doesn't find is damaged, because no other replay could tell more.
    pub fn reader(&self) -> IndexReader {
        let blocks = self.blocks.iter().cloned().map(IndexBlock::InMemory).collect();
        let bases = [self.start].into_iter().chain(self.gaps.iter().map(|gap| gap.until)).map(|base| base.after);
        let values = ValueFinder::of_section(self.dirs.clone(), self.cluster, bases.collect());
        IndexReader::new(BlockView::new(blocks, self.dirs.wal.path().to_owned()), values, RaftIndex::ZERO)
    }

    /// The error for a search that has stopped in this section. The replay has read the same files, so they were removed since.
    pub fn error(&self, stop: IndexStop) -> HistoryError {
        let file = self.dirs.wal.path().display().to_string();
        match stop {
            IndexStop::NeedsReplay => {
                WalkError::Io { what: "read", file, source: io::ErrorKind::NotFound.into() }.into()
            }
            IndexStop::Done | IndexStop::Interrupted => HistoryError::Unwanted,
        }
    }
}
