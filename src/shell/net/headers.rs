//! Protection against requests from web pages: CORS (`--cors`) and accepted host names (`--host-whitelist`). Also
//! renders the `Date` header.
//!
//! Browsers let any page send forms to this server, and only withhold the responses. Requests that could change
//! something are therefore rejected if their origin isn't listed. With DNS rebinding, a page can use its own host name
//! for this server's address, so that the browser considers both as one origin. Such requests are recognized by their
//! `Host` header.
//!
//! Origins are compared byte by byte, and only configured ones and valid ones on loopback are sent back, so clients can't inject
//! text into headers. Without restrictions, the checks cost one branch per request.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::net::IpAddr;

use ringd_storage::ids::UnixNanos;

use crate::config::Cors;
use crate::config::name::flag;
use crate::config::server::Config;
use crate::config::url::split_host_port;
use crate::shell::host::messages::LogLimit;
use crate::wire::http_request::RequestHead;
use crate::wire::http_response::{HttpDate, cors_block, http_date};

/// Number of origins on loopback that get their own header lines. Further ones get those for all origins.
const LOOPBACK_ORIGINS_MAX: usize = 64;

/// Selects the CORS headers of a response: an index in the [`CorsLayer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CorsChoice(usize);

/// The configured origins and host names.
#[derive(Debug)]
pub struct CorsLayer {
    any: bool,
    /// Whether `--cors` contains `self`.
    has_self: bool,
    /// Origins with their header lines: [`CorsChoice::NONE`], [`CorsChoice::ANY`], the listed origins, and room for those on
    /// loopback.
    blocks: Vec<OnceCell<(String, Vec<u8>)>>,
    /// The accepted host names. `None` if they aren't restricted.
    hosts: Option<Vec<String>>,
    /// The host names of the client URLs.
    own_hosts: Vec<String>,
    /// Whether `--host-whitelist` has explicitly allowed all host names.
    allows_all_hosts: bool,
    log_limit: LogLimit,
}

/// Why a request is rejected because of its headers.
#[derive(Debug, PartialEq, Eq)]
pub enum HeaderRejection<'a> {
    /// The host name is not in `--host-whitelist`.
    Host(Cow<'a, str>),
    /// The path accepts only host names of this cluster, and this is another one.
    Foreign(Cow<'a, str>),
    /// The request could change something, and its origin is not in `--cors`.
    Origin(Cow<'a, str>),
    /// `--cors` contains `self`, and doesn't allow the origin.
    Stranger(Cow<'a, str>),
}

impl HeaderRejection<'_> {
    /// Status and text of the response. The text for a host name is etcd's.
    pub fn response(&self) -> (u16, String) {
        match self {
            Self::Host(host) => (
                421,
                format!(
                    "\nringd received your request, but the Host header was unrecognized.\n\nTo fix this, choose one of \
                     the following options:\n- Enable TLS, then any HTTPS request will be allowed.\n- Add the hostname you \
                     want to use to the whitelist in settings.\n  - e.g. ringd --host-whitelist {host:?}\n\nThis \
                     requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n\n"
                ),
            ),
            Self::Foreign(host) => (
                421,
                format!(
                    "without TLS, the web console and the key history accept only IP addresses and known host names, to \
                     prevent DNS rebinding: use an IP address instead of {host:?}, or add the name to \
                     --advertise-client-urls or --host-whitelist\n"
                ),
            ),
            Self::Origin(origin) => {
                (403, format!("pages of {origin:?} may not change anything here; --cors lists the allowed origins\n"))
            }
            Self::Stranger(origin) => {
                (403, format!("pages of {origin:?} may not use this server; --cors lists the allowed origins\n"))
            }
        }
    }

    /// The log message. The one for a host name is etcd's.
    fn complaint(&self) -> String {
        match self {
            Self::Host(host) | Self::Foreign(host) => {
                format!("rejecting HTTP request from {host:?} to prevent DNS rebinding attacks")
            }
            Self::Origin(origin) => format!("rejecting a write from a web page of {origin:?}, which is not in --cors"),
            Self::Stranger(origin) => {
                format!("rejecting a request from a web page of {origin:?}, which is not in --cors")
            }
        }
    }
}

/// Browsers omit the default port of a scheme, but etcd's flag requires a port.
fn without_default_port(origin: &str) -> Option<&str> {
    let port = if origin.starts_with("http://") { ":80" } else { ":443" };
    origin.strip_suffix(port)
}

/// The host and port of an origin.
fn authority(origin: &[u8]) -> Option<&[u8]> {
    origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"))
}

/// The IP address that a host name consists of.
fn address(host: &str) -> Option<IpAddr> {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host).parse().ok()
}

/// The origin as text, if its host is `localhost` or a loopback address.
fn on_loopback(origin: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(authority(origin)?).ok()?;
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse::<u16>().is_ok();
    let host = text.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(text, |(host, _)| host);
    let is_loopback = host == "localhost" || address(host).is_some_and(|address| address.is_loopback());
    std::str::from_utf8(origin).ok().filter(|_| is_loopback)
}

/// The host name to which a request was sent.
fn host_name<'a>(head: &RequestHead<'a>) -> Cow<'a, str> {
    match String::from_utf8_lossy(head.addressee()) {
        Cow::Borrowed(text) => Cow::Borrowed(split_host_port(text).map_or(text, |(host, _)| host)),
        foreign => foreign,
    }
}

