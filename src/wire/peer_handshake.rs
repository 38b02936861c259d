//! The HTTP handshake that opens a connection between members, and its response. Headers have etcd's names where etcd has the
//! same header.

use ringd_storage::ids::{ClusterId, MemberId, RaftIndex, Term};
use ringd_storage::payload::FormatLevel;

use super::http_response_parser::{ResponseError, parse_headers};
use super::peer_frame::PROTOCOL_VERSION;
use super::peer_proof::Nonce;
use crate::core::event::Standing;

#[doc(hidden)]
pub use crate::compat::wire_peer_handshake::*;

/// The path of connections for raft messages.
pub const STREAM_PATH: &str = "/raft/stream";
/// The path of connections for a snapshot.
pub const SNAPSHOT_PATH: &str = "/raft/snapshot";
/// The value of `Upgrade`.
const UPGRADE: &str = "ringd-raft";
/// Maximum number of headers. ringd sends at most thirteen.
const HEADERS_MAX: usize = 32;
/// Maximum number of peer URLs in a handshake. Further ones are ignored.
pub(super) const URLS_MAX: usize = 16;
/// Maximum number of voters in a handshake. A handshake with more is invalid.
const VOTERS_MAX: usize = 64;

pub(super) const CLUSTER: &str = "X-Etcd-Cluster-ID";
pub(super) const FROM: &str = "X-Server-From";
pub(super) const TO: &str = "X-Raft-To";
pub(super) const URLS: &str = "X-PeerURLs";
pub(super) const VERSION: &str = "X-Ringd-Protocol";
/// The fields of [`Standing`]: seven numbers (last index, last term, past bootstrap, knows you, removed you, format level or 0,
/// term), and the IDs of the voters in hexadecimal form with commas, or `-`. Early versions of ringd send only the first five
/// or six numbers, and ignore the others.
const STANDING: &str = "X-Ringd-Standing";
const BYTES: &str = "X-Snapshot-Bytes";
/// Sent only by members with a shared secret (see [`super::peer_proof`]).
const NONCE: &str = "X-Ringd-Nonce";
/// The term of the member that answers a request for the list of members.
const TERM: &str = "X-Raft-Term";

/// The content that a connection transfers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamPurpose {
    /// Raft messages, until the connection ends.
    Messages,
    /// A snapshot file with this length.
    Snapshot { bytes: u64 },
}

/// The request of the member that opens the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handshake {
    pub cluster: ClusterId,
    pub from: MemberId,
    pub to: MemberId,
    /// See [`PROTOCOL_VERSION`].
    pub protocol: u32,
    /// The peer URLs of the sender.
    pub peer_urls: Vec<String>,
    /// The state of the sender.
    pub standing: Standing,
    /// Present if the sender has a shared secret.
    pub nonce: Option<Nonce>,
    pub purpose: StreamPurpose,
}

/// The result of a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandshakeVerdict {
    /// The sender may continue with frames.
    Accepted,
    /// The receiver belongs to this other cluster.
    ForeignCluster(ClusterId),
    /// The receiver is this other member.
    OtherMember(MemberId),
    /// The number is the receiver's version of the protocol, if the versions differ. Otherwise, it is the [`FormatLevel`] that
    /// the log of the cluster needs and that the sender doesn't support. Senders that don't announce their format level always
    /// interpret the number as a version of the protocol.
    OtherProtocol(u32),
    /// The sender was removed from the cluster.
    Removed,
    /// The receiver doesn't know the sender yet.
    Unknown,
    /// Only one of the members has a secret, or their secrets differ.
    OtherSecret,
    /// The receiver is receiving another snapshot, or is stopping.
    Busy,
}

/// Appends the request of a handshake.
pub fn render_request(out: &mut Vec<u8>, host: &str, handshake: &Handshake) {
    render_request_with(out, host, handshake, "");
}

