//! Checks HTTP/2 connections, header blocks, gRPC messages and v3 messages. Parsed requests and messages never depend on how
//! the bytes arrive, memory stays bounded, and the server sends only complete frames that fit the client's flow-control
//! windows.

use std::collections::BTreeMap;

use ringd::api::v3::{kv, lease, watch};
use ringd::wire::grpc::{self, GrpcCall, GrpcCallError, Inbox, Received};
use ringd::wire::http2::connection::{Http2Connection, Http2Error, Http2Event, STREAMS_MAX};
use ringd::wire::http2::frame::{
    ErrorCode, FrameHead, HEAD_BYTES, PREFACE, StreamId, WINDOW_DEFAULT, flag, kind, setting,
};
use ringd::wire::http2::head::HEADER_LIST_BYTES_MAX;
use ringd::wire::http2::hpack::{FIELD_EXTRA_BYTES, FieldWriter, HpackDecoder, Repeated, TABLE_BYTES_MAX};

use super::{run, split};

/// The server's default limit for the size of a request message.
const MESSAGE_BYTES_MAX: usize = 2 << 20;

const WORDS: &[&[u8]] = &[
    PREFACE,
    // Short frames of all kinds that clients send.
    b"\0\0\0\x00\x00\0\0\0\x01",
    b"\0\0\0\x00\x01\0\0\0\x01",
    b"\0\0\0\x01\x05\0\0\0\x03",
    b"\0\0\0\x04\x00\0\0\0\0",
    b"\0\0\0\x04\x01\0\0\0\0",
    b"\0\0\x05\x02\x00\0\0\0\x01\0\0\0\0\0",
    b"\0\0\x04\x03\x00\0\0\0\x01\0\0\0\x08",
    b"\0\0\x08\x06\x00\0\0\0\0pingpong",
    b"\0\0\x08\x07\x00\0\0\0\0\0\0\0\0\0\0\0\0",
    b"\0\0\x04\x08\x00\0\0\0\0\0\0\x10\0",
    b"\0\0\x04\x08\x00\0\0\0\x01\0\0\x10\0",
    b"\0\0\0\x09\x04\0\0\0\x01",
    // Settings: an empty window, a tiny header table, large frames.
    b"\0\0\x06\x04\x00\0\0\0\0\0\x04\0\0\0\0",
    b"\0\0\x06\x04\x00\0\0\0\0\0\x01\0\0\0\x10",
    b"\0\0\x06\x04\x00\0\0\0\0\0\x05\0\xff\xff\xff",
    // A request without its body.
    b"\0\0\x0b\x01\x04\0\0\0\x05\x83\x86\x44\x02/a\x5f\x03a/b",
    b"\x83\x86\x84",
    b"\x5f\x10application/grpc",
    b"\xbe",
    b"\x20",
    b"\x3f\xe1\x1f",
    b"\0\0\0\0\x03abc",
    b"\xff\xff\xff\xff",
];

#[derive(Debug, PartialEq, Eq)]
enum ReceivedEvent {
    Request(StreamId, Vec<u8>, bool, Result<GrpcCall, GrpcCallError>),
    Data(StreamId, Vec<u8>, bool),
    Reset(StreamId),
}

/// The largest flow-control windows that a client has granted.
struct GrantedWindows {
    connection: i64,
    initial: i64,
    streams: BTreeMap<StreamId, i64>,
}

/// Serves a connection, and answers each request with `length` bytes, or not at all without a `length`. Returns the events, the
/// bytes that were sent, and the error that ended the connection.
fn serve(pieces: &[&[u8]], length: Option<usize>) -> (Vec<ReceivedEvent>, Vec<u8>, Option<Http2Error>) {
    let (mut out, mut input, mut seen) = (Vec::new(), Vec::new(), Vec::new());
    let mut connection = Http2Connection::<Inbox>::new(0, &mut out);
    for piece in pieces {
        input.extend_from_slice(piece);
        loop {
            let (taken, event) = match connection.take(&input, 0, &mut out) {
                Ok(taken) => taken,
                Err(broken) => return (seen, out, Some(broken)),
            };
            let (mut ended, mut is_last) = (None, false);
            match event {
                Http2Event::NeedMore => is_last = true,
                Http2Event::Head { stream, is_over } => {
                    let head = connection.head();
                    seen.push(ReceivedEvent::Request(stream, head.path().to_vec(), is_over, GrpcCall::read(head)));
                    ended = is_over.then_some(stream);
                }
                Http2Event::Data { stream, bytes, is_over } => {
                    seen.push(ReceivedEvent::Data(stream, bytes.to_vec(), is_over));
                    ended = is_over.then_some(stream);
                }
                Http2Event::Reset { stream, .. } => seen.push(ReceivedEvent::Reset(stream)),
            }
            input.drain(..taken);
            if let Some((stream, length)) = ended.zip(length) {
                grpc::respond(&mut connection, stream, &GrpcCall::default(), &mut out, |out| {
                    out.resize(out.len() + length, 7)
                });
            }
            assert!(connection.open_streams() <= STREAMS_MAX);
            assert_eq!(connection.pump(&mut out, usize::MAX), None, "no stream has announced more data");
            if is_last {
                break;
            }
        }
    }
    (seen, out, None)
}

