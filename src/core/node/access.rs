//! What the shell can ask a node, and set in it, between two turns. The decisions are made elsewhere.

use std::rc::Rc;

use ringd_storage::dir::usage::Usage;
use ringd_storage::etcd::notes::EtcdRelease;
use ringd_storage::ids::{LeaseId, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::payload::FormatLevel;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::erasure::{ErasedUntil, ErasureStep};
use ringd_storage::payload::origin::OriginRecord;
use ringd_storage::payload::v3::Txn;

use super::takeover::{RoundResult, TakeoverPolicy};
use super::trial::Trial;
use super::{ComparisonPolicy, Node, NodeConfig, memory};
use crate::cluster::cluster_version;
use crate::cluster::membership::{BOOTSTRAP_TERM, Membership};
use crate::disk::log_manager::Admission;
use crate::etcd::checkpoint::{Checkpoint, begin_download};
use crate::etcd::checks::{Facts, Finding};
use crate::etcd::encode::logs_passwords;
use crate::etcd::hash_check::{Occasion, STORES_HASHES};
use crate::etcd::trial::{Program, Stage};
use crate::event::Standing;
use crate::history::notes::{NoteBatch, NoteTaker};
use crate::outcome::ProposalFailure;
use crate::raft::entries::Append;
use crate::raft::message::PeerMessage;
use crate::raft::replica::RaftStatus;
use crate::state::alarms::Alarms;
use crate::state::erasure::Erasure;
use crate::state::memory_quota::{FixedMemory, MemoryCapacity, MemoryNeed, MemoryQuota};
use crate::v2::Store;
use crate::v2::auth::V2Auth;
use crate::v3::{Export, KeyValue, LeaseRenewal, Mvcc, Rejection};

/// Settings.
impl Node {
    pub fn config(&self) -> &NodeConfig {
        &self.shared.config
    }

    /// Sets the size of the entries that a turn applies. With a small size, tests reach the states in which a member with a long
    /// log is between two turns.
    pub const fn set_applied_per_turn(&mut self, bytes: usize) {
        self.applied_per_turn = bytes;
    }

    /// Lets snapshots wait as with a usual [`SnapshotPolicy::entries`](super::SnapshotPolicy::entries), for tests that have a small one.
    #[doc(hidden)]
    pub const fn pace_snapshots(&mut self) {
        self.snapshots.is_paced = true;
    }

    /// Reports whether the process is short of memory.
    pub const fn set_memory_short(&mut self, is_short: bool) {
        self.snapshots.resources.is_memory_short = is_short;
    }

    pub const fn set_comparison_policy(&mut self, policy: ComparisonPolicy) {
        self.comparison.policy = policy;
    }

    /// Sets what the memory of this member can hold. Without a call, it is unlimited.
    pub fn set_memory_capacity(&mut self, capacity: MemoryCapacity) {
        self.memory.set_capacity(&self.shared.machine, capacity);
    }

    /// Reports the memory of the connections and watches. It may change [`Self::capacity_for`].
    #[doc(hidden)]
    pub const fn set_client_memory(&mut self, bytes: u64) {
        self.memory.quota.set_client_bytes(bytes);
    }

    /// Lets the only voter skip entries from before the start whose result depends on a damaged value. Such an entry may be an
    /// acknowledged write, so this needs the decision of the operator.
    pub const fn permit_skipping(&mut self) {
        self.values.may_skip = true;
    }

    /// Sets `--auth-token-ttl`, which logins in etcd's format don't contain.
    pub const fn set_token_ttl(&mut self, seconds: u64) {
        self.shared.machine.etcd.token_ttl = seconds;
    }
}

/// The replicated state.
impl Node {
    /// The v2 key space as of the last applied entry.
    pub fn store(&self) -> &Store {
        &self.shared.machine.store
    }

    /// The v2 key space for changes of its watchers, which are not replicated.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.shared.machine.store
    }

    /// The v3 key space as of the last applied entry.
    #[inline]
    pub const fn mvcc(&self) -> &Mvcc {
        &self.shared.machine.mvcc
    }

    /// The v3 key space for changes of its watchers, which are not replicated.
    pub const fn mvcc_mut(&mut self) -> &mut Mvcc {
        &mut self.shared.machine.mvcc
    }

    /// The users and roles of the v2 API.
    #[inline]
    pub fn auth(&self) -> &V2Auth {
        &self.shared.machine.auth
    }

    #[inline]
    pub const fn alarms(&self) -> &Alarms {
        &self.shared.machine.alarms
    }

    /// The size of both key spaces with their users and roles.
    #[inline]
    pub const fn state_bytes(&self) -> u64 {
        self.shared.machine.bytes()
    }

    /// The part of [`Node::state_bytes`] that the quota limits, which deleting and compacting can free. It omits what only the
    /// memory has, so that data which fits the quota in etcd also fits it here.
    #[inline]
    pub const fn quota_bytes(&self) -> u64 {
        self.shared.machine.quota_bytes()
    }

    /// The size of the users and roles of both APIs.
    pub const fn auth_bytes(&self) -> u64 {
        self.shared.machine.auth_bytes()
    }

    /// Whether the transfer for this `MsgSnapshot` still counts. Otherwise its end must not be reported, because this node would take
    /// that for the end of its next transfer. The next one may follow an election, or an acknowledgement that overtakes the report.
    #[doc(hidden)]
    pub fn awaits_transfer(&self, offer: &PeerMessage) -> bool {
        let index = offer.get_snapshot().get_metadata().index;
        self.term().get() == offer.term && self.shared.replica.pending_snapshot(offer.to) <= index
    }

    /// The reason why the rest of this transfer would be useless. It would also keep the snapshot's files, and delay the next one.
    #[doc(hidden)]
    pub fn transfer_obstacle(&self, offer: &PeerMessage) -> Option<&'static str> {
        if self.term().get() != offer.term {
            Some("there was an election, and the new leader sends its own")
        } else {
            self.shared.replica.has_dropped(offer.to).then_some("the log no longer has the entries after it")
        }
    }

    /// Lets the node take notes for the change index. Must precede the first turn, and [`Node::take_notes`] must follow each turn.
    pub fn begin_notes(&mut self) {
        self.shared.machine.begin_notes();
    }

    /// The notes about the entries that were applied since the last call.
    pub fn take_notes(&mut self) -> impl Iterator<Item = NoteBatch> {
        self.shared.machine.notes.iter_mut().flat_map(NoteTaker::take)
    }

    /// The erased history, and the members that have removed it from their files.
    pub const fn erasure(&self) -> &Erasure {
        &self.shared.machine.erasure
    }

    /// Why the history can't be erased, if a member doesn't support that.
    #[must_use]
    pub fn erasure_rejection(&self) -> Option<Rc<str>> {
        let command = Command::Erasure(ErasureStep::Begin(ErasedUntil::default()));
        match self.shared.format_rejection(command.format_level()) {
            Some(ProposalFailure::Unsupported(why)) => Some(why),
            _ => None,
        }
    }

    /// Renews a lease if this node can do that without other members. Otherwise, the renewal has to be proposed.
    pub fn renew_lease(&mut self, id: LeaseId) -> LeaseRenewal {
        let is_confirmed = self.is_current_alone() || mutation::is_on(Mutation::RenewWithoutRound);
        self.leases.renew(&mut self.shared, id, is_confirmed)
    }

    /// Renews a lease for another member in a trial. A linearizable read must have succeeded since its request.
    pub fn renew_confirmed_lease(&mut self, id: LeaseId) -> LeaseRenewal {
        self.leases.renew(&mut self.shared, id, true)
    }

    /// Whether the state of this member differs from that of the majority, or from etcd's. The member must not serve clients.
    #[inline]
    pub const fn state_differs(&self) -> bool {
        self.comparison.differs() || matches!(self.stage(), Stage::Differs)
    }

    /// Whether members differed in the last comparison, and it isn't known which of them are right.
    #[doc(hidden)]
    pub fn has_unresolved_difference(&self) -> bool {
        self.comparison.is_unresolved(&self.shared.replica)
    }

    /// Whether this member applies no entries until it gets a damaged value or a snapshot from other members.
    pub const fn is_blocked(&self) -> bool {
        self.values.is_blocked() || self.comparison.differs()
    }

    /// Whether this member applies no entries until its snapshot in progress lets values leave the memory.
    #[doc(hidden)]
    pub fn awaits_room_for_values(&self) -> bool {
        self.memory.awaits_room_for_values(&self.shared.machine, &self.snapshots)
    }
}

