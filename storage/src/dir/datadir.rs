//! The data directory: its layout, its lock, and read-only access to the directory of another process.
//!
//! - No existing file is changed before the directory is locked. The lock lasts until the [`DataDir`] is dropped.
//! - A separate WAL directory (`--wal-dir`) has a lock of its own, so that two data directories can't share it.
//! - New files and directories are only accessible for their owner. Those that root creates belong to the owner of the data
//!   directory. New directories have durable names before they are used.
//! - If the directory has had a log, only a rejoin gives it a new one, because the disk of the log may not be mounted.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FlockOperation, OFlags, flock};

use super::incomplete;
use super::ownership::{self, Ownership};
use super::private::{FILE_MODE, OTHERS};
use crate::etcd::foreign::{self, COPY_END, DATABASE_NAME, EtcdData};
use crate::ids::{ClusterId, MemberId};
use crate::io::fs::FsMedium;
use crate::io::medium::{Access, Medium as _, StoredFile as _};
use crate::log::format::{Identity, OWNER_NAME};
use crate::log::format::{parse_segment_name, parse_spare_name};
use crate::log::remedy::quoted;
use crate::log::scan::SegmentReader;
use crate::log::walk;

pub const LOCK_NAME: &str = "LOCK";
/// Precedes the process id in the lock file.
pub const LOCK_PREFIX: &str = "pid ";
/// How much of a lock file is read.
const LOCK_FILE_BYTES_MAX: u64 = 64;
/// A reader of the directory locks it for a moment to check whether it is in use, so a node tries several times.
pub(crate) const LOCK_TRIES: u32 = 3;
pub(crate) const LOCK_RETRY: Duration = Duration::from_millis(20);

/// A locked data directory.
#[derive(Debug)]
pub struct DataDir {
    member: FsMedium,
    wal: FsMedium,
    snap: FsMedium,
    locks: Vec<File>,
}

/// The reason why a data directory can't be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("{directory} is in use by another process{}; stop it or choose another directory", holder(.pid))]
    Locked {
        directory: PathBuf,
        /// The process that has locked it, if the lock file has its id.
        pid: Option<u32>,
    },
    #[error(transparent)]
    Etcd(#[from] EtcdData),
    /// The directory had a log, which is missing.
    #[error(
        "there is no log in {wal}, but {data} belongs to {}, which has one. Check that its disk is mounted and that --wal-dir \
         is right. If the log is lost, keep {data}: `ringctl backup --salvage --data-dir {} --backup-dir {}` saves the newest \
         snapshot. Restore that or a backup, unless other members have the data. A new member needs a --data-dir \
         of its own",
        owner_text(.owner), quoted(&.data.display().to_string()), quoted(&format!("{}.saved", .data.display()))
    )]
    LogMissing { wal: PathBuf, data: PathBuf, owner: Identity },
    /// `--wal-dir` is the directory of another member.
    #[error(
        "{wal} holds the log of {}, but {data} belongs to {}: is --wal-dir that of another member?",
        owner_text(.found), owner_text(.owner)
    )]
    OtherLog {
        wal: PathBuf,
        /// The owner of the log.
        found: Identity,
        data: PathBuf,
        /// The owner of the data directory.
        owner: Identity,
    },
    /// Another user owns the directory. This happens with volumes of containers.
    #[error(
        "{directory} belongs to user {owner}, and this process runs as user {user}, who may not write there: change the \
         owner of the directory, or start as user {owner}"
    )]
    Foreign {
        /// The data directory, or its parent if it doesn't exist.
        directory: PathBuf,
        owner: u32,
        /// The user of this process.
        user: u32,
    },
    #[error("cannot {what} {path}: {source}")]
    Io { what: &'static str, path: PathBuf, source: io::Error },
}

const INCOMPLETE: &str = "a restore or a backup into this directory has not finished. If it was interrupted, repeat it: the \
                          same command of ringctl, or the start with --ringd-restore-from. To start without that data, move \
                          the directory away";

