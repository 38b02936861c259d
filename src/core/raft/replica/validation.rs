//! Checks messages from other members before they are passed to raft-rs.
//!
//! raft-rs trusts its peers. It panics if a message violates certain assumptions, and appends entries without looking at their
//! content. A single invalid message could therefore end this process, and every later start if its entries are in the log.
//!
//! The checks ensure that no sequence of messages makes raft-rs panic, and that all entries in the log can be applied. A
//! message from a correct member may be dropped, but is accepted when it is sent again. `shell/peers/accept.rs` has already
//! verified the sender.

use ringd_storage::ids::{RaftIndex, Term};
use ringd_storage::payload::codec;
use ringd_storage::payload::command::Proposal;
use ringd_storage::payload::{MemberRecord, ProposalId};

use super::{Replica, VoteFloor};
use crate::etcd::wrap::is_for_etcd;
use crate::raft::entries::{ConfChangeEntry, Entry, EntryType};
use crate::raft::message::{INDEX_MAX, MessageRejection, MessageType, PeerMessage, TERM_LEAP_MAX, is_sound_snapshot};
use crate::raft::numbering::{Reply, Stamp};
use crate::raft::reads::ROUND_QUERIES_MAX;

/// Maximum size of the context of a ReadIndex round, which may have queries about leases, or their answers.
const READ_CONTEXT_BYTES_MAX: usize = 64 + 12 * ROUND_QUERIES_MAX;

impl Replica {
    /// Whether a message can be passed to raft-rs. Also changes fields that could be harmful although the sender works correctly.
    pub(super) fn validate(&self, message: &mut PeerMessage) -> Result<(), MessageRejection> {
        let raft = &self.raw.raft;
        let kind = message.get_msg_type();
        if message.to != raft.id || message.from == raft.id || message.from == 0 {
            return Err(MessageRejection::Malformed);
        }
        if message.term > raft.term.saturating_add(TERM_LEAP_MAX) {
            return Err(MessageRejection::TermLeaps(Term::new(message.term)));
        }

        let highest = message.index.max(message.commit).max(message.reject_hint);
        if highest > INDEX_MAX {
            return Err(MessageRejection::IndexLeaps(RaftIndex::new(highest)));
        }

        // Requests to the leader have no term, and raft-rs panics if one has a term and is forwarded. All other messages have a
        // term. In raft-rs, missing entries have the term 0, so a message without a term would match them.
        let is_request = matches!(kind, MessageType::MsgPropose | MessageType::MsgReadIndex);
        let require = |condition: bool, rejection| if condition { Ok(()) } else { Err(rejection) };
        let invalid = |fault| MessageRejection::Invalid { kind, fault };
        require(is_request == (message.term == 0), invalid("its term is missing or unexpected"))?;
        require(message.priority == 0 && message.deprecated_priority == 0, invalid("it has a priority"))?;
        let may_request = kind == MessageType::MsgHeartbeatResponse;
        require(message.request_snapshot == 0 || may_request, invalid("it requests a snapshot"))?;

        // A member that may have lost entries ignores all leaders for two election timeouts after its start, and afterwards
        // those that a newer leader may have replaced; see `vote_guard.rs`.
        let from_leader = matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot);
        if from_leader && self.vote_floor.is_some() {
            let is_early = self.ticks <= 2 * self.election_ticks as u64;
            if is_early || self.leader_floor.is_none_or(|floor| message.term < floor.get()) {
                return Err(MessageRejection::Untimely);
            }
        }
        require(!from_leader || self.ended_term != Some(Term::new(message.term)), MessageRejection::Untimely)?;

