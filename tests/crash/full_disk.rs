//! Full disks on several file systems: writes are refused, reads go on, and writes resume when there is space. Needs
//! root, `losetup`, `mount` and the `mkfs` of the file system.

use std::fs::File;
use std::path::{Path, PathBuf};

use ringd_testkit::disk::{run, text};
use ringd_testkit::{Instance, LoopDisk, Server, wait_for, wait_for_spare_segment, wait_until};
use rustix::fs::{FallocateFlags, fallocate};

#[test]
fn a_full_disk_refuses_writes_and_serves_reads_until_there_is_space() {
    let disk = LoopDisk::new(260 << 20);
    let filler = disk.mount.join("filler");
    let file = File::create(&filler).expect("a filler");
    fallocate(&file, FallocateFlags::empty(), 0, 90 << 20).expect("fallocate");
    drop(file);
    let instance = Instance::at(&disk.mount.join("data"));
    let server = instance.start();
    let mut client = instance.connect();
    let form = format!("value={}", "x".repeat(256 << 10));
    let mut accepted = 0;
    let refusal = loop {
        let response = client.request("PUT", &format!("/v2/keys/fill/k{accepted}"), &form);
        if response.status != 201 {
            break response;
        }
        accepted += 1;
        assert!(accepted < 1000, "the disk never filled up");
    };
    assert_eq!(refusal.status, 500);
    let error = refusal.json();
    assert_eq!(error["errorCode"], 300);
    assert!(error["cause"].as_str().expect("a cause").contains("no space"), "{error}");
    let check_reads = || {
        for key in [0, accepted / 2, accepted - 1] {
            assert_eq!(instance.request("GET", &format!("/v2/keys/fill/k{key}"), "").status, 200, "k{key}");
        }
    };
    check_reads();
    assert_eq!(client.request("PUT", "/v2/keys/fill/more", &form).status, 500);
    let overwrite = client.request("PUT", "/v2/keys/fill/k0", &form);
    assert_eq!(overwrite.status, 200, "a write that adds no data is accepted");
    std::fs::remove_file(&filler).expect("remove");
    wait_until("writes to resume", || client.request("PUT", "/v2/keys/after", "value=1").status == 201);
    server.kill();
    let _server = instance.start();
    check_reads();
}

/// The smallest size that mkfs.xfs accepts.
const IMAGE_BYTES: u64 = 300 << 20;

/// An overlay file system, unmounted when dropped.
struct Overlay(PathBuf);

impl Drop for Overlay {
    fn drop(&mut self) {
        wait_until("unmount", || run("umount", &[text(&self.0)]).is_ok());
    }
}

/// Fills the disk with one file and returns its path.
fn fill(disk: &LoopDisk) -> PathBuf {
    let path = disk.mount.join("filler");
    let file = File::create(&path).expect("a filler");
    let (mut end, mut piece) = (0, 64 << 20);
    while piece >= 4096 {
        match fallocate(&file, FallocateFlags::empty(), end, piece) {
            Ok(()) => end += piece,
            Err(_) => piece /= 2,
        }
    }
    assert!(end > 0, "the disk was full before");
    path
}

/// Writes until the server refuses.
fn write_until_refused(instance: &Instance, server: &Server) {
    /// The server accepts a few writes before it notices that the disk is full. Each of these writes waits for space until it
    /// times out.
    const TIMEOUTS_MAX: usize = 3;
    let mut client = instance.connect();
    let form = format!("value={}", "x".repeat(100_000));
    let mut timeouts = 0;
    for number in 0..5000 {
        let path = format!("/v2/keys/fill/{}?noValueOnSuccess=true", number % 100);
        // Until the file system has reported that it is full, which btrfs does late, the server can only tell that it is slow.
        let response = wait_for("the result of creating a segment", || {
            let response = client.try_request("PUT", &path, &form);
            let response = response.unwrap_or_else(|error| panic!("write {number}: {error}: {}", server.stderr()));
            (response.status != 503).then_some(response)
        });
        if matches!(response.status, 200 | 201) {
            continue;
        }
        let cause = response.json()["cause"].to_string();
        if cause.contains("timed out") && timeouts < TIMEOUTS_MAX {
            timeouts += 1;
            continue;
        }
        assert!(response.status == 500 && cause.contains("no space"), "{cause}: {}", server.stderr());
        return;
    }
    panic!("the disk never filled up");
}

