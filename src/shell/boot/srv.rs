//! Finds the members of a new cluster with the SRV records of a domain (`--discovery-srv`).
//!
//! The lookups run on a separate thread. Members with the same records get the same cluster, except for the names of
//! the others, which each member announces after its start.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use ringd_dns::{LookupError, NameServers, Service};

use crate::config::joining::Srv;
use crate::config::url::Url;

/// Why the records can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SrvError {
    #[error("{0}")]
    NotFound(String),
    /// The record of this member and its advertised URL have different schemes.
    #[error("bootstrap at {record} from DNS for {service} has scheme mismatch with expected peer {expected}")]
    SchemeMismatch { record: String, service: String, expected: String },
    /// The thread for the lookups could not be started, or ended without an answer.
    #[error("{0}")]
    NoResolver(String),
}

/// A record with the addresses of its host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SrvRecord {
    scheme: &'static str,
    target: String,
    port: u16,
    addresses: Vec<IpAddr>,
}

/// Returns the names and peer URLs of the members. The record that leads to one of the addresses in `advertised`
/// belongs to this member and gets `name`.
///
/// # Errors
/// See [`SrvError`].
pub async fn resolve(srv: &Srv, name: &str, advertised: &[Url]) -> Result<BTreeMap<String, Vec<Url>>, SrvError> {
    let (sender, receiver) = futures_channel::oneshot::channel();
    let (query, hosts) = (srv.clone(), advertised.iter().map(|url| url.host().to_owned()).collect::<Vec<_>>());
    let started = std::thread::Builder::new().name("resolve".to_owned()).spawn(move || {
        let _ = sender.send(ask(&query, &hosts));
    });
    started.map_err(|error| SrvError::NoResolver(error.to_string()))?;
    let response = receiver.await.map_err(|_| SrvError::NoResolver("the resolver ended".to_owned()))?;
    let (found, own_hosts) = response?;
    let own = advertised.iter().zip(own_hosts).flat_map(|(url, addresses)| {
        addresses.into_iter().filter_map(move |ip| Some((SocketAddr::new(ip, url.port()?), url)))
    });
    name_members(&found, name, &own.collect::<Vec<_>>(), srv)
}

/// Looks up the records, and the addresses of `hosts`. Blocks the thread.
fn ask(srv: &Srv, hosts: &[String]) -> Result<(Vec<SrvRecord>, Vec<Vec<IpAddr>>), SrvError> {
    let servers = srv.server.map_or_else(NameServers::of_system, NameServers::one);
    let mut found = Vec::new();
    let mut failures = Vec::new();
    for (scheme, service) in services(srv) {
        match records(srv, &servers, scheme, &service) {
            Ok(records) => found.extend(records),
            Err(error) => failures.push(format!("error querying DNS SRV records for _{service} {error}")),
        }
    }
    if found.is_empty() && !failures.is_empty() {
        return Err(SrvError::NotFound(failures.join("; ")));
    }
    let own = hosts.iter().map(|host| addresses(srv, &servers, host)).collect();
    Ok((found, own))
}

