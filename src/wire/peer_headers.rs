//! The headers with which members find out who has lost data. 0.4.0 and earlier versions don't know those of ringd.

use ringd_storage::ids::{Generation, MemberId, RaftIndex, Term};

use super::peer_handshake::{URLS, URLS_MAX, hex, list};
use crate::core::cluster::history_id::HistoryClaim;
use crate::core::cluster::process_info::{GENERATIONS_MAX, ProcessInfo};
use crate::core::raft::replica::LogPosition;

/// The process, the reached process or `-`, 1 during a rejoin or else 0, and `MEMBER=GENERATION` for each generation.
const PROCESS_INFO: &str = "X-Ringd-Presence";
const FOUNDING_ID: &str = "X-Ringd-Founding-ID";
/// `none INDEX`, or the root, its index, and the branch or `-`. 0.5.0 doesn't know this header either.
const HISTORY_ID: &str = "X-Ringd-History-ID";
const TOKEN: &str = "X-Ringd-Token";
const HAS_RUN: &str = "X-Ringd-Has-Peers";
const ARCHIVE_END: &str = "X-Ringd-Archive-End";
const INDEX: &str = "X-Raft-Index";

/// The value of a header in a head, which may be incomplete.
fn find<'a>(head: &'a [u8], name: &str) -> Option<&'a str> {
    let lines =
        head.split_inclusive(|byte| *byte == b'\n').filter_map(|line| str::from_utf8(line).ok()?.strip_suffix('\n'));
    let mut headers = lines.take_while(|line| !line.trim().is_empty()).filter_map(|line| line.split_once(':'));
    headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

/// The header lines for a handshake or its response.
pub fn render_process_info(info: &ProcessInfo) -> String {
    let ProcessInfo { process, reached, founding_id, is_rejoining, generations, history } = info;
    let reached = render_optional(*reached);
    let generations: Vec<_> =
        generations.iter().map(|(member, generation)| format!(" {member}={generation}")).collect();
    let founding_id = founding_id.map_or_else(String::new, |id| format!("{FOUNDING_ID}: {id}\r\n"));
    let history = history.map_or_else(String::new, |claim| format!("{HISTORY_ID}: {}\r\n", render_claim(claim)));

    let (is_rejoining, generations) = (u8::from(*is_rejoining), generations.concat());
    format!("{PROCESS_INFO}: {process:x} {reached} {is_rejoining}{generations}\r\n{founding_id}{history}")
}

fn render_optional(number: Option<u64>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| format!("{number:x}"))
}

fn render_claim(claim: HistoryClaim) -> String {
    match claim {
        HistoryClaim::NoneUntil(index) => format!("none {index}"),
        HistoryClaim::Id { root, index, branch } => format!("{root:x} {index} {}", render_optional(branch)),
    }
}

fn parse_claim(text: &str) -> Option<HistoryClaim> {
    let mut words = text.split(' ');
    let (root, index) = (words.next()?, RaftIndex::new(words.next()?.parse().ok()?));
    Some(match root {
        "none" => HistoryClaim::NoneUntil(index),
        _ => HistoryClaim::Id { root: hex(root)?, index, branch: hex(words.next()?) },
    })
}

/// Returns `None` if the header is missing or invalid.
pub fn parse_process_info(head: &[u8]) -> Option<ProcessInfo> {
    let generation = |word: &str| {
        let (member, generation) = word.split_once('=')?;
        Some((MemberId::new(hex(member)?), Generation::parse(generation)?))
    };
    let mut words = find(head, PROCESS_INFO)?.split(' ');
    Some(ProcessInfo {
        process: hex(words.next()?)?,
        reached: hex(words.next()?),
        founding_id: find(head, FOUNDING_ID).and_then(hex).map(MemberId::new),
        is_rejoining: words.next()? == "1",
        generations: words.take(GENERATIONS_MAX).map(generation).collect::<Option<_>>()?,
        history: find(head, HISTORY_ID).and_then(parse_claim),
    })
}

/// The peer URLs of the sender of a request, which may run etcd.
pub fn parse_peer_urls(head: &[u8]) -> impl Iterator<Item = &str> {
    list(find(head, URLS).unwrap_or_default()).take(URLS_MAX)
}

/// The index up to which a list of members is current, or zero.
pub fn parse_index(head: &[u8]) -> RaftIndex {
    RaftIndex::new(find(head, INDEX).and_then(|text| text.parse().ok()).unwrap_or(0))
}

/// What a response to `/members` says about the start of its process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StartHeaders {
    /// A hash of `--initial-cluster-token`.
    pub token: Option<u64>,
    /// Whether the process runs no log, but has files which prove that its cluster has existed.
    pub has_run: bool,
    /// The last entry of the archive from which the process would restore the cluster.
    pub archive_end: Option<LogPosition>,
}

impl StartHeaders {
    pub fn render(&self) -> String {
        let lines = [
            self.token.map(|token| format!("{TOKEN}: {token:x}\r\n")),
            self.has_run.then(|| format!("{HAS_RUN}: 1\r\n")),
            self.archive_end.map(|(term, index)| format!("{ARCHIVE_END}: {term} {index}\r\n")),
        ];
        lines.into_iter().flatten().collect()
    }

    pub fn parse(head: &[u8]) -> Self {
        let position = |text: &str| {
            let (term, index) = text.split_once(' ')?;
            Some((Term::new(term.parse().ok()?), RaftIndex::new(index.parse().ok()?)))
        };
        Self {
            token: find(head, TOKEN).and_then(hex),
            has_run: find(head, HAS_RUN).is_some(),
            archive_end: find(head, ARCHIVE_END).and_then(position),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_read_back_and_invalid_ones_count_as_missing() {
        for line in [
            "X-Ringd-Presence: a1 - 0\r\n",
            "X-Ringd-Presence: a1 - 0\r\nX-Ringd-History-ID: none 17\r\n",
            "X-Ringd-Presence: a1 - 0\r\nX-Ringd-History-ID: ab 5 -\r\n",
            "X-Ringd-Presence: a1 - 0\r\nX-Ringd-History-ID: ab 5 cd\r\n",
            "X-Ringd-Presence: a1 b2 1 c=1-5 ff=12-7\r\nX-Ringd-Founding-ID: d\r\n",
        ] {
            assert_eq!(render_process_info(&parse_process_info(line.as_bytes()).unwrap()), line);
            assert_eq!(parse_process_info(format!("HTTP/1.1 200 OK\r\n\r\n{line}").as_bytes()), None, "in the body");
        }
        for value in ["", "x - 0", "1 -", "1 - 0 c", "1 - 0 c=1", "1 - 0 c=1--1"] {
            assert_eq!(parse_process_info(format!("X-Ringd-Presence: {value}\r\n").as_bytes()), None, "{value}");
        }

        let all =
            StartHeaders { token: Some(0xabc), has_run: true, archive_end: Some((Term::new(3), RaftIndex::new(17))) };
        for headers in [all, StartHeaders::default()] {
            assert_eq!(StartHeaders::parse(headers.render().as_bytes()), headers);
        }
    }
}
