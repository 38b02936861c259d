//! Drives raft-rs: passes messages and proposals to it, and returns messages to send, records for the log, and committed
//! entries.
//!
//! Invariants:
//! 1. A leader sends its messages before its own sync. Followers and candidates send theirs afterwards (raft thesis, 10.2.1),
//!    except for messages that stay correct if the disk loses the entries ([`needs_no_sync`]).
//! 2. Readies, the batches of output from raft-rs, are reported as persisted in order. A ready that needs a sync is reported
//!    after [`Replica::persisted`].
//! 3. A hard state that only advances the commit index is written with the next append. After a crash, the quorum determines
//!    the commit index again. After a membership change, the hard state is written immediately, because the quorum might
//!    otherwise include a member that has left.
//! 4. Election timeouts depend on the node's seed and not on a thread-local random source, so that runs are reproducible.
//! 5. No message from another member makes raft-rs panic, or adds an entry to the log that can't be applied
//!    (`replica/validation.rs`).
//! 6. An accepted snapshot replaces the log in memory immediately. The shell is asked to load the snapshot when its
//!    marker is durable, and the entries after the snapshot are applied after [`Replica::installed`].
//! 7. This member starts no election while that could be harmful ([`Replica::may_campaign`]).

use std::collections::{BTreeMap, VecDeque};

pub(crate) mod backlog;
mod blocked;
mod elections;
pub(crate) mod followers;
pub mod handover;
pub(crate) mod intake;
mod transfers;
mod validation;

use raft::eraftpb::{HardState, SnapshotMetadata};
use raft::{GetEntriesContext, Progress, ProgressState, RawNode, SnapshotStatus, StateRole};
use ringd_storage::ids::{MemberId, RaftIndex, Term};
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::mutation::{self, Mutation, ProgressMutation};

use super::causes::{Causes, Departure, ElectionCause};
use super::entries::{
    Append, ChangeAction, ConfChangeEntry, Entry, EntryType, ProposedChange, ReadyNumber, proposed_change, set_change,
};
use super::logger::{Logger, Output};
use super::message::{self, MESSAGE_BYTES_MAX, MessageRejection, MessageType, PeerMessage, Rejections, TERM_LEAP_MAX};
use super::raft_log::{RaftLog, conf_state};
use crate::effects::Effects;
use crate::etcd::wrap::is_for_etcd;
use crate::event::{Install, SnapshotSummary};
use crate::step::Step;

/// Maximum number of unacknowledged append messages per follower. They cover a round trip at full rate.
const MESSAGES_INFLIGHT_MAX: usize = 64;
/// Maximum size of the committed entries per ready.
const COMMITTED_BYTES_PER_READY_MAX: u64 = 1 << 20;
/// Maximum size of uncommitted entries. A leader without a quorum rejects further proposals, so that they don't fill the
/// memory.
const UNCOMMITTED_BYTES_MAX: u64 = 256 << 20;
/// A learner has caught up if it lacks at most this number of entries. At full write rate, this many entries are in transit
/// during a round trip.
const CAUGHT_UP_LAG_MAX: u64 = 1000;

/// The initial state of a replica.
#[derive(Debug)]
pub struct ReplicaStart {
    pub id: MemberId,
    /// The election timeout as a number of ticks. A tick is one heartbeat interval.
    pub election_ticks: usize,
    /// Determines the random part of the election timeouts.
    pub seed: u64,
    /// The last applied entry, which is the last one in the snapshot, or zero.
    pub applied: RaftIndex,
    pub log: RaftLog,
}

/// The error of a proposal that raft has rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotProposed;

/// Completed ReadIndex rounds. Each has its context, and the index that must be applied before its reads are answered.
pub type ReadStates = Vec<(Vec<u8>, RaftIndex)>;

/// A ready that was not reported to raft-rs as persisted yet.
#[derive(Debug)]
struct UnpersistedReady {
    number: u64,
    must_sync: bool,
    /// Messages that can be sent when the ready is durable.
    messages: Vec<PeerMessage>,
    snapshot: Option<Install>,
}

/// The term and the index of a log's last entry. Candidates with a higher position have a more complete log.
pub type LogPosition = (Term, RaftIndex);

/// Whether this member can apply entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Applying {
    #[default]
    Possible,
    Blocked,
    /// Blocked, and the leader should send a snapshot.
    NeedsSnapshot,
}

/// The state for `replica/blocked.rs`.
#[derive(Debug, Default)]
struct Blocking {
    applying: Applying,
    /// The last tick at which there was a leader, or this member wasn't blocked.
    led_at: u64,
    /// A snapshot from the leader whose entries aren't durable here yet.
    offered: Option<SnapshotMetadata>,
    /// On the leader: the blocked members, each with the tick from which it may get a snapshot. `None` during a transfer.
    requesters: BTreeMap<u64, Option<u64>>,
}

