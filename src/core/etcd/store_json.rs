//! Reads and writes the JSON in which etcd saves its v2 store.
//!
//! A tree can have thousands of levels, so nothing here recurses. Strings are bytes: where they aren't UTF-8, etcd replaces
//! characters when it reads them, as it does when it writes them.

use std::collections::BTreeMap;
use std::fmt;

use ringd_storage::ids::{EtcdIndex, UnixNanos};
use serde::de::{self, IgnoredAny};
use serde::{Deserialize, Deserializer};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::v2::{COUNTER_NAMES, NodeView, Store};

/// A string with any bytes.
#[derive(Default)]
pub(super) struct Text(pub(super) Vec<u8>);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(Self::default())
    }
}

impl de::Visitor<'_> for Text {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Self, E> {
        Ok(Self(bytes.to_vec()))
    }
}

/// The time at which a node expires. etcd writes the year 1 for nodes that don't.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Deadline(pub(super) Option<UnixNanos>);

impl TryFrom<String> for Deadline {
    type Error = time::error::Parse;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let nanos = OffsetDateTime::parse(&text, &Rfc3339)?.unix_timestamp_nanos();
        Ok(Self((nanos > 0).then(|| u64::try_from(nanos).map_or(UnixNanos::MAX, UnixNanos::new))))
    }
}

/// A node of the tree or of an event. The names of the fields are those of events.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct SavedNode {
    pub(super) key: Text,
    pub(super) value: Text,
    pub(super) dir: bool,
    pub(super) created_index: EtcdIndex,
    pub(super) modified_index: EtcdIndex,
    pub(super) expiration: Deadline,
    /// The remaining seconds at the time of an event.
    pub(super) ttl: i64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct SavedEvent {
    pub(super) action: String,
    pub(super) node: SavedNode,
    pub(super) prev_node: Option<SavedNode>,
    pub(super) refresh: bool,
}

/// The content of the JSON, with etcd's paths.
#[derive(Default)]
pub(super) struct SavedStore {
    pub(super) index: EtcdIndex,
    /// Sorted by path.
    pub(super) nodes: Vec<SavedNode>,
    /// Sorted by index.
    pub(super) events: Vec<SavedEvent>,
    pub(super) stats: BTreeMap<String, u64>,
}

/// An object whose fields are being read.
enum Object {
    Store,
    /// One of the objects around the list of events.
    History,
    Node(SavedNode),
    Children,
}

impl SavedStore {
    /// The error is the position of the first invalid value. It has no quotation, because values may be secret.
    pub(super) fn parse(json: &[u8]) -> Result<Self, usize> {
        let mut input = Input(json);
        let mut store = Self::read(&mut input).ok_or(json.len() - input.0.len())?;

        store.nodes.sort_by(|one, other| one.key.0.cmp(&other.key.0));
        // Replaced characters can make paths equal.
        store.nodes.dedup_by(|one, other| one.key.0 == other.key.0);
        store.events.sort_by_key(|event| event.node.modified_index);
        Ok(store)
    }

    fn read(input: &mut Input<'_>) -> Option<Self> {
        let mut store = Self::default();
        let mut open = vec![input.skip(b'{').then_some(Object::Store)?];

        while let Some(object) = open.last_mut() {
            if input.skip(b'}') {
                if let Some(Object::Node(node)) = open.pop() {
                    store.nodes.push(node);
                }
                continue;
            }

            input.skip(b',');
            let name: Text = input.value().filter(|_| input.skip(b':'))?;
            match (object, name.0.as_slice()) {
                (Object::Store, b"Root") | (Object::Children, _) => {
                    open.push(input.skip(b'{').then(|| Object::Node(SavedNode::default()))?);
                }
                (Object::Store, b"WatcherHub") | (Object::History, b"EventHistory" | b"Queue") if input.skip(b'{') => {
                    open.push(Object::History);
                }
                (Object::Node(node), b"Children") if input.skip(b'{') => {
                    node.dir = true;
                    open.push(Object::Children);
                }
                (Object::Store, b"CurrentIndex") => store.index = input.value()?,
                (Object::Store, b"Stats") => store.stats = input.value()?,
                (Object::History, b"Events") => {
                    let events: Vec<Option<Box<SavedEvent>>> = input.value()?;
                    store.events = events.into_iter().flatten().map(|event| *event).collect();
                }
                (Object::Node(node), b"Path") => node.key = input.value()?,
                (Object::Node(node), b"Value") => node.value = input.value()?,
                (Object::Node(node), b"CreatedIndex") => node.created_index = input.value()?,
                (Object::Node(node), b"ModifiedIndex") => node.modified_index = input.value()?,
                (Object::Node(node), b"ExpireTime") => node.expiration = input.value()?,
                _ => input.value().map(|IgnoredAny| ())?,
            }
        }
        (input.0.trim_ascii().is_empty() && !store.nodes.is_empty()).then_some(store)
    }
}

