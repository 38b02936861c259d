//! The changes after an erased history, as far as the log has lost them.
//!
//! An erasure deletes the whole log up to a new snapshot. The part that wasn't to be erased is first copied to the directory
//! `history-INDEX`, where `INDEX` is the last entry of that snapshot. The directory has the layout of a member's directory: a
//! snapshot of the state at the end of the erased history, and a log with the later entries. Only searches read it. It is obsolete
//! when the member's log no longer continues it.
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "a `Medium` has no subdirectories")]

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::dir::ownership::create_subdirectory;
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::io::medium::Medium as _;
use ringd_storage::log::format::{HardState, Identity, SnapshotMarker, TEMPORARY_SUFFIX, parse_segment_name};
use ringd_storage::log::prepare::prepare_spare;
use ringd_storage::log::wal::{AppendError, FrameBuilder, Wal, WalOptions};
use ringd_storage::payload::erasure::ErasedUntil;
use ringd_storage::snapshot::{self, LayerReader};

use crate::history::replay::{HistoryError, HistoryStart, IsWanted, LogHistory, PointInTime};

const PREFIX: &str = "history-";
/// The copy is synced after this many bytes, because large frames stay in memory until then.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// The directory that contains the snapshot directory `snap`, even if that is a symbolic link.
#[must_use]
pub fn member_directory(snap: &FsMedium) -> PathBuf {
    snap.path().with_file_name(".")
}

/// The directories with kept changes beside the snapshot directory `snap`, with their last entries, the oldest first.
fn list(snap: &FsMedium) -> io::Result<Vec<(RaftIndex, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(member_directory(snap))? {
        let name = entry?.file_name();
        let end = name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.parse().ok());
        found.extend(end.map(|end| (RaftIndex::new(end), snap.path().with_file_name(name))));
    }
    found.sort();
    Ok(found)
}

/// The kept changes before a log that begins after `log_start`, and their beginning. Unreadable ones only shorten the history.
pub(super) fn before(dirs: &ReadOnlyDirs, log_start: RaftIndex, own: Identity) -> Option<(ReadOnlyDirs, HistoryStart)> {
    let (_, path) = list(dirs.snap.as_ref()?).ok()?.pop().filter(|(end, _)| *end >= log_start)?;
    let kept = ReadOnlyDirs::find(&path).ok()?;

    let snap = kept.snap.as_ref()?;
    let (_, oldest) = snapshot::list(snap).ok()?.into_iter().next()?;
    let reader = LayerReader::open(snap, &oldest).ok()?;
    let start = HistoryStart::of(reader.meta());
    (start.after < log_start && reader.meta().identity == own).then_some((kept, start))
}

/// Removes the kept changes that the log doesn't continue. Returns whether some remain. Blocks.
///
/// # Errors
/// A directory can't be read or removed.
pub fn remove_obsolete(wal: &FsMedium, snap: &FsMedium) -> io::Result<bool> {
    let first_entry = wal.list()?.iter().find_map(|name| parse_segment_name(name)).map(|(_, first)| first);
    let first_snapshot = snapshot::list(snap)?.first().map(|(marker, _)| marker.index);
    let is_continued = |end: RaftIndex| first_entry <= Some(end.next()) && first_snapshot <= Some(end);
    remove_unless(snap, is_continued)
}

/// Removes incomplete copies, and the kept changes for whose last entry `stays` returns false. Returns whether some remain. Blocks.
///
/// # Errors
/// A directory can't be read or removed.
pub fn remove_unless(snap: &FsMedium, stays: impl Fn(RaftIndex) -> bool) -> io::Result<bool> {
    let (staying, others) = list(snap)?.into_iter().partition::<Vec<_>, _>(|(end, _)| stays(*end));
    for path in others.into_iter().map(|(_, path)| path).chain([partial_path(snap)]).filter(|path| path.exists()) {
        fs::remove_dir_all(path)?;
        sync_directory(&member_directory(snap))?;
    }
    Ok(!staying.is_empty())
}

