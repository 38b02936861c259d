//! Random numbers that depend only on a seed.

use ringd_storage::mix::splitmix;

pub struct Random {
    seed: u64,
    drawn: u64,
}

impl Random {
    pub fn new(seed: u64) -> Self {
        Self { seed, drawn: 0 }
    }

    /// The sequence for one choice of a round. A new choice changes no other one.
    pub fn named(seed: u64, name: &str) -> Self {
        Self::new(splitmix(seed, crc32fast::hash(name.as_bytes()).into()))
    }

    /// A new sequence, for another thread.
    pub fn fork(&mut self) -> Self {
        Self::new(self.below(u64::MAX))
    }

    pub fn below(&mut self, limit: u64) -> u64 {
        self.drawn += 1;
        splitmix(self.seed, self.drawn) % limit
    }

    pub fn index(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    pub fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// Panics if there are no items.
    pub fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.index(items.len())].clone()
    }
}
