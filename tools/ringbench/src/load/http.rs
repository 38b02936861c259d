//! HTTP/1.1 requests and responses of the v2 API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::requests::{KEY_DIGITS, Verb, write_digits};
use crate::rng::Rng;

/// Maximum number of response headers. etcd and ringd send about ten.
const MAX_HEADERS: usize = 48;
/// An error page of a proxy can be long.
const WORDS_CHARS_MAX: usize = 200;

/// The common properties of a run's requests.
#[derive(Clone, Copy, Debug)]
pub struct RequestOptions<'a> {
    pub verb: Verb,
    /// Value of the `Host` header.
    pub host: &'a str,
    /// `NAME:PASSWORD`, sent with HTTP basic authentication.
    pub user: Option<&'a str>,
    /// The directory of the keys.
    pub prefix: &'a str,
    /// Bytes of the value. The value's letters depend on `seed`.
    pub value_size: usize,
    pub seed: u64,
}

/// An encoded request.
#[derive(Clone, Debug)]
pub struct RequestTemplate {
    bytes: Vec<u8>,
    /// Position of the key's digits in `bytes`.
    digits_at: usize,
}

impl RequestTemplate {
    pub fn new(options: &RequestOptions<'_>) -> RequestTemplate {
        let RequestOptions { verb, host, user, prefix, value_size, seed } = *options;
        let method = match verb {
            Verb::Put => "PUT",
            Verb::Delete => "DELETE",
            _ => "GET",
        };
        let mut bytes = format!("{method} /v2/keys{prefix}/k").into_bytes();
        let digits_at = bytes.len();
        bytes.resize(digits_at + KEY_DIGITS, b'0');
        bytes.extend_from_slice(format!(" HTTP/1.1\r\nHost: {host}\r\n").as_bytes());
        if let Some(user) = user {
            bytes.extend_from_slice(format!("Authorization: Basic {}\r\n", STANDARD.encode(user)).as_bytes());
        }
        if verb == Verb::Put {
            let value = String::from_utf8(Rng::new(seed).letters(value_size)).expect("letters are UTF-8");
            let body = format!("value={value}");
            let form = "Content-Type: application/x-www-form-urlencoded";
            bytes.extend_from_slice(format!("{form}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes());
        } else {
            bytes.extend_from_slice(b"\r\n");
        }
        RequestTemplate { bytes, digits_at }
    }

    /// Returns the request for the key with this number.
    pub fn request(&mut self, key: usize) -> &[u8] {
        write_digits(&mut self.bytes[self.digits_at..], key);
        &self.bytes
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompleteResponse {
    pub status: u16,
    pub body_at: usize,
    /// Bytes of the head and the body.
    pub length: usize,
    /// Whether the server closes the connection after this response.
    pub closes_connection: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseScan {
    Complete(CompleteResponse),
    Incomplete,
    /// Not HTTP/1, or without a length.
    Invalid,
}

enum BodyFraming {
    Length(usize),
    Chunked,
    Unknown,
}

/// Looks for a complete response at the start of `bytes`.
pub fn scan_response(bytes: &[u8]) -> ResponseScan {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut parsed = httparse::Response::new(&mut headers);
    let head_length = match parsed.parse(bytes) {
        Ok(httparse::Status::Complete(length)) => length,
        Ok(httparse::Status::Partial) => return ResponseScan::Incomplete,
        Err(_) => return ResponseScan::Invalid,
    };
    let Some(status) = parsed.code else { return ResponseScan::Invalid };

    let mut closes_connection = parsed.version == Some(0);
    let mut framing = if status == 204 || status == 304 { BodyFraming::Length(0) } else { BodyFraming::Unknown };
    for header in parsed.headers.iter() {
        // The length is ignored in a chunked response.
        if header.name.eq_ignore_ascii_case("content-length") && !matches!(framing, BodyFraming::Chunked) {
            let length = std::str::from_utf8(header.value).ok().and_then(|value| value.trim().parse().ok());
            let Some(length) = length else { return ResponseScan::Invalid };
            framing = BodyFraming::Length(length);
        } else if header.name.eq_ignore_ascii_case("transfer-encoding") {
            framing = BodyFraming::Chunked;
        } else if header.name.eq_ignore_ascii_case("connection") && header.value.eq_ignore_ascii_case(b"close") {
            closes_connection = true;
        }
    }

    let body_length = match framing {
        BodyFraming::Length(length) => Some(length),
        BodyFraming::Chunked => match chunked_body_length(&bytes[head_length..]) {
            Ok(length) => length,
            Err(()) => return ResponseScan::Invalid,
        },
        BodyFraming::Unknown => return ResponseScan::Invalid,
    };
    match body_length.and_then(|body_length| head_length.checked_add(body_length)) {
        Some(length) if length <= bytes.len() => {
            ResponseScan::Complete(CompleteResponse { status, body_at: head_length, length, closes_connection })
        }
        _ => ResponseScan::Incomplete,
    }
}

/// The words of the server in the body of an error response. They leave out the key and the index, so that equal errors are equal.
pub fn error_words(status: u16, body: &[u8]) -> String {
    // In a chunked body, the size of the chunk precedes the object.
    let object = body.iter().position(|byte| *byte == b'{').map_or(&[][..], |at| &body[at..]);
    let error = serde_json::Deserializer::from_slice(object)
        .into_iter::<Value>()
        .next()
        .and_then(Result::ok)
        .unwrap_or_default();
    let cause = error["cause"].as_str().filter(|cause| !cause.is_empty() && !cause.starts_with('/'));

    let words = match (error["message"].as_str(), cause) {
        (Some(message), Some(cause)) => format!("{message}: {cause}"),
        (Some(message), None) => message.to_owned(),
        (None, _) => String::from_utf8_lossy(body).split_whitespace().collect::<Vec<_>>().join(" "),
    };
    if words.is_empty() { format!("status {status}") } else { words.chars().take(WORDS_CHARS_MAX).collect() }
}

/// Returns the encoded length of a chunked body with its trailer, or `None` if the body is incomplete.
fn chunked_body_length(bytes: &[u8]) -> Result<Option<usize>, ()> {
    let mut at = 0;
    loop {
        match httparse::parse_chunk_size(&bytes[at..]) {
            Ok(httparse::Status::Complete((line, 0))) => {
                at += line;
                // An empty line ends the trailer.
                loop {
                    let Some(end) = bytes[at..].windows(2).position(|w| w == b"\r\n") else { return Ok(None) };
                    at += end + 2;
                    if end == 0 {
                        return Ok(Some(at));
                    }
                }
            }
            Ok(httparse::Status::Complete((line, size))) => {
                let size = usize::try_from(size).map_err(|_| ())?;
                at = at.checked_add(line).and_then(|n| n.checked_add(size)).and_then(|n| n.checked_add(2)).ok_or(())?;
                if at > bytes.len() {
                    return Ok(None);
                }
            }
            Ok(httparse::Status::Partial) => return Ok(None),
            Err(_) => return Err(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GET: RequestOptions<'_> =
        RequestOptions { verb: Verb::Get, host: "h:1", user: None, prefix: "/p", value_size: 5, seed: 1 };

    #[test]
    fn requests_carry_credentials() {
        let mut get = RequestTemplate::new(&RequestOptions { user: Some("root:pw"), ..GET });
        let text = String::from_utf8(get.request(1).to_vec()).expect("ASCII");
        assert!(text.ends_with("\r\nAuthorization: Basic cm9vdDpwdw==\r\n\r\n"), "{text}");
    }

    #[test]
    fn requests_differ_only_in_the_key() {
        let mut get = RequestTemplate::new(&GET);
        assert_eq!(get.request(42), b"GET /v2/keys/p/k00000042 HTTP/1.1\r\nHost: h:1\r\n\r\n");
        assert_eq!(get.request(7), b"GET /v2/keys/p/k00000007 HTTP/1.1\r\nHost: h:1\r\n\r\n");
    }

    #[test]
    fn put_requests_carry_a_value_of_the_requested_size() {
        let mut put = RequestTemplate::new(&RequestOptions { verb: Verb::Put, ..GET });
        let text = String::from_utf8(put.request(0).to_vec()).expect("ASCII");
        let (head, body) = text.split_once("\r\n\r\n").expect("head and body");
        assert!(head.contains("Content-Length: 11"));
        assert_eq!(body.len(), 11);
    }

    fn complete(bytes: &[u8]) -> Option<CompleteResponse> {
        match scan_response(bytes) {
            ResponseScan::Complete(response) => Some(response),
            _ => None,
        }
    }

    #[test]
    fn truncated_responses_are_incomplete() {
        for response in [
            &b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc"[..],
            b"HTTP/1.1 201 Created\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
            b"HTTP/1.1 404 X\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\nT: v\r\n\r\n",
        ] {
            for end in 0..response.len() {
                let text = String::from_utf8_lossy(response);
                assert_eq!(scan_response(&response[..end]), ResponseScan::Incomplete, "{end} of {text:?}");
            }
            assert_eq!(complete(response).map(|r| r.length), Some(response.len()));
            let two_responses = [response, response].concat();
            assert_eq!(complete(&two_responses).map(|r| r.length), Some(response.len()));
        }
    }

    #[test]
    fn status_and_connection_header_are_parsed() {
        let response = complete(b"HTTP/1.1 503 X\r\nConnection: Close\r\nContent-Length: 0\r\n\r\n");
        assert_eq!(response.map(|r| (r.status, r.closes_connection)), Some((503, true)));
        assert_eq!(complete(b"HTTP/1.1 204 X\r\n\r\n").map(|r| r.status), Some(204));
    }

    #[test]
    fn errors_have_the_words_of_the_server() {
        for (body, words) in [
            (r#"{"errorCode":100,"message":"Key not found","cause":"/p/k00000001","index":7}"#, "Key not found"),
            (
                r#"{"errorCode":300,"message":"Raft Internal Error","cause":"no leader"}"#,
                "Raft Internal Error: no leader",
            ),
            ("Bad\r\nGateway {\n", "Bad Gateway {"),
            ("", "status 500"),
        ] {
            assert_eq!(error_words(500, body.as_bytes()), words);
        }
    }

    #[test]
    fn invalid_responses_are_rejected() {
        for invalid in [
            &b"SSH-2.0-x\r\n"[..],
            b"HTTP/1.1 200 OK\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
        ] {
            assert_eq!(scan_response(invalid), ResponseScan::Invalid);
        }
    }
}