/// The raft state machine of a member.
pub struct Replica {
    raw: RawNode<RaftLog>,
    /// In ascending order.
    unpersisted: VecDeque<UnpersistedReady>,
    /// The appends of all readies up to this number are durable.
    durable_ready: u64,
    /// Messages that can be sent.
    outbox: Vec<PeerMessage>,
    /// The term of the last hard state.
    hard_state_term: u64,
    /// The leader's messages wait until this ready is durable. Used by an only voter, which becomes the leader of a new term
    /// before the term is durable.
    silent_until: u64,
    /// The last hard state, if no append contains it yet.
    pending_hard_state: Option<HardState>,
    /// The last accepted snapshot, until its state is loaded.
    installing: Option<Install>,
    /// The last accepted snapshot between the time when it is durable and the request to load it.
    durable_install: Option<Install>,
    /// The next committed entries. They wait for the installation of a snapshot, for an earlier entry that is applied in steps, or
    /// for the next turn. Later ones stay in the log (`replica/backlog.rs`).
    deferred: VecDeque<Entry>,
    /// The last entry that is in `deferred`, is applied, or is part of an accepted snapshot.
    queued: u64,
    /// The last entry that raft-rs has released for applying. It is committed, and durable here.
    released: u64,
    failed_reads: Option<backlog::FailedReads>,
    intake: intake::Intake,
    /// The tick of the last attempt to transfer the leadership.
    transfer_tick: Option<u64>,
    /// Whether a membership change was applied and the log on disk doesn't show yet that it is committed.
    conf_change_unwritten: bool,
    vote_floor: Option<VoteFloor>,
    /// See [`Replica::set_leader_floor`].
    leader_floor: Option<Term>,
    blocking: Blocking,
    activity: followers::Activity,
    transfer_pauses: transfers::Pauses,
    rejected: Rejections,
    seed: u64,
    election_ticks: usize,
    /// Number of ticks since the start.
    ticks: u64,
    /// Number of ticks for which a candidate still waits for the disks of other members; see [`Replica::waits_for_disks`].
    vote_sync_ticks: usize,
    /// The term in which this member has left an election to a rival, until there is a leader.
    gave_way_in: Option<u64>,
    /// The last term whose leader has resigned.
    ended_term: Option<Term>,
    /// If that was this member, the tick from which it may campaign again.
    abstains_until: u64,
    causes: Causes,
    logger: Logger,
}

/// The restriction for the votes of a member that may have lost acknowledged entries ([`crate::raft::vote_guard`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteFloor {
    /// The member votes for no candidate.
    NoCandidate,
    /// The member votes for candidates whose log reaches `position`, and only in terms after `last_vote`.
    From {
        position: LogPosition,
        /// The last term in which the member may have voted before its start.
        last_vote: Term,
    },
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica").field("id", &self.raw.raft.id).field("term", &self.raw.raft.term).finish()
    }
}

impl Replica {
    /// Creates a replica from the recovered state.
    ///
    /// # Errors
    /// The message of raft-rs if the state is inconsistent.
    pub fn new(start: ReplicaStart) -> Result<Self, String> {
        let config = raft::Config {
            id: start.id.get(),
            election_tick: start.election_ticks,
            heartbeat_tick: 1,
            applied: start.applied.get(),
            max_size_per_msg: MESSAGE_BYTES_MAX,
            max_inflight_msgs: MESSAGES_INFLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            // raft-rs would add entries to an empty append for another position. `message::pack` joins appends instead.
            batch_append: false,
            max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
            max_committed_size_per_ready: COMMITTED_BYTES_PER_READY_MAX,
            ..raft::Config::default()
        };
        let logger = Logger::default();
        let raw = RawNode::new(&config, start.log, &logger.for_raft()).map_err(|error| error.to_string())?;
        let mut replica = Self {
            hard_state_term: raw.raft.term,
            raw,
            unpersisted: VecDeque::new(),
            durable_ready: 0,
            outbox: Vec::new(),
            silent_until: 0,
            pending_hard_state: None,
            installing: None,
            durable_install: None,
            deferred: VecDeque::new(),
            queued: start.applied.get(),
            released: start.applied.get(),
            failed_reads: None,
            intake: intake::Intake::default(),
            transfer_tick: None,
            conf_change_unwritten: false,
            vote_floor: None,
            leader_floor: None,
            blocking: Blocking::default(),
            activity: followers::Activity::default(),
            transfer_pauses: BTreeMap::new(),
            rejected: Rejections::default(),
            seed: start.seed,
            election_ticks: start.election_ticks,
            ticks: 0,
            vote_sync_ticks: 0,
            gave_way_in: None,
            ended_term: None,
            abstains_until: 0,
            causes: Causes::default(),
            logger,
        };
        replica.set_election_timeout();
        Ok(replica)
    }

    pub(crate) fn set_log_output(&self, output: Output) {
        self.logger.set_output(output);
    }

