//! Tests a connection with valid and invalid frames of clients, and the frames that it sends.

use proptest::prelude::*;

use super::connection::{BLOCK_BYTES_MAX, Http2Connection, Http2Error, Http2Event, STREAMS_MAX, WINDOW};
use super::field::HeaderField;
use super::frame::{
    ErrorCode, FrameHead, HEAD_BYTES, PAYLOAD_MAX, PREFACE, StreamId, flag, kind, push, push_reset, push_settings,
    push_window, setting,
};
use super::head::FIELDS_MAX;
use super::hpack::{FieldWriter, HpackDecoder};

/// The data of the caller for each stream.
type StreamData = u8;

/// A server's connection, and a client that decodes its frames.
struct Conversation {
    server: Http2Connection<StreamData>,
    out: Vec<u8>,
    second: u32,
    decoder: HpackDecoder,
}

#[derive(Debug, PartialEq, Eq, Clone)]
enum Received {
    Request(u32, Vec<u8>, bool),
    Data(u32, Vec<u8>, bool),
    Reset(u32),
}

const fn id(raw: u32) -> StreamId {
    StreamId::new(raw)
}

impl Conversation {
    fn new() -> Self {
        let mut out = Vec::new();
        let server = Http2Connection::new(0, &mut out);
        let mut conversation = Self { server, out, second: 0, decoder: HpackDecoder::default() };
        let mut hello = PREFACE.to_vec();
        push_settings(&mut hello, &[]);
        assert_eq!(conversation.say(&hello), Ok(vec![]));
        assert_eq!(conversation.frames(), ["SETTINGS 18", "WINDOW_UPDATE 4", "SETTINGS ack"]);
        conversation
    }

    /// Sends bytes to the server, and returns the events.
    fn say(&mut self, input: &[u8]) -> Result<Vec<Received>, Http2Error> {
        let (mut start, mut received) = (0, Vec::new());
        loop {
            let (used, event) = self.server.take(&input[start..], self.second, &mut self.out)?;
            start += used;
            received.push(match event {
                Http2Event::NeedMore => break,
                Http2Event::Head { stream, is_over } => {
                    Received::Request(stream.get(), self.server.head().path().to_vec(), is_over)
                }
                Http2Event::Data { stream, bytes, is_over } => Received::Data(stream.get(), bytes.to_vec(), is_over),
                Http2Event::Reset { stream, .. } => Received::Reset(stream.get()),
            });
        }
        Ok(received)
    }

    /// Sends frames with these types, flags, streams and payloads.
    fn frames_in(&mut self, frames: &[(u8, u8, u32, &[u8])]) -> Result<Vec<Received>, Http2Error> {
        let mut input = Vec::new();
        for (kind, flags, stream, payload) in frames {
            push(&mut input, *kind, *flags, id(*stream), payload);
        }
        self.say(&input)
    }

    fn breaks(&mut self, frames: &[(u8, u8, u32, &[u8])]) -> ErrorCode {
        self.out.clear();
        let broken = self.frames_in(frames).expect_err("the connection ends");
        let last = self.frames().pop().unwrap();
        assert!(last.starts_with("GOAWAY") && last.ends_with(broken.why), "{last}");
        broken.code
    }

    /// Describes the frames that the server has sent.
    fn frames(&mut self) -> Vec<String> {
        let out = std::mem::take(&mut self.out);
        let mut rest = &out[..];
        let mut lines = Vec::new();
        while let Some(head) = FrameHead::read(rest) {
            let payload = &rest[HEAD_BYTES..HEAD_BYTES + head.length];
            rest = &rest[HEAD_BYTES + head.length..];
            let stream = head.stream.get();
            let end = if head.has(flag::END_STREAM) { " end" } else { "" };
            let code = |at: usize| u32::from_be_bytes(payload[at..at + 4].try_into().unwrap());
            lines.push(match head.kind {
                kind::DATA => format!("DATA {stream} {}{end}", payload.len()),
                kind::HEADERS => {
                    let mut fields = Vec::new();
                    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                    self.decoder
                        .decode(payload, |_, name, value| fields.push(text(name) + "=" + &text(value)))
                        .unwrap();
                    format!("HEADERS {stream} {}{end}", fields.join(" "))
                }
                kind::RST_STREAM => format!("RST_STREAM {stream} {}", code(0)),
                kind::SETTINGS if head.has(flag::ACK) => "SETTINGS ack".to_owned(),
                kind::SETTINGS => format!("SETTINGS {}", payload.len()),
                kind::PING if head.has(flag::ACK) => format!("PING ack {}", payload.escape_ascii()),
                kind::PING if !head.has(flag::ACK) => "PING".to_owned(),
                kind::GOAWAY => format!("GOAWAY {} {} {}", code(0), code(4), String::from_utf8_lossy(&payload[8..])),
                kind::WINDOW_UPDATE => format!("WINDOW_UPDATE {}", payload.len()),
                other => panic!("the server sent a frame of kind {other}"),
            });
        }
        assert_eq!(rest, b"", "incomplete frame");
        lines
    }
}

fn block(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut block = FieldWriter::timeless(&mut out);
    fields.iter().for_each(|(name, value)| block.field(name.as_bytes(), value.as_bytes()));
    out
}

const GET: [(&str, &str); 3] = [(":method", "GET"), (":scheme", "http"), (":path", "/a")];
const WHOLE: u8 = flag::END_HEADERS | flag::END_STREAM;

