//! The keys that a user may access, and whether they include all keys of a lease.
//!
//! Each put with a lease needs the permission for all keys of the lease. A [`KeySet`] therefore remembers the ranges that
//! cover it, and checks only new keys.
//!
//! Invariant: [`KeyRanges`] never shrink. A user who loses a permission gets new ones.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::{Rc, Weak};

use ringd_storage::payload::v3::KeyRange;

/// Smaller sets remember nothing, because checking their keys is fast, and most leases have one key.
const REMEMBERING_KEYS_MIN: usize = if cfg!(test) { 1 } else { 16 };
/// Maximum number of [`KeyRanges`] that a set remembers.
const REMEMBERED_MAX: usize = 16;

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

    /// Whether all of `keys` are included. The cost depends on the number of different ranges that contain them.
    fn cover_all(&self, keys: &BTreeSet<Box<[u8]>>) -> bool {
        let (all, mut next) = (self.0.borrow(), keys.first());
        while let Some(key) = next {
            let Some(end) = end_around(&all, key) else { return false };
            next =
                end.as_deref().and_then(|end| keys.range::<[u8], _>((Bound::Included(end), Bound::Unbounded)).next());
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

/// The keys of a lease.
#[derive(Default)]
pub(super) struct KeySet {
    keys: BTreeSet<Box<[u8]>>,
    /// Ranges that include all keys, oldest first.
    covering: RefCell<Vec<Weak<KeyRanges>>>,
}

impl KeySet {
    pub(super) const fn keys(&self) -> &BTreeSet<Box<[u8]>> {
        &self.keys
    }

    /// Returns false if the set already has the key.
    pub(super) fn insert(&mut self, key: &[u8]) -> bool {
        let range = KeyRange::one(key);
        self.covering.get_mut().retain(|ranges| ranges.upgrade().is_some_and(|ranges| ranges.cover(&range)));
        self.keys.insert(key.into())
    }

    /// Returns false if the set doesn't have the key.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        self.keys.remove(key)
    }

    pub(super) fn pop(&mut self) -> Option<Box<[u8]>> {
        self.keys.pop_last()
    }

    /// Whether `ranges` include all keys.
    pub(super) fn is_covered_by(&self, ranges: &Rc<KeyRanges>) -> bool {
        if self.is_known_to_be_in(ranges) {
            return true;
        }

        let is_covered = ranges.cover_all(&self.keys);
        if is_covered && self.keys.len() >= REMEMBERING_KEYS_MIN {
            let mut covering = self.covering.borrow_mut();
            if covering.len() == REMEMBERED_MAX {
                covering.remove(0);
            }
            covering.push(Rc::downgrade(ranges));
        }
        is_covered
    }

    fn is_known_to_be_in(&self, ranges: &Rc<KeyRanges>) -> bool {
        // A weak pointer keeps its allocation, so other ranges can't have the same address.
        self.covering.borrow().iter().any(|known| std::ptr::eq(known.as_ptr(), Rc::as_ptr(ranges)))
    }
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

    #[test]
    fn covered_keys_are_checked_only_once() {
        let (ranges, mut set) = (Rc::new(KeyRanges::default()), KeySet::default());
        for number in 0..1000_u32 {
            ranges.add(&KeyRange::one(&number.to_be_bytes()));
            set.insert(&number.to_be_bytes());
            assert_eq!(set.is_known_to_be_in(&ranges), number > 0);
            assert!(set.is_covered_by(&ranges));
        }
        assert!(!set.is_covered_by(&Rc::default()));

        set.insert(b"other");
        assert!(!set.is_covered_by(&ranges));
        set.remove(b"other");
        assert!(set.is_covered_by(&ranges));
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
            let ranges = Rc::new(KeyRanges::default());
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
            let mut set = KeySet::default();
            for key in &wanted {
                set.insert(key);
                prop_assert_eq!(set.is_covered_by(&ranges), set.keys().iter().all(|key| is_allowed(key)));
            }
        }
    }
}
