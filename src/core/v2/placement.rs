//! Moves values of nodes between memory and snapshot files, like `v3/placement.rs` for the v3 API.
//!
//! The path and the `modifiedIndex` of a node identify its value. Outside of the store, a node whose value is in a file is a
//! [`KeyValue`], like a version of a v3 key.
//!
//! An event shares the values of its nodes with the tree at the time of the change. If a value moves from the tree to a file
//! later, the event keeps the value in memory. The limit for the history's size bounds this memory.
//!
//! A refresh changes the `modifiedIndex`, but not the location of the value. After a merge of snapshot files, the new file may
//! therefore lack some nodes and events whose values are in the old files. These values return to the memory
//! ([`Store::left_in_files`], [`Store::keep_value`]), so that the old files can be closed.

use ringd_storage::ids::EtcdIndex;
use ringd_storage::payload::codec;
use ringd_storage::payload::detached::split;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::{KeyWrite, NodeRecord, WriteMethod};

use super::Store;
use super::image::{Content, FileValue, Image};
use crate::v3::KeyValue;

/// Maximum number of slots that one search for values in files visits, which takes less than 100 µs.
const SLOTS_MAX: u32 = 4096;
/// The memory of a node that its size for quotas omits: the rounding of the allocator, and the growth of the path index.
const NODE_SLACK_BYTES: u64 = 16;

impl Store {
    /// The memory of all nodes and events, without the values that are in snapshot files.
    pub const fn memory(&self) -> u64 {
        self.tree.memory() + self.history.memory() as u64
    }

    /// The memory of the nodes that can't move to snapshot files. It doesn't depend on where the values are.
    pub const fn fixed_memory(&self) -> u64 {
        self.tree.fixed_memory() + self.tree.len() as u64 * NODE_SLACK_BYTES + self.expiry.memory()
    }

    /// The memory of the values of nodes that could be in snapshot files.
    pub(crate) const fn long_values_memory(&self) -> u64 {
        self.tree.memory().saturating_sub(self.tree.fixed_memory())
    }

    /// The additional memory that a full snapshot would need.
    pub const fn reserved_memory(&self) -> u64 {
        self.tree.index_bytes
    }

    /// Processes a node in a snapshot file, as returned by `SnapshotReader::items_with_locations`. If the value is in one of
    /// the `older` files, the new location replaces the old one. If the value is in memory, the location replaces the value only
    /// if `frees_memory` is set, and if the next snapshot doesn't have to contain the value.
    pub fn place(&mut self, path: &[u8], item: &[u8], older: &[u32], frees_memory: bool) {
        let Some(([Some(location), _], record)) = split(ItemClass::Node as u8, item) else { return };
        let Ok(NodeRecord { modified, .. }) = codec::decode(record) else { return };
        let Some(id) = self.tree.find(path).filter(|id| self.tree.image(*id).modified() == modified) else { return };
        let image = self.tree.image(id).clone();
        let is_replaced = match image.content() {
            Content::Directory => false,
            Content::InFile(value) => older.contains(&value.location.file),
            Content::Value(_) => frees_memory && !self.tree.unsaved.contains(id),
        };
        if is_replaced {
            let value = self.tree.files.value(location);
            self.tree.place(id, image.placed(value));
        }
    }

    /// The node at a path with exactly this `modifiedIndex`. Earlier versions of the node are found as long as the history
    /// contains them.
    #[must_use]
    pub fn version(&self, path: &[u8], modified: EtcdIndex) -> Option<KeyValue> {
        let is_wanted = |image: &Image| !image.is_dir() && image.modified() == modified;
        let in_tree = || self.tree.find(path).map(|id| self.tree.image(id)).filter(|image| is_wanted(image));
        let in_events = || {
            let images = self.history.iter().flat_map(|event| event.images());
            let found = images.filter(|image| image.path() == path && is_wanted(image));
            found.max_by_key(|image| image.in_file().is_none())
        };
        let image = in_tree().or_else(in_events)?;
        let in_file = self.tree.files.lend(path, image);
        in_file.or_else(|| image.value().map(|value| KeyValue::of_whole_node(path, modified, value)))
    }

    /// Puts a value into memory that was damaged in its file, and that another member has sent. The next snapshot contains the
    /// value again.
    pub fn repair(&mut self, whole: &KeyValue) {
        if let Some(id) = self.keep(whole) {
            self.tree.unsaved.changed(id);
        }
    }

