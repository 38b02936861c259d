//! Verifies certificates of servers, members and clients by the rules of Go's `crypto/x509`, which etcd uses. The crate only
//! works on bytes: it reads no files, and the caller passes the time.
//!
//! webpki verifies the chains. It rejects some certificates that Go and OpenSSL accept: version 1 (the result of `openssl x509
//! -req` without `-extfile`), end-entity certificates with `CA:TRUE`, the usage `anyExtendedKeyUsage`, and end-entity
//! certificates that are in the CA file. This crate accepts them as well, by these rules:
//!
//! 1. For the first two kinds, webpki gets an [`AdaptedCertificate`], which claims nothing that the original doesn't claim. The
//!    signature is verified over the original bytes. So webpki checks the chain, dates, usages, names and constraints like for
//!    any other certificate. An adapted certificate never claims to be an authority, so it can't sign others.
//! 2. A certificate that is in the CA file, byte for byte, is trusted while its dates and its usage fit. The handshake proves
//!    that the peer has its key.
//! 3. A certificate in the CA file may only sign others if it has `CA:TRUE` or version 1, its key usage permits it, its dates
//!    and its extended key usage fit, and it has no more authorities below it than it permits. webpki doesn't check this for
//!    trust anchors. Without these checks, the holder of any certificate in the CA file could issue further certificates.
//! 4. Signatures of RSA keys below 2048 bits and signatures with SHA-1 are rejected, because the crypto provider supports
//!    neither. The signatures of the certificates in the CA file aren't verified.
//! 5. Host names are compared by [`Hosts::contains`].

mod adapted;
mod certificate;
mod words;

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, ServerName, SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme};
use webpki::{EndEntityCert, VerifiedPath};

#[doc(hidden)]
pub use adapted::AdaptedCertificate;
use certificate::{CertificateUse, may_sign, parse, short_key};
pub use certificate::{common_name, subject, validity};
pub use words::{Hosts, rfc3339, words};

/// The name in ALPN for HTTP/1.1 from a *direct* client, which sends only the requests of its certificate's owner. Unlike a header,
/// it can be chosen neither by a web page nor by the client of a proxy.
#[doc(hidden)]
pub const DIRECT_HTTP_1: &[u8] = b"ringd-direct-http/1.1";

/// The cipher suites, key exchanges and signature algorithms of all TLS connections.
#[must_use]
pub fn provider() -> CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}

/// A certificate chain and the key of its first certificate, for either side of a handshake.
///
/// # Errors
/// The key can't be used with the certificate. The message is in Go's words where Go has one.
pub fn identity(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, String> {
    let own = chain.first().and_then(|own| parse(own).ok()).ok_or("x509: malformed certificate")?;
    if let Some(bits) = short_key(&chain[0]) {
        return Err(format!("an RSA key of {bits} bits is too short: create one with 2048 bits or more"));
    }
    let key = provider.key_provider.load_private_key(key).map_err(|_| {
        "failed to parse private key: it must be RSA of 2048 to 8192 bits, ECDSA on P-256, P-384 or P-521, or Ed25519"
    })?;
    if key.public_key().is_some_and(|of_key| *of_key != *own.public_key().raw) {
        return Err("private key does not match public key".to_owned());
    }
    Ok(Arc::new(CertifiedKey::new(chain, key).into()))
}

/// Verifies peers with the certificates of a CA file.
#[derive(Debug)]
pub struct Trust {
    /// All certificates of the CA file. Those that may sign others come first, in the order of `anchors`.
    certificates: Vec<CertificateDer<'static>>,
    /// The certificates that may sign others.
    anchors: Vec<TrustAnchor<'static>>,
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    #[must_use]
    pub fn new(provider: &CryptoProvider) -> Self {
        let algorithms = provider.signature_verification_algorithms;
        Self { certificates: Vec::new(), anchors: Vec::new(), subjects: Vec::new(), algorithms }
    }

    /// Adds a certificate of the CA file.
    ///
    /// # Errors
    /// The certificate can't be parsed.
    pub fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        let anchor = webpki::anchor_from_trusted_cert(&certificate).map_err(to_rustls_error)?.to_owned();
        self.subjects.push(DistinguishedName::in_sequence(&anchor.subject));
        if may_sign(&certificate) {
            self.certificates.insert(self.anchors.len(), certificate);
            self.anchors.push(anchor);
        } else {
            self.certificates.push(certificate);
        }
        Ok(())
    }

    /// The first and the last second in which each certificate is valid, in Unix time.
    pub fn validities(&self) -> impl Iterator<Item = (u64, u64)> {
        self.certificates.iter().filter_map(validity)
    }

    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: CertificateUse,
    ) -> Result<(), Error> {
        if self.certificates.contains(end_entity) {
            // This rejects critical extensions that rustls doesn't know.
            with_adapted(end_entity, |certificate| ParsedCertificate::try_from(certificate).map(drop))?;
            return usage.check_trusted(end_entity, now, 0).map_err(to_rustls_error);
        }
        let check_path = |path: &VerifiedPath<'_>| self.check_path(path, now, usage);
        let verify = |certificate: &CertificateDer<'_>, algorithms: &[&dyn SignatureVerificationAlgorithm]| {
            let certificate = EndEntityCert::try_from(certificate)?;
            let path = certificate.verify_for_usage(
                algorithms,
                &self.anchors,
                intermediates,
                now,
                usage,
                None,
                Some(&check_path),
            );
            path.map(drop)
        };
        let mut result = verify(end_entity, self.algorithms.all);
        if let Err(webpki::Error::UnsupportedCertVersion | webpki::Error::CaUsedAsEndEntity) = result
            && let Some(adapted) = AdaptedCertificate::of(end_entity)
        {
            let algorithms: Vec<_> = self.algorithms.all.iter().map(|one| adapted.original_signature(*one)).collect();
            let algorithms: Vec<_> = algorithms.iter().map(|one| one as &dyn SignatureVerificationAlgorithm).collect();
            result = verify(&adapted.certificate, &algorithms);
        }
        result.map_err(|why| self.issuer_error(end_entity, &why).unwrap_or_else(|| to_rustls_error(why)))
    }

    /// Checks that all authorities on a path may sign the certificates below them.
    fn check_path(&self, path: &VerifiedPath<'_>, now: UnixTime, usage: CertificateUse) -> Result<(), webpki::Error> {
        if !path.intermediate_certificates().all(|between| may_sign(&between.der())) {
            return Err(webpki::Error::EndEntityUsedAsCa);
        }
        let below = path.intermediate_certificates().count();
        // A renewed authority and its predecessor have equal anchors. One valid certificate is sufficient.
        let authorities = self.anchors.iter().zip(&self.certificates).filter(|(anchor, _)| *anchor == path.anchor());
        let mut result = Err(webpki::Error::UnknownIssuer);
        for (_, authority) in authorities {
            result = usage.check_trusted(authority, now, below);
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// If the CA file has a certificate with the name of `end_entity`'s issuer, explains in Go's words why that certificate
    /// isn't accepted as the signer. `None` if `why` is about something else.
    fn issuer_error(&self, end_entity: &CertificateDer<'_>, why: &webpki::Error) -> Option<Error> {
        let end_entity = parse(end_entity).ok()?;
        let is_issuer = |one: &&CertificateDer<'_>| {
            parse(one).is_ok_and(|one| one.subject().as_raw() == end_entity.issuer().as_raw())
        };
        let issuer = self.certificates.iter().find(is_issuer)?;
        let why = match why {
            webpki::Error::InvalidSignatureForPublicKey if short_key(issuer).is_some() => {
                "x509: cannot verify signature: the RSA key is too short"
            }
            webpki::Error::InvalidSignatureForPublicKey => "x509: verification error",
            webpki::Error::UnsupportedSignatureAlgorithmContext(_)
            | webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
                "x509: cannot verify signature: algorithm unimplemented"
            }
            webpki::Error::UnknownIssuer if !may_sign(issuer) => {
                "x509: invalid signature: parent certificate cannot sign this kind of certificate"
            }
            _ => return None,
        };
        let name = common_name(issuer).unwrap_or_default();
        Some(other_error(format!(
            "x509: certificate signed by unknown authority (possibly because of {why:?} while trying to verify candidate \
             authority certificate {name:?})"
        )))
    }
}

