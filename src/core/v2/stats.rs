//! The counters of `/v2/stats/store`.
//!
//! All members have the same write counters. The two read counters are local to each member, so snapshots contain zeros.

use std::cell::Cell;

pub const COUNTERS: usize = 15;

/// A counter. The numbers are positions in `StoreRecord::stats` of snapshots, so existing numbers never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum Counter {
    GetsSuccess = 0,
    GetsFail = 1,
    SetsSuccess = 2,
    SetsFail = 3,
    DeleteSuccess = 4,
    DeleteFail = 5,
    UpdateSuccess = 6,
    UpdateFail = 7,
    CreateSuccess = 8,
    CreateFail = 9,
    CompareAndSwapSuccess = 10,
    CompareAndSwapFail = 11,
    CompareAndDeleteSuccess = 12,
    CompareAndDeleteFail = 13,
    ExpireCount = 14,
}

/// JSON names of the counters, in the order of etcd's response.
pub const COUNTER_NAMES: [&str; COUNTERS] = [
    "getsSuccess",
    "getsFail",
    "setsSuccess",
    "setsFail",
    "deleteSuccess",
    "deleteFail",
    "updateSuccess",
    "updateFail",
    "createSuccess",
    "createFail",
    "compareAndSwapSuccess",
    "compareAndSwapFail",
    "compareAndDeleteSuccess",
    "compareAndDeleteFail",
    "expireCount",
];

/// The counters of one store.
#[derive(Default)]
pub struct Stats {
    counts: [Cell<u64>; COUNTERS],
}

impl Stats {
    #[must_use]
    pub fn get(&self, counter: Counter) -> u64 {
        self.counts[counter as usize].get()
    }

    /// All values, in the order of [`COUNTER_NAMES`].
    pub fn values(&self) -> impl Iterator<Item = u64> {
        self.counts.iter().map(Cell::get)
    }

    #[inline]
    pub(super) fn count(&self, counter: Counter) {
        let cell = &self.counts[counter as usize];
        cell.set(cell.get() + 1);
    }

    /// The values for a snapshot, with read counters set to zero.
    pub(super) fn replicated(&self) -> Vec<u64> {
        let mut values: Vec<u64> = self.values().collect();
        values[Counter::GetsSuccess as usize] = 0;
        values[Counter::GetsFail as usize] = 0;
        values
    }

    /// Loads the values of a snapshot, which may have fewer or more counters.
    pub(super) fn restore(&self, values: &[u64]) {
        for (cell, value) in self.counts.iter().zip(values) {
            cell.set(*value);
        }
    }
}
