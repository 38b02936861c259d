//! The values that an operation needs from snapshot files before it can continue.
//!
//! The operation stops when a value is missing. The caller reads the files and continues the operation, which then finds the
//! values here.

use super::key_value::KeyValue;

#[derive(Debug, Default)]
pub struct NeededValues {
    missing: Vec<KeyValue>,
    /// Number of versions that the caller is reading.
    awaited: usize,
    /// Each version as requested, and the same version with its value.
    found: Vec<(KeyValue, KeyValue)>,
}

impl NeededValues {
    /// The version with its value in memory. A value from [`NeededValues::provide`] is returned only once. If the value
    /// has to be read first, returns `None` and adds the version to the missing ones.
    pub(super) fn get(&mut self, kv: &KeyValue) -> Option<KeyValue> {
        if kv.is_in_memory() {
            return Some(kv.clone());
        }
        if let Some(at) = self.found.iter().position(|(without, _)| without.is_same(kv)) {
            return Some(self.found.swap_remove(at).1);
        }
        self.request(kv);
        None
    }

    /// Adds the version to the missing ones, unless its value is in memory.
    pub(crate) fn request(&mut self, kv: &KeyValue) {
        let is_known =
            self.found.iter().map(|(without, _)| without).chain(&self.missing).any(|other| other.is_same(kv));
        if !kv.is_in_memory() && !is_known {
            self.missing.push(kv.clone());
        }
    }

    /// The version `needed` with its value, for an operation outside of the v3 API. Drops all other values: a read can end
    /// after a snapshot from the leader has replaced the operation that requested the value.
    pub(crate) fn take_found(&mut self, needed: Option<&KeyValue>) -> Option<KeyValue> {
        let is_needed = |without: &KeyValue| needed.is_some_and(|needed| needed.is_same_version(without));
        self.found.drain(..).find(|(without, _)| is_needed(without)).map(|(_, whole)| whole)
    }

    /// Removes the missing versions. The caller passes them to [`NeededValues::provide`] with their values.
    pub fn take_missing(&mut self) -> Vec<KeyValue> {
        self.awaited += self.missing.len();
        std::mem::take(&mut self.missing)
    }

    /// Adds versions with their values.
    pub fn provide(&mut self, found: impl IntoIterator<Item = (KeyValue, KeyValue)>) {
        let before = self.found.len();
        self.found.extend(found);
        self.awaited = self.awaited.saturating_sub(self.found.len() - before);
    }

    /// Whether the operation can't continue yet.
    pub fn is_waiting(&self) -> bool {
        self.awaited > 0 || !self.missing.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::EtcdIndex;

    use super::*;

    #[test]
    fn a_value_of_another_version_is_never_taken() {
        let node = |path: &[u8], index| KeyValue::of_whole_node(path, EtcdIndex::new(index), b"value");
        let (needed, mut values) = (node(b"/a", 5), NeededValues::default());
        for late in [node(b"/a", 4), node(b"/b", 5)] {
            values.provide([(late.clone(), late)]);
            assert_eq!(values.take_found(Some(&needed)), None);
        }
        values.provide([(needed.clone(), needed.clone()), (node(b"/b", 1), node(b"/b", 1))]);
        assert_eq!(values.take_found(Some(&needed)), Some(needed));
    }
}
