//! A certificate authority, and the certificates of the tests.

use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, RevokedCertParams,
    SerialNumber, date_time_ymd,
};

pub struct TestAuthority(CertifiedIssuer<'static, KeyPair>);

pub struct CertificateOptions<'a> {
    /// The common name.
    pub cn: &'a str,
    pub hosts: &'a [&'a str],
    pub serial: u64,
    pub expired: bool,
    /// The certificate isn't valid for clients.
    pub server_only: bool,
}

impl Default for CertificateOptions<'_> {
    fn default() -> Self {
        Self { cn: "ringd", hosts: &["127.0.0.1"], serial: 1, expired: false, server_only: false }
    }
}

/// With rcgen's default of P-384, which few clusters have, the signatures of a handshake would take several times as long.
fn new_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key")
}

impl TestAuthority {
    pub fn new(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::<String>::new()).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name.push(DnType::CommonName, name);
        Self(CertifiedIssuer::self_signed(params, new_key()).expect("a CA"))
    }

    /// Writes the certificate of the authority.
    pub fn write_certificate(&self, path: &Path) {
        std::fs::write(path, self.0.pem()).expect("a scratch file");
    }

    /// Writes a certificate and its key to `STEM.crt` and `STEM.key`.
    pub fn issue(&self, stem: &Path, options: &CertificateOptions<'_>) {
        let key = new_key();
        let hosts: Vec<String> = options.hosts.iter().map(|&host| host.to_owned()).collect();
        let mut params = CertificateParams::new(hosts).expect("host names");
        params.distinguished_name.push(DnType::CommonName, options.cn);
        params.serial_number = Some(SerialNumber::from(options.serial));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        if !options.server_only {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        }
        if options.expired {
            params.not_after = date_time_ymd(2001, 1, 1);
        }
        let certificate = params.signed_by(&key, &self.0).expect("signed");
        // A server that reads the files again must never find an incomplete one.
        for (ending, text) in [("key", key.serialize_pem()), ("crt", certificate.pem())] {
            let path = stem.with_extension(ending);
            let new = stem.with_extension(format!("{ending}.new"));
            std::fs::write(&new, text).expect("a scratch file");
            std::fs::rename(&new, &path).expect("a scratch file");
        }
    }

    /// Writes a list of revoked serial numbers.
    pub fn revoke(&self, path: &Path, serials: &[SerialNumber]) {
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: serial.clone(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2090, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = params.signed_by(&self.0).expect("signed");
        std::fs::write(path, list.pem().expect("PEM")).expect("a scratch file");
    }
}

/// A directory with valid and invalid certificates.
pub struct CertificateFiles {
    dir: tempfile::TempDir,
    pub authority: TestAuthority,
}

impl Default for CertificateFiles {
    fn default() -> Self {
        Self::new()
    }
}

impl CertificateFiles {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("a scratch directory");
        let (authority, other) = (TestAuthority::new("authority"), TestAuthority::new("other"));
        authority.write_certificate(&dir.path().join("ca.crt"));
        other.write_certificate(&dir.path().join("other-ca.crt"));
        let files = Self { dir, authority };
        for (name, options) in [
            ("good", CertificateOptions::default()),
            ("expired", CertificateOptions { expired: true, serial: 2, ..Default::default() }),
            ("revoked", CertificateOptions { serial: 3, ..Default::default() }),
            ("other-name", CertificateOptions { cn: "other", serial: 4, ..Default::default() }),
            ("elsewhere", CertificateOptions { hosts: &["10.9.9.9"], serial: 5, ..Default::default() }),
            ("named", CertificateOptions { hosts: &["node.example"], serial: 7, ..Default::default() }),
            ("server-only", CertificateOptions { server_only: true, serial: 8, ..Default::default() }),
        ] {
            files.authority.issue(&files.path(name), &options);
        }
        other.issue(&files.path("foreign"), &CertificateOptions { serial: 6, ..Default::default() });
        files.authority.revoke(&files.path("crl.pem"), &[3.into()]);
        files
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn text(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }
}
