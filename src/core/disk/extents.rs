//! Groups the values that are near each other in a snapshot file, so that one read returns them all. Files are sorted by key, so the
//! values of a range are neighbours.

use ringd_storage::payload::detached::ValueLocation;

use crate::v3::KeyValue;

/// Only an extent with a single value is longer.
const EXTENT_BYTES_MAX: u64 = 1 << 20;
/// An extent is at most this many times as long as its values, plus [`PAGE_BYTES`].
const AMPLIFICATION_MAX: u64 = 4;
const PAGE_BYTES: u64 = 4096;

/// A part of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    pub file: u32,
    pub offset: u64,
    pub length: usize,
    /// The positions of its values among the arguments of [`Extent::cover`].
    pub positions: Vec<usize>,
    value_bytes: u64,
}

impl Extent {
    /// The extents with the values of all versions that aren't in memory, in the order of the files.
    pub fn cover<'a>(versions: impl IntoIterator<Item = &'a KeyValue>) -> Vec<Self> {
        let mut located: Vec<_> =
            versions.into_iter().zip(0..).filter_map(|(kv, at)| Some((kv.location()?, at))).collect();
        located.sort_unstable_by_key(|(location, _)| (location.file, location.offset));

        let mut extents: Vec<Self> = Vec::new();
        for (location, position) in located {
            if !extents.last().is_some_and(|last| last.can_reach(location)) {
                let ValueLocation { file, offset, .. } = location;
                extents.push(Self { file, offset, length: 0, positions: Vec::new(), value_bytes: 0 });
            }

            let last = extents.last_mut().expect("an extent was added");
            last.length = last.length.max(last.length_with(location) as usize);
            last.value_bytes += u64::from(location.length);
            last.positions.push(position);
        }
        extents
    }

    fn length_with(&self, location: ValueLocation) -> u64 {
        location.offset + u64::from(location.length) - self.offset
    }

    fn can_reach(&self, location: ValueLocation) -> bool {
        let length_max = AMPLIFICATION_MAX * (self.value_bytes + u64::from(location.length)) + PAGE_BYTES;
        location.file == self.file && self.length_with(location) <= length_max.min(EXTENT_BYTES_MAX)
    }

    /// One of the extent's versions with its value, unless that value is damaged or missing in `content`.
    #[must_use]
    pub fn complete(&self, version: &KeyValue, content: &[u8]) -> Option<KeyValue> {
        let location = version.location()?;
        let rest = content.get((location.offset - self.offset) as usize..)?;
        version.with_value(rest.get(..location.length as usize)?)
    }
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::EtcdIndex;

    use super::*;

    fn version(file: u32, offset: u64, length: usize) -> KeyValue {
        KeyValue::of_node(b"/key", EtcdIndex::new(1), ValueLocation::new(file, offset, &vec![7; length]))
    }

    #[test]
    fn only_neighbours_in_the_same_file_share_an_extent() {
        let versions = [
            version(1, 1200, 1000),
            version(2, 0, 1000),
            KeyValue::of_whole_node(b"/key", EtcdIndex::new(1), b"in memory"),
            version(1, 100, 1000),
            version(1, 100_000, 1000),
            version(2, 1000, 2 << 20),
        ];
        let extents = Extent::cover(&versions);
        let found: Vec<_> =
            extents.iter().map(|extent| (extent.offset, extent.length, &extent.positions[..])).collect();
        assert_eq!(found, [(100, 2100, &[3, 0][..]), (100_000, 1000, &[4]), (0, 1000, &[1]), (1000, 2 << 20, &[5])]);
    }

    #[test]
    fn damage_and_a_short_read_affect_only_their_values() {
        let versions = [10, 20, 30].map(|offset| version(1, offset, 10));
        let mut content = [7; 29];
        content[0] = 0;

        let extent = &Extent::cover(&versions)[0];
        assert_eq!(versions.map(|version| extent.complete(&version, &content).is_some()), [false, true, false]);
    }
}
