//! What the programs print to a terminal if names, keys and values contain commands for it.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_testkit::wait_until;
use serde_json::{Value, json};

use super::common::{RINGCTL, RINGWAL, ToolTest, text};

/// Each kind of harmful character, and a line break before the word `forged`.
const HOSTILE: &str = "a\x1b]0;x\x07\x1b[32m\u{9b}\x7f\r\u{202e}\u{2066}\u{200f}\u{61c}\u{2028}\u{2029}\nforged";
const V3: (&str, &str) = ("ETCDCTL_API", "3");

/// Runs a program at a terminal without colours, and returns what the terminal receives. The shell replaces `$H` in the
/// arguments by [`HOSTILE`].
fn at_terminal(test: &ToolTest, program: &Path, arguments: &str, env: &[(&str, &str)]) -> String {
    let line = format!("exec {} {arguments}", program.display());
    let env = [env, &[("H", HOSTILE), ("NO_COLOR", "1")]].concat();
    test.terminal(&line, 200, &env).finish().1.replace("\r\n", "\n")
}

/// Checks that the output has [`HOSTILE`] in a harmless form. Only a value may have several lines.
fn check(what: &str, output: &str, has_value: bool) {
    let harmful = |c: char| HOSTILE.contains(c) && !c.is_ascii_graphic() && c != '\n';
    assert!(output.contains("forged") && !output.contains(harmful), "{what}: {output:?}");
    assert!(has_value || !output.contains("\nforged"), "{what}: {output:?}");
}

fn percent_encoded(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02x}")).collect()
}

/// A server with [`HOSTILE`] in its keys, values, users and roles. The keys `plain` have it only in their values.
fn hostile_server() -> ToolTest {
    let test = ToolTest::new();
    let mut client = test.instance.connect();
    let (encoded, base64) = (percent_encoded(HOSTILE), STANDARD.encode(HOSTILE));
    let mut send = |method: &str, path: &str, body: &str| {
        let status = client.request(method, path, body).status;
        assert!(matches!(status, 200 | 201), "{path}: {status}");
    };
    send("PUT", &format!("/v2/keys/{encoded}"), "value=1");
    send("PUT", "/v2/keys/plain", &format!("value={encoded}"));
    for (path, body) in [
        ("lease/grant", json!({"ID": 1, "TTL": 3600})),
        ("kv/put", json!({"key": base64, "value": "MQ==", "lease": 1})),
        ("kv/put", json!({"key": STANDARD.encode("plain"), "value": base64})),
        ("auth/user/add", json!({"name": HOSTILE, "options": {"no_password": true}})),
        ("auth/role/add", json!({"name": HOSTILE})),
        ("auth/user/grant", json!({"user": HOSTILE, "role": HOSTILE})),
        ("auth/role/grant", json!({"name": HOSTILE, "perm": {"key": base64}})),
    ] {
        send("POST", &format!("/v3/{path}"), &body.to_string());
    }
    test
}

#[test]
fn ringctl_escapes_text_only_for_terminals() {
    let test = hostile_server();
    let v2 = |arguments: &str| {
        at_terminal(&test, &RINGCTL, &format!("--timeout 60s --total-timeout 60s {arguments}"), &[("ETCDCTL_API", "2")])
    };
    let v3 = |arguments: &str| at_terminal(&test, &RINGCTL, &format!("--command-timeout 60s {arguments}"), &[V3]);
    for arguments in [
        "ls",
        "-o json ls",
        r#"-o extended get "$H""#,
        r#"get "$H/below""#,
        r#"get "missing$H""#,
        "watch --recursive --after-index 1 /",
        "log /",
        "-o json log /",
        r#"user get "$H""#,
        r#"member remove "$H""#,
        r#""$H""#,
    ] {
        check(arguments, &v2(arguments), false);
    }
    for arguments in [
        "get --prefix a",
        "get --prefix '' -w fields",
        "lease timetolive 1 --keys",
        "user list",
        "user list -w json",
        r#"user get "$H""#,
        r#"user get "$H" --detail"#,
        "role list",
        r#"role revoke-permission "$H" "$H""#,
        r#"user passwd "$H""#,
        "log --prefix ''",
        "log --prefix '' -p",
        r#"snapshot status "$H""#,
    ] {
        // `script` never ends the input of a prompt.
        check(arguments, &v3(&format!("{arguments} </dev/null")), false);
    }
    for output in [v2("get plain"), v2("show plain --at 0s"), v3("get plain"), v3("get plain -w protobuf")] {
        check("a value", &output, true);
        assert!(output.contains("\\u2029\nforged"), "{output:?}");
    }

    let users: Value = serde_json::from_str(&v3("user list -w json")).expect("escaped JSON is JSON");
    assert_eq!(users["users"], json!([HOSTILE]));
    for arguments in [&["user", "list"][..], &["get", "plain", "--print-value-only"]] {
        let output = test.command(super::common::PATIENT_RINGCTL, arguments, &[V3]).output().expect("ringctl runs");
        assert_eq!(text(&output.stdout), format!("{HOSTILE}\n"));
    }
}

