//! Finds the keys that were deleted in a range of changes. Each returns as it was before its first deletion in the range began.

use std::collections::BTreeMap;

use ringd_storage::ids::{EtcdIndex, RaftIndex, Revision, UnixNanos};
use ringd_values::objects::{Object, begins_deletion, has_deletion_begun};

use super::PlanOptions;
use super::selection::{Keys, Selection};
use crate::history::past_keys::PastKeysQuery;
use crate::history::replay::{History, HistoryError, IsWanted, PointInTime, ReplayedEntry};
use crate::history::search::{ApiSet, is_itself};
use crate::history::select::is_below;

/// The time in which the garbage collector deletes the dependents of a removed owner.
const COLLECTION_NANOS: u64 = 2_000_000_000;

impl PlanOptions {
    /// Makes the plan undo the deletions of a range, which includes both ends. Sets the moment of `query`.
    ///
    /// # Errors
    /// A message that names the wrong end.
    pub fn select_range(
        &mut self,
        query: &mut PastKeysQuery,
        since: PointInTime,
        until: Option<PointInTime>,
    ) -> Result<(), String> {
        let until = until.unwrap_or(PointInTime::Time(UnixNanos::MAX));
        for (name, at) in [("since", since), ("until", until)] {
            query.at = at;
            query.check_moment().map_err(|why| why.replacen("at", name, 1))?;
        }

        let is_reversed = match (since, until) {
            (PointInTime::Index(since), PointInTime::Index(until)) => since > until,
            (PointInTime::Revision(since), PointInTime::Revision(until)) => since > until,
            (PointInTime::Raft(since), PointInTime::Raft(until)) => since > until,
            (PointInTime::Time(since), PointInTime::Time(until)) => since > until,
            _ => false,
        };
        if is_reversed {
            return Err("until is before since: swap them".to_owned());
        }

        (query.at, self.until, self.undoes_deletion) = (moment_before(since), Some(until), true);
        Ok(())
    }
}

/// The state before the first change of a range.
fn moment_before(since: PointInTime) -> PointInTime {
    match since {
        PointInTime::Index(index) => PointInTime::Index(EtcdIndex::new(index.get().saturating_sub(1))),
        // The empty store has revision 1.
        PointInTime::Revision(revision) => PointInTime::Revision(Revision::new(revision.get().max(2) - 1)),
        PointInTime::Raft(index) => PointInTime::Raft(RaftIndex::new(index.get().saturating_sub(1))),
        PointInTime::Time(time) => PointInTime::Time(UnixNanos::new(time.get().saturating_sub(1))),
    }
}

/// The committed entries after a state.
pub(super) struct Entries<'h> {
    pub history: &'h mut dyn History,
    pub newest: RaftIndex,
    pub is_wanted: &'h IsWanted,
}

impl Entries<'_> {
    /// Fails at a gap, because the result would silently lack its changes.
    pub fn next(&mut self, until: Option<PointInTime>) -> Result<Option<ReplayedEntry>, HistoryError> {
        let applied = self.history.replay().machine.applied;
        if !(self.is_wanted)() {
            return Err(HistoryError::Unwanted);
        }
        if applied >= self.newest {
            return Ok(None);
        }

        let step = self.history.next(until)?;
        match Some(self.history.last_start()).filter(|start| start.after > applied) {
            Some(start) => Err(HistoryError::Missed(start.after)),
            None => Ok(step),
        }
    }

    /// The v3 keys before the last entry, which has changed some.
    fn keys_before(&mut self) -> Keys<'_> {
        let replay = self.history.replay();
        Keys(replay, Revision::new(replay.machine.mvcc.revision().get() - 1))
    }
}

/// The paths of the v2 API that were removed, by the entry before their removal.
pub(super) type Removals = BTreeMap<RaftIndex, Vec<Vec<u8>>>;

