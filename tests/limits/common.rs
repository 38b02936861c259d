//! Proxies and requests for the tests of limits.

use ringd_testkit::transport::{Transport, certificate};
use ringd_testkit::{Client, HttpResponse, Instance, Server};

pub const FORM: &str = "Content-Type: application/x-www-form-urlencoded";
/// Messages of etcd.
pub const SPACE_EXCEEDED: &str = "etcdserver: mvcc: database space exceeded";
pub const TOO_MANY: &str = "etcdserver: too many requests";
/// The number of directories in a tree, and of keys in each of them.
pub const DIRECTORIES: usize = 20;
pub const KEYS: usize = 1_000;
/// How many requests a connection sends before it reads the responses.
pub const PIPELINED: usize = 200;

/// Starts a proxy of this member with these flags.
pub fn proxy_of(member: &Instance, flags: &[&str]) -> (Instance, Server) {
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
pub fn send(port: u16, head: &[&str], body: &[u8]) -> HttpResponse {
    let mut client = Client::open(port).expect("a connection");
    client.send(format!("{}\r\n\r\n", head.join("\r\n")));
    // A server that refuses the request need not read its body.
    let _ = client.try_send(body);
    let shown = &head[0][..head[0].len().min(80)];
    client.try_receive(head[0].starts_with("HEAD ")).unwrap_or_else(|error| panic!("{shown}: no response: {error}"))
}

pub fn put(client: &mut Client, key: &str, form: &str) -> HttpResponse {
    client.request("PUT", &format!("/v2/keys{key}"), form)
}

pub fn status(client: &mut Client, target: &str) -> u16 {
    client.request("GET", target, "").status
}

/// Asserts that a write was refused with this status and error 300 with this cause.
pub fn assert_refused(response: &HttpResponse, status: u16, cause: &str) {
    assert_eq!(response.status, status, "{}", response.text());
    let body = response.json();
    assert_eq!((body["errorCode"].as_u64(), body["cause"].as_str()), (Some(300), Some(cause)));
}

// Users with their passwords: `root:pw`, `ann:pw`, `bob:pw`, and `root:no`, which is wrong.
pub const ROOT: &str = "Authorization: Basic cm9vdDpwdw==";

/// Starts a server with auth enabled, the users root and ann, and no permissions for guests.
pub fn start_with_users(instance: &Instance) -> Server {
    let server = instance.start();
    let mut client = instance.connect();
    let mut put = |path: &str, body: &str| client.request("PUT", path, body).status;
    assert_eq!(put("/v2/auth/users/root", r#"{"user":"root","password":"pw"}"#), 201);
    assert_eq!(put("/v2/auth/users/ann", r#"{"user":"ann","password":"pw"}"#), 201);
    assert_eq!(put("/v2/auth/enable", ""), 200);
    let body = r#"{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#;
    let length = format!("Content-Length: {}", body.len());
    let head = ["PUT /v2/auth/roles/guest HTTP/1.1", "Host: x", ROOT, &length];
    assert_eq!(send(instance.client_port, &head, body.as_bytes()).status, 200);
    server
}

pub fn request(method_and_path: &str) -> String {
    format!("{method_and_path} HTTP/1.1\r\nHost: x\r\n\r\n")
}

/// Sends pipelined requests and returns the status of each response.
pub fn pipeline(instance: &Instance, requests: &[String]) -> Vec<u16> {
    let mut client = instance.connect();
    let mut statuses = Vec::new();
    for chunk in requests.chunks(PIPELINED) {
        client.send(chunk.concat());
        let is_head = chunk[0].starts_with("HEAD ");
        statuses.extend(chunk.iter().map(|_| client.try_receive(is_head).expect("a response").status));
    }
    statuses
}

/// Creates [`DIRECTORIES`] directories below `top`, with [`KEYS`] keys each. The names of the keys begin with `prefix`.
pub fn create_tree(instance: &Instance, top: &str, prefix: &str) {
    let keys = (0..DIRECTORIES * KEYS).map(|key| {
        let (directory, key) = (key / KEYS, key % KEYS);
        request(&format!("PUT /v2/keys{top}/{directory}/{prefix}{key}?value=1"))
    });
    let statuses = pipeline(instance, &keys.collect::<Vec<_>>());
    assert!(statuses.iter().all(|status| *status == 201));
}
