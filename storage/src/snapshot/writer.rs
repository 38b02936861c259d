//! Writes, publishes and removes snapshot files. [`Publish`] runs on a helper thread.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::chunks::{Chunk, SortedChunks};
use super::output::Output;
use super::reader::{LayerReader, Merged, SnapshotReader};
use super::runs::SortedRuns;
use super::values::{OnDamage, ValueError, ValueReader, detached_class};
use super::{
    BLOCK_BYTES, BLOCK_HEADER_BYTES, Change, IS_OUTSIDE, ITEM_HEADER_BYTES, LONG_VALUE_BYTES, SNAPSHOT_MAGIC,
    SnapshotError, SnapshotFault, SnapshotMeta, TRAILER_BYTES, block_crc, list, snapshot_name, version,
};
use crate::dir::history_files;
use crate::ids::RaftIndex;
use crate::io::medium::{Access, Medium, StoredFile};
use crate::log::format::{SnapshotMarker, TEMPORARY_SUFFIX};
use crate::mutation::{self, Mutation};
use crate::payload::FormatLevel;
use crate::payload::detached::{Locations, ValueLocation, ValueRecord, split, values_in};
use crate::step::Step;

/// Collects the items of a snapshot.
///
/// # Example
///
/// The snapshot up to entry 100 has the keys `a`, `b` and `c`. Until entry 200, clients add `d`, delete `b` and change `a`. The next
/// snapshot names the first one as its base ([`SnapshotMeta::base`]), so the caller pushes only these changes, in any order:
///
/// ```text
/// chunks              [d = 4, remove b]  [a = 5]
///
/// file of entry 200   | a = 5, remove b, d = 4 | footer | trailer |    a layer
/// file of entry 100   | a = 1, b = 2, c = 3    | footer | trailer |    its base
///                       blocks of sorted items
///
/// state at entry 200  a = 5, c = 3, d = 4
/// ```
///
/// [`Self::publish`] sorts the items, writes them to a temporary file, syncs the file, gives it the name of the snapshot, and syncs the
/// directory ([`PUBLISH_STEPS`]). The caller then appends the snapshot's marker to the log. After a crash before the marker is
/// durable, recovery starts at entry 100.
///
/// [`SnapshotReader`] merges both files while it reads, and the newer item of a key wins. [`Publish::merging`] writes the result as a
/// file without a base, which replaces the layer.
#[derive(Debug)]
pub struct SnapshotWriter {
    meta: SnapshotMeta,
    chunks: Vec<Chunk>,
}

impl SnapshotWriter {
    /// Ignores `meta.items`, because the items are counted.
    #[must_use]
    pub fn new(meta: SnapshotMeta) -> Self {
        Self { meta, chunks: Vec::new() }
    }

    /// Adds items that were encoded by [`super::push_item`] and [`super::push_removal`], in any order.
    pub fn push_chunk(&mut self, chunk: Vec<u8>) {
        self.push(chunk.into());
    }

    /// Like [`Self::push_chunk`], for a chunk with shared values.
    pub fn push(&mut self, chunk: Chunk) {
        self.chunks.push(chunk);
    }

    /// Sorts the items.
    ///
    /// # Panics
    /// If two items have the same key.
    #[must_use]
    pub fn into_publish<M: Medium>(self, medium: M) -> Publish<M> {
        let keeps_removals = self.meta.base.is_some() && !mutation::is_on(Mutation::ForgetRemoval);
        Publish::new(medium, self.meta, ItemSource::Chunks(SortedChunks::new(self.chunks, keeps_removals)))
    }

    /// Sorts the items, and writes and publishes the file. Calls `pace` after each write. Returns the name and the size of the
    /// file.
    ///
    /// # Panics
    /// If two items have the same key.
    pub fn publish<M: Medium>(self, medium: M, pace: &mut dyn FnMut()) -> Result<(String, u64), SnapshotError> {
        self.publish_observed(medium, pace, &mut |_| {})
    }

