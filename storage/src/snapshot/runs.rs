//! An external merge sort for the items of a snapshot that don't fit into memory.
//!
//! A *run* is a sorted part of the items in a temporary file. A run consists of blocks. Each block has its length (u32) and
//! its CRC-32 (u32), followed by items in the encoding of a chunk. The file has no name, so the file ends with the process.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::io;
use std::ops::Range;

use super::chunks::{Chunk, ChunkItem, SortedChunks};
use super::{Change, PUSH_BYTES, snapshot_name};
use crate::io::medium::{Medium, StoredFile, read_vec};
use crate::log::format::{SnapshotMarker, TEMPORARY_SUFFIX};
use crate::payload::FormatLevel;

/// A block ends with the item that reaches this size. The merge keeps one block of each run in memory.
const RUN_BLOCK_BYTES: usize = 16 << 10;
const RUN_HEADER_BYTES: usize = 8;

/// All methods block.
#[derive(Debug)]
pub struct SortedRuns<F> {
    file: F,
    /// The position of each run in the file.
    runs: Vec<Range<u64>>,
    level: Option<FormatLevel>,
}

impl<F: StoredFile> SortedRuns<F> {
    /// Creates the file in a directory of snapshots.
    pub fn create<M: Medium<File = F>>(medium: &M) -> io::Result<Self> {
        // No snapshot has this marker. After a crash between the next calls, `remove_leftovers` removes the name.
        let name = format!("{}{TEMPORARY_SUFFIX}", snapshot_name(SnapshotMarker::default()));
        let file = medium.create(&name);
        let removed = medium.remove(&name);
        file.and_then(|file| removed.map(|()| Self { file, runs: Vec::new(), level: None }))
    }

    /// Sorts chunks ([`super::push_item`]), and writes their items as a new run.
    ///
    /// # Panics
    /// If two items have the same key.
    pub fn add(&mut self, chunks: Vec<Vec<u8>>) -> io::Result<()> {
        self.add_chunks(chunks.into_iter().map(Chunk::from).collect())
    }

    /// Like [`SortedRuns::add`], for chunks with shared values.
    pub fn add_chunks(&mut self, chunks: Vec<Chunk>) -> io::Result<()> {
        let sorted = SortedChunks::new(chunks, true);
        let start = self.runs.last().map_or(0, |run| run.end);
        let (mut end, mut pushed, mut block) = (start, start, vec![0; RUN_HEADER_BYTES]);
        let mut items = sorted.items().peekable();
        while let Some(item) = items.next() {
            item.copy_to(&mut block);
            let is_last = items.peek().is_none();
            if block.len() < RUN_BLOCK_BYTES && !is_last {
                continue;
            }
            let (header, body) = block.split_at_mut(RUN_HEADER_BYTES);
            header[..4].copy_from_slice(&u32::try_from(body.len()).expect("items are far below 4 GiB").to_le_bytes());
            header[4..].copy_from_slice(&checksum(end, body).to_le_bytes());
            self.file.write_at(&block, end)?;
            end += block.len() as u64;
            block.truncate(RUN_HEADER_BYTES);
            // The kernel can't free pages that aren't on the device yet.
            if end - pushed >= PUSH_BYTES || is_last {
                self.file.push_out(pushed, end - pushed)?;
                pushed = end;
            }
        }

        self.runs.push(start..end);
        self.level = self.level.or(sorted.level());
        Ok(())
    }

    /// The format level that one of the items records.
    pub(super) const fn level(&self) -> Option<FormatLevel> {
        self.level
    }

    /// Calls `visit` for the items of all runs, sorted by key.
    pub(super) fn for_each(&self, visit: &mut dyn FnMut(&[u8], Change<'_>) -> io::Result<()>) -> io::Result<()> {
        let mut cursors = BinaryHeap::new();
        for run in &self.runs {
            let mut cursor = RunCursor { block: Vec::new(), at: 0, unread: run.clone() };
            if cursor.fill(&self.file)? {
                cursors.push(cursor);
            }
        }

        let (mut previous_key, mut was_removal) = (Vec::new(), None);
        while let Some(mut cursor) = cursors.peek_mut() {
            let item = cursor.item();
            if !was_removal.is_some_and(|was_removal| item.is_redundant((&previous_key, was_removal))) {
                visit(item.key, item.change)?;
                item.key.clone_into(&mut previous_key);
                was_removal = Some(item.is_removal());
            }
            cursor.at += item.bytes.len();
            let has_more = cursor.fill(&self.file);
            if !matches!(has_more, Ok(true)) {
                // Also after an error, because the heap can't compare a cursor without an item.
                PeekMut::pop(cursor);
                has_more?;
            }
        }
        Ok(())
    }
}

/// Includes the position, so that neither a misplaced block nor zeros are valid.
fn checksum(offset: u64, items: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&offset.to_le_bytes());
    hasher.update(items);
    hasher.finalize()
}

