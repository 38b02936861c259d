//! Large request bodies: the memory for them is limited, and a request that will be refused is refused before its body
//! is received.

use std::io::Write as _;

use ringd_testkit::cluster::Cluster;
use ringd_testkit::transport::translates_to_http2;
use ringd_testkit::{Client, HttpResponse, Instance, PATIENCE, connect_from, form_head, transport, wait_until};

use super::common::{FORM, ROOT, proxy_of, put, send, start_with_users, status};
use super::permissions::{ANN, NOBODY, WRONG};

/// The default limit for the body of a v2 request.
const BODY_BYTES: usize = 10 << 20;
/// `--ringd-bodies-bytes`, in tests of that limit.
const MEMORY_LIMIT: [&str; 2] = ["--ringd-bodies-bytes", "1000000"];

#[test]
fn incomplete_bodies_share_a_memory_limit() {
    let instance = Instance::with_flags(&MEMORY_LIMIT);
    let _server = instance.start();
    let begin = |bytes: usize| {
        let mut client = instance.connect();
        client.send(form_head("PUT", "/v2/keys/b", bytes) + "value=");
        client
    };
    let mut first = begin(700_006);
    first.send("x".repeat(600_000));
    let _without_a_body = begin(900_006);
    wait_until("the received part of the body to be counted", || instance.metric("ringd_bodies_bytes") >= 600_000.0);
    let mut second = begin(700_006);
    second.send("x".repeat(600_000));
    wait_until("the second body to exceed the limit", || instance.metric("ringd_bodies_bytes") >= 1_200_000.0);
    assert_eq!(instance.request("PUT", "/v2/keys/small", "value=1").status, 201, "small bodies don't count");

    let third = begin(700_006);
    std::thread::scope(|scope| {
        let complete = |mut client: Client, bytes: usize| {
            scope.spawn(move || {
                client.send("x".repeat(bytes));
                assert_eq!(client.receive().status / 100, 2);
                assert_eq!(status(&mut client, "/v2/keys/small"), 200);
            });
        };
        complete(third, 700_000);
        wait_until("the third body to wait", || instance.metric("ringd_memory_waits_total") > 0.0);
        complete(first, 100_000);
        complete(second, 100_000);
    });
    assert_eq!((instance.metric("ringd_bodies_bytes"), instance.metric("ringd_bodies_refused_total")), (0.0, 0.0));
}

#[test]
fn the_body_of_a_waiting_watch_does_not_count_for_the_memory_limit() {
    let instance = Instance::with_flags(&MEMORY_LIMIT);
    let _server = instance.start();
    let mut watcher = instance.connect();
    let body = "x".repeat(700_000);
    let watch = format!("GET /v2/keys/w?wait=true HTTP/1.1\r\nHost: x\r\nContent-Length: 700000\r\n\r\n{body}");
    watcher.send(watch);
    wait_until("the watch to begin", || instance.metric("etcd_debugging_store_watchers") == 1.0);
    assert_eq!(instance.metric("ringd_bodies_bytes"), 0.0);
    let mut other = instance.connect();
    assert_eq!(put(&mut other, "/other", &format!("value={body}")).status, 201);
    assert_eq!(put(&mut other, "/w", "value=1").status, 201);
    assert_eq!(watcher.receive().status, 200);
    assert_eq!(status(&mut watcher, "/v2/keys/w"), 200, "the connection stays open after the event");
}

#[test]
fn the_body_of_a_request_that_waits_for_a_quorum_counts_for_the_memory_limit() {
    let mut cluster = Cluster::new(2, &[]).started();
    cluster.kill(1);
    let body = "x".repeat(700_000);
    let read = format!("GET /v2/keys/?quorum=true HTTP/1.1\r\nHost: x\r\nContent-Length: 700000\r\n\r\n{body}");
    let mut client = Client::connect(cluster.nodes[0].address(), PATIENCE).expect("a connection");
    client.send(&read);
    // An incomplete request counts, too, but with fewer bytes.
    wait_until("the whole request to count", || cluster.metric(0, "ringd_bodies_bytes") >= read.len() as f64);
}

#[test]
fn limits_for_bodies_apply_to_http2_with_tls() {
    let tests = [
        "limits::bodies::incomplete_bodies_share_a_memory_limit",
        "limits::bodies::the_body_of_a_waiting_watch_does_not_count_for_the_memory_limit",
        "limits::bodies::endpoints_with_small_requests_refuse_large_bodies",
        "limits::bodies::requests_without_permission_are_refused_before_their_body",
    ];
    transport::repeat("http2-tls", &tests);
}