    /// Reports that one heartbeat interval has passed.
    pub fn tick(&mut self) {
        self.ticks += 1;
        self.withhold_snapshot();
        if self.waits_for_disks() {
            return;
        }
        self.hasten_first_election();
        self.repeat_vote_requests();

        let raft = &self.raw.raft;
        self.gave_way_in.take_if(|_| raft.leader_id != 0);
        let is_election_due = raft.state != StateRole::Leader
            && raft.promotable()
            && raft.election_elapsed + 1 >= raft.randomized_election_timeout();
        if is_election_due && !self.may_campaign() {
            // Without an election, raft-rs would continue to report the lost leader.
            if raft.leader_id != 0 {
                let term = raft.term;
                self.raw.raft.become_follower(term, 0);
            }
        } else {
            let was_leader = self.is_leader();
            self.raw.tick();
            if was_leader && !self.is_leader() {
                // The quorum is silent, but may still be receiving this member's earlier appends.
                self.step_down(Departure::LostQuorum);
            }
        }
        self.set_election_timeout();
    }

    /// Whether this member leads, or has heard from the leader within an election timeout. A learner never starts an
    /// election, so it keeps the identifier of a lost leader.
    pub fn has_leader_contact(&self) -> bool {
        self.raw.raft.leader_id != 0 && self.raw.raft.election_elapsed <= self.raw.raft.election_timeout()
    }

