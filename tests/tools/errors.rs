//! Errors of `ringctl`. They begin with the text of etcdctl. The server's own explanation follows, and at a terminal
//! also advice.

use std::path::Path;
use std::process::Command;

use super::common::{PATIENT_RINGCTL, RINGCTL};
use super::error_cases::{check_errors, start_server};

#[test]
fn errors_begin_with_the_text_of_etcdctl_and_add_the_explanation_of_the_server() {
    check_errors(Path::new(PATIENT_RINGCTL), true);
}

/// Runs a command at a terminal, and returns everything that the terminal receives.
fn at_terminal(endpoint: &str, command: &str) -> String {
    let line = format!("exec {PATIENT_RINGCTL} --no-sync --endpoints {endpoint} {command}");
    let configure = |shell: &mut Command| {
        shell.env("RINGCTL_PROGRAM", &*RINGCTL).env_remove("ETCDCTL_API");
    };
    ringd_testkit::Terminal::start(&line, 200, configure).finish().1
}

#[test]
fn errors_at_a_terminal_escape_control_characters_and_give_advice() {
    let error = |status: &str, code: u32, message: &str, cause: &str| {
        format!(
            "HTTP/1.1 {status} X\r\n\r\n{{\"errorCode\":{code},\"message\":\"{message}\",\"cause\":\"{cause}\",\"index\":7}}"
        )
    };
    let exists = start_server(&error("412", 105, "Key already exists", "/a"));
    let output = at_terminal(&exists, "mk /a 1");
    // The color codes are outside the sentence.
    assert!(output.contains("Error:  105: Key already exists (/a) [7]") && output.contains("\x1b[31m"), "{output:?}");

    let with_controls = start_server(&error("404", 100, "Key not found", "/\\u001b]0;mine\\u0007\\u001b[2J\\u009b2J"));
    let output = at_terminal(&with_controls, "get /a");
    assert!(output.contains(r"(/\u001b]0;mine\u0007\u001b[2J\u009b2J) [7]"), "{output:?}");

    for (cause, advice) in [
        ("etcdserver: mvcc: database space exceeded", "--quota-backend-bytes"),
        ("etcdserver: no space left for the write-ahead log", "disk of the member is full"),
        ("etcdserver: no leader", "ringctl cluster-health"),
        ("etcdserver: too many requests", "try again"),
    ] {
        let output = at_terminal(&start_server(&error("500", 300, "Raft Internal Error", cause)), "set /a 1");
        let (before, after) = output.split_once(cause).unwrap_or_else(|| panic!("{cause}: {output:?}"));
        assert!(before.contains("has no leader") && after.contains(advice), "{advice}: {output:?}");
    }
    let output = at_terminal(&exists.replace("http", "https"), "get /a");
    assert!(output.contains("begin the endpoint with http://"), "{output:?}");
}
