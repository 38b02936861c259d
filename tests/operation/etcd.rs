//! Compares flags and the errors for invalid settings with those of a real etcd.

use ringd_testkit::{etcd_program, scratch};

use super::starts::{RunResult, check_unusual_settings, etcd_flags, ringd, run};

/// The flags in the output of `etcd --help` of version 3.4.23, with their defaults.
const ETCD_FLAGS: &str = include_str!("etcd-flags.txt");

#[test]
fn the_list_of_flags_is_that_of_etcd() {
    let help = run(etcd_program().to_str().expect("UTF-8"), scratch().path(), &["--help"], &[]);
    assert_eq!(etcd_flags(&(help.out + &help.err)), etcd_flags(ETCD_FLAGS), "tests/operation/etcd-flags.txt");
}

/// The error message, without the prefix of log lines, and with the name of the program replaced.
fn error_message(result: &RunResult) -> String {
    let all = format!("{}\n{}", result.err, result.out);
    let lines = || all.lines().filter(|line| !line.is_empty() && !line.starts_with("[WARNING]"));
    let line = lines().find(|line| line.contains(" E | ") || line.contains(" C | ")).or_else(|| lines().next());
    let line = line.unwrap_or_default();
    let text = line.split_once(" | ").and_then(|(_, rest)| rest.split_once(": ")).map_or(line, |(_, text)| text);
    text.replace("etcd --help", "ringd --help")
}

#[test]
fn invalid_settings_get_the_errors_of_etcd() {
    let scratch = scratch();
    std::fs::write(scratch.path().join("slow.yml"), "heartbeat-interval: 500\n").expect("a file");
    let none: &[(&str, &str)] = &[];
    for (args, variables) in [
        (&["--nope"][..], none),
        (&["--name"], none),
        (&["---name=x"], none),
        (&["extra"], none),
        (&["--heartbeat-interval", "abc"], none),
        (&["--enable-v2=maybe"], none),
        (&["--proxy", "foo"], none),
        (&["--discovery-fallback", "foo"], none),
        (&["--initial-cluster-state", "foo"], none),
        (&["--listen-metrics-urls", "foo"], none),
        (&["--cors", "foo"], none),
        (&["--election-timeout", "400"], none),
        (&["--election-timeout", "60000"], none),
        (&["--heartbeat-interval", "0"], none),
        (&["--listen-client-urls", "http://127.0.0.1:1"], none),
        (&["--listen-peer-urls", "http://foo.bar:1"], none),
        (&["--initial-advertise-peer-urls", "http://:1"], none),
        (&["--initial-cluster", "a=http://127.0.0.1:1", "--discovery", "http://127.0.0.1:1/t"], none),
        (&["--discovery-srv", "example.org", "--discovery", "http://127.0.0.1:1/t"], none),
        (&["--logger", "zap", "--log-outputs", "default,stdout"], none),
        (&["--quota-backend-bytes", "many"], none),
        (&["--snapshot", "5"], none),
        (&["--config-file", "missing.yml"], none),
        (&["--config-file", "slow.yml"], none),
        (&["--name", "x", "--config-file", "slow.yml"], &[("ETCD_NAME", "y")]),
        (&[], &[("ETCD_CONFIG_FILE", "missing.yml"), ("ETCD_HEARTBEAT_INTERVAL", "abc")]),
        (&["--name", "x"], &[("ETCD_NAME", "y")]),
        (&[], &[("ETCD_HEARTBEAT_INTERVAL", "abc")]),
    ] {
        let (ours, theirs) = (ringd(scratch.path(), args, variables), run("etcd", scratch.path(), args, variables));
        assert_eq!(error_message(&ours), error_message(&theirs), "{args:?} {variables:?}");
        assert_eq!(ours.code, theirs.code, "{args:?} {variables:?}");
    }
}

#[test]
fn etcd_accepts_the_same_unusual_settings() {
    check_unusual_settings(&etcd_program());
}
