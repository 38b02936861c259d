//! A member of the cluster, as a state machine: the shell passes inputs to [`Node::handle`], and [`Node::poll`] returns the
//! effects.
//!
//! The node connects the raft log ([`Replica`]) with the replicated state ([`Machine`]), and decides when proposals, reads,
//! expiry, leases and snapshots take place.
//!
//! It may use `raft`, `cluster`, `state`, `v2`, `v3`, `disk`, `history` and `etcd`.
//!
//! Invariants:
//! 1. The same inputs at the same times lead to the same effects. The node has no clock, no random source and no hash maps with
//!    a random order.
//! 2. A write is answered after it was applied, and an entry is applied after it is durable on a quorum that includes this
//!    member.
//! 3. The proposals that wait at the start of a turn are part of one raft message, and therefore of one append.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use ringd_storage::ids::{AuthRevision, ClusterId, LeaseId, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::payload::client::without_trace;
use ringd_storage::payload::{Command, FormatLevel, ItemClass, MemberRecord, Proposal};
use ringd_storage::snapshot::Chunk;

use crate::cluster::cluster_version;
use crate::cluster::format_levels::{FormatLevels, level_of_change};
use crate::cluster::membership::{BOOTSTRAP_TERM, Member, MemberChange, Membership};
use crate::cluster::reconfig::{OwnRemoval, Reconfig};
use crate::disk::repair::Repair;
use crate::etcd::encode::can_translate;
use crate::etcd::trial::{Program, Stage, Trial};
use crate::etcd::wrap::is_takeover;
use crate::event::{
    ClientToken, Effects, Input, Install, Notice, ProposalFailure, ProposalOutcome, ProposalResponse, SnapshotSummary,
    Standing,
};
use crate::history::notes::{NoteBatch, NoteTaker};
use crate::raft::entries::{Append, position_of};
use crate::raft::proposals::Proposals;
use crate::raft::raft_log::RaftLog;
use crate::raft::reads::Reads;
use crate::raft::replica::handover::Handover;
use crate::raft::replica::{Applying, LogPosition, RaftStatus, Replica, ReplicaStart, VoteFloor};
use crate::raft::vote_guard::VoteGuard;
use crate::state::alarms::Alarms;
use crate::state::install::{Installer, State};
use crate::state::machine::Machine;
use crate::state::memory_quota::MemoryQuota;
use crate::step::Step;
use crate::v2::auth::V2Auth;
use crate::v2::{Store, StoreOptions};
use crate::v3::{KeyValue, Mvcc, SharedValues};

mod compare;
mod comparison;
mod defragmentation;
mod entry_values;
mod erase;
mod erasure_stage;
mod leases;
#[doc(hidden)]
pub mod log_reads;
mod memory;
mod own_proposal;
mod snapshots;
mod start;
mod start_phase;
#[cfg(test)]
mod tests;
mod trial;
#[doc(hidden)]
pub mod turn;
mod values;

pub use comparison::ComparisonPolicy;
use comparison::{Comparison, Difference};
use entry_values::EntryValues;
use erasure_stage::OwnErasure;
use own_proposal::OwnProposal;
pub use snapshots::SnapshotPolicy;
use snapshots::{SnapshotKind, Snapshots};
use start_phase::StartPhase;

/// Maximum size of the entries that a turn applies, which takes a few milliseconds. Only members that start or were far behind
/// have more.
const APPLIED_PER_TURN: usize = if cfg!(test) { 32 << 10 } else { 4 << 20 };
/// The fixed cost of applying an entry, as a number of bytes.
const ENTRY_COST_BYTES: usize = 1 << 10;
/// Maximum number of keys that one entry expires. Applying such an entry takes less than a millisecond.
const EXPIRE_BATCH: usize = 1000;
/// Maximum number of proposals that wait for a leader. Further ones fail immediately.
const QUEUED_MAX: usize = 16_384;
/// Distinguishes the ReadIndex rounds for lease renewals from those for reads. The numbers of both start with the current time
/// in nanoseconds, which has this bit from the year 2262 on.
const RENEWAL_ROUNDS: u64 = 1 << 63;
/// Maximum number of heartbeat intervals for which leases and TTLs advance per tick. If a tick is later, the process was paused
/// or overloaded, and clients couldn't renew their leases either.
const INTERVALS_PER_TICK_MAX: u32 = 3;

/// The token of the linearizable read that this node sends to itself; see [`StartupRead`].
const STARTUP_READ: ClientToken = ClientToken { slot: u32::MAX, generation: u32::MAX, seq: u32::MAX };

#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub id: MemberId,
    pub cluster: ClusterId,
    pub name: String,
    /// The URLs that the member announces to clients.
    pub client_urls: Vec<String>,
    /// The URLs that the member announces to other members.
    pub peer_urls: Vec<String>,
    /// Whether `peer_urls` replace the URLs in the log if this is the only member. Set if `--initial-advertise-peer-urls` is
    /// given with `--force-new-cluster`, or at the first start after `snapshot restore`.
    pub replace_peer_urls: bool,
    /// The election timeout as a number of heartbeat intervals.
    pub election_ticks: usize,
    /// The heartbeat interval, which is the time between two [`Input::Tick`].
    pub heartbeat: Duration,
    /// Number of heartbeat intervals after which writes and linearizable reads fail (etcd: 5 s + 2 election timeouts).
    pub request_timeout_ticks: u64,
    pub snapshots: SnapshotPolicy,
    /// Maximum size in the log of proposals that wait for a leader. They are appended in one turn, which has room for a segment
    /// at most, so the limit is half a segment.
    pub queued_bytes: u64,
    /// Whether to reject membership changes that leave too few started members (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// Maximum number of learners that stay learners until a client requests their promotion. Each one costs the leader as much
    /// as a voter.
    pub learners_max: u64,
    /// The cluster version that this member supports.
    pub cluster_version: &'static str,
    /// The format level that this member supports: [`FormatLevel::CURRENT`], or a lower one in tests of upgrades.
    pub format_level: FormatLevel,
    /// Replaces the random source of raft.
    pub seed: u64,
}

/// The recovered state of a node.
pub struct NodeStart {
    /// The log after the snapshot.
    pub log: RaftLog,
    /// The last entry in the snapshot, or zero.
    pub applied: RaftIndex,
    /// The term of that entry.
    pub applied_term: Term,
    /// The state in the snapshot.
    pub state: State,
    /// The options for the v2 key spaces in snapshots from a leader.
    pub store_options: StoreOptions,
    /// The time of the start.
    pub now: UnixNanos,
    /// Whether this member may have lost acknowledged entries, because the tail of its log was damaged, or because its
    /// directory was empty and the cluster may have existed before. Its votes are then restricted until
    /// [`Input::TailCutFileRemoved`].
    pub may_have_forgotten: bool,
}

/// The proposals with which this member announces itself.
#[derive(Default)]
struct Announcements {
    name: Option<OwnProposal>,
    peer_urls: Option<OwnProposal>,
    cluster_version: Option<OwnProposal>,
    format_level: Option<OwnProposal>,
    /// An entry without effect. A member that may have lost entries has all acknowledged entries again when this one is applied.
    presence: Option<OwnProposal>,
}

