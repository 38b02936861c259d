//! Decides how an earlier version of a Kubernetes object returns.
//!
//! A restore writes behind the kube-apiserver's back, so nothing checks the object, and controllers act on whatever it says. These
//! rules restore what people have declared, and never put another identity in the place of a live object. `skips` finds the objects
//! that Kubernetes creates by itself, `obstacles` those that would do harm, and `repairs` removes the state that has become untrue.

mod obstacles;
mod repairs;
mod skips;

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde_json::Value;

use super::declared::{declared, is_terminating};
use super::edit::Stored;
use super::keys::{ObjectKey, ROOT};
use super::{Encryption, MAGIC, Part, items, read, text};
use crate::yaml;

const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";
const NAMESPACES: &str = "namespaces";
const SERVICES: &str = "services/specs";
const VOLUMES: &str = "persistentvolumes";
/// The beginning of an object in CBOR, which a kube-apiserver can use instead of JSON.
const CBOR: &[u8] = b"\xd9\xd9\xf7";

/// The keys as they are now. A value that can't be read is empty.
pub trait CurrentKeys {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>>;

    /// Calls `visit` with the keys that begin with `prefix` and their values, until it returns false.
    fn visit(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool);
}

/// The keys at the moment of a restore.
pub trait PastKeys {
    /// The value of a key with one of the [`related_prefixes`].
    fn get(&self, key: &[u8]) -> Option<Vec<u8>>;

    /// Whether the restore includes this key.
    fn is_selected(&self, key: &[u8]) -> bool;

    /// For an [unfinished Job](is_unfinished_job), the later version in which it has finished.
    fn finished_job(&self, key: &[u8]) -> Option<Vec<u8>>;
}

/// What a restore does with an object.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The live object declares the same.
    Same,
    /// Nothing is missing if the object isn't written. Has the reason.
    Skip(String),
    /// The object would do harm. Has the reason and the remedy.
    Block(String),
    /// `notes` say where the result differs from what the operator may expect.
    Write { value: Vec<u8>, notes: Vec<String> },
}

/// The objects that a restore is about.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    All,
    /// Those that were deleted, or are being deleted.
    Deletion,
    /// Those whose key doesn't exist.
    Missing,
}

/// The rules for one restore.
pub struct Rules<'a> {
    past: &'a dyn PastKeys,
    now: &'a dyn CurrentKeys,
    scope: Scope,
    /// The results of searches through many objects, by the question.
    answers: RefCell<BTreeMap<Vec<u8>, obstacles::Evidence>>,
    addresses: RefCell<BTreeMap<String, obstacles::Addresses>>,
}

/// An object that can be decoded.
struct Case<'a> {
    key: ObjectKey<'a>,
    past: Stored,
    /// The live object with the same UID.
    live: Option<Stored>,
}

impl<'a> Rules<'a> {
    pub fn new(past: &'a dyn PastKeys, now: &'a dyn CurrentKeys, scope: Scope) -> Self {
        Self { past, now, scope, answers: RefCell::default(), addresses: RefCell::default() }
    }

    /// Judges the earlier value of a key. `None` if neither value is an object.
    pub fn judge(&self, key: &[u8], value: &[u8], current: Option<&[u8]>) -> Option<Verdict> {
        let parts = ObjectKey::parse(key)?;
        if ![Some(value), current].into_iter().flatten().any(|value| is_object(&parts, value)) {
            return None;
        }

        let (past, live) = (Stored::read(value), current.and_then(Stored::read));
        let has_same_uid = past.as_ref().zip(live.as_ref()).map(|(past, live)| uid(&past.object) == uid(&live.object));
        if let (Some(past), Some(live), Some(true)) = (&past, &live, has_same_uid)
            && !is_terminating(&live.object)
            && (self.scope == Scope::Deletion || declared(&past.object) == declared(&live.object))
        {
            return Some(Verdict::Same);
        }
        if let Some(reason) = self.reason_to_skip(&parts, past.as_ref().map(|past| &past.object)) {
            return Some(Verdict::Skip(reason));
        }

        let obstacle = match has_same_uid {
            Some(false) => Some(obstacles::OTHER_UID.to_owned()),
            None if current.is_some() => Some(obstacles::UNKNOWN_UID.to_owned()),
            _ => self.obstacle(&parts, value, past.as_ref().map(|past| &past.object)),
        };
        Some(match (obstacle, past) {
            (Some(obstacle), _) => Verdict::Block(obstacle),
            (None, Some(past)) => self.repair(key, Case { key: parts, past, live }),
            (None, None) => {
                let encrypted =
                    |Encryption { key, .. }| format!("encrypted with the key {key}, so its content isn't checked");
                let note =
                    Encryption::of(value).map_or_else(|| "can't be decoded, and isn't checked".to_owned(), encrypted);
                Verdict::Write { value: value.to_vec(), notes: vec![note] }
            }
        })
    }

