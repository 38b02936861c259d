//! The start of a cluster: the decision whether a member bootstraps or joins, the initial log, and `--force-new-cluster`.

use std::collections::BTreeSet;

use ringd_storage::ids::{ClusterId, MemberId, RaftIndex};
use ringd_storage::log::format::{HardState, Identity};
use ringd_storage::log::record::{Entry, EntryKind};
use ringd_storage::payload::codec;

use super::membership::{BOOTSTRAP_TERM, Member};
use crate::raft::entries::{Append, ChangeAction, ConfChangeEntry, change_entry, entry_from_record, first_append};
use crate::raft::replica::LogPosition;

/// The report of another member about its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterReport {
    /// There is no usable response. The member is unreachable, or has not read its log yet.
    Missing,
    /// The member has no log, and waits until it can bootstrap or join this cluster.
    NoLog(ClusterId),
    HasLog {
        cluster: ClusterId,
        /// The identifier of the requesting member, if it belongs to the cluster.
        your_id: Option<MemberId>,
        /// Whether the cluster has elected a leader since it was bootstrapped.
        had_election: bool,
    },
}

/// The result of [`decide`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Bootstrap the cluster together with the other members.
    Bootstrap,
    /// Join an existing cluster with this identity.
    Join(Identity),
    /// Ask the other members again.
    Wait(WaitReason),
}

/// The reason why no decision is possible yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// A member has not responded and may belong to an existing cluster.
    NoResponse,
    /// This cluster exists and doesn't include the requesting member.
    NotMember(ClusterId),
    /// The members refer to different clusters.
    Conflict,
}

/// Decides whether a member with an empty data directory bootstraps a cluster or joins an existing one
/// (`--initial-cluster-state auto`). `founding` is the identity of the member in a new cluster. `reports` has one report from
/// each other member in `--initial-cluster`.
///
/// 1. The member bootstraps a new cluster only if all members have responded, all refer to the same cluster, and there was no
///    election in it. No member can have lost data in this case.
/// 2. If a cluster that includes this member has elected a leader, or the member's identity there isn't `founding`, the member
///    joins with this identity and an empty log.
/// 3. Contradicting reports, or a cluster without this member, lead to no decision. Reports of members without a log don't
///    prevent a join.
#[must_use]
pub fn decide(founding: Identity, reports: &[ClusterReport]) -> Decision {
    let mut clusters = reports.iter().filter_map(|report| match *report {
        ClusterReport::HasLog { cluster, your_id, had_election } => Some(((cluster, your_id), had_election)),
        ClusterReport::Missing | ClusterReport::NoLog(_) => None,
    });
    if let Some((first, mut had_election)) = clusters.next() {
        for (other, had_other_election) in clusters {
            if other != first {
                return Decision::Wait(WaitReason::Conflict);
            }
            had_election |= had_other_election;
        }
        match first {
            (cluster, None) => return Decision::Wait(WaitReason::NotMember(cluster)),
            (cluster, Some(member)) if had_election || (Identity { cluster, member }) != founding => {
                return Decision::Join(Identity { cluster, member });
            }
            _ => {}
        }
    }

    if reports.iter().any(|report| matches!(report, ClusterReport::NoLog(cluster) if *cluster != founding.cluster)) {
        Decision::Wait(WaitReason::Conflict)
    } else if reports.contains(&ClusterReport::Missing) {
        Decision::Wait(WaitReason::NoResponse)
    } else {
        Decision::Bootstrap
    }
}

/// [`decide`] for a member that is to restore a backup. The member gives up its backup only for a cluster that has had a leader. Any
/// other cluster is that of a founder without this backup, and would get its quorum from this member.
#[doc(hidden)]
#[must_use]
pub fn decide_with_backup(founding: Identity, reports: &[ClusterReport]) -> Decision {
    let had_election = reports.iter().any(|report| matches!(report, ClusterReport::HasLog { had_election: true, .. }));
    match decide(founding, reports) {
        Decision::Join(_) if !had_election => Decision::Wait(WaitReason::Conflict),
        decision => decision,
    }
}

