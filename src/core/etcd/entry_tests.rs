//! Tests of wrapping, decoding and translating. `tests/replace` checks that etcd agrees.

use ringd_storage::ids::{AuthRevision, EtcdIndex, MemberId, UnixNanos};
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::origin::EtcdVersion;
use ringd_storage::payload::protobuf::push_message;
use ringd_storage::payload::v3::{Operand, Put, Relation, Write};
use ringd_storage::payload::v3_auth::By;
use ringd_storage::payload::{KeyWrite, MemberRecord, ProposalId, WriteMethod};

use super::change::{ChangeKind, EtcdChange};
use super::encode::{encode_proposal, has_request};
use super::request::{DecodeError, Header, Request, decode};
use super::wrap::{is_takeover, unwrap, wrap};
use crate::raft::entries::{ChangeAction, ConfChangeEntry, Entry, EntryType};

fn proposal(command: Command<'_>) -> Proposal<'_> {
    Proposal { id: ProposalId { origin: MemberId::new(0x1_abcd), seq: 7 }, at: UnixNanos::new(9), command }
}

/// The bytes that etcd gets for a command.
fn sent(command: Command<'_>, version: EtcdVersion) -> Vec<u8> {
    let data = encode_proposal(&proposal(command), b"client", version).unwrap().into();
    let own = Entry { data, context: "client".into(), ..Entry::default() };
    let sent = unwrap(&own).unwrap();
    assert_eq!(wrap(&sent), own, "a member that gets the entry from etcd has the same bytes");
    sent.data.to_vec()
}

fn field(number: u8, message: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    push_message(&mut out, number, message);
    out
}

#[test]
fn a_write_has_a_header_with_its_user() {
    let (by, write) = (By { user: "al", revision: AuthRevision::new(3) }, Write::Put(Put::new(b"k", b"v")));
    let data = sent(Command::V3By { by, write: write.clone() }, EtcdVersion::V3_5);
    let header = Header { id: 0xabcd_0000_0000_0007, user: b"al", auth_revision: 3 };
    assert_eq!(decode(&data), Ok((header, Request::Write(write))));
}

#[test]
fn v2_writes_keep_their_fields() {
    let write = KeyWrite {
        value: b"v",
        dir: true,
        recursive: true,
        refresh: true,
        prev_exist: Some(false),
        prev_value: Some(b"p"),
        prev_index: EtcdIndex::new(4),
        expires_at: Some(UnixNanos::new(5)),
        ..KeyWrite::new(WriteMethod::Put, b"/a")
    };
    for (write, path) in [(write, "/1/a"), (KeyWrite::new(WriteMethod::Post, b"/"), "/1")] {
        let data = sent(Command::Keys(write.clone()), EtcdVersion::V3_4);
        assert_eq!(decode(&data).unwrap().1, Request::V2(KeyWrite { path: path.as_bytes(), ..write }));
    }
}

#[test]
fn etcd_gets_no_request_at_which_it_panics() {
    let put = |path| Command::Keys(KeyWrite::new(WriteMethod::Put, path));
    assert!(!has_request(&put(b"/a"), EtcdVersion::V3_6));
    assert!(!has_request(&put(b"/0/members/1/attributes"), EtcdVersion::V3_5));
    assert!(!has_request(&Command::Expire { limit: 1 }, EtcdVersion::V3_6));

    let (member, name, client_urls) = (MemberId::new(10), "a", vec!["http://a"]);
    let publish =
        Command::Publish(MemberRecord { id: member, name, peer_urls: vec![], client_urls: client_urls.clone() });
    let (old, new) = (sent(publish.clone(), EtcdVersion::V3_4), sent(publish, EtcdVersion::V3_7));
    assert!(matches!(decode(&old).unwrap().1, Request::V2(KeyWrite { path: b"/0/members/a/attributes", .. })));
    assert_eq!(decode(&new).unwrap().1, Request::Attributes { member, name, client_urls });
}

#[test]
fn the_takeover_has_no_form_for_etcd() {
    let mut data = Vec::new();
    let id = ProposalId { origin: MemberId::new(u64::MAX), seq: u64::MAX };
    Proposal { id, at: UnixNanos::new(u64::MAX), command: Command::Takeover }.encode_into(&mut data);
    let entry = Entry { data: data.into(), ..Entry::default() };
    assert!(is_takeover(&entry) && unwrap(&entry).is_none() && !has_request(&Command::Takeover, EtcdVersion::V3_5));
}

#[test]
fn unknown_requests_are_errors_and_unknown_fields_are_not() {
    assert_eq!(decode(&field(12, b"")), Err(DecodeError::UnknownRequest(12)));
    assert!(decode(b"\x08\x01").is_err(), "only an ID");

    // A group, which contains another key.
    let put = field(4, b"\x0a\x01k\x7b\x0a\x01x\x7c");
    assert_eq!(decode(&put).unwrap().1, Request::Write(Write::Put(Put::new(b"k", b""))));
}

#[test]
fn unknown_comparisons_have_the_same_result_as_in_etcd() {
    let (always, never, exists) = ((Relation::Greater, -1), (Relation::Less, 0), (Relation::Greater, 0));
    for (result, target, (relation, version)) in [(9, 0, always), (9, 3, exists), (0, 9, always), (3, 9, never)] {
        let data = field(6, &field(1, &[0x08, result, 0x10, target]));
        let Ok((_, Request::Write(Write::Txn(txn)))) = decode(&data) else { panic!("not a transaction") };
        assert_eq!((txn.compares[0].relation, txn.compares[0].operand), (relation, Operand::Version(version)));
    }
}

#[test]
fn nesting_has_a_limit() {
    let nested = |levels| field(6, &(1..levels).fold(Vec::new(), |inner, _| field(2, &field(4, &inner))));
    assert!(decode(&nested(1024)).is_ok());
    assert!(decode(&nested(1025)).is_err());
}

#[test]
fn change_types_are_renumbered_for_raft() {
    for (number, json, kind, action) in [
        (0, r#"{"peerURLs":["http://a"]}"#, ChangeKind::Add, ChangeAction::Voter),
        (0, r#"{"peerURLs":null,"isPromote":true}"#, ChangeKind::Promote, ChangeAction::Voter),
        (1, "", ChangeKind::Remove, ChangeAction::Remove),
        (2, r#"{"peerURLs":["http://b"]}"#, ChangeKind::Update, ChangeAction::Voter),
        (3, r#"{"isLearner":true}"#, ChangeKind::AddLearner, ChangeAction::Learner),
    ] {
        let data = [&[0x08, 99, 0x10, number, 0x18, 5][..], &field(4, json.as_bytes())].concat().into();
        let wrapped = wrap(&Entry { entry_type: EntryType::EntryConfChange, data, ..Entry::default() });
        assert_eq!(EtcdChange::of(&wrapped).unwrap().unwrap().kind, kind);

        let for_raft = ConfChangeEntry::decode(&wrapped).unwrap();
        assert_eq!((for_raft.member.get(), for_raft.action), (5, action));
    }
}