/// Like [`render_request`], with further header `lines`.
pub(crate) fn render_request_with(out: &mut Vec<u8>, host: &str, handshake: &Handshake, lines: &str) {
    let path = match handshake.purpose {
        StreamPurpose::Messages => STREAM_PATH,
        StreamPurpose::Snapshot { .. } => SNAPSHOT_PATH,
    };
    let mut text = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: Upgrade\r\nUpgrade: {UPGRADE}\r\n{CLUSTER}: {}\r\n\
         {FROM}: {}\r\n{TO}: {}\r\n{VERSION}: {}\r\n{URLS}: {}\r\n{STANDING}: {}\r\n",
        handshake.cluster,
        handshake.from,
        handshake.to,
        handshake.protocol,
        handshake.peer_urls.join(","),
        render_standing(&handshake.standing)
    );
    if let StreamPurpose::Snapshot { bytes } = handshake.purpose {
        text.push_str(&format!("{BYTES}: {bytes}\r\n"));
    }
    text.push_str(&nonce_header(handshake.nonce));
    text.push_str(lines);
    out.extend_from_slice(text.as_bytes());
    out.extend_from_slice(b"\r\n");
}

fn nonce_header(nonce: Option<Nonce>) -> String {
    nonce.map_or_else(String::new, |nonce| format!("{NONCE}: {nonce}\r\n"))
}

/// Whether a request is a handshake.
#[must_use]
pub fn is_handshake(path: &[u8], upgrade: Option<&[u8]>) -> bool {
    upgrade.is_some_and(|to| to.eq_ignore_ascii_case(UPGRADE.as_bytes()))
        && (path == STREAM_PATH.as_bytes() || path == SNAPSHOT_PATH.as_bytes())
}

/// Parses a complete request. Returns `None` if it is invalid.
#[must_use]
pub fn parse_request(head: &[u8]) -> Option<Handshake> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    if !request.parse(head).ok()?.is_complete() {
        return None;
    }
    let snapshot = request.path? == SNAPSHOT_PATH;
    let value = |name| find(request.headers, name);
    let urls = value(URLS).unwrap_or_default();
    Some(Handshake {
        cluster: ClusterId::new(hex(value(CLUSTER)?)?),
        from: MemberId::new(hex(value(FROM)?)?),
        to: MemberId::new(hex(value(TO)?)?),
        protocol: value(VERSION)?.parse().ok()?,
        peer_urls: list(urls).take(URLS_MAX).map(str::to_owned).collect(),
        standing: parse_standing(value(STANDING)?)?,
        nonce: match value(NONCE) {
            None => None,
            Some(text) => Some(Nonce::parse(text)?),
        },
        purpose: if snapshot {
            StreamPurpose::Snapshot { bytes: value(BYTES)?.parse().ok()? }
        } else {
            StreamPurpose::Messages
        },
    })
}

fn render_standing(standing: &Standing) -> String {
    let flag = u8::from;
    let voters: Vec<String> = standing.voters.iter().map(ToString::to_string).collect();
    // Early versions of ringd don't report their term.
    let term = standing.term.map_or_else(String::new, |term| format!(" {term}"));
    format!(
        "{} {} {} {} {} {}{term} {}",
        standing.last_index,
        standing.last_term,
        flag(standing.past_bootstrap),
        flag(standing.knows_you),
        flag(standing.removed_you),
        standing.format_level.map_or(0, FormatLevel::get),
        if voters.is_empty() { "-".to_owned() } else { voters.join(",") }
    )
}

fn parse_standing(text: &str) -> Option<Standing> {
    let (numbers, voters) = text.rsplit_once(' ')?;
    let voters = match voters {
        "-" => Vec::new(),
        ids if ids.split(',').count() > VOTERS_MAX => return None,
        ids => ids.split(',').map(|id| hex(id).map(MemberId::new)).collect::<Option<_>>()?,
    };
    let mut numbers = numbers.split(' ').map(|number| number.parse::<u64>().ok());
    let mut next = || numbers.next().flatten();
    Some(Standing {
        voters,
        last_index: RaftIndex::new(next()?),
        last_term: Term::new(next()?),
        past_bootstrap: next()? == 1,
        knows_you: next()? == 1,
        removed_you: next()? == 1,
        format_level: next()
            .and_then(|level| u32::try_from(level).ok())
            .map(FormatLevel::new)
            .filter(|level| *level >= FormatLevel::LEVEL_3),
        term: next().map(Term::new),
    })
}

/// The elements of a header with a list. White space around elements and empty elements are ignored (RFC 9110, section 5.6.1).
pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|element| !element.is_empty())
}

pub(super) fn find<'a>(headers: &[httparse::Header<'a>], name: &str) -> Option<&'a str> {
    let header = headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
    std::str::from_utf8(header.value).ok()
}

pub(super) fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

