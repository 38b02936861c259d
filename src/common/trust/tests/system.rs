//! Performs TLS handshakes in memory, with valid and invalid certificates of all kinds. Invalid ones must be rejected
//! for the expected reason. The certificates are made by `openssl`, so this is a system test.

use std::sync::Arc;
use std::time::Duration;

use ringd_testkit::openssl::{AUTHORITY, HOLDER, IS_AUTHORITY, KINDS, LOCAL, Openssl, Recipe};
use ringd_trust::{AdaptedCertificate, Trust, identity, provider, validity, words};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, ClientConnection, Connection, Error, ServerConfig, ServerConnection, SupportedProtocolVersion,
};
use tempfile::TempDir;

const UNKNOWN: &str = "x509: certificate signed by unknown authority";
const NAMELESS: &str = "x509: cannot validate certificate for 127.0.0.1 because it doesn't contain any IP SANs";
const KEY_OF_ANOTHER: &str = "with another's key";
const CANNOT_SIGN: &str = "parent certificate cannot sign this kind of certificate";
const NOT_AUTHORIZED: &str = "x509: certificate is not authorized to sign other certificates";

/// A directory with certificates of all kinds.
struct TestCertificates(TempDir);

impl TestCertificates {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a scratch directory");
        Openssl(dir.path()).make_all_kinds();
        Self(dir)
    }

    fn make(&self, name: &str, recipe: &Recipe<'_>) {
        Openssl(self.0.path()).make(name, recipe);
    }

    fn chain(&self, name: &str) -> Vec<CertificateDer<'static>> {
        let found = CertificateDer::pem_file_iter(self.0.path().join(name).with_extension("crt")).expect("a file");
        found.collect::<Result<_, _>>().expect("PEM")
    }

    fn key(&self, name: &str) -> PrivateKeyDer<'static> {
        PrivateKeyDer::from_pem_file(self.0.path().join(name).with_extension("key")).expect("a key")
    }

    fn trust(&self, ca_file: &str) -> Arc<Trust> {
        let mut trust = Trust::new(&provider());
        self.chain(ca_file).into_iter().for_each(|one| trust.add(one).expect("a valid certificate"));
        Arc::new(trust)
    }

    /// A handshake with a valid certificate. The tests change one part of the handshake.
    fn valid(&self, name: &str) -> TestHandshake {
        TestHandshake { chain: self.chain(name), key: self.key(name), trust: self.trust("all"), now: UnixTime::now() }
    }
}

/// The certificate that one side presents, the authorities that the other side trusts, and the time.
struct TestHandshake {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    trust: Arc<Trust>,
    now: UnixTime,
}

impl TestHandshake {
    /// Flips a bit of the certificate's byte at `position`. This changes the case of a letter.
    fn change(&mut self, position: impl Fn(&[u8]) -> usize) {
        let mut der = self.chain[0].to_vec();
        let position = position(&der);
        der[position] ^= 0x20;
        self.chain[0] = der.into();
    }
}

/// The side whose certificate is verified.
#[derive(Clone, Copy, Debug)]
enum VerifiedSide {
    Client,
    Server,
}

#[derive(Debug)]
struct FixedTime(UnixTime);

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.0)
    }
}

fn at(seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

/// The certificates and the key for one side of a handshake. Unlike [`identity`], doesn't check that the key belongs to the
/// certificate, because the other side must notice a wrong key.
fn unchecked(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Arc<SingleCertAndKey> {
    let key = provider().key_provider.load_private_key(key).expect("a key of a kind that is known");
    Arc::new(CertifiedKey::new(chain, key).into())
}

/// Performs a handshake, and returns the result on the side that verifies the certificate.
fn run(
    files: &TestCertificates,
    side: VerifiedSide,
    version: &'static SupportedProtocolVersion,
    handshake: TestHandshake,
) -> String {
    let verified = unchecked(handshake.chain, handshake.key);
    let other = unchecked(files.chain("common"), files.key("common"));
    let (server, client, trusted_by_server, trusted_by_client) = match side {
        VerifiedSide::Server => (verified, other, files.trust("all"), handshake.trust),
        VerifiedSide::Client => (other, verified, handshake.trust, files.trust("all")),
    };
    let mut server = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[version])
        .expect("a supported version")
        .with_client_cert_verifier(trusted_by_server)
        .with_cert_resolver(server);
    let mut client = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[version])
        .expect("a supported version")
        .dangerous()
        .with_custom_certificate_verifier(trusted_by_client)
        .with_client_cert_resolver(client);
    match side {
        VerifiedSide::Server => client.time_provider = Arc::new(FixedTime(handshake.now)),
        VerifiedSide::Client => server.time_provider = Arc::new(FixedTime(handshake.now)),
    }
    let name = ServerName::try_from("127.0.0.1").expect("an address");
    let mut client = Connection::from(ClientConnection::new(Arc::new(client), name).expect("they fit"));
    let mut server = Connection::from(ServerConnection::new(Arc::new(server)).expect("they fit"));
    while client.is_handshaking() || server.is_handshaking() {
        let by_server = pass(&mut client, &mut server);
        let by_client = if by_server.is_ok() { pass(&mut server, &mut client) } else { Ok(()) };
        if by_server.is_err() || by_client.is_err() {
            return why(if matches!(side, VerifiedSide::Client) { by_server } else { by_client });
        }
    }
    why(Ok(()))
}

