//! The files in `tools/packaging/monitoring`, and a member that has all metrics.

use std::fs;
use std::path::Path;

use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::{Instance, Server, free_port, wait_until};

use super::common::add_learner;

pub const ROOT: &str = env!("CARGO_MANIFEST_DIR");

pub fn read(file: &str) -> String {
    fs::read_to_string(Path::new(ROOT).join(file)).expect("a file of the repository")
}

/// Starts a member that has a certificate and a peer, and has served requests, so that all its metrics have values.
pub fn used_member(files: &CertificateFiles) -> (Instance, Server) {
    let instance = Instance::with_flags(&[
        "--metrics=extensive",
        "--ringd-quota-prefix=/limited/=1MiB",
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
