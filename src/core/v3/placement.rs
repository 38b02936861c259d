//! Moves values between memory and snapshot files.
//!
//! After a snapshot is durable, the file contains the same values as the memory. The caller passes all versions in the file to
//! [`Mvcc::place_change`], which replaces values in memory by their locations: those that a later version has replaced, or all if
//! memory is short. The locations of the other values are remembered for `release.rs`. After a merge of snapshot files, locations in
//! the old files are replaced in the same way, because the old files are deleted.
//!
//! Invariants:
//! 1. Results don't depend on the location of a value, so members may keep different values in memory.
//! 2. A file is in use while a version, or a response that is being created, refers to a value in the file. That includes
//!    remembered locations.

use ringd_storage::ids::Revision;
use ringd_storage::payload::detached::ValueLocation;
use ringd_storage::payload::v3::KeyRange;

use super::Mvcc;
use super::key_value::KeyValue;
use super::versions::{DELETION_BYTES, NONE, end_of};

/// Maximum number of slots that [`Mvcc::versions_on_disk`] visits, which takes less than 100 µs.
const SLOTS_MAX: u32 = 4096;

impl Mvcc {
    /// The memory of all versions and leases, without the values that are in snapshot files.
    pub const fn memory(&self) -> u64 {
        self.versions.memory() + self.leases.bytes()
    }

    /// The part of [`Mvcc::memory`] that can't move to snapshot files. It doesn't depend on where the values are.
    pub const fn fixed_memory(&self) -> u64 {
        self.versions.fixed_memory() + self.leases.bytes()
    }

    /// The size of the index of a full snapshot. [`Mvcc::bytes`] doesn't count it, although very long keys make it as large.
    pub(crate) const fn snapshot_index_bytes(&self) -> u64 {
        self.versions.index_bytes
    }

    /// The additional memory that the deletion of all keys and a full snapshot after the deletion would need.
    pub fn reserved_memory(&self) -> u64 {
        self.keys() * DELETION_BYTES + 2 * self.snapshot_index_bytes()
    }

    /// Whether there are replaced versions, and long values make up most of the data. With shorter values, moving them would cost a
    /// tenth of the processor time, and free little.
    pub(crate) fn may_have_replaced_values(&self) -> bool {
        self.versions.bytes() > 2 * self.versions.fixed_memory() && self.versions.len() as u64 > self.keys()
    }

    /// Processes a version in a snapshot file, as returned by `SnapshotReader::items_with_locations`. If the value is in
    /// one of the `older` files, the new location replaces the old one. If the value is in memory, the location replaces
    /// the value only if `frees_memory` is set, and if the next snapshot doesn't have to contain the value.
    pub fn place(&mut self, version: &[u8], older: &[u32], frees_memory: bool) {
        let Some((id, _, location)) = self.find_saved(version, None, older) else { return };
        if frees_memory || !self.versions[id].kv.is_in_memory() {
            self.move_value(id, location);
        }
    }

    /// Like [`Self::place`]. `sub` is the number of the version's change in its revision, which can change a key twice. Without
    /// `frees_memory`, a value leaves the memory when it is replaced (`release.rs`).
    pub(crate) fn place_change(&mut self, version: &[u8], sub: Option<u32>, older: &[u32], frees_memory: bool) {
        let Some((id, newer, location)) = self.find_saved(version, sub, older) else { return };
        if frees_memory || !self.versions[id].kv.is_in_memory() {
            self.move_value(id, location);
        } else {
            self.note_copy(id, newer, location);
        }
    }

    /// The slots of a version in a file and of the next version, and the location that the value should have. `None` if the value
    /// has to stay where it is.
    fn find_saved(&mut self, version: &[u8], sub: Option<u32>, older: &[u32]) -> Option<(u32, u32, ValueLocation)> {
        let saved = KeyValue::read(version, &mut self.scratch)?;
        let location = saved.location()?;
        let (id, newer) = self.find_version(saved.key(), saved.parts().mod_revision, sub)?;

        let location = match self.versions[id].kv.location() {
            Some(old) => older.contains(&old.file).then_some(location)?,
            None if self.unsaved.contains(id) => return None,
            // A newer file may have the repair of a value that is damaged in this one.
            None => self.versions.copy_of(id).filter(|copy| !older.contains(&copy.file)).unwrap_or(location),
        };
        Some((id, newer, location))
    }

