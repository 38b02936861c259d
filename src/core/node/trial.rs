//! The decisions of a member in a cluster that has come from etcd: its stage, which messages it exchanges with etcd, and when
//! it hands the leadership to etcd. `takeover.rs` decides when the trial ends.
//!
//! Invariants:
//! 1. Before `Command::Takeover`, the log has only entries that etcd can read.
//! 2. A member whose log has that entry neither leads etcd members nor asks for their votes. They would keep a leader in office
//!    whose entries they never get. Such a member still follows an etcd leader, which then replaces the entry.
//! 3. Such a member sends its snapshots only to ringd. Other leaders send checkpoints, which etcd's directory can record.

use std::collections::{BTreeMap, BTreeSet};

use ringd_storage::ids::{MemberId, RaftIndex, Term};
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::payload::client::Client;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::origin::EtcdVersion;
use ringd_storage::payload::v3::{Op, Txn, Write};

use super::comparison::Comparison;
use super::shared::Shared;
use super::start::Start;
use super::takeover::{Takeover, View};
use crate::cluster::membership::BOOTSTRAP_TERM;
use crate::effects::{Effects, Notice};
use crate::etcd::checks::Need;
use crate::etcd::trial::{Program, Stage};
use crate::etcd::wrap::{is_for_etcd, is_takeover};
use crate::event::{ClientToken, Standing};
use crate::outcome::ProposalFailure;
use crate::raft::entries::{Append, position_of};
use crate::raft::message::{MessageType, PeerMessage};
use crate::raft::raft_log::RaftLog;
use crate::raft::replica::handover::Handover;
use crate::raft::replica::{LogPosition, Replica};
use crate::state::machine::Machine;
use crate::v3::Rejection;

/// Number of ticks for which a new leader waits before it hands over. An etcd that has handed over because it stops still
/// answers for a moment, and its election would leave the cluster without a leader.
const HANDOVER_DELAY_TICKS: u64 = 10;
/// Number of election timeouts between two attempts to hand over. An attempt that fails delays writes for one of them.
const HANDOVER_RETRY_TIMEOUTS: u64 = 3;
/// A member counts as present for this number of ticks after its response to a heartbeat.
const PRESENT_TICKS: u64 = 3;
/// Maximum number of peers whose programs are stored, which is above any cluster size.
const PEERS_MAX: usize = 256;
const UNSUPPORTED: &str =
    "etcdserver: not capable: ringd doesn't support this request during the trial; repeat it after the takeover";

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    program: Program,
    /// The tick of the last message.
    heard_at: u64,
    /// The tick of the last response of this program to a heartbeat.
    responded_at: Option<u64>,
    /// Whether that response has reported [`Stage::Differs`].
    differs: bool,
}

impl Peer {
    fn is_present(self, program: Program, tick: u64) -> bool {
        self.program == program && self.responded_at.is_some_and(|at| tick <= at + PRESENT_TICKS)
    }
}

/// A term in which this member leads.
#[derive(Clone, Copy, Debug, Default)]
struct Leadership {
    term: Term,
    since: u64,
    /// The earliest tick for the next attempt to hand over.
    hand_over_at: u64,
    has_reported_lag: bool,
}

/// What a member knows about the trial.
#[derive(Debug, Default)]
pub(super) struct Trial {
    stage: Stage,
    election_ticks: u64,
    peers: BTreeMap<MemberId, Peer>,
    leadership: Leadership,
    /// The last etcd leader that has handed over to this member, and the term that it has begun by that.
    predecessor: Option<(MemberId, Term)>,
    /// The position at which [`Command::Takeover`] was appended. Another leader may have replaced the entry since.
    takeover: Option<LogPosition>,
    /// The ticks within the last election timeout at which the leader has changed.
    leader_changes: BTreeSet<u64>,
    /// The last tick at which the commit index was appended to the log.
    commit_recorded_at: u64,
}

