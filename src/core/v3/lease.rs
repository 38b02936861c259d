//! Leases, their keys and their remaining times.
//!
//! Every member measures each lease by its own monotonic clock, starting when it applies the last entry that grants,
//! renews or checkpoints the lease. Differences between wall clocks don't matter: the remaining time in a checkpoint is
//! the deadline minus the time of the same entry. Other deadlines in the log and in snapshots, except for zero, are for
//! members that run older versions of ringd, and for people who read the log. Only the leader acts on its measurements:
//!
//! - The leader renews an *open* lease in memory, without an entry. A new leader therefore gives every open lease its full TTL
//!   again. From format level 8 on, leases with a TTL below [`SHORT_TTL_MAX`] are always open. An entry opens any other lease
//!   (`LeaseRenew`), so that elections don't extend a long lease that nobody renews.
//! - If an open lease with a TTL from [`CHECKPOINT_TTL_MIN`] on isn't renewed for half of its TTL, an entry closes the lease and
//!   records the remaining time (`LeaseCheckpoint`).
//! - A lease that isn't renewed in time ends in two steps, because the log may already contain an entry that renews
//!   it. A checkpoint sets the deadline to zero. `LeaseExpire` then ends the lease only if the deadline is still zero,
//!   which any renewal in between has changed.
//! - A lease from a snapshot for a migration is held ([`is_held`]): its TTL starts with its first renewal, with the first change
//!   of any key, or after [`HOLD_MAX`]. If it ended before `ringctl migrate` runs, the cluster would differ from its source.
//! - In a trial, no entry records a renewal. As in etcd, every lease counts as open, and ends in one step. Only the leader
//!   has seen the renewals, so all TTLs start again at the takeover.
//!
//! Invariants:
//! 1. The keys of a lease are exactly the keys whose newest version names the lease.
//! 2. [`LeaseState::written`] and the set of leases are equal on all members that have applied the same entries.
//! 3. While an entry of the leader about a lease is in the log and not applied, the leader doesn't renew the lease in memory.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ringd_storage::ids::{LeaseId, Revision, Term, UnixNanos};
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::payload::v3::LeaseRecord;

use super::leased_keys::LeasedKeys;
use crate::step::Step;

/// The longest TTL in seconds, as in etcd.
pub const LEASE_TTL_MAX: u64 = 9_000_000_000;
/// A lease with a shorter TTL in seconds could end while its first renewal waits for a disk, and an election extends it only a little.
const SHORT_TTL_MAX: u64 = 60;
/// Leases with a shorter TTL in seconds get no checkpoint before they end. So renewals need no entries unless they are more than
/// five minutes apart, which is the period of etcd's checkpoints.
const CHECKPOINT_TTL_MIN: u64 = 600;
/// Maximum number of leases that [`Leases::due`] checks at once. Clients keep most of them alive, so only their next
/// check changes.
const CHECKED_MAX: usize = 10_000;
/// Maximum number of leases in an entry.
const DECIDED_MAX: usize = 1000;
/// TTLs are extended by a thousandth. The clock rates of two machines don't differ by more, because the kernel adjusts
/// each rate by 500 ppm at most.
const CLOCK_RATE_DIVISOR: u32 = 1000;
/// The longest time for which leases are held.
const HOLD_MAX: Duration = Duration::from_secs(3600);
/// Memory of a lease, including its position in the schedule and its share of the maps.
pub(super) const LEASE_BYTES: u64 = 208;
/// The size of a lease in etcd's database: the header of an element of a page, the ID, and a message.
const ETCD_LEASE_BYTES: u64 = 16 + 8 + 12;
/// Memory of a lease's key in addition to the key's bytes.
pub(super) const LEASED_KEY_BYTES: u64 = 48;

/// Grants and ends of leases in their order, each with the TTL in seconds that the lease had before.
pub(super) type LeaseChanges = Rc<RefCell<Vec<(LeaseId, Option<u64>)>>>;

/// A lease as clients see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseView {
    /// The TTL of the grant, in seconds.
    pub granted_ttl: u64,
    /// The remaining whole seconds.
    pub remaining: u64,
}

