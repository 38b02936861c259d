//! Settings with which a new member finds its cluster, and settings of the v2 proxy.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::error::{ConfigError, StartupNotice, invalid};
use super::name::{FlagName, choice, flag};
use super::settings::SettingValues;
use super::tls::TlsSettings;
use super::url::Url;

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;
const DNS_PORT: u16 = 53;
/// etcd's default of `--initial-cluster`.
const PLACEHOLDER_CLUSTER: &str = "default=http://localhost:2380";

/// How a new member finds its cluster if `--initial-cluster` isn't given. At most one of `discovery`, `v3_discovery` and `srv`
/// is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Joining {
    pub discovery: Option<ServiceUrl>,
    pub fallback: Fallback,
    pub discovery_proxy: Option<ServiceUrl>,
    pub v3_discovery: Option<V3Discovery>,
    pub srv: Option<Srv>,
}

/// `--discovery-endpoints`: a key space of the v3 API in which the members of a new cluster find each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V3Discovery {
    pub endpoints: Vec<Url>,
    /// `--discovery-token`, which names the cluster.
    pub token: String,
    pub tls: TlsSettings,
    /// The user and the password from `--discovery-user` and `--discovery-password`.
    pub login: Option<(String, String)>,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
}

impl Joining {
    /// Whether this process becomes a proxy if the discovered cluster already has all of its members.
    pub fn may_fall_back(&self) -> bool {
        self.discovery.is_some() && self.fallback == Fallback::Proxy
    }
}

/// The action of a member if the discovered cluster already has all of its members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fallback {
    #[default]
    Proxy,
    Exit,
}

/// `--discovery-srv`: a DNS domain whose SRV records list the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Srv {
    pub domain: String,
    /// `--discovery-srv-name`. If it isn't empty, the records are those of `_etcd-server-SUFFIX`.
    pub suffix: String,
    /// The name server. `None` means those of `/etc/resolv.conf`.
    pub server: Option<SocketAddr>,
}

/// The URL of a discovery token or of an HTTP proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceUrl {
    /// The URL as it was given.
    pub text: String,
    /// Scheme, host and port.
    pub endpoint: Url,
    /// The path, such as `/a/b`, in which escape sequences are kept and repeated slashes are removed. Can be empty.
    pub path: String,
}

impl ServiceUrl {
    /// Parses `http://HOST[:PORT][/PATH]` or the same with `https`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} must have the form http://HOST[:PORT][/PATH]");
        let (scheme, rest) = text.split_once("://").ok_or_else(invalid)?;
        let (scheme, port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => ("http", HTTP_PORT),
            "https" => ("https", HTTPS_PORT),
            _ => return Err(invalid()),
        };
        let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at(end);
        let path = path.split(['?', '#']).next().unwrap_or_default();
        if authority.is_empty() || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(invalid());
        }
        let has_port = authority.rsplit_once(':').is_some_and(|(_, port)| !port.contains(']'));
        let with_port = if has_port { authority.to_owned() } else { format!("{authority}:{port}") };
        let endpoint = Url::parse(&format!("{scheme}://{with_port}"))?;
        if endpoint.host().is_empty() || endpoint.port().is_none() {
            return Err(format!("{text:?} has no host or an invalid port"));
        }
        let path = path.split('/').filter(|part| !part.is_empty()).fold(String::new(), |path, part| path + "/" + part);
        Ok(Self { text: text.to_owned(), endpoint, path })
    }
}

impl Srv {
    /// Parses `IP` or `IP:PORT`.
    pub fn parse_server(text: &str) -> Result<SocketAddr, String> {
        let address = text.parse().or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, DNS_PORT)));
        address.map_err(|_| format!("{text:?} must have the form IP or IP:PORT"))
    }
}

/// `--proxy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProxyMode {
    /// The process is a member.
    #[default]
    Off,
    /// The proxy rejects requests that change data.
    ReadOnly,
    On,
}

