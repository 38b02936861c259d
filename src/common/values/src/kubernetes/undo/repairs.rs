//! Removes from an earlier version the state that isn't true any more. An object that needs no repair keeps its exact bytes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use super::obstacles::{deletes_storage, node_ports};
use super::{Obstacle, Remedy, Rules, Verdict};
use crate::kubernetes::declared::{BINDING, is_chosen, is_terminating};
use crate::kubernetes::edit::Stored;
use crate::kubernetes::keys::{CLAIMS, NAMESPACES, ObjectKey, SERVICES, VOLUMES};
use crate::kubernetes::object::{Object, uid};
use crate::kubernetes::work::is_finished;
use crate::kubernetes::{Encryption, items, text};

const FINALIZERS: [&str; 2] = ["metadata", "finalizers"];
const OWNERS: [&str; 2] = ["metadata", "ownerReferences"];
/// The finalizers that a request for a deletion adds.
const DELETION_FINALIZERS: [&str; 3] = ["foregroundDeletion", "orphan", "customresourcecleanup.apiextensions.k8s.io"];

impl Rules<'_> {
    /// `current` is the same object, if its deletion hasn't ended.
    pub(super) fn repair(&self, object: &Object<'_>, current: Option<&[u8]>) -> Verdict {
        let mut risks = Vec::new();
        if object.key.namespace_key().is_some_and(|namespace| self.stays_deleted(&namespace)) {
            risks.push("its namespace is missing".to_owned());
        }

        let (value, note) = match Encryption::of(object.bytes) {
            Some(Encryption { key, .. }) => (
                Some(object.bytes.to_vec()),
                Some(format!("encrypted with the key {key}, so its content isn't checked")),
            ),
            None => (self.revive(object, current, &mut risks), current.map(|_| "its deletion is stopped".to_owned())),
        };
        let volume_name = |value: &[u8]| {
            (object.key.resource == CLAIMS).then(|| Some(Stored::read(value)?.at(&["spec", "volumeName"]).clone()))
        };
        match value {
            Some(value) => Verdict::Write {
                is_lost: volume_name(&value) != volume_name(current.unwrap_or(object.bytes)),
                value,
                note,
                risks,
            },
            None => Verdict::Block(Obstacle::new("it is stored in a form that can't be adjusted", Some(Remedy::Apply))),
        }
    }

    fn revive(&self, earlier: &Object<'_>, current: Option<&[u8]>, risks: &mut Vec<String>) -> Option<Vec<u8>> {
        let (key, mut object) = (&earlier.key, Stored::read(earlier.bytes)?);
        if let Some(current) = current {
            let past = std::mem::replace(&mut object, Stored::read(current)?);
            object.copy(&FINALIZERS, &past)?;
            if key.resource != NAMESPACES && key.is_container() {
                object.copy(&["status"], &past)?;
            }

            // Controllers ignore a generation that they have already seen.
            if let Some(generation) = object.at(&["metadata", "generation"]).as_i64() {
                object.set(&["metadata", "generation"], &generation.saturating_add(1).into())?;
            }
        }
        stop_deletion(key, &mut object)?;

        // The garbage collector would delete the object, at the latest after its next start.
        let (present, absent): (Vec<_>, Vec<_>) =
            items(object.at(&OWNERS)).cloned().partition(|owner| self.has_owner(key, owner));
        for owner in absent {
            risks.push(format!("without its owner {} {}", text(&owner["kind"]), text(&owner["name"])));
            object.set(&OWNERS, &present.clone().into())?;
        }

        match key.resource {
            "pods" => unschedule(&mut object)?,
            VOLUMES if current.is_none() => risks.push("make sure that its storage still exists".to_owned()),
            CLAIMS => self.bind(key, &mut object, risks)?,
            _ => {}
        }
        Some(object.bytes)
    }

    /// Kubernetes would mark a bound claim without its volume as lost.
    fn bind(&self, key: &ObjectKey<'_>, claim: &mut Stored, risks: &mut Vec<String>) -> Option<()> {
        let volume =
            self.current_object(&key.other(VOLUMES, text(claim.at(&["spec", "volumeName"])))).unwrap_or_default();
        let holder = &volume["spec"]["claimRef"];
        let is_free = match text(&holder["uid"]) {
            "" => holder.is_null() || holder["name"] == key.name && holder["namespace"].as_str() == key.namespace,
            holder => holder == uid(&claim.object),
        };

        if !is_free || self.missing_volume(key, &claim.object).is_some() {
            risks.push("its volume is gone or taken, so it gets a new, empty one".to_owned());
            claim.remove(&["spec", "volumeName"])?;
            BINDING.into_iter().try_for_each(|name| claim.remove(&["metadata", "annotations", name]))?;
            claim.set(&["status"], &json!({"phase": "Pending"}))?;
        } else if deletes_storage(&volume) && volume["status"]["phase"] == "Released" {
            risks.push(
                "its volume was released with the policy Delete, so the storage may be deleted anyway".to_owned(),
            );
        }
        Some(())
    }

    /// Marks the node ports of the restored Services as used. Kubernetes would give them to others for up to three minutes.
    pub(super) fn reserve_ports(&self, key: &ObjectKey<'_>, current: Option<&[u8]>) -> Option<Verdict> {
        let mut ranges = Stored::read(current?)?;
        let (first, last) = text(ranges.at(&["range"])).split_once('-')?;
        let range = first.parse::<u16>().ok()?..=last.parse().ok()?;

        // The data is a big-endian number with a bit for each port.
        let mut bits = BASE64.decode(text(ranges.at(&["data"]))).ok()?;
        bits.reverse();
        let before = bits.clone();
        for key in self.past.selected().into_iter().filter(|other| other.starts_with(&key.other(SERVICES, ""))) {
            let service = self.current_object(key).or_else(|| self.past_object(key).filter(|_| self.returns(key)));
            for port in service.iter().flat_map(node_ports).filter(|port| range.contains(port)) {
                let bit = usize::from(port - range.start());
                bits.resize(bits.len().max(bit / 8 + 1), 0);
                bits[bit / 8] |= 1 << (bit % 8);
            }
        }

        let is_changed = bits != before;
        bits.reverse();
        ranges.set(&["data"], &BASE64.encode(bits).into())?;
        is_changed.then(|| Verdict::Write {
            value: ranges.bytes,
            note: Some("reserves the node ports".to_owned()),
            risks: Vec::new(),
            is_lost: false,
        })
    }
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
    if is_finished(&pod.object) {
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
