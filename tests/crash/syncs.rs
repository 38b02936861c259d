//! Counts the syncs that a FUSE file system receives. Only an explicit sync reaches it.

use std::path::Path;

use ringd_testkit::{FuseDisk, Instance, wait_for_spare_segment, wait_until};

use crate::replace::replacement::Program::Ringd;
use crate::replace::replacement::{Replacement, Stage};
use crate::tools::archiving::stop;

const WRITES: u64 = 50;

/// Checks that each of the directories gets a sync while `write` waits for its acknowledgement.
fn check_writes(disk: &FuseDisk, directories: &[&Path], mut write: impl FnMut(u64)) {
    let syncs = || directories.iter().map(|directory| disk.syncs(directory)).collect::<Vec<_>>();
    for number in 0..WRITES {
        let before = syncs();
        write(number);
        let are_synced = syncs().iter().zip(&before).all(|(now, before)| now > before);
        assert!(are_synced, "write {number} was acknowledged without a sync in one of {directories:?}");
    }
}

/// Checks the files of a stopped member.
fn check_files(disk: &FuseDisk) {
    assert_eq!(disk.names_before_sync(), [""; 0]);

    // The lock only names a process, and the change index may lack any entries. A stop may interrupt the work on a temporary
    // file, which the next start removes.
    let mut files = disk.unsynced_files();
    files.retain(|file| !file.ends_with("LOCK") && !file.extension().is_some_and(|end| end == "index" || end == "tmp"));
    assert!(files.is_empty(), "written after their last sync: {files:?}");
}

#[test]
fn the_log_the_snapshots_and_the_archive_are_synced() {
    for (ring, has_page_cache) in [("auto", true), ("auto", false), ("epoll", true), ("epoll", false)] {
        let disk = FuseDisk::new(has_page_cache);
        let (mut instance, archive) = (Instance::at(&disk.mount.join("data")), FuseDisk::new(has_page_cache));
        instance.flags = vec![
            format!("--ringd-ring={ring}"),
            format!("--ringd-archive-dir={}", archive.mount.display()),
            "--snapshot-count=20".to_owned(),
        ];
        let server = instance.start();
        server.wait_for_log("the log is written with direct I/O");
        wait_for_spare_segment(&instance.data_dir);

        check_writes(&disk, &[&instance.data_dir.join("member/wal")], |number| {
            assert_eq!(instance.request("PUT", &format!("/v2/keys/k{number}"), "value=1").status, 201);
        });
        wait_until("a snapshot", || disk.syncs(&instance.data_dir.join("member/snap")) > 0);
        for directory in ["member/wal", "member/snap"].map(|name| archive.mount.join(name)) {
            // The first sync is that of the archive's ID.
            wait_until("the archive", || archive.syncs(&directory) > 1);
        }

        stop(server);
        check_files(&disk);
        check_files(&archive);
    }
}

#[test]
fn the_files_of_etcd_are_synced_in_a_trial() {
    let disk = FuseDisk::new(true);
    let mut cluster = Replacement::new(1, &["--heartbeat-interval=10", "--election-timeout=100"]);
    let data_dir = disk.mount.join("data");
    cluster.nodes[0].data_dir.clone_from(&data_dir);
    cluster.members[0].ringd_flags.extend(["--ringd-takeover=manual", "--snapshot-count=60"].map(str::to_owned));
    cluster.start_etcd();
    cluster.replace(0, Ringd);
    cluster.wait_for_stage(0, Stage::Trial);

    let logs = ["member/wal", "member/member.ringd/wal"].map(|name| data_dir.join(name));
    check_writes(&disk, &[&logs[0], &logs[1]], |number| _ = cluster.put(0, &format!("k{number}"), "1"));
    (0..WRITES).for_each(|number| _ = cluster.put(0, &format!("k{number}"), "2"));
    cluster.wait_for_log(0, "saved a checkpoint for etcd");

    cluster.stop(0);
    check_files(&disk);
}