impl Trial {
    /// [`Self::update_stage`] must follow.
    pub(super) fn new(election_ticks: u64, log: &RaftLog) -> Self {
        let takeover = log.recovered_entries().find(|entry| is_takeover(entry)).map(position_of);
        Self { election_ticks, takeover, ..Self::default() }
    }

    #[inline]
    pub(super) const fn stage(&self) -> Stage {
        self.stage
    }

    /// Derives the stage from the state. Must follow each change of the state.
    pub(super) fn update_stage(
        &mut self,
        machine: &mut Machine,
        comparison: &mut Comparison,
        notices: &mut Vec<Notice>,
    ) {
        let Some(origin) = &machine.origin else { return };
        machine.proposals.set_etcd_version((!origin.is_taken_over).then_some(origin.version));
        machine.mvcc.set_trial(!origin.is_taken_over);

        let differs = machine.etcd.differs.is_some();
        notices.extend(machine.etcd.differs.take().map(Notice::EtcdNotFollowed));
        let stage = match self.stage {
            _ if origin.is_taken_over => Stage::TakenOver,
            _ if differs => Stage::Differs,
            Stage::Differs => Stage::Differs,
            _ => Stage::Trial,
        };
        let before = std::mem::replace(&mut self.stage, stage);
        if before == stage {
            return;
        }

        assert_ne!(before, Stage::TakenOver, "an applied takeover is final");
        notices.push(Notice::StageChanged(stage));
        if before == Stage::Differs {
            // The others have taken over, so etcd can't repair this member, but their snapshot can.
            comparison.set_differs(machine.applied, notices);
        }
    }

    /// Ends [`Stage::Differs`], which describes the state that a snapshot from the leader has replaced.
    pub(super) fn replace_state(&mut self, notices: &mut Vec<Notice>) {
        self.change_stage(Stage::Differs, Stage::Trial, notices);
    }

    pub(super) fn hash_differs(&mut self, notices: &mut Vec<Notice>) {
        self.change_stage(Stage::Trial, Stage::Differs, notices);
    }

    fn change_stage(&mut self, from: Stage, to: Stage, notices: &mut Vec<Notice>) {
        if self.stage == from {
            self.stage = to;
            notices.push(Notice::StageChanged(to));
        }
    }

    /// See [`Node::log_has_takeover`](super::Node::log_has_takeover).
    pub(super) fn has_takeover(&self, replica: &Replica) -> bool {
        self.stage == Stage::TakenOver || self.takeover.is_some_and(|position| replica.has_entry(position))
    }

    pub(super) fn is_takeover_committed(&self, replica: &Replica) -> bool {
        self.takeover.is_some_and(|position @ (_, index)| index <= replica.committed() && replica.has_entry(position))
    }

    fn peer(&self, member: MemberId) -> Peer {
        self.peers.get(&member).copied().unwrap_or_default()
    }

    pub(super) fn program_of(&self, member: MemberId) -> Program {
        self.peer(member).program
    }

    /// Whether this member is in contact with etcd in a trial.
    pub(super) fn has_etcd_peer(&self) -> bool {
        self.stage.is_trial() && self.peers.values().any(|peer| peer.program == Program::Etcd)
    }

    pub(super) fn set_program(&mut self, replica: &mut Replica, member: MemberId, program: Program) {
        let known = self.peer(member);
        if known.program == Program::Etcd && program != Program::Etcd {
            // Writes would wait for an election timeout.
            replica.cancel_transfer_to(member);
        }

        // The end of etcd's connections may be noticed after ringd has connected.
        if program == known.program || program == Program::Unknown && known.program == Program::Ringd {
            return;
        }

        self.peers.insert(member, Peer { program, heard_at: known.heard_at, ..Peer::default() });
        if self.peers.len() > PEERS_MAX {
            let others = self.peers.iter().filter(|(id, _)| **id != member);
            let oldest = others.min_by_key(|(_, peer)| peer.heard_at).map(|(id, _)| *id);
            self.peers.retain(|id, _| Some(*id) != oldest);
        }
    }

