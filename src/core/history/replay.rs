//! Past states of a member, from a snapshot and the log after it.
//!
//! [`Replay`] applies entries with the same code as a member. [`LogHistory`] reads entries from a data directory, which a running
//! member may use at the same time. The memory contains one state and the changes of one entry, however long the log is.
//!
//! `etcd` reads etcd's files instead. Where the state before an entry is unknown, `requests` takes the entry as a request.

#[doc(hidden)]
pub mod etcd;
mod inference;
mod log;
mod requests;
#[doc(hidden)]
pub mod rescue;
mod writes;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;

use ringd_storage::etcd::import::InitialMember;
use ringd_storage::ids::{EtcdIndex, MemberId, RaftIndex, Revision, UnixNanos};
use ringd_storage::io::medium::Medium;
use ringd_storage::log::format::{HardState, Identity, SnapshotMarker};
use ringd_storage::log::record::EntryRef;
use ringd_storage::log::walk::WalkError;
use ringd_storage::payload::codec;
use ringd_storage::payload::command::Proposal;
use ringd_storage::payload::erasure::ErasedUntil;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::v3::KeyRange;
use ringd_storage::payload::{FormatLevel, MemberRecord, ProposalId};
use ringd_storage::snapshot::{self, SnapshotError, SnapshotMeta, SnapshotWriter, push_item};

pub use log::LogHistory;
pub(crate) use log::{first_entry, oldest_start, open_log};
#[doc(hidden)]
pub use requests::Certainty;
pub(super) use writes::deleted_ranges;

use crate::effects::Effects;
use crate::event::ClientToken;
use crate::outcome::compat::ProposalOutcome;
use crate::raft::entries::{Entry, EntryType, entry_ref};
use crate::raft::proposals::Proposals;
use crate::raft::raft_log::RaftLog;
use crate::raft::replica::{Replica, ReplicaStart};
use crate::state::install::State;
use crate::state::machine::Machine;
use crate::v2::{Event, NodeRef, StoreOptions};
use crate::v3::{self, NeededValues};

/// The token of the client that waits for the outcome of each replayed entry.
const TOKEN: ClientToken = ClientToken { slot: 0, generation: 0, seq: 0 };
/// Required by raft, but never used, because there are no elections.
const ELECTION_TICKS: usize = 10;
/// The event history is unlimited, because each event is removed after it was read.
const OPTIONS: StoreOptions =
    StoreOptions { history_events_max: usize::MAX, history_bytes_max: usize::MAX, hash_seed: 0 };
/// The number of indexes and revisions that the copy of a cluster skips after the last known ones of its source. The source may
/// be an archive, which ends before the member did, or a cluster that continues until its clients use the copy.
const GAP: u64 = 1_000_000_000;
/// Approximate size of the chunks in which a snapshot is written.
const PIECE_BYTES: usize = 1 << 20;

/// The changes that an entry has made.
#[derive(Default)]
pub struct EntryChanges {
    /// The outcome for the client. `None` if no client can have waited for the entry.
    pub outcome: Option<ProposalOutcome>,
    /// The events in the v2 key space, including those that are hidden from watchers.
    pub events: Vec<Rc<Event>>,
    /// The events in the v3 key space.
    pub changes: Vec<v3::Event>,
}

/// Reads a value from a snapshot file.
pub(crate) type ReadValue = Rc<dyn Fn(&v3::KeyValue) -> Option<v3::KeyValue>>;

/// Returns false when the reader of a history has left.
pub type IsWanted = Rc<dyn Fn() -> bool>;

/// A state to which entries are applied. It always equals the state that the members had after the same entries.
///
/// Values that are damaged in the snapshot aren't in memory, and [`Replay::with_value`] fails for them.
pub struct Replay {
    pub machine: Machine,
    own: MemberId,
    replica: Replica,
    /// A watcher of all keys in the v3 key space.
    watcher: v3::WatcherId,
    effects: Effects,
    /// The index and the revision after the last entry.
    seen: (EtcdIndex, Revision),
    /// Set if the state was loaded from a snapshot.
    read_value: Option<ReadValue>,
    /// Set while the v3 keys come from requests.
    inference: Option<inference::Inference>,
    /// While the v2 keys and the members come from requests: the last index that was replayed.
    replayed_index: Option<EtcdIndex>,
}

/// A sequence of states, from the files of ringd or of etcd.
#[doc(hidden)]
pub trait History {
    /// The state after the last returned entry.
    fn replay(&mut self) -> &mut Replay;

