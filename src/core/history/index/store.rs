//! The blocks of the change index, in files and in memory. Jobs of the member remove the oldest files if they take too much space.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;

use ringd_storage::change_index::{IndexFiles, NoteBlock, StoredBlock};
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::finder::EntryFinder;
use ringd_storage::log::format::Identity;

use super::blocks::IndexBlock;
use crate::history::notes::{BLOCK_BYTES, NoteBatch};

/// The index is shortened by whole files, so it has at least this many when it is full.
const FILES_MIN: u64 = 8;
const FILE_BYTES_MAX: u64 = 8 << 20;
/// The newest blocks that can't be written stay in memory up to this size, for clients that follow changes.
const UNWRITTEN_BYTES_MAX: usize = 512 << 10;

pub(super) struct IndexStore {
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
}

impl IndexStore {
    pub(super) fn new(identity: Identity, wal: FsMedium, applied: RaftIndex) -> Self {
        let (first_valid, unwritten) = (RaftIndex::ZERO, VecDeque::new());
        Self { identity, wal, files: None, last_written: applied, first_valid, unwritten, is_open: false }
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
        let complete = self.unwritten.len().saturating_sub(self.is_open.into());
        if complete > 0 || !files.blocks().is_empty() {
            let new_bytes: u64 = self.unwritten.iter().take(complete).map(|block| block.entries.len() as u64).sum();
            self.trim(&mut files)?;

            for _ in 0..if new_bytes <= bytes_max { complete } else { 0 } {
                files.append(&self.unwritten[0], (bytes_max / FILES_MIN).min(FILE_BYTES_MAX))?;
                self.last_written = files.last();
                self.unwritten.pop_front();
            }
        }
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
