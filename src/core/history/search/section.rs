//! Continues searches with a replay.
//!
//! A *section* of the log begins at a snapshot and ends at the next one. Searches replay one section at a time, so they read only as
//! much of the log as their clients want to see, and the memory contains one state and a limited number of changes.

use std::rc::Rc;

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::FsMedium;

use super::beginning::{beginning, open_before};
use super::newest::{NewestChanges, OwnedChange};
use super::{ChangeSearch, ENTRIES_PER_CHECK, Gap, Progress, current_position};
use crate::cluster::membership::Membership;
use crate::history::replay::{HistoryError, HistoryStart, IsWanted, LogHistory, PointInTime, ReplayedEntry};
use crate::v2::Action;

/// Limit for the keys and whole values that all searches of a replay keep.
const WHOLE_BYTES_MAX: usize = 16 << 20;

/// A search during a replay. It gets its changes only at the end, so that a failed replay can be repeated.
struct SectionSearch<'s> {
    search: &'s mut ChangeSearch,
    newest: NewestChanges,
    /// An entry at or after `from` was read.
    has_begun: bool,
    /// A copy of the members, as long as they can't have changed.
    members: Option<Rc<Membership>>,
}

impl SectionSearch<'_> {
    /// Continues with the state from a snapshot.
    fn load_state(&mut self, history: &mut LogHistory<FsMedium>) -> Result<(), HistoryError> {
        self.members = None;
        self.search.lines.selection.load_current(history.replay()).map_err(HistoryError::State)
    }

    fn read_entry(&mut self, history: &mut LogHistory<FsMedium>, step: &mut ReplayedEntry) {
        self.has_begun = self.has_begun || self.search.lines.query.from.is_none_or(|from| history.is_at(from, step));
        if step.done.changes.is_empty() && step.done.events.iter().all(|event| event.action == Action::Bookkeeping) {
            self.members = None;
        }

        let replay = history.replay();
        let Some((context, mut changes)) = self.search.lines.select_replayed(replay, step) else { return };
        changes.retain(|(at, _)| self.has_begun && self.search.wants(*at));
        for (at, change) in changes {
            let members = self.members.get_or_insert_with(|| Rc::new(replay.machine.members.clone()));
            self.newest.push(self.search, at, OwnedChange::new(change, context, Rc::clone(members)));
        }
    }

    /// Ends a section that has begun with the state `start`.
    fn end(self, start: HistoryStart, gaps: &[Gap]) {
        let Self { search, newest, .. } = self;
        search.gaps.extend(gaps.iter().filter(|gap| gap.until.after > search.erased.after));

        let has_all = newest.add_to(search);
        if has_all {
            search.pass(start);
        }
        if !search.is_complete() && (!has_all || search.is_full()) {
            search.progress = Progress::Full;
        }
    }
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

    // The member may have removed files since the last section.
    let (oldest, whole_bytes_max) = (beginning(dirs)?, WHOLE_BYTES_MAX / searches.len().max(1));
    let mut searches = Vec::from_iter(searches.iter_mut().map(|search| {
        search.oldest = Some(oldest);
        SectionSearch { search, newest: NewestChanges::new(whole_bytes_max), has_begun: false, members: None }
    }));
    searches.iter_mut().try_for_each(|search| search.load_state(&mut history))?;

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
            searches.iter_mut().try_for_each(|search| search.load_state(&mut history))?;
        }

        let Some(mut step) = step else { break };
        searches.iter_mut().for_each(|search| search.read_entry(&mut history, &mut step));
        last = current_position(&mut history, step.asked_at().unwrap_or(last.at));
    }

    searches.into_iter().for_each(|search| search.end(start, &gaps));
    Ok(())
}
