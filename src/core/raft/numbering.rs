//! The messages with which a member hands its proposals to a leader, from format level 7 on.
//!
//! A process numbers its proposals, and addresses them to one term. The leader of that term takes each number once, and in order. So
//! the proposer may repeat a message at any time. `proposals/pending.rs` is the proposer's side, and `replica/intake.rs` the leader's.
//!
//! All messages have the type `MsgPropose`, in which raft uses only the entries. As in an append, `index` is the number before the
//! first entry, and each entry has its number and the term. So [`super::message::cut`] can split them.

use super::entries::Entry;
use super::message::{MessageType, PeerMessage};

/// Identifies a sequence of proposals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// The only term in which the proposals may be appended. Never zero in a message.
    pub term: u64,
    /// Distinguishes the processes of a member, whose numbers all begin with 1.
    pub process: u64,
    /// Increases whenever the proposer goes back. Each message after a gap gets a reply, and only the first one may have an effect.
    pub attempt: u64,
}

impl Stamp {
    /// `None` for proposals of etcd and of lower format levels.
    pub(crate) fn of(message: &PeerMessage) -> Option<Self> {
        let stamp = Self { term: message.log_term, process: message.commit_term, attempt: message.reject_hint };
        (stamp.term != 0).then_some(stamp)
    }

    /// Creates a message whose entries follow the number `after`. Without entries, it only lets the leader check for a gap.
    pub(crate) fn message(self, after: u64, entries: Vec<Entry>) -> PeerMessage {
        PeerMessage {
            msg_type: MessageType::MsgPropose,
            log_term: self.term,
            commit_term: self.process,
            reject_hint: self.attempt,
            index: after,
            entries: entries.into(),
            ..PeerMessage::default()
        }
    }
}

/// What a leader says about proposals that it hasn't appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The proposals after this number haven't arrived.
    Missing { after: u64 },
    /// The leader will never append these proposals, and continues with the next one.
    Refused { after: u64, last: u64 },
}

impl Reply {
    pub(crate) fn of(message: &PeerMessage) -> Option<Self> {
        let (after, last) = (message.index, message.commit);
        message.reject.then_some(if last == 0 { Self::Missing { after } } else { Self::Refused { after, last } })
    }

    pub(crate) fn message(self, stamp: Stamp) -> PeerMessage {
        let (after, commit) = match self {
            Self::Missing { after } => (after, 0),
            Self::Refused { after, last } => (after, last),
        };
        PeerMessage { reject: true, commit, ..stamp.message(after, Vec::new()) }
    }
}
