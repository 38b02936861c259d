//! Traits for a directory and its files, so that the same code runs on a file system ([`crate::io::fs::FsMedium`]) and in tests on
//! memory that can crash ([`crate::io::memory::MemoryMedium`]).
//!
//! - Written bytes are durable after `sync_data` has succeeded, and created, renamed or removed names after `sync_dir`. Before
//!   that, a crash may keep any part of these changes.
//! - A rename is atomic: after a crash, the name belongs to the old or to the new file.
//! - A read returns all earlier writes.

use std::io;

use super::region::Region;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    /// Only the holder of the directory's lock may write.
    ReadWrite,
}

/// A file or a directory, as [`Medium::entries`] finds it.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct DirEntry {
    pub name: String,
    /// `None` for a directory.
    pub bytes: Option<u64>,
    /// Equal for all names of a file. `None` if files have only one name.
    pub id: Option<(u64, u64)>,
}

/// The file system of a directory.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskSize {
    /// Zero if it is unknown or unlimited.
    pub bytes: u64,
    /// Whether the files take memory, as on tmpfs.
    pub is_memory: bool,
}

/// A directory with the files of a log or of snapshots.
pub trait Medium: Clone + Send + std::fmt::Debug + 'static {
    type File: StoredFile;
    /// The result of [`Medium::map`].
    type Region: Region;

    /// The full path of a file, for messages.
    fn path_of(&self, name: &str) -> String;

    /// The names in the directory, sorted. Names that aren't UTF-8 are omitted.
    fn list(&self) -> io::Result<Vec<String>>;

    fn open(&self, name: &str, access: Access) -> io::Result<Self::File>;

    /// Creates an empty file that only its owner can read. Fails if the file exists.
    fn create(&self, name: &str) -> io::Result<Self::File>;

    /// Opens a file for writes that bypass the page cache. They need the alignment of [`StoredFile::write_uncached_at`], and a
    /// sync like all writes. Returns `None` if the file system doesn't support them.
    #[doc(hidden)]
    fn open_direct(&self, name: &str) -> Option<Self::File> {
        let _ = name;
        None
    }

    /// Prepares a file of exactly `bytes` for [`Region::store`], which the log doesn't use. `is_reserved` is the result of
    /// [`StoredFile::reserve`].
    fn map(&self, file: &Self::File, bytes: u64, is_reserved: bool) -> io::Result<Self::Region>;

    /// Renames a file. An existing file with the new name is replaced.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    fn remove(&self, name: &str) -> io::Result<()>;

    /// The free space that this process can use.
    fn free_bytes(&self) -> io::Result<u64>;

    #[doc(hidden)]
    fn disk_size(&self) -> io::Result<DiskSize> {
        Ok(DiskSize::default())
    }

    /// The content of the directory at a relative path, which is empty or ends with a slash. `../` leads to the directory that has
    /// the name of this one, even if that is a symbolic link.
    #[doc(hidden)]
    fn entries(&self, path: &str) -> io::Result<Vec<DirEntry>> {
        let names = if path.is_empty() { self.list()? } else { Vec::new() };
        let entry = |name: String| {
            let bytes = self.open(&name, Access::Read).and_then(|file| file.len_bytes()).ok()?;
            Some(DirEntry { name, bytes: Some(bytes), id: None })
        };
        Ok(names.into_iter().filter_map(entry).collect())
    }

    /// Removes a file, or a directory with its content, at a path like that of [`Self::entries`].
    #[doc(hidden)]
    fn remove_path(&self, path: &str) -> io::Result<()> {
        self.remove(path)
    }

    /// The size of the files that were opened for reading through this value or its clones, and are removed but still open.
    /// Their space becomes free when they are closed.
    fn removed_bytes(&self) -> u64 {
        0
    }

    /// Whether both directories are on the same file system.
    fn shares_disk(&self, other: &Self) -> io::Result<bool>;

    /// Whether two names belong to the same file. On a file system without a journal, a crash during a rename can leave both
    /// names.
    fn same_file(&self, one: &str, other: &str) -> io::Result<bool>;

    /// Makes all earlier changes of names durable. This needs `fsync`, because on ext4 with a journal, `fdatasync` of a
    /// directory doesn't wait for a rename. After an error, it must not be repeated.
    fn sync_dir(&self) -> io::Result<()>;
}

/// See [`StoredFile::write_uncached_at`].
pub const UNCACHED_ALIGNMENT: usize = 4 << 10;