    /// The slot of a key's version with exactly this revision, unless that version is a deletion, and the slot of the next version
    /// or [`NONE`]. Without `sub`, this is the last change of the key in the revision.
    fn find_version(&self, key: &[u8], revision: Revision, sub: Option<u32>) -> Option<(u32, u32)> {
        let head = self.index.head(self.index.find(&self.versions, key)?);
        let end = sub.map_or(end_of(revision), |sub| (revision, sub.saturating_add(1)));
        let (id, newer) = self.versions.search(head, end, &mut 0);

        let version = (id != NONE).then(|| &self.versions[id])?;
        let is_found = version.revision == revision && sub.is_none_or(|sub| sub == version.sub());
        (is_found && !version.is_deleted()).then_some((id, newer))
    }

    fn version_at(&self, key: &[u8], revision: Revision) -> Option<u32> {
        self.find_version(key, revision, None).map(|(id, _)| id)
    }

    /// A key's version with exactly this revision, unless that version is a deletion.
    #[must_use]
    pub fn version(&self, key: &[u8], revision: Revision) -> Option<&KeyValue> {
        self.version_at(key, revision).map(|id| &self.versions[id].kv)
    }

    /// Replaces a value that is damaged in its file by `kv`, a copy from another member, which stays in memory. The next
    /// snapshot contains the value again.
    pub fn repair(&mut self, kv: KeyValue) {
        let found = self.version_at(kv.key(), kv.parts().mod_revision);
        if let Some(id) = found.filter(|id| !self.versions[*id].kv.is_in_memory()) {
            self.versions.replace(id, kv);
            self.unsaved.changed(id);
        }
    }

    /// Replaces `in_file` by the same version with its value, unless the version was replaced or has moved in the meantime.
    pub(crate) fn load_value(&mut self, in_file: &KeyValue, whole: KeyValue) {
        let Some((id, NONE)) = self.find_version(in_file.key(), in_file.parts().mod_revision, None) else { return };
        if !self.versions[id].kv.is_same(in_file) {
            return;
        }

        self.versions.replace(id, whole);
        // A merge doesn't know an unsaved version, so its location would keep a replaced file open.
        if let Some(copy) = in_file.location().filter(|_| !self.unsaved.contains(id)) {
            self.note_copy(id, NONE, copy);
        }
    }

    /// Like [`Self::versions_on_disk`], for the newest versions of the keys from `from` on.
    pub(crate) fn current_on_disk(&self, from: &[u8], bytes_max: usize) -> (Vec<KeyValue>, Option<&[u8]>) {
        let (mut found, mut bytes, mut visited) = (Vec::new(), 0, 0);
        let next = self.walk(&KeyRange { key: from, end: b"\0" }, |head| {
            if bytes >= bytes_max || visited == SLOTS_MAX {
                return false;
            }

            visited += 1;
            let version = &self.versions[head];
            if !version.is_deleted() && !version.kv.is_in_memory() {
                bytes += version.kv.value_len();
                found.push(version.kv.clone());
            }
            true
        });
        (found, next)
    }

    /// Versions whose values are in files, beginning with slot `from`, until their values have about `bytes_max` bytes.
    /// Also returns the slot to continue with, or `None` at the end.
    #[must_use]
    pub fn versions_on_disk(&self, from: u32, bytes_max: usize) -> (Vec<KeyValue>, Option<u32>) {
        let (mut found, mut bytes) = (Vec::new(), 0);
        if self.versions.files.is_empty() {
            return (found, None);
        }

        for id in from..self.versions.slots() {
            if bytes >= bytes_max || id - from == SLOTS_MAX {
                return (found, Some(id));
            }
            let kv = &self.versions[id].kv;
            if !kv.is_in_memory() && !self.versions[id].is_deleted() {
                bytes += kv.value_len();
                found.push(kv.clone());
            }
        }
        (found, None)
    }

    /// Some versions that no snapshot contains yet and whose values are in these files, beginning with slot `from`. A put with
    /// `ignore_value` creates such versions. Also returns the slot to continue with, or `None` at the end.
    pub(crate) fn left_in_files(&self, files: &[u32], from: u32) -> (Vec<KeyValue>, Option<u32>) {
        let end = self.versions.slots().min(from.saturating_add(SLOTS_MAX));
        let unsaved = (from..end).filter(|id| self.unsaved.contains(*id)).map(|id| &self.versions[id]);
        let is_in_files = |kv: &&KeyValue| kv.location().is_some_and(|location| files.contains(&location.file));
        let found = unsaved.filter(|version| !version.is_deleted()).map(|version| &version.kv).filter(is_in_files);
        (found.cloned().collect(), (end < self.versions.slots()).then_some(end))
    }

    /// Whether values in a file are still needed.
    pub fn uses_file(&mut self, file: u32) -> bool {
        self.versions.files.contains(file)
    }
}
