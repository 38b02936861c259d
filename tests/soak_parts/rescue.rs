//! `ringwal rescue` with a database that fills etcd's default quota.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::process::Command;
use std::time::Duration;

use ringd_testkit::{build_program, scratch_on_disk};

use crate::replace::replacement::Replacement;

const DATABASE_BYTES: u64 = 2_000_000_000;
const MEMORY_KIB_MAX: u64 = 500 << 10;

/// `None` after the end of the process.
fn peak_kib(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.split("VmHWM:").nth(1)?.split_whitespace().next()?.parse().ok()
}

#[test]
fn a_large_database_needs_little_memory_and_shows_its_progress() {
    let mut cluster = Replacement::new(1, &["--snapshot-count=1000", "--quota-backend-bytes=4000000000"]);
    let disk = scratch_on_disk();
    cluster.nodes[0].data_dir = disk.path().join("etcd");
    cluster.start_etcd();
    let (path, client, value) = (cluster.nodes[0].data_dir.clone(), cluster.grpc(0), "x".repeat(60_000));
    let database = path.join("member/snap/db");

    let mut keys = 0;
    while fs::metadata(&database).unwrap().len() < DATABASE_BYTES {
        client.put(&format!("key/{keys}"), &value);
        keys += 1;
    }
    drop(client);
    cluster.stop(0);

    // Without meta pages, the rescue also has to scan the file.
    File::options().write(true).open(&database).unwrap().write_all_at(&[0; 8192], 0).unwrap();
    let [snapshot, out, err] = ["rescued.db", "out", "err"].map(|name| disk.path().join(name));
    let mut command = Command::new(build_program("ringwal"));
    command.arg("rescue").args([&path, &snapshot]);
    let mut child = command.stdout(File::create(&out).unwrap()).stderr(File::create(&err).unwrap()).spawn().unwrap();

    let mut peak = None;
    while child.try_wait().unwrap().is_none() {
        peak = peak.max(peak_kib(child.id()));
        std::thread::sleep(Duration::from_millis(10));
    }

    let [out, err] = [out, err].map(|path| fs::read_to_string(path).unwrap());
    assert!(out.contains("nothing is known to be lost") && out.contains(&format!("with {keys} keys")), "{out}{err}");
    assert!(err.contains("ringwal: writing the snapshot: "), "{err}");

    let peak = peak.expect("the process was seen");
    println!("{keys} keys: {} MiB", peak >> 10);
    assert!(peak < MEMORY_KIB_MAX, "{peak} KiB");
}
