//! A sorted sample of the versions of each key, so that a search for an old version skips most of the newer ones.
//!
//! A hash of its position decides whether a version is in the sample. So neither keys nor versions need a field for this, and no
//! order of writes leaves long gaps. The oldest version of a key is never in the sample, so unchanged keys cost nothing.

use std::collections::BTreeSet;
use std::hash::BuildHasher;

use foldhash::quality::FixedState;

use super::versions::Position;
use crate::step::Step;

/// The average distance between two sampled versions of a key. The sample takes less than 3 bytes for each version.
const DISTANCE: u64 = if cfg!(test) { 2 } else { 16 };
/// Number of entries that [`Shortcuts::free_step`] frees.
const FREED_AT_ONCE: usize = 1024;

pub(super) struct Shortcuts {
    hash: FixedState,
    /// The hash of the key, the position and the slot. The position has two fields, because a nested tuple would be padded.
    sample: BTreeSet<(u64, u64, u32, u32)>,
}

impl Shortcuts {
    pub(super) const fn new(seed: u64) -> Self {
        Self { hash: FixedState::with_seed(seed), sample: BTreeSet::new() }
    }

    /// Whether a version at this position belongs to the sample while it has a previous version.
    #[inline]
    pub(super) fn is_sampled(&self, (revision, sub): Position) -> bool {
        self.hash.hash_one((revision.get(), sub)).is_multiple_of(DISTANCE)
    }

    pub(super) fn insert(&mut self, key: &[u8], (revision, sub): Position, id: u32) {
        self.sample.insert((self.hash.hash_one(key), revision.get(), sub, id));
    }

    pub(super) fn remove(&mut self, key: &[u8], (revision, sub): Position, id: u32) {
        let was_present = self.sample.remove(&(self.hash.hash_one(key), revision.get(), sub, id));
        debug_assert!(was_present, "a sampled version has an entry");
    }

    /// The slot of the oldest sampled version of `key` from a position on. It may belong to another key with the same hash.
    pub(super) fn first_from(&self, key: &[u8], (revision, sub): Position) -> Option<u32> {
        let hash = self.hash.hash_one(key);
        let (found, .., id) = self.sample.range((hash, revision.get(), sub, 0)..).next()?;
        (*found == hash).then_some(*id)
    }

    #[cfg(test)]
    pub(super) fn slots(&self) -> BTreeSet<u32> {
        self.sample.iter().map(|(.., id)| *id).collect()
    }

    /// Frees a part of the sample of a replaced key space.
    pub(super) fn free_step(&mut self) -> Step {
        Step::more_if((0..FREED_AT_ONCE).all(|_| self.sample.pop_last().is_some()))
    }
}
