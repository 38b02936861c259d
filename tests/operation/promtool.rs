//! Checks the alert rules, the dashboard and the metrics with Prometheus' own tool.

use std::fs;
use std::io::{Seek as _, Write as _};
use std::path::Path;
use std::process::Command;

use ringd_testkit::authority::CertificateFiles;
use serde_json::{Value, json};

use super::common::samples;
use super::monitoring::{ROOT, read, used_member};

const RULES: &str = "tools/packaging/monitoring/alerts.yml";
const RULE_TESTS: &str = "tests/operation/alerts.test.yml";
const DASHBOARD: &str = "tools/packaging/monitoring/dashboard.json";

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

#[test]
fn the_alert_rules_pass_their_tests() {
    promtool(&["check", "rules", RULES]);
    promtool(&["test", "rules", RULE_TESTS]);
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
