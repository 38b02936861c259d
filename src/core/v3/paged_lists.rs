//! The lists that clients are reading in pages.
//!
//! Each page names the revision of the first one, and its response has the number of all remaining keys. The index can't count the
//! keys of an earlier revision quickly where keys were created or deleted since then. So a page leaves the count of the keys after it
//! to the next page.
//!
//! Invariants:
//! 1. This is a cache: responses are the same without it, and members may have different ones.
//! 2. Only complete revisions are counted, so a count never changes.
//! 3. All lists except the newest one together take at most [`BYTES_MAX`].

use std::collections::VecDeque;

use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::KeyRange;

/// Suffices for several hundred lists with the keys of Kubernetes.
const BYTES_MAX: usize = 128 << 10;
/// The memory of a list in addition to its range.
const LIST_BYTES: usize = 128;

/// The keys after a page.
struct Rest {
    revision: Revision,
    key: Box<[u8]>,
    end: Box<[u8]>,
    count: u64,
    /// Whether the page was read since the last [`PagedLists::forget_idle`].
    is_recent: bool,
}

impl Rest {
    fn is_part_of(&self, range: &KeyRange<'_>, revision: Revision) -> bool {
        self.revision == revision && *self.end == *range.end && *self.key >= *range.key
    }

    const fn bytes(&self) -> usize {
        LIST_BYTES + self.key.len() + self.end.len()
    }
}

#[derive(Default)]
pub(super) struct PagedLists {
    /// The list with the oldest page comes first.
    rests: VecDeque<Rest>,
}

impl PagedLists {
    /// The first key from which on the number of keys in the range is known, and that number.
    pub(super) fn known_rest(&self, range: &KeyRange<'_>, revision: Revision) -> Option<(&[u8], u64)> {
        self.rests.iter().filter(|rest| rest.is_part_of(range, revision)).map(|rest| (&*rest.key, rest.count)).min()
    }

    /// Records that a page of `range` has ended before the key `next`, and that `count` keys are left.
    pub(super) fn add(&mut self, range: &KeyRange<'_>, revision: Revision, next: Vec<u8>, count: u64) {
        // Another client with the same list may be at one of the removed places. It counts up to the new place.
        self.rests.retain(|rest| !(rest.is_part_of(range, revision) && *rest.key <= *next));

        let mut bytes: usize = self.rests.iter().map(Rest::bytes).sum();
        while bytes > BYTES_MAX {
            bytes -= self.rests.pop_front().expect("the bytes belong to lists").bytes();
        }
        self.rests.push_back(Rest { revision, key: next.into(), end: range.end.into(), count, is_recent: true });
    }

    /// The oldest revision that a next page may ask for.
    pub(super) fn oldest(&self) -> Option<Revision> {
        self.rests.iter().map(|rest| rest.revision).min()
    }

    /// Drops the lists that have had no page since the last call.
    pub(super) fn forget_idle(&mut self) {
        self.rests.retain_mut(|rest| std::mem::take(&mut rest.is_recent));
    }
}

#[test]
fn the_oldest_lists_make_room() {
    let (mut lists, range) = (PagedLists::default(), KeyRange { key: b"a", end: b"z" });
    (1..=2000).for_each(|revision| lists.add(&range, Revision::new(revision), b"m".to_vec(), revision));
    assert!(lists.rests.len() <= BYTES_MAX / LIST_BYTES);
    assert_eq!(lists.known_rest(&range, Revision::new(1)), None);
    assert_eq!(lists.known_rest(&range, Revision::new(1500)), Some((&b"m"[..], 1500)));
}
