//! Decides whether the write of a client is proposed: [`Node::admit_write`]. All members apply each proposed write, so nothing can
//! reject a write for its size later.
//!
//! Invariants:
//! 1. The possible growth by writes in progress counts, and writes that might exceed a quota are accepted one at a time. So the
//!    clients of each member exceed a limit by at most one write, and by one more after a snapshot from the leader. Without repetitions,
//!    the writes that were sent in an earlier term no longer count, and may all be applied.
//! 2. No quota rejects a write that enlarges nothing that the quota counts.
//! 3. A full quota has a reserve for Kubernetes ([`Priority`]). Other clients get etcd's behaviour, and in a trial so does Kubernetes.
//! 4. A write that lacks room waits while an automatic compaction may free some (`compaction.rs`).

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use ringd_storage::io::medium::Medium;
use ringd_storage::payload::v3::{Put, Write};
use ringd_storage::payload::{AlarmKind, KeyWrite};

use super::Node;
use crate::disk::log_manager::{Admission, LogManager, SizeChange, WriteRejection};
use crate::raft::proposals::PROPOSAL_OVERHEAD_BYTES;
use crate::state::machine::Machine;
use crate::state::memory_quota::MemoryNeed;
use crate::state::priority::Priority;
use crate::state::quota::{PrefixQuota, QuotaAlarm, Quotas};
use crate::{v2, v3};

/// If users and roles take more than this, the quota limits them, too.
const AUTH_FREE_BYTES: u64 = 16 << 20;

#[derive(Clone, Copy, Debug)]
pub enum ClientWrite<'a> {
    V2(&'a KeyWrite<'a>),
    V3(&'a Write<'a>),
    /// A change of users and roles.
    Auth {
        can_grow: bool,
    },
    /// A change of members or alarms, or a further write of a call that the quotas have admitted.
    Administration,
}

/// Why a write isn't proposed. The successor of [`Admission`] and [`WriteRejection`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The write has to wait, and is checked again after a turn with [`Node::can_recheck_writes`], or when the log has room.
    Later,
    DiskFull,
    /// The quota or the memory is full, or the alarm NOSPACE was raised.
    OverQuota,
    /// The position of the full prefix in [`Quotas::prefixes`].
    PrefixFull(usize),
    /// The alarm CORRUPT is active.
    Corrupt,
    Overload,
}

pub type Verdict = Result<(), Obstacle>;

const fn verdict(admission: Admission) -> Verdict {
    match admission {
        Admission::Yes => Ok(()),
        Admission::Later => Err(Obstacle::Later),
        Admission::Refused(WriteRejection::DiskFull) => Err(Obstacle::DiskFull),
        Admission::Refused(WriteRejection::OverQuota) => Err(Obstacle::OverQuota),
        Admission::Refused(WriteRejection::Overload) => Err(Obstacle::Overload),
    }
}

#[derive(Default)]
pub(super) struct WriteLimits {
    quotas: Quotas,
    alarm: QuotaAlarm,
    /// The number of the last proposal that might have exceeded a quota.
    might_not_fit: Cell<Option<u64>>,
    /// One element for each of [`Quotas::prefixes`].
    prefix_writes: RefCell<Vec<PrefixWrites>>,
}

/// The writes in progress that put keys below a prefix.
#[derive(Clone, Default)]
struct PrefixWrites {
    /// The number of each proposal, and its [`WriteCheck::growth`].
    proposals: VecDeque<(u64, u64)>,
    /// The sum of the growth.
    bytes: u64,
}

impl WriteLimits {
    /// Reports a snapshot from the leader. It may contain the writes in progress, whose clients then wait until their timeout.
    pub(super) fn replace_state(&mut self) {
        self.might_not_fit.set(None);
    }

    /// Updates the alarm and the writes in progress after a turn. No alarm begins while writes only wait for a compaction.
    pub(super) fn update(&mut self, machine: &Machine, is_making_room: bool) {
        let quota_bytes = self.quotas.state_bytes;
        let counted_max = if is_making_room && !self.alarm.is_on() { quota_bytes } else { u64::MAX };
        self.alarm.update(machine.quota_bytes().min(counted_max), quota_bytes, machine.alarms.disarm_count());

        let proposals = &machine.proposals;
        let is_settled = |(seq, _): &mut (u64, u64)| *seq < proposals.settled() || proposals.outstanding() == 0;
        for writes in self.prefix_writes.get_mut() {
            while let Some((_, bytes)) = writes.proposals.pop_front_if(is_settled) {
                writes.bytes -= bytes;
            }
        }
    }
}

