//! The node's decisions about the memory of its state: which writes fit, when long values must move to disk, and when the state
//! has outgrown this member.
//!
//! A long value stays in memory until a snapshot contains it. If snapshots are slower than writes, the member first lets the
//! writes of its own clients wait, and then applies no entries until the snapshot is stored.

use ringd_storage::ids::MemberId;

use super::shared::Shared;
use super::snapshots::Snapshots;
use crate::disk::log_manager::{Admission, WriteRejection};
use crate::state::machine::Machine;
use crate::state::memory_quota::{FixedMemory, MemoryCapacity, MemoryNeed, MemoryQuota};

/// New long values cause a snapshot when they take this fraction of [`MemoryCapacity::values`].
const NEW_VALUES_DIVISOR: u64 = 8;
/// Fewer new values aren't worth a snapshot.
const NEW_VALUES_BYTES_MIN: u64 = 4 << 20;
/// A state that is already above [`MemoryCapacity::physical`] may grow by this fraction, such as by the entries after its
/// snapshot.
const PROVEN_MARGIN_DIVISOR: u64 = 32;

pub(super) struct Memory {
    pub(super) quota: MemoryQuota,
    /// The tick since which the state has outgrown this member, while a majority can continue without it.
    outgrown_since: Option<u64>,
}

impl Memory {
    pub(super) fn new(own: MemberId) -> Self {
        Self { quota: MemoryQuota::new(own), outgrown_since: None }
    }

    pub(super) fn set_capacity(&mut self, machine: &Machine, capacity: MemoryCapacity) {
        // The current state evidently fits, and the member must be able to delete keys.
        let stored = fixed_memory(machine).stored;
        let physical = capacity.physical.max(stored + stored / PROVEN_MARGIN_DIVISOR);
        self.quota.set_capacity(MemoryCapacity { physical, ..capacity });
    }

    /// See [`Node::admit_to_memory`](super::Node::admit_to_memory).
    #[inline]
    pub(super) fn admit(&self, shared: &Shared, snapshots: &Snapshots, need: impl FnOnce() -> MemoryNeed) -> Admission {
        let machine = &shared.machine;
        let used = fixed_memory(machine).total();
        // The other members may accept as many writes at the same time.
        let under_way = machine.proposals.bytes().saturating_mul(machine.members.len() as u64);
        let expected = used.saturating_add(under_way);
        if expected < self.quota.limit_for(MemoryNeed::Adds) && !self.has_too_many_values(machine) {
            return Admission::Yes;
        }
        self.admit_to_scarce_memory(shared, snapshots, need(), used, expected)
    }

    #[cold]
    fn admit_to_scarce_memory(
        &self,
        shared: &Shared,
        snapshots: &Snapshots,
        need: MemoryNeed,
        used: u64,
        expected: u64,
    ) -> Admission {
        let machine = &shared.machine;
        let limit = self.quota.limit_for(need);
        // Deletions of the compacted revision are only freed by the compaction of a later one, which needs a write.
        let enables_compaction = machine.mvcc.keeps_compacted_deletions() && expected == used;
        if need == MemoryNeed::Exempt || enables_compaction {
            return Admission::Yes;
        }

        if used > limit && !machine.store.counts_removed() {
            return Admission::Refused(WriteRejection::OverQuota);
        }
        if expected > limit {
            // Without a leader, the writes in progress don't complete.
            return if shared.expects_leader() {
                Admission::Later
            } else {
                Admission::Refused(WriteRejection::Overload)
            };
        }
        self.admit_values(machine, snapshots)
    }

    /// Checks whether the memory has room for further long values.
    fn admit_values(&self, machine: &Machine, snapshots: &Snapshots) -> Admission {
        if !self.has_too_many_values(machine) {
            Admission::Yes
        } else if snapshots.is_in_progress() {
            Admission::Later
        } else if snapshots.is_impossible(machine) {
            Admission::Refused(WriteRejection::Overload)
        } else {
            Admission::Yes
        }
    }

    /// The memory that long values take beyond [`MemoryCapacity::values`].
    #[inline]
    fn excess_values(&self, machine: &Machine) -> u64 {
        let fixed = machine.store.fixed_memory() + machine.mvcc.fixed_memory();
        long_values_memory(machine).saturating_sub(self.quota.capacity().values.saturating_sub(fixed))
    }

    #[inline]
    fn has_too_many_values(&self, machine: &Machine) -> bool {
        self.excess_values(machine) > self.quota.capacity().values / 2
    }

    /// Whether no entries may be applied until the snapshot in progress lets values leave the memory.
    pub(super) fn awaits_room_for_values(&self, machine: &Machine, snapshots: &Snapshots) -> bool {
        snapshots.is_in_progress() && self.excess_values(machine) > self.quota.capacity().values / 4 * 3
    }

    /// Tells the snapshots whether a new one would let enough values leave the memory.
    pub(super) fn note_long_values(&self, machine: &Machine, snapshots: &mut Snapshots) {
        let worthwhile = (self.quota.capacity().values / NEW_VALUES_DIVISOR).max(NEW_VALUES_BYTES_MIN);
        let (bytes, has_excess) = (long_values_memory(machine), self.excess_values(machine) > 0);
        snapshots.note_long_values(bytes, has_excess.then_some(worthwhile));
    }

    /// Updates the quota after a turn.
    ///
    /// # Errors
    /// A message for the operator if the state doesn't fit into this member. The node must stop.
    pub(super) fn update_quota(
        &mut self,
        Shared { config, machine, replica, tick, .. }: &Shared,
    ) -> Result<(), String> {
        let (used, capacity) = (fixed_memory(machine), self.quota.capacity());
        self.quota.update(|| replica.voters(), |voter| replica.lacks_log(voter), used.total());

        // The writes may arrive through other members.
        if used.total() > capacity.fixed.min(self.quota.limit()) {
            machine.mvcc.urge_compaction();
        }

        let is_shrinking = || machine.mvcc.has_versions_to_free() || machine.store.counts_removed();
        let is_outgrown = self.quota.is_outgrown(used.total()) && !is_shrinking();
        self.outgrown_since = is_outgrown.then(|| self.outgrown_since.unwrap_or(*tick));
        // It takes some seconds to notice that one of the other members has failed.
        let is_dispensable = self.outgrown_since.is_some_and(|since| tick - since > config.request_timeout_ticks);

        if used.stored > capacity.physical || is_dispensable {
            return Err(format!(
                "the keys of this member don't fit into its memory: they need {} MiB, and its capacity is {} MiB. Its data \
                 directory stays valid: start the member with more memory (--ringd-memory, or the limit of its control group)",
                used.total() >> 20,
                capacity.fixed >> 20
            ));
        }
        Ok(())
    }
}

/// The memory of the state that can't move to disk.
#[inline]
pub(super) fn fixed_memory(machine: &Machine) -> FixedMemory {
    let Machine { store, mvcc, .. } = machine;
    FixedMemory {
        stored: store.fixed_memory() + mvcc.fixed_memory() + machine.auth_bytes(),
        reserved: store.reserved_memory() + mvcc.reserved_memory(),
    }
}

/// The memory of the values that could be in snapshot files.
fn long_values_memory(Machine { store, mvcc, .. }: &Machine) -> u64 {
    store.long_values_memory() + mvcc.memory().saturating_sub(mvcc.fixed_memory())
}
