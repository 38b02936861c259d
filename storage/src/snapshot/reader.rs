//! Reads single snapshot files, and the state of a snapshot that consists of several. All files are untrusted.

use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::footer::{self, BlockEntry, META_BYTES_MAX};
use super::values::{OnDamage, ValueError, ValueReader, detached_class};
use super::{
    BLOCK_HEADER_BYTES, Change, IS_OUTSIDE, ITEM_HEADER_BYTES, REFERENCE_BYTES, SNAPSHOT_MAGIC, SNAPSHOT_VERSION,
    SNAPSHOT_VERSION_MAX, SnapshotError, SnapshotFault, SnapshotMeta, TRAILER_BYTES, block_crc, level_of_version,
    snapshot_name,
};
use crate::ids::Revision;
use crate::io::medium::{Access, Medium, StoredFile, read_vec};
use crate::payload::FormatLevel;
use crate::payload::codec;
use crate::payload::detached::{Locations, ValueLocation, ValueRecord, push_locations, split, values_in};
use crate::payload::item_class::ItemClass;
use crate::payload::key_value::KeyValueRecord;
use crate::payload::v3::{RevisionsRecord, split_version_key};

/// Number of blocks that the device reads ahead if the values between them aren't read.
const BLOCKS_AHEAD: usize = 16;

/// An open snapshot file, which has a whole state or a layer. The checksum of its footer is correct.
#[derive(Debug)]
pub struct LayerReader<F: StoredFile> {
    file: F,
    path: String,
    version: u32,
    meta: SnapshotMeta,
    blocks: Vec<BlockEntry>,
    bytes: u64,
}

fn word32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn word64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

impl<F: StoredFile> LayerReader<F> {
    /// Opens a file, and reads its footer.
    pub fn open<M: Medium<File = F>>(medium: &M, name: &str) -> Result<Self, SnapshotError> {
        let path = medium.path_of(name);
        let mut at = 0;
        Self::read_footer(medium, name, &path, &mut at).map_err(|fault| SnapshotError { file: path, offset: at, fault })
    }

