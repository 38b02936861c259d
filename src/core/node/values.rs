//! Entries that need values from snapshot files, and what happens if such a value is damaged.
//!
//! Only comparisons, and reads in transactions that sort by value, need values. If a read fails, the node repeats it, and
//! requests the value from the other members (`disk/repair.rs`). If that doesn't help either, the first of these cases applies:
//!
//! 1. The result doesn't depend on the bytes ([`Machine::continue_without`](crate::state::machine::Machine::continue_without)).
//! 2. There are other members. This one is blocked until it gets a snapshot (`replica/blocked.rs`).
//! 3. The entry is from this run of the process, so no client knows a result, or the operator has permitted to skip entries. The
//!    entry has no effect. Nothing is answered or applied until a snapshot has recorded that, because a replay of the entry
//!    might find the value readable.
//! 4. The entry may have been applied and acknowledged before the start, with an unknown result. The node stops.

use bytes::Bytes;
use ringd_storage::ids::{EtcdIndex, MemberId, RaftIndex};
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::payload::FormatLevel;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::v3::Write;

use super::shared::Shared;
use super::snapshots::Snapshots;
use super::start::Start;
use crate::disk::repair::{Repair, ValueMessage};
use crate::effects::{Effects, Notice};
use crate::event::{ClientToken, LostValueConsequence};
use crate::outcome::{ProposalFailure, ProposalResponse};
use crate::state::machine::Machine;
use crate::v3::{KeyValue, orders_by_value};

/// Number of failed reads, one tick apart, after which the node doesn't expect the disk to supply a value. It continues to
/// read once per election timeout.
const FAILURES_MAX: u32 = 3;

fn rejection(kv: &KeyValue) -> ProposalFailure {
    let version = kv.name();
    let text =
        format!("the request has no effect, because it compares the damaged value of {version}; write the key again");
    ProposalFailure::DamagedValue(text.into())
}

/// A value that the unfinished entry waits for.
#[derive(Debug)]
struct AwaitedValue {
    kv: KeyValue,
    failures: u32,
    /// The tick of the first failure.
    failed_at: u64,
    /// The tick of the next read. `None` while a read is in progress.
    read_at: Option<u64>,
}

/// An entry that had no effect, until a snapshot contains it.
#[derive(Debug)]
struct SkippedEntry {
    index: RaftIndex,
    waiting: Option<(ClientToken, ProposalFailure)>,
}

#[derive(Default)]
pub(super) struct Values {
    awaited: Vec<AwaitedValue>,
    /// Whether only other members can let the entry continue.
    is_blocked: bool,
    skipped: Option<SkippedEntry>,
    /// See [`Node::permit_skipping`](super::Node::permit_skipping).
    pub(super) may_skip: bool,
    repair: Repair,
}

impl Values {
    pub(super) const fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Whether the entries after a skipped one have to wait.
    pub(super) const fn awaits_snapshot(&self) -> bool {
        self.skipped.is_some()
    }

    /// Reports that the unfinished entry needs no more values.
    fn clear(&mut self) {
        self.awaited.clear();
        self.is_blocked = false;
    }

    /// Reports that a snapshot from the leader has replaced the state, with the unfinished entry and all damaged values.
    pub(super) fn replace_state(&mut self) {
        self.clear();
        self.repair = Repair::default();
    }

    pub(super) fn damaged_count(&self) -> usize {
        self.repair.versions().count()
    }

    /// Whether the value is damaged, and none of `members` has it.
    pub(super) fn is_lost(&self, kv: &KeyValue, members: impl Iterator<Item = MemberId>) -> bool {
        self.repair.is_lost(kv, members)
    }

    /// Whether there are damaged values, and `member` has none of them.
    pub(super) fn are_all_lost_on(&self, member: MemberId) -> bool {
        !self.repair.is_idle() && self.repair.versions().all(|kv| self.is_lost(kv, std::iter::once(member)))
    }

