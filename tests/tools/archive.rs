//! The archive as a continuous backup.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Instance, scratch, wait_until};
use rustix::process::{Pid, getpriority_process};

use super::archiving::{archiving, files, show, stop};
use super::common::{all_text, history, ringctl, ringctl_with, ringwal};

fn put(instance: &Instance, value: &str) {
    assert!(instance.request("PUT", "/v2/keys/n", &format!("value={value}")).status < 300);
}

fn archived_value(archive: &Path) -> String {
    show(archive, "/n")
}

#[test]
fn the_archive_is_complete_after_a_clean_stop_and_belongs_to_one_log() {
    let scratch = scratch();
    let archive = scratch.path().join("archive");
    let instance = archiving(&archive, &["--snapshot-count=5"]);
    for start in 1..=2 {
        let server = instance.start();
        (1..=20).for_each(|n| put(&instance, &format!("{start}.{n}")));
        let log = stop(server);
        assert_eq!(archived_value(&archive), format!("{start}.20"), "{log}");
    }
    ringwal(&archive, "verify", &[]);

    // The new cluster has the same IDs and file names.
    let before = files(&archive.join("member/wal"));
    fs::remove_dir_all(&instance.data_dir).expect("a directory");
    let server = instance.start();
    put(&instance, "other");
    server.wait_for_log("it has a log that this member doesn't continue");
    assert!(stop(server).contains("is incomplete"));

    Instance::at(&archive).spawn().wait_for_log("it belongs to an archive");
    assert_eq!((files(&archive.join("member/wal")), archived_value(&archive).as_str()), (before, "2.20"));
}

/// On a busy host, a thread with a low priority falls behind, and a stop can't wait that long.
#[test]
fn the_threads_of_the_archive_have_the_priority_of_the_member() {
    let scratch = scratch();
    let archive = scratch.path().join("archive");
    let instance = archiving(&archive, &["--snapshot-count=5"]);
    let server = instance.start();
    (1..=20).for_each(|n| put(&instance, &n.to_string()));
    let is_snapshot = |file: &PathBuf| file.extension().is_some_and(|extension| extension == "snap");
    wait_until("an archived snapshot", || files(&archive.join("member/snap")).iter().any(is_snapshot));

    let threads = files(Path::new(&format!("/proc/{}/task", server.pid())));
    let ids = threads.iter().filter_map(|thread| Pid::from_raw(thread.file_name()?.to_str()?.parse().ok()?));
    let priorities: BTreeSet<_> = ids.filter_map(|id| getpriority_process(Some(id)).ok()).collect();
    assert_eq!(priorities.len(), 1, "{priorities:?}");
}

#[test]
fn the_status_and_a_backup_say_up_to_when_the_archive_reaches() {
    let directory = scratch();
    let archive = directory.path().join("archive");
    let instance = archiving(&archive, &[]);
    let server = instance.start();
    put(&instance, "last");
    let written =
        history(&instance, "/history?key=/&prefix=true").0[0]["time"].as_str().expect("a time")[11..19].to_owned();

    wait_until("the archive is complete", || instance.metric("ringd_archive_restorable_timestamp_seconds") > 0.0);
    let status = ringctl_with(&instance, "3", &["endpoint", "status"]);
    assert!(status.contains(", restores up to ") && status.ends_with(" ago)\n"), "{status}");

    let json = ringctl_with(&instance, "3", &["endpoint", "status", "-w", "json"]);
    assert!(json.contains(r#"},"Archive":"restores up to "#) && !json.contains("ringdArchive"), "{json}");
    let gateway = instance.connect().request("POST", "/v3/maintenance/status", "{}").text();
    assert!(gateway.contains("raftIndex") && !gateway.contains("restores"), "{gateway}");
    stop(server);

    let [archive, target] = [archive, directory.path().join("restored")].map(|path| path.display().to_string());
    let output = all_text(&ringctl("2", &["backup", "--data-dir", &archive, "--backup-dir", &target, "--at", "now"]));
    assert!(output.contains(&format!("{written} UTC (")) && output.contains("before the time of --at"), "{output}");
}

#[test]
fn a_lost_archive_ages_and_is_filled_again() {
    let scratch = scratch();
    let [archive, first, second, link] = ["archive", "first", "second", "link"].map(|name| scratch.path().join(name));
    let mount = |disk: &Path| {
        std::os::unix::fs::symlink(disk, &link).expect("a link");
        fs::rename(&link, &archive).expect("a link");
    };
    fs::create_dir(&first).expect("a directory");
    mount(&first);

    let instance = archiving(&archive, &["--snapshot-count=5"]);
    let server = instance.start();
    let has_snapshot =
        || files(&archive.join("member/snap")).iter().any(|file| file.extension() == Some("snap".as_ref()));
    (1..=10).for_each(|n| put(&instance, &n.to_string()));
    wait_until("a snapshot in the archive", has_snapshot);

    mount(&second);
    server.wait_for_log("cannot archive to ");
    let age = || instance.metric("ringd_archive_age_seconds");
    wait_until("an old archive", || age() > 2.0);

    fs::create_dir(&second).expect("a directory");
    let mut last = age();
    wait_until("a lower age", || std::mem::replace(&mut last, age()) > last);
    wait_until("a complete archive", || has_snapshot() && archived_value(&archive) == "10");
}

#[test]
fn the_archive_of_a_member_without_a_quorum_ages() {
    let mut cluster = Cluster::new(2, &[]);
    let archive = cluster.scratch.path().join("archive");
    cluster.nodes[0].flags.push(format!("--ringd-archive-dir={}", archive.display()));
    let mut cluster = cluster.started();
    let age = |cluster: &Cluster| cluster.metric(0, "ringd_archive_age_seconds");

    cluster.kill(1);
    wait_until("an old archive", || age(&cluster) > 4.0);

    cluster.restart(1);
    let mut last = age(&cluster);
    wait_until("a lower age", || std::mem::replace(&mut last, age(&cluster)) > last);
}

#[test]
fn old_files_expire() {
    let scratch = scratch();
    let archive = scratch.path().join("archive");
    archiving(&archive, &["--ringd-archive-retention=7"]).spawn().wait_for_log("such as 168h");

    let instance = archiving(&archive, &["--ringd-archive-retention=1s"]);
    let server = instance.start();
    // Each erasure seals a segment, and then writes a whole state.
    for value in ["1", "2", "3"] {
        put(&instance, value);
        let erased = ringctl("3", &["--endpoints", &instance.client_url(), "erase-history", "--before=now", "--yes"]);
        assert!(erased.status.success(), "{erased:?}");
    }

    let is_later = |file: &PathBuf| !file.to_string_lossy().contains("/0000000000000001-");
    wait_until("the last write", || archived_value(&archive) == "3");
    wait_until("the first segment to expire", || files(&archive.join("member/wal")).iter().all(is_later));
    stop(server);
    assert_eq!(archived_value(&archive), "3");
}
