//! Endpoints of `ringd gateway` and `ringd grpc-proxy`: the client URLs of members from a domain's SRV records, and the
//! lookup of host names.

use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;

use ringd_dns::{NameServers, Service};

use crate::config::commands::{SrvEndpoints, split};
use crate::config::tls::TlsSettings;
use crate::config::url::Url;
use crate::shell::boot::StartError;
use crate::shell::net::dial;
use crate::shell::net::resolve::look_up;
use crate::shell::net::tls::files::{TlsContext, TlsPurpose};

/// Looks up the client URLs: first those with TLS, then the others, each sorted by priority and weight. Unless
/// `--insecure-discovery` is set, it omits URLs without TLS and members without a valid certificate.
///
/// # Errors
/// Both SRV lookups have failed. An unusable CA file is no error: all URLs are then omitted with a warning.
pub async fn discover(discovery: &SrvEndpoints) -> Result<Vec<Url>, String> {
    let SrvEndpoints { domain, suffix, insecure, trusted_ca } = discovery;
    let suffix = if suffix.is_empty() { String::new() } else { format!("-{suffix}") };
    let names = ["etcd-client-ssl", "etcd-client"].map(|service| format!("_{service}{suffix}._tcp.{domain}"));
    let ask = move || {
        let servers = NameServers::of_system();
        names.map(|name| servers.services(&name))
    };

    let found = glommio::executor().spawn_blocking(ask).await;
    if let [Err(secure), Err(plain)] = &found {
        return Err(format!("dns lookup errors: {secure} and {plain}"));
    }

    let urls = ["https", "http"].into_iter().zip(found).flat_map(|(scheme, services)| {
        let url = move |Service { host, port }| Url::parse(&format!("{scheme}://{host}:{port}"));
        services.into_iter().flatten().filter_map(move |service| url(service).ok())
    });
    let urls: Vec<Url> = urls.collect();
    tracing::info!("discovered the cluster {urls:?} from {domain:?}");

    if *insecure {
        return Ok(urls);
    }

    let settings = TlsSettings { trusted_ca: trusted_ca.clone(), ..TlsSettings::default() };
    let tls = TlsContext::open(&settings, Vec::new(), TlsPurpose::Proxied, Rc::default())?;
    let mut verified = Vec::new();
    for url in urls {
        let result = if url.is_secure() {
            dial::reach(&tls, &url).await.map(drop).map_err(|error| error.to_string())
        } else {
            Err("it doesn't use TLS, which is only accepted with --insecure-discovery".to_owned())
        };
        match result {
            Ok(()) => verified.push(url),
            Err(why) => tracing::warn!("ignored the endpoint {url} from the SRV records of {domain:?}: {why}"),
        }
    }
    Ok(verified)
}

/// Resolves `address`, which consists of a host and a port. `what` is its name for the error message.
pub async fn resolve(address: &str, what: &str) -> Result<SocketAddr, StartError> {
    let (host, port) =
        split(address).ok_or_else(|| StartError::Config(format!("error parsing endpoint {address:?}")))?;
    // etcd listens on the IPv4 address of a name such as `localhost`, although the resolver usually lists IPv6 first.
    let found = look_up(host.to_owned(), port).await.unwrap_or_default().into_iter().min_by_key(SocketAddr::is_ipv6);
    found.ok_or_else(|| StartError::Config(format!("failed to resolve {what} host: {host}")))
}

/// Resolves the address of a listener. Without a host, this is the unspecified address, so that the listener accepts connections
/// to all addresses.
pub async fn resolve_listener(address: &str) -> Result<SocketAddr, StartError> {
    match split(address) {
        Some(("", port)) => Ok((Ipv4Addr::UNSPECIFIED, port).into()),
        _ => resolve(address, "listen").await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_without_a_host_uses_all_addresses() {
        glommio::LocalExecutorBuilder::default().make().expect("an executor").run(async {
            for (address, resolved) in [(":23790", "0.0.0.0:23790"), ("127.0.0.1:23790", "127.0.0.1:23790")] {
                assert_eq!(resolve_listener(address).await.expect("an address").to_string(), resolved);
            }
        });
    }
}
