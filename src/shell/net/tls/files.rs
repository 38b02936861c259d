//! TLS configurations from certificate files, which are loaded again when the files change.
//!
//! 1. Changed files are loaded within [`CHECK_INTERVAL`], and used for new connections. If they are invalid, the
//!    previous configuration stays in use, and the reason is logged.
//! 2. A certificate is only used with the matching key.
//! 3. If client certificates are required, sessions can't be resumed, so that the current rules apply to each
//!    connection.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringd_input::{pem, why_no_pem};
use ringd_trust::{DIRECT_HTTP_1, Trust};
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ALL_VERSIONS, ClientConfig, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};

use super::expiry::{DateProblem, Validity};
use super::verify::{CertificateRules, RuleVerifier, VerifiedChains};
use super::worker::HandshakeWorker;
use super::{own_certificate, self_signed};
use crate::config::tls::{TlsSettings, TlsVersions};
use crate::config::url::Url;
use crate::shell::host::messages::{self, LogLimit};
use crate::shell::host::{clock, interval};
use crate::wire::certificate::revoked_serials;

/// How often the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The name of the protocol in ALPN.
const HTTP_1: &[u8] = b"http/1.1";
/// Preferred, as in etcd, because all APIs are available over HTTP/2, but gRPC isn't available over HTTP/1.1.
const HTTP_2: &[u8] = b"h2";

/// The purpose of connections, which determines the HTTP versions and the checks of certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsPurpose {
    /// Connections of clients to members or to the gRPC proxy, and of the gRPC proxy to members.
    Clients,
    /// Connections between members.
    Members,
    /// Connections that use only HTTP/1.1: of clients to the v2 proxy and to the metrics of the gRPC proxy, and of this
    /// process to other servers.
    Proxied,
}

/// The TLS configuration for connections with the same purpose.
pub struct TlsContext {
    settings: TlsSettings,
    purpose: TlsPurpose,
    local_address: Option<IpAddr>,
    /// The peer URLs of this member, if they are known.
    advertised: Vec<Url>,
    server: RefCell<Option<Arc<ServerConfig>>>,
    /// Created for the first outgoing connection.
    client: RefCell<Option<Arc<ClientConfig>>>,
    known_stamp: RefCell<Stamp>,
    /// The certificates that are in use.
    validities: RefCell<Vec<Validity>>,
    worker: Rc<HandshakeWorker>,
    rejection_limit: LogLimit,
}

/// The times, size and inode of each configured file, or `None` if they can't be read. A difference means that a file
/// has changed.
type Stamp = Vec<Option<[i64; 6]>>;

impl TlsContext {
    /// Loads the files for incoming connections if there is a certificate. With `--auto-tls`, first creates a
    /// certificate for `hosts` if it is missing or has expired. [`Self::client`] loads the files for outgoing
    /// connections. Blocks the thread.
    ///
    /// # Errors
    /// The name of an invalid file and the reason.
    pub fn open(
        settings: &TlsSettings,
        hosts: Vec<String>,
        purpose: TlsPurpose,
        worker: Rc<HandshakeWorker>,
    ) -> Result<Self, String> {
        let mut settings = settings.clone();
        if let Some(dir) = settings.auto.as_deref().filter(|_| settings.cert.is_none() && settings.key.is_none()) {
            let (cert, key) = self_signed::provide(dir, hosts, settings.auto_years)
                .map_err(|why| format!("{}: {why}", dir.display()))?;
            (settings.cert, settings.key) = (Some(cert), Some(key));
        } else {
            settings.auto = None;
        }
        let known_stamp = stamp(&settings);
        let server = if settings.has_certificate() { Some(server_config(&settings, purpose)?) } else { None };
        let validities = validities(&settings);
        warn_of_dates(&validities);
        Ok(Self {
            validities: RefCell::new(validities),
            settings,
            purpose,
            local_address: None,
            advertised: Vec::new(),
            server: RefCell::new(server),
            client: RefCell::default(),
            known_stamp: RefCell::new(known_stamp),
            worker,
            rejection_limit: LogLimit::default(),
        })
    }

    /// Sets the source of all outgoing connections, also of those without TLS. Members compare it with the certificate.
    #[must_use]
    pub fn connecting_from(self, local_address: Option<IpAddr>) -> Self {
        Self { local_address, ..self }
    }

    /// Sets the peer URLs of this member, for whose hosts a reloaded certificate should be valid.
    #[must_use]
    pub fn advertising(self, urls: &[Url]) -> Self {
        Self { advertised: urls.to_vec(), ..self }
    }

    pub fn local_address(&self) -> Option<IpAddr> {
        self.local_address
    }

