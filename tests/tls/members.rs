//! Members that connect to each other with TLS.

use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::wait_until;

use super::common::{can_write, mutual_flags, start_cluster};

#[test]
fn members_with_valid_certificates_form_a_cluster() {
    let files = CertificateFiles::new();
    let flags = [mutual_flags(&files, "peer-", "good"), vec!["--peer-cert-allowed-cn=ringd".to_owned()]].concat();
    for instance in &start_cluster(|_| flags.clone()).nodes {
        wait_until("a write", || can_write(instance));
    }
}

#[test]
fn members_can_have_a_separate_certificate_for_outgoing_connections() {
    let files = CertificateFiles::new();
    let mut flags = mutual_flags(&files, "peer-", "server-only");
    flags.push(format!("--peer-client-cert-file={}", files.text("good.crt")));
    flags.push(format!("--peer-client-key-file={}", files.text("good.key")));
    for instance in &start_cluster(|_| flags.clone()).nodes {
        wait_until("a write", || can_write(instance));
    }
}
