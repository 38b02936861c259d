//! A member of the cluster, as a state machine: the shell passes inputs to [`Node::handle_input`], and [`Node::poll_effects`] returns the
//! effects.
//!
//! The node connects the raft log ([`Replica`]) with the replicated state ([`Machine`]) and with its *parts*, such as the start, the
//! leases or the trial. Each part is a type in a file of its own, and makes its decisions itself. It gets the log and the state
//! as [`Shared`], and other parts as arguments. `turn.rs` connects the node with the disk.
//!
//! | part | decides |
//! |---|---|
//! | `admission`, `memory` | whether a write fits the quotas, the memory and the log, and when the state has outgrown this member |
//! | `compaction` | when earlier versions are compacted without a client |
//! | `availability`, `health` | when a member moves its clients, and how much later leases expire under a slow leader |
//! | `start`, `log_reads` | when the member serves clients, and which entries are read from the WAL |
//! | `values`, `comparison` | what happens if an entry needs a lost value, or if the state differs from the majority |
//! | `leases`, `renewals`, `expiry` | when leases and TTLs end, and which renewals need no entry |
//! | `erasure` | when the key history is erased |
//! | `trial`, `etcd_check`, `takeover` | handovers to etcd, the evidence for a checkpoint, and the end of the trial |
//!
//! It may use `raft`, `cluster`, `state`, `v2`, `v3`, `disk`, `history` and `etcd`.
//!
//! Invariants:
//! 1. The same inputs at the same times lead to the same effects. The node has no clock, no random source and no hash maps with
//!    a random order.
//! 2. A write is answered after it was applied, and an entry is applied after it is durable on a quorum that includes this
//!    member.
//! 3. Unless they follow repeated ones, the proposals that wait at the start of a turn are part of one raft message, and
//!    therefore of one append.

use ringd_storage::ids::{MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::payload::FormatLevel;

use crate::cluster::format_levels::FormatLevels;
use crate::cluster::reconfig::{OwnRemoval, Reconfig};
use crate::effects::{Effects, Notice};
use crate::etcd::checks::Need;
use crate::etcd::trial::Program;
use crate::event::Standing;
use crate::input::Input;
use crate::outcome::ProposalFailure;
use crate::raft::proposals::Proposals;
use crate::raft::reads::Reads;
use crate::raft::replica::handover::Handover;
use crate::raft::replica::{Applying, Replica, ReplicaStart};
use crate::state::install::Installer;
use crate::state::machine::{Applied, Machine};

mod access;
#[doc(hidden)]
pub mod admission;
mod announcements;
mod availability;
#[doc(hidden)]
pub mod compaction;
mod comparison;
pub(crate) mod compat;
mod config;
mod defragmentation;
mod erasure;
#[doc(hidden)]
pub mod etcd_check;
mod expiry;
#[doc(hidden)]
pub mod handshakes;
mod health;
mod leases;
#[doc(hidden)]
pub mod log_reads;
mod memory;
mod renewals;
mod requests;
mod shared;
mod snapshots;
mod start;
mod steps;
#[doc(hidden)]
pub mod takeover;
#[cfg(test)]
mod tests;
mod trial;
#[doc(hidden)]
pub mod turn;
mod values;

use admission::WriteLimits;
use announcements::Announcements;
use availability::Availability;
use compaction::Compactor;
pub use comparison::ComparisonPolicy;
use comparison::{Comparison, RoundContext};
pub use config::{NodeConfig, NodeStart};
use erasure::OwnErasure;
use expiry::Expiry;
use handshakes::Handshakes;
use leases::Leases;
use memory::Memory;
use renewals::WaitingQuery;
use shared::Shared;
pub use snapshots::SnapshotPolicy;
use snapshots::{SnapshotKind, Snapshots};
use start::Start;
pub use steps::DiskPosition;
use takeover::{Takeover, View};
use trial::Trial;
use values::Values;

/// Maximum size of the entries that a turn applies, which takes a few milliseconds. Only members that start or were far behind
/// have more.
const APPLIED_PER_TURN: usize = if cfg!(test) { 32 << 10 } else { 4 << 20 };
/// The fixed cost of applying an entry, as a number of bytes.
const ENTRY_COST_BYTES: usize = 1 << 10;

/// One member of the cluster.
///
/// # Example
///
/// A client writes a key at the leader of three members, whose log ends with entry 7. Each row is a turn: the shell passes the
/// input to [`Node::handle_input`], calls [`Node::poll_effects`], and performs the effects.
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
    shared: Shared,
    /// Effects of inputs, which the next [`Node::poll_effects`] returns.
    early_effects: Effects,
    /// Maximum size of the entries that a turn applies.
    applied_per_turn: usize,
    /// Whether this node was the leader at the end of the last turn.
    was_leader: bool,
    /// The leader at the end of the last turn.
    last_leader: MemberId,
    start: Start,
    handshakes: Handshakes,
    announcements: Announcements,
    reads: Reads,
    lease_queries: Reads<WaitingQuery>,
    /// The leader and the term that have got the ReadIndex rounds in progress. `None` if a connection to that leader was replaced.
    asked_leader: Option<(MemberId, Term)>,
    /// Other members may know the entries up to this one. Later ones were appended while this member was the only one.
    shared_until: RaftIndex,
    reconfig: Reconfig,
    removal: OwnRemoval,
    handover: Handover,
    availability: Availability,
    expiry: Expiry,
    leases: Leases,
    snapshots: Snapshots,
    installer: Installer,
    values: Values,
    memory: Memory,
    limits: WriteLimits,
    compactor: Compactor,
    comparison: Comparison,
    /// Set while this member removes the erased history from its files.
    erasure: Option<OwnErasure>,
    trial: Trial,
    takeover: Takeover,
}