    /// Like [`Self::publish`], but also calls `after` after each step.
    pub fn publish_observed<M: Medium>(
        self,
        medium: M,
        pace: &mut dyn FnMut(),
        after: &mut dyn FnMut(PublishStep),
    ) -> Result<(String, u64), SnapshotError> {
        self.into_publish(medium).run(pace, after)
    }
}

/// A step of publishing a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublishStep {
    /// Create a temporary file, and replace the one of an earlier attempt.
    Create,
    /// Write all blocks, the footer and the trailer.
    Write,
    SyncFile,
    /// Give the file its final name.
    Rename,
    /// Make the name durable.
    SyncDirectory,
}

/// The steps in their order. The snapshot's marker must not be written to the log before the last step is complete.
pub const PUBLISH_STEPS: [PublishStep; 5] =
    [PublishStep::Create, PublishStep::Write, PublishStep::SyncFile, PublishStep::Rename, PublishStep::SyncDirectory];

/// The origin of a file's items.
#[derive(Debug)]
enum ItemSource<F: StoredFile> {
    Chunks(SortedChunks),
    Runs(SortedRuns<F>),
    Layers(SnapshotReader<F>),
    /// All items are in the file.
    Written,
}

impl<F: StoredFile> ItemSource<F> {
    /// The format level of the state. Level 2 may also mean level 1.
    fn level(&self) -> FormatLevel {
        let level = match self {
            Self::Chunks(chunks) => chunks.level(),
            Self::Runs(runs) => runs.level(),
            Self::Layers(layers) => layers.layers().map(LayerReader::format_level).max(),
            Self::Written => None,
        };
        level.unwrap_or(FormatLevel::LEVEL_2).max(FormatLevel::LEVEL_2)
    }
}

/// Writes and publishes a snapshot file in the steps of [`PUBLISH_STEPS`]. After a crash, there is either a complete file with
/// the snapshot's name, or none.
#[derive(Debug)]
pub struct Publish<M: Medium> {
    medium: M,
    name: String,
    meta: SnapshotMeta,
    source: ItemSource<M::File>,
    /// The files with values that aren't in memory, by their numbers.
    value_files: BTreeMap<u32, M::File>,
    file: Option<M::File>,
    bytes: u64,
    /// The number of completed steps.
    done: usize,
}

impl<M: Medium> Publish<M> {
    fn new(medium: M, meta: SnapshotMeta, source: ItemSource<M::File>) -> Self {
        let value_files = BTreeMap::new();
        Self { medium, name: meta.file_name(), meta, source, value_files, file: None, bytes: 0, done: 0 }
    }

    /// Writes a file with the items of `runs`. The result is the same as with a [`SnapshotWriter`] that gets the same chunks.
    #[must_use]
    pub fn from_runs(medium: M, meta: SnapshotMeta, runs: SortedRuns<M::File>) -> Self {
        Self::new(medium, meta, ItemSource::Runs(runs))
    }

    /// Sets the files with the values to which items refer by location ([`crate::payload::detached`]). In place of a
    /// damaged value, the new file gets zeros and the checksum of the original value, so that the damage remains known until
    /// another member restores the value.
    #[must_use]
    pub fn with_value_files(self, value_files: BTreeMap<u32, M::File>) -> Self {
        Self { value_files, ..self }
    }

    /// Merges all layers of a snapshot into a file with the whole state, which replaces the newest layer. The other files are
    /// removed by [`retain`].
    #[must_use]
    pub fn merging(medium: M, layers: &SnapshotReader<M::File>) -> Self {
        let meta = SnapshotMeta { base: None, ..layers.meta().clone() };
        Self::new(medium, meta, ItemSource::Layers(layers.clone()))
    }

    /// The name of the published file.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Performs all steps. Calls `pace` after each block, and `after` after each step. Returns the name and the size of the
    /// file. After an error, the temporary file is removed.
    pub fn run(
        mut self,
        pace: &mut dyn FnMut(),
        after: &mut dyn FnMut(PublishStep),
    ) -> Result<(String, u64), SnapshotError> {
        loop {
            match self.step(pace) {
                Ok(Some(step)) => after(step),
                Ok(None) => return Ok((self.name, self.bytes)),
                Err(error) => {
                    self.abandon();
                    return Err(error);
                }
            }
        }
    }