/// A client's lease renewal that waits until a quorum confirms the leader.
#[derive(Debug)]
struct WaitingRenewal {
    token: ClientToken,
    id: LeaseId,
    /// The user and the auth revision, if auth is enabled.
    by: Option<(Box<str>, AuthRevision)>,
}

/// The linearizable read with which a restarted follower finds out whether it can serve clients. Before the restart, the
/// follower may have shown its clients entries that it has not applied again yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartupRead {
    NotStarted,
    InProgress,
    Done,
}

/// A position in the list of all key versions, for [`Node::versions_on_disk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskPosition {
    V3(u32),
    V2(u32),
}

impl Default for DiskPosition {
    fn default() -> Self {
        Self::V3(0)
    }
}

/// One member of the cluster.
///
/// # Example
///
/// A client writes a key at the leader of three members, whose log ends with entry 7. Each row is a turn: the shell passes the
/// input to [`Node::handle`], calls [`Node::poll`], and performs the effects.
///
/// ```text
/// input                            effects                         durable here  committed  applied
/// Propose { token, command }       messages: entry 8, to both                 7          7        7
///                                  appends:  entry 8
/// Peer(a follower has entry 8)     none                                       7          7        7
/// Persisted { upto: that append }  answers:  token and result                 8          8        8
///                                  messages: 8 is committed
/// ```
///
/// The leader sends entry 8 before its own sync, so all three disks work at the same time. If both followers are faster than the
/// leader's disk, the entry is committed without that disk. The leader still waits for `Persisted` before it applies the entry.
///
/// If the client writes at a follower, the first turn only forwards the proposal. The follower gets entry 8 from the leader like any
/// other entry, finds the token by the identifier of the proposal when it applies the entry, and responds itself.
pub struct Node {
    config: NodeConfig,
    replica: Replica,
    machine: Machine,
    /// `None` after the start phase.
    start: Option<StartPhase>,
    /// Maximum size of the entries that a turn applies.
    applied_per_turn: usize,
    format_levels: FormatLevels,
    memory_quota: MemoryQuota,
    reads: Reads,
    reconfig: Reconfig,
    /// Number of ticks since the start.
    tick: u64,
    /// See [`Input::TickDelayed`].
    tick_delay: Duration,
    /// Effects of inputs, which the next [`Node::poll`] returns.
    early_effects: Effects,
    announcements: Announcements,
    /// Whether [`Notice::Published`] was sent.
    is_published: bool,
    startup_read: StartupRead,
    /// Whether this node was the leader at the end of the last turn.
    was_leader: bool,
    /// The leader at the end of the last turn.
    last_leader: MemberId,
    /// The last proposal that expires keys.
    expiry: Option<OwnProposal>,
    /// Whether a tick has passed since this node looked for keys to expire.
    expiry_is_due: bool,
    /// See [`Input::DiskSpace`].
    can_expire: bool,
    /// The term in which this node manages the leases as the leader.
    lease_term: Option<Term>,
    lease_renewals: Reads<WaitingRenewal>,
    snapshots: Snapshots,
    installer: Installer,
    /// `None` if the votes of this member aren't restricted.
    vote_guard: Option<VoteGuard>,
    handover: Handover,
    removal: OwnRemoval,
    repair: Repair,
    values: EntryValues,
    comparison: Comparison,
    /// Set while this member removes the erased history from its files.
    own_erasure: Option<OwnErasure>,
    /// The term in which this node became the leader as the only voter, with a completely committed log. In this term,
    /// the node answers reads before the first entry is durable, because a full disk may delay that entry indefinitely.
    complete_in: Option<Term>,
    trial: Trial,
    /// The position at which [`Command::Takeover`] was appended. Another leader may have replaced the entry since.
    takeover: Option<LogPosition>,
    /// The ticks within the last election timeout at which the leader of a trial has changed.
    leader_changes: BTreeSet<u64>,
}

impl Node {
    /// Creates a node from the recovered state.
    ///
    /// # Errors
    /// The message of raft-rs if the state is inconsistent.
    pub fn new(config: NodeConfig, start: NodeStart) -> Result<Self, String> {
        let takeover = start.log.recovered_entries().find(|entry| is_takeover(entry)).map(position_of);
        let mut replica = Replica::new(ReplicaStart {
            id: config.id,
            election_ticks: config.election_ticks,
            seed: config.seed,
            applied: start.applied,
            log: start.log,
        })?;
        let proposals = Proposals::new(config.id, start.now);
        let is_restricted = start.may_have_forgotten && !mutation::is_on(Mutation::VoteAfterForgetting);
        let vote_guard = is_restricted.then(VoteGuard::default);
        if vote_guard.is_some() {
            replica.set_vote_floor(Some(VoteFloor::NoCandidate));
        }
        let base = SnapshotMarker { index: start.applied, term: start.applied_term };
        let base = Some(base).filter(|base| base.index != RaftIndex::ZERO);
        let mut machine = Machine::new(start.state, proposals, (start.applied, start.applied_term));
        machine.readable_level = config.format_level;
        machine.store.start_clock(start.now);
        machine.etcd.election_timeout = config.heartbeat * config.election_ticks as u32;
        machine.etcd.learners_max = config.learners_max;
        let (policy, retry_ticks) = (config.snapshots.clone(), config.request_timeout_ticks);
        let mut node = Self {
            start: Some(StartPhase::new(config.id, &machine.members, &mut replica)),
            applied_per_turn: APPLIED_PER_TURN,
            snapshots: Snapshots::new(policy, retry_ticks, base, replica.last_index()),
            replica,
            machine,
            format_levels: FormatLevels::new(config.id, config.format_level),
            memory_quota: MemoryQuota::new(config.id),
            reads: Reads::new(config.id, start.now),
            reconfig: Reconfig::default(),
            tick: 0,
            tick_delay: Duration::ZERO,
            early_effects: Effects::default(),
            announcements: Announcements::default(),
            is_published: false,
            startup_read: StartupRead::NotStarted,
            was_leader: false,
            last_leader: MemberId::default(),
            expiry: None,
            expiry_is_due: false,
            can_expire: true,
            lease_term: None,
            lease_renewals: Reads::new(config.id, UnixNanos::new(start.now.get() | RENEWAL_ROUNDS)),
            installer: Installer::new(start.store_options),
            vote_guard,
            handover: Handover::default(),
            removal: OwnRemoval::default(),
            repair: Repair::default(),
            values: EntryValues::default(),
            comparison: Comparison::default(),
            own_erasure: None,
            complete_in: None,
            trial: Trial::new(config.election_ticks as u64),
            takeover,
            leader_changes: BTreeSet::new(),
            config,
        };

        node.update_stage(&mut Vec::new());
        Ok(node)
    }