/// Checks that `out` consists of complete frames and fits the windows that `input` has granted.
fn check_sent(input: &[u8], out: &[u8]) {
    let mut allowed =
        GrantedWindows { connection: WINDOW_DEFAULT.into(), initial: WINDOW_DEFAULT.into(), streams: BTreeMap::new() };
    for (head, payload) in frames(input.strip_prefix(PREFACE).unwrap_or_default()) {
        match (head.kind, payload.len()) {
            (kind::WINDOW_UPDATE, 4) => {
                let more = i64::from(u32::from_be_bytes(payload.try_into().unwrap()) & 0x7fff_ffff);
                match head.stream {
                    StreamId::CONNECTION => allowed.connection += more,
                    stream => *allowed.streams.entry(stream).or_default() += more,
                }
            }
            (kind::SETTINGS, _) if !head.has(flag::ACK) => {
                for one in payload.as_chunks::<6>().0 {
                    if u16::from_be_bytes([one[0], one[1]]) == setting::INITIAL_WINDOW_SIZE {
                        let initial = u32::from_be_bytes([one[2], one[3], one[4], one[5]]);
                        allowed.initial = allowed.initial.max(initial.into());
                    }
                }
            }
            _ => {}
        }
    }
    let (mut sent, mut frame_bytes, mut decoder) = (BTreeMap::new(), 0, HpackDecoder::default());
    for (head, payload) in frames(out) {
        frame_bytes += HEAD_BYTES + payload.len();
        match head.kind {
            kind::DATA => *sent.entry(head.stream).or_insert(0) += payload.len() as i64,
            kind::HEADERS => {
                decoder.decode(payload, |_, _, _| {}).expect("a client can decode the headers");
            }
            _ => {}
        }
    }
    assert_eq!(frame_bytes, out.len(), "all frames are complete");
    assert!(sent.values().sum::<i64>() <= allowed.connection);
    for (stream, sent) in sent {
        assert!(sent <= allowed.initial + allowed.streams.get(&stream).copied().unwrap_or(0), "{stream:?}: {sent}");
    }
}

fn frames(mut bytes: &[u8]) -> impl Iterator<Item = (FrameHead, &[u8])> {
    std::iter::from_fn(move || {
        let head = FrameHead::read(bytes)?;
        let (payload, rest) = bytes[HEAD_BYTES..].split_at_checked(head.length)?;
        bytes = rest;
        Some((head, payload))
    })
}

#[test]
fn http2_connections_respect_windows_for_any_input() {
    run("http2", WORDS, |input, rng| {
        let pieces = split(input, rng);
        let whole = serve(&[input], None);
        assert_eq!(serve(&pieces, None), whole);
        // With responses, the sent bytes depend on the pieces, so they aren't compared.
        for length in [0, 9, 70_000] {
            check_sent(input, &serve(&pieces, Some(length)).1);
        }
        if let Some(broken) = whole.2 {
            assert_ne!(broken.code, ErrorCode::NoError);
            assert_ne!(broken.code, ErrorCode::InternalError);
        }
    });
}

#[test]
fn header_tables_stay_within_their_limit() {
    run("hpack", WORDS, |input, rng| {
        let mut decoder = HpackDecoder::default();
        let (mut fields, mut is_valid) = (Vec::new(), true);
        for block in split(input, rng) {
            let decoded = decoder.decode(block, |_, name, value| fields.push((name.to_vec(), value.to_vec())));
            if decoded.is_err() {
                is_valid = false;
                break;
            }
            assert!(decoder.table_bytes() <= TABLE_BYTES_MAX);
        }
        // One byte can refer to the largest entry of the table.
        let bytes: usize = fields.iter().map(|(name, value)| name.len() + value.len() + FIELD_EXTRA_BYTES).sum();
        assert!(bytes <= input.len() * (TABLE_BYTES_MAX + FIELD_EXTRA_BYTES));
        // Decoded headers can be encoded again.
        if is_valid && bytes < HEADER_LIST_BYTES_MAX {
            let mut block = Vec::new();
            let mut again = FieldWriter::timeless(&mut block);
            fields.iter().for_each(|(name, value)| again.field(name, value));
            again.repeated(Repeated::GrpcOk);
            let mut same = Vec::new();
            let decoded =
                HpackDecoder::default().decode(&block, |_, name, value| same.push((name.to_vec(), value.to_vec())));
            assert!(decoded.is_ok() && same.len() == fields.len() + 1 && same.starts_with(&fields));
        }
    });
}

#[test]
fn grpc_messages_are_split_alike_however_their_bytes_arrive() {
    let read = |pieces: &[&[u8]]| {
        let (mut inbox, mut messages) = (Inbox::default(), Vec::new());
        for piece in pieces {
            let mut data = *piece;
            loop {
                match inbox.next(&mut data, MESSAGE_BYTES_MAX) {
                    Ok(Some(Received::Message(message))) => messages.push(message.to_vec()),
                    Ok(Some(Received::Packed(_))) => unreachable!("only a stream with gzip has compressed messages"),
                    Ok(None) => break,
                    Err(status) => return (messages, status),
                }
            }
        }
        (messages, inbox.ended())
    };
    run("grpc", WORDS, |input, rng| {
        let (messages, end) = read(&[input]);
        assert_eq!(read(&split(input, rng)), (messages.clone(), end));
        for message in messages {
            parse_as_all(&message);
        }
    });
}

/// Parses bytes as each of the frequent messages.
fn parse_as_all(message: &[u8]) {
    if let Ok(txn) = kv::txn(message, 128) {
        let most = txn.compares.len().max(txn.success.len()).max(txn.failure.len());
        assert!(most <= 128 && most <= message.len());
    }
    if let Ok(request) = kv::range(message) {
        assert!(!request.range.range.key.is_empty());
    }
    let _ = (kv::put(message), kv::delete_range(message), kv::compact(message));
    let _ = (watch::parse_request(message), lease::keep_alive(message), lease::time_to_live(message));
}

#[test]
fn v3_messages_parse_without_a_panic() {
    run("v3", WORDS, |input, _| parse_as_all(input));
}
