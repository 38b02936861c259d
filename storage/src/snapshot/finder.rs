//! Reads single keys from a snapshot, by bisection over the blocks of its files.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::values::{OnDamage, ValueReader};
use super::{Change, LayerReader, SnapshotError, SnapshotReader};
use crate::ids::Revision;
use crate::io::medium::StoredFile;
use crate::payload::item_class::ItemClass;
use crate::payload::v3::{split_version_key, version_key};

/// What a file says about a key. See [`Change`].
enum FoundItem {
    /// The item, with locations in place of long values.
    Put(Vec<u8>),
    Removed,
    AllRemoved,
}

/// The first keys of the blocks that were read, by the numbers of the layer and the block.
type FirstKeys = BTreeMap<(usize, usize), Vec<u8>>;

/// Finds items in a snapshot. It blocks.
#[derive(Debug)]
pub struct ItemFinder<F: StoredFile> {
    snapshot: SnapshotReader<F>,
    first_keys: FirstKeys,
}

impl<F: StoredFile> ItemFinder<F> {
    #[must_use]
    pub const fn new(snapshot: SnapshotReader<F>) -> Self {
        Self { snapshot, first_keys: BTreeMap::new() }
    }

    /// The encoded last version that a v3 key got in this revision. A version never changes, so removals don't matter.
    pub fn version(&mut self, key: &[u8], revision: Revision) -> Result<Option<Vec<u8>>, SnapshotError> {
        let mut wanted = vec![ItemClass::KeyVersion as u8];
        version_key(key, revision, u32::MAX, &mut wanted);

        for layer in self.snapshot.layers().enumerate() {
            if let Some((found, FoundItem::Put(item))) = last_until(layer, &wanted, &mut self.first_keys)?
                && split_version_key(&found) == split_version_key(&wanted)
            {
                return with_values(layer.1, &found, &item).map(Some);
            }
        }
        Ok(None)
    }

    /// The encoded node of the v2 API at this path.
    pub fn node(&mut self, path: &[u8]) -> Result<Option<Vec<u8>>, SnapshotError> {
        let wanted = [&[ItemClass::Node as u8], path].concat();
        for layer in self.snapshot.layers().enumerate() {
            let mut get = |key: &[u8]| {
                let last = last_until(layer, key, &mut self.first_keys)?;
                Ok::<_, SnapshotError>(last.filter(|(found, _)| found == key).map(|(_, item)| item))
            };
            match get(&wanted)? {
                Some(FoundItem::Put(item)) => return with_values(layer.1, &wanted, &item).map(Some),
                Some(_) => return Ok(None),
                None => {}
            }

            for slash in (0..wanted.len()).filter(|at| wanted[*at] == b'/') {
                if matches!(get(&wanted[..=slash])?, Some(FoundItem::AllRemoved)) {
                    return Ok(None);
                }
            }
        }
        Ok(None)
    }
}

/// The item of a file with the highest key up to `wanted`.
fn last_until<F: StoredFile>(
    (number, layer): (usize, &LayerReader<F>),
    wanted: &[u8],
    first_keys: &mut FirstKeys,
) -> Result<Option<(Vec<u8>, FoundItem)>, SnapshotError> {
    let (mut low, mut high) = (0, layer.blocks());
    while low < high {
        let middle = low.midpoint(high);
        let first = match first_keys.entry((number, middle)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => unknown.insert(layer.first_key(middle)?),
        };
        if first.as_slice() <= wanted { low = middle + 1 } else { high = middle }
    }

    let mut last = None;
    layer.visit_blocks(low.saturating_sub(1)..low, None, &mut |key, change| {
        if key <= wanted {
            let item = match change {
                Change::Put(item) => FoundItem::Put(item.to_vec()),
                Change::Removed => FoundItem::Removed,
                Change::AllRemoved => FoundItem::AllRemoved,
            };
            last = Some((key.to_vec(), item));
        }
        Ok::<_, SnapshotError>(())
    })?;
    Ok(last)
}

fn with_values<F: StoredFile>(layer: &LayerReader<F>, key: &[u8], item: &[u8]) -> Result<Vec<u8>, SnapshotError> {
    let mut values = ValueReader::new([(0, layer.file().clone())], OnDamage::Fail);
    values.fill(key, item).map(<[u8]>::to_vec).map_err(|error| layer.value_error(error))
}