/// The name of the founder that restores its archive, given the last entry in the archive of each one. All founders choose the same.
/// As in an election, the term comes first: a former leader may have many entries that were never committed.
#[doc(hidden)]
pub fn choose_archive<'a>(
    (own, end): (&'a str, LogPosition),
    others: impl Iterator<Item = (&'a str, Option<LogPosition>)>,
) -> &'a str {
    others.map(|(name, end)| (end, name)).fold((Some(end), own), Ord::max).1
}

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

    const OURS: ClusterId = ClusterId::new(7);
    const THEIRS: ClusterId = ClusterId::new(8);
    const OWN: MemberId = MemberId::new(1);
    const FOUNDING: Identity = Identity { cluster: OURS, member: OWN };

    fn member(cluster: ClusterId, your_id: u64, had_election: bool) -> ClusterReport {
        let your_id = Some(MemberId::new(your_id)).filter(|id| id.get() > 0);
        ClusterReport::HasLog { cluster, your_id, had_election }
    }

    #[test]
    fn all_founders_choose_the_archive_with_the_latest_term() {
        let end = |term, index| (ringd_storage::ids::Term::new(term), RaftIndex::new(index));
        let founders = [("a", end(3, 50)), ("b", end(3, 50)), ("c", end(2, 900))];
        for own in founders {
            let others = founders.iter().filter(|other| **other != own).map(|(name, end)| (*name, Some(*end)));
            assert_eq!(choose_archive(own, others), "b");
        }
    }

    #[test]
    fn a_cluster_is_bootstrapped_only_if_all_members_know_of_no_other() {
        let (empty, fresh) = (ClusterReport::NoLog(OURS), member(OURS, 1, false));
        assert_eq!(decide(FOUNDING, &[]), Decision::Bootstrap, "a cluster of one");
        for all in [[empty, empty], [empty, fresh], [fresh, fresh]] {
            assert_eq!(decide(FOUNDING, &all), Decision::Bootstrap, "{all:?}");
        }
        for some in [
            [ClusterReport::Missing, ClusterReport::Missing],
            [empty, ClusterReport::Missing],
            [ClusterReport::Missing, fresh],
        ] {
            assert_eq!(decide(FOUNDING, &some), Decision::Wait(WaitReason::NoResponse), "{some:?}");
        }
    }

    #[test]
    fn a_cluster_with_a_leader_is_joined_even_if_members_do_not_respond() {
        let established = member(OURS, 1, true);
        for other in [ClusterReport::Missing, ClusterReport::NoLog(OURS), member(OURS, 1, false), established] {
            assert_eq!(decide(FOUNDING, &[other, established]), Decision::Join(FOUNDING), "{other:?}");
            assert_eq!(decide(FOUNDING, &[established, other]), Decision::Join(FOUNDING), "{other:?}");
        }
        // The member was removed and added again, or the cluster was bootstrapped with other flags.
        for had_election in [false, true] {
            let identity = Identity { cluster: THEIRS, member: MemberId::new(5) };
            assert_eq!(
                decide(FOUNDING, &[member(THEIRS, 5, had_election), ClusterReport::Missing]),
                Decision::Join(identity)
            );
        }
    }

    #[test]
    fn a_backup_is_given_up_only_for_a_cluster_that_has_had_a_leader() {
        let beside = |report| decide_with_backup(FOUNDING, &[report, ClusterReport::NoLog(OURS)]);
        assert_eq!(beside(member(OURS, 1, false)), Decision::Bootstrap);
        assert_eq!(beside(member(THEIRS, 1, false)), Decision::Wait(WaitReason::Conflict));
        assert_eq!(beside(member(THEIRS, 1, true)), Decision::Join(Identity { cluster: THEIRS, ..FOUNDING }));
    }

    #[test]
    fn the_reason_for_waiting_is_reported() {
        let not_in = Decision::Wait(WaitReason::NotMember(OURS));
        assert_eq!(decide(FOUNDING, &[member(OURS, 0, true), ClusterReport::NoLog(OURS)]), not_in);
        for contradiction in [
            [member(OURS, 0, true), member(OURS, 1, true)],
            [member(OURS, 1, true), member(OURS, 2, true)],
            [member(OURS, 1, true), member(THEIRS, 1, true)],
            [ClusterReport::NoLog(THEIRS), ClusterReport::NoLog(OURS)],
            [ClusterReport::NoLog(THEIRS), ClusterReport::Missing],
            [ClusterReport::NoLog(THEIRS), member(OURS, 1, false)],
        ] {
            let decided = decide(FOUNDING, &contradiction);
            assert_eq!(decided, Decision::Wait(WaitReason::Conflict), "{contradiction:?}");
        }
    }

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
