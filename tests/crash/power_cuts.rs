//! Cuts the power of a server's disk, which loses writes that weren't flushed, and checks that acknowledged writes survive.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use ringd_testkit::disk::{TestDisk, lock, run, text};
use ringd_testkit::v3::{FailoverClient, put_request};
use ringd_testkit::{Client, Instance, wait_for_spare_segment};

use super::common::LastValues;

const CUTS: u64 = 12;
/// The smallest size that mkfs.xfs accepts.
pub const IMAGE_BYTES: u64 = 300 << 20;
const WRITERS: usize = 8;
/// The number of writers that use the v3 API. The rest use the v2 API.
const V3_WRITERS: usize = 3;

/// Writes increasing numbers until a write fails.
fn write_until_failure(port: u16, writer: usize, mut last: LastValues) -> LastValues {
    let Ok(mut client) = Client::open(port) else { return last };
    loop {
        last.sent += 1;
        match client.try_request("PUT", &format!("/v2/keys/power/w{writer}"), &format!("value={}", last.sent)) {
            Ok(response) if matches!(response.status, 200 | 201) => last.acknowledged = last.sent,
            Ok(_) | Err(_) => return last,
        }
    }
}

fn v3_client(port: u16) -> FailoverClient {
    FailoverClient::new(&[SocketAddr::from((Ipv4Addr::LOCALHOST, port))], 0)
}

/// Like [`write_until_failure`], but with the v3 API.
fn put_until_failure(port: u16, writer: usize, mut last: LastValues) -> LastValues {
    let mut client = v3_client(port);
    loop {
        last.sent += 1;
        match client.call(&put_request(&format!("power/w{writer}"), &last.sent.to_string())) {
            Some(_) => last.acknowledged = last.sent,
            None => return last,
        }
    }
}

/// The stored value of a writer.
fn read(instance: &Instance, writer: usize) -> Option<u64> {
    let text = if writer < V3_WRITERS {
        let found = v3_client(instance.client_port).range(&format!("power/w{writer}"), "").expect("a response");
        String::from_utf8(found.kvs.first()?.value.clone()).expect("digits")
    } else {
        let response = instance.request("GET", &format!("/v2/keys/power/w{writer}"), "");
        (response.status == 200).then(|| response.json()["node"]["value"].as_str().expect("a value").to_owned())?
    };
    Some(text.parse().expect("a number"))
}

/// Cuts the power of a server under load, several times.
pub fn check_power_cuts(disk: TestDisk) {
    check_power_cuts_after(disk, CUTS, |_| {});
}

/// Like [`check_power_cuts`]. Before each cut, `maintain` gets the mount point, while the clients write.
pub fn check_power_cuts_after(mut disk: TestDisk, cuts: u64, maintain: impl Fn(&Path)) {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut random = move |below: usize| {
        // Marsaglia's xorshift64. A fixed seed makes runs comparable.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state % below as u64) as usize
    };
    // Frequent snapshots, so that power cuts also interrupt them.
    let mut instance = Instance::at(&disk.mount.join("data"));
    instance.flags = vec!["--snapshot-count=500".to_owned()];
    let mut last = [LastValues::default(); WRITERS];
    let (mut acknowledged, mut lost) = (0, 0);
    for cut in 0..=cuts {
        let server = instance.start();
        for (writer, last) in last.iter_mut().enumerate().filter(|(_, last)| last.acknowledged > 0) {
            let value = read(&instance, writer);
            let value = value.unwrap_or_else(|| panic!("cut {cut}: the value of writer {writer} is lost"));
            assert!(
                (last.acknowledged..=last.sent).contains(&value),
                "cut {cut}: writer {writer} has {value}, acknowledged {}, sent {}",
                last.acknowledged,
                last.sent
            );
            last.acknowledged = value;
        }
        if cut == cuts {
            server.kill();
            break;
        }
        let before: u64 = last.iter().map(|last| last.acknowledged).sum();
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (port, last) = (instance.client_port, last[writer]);
                let write = if writer < V3_WRITERS { put_until_failure } else { write_until_failure };
                std::thread::spawn(move || write(port, writer, last))
            })
            .collect();
        std::thread::sleep(Duration::from_millis(100 + random(350) as u64));
        maintain(&disk.mount);
        std::thread::sleep(Duration::from_millis(20 + random(350) as u64));
        lost += lock(&disk.image).cut(&mut random);
        for (writer, handle) in writers.into_iter().enumerate() {
            last[writer] = handle.join().expect("a writer");
        }
        server.kill();
        disk.detach();
        disk.power_on();
        acknowledged += last.iter().map(|last| last.acknowledged).sum::<u64>() - before;
    }
    assert!(acknowledged > 0, "no write was acknowledged");
    let flushes = lock(&disk.image).flushes;
    println!(
        "{cuts} power cuts, {flushes} flushes, {lost} sectors lost their last version, {acknowledged} writes kept"
    );
}

pub fn btrfs() -> TestDisk {
    TestDisk::formatted(&["mkfs.btrfs", "-q"], IMAGE_BYTES as usize, 512)
}

/// Replaces the snapshot of a mounted btrfs. The next write to each block of the log then goes to a new place.
pub fn snapshot_subvolume(mount: &Path) {
    let snapshot = mount.join("snapshot");
    if snapshot.exists() {
        run("btrfs", &["subvolume", "delete", text(&snapshot)]).expect("the deletion of a snapshot");
    }
    run("btrfs", &["subvolume", "snapshot", "-r", text(mount), text(&snapshot)]).expect("a snapshot");
}

/// Checks that each acknowledgement follows a flush, and that a write needs no second one. A loop device turns FUA into a flush.
pub fn check_flushes(mut disk: TestDisk, flags: &[&str], method: &str) {
    const WRITES: u64 = 200;
    let mut instance = Instance::at(&disk.mount.join("data"));
    instance.flags = flags.iter().map(ToString::to_string).collect();
    let server = instance.start();
    server.wait_for_log(&format!("the log is written with {method}"));
    wait_for_spare_segment(&instance.data_dir);

    let (mut client, flushes) = (instance.connect(), || lock(&disk.image).flushes);
    let (first, syncs) = (flushes(), instance.metric("ringd_syncs_total"));
    for number in 0..WRITES {
        let before = flushes();
        assert_eq!(client.request("PUT", &format!("/v2/keys/k{number}"), "value=1").status, 201);
        assert!(flushes() > before, "write {number} was acknowledged without a flush");
    }

    // No sector survives that was written after the last flush.
    lock(&disk.image).cut(&mut |_| 0);
    let (flushed, synced) = (flushes() - first, (instance.metric("ringd_syncs_total") - syncs) as u64);
    assert!(flushed < synced * 3 / 2, "{flushed} flushes for {synced} syncs");
    server.kill();
    disk.detach();
    disk.power_on();

    let _server = instance.start();
    assert_eq!(instance.request("GET", &format!("/v2/keys/k{}", WRITES - 1), "").status, 200);
}
