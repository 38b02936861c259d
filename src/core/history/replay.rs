//! Past states of a member, from a snapshot and the log after it.
//!
//! [`Replay`] applies entries with the same code as a member. [`LogHistory`] reads entries from a data directory, which a running
//! member may use at the same time. The memory contains one state and the changes of one entry, however long the log is.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use ringd_storage::etcd::import::InitialMember;
use ringd_storage::ids::{EtcdIndex, MemberId, RaftIndex, Revision, UnixNanos};
use ringd_storage::io::medium::{Medium, StoredFile};
use ringd_storage::log::format::{HardState, Identity, SnapshotMarker};
use ringd_storage::log::log_reader::LogReader;
use ringd_storage::log::record::{EntryRef, Record};
use ringd_storage::log::walk::WalkError;
use ringd_storage::payload::codec;
use ringd_storage::payload::command::Proposal;
use ringd_storage::payload::erasure::ErasedUntil;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::v3::KeyRange;
use ringd_storage::payload::{FormatLevel, MemberRecord, ProposalId};
use ringd_storage::snapshot::{
    self, LayerReader, SnapshotError, SnapshotMeta, SnapshotReader, SnapshotWriter, push_item,
};

use crate::effects::Effects;
use crate::event::ClientToken;
use crate::outcome::compat::ProposalOutcome;
use crate::raft::entries::{Entry, EntryType, entry_from_record, entry_ref};
use crate::raft::proposals::Proposals;
use crate::raft::raft_log::RaftLog;
use crate::raft::replica::{Replica, ReplicaStart};
use crate::state::install::{State, StateLoader};
use crate::state::machine::Machine;
use crate::step::Step;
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
/// Longer values stay in the snapshot files if a history is read in the background ([`LogHistory::open_in_background`]).
const VALUE_BYTES_MAX: usize = 128;
/// Number of snapshot items between two checks whether the history is still wanted.
const ITEMS_PER_CHECK: usize = 4096;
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
        let request = v3::WatchRequest {
            range: KeyRange { key: b"\0", end: b"\0" },
            start_revision: 0,
            no_put: false,
            no_delete: false,
            prev_kv: true,
        };
        let watcher = machine.mvcc.watch(&request, 0).expect("the range is valid");
        let mut replay = Self {
            own,
            replica: Replica::new(start)?,
            watcher,
            effects: Effects::default(),
            seen: (EtcdIndex::ZERO, Revision::ZERO),
            read_value: None,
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
}

impl ReplayedEntry {
    /// An entry that was read without a replay, and so without its changes.
    pub(crate) fn committed(entry: Entry, at: UnixNanos) -> Self {
        Self { entry, at: Some(at), is_committed: true, done: EntryChanges::default() }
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
    /// The member has received a snapshot from the leader instead of the requested entries.
    #[error("this moment is missing in the log: this member was behind, and got a snapshot up to raft index {0}")]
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

/// A record from the log that was not processed yet.
enum PendingRecord {
    Entry(Entry),
    /// A snapshot from the leader, which replaces all earlier entries.
    Snapshot(SnapshotMarker),
}

/// The history in the data directory of a member.
///
/// Entries that were replaced by others are not returned. If the last entries may still be replaced,
/// [`ReplayedEntry::is_committed`] is false. [`LogHistory::beginnings`] shows which entries are missing.
pub struct LogHistory<M: Medium> {
    snap: M,
    log: LogReader<M>,
    replay: Replay,
    /// The files of the snapshot from which `replay` was loaded.
    value_files: BTreeMap<u32, M::File>,
    waiting: VecDeque<PendingRecord>,
    /// The last entry that is known to be committed.
    commit: RaftIndex,
    oldest: HistoryStart,
    beginnings: Vec<HistoryStart>,
    /// Whether an entry was returned since `beginnings` got its last element.
    has_entries: bool,
    /// See [`LogHistory::hold_back`].
    holds_back: bool,
    /// The last known time of a proposal.
    last_at: UnixNanos,
    /// Set for a history that is read in the background.
    is_wanted: Option<IsWanted>,
}

impl<M: Medium> LogHistory<M> {
    /// Opens a history that starts with the newest snapshot that is known to precede a point. Without such a snapshot, it
    /// starts with the first entry or, if the log doesn't contain it, with the oldest usable snapshot.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub fn open(wal: &M, snap: M, before: Option<PointInTime>) -> Result<Self, HistoryError> {
        Self::open_with(wal, snap, before, None)
    }

    /// Like [`LogHistory::open`], for a process that has other tasks. Long values stay in the snapshot files, and
    /// [`Replay::with_value`] reads them. The result is [`HistoryError::Unwanted`] if `is_wanted` returns false while a
    /// snapshot is loaded.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub fn open_in_background(
        wal: &M,
        snap: M,
        before: Option<PointInTime>,
        is_wanted: IsWanted,
    ) -> Result<Self, HistoryError> {
        Self::open_with(wal, snap, before, Some(is_wanted))
    }

