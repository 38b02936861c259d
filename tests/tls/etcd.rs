//! A real etcd refuses the same certificates as ringd, and works with ringd's client.

use ringd_client::{GetOptions, SetOptions, Tls};
use ringd_testkit::authority::CertificateFiles;

use super::common::{MutualTlsMember, client, tls};
use super::invalid::{check_refusals, failure};

#[test]
fn a_real_etcd_logs_the_same_refusals() {
    check_refusals(Some(&ringd_testkit::etcd_program()));
}

#[test]
fn the_client_and_etcd_check_the_certificates_of_each_other() {
    let files = CertificateFiles::new();
    let etcd = MutualTlsMember::start(Some(&ringd_testkit::etcd_program()), &files, &[]);
    let port = etcd.https_port;
    let mut good = client(port, tls(&files, Some("good"), "ca.crt"));
    let large = "x".repeat(100_000);
    good.set("/a", &large, &SetOptions::default()).expect("more than one record");
    let got = good.get("/a", GetOptions::default()).expect("a response on the same connection");
    assert_eq!(got.node.map(|node| node.value), Some(large));
    assert_eq!(good.health(&format!("https://127.0.0.1:{port}").parse().expect("an endpoint")), Ok(true));

    let unknown = "x509: certificate signed by unknown authority";
    assert_eq!(failure(port, tls(&files, Some("good"), "other-ca.crt")), unknown);
    let with_system_authorities = Tls::load(Some(&files.path("good.crt")), Some(&files.path("good.key")), None);
    assert_eq!(failure(port, with_system_authorities.expect("readable files")), unknown);
    // With TLS 1.3, the server rejects a client after the handshake.
    let rejection = failure(port, tls(&files, None, "ca.crt"));
    assert!(rejection.starts_with("remote error: tls: "), "{rejection}");
}
