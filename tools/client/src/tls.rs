//! TLS for `https` and `unixs` endpoints, with rustls. Reading the system's authorities takes time, so the configuration is
//! created only when the first TLS connection needs it.

use std::io::{self, Read};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use ringd_input::{pem, why_no_pem};
use ringd_trust::{DIRECT_HTTP_1, Trust};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{
    AlertDescription, ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme, StreamOwned,
};

/// A TLS connection whose handshake may be incomplete.
pub type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// Invalid TLS settings. The texts are those of etcd's tools.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// The file can't be read.
    #[error("open {path}: {why}")]
    Open { path: PathBuf, why: String },
    /// Only one of certificate and key was given.
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    Incomplete { key: String, cert: String },
    /// The file doesn't contain a certificate or key.
    #[error("tls: {path}: {why}")]
    Content { path: PathBuf, why: String },
}

/// Certificates that were read from files, and the rustls configuration that uses them.
#[derive(Debug, Default)]
struct LoadedCertificates {
    identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    /// The trusted authorities. `None`: those of the system.
    roots: Option<Vec<CertificateDer<'static>>>,
    /// Whether all servers are accepted.
    is_unverified: bool,
    /// See [`Tls::direct`].
    is_direct: bool,
    config: OnceLock<Result<Arc<ClientConfig>, String>>,
}

/// The client certificate and the trusted authorities. The default has no client certificate, and trusts the system's
/// authorities.
#[derive(Clone, Debug, Default)]
pub struct Tls(Arc<LoadedCertificates>);

impl Tls {
    /// Reads PEM files: the client certificate with its key, and the trusted authorities.
    ///
    /// # Errors
    /// [`TlsError`] if a file can't be read or has other content.
    pub fn load(cert: Option<&Path>, key: Option<&Path>, ca: Option<&Path>) -> Result<Tls, TlsError> {
        let identity = match (cert, key) {
            (None, None) => None,
            (Some(cert), Some(key)) => {
                let chain = certificates(cert)?;
                let content = |why: &str| TlsError::Content { path: key.to_owned(), why: why.to_owned() };
                let bytes = read(key)?;
                let key = PrivateKeyDer::from_pem_slice(&pem(&bytes))
                    .map_err(|_| content(&format!("failed to find any PEM data in key input{}", why_no_pem(&bytes))))?;
                Some((chain, key))
            }
            (cert, key) => {
                let text = |path: Option<&Path>| path.map_or_else(String::new, |p| p.display().to_string());
                return Err(TlsError::Incomplete { key: text(key), cert: text(cert) });
            }
        };
        let roots = ca.map(certificates).transpose()?;
        Ok(Tls(Arc::new(LoadedCertificates { identity, roots, ..LoadedCertificates::default() })))
    }

    /// The same client certificate, but without verification of servers, so that any server may receive the requests.
    pub fn unverified(&self) -> Tls {
        Tls(Arc::new(LoadedCertificates { is_unverified: true, ..self.0.unconfigured() }))
    }

    /// The same settings, with which ringd accepts the client certificate as a login in all requests. Not for programs that forward
    /// the requests of others.
    #[doc(hidden)]
    pub fn direct(&self) -> Tls {
        Tls(Arc::new(LoadedCertificates { is_direct: self.0.identity.is_some(), ..self.0.unconfigured() }))
    }

    /// The rustls configuration, for programs that handle connections themselves.
    ///
    /// # Errors
    /// The authorities, the certificate or its key can't be used.
    pub fn config(&self) -> Result<Arc<ClientConfig>, String> {
        self.0.config.get_or_init(|| self.0.configure()).clone()
    }

    /// Prepares a connection to `host` over `socket`. [`step`] performs the handshake.
    pub(crate) fn begin(&self, host: &str, socket: TcpStream) -> Result<TlsStream, String> {
        let config = self.config()?;
        let name = ServerName::try_from(host.to_owned()).map_err(|_| format!("{host:?} is not a host name"))?;
        let connection = ClientConnection::new(config, name).map_err(|e| e.to_string())?;
        Ok(StreamOwned::new(connection, socket))
    }
}

