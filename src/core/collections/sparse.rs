//! A map from the identifiers of a [`Slab`](crate::collections::slab::Slab) to small values, for data that only some slots have.
//!
//! It takes little more memory than its values, and nothing for blocks of slots without a value.

use std::collections::BTreeMap;

use crate::step::Step;

const BLOCK_SLOTS: u32 = u64::BITS;
/// Number of blocks that [`SparseMap::free_step`] frees.
const FREED_AT_ONCE: usize = 256;

/// Never empty.
struct Block<T> {
    /// One bit for each slot with a value.
    present: u64,
    /// In the order of the slots.
    values: Vec<T>,
}

impl<T> Block<T> {
    /// The position of a slot's value, or where it would have to be inserted.
    const fn find(&self, id: u32) -> Result<usize, usize> {
        let at = (self.present & (bit(id) - 1)).count_ones() as usize;
        if self.present & bit(id) == 0 { Err(at) } else { Ok(at) }
    }
}

const fn bit(id: u32) -> u64 {
    1 << (id % BLOCK_SLOTS)
}

pub(crate) struct SparseMap<T> {
    blocks: BTreeMap<u32, Block<T>>,
}

impl<T: Copy> SparseMap<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub(crate) fn get(&self, id: u32) -> Option<T> {
        let block = self.blocks.get(&(id / BLOCK_SLOTS))?;
        block.find(id).ok().map(|at| block.values[at])
    }

    /// Returns the previous value.
    pub(crate) fn insert(&mut self, id: u32, value: T) -> Option<T> {
        let block = self.blocks.entry(id / BLOCK_SLOTS).or_insert(Block { present: 0, values: Vec::new() });
        match block.find(id) {
            Ok(at) => Some(std::mem::replace(&mut block.values[at], value)),
            Err(at) => {
                block.present |= bit(id);
                block.values.insert(at, value);
                None
            }
        }
    }

    pub(crate) fn remove(&mut self, id: u32) -> Option<T> {
        let block = self.blocks.get_mut(&(id / BLOCK_SLOTS))?;
        let value = block.values.remove(block.find(id).ok()?);
        block.present &= !bit(id);

        if block.values.is_empty() {
            self.blocks.remove(&(id / BLOCK_SLOTS));
        } else if block.values.len() <= block.values.capacity() / 4 {
            block.values.shrink_to_fit();
        }
        Some(value)
    }

    /// Frees a part of a discarded map.
    pub(crate) fn free_step(&mut self) -> Step {
        Step::more_if((0..FREED_AT_ONCE).all(|_| self.blocks.pop_last().is_some()))
    }
}

impl<T> Default for SparseMap<T> {
    fn default() -> Self {
        Self { blocks: BTreeMap::new() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_sparse_map_behaves_like_a_map(steps in prop::collection::vec((0..140_u32, any::<Option<u8>>()), 1..600)) {
            let (mut sparse, mut plain) = (SparseMap::default(), BTreeMap::new());
            for (id, value) in steps {
                match value {
                    Some(value) => prop_assert_eq!(sparse.insert(id, value), plain.insert(id, value)),
                    None => prop_assert_eq!(sparse.remove(id), plain.remove(&id)),
                }
                prop_assert_eq!(sparse.get(id ^ 1), plain.get(&(id ^ 1)).copied());
            }

            for (id, value) in plain {
                prop_assert_eq!(sparse.remove(id), Some(value));
            }
            prop_assert!(sparse.is_empty());
        }
    }
}
