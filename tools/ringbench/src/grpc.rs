//! A minimal gRPC client connection over HTTP/2.
//!
//! Request headers equal those of etcd's Go client without TLS. By default, response headers aren't decoded: a call
//! succeeded if its response has a message. Calls and messages wait in the connection while they exceed the server's flow-control
//! windows or its limit of concurrent streams. So [`GrpcConnection::receive`] can also add to the output.

mod details;
mod flow;

use std::collections::HashMap;
use std::rc::Rc;

use foldhash::fast::FixedState;
use ringd_storage::payload::protobuf::push_varint;

#[doc(hidden)]
pub use details::{CallError, Details};
use flow::{Flow, StreamRequest};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Flow-control window of the connection and of each stream.
const WINDOW_BYTES: u32 = 1 << 30;
const DEFAULT_WINDOW_BYTES: u32 = 65_535;
const MAX_FRAME_BYTES: usize = 16_384;
/// Bytes before each gRPC message: a compression flag and the length.
const MESSAGE_PREFIX_BYTES: usize = 5;

// Types of HTTP/2 frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
// Flags of HTTP/2 frames.
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// The error code for a stream that is no longer needed.
const CANCEL: u32 = 8;
/// `:status: 200` in HPACK's static table.
const STATUS_200: u8 = 0x88;

/// A map with HTTP/2 stream identifiers as keys.
pub type StreamMap<T> = HashMap<u32, T, FixedState>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GrpcEvent {
    /// `head` has the first bytes of the message, at most [`GrpcConnection::head_bytes`].
    Message {
        stream: u32,
        head: Vec<u8>,
    },
    End {
        stream: u32,
        succeeded: bool,
    },
}

#[derive(Default)]
struct Stream {
    request: StreamRequest,
    /// The first `prefix_bytes` of the next message's prefix.
    prefix: [u8; MESSAGE_PREFIX_BYTES],
    prefix_bytes: usize,
    /// Missing bytes of the current message.
    missing_bytes: usize,
    /// The first bytes of the current message.
    head: Vec<u8>,
    /// Number of complete messages.
    messages: u64,
    /// Received bytes that no `WINDOW_UPDATE` of the stream has confirmed.
    unconfirmed_bytes: u32,
}

pub struct GrpcConnection {
    /// Bytes that the caller has to send.
    pub output: Vec<u8>,
    /// The authentication token that each request carries.
    token: Option<Rc<str>>,
    /// The paths of earlier calls. The server has these, and the headers that all calls share, in its dynamic table.
    paths: Vec<String>,
    next_stream: u32,
    streams: StreamMap<Stream>,
    flow: Flow,
    /// Received bytes that no `WINDOW_UPDATE` of the connection has confirmed.
    unconfirmed_bytes: u32,
    /// How much of each message is returned to the caller.
    pub head_bytes: usize,
    details: Option<Box<Details>>,
}

