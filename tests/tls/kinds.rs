//! Certificates that were created in different ways, such as with one command, or with unusual keys.

use std::path::Path;
use std::process::Command;

use ringd_client::{GetOptions, SetOptions};
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::openssl::{HOLDER, KINDS, LOCAL, Openssl, Recipe};
use ringd_testkit::{free_port, wait_until};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::raw::{client_config, connect};
use crate::refusals::MutualTlsMember;
use crate::{certificate_flags, client, client_of, start_member, tls};

/// The files of [`CertificateFiles::new`], and certificates of all [`KINDS`]. `ca.crt` also has the certificates that
/// are needed to trust all kinds.
pub fn all_kinds() -> CertificateFiles {
    let files = CertificateFiles::new();
    Openssl(&files.path("")).make_all_kinds();
    let trusted = ["ca.crt", "all.crt"].map(|name| std::fs::read_to_string(files.path(name)).expect("certificates"));
    std::fs::write(files.path("ca.crt"), trusted.concat()).expect("a scratch file");
    files
}

fn check_that_all_kinds_are_accepted_until_they_are_revoked(program: Option<&Path>) {
    let files = all_kinds();
    let metrics_port = free_port();
    let flag = format!("--listen-metrics-urls=https://127.0.0.1:{metrics_port}");
    let member = MutualTlsMember::start(program, &files, &[&flag]);
    let listeners =
        [(member.https_port, "/version"), (member.instance.peer_port, "/version"), (metrics_port, "/health")];
    let get = |(port, path): (u16, &str), name: &str| {
        connect(port, &client_config(&tls(&files, Some(name), "ca.crt"))).get(path)
    };
    for (name, _) in KINDS {
        for listener in listeners {
            let head = get(listener, name);
            assert!(head.as_ref().is_ok_and(|head| head.starts_with("HTTP/1.1 200 OK")), "{name}: {head:?}");
        }
    }
    let serial = |name: &str| {
        let certificate = CertificateDer::from_pem_file(files.path(&format!("{name}.crt"))).expect("PEM");
        ringd::wire::certificate::serial(&certificate).expect("a serial number")
    };
    let serials: Vec<_> = KINDS.iter().map(|(name, _)| serial(name)).collect();
    files
        .authority
        .revoke(&files.path("crl.pem"), &serials.iter().map(|serial| serial.clone().into()).collect::<Vec<_>>());
    for ((name, _), serial) in KINDS.iter().zip(&serials) {
        let digits: String = serial.iter().map(|byte| format!("{byte:02x}")).collect();
        for listener in listeners {
            wait_until(&format!("the refusal of {name}"), || get(listener, name).is_err());
        }
        member.server.wait_for_log(&format!("transport: certificate serial {digits} revoked"));
    }
}

#[test]
fn certificates_of_all_kinds_are_accepted_until_they_are_revoked() {
    check_that_all_kinds_are_accepted_until_they_are_revoked(None);
}

#[test]
fn a_real_etcd_accepts_the_same_certificates() {
    check_that_all_kinds_are_accepted_until_they_are_revoked(Some(&ringd_testkit::etcd_program()));
}

#[test]
fn clients_accept_servers_of_all_kinds_that_name_their_address() {
    const NO_ADDRESS: &str = "x509: cannot validate certificate for 127.0.0.1 because it doesn't contain any IP SANs";
    let files = all_kinds();
    for (name, recipe) in KINDS {
        let member = start_member(certificate_flags(&files, "", name));
        let set = client(member.https_port, tls(&files, None, "ca.crt")).set("/a", "1", &SetOptions::default());
        match set {
            Ok(_) => assert!(recipe.extensions.contains(&LOCAL), "{name}"),
            Err(error) => {
                assert!(!recipe.extensions.contains(&LOCAL) && error.to_string().contains(NO_ADDRESS), "{error}");
            }
        }
    }
}

#[test]
fn only_some_clients_accept_a_host_name_in_the_common_name() {
    let files = all_kinds();
    Openssl(&files.path("")).make("localhost", &Recipe { extensions: &[], ..HOLDER });
    let member = start_member(certificate_flags(&files, "", "localhost"));
    let url = format!("https://localhost:{}", member.https_port);
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--max-time", "60", "--cacert"]).arg(files.path("ca.crt"));
    let output = curl.arg(format!("{url}/version")).output().expect("curl is installed");
    assert!(String::from_utf8_lossy(&output.stdout).contains("etcdserver"), "{output:?}");
    // ringd's client refuses this certificate, like that of Go.
    let error = client_of(&url, tls(&files, None, "ca.crt")).get("/", GetOptions::default()).expect_err("no host name");
    let expected = "x509: certificate relies on legacy Common Name field, use SANs instead";
    assert!(error.to_string().contains(expected), "{error}");
}
