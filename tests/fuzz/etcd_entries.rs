//! The entries of etcd's log: wrapping, decoding, translating, describing and applying them.

use ringd::core::etcd::encode::encode_proposal;
use ringd::core::etcd::request::{AuthRequest, Request, decode};
use ringd::core::etcd::wrap::{check, is_takeover, unwrap, wrap};
use ringd::core::history::describe;
use ringd::core::history::replay::Replay;
use ringd::core::raft::entries::{Entry, EntryType, entry_ref};
use ringd::core::state::install::State;
use ringd::core::v2::StoreOptions;
use ringd_storage::ids::{MemberId, UnixNanos};
use ringd_storage::log::record::Record;
use ringd_storage::payload::ProposalId;
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::origin::EtcdVersion;
use ringd_storage::payload::v3::{DeleteRange, KeyRange, Op, Range, Txn, Write};

use super::{corpus, run};

/// Small and large numbers, a group, empty messages, and the tags of a header and a stamp.
const WORDS: &[&[u8]] = &[
    b"\0",
    b"\x01",
    b"\x07",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    b"\x7b\x08\x01\x7c",
    b"\x12\0",
    b"\x22\0",
    b"\xa2\x06",
    b"\xc2\xd2\x03",
];

fn entry(entry_type: EntryType, data: &[u8]) -> Entry {
    Entry { entry_type, index: 1, term: 1, data: data.to_vec().into(), ..Entry::default() }
}

fn description(wrapped: &Entry) -> String {
    describe::line(&describe::record(&Record::Entry(entry_ref(wrapped))))
}

/// A range that ends before its start is proposed as the empty range at its start.
fn normalize_range(range: &mut KeyRange<'_>) {
    if !matches!(range.end, b"" | b"\0") {
        range.end = range.end.max(range.key);
    }
}

fn normalize_txn(txn: &mut Txn<'_>) {
    txn.compares.iter_mut().for_each(|compare| normalize_range(&mut compare.range));
    for operation in txn.success.iter_mut().chain(&mut txn.failure) {
        match operation {
            Op::Range(Range { range, .. }) | Op::DeleteRange(DeleteRange { range, .. }) => normalize_range(range),
            Op::Txn(nested) => normalize_txn(nested),
            Op::Put(_) => {}
        }
    }
}

fn normalized(mut write: Write<'_>) -> Write<'_> {
    match &mut write {
        Write::DeleteRange(delete) => normalize_range(&mut delete.range),
        Write::Txn(txn) => normalize_txn(txn),
        _ => {}
    }
    write
}

#[test]
fn wrapping_keeps_any_bytes() {
    run("etcd_entry", WORDS, |input, rng| {
        let kinds = [EntryType::EntryNormal, EntryType::EntryConfChange, EntryType::EntryConfChangeV2];
        let original = entry(kinds[rng.below(kinds.len())], input);
        let wrapped = wrap(&original);

        assert_eq!(unwrap(&wrapped), Some(original));
        assert!(!is_takeover(&wrapped));
        assert!(description(&wrapped).contains("command="));
    });
}

#[test]
fn the_translation_of_a_write_changes_only_reversed_ranges() {
    run("etcd_entry", WORDS, |input, rng| {
        let Ok((_, Request::Write(write))) = decode(input) else { return };
        let id = ProposalId { origin: MemberId::new(rng.next()), seq: rng.next() };
        let proposal = Proposal { id, at: UnixNanos::new(rng.next()), command: Command::V3(write.clone()) };

        let data = encode_proposal(&proposal, b"", EtcdVersion::V3_5).unwrap();
        let sent = unwrap(&entry(EntryType::EntryNormal, &data)).unwrap();
        assert_eq!(decode(&sent.data).unwrap().1, Request::Write(normalized(write)));
        assert_eq!(wrap(&sent).data, data);
    });
}

#[test]
fn entries_that_pass_the_check_can_be_applied() {
    run("etcd_entry", WORDS, |input, _| {
        // Hashing a password takes too long.
        if let Ok((_, Request::Auth(AuthRequest::AddUser { .. } | AuthRequest::ChangePassword { .. }))) = decode(input)
        {
            return;
        }

        let wrapped = [EntryType::EntryNormal, EntryType::EntryConfChange].map(|kind| wrap(&entry(kind, input)));
        for wrapped in wrapped.into_iter().filter(|wrapped| check(wrapped).is_ok()) {
            let mut replay = Replay::new(MemberId::new(1), State::empty(&StoreOptions::default()), None).unwrap();
            for index in 1..=2 {
                replay.apply(&Entry { index, ..wrapped.clone() }).unwrap();
            }
        }
    });
}

#[test]
fn the_corpus_is_described_without_its_secrets() {
    for (name, data) in corpus("etcd_entry") {
        let kind = if name.starts_with("change") { EntryType::EntryConfChange } else { EntryType::EntryNormal };
        let wrapped = wrap(&entry(kind, &data));
        assert_eq!(check(&wrapped).is_ok(), name != "unknown", "{name}");

        let text = description(&wrapped);
        assert!(text.contains("format=etcd") && !text.contains("SECRET") && !text.contains("_hex"), "{name}: {text}");
    }
}
