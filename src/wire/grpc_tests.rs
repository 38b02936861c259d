//! Tests gRPC on an HTTP/2 connection. The expected results are those of grpc-go and etcd 3.4.

use std::io::Write as _;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use proptest::prelude::*;

use super::grpc::{
    GrpcCall, GrpcCallError, Inbox, PREFIX_BYTES, Received, finish, prefix, push_message, reject, respond, send, unpack,
};
use super::http2::connection::{Http2Connection, Http2Event};
use super::http2::frame::{FrameHead, HEAD_BYTES, PREFACE, StreamId, flag, kind, push, push_settings, setting};
use super::http2::hpack::{FieldWriter, HpackDecoder};
use crate::api::v3::status::{Code, Status};

const MESSAGE_BYTES_MAX: usize = 2 << 20;

/// A connection that has received a request with these additional fields.
fn connection_with_request(fields: &[(&str, &str)]) -> (Http2Connection<()>, StreamId) {
    let mut connection = Http2Connection::new(0, &mut Vec::new());
    let mut input = PREFACE.to_vec();
    push_settings(&mut input, &[]);
    let mut block = Vec::new();
    let default = [(":method", "POST"), (":scheme", "http"), (":path", "/etcdserverpb.KV/Range"), ("te", "trailers")];
    for (name, value) in default.iter().chain(fields) {
        FieldWriter::timeless(&mut block).field(name.as_bytes(), value.as_bytes());
    }
    push(&mut input, kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, StreamId::new(1), &block);
    let (_, event) = connection.take(&input, 0, &mut Vec::new()).unwrap();
    assert!(matches!(event, Http2Event::Head { is_over: true, .. }));
    (connection, StreamId::new(1))
}

const GRPC: (&str, &str) = ("content-type", "application/grpc");

fn read(fields: &[(&str, &str)]) -> Result<GrpcCall, GrpcCallError> {
    GrpcCall::read(connection_with_request(fields).0.head())
}

/// Describes the frames that were sent.
fn lines(out: &[u8]) -> Vec<String> {
    let (mut rest, mut lines, mut decoder) = (out, Vec::new(), HpackDecoder::default());
    while let Some(head) = FrameHead::read(rest) {
        let payload = &rest[HEAD_BYTES..HEAD_BYTES + head.length];
        rest = &rest[HEAD_BYTES + head.length..];
        let mut line = payload.escape_ascii().to_string();
        if head.kind == kind::HEADERS {
            line.clear();
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            decoder.decode(payload, |_, name, value| line += &format!("{}={} ", text(name), text(value))).unwrap();
        }
        lines.push(line + if head.has(flag::END_STREAM) { "end" } else { "" });
    }
    lines
}

#[test]
fn calls_need_the_content_type_of_grpc() {
    assert_eq!(read(&[GRPC]), Ok(GrpcCall::default()));
    assert!(read(&[("content-type", "application/grpc+proto")]).is_ok());
    for other in ["application/json", "application/grpc-web", "Application/grpc", ""] {
        assert_eq!(read(&[("content-type", other)]), Err(GrpcCallError::OtherContent), "{other}");
    }
    assert_eq!(read(&[]), Err(GrpcCallError::OtherContent));
}

#[test]
fn parses_timeouts() {
    for (text, timeout) in [
        ("1H", Duration::from_secs(3600)),
        ("2M", Duration::from_secs(120)),
        ("03S", Duration::from_secs(3)),
        ("99999999m", Duration::from_millis(99_999_999)),
        ("5u", Duration::from_micros(5)),
        ("6n", Duration::from_nanos(6)),
    ] {
        assert_eq!(read(&[GRPC, ("grpc-timeout", text)]).unwrap().timeout, Some(timeout));
    }
    for text in ["", "S", "1", "1s", "123456789S", "-1S", "1.5S", "+1S"] {
        assert_eq!(read(&[GRPC, ("grpc-timeout", text)]), Err(GrpcCallError::Malformed), "{text}");
    }
}

