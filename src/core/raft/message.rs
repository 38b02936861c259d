//! Raft messages between members: their size, joining and splitting of appends, and rejected messages.
//!
//! The consecutive appends of a turn for the same follower are joined, because the cost of raft is per message. A follower that
//! is far behind would then receive tens of megabytes in one message, which may exceed a peer frame or the free space of a log
//! segment. Therefore large messages are split. The parts have the same effect as the original, and exceed the limit only if
//! they contain a single entry.
//!
//! `replica/validation.rs` decides which messages are passed to raft.

/// A raft message between members.
pub use raft::eraftpb::Message as PeerMessage;
pub use raft::eraftpb::MessageType;
use ringd_storage::ids::{MemberId, RaftIndex, Term};

use super::entries::{Entry, room_for_entry};

#[doc(hidden)]
pub use crate::compat::{MessageRefusal, Refusals};

/// Maximum size of the entries in a message with several entries.
pub const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Upper bound for plausible log indexes. A log with a million entries per second reaches it after 36,000 years.
pub(super) const INDEX_MAX: u64 = 1 << 60;
/// Maximum difference between a message's term and this member's term. Continuous elections reach it after half a year, and a
/// faulty member would need years of messages to exhaust all terms.
pub(super) const TERM_LEAP_MAX: u64 = 1 << 24;
/// Minimum number of ticks between two logged rejections.
pub(super) const LOG_EVERY_TICKS: u64 = 100;

/// The reason why a message is not passed to raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageRejection {
    /// The message doesn't match the current state, which is normal between members. Never logged.
    #[error("the message doesn't match the current state")]
    Untimely,
    #[error("its term {0} is more than {TERM_LEAP_MAX} elections ahead")]
    TermLeaps(Term),
    #[error("its raft index {0} is implausibly high")]
    IndexLeaps(RaftIndex),
    #[error("it contains an entry that can't be decoded")]
    Unreadable,
    /// A request to the leader from a member that the recipient doesn't know. Never logged, because the sender may not have learned of
    /// its removal yet, and the recipient may still replay its log.
    #[error("the sender is not a member of this cluster")]
    Stranger,
    #[error("its sender or its recipient is wrong")]
    Malformed,
    /// The fields of the message contradict its type.
    #[error("it is a {kind:?}, and {fault}")]
    Invalid { kind: MessageType, fault: &'static str },
}

/// The next rejection to log.
#[derive(Debug, Default)]
pub struct Rejections {
    next: Option<(MemberId, MessageRejection)>,
    logged_at: Option<u64>,
}

impl Rejections {
    /// Stores a rejection, unless another one waits to be logged.
    pub fn keep(&mut self, from: MemberId, rejection: MessageRejection) {
        if !matches!(rejection, MessageRejection::Untimely | MessageRejection::Stranger) {
            self.next.get_or_insert((from, rejection));
        }
    }

    /// Returns the sender and the reason of a rejection to log, at most once per [`LOG_EVERY_TICKS`]. A call before that time
    /// drops the stored rejection.
    pub fn take(&mut self, tick: u64) -> Option<(MemberId, MessageRejection)> {
        let is_early = self.logged_at.is_some_and(|at| tick.saturating_sub(at) < LOG_EVERY_TICKS);
        let rejection = self.next.take().filter(|_| !is_early)?;
        self.logged_at = Some(tick);
        Some(rejection)
    }
}

/// Maximum space in the log that the entries or proposals of a message need.
#[must_use]
pub fn room_for(message: &PeerMessage) -> u64 {
    match message.get_msg_type() {
        MessageType::MsgAppend | MessageType::MsgPropose => message.entries.iter().map(room_for_entry).sum(),
        _ => 0,
    }
}

/// Whether a message contains proposals. Such a message may get lost. Below format level 7, it must never be delivered twice.
#[must_use]
pub fn is_forwarded_proposal(message: &PeerMessage) -> bool {
    message.get_msg_type() == MessageType::MsgPropose
}

/// The voters and the learners in a `MsgSnapshot`, each sorted by identifier.
#[must_use]
pub fn snapshot_members(message: &PeerMessage) -> (Vec<MemberId>, Vec<MemberId>) {
    let state = message.get_snapshot().get_metadata().get_conf_state();
    let sorted = |ids: &[u64]| {
        let mut ids: Vec<MemberId> = ids.iter().copied().map(MemberId::new).collect();
        ids.sort_unstable();
        ids
    };
    (sorted(&state.voters), sorted(&state.learners))
}