/// The result of a renewal in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRenewal {
    /// The full TTL starts again.
    Renewed {
        /// The TTL in seconds.
        ttl: u64,
    },
    NotFound,
    /// This member can't decide. Callers propose a `Write::LeaseRenew` instead.
    Propose,
}

struct LeaseState {
    /// The lease as the log and snapshots record it.
    written: LeaseRecord,
    /// The end by [`Leases::clock`]. Followers don't know the renewals that the leader makes in memory.
    end: Duration,
    /// The next check by [`Leases::settled`], which is also the position in [`Leases::schedule`].
    check_at: Duration,
}

#[derive(Default)]
pub(super) struct Leases {
    all: BTreeMap<LeaseId, LeaseState>,
    keys: LeasedKeys,
    /// The time of the next check for each lease.
    schedule: BTreeSet<(Duration, LeaseId)>,
    /// The monotonic time with a leader since this value was created, as of the last tick.
    clock: Duration,
    /// The maximum that one tick adds to `clock`, plus the time that a renewal currently needs to arrive.
    tick_max: Duration,
    /// The revision of the key space at the first tick.
    first_revision: Option<Revision>,
    /// The value of `clock` from which the TTLs of held leases count. It advances until the hold ends.
    held_until: Duration,
    /// If this member leads: the value of `clock` when it began to lead.
    leads_since: Option<Duration>,
    are_short_open: bool,
    is_trial: bool,
    /// The value of `clock` at the end of the trial.
    taken_over_at: Duration,
    /// The leases in the leader's last entry about leases, until that entry is applied.
    pending: BTreeSet<LeaseId>,
    bytes: u64,
    /// The length of `all`, for constant functions.
    count: u64,
    /// Leases that entries have changed since the last snapshot started.
    unsaved: BTreeSet<LeaseId>,
    /// Leases whose changes the last snapshot contains, until the snapshot is durable.
    saving: BTreeSet<LeaseId>,
    /// Records changes while clones of this pointer exist. Each export in progress has a clone.
    pub(super) changes: LeaseChanges,
}

/// The leader's decisions about leases. At most one of the lists has elements, because each list is an entry of its own.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DueLeases {
    /// The leases for a `LeaseExpire`.
    pub(crate) over: Vec<LeaseId>,
    /// The leases for a `LeaseCheckpoint`, with their remaining times. Zero for leases that are over.
    pub(crate) checkpoints: Vec<(LeaseId, Duration)>,
}

impl Leases {
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The least size of the leases in etcd's database, which doesn't list their keys.
    pub(super) const fn quota_bytes(&self) -> u64 {
        self.count * ETCD_LEASE_BYTES
    }

    pub(super) fn contains(&self, id: LeaseId) -> bool {
        self.all.contains_key(&id)
    }

    /// The recorded state of the leases from `id` on.
    pub(super) fn written_from(&self, id: LeaseId) -> impl Iterator<Item = (LeaseId, LeaseRecord)> {
        self.all.range(id..).map(|(id, lease)| (*id, lease.written))
    }

    pub(super) fn written(&self, id: LeaseId) -> Option<LeaseRecord> {
        self.all.get(&id).map(|lease| lease.written)
    }

    /// Marks a lease as changed for the next snapshot layer.
    pub(super) fn mark_changed(&mut self, id: LeaseId) {
        self.unsaved.insert(id);
    }

    /// Starts a snapshot layer with all changes since the last one.
    pub(super) fn begin_saving(&mut self) {
        self.saving.append(&mut self.unsaved);
    }

    /// Reports that the last snapshot is durable.
    pub(super) fn saved(&mut self) {
        self.saving.clear();
    }

    /// The first lease from `id` on whose changes belong to the last snapshot.
    pub(super) fn next_saving(&self, id: LeaseId) -> Option<LeaseId> {
        self.saving.range(id..).next().copied()
    }

