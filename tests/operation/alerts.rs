//! The alert rules and the dashboard in `tools/packaging/monitoring`, the list of metrics in the manual, and metrics on which
//! etcd's alerts depend.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Seek as _, Write as _};
use std::path::Path;
use std::process::Command;

use regex::Regex;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::{Instance, Server, free_port, wait_until};
use serde_json::{Value, json};

use crate::{add_learner, samples};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const RULES: &str = "tools/packaging/monitoring/alerts.yml";
const RULE_TESTS: &str = "tests/operation/alerts.test.yml";
const DASHBOARD: &str = "tools/packaging/monitoring/dashboard.json";

fn read(file: &str) -> String {
    fs::read_to_string(Path::new(ROOT).join(file)).expect("a file of the repository")
}

/// Runs a command of promtool that must succeed.
fn promtool(args: &[&str]) {
    let output = Command::new("promtool").args(args).current_dir(ROOT).output().expect("promtool runs");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
}

/// The queries of all panels, with values for Grafana's variables.
fn dashboard_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels").iter().filter(|panel| panel["type"] != "row");
    let targets = panels.flat_map(|panel| panel["targets"].as_array().expect("queries"));
    let queries = targets.map(|target| target["expr"].as_str().expect("an expression"));
    queries
        .map(|query| query.replace("$job", "kv").replace("$instance", ".*").replace("$__rate_interval", "15m"))
        .collect()
}