    /// Whether this member may start an election. It must not do so
    /// - while it installs a snapshot, or can't apply entries (`replica/blocked.rs`),
    /// - just after it has resigned,
    /// - if its votes are restricted and its log doesn't reach the required position,
    /// - before raft has applied all compacted entries, because raft reads the entries after the last applied one,
    /// - if raft would overlook a membership change that has arrived in this turn, because its search for such changes ends with
    ///   the stored entries if some of them are only in the WAL,
    /// - as the only voter before its whole log is durable, because it becomes the leader immediately, and raft-rs expects a
    ///   leader's log to be durable.
    #[must_use]
    pub fn may_campaign(&self) -> bool {
        let raft = &self.raw.raft;
        let reaches_floor = match self.vote_floor {
            None => true,
            Some(VoteFloor::NoCandidate) => false,
            Some(VoteFloor::From { position, .. }) => self.position() >= position,
        };
        let is_only_voter = raft.prs().conf().voters().ids().len() == 1;
        let overlooks_change = self.raw.store().is_only_in_wal(raft.raft_log.applied + 1)
            && raft.raft_log.unstable_entries().iter().any(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        reaches_floor
            && !overlooks_change
            && !self.defers_to_others()
            && !self.has_just_resigned()
            && self.installing.is_none()
            && raft.snap().is_none()
            && raft.raft_log.applied >= self.raw.store().base_index()
            && (!is_only_voter || raft.raft_log.persisted == raft.raft_log.last_index())
    }

    /// Restricts this member's votes and elections, or removes the restriction.
    pub fn set_vote_floor(&mut self, floor: Option<VoteFloor>) {
        let earlier = std::mem::replace(&mut self.vote_floor, floor);
        if let (Some(VoteFloor::NoCandidate), Some(VoteFloor::From { last_vote, .. })) = (earlier, floor) {
            self.skip_votes(last_vote);
        }
    }

    /// Ensures that this member votes for no other member up to the term `last`, and isn't elected in these terms: this member
    /// votes for itself in that term, without being a candidate.
    fn skip_votes(&mut self, last: Term) {
        let raft = &mut self.raw.raft;
        let last = last.get().min(raft.term.saturating_add(TERM_LEAP_MAX));
        if last > raft.term {
            raft.become_follower(last, 0);
        }
        if last == raft.term && raft.vote == 0 {
            raft.vote = raft.id;
        }
        self.set_election_timeout();
    }

    /// Sets the lowest term of the leaders that this member may follow while its votes are restricted. With `None`, the member
    /// follows no leader during that time.
    pub fn set_leader_floor(&mut self, floor: Option<Term>) {
        self.leader_floor = floor;
    }

    /// The position of the last entry in the log.
    pub fn position(&self) -> LogPosition {
        (Term::new(self.raw.raft.raft_log.last_term()), self.last_index())
    }

    pub(crate) fn term_of(&self, index: RaftIndex) -> Term {
        Term::new(self.raw.raft.raft_log.term(index.get()).unwrap_or(0))
    }

    /// Whether the log has the entry at this position.
    pub(crate) fn has_entry(&self, (term, index): LogPosition) -> bool {
        self.raw.raft.raft_log.match_term(index.get(), term.get())
    }

    /// Processes a message from another member. Drops messages that are outdated or that no correct member sends.
    pub fn step(&mut self, mut message: PeerMessage) {
        if let Err(rejection) = self.validate(&mut message) {
            return self.rejected.keep(MemberId::new(message.from), rejection);
        }

        if matches!(message.get_msg_type(), MessageType::MsgHeartbeatResponse | MessageType::MsgAppendResponse) {
            self.follower_answered(message.from);
        }

        match message.get_msg_type() {
            MessageType::MsgPropose => return self.receive_proposals(message),
            // The sender regards this node as the leader. Forwarding the message could lead to an endless loop.
            MessageType::MsgReadIndex if !self.is_leader() => return,
            MessageType::MsgRequestPreVote => self.meet_rival(&message),
            MessageType::MsgTimeoutNow if message.term >= self.raw.raft.term => {
                self.causes.expect(Term::new(message.term), ElectionCause::Handover(MemberId::new(message.from)));
            }
            MessageType::MsgAppend => message::skip(&mut message, self.raw.raft.raft_log.committed),
            MessageType::MsgHeartbeatResponse => self.respond_to_snapshot_request(&message),
            MessageType::MsgSnapshot if ProgressMutation::DiscardSnapshot.is_on() => return,
            MessageType::MsgSnapshot => self.note_offered_snapshot(&message),
            MessageType::MsgAppendResponse if message.reject && message.term == self.raw.raft.term => {
                self.append_rejected(&message);
            }
            _ => {}
        }
        let _ = self.raw.step(message);
        self.set_election_timeout();
    }

    /// The sender and the reason of a rejected message that should be logged.
    pub fn take_rejected(&mut self) -> Option<(MemberId, MessageRejection)> {
        self.rejected.take(self.ticks)
    }

    /// Resets the progress of a follower if its rejection contradicts an acknowledgement.
    fn append_rejected(&mut self, rejection: &PeerMessage) {
        let member = MemberId::new(rejection.from);
        self.log_ends_at(member, RaftIndex::new(rejection.reject_hint));

        // The log may also be long enough, with entries of an earlier term. In a probe, raft-rs 0.7 would go back to entries that it
        // counts as matched (its pull request 557). It would ignore their acknowledgement, and send nothing until a heartbeat.
        if self.followers().any(|(id, progress)| id == rejection.from && progress.state == ProgressState::Probe) {
            let hint = match rejection.log_term {
                // etcd 3.4 sends no term.
                0 => rejection.reject_hint,
                term => self.raw.raft.raft_log.find_conflict_by_term(rejection.reject_hint, term).0,
            };
            self.log_ends_at(member, RaftIndex::new(hint.min(rejection.index.saturating_sub(1))));
        }
    }

    /// Reports the last entry in a member's log.
    ///
    /// If a follower's log ends before the entries that were durable there, the follower has lost entries. raft-rs would never
    /// send them again, so the leader resets the follower's progress and sends an append immediately instead of with the next
    /// write. An outdated report has the same effect, which only costs a round trip.
    pub fn log_ends_at(&mut self, member: MemberId, last: RaftIndex) {
        let first = self.first_to_send();
        let raft = &mut self.raw.raft;
        if raft.state != StateRole::Leader || member.get() == raft.id {
            return;
        }
        let Some(progress) = raft.mut_prs().get_mut(member.get()) else { return };
        if progress.state == ProgressState::Snapshot || last.get() >= progress.matched {
            return;
        }
        progress.matched = 0;
        progress.become_probe();
        // Only the answer to this append may cause a snapshot, because the report can be outdated.
        progress.next_idx = first.max(last.get() + 1);
        raft.send_append(member.get());
    }

    /// Stops counting the votes and acknowledgements of a member, because they may have come from an outdated log.
    pub(crate) fn forget_answers(&mut self, member: MemberId) {
        self.log_ends_at(member, RaftIndex::ZERO);

        let raft = &mut self.raw.raft;
        for read in raft.read_only.pending_read_index.values_mut() {
            read.acks.remove(&member.get());
        }
        if matches!(raft.state, StateRole::Candidate | StateRole::PreCandidate) {
            raft.become_follower(raft.term, 0);
            self.set_election_timeout();
        }
    }

    /// Reports that messages to a member can't be delivered.
    pub fn unreachable(&mut self, member: MemberId) {
        self.raw.report_unreachable(member.get());
    }

    /// Reports the end of a snapshot transfer.
    pub fn snapshot_sent(&mut self, to: MemberId, ok: bool) {
        if ok {
            self.follower_loads(to.get());
        }
        self.note_transfer(to, ok);
        self.requested_snapshot_sent(to);
        self.raw.report_snapshot(to.get(), if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure });
    }

    /// Commits the whole log of an only voter before its election, because its own disk is the quorum. Returns false if that
    /// isn't possible, because the log isn't durable, or contains an uncommitted membership change, which has to be applied
    /// first.
    pub fn commit_alone(&mut self) -> bool {
        let log = &mut self.raw.raft.raft_log;
        let (from, last) = (log.committed + 1, log.last_index());
        let is_normal = |entry: &Entry| entry.get_entry_type() == EntryType::EntryNormal;
        let entries =
            if from > last { Ok(Vec::new()) } else { log.slice(from, last + 1, None, GetEntriesContext::empty(false)) };
        let may_commit = log.persisted == last && entries.is_ok_and(|entries| entries.iter().all(is_normal));
        if may_commit {
            log.commit_to(last);
        }
        may_commit
    }

    /// Commits the entries up to `index`, which the caller knows to be durable on a quorum.
    pub(crate) fn commit_to(&mut self, index: RaftIndex) {
        self.raw.raft.raft_log.commit_to(index.get());
    }

