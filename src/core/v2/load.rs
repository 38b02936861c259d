//! Loads and validates snapshots, and replaces a store by a loaded one.
//!
//! Invalid items result in an error, never in a panic. A loaded store has the nodes, deadlines and newest events of the
//! original.

use std::rc::Rc;

use ringd_storage::ids::EtcdIndex;
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::payload::codec::{self, CodecError};
use ringd_storage::payload::detached::{ValueLocation, split};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::{EventNode, EventRecord, NodeRecord, StoreRecord};

use super::event::{Action, Event};
use super::files_in_use::FilesInUse;
use super::image::{Content, Image, ImageParts, NodeDeadline, PATH_BYTES_MAX};
use super::tree::ROOT;
use super::watch::{Fired, PathWatcherId};
use super::{Store, StoreOptions};
use crate::step::Step;

/// Number of deadlines freed per slice.
const DEADLINES_PER_SLICE: usize = 2048;

/// The reason why a snapshot is invalid.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The value of an item can't be decoded.
    #[error("snapshot item {}: {source}", key.escape_ascii())]
    Record { key: Vec<u8>, source: CodecError },
    /// An item contradicts others, or the items are in the wrong order. `reason` states the violated rule.
    #[error("snapshot item {} breaks a rule: {reason}", key.escape_ascii())]
    Inconsistent { key: Vec<u8>, reason: &'static str },
    #[error("snapshot has no store record")]
    NoStoreRecord,
}

/// Builds a store from snapshot items, which arrive one by one in the order of their keys.
pub struct Loader {
    store: Store,
    has_store_record: bool,
    /// The parent directory of the last node, and its path. The next node usually has the same parent.
    parent: (u32, Vec<u8>),
}

impl Store {
    /// Builds a store from items in the order of their keys. Skips items that belong to other parts of the state.
    ///
    /// # Errors
    /// [`LoadError`] if the items are invalid.
    pub fn load<'i>(
        options: &StoreOptions,
        items: impl IntoIterator<Item = (&'i [u8], &'i [u8])>,
    ) -> Result<Self, LoadError> {
        let mut loader = Loader::new(options);
        for (key, value) in items {
            loader.item(key, value)?;
        }
        loader.finish()
    }

    /// Takes over the watchers of `old`, the store that this one replaces. The events that the watchers have missed are taken
    /// from the history of this store, and appended to `fired`. (etcd's watchers silently miss these events.)
    ///
    /// A watcher is ended if its missed events are unknown: all watchers if the history starts too late, otherwise those below
    /// directories that were removed in the meantime. Their tokens and identifiers are appended to `ended`.
    ///
    /// # Panics
    /// This store already has watchers.
    pub fn take_over(&mut self, old: &mut Self, fired: &mut Vec<Fired>, ended: &mut Vec<(u64, PathWatcherId)>) {
        assert!(self.watchers.is_empty(), "store: a new store has no watchers");
        std::mem::swap(&mut self.watchers, &mut old.watchers);
        self.tree.number_after(&old.tree);
        self.expiry.set_clock(old.expiry.clock());
        let missed_from = old.index.next();
        if self.watchers.is_empty() || missed_from > self.index {
            return;
        }
        if self.history.oldest().is_none_or(|oldest| oldest > missed_from) {
            self.watchers.end_below(b"/", ended);
            return;
        }

        let missed = self.history.since(missed_from);
        for event in missed.filter(|event| !event.silent) {
            if event.action.removes() {
                self.watchers.notify_at(event.key(), event, true, fired);
                if event.node().dir {
                    self.watchers.end_below(event.key(), ended);
                }
            }
            self.watchers.notify(event, fired);
        }
    }

    /// Frees a part of a replaced store, which takes about 100 µs. Is done when only small parts are left.
    pub fn free_step(&mut self) -> Step {
        self.expiry.free_step(DEADLINES_PER_SLICE).and_then(|| self.tree.free_step())
    }
}

impl Loader {
    /// The memory of the items that were loaded so far.
    pub(crate) const fn memory(&self) -> u64 {
        self.store.memory()
    }

    #[must_use]
    pub fn new(options: &StoreOptions) -> Self {
        Self { store: Store::new(options), has_store_record: false, parent: (ROOT, b"/".to_vec()) }
    }

