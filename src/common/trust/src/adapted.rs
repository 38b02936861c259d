//! Certificates in a form that webpki accepts.
//!
//! An adapted certificate claims nothing that the original doesn't claim. The two differ in one place:
//! - If the original has version 1, the adapted certificate has version 3. Neither has extensions.
//! - If the original has `CA:TRUE`, the adapted certificate has `CA:FALSE`.

use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm};
use x509_parser::asn1_rs::{Sequence, ToDer as _};
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

/// Version 3 in DER: `[0] EXPLICIT INTEGER 2`.
const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];
/// `BOOLEAN TRUE` in DER. In the basic constraints, this is `cA`, which follows the 2 bytes of a sequence's tag and length.
const TRUE: &[u8] = &[1, 1, 0xff];

/// A certificate that webpki rejects, and the form that it accepts.
#[derive(Debug)]
pub struct AdaptedCertificate {
    /// The certificate for webpki.
    pub certificate: CertificateDer<'static>,
    /// The part of `certificate` that its signature covers.
    adapted_part: Vec<u8>,
    /// The part of the original that its signature covers.
    original_part: Vec<u8>,
}

impl AdaptedCertificate {
    /// `None` if the certificate can't be parsed, or needs no adapted form.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let original_part = parsed.tbs_certificate.as_ref();
        let adapted_part = if parsed.version() == X509Version::V1 {
            let (_, contents) = Sequence::from_der(original_part).ok()?;
            sequence(&[VERSION_3, &contents.content])?
        } else {
            let constraints = parsed.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS).ok()??.value;
            // `constraints` is a slice of `original_part`, so the difference of their addresses is its position.
            let flag = constraints.as_ptr().addr() - original_part.as_ptr().addr() + 2;
            let mut part = original_part.to_vec();
            let ca = part.get_mut(flag..flag + TRUE.len()).filter(|ca| *ca == TRUE)?;
            ca[2] = 0;
            part
        };
        // The signature algorithm and the signature follow unchanged.
        let (_, whole) = Sequence::from_der(certificate).ok()?;
        let adapted = sequence(&[&adapted_part, whole.content.get(original_part.len()..)?])?.into();
        Some(Self { certificate: adapted, adapted_part, original_part: original_part.to_vec() })
    }

    /// Behaves like `algorithm`, but verifies the signature of the adapted certificate over the original bytes.
    pub fn original_signature(&self, algorithm: &'static dyn SignatureVerificationAlgorithm) -> OriginalSignature<'_> {
        OriginalSignature { algorithm, adapted: &self.adapted_part, original: &self.original_part }
    }
}

fn sequence(parts: &[&[u8]]) -> Option<Vec<u8>> {
    Sequence::new(parts.concat().into()).to_der_vec().ok()
}

/// The result of [`AdaptedCertificate::original_signature`].
#[derive(Debug)]
pub struct OriginalSignature<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    adapted: &'a [u8],
    original: &'a [u8],
}

impl SignatureVerificationAlgorithm for OriginalSignature<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let message = if message == self.adapted { self.original } else { message };
        self.algorithm.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
