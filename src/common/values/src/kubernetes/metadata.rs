//! What the metadata of an object says about it and about its last change.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Part, read};

/// The longest name that Kubernetes permits for most kinds.
const NAME_BYTES_MAX: usize = 253;

/// The kind, namespace and name of a Kubernetes object, such as `Deployment shop/web`.
#[must_use]
pub fn summary(value: &[u8]) -> Option<String> {
    let object = read(value, Part::Metadata)?;
    let (kind, own_name) = (name(&object["kind"])?, name(&object["metadata"]["name"])?);
    Some(match name(&object["metadata"]["namespace"]) {
        Some(namespace) => format!("{kind} {namespace}/{own_name}"),
        None => format!("{kind} {own_name}"),
    })
}

/// The field manager that has made a change, such as `kubectl-edit`.
///
/// `None` if `managedFields` doesn't identify one. For example, Kubernetes records nobody for the start of a deletion, and a
/// restored object has the entries of all its earlier managers.
#[must_use]
pub fn field_manager(before: Option<&[u8]>, after: &[u8]) -> Option<String> {
    let after = read(after, Part::Metadata)?;
    let before = before.and_then(|before| read(before, Part::Metadata)).unwrap_or_default();
    let earlier: BTreeMap<_, _> = entries(&before).map(|entry| (identity(entry), entry)).collect();

    // The entries of other managers change too, when they lose fields. Times have whole seconds.
    let has_written = |entry: &&Value| {
        earlier.get(&identity(entry)).is_none_or(|old| {
            let (time, old_time) = (entry["time"].as_str(), old["time"].as_str());
            time > old_time || (time == old_time && has_new_fields(&old["fieldsV1"], &entry["fieldsV1"]))
        })
    };

    let mut writers = entries(&after).filter(has_written).filter_map(|entry| name(&entry["manager"]));
    let writer = writers.next()?;
    writers.all(|other| other == writer).then(|| writer.to_owned())
}

/// A damaged length can extend a name over the following fields, whose tags are control characters.
fn name(value: &Value) -> Option<&str> {
    let name = value.as_str().filter(|name| !name.is_empty() && !name.contains(char::is_control))?;
    Some(&name[..name.floor_char_boundary(NAME_BYTES_MAX)])
}

fn entries(object: &Value) -> impl Iterator<Item = &Value> {
    // The kube-apiserver adds these entries for fields whose manager it doesn't know.
    let is_real = |entry: &&Value| !matches!(entry["manager"].as_str(), Some("before-first-apply" | "ancient-changes"));
    object["metadata"]["managedFields"].as_array().into_iter().flatten().filter(is_real)
}

fn identity(entry: &Value) -> [Option<&str>; 4] {
    ["manager", "operation", "apiVersion", "subresource"].map(|field| entry[field].as_str())
}

fn has_new_fields(old: &Value, new: &Value) -> bool {
    let mut fields = new.as_object().into_iter().flatten();
    fields.any(|(name, new)| old.get(name).is_none_or(|old| has_new_fields(old, new)))
}
