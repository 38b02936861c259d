//! The part of a recovered log that is known to be committed, and the members after it. `start.rs` uses them.

use ringd_storage::ids::{MemberId, RaftIndex};

use crate::cluster::logged_members::LoggedMembers;
use crate::cluster::membership::Membership;
use crate::raft::replica::Replica;

pub(super) struct StartPhase {
    /// The phase ends when this entry is applied.
    pub(super) committed: RaftIndex,
    /// The members after that entry.
    pub(super) logged: LoggedMembers,
}

impl StartPhase {
    /// Follows the committed membership changes in the log. `members` are those of the snapshot.
    ///
    /// While `own` is the only voter, its disk is the quorum, so the next change is committed even if the log doesn't say so.
    /// A member is therefore alone only if it is alone at the end of its log.
    pub(super) fn new(own: MemberId, members: &Membership, replica: &mut Replica) -> Self {
        let logged = LoggedMembers { members: members.clone(), voters: replica.voters().collect() };
        let mut phase = Self { committed: replica.committed(), logged };

        for entry in replica.take_member_entries() {
            if entry.index > phase.committed.get() && !phase.logged.is_only_voter(own) {
                break;
            }
            phase.committed = phase.committed.max(RaftIndex::new(entry.index));
            phase.logged.follow(&entry);
        }

        replica.commit_to(phase.committed);
        phase
    }
}