    /// Processes an input. Its effects are returned by the next [`Node::poll`].
    pub fn handle(&mut self, input: Input<'_>, now: UnixNanos) {
        match input {
            Input::Tick => {
                self.tick += 1;
                self.replica.tick();
                self.expire_requests();
                self.expire_dropped_writes();
                self.tick_clocks();
                self.expiry_is_due = true;
                if !self.is_in_trial() {
                    self.propose_lease_changes(now);
                    self.reconfig.promote(&mut self.replica, &self.machine.members);
                }
                self.comparison.tick(self.config.heartbeat);
                self.begin_comparison_if_due(now);
            }
            Input::TickDelayed { by } => self.tick_delay = by,
            Input::Peer(message) => {
                if self.accepts(&message) {
                    self.replica.step(message);
                }
            }
            Input::Sender { client } => {
                let is_readable = self.format_level() >= FormatLevel::LEVEL_4;
                let shortened = if is_readable { None } else { without_trace(&client) };
                self.machine.proposals.next_is_from(shortened.map_or(client, Bytes::from));
            }
            Input::Propose { token, command } => self.propose(token, command, now),
            Input::Members { token, change } => self.change_members(token, change, now),
            Input::LinearRead { token } => self.reads.push(token, self.tick),
            Input::Persisted { upto } => self.replica.persisted(upto),
            Input::SnapshotStored { index } => {
                self.snapshots.stored(index, &mut self.machine, &mut self.replica);
            }
            Input::SnapshotAdopted { index } => self.replica.snapshot_adopted(index),
            Input::Defragment { token } => self.snapshots.defragmentation.request(token),
            Input::OldSnapshotsDeleted => self.snapshots.defragmentation.end(&mut self.early_effects.answers),
            Input::FilesKept => {
                self.comparison.difference = self.comparison.difference.and(Some(Difference::AwaitingSnapshot));
            }
            Input::LaterHistoryKept { entry } => self.later_history_kept(entry),
            Input::ErasureReported { entry, report } => self.erasure_reported(entry, report),
            Input::SnapshotUnreadable => self.snapshots.lose_base(),
            Input::SnapshotFailed => {
                self.snapshots.failed(self.tick, &mut self.machine, &mut self.early_effects.answers);
            }
            Input::DiskSpace { can_expire, needs_snapshot, snapshot_limit } => {
                self.can_expire = can_expire;
                self.snapshots.set_disk_space(needs_snapshot, snapshot_limit);
            }
            Input::Campaign => self.replica.campaign(),
            Input::PeerUnreachable { member } => self.replica.unreachable(member),
            Input::SnapshotSent { to, ok } => self.replica.snapshot_sent(to, ok),
            Input::PeerStanding { member, standing } => {
                self.removal.record_report(member, &standing, self.tick);
                self.format_levels.connected(member, standing.format_level);
                if standing.format_level.is_none_or(|level| level < FormatLevel::LEVEL_5) {
                    self.memory_quota.announce(member, None);
                } else {
                    self.set_program(member, Program::Ringd);
                }
                self.replica.log_ends_at(member, standing.last_index);
                if let Some(guard) = &mut self.vote_guard {
                    guard.record_report(member, standing);
                }
            }
            Input::PeerProgram { member, program } => self.set_program(member, program),
            Input::RemovedByEtcd { member } => {
                self.removal.record_report(member, &Standing { removed_you: true, ..Standing::default() }, self.tick);
            }
            Input::EtcdHashDiffers => self.etcd_hash_differs(),
            Input::PeerCapacity { member, bytes } => self.memory_quota.announce(member, Some(bytes)),
            Input::Values { found } => found.iter().for_each(|(_, whole)| self.value_found(whole)),
            Input::ValueDamaged { kv } => self.value_damaged(kv),
            Input::ValueMessage(message) => self.receive_value_message(&message),
            Input::TransferLeadership => self.handover.stop(self.tick),
            Input::MoveLeader { token, to } => {
                if let Some(replaced) = self.handover.move_to(token, to, self.tick) {
                    self.fail(replaced, ProposalFailure::Timeout);
                }
            }
            Input::DiskStalled { for_ms } => self.handover.disk_stalled(for_ms),
            Input::TailCutFileRemoved => {
                self.vote_guard = None;
                self.replica.set_vote_floor(None);
            }
        }
    }

    /// Processes everything that is due, and adds the effects that the shell has to perform.
    pub fn poll(&mut self, now: UnixNanos, effects: &mut Effects) {
        effects.answers.append(&mut self.early_effects.answers);
        effects.lost_watchers.append(&mut self.early_effects.lost_watchers);
        effects.notices.append(&mut self.early_effects.notices);
        effects.requested_values.append(&mut self.early_effects.requested_values);
        effects.value_requests.append(&mut self.early_effects.value_requests);

        self.advance_values(effects);
        if effects.fatal.is_some() {
            return;
        }

        self.machine.etcd.now = now;
        self.machine.store.clear_some();
        self.machine.mvcc.compact_some();
        self.machine.resume(effects);
        self.advance_comparison(now, effects);

        self.announce(now);
        self.start_startup_read();
        self.repeat_renewals(now);

        // Expiry is proposed just before the queue is passed to raft. If this node lost its leadership in between, raft would
        // forward the proposal, although the new leader may have changed the keys.
        if std::mem::take(&mut self.expiry_is_due) {
            self.propose_expiry(now);
            if self.is_in_trial() {
                self.propose_lease_changes(now);
            }
        }

        let mut apply_budget = self.applied_per_turn;
        // Applied entries may permit further proposals and reads, which belong to the same turn.
        loop {
            self.flush_proposals(effects);
            self.lead_trial(now, effects);
            self.advance_reconfig(effects);
            self.start_read_rounds();

            self.replica.set_applying(self.applying());
            let may_apply = self.may_apply() && self.machine.may_apply_more() && apply_budget > 0;
            let context = self.round_context();
            let earlier = (effects.appends.len(), effects.messages.len());
            let processed = self.replica.process_ready(effects, may_apply, |replica, entry, effects| {
                apply_budget = apply_budget.saturating_sub(entry.data.len() + ENTRY_COST_BYTES);
                self.machine.apply(replica, &entry, effects)?;
                if let Some(step) = self.machine.comparison.take() {
                    self.comparison.applied(step, context, (&mut self.machine, replica), effects);
                    apply_budget = if self.comparison.difference.is_some() { 0 } else { apply_budget };
                }
                Ok(self.machine.may_apply_more() && apply_budget > 0)
            });
            if self.machine.origin.is_some() {
                self.update_stage(&mut effects.notices);
                self.fence(effects, earlier);
            }

            match processed {
                Ok(read_states) => {
                    for (context, index) in read_states {
                        self.reads.confirmed(&context, index);
                        self.lease_renewals.confirmed(&context, index);
                    }
                }
                Err(_) if self.machine.members.is_removed(self.config.id) => {
                    self.removal.is_outdated = true;
                    break;
                }
                Err(message) => {
                    effects.fatal = Some(message);
                    return;
                }
            }

            if std::mem::take(&mut self.machine.nodes_expired) {
                self.expiry = None;
                self.propose_expiry(now);
            }

            if !self.machine.is_unfinished() && std::mem::take(&mut self.machine.lease_entry_applied) {
                self.machine.mvcc.leases_decided();
                self.propose_lease_changes(now);
            }

            self.renew_confirmed(now, effects);
            if let Some(id) = self.machine.changed.take() {
                self.reconfig.applied(id);
            }
            self.update_vote_guard(effects);

            if self.end_start() {
                continue;
            }

            let has_more = if self.machine.proposals.has_queued() {
                self.may_propose()
            } else {
                let has_reads = self.lease_renewals.wait_for_a_round() || self.reads.wait_for_a_round();
                has_reads && self.may_read() || self.reconfig.is_ready(&self.replica)
            };
            if !has_more {
                break;
            }
        }

        if let Err(message) = self.update_memory_quota() {
            effects.fatal = Some(message);
            return;
        }

        self.request_needed_values(effects);
        self.machine.tell_watchers(effects);
        self.installer.update(self.replica.installing(), effects.install);
        self.reads.applied(self.machine.applied, &mut effects.reads_ready);
        self.handover.advance(&mut self.replica, self.tick, self.config.election_ticks as u64, effects);
        self.check_removal(effects);
        self.report_changes(now, effects);
        self.start_snapshot_if_due(effects);
        self.snapshots.compact_log(&mut self.replica);
    }