    fn open_with(
        wal: &M,
        snap: M,
        before: Option<PointInTime>,
        is_wanted: Option<IsWanted>,
    ) -> Result<Self, HistoryError> {
        let Some(PointInTime::Revision(revision)) = before else { return Self::open_at(wal, snap, before, is_wanted) };

        // The first entry of each section. If the directory can't be listed, `open_at` reports it.
        let snapshots = snapshot::list(&snap).unwrap_or_default();
        let mut sections = vec![RaftIndex::ZERO];
        sections.extend(snapshots.iter().map(|(marker, _)| marker.index.next()));

        // The revision of a snapshot is only known after it was loaded. The bisection begins with the newest one, which most
        // requests need.
        let (mut candidates, mut tried) = (0..sections.len(), sections.len() - 1);
        loop {
            let history =
                Self::open_at(wal, snap.clone(), Some(PointInTime::Raft(sections[tried])), is_wanted.clone())?;
            let start = history.beginnings[0];
            if start.revision < revision || start.after <= history.oldest.after || tried == candidates.start {
                candidates.start = tried;
            } else {
                candidates.end = tried;
            }

            if candidates == (tried..tried + 1) {
                return Ok(history);
            }
            tried = candidates.start.midpoint(candidates.end);
        }
    }

    fn open_at(
        wal: &M,
        snap: M,
        before: Option<PointInTime>,
        is_wanted: Option<IsWanted>,
    ) -> Result<Self, HistoryError> {
        let oldest = LogReader::open(wal.clone(), RaftIndex::ZERO)?;
        let (first, own) = (first_entry(wal, &oldest)?, oldest.identity());
        let bases = BaseSnapshots::list(&snap, first, own)?;
        let first_base = bases.oldest()?;
        let begins = first_base.as_ref().map(|reader| HistoryStart::of(reader.meta()));
        let start = before.and_then(|point| bases.newest_before(point)).or(first_base);

        let (log, replay) = match &start {
            None => (oldest, Replay::new(own.member, State::empty(&OPTIONS), None).map_err(HistoryError::State)?),
            Some(reader) => (
                LogReader::open(wal.clone(), reader.meta().marker.index)?,
                load(own.member, reader, is_wanted.as_ref())?,
            ),
        };
        let beginning = start.as_ref().map_or_else(HistoryStart::default, |reader| HistoryStart::of(reader.meta()));
        Ok(Self {
            snap,
            log,
            waiting: VecDeque::new(),
            commit: replay.machine.applied,
            oldest: begins.unwrap_or_default(),
            beginnings: vec![HistoryStart { revision: replay.machine.mvcc.revision(), ..beginning }],
            has_entries: false,
            holds_back: false,
            last_at: UnixNanos::ZERO,
            is_wanted,
            replay,
            value_files: start.map(|reader| reader.value_files()).unwrap_or_default(),
        })
    }

