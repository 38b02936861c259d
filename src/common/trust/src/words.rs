//! Messages for rejected certificates. They are those of Go's `crypto/x509`, because people search for them.

use std::fmt;
use std::net::IpAddr;

use rustls::CertificateError;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{ASN1Time, GeneralName};

use crate::certificate::{common_name, parse};

/// The hosts that a certificate is valid for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hosts {
    pub addresses: Vec<IpAddr>,
    pub names: Vec<String>,
    /// The subject's common name, if the certificate has no alternative names. Old clients compared it.
    pub legacy: Option<String>,
}

impl fmt::Display for Hosts {
    /// `IPAddresses [...], DNSNames [...]`, like in etcd's log messages about rejected connections.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted =
            |list: &mut dyn Iterator<Item = String>| list.map(|text| format!("{text:?}")).collect::<Vec<_>>().join(" ");
        let addresses = quoted(&mut self.addresses.iter().map(ToString::to_string));
        write!(f, "IPAddresses [{addresses}], DNSNames [{}]", quoted(&mut self.names.iter().cloned()))
    }
}

impl Hosts {
    #[must_use]
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
        let mut hosts = Self::default();
        let Ok(parsed) = parse(certificate) else { return hosts };
        let Ok(Some(names)) = parsed.subject_alternative_name() else {
            hosts.legacy = common_name(certificate);
            return hosts;
        };
        for name in &names.value.general_names {
            match name {
                GeneralName::DNSName(name) => hosts.names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => {
                    let four = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                    hosts.addresses.extend(four.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)));
                }
                _ => {}
            }
        }
        hosts
    }

    /// Whether the certificate is valid for `host`, which is a name or an IP address. A `*` stands for exactly one label.
    /// Unlike webpki, Go accepts it before a single label, as in `*.etcd` for the pods of a StatefulSet.
    #[must_use]
    pub fn contains(&self, host: &str) -> bool {
        if let Ok(address) = host.parse::<IpAddr>() {
            return self.addresses.iter().any(|own| own.to_canonical() == address.to_canonical());
        }

        let host = host.strip_suffix('.').unwrap_or(host);
        let parent = host.split_once('.').filter(|(first, rest)| !first.is_empty() && !rest.is_empty());
        self.names.iter().any(|name| match name.strip_prefix("*.") {
            Some(domain) => parent.is_some_and(|(_, parent)| parent.eq_ignore_ascii_case(domain)),
            None => !host.is_empty() && name.eq_ignore_ascii_case(host),
        })
    }

    /// Whether the certificate covers a name from a reverse lookup. As in etcd, a `*` stands for any number of labels here.
    #[must_use]
    pub fn covers_reverse_name(&self, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        self.names.iter().map(|own| own.to_ascii_lowercase()).any(|own| match own.starts_with("*.") {
            true => name.ends_with(&own[1..]),
            false => name == own,
        })
    }

    /// Why the certificate isn't valid for `host`.
    #[must_use]
    pub fn not_for(&self, host: &str) -> String {
        if self.legacy.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(host)) {
            return "x509: certificate relies on legacy Common Name field, use SANs instead".to_owned();
        }
        let is_address = host.parse::<IpAddr>().is_ok();
        let valid: Vec<_> =
            if is_address { self.addresses.iter().map(ToString::to_string).collect() } else { self.names.clone() };
        match (is_address, valid.is_empty()) {
            (true, true) => {
                format!("x509: cannot validate certificate for {host} because it doesn't contain any IP SANs")
            }
            (false, true) => format!("x509: certificate is not valid for any names, but wanted to match {host}"),
            (_, false) => format!("x509: certificate is valid for {}, not {host}", valid.join(", ")),
        }
    }
}

/// Why the peer's certificate was rejected. `serves` is true on the side that accepted the connection.
#[must_use]
pub fn words(why: &CertificateError, serves: bool) -> String {
    match why {
        CertificateError::BadSignature => {
            format!("tls: invalid signature by the {} certificate", if serves { "client" } else { "server" })
        }
        why if serves => format!("tls: failed to verify client certificate: {}", verdict(why)),
        why => verdict(why),
    }
}

