//! Disks that are small or already full: writes succeed as long as the current data fits.

use std::path::Path;

use ringd_messages::v3::CompactionRequest;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::v3::{delete_request, put_request, revision};
use ringd_testkit::{Instance, LoopDisk, Server, snapshot_indexes, wait_for, wait_until};

use crate::cluster::common::damage_log;
use crate::tools::archiving::{show, stop};

const FREE_BYTES: u64 = 272 << 20;
const VALUE_BYTES: usize = 400_000;
const KEYS: usize = 5;
/// The number of writes, which is twice as many as fit on the disk at once. `SMALL_DISK_WRITES` sets another number.
const WRITES: usize = 1500;

fn value(number: usize) -> String {
    let digits = number.to_string();
    "0".repeat(VALUE_BYTES - digits.len()) + &digits
}

fn form(number: usize) -> String {
    format!("value={}", value(number))
}

fn free_bytes(path: &Path) -> u64 {
    let found = rustix::fs::statvfs(path).expect("statvfs");
    found.f_bavail * found.f_frsize
}

/// Fills the disk except for `leave_bytes`.
fn fill(mount: &Path, leave_bytes: u64) {
    let file = std::fs::File::create(mount.join("filler")).expect("a filler");
    let bytes = free_bytes(mount).checked_sub(leave_bytes).expect("a disk with more space");
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes).expect("fallocate");
}

/// The request target of a write. Responses without the value make the test faster.
fn target(key: &str) -> String {
    format!("/v2/keys{key}?noValueOnSuccess=true")
}

/// Writes each key `count` times, all keys in parallel.
fn write_all(instance: &Instance, server: &Server, key_prefix: &str, count: usize) {
    std::thread::scope(|scope| {
        for key in 0..KEYS {
            scope.spawn(move || {
                let mut client = instance.connect();
                for number in 0..count {
                    let response = client.try_request("PUT", &target(&format!("{key_prefix}/{key}")), &form(number));
                    let response =
                        response.unwrap_or_else(|error| panic!("write {number}: {error}: {}", server.stderr()));
                    let text = String::from_utf8_lossy(&response.body[..response.body.len().min(300)]);
                    assert!(matches!(response.status, 200 | 201), "write {number}: {text}: {}", server.stderr());
                }
            });
        }
    });
}

fn check_all(instance: &Instance, key_prefix: &str, count: usize) {
    let mut client = instance.connect();
    for key in 0..KEYS {
        let read = client.request("GET", &format!("/v2/keys{key_prefix}/{key}"), "").json();
        assert!(read["node"]["value"] == value(count - 1), "key {key} has another value");
    }
}

#[test]
fn a_small_disk_takes_any_number_of_overwrites() {
    let disk = LoopDisk::new(FREE_BYTES + (48 << 20));
    fill(&disk.mount, FREE_BYTES);
    let instance = Instance::at(&disk.mount.join("data"));
    let server = instance.start();
    let writes = std::env::var("SMALL_DISK_WRITES").map_or(WRITES, |number| number.parse().expect("a number"));
    write_all(&instance, &server, "", writes / KEYS);
    check_all(&instance, "", writes / KEYS);
    assert!(!server.stderr().contains("writes are rejected"), "{}", server.stderr());
    server.kill();
    let server = instance.start();
    check_all(&instance, "", writes / KEYS);
    server.kill();
}