fn get(more: &[(&str, &str)]) -> Vec<u8> {
    block(&[&GET, more].concat())
}

/// A block with the same bytes as the last one isn't decoded again, unless the table has changed.
#[test]
fn repeated_blocks_are_decoded_if_the_table_has_changed() {
    const NEWEST: &[u8] = b"\x82\x86\x84\xbe"; // GET, http, /, and the newest field of the table
    let mut conversation = Conversation::new();
    let mut stream = 1;
    let mut ask = |block: &[u8]| {
        let received = conversation.frames_in(&[(kind::HEADERS, WHOLE, stream, block)])?;
        assert_eq!(received, [Received::Request(stream, b"/".to_vec(), true)]);
        stream += 2;
        let head = conversation.server.head();
        let token = String::from_utf8_lossy(head.get(HeaderField::Token).unwrap_or_default()).into_owned();
        Ok::<_, Http2Error>((token, head.generation()))
    };
    let mut last = 0;
    for (block, token, is_known) in [
        (&b"\x82\x86\x84\x40\x05token\x01a"[..], "a", false),
        (NEWEST, "a", false),
        (NEWEST, "a", true),
        (b"\x82\x86\x84\x40\x05token\x01b", "b", false),
        (b"\x82\x86\x84\x40\x05token\x01b", "b", false),
        (NEWEST, "b", false),
        (NEWEST, "b", true),
        (b"\x82\x86\x84", "", false),
        (b"\x20\x82\x86\x84", "", false),
    ] {
        let (found, generation) = ask(block).expect("a request");
        assert_eq!((&*found, generation == last), (token, is_known), "{block:x?}");
        last = generation;
    }
    // The last block has emptied the table.
    assert_eq!(ask(NEWEST).expect_err("the table has no such field").code, ErrorCode::CompressionError);
}

#[test]
fn receives_requests_and_their_data() {
    let mut conversation = Conversation::new();
    let head = get(&[("token", "t")]);
    let mut padded = vec![3, 0, 0, 0, 0, 9];
    padded.extend_from_slice(&head);
    padded.extend_from_slice(&[0; 3]);
    let received = conversation.frames_in(&[
        (kind::HEADERS, flag::END_HEADERS, 1, &head),
        (kind::HEADERS, WHOLE | flag::PADDED | flag::PRIORITY, 3, &padded),
        (kind::DATA, 0, 1, b"ab"),
        (kind::DATA, flag::PADDED, 1, b"\x02c\0\0"),
        (77, 0, 9, b"an unknown type"),
        (kind::PRIORITY, 0, 5, &[0; 5]),
        (kind::DATA, flag::END_STREAM, 1, b""),
    ]);
    let path = || b"/a".to_vec();
    assert_eq!(
        received.unwrap(),
        [
            Received::Request(1, path(), false),
            Received::Request(3, path(), true),
            Received::Data(1, b"ab".to_vec(), false),
            Received::Data(1, b"c".to_vec(), false),
            Received::Data(1, vec![], true)
        ]
    );
    assert_eq!(conversation.server.head().get(HeaderField::Token), Some(&b"t"[..]));
    assert_eq!(conversation.server.open_streams(), 2);
    *conversation.server.kept(id(3)).unwrap() = 7;
    assert_eq!(conversation.server.reset(id(3), ErrorCode::Cancel, &mut conversation.out), Some(7));
    assert_eq!(conversation.frames(), ["RST_STREAM 3 8"]);
}

#[test]
fn header_blocks_continue_in_the_next_frame() {
    let head = get(&[]);
    let (first, second) = head.split_at(9);
    let mut conversation = Conversation::new();
    let continued = [(kind::HEADERS, flag::END_STREAM, 1, first), (kind::CONTINUATION, flag::END_HEADERS, 1, second)];
    assert_eq!(conversation.frames_in(&continued), Ok(vec![Received::Request(1, b"/a".to_vec(), true)]));
    for between in
        [(kind::PING, 0, 0, &[0_u8; 8][..]), (kind::CONTINUATION, flag::END_HEADERS, 3, second), (99, 0, 1, b"")]
    {
        assert_eq!(Conversation::new().breaks(&[continued[0], between]), ErrorCode::ProtocolError);
    }
    assert_eq!(Conversation::new().breaks(&continued[1..]), ErrorCode::ProtocolError);
}

