//! Endpoint URLs. `Display` omits the slash at the end, the user name and the password.

use std::fmt;
use std::str::FromStr;

use crate::encode::decode;

/// Ports of URLs that contain none.
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// A text that isn't an endpoint URL. Most messages are those of Go's URL parser, because scripts may compare them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("parse {url:?}: {why}")]
pub struct BadEndpoint {
    pub url: String,
    pub why: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub scheme: String,
    pub host: String,
    pub port: u16,
    url: String,
    /// Empty, or begins with a slash and doesn't end with one.
    path: String,
    /// `user:password` or `user`, without escapes.
    login: Option<String>,
}

impl Endpoint {
    fn of_socket(url: &str, path: &str) -> Self {
        let scheme = url.split(':').next().unwrap_or_default().to_ascii_lowercase();
        let first = path.split('/').next().unwrap_or_default();
        let (host, port) = first.rsplit_once(':').unwrap_or((first, ""));
        let (host, port) = (host.trim_matches(['[', ']']).to_owned(), port.parse().unwrap_or(HTTP_PORT));
        Self { url: format!("{scheme}://{path}"), scheme, host, port, path: String::new(), login: None }
    }

    /// Precedes the path of every request. This is the path of the URL, or nothing for a socket file.
    pub fn base(&self) -> &str {
        if self.socket_path().is_some() { "" } else { &self.path }
    }

    /// The socket file of a `unix` or `unixs` URL: everything after `://`. A path without a slash at the beginning is
    /// relative to the working directory.
    pub fn socket_path(&self) -> Option<&str> {
        let (_, path) = self.url.split_once("://")?;
        matches!(self.scheme.as_str(), "unix" | "unixs").then_some(path.trim_end_matches('/'))
    }

    /// The name for which the server's certificate must be valid: the host or, as in etcdctl, the name of the socket
    /// file without the port.
    pub fn server_name(&self) -> &str {
        match self.socket_path().and_then(|path| path.rsplit_once('/')) {
            Some((_, file)) => file.split(':').next().unwrap_or_default(),
            None => &self.host,
        }
    }

    /// `user:password` or `user`, if the URL contains them.
    pub fn login(&self) -> Option<&str> {
        self.login.as_deref()
    }

    /// Whether other hosts can't read the data of the connection, because it uses TLS or a Unix socket.
    pub fn is_secure(&self) -> bool {
        matches!(self.scheme.as_str(), "https" | "unix" | "unixs")
    }