    fn read_footer<M: Medium<File = F>>(
        medium: &M,
        name: &str,
        path: &str,
        at: &mut u64,
    ) -> Result<Self, SnapshotFault> {
        let file = medium.open(name, Access::Read)?;
        file.hold();
        let bytes = file.len_bytes()?;
        *at = bytes.checked_sub(TRAILER_BYTES as u64).ok_or(SnapshotFault::Magic)?;
        let trailer = read_vec(&file, *at, TRAILER_BYTES)?;
        if trailer.len() != TRAILER_BYTES || trailer[24..] != SNAPSHOT_MAGIC {
            return Err(SnapshotFault::Magic);
        }

        let version = word32(&trailer, 20);
        if !(SNAPSHOT_VERSION..=SNAPSHOT_VERSION_MAX).contains(&version) {
            return Err(SnapshotFault::Version(version));
        }

        let (footer_at, footer_length) = (word64(&trailer, 0), word64(&trailer, 8));
        // The length must be plausible, because a sparse file can have any length. The index entry of a block is shorter than
        // the block, which contains the same key.
        let is_plausible = footer_length <= footer_at.saturating_add(META_BYTES_MAX);
        if footer_at.checked_add(footer_length) != Some(*at) || !is_plausible {
            return Err(SnapshotFault::Layout("trailer"));
        }

        *at = footer_at;
        let (meta, blocks) = footer::read(&file, version, footer_at..footer_at + footer_length, &trailer)?;
        Ok(Self { file, path: path.to_owned(), version, meta, blocks, bytes })
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    pub const fn file(&self) -> &F {
        &self.file
    }

    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// The version of the file format.
    pub const fn version(&self) -> u32 {
        self.version
    }

    /// The format level of the state. Level 2 may also mean level 1.
    pub const fn format_level(&self) -> FormatLevel {
        level_of_version(self.version)
    }

    /// The length of the file.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether both files are copies of one file: the same member wrote them at the same time, and their block indexes are equal.
    #[must_use]
    pub fn is_copy_of(&self, other: &Self) -> bool {
        (&self.meta, &self.blocks, self.bytes) == (&other.meta, &other.blocks, other.bytes)
    }

    /// The number of blocks.
    pub fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// The offset of a block, or the length of the file after the last block.
    fn block_offset(&self, number: usize) -> u64 {
        self.blocks.get(number).map_or(self.bytes, |entry| entry.offset)
    }

    /// Reads a block into `buffer`, and verifies its checksum. This doesn't read the values outside of the block.
    ///
    /// # Panics
    /// If there is no such block.
    fn read_block<'b>(&self, number: usize, buffer: &'b mut Vec<u8>) -> Result<Items<'b>, SnapshotError> {
        let entry = &self.blocks[number];
        let fail = |fault| SnapshotError { file: self.path.clone(), offset: entry.offset, fault };
        buffer.resize(entry.length as usize, 0);
        let read = self.file.read_at(buffer, entry.offset).map_err(|e| fail(e.into()))?;
        if read != buffer.len() || block_crc(entry.offset, buffer) != word32(buffer, 0) {
            return Err(fail(SnapshotFault::Crc("block")));
        }
        let length = word32(buffer, 4) as usize;
        if length != buffer.len() - BLOCK_HEADER_BYTES || word32(buffer, 8) != entry.items || word32(buffer, 12) != 0 {
            return Err(fail(SnapshotFault::Layout("block header")));
        }
        let items = Items { rest: &buffer[BLOCK_HEADER_BYTES..], left: entry.items };
        if items.clone().next().is_none_or(|first| first.is_none_or(|(key, ..)| !entry.begins_with(key))) {
            return Err(fail(SnapshotFault::Layout("block's first key")));
        }
        Ok(items)
    }

    /// Reads the first key of a block.
    pub(super) fn first_key(&self, number: usize) -> Result<Vec<u8>, SnapshotError> {
        let mut buffer = Vec::new();
        let first = self.read_block(number, &mut buffer)?.next().flatten();
        first.map(|(key, ..)| key.to_vec()).ok_or_else(|| self.fault(number, "block"))
    }

    /// Announces that blocks are read from this one on, without the values between them.
    fn expect_blocks(&self, number: usize) {
        if number == 0 {
            self.file.expect_random_reads();
        }
        let first = if number == 0 { 0 } else { number + BLOCKS_AHEAD - 1 };
        for entry in self.blocks.iter().take(number + BLOCKS_AHEAD).skip(first) {
            self.file.expect_read(entry.offset, entry.length.into());
        }
    }

    /// The error for an invalid block, or for the whole file if there is no such block.
    fn fault(&self, number: usize, what: &'static str) -> SnapshotError {
        let offset = self.blocks.get(number).map_or(0, |entry| entry.offset);
        SnapshotError { file: self.path.clone(), offset, fault: SnapshotFault::Layout(what) }
    }

    pub(super) fn value_error(&self, ValueError { location, fault }: ValueError) -> SnapshotError {
        SnapshotError { file: self.path.clone(), offset: location.offset, fault }
    }

    /// Calls `visit` for each item of the file.
    pub fn for_each<E: From<SnapshotError>>(
        &self,
        mut visit: impl FnMut(&[u8], Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.visit_blocks(0..self.blocks.len(), Some(OnDamage::Fail), &mut visit)
    }

    /// Like [`LayerReader::for_each`], but doesn't read the values outside of the blocks. Items have the locations of these
    /// values instead ([`crate::payload::detached`]), in which the file has the number 0.
    pub fn for_each_with_locations<E: From<SnapshotError>>(
        &self,
        mut visit: impl FnMut(&[u8], Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.visit_blocks(0..self.blocks.len(), None, &mut visit)
    }

    /// Calls `visit` for each item of a block. A damaged block doesn't affect others, and a damaged value only affects its
    /// item: the error follows after the other items.
    ///
    /// # Panics
    /// If there is no such block.
    pub fn for_each_in_block<E: From<SnapshotError>>(
        &self,
        number: usize,
        visit: &mut impl FnMut(&[u8], Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut values, mut first_error) = (ValueReader::new([(0, self.file.clone())], OnDamage::Fail), None);
        self.visit_blocks(number..number + 1, None, &mut |key, change| {
            let Change::Put(item) = change else { return visit(key, change) };
            match values.fill(key, item) {
                Ok(item) => visit(key, Change::Put(item)),
                Err(error) => {
                    first_error.get_or_insert(error);
                    Ok(())
                }
            }
        })?;
        first_error.map_or(Ok(()), |error| Err(self.value_error(error).into()))
    }

    /// Calls `visit` for each item of some blocks. Reads the values outside of the blocks unless `on_damage` is `None`.
    pub(super) fn visit_blocks<E: From<SnapshotError>>(
        &self,
        numbers: Range<usize>,
        on_damage: Option<OnDamage>,
        visit: &mut impl FnMut(&[u8], Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut values = on_damage.map(|on_damage| ValueReader::new([(0, self.file.clone())], on_damage));
        let (mut buffer, mut located) = (Vec::new(), Vec::new());
        for number in numbers {
            for item in self.read_block(number, &mut buffer)? {
                let change = item.and_then(|(key, value, is_outside)| Some((key, self.change(value)?, is_outside)));
                let (key, mut change, is_outside) = change.ok_or_else(|| self.fault(number, "block"))?;
                if self.locate(number, (key, change, is_outside), 0, &mut located)? {
                    change = Change::Put(match &mut values {
                        Some(values) => values.fill(key, &located).map_err(|error| self.value_error(error))?,
                        None => &located,
                    });
                }
                visit(key, change)?;
            }
        }
        Ok(())
    }

    /// If an item of block `number` has values outside of the block, replaces `out` by the item with their locations, and
    /// returns true. Otherwise, clears `out`. `file` is the number of this file in the locations.
    fn locate(
        &self,
        number: usize,
        (key, change, is_outside): (&[u8], Change<'_>, bool),
        file: u32,
        out: &mut Vec<u8>,
    ) -> Result<bool, SnapshotError> {
        out.clear();
        let item = match change {
            Change::Put(item) if is_outside => item,
            // The form with locations only exists in memory. In a file, they could refer to any bytes.
            Change::Put(item) if detached_class(key, item).is_some() => return Err(self.fault(number, "item")),
            _ if is_outside => return Err(self.fault(number, "item")),
            _ => return Ok(false),
        };

        let class = key.first().copied().unwrap_or_default();
        let split = split_references(class, item, file);
        let (locations, record) = split.ok_or_else(|| self.fault(number, "reference to a value"))?;
        for location in locations.into_iter().flatten() {
            if location.offset.saturating_add(location.length.into()) > self.block_offset(number) {
                let fault = io::Error::from(io::ErrorKind::InvalidData).into();
                return Err(self.value_error(ValueError { location, fault }));
            }
        }
        push_locations(class, &locations, out);
        out.extend_from_slice(record);
        Ok(true)
    }

    /// Decodes the value of an item.
    fn change<'v>(&self, value: &'v [u8]) -> Option<Change<'v>> {
        if self.meta.base.is_some() { Change::decode(value) } else { Some(Change::Put(value)) }
    }

    /// Verifies the checksums of the blocks from `first` on, until about `budget_bytes` are read, which it reduces. Returns the next
    /// block, unless it has reached the end. The blocks and the footer leave the page cache, so that the next check reads the disk.
    #[doc(hidden)]
    pub fn verify_some_blocks(&self, first: usize, budget_bytes: &mut u64) -> Result<Option<usize>, SnapshotError> {
        self.file.expect_random_reads();
        let mut buffer = Vec::new();
        for (number, entry) in self.blocks.iter().enumerate().skip(first) {
            if *budget_bytes == 0 {
                return Ok(Some(number));
            }
            self.read_block(number, &mut buffer)?;
            self.file.forget_cached_range(entry.offset, entry.length.into());
            *budget_bytes = budget_bytes.saturating_sub(entry.length.into());
        }

        self.file.forget_cache_from(self.blocks.last().map_or(0, |last| last.offset));
        Ok(None)
    }

    /// Verifies the checksums of all blocks and values.
    pub fn verify(&self) -> Result<(), SnapshotError> {
        self.for_each(|_, _| Ok(()))
    }

    /// Verifies the checksums of all blocks and values and the order of the keys, but accepts lost values, and returns their
    /// number. A value is lost if it was already damaged when the file was written: the file has zeros in its place, and the
    /// checksum of the original value.
    pub fn verify_except_lost(&self) -> Result<u64, SnapshotError> {
        let (mut lost, mut last) = (0, None::<Vec<u8>>);
        self.visit_blocks(0..self.blocks.len(), Some(OnDamage::KeepLost), &mut |key, change| {
            if last.as_deref().is_some_and(|last| key <= last) {
                return Err(self.fault(self.blocks.len(), "order of keys"));
            }
            key.clone_into(last.get_or_insert_default());
            if let Change::Put(item) = change
                && let Some((locations, _)) = detached_class(key, item).and_then(|class| split(class, item))
            {
                lost += locations.iter().flatten().count() as u64;
            }
            Ok(())
        })?;
        Ok(lost)
    }
}

/// Splits an item with values outside of the block into the locations of these values and the rest of the record.
fn split_references(class: u8, item: &[u8], file: u32) -> Option<(Locations, &[u8])> {
    let (mut locations, mut rest) = (Locations::default(), item);
    for location in &mut locations[..values_in(class)] {
        let (fixed, after) = rest.split_first_chunk::<REFERENCE_BYTES>()?;
        let found = ValueLocation { file, offset: word64(fixed, 0), length: word32(fixed, 8), crc: word32(fixed, 12) };
        *location = Some(found).filter(|found| found.length > 0);
        rest = after;
    }
    locations.iter().any(Option::is_some).then_some((locations, rest))
}

/// The items of a block, as keys and encoded values (see [`LayerReader::change`]), and whether the value is outside of the block.
/// `None` as an item means that the block is malformed, and ends the iteration.
#[derive(Clone, Debug)]
struct Items<'a> {
    rest: &'a [u8],
    left: u32,
}

