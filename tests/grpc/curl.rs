//! HTTP/2 with curl as the client.

use std::process::Command;

use ringd_testkit::wait_until;

use super::common::{WATCHERS, curl, start};

const READ_A: &str = r#"{"key":"YQ=="}"#;

#[test]
fn the_v2_api_is_served_over_http2() {
    const VALUE_BYTES: usize = 1 << 20;
    let (instance, _server, client) = start(&[]);
    let url = |path: &str| instance.client_url() + path;
    let version = curl(&[&url("/version")]);
    assert!(version.contains("etcdserver") && version.ends_with("\n2 200"), "{version}");

    let compressed = curl(&["-i", "--compressed", &url("/metrics")]);
    let has_leader = compressed.contains("etcd_server_has_leader 1\n");
    assert!(compressed.contains("content-encoding: gzip") && has_leader, "{compressed}");

    // Large requests and responses. The request for `b` has no `Content-Length`.
    let value = "v".repeat(VALUE_BYTES);
    let form = instance.data_dir.with_extension("form");
    std::fs::write(&form, format!("value={value}")).expect("a file");
    let form = format!("@{}", form.display());
    for (key, more) in [("a", &[][..]), ("b", &["-H", "Content-Length:"]), ("c", &[]), ("d", &[])] {
        let put = curl(&[&["-XPUT", "--data-binary", &form, &url(&format!("/v2/keys/d/{key}"))], more].concat());
        assert!(put.contains(&value) && put.ends_with("\n2 201"), "{key}");
    }
    let all = curl(&[&url("/v2/keys/d?recursive=true")]);
    assert!(all.len() > 4 * VALUE_BYTES && all.ends_with("\n2 200"));
    let head = curl(&["-I", &url("/v2/keys/d/a")]);
    assert!(head.contains("x-etcd-index: ") && !head.contains("connection"), "{head}");
    let none = curl(&[&url("/v2/keys/none")]);
    assert!(none.contains("Key not found") && none.ends_with("2 404"), "{none}");

    let watched = url("/v2/keys/w?wait=true");
    std::thread::scope(|scope| {
        let watch = scope.spawn(|| curl(&[&watched]));
        wait_until("the watch to begin", || instance.metric(WATCHERS) == 1.0);
        assert!(curl(&["-XPUT", "-dvalue=now", &url("/v2/keys/w")]).ends_with("2 201"));
        let event = watch.join().expect("a thread");
        assert!(event.contains(r#""value":"now""#) && event.ends_with("2 200"), "{event}");
    });
    // A watch ends with its connection.
    let mut disconnected = Command::new("curl");
    disconnected
        .args(["-sS", "--max-time", "1", "--http2-prior-knowledge", &watched])
        .output()
        .expect("the process runs");
    wait_until("the watch to end", || instance.metric(WATCHERS) == 0.0);
    client.put("v3", "still works");
}

#[test]
fn the_gateway_works_over_http2_and_can_be_disabled() {
    let (mut instance, server, _direct) = start(&[]);
    let url = instance.client_url() + "/v3/kv/range";
    let response = curl(&["-d", READ_A, &url]);
    assert!(response.contains("\"raft_term\"") && response.ends_with("\n2 200"), "{response}");
    server.kill();
    instance.flags.push("--enable-grpc-gateway=false".to_owned());
    let _server = instance.start();
    let response = curl(&["-d", READ_A, &url]);
    assert!(response.starts_with("404 page not found") && response.ends_with("\n2 404"), "{response}");
}

#[test]
fn a_header_sets_the_token_of_a_call_over_http2() {
    let (instance, _server, direct) = start(&[]);
    direct.enable_auth(&[]);
    let header = format!("Grpc-Metadata-Token: {}", direct.log_in("root", "root").expect("a token"));
    let response = curl(&["-H", &header, "-d", READ_A, &(instance.client_url() + "/v3/kv/range")]);
    assert!(response.ends_with("\n2 200"), "{response}");
}