        match kind {
            MessageType::MsgAppend => validate_entries(message),
            MessageType::MsgAppendResponse if message.reject => Ok(()),
            MessageType::MsgAppendResponse => {
                require(message.index <= raft.raft_log.last_index(), MessageRejection::Untimely)?;
                // An answer from a later term acknowledges nothing, and must end this leadership.
                let is_outdated = message.term == raft.term && self.is_before_snapshot(message.from, message.index);
                require(!is_outdated, MessageRejection::Untimely)
            }
            // A member that joins may not know its leader as a member yet.
            MessageType::MsgPropose if Stamp::of(message).and(Reply::of(message)).is_some() => Ok(()),
            MessageType::MsgPropose => {
                // An unapplied membership change may add the sender.
                require(self.knows(message.from) || self.change_is_pending(), MessageRejection::Stranger)?;
                require(!message.entries.is_empty() || Stamp::of(message).is_some(), invalid("it has no entries"))?;
                require(message.entries.iter().all(is_proposal), MessageRejection::Unreadable)
            }
            MessageType::MsgReadIndex => {
                require(self.knows(message.from) || self.change_is_pending(), MessageRejection::Stranger)?;
                require(has_valid_context(message), invalid("its context is missing or too long"))
            }
            MessageType::MsgReadIndexResp => {
                require(has_valid_context(message), invalid("its context is missing or too long"))?;
                require(message.from == raft.leader_id, MessageRejection::Untimely)
            }
            MessageType::MsgSnapshot => {
                require(is_sound_snapshot(message), invalid("its members or its last entry are impossible"))
            }
            MessageType::MsgHeartbeat => {
                // If this member has lost entries, the commit index of the leader may exceed the end of this log, or refer to
                // other entries. The following appends contain the commit index, too, and raft compares their terms.
                if message.commit > raft.raft_log.last_index() || self.vote_floor.is_some() {
                    message.commit = message.commit.min(raft.raft_log.committed);
                }
                Ok(())
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                let position = (Term::new(message.log_term), RaftIndex::new(message.index));
                let reaches_floor = match self.vote_floor {
                    None => true,
                    Some(VoteFloor::NoCandidate) => false,
                    Some(VoteFloor::From { position: floor, .. }) => position >= floor,
                };
                if !reaches_floor && kind == MessageType::MsgRequestPreVote && self.position().0 > Term::ZERO {
                    // raft-rs has to process the request, because it contains the index and the term of a committed entry. This
                    // member may have lost the information that a removal was committed. The position (0, 0) makes raft-rs
                    // refuse the vote, unless this log is empty, too.
                    (message.log_term, message.index) = (0, 0);
                    return Ok(());
                }
                require(reaches_floor, MessageRejection::Untimely)
            }
            // A candidate's log is durable when it requests votes, and raft-rs expects the same when it becomes the leader.
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                require(self.is_on_disk(), MessageRejection::Untimely)
            }
            MessageType::MsgTimeoutNow => require(self.may_campaign(), MessageRejection::Untimely),
            MessageType::MsgHeartbeatResponse => Ok(()),
            // Members don't send the other types. ringd doesn't forward requests for leadership transfers, and the rest is
            // internal to raft-rs.
            _ => Err(invalid("members don't send this type")),
        }
    }

    /// Whether the whole log in memory is durable.
    fn is_on_disk(&self) -> bool {
        let raft = &self.raw.raft;
        raft.raft_log.persisted == raft.raft_log.last_index()
            && raft.snap().is_none()
            && !self.unpersisted.iter().any(|ready| ready.must_sync)
    }
}

/// Checks that a leader's entries are contiguous and can be applied, and that their terms don't decrease.
fn validate_entries(message: &PeerMessage) -> Result<(), MessageRejection> {
    let invalid = |fault| Err(MessageRejection::Invalid { kind: MessageType::MsgAppend, fault });
    if message.index > 0 && message.log_term == 0 {
        return invalid("the entry before its entries has no term");
    }
    let (mut index, mut term) = (message.index, message.log_term.max(1));
    for entry in &message.entries {
        index += 1;
        if entry.index != index {
            return invalid("its entries don't follow its index without a gap");
        }
        if entry.term < term || entry.term > message.term {
            return invalid("the terms of its entries are out of order");
        }
        term = entry.term;
        if !is_readable(entry) {
            return Err(MessageRejection::Unreadable);
        }
    }
    Ok(())
}

/// Whether an entry can be decoded. [`crate::state::machine::Machine::apply_entry`] stops the node at other entries.
fn is_readable(entry: &Entry) -> bool {
    match entry.get_entry_type() {
        EntryType::EntryNormal => entry.data.is_empty() || Proposal::decode(&entry.data).is_ok(),
        // etcd skips invalid changes when it applies them, so its log may contain any.
        EntryType::EntryConfChange if is_for_etcd(entry) => true,
        EntryType::EntryConfChange => ConfChangeEntry::decode(entry).is_ok_and(|change| {
            let is_member_valid =
                change.context.is_empty() || codec::decode::<MemberRecord<'_>>(&change.context).is_ok();
            let is_waiter_valid = entry.context.is_empty() || codec::decode::<ProposalId>(&entry.context).is_ok();
            change.member.get() != 0 && is_member_valid && is_waiter_valid
        }),
        // ringd only changes one member at a time.
        EntryType::EntryConfChangeV2 => false,
    }
}

/// Whether a member can forward this entry as a proposal. Only leaders create empty entries, and membership changes without a
/// waiting client.
fn is_proposal(entry: &Entry) -> bool {
    let is_empty = match entry.get_entry_type() {
        EntryType::EntryNormal => entry.data.is_empty(),
        _ => entry.context.is_empty() && !is_for_etcd(entry),
    };
    !is_empty && is_readable(entry)
}

fn has_valid_context(message: &PeerMessage) -> bool {
    message.entries.len() == 1 && message.entries[0].data.len() <= READ_CONTEXT_BYTES_MAX
}
