//! Verification of certificates: the rules of etcd in addition to those of TLS, and a cache for verified chains.
//!
//! The rules can only reject certificates that TLS accepts. They also apply to cached chains. A cached chain is used
//! only while all of its certificates are valid.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use ringd_trust::{common_name, validity};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::wire::certificate::{CertificateRejection, is_for, serial};

/// Maximum number of cached chains. All are removed when it is exceeded. The clients of a cluster usually have few
/// certificates.
const KNOWN_MAX: usize = 256;
/// Larger chains are not cached, which limits the size of the cache to 2 MiB.
const KNOWN_BYTES_MAX: usize = 8 << 10;

/// Rules for certificates of a trusted authority.
#[derive(Clone, Debug, Default)]
pub struct CertificateRules {
    /// Accepted common names. Empty if all are accepted.
    pub allowed_cns: Vec<String>,
    /// The certificate must be valid for one of these hosts. Empty if all are accepted.
    pub allowed_hostnames: Vec<String>,
    /// Sorted serial numbers of revoked certificates, including those of intermediate authorities.
    pub revoked: Vec<Vec<u8>>,
}

impl CertificateRules {
    fn check(&self, own: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
        let reject = |why: String| Err(CertificateRejection::of(own, why));
        let has_name = || common_name(own).is_some_and(|name| self.allowed_cns.contains(&name));
        let has_host = || self.allowed_hostnames.iter().any(|host| is_for(own, host));
        let fits = (self.allowed_cns.is_empty() || has_name()) && (self.allowed_hostnames.is_empty() || has_host());
        if !fits {
            return reject("client certificate authentication failed".to_owned());
        }
        if self.revoked.is_empty() {
            return Ok(());
        }
        for certificate in std::iter::once(own).chain(intermediates) {
            let serial = serial(certificate).unwrap_or_default();
            if self.revoked.binary_search(&serial).is_ok() {
                let digits: String = serial.iter().map(|byte| format!("{byte:02x}")).collect();
                return reject(format!("transport: certificate serial {digits} revoked"));
            }
        }
        Ok(())
    }
}

/// Caches the verified chains of clients. The signatures in a chain don't have to be verified again, only its period of
/// validity. The client still proves in each handshake that it has the key.
#[derive(Debug)]
pub struct VerifiedChains {
    inner: Arc<dyn ClientCertVerifier>,
    /// The period of validity of each chain, in seconds since the epoch.
    chains: Mutex<BTreeMap<Vec<u8>, (u64, u64)>>,
    /// The periods of validity of the authorities.
    authorities: Vec<(u64, u64)>,
}

impl VerifiedChains {
    #[must_use]
    pub fn new(inner: Arc<dyn ClientCertVerifier>, authorities: Vec<(u64, u64)>) -> Self {
        Self { inner, chains: Mutex::default(), authorities }
    }

    /// Encodes a chain as a key of the cache. Returns `None` if it is too large.
    fn key(own: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Option<Vec<u8>> {
        let mut key = Vec::new();
        for certificate in std::iter::once(own).chain(intermediates) {
            key.extend_from_slice(&(certificate.len() as u64).to_le_bytes());
            key.extend_from_slice(certificate);
        }
        (key.len() <= KNOWN_BYTES_MAX).then_some(key)
    }

    fn is_valid(&self, key: &[u8], now: UnixTime) -> bool {
        let chains = self.chains.lock().unwrap_or_else(PoisonError::into_inner);
        chains.get(key).is_some_and(|(from, until)| (*from..=*until).contains(&now.as_secs()))
    }

    /// Adds a chain. The verifier doesn't tell which authority has signed it, so the entry expires at the latest when
    /// the first of the currently valid authorities does.
    fn add(&self, key: Vec<u8>, own: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>], now: UnixTime) {
        let (mut from, mut until) = (0, u64::MAX);
        for &(first, last) in self.authorities.iter().filter(|(first, last)| (*first..=*last).contains(&now.as_secs()))
        {
            (from, until) = (from.max(first), until.min(last));
        }
        for certificate in std::iter::once(own).chain(intermediates) {
            let Some((first, last)) = validity(certificate) else { return };
            (from, until) = (from.max(first), until.min(last));
        }
        let mut chains = self.chains.lock().unwrap_or_else(PoisonError::into_inner);
        if chains.len() >= KNOWN_MAX {
            chains.clear();
        }
        chains.insert(key, (from, until));
    }
}

/// Applies the rules after the verifier has accepted a certificate.
#[derive(Debug)]
pub struct RuleVerifier<V: ?Sized> {
    pub inner: Arc<V>,
    /// `None` if any server certificate is accepted without verification, as with `--peer-auto-tls`. Client
    /// certificates are always passed to `inner`.
    pub rules: Option<CertificateRules>,
}

impl<V: ?Sized> RuleVerifier<V> {
    fn check(&self, own: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
        self.rules.as_ref().map_or(Ok(()), |rules| rules.check(own, intermediates))
    }
}

/// The methods of both traits that are passed to the inner verifier.
macro_rules! as_inner {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.inner.verify_tls12_signature(message, cert, dss)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.inner.verify_tls13_signature(message, cert, dss)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.inner.supported_verify_schemes()
        }
    };
}

