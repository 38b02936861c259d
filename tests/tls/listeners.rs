//! TLS on the ports for clients: accepted certificates, and changes of the files.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use ringd_client::{GetOptions, SetOptions, Tls};
use ringd_testkit::authority::{CertificateFiles, CertificateOptions, TestAuthority};
use ringd_testkit::{Instance, wait_for};

use super::common::{certificate_flags, client, mutual_flags, start_member, tls};

#[test]
fn clients_with_valid_certificates_are_served() {
    let files = CertificateFiles::new();
    let member = start_member(mutual_flags(&files, "", "good"));
    let mut client = client(member.https_port, tls(&files, Some("good"), "ca.crt"));
    let large = "x".repeat(300_000);
    for round in 0..3 {
        client.set("/a", format!("{round}{large}"), &SetOptions::default()).expect("a valid certificate");
        let response = client.get("/a", GetOptions::default()).expect("the same connection");
        assert_eq!(response.node.map(|node| node.value), Some(format!("{round}{large}")));
    }
}

#[test]
fn http_and_https_can_have_separate_ports_and_plain_http_on_the_tls_port_gets_an_explanation() {
    let files = CertificateFiles::new();
    let member = start_member(certificate_flags(&files, "", "good"));
    let mut client = client(member.https_port, tls(&files, None, "ca.crt"));
    client.set("/a", "1", &SetOptions::default()).expect("no certificate is required");
    assert_eq!(member.instance.request("GET", "/v2/keys/a", "").json()["node"]["value"], "1");

    let mut plain = TcpStream::connect(("127.0.0.1", member.https_port)).expect("the TLS listener");
    plain.write_all(b"GET /v2/keys/a HTTP/1.1\r\nHost: x\r\n\r\n").expect("sent");
    let mut response = String::new();
    plain.read_to_string(&mut response).expect("a response and the end of the connection");
    assert!(response.starts_with("HTTP/1.0 400 Bad Request\r\n"), "{response}");
    assert!(response.ends_with("Client sent an HTTP request to an HTTPS server.\n"), "{response}");
    member.server.wait_for_log("first record does not look like a TLS handshake");
}

#[test]
fn one_port_can_serve_http_and_https() {
    let files = CertificateFiles::new();
    let mut instance = Instance::new();
    let port = instance.client_port;
    instance.flags = certificate_flags(&files, "", "good");
    instance.flags.push(format!("--listen-client-urls=http://127.0.0.1:{port},https://127.0.0.1:{port}"));
    let _server = instance.start();
    client(port, tls(&files, None, "ca.crt")).set("/a", "1", &SetOptions::default()).expect("TLS");
    assert_eq!(instance.request("GET", "/v2/keys/a", "").status, 200);
}

#[test]
fn a_port_for_http_and_https_waits_for_the_first_request() {
    let files = CertificateFiles::new();
    let mut instance = Instance::new();
    let port = instance.client_port;
    instance.flags = certificate_flags(&files, "", "good");
    instance.flags.push(format!("--listen-client-urls=http://127.0.0.1:{port},https://127.0.0.1:{port}"));
    let _server = instance.start();
    let mut quiet = instance.connect();
    // This handshake stops after the first byte and times out. `quiet` is older, so it would be closed by then if the
    // handshake timeout also applied to connections that have sent nothing.
    let mut incomplete = instance.connect();
    incomplete.send([0x16]);
    assert!(incomplete.is_closed());
    assert_eq!(quiet.request("GET", "/version", "").status, 200);
}

#[test]
fn changed_certificates_and_revocation_lists_are_used_without_a_restart() {
    let files = CertificateFiles::new();
    files.authority.issue(&files.path("changing"), &CertificateOptions { serial: 20, ..Default::default() });
    let mut flags = mutual_flags(&files, "", "changing");
    flags.push("--log-level=info".to_owned());
    let member = start_member(flags);
    let get = |ca: &str| client(member.https_port, tls(&files, Some("good"), ca)).get("/a", GetOptions::default());
    let mut connected = client(member.https_port, tls(&files, Some("good"), "ca.crt"));
    connected.set("/a", "1", &SetOptions::default()).expect("the first certificate");
    // A certificate that doesn't fit the key is ignored.
    std::fs::copy(files.path("good.crt"), files.path("changing.crt")).expect("a copy");
    member.server.wait_for_log("the previous ones stay in use");
    get("ca.crt").expect("the old certificate");
    // With a certificate of another authority, only clients that trust this authority can connect.
    let next = TestAuthority::new("next");
    next.write_certificate(&files.path("next-ca.crt"));
    next.issue(&files.path("changing"), &CertificateOptions::default());
    wait_for("the next certificate", || {
        connected.get("/a", GetOptions::default()).expect("open connections continue");
        get("next-ca.crt").ok()
    });
    files.authority.revoke(&files.path("crl.pem"), &[1.into(), 3.into()]);
    wait_for("the revocation", || get("next-ca.crt").err());
    member.server.wait_for_log("transport: certificate serial 01 revoked");
}

#[test]
fn auto_tls_creates_a_certificate_for_the_address() {
    let member = start_member(vec!["--auto-tls".to_owned()]);
    let certificate = member.instance.data_dir.join("fixtures/client/cert.pem");
    let tls = Tls::load(None, None, Some(&certificate)).expect("the certificate");
    client(member.https_port, tls)
        .set("/a", "1", &SetOptions::default())
        .expect("the certificate is valid for 127.0.0.1");
}

#[test]
fn the_common_name_of_a_certificate_is_the_user() {
    let files = CertificateFiles::new();
    for (serial, cn) in (30..).zip(["writer", "root"]) {
        files.authority.issue(&files.path(cn), &CertificateOptions { cn, serial, ..Default::default() });
    }
    let member = start_member(mutual_flags(&files, "", "good"));
    let mut http = member.instance.connect();
    let mut request = |method: &str, path: &str, body: &str| {
        http.send(format!(
            "{method} {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Basic cm9vdDpy\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        ));
        http.receive().status
    };
    assert_eq!(request("PUT", "/v2/auth/users/root", r#"{"user":"root","password":"r"}"#), 201);
    let role = r#"{"role":"w","permissions":{"kv":{"read":["/w/*"],"write":["/w/*"]}}}"#;
    assert!(matches!(request("PUT", "/v2/auth/roles/w", role), 200 | 201));
    let user = r#"{"user":"writer","password":"x","roles":["w"]}"#;
    assert!(matches!(request("PUT", "/v2/auth/users/writer", user), 200 | 201));
    assert_eq!(request("PUT", "/v2/auth/enable", ""), 200);
    assert_eq!(request("DELETE", "/v2/auth/roles/guest", ""), 200);
    let set = |name: &str, key: &str| {
        client(member.https_port, tls(&files, Some(name), "ca.crt")).set(key, "1", &SetOptions::default())
    };
    set("writer", "/w/a").expect("a permission for /w/*");
    assert!(set("writer", "/b").is_err(), "no permission for /b");
    set("root", "/b").expect("root may write all keys");
    assert!(set("good", "/w/a").is_err(), "there is no user with this name");
}
