//! Websockets for servers (RFC 6455).

use std::io::{ErrorKind, Read, Result as IoResult, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha1::{Digest as _, Sha1};
use tungstenite::error::Error;
use tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tungstenite::protocol::frame::{CloseFrame, FrameHeader, Utf8Bytes};
use tungstenite::protocol::{Message, Role, WebSocketConfig, WebSocketContext};

use super::http_request::RequestHead;

/// The constant that the server hashes together with the client's key (RFC 6455, section 1.3).
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const READ_BUFFER_BYTES: usize = 4 << 10;
/// Length of a client's control frame without its data.
const CONTROL_FRAME_BYTES: usize = 6;

/// The key of a request for a websocket. Returns `None` for other requests and versions.
#[must_use]
pub fn key<'a>(head: &RequestHead<'a>) -> Option<&'a [u8]> {
    let is_websocket = head.method == b"GET"
        && head.upgrade.is_some_and(|upgrade| upgrade.eq_ignore_ascii_case(b"websocket"))
        && head.header("sec-websocket-version") == Some(b"13");
    head.header("sec-websocket-key").filter(|_| is_websocket)
}

/// Appends the response that opens the websocket. `protocol` must be one that the client has offered.
pub fn push_agreement(out: &mut Vec<u8>, key: &[u8], protocol: Option<&str>) {
    let accept = STANDARD.encode(Sha1::new().chain_update(key).chain_update(KEY_SUFFIX).finalize());
    out.extend_from_slice(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n");
    if let Some(protocol) = protocol {
        out.extend_from_slice(format!("Sec-WebSocket-Protocol: {protocol}\r\n").as_bytes());
    }
    out.extend_from_slice(format!("Sec-WebSocket-Accept: {accept}\r\n\r\n").as_bytes());
}

/// Appends a frame with a part of a text message.
pub fn push_part(out: &mut Vec<u8>, text: &[u8], is_first: bool, is_last: bool) {
    let opcode = OpCode::Data(if is_first { Data::Text } else { Data::Continue });
    let header = FrameHeader { is_final: is_last, opcode, ..FrameHeader::default() };
    header.format(text.len() as u64, out).expect("writing to memory cannot fail");
    out.extend_from_slice(text);
}

#[derive(Debug, PartialEq, Eq)]
pub enum WebsocketEvent {
    /// There is no complete message.
    NeedMore,
    Message(Vec<u8>),
    /// The client has closed the websocket, or has sent something invalid.
    End,
}

/// The server's side of a websocket.
#[derive(Debug)]
pub struct Websocket {
    context: WebSocketContext,
    /// Number of bytes received since the last message, without control frames.
    held: usize,
}

/// The input and output of a websocket as the socket that `tungstenite` needs.
struct MemorySocket<'a, 'i> {
    input: &'a mut &'i [u8],
    out: &'a mut Vec<u8>,
}

impl Read for MemorySocket<'_, '_> {
    fn read(&mut self, into: &mut [u8]) -> IoResult<usize> {
        if self.input.is_empty() { Err(ErrorKind::WouldBlock.into()) } else { self.input.read(into) }
    }
}

impl Write for MemorySocket<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> IoResult<usize> {
        self.out.write(bytes)
    }

    fn flush(&mut self) -> IoResult<()> {
        Ok(())
    }
}

