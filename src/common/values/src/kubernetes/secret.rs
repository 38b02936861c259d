//! Recognizes Secrets, and removes their data.

use serde_json::Value;

use super::reader::is_unknown;
use super::{MAGIC, contains};

/// The field with the kind in protobuf, and the number of bytes at the start of a value that contain it.
const KIND_FIELD: &str = "\x12\x06Secret";
const HEAD_BYTES: usize = 24;

/// Either the key or the value is enough: the value may be damaged, or a copy under another key.
pub(crate) fn is_secret(key: &[u8], value: &[u8], object: Option<&Value>) -> bool {
    if key.starts_with(b"/registry/secrets/") {
        return true;
    }

    match object {
        Some(object) => object["kind"] == "Secret",
        None => {
            // `--etcd-prefix` of the kube-apiserver replaces `/registry`.
            (value.starts_with(MAGIC) && contains(key, "/secrets/"))
                || contains(&value[..value.len().min(HEAD_BYTES)], KIND_FIELD)
                || (contains(value, r#""kind":"Secret""#) && contains(value, r#""apiVersion":"v1""#))
        }
    }
}

/// Replaces everything that may be data by a mark, which says whether it differs from `previous`. A length or a hash would
/// help to guess a password. `None` if damage may have moved data into other fields.
pub(crate) fn without_data(secret: &Value, previous: Option<&Value>) -> Option<Value> {
    let mut secret = secret.clone();
    for (name, value) in secret.as_object_mut()? {
        let previous = previous.and_then(|previous| previous.get(name));
        match (name.as_str(), value) {
            ("apiVersion" | "kind" | "type" | "immutable", _) => {}
            ("metadata", metadata) => {
                let annotations = previous.map(|previous| &previous["annotations"]);
                // Many tools keep a copy of the applied object in an annotation, some of them encoded.
                if let Some(value) = metadata.get_mut("annotations") {
                    hide_fields(value, annotations, |_| true);
                }
                hide_fields(metadata, previous, is_unknown);
            }
            ("data" | "stringData", data) => hide_fields(data, previous, |_| true),
            (_, other) => hide(other, previous),
        }
    }
    (!has_tags(&secret)).then_some(secret)
}

fn hide_fields(object: &mut Value, previous: Option<&Value>, is_data: fn(&str) -> bool) {
    let Some(fields) = object.as_object_mut() else { return hide(object, previous) };
    for (name, value) in fields.iter_mut().filter(|(name, _)| is_data(name)) {
        hide(value, previous.and_then(|previous| previous.get(name)));
    }
}

fn hide(value: &mut Value, previous: Option<&Value>) {
    let has_changed = previous.is_some_and(|previous| previous != value);
    *value = if has_changed { "(hidden, changed)" } else { "(hidden)" }.into();
}

/// Whether a string contains the protobuf tag that precedes each value of a map.
fn has_tags(value: &Value) -> bool {
    const TAG: char = '\x12';
    match value {
        Value::String(text) => text.contains(TAG),
        Value::Array(items) => items.iter().any(has_tags),
        Value::Object(fields) => fields.iter().any(|(name, value)| name.contains(TAG) || has_tags(value)),
        _ => false,
    }
}
