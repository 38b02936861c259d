//! The start of a node, until it serves clients and its votes are unrestricted.
//!
//! It begins with the *replay*, in which the node applies the entries that were committed before. raft's configuration and the
//! member list follow the applied entries, so during the replay they describe the past: a cluster of three may seem to have one
//! voter. The replay can last for any time, because an entry may wait for a value from another member. Therefore the node follows
//! the membership changes of the whole log before it applies anything, and uses the result for all decisions until it has applied
//! these changes.

use ringd_storage::ids::{MemberId, RaftIndex, Term};
use ringd_storage::mutation::{self, Mutation, RejoinMutation};
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::history_id::{HistoryId, NewHistoryId};

use super::shared::Shared;
use crate::cluster::history_id::HistoryClaim;
use crate::cluster::logged_members::{LoggedMembers, announced_member};
use crate::cluster::membership::{BOOTSTRAP_TERM, Membership};
use crate::effects::{Effects, Notice};
use crate::event::{ClientToken, Standing};
use crate::raft::entries::{Entry, EntryType};
use crate::raft::reads::Reads;
use crate::raft::replica::{Replica, VoteFloor};
use crate::raft::vote_guard::{VoteGuard, VoteRestriction};

/// The token of the linearizable read that this node sends to itself; see [`StartupRead`].
const STARTUP_READ: ClientToken = ClientToken { slot: u32::MAX, generation: u32::MAX, seq: u32::MAX };

/// The linearizable read with which a restarted follower finds out whether it can serve clients. Before the restart, the
/// follower may have shown its clients entries that it has not applied again yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartupRead {
    NotStarted,
    InProgress,
    Done,
}

/// The part of a recovered log that is known to be committed, and the members after it.
struct Replay {
    /// The replay ends when this entry is applied.
    committed: RaftIndex,
    /// The members after that entry.
    logged: LoggedMembers,
}

impl Replay {
    /// Follows the committed membership changes in the log. `members` are those of the snapshot.
    ///
    /// While `own` is the only voter, its disk is the quorum, so the next change is committed even if the log doesn't say so.
    /// A member is therefore alone only if it is alone at the end of its log.
    fn new(own: MemberId, members: &Membership, replica: &mut Replica) -> Self {
        let logged = LoggedMembers { members: members.clone(), voters: replica.voters().collect() };
        let mut replay = Self { committed: replica.committed(), logged };

        let history_ids: Vec<_> = replica.recovered_entries().filter_map(proposed_history_id).collect();
        for entry in replica.take_member_entries() {
            if entry.index > replay.committed.get() && !replay.logged.is_only_voter(own) {
                break;
            }
            replay.committed = replay.committed.max(RaftIndex::new(entry.index));
            replay.logged.follow(&entry);
        }

        for (index, new) in history_ids.into_iter().filter(|(index, _)| *index <= replay.committed) {
            replay.logged.members.apply_history_id(new, index);
        }

        replica.commit_to(replay.committed);
        replay
    }
}

fn proposed_history_id(entry: &Entry) -> Option<(RaftIndex, NewHistoryId)> {
    match (entry.get_entry_type(), Proposal::decode(&entry.data).ok()?.command) {
        (EntryType::EntryNormal, Command::HistoryId(new)) => Some((RaftIndex::new(entry.index), new)),
        _ => None,
    }
}

pub(super) struct Start {
    /// `None` after the replay.
    replay: Option<Replay>,
    /// The members whose names are in the recovered log. Even an entry that isn't known to be committed proves that they have run.
    announced: Vec<MemberId>,
    /// `None` if the votes of this member aren't restricted.
    vote_guard: Option<VoteGuard>,
    /// The term in which this node became the leader as the only voter, with a completely committed log. In this term,
    /// the node answers reads before the first entry is durable, because a full disk may delay that entry indefinitely.
    complete_in: Option<Term>,
    read: StartupRead,
    /// Whether [`Notice::Published`] was sent.
    is_published: bool,
}