    /// See [`LogHistory::next`].
    ///
    /// # Errors
    /// [`HistoryError`].
    fn next(&mut self, until: Option<PointInTime>) -> Result<Option<ReplayedEntry>, HistoryError>;

    /// See [`LogHistory::hold_back`].
    fn hold_back(&mut self, is_on: bool);

    /// The last state that a snapshot has provided instead of the changes before it.
    fn last_start(&self) -> HistoryStart;
}

impl Replay {
    /// `own` is the member whose log is replayed. `meta` belongs to the snapshot with this `state`, or is `None` before the
    /// first entry.
    ///
    /// # Errors
    /// The message of raft-rs if the snapshot is inconsistent.
    ///
    /// # Panics
    /// Never.
    pub fn new(own: MemberId, state: State, meta: Option<&SnapshotMeta>) -> Result<Self, String> {
        let SnapshotMarker { index, term } = meta.map_or_else(SnapshotMarker::default, |meta| meta.marker);
        let (voters, learners) = meta.map_or((&[][..], &[][..]), |meta| (&meta.voters, &meta.learners));
        let hard_state = HardState { term, commit: index, ..HardState::default() };
        let log = RaftLog::recovered(&hard_state, voters, learners, index, term, Vec::new());
        let start = ReplicaStart { id: own, election_ticks: ELECTION_TICKS, seed: 0, applied: index, log };
        let proposals = Proposals::new(own, UnixNanos::ZERO);
        let mut machine = Machine::new(state, proposals, (index, term));
        let watcher = watch_all(&mut machine.mvcc);
        let mut replay = Self {
            own,
            replica: Replica::new(start)?,
            watcher,
            effects: Effects::default(),
            seen: (EtcdIndex::ZERO, Revision::ZERO),
            read_value: None,
            inference: None,
            replayed_index: None,
            machine,
        };
        replay.take_events(&mut EntryChanges::default());
        Ok(replay)
    }

    /// Whether the member is the only voter, so that all entries in its log are committed.
    pub fn is_alone(&self) -> bool {
        self.replica.is_only_voter(self.own)
    }

    /// Applies the next entry.
    ///
    /// # Errors
    /// A message if the entry can't be applied. No further entries can be applied in this case.
    pub fn apply(&mut self, entry: &Entry) -> Result<EntryChanges, String> {
        let next = self.machine.applied.next();
        if entry.index != next.get() {
            return Err(format!("raft index {} follows instead of {next}: entries are missing", entry.index));
        }
        if let Some(id) = waits_for(entry) {
            self.machine.proposals.wait_for(id, TOKEN);
        }
        self.effects.clear();
        self.machine.apply_entry(&mut self.replica, entry, &mut self.effects)?;
        while self.machine.is_unfinished() {
            self.provide_values()?;
            self.machine.resume_entry(&mut self.effects);
        }
        let outcome = self.effects.answers.pop().map(|response| response.outcome.into());
        let mut changes = EntryChanges { outcome, ..EntryChanges::default() };
        self.take_events(&mut changes);
        self.machine.store.clear_some();
        self.machine.mvcc.compact_some();
        Ok(changes)
    }

    /// Whether the state has reached an index or revision. Always false for times, and for numbers that are unknown.
    #[doc(hidden)]
    #[must_use]
    pub fn has_reached(&self, point: PointInTime) -> bool {
        match point {
            PointInTime::Index(index) => self.replayed_index.unwrap_or(self.machine.store.index()) >= index,
            PointInTime::Revision(wanted) => self.revision().is_some_and(|revision| revision >= wanted),
            PointInTime::Raft(index) => self.machine.applied >= index,
            PointInTime::Time(_) => false,
        }
    }

    /// `None` while the v3 keys come from requests.
    #[doc(hidden)]
    #[must_use]
    pub fn revision(&self) -> Option<Revision> {
        self.inference.is_none().then(|| self.machine.mvcc.revision())
    }

    /// `None` while the v2 keys come from requests.
    #[doc(hidden)]
    #[must_use]
    pub fn index(&self) -> Option<EtcdIndex> {
        self.replayed_index.is_none().then(|| self.machine.store.index())
    }

    /// Reads the values of changes that are in files. A change is also shown if a value is damaged.
    #[doc(hidden)]
    pub fn read_values(&self, step: &mut ReplayedEntry) {
        for kv in step.done.changes.iter_mut().flat_map(|event| std::iter::once(&mut event.kv).chain(&mut event.prev)) {
            if let Ok(whole) = self.with_value(kv) {
                *kv = whole;
            }
        }

        for event in &mut step.done.events {
            if let Ok(whole) = event.complete(|version| self.with_value(version)) {
                *event = whole;
            }
        }
    }

