//! Security advisories of etcd that concern TLS.

use std::io::Read as _;
use std::net::TcpStream;
use std::time::Duration;

use ringd_client::GetOptions;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::free_port;

use super::common::{client, mutual_flags, start_member, tls};

/// GHSA-3wh4-j44w-pg92
#[test]
fn revoked_certificates_are_refused_on_all_client_urls() {
    let files = CertificateFiles::new();
    let (port, mut flags) = (free_port(), mutual_flags(&files, "", "good"));
    flags.push(format!("--listen-client-http-urls=https://127.0.0.1:{port}"));
    let member = start_member(flags);
    for port in [member.https_port, port] {
        let get = |identity| client(port, tls(&files, Some(identity), "ca.crt")).get("/", GetOptions::default());
        get("good").expect("a valid certificate");
        get("revoked").expect_err("a revoked certificate");
    }
}

/// GHSA-6vch-q96h-7gc3
#[test]
fn connections_without_a_handshake_are_closed() {
    let files = CertificateFiles::new();
    let member = start_member([mutual_flags(&files, "", "good"), vec!["--ringd-idle-timeout=1".to_owned()]].concat());
    let mut silent = TcpStream::connect(("127.0.0.1", member.https_port)).expect("the listener");
    silent.set_read_timeout(Some(Duration::from_secs(60))).expect("a socket");
    assert_eq!(silent.read(&mut [0]).expect("the end of the connection"), 0);
}
