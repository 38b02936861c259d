//! Decides with which processes this member has streams, and notices from their handshakes that its own log is unusable. The rules
//! are in [`crate::cluster::process_info`].
//!
//! Invariants:
//! 1. There is no stream with a log of an earlier generation than the known one, except to learn of a removal.
//! 2. A member is told its own generation only when that is durable here.
//! 3. Nothing is learned from a member with another history, except a removal by `--force-new-cluster`.

use ringd_storage::ids::{Generation, MemberId};
use ringd_storage::log::format::Identity;
use ringd_storage::log::rejoin_notes::{Generations, RejoinNotes};
use ringd_storage::mutation::RejoinMutation;
use ringd_storage::payload::FormatLevel;

use super::Node;
use crate::cluster::history_id::{HistoryClaim, Relation};
use crate::cluster::logged_members::LoggedMembers;
use crate::cluster::membership::BOOTSTRAP_TERM;
use crate::cluster::process_info::{GENERATIONS_MAX, Objection, ProcessInfo};
use crate::cluster::start::{self, Call, Log, Round, has_its_data};
use crate::event::Standing;
use crate::input::Input;
use crate::raft::replica::Replica;

#[derive(Default)]
pub(super) struct Handshakes {
    known: Generations,
    /// The durable part of `known`. A full disk must not keep this member from its peers.
    stored: Generations,
    /// `--ringd-rejoin`
    may_rejoin: bool,
    /// Whether the settings alone have led to this cluster, without a step of the operator.
    has_founded: bool,
}

impl Handshakes {
    pub(super) fn learn(&mut self, generations: Generations, replica: &mut Replica) {
        for (member, generation) in later(generations, &self.known) {
            self.known.insert(member, generation);
            replica.forget_answers(member);
        }
    }

    pub(super) fn stored(&mut self, generations: Generations) {
        self.stored.extend(later(generations, &self.stored));
    }
}

fn later(mut generations: Generations, than: &Generations) -> Generations {
    generations.retain(|member, generation| *generation > than.get(member).copied().unwrap_or_default());
    generations
}

/// The handshake of another member of this cluster.
#[derive(Clone, Debug)]
pub struct PeerHandshake {
    pub member: MemberId,
    pub standing: Standing,
    /// `None` for 0.4.0 and earlier versions.
    pub info: Option<ProcessInfo>,
    /// Whether this member has called, so that the handshake comes from the other member's peer URL.
    pub is_response: bool,
}

#[doc(hidden)]
impl Node {
    /// Passes the notes beside the recovered log. Must precede the first input.
    pub fn set_rejoin_notes(&mut self, notes: RejoinNotes, may_rejoin: bool) {
        self.handshakes =
            Handshakes { known: notes.generations.clone(), stored: notes.generations, may_rejoin, has_founded: false };
        if notes.is_rejoining {
            self.start.begin_rejoin(&mut self.shared.replica);
        }
    }

    /// Reports that the settings alone have led to this cluster: a start has founded it, or has restored it.
    pub const fn set_founded(&mut self) {
        self.handshakes.has_founded = true;
    }

    /// Reports that `--force-new-cluster` has removed the other members. Must precede the first input.
    pub fn set_forced(&mut self) {
        self.announcements.left_branch = self.shared.history_id(self.known_members()).map(|id| id.branch);
    }

    /// Whether this member has lost its log, and hasn't caught up yet.
    #[must_use]
    pub fn is_rejoining(&self) -> bool {
        self.start.is_rejoining()
    }

    /// Whether the log of this member has replaced another one.
    #[must_use]
    pub fn has_rejoined(&self) -> bool {
        self.generation(self.shared.config.id).rejoins > 0
    }

    /// The latest known generation of a member.
    #[must_use]
    pub fn generation(&self, member: MemberId) -> Generation {
        self.handshakes.known.get(&member).copied().unwrap_or_default()
    }