    /// Reads the values that the unfinished entry needs.
    fn provide_values(&mut self) -> Result<(), String> {
        let missing = self.machine.needed().map(NeededValues::take_missing).unwrap_or_default();
        let mut found = Vec::new();
        for kv in missing {
            match self.with_value(&kv) {
                Ok(whole) => found.push((kv, whole)),
                Err(_) if self.machine.continue_without(&kv) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        if let Some(needed) = self.machine.needed() {
            needed.provide(found);
        }
        Ok(())
    }

    /// Returns a key version of either API with its value in memory.
    ///
    /// # Errors
    /// A message if the value can't be read from its file.
    pub fn with_value(&self, kv: &v3::KeyValue) -> Result<v3::KeyValue, String> {
        if kv.is_in_memory() {
            return Ok(kv.clone());
        }
        let whole = self.read_value.as_ref().and_then(|read| read(kv));
        whole.ok_or_else(|| {
            format!(
                "the value of {} can't be read from its snapshot; use the data of another member, or a backup",
                kv.name()
            )
        })
    }

    /// The access to the snapshot files, with which values can be read after this state is dropped.
    pub(crate) fn value_reader(&self) -> Option<ReadValue> {
        self.read_value.clone()
    }

    /// The revision that `point` names, if this state still has the v3 keys of that revision. They can be older than the log.
    pub fn kept_revision(&self, point: PointInTime) -> Option<Revision> {
        let (PointInTime::Revision(revision), mvcc) = (point, &self.machine.mvcc) else { return None };
        (mvcc.compacted().max(Revision::new(1))..=mvcc.revision()).contains(&revision).then_some(revision)
    }

    /// The value of a node of the v2 API. `None` for a directory.
    ///
    /// # Errors
    /// See [`Replay::with_value`].
    pub fn value_of<'m>(&self, node: &NodeRef<'m>) -> Result<Option<Cow<'m, [u8]>>, String> {
        match node.version_in_file() {
            Some(version) => Ok(Some(self.with_value(&version)?.parts().value.to_vec().into())),
            None => Ok(node.value().map(Cow::Borrowed)),
        }
    }

    /// Adds to `changes` the events since the last call.
    fn take_events(&mut self, changes: &mut EntryChanges) {
        let Machine { store, mvcc, .. } = &mut self.machine;
        let (index, revision) = std::mem::replace(&mut self.seen, (store.index(), mvcc.revision()));
        if store.index() != index {
            store.take_events(index, &mut changes.events);
        }
        if mvcc.revision() != revision {
            mvcc.take_events(self.watcher, &mut changes.changes);
        }
    }

    /// Prepares this state for a copy of the cluster. `index` and `revision` are the last known ones of the source. The copy
    /// continues far above them, so that clients which have used the source never see an index or revision with different
    /// content. Earlier ones can't be read or watched, so the clients read the current state again. If the source has no v3
    /// writes (revision 1), the revision stays.
    pub fn continue_above(&mut self, index: EtcdIndex, revision: Revision) {
        self.machine.store.continue_above(EtcdIndex::new(index.get() + GAP));
        if revision > Revision::new(1) {
            self.machine.mvcc.continue_above(Revision::new(revision.get() + GAP));
        }
    }

    /// Writes a snapshot of this state for a new cluster with a single member. Returns its metadata.
    ///
    /// # Errors
    /// [`SnapshotError`], also if a value isn't in memory. [`LogHistory::write_copy`] handles such values.
    pub fn write_copy<M: Medium>(
        &mut self,
        identity: Identity,
        name: &str,
        now: UnixNanos,
        snap: M,
    ) -> Result<SnapshotMeta, SnapshotError> {
        self.write_copy_with(BTreeMap::new(), identity, name, now, snap)
    }

    fn write_copy_with<M: Medium>(
        &mut self,
        value_files: BTreeMap<u32, M::File>,
        identity: Identity,
        name: &str,
        now: UnixNanos,
        snap: M,
    ) -> Result<SnapshotMeta, SnapshotError> {
        let own = MemberRecord { id: identity.member, name, peer_urls: Vec::new(), client_urls: Vec::new() };
        let marker = SnapshotMarker { index: self.machine.applied, term: self.machine.applied_term };
        self.write_first_state(value_files, &InitialMember { identity, members: &[own], now }, marker, snap)
    }

