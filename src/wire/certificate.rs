//! Checks of certificates that etcd does in addition to the verification of signatures.

use std::sync::Arc;

use ringd_trust::Hosts;
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error, OtherError};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};

#[doc(hidden)]
pub use crate::compat::wire_certificate::*;

/// Whether a certificate is valid for `host`, which is a name or an IP address.
#[must_use]
pub fn is_for(certificate: &CertificateDer<'_>, host: &str) -> bool {
    Hosts::of(certificate).contains(host)
}

/// The reason why a certificate with a valid signature was rejected, with etcd's text.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub struct CertificateRejection {
    why: String,
    /// The names and addresses of the certificate.
    pub hosts: Hosts,
}

impl CertificateRejection {
    /// Creates the error for a certificate.
    #[must_use]
    pub fn of(certificate: &CertificateDer<'_>, why: String) -> Error {
        let rejection = Self { why, hosts: Hosts::of(certificate) };
        Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(rejection))))
    }

    /// The reason in an error that [`CertificateRejection::of`] has created.
    #[must_use]
    pub fn within(error: &Error) -> Option<&Self> {
        match error {
            Error::InvalidCertificate(CertificateError::Other(OtherError(other))) => other.downcast_ref(),
            _ => None,
        }
    }
}

/// The serial number of a certificate, in big-endian order without leading zeros.
#[must_use]
pub fn serial(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(parsed.serial.to_bytes_be())
}

/// The sorted serial numbers of a revocation list, in the form of [`serial`].
pub fn revoked_serials(list: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let (_, parsed) = CertificateRevocationList::from_der(list).map_err(|error| error.to_string())?;
    let mut serials: Vec<_> =
        parsed.iter_revoked_certificates().map(|revoked| revoked.serial().to_bytes_be()).collect();
    serials.sort();
    Ok(serials)
}
