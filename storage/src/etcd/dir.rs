//! Opens etcd's data directory, and chooses the snapshot, the database and the entries with which etcd would start.
//!
//! No existing file is changed before [`EtcdDir::begin_trial`].

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, fadvise};

pub use super::error::DirError;
use super::error::{failed, sync_directory};
use super::layout::Layout;
use super::locks::{lock_database, lock_log};
use super::snap::{EtcdSnapshot, pending_name};
use super::trial_files::TrialFiles;
use super::wal_reader::{self, WalRecord};
pub use super::wal_scan::Entries;
use super::wal_scan::WalScan;
use super::wal_writer::{Tail, WalWriter};
use super::{exchange, temporary};
use crate::dir::datadir::{self, DataDir};
use crate::dir::ownership::{create_subdirectory, parent};
use crate::etcd::file::{EtcdFault, EtcdFile};
use crate::etcd::foreign::{self, DATABASE_NAME};
use crate::etcd::schema::{bucket, name, read_number};
use crate::ids::{MemberId, RaftIndex, SegmentSeq};
use crate::io::fs::FsFile;
use crate::io::medium::StoredFile as _;
use crate::log::format::{HardState, Identity, OWNER_NAME, SnapshotMarker};
use crate::snapshot::snapshot_name;

/// Whether the directories have files of etcd, and don't belong to a member of ringd.
#[must_use]
pub fn holds_etcd(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    let layout = Layout::new(data_dir, wal_dir);
    let has_files = layout.parts().iter().any(|part| foreign::check_directory(&part.path).is_err());
    has_files && !layout.member.join(OWNER_NAME).exists()
}

/// etcd's data directory, whose log was read and checked.
#[derive(Debug)]
pub struct EtcdDir {
    pub identity: Identity,
    /// The commit index is at least that of `applied`, and the term at least that of the last entry.
    pub hard_state: HardState,
    /// The log has all entries after this snapshot.
    pub snapshot: Option<EtcdSnapshot>,
    /// `db`, or the database of a snapshot that hasn't replaced it yet. `None` if the member has none yet.
    pub database: Option<PathBuf>,
    /// The last entry in the database. It doesn't precede the snapshot.
    pub applied: SnapshotMarker,
    pub last_index: RaftIndex,
    /// The size of the log's files that have entries after the snapshot, without unused space.
    pub log_bytes: u64,
    /// The file and the offset of an incomplete write at the end of the log.
    pub torn_end: Option<String>,
    /// Whether another process uses the directory. Only possible after [`Self::inspect`].
    pub is_in_use: bool,
    layout: Layout,
    pub(super) scan: WalScan,
    opened_database: Option<FsFile>,
    locks: Option<Locks>,
}

#[derive(Debug)]
struct Locks {
    log: File,
    database: Option<File>,
}

