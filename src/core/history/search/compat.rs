//! Released methods with which a program follows a replay of its own. ringd doesn't use them.

use ringd_storage::ids::UnixNanos;
use ringd_storage::io::fs::FsMedium;

use super::{ChangeCursor, ChangeFollower, current_position};
use crate::history::change::{changes, entry_context};
use crate::history::replay::{HistoryError, LogHistory, Replay, ReplayedEntry};
use crate::history::select::KeySelection;

impl ChangeFollower {
    /// Prepares for reading from `history`, beginning at its current state.
    ///
    /// # Errors
    /// A value can't be read.
    pub fn begin(&mut self, history: &mut LogHistory<FsMedium>) -> Result<(), HistoryError> {
        let state = current_position(history, UnixNanos::ZERO);
        if state.after <= self.shown() {
            self.pass(state);
        }
        self.replayed = Some((state.after, self.selection(history.replay())?));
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
        if let Some(&beginning) = history.beginnings().last() {
            self.continue_at(beginning, &mut |line| {
                found(line);
                true
            });
        }

        let replay = history.replay();
        let mut selection = match self.replayed.take() {
            Some((last, selection)) if step.index() <= last.next() => selection,
            _ => self.selection(replay)?,
        };
        if selection.may_match(step) {
            replay.read_values(step);
            let context = entry_context(step);
            let has_user = self.lines.query.user.as_ref().is_none_or(|user| user == context.user);

            let selected = changes(step).into_iter().flat_map(|change| selection.filter(change)).filter(|change| {
                let selects = |api| self.lines.selects(api, &change.key, change.is_dir, change.removes);
                change.refused.is_none() && change.api.is_some_and(selects)
            });
            for (number, change) in selected.enumerate() {
                if has_user && (ChangeCursor { raft: step.index(), number }) >= self.next {
                    found(&self.lines.line(&change, context, &replay.machine.members));
                }
            }
        }

        self.replayed = Some((step.index(), selection));
        self.pass(current_position(history, step.asked_at().unwrap_or(self.known.at)));
        Ok(())
    }

    fn selection(&self, replay: &Replay) -> Result<KeySelection, HistoryError> {
        let mut selection = KeySelection::one(&self.lines.query.key, self.lines.query.is_prefix);
        selection.load_current(replay).map_err(HistoryError::State)?;
        Ok(selection)
    }
}