impl Items<'_> {
    /// The number of remaining items, according to the header of the block.
    const fn count_left(&self) -> u32 {
        self.left
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Option<(&'a [u8], &'a [u8], bool)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            let trailing = !std::mem::take(&mut self.rest).is_empty();
            return trailing.then_some(None);
        }

        self.left -= 1;
        let split = || {
            let (lengths, rest) = self.rest.split_at_checked(ITEM_HEADER_BYTES)?;
            let (key, rest) = rest.split_at_checked(word32(lengths, 0) as usize)?;
            let length = word32(lengths, 4);
            let (value, rest) = rest.split_at_checked((length & !IS_OUTSIDE) as usize)?;
            Some(((key, value, length & IS_OUTSIDE != 0), rest))
        };
        match split() {
            Some((item, rest)) => {
                self.rest = rest;
                Some(Some(item))
            }
            None => {
                self.left = 0;
                self.rest = &[];
                Some(None)
            }
        }
    }
}

type KeyAndValue<'a> = (&'a [u8], &'a [u8]);

/// An open snapshot: a whole state, and the layers on it. Clones share the files.
///
/// A layer replaces the values that older layers have for its keys. If it removes a prefix, all keys with this prefix in older
/// layers are removed, but none that the layer itself puts.
#[derive(Clone, Debug)]
pub struct SnapshotReader<F: StoredFile> {
    /// The newest first. The last one has a whole state.
    layers: Vec<Arc<LayerReader<F>>>,
}