/// The next item of a run. The greatest cursor is that with the first item in the sort order.
struct RunCursor {
    block: Vec<u8>,
    /// The position of the item in `block`.
    at: usize,
    /// The position of the later blocks in the file.
    unread: Range<u64>,
}

impl RunCursor {
    fn item(&self) -> ChunkItem<'_> {
        ChunkItem::first_of(&self.block[self.at..], &[])
    }

    /// Reads the next block if the current block has ended. Returns false at the end of the run.
    fn fill(&mut self, file: &impl StoredFile) -> io::Result<bool> {
        if self.at < self.block.len() || self.unread.is_empty() {
            return Ok(self.at < self.block.len());
        }
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the disk has damaged the sorted items");
        let (start, mut header) = (self.unread.start, [0; RUN_HEADER_BYTES]);
        file.read_at(&mut header, start)?;
        let word = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
        let body = start + RUN_HEADER_BYTES as u64;
        let end = body + u64::from(word(0));
        if word(0) == 0 || end > self.unread.end {
            return Err(damaged());
        }
        let block = read_vec(file, body, word(0) as usize)?;
        if checksum(start, &block) != word(4) {
            return Err(damaged());
        }
        (self.block, self.at, self.unread.start) = (block, 0, end);
        Ok(true)
    }
}

impl Ord for RunCursor {
    fn cmp(&self, other: &Self) -> Ordering {
        other.item().order().cmp(&self.item().order())
    }
}

impl PartialOrd for RunCursor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RunCursor {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for RunCursor {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::fs::FsMedium;
    use crate::io::memory::MemoryMedium;
    use crate::snapshot::{Removal, push_item, push_removal, push_shared};

    #[test]
    fn shared_values_are_sorted_and_written_like_copied_ones() {
        let mut chunk = Chunk::default();
        push_shared(&mut chunk.items, &mut chunk.shared, b"d", b"first"[..].into());
        push_item(&mut chunk.items, &[b"b"], |out| out.extend_from_slice(b"copied"));
        push_removal(&mut chunk.items, &[b"c"], Removal::Key);
        push_shared(&mut chunk.items, &mut chunk.shared, b"a", b"second"[..].into());
        let mut runs = SortedRuns::create(&MemoryMedium::new()).unwrap();
        runs.add_chunks(vec![chunk]).unwrap();

        let mut items = Vec::new();
        let mut visit = |key: &[u8], change: Change<'_>| {
            items.push([key, change.parts().1].concat());
            Ok(())
        };
        runs.for_each(&mut visit).unwrap();
        assert_eq!(items, [&b"asecond"[..], b"bcopied", b"c", b"dfirst"]);
    }

    #[test]
    fn damage_at_any_position_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let medium = FsMedium::open(directory.path()).unwrap();
        let mut runs = SortedRuns::create(&medium).unwrap();
        assert_eq!(medium.list().unwrap(), Vec::<String>::new());
        for keys in [[b"c", b"a"], [b"b", b"d"]] {
            let mut chunk = Vec::new();
            keys.iter()
                .for_each(|key| push_item(&mut chunk, &[*key], |out| out.resize(out.len() + RUN_BLOCK_BYTES, 7)));
            runs.add(vec![chunk]).unwrap();
        }
        let read = || {
            let mut keys = Vec::new();
            let mut visit = |key: &[u8], _: Change<'_>| {
                keys.push(key[0]);
                Ok(())
            };
            runs.for_each(&mut visit).map(|()| keys).map_err(|error| error.kind())
        };
        assert_eq!(read(), Ok(b"abcd".to_vec()));
        let block_bytes = runs.runs[0].end / 2;
        for offset in (0..4).flat_map(|block| (0..20).map(move |at| block * block_bytes + at)) {
            let original = read_vec(&runs.file, offset, 1).unwrap();
            runs.file.write_at(&[original[0] ^ 0x10], offset).unwrap();
            assert_eq!(read(), Err(io::ErrorKind::InvalidData), "{offset}");
            runs.file.write_at(&original, offset).unwrap();
        }
    }
}