const ARCHIVE: &str = "it belongs to an archive. `ringctl backup --data-dir ARCHIVE --backup-dir NEW` creates a data \
                       directory from it";

fn holder(pid: &Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" (pid {pid})"))
}

pub(crate) fn io_error<'a>(what: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> DataDirError + 'a {
    move |source| DataDirError::Io { what, path: path.to_path_buf(), source }
}

fn owner_text(owner: &Identity) -> String {
    format!("member {} of cluster {}", owner.member, owner.cluster)
}

/// Checks whether a node may use these directories, according to their file names and the first bytes of files. Changes
/// nothing.
pub fn examine(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
    let member = data_dir.join("member");
    let wal = wal_dir.map_or_else(|| member.join("wal"), Path::to_path_buf);
    foreign::check_directory(&wal)?;
    foreign::check_directory(&member.join("snap"))?;
    if let Some(path) = incomplete::find(data_dir, &wal) {
        return Err(io_error("use", &path)(io::Error::other(INCOMPLETE)));
    }
    if wal.join(crate::archive::ID_NAME).exists() {
        return Err(io_error("use", &wal)(io::Error::other(ARCHIVE)));
    }

    let owner = std::fs::read_to_string(member.join(OWNER_NAME)).ok().and_then(|text| parse_owner(&text));
    let Some(owner) = owner else { return Ok(()) };
    let names = FsMedium::open(&wal).ok().map(|medium| (walk::names(&medium).unwrap_or_default(), medium));
    let Some((names, medium)) = names.filter(|(names, _)| !names.segments.is_empty() || names.newest.is_some()) else {
        return Err(DataDirError::LogMissing { wal, data: data_dir.to_path_buf(), owner });
    };
    // Damaged headers are ignored here, because recovery reports them.
    let identity_of =
        |name: &String| Some(SegmentReader::open(medium.open(name, Access::Read).ok()?).ok()?.header().identity);
    match names.segments.iter().find_map(identity_of).filter(|found| *found != owner) {
        Some(found) => Err(DataDirError::OtherLog { wal, found, data: data_dir.to_path_buf(), owner }),
        None => Ok(()),
    }
}

/// Returns a warning for each directory that other users can access, in etcd's words.
pub fn warn_of_access<'a>(directories: impl Iterator<Item = &'a Path>) -> impl Iterator<Item = String> {
    directories.filter_map(|directory| {
        let mode = directory.metadata().ok().filter(|found| found.is_dir())?.mode();
        let letter = |(bit, letter): (u32, char)| if mode >> bit & 1 == 1 { letter } else { '-' };
        let letters: String = (0..9).rev().zip("rwxrwxrwx".chars()).map(letter).collect();
        let shown = directory.display().to_string();
        (mode & OTHERS != 0).then(|| {
            format!(
                "check file permission: directory {shown:?} exist, but the permission is \"d{letters}\". The recommended \
                 permission is \"-rwx------\" to prevent possible unprivileged access to the data: chmod 700 {}",
                quoted(&shown)
            )
        })
    })
}

/// The content of the owner file.
pub(crate) fn owner_line(owner: &Identity) -> String {
    format!("cluster {} member {}\n", owner.cluster, owner.member)
}

fn parse_owner(text: &str) -> Option<Identity> {
    let (cluster, member) = text.trim_end().strip_prefix("cluster ")?.split_once(" member ")?;
    let id = |text: &str| u64::from_str_radix(text, 16).ok();
    Some(Identity { cluster: ClusterId::new(id(cluster)?), member: MemberId::new(id(member)?) })
}

