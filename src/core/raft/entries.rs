//! Conversion of log entries between raft-rs' types and WAL records, and the encoding of membership changes.
//!
//! The protobuf decoder only receives bytes that are covered by a checksum or created by this process.

use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeType, ConfChangeV2, HardState};
/// raft-rs' types of log entries, for modules that don't depend on raft-rs directly.
pub use raft::eraftpb::{Entry, EntryType};
use ringd_storage::ids::{MemberId, RaftIndex, Term};
use ringd_storage::log::format::{HardState as StoredHardState, SnapshotMarker};
use ringd_storage::log::record::{EntryKind, EntryRef, Record};
use ringd_storage::mutation::{self, Mutation};

/// Maximum overhead of an entry in the WAL, in addition to its data and context.
pub const ENTRY_ROOM_BYTES: u64 = 64;

/// Maximum space of an entry in the WAL.
#[must_use]
pub fn room_for_entry(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len()) as u64 + ENTRY_ROOM_BYTES
}

/// The term and the index of an entry.
pub(crate) const fn position_of(entry: &Entry) -> (Term, RaftIndex) {
    (Term::new(entry.term), RaftIndex::new(entry.index))
}

/// The number of the `Ready` of raft-rs from which an append comes. Appends become durable in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct ReadyNumber(pub u64);

/// Records that one turn of the event loop appends to the WAL, as a single frame unless they are very large.
#[derive(Clone, Debug)]
pub struct Append {
    /// The number to report when the append is durable.
    pub ready: ReadyNumber,
    /// A durable snapshot from the leader that replaces the log before `entries`.
    pub(crate) replaces_log: Option<SnapshotMarker>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) hard_state: Option<HardState>,
    /// A hard state that commits `entries`. Only etcd's log gets it: a start in a trial drops the entries that this log lacks.
    pub(crate) etcd_hard_state: Option<HardState>,
    /// Whether the append must become durable. False if it only contains a newer commit index.
    pub must_sync: bool,
}

impl Append {
    /// The records in the order of the WAL: the marker of a snapshot that replaces the log, the entries, and the hard state.
    /// The hard state comes last, because its commit index must not exceed the end of the log before it.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        let marker = self.replaces_log.map(|marker| Record::SnapshotMarker { marker, replaces_log: true });
        let entries = self.entries.iter().map(|entry| Record::Entry(entry_ref(entry)));
        let hard_state =
            self.hard_state.as_ref().filter(|_| self.ready.0 == 0 || !mutation::is_on(Mutation::DropHardState));
        marker.into_iter().chain(entries).chain(hard_state.map(hard_state_record))
    }

    /// The records for etcd's log during a trial.
    pub(crate) fn mirrored_records(&self) -> impl Iterator<Item = Record<'_>> {
        self.records().chain(self.etcd_hard_state.as_ref().map(hard_state_record))
    }

    /// Whether the append consists of a hard state, which a later hard state replaces.
    pub(crate) const fn is_hard_state_only(&self) -> bool {
        self.hard_state.is_some() && self.entries.is_empty() && self.replaces_log.is_none()
    }

    pub fn entry_count(&self) -> usize {
        self.entries.len()
    }
}

fn hard_state_record(state: &HardState) -> Record<'_> {
    Record::HardState(StoredHardState {
        term: Term::new(state.term),
        vote: MemberId::new(state.vote),
        commit: RaftIndex::new(state.commit),
    })
}

/// Converts an entry to its WAL record.
#[must_use]
pub fn entry_ref(entry: &Entry) -> EntryRef<'_> {
    EntryRef {
        term: Term::new(entry.term),
        index: RaftIndex::new(entry.index),
        kind: match entry.get_entry_type() {
            EntryType::EntryNormal => EntryKind::Normal,
            EntryType::EntryConfChange => EntryKind::ConfChange,
            EntryType::EntryConfChangeV2 => EntryKind::ConfChangeV2,
        },
        data: &entry.data,
        context: &entry.context,
    }
}

/// Converts a WAL record to raft-rs' type.
#[must_use]
pub fn entry_from_record(record: EntryRef<'_>) -> Entry {
    let mut entry = Entry::default();
    entry.set_entry_type(match record.kind {
        EntryKind::Normal => EntryType::EntryNormal,
        EntryKind::ConfChange => EntryType::EntryConfChange,
        EntryKind::ConfChangeV2 => EntryType::EntryConfChangeV2,
    });
    entry.term = record.term.get();
    entry.index = record.index.get();
    entry.data = bytes::Bytes::copy_from_slice(record.data);
    entry.context = bytes::Bytes::copy_from_slice(record.context);
    entry
}