impl Node {
    /// Creates a node from the recovered state.
    ///
    /// # Errors
    /// The message of raft-rs if the state is inconsistent.
    pub fn new(config: NodeConfig, start: NodeStart) -> Result<Self, String> {
        let NodeStart { log, applied, applied_term, state, store_options, now, may_have_forgotten } = start;
        let NodeConfig { id, election_ticks, seed, .. } = config;
        let mut trial = Trial::new(election_ticks as u64, &log);
        let mut replica = Replica::new(ReplicaStart { id, election_ticks, seed, applied, log })?;

        let mut machine = Machine::new(state, Proposals::new(id, now), (applied, applied_term));
        machine.readable_level = config.format_level;
        machine.store.start_clock(now);
        machine.etcd.election_timeout = config.heartbeat * election_ticks as u32;
        machine.etcd.learners_max = config.learners_max;

        let start = Start::new(id, &machine.members, may_have_forgotten, &mut replica);
        let mut comparison = Comparison::default();
        trial.update_stage(&mut machine, &mut comparison, &mut Vec::new());

        let base = (applied != RaftIndex::ZERO).then_some(SnapshotMarker { index: applied, term: applied_term });
        let snapshots =
            Snapshots::new(config.snapshots.clone(), config.request_timeout_ticks, base, replica.last_index());
        let format_levels = FormatLevels::new(id, config.format_level);
        let handover = Handover::new(config.timing(), config.snapshots.catch_up_entries);
        Ok(Self {
            shared_until: replica.last_index(),
            shared: Shared { config, replica, machine, format_levels, tick: 0, led_at: None, now },
            early_effects: Effects::default(),
            applied_per_turn: APPLIED_PER_TURN,
            was_leader: false,
            last_leader: MemberId::default(),
            start,
            handshakes: Handshakes::default(),
            announcements: Announcements::default(),
            reads: Reads::new(id, now),
            lease_queries: Reads::new(id, now),
            asked_leader: None,
            reconfig: Reconfig::default(),
            removal: OwnRemoval::default(),
            handover,
            availability: Availability::default(),
            expiry: Expiry::new(),
            leases: Leases::default(),
            snapshots,
            installer: Installer::new(store_options),
            values: Values::default(),
            memory: Memory::new(id),
            limits: WriteLimits::default(),
            compactor: Compactor::default(),
            comparison,
            erasure: None,
            trial,
            takeover: Takeover::default(),
        })
    }

