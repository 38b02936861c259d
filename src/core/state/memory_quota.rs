//! The quota for the *fixed memory*: keys, short values, leases and users, which can't move to disk.
//!
//! The fixed memory is counted, not measured, so it is equal on all members that have applied and freed the same entries. Each
//! member announces its *capacity*, and the quota is the largest amount that a majority of the voters can hold.
//!
//! Invariants:
//! 1. Learners and a minority of the voters never lower the quota. Such a member ends when the state outgrows it.
//! 2. A member that has announced nothing, such as one of an older version, doesn't lower the quota. No member ends in reliance
//!    on its capacity either.
//! 3. Only voters that answer count, as long as they are a quorum. So the state doesn't outgrow a member that the quorum needs.
//! 4. The quota is checked before a write is proposed, and never rejects a write that frees memory.
//! 5. Clients take only capacity that the state doesn't use, and at most half. No member ends because of its clients.

use std::collections::BTreeMap;

use ringd_storage::ids::MemberId;
use ringd_storage::mutation::ProgressMutation;
use ringd_storage::payload::v3::{Op, Put, Txn, Write};
use ringd_storage::payload::{KeyWrite, WriteMethod};

use super::priority::precedes_compaction;
use crate::v2::Store;
use crate::v3::Mvcc;

/// The reserve for [`MemoryNeed::Replaces`] is this fraction of the quota.
const RESERVE_DIVISOR: u64 = 8;
/// The alarm ends when this fraction of the quota is free, so that writes and deletions at the quota don't change the alarm with
/// each request.
const CLEAR_DIVISOR: u64 = 20;
/// Beside a full state, the memory has room for clients of this fraction of the capacity.
const CLIENTS_DIVISOR: u64 = 6;
/// Further clients lower the capacity in steps of this fraction, so that single connections change neither the quota nor the alarm.
const STEP_DIVISOR: u64 = 32;

/// What the memory of one member can hold, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryCapacity {
    /// The fixed memory that the member announces.
    pub fixed: u64,
    /// The [`FixedMemory::stored`] at which the kernel is about to kill the process.
    pub physical: u64,
    /// Long values move to disk if keys and values take more than this.
    pub values: u64,
}

impl MemoryCapacity {
    pub const UNLIMITED: Self = Self { fixed: u64::MAX, physical: u64::MAX, values: u64::MAX };
}

/// The memory of a state that can't move to disk, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FixedMemory {
    pub stored: u64,
    /// What the deletion of all keys and a full snapshot would need in addition. Both must remain possible.
    pub reserved: u64,
}

impl FixedMemory {
    #[must_use]
    pub const fn total(self) -> u64 {
        self.stored + self.reserved
    }
}

/// What a write means for the fixed memory. The variants are sorted by how early the quota rejects them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryNeed {
    /// The write adds nothing, or is a necessary step before a compaction.
    Exempt,
    /// The write changes existing keys or grants a lease. Clients need such writes to keep their locks, and kube-apiserver also
    /// to delete objects.
    Replaces,
    Adds,
}

impl MemoryNeed {
    /// The need of a write of the v2 API.
    #[must_use]
    pub fn of_v2(write: &KeyWrite<'_>, store: &Store) -> Self {
        if store.holds_room_for(write) {
            Self::Exempt
        } else if write.method == WriteMethod::Put && store.value_bytes(write.path) > 0 {
            Self::Replaces
        } else {
            Self::Adds
        }
    }

    /// The need of a write of the v3 API. Both branches of a transaction count.
    #[must_use]
    pub fn of_v3(write: &Write<'_>, mvcc: &Mvcc) -> Self {
        match write {
            Write::Put(put) => Self::of_put(put, mvcc),
            Write::Txn(txn) => Self::of_txn(txn, mvcc),
            Write::LeaseGrant { .. } => Self::Replaces,
            _ => Self::Exempt,
        }
    }

