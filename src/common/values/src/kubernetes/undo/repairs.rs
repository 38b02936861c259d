//! Removes from an earlier version the state that isn't true any more. An object that needs no repair keeps its exact bytes.

use serde_json::{Value, json};

use super::{Case, DEFINITIONS, NAMESPACES, Rules, Verdict, uid};
use crate::kubernetes::declared::{BINDING, is_chosen, is_terminating};
use crate::kubernetes::edit::Stored;
use crate::kubernetes::keys::ObjectKey;
use crate::kubernetes::{items, text};

const FINALIZERS: [&str; 2] = ["metadata", "finalizers"];
const OWNERS: [&str; 2] = ["metadata", "ownerReferences"];
/// The finalizers that a request for a deletion adds.
const DELETION_FINALIZERS: [&str; 2] = ["foregroundDeletion", "orphan"];

impl Rules<'_> {
    pub(super) fn repair(&self, whole_key: &[u8], case: Case<'_>) -> Verdict {
        let Case { key, past: mut object, live } = case;

        let mut notes = Vec::new();
        let repaired = match live {
            None => self.revive(whole_key, &key, &mut object, &mut notes),
            Some(live) if !is_terminating(&live.object) => {
                return Verdict::Skip("it is in use: to change it, use --yaml and kubectl apply".to_owned());
            }
            Some(_) if matches!(key.resource, "pods" | DEFINITIONS) => {
                return Verdict::Block("its deletion can't be stopped. Repeat the restore when it is gone".to_owned());
            }
            Some(live) => {
                notes.push("its deletion is stopped".to_owned());
                if key.resource != NAMESPACES {
                    object = live.clone();
                }
                keep_state(&mut object, &live).and_then(|()| stop_deletion(&key, &mut object))
            }
        };

        match repaired {
            Some(()) => Verdict::Write { value: object.bytes, notes },
            None => {
                Verdict::Block("it is stored in a form that can't be adjusted. Use --yaml and kubectl apply".to_owned())
            }
        }
    }

    /// Prepares an object that doesn't exist now.
    fn revive(
        &self,
        whole_key: &[u8],
        key: &ObjectKey<'_>,
        object: &mut Stored,
        notes: &mut Vec<String>,
    ) -> Option<()> {
        stop_deletion(key, object)?;

        // The garbage collector would delete an object whose owners are missing, even for a moment.
        let (present, absent): (Vec<_>, Vec<_>) =
            items(object.at(&OWNERS)).cloned().partition(|owner| self.exists(key, owner));
        notes.extend(
            absent.iter().map(|owner| format!("without its owner {} {}", text(&owner["kind"]), text(&owner["name"]))),
        );
        if !absent.is_empty() {
            object.set(&OWNERS, &present.into())?;
        }

        if let Some(name) = key.namespace {
            let namespace = key.other(NAMESPACES, name);
            if self.past.get(&namespace).is_some()
                && !self.past.is_selected(&namespace)
                && self.now.get(&namespace).is_none()
            {
                notes.push(format!("its namespace is missing: `ringctl restore --namespace {name}` restores that"));
            }
        }

        match key.resource {
            "pods" => unschedule(object),
            "persistentvolumeclaims"
                if object.at(&["spec", "volumeName"]).is_string() && !self.has_volume(key, &object.object) =>
            {
                notes.push("its volume is gone or taken, so it gets a new, empty one".to_owned());
                unbind(object)
            }
            "jobs" => match self.past.finished_job(whole_key) {
                Some(finished) => object.copy(&["status"], &Stored::read(&finished)?),
                None => Some(()),
            },
            _ => Some(()),
        }
    }

    /// Whether an owner exists under the key that its kind usually has.
    fn exists(&self, key: &ObjectKey<'_>, owner: &Value) -> bool {
        let (kind, name) = (text(&owner["kind"]).to_lowercase(), text(&owner["name"]));
        let plural = match kind.as_str() {
            "node" => "minions".to_owned(),
            "service" => super::SERVICES.to_owned(),
            kind if kind.ends_with('s') => format!("{kind}es"),
            kind => kind.strip_suffix('y').map_or(format!("{kind}s"), |stem| format!("{stem}ies")),
        };

        let group = text(&owner["apiVersion"]).split('/').next().unwrap_or_default();
        let paths = [ObjectKey { name, ..*key }.path(), name.to_owned()];
        let keys = [format!("{group}/{plural}"), plural]
            .into_iter()
            .flat_map(|resource| paths.clone().map(|path| key.other(&resource, &path)));
        keys.filter_map(|key| self.current_object(&key))
            .any(|found| uid(&found) == text(&owner["uid"]) && !is_terminating(&found))
    }
}

/// Takes from the live object what controllers have found out since.
fn keep_state(object: &mut Stored, live: &Stored) -> Option<()> {
    object.copy(&["status"], live)?;
    object.copy(&OWNERS, live)?;

    // Controllers ignore a generation that they have already seen.
    let generation = live.at(&["metadata", "generation"]).as_i64();
    generation
        .map_or(Some(()), |generation| object.set(&["metadata", "generation"], &generation.saturating_add(1).into()))
}

fn stop_deletion(key: &ObjectKey<'_>, object: &mut Stored) -> Option<()> {
    if key.resource == NAMESPACES && object.at(&["status", "phase"]) == "Terminating" {
        object.set(&["status"], &json!({"phase": "Active"}))?;
        // Without this finalizer, the next deletion would leave the objects behind.
        if object.at(&["spec"]).is_object() {
            let others = items(object.at(&["spec", "finalizers"])).filter(|name| *name != "kubernetes").cloned();
            object.set(&["spec", "finalizers"], &others.chain(["kubernetes".into()]).collect())?;
        }
    }
    if !is_terminating(&object.object) {
        return Some(());
    }

    object.remove(&["metadata", "deletionTimestamp"])?;
    object.remove(&["metadata", "deletionGracePeriodSeconds"])?;
    let kept = items(object.at(&FINALIZERS)).filter(|name| !DELETION_FINALIZERS.contains(&text(name)));
    object.set(&FINALIZERS, &kept.cloned().collect())
}

/// The containers and addresses of a deleted Pod are gone. One that has finished stays finished.
fn unschedule(pod: &mut Stored) -> Option<()> {
    if matches!(text(pod.at(&["status", "phase"])), "Succeeded" | "Failed") {
        return ["podIP", "podIPs"].into_iter().try_for_each(|name| pod.remove(&["status", name]));
    }

    if !is_chosen(&pod.object, "nodeName") {
        pod.remove(&["spec", "nodeName"])?;
    }
    match pod.at(&["status", "qosClass"]).clone() {
        _ if pod.at(&["status"]).is_null() => Some(()),
        Value::Null => pod.set(&["status"], &json!({"phase": "Pending"})),
        class => pod.set(&["status"], &json!({"phase": "Pending", "qosClass": class})),
    }
}

/// Kubernetes would mark a bound claim without its volume as lost.
fn unbind(claim: &mut Stored) -> Option<()> {
    claim.remove(&["spec", "volumeName"])?;
    BINDING.into_iter().try_for_each(|name| claim.remove(&["metadata", "annotations", name]))?;
    claim.set(&["status"], &json!({"phase": "Pending"}))
}