    /// Opens a history and applies all entries up to a point, or all entries.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub fn at(wal: &M, snap: M, point: Option<PointInTime>) -> Result<Self, HistoryError> {
        let mut history = Self::open(wal, snap, Some(point.unwrap_or(PointInTime::Time(UnixNanos::MAX))))?;
        if point.is_some_and(|point| !history.beginnings[0].knows(point)) {
            return Err(HistoryError::Before(history.beginnings[0]));
        }
        while history.next(point)?.is_some() {}
        let is_time = matches!(point, Some(PointInTime::Time(_)));
        if point.is_some_and(|point| !is_time && !history.has_reached(point)) {
            let machine = &history.replay.machine;
            return Err(HistoryError::NotYet(machine.store.index(), machine.mvcc.revision(), machine.applied));
        }
        Ok(history)
    }

    /// Applies all entries. Long values stay in the snapshot files, because they may exceed the memory.
    ///
    /// # Errors
    /// [`HistoryError`].
    #[doc(hidden)]
    pub fn newest_with_files(wal: &M, snap: M) -> Result<Self, HistoryError> {
        let newest = Some(PointInTime::Time(UnixNanos::MAX));
        let mut history = Self::open_in_background(wal, snap, newest, Rc::new(|| true))?;
        while history.next(None)?.is_some() {}
        Ok(history)
    }

    /// The member to which the log belongs.
    pub fn identity(&self) -> Identity {
        self.log.identity()
    }

    /// The state after the last returned entry.
    pub const fn replay(&mut self) -> &mut Replay {
        &mut self.replay
    }

    /// Like [`Replay::write_copy`], but also copies the values that aren't in memory. Damaged ones stay damaged in the copy.
    ///
    /// # Errors
    /// [`SnapshotError`].
    pub fn write_copy(
        &mut self,
        identity: Identity,
        name: &str,
        now: UnixNanos,
        snap: M,
    ) -> Result<SnapshotMeta, SnapshotError> {
        self.replay.write_copy_with(self.value_files.clone(), identity, name, now, snap)
    }

    /// Like [`Self::write_copy`], for a cluster with any number of voters, whose log begins after `marker`.
    ///
    /// # Errors
    /// [`SnapshotError`].
    #[doc(hidden)]
    pub fn write_first_state(
        &mut self,
        initial: &InitialMember<'_>,
        marker: SnapshotMarker,
        snap: M,
    ) -> Result<SnapshotMeta, SnapshotError> {
        self.replay.write_first_state(self.value_files.clone(), initial, marker, snap)
    }

    /// Writes a snapshot of the current state without the `erased` history, from which the later entries can be replayed.
    ///
    /// # Errors
    /// [`SnapshotError`].
    pub(crate) fn write_start(&mut self, erased: ErasedUntil, snap: M) -> Result<SnapshotMarker, SnapshotError> {
        let (identity, (voters, learners)) = (self.identity(), self.replay.replica.configuration());
        let machine = &mut self.replay.machine;
        let marker = SnapshotMarker { index: machine.applied, term: machine.applied_term };
        let loaded = self.beginnings.last().filter(|_| marker.index > erased.raft);
        let created = loaded.map_or(erased.at, |loaded| loaded.at);
        let etcd_index = machine.store.index();
        let meta = SnapshotMeta { identity, marker, etcd_index, voters, learners, items: 0, base: None, created };

        let mut head = Vec::new();
        machine.write_head_items(&mut head);
        machine.store.erase_all_events();
        machine.mvcc.capture_begin_from(erased.revision);
        self.replay.write_snapshot(meta, head, self.value_files.clone(), snap).map(|meta| meta.marker)
    }

    /// The start of the whole log, independent of the requested point. Its revision is unknown.
    pub const fn oldest(&self) -> HistoryStart {
        self.oldest
    }

    /// The start of this history, and further starts after gaps, where a snapshot from the leader replaces missing entries. In
    /// ascending order.
    pub fn beginnings(&self) -> &[HistoryStart] {
        &self.beginnings
    }

    /// Sets whether entries are only returned when they are known to be committed. A running member
    /// records the commit index with the next entry.
    pub const fn hold_back(&mut self, is_on: bool) {
        self.holds_back = is_on;
    }

    /// Applies and returns the next entry up to `until`. Returns `None` at the end. If the member is running, another call may
    /// return further entries.
    ///
    /// # Errors
    /// [`HistoryError`]. Entries after damaged data are not returned.
    pub fn next(&mut self, until: Option<PointInTime>) -> Result<Option<ReplayedEntry>, HistoryError> {
        loop {
            if until.is_some_and(|until| self.has_reached(until)) {
                return Ok(None);
            }

            let (applied, commit) = (self.replay.machine.applied, self.commit);
            match self.waiting.front() {
                Some(PendingRecord::Snapshot(marker)) => {
                    let marker = *marker;
                    self.load_snapshot(marker, until)?;
                    self.waiting.pop_front();
                    continue;
                }
                Some(PendingRecord::Entry(entry)) if entry.index <= applied.get() => {
                    self.waiting.pop_front();
                    continue;
                }
                Some(PendingRecord::Entry(entry)) if entry.index <= commit.get() => break,
                Some(PendingRecord::Entry(_)) | None => {}
            }

            if self.read()?.is_done() {
                break;
            }
        }

        let Some(PendingRecord::Entry(entry)) = self.waiting.front() else { return Ok(None) };
        if let Some(PointInTime::Time(time)) = until
            && asked_at(entry).is_some_and(|at| at > time)
        {
            return Ok(None);
        }

        let is_committed = entry.index <= self.commit.get() || self.replay.is_alone();
        if self.holds_back && !is_committed {
            return Ok(None);
        }

        let done = self.replay.apply(entry).map_err(HistoryError::State)?;
        self.has_entries = true;
        let Some(PendingRecord::Entry(entry)) = self.waiting.pop_front() else { unreachable!("the front is an entry") };
        let mut at = asked_at(&entry);
        match &mut at {
            Some(at) if *at == UnixNanos::ZERO => *at = self.last_at,
            Some(at) => self.last_at = *at,
            None => {}
        }
        Ok(Some(ReplayedEntry { entry, at, is_committed, done }))
    }

    /// Checks that no data is missing at the end of the log.
    ///
    /// # Errors
    /// [`HistoryError::Log`] if the log was longer.
    pub fn check_end(&mut self) -> Result<(), HistoryError> {
        Ok(self.log.check_end()?)
    }

    /// Whether the last returned entry is at or after a point.
    #[must_use]
    pub fn is_at(&self, point: PointInTime, last: &ReplayedEntry) -> bool {
        match point {
            PointInTime::Time(time) => last.asked_at().is_some_and(|at| at >= time),
            _ => self.has_reached(point),
        }
    }

    /// Whether the state has reached an index or revision. Always false for times.
    #[must_use]
    pub fn has_reached(&self, point: PointInTime) -> bool {
        let machine = &self.replay.machine;
        match point {
            PointInTime::Index(index) => machine.store.index() >= index,
            PointInTime::Revision(revision) => machine.mvcc.revision() >= revision,
            PointInTime::Raft(index) => machine.applied >= index,
            PointInTime::Time(_) => false,
        }
    }

    /// Reads a frame. Is done at the end of the log.
    fn read(&mut self) -> Result<Step, HistoryError> {
        let Self { log, replay, waiting, commit, .. } = self;
        let (mut applied, mut replaced) = (replay.machine.applied, None);
        let step = log.read_frame(&mut |record| match record {
            Record::Entry(entry) if entry.index <= applied => {
                if entry.index > *commit {
                    replaced.get_or_insert(entry.index);
                }
            }
            Record::Entry(entry) => {
                drop_from(waiting, entry.index);
                waiting.push_back(PendingRecord::Entry(entry_from_record(entry)));
            }
            Record::HardState(state) => *commit = state.commit.max(*commit),
            Record::SnapshotMarker { marker, replaces_log } => {
                if replaces_log {
                    drop_from(waiting, commit.next());
                }
                if replaces_log && marker.index > applied {
                    waiting.push_back(PendingRecord::Snapshot(marker));
                    applied = marker.index;
                }
                *commit = marker.index.max(*commit);
            }
        })?;
        match replaced {
            Some(index) => Err(HistoryError::Replaced(index)),
            None => Ok(step),
        }
    }

    /// Continues with a snapshot from the leader, or with a later one if it was deleted.
    fn load_snapshot(&mut self, marker: SnapshotMarker, until: Option<PointInTime>) -> Result<(), HistoryError> {
        let later = list(&self.snap)?.into_iter().filter(|(found, _)| *found >= marker);
        let mut readable = later.filter_map(|(_, name)| SnapshotReader::open(&self.snap, &name).ok());
        let reader = readable.next().ok_or_else(|| HistoryError::NoBeginning(self.snap.path_of("")))?;
        let beginning = HistoryStart::of(reader.meta());
        let loaded = load(self.replay.own, &reader, self.is_wanted.as_ref())?;
        if let Some(notes) = std::mem::replace(&mut self.replay, loaded).machine.notes {
            self.replay.machine.notes = Some(notes);
            self.replay.machine.begin_notes();
        }
        self.value_files = reader.value_files();
        self.commit = self.commit.max(self.replay.machine.applied);
        let beginning = HistoryStart { revision: self.replay.machine.mvcc.revision(), ..beginning };
        if !std::mem::take(&mut self.has_entries) {
            self.beginnings.pop();
        }
        self.beginnings.push(beginning);
        match until.filter(|until| !beginning.knows(*until)) {
            Some(_) => Err(HistoryError::Missed(beginning.after)),
            None => Ok(()),
        }
    }
}

