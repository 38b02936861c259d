//! What all parts of a node work with: the log, the state, the settings and the time.

use ringd_storage::ids::{MemberId, Term, UnixNanos};
use ringd_storage::payload::FormatLevel;
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::history_id::HistoryId;

use super::NodeConfig;
use crate::cluster::format_levels::FormatLevels;
use crate::cluster::membership::Membership;
use crate::etcd::encode::has_request;
use crate::outcome::ProposalFailure;
use crate::raft::replica::Replica;
use crate::state::machine::Machine;

pub(super) struct Shared {
    pub(super) config: NodeConfig,
    pub(super) replica: Replica,
    pub(super) machine: Machine,
    pub(super) format_levels: FormatLevels,
    /// Number of ticks since the start.
    pub(super) tick: u64,
    /// The last tick with a leader. `None` if the voters for an election have been absent since.
    pub(super) led_at: Option<u64>,
    /// The time of the current input or turn.
    pub(super) now: UnixNanos,
}

/// The time of a proposal of this node itself, for which no client waits. The proposal may be lost with its leader, or time out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OwnProposal {
    term: Term,
    tick: u64,
}

impl Shared {
    pub(super) const fn election_ticks(&self) -> u64 {
        self.config.election_ticks as u64
    }

    pub(super) fn has_leader(&self) -> bool {
        self.replica.leader() != MemberId::default()
    }

    /// See [`Node::expects_leader`](super::Node::expects_leader).
    pub(super) fn expects_leader(&self) -> bool {
        self.has_leader() || self.led_at.is_some_and(|tick| self.tick <= tick + self.election_ticks())
    }

    pub(super) fn note_absent(&mut self, members: &[MemberId]) {
        let absent = self.replica.voters().filter(|voter| members.contains(voter)).count();
        self.led_at.take_if(|_| 2 * absent >= self.replica.voters().count());
    }

    pub(super) fn is_only_voter(&self) -> bool {
        self.replica.is_only_voter(self.config.id)
    }

    /// Whether an entry of the current term is applied, and with it all entries of earlier leaders.
    pub(super) fn has_applied_in_term(&self) -> bool {
        self.machine.applied_term == self.replica.term()
    }

    /// Whether all entries are applied that are known to be committed.
    pub(super) fn has_applied_committed(&self) -> bool {
        self.machine.applied == self.replica.committed()
    }

    /// Whether a command that is in the log or in the queue, and isn't applied yet, may meet a condition.
    pub(super) fn may_have_unapplied(&self, condition: impl Fn(Command<'_>) -> bool) -> bool {
        let meets = |data: &[u8]| Proposal::decode(data).is_ok_and(|proposal| condition(proposal.command));
        self.machine.applied < self.replica.last_in_wal_only()
            || self.machine.proposals.queued_data().any(meets)
            || self.replica.entries_after(self.machine.applied).iter().any(|entry| meets(&entry.data))
    }

    /// Whether another member can read messages of a format level. A blocked member may not have applied the entry that has
    /// raised the level of the cluster.
    pub(super) fn member_reads(&self, member: MemberId, level: FormatLevel) -> bool {
        let announced = self.format_levels.get(member).unwrap_or(FormatLevel::LEVEL_1);
        level <= announced.max(self.machine.format_level).min(self.config.format_level)
    }

    /// Why a request that needs the format level `level` is rejected, if a member may not support that level.
    pub(super) fn format_rejection(&self, level: FormatLevel) -> Option<ProposalFailure> {
        self.format_levels.rejection(level, &self.machine, &self.replica)
    }

    /// Whether all members can read a command, so that it can be proposed now.
    pub(super) fn may_write(&self, command: &Command<'_>) -> bool {
        match self.machine.proposals.etcd_version() {
            Some(version) => has_request(command, version),
            None => self.format_levels.may_write(command.format_level(), &self.machine, &self.replica),
        }
    }

    /// Whether there is a leader that accepts proposals. This isn't the case during a leadership transfer.
    pub(super) fn leader_accepts(&self) -> bool {
        self.has_leader() && !self.replica.is_transferring()
    }

    /// Whether new proposals leave the queue in this turn. After an election, they wait until the earlier ones can be repeated.
    pub(super) fn may_propose(&self) -> bool {
        self.leader_accepts() && self.machine.proposals.may_send_in(self.replica.term(), self.machine.applied_term)
    }

    /// Queues a proposal of this node itself.
    pub(super) fn propose(&mut self, command: Command<'_>) -> OwnProposal {
        self.propose_at(command, self.now)
    }

    /// Like [`Self::propose`], for an entry whose time decides about its effect.
    pub(super) fn propose_at(&mut self, command: Command<'_>, at: UnixNanos) -> OwnProposal {
        self.machine.proposals.enqueue(None, command, at, self.tick);
        OwnProposal { term: self.replica.term(), tick: self.tick }
    }

    /// The history ID in `members`, unless it is that of a cluster from which this one was restored.
    pub(super) fn history_id(&self, members: &Membership) -> Option<HistoryId> {
        members.history_id.filter(|id| id.cluster == self.config.cluster)
    }

    /// Whether a proposal may still be applied.
    pub(super) fn is_pending(&self, proposal: Option<OwnProposal>) -> bool {
        proposal.is_some_and(|at| {
            at.term == self.replica.term() && self.tick.saturating_sub(at.tick) <= self.config.request_timeout_ticks
        })
    }
}
