//! Keeps the versions that reads in progress and woken watchers need, although a compaction has made them unreadable for
//! new requests.
//!
//! Invariants:
//! 1. While a revision is held, its keys and the events of all later revisions stay in memory.
//! 2. The hold of a client ends after a limited time, at least while writes lack room. A read or a watcher fails only if the
//!    versions are then really freed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringd_storage::ids::Revision;

/// The duration of holds that depend on a client, while writes wait for memory.
const URGENT_TIME_MAX: Duration = Duration::from_secs(1);
/// The same for [`Holder::Response`] and [`Holder::Download`]. It is shorter than the time limit of the waiting writes.
const URGENT_RESPONSE_TIME_MAX: Duration = Duration::from_secs(4);

/// The kind of operation that holds a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    /// A read that runs as fast as the member can.
    Read,
    /// A read that runs as fast as its client receives the keys.
    Stream,
    /// A response with a pinned range, which can't start again after its first byte.
    Response,
    /// A watcher with unread events.
    Watcher,
    /// An export that runs as fast as its client receives the file.
    Download,
    /// An export of the member itself.
    Checkpoint,
    /// The hash of a compaction, which is computed later.
    DeferredHash,
}

impl Holder {
    /// The time after which a hold ends.
    pub(super) const fn time_max(self, is_urgent: bool) -> Duration {
        match self {
            Self::Response | Self::Download if is_urgent => URGENT_RESPONSE_TIME_MAX,
            Self::Stream | Self::Watcher | Self::DeferredHash if is_urgent => URGENT_TIME_MAX,
            Self::Read | Self::Response | Self::DeferredHash => Duration::from_secs(300),
            Self::Stream => Duration::from_secs(30),
            Self::Watcher => Duration::from_secs(10),
            Self::Download | Self::Checkpoint => Duration::MAX,
        }
    }
}

/// The holds in effect by their revision and number, with their owner and the time of their start.
type HoldTable = Rc<RefCell<BTreeMap<(Revision, u64), (Holder, Duration)>>>;

/// Holds a revision until it is dropped, or until its time has passed.
#[derive(Debug)]
pub(super) struct Hold {
    table: HoldTable,
    number: u64,
    pub(super) revision: Revision,
    pub(super) holder: Holder,
}

impl Hold {
    pub(super) fn has_ended(&self) -> bool {
        !self.table.borrow().contains_key(&(self.revision, self.number))
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.table.borrow_mut().remove(&(self.revision, self.number));
    }
}

/// All holds of a key space.
#[derive(Default)]
pub(super) struct Holds {
    table: HoldTable,
    next_number: Cell<u64>,
    /// The sum of all ticks.
    now: Duration,
    /// Whether a write has waited for memory since the last tick.
    is_urgent: Cell<bool>,
}

impl Holds {
    pub(super) fn hold(&self, revision: Revision, holder: Holder) -> Hold {
        let number = self.next_number.replace(self.next_number.get() + 1);
        self.table.borrow_mut().insert((revision, number), (holder, self.now));
        Hold { table: Rc::clone(&self.table), number, revision, holder }
    }

    /// Whether a hold was created here, and not in a key space that a snapshot has replaced.
    pub(super) fn has_created(&self, hold: &Hold) -> bool {
        Rc::ptr_eq(&self.table, &hold.table)
    }

    /// The oldest revision that is held.
    pub(super) fn oldest(&self) -> Option<Revision> {
        self.table.borrow().first_key_value().map(|((revision, _), _)| *revision)
    }

    /// Lets the next tick use the shorter time limits.
    pub(super) fn urge(&self) {
        self.is_urgent.set(true);
    }

    /// Ends the holds whose time has passed. Only holds before `compacted` keep memory, so later ones aren't visited.
    pub(super) fn tick(&mut self, passed: Duration, compacted: Revision) {
        self.now += passed;
        let (now, is_urgent) = (self.now, self.is_urgent.take());
        let is_over = |_: &_, (holder, since): &mut (Holder, Duration)| now - *since > holder.time_max(is_urgent);
        self.table.borrow_mut().extract_if(..(compacted, 0), is_over).for_each(drop);
    }
}
