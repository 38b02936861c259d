//! Warnings about a peer certificate that members with the same settings would reject.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use ringd_testkit::Instance;
use ringd_testkit::authority::{CertificateFiles, CertificateOptions};

use super::common::{certificate_flags, mutual_flags};

const WARNING: &str = "members with the same TLS settings reject";

fn member(flags: &[String]) -> Instance {
    let mut instance = Instance::new();
    instance.use_https_for_peers();
    instance.flags.extend_from_slice(flags);
    instance
}

fn check(mut command: std::process::Command) -> Vec<String> {
    let output = command.arg("--check-config").output().expect("ringd runs");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().filter(|line| line.starts_with("warning: ") && line.contains(WARNING)).map(str::to_owned).collect()
}

/// Writes a CA file `root.crt`, and a certificate only for clients from an intermediate CA, with and without its chain.
fn issue_through_intermediate(files: &CertificateFiles) {
    let params = |name: &str, is_ca| {
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("a host");
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = if is_ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
        params.extended_key_usages.extend((!is_ca).then_some(ExtendedKeyUsagePurpose::ClientAuth));
        params
    };
    let new_key = || KeyPair::generate().expect("a key");
    let root = CertifiedIssuer::self_signed(params("root", true), new_key()).expect("a CA");
    let between = CertifiedIssuer::signed_by(params("between", true), new_key(), &root).expect("a CA");
    let key = new_key();
    let leaf = params("ringd", false).signed_by(&key, &between).expect("a certificate").pem();

    let write = |name: &str, text: String| fs::write(files.path(name), text).expect("a file");
    write("ca.crt", fs::read_to_string(files.path("ca.crt")).expect("a file") + &root.pem());
    write("client-only.crt", leaf.clone() + &between.pem());
    write("no-chain.crt", leaf);
    ["client-only.key", "no-chain.key"].into_iter().for_each(|name| write(name, key.serialize_pem()));
}

#[test]
fn check_config_warns_of_each_mistake_with_its_remedy_and_of_no_working_setup() {
    let files = CertificateFiles::new();
    issue_through_intermediate(&files);
    let peer = |name| mutual_flags(&files, "peer-", name);
    let with_client = |name, client| [peer(name), certificate_flags(&files, "peer-client-", client)].concat();

    for (flags, file, remedy) in [
        (peer("foreign"), "foreign.crt", "--peer-trusted-ca-file"),
        (peer("server-only"), "server-only.crt", "usage clientAuth"),
        (peer("client-only"), "client-only.crt", "usage serverAuth"),
        (peer("revoked"), "revoked.crt", "--peer-crl-file"),
        (peer("elsewhere"), "elsewhere.crt", "--initial-advertise-peer-urls"),
        ([peer("good"), vec!["--peer-cert-allowed-cn=other".into()]].concat(), "good.crt", "--peer-cert-allowed-cn"),
        (with_client("good", "no-chain"), "no-chain.crt", "intermediate"),
        (certificate_flags(&files, "peer-", "good"), "good.crt", "--peer-trusted-ca-file"),
    ] {
        let warnings = check(member(&flags).command());
        assert!(
            matches!(&warnings[..], [only] if only.contains(file) && only.contains(remedy)),
            "{file}: {warnings:?}"
        );
    }

    for flags in [peer("good"), with_client("server-only", "client-only"), vec!["--peer-auto-tls".into()]] {
        assert_eq!(check(member(&flags).command()), [""; 0]);
    }

    // Without a CA file, members trust the CAs of the system, and ask for no client certificate.
    let mut command = member(&certificate_flags(&files, "peer-", "server-only")).command();
    command.env("SSL_CERT_FILE", files.path("ca.crt"));
    assert_eq!(check(command), [""; 0]);

    let mut without_tls = Instance::new().command();
    without_tls.args(peer("foreign"));
    assert_eq!(check(without_tls), [""; 0]);
}

#[test]
fn the_start_and_a_reload_warn_and_use_the_certificate() {
    let files = CertificateFiles::new();
    let instance = member(&mutual_flags(&files, "peer-", "server-only"));
    let server = instance.start();
    server.wait_for_log("usage clientAuth");

    files.authority.issue(&files.path("server-only"), &CertificateOptions { serial: 3, ..Default::default() });
    server.wait_for_log("--peer-crl-file");
    server.wait_for_log("reloaded the peer TLS files");
}
