//! The HTTP requests below `/raft` with which etcd members exchange raft messages, and their responses.

use ringd_storage::ids::{ClusterId, MemberId};
use ringd_storage::payload::origin::EtcdVersion;

use super::stream::StreamKind;
use crate::wire::http_request::{BodyKind, RequestHead};
use crate::wire::http_response_parser::{ParsedHead, ResponseError, ResponseFraming, parse_headers};
use crate::wire::peer_frame::PROTOCOL_VERSION;
use crate::wire::peer_handshake::{CLUSTER, FROM, TO, URLS, URLS_MAX, VERSION, find, hex, list};

const SERVER_VERSION: &str = "X-Server-Version";
/// The field in ringd's answer to `/version` with the release of etcd that it knows from earlier.
#[doc(hidden)]
pub const KNOWN_RELEASE: &str = "etcdRelease";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftRoute {
    /// The caller pulls a stream.
    Stream(StreamKind),
    /// A single message, from a member that has no stream for it.
    Message,
    /// A message with its length, and a database.
    Snapshot,
    /// The caller measures the round-trip time, and compares the clocks.
    Probe,
}

impl RaftRoute {
    #[must_use]
    pub fn of(head: &RequestHead<'_>) -> Option<Self> {
        match (head.method, head.path) {
            (b"POST", b"/raft") => Some(Self::Message),
            (b"POST", b"/raft/snapshot") => Some(Self::Snapshot),
            (b"GET", b"/raft/probing") => Some(Self::Probe),
            (b"GET", path) => [StreamKind::Messages, StreamKind::Appends]
                .into_iter()
                .find(|kind| path.starts_with(kind.path().as_bytes()))
                .map(Self::Stream),
            _ => None,
        }
    }
}

/// The head of a request. IDs that are missing or invalid are zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftRequest {
    pub route: RaftRoute,
    pub cluster: ClusterId,
    pub from: MemberId,
    /// Only requests for streams name their addressee.
    pub to: MemberId,
    pub peer_urls: Vec<String>,
    /// The caller is a ringd that takes this member for an etcd.
    pub is_from_ringd: bool,
    pub framing: ResponseFraming,
}

impl RaftRequest {
    /// Returns `None` if the request has no [`RaftRoute`].
    #[must_use]
    pub fn of(head: &RequestHead<'_>) -> Option<Self> {
        let text = |name| head.header(name).and_then(|value| std::str::from_utf8(value).ok()).unwrap_or_default();
        let id = |name| hex(text(name)).unwrap_or(0);
        Some(Self {
            route: RaftRoute::of(head)?,
            cluster: ClusterId::new(id(CLUSTER)),
            from: MemberId::new(id(FROM)),
            to: MemberId::new(id(TO)),
            peer_urls: list(text(URLS)).take(URLS_MAX).map(str::to_owned).collect(),
            is_from_ringd: head.header(VERSION).is_some(),
            framing: match head.body {
                BodyKind::None => ResponseFraming::Length(0),
                BodyKind::Length(length) => ResponseFraming::Length(length),
                BodyKind::Chunked => ResponseFraming::Chunked,
            },
        })
    }
}

/// The reason why a request is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("cluster ID mismatch")]
    ForeignCluster,
    #[error("member ID mismatch")]
    OtherMember,
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("no known member of this cluster has this ID")]
    Unknown,
    #[error("ringd has taken over this cluster: start ringd instead of etcd, with the same flags")]
    TakenOver,
    #[error("etcd can't prove the secret of --ringd-peer-secret-file: don't set that flag before the takeover")]
    Secret,
    #[error("try again")]
    Busy,
    /// The body is invalid, or can't be stored.
    #[error("{0}")]
    Failed(String),
}

/// How this member presents itself to etcd.
#[derive(Clone, Debug)]
pub struct Introduction {
    pub cluster: ClusterId,
    pub member: MemberId,
    /// The version of the cluster.
    pub version: EtcdVersion,
    pub peer_urls: Vec<String>,
}