    fn of_txn(txn: &Txn<'_>, mvcc: &Mvcc) -> Self {
        let needs = txn.success.iter().chain(&txn.failure).map(|op| match op {
            Op::Put(put) => Self::of_put(put, mvcc),
            Op::Txn(nested) => Self::of_txn(nested, mvcc),
            Op::Range(_) | Op::DeleteRange(_) => Self::Exempt,
        });
        needs.max().unwrap_or(Self::Exempt)
    }

    fn of_put(put: &Put<'_>, mvcc: &Mvcc) -> Self {
        if precedes_compaction(put, mvcc) {
            Self::Exempt
        } else if mvcc.get(put.key, mvcc.revision()).is_some() {
            Self::Replaces
        } else {
            Self::Adds
        }
    }
}

/// The capacities of the members, and the quota that follows from them.
#[derive(Debug)]
pub struct MemoryQuota {
    own_id: MemberId,
    own: MemoryCapacity,
    /// The memory of this member's connections and watches.
    client_bytes: u64,
    /// The part of the capacity that the state has taken first. It is just below the state's size, so that the alarm is active if
    /// the clients leave no more. Writes to existing keys then have their usual reserve.
    occupied: u64,
    announced: BTreeMap<MemberId, u64>,
    /// The members that haven't answered recently.
    absent: Vec<MemberId>,
    limit: u64,
    /// Like `limit`, if members without an announcement could hold nothing.
    certain_limit: u64,
    is_full: bool,
}

impl MemoryQuota {
    pub(crate) const fn new(own_id: MemberId) -> Self {
        let own = MemoryCapacity::UNLIMITED;
        Self {
            own_id,
            own,
            client_bytes: 0,
            occupied: 0,
            announced: BTreeMap::new(),
            absent: Vec::new(),
            limit: u64::MAX,
            certain_limit: 0,
            is_full: false,
        }
    }

    /// The capacity of this member.
    #[must_use]
    pub const fn capacity(&self) -> MemoryCapacity {
        self.own
    }

    /// The part of [`MemoryCapacity::fixed`] that the clients leave for the state. The member announces this amount.
    #[doc(hidden)]
    #[must_use]
    pub fn offered(&self) -> u64 {
        let fixed = self.own.fixed;
        let excess = self.client_bytes.saturating_sub(fixed / CLIENTS_DIVISOR);
        let taken = excess.next_multiple_of((fixed / STEP_DIVISOR).max(1)).min(fixed / 2);
        self.occupied.clamp(fixed - taken, fixed)
    }

    /// The quota of the cluster. `u64::MAX` unless at least half of the voters have announced a capacity.
    #[must_use]
    pub const fn limit(&self) -> u64 {
        self.limit
    }

