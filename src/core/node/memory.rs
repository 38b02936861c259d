//! The node's decisions about the memory of its state: which writes fit, when long values must move to disk, and when the state
//! has outgrown this member.
//!
//! A long value stays in memory until a snapshot contains it. If snapshots are slower than writes, the member first lets the
//! writes of its own clients wait, and then applies no entries until the snapshot is stored.

use ringd_storage::ids::MemberId;
use ringd_storage::payload::FormatLevel;

use super::Node;
use crate::disk::log_manager::{Admission, WriteRejection};
use crate::state::memory_quota::{FixedMemory, MemoryCapacity, MemoryNeed, MemoryQuota};

/// New long values cause a snapshot when they take this fraction of [`MemoryCapacity::values`].
const NEW_VALUES_DIVISOR: u64 = 8;
/// Fewer new values aren't worth a snapshot.
const NEW_VALUES_BYTES_MIN: u64 = 4 << 20;
/// A state that is already above [`MemoryCapacity::physical`] may grow by this fraction, such as by the entries after its
/// snapshot.
const PROVEN_MARGIN_DIVISOR: u64 = 32;

impl Node {
    /// Sets what the memory of this member can hold. Without a call, it is unlimited.
    pub fn set_memory_capacity(&mut self, capacity: MemoryCapacity) {
        // The current state evidently fits, and the member must be able to delete keys.
        let stored = self.fixed_memory().stored;
        let physical = capacity.physical.max(stored + stored / PROVEN_MARGIN_DIVISOR);
        self.memory_quota.set_capacity(MemoryCapacity { physical, ..capacity });
    }

    #[must_use]
    pub const fn memory_quota(&self) -> &MemoryQuota {
        &self.memory_quota
    }

    /// The capacity for the [`Input::PeerCapacity`](crate::event::Input::PeerCapacity) of another member, if that member can read
    /// it.
    #[must_use]
    pub fn capacity_for(&self, member: MemberId) -> Option<u64> {
        self.member_reads(member, FormatLevel::LEVEL_5).then_some(self.memory_quota.capacity().fixed)
    }

    /// The memory of the state that can't move to disk.
    #[inline]
    #[must_use]
    pub fn fixed_memory(&self) -> FixedMemory {
        let (store, mvcc) = (self.store(), self.mvcc());
        FixedMemory {
            stored: store.fixed_memory() + mvcc.fixed_memory() + self.auth_bytes(),
            reserved: store.reserved_memory() + mvcc.reserved_memory(),
        }
    }

    /// The memory of the state together with the loaded part of a snapshot from the leader.
    #[must_use]
    pub fn memory_with_installed(&self) -> u64 {
        self.memory() + self.installer.memory()
    }

    /// Checks whether the memory has room for a client's write. `need` is only called if memory is scarce.
    #[inline]
    #[must_use]
    pub fn admit_to_memory(&self, need: impl FnOnce() -> MemoryNeed) -> Admission {
        let used = self.fixed_memory().total();
        // The other members may accept as many writes at the same time.
        let under_way = self.write_bytes_outstanding().saturating_mul(self.members().len() as u64);
        let expected = used.saturating_add(under_way);
        if expected < self.memory_quota.limit_for(MemoryNeed::Adds) && !self.has_too_many_values() {
            return Admission::Yes;
        }
        self.admit_to_scarce_memory(need(), used, expected)
    }

    #[cold]
    fn admit_to_scarce_memory(&self, need: MemoryNeed, used: u64, expected: u64) -> Admission {
        let limit = self.memory_quota.limit_for(need);
        // Deletions of the compacted revision are only freed by the compaction of a later one, which needs a write.
        let enables_compaction = self.mvcc().keeps_compacted_deletions() && expected == used;
        if need == MemoryNeed::Exempt || enables_compaction {
            return Admission::Yes;
        }

        if used > limit && !self.store().counts_removed() {
            return Admission::Refused(WriteRejection::OverQuota);
        }
        if expected > limit {
            // Without a leader, the writes in progress don't complete.
            return if self.has_leader() { Admission::Later } else { Admission::Refused(WriteRejection::Overload) };
        }
        self.admit_values()
    }

    /// Checks whether the memory has room for further long values.
    fn admit_values(&self) -> Admission {
        if !self.has_too_many_values() {
            Admission::Yes
        } else if self.snapshots.is_in_progress() {
            Admission::Later
        } else if self.snapshots.is_impossible() {
            Admission::Refused(WriteRejection::Overload)
        } else {
            Admission::Yes
        }
    }

    /// The memory of the values that could be in snapshot files.
    fn long_values_memory(&self) -> u64 {
        self.store().long_values_memory() + self.mvcc().memory().saturating_sub(self.mvcc().fixed_memory())
    }

    /// The memory that long values take beyond [`MemoryCapacity::values`].
    #[inline]
    fn excess_values(&self) -> u64 {
        let fixed = self.store().fixed_memory() + self.mvcc().fixed_memory();
        self.long_values_memory().saturating_sub(self.memory_quota.capacity().values.saturating_sub(fixed))
    }

    #[inline]
    fn has_too_many_values(&self) -> bool {
        self.excess_values() > self.memory_quota.capacity().values / 2
    }

    /// Whether no entries may be applied until the snapshot in progress lets values leave the memory.
    pub(super) fn awaits_room_for_values(&self) -> bool {
        self.snapshots.is_in_progress() && self.excess_values() > self.memory_quota.capacity().values / 4 * 3
    }

    /// Tells the snapshots whether a new one would let enough values leave the memory.
    pub(super) fn note_long_values(&mut self) {
        let worthwhile = (self.memory_quota.capacity().values / NEW_VALUES_DIVISOR).max(NEW_VALUES_BYTES_MIN);
        let (bytes, has_excess) = (self.long_values_memory(), self.excess_values() > 0);
        self.snapshots.note_long_values(bytes, has_excess.then_some(worthwhile));
    }

    /// Updates the quota after a turn.
    ///
    /// # Errors
    /// A message for the operator if the state doesn't fit into this member. The node must stop.
    pub(super) fn update_memory_quota(&mut self) -> Result<(), String> {
        let (used, capacity) = (self.fixed_memory(), self.memory_quota.capacity());
        self.memory_quota.update(|| self.replica.voters(), used.total());

        let is_shrinking = || self.mvcc().has_versions_to_free() || self.store().counts_removed();
        if used.stored > capacity.physical || self.memory_quota.is_outgrown(used.total()) && !is_shrinking() {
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
