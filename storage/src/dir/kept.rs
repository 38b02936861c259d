//! The directories with the changes that an erasure of the history keeps. All functions block.
//!
//! Such a directory is named `history-INDEX` after its last entry, and has the layout of a member's directory. It is obsolete when
//! the member's log no longer continues it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::ownership::create_subdirectory;
use crate::ids::RaftIndex;
use crate::io::fs::FsMedium;
use crate::io::medium::Medium as _;
use crate::log::format::{HardState, Identity, SnapshotMarker, TEMPORARY_SUFFIX, parse_segment_name};
use crate::log::prepare::prepare_spare;
use crate::log::wal::{AppendError, FrameBuilder, Wal, WalOptions};
use crate::snapshot;

const PREFIX: &str = "history-";
/// The copy is synced after this many bytes, because large frames stay in memory until then.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// The directory that contains the snapshot directory `snap`, even if that is a symbolic link.
#[must_use]
pub fn member_directory(snap: &FsMedium) -> PathBuf {
    snap.path().with_file_name(".")
}

/// The last entry of the kept changes in a directory with this name. `None` for other names.
#[doc(hidden)]
#[must_use]
pub fn parse_name(name: &str) -> Option<RaftIndex> {
    name.strip_prefix(PREFIX)?.parse().ok().map(RaftIndex::new)
}

/// The directories with kept changes beside the snapshot directory `snap`, with their last entries, the oldest first.
pub fn list(snap: &FsMedium) -> io::Result<Vec<(RaftIndex, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(member_directory(snap))? {
        let name = entry?.file_name();
        let end = name.to_str().and_then(parse_name);
        found.extend(end.map(|end| (end, snap.path().with_file_name(name))));
    }
    found.sort();
    Ok(found)
}

/// Removes the kept changes that the log doesn't continue. Returns whether some remain.
///
/// # Errors
/// A directory can't be read or removed.
pub fn remove_obsolete(wal: &FsMedium, snap: &FsMedium) -> io::Result<bool> {
    let first_entry = wal.list()?.iter().find_map(|name| parse_segment_name(name)).map(|(_, first)| first);
    let first_snapshot = snapshot::list(snap)?.first().map(|(marker, _)| marker.index);
    let is_continued = |end: RaftIndex| first_entry <= Some(end.next()) && first_snapshot <= Some(end);
    remove_unless(snap, is_continued)
}

/// Removes incomplete copies, and the kept changes for whose last entry `stays` returns false. Returns whether some remain.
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

/// The log and the snapshots of the kept changes, while they are written.
pub struct LogCopy {
    wal: Wal<FsMedium>,
    pub snap: FsMedium,
    last: Option<RaftIndex>,
    unsynced_bytes: u64,
}

impl LogCopy {
    /// Begins a copy beside the snapshot directory `snap`, under a temporary name.
    pub fn create(snap: &FsMedium, identity: Identity, options: WalOptions) -> io::Result<Self> {
        let create = |name| {
            let directory = partial_path(snap).join(name);
            create_subdirectory(&directory)?;
            FsMedium::open(&directory)
        };
        let wal = Wal::create(create("wal")?, identity, options).map_err(io::Error::other)?;
        Ok(Self { wal, snap: create("snap")?, last: None, unsynced_bytes: 0 })
    }

    /// The last entry of the copy.
    pub const fn last(&self) -> Option<RaftIndex> {
        self.last
    }

    /// Appends the record that `push` adds, which ends the log at `position`, and marks it as committed.
    pub fn append(
        &mut self,
        position: SnapshotMarker,
        push: &dyn Fn(&mut FrameBuilder<'_, FsMedium>),
    ) -> io::Result<()> {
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
                    self.wal.add_spare(spare.map_err(io::Error::other)?);
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        if let Some(ticket) = self.wal.begin_sync().map_err(io::Error::other)? {
            ticket.run().map_err(io::Error::other)?;
            self.wal.finish_sync(ticket);
        }
        self.unsynced_bytes = 0;
        Ok(())
    }

    /// Gives the copy its final name, which an older copy with the same last entry loses.
    pub fn publish(mut self, snap: &FsMedium, end: RaftIndex) -> io::Result<()> {
        assert!(self.last >= Some(end), "only a complete copy is published");
        self.sync()?;

        let (partial, target) = (partial_path(snap), snap.path().with_file_name(format!("{PREFIX}{end}")));
        if target.exists() {
            fs::remove_dir_all(&target)?;
        }
        sync_directory(&partial)?;
        fs::rename(&partial, &target)?;
        sync_directory(&member_directory(snap))
    }
}
