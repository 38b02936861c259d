//! The memory-mapped bytes of a segment, and system calls for which there is no safe interface.
//!
//! - A file is mapped only if it has the expected length, and this crate never truncates a mapped file. If another program
//!   does, the next access raises SIGBUS, which ringd's signal handler explains in a message.
//! - There is no Rust reference to mapped bytes, because the kernel may change them at any time, for example when another
//!   thread writes a large frame to the file. Stores use raw pointers, and nothing reads the map.
//! - Storing doesn't wait for the disk to read a page, which may take a tenth of a second behind other programs' writes. A page
//!   that has left the page cache is replaced by zeros, because the free part of a segment has no useful content.
#![allow(unsafe_code)] // Shared mappings have no safe interface.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use memmap2::{Advice, MmapOptions, MmapRaw, UncheckedAdvice};

/// The bytes of a segment, to which frames are stored.
pub trait Region: Send + std::fmt::Debug {
    fn len_bytes(&self) -> u64;

    /// Copies `bytes` to `offset`. Returns false if this would block, or if the disk is full. Then the caller must write all
    /// bytes with [`crate::io::medium::StoredFile::write_at`] on a thread that may block.
    ///
    /// # Panics
    /// If `bytes` would exceed the segment.
    #[must_use]
    fn store(&mut self, offset: u64, bytes: &[u8]) -> bool;

    /// Whether the file has its own blocks now, but may share them with a later copy. Then a store may fail on a full disk, so
    /// the blocks have to be checked regularly ([`crate::log::wal::Wal::guarded`]).
    fn may_lack_blocks(&self) -> bool {
        false
    }

    /// Loads the pages of `from..to` into memory, so that a store doesn't block. The bytes in `from..to` may be
    /// replaced by zeros.
    ///
    /// # Errors
    /// If the device can't read a page. A store to that page would raise SIGBUS.
    fn prefault(&mut self, from: u64, to: u64) -> io::Result<()>;

    /// Removes the pages of `from..to` from this process's memory. Their content isn't affected.
    fn release(&mut self, from: u64, to: u64);
}

/// A file that is mapped into memory with `mmap`.
#[derive(Debug)]
pub struct MappedRegion {
    map: MmapRaw,
    file: Arc<File>,
    page_bytes: usize,
}

impl MappedRegion {
    /// Maps a file, which must be exactly `bytes` long, without loading any page.
    pub fn map(file: &Arc<File>, bytes: u64) -> io::Result<Self> {
        let found = file.metadata()?.len();
        if found != bytes || bytes == 0 {
            let what = format!("expected a segment of {bytes} bytes, the file has {found}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        let len = usize::try_from(bytes).map_err(|_| io::ErrorKind::OutOfMemory)?;
        let map = MmapOptions::new().len(len).map_raw(&**file)?;
        // Without this, each page fault would load pages around it as well.
        map.advise(Advice::Random)?;
        Ok(Self { map, file: Arc::clone(file), page_bytes: rustix::param::page_size() })
    }

    /// Writes zeros to all whole pages of `from..to` that aren't in memory. It writes single pages, because larger writes
    /// create large folios: see [`crate::log::prepare`].
    fn zero_absent_pages(&self, from: usize, to: usize) -> io::Result<()> {
        let (from, to) = (from.next_multiple_of(self.page_bytes), to / self.page_bytes * self.page_bytes);
        if from >= to {
            return Ok(());
        }
        let mut states = vec![0_u8; (to - from) / self.page_bytes];
        // SAFETY: The range consists of whole pages of the mapping, and `states` has a byte for each of them.
        if unsafe { libc::mincore(self.map.as_mut_ptr().add(from).cast(), to - from, states.as_mut_ptr()) } != 0 {
            // Without this information, the pages are read from the disk.
            return Ok(());
        }
        let mut zeros = Vec::new();
        for (page, _) in states.iter().enumerate().filter(|(_, state)| *state & 1 == 0) {
            zeros.resize(self.page_bytes, 0);
            self.file.write_all_at(&zeros, (from + page * self.page_bytes) as u64)?;
        }
        Ok(())
    }
}

impl Region for MappedRegion {
    fn len_bytes(&self) -> u64 {
        self.map.len() as u64
    }

    fn store(&mut self, offset: u64, bytes: &[u8]) -> bool {
        let start = usize::try_from(offset).expect("offsets inside a map fit usize");
        let end = start.checked_add(bytes.len()).expect("no overflow inside a map");
        assert!(end <= self.map.len(), "a store past the end of the map");
        // SAFETY: `start..end` is within the mapping. `bytes` can't overlap it, because there is no reference to mapped memory.
        // `&mut self` prevents other stores through this region.
        unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), self.map.as_mut_ptr().add(start), bytes.len()) };
        true
    }

    fn prefault(&mut self, from: u64, to: u64) -> io::Result<()> {
        let to = to.min(self.len_bytes());
        if from >= to {
            return Ok(());
        }
        self.zero_absent_pages(from as usize, to as usize)?;
        match self.map.advise_range(Advice::PopulateRead, from as usize, (to - from) as usize) {
            // Linux before 5.14 doesn't support this advice. Then each page is loaded by the first store.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
            result => result,
        }
    }

    fn release(&mut self, from: u64, to: u64) {
        let to = to.min(self.len_bytes());
        if from >= to {
            return;
        }
        // SAFETY: For a shared file mapping, DONTNEED only removes page table entries. Modified pages stay in the page cache,
        // and a later access maps them again. There is no reference to these bytes.
        let advised =
            unsafe { self.map.unchecked_advise_range(UncheckedAdvice::DontNeed, from as usize, (to - from) as usize) };
        // An error only means that the process uses more memory.
        drop(advised);
    }
}