#[test]
fn errors_that_end_the_connection() {
    use ErrorCode::{CompressionError, FlowControlError, FrameSizeError, ProtocolError, StreamClosed};
    let head = get(&[]);
    let (head, update, settings) = (&head[..], kind::WINDOW_UPDATE, kind::SETTINGS);
    let large = vec![0; PAYLOAD_MAX + 1];
    for (frames, code) in [
        (&[(kind::DATA, 0, 0, &b"x"[..])][..], ProtocolError),
        (&[(kind::DATA, 0, 1, b"x")], ProtocolError),
        (&[(kind::DATA, 0, 1, &large)], FrameSizeError),
        (&[(kind::HEADERS, WHOLE, 0, head)], ProtocolError),
        (&[(kind::HEADERS, WHOLE, 2, head)], ProtocolError),
        (&[(kind::HEADERS, WHOLE, 5, head), (kind::HEADERS, WHOLE, 3, head)], ProtocolError),
        (&[(kind::HEADERS, WHOLE | flag::PADDED, 1, b"\x05abc")], ProtocolError),
        (&[(kind::HEADERS, WHOLE | flag::PRIORITY, 1, b"abcd")], ProtocolError),
        (&[(kind::HEADERS, WHOLE, 1, b"\xff\xff\xff\xff\xff")], CompressionError),
        (&[(kind::PRIORITY, 0, 0, &[0; 5])], ProtocolError),
        (&[(kind::RST_STREAM, 0, 0, &[0; 4])], ProtocolError),
        (&[(kind::RST_STREAM, 0, 1, &[0; 4])], ProtocolError),
        (&[(kind::HEADERS, WHOLE, 1, head), (kind::RST_STREAM, 0, 1, &[0; 3])], FrameSizeError),
        (&[(settings, 0, 1, b"")], ProtocolError),
        (&[(settings, flag::ACK, 0, &[0; 6])], FrameSizeError),
        (&[(settings, 0, 0, &[0; 5])], FrameSizeError),
        (&[(settings, 0, 0, &[0, 2, 0, 0, 0, 2])], ProtocolError),
        (&[(settings, 0, 0, &[0, 4, 0x80, 0, 0, 0])], FlowControlError),
        (&[(settings, 0, 0, &[0, 5, 0, 0, 0x3f, 0xff])], ProtocolError),
        (&[(settings, 0, 0, &[0, 5, 1, 0, 0, 0])], ProtocolError),
        (&[(kind::PUSH_PROMISE, 0, 1, &[0; 4])], ProtocolError),
        (&[(kind::PING, 0, 0, &[0; 7])], FrameSizeError),
        (&[(kind::PING, 0, 1, &[0; 8])], ProtocolError),
        (&[(kind::GOAWAY, 0, 1, &[0; 8])], ProtocolError),
        (&[(update, 0, 0, &[0; 3])], FrameSizeError),
        (&[(update, 0, 0, &[0; 4])], ProtocolError),
        (&[(update, 0, 0, &[0x7f, 0xff, 0xff, 0xff])], FlowControlError),
        (&[(update, 0, 1, &[0, 0, 0, 1])], ProtocolError),
        (&[(kind::CONTINUATION, flag::END_HEADERS, 1, head)], ProtocolError),
    ] {
        assert_eq!(Conversation::new().breaks(frames), code, "{frames:?}");
    }
    let mut conversation = Conversation::new();
    conversation.frames_in(&[(kind::HEADERS, WHOLE, 1, head), (kind::RST_STREAM, 0, 1, &[0; 4])]).unwrap();
    assert_eq!(conversation.breaks(&[(kind::HEADERS, WHOLE, 1, head)]), StreamClosed);
}

#[test]
fn a_head_that_is_too_large_gets_status_431() {
    let (many, few) = (get(&vec![("x", "y"); FIELDS_MAX]), get(&[("x", "y"); 200]));
    let mut conversation = Conversation::new();
    let received = conversation.frames_in(&[
        (kind::HEADERS, WHOLE, 1, &many),
        (kind::HEADERS, flag::END_HEADERS, 3, &many),
        (kind::DATA, flag::END_STREAM, 3, b"late"),
        (kind::HEADERS, WHOLE, 5, &few),
    ]);
    assert_eq!(received, Ok(vec![Received::Request(5, b"/a".to_vec(), true)]));
    assert_eq!(conversation.frames(), ["HEADERS 1 :status=431 end", "HEADERS 3 :status=431 end", "RST_STREAM 3 0"]);
}

#[test]
fn errors_that_end_a_stream() {
    let (head, open) = (get(&[]), flag::END_HEADERS);
    let with = |more: &[(&str, &str)]| get(more);
    let (bad, length, empty) =
        (with(&[("X", "y")]), with(&[("content-length", "3")]), with(&[("content-length", "0")]));
    let (pseudo, trailer) = (block(&[(":path", "/b")]), block(&[("x", "y")]));
    let large = [0xff_u8; 4];
    for (frames, code) in [
        (&[(kind::HEADERS, WHOLE, 1, &bad[..])][..], ErrorCode::ProtocolError),
        (&[(kind::HEADERS, WHOLE, 1, &length)], ErrorCode::ProtocolError),
        (&[(kind::HEADERS, open, 1, &length), (kind::DATA, 1, 1, b"ab")], ErrorCode::ProtocolError),
        (&[(kind::HEADERS, open, 1, &length), (kind::DATA, 0, 1, b"abcd")], ErrorCode::ProtocolError),
        (&[(kind::HEADERS, open, 1, &length), (kind::HEADERS, WHOLE, 1, &trailer)], ErrorCode::ProtocolError),
        (&[(kind::HEADERS, open, 1, &empty), (kind::DATA, 1, 1, b"a")], ErrorCode::ProtocolError),
        (&[(kind::HEADERS, open, 1, &head), (kind::HEADERS, WHOLE, 1, &pseudo)], ErrorCode::ProtocolError),
        (&[(kind::HEADERS, open, 1, &head), (kind::HEADERS, open, 1, &trailer)], ErrorCode::ProtocolError),
        (&[(kind::HEADERS, WHOLE, 1, &head), (kind::DATA, 0, 1, b"a")], ErrorCode::StreamClosed),
        (&[(kind::HEADERS, WHOLE, 1, &head), (kind::HEADERS, WHOLE, 1, &trailer)], ErrorCode::StreamClosed),
        (&[(kind::HEADERS, open, 1, &head), (kind::WINDOW_UPDATE, 0, 1, &[0; 4])], ErrorCode::ProtocolError),
        (&[(kind::HEADERS, open, 1, &head), (kind::WINDOW_UPDATE, 0, 1, &large)], ErrorCode::FlowControlError),
        (&[(kind::HEADERS, open, 1, &head), (kind::PRIORITY, 0, 1, &[0; 4])], ErrorCode::FrameSizeError),
    ] {
        let mut conversation = Conversation::new();
        conversation.frames_in(frames).unwrap();
        assert_eq!(conversation.frames(), [format!("RST_STREAM 1 {}", code as u32)], "{frames:?}");
        assert_eq!(conversation.server.open_streams(), 0);
        // Frames that were sent before the client knew about the reset aren't an error.
        let late =
            [(kind::DATA, 0, 1, &b"late"[..]), (kind::HEADERS, WHOLE, 1, &trailer), (kind::HEADERS, WHOLE, 3, &head)];
        assert_eq!(conversation.frames_in(&late), Ok(vec![Received::Request(3, b"/a".to_vec(), true)]));
        assert_eq!(conversation.frames(), [""; 0]);
    }
}