/// Whether a write fits if all writes in progress are applied first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    Certain,
    Uncertain,
}

#[doc(hidden)]
impl Node {
    /// Without a call, there are no quotas.
    pub fn set_quotas(&mut self, quotas: Quotas) {
        self.limits.prefix_writes = vec![PrefixWrites::default(); quotas.prefixes.len()].into();
        self.limits.quotas = quotas;
    }

    pub const fn quotas(&self) -> &Quotas {
        &self.limits.quotas
    }

    /// Whether the alarm NOSPACE is active, because the state has exceeded its quota.
    pub const fn is_over_quota(&self) -> bool {
        self.limits.alarm.is_on()
    }

    /// Like [`Self::is_over_quota`], but also while the alarm waits for a compaction.
    pub const fn exceeds_quota(&self) -> bool {
        self.is_over_quota() || self.quota_bytes() > self.limits.quotas.state_bytes
    }

    /// Whether the size of the state is known, so that another check of waiting writes can have another result.
    pub fn can_recheck_writes(&self) -> bool {
        !self.store().counts_removed() && (self.is_size_settled() || !self.expects_leader())
    }

    /// Checks a write of `bytes` against the alarms, the memory, the quotas and the disk, and reserves its space in the log. After `Ok`,
    /// the write must be the next proposal.
    pub fn admit_write<M: Medium>(&self, log: &mut LogManager<M>, write: ClientWrite<'_>, bytes: usize) -> Verdict {
        let growth = match write {
            ClientWrite::V2(write) => v2::growth_max(write),
            ClientWrite::V3(Write::Auth(change)) => {
                return self.admit_write(log, ClientWrite::Auth { can_grow: change.can_grow() }, bytes);
            }
            ClientWrite::V3(write) => v3::growth_max(write) + self.mvcc().kept_bytes(write),
            ClientWrite::Auth { can_grow: true } if self.auth_bytes() > AUTH_FREE_BYTES => bytes as u64,
            // Operators may need these small changes to resolve an overload or an alarm.
            ClientWrite::Auth { .. } | ClientWrite::Administration => {
                return verdict(log.admit(bytes, || SizeChange::Unchanged));
            }
        };

        let cost = (bytes + PROPOSAL_OVERHEAD_BYTES) as u64 + growth;
        let check = WriteCheck { node: self, write, growth, cost };
        let was_settled = cfg!(debug_assertions) && self.is_size_settled();
        let verdict = check.decide(log, bytes);

        debug_assert!(
            verdict.is_err() || !check.might_exceed() || was_settled && self.waits_for_next_proposal(),
            "invariant 1: writes that might exceed a quota are accepted one at a time"
        );
        debug_assert!(check.permits_obstacle(verdict), "invariant 2: a quota only rejects what it counts");
        debug_assert!(
            verdict.is_err() || !self.exceeds_quota() || check.may_use_reserve(),
            "invariant 3: only Kubernetes enlarges a state that is over its quota, and only within the reserve"
        );
        verdict.inspect(|()| check.add_to_prefixes())
    }

    /// Whether writes that might exceed a quota will wait for the next proposal.
    fn waits_for_next_proposal(&self) -> bool {
        self.limits.might_not_fit.get() == Some(self.proposals_settled().1)
    }

    /// Whether the last write that might have exceeded a quota was applied or dropped, or may be lost.
    fn is_size_settled(&self) -> bool {
        !self.limits.might_not_fit.get().is_some_and(|seq| self.shared.machine.proposals.counts(seq))
    }
}

/// The steps of [`Node::admit_write`]. They only look up keys near a limit, and below a prefix with a quota.
struct WriteCheck<'a> {
    node: &'a Node,
    write: ClientWrite<'a>,
    /// What the write may add to the state.
    growth: u64,
    /// The size of the proposal, and its growth.
    cost: u64,
}

