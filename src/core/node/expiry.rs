//! The clocks of TTLs and leases, and the leader's proposals that expire keys of the v2 API. At most one of them is in progress.

use std::time::Duration;

use ringd_storage::ids::UnixNanos;
use ringd_storage::payload::command::Command;

use super::shared::{OwnProposal, Shared};
use crate::etcd::trial::Stage;

/// Maximum number of keys that one entry expires. Applying such an entry takes less than a millisecond.
const EXPIRE_BATCH: usize = 1000;
/// Maximum number of heartbeat intervals for which leases and TTLs advance per tick. If a tick is later, the process was paused
/// or overloaded, and clients couldn't renew their leases either.
const INTERVALS_PER_TICK_MAX: u32 = 3;
/// A new leader waits this long for the renewals that were lost with its predecessor, and that the members now repeat.
const REPETITION_TICKS: u64 = 5;

pub(super) struct Expiry {
    /// The last proposal, until an entry that expires keys is applied.
    proposal: Option<OwnProposal>,
    /// Whether a tick has passed since the last search for keys to expire.
    has_ticked: bool,
    /// Whether an entry has expired keys since that search, so that the next batch can follow.
    has_next_batch: bool,
    /// The first tick at which this leader may expire anything.
    first_tick: u64,
    /// See [`Input::TickDelayed`](crate::input::Input::TickDelayed).
    pub(super) tick_delay: Duration,
    /// See [`Input::DiskSpace`](crate::input::Input::DiskSpace).
    pub(super) has_disk_space: bool,
}

impl Expiry {
    pub(super) const fn new() -> Self {
        Self {
            proposal: None,
            has_ticked: false,
            has_next_batch: false,
            first_tick: 0,
            tick_delay: Duration::ZERO,
            has_disk_space: true,
        }
    }

    /// Advances the clocks that measure leases and TTLs. Nothing expires until `lag` after its end, because a timely renewal may need that
    /// long. Returns the part of the tick's delay that counts.
    pub(super) fn tick(&mut self, shared: &mut Shared, lag: Duration) -> Duration {
        let interval = shared.config.heartbeat;
        let tick_max = interval * INTERVALS_PER_TICK_MAX;
        let passed = tick_max.min(interval + std::mem::take(&mut self.tick_delay));

        // Nobody can renew a lease without a leader.
        let for_leases = if shared.replica.has_leader_contact() { passed } else { Duration::ZERO };

        // Both key spaces add their second argument to each deadline.
        shared.machine.mvcc.tick_leases(for_leases, tick_max + lag);
        shared.machine.mvcc.tick_readers(passed);
        shared.machine.store.tick(passed, tick_max + lag);
        self.has_ticked = true;

        if !shared.replica.is_leader() && !shared.is_only_voter() {
            self.first_tick = shared.tick + REPETITION_TICKS;
        }
        passed - interval
    }

    /// Whether a tick has passed since the last call.
    pub(super) fn take_tick(&mut self) -> bool {
        std::mem::take(&mut self.has_ticked)
    }

    /// Whether this member may decide that keys and leases have expired.
    pub(super) fn is_permitted(&self, shared: &Shared, stage: Stage) -> bool {
        let is_settled = shared.replica.is_leader() && shared.tick >= self.first_tick;
        self.has_disk_space && is_settled && shared.may_propose() && stage != Stage::Differs
    }

    /// Reports that an entry has expired keys.
    pub(super) const fn applied(&mut self) {
        (self.proposal, self.has_next_batch) = (None, true);
    }

    /// Proposes the next batch after an entry that has expired keys.
    pub(super) fn continue_after_entry(&mut self, shared: &mut Shared, stage: Stage) {
        if std::mem::take(&mut self.has_next_batch) {
            self.propose(shared, stage);
        }
    }

    /// Proposes to expire the keys whose TTL has passed, unless such an entry is in progress.
    pub(super) fn propose(&mut self, shared: &mut Shared, stage: Stage) {
        // After a large deletion, the store still has the deadlines of the deleted keys. The search for due keys might only
        // find deleted ones, and the older command (`Command::Expire`) would clear all of their deadlines in one turn.
        if !self.is_permitted(shared, stage)
            || shared.is_pending(self.proposal)
            || shared.machine.store.counts_removed()
        {
            return;
        }
        let deadlines = shared.machine.store.due(EXPIRE_BATCH);
        if deadlines.is_empty() {
            return;
        }

        let command = Command::ExpireNodes { deadlines };
        if shared.may_write(&command) {
            self.proposal = Some(shared.propose(command));
            return;
        }

        // An older command, with which the time of the entry decides which keys expire.
        let Some((last, limit)) = shared.machine.store.due_by_date(EXPIRE_BATCH) else { return };
        let command = Command::Expire { limit };
        if !will_add_deadline(shared, last) && shared.may_write(&command) {
            self.proposal = Some(shared.propose_at(command, last));
        }
    }
}

/// Whether a proposal that isn't applied yet gives a key a deadline up to `last`. The older command for expiry would remove
/// such a key instead of one whose TTL has passed. This happens if the clocks of members differ.
fn will_add_deadline(shared: &Shared, last: UnixNanos) -> bool {
    shared.may_have_unapplied(
        |command| matches!(command, Command::Keys(write) if write.expires_at.is_some_and(|at| at <= last)),
    )
}