    /// Processes an input. Its effects are returned by the next [`Node::poll_effects`].
    #[doc(hidden)]
    pub fn handle_input(&mut self, input: Input<'_>, now: UnixNanos) {
        self.shared.now = now;
        let (shared, effects) = (&mut self.shared, &mut self.early_effects);
        match input {
            Input::Tick => self.tick(),
            Input::TickDelayed { by } => self.expiry.tick_delay = by,
            Input::Persisted { upto } => shared.replica.persisted(upto),
            Input::DiskStalled { for_ms } => self.handover.disk_stalled(for_ms),
            Input::DiskSpace { can_expire, needs_snapshot, snapshot_limit } => {
                self.expiry.has_disk_space = can_expire;
                self.snapshots.set_disk_space(needs_snapshot, snapshot_limit);
            }
            Input::TailCutFileRemoved => self.start.end_vote_guard(&mut shared.replica),

            Input::Sender { client } => self.set_sender(client),
            Input::Propose { token, command } => self.propose(token, command),
            Input::Deadline { token, at } => {
                self.reconfig.set_deadline(token, at);
                shared.machine.proposals.set_deadline(token, at, shared.tick);
            }
            Input::Uptime(uptime) => {
                shared.machine.proposals.set_uptime(uptime);
                self.compactor.now = uptime;
            }
            Input::Members { token, change } => self.change_members(token, change),
            Input::LinearRead { token } => self.reads.push(token, shared.tick),
            Input::TimeToLive { token, id } => self.ask_time_to_live(token, id),

            Input::Campaign => shared.replica.campaign(),
            Input::TransferLeadership => self.handover.stop(shared.tick),
            Input::MoveLeader { token, to } => {
                if let Some(replaced) = self.handover.move_to(token, to, shared.tick) {
                    self.fail(replaced, ProposalFailure::Timeout);
                }
            }

            Input::Peer(mut message) => {
                if self.trial.accepts(shared, &mut self.start, &message) && self.answer_lease_queries(&mut message) {
                    self.shared.replica.step(message);
                }
            }
            Input::PeerUnreachable { member } => shared.replica.unreachable(member),
            Input::PeerGone { member } => {
                self.handover.meter.forget(member);
                shared.replica.member_gone(member);
            }
            Input::ProbesSent { late } => self.handover.meter.probes_sent(late),
            Input::ProbeAnswered { member, round_trip } => self.handover.meter.probe_answered(member, round_trip),
            Input::PeerReport { member, report } => self.receive_report(member, *report),
            Input::PeerStanding { member, standing } => {
                self.connected(member, &standing);
                self.start.record_report(member, standing);
            }
            Input::PeerConnected { member, standing } => self.connected(member, &standing),
            Input::Generations(generations) => self.handshakes.learn(generations, &mut shared.replica),
            Input::GenerationsStored(generations) => self.handshakes.stored(generations),
            Input::PeerCapacity { member, bytes } => self.memory.quota.announce(member, Some(bytes)),
            Input::PeersAbsent { members } => {
                shared.note_absent(&members);
                self.memory.quota.set_absent(members);
            }
            Input::PeerProgram { member, program } => {
                if program == Program::Etcd {
                    self.handover.meter.forget(member);
                    self.memory.quota.announce(member, None);
                }
                self.trial.set_program(&mut shared.replica, member, program);
            }
            Input::RemovedByEtcd { member } => {
                self.removal.record_report(member, &Standing { removed_you: true, ..Standing::default() }, shared.tick);
            }
            Input::EtcdHashDiffers => self.trial.hash_differs(&mut effects.notices),
            Input::EtcdLearnerDiffers => self.takeover.learner_differs = true,
            Input::EtcdHashEqual(at) => (self.takeover.equal_at, self.takeover.learner_differs) = (Some(at), false),
            Input::EtcdRelease(release) => shared.machine.etcd.release = release,
            Input::RunChecks { request, client } => self.run_checks(request, client),

            Input::SnapshotStored { index } => self.snapshots.stored(index, &mut shared.machine, &mut shared.replica),
            Input::SnapshotFailed => self.snapshots.failed(shared.tick, &mut shared.machine, &mut effects.answers),
            Input::SnapshotUnreadable => self.snapshots.lose_base(),
            Input::SnapshotAdopted { index } => shared.replica.snapshot_adopted(index),
            Input::SnapshotSent { to, ok } => shared.replica.snapshot_sent(to, ok),
            Input::Defragment { token } => self.snapshots.defragmentation.request(token),
            Input::OldSnapshotsDeleted => self.snapshots.defragmentation.end(&mut effects.answers),

            Input::Values { found } => found.iter().for_each(|(_, kv)| self.values.found(&mut shared.machine, kv)),
            Input::ValueDamaged { kv } => self.values.damaged(shared, &mut self.snapshots, kv),
            Input::ValueMessage(message) => {
                self.values.receive(&mut shared.machine, &mut self.snapshots, &message, effects);
            }

            Input::FilesKept => self.comparison.files_kept(),
            Input::LaterHistoryKept { entry } => self.erasure.iter_mut().for_each(|own| own.later_history_kept(entry)),
            Input::ErasureReported { entry, report } => {
                if let Some(own) = &mut self.erasure {
                    own.reported(entry, report);
                }
            }
        }
    }

