//! Replays the log of a ringd member, which may be running.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use ringd_storage::etcd::import::InitialMember;
use ringd_storage::ids::{MemberId, RaftIndex, UnixNanos};
use ringd_storage::io::damage::DamageList;
use ringd_storage::io::medium::{Medium, StoredFile};
use ringd_storage::log::format::{Identity, SnapshotMarker};
use ringd_storage::log::log_reader::LogReader;
use ringd_storage::log::record::Record;
use ringd_storage::log::walk::WalkError;
use ringd_storage::payload::erasure::ErasedUntil;
use ringd_storage::snapshot::{self, LayerReader, SnapshotError, SnapshotMeta, SnapshotReader};

use super::{
    Basis, History, HistoryError, HistoryStart, IsWanted, OPTIONS, PointInTime, Replay, ReplayedEntry, asked_at,
};
use crate::raft::entries::{Entry, entry_from_record};
use crate::state::install::{State, StateLoader};
use crate::step::Step;

/// Longer values stay in the snapshot files if a history is read in the background ([`LogHistory::open_in_background`]).
const VALUE_BYTES_MAX: usize = 128;
/// Number of snapshot items between two checks whether the history is still wanted.
const ITEMS_PER_CHECK: usize = 4096;

/// A record from the log that was not processed yet.
enum PendingRecord {
    Entry(Entry),
    /// A snapshot from the leader or behind damage, which replaces all earlier entries.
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
    /// Set if damage is skipped.
    damage: Option<DamageList>,
    /// [`LogReader::skips`] at the last record with a term.
    skips: u64,
    /// Behind damage: the snapshots with which the replay can begin again, the newest one first.
    later_snapshots: Vec<SnapshotMarker>,
}

impl<M: Medium> History for LogHistory<M> {
    fn replay(&mut self) -> &mut Replay {
        self.replay()
    }

    fn next(&mut self, until: Option<PointInTime>) -> Result<Option<ReplayedEntry>, HistoryError> {
        self.next(until)
    }

    fn hold_back(&mut self, is_on: bool) {
        self.hold_back(is_on);
    }

    fn last_start(&self) -> HistoryStart {
        *self.beginnings.last().expect("a history has a start")
    }
}

