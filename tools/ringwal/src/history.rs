//! Reads the history of a data directory entry by entry, also while a member runs on it.
//!
//! A running member may remove files that are being read. Reading then starts again, without repeating an entry. If an entry is
//! lost that way, reading fails. If the log replaces entries that were already returned, reading continues with the
//! replacements, so raft indexes can repeat.

use std::cell::Cell;
use std::path::Path;

use clap::Args;
use ringd_core::history::replay::{HistoryError, HistoryStart, LogHistory, PointInTime, ReplayedEntry};
use ringd_core::history::select::KeySelection;
use ringd_core::history::text::seconds;
use ringd_core::state::machine::Machine;
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::{RaftIndex, Revision, UnixNanos};
use ringd_storage::io::fs::FsMedium;

use crate::source::InspectedPath;
use crate::{CommandError, DirArgs, point};

/// Maximum number of retries after a running member has removed a file, or after entries were replaced. A member
/// removes segments only once in thousands of writes, so a few retries are enough.
const TRIES: u32 = 20;

/// The part of the history to read.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct TimeSpan {
    /// Start at this moment: a v2 index (4711), rev:N, raft:N, a UTC time (17:48 or 2026-12-17T17:48), or a time ago
    /// (2h) [default: the beginning of the log]
    #[arg(long, value_name = "MOMENT", value_parser = point::parse, allow_hyphen_values = true)]
    pub since: Option<PointInTime>,
    /// End at this moment, in the same formats [default: the end of the log]
    #[arg(long, value_name = "MOMENT", value_parser = point::parse_end, allow_hyphen_values = true)]
    pub until: Option<PointInTime>,
}

pub struct HistoryReader {
    dirs: ReadOnlyDirs,
    history: LogHistory<FsMedium>,
    span: TimeSpan,
    /// An entry at or after `since` was read.
    has_begun: bool,
    /// Whether [`HistoryReader::next`] only returns entries that are known to be committed.
    pub holds_back: bool,
    /// The last entry that was returned. When `history` is opened again, the entries up to this one are skipped.
    shown: RaftIndex,
    /// The time of the first returned entry that has one.
    first_at: Option<UnixNanos>,
}

impl From<HistoryError> for CommandError {
    fn from(error: HistoryError) -> Self {
        match error {
            HistoryError::Log(_) | HistoryError::Snapshot(_) => Self::Damage(error.to_string()),
            _ => Self::Message(error.to_string()),
        }
    }
}

impl HistoryReader {
    /// Opens the history at a snapshot before `since`, or at the beginning. So the first entries may precede the span:
    /// [`HistoryReader::has_begun`] returns whether an entry is in the span.
    pub fn open(common: &DirArgs, span: TimeSpan) -> Result<Self, CommandError> {
        let dirs = directories(common)?;
        let history = open_history(&dirs, span.since)?;
        Ok(Self { dirs, history, span, has_begun: false, holds_back: false, shown: RaftIndex::ZERO, first_at: None })
    }

    /// Replays the history up to a moment, or up to its end.
    pub fn at(common: &DirArgs, point: Option<PointInTime>) -> Result<Self, CommandError> {
        let dirs = directories(common)?;
        let history = retry_while_removed(&dirs, |wal, snap| LogHistory::at(wal, snap, point))?;
        Ok(Self::stopped(dirs, history, point))
    }

    /// Like [`HistoryReader::at`], but also accepts a revision that precedes the log if the oldest state still has it. The
    /// state's v3 keys must then be read at the returned revision.
    pub fn at_or_after(common: &DirArgs, point: Option<PointInTime>) -> Result<(Self, Option<Revision>), CommandError> {
        let dirs = directories(common)?;
        let kept = Cell::new(None);
        let history =
            retry_while_removed(&dirs, |wal, snap| match (LogHistory::at(wal, snap.clone(), point), point) {
                (Err(error @ HistoryError::Before(_)), Some(point @ PointInTime::Revision(_))) => {
                    let mut oldest = LogHistory::open(wal, snap, None)?;
                    kept.set(Some(oldest.replay().kept_revision(point).ok_or(error)?));
                    Ok(oldest)
                }
                (history, _) => history,
            })?;
        Ok((Self::stopped(dirs, history, point), kept.get()))
    }

    fn stopped(dirs: ReadOnlyDirs, history: LogHistory<FsMedium>, point: Option<PointInTime>) -> Self {
        let span = TimeSpan { since: point, until: point };
        Self { dirs, history, span, has_begun: true, holds_back: false, shown: RaftIndex::ZERO, first_at: None }
    }