/// A membership change from a log entry.
#[derive(Debug)]
pub struct ConfChangeEntry {
    change: ConfChangeV2,
    /// An encoded [`ringd_storage::payload::MemberRecord`], or empty if the record of the member doesn't change.
    pub context: bytes::Bytes,
    pub member: MemberId,
    pub action: ChangeAction,
}

/// The effect of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeAction {
    /// The member joins as a voter, or is promoted.
    Voter,
    /// The member joins as a learner, and is promoted automatically when it has caught up.
    Learner,
    /// The member joins as a learner, and is only promoted at a client's request.
    LastingLearner {
        /// The change is rejected if the cluster already has this number of such learners. At least 1.
        max: u64,
    },
    Remove,
}

impl ChangeAction {
    fn kind(self) -> ConfChangeType {
        match self {
            Self::Voter => ConfChangeType::AddNode,
            Self::Learner | Self::LastingLearner { .. } => ConfChangeType::AddLearnerNode,
            Self::Remove => ConfChangeType::RemoveNode,
        }
    }

    /// The value of [`ConfChange::id`], which raft ignores. 0 except for [`ChangeAction::LastingLearner`].
    const fn mark(self) -> u64 {
        if let Self::LastingLearner { max } = self { max } else { 0 }
    }
}

impl ConfChangeEntry {
    /// Decodes an entry of type `EntryConfChange` or `EntryConfChangeV2`.
    ///
    /// # Errors
    /// The message of the protobuf decoder.
    pub fn decode(entry: &Entry) -> Result<Self, String> {
        let mut mark = 0;
        let change = if entry.get_entry_type() == EntryType::EntryConfChange {
            let mut one = ConfChange::default();
            one.merge_from_bytes(&entry.data).map_err(|error| error.to_string())?;
            mark = one.id;
            into_v2(one)
        } else {
            let mut change = ConfChangeV2::default();
            change.merge_from_bytes(&entry.data).map_err(|error| error.to_string())?;
            change
        };
        let first = change.changes.first();
        Ok(Self {
            context: change.context.clone(),
            member: MemberId::new(first.map_or(0, |one| one.node_id)),
            action: match first.map(ConfChangeSingle::get_change_type) {
                Some(ConfChangeType::RemoveNode) => ChangeAction::Remove,
                Some(ConfChangeType::AddLearnerNode) if mark > 0 => ChangeAction::LastingLearner { max: mark },
                Some(ConfChangeType::AddLearnerNode) => ChangeAction::Learner,
                Some(ConfChangeType::AddNode) | None => ChangeAction::Voter,
            },
            change,
        })
    }

    /// The change in the form that raft-rs applies.
    pub(crate) const fn change(&self) -> &ConfChangeV2 {
        &self.change
    }
}

fn into_v2(one: ConfChange) -> ConfChangeV2 {
    let mut single = ConfChangeSingle::default();
    single.set_change_type(one.get_change_type());
    single.node_id = one.node_id;
    let mut change = ConfChangeV2 { context: one.context, ..ConfChangeV2::default() };
    change.mut_changes().push(single);
    change
}

/// Creates a log entry with a membership change, for a log that is written before the node starts.
#[must_use]
pub fn change_entry(index: RaftIndex, term: Term, member: MemberId, action: ChangeAction, context: Vec<u8>) -> Entry {
    let mut entry = Entry::default();
    entry.set_entry_type(EntryType::EntryConfChange);
    entry.index = index.get();
    entry.term = term.get();
    set_change(&mut entry, proposed_change(member, action, context));
    entry
}

/// Replaces the membership change in an entry.
pub(crate) fn set_change(entry: &mut Entry, change: ProposedChange) {
    entry.data = change.0.write_to_bytes().expect("a conf change always encodes").into();
}

/// Creates a membership change to propose. `context` is the member's new record, or empty to keep the current one.
#[must_use]
pub fn proposed_change(member: MemberId, action: ChangeAction, context: Vec<u8>) -> ProposedChange {
    let mut change = ConfChange::default();
    change.set_change_type(action.kind());
    change.id = action.mark();
    change.node_id = member.get();
    change.context = context.into();
    ProposedChange(change)
}

#[derive(Debug)]
pub struct ProposedChange(pub(crate) ConfChange);

/// Creates an append of committed entries, for a log that is written before the node starts.
#[must_use]
pub fn first_append(entries: Vec<Entry>, term: Term, commit: RaftIndex) -> Append {
    let hard_state = HardState { term: term.get(), commit: commit.get(), ..HardState::default() };
    Append {
        ready: ReadyNumber(0),
        replaces_log: None,
        entries,
        hard_state: Some(hard_state),
        etcd_hard_state: None,
        must_sync: true,
    }
}