#[test]
fn urls_of_members_and_hot_prefixes_are_escaped() {
    let test = ToolTest::with_flags(&["--advertise-client-urls=http://a\u{2066}forged:1"]);
    let mut client = test.instance.connect();
    for arguments in ["member list", "cluster-health", "member list -w table", "top --once --json --no-sync"] {
        check(arguments, &at_terminal(&test, &RINGCTL, arguments, &[]), false);
    }
    wait_until("a hot prefix", || {
        for _ in 0..64 {
            client.request("PUT", &format!("/v2/keys/{}/k", percent_encoded(HOSTILE)), "value=1");
        }
        text(&test.ringctl(&["--no-sync", "top", "--once"]).stdout).contains("forged")
    });
    check("top", &at_terminal(&test, &RINGCTL, "--no-sync top --once", &[]), false);
}

#[test]
fn ringwal_escapes_text_only_for_terminals() {
    let test = hostile_server();
    let dir = test.instance.data_dir.to_str().expect("UTF-8");
    // Without `PATH`, there is no pager that waits for keys.
    let ringwal = |arguments: &str| {
        let arguments = format!("PATH=/nowhere {} {}", RINGWAL.display(), arguments.replace("DIR", dir));
        at_terminal(&test, Path::new("env"), &arguments, &[])
    };
    wait_until("the commit of all changes", || ringwal("show DIR plain --api 3").contains("forged"));
    for arguments in [
        "ls DIR",
        "ls DIR --json",
        "log DIR",
        "log DIR --json",
        "blame DIR",
        "diff DIR 1 0s --patch",
        "top DIR",
        "dump DIR",
        "dump DIR --json",
        r#"stat "$H""#,
    ] {
        check(arguments, &ringwal(arguments), false);
    }
    for arguments in ["show DIR /plain --api 2", "show DIR plain --api 3", r#""$H""#] {
        check(arguments, &ringwal(arguments), true);
    }
    let piped = test.command(&*RINGWAL, &["show", dir, "plain", "--api", "3"], &[]).output().expect("ringwal runs");
    assert_eq!(text(&piped.stdout), format!("{HOSTILE}\n"));
}

#[test]
fn ringd_and_ringbench_escape_their_messages() {
    let test = ToolTest::new();
    let (ringd, ringbench) = (Path::new(env!("CARGO_BIN_EXE_ringd")), ringd_testkit::build_program("ringbench"));
    check("a flag", &at_terminal(&test, ringd, r#""--$H""#, &[]), true);
    check("a command", &at_terminal(&test, &ringbench, r#""$H""#, &[]), true);
    check("a path", &at_terminal(&test, &ringbench, r#"wal "$H/missing""#, &[]), false);

    // The start fails, because the certificate is missing.
    let start = r#"--listen-client-urls unixs://c:0 --advertise-client-urls unixs://c:0 --listen-peer-urls unix://p:0"#;
    for log in ["", "--logger zap", "--logger capnslog", "--log-outputs /dev/tty"] {
        let arguments = format!(r#"{start} --cert-file "$H" --key-file "$H" {log}"#);
        check(&arguments, &at_terminal(&test, ringd, &arguments, &[]), false);
    }
}
