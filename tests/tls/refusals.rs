//! Connections that are refused because of a certificate. The messages must equal those of etcd, so the same checks
//! also run with a real etcd 3.4 if there is one.

use std::path::Path;

use regex::Regex;
use ringd_client::{ClientError, Failure, GetOptions, SetOptions, Tls};
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::{Instance, Server, wait_until};

use crate::members::{can_write, start_cluster};
use crate::raw::{client_config, connect, start_tls_server};
use crate::{
    certificate_flags, client, https_peer_url, mutual_flags, start_member, tls, tls_instance, use_https_for_peers,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RefusingPort {
    Client,
    Peer,
}

/// The port, the client's certificate, additional flags of the member, and the line that etcd 3.4.23 (built with Go
/// 1.19.8) logs, with `TIME` for times and `ADDR` for the client's address.
const REFUSALS: &[(RefusingPort, Option<&str>, &[&str], &str)] = &[
    (RefusingPort::Client, Some("expired"), &[], EXPIRED),
    (RefusingPort::Client, Some("foreign"), &[], FOREIGN),
    (RefusingPort::Client, Some("revoked"), &[], REVOKED),
    (RefusingPort::Client, Some("server-only"), &[], SERVER_ONLY),
    (RefusingPort::Client, None, &[], NONE),
    (RefusingPort::Client, Some("elsewhere"), &["--client-cert-allowed-hostname=127.0.0.1"], NOT_ALLOWED),
    (RefusingPort::Peer, Some("expired"), &[], EXPIRED),
    (RefusingPort::Peer, Some("foreign"), &[], FOREIGN),
    (RefusingPort::Peer, Some("revoked"), &[], REVOKED),
    (RefusingPort::Peer, Some("server-only"), &[], SERVER_ONLY),
    (RefusingPort::Peer, None, &[], NONE),
    (RefusingPort::Peer, Some("elsewhere"), &[], ELSEWHERE),
    (RefusingPort::Peer, Some("elsewhere"), &["--peer-cert-allowed-hostname=127.0.0.1"], NOT_ALLOWED),
    (RefusingPort::Peer, Some("other-name"), &["--peer-cert-allowed-cn=ringd"], OTHER_NAME),
];

const EXPIRED: &str = "rejected connection from \"ADDR\" (error \"tls: failed to verify client certificate: x509: \
                       certificate has expired or is not yet valid: current time TIME is after TIME\", ServerName \"\")";
const FOREIGN: &str = "rejected connection from \"ADDR\" (error \"tls: failed to verify client certificate: x509: \
                       certificate signed by unknown authority\", ServerName \"\")";
const REVOKED: &str = "rejected connection from \"ADDR\" (error \"transport: certificate serial 03 revoked\", ServerName \
                       \"\", IPAddresses [\"127.0.0.1\"], DNSNames [])";
const SERVER_ONLY: &str = "rejected connection from \"ADDR\" (error \"tls: failed to verify client certificate: x509: \
                           certificate specifies an incompatible key usage\", ServerName \"\")";
const NONE: &str =
    "rejected connection from \"ADDR\" (error \"tls: client didn't provide a certificate\", ServerName \"\")";
const NOT_ALLOWED: &str = "rejected connection from \"ADDR\" (error \"client certificate authentication failed\", \
                           ServerName \"\", IPAddresses [\"10.9.9.9\"], DNSNames [])";
const ELSEWHERE: &str = "rejected connection from \"ADDR\" (error \"x509: certificate is valid for 10.9.9.9, not \
                         127.0.0.1\", ServerName \"\", IPAddresses [\"10.9.9.9\"], DNSNames [])";
const OTHER_NAME: &str = "rejected connection from \"ADDR\" (error \"client certificate authentication failed\", \
                          ServerName \"\", IPAddresses [\"127.0.0.1\"], DNSNames [])";
/// The client doesn't accept the server's certificate.
const BAD_SERVER: &str =
    "rejected connection from \"ADDR\" (error \"remote error: tls: bad certificate\", ServerName \"\")";

/// Replaces times and addresses.
fn normalized(log: &str) -> String {
    let time = Regex::new(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ").expect("a pattern");
    let address = Regex::new(r"127\.0\.0\.1:\d+").expect("a pattern");
    address.replace_all(&time.replace_all(log, "TIME"), "ADDR").into_owned()
}

fn wait_for_refusal(server: &Server, line: &str) {
    wait_until(line, || normalized(&server.stderr()).contains(line));
}

/// A member that requires certificates from clients and members. Its program is ringd or etcd.
pub struct MutualTlsMember {
    pub instance: Instance,
    pub https_port: u16,
    pub server: Server,
}

impl MutualTlsMember {
    /// `program` is an etcd, or `None` for ringd.
    pub fn start(program: Option<&Path>, files: &CertificateFiles, flags: &[&str]) -> Self {
        let (mut instance, https_port) = tls_instance(mutual_flags(files, "", "good"));
        instance.flags.extend(mutual_flags(files, "peer-", "good"));
        use_https_for_peers(&mut instance);
        instance.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
        let server = match program {
            None => instance.spawn(),
            Some(etcd) => {
                let mut command = instance.command_of(etcd);
                command.arg(format!("--initial-cluster={}={}", instance.name, instance.peer_url));
                command.args(&instance.flags).args(["--enable-v2", "--log-outputs=stderr"]);
                Server::spawn(command)
            }
        };
        instance.wait_until_served(&server);
        Self { instance, https_port, server }
    }
}

fn check_refusals(program: Option<&Path>) {
    let files = CertificateFiles::new();
    let mut flag_sets: Vec<&[&str]> = REFUSALS.iter().map(|(_, _, flags, _)| *flags).collect();
    flag_sets.sort();
    flag_sets.dedup();
    for flags in flag_sets {
        let member = MutualTlsMember::start(program, &files, flags);
        for (port, name, _, line) in REFUSALS.iter().filter(|refusal| refusal.2 == flags) {
            let number = if *port == RefusingPort::Client { member.https_port } else { member.instance.peer_port };
            let result = client(number, tls(&files, *name, "ca.crt")).get("/a", GetOptions::default());
            assert!(matches!(result, Err(ClientError::Unavailable(_))), "{port:?} {name:?}: {result:?}");
            wait_for_refusal(&member.server, line);
        }
        if flags.is_empty() {
            let mut client = client(member.https_port, tls(&files, Some("good"), "other-ca.crt"));
            assert!(client.get("/a", GetOptions::default()).is_err());
            // etcd logs another message, because this client doesn't encrypt its TLS alert in the way that Go expects.
            if program.is_none() {
                wait_for_refusal(&member.server, BAD_SERVER);
            }
        }
        if !flags.iter().any(|flag| flag.starts_with("--client")) {
            let mut client = client(member.https_port, tls(&files, Some("good"), "ca.crt"));
            client.get("/", GetOptions::default()).expect("a valid certificate");
        }
    }
}

#[test]
fn invalid_certificates_are_refused_with_the_messages_of_etcd() {
    check_refusals(None);
}

#[test]
fn a_real_etcd_logs_the_same_refusals() {
    check_refusals(Some(&ringd_testkit::etcd_program()));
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
    use_https_for_peers(&mut instance);
    let mut cluster = format!("default={}", https_peer_url(&instance));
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

/// The reason why a read from the only endpoint fails.
fn failure(port: u16, tls: Tls) -> String {
    match client(port, tls).get("/a", GetOptions::default()) {
        Err(ClientError::Unavailable(failures)) => match &failures[..] {
            [Failure::Broken { why, .. }] => why.clone(),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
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

#[test]
fn the_client_rejects_a_certificate_for_another_host() {
    let files = CertificateFiles::new();
    let member = start_member(certificate_flags(&files, "", "named"));
    let expected = "x509: cannot validate certificate for 127.0.0.1 because it doesn't contain any IP SANs";
    assert_eq!(failure(member.https_port, tls(&files, None, "ca.crt")), expected);
}
