//! Tests which failed tests `.ci/run` repeats.

use std::fs;
use std::path::Path;
use std::process::Command;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Runs `with_retry` of `.ci/run` for a script that fails this often. Returns whether it succeeded, and the number of attempts.
fn ci_attempts(script: &str, failures: usize) -> (bool, usize) {
    let commands = r#"
        set -euo pipefail
        logs=$(mktemp -d)
        trap 'rm -r "$logs"' EXIT
        attempt() { echo attempt && ((FAILURES-- <= 0)); }
        source <(sed -n '/^with_retry() {$/,/^}$/p' .ci/run)
        with_retry attempt "$0""#;
    let mut bash = Command::new("bash");
    bash.args(["-c", commands, script]).env("FAILURES", failures.to_string()).current_dir(root());
    let output = bash.output().expect("bash runs");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).lines().filter(|line| *line == "attempt").count())
}

#[test]
fn ci_repeats_only_listed_tests_and_only_once() {
    let list = fs::read_to_string(root().join(".ci/retries")).unwrap();
    for line in list.lines().filter(|line| !line.starts_with('#')) {
        let (script, _cause) = line.split_once(' ').expect("a path and a cause");
        assert!(root().join(script).exists(), ".ci/retries names {script}");
        assert_eq!([0, 1, 2].map(|failures| ci_attempts(script, failures)), [(true, 1), (true, 2), (false, 2)]);
    }
    assert_eq!(ci_attempts("tests/memory/control_groups.py", 0), (false, 0));
}