    /// Puts a value into memory whose file was replaced by a merge.
    pub fn keep_value(&mut self, whole: &KeyValue) {
        self.keep(whole);
    }

    /// Puts the value of `in_file` into the tree, unless the node has another value by now, or that value has moved.
    pub(crate) fn load_value(&mut self, in_file: &KeyValue, whole: &KeyValue) {
        let (path, _, value) = whole.node_parts();
        let Some(id) = self.tree.find(path) else { return };
        let image = self.tree.image(id);
        if image.in_file().map(|value| value.location) == in_file.location() {
            self.tree.place(id, image.with_value(value));
        }
    }

    /// Puts a value into memory in the history and the tree. Returns the node of the tree, if its value was in a file.
    fn keep(&mut self, whole: &KeyValue) -> Option<u32> {
        self.history.keep_value(whole);
        let (path, modified, value) = whole.node_parts();
        let id = self.tree.find(path)?;
        let image = self.tree.image(id);
        if image.modified() != modified || image.in_file().is_none() {
            return None;
        }
        let image = image.with_value(value);
        self.tree.place(id, image);
        Some(id)
    }

    /// Some nodes whose values are in these files, beginning with position `from`. Also returns the position to continue with,
    /// or `None` at the end. The events follow the nodes of the tree.
    #[must_use]
    pub fn left_in_files(&self, files: &[u32], from: u32) -> (Vec<KeyValue>, Option<u32>) {
        let is_in_files = |value: &FileValue| files.contains(&value.location.file);
        let (slots, mut found) = (self.tree.slots(), Vec::new());
        let end = slots.min(from.saturating_add(SLOTS_MAX));
        for id in from..end {
            let image = self.tree.image(id);
            if image.in_file().is_some_and(is_in_files) && self.tree.is_in_place(id) {
                found.extend(self.tree.files.lend(&self.tree.path(id), image));
            }
        }
        if end < slots {
            return (found, Some(end));
        }
        let versions = self.history.iter().flat_map(|event| event.versions_in_files());
        found.extend(versions.filter(|version| version.location().is_some_and(|of| files.contains(&of.file))));
        (found, None)
    }

    /// Nodes whose values are in files, beginning with position `from`, until their values have about `bytes_max` bytes. Also
    /// returns the position to continue with, or `None` at the end. The events follow the nodes of the tree.
    #[must_use]
    pub fn versions_on_disk(&self, from: u32, bytes_max: usize) -> (Vec<KeyValue>, Option<u32>) {
        let (mut found, mut bytes) = (Vec::new(), 0);
        let slots = self.tree.slots();
        for position in from.. {
            if bytes >= bytes_max || position - from == SLOTS_MAX {
                return (found, Some(position));
            }
            let before = found.len();
            if position < slots {
                let image = self.tree.image(position);
                if image.in_file().is_some() && self.tree.is_in_place(position) {
                    found.extend(self.tree.files.lend(&self.tree.path(position), image));
                }
            } else if let Some(event) = self.history.get((position - slots) as usize) {
                found.extend(event.versions_in_files());
            } else {
                break;
            }
            bytes += found[before..].iter().map(KeyValue::value_len).sum::<usize>();
        }
        (found, None)
    }

    /// Whether values in a file are still needed.
    pub fn uses_file(&mut self, file: u32) -> bool {
        self.tree.files.contains(file)
    }

    /// The node whose value a write compares, if the value is in a file. [`Store::apply_with`] then needs the value.
    #[must_use]
    pub fn needed_for(&self, write: &KeyWrite<'_>) -> Option<KeyValue> {
        let may_compare = match write.method {
            WriteMethod::Put => write.prev_exist != Some(false),
            WriteMethod::Delete => true,
            WriteMethod::Post => false,
        };
        if !may_compare || write.prev_value.is_none_or(<[u8]>::is_empty) {
            return None;
        }
        let id = self.tree.find(write.path)?;
        self.tree.files.lend(write.path, self.tree.image(id))
    }

    /// The length of the value at `path`, if the value is in a file. Otherwise 0.
    #[inline]
    #[must_use]
    pub fn bytes_in_file(&self, path: &[u8]) -> usize {
        if !self.tree.has_values_in_files() {
            return 0;
        }
        let value = self.tree.find(path).and_then(|id| self.tree.image(id).in_file());
        value.map_or(0, |value| value.location.length as usize)
    }
}
