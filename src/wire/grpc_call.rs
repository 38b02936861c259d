//! gRPC over HTTP/2 for clients: writes the head of a call, and reads messages and the status of the response.

use std::borrow::Cow;

use super::grpc::PREFIX_BYTES;
use super::http2::field::HeaderField;
use super::http2::head::Http2Head;
use super::http2::hpack::FieldWriter;
use crate::api::v3::status::{Code, Status};

/// The capacity that [`MessageAssembler`] keeps between messages.
const KEPT_BYTES: usize = 32 << 10;

/// The metadata that members read from a call.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Metadata {
    pub token: Option<Box<[u8]>>,
    /// The value of `grpc-timeout`.
    pub timeout: Option<Box<[u8]>>,
    /// The value of `traceparent`.
    pub traceparent: Option<Box<[u8]>>,
    /// The client wants an error if the member knows no leader.
    pub needs_leader: bool,
}

/// Writes the head of a call on a connection without TLS.
pub fn put_head(fields: &mut FieldWriter<'_>, path: &[u8], authority: &[u8], metadata: &Metadata) {
    put_head_with_scheme(fields, b"http", path, authority, metadata);
}

/// Writes the head of a call on a connection with TLS.
pub fn put_secure_head(fields: &mut FieldWriter<'_>, path: &[u8], authority: &[u8], metadata: &Metadata) {
    put_head_with_scheme(fields, b"https", path, authority, metadata);
}

fn put_head_with_scheme(
    fields: &mut FieldWriter<'_>,
    scheme: &[u8],
    path: &[u8],
    authority: &[u8],
    metadata: &Metadata,
) {
    fields.field(b":method", b"POST");
    fields.field(b":scheme", scheme);
    fields.field(b":path", path);
    fields.field(b":authority", authority);
    fields.field(b"content-type", b"application/grpc");
    fields.field(b"te", b"trailers");
    for (name, value) in [
        (&b"token"[..], &metadata.token),
        (b"grpc-timeout", &metadata.timeout),
        (b"traceparent", &metadata.traceparent),
    ] {
        if let Some(value) = &value {
            fields.field(name, value);
        }
    }
    if metadata.needs_leader {
        fields.field(b"hasleader", b"true");
    }
}

/// Assembles the messages of a response. Their size isn't limited.
#[derive(Debug, Default)]
pub struct MessageAssembler(Vec<u8>);

impl MessageAssembler {
    /// Adds received data, and passes each complete message to `each`.
    pub fn add(&mut self, bytes: &[u8], mut each: impl FnMut(&[u8])) {
        self.0.extend_from_slice(bytes);
        let mut start = 0;
        while let Some([_, length @ ..]) = self.0[start..].first_chunk::<PREFIX_BYTES>()
            && let Some(message) = self.0[start + PREFIX_BYTES..].get(..u32::from_be_bytes(*length) as usize)
        {
            each(message);
            start += PREFIX_BYTES + message.len();
        }
        self.0.drain(..start);
        // A stream can stay open for long after a large message.
        if start > 0 {
            self.0.shrink_to(KEPT_BYTES.max(2 * self.0.len()));
        }
    }
}

/// The result of a call, which is in the trailers of the response.
pub fn outcome(head: &Http2Head) -> Result<(), Status> {
    let number = head.get(HeaderField::GrpcStatus).and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
    match number.map(Code::numbered) {
        Some(Some(Code::Ok)) => Ok(()),
        Some(code) => {
            let message = unescaped(head.get(HeaderField::GrpcMessage).unwrap_or_default());
            Err(Status::new(code.unwrap_or(Code::Unknown), String::from_utf8_lossy(&message).into_owned()))
        }
        None => Err(Status::fixed(Code::Internal, "server closed the stream without sending trailers")),
    }
}

/// Decodes `%` and two hex digits.
fn unescaped(text: &[u8]) -> Cow<'_, [u8]> {
    let Some(first) = memchr::memchr(b'%', text) else { return Cow::Borrowed(text) };
    let (plain, mut rest) = text.split_at(first);
    let mut plain = plain.to_vec();
    while let Some((&byte, after)) = rest.split_first() {
        let digit = |index: usize| after.get(index).and_then(|&digit| char::from(digit).to_digit(16));
        match (byte, digit(0), digit(1)) {
            (b'%', Some(high), Some(low)) => {
                plain.push((high << 4 | low) as u8);
                rest = &after[2..];
            }
            _ => {
                plain.push(byte);
                rest = after;
            }
        }
    }
    Cow::Owned(plain)
}

#[test]
fn assembles_messages_from_pieces() {
    let bytes = b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x01c";
    for piece_bytes in 1..=bytes.len() {
        let (mut gathered, mut all) = (MessageAssembler::default(), Vec::new());
        bytes.chunks(piece_bytes).for_each(|part| gathered.add(part, |message| all.push(message.to_vec())));
        assert_eq!(all, [&b"ab"[..], b"", b"c"]);
    }
}

#[test]
fn decodes_escape_sequences() {
    for (text, plain) in [("a b", "a b"), ("%25 50%", "% 50%"), ("%c3%A9%zz%4", "é%zz%4")] {
        assert_eq!(unescaped(text.as_bytes()), plain.as_bytes());
    }
}