/// Appends the response of member `own` of `cluster`. `nonce` is present if the member has a shared secret.
pub fn render_verdict(
    out: &mut Vec<u8>,
    verdict: &HandshakeVerdict,
    (cluster, own): (ClusterId, MemberId),
    standing: &Standing,
    nonce: Option<Nonce>,
) {
    render_verdict_with(out, verdict, (cluster, own), standing, nonce, "");
}

/// Like [`render_verdict`], with further header `lines`.
pub(crate) fn render_verdict_with(
    out: &mut Vec<u8>,
    verdict: &HandshakeVerdict,
    (cluster, own): (ClusterId, MemberId),
    standing: &Standing,
    nonce: Option<Nonce>,
    lines: &str,
) {
    let (status, body) = match verdict {
        HandshakeVerdict::Accepted => ("101 Switching Protocols", ""),
        HandshakeVerdict::ForeignCluster(_) => ("412 Precondition Failed", "cluster ID mismatch\n"),
        HandshakeVerdict::OtherMember(_) => ("412 Precondition Failed", "member ID mismatch\n"),
        HandshakeVerdict::OtherProtocol(_) => ("412 Precondition Failed", "protocol version mismatch\n"),
        HandshakeVerdict::Removed => ("410 Gone", "the member has been permanently removed from the cluster\n"),
        HandshakeVerdict::Unknown => ("403 Forbidden", "no such member\n"),
        HandshakeVerdict::OtherSecret => ("401 Unauthorized", "--ringd-peer-secret-file is not the same\n"),
        HandshakeVerdict::Busy => ("503 Service Unavailable", "stopping, or receiving another snapshot\n"),
    };
    let protocol = if let HandshakeVerdict::OtherProtocol(needed) = verdict { *needed } else { PROTOCOL_VERSION };
    let ids = format!(
        "{CLUSTER}: {cluster}\r\n{FROM}: {own}\r\n{VERSION}: {protocol}\r\n{STANDING}: {}\r\n{}",
        render_standing(standing),
        nonce_header(nonce)
    );
    let rest = if *verdict == HandshakeVerdict::Accepted {
        format!("Connection: Upgrade\r\nUpgrade: {UPGRADE}\r\n\r\n")
    } else {
        format!(
            "Connection: close\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\n\r\n",
            body.len()
        )
    };
    out.extend_from_slice(format!("HTTP/1.1 {status}\r\n{ids}{lines}{rest}{body}").as_bytes());
}

/// The head of a response from another member. Fields are `None` if the response doesn't contain them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandshakeResponse {
    pub status: u16,
    pub cluster: Option<ClusterId>,
    pub member: Option<MemberId>,
    pub protocol: Option<u32>,
    pub term: Option<Term>,
    pub standing: Option<Standing>,
    pub nonce: Option<Nonce>,
    /// Length of the head, after which the body or the frames start.
    pub head_bytes: usize,
}

/// Parses the head of a response. Returns `None` if it isn't complete.
pub fn parse_response(bytes: &[u8]) -> Result<Option<HandshakeResponse>, ResponseError> {
    parse_headers(bytes, false, |head, response| {
        let value = |name| find(response.headers, name);
        HandshakeResponse {
            status: head.status,
            cluster: value(CLUSTER).and_then(hex).map(ClusterId::new),
            member: value(FROM).and_then(hex).map(MemberId::new),
            protocol: value(VERSION).and_then(|text| text.parse().ok()),
            term: value(TERM).and_then(|text| text.parse().ok()).map(Term::new),
            standing: value(STANDING).and_then(parse_standing),
            nonce: value(NONCE).and_then(Nonce::parse),
            head_bytes: head.head_bytes,
        }
    })
}

