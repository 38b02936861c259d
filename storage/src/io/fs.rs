//! A [`Medium`] on a directory of a file system. Files are opened relative to the directory's descriptor, so that renaming or
//! replacing a parent directory can't redirect a write.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard, Weak};

use rustix::fs::{
    Advice, AtFlags, CWD, FallocateFlags, FileType, FlockOperation, IFlags, Mode, OFlags, fcntl_getfl, fcntl_setfl,
    flock,
};
use rustix::io::{Errno, ReadWriteFlags};

use super::medium::{Access, DirEntry, DiskSize, Medium, StoredFile, UNCACHED_ALIGNMENT};
use super::pages::PageBuffer;
pub use super::region::FsRegion;
use super::region::MappedRegion;
use super::{fallback, sys};
use crate::archive::pieces;
use crate::dir::history_files::{former_name, history_name};
use crate::dir::ownership::{self, Ownership};
use crate::dir::removed::RemovedFiles;

/// How much of a removed file is freed at a time. Larger parts would delay other writers for longer.
const RELEASE_BYTES: u64 = 4 << 20;

/// `f_type` of ext2, ext3 and ext4.
const EXT4: i64 = 0xef53;
/// `f_type` of tmpfs.
const TMPFS: i64 = 0x0102_1994;
/// `f_type` of btrfs.
const BTRFS: i64 = 0x9123_683e;

/// A directory of the file system.
#[derive(Clone, Debug)]
pub struct FsMedium {
    inner: Arc<OpenDir>,
    /// See [`FsMedium::keeping_removed`].
    removed: Option<RemovedFiles>,
    /// See [`FsMedium::with_history`].
    shows_history: bool,
}

#[derive(Debug)]
struct OpenDir {
    location: Arc<Location>,
    /// A directory with additional files: see [`FsMedium::with`].
    other: Option<FsMedium>,
    /// Called before each read of a file: see [`FsMedium::resting`].
    rest: Option<fn()>,
    /// The files that were opened for reading, or are freed in steps: see [`Medium::removed_bytes`].
    readers: Arc<Readers>,
    /// See [`FsMedium::limit_space`].
    space_limit: OnceLock<Arc<SpaceLimit>>,
}

/// The path and the descriptor of the directory that has the files: see [`FsMedium::move_to`].
#[derive(Debug)]
struct Location {
    first: (PathBuf, OwnedFd),
    moved: OnceLock<(PathBuf, OwnedFd)>,
    /// Locked for reading while a name is used, and for writing while the files move.
    names: RwLock<()>,
    /// See [`FsMedium::open_live`].
    is_live: bool,
}

impl Location {
    fn current(&self) -> &(PathBuf, OwnedFd) {
        self.moved.get().unwrap_or(&self.first)
    }
}

fn open_directory(path: &Path) -> io::Result<(PathBuf, OwnedFd)> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok((path.to_path_buf(), rustix::fs::openat(CWD, path, flags, Mode::empty())?))
}

fn names_in(directory: BorrowedFd<'_>) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in rustix::fs::Dir::read_from(directory)? {
        let entry = entry?;
        if let Ok(name) = entry.file_name().to_str()
            && name != "."
            && name != ".."
        {
            names.push(name.to_owned());
        }
    }
    Ok(names)
}

type Readers = Mutex<Vec<Weak<File>>>;

/// A limit for the files of several directories together.
#[derive(Debug)]
struct SpaceLimit {
    bytes_max: AtomicU64,
    directories: Vec<(Arc<Location>, Arc<Readers>)>,
}

impl SpaceLimit {
    fn used_bytes(&self) -> u64 {
        let of_directory = |(location, readers): &(Arc<Location>, Arc<Readers>)| {
            let (path, _) = location.current();
            // Files may be renamed or removed in the meantime.
            let files = std::fs::read_dir(path).into_iter().flatten().filter_map(|entry| entry.ok()?.metadata().ok());
            files.map(|file| file.len()).sum::<u64>() + removed_bytes(readers)
        };
        self.directories.iter().map(of_directory).sum()
    }
}

