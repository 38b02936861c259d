//! Invalid certificates, and the messages with which ringd and etcd refuse them.

use std::path::Path;

use regex::Regex;
use ringd_client::{ClientError, Failure, GetOptions, Tls};
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::{Server, wait_until};

use super::common::{MutualTlsMember, client, tls};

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
pub const FOREIGN: &str = "rejected connection from \"ADDR\" (error \"tls: failed to verify client certificate: x509: \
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
pub const OTHER_NAME: &str = "rejected connection from \"ADDR\" (error \"client certificate authentication failed\", \
                          ServerName \"\", IPAddresses [\"127.0.0.1\"], DNSNames [])";
/// The client doesn't accept the server's certificate.
const BAD_SERVER: &str =
    "rejected connection from \"ADDR\" (error \"remote error: tls: bad certificate\", ServerName \"\")";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusingPort {
    Client,
    Peer,
}

/// Replaces times and addresses.
pub fn normalized(log: &str) -> String {
    let time = Regex::new(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ").expect("a pattern");
    let address = Regex::new(r"127\.0\.0\.1:\d+").expect("a pattern");
    address.replace_all(&time.replace_all(log, "TIME"), "ADDR").into_owned()
}

fn wait_for_refusal(server: &Server, line: &str) {
    wait_until(line, || normalized(&server.stderr()).contains(line));
}

pub fn check_refusals(program: Option<&Path>) {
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

/// The reason why a read from the only endpoint fails.
pub fn failure(port: u16, tls: Tls) -> String {
    match client(port, tls).get("/a", GetOptions::default()) {
        Err(ClientError::Unavailable(failures)) => match &failures[..] {
            [Failure::Broken { why, .. }] => why.clone(),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}