    /// See [`RaftLog::recovered_entries`].
    pub(crate) fn recovered_entries(&self) -> impl Iterator<Item = &Entry> {
        self.raw.store().recovered_entries()
    }

    /// See [`RaftLog::take_member_entries`].
    pub(crate) fn take_member_entries(&mut self) -> Vec<Entry> {
        self.raw.mut_store().take_member_entries()
    }

    /// Starts an election if [`Replica::may_campaign`] permits it.
    pub fn campaign(&mut self) {
        if !self.may_campaign() {
            return;
        }
        let _ = self.raw.campaign();
        self.set_election_timeout();
    }

    /// Proposes entries with this data and context in a single message, because raft's cost is per message.
    ///
    /// # Errors
    /// [`NotProposed`] if there is no leader or it accepts no more proposals. In this case, none of the entries was proposed.
    pub fn propose(&mut self, entries: impl Iterator<Item = (bytes::Bytes, bytes::Bytes)>) -> Result<(), NotProposed> {
        self.propose_entries(entries.map(|(data, context)| Entry { data, context, ..Entry::default() }).collect())
    }

    /// Like [`Self::propose`], for entries of any type.
    pub(crate) fn propose_entries(&mut self, entries: Vec<Entry>) -> Result<(), NotProposed> {
        let (msg_type, from, entries) = (MessageType::MsgPropose, self.raw.raft.id, entries.into());
        self.raw.raft.step(PeerMessage { msg_type, from, entries, ..PeerMessage::default() }).map_err(|_| NotProposed)
    }

    /// Proposes a membership change. `waiter` becomes the context of the log entry.
    ///
    /// # Errors
    /// [`NotProposed`] if there is no leader or it accepts no more proposals.
    pub fn propose_change(&mut self, waiter: Vec<u8>, change: ProposedChange) -> Result<(), NotProposed> {
        self.raw.propose_conf_change(waiter, change.0).map_err(|_| NotProposed)
    }

    /// Whether this node is the leader and its log may contain a membership change that is not applied yet. raft-rs
    /// drops other changes in the meantime.
    pub fn change_is_pending(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// Starts a ReadIndex round. [`Replica::drain_ready`] returns its context, unless a message is lost. The caller then starts
    /// another round.
    pub fn read_index(&mut self, context: Vec<u8>) {
        self.raw.read_index(context);
    }

    /// Reports that all appends up to `upto` are durable.
    pub fn persisted(&mut self, upto: ReadyNumber) {
        assert!(upto.0 >= self.durable_ready, "the durable mark moved back");
        self.durable_ready = upto.0;
        self.report_persisted();
    }

    /// Reports all durable readies to raft-rs, and makes their messages available for sending.
    fn report_persisted(&mut self) {
        let mut last = None;
        let mut snapshot = None;
        while let Some(front) = self.unpersisted.front() {
            let defect = if self.is_leader() { Mutation::AnswerBeforeSync } else { Mutation::SkipFollowerSync };
            if front.must_sync && front.number > self.durable_ready && !mutation::is_on(defect) {
                break;
            }
            let mut ready = self.unpersisted.pop_front().expect("front exists");
            debug_assert!(last < Some(ready.number), "invariant 2: readies are persisted in order");
            last = Some(ready.number);
            snapshot = ready.snapshot.or(snapshot);
            self.outbox.append(&mut ready.messages);
        }
        if let Some(number) = last {
            self.raw.on_persist_ready(number);
        }
        if let Some(install) = snapshot {
            self.raw.advance_apply_to(install.index.get());
            self.durable_install = Some(install);
        }
    }

    /// Reports that the state of the last accepted snapshot is loaded, so that the entries after it can be applied.
    ///
    /// # Panics
    /// `install` is a different snapshot.
    pub fn installed(&mut self, install: Install) {
        assert_eq!(self.installing.take(), Some(install), "the last snapshot accepted is the one loaded");
    }

    /// The last accepted snapshot, until its state is loaded. It replaces earlier snapshots that are still being loaded.
    pub const fn installing(&self) -> Option<Install> {
        self.installing
    }

    /// Processes everything that raft-rs has ready: adds messages and appends to `effects`, and passes committed entries to
    /// `apply` while `may_apply` is set. `apply` returns whether it accepts another entry. The remaining entries wait for the
    /// next call.
    ///
    /// # Errors
    /// The error of `apply`. The node must stop, or apply no further entries.
    pub(crate) fn drain_ready(
        &mut self,
        effects: &mut Effects,
        mut may_apply: bool,
        mut apply: impl FnMut(&mut Self, Entry, &mut Effects) -> Result<bool, String>,
    ) -> Result<ReadStates, String> {
        let mut read_states = ReadStates::new();
        self.advance_intake();
        if may_apply && self.has_deferred() {
            may_apply = self.apply_deferred(effects, &mut apply)?;
        }

        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            let number = ready.number();
            let mut messages = ready.take_messages();
            for state in ready.take_read_states() {
                read_states.push((state.request_ctx, RaftIndex::new(state.index)));
            }
            if let Some(state) = ready.hs() {
                if std::mem::replace(&mut self.hard_state_term, state.term) != state.term && self.is_leader() {
                    // Only a member without other voters is elected within one ready. raft-rs assumes that the term of a leader
                    // is durable, which is true after requests for votes but not here. Learners could receive entries of a term
                    // that a crash undoes.
                    self.silent_until = number;
                }
                self.pending_hard_state = Some(state.clone());
            }

            let snapshot = (!ready.snapshot().is_empty()).then(|| self.accept_snapshot(ready.snapshot()));
            let entries = ready.take_entries();
            self.raw.mut_store().append(&entries);
            let must_sync = ready.must_sync();
            let committed = ready.take_committed_entries();
            let mut waiting = ready.take_persisted_messages();
            if must_sync || self.unpersisted.iter().any(|ready| ready.must_sync) {
                self.outbox.extend(waiting.extract_if(.., needs_no_sync));
            }
            let to = if self.silent_until > self.durable_ready { &mut waiting } else { &mut self.outbox };
            to.append(&mut messages);

            self.raw.advance_append_async(ready);
            self.unpersisted.push_back(UnpersistedReady { number, must_sync, messages: waiting, snapshot });
            if must_sync {
                let hard_state = self.pending_hard_state.take();
                let replaces_log = snapshot.map(|of| SnapshotMarker { index: of.index, term: of.term });
                effects.appends.push(Append {
                    ready: ReadyNumber(number),
                    replaces_log,
                    entries,
                    hard_state,
                    etcd_hard_state: None,
                    must_sync,
                });
            }

            self.report_persisted();
            self.release(committed);

            if may_apply && self.has_deferred() {
                may_apply = self.apply_deferred(effects, &mut apply)?;
                // Proposals may have waited for one of these entries.
                self.advance_intake();
            }
        }

        if std::mem::take(&mut self.conf_change_unwritten) {
            effects.appends.extend(self.take_pending_hard_state());
        }
        self.adopt_snapshot(effects);
        self.request_snapshot();
        message::pack(&mut self.outbox, &mut effects.messages);
        effects.install = self.durable_install.take_if(|install| self.installing == Some(*install)).or(effects.install);
        self.set_election_timeout();
        Ok(read_states)
    }