/// Whether the metadata of an offered snapshot is plausible. Checked before the received file gets its final name, which only
/// valid snapshots have.
#[must_use]
pub fn is_sound_snapshot(message: &PeerMessage) -> bool {
    let meta = message.get_snapshot().get_metadata();
    let state = meta.get_conf_state();
    let members = || state.voters.iter().chain(&state.learners);
    let is_unique = members().all(|id| *id != 0 && members().filter(|other| *other == id).count() == 1);
    let is_simple = state.voters_outgoing.is_empty() && state.learners_next.is_empty() && !state.auto_leave;
    let is_in_range = (1..=INDEX_MAX).contains(&meta.index) && (1..=message.term).contains(&meta.term);
    is_in_range && !state.voters.is_empty() && is_unique && is_simple
}

/// Joins each append with the previous one for the same follower, if it begins where that one ends.
fn join_appends(messages: &mut Vec<PeerMessage>) {
    let is_append = |message: &PeerMessage| message.get_msg_type() == MessageType::MsgAppend;
    let mut kept = 0;
    for position in 0..messages.len() {
        let (earlier, rest) = messages.split_at_mut(position);
        let next = &mut rest[0];
        let previous = earlier[..kept].iter_mut().rfind(|other| is_append(next) && other.to == next.to);
        match previous {
            Some(previous)
                if is_append(previous)
                    && previous.term == next.term
                    && previous.index + previous.entries.len() as u64 == next.index =>
            {
                previous.commit = next.commit;
                for entry in next.take_entries() {
                    previous.entries.push(entry);
                }
            }
            _ => {
                messages.swap(kept, position);
                kept += 1;
            }
        }
    }
    messages.truncate(kept);
}

/// Moves `messages` to the end of `out`. Joins consecutive appends, and splits large messages.
pub fn pack(messages: &mut Vec<PeerMessage>, out: &mut Vec<PeerMessage>) {
    join_appends(messages);
    for message in messages.drain(..) {
        if room_for(&message) <= MESSAGE_BYTES_MAX {
            out.push(message);
        } else {
            cut(message, MESSAGE_BYTES_MAX, out);
        }
    }
}

/// Appends `message` to `out` in parts with at most `limit` bytes of entries, or with a single larger entry.
pub fn cut(mut message: PeerMessage, limit: u64, out: &mut Vec<PeerMessage>) {
    let entries = message.take_entries();
    let (mut part, mut bytes) = (Vec::new(), 0);
    for entry in entries {
        let entry_bytes = room_for_entry(&entry);
        if !part.is_empty() && bytes + entry_bytes > limit {
            out.push(part_of(&mut message, std::mem::take(&mut part)));
            bytes = 0;
        }
        bytes += entry_bytes;
        part.push(entry);
    }
    out.push(part_of(&mut message, part));
}

/// Creates a part with these entries, and advances the log position of `message` to their end. For proposals, that is a number or zero.
fn part_of(message: &mut PeerMessage, entries: Vec<Entry>) -> PeerMessage {
    let last = entries.last().map(|entry| (entry.index, entry.term));
    let mut part = message.clone();
    part.set_entries(entries.into());
    (message.index, message.log_term) = last.unwrap_or((message.index, message.log_term));
    part
}

