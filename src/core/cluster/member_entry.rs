//! Log entries that change the members, and their effect on the member list.
//!
//! The effect depends only on the member list, so a start can follow these entries without applying the others.

use ringd_storage::payload::codec;
use ringd_storage::payload::{MemberRecord, ProposalId};

use super::membership::{Member, MemberChange, MemberRejection, Membership};
use crate::raft::entries::{ChangeAction, ConfChangeEntry, Entry};

/// A decoded entry that changes raft's configuration.
pub(crate) struct MemberEntry {
    pub(crate) change: ConfChangeEntry,
    /// The member that joins. `None` for a promotion.
    pub(crate) member: Option<Member>,
    /// `None` for the initial entries of a cluster and for automatic promotions, for which no client waits.
    pub(crate) waiter: Option<ProposalId>,
}

impl MemberEntry {
    pub(crate) fn decode(entry: &Entry) -> Result<Self, String> {
        let change = ConfChangeEntry::decode(entry)?;
        let member = match change.context.as_ref() {
            [] => None,
            bytes => Some(codec::decode::<MemberRecord<'_>>(bytes).map_err(|error| error.to_string())?.into()),
        };
        let waiter = match entry.context.as_ref() {
            [] => None,
            bytes => Some(codec::decode(bytes).map_err(|error| error.to_string())?),
        };
        Ok(Self { change, member, waiter })
    }

    /// Whether the member list permits the change.
    pub(crate) fn check(&self, members: &Membership) -> Result<(), MemberRejection> {
        let (id, action) = (self.change.member, self.change.action);
        match (&self.member, self.waiter) {
            (None, None) if action == ChangeAction::Voter && members.get(id).is_none() => {
                Err(MemberRejection::IdNotFound)
            }
            (_, None) => Ok(()),
            (_, Some(_)) if action == ChangeAction::Remove => members.validate(&MemberChange::Remove(id)),
            // The leader has replaced a promotion by this change, because the learner has not caught up.
            (None, Some(_)) if action == ChangeAction::Learner => Err(MemberRejection::NotInSync),
            (None, Some(_)) => members.validate(&MemberChange::Promote(id)),
            (Some(member), Some(_)) => {
                members.validate(&MemberChange::Add(member.clone()))?;
                if let ChangeAction::LastingLearner { max } = action { members.check_learners(max) } else { Ok(()) }
            }
        }
    }

    /// What was asked for, if [`Self::check`] accepts the entry.
    pub(crate) fn request(&self) -> MemberChange {
        match (self.change.action, self.member.clone()) {
            (ChangeAction::Remove, _) => MemberChange::Remove(self.change.member),
            (ChangeAction::LastingLearner { .. }, Some(member)) => MemberChange::AddLearner(member),
            (_, Some(member)) => MemberChange::Add(member),
            (_, None) => MemberChange::Promote(self.change.member),
        }
    }

    /// Changes the member list, after [`Self::check`] and raft have accepted the change.
    pub(crate) fn apply(&self, members: &mut Membership) {
        let (id, action) = (self.change.member, self.change.action);
        if action == ChangeAction::Remove {
            members.remove(id);
        } else if let Some(member) = &self.member {
            members.put(member.clone());
            if let ChangeAction::LastingLearner { .. } = action {
                members.keep_learner(id);
            }
        } else {
            members.promote(id);
        }
    }
}

/// Applies a [`Command::UpdateMember`](ringd_storage::payload::command::Command::UpdateMember).
pub(crate) fn update_member(members: &mut Membership, record: &MemberRecord<'_>) -> Result<(), MemberRejection> {
    let peer_urls = record.peer_urls.iter().map(|&url| url.to_owned()).collect();
    members.validate(&MemberChange::Update { id: record.id, peer_urls })?;
    members.set_peer_urls(record.id, &record.peer_urls);
    Ok(())
}
