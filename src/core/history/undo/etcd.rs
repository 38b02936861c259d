//! Plans from etcd's files.

use std::collections::BTreeMap;
use std::rc::Rc;

use ringd_storage::ids::RaftIndex;
use ringd_values::objects::{ObjectKey, has_deletion_begun};
use serde_json::{Map, Value, json};

use super::candidates::Version;
use super::past::change_number;
use super::{DeletionStarts, PastPage, PlanView, Present};
use crate::history::change::{ApiVersion, changes, put_text};
use crate::history::past_keys::{PastKeysQuery, PastState};
use crate::history::replay::etcd::{EtcdHistory, EtcdSource, Wanted};
use crate::history::replay::{Certainty, History as _, HistoryError, IsWanted};
use crate::history::search::{ApiSet, ChangeView as _};
use crate::history::select::{KeySelection, with_prefix_range};

impl<'a> PastPage<'a> {
    /// Like [`PastPage::read`], for etcd's files.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub fn read_etcd(
        source: &Rc<EtcdSource>,
        query: &'a PastKeysQuery,
        view: &'a dyn PlanView,
    ) -> Result<Self, HistoryError> {
        // The rules for one object read others.
        let prefix = query.key.clone();
        let wanted: Wanted =
            Rc::new(move |version| version.key.starts_with(&prefix) || ObjectKey::guess(version.key).is_some());

        let open = || {
            let mut history = EtcdHistory::at(source, Some(query.at), Rc::clone(&wanted))?;
            let replay = history.replay();
            if query.apis.v2 && replay.index().is_none() {
                let why = "the files don't have the keys of API 2 at this moment. For keys of API 3, set ETCDCTL_API=3";
                return Err(HistoryError::State(why.to_owned()));
            }

            let at = json!({"raft": replay.machine.applied, "index": replay.index(), "revision": replay.revision()});
            Ok(PastState { revision: replay.machine.mvcc.revision(), history: Box::new(history), apis: query.apis, at })
        };
        let mut page = Self::read_with(&open, RaftIndex::new(u64::MAX), query, view, &(Rc::new(|| true) as IsWanted))?;

        let mut last = EtcdHistory::at(source, None, wanted).ok();
        page.selection.add_last_state(last.as_mut().map(|history| &*history.replay()));
        Ok(page)
    }
}

impl EtcdSource {
    /// The moment of the last state.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub fn last_moment(self: &Rc<Self>, apis: ApiSet) -> Result<Value, HistoryError> {
        Ok(change_number(EtcdHistory::at(self, None, Rc::new(|_| false))?.replay(), apis, 0))
    }

    /// Finds the beginning of the last deletion of `key`, or with a suffix, of each key below `key` that ends so. A line has the
    /// `key`, and the moment `before` the deletion.
    ///
    /// A backup is older than the accident. So a key that has outlived the files counts as deleted after their last state. Its
    /// line has the field `outdated`.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub fn last_deletions(
        self: &Rc<Self>,
        (api, key): (ApiVersion, &[u8]),
        suffix: Option<&[u8]>,
        now: Option<&dyn Present>,
    ) -> Result<Vec<Value>, HistoryError> {
        let (first, last) = (key.to_vec(), suffix.map(<[u8]>::to_vec));
        let selects = Rc::new(move |key: &[u8]| {
            last.as_ref().map_or(key == first, |last| key.starts_with(&first) && key.ends_with(last))
        });
        let is_wanted = Rc::clone(&selects);
        let mut history = EtcdHistory::open(self, None, Rc::new(move |version| is_wanted(version.key)))?;

        let (mut selection, mut found) = (KeySelection::one(key, suffix.is_some()), BTreeMap::new());
        while let Some(mut step) = history.next(None)? {
            step.done.changes.retain(|event| selects(event.kv.key()));
            history.replay().read_values(&mut step);
            for change in changes(&step).into_iter().flat_map(|change| selection.filter(change)) {
                let is_start = DeletionStarts::default().keeps(&change)
                    || change.lacks_value() && change.value.is_some_and(has_deletion_begun);
                if is_start && change.api == Some(api) && selects(&change.key) {
                    found.insert(
                        change.key.to_vec(),
                        line(&change.key, change.moment_before(&step).into(), change.before.as_deref()),
                    );
                }
            }
        }

        let (replay, mut keys) = (history.replay(), vec![key.to_vec()]);
        with_prefix_range(key, |range| {
            replay.machine.mvcc.visit_at(&range, replay.machine.mvcc.revision(), |kv| {
                keys.extend(selects(kv.key()).then(|| kv.key().to_vec()));
                true
            });
        });
        for key in keys.into_iter().filter(|key| selects(key)) {
            let Some(Version { stored: Some(kv), created, .. }) = Version::find(&replay.machine, api, &key) else {
                continue;
            };
            let is_marked = replay.with_value(&kv).is_ok_and(|kv| has_deletion_begun(kv.parts().value));
            let is_alive = now.and_then(|now| now.find(api, &key)).is_some_and(|live| {
                (live.created == created || Certainty::of(&kv) > Certainty::Stored)
                    && !live.value.as_deref().is_some_and(has_deletion_begun)
            });
            if !found.contains_key(&key) || !is_marked && !is_alive {
                let apis = ApiSet { v2: api == ApiVersion::V2, v3: api == ApiVersion::V3 };
                let mut line = line(&key, change_number(replay, apis, 0), None);
                line["outdated"] = true.into();
                found.insert(key, line);
            }
        }
        Ok(found.into_values().collect())
    }
}

fn line(key: &[u8], before: Value, value: Option<&[u8]>) -> Value {
    let mut line = Map::from_iter([("before".to_owned(), before)]);
    put_text(&mut line, "key", key);
    value.into_iter().for_each(|value| put_text(&mut line, "prevValue", value));
    line.into()
}