    /// Performs the next step, and returns it. Returns `None` if the snapshot is published. After an error, the caller must
    /// call [`Publish::abandon`], and no further step.
    pub fn step(&mut self, pace: &mut dyn FnMut()) -> Result<Option<PublishStep>, SnapshotError> {
        let Some(&step) = PUBLISH_STEPS.get(self.done) else { return Ok(None) };
        if step == PublishStep::Write {
            self.write(pace)?;
        } else {
            self.attempt(step).map_err(|source| self.failed(source))?;
        }
        self.done += 1;
        Ok(Some(step))
    }

    fn failed(&self, source: io::Error) -> SnapshotError {
        let file = self.medium.path_of(&self.temporary());
        SnapshotError { file, offset: self.bytes, fault: SnapshotFault::Io(source) }
    }

    fn temporary(&self) -> String {
        format!("{}{TEMPORARY_SUFFIX}", self.name)
    }

    fn attempt(&mut self, step: PublishStep) -> io::Result<()> {
        match step {
            PublishStep::Create => {
                if let Some(base) = self.meta.base {
                    // A layer is useless without its base.
                    self.medium.open(&snapshot_name(base), Access::Read)?;
                }
                let temporary = self.temporary();
                match self.medium.remove(&temporary) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => self.file = Some(self.medium.create(&temporary)?),
                }
                Ok(())
            }
            PublishStep::Write => unreachable!("`step` calls `write` for this step"),
            PublishStep::SyncFile if mutation::is_on(Mutation::NameBeforeSync) => Ok(()),
            PublishStep::SyncFile => self.file().sync_data(),
            PublishStep::Rename => self.medium.rename(&self.temporary(), &self.name),
            PublishStep::SyncDirectory => self.medium.sync_dir(),
        }
    }

    fn file(&self) -> &M::File {
        self.file.as_ref().expect("the first step creates the file")
    }

    fn write(&mut self, pace: &mut dyn FnMut()) -> Result<(), SnapshotError> {
        let mut output = Output::new(self.file().clone());
        // Replacing the source frees the memory of the items at the end of this step.
        let source = std::mem::replace(&mut self.source, ItemSource::Written);
        let mut encoder = SnapshotEncoder::new(self.meta.clone(), source.level());
        let mut out = |piece: &[u8]| output.append(piece).map(|()| pace());
        let mut values = ValueReader::new(std::mem::take(&mut self.value_files), OnDamage::KeepLocation);
        let mut push = |key: &[u8], change: Change<'_>| {
            let Change::Put(item) = change else { return encoder.push(key, change, &mut out) };
            encoder.push(key, Change::Put(values.fill(key, item).map_err(unreadable)?), &mut out)
        };
        let written = match &source {
            ItemSource::Chunks(chunks) => chunks.items().try_for_each(|item| push(item.key, item.change)),
            ItemSource::Runs(runs) => runs.for_each(&mut push),
            ItemSource::Layers(layers) => {
                let mut items = layers.items_despite_damage()?;
                loop {
                    let Some((key, value)) = items.next()? else { break Ok(()) };
                    if let Err(error) = encoder.push(key, Change::Put(value), &mut out) {
                        break Err(error);
                    }
                }
            }
            ItemSource::Written => unreachable!("there is one write step"),
        };
        let written = written.and_then(|()| encoder.finish(&mut out)).and_then(|()| output.finish());
        self.bytes = output.written();
        written.map_err(|source| self.failed(source))
    }

    /// Removes the temporary file. If this fails, the next start removes it.
    pub fn abandon(&self) {
        drop(self.medium.remove(&self.temporary()));
    }
}

fn unreadable(ValueError { location: ValueLocation { offset, .. }, fault }: ValueError) -> io::Error {
    let kind = if let SnapshotFault::Io(error) = &fault { error.kind() } else { io::ErrorKind::InvalidInput };
    io::Error::new(kind, format!("the value at offset {offset} of an earlier snapshot can't be read: {fault}"))
}

