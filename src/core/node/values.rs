//! Entries that need values from snapshot files, and what happens if such a value is damaged.
//!
//! Only comparisons, and reads in transactions that sort by value, need values. If a read fails, the node repeats it, and
//! requests the value from the other members (`repair.rs`). If that doesn't help either, the first of these cases applies:
//!
//! 1. The result doesn't depend on the bytes ([`Machine::continue_without`](crate::state::machine::Machine::continue_without)).
//! 2. There are other members. This one is blocked until it gets a snapshot (`replica/blocked.rs`).
//! 3. The entry is from this run of the process, so no client knows a result, or the operator has permitted to skip entries. The
//!    entry has no effect. Nothing is answered or applied until a snapshot has recorded that, because a replay of the entry
//!    might find the value readable.
//! 4. The entry may have been applied and acknowledged before the start, with an unknown result. The node stops.

use bytes::Bytes;
use ringd_storage::ids::{EtcdIndex, MemberId};
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::{Command, FormatLevel};

use super::Node;
use super::entry_values::{AwaitedValue, SkippedEntry};
use crate::disk::repair::ValueMessage;
use crate::event::{Effects, LostValueConsequence, Notice, ProposalFailure, ProposalResponse};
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

impl Node {
    /// Lets the only voter skip entries from before the start whose result depends on a damaged value. Such an entry may be an
    /// acknowledged write, so this needs the decision of the operator.
    pub const fn permit_skipping(&mut self) {
        self.values.may_skip = true;
    }

    /// Number of values that are known to be damaged and aren't restored yet, up to a limit.
    pub fn damaged_values(&self) -> usize {
        self.repair.versions().count()
    }

    /// Whether a read of the value has failed, and the value isn't restored yet.
    #[must_use]
    pub fn is_damaged(&self, kv: &KeyValue) -> bool {
        self.repair.is_lost(kv, std::iter::empty())
    }

    /// Whether the value is damaged, and no other member has it.
    #[must_use]
    pub fn is_lost(&self, kv: &KeyValue) -> bool {
        self.repair.is_lost(kv, self.other_members())
    }

    /// Whether a snapshot for `member` may lack values. That requires that the member has none of the damaged values, because
    /// the snapshot would replace its copies.
    #[must_use]
    pub fn may_send_without_values(&self, member: MemberId) -> bool {
        let lacks = |kv| self.repair.is_lost(kv, std::iter::once(member));
        !self.repair.is_idle() && self.repair.versions().all(lacks)
    }

    fn other_members(&self) -> impl Iterator<Item = MemberId> {
        self.known_members().iter().map(|member| member.id).filter(|id| *id != self.config.id)
    }

    pub(super) fn has_other_members(&self) -> bool {
        self.other_members().next().is_some()
    }

    /// The reason to reject a command that would need a lost value when it is applied.
    pub(super) fn lost_value_rejection(&self, command: &Command<'_>) -> Option<ProposalFailure> {
        let (Command::V3(Write::Txn(txn)) | Command::V3By { write: Write::Txn(txn), .. }) = command else {
            return None;
        };
        let is_needed = |kv: &&KeyValue| !kv.is_node() && self.machine.mvcc.is_current(kv) && orders_by_value(txn, kv);
        self.repair.versions().filter(is_needed).find(|kv| self.is_lost(kv)).map(rejection)
    }

    /// Requests the values that the unfinished entry needs.
    pub(super) fn request_needed_values(&mut self, effects: &mut Effects) {
        let Some(needed) = self.machine.needed() else { return };
        for kv in needed.take_missing() {
            effects.needed_values.push(kv.clone());
            self.values.awaited.push(AwaitedValue { kv, failures: 0, failed_at: 0, read_at: None });
        }
    }

    /// Processes a version with its value, which the unfinished entry may be waiting for.
    pub(super) fn value_found(&mut self, whole: &KeyValue) {
        self.repair.remove(whole);

        let awaited = &mut self.values.awaited;
        let Some(at) = awaited.iter().position(|awaited| awaited.kv.is_same_version(whole)) else { return };
        // A late read may be from a state that a snapshot has replaced because it was wrong.
        let Some(whole) = awaited[at].kv.with_value(whole.parts().value) else { return };
        let kv = awaited.swap_remove(at).kv;
        self.values.is_blocked = false;
        if let Some(needed) = self.machine.needed() {
            needed.provide([(kv, whole)]);
        }
    }

    pub(super) fn value_damaged(&mut self, kv: KeyValue) {
        if let Some(awaited) = self.values.awaited.iter_mut().find(|awaited| awaited.kv.is_same_version(&kv))
            && awaited.read_at.is_none()
        {
            if awaited.failures == 0 {
                awaited.failed_at = self.tick;
            }
            awaited.failures = awaited.failures.saturating_add(1);
            let pause = if awaited.failures < FAILURES_MAX { 1 } else { self.config.election_ticks as u64 };
            awaited.read_at = Some(self.tick + pause);
        }

        // Events of the v2 API may refer to a file for a value that the tree or another event has in memory.
        match self.machine.version(&kv).filter(|copy| copy.is_node() && copy.is_in_memory()) {
            Some(copy) => {
                self.machine.repair(copy);
                self.snapshots.value_repaired();
            }
            None => self.repair.add(kv),
        }
    }

