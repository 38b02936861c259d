//! `ringbench wal` on a disk of its own.

use std::fs;
use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use flate2::Compression;
use flate2::write::DeflateEncoder;
use ringd_testkit::{LoopDisk, build_program, wait_until};
use serde_json::json;

use super::common::ProcessGroup;
use super::ringbench_cases::Load;

/// Returns when the full load has filled a part of the next segment with data that doesn't compress.
fn start(disk: &LoopDisk, flags: &[&str]) -> Load {
    let mut command = Command::new(build_program("ringbench"));
    command.args(["wal", "--quick", "--json", "--samples=4"]).args(flags).arg(&disk.mount);
    let running = ProcessGroup::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));

    let spare = disk.mount.join(format!("ringbench-wal-{}/spare", running.0.id()));
    wait_until("random data", || {
        let (mut start, mut encoder) = (Vec::new(), DeflateEncoder::new(Vec::new(), Compression::fast()));
        fs::File::open(&spare).and_then(|file| file.take(1 << 16).read_to_end(&mut start)).ok();
        encoder.write_all(&start).and_then(|()| encoder.finish()).expect("compression").len() >= 1 << 16
    });
    Load(running)
}

#[test]
fn a_disk_that_stalls_is_rejected() {
    let disk = LoopDisk::new(256 << 20);
    let running = start(&disk, &["--duration=5s", "--require=ringd"]);
    let frozen = disk.freeze();
    std::thread::sleep(Duration::from_secs(1));
    drop(frozen);

    let ended = running.wait();
    let (result, summary) = (&ended.result, &ended.result["summary"]);
    assert_eq!((ended.status.code(), &summary["good_for_ringd"]), (Some(3), &json!(false)), "{ended:?}");
    assert!(summary["verdict"].to_string().contains("it has stalled for"), "{summary}");
    assert!(result["device"].to_string().contains("/dev/loop") && result["file_system"] == "ext4", "{result}");
    assert!(result["date"].is_string() && result["version"] == env!("CARGO_PKG_VERSION"), "{result}");
}

#[test]
fn ctrl_c_prints_the_full_load_without_a_verdict() {
    let disk = LoopDisk::new(256 << 20);
    let ended = start(&disk, &["--duration=10m"]).interrupt();

    ended.assert_failed_with("interrupted; the test's files were removed");
    assert!(ended.result["summary"].is_null() && ended.result["timeline"][0].is_object(), "{ended:?}");
    assert!(
        fs::read_dir(&disk.mount).expect("a mount").all(|entry| entry.expect("a name").file_name() == "lost+found")
    );
}
