//! Connections that are refused because of a certificate. The messages must equal those of etcd, so the same checks
//! also run with a real etcd 3.4 if there is one.

use ringd_client::GetOptions;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::{Instance, wait_until};

use super::common::{
    MutualTlsMember, can_write, certificate_flags, client, mutual_flags, start_cluster, start_member, tls,
};
use super::invalid::{FOREIGN, OTHER_NAME};
use super::invalid::{check_refusals, failure, normalized};
use super::raw::{client_config, connect, start_tls_server};

#[test]
fn invalid_certificates_are_refused_with_the_messages_of_etcd() {
    check_refusals(None);
}

#[test]
fn a_member_logs_why_it_refuses_the_certificate_of_a_member_it_connects_to() {
    const REASONS: &[(&str, &str)] = &[
        ("expired", "x509: certificate has expired or is not yet valid: current time TIME is after TIME"),
        ("foreign", "x509: certificate signed by unknown authority"),
        ("other-name", "client certificate authentication failed"),
        ("elsewhere", "x509: certificate is valid for 10.9.9.9, not 127.0.0.1"),
        ("named", "x509: cannot validate certificate for 127.0.0.1 because it doesn't contain any IP SANs"),
    ];
    let files = CertificateFiles::new();
    let mut instance = Instance::new();
    instance.flags = mutual_flags(&files, "peer-", "good");
    instance.flags.push("--peer-cert-allowed-cn=ringd".to_owned());
    instance.use_https_for_peers();
    let mut cluster = format!("default={}", instance.peer_url);
    for (name, _) in REASONS {
        cluster.push_str(&format!(",{name}=https://127.0.0.1:{}", start_tls_server(&files, name)));
    }
    instance.flags.push(format!("--initial-cluster={cluster}"));
    let server = instance.spawn();
    for (_, reason) in REASONS {
        wait_until(reason, || {
            let log = normalized(&server.stderr());
            log.lines().any(|line| line.contains("reach peer") && line.contains(reason))
        });
    }
}

#[test]
fn a_member_with_an_invalid_certificate_can_not_join() {
    let files = CertificateFiles::new();
    for (certificate, line) in [("foreign", FOREIGN), ("other-name", OTHER_NAME)] {
        let cluster = start_cluster(|i| {
            let mut flags = mutual_flags(&files, "peer-", ["good", "good", certificate][i]);
            flags.push("--peer-cert-allowed-cn=ringd".to_owned());
            flags
        });
        for instance in &cluster.nodes[..2] {
            wait_until("a write", || can_write(instance));
        }
        wait_until(line, || (0..2).any(|member| normalized(&cluster.log(member)).contains(line)));
        cluster.wait_for_log(2, "remote error: tls: bad certificate");
        assert!(!can_write(&cluster.nodes[2]), "{certificate}");
    }
}

#[test]
fn members_may_connect_from_any_address_if_the_verification_is_skipped() {
    let files = CertificateFiles::new();
    let member = MutualTlsMember::start(None, &files, &["--peer-skip-client-san-verification"]);
    let config = client_config(&tls(&files, Some("elsewhere"), "ca.crt"));
    let head = connect(member.instance.peer_port, &config).get("/version").expect("a response");
    assert!(head.starts_with("HTTP/1.1 200 OK"), "{head}");
}

#[test]
fn clients_refuse_invalid_server_certificates_with_the_messages_of_etcd() {
    let files = CertificateFiles::new();
    for (name, reason) in [
        ("expired", "x509: certificate has expired or is not yet valid"),
        ("foreign", "x509: certificate signed by unknown authority"),
        ("elsewhere", "x509: certificate is valid for 10.9.9.9, not 127.0.0.1"),
        ("named", "x509: cannot validate certificate for 127.0.0.1 because it doesn't contain any IP SANs"),
    ] {
        let member = start_member(certificate_flags(&files, "", name));
        let result = client(member.https_port, tls(&files, None, "ca.crt")).get("/a", GetOptions::default());
        let error = result.expect_err("an invalid certificate").to_string();
        assert!(error.contains(reason), "{name}: {error}");
    }
}

#[test]
fn the_client_rejects_a_certificate_for_another_host() {
    let files = CertificateFiles::new();
    let member = start_member(certificate_flags(&files, "", "named"));
    let expected = "x509: cannot validate certificate for 127.0.0.1 because it doesn't contain any IP SANs";
    assert_eq!(failure(member.https_port, tls(&files, None, "ca.crt")), expected);
}