/// Appends the references to an item's values outside of the block. A reference without a value has only zeros.
fn push_references(class: u8, references: &Locations, item: &mut Vec<u8>) {
    for location in &references[..values_in(class)] {
        let ValueLocation { offset, length, crc, .. } = location.unwrap_or_default();
        item.extend_from_slice(&offset.to_le_bytes());
        item.extend_from_slice(&length.to_le_bytes());
        item.extend_from_slice(&crc.to_le_bytes());
    }
}

/// Receives the next bytes of a file.
type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

const DAMAGE_NEEDS_LEVEL: &str =
    "a value is damaged, which files of this format level can't record; write its key again, or upgrade all members";

/// Encodes sorted items as a snapshot file. Equal metadata and items result in equal bytes. Only one block, a few long values and
/// the index are kept in memory.
#[derive(Debug)]
struct SnapshotEncoder {
    meta: SnapshotMeta,
    block: Vec<u8>,
    block_items: u32,
    /// The length of the block's first key.
    first_key: usize,
    /// The entry of each block. With long keys, they take much memory, so there is no buffer that grows and has spare capacity.
    index: Vec<Vec<u8>>,
    offset: u64,
    level: FormatLevel,
    /// Long values that were not passed to `out` yet. They precede the current block.
    values: Vec<u8>,
    /// Reused buffer for items whose values are outside of the block.
    scratch: Vec<u8>,
}

impl SnapshotEncoder {
    /// Ignores `meta.items`, because the encoder counts the items. `level` is the format level of the state.
    fn new(meta: SnapshotMeta, level: FormatLevel) -> Self {
        let meta = SnapshotMeta { items: 0, ..meta };
        let block = Vec::with_capacity(BLOCK_BYTES);
        Self {
            meta,
            block,
            block_items: 0,
            first_key: 0,
            index: Vec::new(),
            offset: 0,
            level,
            values: Vec::new(),
            scratch: Vec::new(),
        }
    }

    /// The number of bytes that were passed to `out` so far.
    const fn bytes(&self) -> u64 {
        self.offset
    }

    /// Adds the next item. Calls `out` with each complete block or batch of long values. Removals are ignored in a file with a
    /// whole state. A location in the item stands for a damaged value.
    fn push(&mut self, key: &[u8], change: Change<'_>, out: Sink<'_>) -> io::Result<()> {
        let (tag, value) = change.parts();
        let tag: &[u8] = if self.meta.base.is_some() { &[tag] } else { &[] };
        if tag.is_empty() && !matches!(change, Change::Put(_)) {
            return Ok(());
        }

        let (damaged, record) = match detached_class(key, value) {
            None => (Locations::default(), value),
            Some(class) if self.has_references() => split(class, value).ok_or(io::ErrorKind::InvalidInput)?,
            Some(_) => return Err(io::Error::new(io::ErrorKind::InvalidData, DAMAGE_NEEDS_LEVEL)),
        };
        let (class, mut scratch) = (key.first().copied().unwrap_or_default(), std::mem::take(&mut self.scratch));
        let is_outside = self.take_long_values(class, &damaged, record, &mut scratch);
        let pushed = self.push_encoded(key, tag, if is_outside { &scratch } else { value }, is_outside, out);
        self.scratch = scratch;
        pushed
    }

    /// Whether values can be outside of the blocks.
    fn has_references(&self) -> bool {
        self.level >= FormatLevel::LEVEL_4
    }

    /// Adds an item to the current block, or to the next one. `tag` and `value` are the encoded change.
    fn push_encoded(
        &mut self,
        key: &[u8],
        tag: &[u8],
        value: &[u8],
        is_outside: bool,
        out: Sink<'_>,
    ) -> io::Result<()> {
        let bytes = ITEM_HEADER_BYTES + key.len() + tag.len() + value.len();
        if self.block_items > 0 && self.block.len() + bytes > BLOCK_BYTES {
            self.end_block(out)?;
        }
        if self.block_items == 0 {
            self.block.clear();
            self.block.resize(BLOCK_HEADER_BYTES, 0);
            self.first_key = key.len();
        }
        self.block.extend_from_slice(&length_word(key.len()));
        let length = u32::from_le_bytes(length_word(tag.len() + value.len()));
        self.block.extend_from_slice(&(if is_outside { length | IS_OUTSIDE } else { length }).to_le_bytes());
        for part in [key, tag, value] {
            self.block.extend_from_slice(part);
        }
        self.block_items += 1;
        if self.values.len() >= BLOCK_BYTES { self.write_values(out) } else { Ok(()) }
    }

