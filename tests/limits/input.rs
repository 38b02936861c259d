//! Malformed, incomplete and unusual HTTP/1.1 requests.

use std::io::ErrorKind;
use std::net::Shutdown;
use std::time::Duration;

use ringd_testkit::transport::translates_to_http2;
use ringd_testkit::{Instance, form_head};

use super::common::{FORM, start_with_users};
use super::permissions::{ANN, NOBODY};

#[test]
fn a_request_may_have_hundreds_of_headers() {
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    client.send(format!("GET /v2/keys/ HTTP/1.1\r\nHost: x\r\n{}\r\n", "A: b\r\n".repeat(900)));
    assert_eq!(client.receive().status, 200);
}

#[test]
fn malformed_requests_are_refused() {
    if translates_to_http2() {
        return;
    }
    let instance = Instance::new();
    let _server = instance.start();
    let mut good = instance.connect();
    let huge_header = format!("GET /v2/keys/ HTTP/1.1\r\nHost: x\r\nX: {}\r\n\r\n", "y".repeat(200 << 10));
    let many_headers = format!("GET /v2/keys/ HTTP/1.1\r\nHost: x\r\n{}\r\n", "A: b\r\n".repeat(5000));
    let cases: [(&[u8], &[u16]); 9] = [
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n", &[400]),
        (b"GET\r\n\r\n", &[400]),
        (b"GET /v2/keys/ HTTP/9.9\r\nHost: x\r\n\r\n", &[505]),
        (b"GET /v2/keys/ HTTP/1.1\r\n\r\n", &[400]),
        (b"PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n", &[400]),
        (b"PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\n", &[400]),
        (b"PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip\r\n\r\n", &[501]),
        (huge_header.as_bytes(), &[431, 400]),
        (many_headers.as_bytes(), &[431]),
    ];
    for (bytes, statuses) in cases {
        let mut bad = instance.connect();
        // The server may respond and close the connection before it has received everything. The reset can discard the
        // response.
        let _ = bad.try_send(bytes);
        let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(60)]).into_owned();
        match bad.try_receive(false) {
            Ok(response) => assert!(statuses.contains(&response.status), "{shown:?} got {}", response.status),
            Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{shown:?}: {error}"),
        }
        assert_eq!(good.request("GET", "/v2/keys/", "").status, 200);
    }
}

#[test]
fn unknown_methods_and_paths_get_the_responses_of_etcd() {
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    for (method, path, status) in [
        ("PATCH", "/v2/keys/a", 405),
        ("GET", "/v2", 404),
        ("GET", "/v2/keysfoo", 404),
        ("GET", "/v2/keys//a", 301),
        ("OPTIONS", "/nowhere", 200),
        ("PUT", "/v2/keys/a?prevExist=maybe", 400),
        ("GET", "/v2/keys/none", 404),
    ] {
        assert_eq!(client.request(method, path, "").status, status, "{method} {path}");
    }
}

#[test]
fn an_incomplete_write_changes_nothing() {
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    client.send(form_head("PUT", "/v2/keys/incomplete", 100) + "value=1");
    drop(client);
    std::thread::sleep(Duration::from_millis(50));
    assert_eq!(instance.request("GET", "/v2/keys/incomplete", "").status, 404);
}

#[test]
fn a_pipelined_read_sees_the_write_before_it() {
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    let requests = (0..200).map(|number| {
        let form = format!("value={number}");
        form_head("PUT", "/v2/keys/p", form.len()) + &form + "GET /v2/keys/p HTTP/1.1\r\nHost: x\r\n\r\n"
    });
    client.send(requests.collect::<String>());
    for number in 0..200 {
        for action in ["set", "get"] {
            let response = client.receive().json();
            assert_eq!(response["action"], action);
            assert_eq!(response["node"]["value"], number.to_string());
        }
    }
}

#[test]
fn pipelined_requests_are_answered_after_the_client_has_closed_its_side() {
    // More input than the server reads at once, and more output than it sends at once.
    const REQUESTS: usize = 3000;
    if translates_to_http2() {
        return;
    }
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    client.send("GET /v2/keys/ HTTP/1.1\r\nHost: x\r\n\r\n".repeat(REQUESTS));
    client.stream.shutdown(Shutdown::Write).expect("the connection is open");
    for number in 0..REQUESTS {
        let response = client.try_receive(false).unwrap_or_else(|error| panic!("response {number}: {error}"));
        assert_eq!(response.status, 200);
    }
}

#[test]
fn calls_are_answered_after_the_client_has_closed_its_side() {
    if translates_to_http2() {
        return;
    }
    let instance = Instance::new();
    let _server = start_with_users(&instance);
    // The server must first verify the password of ann, which takes a while.
    for (request, credentials, body, status) in [
        ("GET /v2/auth/users HTTP/1.1", ANN, "", 401),
        ("POST /v3/kv/put HTTP/1.1", NOBODY, r#"{"key":"YQ==","value":"YQ=="}"#, 200),
        ("POST /v3/kv/range HTTP/1.1", NOBODY, r#"{"key":"YQ=="}"#, 200),
    ] {
        let mut client = instance.connect();
        client.send(format!("{request}\r\nHost: x\r\n{credentials}\r\nContent-Length: {}\r\n\r\n{body}", body.len()));
        client.stream.shutdown(Shutdown::Write).expect("the connection is open");
        let response = client.try_receive(false).unwrap_or_else(|error| panic!("{request}: {error}"));
        assert_eq!(response.status, status, "{request}");
        assert!(client.is_closed(), "{request}");
    }
}

#[test]
fn chunked_bodies_and_expect_continue_are_accepted() {
    if translates_to_http2() {
        return;
    }
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    let head = format!("PUT /v2/keys/c HTTP/1.1\r\nHost: x\r\n{FORM}\r\n");
    client.send(format!("{head}Expect: 100-continue\r\nContent-Length: 7\r\n\r\n"));
    assert_eq!(client.receive().status, 100);
    client.send(b"value=1");
    assert_eq!(client.receive().status, 201);
    client.send(format!("{head}Transfer-Encoding: chunked\r\n\r\n4\r\nvalu\r\n3\r\ne=2\r\n0\r\n\r\n"));
    assert_eq!(client.receive().json()["node"]["value"], "2");
    let read = client.request("HEAD", "/v2/keys/c", "");
    assert_eq!(read.status, 200);
    assert!(read.body.is_empty());
}
