//! Writes a bbolt file from buckets and keys in ascending order. Complete pages are appended to a buffer of the caller, which
//! may be emptied between calls. Only one page per level of the tree is kept in memory.
//!
//! The first two pages contain the root and the number of pages, which are only known at the end. So the caller writes the same
//! items twice, and passes the [`Shape`] that the first writer returns to the second one.
//!
//! Equal items result in equal bytes. The shape also stays the same if an item's key of odd length takes one byte from its value,
//! so the second writer may get one of etcd's deletions in place of a version.
//!
//! When bbolt changes the file, it relies on these rules:
//! - Every branch page has at least [`CHILDREN_MIN`] children, even the last one of its level.
//! - A branch page contains the first key of each child.

use super::bolt::{
    BUCKET_HEAD_BYTES, ELEMENT_BYTES, IS_BUCKET, MAGIC, NO_FREE_LIST, PAGE_BYTES, PAGE_HEAD_BYTES, Shape, VERSION,
    checksum, kind,
};

/// A bucket whose only page isn't longer than this is stored inline, as by bbolt.
const INLINE_BYTES_MAX: usize = PAGE_BYTES / 4;
/// bbolt merges a page that has become too small with its neighbor, and panics if there is none.
const CHILDREN_MIN: usize = 2;
/// bbolt's leaves have at least this many items, so that long ones share their last page.
const ITEMS_MIN: usize = 2;
/// At most this fraction of a leaf is unused. etcd's quota counts the size of the file, and the leaves that bbolt has merged can be
/// fuller than new ones.
const UNUSED_DIVISOR: usize = 16;

/// An item of a leaf page, or a child of a branch page. [`PageBuilder::bytes`] contains the key and the value.
#[derive(Debug)]
struct PageElement {
    flags: u32,
    child: u64,
    key_length: u32,
    value_length: u32,
}

/// The elements of a page that isn't written yet.
#[derive(Debug, Default)]
struct PageBuilder {
    elements: Vec<PageElement>,
    /// All keys and values without gaps.
    bytes: Vec<u8>,
}

impl PageBuilder {
    const fn length(&self) -> usize {
        PAGE_HEAD_BYTES + self.elements.len() * ELEMENT_BYTES + self.bytes.len()
    }

    /// Whether an item of this length should be added to a leaf. The leaf takes further pages instead of leaving much unused.
    const fn takes_item(&self, more: usize) -> bool {
        let size = self.length().next_multiple_of(PAGE_BYTES);
        let unused = size - self.length();
        self.elements.len() < ITEMS_MIN || ELEMENT_BYTES + more <= unused || unused > size / UNUSED_DIVISOR
    }

    /// Whether a child fits into a branch page. The lengths of keys count as even.
    fn has_room_for_child(&self, key: &[u8]) -> bool {
        let odd_keys = self.elements.iter().filter(|element| element.key_length % 2 == 1).count();
        self.length() + ELEMENT_BYTES + odd_keys + key.len().next_multiple_of(2) <= PAGE_BYTES
    }

    fn push(&mut self, flags: u32, child: u64, key: &[u8], value: &[&[u8]]) {
        let value_length = value.iter().map(|part| part.len()).sum();
        let [key_length, value_length] =
            [key.len(), value_length].map(|length| u32::try_from(length).expect("keys and values are far below 4 GiB"));
        self.elements.push(PageElement { flags, child, key_length, value_length });
        self.bytes.extend_from_slice(key);
        value.iter().for_each(|part| self.bytes.extend_from_slice(part));
    }

    /// Removes the last child of a branch page, and returns its page number and key.
    fn pop_child(&mut self) -> (u64, Vec<u8>) {
        let PageElement { child, key_length, .. } = self.elements.pop().expect("the page has children");
        (child, self.bytes.split_off(self.bytes.len() - key_length as usize))
    }

    fn write(&self, id: u64, kind_of_page: u16, out: &mut Vec<u8>) {
        let further = (self.length().div_ceil(PAGE_BYTES) - 1) as u32;
        let count = u16::try_from(self.elements.len()).expect("a page has fewer than 65,536 elements");
        out.extend_from_slice(&id.to_le_bytes());
        out.extend_from_slice(&kind_of_page.to_le_bytes());
        out.extend_from_slice(&count.to_le_bytes());
        out.extend_from_slice(&further.to_le_bytes());
        // The offset of an element's key from the start of that element.
        let mut position = (self.elements.len() * ELEMENT_BYTES) as u32;
        for &PageElement { flags, child, key_length, value_length } in &self.elements {
            if kind_of_page == kind::LEAF {
                [flags, position, key_length, value_length]
                    .iter()
                    .for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
            } else {
                [position, key_length].iter().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
                out.extend_from_slice(&child.to_le_bytes());
            }
            position = position + key_length + value_length - ELEMENT_BYTES as u32;
        }
        out.extend_from_slice(&self.bytes);
    }
}

