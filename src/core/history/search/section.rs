//! Continues searches where the stored index lacks something, with the blocks of a [`Section`].

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::RaftIndex;

use super::beginning::beginning;
use super::{ChangeSearch, IndexStop, Progress};
use crate::history::index::{Section, Span};
use crate::history::replay::{HistoryError, IsWanted, PointInTime};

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
    let end = searches.first().and_then(|search| search.next_section()).unwrap_or(PointInTime::Raft(newest));
    let section = Section::replay(dirs, end, (end, newest), is_wanted)?;

    // The member may have removed files since the last section.
    let oldest = beginning(dirs)?;
    for search in searches {
        search.oldest = Some(oldest);
        search.read_replayed(&section, is_wanted).map_err(|stop| section.error(stop))?;
    }
    Ok(())
}

impl ChangeSearch {
    fn read_replayed(&mut self, section: &Section, is_wanted: &IsWanted) -> Result<(), IndexStop> {
        let mut reader = section.reader();
        for block in section.blocks.iter().rev() {
            let Span::Indexed { changes, .. } = self.lines.span(&mut reader, block.end.raft) else {
                return Err(IndexStop::NeedsReplay);
            };
            self.read_changes(&mut reader, changes, &**is_wanted)?;
            if self.is_complete() {
                break;
            }
        }

        let gaps = section.gaps.iter().filter(|gap| gap.until.after > self.erased.after && !self.gaps.contains(gap));
        self.gaps.extend(gaps.collect::<Vec<_>>());
        self.pass(section.start);
        if !self.is_complete() && self.is_full() {
            self.progress = Progress::Full;
        }
        Ok(())
    }
}