    /// The configuration for incoming connections. `None` without a certificate.
    pub fn server(&self) -> Option<Arc<ServerConfig>> {
        self.server.borrow().clone()
    }

    /// The configuration for outgoing connections.
    ///
    /// # Errors
    /// The name of an invalid file and the reason.
    pub async fn client(&self) -> io::Result<Arc<ClientConfig>> {
        if let Some(made) = &*self.client.borrow() {
            return Ok(Arc::clone(made));
        }
        let (settings, purpose) = (self.settings.clone(), self.purpose);
        let made = glommio::executor().spawn_blocking(move || client_config(&settings, purpose)).await;
        let made = made.map_err(|why| io::Error::new(ErrorKind::InvalidInput, why))?;
        *self.client.borrow_mut() = Some(Arc::clone(&made));
        Ok(made)
    }

    pub fn worker(&self) -> &HandshakeWorker {
        &self.worker
    }

    /// Limits the messages about rejected connections.
    pub fn rejection_limit(&self) -> &LogLimit {
        &self.rejection_limit
    }

    /// Whether a client certificate must be valid for the address of the client.
    pub fn checks_addresses(&self) -> bool {
        self.purpose == TlsPurpose::Members && !self.settings.any_address
    }

    /// Whether clients must have a certificate.
    pub fn wants_certificates(&self) -> bool {
        self.settings.wants_certificates()
    }

    /// The common name of this process's certificate. Blocks the thread.
    pub fn common_name(&self) -> Option<String> {
        let shown = certificates(self.settings.cert.as_deref()?).ok()?;
        ringd_trust::common_name(shown.first()?)
    }

    /// Whether the common name of a client certificate is a user name.
    pub fn names_users(&self) -> bool {
        self.purpose != TlsPurpose::Members && self.settings.cert_auth
    }

    fn label(&self) -> &'static str {
        if self.purpose == TlsPurpose::Members { "peer" } else { "client" }
    }
}

/// Reloads changed files while the process runs.
pub async fn watch(tls: Rc<TlsContext>) {
    if tls.known_stamp.borrow().is_empty() {
        return;
    }

    let mut logged = Stamp::new();
    loop {
        interval::next(CHECK_INTERVAL).await;

        let (settings, known_stamp) = (tls.settings.clone(), tls.known_stamp.borrow().clone());
        let (purpose, dials) = (tls.purpose, tls.client.borrow().is_some());
        let changed = glommio::executor()
            .spawn_blocking(move || {
                let now = stamp(&settings);
                (now != known_stamp).then(|| {
                    let server = settings.has_certificate().then(|| server_config(&settings, purpose)).transpose();
                    let client = if dials { client_config(&settings, purpose).map(Some) } else { Ok(None) };
                    (now, server.and_then(|server| client.map(|client| (server, client, validities(&settings)))))
                })
            })
            .await;

        let Some((stamp, loaded)) = changed else { continue };
        match loaded {
            Ok((server, client, validities)) => {
                warn_of_dates(&validities);
                *tls.validities.borrow_mut() = validities;
                *tls.known_stamp.borrow_mut() = stamp;
                *tls.server.borrow_mut() = server;
                *tls.client.borrow_mut() = client;
                tracing::info!("reloaded the {} TLS files", tls.label());
                warn_of_own_certificate(&tls).await;
            }
            // Loading is repeated, because a file may be incomplete, or the process may have had no free file
            // descriptor.
            Err(why) if logged != stamp => {
                tracing::warn!(
                    "cannot use the changed {} TLS files, the previous ones stay in use: {why}",
                    tls.label()
                );
                logged = stamp;
            }
            Err(_) => {}
        }
    }
}

async fn warn_of_own_certificate(tls: &TlsContext) {
    if tls.purpose != TlsPurpose::Members || tls.settings.auto.is_some() {
        return;
    }

    let (settings, advertised) = (tls.settings.clone(), tls.advertised.clone());
    let check = move || own_certificate::warnings(&settings, &advertised);
    for warning in glommio::executor().spawn_blocking(check).await {
        tracing::warn!("{warning}");
    }
}

/// Checks whether the configured files can be used. Creates no certificate for `--auto-tls`. Blocks the thread.
///
/// # Errors
/// The name of an invalid file and the reason.
pub fn check(settings: &TlsSettings) -> Result<(), String> {
    if settings.cert.is_some() || settings.key.is_some() {
        server_config(settings, TlsPurpose::Clients)?;
    }
    identity((&settings.client_cert, &settings.client_key), &provider(settings))?;
    if settings.trusted_ca.is_some() {
        trust(settings, &provider(settings))?;
    }
    rules(settings).map(drop)
}

