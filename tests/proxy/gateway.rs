//! `ringd gateway start`, a TCP proxy.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Instance, PATIENCE, Server, scratch, wait_until};

/// Starts a gateway at the client port of the instance, and waits until it serves.
fn gateway(instance: &Instance, endpoints: &str, flags: &[&str]) -> Server {
    let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_ringd")));
    let listen = format!("localhost:{}", instance.client_port);
    command.args(["gateway", "start", "--listen-addr", &listen, "--endpoints", endpoints]).args(flags);
    let server = Server::spawn(command);
    server.wait_for_log("ready to proxy client requests to");
    server
}

#[test]
fn connections_are_distributed_to_running_members() {
    let scratch = scratch();
    let mut upstream = Cluster::new(2, &[]).started();
    let instance = Instance::named("gateway", scratch.path());
    let endpoints: Vec<String> = upstream.nodes.iter().map(|node| node.client_url()).collect();
    let mut server = gateway(&instance, &endpoints.join(","), &["--retry-delay=200ms"]);
    let names = || {
        let mut reported: Vec<String> = (0..2)
            .map(|_| instance.request("GET", "/v2/stats/self", "").json()["name"].as_str().expect("a name").to_owned())
            .collect();
        reported.sort();
        reported
    };
    wait_until("connections to both members in turn", || names() == ["m0", "m1"]);

    // A value that is larger than the buffers passes in both directions of one connection.
    let big = "x".repeat(3_000_000);
    let mut client = instance.connect();
    assert_eq!(client.request("PUT", "/v2/keys/big", &format!("value={big}")).status, 201);
    let read = client.request("GET", "/v2/keys/big?quorum=true", "");
    assert_eq!(read.json()["node"]["value"], big.as_str());

    // A client that closes its sending side still gets the response.
    let mut client = TcpStream::connect(("127.0.0.1", instance.client_port)).expect("a connection");
    client.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    client.write_all(b"GET /version HTTP/1.0\r\n\r\n").expect("sent");
    client.shutdown(Shutdown::Write).expect("closed");
    let mut reported = String::new();
    client.read_to_string(&mut reported).expect("an answer and its end");
    assert!(reported.starts_with("HTTP/1.0 200 OK"), "{reported}");

    let endpoint = upstream.nodes[0].client_url().replace("http://", "");
    upstream.move_leader(1);
    upstream.kill(0);
    // New connections go to the other member.
    for _ in 0..4 {
        assert_eq!(instance.request("GET", "/v2/stats/self", "").json()["name"], "m1");
    }
    server.wait_for_log(&format!("deactivated endpoint {endpoint}"));
    upstream.restart(0);
    upstream.wait_until_served(0);
    server.wait_for_log(&format!("activated {endpoint}"));
    wait_until("connections to both members", || names() == ["m0", "m1"]);
    server.signal(15);
    server.wait_for_exit();
}

#[test]
fn members_that_have_all_failed_are_still_tried() {
    let scratch = scratch();
    let members = ["a", "b"].map(|name| Instance::named(name, scratch.path()));
    let instance = Instance::named("gateway", scratch.path());
    let server = gateway(&instance, &members.each_ref().map(Instance::client_url).join(","), &["--retry-delay=1h"]);
    assert!(instance.try_request("GET", "/version", "").is_none());
    for member in &members {
        server.wait_for_log(&format!("deactivated endpoint 127.0.0.1:{}", member.client_port));
    }

    let _member = members[1].start();
    assert_eq!(instance.request("GET", "/v2/stats/self", "").json()["name"], "b");
}

#[test]
fn a_client_that_is_still_sending_receives_the_response() {
    // More than the buffers of the sockets hold.
    const REQUEST_BYTES: usize = 32 << 20;
    let scratch = scratch();
    let instance = Instance::named("gateway", scratch.path());
    let member = TcpListener::bind("127.0.0.1:0").expect("a listener");
    let address = member.local_addr().expect("an address").to_string();
    let _server = gateway(&instance, &address, &[]);
    let mut client = instance.connect().stream;
    // The member refuses the request without reading it.
    let (mut connection, _) = member.accept().expect("the connection of the gateway");
    connection.write_all(b"refused").expect("sent");
    connection.shutdown(Shutdown::Write).expect("closed");
    client.write_all("x".repeat(REQUEST_BYTES).as_bytes()).expect("the gateway accepts the whole request");
    let mut response = String::new();
    client.read_to_string(&mut response).expect("a response and its end");
    assert_eq!(response, "refused");
}

#[test]
fn without_members_connections_are_closed() {
    let scratch = scratch();
    let instance = Instance::named("gateway", scratch.path());
    let _server = gateway(&instance, &format!("127.0.0.1:{}", instance.peer_port), &[]);
    let mut client = TcpStream::connect(("127.0.0.1", instance.client_port)).expect("a connection");
    client.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    assert_eq!(client.read(&mut [0]).expect("the end of the connection"), 0);
}

#[test]
fn an_unknown_endpoint_ends_the_start() {
    let run = |args: &[&str]| {
        let ran = Command::new(env!("CARGO_BIN_EXE_ringd")).args(args).output().expect("ringd starts");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (ran.status.code(), text(&ran.stdout), text(&ran.stderr))
    };
    let (code, output, error) = run(&["gateway", "start", "--endpoints", "no.such.host.invalid:1"]);
    assert_eq!((code, output.as_str()), (Some(1), ""));
    assert!(error.contains("failed to resolve endpoint host: no.such.host.invalid"), "{error}");
    let (code, output, error) = run(&["gateway", "start", "--help"]);
    assert_eq!((code, error.as_str()), (Some(0), ""));
    assert!(output.starts_with("Forwards the TCP connections"), "{output}");
}
