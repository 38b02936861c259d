//! The highest [`FormatLevel`] that the node may write, and the rule that raises the level of the cluster.
//!
//! The log records the highest level that all members have supported at the same time. An applied entry or a snapshot item
//! that needs a higher level raises the recorded level as well, because members only write such data if all members support its
//! level. The recorded level never falls, even if members are restarted or unreachable. Commands above this level are rejected
//! while the cluster has a member with an older or unknown version.
//!
//! Members of levels 1 and 2 don't announce their level. The shell determines the level when it connects to them.

use std::collections::BTreeMap;

use ringd_storage::ids::MemberId;
use ringd_storage::payload::FormatLevel;
use ringd_storage::payload::command::Proposal;

use super::membership::{Member, MemberChange};
use crate::outcome::ProposalFailure;
use crate::raft::entries::{ChangeAction, ConfChangeEntry, Entry, EntryType};
use crate::raft::message::{MessageType, PeerMessage};
use crate::raft::replica::Replica;
use crate::state::machine::Machine;

/// The levels that this member and its peers support.
#[derive(Debug)]
pub struct FormatLevels {
    own_id: MemberId,
    own_level: FormatLevel,
    /// The levels of the other members, as of the last connection to each. `None` if the level is unknown.
    peers: BTreeMap<MemberId, Option<FormatLevel>>,
}

impl FormatLevels {
    pub(crate) const fn new(own_id: MemberId, own_level: FormatLevel) -> Self {
        Self { own_id, own_level, peers: BTreeMap::new() }
    }

    /// Reports a connection to another member. `announced` is `None` if the member didn't announce a level and the shell hasn't
    /// determined the level.
    pub fn connected(&mut self, member: MemberId, announced: Option<FormatLevel>) {
        let level = self.peers.entry(member).or_default();
        // An older member announces no level when it connects to this one, even if its level is already known.
        *level = announced.or_else(|| level.filter(|level| *level < FormatLevel::LEVEL_3));
    }

    /// The level of another member, if it is known.
    #[must_use]
    pub fn get(&self, member: MemberId) -> Option<FormatLevel> {
        self.peers.get(&member).copied().flatten()
    }

    /// Whether another member supports `level`. A member that has never run and never connected will run this version or a
    /// later one, because older versions can't join a cluster whose log needs this version.
    #[must_use]
    pub fn supports(&self, member: &Member, level: FormatLevel) -> bool {
        match self.peers.get(&member.id) {
            Some(known) => known.is_some_and(|known| known >= level),
            None => member.name.is_empty(),
        }
    }

    /// The cluster's level, if it is too high for a member, which must therefore not join. `announced` is the level that the
    /// member announces.
    pub(crate) fn level_above(
        &self,
        cluster_level: FormatLevel,
        member: MemberId,
        announced: Option<FormatLevel>,
    ) -> Option<FormatLevel> {
        // A member that doesn't announce a level runs an older version, even if it has run a newer one before.
        let found_out = || self.get(member).filter(|level| *level < FormatLevel::LEVEL_3);
        let level = announced.or_else(found_out).unwrap_or(FormatLevel::LEVEL_2);
        Some(cluster_level).filter(|needed| level < *needed)
    }

    /// Whether this node may write commands of `level` to the log now.
    pub(crate) fn may_write(&self, level: FormatLevel, machine: &Machine, replica: &Replica) -> bool {
        level <= machine.format_level || level <= self.writable_level(machine, replica)
    }

    /// The reason why commands of `level` are rejected, if they are.
    pub(crate) fn rejection(
        &self,
        level: FormatLevel,
        machine: &Machine,
        replica: &Replica,
    ) -> Option<ProposalFailure> {
        if self.may_write(level, machine, replica) {
            return None;
        }
        let text = match self.others(machine, replica).find(|member| !self.supports(member, level)) {
            Some(member) => {
                let (name, id) = (&member.name, member.id);
                let (why, remedy) = match self.get(id) {
                    Some(_) => ("runs an older version of ringd, which cannot read this request", "upgrade it"),
                    None => {
                        ("has not been reached, so its version of ringd is not known", "start it with this version")
                    }
                };
                format!("member {name} ({id}) {why}; {remedy}, or remove it from the cluster")
            }
            None => "the cluster is about to enable the features of this version; try again".to_owned(),
        };
        Some(ProposalFailure::Unsupported(format!("etcdserver: not capable: {text}").into()))
    }

