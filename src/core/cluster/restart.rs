//! Checks of a start with existing data, which would otherwise split a cluster: `--force-new-cluster` while the cluster
//! still works, and copies of one member's data directory on several members.

use std::collections::{BTreeMap, BTreeSet};

use ringd_storage::ids::MemberId;

use super::logged_members::LoggedMembers;

#[doc(hidden)]
pub use crate::compat::ForceRefusal;

/// The member lists of the other members of this cluster that have responded, by the responding member.
pub type MemberLists = BTreeMap<MemberId, BTreeSet<MemberId>>;

/// The reason why `--force-new-cluster` is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForceRejection {
    /// The log removes this member, and its identifier can't be used again.
    Removed,
    /// The log ends before the entry that adds this member.
    NotAdded,
    /// The running members are a quorum, with or without this one. They may have writes that this member lacks.
    QuorumRuns,
}

/// Decides whether `own` may become a cluster of its own.
///
/// The members may have changed since the end of this log, so a quorum in the list of any running member counts, too.
/// These lists don't mark learners: members that the log doesn't contain count as voters.
///
/// # Errors
/// See [`ForceRejection`].
pub fn check_force(own: MemberId, logged: &LoggedMembers, running: &MemberLists) -> Result<(), ForceRejection> {
    let is_voter = |id: &MemberId| logged.voters.contains(id) || logged.members.get(*id).is_none();
    let has_quorum = |members: &BTreeSet<MemberId>| {
        let voters: Vec<MemberId> = members.iter().copied().filter(is_voter).collect();
        let others = voters.iter().filter(|id| running.contains_key(id)).count();
        others > 0 && others + usize::from(voters.contains(&own)) > voters.len() / 2
    };

    if logged.members.is_removed(own) {
        Err(ForceRejection::Removed)
    } else if logged.members.get(own).is_none() {
        Err(ForceRejection::NotAdded)
    } else if running.values().chain([&logged.voters]).any(has_quorum) {
        Err(ForceRejection::QuorumRuns)
    } else {
        Ok(())
    }
}

/// Whether the data is that of a cluster of one, and has not run as the member with this name and these peer URLs. It is
/// then a backup, a restored snapshot or a copy, and nothing prevents that other members start with the same data.
///
/// A member that has remained alone in its cluster keeps its name or a peer URL, even if its other settings are outdated.
#[must_use]
pub fn is_single_copy(own: MemberId, logged: &LoggedMembers, name: &str, peer_urls: &[String]) -> bool {
    let Some(stored) = logged.members.get(own).filter(|_| logged.members.len() == 1) else { return false };
    // A backup has the name of its source, but no peer URLs.
    let has_name = stored.name == name && !stored.peer_urls.is_empty();
    !has_name && !stored.peer_urls.iter().any(|url| peer_urls.contains(url))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::Member;

    const OWN: MemberId = MemberId::new(1);

    fn ids(ids: &[u64]) -> BTreeSet<MemberId> {
        ids.iter().copied().map(MemberId::new).collect()
    }

    fn logged(voters: &[u64], learners: &[u64]) -> LoggedMembers {
        let mut logged = LoggedMembers { voters: ids(voters), ..LoggedMembers::default() };
        for &id in voters.iter().chain(learners) {
            let (name, peer_urls) = (format!("m{id}"), vec![format!("http://m{id}:1")]);
            logged.members.put(Member { id: MemberId::new(id), name, peer_urls, client_urls: Vec::new() });
        }
        logged
    }

    /// Whether the flag is accepted while the members `running` respond with `list`.
    fn may_force(logged: &LoggedMembers, running: &[u64], list: &[u64]) -> bool {
        let running = ids(running).into_iter().map(|id| (id, ids(list))).collect();
        let verdict = check_force(OWN, logged, &running);
        assert!(matches!(verdict, Ok(()) | Err(ForceRejection::QuorumRuns)), "{verdict:?}");
        verdict.is_ok()
    }

    #[test]
    fn a_new_cluster_is_forced_only_without_a_running_quorum() {
        let (three, five) = ([1, 2, 3], [1, 2, 3, 4, 5]);
        assert!(may_force(&logged(&[1], &[]), &[], &[]));
        assert!(may_force(&logged(&three, &[]), &[], &[]));
        assert!(!may_force(&logged(&three, &[]), &[2, 3], &three));
        assert!(!may_force(&logged(&three, &[]), &[2], &three), "an ordinary start restores the quorum");
        assert!(may_force(&logged(&five, &[]), &[2], &five));
        assert!(!may_force(&logged(&five, &[]), &[2, 3], &five));
    }

    #[test]
    fn learners_are_no_part_of_a_running_quorum() {
        assert!(may_force(&logged(&[1, 2, 3], &[4, 5]), &[4, 5], &[1, 2, 3, 4, 5]));
        assert!(may_force(&logged(&[1], &[2]), &[2], &[1, 2]));
        assert!(may_force(&logged(&[2, 3], &[1]), &[2], &[1, 2, 3]));
        assert!(!may_force(&logged(&[2], &[1]), &[2], &[1, 2]));
    }

    #[test]
    fn a_quorum_of_later_members_counts() {
        let five = logged(&[1, 2, 3, 4, 5], &[]);
        assert!(!may_force(&five, &[2], &[2]), "another member was forced first");
        assert!(!may_force(&five, &[2, 6], &[2, 6, 7]));
        assert!(may_force(&five, &[2], &[2, 6, 7]));
    }

    #[test]
    fn only_a_member_of_its_log_can_be_forced() {
        let mut without_own = logged(&[2, 3], &[]);
        assert_eq!(check_force(OWN, &without_own, &MemberLists::new()), Err(ForceRejection::NotAdded));
        without_own.members.remove(OWN);
        assert_eq!(check_force(OWN, &without_own, &MemberLists::new()), Err(ForceRejection::Removed));
    }

    #[test]
    fn a_copy_is_distinguished_from_a_member_that_has_remained_alone() {
        let is_copy = |logged: &LoggedMembers, name, url: &str| is_single_copy(OWN, logged, name, &[url.to_owned()]);
        let mut alone = logged(&[1], &[]);
        assert!(!is_copy(&alone, "m1", "http://m1:1"));
        assert!(!is_copy(&alone, "m1", "http://moved:1") && !is_copy(&alone, "renamed", "http://m1:1"));
        assert!(is_copy(&alone, "m2", "http://m2:1"));
        assert!(!is_copy(&logged(&[1, 2], &[]), "m3", "http://m3:1"), "it needs a quorum");

        alone.members.set_peer_urls(OWN, &[]);
        assert!(is_copy(&alone, "m1", "http://m1:1"), "a backup");
    }
}
