//! The keys of all leases, in one ordered set. Most leases have a single key, for which a set of its own would take several times
//! the memory.
//!
//! Each put with a lease needs the permission for all keys of the lease. If that check has taken many steps, the lease remembers
//! the ranges that cover its keys, so that only new keys are checked.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::rc::{Rc, Weak};

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::KeyRange;

use super::coverage::KeyRanges;

/// Checks with fewer steps aren't remembered, because they are fast.
const REMEMBERED_STEPS_MIN: usize = if cfg!(test) { 1 } else { 16 };
/// Maximum number of [`KeyRanges`] that a lease remembers.
const REMEMBERED_MAX: usize = 16;

#[derive(Default)]
pub(super) struct LeasedKeys {
    /// Each element is the result of [`element`].
    all: BTreeSet<Box<[u8]>>,
    /// Ranges that include all keys of a lease, oldest first.
    covering: RefCell<BTreeMap<LeaseId, Vec<Weak<KeyRanges>>>>,
}

/// The ID of a lease, followed by one of its keys.
fn element(id: LeaseId, key: &[u8]) -> Box<[u8]> {
    [&id.get().to_be_bytes(), key].concat().into()
}

impl LeasedKeys {
    /// The keys of a lease in order, starting at `from`.
    pub(super) fn of(&self, id: LeaseId, from: &[u8]) -> impl Iterator<Item = &[u8]> + use<'_> {
        self.all.range(element(id, from)..).map_while(move |element| element.strip_prefix(&id.get().to_be_bytes()))
    }

    pub(super) fn first(&self, id: LeaseId) -> Option<&[u8]> {
        self.of(id, b"").next()
    }

    /// Returns false if the lease already has the key.
    pub(super) fn insert(&mut self, id: LeaseId, key: &[u8]) -> bool {
        if let Some(covering) = self.covering.get_mut().get_mut(&id) {
            covering.retain(|ranges| ranges.upgrade().is_some_and(|ranges| ranges.cover(&KeyRange::one(key))));
        }
        self.all.insert(element(id, key))
    }

    /// Returns false if the lease doesn't have the key.
    pub(super) fn remove(&mut self, id: LeaseId, key: &[u8]) -> bool {
        self.all.remove(&element(id, key))
    }

    /// Removes the first keys of a lease with a single search, and passes them to `removed`.
    pub(super) fn remove_first(&mut self, id: LeaseId, count_max: usize, mut removed: impl FnMut(&[u8])) {
        let next_id = id.get().cast_unsigned().checked_add(1).map(|next| LeaseId::new(next.cast_signed()));
        let range = (Included(element(id, b"")), next_id.map_or(Unbounded, |next| Excluded(element(next, b""))));
        let elements = self.all.extract_if(range, |_| true).take(count_max);
        elements.for_each(|element| removed(&element[size_of::<LeaseId>()..]));
    }

    /// Reports the end of a lease.
    pub(super) fn forget(&mut self, id: LeaseId) {
        assert!(self.first(id).is_none(), "the keys of a lease are deleted first");
        self.covering.get_mut().remove(&id);
    }

    /// Frees one element. Returns false if none was left.
    pub(super) fn free_one(&mut self) -> bool {
        self.all.pop_last().is_some() || self.covering.get_mut().pop_last().is_some()
    }

    /// Whether `ranges` include all keys of a lease. The check takes one step for each range that contains some of them.
    pub(super) fn are_covered(&self, id: LeaseId, ranges: &Rc<KeyRanges>) -> bool {
        if self.are_known_to_be_in(id, ranges) {
            return true;
        }

        let mut steps = 0;
        let is_covered = ranges.cover_all(|from| {
            steps += 1;
            self.of(id, from).next()
        });

        if is_covered && steps >= REMEMBERED_STEPS_MIN {
            let mut all = self.covering.borrow_mut();
            let covering = all.entry(id).or_default();
            if covering.len() == REMEMBERED_MAX {
                covering.remove(0);
            }
            covering.push(Rc::downgrade(ranges));
        }
        is_covered
    }

    fn are_known_to_be_in(&self, id: LeaseId, ranges: &Rc<KeyRanges>) -> bool {
        // A weak pointer keeps its allocation, so other ranges can't have the same address.
        let is_same = |known: &Weak<KeyRanges>| std::ptr::eq(known.as_ptr(), Rc::as_ptr(ranges));
        self.covering.borrow().get(&id).is_some_and(|covering| covering.iter().any(is_same))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: LeaseId = LeaseId::new(7);

    #[test]
    fn each_lease_has_only_its_own_keys() {
        let (mut keys, ids) = (LeasedKeys::default(), [i64::MIN, -1, 1, 2, 256, i64::MAX].map(LeaseId::new));
        for id in ids {
            assert!(keys.insert(id, b"\0") && keys.insert(id, b"\xff") && !keys.insert(id, b"\0"));
        }

        for id in ids {
            assert!(keys.of(id, b"").eq([b"\0", b"\xff"]) && keys.of(id, b"a").eq([b"\xff"]));
        }
        assert!(keys.first(ID).is_none() && !keys.remove(ID, b"\0"));

        for id in ids {
            let mut removed = Vec::new();
            keys.remove_first(id, 1, |key| removed.push(key.to_vec()));
            assert_eq!(removed, [b"\0"]);

            keys.remove_first(id, 9, |key| removed.push(key.to_vec()));
            assert_eq!(removed, [b"\0", b"\xff"]);
        }
    }

    #[test]
    fn covered_keys_are_checked_only_once() {
        let (ranges, mut keys) = (Rc::new(KeyRanges::default()), LeasedKeys::default());
        for number in 0..1000_u32 {
            ranges.add(&KeyRange::one(&number.to_be_bytes()));
            keys.insert(ID, &number.to_be_bytes());
            assert_eq!(keys.are_known_to_be_in(ID, &ranges), number > 0);
            assert!(keys.are_covered(ID, &ranges));
        }
        assert!(!keys.are_covered(ID, &Rc::default()));

        keys.insert(ID, b"other");
        assert!(!keys.are_covered(ID, &ranges));
        keys.remove(ID, b"other");
        assert!(keys.are_covered(ID, &ranges));
    }
}
