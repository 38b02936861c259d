//! The change index, with which a search finds and reads changes without a replay.
//!
//! The event loop puts the [notes](crate::history::notes) of applied entries into a queue, for which it needs no lock. Another thread
//! joins them to blocks, and writes these to files. Readers see the files, and the notes that aren't written yet.
//!
//! The index only saves time. It may lack any entries, which a search then replays. A start applies the entries after the
//! snapshot again, so it keeps only the blocks up to the snapshot, and a stop has nothing to write.

mod blocks;
mod loaded;
mod reader;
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

pub use loaded::LoadedChange;
pub use reader::{IndexReader, IndexedChange, Span};
pub use selection::KeyFilter;

use crate::history::notes::NoteBatch;
use blocks::BlockView;
use store::IndexStore;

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
    bytes_max: AtomicU64,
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
            bytes_max: AtomicU64::new(u64::MAX),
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
        result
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
        IndexReader::new(BlockView::new(blocks, self.directory()), dirs.clone(), self.identity.cluster, applied)
    }

    fn updated_store(&self) -> MutexGuard<'_, (IndexStore, Receiver<NoteBatch>)> {
        let mut guard = self.store.lock().unwrap_or_else(PoisonError::into_inner);
        let (store, batches) = &mut *guard;
        batches.try_iter().for_each(|batch| store.add(batch));
        // After the batches, so that notes from after an erasure never share a file with erased ones.
        store.discard_before(RaftIndex::new(self.first_valid.load(Ordering::Acquire)));
        guard
    }
}