#[derive(Debug)]
pub struct BoltWriter {
    /// The number of the next page.
    next: u64,
    buckets: PageBuilder,
    /// The current leaf page, and the branch pages above it.
    levels: Vec<PageBuilder>,
}

impl BoltWriter {
    /// Begins a file. The first of the two writers gets any `shape`.
    #[must_use]
    pub fn begin(shape: Shape, out: &mut Vec<u8>) -> Self {
        for id in 0..2_u64 {
            let mut meta = Vec::with_capacity(PAGE_BYTES);
            let words = [MAGIC, VERSION, PAGE_BYTES as u32, 0];
            words.iter().for_each(|word| meta.extend_from_slice(&word.to_le_bytes()));
            // Both meta pages are equal except for the transaction.
            let words = [shape.root, 0, NO_FREE_LIST, shape.pages, 2 - id];
            words.iter().for_each(|word| meta.extend_from_slice(&word.to_le_bytes()));
            let sum = checksum(&meta);
            out.extend_from_slice(&id.to_le_bytes());
            out.extend_from_slice(&kind::META.to_le_bytes());
            out.extend_from_slice(&[0; 6]);
            meta.extend_from_slice(&sum.to_le_bytes());
            meta.resize(PAGE_BYTES - PAGE_HEAD_BYTES, 0);
            out.extend_from_slice(&meta);
        }
        Self { next: 2, buckets: PageBuilder::default(), levels: vec![PageBuilder::default()] }
    }

    /// Adds an item to the current bucket. Its key must be greater than the previous one.
    pub fn put(&mut self, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        if !self.levels[0].takes_item(key.len() + value.len()) {
            self.end_page(0, out);
        }
        self.levels[0].push(0, 0, key, &[value]);
    }

    /// Ends the current bucket, and gives it a name, which must be greater than the previous one.
    pub fn end_bucket(&mut self, name: &[u8], out: &mut Vec<u8>) {
        let mut head = [0; BUCKET_HEAD_BYTES];
        let mut inline = Vec::new();
        if self.levels.len() == 1 && self.levels[0].length() <= INLINE_BYTES_MAX {
            std::mem::take(&mut self.levels[0]).write(0, kind::LEAF, &mut inline);
        } else {
            head[..8].copy_from_slice(&self.end_tree(out).to_le_bytes());
        }
        self.buckets.push(IS_BUCKET, 0, name, &[&head, &inline]);
    }

    /// Completes the file after the last bucket.
    #[must_use]
    pub fn finish(mut self, out: &mut Vec<u8>) -> Shape {
        let buckets = std::mem::take(&mut self.buckets);
        let root = self.write(&buckets, kind::LEAF, out);
        Shape { root, pages: self.next }
    }

    /// Adds a child to the branch page of a level. A full page leaves its last child to the next page, which then has enough
    /// children even if no more follow. With very long keys, a page may become longer than [`PAGE_BYTES`] for the same reason.
    fn add_child(&mut self, level: usize, child: u64, key: &[u8], out: &mut Vec<u8>) {
        let node = &mut self.levels[level];
        if node.elements.len() > CHILDREN_MIN && !node.has_room_for_child(key) {
            let (last, last_key) = node.pop_child();
            self.end_page(level, out);
            self.levels[level].push(0, last, &last_key, &[]);
        }
        self.levels[level].push(0, child, key, &[]);
    }

    /// Writes the current page of a level, and adds it to its parent.
    fn end_page(&mut self, level: usize, out: &mut Vec<u8>) {
        let node = std::mem::take(&mut self.levels[level]);
        let id = self.write(&node, if level == 0 { kind::LEAF } else { kind::BRANCH }, out);
        if self.levels.len() == level + 1 {
            self.levels.push(PageBuilder::default());
        }
        let first = node.elements[0].key_length as usize;
        self.add_child(level + 1, id, &node.bytes[..first], out);
    }

    /// Writes the remaining pages of a bucket. Returns the number of its root page.
    fn end_tree(&mut self, out: &mut Vec<u8>) -> u64 {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            if !self.levels[level].elements.is_empty() {
                self.end_page(level, out);
            }
            level += 1;
        }
        let root =
            std::mem::replace(&mut self.levels, vec![PageBuilder::default()]).pop().expect("the first level exists");
        self.write(&root, if level == 0 { kind::LEAF } else { kind::BRANCH }, out)
    }

    fn write(&mut self, node: &PageBuilder, kind_of_page: u16, out: &mut Vec<u8>) -> u64 {
        let (id, length) = (self.next, node.length());
        let pages = length.div_ceil(PAGE_BYTES);
        node.write(id, kind_of_page, out);
        out.resize(out.len() + pages * PAGE_BYTES - length, 0);
        self.next += pages as u64;
        id
    }
}
