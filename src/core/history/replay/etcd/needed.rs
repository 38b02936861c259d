//! The keys whose stored versions a later change needs: as its previous value, or for its comparisons.

use std::collections::BTreeSet;

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::KeyRange;

use crate::history::replay::inference::hash;
use crate::v3::Parts;

/// The size of the filter. With a million keys in it, 1.5% of the others also count as needed.
const BITS: u64 = 1 << 26;
/// With more ranges, all keys count as needed, because each key is compared with each range.
const RANGES_MAX: usize = 64;

pub(super) struct NeededKeys {
    filter: Vec<u8>,
    ranges: BTreeSet<(Vec<u8>, Vec<u8>)>,
    pub leases: BTreeSet<LeaseId>,
}

fn bit_of(key: &[u8]) -> (usize, u8) {
    let bit = hash(key) % BITS;
    ((bit / 8) as usize, 1 << (bit % 8))
}

impl NeededKeys {
    pub fn new() -> Self {
        Self { filter: vec![0; (BITS / 8) as usize], ranges: BTreeSet::new(), leases: BTreeSet::new() }
    }

    pub fn add(&mut self, range: KeyRange<'_>) {
        if range.is_one() {
            let (byte, bit) = bit_of(range.key);
            self.filter[byte] |= bit;
        } else if self.ranges.len() <= RANGES_MAX {
            self.ranges.insert((range.key.to_vec(), range.end.to_vec()));
        }
    }

    pub fn contains(&self, version: &Parts<'_>) -> bool {
        let (byte, bit) = bit_of(version.key);
        self.filter[byte] & bit != 0
            || self.leases.contains(&version.lease)
            || self.ranges.len() > RANGES_MAX
            || self.ranges.iter().any(|(key, end)| KeyRange { key, end }.contains(version.key))
    }
}
