//! Reads the parts of a certificate that decide whether it is trusted: dates, usages, and whether it may sign others.
//! The rules are those of Go's `crypto/x509`.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{Error, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage, RequiredEkuNotFoundContext};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};
use x509_parser::public_key::PublicKey;

/// The crypto provider doesn't verify signatures of shorter RSA keys.
const RSA_BITS_MIN: usize = 2048;

pub fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    X509Certificate::from_der(certificate).map(|(_, parsed)| parsed).map_err(|_| Error::BadDer)
}

/// The subject's common name, if it has one that isn't empty.
#[must_use]
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let parsed = parse(certificate).ok()?;
    let name = parsed.subject().iter_common_name().next()?.as_str().ok()?;
    (!name.is_empty()).then(|| name.to_owned())
}

/// The subject, such as `O=example, CN=peer`.
#[must_use]
pub fn subject(certificate: &CertificateDer<'_>) -> Option<String> {
    parse(certificate).ok().map(|parsed| parsed.subject().to_string())
}

/// The first and the last second in which the certificate is valid, in Unix time.
#[must_use]
pub fn validity(certificate: &CertificateDer<'_>) -> Option<(u64, u64)> {
    let parsed = parse(certificate).ok()?;
    let [first, last] = [parsed.validity().not_before, parsed.validity().not_after].map(|time| time.timestamp());
    Some((first.try_into().ok()?, last.try_into().ok()?))
}

/// Whether the certificate may sign other certificates. Version 1 has no extensions that could forbid it.
pub fn may_sign(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_ok_and(|parsed| {
        let usage = parsed.key_usage();
        parsed.version() == X509Version::V1
            || parsed.is_ca() && usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
    })
}

/// The size of the certificate's RSA key in bits, if it is too short.
pub fn short_key(certificate: &CertificateDer<'_>) -> Option<usize> {
    let parsed = parse(certificate).ok()?;
    match parsed.public_key().parsed() {
        Ok(PublicKey::RSA(key)) => Some(key.key_size()).filter(|bits| *bits < RSA_BITS_MIN),
        _ => None,
    }
}

/// Whether a certificate must be valid for servers or for clients.
#[derive(Clone, Copy, Debug)]
pub enum CertificateUse {
    Server,
    Client,
}

impl CertificateUse {
    /// Checks a certificate from the CA file: its dates, its extended key usage, and whether it permits `below`
    /// authorities between it and the peer's certificate. webpki checks none of these for trust anchors.
    pub fn check_trusted(self, certificate: &CertificateDer<'_>, now: UnixTime, below: usize) -> Result<(), Error> {
        let (first, last) = validity(certificate).ok_or(Error::BadDerTime)?;
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        if now < at(first) {
            return Err(Error::CertNotValidYet { time: now, not_before: at(first) });
        }
        if now > at(last) {
            return Err(Error::CertExpired { time: now, not_after: at(last) });
        }
        let parsed = parse(certificate)?;
        let constraints = parsed.basic_constraints().map_err(|_| Error::BadDer)?;
        let below_max = constraints.and_then(|constraints| constraints.value.path_len_constraint);
        if below_max.is_some_and(|max| below > max as usize) {
            return Err(Error::PathLenConstraintViolated);
        }
        let Some(usage) = parsed.extended_key_usage().map_err(|_| Error::BadDer)? else { return Ok(()) };
        match self {
            _ if usage.value.any => Ok(()),
            Self::Server if usage.value.server_auth => Ok(()),
            Self::Client if usage.value.client_auth => Ok(()),
            _ => self.reject(Vec::new()),
        }
    }

    fn required(self) -> KeyUsage {
        match self {
            Self::Server => KeyUsage::server_auth(),
            Self::Client => KeyUsage::client_auth(),
        }
    }

    fn reject(self, present: Vec<Vec<usize>>) -> Result<(), Error> {
        Err(Error::RequiredEkuNotFoundContext(RequiredEkuNotFoundContext { required: self.required(), present }))
    }
}

/// webpki calls this for the peer's certificate and for each intermediate one.
impl ExtendedKeyUsageValidator for CertificateUse {
    fn validate(&self, ids: KeyPurposeIdIter<'_, '_>) -> Result<(), Error> {
        /// The object identifier of `anyExtendedKeyUsage`.
        const ANY: &[usize] = &[2, 5, 29, 37, 0];
        let present = ids.map(|id| id.map(|id| id.to_decoded_oid())).collect::<Result<Vec<_>, _>>()?;
        let fits = |id: &Vec<usize>| id == ANY || self.required().oid_values().eq(id.iter().copied());
        if present.is_empty() || present.iter().any(fits) { Ok(()) } else { self.reject(present) }
    }
}
