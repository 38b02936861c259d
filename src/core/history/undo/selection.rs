//! Collects the earlier keys that a restore is about: the selected ones, and the Kubernetes objects that go with them.

use std::collections::{BTreeMap, BTreeSet};

use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::KeyRange;
use ringd_values::objects::{Object, ObjectKey, belongs_to, has_deletion_begun, needed_key};
use ringd_values::undo::{CurrentKeys as _, Earlier, PastKeys, Role};

use super::candidates::{Candidates, Version};
use super::{PlanOptions, PlanView};
use crate::history::change::ApiVersion;
use crate::history::past_keys::{KeyCursor, PastKeysQuery};
use crate::history::replay::{Certainty, HistoryError, IsWanted, ReadValue, Replay};
use crate::history::select::with_prefix_range;
use crate::v3::KeyValue;

/// The v3 keys of a replay at one of its revisions.
#[derive(Clone, Copy)]
pub(super) struct Keys<'r>(pub &'r Replay, pub Revision);

impl<'r> Keys<'r> {
    fn get(self, key: &[u8]) -> Option<&'r KeyValue> {
        self.0.machine.mvcc.get(key, self.1)
    }

    fn visit(self, range: &KeyRange<'_>, mut visit: impl FnMut(&KeyValue)) {
        self.0.machine.mvcc.visit_at(range, self.1, |kv| {
            visit(kv);
            true
        });
    }
}

pub(super) struct Selection<'a> {
    pub query: &'a PastKeysQuery,
    pub view: &'a dyn PlanView,
    pub options: PlanOptions,
    /// The keys of one page.
    pub candidates: Candidates,
    /// The encrypted objects that return without their changes in the range.
    pub older: BTreeSet<Vec<u8>>,
    /// The workloads whose state has changed between the moment and their deletion, or may have.
    pub outdated: BTreeSet<Vec<u8>>,
    /// The keys that still exist at the end of the files, which therefore lack any later deletion.
    pub surviving: BTreeSet<KeyCursor>,
    /// The keys that may be objects. They are from all pages, because the rules for one object read others.
    objects: BTreeMap<Vec<u8>, (KeyValue, Role)>,
    /// The [IDs](Object::ids) of the deleted objects.
    deleted: BTreeSet<Vec<u8>>,
    /// The roots of the deleted objects, with the namespaces that can have dependents. `None` stands for all.
    affected: BTreeMap<String, BTreeSet<Option<String>>>,
    read_value: Option<ReadValue>,
}

impl<'a> Selection<'a> {
    pub fn new(query: &'a PastKeysQuery, view: &'a dyn PlanView, replay: &Replay) -> Self {
        let candidates = Candidates::after(query.page.as_ref().and_then(|page| page.after.clone()));
        let (older, outdated, surviving, objects, deleted, affected) = Default::default();
        Self {
            query,
            view,
            options: view.options(),
            candidates,
            older,
            outdated,
            surviving,
            objects,
            deleted,
            affected,
            read_value: replay.value_reader(),
        }
    }

    /// `None` if the value is damaged.
    pub fn value(&self, kv: &KeyValue) -> Option<Vec<u8>> {
        let whole = if kv.is_in_memory() { kv.clone() } else { self.read_value.as_ref()?(kv)? };
        Some(whole.parts().value.to_vec())
    }

    /// Whether the query and its filters select a version.
    pub fn selects(&self, kv: &KeyValue) -> bool {
        let (key, given) = (kv.key(), &self.query.key);
        let is_in_namespace = |name| belongs_to(key, &self.value(kv).unwrap_or_default(), given, name);
        (key == given || self.query.page.is_some() && key.starts_with(given))
            && self.view.selects(key)
            && self.options.namespace.as_deref().is_none_or(is_in_namespace)
    }

    /// Whether a key may join the restore because of another one.
    pub fn admits(&self, key: &[u8]) -> bool {
        self.options.dependents_within.as_ref().is_some_and(|prefix| key.starts_with(prefix))
            && !self.options.excludes(key)
    }

    /// Whether an object goes with one whose deletion is undone.
    pub fn is_dependent(&self, object: &Object<'_>) -> bool {
        object.causes().iter().any(|cause| self.deleted.contains(cause))
    }

    /// Adds all selected keys of a state.
    pub fn add_state(&mut self, keys: Keys<'_>) {
        let query = self.query;
        match query.page {
            Some(_) => with_prefix_range(&query.key, |range| {
                keys.visit(&range, |kv| {
                    if self.selects(kv) {
                        self.add(kv, Role::Selected, keys);
                    }
                });
            }),
            None => {
                if let Some(kv) = keys.get(&query.key).filter(|kv| self.selects(kv)) {
                    self.add_deleted(kv, keys);
                }
            }
        }
    }

    /// Adds a key whose dependents also belong to the restore.
    pub fn add_deleted(&mut self, kv: &KeyValue, keys: Keys<'_>) {
        let value = self.value(kv).unwrap_or_default();
        match Object::read(kv.key(), &value) {
            // Its dependents belong to an earlier deletion.
            Some(object) if !object.is_transient() && kv.key() != self.query.key && has_deletion_begun(&value) => {
                self.add(kv, Role::Selected, keys);
            }
            Some(object) if !object.is_transient() => {
                self.deleted.extend(object.ids());
                self.affected
                    .entry(object.key.root.to_owned())
                    .or_default()
                    .insert(object.key.scope().map(str::to_owned));
                self.add(kv, Role::Selected, keys);
            }
            // A long range has any number of these, and no rule for another key reads them.
            _ => self.add_candidate(kv),
        }
    }

    fn add_candidate(&mut self, kv: &KeyValue) {
        self.candidates.add(KeyCursor { key: kv.key().to_vec(), api: ApiVersion::V3 }, || Version::of_key(kv));
    }