    /// If `record` has long or damaged values, moves them out of the block, replaces `item` by the references to them and the
    /// rest of the record, and returns true.
    fn take_long_values(&mut self, class: u8, damaged: &Locations, record: &[u8], item: &mut Vec<u8>) -> bool {
        let is_short = record.len() < LONG_VALUE_BYTES && damaged.iter().all(Option::is_none);
        if !self.has_references() || values_in(class) == 0 || is_short {
            return false;
        }
        let Some(mut record) = ValueRecord::decode(class, record) else { return false };
        let mut references = Locations::default();
        for (position, value) in record.values().into_iter().enumerate() {
            if let Some(location) = damaged[position] {
                references[position] = Some(self.add_lost_value(location));
            } else if value.len() >= LONG_VALUE_BYTES {
                references[position] = Some(self.add_value(value));
                record.set_value(position, b"");
            }
        }
        if references.iter().all(Option::is_none) {
            return false;
        }
        item.clear();
        push_references(class, &references, item);
        record.encode_into(item);
        true
    }

    /// Adds a value that is outside of the blocks.
    fn add_value(&mut self, value: &[u8]) -> ValueLocation {
        let location = ValueLocation::new(0, self.offset + self.values.len() as u64, value);
        self.values.extend_from_slice(value);
        location
    }

    /// Adds zeros in place of a damaged value. The result has the checksum of the original value.
    fn add_lost_value(&mut self, original: ValueLocation) -> ValueLocation {
        let location = original.moved_to(0, self.offset + self.values.len() as u64);
        self.values.resize(self.values.len() + location.length as usize, 0);
        location
    }

    fn write_values(&mut self, out: Sink<'_>) -> io::Result<()> {
        if !self.values.is_empty() {
            out(&self.values)?;
            self.offset += self.values.len() as u64;
            self.values.clear();
        }
        Ok(())
    }

    fn end_block(&mut self, out: Sink<'_>) -> io::Result<()> {
        self.write_values(out)?;
        let block = &mut self.block;
        let length = length_word(block.len());
        let body = length_word(block.len() - BLOCK_HEADER_BYTES);
        block[4..8].copy_from_slice(&body);
        block[8..12].copy_from_slice(&self.block_items.to_le_bytes());
        let crc = block_crc(self.offset, block);
        block[..4].copy_from_slice(&crc.to_le_bytes());
        out(block)?;

        let first_key = &block[BLOCK_HEADER_BYTES + ITEM_HEADER_BYTES..][..self.first_key];
        let words = [length, self.block_items.to_le_bytes(), length_word(self.first_key)];
        self.index.push([&self.offset.to_le_bytes(), words.as_flattened(), first_key].concat());
        self.offset += block.len() as u64;
        self.meta.items += u64::from(std::mem::take(&mut self.block_items));
        Ok(())
    }

    /// Calls `out` with the rest of the file.
    fn finish(&mut self, out: Sink<'_>) -> io::Result<()> {
        if self.block_items > 0 {
            self.end_block(out)?;
        }
        let (mut footer, mut hasher, mut written) = (Vec::new(), crc32fast::Hasher::new(), 0);
        self.meta.encode_into(self.index.len() as u64, &mut footer);

        for entry in std::mem::take(&mut self.index) {
            if footer.len() >= BLOCK_BYTES {
                out(&footer)?;
                hasher.update(&footer);
                written += footer.len() as u64;
                footer.clear();
            }
            footer.extend_from_slice(&entry);
        }

        let length = written + footer.len() as u64;
        footer.extend_from_slice(&self.offset.to_le_bytes());
        footer.extend_from_slice(&length.to_le_bytes());
        hasher.update(&footer);
        footer.extend_from_slice(&hasher.finalize().to_le_bytes());
        footer.extend_from_slice(&version(self.level, self.meta.base.is_some()).to_le_bytes());
        footer.extend_from_slice(&SNAPSHOT_MAGIC);
        written += footer.len() as u64;
        assert_eq!(written, length + TRAILER_BYTES as u64, "the trailer has its documented size");
        out(&footer)?;
        self.offset += written;
        Ok(())
    }
}

