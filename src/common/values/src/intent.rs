//! Says in a few words what a change has done, such as `image 1.4 → 1.5`, and whether somebody has wanted it.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::kubernetes::declared::{declared, is_component, is_terminating};
use crate::kubernetes::keys::{ObjectKey, ROOT};
use crate::kubernetes::object::{Object, TRANSIENT};
use crate::kubernetes::{self, Part, secret};
use crate::{field_manager, plain};

/// A line names at most this number of fields.
const FIELDS_MAX: usize = 3;
/// Longer values don't appear in a line.
const VALUE_CHARS_MAX: usize = 60;

/// What a change has done.
#[derive(Debug, PartialEq, Eq)]
pub struct Intent {
    /// Has no data of Secrets.
    pub text: String,
    /// The change only reports a state, or follows from another one.
    pub is_routine: bool,
}

/// Whether all changes of a key are routine, whatever its values are.
#[must_use]
pub fn is_routine_key(key: &[u8]) -> bool {
    // Other programs also have directories such as `events`.
    let is_of_kubernetes =
        |key: &ObjectKey<'_>| key.root == ROOT || key.namespace.is_some_and(|name| name.starts_with("kube-"));
    key == b"compact_rev_key" || ObjectKey::guess(key).is_some_and(|key| is_of_kubernetes(&key) && is_routine(&key))
}

fn is_routine(key: &ObjectKey<'_>) -> bool {
    key.resource == "endpointslices" || TRANSIENT.contains(&key.resource)
}

/// `None` means that the key doesn't exist.
#[must_use]
pub fn intent(key: &[u8], before: Option<&[u8]>, after: Option<&[u8]>) -> Intent {
    let [old, new] = [before, after].map(|value| kubernetes::read(value?, Part::Whole));
    let is_secret = [(before, &old), (after, &new)]
        .iter()
        .any(|(value, object)| value.is_some_and(|value| secret::is_secret(key, value, object.as_ref())));

    let object = after.or(before).and_then(|value| Object::read(key, value));
    let is_generated = object.as_ref().is_some_and(Object::is_generated);
    let has_routine_key = is_routine_key(key) || object.is_some_and(|object| is_routine(&object.key));

    let (text, is_routine) = match (before, after, &old, &new) {
        (Some(_), None, Some(old), _) if is_terminating(old) => ("removed".to_owned(), true),
        (Some(_), None, Some(_), _) => ("deleted".to_owned(), is_generated),
        (None, Some(after), _, Some(_)) => {
            let is_built_in = || field_manager(None, after).is_some_and(|manager| manager == "kube-apiserver");
            ("created".to_owned(), is_generated || is_built_in())
        }
        (Some(before), Some(after), Some(old), Some(new)) => {
            of_update([old, new], field_manager(Some(before), after).as_deref(), is_generated, is_secret)
        }
        (_, None, ..) => ("deleted".to_owned(), false),
        _ if before == after => ("unchanged".to_owned(), true),
        (_, Some(after), ..) => (of_value(before, after, is_secret), false),
    };
    Intent { text, is_routine: is_routine || has_routine_key }
}

fn of_update([old, new]: [&Value; 2], manager: Option<&str>, is_generated: bool, is_secret: bool) -> (String, bool) {
    match (is_terminating(old), is_terminating(new)) {
        (false, true) => return ("deleted".to_owned(), is_generated),
        (true, false) => return ("deletion stopped".to_owned(), false),
        _ => {}
    }

    let mut fields = Vec::new();
    compare("", &declared(old), &declared(new), &mut fields);
    if fields.is_empty() {
        return (if old["status"] == new["status"] { "metadata updated" } else { "status updated" }.to_owned(), true);
    }

    // An autoscaler decides in the place of a person.
    let is_follow_up = match manager {
        Some(manager) if manager.starts_with("kubectl") => false,
        _ if is_generated => true,
        Some(manager) => is_component(manager) && !fields.iter().any(|field| field.name == "replicas"),
        None => false,
    };
    (describe(&fields, is_secret), is_follow_up)
}

/// For keys that aren't Kubernetes objects, and objects that can't be read.
fn of_value(before: Option<&[u8]>, after: &[u8], is_secret: bool) -> String {
    let verb = if before.is_some() { "changed" } else { "created" };
    if kubernetes::encryption_label(after).is_some() {
        return format!("{verb} (encrypted)");
    }
    if is_secret {
        return verb.to_owned();
    }

    let object = |value: &[u8]| kubernetes::json(value).filter(Value::is_object);
    let mut fields = Vec::new();
    if let Some((old, new)) = before.and_then(object).zip(object(after)) {
        compare("", &old, &new, &mut fields);
    }

    let text = |value| short(plain::text(value)?);
    match (before.map(text), text(after)) {
        _ if !fields.is_empty() => describe(&fields, false),
        (None, Some(new)) => format!("created {new}"),
        (Some(Some(old)), Some(new)) => format!("{old} → {new}"),
        _ => verb.to_owned(),
    }
}

