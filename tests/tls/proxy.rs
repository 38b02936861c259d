//! Proxies and discovery with TLS.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;

use ringd::wire::http2::connection::{Http2Connection, Http2Event};
use ringd::wire::http2::field::HeaderField;
use ringd_client::{GetOptions, SetOptions};
use ringd_testkit::authority::{CertificateFiles, CertificateOptions, TestAuthority};
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::{Instance, Server, free_port, wait_for, wait_until};
use rustls::{ServerConnection, StreamOwned};

use super::common::{certificate_flags, client, mutual_flags, proxy_flags, start_backend, tls, tls_instance};
use super::raw::{READ_TIMEOUT, client_config, connect, server_config};

#[test]
fn proxies_use_tls_with_clients_and_members() {
    let files = CertificateFiles::new();
    let backend = start_backend(&files);
    let flags = [proxy_flags(&backend), mutual_flags(&files, "", "good"), mutual_flags(&files, "peer-", "good")];
    let (instance, https_port) = tls_instance(flags.concat());
    let proxy = instance.spawn();
    proxy.wait_for_log("v2 proxy started listening");
    // Members use the common name of the proxy's certificate as the user.
    proxy.wait_for_log("treat all clients of this proxy as the user \"ringd\"");
    let mut https = client(https_port, tls(&files, Some("good"), "ca.crt"));
    let large = "x".repeat(300_000);
    // The proxy may not have found the member yet.
    wait_for("a write", || https.set("/a", &large, &SetOptions::default()).ok());
    let response = https.get("/a", GetOptions::default()).expect("a response");
    assert_eq!(response.node.map(|node| node.value), Some(large));
    assert_eq!(instance.request("PUT", "/v2/keys/b", "value=1").status, 201);

    let mut watch = connect(https_port, &client_config(&tls(&files, Some("good"), "ca.crt")));
    watch.get("/v2/keys/s?wait=true&stream=true").expect("the head");
    for value in ["one", "two", "three"] {
        assert!(backend.instance.request("PUT", "/v2/keys/s", &format!("value={value}")).status < 300);
        assert!(watch.read_until("}\n").expect("an event").contains(value));
    }

    assert!(client(https_port, tls(&files, None, "ca.crt")).get("/a", GetOptions::default()).is_err());
    proxy.wait_for_log("(error \"tls: client didn't provide a certificate\", ServerName \"\")");
}