    /// Whether there are committed entries that can be applied in the next turn, or after an earlier entry that is applied in
    /// steps. Entries that have to be read from the WAL don't count.
    pub fn has_deferred(&self) -> bool {
        self.installing.is_none() && self.has_next_to_apply()
    }

    /// Applies deferred entries. Returns whether further entries may be applied.
    fn apply_deferred(
        &mut self,
        effects: &mut Effects,
        apply: &mut impl FnMut(&mut Self, Entry, &mut Effects) -> Result<bool, String>,
    ) -> Result<bool, String> {
        let (mut last, mut takes_more) = (None, Ok(true));
        while let Ok(true) = takes_more
            && let Some(entry) = self.take_next_to_apply()
        {
            let index = entry.index;
            debug_assert!(index <= self.raw.raft.raft_log.committed, "only committed entries are applied");
            debug_assert!(self.installing.is_none(), "invariant 6: entries wait for the snapshot before them");
            takes_more = apply(self, entry, effects);
            if takes_more.is_ok() {
                last = Some(index);
            }
        }
        if let Some(last) = last {
            self.raw.advance_apply_to(last);
        }
        takes_more
    }

    /// Replaces the log in memory by a snapshot. The snapshot contains the deferred entries, so they are dropped.
    fn accept_snapshot(&mut self, snapshot: &raft::eraftpb::Snapshot) -> Install {
        let meta = snapshot.get_metadata();
        self.raw.mut_store().restore(meta.index, meta.term, meta.get_conf_state().clone());
        self.deferred.clear();
        (self.queued, self.released) = (meta.index, meta.index);
        let install = Install { index: RaftIndex::new(meta.index), term: Term::new(meta.term) };
        self.installing = Some(install);
        install
    }

    /// Applies a membership change to raft's configuration.
    ///
    /// # Errors
    /// The message of raft-rs if the change contradicts the configuration.
    pub fn apply_conf_change(&mut self, entry: &ConfChangeEntry) -> Result<(), String> {
        let state = self.raw.apply_conf_change(entry.change()).map_err(|error| error.to_string())?;
        self.raw.mut_store().set_conf_state(state);
        self.conf_change_unwritten = true;
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader && raft.prs().get(raft.id).is_none() {
            // This leader was removed. raft-rs would keep it in this role and panic at the next sync, so the voter with the
            // longest log takes over.
            let voters = raft.prs().conf().voters();
            let next =
                raft.prs().iter().filter(|(id, _)| voters.contains(**id)).max_by_key(|(id, at)| (at.matched, **id));
            let next = next.map(|(&id, _)| id);
            if let Some(next) = next {
                raft.send_timeout_now(next);
            }
            let term = raft.term;
            raft.become_follower(term, 0);
            self.causes.depart(Term::new(term), Departure::Removal, next.map(MemberId::new));
        }
        Ok(())
    }

