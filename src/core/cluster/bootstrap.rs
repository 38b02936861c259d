//! The entries that begin a cluster: the initial log, and those of `--force-new-cluster`.

use std::collections::BTreeSet;

use ringd_storage::ids::{MemberId, RaftIndex};
use ringd_storage::log::format::HardState;
use ringd_storage::log::record::{Entry, EntryKind};
use ringd_storage::payload::codec;

pub use super::compat::{ClusterReport, Decision, WaitReason, decide};
use super::membership::{BOOTSTRAP_TERM, Member};
use crate::raft::entries::{Append, ChangeAction, ConfChangeEntry, change_entry, entry_from_record, first_append};

/// The initial log of a new cluster: one committed entry in term 1 per member, sorted by identifier. Each member writes the
/// same log, so the members agree on it without an election. etcd bootstraps clusters in the same way.
///
/// # Panics
/// `members` is empty.
#[must_use]
pub fn bootstrap_log(members: &[Member]) -> Append {
    assert!(!members.is_empty(), "a cluster has at least one member");
    let mut sorted: Vec<&Member> = members.iter().collect();
    sorted.sort_unstable_by_key(|member| member.id);
    let mut entries = Vec::with_capacity(sorted.len());
    let mut index = RaftIndex::ZERO;
    for member in sorted {
        index = index.next();
        let mut context = Vec::new();
        // A member publishes its name and client URLs when it starts (`Publish`). As in etcd, an empty name identifies members
        // that have not started yet.
        let unstarted = Member { name: String::new(), client_urls: Vec::new(), ..member.clone() };
        codec::encode_into(&unstarted.record(), &mut context);
        entries.push(change_entry(index, BOOTSTRAP_TERM, member.id, ChangeAction::Voter, context));
    }
    first_append(entries, BOOTSTRAP_TERM, index)
}

/// Turns one member into a cluster of its own after a permanent loss of the quorum (`--force-new-cluster`). Returns committed
/// entries to append, which make `own` a voter if necessary and remove all other members. The next start then finds an ordinary
/// cluster of one.
///
/// All entries in the log count as committed. The log records the commit index only occasionally, so any later entry may have
/// been acknowledged. (etcd records the commit index with each entry, and drops the entries after it.)
///
/// `voters` and `learners` are the members in the snapshot. `entries` is the log after the snapshot, and ends at or after the
/// commit index of `state`.
///
/// # Errors
/// A message if a membership change in the log can't be decoded.
pub fn append_alone(
    own: MemberId,
    voters: &[MemberId],
    learners: &[MemberId],
    entries: &[Entry],
    state: &HardState,
) -> Result<Append, String> {
    let mut members: BTreeSet<MemberId> = voters.iter().chain(learners).copied().collect();
    let mut has_vote = voters.contains(&own);
    for entry in entries.iter().filter(|entry| entry.kind != EntryKind::Normal) {
        let change = ConfChangeEntry::decode(&entry_from_record(entry.as_ref()))?;
        match change.action {
            ChangeAction::Remove => members.remove(&change.member),
            ChangeAction::Voter | ChangeAction::Learner | ChangeAction::LastingLearner { .. } => {
                members.insert(change.member)
            }
        };
        if change.member == own {
            has_vote = change.action == ChangeAction::Voter;
        }
    }

    members.remove(&own);
    let promotion = (!has_vote).then_some((own, ChangeAction::Voter));
    let changes = promotion.into_iter().chain(members.into_iter().map(|member| (member, ChangeAction::Remove)));
    let end = entries.last();
    let mut last = end.map_or(state.commit, |entry| entry.index.max(state.commit));
    let term = end.map_or(state.term, |entry| entry.term.max(state.term));
    let added: Vec<_> = changes
        .map(|(member, action)| {
            last = last.next();
            change_entry(last, term, member, action, Vec::new())
        })
        .collect();
    Ok(first_append(added, term, last))
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::Term;
    use ringd_storage::log::record::Record;

    use super::*;

    /// The member that becomes a cluster of its own.
    const FORCED: MemberId = MemberId::new(2);

    fn change(index: u64, member: u64, action: ChangeAction) -> Entry {
        let entry = change_entry(RaftIndex::new(index), Term::new(3), MemberId::new(member), action, Vec::new());
        let append = first_append(vec![entry], Term::new(3), RaftIndex::new(index));
        let entry = append.records().find_map(|record| match record {
            Record::Entry(entry) => Some(Entry::from(entry)),
            _ => None,
        });
        entry.expect("one entry")
    }

    fn state(commit: u64) -> HardState {
        HardState { term: Term::new(5), vote: MemberId::new(1), commit: RaftIndex::new(commit) }
    }

    /// The index, member and action of each membership change in an append.
    fn changes(append: &Append) -> Vec<(u64, u64, ChangeAction)> {
        let records = append.records().filter_map(|record| match record {
            Record::Entry(entry) => {
                let decoded = ConfChangeEntry::decode(&entry_from_record(entry)).unwrap();
                assert_eq!((entry.term, entry.kind), (Term::new(5), EntryKind::ConfChange));
                Some((entry.index.get(), decoded.member.get(), decoded.action))
            }
            _ => None,
        });
        records.collect()
    }

    #[test]
    fn a_forced_cluster_removes_other_members_and_commits_the_log() {
        let log =
            [change(4, 3, ChangeAction::Voter), change(5, 1, ChangeAction::Remove), change(6, 9, ChangeAction::Voter)];
        let voters = [1, 2].map(MemberId::new);
        let append = append_alone(FORCED, &voters, &[], &log, &state(5)).unwrap();
        assert_eq!(changes(&append), [(7, 3, ChangeAction::Remove), (8, 9, ChangeAction::Remove)]);
        let committed = append.records().find_map(|record| match record {
            Record::HardState(state) => Some(state.commit.get()),
            _ => None,
        });
        assert_eq!(committed, Some(8));
    }

    #[test]
    fn a_learner_becomes_a_voter_before_other_members_are_removed() {
        let log = [change(1, 1, ChangeAction::Voter), change(2, 2, ChangeAction::Learner)];
        let append = append_alone(FORCED, &[], &[], &log, &state(2)).unwrap();
        assert_eq!(changes(&append), [(3, 2, ChangeAction::Voter), (4, 1, ChangeAction::Remove)]);
        // The same members in a snapshot.
        let append = append_alone(FORCED, &[MemberId::new(1)], &[FORCED], &[], &state(2)).unwrap();
        assert_eq!(changes(&append), [(3, 2, ChangeAction::Voter), (4, 1, ChangeAction::Remove)]);
    }

    #[test]
    fn a_forced_cluster_of_one_is_unchanged() {
        assert_eq!(changes(&append_alone(FORCED, &[FORCED], &[], &[], &state(7)).unwrap()), []);
    }
}
