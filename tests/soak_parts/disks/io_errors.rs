//! A disk that fails with EIO, as the kernel reports it through a real file system.

use std::fs::File;
use std::path::Path;

use ringd_messages::v3::{HeadOnly, Method, RangeRequest};
use ringd_testkit::cluster::Cluster;
use ringd_testkit::disk::{TestDisk, lock};
use ringd_testkit::v3::range_request;
use ringd_testkit::{Instance, wait_for_spare_segment};
use rustix::fs::{Advice, fadvise, syncfs};

use crate::cluster::common::SOME;
use crate::cluster::load::Load;

const EIO: &str = "Input/output error";

/// Makes the next read of each file in a directory go to the disk.
fn drop_cache(directory: &Path) {
    syncfs(File::open(directory).expect("a directory")).expect("the disk works");
    for entry in std::fs::read_dir(directory).expect("a directory") {
        let file = File::open(entry.expect("a file").path()).expect("a file");
        fadvise(&file, 0, None, Advice::DontNeed).expect("a regular file");
    }
}

#[test]
fn a_leader_whose_writes_fail_ends_and_returns_without_loss() {
    let mut disk = TestDisk::new();
    let mut cluster = Cluster::new(3, &[]).with_elections();
    cluster.nodes[0].data_dir = disk.mount.join("data");
    let mut cluster = cluster.started();
    cluster.move_leader(0);
    let load = Load::start(cluster.addresses());
    load.wait_for_writes(SOME);

    // Nothing else may be left to write, so that the next failure is that of a sync.
    wait_for_spare_segment(&cluster.nodes[0].data_dir);
    syncfs(File::open(&disk.mount).expect("a directory")).expect("the disk works");
    lock(&disk.image).fails_writes = true;
    let (code, log) = cluster.wait_for_exit(0);
    assert!(code == Some(1) && log.contains("cannot sync") && log.contains(EIO), "{code:?}: {log}");
    load.wait_for_writes(SOME);

    disk.detach();
    disk.power_on();
    cluster.restart(0);
    cluster.wait_until_served(0);
    load.wait_for_writes(SOME);
    load.finish_and_check(&cluster);
}

#[test]
fn a_value_that_cannot_be_read_fails_only_its_own_reads() {
    let disk = TestDisk::new();
    let instance = Instance::at(&disk.mount.join("data"));
    let server = instance.start();
    let revision = instance.grpc().put("long", &"v".repeat(100_000));
    let replaced = RangeRequest { revision, ..range_request("long", "") };
    instance.grpc().put("long", "");
    instance.grpc().put("short", "1");
    instance.grpc().call_empty::<HeadOnly>(Method::Defragment, &[]).expect("a snapshot");
    server.kill();

    // After a start, replaced long values are only in the snapshot.
    let server = instance.start();
    let client = instance.grpc();
    drop_cache(&instance.data_dir.join("member/snap"));
    lock(&disk.image).fails_reads = true;
    let refusal = client.call(&replaced).expect_err("the value is unreadable");
    assert!(refusal.code == "DATA_LOSS" && refusal.message.contains("\"long\""), "{refusal}");
    assert_eq!(client.range("short", "").kvs[0].value, b"1");
    server.wait_for_log(EIO);

    lock(&disk.image).fails_reads = false;
    server.kill();
    let _server = instance.start();
    assert_eq!(instance.grpc().call(&replaced).expect("the disk works").kvs[0].value.len(), 100_000);
}

#[test]
fn a_log_that_cannot_be_read_ends_the_start_and_is_not_cut() {
    const KEYS: i64 = 100;
    let disk = TestDisk::new();
    let instance = Instance::at(&disk.mount.join("data"));
    let server = instance.start();
    let client = instance.grpc();
    for number in 0..KEYS {
        client.put(&format!("key/{number}"), &"v".repeat(1000));
    }
    server.kill();

    drop_cache(&instance.data_dir.join("member/wal"));
    lock(&disk.image).fails_reads = true;
    let mut refused = instance.spawn();
    let (code, log) = (refused.wait_for_exit().code(), refused.stderr());
    assert!(code == Some(1) && log.contains("/wal/") && log.contains(EIO), "{code:?}: {log}");

    lock(&disk.image).fails_reads = false;
    let _server = instance.start();
    assert_eq!(instance.grpc().range("key/", "key0").count, KEYS);
}