    fn tick(&mut self) {
        self.shared.tick += 1;
        let was_leader = self.is_leader();
        self.shared.replica.tick();
        self.expire_writes();
        self.tick_health(was_leader && !self.is_leader());
        let lag = self.renewal_lag();
        self.handover.tick_delay = self.expiry.tick(&mut self.shared, lag);
        if !self.is_in_trial() {
            self.propose_lease_changes();
            self.reconfig.promote(&mut self.shared.replica, &self.shared.machine.members);
        }

        let context = self.round_context();
        self.comparison.tick(&mut self.shared, context);
    }

    /// Passes the handshake of another member to all parts that need it.
    fn connected(&mut self, member: MemberId, standing: &Standing) {
        let Shared { replica, format_levels, tick, .. } = &mut self.shared;
        self.removal.record_report(member, standing, *tick);
        format_levels.connected(member, standing.format_level);
        if standing.format_level.is_none_or(|level| level < FormatLevel::LEVEL_5) {
            self.memory.quota.announce(member, None);
        } else {
            self.trial.set_program(replica, member, Program::Ringd);
        }
        self.takeover.member_connected(*tick);
        self.asked_leader.take_if(|(leader, _)| *leader == member);
        replica.log_ends_at(member, standing.last_index);
    }

    /// Processes everything that is due, and adds the effects that the shell has to perform.
    #[doc(hidden)]
    pub fn poll_effects(&mut self, now: UnixNanos, effects: &mut Effects) {
        (self.shared.now, self.shared.machine.etcd.now) = (now, now);
        effects.answers.append(&mut self.early_effects.answers);
        effects.lost_watchers.append(&mut self.early_effects.lost_watchers);
        effects.notices.append(&mut self.early_effects.notices);
        effects.requested_values.append(&mut self.early_effects.requested_values);
        effects.value_requests.append(&mut self.early_effects.value_requests);

        if let Err(message) = self.turn(effects) {
            effects.fatal = Some(message);
        }
    }

