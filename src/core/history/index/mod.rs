//! The change index, with which a search finds and reads changes without a replay.
//!
//! The event loop puts the [notes](crate::history::notes) of applied entries into a queue, for which it needs no lock. Another thread
//! joins them to blocks, and writes these to files. Readers see the files, and the notes that aren't written yet.
//!
//! The index only saves time. It may lack any entries, whose blocks a replay then makes: in the background for the files, or
//! for the search that needs them. A start applies the entries after the snapshot again, so it keeps only the blocks up to the
//! snapshot, and a stop has nothing to write.

mod blocks;
mod loaded;
mod reader;
mod section;
mod selection;
mod store;
mod values;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringd_storage::change_index::DIRECTORY_NAME;
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::Identity;
use ringd_storage::payload::FormatLevel;

pub use loaded::LoadedChange;
pub use reader::{IndexReader, IndexedChange, Span};
pub(crate) use section::{Gap, Section};
pub use selection::KeyFilter;

use crate::history::notes::NoteBatch;
use crate::history::replay::{HistoryError, IsWanted, PointInTime};
use crate::history::search::beginning;
use blocks::BlockView;
use store::IndexStore;
use values::ValueFinder;

/// Further notes are dropped while the queue has this size.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// The queue is due to be written when it has this size.
const DUE_BYTES: usize = 256 << 10;
/// Approximate memory of a batch in the queue, without its notes.
const BATCH_OVERHEAD_BYTES: usize = 256;

/// The change index of a running member.
pub struct ChangeIndex {
    queue: Sender<NoteBatch>,
    /// The size of the batches since the last call of [`ChangeIndex::write`].
    queued_bytes: AtomicUsize,
    /// The last entry that was added, or left out.
    applied: AtomicU64,
    /// Blocks that begin before this entry must not be used or kept.
    first_valid: AtomicU64,
    uses_files: AtomicBool,
    has_level_6: AtomicBool,
    bytes_max: AtomicU64,
    /// The last entry of the gap to fill next, or zero.
    gap: AtomicU64,
    identity: Identity,
    snap: FsMedium,
    store: Mutex<(IndexStore, Receiver<NoteBatch>)>,
}

impl ChangeIndex {
    /// `wal` has all segments of the history. The first notes will be those of the entry after `applied`. Doesn't block.
    #[must_use]
    pub fn new(identity: Identity, wal: FsMedium, snap: FsMedium, applied: RaftIndex) -> Self {
        let (queue, batches) = channel();
        Self {
            queue,
            queued_bytes: AtomicUsize::new(0),
            applied: AtomicU64::new(applied.get()),
            first_valid: AtomicU64::new(0),
            uses_files: AtomicBool::new(true),
            has_level_6: AtomicBool::new(false),
            bytes_max: AtomicU64::new(u64::MAX),
            gap: AtomicU64::new(0),
            identity,
            store: Mutex::new((IndexStore::new(identity, wal, applied), batches)),
            snap,
        }
    }

    /// The directory of the files, which may not exist.
    pub fn directory(&self) -> PathBuf {
        self.snap.path().with_file_name(DIRECTORY_NAME)
    }

    /// Sets whether the index has files. Without them, it only has the newest notes. Doesn't block.
    pub fn set_uses_files(&self, uses_files: bool) {
        self.uses_files.store(uses_files, Ordering::Release);
    }

