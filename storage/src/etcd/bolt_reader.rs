//! Reads the buckets of a bbolt file in the order of their keys, with one page per level of the tree in memory.
//!
//! The file is untrusted. No allocation exceeds its length, and reading a bucket never reads more pages than the file has. The
//! list of free pages is ignored, because it only matters for writing.

use std::cmp::Reverse;
use std::io;
use std::ops::Range;

use super::bolt::{
    BUCKET_HEAD_BYTES, ELEMENT_BYTES, IS_BUCKET, MAGIC, META_BYTES, NO_FREE_LIST, PAGE_HEAD_BYTES, VERSION, checksum,
    kind,
};
use crate::io::medium::{StoredFile, read_vec};

/// Even a tree with a billion keys has fewer than ten levels.
pub(super) const DEPTH_MAX: usize = 32;
const PAGE_BYTES_MIN: u64 = 1024;
/// The largest page size is [`PAGE_BYTES_MIN`], doubled this number of times.
const PAGE_DOUBLINGS_MAX: u32 = 14;

/// The page sizes that a file can have.
pub(super) fn page_sizes() -> impl Iterator<Item = u64> {
    (0..=PAGE_DOUBLINGS_MAX).map(|doublings| PAGE_BYTES_MIN << doublings)
}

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
    pub(super) file: F,
    pub(super) page_bytes: u64,
    pub(super) root: u64,
    pub(super) free_list: u64,
    pub(super) pages: u64,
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
        Self::open_each(file, bytes)?.into_iter().next().ok_or(BoltFault::NoMeta)
    }

    /// The result of [`Self::open_rest`] for each valid meta page, the newest one first.
    pub(super) fn open_each(file: F, bytes: u64) -> io::Result<Vec<(Self, bool)>> {
        let (mut found, mut has_meta) = (Vec::new(), [false; 2]);
        // The offset of the second meta page is the page size. The first meta page, which contains this size, may be damaged,
        // so all possible sizes are tried.
        for at in std::iter::once(0).chain(page_sizes()) {
            let meta = read_vec(&file, at + PAGE_HEAD_BYTES as u64, META_BYTES + 8)?;
            if meta.len() < META_BYTES + 8
                || (word32(&meta, 0), word32(&meta, 4)) != (MAGIC, VERSION)
                || word64(&meta, META_BYTES) != checksum(&meta[..META_BYTES])
            {
                continue;
            }

            let page_bytes = u64::from(word32(&meta, 8));
            let is_page_size = page_bytes.is_power_of_two() && page_bytes >= PAGE_BYTES_MIN;
            if is_page_size && (at == 0 || at == page_bytes) {
                has_meta[usize::from(at > 0)] = true;
                let [root, free_list, pages, transaction] = [16, 32, 40, 48].map(|at| word64(&meta, at));
                let whole = Self::without_meta(file.clone(), bytes, page_bytes);
                let is_cut = whole.pages < pages;
                found.push((Self { root, free_list, pages: pages.min(whole.pages), transaction, ..whole }, is_cut));
            }
        }

        found.iter_mut().for_each(|(reader, _)| reader.has_meta = has_meta);
        found.sort_by_key(|(reader, _)| Reverse(reader.transaction));
        Ok(found)
    }

    /// A reader of all pages, which has no root.
    pub(super) fn without_meta(file: F, bytes: u64, page_bytes: u64) -> Self {
        let pages = bytes / page_bytes;
        Self { file, page_bytes, root: 0, free_list: NO_FREE_LIST, pages, transaction: 0, has_meta: [false; 2] }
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
        let mut left = self.pages;
        Ok(Cursor { nodes: vec![self.root_of(bucket, &mut left)?], left })
    }

    /// The highest page of a bucket. See [`Self::node`] for `left`.
    pub(super) fn root_of(&self, bucket: &[u8], left: &mut u64) -> Result<TreePage, BoltFault> {
        let Some((head, inline)) = bucket.split_at_checked(BUCKET_HEAD_BYTES) else {
            return Err(BoltFault::Page { page: 0, what: "is too short for a bucket" });
        };
        match word64(head, 0) {
            0 => TreePage::new(0, inline.to_vec()),
            root => self.node(root, left),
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
    pub(super) fn node(&self, id: u64, left: &mut u64) -> Result<TreePage, BoltFault> {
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
pub(super) struct TreePage {
    pub id: u64,
    pub bytes: Vec<u8>,
    next: usize,
    pub count: usize,
    pub is_leaf: bool,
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

    /// The number of pages that continue this one.
    pub fn further_pages(&self) -> u64 {
        word32(&self.bytes, 12).into()
    }

    /// The page that an element of a branch refers to.
    pub fn child(&self, number: usize) -> u64 {
        word64(&self.bytes, PAGE_HEAD_BYTES + number * ELEMENT_BYTES + 8)
    }

    /// An element of a leaf.
    pub fn item(&self, number: usize) -> Result<Item<'_>, BoltFault> {
        self.element(PAGE_HEAD_BYTES + number * ELEMENT_BYTES).map(|range| self.item_at(range))
    }

    fn item_at(&self, ItemRange { flags, key, value }: ItemRange) -> Item<'_> {
        Item { key: &self.bytes[key], value: &self.bytes[value], is_bucket: flags & IS_BUCKET != 0 }
    }

    pub fn key(&self, number: usize) -> Option<&[u8]> {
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
            if let Some(range) = self.step(file)? {
                let page = self.nodes.last().expect("the item is in this page");
                return Ok(Some((page.id, page.item_at(range))));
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

        let number = node.next;
        node.next += 1;
        if node.is_leaf {
            return node.element(PAGE_HEAD_BYTES + number * ELEMENT_BYTES).map(Some);
        }

        let (id, child) = (node.id, node.child(number));
        if self.nodes.len() == DEPTH_MAX {
            return Err(BoltFault::Page { page: id, what: "is too deep in the tree" });
        }
        self.nodes.push(file.node(child, &mut self.left)?);
        Ok(None)
    }
}

pub(super) fn word16(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

pub(super) fn word32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(super) fn word64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
