//! Data that storage can neither compress nor deduplicate.

use crate::rng::Rng;

/// Larger than the blocks of compressing file systems.
const POOL_BYTES: usize = 16 << 20;

/// Random bytes are made in advance, because that would otherwise add to the time of a fast disk.
pub struct Noise {
    pool: Vec<u8>,
    next: usize,
    passes: usize,
}

impl Noise {
    pub fn new() -> Self {
        let (mut pool, mut rng) = (vec![0; POOL_BYTES], Rng::new(1));
        pool.as_chunks_mut().0.iter_mut().for_each(|word| *word = rng.next().to_le_bytes());
        Self { pool, next: 0, passes: 0 }
    }

    /// Returns the next `bytes` bytes, at most a quarter of the pool.
    pub fn take(&mut self, bytes: usize) -> &[u8] {
        assert!(bytes <= POOL_BYTES / 4);
        if self.next + bytes > POOL_BYTES {
            // Each pass is shifted by a byte, so that its blocks differ from those of the earlier passes.
            self.passes += 1;
            self.next = self.passes % (POOL_BYTES / 2);
        }

        self.next += bytes;
        &self.pool[self.next - bytes..self.next]
    }
}

#[test]
fn no_block_is_repeated() {
    let (mut noise, blocks) = (Noise::new(), 3 * POOL_BYTES / 4096);
    let starts: std::collections::BTreeSet<_> = (0..blocks).map(|_| noise.take(4096)[..16].to_vec()).collect();
    assert_eq!(starts.len(), blocks);
}