impl WriteCheck<'_> {
    fn decide<M: Medium>(&self, log: &mut LogManager<M>, bytes: usize) -> Verdict {
        self.alarms()?;
        let fit = self.prefixes()?;
        self.may_proceed(fit)?;

        match self.room(fit).and_then(|()| verdict(log.admit(bytes, || self.change_on_disk()))) {
            // Compacted versions take room, but other clients that still read them must not make this write fail.
            Err(Obstacle::Later | Obstacle::DiskFull | Obstacle::OverQuota)
                if self.node.mvcc().urge_compaction() || self.node.is_making_room() =>
            {
                Err(Obstacle::Later)
            }
            verdict => verdict,
        }
    }

    /// Checks the replicated alarms, which as in etcd only concern the v3 API.
    fn alarms(&self) -> Verdict {
        let is_on = |kind| matches!(self.write, ClientWrite::V3(_)) && self.node.alarms().is_on(kind);
        if is_on(AlarmKind::Corrupt) {
            Err(Obstacle::Corrupt)
        } else if self.growth > 0 && is_on(AlarmKind::NoSpace) {
            Err(Obstacle::OverQuota)
        } else {
            Ok(())
        }
    }

    /// Accepts writes that might not fit one at a time.
    fn may_proceed(&self, fit: Fit) -> Verdict {
        if fit == Fit::Certain || self.node.is_size_settled() {
            return Ok(());
        }

        // Without a leader, the writes in progress don't complete.
        Err(if self.node.expects_leader() { Obstacle::Later } else { Obstacle::Overload })
    }

    fn room(&self, in_prefixes: Fit) -> Verdict {
        let Self { node, cost, .. } = *self;
        verdict(node.admit_to_memory(|| self.memory_need()))?;

        let fit = self.quota()?.max(in_prefixes);
        self.may_proceed(fit)?;
        if fit == Fit::Uncertain {
            node.limits.might_not_fit.set(Some(node.proposals_settled().1));
        }

        let pending = node.write_bytes_outstanding();
        if pending > 0 && pending + cost > node.quotas().pending_bytes { Err(Obstacle::Overload) } else { Ok(()) }
    }

    fn quota(&self) -> Result<Fit, Obstacle> {
        let node = self.node;
        let (used, quota) = (node.quota_bytes(), node.quotas().state_bytes);
        let added = node.write_bytes_outstanding() + self.cost;
        if !node.exceeds_quota() && self.fit(used, added, quota) == Fit::Certain || self.change() != SizeChange::Grows {
            return Ok(Fit::Certain);
        }
        if node.store().counts_removed() {
            return Err(Obstacle::Later);
        }
        if !node.exceeds_quota() {
            return Ok(Fit::Uncertain);
        }

        let priority = if node.is_in_trial() { Priority::Ordinary } else { self.priority() };
        let limit = priority.limit(quota);
        if priority == Priority::Ordinary || used > limit {
            Err(Obstacle::OverQuota)
        } else {
            Ok(self.fit(used, added, limit))
        }
    }

    fn prefixes(&self) -> Result<Fit, Obstacle> {
        let ClientWrite::V3(write) = self.write else { return Ok(Fit::Certain) };
        let (mvcc, mut fit) = (self.node.mvcc(), Fit::Certain);

        for (position, quota) in self.node.quotas().prefixes.iter().enumerate() {
            let Some(growth) = mvcc.prefix_growth(quota.prefix.as_bytes(), write) else { continue };
            let used = mvcc.prefix_bytes(quota.prefix.as_bytes());
            let limit = if used + growth > quota.bytes { self.prefix_limit(quota.bytes, growth) } else { quota.bytes };
            if used + growth > limit {
                return Err(Obstacle::PrefixFull(position));
            }

            let added = self.node.limits.prefix_writes.borrow()[position].bytes + self.growth;
            fit = fit.max(self.fit(used, added, limit));
        }
        Ok(fit)
    }

    /// The size up to which a full prefix accepts the write.
    fn prefix_limit(&self, quota_bytes: u64, growth: u64) -> u64 {
        match self.priority() {
            // Most updates don't enlarge a prefix, and need no reserve. The mark for a deletion does.
            priority if priority > Priority::Update => priority.limit(quota_bytes),
            // The consumers of a full queue must be able to rename keys. That needs a limit, because transactions at several members
            // may delete the same key.
            _ if growth == 0 => Priority::Update.limit(quota_bytes),
            _ => quota_bytes,
        }
    }

    /// Records an admitted write. Its whole size counts, because earlier writes in progress may delete the values that it replaces.
    fn add_to_prefixes(&self) {
        let ClientWrite::V3(write) = self.write else { return };
        let limits = &self.node.limits;

        for (quota, writes) in limits.quotas.prefixes.iter().zip(limits.prefix_writes.borrow_mut().iter_mut()) {
            if v3::has_put(write, |put| put.key.starts_with(quota.prefix.as_bytes())) {
                writes.proposals.push_back((self.node.proposals_settled().1, self.growth));
                writes.bytes += self.growth;
            }
        }
    }

    /// `added` is the size of this write and of those in progress. The other members may accept as much at the same time.
    fn fit(&self, used: u64, added: u64, limit: u64) -> Fit {
        let members = self.node.members().len().max(1) as u64;
        let expected = members.saturating_mul(added).saturating_add(used);
        if expected <= limit { Fit::Certain } else { Fit::Uncertain }
    }

    fn change(&self) -> SizeChange {
        match self.write {
            ClientWrite::V2(write) => SizeChange::of(write, self.node.store()),
            _ if self.growth == 0 => SizeChange::Shrinks,
            _ => SizeChange::Grows,
        }
    }

    /// The disk has no reserve for Kubernetes, but must permit its compaction.
    fn change_on_disk(&self) -> SizeChange {
        let is_exempt = matches!(self.write, ClientWrite::V3(_)) && self.memory_need() == MemoryNeed::Exempt;
        if is_exempt { SizeChange::Shrinks } else { self.change() }
    }

    fn memory_need(&self) -> MemoryNeed {
        match self.write {
            ClientWrite::V2(write) => MemoryNeed::of_v2(write, self.node.store()),
            ClientWrite::V3(write) => MemoryNeed::of_v3(write, self.node.mvcc()),
            ClientWrite::Auth { .. } | ClientWrite::Administration => MemoryNeed::Adds,
        }
    }

    fn priority(&self) -> Priority {
        match self.write {
            ClientWrite::V3(write) => Priority::of(write, self.node.mvcc()),
            _ => Priority::Ordinary,
        }
    }
}