impl DataDir {
    /// Locks the directories, and creates them if necessary. If [`examine`] fails, nothing is changed. Waits until the last
    /// owner of the lock has closed its log, and the disk has completed its writes.
    pub fn open(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, DataDirError> {
        examine(data_dir, wal_dir)?;
        Self::open_examined(data_dir, wal_dir)
    }

    /// Like [`Self::open`], for a caller that has accepted the result of [`examine`].
    #[doc(hidden)]
    pub fn open_examined(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, DataDirError> {
        Self::open_member(data_dir, data_dir.join("member"), wal_dir)
    }

    /// Like [`Self::open`], without checks, and with any name for the directory `member`.
    pub(crate) fn open_member(data_dir: &Path, member: PathBuf, wal_dir: Option<&Path>) -> Result<Self, DataDirError> {
        let ownership = Ownership::inside_path(data_dir);
        let locked = create(&member, ownership).and_then(|()| lock(&member));
        let user = rustix::process::geteuid().as_raw();
        let mut locks = vec![locked.map_err(|error| name_owner(error, data_dir, user))?];
        let open = |path: &Path| FsMedium::open(path).map_err(io_error("open", path));
        let member_dir = open(&member)?;

        let wal_path = match wal_dir {
            None => member.join("wal"),
            Some(separate) => separate.to_path_buf(),
        };
        let snap_path = member.join("snap");
        let ownership = Ownership::inside_path(&member);
        create(&wal_path, ownership)?;
        create(&snap_path, ownership)?;
        if wal_dir.is_some() {
            locks.push(lock(&wal_path)?);
        }
        let (wal, snap) = (open(&wal_path)?, open(&snap_path)?);
        let names = wal.list().map_err(io_error("list", &wal_path))?;
        let is_written = |name: &&String| parse_segment_name(name).is_some() || parse_spare_name(name).is_some();
        names.iter().filter(is_written).for_each(|name| wal.wait_for_direct_writes(name));

        if foreign::holds_copy(&snap).unwrap_or(false) {
            snap.remove(DATABASE_NAME).map_err(io_error("remove", &snap_path.join(DATABASE_NAME)))?;
        }
        Ok(Self { member: member_dir, wal, snap, locks })
    }

    /// Also holds the locks of the directories to which the files will move.
    pub(crate) fn with_locks(mut self, locks: Vec<File>) -> Self {
        self.locks.extend(locks);
        self
    }

    /// The directory `member`, whatever its name was when it was opened.
    pub(super) const fn member(&self) -> &FsMedium {
        &self.member
    }

    /// Whether all paths still lead to the open directories. This blocks.
    #[doc(hidden)]
    pub fn is_at_path(&self) -> io::Result<bool> {
        Ok(self.member.is_at_path()? && self.wal.is_at_path()? && self.snap.is_at_path()?)
    }

    /// Marks a directory without data as incomplete until [`Self::note_owner`], before a starting member restores data into it.
    /// This blocks.
    pub fn mark_incomplete(&self) -> Result<(), DataDirError> {
        for directory in [&self.snap, &self.wal] {
            let names = directory.list().map_err(io_error("list", directory.path()))?;
            if names.iter().any(|name| incomplete::is_data(name)) {
                return Ok(());
            }
        }
        self.for_both(incomplete::mark)
    }

    /// Whether a member has called [`Self::mark_incomplete`], but not [`Self::note_owner`].
    #[must_use]
    pub fn is_marked_incomplete(data_dir: &Path) -> bool {
        let member = data_dir.join("member");
        incomplete::is_marked(&member.join("snap")) && !member.join(OWNER_NAME).exists()
    }

    /// Removes what was written after [`Self::mark_incomplete`], unless it was completed. This blocks.
    pub fn discard_incomplete(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
        if !Self::is_marked_incomplete(data_dir) {
            return Ok(());
        }

        let directory = Self::open_member(data_dir, data_dir.join("member"), wal_dir)?;
        // Another process may have completed the directory before it was locked.
        if directory.has_owner() { Ok(()) } else { directory.for_both(incomplete::discard) }
    }

    pub(crate) fn unmark(&self) -> Result<(), DataDirError> {
        self.for_both(incomplete::unmark)
    }

    /// The log comes first, so that an interrupted [`Self::discard_incomplete`] still finds the marker of the snapshots.
    fn for_both(&self, change: fn(&FsMedium) -> io::Result<()>) -> Result<(), DataDirError> {
        [&self.wal, &self.snap].into_iter().try_for_each(|one| change(one).map_err(io_error("write to", one.path())))
    }

    /// Copies etcd's database `file` to the path that it has in etcd's data directories, for scripts and tools that expect it
    /// there. ringd ignores the copy, and removes it when the directory is opened the next time. No copy is made if it would
    /// take more than half of the free space. This blocks.
    pub fn leave_copy(&self, file: &Path) -> Result<(), DataDirError> {
        let path = self.snap.path().join(DATABASE_NAME);
        let copy = || {
            let mut from = File::open(file)?;
            if from.metadata()?.len() > self.snap.free_bytes()? / 2 {
                return Ok(());
            }
            let mut to = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(&path)?;
            ownership::give(&to, Ownership::inside_path(self.snap.path()));
            io::copy(&mut from, &mut to)?;
            to.write_all(COPY_END)?;
            to.sync_all()
        };
        copy().map_err(io_error("write", &path))
    }

    /// Whether the directory has had a log.
    pub fn has_owner(&self) -> bool {
        self.member.list().is_ok_and(|names| names.iter().any(|name| name == OWNER_NAME))
    }

    /// The member whose log the directory has had.
    #[doc(hidden)]
    pub fn owner(&self) -> Option<Identity> {
        parse_owner(&self.member.read_text(OWNER_NAME).ok()?)
    }

    /// Records the owner of the log, so that a missing log is noticed. The directory is then complete. This blocks.
    pub fn note_owner(&self, owner: &Identity) -> Result<(), DataDirError> {
        self.write_owner(owner)?;
        self.unmark()
    }

    pub(crate) fn write_owner(&self, owner: &Identity) -> Result<(), DataDirError> {
        let line = owner_line(owner);
        if self.member.read_text(OWNER_NAME).is_ok_and(|noted| noted == line) {
            return Ok(());
        }

        let write = || {
            let file = match self.member.create(OWNER_NAME) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    self.member.open_flags(OWNER_NAME, OFlags::WRONLY | OFlags::TRUNC)
                }
                created => created,
            }?;
            file.write_at(line.as_bytes(), 0)?;
            file.sync_data()?;
            self.member.sync_dir()
        };
        write().map_err(io_error("write", &self.member.path().join(OWNER_NAME)))
    }

