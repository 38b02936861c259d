//! Reads etcd's files once, to find out what they cover and how they fit together.

use std::cell::Cell;
use std::rc::Rc;

use ringd_storage::etcd::inspect::{
    Database, EtcdFiles, LogEntries, LogEntry, REVISION_LIMIT, ReadError, StoredVersions,
};
use ringd_storage::ids::{RaftIndex, Revision};
use ringd_storage::io::damage::DamageList;
use ringd_storage::log::record::EntryKind;
use ringd_storage::payload::v3::KeyRange;

use super::alignment::{Alignment, Fingerprints};
use super::needed::NeededKeys;
use super::{failure, request_of};
use crate::etcd::request::Request;
use crate::history::replay::writes::Writes;
use crate::history::replay::{HistoryError, PointInTime};

/// The revision of an empty key space.
pub(super) const FIRST_REVISION: Revision = Revision::new(1);
/// The kind of this alarm in a request.
const CORRUPT: i32 = 2;

pub struct EtcdSource {
    pub files: EtcdFiles,
    pub database: Option<Rc<Database>>,
    pub(super) damage: DamageList,
    /// The log has committed entries after `start`, up to `last`.
    pub(super) start: RaftIndex,
    pub(super) last: RaftIndex,
    /// The first and the last entry of each missing part.
    pub(super) gaps: Vec<(RaftIndex, RaftIndex)>,
    /// Whether the state before the log is empty.
    pub(super) begins_with_cluster: bool,
    /// Whether the member commits its entries alone.
    pub(super) is_alone: bool,
    /// Whether the log has an alarm, which makes etcd refuse puts. CORRUPT also stops deletions.
    pub(super) has_alarms: bool,
    pub(super) has_corrupt_alarm: bool,
    last_member_change: RaftIndex,
    torn_end: Option<u64>,
    /// The newest revision in the database, and the number of its versions.
    pub revision: Revision,
    pub versions: u64,
    /// The last early entry.
    pub(super) early_end: RaftIndex,
    /// Early entries may have created the revisions up to this one.
    pub(super) early_revision: Revision,
    pub(super) alignment: Alignment,
    pub(super) needed: NeededKeys,
    is_outdated: Cell<bool>,
}

impl EtcdSource {
    /// # Errors
    /// [`ReadError`]. Damage is no error.
    pub fn open(files: EtcdFiles, damage: &DamageList) -> Result<Rc<Self>, ReadError> {
        // The database comes first, so that the log of a running etcd has all its entries.
        let mut source = Self {
            database: files.open_database(damage)?.map(Rc::new),
            files,
            damage: damage.clone(),
            start: RaftIndex::ZERO,
            last: RaftIndex::ZERO,
            gaps: Vec::new(),
            begins_with_cluster: false,
            is_alone: false,
            has_alarms: false,
            has_corrupt_alarm: false,
            torn_end: None,
            last_member_change: RaftIndex::ZERO,
            revision: FIRST_REVISION,
            versions: 0,
            early_end: RaftIndex::new(u64::MAX),
            early_revision: Revision::ZERO,
            alignment: Alignment::default(),
            needed: NeededKeys::new(),
            is_outdated: Cell::new(false),
        };

        let mut fingerprints = Fingerprints::default();
        source.read_log(&mut fingerprints)?;
        source.read_database(fingerprints)?;
        Ok(Rc::new(source))
    }

    fn read_log(&mut self, fingerprints: &mut Fingerprints) -> Result<(), ReadError> {
        let mut entries = LogEntries::new(&self.files, &self.damage);
        while let Some(next) = entries.take(self.applied())? {
            self.add_entry(&next, fingerprints);
        }

        self.torn_end = entries.torn_end();
        self.begins_with_cluster =
            self.start == RaftIndex::ZERO && self.last > self.start && !entries.begins_with_snapshot;
        let has_one_member =
            self.database.as_ref().map_or(self.begins_with_cluster, |database| database.head.members.len() == 1);
        self.is_alone = has_one_member
            && self.last_member_change <= self.applied().max(RaftIndex::new(1))
            && entries.waiting().iter().all(|waiting| waiting.entry.kind == EntryKind::Normal);
        if self.is_alone {
            entries.waiting().iter().for_each(|waiting| self.add_entry(waiting, fingerprints));
        }

        if self.last > self.start && self.last < self.applied() {
            self.gaps.push((self.last.next(), self.applied()));
        }
        Ok(())
    }

    fn add_entry(&mut self, LogEntry { entry, .. }: &LogEntry, fingerprints: &mut Fingerprints) {
        let before = RaftIndex::new(entry.index.get() - 1);
        match std::mem::replace(&mut self.last, entry.index) {
            RaftIndex::ZERO => self.start = before,
            last if last < before => self.gaps.push((last.next(), before)),
            _ => {}
        }

        match request_of(entry.as_ref()) {
            Some(Request::Write(write)) if entry.index > self.applied() => self.needed.add_write(&write),
            Some(Request::Write(write)) => {
                Writes::of(&write, &mut |compare| {
                    self.needed.add(compare.range);
                    None
                });
                fingerprints.add_request(entry.index, &write);
            }
            Some(Request::Alarm { kind, .. }) => {
                self.has_alarms = true;
                self.has_corrupt_alarm |= kind == CORRUPT;
            }
            None if entry.kind != EntryKind::Normal => self.last_member_change = entry.index,
            _ => {}
        }
    }