    /// Adds a new lease, which lasts for its full TTL from now on. This also applies to leases of a snapshot, because the
    /// deadlines there are by a wall clock, possibly that of another member.
    pub(super) fn insert(&mut self, id: LeaseId, written: LeaseRecord) {
        let end = self.clock + full_ttl(&written);
        self.all.insert(id, LeaseState { written, end, check_at: end });
        self.schedule.insert((end, id));
        self.bytes += LEASE_BYTES;
        self.count += 1;
        self.record_change(id, None);
    }

    /// Removes a lease that has no keys.
    pub(super) fn end(&mut self, id: LeaseId) {
        let Some(lease) = self.all.remove(&id) else { return };
        self.keys.forget(id);
        self.schedule.remove(&(lease.check_at, id));
        self.bytes -= LEASE_BYTES;
        self.count -= 1;
        self.record_change(id, Some(lease.written.ttl));
    }

    fn record_change(&self, id: LeaseId, ttl_before: Option<u64>) {
        let mut changes = self.changes.borrow_mut();
        if Rc::strong_count(&self.changes) > 1 {
            changes.push((id, ttl_before));
        } else {
            changes.clear();
        }
    }

    pub(super) fn attach(&mut self, id: LeaseId, key: &[u8]) {
        if self.contains(id) && self.keys.insert(id, key) {
            self.bytes += key.len() as u64 + LEASED_KEY_BYTES;
        }
    }

    pub(super) fn detach(&mut self, id: LeaseId, key: &[u8]) {
        if id != LeaseId::NONE && self.keys.remove(id, key) {
            self.bytes -= key.len() as u64 + LEASED_KEY_BYTES;
        }
    }

    /// Detaches the first keys of a lease, which the caller must delete.
    pub(super) fn detach_first(&mut self, id: LeaseId, count_max: usize, mut detached: impl FnMut(&[u8])) {
        self.keys.remove_first(id, count_max, |key| {
            self.bytes -= key.len() as u64 + LEASED_KEY_BYTES;
            detached(key);
        });
    }

    /// Whether a `LeaseExpire` entry with the time `at` ends a lease.
    pub(super) fn ends_at(&self, id: LeaseId, at: UnixNanos) -> bool {
        self.all.get(&id).is_some_and(|lease| lease.written.deadline <= at)
    }

    /// Applies a `LeaseCheckpoint` entry with the time `at`. `deadline` and `at` are by the same clock, so their difference is
    /// the remaining time. A checkpoint never shortens a lease that an earlier entry has renewed, because the leader may not
    /// have applied that entry yet.
    pub(super) fn checkpoint(&mut self, id: LeaseId, deadline: UnixNanos, at: UnixNanos) {
        let remaining = Duration::from_nanos(deadline.nanos_since(at));
        let clock = self.clock;
        if let Some(lease) = self.all.get_mut(&id) {
            (lease.written.deadline, lease.written.is_open) = (deadline, false);
            if !remaining.is_zero() {
                lease.end = lease.end.max(clock + remaining);
            }
            self.reschedule(id);
        }
    }

    /// Applies a `LeaseRenew` entry with the time `at`. Returns the TTL.
    pub(super) fn renew_by_entry(&mut self, id: LeaseId, at: UnixNanos) -> Option<u64> {
        let lease = self.all.get_mut(&id)?;
        let ttl = lease.written.ttl;
        lease.written.deadline = lease.written.deadline.max(at.plus_seconds(ttl));
        lease.written.is_open = true;
        lease.end = self.clock + full_ttl(&lease.written);
        self.reschedule(id);
        Some(ttl)
    }

    /// Whether the leader may renew a lease in memory.
    fn is_open(&self, lease: &LeaseState) -> bool {
        let is_short = lease.written.ttl < SHORT_TTL_MAX && !is_held(&lease.written);
        lease.written.is_open || self.is_trial || is_short && self.are_short_open
    }

    /// See [`super::Mvcc::is_lease_measured_elsewhere`].
    pub(super) fn is_measured_elsewhere(&self, id: LeaseId) -> bool {
        self.leads_since.is_none() && self.all.get(&id).is_some_and(|lease| self.is_open(lease))
    }