    /// The last hard state, if no append contains it yet. Written when the process stops, so that a restart knows the commit
    /// index.
    pub fn take_pending_hard_state(&mut self) -> Option<Append> {
        let hard_state = self.pending_hard_state.take()?;
        let number = self.unpersisted.back().map_or(self.durable_ready, |ready| ready.number);
        Some(Append {
            ready: ReadyNumber(number),
            replaces_log: None,
            entries: Vec::new(),
            hard_state: Some(hard_state),
            etcd_hard_state: None,
            must_sync: false,
        })
    }

    /// Lets etcd's log commit the entries of the newest append, if they only have to become durable on this member.
    pub(crate) fn commit_if_alone(&self, append: &mut Append) {
        if let Some(last) = append.entries.last()
            && self.is_leader()
            && self.is_only_voter(self.id())
            && !self.change_is_pending()
        {
            append.etcd_hard_state = Some(HardState { commit: last.index, ..self.raw.raft.hard_state() });
        }
    }

    pub(crate) fn id(&self) -> MemberId {
        MemberId::new(self.raw.raft.id)
    }

    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// The leader, or zero if it is unknown.
    pub fn leader(&self) -> MemberId {
        MemberId::new(self.raw.raft.leader_id)
    }

    pub fn term(&self) -> Term {
        Term::new(self.raw.raft.term)
    }

    /// The last entry that is known to be committed.
    pub fn committed(&self) -> RaftIndex {
        RaftIndex::new(self.raw.raft.raft_log.committed)
    }

    /// The last entry of the log.
    pub fn last_index(&self) -> RaftIndex {
        RaftIndex::new(self.raw.raft.raft_log.last_index())
    }

    #[must_use]
    pub fn status(&self, applied: RaftIndex) -> RaftStatus {
        let raft = &self.raw.raft;
        let mut progress = Vec::new();
        if self.is_leader() {
            progress.extend(raft.prs().iter().map(|(&id, known)| MemberProgress {
                id: MemberId::new(id),
                matched: RaftIndex::new(known.matched),
                next: RaftIndex::new(known.next_idx),
                state: match known.state {
                    ProgressState::Probe => "StateProbe",
                    ProgressState::Replicate => "StateReplicate",
                    ProgressState::Snapshot => "StateSnapshot",
                },
            }));
            progress.sort_unstable_by_key(|known| known.id);
        }

        RaftStatus {
            id: MemberId::new(raft.id),
            term: self.term(),
            vote: MemberId::new(raft.vote),
            committed: self.committed(),
            applied,
            leader: self.leader(),
            role: match raft.state {
                StateRole::Leader => "StateLeader",
                StateRole::Follower => "StateFollower",
                StateRole::Candidate => "StateCandidate",
                StateRole::PreCandidate => "StatePreCandidate",
            },
            transferee: MemberId::new(raft.lead_transferee.unwrap_or(0)),
            progress,
        }
    }

    #[inline]
    #[must_use]
    pub fn is_only_voter(&self, member: MemberId) -> bool {
        self.raw.store().conf_state().voters == [member.get()]
    }

    /// Whether a member belongs to the configuration after the last applied change.
    pub(crate) fn knows(&self, member: u64) -> bool {
        self.raw.raft.prs().get(member).is_some()
    }

    /// The voters and the learners after the last applied change.
    #[must_use]
    pub fn configuration(&self) -> (Vec<MemberId>, Vec<MemberId>) {
        let state = self.raw.store().conf_state();
        (
            state.voters.iter().copied().map(MemberId::new).collect(),
            state.learners.iter().copied().map(MemberId::new).collect(),
        )
    }

    /// The voters after the last applied change.
    pub fn voters(&self) -> impl Iterator<Item = MemberId> {
        self.raw.store().conf_state().voters.iter().copied().map(MemberId::new)
    }

    /// Whether this node is the leader and knows that a member has caught up.
    #[must_use]
    pub fn has_caught_up(&self, member: MemberId) -> bool {
        let raft = &self.raw.raft;
        let last = raft.raft_log.last_index();
        self.is_leader()
            && raft.prs().get(member.get()).is_some_and(|progress| {
                // While the log is short, a small difference doesn't prove that the member has received entries.
                let responds = progress.recent_active && progress.state == ProgressState::Replicate;
                responds && progress.matched + CAUGHT_UP_LAG_MAX >= last
            })
    }

    /// Whether this node is the leader, and has yet to send a snapshot to the member, which can't store new entries in the meantime.
    pub(crate) fn lacks_log(&self, member: MemberId) -> bool {
        let is_paused = self.raw.store().is_snapshot_withheld(member.get());
        let awaits_snapshot = |progress: &Progress| match progress.state {
            ProgressState::Snapshot => true,
            ProgressState::Probe => is_paused,
            ProgressState::Replicate => false,
        };
        self.is_leader() && self.raw.raft.prs().get(member.get()).is_some_and(awaits_snapshot)
    }