impl<M: Medium> LogHistory<M> {
    /// Opens a history that starts with the newest snapshot that is known to precede a point. Without such a snapshot, it
    /// starts with the first entry or, if the log doesn't contain it, with the oldest usable snapshot.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub fn open(wal: &M, snap: M, before: Option<PointInTime>) -> Result<Self, HistoryError> {
        Self::open_with(wal, snap, before, None, None)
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
        Self::open_with(wal, snap, before, Some(is_wanted), None)
    }

    /// With `damage`, the history adds damaged parts to that list. The entries behind them are requests up to the next snapshot.
    ///
    /// # Errors
    /// [`HistoryError`].
    #[doc(hidden)]
    pub fn open_with(
        wal: &M,
        snap: M,
        before: Option<PointInTime>,
        is_wanted: Option<IsWanted>,
        damage: Option<&DamageList>,
    ) -> Result<Self, HistoryError> {
        let Some(PointInTime::Revision(revision)) = before else {
            return Self::open_at(wal, snap, before, is_wanted, damage);
        };

        // The first entry of each section. If the directory can't be listed, `open_at` reports it.
        let snapshots = snapshot::list(&snap).unwrap_or_default();
        let mut sections = vec![RaftIndex::ZERO];
        sections.extend(snapshots.iter().map(|(marker, _)| marker.index.next()));

        // The revision of a snapshot is only known after it was loaded. The bisection begins with the newest one, which most
        // requests need.
        let (mut candidates, mut tried) = (0..sections.len(), sections.len() - 1);
        loop {
            let history =
                Self::open_at(wal, snap.clone(), Some(PointInTime::Raft(sections[tried])), is_wanted.clone(), damage)?;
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
        damage: Option<&DamageList>,
    ) -> Result<Self, HistoryError> {
        let open_log = |covered| match damage {
            Some(_) => Ok(LogReader::open_with(wal.clone(), covered, damage)?),
            None => open_log(wal, &snap, covered),
        };
        let oldest = open_log(RaftIndex::ZERO)?;
        let (first, own) = (read_first_entry(open_log(RaftIndex::ZERO)?)?, oldest.identity());
        let bases = BaseSnapshots::list(&snap, first, own)?;
        let first_base =
            bases.oldest().or_else(|error| if bases.list_damage(damage) { Ok(None) } else { Err(error) })?;
        let begins = first_base.as_ref().map(|reader| HistoryStart::of(reader.meta()));
        let mut start = before.and_then(|point| bases.newest_before(point)).or(first_base);

        let (log, replay) = loop {
            let Some(reader) = &start else {
                break (oldest, Replay::new(own.member, State::empty(&OPTIONS), None).map_err(HistoryError::State)?);
            };
            let index = reader.meta().marker.index;
            match tolerate(load(own.member, reader, is_wanted.as_ref()), damage)? {
                Some(replay) => break (open_log(index)?, replay),
                None => start = bases.newest_before(PointInTime::Raft(index)),
            }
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
            damage: damage.cloned(),
            skips: 0,
            later_snapshots: Vec::new(),
            replay,
            value_files: start.map(|reader| reader.value_files()).unwrap_or_default(),
        })
    }

    /// Opens a history and applies all entries up to a point, or all entries.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub fn at(wal: &M, snap: M, point: Option<PointInTime>) -> Result<Self, HistoryError> {
        Self::open(wal, snap, Some(point.unwrap_or(PointInTime::Time(UnixNanos::MAX))))?.advance_to(point)
    }

    /// Applies the entries of a history that was just opened, up to a point or to the end.
    ///
    /// # Errors
    /// [`HistoryError`].
    #[doc(hidden)]
    pub fn advance_to(mut self, point: Option<PointInTime>) -> Result<Self, HistoryError> {
        if point.is_some_and(|point| !self.beginnings[0].knows(point)) {
            return Err(HistoryError::Before(self.beginnings[0]));
        }
        while self.next(point)?.is_some() {}

        let is_time = matches!(point, Some(PointInTime::Time(_)));
        if point.is_some_and(|point| !is_time && !self.has_reached(point)) {
            let (index, revision) = self.replay.index().zip(self.replay.revision()).ok_or_else(behind_damage)?;
            return Err(HistoryError::NotYet(index, revision, self.replay.machine.applied));
        }
        Ok(self)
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

    /// The start of this history, and further starts after gaps, where a snapshot replaces missing or damaged entries. In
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
    /// [`HistoryError`]. Entries after damaged data are only returned from the next snapshot on.
    pub fn next(&mut self, until: Option<PointInTime>) -> Result<Option<ReplayedEntry>, HistoryError> {
        loop {
            if let Some(marker) = self.later_snapshots.pop_if(|next| next.index <= self.replay.machine.applied) {
                self.replay_again(marker, until)?;
                continue;
            }
            if until.is_some_and(|until| self.has_reached(until)) {
                return Ok(None);
            }

            let (applied, commit) = (self.replay.machine.applied, self.commit);
            match self.waiting.front() {
                Some(PendingRecord::Snapshot(marker)) => {
                    let marker = *marker;
                    tolerate(self.load_snapshot(marker, until), self.damage.as_ref())?;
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
        if entry.index > self.replay.machine.applied.next().get() && self.has_skipped_damage() {
            self.pass_gap(RaftIndex::new(entry.index - 1))?;
            return self.next(until);
        }
        if let Some(PointInTime::Time(time)) = until
            && asked_at(entry).is_some_and(|at| at > time)
        {
            return Ok(None);
        }

        let is_committed = entry.index <= self.commit.get() || self.replay.is_alone();
        if self.holds_back && !is_committed {
            return Ok(None);
        }

        let (done, basis) = match self.replay.inference {
            Some(_) => self.replay.take_request(entry),
            None => (self.replay.apply(entry).map_err(HistoryError::State)?, Basis::Result),
        };
        self.has_entries = true;
        let Some(PendingRecord::Entry(entry)) = self.waiting.pop_front() else { unreachable!("the front is an entry") };
        let mut at = asked_at(&entry);
        match &mut at {
            Some(at) if *at == UnixNanos::ZERO => *at = self.last_at,
            Some(at) => self.last_at = *at,
            None => {}
        }
        Ok(Some(ReplayedEntry { entry, at, is_committed, done, basis }))
    }

    fn has_skipped_damage(&self) -> bool {
        self.log.skips() > 0 || self.damage.as_ref().is_some_and(|damage| !damage.is_empty())
    }

    /// Continues after the entry `last`, although damage hides the entries up to it.
    fn pass_gap(&mut self, last: RaftIndex) -> Result<(), HistoryError> {
        self.replay.machine.applied = last;
        self.replay.lose_v2_state();
        self.replay.lose_v3_state();

        let markers = list(&self.snap)?.into_iter().map(|(marker, _)| marker);
        self.later_snapshots = markers.filter(|marker| marker.index >= last).rev().collect();
        Ok(())
    }

    /// Replaces the state from requests by the snapshot of the last entry, if that can be read.
    fn replay_again(&mut self, marker: SnapshotMarker, until: Option<PointInTime>) -> Result<(), HistoryError> {
        let Ok(reader) = SnapshotReader::open(&self.snap, &snapshot::snapshot_name(marker)) else { return Ok(()) };
        let Some(start) = tolerate(self.continue_with(&reader), self.damage.as_ref())? else { return Ok(()) };
        match until {
            Some(until @ (PointInTime::Index(_) | PointInTime::Revision(_))) if !start.knows(until) => {
                Err(behind_damage())
            }
            _ => Ok(()),
        }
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
        self.replay.has_reached(point)
    }

    /// Reads a frame. Is done at the end of the log.
    fn read(&mut self) -> Result<Step, HistoryError> {
        let Self { log, replay, waiting, commit, .. } = self;
        let (mut applied, mut replaced) = (replay.machine.applied, None);
        let mut term = None;
        let step = log.read_frame(&mut |record| match record {
            Record::Entry(entry) if entry.index <= applied => {
                if entry.index > *commit {
                    replaced.get_or_insert(entry.index);
                }
            }
            Record::Entry(entry) => {
                term.get_or_insert(entry.term);
                drop_from(waiting, entry.index);
                waiting.push_back(PendingRecord::Entry(entry_from_record(entry)));
            }
            Record::HardState(state) => {
                term.get_or_insert(state.term);
                *commit = state.commit.max(*commit);
            }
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

        // In skipped frames, a later leader may have replaced entries.
        if let Some(term) = term
            && std::mem::replace(&mut self.skips, log.skips()) < log.skips()
        {
            waiting.retain(|record| !matches!(record, PendingRecord::Entry(entry) if entry.term < term.get()));
        }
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
        let beginning = self.continue_with(&reader)?;
        if !std::mem::take(&mut self.has_entries) {
            self.beginnings.pop();
        }
        self.beginnings.push(beginning);
        match until.filter(|until| !beginning.knows(*until)) {
            Some(_) => Err(HistoryError::Missed(beginning.after)),
            None => Ok(()),
        }
    }

    fn continue_with(&mut self, reader: &SnapshotReader<M::File>) -> Result<HistoryStart, HistoryError> {
        let loaded = load(self.replay.own, reader, self.is_wanted.as_ref())?;
        if let Some(notes) = std::mem::replace(&mut self.replay, loaded).machine.notes {
            self.replay.machine.notes = Some(notes);
            self.replay.machine.begin_notes();
        }

        self.value_files = reader.value_files();
        self.commit = self.commit.max(self.replay.machine.applied);
        self.later_snapshots.clear();
        Ok(HistoryStart { revision: self.replay.machine.mvcc.revision(), ..HistoryStart::of(reader.meta()) })
    }
}

fn behind_damage() -> HistoryError {
    HistoryError::State(
        "behind damage, indexes and revisions are unknown up to the next snapshot: give raft:N or a time".to_owned(),
    )
}

/// With a list, a damaged snapshot is added to it, and the result is `None`.
fn tolerate<T>(result: Result<T, HistoryError>, damage: Option<&DamageList>) -> Result<Option<T>, HistoryError> {
    match (result, damage) {
        (Err(HistoryError::Snapshot(error)), Some(damage))
            if !matches!(error.fault, snapshot::SnapshotFault::Io(_)) =>
        {
            damage.add(error.file, error.offset, error.fault);
            Ok(None)
        }
        (result, _) => result.map(Some),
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

    /// Lists the snapshots that damage makes unusable. Returns whether any damage is known.
    fn list_damage(&self, damage: Option<&DamageList>) -> bool {
        for (_, name) in self.names.iter().filter(|_| damage.is_some()) {
            tolerate(SnapshotReader::open(self.snap, name).map_err(HistoryError::from), damage).ok();
        }
        damage.is_some_and(|damage| !damage.is_empty())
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
    let first = read_first_entry(open_log(wal, snap, RaftIndex::ZERO)?)?;
    let base = BaseSnapshots::list(snap, first, oldest.identity())?.oldest()?;
    Ok(base.map(|reader| HistoryStart::of(reader.meta())).unwrap_or_default())
}

/// Opens a log before the entry after `covered`. Damage that a snapshot covers is a gap up to that snapshot.
pub(crate) fn open_log<M: Medium>(wal: &M, snap: &M, covered: RaftIndex) -> Result<LogReader<M>, HistoryError> {
    let snapshots = list(snap)?.into_iter().map(|(marker, _)| marker).collect();
    Ok(LogReader::open_bridging(wal.clone(), covered, snapshots)?)
}

/// The index of the first entry in a log. The log of a restored member, or of one that has joined, starts with a snapshot.
pub(crate) fn first_entry<M: Medium>(wal: &M) -> Result<RaftIndex, HistoryError> {
    read_first_entry(LogReader::open(wal.clone(), RaftIndex::ZERO)?)
}

fn read_first_entry<M: Medium>(mut oldest: LogReader<M>) -> Result<RaftIndex, HistoryError> {
    let (of_segment, mut first) = (oldest.first_raft_index(), None);
    let _ = oldest.read_frame(&mut |record| {
        first.get_or_insert(match record {
            Record::SnapshotMarker { marker, replaces_log: true } => marker.index.next(),
            _ => of_segment,
        });
    })?;
    Ok(first.unwrap_or(of_segment))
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

pub(super) fn load<F: StoredFile>(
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