    /// Whether this member applies no entries until it gets a damaged value or a snapshot from other members.
    pub const fn is_blocked(&self) -> bool {
        self.values.is_blocked || self.comparison.difference.is_some()
    }

    fn may_apply(&self) -> bool {
        !self.removal.is_outdated
            && self.comparison.difference.is_none()
            && !self.values.awaits_snapshot()
            && !self.awaits_room_for_values()
    }

    fn applying(&self) -> Applying {
        if !self.is_blocked() {
            return Applying::Possible;
        }
        let keeps_files = self.comparison.difference == Some(Difference::KeepingFiles);
        let may_request = !keeps_files && self.member_reads(self.replica.leader(), FormatLevel::LEVEL_5);
        if may_request { Applying::NeedsSnapshot } else { Applying::Blocked }
    }

    /// Whether another member can read messages of a format level. A blocked member may not have applied the entry that has
    /// raised the level of the cluster.
    fn member_reads(&self, member: MemberId, level: FormatLevel) -> bool {
        let announced = self.format_levels.get(member).unwrap_or(FormatLevel::LEVEL_1);
        level <= announced.max(self.format_level()).min(self.config.format_level)
    }

    fn start_snapshot_if_due(&mut self, effects: &mut Effects) {
        self.snapshots.is_blocked = self.is_blocked();
        self.note_long_values();
        let due = self.snapshots.due(self.tick, &mut self.machine, &self.replica, &mut effects.answers);
        let can_wait =
            due.is_some() && self.comparison.is_undecided(&self.replica) && !self.snapshots.is_urgent(&self.replica);
        self.comparison.delays_snapshot = can_wait;
        if let Some(kind) = due.filter(|_| !can_wait) {
            self.comparison.cancel_hash(self.config.id, &mut self.machine);
            self.snapshots.start(kind, &mut self.machine, &self.replica, effects);
        }
    }

    /// Starts ReadIndex rounds for waiting lease renewals and reads.
    fn start_read_rounds(&mut self) {
        if !self.may_read() {
            return;
        }
        if let Some(context) = self.lease_renewals.begin_round(self.tick) {
            self.replica.read_index(context);
        }
        if let Some(context) = self.reads.begin_round(self.tick) {
            if self.is_current_alone() || mutation::is_on(Mutation::ReadWithoutRound) {
                self.reads.confirmed(&context, self.machine.applied);
            } else {
                self.replica.read_index(context);
            }
        }
    }

    /// Proposes a client's command, or rejects it.
    fn propose(&mut self, token: ClientToken, mut command: Command<'_>, now: UnixNanos) {
        let rejection = if !self.is_in_trial() {
            self.format_rejection(command.format_level())
        } else if self.takes_renewal(token, &command) {
            return;
        } else {
            self.trial_rejection(&command)
        };
        if let Some(failure) = rejection.or_else(|| self.lost_value_rejection(&command)) {
            self.machine.proposals.next_is_from(Bytes::new());
            return self.fail(token, failure);
        }
        if self.takes_renewal(token, &command) {
            return;
        }
        let queue = &self.machine.proposals;
        let is_long = queue.queued() >= QUEUED_MAX || queue.queued_bytes() >= self.config.queued_bytes;
        if is_long && !self.may_propose() {
            self.machine.proposals.next_is_from(Bytes::new());
            self.fail(token, ProposalFailure::NotProposed);
        } else {
            if let Command::V3(write) | Command::V3By { write, .. } = &command {
                self.machine.proposals.next_copies(self.machine.mvcc.kept_bytes(write));
            }
            if self.is_in_trial()
                && let Command::V3By { by, .. } = &mut command
            {
                *by = self.machine.mvcc.auth().for_etcd(*by);
            }
            self.machine.proposals.queue(Some(token), command, now, self.tick);
        }
    }

    /// Why a request that needs the format level `level` is rejected, if a member may not support that level.
    fn format_rejection(&self, level: FormatLevel) -> Option<ProposalFailure> {
        self.format_levels.rejection(level, &self.machine, &self.replica)
    }

    /// Whether all members can read a command, so that it can be proposed now.
    fn may_write(&self, command: &Command<'_>) -> bool {
        match self.machine.proposals.etcd_version() {
            Some(version) => can_translate(command, version),
            None => self.format_levels.may_write(command.format_level(), &self.machine, &self.replica),
        }
    }

    /// Whether there is a leader that accepts proposals. This isn't the case during a leadership transfer.
    fn may_propose(&self) -> bool {
        self.has_leader() && !self.replica.is_transferring()
    }

    /// Whether a ReadIndex round can start. A leader drops rounds before the first entry of its term is committed, and reads
    /// can't be answered before that entry is applied.
    fn may_read(&self) -> bool {
        self.has_leader() && self.knows_all_acknowledged()
    }

    /// Whether this node has applied all entries that earlier leaders have acknowledged.
    fn knows_all_acknowledged(&self) -> bool {
        self.machine.applied_term == self.replica.term() || self.complete_in == Some(self.replica.term())
    }

    /// Proposes lease renewals again that were lost with a leader or a connection. Other writes must not be repeated.
    fn repeat_renewals(&mut self, now: UnixNanos) {
        let leader = self.may_propose().then(|| (self.replica.leader(), self.replica.term()));
        // Long enough for a slow quorum, and several times shorter than the timeout of a request.
        let patience = 2 * self.config.election_ticks as u64;
        self.machine.proposals.repeat_renewals(leader, now, self.tick, patience);
    }