impl<F: StoredFile> SnapshotReader<F> {
    /// Opens a file and all files that it is based on. An error names the file that can't be used.
    pub fn open<M: Medium<File = F>>(medium: &M, name: &str) -> Result<Self, SnapshotError> {
        Self::with_bases(medium, Arc::new(LayerReader::open(medium, name)?))
    }

    fn with_bases<M: Medium<File = F>>(medium: &M, newest: Arc<LayerReader<F>>) -> Result<Self, SnapshotError> {
        let mut layers = vec![newest];
        loop {
            let above = layers.last().expect("the list begins with the newest layer").meta();
            let Some(base) = above.base else { return Ok(Self { layers }) };
            let marker = above.marker;
            let layer = LayerReader::open(medium, &snapshot_name(base))?;
            // A base is older than its layer, so the loop ends. The members may differ: a copied cluster uses files of the
            // original one.
            if layer.meta().marker != base || base >= marker {
                return Err(layer.fault(0, "marker of the base snapshot"));
            }
            layers.push(Arc::new(layer));
        }
    }

    /// Reads a file without its base. Of a layer, this returns the items that it puts.
    #[must_use]
    pub fn alone(file: LayerReader<F>) -> Self {
        Self { layers: vec![Arc::new(file)] }
    }

    pub fn meta(&self) -> &SnapshotMeta {
        self.layers[0].meta()
    }