    /// The highest level that this node may write, according to the log and the announcements. Only a leader uses the
    /// announcements before the log records the level. A follower may have received announcements that the leader hasn't, and
    /// the leader would then drop the commands that the follower forwards.
    fn writable_level(&self, machine: &Machine, replica: &Replica) -> FormatLevel {
        // Versions without announcements write everything that they can read.
        if self.own_level < FormatLevel::LEVEL_3
            || replica.is_leader() && self.all_support(self.own_level, machine, replica)
        {
            return self.own_level;
        }
        let is_two = replica.is_leader() && self.all_support(FormatLevel::LEVEL_2, machine, replica);
        if is_two { FormatLevel::LEVEL_2 } else { machine.format_level }
    }

    fn all_support(&self, level: FormatLevel, machine: &Machine, replica: &Replica) -> bool {
        // Unapplied entries of earlier terms may add further members. The last entry in the log of a new leader is its own, and
        // adds none.
        let knows_all_members = machine.applied_term == replica.term()
            || replica.is_leader() && machine.applied.next() >= replica.last_index();
        knows_all_members && self.others(machine, replica).all(|member| self.supports(member, level))
    }

    /// The other members in raft's configuration. A list of members from etcd can have further ones, which get no entries.
    fn others<'m>(&self, machine: &'m Machine, replica: &'m Replica) -> impl Iterator<Item = &'m Member> + use<'m> {
        let own = self.own_id;
        machine.members.iter().filter(move |member| member.id != own && replica.knows(member.id.get()))
    }

    /// A higher level that all members support, if this node has to record it in the log. The leader records the level. If
    /// the leader runs a version without this feature, the other members do.
    pub(crate) fn level_to_record(&self, machine: &Machine, replica: &Replica) -> Option<FormatLevel> {
        if self.own_level < FormatLevel::LEVEL_3 {
            return None;
        }
        let is_old = |leader: FormatLevel| leader < FormatLevel::LEVEL_3;
        let is_responsible = replica.is_leader() || self.get(replica.leader()).is_some_and(is_old);
        let mut higher = (machine.format_level.get() + 1..=self.own_level.get()).rev().map(FormatLevel::new);
        higher.find(|level| is_responsible && self.all_support(*level, machine, replica))
    }

    /// Whether all members can read the proposals that another member forwards. Older versions forward everything that they can
    /// read.
    pub(crate) fn accepts(&self, message: &PeerMessage, machine: &Machine, replica: &Replica) -> bool {
        message.get_msg_type() != MessageType::MsgPropose
            || machine.format_level >= self.own_level
            || message.entries.iter().all(|entry| self.may_write(level_of(entry), machine, replica))
    }
}

/// The level that a membership change needs.
#[must_use]
pub const fn level_of_change(change: &MemberChange) -> FormatLevel {
    match change {
        MemberChange::AddLearner(_) | MemberChange::Promote(_) => FormatLevel::LEVEL_2,
        MemberChange::Add(_) | MemberChange::Update { .. } | MemberChange::Remove(_) => FormatLevel::LEVEL_1,
    }
}

/// The level that a proposal needs. `replica/validation.rs` rejects proposals that can't be decoded.
#[must_use]
pub fn level_of(entry: &Entry) -> FormatLevel {
    let level = match entry.get_entry_type() {
        EntryType::EntryNormal => Proposal::decode(&entry.data).ok().map(|proposal| proposal.command.format_level()),
        _ => ConfChangeEntry::decode(entry).ok().map(|change| match change.action {
            ChangeAction::LastingLearner { max: 1 } => FormatLevel::LEVEL_2,
            ChangeAction::LastingLearner { .. } => FormatLevel::LEVEL_4,
            // A promotion at a client's request.
            ChangeAction::Voter if change.context.is_empty() => FormatLevel::LEVEL_2,
            _ => FormatLevel::LEVEL_1,
        }),
    };
    level.unwrap_or(FormatLevel::LEVEL_1)
}
