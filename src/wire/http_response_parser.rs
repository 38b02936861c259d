//! Parses HTTP/1.1 responses of other servers.
//!
//! The result doesn't depend on how the bytes are split into pieces. A response with an ambiguous length (RFC 9112, section
//! 6.3) is an error.

use super::http_body::{BodyError, ChunkDecoder, ChunkProgress};

/// Maximum size of a head. Those of etcd have a few hundred bytes.
const HEAD_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 100;

/// An error in a response. The connection can't be used for further requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    #[error("malformed HTTP response")]
    Malformed,
    #[error("the head of the response is too large")]
    HeadTooLarge,
    /// An invalid length, contradictory lengths, or a transfer coding other than `chunked`.
    #[error("the length of the response is not clear")]
    Framing,
    #[error("{0}")]
    Body(#[from] BodyError),
}

/// How the end of the body is determined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseFraming {
    /// The length, which is 0 if there is no body.
    Length(u64),
    Chunked,
    /// The body ends with the connection.
    UntilClose,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParsedHead {
    pub status: u16,
    pub framing: ResponseFraming,
    /// `Content-Length`, which responses to HEAD and those with status 304 can have without a body.
    pub length: Option<u64>,
    /// Whether the connection can serve another request.
    pub keep_alive: bool,
    /// `X-Etcd-Index`.
    pub etcd_index: Option<u64>,
    /// Length of the head, after which the body starts.
    pub head_bytes: usize,
}

/// Parses the head at the start of `bytes`. Returns `None` if it isn't complete. `to_head` tells whether the method of the
/// request was HEAD.
pub fn parse_head(bytes: &[u8], to_head: bool) -> Result<Option<ParsedHead>, ResponseError> {
    parse_headers(bytes, to_head, |head, _| head)
}

/// Like [`parse_head`], for callers that need other headers, too. Returns the result of `take`.
pub fn parse_headers<T>(
    bytes: &[u8],
    to_head: bool,
    take: impl FnOnce(ParsedHead, &httparse::Response<'_, '_>) -> T,
) -> Result<Option<T>, ResponseError> {
    let window = &bytes[..bytes.len().min(HEAD_BYTES_MAX)];
    let mut slots = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut slots);
    let head_bytes = match response.parse(window) {
        Ok(httparse::Status::Complete(head_bytes)) => head_bytes,
        Ok(httparse::Status::Partial) if bytes.len() >= HEAD_BYTES_MAX => return Err(ResponseError::HeadTooLarge),
        Ok(httparse::Status::Partial) => return Ok(None),
        Err(httparse::Error::TooManyHeaders) => return Err(ResponseError::HeadTooLarge),
        Err(_) => return Err(ResponseError::Malformed),
    };
    let (Some(status), Some(minor)) = (response.code, response.version) else { return Err(ResponseError::Malformed) };

    let mut length: Option<u64> = None;
    let mut chunked = false;
    let (mut close, mut keep) = (false, false);
    let mut etcd_index = None;
    for header in response.headers.iter() {
        let value = header.value.trim_ascii();
        if header.name.eq_ignore_ascii_case("content-length") {
            let digits = std::str::from_utf8(value).ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
            let parsed = digits.and_then(|text| text.parse().ok()).ok_or(ResponseError::Framing)?;
            if length.is_some_and(|other| other != parsed) {
                return Err(ResponseError::Framing);
            }
            length = Some(parsed);
        } else if header.name.eq_ignore_ascii_case("transfer-encoding") {
            if chunked || !value.eq_ignore_ascii_case(b"chunked") {
                return Err(ResponseError::Framing);
            }
            chunked = true;
        } else if header.name.eq_ignore_ascii_case("connection") {
            for token in value.split(|&byte| byte == b',').map(<[u8]>::trim_ascii) {
                close |= token.eq_ignore_ascii_case(b"close");
                keep |= token.eq_ignore_ascii_case(b"keep-alive");
            }
        } else if header.name.eq_ignore_ascii_case("x-etcd-index") {
            etcd_index = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
        }
    }

    let framing = match (chunked, length) {
        _ if to_head || status < 200 || status == 204 || status == 304 => ResponseFraming::Length(0),
        (true, Some(_)) => return Err(ResponseError::Framing),
        (true, None) => ResponseFraming::Chunked,
        (false, Some(length)) => ResponseFraming::Length(length),
        (false, None) => ResponseFraming::UntilClose,
    };
    // `Transfer-Encoding` overrides the length, which must not be forwarded then (RFC 9112, section 6.3).
    let length = length.filter(|_| !chunked);

    let keep_alive = framing != ResponseFraming::UntilClose && !close && (minor == 1 || keep);
    let head = ParsedHead { status, framing, length, keep_alive, etcd_index, head_bytes };
    Ok(Some(take(head, &response)))
}