    fn write_first_state<M: Medium>(
        &mut self,
        value_files: BTreeMap<u32, M::File>,
        &InitialMember { identity, members, now }: &InitialMember<'_>,
        marker: SnapshotMarker,
        snap: M,
    ) -> Result<SnapshotMeta, SnapshotError> {
        let machine = &mut self.machine;
        // The copy has no etcd members, but keeps the protection of a cluster from etcd.
        if machine.origin.is_some() {
            machine.apply_takeover(machine.applied, false);
        }

        let mut voters: Vec<MemberId> = members.iter().map(|member| member.id).collect();
        voters.sort_unstable();
        let meta = SnapshotMeta {
            identity,
            marker,
            etcd_index: machine.store.index(),
            voters,
            learners: Vec::new(),
            items: 0,
            base: None,
            created: now,
        };
        let mut piece = Vec::new();
        for member in members {
            let id = member.id.get().to_be_bytes();
            push_item(&mut piece, &[&[ItemClass::Member as u8], &id], |out| codec::encode_into(member, out));
        }
        machine.auth.write_items(&mut piece);
        if let Some(origin) = &machine.origin {
            push_item(&mut piece, &[&[ItemClass::Origin as u8]], |out| codec::encode_into(origin, out));
        }

        // Files of lower levels can't record that a value is damaged.
        if machine.format_level >= FormatLevel::LEVEL_4 {
            push_item(&mut piece, &[&[ItemClass::FormatLevel as u8]], |out| {
                codec::encode_into(&machine.format_level, out)
            });
        }
        machine.mvcc.capture_begin();
        self.write_snapshot(meta, piece, value_files, snap)
    }

    /// Writes a snapshot of the items in `piece` and both key spaces, with only the newest event. The capture of the v3 key space
    /// must have begun.
    fn write_snapshot<M: Medium>(
        &mut self,
        meta: SnapshotMeta,
        mut piece: Vec<u8>,
        value_files: BTreeMap<u32, M::File>,
        snap: M,
    ) -> Result<SnapshotMeta, SnapshotError> {
        let (machine, mut writer) = (&mut self.machine, SnapshotWriter::new(meta.clone()));
        machine.store.capture_begin(0);
        while machine.store.capture_step(&mut piece, PIECE_BYTES).is_more() {
            writer.push_chunk(std::mem::take(&mut piece));
        }
        while machine.mvcc.capture_step(&mut piece, PIECE_BYTES).is_more() {
            writer.push_chunk(std::mem::take(&mut piece));
        }
        writer.push_chunk(piece);
        writer.into_publish(snap).with_value_files(value_files).run(&mut || {}, &mut |_| {})?;
        Ok(meta)
    }
}

fn watch_all(mvcc: &mut v3::Mvcc) -> v3::WatcherId {
    let request = v3::WatchRequest {
        range: KeyRange { key: b"\0", end: b"\0" },
        start_revision: 0,
        no_put: false,
        no_delete: false,
        prev_kv: true,
    };
    mvcc.watch(&request, 0).expect("the range is valid")
}

/// The proposal in an entry, for whose outcome a client may have waited. `None` if there is none, or if the entry can't
/// be decoded. [`Machine::apply_entry`] rejects such an entry.
fn waits_for(entry: &Entry) -> Option<ProposalId> {
    match entry.get_entry_type() {
        EntryType::EntryNormal => Proposal::decode_head(&entry.data).ok().map(|(id, _)| id),
        _ => codec::decode(&entry.context).ok(),
    }
}

/// A point in the history of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointInTime {
    /// The index of the v2 key space.
    Index(EtcdIndex),
    /// The revision of the v3 key space.
    Revision(Revision),
    /// The last applied entry.
    Raft(RaftIndex),
    /// The time of the proposals, according to the clocks of the proposing members.
    Time(UnixNanos),
}

/// The state from which a history starts, or continues after missing entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryStart {
    /// The last entry before the history, or zero.
    pub after: RaftIndex,
    /// The index of the v2 key space after that entry.
    pub index: EtcdIndex,
    /// The revision of the v3 key space after that entry.
    pub revision: Revision,
    /// The creation time of the snapshot with this state, or zero.
    pub at: UnixNanos,
}

impl HistoryStart {
    pub(crate) fn of(meta: &SnapshotMeta) -> Self {
        Self { after: meta.marker.index, index: meta.etcd_index, revision: Revision::ZERO, at: meta.created }
    }

    /// Whether a snapshot is known to precede a point. Its revision isn't known before its items are read.
    fn lies_before(&self, point: PointInTime) -> bool {
        match point {
            PointInTime::Index(index) => self.index < index,
            PointInTime::Revision(_) => false,
            PointInTime::Raft(index) => self.after < index,
            PointInTime::Time(time) => self.at <= time,
        }
    }