#[test]
fn reads_the_metadata_of_etcds_clients() {
    assert!(read(&[GRPC, ("hasleader", "true")]).unwrap().needs_leader);
    assert!(!read(&[GRPC, ("hasleader", "yes")]).unwrap().needs_leader);
    for (fields, token) in [
        (&[GRPC, ("authorization", "a")][..], Some(&b"a"[..])),
        (&[GRPC, ("authorization", "a"), ("token", "t")], Some(b"t")),
        (&[GRPC, ("token", "")], Some(b"")),
        (&[GRPC], None),
    ] {
        assert_eq!(GrpcCall::token(connection_with_request(fields).0.head()), token);
    }
    let words = "grpc: Decompressor is not installed for grpc-encoding \"deflate\"";
    let rejection = GrpcCallError::Refused(Status::fixed(Code::Unimplemented, words));
    assert_eq!(read(&[GRPC, ("grpc-encoding", "deflate")]), Err(rejection));
    assert!(read(&[GRPC, ("grpc-encoding", "gzip")]).unwrap().has_gzip);
    assert_eq!(read(&[GRPC, ("grpc-encoding", "identity")]), Ok(GrpcCall::default()));
}

#[test]
fn responses_have_a_head_a_message_and_trailers() {
    for content in ["application/grpc", "application/grpc+proto"] {
        let (mut connection, stream) = connection_with_request(&[("content-type", content)]);
        let call = GrpcCall::read(connection.head()).unwrap();
        let mut out = Vec::new();
        assert!(respond(&mut connection, stream, &call, &mut out, |out| out.extend_from_slice(b"abc")));
        let head = format!(":status=200 content-type={content} ");
        assert_eq!(lines(&out), [&head, "\\x00\\x00\\x00\\x00\\x03abc", "grpc-status=0 end"]);
        assert!(!respond(&mut connection, stream, &call, &mut out, |_| panic!("the stream is closed")));
    }
}

#[test]
fn errors_have_a_head_only_if_none_was_sent() {
    let status = Status::new(Code::InvalidArgument, "100% \u{fc}\n".to_owned());
    let (mut connection, stream) = connection_with_request(&[GRPC]);
    let mut out = Vec::new();
    reject(&mut connection, stream, &GrpcCall::default(), &mut out, &status);
    let end = "grpc-status=3 grpc-message=100%25 %C3%BC%0A end";
    assert_eq!(lines(&out), [format!(":status=200 content-type=application/grpc {end}")]);

    let (mut connection, stream) = connection_with_request(&[GRPC]);
    out.clear();
    send(&mut connection, stream, &GrpcCall::default(), &mut out, |_| {});
    reject(&mut connection, stream, &GrpcCall::default(), &mut out, &status);
    assert_eq!(lines(&out)[1..], ["\\x00\\x00\\x00\\x00\\x00", end]);

    let (mut connection, stream) = connection_with_request(&[GRPC]);
    out.clear();
    finish(&mut connection, stream, &GrpcCall::default(), &mut out);
    assert_eq!(lines(&out), [":status=200 content-type=application/grpc grpc-status=0 end"]);
}

/// netty and grpc-core close the connection if the fields are larger.
#[test]
fn truncates_errors_to_the_clients_limit_for_header_fields() {
    const FIELDS_BYTES_MAX: u32 = 8192;
    for message in
        ["x".repeat(20_000), "\u{fc}".repeat(9_000), format!("x{}", "\u{fc}".repeat(9_000)), "short".to_owned()]
    {
        let (mut connection, stream) = connection_with_request(&[GRPC]);
        let mut settings = Vec::new();
        push_settings(&mut settings, &[(setting::MAX_HEADER_LIST_SIZE, FIELDS_BYTES_MAX)]);
        connection.take(&settings, 0, &mut Vec::new()).unwrap();
        let mut out = Vec::new();
        reject(&mut connection, stream, &GrpcCall::default(), &mut out, &Status::new(Code::Unknown, message.clone()));
        let payload = &out[HEAD_BYTES..][..FrameHead::read(&out).unwrap().length];
        let (mut bytes, mut received) = (0, Vec::new());
        let each = |_, name: &[u8], value: &[u8]| {
            bytes += name.len() + value.len() + 32;
            value.clone_into(&mut received);
        };
        HpackDecoder::default().decode(payload, each).unwrap();
        assert!(bytes <= FIELDS_BYTES_MAX as usize);
        assert!(
            received == message.as_bytes() || received.len() > 7900 && !received[received.len() - 2..].contains(&b'%')
        );
    }
}

/// The messages of a stream whose data arrives in these pieces, and the status after its end.
fn messages(pieces: &[&[u8]]) -> (Vec<Vec<u8>>, Result<Status, Status>) {
    messages_of(Inbox::default(), pieces)
}

