//! Leads a state through the stages.

use std::rc::Rc;

use ringd_storage::etcd::inspect::{EtcdFiles, LogEntries, LogEntry, ReadError};
use ringd_storage::ids::{EtcdIndex, MemberId, RaftIndex, Revision};
use ringd_storage::log::record::EntryKind;
use ringd_storage::payload::detached::{LOCATION_BYTES, ValueLocation};
use ringd_storage::payload::origin::{EtcdVersion, OriginRecord};

use super::source::EtcdSource;
use super::stored::Upcoming;
use super::{failure, request_of};
use crate::etcd::apply::replay_change;
use crate::etcd::change::EtcdChange;
use crate::etcd::import::{V2Keys, add_attributes};
use crate::etcd::request::Request;
use crate::etcd::wrap::wrap;
use crate::history::replay::requests::undecided;
use crate::history::replay::writes::Writes;
use crate::history::replay::{
    Basis, EntryChanges, History, HistoryError, HistoryStart, OPTIONS, PointInTime, Replay, ReplayedEntry,
};
use crate::outcome::compat::ProposalOutcome;
use crate::raft::entries::{Entry, entry_from_record};
use crate::state::alarms::Alarms;
use crate::state::install::State;
use crate::v3::{Event, Parts};

/// Selects the versions that the caller reads from the states. The changes of entries are complete anyway.
pub type Wanted = Rc<dyn Fn(&Parts<'_>) -> bool>;

pub(super) enum Stage {
    Early,
    /// Only the v2 keys follow the early entries. The stored changes begin after this revision.
    Skipping(Revision),
    Stored(Upcoming),
    Late,
}

pub struct EtcdHistory {
    pub source: Rc<EtcdSource>,
    pub(super) replay: Replay,
    pub(super) stage: Stage,
    pub(super) wanted: Wanted,
    entries: LogEntries,
    /// The index from which the v2 keys were replayed.
    first_index: EtcdIndex,
    /// The number of `.snap` files that were passed.
    snapshots: usize,
    holds_back: bool,
    is_following: bool,
    /// Whether the member still commits its entries alone.
    is_alone: bool,
    /// The term and the index of the last returned entry that wasn't committed.
    uncommitted: (u64, u64),
}

impl EtcdHistory {
    /// Opens a history that has the changes from `since` on, and maybe earlier ones.
    ///
    /// # Errors
    /// [`HistoryError::State`].
    pub fn open(source: &Rc<EtcdSource>, since: Option<PointInTime>, wanted: Wanted) -> Result<Self, HistoryError> {
        let skips = source.database.is_some()
            && match since {
                Some(PointInTime::Revision(revision)) => revision > source.compacted(),
                Some(PointInTime::Raft(index)) => index > source.applied(),
                _ => false,
            };
        Self::new(source, if skips { Stage::Skipping(source.compacted()) } else { Stage::Early }, wanted)
    }

    /// Opens a history in which all versions of the database are changes, also those before its compacted revision.
    ///
    /// # Errors
    /// [`HistoryError::State`].
    pub fn of_all_versions(source: &Rc<EtcdSource>) -> Result<Self, HistoryError> {
        let stage = if source.database.is_some() { Stage::Skipping(Revision::ZERO) } else { Stage::Early };
        Self::new(source, stage, Rc::new(|_| false))
    }

    /// Opens a history at a moment, or after the last committed entry.
    ///
    /// # Errors
    /// [`HistoryError::State`].
    pub fn at(source: &Rc<EtcdSource>, point: Option<PointInTime>, wanted: Wanted) -> Result<Self, HistoryError> {
        point.map(|point| source.check_moment(point)).transpose()?;
        let mut history = Self::open(source, point.or(Some(PointInTime::Raft(source.applied().next()))), wanted)?;
        while history.next(point)?.is_some() {}

        let is_right = |point: &PointInTime| match *point {
            PointInTime::Index(index) => history.replay.has_reached(*point) && history.first_index <= index,
            PointInTime::Revision(revision) => history.replay.revision() == Some(revision),
            PointInTime::Raft(index) => history.replay.machine.applied == index && history.follows_entries(),
            PointInTime::Time(_) => false,
        };
        point.filter(|point| !is_right(point)).map_or(Ok(history), |point| Err(source.lacks(point)))
    }

    fn new(source: &Rc<EtcdSource>, stage: Stage, wanted: Wanted) -> Result<Self, HistoryError> {
        let state = State { origin: Some(OriginRecord::default()), ..State::empty(&OPTIONS) };
        let (mut replay, files) =
            (Replay::new(MemberId::new(u64::MAX), state, None).map_err(failure)?, Rc::clone(source));
        replay.read_value = Some(Rc::new(move |kv| files.read_value(kv)));
        replay.machine.applied = source.start;

        let mut history = Self {
            source: Rc::clone(source),
            replay,
            stage,
            wanted,
            entries: LogEntries::new(&source.files, &source.damage),
            first_index: EtcdIndex::ZERO,
            snapshots: 0,
            holds_back: true,
            is_following: false,
            is_alone: source.is_alone,
            uncommitted: (0, 0),
        };
        if !source.begins_with_cluster {
            history.replay.lose_v2_state();
            history.load_members();
            history.clear_keys();
        }

        let has_requests = !source.begins_with_cluster && source.early_end.min(source.last) > source.start;
        match history.stage {
            Stage::Early if has_requests => history.load_early_state().map_err(|error| source.failed(error))?,
            Stage::Early if source.begins_with_cluster => {}
            _ => _ = history.replay.lose_v3_state(),
        }
        Ok(history)
    }

    /// Lets the history continue with the entries that a running etcd has written since. It must want all keys.
    ///
    /// # Errors
    /// [`HistoryError::State`].
    pub fn follow(&mut self) -> Result<(), HistoryError> {
        self.is_following = true;
        self.entries.refresh().map_err(|error| self.source.failed(error))
    }

    /// Whether the v3 keys are those after the last entry.
    fn follows_entries(&self) -> bool {
        !matches!(&self.stage, Stage::Stored(upcoming) if upcoming.is_ambiguous())
            && self.deadline().is_none_or(|deadline| deadline.is_paired)
    }

    /// The last entry that is committed even if the log doesn't say so.
    fn committed(&self) -> RaftIndex {
        if self.is_following && self.is_alone { RaftIndex::new(u64::MAX) } else { self.source.last }
    }

    fn step(&mut self, until: Option<PointInTime>) -> Result<Option<ReplayedEntry>, ReadError> {
        loop {
            self.replay.machine.mvcc.forget_old_versions();
            let next =
                self.entries.peek(self.committed())?.filter(|next| self.is_following || *next <= self.source.last);
            self.enter_stage(next)?;
            self.load_v2_keys(next.is_none())?;

            let (applied, deadline) = (self.replay.machine.applied, self.deadline());
            let is_behind =
                matches!(until, Some(PointInTime::Raft(last)) if deadline.is_some_and(|due| due.entry <= last));
            if until.is_some_and(|until| self.replay.has_reached(until)) && !is_behind {
                return Ok(None);
            }

            if deadline.is_some_and(|due| next.is_none_or(|next| due.entry < next)) {
                return Ok(Some(ReplayedEntry::new(Entry::default(), self.take_revision()?, Basis::Result)));
            }
            match next {
                None => return Ok(self.next_uncommitted()),
                Some(next) if next > applied.next() => self.pass_gap(RaftIndex::new(next.get() - 1)),
                Some(next) => {
                    let entry = self.entries.take(next)?.filter(|_| next > applied);
                    if let Some(step) = entry.map(|entry| self.take_entry(&entry)).transpose()?.flatten() {
                        return Ok(Some(step));
                    }
                }
            }
        }
    }

    /// Begins the stage of the entry `next`, if the current one is complete.
    fn enter_stage(&mut self, next: Option<RaftIndex>) -> Result<(), ReadError> {
        let source = Rc::clone(&self.source);
        let Some(database) = &source.database else { return Ok(()) };
        let is_after = |last| next.is_none_or(|next| next > last);

        match (&self.stage, self.replay.revision()) {
            (Stage::Early, Some(revision)) if revision < source.compacted() && !is_after(source.applied()) => {}
            (Stage::Early | Stage::Skipping(_), None) if !is_after(source.early_end) => {}
            (Stage::Early, _) => self.begin_stored(source.compacted())?,
            (&Stage::Skipping(revision), _) => self.begin_stored(revision)?,
            (Stage::Stored(_) | Stage::Late, _) => {}
        }

        if matches!(self.stage, Stage::Stored(_)) && self.deadline().is_none() && is_after(source.applied()) {
            if self.replay.machine.applied < source.applied() {
                self.pass_gap(source.applied());
            }
            self.stage = Stage::Late;

            let machine = &mut self.replay.machine;
            machine.mvcc.move_to(source.revision.max(machine.mvcc.revision()));
            machine.origin.get_or_insert_default().version = database.head.version;
            machine.alarms = Alarms::default();
            database.head.alarms.iter().for_each(|alarm| _ = machine.alarms.set(*alarm, true));

            // An older snapshot can be combined with a log that begins much later.
            if next.is_some() && (database.is_damaged() || source.start > source.applied()) {
                self.replay.lose_v3_state();
            }
        }
        Ok(())
    }

    /// Continues after the entry `last`, although the log lacks the entries up to it.
    fn pass_gap(&mut self, last: RaftIndex) {
        self.replay.machine.applied = last;
        self.replay.lose_v2_state();
        match &mut self.stage {
            Stage::Stored(upcoming) => upcoming.follows_gap = true,
            Stage::Late => _ = self.replay.lose_v3_state(),
            Stage::Early | Stage::Skipping(_) => {
                self.replay.lose_v3_state().revision_max = self.source.database.as_ref().map(|_| self.source.revision);
            }
        }
    }

    /// Returns `None` for a skipped entry.
    fn take_entry(&mut self, logged: &LogEntry) -> Result<Option<ReplayedEntry>, ReadError> {
        self.is_alone &= logged.entry.kind == EntryKind::Normal || logged.entry.index <= self.source.last;
        let request = request_of(logged.entry.as_ref());
        let is_v3 = matches!(
            request,
            Some(Request::Write(_) | Request::LeaseGrant { .. } | Request::Auth(_) | Request::Alarm { .. })
        );
        if is_v3 && matches!(self.stage, Stage::Skipping(_)) {
            self.replay.machine.applied = logged.entry.index;
            return Ok(None);
        }

        let entry = wrap(&entry_from_record(logged.entry.as_ref()));
        let is_stored = is_v3 && matches!(self.stage, Stage::Stored(_));
        let (done, basis) = match if is_v3 { self.replay.revision().is_some() } else { self.replay.index().is_some() } {
            _ if is_stored => self.take_stored_entry(&entry)?,
            true => self.replay.apply_from_etcd(&entry).map_or_else(|| undecided(&entry), |done| (done, Basis::Result)),
            false => self.replay.take_request(&entry),
        };
        self.replay.machine.applied = logged.entry.index;

        // etcd removes the files that a follower would refer to.
        let last_in_file = if self.is_following { self.source.applied().get() } else { u64::MAX };
        if let Some(Request::Write(write)) = request.filter(|_| !is_stored && entry.index <= last_in_file) {
            self.leave_in_file(logged, &Writes::of(&write, &mut |_| None), &done.changes);
        }
        Ok(Some(ReplayedEntry::new(entry, done, basis)))
    }

    /// Frees the values that an entry has added to the state.
    fn leave_in_file(&mut self, LogEntry { entry, place }: &LogEntry, writes: &Writes<'_>, changes: &[Event]) {
        for Event { kv, .. } in changes {
            let Parts { key, value, .. } = kv.parts();
            if value.len() > LOCATION_BYTES
                && let Some(put) = writes.puts().find(|put| put.key == key && put.value == value)
                && let Some(at) = entry.data.element_offset(&put.value[0])
            {
                let location = ValueLocation::new(place.file as u32, place.data_offset + at as u64, value);
                self.replay.machine.mvcc.move_to_file(kv, location);
            }
        }
    }

    /// These entries may never be committed, so the state doesn't get them.
    fn next_uncommitted(&mut self) -> Option<ReplayedEntry> {
        // After the last committed entry of the first pass, a running etcd may have committed more.
        if self.holds_back || self.entries.peek(self.committed()).ok()?.is_some() || self.is_alone {
            return None;
        }

        let (waiting, position) =
            (self.entries.waiting(), |next: &LogEntry| (next.entry.term.get(), next.entry.index.get()));
        let next = waiting.get(waiting.partition_point(|next| position(next) <= self.uncommitted))?;
        self.uncommitted = position(next);

        let entry = wrap(&entry_from_record(next.entry.as_ref()));
        let (done, basis) = undecided(&entry);
        Some(ReplayedEntry { is_committed: false, ..ReplayedEntry::new(entry, done, basis) })
    }

    fn load_members(&mut self) {
        for (id, json) in self.source.database.iter().flat_map(|database| &database.head.members) {
            add_attributes(&mut self.replay.machine.members, id, json);
        }
    }

    /// Replaces v2 keys that come from requests, if there is a `.snap` file of the last entry. At the end of the log, a later one
    /// also does.
    fn load_v2_keys(&mut self, is_at_end: bool) -> Result<(), ReadError> {
        let (source, replay) = (&self.source, &mut self.replay);
        let has_v2 = source.database.as_ref().is_none_or(|database| database.head.version < EtcdVersion::V3_6);
        let applied = replay.machine.applied;

        let open = &source.files.snapshots[self.snapshots..];
        let passed = &open[..open.partition_point(|(index, _)| *index <= applied || is_at_end)];
        self.snapshots += passed.len();
        let Some((_, path)) =
            passed.last().filter(|(index, _)| has_v2 && *index >= applied.min(source.last) && replay.index().is_none())
        else {
            return Ok(());
        };

        let Some(snapshot) = EtcdFiles::read_snapshot(path, &source.damage)? else { return Ok(()) };
        if let Ok(V2Keys(state)) = V2Keys::with_options(Some(&snapshot.store), &OPTIONS) {
            let machine = &mut replay.machine;
            (machine.store, machine.members, machine.auth) = (state.store, state.members, state.auth);
            machine.origin = state.origin.or(machine.origin);
            (self.first_index, replay.seen.0, replay.replayed_index) =
                (machine.store.index(), machine.store.index(), None);
        }
        Ok(())
    }
}

impl Replay {
    /// Applies a wrapped entry of etcd. `None` if the entry can't be applied.
    pub(super) fn apply_from_etcd(&mut self, entry: &Entry) -> Option<EntryChanges> {
        let Replay { machine, seen, .. } = self;
        let Some(change) = EtcdChange::of(entry) else {
            seen.1 = machine.mvcc.revision();
            let done = self.apply(entry).ok();

            // A comparison needs a value that damage hides.
            if self.machine.is_unfinished() {
                self.machine.skip_unfinished();
                self.lose_v3_state();
            }
            return done;
        };

        let outcome = ProposalOutcome::Members(replay_change(&change.ok()?, &mut machine.members, &mut machine.store));
        let mut done = EntryChanges { outcome: Some(outcome), ..EntryChanges::default() };
        self.take_events(&mut done);
        Some(done)
    }
}

impl History for EtcdHistory {
    fn replay(&mut self) -> &mut Replay {
        &mut self.replay
    }

    fn next(&mut self, until: Option<PointInTime>) -> Result<Option<ReplayedEntry>, HistoryError> {
        self.source.check()?;
        self.step(until).map_err(|error| self.source.failed(error))
    }

    fn hold_back(&mut self, is_on: bool) {
        self.holds_back = is_on;
    }

    fn last_start(&self) -> HistoryStart {
        HistoryStart::default()
    }
}