impl LoadedCertificates {
    fn unconfigured(&self) -> Self {
        let identity = self.identity.as_ref().map(|(chain, key)| (chain.clone(), key.clone_key()));
        Self { identity, roots: self.roots.clone(), config: OnceLock::new(), ..*self }
    }

    fn configure(&self) -> Result<Arc<ClientConfig>, String> {
        let provider = Arc::new(ringd_trust::provider());
        let verifier: Arc<dyn ServerCertVerifier> =
            if self.is_unverified { Arc::new(AcceptAll(provider.clone())) } else { Arc::new(self.trust(&provider)?) };
        let identity = self.identity.as_ref().map(|(chain, key)| {
            ringd_trust::identity(chain.clone(), key.clone_key(), &provider)
                .map_err(|e| format!("tls: the client certificate and its key: {e}"))
        });
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|e| e.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match identity.transpose()? {
            None => builder.with_no_client_auth(),
            Some(identity) => builder.with_client_cert_resolver(identity),
        };

        if self.is_direct {
            // Other servers reject a client with which they have no protocol in common.
            config.alpn_protocols = vec![DIRECT_HTTP_1.to_vec(), b"http/1.1".to_vec()];
        }
        Ok(Arc::new(config))
    }

    fn trust(&self, provider: &CryptoProvider) -> Result<Trust, String> {
        let mut trust = Trust::new(provider);
        match &self.roots {
            Some(given) => {
                for certificate in given {
                    trust.add(certificate.clone()).map_err(|e| format!("the CA file: {e}"))?;
                }
            }
            // Invalid authorities are skipped. A server that needs one of them is rejected as signed by an unknown authority.
            None => {
                for certificate in rustls_native_certs::load_native_certs().certs {
                    let _ = trust.add(certificate);
                }
            }
        }
        Ok(trust)
    }
}

/// Accepts any certificate, and only verifies that the server has the certificate's private key.
#[derive(Debug)]
struct AcceptAll(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAll {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|e| {
        let flaw = path.to_str().and_then(ringd_input::flaw);
        let why = match e.kind() {
            io::ErrorKind::NotFound => match flaw {
                Some(flaw) => format!("no such file or directory: the path {flaw}"),
                None => "no such file or directory".to_owned(),
            },
            io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
            _ => e.to_string(),
        };
        TlsError::Open { path: path.to_owned(), why }
    })
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let bytes = read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem(&bytes)).collect();
    match found {
        Ok(list) if !list.is_empty() => Ok(list),
        _ => Err(TlsError::Content {
            path: path.to_owned(),
            why: format!("failed to find any PEM data in certificate input{}", why_no_pem(&bytes)),
        }),
    }
}

/// Performs one step of a handshake or of receiving: sends pending data, or else waits for the server.
pub fn step(stream: &mut TlsStream) -> io::Result<()> {
    if stream.conn.wants_write() {
        return stream.conn.write_tls(&mut stream.sock).map(drop);
    }
    if stream.conn.read_tls(&mut stream.sock as &mut dyn Read)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let processed = stream.conn.process_new_packets();
    // Send an alert with the reason to the server. It doesn't matter if this fails.
    processed.map(drop).map_err(|e| {
        stream.conn.write_tls(&mut stream.sock).ok();
        io::Error::new(io::ErrorKind::InvalidData, e)
    })
}

/// The text of an error during a TLS handshake or an exchange. It is Go's text where scripts may compare it.
pub fn words(error: &io::Error) -> String {
    use rustls::{Error, InvalidMessage};
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "http: server gave HTTP response to HTTPS client".into()
        }
        Some(Error::InvalidCertificate(why)) => ringd_trust::words(why, false),
        Some(Error::AlertReceived(alert)) => format!("remote error: tls: {}", alert_words(*alert)),
        Some(other) => other.to_string(),
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".into(),
        None => error.to_string(),
    }
}

/// The text of a TLS alert in Go.
fn alert_words(alert: AlertDescription) -> String {
    let words = match alert {
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InsufficientSecurity => "insufficient security level",
        other => return spaced(&format!("{other:?}")),
    };
    words.to_owned()
}

/// Turns `BadCertificate` into `bad certificate`.
fn spaced(name: &str) -> String {
    let mut out = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !out.is_empty() {
            out.push(' ');
        }
        out.push(c.to_ascii_lowercase());
    }
    out
}
