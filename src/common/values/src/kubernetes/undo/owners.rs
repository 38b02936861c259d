//! Finds the owners of an object, and orders the writes.
//!
//! The garbage collector deletes an object that returns before its owner, and a controller replaces an object that returns after
//! it. So an owner and its dependents are a *family*, which is written in one transaction.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Answers, PastKeys, Rules};
use crate::kubernetes::declared::is_terminating;
use crate::kubernetes::keys::{DEFINITIONS, NAMESPACES, ObjectKey, VOLUMES, built_in_resource};
use crate::kubernetes::object::{Object, uid};
use crate::kubernetes::text;

/// Owners can form a cycle.
const DEPTH_MAX: u8 = 12;
const OWNERS_OF_PODS: [&str; 5] = ["controllers", "daemonsets", "jobs", "replicasets", "statefulsets"];

/// What a controller needs comes before the objects that make it act.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    #[default]
    First,
    Namespace,
    AccountOrVolume,
    Passive,
    Workload,
    Custom,
    Last,
}

/// Objects are written in this order.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// The stage of the first owner, and the revision of its creation.
    family: (Stage, u64),
    depth: u8,
    stage: Stage,
}

impl Rank {
    /// The rank and its family as numbers that JavaScript can hold.
    #[must_use]
    pub fn numbers(self) -> (u64, u64) {
        let family = (self.family.0 as u64) << 42 | self.family.1.min((1 << 42) - 1);
        (family << 8 | u64::from(self.depth.min(31)) << 3 | self.stage as u64, family)
    }
}

pub(super) struct Owners<'a> {
    /// The keys of the restore, by their last part.
    by_name: BTreeMap<&'a [u8], Vec<&'a [u8]>>,
    ranks: Answers<Option<Rank>>,
    /// The families of [`Stage::Custom`].
    custom: OnceCell<BTreeSet<u64>>,
}

impl<'a> Owners<'a> {
    pub fn new(past: &'a dyn PastKeys) -> Self {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for key in past.selected() {
            by_name.entry(key.rsplit(|byte| *byte == b'/').next().unwrap_or(key)).or_default().push(key);
        }
        Self { by_name, ranks: Answers::default(), custom: OnceCell::new() }
    }
}

impl Rules<'_> {
    /// The key of an owner that is a part of the restore. An encrypted one is recognized by its kind.
    fn selected_owner(&self, of: &ObjectKey<'_>, reference: &Value) -> Option<&[u8]> {
        let is_near = |key: &ObjectKey<'_>| {
            key.root == of.root && key.namespace.is_none() || key.namespace.is_some() && key.namespace == of.namespace
        };
        let is_owner = |owner: Object<'_>| match owner.is_opaque() {
            true => {
                owner.key.root == of.root && owner.key.resource.ends_with(&built_in_resource(text(&reference["kind"])))
            }
            false => uid(&owner.head) == text(&reference["uid"]),
        };

        let namesakes = self.owners.by_name.get(text(&reference["name"]).as_bytes())?.iter().copied();
        let mut near = namesakes.filter(|key| ObjectKey::readings(key).any(|key| is_near(&key)));
        near.find(|key| {
            self.past.get(key).is_some_and(|earlier| Object::read(key, &earlier.value).is_some_and(is_owner))
        })
    }

    /// Whether an owner exists after the restore, and isn't being deleted.
    pub(super) fn has_owner(&self, of: &ObjectKey<'_>, reference: &Value) -> bool {
        let lasting_uid = |owner: &Value| Vec::from_iter((!is_terminating(owner)).then(|| uid(owner).to_owned()));
        let [version, kind, name, wanted] = ["apiVersion", "kind", "name", "uid"].map(|field| text(&reference[field]));
        let (resource, group) = (built_in_resource(kind), version.split('/').next().unwrap_or_default());

        let built_in = [of.sibling(&resource, name), of.other(&resource, name)];
        self.selected_owner(of, reference).is_some_and(|key| self.returns(key))
            || built_in.iter().filter_map(|key| self.current_object(key)).any(|owner| lasting_uid(&owner) == [wanted])
            || group.contains('.') && self.holder(&of.other(group, ""), wanted, lasting_uid).is_some()
    }

    /// `None` if the earlier value isn't an object.
    pub fn rank(&self, key: &[u8]) -> Option<Rank> {
        self.rank_within(key, DEPTH_MAX)
    }

    fn rank_within(&self, key: &[u8], depth: u8) -> Option<Rank> {
        self.owners.ranks.get(key, || {
            let earlier = self.past.get(key)?;
            let object = Object::read(key, &earlier.value)?;
            let (stage, rank_of) = (stage(&object), |key: &[u8]| self.rank_within(key, depth.checked_sub(1)?));

            let owners = object.owners().filter_map(|owner| rank_of(self.selected_owner(&object.key, owner)?));
            if let Some(owner) = owners.max() {
                return Some(Rank { depth: owner.depth.saturating_add(1), stage, ..owner });
            }

            let joined = match (object.key.resource, object.key.name) {
                // Kubernetes creates these as soon as it sees the Namespace.
                ("serviceaccounts", "default") | ("configmaps", "kube-root-ca.crt") => object
                    .key
                    .namespace_key()
                    .and_then(|key| rank_of(&key))
                    .map(|namespace| Rank { stage: Stage::First, ..namespace }),
                // The owner of an encrypted object is unknown, but can't be younger than the object's last change.
                _ if stage == Stage::Last => {
                    let youngest = self.custom_families().range(..=earlier.modified).next_back();
                    youngest.map(|created| Rank { family: (Stage::Custom, *created), depth: DEPTH_MAX + 1, stage })
                }
                _ => None,
            };
            joined.or(Some(Rank { family: (stage, earlier.created), depth: 0, stage }))
        })
    }

    fn custom_families(&self) -> &BTreeSet<u64> {
        let family = |key| {
            let earlier = self.past.get(key)?;
            let object = Object::read(key, &earlier.value).filter(|object| stage(object) == Stage::Custom)?;
            let is_first = object.owners().all(|owner| self.selected_owner(&object.key, owner).is_none());
            is_first.then_some(earlier.created)
        };
        self.owners.custom.get_or_init(|| self.past.selected().into_iter().filter_map(family).collect())
    }

    /// Whether a workload must be written again after the restore. While a namespace is being deleted, controllers give up
    /// creating Pods.
    pub fn needs_touch(&self, key: &[u8]) -> bool {
        let namespace = ObjectKey::among(key, &OWNERS_OF_PODS).and_then(|key| key.namespace_key());
        namespace.is_some_and(|key| self.returns(&key) && self.now.get(&key).is_some())
    }
}

fn stage(object: &Object<'_>) -> Stage {
    let resource = object.key.resource;
    let is_workload = OWNERS_OF_PODS.contains(&resource) || matches!(resource, "cronjobs" | "deployments" | "pods");
    match resource {
        DEFINITIONS => Stage::First,
        NAMESPACES => Stage::Namespace,
        _ if object.key.group().is_some() || is_workload && object.is_opaque() => Stage::Custom,
        _ if object.is_opaque() => Stage::Last,
        _ if is_workload => Stage::Workload,
        "serviceaccounts" | VOLUMES => Stage::AccountOrVolume,
        _ => Stage::Passive,
    }
}