#[test]
fn checks_the_start_of_the_connection() {
    let connection = || Http2Connection::<StreamData>::new(0, &mut Vec::new());
    let mut out = Vec::new();
    assert_eq!(connection().take(b"PRI * HTTP/2", 0, &mut out), Ok((0, Http2Event::NeedMore)));
    assert_eq!(connection().take(b"GET", 0, &mut out).unwrap_err().code, ErrorCode::ProtocolError);
    let mut input = PREFACE.to_vec();
    push(&mut input, kind::PING, 0, StreamId::CONNECTION, &[0; 8]);
    assert_eq!(connection().take(&input, 0, &mut out).unwrap_err().code, ErrorCode::ProtocolError);
}

#[test]
fn opens_windows_after_half_of_their_size() {
    let mut conversation = Conversation::new();
    conversation.frames_in(&[(kind::HEADERS, flag::END_HEADERS, 1, &get(&[]))]).unwrap();
    let full = vec![7; PAYLOAD_MAX];
    for _ in 0..WINDOW as usize / PAYLOAD_MAX / 2 {
        conversation.frames_in(&[(kind::DATA, 0, 1, &full)]).unwrap();
    }
    assert_eq!(conversation.frames(), [""; 0]);
    conversation.frames_in(&[(kind::DATA, 0, 1, b"x")]).unwrap();
    assert_eq!(conversation.frames(), ["WINDOW_UPDATE 4", "WINDOW_UPDATE 4"], "the connection's and the stream's");
}

fn respond(conversation: &mut Conversation, stream: u32, length: usize) {
    let (server, out) = (&mut conversation.server, &mut conversation.out);
    assert!(server.begin(id(stream), out, |fields| fields.status(200)));
    assert!(server.send(id(stream), out, |out| out.resize(out.len() + length, b'a')));
    assert!(server.end(id(stream), out, |fields| fields.field(b"x", b"y")));
}

#[test]
fn sends_responses_as_the_windows_allow() {
    let mut conversation = Conversation::new();
    let head = get(&[]);
    let ask = |conversation: &mut Conversation, stream| {
        conversation.frames_in(&[(kind::HEADERS, WHOLE, stream, &head)]).unwrap()
    };
    ask(&mut conversation, 1);
    respond(&mut conversation, 1, 5);
    assert_eq!(conversation.frames(), ["HEADERS 1 :status=200", "DATA 1 5", "HEADERS 1 x=y end"]);
    assert_eq!(conversation.server.open_streams(), 0);
    assert!(!conversation.server.begin(id(1), &mut conversation.out, |_| panic!("the stream is closed")));

    // Two large responses alternate until the window of the connection is used up.
    ask(&mut conversation, 3);
    ask(&mut conversation, 5);
    respond(&mut conversation, 3, 40_000);
    respond(&mut conversation, 5, 40_000);
    assert_eq!(conversation.server.waiting_bytes(), 80_000);
    assert_eq!(conversation.server.pump(&mut conversation.out, usize::MAX), None);
    let both = ["HEADERS 3 :status=200", "HEADERS 5 :status=200"];
    let data = ["DATA 3 16384", "DATA 5 16384", "DATA 3 16384", "DATA 5 16378"];
    assert_eq!(conversation.frames(), [&both[..], &data].concat());
    assert_eq!(conversation.server.waiting_bytes(), 80_000 - 65_530);
    conversation.frames_in(&[(kind::WINDOW_UPDATE, 0, 0, &[0, 1, 0, 0])]).unwrap();
    assert_eq!(conversation.server.pump(&mut conversation.out, usize::MAX), None);
    assert_eq!(conversation.frames(), ["DATA 3 7232", "HEADERS 3 x=y end", "DATA 5 7238", "HEADERS 5 x=y end"]);
    assert_eq!((conversation.server.open_streams(), conversation.server.waiting_bytes()), (0, 0));
}