    /// The steps of a turn. After an error, the node must stop.
    fn turn(&mut self, effects: &mut Effects) -> Result<(), String> {
        // Long work from earlier turns.
        self.values.advance(&mut self.shared, &self.start, &mut self.snapshots, effects)?;
        self.shared.machine.continue_long_work(effects);
        let context = self.round_context();
        self.comparison.advance(&mut self.shared, context, effects);

        // The decisions below depend on the proposals of other members.
        self.shared.replica.advance_intake();

        // The requests of this node itself.
        let takes_over_soon = self.takes_over_soon();
        self.announcements.propose(&mut self.shared, &self.start, self.trial.stage(), takes_over_soon);
        self.start.begin_read(&self.shared, &mut self.reads);
        self.compact_if_due(&mut effects.notices);
        self.prepare_repetitions();
        self.propose_expiry_if_due();

        self.run_raft(effects)?;

        // The consequences of the applied entries.
        self.memory.update_quota(&self.shared)?;
        self.limits.update(&self.shared.machine, self.is_making_room());
        self.values.request_needed(&mut self.shared.machine, effects);
        self.shared.machine.notify_watchers(effects);
        self.installer.update(self.shared.replica.installing(), effects.install);
        self.availability.update(&self.shared, &self.handover.meter, &mut effects.notices);
        self.end_reads(effects);
        self.advance_handover(effects);
        self.check_removal(effects);
        self.report_changes(effects);
        self.start_snapshot_if_due(effects);
        self.snapshots.compact_log(&mut self.shared.replica);
        Ok(())
    }

    /// Expiry is proposed just before the queue is passed to raft. If this node lost its leadership in between, raft would
    /// forward the proposal, although the new leader may have changed the keys.
    fn propose_expiry_if_due(&mut self) {
        if self.expiry.take_tick() {
            self.expiry.propose(&mut self.shared, self.trial.stage());
            if self.is_in_trial() {
                self.propose_lease_changes();
            }
        }
    }

    fn propose_lease_changes(&mut self) {
        let may_expire = self.expiry.is_permitted(&self.shared, self.trial.stage());
        self.leases.propose_changes(&mut self.shared, self.trial.stage(), may_expire);
    }

    /// Passes the waiting requests to raft, and applies the committed entries. These may permit further proposals and reads, which
    /// belong to the same turn.
    fn run_raft(&mut self, effects: &mut Effects) -> Result<(), String> {
        let mut apply_budget = self.applied_per_turn;
        loop {
            self.flush_proposals(effects);
            if self.advance_trial() {
                self.flush_proposals(effects);
            }
            self.advance_reconfig(effects);
            self.start_read_rounds(effects);

            if let Err(message) = self.process_ready(&mut apply_budget, effects) {
                let is_removed = self.shared.machine.members.is_removed(self.shared.config.id);
                self.removal.is_outdated |= is_removed;
                return if is_removed { Ok(()) } else { Err(message) };
            }

            self.expiry.continue_after_entry(&mut self.shared, self.trial.stage());
            if self.leases.end_decision(&mut self.shared) {
                self.propose_lease_changes();
            }
            self.start.update_vote_guard(&mut self.shared, self.trial.has_etcd_peer(), effects);
            let has_checked = self.advance_checks();
            self.compact_if_due(&mut effects.notices);

            if !self.start.end_replay(&mut self.shared) && !self.has_requests_for_raft() && !has_checked {
                return Ok(());
            }
        }
    }

    /// Makes the decisions of a leader in a trial. Returns whether there is a proposal for raft.
    fn advance_trial(&mut self) -> bool {
        self.is_in_trial() && {
            let (memory, is_blocked) = (self.memory_need(), self.is_blocked());
            self.trial.lead(&mut self.shared, &mut self.takeover, &mut self.handover, memory, is_blocked)
        }
    }