/// The rest of the JSON.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    /// Skips this punctuation mark if it comes next.
    fn skip(&mut self, mark: u8) -> bool {
        self.0.trim_ascii_start().strip_prefix(&[mark]).inspect(|rest| self.0 = rest).is_some()
    }

    fn value<T: Deserialize<'a>>(&mut self) -> Option<T> {
        let mut values = serde_json::Deserializer::from_slice(self.0).into_iter();
        let value = values.next()?.ok()?;
        self.0 = &self.0[values.byte_offset()..];
        Some(value)
    }
}

/// Writes the JSON. Each directory is followed by its children, and then by a call of [`StoreWriter::end_directory`].
pub(super) struct StoreWriter(Vec<u8>);

impl StoreWriter {
    /// Writes everything before the children of the root. The history is empty and begins at the next index, so that etcd
    /// tells watchers of earlier indexes to read their keys again.
    pub(super) fn begin(store: &Store) -> Self {
        let (index, next) = (store.index(), store.index().next());
        let stats = serde_json::Value::from_iter(COUNTER_NAMES.into_iter().zip(store.stats().values()));
        let history = format!(r#"{{"EventHistory":{{"StartIndex":{next},"LastIndex":{index}}}}}"#);
        let head = format!(r#"{{"CurrentVersion":2,"CurrentIndex":{index},"Stats":{stats},"WatcherHub":{history},"#);
        Self([head.as_bytes(), br#""Root":{"Path":"/","Children":{"#].concat())
    }

    pub(super) const fn bytes(&self) -> usize {
        self.0.len()
    }

    pub(super) fn node(&mut self, node: &NodeView<'_>) {
        if !self.0.ends_with(b"{") {
            self.push(",");
        }
        self.push_string(node.key.rsplit(|&byte| byte == b'/').next().unwrap_or_default());
        self.push(&format!(r#":{{"CreatedIndex":{},"ModifiedIndex":{},"Path":"#, node.created, node.modified));
        self.push_string(node.key);

        if let Some(at) = node.expires_at {
            let time = OffsetDateTime::from_unix_timestamp_nanos(at.get().into()).ok();
            let text = time.and_then(|time| time.format(&Rfc3339).ok()).expect("the year has four digits");
            self.push(&format!(r#","ExpireTime":"{text}""#));
        }

        if node.dir {
            self.push(r#","Children":{"#);
        } else {
            self.push(r#","Value":"#);
            self.push_string(node.value.expect("the value was read"));
            self.push("}");
        }
    }

    /// Adds a node that clients can't see, and whose indexes therefore don't matter. A directory has no value.
    pub(super) fn internal(&mut self, path: &str, value: Option<&str>) {
        let (key, value, index) = (path.as_bytes(), value.map(str::as_bytes), EtcdIndex::ZERO);
        self.node(&NodeView { key, value, dir: value.is_none(), created: index, modified: index, expires_at: None });
    }

    pub(super) fn end_directory(&mut self) {
        self.push("}}");
    }

    /// Ends the root, and removes the JSON from the writer.
    pub(super) fn finish(&mut self) -> Vec<u8> {
        self.end_directory();
        self.push("}");
        std::mem::take(&mut self.0)
    }

    fn push(&mut self, text: &str) {
        self.0.extend_from_slice(text.as_bytes());
    }

    fn push_string(&mut self, bytes: &[u8]) {
        self.0.push(b'"');
        for &byte in bytes {
            match byte {
                b'"' | b'\\' => self.0.extend([b'\\', byte]),
                ..b' ' => self.push(&format!("\\u{byte:04x}")),
                _ => self.0.push(byte),
            }
        }
        self.0.push(b'"');
    }
}