impl CorsChoice {
    /// The response gets no CORS headers.
    pub const NONE: Self = Self(0);
    /// The headers allow all origins.
    const ANY: Self = Self(1);
}

impl CorsLayer {
    #[must_use]
    pub fn new(config: &Config) -> Self {
        let is_given = config.given(flag!("host-whitelist")).is_some();
        let own_hosts = config.advertise_client_urls.iter().map(|url| url.host().to_owned()).collect();
        let layer = Self::of(&config.cors, config.hosts.clone(), own_hosts);
        Self { allows_all_hosts: is_given && config.hosts.is_none(), ..layer }
    }

    fn of(cors: &Cors, hosts: Option<Vec<String>>, own_hosts: Vec<String>) -> Self {
        let mut blocks =
            vec![OnceCell::from((String::new(), Vec::new())), OnceCell::from(("*".to_owned(), cors_block("*")))];
        let mut has_self = false;
        if let Cors::Only(origins) = cors {
            has_self = origins.iter().any(|origin| origin == Cors::SELF);
            let listed = origins.iter().filter(|origin| *origin != Cors::SELF);
            let accepted = listed.flat_map(|origin| [Some(origin.as_str()), without_default_port(origin)]);
            blocks.extend(accepted.flatten().map(|origin| OnceCell::from((origin.to_owned(), cors_block(origin)))));
        }
        if has_self {
            blocks.resize(blocks.len() + LOOPBACK_ORIGINS_MAX, OnceCell::new());
        }

        let (allows_all_hosts, log_limit) = (false, LogLimit::default());
        Self { any: *cors == Cors::Any, has_self, blocks, hosts, own_hosts, allows_all_hosts, log_limit }
    }

    /// Logs a rejected request, unless there were too many in this second. `second` can be based on any clock.
    pub fn log_rejection(&self, rejection: &HeaderRejection<'_>, second: u64) {
        if self.log_limit.may_log(second) {
            tracing::warn!("{}", rejection.complaint());
        }
    }

