//! Brings current values from snapshot files back into memory while they fit, for [`super::snapshot_files`].
//!
//! A *pass* visits the keys in their order, which is also that of the files. It skips damaged values, which the check in the
//! background finds.

use ringd_storage::io::medium::StoredFile;

use super::extents::Extent;
use crate::node::Node;
use crate::v3::KeyValue;

/// Size of the values that are read at once.
const BATCH_BYTES: u64 = 2 << 20;
/// Size of the values that one step copies, which takes a few tenths of a millisecond.
const SLICE_BYTES: usize = 128 << 10;
/// Finding a key takes about as long as copying this many bytes.
const VALUE_COST_BYTES: usize = 512;

/// The next key or slot of a pass.
enum Position {
    V3(Vec<u8>),
    V2(u32),
}

/// Whether current values may be in files.
pub(super) struct Loader {
    /// `None` after a complete pass.
    position: Option<Position>,
    /// Whether the memory was full. The pass then waits until half of the memory is free, so that values don't move back and forth.
    was_full: bool,
}

impl Loader {
    /// For a state that has come from files.
    pub(super) const fn new() -> Self {
        Self { position: Some(Position::V3(Vec::new())), was_full: false }
    }

    /// For a state whose values leave the memory.
    pub(super) fn after_eviction() -> Self {
        Self { was_full: true, ..Self::new() }
    }

    pub(super) const fn limit_changed(&mut self) {
        self.was_full = false;
    }

    pub(super) fn is_due(&self, node: &Node, memory_max: u64) -> bool {
        let memory_max = if self.was_full { memory_max / 2 } else { memory_max };
        self.position.is_some() && node.memory() < memory_max && node.can_load_values()
    }

    /// The next versions to read, which may be none although the pass continues.
    pub(super) fn next_versions(&mut self, node: &Node, memory_max: u64) -> Vec<KeyValue> {
        let room_bytes = memory_max.saturating_sub(node.memory());
        let bytes_max = BATCH_BYTES.min(room_bytes) as usize;

        let (versions, next) = match self.position.take() {
            None => (Vec::new(), None),
            Some(Position::V3(key)) => {
                let (found, next) = node.mvcc().current_on_disk(&key, bytes_max);
                (found, Some(next.map_or(Position::V2(0), |key| Position::V3(key.to_vec()))))
            }
            Some(Position::V2(slot)) => {
                let (mut found, next) = node.store().versions_on_disk(slot, bytes_max);
                // The values of past events stay in their files.
                found.retain(|version| node.store().bytes_in_file(version.key()) > 0);
                (found, next.map(Position::V2))
            }
        };

        self.position = next;
        self.was_full = versions.iter().map(|version| version.value_len() as u64).sum::<u64>() >= room_bytes;
        versions
    }
}

/// Values on their way from files into memory.
#[derive(Default)]
pub(super) struct Batch {
    versions: Vec<KeyValue>,
    /// The extents with the values that aren't in memory yet, and their content.
    extents: Vec<(Extent, Vec<u8>)>,
}

impl Batch {
    /// Blocks. `file` returns the file with a number. An extent that can't be read has no content.
    pub(super) fn read<'f, F: StoredFile + 'f>(versions: Vec<KeyValue>, file: impl Fn(u32) -> &'f F) -> Self {
        let read = |extent: Extent| {
            let mut content = vec![0; extent.length];
            let length = file(extent.file).read_at(&mut content, extent.offset).unwrap_or(0);
            content.truncate(length);

            // The page cache would have a second copy.
            file(extent.file).forget_cached_range(extent.offset, extent.length as u64);
            (extent, content)
        };
        Self { extents: Extent::cover(&versions).into_iter().map(read).collect(), versions }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.extents.is_empty()
    }

    pub(super) fn load_some(&mut self, node: &mut Node) {
        let mut cost_bytes = 0;
        while cost_bytes < SLICE_BYTES
            && let Some((extent, content)) = self.extents.last_mut()
        {
            let Some(version) = extent.positions.pop().map(|at| &self.versions[at]) else {
                self.extents.pop();
                continue;
            };

            cost_bytes += version.value_len() + VALUE_COST_BYTES;
            match extent.complete(version, content) {
                Some(whole) if whole.is_node() => node.store_mut().load_value(version, &whole),
                Some(whole) => node.mvcc_mut().load_value(version, whole),
                None => {}
            }
        }
        if self.is_empty() {
            self.versions = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::EtcdIndex;
    use ringd_storage::io::medium::{Access, Medium as _};
    use ringd_storage::io::memory::MemoryMedium;
    use ringd_storage::payload::detached::ValueLocation;

    use super::*;

    /// Only `load_some` drops the versions, which keep their file open, and it isn't called for an empty batch.
    #[test]
    fn a_batch_that_cannot_be_read_is_not_empty() {
        let (medium, value) = (MemoryMedium::new(), vec![7; 100]);
        let version = KeyValue::of_node(b"/key", EtcdIndex::new(1), ValueLocation::new(0, 0, &value));
        medium.put_file("values", value);
        assert!(medium.fail_reads("values", 0..1));
        let file = medium.open("values", Access::Read).unwrap();

        assert!(!Batch::read(vec![version], |_| &file).is_empty());
    }
}
