//! Finds the unread events of a watcher in the index of keys, if the log of versions mostly contains changes of other keys.
//!
//! Reading the log costs a step for each change of any key. A search costs a step for each watched key in the changed parts of
//! the index, and a few for each event. A watcher begins with the log, and searches after many entries of other keys.
//!
//! Invariants:
//! 1. A search that turns out more expensive than the log is abandoned. Before the next one, the watcher reads several times as
//!    many log entries as the search has cost.
//! 2. All searches together list at most as many events as the log has entries.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;

use ringd_storage::payload::v3::KeyRange;

use super::index::Index;
use super::versions::{NONE, Versions};

/// The cost of finding the log entry of a version. Checking a key or a log entry has a cost of 1.
const EVENT_COST: u64 = if cfg!(test) { 1 } else { 8 };
/// After an abandoned search, the watcher reads this many log entries for each step of the search.
const PAUSE_FACTOR: u64 = 4;

/// The number of events in all searches of a key space.
pub(super) type ListedEvents = Rc<Cell<u64>>;

/// The search of one watcher in a part of the log. Valid while the log contains the watcher's position.
pub(super) struct Backlog {
    /// The number of the first log entry of the part.
    first: u64,
    /// The exclusive end of the part.
    end: u64,
    stage: Stage,
    /// The log entries of the watched keys, relative to `first`.
    found: BinaryHeap<Reverse<u32>>,
    spent: u64,
    /// The share of this search in `all_listed`.
    listed: u64,
    all_listed: ListedEvents,
}

enum Stage {
    /// The next key to check, and the slot of its next version, or [`NONE`] for the newest one.
    Searching(Vec<u8>, u32),
    Complete,
    Abandoned,
}

impl Backlog {
    /// Starts a search in the log entries from `first` to before `end`.
    pub(super) fn new(range: &KeyRange<'_>, first: u64, end: u64, all_listed: &ListedEvents) -> Self {
        let (stage, all_listed) = (Stage::Searching(range.key.to_vec(), NONE), Rc::clone(all_listed));
        Self { first, end, stage, found: BinaryHeap::new(), spent: 0, listed: 0, all_listed }
    }

    /// Whether the search says nothing about the log entry `at` and later ones.
    pub(super) const fn ends_before(&self, at: u64) -> bool {
        self.end <= at
    }

    /// The first log entry from `at` on that may belong to the watched keys. Uses up `budget` if the search isn't complete.
    pub(super) fn skip(&mut self, at: u64, range: &KeyRange<'_>, keys: (&Index, &Versions), budget: &mut u64) -> u64 {
        if matches!(self.stage, Stage::Searching(..)) {
            self.search(range, keys, budget);
        }
        if !matches!(self.stage, Stage::Complete) {
            return at;
        }

        while let Some(&Reverse(offset)) = self.found.peek() {
            let number = self.first + u64::from(offset);
            if number >= at {
                return number;
            }
            self.found.pop();
        }
        self.end
    }

    fn search(&mut self, range: &KeyRange<'_>, (index, versions): (&Index, &Versions), budget: &mut u64) {
        let Stage::Searching(from, mut slot) = std::mem::replace(&mut self.stage, Stage::Complete) else { return };
        let oldest = versions[versions.logged(self.first)].position();
        let mut at = index.seek(versions, &from);

        while let Some(position) = at {
            let head = index.head(position);
            let key = versions.key(head);
            if !range.contains(key) {
                break;
            }
            if self.spent > self.end - self.first || self.all_listed.get() > versions.log_end() - versions.log_first() {
                return self.abandon();
            }
            if *budget == 0 {
                self.stage = Stage::Searching(key.to_vec(), slot);
                return;
            }

            let version = &versions[if slot == NONE { head } else { slot }];
            let mut cost = 1;
            if version.position() >= oldest {
                self.add(versions.log_number(version.position()));
                cost = EVENT_COST;
            }

            (self.spent, *budget) = (self.spent + cost, budget.saturating_sub(cost));

            // A compaction may free earlier versions between two calls, so the search never pauses at one of them.
            let has_older = version.older != NONE && versions[version.older].position() >= oldest;
            slot = if has_older { version.older } else { NONE };
            if !has_older {
                at = index.next_changed(position, oldest.0);
            }
        }
    }

    fn add(&mut self, number: u64) {
        if number < self.end {
            self.found.push(Reverse(u32::try_from(number - self.first).expect("each log entry has a slot of 32 bits")));
            self.listed += 1;
            self.all_listed.set(self.all_listed.get() + 1);
        }
    }

    fn abandon(&mut self) {
        self.all_listed.set(self.all_listed.get() - std::mem::take(&mut self.listed));
        self.found = BinaryHeap::new();
        self.end = self.end.min(self.first + 1 + PAUSE_FACTOR * self.spent);
        self.stage = Stage::Abandoned;
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.all_listed.set(self.all_listed.get() - self.listed);
    }
}
