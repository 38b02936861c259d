//! A [`Medium`] in memory that can simulate a crash, for tests and the simulator. Its possible faults are:
//! - After a crash, each 512-byte sector has any of the states that it had since the last sync, independently of other sectors.
//! - Of the names that were created, renamed or removed since the last `sync_dir`, any subset is changed after a crash.
//! - Syncs can fail, the disk can be full, single bits can flip, and parts of files can be unreadable.
//!
//! As on a file system, a removed file keeps its space while it is open. A name with a slash stands for a file in another directory.
//!
//! In contrast to a real disk, the length of a file is durable at once. This crate never relies on a length that isn't synced.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use super::medium::{Access, DirEntry, DiskSize, Medium, StoredFile};
pub use super::region::MemoryRegion;
use crate::log::format::SECTOR_BYTES;

/// A directory. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct MemoryMedium {
    dir: Arc<Mutex<Directory>>,
}

#[derive(Debug, Default)]
struct Directory {
    names: BTreeMap<String, MemoryFile>,
    durable: BTreeMap<String, SharedInode>,
    changes: Vec<NameChange>,
    /// The files that have lost their names.
    removed: Vec<Weak<Allocation>>,
    faults: Arc<Mutex<Faults>>,
}

#[derive(Debug, Default)]
struct Faults {
    sync_failures: u32,
    space: Arc<Mutex<Space>>,
}

/// The space of a disk, which several directories may share.
#[derive(Debug, Default)]
struct Space {
    capacity_bytes: Option<u64>,
    used_bytes: u64,
}

#[derive(Clone, Debug)]
enum NameChange {
    Create(String, SharedInode),
    Rename(String, String, SharedInode),
    Remove(String),
}

/// Unsynced changes of one sector or name. [`MemoryMedium::crash`] asks how many of them survive, in the order they were made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Surviving<'a> {
    /// From 0 to `writes` may survive.
    Sector {
        /// The name of the file after the crash.
        file: &'a str,
        /// The offset of the sector.
        offset: u64,
        /// The number of writes to the sector since the last sync.
        writes: u32,
    },
    /// The name of a file that was created, renamed or removed: 0 or 1 may survive.
    Name(&'a str),
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of this lock panics")
}

impl MemoryMedium {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the content of the disk after a power failure at this moment. `survive` decides about each sector and name with
    /// unsynced changes. This medium isn't changed.
    pub fn crash(&self, survive: &mut dyn FnMut(Surviving<'_>) -> u32) -> Self {
        let dir = lock(&self.dir);
        let mut names = dir.durable.clone();
        for change in &dir.changes {
            let (NameChange::Create(name, _) | NameChange::Rename(_, name, _) | NameChange::Remove(name)) = change;
            if survive(Surviving::Name(name)) == 0 {
                continue;
            }
            match change.clone() {
                NameChange::Create(name, file) => drop(names.insert(name, file)),
                NameChange::Rename(from, to, file) => {
                    names.remove(&from);
                    names.insert(to, file);
                }
                NameChange::Remove(name) => drop(names.remove(&name)),
            }
        }

        let faults = Arc::new(Mutex::new(Faults::default()));
        let (own, others): (Vec<_>, Vec<_>) = names.into_iter().partition(|(name, _)| !name.contains('/'));
        let (mut survivors, mut originals) = (BTreeMap::new(), BTreeMap::new());
        for (name, original) in own.into_iter().chain(others) {
            let linked = originals.get(&Arc::as_ptr(&original)).filter(|_| name.contains('/')).cloned();
            let file = linked.unwrap_or_else(|| {
                let inode = lock(&original);
                let file = MemoryFile::holding(inode.surviving_image(&name, survive), &faults);
                lock(&file.inode).unreadable.clone_from(&inode.unreadable);
                file
            });
            lock(&file.inode).names += 1;
            originals.insert(Arc::as_ptr(&original), file.clone());
            survivors.insert(name, file);
        }
        let after = Directory { durable: inodes(&survivors), names: survivors, faults, ..Directory::default() };
        Self { dir: Arc::new(Mutex::new(after)) }
    }

    /// Makes this number of calls of `sync_data` or `sync_dir` fail without an effect.
    pub fn fail_next_sync(&self, failures: u32) {
        lock(&lock(&self.dir).faults).sync_failures = failures;
    }

    /// Limits the total size of all files on the disk. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        lock(&lock(&lock(&self.dir).faults).space).capacity_bytes = bytes;
    }