fn partial_path(snap: &FsMedium) -> PathBuf {
    snap.path().with_file_name(format!("history{TEMPORARY_SUFFIX}"))
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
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
        let (partial, target) = (partial_path(snap), snap.path().with_file_name(format!("{PREFIX}{}", self.end)));
        remove_unless(snap, |_| true).map_err(failed)?;

        let mut history = open(PointInTime::Raft(self.erased.raft.next()))?;
        if history.beginnings()[0].after >= self.end {
            return Ok(());
        }

        let mut copy = LogCopy::create(&partial, &history, self.options)?;
        loop {
            let before = copy.last;
            self.copy_from(&mut history, &mut copy, is_wanted)?;
            match copy.last {
                Some(last) if last >= self.end => break,
                // The changes that an earlier erasure has kept have ended, and the log continues them.
                Some(last) if copy.last > before => {
                    drop(history);
                    history = open(PointInTime::Raft(last.next()))?;
                }
                _ => return Err(failed(format!("the log ends before raft index {}", self.end))),
            }
        }

        copy.sync()?;

        let publish = || {
            if target.exists() {
                fs::remove_dir_all(&target)?;
            }
            sync_directory(&partial)?;
            fs::rename(&partial, &target)?;
            sync_directory(&member_directory(snap))
        };
        publish().map_err(failed)
    }

    /// Copies the entries that `copy` lacks, until the end of `history`.
    fn copy_from(
        &self,
        history: &mut LogHistory<FsMedium>,
        copy: &mut LogCopy,
        is_wanted: &IsWanted,
    ) -> Result<(), HistoryError> {
        let from = copy.last.unwrap_or(self.erased.raft);
        while is_wanted() {
            // The copy begins with a snapshot, and has another one wherever the member got one instead of entries.
            let applied = history.replay().machine.applied;
            if applied >= from && applied > RaftIndex::ZERO && copy.last != Some(applied) {
                let marker = history.write_start(self.erased, copy.snap.clone())?;
                copy.append(marker, &|frame| frame.push_snapshot_received(marker))?;
            }

            if applied >= self.end {
                return Ok(());
            }

            match history.next(Some(PointInTime::Raft(applied.next()))) {
                Ok(Some(step)) if step.index() > from => {
                    let entry = step.entry();
                    let position = SnapshotMarker { index: entry.index, term: entry.term };
                    copy.append(position, &|frame| frame.push_entry(&entry))?;
                }
                Ok(None) if history.replay().machine.applied == applied => return Ok(()),
                Ok(_) | Err(HistoryError::Missed(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Err(HistoryError::Unwanted)
    }
}

/// The log and the snapshots of the kept changes, while they are written.
struct LogCopy {
    wal: Wal<FsMedium>,
    snap: FsMedium,
    /// The last entry of the copy.
    last: Option<RaftIndex>,
    unsynced_bytes: u64,
}

impl LogCopy {
    fn create(directory: &Path, source: &LogHistory<FsMedium>, options: WalOptions) -> Result<Self, HistoryError> {
        let create = |name| {
            create_subdirectory(&directory.join(name))?;
            FsMedium::open(&directory.join(name))
        };
        let wal = Wal::create(create("wal").map_err(failed)?, source.identity(), options).map_err(failed)?;
        Ok(Self { wal, snap: create("snap").map_err(failed)?, last: None, unsynced_bytes: 0 })
    }

    /// Appends the record that `push` adds, which ends the log at `position`, and marks it as committed.
    fn append(
        &mut self,
        position: SnapshotMarker,
        push: &dyn Fn(&mut FrameBuilder<'_, FsMedium>),
    ) -> Result<(), HistoryError> {
        loop {
            let mut frame = self.wal.begin();
            push(&mut frame);
            frame.push_hard_state(&HardState { term: position.term, commit: position.index, ..HardState::default() });
            match frame.finish() {
                Ok(appended) => {
                    (self.last, self.unsynced_bytes) = (Some(position.index), self.unsynced_bytes + appended.bytes);
                    return if self.unsynced_bytes > UNSYNCED_BYTES_MAX { self.sync() } else { Ok(()) };
                }
                Err(AppendError::NoSpace { .. }) => {
                    self.sync()?;
                    let spare = prepare_spare(self.wal.medium(), self.wal.options().segment_bytes, None, &mut || {});
                    self.wal.add_spare(spare.map_err(failed)?);
                }
                Err(error) => return Err(failed(error)),
            }
        }
    }

    fn sync(&mut self) -> Result<(), HistoryError> {
        if let Some(ticket) = self.wal.begin_sync().map_err(failed)? {
            ticket.run().map_err(failed)?;
            self.wal.finish_sync(ticket);
        }
        self.unsynced_bytes = 0;
        Ok(())
    }
}