    /// Returns why the request is rejected, if it is. With TLS, the host name isn't checked, because the client has
    /// verified the server's certificate.
    #[inline]
    #[must_use]
    pub fn check<'a>(&self, head: &RequestHead<'a>, is_secure: bool) -> Option<HeaderRejection<'a>> {
        if self.any && self.hosts.is_none() { None } else { self.check_origin_and_host(head, is_secure) }
    }

    /// A check in addition to [`CorsLayer::check`], for paths that must be protected from DNS rebinding even without
    /// `--host-whitelist`. Without TLS and without that flag, they accept only IP addresses, `localhost`, the names in
    /// this member's client URLs, and the names for which `is_own` returns true.
    #[must_use]
    pub fn check_host_name<'a>(
        &self,
        head: &RequestHead<'a>,
        is_secure: bool,
        is_own: impl Fn(&str) -> bool,
    ) -> Option<HeaderRejection<'a>> {
        if is_secure || self.allows_all_hosts || self.hosts.is_some() {
            return None;
        }
        let host = host_name(head);
        (!self.is_own(&host) && !is_own(&host)).then_some(HeaderRejection::Foreign(host))
    }

    /// Whether a host name surely belongs to this server: an IP address, `localhost`, or the name in a client URL.
    fn is_own(&self, host: &str) -> bool {
        address(host).is_some()
            || host.eq_ignore_ascii_case("localhost")
            || self.own_hosts.iter().any(|own| own.eq_ignore_ascii_case(host))
    }

    fn check_origin_and_host<'a>(&self, head: &RequestHead<'a>, is_secure: bool) -> Option<HeaderRejection<'a>> {
        if let Some(hosts) = self.hosts.as_ref().filter(|_| !is_secure) {
            let host = host_name(head);
            if !hosts.iter().any(|known| *known == *host) {
                return Some(HeaderRejection::Host(host));
            }
        }

        let origin = head.origin.filter(|origin| self.choose(Some(origin)) == CorsChoice::NONE)?;
        let is_same_host = authority(origin).is_some_and(|host| host.eq_ignore_ascii_case(head.addressee()));
        if self.has_self {
            return (!is_same_host).then(|| HeaderRejection::Stranger(String::from_utf8_lossy(origin)));
        }

        // Requests over a websocket may change something, too.
        let may_change = !matches!(head.method, b"GET" | b"HEAD" | b"OPTIONS") || head.upgrade.is_some();
        // With DNS rebinding, the page of an attacker has the same host as the request, but not a name of this server.
        let is_own_page = is_same_host && (is_secure || self.hosts.is_some() || self.is_own(&host_name(head)));
        (may_change && !is_own_page).then(|| HeaderRejection::Origin(String::from_utf8_lossy(origin)))
    }

    /// Selects the headers for a request with this `Origin`.
    #[inline]
    #[must_use]
    pub fn choose(&self, origin: Option<&[u8]>) -> CorsChoice {
        if self.any { CorsChoice::ANY } else { self.choose_listed(origin) }
    }

    /// Like [`Self::choose`], for a route that `--cors '*'` doesn't open.
    #[must_use]
    pub fn choose_listed(&self, origin: Option<&[u8]>) -> CorsChoice {
        let Some(origin) = origin else { return CorsChoice::NONE };
        let loopback = on_loopback(origin).filter(|_| self.has_self);
        for (index, block) in self.blocks.iter().enumerate().skip(CorsChoice::ANY.0 + 1) {
            let known = match loopback {
                Some(origin) => Some(block.get_or_init(|| (origin.to_owned(), cors_block(origin)))),
                None => block.get(),
            };
            if known.is_some_and(|(known, _)| known.as_bytes() == origin) {
                return CorsChoice(index);
            }
        }
        if loopback.is_some() { CorsChoice::ANY } else { CorsChoice::NONE }
    }

    /// Complete header lines, or nothing.
    #[inline]
    #[must_use]
    pub fn lines(&self, choice: CorsChoice) -> &[u8] {
        self.blocks[choice.0].get().map_or(&[], |(_, lines)| lines)
    }
}

/// The rendered `Date` header of the current second.
#[derive(Debug)]
pub struct DateHeader {
    second: Cell<u64>,
    text: Cell<HttpDate>,
}

impl Default for DateHeader {
    fn default() -> Self {
        Self { second: Cell::new(u64::MAX), text: Cell::new([b' '; 29]) }
    }
}