/// Settings of the v2 proxy, which can also start as a result of discovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxySettings {
    pub mode: ProxyMode,
    /// Time for which other endpoints are preferred after a failure.
    pub failure_wait: Duration,
    /// Interval at which the list of endpoints is updated.
    pub refresh_interval: Duration,
    /// `None` means the timeout of the kernel.
    pub dial_timeout: Option<Duration>,
    /// Maximum time without progress while a request is sent to a member.
    pub write_timeout: Option<Duration>,
    /// Maximum time without progress while a response is received. This timeout also ends watches without events.
    pub read_timeout: Option<Duration>,
}

/// Parses `NAME=URL,...`. The URLs of each name are sorted.
pub fn parse_cluster(text: &str) -> Result<BTreeMap<String, Vec<Url>>, String> {
    let mut cluster: BTreeMap<String, Vec<Url>> = BTreeMap::new();
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
        cluster.entry(name.to_owned()).or_default().push(Url::parse(url)?);
    }
    cluster.values_mut().for_each(|urls| urls.sort());
    Ok(cluster)
}

impl SettingValues {
    /// Removes an `--initial-cluster` that only repeats etcd's default, in the cases in which etcd replaces it: the member has
    /// another name, or its configuration file selects a kind of discovery.
    pub(super) fn drop_placeholder_cluster(&mut self) {
        let is_replaced = if self.is_discovered() {
            self.is_from_file(flag!("initial-cluster"))
        } else {
            !self.has_default(flag!("name"))
        };
        if is_replaced && self.text(flag!("initial-cluster")) == PLACEHOLDER_CLUSTER {
            self.unset(flag!("initial-cluster"));
            let text = format!("--initial-cluster={PLACEHOLDER_CLUSTER} is ignored, because it is etcd's default");
            self.notices.push(StartupNotice::Warn(text));
        }
    }

    pub(super) fn is_discovered(&self) -> bool {
        [flag!("discovery"), flag!("discovery-endpoints"), flag!("discovery-srv")]
            .iter()
            .any(|&flag| !self.text(flag).is_empty())
    }

    pub(super) fn joining(&self) -> Result<Joining, ConfigError> {
        let flags = [flag!("initial-cluster"), flag!("discovery"), flag!("discovery-srv")];
        if flags.into_iter().filter(|&flag| self.is_set(flag) && !self.text(flag).is_empty()).count() > 1 {
            return Err(invalid(
                "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery\" or \
                 \"discovery-srv\"",
            ));
        }
        if !self.text(flag!("discovery-endpoints")).is_empty()
            && flags.iter().any(|&flag| self.is_set(flag) && !self.text(flag).is_empty())
        {
            return Err(invalid(
                "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery\", \
                 \"discovery-endpoints\" or \"discovery-srv\"",
            ));
        }
        let error = |flag: FlagName, text: String| invalid(&format!("--{flag}: {text}"));
        let url = |flag: FlagName, text: &str| match text {
            "" => Ok(None),
            given => ServiceUrl::parse(given).map(Some).map_err(|text| error(flag, text)),
        };
        let proxy = self.text(flag!("discovery-proxy"));
        // etcd accepts a proxy without a scheme.
        let proxy =
            if proxy.is_empty() || proxy.contains("://") { proxy.to_owned() } else { format!("http://{proxy}") };
        let server = match self.text(flag!("ringd-dns-server")) {
            "" => None,
            text => Some(Srv::parse_server(text).map_err(|text| error(flag!("ringd-dns-server"), text))?),
        };
        let domain = self.text(flag!("discovery-srv")).to_owned();
        let suffix = self.text(flag!("discovery-srv-name")).to_owned();
        Ok(Joining {
            discovery: url(flag!("discovery"), self.text(flag!("discovery")))?,
            fallback: if self.has(choice!("discovery-fallback", "exit")) { Fallback::Exit } else { Fallback::Proxy },
            discovery_proxy: url(flag!("discovery-proxy"), &proxy)?,
            v3_discovery: self.v3_discovery()?,
            srv: (!domain.is_empty()).then_some(Srv { domain, suffix, server }),
        })
    }

