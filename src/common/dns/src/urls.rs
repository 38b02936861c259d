//! Compares the peer URLs of members. As in etcd, two host names are equal if they have the same address, so that a short
//! name, a long name and an IP address can stand for each other.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs as _};

/// A host name without an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lookup {host}: {why}")]
pub struct UnknownHost {
    host: String,
    why: String,
}

/// Whether two lists have equivalent URLs, in any order. Blocks the thread.
///
/// # Errors
/// See [`find_urls`].
pub fn same_urls(one: &[String], other: &[String]) -> Result<bool, UnknownHost> {
    find_urls(one, &[other.to_vec()]).map(|found| found.is_some())
}

/// The index of the list in `candidates` whose URLs are equivalent to `wanted`. Blocks the thread.
///
/// Host names are only looked up if no list has the same names. If several lists then match, the result is `None`, because
/// a guess could give a member the identity of another one.
///
/// # Errors
/// No list matches, and a lookup has failed that might have changed this.
pub fn find_urls(wanted: &[String], candidates: &[Vec<String>]) -> Result<Option<usize>, UnknownHost> {
    find_with(wanted, candidates, |host| match (host, 0).to_socket_addrs() {
        Ok(found) => Ok(found.map(|address| address.ip().to_canonical()).collect()),
        Err(error) => Err(error.to_string()),
    })
}

fn find_with(
    wanted: &[String],
    candidates: &[Vec<String>],
    look_up: impl Fn(&str) -> Result<Vec<IpAddr>, String>,
) -> Result<Option<usize>, UnknownHost> {
    if let Some(found) = candidates.iter().position(|urls| lists_match(wanted, urls, &mut |a, b| a == b)) {
        return Ok(Some(found));
    }

    let (mut known, mut failure) = (BTreeMap::new(), None);
    let mut addresses = |host: &Host| match host {
        Host::Address(address) => vec![*address],
        Host::Name(name) => {
            let found = known.entry(name.clone()).or_insert_with(|| look_up(name)).clone();
            found.unwrap_or_else(|why| {
                failure = Some(UnknownHost { host: name.clone(), why });
                Vec::new()
            })
        }
        Host::Other(_) => Vec::new(),
    };
    let mut is_same_host = |a: &Host, b: &Host| {
        a == b || {
            let (of_a, of_b) = (addresses(a), addresses(b));
            of_a.iter().any(|address| of_b.contains(address))
        }
    };
    let found: Vec<usize> =
        (0..candidates.len()).filter(|&index| lists_match(wanted, &candidates[index], &mut is_same_host)).collect();

    match (&found[..], failure) {
        ([only], _) => Ok(Some(*only)),
        ([], Some(failure)) => Err(failure),
        _ => Ok(None),
    }
}

/// Whether each URL of a list has a counterpart in the other list.
fn lists_match(one: &[String], other: &[String], is_same_host: &mut impl FnMut(&Host, &Host) -> bool) -> bool {
    let mut is_subset = |all: &[String], others: &[String]| {
        all.iter().map(|url| Place::of(url)).all(|a| {
            let mut others = others.iter().map(|url| Place::of(url));
            others.any(|b| a.scheme == b.scheme && a.port == b.port && is_same_host(&a.host, &b.host))
        })
    };
    one.len() == other.len() && is_subset(one, other) && is_subset(other, one)
}

/// The parts of a URL that decide where a connection goes.
struct Place {
    scheme: String,
    host: Host,
    port: Option<u16>,
}

#[derive(PartialEq)]
enum Host {
    Address(IpAddr),
    /// In lower case.
    Name(String),
    /// A socket file, or the text of an invalid URL.
    Other(String),
}

impl Place {
    fn of(url: &str) -> Self {
        let (scheme, rest) = url.split_once(':').unwrap_or(("", url));
        let scheme = scheme.to_ascii_lowercase();
        if let Some(path) = ringd_input::socket_path(url) {
            return Self { scheme, host: Host::Other(path.to_owned()), port: None };
        }

        let authority = rest.rsplit(['/', '@']).next().unwrap_or_default();
        let parts = authority.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let Some((host, port)) = parts else { return Self { scheme, host: Host::Other(rest.to_owned()), port: None } };
        let host = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) => Host::Address(address.to_canonical()),
            // Members connect to this address without a lookup.
            Err(_) if host == "localhost" => Host::Address(Ipv4Addr::LOCALHOST.into()),
            Err(_) => Host::Name(host.to_ascii_lowercase()),
        };
        Self { scheme, host, port: Some(port) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(urls: &str) -> Vec<String> {
        urls.split(',').map(str::to_owned).collect()
    }

    fn find(wanted: &str, candidates: &[&str]) -> Result<Option<usize>, String> {
        let candidates: Vec<_> = candidates.iter().map(|urls| list(urls)).collect();
        let found = find_with(&list(wanted), &candidates, |host| match host {
            "a" | "a.example" => Ok(vec![[10, 0, 0, 1].into()]),
            "b" => Ok(vec![[10, 0, 0, 2].into()]),
            "all" => Ok(vec![[10, 0, 0, 1].into(), [10, 0, 0, 2].into()]),
            _ => Err("no such host".to_owned()),
        });
        found.map_err(|error| error.to_string())
    }

    #[test]
    fn equal_names_need_no_lookup() {
        for (one, other) in [
            ("http://x:1,https://y:2", "https://Y:2,HTTP://x:1"),
            ("http://localhost:1", "http://127.0.0.1:1"),
            ("http://[::1]:1", "http://[0:0::1]:1"),
            ("unix:///run/a", "unix:/run/a"),
        ] {
            let found = find_with(&list(one), &[list("http://z:1"), list(other)], |host| panic!("lookup of {host}"));
            assert_eq!(found, Ok(Some(1)), "{one}");
        }
    }

    #[test]
    fn names_with_the_same_address_are_equal() {
        for wanted in ["http://a:1", "http://10.0.0.1:1"] {
            assert_eq!(find(wanted, &["http://b:1", "http://gone:1", "http://a.example:1"]), Ok(Some(2)), "{wanted}");
        }
        for other in ["http://b:1", "https://a:1", "http://a:2", "http://gone:2", "http://a:1,http://b:1", "unix://a:1"]
        {
            assert_eq!(find("http://a.example:1", &[other]), Ok(None), "{other}");
        }
        assert_eq!(find("unix://a:1", &["unix://a.example:1"]), Ok(None));
        assert_eq!(find("http://a:1", &["http://gone:1"]), Err("lookup gone: no such host".to_owned()));
    }

    #[test]
    fn an_ambiguous_name_matches_nothing() {
        assert_eq!(find("http://all:1", &["http://a:1", "http://b:1"]), Ok(None));
        assert_eq!(find("http://a:1", &["http://a.example:1", "http://a:1"]), Ok(Some(1)));
    }
}
