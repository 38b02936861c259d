//! The keys and directories that exist at one point of the history.

use std::borrow::Cow;

use crate::state::machine::Machine;
use crate::v2::NodeRef;
use crate::v3::KeyValue;
use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::KeyRange;
use serde_json::{Map, Value};

use super::change::{ApiVersion, HistoryPosition, put_text};
use super::select::prefix_end;
use super::text::{escape, instant};

/// Number of v3 keys that are looked up at a time.
const PAGE_KEYS: usize = 1024;

/// A key of either API, or a directory of the v2 API.
pub enum KeyEntry<'m> {
    /// A node with its path and its value, which is `None` for a directory and for a damaged value.
    V2(NodeRef<'m>, Cow<'m, [u8]>, Option<Cow<'m, [u8]>>),
    V3(KeyValue),
}

impl<'m> KeyEntry<'m> {
    /// An entry for a directory, or for a v2 key whose value is in memory unless it is damaged.
    pub fn of_node(node: NodeRef<'m>) -> Self {
        Self::V2(node, node.key(), node.value().map(Cow::from))
    }
}

impl KeyEntry<'_> {
    pub fn api(&self) -> ApiVersion {
        if matches!(self, Self::V2(..)) { ApiVersion::V2 } else { ApiVersion::V3 }
    }

    pub fn key(&self) -> &[u8] {
        match self {
            Self::V2(_, key, _) => key,
            Self::V3(kv) => kv.key(),
        }
    }

    pub fn is_dir(&self) -> bool {
        matches!(self, Self::V2(node, ..) if node.is_dir())
    }

    /// Whether this is a key whose value couldn't be read from its snapshot.
    pub fn is_damaged(&self) -> bool {
        !self.is_dir() && self.value().is_none()
    }

    /// `None` for a directory, and if the value is damaged.
    pub fn value(&self) -> Option<&[u8]> {
        match self {
            Self::V2(.., value) => value.as_deref(),
            Self::V3(kv) => kv.is_in_memory().then(|| kv.parts().value),
        }
    }

    pub fn position(&self) -> HistoryPosition {
        match self {
            Self::V2(node, ..) => HistoryPosition::Index(node.modified().get()),
            Self::V3(kv) => HistoryPosition::Revision(kv.parts().mod_revision.get()),
        }
    }

    pub fn name(&self) -> String {
        escape(self.key(), false) + if self.is_dir() { "/" } else { "" }
    }

    pub fn object(&self) -> Map<String, Value> {
        self.object_with(|object, value| put_text(object, "value", value))
    }

    /// Like [`KeyEntry::object`], but `put_value` adds the value.
    pub fn object_with(&self, put_value: impl FnOnce(&mut Map<String, Value>, &[u8])) -> Map<String, Value> {
        let mut object = Map::new();
        put_text(&mut object, "key", self.key());
        match self.value() {
            Some(value) => put_value(&mut object, value),
            None if self.is_dir() => drop(object.insert("dir".to_owned(), true.into())),
            None => drop(object.insert("valueDamaged".to_owned(), true.into())),
        }

        let mut put = |name: &str, value: Value| drop(object.insert(name.to_owned(), value));
        match self {
            Self::V2(node, ..) => {
                put("createdIndex", node.created().get().into());
                put("modifiedIndex", node.modified().get().into());
                if let Some(end) = node.expires_at() {
                    put("expiration", instant(end).into());
                }
            }
            Self::V3(kv) => {
                let parts = kv.parts();
                put("createRevision", parts.create_revision.get().into());
                put("modRevision", parts.mod_revision.get().into());
                put("version", parts.version.into());
                if parts.lease != LeaseId::NONE {
                    put("lease", format!("{:016x}", parts.lease.get()).into());
                }
            }
        }
        object
    }
}

/// The error for a command that needs the value of an entry that [`KeyEntry::is_damaged`].
pub fn damage_message(entry: &KeyEntry<'_>) -> String {
    format!("the value of {} is damaged in its snapshot; use the data of another member, or a backup", entry.name())
}

/// The path without trailing slashes, or `/` for the root.
pub fn path_of(key: &str) -> &[u8] {
    let path = key.trim_end_matches('/').as_bytes();
    if path.is_empty() { b"/" } else { path }
}

/// Lists the v2 key `key` or the content of the v2 directory `key`, and the v3 keys that begin with `key`, sorted by key.
pub fn below<'m>(machine: &'m Machine, key: &str, api: Option<ApiVersion>, is_recursive: bool) -> Vec<KeyEntry<'m>> {
    each_below(machine, key, api, is_recursive).collect()
}

/// Like [`below`], with less memory for each v3 key.
#[doc(hidden)]
pub fn each_below<'m>(
    machine: &'m Machine,
    key: &str,
    api: Option<ApiVersion>,
    is_recursive: bool,
) -> impl Iterator<Item = KeyEntry<'m>> + use<'m> {
    let mut found = Vec::new();
    if api != Some(ApiVersion::V3)
        && let Ok(node) = machine.store.lookup(path_of(key))
    {
        if !node.is_dir() {
            found.push(KeyEntry::of_node(node));
        }
        let mut open = vec![node];
        while let Some(dir) = open.pop() {
            for child in dir.children() {
                if is_recursive && child.is_dir() {
                    open.push(child);
                }
                found.push(KeyEntry::of_node(child));
            }
        }
    }

    found.sort_unstable_by(|one, other| one.key().cmp(other.key()));

    // `/` selects all v3 keys.
    let prefix = if key == "/" { "" } else { key }.as_bytes();
    let (mut from, end) = ((api != Some(ApiVersion::V2)).then(|| prefix.to_vec()), prefix_end(prefix));
    let pages = std::iter::from_fn(move || {
        let mut page = Vec::new();
        machine.mvcc.visit_at(&KeyRange { key: &from.take()?, end: &end }, machine.mvcc.revision(), |kv| {
            page.push(KeyEntry::V3(kv.clone()));
            page.len() < PAGE_KEYS
        });
        from = page.last().map(|last| [last.key(), b"\0"].concat());
        Some(page)
    });

    let (mut v2, mut v3) = (found.into_iter().peekable(), pages.flatten().peekable());
    std::iter::from_fn(move || {
        v2.next_if(|node| v3.peek().is_none_or(|kv| node.key() <= kv.key())).or_else(|| v3.next())
    })
}