    pub fn wal(&self) -> &FsMedium {
        &self.wal
    }

    pub fn snap(&self) -> &FsMedium {
        &self.snap
    }
}

/// Replaces an error by [`DataDirError::Foreign`] if it is caused by the owner of the directory or of its parent.
pub(crate) fn name_owner(error: DataDirError, data_dir: &Path, user: u32) -> DataDirError {
    let Ok(full) = std::path::absolute(data_dir) else { return error };
    let found = if full.exists() { Some(full.as_path()) } else { full.parent() };
    // The advice to change the owner would be harmful for the root directory.
    let found = found.filter(|directory| directory.parent().is_some());
    match (&error, found.map(|directory| (directory, directory.metadata().map(|found| found.uid())))) {
        (DataDirError::Io { source, .. }, Some((directory, Ok(owner))))
            if source.kind() == io::ErrorKind::PermissionDenied && owner != user =>
        {
            DataDirError::Foreign { directory: directory.to_path_buf(), owner, user }
        }
        _ => error,
    }
}

/// Creates a directory and its parents, and makes their names durable.
pub(crate) fn create(path: &Path, ownership: Option<Ownership>) -> Result<(), DataDirError> {
    ownership::create_directory(path, ownership).map_err(io_error("create", path))
}

/// Opens a file for reading and writing. Only a new file gets the owner of its directory, because an existing name may be a link
/// to any file.
fn open_or_create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(FILE_MODE);
    match options.clone().create_new(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => options.open(path),
        created => created.inspect(|file| ownership::give(file, Ownership::inside_path(ownership::parent(path)))),
    }
}

