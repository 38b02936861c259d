//! The simulator's only source of randomness.
//!
//! Every purpose draws from its own stream, so that disabling one kind of fault does not change the numbers of the others.
//! `run::shrink` relies on that. The same seed and stream give the same draws on every machine.

use rand_core::{Rng as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;

use crate::check::digest;

#[derive(Clone, Debug)]
pub struct Rng(Xoshiro256PlusPlus);

impl Rng {
    pub fn new(seed: u64, stream: u64) -> Self {
        // The odd constant spreads neighbouring stream numbers over all seeds. `seed_from_u64` mixes the bits further.
        Self(Xoshiro256PlusPlus::seed_from_u64(seed ^ stream.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
    }

    /// The stream of a feature or a setting. Unlike numbers, names need no list to stay distinct.
    pub(crate) fn named(seed: u64, name: &str) -> Self {
        Self::new(seed, digest(&[name.as_bytes()]))
    }

    pub fn bits(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number less than `limit`, or 0 if `limit` is 0.
    pub fn below(&mut self, limit: u64) -> u64 {
        ((u128::from(self.bits()) * u128::from(limit)) >> 64) as u64
    }

    /// A number in `low..high`, or `low` if that range is empty.
    pub fn range(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low))
    }

    /// Returns `true` with a probability of `ppm` in a million.
    pub fn chance(&mut self, ppm: u32) -> bool {
        ppm > 0 && self.below(1_000_000) < u64::from(ppm)
    }

    /// An exponentially distributed waiting time with the given mean, as between independent events.
    pub fn wait(&mut self, mean: u64) -> u64 {
        // 53 bits fit into the mantissa of an `f64`. Without the +1, `unit` could be 0, whose logarithm is infinite.
        let unit = ((self.bits() >> 11) + 1) as f64 / (1u64 << 53) as f64;
        (-unit.ln() * mean as f64) as u64
    }

    /// Panics if `from` is empty.
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len() as u64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_reproducible_and_different() {
        let draws = |seed, stream| {
            let mut rng = Rng::new(seed, stream);
            [rng.bits(), rng.bits()]
        };
        assert_eq!(draws(1, 1), draws(1, 1));
        assert_ne!(draws(1, 1), draws(1, 2));
        assert_ne!(draws(1, 1), draws(2, 1));
    }

    #[test]
    fn draws_are_in_range() {
        let mut rng = Rng::new(7, 7);
        assert!((0..1000).all(|_| (5..9).contains(&rng.range(5, 9))));
        assert_eq!(rng.range(5, 5), 5);
        assert!(!rng.chance(0));
        let mean = (0..10_000).map(|_| rng.wait(1000)).sum::<u64>() / 10_000;
        assert!((900..1100).contains(&mean), "{mean}");
    }
}
