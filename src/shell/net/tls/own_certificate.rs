//! Runs the verifiers for peers on the member's own certificates.
//!
//! Open connections keep a cluster healthy after a wrong renewal, so without this check the mistake shows at the next restart. The
//! results are only warnings, because the other members may have other settings.

use std::path::Path;
use std::time::Duration;

use ringd_input::visible;
use ringd_trust::Hosts;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, Error};

use super::files::{certificates, client_verifier, server_verifier};
use crate::config::tls::TlsSettings;
use crate::config::url::Url;
use crate::shell::host::clock;
use crate::wire::certificate::{CertificateRejection, is_for};
use crate::wire::tls::words;

/// Why members with the same `settings` would reject this one, with the remedies. `advertised` are its peer URLs, as far as they are
/// known. Other checks report dates and files that can't be loaded. Blocks the thread.
pub(crate) fn warnings(settings: &TlsSettings, advertised: &[Url]) -> Vec<String> {
    let now = UnixTime::since_unix_epoch(Duration::from_nanos(clock::now().get()));
    // Beside a certificate, `--peer-auto-tls` has no effect.
    let settings = &TlsSettings { auto: None, ..settings.clone() };

    let as_server = settings.cert.as_deref().and_then(|file| {
        let (own, intermediates) = chain(file)?;
        let hosts = Hosts::of(&own);
        let verifier = server_verifier(settings).ok()?;
        match verifier.verify_server_cert(&own, &intermediates, &any_name(&hosts), &[], now) {
            Err(error) => warning(file, &error, "serverAuth"),
            Ok(_) => lacks_host(&own, advertised).map(|host| {
                let remedy = "Issue it for a host of --initial-advertise-peer-urls";
                describe(file, &hosts.not_for(host), remedy)
            }),
        }
    });

    let shown = settings.client_cert.as_deref().or(settings.cert.as_deref());
    let as_client = shown.filter(|_| settings.wants_certificates()).and_then(|file| {
        let (own, intermediates) = chain(file)?;
        let error = client_verifier(settings).ok()?.verify_client_cert(&own, &intermediates, now).err()?;
        warning(file, &error, "clientAuth")
    });

    let mut all: Vec<_> = as_server.into_iter().chain(as_client).collect();
    all.dedup();
    all
}

fn chain(file: &Path) -> Option<(CertificateDer<'static>, Vec<CertificateDer<'static>>)> {
    let mut certificates = certificates(file).ok()?.into_iter();
    Some((certificates.next()?, certificates.collect()))
}

/// A name for which a certificate is valid, so that the verifier only judges the rest.
fn any_name(hosts: &Hosts) -> ServerName<'static> {
    let names = hosts.names.iter().filter_map(|name| ServerName::try_from(name.replace('*', "any")).ok());
    let mut all = hosts.addresses.iter().map(|address| ServerName::from(*address)).chain(names);
    all.next().unwrap_or_else(|| ServerName::try_from("localhost").expect("a valid name"))
}

/// A host of the URLs with TLS, if the certificate is valid for none of them. Members try all URLs.
fn lacks_host<'u>(own: &CertificateDer<'_>, urls: &'u [Url]) -> Option<&'u str> {
    let mut hosts = urls.iter().filter(|url| url.is_secure()).map(Url::host);
    hosts.clone().next().filter(|_| !hosts.any(|host| is_for(own, host)))
}

/// `usage` is the extended key usage that the verifier has asked for.
fn warning(file: &Path, error: &Error, usage: &str) -> Option<String> {
    use CertificateError::{
        Expired, ExpiredContext, InvalidPurpose, InvalidPurposeContext, NotValidYet, NotValidYetContext, UnknownIssuer,
    };

    let remedy = match error {
        Error::InvalidCertificate(Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. }) => {
            return None;
        }
        Error::InvalidCertificate(InvalidPurpose | InvalidPurposeContext { .. }) => {
            &format!("Issue it with the extended key usage {usage}")
        }
        Error::InvalidCertificate(UnknownIssuer) => {
            "Add its CA to --peer-trusted-ca-file on all members, or append the intermediate certificates to the file"
        }
        _ if CertificateRejection::within(error).is_some() => {
            "Issue one that --peer-cert-allowed-cn, --peer-cert-allowed-hostname and --peer-crl-file permit"
        }
        _ => "Issue one for the hosts of this member, from a CA in --peer-trusted-ca-file",
    };
    Some(describe(file, &words(error, false), remedy))
}

fn describe(file: &Path, why: &str, remedy: &str) -> String {
    let file = file.display().to_string();
    format!(
        "members with the same TLS settings reject the peer certificate {}, so new connections fail, at the latest after a \
         restart: {}. {remedy}",
        visible(&file),
        visible(why)
    )
}
