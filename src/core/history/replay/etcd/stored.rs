//! Takes changes from etcd's database, and finds the entries that have made them.

use ringd_storage::etcd::inspect::{REVISION_LIMIT, ReadError, StoredVersion, StoredVersions};
use ringd_storage::etcd::schema::VersionKey;
use ringd_storage::ids::{LeaseId, RaftIndex, Revision};
use ringd_storage::payload::codec;
use ringd_storage::payload::detached::{LOCATION_BYTES, ValueLocation};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::v3::{RevisionsRecord, Write};

use super::alignment::{Alignment, Deadline};
use super::history::{EtcdHistory, Stage};
use super::source::{EtcdSource, FIRST_REVISION};
use crate::history::replay::requests::{NO_FILE, undecided, unknown_version};
use crate::history::replay::writes::{COMPARE_FAILED, KeyWrite, Writes, command_of, key_request};
use crate::history::replay::{Basis, EntryChanges, watch_all};
use crate::raft::entries::Entry;
use crate::v3::{Event, KeyValue, Mvcc, MvccLoader};

/// Marks the location of a value in the database. A running etcd moves pages, so `offset` is the revision of the version, and the
/// rest of `file` its number in the revision.
const IN_DATABASE: u32 = 1 << 31;

/// The revisions of the database that are still to come.
pub(super) struct Upcoming {
    versions: StoredVersions,
    /// The versions of the next revision.
    next: Vec<StoredVersion>,
    /// The last entry when that revision became the next one.
    since: RaftIndex,
    /// The first passed entry that may have created the revision.
    candidate: Option<RaftIndex>,
    /// Early entries may have created the revisions up to this one.
    early_revision: Revision,
    /// Whether entries were missing since the first revision.
    pub follows_gap: bool,
}

impl Upcoming {
    /// Whether a passed entry may have created the next revision already.
    pub fn is_ambiguous(&self) -> bool {
        self.candidate.is_some() || self.next.first().is_some_and(|next| next.at.revision <= self.early_revision)
    }

    /// Returns the next revision, and reads the one after it. `applied` is the last entry.
    fn advance(&mut self, alignment: &Alignment, applied: RaftIndex) -> Result<Vec<StoredVersion>, ReadError> {
        let taken = std::mem::take(&mut self.next);
        while let Some(version) =
            self.versions.next_until(self.next.first().map_or(REVISION_LIMIT, |first| first.at.revision))?
        {
            self.next.push(version);
        }

        let after = self.candidate.unwrap_or(std::mem::replace(&mut self.since, applied));
        self.candidate = self.next.first().and_then(|next| alignment.first_request(&next.record(), after, applied));
        Ok(taken)
    }
}

impl EtcdSource {
    pub(super) fn read_value(&self, kv: &KeyValue) -> Option<KeyValue> {
        let location = kv.location().filter(|location| location.file != NO_FILE)?;
        let value = match location.file.checked_sub(IN_DATABASE) {
            Some(sub) => {
                let at = VersionKey { revision: Revision::new(location.offset), sub: sub.into(), is_deletion: false };
                self.database.as_ref()?.value(at, |value| location.is_of(value))
            }
            None => self.files.read_value(location).map(Some),
        };
        kv.with_value(&value.map_err(|error| self.failed(error)).ok()??)
    }
}

/// A key space at its compacted revision, with the leases and users in `items`.
pub(super) fn without_keys(compacted: Revision, items: &[(Vec<u8>, Vec<u8>)]) -> Result<Mvcc, String> {
    let (mut loader, mut revisions) = (MvccLoader::new(0), Vec::new());
    codec::encode_into(&RevisionsRecord { revision: compacted.max(FIRST_REVISION), compacted }, &mut revisions);
    loader.item(&[ItemClass::Revisions as u8], &revisions)?;
    items.iter().try_for_each(|(key, value)| loader.item(key, value).map(drop))?;
    loader.finish()
}

impl EtcdHistory {
    /// Replaces the v3 key space by one without keys, which has the leases and users of the database.
    pub(super) fn clear_keys(&mut self) {
        let Some(database) = &self.source.database else { return };
        let loaded = without_keys(database.head.compacted, &database.head.items);

        let replay = &mut self.replay;
        replay.machine.mvcc = loaded.inspect_err(|why| database.report(0, why)).unwrap_or_else(|_| Mvcc::new(0));
        (replay.watcher, replay.inference) = (watch_all(&mut replay.machine.mvcc), None);
    }

    /// Ends the early stage with the state at a revision.
    pub(super) fn begin_stored(&mut self, revision: Revision) -> Result<(), ReadError> {
        let (since, early_revision) =
            (self.replay.machine.applied, self.replay.revision().unwrap_or(self.source.early_revision));
        self.clear_keys();

        let mut versions = StoredVersions::new(self.source.database.as_ref().expect("the stage needs a database"));
        while let Some(version) = versions.next_until(revision)? {
            self.store(&version);
        }
        self.replay.machine.mvcc.move_to(revision);

        let mut upcoming =
            Upcoming { versions, next: Vec::new(), since, candidate: None, early_revision, follows_gap: false };
        upcoming.advance(&self.source.alignment, since)?;
        self.stage = Stage::Stored(upcoming);
        Ok(())
    }