    /// Whether the remaining time of a lease is recorded if the lease isn't renewed for half of its TTL.
    const fn gets_checkpoint(&self, written: &LeaseRecord) -> bool {
        written.is_open && written.ttl >= CHECKPOINT_TTL_MIN && !self.is_trial
    }

    /// Whether only an entry can renew a lease.
    fn renewal_needs_entry(&self, id: LeaseId) -> bool {
        self.all.get(&id).is_some_and(|lease| !self.is_open(lease) || self.pending.contains(&id))
    }

    /// See [`super::Mvcc::renew_lease`].
    pub(super) fn renew(&mut self, id: LeaseId) -> LeaseRenewal {
        if self.leads_since.is_none() || self.renewal_needs_entry(id) {
            return LeaseRenewal::Propose;
        }
        let Some(lease) = self.all.get_mut(&id) else { return LeaseRenewal::NotFound };
        debug_assert!(!self.pending.contains(&id), "invariant 3: no entry about the lease is in progress");
        let ttl = lease.written.ttl;
        lease.end = self.clock + full_ttl(&lease.written);
        LeaseRenewal::Renewed { ttl }
    }

    /// The end of a lease, as far as this member knows.
    fn end_of(&self, lease: &LeaseState) -> Duration {
        let restart = match self.leads_since {
            _ if is_held(&lease.written) => self.held_until,
            Some(since) if self.is_open(lease) => since,
            _ => Duration::ZERO,
        };
        lease.end.max(restart.max(self.taken_over_at) + full_ttl(&lease.written))
    }

    /// The value of [`Self::settled`] at which the leader may end a lease.
    fn over_at(&self, lease: &LeaseState) -> Duration {
        self.end_of(lease) + full_ttl(&lease.written) / CLOCK_RATE_DIVISOR
    }

    /// The time up to which all renewals have arrived. It also allows for one tick, because `clock` may be behind when a lease starts.
    const fn settled(&self) -> Duration {
        self.clock.saturating_sub(self.tick_max)
    }

    /// Updates the time of the next check.
    fn reschedule(&mut self, id: LeaseId) {
        let lease = &self.all[&id];
        let at = if self.gets_checkpoint(&lease.written) {
            self.end_of(lease).saturating_sub(full_ttl(&lease.written) / 2)
        } else {
            self.over_at(lease)
        };
        let before = std::mem::replace(&mut self.all.get_mut(&id).expect("the lease exists").check_at, at);
        self.schedule.remove(&(before, id));
        self.schedule.insert((at, id));
    }

    pub(super) fn view(&self, id: LeaseId) -> Option<LeaseView> {
        let lease = self.all.get(&id)?;
        let ttl = lease.written.ttl;
        let mut left = self.end_of(lease).saturating_sub(self.clock);
        if self.is_measured_elsewhere(id) {
            // The leader may have renewed the lease in memory.
            left = left.max(full_ttl(&lease.written) / 2);
        }
        Some(LeaseView { granted_ttl: ttl, remaining: left.as_secs().min(ttl) })
    }

    pub(super) const fn keys(&self) -> &LeasedKeys {
        &self.keys
    }

    /// See [`super::Mvcc::due_leases`].
    pub(super) fn due(&mut self, wall: UnixNanos) -> DueLeases {
        let mut due = DueLeases::default();
        if self.leads_since.is_none() {
            return due;
        }

        let mut ids: Vec<LeaseId> = self
            .schedule
            .range(..=(self.settled(), LeaseId::new(i64::MAX)))
            .take(CHECKED_MAX)
            .map(|(_, id)| *id)
            .collect();
        let by_wall_clock = mutation::is_on(Mutation::ExpireLeaseByWallClock);
        if by_wall_clock {
            ids = self.all.keys().copied().collect();
        }

        for id in ids {
            if due.over.len().max(due.checkpoints.len()) >= DECIDED_MAX {
                break;
            }
            let lease = &self.all[&id];
            let LeaseRecord { deadline, is_open, .. } = lease.written;
            let left = self.end_of(lease).saturating_sub(self.clock);
            // Leases that are over stay in the schedule until an entry ends them.
            if self.over_at(lease) <= self.settled() || by_wall_clock && deadline <= wall {
                if (is_open || deadline != UnixNanos::ZERO) && !self.is_trial {
                    due.checkpoints.push((id, Duration::ZERO));
                } else {
                    due.over.push(id);
                }
            } else if self.gets_checkpoint(&lease.written) && left <= full_ttl(&lease.written) / 2 && !left.is_zero() {
                due.checkpoints.push((id, left));
            } else {
                self.reschedule(id);
            }
        }

        if !due.over.is_empty() {
            due.checkpoints.clear();
        }
        self.pending = due.over.iter().chain(due.checkpoints.iter().map(|(id, _)| id)).copied().collect();
        due
    }