    /// Returns whether a round of checks has ended.
    fn advance_checks(&mut self) -> bool {
        self.is_in_trial() && {
            let memory = self.memory_need();
            self.takeover.advance(&mut self.shared, (&self.trial, memory), &mut self.comparison)
        }
    }

    fn memory_need(&self) -> Need {
        Need { needed: self.fixed_memory().total(), available: self.memory.quota.capacity().fixed }
    }

    fn view(&self) -> View<'_> {
        View { shared: &self.shared, trial: &self.trial, memory: self.memory_need() }
    }

    /// Whether this member takes over before it serves clients, which then never see the trial.
    fn takes_over_soon(&self) -> bool {
        self.is_in_trial() && !self.start.is_published() && self.takeover.is_imminent(&self.view())
    }

    /// Takes raft's messages, appends and confirmed reads, and applies entries while `apply_budget` lasts.
    fn process_ready(&mut self, apply_budget: &mut usize, effects: &mut Effects) -> Result<(), String> {
        self.shared.replica.set_applying(self.applying());
        let may_apply = self.may_apply() && self.shared.machine.may_apply_more() && *apply_budget > 0;
        let context = self.round_context();
        let earlier = (effects.appends.len(), effects.messages.len());

        let Shared { replica, machine, .. } = &mut self.shared;
        let processed = replica.drain_ready(effects, may_apply, |replica, entry, effects| {
            *apply_budget = apply_budget.saturating_sub(entry.data.len() + ENTRY_COST_BYTES);
            machine.notify_v3_watchers(effects);
            match machine.apply_entry(replica, &entry, effects)? {
                Applied::Proposal(id) => self.leases.applied(id),
                Applied::Expiry => self.expiry.applied(),
                Applied::MemberChange(id) => {
                    self.reconfig.applied(id);
                    self.reconfig.name_client(id, &mut effects.notices);
                }
                Applied::Comparison(proposer, record) => {
                    self.comparison.applied((proposer, record), context, (machine, replica), effects);
                }
                Applied::Check(proposer, step) => {
                    self.takeover.applied((proposer, step), context, (machine, &self.trial, &mut self.comparison));
                }
                Applied::Takeover | Applied::Other => {}
            }
            Ok(machine.may_apply_more() && *apply_budget > 0 && !self.comparison.differs())
        });
        debug_assert!(machine.applied <= replica.committed(), "invariant 2: only committed entries are applied");

        if machine.origin.is_some() {
            self.trial.update_stage(machine, &mut self.comparison, &mut effects.notices);
            self.trial.fence(&mut self.shared, effects, earlier);
            self.trial.record_commit(&mut self.shared, &mut effects.appends, earlier.0);
        }
        for (context, index) in processed? {
            self.reads.confirmed(&context, index);
            self.lease_queries_confirmed(&context, effects);
        }
        Ok(())
    }

    fn may_apply(&self) -> bool {
        !self.removal.is_outdated
            && !self.comparison.differs()
            && !self.values.awaits_snapshot()
            && !self.awaits_room_for_values()
    }

    fn applying(&self) -> Applying {
        if !self.is_blocked() {
            return Applying::Possible;
        }
        let may_request =
            !self.comparison.is_keeping_files() && self.shared.member_reads(self.leader(), FormatLevel::LEVEL_5);
        if may_request { Applying::NeedsSnapshot } else { Applying::Blocked }
    }

    fn round_context(&self) -> RoundContext {
        RoundContext {
            own: self.shared.config.id,
            tick: self.shared.tick,
            is_replay: self.start.is_replaying(),
            is_capturing: self.snapshots.is_capturing(),
            has_other_members: self.known_members().len() > 1,
            lacks_value: self.values.is_blocked(),
        }
    }

    fn advance_handover(&mut self, effects: &mut Effects) {
        let election_ticks = self.shared.election_ticks();
        self.handover.meter.observed.now = self.shared.now;
        self.handover.poll(&mut self.shared.replica, self.shared.tick, election_ticks, effects);
    }

    fn check_removal(&mut self, effects: &mut Effects) {
        let own = self.shared.config.id;
        let is_removed = self.shared.machine.members.is_removed(own);
        let now = (self.shared.tick, self.shared.election_ticks());
        if self.removal.is_reported() {
            let voters = self.known_voters();
            self.removal.weigh_reports(is_removed, &voters, self.shared.replica.has_leader_contact(), now);
        }

        let others = self.shared.replica.voters().filter(|voter| *voter != own);
        self.removal.poll(is_removed, now, others, &mut effects.notices);
    }

    /// Reports changes since the last turn.
    fn report_changes(&mut self, effects: &mut Effects) {
        if let Some((from, why)) = self.shared.replica.take_rejected() {
            effects.notices.push(Notice::MessageRefused { from, why });
        }
        if let Some(count) = self.shared.replica.take_dropped() {
            effects.notices.push(Notice::ProposalsDropped { count });
        }
        if !self.start.is_published() && self.may_publish() {
            self.start.publish(effects);
            self.shared.machine.has_caught_up = true;
        }

        self.shared.replica.report_causes(&mut effects.notices);
        let (is_leader, leader, term) = (self.is_leader(), self.leader(), self.term());
        if !std::mem::replace(&mut self.was_leader, is_leader) && is_leader {
            effects.notices.push(Notice::BecameLeader { term });
        }
        if self.has_leader() {
            self.shared.led_at = Some(self.shared.tick);
        }
        if std::mem::replace(&mut self.last_leader, leader) != leader {
            if self.has_leader() {
                self.trial.leader_changed(self.shared.tick);
            }
            effects.notices.push(Notice::LeaderChanged { leader, term });
        }
    }

    /// Whether this member can begin to serve clients. Starts the comparison at the start when nothing else is missing.
    fn may_publish(&mut self) -> bool {
        let context = self.round_context();
        // Scripts take the next member down as soon as this one is ready, and that member may need this one for a rejoin.
        !self.start.is_rejoining()
            && self.start.is_up_to_date(&self.shared)
            && self.has_leader()
            && Announcements::are_applied(&self.shared)
            && !self.takes_over_soon()
            && self.comparison.check_at_start(&mut self.shared, context)
            && !self.comparison.differs()
    }

    fn start_snapshot_if_due(&mut self, effects: &mut Effects) {
        let is_blocked = self.is_blocked();
        self.memory.note_long_values(&self.shared.machine, &mut self.snapshots);
        let due = self.snapshots.due(&mut self.shared, is_blocked, &mut effects.answers);

        let replica = &self.shared.replica;
        let can_wait = due.is_some() && !self.snapshots.is_urgent(replica);
        let is_delayed = self.comparison.delay_snapshot(can_wait, replica)
            || can_wait && self.is_in_trial() && self.takeover.awaits_repetition(&self.shared);
        if let Some(kind) = due.filter(|_| !is_delayed) {
            self.start_snapshot(kind, effects);
        }
    }

    fn start_snapshot(&mut self, kind: SnapshotKind, effects: &mut Effects) {
        self.comparison.cancel_hash(self.shared.config.id, &mut self.shared.machine);
        self.snapshots.start(kind, &mut self.shared, effects);
    }

    /// Whether [`Node::poll_effects`] has work without further inputs: entries to apply, proposals to repeat, or memory to free. The
    /// caller should let other tasks run in between.
    #[must_use]
    pub fn has_more_to_do(&self) -> bool {
        let machine = &self.shared.machine;
        let can_apply = !machine.needs_values() && self.may_apply();
        can_apply && (machine.is_unfinished() || self.shared.replica.has_deferred())
            || machine.proposals.is_repeating() && self.shared.may_propose()
            || self.comparison.has_more_to_do()
            || machine.store.has_removed()
            || machine.mvcc.has_compacted()
    }
}
