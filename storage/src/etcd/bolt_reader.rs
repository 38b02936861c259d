//! Reads the buckets of a bbolt file in the order of their keys, with one page per level of the tree in memory.
//!
//! The file is untrusted. No allocation exceeds its length, and reading a bucket never reads more pages than the file has. The
//! list of free pages is ignored, because it only matters for writing.

use std::io;
use std::ops::Range;

use super::bolt::{
    BUCKET_HEAD_BYTES, ELEMENT_BYTES, IS_BUCKET, MAGIC, META_BYTES, PAGE_HEAD_BYTES, VERSION, checksum, kind,
};
use crate::io::medium::{StoredFile, read_vec};

/// Even a tree with a billion keys has fewer than ten levels.
const DEPTH_MAX: usize = 32;
const PAGE_BYTES_MIN: u64 = 1024;
/// The largest page size is [`PAGE_BYTES_MIN`], doubled this number of times.
const PAGE_DOUBLINGS_MAX: u32 = 14;

/// The reason why a file can't be read.
#[derive(Debug, thiserror::Error)]
pub enum BoltFault {
    #[error("it has no valid meta page: it is no bbolt file, or damaged")]
    NoMeta,
    #[error("it ends before its last page")]
    Cut,
    /// The content of a page is invalid.
    #[error("page {page} {what}: the file is damaged")]
    Page {
        /// 0 for an inline page of a bucket.
        page: u64,
        what: &'static str,
    },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// An open bbolt file.
#[derive(Clone, Debug)]
pub struct BoltReader<F> {
    file: F,
    pub(super) page_bytes: u64,
    root: u64,
    pages: u64,
    pub(super) transaction: u64,
    /// Which of the two meta pages are valid.
    pub(super) has_meta: [bool; 2],
}

impl<F: StoredFile> BoltReader<F> {
    /// Finds the newest valid meta page. `bytes` is the length of the database in the file.
    pub fn open(file: F, bytes: u64) -> Result<Self, BoltFault> {
        match Self::open_rest(file, bytes)? {
            (found, false) => Ok(found),
            (_, true) => Err(BoltFault::Cut),
        }
    }

    /// Like [`Self::open`], but accepts a file that lacks its last pages, and returns whether it does.
    pub(super) fn open_rest(file: F, bytes: u64) -> Result<(Self, bool), BoltFault> {
        let (mut newest, mut has_meta) = (None::<Self>, [false; 2]);
        // The offset of the second meta page is the page size. The first meta page, which contains this size, may be damaged,
        // so all possible sizes are tried.
        for at in std::iter::once(0).chain((0..=PAGE_DOUBLINGS_MAX).map(|doublings| PAGE_BYTES_MIN << doublings)) {
            let meta = read_vec(&file, at + PAGE_HEAD_BYTES as u64, META_BYTES + 8)?;
            if meta.len() < META_BYTES + 8
                || (word32(&meta, 0), word32(&meta, 4)) != (MAGIC, VERSION)
                || word64(&meta, META_BYTES) != checksum(&meta[..META_BYTES])
            {
                continue;
            }
            let page_bytes = u64::from(word32(&meta, 8));
            let is_page_size = page_bytes.is_power_of_two() && page_bytes >= PAGE_BYTES_MIN;
            let (root, pages, transaction) = (word64(&meta, 16), word64(&meta, 40), word64(&meta, 48));
            if is_page_size && (at == 0 || at == page_bytes) {
                has_meta[usize::from(at > 0)] = true;
                if newest.as_ref().is_none_or(|other| other.transaction < transaction) {
                    newest = Some(Self { file: file.clone(), page_bytes, root, pages, transaction, has_meta });
                }
            }
        }

        let found = newest.ok_or(BoltFault::NoMeta)?;
        let pages = found.pages.min(bytes / found.page_bytes);
        let is_cut = pages < found.pages;
        Ok((Self { pages, has_meta, ..found }, is_cut))
    }

    /// The size of all pages.
    pub const fn bytes(&self) -> u64 {
        self.pages * self.page_bytes
    }

    /// Iterates over the buckets. The value of each item is the argument for [`BoltReader::items`].
    pub fn buckets(&self) -> Result<Items<'_, F>, BoltFault> {
        Ok(Items { file: self, cursor: self.cursor_of_tree(self.root)?, last: None })
    }

