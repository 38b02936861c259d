//! A member that can't apply its next entry: it gives up the leadership, and gets the state from the leader.
//!
//! The log of such a member is intact, so it continues to store entries and to vote. With `RawNode::request_snapshot`, it would
//! reject all entries until the snapshot arrives, and a cluster that needs this member for its quorum could never commit the
//! entries of that snapshot. Instead, the member adds its request to the responses to heartbeats. If its log already contains
//! the last entry of the snapshot, it *adopts* the snapshot: the log stays, and only the entries up to there aren't applied.

use raft::eraftpb::ConfState;
use raft::{ProgressState, Storage as _};
use ringd_storage::ids::{MemberId, RaftIndex, Term};
use ringd_storage::log::format::SnapshotMarker;

use super::{Applying, Replica};
use crate::effects::Effects;
use crate::event::Install;
use crate::raft::causes::Departure;
use crate::raft::entries::{ChangeAction, proposed_change};
use crate::raft::message::{MessageType, PeerMessage};

/// Number of election timeouts without a leader after which a blocked member starts elections. Its log may be the only one
/// that can win. As the leader, it replicates the log and then hands over.
const LEADERLESS_TIMEOUTS_MAX: u64 = 5;

impl Replica {
    pub(crate) fn set_applying(&mut self, applying: Applying) {
        self.blocking.applying = applying;
        if applying == Applying::Possible {
            self.blocking.offered = None;
        }
        if applying == Applying::Possible || self.raw.raft.leader_id != 0 {
            self.blocking.led_at = self.ticks;
        }

        if applying != Applying::Possible
            && !self.is_transferring()
            && let Some(to) = self.furthest_voter()
        {
            self.hand_over(to, Departure::Blocked);
        }
    }

    /// Whether this member leaves elections to the others, because it is blocked.
    pub(super) fn defers_to_others(&self) -> bool {
        let patience = LEADERLESS_TIMEOUTS_MAX * self.election_ticks as u64;
        self.blocking.applying != Applying::Possible && self.ticks < self.blocking.led_at + patience
    }

    /// Whether this node is the leader and knows that a member is blocked.
    pub(super) fn has_requested_snapshot(&self, member: u64) -> bool {
        self.blocking.requesters.contains_key(&member)
    }

    /// Adds the request for a snapshot to the responses to heartbeats. The snapshot has to contain the last entry that was passed
    /// to the node.
    pub(super) fn request_snapshot(&mut self) {
        if self.blocking.applying != Applying::NeedsSnapshot || self.installing.is_some() {
            return;
        }
        let is_response = |message: &&mut PeerMessage| message.get_msg_type() == MessageType::MsgHeartbeatResponse;
        let needed = self.raw.raft.raft_log.applied;
        self.outbox.iter_mut().filter(is_response).for_each(|response| response.request_snapshot = needed);
    }

    /// Processes the response to a heartbeat, and sends a snapshot if the response requests one.
    pub(super) fn respond_to_snapshot_request(&mut self, response: &PeerMessage) {
        let (raft, to, needed) = (&self.raw.raft, response.from, response.request_snapshot);
        let requesters = &mut self.blocking.requesters;
        let progress = raft.prs().get(to).filter(|_| needed > 0 && raft.leader_id == raft.id);
        let Some(progress) = progress.filter(|_| response.term == raft.term) else {
            requesters.remove(&to);
            return;
        };

        let from_tick = requesters.entry(to).or_insert(Some(0));
        let is_due = from_tick.is_some_and(|tick| tick <= self.ticks) && progress.state != ProgressState::Snapshot;
        // If there is no such snapshot, the node creates one, and the member repeats its request.
        if is_due
            && needed <= raft.raft_log.committed
            && let Ok(snapshot) = self.raw.store().snapshot(needed, to)
        {
            *from_tick = None;
            let mut message = PeerMessage { to, from: raft.id, term: raft.term, ..PeerMessage::default() };
            message.set_msg_type(MessageType::MsgSnapshot);
            message.set_snapshot(snapshot);
            self.outbox.push(message);
        }
    }

    /// Reports the end of a transfer. The member may repeat its request until it has stored the entries of the snapshot.
    pub(super) fn requested_snapshot_sent(&mut self, to: MemberId) {
        if let Some(from_tick) = self.blocking.requesters.get_mut(&to.get()) {
            *from_tick = Some(self.ticks + self.election_ticks as u64);
        }
    }

    /// Remembers a snapshot from the leader if this member needs one. raft-rs ignores the snapshot if the log has its entries.
    pub(super) fn note_offered_snapshot(&mut self, message: &PeerMessage) {
        if self.blocking.applying == Applying::NeedsSnapshot && message.term >= self.raw.raft.term {
            self.blocking.offered = Some(message.get_snapshot().get_metadata().clone());
        }
    }

    /// Adopts the offered snapshot as soon as its last entry is committed and durable here.
    pub(super) fn adopt_snapshot(&mut self, effects: &mut Effects) {
        let log = &self.raw.raft.raft_log;
        let received = self.released;
        let Some(meta) = self.blocking.offered.take_if(|meta| meta.index <= received || self.installing.is_some())
        else {
            return;
        };
        let (state, own) = (meta.get_conf_state(), self.raw.raft.id);
        let is_usable = meta.index >= log.applied && log.match_term(meta.index, meta.term);
        let is_member = state.voters.contains(&own) || state.learners.contains(&own);
        if !is_usable || !is_member || self.installing.is_some() || self.is_leader() {
            return;
        }

        self.deferred.retain(|entry| entry.index > meta.index);
        self.queued = self.queued.max(meta.index);
        self.raw.advance_apply_to(meta.index);
        self.change_configuration_to(state);
        self.raw.mut_store().set_snapshot(meta.index, meta.term, state.clone());

        let (index, term) = (RaftIndex::new(meta.index), Term::new(meta.term));
        self.installing = Some(Install { index, term });
        effects.adopted = Some(SnapshotMarker { index, term });
    }

    /// Has the effect of the membership changes among the entries that an adopted snapshot replaces.
    fn change_configuration_to(&mut self, target: &ConfState) {
        let current = self.raw.store().conf_state().clone();
        let is_removed = |id: &&u64| !target.voters.contains(id) && !target.learners.contains(id);
        let removed = current.voters.iter().chain(&current.learners).filter(is_removed);
        // The voters come first, so that the configuration always has one.
        let changes = (target.voters.iter().map(|id| (id, ChangeAction::Voter)))
            .chain(target.learners.iter().map(|id| (id, ChangeAction::Learner)))
            .chain(removed.map(|id| (id, ChangeAction::Remove)));
        for (id, action) in changes {
            let change = proposed_change(MemberId::new(*id), action, Vec::new());
            let state = self.raw.apply_conf_change(&change.0).expect("the configuration keeps a voter");
            self.raw.mut_store().set_conf_state(state);
        }
    }

    /// Reports that the marker of an adopted snapshot is durable, so that the snapshot can be loaded.
    pub(crate) fn snapshot_adopted(&mut self, index: RaftIndex) {
        if let Some(install) = self.installing.filter(|install| install.index == index) {
            self.durable_install = Some(install);
        }
    }
}