impl DateHeader {
    /// The header's value at `now`.
    #[must_use]
    pub fn at(&self, now: UnixNanos) -> HttpDate {
        let second = now.get() / 1_000_000_000;
        if self.second.replace(second) != second {
            let mut text = [b' '; 29];
            http_date(second, &mut text);
            self.text.set(text);
        }
        self.text.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::http_request::{Limits, ParsedHead, parse_head};

    fn header_lines(layer: &CorsLayer, origin: Option<&str>) -> String {
        String::from_utf8(layer.lines(layer.choose(origin.map(str::as_bytes))).to_vec()).unwrap()
    }

    fn response(layer: &CorsLayer, head: &str, is_secure: bool) -> u16 {
        let text = format!("{head}\r\n\r\n");
        let Ok(ParsedHead::Head(head)) = parse_head(text.as_bytes(), &Limits::default()) else { panic!("{text}") };
        layer.check(&head, is_secure).map_or(200, |rejection| rejection.response().0)
    }

    /// The results are those of etcd 3.4.23 with `--host-whitelist a,b,::1`.
    #[test]
    fn only_listed_host_names_are_accepted_without_tls() {
        let layer = CorsLayer::of(&Cors::Any, Some(vec!["a".to_owned(), "b".to_owned(), "::1".to_owned()]), Vec::new());
        for (target, host, status) in [
            ("/", "a", 200),
            ("/", "b:21001", 200),
            ("/", "[::1]:1", 200),
            ("/", "[::1]", 421),
            ("/", "A", 421),
            ("/", "a.", 421),
            ("/", "localhost", 421),
            ("/", "", 421),
            ("http://a/", "evil", 200),
            ("http://x@b:1?q", "evil", 200),
            ("http://evil/", "a", 421),
        ] {
            let head = |method: &str| format!("{method} {target} HTTP/1.1\r\nHost: {host}");
            for method in ["GET", "PUT", "OPTIONS"] {
                assert_eq!(response(&layer, &head(method), false), status, "{method} {target} {host}");
                assert_eq!(response(&layer, &head(method), true), 200, "{method} {target} {host} under TLS");
            }
        }
        assert_eq!(response(&layer, "GET / HTTP/1.0", false), 421);
    }

    #[test]
    fn only_known_names_are_accepted_for_protected_paths() {
        let layer = CorsLayer::of(&Cors::Any, None, Vec::new());
        let check = |layer: &CorsLayer, host: &str, is_secure| {
            let text = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
            let Ok(ParsedHead::Head(head)) = parse_head(text.as_bytes(), &Limits::default()) else { panic!("{text}") };
            layer.check_host_name(&head, is_secure, |name| name == "infra1").is_some()
        };
        for host in ["127.0.0.1:2379", "[::1]:2379", "[::1]", "localhost", "LocalHost:1", "infra1:2379"] {
            assert!(!check(&layer, host, false), "{host}");
        }
        for host in ["evil.example:2379", "infra1.evil.example", "", "127.0.0.1.evil.example"] {
            assert!(check(&layer, host, false) && !check(&layer, host, true), "{host}");
        }
        assert!(!check(&CorsLayer { allows_all_hosts: true, ..layer }, "evil.example", false));
    }

    #[test]
    fn self_allows_the_own_origin_and_loopback() {
        let layer = CorsLayer::of(&Cors::Only(vec!["self".into(), "https://ui.example:443".into()]), None, Vec::new());
        let status = |method: &str, origin: &str| {
            response(&layer, &format!("{method} / HTTP/1.1\r\nHost: ringd.example:2379\r\nOrigin: {origin}"), false)
        };
        assert_eq!(response(&layer, "PUT / HTTP/1.1\r\nHost: ringd.example:2379", false), 200);
        assert_eq!(status("PUT", "http://ringd.example:2379"), 200);
        for origin in [
            "https://ui.example",
            "http://localhost",
            "https://localhost:1",
            "http://127.1.2.3:80",
            "http://[::1]:8080",
            "http://[::1]",
        ] {
            assert_eq!(status("PUT", origin), 200, "{origin}");
            assert!(header_lines(&layer, Some(origin)).ends_with(&format!("Origin: {origin}\r\n")), "{origin}");
        }
        for origin in [
            "null",
            "self",
            "*",
            "http://ringd.example",
            "http://localhost.evil.example",
            "http://127.0.0.1.evil.example:80",
            "http://localhost:1@evil.example",
            "http://localhost:+1",
            "ftp://localhost",
        ] {
            assert_eq!(["GET", "PUT", "OPTIONS"].map(|method| status(method, origin)), [403; 3], "{origin}");
            assert_eq!(header_lines(&layer, Some(origin)), "", "{origin}");
        }

        for port in 1..2 * LOOPBACK_ORIGINS_MAX {
            assert!(header_lines(&layer, Some(&format!("http://localhost:{port}"))).contains("Allow-Origin"), "{port}");
        }
    }

    #[test]
    fn web_pages_of_other_origins_cannot_write() {
        let listed = Cors::Only(vec!["http://good:80".to_owned(), "https://good:8443".to_owned()]);
        let layer = CorsLayer::of(&listed, None, Vec::new());
        for (origin, status) in [
            ("http://good", 200),
            ("http://good:80", 200),
            ("https://good:8443", 200),
            ("https://good", 403),
            ("http://evil", 403),
            ("null", 403),
            ("", 403),
        ] {
            let head = |method: &str| format!("{method} / HTTP/1.1\r\nHost: a\r\nOrigin: {origin}");
            assert_eq!(response(&layer, &head("POST"), false), status, "{origin}");
            assert_eq!(response(&layer, &head("DELETE"), true), status, "{origin}");
            assert_eq!(response(&layer, &head("GET"), false), 200, "{origin}");
        }
        assert_eq!(response(&layer, "PUT / HTTP/1.1\r\nHost: a", false), 200, "not sent by a web page");
        assert!(header_lines(&layer, Some("http://good")).ends_with("Access-Control-Allow-Origin: http://good\r\n"));
    }

    /// A page of the web console can write if its host name is known to belong to this server. With DNS rebinding, pages of
    /// other servers also have the host name to which they send requests.
    #[test]
    fn pages_of_this_server_can_write() {
        let layer =
            CorsLayer::of(&Cors::Only(vec!["http://good:80".to_owned()]), None, vec!["Node.example".to_owned()]);
        for (host, origin, status) in [
            ("127.0.0.1:2379", "http://127.0.0.1:2379", 200),
            ("[::1]:2379", "http://[::1]:2379", 200),
            ("[::1]", "http://[::1]", 200),
            ("localhost:2379", "http://localhost:2379", 200),
            ("node.example", "https://node.example", 200),
            ("127.0.0.1:2379", "http://127.0.0.1:8080", 403),
            ("127.0.0.1:2379", "http://localhost:2379", 403),
            ("127.0.0.1:2379", "ftp://127.0.0.1:2379", 403),
            ("evil.example:2379", "http://evil.example:2379", 403),
        ] {
            let head = format!("PUT / HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}");
            assert_eq!(response(&layer, &head, false), status, "{origin} at {host}");
        }
    }

    #[test]
    fn all_origins_are_allowed_with_a_star() {
        let layer = CorsLayer::of(&Cors::Any, None, Vec::new());
        assert!(header_lines(&layer, None).ends_with("Access-Control-Allow-Origin: *\r\n"));
        assert_eq!(header_lines(&layer, None), header_lines(&layer, Some("http://x")));
    }

    #[test]
    fn only_listed_origins_are_echoed() {
        let listed = Cors::Only(vec!["http://a:1".to_owned(), "http://b:1".to_owned()]);
        let layer = CorsLayer::of(&listed, None, Vec::new());
        assert!(header_lines(&layer, Some("http://b:1")).ends_with("Access-Control-Allow-Origin: http://b:1\r\n"));
        for rejected in [None, Some(""), Some("*"), Some("http://b:1/"), Some("HTTP://b:1"), Some("http://b")] {
            assert_eq!(header_lines(&layer, rejected), "", "{rejected:?}");
        }
    }
}