    /// The reason to reject a command that would need a lost value when it is applied.
    pub(super) fn rejection(&self, shared: &Shared, start: &Start, command: &Command<'_>) -> Option<ProposalFailure> {
        let (Command::V3(Write::Txn(txn)) | Command::V3By { write: Write::Txn(txn), .. }) = command else {
            return None;
        };
        let is_needed =
            |kv: &&KeyValue| !kv.is_node() && shared.machine.mvcc.is_current(kv) && orders_by_value(txn, kv);
        self.repair.versions().filter(is_needed).find(|kv| self.is_lost(kv, start.other_members(shared))).map(rejection)
    }

    /// Requests the values that the unfinished entry needs.
    pub(super) fn request_needed(&mut self, machine: &mut Machine, effects: &mut Effects) {
        let Some(needed) = machine.needed() else { return };
        for kv in needed.take_missing() {
            effects.needed_values.push(kv.clone());
            self.awaited.push(AwaitedValue { kv, failures: 0, failed_at: 0, read_at: None });
        }
    }

    /// Processes a version with its value, which the unfinished entry may be waiting for.
    pub(super) fn found(&mut self, machine: &mut Machine, whole: &KeyValue) {
        self.repair.remove(whole);

        let awaited = &mut self.awaited;
        let Some(at) = awaited.iter().position(|awaited| awaited.kv.is_same_version(whole)) else { return };
        // A late read may be from a state that a snapshot has replaced because it was wrong.
        let Some(whole) = awaited[at].kv.with_value(whole.parts().value) else { return };
        let kv = awaited.swap_remove(at).kv;
        self.is_blocked = false;
        if let Some(needed) = machine.needed() {
            needed.provide([(kv, whole)]);
        }
    }

    pub(super) fn damaged(&mut self, shared: &mut Shared, snapshots: &mut Snapshots, kv: KeyValue) {
        if let Some(awaited) = self.awaited.iter_mut().find(|awaited| awaited.kv.is_same_version(&kv))
            && awaited.read_at.is_none()
        {
            if awaited.failures == 0 {
                awaited.failed_at = shared.tick;
            }
            awaited.failures = awaited.failures.saturating_add(1);
            let pause = if awaited.failures < FAILURES_MAX { 1 } else { shared.election_ticks() };
            awaited.read_at = Some(shared.tick + pause);
        }

        // Events of the v2 API may refer to a file for a value that the tree or another event has in memory.
        match shared.machine.version(&kv).filter(|copy| copy.is_node() && copy.is_in_memory()) {
            Some(copy) => {
                shared.machine.repair(copy);
                snapshots.value_repaired();
            }
            None => self.repair.add(kv),
        }
    }

    /// Repeats reads and requests of damaged values, and decides about an entry that has waited long enough.
    ///
    /// # Errors
    /// A message for the operator in case 4. The node must stop.
    pub(super) fn advance(
        &mut self,
        shared: &mut Shared,
        start: &Start,
        snapshots: &mut Snapshots,
        effects: &mut Effects,
    ) -> Result<(), String> {
        self.request_damaged(shared, start, effects);
        self.release_skipped_entry(snapshots, effects);

        let Some(awaited) = self.awaited.iter_mut().find(|awaited| awaited.failures > 0) else { return Ok(()) };
        // The value may have been restored, or have moved to another file.
        let kv = shared.machine.version(&awaited.kv).unwrap_or_else(|| awaited.kv.clone());
        if kv.is_in_memory() {
            self.found(&mut shared.machine, &kv);
            return Ok(());
        }
        if awaited.read_at.take_if(|tick| *tick <= shared.tick).is_some() {
            effects.needed_values.push(kv);
        }

        let (kv, failures) = (awaited.kv.clone(), awaited.failures);
        let is_late = shared.tick >= awaited.failed_at + shared.election_ticks();
        if failures >= FAILURES_MAX && (is_late || self.is_lost(&kv, start.other_members(shared))) && !self.is_blocked {
            self.give_up(shared, start, snapshots, &kv, effects)?;
        }
        Ok(())
    }

