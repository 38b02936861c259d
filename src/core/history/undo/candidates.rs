//! The *candidates* of a plan: the selected keys of the earlier state. They are kept without their long values, which are read
//! only for keys that have changed.

use std::collections::BTreeMap;

use ringd_storage::ids::LeaseId;

use super::{PlanOptions, PlanView};
use crate::history::change::ApiVersion;
use crate::history::past_keys::{KeyCursor, PastKeysQuery, find_path};
use crate::history::search::is_itself;
use crate::state::machine::Machine;
use crate::v2::NodeRef;
use crate::v3::KeyValue;

/// Approximate limit for the memory of the candidates of a page.
const CANDIDATE_BYTES_MAX: usize = 32 << 20;
/// The memory of a candidate, apart from its key and its value.
const CANDIDATE_OVERHEAD: usize = 192;

/// A key of either API in a state.
pub(super) struct Version {
    /// Has the value or its location. `None` for a directory.
    pub stored: Option<KeyValue>,
    /// Revisions, or indexes of the v2 API.
    pub created: u64,
    pub modified: u64,
    pub lease: LeaseId,
    /// The key has a lease or a TTL, or is in a directory with a TTL.
    pub expires: bool,
}

impl Version {
    pub fn of_key(kv: &KeyValue) -> Self {
        let parts = kv.parts();
        let (created, modified, lease) = (parts.create_revision.get(), parts.mod_revision.get(), parts.lease);
        Self { stored: Some(kv.clone()), created, modified, lease, expires: lease != LeaseId::NONE }
    }

    fn of_node(node: NodeRef<'_>) -> Self {
        let in_memory = || Some(KeyValue::of_whole_node(&node.key(), node.modified(), node.value()?));
        Self {
            stored: node.version_in_file().or_else(in_memory),
            created: node.created().get(),
            modified: node.modified().get(),
            lease: LeaseId::NONE,
            expires: node.expires_at().is_some(),
        }
    }

    pub fn find(machine: &Machine, api: ApiVersion, key: &[u8]) -> Option<Self> {
        match api {
            ApiVersion::V2 => machine.store.lookup(key).ok().map(Self::of_node),
            ApiVersion::V3 => machine.mvcc.get(key, machine.mvcc.revision()).map(Self::of_key),
        }
    }

    pub const fn is_dir(&self) -> bool {
        self.stored.is_none()
    }

    fn memory(&self, key: &[u8]) -> usize {
        let value = self.stored.as_ref().filter(|kv| kv.is_in_memory()).map_or(0, KeyValue::value_len);
        CANDIDATE_OVERHEAD + 2 * key.len() + value
    }
}

/// The first selected keys of the earlier state after a cursor.
#[derive(Default)]
pub(super) struct Candidates {
    after: Option<KeyCursor>,
    pub keys: BTreeMap<KeyCursor, Version>,
    bytes: usize,
    /// The first key for which there was no room.
    pub end: Option<KeyCursor>,
}

impl Candidates {
    pub fn after(after: Option<KeyCursor>) -> Self {
        Self { after, ..Self::default() }
    }

    /// Accepts keys in any order. A key keeps the first version that it gets.
    pub fn add(&mut self, at: KeyCursor, version: impl FnOnce() -> Version) {
        if self.end.as_ref().is_some_and(|end| at >= *end) || self.keys.contains_key(&at) {
            return;
        }
        if self.after.as_ref().is_none_or(|after| at > *after) {
            let version = version();
            self.bytes += version.memory(&at.key);
            self.keys.insert(at, version);
        }

        while self.bytes > CANDIDATE_BYTES_MAX
            && self.keys.len() > 1
            && let Some((last, version)) = self.keys.pop_last()
        {
            self.bytes -= version.memory(&last.key);
            self.end = Some(last);
        }
    }

    /// Adds keys and empty directories. Other directories return with their content.
    pub fn add_v2(&mut self, machine: &Machine, query: &PastKeysQuery, options: &PlanOptions) {
        let parent_expires = parents(machine, &query.key).any(|parent| parent.expires_at().is_some());
        let mut open = Vec::from_iter(find_path(machine, &query.key).map(|node| (node, parent_expires)));

        while let Some((node, parent_expires)) = open.pop() {
            let expires = parent_expires || node.expires_at().is_some();
            if query.page.is_some() {
                open.extend(node.children().map(|child| (child, expires)));
            }
            let is_leaf = node.children().next().is_none() && !node.is_root();
            if is_leaf && !is_itself(&query.key, &node.key()) && options.selects(&node.key()) {
                let at = KeyCursor { key: node.key().into_owned(), api: ApiVersion::V2 };
                self.add(at, || Version { expires, ..Version::of_node(node) });
            }
        }
    }
}

/// The existing nodes above a v2 path, without the root.
fn parents<'m>(machine: &'m Machine, path: &[u8]) -> impl Iterator<Item = NodeRef<'m>> {
    memchr::memchr_iter(b'/', path).skip(1).map_while(|end| machine.store.lookup(&path[..end]).ok())
}