#[test]
fn a_window_of_one_byte_lets_one_byte_through() {
    let mut conversation = Conversation::new();
    let mut settings = Vec::new();
    push_settings(&mut settings, &[(setting::INITIAL_WINDOW_SIZE, 1)]);
    conversation.say(&settings).unwrap();
    conversation.frames_in(&[(kind::HEADERS, WHOLE, 1, &get(&[]))]).unwrap();
    respond(&mut conversation, 1, 3);
    assert_eq!(conversation.server.pump(&mut conversation.out, usize::MAX), None);
    assert_eq!(conversation.frames(), ["SETTINGS ack", "HEADERS 1 :status=200", "DATA 1 1"]);
    // The new window is smaller than the data that was sent. Nothing is sent until it is positive.
    settings.clear();
    push_settings(&mut settings, &[(setting::INITIAL_WINDOW_SIZE, 0)]);
    push_window(&mut settings, id(1), 1);
    conversation.say(&settings).unwrap();
    assert_eq!(conversation.server.pump(&mut conversation.out, usize::MAX), None);
    assert_eq!(conversation.frames(), ["SETTINGS ack"]);
    conversation.frames_in(&[(kind::WINDOW_UPDATE, 0, 1, &[0, 0, 0, 9])]).unwrap();
    assert_eq!(conversation.server.pump(&mut conversation.out, usize::MAX), None);
    assert_eq!(conversation.frames(), ["DATA 1 2", "HEADERS 1 x=y end"]);
}

#[test]
fn only_the_last_window_of_a_frame_counts_but_all_are_checked() {
    let mut conversation = Conversation::new();
    conversation.frames_in(&[(kind::HEADERS, WHOLE, 1, &get(&[]))]).unwrap();
    let settings = |windows: [u32; 3]| {
        let mut settings = Vec::new();
        push_settings(&mut settings, &windows.map(|window| (setting::INITIAL_WINDOW_SIZE, window)));
        settings
    };
    conversation.say(&settings([0, WINDOW, 1])).unwrap();
    respond(&mut conversation, 1, 3);
    assert_eq!(conversation.server.pump(&mut conversation.out, usize::MAX), None);
    assert_eq!(conversation.frames(), ["SETTINGS ack", "HEADERS 1 :status=200", "DATA 1 1"]);
    let broken = conversation.say(&settings([0, 1 << 31, 1])).expect_err("a window is too large");
    assert_eq!(broken.code, ErrorCode::FlowControlError);
}

#[test]
fn pump_returns_streams_with_more_data() {
    let mut conversation = Conversation::new();
    conversation.frames_in(&[(kind::HEADERS, flag::END_HEADERS, 1, &get(&[]))]).unwrap();
    let (server, out) = (&mut conversation.server, &mut conversation.out);
    server.begin(id(1), out, |fields| fields.status(200));
    let mut left = 100_000;
    let write = |server: &mut Http2Connection<StreamData>, out: &mut Vec<u8>, left: &mut usize| {
        let mut writer = server.writer(id(1), out).unwrap();
        while *left > 0 && writer.room() > 0 {
            writer.put(&[b'x'; 1000]);
            *left -= 1000;
        }
        if *left > 0 {
            server.more(id(1));
        } else {
            server.end(id(1), out, |fields| fields.field(b"x", b"y"));
        }
    };
    write(server, out, &mut left);
    assert_eq!(server.pump(out, usize::MAX), None, "no window");
    assert_eq!(server.waiting_bytes(), 465, "the rest of one piece");
    let full = ["DATA 1 16384"; 3];
    assert_eq!(conversation.frames(), [&["HEADERS 1 :status=200"], &full[..], &["DATA 1 16383"]].concat());
    conversation
        .frames_in(&[(kind::WINDOW_UPDATE, 0, 0, &[0, 1, 0, 0]), (kind::WINDOW_UPDATE, 0, 1, &[0, 1, 0, 0])])
        .unwrap();
    let (server, out) = (&mut conversation.server, &mut conversation.out);
    assert_eq!(server.pump(out, usize::MAX), Some(id(1)));
    write(server, out, &mut left);
    assert_eq!((left, server.pump(out, usize::MAX), server.waiting_bytes()), (0, None, 0));
    let rest = ["DATA 1 465", "DATA 1 16384", "DATA 1 16384", "DATA 1 1232", "HEADERS 1 x=y end", "RST_STREAM 1 0"];
    assert_eq!(conversation.frames(), rest);
}

/// Most of these are known attacks on HTTP/2 servers.
#[test]
fn too_many_useless_frames_end_the_connection() {
    let head = get(&[]);
    let endless = [(kind::HEADERS, 0, 1, &head[..])];
    let part = vec![0; BLOCK_BYTES_MAX / 100];
    let (malformed, trailers) = (get(&[("X", "y")]), block(&[("x", "y")]));
    let rejected = [(kind::HEADERS, flag::END_HEADERS, 1, &malformed[..])];
    for (first, flood) in [
        (&[][..], &[(kind::PING, 0, 0, &[0_u8; 8][..])][..]),
        (&[], &[(kind::SETTINGS, 0, 0, b"")]),
        (&[], &[(kind::GOAWAY, 0, 0, &[0; 8])]),
        (&endless, &[(kind::CONTINUATION, 0, 1, b"")]),
        (&endless, &[(kind::CONTINUATION, 0, 1, &part)]),
        (&[(kind::HEADERS, flag::END_HEADERS, 1, &head)], &[(kind::DATA, 0, 1, b"")]),
        (&[(kind::HEADERS, flag::END_HEADERS, 1, &head)], &[(kind::WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1])]),
        (&[], &[(kind::PRIORITY, 0, 1, &[0; 5])]),
        (&rejected, &[(kind::DATA, 0, 1, b"")]),
        (&rejected, &[(kind::DATA, 0, 1, b"x")]),
        (&rejected, &[(kind::HEADERS, WHOLE, 1, &trailers)]),
        (&rejected, &[(kind::RST_STREAM, 0, 1, &[0; 4])]),
    ] {
        let mut conversation = Conversation::new();
        conversation.frames_in(first).unwrap();
        let code = (0..300_000).find_map(|_| {
            conversation.out.clear();
            conversation.frames_in(flood).err()
        });
        assert_eq!(code.expect("the connection ends").code, ErrorCode::EnhanceYourCalm, "{flood:?}");
    }
}