    fn add(&mut self, kv: &KeyValue, role: Role, keys: Keys<'_>) {
        let key = kv.key();
        if self.objects.get(key).is_some_and(|(_, known)| *known >= role.min(Role::Needed)) {
            // A selected volume stays selected, whether its claim was added before it or after it.
            self.objects.entry(key.to_vec()).and_modify(|(_, known)| *known = role.max(*known));
            return;
        }
        if role != Role::Context {
            self.add_candidate(kv);
        }
        if ObjectKey::guess(key).is_none() {
            return;
        }

        self.objects.insert(key.to_vec(), (kv.clone(), role));
        if role == Role::Selected {
            let containers = ObjectKey::readings(key).flat_map(|key| key.containers());
            let cluster = ObjectKey::guess(key).map(|key| key.cluster_key());
            for context in containers.chain(cluster).filter_map(|key| keys.get(&key)) {
                self.add(context, Role::Context, keys);
            }
            if let Some(needed) = needed_key(key, || self.value(kv)).and_then(|key| keys.get(&key)) {
                self.add(needed, if self.admits(needed.key()) { Role::Needed } else { Role::Context }, keys);
            }
        }
    }

    /// Adds the objects of a state that Kubernetes deletes later, because of the deletions so far.
    pub fn add_dependents(&mut self, keys: Keys<'_>, is_wanted: &IsWanted) -> Result<(), HistoryError> {
        let mut by_cause = BTreeMap::<_, Vec<KeyValue>>::new();
        for (root, namespaces) in &self.affected {
            let is_affected = |key: &[u8]| {
                namespaces.contains(&None)
                    || ObjectKey::readings(key).any(|key| namespaces.contains(&key.namespace.map(str::to_owned)))
            };
            with_prefix_range(root.as_bytes(), |range| {
                keys.visit(&range, |kv| {
                    if self.admits(kv.key())
                        && is_affected(kv.key())
                        && is_wanted()
                        && let Some(value) = self.value(kv)
                        && let Some(object) = Object::read(kv.key(), &value)
                    {
                        object
                            .causes()
                            .into_iter()
                            .for_each(|cause| by_cause.entry(cause).or_default().push(kv.clone()));
                    }
                });
            });
        }

        while is_wanted() {
            let reached = Vec::from_iter(by_cause.extract_if(.., |cause, _| self.deleted.contains(cause)));
            if reached.is_empty() {
                return Ok(());
            }
            reached.iter().flat_map(|(_, dependents)| dependents).for_each(|kv| self.add_deleted(kv, keys));
        }
        Err(HistoryError::Unwanted)
    }

    /// The objects that may return.
    pub fn objects(&self) -> impl Iterator<Item = &KeyValue> {
        self.objects.values().filter(|(_, role)| *role != Role::Context).map(|(kv, _)| kv)
    }

    /// Notes what the last state of files says about the selected keys. Without that state, all keys may have survived.
    pub fn add_last_state(&mut self, last: Option<&Replay>) {
        let objects = self.objects().map(|kv| KeyCursor { key: kv.key().to_vec(), api: ApiVersion::V3 });
        let survives = |at: &KeyCursor| {
            last.is_none_or(|last| match self.objects.contains_key(&at.key) {
                true => last.get(&at.key).is_some_and(|value| !has_deletion_begun(&value)),
                false => Version::find(&last.machine, at.api, &at.key).is_some(),
            })
        };
        self.surviving = objects.chain(self.candidates.keys.keys().cloned()).filter(survives).collect();

        // etcd's log lacks the keys that were written before it, but its database has them.
        let Some(last) = last else { return };
        let clusters =
            BTreeSet::from_iter(self.objects().filter_map(|kv| Some(ObjectKey::guess(kv.key())?.cluster_key())));
        for key in clusters {
            let is_known =
                |(kv, role): &(KeyValue, Role)| *role != Role::Context || Certainty::of(kv) < Certainty::Unknown;
            if !self.objects.get(&key).is_some_and(is_known)
                && let Some(Ok(kv)) = Keys(last, last.machine.mvcc.revision()).get(&key).map(|kv| last.with_value(kv))
            {
                self.objects.insert(key, (KeyValue::clone(&kv), Role::Context));
            }
        }
    }

    /// Makes a key return as a later version.
    pub fn replace(&mut self, kv: KeyValue) {
        self.objects.entry(kv.key().to_vec()).and_modify(|(earlier, _)| *earlier = kv);
    }

    fn role(&self, key: &[u8], role: Role) -> Role {
        if key == self.query.key && role == Role::Selected { Role::Named } else { role }
    }
}

impl PastKeys for Selection<'_> {
    fn get(&self, key: &[u8]) -> Option<Earlier> {
        let at = KeyCursor { key: key.to_vec(), api: ApiVersion::V3 };
        let (kv, role) = match self.objects.get(key) {
            Some((kv, role)) => (kv, *role),
            None => (self.candidates.keys.get(&at)?.stored.as_ref()?, Role::Selected),
        };
        let Version { created, modified, .. } = Version::of_key(kv);
        let (value, is_outdated) =
            (self.value(kv).unwrap_or_default(), self.outdated.contains(key) || self.surviving.contains(&at));
        Some(Earlier { value, role: self.role(key, role), created, modified, is_outdated })
    }

    fn selected(&self) -> Vec<&[u8]> {
        let objects = self.objects().map(KeyValue::key);
        let others =
            self.candidates.keys.keys().filter(|at| at.api == ApiVersion::V3 && !self.objects.contains_key(&at.key));
        objects.chain(others.map(|at| &*at.key)).collect()
    }
}