    /// A learner that has caught up and for which `may` returns true. `None` if this node isn't the leader.
    #[must_use]
    pub fn caught_up_learner(&self, may: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        let learners = self.raw.raft.prs().conf().learners();
        let ready = learners.iter().copied().map(MemberId::new).filter(|id| may(*id) && self.has_caught_up(*id));
        ready.min()
    }

    /// Replaces promotions of learners that have not caught up, because the quorum would have to wait for such a member. Only
    /// the leader knows the progress, and another member has proposed the promotion. The replacement keeps the member a
    /// learner, and tells the client that the promotion was rejected.
    fn reject_early_promotions(&self, entries: &mut [Entry]) {
        let changes = entries.iter_mut().filter(|entry| entry.get_entry_type() == EntryType::EntryConfChange);
        for entry in changes {
            if let Ok(change) = ConfChangeEntry::decode(entry)
                && change.action == ChangeAction::Voter
                && change.context.is_empty()
                // etcd has asked the leader before, and its entries must stay as they are.
                && !is_for_etcd(entry)
                && !self.has_caught_up(change.member)
            {
                set_change(entry, proposed_change(change.member, ChangeAction::Learner, Vec::new()));
            }
        }
    }

    /// See [`RaftLog::catch_up_from`].
    #[must_use]
    pub fn catch_up_from(&self, covered: RaftIndex, entries: u64, bytes: u64) -> RaftIndex {
        RaftIndex::new(self.raw.store().catch_up_from(covered.get(), entries, bytes))
    }

    /// The other members, if this node is the leader.
    fn followers(&self) -> impl Iterator<Item = (u64, &Progress)> {
        let raft = &self.raw.raft;
        let all = self.is_leader().then(|| raft.prs().iter()).into_iter().flatten();
        all.map(|(id, progress)| (*id, progress)).filter(|(id, _)| *id != raft.id)
    }

    /// The size of the entries in memory.
    pub fn log_memory(&self) -> u64 {
        self.raw.store().memory()
    }

    /// The size of all entries since the last compaction.
    pub(crate) fn log_size(&self) -> u64 {
        self.raw.store().size()
    }

    /// The entries after `index`, including those that aren't committed. Empty if some of them are no longer in memory.
    #[must_use]
    pub fn entries_after(&self, index: RaftIndex) -> Vec<Entry> {
        if index < self.last_in_wal_only() {
            return Vec::new();
        }
        let context = GetEntriesContext::empty(false);
        self.raw.raft.raft_log.entries(index.next().get(), None, context).unwrap_or_default()
    }

    /// Removes entries up to `index` from the log, but at most `limit` entries.
    pub fn compact_step(&mut self, index: RaftIndex, limit: u64) -> Step {
        use raft::Storage as _;
        let first = self.raw.store().first_index().expect("the log is in memory");
        let last = index.get().min((first - 1).saturating_add(limit));
        self.raw.mut_store().compact(last);
        Step::more_if(last < index.get())
    }

    /// Whether a follower has needed a missing snapshot since the last call.
    pub fn take_snapshot_missed(&self) -> bool {
        self.raw.store().take_snapshot_missed()
    }

    /// Sets the newest durable snapshot, which raft offers to followers that need compacted entries.
    pub fn set_snapshot(&mut self, done: &SnapshotSummary) {
        let state = conf_state(&done.voters, &done.learners);
        self.raw.mut_store().set_snapshot(done.index.get(), done.term.get(), state);
    }
}

/// Whether a message remains true if this node loses its unsynced data, so that it can be sent before the sync.
///
/// The response to a heartbeat only confirms that this node hears the leader and knows no later one. Votes and entries of a
/// later term count after they are durable. If these responses waited for the sync, a leader would regard followers with slow
/// disks as lost and step down (check-quorum), and the cluster would need an election while it is overloaded.
fn needs_no_sync(message: &mut PeerMessage) -> bool {
    use MessageType::{MsgHeartbeatResponse, MsgPropose, MsgReadIndex};
    matches!(message.get_msg_type(), MsgPropose | MsgReadIndex | MsgHeartbeatResponse)
}

/// The raft state of a member, for status responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    pub id: MemberId,
    pub term: Term,
    /// The candidate that the member has voted for in this term, or zero.
    pub vote: MemberId,
    pub committed: RaftIndex,
    pub applied: RaftIndex,
    /// The leader, or zero if it is unknown.
    pub leader: MemberId,
    /// etcd's name of the role, such as `StateLeader`.
    pub role: &'static str,
    /// The target of a leadership transfer in progress, or zero.
    pub transferee: MemberId,
    /// On the leader: the progress of all members, sorted by identifier. Otherwise empty.
    pub progress: Vec<MemberProgress>,
}

/// The replication progress of a member, as known by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    pub id: MemberId,
    /// The last entry that is known to be durable on the member.
    pub matched: RaftIndex,
    /// The next entry to send.
    pub next: RaftIndex,
    /// etcd's name of the replication state, such as `StateReplicate`.
    pub state: &'static str,
}
