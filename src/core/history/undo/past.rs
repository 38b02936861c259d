//! Reads what a page of a plan needs of the history.

use std::collections::{BTreeMap, BTreeSet};

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::{RaftIndex, UnixNanos};
use ringd_values::objects::{Work, has_deletion_begun};
use serde_json::{Map, Value};

use super::PlanView;
use super::candidates::Version;
use super::range::{Entries, Removals};
use super::selection::{Keys, Selection};
use crate::history::past_keys::{PastKeysQuery, PastState, state_at};
use crate::history::replay::{HistoryError, HistoryStart, IsWanted, PointInTime, Replay};
use crate::history::search::ApiSet;

pub struct PastPage<'a> {
    pub(super) selection: Selection<'a>,
    /// The fields of the last line that describe the moments.
    pub(super) end: Map<String, Value>,
}

impl<'a> PastPage<'a> {
    /// `bounds` are the end of the erased history and the last entry that is known to be committed.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub fn read(
        dirs: &ReadOnlyDirs,
        bounds: (HistoryStart, RaftIndex),
        query: &'a PastKeysQuery,
        view: &'a dyn PlanView,
        is_wanted: &IsWanted,
    ) -> Result<Self, HistoryError> {
        Self::read_with(&|| PastState::open(dirs, bounds, query, is_wanted), bounds.1, query, view, is_wanted)
    }

    /// Like [`PastPage::read`], for files that may end before the present.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub fn read_archive(
        dirs: &ReadOnlyDirs,
        bounds: (HistoryStart, RaftIndex),
        query: &'a PastKeysQuery,
        view: &'a dyn PlanView,
        is_wanted: &IsWanted,
    ) -> Result<Self, HistoryError> {
        let mut page = Self::read(dirs, bounds, query, view, is_wanted)?;
        let mut last = state_at(dirs, bounds, PointInTime::Time(UnixNanos::MAX), is_wanted).ok();
        page.selection.add_last_state(last.as_mut().map(|(history, _)| &*history.replay()));
        Ok(page)
    }

    /// `open` returns the state at the moment of the query.
    pub(super) fn read_with(
        open: &dyn Fn() -> Result<PastState, HistoryError>,
        newest: RaftIndex,
        query: &'a PastKeysQuery,
        view: &'a dyn PlanView,
        is_wanted: &IsWanted,
    ) -> Result<Self, HistoryError> {
        let PastState { mut history, apis, mut revision, at } = open()?;
        let mut selection = Selection::new(query, view, history.replay());

        // An age would mean another moment for each page.
        let moment = match query.at {
            PointInTime::Index(index) => index.to_string(),
            PointInTime::Revision(revision) => format!("rev:{revision}"),
            PointInTime::Raft(_) | PointInTime::Time(_) => format!("raft:{}", history.replay().machine.applied),
        };
        let mut fields =
            vec![("end", true.into()), ("at", at), ("moment", moment.into()), ("apis", apis.numbers().into())];

        let mut entries = Entries { history: &mut *history, newest, is_wanted };
        let mut removals = Removals::new();
        if let Some(until) = selection.options.until {
            // A snapshot has earlier revisions, but not the changes between them.
            if revision != entries.history.replay().machine.mvcc.revision() {
                return Err(HistoryError::Before(entries.history.last_start()));
            }
            fields.push(("since", change_number(entries.history.replay(), apis, 1)));
            removals = selection.add_range(&mut entries, until, apis)?;
            fields.push(("until", change_number(entries.history.replay(), apis, 0)));
            revision = entries.history.replay().machine.mvcc.revision();
        } else {
            let past = entries.history.replay();
            if apis.v2 {
                selection.candidates.add_v2(&past.machine, query, &selection.options);
            }
            if apis.v3 {
                selection.add_state(Keys(past, revision));
            }
        }
        selection.add_dependents(Keys(entries.history.replay(), revision), is_wanted)?;

        let has_gap = revision != entries.history.replay().machine.mvcc.revision();
        match follow(&mut selection, &mut entries, has_gap) {
            Ok(()) | Err(HistoryError::Missed(_)) => drop(history),
            Err(error) => return Err(error),
        }
        if !removals.is_empty() {
            selection.add_removed(&mut Entries { history: &mut *open()?.history, newest, is_wanted }, removals)?;
        }
        Ok(Self { selection, end: fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect() })
    }
}

/// The moment of the last change of a state, or of the one that is `ahead` of it.
pub(super) fn change_number(replay: &Replay, apis: ApiSet, ahead: u64) -> Value {
    match (apis.v2, apis.v3) {
        (true, false) if let Some(index) = replay.index() => (index.get() + ahead).to_string().into(),
        (false, true) if let Some(revision) = replay.revision() => format!("rev:{}", revision.get() + ahead).into(),
        _ => format!("raft:{}", replay.machine.applied.get() + ahead).into(),
    }
}

/// Continues the replay for what only later changes can tell. `has_gap` says that it stands after the moment.
fn follow(selection: &mut Selection<'_>, entries: &mut Entries<'_>, has_gap: bool) -> Result<(), HistoryError> {
    let options = &selection.options;
    if selection.query.page.is_none()
        && options.until.is_none()
        && options.undoes_deletion
        && options.dependents_within.is_some()
    {
        selection.add_collected(entries)?;
    }

    // A workload counts as outdated until its deletion shows that its state has lasted.
    let (mvcc, mut followed, mut changed) = (&entries.history.replay().machine.mvcc, BTreeMap::new(), Vec::new());
    let mut outdated = BTreeSet::new();
    for kv in selection.objects() {
        let work = Work::of(kv.key(), || selection.value(kv).unwrap_or_default());
        let Some(work) = work.filter(|work| work.hazard().is_some()) else { continue };

        let latest = mvcc.get(kv.key(), mvcc.revision());
        let latest = latest.filter(|latest| Version::of_key(latest).created == Version::of_key(kv).created);
        if latest.is_some() || has_gap {
            outdated.insert(kv.key().to_vec());
        }
        if let Some(latest) = latest {
            followed.insert(kv.key().to_vec(), work);
            changed.push(latest.clone());
        }
    }
    selection.outdated = outdated;

    loop {
        for kv in changed {
            let value = selection.value(&kv).unwrap_or_default();
            let is_deleted = value.is_empty() || has_deletion_begun(&value);
            let Some((earlier, work)) = followed.get(kv.key()).zip(Work::of(kv.key(), || value)) else { continue };
            if !is_deleted && !earlier.is_outdated_by(&work) {
                continue;
            }

            followed.remove(kv.key());
            if is_deleted {
                selection.outdated.remove(kv.key());
            } else if work == Work::FinishedJob && !selection.options.is_exact {
                selection.replace(kv);
            }
        }

        let Some(step) = (if followed.is_empty() { None } else { entries.next(None)? }) else { return Ok(()) };
        let versions = step.done.changes.into_iter().map(|change| change.kv);
        changed = versions.filter(|kv| followed.contains_key(kv.key())).collect();
    }
}