/// The snapshots from which a log continues. Opens as few of them as possible, because each may consist of many files.
struct BaseSnapshots<'m, M> {
    snap: &'m M,
    own: Identity,
    /// The log begins with the first entry of the cluster.
    has_everything: bool,
    names: Vec<(SnapshotMarker, String)>,
}

impl<'m, M: Medium> BaseSnapshots<'m, M> {
    /// `first` is the first entry of the log.
    fn list(snap: &'m M, first: RaftIndex, own: Identity) -> Result<Self, HistoryError> {
        let names = list(snap)?.into_iter().filter(|(marker, _)| marker.index.next() >= first).collect();
        Ok(Self { snap, own, has_everything: first <= RaftIndex::ZERO.next(), names })
    }

    /// A member skips damaged snapshots when it starts, too. After a restore, snapshots may belong to the source of this cluster.
    fn open(&self, name: &str) -> Option<SnapshotReader<M::File>> {
        SnapshotReader::open(self.snap, name).ok().filter(|reader| reader.meta().identity.cluster == self.own.cluster)
    }

    /// The snapshot with which the history begins, unless it begins with the cluster.
    fn oldest(&self) -> Result<Option<SnapshotReader<M::File>>, HistoryError> {
        if self.has_everything {
            return Ok(None);
        }
        let oldest = self.names.iter().find_map(|(_, name)| self.open(name));
        oldest.map(Some).ok_or_else(|| HistoryError::NoBeginning(self.snap.path_of("")))
    }