/// Reads a key of each API linearizably.
fn check_reads(instance: &Instance, server: &Server) {
    let v2 = instance.request("GET", "/v2/keys/a?quorum=true", "");
    assert_eq!(v2.status, 200, "{}", server.stderr());
    assert_eq!(v2.json()["node"]["value"], "1");
    // The key "b".
    let v3 = instance.request("POST", "/v3/kv/range", r#"{"key":"Yg=="}"#);
    assert_eq!((v3.status, &v3.json()["count"]), (200, &"1".into()), "{}", server.stderr());
}

fn wait_for_writes(instance: &Instance) {
    wait_until("writes to succeed", || {
        matches!(instance.request("PUT", "/v2/keys/after", "value=1").status, 200 | 201)
    });
}

/// Fills the disk of a running server, of a restarted one, and of one that starts with a copy of the data directory.
/// `root` is the mount point of the tested file system, whose data is on `disk`.
fn check_full_disk(disk: &LoopDisk, root: &Path) {
    let mut instance = Instance::at(&root.join("data"));
    let server = instance.start();
    assert_eq!(instance.request("PUT", "/v2/keys/a", "value=1").status, 201);
    assert_eq!(instance.request("POST", "/v3/kv/put", r#"{"key":"Yg==","value":"MQ=="}"#).status, 200);
    let filler = fill(disk);
    write_until_refused(&instance, &server);
    check_reads(&instance, &server);
    server.kill();
    let server = instance.start();
    check_reads(&instance, &server);
    write_until_refused(&instance, &server);
    std::fs::remove_file(&filler).expect("remove");
    wait_for_writes(&instance);

    // The copy of a running server's directory could get the log from after a snapshot, and the snapshots from before it.
    server.kill();
    // On XFS and btrfs, the copy shares blocks with the original, so that overwriting either of them takes space.
    let copy = root.join("copy");
    run("cp", &["-a", "--reflink=auto", text(&instance.data_dir), text(&copy)]).expect("a copy");
    let server = instance.start();
    let filler = fill(disk);
    let _ = instance.connect().try_request("PUT", "/v2/keys/c", "value=1");
    write_until_refused(&instance, &server);
    check_reads(&instance, &server);
    server.kill();
    // The ports stay the same, because a full disk can't store new URLs of the member.
    instance.data_dir = copy;
    let server = instance.start();
    check_reads(&instance, &server);
    write_until_refused(&instance, &server);
    check_reads(&instance, &server);
    std::fs::remove_file(&filler).expect("remove");
    wait_for_writes(&instance);
    server.kill();
    let server = instance.start();
    check_reads(&instance, &server);
    server.kill();
}

#[test]
fn a_full_ext4_ends_no_server() {
    let disk = LoopDisk::new(IMAGE_BYTES);
    check_full_disk(&disk, &disk.mount);
}

#[test]
fn a_full_xfs_ends_no_server() {
    let disk = LoopDisk::formatted(&["mkfs.xfs", "-q"], IMAGE_BYTES);
    check_full_disk(&disk, &disk.mount);
}

#[test]
fn a_directory_that_cannot_grow_ends_no_server() {
    let disk = LoopDisk::formatted(&["mkfs.xfs", "-q"], IMAGE_BYTES);
    let instance = Instance::at(&disk.mount.join("data"));
    let server = instance.start();
    assert_eq!(instance.request("PUT", "/v2/keys/a", "value=1").status, 201);
    assert_eq!(instance.request("POST", "/v3/kv/put", r#"{"key":"Yg==","value":"MQ=="}"#).status, 200);
    wait_for_spare_segment(&instance.data_dir);

    // Leaves no room for the name of the next segment.
    let empty = disk.mount.join("empty");
    File::create(&empty).expect("a file");
    let filler = fill(&disk);
    let link = |number| std::fs::hard_link(&empty, instance.data_dir.join(format!("member/wal/other-{number}")));
    assert!((0..100_000).any(|number| link(number).is_err()), "the directory never filled up");

    write_until_refused(&instance, &server);
    check_reads(&instance, &server);
    std::fs::remove_file(&filler).expect("remove");
    wait_for_writes(&instance);
}

#[test]
fn a_full_btrfs_ends_no_server() {
    let disk = LoopDisk::formatted(&["mkfs.btrfs", "-q"], IMAGE_BYTES);
    check_full_disk(&disk, &disk.mount);
}

#[test]
fn a_full_overlayfs_ends_no_server() {
    let disk = LoopDisk::formatted(&["mkfs.xfs", "-q"], IMAGE_BYTES);
    let path = |name: &str| disk.mount.join(name);
    for name in ["lower", "upper", "work", "merged"] {
        std::fs::create_dir(path(name)).expect("a directory");
    }
    let options = ["lower", "upper", "work"].map(|name| format!("{name}dir={}", path(name).display())).join(",");
    run("mount", &["-t", "overlay", "overlay", "-o", &options, text(&path("merged"))]).expect("a mount");

    let overlay = Overlay(path("merged"));
    check_full_disk(&disk, &overlay.0);
}
