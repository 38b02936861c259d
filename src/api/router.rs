//! Maps the method and target of a request to an endpoint. Paths are decoded, cleaned and redirected as in Go's `net/http`.

use super::v2::params::decode_percent;
use super::v3::json::calls;
use super::v3::rpc::Method as Call;

/// A request method. Methods that no endpoint distinguishes are `Other`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Method {
    Get,
    Head,
    Put,
    Post,
    Delete,
    /// Answered with 200 and an empty body on every path, even on unknown ones: etcd's CORS layer comes before its router.
    Options,
    Other,
}

impl Method {
    /// The method of a request line, which is case sensitive.
    #[must_use]
    pub fn from_bytes(name: &[u8]) -> Self {
        match name {
            b"GET" => Self::Get,
            b"HEAD" => Self::Head,
            b"PUT" => Self::Put,
            b"POST" => Self::Post,
            b"DELETE" => Self::Delete,
            b"OPTIONS" => Self::Options,
            _ => Self::Other,
        }
    }
}

/// An endpoint. Paths and names are percent-decoded, and can contain any bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route<'a> {
    /// The key's absolute path without a trailing slash; `/` for the root.
    Keys(&'a [u8]),
    Members,
    /// `/v2/members/leader`. Methods other than GET treat `leader` as a member id.
    MembersLeader,
    /// `/v2/members/ID`, with the text of the id.
    Member(&'a [u8]),
    /// `/members` of a peer URL. No target of a client URL has this route.
    PeerMembers,
    Machines,
    StatsSelf,
    StatsStore,
    StatsLeader,
    AuthEnable,
    AuthUsers,
    AuthUser(&'a [u8]),
    AuthRoles,
    AuthRole(&'a [u8]),
    /// A call of the v3 API over HTTP, below `/v3/` or `/v3beta/`. `None` if there is no such call.
    Gateway(Option<Call>),
    Version,
    Health,
    /// The name of a single check in `/livez/NAME`, or nothing.
    Livez(&'a [u8]),
    /// The name of a single check in `/readyz/NAME`, or nothing.
    Readyz(&'a [u8]),
    Metrics,
    /// The path below `/debug/pprof/`.
    Pprof(&'a [u8]),
    DebugVars,
    /// `/`, `/ui` or a path below `/ui/`. On `/`, only browsers get a response other than 404.
    Console(&'a [u8]),
    /// `/history`: shows or erases the changes of keys.
    History,
    /// `/history/at`: keys at an earlier moment.
    PastKeys,
    /// `/config/local/log`: sets the log level of this member.
    LocalLog,
    /// `/takeover`: runs the checks of a trial, or ends the trial.
    Takeover,
    /// 301 with this `Location`, whatever the method.
    Redirect(Vec<u8>),
    /// 404 with the text `404 page not found\n`.
    NotFound,
    /// The target has no valid path: 400, and the connection is closed, as in Go.
    BadTarget,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Routed<'a> {
    pub route: Route<'a>,
    /// The raw query without the question mark, or nothing.
    pub query: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MethodVerdict {
    Allowed,
    /// 405, with this `Allow` header if there is one.
    NotAllowed {
        allow: Option<&'static str>,
    },
}

/// The body limit for changes of the log level or of members, whose usual bodies have tens of bytes.
pub(super) const SMALL_BODY_BYTES: u64 = 4 << 10;
/// Enough for a role with a thousand patterns, or a user with as many roles.
pub(super) const AUTH_BODY_BYTES: u64 = 64 << 10;

impl Route<'_> {
    /// The longest request body that the endpoint takes. Keys only have the server's limit for all HTTP/1.1 bodies, and calls
    /// of the v3 API have `call_bytes_max`.
    #[must_use]
    pub const fn body_bytes_max(&self, method: Method, call_bytes_max: u64) -> u64 {
        match (self, method) {
            (Self::Keys(_), _) => u64::MAX,
            (Self::AuthUser(_) | Self::AuthRole(_), Method::Put) => AUTH_BODY_BYTES,
            (Self::Gateway(Some(_)) | Self::Console(b"/ui/decode" | b"/ui/diff"), Method::Post) => call_bytes_max,
            (Self::Console(path), Method::Post) if matches!(path.first_chunk(), Some(b"/ui/v3/")) => call_bytes_max,
            (Self::LocalLog | Self::Members | Self::MembersLeader | Self::Member(_), Method::Put | Method::Post) => {
                SMALL_BODY_BYTES
            }
            _ => 0,
        }
    }

    /// Whether the endpoint takes `method`. The caller answers OPTIONS before this check (see [`Method::Options`]).
    #[must_use]
    pub fn check_method(&self, method: Method) -> MethodVerdict {
        use Method::{Delete, Get, Head, Post, Put};
        let (allowed, allow): (&[Method], _) = match self {
            Self::Keys(_) => (&[Head, Get, Put, Post, Delete], "HEAD,GET,PUT,POST,DELETE"),
            Self::Members => {
                if matches!(method, Put | Delete) {
                    return MethodVerdict::NotAllowed { allow: None };
                }
                (&[Get, Post], "GET,POST,DELETE,PUT")
            }
            Self::MembersLeader | Self::Member(_) => (&[Get, Post, Delete, Put], "GET,POST,DELETE,PUT"),
            Self::Machines => (&[Get, Head], "GET,HEAD"),
            Self::History => (&[Get, Delete], "GET,DELETE"),
            Self::PeerMembers
            | Self::StatsSelf
            | Self::StatsStore
            | Self::StatsLeader
            | Self::DebugVars
            | Self::PastKeys
            | Self::Version
            | Self::Health
            | Self::Livez(_)
            | Self::Readyz(_)
            | Self::AuthUsers
            | Self::AuthRoles => (&[Get], "GET"),
            Self::AuthEnable | Self::AuthUser(_) | Self::AuthRole(_) => (&[Get, Put, Delete], "GET,PUT,DELETE"),
            Self::LocalLog => (&[Put], "PUT"),
            Self::Gateway(Some(_)) if method != Post => return MethodVerdict::NotAllowed { allow: None },
            Self::Gateway(_)
            | Self::Metrics
            | Self::Pprof(_)
            | Self::Redirect(_)
            | Self::Console(_)
            | Self::Takeover
            | Self::NotFound
            | Self::BadTarget => {
                return MethodVerdict::Allowed;
            }
        };
        if allowed.contains(&method) {
            MethodVerdict::Allowed
        } else {
            MethodVerdict::NotAllowed { allow: Some(allow) }
        }
    }
}

/// Routes the target of a request line. `decoded` is a reusable buffer from which the route may borrow.
#[must_use]
pub fn route<'a>(target: &'a [u8], decoded: &'a mut Vec<u8>) -> Routed<'a> {
    if is_plain(target) {
        return Routed { route: endpoint(target, b""), query: b"" };
    }
    let bad = Routed { route: Route::BadTarget, query: b"" };
    if target.iter().any(|&byte| byte < 0x20 || byte == 0x7f) {
        return bad;
    }
    let rest = if target.starts_with(b"/") {
        target
    } else {
        match strip_authority(target) {
            Some(rest) => rest,
            None => return bad,
        }
    };
    let cut = rest.iter().position(|&byte| byte == b'?').unwrap_or(rest.len());
    let (raw_path, query) = (&rest[..cut], rest.get(cut + 1..).unwrap_or_default());
    if is_surely_clean(raw_path) {
        return Routed { route: endpoint(raw_path, query), query };
    }
    decoded.clear();
    if decode_percent(raw_path, false, decoded).is_err() {
        return bad;
    }
    let cleaned = clean(decoded);
    let route = if cleaned == *decoded { endpoint(decoded, query) } else { Route::Redirect(location(&cleaned, query)) };
    Routed { route, query }
}

/// Removes `http://authority` or `https://authority` from a target in absolute form. `None` if it has neither.
#[must_use]
pub fn strip_authority(target: &[u8]) -> Option<&[u8]> {
    let colon = target.windows(3).position(|w| w == b"://")?;
    if !target[..colon].eq_ignore_ascii_case(b"http") && !target[..colon].eq_ignore_ascii_case(b"https") {
        return None;
    }
    let rest = &target[colon + 3..];
    let end = rest.iter().position(|&b| matches!(b, b'/' | b'?')).unwrap_or(rest.len());
    Some(&rest[end..])
}

/// Whether a target is a clean path without a query, escapes or names that begin with a dot, as most are. The loop has
/// no branches, so that the compiler can vectorize it.
#[inline]
fn is_plain(target: &[u8]) -> bool {
    let Some((b'/', rest)) = target.split_first() else { return false };
    let special = |special: bool, (&before, &byte): (&u8, &u8)| {
        special
            | (byte < 0x20)
            | (byte == 0x7f)
            | (byte == b'%')
            | (byte == b'?')
            | ((before == b'/') & ((byte == b'/') | (byte == b'.')))
    };
    !target.iter().zip(rest).fold(false, special)
}

/// Whether a path surely needs neither decoding nor cleaning. False for names that begin with a dot, too.
fn is_surely_clean(path: &[u8]) -> bool {
    let mut after_slash = false;
    for &byte in path {
        if byte == b'%' || (after_slash && (byte == b'/' || byte == b'.')) {
            return false;
        }
        after_slash = byte == b'/';
    }
    path.starts_with(b"/")
}

/// Cleans an absolute path as Go's request router does: `path.Clean`, but one trailing slash stays.
fn clean(path: &[u8]) -> Vec<u8> {
    let mut cleaned = Vec::with_capacity(path.len() + 1);
    for name in path.split(|&byte| byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." => {
                let parent = cleaned.iter().rposition(|&byte| byte == b'/').unwrap_or(0);
                cleaned.truncate(parent);
            }
            _ => {
                cleaned.push(b'/');
                cleaned.extend_from_slice(name);
            }
        }
    }
    if cleaned.is_empty() || path.ends_with(b"/") {
        cleaned.push(b'/');
    }
    cleaned
}

/// The `Location` of a redirect: the path escaped as in Go, and the query with only its non-ASCII bytes escaped.
fn location(path: &[u8], query: &[u8]) -> Vec<u8> {
    let mut location = Vec::with_capacity(path.len() + query.len() + 1);
    for &byte in path {
        if byte.is_ascii_alphanumeric() || b"-_.~$&+,/:;=@".contains(&byte) {
            location.push(byte);
        } else {
            location.extend_from_slice(format!("%{byte:02X}").as_bytes());
        }
    }
    if !query.is_empty() {
        location.push(b'?');
        for &byte in query {
            if byte < 0x80 {
                location.push(byte);
            } else {
                location.extend_from_slice(format!("%{byte:02x}").as_bytes());
            }
        }
    }
    location
}

/// The endpoint of a clean and decoded path. Only redirects need the query.
fn endpoint<'a>(path: &'a [u8], query: &[u8]) -> Route<'a> {
    if let Some(rest) = path.strip_prefix(b"/v2/keys") {
        return match rest {
            b"" | b"/" => Route::Keys(b"/"),
            [b'/', .., b'/'] => Route::Keys(&rest[..rest.len() - 1]),
            [b'/', ..] => Route::Keys(rest),
            _ => Route::NotFound,
        };
    }
    if let Some(name) = path.strip_prefix(b"/v3/").or_else(|| path.strip_prefix(b"/v3beta/")) {
        return Route::Gateway(calls::method_at(name));
    }
    match path {
        b"/v2/members" | b"/v2/members/" => Route::Members,
        b"/v2/members/leader" => Route::MembersLeader,
        b"/v2/machines" => Route::Machines,
        b"/v2/stats/self" => Route::StatsSelf,
        b"/v2/stats/store" => Route::StatsStore,
        b"/v2/stats/leader" => Route::StatsLeader,
        b"/v2/auth/enable" => Route::AuthEnable,
        b"/v2/auth/users" | b"/v2/auth/users/" => Route::AuthUsers,
        b"/v2/auth/roles" | b"/v2/auth/roles/" => Route::AuthRoles,
        b"/v3" => Route::Redirect(location(b"/v3/", query)),
        b"/version" => Route::Version,
        b"/health" => Route::Health,
        b"/livez" => Route::Livez(b""),
        b"/readyz" => Route::Readyz(b""),
        b"/metrics" => Route::Metrics,
        b"/debug/vars" => Route::DebugVars,
        b"/history" => Route::History,
        b"/history/at" => Route::PastKeys,
        b"/config/local/log" => Route::LocalLog,
        b"/takeover" => Route::Takeover,
        b"/" | b"/ui" => Route::Console(path),
        _ => {
            if let Some(id) = path.strip_prefix(b"/v2/members/") {
                Route::Member(id)
            } else if let Some(name) = path.strip_prefix(b"/v2/auth/users/") {
                Route::AuthUser(name)
            } else if let Some(name) = path.strip_prefix(b"/v2/auth/roles/") {
                Route::AuthRole(name)
            } else if let Some(rest) = path.strip_prefix(b"/debug/pprof/") {
                Route::Pprof(rest)
            } else if let Some(name @ [_, ..]) = path.strip_prefix(b"/livez/") {
                Route::Livez(name)
            } else if let Some(name @ [_, ..]) = path.strip_prefix(b"/readyz/") {
                Route::Readyz(name)
            } else if path.starts_with(b"/ui/") {
                Route::Console(path)
            } else {
                Route::NotFound
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn routed(target: &str) -> String {
        let mut decoded = Vec::new();
        let Routed { route, query } = route(target.as_bytes(), &mut decoded);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match route {
            Route::Keys(path) => format!("keys {} ? {}", text(path), text(query)),
            Route::Redirect(location) => format!("to {}", text(&location)),
            Route::Member(id) => format!("member {}", text(id)),
            Route::Console(path) => format!("console {}", text(path)),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn keys_are_decoded_and_lose_one_trailing_slash() {
        for (target, expected) in [
            ("/v2/keys", "keys / ? "),
            ("/v2/keys/", "keys / ? "),
            ("/v2/keys?a=1", "keys / ? a=1"),
            ("/v2/keys/a/b/", "keys /a/b ? "),
            ("/v2/keys/a+b%20c?x=%20?y", "keys /a+b c ? x=%20?y"),
            ("/v2/keys/a%2Fb", "keys /a/b ? "),
            ("/v2/keys/a..b/.../.x", "keys /a..b/.../.x ? "),
            ("/v2/%6Beys/a#b", "keys /a#b ? "),
            ("http://host:1/v2/keys/a?b", "keys /a ? b"),
        ] {
            assert_eq!(routed(target), expected, "{target}");
        }
    }

    #[test]
    fn unclean_paths_are_redirected() {
        for (target, expected) in [
            ("/v2/keys/a//b?recursive=true", "to /v2/keys/a/b?recursive=true"),
            ("//v2/keys/x", "to /v2/keys/x"),
            ("/v2/keys/..", "to /v2"),
            ("/v2/keys/../../../version", "to /version"),
            ("/v2/keys/q//", "to /v2/keys/q/"),
            ("/v2/keys/a/.", "to /v2/keys/a"),
            ("/v2/keys/a/%2e%2e/b", "to /v2/keys/b"),
            ("/v2/keys/a%2F%2Fb!é%3F", "to /v2/keys/a/b%21%C3%A9%3F"),
            ("/..", "to /"),
            ("http://host", "to /"),
        ] {
            assert_eq!(routed(target), expected, "{target}");
        }
    }

    #[test]
    fn other_targets() {
        for (target, expected) in [
            ("/", "console /"),
            ("/ui", "console /ui"),
            ("/ui/", "console /ui/"),
            ("/ui/ls?path=a", "console /ui/ls"),
            ("/uix", "NotFound"),
            ("/v2", "NotFound"),
            ("/v2/keysfoo", "NotFound"),
            ("/version/", "NotFound"),
            ("/v2/stats/store/", "NotFound"),
            ("/version", "Version"),
            ("/livez", "Livez([])"),
            ("/livez/", "NotFound"),
            ("/readyz/ab", "Readyz([97, 98])"),
            ("/debug/pprof", "NotFound"),
            ("/debug/pprof/", "Pprof([])"),
            ("/v3/kv/range", "Gateway(Some(Range))"),
            ("/v3beta/kv/range?x", "Gateway(Some(Range))"),
            ("/v3/kv/range/", "Gateway(None)"),
            ("/v3/", "Gateway(None)"),
            ("/v3", "to /v3/"),
            ("/v3?a=b", "to /v3/?a=b"),
            ("/v3alpha/kv/range", "NotFound"),
            ("/v2/members/", "Members"),
            ("/v2/members/leader", "MembersLeader"),
            ("/v2/members/1f/x", "member 1f/x"),
            ("/v2/keys/%zz", "BadTarget"),
            ("/v2/keys/%2", "BadTarget"),
            ("v2/keys", "BadTarget"),
            ("*", "BadTarget"),
            ("", "BadTarget"),
            ("/v2/keys/a\x7f", "BadTarget"),
        ] {
            assert_eq!(routed(target), expected, "{target}");
        }
    }

    #[test]
    fn methods_are_checked_per_endpoint() {
        use MethodVerdict::{Allowed, NotAllowed};
        assert_eq!(Route::Keys(b"/").check_method(Method::Head), Allowed);
        let allow = Some("HEAD,GET,PUT,POST,DELETE");
        assert_eq!(Route::Keys(b"/").check_method(Method::Other), NotAllowed { allow });
        assert_eq!(Route::Members.check_method(Method::Delete), NotAllowed { allow: None });
        assert_eq!(Route::Member(b"1").check_method(Method::Delete), Allowed);
        assert_eq!(Route::Gateway(Some(Call::Put)).check_method(Method::Get), NotAllowed { allow: None });
        assert_eq!(Route::Gateway(Some(Call::Put)).check_method(Method::Post), Allowed);
        assert_eq!(Route::Metrics.check_method(Method::Put), Allowed);
        assert_eq!(Route::Version.check_method(Method::Head), NotAllowed { allow: Some("GET") });
    }

    proptest! {
        /// The target of a redirect is never redirected again.
        #[test]
        fn redirects_do_not_chain(path in "(/(v2|keys|\\.|\\.\\.|a|%2e|%2F|%25|é|_x| )?){0,6}(\\?[a-z%]*)?") {
            let mut decoded = Vec::new();
            if let Route::Redirect(location) = route(path.as_bytes(), &mut decoded).route {
                let mut again = Vec::new();
                let next = route(&location, &mut again).route;
                prop_assert!(!matches!(next, Route::Redirect(_) | Route::BadTarget), "{path} -> {next:?}");
            }
        }

        /// A `?` makes the target take the slow path, which must give the same route.
        #[test]
        fn the_fast_path_gives_the_same_routes(target in "/(v2|keys|members|stats|a|[.]|_x|/){0,6}") {
            let (mut decoded, mut again) = (Vec::new(), Vec::new());
            let with_query = format!("{target}?");
            let general = route(with_query.as_bytes(), &mut again).route;
            prop_assert_eq!(route(target.as_bytes(), &mut decoded).route, general);
        }

        #[test]
        fn any_bytes_are_routed(target in proptest::collection::vec(any::<u8>(), 0..64)) {
            let mut decoded = Vec::new();
            let routed = route(&target, &mut decoded);
            if let Route::Keys(path) = routed.route {
                prop_assert!(path.starts_with(b"/") && (path == b"/" || !path.ends_with(b"/")));
            }
        }
    }
}
