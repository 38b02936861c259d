//! Archives whose member is replaced.

use std::fs;
use std::path::{Path, PathBuf};

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Instance, wait_until};

use super::mounts::{DISPLACED, mount, unmount};
use super::rejoin::{VOTES_AGAIN, has, put};
use crate::tools::archiving::files;

const EXISTING: &str = "--initial-cluster-state=existing";
const MOVED: &str = "moved the archive of an earlier log";
const NOT_CONTINUED: &str = "a log that this member doesn't continue";

/// Three members, of which the last one has an archive with the key `old`.
fn archiving(flags: &[&str]) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::new(3, flags).with_elections();
    let archive = cluster.scratch.path().join("archive");
    cluster.nodes[2].flags.push(format!("--ringd-archive-dir={}", archive.display()));

    let cluster = cluster.started();
    put(&cluster, 2, "old");
    (cluster, archive)
}

fn start(cluster: &mut Cluster, member: usize) {
    cluster.spawn(member, &cluster.initial(&cluster.all()), &[EXISTING]);
}

fn wait_until_archived(cluster: &Cluster, member: usize) {
    wait_until("a complete archive", || cluster.metric(member, "ringd_archive_restorable_timestamp_seconds") > 0.0);
}

/// Which of the keys `old` and `new` a cluster has that is restored from this archive.
fn restored_keys(archive: &Path) -> Vec<&'static str> {
    let instance = Instance::with_flags(&[&format!("--ringd-restore-from={}", archive.display())]);
    let _server = instance.start();
    let exists = |key: &&str| instance.request("GET", &format!("/v2/keys/{key}"), "").status == 200;
    ["old", "new"].into_iter().filter(exists).collect()
}

/// Checks that the last member has begun a new archive beside its earlier one.
fn assert_archive_is_replaced(mut cluster: Cluster, archive: &Path) {
    cluster.wait_for_log(2, MOVED);
    wait_until_archived(&cluster, 2);
    put(&cluster, 2, "new");
    cluster.stop(2);
    assert!(!cluster.log(2).contains(NOT_CONTINUED), "{}", cluster.log(2));

    let [earlier, _] = &files(archive)[..] else { panic!("{:?}", files(archive)) };
    assert_eq!(restored_keys(earlier), ["old"]);
    assert_eq!(restored_keys(archive), ["old", "new"]);
}

#[test]
fn a_member_that_was_removed_and_added_again_continues_to_archive() {
    // In the second round, the member learns of the removal from a snapshot.
    for (is_wiped, flags) in [(false, &[][..]), (true, &["--snapshot-count=5", "--snapshot-catchup-entries=1"])] {
        let (mut cluster, archive) = archiving(flags);
        cluster.stop(2);
        if is_wiped {
            fs::remove_dir_all(&cluster.nodes[2].data_dir).expect("a data directory");
        }

        cluster.remove(0, 2);
        cluster.add(0, 2);
        (0..20).for_each(|_| put(&cluster, 0, "filler"));
        start(&mut cluster, 2);
        assert_archive_is_replaced(cluster, &archive);
    }
}

#[test]
fn a_member_below_a_late_volume_archives_its_own_log() {
    let (mut cluster, archive) = archiving(&[]);
    let data_dir = cluster.nodes[2].data_dir.clone();
    cluster.stop(2);
    unmount(&data_dir);
    start(&mut cluster, 2);
    cluster.wait_for_log(2, VOTES_AGAIN);
    wait_until_archived(&cluster, 2);

    // The quorum needs the member, so it stays while its path leads to the earlier log.
    cluster.stop(1);
    mount(&cluster, 2, &data_dir);
    wait_until("the alert", || cluster.metric(2, DISPLACED) == 1.0);
    assert_archive_is_replaced(cluster, &archive);
}

