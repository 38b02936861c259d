//! The release of etcd that clients see in a trial. They choose features by it: kube-apiserver trusts progress notifications only
//! from 3.4.31 and 3.5.13 on. Other members and the checks never see it.

use ringd_storage::etcd::notes::EtcdRelease;
use ringd_storage::payload::origin::EtcdVersion;

use crate::core::etcd::trial::Program;
use crate::shell::member::driver::LocalMember;

/// For each version, the release whose behaviour ringd has.
const OWN_RELEASES: [EtcdRelease; 4] = [
    EtcdRelease::new(EtcdVersion::V3_4, 45),
    EtcdRelease::new(EtcdVersion::V3_5, 33),
    EtcdRelease::new(EtcdVersion::V3_6, 14),
    EtcdRelease::new(EtcdVersion::V3_7, 1),
];

/// `None` outside of a trial. `configured` is `--ringd-etcd-version`.
pub(super) fn in_trial(member: &LocalMember, configured: &str) -> Option<EtcdRelease> {
    let node = member.node.borrow();
    let cluster = EtcdVersion::parse(node.cluster_version()).filter(|_| node.is_in_trial())?;
    let of_etcd = member.peers.lowest_release().or(node.etcd_release());

    // Behind a load balancer, a client applies this answer to all members that serve it. etcd's learners serve no watches.
    let mut voters = node.members().iter().filter(|other| node.is_voter(other.id));
    let may_etcd_serve = voters.any(|voter| node.program_of(voter.id) != Program::Ringd);

    let own = own_release(cluster, configured);
    Some(of_etcd.filter(|&release| may_etcd_serve || release > own).unwrap_or(own))
}

/// The version stays that of the cluster, so that clients use no calls that etcd lacks on the way back.
fn own_release(cluster: EtcdVersion, configured: &str) -> EtcdRelease {
    let mut releases = EtcdRelease::parse(configured).into_iter().chain(OWN_RELEASES);
    releases.find(|release| release.version == cluster).unwrap_or(EtcdRelease::new(cluster, 0))
}

#[test]
fn the_setting_changes_only_the_patch_level() {
    for (cluster, configured, expected) in [
        (EtcdVersion::V3_4, "3.7.1", "3.4.45"),
        (EtcdVersion::V3_5, "3.5.12", "3.5.12"),
        (EtcdVersion::V3_6, "3.7.1", "3.6.14"),
        (EtcdVersion::V3_7, "3.5.12", crate::config::ETCD_LEVEL),
    ] {
        assert_eq!(own_release(cluster, configured).to_string(), expected);
    }
}