/// The size of the files that are open, but have no name any more.
fn removed_bytes(readers: &Readers) -> u64 {
    let readers = readers.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let files = readers.iter().filter_map(|file| file.upgrade()?.metadata().ok());
    // A file may be open several times.
    let removed: BTreeMap<_, _> = files.filter(|file| file.nlink() == 0).map(|file| (file.ino(), file.len())).collect();
    removed.values().sum()
}

impl FsMedium {
    /// The size of the file system, if its files are in memory (tmpfs).
    #[must_use]
    pub fn tmpfs_bytes(&self) -> Option<u64> {
        const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
        rustix::fs::fstatfs(self.dir()).ok().filter(|found| found.f_type == TMPFS_MAGIC)?;
        let found = rustix::fs::fstatvfs(self.dir()).ok()?;
        // A tmpfs without a limit reports no blocks.
        Some(if found.f_blocks == 0 { u64::MAX } else { found.f_blocks.saturating_mul(found.f_frsize) })
    }

    /// Makes [`Medium::free_bytes`] report at most what the files in these directories leave of `bytes_max`. A later call with
    /// the same directories changes the limit. Returns the size of the files.
    pub fn limit_space(directories: &[&Self], bytes_max: u64) -> u64 {
        let Some(first) = directories.first() else { return 0 };
        let limit = first.inner.space_limit.get_or_init(|| {
            let all = directories
                .iter()
                .map(|medium| (Arc::clone(&medium.inner.location), Arc::clone(&medium.inner.readers)));
            Arc::new(SpaceLimit { bytes_max: AtomicU64::new(bytes_max), directories: all.collect() })
        });
        for medium in directories {
            medium.inner.space_limit.get_or_init(|| Arc::clone(limit));
        }

        limit.bytes_max.store(bytes_max, Ordering::Relaxed);
        limit.used_bytes()
    }
}