    /// Whether the alarm NOSPACE is active, because the fixed memory has exceeded the quota.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.is_full
    }

    pub(crate) const fn set_capacity(&mut self, own: MemoryCapacity) {
        self.own = own;
    }

    pub(crate) const fn set_client_bytes(&mut self, bytes: u64) {
        self.client_bytes = bytes;
    }

    /// Records the capacity of another member. `None` if its version announces none.
    pub(crate) fn announce(&mut self, member: MemberId, bytes: Option<u64>) {
        match bytes {
            Some(bytes) => self.announced.insert(member, bytes),
            None => self.announced.remove(&member),
        };
    }

    pub(crate) fn set_absent(&mut self, members: Vec<MemberId>) {
        self.absent = members;
    }

    /// Updates the quota and the alarm after a turn. `used` is the [`FixedMemory::total`]. `is_behind` tells whether a voter is known
    /// to be too far behind to complete a quorum.
    pub(crate) fn update<I: Iterator<Item = MemberId>>(
        &mut self,
        voters: impl Fn() -> I,
        is_behind: impl Fn(MemberId) -> bool,
        used: u64,
    ) {
        self.occupied = self.offered().min(used.saturating_sub(1));

        let quorum = voters().count() / 2 + 1;
        let is_present = |voter: &MemberId| {
            !self.absent.contains(voter) && !is_behind(*voter) || ProgressMutation::CountAbsentMembers.is_on()
        };
        let present = || voters().filter(is_present);

        let limit = self.held_by(quorum, present, u64::MAX).or_else(|| self.held_by(quorum, &voters, u64::MAX));
        let limit = limit.unwrap_or(u64::MAX);
        self.certain_limit = self.held_by(quorum, present, 0).unwrap_or(0);

        let stays_full = self.is_full && limit == self.limit && used > limit - limit / CLEAR_DIVISOR;
        (self.limit, self.is_full) = (limit, used > limit || stays_full);
    }

    /// The largest capacity that `count` of the voters have, if there are so many. `unknown` stands for a missing announcement.
    fn held_by<I: Iterator<Item = MemberId>>(&self, count: usize, voters: impl Fn() -> I, unknown: u64) -> Option<u64> {
        let capacity = |voter| match voter == self.own_id {
            true => self.offered(),
            false => self.announced.get(&voter).copied().unwrap_or(unknown),
        };
        let is_held = |bytes: &u64| voters().filter(|voter| capacity(*voter) >= *bytes).count() >= count;
        voters().map(capacity).filter(is_held).max()
    }

    /// The fixed memory up to which a write is accepted. Zero while the alarm rejects such writes.
    pub(crate) const fn limit_for(&self, need: MemoryNeed) -> u64 {
        match need {
            MemoryNeed::Exempt => u64::MAX,
            MemoryNeed::Replaces => with_reserve(self.limit),
            MemoryNeed::Adds if self.is_full => 0,
            MemoryNeed::Adds => self.limit,
        }
    }

    /// Whether the state has outgrown this member, while a majority can continue without it.
    pub(crate) const fn is_outgrown(&self, used: u64) -> bool {
        let own = with_reserve(self.own.fixed);
        used > own && self.certain_limit > own
    }
}

