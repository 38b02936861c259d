//! The blocks of the change index, in files and in memory. Jobs of the member remove the oldest files if they take too much space.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::sync::Arc;

use ringd_storage::change_index::{IndexFiles, NoteBlock, StoredBlock};
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::finder::EntryFinder;
use ringd_storage::log::format::Identity;
use ringd_storage::payload::FormatLevel;

use super::blocks::IndexBlock;
use crate::history::notes::{BLOCK_BYTES, NoteBatch};

/// The index is shortened by whole files, so it has at least this many when it is full.
const FILES_MIN: u64 = 8;
const FILE_BYTES_MAX: u64 = 8 << 20;
/// The newest blocks that can't be written stay in memory up to this size, for clients that follow changes.
const UNWRITTEN_BYTES_MAX: usize = 512 << 10;

pub(super) struct IndexStore {
    pub(super) format_level: FormatLevel,
    identity: Identity,
    wal: FsMedium,
    /// `None` before the first use, and after an error.
    files: Option<IndexFiles>,
    /// Later blocks in the files are from an earlier run, or incomplete.
    last_written: RaftIndex,
    first_valid: RaftIndex,
    /// The blocks after those in the files, the oldest first.
    unwritten: VecDeque<Arc<NoteBlock>>,
    /// The last block of `unwritten` takes further entries.
    is_open: bool,
    /// The last entries of gaps that a replay hasn't filled, or can't fill.
    given_up: BTreeSet<RaftIndex>,
}

impl IndexStore {
    pub(super) fn new(identity: Identity, wal: FsMedium, applied: RaftIndex) -> Self {
        let (first_valid, unwritten) = (RaftIndex::ZERO, VecDeque::new());
        Self {
            format_level: FormatLevel::LEVEL_5,
            identity,
            wal,
            files: None,
            last_written: applied,
            first_valid,
            unwritten,
            is_open: false,
            given_up: BTreeSet::new(),
        }
    }

    pub(super) fn add(&mut self, NoteBatch { block, ends_block }: NoteBatch) {
        match self.unwritten.back_mut() {
            _ if block.entries.is_empty() => {}
            Some(last) if self.is_open && last.end == block.start && last.names == block.names => {
                let last = Arc::make_mut(last);
                last.entries.extend_from_slice(&block.entries);
                last.end = block.end;
            }
            _ => self.unwritten.push_back(Arc::new(block)),
        }
        self.is_open = !ends_block && self.unwritten.back().is_some_and(|last| last.entries.len() < BLOCK_BYTES);
    }

    pub(super) fn discard_before(&mut self, first: RaftIndex) {
        self.first_valid = first;
        self.unwritten.retain(|block| block.start.raft.next() >= first);
    }

    /// All valid blocks, the oldest first.
    pub(super) fn blocks(&self) -> Vec<IndexBlock> {
        let stored = self.files.iter().flat_map(IndexFiles::blocks).copied().map(IndexBlock::Stored);
        let valid = stored.filter(|block| block.bounds().0.raft.next() >= self.first_valid);
        valid.chain(self.unwritten.iter().cloned().map(IndexBlock::InMemory)).collect()
    }

    pub(super) fn open_files(&mut self, directory: &Path) -> io::Result<()> {
        self.files = Some(self.take_files(directory)?);
        Ok(())
    }

    fn take_files(&mut self, directory: &Path) -> io::Result<IndexFiles> {
        if let Some(files) = self.files.take() {
            return Ok(files);
        }

        // An older release, or an operator, may have replaced the log without removing the index.
        let files = IndexFiles::open(directory, self.identity, self.last_written)?;
        match files.blocks().last().map(StoredBlock::bounds) {
            Some((_, end)) if EntryFinder::new(self.wal.clone())?.find(end.raft, end.term).is_none() => {
                IndexFiles::open(directory, self.identity, RaftIndex::ZERO)
            }
            _ => Ok(files),
        }
    }