fn messages_of(mut inbox: Inbox, pieces: &[&[u8]]) -> (Vec<Vec<u8>>, Result<Status, Status>) {
    let mut all = Vec::new();
    for piece in pieces {
        let mut held;
        let mut data = *piece;
        loop {
            match inbox.next(&mut data, MESSAGE_BYTES_MAX) {
                Ok(Some(Received::Message(message))) => all.push(message.to_vec()),
                Ok(Some(Received::Packed(message))) => {
                    // The data after the message arrives before the message is decompressed.
                    assert!(inbox.is_unpacking(false));
                    assert_eq!(inbox.next(&mut data, MESSAGE_BYTES_MAX), Ok(None));
                    match unpack(&message, MESSAGE_BYTES_MAX) {
                        Ok(message) => all.push(message[PREFIX_BYTES..].to_vec()),
                        Err(status) => return (all, Err(status)),
                    }
                    held = inbox.resume().0;
                    data = &held;
                }
                Ok(None) => break,
                Err(status) => return (all, Err(status)),
            }
        }
        assert!(data.is_empty());
    }
    (all, Ok(inbox.ended()))
}

#[test]
fn rejects_invalid_messages_with_the_errors_of_grpc_go() {
    let error = |bytes: &[u8]| messages(&[bytes]).1.unwrap_err().to_string();
    let words = "ResourceExhausted: grpc: received message larger than max (2097153 vs. 2097152)";
    assert_eq!(error(&prefix(MESSAGE_BYTES_MAX + 1)), words);
    assert_eq!(error(b"\x01\0\0\0\x01"), "Internal: grpc: compressed flag set with identity or empty encoding");
    assert_eq!(error(b"\x02\0\0\0\x01"), "Internal: grpc: received unexpected payload format 2");
    for (bytes, end) in [(&b""[..], "EOF"), (b"\0\0\0\0\x02a", "unexpected EOF"), (b"\0\0\0\0\x01a", "EOF")] {
        assert_eq!(messages(&[bytes]).1.unwrap().message, end);
    }
}

/// A message that is compressed with gzip.
fn compressed(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(message).unwrap();
    let packed = encoder.finish().unwrap();
    let mut bytes = prefix(packed.len()).to_vec();
    bytes[0] = 1;
    bytes.extend_from_slice(&packed);
    bytes
}

#[test]
fn decompresses_messages_up_to_the_limit() {
    let longest = vec![b'x'; MESSAGE_BYTES_MAX];
    let bytes = [compressed(&longest), b"\0\0\0\0\x01a".to_vec(), compressed(b"")].concat();
    for piece in [1, 1000, bytes.len()] {
        let (all, end) = messages_of(Inbox::new(true), &bytes.chunks(piece).collect::<Vec<_>>());
        assert!(all == [&longest[..], b"a", b""], "in pieces of {piece}");
        assert_eq!(end.unwrap().message, "EOF");
    }
    let error = |bytes: &[u8]| messages_of(Inbox::new(true), &[bytes]).1.unwrap_err().to_string();
    let words = "ResourceExhausted: grpc: received message after decompression larger than max 2097152";
    assert_eq!(error(&compressed(&vec![0; 10 * MESSAGE_BYTES_MAX])), words);
    assert!(error(b"\x01\0\0\0\x01x").starts_with("Internal: grpc: failed to decompress the received message"));
}

#[test]
fn allocates_only_for_received_bytes() {
    let mut inbox = Inbox::default();
    let bytes = prefix(MESSAGE_BYTES_MAX);
    assert_eq!(inbox.next(&mut &bytes[..], MESSAGE_BYTES_MAX), Ok(None));
    assert_eq!(inbox.next(&mut &b"abc"[..], MESSAGE_BYTES_MAX), Ok(None));
    assert!(inbox.held_bytes() < 100);
}

proptest! {
    #[test]
    fn assembles_messages_from_pieces(
        sent in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..20), 0..6),
        piece in 1..30_usize,
        incomplete_bytes in 0..6_usize,
    ) {
        let mut bytes = Vec::new();
        for message in &sent {
            push_message(&mut bytes, |out| out.extend_from_slice(message));
        }
        bytes.extend_from_slice(&b"\0\0\0\0\x01"[..incomplete_bytes.min(5)]);
        let (all, end) = messages(&bytes.chunks(piece).collect::<Vec<_>>());
        prop_assert_eq!(all, sent);
        prop_assert_eq!(&end.unwrap().message, if incomplete_bytes > 0 { "unexpected EOF" } else { "EOF" });
    }

    #[test]
    fn errors_do_not_depend_on_how_data_is_split(bytes in proptest::collection::vec(0..3_u8, 0..60), piece in 1..9_usize) {
        prop_assert_eq!(messages(&bytes.chunks(piece).collect::<Vec<_>>()), messages(&[&bytes]));
    }
}
