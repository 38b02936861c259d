//! Ranges of keys, each with a value.

use std::collections::BTreeMap;
use std::ops::Bound;

use ringd_storage::payload::v3::KeyRange;

/// Has the keys at which the value changes.
#[derive(Default)]
pub(super) struct RangeMap<T>(BTreeMap<Vec<u8>, Option<T>>);

impl<T: Copy> RangeMap<T> {
    /// The value of the last inserted range that contains the key.
    pub fn get(&self, key: &[u8]) -> Option<T> {
        *self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?.1
    }

    pub fn insert(&mut self, range: KeyRange<'_>, value: T) {
        assert!(!range.is_one(), "the range has an end");
        let end = match range.limit() {
            Some(limit) if limit <= range.key => return,
            Some(limit) => {
                self.0.insert(limit.to_vec(), self.get(limit));
                Bound::Excluded(limit.to_vec())
            }
            None => Bound::Unbounded,
        };

        self.0.extract_if((Bound::Included(range.key.to_vec()), end), |_, _| true).for_each(drop);
        self.0.insert(range.key.to_vec(), Some(value));
    }
}

#[test]
fn a_key_has_the_value_of_its_last_range() {
    let ranges = [("b", "f"), ("c", "d"), ("e", "g"), ("d", "a"), ("h", "\0"), ("a", "c"), ("i", "j")];
    let ranges = ranges.map(|(key, end)| KeyRange { key: key.as_bytes(), end: end.as_bytes() });

    let mut map = RangeMap::default();
    for (number, range) in ranges.iter().enumerate() {
        map.insert(*range, number);
        for key in (b'A'..=b'z').map(|key| [key]) {
            assert_eq!(map.get(&key), ranges[..=number].iter().rposition(|range| range.contains(&key)));
        }
    }
}
