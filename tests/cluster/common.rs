//! What the tests of clusters share.

use ringd_testkit::cluster::Cluster;

pub const SIGKILL: i32 = 9;
pub const SIGTERM: i32 = 15;
pub const SIGSTOP: i32 = 19;
pub const SIGCONT: i32 = 18;
/// A number of writes after which the cluster evidently works.
pub const SOME: u64 = 100;

/// Writes `times` times through a member.
pub fn write(cluster: &Cluster, member: usize, times: u64) {
    for number in 0..times {
        let written = cluster.request(member, "PUT", &format!("/v2/keys/{}", number % 10), "value=1");
        assert!(matches!(written.status, 200 | 201), "{written:?}");
    }
}
