//! Checks the text of `/metrics`, and that it has everything that etcd's dashboards and alerts need.

use super::scrape::Scrape;
use super::table::render;
use super::*;

fn text(metrics: &Metrics, scrape: &Scrape) -> String {
    let mut out = Vec::new();
    render(&mut out, metrics, scrape);
    String::from_utf8(out).expect("the text is ASCII")
}

#[test]
fn names_are_sorted_and_have_known_prefixes() {
    let names: Vec<_> = table::descriptions().map(|(name, ..)| name).collect();
    assert!(names.is_sorted_by(|a, b| a < b), "{names:?}");
    for name in names {
        assert!(
            ["etcd_", "grpc_server_", "os_fd_", "process_", "ringd_"].iter().any(|prefix| name.starts_with(prefix)),
            "{name}"
        );
    }
}

#[test]
fn names_and_types_are_those_of_etcd() {
    let text = text(
        &Metrics::default(),
        &Scrape { member: "1f".into(), has_leader: true, quota_bytes: u64::MAX, ..Scrape::default() },
    );
    for line in [
        "# TYPE etcd_server_has_leader gauge\netcd_server_has_leader 1\n",
        "\netcd_server_quota_backend_bytes -1\n",
        "# TYPE etcd_server_proposals_committed_total gauge\netcd_server_proposals_committed_total 0\n",
        "# TYPE etcd_server_proposals_failed_total counter\netcd_server_proposals_failed_total 0\n",
        "# TYPE etcd_server_health_success counter\netcd_server_health_success 0\n",
        "# TYPE etcd_disk_wal_write_bytes_total gauge\netcd_disk_wal_write_bytes_total 0\n",
        "etcd_server_id{server_id=\"1f\"} 1\n",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.001\"} 0\n",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"8.192\"} 0\n",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 0\n",
    ] {
        assert!(text.contains(line), "{line}\n{text}");
    }
    assert!(!text.contains("etcd_cluster_version"), "the cluster has no version yet");
}

#[test]
fn exports_counters_and_durations() {
    let metrics = Metrics::default();
    metrics.received(RequestKind::Get);
    metrics.get_served();
    metrics.step(LoopStep::Request, Duration::from_micros(12));
    metrics.step(LoopStep::Turn, Duration::from_millis(2));
    metrics.failed(RequestKind::QuorumGet, 404);
    metrics.failed(RequestKind::QuorumGet, 404);
    let text = text(&metrics, &Scrape::default());
    for line in [
        "etcd_http_received_total{method=\"GET\"} 1\n",
        "etcd_http_failed_total{code=\"404\",method=\"QGET\"} 2\n",
        "etcd_http_successful_duration_seconds_bucket{method=\"GET\",le=\"0.0005\"} 1\n",
        "etcd_http_successful_duration_seconds_count{method=\"GET\"} 1\n",
        "ringd_loop_stall_seconds_bucket{le=\"0.00001\"} 0\n",
        "ringd_loop_stall_seconds_bucket{le=\"0.00002\"} 1\n",
        "ringd_loop_stall_seconds_count 2\n",
        "ringd_loop_stall_longest_seconds{step=\"turn\"} 0.002\n",
        "ringd_loop_stall_longest_seconds{step=\"request\"} 0.000012\n",
        "ringd_loop_stall_recent_seconds 0.002\n",
    ] {
        assert!(text.contains(line), "{line}\n{text}");
    }
    assert!(!text.contains("method=\"PUT\""), "kinds without requests aren't exported");
}

#[test]
fn exports_calls_like_go() {
    let metrics = Metrics::default();
    let name = |method| CallName { service: "etcdserverpb.KV", method, kind: "unary" };
    metrics.calls.begin([name("Put"), name("Range")].into_iter());
    let put = metrics.calls.of(0);
    add(&put.started, 2);
    metrics.calls.count_end(0, 0, Duration::from_millis(7));
    metrics.calls.count_end(0, 11, Duration::ZERO);
    metrics.step(LoopStep::Request, Duration::from_millis(1));
    metrics.step(LoopStep::Request, Duration::from_millis(5));
    let text = text(&metrics, &Scrape::default());
    let labels = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
    for line in [
        format!("grpc_server_started_total{{{labels}}} 2\n"),
        format!("grpc_server_handled_total{{grpc_code=\"OK\",{labels}}} 1\n"),
        format!("grpc_server_handled_total{{grpc_code=\"OutOfRange\",{labels}}} 1\n"),
        format!("grpc_server_handling_seconds_bucket{{{labels},le=\"0.005\"}} 1\n"),
        format!("grpc_server_handling_seconds_count{{{labels}}} 2\n"),
        // The same calls in etcd's histogram, which has other buckets and separates failures.
        "etcd_server_request_duration_seconds_bucket{success=\"true\",type=\"Put\",le=\"0.004\"} 0\n".to_owned(),
        "etcd_server_request_duration_seconds_bucket{success=\"true\",type=\"Put\",le=\"0.008\"} 1\n".to_owned(),
        "etcd_server_request_duration_seconds_bucket{success=\"false\",type=\"Put\",le=\"0.001\"} 1\n".to_owned(),
        "etcd_server_request_duration_seconds_sum{success=\"true\",type=\"Put\"} 0.007\n".to_owned(),
        "etcd_server_request_duration_seconds_sum{success=\"false\",type=\"Put\"} 0.001\n".to_owned(),
    ] {
        assert!(text.contains(&line), "{line}\n{text}");
    }
    assert!(!text.contains("\"Range\""), "methods without calls aren't exported");
}