impl EtcdDir {
    /// Takes etcd's locks, and reads the log.
    pub fn open(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, DirError> {
        let layout = Layout::new(data_dir, wal_dir);
        let newest = newest_file(&layout)?;

        let path = layout.snap.path.join(DATABASE_NAME);
        let database = open_if_present(&path)?;
        database.iter().try_for_each(|file| lock_database(file, &path))?;

        let log = File::options().write(true).open(&newest).map_err(failed("open", &newest))?;
        lock_log(&log, &newest)?;
        // Another process may have released the file because it has begun the next one.
        if newest_file(&layout)? != newest {
            return Err(DirError::InUse { path: newest });
        }

        // After a failed sync, the page cache has records that the disk lacks.
        let _ = fadvise(&log, 0, None, Advice::DontNeed);
        Self::read(layout, Some(Locks { log, database }))
    }

    /// Like [`Self::open`], without locks. If etcd is running, reading may fail at any time.
    pub fn inspect(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, DirError> {
        Self::inspect_layout(Layout::new(data_dir, wal_dir))
    }

    pub(super) fn inspect_layout(layout: Layout) -> Result<Self, DirError> {
        newest_file(&layout)?;
        Self::read(layout, None)
    }

    /// Creates and opens the directory of a member that joins a cluster. Fails if there is a log.
    pub fn create(data_dir: &Path, wal_dir: Option<&Path>, identity: Identity) -> Result<Self, DirError> {
        let layout = Layout::new(data_dir, wal_dir);
        for part in layout.parts() {
            create_subdirectory(&part.path).map_err(failed("create", &part.path))?;
        }

        let wal = &layout.wal.path;
        if !wal_reader::list(wal)?.is_empty() {
            return Err(failed("create a log in", wal)(io::ErrorKind::AlreadyExists.into()));
        }
        temporary::remove_all(wal)?;

        let records = [WalRecord::Metadata(identity), WalRecord::Snapshot(EtcdSnapshot::default())];
        drop(Tail::create(wal, (SegmentSeq::ZERO, RaftIndex::ZERO), 0, &records)?);
        Self::open(data_dir, wal_dir)
    }

    fn read(layout: Layout, locks: Option<Locks>) -> Result<Self, DirError> {
        let (wal, snap) = (&layout.wal.path, &layout.snap.path);
        let invalid = |why: String| DirError::Invalid { path: wal.clone(), why };
        let is_in_use = locks.is_none() && datadir::is_locked(&snap.join(DATABASE_NAME));

        let mut scan = WalScan::read(wal)?;
        let identity = scan.identity.ok_or_else(|| invalid("the log doesn't name its member".to_owned()))?;
        let (snapshot, newest) = choose_snapshot(&mut scan, snap)?;
        let base = snapshot.marker;
        scan.check_after(base.index)?;
        if !scan.has_rising_terms(base) {
            return Err(invalid("an entry has an earlier term than the one before it".to_owned()));
        }

        let last = scan.last().filter(|last| last.index > base.index).unwrap_or(base);
        let mut hard_state = scan.hard_state;
        if hard_state.commit > last.index {
            let commit = hard_state.commit;
            return Err(invalid(format!("entry {commit} is committed, but the log ends with entry {}", last.index)));
        }

        let database = choose_database(snap, newest)?;
        let index = match &database {
            Some(Database { path, applied, .. }) if *applied > last.index && !is_in_use => {
                return Err(DirError::DatabaseAhead { path: path.clone(), applied: *applied, last: last.index });
            }
            // A running etcd has continued while its log was read.
            Some(database) => database.applied.min(last.index),
            None => RaftIndex::ZERO,
        };
        let applied = scan.term_of(index).filter(|_| index > base.index).map(|term| SnapshotMarker { index, term });
        let applied = applied.unwrap_or(base);

        // etcd doesn't sync a new commit index, and a crash may separate entries from the hard state after them.
        hard_state.commit = hard_state.commit.max(applied.index);
        if hard_state.term < last.term {
            (hard_state.term, hard_state.vote) = (last.term, MemberId::default());
        }

        let (end, (database, opened_database)) = (scan.end, database.map(|found| (found.path, found.file)).unzip());
        Ok(Self {
            identity,
            hard_state,
            snapshot: (base.index > RaftIndex::ZERO).then_some(snapshot),
            database,
            applied,
            last_index: last.index,
            log_bytes: scan.bytes_after(base.index),
            torn_end: end.is_torn.then(|| format!("{} at byte {}", scan.files[end.file].path.display(), end.offset)),
            is_in_use,
            layout,
            scan,
            opened_database,
            locks,
        })
    }

    /// The file of [`Self::database`].
    #[must_use]
    pub fn open_database(&self) -> Option<FsFile> {
        self.opened_database.clone()
    }

    /// Reads the entries after `index`, which must not precede the snapshot.
    #[must_use]
    pub fn entries(&self, index: RaftIndex) -> Entries<'_> {
        self.scan.entries(index)
    }

    /// The directories of ringd's log and snapshots from an earlier start, which [`Self::begin_trial`] removes.
    #[must_use]
    pub fn own_directories(&self) -> [Option<PathBuf>; 2] {
        self.layout.own()
    }

    /// Prepares etcd's log for appending, and creates an empty directory for ringd's files in place of that of an earlier start.
    /// The database and the entries can still be read until something is written.
    ///
    /// # Panics
    /// The directory isn't locked, or the trial has already begun.
    pub fn begin_trial(&mut self) -> Result<(DataDir, TrialFiles), DirError> {
        let Locks { log, database } = self.locks.take().expect("the directory was opened, and has no trial");
        let layout = self.layout.clone();
        let snap = &layout.snap.path;
        create_subdirectory(snap).map_err(failed("create", snap))?;
        let own_locks = layout.lock()?;

        layout.remove_own()?;
        [&layout.member, &layout.wal.path, snap].into_iter().try_for_each(|path| temporary::remove_all(path))?;
        // etcd doesn't sync this directory after it has written a snapshot.
        sync_directory(snap)?;

        let tail = Tail::open(log, self.scan.files[self.scan.end.file].clone(), self.scan.end)?;
        let log = WalWriter { tail, identity: self.identity, hard_state: self.hard_state, last_index: self.last_index };

        let (own_wal, own_snap) = (layout.wal.create_own()?, layout.snap.create_own()?);
        let directory = DataDir::open_member(&layout.member, parent(&own_snap).to_owned(), Some(&own_wal))?;
        let files = TrialFiles {
            layout,
            log: Some(log),
            own: [directory.wal().clone(), directory.snap().clone()],
            database_lock: database,
            pending: None,
            snapshot_index: self.snapshot.as_ref().map_or(RaftIndex::ZERO, |snapshot| snapshot.marker.index),
            applied: self.applied.index,
            log_bytes: self.log_bytes,
        };
        Ok((directory.with_locks(own_locks), files))
    }
}

/// The newest file of a log that still belongs to etcd.
fn newest_file(layout: &Layout) -> Result<PathBuf, DirError> {
    if let Some(path) = exchange::find_guard(layout) {
        return Err(DirError::Exchanged { path });
    }

    let path = &layout.wal.path;
    let is_missing = matches!(path.try_exists(), Ok(false));
    let newest = if is_missing { None } else { wal_reader::list(path)?.pop() };
    newest.map(|file| file.path).ok_or_else(|| DirError::NoLog { path: path.clone() })
}

/// The snapshot to start from, whose index is zero if there is none, and the index of the newest one that is committed. They differ
/// if a `.snap` file is missing or damaged, and the log can replace it.
fn choose_snapshot(scan: &mut WalScan, directory: &Path) -> Result<(EtcdSnapshot, RaftIndex), DirError> {
    let mut records = std::mem::take(&mut scan.snapshots);
    records.retain(|(record, _)| record.marker.index <= scan.hard_state.commit);
    records.sort_by_key(|(record, _)| record.marker);
    records.iter().for_each(|(record, ordinal)| scan.drop_replaced(record.marker, *ordinal));
    let Some((newest, _)) = records.last() else { return Ok(Default::default()) };

    let has_newest = scan.term_of(newest.marker.index).is_some();
    for (record, _) in records.iter().rev() {
        let marker = record.marker;
        if marker != newest.marker && (!has_newest || scan.check_after(marker.index).is_err()) {
            break;
        }

        let file = EtcdSnapshot::read(&directory.join(snapshot_name(marker)))?.filter(|file| file.marker == marker);
        if file.is_some() || marker.index == RaftIndex::ZERO {
            return Ok((file.unwrap_or_default(), newest.marker.index));
        }
    }

    // The record is enough for versions of etcd that don't read the v2 store. Those before 3.5 record no members.
    if newest.voters.is_empty() {
        let path = directory.join(snapshot_name(newest.marker));
        return Err(DirError::Invalid { path, why: "this snapshot is missing or damaged".to_owned() });
    }
    Ok((newest.clone(), newest.marker.index))
}

struct Database {
    path: PathBuf,
    file: FsFile,
    applied: RaftIndex,
}

impl Database {
    fn open(path: PathBuf) -> Result<Option<Self>, DirError> {
        let Some(file) = open_if_present(&path)?.map(FsFile::new) else { return Ok(None) };
        // bbolt creates a new database in an empty file.
        if file.len_bytes().map_err(failed("read", &path))? == 0 {
            return Ok(None);
        }

        let read = || Ok(EtcdFile::read_unhashed(file.clone())?.value(bucket::META, name::CONSISTENT_INDEX)?);
        let applied =
            read().map_err(|fault: EtcdFault| DirError::Invalid { path: path.clone(), why: fault.to_string() })?;

        let applied = RaftIndex::new(applied.and_then(|bytes| read_number(&bytes)).unwrap_or(0));
        Ok(Some(Self { path, file, applied }))
    }
}

/// The database that has at least the entries of the newest snapshot.
fn choose_database(directory: &Path, snapshot: RaftIndex) -> Result<Option<Database>, DirError> {
    let current = Database::open(directory.join(DATABASE_NAME))?;
    if current.as_ref().map_or(RaftIndex::ZERO, |database| database.applied) >= snapshot {
        return Ok(current);
    }

    let name = pending_name(snapshot);
    let Some(pending) = Database::open(directory.join(&name))? else {
        let why = format!("it is missing or older than the snapshot of entry {snapshot}, and there is no {name}");
        return Err(DirError::Invalid { path: directory.join(DATABASE_NAME), why });
    };
    Ok(Some(Database { applied: pending.applied.max(snapshot), ..pending }))
}

fn open_if_present(path: &Path) -> Result<Option<File>, DirError> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some).map_err(failed("open", path)),
    }
}
