//! A version of a key, stored as an encoded `KeyValue` message of etcd's API.
//!
//! The message is encoded once, when a write is applied or a snapshot is loaded. Responses, events and snapshots share its
//! bytes. Long values may be in a snapshot file instead of in memory (`placement.rs`). The other fields are always in memory.
//!
//! Nodes of the v2 API have another form in memory. Only while a value is read from its file, or requested from another member,
//! the node is a [`KeyValue`] with the path as its key and the `modifiedIndex` as its revision. The field `version` is 0 for such
//! a node, and above 0 for each version of a v3 key with a value.

use std::sync::Arc;

use ringd_storage::ids::{EtcdIndex, LeaseId, Revision};
use ringd_storage::payload::detached::{
    self, LOCATION_BYTES, ValueLocation, is_detached, location_of, without_location,
};
use ringd_storage::payload::key_value::key_of;
use ringd_storage::payload::protobuf::varint_len;
use ringd_storage::snapshot::LONG_VALUE_BYTES;

pub use ringd_storage::payload::key_value::KeyValueRecord as Parts;

/// The overhead of the allocator and of the reference counts.
pub(super) const ALLOCATION_BYTES: usize = 2 * size_of::<usize>() + 16;

/// Maximum size of a node of the v2 API without its path and its value.
const NODE_HEAD_BYTES: usize = 40;

fn node_record<'a>(path: &'a [u8], modified: EtcdIndex, value: &'a [u8]) -> Parts<'a> {
    Parts { key: path, mod_revision: Revision::new(modified.get()), value, ..Parts::default() }
}

/// The length of a message with only these two fields, each of which has a tag of one byte.
const fn deletion_len(key: &[u8], revision: Revision) -> usize {
    2 + varint_len(key.len() as u64) + key.len() + varint_len(revision.get())
}

/// Clones share the same bytes, and so does the thread that writes a snapshot.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyValue(Arc<[u8]>);

impl KeyValue {
    /// Encodes a message. `scratch` is a reusable buffer.
    pub(super) fn build(parts: &Parts<'_>, scratch: &mut Vec<u8>) -> Self {
        scratch.clear();
        parts.encode_into(scratch);
        Self(scratch.as_slice().into())
    }

    /// A version whose value is in a file. Ignores `parts.value`.
    pub(super) fn in_file(parts: &Parts<'_>, location: ValueLocation) -> Self {
        let mut bytes = Vec::with_capacity(parts.key.len() + NODE_HEAD_BYTES);
        detached::detach(parts, location, &mut bytes);
        Self(bytes.into())
    }

    /// A node of the v2 API whose value is in a file.
    pub(crate) fn of_node(path: &[u8], modified: EtcdIndex, location: ValueLocation) -> Self {
        Self::in_file(&node_record(path, modified, b""), location)
    }

    /// A node of the v2 API with its value.
    pub(crate) fn of_whole_node(path: &[u8], modified: EtcdIndex, value: &[u8]) -> Self {
        Self::build(&node_record(path, modified, value), &mut Vec::new())
    }

    /// Whether this is a node of the v2 API. Also true for the deletion of a v3 key, which has no value to read or request.
    pub fn is_node(&self) -> bool {
        self.parts().version == 0
    }

    /// The path, the `modifiedIndex` and the value of a node of the v2 API.
    pub(crate) fn node_parts(&self) -> (&[u8], EtcdIndex, &[u8]) {
        let parts = self.parts();
        (parts.key, EtcdIndex::new(parts.mod_revision.get()), parts.value)
    }

    /// Whether both are the same version of the same key, wherever the value is.
    #[must_use]
    pub fn is_same_version(&self, other: &Self) -> bool {
        let (one, other) = (self.parts(), other.parts());
        let is_node = |parts: &Parts<'_>| parts.version == 0;
        (one.key, one.mod_revision, is_node(&one)) == (other.key, other.mod_revision, is_node(&other))
    }