/// The service names for https and http, as in etcd.
fn services(srv: &Srv) -> [(&'static str, String); 2] {
    let suffix = if srv.suffix.is_empty() { String::new() } else { format!("-{}", srv.suffix) };
    [("https", format!("etcd-server-ssl{suffix}")), ("http", format!("etcd-server{suffix}"))]
}

fn records(
    srv: &Srv,
    servers: &NameServers,
    scheme: &'static str,
    service: &str,
) -> Result<Vec<SrvRecord>, LookupError> {
    let mut found = Vec::new();
    for Service { host: target, port } in servers.services(&format!("_{service}._tcp.{}", srv.domain))? {
        let addresses = addresses(srv, servers, &target);
        if addresses.is_empty() {
            tracing::warn!("ignored the SRV record {target}:{port} for {service}, because its host has no address");
        } else {
            found.push(SrvRecord { scheme, target, port, addresses });
        }
    }
    found.sort();
    Ok(found)
}

/// Resolves a host name with the configured name server. If there is none, or if it fails, uses the resolver of the
/// system, which also has other sources such as `/etc/hosts`.
fn addresses(srv: &Srv, servers: &NameServers, host: &str) -> Vec<IpAddr> {
    if let Ok(ip) = host.parse() {
        return vec![ip];
    }
    if srv.server.is_some()
        && let Ok(found) = servers.addresses(host)
    {
        return found;
    }
    match (host, 0).to_socket_addrs() {
        Ok(found) => found.map(|address| address.ip()).collect(),
        Err(error) => {
            tracing::warn!("lookup {host}: {error}");
            Vec::new()
        }
    }
}

/// Assigns names to the records: this member's own name, and numbers for the others, as in etcd.
fn name_members(
    found: &[SrvRecord],
    name: &str,
    own: &[(SocketAddr, &Url)],
    srv: &Srv,
) -> Result<BTreeMap<String, Vec<Url>>, SrvError> {
    let mut cluster: BTreeMap<String, Vec<Url>> = BTreeMap::new();
    let mut others = 0;
    for record in found {
        let is_own = |address: &SocketAddr| {
            address.port() == record.port && record.addresses.iter().any(|&ip| ip == address.ip())
        };
        let text = format!("{}://{}:{}", record.scheme, record.target, record.port);
        let expected = own.iter().find(|(address, _)| is_own(address)).map(|(_, url)| *url);
        let member = match expected {
            Some(expected) if expected.as_str().split("://").next() != Some(record.scheme) => {
                let service = services(srv).into_iter().find(|(scheme, _)| *scheme == record.scheme);
                let service = service.map(|(_, service)| service).unwrap_or_default();
                return Err(SrvError::SchemeMismatch { record: text, service, expected: expected.to_string() });
            }
            Some(_) => name.to_owned(),
            None => {
                others += 1;
                (others - 1).to_string()
            }
        };
        tracing::info!("got bootstrap from DNS for etcd-server at {member}={text}");
        let url = Url::parse(&text).map_err(SrvError::NotFound)?;
        cluster.entry(member).or_default().push(url);
    }
    cluster.values_mut().for_each(|urls| urls.sort());
    Ok(cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(scheme: &'static str, target: &str, port: u16, ip: [u8; 4]) -> SrvRecord {
        SrvRecord { scheme, target: target.to_owned(), port, addresses: vec![ip.into()] }
    }

    #[test]
    fn this_members_record_is_identified_by_its_address() {
        let srv = Srv { domain: "d".to_owned(), suffix: String::new(), server: None };
        let own_url = Url::parse("http://b.d:2380").unwrap();
        let own = [(SocketAddr::from(([10, 0, 0, 2], 2380)), &own_url)];
        let found = [record("http", "a.d", 2380, [10, 0, 0, 1]), record("http", "b.d", 2380, [10, 0, 0, 2])];
        let named = name_members(&found, "me", &own, &srv).unwrap();
        let shown: Vec<String> = named.iter().map(|(name, urls)| format!("{name}={}", urls[0])).collect();
        assert_eq!(shown, ["0=http://a.d:2380", "me=http://b.d:2380"]);
        let other_port = [(SocketAddr::from(([10, 0, 0, 2], 2381)), &own_url)];
        assert!(!name_members(&found, "me", &other_port, &srv).unwrap().contains_key("me"));
        let mismatch = name_members(&[record("https", "b.d", 2380, [10, 0, 0, 2])], "me", &own, &srv).unwrap_err();
        assert!(mismatch.to_string().contains("scheme mismatch with expected peer http://b.d:2380"), "{mismatch}");
    }

    #[test]
    fn service_names_contain_the_suffix() {
        let srv = Srv { domain: "d".to_owned(), suffix: "x".to_owned(), server: None };
        assert_eq!(services(&srv).map(|(_, service)| service), ["etcd-server-ssl-x", "etcd-server-x"]);
    }
}