impl FsMedium {
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::open_live(path, false)
    }

    /// Like [`Self::open`]. `is_live` becomes [`StoredFile::is_live`] of all files.
    #[doc(hidden)]
    pub fn open_live(path: &Path, is_live: bool) -> io::Result<Self> {
        Ok(Self::of_directory(open_directory(path)?, is_live))
    }

    fn of_directory(first: (PathBuf, OwnedFd), is_live: bool) -> Self {
        let location = Location { first, moved: OnceLock::new(), names: RwLock::default(), is_live };
        Self {
            inner: Arc::new(OpenDir {
                space_limit: OnceLock::new(),
                location: Arc::new(location),
                other: None,
                rest: None,
                readers: Arc::default(),
            }),
            removed: None,
            shows_history: false,
        }
    }

    /// See [`Self::open_live`].
    #[doc(hidden)]
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.inner.location.is_live
    }

    /// The same directory for background work: `rest` is called before each read of a file, and may sleep.
    pub fn resting(&self, rest: fn()) -> io::Result<Self> {
        let (location, other) = (Arc::clone(&self.inner.location), self.inner.other.clone());
        Ok(Self {
            inner: Arc::new(OpenDir {
                space_limit: OnceLock::new(),
                location,
                other,
                rest: Some(rest),
                readers: Arc::clone(&self.inner.readers),
            }),
            removed: None,
            shows_history: self.shows_history,
        })
    }

    /// The same directory with the files of another one, except for those with equal names. Creating, renaming and removing
    /// files only affects this directory.
    pub fn with(&self, other: Self) -> io::Result<Self> {
        let (location, rest) = (Arc::clone(&self.inner.location), self.inner.rest);
        Ok(Self {
            inner: Arc::new(OpenDir {
                space_limit: OnceLock::new(),
                location,
                other: Some(other),
                rest,
                readers: Arc::clone(&self.inner.readers),
            }),
            removed: None,
            shows_history: self.shows_history,
        })
    }

    /// The same directory, but large files that are removed stay open in `removed`, so that the caller can free their space in steps.
    /// `removed` must not be used for another directory.
    #[must_use]
    pub fn keeping_removed(&self, removed: &RemovedFiles) -> Self {
        Self { removed: Some(removed.clone()), ..self.clone() }
    }

    /// The same directory for readers of the key history: [history files](crate::dir::history_files) have their former names.
    #[must_use]
    pub fn with_history(&self) -> Self {
        Self { shows_history: true, ..self.clone() }
    }

    pub fn path(&self) -> &Path {
        &self.inner.location.current().0
    }

    fn dir(&self) -> BorrowedFd<'_> {
        self.inner.location.current().1.as_fd()
    }

    /// Whether [`Self::path`] still leads to the open directory. A mount or a rename may have changed that. This blocks.
    #[doc(hidden)]
    pub fn is_at_path(&self) -> io::Result<bool> {
        let _names = self.hold_names();
        self.compare_with_path()
    }

    /// Whether the open directory was removed. This blocks.
    #[doc(hidden)]
    pub fn is_removed(&self) -> io::Result<bool> {
        Ok(rustix::fs::fstat(self.dir())?.st_nlink == 0)
    }

    fn compare_with_path(&self) -> io::Result<bool> {
        let (open, found) = (rustix::fs::fstat(self.dir())?, rustix::fs::stat(self.path()));
        match found {
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(false),
            found => Ok(found.map(|found| (found.st_dev, found.st_ino))? == (open.st_dev, open.st_ino)),
        }
    }

    /// Opens a directory inside this one, and creates it durably if necessary.
    pub(crate) fn subdirectory(&self, name: &str) -> io::Result<Self> {
        let created = match rustix::fs::mkdirat(self.dir(), name, Mode::from(ownership::DIRECTORY_MODE)) {
            Err(Errno::EXIST) => false,
            created => created.map(|()| true)?,
        };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let directory = File::from(rustix::fs::openat(self.dir(), name, flags, Mode::empty())?);
        if created {
            ownership::give(&directory, Ownership::inside(self.dir()));
        }

        self.sync_dir()?;
        Ok(Self::of_directory((self.path().join(name), directory.into()), false))
    }

    /// Opens a directory that exists inside this one. The result shares nothing with `self`.
    pub(crate) fn open_inside(&self, name: &str) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = rustix::fs::openat(self.dir(), name, flags, Mode::empty())?;
        Ok(Self::of_directory((self.path().join(name), directory), false))
    }

    /// The size of a file of this directory, unless the file has another name.
    pub(crate) fn unshared_bytes(&self, name: &str) -> u64 {
        let found = rustix::fs::statat(self.dir(), name, AtFlags::empty()).ok();
        found.filter(|found| found.st_nlink == 1).map_or(0, |found| found.st_size.cast_unsigned())
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        rustix::fs::statat(self.dir(), name, AtFlags::empty()).is_ok()
    }

    /// Gives a file a second name in another directory.
    pub(crate) fn link_into(&self, name: &str, target: &Self, new_name: &str) -> io::Result<()> {
        Ok(rustix::fs::linkat(self.dir(), name, target.dir(), new_name, AtFlags::empty())?)
    }

    /// Moves a file or a directory into another directory.
    pub(crate) fn move_into(&self, name: &str, target: &Self) -> io::Result<()> {
        Ok(rustix::fs::renameat(self.dir(), name, target.dir(), name)?)
    }

    /// Reads a small file. This blocks.
    #[doc(hidden)]
    pub fn read_text(&self, name: &str) -> io::Result<String> {
        io::read_to_string(&*self.open_flags(name, OFlags::RDONLY)?.file)
    }

    /// Calls `move_files`, which moves all files to the directory `path`. If it succeeds, this value and all that were made from it
    /// refer to that directory. Other threads wait in the meantime if they use a name.
    pub(crate) fn move_to<E>(
        &self,
        path: &Path,
        move_files: impl FnOnce() -> Result<(), E>,
    ) -> io::Result<Result<(), E>> {
        let (location, target) = (&self.inner.location, open_directory(path)?);
        let _moving = location.names.write().unwrap_or_else(PoisonError::into_inner);
        Ok(move_files().map(|()| location.moved.set(target).expect("the files move only once")))
    }

    /// Waits until the descriptions from [`Medium::open_direct`] are closed for a file.
    ///
    /// A write through io_uring can outlive a process that is killed, and would then overwrite what the next process has
    /// written. The kernel keeps the description, and thereby its lock, until that write has ended.
    pub(crate) fn wait_for_direct_writes(&self, name: &str) {
        // A file that can't be locked has no direct writes, and its readers report other errors.
        let _ =
            self.open_flags(name, OFlags::RDONLY | OFlags::NONBLOCK).and_then(|open| sys::wait_for_unlock(&open.file));
    }

    /// Keeps the files from moving.
    fn hold_names(&self) -> RwLockReadGuard<'_, ()> {
        self.inner.location.names.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The files that were opened for reading and are still open.
    fn readers(&self) -> MutexGuard<'_, Vec<Weak<File>>> {
        let mut readers = self.inner.readers.lock().expect("no holder of this lock panics");
        readers.retain(|file| file.strong_count() > 0);
        readers
    }

    pub(crate) fn stored_names(&self) -> io::Result<Vec<String>> {
        names_in(self.dir())
    }

    /// The full form of a path for [`Medium::entries`].
    fn resolve(&self, path: &str) -> PathBuf {
        let mut full = self.path().to_owned();
        for part in Path::new(path).components() {
            match (part, full.file_name()) {
                (Component::ParentDir, Some(_)) => _ = full.pop(),
                _ => full.push(part),
            }
        }
        Path::new(".").join(full)
    }

    /// Opens a file of this directory, which may have become a history file.
    fn open_own(&self, name: &str, flags: OFlags) -> io::Result<FsFile> {
        match self.open_flags(name, flags) {
            Err(error) if self.shows_history && error.kind() == io::ErrorKind::NotFound => {
                self.open_flags(&history_name(name), flags)
            }
            opened => opened,
        }
    }

    pub(crate) fn open_flags(&self, name: &str, flags: OFlags) -> io::Result<FsFile> {
        let _names = self.hold_names();
        let fd = rustix::fs::openat(self.dir(), name, flags | OFlags::CLOEXEC | OFlags::NOFOLLOW, Mode::from(0o600))?;
        let file = Arc::new(File::from(fd));
        if flags == OFlags::RDONLY {
            self.readers().push(Arc::downgrade(&file));
        }
        Ok(FsFile { file, rest: self.inner.rest, is_live: self.is_live() })
    }
}