    /// Whether the history starts at or before a point.
    #[must_use]
    pub fn knows(&self, point: PointInTime) -> bool {
        match point {
            PointInTime::Index(index) => self.index <= index,
            PointInTime::Revision(revision) => self.revision <= revision,
            PointInTime::Raft(index) => self.after <= index,
            PointInTime::Time(time) => self.at <= time,
        }
    }
}

impl From<ErasedUntil> for HistoryStart {
    fn from(ErasedUntil { raft, index, revision, at }: ErasedUntil) -> Self {
        Self { after: raft, index, revision, at }
    }
}

/// An entry and its changes.
pub struct ReplayedEntry {
    entry: Entry,
    at: Option<UnixNanos>,
    /// Whether the entry is known to be committed. The log records this with a delay.
    pub is_committed: bool,
    pub done: EntryChanges,
    pub(super) basis: Basis,
}

/// Where the changes of an entry come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Basis {
    /// A replay, or etcd's database.
    Result,
    /// The entry has asked for them. If it is undecided, it has conditions whose results are unknown.
    Request { is_decided: bool },
    /// The entry wasn't replayed, but can't have changed anything, for this reason.
    Refusal(&'static str),
}

impl ReplayedEntry {
    fn new(entry: Entry, done: EntryChanges, basis: Basis) -> Self {
        Self { at: asked_at(&entry).filter(|at| *at != UnixNanos::ZERO), entry, is_committed: true, done, basis }
    }

    /// An entry that was read without a replay, and so without its changes.
    pub(crate) fn committed(entry: Entry, at: UnixNanos) -> Self {
        Self { entry, at: Some(at), is_committed: true, done: EntryChanges::default(), basis: Basis::Result }
    }

    pub fn entry(&self) -> EntryRef<'_> {
        entry_ref(&self.entry)
    }

    pub const fn index(&self) -> RaftIndex {
        RaftIndex::new(self.entry.index)
    }

    /// The proposal in the entry. `None` for raft's own entries and membership changes.
    #[doc(hidden)]
    pub fn decode_proposal(&self) -> Option<Proposal<'_>> {
        if is_normal(&self.entry) { Proposal::decode(&self.entry.data).ok() } else { None }
    }

    /// The time of the proposal, according to the proposing member. `None` if the entry has no proposal. Entries that end
    /// leases have no time, so the result is the time of the last earlier proposal. The same leader has announced the end of
    /// the leases shortly before.
    pub const fn asked_at(&self) -> Option<UnixNanos> {
        self.at
    }
}

fn is_normal(entry: &Entry) -> bool {
    entry.get_entry_type() == EntryType::EntryNormal
}

fn asked_at(entry: &Entry) -> Option<UnixNanos> {
    if is_normal(entry) { Proposal::decode_head(&entry.data).ok().map(|(_, at)| at) } else { None }
}

/// The reason why a history can't be read, or not further.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error(transparent)]
    Log(#[from] WalkError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// An entry or the items of a snapshot are invalid.
    #[error("{0}")]
    State(String),
    /// The member has received a snapshot from the leader instead of the requested entries, or they are damaged.
    #[error(
        "this moment is missing in the log: this member was behind, and got a snapshot up to raft index {0}, or its log is \
         damaged before that index"
    )]
    Missed(RaftIndex),
    /// The requested point precedes the log.
    #[error("this moment precedes the log, which begins after index {}, rev:{}, raft:{}", .0.index, .0.revision, .0.after)]
    Before(HistoryStart),
    /// The log ends before the requested point.
    #[error("this moment is later than the log, which ends at index {0}, rev:{1}, raft:{2}")]
    NotYet(EtcdIndex, Revision, RaftIndex),
    /// The log doesn't start with the first entry, and there is no snapshot before its first entry.
    #[error("{0} has no snapshot from which its log continues")]
    NoBeginning(String),
    /// Another entry has replaced one that was already returned. The history must be opened again.
    #[error("the entry at raft index {0} was replaced after it was shown")]
    Replaced(RaftIndex),
    /// See [`IsWanted`].
    #[error("the client no longer waits for the history")]
    Unwanted,
}

impl HistoryError {
    /// Whether a running member has deleted a file in the meantime, so that another attempt may succeed.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        let kind = match self {
            Self::Log(WalkError::Io { source, .. }) => source.kind(),
            Self::Snapshot(SnapshotError { fault: snapshot::SnapshotFault::Io(source), .. }) => source.kind(),
            _ => return false,
        };
        kind == std::io::ErrorKind::NotFound
    }
}