    fn v3_discovery(&self) -> Result<Option<V3Discovery>, ConfigError> {
        let (token, endpoints) =
            (self.text(flag!("discovery-token")).to_owned(), self.list(flag!("discovery-endpoints")));
        if token.is_empty() != endpoints.is_empty() {
            return Err(invalid("both --discovery-token and --discovery-endpoints must be set"));
        }
        let tls = TlsSettings {
            client_cert: self.path(flag!("discovery-cert")),
            client_key: self.path(flag!("discovery-key")),
            trusted_ca: self.path(flag!("discovery-cacert")),
            any_server: self.bool(flag!("discovery-insecure-skip-tls-verify")),
            ..TlsSettings::default()
        };
        // As in etcd, each of these options enables TLS.
        let is_secure = !self.bool(flag!("discovery-insecure-transport")) || tls != TlsSettings::default();
        let scheme = if is_secure { "https" } else { "http" };
        let endpoints = endpoints.iter().map(|text| Url::parse_endpoint(text, scheme)).collect::<Result<Vec<_>, _>>();
        let endpoints = endpoints.map_err(|error| invalid(&format!("--discovery-endpoints: {error}")))?;
        let (user, password) = match (self.text(flag!("discovery-user")), self.text(flag!("discovery-password"))) {
            (user, "") => user.split_once(':').unwrap_or((user, "")),
            both => both,
        };
        Ok((!token.is_empty()).then(|| V3Discovery {
            endpoints,
            token,
            tls,
            login: (!user.is_empty() && !password.is_empty()).then(|| (user.to_owned(), password.to_owned())),
            dial_timeout: self.duration(flag!("discovery-dial-timeout")),
            request_timeout: self.duration(flag!("discovery-request-timeout")),
        }))
    }

    pub(super) fn proxy(&mut self) -> ProxySettings {
        let refresh_interval = Duration::from_millis(self.nonzero(flag!("proxy-refresh-interval")));
        let timeout = |flag: FlagName| Some(self.uint(flag)).filter(|&ms| ms > 0).map(Duration::from_millis);
        ProxySettings {
            mode: if self.has(choice!("proxy", "on")) {
                ProxyMode::On
            } else if self.has(choice!("proxy", "readonly")) {
                ProxyMode::ReadOnly
            } else {
                ProxyMode::Off
            },
            failure_wait: Duration::from_millis(self.uint(flag!("proxy-failure-wait"))),
            refresh_interval,
            dial_timeout: timeout(flag!("proxy-dial-timeout")),
            write_timeout: timeout(flag!("proxy-write-timeout")),
            read_timeout: timeout(flag!("proxy-read-timeout")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_service_urls() {
        let parse = |text| ServiceUrl::parse(text).map(|url| (url.endpoint.to_string(), url.path));
        let ok = |endpoint: &str, path: &str| Ok((endpoint.to_owned(), path.to_owned()));
        assert_eq!(parse("http://h:1/v2/keys//tok/"), ok("http://h:1", "/v2/keys/tok"));
        assert_eq!(parse("HTTP://h"), ok("http://h:80", ""));
        assert_eq!(parse("http://[::1]/t?x=1#y"), ok("http://[::1]:80", "/t"));
        assert_eq!(parse("http://[::1]:7/"), ok("http://[::1]:7", ""));
        for invalid in
            ["foo", "ftp://h/t", "http:///t", "http://h:x/t", "http://h:99999/t", "http://h/a b", "http://:1/t"]
        {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
        assert_eq!(parse("https://h/t"), ok("https://h:443", "/t"));
    }

    #[test]
    fn parses_name_servers() {
        assert_eq!(Srv::parse_server("10.0.0.1"), Ok("10.0.0.1:53".parse().unwrap()));
        assert_eq!(Srv::parse_server("[::1]:8600"), Ok("[::1]:8600".parse().unwrap()));
        assert!(Srv::parse_server("ns.example").is_err());
    }
}