    /// The files of the snapshot, the newest first.
    pub fn layers(&self) -> impl Iterator<Item = &LayerReader<F>> {
        self.layers.iter().map(|layer| &**layer)
    }

    /// The size of all files.
    pub fn bytes(&self) -> u64 {
        self.layers.iter().map(|layer| layer.bytes()).sum()
    }

    /// Iterates over the items in ascending order of keys. A damaged value is an error, unless it was replaced or removed.
    pub fn items(&self) -> Result<Merged<F>, SnapshotError> {
        self.items_from(0, None, Some(OnDamage::Fail))
    }

    /// Like [`SnapshotReader::items`], but returns the locations of damaged values ([`crate::payload::detached`]). The newest
    /// file has the number 0, and the others have the following numbers.
    pub fn items_despite_damage(&self) -> Result<Merged<F>, SnapshotError> {
        self.items_from(0, None, Some(OnDamage::KeepLocation))
    }

    /// Like [`SnapshotReader::items`], but returns the locations of the clients' values that have at least `bytes_min` bytes
    /// ([`crate::payload::detached`]). The newest file gets the number `file`, and the others get the following numbers.
    pub fn items_with_locations(&self, file: u32, bytes_min: usize) -> Result<Merged<F>, SnapshotError> {
        self.items_from(file, Some(bytes_min.max(1)), None)
    }

    /// The files by their numbers in the locations of [`SnapshotReader::items_despite_damage`].
    pub fn value_files(&self) -> BTreeMap<u32, F> {
        (0..).zip(self.layers().map(|layer| layer.file().clone())).collect()
    }

    fn items_from(
        &self,
        first_file: u32,
        bytes_min: Option<usize>,
        on_damage: Option<OnDamage>,
    ) -> Result<Merged<F>, SnapshotError> {
        let cursor = |(file, layer)| LayerCursor::new(Arc::clone(layer), file, bytes_min);
        let mut merged = Merged {
            cursors: (first_file..).zip(&self.layers).map(cursor).collect(),
            values: on_damage.map(|on_damage| ValueReader::new(self.value_files(), on_damage)),
            heads: BinaryHeap::new(),
            last: None,
            removed: Vec::new(),
            is_spent: false,
            compaction: Compaction::default(),
            pending: None,
        };
        for rank in 0..merged.cursors.len() {
            if merged.cursors[rank].advance()? {
                let key = merged.cursors[rank].key().to_vec();
                merged.heads.push(HeapEntry { key, rank });
            }
        }
        Ok(merged)
    }

    /// Calls `visit` with the key and the value of each item, in ascending order of keys.
    pub fn for_each<E: From<SnapshotError>>(
        &self,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut items = self.items()?;
        while let Some((key, value)) = items.next()? {
            visit(key, value)?;
        }
        Ok(())
    }

    /// Like [`SnapshotReader::for_each`], but doesn't read the values outside of the blocks. Items have the locations of these
    /// values instead.
    pub fn for_each_with_locations<E: From<SnapshotError>>(
        &self,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut items = self.items_with_locations(0, usize::MAX)?;
        while let Some((key, value)) = items.next()? {
            visit(key, value)?;
        }
        Ok(())
    }
}

/// Verifies all checksums of a snapshot, including those of its base.
pub fn verify<M: Medium>(medium: &M, name: &str) -> Result<SnapshotMeta, SnapshotError> {
    // The footer of a base can be almost as large as its keys. A search among many damaged layers must not read it for each one.
    let newest = Arc::new(LayerReader::open(medium, name)?);
    newest.verify()?;

    let reader = SnapshotReader::with_bases(medium, newest)?;
    reader.layers().skip(1).try_for_each(|layer| layer.verify())?;
    Ok(reader.meta().clone())
}

/// Like [`verify`], but without the values that were replaced, removed or compacted in later layers.
pub fn verify_state<M: Medium>(medium: &M, name: &str) -> Result<SnapshotMeta, SnapshotError> {
    // As in `verify`, a damaged layer fails before its base is opened.
    let newest = Arc::new(LayerReader::open(medium, name)?);
    if newest.meta().base.is_some() {
        SnapshotReader { layers: vec![Arc::clone(&newest)] }.for_each(|_, _| Ok::<_, SnapshotError>(()))?;
    }

    let reader = SnapshotReader::with_bases(medium, newest)?;
    reader.for_each(|_, _| Ok::<_, SnapshotError>(()))?;
    Ok(reader.meta().clone())
}