fn length_word(length: usize) -> [u8; 4] {
    u32::try_from(length).expect("keys, values and blocks are far below 4 GiB").to_le_bytes()
}

/// Encodes a snapshot as a single file for another member, without writing it to the disk. Only the block indexes, and one
/// block and a few long values per file, are kept in memory.
#[derive(Debug)]
pub struct SnapshotStream<F: StoredFile> {
    items: Merged<F>,
    /// `None` after the last byte.
    encoder: Option<SnapshotEncoder>,
    total: u64,
    /// The path of the newest file.
    path: String,
}

impl<F: StoredFile> SnapshotStream<F> {
    /// Reads the whole snapshot once to determine the length of the encoded file. This blocks. A damaged value is an error.
    pub fn new(snapshot: &SnapshotReader<F>) -> Result<Self, SnapshotError> {
        Self::of_items(snapshot, SnapshotReader::items)
    }

    /// Like [`SnapshotStream::new`], but the file gets zeros and the original checksum in place of a damaged value (see
    /// [`LayerReader::verify_except_lost`]). This doesn't change its length, so a value may also get damaged later.
    pub fn with_lost_values(snapshot: &SnapshotReader<F>) -> Result<Self, SnapshotError> {
        Self::of_items(snapshot, SnapshotReader::items_despite_damage)
    }

    fn of_items(
        snapshot: &SnapshotReader<F>,
        items: impl Fn(&SnapshotReader<F>) -> Result<Merged<F>, SnapshotError>,
    ) -> Result<Self, SnapshotError> {
        let begin = || -> Result<Self, SnapshotError> {
            let level = ItemSource::Layers(snapshot.clone()).level();
            let encoder = SnapshotEncoder::new(SnapshotMeta { base: None, ..snapshot.meta().clone() }, level);
            let path = snapshot.layers().next().map(LayerReader::path).unwrap_or_default().to_owned();
            Ok(Self { items: items(snapshot)?, encoder: Some(encoder), total: 0, path })
        };
        let (mut counting, mut total, mut piece) = (begin()?, 0, Vec::new());
        while counting.read_piece(&mut piece)?.is_more() {
            total += piece.len() as u64;
            piece.clear();
        }
        Ok(Self { total, ..begin()? })
    }

    /// The length of the encoded file.
    pub const fn bytes(&self) -> u64 {
        self.total
    }

    /// Appends the next piece of the file to `out`: a block, long values, or the rest. Is done if nothing was left. This
    /// blocks.
    pub fn read_piece(&mut self, out: &mut Vec<u8>) -> Result<Step, SnapshotError> {
        let Some(encoder) = &mut self.encoder else { return Ok(Step::Done) };
        let before = out.len();
        let mut append = |bytes: &[u8]| {
            out.extend_from_slice(bytes);
            Ok(())
        };
        let failed = |error: io::Error| SnapshotError { file: self.path.clone(), offset: 0, fault: error.into() };
        let begun = encoder.bytes();
        while encoder.bytes() == begun {
            let Some((key, value)) = self.items.next()? else {
                encoder.finish(&mut append).map_err(failed)?;
                self.encoder = None;
                break;
            };
            encoder.push(key, Change::Put(value), &mut append).map_err(failed)?;
        }
        debug_assert!(out.len() > before, "a piece is never empty");
        Ok(Step::More)
    }
}