#[test]
fn long_steps_are_recent_for_up_to_30_seconds() {
    let metrics = Metrics::default();
    metrics.step(LoopStep::Settle, Duration::from_nanos(5));
    metrics.tick(Duration::from_secs(15));
    assert_eq!(metrics.recent_stall(), 5);
    metrics.tick(Duration::from_secs(29));
    assert_eq!(metrics.recent_stall(), 5);
    metrics.tick(Duration::from_secs(30));
    assert_eq!(metrics.recent_stall(), 0);
    assert_eq!(metrics.longest(LoopStep::Settle), 5);
}

#[test]
fn histograms_have_inclusive_bounds() {
    static BOUNDS: [u64; 3] = doubling(4);
    let histogram = Histogram::of_units(&BOUNDS);
    for value in [0, 4, 5, 16, 17, u64::MAX] {
        histogram.observe(value);
    }
    histogram.observe_many(8, 3);
    let proto = histogram.proto();
    let counts: Vec<_> = proto.get_bucket().iter().map(|b| (b.upper_bound(), b.cumulative_count())).collect();
    assert_eq!(counts, [(4.0, 2), (8.0, 6), (16.0, 7)]);
    assert_eq!(proto.get_sample_count(), 9);
}

/// The metrics that etcd's dashboards and alerts use.
const EXPECTED: &str = include_str!("../../tests/operation/etcd_metrics.txt");

/// The text after events of all kinds, so that every metric has values.
fn complete_text() -> String {
    let metrics = Metrics::default();
    metrics.peers.borrow_mut().push(Rc::new(PeerMetrics::new("2b".to_owned())));
    metrics.received(RequestKind::Get);
    metrics.served(RequestKind::Put, Duration::from_millis(1));
    metrics.failed(RequestKind::Put, 412);
    metrics.calls.begin([CallName { service: "etcdserverpb.KV", method: "Range", kind: "unary" }].into_iter());
    add(&metrics.calls.of(0).started, 1);
    metrics.calls.count_end(0, 0, Duration::from_millis(1));
    add(&metrics.client_versions.of(Some(b"3.7"), false), 1);
    metrics.health_checks.count(("readyz", "non_learner"), true);
    let known_members = vec![("1f".to_owned(), true), ("2b".to_owned(), true)];
    text(&metrics, &Scrape { member: "1f".into(), cluster_version: "3.7".into(), known_members, ..Scrape::default() })
}

/// The metrics of an expression, without the suffix of histograms.
fn metric_names(expression: &str) -> Vec<&str> {
    let words = expression.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    let names = words.filter(|word| ["etcd_", "grpc_server_", "process_"].iter().any(|start| word.starts_with(start)));
    names.map(|word| word.strip_suffix("_bucket").unwrap_or(word)).collect()
}

#[test]
fn exports_the_metrics_of_etcds_dashboards_and_alerts() {
    let text = complete_text();
    let (mut metrics, mut none, mut alerts) = (Vec::new(), Vec::new(), 0);
    for line in EXPECTED.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (keyword, rest) = line.split_once(' ').expect("a keyword");
        let (first, rest) = rest.split_once(' ').unwrap_or((rest, ""));
        match keyword {
            "metric" => {
                let mut words = rest.split(' ');
                let name = words.next().expect("a name");
                assert!(text.contains(&format!("# TYPE {name} {first}\n")), "{name} is not a {first}\n{text}");
                let sample = if first == "histogram" { format!("{name}_bucket{{") } else { name.to_owned() };
                let mut samples = text.lines().filter(|line| line.starts_with(&sample));
                let labels: Vec<_> = words.map(|label| format!("{label}=\"")).collect();
                assert!(
                    samples.any(|line| labels.iter().all(|label| line.contains(label))),
                    "{name} has no sample with {labels:?}"
                );
                metrics.push(name);
            }
            "none" => {
                assert!(!rest.is_empty(), "{first} needs a reason");
                assert!(!text.contains(&format!("# TYPE {first} ")), "{first} is exported");
                none.push(first);
            }
            "alert" | "board" => {
                for name in metric_names(rest) {
                    assert!(metrics.contains(&name) || none.contains(&name), "{first} needs {name}");
                }
                alerts += 1;
            }
            other => panic!("unknown keyword {other}"),
        }
    }
    assert!(metrics.len() > 40 && !none.is_empty() && alerts > 10, "{} {alerts}", metrics.len());
}

#[test]
fn extensive_metrics_have_finer_buckets() {
    let metrics = Metrics::default();
    metrics.extend();
    metrics.served(RequestKind::Put, Duration::from_micros(15));
    metrics.get_served();
    metrics.step(LoopStep::Request, Duration::from_micros(5));
    let extensive = text(&metrics, &Scrape::default());
    for line in [
        "ringd_request_duration_seconds_bucket{method=\"PUT\",le=\"0.00001\"} 0\n",
        "ringd_request_duration_seconds_bucket{method=\"PUT\",le=\"0.00002\"} 1\n",
        "ringd_request_duration_seconds_count{method=\"GET\"} 1\n",
        "etcd_http_successful_duration_seconds_count{method=\"PUT\"} 1\n",
    ] {
        assert!(extensive.contains(line), "{line}\n{extensive}");
    }
    assert!(!complete_text().contains("ringd_request_duration_seconds"));
}
