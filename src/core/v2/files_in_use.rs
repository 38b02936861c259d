//! The snapshot files that contain values of nodes and events (`placement.rs`).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use ringd_storage::payload::detached::ValueLocation;

use super::image::{FileValue, Image};
use crate::v3::KeyValue;

#[derive(Default)]
pub(super) struct FilesInUse {
    /// A reference to the number of each file. All further references belong to images.
    numbers: BTreeMap<u32, Rc<u32>>,
    /// Nodes whose values a caller may be reading.
    lent: RefCell<Vec<KeyValue>>,
}

impl FilesInUse {
    pub(super) fn value(&mut self, location: ValueLocation) -> FileValue {
        let number = self.numbers.entry(location.file).or_insert_with(|| Rc::new(location.file));
        FileValue { location, file: Rc::clone(number) }
    }

    /// The node with this image, if its value is in a file. The file stays in use until the caller drops the result.
    pub(super) fn lend(&self, path: &[u8], image: &Image) -> Option<KeyValue> {
        let version = version_in_file(path, image)?;
        let mut lent = self.lent.borrow_mut();
        if lent.len() == lent.capacity() {
            lent.retain(KeyValue::is_shared);
            let count = lent.len();
            lent.reserve(count);
        }
        lent.push(version.clone());
        Some(version)
    }

    pub(super) fn contains(&mut self, file: u32) -> bool {
        self.numbers.retain(|_, number| Rc::strong_count(number) > 1);
        let lent = self.lent.get_mut();
        lent.retain(KeyValue::is_shared);
        let is_lent = |version: &KeyValue| version.location().is_some_and(|location| location.file == file);
        self.numbers.contains_key(&file) || lent.iter().any(is_lent)
    }
}

/// The node with this path and image, if its value is in a file.
pub(super) fn version_in_file(path: &[u8], image: &Image) -> Option<KeyValue> {
    image.in_file().map(|value| KeyValue::of_node(path, image.modified(), value.location))
}
