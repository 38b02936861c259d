//! Commands that need no server. With a test in this folder, `cargo test` builds the program before it runs any test.

use std::process::Command;

#[test]
fn completion_scripts_are_printed_for_known_shells() {
    for (shell, is_known) in [("bash", true), ("zsh", true), ("fish", true), ("csh", false)] {
        let output = Command::new(env!("CARGO_BIN_EXE_ringctl")).env_clear().args(["completion", shell]).output();
        let output = output.expect("ringctl runs");
        let has_script = String::from_utf8_lossy(&output.stdout).contains("endpoints");
        assert_eq!((output.status.code(), has_script), (Some(i32::from(!is_known)), is_known), "{shell}");
    }
}