impl Medium for FsMedium {
    type File = FsFile;
    type Region = FsRegion;

    fn path_of(&self, name: &str) -> String {
        let own = self.path().join(name);
        if self.shows_history && !own.exists() {
            let renamed = self.path().join(history_name(name));
            if renamed.exists() {
                return renamed.display().to_string();
            }
        }

        match &self.inner.other {
            Some(other) if !own.exists() => other.path_of(name),
            _ => own.display().to_string(),
        }
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let _names = self.hold_names();
        let mut names = self.stored_names()?;
        if self.shows_history {
            // A listing can miss a file that is renamed meanwhile, which would look like a gap in the log. The next one has it.
            names.extend(self.stored_names()?);
            names.iter_mut().for_each(|name| name.truncate(former_name(name).unwrap_or(name).len()));
            names.sort();
            names.dedup();
        }
        names.extend(pieces::tail_name(&names));

        if let Some(other) = &self.inner.other {
            names.extend(pieces::without_tail(other, other.list()?));
        }
        names.sort();
        names.dedup();
        Ok(names)
    }

    fn open(&self, name: &str, access: Access) -> io::Result<FsFile> {
        let flags = match access {
            Access::Read => OFlags::RDONLY,
            Access::ReadWrite => OFlags::RDWR,
        };
        match (self.open_own(name, flags), &self.inner.other) {
            (Err(error), Some(other)) if error.kind() == io::ErrorKind::NotFound => other.open(name, access),
            (Err(error), None) if error.kind() == io::ErrorKind::NotFound && access == Access::Read => {
                pieces::join(self, name)
            }
            (opened, _) => opened,
        }
    }