    /// Passes the queued proposals to raft.
    fn flush_proposals(&mut self, effects: &mut Effects) {
        if !self.machine.proposals.has_queued() || !self.may_propose() {
            return;
        }
        let from = self.machine.proposals.queued_from();
        if self.replica.propose(self.machine.proposals.take_queued()).is_err() {
            let mut rejected = Vec::new();
            self.machine.proposals.reject_from(from, &mut rejected);
            // If the awaited entry about leases precedes the refused proposals, it may still be applied, so keep waiting.
            if self.machine.awaited_lease_entry.take_if(|id| id.seq >= from).is_some() {
                self.machine.mvcc.leases_decided();
            }
            let responses =
                rejected.into_iter().map(|token| ProposalResponse::failed(token, ProposalFailure::NotProposed));
            effects.answers.extend(responses);
        }
        debug_assert!(!self.machine.proposals.has_queued(), "invariant 3: one message has all waiting proposals");
    }

    /// Proposes a client's membership change. Changes of URLs are ordinary commands, because they don't affect raft's
    /// configuration.
    fn change_members(&mut self, token: ClientToken, change: MemberChange, now: UnixNanos) {
        if self.is_in_trial() {
            self.fail(token, Self::needs_etcd());
        } else if let MemberChange::Update { id, peer_urls } = &change {
            if let Err(rejection) = self.machine.members.validate(&change) {
                let outcome = ProposalOutcome::Members(Err(rejection));
                self.early_effects.answers.push(ProposalResponse { token, outcome });
                return;
            }
            let peer_urls = peer_urls.iter().map(String::as_str).collect();
            let record = MemberRecord { id: *id, name: "", peer_urls, client_urls: Vec::new() };
            self.propose(token, Command::UpdateMember(record), now);
        } else if let Some(failure) = self.format_rejection(level_of_change(&change)) {
            self.fail(token, failure);
        } else if !self.reconfig.push(token, change, self.tick) {
            self.fail(token, ProposalFailure::NotProposed);
        }
    }

    fn advance_reconfig(&mut self, effects: &mut Effects) {
        if self.machine.proposals.has_queued() {
            return;
        }
        // Members below level 4 can only read the limit 1.
        let has_other_limits = self.format_level() >= FormatLevel::LEVEL_4;
        let learners_max = if has_other_limits { self.config.learners_max } else { self.config.learners_max.min(1) };
        let rules = (self.config.strict_reconfig_check, learners_max);
        let Machine { proposals, members, .. } = &mut self.machine;
        self.reconfig.advance(&mut self.replica, proposals, members, rules, self.tick, &mut effects.answers);
    }

    fn fail(&mut self, token: ClientToken, failure: ProposalFailure) {
        self.early_effects.answers.push(ProposalResponse::failed(token, failure));
    }

    /// Fails writes and membership changes that have waited for too long.
    fn expire_requests(&mut self) {
        let Some(oldest) = self.tick.checked_sub(self.config.request_timeout_ticks) else { return };
        let (mut late, mut late_renewals) = (Vec::new(), Vec::new());
        self.machine.proposals.expire(oldest, &mut late);
        self.reconfig.expire(oldest, &mut self.early_effects.answers);
        self.lease_renewals.expire(oldest, &mut late_renewals);
        for token in late_renewals.into_iter().map(|renewal| renewal.token).chain(late) {
            self.fail(token, ProposalFailure::Timeout);
        }
    }

    /// Advances the clocks that measure leases and TTLs.
    fn tick_clocks(&mut self) {
        let interval = self.config.heartbeat;
        let passed = interval + std::mem::take(&mut self.tick_delay);
        let tick_max = interval * INTERVALS_PER_TICK_MAX;
        self.machine.mvcc.tick_leases(passed, tick_max);
        self.machine.store.tick(passed, tick_max);
    }

    /// Proposes to expire the keys whose TTL has passed, unless such an entry is in progress.
    fn propose_expiry(&mut self, now: UnixNanos) {
        // After a large deletion, the store still has the deadlines of the deleted keys. The search for due keys might only
        // find deleted ones, and the older command (`Command::Expire`) would clear all of their deadlines in one turn.
        if !self.may_expire() || self.is_pending(self.expiry) || self.machine.store.counts_removed() {
            return;
        }
        let deadlines = self.machine.store.due(EXPIRE_BATCH);
        if deadlines.is_empty() {
            return;
        }
        let (mut command, mut at) = (Command::ExpireNodes { deadlines }, now);
        if !self.may_write(&command) {
            // An older command, with which the time of the entry decides which keys expire.
            let Some((last, limit)) = self.machine.store.due_by_date(EXPIRE_BATCH) else { return };
            if self.will_add_deadline(last) {
                return;
            }
            (command, at) = (Command::Expire { limit }, last);
            if !self.may_write(&command) {
                return;
            }
        }
        self.expiry = Some(self.own_proposal());
        self.machine.proposals.queue(None, command, at, self.tick);
    }

    /// Whether a proposal that isn't applied yet gives a key a deadline up to `last`. The older command for expiry would remove
    /// such a key instead of one whose TTL has passed. This happens if the clocks of members differ.
    fn will_add_deadline(&self, last: UnixNanos) -> bool {
        let adds_deadline = |data: &[u8]| match Proposal::decode(data) {
            Ok(Proposal { command: Command::Keys(write), .. }) => write.expires_at.is_some_and(|at| at <= last),
            _ => false,
        };
        // Entries that are only in the WAL may do so, too.
        self.machine.applied < self.replica.last_in_wal_only()
            || self.machine.proposals.queued_data().any(adds_deadline)
            || self.replica.entries_after(self.machine.applied).iter().any(|entry| adds_deadline(&entry.data))
    }

    fn may_expire(&self) -> bool {
        self.can_expire && self.replica.is_leader() && !self.replica.is_transferring() && self.stage() != Stage::Differs
    }

    fn own_proposal(&self) -> OwnProposal {
        OwnProposal { term: self.replica.term(), tick: self.tick }
    }

    /// Whether a proposal may still be applied.
    fn is_pending(&self, proposal: Option<OwnProposal>) -> bool {
        proposal.is_some_and(|at| {
            at.term == self.replica.term() && self.tick.saturating_sub(at.tick) <= self.config.request_timeout_ticks
        })
    }

