//! gRPC over HTTP/2 for servers: reads calls and messages, and sends responses and errors. Errors have the texts of grpc-go,
//! which etcd uses.
//!
//! A message that arrives in one piece isn't copied. Clients can compress their messages with gzip. Responses aren't
//! compressed.

use std::borrow::Cow;
use std::io::Read as _;
use std::time::Duration;

use flate2::read::MultiGzDecoder;
use ringd_storage::payload::client::TraceId;

use super::http2::connection::Http2Connection;
use super::http2::field::HeaderField;
use super::http2::frame::StreamId;
use super::http2::head::Http2Head;
use super::http2::hpack::{FieldWriter, Repeated};
use super::trace_context::read_trace_id;
use crate::api::v3::status::{Code, Status};

#[doc(hidden)]
pub use crate::compat::wire_grpc::*;

/// Length of the prefix of each message, which contains the compression flag and the length of the message.
pub const PREFIX_BYTES: usize = 5;
const CONTENT_TYPE: &[u8] = b"application/grpc";
/// Size of the fields of an error response without its message and content type, as HTTP/2 counts it for the client's limit.
const ERROR_FIELDS_BYTES: usize = 256;
/// Maximum size to which the event loop decompresses a message. It is small, because one frame can contain hundreds of
/// compressed messages, and other clients wait meanwhile.
const UNPACKED_AT_ONCE_BYTES: usize = 16 << 10;

/// The options of a call. Its path and credentials are in the [`Http2Head`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GrpcCall {
    pub timeout: Option<Duration>,
    /// The client wants an error if the member knows no leader.
    pub needs_leader: bool,
    /// The client can compress messages with gzip.
    pub has_gzip: bool,
    pub trace: Option<TraceId>,
    /// The content type if it isn't exactly `application/grpc`. The response has the same one.
    content_type: Option<Box<[u8]>>,
}

/// The reason why a request isn't a valid call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GrpcCallError {
    /// The content type isn't gRPC. The request can be served as ordinary HTTP, or reset with PROTOCOL_ERROR.
    OtherContent,
    /// The stream has to be reset with PROTOCOL_ERROR.
    Malformed,
    /// The call has to be answered with this error.
    Refused(Status),
}

impl GrpcCall {
    /// Reads the options from the head of a request.
    pub fn read(head: &Http2Head) -> Result<Self, GrpcCallError> {
        let rest = head.get(HeaderField::ContentType).and_then(|content| content.strip_prefix(CONTENT_TYPE));
        let content_type = match rest {
            Some(b"") => None,
            Some([b'+' | b';', ..]) => head.get(HeaderField::ContentType).map(Box::from),
            _ => return Err(GrpcCallError::OtherContent),
        };
        let timeout = match head.get(HeaderField::GrpcTimeout) {
            Some(text) => Some(read_timeout(text).ok_or(GrpcCallError::Malformed)?),
            None => None,
        };
        let has_gzip = match head.get(HeaderField::GrpcEncoding) {
            None | Some(b"" | b"identity") => false,
            Some(b"gzip") => true,
            Some(encoding) => {
                let encoding = String::from_utf8_lossy(encoding);
                let message = format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}");
                return Err(GrpcCallError::Refused(Status::new(Code::Unimplemented, message)));
            }
        };
        let needs_leader = head.get(HeaderField::HasLeader) == Some(b"true");
        let trace = head.get(HeaderField::Traceparent).and_then(read_trace_id);
        Ok(Self { timeout, needs_leader, has_gzip, trace, content_type })
    }

    /// The credentials of a call.
    #[must_use]
    pub fn token(head: &Http2Head) -> Option<&[u8]> {
        head.get(HeaderField::Token).or_else(|| head.get(HeaderField::Authorization))
    }

    fn push_head(&self, fields: &mut FieldWriter<'_>) {
        fields.status(200);
        match &self.content_type {
            None => fields.repeated(Repeated::GrpcContent),
            Some(content_type) => fields.field(b"content-type", content_type),
        }
    }
}