/// Starts a member that has a certificate and a peer, and has served requests, so that all its metrics have values.
fn used_member(files: &CertificateFiles) -> (Instance, Server) {
    let instance = Instance::with_flags(&[
        "--metrics=extensive",
        &format!("--listen-metrics-urls=https://127.0.0.1:{}", free_port()),
        &format!("--cert-file={}", files.text("good.crt")),
        &format!("--key-file={}", files.text("good.key")),
    ]);
    let server = instance.start();

    assert_eq!(instance.request("PUT", "/v2/keys/a", "value=1").status, 201);
    assert_eq!(instance.request("POST", "/v3/kv/put", r#"{"key":"YQ=="}"#).status, 200);
    assert_eq!(instance.request("POST", "/v3/kv/range", r#"{"key":"YQ==","revision":1000}"#).status, 400);
    add_learner(&instance);
    wait_until("the metrics of the peer", || instance.metrics().contains("etcd_network_active_peers{"));

    (instance, server)
}

#[test]
fn the_alert_rules_pass_their_tests() {
    promtool(&["check", "rules", RULES]);
    promtool(&["test", "rules", RULE_TESTS]);
}

#[test]
fn every_alert_has_a_test_and_is_in_the_manual() {
    let names = |file| -> BTreeSet<String> {
        let name = Regex::new(r"\bRingd[A-Z]\w+").expect("a pattern");
        name.find_iter(&read(file)).map(|found| found.as_str().to_owned()).collect()
    };

    let alerts = names(RULES);
    assert!(!alerts.is_empty());
    assert_eq!(names(RULE_TESTS), alerts);
    assert_eq!(names("tools/manual/src/monitoring.md"), alerts);
}

#[test]
fn a_member_exports_the_metrics_of_the_rules_the_dashboard_and_the_manual() {
    let files = CertificateFiles::new();
    let (instance, _server) = used_member(&files);
    let (text, samples) = (instance.metrics(), samples(&instance));

    let metric = Regex::new(r"\b(ringd|etcd|grpc_server|process)_\w+").expect("a pattern");
    let exported: BTreeSet<&str> = samples.keys().filter_map(|series| series.split('{').next()).collect();
    for name in metric.find_iter(&(read(RULES) + &read(DASHBOARD))) {
        assert!(exported.contains(name.as_str()), "{} is not exported", name.as_str());
    }

    let own_names = |text: &str, start: &str| -> BTreeSet<String> {
        let rows = text.lines().filter_map(|line| line.strip_prefix(start));
        let names = rows.filter_map(|row| row.split([' ', '`']).next());
        names.filter(|name| name.starts_with("ringd_")).map(str::to_owned).collect()
    };
    let mut documented = own_names(&read("tools/manual/src/metrics.md"), "| `");
    // Only a cluster that comes from etcd has these. `tests/replace/status.rs` checks them.
    for name in ["etcd_members", "stage", "way_back_open"] {
        assert!(documented.remove(&format!("ringd_replacement_{name}")), "{name}");
    }
    assert_eq!(own_names(&text, "# TYPE "), documented);
}

/// promtool evaluates the rules and the queries as if Prometheus had received the same metrics for an hour.
#[test]
fn the_rules_and_the_dashboard_work_with_the_metrics_of_a_member() {
    let files = CertificateFiles::new();
    let (instance, _server) = used_member(&files);

    let series = samples(&instance).into_iter().map(|(series, value)| {
        let (name, labels) = series.split_once('{').unwrap_or((&series, "}"));
        // A busy machine can stall the member.
        let value = if name == "ringd_loop_stall_recent_seconds" { 0.0 } else { value };
        json!({"series": format!(r#"{name}{{job="kv",instance="a",{labels}"#), "values": format!("{value}x12")})
    });
    let expect = |query: &str, labels: &str| json!({"expr": query, "eval_time": "40m", "exp_samples": [{"labels": labels, "value": 1}]});
    let has_data = |query: &String| expect(&format!("count({query}) > bool 0"), "{}");
    let mut checks: Vec<Value> = dashboard_queries().iter().map(has_data).collect();
    assert!(checks.len() > 20);
    // Only the learner, which was never started, is a reason for an alert.
    checks.push(expect("count by (alertname) (ALERTS)", r#"{alertname="RingdPeerUnreachable"}"#));

    let test = json!({
        "rule_files": [Path::new(ROOT).join(RULES)],
        "evaluation_interval": "5m",
        "tests": [{"interval": "5m", "input_series": series.collect::<Vec<_>>(), "promql_expr_test": checks}],
    });
    let file = files.path("test.json");
    fs::write(&file, test.to_string()).expect("a scratch file");
    promtool(&["test", "rules", file.to_str().expect("UTF-8")]);
}

#[test]
fn promtool_objects_only_to_names_that_come_from_etcd() {
    let files = CertificateFiles::new();
    let (instance, _server) = used_member(&files);
    let mut input = tempfile::tempfile().expect("a scratch file");
    input.write_all(instance.metrics().as_bytes()).and_then(|()| input.rewind()).expect("a write");

    let output = Command::new("promtool").args(["check", "metrics"]).stdin(input).output().expect("promtool runs");
    let objections = String::from_utf8_lossy(&output.stderr);
    assert!(objections.lines().all(|line| line.starts_with("etcd_") && line.contains("\"_total\"")), "{objections}");
}

#[test]
fn the_manual_lists_all_metrics() {
    const PAGE: &str = "tools/manual/src/metrics.md";
    let page = ringd::metrics::markdown();
    if std::env::var_os("UPDATE_MANUAL").is_some() {
        fs::write(Path::new(ROOT).join(PAGE), &page).expect("the page is writable");
    }

    assert!(read(PAGE) == page, "{PAGE} is outdated: run this test with UPDATE_MANUAL=1");
}

/// etcd's alert for slow calls uses `grpc_server_handling_seconds`, which etcd only has with `--metrics extensive`.
#[test]
fn calls_that_take_long_by_design_have_durations_only_with_extensive_metrics() {
    let calls = [
        ("Lock", "/v3/lock/lock", r#"{"name":"YQ==","lease":1}"#),
        ("Campaign", "/v3/election/campaign", r#"{"name":"Yg==","lease":1}"#),
        ("Compact", "/v3/kv/compaction", r#"{"revision":2,"physical":true}"#),
        ("HashKV", "/v3/maintenance/hashkv", "{}"),
        ("UserAdd", "/v3/auth/user/add", r#"{"name":"a","password":"b"}"#),
    ];
    for level in ["basic", "extensive"] {
        let instance = Instance::with_flags(&["--metrics", level, "--bcrypt-cost=4"]);
        let _server = instance.start();
        assert_eq!(instance.request("POST", "/v3/lease/grant", r#"{"ID":1,"TTL":3600}"#).status, 200);
        for (method, path, body) in calls {
            assert_eq!(instance.request("POST", path, body).status, 200, "{method}");
        }

        let text = instance.metrics();
        let has = |metric: &str, method: &str| text.contains(&format!("{metric}{{grpc_method=\"{method}\""));
        assert!(has("grpc_server_handling_seconds_count", "LeaseGrant"), "{text}");
        for (method, ..) in calls {
            assert!(has("grpc_server_started_total", method), "{method}");
            assert_eq!(has("grpc_server_handling_seconds_count", method), level == "extensive", "{method}");
        }
    }
}