    /// Sets the space that the files will keep. Blocks that don't fit into it aren't written. Doesn't block.
    #[doc(hidden)]
    pub fn set_bytes_max(&self, bytes: u64) {
        self.bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// Sets the format level of the cluster, which decides about the format of new files. Doesn't block.
    #[doc(hidden)]
    pub fn set_format_level(&self, level: FormatLevel) {
        self.has_level_6.store(level >= FormatLevel::LEVEL_6, Ordering::Relaxed);
    }

    /// Gives up the notes of all entries before `first`. The next write removes their files. Doesn't block.
    pub fn discard_before(&self, first: RaftIndex) {
        self.first_valid.fetch_max(first.get(), Ordering::AcqRel);
    }

    /// Adds the notes up to the entry `applied`. Returns whether [`ChangeIndex::write`] is due. Doesn't block.
    pub fn add(&self, batches: impl Iterator<Item = NoteBatch>, applied: RaftIndex) -> bool {
        let mut is_due = false;
        for batch in batches {
            let bytes = batch.block.entries.len() + BATCH_OVERHEAD_BYTES;
            let queued = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
            is_due |= batch.ends_block || queued + bytes >= DUE_BYTES;
            if queued < QUEUE_BYTES_MAX {
                // `self` has the receiver, so this doesn't fail.
                let _ = self.queue.send(batch);
            }
        }
        self.applied.store(applied.get(), Ordering::Release);
        is_due
    }

    /// Writes the complete blocks, and removes the files that are obsolete. Blocks.
    ///
    /// # Errors
    /// A file can't be written or removed. The index remains usable, and the next call tries again.
    pub fn write(&self) -> io::Result<()> {
        self.queued_bytes.store(0, Ordering::Relaxed);
        let (store, _) = &mut *self.updated_store();
        let bytes_max = self.bytes_max.load(Ordering::Relaxed);
        let result =
            if self.uses_files.load(Ordering::Acquire) { store.write(&self.directory(), bytes_max) } else { Ok(()) };
        store.limit_memory();
        self.gap.store(store.next_gap(bytes_max).unwrap_or_default().get(), Ordering::Relaxed);
        result
    }

    /// Whether [`ChangeIndex::fill_gap`] has work to do. Doesn't block.
    #[doc(hidden)]
    pub fn has_gap(&self) -> bool {
        self.gap.load(Ordering::Relaxed) != 0
    }

    /// Replays the newest section of the log that the files lack, and writes its blocks. Blocks.
    ///
    /// # Errors
    /// [`HistoryError`]. Only after [`HistoryError::Unwanted`], the same gap is tried again.
    #[doc(hidden)]
    pub fn fill_gap(&self, dirs: &ReadOnlyDirs, is_wanted: &IsWanted) -> Result<(), HistoryError> {
        let last = RaftIndex::new(self.gap.load(Ordering::Relaxed));
        let result = self.fill_section(dirs, last, is_wanted);
        if !matches!(result, Err(HistoryError::Unwanted)) {
            let (store, _) = &mut *self.updated_store();
            store.give_up_gap(last);
            self.gap.store(
                store.next_gap(self.bytes_max.load(Ordering::Relaxed)).unwrap_or_default().get(),
                Ordering::Relaxed,
            );
        }
        result
    }

    fn fill_section(&self, dirs: &ReadOnlyDirs, last: RaftIndex, is_wanted: &IsWanted) -> Result<(), HistoryError> {
        if last <= beginning(dirs)?.after {
            return Ok(());
        }

        // The lock is taken for each block, so that new notes and searches don't wait for the whole section.
        let end = PointInTime::Raft(last);
        for block in Section::replay(dirs, end, (end, last), is_wanted)?.blocks {
            let written = self.updated_store().0.fill(&block, self.bytes_max.load(Ordering::Relaxed));
            written.map_err(|error| {
                HistoryError::State(format!("cannot write to {}: {error}", self.directory().display()))
            })?;
        }
        Ok(())
    }

    /// A view of all notes that were added so far. It reads values from `dirs`. Blocks.
    pub fn reader(&self, dirs: &ReadOnlyDirs) -> IndexReader {
        let applied = RaftIndex::new(self.applied.load(Ordering::Acquire));
        let blocks = {
            let (store, _) = &mut *self.updated_store();
            if self.uses_files.load(Ordering::Acquire) {
                // Without the files, the search replays. `write` reports the error.
                let _ = store.open_files(&self.directory());
            }
            store.blocks()
        };
        let values = ValueFinder::new(dirs.clone(), self.identity.cluster);
        IndexReader::new(BlockView::new(blocks, self.directory()), values, applied)
    }

    fn updated_store(&self) -> MutexGuard<'_, (IndexStore, Receiver<NoteBatch>)> {
        let mut guard = self.store.lock().unwrap_or_else(PoisonError::into_inner);
        let (store, batches) = &mut *guard;
        if self.has_level_6.load(Ordering::Relaxed) {
            store.format_level = FormatLevel::LEVEL_6;
        }
        batches.try_iter().for_each(|batch| store.add(batch));
        // After the batches, so that notes from after an erasure never share a file with erased ones.
        store.discard_before(RaftIndex::new(self.first_valid.load(Ordering::Acquire)));
        guard
    }
}
