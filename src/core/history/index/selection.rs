//! Selects notes and blocks of the change index by key.

use ringd_storage::change_index::{FilterItem, NoteKind};

use crate::history::select::is_below;

/// The changes that a search wants. Keys are selected as by [`crate::history::select::KeySelection::one`].
#[derive(Clone, Copy, Debug)]
pub struct KeyFilter<'k> {
    pub key: &'k [u8],
    pub is_prefix: bool,
    pub v2: bool,
    pub v3: bool,
    pub only_removals: bool,
}

/// The directories above a deeper path aren't looked up in filters, because that takes quadratic time.
const DEPTH_MAX: usize = 32;

impl<'k> KeyFilter<'k> {
    /// The selected path of the v2 API.
    pub(super) fn path(&self) -> &'k [u8] {
        self.key.strip_suffix(b"/").unwrap_or(self.key)
    }

    pub(super) fn selects(&self, kind: NoteKind, key: &[u8]) -> bool {
        let has_key = match kind.is_v2() {
            true => self.v2 && (key == self.path() || self.is_prefix && is_below(key, self.path())),
            false => self.v3 && (key == self.key || self.is_prefix && key.starts_with(self.key)),
        };
        has_key && (kind.removes() || !self.only_removals)
    }

    /// Whether a note removes a directory above the selected path.
    pub(super) fn loses_directory(&self, kind: NoteKind, key: &[u8]) -> bool {
        self.v2 && kind.removes() && kind.is_dir() && is_below(self.path(), key)
    }

    pub(super) fn block_test(&self) -> BlockTest {
        let (path, mut keys, mut directories) = (self.path(), Vec::new(), Vec::new());
        if self.v3 {
            keys.push(if self.is_prefix { FilterItem::prefix(self.key) } else { Some(FilterItem::key(self.key)) });
        }

        if self.v2 {
            keys.push(Some(FilterItem::key(path)));
            keys.extend(self.is_prefix.then(|| FilterItem::prefix(&[path, b"/"].concat())));

            let mut slashes = (1..path.len()).filter(|at| path[*at] == b'/');
            directories.extend(slashes.by_ref().take(DEPTH_MAX).map(|slash| FilterItem::key(&path[..slash])));
            directories.extend(slashes.next().map(|_| FilterItem::REMOVAL));
        }
        BlockTest { keys: keys.into_iter().collect(), directories, only_removals: self.only_removals, namespace: None }
    }
}

/// A [`KeyFilter`] for the Bloom filters of blocks.
pub(super) struct BlockTest {
    /// A block with selected notes has one of these items. `None` if any block may have such notes.
    keys: Option<Vec<FilterItem>>,
    /// A block that removes a directory above the selected path has one of these items.
    directories: Vec<FilterItem>,
    only_removals: bool,
    /// A block with changes in the selected namespace has one of these items.
    namespace: Option<[FilterItem; 2]>,
}

impl BlockTest {
    /// Objects have their namespace as one of their directories, and the Namespace itself is in the directory `namespaces`.
    pub(super) fn within(self, namespace: Option<&str>) -> Self {
        let items = |name: &str| [name, "namespaces"].map(|name| FilterItem::directory_name(name.as_bytes()));
        Self { namespace: namespace.map(items), ..self }
    }

    /// `has_names` says whether the filter has the names of directories.
    pub(super) fn passes(&self, filter: &[u8], has_names: bool) -> bool {
        let has_any = |items: &[FilterItem]| items.iter().any(|item| item.may_be_in(filter));
        let has_namespace = !has_names || self.namespace.is_none_or(|items| has_any(&items));
        let has_key = has_namespace && self.keys.as_deref().is_none_or(has_any);
        match FilterItem::REMOVAL.may_be_in(filter) {
            true => has_key || has_any(&self.directories),
            false => has_key && !self.only_removals,
        }
    }
}