/// Verifies what a member reads at its start: like [`verify`], but without the values outside of blocks.
pub fn verify_blocks<M: Medium>(medium: &M, name: &str) -> Result<SnapshotMeta, SnapshotError> {
    let reader = SnapshotReader::open(medium, name)?;
    reader.for_each_with_locations(|_, _| Ok::<_, SnapshotError>(()))?;
    Ok(reader.meta().clone())
}

/// A position in a layer. It never reads the values outside of the blocks, because a newer layer may have replaced them.
#[derive(Debug)]
struct LayerCursor<F: StoredFile> {
    layer: Arc<LayerReader<F>>,
    next_block: usize,
    block: Vec<u8>,
    /// The number of items in `block` after the current one.
    left: u32,
    key: Range<usize>,
    value: Range<usize>,
    /// The number of the file in locations.
    file: u32,
    /// Values inside of the blocks are replaced by their locations from this length on. `None` if the caller reads all values.
    bytes_min: Option<usize>,
    /// The current value with locations, if it has any. Otherwise empty.
    replaced: Vec<u8>,
}

impl<F: StoredFile> LayerCursor<F> {
    fn new(layer: Arc<LayerReader<F>>, file: u32, bytes_min: Option<usize>) -> Self {
        let (block, replaced) = Default::default();
        Self { layer, next_block: 0, block, left: 0, key: 0..0, value: 0..0, file, bytes_min, replaced }
    }

    /// Moves to the next item. Returns false at the end.
    fn advance(&mut self) -> Result<bool, SnapshotError> {
        if self.left == 0 {
            if self.value.end != self.block.len() {
                return Err(self.broken("block"));
            }
            if self.next_block == self.layer.blocks() {
                return Ok(false);
            }
            if self.bytes_min.is_some() {
                self.layer.expect_blocks(self.next_block);
            }
            self.left = self.layer.read_block(self.next_block, &mut self.block)?.count_left();
            self.next_block += 1;
            self.value = BLOCK_HEADER_BYTES..BLOCK_HEADER_BYTES;
        }

        self.left -= 1;
        let start = self.value.end;
        let Some(lengths) = self.block.get(start..start + ITEM_HEADER_BYTES) else { return Err(self.broken("block")) };
        let key_at = start + ITEM_HEADER_BYTES;
        let value_at = key_at + word32(lengths, 0) as usize;
        let length = word32(lengths, 4);
        let end = value_at + (length & !IS_OUTSIDE) as usize;
        if end > self.block.len() {
            return Err(self.broken("block"));
        }

        (self.key, self.value) = (key_at..value_at, value_at..end);

        let change = self.layer.change(&self.block[value_at..end]).ok_or_else(|| self.broken("item"))?;
        let item = (&self.block[key_at..value_at], change, length & IS_OUTSIDE != 0);
        if !self.layer.locate(self.next_block - 1, item, self.file, &mut self.replaced)?
            && let Some(bytes_min) = self.bytes_min.filter(|&bytes_min| end - value_at >= bytes_min)
        {
            self.detach(bytes_min);
        }
        Ok(true)
    }

    /// Replaces the long values of the current item by their locations.
    fn detach(&mut self, bytes_min: usize) {
        let class = self.key().first().copied().unwrap_or_default();
        if values_in(class) == 0 {
            return;
        }
        let Some(Change::Put(record)) = self.layer.change(&self.block[self.value.clone()]) else { return };
        let Some(mut record) = ValueRecord::decode(class, record) else { return };
        let mut locations = Locations::default();
        for (position, value) in record.values().into_iter().enumerate() {
            if value.len() >= bytes_min {
                let offset_in_block = value.as_ptr().addr() - self.block.as_ptr().addr();
                let offset = self.layer.block_offset(self.next_block - 1) + offset_in_block as u64;
                locations[position] = Some(ValueLocation::new(self.file, offset, value));
                record.set_value(position, b"");
            }
        }
        if locations.iter().any(Option::is_some) {
            push_locations(class, &locations, &mut self.replaced);
            record.encode_into(&mut self.replaced);
        }
    }

    fn broken(&self, what: &'static str) -> SnapshotError {
        self.layer.fault(self.next_block.saturating_sub(1), what)
    }