#[test]
fn a_member_that_starts_alone_on_an_empty_disk_does_not_report_its_earlier_archive() {
    let (mut cluster, archive) = archiving(&[]);
    cluster.stop(2);
    fs::remove_dir_all(&cluster.nodes[2].data_dir).expect("a data directory");

    // No member answers, so this one begins the log of a new cluster. Its stop tries to complete the archive.
    (0..2).for_each(|member| cluster.kill(member));
    cluster.spawn(2, &cluster.initial(&cluster.all()), &[]);
    cluster.wait_for_log(2, "bootstrapping cluster");
    cluster.wait_for_log(2, "added peer");
    cluster.stop(2);
    let log = cluster.log(2);
    assert!(!log.contains(NOT_CONTINUED) && log.contains("nothing was archived"), "{log}");

    (0..2).for_each(|member| cluster.restart(member));
    start(&mut cluster, 2);
    assert_archive_is_replaced(cluster, &archive);
}

#[test]
fn a_member_continues_to_archive_if_the_disk_comes_after_its_rejoin() {
    let (mut cluster, archive) = archiving(&[]);
    cluster.stop(2);
    fs::remove_dir_all(&cluster.nodes[2].data_dir).expect("a data directory");

    let [away, disk] = ["away", "disk"].map(|name| archive.with_file_name(name));
    fs::rename(&archive, &away).expect("a rename");
    std::os::unix::fs::symlink(&disk, &archive).expect("a link");
    start(&mut cluster, 2);
    cluster.wait_for_log(2, "cannot archive to ");

    fs::rename(&away, &disk).expect("a rename");
    assert_archive_is_replaced(cluster, &archive);
}

#[test]
fn a_new_member_continues_to_archive_if_it_loses_its_disk_before_it_has_caught_up() {
    let mut cluster = Cluster::new(3, &[]).with_elections().started();
    let archive = cluster.scratch.path().join("archive");
    let new = cluster.prepare_node();
    cluster.nodes[new].flags.push(format!("--ringd-archive-dir={}", archive.display()));
    cluster.add(0, new);

    // Without a quorum, the cluster doesn't learn that the member has run, so its next start is no rejoin.
    (1..3).for_each(|member| cluster.kill(member));
    start(&mut cluster, new);
    let is_piece = |file: &PathBuf| file.extension().is_some_and(|extension| extension == "piece");
    wait_until("an archived log", || files(&archive.join("member/wal")).iter().any(is_piece));
    cluster.destroy(new);

    (1..3).for_each(|member| cluster.restart(member));
    put(&cluster, 0, "old");
    start(&mut cluster, new);
    cluster.wait_for_log(new, MOVED);
    put(&cluster, new, "new");
    cluster.stop(new);
    assert_eq!(restored_keys(&archive), ["old", "new"]);
}

#[test]
fn a_new_member_leaves_the_archive_of_a_current_member_alone() {
    let (mut cluster, archive) = archiving(&[]);
    wait_until_archived(&cluster, 2);
    cluster.destroy(1);
    cluster.remove(0, 1);
    cluster.add(0, 1);

    cluster.nodes[1].flags = cluster.nodes[2].flags.clone();
    start(&mut cluster, 1);
    cluster.wait_for_log(1, NOT_CONTINUED);
    assert!(has(&cluster, 1, "old"));

    put(&cluster, 2, "new");
    cluster.stop(2);
    assert_eq!(files(&archive), [archive.join("member")]);
    assert_eq!(restored_keys(&archive), ["old", "new"]);
}

#[test]
fn a_restore_does_not_choose_between_two_histories_with_the_same_ids() {
    let (mut cluster, archive) = archiving(&[]);
    cluster.stop(2);
    (0..2).for_each(|member| cluster.kill(member));
    cluster.nodes.iter().for_each(|node| fs::remove_dir_all(&node.data_dir).expect("a data directory"));

    // Two members found an empty cluster, and the one with the archive joins it.
    (0..2).for_each(|member| cluster.spawn(member, &cluster.initial(&cluster.all()), &[]));
    cluster.wait_until_served(0);
    start(&mut cluster, 2);
    cluster.wait_for_log(2, MOVED);
    wait_until_archived(&cluster, 2);
    cluster.stop(2);

    let [earlier, _] = &files(&archive)[..] else { panic!("{:?}", files(&archive)) };
    let mut check = Instance::with_flags(&[&format!("--ringd-restore-from={}", archive.display())]).command();
    let report = String::from_utf8(check.arg("--check-config").output().expect("ringd runs").stdout).expect("text");
    assert!(report.contains("different clusters") && report.contains(&earlier.display().to_string()), "{report}");
    assert_eq!(restored_keys(earlier), ["old"]);
}