    /// Moves this directory to the disk of `other`.
    pub fn share_disk(&self, other: &Self) {
        let space = Arc::clone(&lock(&lock(&other.dir).faults).space);
        let dir = lock(&self.dir);
        let mut faults = lock(&dir.faults);
        if !Arc::ptr_eq(&space, &faults.space) {
            let used_bytes = lock(&faults.space).used_bytes;
            lock(&space).used_bytes += used_bytes;
            faults.space = space;
        }
    }

    /// The total size of all files on the disk, including removed ones that are open.
    pub fn used_bytes(&self) -> u64 {
        lock(&lock(&lock(&self.dir).faults).space).used_bytes
    }

    /// Flips a bit of a file on the disk. Returns false if there is no such file or byte.
    pub fn flip_bit(&self, name: &str, offset: u64, bit: u8) -> bool {
        let dir = lock(&self.dir);
        let Some(file) = dir.names.get(name) else { return false };
        let mut inode = lock(&file.inode);
        let at = offset as usize;
        if at >= inode.cached.len() {
            return false;
        }
        inode.cached[at] ^= 1 << (bit % 8);
        let byte = inode.cached[at];
        inode.durable[at] = byte;
        true
    }

    /// Makes all reads of a file that touch these bytes fail with `EIO`, also after a crash. Returns false if there is no such
    /// file.
    pub fn fail_reads(&self, name: &str, bytes: Range<u64>) -> bool {
        let dir = lock(&self.dir);
        let Some(file) = dir.names.get(name) else { return false };
        lock(&file.inode).unreadable.push(bytes);
        true
    }

    /// The content of a file, including unsynced changes.
    #[must_use]
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        let dir = lock(&self.dir);
        dir.names.get(name).map(|file| lock(&file.inode).cached.clone())
    }

    /// The number of bytes that have been read from a file.
    #[doc(hidden)]
    pub fn bytes_read(&self, name: &str) -> Option<u64> {
        let dir = lock(&self.dir);
        dir.names.get(name).map(|file| lock(&file.inode).bytes_read)
    }

    /// Creates or replaces a file, which is durable at once.
    pub fn put_file(&self, name: &str, bytes: Vec<u8>) {
        let mut dir = lock(&self.dir);
        let file = MemoryFile::holding(bytes, &dir.faults);
        dir.durable.insert(name.to_owned(), Arc::clone(&file.inode));
        dir.link(name, file);
    }

    /// Gives a file a second name in another directory, which is durable at once.
    #[doc(hidden)]
    pub fn hard_link(&self, name: &str, path: &str) -> io::Result<()> {
        let mut dir = lock(&self.dir);
        let file = dir.names.get(name).cloned().ok_or_else(|| missing(name))?;
        dir.durable.insert(path.to_owned(), Arc::clone(&file.inode));
        dir.link(path, file);
        Ok(())
    }
}

fn inodes(names: &BTreeMap<String, MemoryFile>) -> BTreeMap<String, SharedInode> {
    names.iter().map(|(name, file)| (name.clone(), Arc::clone(&file.inode))).collect()
}

fn missing(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("no file {name}"))
}

fn device_error() -> io::Error {
    io::Error::from(rustix::io::Errno::IO)
}

impl Medium for MemoryMedium {
    type File = MemoryFile;
    type Region = MemoryRegion;

    fn path_of(&self, name: &str) -> String {
        format!("memory/{name}")
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(lock(&self.dir).names.keys().filter(|name| !name.contains('/')).cloned().collect())
    }

    fn open(&self, name: &str, _access: Access) -> io::Result<MemoryFile> {
        lock(&self.dir).names.get(name).cloned().ok_or_else(|| missing(name))
    }

    fn create(&self, name: &str) -> io::Result<MemoryFile> {
        let mut dir = lock(&self.dir);
        if dir.names.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let file = MemoryFile::holding(Vec::new(), &dir.faults);
        dir.link(name, file.clone());
        dir.changes.push(NameChange::Create(name.to_owned(), Arc::clone(&file.inode)));
        Ok(file)
    }

