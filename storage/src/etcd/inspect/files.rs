//! Finds etcd's files at a path from a command line.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use super::{Database, Found, ReadError, Records};
use crate::dir::datadir::is_locked;
use crate::etcd::bolt_reader::BoltReader;
use crate::etcd::error::failed;
use crate::etcd::foreign::{DATABASE_NAME, START_BYTES, begins_database, begins_log, begins_snapshot, check_directory};
use crate::etcd::layout::names;
use crate::etcd::snap::{EtcdSnapshot, parse_pending_name};
use crate::etcd::wal_reader::{self, WalFile};
use crate::ids::{RaftIndex, SegmentSeq};
use crate::io::damage::DamageList;
use crate::io::fs::FsFile;
use crate::io::medium::read_vec;
use crate::log::format::{OWNER_NAME, SEGMENT_MAGIC};
use crate::payload::detached::ValueLocation;
use crate::snapshot::parse_snapshot_name;

/// Any part can be missing. All lists begin with the oldest file.
#[derive(Clone, Debug, Default)]
pub struct EtcdFiles {
    pub log: Vec<WalFile>,
    /// `None` for a single file.
    pub log_directory: Option<PathBuf>,
    /// The directory that has `wal` and `snap`.
    pub member: Option<PathBuf>,
    /// `db`, or a file of `etcdctl snapshot save`.
    pub database: Option<PathBuf>,
    /// The newest database from the leader, which may not have replaced `db` yet, and its last entry.
    pending: Option<(RaftIndex, PathBuf)>,
    /// The `.snap` files, which have the keys of the v2 API, and their last entries.
    pub snapshots: Vec<(RaftIndex, PathBuf)>,
}

impl EtcdFiles {
    /// `path` is a data directory, one of its directories, or a file. `None` if it isn't etcd's.
    pub fn find(path: &Path, wal_dir: Option<&Path>) -> Result<Option<Self>, ReadError> {
        let found = if path.is_dir() { Self::of_directory(path, wal_dir)? } else { Self::of_file(path) };
        let Some(mut files) = found else { return Ok(None) };

        files.log_directory = wal_dir.map(Path::to_owned).or(files.log_directory);
        if let Some(directory) = &files.log_directory {
            files.log = wal_reader::list(directory).map_err(ReadError::File)?;
            // Opening a pipe would block.
            files.log.retain(|file| file.path.is_file());
        }
        Ok(Some(files))
    }

    fn of_directory(path: &Path, wal_dir: Option<&Path>) -> Result<Option<Self>, ReadError> {
        let parent = path.canonicalize().ok().filter(|path| path.ends_with("wal") || path.ends_with("snap"));
        let parent = parent.and_then(|path| Some(path.parent()?.to_owned()));
        let mut members = [path.join("member"), path.to_owned()].into_iter().chain(parent);
        let member = members.find(|member| member.join("wal").is_dir() || member.join("snap").is_dir());
        let (wal, snap) = match &member {
            Some(member) if member.join(OWNER_NAME).exists() => return Ok(None),
            Some(member) => (member.join("wal"), member.join("snap")),
            None => (path.to_owned(), path.to_owned()),
        };
        if check_directory(wal_dir.unwrap_or(&wal)).and(check_directory(&snap)).is_ok() {
            return Ok(None);
        }

        let mut files = Self { log_directory: wal.is_dir().then_some(wal), member, ..Self::default() };
        let names = if snap.is_dir() { names(&snap).map_err(ReadError::File)? } else { Vec::new() };
        for (path, name) in names.iter().map(|name| (snap.join(name), name)).filter(|(path, _)| path.is_file()) {
            if name == DATABASE_NAME {
                files.database = Some(path);
            } else if let Some(index) = parse_pending_name(name) {
                files.pending = Some((index, path));
            } else if let Some(marker) = parse_snapshot_name(name) {
                files.snapshots.push((marker.index, path));
            }
        }
        Ok(Some(files))
    }

    /// The first bytes may be damaged, so the second meta page, the name and later records count, too.
    fn of_file(path: &Path) -> Option<Self> {
        let file = FsFile::new(path.is_file().then(|| File::open(path))?.ok()?);
        let start = read_vec(&file, 0, START_BYTES).ok().filter(|start| !start.starts_with(&SEGMENT_MAGIC))?;
        let is_named = |suffix: &str| path.extension().or(path.file_name()).is_some_and(|name| name == suffix);

        let log = vec![WalFile { seq: SegmentSeq::ZERO, first: RaftIndex::ZERO, path: path.to_owned() }];
        if begins_log(&start) || is_named("wal") && has_record(&log) {
            Some(Self { log, ..Self::default() })
        } else if begins_snapshot(&start) {
            Some(Self { snapshots: vec![(RaftIndex::ZERO, path.to_owned())], ..Self::default() })
        } else {
            (begins_database(&start) || BoltReader::open_rest(file, 0).is_ok() || path.ends_with(DATABASE_NAME))
                .then(|| Self { database: Some(path.to_owned()), ..Self::default() })
        }
    }

    /// `db`, and the database that may have to replace it.
    pub fn databases(&self) -> impl Iterator<Item = &PathBuf> {
        self.database.iter().chain(self.pending.iter().map(|(_, path)| path))
    }

    /// Whether etcd, or ringd in a trial, is running on these files.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        self.database.as_deref().is_some_and(is_locked)
    }

    /// Opens the newest database. `None` if there is none, or if nothing of it can be read.
    pub fn open_database(&self, damage: &DamageList) -> Result<Option<Database>, ReadError> {
        let current = self.database.as_ref().map(|path| Database::open(path, damage)).transpose()?.flatten();
        match &self.pending {
            Some((index, path)) if current.as_ref().is_none_or(|current| current.head.applied < *index) => {
                Ok(Database::open(path, damage)?.or(current))
            }
            _ => Ok(current),
        }
    }

    /// Reads a `.snap` file. `None` if it is damaged, or if etcd has removed it.
    pub fn read_snapshot(path: &Path, damage: &DamageList) -> Result<Option<EtcdSnapshot>, ReadError> {
        let snapshot = EtcdSnapshot::read(path)?;
        if snapshot.is_none() && path.exists() {
            damage.add(path.display(), 0, "the checksum of the whole file is wrong");
        }
        Ok(snapshot)
    }

    /// Reads a value from the log. Its `file` is the number of earlier files.
    pub fn read_value(&self, location: ValueLocation) -> Result<Vec<u8>, ReadError> {
        let path = &self.log.get(location.file as usize).ok_or(ReadError::Outdated)?.path;
        let value: io::Result<_> = File::open(path).and_then(|file| location.read(&FsFile::new(file)));
        Ok(value.map_err(failed("read", path))?)
    }
}

fn has_record(log: &[WalFile]) -> bool {
    let mut records = Records::new(log, &DamageList::default());
    loop {
        match records.read() {
            Ok(Found::Damage) => {}
            found => return matches!(found, Ok(Found::Record(..))),
        }
    }
}
