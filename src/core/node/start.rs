//! The start of a node: the phase in which it applies the entries that were committed before.
//!
//! raft's configuration and the member list follow the applied entries, so during this phase they describe the past: a cluster
//! of three may seem to have one voter. The phase can last for any time, because an entry may wait for a value from another
//! member. Therefore the node follows the membership changes of the whole log before it applies anything, and uses the result
//! for all decisions until it has applied these changes.

use ringd_storage::ids::{MemberId, Term, UnixNanos};
use ringd_storage::io::medium::Medium;
use ringd_storage::log::record::EntryRef;
use ringd_storage::log::recover::{Recovered, Selection};
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::payload::{Command, Proposal};

use super::start_phase::StartPhase;
use super::{Node, NodeStart};
use crate::cluster::logged_members::affects_members;
use crate::cluster::membership::{BOOTSTRAP_TERM, Membership};
use crate::event::{Effects, Notice};
use crate::raft::entries::entry_from_record;
use crate::raft::raft_log::RaftLog;
use crate::raft::vote_guard::VoteRestriction;
use crate::state::install::State;
use crate::v2::StoreOptions;

/// Whether a node has to know an entry before it applies the entry.
fn is_needed_at_start(entry: EntryRef<'_>) -> bool {
    affects_members(entry) || matches!(Proposal::decode(entry.data), Ok(Proposal { command: Command::Takeover, .. }))
}

impl NodeStart {
    /// The entries that a recovery has to keep in memory for [`Self::recovered`], with a tail of `tail_bytes`.
    #[must_use]
    pub const fn selection(tail_bytes: u64) -> Selection {
        Selection { newest_bytes: tail_bytes, keeps_older: is_needed_at_start }
    }

    /// The start after a recovery. `state` is the content of the snapshot that the recovery has chosen.
    #[must_use]
    pub fn recovered(
        recovered: &Recovered<impl Medium>,
        state: State,
        store_options: StoreOptions,
        now: UnixNanos,
    ) -> Self {
        let base = recovered.snapshot.as_ref().map(|(meta, _)| meta);
        let marker = base.map(|meta| meta.marker).unwrap_or_default();
        let (voters, learners) = base.map_or((&[][..], &[][..]), |meta| (&meta.voters, &meta.learners));
        let entries = recovered.entries.iter().map(|entry| entry_from_record(entry.as_ref())).collect();
        let empty = RaftLog::recovered(&recovered.hard_state, voters, learners, marker.index, marker.term, Vec::new());
        Self {
            log: empty.with_outline(recovered.outline.clone(), entries),
            applied: marker.index,
            applied_term: marker.term,
            state,
            store_options,
            now,
            may_have_forgotten: recovered.must_catch_up,
        }
    }
}

impl Node {
    /// The start phase, unless the applied entries describe the present.
    fn replaying(&self) -> Option<&StartPhase> {
        self.start.as_ref().filter(|start| self.machine.applied < start.committed)
    }

    /// The members with which this member communicates. After a start, these include members whose entries are in the log but
    /// not applied yet.
    pub fn known_members(&self) -> &Membership {
        self.replaying().map_or(&self.machine.members, |start| &start.logged.members)
    }

    /// The voters among the [`Node::known_members`].
    #[must_use]
    pub fn known_voters(&self) -> Vec<MemberId> {
        match self.replaying() {
            Some(start) => start.logged.voters.iter().copied().collect(),
            None => self.replica.voters().collect(),
        }
    }

    /// Ends the start phase when its entries are applied. The only voter then elects itself without waiting for a timeout.
    /// Returns whether it has done so.
    pub(super) fn end_start(&mut self) -> bool {
        let is_early = mutation::is_on(Mutation::CampaignDuringReplay) && self.machine.needs_values();
        if self.start.is_none() || self.replaying().is_some() && !is_early {
            return false;
        }
        // The file `tail-cut` is removed before the election.
        if self.vote_guard.as_ref().is_some_and(|guard| guard.is_free) {
            return false;
        }

        self.start = None;
        if !self.is_only_voter() || self.has_leader() || !self.replica.may_campaign() {
            return false;
        }
        let is_complete = self.replica.commit_alone();
        self.replica.campaign();
        self.complete_in = Some(self.replica.term()).filter(|_| is_complete && self.replica.is_leader());
        true
    }

    /// Restricts the votes of a member that may have lost entries, or ends the restriction.
    pub(super) fn update_vote_guard(&mut self, effects: &mut Effects) {
        if self.vote_guard.as_ref().is_none_or(|guard| guard.is_free) {
            return;
        }

        let (own, position) = (self.config.id, self.replica.position());
        let mut voters = self.known_voters();
        if mutation::is_on(Mutation::FreeGuardDuringReplay) {
            voters = self.replica.voters().collect();
        }

        // An only voter begins each term with an entry. So a later term without one belongs to another member: this member
        // has lost its disk, and has so far received only the entries from the time when it was alone.
        if voters == [own] && self.replica.term() > position.0 {
            voters.clear();
        }

        let has_etcd_peer = self.has_etcd_peer();
        let Some(guard) = &mut self.vote_guard else { return };
        if self.machine.own_was_applied {
            guard.prove();
        }
        match guard.verdict(own, position, position.0 <= BOOTSTRAP_TERM, &voters) {
            VoteRestriction::Free => {
                guard.is_free = true;
                self.replica.set_leader_floor(Some(Term::ZERO));
                effects.notices.push(Notice::TailCutFileObsolete);
            }
            VoteRestriction::Limited(floor) => {
                self.replica.set_vote_floor(Some(floor));
                let floor = guard.leader_floor(own, position, &voters);
                self.replica.set_leader_floor(floor.or_else(|| has_etcd_peer.then(|| guard.highest_term())));
            }
        }
    }
}