/// The log and the leader.
impl Node {
    /// The last applied entry.
    #[inline]
    pub fn applied(&self) -> RaftIndex {
        self.shared.machine.applied
    }

    /// The last entry that is known to be committed.
    pub fn committed(&self) -> RaftIndex {
        self.shared.replica.committed()
    }

    #[inline]
    pub fn term(&self) -> Term {
        self.shared.replica.term()
    }

    /// The leader, or zero if it is unknown.
    #[inline]
    pub fn leader(&self) -> MemberId {
        self.shared.replica.leader()
    }

    #[inline]
    pub fn is_leader(&self) -> bool {
        self.shared.replica.is_leader()
    }

    /// Whether the leader is known.
    pub fn has_leader(&self) -> bool {
        self.shared.has_leader()
    }

    /// Whether there is a leader, or requests should wait for one: the last one was lost within an election timeout, and enough voters
    /// are present.
    #[doc(hidden)]
    pub fn expects_leader(&self) -> bool {
        self.shared.expects_leader()
    }

    /// Whether this node can answer linearizable reads without other members: it is the only voter, and has applied all
    /// acknowledged entries.
    #[inline]
    #[must_use]
    pub fn is_current_alone(&self) -> bool {
        let shared = &self.shared;
        shared.replica.is_leader()
            && self.start.knows_all_acknowledged(shared)
            && shared.has_applied_committed()
            && shared.is_only_voter()
    }