    /// The next entry, or `None` at the end of the span or of the log.
    pub fn next(&mut self) -> Result<Option<ReplayedEntry>, CommandError> {
        let mut tries = TRIES;
        loop {
            self.history.hold_back(self.holds_back);
            match self.history.next(self.span.until) {
                Ok(Some(step)) if step.index() <= self.shown => {}
                Ok(Some(step)) => {
                    self.shown = step.index();
                    if self.first_at.is_none() {
                        self.first_at = step.asked_at().filter(|at| *at != UnixNanos::ZERO);
                    }
                    return Ok(Some(step));
                }
                Ok(None) => return Ok(None),
                Err(error) if tries > 0 && (self.dirs.live && error.is_retired() || is_replaced(&error)) => {
                    tries -= 1;
                    if let HistoryError::Replaced(index) = error {
                        self.shown = RaftIndex::new(index.get() - 1);
                    }
                    self.history = open_history(&self.dirs, self.span.since)?;
                    if self.beginning().after > self.shown && self.shown != RaftIndex::ZERO {
                        let gone = "the member removed the next entries of its log before they were read; try again";
                        return Err(CommandError::Message(gone.to_owned()));
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Fails if frames are missing or damaged where reading has stopped. An incomplete, unsynced end is no error.
    pub fn check_end(&mut self) -> Result<(), CommandError> {
        match self.history.check_end() {
            Err(error) if self.dirs.live && error.is_retired() => Ok(()),
            result => result.map_err(CommandError::from),
        }
    }

    /// Loads the current values of the selected v2 keys for [`KeySelection::filter`]. Call this before the first entry.
    pub fn load_current(&mut self, selection: &mut KeySelection) -> Result<(), CommandError> {
        selection.load_current(self.history.replay()).map_err(CommandError::Message)
    }

    /// The state after the last entry that was replayed.
    pub fn machine(&mut self) -> &mut Machine {
        &mut self.history.replay().machine
    }

    /// Whether `step`, or an entry that was passed earlier, is at or after the start of the span.
    pub fn has_begun(&mut self, step: &ReplayedEntry) -> bool {
        self.has_begun = self.has_begun || self.span.since.is_none_or(|since| self.history.is_at(since, step));
        self.has_begun
    }

    fn beginning(&self) -> HistoryStart {
        self.history.beginnings()[0]
    }

    /// Describes from when on the history is complete.
    pub fn note(&self) -> String {
        let beginnings = self.history.beginnings();
        let HistoryStart { after, index, at, .. } = self.history.oldest();
        let mut text = if after == RaftIndex::ZERO {
            let reads_all = beginnings[0].after == after;
            let at = self.first_at.filter(|_| reads_all).map_or_else(String::new, |at| format!(", {}", seconds(at)));
            format!("the log begins with the cluster{at}")
        } else {
            format!("the log begins after index {index}, raft:{after}, {}", seconds(at))
        };
        for HistoryStart { after, index, .. } in &beginnings[1..] {
            text += &format!(
                "; this member was behind, and received a snapshot instead of the entries up to index {index}, raft:{after}"
            );
        }
        text
    }

    /// Prints [`HistoryReader::note`] after the output, or adds the note to `notes` if the output is JSON.
    pub fn print_note(
        &self,
        json: bool,
        notes: &mut Vec<String>,
        out: &mut dyn std::io::Write,
    ) -> Result<(), CommandError> {
        if json {
            notes.push(self.note());
        } else {
            writeln!(out, "note: {}", self.note())?;
        }
        Ok(())
    }
}

fn is_replaced(error: &HistoryError) -> bool {
    matches!(error, HistoryError::Replaced(_))
}

fn directories(common: &DirArgs) -> Result<ReadOnlyDirs, CommandError> {
    let own = directory(&common.path, common.wal_dir.as_deref())?;
    let Some(archive) = &common.archive else { return Ok(own) };
    own.with(directory(archive, None)?)
        .map_err(|error| CommandError::Message(format!("{}: {error}", archive.display())))
}

fn directory(path: &Path, wal_dir: Option<&Path>) -> Result<ReadOnlyDirs, CommandError> {
    let InspectedPath::Directory(dirs) = InspectedPath::find(path, wal_dir)? else {
        let why = "is a single file: give the data directory, which has the state that a log begins with";
        return Err(CommandError::Message(format!("{} {why}", path.display())));
    };
    Ok(dirs.with_history())
}

fn open_history(dirs: &ReadOnlyDirs, since: Option<PointInTime>) -> Result<LogHistory<FsMedium>, CommandError> {
    retry_while_removed(dirs, |wal, snap| LogHistory::open(wal, snap, since))
}

/// Repeats `open` while a running member removes the files that it reads.
fn retry_while_removed(
    dirs: &ReadOnlyDirs,
    mut open: impl FnMut(&FsMedium, FsMedium) -> Result<LogHistory<FsMedium>, HistoryError>,
) -> Result<LogHistory<FsMedium>, CommandError> {
    // If there is no directory for snapshots, the directory of the log is used, which contains no snapshots.
    let snap = dirs.snap.as_ref().unwrap_or(&dirs.wal);
    let mut tries = TRIES;
    loop {
        match open(&dirs.wal, snap.clone()) {
            Err(error) if dirs.live && tries > 0 && error.is_retired() => tries -= 1,
            result => return result.map_err(CommandError::from),
        }
    }
}
