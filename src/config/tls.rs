//! Settings of TLS. Connections with clients, with members and with a discovery service each have their own.

use std::path::PathBuf;

use super::error::invalid;
use super::name::{FlagName, flag};
use super::settings::SettingValues;
use super::{ConfigError, StartupNotice};

/// Files are in PEM format, unless stated otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// The certificate chain of listeners, and of outgoing connections unless `client_cert` is set.
    pub cert: Option<PathBuf>,
    /// The private key of `cert`.
    pub key: Option<PathBuf>,
    pub client_cert: Option<PathBuf>,
    pub client_key: Option<PathBuf>,
    /// Certificates of trusted authorities. `None` means those of the system.
    pub trusted_ca: Option<PathBuf>,
    /// List of revoked certificates, in PEM or DER format.
    pub crl: Option<PathBuf>,
    /// `--client-cert-auth`. See also [`TlsSettings::wants_certificates`].
    pub cert_auth: bool,
    /// Directory in which a self-signed certificate is created (`--auto-tls` and similar flags).
    pub auto: Option<PathBuf>,
    /// Validity of the self-signed certificate in years. `None` means that it doesn't expire.
    pub auto_years: Option<u64>,
    /// Certificates need one of these common names. An empty list allows all.
    pub allowed_cns: Vec<String>,
    /// Certificates must be valid for one of these host names. An empty list allows all.
    pub allowed_hostnames: Vec<String>,
    /// Don't check whether the certificate of a member is valid for the address from which the member connects.
    pub any_address: bool,
    /// Accept any certificate of a server (`--discovery-insecure-skip-tls-verify`).
    pub any_server: bool,
    /// Go's names of cipher suites for TLS 1.2. An empty list means all.
    pub cipher_suites: Vec<String>,
    pub versions: TlsVersions,
}

/// `--tls-min-version` and `--tls-max-version`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVersions {
    #[default]
    All,
    Only12,
    Only13,
}

impl TlsVersions {
    /// The versions from `min` to `max`, which are `TLS1.2`, `TLS1.3`, or empty for no limit.
    pub(super) fn between(min: &str, max: &str) -> Result<Self, String> {
        if let Some(unknown) = [min, max].iter().find(|version| !matches!(**version, "" | "TLS1.2" | "TLS1.3")) {
            return Err(format!("unexpected TLS version {unknown:?} (must be one of: TLS1.2, TLS1.3)"));
        }
        match (min, max) {
            ("TLS1.3", "TLS1.2") => Err(format!("min version ({min}) is greater than max version ({max})")),
            ("TLS1.3", _) => Ok(Self::Only13),
            (_, "TLS1.2") => Ok(Self::Only12),
            _ => Ok(Self::All),
        }
    }
}

impl TlsSettings {
    pub fn has_certificate(&self) -> bool {
        self.cert.is_some() || self.key.is_some() || self.auto.is_some()
    }

    /// Whether clients need a certificate. This is also the case if only a trusted CA is given, as in etcd.
    pub fn wants_certificates(&self) -> bool {
        self.cert_auth || self.trusted_ca.is_some()
    }
}

impl SettingValues {
    /// The names of `--client-cert-allowed-cn` and similar flags.
    pub(super) fn allowed(&self, name: FlagName) -> Result<Vec<String>, ConfigError> {
        let mut allowed = self.list(name);
        let text = self.text(name);
        if allowed.is_empty() && !text.is_empty() {
            return Err(invalid(&format!("--{name} {text:?} contains no name, so that it would allow all clients")));
        }
        // Up to etcd 3.5.14, the value was a single name, which could contain a comma: "Doe, John".
        if allowed.len() > 1 {
            allowed.push(text.to_owned());
        }
        Ok(allowed)
    }

    pub(super) fn tls_versions(&self) -> Result<TlsVersions, ConfigError> {
        let versions = TlsVersions::between(self.text(flag!("tls-min-version")), self.text(flag!("tls-max-version")));
        match versions.map_err(|error| invalid(&error))? {
            TlsVersions::Only13 if !self.text(flag!("cipher-suites")).is_empty() => {
                Err(invalid("cipher suites cannot be configured when only TLS1.3 is enabled"))
            }
            versions => Ok(versions),
        }
    }

    /// The names of `--cipher-suites`. Weak suites are accepted with a warning, but never used.
    pub(super) fn cipher_suites(&mut self, side: &str) -> Result<Vec<String>, ConfigError> {
        let (names, weak) = check_cipher_suites(self.text(flag!("cipher-suites")))?;
        // Clients and peers share the list, so the warnings are only added for one side.
        if side == "client" {
            let warning = |name| StartupNotice::Warn(format!("--cipher-suites: {name} is weak and is not offered"));
            self.notices.extend(weak.into_iter().map(warning));
        }
        Ok(names)
    }
}

/// The cipher suites in a list, and the weak ones among them, which are not offered.
///
/// # Errors
/// A name is unknown.
pub(super) fn check_cipher_suites(list: &str) -> Result<(Vec<String>, Vec<String>), ConfigError> {
    let names: Vec<String> = list.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
    let is_weak = |name: &&String| WEAK_SUITES.contains(&name.as_str());
    for name in names.iter().filter(|name| !is_weak(name)) {
        // Go also has older names without the hash.
        let short = name.strip_suffix("_SHA256").unwrap_or(name);
        if !SUPPORTED_SUITES.iter().any(|known| known.strip_suffix("_SHA256").unwrap_or(known) == short) {
            return Err(invalid(&format!("unexpected TLS cipher suite {name:?}")));
        }
    }
    let weak = names.iter().filter(is_weak).cloned().collect();
    Ok((names, weak))
}

/// Go's names of the cipher suites that rustls supports. Those of TLS 1.3 are always enabled, as in Go.
const SUPPORTED_SUITES: &[&str] = &[
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// Cipher suites that etcd accepts. rustls doesn't support them because they are weak.
const WEAK_SUITES: &[&str] = &[
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];