#[test]
fn a_snapshot_of_long_keys_is_not_merged_again_and_again() {
    let disk = LoopDisk::new(512 << 20);
    let mut instance = Instance::at(&disk.mount.join("data"));
    instance.flags.push("--snapshot-count=10".to_owned());
    let (server, client) = (instance.start(), instance.grpc());

    // A snapshot contains each of these keys three times.
    for number in 0..34 {
        client.put(&format!("{number}{}", "x".repeat(512 << 10)), "");
    }
    let save_snapshots = |count| {
        let snapshots = || snapshot_indexes(&server.stderr()).count();
        let end = snapshots() + count;
        while snapshots() < end {
            client.put("short", "");
        }
    };
    save_snapshots(10);
    let response = instance.connect().post_json("/v3/maintenance/defragment", "{}").expect("a response");
    assert_eq!(response.status, 200, "{}", response.text());
    save_snapshots(10);

    // One merge may still be running.
    let merges = || server.stderr().matches("merged the layers").count();
    let before = merges();
    save_snapshots(20);
    assert!(merges() <= before + 1, "{} merges", merges() - before);
}

fn disk_bytes(instance: &Instance, kind: &str) -> f64 {
    instance.metric(&format!("ringd_disk_bytes{{kind=\"{kind}\"}}"))
}

#[test]
fn a_full_archive_costs_no_write_and_continues_when_it_has_space() {
    let (disk, archive_disk) = (LoopDisk::new(96 << 20), LoopDisk::new(256 << 20));
    fill(&archive_disk.mount, 8 << 20);
    let (mut instance, archive) = (Instance::at(&disk.mount.join("data")), archive_disk.mount.join("archive"));
    instance.flags.push(format!("--ringd-archive-dir={}", archive.display()));
    let server = instance.start();

    write_all(&instance, &server, "", 80);
    server.wait_for_log("the archive will lack");
    assert!(disk_bytes(&instance, "archive_queue") > 0.0);

    std::fs::remove_file(archive_disk.mount.join("filler")).expect("a filler");
    instance.request("PUT", "/v2/keys/last", "value=1");
    wait_until("an empty queue", || instance.metric("ringd_archive_pending") == 0.0);
    let log = stop(server);
    assert_eq!(show(&archive, "/last"), "1", "{log}");
    assert!(show(&archive, "/0") == value(79), "{log}");
}

#[test]
fn kubernetes_can_compact_data_that_is_too_large_for_the_disk() {
    let disk = LoopDisk::new(96 << 20);
    let instance = Instance::at(&disk.mount.join("data"));
    let (server, client) = (instance.start(), instance.grpc());
    let report = put_request("/registry/reports/a", &"x".repeat(VALUE_BYTES));
    wait_until("a full disk", || {
        client.call(&report).is_err() && server.stderr().contains("only disk space for snapshots")
    });

    wait_until("a deletion", || client.call(&delete_request("/registry/reports/a", "")).is_ok());
    let put = wait_for("the write before a compaction", || client.call(&put_request("compact_rev_key", "1")).ok());
    client.call(&CompactionRequest { revision: revision(&put.header), physical: true }).expect("a compaction");
    wait_until("free space", || client.call(&report).is_ok());
}

#[test]
fn the_history_and_the_index_give_way_to_another_program() {
    let disk = LoopDisk::new(160 << 20);
    let mut instance = Instance::at(&disk.mount.join("data"));
    instance.flags.push("--snapshot-count=20".into());
    let server = instance.start();
    let sizes = || ["history", "index"].map(|kind| disk_bytes(&instance, kind));
    wait_until("history files and an index", || {
        write_all(&instance, &server, "", 2);
        sizes().iter().all(|bytes| *bytes > 0.0)
    });

    // The member may write a file in the meantime.
    let file = std::fs::File::create(disk.mount.join("filler")).expect("a filler");
    wait_until("the files to give way", || {
        let end = file.metadata().expect("a file").len();
        let _ = rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), end, free_bytes(&disk.mount) / 4);
        sizes() == [0.0; 2]
    });
    server.wait_for_log("should leave a fifth of the disk free");
    assert!(disk_bytes(&instance, "log") > 0.0 && disk_bytes(&instance, "snapshots") > 0.0);
}