    /// Loads the next item. Returns false if the item doesn't belong to the store.
    ///
    /// # Errors
    /// [`LoadError`] if the item is invalid or out of order. The loader can't be used afterwards.
    pub fn item(&mut self, key: &[u8], value: &[u8]) -> Result<bool, LoadError> {
        let Some((&class, rest)) = key.split_first() else {
            return Err(inconsistent(key, "a key has at least a class"));
        };
        let record = || split(class, value).ok_or_else(|| inconsistent(key, "a location has all its bytes"));
        if class == ItemClass::Store as u8 {
            self.store_record(key, decode(key, value)?)?;
        } else if class == ItemClass::Node as u8 {
            let ([location, _], record) = record()?;
            self.node(key, rest, location, &decode(key, record)?)?;
        } else if class == ItemClass::Event as u8 {
            let (locations, record) = record()?;
            self.event(key, rest, locations, &decode(key, record)?)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Returns the complete store.
    ///
    /// # Errors
    /// [`LoadError::NoStoreRecord`], or [`LoadError::Inconsistent`] if the history ends before the store's index.
    pub fn finish(self) -> Result<Store, LoadError> {
        if !self.has_store_record {
            return Err(LoadError::NoStoreRecord);
        }
        let mut store = self.store;
        // All loaded nodes are part of the snapshot, so the next layer doesn't have to contain them.
        store.tree.unsaved = Default::default();
        if store.history.newest().unwrap_or_default() != store.index {
            return Err(inconsistent(b"(history)", "the newest event has the store's index"));
        }
        Ok(store)
    }

    fn store_record(&mut self, key: &[u8], record: StoreRecord<'_>) -> Result<(), LoadError> {
        if self.has_store_record || key.len() != 1 {
            return Err(inconsistent(key, "there is one store record"));
        }
        self.has_store_record = true;
        self.store.index = record.index;
        self.store.set_cluster_version(record.cluster_version);
        self.store.stats.restore(&record.stats);
        self.store.expiry.set_next_seq(record.expiry_seq);
        Ok(())
    }

    /// `location` is the location of the value if it is in a file.
    fn node(
        &mut self,
        key: &[u8],
        path: &[u8],
        location: Option<ValueLocation>,
        record: &NodeRecord<'_>,
    ) -> Result<(), LoadError> {
        if !self.has_store_record {
            return Err(inconsistent(key, "the store record comes first"));
        }
        if !super::ops::is_clean(path) {
            return Err(inconsistent(key, "a path is absolute, clean and bounded"));
        }
        if record.created > record.modified || record.modified > self.store.index {
            return Err(inconsistent(key, "created <= modified <= the store's index"));
        }

        let store = &mut self.store;
        let cut = path.iter().rposition(|&byte| byte == b'/').unwrap_or_default();
        let parent_path = if cut == 0 { b"/" } else { &path[..cut] };
        if self.parent.1 != parent_path {
            let id = store.tree.find(parent_path).filter(|&id| store.tree.is_dir(id));
            self.parent.0 = id.ok_or_else(|| inconsistent(key, "the parent is a directory and precedes the node"))?;
            self.parent.1.clear();
            self.parent.1.extend_from_slice(parent_path);
        }

        if store.tree.find(path).is_some() {
            return Err(inconsistent(key, "a path occurs once"));
        }

        let forgets = mutation::is_on(Mutation::ForgetRefresh) && record.modified > record.created;
        let expires_at = record.expires_at.filter(|_| !forgets);
        let deadline = expires_at.map(|at| NodeDeadline { at, seq: record.expiry_seq });
        if let Some(deadline) = deadline
            && (deadline.seq >= store.expiry.next_seq() || store.expiry.get(deadline).is_some())
        {
            return Err(inconsistent(key, "expiry order numbers are unique and below the store's next order number"));
        }

        let in_file = location.map(|location| store.tree.files.value(location));
        let content = match (&in_file, record.value) {
            (Some(in_file), Some(_)) => Content::InFile(in_file),
            (_, value) => Content::of(value),
        };
        let parts = ImageParts { path, content, created: record.created, modified: record.modified, deadline };
        let stored = parts.build_stored(&mut store.scratch);
        let id = store.tree.insert(self.parent.0, path, stored);
        if let Some(deadline) = deadline {
            store.expiry.insert_loaded(deadline, id);
        }
        Ok(())
    }

    fn event(
        &mut self,
        key: &[u8],
        rest: &[u8],
        [node_at, prev_at]: [Option<ValueLocation>; 2],
        record: &EventRecord<'_>,
    ) -> Result<(), LoadError> {
        let store = &mut self.store;
        if rest != record.index.get().to_be_bytes() || record.index > store.index || record.index == EtcdIndex::ZERO {
            return Err(inconsistent(key, "an event's key is its index, which the store has reached"));
        }
        if store.history.newest().is_some_and(|newest| newest.next() != record.index) {
            return Err(inconsistent(key, "events have consecutive indexes"));
        }
        let action = Action::from_number(record.action).ok_or_else(|| inconsistent(key, "an action is known"))?;
        let mut image = |node: &EventNode<'_>, location| {
            if node.path.is_empty() || node.path.len() > PATH_BYTES_MAX {
                return Err(inconsistent(key, "a path has a bounded length"));
            }
            Ok(event_image(node, location, &mut store.tree.files, &mut store.scratch))
        };
        let prev = record.prev.as_ref().map(|prev| image(prev, prev_at)).transpose()?;
        let node = match (&prev, action.removes()) {
            (Some(prev), true) if prev.path() == record.node.path => prev.clone(),
            (_, true) => return Err(inconsistent(key, "a removal has a previous node of the same path")),
            (_, false) => image(&record.node, node_at)?,
        };
        let event = Event { index: record.index, at: record.at, action, silent: record.silent, node, prev };
        store.history.push(Rc::new(event));
        Ok(())
    }
}

/// Builds the image of an event's node. Only directories have no value, because a removed node shares the image of `prev`.
fn event_image(
    node: &EventNode<'_>,
    location: Option<ValueLocation>,
    files: &mut FilesInUse,
    scratch: &mut Vec<u8>,
) -> Image {
    let in_file = location.filter(|_| !node.dir).map(|location| files.value(location));
    let in_memory = Content::of((!node.dir).then_some(node.value.unwrap_or_default()));
    let content = in_file.as_ref().map_or(in_memory, Content::InFile);
    let deadline = node.expires_at.map(|at| NodeDeadline { at, seq: 0 });
    ImageParts { path: node.path, content, created: node.created, modified: node.modified, deadline }.build(scratch)
}

fn decode<'v, T: serde::Deserialize<'v>>(key: &[u8], value: &'v [u8]) -> Result<T, LoadError> {
    codec::decode(value).map_err(|source| LoadError::Record { key: key.to_vec(), source })
}

fn inconsistent(key: &[u8], reason: &'static str) -> LoadError {
    LoadError::Inconsistent { key: key.to_vec(), reason }
}