    /// The term of an entry, or zero if the log doesn't have it.
    #[doc(hidden)]
    pub fn term_of(&self, index: RaftIndex) -> Term {
        self.shared.replica.term_of(index)
    }

    pub fn raft_status(&self) -> RaftStatus {
        self.shared.replica.status(self.shared.machine.applied)
    }

    /// See [`Replica::take_pending_hard_state`](crate::raft::replica::Replica::take_pending_hard_state).
    pub fn take_pending_hard_state(&mut self) -> Option<Append> {
        self.shared.replica.take_pending_hard_state()
    }

    /// Number of clients' writes in progress.
    pub fn writes_outstanding(&self) -> usize {
        self.shared.machine.proposals.outstanding()
    }

    /// See [`Proposals::bytes`](crate::raft::proposals::Proposals::bytes).
    pub fn write_bytes_outstanding(&self) -> u64 {
        self.shared.machine.proposals.bytes()
    }

    /// Two sequence numbers of this member's proposals. No client waits for a proposal before the first one, and the
    /// next proposal gets the second one.
    pub fn proposals_settled(&self) -> (u64, u64) {
        (self.shared.machine.proposals.settled(), self.shared.machine.proposals.next_seq())
    }

    /// The space in the log that own and forwarded proposals need while they wait.
    pub fn queued_bytes(&self) -> u64 {
        self.shared.machine.proposals.queued_bytes() + self.shared.replica.handed_over_bytes()
    }

    /// The size of the log entries in memory.
    pub fn log_memory(&self) -> u64 {
        self.shared.replica.log_memory()
    }

    /// Whether the log is much longer than it is when a snapshot becomes due, so that snapshots should be written without pauses.
    pub fn is_log_long(&self) -> bool {
        self.snapshots.is_log_long(&self.shared.replica)
    }
}

/// The cluster.
impl Node {
    pub fn members(&self) -> &Membership {
        &self.shared.machine.members
    }

