//! The alert rules and the dashboard in `tools/packaging/monitoring`, the list of metrics in the manual, and metrics on which
//! etcd's alerts depend.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use regex::Regex;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::{Instance, wait_until};

use super::common::samples;
use super::monitoring::{ROOT, read, used_member};

const RULES: &str = "tools/packaging/monitoring/alerts.yml";
const RULE_TESTS: &str = "tests/operation/alerts.test.yml";
const DASHBOARD: &str = "tools/packaging/monitoring/dashboard.json";

/// Only a cluster that comes from etcd has these metrics. `tests/replace` checks them.
const AFTER_ETCD: [&str; 5] = [
    "ringd_replacement_equal_timestamp_seconds",
    "ringd_replacement_etcd_members",
    "ringd_replacement_failed_checks",
    "ringd_replacement_stage",
    "ringd_replacement_way_back_open",
];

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
    wait_until("the first measurement of delays", || instance.metrics().contains("ringd_member_delay_seconds"));
    let (text, samples) = (instance.metrics(), samples(&instance));

    let metric = Regex::new(r"\b(ringd|etcd|grpc_server|process)_\w+").expect("a pattern");
    let mut exported: BTreeSet<&str> = samples.keys().filter_map(|series| series.split('{').next()).collect();
    exported.extend(AFTER_ETCD);
    for name in metric.find_iter(&(read(RULES) + &read(DASHBOARD))) {
        assert!(exported.contains(name.as_str()), "{} is not exported", name.as_str());
    }

    let own_names = |text: &str, start: &str| -> BTreeSet<String> {
        let rows = text.lines().filter_map(|line| line.strip_prefix(start));
        let names = rows.filter_map(|row| row.split([' ', '`']).next());
        names.filter(|name| name.starts_with("ringd_")).map(str::to_owned).collect()
    };
    let mut documented = own_names(&read("tools/manual/src/metrics.md"), "| `");
    for name in AFTER_ETCD {
        assert!(documented.remove(name), "{name}");
    }
    assert_eq!(own_names(&text, "# TYPE "), documented);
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
        let instance = Instance::with_flags(&["--metrics", level]);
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
