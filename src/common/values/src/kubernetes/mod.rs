//! Reads what a kube-apiserver stores: built-in kinds in protobuf, custom resources in JSON, and encrypted values.

pub(crate) mod declared;
mod edit;
mod forms;
pub(crate) mod keys;
pub(crate) mod manifest;
pub(crate) mod metadata;
pub(crate) mod object;
mod reader;
pub(crate) mod secret;
mod table;
pub mod undo;
mod wire;
pub(crate) mod work;

use std::slice::EscapeAscii;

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

/// Any JSON, within the limits for objects.
pub(crate) fn json(value: &[u8]) -> Option<Value> {
    Reader::default().json(value)
}

fn read_json(value: &[u8]) -> Option<Value> {
    // Most other values need no parsing.
    if !value.trim_ascii_start().starts_with(b"{") || !contains(value, "\"apiVersion\"") {
        return None;
    }

    let object = json(value)?;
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

/// Describes an encrypted value.
pub(crate) fn encryption_label(value: &[u8]) -> Option<String> {
    let Encryption { provider, version, key, prefix } = Encryption::of(value)?;
    let bytes = value.len() - prefix.len();
    Some(format!("(encrypted by Kubernetes with {provider} {version}, key {key}, {bytes} bytes)\n"))
}

/// The parts of `k8s:enc:PROVIDER:VERSION:KEY:`, with which an encrypted value begins.
struct Encryption<'a> {
    provider: EscapeAscii<'a>,
    version: EscapeAscii<'a>,
    key: EscapeAscii<'a>,
    prefix: &'a [u8],
}

impl<'a> Encryption<'a> {
    fn of(value: &'a [u8]) -> Option<Self> {
        let mut parts = value.strip_prefix(b"k8s:enc:")?.splitn(4, |&byte| byte == b':');
        let mut name = || parts.next().filter(|name| name.len() <= NAME_BYTES_MAX).map(<[u8]>::escape_ascii);
        let (provider, version, key) = (name()?, name()?, name()?);
        Some(Self { provider, version, key, prefix: &value[..value.len() - parts.next()?.len()] })
    }
}

/// The items of a list, or none for any other value.
fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The content of a string, or nothing for any other value.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn contains(bytes: &[u8], text: &str) -> bool {
    memchr::memmem::find(bytes, text.as_bytes()).is_some()
}
