//! A slab allocator with `u32` identifiers and a growth that never copies elements.
//!
//! Identifiers are below [`ID_LIMIT`], so callers can use higher values as markers. The identifier of a new element depends
//! only on the previous calls.

use crate::step::Step;

/// Slots per chunk. Small enough for a quick allocation, and large enough to keep the list of chunks in the CPU cache.
const CHUNK_SLOTS: usize = 1 << CHUNK_BITS;
const CHUNK_BITS: u32 = 11;

/// Upper bound for identifiers.
pub(crate) const ID_LIMIT: u32 = u32::MAX - 15;

pub(crate) struct Slab<T> {
    chunks: Vec<Vec<T>>,
    slots: u32,
    free: Vec<u32>,
}

impl<T> Slab<T> {
    pub(crate) const fn new() -> Self {
        Self { chunks: Vec::new(), slots: 0, free: Vec::new() }
    }

    /// Number of slots that were ever used, and thus an upper bound for the assigned identifiers.
    pub(crate) const fn slots(&self) -> u32 {
        self.slots
    }

    /// Number of slots in use.
    pub(crate) const fn live(&self) -> usize {
        self.slots as usize - self.free.len()
    }

    /// Stores `value` and returns its identifier.
    ///
    /// # Panics
    /// All identifiers are in use, which requires more than four billion elements.
    pub(crate) fn insert(&mut self, value: T) -> u32 {
        if let Some(id) = self.free.pop() {
            self[id] = value;
            return id;
        }
        let id = self.slots;
        assert!(id < ID_LIMIT, "slab: out of ids");
        if (id as usize).is_multiple_of(CHUNK_SLOTS) {
            self.chunks.push(Vec::with_capacity(CHUNK_SLOTS));
        }
        self.chunks.last_mut().expect("a chunk was just pushed").push(value);
        self.slots += 1;
        id
    }

    /// Frees the last chunk of a discarded slab.
    pub(crate) fn free_step(&mut self) -> Step {
        Step::more_if(self.chunks.pop().is_some())
    }

    /// Frees a slot, fills it with `vacant`, and returns the old value.
    pub(crate) fn remove(&mut self, id: u32, vacant: T) -> T {
        let old = std::mem::replace(&mut self[id], vacant);
        self.free.push(id);
        old
    }
}

impl<T> std::ops::Index<u32> for Slab<T> {
    type Output = T;

    #[inline]
    fn index(&self, id: u32) -> &T {
        &self.chunks[(id >> CHUNK_BITS) as usize][id as usize & (CHUNK_SLOTS - 1)]
    }
}

impl<T> std::ops::IndexMut<u32> for Slab<T> {
    #[inline]
    fn index_mut(&mut self, id: u32) -> &mut T {
        &mut self.chunks[(id >> CHUNK_BITS) as usize][id as usize & (CHUNK_SLOTS - 1)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_slots_are_reused_before_new_ones() {
        let mut slab = Slab::new();
        for n in 0..CHUNK_SLOTS as u32 + 3 {
            assert_eq!(slab.insert(n), n);
        }
        assert_eq!(slab.remove(5, 0), 5);
        assert_eq!(slab.live(), CHUNK_SLOTS + 2);
        assert_eq!(slab.insert(77), 5);
        assert_eq!(slab[5], 77);
        assert_eq!(slab.slots(), CHUNK_SLOTS as u32 + 3);
    }
}