/// Parses `grpc-timeout`: up to eight digits and a unit.
#[must_use]
pub fn read_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    if !(1..=8).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let count = digits.iter().fold(0, |count, digit| count * 10 + u64::from(digit - b'0'));
    Some(match unit {
        b'H' => Duration::from_secs(count * 3600),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

/// The next message of a stream.
#[derive(Debug, PartialEq, Eq)]
pub enum Received<'a> {
    Message(&'a [u8]),
    /// A compressed message that is too long to be decompressed by the event loop. The caller passes the message to
    /// [`unpack`] on another thread, and then calls [`Inbox::resume`].
    Packed(Vec<u8>),
}

/// Assembles the messages of a stream.
#[derive(Debug, Default)]
pub struct Inbox {
    /// An incomplete message, the last one that was returned, or all data that has arrived since [`Received::Packed`].
    buffer: Vec<u8>,
    /// The message in `buffer` was returned.
    is_returned: bool,
    /// Messages can be compressed with gzip.
    has_gzip: bool,
    /// A message is being decompressed on another thread.
    is_unpacking: bool,
    /// The client ended the stream in the meantime.
    is_over: bool,
}

/// Decompresses a message, and adds the prefix of an uncompressed one.
///
/// # Errors
/// The message is invalid, or has more than `bytes_max` bytes after decompression.
pub fn unpack(message: &[u8], bytes_max: usize) -> Result<Vec<u8>, Status> {
    let mut unpacked = prefix(0).to_vec();
    // One more byte than allowed shows that the message is too long.
    let mut decoder = MultiGzDecoder::new(message).take(bytes_max as u64 + 1);
    let length = decoder.read_to_end(&mut unpacked).map_err(|error| {
        Status::new(Code::Internal, format!("grpc: failed to decompress the received message: {error}"))
    })?;
    if length > bytes_max {
        let message = format!("grpc: received message after decompression larger than max {bytes_max}");
        return Err(Status::new(Code::ResourceExhausted, message));
    }
    unpacked[..PREFIX_BYTES].copy_from_slice(&prefix(length));
    Ok(unpacked)
}

impl Inbox {
    /// `has_gzip` tells that the client can compress messages with gzip.
    #[must_use]
    pub fn new(has_gzip: bool) -> Self {
        Self { has_gzip, ..Self::default() }
    }

    /// Removes the next message from the start of `data`. Returns `None` if the message isn't complete, or while another one
    /// is being decompressed. `data` is then empty, because its bytes are stored for the next call.
    ///
    /// # Errors
    /// The message is invalid, or has more than `bytes_max` bytes before or after decompression. The call has to be answered
    /// with this error.
    pub fn next<'s, 'd: 's>(
        &'s mut self,
        data: &mut &'d [u8],
        bytes_max: usize,
    ) -> Result<Option<Received<'s>>, Status> {
        if self.is_unpacking {
            self.buffer.extend_from_slice(std::mem::take(data));
            return Ok(None);
        }
        if std::mem::take(&mut self.is_returned) {
            self.buffer = Vec::new();
        }

        if self.buffer.is_empty() {
            if let Some((length, is_packed)) = self.read_prefix(data, bytes_max)?
                && let Some((message, rest)) = data[PREFIX_BYTES..].split_at_checked(length)
            {
                *data = rest;
                return if is_packed { self.unpack(message, bytes_max) } else { Ok(Some(Received::Message(message))) };
            }
            self.buffer.extend_from_slice(std::mem::take(data));
            return Ok(None);
        }

        self.fill_buffer(data, PREFIX_BYTES);
        let Some((length, is_packed)) = self.read_prefix(&self.buffer, bytes_max)? else { return Ok(None) };
        self.fill_buffer(data, PREFIX_BYTES + length);
        if self.buffer.len() < PREFIX_BYTES + length {
            return Ok(None);
        }

        if is_packed {
            let message = std::mem::take(&mut self.buffer);
            return self.unpack(&message[PREFIX_BYTES..], bytes_max);
        }
        self.is_returned = true;
        Ok(Some(Received::Message(&self.buffer[PREFIX_BYTES..])))
    }

    /// Decompresses a message, unless that would take too long.
    fn unpack(&mut self, message: &[u8], bytes_max: usize) -> Result<Option<Received<'_>>, Status> {
        match unpack(message, bytes_max.min(UNPACKED_AT_ONCE_BYTES)) {
            Err(status) if status.code == Code::ResourceExhausted && bytes_max > UNPACKED_AT_ONCE_BYTES => {
                self.is_unpacking = true;
                Ok(Some(Received::Packed(message.to_vec())))
            }
            unpacked => {
                self.buffer = unpacked?;
                self.is_returned = true;
                Ok(Some(Received::Message(&self.buffer[PREFIX_BYTES..])))
            }
        }
    }

    /// Whether a message is being decompressed on another thread. `is_over` tells that the client has ended the stream,
    /// which is recorded for [`Inbox::resume`] to return.
    pub const fn is_unpacking(&mut self, is_over: bool) -> bool {
        self.is_over |= is_over;
        self.is_unpacking
    }

    /// Stores all data until [`Inbox::resume`], as during a decompression.
    pub(crate) const fn pause(&mut self) {
        self.is_unpacking = true;
    }

    /// Returns the data that has arrived while a message was decompressed, and whether the client has ended the stream. The
    /// caller processes the message first, and then this data.
    pub fn resume(&mut self) -> (Vec<u8>, bool) {
        self.is_unpacking = false;
        (std::mem::take(&mut self.buffer), self.is_over)
    }

    /// The length of the message whose prefix is at the start of `bytes`, and whether the message is compressed. Returns `None`
    /// if the prefix isn't complete.
    fn read_prefix(&self, bytes: &[u8], bytes_max: usize) -> Result<Option<(usize, bool)>, Status> {
        let Some(&[form, l1, l2, l3, l4]) = bytes.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let length = u32::from_be_bytes([l1, l2, l3, l4]) as usize;
        if length > bytes_max {
            let message = format!("grpc: received message larger than max ({length} vs. {bytes_max})");
            return Err(Status::new(Code::ResourceExhausted, message));
        }
        match form {
            0 => Ok(Some((length, false))),
            1 if self.has_gzip => Ok(Some((length, true))),
            1 => Err(Status::fixed(Code::Internal, "grpc: compressed flag set with identity or empty encoding")),
            _ => Err(Status::new(Code::Internal, format!("grpc: received unexpected payload format {form}"))),
        }
    }

    /// Moves bytes from `data` to the buffer until it has `length` bytes.
    fn fill_buffer(&mut self, data: &mut &[u8], length: usize) {
        let missing = length.saturating_sub(self.buffer.len()).min(data.len());
        let (next, rest) = data.split_at(missing);
        self.buffer.extend_from_slice(next);
        *data = rest;
    }

    /// Size of the buffer. The caller has to limit the sum for all streams.
    pub fn held_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    /// The error for a call whose client has ended the stream before it sent a required message.
    pub fn ended(&self) -> Status {
        let is_inside = !self.buffer.is_empty() && !self.is_returned;
        Status::fixed(Code::Unknown, if is_inside { "unexpected EOF" } else { "EOF" })
    }
}