    fn map(&self, file: &MemoryFile, bytes: u64, _is_reserved: bool) -> io::Result<MemoryRegion> {
        if file.len_bytes()? != bytes {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(MemoryRegion { file: file.clone(), len: bytes })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut dir = lock(&self.dir);
        let file = dir.names.remove(from).ok_or_else(|| missing(from))?;
        dir.changes.push(NameChange::Rename(from.to_owned(), to.to_owned(), Arc::clone(&file.inode)));
        lock(&file.inode).names -= 1;
        dir.link(to, file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut dir = lock(&self.dir);
        let file = dir.names.remove(name).ok_or_else(|| missing(name))?;
        dir.unlinked(&file);
        dir.changes.push(NameChange::Remove(name.to_owned()));
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let dir = lock(&self.dir);
        let faults = lock(&dir.faults);
        let free = lock(&faults.space).free_bytes();
        Ok(free)
    }

    fn disk_size(&self) -> io::Result<DiskSize> {
        let bytes = lock(&lock(&lock(&self.dir).faults).space).capacity_bytes.unwrap_or(0);
        Ok(DiskSize { bytes, is_memory: false })
    }

    fn entries(&self, path: &str) -> io::Result<Vec<DirEntry>> {
        let entry = |(name, file): (&String, &MemoryFile)| {
            let name = name.strip_prefix(path).filter(|name| !name.contains('/'))?.to_owned();
            let id = (0, Arc::as_ptr(&file.inode).addr() as u64);
            Some(DirEntry { name, bytes: file.len_bytes().ok(), id: Some(id) })
        };
        Ok(lock(&self.dir).names.iter().filter_map(entry).collect())
    }

    fn removed_bytes(&self) -> u64 {
        let open: Vec<_> = lock(&self.dir).removed.iter().filter_map(Weak::upgrade).collect();
        open.iter().map(|allocation| lock(&allocation.inode).cached.len() as u64).sum()
    }

    fn shares_disk(&self, other: &Self) -> io::Result<bool> {
        let space = |medium: &Self| Arc::clone(&lock(&lock(&medium.dir).faults).space);
        Ok(Arc::ptr_eq(&space(self), &space(other)))
    }

    fn same_file(&self, one: &str, other: &str) -> io::Result<bool> {
        let dir = lock(&self.dir);
        let inode = |name: &str| dir.names.get(name).map(|file| Arc::clone(&file.inode)).ok_or_else(|| missing(name));
        Ok(Arc::ptr_eq(&inode(one)?, &inode(other)?))
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut dir = lock(&self.dir);
        if lock(&dir.faults).sync_fails() {
            return Err(device_error());
        }
        dir.durable = inodes(&dir.names);
        dir.changes.clear();
        Ok(())
    }
}

impl Directory {
    /// Gives a name to a file. Another file with this name is removed.
    fn link(&mut self, name: &str, file: MemoryFile) {
        lock(&file.inode).names += 1;
        if let Some(replaced) = self.names.insert(name.to_owned(), file) {
            self.unlinked(&replaced);
        }
    }

    fn unlinked(&mut self, file: &MemoryFile) {
        lock(&file.inode).names -= 1;
        if file.is_removed() {
            self.removed.retain(|allocation| allocation.strong_count() > 0);
            self.removed.push(Arc::downgrade(&file.allocation));
        }
    }
}

impl Space {
    fn free_bytes(&self) -> u64 {
        self.capacity_bytes.map_or(u64::MAX, |capacity| capacity.saturating_sub(self.used_bytes))
    }
}

impl Faults {
    fn sync_fails(&mut self) -> bool {
        let fails = self.sync_failures > 0;
        self.sync_failures = self.sync_failures.saturating_sub(1);
        fails
    }

    /// Uses up to `wanted` bytes of the disk. Returns how many were free.
    fn take_space(&mut self, wanted: u64) -> u64 {
        let mut space = lock(&self.space);
        let taken = wanted.min(space.free_bytes());
        space.used_bytes += taken;
        taken
    }

    fn give_space(&mut self, bytes: u64) {
        let mut space = lock(&self.space);
        space.used_bytes = space.used_bytes.saturating_sub(bytes);
    }
}

/// A file. Clones share it.
#[derive(Clone, Debug)]
pub struct MemoryFile {
    inode: SharedInode,
    allocation: Arc<Allocation>,
}

/// The content of a file. The directory keeps it for a crash until the removal is durable, which takes no space.
type SharedInode = Arc<Mutex<Inode>>;

/// The space of a file, which is freed when the file has no name and isn't open.
#[derive(Debug)]
struct Allocation {
    inode: SharedInode,
    faults: Arc<Mutex<Faults>>,
}

impl Drop for Allocation {
    fn drop(&mut self) {
        let bytes = lock(&self.inode).cached.len() as u64;
        lock(&self.faults).give_space(bytes);
    }
}

#[derive(Debug, Default)]
struct Inode {
    /// The content including unsynced changes.
    cached: Vec<u8>,
    /// The content on the disk. It is as long as `cached`.
    durable: Vec<u8>,
    /// All writes since the last sync, in their order.
    writes: Vec<UnsyncedWrite>,
    /// See [`MemoryMedium::fail_reads`].
    unreadable: Vec<Range<u64>>,
    names: u32,
    bytes_read: u64,
}

#[derive(Debug)]
struct UnsyncedWrite {
    offset: usize,
    bytes: Vec<u8>,
}

impl MemoryFile {
    fn holding(bytes: Vec<u8>, faults: &Arc<Mutex<Faults>>) -> Self {
        lock(&lock(faults).space).used_bytes += bytes.len() as u64;
        let inode = Arc::new(Mutex::new(Inode { durable: bytes.clone(), cached: bytes, ..Inode::default() }));
        let allocation = Arc::new(Allocation { inode: Arc::clone(&inode), faults: Arc::clone(faults) });
        Self { inode, allocation }
    }

    /// The number of unsynced writes. When the simulator begins a sync, it reads this number, and passes it to
    /// [`MemoryFile::sync_writes`] when the sync completes.
    pub fn unsynced_writes(&self) -> usize {
        lock(&self.inode).writes.len()
    }

    /// Makes the first `count` unsynced writes durable.
    pub fn sync_writes(&self, count: usize) {
        let mut inode = lock(&self.inode);
        let count = count.min(inode.writes.len());
        let done: Vec<UnsyncedWrite> = inode.writes.drain(..count).collect();
        for write in done {
            inode.durable[write.offset..write.offset + write.bytes.len()].copy_from_slice(&write.bytes);
        }
    }

    fn grow(&self, inode: &mut Inode, bytes: usize) -> io::Result<()> {
        if bytes <= inode.cached.len() {
            return Ok(());
        }
        let wanted = bytes - inode.cached.len();
        let taken = lock(&self.allocation.faults).take_space(wanted as u64) as usize;
        let len = inode.cached.len() + taken;
        inode.cached.resize(len, 0);
        inode.durable.resize(len, 0);
        if taken < wanted { Err(io::Error::from(rustix::io::Errno::NOSPC)) } else { Ok(()) }
    }
}

impl Inode {
    fn surviving_image(&self, name: &str, survive: &mut dyn FnMut(Surviving<'_>) -> u32) -> Vec<u8> {
        let mut image = self.durable.clone();
        let sector = SECTOR_BYTES as usize;
        let mut touched: BTreeMap<usize, Vec<&UnsyncedWrite>> = BTreeMap::new();
        for write in self.writes.iter().filter(|write| !write.bytes.is_empty()) {
            for at in write.offset / sector..=(write.offset + write.bytes.len() - 1) / sector {
                touched.entry(at).or_default().push(write);
            }
        }
        for (number, writes) in touched {
            let (from, to) = (number * sector, ((number + 1) * sector).min(image.len()));
            let count = writes.len() as u32;
            let kept = survive(Surviving::Sector { file: name, offset: from as u64, writes: count }).min(count);
            for write in &writes[..kept as usize] {
                let (first, last) = (write.offset.max(from), (write.offset + write.bytes.len()).min(to));
                image[first..last].copy_from_slice(&write.bytes[first - write.offset..last - write.offset]);
            }
        }
        image
    }
}

impl StoredFile for MemoryFile {
    fn len_bytes(&self) -> io::Result<u64> {
        Ok(lock(&self.inode).cached.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut inode = lock(&self.inode);
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(inode.cached.len());
        let count = buffer.len().min(inode.cached.len() - start);
        if inode.unreadable.iter().any(|bad| bad.start.max(start as u64) < bad.end.min((start + count) as u64)) {
            return Err(device_error());
        }
        buffer[..count].copy_from_slice(&inode.cached[start..start + count]);
        inode.bytes_read += count as u64;
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut inode = lock(&self.inode);
        let start = offset as usize;
        self.grow(&mut inode, start + bytes.len())?;
        inode.cached[start..start + bytes.len()].copy_from_slice(bytes);
        inode.writes.push(UnsyncedWrite { offset: start, bytes: bytes.to_vec() });
        Ok(())
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.grow(&mut lock(&self.inode), bytes as usize)
    }

    fn zero_range(&self, from: u64, to: u64) -> io::Result<()> {
        self.write_at(&vec![0; (to - from) as usize], from)
    }

    fn truncate(&self) -> io::Result<()> {
        let mut inode = lock(&self.inode);
        lock(&self.allocation.faults).give_space(inode.cached.len() as u64);
        (inode.cached, inode.durable, inode.writes) = Default::default();
        Ok(())
    }

    fn push_out(&self, _offset: u64, _bytes: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        if lock(&self.allocation.faults).sync_fails() {
            return Err(device_error());
        }
        self.sync_writes(usize::MAX);
        Ok(())
    }

    fn expect_random_reads(&self) {}

    fn has_other_names(&self) -> bool {
        lock(&self.inode).names > 1
    }

    fn is_removed(&self) -> bool {
        lock(&self.inode).names == 0
    }

    fn forget_cache(&self) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::region::Region;

    #[test]
    fn a_crash_keeps_synced_data_and_selected_changes() {
        let medium = MemoryMedium::new();
        let file = medium.create("a").unwrap();
        file.allocate(2048).unwrap();
        file.write_at(&[1; 2048], 0).unwrap();
        file.sync_data().unwrap();
        medium.sync_dir().unwrap();
        let mut region = medium.map(&file, 2048, true).unwrap();
        assert!(region.store(500, &[2; 24])); // sectors 0 and 1
        assert!(region.store(510, &[3; 4]));
        medium.rename("a", "b").unwrap();

        let nothing = medium.crash(&mut |_| 0);
        assert_eq!(nothing.contents("a").unwrap(), vec![1; 2048]);
        assert_eq!(nothing.contents("b"), None);

        let torn = medium.crash(&mut |what| match what {
            Surviving::Sector { offset: 0, writes, .. } => writes,
            Surviving::Sector { .. } => 1,
            Surviving::Name(_) => 1,
        });
        assert_eq!(torn.contents("a"), None);
        let image = torn.contents("b").unwrap();
        assert_eq!(image[508..526], [2, 2, 3, 3, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 1, 1]);
        assert_eq!(medium.contents("b").unwrap()[510..514], [3; 4], "the medium itself is unchanged");
    }

    #[test]
    fn a_full_disk_leaves_a_partial_file() {
        let medium = MemoryMedium::new();
        medium.set_capacity(Some(1000));
        let file = medium.create("a").unwrap();
        let error = file.allocate(4096).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(rustix::io::Errno::NOSPC.raw_os_error()));
        assert_eq!(file.len_bytes().unwrap(), 1000);
        file.truncate().unwrap();
        file.allocate(1000).unwrap();
    }

    #[test]
    fn a_removed_or_replaced_file_keeps_its_space_while_it_is_open() {
        let medium = MemoryMedium::new();
        for (name, bytes) in [("a", 1), ("b", 10), ("c", 100)] {
            medium.put_file(name, vec![0; bytes]);
        }
        let [a, b, c] = ["a", "b", "c"].map(|name| medium.open(name, Access::Read).unwrap());
        medium.remove("a").unwrap();
        medium.rename("c", "b").unwrap();
        assert_eq!([&a, &b, &c].map(StoredFile::is_removed), [true, true, false]);

        let clone = a.clone();
        drop((a, c));
        assert_eq!(medium.used_bytes(), 111);
        drop(clone);
        assert_eq!(medium.used_bytes(), 110);
        drop(b);
        assert_eq!(medium.used_bytes(), 100);
        assert_eq!(medium.crash(&mut |_| 0).used_bytes(), 111, "the removals weren't durable");
    }

    #[test]
    fn unreadable_bytes_fail_the_reads_that_touch_them() {
        let medium = MemoryMedium::new();
        medium.put_file("a", vec![7; 100]);
        assert!(medium.fail_reads("a", 40..50) && !medium.fail_reads("b", 0..1));
        for medium in [medium.crash(&mut |_| 0), medium] {
            let file = medium.open("a", Access::Read).unwrap();
            let errors = [30, 31, 49, 50].map(|at| file.read_at(&mut [0; 10], at).err()?.raw_os_error());
            assert_eq!(errors, [None, Some(5), Some(5), None]);
        }
    }

    #[test]
    fn a_failed_sync_has_no_effect() {
        let medium = MemoryMedium::new();
        let file = medium.create("a").unwrap();
        medium.sync_dir().unwrap();
        file.write_at(b"x", 0).unwrap();
        medium.fail_next_sync(1);
        assert_eq!(file.sync_data().unwrap_err().raw_os_error(), Some(5));
        assert_eq!(medium.crash(&mut |_| 0).contents("a").unwrap(), vec![0]);
        file.sync_data().unwrap();
        assert_eq!(medium.crash(&mut |_| 0).contents("a").unwrap(), b"x");
    }
}