pub(crate) fn lock(directory: &Path) -> Result<File, DataDirError> {
    let path = directory.join(LOCK_NAME);
    let mut file = open_or_create(&path).map_err(io_error("open", &path))?;
    let mut tries = 1;
    while let Err(error) = flock(&file, FlockOperation::NonBlockingLockExclusive) {
        if error != rustix::io::Errno::WOULDBLOCK {
            return Err(io_error("lock", &path)(error.into()));
        }
        if tries == LOCK_TRIES {
            return Err(DataDirError::Locked { directory: directory.to_path_buf(), pid: read_pid(&file) });
        }
        tries += 1;
        std::thread::sleep(LOCK_RETRY);
    }
    // The process id is only for messages. An error, such as a full disk, doesn't matter.
    let _ = file.set_len(0).and_then(|()| writeln!(file, "{LOCK_PREFIX}{}", std::process::id()));
    Ok(file)
}

fn read_pid(file: &File) -> Option<u32> {
    let mut text = String::new();
    file.take(LOCK_FILE_BYTES_MAX).read_to_string(&mut text).ok()?;
    text.strip_prefix(LOCK_PREFIX)?.trim_end().parse().ok()
}

/// The directories of a member that may be running. They are neither locked nor changed.
#[derive(Clone, Debug)]
pub struct ReadOnlyDirs {
    pub wal: FsMedium,
    /// `None` if no snapshot directory was found.
    pub snap: Option<FsMedium>,
    /// A process uses the directory, so an incomplete frame at the end of the log may be a write in progress.
    pub live: bool,
}

impl ReadOnlyDirs {
    /// Finds the directories if `path` is a data directory, its `member` directory, or a WAL directory.
    pub fn find(path: &Path) -> io::Result<Self> {
        let (member, wal) = [path.join("member"), path.to_path_buf()]
            .into_iter()
            .map(|member| (member.join("wal"), member))
            .find(|(wal, _)| wal.is_dir())
            .map_or_else(|| (path.join(".."), path.to_path_buf()), |(wal, member)| (member, wal));
        Self::open(&member, &wal)
    }

    /// Like [`Self::find`], for a member whose log is in a separate directory.
    pub fn with_separate_wal(data: &Path, wal: &Path) -> io::Result<Self> {
        let member = data.join("member");
        Self::open(if member.is_dir() { &member } else { data }, wal)
    }

    fn open(member: &Path, wal: &Path) -> io::Result<Self> {
        let snap = member.join("snap");
        let ours = foreign::check_directory(wal).and_then(|()| foreign::check_directory(&snap));
        ours.map_err(|etcd| io::Error::new(io::ErrorKind::InvalidData, etcd))?;
        let snap = if snap.is_dir() { Some(FsMedium::open(&snap)?) } else { None };
        let live = is_locked(&wal.join(LOCK_NAME)) || is_locked(&member.join(LOCK_NAME));
        Ok(Self { wal: FsMedium::open_live(wal, live)?, snap, live })
    }

    /// Adds the [history files](crate::dir::history_files).
    #[must_use]
    pub fn with_history(self) -> Self {
        Self { wal: self.wal.with_history(), snap: self.snap.map(|snap| snap.with_history()), live: self.live }
    }

    /// Adds the older files in an archive of the same member.
    pub fn with(self, archive: Self) -> io::Result<Self> {
        let snap = match (self.snap, archive.snap) {
            (Some(own), Some(older)) => Some(own.with(older)?),
            (own, older) => own.or(older),
        };
        Ok(Self { wal: self.wal.with(archive.wal)?, snap, live: self.live })
    }
}