    /// See the module documentation.
    fn give_up(
        &mut self,
        shared: &mut Shared,
        start: &Start,
        snapshots: &mut Snapshots,
        kv: &KeyValue,
        effects: &mut Effects,
    ) -> Result<(), String> {
        assert!(self.skipped.is_none(), "no entry follows a skipped one before its snapshot");

        let (index, version) = (shared.machine.applied.next(), kv.name());
        let is_alone = start.other_members(shared).next().is_none();
        if mutation::is_on(Mutation::WaitForDamagedValue) && !is_alone {
            return Ok(());
        }

        let stops = mutation::is_on(Mutation::StopAtDamagedValue) && is_alone;
        let is_permitted = self.may_skip && start.known_voters(shared) == [shared.config.id];

        let consequence = if !stops && shared.machine.continue_without(kv) {
            self.clear();
            LostValueConsequence::Applied
        } else if !stops && (is_alone && shared.machine.unfinished_is_own() || is_permitted) {
            self.clear();
            let waiting = shared.machine.skip_unfinished().map(|token| (token, rejection(kv)));
            self.skipped = Some(SkippedEntry { index, waiting });
            snapshots.replace_log();
            LostValueConsequence::Skipped
        } else if !is_alone {
            self.is_blocked = true;
            LostValueConsequence::Blocked
        } else {
            return Err(format!(
                "the entry at raft index {index} cannot be applied, because it compares the order of the value of {version}, \
                 which is damaged. The entry may be an acknowledged write: `ringwal dump` shows it. Restore a backup, or \
                 copy the data directory and start once with --ringd-skip-unreadable-entries, which drops the entry"
            ));
        };
        effects.notices.push(Notice::ValueLost { index, version, consequence });
        Ok(())
    }

    fn release_skipped_entry(&mut self, snapshots: &Snapshots, effects: &mut Effects) {
        if let Some(skipped) = self.skipped.take_if(|skipped| snapshots.has_replaced_log(skipped.index)) {
            effects.answers.extend(skipped.waiting.map(|(token, failure)| ProposalResponse::failed(token, failure)));
        }
    }

    /// Requests damaged values from the other members that run a version which knows these requests.
    fn request_damaged(&mut self, shared: &Shared, start: &Start, effects: &mut Effects) {
        if self.repair.is_idle() {
            return;
        }
        let others: Vec<_> =
            start.other_members(shared).filter(|id| shared.member_reads(*id, FormatLevel::LEVEL_4)).collect();
        let interval = shared.election_ticks();
        let in_file = |kv: &KeyValue| shared.machine.version(kv).filter(|current| !current.is_in_memory());
        self.repair.request(in_file, others.iter().copied(), shared.tick, interval, &mut effects.value_requests);
    }

    pub(super) fn receive(
        &mut self,
        machine: &mut Machine,
        snapshots: &mut Snapshots,
        message: &ValueMessage,
        effects: &mut Effects,
    ) {
        let ValueMessage { peer, is_node, key, revision, value } = message;
        if value.is_some() {
            if let Some(version) = self.repair.receive(message) {
                effects.notices.push(Notice::ValueRestored { version: version.name(), from: *peer });
                self.found(machine, &version);
                machine.repair(version);
                snapshots.value_repaired();
            }
            return;
        }

        let Machine { store, mvcc, .. } = &*machine;
        let requested = if *is_node {
            store.version(key, EtcdIndex::new(revision.get()))
        } else {
            mvcc.version(key, *revision).cloned()
        };
        if requested.as_ref().is_none_or(|kv| self.is_lost(kv, std::iter::empty())) {
            effects.value_requests.push(ValueMessage { value: Some(Bytes::new()), ..message.clone() });
        }
        effects.requested_values.extend(requested.map(|kv| (*peer, kv)));
    }
}