#[test]
fn log_and_snapshots_fit_on_separate_small_disks() {
    let (log, snapshots) = (LoopDisk::new(64 << 20), LoopDisk::new(48 << 20));
    let mut instance = Instance::at(&snapshots.mount.join("data"));
    instance.flags = vec!["--wal-dir".to_owned(), log.mount.join("wal").display().to_string()];
    let server = instance.start();
    write_all(&instance, &server, "", 100);
    server.kill();
    let server = instance.start();
    check_all(&instance, "", 100);
    server.kill();
}

/// A disk with 4 MB of free space, and the data of a stopped server on it. The log has 250 MB, and there is no
/// snapshot, because on a disk of this size, a snapshot is due only after 256 MiB of log.
fn full_disk(key_of: impl Fn(usize) -> String) -> (LoopDisk, Instance) {
    let disk = LoopDisk::new(2400 << 20);
    let instance = Instance::at(&disk.mount.join("data"));
    let server = instance.start();
    let mut client = instance.connect();
    for number in 0..620 {
        let response = client.request("PUT", &target(&key_of(number)), &form(number));
        assert!(matches!(response.status, 200 | 201), "{}", response.status);
    }
    assert!(!server.stderr().contains("saved snapshot"), "{}", server.stderr());
    server.kill();
    for file in std::fs::read_dir(instance.data_dir.join("member/wal")).expect("a directory") {
        let path = file.expect("a file").path();
        if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("spare")) {
            std::fs::remove_file(path).expect("remove");
        }
    }
    // The free space is enough for a snapshot, but not for a segment.
    fill(&disk.mount, 4_000_000);
    (disk, instance)
}

#[test]
fn a_disk_full_of_log_is_freed_by_the_next_start() {
    let (_disk, instance) = full_disk(|number| format!("/{}", number % KEYS));
    let server = instance.start();
    let mut client = instance.connect();
    wait_until("writes to succeed", || client.request("PUT", "/v2/keys/0", &form(0)).status == 200);
    write_all(&instance, &server, "", 150);
    server.kill();
    let server = instance.start();
    check_all(&instance, "", 150);
    server.kill();
}

#[test]
fn a_disk_full_of_keys_is_freed_by_deleting_them() {
    let (_disk, instance) = full_disk(|number| format!("/full/{number}"));
    let server = instance.start();
    let mut client = instance.connect();
    let refused = client.request("PUT", "/v2/keys/more", &form(0));
    let cause = refused.json()["cause"].to_string();
    assert!(refused.status == 500 && cause.contains("no space"), "{} {cause}", refused.status);
    assert_eq!(client.request("GET", "/v2/keys/full/0", "").status, 200);
    assert_eq!(client.request("DELETE", "/v2/keys/full?recursive=true", "").status, 200);
    wait_until("writes to succeed", || matches!(client.request("PUT", "/v2/keys/0", &form(0)).status, 200 | 201));
    write_all(&instance, &server, "", 150);
    server.kill();
    let server = instance.start();
    check_all(&instance, "", 150);
    server.kill();
}

#[test]
fn a_rejoin_without_space_names_the_old_files_and_continues_when_they_are_gone() {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::new(3, &flags).with_elections().on_loop_disks().started();
    for number in 0..60 {
        wait_until("a write", || {
            let response = cluster.try_request(1, "PUT", &target(&format!("/{number}")), &form(number));
            response.is_some_and(|response| matches!(response.status, 200 | 201))
        });
    }
    cluster.wait_until_equal();

    damage_log(&mut cluster, 0);
    fill(cluster.nodes[0].data_dir.parent().expect("a mount point"), 12 << 20);

    cluster.spawn(0, &cluster.initial(&cluster.all()), &[]);
    let line = cluster.wait_for_log(0, "was not received");
    assert!(line.contains("move the old files (replaced-N"), "{line}");

    std::fs::remove_dir_all(cluster.nodes[0].data_dir.join("member/replaced-1")).expect("the old files");
    cluster.wait_for_log(0, "has caught up, and votes again");
}