    fn current_object(&self, key: &[u8]) -> Option<Value> {
        read(&self.now.get(key)?, Part::Whole)
    }

    fn past_object(&self, key: &[u8]) -> Option<Value> {
        read(&self.past.get(key)?, Part::Whole)
    }
}

/// Whether a kube-apiserver has stored this value. People also keep manifests in keys of their own.
fn is_object(key: &ObjectKey<'_>, value: &[u8]) -> bool {
    if value.starts_with(MAGIC) || Encryption::of(value).is_some() {
        return true;
    }
    match read(value, Part::Metadata) {
        Some(object) => key.root == ROOT || !uid(&object).is_empty() && object["metadata"]["name"] == key.name,
        None => key.root == ROOT && value.starts_with(CBOR),
    }
}

fn uid(object: &Value) -> &str {
    text(&object["metadata"]["uid"])
}

/// Whether Kubernetes has created an object by itself.
pub(crate) fn is_generated(key: &ObjectKey<'_>, object: &Value) -> bool {
    skips::own_reason(key, Some(object)).is_some()
}

/// What [`manifest`] has made of a value.
#[derive(Debug, PartialEq, Eq)]
pub enum Manifest {
    /// YAML for `kubectl apply`.
    Yaml { text: String, is_secret: bool },
    /// Kubernetes creates the object by itself.
    Generated,
    /// The value is encrypted, or isn't an object.
    Unreadable,
}

#[must_use]
pub fn manifest(key: &[u8], value: &[u8]) -> Manifest {
    let object = read(value, Part::Whole);
    if ObjectKey::parse(key).is_some_and(|key| skips::own_reason(&key, object.as_ref()).is_some()) {
        return Manifest::Generated;
    }

    let Some(object) = object else { return Manifest::Unreadable };
    let is_secret = object["kind"] == "Secret";
    yaml::write(&declared(&object)).map_or(Manifest::Unreadable, |text| Manifest::Yaml { text, is_secret })
}

/// The prefixes of the earlier objects that the rules for this key may need.
#[must_use]
pub fn related_prefixes(key: &[u8]) -> Vec<Vec<u8>> {
    let Some(key) = ObjectKey::parse(key) else { return Vec::new() };
    let resource = match key.resource {
        "persistentvolumeclaims" => Some(VOLUMES),
        "services/endpoints" => Some(SERVICES),
        resource => resource.contains('.').then_some(DEFINITIONS),
    };
    let namespace = key.namespace.map(|name| key.other(NAMESPACES, name));
    resource.map(|resource| key.other(resource, "")).into_iter().chain(namespace).collect()
}

/// Whether the key may be that of a Job. It spares [`is_unfinished_job`] the values of all other keys.
#[must_use]
pub fn may_be_job(key: &[u8]) -> bool {
    ObjectKey::parse(key).is_some_and(|key| key.resource == "jobs")
}

/// Whether a Job would run if it were restored.
#[must_use]
pub fn is_unfinished_job(value: &[u8]) -> bool {
    let is_final =
        |condition: &Value| condition["status"] == "True" && matches!(text(&condition["type"]), "Complete" | "Failed");
    read(value, Part::Whole)
        .is_some_and(|job| job["kind"] == "Job" && !items(&job["status"]["conditions"]).any(is_final))
}

/// Whether Kubernetes has begun to delete an object.
#[must_use]
pub fn has_deletion_begun(value: &[u8]) -> bool {
    read(value, Part::Metadata).is_some_and(|object| is_terminating(&object))
}

/// Whether a change is the first step of a deletion. An object with finalizers stays for some time after it.
#[must_use]
pub fn begins_deletion(before: &[u8], after: Option<&[u8]>) -> bool {
    after.is_none_or(has_deletion_begun) && !has_deletion_begun(before)
}

/// Objects are written in the order of this number, so that each is there before a controller misses it and creates another one.
#[must_use]
pub fn rank(key: &[u8]) -> u8 {
    let Some(key) = ObjectKey::parse(key) else { return 0 };
    match key.resource {
        DEFINITIONS => 0,
        "serviceaccounts" if key.name == "default" => 1,
        NAMESPACES => 2,
        "serviceaccounts" => 3,
        "controllers" | "cronjobs" | "daemonsets" | "deployments" | "jobs" | "pods" | "replicasets"
        | "statefulsets" => 5,
        resource if resource.contains('.') => 5,
        _ => 4,
    }
}