    /// `HOST:PORT`, with brackets around an IPv6 address.
    pub fn host_port(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// The host and the port as they were written, or `localhost` for a socket file. For the `Host` header.
    pub fn authority(&self) -> &str {
        if self.socket_path().is_some() {
            return "localhost";
        }
        self.url.split_once("://").map_or("", |(_, rest)| rest.split('/').next().unwrap_or(""))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

impl FromStr for Endpoint {
    type Err = BadEndpoint;

    /// Accepts `scheme://[user[:password]@]host[:port][/path]`. A host name alone means `http://HOST`. See
    /// [`ringd_input::socket_path`] for the URLs of Unix sockets.
    fn from_str(text: &str) -> Result<Endpoint, BadEndpoint> {
        let bad = |url: &str, why: &str| BadEndpoint { url: url.to_owned(), why: why.to_owned() };
        let has_login = |path: &str| path.split('/').next().is_some_and(|first| first.contains('@'));
        if let Some(path) = ringd_input::socket_path(text).filter(|path| !has_login(path)) {
            return Ok(Endpoint::of_socket(text, path));
        }

        // Without a valid scheme, the login can't be parsed, but messages must not contain the password either.
        let without_login = text.rsplit_once('@').map_or(text, |(_, rest)| rest);

        let (scheme, rest, url) = match text.split_once("://") {
            Some((scheme, rest)) if is_scheme(scheme) => {
                (scheme.to_ascii_lowercase(), rest.to_owned(), text.to_owned())
            }
            Some(_) => return Err(bad(without_login, "first path segment in URL cannot contain colon")),
            None => match text.split('/').next().unwrap_or("").split_once(':') {
                // `localhost:2379` is a URL with the scheme `localhost`. Connecting to it fails.
                Some((scheme, _)) if is_scheme(scheme) => {
                    (scheme.to_ascii_lowercase(), String::new(), without_login.to_owned())
                }
                Some(_) => return Err(bad(without_login, "first path segment in URL cannot contain colon")),
                None => {
                    let escaped = text.replace(' ', "%20");
                    ("http".to_owned(), escaped.clone(), format!("http://{escaped}"))
                }
            },
        };
        let (login, rest, url) = match rest.split('/').next().unwrap_or("").rsplit_once('@') {
            // The login is removed from the URL, because error messages contain the URL.
            Some((login, _)) => {
                let rest = rest[login.len() + 1..].to_owned();
                (Some(decode(login)), rest.clone(), format!("{scheme}://{rest}"))
            }
            None => (None, rest, url),
        };

        let authority = rest.split('/').next().unwrap_or("");
        if let Some(at) = authority.find('%') {
            let end = (at + 3).min(authority.len());
            let escape = authority.get(at..end).unwrap_or("%");
            return Err(bad(&url, &format!("invalid URL escape {escape:?}")));
        }
        if authority.contains(' ') {
            return Err(bad(&url, "invalid character \" \" in host name"));
        }

        let default_port = if scheme == "https" { HTTPS_PORT } else { HTTP_PORT };
        let (host, port) = match authority.strip_prefix('[').and_then(|a| a.split_once(']')) {
            Some((host, port)) => (host, port.strip_prefix(':')),
            None => authority.split_once(':').map_or((authority, None), |(host, port)| (host, Some(port))),
        };
        let port = match port {
            None | Some("") => default_port,
            Some(port) => port.parse().map_err(|_| bad(&url, &format!("invalid port \":{port}\" after host")))?,
        };

        let path = rest[authority.len()..].trim_end_matches('/');
        if path.bytes().any(|b| !b.is_ascii_graphic()) {
            return Err(bad(&url, "invalid character in the path"));
        }
        let path = path.to_owned();

        let url = if authority.is_empty() { url } else { format!("{scheme}://{authority}{path}") };
        Ok(Endpoint { host: host.to_owned(), port, url, path, login, scheme })
    }
}

fn is_scheme(text: &str) -> bool {
    let rest = |b: u8| b.is_ascii_alphanumeric() || b"+-.".contains(&b);
    text.as_bytes().first().is_some_and(u8::is_ascii_alphabetic) && text.bytes().all(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_parsed() {
        for (text, url, host, port) in [
            ("http://127.0.0.1:2379", "http://127.0.0.1:2379", "127.0.0.1", 2379),
            ("http://h:1/", "http://h:1", "h", 1),
            ("https://h", "https://h", "h", 443),
            ("h", "http://h", "h", 80),
            ("http://[::1]:5", "http://[::1]:5", "::1", 5),
            ("http://h:1/a/b/", "http://h:1/a/b", "h", 1),
        ] {
            let endpoint: Endpoint = text.parse().expect(text);
            assert_eq!((endpoint.to_string().as_str(), endpoint.host.as_str(), endpoint.port), (url, host, port));
        }
    }

    #[test]
    fn a_path_is_not_part_of_the_host() {
        let endpoint: Endpoint = "http://h:1/a/b/".parse().expect("valid");
        assert_eq!((endpoint.authority(), endpoint.base()), ("h:1", "/a/b"));
        assert!("http://h:1/a b".parse::<Endpoint>().is_err());
    }

    #[test]
    fn the_path_of_a_unix_url_belongs_to_the_socket_file() {
        for (text, path, name) in [
            ("unix://here:1", "here:1", "here"),
            ("unix://a/b/here:1", "a/b/here:1", "here"),
            ("unix:/run/my dir/a.sock", "/run/my dir/a.sock", "a.sock"),
            ("unix:a.sock", "a.sock", "a.sock"),
            ("unixs:///run/ringd.sock/", "/run/ringd.sock", "ringd.sock"),
        ] {
            let endpoint: Endpoint = text.parse().expect(text);
            let found = (endpoint.socket_path(), endpoint.base(), endpoint.server_name(), endpoint.authority());
            assert_eq!(found, (Some(path), "", name, "localhost"), "{text}");
        }
        let endpoint: Endpoint = "http://h:1/a".parse().expect("valid");
        assert_eq!((endpoint.socket_path(), endpoint.server_name()), (None, "h"));
    }

    #[test]
    fn passwords_are_parsed_and_not_displayed() {
        for (text, login) in [
            ("http://joe:se%40c%2Fret@h:1/a", "joe:se@c/ret"),
            ("http://joe@h:1/a", "joe"),
            ("http://joe:100%@h:1/a", "joe:100%"),
            ("http://a@b:c@h:1/a", "a@b:c"),
        ] {
            let endpoint: Endpoint = text.parse().expect(text);
            assert_eq!((endpoint.login(), endpoint.to_string().as_str()), (Some(login), "http://h:1/a"), "{text}");
            assert_eq!((endpoint.host.as_str(), endpoint.authority()), ("h", "h:1"), "{text}");
        }
        let error = "http://joe:secret@h:x".parse::<Endpoint>().expect_err("a bad port").to_string();
        assert_eq!(error, "parse \"http://h:x\": invalid port \":x\" after host");
        for text in ["joe:secret@h:1", "1oe:secret@h", "joe:sec/ret@h", "://joe:secret@h"] {
            let shown = text.parse::<Endpoint>().map_or_else(|error| error.url, |endpoint| endpoint.to_string());
            assert_eq!(shown, text[text.find('@').expect("a login") + 1..], "{text}");
        }
        assert_eq!("http://h/a@b".parse::<Endpoint>().expect("a path").login(), None);
    }

    #[test]
    fn errors_have_the_texts_of_go() {
        for (text, message) in [
            ("127.0.0.1:2379", "parse \"127.0.0.1:2379\": first path segment in URL cannot contain colon"),
            ("bad url", "parse \"http://bad%20url\": invalid URL escape \"%20\""),
            ("http://h:x", "parse \"http://h:x\": invalid port \":x\" after host"),
        ] {
            assert_eq!(text.parse::<Endpoint>().map_err(|e| e.to_string()), Err(message.to_owned()));
        }
    }
}