/// Whether another process holds the lock. To find out, a shared lock is requested, and released at once.
#[must_use]
pub fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| {
        matches!(flock(&file, FlockOperation::NonBlockingLockShared), Err(rustix::io::Errno::WOULDBLOCK))
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_directory_can_be_opened_by_one_process_at_a_time() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("a/b.etcd");
        let first = DataDir::open(&data, None).unwrap();
        assert_eq!(std::fs::metadata(&data).unwrap().permissions().mode() & 0o777, 0o700);
        let error = DataDir::open(&data, None).unwrap_err();
        let text = error.to_string();
        assert!(text.contains("b.etcd/member") && text.contains(&format!("pid {}", std::process::id())), "{text}");
        assert!(ReadOnlyDirs::find(&data).unwrap().live);
        drop(first);
        assert!(!ReadOnlyDirs::find(&data).unwrap().live);
        DataDir::open(&data, None).unwrap();
    }

    #[test]
    fn directories_that_other_users_can_access_cause_a_warning() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("my data");
        let warnings = || warn_of_access([data.as_path()].into_iter()).collect::<Vec<_>>();
        assert!(warnings().is_empty(), "the directory doesn't exist");
        drop(DataDir::open(&data, None).unwrap());
        assert!(warnings().is_empty(), "only its owner has access");
        for (mode, letters) in [(0o755, "drwxr-xr-x"), (0o2770, "drwxrwx---"), (0o701, "drwx-----x")] {
            std::fs::set_permissions(&data, std::fs::Permissions::from_mode(mode)).unwrap();
            let [line] = &warnings()[..] else { panic!("{:?}", warnings()) };
            assert!(line.starts_with("check file permission: directory \"") && line.contains(letters), "{line}");
            assert!(line.ends_with(&format!("chmod 700 '{}'", data.display())), "{line}");
        }
    }

    #[test]
    fn a_separate_wal_directory_cannot_be_shared() {
        let root = tempfile::tempdir().unwrap();
        let wal = root.path().join("wal");
        let _first = DataDir::open(&root.path().join("one"), Some(&wal)).unwrap();
        let error = DataDir::open(&root.path().join("two"), Some(&wal)).unwrap_err();
        assert!(matches!(error, DataDirError::Locked { directory, .. } if directory == wal));
    }

    #[test]
    fn an_error_names_a_file_that_is_no_directory() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("file");
        std::fs::write(&data, "x").unwrap();
        let text = DataDir::open(&data, None).unwrap_err().to_string();
        assert!(text.contains("file"), "{text}");
    }

    #[test]
    fn a_directory_whose_log_is_missing_gets_no_new_one() {
        let root = tempfile::tempdir().unwrap();
        let (one, two, wal) = (root.path().join("one"), root.path().join("two"), root.path().join("wal"));
        let owner = |member| Identity { cluster: ClusterId::new(0xc), member: MemberId::new(member) };
        let options = crate::log::wal::WalOptions { segment_bytes: 16 << 10, spares: 0, epoch_seed: 1 };
        for (data, member) in [(&one, 1), (&two, 2)] {
            let separate = (member == 1).then_some(wal.as_path());
            let data = DataDir::open(data, separate).unwrap();
            drop(crate::log::wal::Wal::create(data.wal().clone(), owner(member), options).unwrap());
            data.note_owner(&owner(member)).unwrap();
        }
        drop(DataDir::open(&one, Some(&wal)).unwrap());
        let swapped = DataDir::open(&one, Some(&two.join("member/wal"))).unwrap_err();
        assert!(swapped.to_string().contains("holds the log of member 2 of cluster c"), "{swapped}");
        // The disk of the log isn't mounted: its directory is missing or empty.
        std::fs::rename(&wal, root.path().join("elsewhere")).unwrap();
        for make in [false, true] {
            if make {
                std::fs::create_dir(&wal).unwrap();
            }
            let missing = DataDir::open(&one, Some(&wal)).unwrap_err();
            assert!(matches!(missing, DataDirError::LogMissing { .. }), "{missing}");
            assert!(!wal.join(LOCK_NAME).exists(), "nothing was changed");
        }
        assert!(DataDir::open(&one, None).is_err(), "the log is in another directory");
        assert!(!one.join("member/wal").exists());
        drop(DataDir::open(&one, Some(&root.path().join("elsewhere"))).unwrap());
    }

    #[test]
    fn an_interrupted_restore_of_a_member_is_rejected_until_it_is_discarded() {
        let owner = Identity { cluster: ClusterId::new(1), member: MemberId::new(2) };
        let options = crate::log::wal::WalOptions { segment_bytes: 16 << 10, spares: 0, epoch_seed: 1 };
        for wal in [None, Some("wal")] {
            let root = tempfile::tempdir().unwrap();
            let (data, wal) = (root.path().join("data"), wal.map(|name| root.path().join(name)));
            let open = || DataDir::open(&data, wal.as_deref());
            let restore = || {
                let directory = open().unwrap();
                directory.mark_incomplete().unwrap();
                drop(crate::log::wal::Wal::create(directory.wal().clone(), owner, options).unwrap());
                directory
            };
            let discard_and_open = || DataDir::discard_incomplete(&data, wal.as_deref()).and_then(|()| open());
            let has_log = |directory: DataDir| crate::log::recover::holds_wal(directory.wal()).unwrap();

            let running = restore();
            assert!(matches!(discard_and_open(), Err(DataDirError::Locked { .. })));
            drop(running);
            assert!(open().unwrap_err().to_string().contains(INCOMPLETE));
            assert!(!has_log(discard_and_open().unwrap()));

            restore().note_owner(&owner).unwrap();
            // Backups of earlier versions have no owner file.
            std::fs::remove_file(data.join("member").join(OWNER_NAME)).unwrap();
            open().unwrap().mark_incomplete().unwrap();
            assert!(has_log(discard_and_open().unwrap()));
        }
    }

    #[test]
    fn an_error_names_the_owner_of_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let own = root.path().metadata().unwrap().uid();
        let message = |data_dir: &Path, user| {
            let rejected = io_error("create", data_dir)(io::ErrorKind::PermissionDenied.into());
            name_owner(rejected, data_dir, user).to_string()
        };
        let text = message(&root.path().join("a.etcd"), own + 1);
        let expected =
            format!("{} belongs to user {own}, and this process runs as user {}", root.path().display(), own + 1);
        assert!(text.starts_with(&expected), "{text}");
        assert!(message(root.path(), own).starts_with("cannot create"), "the user owns it");
        assert!(
            message(Path::new("/a.etcd"), own + 1).starts_with("cannot create"),
            "the root directory must keep its owner"
        );
    }

    #[test]
    fn the_directories_are_found_from_every_level() {
        let root = tempfile::tempdir().unwrap();
        let _data = DataDir::open(root.path(), None).unwrap();
        for level in ["", "member", "member/wal"] {
            let found = ReadOnlyDirs::find(&root.path().join(level)).unwrap();
            assert!(found.wal.path().canonicalize().unwrap().ends_with("member/wal"), "{level}");
            assert!(found.snap.is_some() && found.live, "{level}");
        }
    }

    #[test]
    fn an_archive_adds_files_that_the_member_has_removed() {
        let root = tempfile::tempdir().unwrap();
        let [own, archive] = ["own", "archive"].map(|name| root.path().join(name));
        for (dir, files) in [(&own, ["b", "c"]), (&archive, ["a", "b"])] {
            std::fs::create_dir_all(dir.join("member/wal")).unwrap();
            files.iter().for_each(|name| std::fs::write(dir.join("member/wal").join(name), name).unwrap());
        }
        let find = |path: &Path| ReadOnlyDirs::find(path).unwrap();
        let both = find(&own).with(find(&archive)).unwrap().wal;
        assert_eq!(both.list().unwrap(), ["a", "b", "c"]);
        assert!(both.open("a", Access::Read).is_ok() && both.open("d", Access::Read).is_err());
        assert!(both.path_of("a").contains("/archive/") && both.path_of("b").contains("/own/"));
    }
}