    /// Adds a version to the state, if anybody needs it. Returns the version before it.
    pub(super) fn store(&mut self, version: &StoredVersion) -> Option<KeyValue> {
        let (VersionKey { revision, sub, is_deletion }, record) = (version.at, version.record());
        let mvcc = &mut self.replay.machine.mvcc;
        if mvcc.revision() != revision {
            mvcc.move_to(revision);
        }

        let is_kept = !is_deletion && ((self.wanted)(&record) || self.source.needed.contains(&record));
        let location = || ValueLocation::new(IN_DATABASE + sub as u32, revision.get(), record.value);
        mvcc.record(
            record.key,
            is_kept.then(|| KeyValue::of_parts(&record, (record.value.len() > LOCATION_BYTES).then(location))),
        )
    }

    /// `None` after the last stored revision.
    pub(super) fn deadline(&self) -> Option<Deadline> {
        let Stage::Stored(upcoming) = &self.stage else { return None };
        Some(self.source.alignment.deadline(upcoming.next.first()?.at.revision))
    }

    pub(super) fn take_revision(&mut self) -> Result<EntryChanges, ReadError> {
        let Stage::Stored(upcoming) = &mut self.stage else { unreachable!("a revision has a deadline") };
        let changes =
            upcoming.advance(&self.source.alignment, self.replay.machine.applied)?.into_iter().map(|version| {
                let (prev, record) = (self.store(&version), version.record());
                let prev = prev.or_else(|| (record.version != 1).then(|| unknown_version(record.key)));
                Event { deleted: version.at.is_deletion, kv: KeyValue::of_parts(&record, None), prev }
            });
        Ok(EntryChanges { changes: changes.collect(), ..EntryChanges::default() })
    }

    /// Finds the result of an entry that the database contains.
    pub(super) fn take_stored_entry(&mut self, entry: &Entry) -> Result<(EntryChanges, Basis), ReadError> {
        let index = RaftIndex::new(entry.index);
        self.replay.machine.applied = index;

        let (command, deadline, source) = (command_of(entry), self.deadline(), &self.source);
        let Some((write, user)) = command.as_ref().and_then(key_request) else { return Ok(undecided(entry)) };
        let Stage::Stored(upcoming) = &mut self.stage else { unreachable!("the database has the entry") };
        let (writes, mvcc) = (Writes::of(write, &mut |compare| self.replay.holds(compare)), &self.replay.machine.mvcc);

        if let Some(deadline) = deadline
            && creates(write, &writes, &upcoming.next, mvcc)
        {
            // If etcd may have refused this request, an equal later one may have made the change.
            let may_be_refused = self.replay.may_be_denied(write, user)
                || writes.reads_revision
                || source.has_corrupt_alarm
                || writes.puts().any(|put| source.has_alarms || put.lease != LeaseId::NONE);
            let is_unsure = match deadline.is_paired {
                true => may_be_refused && index < deadline.entry,
                false => may_be_refused || upcoming.follows_gap,
            };
            let is_ambiguous = is_unsure || upcoming.is_ambiguous();
            upcoming.candidate.get_or_insert(index);
            return Ok(if is_ambiguous { undecided(entry) } else { (self.take_revision()?, Basis::Result) });
        }

        let has_all_revisions = match upcoming.next.first() {
            Some(next) => next.at.revision == mvcc.revision().next(),
            None => source.database.as_ref().is_some_and(|database| !database.is_damaged()),
        };
        let basis = match writes.puts().next() {
            _ if !has_all_revisions
                || upcoming.is_ambiguous()
                || deadline.is_some_and(|deadline| !deadline.is_paired) =>
            {
                return Ok(undecided(entry));
            }
            Some(_) => Basis::Refusal("the database doesn't have this change"),
            None if writes.has_failed => Basis::Refusal(COMPARE_FAILED),
            None => Basis::Result,
        };
        Ok((EntryChanges::default(), basis))
    }
}

/// Whether a request has the changes of a revision.
fn creates(write: &Write<'_>, writes: &Writes<'_>, revision: &[StoredVersion], before: &Mvcc) -> bool {
    let mut puts = writes.puts();
    let is_requested = |version: &StoredVersion| {
        let stored = version.record();
        match write {
            _ if !version.at.is_deletion => puts.next().is_some_and(|put| {
                let can_create = !put.ignore_value && !put.ignore_lease;
                put.key == stored.key
                    && (can_create || stored.version > 1)
                    && (put.ignore_value || put.value == stored.value)
                    && (put.ignore_lease || put.lease == stored.lease)
            }),
            Write::LeaseRevoke { id } if *id != LeaseId::NONE => {
                before.newest(stored.key).is_some_and(|kv| kv.parts().lease == *id)
            }
            _ => writes.list.iter().any(|write| matches!(write, KeyWrite::Delete(range) if range.contains(stored.key))),
        }
    };
    revision.iter().all(is_requested) && puts.next().is_none()
}