/// The prefix of a message with this length.
#[must_use]
pub const fn prefix(length: usize) -> [u8; PREFIX_BYTES] {
    let [l1, l2, l3, l4] = (length as u32).to_be_bytes();
    [0, l1, l2, l3, l4]
}

/// Appends a message with its prefix. `encode` writes the message.
pub fn push_message(out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&prefix(0));
    encode(out);
    let length = out.len() - start - PREFIX_BYTES;
    out[start..start + PREFIX_BYTES].copy_from_slice(&prefix(length));
}

/// Sends a response with one message. Like the following functions, it returns false if the stream isn't open.
pub fn respond<T: Default>(
    connection: &mut Http2Connection<T>,
    stream: StreamId,
    call: &GrpcCall,
    out: &mut Vec<u8>,
    encode: impl FnOnce(&mut Vec<u8>),
) -> bool {
    send(connection, stream, call, out, encode) && finish(connection, stream, call, out)
}

/// Sends a message without ending the response.
pub fn send<T: Default>(
    connection: &mut Http2Connection<T>,
    stream: StreamId,
    call: &GrpcCall,
    out: &mut Vec<u8>,
    encode: impl FnOnce(&mut Vec<u8>),
) -> bool {
    begin(connection, stream, call, out) && connection.send(stream, out, |out| push_message(out, encode))
}

/// Sends the head of a response if it wasn't sent yet. Must be called before [`Http2Connection::writer`].
pub fn begin<T: Default>(
    connection: &mut Http2Connection<T>,
    stream: StreamId,
    call: &GrpcCall,
    out: &mut Vec<u8>,
) -> bool {
    connection.has_begun(stream) || connection.begin(stream, out, |fields| call.push_head(fields))
}

/// Ends a successful response.
pub fn finish<T: Default>(
    connection: &mut Http2Connection<T>,
    stream: StreamId,
    call: &GrpcCall,
    out: &mut Vec<u8>,
) -> bool {
    let has_begun = connection.has_begun(stream);
    connection.end(stream, out, |fields| {
        if !has_begun {
            call.push_head(fields);
        }
        fields.repeated(Repeated::GrpcOk);
    })
}

/// Ends a response with an error.
pub fn reject<T: Default>(
    connection: &mut Http2Connection<T>,
    stream: StreamId,
    call: &GrpcCall,
    out: &mut Vec<u8>,
    status: &Status,
) -> bool {
    let has_begun = connection.has_begun(stream);
    let other_bytes = ERROR_FIELDS_BYTES + call.content_type.as_ref().map_or(0, |content_type| content_type.len());
    let message_bytes_max = connection.fields_bytes_max().saturating_sub(other_bytes);
    connection.end(stream, out, |fields| {
        if !has_begun {
            call.push_head(fields);
        }
        fields.field(b"grpc-status", itoa::Buffer::new().format(status.code as u8).as_bytes());
        fields.field(b"grpc-message", truncated(&escaped(&status.message), message_bytes_max));
    })
}

/// Truncates an escaped message to `bytes_max` bytes, but not inside an escape sequence.
fn truncated(message: &[u8], bytes_max: usize) -> &[u8] {
    if message.len() <= bytes_max {
        return message;
    }
    let (start, end) = message[..bytes_max].split_at(bytes_max.saturating_sub(2));
    let escape = end.iter().position(|&byte| byte == b'%');
    &message[..start.len() + escape.unwrap_or(end.len())]
}

/// Escapes a message for a header. Only printable ASCII characters without `%` are kept.
fn escaped(message: &str) -> Cow<'_, [u8]> {
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && *byte != b'%';
    if message.as_bytes().iter().all(is_plain) {
        return Cow::Borrowed(message.as_bytes());
    }
    let mut text = Vec::with_capacity(message.len() + 16);
    for byte in message.bytes() {
        if is_plain(&byte) {
            text.push(byte);
        } else {
            text.extend_from_slice(format!("%{byte:02X}").as_bytes());
        }
    }
    Cow::Owned(text)
}