    /// Whether raft may process a message from another member.
    pub(super) fn accepts(&mut self, shared: &mut Shared, start: &mut Start, message: &PeerMessage) -> bool {
        if self.stage != Stage::Ordinary && !self.receive(message, self.has_takeover(&shared.replica), shared.tick) {
            return false;
        }
        if self.stage.is_trial() {
            self.inform_vote_guard(shared, start, message);
            return true;
        }
        shared.format_levels.accepts(message, &shared.machine, &shared.replica)
    }

    /// Takes note of a message, and returns whether raft may process it. `has_takeover` says whether the log has
    /// `Command::Takeover`.
    fn receive(&mut self, message: &PeerMessage, has_takeover: bool, tick: u64) -> bool {
        let (from, kind) = (MemberId::new(message.from), message.get_msg_type());
        let is_etcd = self.program_of(from) == Program::Etcd;
        if !self.stage.is_trial() {
            return !is_etcd;
        }

        if let Some(peer) = self.peers.get_mut(&from) {
            peer.heard_at = tick;
            if kind == MessageType::MsgHeartbeatResponse {
                (peer.responded_at, peer.differs) = (Some(tick), message.reject);
            }
        }
        if is_etcd && kind == MessageType::MsgTimeoutNow {
            self.predecessor = Some((from, Term::new(message.term.saturating_add(1))));
        }

        match kind {
            // The client of an etcd member would never get the result.
            MessageType::MsgPropose if has_takeover => !is_etcd,
            MessageType::MsgPropose => message.entries.iter().all(is_for_etcd),
            // etcd forwards this request if it has lost the leadership in the meantime.
            MessageType::MsgTransferLeader => false,
            _ => true,
        }
    }

    /// etcd sends no [`Standing`], but its requests for votes contain the end of its log. While there is no leader, all voters
    /// send such requests.
    fn inform_vote_guard(&self, shared: &Shared, start: &mut Start, message: &PeerMessage) {
        let from = MemberId::new(message.from);
        let term = match message.get_msg_type() {
            _ if !start.has_vote_guard() || self.program_of(from) != Program::Etcd => return,
            MessageType::MsgRequestVote => message.term,
            MessageType::MsgRequestPreVote => message.term.saturating_sub(1),
            _ => return,
        };

        let mut voters = start.known_voters(shared);
        if !voters.contains(&from) {
            voters = self.peers.keys().copied().chain([shared.config.id]).collect();
        }
        let standing = Standing {
            last_index: RaftIndex::new(message.index),
            last_term: Term::new(message.log_term),
            term: Some(Term::new(term)),
            past_bootstrap: message.log_term > BOOTSTRAP_TERM.get(),
            voters,
            ..Standing::default()
        };
        start.record_report(from, standing);
    }

    /// Removes the messages that their recipients must not get. Raft has just added the appends and the messages from these
    /// positions on.
    pub(super) fn fence(
        &mut self,
        shared: &mut Shared,
        effects: &mut Effects,
        (first_append, first_message): (usize, usize),
    ) {
        if !self.has_takeover(&shared.replica) {
            let mut entries = effects.appends[first_append..].iter().flat_map(|append| &append.entries);
            self.takeover = entries.find(|entry| is_takeover(entry)).map(position_of);
        }

        let has_takeover = self.has_takeover(&shared.replica);
        let withheld =
            effects.messages.extract_if(first_message.., |sent| !self.prepare(sent, has_takeover, shared.tick));
        let snapshots = withheld.filter(|message| message.get_msg_type() == MessageType::MsgSnapshot);
        let lagging: Vec<MemberId> = snapshots.map(|message| MemberId::new(message.to)).collect();

        for member in lagging {
            shared.replica.snapshot_sent(member, false);
            if self.stage == Stage::Differs && self.should_report_lag(shared.tick) {
                effects.notices.push(Notice::SnapshotWithheld { member });
            }
        }
    }