    /// The newest snapshot that is known to precede a point.
    fn newest_before(&self, point: PointInTime) -> Option<SnapshotReader<M::File>> {
        let precedes = |(marker, name): &&(SnapshotMarker, String)| match point {
            PointInTime::Raft(index) => marker.index < index,
            _ => LayerReader::open(self.snap, name).is_ok_and(|file| HistoryStart::of(file.meta()).lies_before(point)),
        };
        self.names.iter().rev().filter(precedes).find_map(|(_, name)| self.open(name))
    }
}

/// Like [`LogHistory::oldest`], but loads no state. `oldest` is at the beginning of the log.
pub(crate) fn oldest_start<M: Medium>(wal: &M, snap: &M, oldest: &LogReader<M>) -> Result<HistoryStart, HistoryError> {
    let base = BaseSnapshots::list(snap, first_entry(wal, oldest)?, oldest.identity())?.oldest()?;
    Ok(base.map(|reader| HistoryStart::of(reader.meta())).unwrap_or_default())
}

/// The index of the first entry in a log. The log of a restored member, or of one that has joined, starts with a snapshot.
pub(crate) fn first_entry<M: Medium>(wal: &M, oldest: &LogReader<M>) -> Result<RaftIndex, HistoryError> {
    let mut first = None;
    let _ = LogReader::open(wal.clone(), RaftIndex::ZERO)?.read_frame(&mut |record| {
        first.get_or_insert(match record {
            Record::SnapshotMarker { marker, replaces_log: true } => marker.index.next(),
            _ => oldest.first_raft_index(),
        });
    })?;
    Ok(first.unwrap_or_else(|| oldest.first_raft_index()))
}

/// Removes the entries from `index` on, which were replaced.
fn drop_from(waiting: &mut VecDeque<PendingRecord>, index: RaftIndex) {
    while let Some(PendingRecord::Entry(last)) = waiting.back()
        && last.index >= index.get()
    {
        waiting.pop_back();
    }
}

fn list<M: Medium>(snap: &M) -> Result<Vec<(SnapshotMarker, String)>, HistoryError> {
    let io = |source| WalkError::Io { what: "list", file: snap.path_of(""), source };
    Ok(snapshot::list(snap).map_err(io)?)
}

fn load<F: StoredFile>(
    own: MemberId,
    reader: &SnapshotReader<F>,
    is_wanted: Option<&IsWanted>,
) -> Result<Replay, HistoryError> {
    let mut loader = StateLoader::new(&OPTIONS);
    let mut items = match is_wanted {
        None => reader.items_despite_damage()?,
        Some(_) => reader.items_with_locations(0, VALUE_BYTES_MAX)?,
    };
    let mut count = 0_usize;
    while let Some((key, value)) = items.next()? {
        count += 1;
        if count.is_multiple_of(ITEMS_PER_CHECK) && is_wanted.is_some_and(|is_wanted| !is_wanted()) {
            return Err(HistoryError::Unwanted);
        }
        loader.item(key, value).map_err(HistoryError::State)?;
    }
    let state = loader.finish().map_err(HistoryError::State)?;
    let mut replay = Replay::new(own, state, Some(reader.meta())).map_err(HistoryError::State)?;
    let files = reader.value_files();
    replay.read_value = Some(Rc::new(move |kv| {
        let location = kv.location()?;
        kv.with_value(&location.read(files.get(&location.file)?).ok()?)
    }));
    Ok(replay)
}