    /// See [`super::Mvcc::tick_leases`].
    pub(super) fn tick(&mut self, passed: Duration, tick_max: Duration, revision: Revision) {
        self.clock += passed.min(tick_max);
        self.tick_max = tick_max;
        if *self.first_revision.get_or_insert(revision) == revision {
            self.held_until = self.clock.min(HOLD_MAX);
        }
    }

    /// See [`super::Mvcc::lead_leases`].
    pub(super) fn lead(&mut self, term: Option<Term>) {
        self.leads_since = term.map(|_| self.clock);
        self.pending.clear();
    }

    /// See [`super::Mvcc::open_short_leases`].
    pub(super) const fn open_short(&mut self, are_open: bool) {
        self.are_short_open = are_open;
    }

    /// See [`super::Mvcc::set_trial`].
    pub(super) const fn set_trial(&mut self, is_trial: bool) {
        if std::mem::replace(&mut self.is_trial, is_trial) && !is_trial {
            self.taken_over_at = self.clock;
        }
    }

    /// See [`super::Mvcc::leases_decided`].
    pub(super) fn decided(&mut self) {
        self.pending.clear();
    }

    /// Takes over the settings from the leases of a replaced key space.
    pub(super) const fn take_over(&mut self, old: &Self) {
        (self.tick_max, self.are_short_open) = (old.tick_max, old.are_short_open);
    }

    /// Frees a part of the leases of a replaced key space.
    pub(super) fn free_step(&mut self) -> Step {
        let mut free_one =
            || self.keys.free_one() || self.schedule.pop_last().is_some() || self.all.pop_last().is_some();
        Step::more_if((0..CHECKED_MAX).all(|_| free_one()))
    }
}

/// The TTL of a lease. Limited, because a damaged snapshot may contain any number.
fn full_ttl(written: &LeaseRecord) -> Duration {
    Duration::from_secs(written.ttl.min(LEASE_TTL_MAX))
}

/// Whether a lease comes from a snapshot for a migration, and no entry has renewed it since.
fn is_held(written: &LeaseRecord) -> bool {
    written.deadline == UnixNanos::MAX && !written.is_open
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The number of seconds after which a held lease with a TTL of 2 seconds is over. `each_second` returns the revision.
    fn lifetime(mut each_second: impl FnMut(&mut Leases, u64) -> u64) -> Option<u64> {
        let mut leases = Leases::default();
        leases.insert(LeaseId::new(1), LeaseRecord { ttl: 2, deadline: UnixNanos::MAX, is_open: false });
        leases.lead(Some(Term::new(1)));
        (1..2 * HOLD_MAX.as_secs()).find(|second| {
            let revision = each_second(&mut leases, *second);
            leases.tick(SECOND, SECOND, Revision::new(revision));
            leases.due(UnixNanos::ZERO) != DueLeases::default()
        })
    }

    #[test]
    fn a_held_lease_starts_with_a_renewal_or_a_write_or_after_an_hour() {
        assert_eq!(lifetime(|_, _| 1), Some(HOLD_MAX.as_secs() + 4));
        assert_eq!(lifetime(|_, second| if second > 100 { 2 } else { 1 }), Some(104));
        let renew_once = |leases: &mut Leases, second| {
            if second == 101 {
                leases.renew_by_entry(LeaseId::new(1), UnixNanos::ZERO);
            }
            1
        };
        assert_eq!(lifetime(renew_once), Some(104));
    }
}
