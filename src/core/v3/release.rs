//! Frees replaced values of which a snapshot file has a copy.
//!
//! A current value stays in memory when it is saved, and the key space remembers the location of the copy (`placement.rs`). A sweep
//! follows the log of versions, and replaces the value before each entry by that location. It stays behind the watchers, reads and
//! paged lists that may need the value, but only for some seconds: a client that lags further isn't waiting for the disk.
//!
//! Invariant: no version has a remembered copy if the sweep has passed the next version of its key.

use std::time::Duration;

use ringd_storage::ids::Revision;
use ringd_storage::payload::detached::ValueLocation;

use super::Mvcc;
use super::key_value::KeyValue;
use super::versions::NONE;
use crate::step::Step;

/// The cost of a slice, which takes a few tenths of a millisecond. A log entry has a cost of 1.
const SLICE: usize = if cfg!(test) { 3 } else { 2048 };
/// Additional cost of freeing a value.
const VALUE_COST: usize = if cfg!(test) { 1 } else { 4 };
/// Clients keep a replaced value in memory for this time, or for twice as long at most.
const PATIENCE: Duration = Duration::from_secs(4);

/// The progress of the sweep.
#[derive(Default)]
pub(super) struct Release {
    /// Values may leave the memory if this revision or an earlier one has replaced them. Never decreases.
    horizon: Revision,
    /// The number of the next log entry. Meaningless while no copy is remembered.
    next: u64,
    /// The time since the newest revision was `overdue`.
    waited: Duration,
    overdue: Revision,
}

impl Mvcc {
    /// Stops waiting for clients that are too slow.
    pub(super) fn tick_release(&mut self, passed: Duration) {
        let release = &mut self.release;
        release.waited += passed;
        if release.waited >= PATIENCE {
            release.horizon = release.horizon.max(std::mem::replace(&mut release.overdue, self.revision));
            release.waited = Duration::ZERO;
            self.lists.get_mut().forget_idle();
        }
    }

    fn advance_horizon(&mut self) -> Revision {
        if self.release.horizon < self.revision {
            let needed = self.versions.holds.oldest().into_iter().chain(self.lists.get_mut().oldest());
            self.release.horizon = self.release.horizon.max(needed.fold(self.revision, Revision::min));
        }
        self.release.horizon
    }

    /// Reports that the value of version `id`, which is in memory, has a durable copy. `newer` is the next version of the key, or
    /// [`NONE`].
    pub(super) fn note_copy(&mut self, id: u32, newer: u32, copy: ValueLocation) {
        let horizon = self.advance_horizon();
        if newer != NONE && self.versions[newer].revision <= horizon {
            return self.move_value(id, copy);
        }

        if !self.versions.files.has_copies() {
            self.release.next = self.versions.log_find(horizon.next());
        }
        self.versions.remember_copy(id, copy);
    }

    pub(super) fn move_value(&mut self, id: u32, location: ValueLocation) {
        self.versions.replace(id, KeyValue::in_file(&self.versions[id].kv.parts(), location));
    }

    /// Frees some replaced values. When this is done, the next ones follow after writes, ticks and the ends of reads.
    pub(crate) fn release_some(&mut self) -> Step {
        if !self.versions.files.has_copies() {
            return Step::Done;
        }

        let (horizon, mut cost) = (self.advance_horizon(), 0);
        self.release.next = self.release.next.max(self.versions.log_first());
        while self.release.next < self.versions.log_end() {
            let version = &self.versions[self.versions.logged(self.release.next)];
            if version.revision > horizon {
                break;
            }
            if cost >= SLICE {
                return Step::More;
            }

            let older = version.older;
            if older != NONE
                && let Some(copy) = self.versions.copy_of(older)
            {
                self.move_value(older, copy);
                cost += VALUE_COST;
            }
            self.release.next += 1;
            cost += 1;
        }
        Step::Done
    }
}