    fn read_database(&mut self, mut fingerprints: Fingerprints) -> Result<(), ReadError> {
        let Some(database) = self.database.clone() else { return Ok(()) };
        let (compacted, applied) = (self.compacted(), self.applied());
        let entries = if self.last > self.start { applied.get().saturating_sub(self.start.get()) as usize } else { 0 };

        let (mut versions, mut first) = (StoredVersions::new(&database), None);
        while let Some(version) = versions.next_until(REVISION_LIMIT)? {
            let record = version.record();
            self.versions += 1;
            if record.version != 1 && record.mod_revision >= database.head.swept {
                self.needed.add(KeyRange::one(record.key));
            }
            if record.mod_revision > self.revision && record.mod_revision >= compacted {
                self.revision = record.mod_revision;
                first = first.or(Some(self.revision).filter(|revision| *revision > compacted));
                fingerprints.add_revision(&record, entries);
            }
        }
        self.revision = self.revision.max(compacted);

        // A complete log has all that the damage has taken.
        if database.is_damaged() && self.begins_with_cluster && self.gaps.is_empty() {
            self.database = None;
            return Ok(());
        }

        self.alignment = fingerprints.align(self.start, applied, &Vec::from_iter(self.gaps.iter().map(|gap| gap.0)));
        self.early_end = match (self.alignment.deadline(compacted), first.map(|first| self.alignment.deadline(first))) {
            (last, _) if last.is_paired => last.entry,
            (_, Some(first)) => RaftIndex::new(first.entry.get() - u64::from(first.is_paired)),
            (_, None) => applied,
        };
        self.early_revision = self.alignment.reachable(self.early_end);
        Ok(())
    }

    /// The last entry in the database.
    #[must_use]
    pub fn applied(&self) -> RaftIndex {
        self.database.as_ref().map_or(RaftIndex::ZERO, |database| database.head.applied)
    }

    /// The oldest revision that the database has completely.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.database.as_ref().map_or(REVISION_LIMIT, |database| database.head.compacted.max(FIRST_REVISION))
    }

    /// Whether a running etcd has removed something that was needed. The files must then be opened again.
    pub fn is_outdated(&self) -> bool {
        self.is_outdated.get()
    }

    pub(super) fn failed(&self, error: ReadError) -> HistoryError {
        self.is_outdated.set(self.is_outdated() || matches!(error, ReadError::Outdated));
        failure(error)
    }

    /// Checks that no value was missing only because etcd is running.
    ///
    /// # Errors
    /// [`HistoryError::State`].
    pub fn check(&self) -> Result<(), HistoryError> {
        if self.is_outdated() { Err(failure(ReadError::Outdated)) } else { Ok(()) }
    }

    /// Rejects times, and revisions that are known to be missing.
    ///
    /// # Errors
    /// [`HistoryError::State`].
    pub fn check_moment(&self, point: PointInTime) -> Result<(), HistoryError> {
        match point {
            PointInTime::Time(_) => {
                Err(failure("etcd's files have no times: give rev:N or raft:N, as `ringwal log` shows them"))
            }
            PointInTime::Revision(revision) if revision < self.compacted() && !self.begins_with_cluster => {
                Err(self.lacks(point))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn lacks(&self, point: PointInTime) -> HistoryError {
        let hint = match point {
            PointInTime::Index(index) => format!(". {index} is an index of API 2: for a revision, write rev:{index}"),
            _ => String::new(),
        };
        failure(format!("the files don't have the state at this moment: {}{hint}", self.extent()))
    }

    /// Describes what the files cover.
    #[must_use]
    pub fn extent(&self) -> String {
        let mut parts = Vec::new();
        if self.database.is_some() {
            parts.push(format!("etcd's database has rev:{} to rev:{}", self.compacted(), self.revision));
        }

        let early_end = self.early_end.min(self.last);
        if self.last > self.start {
            let missing: u64 =
                self.gaps.iter().filter(|gap| gap.1 < self.last).map(|gap| gap.1.steps_since(gap.0) + 1).sum();
            let lack = if missing > 0 { format!(", except for {missing} of them") } else { String::new() };
            parts.push(format!("etcd's log has raft:{} to raft:{}{lack}", self.start.next(), self.last));
        }
        if self.begins_with_cluster {
            parts.push("the log begins with the cluster".to_owned());
        } else if early_end > self.start {
            parts.push(format!("the entries up to raft:{early_end} are only requests, whose moments are raft:N"));
        }

        parts.extend(self.torn_end.map(|at| format!("the last record, at byte {at}, is incomplete, as after a crash")));
        parts.push("etcd records no times and no addresses of clients".to_owned());
        parts.join("; ")
    }
}