#[test]
fn limits_resets_of_incomplete_requests() {
    const LIMIT: Option<u32> = Some(49_980);
    let head = get(&[]);
    let resets = |conversation: &mut Conversation, flags, between: &dyn Fn(&mut Conversation, u32)| {
        (0..60_000).find(|at| {
            let stream = at * 2 + 1;
            let asked = conversation.frames_in(&[(kind::HEADERS, flags, stream, &head)]);
            between(conversation, stream);
            let mut reset = Vec::new();
            push_reset(&mut reset, id(stream), ErrorCode::Cancel);
            conversation.out.clear();
            asked.is_err() || conversation.say(&reset).is_err()
        })
    };
    let part = flag::END_HEADERS;
    assert_eq!(resets(&mut Conversation::new(), part, &|_, _| {}), LIMIT, "the settings have a cost, too");
    // A reset isn't limited if the request is complete, if it comes a second later, or if it follows the response.
    assert_eq!(resets(&mut Conversation::new(), WHOLE, &|_, _| {}), None);
    assert_eq!(resets(&mut Conversation::new(), part, &|conversation, _| conversation.second += 1), None);
    assert_eq!(resets(&mut Conversation::new(), part, &|conversation, stream| respond(conversation, stream, 1)), None);
    // Resets are also limited if the response waits for a window.
    let mut conversation = Conversation::new();
    let mut settings = Vec::new();
    push_settings(&mut settings, &[(setting::INITIAL_WINDOW_SIZE, 0)]);
    conversation.say(&settings).unwrap();
    assert_eq!(
        resets(&mut conversation, WHOLE, &|conversation, stream| respond(conversation, stream, 1)),
        LIMIT.map(|limit| limit - 20)
    );
}

/// The client can't know at once that its request was rejected (RFC 9113, section 5.1).
#[test]
fn ignores_the_rest_of_rejected_requests() {
    const REQUESTS: u32 = 5_000;
    let mut conversation = Conversation::new();
    let (head, trailers, part) = (get(&[]), block(&[("x", "y")]), vec![0; PAYLOAD_MAX]);
    let streams = || (0..REQUESTS).map(|at| 2 * at + 1);
    for stream in streams() {
        conversation.frames_in(&[(kind::HEADERS, flag::END_HEADERS, stream, &head)]).unwrap();
        let (server, out) = (&mut conversation.server, &mut conversation.out);
        assert!(server.end(id(stream), out, |fields| fields.status(400)));
    }
    conversation.out.clear();
    for stream in streams() {
        let late = [
            (kind::DATA, 0, stream, &part[..]),
            (kind::WINDOW_UPDATE, 0, stream, &[0, 0, 0, 1]),
            (kind::HEADERS, WHOLE, stream, &trailers),
            (kind::RST_STREAM, 0, stream, &[0, 0, 0, 8]),
        ];
        assert_eq!(conversation.frames_in(&late), Ok(vec![]), "{stream}");
    }
    // The data counts for the window of the connection, which is opened again.
    let updates = conversation.frames();
    assert!(updates.iter().all(|frame| frame == "WINDOW_UPDATE 4"), "{updates:?}");
    assert_eq!(updates.len(), REQUESTS as usize * PAYLOAD_MAX / (WINDOW as usize / 2 + PAYLOAD_MAX));
    assert_eq!(
        conversation.breaks(&[(kind::HEADERS, WHOLE, 5, &head)]),
        ErrorCode::ProtocolError,
        "a stream ID can't be used again"
    );
}

#[test]
fn rejects_streams_above_the_limit() {
    let mut out = Vec::new();
    let mut conversation = Conversation::new();
    conversation.server = Http2Connection::with_streams(1, 0, &mut out);
    let mut hello = PREFACE.to_vec();
    push_settings(&mut hello, &[]);
    conversation.say(&hello).unwrap();
    conversation.frames();
    let head = get(&[]);
    for stream in (0..20_000).map(|at| 2 * at + 1) {
        let received =
            conversation.frames_in(&[(kind::HEADERS, flag::END_HEADERS, stream, &head), (kind::DATA, 1, stream, b"x")]);
        assert_eq!(received.expect("clients don't know the limit yet").len(), if stream == 1 { 2 } else { 0 });
    }
    assert_eq!(conversation.frames().len(), 19_999);
}