/// The result of [`retain`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The oldest snapshot that is kept. The log must keep the entries after it.
    pub oldest: SnapshotMarker,
    /// The snapshot whose layers can be merged into one file: the oldest one, because the files that it is based on can be
    /// removed after the merge, or the newest one if `max_snapshots` is `usize::MAX`.
    pub mergeable: SnapshotMarker,
    /// The number of files of the mergeable snapshot.
    pub layers: usize,
    /// The size of these files.
    pub bytes: u64,
    /// The size of the oldest of these files, which has a whole state.
    pub whole_bytes: u64,
}

/// Removes old snapshots. The newest `max_snapshots` (at least one) are kept, and the files that they are based on. `newest` is
/// the newest snapshot with a durable marker in the log.
///
/// Snapshots after `newest` don't count, because recovery can't use them without a marker. Those that end before the entry
/// `passed` are obsolete and removed, but others may be about to be installed. Callers pass the last applied entry, or 0 while
/// this member writes a snapshot of its own. Returns `None` if there is no snapshot up to `newest`. This blocks.
///
/// # Errors
/// Those of the medium, or [`io::ErrorKind::NotFound`] if a layer of the newest snapshot is missing. Nothing is removed then, because
/// recovery needs the older snapshots and their log.
pub fn retain<M: Medium>(
    medium: &M,
    max_snapshots: usize,
    newest: SnapshotMarker,
    passed: RaftIndex,
) -> io::Result<Option<Kept>> {
    retain_with_history(medium, max_snapshots, newest, passed, None)
}

/// Like [`retain`], but the old snapshots that end with the entry `history_from` or later become [`history_files`].
pub fn retain_with_history<M: Medium>(
    medium: &M,
    max_snapshots: usize,
    newest: SnapshotMarker,
    passed: RaftIndex,
    history_from: Option<RaftIndex>,
) -> io::Result<Option<Kept>> {
    let (found, later) = list(medium)?.into_iter().partition::<Vec<_>, _>(|(marker, _)| *marker <= newest);
    let surplus = found.len().saturating_sub(max_snapshots.max(1));
    let Some(&(oldest, _)) = found.get(surplus) else { return Ok(None) };
    let mergeable = if max_snapshots == usize::MAX { found[found.len() - 1].0 } else { oldest };
    let mut kept = Kept { oldest, mergeable, layers: 0, bytes: 0, whole_bytes: 0 };
    let mut unneeded: Vec<_> =
        later.iter().filter(|(marker, _)| marker.index < passed).map(|(_, name)| (name, false)).collect();
    let mut bases = BTreeSet::new();
    // The next file of the mergeable snapshot.
    let mut layer = Some(mergeable);
    // The next file of the newest snapshot.
    let mut needed = found.last().map(|(marker, _)| *marker);
    // After a file that can't be read, no older file is removed, because it may be the base.
    let mut are_bases_known = true;
    for (marker, name) in found.iter().rev() {
        if *marker < oldest && are_bases_known && !bases.contains(marker) {
            unneeded.push((name, history_from.is_some_and(|from| marker.index >= from)));
            continue;
        }
        let is_needed = needed.take_if(|needed| needed == marker).is_some();
        let Ok(file) = LayerReader::open(medium, name) else {
            are_bases_known = false;
            continue;
        };
        let base = file.meta().base.filter(|_| !mutation::is_on(Mutation::ForgetBase));
        bases.extend(base);
        if is_needed {
            needed = base;
        }
        if layer == Some(*marker) {
            layer = base;
            kept.layers += 1;
            kept.bytes += file.bytes();
            kept.whole_bytes = file.bytes();
        }
    }

    if let Some(missing) = needed {
        let text = format!("{} is missing, on which the newest one is based", medium.path_of(&snapshot_name(missing)));
        return Err(io::Error::new(io::ErrorKind::NotFound, text));
    }
    if !unneeded.is_empty() {
        // A merged file may have replaced a layer. Its name must be durable before the layer's base is removed.
        medium.sync_dir()?;
        for (name, is_history) in unneeded {
            if is_history {
                history_files::keep(medium, name)?;
            } else {
                medium.remove(name)?;
            }
        }
        medium.sync_dir()?;
    }
    Ok(Some(kept))
}