    fn key(&self) -> &[u8] {
        &self.block[self.key.clone()]
    }

    fn change(&self) -> Option<Change<'_>> {
        self.layer.change(&self.block[self.value.clone()])
    }

    /// The current item, which must be a [`Change::Put`].
    fn item(&self) -> KeyAndValue<'_> {
        let Some(Change::Put(value)) = self.change() else { unreachable!("only called for items that are put") };
        (self.key(), if self.replaced.is_empty() { value } else { &self.replaced })
    }
}

/// The current key of a layer. The heap returns the greatest entry, which is the smallest key. Of equal keys, it is the one of
/// the newest layer.
#[derive(Debug, PartialEq, Eq)]
struct HeapEntry {
    key: Vec<u8>,
    /// The index of the layer in [`Merged::cursors`].
    rank: usize,
}

impl Ord for HeapEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        other.key.cmp(&self.key).then(other.rank.cmp(&self.rank))
    }
}

impl PartialOrd for HeapEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Iterates over the items of a snapshot.
#[derive(Debug)]
pub struct Merged<F: StoredFile> {
    /// The newest layer first.
    cursors: Vec<LayerCursor<F>>,
    /// `None` if items keep their locations.
    values: Option<ValueReader<F>>,
    heads: BinaryHeap<HeapEntry>,
    /// The last key that was taken from the heap.
    last: Option<Vec<u8>>,
    /// The removed prefixes of the current key. Each of them begins with the previous one. The number is the rank (the index
    /// in `cursors`) of the newest layer that has removed this or a shorter prefix.
    removed: Vec<(Vec<u8>, usize)>,
    /// The first entry of the heap has been processed.
    is_spent: bool,
    compaction: Compaction,
    /// A result of [`Merged::newest`] that wasn't processed yet.
    pending: Option<Option<usize>>,
}

impl<F: StoredFile> Merged<F> {
    /// The key and the value of the next item. After an error, the iterator must not be used any longer.
    #[expect(clippy::should_implement_trait, reason = "items borrow from the iterator")]
    pub fn next(&mut self) -> Result<Option<KeyAndValue<'_>>, SnapshotError> {
        let (key, item) = match self.next_kept()? {
            None => return Ok(None),
            Some(KeptItem::Current(rank)) => self.cursors[rank].item(),
            Some(KeptItem::Released) => self.compaction.released(),
        };
        let Some(values) = &mut self.values else { return Ok(Some((key, item))) };
        match values.fill(key, item) {
            Ok(item) => Ok(Some((key, item))),
            Err(error) => Err(self.cursors[error.location.file as usize].layer.value_error(error)),
        }
    }

    /// Moves to the next item that was neither replaced, removed nor compacted.
    fn next_kept(&mut self) -> Result<Option<KeptItem>, SnapshotError> {
        // A whole state has no compacted versions.
        if self.cursors.len() == 1 {
            return Ok(self.newest()?.map(KeptItem::Current));
        }
        loop {
            let found = match self.pending.take() {
                Some(found) => found,
                None => self.newest()?,
            };
            let item = found.map(|rank| self.cursors[rank].item());
            match self.compaction.filter(item) {
                Filtered::Keep => return Ok(found.map(KeptItem::Current)),
                Filtered::Hold => {}
                Filtered::ReleaseHeld => {
                    self.pending = Some(found);
                    return Ok(Some(KeptItem::Released));
                }
            }
        }
    }

    /// The progress through all files in bytes: the sum of the offsets of their next blocks. This includes skipped long values.
    pub fn bytes_read(&self) -> u64 {
        self.cursors.iter().map(|cursor| cursor.layer.block_offset(cursor.next_block)).sum()
    }

    /// Moves to the next key that isn't removed. Returns the rank of the newest layer that has it.
    fn newest(&mut self) -> Result<Option<usize>, SnapshotError> {
        loop {
            if std::mem::replace(&mut self.is_spent, true) {
                self.advance()?;
            }
            let Some(HeapEntry { key, rank }) = self.heads.peek() else { return Ok(None) };
            let rank = *rank;
            if self.last.as_ref() == Some(key) {
                continue;
            }
            while self.removed.last().is_some_and(|(prefix, _)| !key.starts_with(prefix)) {
                self.removed.pop();
            }
            let newest = self.removed.last().map_or(usize::MAX, |(_, newest)| *newest);
            let cursor = &self.cursors[rank];
            match cursor.change().ok_or_else(|| cursor.broken("item"))? {
                Change::Put(_) if rank <= newest => return Ok(Some(rank)),
                Change::AllRemoved => self.removed.push((key.clone(), rank.min(newest))),
                Change::Put(_) | Change::Removed => {}
            }
        }
    }

    /// Moves the layer of the heap's first entry to its next key.
    fn advance(&mut self) -> Result<(), SnapshotError> {
        let Some(mut head) = self.heads.peek_mut() else { return Ok(()) };
        let last = self.last.get_or_insert_default();
        std::mem::swap(last, &mut head.key);
        let cursor = &mut self.cursors[head.rank];
        if !cursor.advance()? {
            PeekMut::pop(head);
            return Ok(());
        }
        if cursor.key() <= last.as_slice() {
            return Err(cursor.broken("order of keys"));
        }
        head.key.clear();
        head.key.extend_from_slice(cursor.key());
        Ok(())
    }
}

