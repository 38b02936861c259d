//! Messages that are outdated, or that no correct member sends. `tests/fuzz/raft_messages.rs` tries many more.

use super::*;
use crate::cluster::membership::BOOTSTRAP_TERM;
use crate::raft::entries::EntryType;
use crate::raft::message::MessageRejection;

fn message(kind: MessageType, from: u64, term: u64) -> PeerMessage {
    let mut message = PeerMessage { from, to: 1, term, ..PeerMessage::default() };
    message.set_msg_type(kind);
    message
}

fn proposal(from: u64, data: &[u8]) -> PeerMessage {
    let mut message = message(MessageType::MsgPropose, from, 0);
    message.entries.push(RaftEntry { data: data.to_vec().into(), ..RaftEntry::default() });
    message
}

/// Sends a message to the leader of three members, and checks that the leader is unaffected. Returns the reported refusal.
fn rejection(message: PeerMessage) -> Option<MessageRejection> {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(1);
    let log_end = |cluster: &TestCluster| cluster.nodes[0].standing(MemberId::new(2)).last_index;
    let (term, end) = (cluster.nodes[0].term(), log_end(&cluster));
    cluster.input(0, Input::Peer(message));
    cluster.run();
    assert_eq!(log_end(&cluster), end, "the message has changed the log");
    assert!(cluster.nodes[0].is_leader() && cluster.nodes[0].term() == term);
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    assert_eq!(cluster.responses(0).len(), 1);
    cluster.effects[0].notices.iter().find_map(|notice| match notice {
        Notice::MessageRefused { why, .. } => Some(*why),
        _ => None,
    })
}

#[test]
fn invalid_entries_do_not_enter_the_log() {
    assert_eq!(rejection(proposal(2, &[255; 20])), Some(MessageRejection::Unreadable));
    assert_eq!(rejection(proposal(2, b"")), Some(MessageRejection::Unreadable), "only leaders create empty entries");
    let mut change = proposal(2, &[8, 1, 16, 2]);
    change.entries[0].set_entry_type(EntryType::EntryConfChange);
    assert_eq!(rejection(change), Some(MessageRejection::Unreadable), "the change doesn't name the waiting client");
}

#[test]
fn a_number_is_taken_once_even_if_a_message_has_it_again() {
    let mut cluster = TestCluster::with_leader(3);
    let log_end = |cluster: &TestCluster| cluster.nodes[0].standing(MemberId::new(2)).last_index.get();
    let before = log_end(&cluster);

    let id = ProposalId { origin: MemberId::new(2), seq: 1 };
    let mut data = Vec::new();
    Proposal { id, at: UnixNanos::ZERO, command: Command::Expire { limit: 1 } }.encode_into(&mut data);
    let entries = [1, 2, 2, 1].map(|index| RaftEntry { index, data: data.clone().into(), ..RaftEntry::default() });
    let log_term = cluster.nodes[0].term().get();
    let numbered = PeerMessage { log_term, entries: entries.to_vec().into(), ..message(MessageType::MsgPropose, 2, 0) };

    for _ in 0..2 {
        cluster.input(0, Input::Peer(numbered.clone()));
        cluster.run();
        assert_eq!(log_end(&cluster), before + 2);
    }
}

#[test]
fn requests_of_unknown_members_are_dropped_without_a_warning() {
    let expire = |from| {
        let mut data = Vec::new();
        let id = ProposalId { origin: MemberId::new(from), seq: 1 };
        Proposal { id, at: UnixNanos::ZERO, command: Command::Expire { limit: 0 } }.encode_into(&mut data);
        proposal(from, &data)
    };
    assert_eq!(rejection(expire(77)), None);
    assert_eq!(rejection(message(MessageType::MsgReadIndex, 77, 0)), None);

    let mut cluster = TestCluster::with_leader(3);
    let before = cluster.nodes[0].committed();
    cluster.input(0, Input::Peer(expire(2)));
    cluster.run();
    assert_eq!(cluster.nodes[0].committed(), before.next(), "the proposal of a member is committed");
}