    /// What this member says in a handshake with `peer`. See [`ProcessInfo::reached`].
    #[must_use]
    pub fn process_info(&self, peer: MemberId, reached: Option<u64>) -> ProcessInfo {
        let Handshakes { known, stored, .. } = &self.handshakes;
        let is_passed_on =
            |member: MemberId| member == self.shared.config.id || !self.known_members().is_removed(member);
        let others = known.iter().filter(|(member, _)| **member != peer && is_passed_on(**member));
        let generations = stored.get_key_value(&peer).into_iter().chain(others).take(GENERATIONS_MAX);
        let generations: Generations = generations.map(|(member, generation)| (*member, *generation)).collect();
        debug_assert_eq!(generations.get(&peer), stored.get(&peer), "invariant 2: the peer's generation is durable");

        ProcessInfo {
            process: self.shared.config.seed,
            reached,
            founding_id: None,
            is_rejoining: self.is_rejoining(),
            generations,
            history: (self.shared.config.format_level >= FormatLevel::LEVEL_8).then(|| self.history_claim()),
        }
    }

    /// The response of this member to a call of `peer`, as the peer reads it.
    #[must_use]
    pub fn response_to(&self, peer: &Self) -> PeerHandshake {
        let (member, peer) = (self.shared.config.id, peer.shared.config.id);
        let info = Some(self.process_info(peer, None));
        PeerHandshake { member, standing: self.standing(peer), info, is_response: true }
    }

    #[must_use]
    pub fn history_claim(&self) -> HistoryClaim {
        self.start.history_claim(&self.shared)
    }

    /// Compares the history of this member with that of a peer. The result changes when this member gets its history ID, so the caller
    /// has to repeat the comparison for as long as a stream lasts.
    #[must_use]
    pub fn relation(&self, theirs: &PeerHandshake) -> Relation {
        let own = self.history_claim();
        match theirs.info.as_ref().and_then(|info| info.history) {
            _ if RejoinMutation::AcceptOtherHistory.is_on() => Relation::Same,
            Some(claim) => own.relation(claim),
            // No log of an older version has reached an entry with a history ID.
            None if own.has_id() && theirs.standing.format_level < Some(FormatLevel::LEVEL_8) => Relation::Unrelated,
            None => Relation::Same,
        }
    }

    /// The part of another member's generations that is news, for [`Input::Generations`].
    ///
    /// Until this member has a history ID, it can't tell whether a peer with an ID belongs to an earlier cluster. The caller has to ask
    /// again then, so that this member never passes on the generations of such a cluster.
    #[must_use]
    pub fn new_generations(&self, theirs: &PeerHandshake) -> Generations {
        let Some(info) = theirs.info.as_ref().filter(|_| self.relation(theirs) == Relation::Same) else {
            return Generations::new();
        };
        let is_unverified = !self.history_claim().has_id() && info.history.is_some_and(HistoryClaim::has_id);

        let known = &self.handshakes.known;
        let has_room = |member| known.len() < GENERATIONS_MAX || self.known_members().get(member).is_some();
        let is_believed = |member| member == theirs.member || !is_unverified;
        let mut new = later(info.generations.clone(), known);
        new.retain(|member, _| *member != self.shared.config.id && has_room(*member) && is_believed(*member));
        new
    }

    /// The generations that the shell has to store, and to report with [`Input::GenerationsStored`].
    #[must_use]
    pub fn unstored_generations(&self) -> Generations {
        later(self.handshakes.known.clone(), &self.handshakes.stored)
    }

    /// Returns the input that reports a handshake. See [`ProcessInfo::reached`].
    ///
    /// # Errors
    /// The two processes must have no stream. After [`Objection::IsOutdated`] for a response, this process must end.
    pub fn admit(&self, handshake: PeerHandshake, reached: Option<u64>) -> Result<Input<'static>, Objection> {
        let (own, relation) = (self.shared.config.id, self.relation(&handshake));
        let PeerHandshake { member, standing, info, is_response } = handshake;