#[test]
fn incomplete_bodies_of_one_address_do_not_block_other_addresses() {
    if translates_to_http2() {
        return;
    }
    const LIMIT: [&str; 2] = ["--ringd-bodies-bytes", "4000000"];
    let begin = |port| {
        let mut body = connect_from([127, 0, 0, 2], port).expect("a connection");
        let part = form_head("PUT", "/v2/keys/a", 2_000_000) + &"x".repeat(1_500_000);
        body.write_all(part.as_bytes()).expect("the server reads");
        body
    };
    let complete = format!("value={}", "y".repeat(1_000_000));

    let member = Instance::with_flags(&LIMIT);
    let _server = member.start();
    // The last of these bodies exceeds the limit, and none is ever completed.
    let incomplete = [1.0, 2.0, 3.0].map(|count| {
        let body = begin(member.client_port);
        wait_until("the body to count", || member.metric("ringd_bodies_bytes") >= count * 1_500_000.0);
        body
    });
    assert_eq!(member.request("PUT", "/v2/keys/b", &complete).status, 201);
    assert!(member.metric("ringd_bodies_refused_total") > 0.0);
    drop(incomplete);

    let (proxy, server) = proxy_of(&member, &LIMIT);
    let _incomplete = [proxy.client_port; 3].map(begin);
    wait_until("an incomplete body to be rejected", || {
        assert_eq!(proxy.request("PUT", "/v2/keys/b", &complete).status, 200);
        server.stderr().contains("rejected a large request body")
    });
}

#[test]
fn bodies_above_max_request_bytes_are_refused() {
    let instance = Instance::with_flags(&["--max-request-bytes", "2000"]);
    let _server = instance.start();
    let mut client = instance.connect();
    assert_eq!(put(&mut client, "/a", &format!("value={}", "x".repeat(1900))).status, 201);
    let refused = put(&mut client, "/a", &format!("value={}", "x".repeat(2100)));
    let body = refused.json();
    assert_eq!((refused.status, body["errorCode"].as_u64()), (400, Some(210)));
    assert_eq!(body["cause"].as_str(), Some("http: POST too large"));
    assert_eq!(instance.request("GET", "/v2/keys/a", "").status, 200);
}

#[test]
fn a_body_above_the_default_limit_is_refused_while_it_is_sent() {
    let instance = Instance::new();
    let _server = instance.start();
    let response = instance.request("PUT", "/v2/keys/huge", &format!("value={}", "x".repeat(12 << 20)));
    let error = response.json();
    assert_eq!((response.status, error["errorCode"].as_u64()), (400, Some(210)));
    assert_eq!(error["cause"].as_str(), Some("http: POST too large"));
    assert_eq!(instance.request("GET", "/v2/keys/huge", "").status, 404);
}

/// Sends the headers of a request with a body of [`BODY_BYTES`], but no body, and returns the response.
fn send_without_body(instance: &Instance, target: &str, header: &str) -> HttpResponse {
    let (line, length) = (format!("{target} HTTP/1.1"), format!("Content-Length: {BODY_BYTES}"));
    send(instance.client_port, &[&line, "Host: x", &length, FORM, header], b"")
}

#[test]
fn endpoints_with_small_requests_refuse_large_bodies() {
    let instance = Instance::new();
    let _server = instance.start();
    for target in [
        "PUT /config/local/log",
        "POST /v2/members",
        "PUT /v2/members/1",
        "PUT /v2/auth/users/a",
        "PUT /v2/auth/roles/a",
    ] {
        let response = send_without_body(&instance, target, NOBODY);
        assert_eq!((response.status, response.header("connection")), (413, Some("close")), "{target}");
        let message = response.json()["message"].as_str().map(str::to_owned);
        assert!(message.is_some_and(|message| message.starts_with("the body is longer than the ")), "{target}");
    }
    let chunked = format!("{:x}\r\n{}\r\n0\r\n\r\n", 1 << 20, " ".repeat(1 << 20));
    let head = ["PUT /config/local/log HTTP/1.1", "Host: x", "Transfer-Encoding: chunked"];
    assert_eq!(send(instance.client_port, &head, chunked.as_bytes()).status, 413);
}

#[test]
fn requests_without_permission_are_refused_before_their_body() {
    let instance = Instance::new();
    let _server = start_with_users(&instance);
    for (target, credentials, status) in [
        ("PUT /v2/keys/a", NOBODY, 401),
        ("PUT /v2/keys/a", ANN, 401),
        ("PUT /v2/keys/a", WRONG, 401),
        ("GET /v2/keys/a", NOBODY, 401),
        ("PUT /v2/auth/users/a", NOBODY, 401),
        ("PUT /config/local/log", ANN, 401),
        ("GET /version", NOBODY, 200),
        ("PUT /version", NOBODY, 405),
        ("GET /nowhere", NOBODY, 404),
    ] {
        let response = send_without_body(&instance, target, credentials);
        assert_eq!(
            (response.status, response.header("connection")),
            (status, Some("close")),
            "{target} by {credentials}"
        );
    }
    // The bodies of root are accepted, although the server hasn't verified the password when the first one begins.
    let form = format!("value={}", "1".repeat(BODY_BYTES - 6));
    let chunked = format!("{:x}\r\n{form}\r\n0\r\n\r\n", form.len());
    let length = format!("Content-Length: {}", form.len());
    for (framing, body) in [(&length[..], &form), ("Transfer-Encoding: chunked", &chunked)] {
        let head = ["PUT /v2/keys/a HTTP/1.1", "Host: x", FORM, ROOT, framing];
        assert_eq!(send(instance.client_port, &head, body.as_bytes()).status / 100, 2, "{framing}");
        // Setting the same password changes its hash, so the server has to verify the password again.
        let change = r#"{"user":"root","password":"pw"}"#;
        let head = ["PUT /v2/auth/users/root HTTP/1.1", "Host: x", ROOT, &format!("Content-Length: {}", change.len())];
        assert_eq!(send(instance.client_port, &head, change.as_bytes()).status, 200);
    }
}
