//! Separates what people have declared about an object from what Kubernetes has added.

use serde_json::Value;

use super::{items, text};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The annotations with which Kubernetes records that a claim has a volume.
pub(super) const BINDING: [&str; 3] =
    ["pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller", "volume.kubernetes.io/selected-node"];
const OTHER_ANNOTATIONS: [&str; 5] = [
    LAST_APPLIED,
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/storage-provisioner",
];
/// The labels that contain the UID of a Job.
const JOB_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];
const DECLARED_METADATA: [&str; 4] = ["name", "namespace", "labels", "annotations"];

/// Whether a field manager is a part of Kubernetes.
pub(crate) fn is_component(manager: &str) -> bool {
    matches!(manager, "kube-apiserver" | "kube-controller-manager" | "kube-scheduler" | "kubelet")
}

/// The owner that manages this object, such as `ReplicaSet web-5d59d67564`.
pub(crate) fn controller(object: &Value) -> Option<String> {
    let owner = items(&object["metadata"]["ownerReferences"]).find(|owner| owner["controller"] == true)?;
    Some(format!("{} {}", text(&owner["kind"]), text(&owner["name"])))
}

pub(crate) fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

/// Whether a client has set a field of the `spec` that Kubernetes assigns otherwise.
pub(super) fn is_chosen(object: &Value, field: &str) -> bool {
    let quoted = format!("\"f:{field}\"");
    items(&object["metadata"]["managedFields"])
        .filter(|entry| !is_component(text(&entry["manager"])))
        .any(|entry| entry["fieldsV1"]["f:spec"].to_string().contains(&quoted))
}

/// The object as people would give it to `kubectl apply`.
pub(crate) fn declared(stored: &Value) -> Value {
    let mut object = stored.clone();
    remove(&mut object, "", &["status"]);
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.retain(|name, _| DECLARED_METADATA.contains(&name.as_str()));
    }
    remove(&mut object, "/metadata/annotations", &[&BINDING[..], &OTHER_ANNOTATIONS].concat());

    let mut remove_assigned = |parent: &str, names: &[&str]| {
        if !names.iter().any(|name| is_chosen(stored, name)) {
            remove(&mut object, parent, names);
        }
    };
    match (text(&stored["apiVersion"]), text(&stored["kind"])) {
        ("v1", "Pod") => remove_assigned("/spec", &["nodeName"]),
        ("v1", "PersistentVolumeClaim") => remove_assigned("/spec", &["volumeName"]),
        ("v1", "Service") => {
            if stored["spec"]["clusterIP"] != "None" {
                remove_assigned("/spec", &["clusterIP", "clusterIPs"]);
            }
            remove_assigned("/spec", &["healthCheckNodePort"]);
            for port in 0..items(&stored["spec"]["ports"]).count() {
                remove_assigned(&format!("/spec/ports/{port}"), &["nodePort"]);
            }
        }
        ("batch/v1", "Job") if stored["spec"]["manualSelector"] != true => {
            remove(&mut object, "/spec", &["selector"]);
            remove(&mut object, "/metadata/labels", &JOB_LABELS);
            remove(&mut object, "/spec/template/metadata/labels", &JOB_LABELS);
        }
        _ => {}
    }

    remove_if_empty(&mut object, "annotations");
    remove_if_empty(&mut object, "labels");
    object
}

/// Removes the fields that repeat the rest of an object, and that kubectl hides.
pub(crate) fn remove_managed_fields(object: &mut Value) {
    remove(object, "/metadata", &["managedFields"]);
    remove(object, "/metadata/annotations", &[LAST_APPLIED]);
    remove_if_empty(object, "annotations");
}

/// Removes fields from the object at a JSON pointer.
pub(super) fn remove(object: &mut Value, parent: &str, names: &[&str]) {
    if let Some(Value::Object(fields)) = object.pointer_mut(parent) {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
}

/// Removes a map from the metadata if it has no entries.
fn remove_if_empty(object: &mut Value, name: &str) {
    if object["metadata"][name].as_object().is_some_and(serde_json::Map::is_empty) {
        remove(object, "/metadata", &[name]);
    }
}
