//! Chunks: buffers with the items of a snapshot that isn't written yet.

use std::sync::Arc;

use super::{Change, ITEM_HEADER_BYTES};
use crate::payload::FormatLevel;
use crate::payload::codec;
use crate::payload::item_class::ItemClass;

/// Appends an item to a chunk, a buffer of unsorted items for [`super::SnapshotWriter::push_chunk`]. The key is the concatenation of
/// `key_parts`, and `value` appends the value.
///
/// # Panics
/// If the key or the value is longer than 4 GiB.
pub fn push_item(chunk: &mut Vec<u8>, key_parts: &[&[u8]], value: impl FnOnce(&mut Vec<u8>)) {
    let start = chunk.len();
    chunk.extend_from_slice(&[0; ITEM_HEADER_BYTES]);
    key_parts.iter().for_each(|part| chunk.extend_from_slice(part));
    let key_end = chunk.len();
    value(chunk);
    assert!(chunk.len() >= key_end, "a value only appends");
    let lengths = [key_end - start - ITEM_HEADER_BYTES, chunk.len() - key_end];
    for (at, length) in lengths.into_iter().enumerate() {
        let length = u32::try_from(length).expect("keys and values are far below 4 GiB");
        chunk[start + 4 * at..start + 4 * at + 4].copy_from_slice(&length.to_le_bytes());
    }
}

/// A removal of keys that are in older layers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    Key,
    /// Removes all keys that begin with this key. The file must not have an item with exactly this key.
    Prefix,
}

/// Lengths of values in a chunk that mark a [`Removal`].
const REMOVED_KEY: u32 = u32::MAX;
const REMOVED_PREFIX: u32 = u32::MAX - 1;

/// Appends a removal to a chunk. The removal doesn't affect other items of the same file, and is ignored in a whole state.
pub fn push_removal(chunk: &mut Vec<u8>, key_parts: &[&[u8]], what: Removal) {
    let start = chunk.len();
    push_item(chunk, key_parts, |_| {});
    let mark = if what == Removal::Key { REMOVED_KEY } else { REMOVED_PREFIX };
    chunk[start + 4..start + 8].copy_from_slice(&mark.to_le_bytes());
}

/// The length of a value in a chunk that marks a shared value. Its position in [`Chunk::shared`] (u32) follows the key.
const SHARED: u32 = u32::MAX - 2;

/// A chunk whose items can share their values with the key space, so that a snapshot needs no copy of them.
#[derive(Debug, Default)]
pub struct Chunk {
    /// The encoded items.
    pub items: Vec<u8>,
    /// The values of the items from [`push_shared`].
    pub shared: Vec<Arc<[u8]>>,
}

impl Chunk {
    /// The size of the items with their shared values.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.items.len() + self.shared.iter().map(|value| value.len()).sum::<usize>()
    }
}

impl From<Vec<u8>> for Chunk {
    fn from(items: Vec<u8>) -> Self {
        Self { items, shared: Vec::new() }
    }
}

/// Appends an item to the two parts of a [`Chunk`], without copying its value.
///
/// # Panics
/// If the key is longer than 4 GiB.
pub fn push_shared(items: &mut Vec<u8>, shared: &mut Vec<Arc<[u8]>>, key: &[u8], value: Arc<[u8]>) {
    let (start, position) = (items.len(), u32::try_from(shared.len()).expect("a chunk has few items"));
    push_item(items, &[key], |out| out.extend_from_slice(&position.to_le_bytes()));
    items[start + 4..start + 8].copy_from_slice(&SHARED.to_le_bytes());
    shared.push(value);
}

/// An item in a chunk.
#[derive(Clone, Copy)]
pub(super) struct ChunkItem<'a> {
    pub(super) key: &'a [u8],
    pub(super) change: Change<'a>,
    /// The whole encoded item, without a shared value.
    pub(super) bytes: &'a [u8],
}

impl<'a> ChunkItem<'a> {
    /// Decodes the item at the start of `rest`. `shared` are the shared values of its chunk.
    ///
    /// # Panics
    /// If [`push_item`], [`push_shared`] or [`push_removal`] didn't create the bytes.
    #[inline]
    pub(super) fn first_of(rest: &'a [u8], shared: &'a [Arc<[u8]>]) -> Self {
        let length = |at: usize| u32::from_le_bytes(rest[at..at + 4].try_into().expect("four bytes"));
        let key_end = ITEM_HEADER_BYTES + length(0) as usize;
        let (change, end) = match length(4) {
            REMOVED_KEY => (Change::Removed, key_end),
            REMOVED_PREFIX => (Change::AllRemoved, key_end),
            SHARED => (Change::Put(&shared[length(key_end) as usize]), key_end + size_of::<u32>()),
            length => (Change::Put(&rest[key_end..][..length as usize]), key_end + length as usize),
        };
        Self { key: &rest[ITEM_HEADER_BYTES..key_end], change, bytes: &rest[..end] }
    }