/// Implements [`crate::io::medium::StoredFile::push_out`]. Does nothing on file systems without support for it.
pub(crate) fn push_out(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    const ALL: libc::c_uint =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    let range = i64::try_from(offset).and_then(|offset| Ok((offset, i64::try_from(bytes)?)));
    let (offset, bytes) = range.map_err(|_| io::ErrorKind::InvalidInput)?;
    // SAFETY: The call doesn't access memory of this process, and `file` keeps the descriptor open.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, ALL) } == 0 {
        return Ok(());
    }
    match io::Error::last_os_error() {
        error if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EOPNOTSUPP | libc::EINVAL)) => Ok(()),
        error => Err(error),
    }
}

/// Whether this or another process has opened the file a second time, or has mapped it. The kernel grants a write lease only
/// otherwise. Fails if the file system has no leases, or if the file belongs to another user.
pub(crate) fn is_open_elsewhere(file: &File) -> io::Result<bool> {
    /// From `asm-generic/fcntl.h`.
    const F_SETSIG: libc::c_int = 10;
    let control = |command, argument: libc::c_int| {
        // SAFETY: These commands take a number and don't access memory of this process. `file` keeps the descriptor open.
        if unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } == 0 {
            Ok(())
        } else {
            Err(io::Error::last_os_error())
        }
    };

    // If the file is opened during the lease, the kernel sends a signal. SIGIO would end the process, whereas SIGURG is ignored.
    control(F_SETSIG, libc::SIGURG)?;
    match control(libc::F_SETLEASE, libc::F_WRLCK) {
        Ok(()) => control(libc::F_SETLEASE, libc::F_UNLCK).map(|()| false),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error),
    }
}

/// Takes a write lock on the whole file without waiting. The lock belongs to the open file description, like those of etcd.
pub(crate) fn lock_description(file: &File) -> io::Result<()> {
    let lock =
        libc::flock { l_type: libc::F_WRLCK as _, l_whence: libc::SEEK_SET as _, l_start: 0, l_len: 0, l_pid: 0 };
    // SAFETY: The command only reads `lock`, which outlives the call. `file` keeps the descriptor open.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const lock) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// `struct fiemap` of `linux/fiemap.h`, with space for the result.
#[repr(C)]
#[derive(Default)]
struct Fiemap {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    room: u32,
    reserved: u32,
    extents: [FiemapExtent; EXTENTS_PER_CALL],
}

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct FiemapExtent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved: [u64; 2],
    flags: u32,
    reserved_too: [u32; 3],
}

