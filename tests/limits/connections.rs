//! `--ringd-connections-max`, and the separate limit for connections to peer URLs.

use std::net::TcpStream;
use std::process::Command;

use ringd_testkit::{Client, Instance, Server, free_port, wait_for, wait_until};

use super::common::status;

/// Connects as soon as the server has processed the end of earlier connections.
fn connect(port: u16) -> Client {
    wait_for("a connection within the limit", || {
        let mut client = Client::open(port).expect("a connection");
        client.try_request("GET", "/v2/keys/", "").is_ok_and(|response| response.status == 200).then_some(client)
    })
}

#[test]
fn connections_above_the_limit_get_status_503() {
    let instance = Instance::with_flags(&["--ringd-connections-max", "2"]);
    let _server = instance.start();
    let port = instance.client_port;
    let (mut first, mut second) = (connect(port), connect(port));
    let mut third = instance.connect();
    while !third.is_closed() {}
    let refusal = String::from_utf8(third.take_buffer()).expect("text");
    assert!(refusal.starts_with("HTTP/1.1 503 ") && refusal.contains("too many connections"), "{refusal}");
    assert_eq!((status(&mut first, "/v2/keys/"), status(&mut second, "/v2/keys/")), (200, 200));
    drop(first);
    connect(port);
}

#[test]
fn each_listener_has_its_own_connection_limit() {
    let mut instance = Instance::with_flags(&["--ringd-connections-max", "2"]);
    let other = free_port();
    let urls = format!("{},http://127.0.0.1:{other}", instance.server_url());
    instance.flags.extend(["--listen-client-urls".to_owned(), urls]);
    let _server = instance.start();
    let _first_listener = (connect(instance.client_port), connect(instance.client_port));
    let mut refused = instance.connect();
    assert!(
        refused.try_request("GET", "/v2/keys/", "").is_ok_and(|response| response.status == 503) || refused.is_closed()
    );
    let _second_listener = (connect(other), connect(other));
    let mut peer = Client::open(instance.peer_port).expect("a connection");
    assert_eq!(status(&mut peer, "/members"), 200, "the limit isn't shared with members");
}

#[test]
fn idle_peer_connections_cannot_use_up_file_descriptors() {
    const OPEN_FILES_MAX: usize = 400;
    let instance = Instance::new();
    let plain = instance.command();
    let mut limited = Command::new("sh");
    limited.args(["-c", &format!("ulimit -n {OPEN_FILES_MAX}; exec \"$0\" \"$@\"")]);
    limited.arg(plain.get_program()).args(plain.get_args());
    let server = instance.started(Server::spawn(limited));
    let _idle: Vec<_> =
        (0..OPEN_FILES_MAX + 20).map(|_| TcpStream::connect(("127.0.0.1", instance.peer_port))).collect();
    for number in 0..50 {
        let written = instance.request("PUT", &format!("/v2/keys/{number}"), "value=1");
        assert_eq!(written.status, 201, "{}", server.stderr());
    }
    wait_until("a member to be accepted", || {
        let member = Client::open(instance.peer_port).and_then(|mut member| member.try_request("GET", "/members", ""));
        member.is_ok_and(|response| response.status == 200)
    });
    assert!(!server.stderr().contains("accept failed"), "{}", server.stderr());
}