/// The invariants, without the shortcuts of the steps. They look up keys for each write, so only debug builds check them.
impl WriteCheck<'_> {
    /// Whether the write and those in progress at this member can take the state or a prefix beyond the limit for its priority.
    fn might_exceed(&self) -> bool {
        let node = self.node;
        let exceeds = |bytes: u64, quota: u64| bytes > quota && bytes > self.priority().limit(quota);
        let exceeds_prefix = |(quota, writes): (&PrefixQuota, &PrefixWrites)| {
            let ClientWrite::V3(write) = self.write else { return false };
            let prefix = quota.prefix.as_bytes();
            let growth = node.mvcc().prefix_growth(prefix, write).unwrap_or(0);
            growth > 0 && exceeds(node.mvcc().prefix_bytes(prefix) + writes.bytes + growth, quota.bytes)
        };

        let state_bytes = node.quota_bytes() + node.write_bytes_outstanding() + self.growth;
        exceeds(state_bytes, node.quotas().state_bytes) && self.change() == SizeChange::Grows
            || node.quotas().prefixes.iter().zip(node.limits.prefix_writes.borrow().iter()).any(exceeds_prefix)
    }

    fn permits_obstacle(&self, verdict: Verdict) -> bool {
        match (verdict, self.write) {
            (Err(Obstacle::OverQuota), ClientWrite::Auth { can_grow }) => can_grow,
            (Err(Obstacle::OverQuota), _) => self.change() == SizeChange::Grows,
            (Err(Obstacle::PrefixFull(position)), write) => {
                let prefix = self.node.quotas().prefixes[position].prefix.as_bytes();
                let enlarges = |put: &Put<'_>| put.key.starts_with(prefix) && !put.ignore_value;
                matches!(write, ClientWrite::V3(write) if v3::has_put(write, enlarges))
            }
            _ => true,
        }
    }

    fn may_use_reserve(&self) -> bool {
        let node = self.node;
        let is_in_reserve = |priority: Priority| {
            priority > Priority::Ordinary && node.quota_bytes() <= priority.limit(node.quotas().state_bytes)
        };
        self.change() != SizeChange::Grows || !node.is_in_trial() && is_in_reserve(self.priority())
    }
}
