//! Tests TLS with generated certificates.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use ringd_client::{Client, ClientError, Endpoint, Failure, GetOptions, Options, Tls, TlsError};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection};

type TestAuthority = CertifiedIssuer<'static, KeyPair>;

fn authority(name: &str) -> TestAuthority {
    let mut params = CertificateParams::new(Vec::<String>::new()).expect("no names");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a CA")
}

/// Writes `NAME.crt` and `NAME.key` for `host`.
fn issue(ca: &TestAuthority, dir: &Path, name: &str, host: &str, usage: ExtendedKeyUsagePurpose) {
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::new(vec![host.to_owned()]).expect("a host name");
    params.extended_key_usages = vec![usage];
    let certificate = params.signed_by(&key, ca).expect("signed");
    std::fs::write(dir.join(format!("{name}.crt")), certificate.pem()).expect("a scratch file");
    std::fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).expect("a scratch file");
}

struct TlsFiles {
    dir: tempfile::TempDir,
}

impl TlsFiles {
    /// A CA with certificates for 127.0.0.1 and for a client.
    fn new() -> TlsFiles {
        let dir = tempfile::tempdir().expect("a scratch directory");
        let ca = authority("ours");
        issue(&ca, dir.path(), "server", "127.0.0.1", ExtendedKeyUsagePurpose::ServerAuth);
        issue(&ca, dir.path(), "client", "client.example", ExtendedKeyUsagePurpose::ClientAuth);
        std::fs::write(dir.path().join("ca.crt"), ca.pem()).expect("a scratch file");
        TlsFiles { dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

fn client(endpoint: &Endpoint, tls: Tls) -> Client {
    let patient = Duration::from_secs(60);
    let options = Options { request_timeout: patient, total_timeout: Some(patient), credentials: None, tls };
    Client::new(vec![endpoint.clone()], options)
}

fn load(files: &TlsFiles, identity: bool, ca: Option<&str>) -> Tls {
    let [certificate, key] = ["client.crt", "client.key"].map(|name| identity.then(|| files.path(name)));
    let ca = ca.map(|name| files.path(name));
    Tls::load(certificate.as_deref(), key.as_deref(), ca.as_deref()).expect("readable files")
}

/// The reason why the call to the only endpoint failed.
fn failure(result: Result<impl std::fmt::Debug, ClientError>) -> String {
    match result {
        Err(ClientError::Unavailable(failures)) => match &failures[..] {
            [Failure::Broken { why, .. }] => why.clone(),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

#[test]
fn missing_and_invalid_files_are_reported() {
    let files = TlsFiles::new();
    let (certificate, key, ca) = (files.path("client.crt"), files.path("client.key"), files.path("ca.crt"));
    assert!(Tls::load(Some(&certificate), Some(&key), Some(&ca)).is_ok());
    let missing = files.path("nowhere");
    let error = Tls::load(Some(&missing), Some(&key), None).expect_err("missing");
    assert_eq!(error.to_string(), format!("open {}: no such file or directory", missing.display()));
    assert!(matches!(Tls::load(Some(&certificate), None, None), Err(TlsError::Incomplete { .. })));
    assert!(matches!(Tls::load(Some(&key), Some(&key), None), Err(TlsError::Content { .. })));
    assert!(matches!(Tls::load(Some(&certificate), Some(&ca), None), Err(TlsError::Content { .. })));
}

#[test]
fn a_server_without_tls_is_reported() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint: Endpoint = format!("https://{}", listener.local_addr().expect("bound")).parse().expect("an endpoint");
    let server = thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a client");
        let mut hello = [0; 4096];
        assert!(stream.read(&mut hello).expect("a hello") > 0);
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n").expect("the client reads");
    });
    let rejected = failure(client(&endpoint, Tls::default()).get("/a", GetOptions::default()));
    assert_eq!(rejected, "http: server gave HTTP response to HTTPS client");
    server.join().expect("the server ends");
}

/// Starts a server that sends the TLS record with its answer one byte at a time. This takes more than a second.
fn start_slow_server(files: &TlsFiles) -> Endpoint {
    const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 48\r\n\r\n\
                            {\"action\":\"get\",\"node\":{\"key\":\"/a\",\"value\":\"1\"}}";
    let certificate = CertificateDer::from_pem_file(files.path("server.crt")).expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(files.path("server.key")).expect("a key");
    let config = ServerConfig::builder_with_provider(Arc::new(ringd_trust::provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .expect("a certificate with its key");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint = format!("https://{}", listener.local_addr().expect("bound")).parse().expect("an endpoint");
    thread::spawn(move || {
        let (mut socket, _) = listener.accept().expect("a client");
        let mut tls = ServerConnection::new(Arc::new(config)).expect("a valid configuration");
        if !matches!(rustls::Stream::new(&mut tls, &mut socket).read(&mut [0; 4096]), Ok(1..)) {
            return;
        }
        tls.writer().write_all(RESPONSE).expect("a buffer");
        let mut record = Vec::new();
        tls.write_tls(&mut record).expect("a buffer");
        for byte in record {
            if socket.write_all(&[byte]).is_err() {
                return; // The client has closed the connection.
            }
            thread::sleep(Duration::from_millis(10));
        }
    });
    endpoint
}

#[test]
fn the_total_timeout_ends_a_call_within_a_tls_record() {
    let files = TlsFiles::new();
    let (total_timeout, tls) = (Some(Duration::from_millis(300)), load(&files, false, Some("ca.crt")));
    let mut client = Client::new(vec![start_slow_server(&files)], Options { total_timeout, tls, ..Options::default() });
    assert_eq!(client.get("/a", GetOptions::default()), Err(ClientError::Deadline(Vec::new())));
}