/// Calls `check` with the certificate, and if that fails, with its adapted form.
fn with_adapted<T>(
    end_entity: &CertificateDer<'_>,
    check: impl Fn(&CertificateDer<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    check(end_entity)
        .or_else(|why| AdaptedCertificate::of(end_entity).map_or(Err(why), |adapted| check(&adapted.certificate)))
}

/// An error with a complete message.
fn other_error(words: String) -> Error {
    let words: Box<dyn std::error::Error + Send + Sync> = words.into();
    CertificateError::Other(OtherError(words.into())).into()
}

/// Converts an error of webpki, so that rustls sends the right TLS alert.
fn to_rustls_error(why: webpki::Error) -> Error {
    let why = match why {
        webpki::Error::BadDer | webpki::Error::BadDerTime => CertificateError::BadEncoding,
        webpki::Error::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        webpki::Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        webpki::Error::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => CertificateError::UnknownIssuer,
        webpki::Error::UnsupportedCriticalExtension => CertificateError::UnhandledCriticalExtension,
        webpki::Error::UnsupportedCertVersion | webpki::Error::EndEntityUsedAsCa => {
            return other_error("x509: certificate is not authorized to sign other certificates".to_owned());
        }
        webpki::Error::PathLenConstraintViolated => {
            return other_error("x509: too many intermediates for path length constraint".to_owned());
        }
        why => return other_error(format!("x509: {why}")),
    };
    why.into()
}

/// Verifies the signature over the handshake. This is the same for server and client certificates.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            end_entity: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            with_adapted(end_entity, |certificate| {
                verify_tls12_signature(message, certificate, signed, &self.algorithms)
            })
            .map_err(|why| short_key_error(end_entity).unwrap_or(why))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            end_entity: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            with_adapted(end_entity, |certificate| {
                verify_tls13_signature(message, certificate, signed, &self.algorithms)
            })
            .map_err(|why| short_key_error(end_entity).unwrap_or(why))
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// An error if the certificate's RSA key is too short.
fn short_key_error(end_entity: &CertificateDer<'_>) -> Option<Error> {
    short_key(end_entity).map(|bits| other_error(format!("x509: an RSA key of {bits} bits is too short")))
}

impl ClientCertVerifier for Trust {
    signatures!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates, now, CertificateUse::Client).map(|()| ClientCertVerified::assertion())
    }
}

impl ServerCertVerifier for Trust {
    signatures!();

    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(end_entity, intermediates, now, CertificateUse::Server)?;
        let (hosts, name) = (Hosts::of(end_entity), name.to_str());
        if !hosts.contains(&name) {
            return Err(other_error(hosts.not_for(&name)));
        }
        Ok(ServerCertVerified::assertion())
    }
}