impl Introduction {
    fn head(&self, first_line: &str, more: &str) -> Vec<u8> {
        let Self { cluster, member, .. } = self;
        // An empty member doesn't know the version yet. All supported versions accept the oldest one.
        let version = self.version.max(EtcdVersion::V3_4);
        format!(
            "{first_line}\r\n{CLUSTER}: {cluster}\r\n{FROM}: {member}\r\n{SERVER_VERSION}: {version}.0\r\n\
             X-Min-Cluster-Version: 3.0.0\r\n{VERSION}: {PROTOCOL_VERSION}\r\n{more}\r\n\r\n"
        )
        .into_bytes()
    }

    /// The request for a stream from the member `to`.
    #[must_use]
    pub fn pull(&self, host: &str, to: MemberId, kind: StreamKind) -> Vec<u8> {
        let more = format!("Host: {host}\r\n{URLS}: {}\r\n{TO}: {to}", self.peer_urls.join(","));
        self.head(&format!("GET {}{} HTTP/1.1", kind.path(), self.member), &more)
    }

    /// The request that sends an encoded message.
    #[must_use]
    pub fn post(&self, host: &str, message: &[u8]) -> Vec<u8> {
        let more = format!("Host: {host}\r\n{URLS}: {}\r\nContent-Length: {}", self.peer_urls.join(","), message.len());
        [&self.head("POST /raft HTTP/1.1", &more), message].concat()
    }

    /// The head of the request that sends a snapshot, whose body is chunked.
    #[doc(hidden)]
    #[must_use]
    pub fn post_snapshot(&self, host: &str) -> Vec<u8> {
        let more = format!("Host: {host}\r\n{URLS}: {}\r\nTransfer-Encoding: chunked", self.peer_urls.join(","));
        self.head("POST /raft/snapshot HTTP/1.1", &more)
    }

    /// The response that precedes a stream.
    #[must_use]
    pub fn begin_stream(&self) -> Vec<u8> {
        self.head("HTTP/1.1 200 OK", "Connection: close")
    }

    /// The response to a successful request.
    #[must_use]
    pub fn success(&self, body: &[u8]) -> Vec<u8> {
        let first_line = if body.is_empty() { "HTTP/1.1 204 No Content" } else { "HTTP/1.1 200 OK" };
        [&self.head(first_line, &format!("Content-Length: {}", body.len())), body].concat()
    }

    /// The last response on a connection. etcd ends after the statuses 403 and 410, and logs the text of the status 412.
    #[must_use]
    pub fn refusal(&self, route: RaftRoute, refusal: &Refusal) -> Vec<u8> {
        let status = match refusal {
            Refusal::Removed if matches!(route, RaftRoute::Stream(_)) => "410 Gone",
            Refusal::Removed => "403 Forbidden",
            Refusal::Unknown => "404 Not Found",
            Refusal::Busy => "503 Service Unavailable",
            _ => "412 Precondition Failed",
        };
        let body = format!("{refusal}\n").into_bytes();
        let more = format!("Connection: close\r\nContent-Length: {}", body.len());
        [self.head(&format!("HTTP/1.1 {status}"), &more), body].concat()
    }
}

/// The head of the response to [`Introduction::pull`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullResponse {
    pub head: ParsedHead,
    pub cluster: Option<ClusterId>,
    /// The version of the server, such as `3.5.30`. `None` if the server isn't etcd.
    pub version: Option<String>,
}

impl PullResponse {
    /// Returns `None` if the head isn't complete.
    pub fn parse(bytes: &[u8]) -> Result<Option<Self>, ResponseError> {
        parse_headers(bytes, false, |head, response| {
            let value = |name| find(response.headers, name);
            let version = value(SERVER_VERSION).filter(|_| value(VERSION).is_none()).map(str::to_owned);
            Self { head, cluster: value(CLUSTER).and_then(hex).map(ClusterId::new), version }
        })
    }
}
