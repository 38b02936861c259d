//! A hash index from paths to identifiers.
//!
//! The index stores hashes but no paths. Callers compare the paths of the identifiers that they get. An entry takes eight
//! bytes, and the table uses linear probing, so a lookup usually reads one cache line of the index. (Tables with separate tags,
//! like hashbrown, read two, and cache misses dominate the cost of a lookup.)
//!
//! The table consists of shards that grow independently. With a million paths, growing a shard moves about a thousand entries,
//! so no insertion blocks the event loop.
//!
//! The index has no iterator, so results never depend on the hash seed.

use std::hash::{BuildHasher, Hasher};

use foldhash::fast::FixedState;

/// Number of shards. Growing a shard with a thousand entries takes about 20 µs.
const SHARDS: usize = 1024;
/// Maximum load factor of a shard, as a fraction. At this load, successful lookups read 3 slots on average, others 13.
const FILL_MAX: (usize, usize) = (4, 5);
/// Initial number of slots of a shard, which fill one cache line.
const SHARD_SLOTS_MIN: usize = 8;
/// The identifier in vacant slots.
const VACANT: u32 = u32::MAX;

/// An entry: 32 bits of the path's hash, so that growing a shard needs no paths, and the identifier.
#[derive(Clone, Copy)]
struct Slot {
    hash: u32,
    id: u32,
}

/// The hash of a path. The high half selects the shard, and the low half the slot in the shard.
#[derive(Clone, Copy)]
pub(crate) struct PathHash(u64);

#[derive(Default)]
struct Shard {
    slots: Box<[Slot]>,
    taken: usize,
}

pub(crate) struct PathIndex {
    state: FixedState,
    shards: Vec<Shard>,
}

impl PathIndex {
    pub(crate) fn new(seed: u64) -> Self {
        Self { state: FixedState::with_seed(seed), shards: (0..SHARDS).map(|_| Shard::default()).collect() }
    }

    #[inline]
    pub(crate) fn hash(&self, path: &[u8]) -> PathHash {
        let mut hasher = self.state.build_hasher();
        hasher.write(path);
        PathHash(hasher.finish())
    }

    /// Finds an identifier with this hash for which `matches` returns true.
    #[inline]
    pub(crate) fn find(&self, hash: PathHash, mut matches: impl FnMut(u32) -> bool) -> Option<u32> {
        let shard = &self.shards[hash.shard()];
        shard.probe(hash.0 as u32, |slot| matches(slot.id)).map(|at| shard.slots[at].id)
    }

    /// Adds an identifier whose path has this hash. The path must not be in the index yet.
    pub(crate) fn insert(&mut self, hash: PathHash, id: u32) {
        assert_ne!(id, VACANT, "path index: a reserved id");
        let shard = hash.shard();
        self.shards[shard].insert(Slot { hash: hash.0 as u32, id });
    }

    /// Removes an identifier.
    ///
    /// # Panics
    /// The index doesn't contain the identifier with this hash.
    pub(crate) fn remove(&mut self, hash: PathHash, id: u32) {
        let shard = hash.shard();
        let shard = &mut self.shards[shard];
        let at = shard.probe(hash.0 as u32, |slot| slot.id == id).expect("path index: unknown id");
        shard.remove(at);
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.taken).sum()
    }
}

impl PathHash {
    /// The shard of a hash. The shards have different shares of the hash space, from 3/4 to 3/2 of the average, so that they
    /// grow at different sizes of the index. With equal shares, all of them would grow at about the same number of keys. A
    /// formula selects the shard, because a table of shares would cost each lookup another memory access.
    #[inline]
    fn shard(self) -> usize {
        let position = self.0 >> 32;
        // (4x - x²) / 3 for a position x between 0 and 1.
        let shard = (4 * position - ((position * position) >> 32)) / 3;
        ((shard * SHARDS as u64) >> 32) as usize
    }
}

impl Shard {
    /// Finds the slot with this hash for which `matches` returns true.
    #[inline]
    fn probe(&self, hash: u32, mut matches: impl FnMut(Slot) -> bool) -> Option<usize> {
        if self.slots.is_empty() {
            return None;
        }
        let mut at = home(hash, self.slots.len());
        loop {
            let slot = self.slots[at];
            if slot.id == VACANT {
                return None;
            }
            if slot.hash == hash && matches(slot) {
                return Some(at);
            }
            at = after(at, self.slots.len());
        }
    }

    fn insert(&mut self, slot: Slot) {
        if (self.taken + 1) * FILL_MAX.1 > self.slots.len() * FILL_MAX.0 {
            self.grow();
        }
        self.place(slot);
        self.taken += 1;
    }

