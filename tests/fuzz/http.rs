//! Checks that requests are parsed in the same way however their bytes arrive, and that no other parser could see a different
//! number of requests in the same bytes.

use proptest::prelude::*;
use ringd::wire::http_body::{BodyError, ReaderAction, RequestReader};
use ringd::wire::http_request::{BodyKind, Limits, ParsedHead, RequestError, RequestHead, parse_head};

use super::chunked::encode;
use super::{corpus, run, split};

/// Small, so that random inputs reach them.
pub const LIMITS: Limits = Limits { header_bytes_max: 1024, headers_max: 16, body_bytes_max: 4096 };

const WORDS: &[&[u8]] = &[
    b"\r\n",
    b"\n",
    b"\r",
    b"\r\n\r\n",
    b" ",
    b":",
    b"Content-Length: 5\r\n",
    b"content-length:\t05\r\n",
    b"Transfer-Encoding: chunked\r\n",
    b"transfer-encoding:chunked ,\r\n",
    b"Expect: 100-continue\r\n",
    b"Expect:\n",
    b"GET /x HTTP/1.0\n\n",
    b"Connection: close\r\n",
    b"Host: b\r\n",
    b"GET /x HTTP/1.1\r\n",
    b" HTTP/1.0\r\n",
    b"%",
    b"?",
    b"0\r\n\r\n",
    b"5\r\nabcde\r\n",
    b"\xff",
    b"\0",
];

#[derive(Debug, Clone, PartialEq, Eq)]
enum ParsedRequest {
    Request { method: Vec<u8>, target: Vec<u8>, body: Result<Vec<u8>, BodyError>, keep_alive: bool },
    Refused(RequestError),
}

/// Reads requests from `pieces` like a connection does. `compact` removes the framing of decoded chunks from the buffer.
/// Returns the requests and the number of unused bytes, which is 0 if the connection would be closed.
fn read_all(pieces: &[&[u8]], compact: bool) -> (Vec<ParsedRequest>, usize) {
    let mut reader = RequestReader::new();
    let mut buf = Vec::new();
    let mut requests = Vec::new();
    for piece in pieces {
        buf.extend_from_slice(piece);
        loop {
            let next = reader.next(&buf, &LIMITS);
            let consumed = match next {
                ReaderAction::NeedMore { .. } => break,
                ReaderAction::Decode => {
                    reader.decode(&mut buf);
                    if compact {
                        buf.drain(reader.slack());
                        reader.compacted();
                    }
                    continue;
                }
                ReaderAction::Refuse(error) => {
                    requests.push(ParsedRequest::Refused(error));
                    return (requests, 0);
                }
                ReaderAction::Request(request) => {
                    check_head(&request.head, &buf);
                    assert_eq!(reader.next(&buf, &LIMITS), next, "a request is returned until it is served");
                    requests.push(ParsedRequest::Request {
                        method: request.head.method.to_vec(),
                        target: request.head.target.to_vec(),
                        body: request.body.map(<[u8]>::to_vec),
                        keep_alive: request.keep_alive,
                    });
                    let (head_len, keep_alive) = (request.head.bytes.len(), request.keep_alive);
                    let consumed = reader.served();
                    assert!(consumed >= head_len && consumed <= buf.len());
                    if !keep_alive {
                        return (requests, 0);
                    }
                    consumed
                }
            };
            buf.drain(..consumed);
        }
    }
    (requests, buf.len())
}

/// Parses an accepted head in a simple way, and checks that it contains nothing that another parser could interpret
/// differently.
fn check_head(head: &RequestHead<'_>, buf: &[u8]) {
    assert!(buf.starts_with(head.bytes));
    let mut text = String::from_utf8_lossy(head.bytes).to_ascii_lowercase();
    let is_strict = text.ends_with("\r\n\r\n") && text.matches('\n').count() == text.matches("\r\n").count();
    if !is_strict {
        // A parser that splits lines differently finds no body, second request or other protocol after this head.
        assert!(!head.keep_alive && head.body == BodyKind::None && head.upgrade.is_none());
        text = text.replace("\r\n", "\n").replace('\n', "\r\n");
    }
    assert!(text.ends_with("\r\n\r\n") && text.find("\r\n\r\n") == Some(text.len() - 4));
    let lines: Vec<&str> = text[..text.len() - 4].split("\r\n").collect();
    assert!(lines.iter().all(|line| !line.contains(['\r', '\n', '\0'])), "a line end within a line");
    assert!(lines[1..].iter().all(|line| !line.starts_with([' ', '\t', ':'])), "a folded header or one without a name");
    let values = |name: &str| {
        lines[1..]
            .iter()
            .filter_map(|line| line.split_once(':'))
            .filter(|(found, _)| *found == name)
            .map(|(_, value)| value.trim_matches([' ', '\t']).to_owned())
            .collect::<Vec<_>>()
    };
    let (lengths, codings, hosts) = (values("content-length"), values("transfer-encoding"), values("host"));
    let body = match (&lengths[..], &codings[..]) {
        ([], []) => BodyKind::None,
        ([length], []) => match length.parse().unwrap() {
            0 => BodyKind::None,
            length => BodyKind::Length(length),
        },
        ([], [coding]) if coding == "chunked" && head.http_minor == 1 => BodyKind::Chunked,
        other => panic!("accepted {other:?}"),
    };
    assert_eq!(head.body, body);
    assert!(hosts.len() <= 1 && (head.http_minor == 0 || hosts.len() == 1));
    assert!(head.path.first() == Some(&b'/') || head.path == b"*");
    assert_eq!(head.bytes.splitn(3, |&byte| byte == b' ').nth(1), Some(head.target));
}

