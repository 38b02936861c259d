//! The leader's queue of proposals. They wait there for space in the log, for the end of a transfer of the leadership, and for an
//! earlier membership change.
//!
//! Invariants:
//! 1. A numbered proposal is only appended in its own term, at most once, and after the ones before it (`raft/numbering.rs`). A term
//!    has one leader, and a restart ends its leadership, so the numbers needn't be durable.
//! 2. No proposal leaves the queue unnoticed. The proposer of a numbered one learns of the gap, of the refusal, or of the next term.
//!    Others can't be repeated, so they go to the successor after a transfer, and each loss is reported to the operator.

use std::collections::{BTreeMap, VecDeque};

use ringd_storage::mutation::FailoverMutation;

use super::Replica;
use crate::raft::entries::{Entry, EntryType, room_for_entry};
use crate::raft::message::{LOG_EVERY_TICKS, PeerMessage, room_for};
use crate::raft::numbering::{Reply, Stamp};

/// The queue is full at this size. The last message may exceed it.
const WAITING_BYTES_MAX: u64 = if cfg!(test) { 4 << 20 } else { 64 << 20 };

/// The space in the log for proposals that no admission has reserved any for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogRoom {
    /// What is left in this turn.
    pub free: u64,
    /// A larger entry would wait in vain.
    pub entry_max: u64,
}

impl LogRoom {
    const UNLIMITED: Self = Self { free: u64::MAX, entry_max: u64::MAX };
}

#[derive(Debug, Default)]
pub(super) struct Intake {
    /// Each with the tick of its arrival.
    waiting: VecDeque<(PeerMessage, u64)>,
    /// The sum of [`room_for`] in `waiting`.
    bytes: u64,
    /// `None` if the node has no log manager.
    room: Option<LogRoom>,
    /// The term that `taken` describes.
    term: u64,
    /// The last number that was appended or refused, by member and process.
    taken: BTreeMap<(u64, u64), u64>,
    /// The replies to this member's own proposals.
    replies: Vec<(Stamp, Reply)>,
    /// Number of lost proposals that the operator doesn't know of.
    dropped: usize,
    next_report_tick: u64,
}

impl Intake {
    fn push(&mut self, message: PeerMessage, tick: u64) {
        if self.bytes + (self.waiting.len() * size_of::<PeerMessage>()) as u64 >= WAITING_BYTES_MAX {
            return self.discard(&message);
        }
        self.bytes += room_for(&message);
        self.waiting.push_back((message, tick));
    }

    fn discard(&mut self, message: &PeerMessage) {
        if Stamp::of(message).is_none() {
            self.dropped += message.entries.len();
        }
    }
}

impl Replica {
    /// Processes a valid `MsgPropose` from another member.
    pub(super) fn receive_proposals(&mut self, message: PeerMessage) {
        match Stamp::of(&message).zip(Reply::of(&message)) {
            Some(reply) if message.from == self.raw.raft.leader_id => self.intake.replies.push(reply),
            Some(_) => {}
            None => self.intake.push(message, self.ticks),
        }
    }

    /// Hands this member's proposals to the leader. `has_room` says that their space in this member's log is reserved.
    pub(crate) fn propose_numbered(&mut self, mut message: PeerMessage, has_room: bool) {
        let own = self.raw.raft.id;
        (message.from, message.to) = (own, self.raw.raft.leader_id);
        if !self.is_leader() {
            return self.outbox.push(message);
        }

        let skips_queue = has_room && self.intake.waiting.iter().all(|(earlier, _)| earlier.from != own);
        if !(skips_queue && self.process_proposals(&mut message, &mut { LogRoom::UNLIMITED })) {
            self.intake.push(message, self.ticks);
        }
    }

    /// Processes the waiting messages, as far as that is possible now.
    pub(crate) fn advance_intake(&mut self) {
        let mut room = self.intake.room.unwrap_or(LogRoom::UNLIMITED);
        while let Some((mut message, tick)) = self.intake.waiting.pop_front() {
            self.intake.bytes -= room_for(&message);
            let dropped = self.intake.dropped;
            if !self.process_proposals(&mut message, &mut room) {
                self.intake.bytes += room_for(&message);
                self.intake.waiting.push_front((message, tick));
                break;
            }
            debug_assert!(
                message.entries.is_empty() || Stamp::of(&message).is_some() || self.intake.dropped > dropped,
                "invariant 2: the loss of a proposal without a number is reported"
            );
        }
        self.intake.room = self.intake.room.and(Some(room));
    }

    /// Returns false if the rest of the message has to wait.
    fn process_proposals(&mut self, message: &mut PeerMessage, room: &mut LogRoom) -> bool {
        if Stamp::of(message).is_some_and(|stamp| stamp.term != self.raw.raft.term || !self.is_leader()) {
            if !FailoverMutation::IgnoreTerm.is_on() || message.entries.is_empty() {
                return true;
            }
            message.log_term = 0;
        }
        if !self.is_leader() {
            return self.pass_to_successor(message);
        }

        // raft-rs would drop proposals during a transfer, and replace a second membership change by an empty entry.
        let is_known = self.knows(message.from);
        if self.is_transferring() || self.change_is_pending() && (!is_known || changes_members(message)) {
            return false;
        }
        if !is_known {
            self.intake.discard(message);
            return true;
        }

        if let Some(stamp) = Stamp::of(message) {
            let taken = *self.last_taken(message.from, stamp);
            if message.index > taken && !FailoverMutation::IgnoreNumbers.is_on() {
                self.reply(message.from, stamp, Reply::Missing { after: taken });
                return true;
            }
            if !FailoverMutation::IgnoreNumbers.is_on() {
                retain_rising(message, taken);
            }
        }
        self.append_proposals(message, room)
    }

