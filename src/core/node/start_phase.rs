//! The members and voters that follow from a recovered log, before any entry is applied. `start.rs` uses them.

use std::collections::BTreeSet;

use ringd_storage::ids::{MemberId, RaftIndex};
use ringd_storage::payload::{Command, Proposal};

use crate::core::entries::{ChangeAction, EntryType};
use crate::core::member_entry::{MemberEntry, update_member};
use crate::core::membership::Membership;
use crate::core::replica::Replica;

/// See the module documentation.
pub(super) struct StartPhase {
    /// The phase ends when this entry is applied.
    pub(super) committed: RaftIndex,
    /// The members after that entry.
    pub(super) members: Membership,
    pub(super) voters: BTreeSet<MemberId>,
}

impl StartPhase {
    /// Follows the committed membership changes in the log. `members` are those of the snapshot.
    ///
    /// While `own` is the only voter, its disk is the quorum, so the next change is committed even if the log doesn't say so.
    /// A member is therefore alone only if it is alone at the end of its log.
    pub(super) fn new(own: MemberId, members: &Membership, replica: &mut Replica) -> Self {
        let mut phase =
            Self { committed: replica.committed(), members: members.clone(), voters: replica.voters().collect() };
        let log = replica.stored_entries();
        let last_change = log.clone().rfind(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        let last_change = last_change.map_or(0, |entry| entry.index);

        for entry in log.take_while(|entry| entry.index <= last_change) {
            if entry.index > phase.committed.get() && !phase.is_only_voter(own) {
                break;
            }
            phase.committed = phase.committed.max(RaftIndex::new(entry.index));
            // An entry that can't be decoded stops the node when it is applied.
            if entry.get_entry_type() != EntryType::EntryNormal {
                MemberEntry::decode(entry).iter().for_each(|change| phase.follow(change));
            } else if let Ok(Proposal { command: Command::UpdateMember(record), .. }) = Proposal::decode(&entry.data) {
                // The URLs decide whether later members are accepted.
                let _ = update_member(&mut phase.members, &record);
            }
        }

        replica.commit_to(phase.committed);
        phase
    }

    fn follow(&mut self, entry: &MemberEntry) {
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

    fn is_only_voter(&self, member: MemberId) -> bool {
        self.voters.iter().eq([&member])
    }
}