#[test]
fn the_certificate_of_a_proxy_opens_nothing_of_the_v3_api() {
    let files = CertificateFiles::new();
    let backend = start_backend(&files);
    let mut plain = backend.instance.connect();
    for (path, body) in [
        ("kv/put", r#"{"key":"YQ==","value":"c2VjcmV0"}"#),
        ("auth/user/add", r#"{"name":"root","password":"pw"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        // The common name of the proxy's certificate.
        ("auth/user/add", r#"{"name":"ringd","password":"pw"}"#),
        ("auth/user/grant", r#"{"user":"ringd","role":"root"}"#),
        ("auth/enable", "{}"),
    ] {
        assert_eq!(plain.post_json(&format!("/v3/{path}"), body).expect("a response").status, 200, "{path}");
    }

    let mut proxy = Instance::new();
    proxy.flags = [proxy_flags(&backend), mutual_flags(&files, "peer-", "good")].concat();
    let server = proxy.spawn();
    server.wait_for_log("v2 proxy started listening");
    wait_until("the proxy to find the member", || proxy.request("GET", "/version", "").status == 200);
    let mut client = proxy.connect();
    for path in ["/history?key=a", "/history/at?key=a&at=rev:2", "/ui/ls?api=3", "/debug/vars"] {
        client.send(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
        let response = client.receive();
        assert!(matches!(response.status, 400 | 401), "{path}: {} {}", response.status, response.text());
    }
    assert_eq!(proxy.request("DELETE", "/v2/members/1", "").status, 401);
}

/// Starts `ringd grpc-proxy` with the certificate `name` for connections to members.
fn start_grpc_proxy(files: &CertificateFiles, name: &str, flags: &[String]) -> Server {
    let [cert, key] = ["crt", "key"].map(|ending| files.text(&format!("{name}.{ending}")));
    let listen = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringd"));
    command.args(["grpc-proxy", "start", "--listen-addr", &listen, "--cacert", &files.text("ca.crt")]);
    command.args(["--cert", &cert, "--key", &key]).args(flags);
    Server::spawn(command)
}

#[test]
fn grpc_proxies_refuse_a_certificate_that_names_a_user() {
    let files = CertificateFiles::new();
    let mut proxy = start_grpc_proxy(&files, "good", &[]);
    assert_eq!(proxy.wait_for_exit().code(), Some(1));
    assert!(proxy.stderr().contains("cert has non empty Common Name (ringd)"), "{}", proxy.stderr());
}

#[test]
fn grpc_proxies_use_a_renewed_certificate_for_health_checks() {
    let files = CertificateFiles::new();
    let backend = start_backend(&files);
    let nameless = CertificateOptions { cn: "", serial: 40, ..CertificateOptions::default() };
    // Members don't trust this authority.
    TestAuthority::new("unknown").issue(&files.path("proxy"), &nameless);
    let port = free_port();
    let mut flags = certificate_flags(&files, "", "good");
    flags.push(format!("--metrics-addr=https://127.0.0.1:{port}"));
    flags.push(format!("--endpoints=127.0.0.1:{}", backend.https_port));
    let proxy = start_grpc_proxy(&files, "proxy", &flags);
    proxy.wait_for_log("listening for grpc-proxy client requests on");
    let mut config = client_config(&tls(&files, None, "ca.crt"));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let health = || {
        let mut monitor = connect(port, &config);
        let head = monitor.get("/health").expect("a response");
        assert_eq!(monitor.stream.conn.alpn_protocol(), Some(&b"http/1.1"[..]));
        head
    };
    assert!(health().starts_with("HTTP/1.1 503 "), "{}", proxy.stderr());
    files.authority.issue(&files.path("proxy"), &nameless);
    wait_until("the renewed certificate", || health().starts_with("HTTP/1.1 200 "));
}

#[test]
fn calls_of_grpc_proxies_have_the_scheme_of_the_connection() {
    let files = CertificateFiles::new();
    let member = TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoint = format!("https://{}", member.local_addr().expect("an address"));
    let listen = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringd"));
    command.args(["grpc-proxy", "start", "--listen-addr", &listen, "--endpoints", &endpoint]);
    command.args(["--cacert", &files.text("ca.crt")]);
    let proxy = Server::spawn(command);
    proxy.wait_for_log("listening for grpc-proxy client requests on");
    let client = GrpcClient::open(&listen).expect("a connection");
    let call = client.begin("/etcdserverpb.KV/Range", &[]).expect("a call");
    call.send(b"\x0a\x01a", true).expect("a request for the key a");

    let (socket, _) = member.accept().expect("a connection");
    socket.set_read_timeout(Some(READ_TIMEOUT)).expect("a socket");
    let mut config = server_config(&files, "good");
    config.alpn_protocols = vec![b"h2".to_vec()];
    let tls = ServerConnection::new(Arc::new(config)).expect("a valid configuration");
    let (mut stream, mut input, mut out) = (StreamOwned::new(tls, socket), Vec::new(), Vec::new());
    let mut http = Http2Connection::<()>::new(0, &mut out);
    loop {
        stream.write_all(&std::mem::take(&mut out)).expect("the proxy reads");
        let mut chunk = [0; 4096];
        let read = stream.read(&mut chunk).expect("the proxy writes");
        assert_ne!(read, 0, "{}", proxy.stderr());
        input.extend_from_slice(&chunk[..read]);
        match http.take(&input, 0, &mut out).expect("valid frames") {
            (used, Http2Event::NeedMore) => drop(input.drain(..used)),
            (_, event) => {
                assert!(matches!(event, Http2Event::Head { .. }), "{event:?}");
                break;
            }
        }
    }
    assert_eq!(http.head().get(HeaderField::Scheme), Some(&b"https"[..]));
}
