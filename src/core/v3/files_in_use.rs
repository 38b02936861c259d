//! Counts the versions whose values are in each snapshot file, so that unused files can be closed.

use std::collections::BTreeMap;

use ringd_storage::payload::detached::ValueLocation;

use super::key_value::KeyValue;
use crate::collections::sparse::SparseMap;
use crate::step::Step;

/// A number for each file, unless it is zero.
#[derive(Default)]
struct Counts(BTreeMap<u32, u64>);

impl Counts {
    fn add(&mut self, location: ValueLocation) {
        *self.0.entry(location.file).or_default() += 1;
    }

    fn remove(&mut self, location: ValueLocation) {
        if let Some(count) = self.0.get_mut(&location.file) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(&location.file);
            }
        }
    }
}

#[derive(Default)]
pub(super) struct FilesInUse {
    /// The versions whose values are only in a file.
    versions: Counts,
    /// Versions that were removed or whose values were moved, while a response that is being created still refers to the file.
    shared: Vec<KeyValue>,
    /// The locations of saved values that are also in memory, by the slots of their versions.
    copies: SparseMap<ValueLocation>,
    copy_counts: Counts,
}

impl FilesInUse {
    pub(super) fn add(&mut self, kv: &KeyValue) {
        if let Some(location) = kv.location() {
            self.versions.add(location);
        }
    }

    pub(super) fn remove(&mut self, kv: &KeyValue) {
        let Some(location) = kv.location() else { return };
        self.versions.remove(location);
        if kv.is_shared() {
            self.shared.push(kv.clone());
        }
    }

    pub(super) fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    pub(super) fn copy(&self, id: u32) -> Option<ValueLocation> {
        self.copies.get(id)
    }

    pub(super) fn set_copy(&mut self, id: u32, copy: ValueLocation) {
        self.copy_counts.add(copy);
        if let Some(old) = self.copies.insert(id, copy) {
            self.copy_counts.remove(old);
        }
    }

    pub(super) fn remove_copy(&mut self, id: u32) {
        if let Some(old) = self.copies.remove(id) {
            self.copy_counts.remove(old);
        }
    }

    /// For a key space whose files are never closed.
    pub(super) fn forget_shared(&mut self) {
        self.shared.clear();
    }

    /// Whether all values are in memory.
    pub(super) fn is_empty(&self) -> bool {
        self.versions.0.is_empty()
    }

    pub(super) fn contains(&mut self, file: u32) -> bool {
        self.shared.retain(KeyValue::is_shared);
        self.versions.0.contains_key(&file)
            || self.copy_counts.0.contains_key(&file)
            || self.shared.iter().any(|kv| kv.location().is_some_and(|location| location.file == file))
    }

    /// Frees a part of the locations of a replaced key space.
    pub(super) fn free_step(&mut self) -> Step {
        self.copies.free_step()
    }
}