    /// Makes the proposals of [`Announcements`], unless the cluster knows their content already. A restart without changes
    /// therefore adds no entry.
    fn announce(&mut self, now: UnixNanos) {
        if !self.has_leader() {
            return;
        }
        if self.complete_in == Some(self.replica.term()) && self.machine.applied_term != self.replica.term() {
            // On a full disk, proposals would accumulate behind the first entry of the term.
            return;
        }
        if self.is_in_trial() {
            return self.announce_in_trial(now);
        }

        // The format level comes first, so that it has been raised when this member starts to serve clients.
        if !self.is_pending(self.announcements.format_level)
            && let Some(level) = self.format_levels.level_to_record(&self.machine, &self.replica)
        {
            self.announcements.format_level = Some(self.own_proposal());
            self.machine.proposals.queue(None, Command::raise_format_level(level), now, self.tick);
        }

        let Some(own) = self.machine.members.get(self.config.id) else { return };
        if !self.is_published && !self.is_named(own) && !self.is_pending(self.announcements.name) {
            let announced =
                Member { name: self.config.name.clone(), client_urls: self.config.client_urls.clone(), ..own.clone() };
            self.announcements.name = Some(self.own_proposal());
            self.machine.proposals.queue(None, Command::Publish(announced.record()), now, self.tick);
        }

        if !self.is_published && self.has_moved(own) && !self.is_pending(self.announcements.peer_urls) {
            let moved = Member { peer_urls: self.config.peer_urls.clone(), ..own.clone() };
            self.announcements.peer_urls = Some(self.own_proposal());
            self.machine.proposals.queue(None, Command::UpdateMember(moved.record()), now, self.tick);
        }

        if self.vote_guard.as_ref().is_some_and(|guard| !guard.is_free) && !self.is_pending(self.announcements.presence)
        {
            self.announcements.presence = Some(self.own_proposal());
            self.machine.proposals.queue(None, Command::Expire { limit: 0 }, now, self.tick);
        }

        let version = self.config.cluster_version;
        if self.replica.is_leader()
            && cluster_version::is_outdated(self.machine.store.cluster_version(), version)
            && !self.is_pending(self.announcements.cluster_version)
        {
            self.announcements.cluster_version = Some(self.own_proposal());
            self.machine.proposals.queue(None, Command::ClusterVersion(version), now, self.tick);
        }
    }

    /// Whether the cluster knows the configured name and client URLs. `own` is the cluster's record of this member.
    fn is_named(&self, own: &Member) -> bool {
        own.name == self.config.name && own.client_urls == self.config.client_urls
    }

    /// Whether this member has to replace its own peer URLs in the log, so that new members can reach it. This is only
    /// the case for the only member of a cluster, with `--force-new-cluster` or after a restore. (A backup
    /// contains no URLs.) Otherwise, clients update the URLs.
    fn has_moved(&self, own: &Member) -> bool {
        let may_replace = self.config.replace_peer_urls || own.peer_urls.is_empty();
        let is_alone = self.machine.members.len() == 1 && self.is_only_voter();
        may_replace && is_alone && !self.config.peer_urls.is_empty() && own.peer_urls != self.config.peer_urls
    }

    /// Starts the [`StartupRead`] of a follower that has applied an entry of this term.
    fn start_startup_read(&mut self) {
        if !self.is_published
            && self.startup_read == StartupRead::NotStarted
            && self.has_leader()
            && !self.replica.is_leader()
            && self.machine.applied_term == self.replica.term()
        {
            self.startup_read = StartupRead::InProgress;
            self.reads.push(STARTUP_READ, self.tick);
        }
    }

    /// Whether this node has applied all entries that were acknowledged before its start. This is proven by an applied proposal
    /// of its own, by an applied entry of its term as the leader (raft paper, section 8), or by the [`StartupRead`].
    fn is_up_to_date(&self) -> bool {
        let is_current_leader = self.replica.is_leader() && self.machine.applied_term == self.replica.term();
        is_current_leader || self.machine.own_was_applied || self.startup_read == StartupRead::Done
    }

    /// Reports changes since the last turn, and reads that have waited for too long.
    fn report_changes(&mut self, now: UnixNanos, effects: &mut Effects) {
        if let Some((from, why)) = self.replica.take_rejected() {
            effects.notices.push(Notice::MessageRefused { from, why });
        }
        if self.startup_read == StartupRead::InProgress && remove_startup_read(&mut effects.reads_ready) {
            self.startup_read = StartupRead::Done;
        }
        if !self.is_published
            && (self.is_up_to_date() || mutation::is_on(Mutation::ServeEarly))
            && self.has_leader()
            && self.machine.members.get(self.config.id).is_some_and(|own| self.is_named(own) && !self.has_moved(own))
            // An only voter is about to take over, and its clients shouldn't meet the restrictions of a trial.
            && !(self.is_in_trial() && self.is_only_voter())
            && self.check_state_at_start(now)
        {
            self.is_published = true;
            effects.notices.push(Notice::Published);
        }

        let (is_leader, leader, term) = (self.replica.is_leader(), self.replica.leader(), self.replica.term());
        if is_leader && !self.was_leader {
            effects.notices.push(Notice::BecameLeader { term });
        }
        self.was_leader = is_leader;
        if leader != self.last_leader {
            self.last_leader = leader;
            if self.is_in_trial() && self.has_leader() {
                self.leader_changes.insert(self.tick);
            }
            effects.notices.push(Notice::LeaderChanged { leader, term });
        }

        if let Some(oldest) = self.tick.checked_sub(self.config.request_timeout_ticks) {
            self.reads.expire(oldest, &mut effects.reads_failed);
            if remove_startup_read(&mut effects.reads_failed) {
                self.startup_read = StartupRead::NotStarted;
            }
        }
    }

    fn check_removal(&mut self, effects: &mut Effects) {
        let own = self.config.id;
        let is_removed = self.machine.members.is_removed(own);
        let now = (self.tick, self.config.election_ticks as u64);
        if self.removal.is_reported() {
            let voters = self.known_voters();
            self.removal.weigh_reports(is_removed, &voters, self.replica.has_leader_contact(), now);
        }

        let others = self.replica.voters().filter(|voter| *voter != own);
        self.removal.advance(is_removed, now, others, &mut effects.notices);
    }

    /// Whether this member continues although others report its removal, because the remaining voters can be a quorum.
    pub fn doubts_removal(&self) -> bool {
        !self.machine.members.is_removed(self.config.id) && self.removal.is_doubtful(&self.known_voters())
    }

    /// The report that this member sends to `peer` in the handshake of a connection.
    #[must_use]
    pub fn standing(&self, peer: MemberId) -> Standing {
        let (end_term, end_index) = self.replica.position();
        let (last_term, last_index) = if self.machine.members.is_removed(self.config.id) {
            (self.machine.applied_term, self.machine.applied)
        } else {
            (end_term, end_index)
        };
        Standing {
            last_index,
            last_term,
            term: Some(self.replica.term()),
            past_bootstrap: end_term > BOOTSTRAP_TERM,
            voters: self.known_voters(),
            knows_you: self.machine.members.get(peer).is_some_and(|member| !member.name.is_empty()),
            removed_you: self.machine.members.is_removed(peer),
            format_level: Some(self.config.format_level).filter(|level| *level >= FormatLevel::LEVEL_3),
        }
    }

    /// Starts a full snapshot.
    ///
    /// # Panics
    /// Another snapshot is in progress.
    pub fn force_snapshot(&mut self, effects: &mut Effects) {
        self.comparison.cancel_hash(self.config.id, &mut self.machine);
        self.snapshots.start(SnapshotKind::Full, &mut self.machine, &self.replica, effects);
    }

    /// Appends about `budget_bytes` of the snapshot in progress to `out`. Called between turns until it returns the summary,
    /// with the last slice.
    pub fn capture_step(&mut self, out: &mut Vec<u8>, budget_bytes: usize) -> Option<SnapshotSummary> {
        self.capture_into(out, None, budget_bytes)
    }

