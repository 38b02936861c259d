//! Tracks changes since the last durable snapshot, for incremental snapshots.
//!
//! Contains one bit for each changed slot of a [`Slab`](crate::collections::slab::Slab), and the removed items. A slot may have been freed
//! or reused before the snapshot reads it. If a snapshot fails, its changes belong to the next one.

use ringd_storage::snapshot::{Removal, push_removal};

/// Number of slots per allocation, so that growth never copies the bits of existing slots.
const SLOTS_PER_BLOCK: usize = 4096;
/// Approximate size of the chunks in which removed items are stored. Each chunk is written in one step.
const CHUNK_BYTES: usize = 16 << 10;

type SlotBits = [u64; SLOTS_PER_BLOCK / 64];

/// The changes in a period of time.
#[derive(Default)]
struct ChangeSet {
    slots: Vec<Option<Box<SlotBits>>>,
    /// Encoded snapshot items ([`push_removal`]).
    removed: Vec<Vec<u8>>,
    /// The size of `removed`.
    removed_bytes: u64,
    /// Whether [`UnsavedChanges::limit_removed`] has dropped items.
    lacks_removed: bool,
}

#[derive(Default)]
pub(crate) struct UnsavedChanges {
    /// Changes since the start of the last snapshot.
    now: ChangeSet,
    /// Changes that belong to the snapshot in progress.
    begun: Option<ChangeSet>,
}

impl UnsavedChanges {
    /// Records that slot `id` has new content.
    #[inline]
    pub(crate) fn changed(&mut self, id: u32) {
        let (block, slot) = (id as usize / SLOTS_PER_BLOCK, id as usize % SLOTS_PER_BLOCK);
        if self.now.slots.len() <= block {
            self.now.slots.resize_with(block + 1, || None);
        }
        self.now.slots[block].get_or_insert_with(|| Box::new([0; _]))[slot / 64] |= 1 << (slot % 64);
    }

    /// Whether no durable snapshot contains the content of slot `id`.
    pub(crate) fn contains(&self, id: u32) -> bool {
        let (block, slot) = (id as usize / SLOTS_PER_BLOCK, id as usize % SLOTS_PER_BLOCK);
        let is_changed = |changes: &ChangeSet| {
            changes
                .slots
                .get(block)
                .and_then(Option::as_ref)
                .is_some_and(|bits| bits[slot / 64] & 1 << (slot % 64) != 0)
        };
        is_changed(&self.now) || self.begun.as_ref().is_some_and(is_changed)
    }

    /// Records the removal of one or more items ([`push_removal`]).
    pub(crate) fn removed(&mut self, key_parts: &[&[u8]], what: Removal) {
        let chunks = &mut self.now.removed;
        if chunks.last().is_none_or(|chunk| chunk.len() >= CHUNK_BYTES) {
            chunks.push(Vec::new());
        }
        let chunk = chunks.last_mut().expect("a chunk was added");
        let before = chunk.len();
        push_removal(chunk, key_parts, what);
        self.now.removed_bytes += (chunk.len() - before) as u64;
    }

    /// Drops the removed items. Called if no incremental snapshot will follow.
    #[inline]
    pub(crate) fn forget_removed(&mut self) {
        self.now.removed.clear();
        self.now.removed_bytes = 0;
    }

    /// Drops the removed items if they exceed `bytes_max`. The next snapshot then can't be incremental.
    pub(crate) fn limit_removed(&mut self, bytes_max: u64) {
        if self.now.lacks_removed || self.now.removed_bytes > bytes_max {
            self.forget_removed();
            self.now.lacks_removed = true;
        }
    }

    /// Whether all changes since the start of the last snapshot are known.
    pub(crate) const fn is_complete(&self) -> bool {
        !self.now.lacks_removed
    }

    /// Starts a snapshot that contains all changes up to now.
    pub(crate) fn begin_snapshot(&mut self) {
        self.snapshot_failed();
        self.begun = Some(std::mem::take(&mut self.now));
    }

    /// Reports that the snapshot in progress is durable.
    pub(crate) fn snapshot_stored(&mut self) {
        self.begun = None;
    }