impl Start {
    /// `members` are those of the snapshot.
    pub(super) fn new(own: MemberId, members: &Membership, may_have_forgotten: bool, replica: &mut Replica) -> Self {
        let is_restricted = may_have_forgotten && !mutation::is_on(Mutation::VoteAfterForgetting);
        if is_restricted {
            replica.set_vote_floor(Some(VoteFloor::NoCandidate));
        }

        let announced = replica.recovered_entries().filter_map(announced_member).collect();
        Self {
            replay: Some(Replay::new(own, members, replica)),
            announced,
            vote_guard: is_restricted.then(VoteGuard::default),
            complete_in: None,
            read: StartupRead::NotStarted,
            is_published: false,
        }
    }

    pub(super) const fn is_replaying(&self) -> bool {
        self.replay.is_some()
    }

    /// The members at the end of the replay, unless the applied entries describe the present.
    fn logged(&self, shared: &Shared) -> Option<&LoggedMembers> {
        self.replay.as_ref().filter(|replay| shared.machine.applied < replay.committed).map(|replay| &replay.logged)
    }

    /// See [`Node::known_members`](super::Node::known_members).
    pub(super) fn known_members<'a>(&'a self, shared: &'a Shared) -> &'a Membership {
        self.logged(shared).map_or(&shared.machine.members, |logged| &logged.members)
    }

    pub(super) fn history_claim(&self, shared: &Shared) -> HistoryClaim {
        let Some(HistoryId { root, index, branch, .. }) = shared.history_id(self.known_members(shared)) else {
            let replayed = self.replay.as_ref().map(|replay| replay.committed).unwrap_or_default();
            return HistoryClaim::NoneUntil(shared.machine.applied.max(replayed));
        };
        HistoryClaim::Id { root, index, branch: (!self.may_lack_entries()).then_some(branch) }
    }

    pub(super) fn has_run(&self, shared: &Shared, id: MemberId) -> bool {
        self.known_members(shared).get(id).is_some_and(|member| !member.name.is_empty() || self.announced.contains(&id))
    }