fn verdict(why: &CertificateError) -> String {
    const OUT_OF_DATE: &str = "x509: certificate has expired or is not yet valid";
    match why {
        CertificateError::UnknownIssuer => "x509: certificate signed by unknown authority".to_owned(),
        CertificateError::Expired | CertificateError::NotValidYet => OUT_OF_DATE.to_owned(),
        CertificateError::ExpiredContext { time, not_after } => {
            let (now, end) = (rfc3339(time.as_secs()), rfc3339(not_after.as_secs()));
            format!("{OUT_OF_DATE}: current time {now} is after {end}")
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            let (now, begin) = (rfc3339(time.as_secs()), rfc3339(not_before.as_secs()));
            format!("{OUT_OF_DATE}: current time {now} is before {begin}")
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "x509: certificate specifies an incompatible key usage".to_owned()
        }
        CertificateError::UnhandledCriticalExtension => "x509: unhandled critical extension".to_owned(),
        CertificateError::Other(error) => error.to_string(),
        other => format!("x509: {other}"),
    }
}

/// The time in RFC 3339, or `?` if it is out of range.
#[must_use]
pub fn rfc3339(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|seconds| ASN1Time::from_timestamp(seconds).ok());
    time.map_or_else(
        || "?".to_owned(),
        |time| {
            let at = time.to_datetime();
            let (hour, minute, second) = at.to_hms();
            format!("{:04}-{:02}-{:02}T{hour:02}:{minute:02}:{second:02}Z", at.year(), u8::from(at.month()), at.day())
        },
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::UnixTime;

    use super::*;

    #[test]
    fn errors_have_the_texts_of_go() {
        let addresses = vec!["10.9.9.9".parse().unwrap()];
        let hosts = Hosts { addresses, names: vec!["a".into(), "b".into()], legacy: None };
        assert_eq!(hosts.to_string(), r#"IPAddresses ["10.9.9.9"], DNSNames ["a" "b"]"#);
        assert_eq!(hosts.not_for("127.0.0.1"), "x509: certificate is valid for 10.9.9.9, not 127.0.0.1");
        assert_eq!(hosts.not_for("c"), "x509: certificate is valid for a, b, not c");
        let nothing = Hosts { legacy: Some("old".into()), ..Hosts::default() };
        assert_eq!(nothing.to_string(), "IPAddresses [], DNSNames []");
        for (host, words) in [
            ("::1", "x509: cannot validate certificate for ::1 because it doesn't contain any IP SANs"),
            ("new", "x509: certificate is not valid for any names, but wanted to match new"),
            ("OLD", "x509: certificate relies on legacy Common Name field, use SANs instead"),
        ] {
            assert_eq!(nothing.not_for(host), words);
        }
    }

    #[test]
    fn wildcards_match_as_in_go_and_etcd() {
        let names = ["*.etcd", "Exact.example", "*", "a*.example", "*.0.0.2"].map(str::to_owned).to_vec();
        let hosts = Hosts { addresses: vec![[10, 0, 0, 1].into()], names, legacy: None };

        for host in ["etcd-0.etcd", "A.ETCD.", "exact.example", "10.0.0.1", "::ffff:10.0.0.1"] {
            assert!(hosts.contains(host), "{host}");
        }
        for host in ["", "etcd", ".etcd", "a.b.etcd", "a.xetcd", "a.exact.example", "ab.example", "10.0.0.2"] {
            assert!(!hosts.contains(host), "{host}");
        }
        for (name, is_covered) in [
            ("a.b.Etcd", true),
            ("exact.example", true),
            ("etcd", false),
            ("a.xetcd", false),
            ("a.exact.example", false),
        ] {
            assert_eq!(hosts.covers_reverse_name(name), is_covered, "{name}");
        }
    }

    #[test]
    fn times_have_the_format_of_go() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let expired = CertificateError::ExpiredContext { time: at(u64::MAX), not_after: at(951_827_696) };
        let text = "x509: certificate has expired or is not yet valid: current time ? is after 2000-02-29T12:34:56Z";
        assert_eq!(words(&expired, false), text);
        assert_eq!(words(&expired, true), format!("tls: failed to verify client certificate: {text}"));
    }
}
