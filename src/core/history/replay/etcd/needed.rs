//! The keys whose stored versions a later change needs: as its previous value, or for its comparisons.

use std::collections::BTreeSet;

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::{KeyRange, Write};

use super::range_map::RangeMap;
use crate::history::replay::inference::hash;
use crate::history::replay::writes::Writes;
use crate::v3::Parts;

/// The size of the filter. With a million keys in it, 1.5% of the others also count as needed.
const BITS: u64 = 1 << 26;

pub(super) struct NeededKeys {
    filter: Vec<u8>,
    ranges: RangeMap<()>,
    leases: BTreeSet<LeaseId>,
}

fn bit_of(key: &[u8]) -> (usize, u8) {
    let bit = hash(key) % BITS;
    ((bit / 8) as usize, 1 << (bit % 8))
}

impl NeededKeys {
    pub fn new() -> Self {
        Self { filter: vec![0; (BITS / 8) as usize], ranges: RangeMap::default(), leases: BTreeSet::new() }
    }

    pub fn add(&mut self, range: KeyRange<'_>) {
        if range.is_one() {
            let (byte, bit) = bit_of(range.key);
            self.filter[byte] |= bit;
        } else {
            self.ranges.insert(range, ());
        }
    }

    /// Adds the keys that a replay of the request reads or changes.
    pub fn add_write(&mut self, write: &Write<'_>) {
        if let Write::LeaseRevoke { id } = write {
            self.leases.insert(*id);
        }
        let writes = Writes::of(write, &mut |compare| {
            self.add(compare.range);
            None
        });
        writes.list.iter().for_each(|write| self.add(write.range()));
    }

    pub fn contains(&self, version: &Parts<'_>) -> bool {
        let (byte, bit) = bit_of(version.key);
        self.filter[byte] & bit != 0 || self.leases.contains(&version.lease) || self.ranges.get(version.key).is_some()
    }
}
