//! Keeps etcd's directory valid during a trial: appends to its log, and installs checkpoints and snapshots from the leader.
//!
//! A snapshot is installed in etcd's own order, so that etcd can start after each step:
//! 1. The `.snap` file and the database, as `INDEX.snap.db`, become durable. etcd ignores them.
//! 2. The log gets a record of the snapshot. From now on, etcd uses both files.
//! 3. The database replaces `db`, and obsolete files are removed.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::error::{DirError, failed, sync_directory};
use super::layout::{self, Layout};
use super::locks::lock_database;
use super::notes::TrialNotes;
use super::snap::{EtcdSnapshot, parse_pending_name, pending_name};
use super::temporary::TemporaryFile;
use super::wal_writer::WalWriter;
use super::{exchange, wal_reader};
use crate::dir::ownership::parent;
use crate::dir::removed::KEPT_FILES_MAX;
use crate::etcd::foreign::DATABASE_NAME;
use crate::ids::RaftIndex;
use crate::io::fs::FsMedium;
use crate::log::format::{HardState, SnapshotMarker};
use crate::log::record::Entry;
use crate::snapshot::{parse_snapshot_name, snapshot_name};

/// A file for etcd's next database. It is removed when this value is dropped.
#[derive(Debug)]
pub struct NewDatabase(TemporaryFile);

impl NewDatabase {
    /// Creates the file in a directory of snapshots.
    pub fn create(directory: &Path) -> Result<Self, DirError> {
        TemporaryFile::create(directory).map(Self)
    }

    /// The file, which is open for reading and writing.
    #[must_use]
    pub const fn file(&self) -> &File {
        &self.0.file
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Syncs the complete database, and writes the `.snap` file that belongs to it.
    pub fn finish(self, snapshot: EtcdSnapshot) -> Result<NewSnapshot, DirError> {
        self.file().sync_all().map_err(failed("write", self.path()))?;
        let snap = TemporaryFile::with_content(parent(self.path()), &snapshot.encode_file())?;
        Ok(NewSnapshot { database: self.0, snap, record: EtcdSnapshot { store: Vec::new(), ..snapshot } })
    }
}

/// The complete files of a snapshot. They are removed when this value is dropped, unless they were installed.
#[derive(Debug)]
pub struct NewSnapshot {
    database: TemporaryFile,
    snap: TemporaryFile,
    record: EtcdSnapshot,
}

impl NewSnapshot {
    #[must_use]
    pub const fn marker(&self) -> SnapshotMarker {
        self.record.marker
    }
}

/// etcd's locked directory. All changes are durable when they return, and can be repeated after [`DirError::Io`].
#[derive(Debug)]
pub struct TrialFiles {
    pub(super) layout: Layout,
    /// `None` after the exchange.
    pub(super) log: Option<WalWriter>,
    /// The directories of ringd's log and snapshots.
    pub(super) own: [FsMedium; 2],
    pub(super) database_lock: Option<File>,
    /// The locked database of the newest snapshot, until it has replaced `db`.
    pub(super) pending: Option<File>,
    pub(super) snapshot_index: RaftIndex,
    /// The last entry in the database at the start.
    pub(super) applied: RaftIndex,
    pub(super) log_bytes: u64,
}

impl TrialFiles {
    /// The last entry in etcd's newest snapshot.
    #[must_use]
    pub const fn snapshot_index(&self) -> RaftIndex {
        self.snapshot_index
    }

    /// The approximate size of the log after that snapshot.
    #[must_use]
    pub const fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    /// Changes the notes about the trial. `change` also gets the last entry in the database.
    #[doc(hidden)]
    pub fn update_notes(&self, change: impl FnOnce(&mut TrialNotes, RaftIndex)) -> Result<(), DirError> {
        let old = TrialNotes::read(parent(&self.layout.member));
        let mut new = old;
        change(&mut new, self.applied.max(self.snapshot_index));
        if new == old { Ok(()) } else { new.write(&self.layout.member) }
    }

    fn log(&mut self) -> Result<&mut WalWriter, DirError> {
        let exchanged = || std::io::Error::other("the trial has ended");
        self.log.as_mut().ok_or_else(|| failed("write etcd's files in", &self.layout.member)(exchanged()))
    }