    /// Keeps the commit index in the log current, because `etcd --force-new-cluster` drops all entries after it. Raft has just added
    /// the appends from `first` on.
    pub(super) fn record_commit(&mut self, shared: &mut Shared, appends: &mut Vec<Append>, first: usize) {
        if self.has_takeover(&shared.replica) {
            return;
        }

        if let Some(append) = appends[first..].last_mut() {
            shared.replica.commit_if_alone(append);
        } else if std::mem::replace(&mut self.commit_recorded_at, shared.tick) != shared.tick {
            // A sync after each commit would delay the next write.
            appends.extend(shared.replica.take_pending_hard_state());
        }
    }

    /// Adapts a message to the program of its recipient, and returns whether it may be sent.
    fn prepare(&self, message: &mut PeerMessage, has_takeover: bool, tick: u64) -> bool {
        use MessageType as Kind;

        let (program, kind) = (self.program_of(MemberId::new(message.to)), message.get_msg_type());
        if mutation::is_on(Mutation::SendAllToEtcd) {
            return true;
        }
        if !self.stage.is_trial() {
            return program != Program::Etcd;
        }

        if kind == Kind::MsgHeartbeatResponse {
            // Neither program's raft reads `reject` in this type.
            (message.reject, message.request_snapshot) = (self.stage == Stage::Differs, 0);
        }
        // The snapshot replaces a database, so an etcd that can take the leadership gets the time to send its own.
        if kind == Kind::MsgSnapshot && !has_takeover {
            return self.stage == Stage::Trial && self.has_led_for_long(tick);
        }
        if program == Program::Ringd {
            return true;
        }

        match kind {
            Kind::MsgSnapshot => false,
            Kind::MsgAppend => !has_takeover && message.entries.iter().all(is_for_etcd),
            Kind::MsgPropose => message.entries.iter().all(is_for_etcd),
            Kind::MsgHeartbeat
            | Kind::MsgReadIndexResp
            | Kind::MsgTimeoutNow
            | Kind::MsgRequestVote
            | Kind::MsgRequestPreVote => !has_takeover,
            _ => true,
        }
    }

    /// Whether a member runs ringd. Only the leader notices at once when it stops.
    pub(super) fn runs_ringd(&self, member: MemberId, shared: &Shared) -> bool {
        let peer = self.peer(member);
        member == shared.config.id
            || peer.is_present(Program::Ringd, shared.tick)
            || peer.program == Program::Ringd && !shared.replica.is_leader()
    }

    /// Proposes the takeover or its checks, or hands the leadership to etcd, if one of them is due. Follows the other proposals of
    /// the turn, so that no decision of this leader is forwarded to the next one. Returns whether there is a proposal for raft.
    pub(super) fn lead(
        &mut self,
        shared: &mut Shared,
        takeover: &mut Takeover,
        handover: &mut Handover,
        memory: Need,
        is_blocked: bool,
    ) -> bool {
        let (replica, tick) = (&shared.replica, shared.tick);
        if !replica.is_leader() || self.has_takeover(replica) {
            return false;
        }

        if self.leadership.term != replica.term() {
            let hand_over_at = tick + HANDOVER_DELAY_TICKS;
            self.leadership = Leadership { term: replica.term(), since: tick, hand_over_at, has_reported_lag: false };
        }
        if replica.is_transferring() {
            return false;
        }

        let view = View { shared, trial: self, memory };
        let is_early = mutation::is_on(Mutation::TakeOverAtHandover)
            && self.predecessor.is_some_and(|(_, term)| term == replica.term());
        let may_take_over = self.stage == Stage::Trial && !replica.change_is_pending() && !is_blocked;
        if may_take_over && (takeover.is_due(&view) || is_early) {
            assert!(!shared.machine.proposals.has_queued(), "all proposals for etcd precede the takeover");
            // The entries of 0.3.0 have no client.
            let mut client = Vec::new();
            Client { program: "ringd", ..Client::default() }.encode_into(&mut client);
            shared.machine.proposals.next_is_from(client.into());
            shared.propose(Command::Takeover);
            return true;
        }
        if may_take_over && takeover.wants_round(&view) {
            return takeover.propose_round(shared, None);
        }

        let others = replica.voters().filter(|id| *id != shared.config.id && replica.has_caught_up(*id));
        let must_leave = self.stage == Stage::Differs;
        if let Some(to) = self.take_successor(others.filter(|id| must_leave || handover.may_prefer(*id)), tick) {
            handover.prefer(&mut shared.replica, to);
        }
        false
    }