#[test]
fn requests_parse_alike_however_their_bytes_arrive() {
    run("http", WORDS, |input, rng| {
        let whole = read_all(&[input], false);
        assert_eq!(read_all(&split(input, rng), false), whole);
        let bytes: Vec<&[u8]> = input.chunks(1).collect();
        assert_eq!(read_all(&bytes, false), whole);
        // Removing the framing of decoded chunks from the buffer may change only the number of unused bytes.
        assert_eq!(read_all(&bytes, true).0, whole.0);
    });
}

#[test]
fn corpus_files_get_the_status_in_their_name() {
    for (name, bytes) in corpus("http") {
        let status = match parse_head(&bytes, &LIMITS) {
            Ok(ParsedHead::Head(_)) => "ok".to_owned(),
            Ok(ParsedHead::NeedMore) => "more".to_owned(),
            Err(error) => error.status().to_string(),
        };
        assert_eq!(Some(status.as_str()), name.split('-').next(), "corpus/http/{name}");
    }
}

#[test]
fn a_body_above_the_limit_closes_the_connection() {
    let fits = format!("PUT /k HTTP/1.1\r\nHost: a\r\nContent-Length: 4096\r\n\r\n{}", "x".repeat(4096));
    let (requests, rest) = read_all(&[fits.as_bytes()], false);
    assert!(
        matches!(&requests[..], [ParsedRequest::Request { body: Ok(body), keep_alive: true, .. }] if body.len() == 4096)
    );
    assert_eq!(rest, 0);
    for over in ["Content-Length: 4097\r\n\r\n", "Transfer-Encoding: chunked\r\n\r\n1001\r\n"] {
        let (requests, _) = read_all(&[format!("PUT /k HTTP/1.1\r\nHost: a\r\n{over}").as_bytes()], false);
        assert!(
            matches!(requests[..], [ParsedRequest::Request { body: Err(BodyError::TooLarge), keep_alive: false, .. }]),
            "{over:?}: {requests:?}"
        );
    }
}

/// A valid request, and the expected result of parsing it.
fn valid_request() -> impl Strategy<Value = (Vec<u8>, ParsedRequest)> {
    let body = proptest::collection::vec(any::<u8>(), 0..300);
    let chunk_sizes = proptest::collection::vec(1..40_usize, 1..8);
    ("(GET|PUT|POST|DELETE|HEAD|FROB)", "/[a-z%/?=&]{0,30}", body, chunk_sizes, 0..3_u8, "[a-z]{0,9}").prop_map(
        |(method, target, mut body, sizes, framing, extra)| {
            let target = target.replace('%', "%2F");
            let mut bytes = format!("{method} {target} HTTP/1.1\r\nHost: h\r\nX-{extra}: {extra}\r\n").into_bytes();
            match framing {
                0 => {
                    body.clear();
                    bytes.extend_from_slice(b"\r\n");
                }
                1 => {
                    bytes.extend_from_slice(format!("Content-Length: {}\r\n\r\n", body.len()).as_bytes());
                    bytes.extend_from_slice(&body);
                }
                _ => {
                    bytes.extend_from_slice(b"Transfer-Encoding: chunked\r\n\r\n");
                    bytes.extend_from_slice(&encode(&body, &sizes));
                }
            }
            let request = ParsedRequest::Request {
                method: method.into_bytes(),
                target: target.into_bytes(),
                body: Ok(body),
                keep_alive: true,
            };
            (bytes, request)
        },
    )
}

proptest! {
    #[test]
    fn random_bytes_parse_alike_however_they_arrive(bytes in proptest::collection::vec(any::<u8>(), 0..2000)) {
        let whole = read_all(&[&bytes], false);
        prop_assert_eq!(read_all(&bytes.chunks(7).collect::<Vec<_>>(), true).0, whole.0);
    }

    #[test]
    fn pipelined_requests_are_split_at_their_ends(
        requests in proptest::collection::vec(valid_request(), 1..5),
        piece in 1..200_usize,
        tail in 0..20_usize,
    ) {
        let mut bytes = requests.iter().flat_map(|(bytes, _)| bytes.clone()).collect::<Vec<u8>>();
        bytes.extend_from_slice(&b"GET /unfinished HTTP"[..tail]);
        let expected: Vec<ParsedRequest> = requests.into_iter().map(|(_, request)| request).collect();
        for compact in [false, true] {
            let (parsed, left) = read_all(&bytes.chunks(piece).collect::<Vec<_>>(), compact);
            prop_assert_eq!(&parsed, &expected);
            prop_assert_eq!(left, tail);
        }
    }
}