    /// Appends or refuses the entries of a message. Returns false if some are left that wait for space.
    fn append_proposals(&mut self, message: &mut PeerMessage, room: &mut LogRoom) -> bool {
        while !message.entries.is_empty() {
            let sizes = || message.entries.iter().map(room_for_entry);
            let fitting = sizes().map_while(|bytes| room.free.checked_sub(bytes).map(|left| room.free = left)).count();
            let count = if fitting > 0 { fitting } else { sizes().take_while(|bytes| *bytes > room.entry_max).count() };
            if count == 0 {
                return false;
            }

            let mut entries = message.take_entries().into_vec();
            message.set_entries(entries.split_off(count).into());
            let first = entries[0].index;
            let last = entries[count - 1].index;
            let is_refused = fitting == 0 || !self.append_entries(entries);

            if let Some(stamp) = Stamp::of(message) {
                let after = std::mem::replace(self.last_taken(message.from, stamp), last);
                debug_assert!(
                    after < first && first <= last || FailoverMutation::IgnoreNumbers.is_on(),
                    "invariant 1: each number is taken once, and in order"
                );
                if is_refused {
                    self.reply(message.from, stamp, Reply::Refused { after, last });
                }
            } else if is_refused {
                self.intake.dropped += count;
            }
        }
        true
    }

    /// Returns false if raft has too many uncommitted entries.
    fn append_entries(&mut self, mut entries: Vec<Entry>) -> bool {
        self.reject_early_promotions(&mut entries);
        self.propose_entries(entries).is_ok()
    }

    /// Forwards proposals without numbers after a transfer. Returns false while the successor is unknown.
    fn pass_to_successor(&mut self, message: &mut PeerMessage) -> bool {
        if self.awaits_successor() {
            return false;
        }

        // Two members that regard each other as the leader would forward a message for ever.
        let count = message.entries.len();
        if !self.has_just_transferred() || self.propose_entries(message.take_entries().into_vec()).is_err() {
            self.intake.dropped += count;
        }
        true
    }

    fn last_taken(&mut self, member: u64, stamp: Stamp) -> &mut u64 {
        debug_assert!(self.is_leader() && stamp.term == self.raw.raft.term, "invariant 1: the term is the leader's");
        if std::mem::replace(&mut self.intake.term, stamp.term) != stamp.term {
            self.intake.taken.clear();
        }
        self.intake.taken.entry((member, stamp.process)).or_default()
    }

    fn reply(&mut self, to: u64, stamp: Stamp, reply: Reply) {
        let from = self.raw.raft.id;
        if to == from {
            self.intake.replies.push((stamp, reply));
        } else {
            self.outbox.push(PeerMessage { from, to, ..reply.message(stamp) });
        }
    }

    pub(crate) const fn has_replies(&self) -> bool {
        !self.intake.replies.is_empty()
    }

    pub(crate) fn take_replies(&mut self) -> Vec<(Stamp, Reply)> {
        std::mem::take(&mut self.intake.replies)
    }

    /// Sets the space for the next turn.
    pub(crate) const fn set_log_room(&mut self, room: LogRoom) {
        self.intake.room = Some(room);
    }

    /// The size of the next proposal, if the space of this turn was too small for it.
    pub(crate) fn awaited_room(&self) -> Option<u64> {
        let bytes = room_for_entry(self.intake.waiting.front()?.0.entries.first()?);
        (bytes > self.intake.room?.free).then_some(bytes)
    }

    /// The tick at which the oldest waiting proposal has arrived.
    pub(crate) fn oldest_in_intake(&self) -> Option<u64> {
        self.intake.waiting.front().map(|(_, tick)| *tick)
    }

    /// The space in the log that the waiting proposals need.
    pub fn handed_over_bytes(&self) -> u64 {
        self.intake.bytes
    }

    /// The number of lost proposals that should be logged now.
    pub(crate) fn take_dropped(&mut self) -> Option<usize> {
        (self.intake.dropped > 0 && self.ticks >= self.intake.next_report_tick).then(|| {
            self.intake.next_report_tick = self.ticks + LOG_EVERY_TICKS;
            std::mem::take(&mut self.intake.dropped)
        })
    }
}

/// Removes the proposals up to the number `taken`, and those that a faulty sender has put after a later one.
fn retain_rising(message: &mut PeerMessage, mut taken: u64) {
    let mut entries = message.take_entries().into_vec();
    entries.retain(|entry| {
        let is_new = entry.index > taken;
        taken = taken.max(entry.index);
        is_new
    });
    message.set_entries(entries.into());
}

fn changes_members(message: &PeerMessage) -> bool {
    message.entries.iter().any(|entry| entry.get_entry_type() != EntryType::EntryNormal)
}
