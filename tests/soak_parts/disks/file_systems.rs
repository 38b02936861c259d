//! Full disks, power cuts and freezes with the file systems that the system tests leave out.

use std::fs::File;
use std::path::{Path, PathBuf};

use ringd_testkit::disk::{TestDisk, run, text};
use ringd_testkit::{Instance, LoopDisk, wait_for_spare_segment, wait_until};

use crate::crash::filling::{Filler, check_full_disk, check_reads, wait_for_writes, write_until_refused};
use crate::crash::freezing::check_frozen;
use crate::crash::power_cuts::{IMAGE_BYTES, btrfs, check_flushes, check_power_cuts, check_power_cuts_after};

/// A file system that is unmounted when this value is dropped.
struct Mount(PathBuf);

impl Drop for Mount {
    fn drop(&mut self) {
        wait_until("unmount", || run("umount", &[text(&self.0)]).is_ok());
    }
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
    let mut filler = Filler::new(&disk);
    let link = |number| std::fs::hard_link(&empty, instance.data_dir.join(format!("member/wal/other-{number}")));
    assert!((0..100_000).any(|number| link(number).is_err()), "the directory never filled up");

    write_until_refused(&instance, &server, &mut filler);
    check_reads(&instance, &server);
    filler.remove();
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

    let overlay = Mount(path("merged"));
    check_full_disk(&disk, &overlay.0);
}

fn xfs() -> TestDisk {
    TestDisk::formatted(&["mkfs.xfs", "-q"], IMAGE_BYTES as usize, 512)
}

/// Direct I/O fails, because the log's pages are shorter than the disk's blocks. Such a loop device needs Linux 6.15.
#[test]
fn the_log_needs_no_direct_io() {
    let disk =
        TestDisk::formatted(&["mkfs.xfs", "-q", "-b", "size=8192", "-s", "size=8192"], IMAGE_BYTES as usize, 8192);
    check_flushes(disk, &[], "pwrite and fdatasync");
}

#[test]
fn power_cuts_on_xfs_lose_no_acknowledged_writes() {
    check_power_cuts(xfs());
    check_power_cuts(xfs().without_cache());
}

#[test]
fn power_cuts_on_btrfs_lose_no_acknowledged_writes() {
    check_power_cuts(btrfs());
    check_power_cuts(btrfs().without_cache());
}

/// A scrub makes block groups read-only, so that writes to the log go to new places.
#[test]
fn power_cuts_after_scrubs_of_btrfs_lose_no_acknowledged_writes() {
    let scrub = |mount: &Path| _ = run("btrfs", &["scrub", "start", "-B", text(mount)]).expect("a scrub");
    check_power_cuts_after(btrfs().without_cache(), 6, scrub);
}

/// With compression, btrfs never overwrites the log's blocks.
#[test]
fn power_cuts_on_btrfs_with_compression_lose_no_acknowledged_writes() {
    let disk = btrfs().without_cache();
    run("btrfs", &["property", "set", text(&disk.mount), "compression", "zstd"]).expect("a property");
    check_power_cuts(disk);
}

#[test]
fn each_acknowledged_write_on_xfs_follows_one_flush() {
    check_flushes(xfs(), &[], "direct I/O");
    check_flushes(xfs(), &["--ringd-ring=epoll"], "direct I/O on a thread");
}

#[test]
fn a_frozen_xfs_or_btrfs_stops_only_writes() {
    for mkfs in ["mkfs.xfs", "mkfs.btrfs"] {
        check_frozen(&LoopDisk::formatted(&[mkfs, "-q"], IMAGE_BYTES));
    }
}