/// Where the item is that [`Merged::next`] returns.
enum KeptItem {
    /// At the cursor with this rank.
    Current(usize),
    /// In [`Compaction::released`].
    Released,
}

/// Omits the versions of v3 keys that were removed by a compaction, when the layers of a snapshot are read together.
///
/// A member removes these versions from memory, but a layer only records the removal of keys that have no version left. So
/// older layers may still have them. Of each key, the versions after the oldest readable revision are kept, and the newest one
/// up to this revision, unless it is a deletion before this revision.
#[derive(Debug, Default)]
struct Compaction {
    /// The oldest readable revision. Its item precedes all versions.
    oldest: Revision,
    /// The last version up to `oldest`. The next item shows whether the key has a newer one.
    held: Option<HeldVersion>,
    /// The version that was held before. Its memory is reused.
    released: HeldVersion,
}

/// A version that may have been removed by the compaction.
#[derive(Debug, Default)]
struct HeldVersion {
    key: Vec<u8>,
    value: Vec<u8>,
    /// A deletion before the oldest readable revision.
    is_old_deletion: bool,
}

impl Compaction {
    /// Decides about the next item, which is `None` at the end.
    fn filter(&mut self, item: Option<KeyAndValue<'_>>) -> Filtered {
        let old = item.and_then(|(key, value)| self.old_version(key, value));
        if let Some(held) = self.held.take() {
            let is_superseded = old.is_some_and(|(prefix, _)| held.key.starts_with(prefix));
            let is_kept = !is_superseded && !held.is_old_deletion;
            self.released = held;
            if is_kept {
                return Filtered::ReleaseHeld;
            }
        }
        let (Some((_, revision)), Some((key, value))) = (old, item) else { return Filtered::Keep };
        let mut held = std::mem::take(&mut self.released);
        held.key.clear();
        held.key.extend_from_slice(key);
        held.value.clear();
        held.value.extend_from_slice(value);
        held.is_old_deletion =
            revision < self.oldest && KeyValueRecord::decode(value).is_some_and(|record| record.version == 0);
        self.held = Some(held);
        Filtered::Hold
    }

    /// The item for [`Filtered::ReleaseHeld`].
    fn released(&self) -> KeyAndValue<'_> {
        (&self.released.key, &self.released.value)
    }

    /// If the item is a version up to `oldest`, returns the prefix of all versions of its key, and its revision.
    fn old_version<'k>(&mut self, key: &'k [u8], value: &[u8]) -> Option<(&'k [u8], Revision)> {
        let (&class, _) = key.split_first()?;
        if class == ItemClass::Revisions as u8 {
            self.oldest = codec::decode(value).map_or(Revision::ZERO, |record: RevisionsRecord| record.compacted);
        }
        let is_version = class == ItemClass::KeyVersion as u8 && self.oldest > Revision::ZERO;
        split_version_key(key).filter(|(_, revision)| is_version && *revision <= self.oldest)
    }
}

/// What [`Merged::next_kept`] has to do with an item.
enum Filtered {
    /// Return the item.
    Keep,
    /// Continue with the next item, which decides about this one.
    Hold,
    /// Return the item that was held before, and filter this one again.
    ReleaseHeld,
}