    /// Iterates over the items of a bucket.
    pub fn items(&self, bucket: &[u8]) -> Result<Items<'_, F>, BoltFault> {
        Ok(Items { file: self, cursor: self.cursor(bucket)?, last: None })
    }

    /// The position before the first item of a bucket.
    pub(super) fn cursor(&self, bucket: &[u8]) -> Result<Cursor, BoltFault> {
        let Some((head, inline)) = bucket.split_at_checked(BUCKET_HEAD_BYTES) else {
            return Err(BoltFault::Page { page: 0, what: "is too short for a bucket" });
        };
        match word64(head, 0) {
            0 => Ok(Cursor { nodes: vec![TreePage::new(0, inline.to_vec())?], left: self.pages }),
            root => self.cursor_of_tree(root),
        }
    }

    /// The position before the last item whose key isn't greater than `key`, or else before the first item.
    pub(super) fn seek(&self, bucket: &[u8], key: &[u8]) -> Result<Cursor, BoltFault> {
        let mut cursor = self.cursor(bucket)?;
        while let Some(node) = cursor.nodes.last_mut() {
            node.next = (0..node.count).rfind(|number| node.key(*number).is_some_and(|own| own <= key)).unwrap_or(0);
            if node.is_leaf || node.count == 0 {
                break;
            }
            cursor.step(self)?;
        }
        Ok(cursor)
    }

    /// The number of the page in the file. Inline pages are inside the page with the buckets.
    pub(super) const fn page_in_file(&self, page: u64) -> u64 {
        if page == 0 { self.root } else { page }
    }

    fn cursor_of_tree(&self, root: u64) -> Result<Cursor, BoltFault> {
        let mut left = self.pages;
        let node = self.node(root, &mut left)?;
        Ok(Cursor { nodes: vec![node], left })
    }

    /// Reads a page and the pages that continue it. `left` is the number of pages that may still be read.
    fn node(&self, id: u64, left: &mut u64) -> Result<TreePage, BoltFault> {
        let fault = |what| Err(BoltFault::Page { page: id, what });
        if id < 2 || id >= self.pages {
            return fault("does not exist, but another page refers to it");
        }

        let read = |pages: u64| read_vec(&self.file, id * self.page_bytes, (pages * self.page_bytes) as usize);
        let mut bytes = read(1)?;
        if (bytes.len() as u64) < self.page_bytes || word64(&bytes, 0) != id {
            return fault("is incomplete, or has the number of another page");
        }

        let pages = 1 + u64::from(word32(&bytes, 12));
        if pages > self.pages - id {
            return fault("is longer than the file");
        }

        // A damaged length must not use up the pages of the rest of the tree.
        let pages = pages.min(used_bytes(&bytes).map_or(pages, |used| used.div_ceil(self.page_bytes)));
        match left.checked_sub(pages) {
            Some(rest) => *left = rest,
            None => return fault("is in the tree more than once"),
        }

        if pages > 1 {
            bytes = read(pages)?;
            if (bytes.len() as u64) < pages * self.page_bytes {
                return Err(BoltFault::Cut);
            }
        }
        TreePage::new(id, bytes)
    }
}

/// The end of the last item of a leaf or a branch, if its element is in `first`, the first page.
fn used_bytes(first: &[u8]) -> Option<u64> {
    let at = PAGE_HEAD_BYTES + usize::from(word16(first, 10).saturating_sub(1)) * ELEMENT_BYTES;
    let element = first.get(at..at + ELEMENT_BYTES)?;
    let lengths = if word16(first, 8) == kind::LEAF { 1..4 } else { 0..2 };
    Some(at as u64 + lengths.map(|number| u64::from(word32(element, 4 * number))).sum::<u64>())
}

/// A page between the root and the current item.
#[derive(Debug)]
struct TreePage {
    id: u64,
    bytes: Vec<u8>,
    next: usize,
    count: usize,
    is_leaf: bool,
}

/// The location of an item in its page.
struct ItemRange {
    flags: u32,
    key: Range<usize>,
    value: Range<usize>,
}