    /// Like [`Node::capture_step`], but `chunk` shares long versions of keys with the key space instead of copying them.
    pub fn capture_chunk(&mut self, chunk: &mut Chunk, budget_bytes: usize) -> Option<SnapshotSummary> {
        self.capture_into(&mut chunk.items, Some(&mut chunk.shared), budget_bytes)
    }

    fn capture_into(
        &mut self,
        out: &mut Vec<u8>,
        shared: SharedValues<'_>,
        budget_bytes: usize,
    ) -> Option<SnapshotSummary> {
        let (store, mvcc) = match self.installer.retired() {
            Some((store, mvcc)) if self.snapshots.reads_retired() => (store, mvcc),
            _ => (&mut self.machine.store, &mut self.machine.mvcc),
        };
        self.snapshots.slice(store, mvcc, out, shared, budget_bytes)
    }

    /// Whether [`Node::capture_step`] has more to return.
    pub fn capturing(&self) -> bool {
        self.snapshots.is_capturing()
    }

    /// Loads the next item of a snapshot that [`Effects::install`] has requested. The items must be passed in the order of the
    /// file. Returns false if a newer snapshot has replaced this one, so that the file is no longer needed.
    ///
    /// # Errors
    /// A message if the item is damaged or out of order. The node must stop.
    pub fn install_item(&mut self, install: Install, key: &[u8], value: &[u8]) -> Result<bool, String> {
        self.installer.item(install, key, value)
    }

    /// Replaces the state after the last item of a snapshot. Must be followed by [`Node::poll`], which notifies the watchers
    /// and applies the entries that were committed in the meantime. Returns false as [`Node::install_item`] does.
    ///
    /// # Errors
    /// A message if the items are not a complete state. The node must stop.
    pub fn install_done(&mut self, install: Install) -> Result<bool, String> {
        let Some(state) = self.installer.finish(install)? else { return Ok(false) };
        self.comparison.replace_state(self.config.id, &mut self.machine);
        self.values.clear();
        self.repair = Repair::default();
        let effects = &mut self.early_effects;
        let old = self.machine.replace(state, (install.index, install.term), &mut effects.lost_watchers);
        self.installer.retire(old, self.snapshots.retire());
        let marker = SnapshotMarker { index: install.index, term: install.term };
        self.snapshots.installed(marker, self.machine.applied_bytes);
        self.replica.installed(install);
        effects.notices.push(Notice::SnapshotInstalled { index: install.index });
        effects.notices.push(Notice::MembershipChanged);

        let mut notices = std::mem::take(&mut effects.notices);
        self.update_stage_after_snapshot(&mut notices);
        self.early_effects.notices = notices;
        Ok(true)
    }

    /// Frees a part of the state that a snapshot from the leader has replaced, in about 100 µs. Called between turns after
    /// [`Node::install_done`] until it is done.
    pub fn discard_step(&mut self) -> Step {
        // A snapshot of the replaced state may still be in progress.
        if self.snapshots.reads_retired() { Step::More } else { self.installer.discard_step() }
    }

    /// Whether values in a snapshot file are still needed ([`Mvcc::uses_file`], [`Store::uses_file`]).
    pub fn uses_value_file(&mut self, file: u32) -> bool {
        let machine = &mut self.machine;
        machine.mvcc.uses_file(file)
            || machine.store.uses_file(file)
            || self.installer.retired().is_some_and(|(store, mvcc)| store.uses_file(file) || mvcc.uses_file(file))
    }

    /// The memory of the keys and values of both APIs, without the values in snapshot files.
    pub const fn memory(&self) -> u64 {
        self.machine.mvcc.memory() + self.machine.store.memory()
    }

    /// Processes an item of a snapshot file whose value may leave the memory ([`Mvcc::place`], [`Store::place`]).
    pub fn place_value(&mut self, key: &[u8], item: &[u8], older: &[u32], frees_memory: bool) {
        match key.split_first() {
            Some((&class, path)) if class == ItemClass::Node as u8 => {
                self.machine.store.place(path, item, older, frees_memory);
            }
            Some((&class, _)) if class == ItemClass::KeyVersion as u8 => {
                self.machine.mvcc.place(item, older, frees_memory);
            }
            _ => {}
        }
    }

    /// See [`Machine::version`].
    #[must_use]
    pub fn version(&self, like: &KeyValue) -> Option<KeyValue> {
        self.machine.version(like)
    }

    /// Key versions of both APIs whose values are in snapshot files, beginning with a position, until their values have about
    /// `bytes_max` bytes. Also returns the position to continue with, or `None` at the end.
    #[must_use]
    pub fn versions_on_disk(&self, from: DiskPosition, bytes_max: usize) -> (Vec<KeyValue>, Option<DiskPosition>) {
        match from {
            DiskPosition::V3(slot) => {
                let (found, next) = self.machine.mvcc.versions_on_disk(slot, bytes_max);
                (found, Some(next.map_or(DiskPosition::V2(0), DiskPosition::V3)))
            }
            DiskPosition::V2(slot) => {
                let (found, next) = self.machine.store.versions_on_disk(slot, bytes_max);
                (found, next.map(DiskPosition::V2))
            }
        }
    }

    /// Whether a snapshot from the leader is being loaded.
    pub fn is_installing(&self) -> bool {
        self.replica.installing().is_some()
    }

    /// See [`Replica::take_pending_hard_state`].
    pub fn take_pending_hard_state(&mut self) -> Option<Append> {
        self.replica.take_pending_hard_state()
    }

    /// The v2 key space as of the last applied entry.
    pub fn store(&self) -> &Store {
        &self.machine.store
    }