impl ClientCertVerifier for VerifiedChains {
    as_inner!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let key = Self::key(end_entity, intermediates);
        if key.as_ref().is_some_and(|key| self.is_valid(key, now)) {
            return Ok(ClientCertVerified::assertion());
        }
        let verified = self.inner.verify_client_cert(end_entity, intermediates, now)?;
        if let Some(key) = key {
            self.add(key, end_entity, intermediates, now);
        }
        Ok(verified)
    }
}

/// Checks the certificates of clients, and of members that connect to this one.
impl ClientCertVerifier for RuleVerifier<dyn ClientCertVerifier> {
    as_inner!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.inner.verify_client_cert(end_entity, intermediates, now)?;
        self.check(end_entity, intermediates)?;
        Ok(verified)
    }
}

/// Checks the certificates of servers to which this process connects.
impl ServerCertVerifier for RuleVerifier<dyn ServerCertVerifier> {
    as_inner!();

    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.rules.is_none() {
            return Ok(ServerCertVerified::assertion());
        }
        let verified = self.inner.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)?;
        self.check(end_entity, intermediates)?;
        Ok(verified)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use rustls::CertificateError;
    use rustls::server::WebPkiClientVerifier;

    use super::*;

    /// Accepts one certificate, and counts the calls.
    #[derive(Debug)]
    struct CountingVerifier {
        inner: Arc<dyn ClientCertVerifier>,
        believed: CertificateDer<'static>,
        verifications: AtomicUsize,
    }

    impl ClientCertVerifier for CountingVerifier {
        as_inner!();

        fn root_hint_subjects(&self) -> &[DistinguishedName] {
            &[]
        }

        fn verify_client_cert(
            &self,
            end_entity: &CertificateDer<'_>,
            _intermediates: &[CertificateDer<'_>],
            now: UnixTime,
        ) -> Result<ClientCertVerified, Error> {
            self.verifications.fetch_add(1, Ordering::Relaxed);
            let (_, until) = validity(&self.believed).expect("a valid certificate");
            match *end_entity == self.believed && now.as_secs() <= until {
                true => Ok(ClientCertVerified::assertion()),
                false => Err(CertificateError::UnknownIssuer.into()),
            }
        }
    }

    fn certificate(name: &str) -> CertificateDer<'static> {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(2030, 1, 1);
        params.self_signed(&key).unwrap().der().clone()
    }

    fn counting(believed: CertificateDer<'static>) -> Arc<CountingVerifier> {
        Arc::new(CountingVerifier {
            inner: WebPkiClientVerifier::no_client_auth(),
            believed,
            verifications: AtomicUsize::new(0),
        })
    }

    fn at(seconds: u64) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(seconds))
    }

    #[test]
    fn a_chain_is_verified_once_while_it_is_valid_but_rules_apply_each_time() {
        let (good, other) = (certificate("good"), certificate("other"));
        let (from, until) = validity(&good).unwrap();
        let counting = counting(good.clone());
        let inner: Arc<dyn ClientCertVerifier> =
            Arc::new(VerifiedChains::new(counting.clone(), vec![(0, until - 1), (0, from - 1), (until, u64::MAX)]));
        let mut guard = RuleVerifier { inner, rules: Some(CertificateRules::default()) };
        let verifications = |guard: &RuleVerifier<dyn ClientCertVerifier>, own: &CertificateDer<'_>, now| {
            let before = counting.verifications.load(Ordering::Relaxed);
            let believed = guard.verify_client_cert(own, &[], at(now)).is_ok();
            (believed, counting.verifications.load(Ordering::Relaxed) - before)
        };
        assert_eq!(verifications(&guard, &good, from), (true, 1));
        assert_eq!(verifications(&guard, &good, until - 1), (true, 0), "cached");
        assert_eq!(verifications(&guard, &good, until), (true, 1), "an authority has expired");
        assert_eq!(verifications(&guard, &good, until), (true, 0), "cached again");
        assert_eq!(verifications(&guard, &good, until + 1), (false, 1), "expired");
        assert_eq!(verifications(&guard, &good, from - 1).1, 1, "not yet valid");
        for _ in 0..2 {
            assert_eq!(verifications(&guard, &other, from), (false, 1), "rejected chains are not cached");
        }
        assert!(guard.verify_client_cert(&good, std::slice::from_ref(&other), at(from)).is_ok());
        assert_eq!(counting.verifications.load(Ordering::Relaxed), 7, "a different chain");

        assert_eq!(verifications(&guard, &good, from), (true, 1), "the cached period has ended");
        guard.rules = Some(CertificateRules { allowed_cns: vec!["other".to_owned()], ..CertificateRules::default() });
        assert_eq!(verifications(&guard, &good, from), (false, 0), "cached, but rejected by a rule");
    }

    #[test]
    fn the_cache_is_limited() {
        let own = certificate("own");
        let known = VerifiedChains::new(counting(own.clone()), Vec::new());
        for number in 0..KNOWN_MAX as u64 + 1 {
            known.add(number.to_le_bytes().to_vec(), &own, &[], at(0));
        }
        assert_eq!(known.chains.lock().unwrap().len(), 1);
        let large = CertificateDer::from(vec![0; KNOWN_BYTES_MAX]);
        assert_eq!(VerifiedChains::key(&own, &[large]), None);
    }
}