const EXTENTS_PER_CALL: usize = 32;
/// `FS_IOC_FIEMAP`. It contains the size of `struct fiemap` without extents.
const FS_IOC_FIEMAP: libc::c_ulong = 0xc020_660b;
/// `FIEMAP_EXTENT_SHARED`: the blocks belong to another file as well.
const FIEMAP_EXTENT_SHARED: u32 = 0x2000;

/// Whether each byte of `from..to` has a block that belongs to no other file, nor to a snapshot of the file system.
///
/// # Errors
/// If the file system doesn't support this query.
pub(crate) fn has_own_blocks(file: &File, from: u64, to: u64) -> io::Result<bool> {
    let mut at = from;
    while at < to {
        let mut map = Fiemap { start: at, length: to - at, room: EXTENTS_PER_CALL as u32, ..Fiemap::default() };
        // SAFETY: The kernel writes at most `room` extents, for which `map` has the space.
        if unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP as _, &raw mut map) } != 0 {
            return Err(io::Error::last_os_error());
        }
        let found = &map.extents[..(map.mapped as usize).min(EXTENTS_PER_CALL)];
        for extent in found {
            if extent.logical > at || extent.flags & FIEMAP_EXTENT_SHARED != 0 {
                return Ok(false);
            }
            at = extent.logical + extent.length;
        }
        if found.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_are_in_the_file_also_after_a_release() {
        let file = Arc::new(tempfile::tempfile().unwrap());
        file.set_len(16384).unwrap();
        let mut region = MappedRegion::map(&file, 16384).unwrap();
        region.prefault(0, 1 << 20).unwrap();
        assert!(region.store(4090, b"across a page"));
        region.release(0, 8192);
        let mut read = [0u8; 13];
        file.read_exact_at(&mut read, 4090).unwrap();
        assert_eq!(&read, b"across a page");
    }

    #[test]
    fn pages_that_are_not_in_memory_are_replaced_by_zeros() {
        const TMPFS: i64 = 0x0102_1994;
        let file = Arc::new(tempfile::tempfile_in(env!("CARGO_MANIFEST_DIR")).unwrap());
        assert_ne!(rustix::fs::fstatfs(&*file).unwrap().f_type, TMPFS, "this test needs the sources on a disk");
        let page = rustix::param::page_size();
        file.write_all_at(&vec![7; 8 * page], 0).unwrap();
        file.sync_all().unwrap();
        rustix::fs::fadvise(&*file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        let mut region = MappedRegion::map(&file, 8 * page as u64).unwrap();
        // A frame ends in the middle of the second page.
        region.prefault((page + page / 2) as u64, 4 * page as u64).unwrap();
        let mut read = vec![0; 8 * page];
        file.read_exact_at(&mut read, 0).unwrap();
        let firsts: Vec<u8> = read.iter().step_by(page).copied().collect();
        assert_eq!(firsts, [7, 7, 0, 0, 7, 7, 7, 7]);
        file.write_all_at(&vec![9; page], 2 * page as u64).unwrap();
        region.prefault(2 * page as u64, 3 * page as u64).unwrap();
        file.read_exact_at(&mut read, 0).unwrap();
        assert_eq!(read[2 * page], 9, "the page was in memory");
    }

    #[test]
    fn a_file_of_another_size_is_not_mapped() {
        let file = Arc::new(tempfile::tempfile().unwrap());
        file.set_len(8191).unwrap();
        assert_eq!(MappedRegion::map(&file, 8192).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    #[should_panic(expected = "past the end")]
    fn a_store_past_the_end_panics() {
        let file = Arc::new(tempfile::tempfile().unwrap());
        file.set_len(4096).unwrap();
        MappedRegion::map(&file, 4096).unwrap().store(4090, b"too long").then_some(()).unwrap();
    }
}