    /// Appends the item to a chunk without shared values.
    pub(super) fn copy_to(&self, chunk: &mut Vec<u8>) {
        match self.change {
            Change::Put(value) => push_item(chunk, &[self.key], |out| out.extend_from_slice(value)),
            Change::Removed | Change::AllRemoved => chunk.extend_from_slice(self.bytes),
        }
    }

    pub(super) const fn is_removal(&self) -> bool {
        !matches!(self.change, Change::Put(_))
    }

    /// The sort key. If a key was removed and put again, the put comes first.
    pub(super) const fn order(&self) -> (&'a [u8], bool) {
        (self.key, self.is_removal())
    }

    /// Whether the item is a removal that the preceding item in the sort order makes unnecessary. `previous` is the
    /// [`Self::order`] of that item.
    ///
    /// # Panics
    /// If the items contradict each other.
    pub(super) fn is_redundant(&self, (previous_key, follows_removal): (&[u8], bool)) -> bool {
        let is_same_key = self.key == previous_key;
        assert!(!is_same_key || self.is_removal(), "two snapshot items with one key");
        assert!(!is_same_key || follows_removal || matches!(self.change, Change::Removed), "a prefix that is a key");
        is_same_key
    }
}

/// The location of an item in the chunks.
#[derive(Clone, Copy, Debug)]
struct ItemLocation {
    chunk: u32,
    key_length: u32,
    offset: usize,
}

impl ItemLocation {
    fn key(self, chunks: &[Chunk]) -> &[u8] {
        &chunks[self.chunk as usize].items[self.offset + ITEM_HEADER_BYTES..][..self.key_length as usize]
    }

    fn item(self, chunks: &[Chunk]) -> ChunkItem<'_> {
        let Chunk { items, shared } = &chunks[self.chunk as usize];
        ChunkItem::first_of(&items[self.offset..], shared)
    }
}

/// Chunks with the order of their items.
#[derive(Debug)]
pub(super) struct SortedChunks {
    chunks: Vec<Chunk>,
    /// Sorted by key.
    locations: Vec<ItemLocation>,
}

impl SortedChunks {
    /// # Panics
    /// If two items have the same key.
    pub(super) fn new(chunks: Vec<Chunk>, keeps_removals: bool) -> Self {
        let mut locations = Vec::new();
        for (number, Chunk { items, shared }) in chunks.iter().enumerate() {
            let (chunk, mut offset) = (u32::try_from(number).expect("chunks are large"), 0);
            while offset < items.len() {
                let item = ChunkItem::first_of(&items[offset..], shared);
                if keeps_removals || !item.is_removal() {
                    locations.push(ItemLocation { chunk, key_length: item.key.len() as u32, offset });
                }
                offset += item.bytes.len();
            }
        }
        let order = |location: &ItemLocation| location.item(&chunks).order();
        locations.sort_unstable_by(|a, b| a.key(&chunks).cmp(b.key(&chunks)).then_with(|| order(a).cmp(&order(b))));
        locations.dedup_by(|later, first| later.item(&chunks).is_redundant(order(first)));
        Self { chunks, locations }
    }

    pub(super) fn items(&self) -> impl Iterator<Item = ChunkItem<'_>> {
        self.locations.iter().map(|location| location.item(&self.chunks))
    }

    /// The format level that one of the items records.
    pub(super) fn level(&self) -> Option<FormatLevel> {
        let key = [ItemClass::FormatLevel as u8];
        let at = self.locations.binary_search_by(|location| location.key(&self.chunks).cmp(&key)).ok()?;
        match self.locations[at].item(&self.chunks).change {
            Change::Put(value) => codec::decode(value).ok(),
            _ => None,
        }
    }
}

/// Copies the keys and values out of chunks.
pub(crate) fn sorted_items(chunks: Vec<Vec<u8>>) -> Vec<(Vec<u8>, Vec<u8>)> {
    let copy = |item: ChunkItem<'_>| match item.change {
        Change::Put(value) => Some((item.key.to_vec(), value.to_vec())),
        Change::Removed | Change::AllRemoved => None,
    };
    SortedChunks::new(chunks.into_iter().map(Chunk::from).collect(), false).items().filter_map(copy).collect()
}
