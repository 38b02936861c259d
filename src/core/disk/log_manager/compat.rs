//! The queue for forwarded proposals of earlier releases. A node that runs in a [`MemberCore`](crate::node::turn::MemberCore) doesn't
//! need it.

use std::collections::VecDeque;

use ringd_storage::io::medium::Medium;

use super::LogManager;
use crate::raft::message::{PeerMessage, is_forwarded_proposal, room_for};

/// Maximum number of waiting messages in [`ForwardedProposals`], which limits their memory. A message has up to about one MiB,
/// or a single larger proposal.
const FORWARDED_MAX: usize = 64;

/// The space for entries from other members.
pub struct EntrySpace<'a, M: Medium> {
    pub log: &'a mut LogManager<M>,
    /// Rejects all entries.
    pub memory_is_full: bool,
}

impl<'a, M: Medium> EntrySpace<'a, M> {
    pub const fn new(log: &'a mut LogManager<M>) -> Self {
        Self { log, memory_is_full: false }
    }

    fn admit(&mut self, bytes: u64, beside_own: bool) -> bool {
        !self.memory_is_full && self.log.admit_entries(bytes, beside_own)
    }
}

/// Messages with forwarded proposals from other members that wait for space in the log.
///
/// If there is no space for entries from the leader, the message is dropped, and the leader sends the entries again. Proposals
/// wait, but only while there may be space soon. They are proposed in the order of their arrival.
#[derive(Debug, Default)]
pub struct ForwardedProposals {
    waiting: VecDeque<PeerMessage>,
}

impl ForwardedProposals {
    /// Whether no messages wait.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Processes a message from another member. Returns the message if it can be passed to the node now.
    pub fn arrived(&mut self, message: PeerMessage, space: &mut EntrySpace<'_, impl Medium>) -> Option<PeerMessage> {
        let (bytes, is_forwarded) = (room_for(&message), is_forwarded_proposal(&message));
        let is_next = !is_forwarded || self.waiting.is_empty();
        if bytes == 0 || is_next && space.admit(bytes, is_forwarded) {
            return Some(message);
        }
        // A member with larger segments may have accepted a write that no segment of this member can hold.
        let can_fit = bytes + space.log.reserve_bytes() <= space.log.wal.frame_limit_bytes();
        if is_forwarded && can_fit && self.waiting.len() < FORWARDED_MAX && !space.log.shortage.is_log_full {
            self.waiting.push_back(message);
        }
        None
    }

    /// The next waiting message, if there is space for it. Called before each turn until it returns `None`.
    pub fn next(&mut self, space: &mut EntrySpace<'_, impl Medium>) -> Option<PeerMessage> {
        if space.log.shortage.is_log_full {
            self.waiting.clear();
        }
        self.waiting.pop_front_if(|message| space.admit(room_for(message), true))
    }
}