fn pass(from: &mut Connection, to: &mut Connection) -> Result<(), Error> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).expect("memory");
    }
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).expect("memory");
        to.process_new_packets()?;
    }
    Ok(())
}

fn why(result: Result<(), Error>) -> String {
    match result {
        Ok(()) => "accepted".to_owned(),
        Err(Error::InvalidCertificate(why)) => words(&why, false),
        Err(other) => other.to_string(),
    }
}

fn for_each_side_and_version(check: impl Fn(VerifiedSide, &'static SupportedProtocolVersion)) {
    for side in [VerifiedSide::Client, VerifiedSide::Server] {
        for version in [&TLS12, &TLS13] {
            check(side, version);
        }
    }
}

#[test]
fn certificates_of_all_kinds_are_accepted() {
    let files = TestCertificates::new();
    for_each_side_and_version(|side, version| {
        for (name, recipe) in KINDS {
            let expected = match side {
                VerifiedSide::Server if !recipe.extensions.contains(&LOCAL) => NAMELESS,
                _ => "accepted",
            };
            let result = run(&files, side, version, files.valid(name));
            assert_eq!(result, expected, "{name}, of a {side:?}, {version:?}");
        }
    });
}

#[test]
fn invalid_certificates_of_all_kinds_are_rejected() {
    // The impostors have the same names, but other keys and authorities.
    let (files, impostors) = (TestCertificates::new(), TestCertificates::new());
    files.make("other", &AUTHORITY);
    type Fault<'a> = (&'a str, &'a dyn Fn(&str, &mut TestHandshake), &'a str);
    let faults: &[Fault<'_>] = &[
        (
            "expired",
            &|_, handshake| handshake.now = at(validity(&handshake.chain[0]).expect("dates").1 + 1),
            " is after ",
        ),
        (
            "not yet valid",
            &|_, handshake| handshake.now = at(validity(&handshake.chain[0]).expect("dates").0 - 1),
            " is before ",
        ),
        ("of another authority", &|_, handshake| handshake.trust = files.trust("other"), UNKNOWN),
        (
            "an impostor's",
            &|name, handshake| (handshake.chain, handshake.key) = (impostors.chain(name), impostors.key(name)),
            UNKNOWN,
        ),
        (
            "of a changed subject",
            &|name, handshake| {
                let is_name = |part: &[u8]| part == name.as_bytes();
                handshake.change(|der| der.windows(name.len()).rposition(is_name).expect("the subject"));
            },
            UNKNOWN,
        ),
        ("of a changed signature", &|_, handshake| handshake.change(|der| der.len() - 1), UNKNOWN),
        (
            KEY_OF_ANOTHER,
            &|name, handshake| handshake.key = impostors.key(if name == "rsa-8192" { "version-1-rsa" } else { name }),
            "tls: invalid signature by the server certificate",
        ),
    ];
    for_each_side_and_version(|side, version| {
        for (name, recipe) in KINDS {
            for (fault, make, words) in faults {
                // A certificate without a matching name is rejected before the handshake's signature is verified.
                let is_nameless = matches!(side, VerifiedSide::Server) && !recipe.extensions.contains(&LOCAL);
                let words = if is_nameless && *fault == KEY_OF_ANOTHER { &NAMELESS } else { words };
                let mut wrong = files.valid(name);
                make(name, &mut wrong);
                let result = run(&files, side, version, wrong);
                assert!(result.contains(words), "{name} {fault}, of a {side:?}, {version:?}: {result}");
            }
        }
    });
}