    /// The v2 key space for changes of its watchers, which are not replicated.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.machine.store
    }

    /// The v3 key space as of the last applied entry.
    #[inline]
    pub const fn mvcc(&self) -> &Mvcc {
        &self.machine.mvcc
    }

    /// The v3 key space for changes of its watchers, which are not replicated.
    pub const fn mvcc_mut(&mut self) -> &mut Mvcc {
        &mut self.machine.mvcc
    }

    /// Lets the node take notes for the change index. Must precede the first turn, and [`Node::take_notes`] must follow each turn.
    pub fn begin_notes(&mut self) {
        self.machine.begin_notes();
    }

    /// The notes about the entries that were applied since the last call.
    pub fn take_notes(&mut self) -> impl Iterator<Item = NoteBatch> {
        self.machine.notes.iter_mut().flat_map(NoteTaker::take)
    }

    /// The size of both key spaces with their users and roles.
    #[inline]
    pub const fn state_bytes(&self) -> u64 {
        self.machine.bytes()
    }

    /// The part of [`Node::state_bytes`] that the quota limits, which deleting and compacting can free.
    #[inline]
    pub const fn quota_bytes(&self) -> u64 {
        self.machine.bytes() - self.machine.mvcc.compacted_deletion_bytes()
    }

    /// The size of the users and roles of both APIs.
    pub const fn auth_bytes(&self) -> u64 {
        self.machine.auth_bytes()
    }

    /// Whether [`Node::poll`] has work without further inputs: entries to apply, or memory to free. The caller should let other
    /// tasks run in between.
    #[must_use]
    pub fn has_more_to_do(&self) -> bool {
        let machine = &self.machine;
        let can_apply = !machine.needs_values() && self.may_apply();
        can_apply && (machine.is_unfinished() || self.replica.has_deferred())
            || self.comparison.has_more_to_do()
            || machine.store.has_removed()
            || machine.mvcc.has_compacted()
    }

    pub fn members(&self) -> &Membership {
        &self.machine.members
    }

    /// The users and roles of the v2 API.
    #[inline]
    pub fn auth(&self) -> &V2Auth {
        &self.machine.auth
    }

    #[inline]
    pub const fn alarms(&self) -> &Alarms {
        &self.machine.alarms
    }

    /// The version on which the cluster has agreed, or an empty string before that. A cluster that comes from etcd keeps etcd's
    /// version until a leader sets its own after the takeover.
    pub fn cluster_version(&self) -> &str {
        match (self.machine.store.cluster_version(), self.origin()) {
            ("", Some(origin)) => cluster_version::of_etcd(origin.version),
            (stored, _) => cluster_version::read(stored).0,
        }
    }

    /// Whether the cluster was downgraded to [`Node::cluster_version`].
    pub fn is_downgraded(&self) -> bool {
        cluster_version::read(self.machine.store.cluster_version()).1
    }

    /// The format level that all members support, as recorded in the log. Snapshot items and messages must not need a higher
    /// one.
    #[inline]
    pub const fn format_level(&self) -> FormatLevel {
        self.machine.format_level
    }

    /// The cluster's format level, if it is too high for a member, which must therefore not join. `announced` is the level that
    /// the member announces.
    #[must_use]
    pub fn level_above(&self, member: MemberId, announced: Option<FormatLevel>) -> Option<FormatLevel> {
        self.format_levels.level_above(self.format_level(), member, announced)
    }

    /// The last applied entry.
    #[inline]
    pub fn applied(&self) -> RaftIndex {
        self.machine.applied
    }

    /// The last entry that is known to be committed.
    pub fn committed(&self) -> RaftIndex {
        self.replica.committed()
    }

    #[inline]
    pub fn term(&self) -> Term {
        self.replica.term()
    }

    /// The leader, or zero if it is unknown.
    #[inline]
    pub fn leader(&self) -> MemberId {
        self.replica.leader()
    }

    #[inline]
    pub fn is_leader(&self) -> bool {
        self.replica.is_leader()
    }

    pub fn raft_status(&self) -> RaftStatus {
        self.replica.status(self.machine.applied)
    }

    /// Whether the leader is known.
    pub fn has_leader(&self) -> bool {
        self.replica.leader() != MemberId::default()
    }

    /// Whether the votes of this member are restricted, because it may have lost acknowledged entries.
    pub fn may_have_forgotten(&self) -> bool {
        self.vote_guard.is_some()
    }

    /// Whether the votes are restricted only because the cluster seems to be new; see [`VoteGuard::is_founding`].
    pub fn is_founding(&self) -> bool {
        self.vote_guard.as_ref().is_some_and(|guard| guard.is_founding(self.replica.position().0 <= BOOTSTRAP_TERM))
    }

    /// The voters and the learners after the last applied membership change.
    pub fn configuration(&self) -> (Vec<MemberId>, Vec<MemberId>) {
        self.replica.configuration()
    }

    #[must_use]
    pub fn is_voter(&self, member: MemberId) -> bool {
        self.replica.configuration().0.contains(&member)
    }

    pub fn is_learner(&self) -> bool {
        self.replica.configuration().1.contains(&self.config.id)
    }

    /// The number of ticks since the start.
    pub(crate) const fn ticks(&self) -> u64 {
        self.tick
    }

    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// Number of clients' writes in progress.
    pub fn writes_outstanding(&self) -> usize {
        self.machine.proposals.outstanding()
    }

    /// See [`Proposals::bytes`].
    pub fn write_bytes_outstanding(&self) -> u64 {
        self.machine.proposals.bytes()
    }

    /// Two sequence numbers of this member's proposals. No client waits for a proposal before the first one, and the
    /// next proposal gets the second one.
    pub fn proposals_settled(&self) -> (u64, u64) {
        (self.machine.proposals.settled(), self.machine.proposals.next_seq())
    }

    /// The space in the log that own and forwarded proposals need while they wait for a leader. If this node becomes the
    /// leader, it appends all of them in one turn.
    pub fn queued_bytes(&self) -> u64 {
        self.machine.proposals.queued_bytes() + self.replica.handed_over_bytes()
    }

    /// The size of the log entries in memory.
    pub fn log_memory(&self) -> u64 {
        self.replica.log_memory()
    }

    /// Whether the log is much longer than it is when a snapshot becomes due, so that snapshots should be written without pauses.
    pub fn is_log_long(&self) -> bool {
        self.snapshots.is_log_long(&self.replica)
    }

    /// Whether this member doesn't serve clients yet, and has applied enough for the next snapshot while one is in progress.
    pub(crate) fn replay_outruns_snapshot(&self) -> bool {
        !self.is_published && self.snapshots.is_outrun(&self.machine)
    }

    pub(crate) const fn replica(&self) -> &Replica {
        &self.replica
    }

    pub(crate) const fn replica_mut(&mut self) -> &mut Replica {
        &mut self.replica
    }

    /// Sets the size of the entries that a turn applies. With a small size, tests reach the states in which a member with a long
    /// log is between two turns.
    pub const fn set_applied_per_turn(&mut self, bytes: usize) {
        self.applied_per_turn = bytes;
    }

    /// Whether the snapshot of an [`Input::Defragment`] is stored, and its clients wait for [`Input::OldSnapshotsDeleted`].
    pub(crate) const fn is_defragmenting(&self) -> bool {
        self.snapshots.defragmentation.is_stored()
    }

    /// Reports whether layers are being merged.
    pub(crate) const fn set_merging(&mut self, is_merging: bool) {
        self.snapshots.is_merging = is_merging;
    }

    /// Reports whether the process is short of memory.
    pub const fn set_memory_short(&mut self, is_short: bool) {
        self.snapshots.is_memory_short = is_short;
    }

    /// Whether this node can answer linearizable reads without other members: it is the only voter, and has applied all
    /// acknowledged entries.
    #[inline]
    #[must_use]
    pub fn is_current_alone(&self) -> bool {
        self.replica.is_leader()
            && self.knows_all_acknowledged()
            && self.machine.applied == self.replica.committed()
            && self.is_only_voter()
    }

    pub fn is_only_voter(&self) -> bool {
        self.replica.is_only_voter(self.config.id)
    }
}

/// Removes the token of the [`StartupRead`], which belongs to no client. Returns whether it was present.
fn remove_startup_read(tokens: &mut Vec<ClientToken>) -> bool {
    tokens.extract_if(.., |token| *token == STARTUP_READ).count() > 0
}
