//! Converts HTTP/2 requests to HTTP/1.1, and the heads of the responses back. ringd serves all HTTP/2 requests that aren't gRPC
//! calls in this way.
//!
//! A header value can't add another header, because fields with line breaks are malformed (see `field.rs`).

use super::field::HeaderField;
use super::head::Http2Head;
use super::hpack::FieldWriter;

/// Headers of the connection, which HTTP/2 doesn't allow (RFC 9113, section 8.2.2).
const CONNECTION_HEADERS: [&str; 5] = ["connection", "transfer-encoding", "keep-alive", "proxy-connection", "upgrade"];

/// The form of the body in HTTP/1.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyForm {
    /// Unchanged, because the length is known.
    Plain,
    /// With [`push_chunk`] for each part.
    Chunked,
}

/// Appends the head of a request, with all its headers. `is_over` tells that there is no body.
pub fn push_head(out: &mut Vec<u8>, head: &Http2Head, is_over: bool) -> BodyForm {
    let mut line = |name: &str, value: &[u8]| {
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(value);
        out.extend_from_slice(b"\r\n");
    };

    let request = [head.get(HeaderField::Method).unwrap_or_default(), b" ", head.path(), b" HTTP/1.1"].concat();
    line("", &request);
    line("Host: ", head.get(HeaderField::Authority).or_else(|| head.get(HeaderField::Host)).unwrap_or_default());
    head.lines().filter(|header| !header.starts_with(b"host:")).for_each(|header| line("", header));

    let is_chunked = !is_over && head.get(HeaderField::ContentLength).is_none();
    if is_chunked {
        line("Transfer-Encoding: ", b"chunked");
    }
    line("Connection: close\r\n", b"");
    if is_chunked { BodyForm::Chunked } else { BodyForm::Plain }
}

/// Appends a chunk of a body. An empty chunk ends the body.
pub fn push_chunk(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(format!("{:x}\r\n", bytes.len()).as_bytes());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Writes the head of a response.
pub fn put_head(fields: &mut FieldWriter<'_>, status: u16, headers: &[httparse::Header<'_>]) {
    fields.status(status);
    for header in headers {
        let name = header.name.to_ascii_lowercase();
        if !CONNECTION_HEADERS.contains(&name.as_str()) {
            fields.field(name.as_bytes(), header.value.trim_ascii());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::http_body::{ReaderAction, RequestReader};
    use crate::wire::http_request::Limits;

    fn head(fields: &[(&str, &str)]) -> Http2Head {
        let mut head = Http2Head::default();
        for (name, value) in fields {
            let (name, value) = (name.as_bytes(), value.as_bytes());
            head.add(HeaderField::classify(name, value), name, value);
        }
        head
    }

    #[test]
    fn converted_requests_have_all_headers_and_one_host() {
        let names = ["grpc-metadata-token", "grpc-timeout", "accept", "if-none-match", "x-unknown"];
        let start = [(":method", "GET"), (":path", "/"), (":authority", "x"), ("host", "y")];
        let head = head(&[&start[..], &names.map(|name| (name, name)), &[("accept", "again")]].concat());
        let mut bytes = Vec::new();
        push_head(&mut bytes, &head, true);
        let mut reader = RequestReader::new();
        let ReaderAction::Request(request) = reader.next(&bytes, &Limits::default()) else { panic!("a request") };
        for name in names {
            assert_eq!(request.head.header(name), Some(name.as_bytes()));
        }
        assert_eq!(request.head.host, Some(&b"x"[..]));
        assert!(String::from_utf8_lossy(&bytes).contains("\r\naccept:again\r\n"));
    }

    #[test]
    fn converted_requests_are_valid() {
        let put = [(":method", "PUT"), (":scheme", "https"), (":authority", "x:1"), (":path", "/v2/keys/a?b=c")];
        let form = [("content-type", "application/x-www-form-urlencoded"), ("authorization", "Basic eA==")];
        for length in [None, Some(("content-length", "7"))] {
            let head = head(&[&put[..], &form, length.as_slice()].concat());
            let mut bytes = Vec::new();
            match push_head(&mut bytes, &head, false) {
                BodyForm::Plain => bytes.extend_from_slice(b"value=x"),
                BodyForm::Chunked => [&b"value"[..], b"=x", b""].iter().for_each(|part| push_chunk(&mut bytes, part)),
            }
            let mut reader = RequestReader::new();
            if let ReaderAction::Decode = reader.next(&bytes, &Limits::default()) {
                reader.decode(&mut bytes);
            }
            let ReaderAction::Request(request) = reader.next(&bytes, &Limits::default()) else {
                panic!("a whole request")
            };
            assert_eq!(request.body, Ok(&b"value=x"[..]));
            let head = request.head;
            assert_eq!((head.method, head.target, head.host), (&b"PUT"[..], &b"/v2/keys/a?b=c"[..], Some(&b"x:1"[..])));
            assert_eq!(head.authorization, Some(&b"Basic eA=="[..]));
            assert!(!request.keep_alive);
        }
    }
}