impl Websocket {
    /// `bytes_max` is the maximum size of a message.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .write_buffer_size(0)
            .max_message_size(Some(bytes_max))
            .max_frame_size(Some(bytes_max));
        Self { context: WebSocketContext::new(Role::Server, Some(config)), held: 0 }
    }

    /// Number of received bytes of the incomplete message, including the headers of its frames.
    pub const fn held(&self) -> usize {
        self.held
    }

    /// Processes input until there is a complete message. Responses to control frames are appended to `out`.
    pub fn next(&mut self, input: &mut &[u8], out: &mut Vec<u8>) -> WebsocketEvent {
        let (before, mut control_bytes) = (input.len(), 0);
        let event = loop {
            break match self.context.read(&mut MemorySocket { input, out }) {
                Ok(Message::Text(text)) => WebsocketEvent::Message(text.as_str().as_bytes().to_vec()),
                Ok(Message::Binary(bytes)) => WebsocketEvent::Message(bytes.to_vec()),
                Ok(Message::Close(_)) => {
                    // Sends the close frame that answers the client's.
                    drop(self.context.flush(&mut MemorySocket { input, out }));
                    WebsocketEvent::End
                }
                Ok(Message::Ping(data) | Message::Pong(data)) => {
                    control_bytes += CONTROL_FRAME_BYTES + data.len();
                    continue;
                }
                Ok(Message::Frame(_)) => continue,
                Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => WebsocketEvent::NeedMore,
                Err(Error::Capacity(_)) => self.close(CloseCode::Size, out),
                Err(Error::Utf8(_)) => self.close(CloseCode::Invalid, out),
                Err(_) => self.close(CloseCode::Protocol, out),
            };
        };
        self.held = if event == WebsocketEvent::NeedMore {
            // The subtraction saturates, because a control frame that was read together with the last message wasn't
            // added to `held`.
            (self.held + before - input.len()).saturating_sub(control_bytes)
        } else {
            0
        };
        event
    }

    /// Closes the websocket after the last message.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        self.close(CloseCode::Normal, out);
    }

    /// Closes the websocket because the server is overloaded.
    pub fn put_off(&mut self, out: &mut Vec<u8>) {
        self.close(CloseCode::Again, out);
    }

    fn close(&mut self, code: CloseCode, out: &mut Vec<u8>) -> WebsocketEvent {
        let frame = CloseFrame { code, reason: Utf8Bytes::default() };
        drop(self.context.close(&mut MemorySocket { input: &mut &b""[..], out }, Some(frame)));
        WebsocketEvent::End
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::http_request::{Limits, ParsedHead, parse_head};

    const REQUEST: &str = "GET /v3/watch HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: keep-alive, Upgrade\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

    /// A masked frame of a client.
    fn frame(first: u8, payload: &[u8], mask: u8) -> Vec<u8> {
        let mut frame = vec![first, 0x80 | payload.len() as u8, mask, mask, mask, mask];
        frame.extend(payload.iter().map(|byte| byte ^ mask));
        frame
    }

    #[test]
    fn accepts_requests_for_websockets() {
        let key = |text: &str| match parse_head(text.as_bytes(), &Limits::default()) {
            Ok(ParsedHead::Head(head)) => super::key(&head).map(<[u8]>::to_vec),
            other => panic!("{other:?}"),
        };
        let mut out = Vec::new();
        push_agreement(&mut out, &key(REQUEST).expect("a valid request"), None);
        // The example of RFC 6455, section 1.3.
        assert!(out.ends_with(b"\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"));
        for (valid, invalid) in [("GET", "POST"), ("13", "8"), ("keep-alive, Upgrade", "close"), ("websocket", "h2c")] {
            assert_eq!(key(&REQUEST.replace(valid, invalid)), None, "{invalid}");
        }
    }

    #[test]
    fn assembles_messages_from_pieces() {
        let frames = [
            frame(0x81, b"one", 0),
            frame(0x01, b"t", 7),
            frame(0x89, b"there?", 7),
            frame(0x80, b"wo", 9),
            frame(0x82, b"\xff", 1),
            frame(0x88, b"\x03\xe8", 1),
        ];
        let bytes = frames.concat();
        for piece_bytes in 1..=bytes.len() {
            let (mut websocket, mut out, mut events) = (Websocket::new(20), Vec::new(), Vec::new());
            for mut part in bytes.chunks(piece_bytes) {
                while events.last() != Some(&WebsocketEvent::End) {
                    match websocket.next(&mut part, &mut out) {
                        WebsocketEvent::NeedMore => break,
                        other => events.push(other),
                    }
                }
            }
            let message = |bytes: &[u8]| WebsocketEvent::Message(bytes.to_vec());
            assert_eq!(events, [message(b"one"), message(b"two"), message(b"\xff"), WebsocketEvent::End]);
            assert_eq!(out, b"\x8a\x06there?\x88\x02\x03\xe8");
        }
    }

    #[test]
    fn control_frames_are_no_part_of_an_incomplete_message() {
        let (mut websocket, mut out) = (Websocket::new(20), Vec::new());
        let mut held = |bytes: &[u8]| {
            let mut input = bytes;
            while let WebsocketEvent::Message(_) = websocket.next(&mut input, &mut out) {}
            websocket.held()
        };
        let (ping, pong) = (frame(0x89, b"there?", 7), frame(0x8a, b"", 7));
        assert_eq!(held(&[frame(0x81, b"one", 0), ping.clone()].concat()), 0);
        for _ in 0..100 {
            assert_eq!(held(&[&ping[..], &pong].concat()), 0);
            // In two parts.
            held(&ping[..5]);
            assert_eq!(held(&ping[5..]), 0);
        }
        let part = frame(0x01, b"two", 7);
        assert_eq!(held(&[&part[..], &ping].concat()), part.len());
    }

    #[test]
    fn errors_close_the_websocket() {
        let pieces = [frame(0x01, &[b'a'; 12], 0), frame(0x80, &[b'a'; 12], 0)].concat();
        for (input, code) in [
            (frame(0x81, &[b'a'; 21], 0), 1009_u16),
            (pieces, 1009),
            (frame(0x81, b"\xff", 0), 1007),
            (frame(0x80, b"", 0), 1002),
            (frame(0xc1, b"", 0), 1002),
            (b"\x81\x01a".to_vec(), 1002),
            (b"\x81\xff\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0".to_vec(), 1009),
        ] {
            let (mut out, mut input) = (Vec::new(), &input[..]);
            assert_eq!(Websocket::new(20).next(&mut input, &mut out), WebsocketEvent::End);
            assert_eq!(out, [&[0x88, 2][..], &code.to_be_bytes()].concat());
        }
    }

    #[test]
    fn sends_messages_in_parts() {
        let mut out = Vec::new();
        push_part(&mut out, &[b'a'; 200], true, false);
        push_part(&mut out, b"b", false, true);
        assert_eq!((&out[..4], &out[204..]), (&[1, 126, 0, 200][..], &[0x80, 1, b'b'][..]));
    }
}