/// The certificates in the configured files. Skips files that can't be read. Blocks the thread.
#[must_use]
pub fn validities(settings: &TlsSettings) -> Vec<Validity> {
    let read = |path: &Path| certificates(path).unwrap_or_default();
    let chains = [&settings.cert, &settings.client_cert].into_iter().flatten();
    let mut all: Vec<_> = chains.flat_map(|path| Validity::of_chain(path, &read(path))).collect();
    if let Some(path) = &settings.trusted_ca {
        all.extend(Validity::of_authorities(path, &read(path), clock::now().get() / 1_000_000_000));
    }
    all
}

/// For each file that is in use, the time at which the first of its certificates expires, in seconds since 1970.
#[must_use]
pub fn expiries(contexts: [&TlsContext; 2]) -> BTreeMap<String, u64> {
    let mut files = BTreeMap::new();
    for context in contexts {
        for Validity { file, last, .. } in context.validities.borrow().iter() {
            let first = files.entry(file.clone()).or_insert(*last);
            *first = (*last).min(*first);
        }
    }
    files
}

fn warn_of_dates(validities: &[Validity]) {
    let now = clock::now().get() / 1_000_000_000;
    for problem in validities.iter().filter_map(|certificate| certificate.problem(now)) {
        let (DateProblem::Invalid(message) | DateProblem::ExpiresSoon(message)) = problem;
        tracing::warn!("{message}");
    }
}

fn stamp(settings: &TlsSettings) -> Stamp {
    let TlsSettings { cert, key, client_cert, client_key, trusted_ca, crl, .. } = settings;
    let files = [cert, key, client_cert, client_key, trusted_ca, crl];
    let stamps = files.into_iter().flatten().map(|path| {
        let found = std::fs::metadata(path).ok()?;
        let [size, inode] = [found.size(), found.ino()].map(u64::cast_signed);
        // `ctime` also changes with the owner and the permissions.
        Some([found.mtime(), found.mtime_nsec(), size, inode, found.ctime(), found.ctime_nsec()])
    });
    stamps.collect()
}

fn server_config(settings: &TlsSettings, purpose: TlsPurpose) -> Result<Arc<ServerConfig>, String> {
    let provider = provider(settings);
    let identity = identity((&settings.cert, &settings.key), &provider)?
        .ok_or_else(|| incomplete(&settings.cert, &settings.key))?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions(settings))
        .map_err(|error| error.to_string())?;
    let builder = if settings.wants_certificates() {
        builder.with_client_cert_verifier(client_verifier(settings)?)
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_cert_resolver(identity);
    config.alpn_protocols = match purpose {
        TlsPurpose::Clients => vec![HTTP_2.to_vec(), DIRECT_HTTP_1.to_vec(), HTTP_1.to_vec()],
        TlsPurpose::Members | TlsPurpose::Proxied => vec![HTTP_1.to_vec()],
    };
    // The server's preferences determine the cipher suite.
    config.ignore_client_order = true;
    if settings.wants_certificates() {
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok(Arc::new(config))
}

fn client_config(settings: &TlsSettings, purpose: TlsPurpose) -> Result<Arc<ClientConfig>, String> {
    let provider = provider(settings);
    let verifier = server_verifier(settings)?;
    let shown = if settings.client_cert.is_some() {
        (&settings.client_cert, &settings.client_key)
    } else {
        (&settings.cert, &settings.key)
    };
    let identity = identity(shown, &provider)?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(settings))
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(identity),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    if purpose == TlsPurpose::Clients {
        // Only the gRPC proxy opens such connections.
        config.alpn_protocols = vec![HTTP_2.to_vec()];
    }
    Ok(Arc::new(config))
}

/// Judges the certificates of incoming connections.
pub(super) fn client_verifier(settings: &TlsSettings) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let trust = trust(settings, &provider(settings))?;
    let authorities = trust.validities().collect();
    let inner: Arc<dyn ClientCertVerifier> = Arc::new(VerifiedChains::new(Arc::new(trust), authorities));
    Ok(Arc::new(RuleVerifier { inner, rules: Some(rules(settings)?) }))
}

/// Judges the certificates of the servers to which this process connects.
pub(super) fn server_verifier(settings: &TlsSettings) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let inner = Arc::new(trust(settings, &provider(settings))?);
    let accepts_any = settings.auto.is_some() || settings.any_server;
    let rules = if accepts_any { None } else { Some(CertificateRules { revoked: Vec::new(), ..rules(settings)? }) };
    Ok(Arc::new(RuleVerifier::<dyn ServerCertVerifier> { inner, rules }))
}

