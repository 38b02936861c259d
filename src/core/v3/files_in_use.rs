//! Counts the versions whose values are in each snapshot file, so that unused files can be closed.

use std::collections::BTreeMap;

use super::key_value::KeyValue;

#[derive(Default)]
pub(super) struct FilesInUse {
    /// Number of versions for each file.
    versions: BTreeMap<u32, u64>,
    /// Versions that were removed or whose values were moved, while a response that is being created still refers to the file.
    shared: Vec<KeyValue>,
}

impl FilesInUse {
    pub(super) fn add(&mut self, kv: &KeyValue) {
        if let Some(location) = kv.location() {
            *self.versions.entry(location.file).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, kv: &KeyValue) {
        let Some(location) = kv.location() else { return };
        if let Some(count) = self.versions.get_mut(&location.file) {
            *count -= 1;
            if *count == 0 {
                self.versions.remove(&location.file);
            }
        }
        if kv.is_shared() {
            self.shared.push(kv.clone());
        }
    }

    /// For a key space whose files are never closed.
    pub(super) fn forget_shared(&mut self) {
        self.shared.clear();
    }

    /// Whether no version has its value in a file.
    pub(super) fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    pub(super) fn contains(&mut self, file: u32) -> bool {
        self.shared.retain(KeyValue::is_shared);
        self.versions.contains_key(&file)
            || self.shared.iter().any(|kv| kv.location().is_some_and(|location| location.file == file))
    }
}
