//! URLs in settings, which have the form `scheme://host:port`, or name a socket file. The accepted syntax and the errors are those of Go's `url.Parse`
//! and etcd's `types.NewURLs`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddress {
    Tcp(SocketAddr),
    /// The file of a Unix socket. See [`ringd_input::socket_path`].
    Unix(PathBuf),
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "tcp {address}"),
            Self::Unix(path) => write!(f, "unix {}", path.display()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    Http,
    Https,
    /// A Unix socket.
    Unix,
    /// TLS on a Unix socket.
    Unixs,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// The URL as it was given, without white space around it.
    text: String,
    scheme: Scheme,
    host: String,
    port: String,
}

impl Url {
    /// Parses one URL.
    ///
    /// # Errors
    /// etcd's message, to which the caller adds the name of the flag.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Some(byte) = text.bytes().find(u8::is_ascii_control) {
            return Err(format!("parse {text:?}: net/url: invalid control character in URL ({byte:#04x})"));
        }
        if let Some(path) = ringd_input::socket_path(text) {
            return Ok(Self::of_socket(text, path));
        }

        let unknown = || format!("URL scheme must be http, https, unix, or unixs: {text}");
        let Some((scheme, rest)) = text.split_once("://") else {
            let first = text.split('/').next().unwrap_or_default();
            // Go takes `localhost` in `localhost:2379` for the scheme, but `127.0.0.1:2379` for an invalid relative path.
            if first.contains(':') && !first.starts_with(|c: char| c.is_ascii_alphabetic()) {
                return Err(format!("parse {text:?}: first path segment in URL cannot contain colon"));
            }
            return Err(unknown());
        };
        let scheme = match scheme.to_ascii_lowercase().as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "unix" | "unixs" => return Err(format!("URL must contain the path of a socket file: {text}")),
            _ => return Err(unknown()),
        };
        let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at(end);
        let host_port = authority.rsplit_once('@').map_or(authority, |(_, host_port)| host_port);
        let no_port = || format!("URL address does not have the form \"host:port\": {text}");
        let (host, port) = split_host_port(host_port).ok_or_else(no_port)?;
        if !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(format!("parse {text:?}: invalid port {:?} after host", format!(":{port}")));
        }
        if !path.is_empty() {
            return Err(format!("URL must not contain a path: {text}"));
        }
        Ok(Self { text: text.to_owned(), scheme, host: host.to_owned(), port: port.to_owned() })
    }

    /// Parses an endpoint, which is a URL or `HOST:PORT`. The latter gets `scheme`.
    pub(super) fn parse_endpoint(text: &str, scheme: &str) -> Result<Self, String> {
        match text.contains("://") || ringd_input::socket_path(text).is_some() {
            true => Self::parse(text),
            false => Self::parse(&format!("{scheme}://{text}")),
        }
    }

    /// As in etcd, the name of the file stands for the host, or for the host and the port.
    fn of_socket(text: &str, path: &str) -> Self {
        let scheme = if text.to_ascii_lowercase().starts_with("unixs") { Scheme::Unixs } else { Scheme::Unix };
        let file = path.rsplit('/').next().unwrap_or(path);
        let (host, port) = split_host_port(file).unwrap_or((file, ""));
        Self { text: text.to_owned(), scheme, host: host.to_owned(), port: port.to_owned() }
    }

    /// Parses a comma-separated list, and sorts it like etcd. An empty text is an empty list.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        if text.is_empty() {
            return Ok(Vec::new());
        }
        let mut urls = text.split(',').map(Self::parse).collect::<Result<Vec<_>, _>>()?;
        urls.sort();
        Ok(urls)
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub const fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// A name or an IP address without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// `None` if the port is empty or larger than 65535.
    pub fn port(&self) -> Option<u16> {
        self.port.parse().ok()
    }

    /// The address for a listener with this URL. As in etcd, `localhost` is 127.0.0.1, an IPv4-mapped IPv6 address is the IPv4
    /// address, and `[::]` is `0.0.0.0`, because both mean all addresses of the host.
    ///
    /// # Errors
    /// The host is another name, or the port is invalid.
    pub fn listen_address(&self) -> Result<ListenAddress, String> {
        if let Some(path) = self.socket_path() {
            return Ok(ListenAddress::Unix(path));
        }
        let ip = self.address().ok_or_else(|| format!("expected IP in URL for binding ({self})"))?;
        let port = self.port().ok_or_else(|| format!("listen tcp: address {}: invalid port", self.port))?;
        let ip = if ip.is_unspecified() { Ipv4Addr::UNSPECIFIED.into() } else { ip.to_canonical() };
        Ok(ListenAddress::Tcp(SocketAddr::new(ip, port)))
    }

    /// Whether connections use TLS.
    pub const fn is_secure(&self) -> bool {
        matches!(self.scheme, Scheme::Https | Scheme::Unixs)
    }

    /// The socket file of a `unix` or `unixs` URL.
    pub fn socket_path(&self) -> Option<PathBuf> {
        ringd_input::socket_path(&self.text).map(PathBuf::from)
    }

    /// `host:port` for a `Host` header.
    pub fn host_port(&self) -> String {
        if self.port.is_empty() && self.socket_path().is_some() {
            "localhost".to_owned()
        } else if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// Whether two lists have equivalent URLs, in any order.
    #[must_use]
    pub fn are_same_places(one: &[Self], other: &[Self]) -> bool {
        let is_subset = |a: &[Self], b: &[Self]| a.iter().all(|url| b.iter().any(|other| other.is_same_place(url)));
        one.len() == other.len() && is_subset(one, other) && is_subset(other, one)
    }

    /// Whether two URLs have the same scheme, host and port. `localhost` is equal to 127.0.0.1. Other names aren't looked up.
    #[must_use]
    pub fn is_same_place(&self, other: &Self) -> bool {
        let same_host = match (self.address(), other.address()) {
            (Some(a), Some(b)) => a == b,
            _ => self.host.eq_ignore_ascii_case(&other.host),
        };
        same_host && self.scheme == other.scheme && self.port == other.port && self.socket_path() == other.socket_path()
    }

    /// The host if it is an IP address. `localhost` is 127.0.0.1.
    pub fn address(&self) -> Option<IpAddr> {
        if self.host == "localhost" { Some(Ipv4Addr::LOCALHOST.into()) } else { self.host.parse().ok() }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Joins URLs with commas.
#[must_use]
pub fn join(urls: &[Url]) -> String {
    urls.iter().map(Url::as_str).collect::<Vec<_>>().join(",")
}

/// Whether a cluster lists a URL twice, or has two members in the same place. One member can have several names.
#[must_use]
pub fn has_duplicates(cluster: &BTreeMap<String, Vec<Url>>) -> bool {
    let all: Vec<_> = cluster.iter().flat_map(|(name, urls)| urls.iter().map(move |url| (name, url))).collect();
    all.iter().enumerate().any(|(index, (name, url))| {
        all[..index].iter().any(|(other_name, other)| other == url || (other_name != name && other.is_same_place(url)))
    })
}

/// Splits `host:port` or `[ipv6]:port` like Go's `net.SplitHostPort`.
#[must_use]
pub fn split_host_port(text: &str) -> Option<(&str, &str)> {
    let (host, port) = text.rsplit_once(':')?;
    match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']').map(|host| (host, port)),
        None if host.contains([':', '[', ']']) => None,
        None => Some((host, port)),
    }
}
