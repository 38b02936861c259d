//! A full ext4: writes are refused, reads go on, and writes resume when there is space.

use std::fs::File;

use ringd_testkit::{Instance, LoopDisk, wait_until};
use rustix::fs::{FallocateFlags, fallocate};

use super::filling::check_full_disk;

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

#[test]
fn a_full_ext4_ends_no_server() {
    let disk = LoopDisk::new(IMAGE_BYTES);
    check_full_disk(&disk, &disk.mount);
}
