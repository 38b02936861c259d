//! Compresses texts for clients that accept gzip: metrics, as in etcd.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::wire::http_request::RequestHead;
use crate::wire::http_response::{ResponseHead, append_response_bytes};

/// Longer texts aren't compressed, because that would block the event loop for some milliseconds. The metrics have
/// about a tenth of this size.
const BYTES_MAX: usize = 256 << 10;

/// Whether the client of a request accepts gzip.
#[must_use]
pub fn is_accepted(head: &RequestHead<'_>) -> bool {
    let is_gzip = |coding: &[u8]| {
        let mut parts = coding.split(|&byte| byte == b';').map(<[u8]>::trim_ascii);
        let is_named = parts.next().is_some_and(|name| name.eq_ignore_ascii_case(b"gzip") || name == b"*");
        let is_rejected = |part: &[u8]| {
            part.strip_prefix(b"q=").is_some_and(|weight| weight.iter().all(|byte| matches!(byte, b'0' | b'.')))
        };
        is_named && !parts.any(is_rejected)
    };
    head.header("accept-encoding").is_some_and(|codings| codings.split(|&byte| byte == b',').any(is_gzip))
}

/// Appends a response with this text, compressed if `is_accepted` is set and the text isn't too long.
pub fn append_text(out: &mut Vec<u8>, head: &ResponseHead<'_>, is_accepted: bool, text: &[u8]) {
    if !is_accepted || text.len() > BYTES_MAX {
        return append_response_bytes(out, head, text);
    }
    let mut encoder = GzEncoder::new(Vec::with_capacity(text.len() / 4), Compression::fast());
    let packed = encoder.write_all(text).and_then(|()| encoder.finish()).expect("writing to memory cannot fail");
    append_response_bytes(out, &ResponseHead { encoding: "gzip", ..*head }, &packed);
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::GzDecoder;

    use super::*;
    use crate::wire::http_request::{Limits, ParsedHead, parse_head};

    #[test]
    fn gzip_is_used_where_it_is_accepted() {
        for (codings, expected) in [
            ("gzip", true),
            ("deflate, GZIP;q=0.5", true),
            ("*", true),
            ("gzip;q=0", false),
            ("gzip; q=0.000, br", false),
            ("identity", false),
            ("x-gzip", false),
            ("", false),
        ] {
            let request = format!("GET /metrics HTTP/1.1\r\nHost: x\r\nAccept-Encoding: {codings}\r\n\r\n");
            let Ok(ParsedHead::Head(head)) = parse_head(request.as_bytes(), &Limits::default()) else {
                panic!("a head")
            };
            assert_eq!(is_accepted(&head), expected, "{codings}");
        }
    }

    #[test]
    fn texts_are_compressed_unless_they_are_long() {
        let head = ResponseHead::new(200, &[b' '; 29]);
        for (text, is_packed) in [("metric 1\n".repeat(2000), true), ("x".repeat(BYTES_MAX + 1), false)] {
            let mut out = Vec::new();
            append_text(&mut out, &head, true, text.as_bytes());
            let at = out.windows(4).position(|window| window == b"\r\n\r\n").expect("a head") + 4;
            let (head, body) = (String::from_utf8_lossy(&out[..at]), &out[at..]);
            assert_eq!(head.contains("\r\nContent-Encoding: gzip\r\n"), is_packed, "{head}");
            let mut found = String::new();
            match is_packed {
                true => GzDecoder::new(body).read_to_string(&mut found).expect("a gzip body"),
                false => (&body[..]).read_to_string(&mut found).expect("a text body"),
            };
            assert!(found == text && (!is_packed || body.len() < text.len() / 10));
        }
    }
}
