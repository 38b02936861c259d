//! `--ringd-history-retention`: the key history outlasts the files that recovery needs.

use std::process::Command;

use ringd_testkit::{Instance, scratch, wait_until};

use super::common::{RINGWAL, all_text, ringctl, ringctl_with};

const OLD_VALUE: &str = "the-old-value";

fn has_file(instance: &Instance, directory: &str, suffix: &str) -> bool {
    let files = std::fs::read_dir(instance.data_dir.join("member").join(directory)).expect("a directory");
    files.flatten().any(|file| file.file_name().to_string_lossy().ends_with(suffix))
}

/// Changes `/a` in the revisions 2 and 3, and writes until recovery no longer needs their segment.
fn write_history(instance: &Instance) {
    ringctl_with(instance, "3", &["put", "/a", OLD_VALUE]);
    ringctl_with(instance, "3", &["put", "/a", "second"]);

    let filler = format!("value={}", "x".repeat(1 << 20));
    wait_until("a second segment", || {
        assert!(instance.request("PUT", "/v2/keys/filler?noValueOnSuccess=true", &filler).status < 300);
        !ringd_testkit::tail_segment(&instance.data_dir).to_string_lossy().ends_with("-0000000000000001.wal")
    });
    for value in ["third", "fourth"] {
        ringctl_with(instance, "3", &["put", "/a", value]);
        ringctl_with(instance, "3", &["defrag"]);
    }
    wait_until("history files", || has_file(instance, "wal", ".history") && has_file(instance, "snap", ".history"));
}

#[test]
fn all_programs_read_the_history_until_it_expires() {
    let mut instance = Instance::new();
    let server = instance.start();
    write_history(&instance);
    server.kill();

    let data_dir = instance.data_dir.display().to_string();
    let show = |directory: &str, options: &[&str]| {
        all_text(&Command::new(&*RINGWAL).args(["show", directory, "/a"]).args(options).output().expect("ringwal runs"))
    };
    assert!(show(&data_dir, &["--at=rev:2"]).contains(OLD_VALUE));

    let scratch = scratch();
    let copy = scratch.path().join("copy").display().to_string();
    let output = ringctl("2", &["backup", "--data-dir", &data_dir, "--backup-dir", &copy, "--at", "rev:2"]);
    assert!(output.status.success() && show(&copy, &[]).contains(OLD_VALUE), "{output:?}");

    let server = instance.start();
    wait_until("the size of the history", || instance.metric("ringd_history_bytes") > 0.0);
    assert!(instance.metric("ringd_history_limit_bytes") >= instance.metric("ringd_history_bytes"));
    assert!(ringctl_with(&instance, "3", &["log", "/a"]).contains(OLD_VALUE));
    assert!(ringctl_with(&instance, "3", &["show", "/a", "--at=rev:2"]).contains(OLD_VALUE));
    server.kill();

    instance.flags.push("--ringd-history-retention=1s".to_owned());
    let _server = instance.start();
    wait_until("the expiry", || !has_file(&instance, "wal", ".history") && !has_file(&instance, "snap", ".history"));
    assert!(!ringctl_with(&instance, "3", &["log", "/a"]).contains(OLD_VALUE));
}

#[test]
fn an_erasure_removes_history_files_and_keeps_their_later_changes() {
    let instance = Instance::new();
    let _server = instance.start();
    write_history(&instance);

    ringctl_with(&instance, "3", &["erase-history", "--before=rev:3", "--yes"]);
    let found = Command::new("grep").args(["-rlF", OLD_VALUE]).arg(&instance.data_dir).output().expect("grep runs");
    assert!(found.stdout.is_empty(), "{found:?}");

    ringctl_with(&instance, "3", &["put", "/a", "fifth"]);
    ringctl_with(&instance, "3", &["defrag"]);
    let log = ringctl_with(&instance, "3", &["log", "/a"]);
    assert!(["third", "fourth", "fifth"].iter().all(|value| log.contains(value)), "{log}");
}

#[test]
fn a_time_without_a_unit_is_rejected() {
    let mut server = Instance::with_flags(&["--ringd-history-retention=24"]).spawn();
    assert!(!server.wait_for_exit().success());
    server.wait_for_log("unit");
}