/// Removes the framing of a body while it arrives.
#[derive(Debug)]
pub struct BodyParser {
    state: BodyState,
}

#[derive(Debug)]
enum BodyState {
    /// The number of bytes that are missing.
    Length(u64),
    Chunked(Box<ChunkDecoder>),
    UntilClose,
    Done,
}

impl BodyParser {
    #[must_use]
    pub fn new(framing: ResponseFraming) -> Self {
        let state = match framing {
            ResponseFraming::Length(0) => BodyState::Done,
            ResponseFraming::Length(length) => BodyState::Length(length),
            ResponseFraming::Chunked => BodyState::Chunked(Box::new(ChunkDecoder::new(u64::MAX))),
            ResponseFraming::UntilClose => BodyState::UntilClose,
        };
        Self { state }
    }

    pub const fn is_done(&self) -> bool {
        matches!(self.state, BodyState::Done)
    }

    /// Removes the available part of the body from `buffer`, and passes it to `take` without framing. Bytes after the end of
    /// the body stay in `buffer`.
    pub fn advance(&mut self, buffer: &mut Vec<u8>, mut take: impl FnMut(&[u8])) -> Result<(), ResponseError> {
        match &mut self.state {
            BodyState::Done => {}
            BodyState::UntilClose => {
                take(buffer);
                buffer.clear();
            }
            BodyState::Length(left) => {
                let available = usize::try_from(*left).unwrap_or(usize::MAX).min(buffer.len());
                take(&buffer[..available]);
                buffer.drain(..available);
                *left -= available as u64;
                if *left == 0 {
                    self.state = BodyState::Done;
                }
            }
            BodyState::Chunked(decoder) => match decoder.advance(buffer)? {
                ChunkProgress::NeedMore => {
                    let framing = decoder.slack();
                    take(&buffer[..framing.start]);
                    buffer.drain(..framing.end);
                    decoder.passed_on();
                }
                ChunkProgress::Done { body_len, consumed } => {
                    take(&buffer[..body_len]);
                    buffer.drain(..consumed);
                    self.state = BodyState::Done;
                }
            },
        }
        Ok(())
    }