    pub(super) fn other_members<'a>(&'a self, shared: &'a Shared) -> impl Iterator<Item = MemberId> {
        self.known_members(shared).iter().map(|member| member.id).filter(|id| *id != shared.config.id)
    }

    pub(super) fn known_voters(&self, shared: &Shared) -> Vec<MemberId> {
        match self.logged(shared) {
            Some(logged) => logged.voters.iter().copied().collect(),
            None => shared.replica.voters().collect(),
        }
    }

    /// Ends the replay when its entries are applied. The only voter then elects itself without waiting for a timeout. Returns
    /// whether it has done so.
    pub(super) fn end_replay(&mut self, shared: &mut Shared) -> bool {
        let is_early = mutation::is_on(Mutation::CampaignDuringReplay) && shared.machine.needs_values();
        if self.replay.is_none() || self.logged(shared).is_some() && !is_early {
            return false;
        }
        // The file `tail-cut` is removed before the election.
        if self.vote_guard.as_ref().is_some_and(|guard| guard.is_free) {
            return false;
        }

        self.replay = None;
        if !shared.is_only_voter() || shared.has_leader() || !shared.replica.may_campaign() {
            return false;
        }

        let replica = &mut shared.replica;
        let is_complete = replica.commit_alone();
        replica.campaign();
        self.complete_in = (is_complete && replica.is_leader()).then_some(replica.term());
        true
    }

    /// Whether this node has applied all entries that earlier leaders have acknowledged.
    pub(super) fn knows_all_acknowledged(&self, shared: &Shared) -> bool {
        shared.has_applied_in_term() || self.complete_in == Some(shared.replica.term())
    }

    /// Whether the votes are restricted, or the file that says so still exists.
    pub(super) const fn has_vote_guard(&self) -> bool {
        self.vote_guard.is_some()
    }

    /// Whether this member may still lack entries that it has acknowledged.
    pub(super) fn may_lack_entries(&self) -> bool {
        self.vote_guard.as_ref().is_some_and(|guard| !guard.is_free)
    }

    /// Reports that the log replaces a lost one.
    pub(super) fn begin_rejoin(&mut self, replica: &mut Replica) {
        if RejoinMutation::VoteAtOnce.is_on() {
            self.end_vote_guard(replica);
        }
        if let Some(guard) = &mut self.vote_guard {
            guard.is_rejoining = true;
        }
    }

    pub(super) fn is_rejoining(&self) -> bool {
        self.vote_guard.as_ref().is_some_and(|guard| guard.is_rejoining)
    }

    pub(super) fn is_founding(&self, replica: &Replica) -> bool {
        self.vote_guard.as_ref().is_some_and(|guard| guard.is_founding(replica.position().0 <= BOOTSTRAP_TERM))
    }

    pub(super) fn record_report(&mut self, member: MemberId, standing: Standing) {
        if let Some(guard) = &mut self.vote_guard {
            guard.record_report(member, standing);
        }
    }

    /// Restricts the votes of a member that may have lost entries, or ends the restriction.
    pub(super) fn update_vote_guard(&mut self, shared: &mut Shared, has_etcd_peer: bool, effects: &mut Effects) {
        if !self.may_lack_entries() {
            return;
        }

        let (own, position) = (shared.config.id, shared.replica.position());
        let mut voters = self.known_voters(shared);
        if mutation::is_on(Mutation::FreeGuardDuringReplay) {
            voters = shared.replica.voters().collect();
        }

        // An only voter begins each term with an entry. So a later term without one belongs to another member: this member
        // has lost its disk, and has so far received only the entries from the time when it was alone.
        if voters == [own] && shared.replica.term() > position.0 {
            voters.clear();
        }

        let guard = self.vote_guard.as_mut().expect("a member that may lack entries has a guard");
        if shared.machine.own_was_applied {
            guard.prove();
        }
        match guard.verdict(own, position, position.0 <= BOOTSTRAP_TERM, &voters) {
            VoteRestriction::Free => {
                guard.is_free = true;
                shared.replica.set_leader_floor(Some(Term::ZERO));
                effects.notices.push(Notice::TailCutFileObsolete);
            }
            VoteRestriction::Limited(floor) => {
                shared.replica.set_vote_floor(Some(floor));
                let floor = guard.leader_floor(own, position, &voters);
                shared.replica.set_leader_floor(floor.or_else(|| has_etcd_peer.then(|| guard.highest_term())));
            }
        }
    }

    pub(super) fn end_vote_guard(&mut self, replica: &mut Replica) {
        self.vote_guard = None;
        replica.set_vote_floor(None);
    }

    /// Starts the [`StartupRead`] of a follower that has applied an entry of this term.
    pub(super) fn begin_read(&mut self, shared: &Shared, reads: &mut Reads) {
        if !self.is_published
            && self.read == StartupRead::NotStarted
            && shared.has_leader()
            && !shared.replica.is_leader()
            && shared.has_applied_in_term()
        {
            self.read = StartupRead::InProgress;
            reads.push(STARTUP_READ, shared.tick);
        }
    }

    /// Takes the [`StartupRead`], which belongs to no client, out of the reads that have ended in this turn.
    pub(super) fn end_read(&mut self, effects: &mut Effects) {
        let remove = |tokens: &mut Vec<ClientToken>| tokens.extract_if(.., |token| *token == STARTUP_READ).count() > 0;
        if self.read != StartupRead::InProgress {
            return;
        }

        if remove(&mut effects.reads_ready) {
            self.read = StartupRead::Done;
        } else if remove(&mut effects.reads_failed) {
            self.read = StartupRead::NotStarted;
        }
    }

    /// Whether this node has applied all entries that were acknowledged before its start. This is proven by an applied proposal
    /// of its own, by an applied entry of its term as the leader (raft paper, section 8), or by the [`StartupRead`].
    pub(super) fn is_up_to_date(&self, shared: &Shared) -> bool {
        shared.replica.is_leader() && shared.has_applied_in_term()
            || shared.machine.own_was_applied
            || self.read == StartupRead::Done
            || mutation::is_on(Mutation::ServeEarly)
    }

    /// Whether this member serves clients.
    pub(super) const fn is_published(&self) -> bool {
        self.is_published
    }

    pub(super) fn publish(&mut self, effects: &mut Effects) {
        assert!(!self.is_published, "a member is published once");
        self.is_published = true;
        effects.notices.push(Notice::Published);
    }
}