    pub(super) fn write(&mut self, directory: &Path, bytes_max: u64) -> io::Result<()> {
        let mut files = self.take_files(directory)?;
        files.set_format_level(self.format_level);
        let complete = self.unwritten.len().saturating_sub(self.is_open.into());
        if complete > 0 || !files.blocks().is_empty() {
            let new_bytes: u64 = self.unwritten.iter().take(complete).map(|block| block.entries.len() as u64).sum();
            self.trim(&mut files)?;

            for _ in 0..if new_bytes <= bytes_max { complete } else { 0 } {
                files.append(&self.unwritten[0], file_bytes(bytes_max))?;
                self.last_written = files.last();
                self.unwritten.pop_front();
            }
        }
        self.files = Some(files);
        Ok(())
    }

    /// The last entry of the newest gap in the files that is worth a replay.
    pub(super) fn next_gap(&mut self, bytes_max: u64) -> Option<RaftIndex> {
        let stored = self.files.as_ref().filter(|files| has_room_to_fill(files, bytes_max))?.blocks();
        let first_unwritten =
            self.unwritten.front().map(|block| block.start).filter(|start| start.raft <= self.last_written);

        for number in (0..=stored.len()).rev() {
            let Some(end) = stored.get(number).map(|block| block.bounds().0).or(first_unwritten) else { continue };
            let after = stored[..number].last().map_or(RaftIndex::ZERO, |block| block.bounds().1.raft);
            if end.raft <= after || end.raft < self.first_valid || self.given_up.contains(&end.raft) {
                continue;
            }

            // The log lacks the entry if it begins later, or if the member has received a snapshot instead.
            if EntryFinder::new(self.wal.clone()).ok()?.find(end.raft, end.term).is_some() {
                return Some(end.raft);
            }
            self.given_up.insert(end.raft);
        }
        None
    }

    pub(super) fn give_up_gap(&mut self, last: RaftIndex) {
        self.given_up.insert(last);
    }

    /// Writes the entries of a block that the files lack.
    pub(super) fn fill(&mut self, block: &NoteBlock, bytes_max: u64) -> io::Result<()> {
        let Some(mut files) = self.files.take_if(|files| has_room_to_fill(files, bytes_max)) else { return Ok(()) };

        let is_missing = |entry: RaftIndex| {
            let next = files.blocks().partition_point(|stored| stored.bounds().1.raft < entry);
            (self.first_valid..=self.last_written).contains(&entry)
                && files.blocks().get(next).is_none_or(|stored| entry <= stored.bounds().0.raft)
        };
        let (mut parts, mut start) = (Vec::<NoteBlock>::new(), block.start);
        for entry in block.entries() {
            let entry = entry.map_err(io::Error::other)?;
            if is_missing(entry.state.raft) {
                if parts.last().is_none_or(|part| part.end != start) {
                    parts.push(NoteBlock { start, end: start, names: block.names.clone(), entries: Vec::new() });
                }
                parts.last_mut().expect("a part was added").push(&entry);
            }
            start = entry.state;
        }

        parts.iter().try_for_each(|part| files.append(part, file_bytes(bytes_max)))?;
        self.files = Some(files);
        Ok(())
    }

    /// Removes the files that are invalid, or precede the log.
    fn trim(&self, files: &mut IndexFiles) -> io::Result<()> {
        files.forget_missing_files();
        while files.oldest_file().is_some_and(|(after, _)| after.next() < self.first_valid) {
            files.remove_oldest_file()?;
            files.sync_removals()?;
        }

        let first_in_log = EntryFinder::new(self.wal.clone())?.first().unwrap_or_default();
        while files.oldest_file().is_some_and(|(_, last)| last < first_in_log) {
            files.remove_oldest_file()?;
        }
        Ok(())
    }

    pub(super) fn limit_memory(&mut self) {
        let weight = |block: &Arc<NoteBlock>| block.entries.capacity() + size_of::<NoteBlock>();
        let mut bytes: usize = self.unwritten.iter().map(weight).sum();
        while let Some(dropped) = self.unwritten.pop_front_if(|_| bytes > UNWRITTEN_BYTES_MAX) {
            bytes -= weight(&dropped);
        }
    }
}

fn file_bytes(bytes_max: u64) -> u64 {
    (bytes_max / FILES_MIN).min(FILE_BYTES_MAX)
}

/// An index that was shortened for lack of space is far above this limit, so its removed files aren't made again and again.
fn has_room_to_fill(files: &IndexFiles, bytes_max: u64) -> bool {
    files.bytes() < bytes_max / 2
}
