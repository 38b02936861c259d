//! The start of a member whose cluster has grown from one member.

use ringd_storage::payload::codec;

use super::*;
use crate::raft::entries::{ChangeAction, change_entry, first_append};

const NOW: UnixNanos = UnixNanos::new(1_700_000_000_000 * MILLI);

impl MemberLog {
    /// The log of member 1, which has founded a cluster alone.
    fn of_founder() -> Self {
        let mut disk = Self::default();
        disk.append(&bootstrap_log(&members(1)));
        disk
    }

    /// Appends a committed entry that adds a voter.
    fn add_voter(&mut self, id: u64) {
        let mut context = Vec::new();
        codec::encode_into(&newcomer(id).record(), &mut context);
        let index = self.entries.last().expect("the log of a new cluster").index.next();
        let entry = change_entry(index, Term::new(2), MemberId::new(id), ChangeAction::Voter, context);
        self.append(&first_append(vec![entry], Term::new(2), index));
    }
}

/// Starts member 1, which applies one entry per turn, and runs it for several election timeouts without other members.
fn run_alone(disk: &MemberLog, may_have_forgotten: bool) -> (Node, Vec<Notice>) {
    let mut node = start_as(config(1), disk, NOW, may_have_forgotten);
    node.set_applied_per_turn(1);
    let mut effects = Effects::default();
    for _ in 0..100 {
        node.poll_effects(NOW, &mut effects);
        if effects.notices.contains(&Notice::TailCutFileObsolete) {
            node.handle_input(Input::TailCutFileRemoved, NOW);
        }
        if let Some(append) = effects.appends.pop() {
            node.handle_input(Input::Persisted { upto: append.ready }, NOW);
        }
        effects.appends.clear();
        node.handle_input(Input::Tick, NOW);
    }
    (node, effects.notices)
}

#[test]
fn the_voters_are_known_before_any_entry_is_applied() {
    let mut disk = MemberLog::of_founder();
    disk.add_voter(2);
    disk.add_voter(3);
    let node = start(config(1), &disk, NOW);
    assert_eq!(node.applied(), RaftIndex::ZERO);
    assert_eq!(node.known_voters(), [1, 2, 3].map(MemberId::new));
    assert_eq!(node.known_members().len(), 3);
    assert_eq!(node.standing(MemberId::new(2)).voters.len(), 3);
}

#[test]
fn a_member_that_was_alone_once_keeps_its_votes_restricted() {
    let mut disk = MemberLog::of_founder();
    disk.add_voter(2);
    disk.add_voter(3);
    let (node, notices) = run_alone(&disk, true);
    assert!(node.may_have_forgotten() && !node.is_leader(), "{notices:?}");
}

#[test]
fn a_second_voter_counts_even_if_the_commit_index_was_lost() {
    let mut disk = MemberLog::of_founder();
    let commit = disk.hard_state.commit;
    disk.add_voter(2);
    disk.hard_state.commit = commit;
    let (node, notices) = run_alone(&disk, true);
    assert!(node.may_have_forgotten() && !node.is_leader(), "{notices:?}");
    assert_eq!(node.members().len(), 2, "the new member can only join if the change is applied");
}

#[test]
fn a_founder_that_receives_its_log_again_is_not_alone() {
    let mut disk = MemberLog::of_founder();
    disk.hard_state.term = Term::new(7);
    let (node, notices) = run_alone(&disk, true);
    assert!(node.may_have_forgotten() && !node.is_leader(), "{notices:?}");
}

#[test]
fn the_only_voter_lifts_the_restriction_and_elects_itself() {
    let (node, _) = run_alone(&MemberLog::of_founder(), true);
    assert!(!node.may_have_forgotten() && node.is_current_alone());

    let mut node = start(config(1), &MemberLog::of_founder(), NOW);
    node.poll_effects(NOW, &mut Effects::default());
    assert!(node.is_leader(), "no election timeout has to pass");
}
