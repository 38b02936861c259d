//! Checks etcd's streams, and its requests between members. The result never depends on how the bytes arrive, and accepted
//! messages can be encoded again.

use bytes::BytesMut;
use ringd::core::etcd::wrap::unwrap;
use ringd::core::raft::entries::Entry;
use ringd::core::raft::message::{MessageType, PeerMessage};
use ringd::wire::etcd::http::{PullResponse, RaftRequest};
use ringd::wire::etcd::lease::LeaseQuery;
use ringd::wire::etcd::message::NotForEtcd;
use ringd::wire::etcd::stream::{StreamDecoder, StreamKind, push_message};
use ringd::wire::http_request::{Limits, ParsedHead, parse_head};
use ringd_storage::ids::{LeaseId, MemberId};
use ringd_storage::payload::protobuf::Malformed;

use super::{Rng, run, split};

/// Parts of raft messages, and lengths.
const WORDS: &[&[u8]] = &[
    b"\x08\x01",
    b"\x08\x02",
    b"\x08\x07",
    b"\x3a\x00",
    b"\x3a\x02\x08\x01",
    b"\x0b",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    b"\0\0\0\0\0\0\0\0",
    b"\x01\0\0\0\0\0\0\0\x01",
];

fn read(kind: StreamKind, pieces: &[&[u8]]) -> Result<Vec<PeerMessage>, Malformed> {
    let mut decoder = StreamDecoder::new(kind, MemberId::new(1), MemberId::new(2));
    let (mut buffer, mut messages) = (BytesMut::new(), Vec::new());
    for piece in pieces {
        buffer.extend_from_slice(piece);
        while let Some(message) = decoder.next(&mut buffer)? {
            messages.push(message);
        }
    }
    Ok(messages)
}

fn check(kind: StreamKind, bytes: &[u8], rng: &mut Rng) {
    let whole = read(kind, &[bytes]);
    assert_eq!(read(kind, &split(bytes, rng)), whole);

    for message in whole.into_iter().flatten().filter(|message| message.get_msg_type() != MessageType::MsgSnapshot) {
        let mut again = StreamKind::Messages.keep_alive().to_vec();
        push_message(&mut again, &message).expect("etcd can read its own entries");
        assert_eq!(read(StreamKind::Messages, &[&again]), Ok(vec![message]));
    }
}

#[test]
fn streams_are_read_alike_however_they_arrive() {
    run("etcd_streams", WORDS, |input, rng| {
        check(StreamKind::Appends, input, rng);
        check(StreamKind::Messages, input, rng);
        // With a correct length, the mutations reach the fields of a message.
        check(StreamKind::Messages, &[&(input.len() as u64).to_be_bytes(), input].concat(), rng);
    });
}

#[test]
fn requests_and_responses_never_cause_a_panic() {
    const WORDS: &[&[u8]] = &[b"\r\n", b": ", b",", b"f", b"\xff", b"\x0a\x02", b"Transfer-Encoding: chunked\r\n"];
    run("etcd_http", WORDS, |input, _| {
        if let Ok(Some(response)) = PullResponse::parse(input) {
            assert!(response.head.head_bytes <= input.len());
        }
        if let Ok(ParsedHead::Head(head)) = parse_head(input, &Limits::default()) {
            assert!(RaftRequest::of(&head).is_none() || head.path.starts_with(b"/raft"));
        }
        for query in [LeaseQuery::Renew, LeaseQuery::TimeToLive] {
            assert!(query.answer(LeaseId::new(7), 200, input).is_none() || query.message(input).is_some());
        }
    });
}

#[test]
fn a_short_append_continues_the_previous_one() {
    let appends = read(StreamKind::Appends, &[include_bytes!("corpus/etcd_streams/msgapp")]).unwrap();

    let shape = |append: &PeerMessage| (append.log_term, append.index, append.entries.len(), append.commit);
    assert_eq!(appends.iter().map(shape).collect::<Vec<_>>(), [(2, 4, 1, 4), (3, 5, 2, 5), (3, 7, 0, 7)]);
    assert!(appends.iter().all(|append| (append.from, append.to, append.term) == (1, 2, 3)));
    assert!(unwrap(&appends[1].entries[0]).unwrap().data.starts_with(b"\x22\x06\x0a\x01k\x12\x01v"));
}

#[test]
fn nothing_is_sent_that_etcd_would_misread() {
    let mut append = PeerMessage { from: 1, to: 2, term: 3, ..PeerMessage::default() };
    append.set_msg_type(MessageType::MsgAppend);

    let mut out = Vec::new();
    push_message(&mut out, &PeerMessage { request_snapshot: 9, commit_term: 2, ..append.clone() }).unwrap();
    append.entries.push(Entry { data: b"not wrapped".as_slice().into(), ..Entry::default() });
    assert_eq!(push_message(&mut out, &append), Err(NotForEtcd));

    assert_eq!(out, b"\0\0\0\0\0\0\0\x08\x08\x03\x10\x02\x18\x01\x20\x03");
}