    /// The member among `candidates` to which this leader should hand over now: an etcd, or any correct member if this one
    /// differs.
    fn take_successor(&mut self, candidates: impl Iterator<Item = MemberId>, tick: u64) -> Option<MemberId> {
        if tick < self.leadership.hand_over_at {
            return None;
        }

        // The predecessor comes last, because it may be about to stop.
        let is_better = |peer: Peer| {
            peer.is_present(Program::Etcd, tick)
                || self.stage == Stage::Differs && peer.is_present(Program::Ringd, tick) && !peer.differs
        };
        let present = candidates.filter(|id| is_better(self.peer(*id)));
        let successor = present.min_by_key(|id| (self.predecessor == Some((*id, self.leadership.term)), *id))?;
        self.leadership.hand_over_at = tick + HANDOVER_RETRY_TIMEOUTS * self.election_ticks;
        Some(successor)
    }

    /// Whether this member has led for longer than a handover takes.
    const fn has_led_for_long(&self, tick: u64) -> bool {
        tick > self.leadership.since + HANDOVER_DELAY_TICKS + self.election_ticks
    }

    /// Whether to tell the operator that a member needs a snapshot. True once per term, if the handover is overdue.
    const fn should_report_lag(&mut self, tick: u64) -> bool {
        self.has_led_for_long(tick) && !std::mem::replace(&mut self.leadership.has_reported_lag, true)
    }

    /// Why a client's command is rejected in a trial, if it is.
    pub(super) fn rejection(&self, shared: &Shared, command: &Command<'_>) -> Option<ProposalFailure> {
        match command {
            _ if self.stage == Stage::Differs => Some(ProposalFailure::NotProposed),
            _ if shared.may_write(command) => None,
            // Only the leader renews leases, in its memory.
            Command::V3(Write::LeaseRenew { .. }) | Command::V3By { write: Write::LeaseRenew { .. }, .. } => {
                Some(ProposalFailure::NotProposed)
            }
            _ => Some(ProposalFailure::Unsupported(UNSUPPORTED.into())),
        }
    }

    /// See [`Node::check_reads_in_trial`](super::Node::check_reads_in_trial).
    #[inline]
    pub(super) fn check_reads(machine: &Machine, txn: &Txn<'_>) -> Result<(), Rejection> {
        if machine.origin.is_none_or(|origin| origin.is_taken_over || origin.version >= EtcdVersion::V3_7) {
            return Ok(());
        }

        txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
            Op::Range(read) => machine.mvcc.check_read_as_etcd(read),
            _ => Ok(()),
        })
    }

    /// Reports that there is a new leader.
    pub(super) fn leader_changed(&mut self, tick: u64) {
        if self.stage.is_trial() {
            self.leader_changes.insert(tick);
        }
    }

    /// Adds to `late` the writes that are still unanswered an election timeout after a change of the leader. etcd drops proposals
    /// while it hands over, and their clients would wait for the whole timeout of a request.
    pub(super) fn expire_dropped_writes(&mut self, shared: &mut Shared, late: &mut Vec<ClientToken>) {
        let due = shared.tick.checked_sub(self.election_ticks);
        if let Some(changed) = due.and_then(|tick| self.leader_changes.take(&tick)) {
            shared.machine.proposals.expire(changed + 1, late);
        }
    }
}