    /// Repeats reads and requests of damaged values, and decides about an entry that has waited long enough.
    pub(super) fn advance_values(&mut self, effects: &mut Effects) {
        self.request_damaged_values(effects);
        self.release_skipped_entry(effects);

        let Some(awaited) = self.values.awaited.iter_mut().find(|awaited| awaited.failures > 0) else { return };
        // The value may have been restored, or have moved to another file.
        let kv = self.machine.version(&awaited.kv).unwrap_or_else(|| awaited.kv.clone());
        if kv.is_in_memory() {
            return self.value_found(&kv);
        }
        if awaited.read_at.take_if(|tick| *tick <= self.tick).is_some() {
            effects.needed_values.push(kv);
        }

        let (kv, failures) = (awaited.kv.clone(), awaited.failures);
        let is_late = self.tick >= awaited.failed_at + self.config.election_ticks as u64;
        if failures >= FAILURES_MAX && (is_late || self.is_lost(&kv)) && !self.values.is_blocked {
            self.give_up_value(&kv, effects);
        }
    }

    /// See the module documentation.
    fn give_up_value(&mut self, kv: &KeyValue, effects: &mut Effects) {
        let (index, version, is_alone) = (self.machine.applied.next(), kv.name(), !self.has_other_members());
        if mutation::is_on(Mutation::WaitForDamagedValue) && !is_alone {
            return;
        }

        let stops = mutation::is_on(Mutation::StopAtDamagedValue) && is_alone;
        let is_permitted = self.values.may_skip && self.known_voters() == [self.config.id];

        let consequence = if !stops && self.machine.continue_without(kv) {
            self.values.clear();
            LostValueConsequence::Applied
        } else if !stops && (is_alone && self.machine.unfinished_is_own() || is_permitted) {
            self.values.clear();
            let waiting = self.machine.skip_unfinished().map(|token| (token, rejection(kv)));
            self.values.skipped = Some(SkippedEntry { index, waiting });
            self.snapshots.replace_log();
            LostValueConsequence::Skipped
        } else if !is_alone {
            self.values.is_blocked = true;
            LostValueConsequence::Blocked
        } else {
            effects.fatal = Some(format!(
                "the entry at raft index {index} cannot be applied, because it compares the order of the value of {version}, \
                 which is damaged. The entry may be an acknowledged write: `ringwal dump` shows it. Restore a backup, or \
                 copy the data directory and start once with --ringd-skip-unreadable-entries, which drops the entry"
            ));
            return;
        };
        effects.notices.push(Notice::ValueLost { index, version, consequence });
    }

    fn release_skipped_entry(&mut self, effects: &mut Effects) {
        let snapshots = &self.snapshots;
        if let Some(skipped) = self.values.skipped.take_if(|skipped| snapshots.has_replaced_log(skipped.index)) {
            effects.answers.extend(skipped.waiting.map(|(token, failure)| ProposalResponse::failed(token, failure)));
        }
    }

    /// Requests damaged values from the other members that run a version which knows these requests.
    fn request_damaged_values(&mut self, effects: &mut Effects) {
        if self.repair.is_idle() {
            return;
        }
        let others: Vec<_> = self.other_members().filter(|id| self.member_reads(*id, FormatLevel::LEVEL_4)).collect();
        let interval = self.config.election_ticks as u64;
        let in_file = |kv: &KeyValue| self.machine.version(kv).filter(|current| !current.is_in_memory());
        self.repair.request(in_file, others.iter().copied(), self.tick, interval, &mut effects.value_requests);
    }

    pub(super) fn receive_value_message(&mut self, message: &ValueMessage) {
        let ValueMessage { peer, is_node, key, revision, value } = message;
        if value.is_some() {
            if let Some(version) = self.repair.receive(message) {
                self.early_effects.notices.push(Notice::ValueRestored { version: version.name(), from: *peer });
                self.value_found(&version);
                self.machine.repair(version);
                self.snapshots.value_repaired();
            }
            return;
        }

        let Machine { store, mvcc, .. } = &self.machine;
        let requested = if *is_node {
            store.version(key, EtcdIndex::new(revision.get()))
        } else {
            mvcc.version(key, *revision).cloned()
        };
        if requested.as_ref().is_none_or(|kv| self.is_damaged(kv)) {
            self.early_effects.value_requests.push(ValueMessage { value: Some(Bytes::new()), ..message.clone() });
        }
        self.early_effects.requested_values.extend(requested.map(|kv| (*peer, kv)));
    }
}
