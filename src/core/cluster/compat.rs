//! The released rule for `--initial-cluster-state auto`. The server uses [`super::start`].

use ringd_storage::ids::{ClusterId, MemberId};
use ringd_storage::log::format::Identity;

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

#[cfg(test)]
mod tests {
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
}
