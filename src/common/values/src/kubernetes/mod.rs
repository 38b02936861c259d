//! Reads what a kube-apiserver stores: built-in kinds in protobuf, custom resources in JSON, and encrypted values.

mod forms;
pub(crate) mod keys;
pub(crate) mod metadata;
mod reader;
pub(crate) mod secret;
mod table;
mod wire;

use serde_json::{Map, Value};

use reader::Reader;
use table::TABLE;

/// The bytes before the message `runtime.Unknown`, which contains the kind and the object.
const MAGIC: &[u8] = b"k8s\0";
/// The longest name of an encryption provider or its key in a label.
const NAME_BYTES_MAX: usize = 128;

/// What a caller needs of an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Whole,
    /// `apiVersion`, `kind` and `metadata`.
    Metadata,
}

/// The object as a kube-apiserver writes it in JSON. `None` for other values, and for damaged ones.
pub(crate) fn read(value: &[u8], part: Part) -> Option<Value> {
    match value.strip_prefix(MAGIC) {
        Some(envelope) => read_protobuf(envelope, part),
        None => read_json(value),
    }
}

fn read_json(value: &[u8]) -> Option<Value> {
    // Most other values need no parsing.
    if !value.trim_ascii_start().starts_with(b"{") || !contains(value, "\"apiVersion\"") {
        return None;
    }

    let object = Reader::default().json(value)?;
    (object["apiVersion"].is_string() && object["kind"].is_string()).then_some(object)
}

fn read_protobuf(envelope: &[u8], part: Part) -> Option<Value> {
    let [type_meta, body, encoding, content_type] = wire::numbered(envelope)?;
    let [version, kind] = wire::numbered(type_meta?)?;
    let (version, kind, body) = (str::from_utf8(version?).ok()?, str::from_utf8(kind?).ok()?, body?);
    if !encoding.unwrap_or_default().is_empty() {
        return None;
    }
    if content_type == Some(b"application/json") {
        return read_json(body);
    }

    let mut object = Map::from_iter([("apiVersion".to_owned(), version.into()), ("kind".to_owned(), kind.into())]);
    object.extend(Reader::default().fields(TABLE.kind(version, kind), body, part, 0)?);
    Some(object.into())
}

/// Describes a value that begins with `k8s:enc:PROVIDER:VERSION:KEY:`.
pub(crate) fn encryption_label(value: &[u8]) -> Option<String> {
    let mut parts = value.strip_prefix(b"k8s:enc:")?.splitn(4, |&byte| byte == b':');
    let mut name = || parts.next().filter(|name| name.len() <= NAME_BYTES_MAX).map(<[u8]>::escape_ascii);
    let (provider, version, key) = (name()?, name()?, name()?);

    let bytes = parts.next()?.len();
    Some(format!("(encrypted by Kubernetes with {provider} {version}, key {key}, {bytes} bytes)\n"))
}

fn contains(bytes: &[u8], text: &str) -> bool {
    memchr::memmem::find(bytes, text.as_bytes()).is_some()
}
