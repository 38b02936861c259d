//! What a page of a plan needs of the earlier state.

use std::collections::{BTreeMap, BTreeSet};

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::FsMedium;
use ringd_values::undo::{PastKeys, is_unfinished_job, may_be_job, related_prefixes};
use serde_json::{Map, Value};

use super::PlanView;
use super::candidates::Candidates;
use crate::history::change::ApiVersion;
use crate::history::past_keys::{PastKeysQuery, PastState};
use crate::history::replay::{HistoryError, HistoryStart, IsWanted, LogHistory, PointInTime, ReadValue};
use crate::history::select::with_prefix_range;
use crate::v3::KeyValue;

pub struct PastPage<'a> {
    pub(super) query: &'a PastKeysQuery,
    pub(super) view: &'a dyn PlanView,
    pub(super) candidates: Candidates,
    /// The fields of the last line that describe the moment.
    pub(super) end: Map<String, Value>,
    /// Other objects on which the candidates depend.
    related: BTreeMap<Vec<u8>, KeyValue>,
    finished_jobs: BTreeMap<Vec<u8>, Vec<u8>>,
    read_value: Option<ReadValue>,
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
        let PastState { mut history, apis, revision, at } = PastState::open(dirs, bounds, query, is_wanted)?;
        let past = history.replay();

        let mut candidates = Candidates::after(query.page.as_ref().and_then(|page| page.after.clone()));
        if apis.v2 {
            candidates.add_v2(&past.machine, query, &view.options());
        }
        if apis.v3 {
            candidates.add_v3(&past.machine, revision, query, view);
        }

        let v3_keys = candidates.keys.keys().filter(|at| at.api == ApiVersion::V3);
        let mut related = BTreeMap::new();
        for prefix in BTreeSet::from_iter(v3_keys.flat_map(|at| related_prefixes(&at.key))) {
            with_prefix_range(&prefix, |range| {
                past.machine.mvcc.visit_at(&range, revision, |kv| {
                    related.insert(kv.key().to_vec(), kv.clone());
                    true
                });
            });
        }

        // An age would mean another moment for each page.
        let moment = match query.at {
            PointInTime::Index(index) => index.to_string(),
            PointInTime::Revision(revision) => format!("rev:{revision}"),
            PointInTime::Raft(_) | PointInTime::Time(_) => format!("raft:{}", past.machine.applied),
        };
        let fields = [("end", true.into()), ("at", at), ("moment", moment.into()), ("apis", apis.numbers().into())];
        let end = fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();

        let (finished_jobs, read_value) = (BTreeMap::new(), past.value_reader());
        let mut page = Self { query, view, candidates, end, related, finished_jobs, read_value };
        page.follow_jobs(&mut history, bounds.1, is_wanted)?;
        Ok(page)
    }

    /// Continues the replay until each Job among the candidates has finished, or was deleted.
    fn follow_jobs(
        &mut self,
        history: &mut LogHistory<FsMedium>,
        newest: RaftIndex,
        is_wanted: &IsWanted,
    ) -> Result<(), HistoryError> {
        let jobs = self.candidates.keys.iter().filter(|(at, _)| at.api == ApiVersion::V3 && may_be_job(&at.key));
        let versions = jobs.filter_map(|(_, version)| version.stored.as_ref());
        let unfinished = versions.filter(|kv| self.value(kv).is_some_and(|value| is_unfinished_job(&value)));
        let mut running = Vec::from_iter(unfinished.cloned());

        while !running.is_empty() {
            let replay = history.replay();
            running.retain_mut(|job| {
                let latest = replay.machine.mvcc.get(job.key(), replay.machine.mvcc.revision());
                let Some(latest) = latest.filter(|kv| kv.parts().create_revision == job.parts().create_revision) else {
                    return false;
                };
                if latest.parts().mod_revision == job.parts().mod_revision {
                    return true;
                }

                *job = latest.clone();
                let finished = replay.with_value(latest).ok().filter(|kv| !is_unfinished_job(kv.parts().value));
                self.finished_jobs.extend(finished.iter().map(|kv| (kv.key().to_vec(), kv.parts().value.to_vec())));
                finished.is_none()
            });

            // Only a change of a Job is worth another look.
            loop {
                match history.next(Some(PointInTime::Raft(newest))) {
                    _ if !is_wanted() => return Err(HistoryError::Unwanted),
                    Ok(Some(step)) if step.done.changes.iter().any(|change| may_be_job(change.kv.key())) => break,
                    Ok(Some(_)) if !running.is_empty() => {}
                    Ok(_) | Err(HistoryError::Missed(_)) => return Ok(()),
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// `None` if the value is damaged.
    pub(super) fn value(&self, kv: &KeyValue) -> Option<Vec<u8>> {
        let whole = if kv.is_in_memory() { kv.clone() } else { self.read_value.as_ref()?(kv)? };
        Some(whole.parts().value.to_vec())
    }
}

impl PastKeys for PastPage<'_> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        Some(self.value(self.related.get(key)?).unwrap_or_default())
    }

    fn is_selected(&self, key: &[u8]) -> bool {
        let is_in_query =
            if self.query.page.is_some() { key.starts_with(&self.query.key) } else { key == self.query.key };
        is_in_query && self.view.selects(key)
    }

    fn finished_job(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.finished_jobs.get(key).cloned()
    }
}