#[test]
fn implausible_terms_and_indexes_are_rejected_and_reported() {
    let last_term = Term::new(u64::MAX);
    assert_eq!(
        rejection(message(MessageType::MsgHeartbeat, 2, u64::MAX)),
        Some(MessageRejection::TermLeaps(last_term))
    );
    let mut far = message(MessageType::MsgAppendResponse, 2, 2);
    far.index = u64::MAX;
    assert_eq!(rejection(far), Some(MessageRejection::IndexLeaps(RaftIndex::new(u64::MAX))));
}

#[test]
fn incomplete_messages_have_no_effect() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    let base = || PeerMessage { from: 1, to: 2, term: cluster.nodes[0].term().get(), ..PeerMessage::default() };
    let mut beyond = base();
    beyond.set_msg_type(MessageType::MsgHeartbeat);
    beyond.commit = 1_000_000;
    let mut gap = base();
    gap.set_msg_type(MessageType::MsgAppend);
    gap.set_entries(vec![RaftEntry { index: 900, ..Default::default() }].into());
    let mut nothing = base();
    nothing.set_msg_type(MessageType::MsgSnapshot);
    let mut empty = PeerMessage { to: 1, from: 2, ..PeerMessage::default() };
    empty.set_msg_type(MessageType::MsgPropose);
    let mut read = empty.clone();
    read.set_msg_type(MessageType::MsgReadIndex);
    for (node, message) in [(1, beyond), (1, gap), (1, nothing), (0, empty), (0, read)] {
        cluster.input(node, Input::Peer(message));
        cluster.run();
    }
    cluster.put(1, 2, "/a", "2", None);
    cluster.run();
    cluster.tick(1);
    assert_eq!(cluster.value(2, "/a").as_deref(), Some("2"));
}

#[test]
fn messages_beyond_the_end_of_the_log_have_no_effect() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    let (term, last) = (cluster.nodes[0].term().get(), cluster.nodes[0].applied().get());
    let beyond = last + 5;
    let message = |kind, from, to, term| {
        let mut message = PeerMessage { from, to, term, index: beyond, commit: beyond, ..PeerMessage::default() };
        message.set_msg_type(kind);
        message
    };
    let mut read = message(MessageType::MsgReadIndexResp, 1, 2, 0);
    read.set_entries(vec![RaftEntry::default()].into());
    let forged = [
        message(MessageType::MsgAppend, 1, 2, term),
        message(MessageType::MsgAppend, 1, 2, 0),
        message(MessageType::MsgHeartbeat, 1, 2, term),
        read,
        message(MessageType::MsgAppendResponse, 2, 1, term),
        message(MessageType::MsgAppendResponse, 2, 1, 0),
    ];
    for message in forged {
        let to = message.to as usize - 1;
        cluster.input(to, Input::Peer(message));
        cluster.run();
    }
    cluster.tick(3);
    cluster.responses(0);
    cluster.put(0, 2, "/b", "2", None);
    cluster.run();
    assert_eq!(cluster.responses(0).len(), 1, "the cluster still works");
}

/// The follower had an entry of an earlier term at the index, and its rejection arrives after it has acknowledged the new entry.
#[test]
fn a_late_rejection_of_a_matched_entry_delays_no_write() {
    for log_term in [0, BOOTSTRAP_TERM.get()] {
        let mut cluster = TestCluster::with_leader(3);
        cluster.tick(1);
        cluster.isolated.push(2);
        let term = cluster.nodes[0].term().get();
        let index = cluster.nodes[0].committed().get();

        let response = message(MessageType::MsgAppendResponse, 2, term);
        cluster.input(0, Input::PeerUnreachable { member: MemberId::new(2) });
        cluster.input(0, Input::Peer(PeerMessage { reject: true, index, reject_hint: index, log_term, ..response }));
        let progress = cluster.nodes[0].raft_status().progress[1];
        cluster.run();

        cluster.put(0, 1, "/a", "1", None);
        cluster.run();
        assert_eq!(cluster.responses(0).len(), 1, "the write waits for a heartbeat: {progress:?}");
        assert!(progress.next > progress.matched, "{progress:?}");
    }
}