#[test]
fn a_certificate_with_a_changed_bit_is_rejected() {
    let files = TestCertificates::new();
    let trust = files.trust("all");
    for (name, _) in KINDS {
        let good = files.chain(name).remove(0);
        assert!(trust.verify_client_cert(&good, &[], UnixTime::now()).is_ok());
        for place in 0..good.len() {
            for bit in [1, 0x80] {
                let mut bad = good.to_vec();
                bad[place] ^= bit;
                let result = trust.verify_client_cert(&bad.into(), &[], UnixTime::now());
                assert!(result.is_err(), "{name}, byte {place} of {}", good.len());
            }
        }
    }
}

impl TestCertificates {
    /// The result for a client certificate that `issuer` signed. The client also sends the certificates `between`, and
    /// the server trusts those in `ca_file`.
    fn client_by(
        &self,
        issuer: &str,
        between: &[CertificateDer<'_>],
        ca_file: &str,
        at: impl Fn() -> UnixTime,
    ) -> String {
        let name = format!("of-{issuer}");
        self.make(&name, &Recipe { issuer: Some(issuer), ..HOLDER });
        why(self.trust(ca_file).verify_client_cert(&self.chain(&name)[0], between, at()).map(drop))
    }
}

#[test]
fn only_authorities_in_the_ca_file_can_sign() {
    let files = TestCertificates::new();
    for (name, extensions, words) in [
        ("unlimited", &[IS_AUTHORITY][..], "accepted"),
        ("without-constraints", &["subjectKeyIdentifier=hash"], CANNOT_SIGN),
        ("without-signatures", &[IS_AUTHORITY, "keyUsage=digitalSignature"], CANNOT_SIGN),
        ("with-signatures", &[IS_AUTHORITY, "keyUsage=keyCertSign"], "accepted"),
        ("for-servers", &[IS_AUTHORITY, "extendedKeyUsage=serverAuth"], "incompatible key usage"),
        ("for-clients", &[IS_AUTHORITY, "extendedKeyUsage=clientAuth"], "accepted"),
        ("root-of-version-1", &[], "accepted"),
    ] {
        files.make(name, &Recipe { extensions, ..AUTHORITY });
        let error = files.client_by(name, &[], name, UnixTime::now);
        assert!(error.contains(words), "{name}: {error}");
    }
    let error = files.client_by("self-signed-no-authority", &[], "all", UnixTime::now);
    assert!(error.contains(CANNOT_SIGN), "{error}");

    files.make("of-a-day", &Recipe { further: &["-days", "1"], ..AUTHORITY });
    let (_, last) = validity(&files.chain("of-a-day")[0]).expect("dates");
    assert_eq!(files.client_by("of-a-day", &[], "of-a-day", || at(last)), "accepted");
    assert!(files.client_by("of-a-day", &[], "of-a-day", || at(last + 1)).contains(" is after "));
}

#[test]
fn end_entity_certificates_cannot_sign() {
    let (files, now) = (TestCertificates::new(), UnixTime::now);
    let error = files.client_by("authority", &files.chain("authority"), "root", now);
    assert_eq!(error, "accepted", "it is an authority");
    files.make("last", &Recipe { extensions: &["basicConstraints=CA:TRUE,pathlen:0"], ..AUTHORITY });
    files.make("below-last", &Recipe { issuer: Some("last"), ..AUTHORITY });
    let error = files.client_by("below-last", &files.chain("below-last"), "last", now);
    assert_eq!(error, "x509: too many intermediates for path length constraint");
    for name in ["common", "version-1"] {
        assert_eq!(files.client_by(name, &files.chain(name), "root", now), NOT_AUTHORIZED, "{name}");
    }
    // The adapted forms, which only webpki should see, can't sign others either.
    for name in ["authority", "version-1"] {
        let adapted = AdaptedCertificate::of(&files.chain(name)[0]).expect("a certificate that is adapted").certificate;
        assert_eq!(files.client_by(name, &[adapted], "root", now), NOT_AUTHORIZED, "{name}");
    }
}

#[test]
fn short_rsa_keys_are_reported() {
    let files = TestCertificates::new();
    let short = Recipe { key: &["-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:1024"], ..HOLDER };
    files.make("short", &short);
    let rejected = identity(files.chain("short"), files.key("short"), &provider()).expect_err("too short");
    assert_eq!(rejected, "an RSA key of 1024 bits is too short: create one with 2048 bits or more");
    let rejected = identity(files.chain("common"), files.key("self-signed"), &provider()).expect_err("another's");
    assert_eq!(rejected, "private key does not match public key");
    files.make("short-authority", &Recipe { extensions: AUTHORITY.extensions, issuer: None, ..short });
    let error = files.client_by("short-authority", &[], "short-authority", UnixTime::now);
    assert!(error.contains("cannot verify signature: the RSA key is too short"), "{error}");
}