    /// Describes the version in messages for people.
    #[must_use]
    pub fn name(&self) -> String {
        let Parts { key, mod_revision, .. } = self.parts();
        let position = if self.is_node() { "index" } else { "revision" };
        format!("key \"{}\" at {position} {mod_revision}", key.escape_ascii())
    }

    /// The message for the deletion of a key.
    pub(super) fn of_deletion(key: &[u8], revision: Revision) -> Self {
        let parts = Parts { key, mod_revision: revision, ..Parts::default() };
        Self::build(&parts, &mut Vec::with_capacity(deletion_len(key, revision)))
    }

    /// The [`KeyValue::weight`] of [`KeyValue::of_deletion`].
    pub(super) const fn deletion_weight(key: &[u8], revision: Revision) -> u64 {
        (deletion_len(key, revision) + ALLOCATION_BYTES) as u64
    }

    /// An empty placeholder for free slots and for deletions in the table of versions (`versions.rs`).
    pub(super) fn vacant() -> Self {
        Self(Arc::from([]))
    }

    /// Validates an encoded message, or a version whose value is in a file ([`detached`]). Returns `None` unless it is exactly
    /// what ringd creates.
    pub(super) fn read(bytes: &[u8], scratch: &mut Vec<u8>) -> Option<Self> {
        let message = without_location(bytes);
        let parts = Parts::decode(message)?;
        scratch.clear();
        parts.encode_into(scratch);
        let is_canonical = *scratch == message && !parts.key.is_empty();
        (is_canonical && (parts.value.is_empty() || !is_detached(bytes))).then(|| Self(bytes.into()))
    }

    /// The bytes that [`KeyValue::read`] accepts.
    pub(super) fn stored(&self) -> &[u8] {
        &self.0
    }

    /// [`KeyValue::stored`] for another thread.
    pub(super) fn share(&self) -> Arc<[u8]> {
        Arc::clone(&self.0)
    }

    /// The encoded `mvccpb.KeyValue`.
    ///
    /// # Panics
    /// The value isn't in memory.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        assert!(self.is_in_memory(), "the value must be read from its file first");
        &self.0
    }

    /// The length of the encoded message with its value.
    #[inline]
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        let value = if self.is_in_memory() { 0 } else { self.value_len() };
        without_location(&self.0).len() + if value > 0 { 1 + varint_len(value as u64) + value } else { 0 }
    }

    #[inline]
    pub fn key(&self) -> &[u8] {
        key_of(without_location(&self.0)).unwrap_or_default()
    }

    /// Decodes all fields. The value is empty unless it is in memory.
    ///
    /// # Panics
    /// Never, because the message was validated or encoded by this type.
    #[inline]
    pub fn parts(&self) -> Parts<'_> {
        Parts::decode(without_location(&self.0)).expect("the message was validated")
    }

    /// Whether the value is in memory, and not in a snapshot file.
    #[inline]
    pub fn is_in_memory(&self) -> bool {
        !is_detached(&self.0)
    }

    #[inline]
    pub fn location(&self) -> Option<ValueLocation> {
        location_of(&self.0)
    }

    #[inline]
    pub fn value_len(&self) -> usize {
        self.location().map_or_else(|| self.parts().value.len(), |location| location.length as usize)
    }

    /// The length of the key and the value.
    #[inline]
    pub(crate) fn content_bytes(&self) -> u64 {
        (self.key().len() + self.value_len()) as u64
    }

    /// The same version with its value in memory. Returns `None` if `value` differs from the original one.
    #[must_use]
    pub fn with_value(&self, value: &[u8]) -> Option<Self> {
        self.location()?.is_of(value).then(|| {
            let mut bytes = Vec::with_capacity(self.encoded_len());
            detached::attach(&self.0, value, &mut bytes);
            Self(bytes.into())
        })
    }

    /// Whether two versions share the same bytes in memory.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// The same bytes in a new allocation.
    pub(super) fn copied(&self) -> Self {
        Self(self.stored().into())
    }

    /// Whether clones of this version exist.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Appends the message for requests with `keys_only` to `out`. It has no value, and as in etcd 3.7 no lease.
    #[inline]
    pub fn write_without_value(&self, out: &mut Vec<u8>) {
        Parts { value: b"", lease: LeaseId::NONE, ..self.parts() }.encode_into(out);
    }

    /// The number of bytes that [`KeyValue::write_without_value`] appends.
    #[inline]
    #[must_use]
    pub fn len_without_value(&self) -> usize {
        let Parts { key, create_revision, mod_revision, version, .. } = self.parts();
        let numbers = [key.len() as u64, create_revision.get(), mod_revision.get(), version];
        key.len() + numbers.into_iter().filter(|number| *number > 0).map(|number| 1 + varint_len(number)).sum::<usize>()
    }

    /// The same version with an empty value.
    pub(super) fn with_empty_value(&self) -> Self {
        Self::build(&Parts { value: b"", ..self.parts() }, &mut Vec::new())
    }

    /// Memory of the version if its value is in memory, including reference counts and the overhead of the allocator.
    pub(super) fn weight(&self) -> u64 {
        (self.encoded_len() + ALLOCATION_BYTES) as u64
    }

    /// The memory of the version after a long value has moved to a file.
    pub(super) fn fixed_memory(&self) -> u64 {
        let is_short = self.is_in_memory() && self.0.len() < LONG_VALUE_BYTES;
        let value_bytes = if is_short { 0 } else { self.value_len() };
        self.weight() - if value_bytes < LONG_VALUE_BYTES { 0 } else { (value_bytes - LOCATION_BYTES) as u64 }
    }

    /// The memory that the version uses now.
    pub(super) fn memory(&self) -> u64 {
        if self.0.is_empty() { 0 } else { (self.0.len() + ALLOCATION_BYTES) as u64 }
    }
}