impl Selection<'_> {
    /// Adds the deleted v3 keys. The events of the v2 API lack the content of directories, so [`Self::add_removed`] has to follow.
    pub fn add_range(
        &mut self,
        entries: &mut Entries<'_>,
        until: PointInTime,
        apis: ApiSet,
    ) -> Result<Removals, HistoryError> {
        // The encrypted objects before their first change that may have been the beginning of their deletion.
        let mut encrypted = BTreeMap::new();
        let mut removals = Removals::new();

        while let Some(step) = entries.next(Some(until))? {
            for event in step.done.events.iter().filter(|event| apis.v2 && event.action.removes()) {
                if let Some(path) = self.selected_part(event.key()) {
                    removals.entry(RaftIndex::new(step.index().get() - 1)).or_default().push(path);
                }
            }

            for change in step.done.changes.iter().filter(|_| apis.v3) {
                let Some(before) = &change.prev else { continue };
                let (key, after) = (before.key(), self.value(&change.kv).unwrap_or_default());
                if !change.deleted {
                    match Object::read(key, &after) {
                        Some(object) if object.may_hide_mark() || object.is_opaque() && self.is_dependent(&object) => {
                            encrypted.entry(key.to_vec()).or_insert_with(|| before.clone());
                            continue;
                        }
                        Some(_) if begins_deletion(&self.value(before).unwrap_or_default(), Some(&after)) => {}
                        _ => continue,
                    }
                }

                let first = encrypted.remove(key);
                let before = first.as_ref().unwrap_or(before);
                let is_dependent =
                    |value: Vec<u8>| Object::read(key, &value).is_some_and(|object| self.is_dependent(&object));
                if self.selects(before) || self.admits(key) && self.value(before).is_some_and(is_dependent) {
                    self.older.extend(first.is_some().then(|| key.to_vec()));
                    self.add_deleted(before, entries.keys_before());
                }
            }
        }
        Ok(removals)
    }

    /// The part of a removed v2 path that the query selects.
    fn selected_part(&self, removed: &[u8]) -> Option<Vec<u8>> {
        let given = &self.query.key;
        if removed == given || is_itself(given, removed) || is_below(given, removed) {
            return Some(given.clone());
        }
        (self.query.page.is_some() && is_below(removed, given.strip_suffix(b"/").unwrap_or(given)))
            .then(|| removed.to_vec())
    }

    /// Adds the removed v2 keys. `entries` begin before the range again.
    pub fn add_removed(&mut self, entries: &mut Entries<'_>, removals: Removals) -> Result<(), HistoryError> {
        for (before, paths) in removals {
            while entries.next(Some(PointInTime::Raft(before)))?.is_some() {}
            for key in paths {
                let part = PastKeysQuery { key, ..self.query.clone() };
                self.candidates.add_v2(&entries.history.replay().machine, &part, &self.options);
            }
        }
        Ok(())
    }

    /// Adds the encrypted objects that were deleted together with the custom resource of the query. Their owners can't be read, and
    /// without its Secrets, an operator makes new passwords.
    pub fn add_collected(&mut self, entries: &mut Entries<'_>) -> Result<(), HistoryError> {
        let (key, mvcc) = (&self.query.key, &entries.history.replay().machine.mvcc);
        let value = mvcc.get(key, mvcc.revision()).and_then(|kv| self.value(kv)).unwrap_or_default();
        let Some(owner) = Object::read(key, &value).filter(|owner| owner.key.group().is_some()) else { return Ok(()) };
        let is_near = |other: &Object<'_>| {
            other.key.root == owner.key.root && owner.key.namespace.is_none_or(|name| other.key.namespace == Some(name))
        };

        // The time runs from the last step of the owner's deletion.
        let (mut end, mut has_ended) = (None::<UnixNanos>, false);
        while let Some(step) = entries.next(end.filter(|_| has_ended).map(PointInTime::Time))? {
            // etcd's entries have no time.
            let (Some(now), changes) = (step.asked_at(), &step.done.changes) else { continue };
            if let Some(own) = changes.iter().find(|change| !has_ended && change.kv.key() == key) {
                let is_marked = self.value(&own.kv).is_some_and(|value| has_deletion_begun(&value));
                if own.deleted || is_marked {
                    end = Some(UnixNanos::new(now.get() + COLLECTION_NANOS));
                }
                has_ended = end.is_some() && !is_marked;
            }

            let deleted = changes.iter().filter(|change| change.deleted && end.is_some_and(|end| now <= end));
            for before in deleted.filter_map(|change| change.prev.as_ref()) {
                let value = self.value(before).filter(|_| self.admits(before.key())).unwrap_or_default();
                if Object::read(before.key(), &value).is_some_and(|object| object.is_opaque() && is_near(&object)) {
                    self.add_deleted(before, entries.keys_before());
                }
            }
        }
        Ok(())
    }
}