    /// Passes the messages of raft-rs to `output`.
    #[doc(hidden)]
    pub fn set_raft_log(&self, output: crate::raft::logger::Output) {
        self.shared.replica.set_log_output(output);
    }

    /// Whether this member has reported [`Notice::Published`](crate::effects::Notice::Published).
    #[doc(hidden)]
    #[must_use]
    pub const fn is_published(&self) -> bool {
        self.start.is_published()
    }

    /// The members with which this member communicates. After a start, these include members whose entries are in the log but
    /// not applied yet.
    pub fn known_members(&self) -> &Membership {
        self.start.known_members(&self.shared)
    }

    /// The voters among the [`Node::known_members`].
    #[must_use]
    pub fn known_voters(&self) -> Vec<MemberId> {
        self.start.known_voters(&self.shared)
    }

    /// The voters and the learners after the last applied membership change.
    pub fn configuration(&self) -> (Vec<MemberId>, Vec<MemberId>) {
        self.shared.replica.configuration()
    }

    #[must_use]
    pub fn is_voter(&self, member: MemberId) -> bool {
        self.shared.replica.configuration().0.contains(&member)
    }

    pub fn is_learner(&self) -> bool {
        self.shared.replica.configuration().1.contains(&self.shared.config.id)
    }

    pub fn is_only_voter(&self) -> bool {
        self.shared.is_only_voter()
    }

    /// Whether the votes of this member are restricted, because it may have lost acknowledged entries.
    pub fn may_have_forgotten(&self) -> bool {
        self.start.has_vote_guard()
    }

    /// Whether the votes are restricted only because the cluster seems to be new; see
    /// [`VoteGuard::is_founding`](crate::raft::vote_guard::VoteGuard::is_founding).
    pub fn is_founding(&self) -> bool {
        self.start.is_founding(&self.shared.replica)
    }

    /// Whether this member continues although others report its removal, because the remaining voters can be a quorum.
    pub fn doubts_removal(&self) -> bool {
        !self.shared.machine.members.is_removed(self.shared.config.id) && self.removal.is_doubtful(&self.known_voters())
    }

    /// The report that this member sends to `peer` in the handshake of a connection.
    #[must_use]
    pub fn standing(&self, peer: MemberId) -> Standing {
        let (end_term, end_index) = self.shared.replica.position();
        let (last_term, last_index) = if self.shared.machine.members.is_removed(self.shared.config.id) {
            (self.shared.machine.applied_term, self.shared.machine.applied)
        } else {
            (end_term, end_index)
        };
        Standing {
            last_index,
            last_term,
            term: Some(self.shared.replica.term()),
            past_bootstrap: end_term > BOOTSTRAP_TERM,
            voters: self.known_voters(),
            knows_you: self.start.has_run(&self.shared, peer),
            removed_you: self.shared.machine.members.is_removed(peer),
            format_level: Some(self.shared.config.format_level).filter(|level| *level >= FormatLevel::LEVEL_3),
        }
    }

    /// The version on which the cluster has agreed, or an empty string before that. A cluster that comes from etcd keeps etcd's
    /// version until a leader sets its own after the takeover.
    pub fn cluster_version(&self) -> &str {
        match (self.shared.machine.store.cluster_version(), self.origin()) {
            ("", Some(origin)) => cluster_version::of_etcd(origin.version),
            (stored, _) => cluster_version::read(stored).0,
        }
    }

    /// Whether the cluster was downgraded to [`Node::cluster_version`].
    pub fn is_downgraded(&self) -> bool {
        cluster_version::read(self.shared.machine.store.cluster_version()).1
    }

    /// The format level that all members support, as recorded in the log. Snapshot items and messages must not need a higher
    /// one.
    #[inline]
    pub const fn format_level(&self) -> FormatLevel {
        self.shared.machine.format_level
    }

    /// The current term, unless this member repeats lost writes. When the result changes, the writes in progress may be lost.
    pub(super) fn term_without_repetitions(&self) -> Option<Term> {
        (self.format_level() < FormatLevel::LEVEL_7).then(|| self.term())
    }

