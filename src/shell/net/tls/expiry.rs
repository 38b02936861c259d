//! The periods in which the configured certificates are valid, for `--check-config`, the log and the metrics.

use std::fmt;
use std::path::Path;

use ringd_input::visible;
use ringd_trust::rfc3339;
use rustls::pki_types::CertificateDer;

/// A certificate that expires within this time causes a warning.
const WARNING_SECONDS: u64 = 30 * 86_400;

/// A certificate of a configured file. Times are in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Validity {
    pub file: String,
    subject: String,
    first: u64,
    pub last: u64,
}

/// What is wrong with the dates of a certificate, as a message.
#[derive(Debug, PartialEq, Eq)]
pub enum DateProblem {
    /// The certificate has expired or is not yet valid.
    Invalid(String),
    ExpiresSoon(String),
}

impl Validity {
    /// The certificates of a chain.
    #[must_use]
    pub fn of_chain(file: &Path, certificates: &[CertificateDer<'_>]) -> Vec<Self> {
        let read = |certificate| {
            let (first, last) = ringd_trust::validity(certificate)?;
            Some(Self { file: file.display().to_string(), subject: ringd_trust::subject(certificate)?, first, last })
        };
        certificates.iter().filter_map(read).collect()
    }

    /// The certificates of a CA file, without those that were renewed: a file can keep the predecessor of an authority.
    #[must_use]
    pub fn of_authorities(file: &Path, certificates: &[CertificateDer<'_>], now: u64) -> Vec<Self> {
        let all = Self::of_chain(file, certificates);
        let is_renewed =
            |old: &Self| all.iter().any(|new| new.subject == old.subject && new.first <= now && new.last > old.last);
        all.iter().filter(|one| !is_renewed(one)).cloned().collect()
    }

    #[must_use]
    pub fn problem(&self, now: u64) -> Option<DateProblem> {
        let (name, first, last) = (self.name(), rfc3339(self.first), rfc3339(self.last));
        if now > self.last {
            Some(DateProblem::Invalid(format!("{name} has expired at {last}: replace it")))
        } else if now < self.first {
            Some(DateProblem::Invalid(format!("{name} is not yet valid, only from {first}: check the clock")))
        } else if self.last - now < WARNING_SECONDS {
            Some(DateProblem::ExpiresSoon(format!("{name} expires soon, at {last}: renew it")))
        } else {
            None
        }
    }

    fn name(&self) -> String {
        format!("the certificate {:?} in {}", self.subject, visible(&self.file))
    }
}

impl fmt::Display for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {:?} expires at {}", visible(&self.file), self.subject, rfc3339(self.last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2025-01-01T00:00:00Z.
    const NOW: u64 = 1_735_689_600;

    fn certificate(name: &str, from: i32, until: i32) -> CertificateDer<'static> {
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        (params.not_before, params.not_after) = (rcgen::date_time_ymd(from, 1, 1), rcgen::date_time_ymd(until, 1, 1));
        params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn problems_depend_on_the_time() {
        let [one] = &Validity::of_chain(Path::new("f"), &[certificate("a", 2024, 2025)])[..] else { panic!("one") };
        let invalid = |text: &str| Some(DateProblem::Invalid(format!("the certificate \"CN=a\" in f {text}")));

        assert_eq!(one.problem(0), invalid("is not yet valid, only from 2024-01-01T00:00:00Z: check the clock"));
        assert_eq!(one.problem(NOW - WARNING_SECONDS), None);
        assert!(matches!(one.problem(NOW), Some(DateProblem::ExpiresSoon(_))));
        assert_eq!(one.problem(NOW + 1), invalid("has expired at 2025-01-01T00:00:00Z: replace it"));
    }

    #[test]
    fn a_renewed_authority_replaces_its_predecessor_when_it_is_valid() {
        let file = [("a", 2010, 2020), ("a", 2019, 2030), ("b", 2010, 2027), ("b", 2026, 2040)];
        let file = file.map(|(name, from, until)| certificate(name, from, until));

        let found = Validity::of_authorities(Path::new("f"), &file, NOW);
        assert_eq!(found, Validity::of_chain(Path::new("f"), &file[1..]));
    }
}