        // A removed member has to learn of its removal, whichever log it has.
        let is_removal = is_response && standing.removed_you;
        if relation == Relation::Unrelated || relation == Relation::Branched && !is_removal {
            return Err(Objection::OtherHistory);
        }

        let compare =
            |theirs| self.process_info(member, reached).objection(own, member, theirs, self.generation(member));
        if let Some(objection) = info.as_ref().filter(|_| !is_removal).and_then(compare) {
            return Err(objection);
        }
        if standing.knows_you && self.has_begun_as_new() {
            return Err(Objection::IsOutdated);
        }

        debug_assert!(
            info.as_ref().is_none_or(|theirs| theirs.generation(member) >= self.generation(member))
                || standing.removed_you
                || RejoinMutation::AcceptOldDirectory.is_on(),
            "invariant 1: the peer has its latest log"
        );

        let may_be_copy = !is_response && info.is_some();
        if may_be_copy || self.start.is_rejoining() && !has_its_data(&standing, &info.unwrap_or_default()) {
            return Ok(Input::PeerConnected { member, standing });
        }
        Ok(Input::PeerStanding { member, standing })
    }

    /// Whether this member has taken itself for a new one, and hasn't heard from a leader since. It can't have published its name.
    #[must_use]
    pub fn has_begun_as_new(&self) -> bool {
        self.follows_rejoin_rule()
            && self.start.may_lack_entries()
            && !self.start.is_rejoining()
            && self.term() <= BOOTSTRAP_TERM
    }

    /// Whether a call may come from the cluster that this member had before it lost its disk. [`crate::cluster::start`] decides.
    ///
    /// Beside a caller with another cluster ID, this cluster may be a deliberate `snapshot restore`.
    #[must_use]
    pub fn may_be_former_peer(&self, call: &Call) -> bool {
        let is_same_cluster = call.to.cluster == self.shared.config.cluster;
        let has_founded_alone = (is_same_cluster || self.handshakes.has_founded)
            && self.known_members().get(call.from).is_none()
            && self.is_leader()
            && self.shared.is_only_voter()
            && !self.shared.replica.change_is_pending();

        self.follows_rejoin_rule()
            && call.standing.knows_you
            && (has_founded_alone || !is_same_cluster && self.has_begun_as_new())
    }

    /// The log as the next start would see it after a dispute. A running member restarts only if that start wouldn't resume.
    #[must_use]
    pub fn disputed_log(&self) -> Log {
        let config = &self.shared.config;
        let logged =
            LoggedMembers { members: self.known_members().clone(), voters: self.known_voters().into_iter().collect() };
        Log {
            generation: self.generation(config.id),
            had_election: self.term() > BOOTSTRAP_TERM,
            may_lack_entries: self.start.may_lack_entries(),
            is_rejoining: self.is_rejoining(),
            is_disputed: true,
            ..Log::complete(Identity { cluster: config.cluster, member: config.id }, logged)
        }
    }

    /// Whether this member was removed before its start, and may continue as a new member with its peer URL.
    #[must_use]
    pub fn may_have_successor(&self) -> bool {
        self.follows_rejoin_rule() && !self.start.is_published()
    }

    /// Whether a removed member asks again before it exits. A peer that has reported the removal may be unreachable a moment later.
    #[must_use]
    pub fn awaits_list(&self, round: &Round) -> bool {
        let own = Identity { cluster: self.shared.config.cluster, member: self.shared.config.id };
        self.removal.is_reported() && !start::shows_removal(own, round)
    }

    /// A directory that etcd can still start with is never replaced. The stage alone doesn't tell, because a replay that begins before
    /// the takeover passes through the trial again.
    #[must_use]
    pub fn follows_rejoin_rule(&self) -> bool {
        self.handshakes.may_rejoin && !(self.is_in_trial() && self.takeover.policy.is_way_back_open)
    }
}
