//! The Bloom filter of a block, with which a search skips the blocks that don't have its keys.

use std::collections::BTreeSet;

use super::notes::NoteBlock;
use crate::mix::splitmix;
use crate::payload::codec::CodecError;

/// With [`BITS_SET`], fewer than one block in a hundred is read in vain for an item.
const BYTES_PER_ITEM: usize = 2;
const BITS_SET: u64 = 4;
/// Only the prefixes up to this number of slashes are items, which limits the size of a filter.
const DEPTH_MAX: usize = 8;

/// A property that a block may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FilterItem(u64);

impl FilterItem {
    /// The block removes a key or a directory.
    pub const REMOVAL: Self = Self(0);

    /// The block changes this key.
    #[must_use]
    pub fn key(key: &[u8]) -> Self {
        Self::new(1, key)
    }

    /// The block changes a key that shares the directories of `prefix`. `None` if the prefix has no slash.
    #[must_use]
    pub fn prefix(prefix: &[u8]) -> Option<Self> {
        directories(prefix).last().map(Self::directory)
    }

    /// The block changes a key that has this name between two slashes. Only in blocks for which
    /// [`StoredBlock::has_directory_names`](super::StoredBlock::has_directory_names) is true.
    #[doc(hidden)]
    #[must_use]
    pub fn directory_name(name: &[u8]) -> Self {
        Self::new(3, name)
    }

    fn directory(directory: &[u8]) -> Self {
        Self::new(2, directory)
    }

    fn new(class: u64, bytes: &[u8]) -> Self {
        Self(class << 32 | u64::from(crc32c::crc32c(bytes)))
    }

    /// The offsets and masks of the item's bits in a filter of this length.
    fn bits(self, filter_bytes: usize) -> impl Iterator<Item = (usize, u8)> {
        (1..=BITS_SET).map(move |round| {
            let hash = splitmix(self.0, round);
            ((((hash >> 32) * filter_bytes as u64) >> 32) as usize, 1 << (hash & 7))
        })
    }

    /// Returns false only if the block with this filter doesn't have the property.
    #[must_use]
    pub fn may_be_in(self, filter: &[u8]) -> bool {
        self.bits(filter.len()).all(|(offset, mask)| filter.get(offset).is_some_and(|byte| byte & mask != 0))
    }
}

/// The prefixes of a key that end with a slash.
fn directories(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..key.len()).filter(|at| key[*at] == b'/').take(DEPTH_MAX).map(|at| &key[..=at])
}

pub(super) fn build(block: &NoteBlock, has_names: bool) -> Result<Vec<u8>, CodecError> {
    let (mut items, mut last_key, mut has_removal) = (Vec::new(), &b""[..], false);
    let mut names = BTreeSet::new();
    for entry in block.entries() {
        for note in entry?.notes() {
            let note = note?;
            let new_directories = directories(note.key).filter(|directory| !last_key.starts_with(directory));
            for directory in new_directories {
                items.push(FilterItem::directory(directory));
                names.extend(directory.rsplit(|byte| *byte == b'/').nth(1).filter(|_| has_names));
            }
            items.push(FilterItem::key(note.key));
            (last_key, has_removal) = (note.key, has_removal || note.kind.removes());
        }
    }
    items.extend(names.into_iter().map(FilterItem::directory_name));
    items.extend(has_removal.then_some(FilterItem::REMOVAL));

    let mut filter = vec![0; items.len() * BYTES_PER_ITEM];
    for item in items {
        item.bits(filter.len()).for_each(|(offset, mask)| filter[offset] |= mask);
    }
    Ok(filter)
}