    /// Reports that the snapshot in progress has failed. The next snapshot then contains its changes.
    pub(crate) fn snapshot_failed(&mut self) {
        let Some(ChangeSet { slots, mut removed, removed_bytes, lacks_removed }) = self.begun.take() else { return };
        let now = &mut self.now;
        now.removed_bytes += removed_bytes;
        now.lacks_removed |= lacks_removed;
        if now.slots.len() < slots.len() {
            now.slots.resize_with(slots.len(), || None);
        }
        for (all, more) in now.slots.iter_mut().zip(slots) {
            match (&mut *all, more) {
                (Some(all), Some(more)) => all.iter_mut().zip(*more).for_each(|(all, more)| *all |= more),
                (None, more) => *all = more,
                (Some(_), None) => {}
            }
        }
        removed.append(&mut now.removed);
        now.removed = removed;
    }

    /// A chunk of removed items that belong to the snapshot in progress.
    pub(crate) fn begun_removed(&self, chunk: usize) -> Option<&[u8]> {
        self.begun.as_ref()?.removed.get(chunk).map(Vec::as_slice)
    }

    /// The first changed slot from `id` on that belongs to the snapshot in progress.
    pub(crate) fn begun_changed(&self, id: u32) -> Option<u32> {
        let slots = &self.begun.as_ref()?.slots;
        let mut at = id as usize;
        while let Some(block) = slots.get(at / SLOTS_PER_BLOCK) {
            let Some(block) = block else {
                at = (at / SLOTS_PER_BLOCK + 1) * SLOTS_PER_BLOCK;
                continue;
            };
            let rest = block[at % SLOTS_PER_BLOCK / 64] >> (at % 64);
            if rest != 0 {
                return u32::try_from(at + rest.trailing_zeros() as usize).ok();
            }
            at = (at / 64 + 1) * 64;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begun_slots(unsaved: &UnsavedChanges) -> Vec<u32> {
        let next = |id: u32| unsaved.begun_changed(id);
        std::iter::successors(next(0), |&id| next(id + 1)).collect()
    }

    #[test]
    fn dropped_removals_are_missing_until_a_later_snapshot_is_durable() {
        let mut unsaved = UnsavedChanges::default();
        unsaved.begin_snapshot();
        unsaved.removed(&[&[7; 50]], Removal::Key);
        unsaved.limit_removed(100);
        assert!(unsaved.is_complete());
        unsaved.removed(&[&[8; 50]], Removal::Key);
        unsaved.limit_removed(100);
        unsaved.snapshot_stored();
        assert!(!unsaved.is_complete(), "the snapshot has begun before the removals");
        unsaved.begin_snapshot();
        assert_eq!(unsaved.begun_removed(0), None);
        unsaved.snapshot_failed();
        assert!(!unsaved.is_complete());
        unsaved.begin_snapshot();
        unsaved.snapshot_stored();
        assert!(unsaved.is_complete());
    }

    #[test]
    fn changes_remain_until_a_snapshot_with_them_is_durable() {
        let mut unsaved = UnsavedChanges::default();
        let (first, second) = ([0, 63, 64, 4095, 4096, 70_000], [1, 64, 200_000]);
        first.iter().for_each(|&id| unsaved.changed(id));
        unsaved.removed(&[b"/a"], Removal::Key);
        unsaved.begin_snapshot();
        assert_eq!(begun_slots(&unsaved), first);
        second.iter().for_each(|&id| unsaved.changed(id));
        unsaved.removed(&[b"/b", b"/"], Removal::Prefix);
        unsaved.snapshot_failed();
        unsaved.begin_snapshot();
        assert_eq!(begun_slots(&unsaved), [0, 1, 63, 64, 4095, 4096, 70_000, 200_000]);
        assert_eq!((0..3).map_while(|chunk| unsaved.begun_removed(chunk)).count(), 2);
        unsaved.snapshot_stored();
        unsaved.begin_snapshot();
        assert_eq!((begun_slots(&unsaved), unsaved.begun_removed(0)), (vec![], None));
    }
}
