//! Commands that need no server. With a test in this folder, `cargo test` builds the program before it runs any test.

use std::process::Command;

#[test]
fn an_unknown_command_is_named_in_the_error() {
    let output = Command::new(env!("CARGO_BIN_EXE_ringbench")).arg("fly").output().expect("ringbench runs");
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("'fly'"), "{output:?}");
}