#[test]
fn splits_header_blocks_for_the_frame_size_of_the_peer() {
    for (frame_bytes, frames) in [(None, 3), (Some(20_000), 3), (Some(40_000), 2), (Some(1 << 20), 1)] {
        let mut conversation = Conversation::new();
        let mut settings = Vec::new();
        push_settings(
            &mut settings,
            &frame_bytes.map(|bytes| (setting::MAX_FRAME_SIZE, bytes)).into_iter().collect::<Vec<_>>(),
        );
        conversation.say(&settings).unwrap();
        conversation
            .frames_in(&[(kind::HEADERS, flag::END_HEADERS, 1, &get(&[])), (kind::HEADERS, WHOLE, 3, &get(&[]))])
            .unwrap();
        conversation.out.clear();
        let long = vec![b'x'; if frame_bytes.is_none() { 40_000 } else { 50_000 }];
        let (server, out) = (&mut conversation.server, &mut conversation.out);
        // In the head of a response, and in trailers that are sent at once or when a window opens.
        assert!(server.begin(id(1), out, |fields| {
            fields.status(200);
            fields.field(b"x", &long);
        }));
        assert!(server.end(id(1), out, |fields| fields.field(b"y", &long)));
        assert!(server.begin(id(3), out, |fields| fields.status(200)));
        server.send(id(3), out, |out| out.resize(out.len() + 65_535, 0));
        assert!(server.end(id(3), out, |fields| fields.field(b"z", &long)));
        server.pump(out, usize::MAX);
        let (mut rest, mut blocks, mut block) = (&conversation.out[..], Vec::new(), Vec::new());
        while let Some(head) = FrameHead::read(rest) {
            let payload = &rest[HEAD_BYTES..HEAD_BYTES + head.length];
            rest = &rest[HEAD_BYTES + head.length..];
            assert!(head.length <= frame_bytes.unwrap_or(PAYLOAD_MAX as u32) as usize);
            if [kind::HEADERS, kind::CONTINUATION].contains(&head.kind) {
                block.push((head.kind, head.has(flag::END_STREAM), payload));
                if head.has(flag::END_HEADERS) {
                    blocks.push(std::mem::take(&mut block));
                }
            }
        }
        assert_eq!(blocks.iter().map(Vec::len).collect::<Vec<_>>(), [frames, frames, 1, frames]);
        for (block, (ends, is_long)) in blocks.iter().zip([(false, true), (true, true), (false, false), (true, true)]) {
            assert_eq!((block[0].0, block[0].1), (kind::HEADERS, ends));
            assert!(block[1..].iter().all(|(kind, ends, _)| (*kind, *ends) == (kind::CONTINUATION, false)));
            let mut longest = 0;
            let whole = block.iter().flat_map(|(.., part)| part.iter().copied()).collect::<Vec<u8>>();
            conversation.decoder.decode(&whole, |_, _, value| longest = longest.max(value.len())).unwrap();
            assert_eq!(longest == long.len(), is_long);
        }
    }
}

#[test]
fn allows_a_ping_for_each_response() {
    let mut conversation = Conversation::new();
    let head = get(&[]);
    for at in 0..20_000 {
        let stream = at * 2 + 1;
        conversation.frames_in(&[(kind::HEADERS, WHOLE, stream, &head), (kind::PING, 0, 0, b"pingpong")]).unwrap();
        if stream == 1 {
            assert_eq!(conversation.frames(), ["PING ack pingpong"]);
        }
        respond(&mut conversation, stream, 9);
        conversation.out.clear();
        push_window(&mut conversation.out, StreamId::CONNECTION, 9);
        let update = std::mem::take(&mut conversation.out);
        conversation.say(&update).unwrap();
    }
}

#[test]
fn limits_the_number_of_streams() {
    let mut conversation = Conversation::new();
    let head = get(&[]);
    for at in 0..STREAMS_MAX as u32 {
        conversation.frames_in(&[(kind::HEADERS, WHOLE, at * 2 + 1, &head)]).unwrap();
    }
    assert_eq!(conversation.frames_in(&[(kind::HEADERS, WHOLE, 90_001, &head)]), Ok(vec![]));
    assert_eq!(conversation.frames(), ["RST_STREAM 90001 7"]);
}

#[test]
fn requests_end_after_goaway() {
    let mut conversation = Conversation::new();
    let head = get(&[]);
    conversation.frames_in(&[(kind::HEADERS, WHOLE, 1, &head)]).unwrap();
    conversation.server.leave(&mut conversation.out);
    conversation.server.leave(&mut conversation.out);
    assert_eq!(conversation.frames(), ["GOAWAY 1 0 "]);
    assert_eq!(
        conversation.frames_in(&[(kind::HEADERS, flag::END_HEADERS, 3, &head), (kind::DATA, 1, 3, b"x")]),
        Ok(vec![])
    );
    respond(&mut conversation, 1, 5);
    assert_eq!(conversation.frames().len(), 3);
    assert_eq!(conversation.server.open_streams(), 0);
}

#[test]
fn requests_on_their_way_are_accepted_until_the_client_confirms_goaway_or_is_late() {
    for confirms in [true, false] {
        let (mut conversation, head) = (Conversation::new(), get(&[]));
        conversation.server.begin_leaving(&mut conversation.out);
        conversation.server.begin_leaving(&mut conversation.out);
        let frames = conversation.frames();
        assert!(
            frames.len() == 2 && frames[0] == "GOAWAY 2147483647 0 " && frames[1].starts_with("PING"),
            "{frames:?}"
        );

        conversation.second = 2;
        conversation.frames_in(&[(kind::PING, flag::ACK, 0, &[0; 8]), (kind::HEADERS, WHOLE, 1, &head)]).unwrap();
        conversation.server.continue_leaving(&mut conversation.out);
        assert!(conversation.server.awaits_confirmation());

        if confirms {
            conversation.frames_in(&[(kind::PING, flag::ACK, 0, b"leaving.")]).unwrap();
        } else {
            conversation.server.tick(3);
            conversation.server.continue_leaving(&mut conversation.out);
        }
        assert_eq!(conversation.frames(), ["GOAWAY 1 0 "]);
        assert!(!conversation.server.has_left());

        respond(&mut conversation, 1, 5);
        assert!(conversation.server.has_left());
    }
}