/// An open file. Clones share it.
pub trait StoredFile: Clone + Send + std::fmt::Debug + 'static {
    fn len_bytes(&self) -> io::Result<u64>;

    /// Reads until `buffer` is full or the file ends. Returns the number of bytes.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Like [`Self::read_at`], through a memory map. `buffer` must end within the file.
    #[doc(hidden)]
    fn read_mapped_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read_at(buffer, offset)
    }

    /// Whether the file belongs to a member that runs in another process, and may append to it.
    #[doc(hidden)]
    fn is_live(&self) -> bool {
        false
    }

    /// Writes all of `bytes`.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Like [`Self::write_at`], but bypasses the page cache if the file system can. That requires multiples of
    /// [`UNCACHED_ALIGNMENT`] as the address and the length of `bytes`, and as `offset`. No other thread may use the file.
    fn write_uncached_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_at(bytes, offset)
    }

    /// Makes the file at least `bytes` long, with allocated blocks. New bytes are 0. After an error, the file may be
    /// partly extended.
    fn allocate(&self, bytes: u64) -> io::Result<()>;

    /// Makes `from..to` read as zeros without writing the blocks, which stay allocated. Needs a sync like a write. Many file systems
    /// can't do this.
    #[doc(hidden)]
    fn zero_range(&self, from: u64, to: u64) -> io::Result<()> {
        let _ = (from, to);
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Ensures that `from..to` can be overwritten when the disk is full: allocates missing blocks, and copies blocks that are
    /// shared with another file. Returns false if this is impossible for the existing file.
    fn reserve(&self, from: u64, to: u64) -> io::Result<bool> {
        let _ = from;
        self.allocate(to).map(|()| true)
    }

    /// Whether a later copy or a snapshot of the file system can share the reserved blocks, so that overwriting them needs free
    /// space again.
    #[doc(hidden)]
    fn may_share_blocks(&self) -> bool {
        false
    }

    /// Announces that the file, which is still empty, will be overwritten in place. Copy-on-write file systems then reuse its
    /// blocks.
    fn expect_overwrites(&self) {}

    /// Truncates the file to 0 bytes. Must not be called for a mapped file.
    fn truncate(&self) -> io::Result<()>;

    /// Writes a part of the file to the device, and waits for it. This makes nothing durable. It only shortens the queue that
    /// the next sync has to wait for.
    fn push_out(&self, offset: u64, bytes: u64) -> io::Result<()>;

    /// Makes all earlier writes durable. After an error, it must not be repeated, because the kernel has marked the pages as
    /// clean though the disk may not have them.
    fn sync_data(&self) -> io::Result<()>;

    /// Announces random reads, so that the kernel reads only what is requested.
    fn expect_random_reads(&self);

    /// Announces that this part will be read next, so that the kernel can load it in advance.
    fn expect_read(&self, offset: u64, bytes: u64) {
        let _ = (offset, bytes);
    }

    /// Keeps the content available while this file is open, even if the file is removed: see [`crate::io::fs::FsFile::release_space`].
    fn hold(&self) {}

    /// Whether the file has another name. Then it belongs to an archive or a copy as well, and must not be written to.
    fn has_other_names(&self) -> bool {
        false
    }

    /// See [`DirEntry::id`].
    #[doc(hidden)]
    fn id(&self) -> Option<(u64, u64)> {
        None
    }

    /// Whether the file has no name left. Its space is freed when it is closed.
    fn is_removed(&self) -> bool {
        false
    }

    /// Removes the file from the page cache, so that the next read returns what is on the disk. After a failed sync, the page
    /// cache has data that never reached the disk.
    fn forget_cache(&self);

    /// Like [`Self::forget_cache`], for the file from `offset` on. A page that was read during a direct write may have the old
    /// content.
    #[doc(hidden)]
    fn forget_cache_from(&self, offset: u64) {
        let _ = offset;
        self.forget_cache();
    }

    /// Like [`Self::forget_cache`], for the pages that have a part of this range.
    #[doc(hidden)]
    fn forget_cached_range(&self, offset: u64, bytes: u64) {
        let _ = (offset, bytes);
    }
}

/// Reads `bytes` bytes at `offset`, or less at the end of the file.
pub(crate) fn read_vec<F: StoredFile>(file: &F, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0u8; bytes];
    let read = file.read_at(&mut buffer, offset)?;
    buffer.truncate(read);
    Ok(buffer)
}
