//! The keys that a user may access.
//!
//! Invariant: [`KeyRanges`] never shrink. A user who loses a permission gets new ones.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Bound;

use ringd_storage::payload::v3::KeyRange;

/// The exclusive end of a range, or `None` for a range without an end.
type End = Option<Box<[u8]>>;

/// Ranges that neither overlap nor touch, by their start.
#[derive(Debug, Default)]
pub(super) struct KeyRanges(RefCell<BTreeMap<Box<[u8]>, End>>);

impl KeyRanges {
    pub(super) fn add(&self, range: &KeyRange<'_>) {
        let mut begin: Box<[u8]> = range.key.into();
        let mut end: End =
            if range.is_one() { Some([range.key, b"\0"].concat().into()) } else { range.limit().map(Into::into) };
        if end.as_ref().is_some_and(|end| *end <= begin) {
            return;
        }

        let mut all = self.0.borrow_mut();
        loop {
            let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Included);
            let last = all.range::<[u8], _>((Bound::Unbounded, upper)).next_back();
            let touching = last.filter(|(_, end)| end.as_ref().is_none_or(|end| *end >= begin));
            let Some(other) = touching.map(|(other, _)| other.clone()) else { break };
            end = end.zip(all.remove(&other).flatten()).map(|(one, other)| one.max(other));
            begin = begin.min(other);
        }
        all.insert(begin, end);
    }

    /// Whether all keys of a range are included, even those that don't exist. For a range that ends before its start, only the
    /// start counts.
    #[inline]
    pub(super) fn cover(&self, range: &KeyRange<'_>) -> bool {
        end_around(&self.0.borrow(), range.key).is_some_and(|end| {
            end.as_deref().is_none_or(|end| range.is_one() || range.limit().is_some_and(|limit| limit <= end))
        })
    }

    /// Whether all keys of a set are included. `first_from` returns the first key of the set that isn't below its argument.
    pub(super) fn cover_all<'a>(&self, mut first_from: impl FnMut(&[u8]) -> Option<&'a [u8]>) -> bool {
        let (all, mut next) = (self.0.borrow(), first_from(b""));
        while let Some(key) = next {
            let Some(end) = end_around(&all, key) else { return false };
            next = end.as_deref().and_then(&mut first_from);
        }
        true
    }
}

/// The end of the range that contains `key`, if there is such a range.
#[inline]
fn end_around<'a>(all: &'a BTreeMap<Box<[u8]>, End>, key: &[u8]) -> Option<&'a End> {
    let (_, end) = all.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
    end.as_deref().is_none_or(|end| key < end).then_some(end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ranges(of: &[(&'static str, &'static str)]) -> KeyRanges {
        let all = KeyRanges::default();
        for (key, end) in of {
            all.add(&KeyRange { key: key.as_bytes(), end: end.as_bytes() });
        }
        all
    }

    #[test]
    fn touching_ranges_are_joined() {
        let all = ranges(&[("c", "e"), ("a", "c"), ("x", ""), ("x\0", "y"), ("m", "")]);
        for (key, end, is_covered) in [
            ("a", "e", true),
            ("a", "e\0", false),
            ("b", "", true),
            ("e", "", false),
            ("x", "y", true),
            ("m", "", true),
            ("m", "m\0", true),
            ("m", "m\0\0", false),
            ("x", "\0", false),
            ("\0", "\0", false),
            // These ranges can't contain any keys.
            ("d", "b", true),
            ("f", "b", false),
        ] {
            assert_eq!(
                all.cover(&KeyRange { key: key.as_bytes(), end: end.as_bytes() }),
                is_covered,
                "{key:?} {end:?}"
            );
        }
        let open = ranges(&[("m", "\0"), ("n", "o")]);
        assert!(open.cover(&KeyRange { key: b"n", end: b"\0" }) && !open.cover(&KeyRange { key: b"a", end: b"\0" }));
        assert_eq!(open.0.borrow().len(), 1);
    }

    proptest! {
        #[test]
        fn a_range_is_covered_if_all_its_keys_are(
            given in prop::collection::vec((0..9u8, 0..10u8), 0..5),
            (from, to) in (0..9u8, 0..10u8),
        ) {
            let keys: Vec<[u8; 1]> = (0..=10).map(|key| [key]).collect();
            // An end of 0 stands for a single key, 9 for a range without an end.
            let range = |(from, to): (u8, u8)| KeyRange {
                key: &keys[from as usize],
                end: match to { 0 => b"", 9 => b"\0", to => &keys[to as usize + 1] },
            };
            let ranges = KeyRanges::default();
            for &given in &given {
                ranges.add(&range(given));
            }
            let is_allowed = |key: &[u8]| given.iter().any(|&given| range(given).contains(key));
            let asked = range((from, to));
            // Also tests a key between each two neighbors in `keys`.
            let all = keys.iter().flat_map(|key| [key.to_vec(), [&key[..], b"\0"].concat()]);
            let wanted: Vec<Vec<u8>> = all.filter(|key| asked.contains(key)).collect();
            let is_covered = wanted.iter().all(|key| is_allowed(key));
            if !wanted.is_empty() {
                prop_assert_eq!(ranges.cover(&asked), is_covered);
            }
            for end in 0..=wanted.len() {
                let set = &wanted[..end];
                let is_covered = ranges.cover_all(|from| set.iter().map(Vec::as_slice).find(|key| *key >= from));
                prop_assert_eq!(is_covered, set.iter().all(|key| is_allowed(key)));
            }
        }
    }
}