fn push_frame_head(out: &mut Vec<u8>, frame_type: u8, flags: u8, stream: u32, length: usize) {
    out.extend_from_slice(&(length as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[frame_type, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
}

fn push_frame(out: &mut Vec<u8>, frame_type: u8, flags: u8, stream: u32, payload: &[u8]) {
    push_frame_head(out, frame_type, flags, stream, payload.len());
    out.extend_from_slice(payload);
}

/// Counts received bytes, and sends a `WINDOW_UPDATE` when they exceed half of the flow-control window. Stream 0 is the
/// connection.
fn renew_window(out: &mut Vec<u8>, stream: u32, unconfirmed_bytes: &mut u32, received: usize) {
    *unconfirmed_bytes += received as u32;
    if *unconfirmed_bytes > WINDOW_BYTES / 2 {
        push_frame(out, WINDOW_UPDATE, 0, stream, &std::mem::take(unconfirmed_bytes).to_be_bytes());
    }
}

enum HeaderName {
    /// An index of HPACK's static table.
    Static(u8),
    New(&'static str),
}

/// Appends a header that the server adds to its dynamic table (RFC 7541, section 6.2.1).
fn push_indexed_header(out: &mut Vec<u8>, name: HeaderName, value: &str) {
    match name {
        HeaderName::Static(index) => out.push(0x40 | index),
        HeaderName::New(name) => {
            out.extend_from_slice(&[0x40, name.len() as u8]);
            out.extend_from_slice(name.as_bytes());
        }
    }
    push_header_value(out, value);
}

fn push_header_value(out: &mut Vec<u8>, value: &str) {
    // The first byte has seven bits for the length. If all are set, the rest of the length follows.
    match value.len().checked_sub(127) {
        None => out.push(value.len() as u8),
        Some(rest) => {
            out.push(127);
            push_varint(out, rest as u64);
        }
    }
    out.extend_from_slice(value.as_bytes());
}

impl GrpcConnection {
    pub fn new(token: Option<Rc<str>>) -> Self {
        let mut output = PREFACE.to_vec();
        let mut settings = vec![0, 4]; // SETTINGS_INITIAL_WINDOW_SIZE
        settings.extend_from_slice(&WINDOW_BYTES.to_be_bytes());
        push_frame(&mut output, SETTINGS, 0, 0, &settings);
        push_frame(&mut output, WINDOW_UPDATE, 0, 0, &(WINDOW_BYTES - DEFAULT_WINDOW_BYTES).to_be_bytes());
        let (paths, streams, flow) = (Vec::new(), StreamMap::default(), Flow::new(usize::MAX));
        Self { output, token, paths, next_stream: 1, streams, flow, unconfirmed_bytes: 0, head_bytes: 0, details: None }
    }

    /// A connection that returns whole messages, and collects [`Details`]. As in Go, its calls wait for the server's settings.
    #[doc(hidden)]
    pub fn with_details(is_https: bool, token: Option<Rc<str>>) -> Self {
        let mut details = Box::<Details>::default();
        details.is_https = is_https;
        Self { head_bytes: usize::MAX, details: Some(details), flow: Flow::new(0), ..Self::new(token) }
    }

    #[doc(hidden)]
    pub fn details(&mut self) -> Option<&mut Details> {
        self.details.as_deref_mut()
    }

    /// The server's limit of concurrent streams.
    #[doc(hidden)]
    pub fn streams_max(&self) -> usize {
        self.flow.streams_max
    }

    /// Starts a call and returns its stream. All calls of a connection must have the same authority.
    pub fn start_call(&mut self, path: &str, authority: &str) -> u32 {
        self.start_call_with_token(path, authority, None)
    }

    /// Like [`GrpcConnection::start_call`], for a connection whose calls have different tokens.
    #[doc(hidden)]
    pub fn start_call_with_token(&mut self, path: &str, authority: &str, token: Option<&str>) -> u32 {
        let shared_headers = 4 + usize::from(self.token.is_some());
        let is_https = self.details.as_ref().is_some_and(|details| details.is_https);
        let mut headers = Vec::with_capacity(16);
        headers.extend([0x83, 0x86 + u8::from(is_https)]); // `:method: POST` and `:scheme` of the static table
        let known = self.paths.iter().position(|known| known == path);
        if known.is_none() {
            push_indexed_header(&mut headers, HeaderName::Static(4), path);
            self.paths.push(path.to_owned());
        }

        // The dynamic table has the first path, the shared headers, and then the other paths. The newest header has the
        // index 62.
        let indexed = |position: usize| 0x80 | (61 + self.paths.len() + shared_headers - position) as u8;
        match known {
            None if self.paths.len() == 1 => {
                push_indexed_header(&mut headers, HeaderName::Static(1), authority);
                push_indexed_header(&mut headers, HeaderName::Static(31), "application/grpc");
                push_indexed_header(&mut headers, HeaderName::Static(58), "grpc-go/1.26.0");
                push_indexed_header(&mut headers, HeaderName::New("te"), "trailers");
                if let Some(token) = &self.token {
                    push_indexed_header(&mut headers, HeaderName::New("token"), token);
                }
            }
            _ => {
                headers.extend(known.map(|path| indexed(if path == 0 { 0 } else { shared_headers + path })));
                headers.extend((1..=shared_headers).map(indexed));
            }
        }

        if let Some(token) = token {
            // This form leaves the dynamic table as it is (RFC 7541, section 6.2.2).
            headers.extend_from_slice(b"\x00\x05token");
            push_header_value(&mut headers, token);
        }

        let stream = self.next_stream;
        self.next_stream += 2;
        self.streams.insert(stream, Stream::default());
        self.flow.open(&mut self.output, stream, headers);
        stream
    }

    pub fn send_message(&mut self, stream: u32, message: &[u8], is_last: bool) {
        if let Some(Stream { request, .. }) = self.streams.get_mut(&stream) {
            self.flow.send(&mut self.output, stream, request, message, is_last);
        }
    }

    /// Ends a call, which then has no further events.
    #[doc(hidden)]
    pub fn cancel(&mut self, stream: u32) {
        if self.streams.remove(&stream).is_some() {
            self.flow.close(&mut self.output, stream, true);
            self.flow.resume(&mut self.output, &mut self.streams);
        }
    }

    /// Handles the complete frames at the start of `input`, and appends their events. Returns the length of these frames, or
    /// `None` if the server ends the connection.
    pub fn receive(&mut self, input: &[u8], events: &mut Vec<GrpcEvent>) -> Option<usize> {
        let mut at = 0;
        while let Some(header) = input.get(at..at + 9) {
            let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
            let Some(payload) = input.get(at + 9..at + 9 + length) else { break };
            let (frame_type, flags) = (header[3], header[4]);
            let stream = u32::from_be_bytes([header[5], header[6], header[7], header[8]]);
            let is_end = frame_type <= HEADERS && flags & END_STREAM != 0;

            self.collect_details(frame_type, is_end, stream, payload)?;
            match frame_type {
                DATA => self.receive_data(stream, payload, events),
                SETTINGS if flags & ACK == 0 => {
                    self.flow.apply_settings(payload);
                    push_frame(&mut self.output, SETTINGS, ACK, 0, &[]);
                }
                WINDOW_UPDATE => self.flow.widen(stream, payload, &mut self.streams),
                PING if flags & ACK == 0 => push_frame(&mut self.output, PING, ACK, 0, payload),
                GOAWAY => return None,
                _ => {}
            }

            if (is_end || frame_type == RST_STREAM)
                && let Some(ended) = self.streams.remove(&stream)
            {
                // Without a reset, the server would count a stream whose request is incomplete as open.
                self.flow.close(&mut self.output, stream, is_end && !ended.request.is_complete());
                events.push(GrpcEvent::End { stream, succeeded: ended.messages > 0 });
            }
            at += 9 + length;
        }

        self.flow.resume(&mut self.output, &mut self.streams);
        Some(at)
    }

    /// Returns `None` for invalid headers.
    fn collect_details(&mut self, frame_type: u8, is_end: bool, stream: u32, payload: &[u8]) -> Option<()> {
        let Some(details) = &mut self.details else { return Some(()) };
        match frame_type {
            HEADERS => {
                // Decoding the headers of each successful call would cost more than the rest of the call.
                let is_answered = |call: &Stream| call.messages > 0 && call.request.is_complete();
                let is_success = match is_end {
                    true => self.streams.get(&stream).is_some_and(is_answered),
                    false => payload.first() == Some(&STATUS_200),
                };
                let changes_table = !payload.iter().all(|byte| (0x80..0xff).contains(byte));
                if changes_table || !is_success {
                    details.read_headers(stream, self.streams.contains_key(&stream), payload)?;
                }
            }
            RST_STREAM if self.streams.contains_key(&stream) => details.read_reset(stream, payload),
            SETTINGS => details.has_settings = true,
            GOAWAY => details.has_go_away = true,
            _ => {}
        }
        Some(())
    }

    fn receive_data(&mut self, stream: u32, mut payload: &[u8], events: &mut Vec<GrpcEvent>) {
        renew_window(&mut self.output, 0, &mut self.unconfirmed_bytes, payload.len());
        let Some(response) = self.streams.get_mut(&stream) else { return };
        renew_window(&mut self.output, stream, &mut response.unconfirmed_bytes, payload.len());
        while !payload.is_empty() {
            if response.missing_bytes == 0 {
                // A proxy can split the prefix between two frames.
                let (part, rest) = payload.split_at(payload.len().min(MESSAGE_PREFIX_BYTES - response.prefix_bytes));
                response.prefix[response.prefix_bytes..][..part.len()].copy_from_slice(part);
                response.prefix_bytes = (response.prefix_bytes + part.len()) % MESSAGE_PREFIX_BYTES;
                if response.prefix_bytes > 0 {
                    return;
                }

                let [_, length @ ..] = response.prefix;
                response.missing_bytes = u32::from_be_bytes(length) as usize;
                payload = rest;
            }
            let part = response.missing_bytes.min(payload.len());
            response.missing_bytes -= part;
            let wanted = self.head_bytes.saturating_sub(response.head.len()).min(part);
            response.head.extend_from_slice(&payload[..wanted]);
            payload = &payload[part..];
            if response.missing_bytes == 0 {
                response.messages += 1;
                events.push(GrpcEvent::Message { stream, head: std::mem::take(&mut response.head) });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a response, with each message in two frames. The first frame ends within the prefix.
    fn response(stream: u32, messages: &[&[u8]]) -> Vec<u8> {
        let mut out = Vec::new();
        push_frame(&mut out, HEADERS, END_HEADERS, stream, b"\x88");
        for message in messages {
            let bytes = [&[0, 0, 0, 0, message.len() as u8], *message].concat();
            push_frame(&mut out, DATA, 0, stream, &bytes[..3]);
            push_frame(&mut out, DATA, 0, stream, &bytes[3..]);
        }
        push_frame(&mut out, HEADERS, END_HEADERS | END_STREAM, stream, b"\xbe");
        out
    }

    #[test]
    fn responses_may_arrive_byte_by_byte() {
        let mut connection = GrpcConnection::new(None);
        connection.head_bytes = 2;
        let (first, second) = (connection.start_call("/p", "h"), connection.start_call("/p", "h"));
        let bytes = [response(second, &[b"abc", b"de"]), response(first, &[])].concat();
        let expected = [
            GrpcEvent::Message { stream: second, head: b"ab".to_vec() },
            GrpcEvent::Message { stream: second, head: b"de".to_vec() },
            GrpcEvent::End { stream: second, succeeded: true },
            GrpcEvent::End { stream: first, succeeded: false },
        ];
        let (mut events, mut start) = (Vec::new(), 0);
        for end in 0..=bytes.len() {
            start += connection.receive(&bytes[start..end], &mut events).expect("the connection stays open");
        }
        assert_eq!((events.as_slice(), start), (&expected[..], bytes.len()));
        let mut goaway = Vec::new();
        push_frame(&mut goaway, GOAWAY, 0, 0, &[0; 8]);
        assert_eq!(connection.receive(&goaway, &mut events), None);
    }

    #[test]
    fn the_windows_of_the_connection_and_of_each_stream_are_renewed() {
        let mut connection = GrpcConnection::new(None);
        let stream = connection.start_call("/p", "h");
        connection.output.clear();
        // The largest frame, with the start of a message of 4 GiB.
        let mut frame = Vec::new();
        push_frame(&mut frame, DATA, 0, stream, &vec![0xff; 0xff_ffff]);
        let frames = WINDOW_BYTES / 2 / 0xff_ffff + 1;
        for _ in 0..frames {
            assert_eq!(connection.receive(&frame, &mut Vec::new()), Some(frame.len()));
        }
        let mut updates = Vec::new();
        for renewed in [0, stream] {
            push_frame(&mut updates, WINDOW_UPDATE, 0, renewed, &(frames * 0xff_ffff).to_be_bytes());
        }
        assert_eq!(connection.output, updates);
    }

    #[test]
    fn the_headers_of_a_cancelled_call_count_for_later_errors() {
        let mut connection = GrpcConnection::with_details(false, None);
        connection.receive(&[0, 0, 0, SETTINGS, 0, 0, 0, 0, 0], &mut Vec::new());
        let [cancelled, failed, refused] = [(); 3].map(|()| connection.start_call("/p", "h"));
        connection.cancel(cancelled);

        let (mut headers, mut input, mut events) = (Vec::new(), Vec::new(), Vec::new());
        push_indexed_header(&mut headers, HeaderName::New("grpc-status"), "5");
        push_indexed_header(&mut headers, HeaderName::New("grpc-message"), "100%25");
        push_frame(&mut input, HEADERS, END_HEADERS | END_STREAM, cancelled, &headers);
        push_frame(&mut input, HEADERS, END_HEADERS | END_STREAM, failed, b"\xbf\xbe");
        push_frame(&mut input, RST_STREAM, 0, refused, &7_u32.to_be_bytes());
        assert_eq!(connection.receive(&input, &mut events), Some(input.len()));

        assert_eq!(events, [failed, refused].map(|stream| GrpcEvent::End { stream, succeeded: false }));
        let details = connection.details().expect("details");
        assert_eq!(details.take_error(cancelled), None);
        assert_eq!(details.take_error(failed), Some(CallError { code: "NotFound", message: "100%".into() }));
        assert_eq!(details.take_error(refused).map(|error| error.code), Some("Unavailable"));
    }

    #[test]
    fn later_calls_refer_to_the_headers_of_the_first() {
        for (token, header_bytes) in [(None, 7), (Some("x".repeat(300).into()), 8)] {
            let mut connection = GrpcConnection::new(token);
            connection.start_call("/etcdserverpb.KV/Range", "127.0.0.1:2379");
            let before = connection.output.len();
            connection.start_call("/etcdserverpb.KV/Range", "127.0.0.1:2379");
            assert_eq!(connection.output.len() - before, 9 + header_bytes);
        }
    }
}