const fn with_reserve(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / RESERVE_DIVISOR)
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::{Term, UnixNanos};
    use ringd_storage::payload::v3::{DeleteRange, KeyRange};

    use super::*;
    use crate::state::priority::{COMPACTION_KEY, COMPACTION_VERSIONS_MAX};
    use crate::v3::ApplyContext;

    /// The quota at member 0, whose capacity is `own`. Member 9 is a learner without memory.
    fn quota(own: u64, others: &[Option<u64>], used: u64) -> MemoryQuota {
        let mut quota = MemoryQuota::new(MemberId::new(0));
        quota.set_capacity(MemoryCapacity { fixed: own, ..MemoryCapacity::UNLIMITED });
        quota.announce(MemberId::new(9), Some(0));
        (1..).zip(others).for_each(|(id, bytes)| quota.announce(MemberId::new(id), *bytes));
        quota.update(|| (0..=others.len() as u64).map(MemberId::new), |_| false, used);
        quota
    }

    #[test]
    fn the_quota_is_what_a_majority_of_the_voters_can_hold() {
        let limit = |own, others: &[Option<u64>]| quota(own, others, 0).limit();
        assert_eq!([limit(10, &[]), limit(10, &[Some(20)]), limit(10, &[Some(30), Some(20)])], [10, 10, 20]);
        assert_eq!([limit(10, &[Some(20), None]), limit(10, &[None, None])], [20, u64::MAX]);
    }

    #[test]
    fn only_a_member_that_a_known_majority_exceeds_is_outgrown() {
        let is_outgrown = |others: &[Option<u64>], used| quota(80, others, used).is_outgrown(used);
        assert_eq!([90, 91].map(|used| is_outgrown(&[Some(800), Some(800)], used)), [false, true]);
        for others in [&[][..], &[Some(80), Some(800)], &[Some(85), Some(85)], &[None, Some(800)], &[None, None]] {
            assert!(!is_outgrown(others, 500), "{others:?}");
        }
    }

    #[test]
    fn only_members_that_can_complete_a_quorum_count() {
        let cases: [(&[u64], &[u64], _); 4] =
            [(&[], &[], (800, true)), (&[1], &[], (80, false)), (&[], &[2], (80, false)), (&[1, 2], &[], (800, false))];
        for (absent, behind, expected) in cases {
            let mut quota = quota(80, &[Some(800), Some(800)], 100);
            quota.set_absent(absent.iter().copied().map(MemberId::new).collect());
            quota.update(|| (0..3).map(MemberId::new), |voter| behind.contains(&voter.get()), 100);
            assert_eq!((quota.limit(), quota.is_outgrown(100)), expected, "absent: {absent:?}, behind: {behind:?}");
        }
    }

    #[test]
    fn the_alarm_ends_below_the_quota_and_leaves_a_reserve() {
        let mut quota = quota(800, &[], 801);
        let needs = [MemoryNeed::Adds, MemoryNeed::Replaces, MemoryNeed::Exempt];
        assert_eq!(needs.map(|need| quota.limit_for(need)), [0, 900, u64::MAX]);
        let alarms = [761, 760, 800].map(|used| {
            quota.update(|| std::iter::once(MemberId::new(0)), |_| false, used);
            quota.is_full()
        });
        assert_eq!(alarms, [true, false, false]);
    }

    #[test]
    fn many_clients_take_up_to_half_of_the_capacity() {
        let limits = [0, 160, 161, 400, 5000, 0].map(|client_bytes| {
            let mut quota = quota(960, &[], 100);
            quota.set_client_bytes(client_bytes);
            quota.update(|| std::iter::once(MemberId::new(0)), |_| false, 100);
            quota.limit()
        });
        assert_eq!(limits, [960, 960, 930, 720, 480, 960]);
    }

    #[test]
    fn clients_take_no_capacity_that_the_state_uses() {
        let mut quota = quota(960, &[], 801);
        quota.set_client_bytes(400);
        let limits = [801, 900, 761, 600].map(|used| {
            quota.update(|| std::iter::once(MemberId::new(0)), |_| false, used);
            [MemoryNeed::Adds, MemoryNeed::Replaces].map(|need| quota.limit_for(need))
        });
        assert_eq!(limits, [[0, 900], [0, 900], [0, 855], [720, 810]]);
    }

    #[test]
    fn a_member_with_many_clients_is_not_outgrown() {
        let mut quota = quota(960, &[Some(960), Some(960)], 100);
        quota.set_client_bytes(5000);
        quota.update(|| (0..3).map(MemberId::new), |_| false, 900);
        assert_eq!((quota.offered(), quota.limit(), quota.is_outgrown(900)), (480, 960, false));
    }

    #[test]
    fn the_key_for_compactions_is_exempt_for_a_limited_number_of_versions() {
        let mut mvcc = Mvcc::new(0);
        let context = ApplyContext { at: UnixNanos::ZERO, term: Term::new(1), is_awaited: false };
        let put = Write::Put(Put::new(COMPACTION_KEY, b"1"));
        for _ in 0..COMPACTION_VERSIONS_MAX {
            assert_eq!(MemoryNeed::of_v3(&put, &mvcc), MemoryNeed::Exempt);
            mvcc.apply(&put, context).unwrap().unwrap();
        }
        assert_eq!(MemoryNeed::of_v3(&put, &mvcc), MemoryNeed::Replaces);

        let delete = Write::DeleteRange(DeleteRange { range: KeyRange::one(COMPACTION_KEY), prev_kv: false });
        mvcc.apply(&delete, context).unwrap().unwrap();
        assert_eq!(MemoryNeed::of_v3(&put, &mvcc), MemoryNeed::Adds, "a deletion frees no version");

        mvcc.apply(&Write::Compact { revision: 9 }, context).unwrap().unwrap();
        assert_eq!(MemoryNeed::of_v3(&put, &mvcc), MemoryNeed::Exempt);
    }
}
