//! The replicated record of the erased history, and of the members that have removed it from their files.
//!
//! The record is part of snapshots, so a member finishes an erasure even if it was down, restarts, or gets a snapshot instead of
//! the entry. `node/erasure.rs` has the steps of one member.

use ringd_storage::ids::{MemberId, RaftIndex};
use ringd_storage::payload::codec;
use ringd_storage::payload::erasure::{ErasedUntil, ErasureRecord, ErasureReport};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::snapshot::push_item;

use crate::cluster::membership::Membership;

#[derive(Clone, Debug, Default)]
pub struct Erasure(ErasureRecord);

impl Erasure {
    /// The entry that has begun the last erasure, or zero.
    pub const fn entry(&self) -> RaftIndex {
        self.0.entry
    }

    /// The end of the erased history.
    pub const fn until(&self) -> ErasedUntil {
        self.0.until
    }

    /// Whether a member has yet to remove the history from its files. This includes members that join before all others have
    /// finished, because they may get erased entries.
    #[must_use]
    pub fn is_pending_on(&self, member: MemberId) -> bool {
        self.0.entry > RaftIndex::ZERO && !self.0.is_complete && self.report_of(member).is_none()
    }

    /// The report of a member that has finished.
    #[must_use]
    pub fn report_of(&self, member: MemberId) -> Option<&ErasureReport> {
        self.0.finished.iter().find(|(id, _)| *id == member).map(|(_, report)| report)
    }

    /// Applies the entry that begins an erasure. It replaces the previous one, and erases at least as much.
    pub(crate) fn begin(&mut self, entry: RaftIndex, until: ErasedUntil) {
        let known = self.0.until;
        let until = ErasedUntil {
            raft: until.raft.max(known.raft),
            index: until.index.max(known.index),
            revision: until.revision.max(known.revision),
            at: until.at.max(known.at),
        };
        self.0 = ErasureRecord { entry, until, is_complete: false, finished: Vec::new() };
    }

    /// Applies the report of a member about the erasure that `entry` has begun.
    pub(crate) fn finish(&mut self, entry: RaftIndex, member: MemberId, report: &ErasureReport, members: &Membership) {
        if entry == self.0.entry && self.is_pending_on(member) && members.get(member).is_some() {
            self.0.finished.push((member, report.clone()));
            self.0.is_complete = members.iter().all(|member| self.report_of(member.id).is_some());
        }
    }

    pub(super) fn write_item(&self, out: &mut Vec<u8>) {
        if self.0.entry > RaftIndex::ZERO {
            push_item(out, &[&[ItemClass::Erasure as u8]], |out| codec::encode_into(&self.0, out));
        }
    }

    pub(crate) fn read_item(value: &[u8]) -> Result<Self, String> {
        codec::decode(value).map(Self).map_err(|error| format!("the record of the erased history: {error}"))
    }
}
