//! The changes after an erased history, as far as the log has lost them.
//!
//! An erasure deletes the whole log up to a new snapshot. The part that wasn't to be erased is first copied to a
//! [directory of its own](ringd_storage::dir::kept): a snapshot of the state at the end of the erased history, and a log with the
//! later entries. Only searches read it.

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::dir::kept::{self, LogCopy};
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::{Identity, SnapshotMarker};
use ringd_storage::log::wal::WalOptions;
use ringd_storage::payload::erasure::ErasedUntil;
use ringd_storage::snapshot::{self, LayerReader};

use super::replay::{HistoryError, HistoryStart, IsWanted, LogHistory, PointInTime};
pub use crate::compat::{member_directory, remove_obsolete, remove_unless};

/// The kept changes before a log that begins after `log_start`, and their beginning. Unreadable ones only shorten the history.
pub(super) fn before(dirs: &ReadOnlyDirs, log_start: RaftIndex, own: Identity) -> Option<(ReadOnlyDirs, HistoryStart)> {
    let (_, path) = kept::list(dirs.snap.as_ref()?).ok()?.pop().filter(|(end, _)| *end >= log_start)?;
    let kept = ReadOnlyDirs::find(&path).ok()?;

    let snap = kept.snap.as_ref()?;
    let (_, oldest) = snapshot::list(snap).ok()?.into_iter().next()?;
    let reader = LayerReader::open(snap, &oldest).ok()?;
    let start = HistoryStart::of(reader.meta());
    (start.after < log_start && reader.meta().identity == own).then_some((kept, start))
}

fn failed(error: impl std::fmt::Display) -> HistoryError {
    HistoryError::State(error.to_string())
}

/// Opens a history at a state that precedes a point, if there is one.
pub type OpenBefore<'a> = &'a dyn Fn(PointInTime) -> Result<LogHistory<FsMedium>, HistoryError>;

/// A request to keep the changes after an erased history.
#[derive(Clone, Copy, Debug)]
pub struct Keeping {
    pub erased: ErasedUntil,
    /// The last entry to keep.
    pub end: RaftIndex,
    pub options: WalOptions,
}

impl Keeping {
    /// Copies the changes to a directory beside the snapshot directory `snap`. Earlier copies stay. Blocks.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub fn run(&self, snap: &FsMedium, open: OpenBefore<'_>, is_wanted: &IsWanted) -> Result<(), HistoryError> {
        kept::remove_unless(snap, |_| true).map_err(failed)?;

        let mut history = open(PointInTime::Raft(self.erased.raft.next()))?;
        if history.beginnings()[0].after >= self.end {
            return Ok(());
        }

        let mut copy = LogCopy::create(snap, history.identity(), self.options).map_err(failed)?;
        loop {
            let before = copy.last();
            self.copy_from(&mut history, &mut copy, is_wanted)?;
            match copy.last() {
                Some(last) if last >= self.end => break,
                // The changes that an earlier erasure has kept have ended, and the log continues them.
                Some(last) if copy.last() > before => {
                    drop(history);
                    history = open(PointInTime::Raft(last.next()))?;
                }
                _ => return Err(failed(format!("the log ends before raft index {}", self.end))),
            }
        }

        copy.publish(snap, self.end).map_err(failed)
    }

    /// Copies the entries that `copy` lacks, until the end of `history`.
    fn copy_from(
        &self,
        history: &mut LogHistory<FsMedium>,
        copy: &mut LogCopy,
        is_wanted: &IsWanted,
    ) -> Result<(), HistoryError> {
        let from = copy.last().unwrap_or(self.erased.raft);
        while is_wanted() {
            // The copy begins with a snapshot, and has another one wherever the member got one instead of entries.
            let applied = history.replay().machine.applied;
            if applied >= from && applied > RaftIndex::ZERO && copy.last() != Some(applied) {
                let marker = history.write_start(self.erased, copy.snap.clone())?;
                copy.append(marker, &|frame| frame.push_snapshot_received(marker)).map_err(failed)?;
            }

            if applied >= self.end {
                return Ok(());
            }

            match history.next(Some(PointInTime::Raft(applied.next()))) {
                Ok(Some(step)) if step.index() > from => {
                    let entry = step.entry();
                    let position = SnapshotMarker { index: entry.index, term: entry.term };
                    copy.append(position, &|frame| frame.push_entry(&entry)).map_err(failed)?;
                }
                Ok(None) if history.replay().machine.applied == applied => return Ok(()),
                Ok(_) | Err(HistoryError::Missed(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Err(HistoryError::Unwanted)
    }
}
