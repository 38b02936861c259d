//! Power cuts, errors and freezes of a server's disk.

use ringd_testkit::disk::{TestDisk, lock};
use ringd_testkit::{Instance, LoopDisk, wait_for_spare_segment};

use super::freezing::check_frozen;
use super::power_cuts::{btrfs, check_flushes, check_power_cuts, check_power_cuts_after, snapshot_subvolume};

#[test]
fn power_cuts_lose_no_acknowledged_writes() {
    check_power_cuts(TestDisk::new());
}

#[test]
fn power_cuts_without_a_write_cache_lose_no_acknowledged_writes() {
    check_power_cuts_after(TestDisk::new().without_cache(), 4, |_| {});
}

#[test]
fn power_cuts_after_snapshots_of_btrfs_lose_no_acknowledged_writes() {
    check_power_cuts_after(btrfs().without_cache(), 4, snapshot_subvolume);
}

#[test]
fn each_acknowledged_write_follows_one_flush() {
    check_flushes(TestDisk::new(), &[], "direct I/O");
}

#[test]
fn a_frozen_file_system_stops_only_writes() {
    check_frozen(&LoopDisk::new(300 << 20));
}

#[test]
fn a_failed_sync_ends_the_process_without_acknowledging_the_write() {
    let disk = TestDisk::new();
    let instance = Instance::at(&disk.mount.join("data"));
    let mut server = instance.start();
    let mut client = instance.connect();
    assert_eq!(client.request("PUT", "/v2/keys/before", "value=1").status, 201);

    // Nothing else may be left to write, so that the next failure is that of a sync.
    wait_for_spare_segment(&instance.data_dir);
    rustix::fs::syncfs(std::fs::File::open(&disk.mount).expect("a directory")).expect("syncfs");

    lock(&disk.image).fails_writes = true;
    for number in 0..100 {
        match client.try_request("PUT", &format!("/v2/keys/lost{number}"), "value=1") {
            Ok(response) => assert_ne!(response.status, 201, "acknowledged without a disk"),
            Err(_) => break,
        }
    }
    assert_eq!(server.wait_for_exit().code(), Some(1));
    let log = server.stderr();
    assert!(
        log.contains("/wal/") && log.contains("cannot sync") && log.contains("Input/output error"),
        "the message names the file and the error: {log}"
    );
}
