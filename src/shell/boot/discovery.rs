//! Finds the members of a new cluster with a discovery service (`--discovery`), which is a ringd or etcd cluster. The
//! protocol is in `api::discovery`.
//!
//! All requests have a time limit, except for watches, which end with their connections. Servers are verified with the
//! certificate authorities of the operating system, and don't receive a client certificate, as in etcd.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use glommio::timer::Timer;

use crate::api::v2::discovery::{DiscoveryClient, DiscoveryError, DiscoveryRequest, DiscoveryResponse, DiscoveryStep};
use crate::config::joining::{ServiceUrl, parse_cluster};
use crate::config::tls::TlsSettings;
use crate::config::url::Url;
use crate::shell::net::stream::Stream;
use crate::shell::net::tls::files::{TlsContext, TlsPurpose};
use crate::shell::net::tls::worker::HandshakeWorker;
use crate::shell::net::{dial, http_client, tls, transfer};
use crate::wire::http_response_parser::parse_head;

/// Time limit for a response. Afterwards the request is repeated, as in etcd.
const RESPONSE_LIMIT: Duration = Duration::from_secs(5);

/// Runs the protocol until all members are known. Returns their names and peer URLs. Unanswered requests are repeated
/// forever.
///
/// # Errors
/// See [`DiscoveryError`].
pub async fn run(
    service: &ServiceUrl,
    proxy: Option<&ServiceUrl>,
    mut discovery: DiscoveryClient,
) -> Result<BTreeMap<String, Vec<Url>>, DiscoveryError> {
    if let Some(proxy) = proxy {
        tracing::info!("using proxy {:?}", proxy.endpoint.to_string());
    }
    let tls =
        TlsContext::open(&TlsSettings::default(), Vec::new(), TlsPurpose::Proxied, Rc::new(HandshakeWorker::default()))
            .expect("no files are configured that could be invalid");

    let mut question = discovery.begin();

    loop {
        let response = match question.waits {
            true => ask(&tls, service, proxy, &question).await,
            false => transfer::limited(RESPONSE_LIMIT, ask(&tls, service, proxy, &question)).await,
        };
        let outcome = match &response {
            Ok(response) => DiscoveryResponse::Answer {
                status: response.head.status,
                etcd_index: response.head.etcd_index,
                body: &response.body,
            },
            Err(error) => {
                tracing::error!("discovery: {error}");
                DiscoveryResponse::Failed
            }
        };

        let next = discovery.step(outcome);
        for note in discovery.take_notes() {
            tracing::info!("discovery: {note}");
        }

        question = match next? {
            DiscoveryStep::Send(question) => question,
            DiscoveryStep::SendAfter(wait, what, question) => {
                tracing::info!(
                    "discovery: {what}: error connecting to {}, retrying in {}s",
                    service.endpoint,
                    wait.as_secs()
                );
                Timer::new(wait).await;
                question
            }
            DiscoveryStep::Found(members) => return parse_registrations(&members),
        };
    }
}

/// Parses the registrations of all members. Returns their names and peer URLs.
pub(super) fn parse_registrations(members: &[String]) -> Result<BTreeMap<String, Vec<Url>>, DiscoveryError> {
    let cluster = parse_cluster(&members.join(",")).map_err(|_| DiscoveryError::InvalidUrl)?;
    if cluster.len() == members.len() { Ok(cluster) } else { Err(DiscoveryError::DuplicateName) }
}

async fn ask(
    tls: &TlsContext,
    service: &ServiceUrl,
    proxy: Option<&ServiceUrl>,
    question: &DiscoveryRequest,
) -> io::Result<http_client::HttpResponse> {
    let host = service.endpoint.host_port();
    // Requests that a proxy forwards without a tunnel contain the whole URL (RFC 9112, section 3.2.2).
    let needs_url = proxy.is_some() && !service.endpoint.is_secure();
    let before = if needs_url { format!("http://{host}") } else { String::new() };
    let mut request = format!("{} {before}{} HTTP/1.1\r\nHost: {host}\r\n", question.method, question.target);
    match &question.form {
        None => request.push_str("Connection: close\r\n\r\n"),
        Some(form) => request.push_str(&format!(
            "Connection: close\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
            form.len()
        )),
    }
    let mut stream = match proxy {
        Some(proxy) if service.endpoint.is_secure() => tunnel(tls, service, proxy).await?,
        proxy => dial::reach(tls, &proxy.unwrap_or(service).endpoint).await?,
    };
    http_client::exchange(&mut stream, request.as_bytes()).await
}

/// Connects to a service with TLS through a proxy (RFC 9110, section 9.3.6).
async fn tunnel(tls: &TlsContext, service: &ServiceUrl, proxy: &ServiceUrl) -> io::Result<Stream> {
    if proxy.endpoint.is_secure() {
        let text = "a proxy with an https URL cannot be used for a discovery service with an https URL";
        return Err(io::Error::new(io::ErrorKind::Unsupported, text));
    }
    let mut socket = dial::connect_socket(&proxy.endpoint, dial::CONNECT_LIMIT).await?;
    let host = service.endpoint.host_port();
    transfer::send(&mut socket, format!("CONNECT {host} HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes()).await?;
    let mut bytes = Vec::new();
    let response = http_client::receive_head(&mut socket, &mut bytes, |bytes| parse_head(bytes, false)).await?;
    if response.status != 200 {
        return Err(io::Error::other(format!("the proxy answered with status {}", response.status)));
    }
    // The service sends nothing before the client begins the TLS handshake.
    if bytes.len() > response.head_bytes {
        return Err(io::Error::other("the proxy sent unexpected data after its response to CONNECT"));
    }
    tls::handshake::dial(tls, &service.endpoint, socket).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registrations_are_parsed_or_rejected() {
        let of = |texts: &[&str]| parse_registrations(&texts.iter().map(|&text| text.to_owned()).collect::<Vec<_>>());
        let found = of(&["a=http://h:1,a=http://h:2", "b=http://h:3"]).unwrap();
        assert_eq!(
            found.iter().map(|(name, urls)| (name.as_str(), urls.len())).collect::<Vec<_>>(),
            [("a", 2), ("b", 1)]
        );
        assert_eq!(of(&["a=http://h:1", "a=http://h:3"]), Err(DiscoveryError::DuplicateName));
        assert_eq!(of(&["a=http://h:1", ""]), Err(DiscoveryError::DuplicateName));
        for bad in ["nourl", "a=foo", "a=http://h"] {
            assert_eq!(of(&[bad]), Err(DiscoveryError::InvalidUrl), "{bad}");
        }
    }
}
