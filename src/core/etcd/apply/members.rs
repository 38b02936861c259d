//! etcd's changes of members. Its log also contains invalid ones, which all members skip.

use ringd_storage::ids::{RaftIndex, UnixNanos};
use ringd_storage::payload::ProposalId;
use ringd_storage::payload::origin::EtcdVersion;

use crate::cluster::logged_members::LoggedMembers;
use crate::cluster::membership::{MemberChange, MemberRejection, Membership};
use crate::effects::{Effects, Notice};
use crate::etcd::change::{ChangeKind, EtcdChange, proposal_of};
use crate::raft::entries::{ConfChangeEntry, Entry};
use crate::raft::replica::Replica;
use crate::state::machine::Machine;
use crate::v2::Store;

impl Machine {
    /// Returns the proposal of the change, and its result.
    pub(crate) fn apply_etcd_change(
        &mut self,
        change: &EtcdChange,
        entry: &Entry,
        replica: &mut Replica,
        effects: &mut Effects,
    ) -> Result<(ProposalId, Result<(), MemberRejection>), String> {
        let has_setting = self.origin.get_or_insert_default().version >= EtcdVersion::V3_6;
        let mut verdict = check_change(change, &self.members, if has_setting { self.etcd.learners_max } else { 1 });
        if verdict.is_ok()
            && change.kind != ChangeKind::Update
            && replica.apply_conf_change(&ConfChangeEntry::decode(entry)?).is_err()
        {
            verdict = Err(MemberRejection::NotEnoughStarted);
        }

        if verdict.is_ok() {
            apply(change, &mut self.members);
            bump(change, &mut self.store);
            self.etcd.changed = RaftIndex::new(entry.index);
            effects.notices.push(Notice::MembershipChanged);
        }
        Ok((proposal_of(entry), verdict))
    }
}

pub(crate) fn check_change(
    change: &EtcdChange,
    members: &Membership,
    learners_max: u64,
) -> Result<(), MemberRejection> {
    let member = &change.member;
    match change.kind {
        ChangeKind::Add => members.validate(&MemberChange::Add(member.clone())),
        ChangeKind::AddLearner => {
            members.validate(&MemberChange::AddLearner(member.clone()))?;
            members.check_learners(learners_max)
        }
        ChangeKind::Promote if members.stays_learner(member.id) => Ok(()),
        ChangeKind::Promote => Err(MemberRejection::NotLearner),
        ChangeKind::Remove => members.validate(&MemberChange::Remove(member.id)),
        ChangeKind::Update => {
            members.validate(&MemberChange::Update { id: member.id, peer_urls: member.peer_urls.clone() })
        }
    }
}

/// Applies a change without raft's configuration.
pub(crate) fn replay_change(
    change: &EtcdChange,
    members: &mut Membership,
    store: &mut Store,
) -> Result<(), MemberRejection> {
    check_change(change, members, 1)?;
    apply(change, members);
    bump(change, store);
    Ok(())
}

fn apply(change: &EtcdChange, members: &mut Membership) {
    let member = &change.member;
    match change.kind {
        ChangeKind::Add => {
            members.put(member.clone());
        }
        ChangeKind::AddLearner => {
            members.put(member.clone());
            members.keep_learner(member.id);
        }
        ChangeKind::Promote => members.promote(member.id),
        ChangeKind::Remove => {
            members.remove(member.id);
        }
        ChangeKind::Update => members.set_peer_urls(member.id, &member.record().peer_urls),
    }
}

/// Takes the indexes of a valid change in the v2 store. A removal deletes one key and creates another.
fn bump(change: &EtcdChange, store: &mut Store) {
    store.bump(UnixNanos::ZERO);
    if change.kind == ChangeKind::Remove {
        store.bump(UnixNanos::ZERO);
    }
}

/// Follows a change without the rest of the state.
pub(crate) fn follow_change(change: &EtcdChange, logged: &mut LoggedMembers) {
    let (id, is_valid) = (change.member.id, check_change(change, &logged.members, 1).is_ok());
    if is_valid {
        apply(change, &mut logged.members);
    }

    // The limit for learners is unknown here, but a leader promotes only those that it has accepted.
    let is_promoted = change.kind == ChangeKind::Promote && !logged.members.is_removed(id);
    if is_promoted || is_valid && change.kind == ChangeKind::Add {
        logged.voters.insert(id);
    } else if change.kind == ChangeKind::Remove {
        logged.voters.remove(&id);
    }
}
