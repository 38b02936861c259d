//! The layout of a bbolt file: etcd's database `member/snap/db`, and its snapshots.
//!
//! ```text
//! page     id u64, kind u16, elements u16, further pages u32 | elements of 16 bytes | keys and values
//! leaf     flags u32, position u32, key length u32, value length u32
//! branch   position u32, key length u32, child u64
//! meta     magic, version, page length, flags (u32) | root, sequence, free list, pages, transaction, checksum (u64)
//! bucket   root page u64, sequence u64. If the root page is 0, the only page of the bucket follows
//! ```
//!
//! Numbers are little-endian. The position of a key is relative to its element. Pages 0 and 1 are meta pages. Of the
//! valid ones, only the page with the later transaction is used. Its root page contains all buckets.

/// The page size of files that ringd writes.
pub const PAGE_BYTES: usize = 4096;

pub(crate) const MAGIC: u32 = 0xED0C_DAED;
/// bbolt has had no other version.
pub(crate) const VERSION: u32 = 2;
pub(crate) const PAGE_HEAD_BYTES: usize = 16;
pub(crate) const ELEMENT_BYTES: usize = 16;
/// The bytes of a meta page that its checksum covers.
pub(crate) const META_BYTES: usize = 56;
/// The bytes of a bucket before its inline page.
pub(crate) const BUCKET_HEAD_BYTES: usize = 16;
/// The flag of an element whose value is a bucket.
pub(crate) const IS_BUCKET: u32 = 1;
/// Replaces the page number of the list of free pages. bbolt then finds the free pages itself.
pub(crate) const NO_FREE_LIST: u64 = u64::MAX;

/// The kinds of pages.
pub(crate) mod kind {
    pub const BRANCH: u16 = 1;
    pub const LEAF: u16 = 2;
    pub const META: u16 = 4;
    pub const FREE_LIST: u16 = 16;
}

/// The fields of the meta pages that depend on the content of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// The number of the page that contains all buckets.
    pub root: u64,
    /// The number of pages.
    pub pages: u64,
}

impl Shape {
    /// The length of a file written by [`crate::etcd::bolt_writer`].
    pub const fn bytes(self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// The checksum of a meta page, which is FNV-1a.
pub(crate) fn checksum(meta: &[u8]) -> u64 {
    meta.iter().fold(0xcbf2_9ce4_8422_2325, |sum, &byte| (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}
