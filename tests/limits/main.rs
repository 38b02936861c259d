//! Quotas, timeouts, permissions, and limits for memory and connections: what happens beyond them, and that one client
//! can't block others. Durations are compared with others of the same run or with long limits, because the machine may
//! be busy.
#![allow(clippy::disallowed_methods, reason = "tests of real processes measure real time")]

mod bodies;
mod browsers;
mod connections;
mod directories;
mod http2;
mod input;
mod latency;
mod overload;
mod passwords;
mod permissions;
mod quota;
mod responses;
mod timeouts;
mod watchers;

use ringd_testkit::transport::{Transport, certificate, translates_to_http2};
use ringd_testkit::{Client, HttpResponse, Instance, Server};

const FORM: &str = "Content-Type: application/x-www-form-urlencoded";
/// Messages of etcd.
const SPACE_EXCEEDED: &str = "etcdserver: mvcc: database space exceeded";
const TOO_MANY: &str = "etcdserver: too many requests";

/// Starts a proxy of this member with these flags.
fn proxy_of(member: &Instance, flags: &[&str]) -> (Instance, Server) {
    let proxy = Instance::new();
    let mut command = proxy.command_of(env!("CARGO_BIN_EXE_ringd").as_ref());
    // On a busy machine, a TLS handshake with the member can take longer than the default of one second.
    command.arg("--proxy-dial-timeout=30000");
    command.args(["--proxy", "on", "--initial-cluster", &format!("x={}", member.peer_url)]).args(flags);
    if Transport::selected().has_tls {
        // A proxy with `--cert-file` doesn't use `--peer-trusted-ca-file` for the client URLs of members. With
        // `--trusted-ca-file`, it would require certificates from its clients.
        command.env("SSL_CERT_FILE", certificate());
    }
    let server = Server::spawn(command);
    server.wait_for_log("v2 proxy started listening");
    (proxy, server)
}

/// Sends a request on a new connection. `head` has the request line and the headers. Its `Content-Length` may differ
/// from the length of `body`.
fn send(port: u16, head: &[&str], body: &[u8]) -> HttpResponse {
    let mut client = Client::open(port).expect("a connection");
    client.send(format!("{}\r\n\r\n", head.join("\r\n")));
    // A server that refuses the request need not read its body.
    let _ = client.try_send(body);
    let shown = &head[0][..head[0].len().min(80)];
    client.try_receive(head[0].starts_with("HEAD ")).unwrap_or_else(|error| panic!("{shown}: no response: {error}"))
}

fn put(client: &mut Client, key: &str, form: &str) -> HttpResponse {
    client.request("PUT", &format!("/v2/keys{key}"), form)
}

fn status(client: &mut Client, target: &str) -> u16 {
    client.request("GET", target, "").status
}

/// Asserts that a write was refused with this status and error 300 with this cause.
fn assert_refused(response: &HttpResponse, status: u16, cause: &str) {
    assert_eq!(response.status, status, "{}", response.text());
    let body = response.json();
    assert_eq!((body["errorCode"].as_u64(), body["cause"].as_str()), (Some(300), Some(cause)));
}
