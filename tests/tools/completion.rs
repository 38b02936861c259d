//! The shells accept the completion scripts of ringctl.

use super::common::ToolTest;

#[test]
fn completion_scripts_are_valid() {
    let test = ToolTest::new();
    for shell in ["bash", "zsh", "fish"] {
        let script = test.ringctl(&["completion", shell]);
        assert!(script.status.success() && !script.stdout.is_empty(), "{shell}");
        std::fs::write(test.path(shell), &script.stdout).expect("a scratch file");
        let output = test.command(shell, &["-n", shell], &[]).output().expect("the shell runs");
        assert!(output.status.success(), "{shell}: {output:?}");
    }
}