    fn create(&self, name: &str) -> io::Result<FsFile> {
        let created = self.open_flags(name, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?;
        ownership::give(&created.file, Ownership::inside(self.dir()));
        Ok(created)
    }

    fn open_direct(&self, name: &str) -> Option<FsFile> {
        let direct = self.open_flags(name, OFlags::RDWR | OFlags::DIRECT).ok()?;
        // Only a transfer shows whether the device accepts this alignment.
        direct.file.read_exact_at(&mut PageBuffer::zeros(UNCACHED_ALIGNMENT), 0).ok()?;
        // See `wait_for_direct_writes`.
        sys::lock_description(&direct.file).ok()?;
        Some(direct)
    }

    fn map(&self, file: &FsFile, bytes: u64, is_reserved: bool) -> io::Result<FsRegion> {
        if is_reserved && !file.may_share_blocks() {
            return MappedRegion::map(&file.file, bytes).map(FsRegion::Mapped);
        }
        if file.len_bytes()? != bytes {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(FsRegion::Written { file: file.clone(), bytes, is_reserved })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let _names = self.hold_names();
        Ok(rustix::fs::renameat(self.dir(), from, self.dir(), to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let _names = self.hold_names();
        // A file that can't be opened is freed at once.
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let open = || rustix::fs::openat(self.dir(), name, flags, Mode::empty()).ok();
        let kept = self.removed.as_ref().and_then(|removed| Some((removed, open()?)));

        rustix::fs::unlinkat(self.dir(), name, AtFlags::empty())?;
        if let Some((removed, file)) = kept {
            let file = Arc::new(File::from(file));
            self.readers().push(Arc::downgrade(&file));
            removed.add(file, self.free_bytes().unwrap_or(0));
        }
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let found = rustix::fs::fstatvfs(self.dir())?;
        let permitted = self
            .inner
            .space_limit
            .get()
            .map_or(u64::MAX, |limit| limit.bytes_max.load(Ordering::Relaxed).saturating_sub(limit.used_bytes()));
        Ok(found.f_bavail.saturating_mul(found.f_frsize).min(permitted))
    }

    fn disk_size(&self) -> io::Result<DiskSize> {
        let found = rustix::fs::fstatvfs(self.dir())?;
        Ok(DiskSize { bytes: found.f_blocks.saturating_mul(found.f_frsize), is_memory: self.tmpfs_bytes().is_some() })
    }

    fn entries(&self, path: &str) -> io::Result<Vec<DirEntry>> {
        let _names = self.hold_names();
        let other = if path.is_empty() { None } else { Some(open_directory(&self.resolve(path))?.1) };
        let directory = other.as_ref().map_or_else(|| self.dir(), AsFd::as_fd);

        let mut entries = Vec::new();
        for name in names_in(directory)? {
            let found = match rustix::fs::statat(directory, &name, AtFlags::SYMLINK_NOFOLLOW) {
                // The file was renamed or removed in the meantime.
                Err(Errno::NOENT) => continue,
                found => found?,
            };
            let bytes = (!FileType::from_raw_mode(found.st_mode).is_dir()).then(|| found.st_size.cast_unsigned());
            entries.push(DirEntry { name, bytes, id: Some((found.st_dev, found.st_ino)) });
        }
        Ok(entries)
    }

    fn remove_path(&self, path: &str) -> io::Result<()> {
        let _names = self.hold_names();
        if !self.compare_with_path()? {
            return Err(io::Error::other(format!("{} no longer leads to the open directory", self.path().display())));
        }

        let path = self.resolve(path);
        if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }
    }

    fn removed_bytes(&self) -> u64 {
        removed_bytes(&self.inner.readers)
    }

    fn shares_disk(&self, other: &Self) -> io::Result<bool> {
        Ok(rustix::fs::fstat(self.dir())?.st_dev == rustix::fs::fstat(other.dir())?.st_dev)
    }

    fn same_file(&self, one: &str, other: &str) -> io::Result<bool> {
        let _names = self.hold_names();
        let one = rustix::fs::statat(self.dir(), one, AtFlags::SYMLINK_NOFOLLOW)?;
        let other = rustix::fs::statat(self.dir(), other, AtFlags::SYMLINK_NOFOLLOW)?;
        Ok((one.st_dev, one.st_ino) == (other.st_dev, other.st_ino))
    }

    fn sync_dir(&self) -> io::Result<()> {
        let _names = self.hold_names();
        let sync = || Ok(rustix::fs::fsync(self.dir())?);
        self.removed.as_ref().map_or_else(sync, |removed| removed.sync(sync))
    }
}

/// A file of the file system.
#[derive(Clone, Debug)]
pub struct FsFile {
    file: Arc<File>,
    rest: Option<fn()>,
    is_live: bool,
}

impl FsFile {
    pub(crate) fn as_file(&self) -> &File {
        &self.file
    }

    /// The `f_type` of the file system.
    fn file_system(&self) -> io::Result<i64> {
        Ok(rustix::fs::fstatfs(&*self.file)?.f_type as i64)
    }

    /// Reads a part of the file if it is in the page cache. Returns false if the disk would have to be read, which would block,
    /// and also after an error or a short read.
    #[must_use]
    pub fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        let length = buffer.len();
        let read = rustix::io::preadv2(&*self.file, &mut [io::IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT);
        read == Ok(length)
    }

    #[must_use]
    pub fn new(file: File) -> Self {
        Self { file: Arc::new(file), rest: None, is_live: false }
    }

    /// Frees the space of a file that was removed while it was open. Removing a large file at once would delay other writers,
    /// so it is truncated in parts, and `rest` is called after each of them. Does nothing if the file still has a name, if
    /// clones of this value exist, or if another reader has opened it. Without leases, only readers that have called
    /// [`StoredFile::hold`] are noticed. Space that is left after an error is freed when the file is closed.
    pub fn release_space(&self, rest: &mut dyn FnMut()) -> io::Result<()> {
        if Arc::strong_count(&self.file) > 1
            || !self.is_removed()
            || flock(&*self.file, FlockOperation::NonBlockingLockExclusive).is_err()
            || sys::is_open_elsewhere(&self.file).unwrap_or(false)
        {
            return Ok(());
        }
        let writable = File::options().write(true).open(format!("/proc/self/fd/{}", self.file.as_raw_fd()))?;
        let mut left = writable.metadata()?.len();
        while left > 0 {
            left = left.saturating_sub(RELEASE_BYTES);
            writable.set_len(left)?;
            rest();
        }
        Ok(())
    }
}

/// For operations of io_uring. The [`FsFile`] must exist until they are complete.
impl AsFd for FsFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl StoredFile for FsFile {
    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if let Some(rest) = self.rest {
            rest();
        }
        let mut filled = 0;
        while filled < buffer.len() {
            match FileExt::read_at(&*self.file, &mut buffer[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn read_mapped_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.rest.inspect(|rest| rest());
        // Page faults alone would read the disk in smaller parts.
        self.expect_read(offset, buffer.len() as u64);
        match sys::read_mapped(&self.file, buffer, offset) {
            Ok(()) => Ok(buffer.len()),
            // A read reports the cause, or the end of the file.
            Err(_) => self.read_at(buffer, offset),
        }
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn write_uncached_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let flags = fcntl_getfl(&*self.file)?;
        if fcntl_setfl(&*self.file, flags | OFlags::DIRECT).is_err() {
            return self.write_at(bytes, offset);
        }
        let written = self.write_at(bytes, offset);
        fcntl_setfl(&*self.file, flags)?;
        match written {
            // The device needs another alignment, or a limit for the file's size has shortened the write.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => self.write_at(bytes, offset),
            written => written,
        }
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        // A signal can interrupt a large allocation.
        let allocate = || rustix::fs::fallocate(&*self.file, FallocateFlags::empty(), 0, bytes);
        Ok(rustix::io::retry_on_intr(allocate)?)
    }

    fn zero_range(&self, from: u64, to: u64) -> io::Result<()> {
        let zero = || rustix::fs::fallocate(&*self.file, FallocateFlags::ZERO_RANGE, from, to - from);
        Ok(rustix::io::retry_on_intr(zero)?)
    }

    fn reserve(&self, from: u64, to: u64) -> io::Result<bool> {
        // `fallocate` rejects an empty range, which remains if the log ends exactly at the end of the file.
        if from >= to {
            return Ok(true);
        }

        let allocate = |flags| {
            rustix::io::retry_on_intr(|| rustix::fs::fallocate(&*self.file, flags, from, to.saturating_sub(from)))
        };
        let file_system = self.file_system()?;
        if matches!(file_system, EXT4 | TMPFS) {
            return match allocate(FallocateFlags::empty()) {
                // ext2 and ext3 can't allocate blocks without writing them, so it is enough that the file has no holes.
                Err(Errno::OPNOTSUPP) => Ok(rustix::fs::seek(&*self.file, rustix::fs::SeekFrom::Hole(from))? >= to),
                result => Ok(result.map(|()| true)?),
            };
        }

        if file_system == BTRFS && !rustix::fs::ioctl_getflags(&*self.file)?.contains(IFlags::NOCOW) {
            return Ok(false);
        }

        let has_own_blocks = || sys::has_own_blocks(&self.file, from, to);
        // A failed query counts as success: if the file system doesn't support it, replacing the file wouldn't help.
        let warn = |error: &io::Error| {
            fallback::warn("cannot query the blocks of a file", error, "the log may lack space when the disk is full");
        };
        if has_own_blocks().inspect_err(warn).unwrap_or(true) {
            return Ok(true);
        }

        for flags in [FallocateFlags::empty(), FallocateFlags::UNSHARE_RANGE] {
            match allocate(flags) {
                Err(Errno::OPNOTSUPP | Errno::INVAL) => {}
                result => result?,
            }
        }
        has_own_blocks()
    }

    fn is_live(&self) -> bool {
        self.is_live
    }

    fn may_share_blocks(&self) -> bool {
        !matches!(self.file_system(), Ok(EXT4 | TMPFS))
    }

    fn expect_overwrites(&self) {
        // Only btrfs supports this flag and needs it.
        if let Ok(flags) = rustix::fs::ioctl_getflags(&*self.file) {
            let _ = rustix::fs::ioctl_setflags(&*self.file, flags | IFlags::NOCOW);
        }
    }

    fn truncate(&self) -> io::Result<()> {
        self.file.set_len(0)
    }

    fn push_out(&self, offset: u64, bytes: u64) -> io::Result<()> {
        sys::push_out(&self.file, offset, bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn expect_random_reads(&self) {
        // An error doesn't matter, because this is only advice.
        let _ = rustix::fs::fadvise(&*self.file, 0, None, Advice::Random);
    }

    fn expect_read(&self, offset: u64, bytes: u64) {
        let _ = rustix::fs::fadvise(&*self.file, offset, std::num::NonZeroU64::new(bytes), Advice::WillNeed);
    }

    fn hold(&self) {
        // An error is ignored: if the file system doesn't support locks, `give_back` does nothing.
        let _ = flock(&*self.file, FlockOperation::NonBlockingLockShared);
    }

    fn has_other_names(&self) -> bool {
        self.file.metadata().is_ok_and(|metadata| metadata.nlink() > 1)
    }

    fn id(&self) -> Option<(u64, u64)> {
        self.file.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()))
    }

    fn is_removed(&self) -> bool {
        self.file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
    }

    fn forget_cache(&self) {
        self.forget_cache_from(0);
    }

    fn forget_cache_from(&self, offset: u64) {
        // The kernel would keep a page that begins before the offset.
        let page_at = offset - offset % rustix::param::page_size() as u64;
        let _ = rustix::fs::fadvise(&*self.file, page_at, None, Advice::DontNeed);
    }

    fn forget_cached_range(&self, offset: u64, bytes: u64) {
        let page_bytes = rustix::param::page_size() as u64;
        let (from, to) = (offset - offset % page_bytes, (offset + bytes).next_multiple_of(page_bytes));
        let _ = rustix::fs::fadvise(&*self.file, from, std::num::NonZeroU64::new(to - from), Advice::DontNeed);
    }
}
