//! Tells a member apart from its old data directories and from its copies.
//!
//! A member keeps its ID when it rejoins, so the ID doesn't say which log or which process is meant.
//!
//! **Logs.** Each rejoin gives the log a later [`Generation`]. Members store the generations that they hear of, send them before any
//! further message, and have no stream with a log of an earlier one. The new log acknowledges nothing before a majority of the other
//! voters has stored its generation. So each quorum that an old log could be part of has a member that tells the candidate or the
//! leader, which then forgets what the old log has said. (Known gap: 0.4.0 and earlier versions know no generations.)
//!
//! **Processes.** The member is the process that the others reach at its peer URL. They reject the calls of any other process, and
//! rely only on what they learn from responses.

use ringd_storage::ids::{Generation, MemberId};
use ringd_storage::log::rejoin_notes::Generations;
use ringd_storage::mutation::RejoinMutation;

use super::history_id::HistoryClaim;

/// Maximum number of generations that a member passes on, which is above any cluster size.
pub const GENERATIONS_MAX: usize = 64;

/// What a process says about itself in a handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessInfo {
    /// Differs for each process.
    pub process: u64,
    /// The process to which the sender has a stream, at the peer URL of the receiver.
    pub reached: Option<u64>,
    /// The ID that the receiver would have in a new cluster with the sender's `--initial-cluster-token`.
    pub founding_id: Option<MemberId>,
    /// Whether the sender has lost its log, and hasn't caught up yet.
    pub is_rejoining: bool,
    /// The generations that the sender knows, including its own. That of the receiver is durable.
    pub generations: Generations,
    /// `None` below format level 8.
    pub history: Option<HistoryClaim>,
}

/// The reason why two processes of a cluster must have no stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// See [`super::history_id`].
    OtherHistory,
    /// The other member knows a later log of this one, or this one has taken itself for a new member.
    IsOutdated,
    PeerIsOutdated,
    /// The other member reaches another process at this member's peer URL.
    IsCopy,
    PeerIsCopy,
    /// One of the members rejoins, and the other one has yet to store the new generation.
    NotStored,
}

impl ProcessInfo {
    #[must_use]
    pub fn generation(&self, member: MemberId) -> Generation {
        self.generations.get(&member).copied().unwrap_or_default()
    }

    /// Adds a generation that the sender has passed on during a stream.
    pub fn note_generation(&mut self, member: MemberId, generation: Generation) {
        let has_room = self.generations.len() < GENERATIONS_MAX || self.generations.contains_key(&member);
        if has_room && generation > self.generation(member) {
            self.generations.insert(member, generation);
        }
    }

    /// Compares this description of member `own` with that of `peer`. `newest` is the latest known generation of `peer`.
    pub(crate) fn objection(
        &self,
        own: MemberId,
        peer: MemberId,
        theirs: &Self,
        newest: Generation,
    ) -> Option<Objection> {
        let is_copy = |one: &Self, other: &Self| {
            other.reached.is_some_and(|process| process != one.process) && !RejoinMutation::AcceptCopy.is_on()
        };
        let is_outdated =
            |id, one: &Self, newest| one.generation(id) < newest && !RejoinMutation::AcceptOldDirectory.is_on();
        let is_unknown = |id, one: &Self, other: &Self| one.is_rejoining && one.generation(id) > other.generation(id);

        if is_copy(self, theirs) {
            Some(Objection::IsCopy)
        } else if is_copy(theirs, self) {
            Some(Objection::PeerIsCopy)
        } else if is_outdated(own, self, theirs.generation(own)) {
            Some(Objection::IsOutdated)
        } else if is_outdated(peer, theirs, newest) {
            Some(Objection::PeerIsOutdated)
        } else {
            (is_unknown(own, self, theirs) || is_unknown(peer, theirs, self)).then_some(Objection::NotStored)
        }
    }
}