/// Removes the entries that the receiver has already committed from the start of an append, unless no entries would be left.
/// raft-rs ignores an append that starts before the commit index, and the following appends would then leave a gap.
pub fn skip(message: &mut PeerMessage, committed: u64) {
    let skipped = committed.saturating_sub(message.index);
    if skipped == 0 || skipped >= message.entries.len() as u64 {
        return;
    }
    let mut entries = message.take_entries().into_vec();
    let rest = entries.split_off(skipped as usize);
    let last = entries.last().expect("at least one entry is skipped");
    (message.index, message.log_term) = (last.index, last.term);
    message.set_entries(rest.into());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64, bytes: usize) -> Entry {
        Entry { index, term, data: vec![7; bytes].into(), ..Entry::default() }
    }

    fn message(kind: MessageType, entries: Vec<Entry>) -> PeerMessage {
        let mut message =
            PeerMessage { index: 4, log_term: 2, term: 3, to: 9, from: 1, commit: 7, ..PeerMessage::default() };
        message.set_msg_type(kind);
        message.set_entries(entries.into());
        message
    }

    #[test]
    fn only_consecutive_appends_for_one_follower_are_joined() {
        let append =
            |to, index, entries| PeerMessage { to, index, commit: index, ..message(MessageType::MsgAppend, entries) };
        let mut messages = vec![
            append(8, 4, Vec::new()),
            append(9, 4, Vec::new()),
            append(8, 4, vec![entry(5, 3, 1)]),
            // The follower has rejected an earlier append, so the leader continues at another position.
            append(9, 2, vec![entry(3, 2, 1)]),
            append(8, 5, vec![entry(6, 3, 1)]),
        ];
        let mut out = Vec::new();
        pack(&mut messages, &mut out);
        let shapes: Vec<_> = out.iter().map(|sent| (sent.to, sent.index, sent.entries.len(), sent.commit)).collect();
        assert_eq!(shapes, [(8, 4, 2, 5), (9, 4, 0, 4), (9, 2, 1, 2)]);
    }

    #[test]
    fn split_appends_are_contiguous_and_have_the_same_entries() {
        let third = MESSAGE_BYTES_MAX as usize / 3;
        let sizes = [third, third, third, 10, 3 * third + 500, 10, third];
        let entries: Vec<Entry> = (5..).zip(sizes).map(|(index, bytes)| entry(index, 2 + index % 2, bytes)).collect();
        let whole = message(MessageType::MsgAppend, entries.clone());
        let mut out = Vec::new();
        pack(&mut vec![whole.clone()], &mut out);
        assert!(out.len() > 2);
        let (mut index, mut log_term) = (whole.index, whole.log_term);
        for part in &out {
            assert_eq!((part.index, part.log_term), (index, log_term));
            assert_eq!((part.term, part.to, part.from, part.commit), (3, 9, 1, 7));
            assert_eq!(part.get_msg_type(), MessageType::MsgAppend);
            assert!(room_for(part) <= MESSAGE_BYTES_MAX || part.entries.len() == 1);
            let last = part.entries.last().expect("no part is empty");
            (index, log_term) = (last.index, last.term);
        }
        let all: Vec<Entry> = out.iter().flat_map(|part| part.entries.iter().cloned()).collect();
        assert_eq!(all, entries);
    }

    #[test]
    fn skipping_removes_committed_entries_but_never_all() {
        let whole = message(MessageType::MsgAppend, (5..9).map(|index| entry(index, 2 + index % 2, 1)).collect());
        for (committed, first) in [(0, 5), (4, 5), (5, 6), (7, 8), (8, 5), (20, 5)] {
            let mut message = whole.clone();
            skip(&mut message, committed);
            assert_eq!(
                message.entries.iter().map(|entry| entry.index).collect::<Vec<_>>(),
                (first..9).collect::<Vec<_>>()
            );
            let before = if first == 5 { (4, 2) } else { (first - 1, 2 + (first - 1) % 2) };
            assert_eq!((message.index, message.log_term), before, "committed up to {committed}");
        }
    }

    #[test]
    fn small_messages_are_unchanged_and_keep_their_order() {
        let small = message(MessageType::MsgAppend, vec![entry(5, 2, 10), entry(6, 2, 10)]);
        let heartbeat = message(MessageType::MsgHeartbeat, Vec::new());
        let mut out = vec![heartbeat.clone()];
        pack(&mut vec![small.clone(), heartbeat.clone()], &mut out);
        assert_eq!(out, [heartbeat.clone(), small, heartbeat]);
    }

    #[test]
    fn forwarded_proposals_are_split() {
        let half = MESSAGE_BYTES_MAX as usize / 2;
        let whole = message(MessageType::MsgPropose, (0..5).map(|_| entry(0, 0, half)).collect());
        let mut out = Vec::new();
        pack(&mut vec![PeerMessage { index: 0, log_term: 0, ..whole }], &mut out);
        assert_eq!(out.iter().map(|part| part.entries.len()).collect::<Vec<_>>(), [1, 1, 1, 1, 1]);
        assert!(out.iter().all(|part| (part.index, part.log_term) == (0, 0)));
    }
}