/// A field that differs. A missing value is null.
struct Field {
    name: String,
    old: Value,
    new: Value,
}

/// Adds the innermost fields that differ. Their names are as short as people would say them.
fn compare(name: &str, old: &Value, new: &Value, fields: &mut Vec<Field>) {
    let is_map = matches!(name, "annotations" | "binaryData" | "data" | "labels" | "limits" | "requests" | "selector");
    let has_fields = |value: &Value| value.is_object() || value.is_null() && is_map;

    if old == new {
        return;
    }
    if has_fields(old) && has_fields(new) {
        let keys =
            |value: &'_ Value| Vec::from_iter(value.as_object().into_iter().flatten().map(|(key, _)| key.clone()));
        for key in keys(new).into_iter().chain(keys(old).into_iter().filter(|key| new.get(key).is_none())) {
            let inner = if is_map { format!("{name}.{key}") } else { key.clone() };
            compare(&inner, &old[&key], &new[&key], fields);
        }
    } else if let Some((old, new)) = by_name(old).zip(by_name(new)) {
        for item in new.keys().chain(old.keys().filter(|item| !new.contains_key(*item))) {
            let [old, new] = [&old, &new].map(|items| items.get(item).copied().unwrap_or(&Value::Null));
            match name {
                "env" if old["valueFrom"] == new["valueFrom"] => {
                    compare(&format!("env.{item}"), &old["value"], &new["value"], fields)
                }
                _ => compare(&format!("{name}.{item}"), old, new, fields),
            }
        }
    } else if let Some((old, new)) = old
        .as_array()
        .zip(new.as_array())
        .filter(|(old, new)| old.len() == new.len() && old.iter().all(Value::is_object))
    {
        old.iter().zip(new).for_each(|(old, new)| compare(name, old, new, fields));
    } else {
        fields.push(Field { name: name.to_owned(), old: old.clone(), new: new.clone() });
    }
}

/// The items of a list in which each has a name, such as containers. A missing list has none.
fn by_name(list: &Value) -> Option<BTreeMap<&str, &Value>> {
    let items = if list.is_null() { &[][..] } else { list.as_array()? };
    items.iter().map(|item| Some((item["name"].as_str()?, item))).collect()
}

fn describe(fields: &[Field], is_secret: bool) -> String {
    let mut parts = Vec::from_iter(fields.iter().take(FIELDS_MAX).map(|field| field.describe(is_secret)));
    parts.extend(fields.len().checked_sub(FIELDS_MAX).filter(|more| *more > 0).map(|more| format!("and {more} more")));
    parts.join(", ")
}

impl Field {
    fn describe(&self, is_secret: bool) -> String {
        let name = &self.name[..self.name.floor_char_boundary(2 * VALUE_CHARS_MAX)];
        let shown = |value: &Value| match value {
            _ if is_secret => None,
            Value::String(text) => short(text),
            Value::Object(_) => None,
            other => short(&other.to_string()),
        };

        // Usually only the tag of an image changes.
        let tags = self.old.as_str().zip(self.new.as_str()).filter(|_| name == "image" && !is_secret).and_then(
            |(old, new)| {
                let ((repository, old), (same, new)) = old.rsplit_once(':').zip(new.rsplit_once(':'))?;
                short(old).zip(short(new)).filter(|_| repository == same)
            },
        );

        match (tags.or_else(|| shown(&self.old).zip(shown(&self.new))), shown(&self.new)) {
            _ if self.new.is_null() => format!("{name} removed"),
            (_, Some(new)) if self.old.is_null() => format!("{name} = {new}"),
            _ if self.old.is_null() => format!("{name} added"),
            (Some((old, new)), _) => format!("{name} {old} → {new}"),
            (None, _) => format!("{name} changed"),
        }
    }
}

/// The text, if it fits into a line.
fn short(text: &str) -> Option<String> {
    let fits = text.chars().nth(VALUE_CHARS_MAX).is_none() && !text.contains(char::is_control);
    fits.then(|| if text.is_empty() { "\"\"".to_owned() } else { text.to_owned() })
}
