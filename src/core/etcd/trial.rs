//! The decisions of a member in a cluster that has come from etcd: which messages it exchanges with etcd, when it hands the
//! leadership to etcd, and when it takes over. `node/trial.rs` carries them out.
//!
//! Invariants:
//! 1. Before `Command::Takeover`, the log has only entries that etcd can read.
//! 2. A member whose log has that entry neither leads etcd members nor asks for their votes. They would keep a leader in office
//!    whose entries they never get. Such a member still follows an etcd leader, which then replaces the entry.
//! 3. Only such a member sends snapshots, and only to ringd, because etcd's directory can't record a snapshot of ringd.

use std::collections::BTreeMap;

use ringd_storage::ids::{MemberId, Term};
use ringd_storage::mutation::{self, Mutation};

use super::wrap::is_for_etcd;
use crate::raft::message::{MessageType, PeerMessage};

/// Number of ticks for which a new leader waits before it hands over. An etcd that has handed over because it stops still
/// answers for a moment, and its election would leave the cluster without a leader.
const HANDOVER_DELAY_TICKS: u64 = 10;
/// Number of election timeouts between two attempts to hand over. An attempt that fails delays writes for one of them.
const HANDOVER_RETRY_TIMEOUTS: u64 = 3;
/// Number of election timeouts without a message after which the leader regards a voter as gone.
const SILENT_TIMEOUTS: u64 = 3;
/// A member counts as present for this number of ticks after its response to a heartbeat.
const PRESENT_TICKS: u64 = 3;
/// Maximum number of peers whose programs are stored, which is above any cluster size.
const PEERS_MAX: usize = 256;

/// How far ringd has replaced etcd, according to the applied entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// The cluster hasn't come from etcd.
    #[default]
    Ordinary,
    /// Each member may run either program.
    Trial,
    /// A trial in which the hash of this member differs from etcd's. The member votes, but serves no clients.
    Differs,
    /// Only ringd can take part in the cluster.
    TakenOver,
}

impl Stage {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ordinary => "none",
            Self::Trial => "trial",
            Self::Differs => "differs",
            Self::TakenOver => "taken-over",
        }
    }

    /// Whether other members may run etcd.
    #[inline]
    #[must_use]
    pub const fn is_trial(self) -> bool {
        matches!(self, Self::Trial | Self::Differs)
    }
}

/// The program that another member runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Program {
    Etcd,
    Ringd,
    /// The member hasn't been reached, or etcd has closed its connections. It may start with either program.
    #[default]
    Unknown,
}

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
pub(crate) struct Trial {
    pub(crate) stage: Stage,
    election_ticks: u64,
    peers: BTreeMap<MemberId, Peer>,
    leadership: Leadership,
    /// The last etcd leader that has handed over to this member, and the term that it has begun by that.
    predecessor: Option<(MemberId, Term)>,
}

impl Trial {
    pub(crate) fn new(election_ticks: u64) -> Self {
        Self { election_ticks, ..Self::default() }
    }

    fn peer(&self, member: MemberId) -> Peer {
        self.peers.get(&member).copied().unwrap_or_default()
    }

    pub(crate) fn program_of(&self, member: MemberId) -> Program {
        self.peer(member).program
    }

    /// The members that have been reached since the start.
    pub(crate) fn reached(&self) -> impl Iterator<Item = MemberId> {
        self.peers.keys().copied()
    }

    pub(crate) fn set_program(&mut self, member: MemberId, program: Program) {
        let known = self.peer(member);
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

    /// Takes note of a message, and returns whether raft may process it. `has_takeover` says whether the log has
    /// `Command::Takeover`.
    pub(crate) fn receive(&mut self, message: &PeerMessage, has_takeover: bool, tick: u64) -> bool {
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

    /// Adapts a message to the program of its recipient, and returns whether it may be sent.
    pub(crate) fn prepare(&self, message: &mut PeerMessage, has_takeover: bool) -> bool {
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
        if program == Program::Ringd {
            return kind != Kind::MsgSnapshot || has_takeover;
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

    /// Reports that this member leads. Must precede the decisions of a leader.
    pub(crate) fn lead(&mut self, term: Term, tick: u64) {
        if self.leadership.term != term {
            let hand_over_at = tick + HANDOVER_DELAY_TICKS;
            self.leadership = Leadership { term, since: tick, hand_over_at, has_reported_lag: false };
        }
    }

    /// Whether this leader should append `Command::Takeover`. `others` are the other voters.
    pub(crate) fn is_takeover_due(&self, others: impl Iterator<Item = MemberId>, tick: u64) -> bool {
        let (mut voters, mut supporters) = (1, 1);
        for id in others {
            let peer = self.peer(id);
            voters += 1;
            if peer.is_present(Program::Ringd, tick) {
                supporters += usize::from(!peer.differs);
            } else if !self.is_gone(id, tick) {
                return false;
            }
        }
        self.stage == Stage::Trial && 2 * supporters > voters
    }

    fn is_gone(&self, member: MemberId, tick: u64) -> bool {
        if mutation::is_on(Mutation::TakeOverAtHandover) && self.predecessor == Some((member, self.leadership.term)) {
            return true;
        }

        let peer = self.peer(member);
        // Followers send nothing to each other, so only the time as the leader counts.
        let silence = tick - peer.heard_at.max(self.leadership.since);
        let has_stopped = self.predecessor == Some((member, self.leadership.term)) && peer.program == Program::Unknown;
        silence > if has_stopped { PRESENT_TICKS } else { SILENT_TIMEOUTS * self.election_ticks }
    }

    /// The etcd member among `candidates` to which this leader should hand over now.
    pub(crate) fn take_successor(&mut self, candidates: impl Iterator<Item = MemberId>, tick: u64) -> Option<MemberId> {
        if tick < self.leadership.hand_over_at {
            return None;
        }

        // The predecessor comes last, because it may be about to stop.
        let present = candidates.filter(|id| self.peer(*id).is_present(Program::Etcd, tick));
        let successor = present.min_by_key(|id| (self.predecessor == Some((*id, self.leadership.term)), *id))?;
        self.leadership.hand_over_at = tick + HANDOVER_RETRY_TIMEOUTS * self.election_ticks;
        Some(successor)
    }

    /// Whether this member has led for longer than a handover takes.
    pub(crate) const fn has_led_for_long(&self, tick: u64) -> bool {
        tick > self.leadership.since + HANDOVER_DELAY_TICKS + self.election_ticks
    }

    /// Whether to tell the operator that a member needs a snapshot. True once per term, if the handover is overdue.
    pub(crate) const fn should_report_lag(&mut self, tick: u64) -> bool {
        self.has_led_for_long(tick) && !std::mem::replace(&mut self.leadership.has_reported_lag, true)
    }
}
