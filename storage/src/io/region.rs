//! Stores into a writable map of a file. The log doesn't use them, but `ringbench wal` compares them with direct writes.
//!
//! - A file is mapped only if it has the expected length. If it is truncated, the next access raises SIGBUS.
//! - There is no Rust reference to mapped bytes, because the kernel may change them at any time.
#![allow(unsafe_code)] // Shared mappings have no safe interface.

use std::fs::File;
use std::io;
use std::sync::Arc;

use memmap2::{Advice, MmapOptions, MmapRaw, UncheckedAdvice};
use rustix::io::ReadWriteFlags;

use super::fs::FsFile;
use super::medium::StoredFile;
use super::memory::MemoryFile;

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

    /// Whether the file has its own blocks now, but may share them with a later copy. Then a store may fail on a full disk.
    fn may_lack_blocks(&self) -> bool {
        false
    }

    /// Loads the pages of `from..to` into memory, so that a store doesn't block.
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
        Ok(Self { map })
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

/// A segment on a file system.
///
/// A store to a mapped file ends the process if the file system needs a new block for it and the disk is full. This can't
/// happen on ext4 and tmpfs, where a file never shares its blocks. On XFS and btrfs, a copy or a snapshot may share them at any
/// time, and other file systems write each block to a new location. On those file systems, and for a file whose blocks couldn't
/// be reserved, frames are stored with writes, which return an error instead.
#[derive(Debug)]
pub enum FsRegion {
    /// Frames are copied to the map.
    Mapped(MappedRegion),
    /// Frames are written to the file.
    Written {
        file: FsFile,
        /// The length of the file.
        bytes: u64,
        /// Whether the file shared no blocks with other files when it was opened ([`StoredFile::reserve`]).
        is_reserved: bool,
    },
}

impl Region for FsRegion {
    fn len_bytes(&self) -> u64 {
        match self {
            Self::Mapped(region) => region.len_bytes(),
            Self::Written { bytes, .. } => *bytes,
        }
    }

    fn store(&mut self, offset: u64, bytes: &[u8]) -> bool {
        match self {
            Self::Mapped(region) => region.store(offset, bytes),
            Self::Written { file, bytes: length, .. } => {
                assert!(offset + bytes.len() as u64 <= *length, "a store past the end of the file");
                let written = rustix::io::pwritev2(&*file, &[io::IoSlice::new(bytes)], offset, ReadWriteFlags::NOWAIT);
                written == Ok(bytes.len())
            }
        }
    }

    fn may_lack_blocks(&self) -> bool {
        matches!(self, Self::Written { is_reserved: true, .. })
    }

    fn prefault(&mut self, from: u64, to: u64) -> io::Result<()> {
        match self {
            Self::Mapped(region) => region.prefault(from, to),
            Self::Written { file, bytes: length, .. } => {
                file.expect_read(from, to.min(*length).saturating_sub(from));
                Ok(())
            }
        }
    }

    fn release(&mut self, from: u64, to: u64) {
        if let Self::Mapped(region) = self {
            region.release(from, to);
        }
    }
}

#[derive(Debug)]
pub struct MemoryRegion {
    pub(crate) file: MemoryFile,
    pub(crate) len: u64,
}

impl Region for MemoryRegion {
    fn len_bytes(&self) -> u64 {
        self.len
    }

    fn store(&mut self, offset: u64, bytes: &[u8]) -> bool {
        assert!(offset + bytes.len() as u64 <= self.len, "a store past the end of the map");
        self.file.write_at(bytes, offset).expect("a store inside the file needs no space");
        true
    }

    fn prefault(&mut self, _from: u64, _to: u64) -> io::Result<()> {
        Ok(())
    }

    fn release(&mut self, _from: u64, _to: u64) {}
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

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