impl TreePage {
    fn new(id: u64, bytes: Vec<u8>) -> Result<Self, BoltFault> {
        let fault = |what| Err(BoltFault::Page { page: id, what });
        if bytes.len() < PAGE_HEAD_BYTES {
            return fault("is too short");
        }
        let (found, count) = (word16(&bytes, 8), usize::from(word16(&bytes, 10)));
        if found != kind::LEAF && found != kind::BRANCH {
            return fault("is neither a branch nor a leaf");
        }
        if PAGE_HEAD_BYTES + count * ELEMENT_BYTES > bytes.len() {
            return fault("has more elements than room");
        }
        Ok(Self { id, bytes, next: 0, count, is_leaf: found == kind::LEAF })
    }

    fn key(&self, number: usize) -> Option<&[u8]> {
        let at = PAGE_HEAD_BYTES + number * ELEMENT_BYTES;
        let word = |number: usize| word32(&self.bytes, at + 4 * (number + usize::from(self.is_leaf))) as usize;
        self.bytes.get(at + word(0)..)?.get(..word(1))
    }

    /// Decodes the element at `at` of a leaf page.
    fn element(&self, at: usize) -> Result<ItemRange, BoltFault> {
        let word = |number: usize| word32(&self.bytes, at + 4 * number) as usize;
        let key_at = at + word(1);
        let value_at = key_at + word(2);
        let end = value_at + word(3);
        if end > self.bytes.len() {
            return Err(BoltFault::Page { page: self.id, what: "has an item that exceeds the page" });
        }
        Ok(ItemRange { flags: word32(&self.bytes, at), key: key_at..value_at, value: value_at..end })
    }
}

/// An item of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    pub is_bucket: bool,
}

/// Iterates over the items of a bucket.
#[derive(Debug)]
pub struct Items<'f, F> {
    file: &'f BoltReader<F>,
    cursor: Cursor,
    /// The key of the last returned item, to check that keys are in order.
    last: Option<Vec<u8>>,
}

impl<F: StoredFile> Items<'_, F> {
    /// The next item. After an error, the iterator must not be used any longer.
    #[expect(clippy::should_implement_trait, reason = "items borrow from the iterator")]
    pub fn next(&mut self) -> Result<Option<Item<'_>>, BoltFault> {
        let Some((page, item)) = self.cursor.next(self.file)? else { return Ok(None) };
        if self.last.as_ref().is_some_and(|last| last.as_slice() >= item.key) {
            return Err(BoltFault::Page { page, what: "breaks the order of keys" });
        }
        item.key.clone_into(self.last.get_or_insert_default());
        Ok(Some(item))
    }
}

/// A position in a bucket. The default is the end.
#[derive(Debug, Default)]
pub(super) struct Cursor {
    /// The pages from the root to the current item.
    nodes: Vec<TreePage>,
    /// The number of pages that may still be read.
    left: u64,
}

impl Cursor {
    /// The next item and its page, without a check of the order. After an error, the cursor is behind the damaged page or item.
    pub fn next<F: StoredFile>(&mut self, file: &BoltReader<F>) -> Result<Option<(u64, Item<'_>)>, BoltFault> {
        while !self.nodes.is_empty() {
            if let Some(ItemRange { flags, key, value }) = self.step(file)? {
                let TreePage { id, bytes, .. } = self.nodes.last().expect("the item is in this page");
                return Ok(Some((
                    *id,
                    Item { key: &bytes[key], value: &bytes[value], is_bucket: flags & IS_BUCKET != 0 },
                )));
            }
        }
        Ok(None)
    }

    /// Passes an element of the lowest page, or leaves that page.
    fn step<F: StoredFile>(&mut self, file: &BoltReader<F>) -> Result<Option<ItemRange>, BoltFault> {
        let Some(node) = self.nodes.last_mut().filter(|node| node.next < node.count) else {
            self.nodes.pop();
            return Ok(None);
        };

        let at = PAGE_HEAD_BYTES + node.next * ELEMENT_BYTES;
        node.next += 1;
        if node.is_leaf {
            return node.element(at).map(Some);
        }

        let (id, child) = (node.id, word64(&node.bytes, at + 8));
        if self.nodes.len() == DEPTH_MAX {
            return Err(BoltFault::Page { page: id, what: "is too deep in the tree" });
        }
        self.nodes.push(file.node(child, &mut self.left)?);
        Ok(None)
    }
}

fn word16(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

fn word32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn word64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
