//! What the tests of clusters share.

use std::path::Path;

use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::frames::{Frame, Frames};
use ringd_storage::snapshot;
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

/// Kills a member, and flips a bit that it needs in each of its segments.
pub fn damage_log(cluster: &mut Cluster, member: usize) {
    cluster.kill(member);
    let directory = cluster.nodes[member].data_dir.join("member");
    let files = std::fs::read_dir(directory.join("wal")).expect("a log");
    let paths = files.map(|entry| entry.expect("a file").path());
    for segment in paths.filter(|path| path.extension().is_some_and(|extension| extension == "wal")) {
        ringd_testkit::flip_bit(&segment, needed_byte(&segment, &directory.join("snap")));
    }
}

/// An offset in a frame with an entry that no snapshot covers, and which a later frame proves to be synced. If the segment has no
/// such frame, an offset in its header.
pub fn needed_byte(segment: &Path, snap_dir: &Path) -> u64 {
    let snapshots = FsMedium::open(snap_dir).and_then(|medium| snapshot::list(&medium)).unwrap_or_default();
    let covered = snapshots.last().map(|(marker, _)| marker.index).unwrap_or_default();

    let wal = FsMedium::open(segment.parent().expect("a directory")).expect("a log");
    let frames = Frames::open(&wal, &segment.file_name().expect("a name").to_string_lossy());
    let frames: Vec<_> = frames.into_iter().flatten().map(|frame| frame.expect("a readable segment")).collect();
    let synced = frames.last().map(|last| last.header.durable).unwrap_or_default();

    let is_needed =
        |[frame, next]: &&[Frame; 2]| next.header.first_raft_index > covered.next() && frame.header.wal_index <= synced;
    frames.array_windows().find(is_needed).map_or(0, |[frame, _]| frame.end() - 1)
}
