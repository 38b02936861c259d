//! The members and voters that follow from a recovered log, before any entry is applied.

use std::collections::BTreeSet;

use ringd_storage::ids::MemberId;
use ringd_storage::log::record::{Entry as StoredEntry, EntryKind, EntryRef};
use ringd_storage::payload::command::{Command, Proposal};

use super::member_entry::{MemberEntry, update_member};
use super::membership::Membership;
use crate::etcd::apply::follow_change;
use crate::etcd::change::EtcdChange;
use crate::raft::entries::{ChangeAction, Entry, EntryType, entry_from_record};

/// Whether [`LoggedMembers`] needs this entry.
pub(crate) fn affects_members(entry: EntryRef<'_>) -> bool {
    let command = || Proposal::decode(entry.data).map(|proposal| proposal.command);
    entry.kind != EntryKind::Normal || matches!(command(), Ok(Command::UpdateMember(_) | Command::Publish(_)))
}

/// The member that announces its name with this entry.
pub(crate) fn announced_member(entry: &Entry) -> Option<MemberId> {
    match (entry.get_entry_type(), Proposal::decode(&entry.data).ok()?.command) {
        (EntryType::EntryNormal, Command::Publish(record)) => Some(record.id),
        _ => None,
    }
}

/// Entries that can't be decoded are skipped: they stop the node when it applies them.
#[derive(Clone, Debug, Default)]
pub struct LoggedMembers {
    pub members: Membership,
    pub voters: BTreeSet<MemberId>,
}

impl LoggedMembers {
    /// The result of all `entries`, whether they are committed or not. `members` and `voters` are those of the snapshot.
    #[must_use]
    pub fn at_end_of_log(members: &Membership, voters: &[MemberId], entries: &[StoredEntry]) -> Self {
        let mut logged = Self { members: members.clone(), voters: voters.iter().copied().collect() };
        for entry in entries {
            match entry.kind {
                EntryKind::Normal => logged.follow_proposal(&entry.data),
                _ => logged.follow_change(&entry_from_record(entry.as_ref())),
            }
        }
        logged
    }

    /// Follows the next entry of the log.
    pub(crate) fn follow(&mut self, entry: &Entry) {
        match entry.get_entry_type() {
            EntryType::EntryNormal => self.follow_proposal(&entry.data),
            _ => self.follow_change(entry),
        }
    }

    fn follow_proposal(&mut self, data: &[u8]) {
        match Proposal::decode(data).map(|proposal| proposal.command) {
            // The URLs decide whether later members are accepted.
            Ok(Command::UpdateMember(record)) => {
                let _ = update_member(&mut self.members, &record);
            }
            Ok(Command::Publish(record)) => self.members.publish(record.id, record.name, &record.client_urls),
            _ => {}
        }
    }

    fn follow_change(&mut self, entry: &Entry) {
        if let Some(change) = EtcdChange::of(entry) {
            return change.iter().for_each(|change| follow_change(change, self));
        }

        let Ok(entry) = MemberEntry::decode(entry) else { return };
        let (id, is_voter) = (entry.change.member, entry.change.action == ChangeAction::Voter);
        let removes_last_voter = !is_voter && self.voters.iter().all(|voter| *voter == id);
        if entry.check(&self.members).is_err() || removes_last_voter {
            return;
        }

        entry.apply(&mut self.members);
        if is_voter {
            self.voters.insert(id);
        } else {
            self.voters.remove(&id);
        }
    }

    pub(crate) fn is_only_voter(&self, member: MemberId) -> bool {
        self.voters.iter().eq([&member])
    }
}
