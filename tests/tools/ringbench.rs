//! `ringbench` with a server over TLS, and with the load of a Kubernetes cluster.

use std::process::{Command, Stdio};

use ringd_testkit::{Instance, build_program, free_port, wait_until};
use serde_json::{Value, json};

use super::common::ProcessGroup;

#[test]
fn large_values_are_written_and_read_over_tls() {
    let (mut instance, port) = (Instance::new(), free_port());
    let listen = format!("--listen-client-urls={},https://127.0.0.1:{port}", instance.server_url());
    instance.flags = vec!["--auto-tls".to_owned(), listen];
    let _server = instance.start();
    let mut command = Command::new(build_program("ringbench"));
    // Before the measurement, ringbench writes each key once.
    command.args(["get", "--clients=2", "--key-space=4", "--value-size=1000000", "--warmup=0", "--duration=10ms"]);
    command.arg(format!("--target=https://127.0.0.1:{port}"));
    command.arg("--cacert").arg(instance.data_dir.join("fixtures/client/cert.pem"));
    let output = command.output().expect("ringbench runs");
    let keys = instance.request("GET", "/v2/keys/ringbench", "").json();
    assert_eq!(keys["node"]["nodes"].as_array().map(Vec::len), Some(4), "{output:?}");

    // Each response has many TLS records. A client that stops reading in one of them never gets further responses.
    let mut command = Command::new(build_program("ringbench"));
    command.args(["v3", "list", "--clients=1", "--key-space=100", "--value-size=13500", "--duration=600s"]);
    command.arg(format!("--target=https://127.0.0.1:{port}"));
    command.arg("--cacert").arg(instance.data_dir.join("fixtures/client/cert.pem"));
    let _ringbench = ProcessGroup::spawn(command.stdout(Stdio::null()));
    let lists = r#"grpc_server_started_total{grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    wait_until("20 lists", || instance.metric(lists) >= 20.0);
}

#[test]
fn several_writers_reach_all_watched_prefixes() {
    let instance = Instance::new();
    let _server = instance.start();
    let ringbench = |writers| {
        let mut command = Command::new(build_program("ringbench"));
        command.args(["v3", "prefixes", "--clients=2", "--streams=5", "--duration=600s", "--writers", writers]);
        command.args(["--target", &instance.client_url()]).stdout(Stdio::null());
        command
    };

    let refused = ringbench("11").output().expect("ringbench runs");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("a stream for each writer"), "{refused:?}");

    let _ringbench = ProcessGroup::spawn(&mut ringbench("3"));
    wait_until("a key below each prefix", || instance.grpc().range("/", "0").count == 10);
}

#[test]
fn kubernetes_requests_succeed_and_leave_the_objects_of_all_nodes() {
    let instance = Instance::new();
    let _server = instance.start();
    let mut command = Command::new(build_program("ringbench"));
    command.args(["kubernetes", "--nodes=60", "--pods-per-node=2", "--pod-lifetime=10s", "--json"]);
    command.args(["--warmup=0", "--duration=3s"]).arg(format!("--target={}", instance.server_url()));
    let output = command.args(["--compaction-interval=1s", "--restart-apiserver"]).output().expect("ringbench runs");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!((&report["nodes"], &report["pods"]), (&json!(60), &json!(120)));
    // On a busy machine, requests may time out, or read a revision that was compacted meanwhile. But no write may fail
    // with a revision conflict (409).
    assert_eq!(report["errors"]["by_status"]["409"], Value::Null, "{report}");
    let groups = report["groups"].as_object().expect("groups");
    assert_eq!(groups.len(), 7);
    assert!(groups.values().all(|group| group["requests"] != 0), "{report}");
    assert!(report["watch_delay_us"]["max"] != 0.0, "{report}");
    let client = instance.grpc();
    for (directory, objects) in [("leases", 60), ("minions", 60)] {
        let keys = client.range(&format!("/registry/{directory}/"), &format!("/registry/{directory}0"));
        assert_eq!(keys.count, objects, "{directory}");
    }
    // A second run is refused, because existing keys could be the data of a real cluster.
    let output = command.output().expect("ringbench runs");
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && message.contains("the test needs a new server without data"), "{message}");
}