    /// Appends entries in etcd's format, and then the hard state.
    pub fn append(&mut self, entries: &[Entry], hard_state: Option<HardState>) -> Result<(), DirError> {
        self.log_bytes += self.log()?.append(entries, hard_state)?;
        Ok(())
    }

    pub fn new_database(&self) -> Result<NewDatabase, DirError> {
        NewDatabase::create(&self.layout.snap.path)
    }

    /// Installs a snapshot of this member's state. Returns false if it is obsolete. [`Self::remove_obsolete`] should follow.
    pub fn install_checkpoint(&mut self, new: &mut NewSnapshot) -> Result<bool, DirError> {
        let index = new.marker().index;
        if self.log.is_none() || index <= self.snapshot_index || index < self.applied {
            return Ok(false);
        }
        self.install(new, WalWriter::record_checkpoint).map(|()| true)
    }

    /// Replaces the log by a snapshot from the leader, together with the term and the vote in `hard_state`.
    /// [`Self::remove_obsolete`] should follow.
    pub fn install_received(&mut self, new: &mut NewSnapshot, hard_state: Option<HardState>) -> Result<(), DirError> {
        self.install(new, |log, record| log.replace(record, hard_state))
    }

    fn install(
        &mut self,
        NewSnapshot { database, snap, record }: &mut NewSnapshot,
        write_record: impl FnOnce(&mut WalWriter, &EtcdSnapshot) -> Result<(), DirError>,
    ) -> Result<(), DirError> {
        let log = self.log()?;
        let lock = database.file.try_clone().map_err(failed("open", &database.path))?;
        lock_database(&lock, &database.path)?;

        database.rename(&pending_name(record.marker.index))?;
        snap.rename(&snapshot_name(record.marker))?;
        sync_directory(parent(&snap.path))?;

        // After a failed sync, the log may have the record.
        let written = write_record(log, record);
        if matches!(written, Ok(()) | Err(DirError::Sync { .. })) {
            database.keep();
            snap.keep();
        }
        written?;

        (self.pending, self.snapshot_index, self.log_bytes) = (Some(lock), record.marker.index, 0);
        Ok(())
    }

    /// Removes the files that the installed snapshot replaces. Some stay open in `removed`, because freeing their space takes
    /// time. The directory is valid after an error, too.
    pub fn remove_obsolete(&mut self, removed: &mut Vec<File>) -> Result<(), DirError> {
        let Some(lock) = self.pending.take() else { return Ok(()) };
        let (wal, snap, index) = (&self.layout.wal.path, &self.layout.snap.path, self.snapshot_index);

        let database = snap.join(DATABASE_NAME);
        std::fs::rename(snap.join(pending_name(index)), &database).map_err(failed("replace", &database))?;
        removed.extend(self.database_lock.replace(lock));
        sync_directory(snap)?;

        let mut remove = |path: &Path| {
            if removed.len() < KEPT_FILES_MAX {
                removed.extend(File::open(path).ok());
            }
            layout::remove(path)
        };

        let files = wal_reader::list(wal)?;
        for file in &files[..files.iter().rposition(|file| file.first <= index).unwrap_or(0)] {
            remove(&file.path)?;
            // etcd doesn't start if a crash leaves a gap between the files.
            sync_directory(wal)?;
        }

        let index_of = |name: &str| parse_pending_name(name).or_else(|| Some(parse_snapshot_name(name)?.index));
        let is_obsolete = |name: &&String| index_of(name).is_some_and(|found| found < index);
        layout::names(snap)?.iter().filter(is_obsolete).try_for_each(|name| remove(&snap.join(name)))
    }

    /// Removes ringd's files after a start has failed, unless the exchange has begun.
    pub fn abandon(self) -> Result<(), DirError> {
        if self.log.is_some() { self.layout.remove_own() } else { Ok(()) }
    }

    /// Replaces etcd's files by ringd's, which must durably have everything that this member has acknowledged. Other threads
    /// may go on using ringd's directories. Returns the directories in which etcd's files are kept.
    pub fn exchange(&mut self) -> Result<Vec<PathBuf>, DirError> {
        let identity = self.log()?.identity;
        let kept = exchange::begin(&self.layout, &identity)?;

        (self.log, self.database_lock, self.pending) = (None, None, None);
        exchange::complete(&self.layout, Some(&self.own))?;
        Ok(kept)
    }
}