    fn place(&mut self, slot: Slot) {
        let mut at = home(slot.hash, self.slots.len());
        while self.slots[at].id != VACANT {
            at = after(at, self.slots.len());
        }
        self.slots[at] = slot;
    }

    /// Enlarges the shard by a quarter. Shards are small, so frequent growth costs less than the unused memory after doubling.
    fn grow(&mut self) {
        let len = (self.slots.len() + self.slots.len() / 4).max(SHARD_SLOTS_MIN);
        let vacant = vec![Slot { hash: 0, id: VACANT }; len].into_boxed_slice();
        let old = std::mem::replace(&mut self.slots, vacant);
        for slot in old.iter().filter(|slot| slot.id != VACANT) {
            self.place(*slot);
        }
    }

    /// Removes an entry, and moves later entries into the hole if their probe sequence would otherwise end there.
    fn remove(&mut self, mut hole: usize) {
        let len = self.slots.len();
        let mut at = hole;
        loop {
            at = after(at, len);
            let slot = self.slots[at];
            if slot.id == VACANT {
                break;
            }
            let distance = |from: usize, to: usize| if to >= from { to - from } else { to + len - from };
            if distance(home(slot.hash, len), at) >= distance(hole, at) {
                self.slots[hole] = slot;
                hole = at;
            }
        }
        self.slots[hole].id = VACANT;
        self.taken -= 1;
    }
}

/// The preferred slot of a hash. Proportional to the hash, so that `len` doesn't have to be a power of two.
#[inline]
fn home(hash: u32, len: usize) -> usize {
    ((u64::from(hash) * len as u64) >> 32) as usize
}

#[inline]
fn after(at: usize, len: usize) -> usize {
    if at + 1 == len { 0 } else { at + 1 }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_inserted_paths_are_found() {
        let paths: Vec<String> = (0..10_000).map(|n| format!("/k/{n}")).collect();
        let mut index = PathIndex::new(7);
        let find =
            |index: &PathIndex, path: &str| index.find(index.hash(path.as_bytes()), |id| paths[id as usize] == path);
        for (id, path) in paths.iter().enumerate() {
            assert_eq!(find(&index, path), None);
            index.insert(index.hash(path.as_bytes()), id as u32);
        }
        for (id, path) in paths.iter().enumerate() {
            assert_eq!(find(&index, path), Some(id as u32));
        }
        for (id, path) in paths.iter().enumerate().step_by(2) {
            index.remove(index.hash(path.as_bytes()), id as u32);
            assert_eq!(find(&index, path), None);
        }
        assert_eq!(index.len(), paths.len() / 2);
    }

    #[test]
    fn shares_of_shards_increase_from_three_quarters_to_three_halves() {
        const POSITIONS: u64 = 1 << 20;
        let mut shares = vec![0_u64; SHARDS];
        for position in 0..POSITIONS {
            shares[PathHash(position << (64 - POSITIONS.ilog2())).shard()] += 1;
        }
        assert_eq!(PathHash(u64::MAX).shard(), SHARDS - 1);
        let mean = POSITIONS / SHARDS as u64;
        assert!(shares.is_sorted_by(|a, b| *a <= b + 2), "{shares:?}");
        assert!(
            (mean * 3 / 4).abs_diff(shares[0]) < 4 && (mean * 3 / 2).abs_diff(shares[SHARDS - 1]) < 30,
            "{shares:?}"
        );
    }

    proptest! {
        /// Uses few hashes near both ends of the range, so that entries collide and wrap around.
        #[test]
        fn a_shard_behaves_like_a_map(steps in proptest::collection::vec((any::<bool>(), 0..6_u32, 0..40_u32), 0..200)) {
            let mut shard = Shard::default();
            let mut map = BTreeMap::new();
            for (insert, hash, id) in steps {
                let hash = hash.wrapping_sub(3).wrapping_mul(1 << 28);
                match (insert, map.contains_key(&id)) {
                    (true, false) => {
                        shard.insert(Slot { hash, id });
                        map.insert(id, hash);
                    }
                    (false, true) => {
                        let at = shard.probe(map[&id], |slot| slot.id == id).expect("an entry");
                        shard.remove(at);
                        map.remove(&id);
                    }
                    _ => {}
                }
                prop_assert_eq!(shard.taken, map.len());
                for (id, hash) in &map {
                    prop_assert!(shard.probe(*hash, |slot| slot.id == *id).is_some());
                }
            }
        }
    }
}