    /// The cluster's format level, if it is too high for a member, which must therefore not join. `announced` is the level that
    /// the member announces.
    #[must_use]
    pub fn level_above(&self, member: MemberId, announced: Option<FormatLevel>) -> Option<FormatLevel> {
        self.shared.format_levels.level_above(self.announcements.needed_level(&self.shared), member, announced)
    }
}

/// Memory, and damaged values.
impl Node {
    /// The memory of the keys and values of both APIs, without the values in snapshot files.
    pub const fn memory(&self) -> u64 {
        self.shared.machine.mvcc.memory() + self.shared.machine.store.memory()
    }

    /// The memory of the state that can't move to disk.
    #[inline]
    #[must_use]
    pub fn fixed_memory(&self) -> FixedMemory {
        memory::fixed_memory(&self.shared.machine)
    }

    /// The memory of the state together with the loaded part of a snapshot from the leader.
    #[must_use]
    pub fn memory_with_installed(&self) -> u64 {
        self.memory() + self.installer.memory()
    }

    #[must_use]
    pub const fn memory_quota(&self) -> &MemoryQuota {
        &self.memory.quota
    }

    /// The capacity for the [`Input::PeerCapacity`](crate::input::Input::PeerCapacity) of another member, if that member can read
    /// it.
    #[must_use]
    pub fn capacity_for(&self, member: MemberId) -> Option<u64> {
        self.shared.member_reads(member, FormatLevel::LEVEL_5).then(|| self.memory.quota.offered())
    }

    /// Checks whether the memory has room for a client's write. `need` is only called if memory is scarce.
    #[inline]
    #[must_use]
    pub fn admit_to_memory(&self, need: impl FnOnce() -> MemoryNeed) -> Admission {
        self.memory.admit(&self.shared, &self.snapshots, need)
    }

    /// Number of values that are known to be damaged and aren't restored yet, up to a limit.
    pub fn damaged_values(&self) -> usize {
        self.values.damaged_count()
    }

    /// Whether a read of the value has failed, and the value isn't restored yet.
    #[must_use]
    pub fn is_damaged(&self, kv: &KeyValue) -> bool {
        self.values.is_lost(kv, std::iter::empty())
    }

    /// Whether the value is damaged, and no other member has it.
    #[must_use]
    pub fn is_lost(&self, kv: &KeyValue) -> bool {
        self.values.is_lost(kv, self.start.other_members(&self.shared))
    }

    /// Whether a snapshot for `member` may lack values. That requires that the member has none of the damaged values, because
    /// the snapshot would replace its copies.
    #[must_use]
    pub fn may_send_without_values(&self, member: MemberId) -> bool {
        self.values.are_all_lost_on(member)
    }
}

/// The trial.
impl Node {
    #[inline]
    pub const fn stage(&self) -> Stage {
        self.trial.stage()
    }

    /// Whether other members may run etcd.
    #[inline]
    pub const fn is_in_trial(&self) -> bool {
        self.stage().is_trial()
    }

    /// `None` unless the cluster has come from etcd.
    #[inline]
    pub const fn origin(&self) -> Option<&OriginRecord> {
        self.shared.machine.origin.as_ref()
    }

    #[must_use]
    pub fn program_of(&self, member: MemberId) -> Program {
        if member == self.shared.config.id { Program::Ringd } else { self.trial.program_of(member) }
    }

    /// Whether [`Command::Takeover`] is applied, or is in the log and may have been committed.
    pub fn log_has_takeover(&self) -> bool {
        self.trial.has_takeover(&self.shared.replica)
    }

    /// Whether a new member joins a trial. Like [`Self::known_members`], this follows committed entries that aren't applied yet.
    #[doc(hidden)]
    pub fn is_trial_current(&self) -> bool {
        self.is_in_trial() && !self.trial.is_takeover_committed(&self.shared.replica)
    }