#[test]
fn streams_without_progress_are_overdue() {
    let mut conversation = Conversation::new();
    let head = get(&[]);
    conversation.frames_in(&[(kind::HEADERS, flag::END_HEADERS, 1, &head), (kind::HEADERS, WHOLE, 3, &head)]).unwrap();
    let overdue = |conversation: &Conversation, second| conversation.server.overdue(second, 60, |_| false);
    assert_eq!((overdue(&conversation, 60), overdue(&conversation, 61)), (vec![], vec![id(1)]));
    assert_eq!(conversation.server.overdue(61, 60, |_| true), vec![]);
    conversation.second = 50;
    conversation.frames_in(&[(kind::DATA, flag::END_STREAM, 1, b"x")]).unwrap();
    respond(&mut conversation, 3, 70_000);
    conversation.server.pump(&mut conversation.out, usize::MAX);
    assert_eq!((overdue(&conversation, 110), overdue(&conversation, 111)), (vec![], vec![id(3)]));
    // Single bytes don't count as progress.
    conversation.second = 100;
    for (more, expected) in [(1, vec![id(3)]), (256, vec![])] {
        let mut updates = Vec::new();
        push_window(&mut updates, StreamId::CONNECTION, more);
        push_window(&mut updates, id(3), more);
        conversation.say(&updates).unwrap();
        conversation.server.pump(&mut conversation.out, usize::MAX);
        assert_eq!(overdue(&conversation, 111), expected, "{more}");
    }
}

#[test]
fn the_time_limit_of_an_idle_stream_starts_with_the_next_data() {
    let mut conversation = Conversation::new();
    let mut settings = Vec::new();
    push_settings(&mut settings, &[(setting::INITIAL_WINDOW_SIZE, 0)]);
    conversation.say(&settings).unwrap();
    conversation.frames_in(&[(kind::HEADERS, WHOLE, 1, &get(&[]))]).unwrap();
    let Conversation { server, out, .. } = &mut conversation;
    server.tick(1000);
    server.writer(id(1), out).unwrap().put(b"event");
    server.more(id(1));
    // The client reads single bytes.
    conversation.second = 1050;
    let mut update = Vec::new();
    push_window(&mut update, id(1), 6);
    conversation.say(&update).unwrap();
    let Conversation { server, out, .. } = &mut conversation;
    assert_eq!(server.pump(out, usize::MAX), Some(id(1)));
    server.writer(id(1), out).unwrap().put(b"more");
    assert_eq!([1060, 1061].map(|second| server.overdue(second, 60, |_| false)), [vec![], vec![id(1)]]);
}

/// Random valid and invalid frames.
fn random_frames() -> impl Strategy<Value = Vec<u8>> {
    let frame = (0..10_u8, 0..64_u8, 0..5_u32, proptest::collection::vec(any::<u8>(), 0..40), 0..4_u8);
    proptest::collection::vec(frame, 0..30).prop_map(|frames| {
        let mut bytes = PREFACE.to_vec();
        push_settings(&mut bytes, &[]);
        let mut next = 1;
        for (frame_kind, flags, stream, payload, shape) in frames {
            match shape {
                0 => push(&mut bytes, frame_kind, flags, id(stream), &payload),
                1 => push(&mut bytes, kind::DATA, flags & flag::END_STREAM, id(next), &payload),
                _ => {
                    next += 2;
                    push(
                        &mut bytes,
                        kind::HEADERS,
                        flag::END_HEADERS | (flags & flag::END_STREAM),
                        id(next),
                        &get(&[]),
                    );
                }
            }
        }
        bytes
    })
}

/// Sends pieces to a server, and returns its events, its output and the error.
fn receive(pieces: &[&[u8]]) -> (Vec<Received>, Vec<u8>, Option<Http2Error>) {
    let (mut out, mut input, mut received) = (Vec::new(), Vec::new(), Vec::new());
    let mut server = Http2Connection::<StreamData>::new(0, &mut out);
    for piece in pieces {
        input.extend_from_slice(piece);
        loop {
            let (taken, event) = match server.take(&input, 0, &mut out) {
                Ok(taken) => taken,
                Err(broken) => return (received, out, Some(broken)),
            };
            match event {
                Http2Event::NeedMore => {
                    input.drain(..taken);
                    break;
                }
                Http2Event::Head { stream, is_over } => {
                    received.push(Received::Request(stream.get(), server.head().path().to_vec(), is_over));
                }
                Http2Event::Data { stream, bytes, is_over } => {
                    received.push(Received::Data(stream.get(), bytes.to_vec(), is_over))
                }
                Http2Event::Reset { stream, .. } => received.push(Received::Reset(stream.get())),
            }
            input.drain(..taken);
        }
    }
    (received, out, None)
}

proptest! {
    #[test]
    fn events_do_not_depend_on_how_bytes_are_split(bytes in random_frames(), piece in 1..50_usize) {
        let whole = receive(&[&bytes]);
        prop_assert_eq!(&receive(&bytes.chunks(piece).collect::<Vec<_>>()), &whole);
        prop_assert_eq!(&receive(&bytes.chunks(1).collect::<Vec<_>>()), &whole);
    }
}

#[test]
fn the_limit_for_streams_is_announced() {
    for (given, expected) in [(5, 5), (100_000, 100_000), (usize::MAX, i32::MAX)] {
        let mut out = Vec::new();
        let _server = Http2Connection::<()>::with_streams(given, 0, &mut out);
        let setting = [&[0, 3][..], &(expected as u32).to_be_bytes()].concat();
        assert!(out.windows(6).any(|bytes| bytes == setting), "{out:?}");
    }
}