impl std::fmt::Debug for KeyValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.parts().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_encodings_are_read() {
        let read = |bytes: &[u8]| KeyValue::read(bytes, &mut Vec::new()).is_some();
        assert!(read(b"\x0a\x01a\x18\x03"));
        let out_of_order = b"\x18\x03\x0a\x01a";
        let padded = b"\x0a\x01a\x18\x80\x00";
        for wrong in
            [&b""[..], b"\x18\x03", out_of_order, b"\x0a\x02a", padded, b"\x0a\x01a\x3a\x00", b"\x0a", &[0xff; 30]]
        {
            assert!(!read(wrong), "{wrong:?}");
        }
    }

    #[test]
    fn the_weight_of_a_deletion_is_known_without_its_message() {
        for (length, revision) in [(1, 1), (127, 127), (128, 128), (20_000, 1 << 40)] {
            let (key, revision) = (vec![b'k'; length], Revision::new(revision));
            assert_eq!(KeyValue::deletion_weight(&key, revision), KeyValue::of_deletion(&key, revision).weight());
        }
    }

    #[test]
    fn a_version_keeps_its_size_when_its_value_moves_to_a_file() {
        let parts = Parts { key: b"a", version: 1, value: &[b'v'; 300], ..Parts::default() };
        let whole = KeyValue::build(&parts, &mut Vec::new());
        let mut bytes = Vec::new();
        detached::detach(&parts, ValueLocation::new(1, 5, parts.value), &mut bytes);
        let moved = KeyValue::read(&bytes, &mut Vec::new()).unwrap();
        assert_eq!((moved.key(), moved.value_len(), moved.weight()), (whole.key(), 300, whole.weight()));
        assert_eq!(moved.fixed_memory(), whole.fixed_memory());
        assert!(whole.fixed_memory().abs_diff(moved.memory()) < 8);
        assert_eq!(moved.with_value(parts.value), Some(whole));
        assert_eq!(moved.with_value(b"w"), None);
        bytes.extend_from_slice(b"\x2a\x01v");
        assert_eq!(KeyValue::read(&bytes, &mut Vec::new()), None, "a value in both places");
    }
}
