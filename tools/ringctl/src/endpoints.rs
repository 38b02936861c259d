//! Finds endpoints with DNS, and checks the URLs of members.

use ringd_dns::{NameServers, Service};

use crate::input::list_items;
use crate::output::{self, V2Exit};

/// The endpoints of `domain`, those with TLS first. Without `insecure`, endpoints without TLS are skipped with a
/// message. `name` selects one of several clusters in the domain.
pub fn discover(domain: &str, name: Option<&str>, insecure: bool) -> Result<Vec<String>, V2Exit> {
    let servers = NameServers::of_system();
    let suffix = name.map(|name| format!("-{name}")).unwrap_or_default();
    let secure = servers.services(&format!("_etcd-client-ssl{suffix}._tcp.{domain}"));
    let plain = servers.services(&format!("_etcd-client{suffix}._tcp.{domain}"));
    if let (Err(secure), Err(plain)) = (&secure, &plain) {
        return Err(output::plain_error(&format!("dns lookup errors: {secure} and {plain}")));
    }
    let url = |scheme: &str, Service { host, port }: &Service| format!("{scheme}://{host}:{port}");
    let mut found: Vec<String> = secure.iter().flatten().map(|target| url("https", target)).collect();
    for target in plain.iter().flatten() {
        let url = url("http", target);
        if insecure {
            found.push(url);
        } else {
            output::eprintln(&format!("ignoring discovered insecure endpoint {url:?}"));
        }
    }
    Ok(found)
}

/// Parses a list of peer URLs, and checks each with [`check_peer_url`].
pub fn peer_urls(list: &str) -> Result<Vec<String>, String> {
    let urls = list_items(list)?;
    if urls.is_empty() {
        check_peer_url(list)?;
    }
    urls.iter().try_for_each(|url| check_peer_url(url))?;
    Ok(urls)
}

/// Checks that `url` has the form `SCHEME://HOST:PORT`, or names a socket file. The errors have the texts of etcdctl.
pub fn check_peer_url(url: &str) -> Result<(), String> {
    let url = url.trim();
    if ringd_input::socket_path(url).is_some() {
        return Ok(());
    }

    let scheme = url.split_once("://").filter(|(s, _)| matches!(*s, "http" | "https" | "unix" | "unixs"));
    let Some((_, rest)) = scheme else {
        return Err(format!("URL scheme must be http, https, unix, or unixs: {url}"));
    };
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    if authority.contains(' ') {
        return Err(format!("parse {url:?}: invalid character \" \" in host name"));
    }
    if !authority.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']')) {
        return Err(format!("URL address does not have the form \"host:port\": {url}"));
    }
    if let Some((_, port)) = authority.rsplit_once(':')
        && port.parse::<u16>().is_err()
    {
        return Err(format!("parse {url:?}: invalid port \":{port}\" after host"));
    }
    if !path.is_empty() {
        return Err(format!("URL must not contain a path: {url}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_peer_urls_have_the_errors_of_etcd() {
        for (url, wanted) in [
            ("http://127.0.0.1:2380", None),
            ("https://[::1]:2380", None),
            ("unix:///run/peer.sock", None),
            ("x", Some("URL scheme must be http, https, unix, or unixs: x")),
            ("http://h", Some("URL address does not have the form \"host:port\": http://h")),
            ("http://::1", Some("URL address does not have the form \"host:port\": http://::1")),
            ("http://h:x", Some("parse \"http://h:x\": invalid port \":x\" after host")),
            ("http://h:1/", Some("URL must not contain a path: http://h:1/")),
            ("http://a b", Some("parse \"http://a b\": invalid character \" \" in host name")),
        ] {
            assert_eq!(check_peer_url(url).err().as_deref(), wanted, "{url}");
        }
    }
}
