//! Commands that need no server. With a test in this folder, `cargo test` builds the program before it runs any test.

use std::process::Command;

#[test]
fn an_unknown_command_is_named_in_the_error() {
    let output = Command::new(env!("CARGO_BIN_EXE_ringbench")).arg("fly").output().expect("ringbench runs");
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("'fly'"), "{output:?}");
}

#[test]
fn the_measurement_of_a_disk_ends_with_a_verdict() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringbench"));
    let output = command.args(["wal", "--quick", "--samples=2"]).arg(dir.path()).output().expect("ringbench runs");

    let text = String::from_utf8_lossy(&output.stdout);
    let [.., ringd, etcd] = text.lines().collect::<Vec<_>>()[..] else { panic!("{output:?}") };
    assert!(ringd.contains("good enough for ringd: ") && etcd.contains("good enough for etcd: "), "{output:?}");
}