/// The result of the handshake `sent`. Returns `None` for an unexpected response.
#[must_use]
pub fn verdict(response: &HandshakeResponse, sent: &Handshake) -> Option<HandshakeVerdict> {
    match response.status {
        101 => Some(HandshakeVerdict::Accepted),
        401 => Some(HandshakeVerdict::OtherSecret),
        403 => Some(HandshakeVerdict::Unknown),
        410 => Some(HandshakeVerdict::Removed),
        412 => match (response.cluster, response.member, response.protocol) {
            (Some(cluster), ..) if cluster != sent.cluster => Some(HandshakeVerdict::ForeignCluster(cluster)),
            (_, Some(member), _) if member != sent.to => Some(HandshakeVerdict::OtherMember(member)),
            (_, _, Some(protocol)) if protocol != sent.protocol => Some(HandshakeVerdict::OtherProtocol(protocol)),
            _ => None,
        },
        503 => Some(HandshakeVerdict::Busy),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::http_response_parser::parse_head;

    fn handshake(purpose: StreamPurpose) -> Handshake {
        Handshake {
            cluster: ClusterId::new(0xabc),
            from: MemberId::new(1),
            to: MemberId::new(0xffff_ffff_ffff_fff2),
            protocol: PROTOCOL_VERSION,
            peer_urls: vec!["http://a:1".to_owned(), "http://b:2".to_owned()],
            standing: standing_sent(),
            nonce: matches!(purpose, StreamPurpose::Messages).then_some(Nonce([7; 16])),
            purpose,
        }
    }

    fn standing_sent() -> Standing {
        Standing {
            last_index: RaftIndex::new(17),
            last_term: Term::new(3),
            term: Some(Term::new(4)),
            past_bootstrap: true,
            voters: vec![MemberId::new(1), MemberId::new(0xffff_ffff_ffff_fff2)],
            knows_you: false,
            removed_you: true,
            format_level: Some(FormatLevel::CURRENT),
        }
    }

    #[test]
    fn limits_the_number_of_voters() {
        let without_voters = Standing { voters: Vec::new(), ..standing_sent() };
        assert_eq!(parse_standing(&render_standing(&without_voters)), Some(without_voters));
        let too_many = Standing { voters: vec![MemberId::new(1); VOTERS_MAX + 1], ..standing_sent() };
        assert_eq!(parse_standing(&render_standing(&too_many)), None);
    }

    #[test]
    fn parses_requests() {
        for purpose in [StreamPurpose::Messages, StreamPurpose::Snapshot { bytes: 1 << 40 }] {
            let sent = handshake(purpose);
            let mut bytes = Vec::new();
            render_request(&mut bytes, "a:1", &sent);
            assert_eq!(parse_request(&bytes), Some(sent));
            assert_eq!(parse_request(&bytes[..bytes.len() - 1]), None);
        }
        assert!(is_handshake(b"/raft/stream", Some(b"ringd-raft")));
        assert!(!is_handshake(b"/raft/stream", None) && !is_handshake(b"/members", Some(b"ringd-raft")));
    }

    #[test]
    fn ignores_white_space_and_empty_elements_in_lists() {
        let mut bytes = Vec::new();
        render_request(&mut bytes, "a:1", &handshake(StreamPurpose::Messages));
        let spaced = String::from_utf8(bytes).unwrap().replace("http://a:1,http://b:2", ", http://a:1 ,, http://b:2,");
        assert_eq!(parse_request(spaced.as_bytes()), Some(handshake(StreamPurpose::Messages)));
    }

    #[test]
    fn parses_responses() {
        let (sent, own) = (handshake(StreamPurpose::Messages), MemberId::new(0xffff_ffff_ffff_fff2));
        for verdict_sent in [
            HandshakeVerdict::Accepted,
            HandshakeVerdict::ForeignCluster(ClusterId::new(0xdef)),
            HandshakeVerdict::OtherMember(MemberId::new(9)),
            HandshakeVerdict::OtherProtocol(3),
            HandshakeVerdict::Removed,
            HandshakeVerdict::Unknown,
            HandshakeVerdict::OtherSecret,
            HandshakeVerdict::Busy,
        ] {
            let (cluster, member) = match verdict_sent {
                HandshakeVerdict::ForeignCluster(cluster) => (cluster, own),
                HandshakeVerdict::OtherMember(member) => (sent.cluster, member),
                _ => (sent.cluster, own),
            };
            let mut bytes = Vec::new();
            let nonce = (verdict_sent == HandshakeVerdict::Accepted).then_some(Nonce([9; 16]));
            render_verdict(&mut bytes, &verdict_sent, (cluster, member), &standing_sent(), nonce);
            let response = parse_response(&bytes).unwrap().unwrap();
            assert_eq!(response.nonce, nonce);
            assert_eq!(verdict(&response, &sent), Some(verdict_sent));
            assert_eq!(response.standing, Some(standing_sent()));
            let length = parse_head(&bytes, false).unwrap().unwrap().length.unwrap_or(0);
            assert_eq!((bytes.len() - response.head_bytes) as u64, length);
            assert_eq!(parse_response(&bytes[..response.head_bytes - 1]), Ok(None));
        }
        assert_eq!(parse_response(b"SSH-2.0-x\r\n\r\n"), Err(ResponseError::Malformed));
    }
}