    /// Whether a snapshot for another member must be a checkpoint in etcd's format.
    #[doc(hidden)]
    pub fn sends_checkpoints(&self) -> bool {
        self.is_in_trial() && !self.log_has_takeover()
    }

    /// Whether a proposal must have the password in place of its hash, because etcd 3.4 accepts no hashes.
    #[doc(hidden)]
    #[must_use]
    pub fn logs_passwords(&self) -> bool {
        self.shared.machine.proposals.etcd_version().is_some_and(logs_passwords)
    }

    /// The last applied entry that has changed what etcd keeps in its database.
    #[doc(hidden)]
    pub const fn last_change_for_etcd(&self) -> RaftIndex {
        self.shared.machine.etcd.changed
    }

    /// Lets compactions wait for their hashes while the trial lasts and etcd would store these. The caller computes
    /// [`Mvcc::deferred_hashes`], and repeats this call.
    #[doc(hidden)]
    pub fn follow_stored_hashes(&mut self) {
        let is_in_trial = self.stage() == Stage::Trial;
        let machine = &mut self.shared.machine;
        let by_version = machine.origin.is_some_and(|origin| origin.version >= STORES_HASHES.version);

        machine.etcd.hashes_compactions =
            is_in_trial && machine.etcd.release.map_or(by_version, |known| known >= STORES_HASHES);
        if !machine.etcd.hashes_compactions {
            machine.mvcc.forget_deferred_hashes();
        }
    }

    #[must_use]
    pub fn hash_occasion(&self) -> Occasion {
        Occasion::of(&self.shared.machine)
    }

    /// Starts a checkpoint after the last applied entry, if that is possible now.
    pub fn begin_checkpoint(&mut self) -> Option<Checkpoint> {
        let configuration = self.configuration();
        if self.stage() == Stage::Trial { Checkpoint::begin(&mut self.shared.machine, configuration) } else { None }
    }

    /// Starts the file of `snapshot save`.
    #[doc(hidden)]
    #[must_use]
    pub fn begin_download(&self) -> Export {
        begin_download(&self.shared.machine, &self.configuration())
    }

    /// Checks the revisions of the outermost reads of a transaction. Before 3.7, etcd would apply its writes although a read fails.
    ///
    /// # Errors
    /// The error of a read in either branch.
    #[inline]
    pub fn check_reads_in_trial(&self, txn: &Txn<'_>) -> Result<(), Rejection> {
        Trial::check_reads(&self.shared.machine, txn)
    }
}

/// The checks and the takeover.
#[doc(hidden)]
impl Node {
    /// Must precede the first turn.
    pub const fn set_takeover_policy(&mut self, policy: TakeoverPolicy) {
        self.takeover.policy = policy;
    }

    /// Reports the space on the disks while no checkpoint is being written, and the size of etcd's log.
    pub const fn set_trial_space(&mut self, usage: Usage, log_bytes: u64) {
        self.takeover.space = Some((usage, log_bytes));
    }

    /// The lowest release among the etcd members, when there last were any.
    pub const fn etcd_release(&self) -> Option<EtcdRelease> {
        self.shared.machine.etcd.release
    }

    /// When the keys were last equal to those of an etcd member.
    pub const fn equal_to_etcd_at(&self) -> Option<UnixNanos> {
        self.takeover.equal_at
    }

    /// Whether a difference from any etcd member prevents checkpoints.
    pub fn differs_from_etcd(&self) -> bool {
        self.stage() == Stage::Differs || self.takeover.learner_differs
    }

    #[must_use]
    pub fn facts(&self) -> Facts {
        self.takeover.facts(&self.shared, self.stage(), self.memory_need())
    }

    /// The checks that fail as far as this member knows without a new round. Empty outside of a trial.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        if self.is_in_trial() { self.takeover.findings(&self.view()) } else { Vec::new() }
    }

    pub const fn is_checking(&self) -> bool {
        self.takeover.is_running()
    }

    /// The last round of checks that has ended.
    #[must_use]
    pub fn check_result(&self) -> Option<RoundResult> {
        self.takeover.result(&self.view())
    }
}