    /// Called at the end of the connection. Returns whether the body is complete.
    pub fn end(&mut self) -> bool {
        if matches!(self.state, BodyState::UntilClose) {
            self.state = BodyState::Done;
        }
        self.is_done()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn head(text: &str) -> Result<Option<ParsedHead>, ResponseError> {
        parse_head(text.as_bytes(), false)
    }

    #[test]
    fn rejects_ambiguous_lengths() {
        let framing =
            |headers: &str| head(&format!("HTTP/1.1 200 OK\r\n{headers}\r\n")).map(|head| head.unwrap().framing);
        assert_eq!(framing("Content-Length: 12\r\n"), Ok(ResponseFraming::Length(12)));
        assert_eq!(framing("Content-Length: 12\r\nContent-Length: 12\r\n"), Ok(ResponseFraming::Length(12)));
        assert_eq!(framing("Transfer-Encoding: Chunked\r\n"), Ok(ResponseFraming::Chunked));
        assert_eq!(framing(""), Ok(ResponseFraming::UntilClose));
        for invalid in [
            "Content-Length: 1\r\nContent-Length: 2\r\n",
            "Content-Length: 1\r\nTransfer-Encoding: chunked\r\n",
            "Transfer-Encoding: gzip, chunked\r\n",
            "Content-Length: +1\r\n",
            "Content-Length:\r\n",
            "Content-Length: 99999999999999999999\r\n",
        ] {
            assert_eq!(framing(invalid), Err(ResponseError::Framing), "{invalid}");
        }
        assert_eq!(head("HTTP/1.1 200 OK\r\nX: y\r\n"), Ok(None));
        assert_eq!(head("SSH-2.0\r\n\r\n"), Err(ResponseError::Malformed));
        assert_eq!(
            head(&format!("HTTP/1.1 200 OK\r\nX: {}", "y".repeat(HEAD_BYTES_MAX))),
            Err(ResponseError::HeadTooLarge)
        );
    }

    #[test]
    fn keeps_connections_open_if_the_server_does() {
        let keep = |text: &str| head(text).unwrap().unwrap().keep_alive;
        assert!(keep("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n"));
        assert!(!keep("HTTP/1.1 200 OK\r\nContent-Length: 1\r\nConnection: x, Close\r\n\r\n"));
        assert!(!keep("HTTP/1.1 200 OK\r\n\r\n"));
        assert!(!keep("HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\n"));
        assert!(keep("HTTP/1.0 200 OK\r\nContent-Length: 1\r\nConnection: keep-alive\r\n\r\n"));
    }

    #[test]
    fn some_responses_have_no_body() {
        let to_head =
            parse_head(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\nX-Etcd-Index: 7\r\n\r\n", true).unwrap().unwrap();
        assert_eq!(
            (to_head.framing, to_head.length, to_head.etcd_index),
            (ResponseFraming::Length(0), Some(9), Some(7))
        );
        for status in ["100 Continue", "204 No Content", "304 Not Modified"] {
            assert_eq!(
                head(&format!("HTTP/1.1 {status}\r\n\r\n")).unwrap().unwrap().framing,
                ResponseFraming::Length(0)
            );
        }
    }

    proptest! {
        #[test]
        fn decodes_bodies_in_pieces(
            parts in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 1..30), 0..6),
            cuts in proptest::collection::vec(1_usize..9, 1..80),
            chunked: bool,
        ) {
            let body = parts.concat();
            let mut sent = Vec::new();
            if chunked {
                for part in &parts {
                    sent.extend_from_slice(format!("{:x}\r\n", part.len()).as_bytes());
                    sent.extend_from_slice(part);
                    sent.extend_from_slice(b"\r\n");
                }
                sent.extend_from_slice(b"0\r\n\r\n");
            } else {
                sent.extend_from_slice(&body);
            }
            sent.extend_from_slice(b"next");
            let framing = if chunked { ResponseFraming::Chunked } else { ResponseFraming::Length(body.len() as u64) };
            let mut response = BodyParser::new(framing);
            let (mut decoded, mut buffer, mut start) = (Vec::new(), Vec::new(), 0);
            for cut in cuts.iter().cycle() {
                let end = (start + cut).min(sent.len());
                buffer.extend_from_slice(&sent[start..end]);
                start = end;
                response.advance(&mut buffer, |part| decoded.extend_from_slice(part)).unwrap();
                if start == sent.len() {
                    break;
                }
            }
            prop_assert!(response.is_done() && response.end());
            prop_assert_eq!(decoded, body);
            prop_assert_eq!(buffer, b"next");
        }

        #[test]
        fn random_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80), to_head: bool) {
            let _ = parse_head(&bytes, to_head);
            let with_start = [b"HTTP/1.1 200 OK\r\n".as_slice(), &bytes].concat();
            let _ = parse_head(&with_start, to_head);
            let mut body = BodyParser::new(ResponseFraming::Chunked);
            let _ = body.advance(&mut bytes.clone(), |_| ());
        }
    }
}
