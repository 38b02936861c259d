//! What the tests of clusters share.

use ringd_testkit::cluster::Cluster;

pub const SIGKILL: i32 = 9;
pub const SIGTERM: i32 = 15;
pub const SIGSTOP: i32 = 19;
pub const SIGCONT: i32 = 18;
/// A number of writes after which the cluster evidently works.
pub const SOME: u64 = 100;
/// An offset in the first frame of a segment.
pub const FIRST_FRAME: u64 = 4160;

/// Writes `times` times through a member.
pub fn write(cluster: &Cluster, member: usize, times: u64) {
    for number in 0..times {
        let written = cluster.request(member, "PUT", &format!("/v2/keys/{}", number % 10), "value=1");
        assert!(matches!(written.status, 200 | 201), "{written:?}");
    }
}

/// Kills a member, and flips a bit in the first frame of each of its segments.
pub fn damage_log(cluster: &mut Cluster, member: usize) {
    cluster.kill(member);
    let files = std::fs::read_dir(cluster.nodes[member].data_dir.join("member/wal")).expect("a log");
    let paths = files.map(|entry| entry.expect("a file").path());
    for segment in paths.filter(|path| path.extension().is_some_and(|extension| extension == "wal")) {
        ringd_testkit::flip_bit(&segment, FIRST_FRAME);
    }
}