fn versions(settings: &TlsSettings) -> Vec<&'static SupportedProtocolVersion> {
    match settings.versions {
        TlsVersions::All => ALL_VERSIONS.to_vec(),
        TlsVersions::Only12 => vec![&TLS12],
        TlsVersions::Only13 => vec![&TLS13],
    }
}

/// The default algorithms. `--cipher-suites` restricts those of TLS 1.2. AES-128 is preferred, as in etcd, because it
/// is combined with SHA-256. Most processors have instructions for SHA-256 but not for SHA-384, which makes a
/// difference in handshakes.
fn provider(settings: &TlsSettings) -> Arc<CryptoProvider> {
    let mut provider = ringd_trust::provider();
    let wanted = &settings.cipher_suites;
    provider.cipher_suites.retain(|suite| {
        let name = format!("{:?}", suite.suite());
        let is_named = || wanted.iter().any(|wanted| *wanted == name || format!("{wanted}_SHA256") == name);
        matches!(suite, SupportedCipherSuite::Tls13(_)) || wanted.is_empty() || is_named()
    });
    provider.cipher_suites.sort_by_key(|suite| !format!("{:?}", suite.suite()).contains("AES_128"));
    Arc::new(provider)
}

/// Loads a certificate and its key. Returns `None` if neither is configured.
fn identity(
    (cert, key): (&Option<PathBuf>, &Option<PathBuf>),
    provider: &CryptoProvider,
) -> Result<Option<Arc<SingleCertAndKey>>, String> {
    match (cert, key) {
        (Some(cert), Some(key)) => {
            let chain = certificates(cert)?;
            let bytes = read(key)?;
            let key = PrivateKeyDer::from_pem_slice(&pem(&bytes)).map_err(|_| {
                format!("tls: {}: failed to find any PEM data in key input{}", key.display(), why_no_pem(&bytes))
            })?;
            let identity = ringd_trust::identity(chain, key, provider);
            identity.map(Some).map_err(|why| format!("tls: {}: {why}", cert.display()))
        }
        (None, None) => Ok(None),
        _ => Err(incomplete(cert, key)),
    }
}

fn incomplete(cert: &Option<PathBuf>, key: &Option<PathBuf>) -> String {
    let text = |path: &Option<PathBuf>| path.as_ref().map_or_else(String::new, |path| path.display().to_string());
    format!("KeyFile and CertFile must both be present[key: {}, cert: {}]", text(key), text(cert))
}

fn trust(settings: &TlsSettings, provider: &CryptoProvider) -> Result<Trust, String> {
    let mut trust = Trust::new(provider);
    match &settings.trusted_ca {
        Some(path) => {
            for certificate in certificates(path)? {
                trust.add(certificate).map_err(|error| format!("{}: {error}", path.display()))?;
            }
        }
        // With a generated certificate, this process accepts any server, so it needs no authorities.
        None if settings.auto.is_some() => {}
        // Unreadable certificates of the operating system are skipped.
        None => {
            for certificate in rustls_native_certs::load_native_certs().certs {
                let _ = trust.add(certificate);
            }
        }
    }
    Ok(trust)
}

fn rules(settings: &TlsSettings) -> Result<CertificateRules, String> {
    let revoked = match &settings.crl {
        None => Vec::new(),
        Some(path) => {
            let bytes = read(path)?;
            let fail = |why: String| format!("{}: {why}", path.display());
            let lists = CertificateRevocationListDer::pem_slice_iter(&pem(&bytes)).collect::<Result<Vec<_>, _>>();
            let mut lists = lists.map_err(|error| fail(error.to_string()))?;
            if lists.is_empty() {
                lists.push(CertificateRevocationListDer::from(bytes));
            }
            let mut revoked = Vec::new();
            for list in &lists {
                revoked.extend(revoked_serials(list).map_err(fail)?);
            }
            revoked.sort();
            revoked
        }
    };
    let (allowed_cns, allowed_hostnames) = (settings.allowed_cns.clone(), settings.allowed_hostnames.clone());
    Ok(CertificateRules { allowed_cns, allowed_hostnames, revoked })
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let bytes = read(path)?;
    match CertificateDer::pem_slice_iter(&pem(&bytes)).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        _ => {
            let why = why_no_pem(&bytes);
            Err(format!("tls: {}: failed to find any PEM data in certificate input{why}", path.display()))
        }
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("open {}: {}", path.display(), messages::why(&error)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_change_of_permissions_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("server.key");
        std::fs::write(&key, "not for everybody").unwrap();
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o000)).unwrap();
        let settings = TlsSettings { key: Some(key.clone()), ..TlsSettings::default() };
        let before = stamp(&settings);
        assert_eq!(stamp(&settings), before);
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o640)).unwrap();
        assert_ne!(stamp(&settings), before);
    }
}
