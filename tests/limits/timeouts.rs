//! Slow and silent clients, and the timeouts that end their connections.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::Duration;

use ringd_messages::v3::Method;
use ringd_testkit::transport::translates_to_http2;
use ringd_testkit::v3::range_request;
use ringd_testkit::{Client, Instance, form_head, wait_until};

use super::common::{put, status};
use super::watchers::{indexes, open_sockets, read_until, watch};

#[test]
fn incomplete_requests_get_status_408_after_their_timeout() {
    if translates_to_http2() {
        return;
    }
    let instance = Instance::with_flags(&["--ringd-header-timeout", "1", "--ringd-body-timeout", "1"]);
    let _server = instance.start();
    let mut good = instance.connect();
    for part in [
        "GET /v2/keys/ HTTP/1.1\r\nHost: x\r\nX-Sl".to_owned(),
        form_head("PUT", "/v2/keys/incomplete", 100) + "value=1",
    ] {
        let mut slow = instance.connect();
        assert_eq!(status(&mut slow, "/v2/keys/"), 200);
        slow.send(part);
        let response = slow.receive();
        assert_eq!((response.status, response.header("connection")), (408, Some("close")));
        assert!(slow.is_closed());
        assert_eq!(status(&mut good, "/v2/keys/incomplete"), 404);
    }
}

#[test]
fn idle_connections_are_closed_unless_they_watch() {
    if translates_to_http2() {
        return;
    }
    // Long enough to send a request on one of the connections in time.
    let instance = Instance::with_flags(&["--ringd-idle-timeout", "3", "--ringd-header-timeout", "3"]);
    let _server = instance.start();
    let mut watcher = watch(instance.client_port, "/w?wait=true");
    let mut used = instance.connect();
    let mut unused = instance.connect();
    assert_eq!(status(&mut used, "/v2/keys/"), 200);
    assert!(used.is_closed() && unused.is_closed());
    instance.request("PUT", "/v2/keys/w", "value=1");
    assert_eq!(indexes(&read_until(&mut watcher, b"\r\n0\r\n\r\n")).len(), 1);
}

#[test]
fn a_grpc_connection_that_only_reads_is_not_idle() {
    let instance = Instance::with_flags(&["--ringd-idle-timeout", "3"]);
    let server = instance.start();
    let client = instance.grpc();

    // During the pause, all frames of a call arrive. So the call begins and ends in one step.
    for _ in 0..60 {
        server.signal(libc::SIGSTOP);
        let call = client.start(Method::Range, &[], &range_request("key", ""), true);
        server.signal(libc::SIGCONT);
        assert_eq!(call.status().code, "OK");
        sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_client_that_reads_no_responses_is_disconnected() {
    if translates_to_http2() {
        return;
    }
    const REQUESTS: usize = 40;
    let instance = Instance::with_flags(&["--ringd-write-timeout", "1"]);
    let server = instance.start();
    let mut good = instance.connect();
    assert_eq!(put(&mut good, "/big", &format!("value={}", "x".repeat(1 << 20))).status, 201);
    let before = open_sockets(&server);
    let mut slow = instance.connect();
    slow.send("GET /v2/keys/big HTTP/1.1\r\nHost: x\r\n\r\n".repeat(REQUESTS));
    wait_until("the connection to be accepted", || open_sockets(&server) > before);
    wait_until("the connection to be closed", || open_sockets(&server) <= before);
    let responses = (0..REQUESTS).take_while(|_| slow.try_receive(false).is_ok()).count();
    assert!(responses < REQUESTS, "all responses arrived");
    assert_eq!(status(&mut good, "/v2/keys/big"), 200);
}

#[test]
fn a_json_watcher_may_pause_for_longer_than_the_write_timeout() {
    if translates_to_http2() {
        return;
    }
    const WATCH: &str = r#"{"create_request":{"key":"dw==","start_revision":1}}"#;
    const EVENTS: usize = 20;
    let instance = Instance::with_flags(&["--ringd-write-timeout", "1"]);
    let _server = instance.start();
    let mut watcher = TcpStream::connect(instance.address()).expect("a connection");
    watcher.write_all((form_head("POST", "/v3/watch", WATCH.len()) + WATCH).as_bytes()).expect("the request is sent");

    // The events exceed the buffers of the sockets.
    let client = instance.grpc();
    for _ in 0..EVENTS {
        client.put("w", &"x".repeat(1 << 20));
    }
    sleep(Duration::from_secs(6));

    let lines = BufReader::new(watcher).lines().map(|line| line.expect("the connection stays open"));
    assert_eq!(lines.filter(|line| line.contains("events")).take(EVENTS).count(), EVENTS);
}

#[test]
fn slow_requests_do_not_delay_other_clients() {
    let instance = Instance::new();
    let _server = instance.start();
    let mut slow: Vec<Client> = (0..100).map(|_| instance.connect()).collect();
    let mut good = instance.connect();
    let request = form_head("PUT", "/v2/keys/slow", 7) + "value=1";
    for byte in request.as_bytes().chunks(1) {
        for client in &mut slow {
            client.send(byte);
        }
        assert_eq!(good.request("PUT", "/v2/keys/good", "value=1").status / 100, 2);
    }
    for client in &mut slow {
        assert_eq!(client.receive().status / 100, 2);
    }
}
