//! The tree of nodes: slots with links between them, and an index by path.
//!
//! `tree/states.rs` preserves frozen states, `tree/removal.rs` frees removed subtrees in slices, and `unsaved` records the
//! changes for the next incremental snapshot. The rules of the API are in `ops.rs`.
//!
//! Invariants:
//! 1. The root exists, is a directory, and has the identifier [`ROOT`].
//! 2. The path index contains each node exactly once, under its whole path. It may also contain removed nodes, which
//!    [`Tree::find`] skips.
//! 3. Only directories have children. The children of a directory form a doubly linked list, newest first.
//! 4. Before a slot changes, each frozen state that includes its node saves the old content. Two
//!    fields change without being saved: the link to the previous sibling, which frozen states don't use, and the image when
//!    its value moves between memory and a file.
//! 5. No function is recursive, so the depth of the tree doesn't matter for the stack.

use std::borrow::Cow;
use std::collections::VecDeque;

use ringd_storage::ids::EtcdIndex;

use super::files_in_use::FilesInUse;
use super::image::{Content, Image, ImageParts, WHOLE_PATH_MAX};
use crate::collections::path_index::PathIndex;
use crate::collections::slab::{ID_LIMIT, Slab};
use crate::collections::unsaved::UnsavedChanges;
use crate::step::Step;

mod frozen;
mod node;
mod removal;
mod states;

pub(super) use frozen::Reader;
use node::{FILE, NONE, TreeNode, cost, index_bytes};
pub(super) use node::{NODE_OVERHEAD_BYTES, ROOT};
use states::FrozenStates;

/// Describes where the lookup of a path ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Miss {
    /// The deepest existing ancestor.
    pub(super) deepest: u32,
    /// Length of the ancestor's path, or zero for the root.
    pub(super) deepest_len: usize,
    /// Length of the shortest prefix that doesn't exist.
    pub(super) missing_len: usize,
}

/// A removed subtree whose nodes are still in the path index, from `at` on in preorder.
struct IndexedSubtree {
    top: u32,
    at: u32,
    /// The whole path of `at`.
    path: Vec<u8>,
    /// Frozen states with lower numbers may still read the subtree.
    states_below: u64,
}

/// A removed subtree that only needs its slots freed.
struct UnindexedSubtree {
    top: u32,
    /// Frozen states with lower numbers may still read the subtree.
    states_below: u64,
}

/// Removed subtrees, which are freed in slices. See `tree/removal.rs`.
#[derive(Default)]
struct Removed {
    indexed: VecDeque<IndexedSubtree>,
    unindexed: VecDeque<UnindexedSubtree>,
    /// Number of nodes that removals may still free immediately in this turn of the event loop.
    at_once: usize,
    /// Reused buffer for a path.
    scratch: Vec<u8>,
}

pub(super) struct Tree {
    nodes: Slab<TreeNode>,
    index: PathIndex,
    vacant: Image,
    /// Number and size of all nodes except the root. Includes removed nodes that are still in the path index.
    len: usize,
    bytes: u64,
    /// The part of `bytes` that isn't in memory.
    saved_bytes: u64,
    /// The part of `bytes` that can move to files.
    movable_bytes: u64,
    /// The size of the index of a snapshot with all nodes.
    pub(super) index_bytes: u64,
    /// The snapshot files that contain values.
    pub(super) files: FilesInUse,
    states: FrozenStates,
    removed: Removed,
    /// Changes since the last snapshot.
    pub(super) unsaved: UnsavedChanges,
}

impl Tree {
    pub(super) fn new(seed: u64) -> Self {
        let mut tree = Self {
            nodes: Slab::new(),
            index: PathIndex::new(seed),
            vacant: Image::vacant(),
            len: 0,
            bytes: 0,
            saved_bytes: 0,
            movable_bytes: 0,
            index_bytes: 0,
            files: FilesInUse::default(),
            states: FrozenStates::default(),
            removed: Removed::default(),
            unsaved: UnsavedChanges::default(),
        };
        let (created, modified) = (EtcdIndex::ZERO, EtcdIndex::ZERO);
        let root = ImageParts { path: b"/", content: Content::Directory, created, modified, deadline: None };
        let image = root.build(&mut Vec::new());
        let hash = tree.index.hash(b"/");
        let id = tree.nodes.insert(TreeNode { image, parent: NONE, first_child: NONE, next: NONE, prev: NONE });
        assert_eq!(id, ROOT, "the first slot is the root");
        tree.index.insert(hash, id);
        tree
    }

    /// Number of nodes without the root.
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Size of all nodes: images with whole paths plus [`NODE_OVERHEAD_BYTES`] per node.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The part of [`Tree::bytes`] that is in memory.
    pub(super) const fn memory(&self) -> u64 {
        self.bytes - self.saved_bytes
    }

    /// The part of [`Tree::bytes`] that can't move to files.
    pub(super) const fn fixed_memory(&self) -> u64 {
        self.bytes - self.movable_bytes
    }

    /// Whether values of nodes are in files, instead of in memory.
    #[inline]
    pub(super) const fn has_values_in_files(&self) -> bool {
        self.saved_bytes > 0
    }

    /// Number of slots that were ever used.
    pub(super) fn slots(&self) -> u32 {
        self.nodes.slots()
    }

    /// The node at `path`.
    #[inline]
    pub(super) fn find(&self, path: &[u8]) -> Option<u32> {
        let hash = self.index.hash(path);
        if path.len() > WHOLE_PATH_MAX {
            return self.index.find(hash, |id| self.has_long_path(id, path) && self.is_in_place(id));
        }
        self.index.find(hash, |id| self.nodes[id].image.path() == path && self.is_in_place(id))
    }

    fn has_long_path(&self, mut id: u32, path: &[u8]) -> bool {
        let mut rest = path;
        loop {
            let node = &self.nodes[id];
            if !node.image.is_name_only() {
                return node.image.path() == rest || id == ROOT && rest.is_empty();
            }
            let Some(above) = rest.strip_suffix(node.image.path()).and_then(|above| above.strip_suffix(b"/")) else {
                return false;
            };
            (rest, id) = (above, node.parent);
        }
    }

    #[inline]
    pub(super) fn image(&self, id: u32) -> &Image {
        &self.nodes[id].image
    }

    /// The whole path of a node.
    #[inline]
    pub(super) fn path(&self, id: u32) -> Cow<'_, [u8]> {
        self.now().path(id)
    }

    #[inline]
    pub(super) fn is_dir(&self, id: u32) -> bool {
        self.nodes[id].first_child != FILE
    }

    pub(super) fn has_children(&self, id: u32) -> bool {
        self.nodes[id].first_child < ID_LIMIT
    }

    /// Finds the deepest existing ancestor of a missing path. Tries the parent first, which usually exists, and then uses a
    /// binary search. `path` may contain any bytes.
    pub(super) fn miss(&self, path: &[u8]) -> Miss {
        let mut miss = Miss { deepest: ROOT, deepest_len: 0, missing_len: path.len() };
        let mut candidate = path.iter().rposition(|&byte| byte == b'/').filter(|&at| at > 0);
        while let Some(at) = candidate {
            match self.find(&path[..at]) {
                Some(id) => (miss.deepest, miss.deepest_len) = (id, at),
                None => miss.missing_len = at,
            }
            let (low, high) = (miss.deepest_len + 1, miss.missing_len);
            if low >= high {
                break;
            }
            let middle = low + (high - low) / 2;
            let slash = |&byte: &u8| byte == b'/';
            candidate = path[low..middle]
                .iter()
                .rposition(slash)
                .map(|found| low + found)
                .or_else(|| path[middle..high].iter().position(slash).map(|found| middle + found));
        }
        miss
    }

    /// Adds a node to the directory `parent`. The caller ensures that `path` is free and belongs to this directory. `image`
    /// is the result of [`ImageParts::build_stored`].
    pub(super) fn insert(&mut self, parent: u32, path: &[u8], image: Image) -> u32 {
        assert!(self.is_dir(parent), "tree: a file has no children");
        debug_assert!(self.find(path).is_none(), "invariant 2: a path has one node");

        let hash = self.index.hash(path);
        let first_child = if image.is_dir() { NONE } else { FILE };
        self.preserve(parent);
        self.len += 1;
        self.bytes += cost(&image);
        self.index_bytes += index_bytes(&image);
        self.saved_bytes += image.saved_bytes();
        self.movable_bytes += image.movable_bytes();
        let next = self.nodes[parent].first_child;
        let id = self.nodes.insert(TreeNode { image, parent, first_child, next, prev: NONE });
        if next != NONE {
            debug_assert_eq!(self.nodes[next].prev, NONE, "invariant 3: the first child has no predecessor");
            self.nodes[next].prev = id;
        }
        self.nodes[parent].first_child = id;
        self.index.insert(hash, id);
        self.states.filled(id);
        self.unsaved.changed(id);
        id
    }

    /// Replaces the image of a node by one with the same path. Returns the old image. A directory with children stays a
    /// directory.
    pub(super) fn replace(&mut self, id: u32, image: Image) -> Image {
        self.preserve(id);
        self.unsaved.changed(id);
        let node = &mut self.nodes[id];
        debug_assert!(node.image.path() == image.path(), "a node keeps its path");
        if image.is_dir() != (node.first_child != FILE) {
            assert!(node.first_child >= ID_LIMIT, "tree: a directory with children stays one");
            node.first_child = if image.is_dir() { NONE } else { FILE };
        }
        self.bytes = self.bytes + cost(&image) - cost(&node.image);
        self.movable_bytes = self.movable_bytes + image.movable_bytes() - node.image.movable_bytes();
        self.saved_bytes = self.saved_bytes + image.saved_bytes() - node.image.saved_bytes();
        std::mem::replace(&mut node.image, image)
    }

    /// Replaces the image of a node by one whose value is in a file instead of in memory, or the other way round.
    pub(super) fn place(&mut self, id: u32, image: Image) {
        let node = &mut self.nodes[id];
        debug_assert!(cost(&image) == cost(&node.image), "the location of the value doesn't change the size");
        self.saved_bytes = self.saved_bytes + image.saved_bytes() - node.image.saved_bytes();
        node.image = image;
    }

    /// Frees a few thousand nodes of a discarded tree. No other method may be called afterwards.
    pub(super) fn free_step(&mut self) -> Step {
        self.states.free_step().and_then(|| self.nodes.free_step())
    }
}

#[cfg(test)]
impl Tree {
    /// Checks invariants 1 to 3. Returns the identifiers of all nodes, starting with the root.
    pub(super) fn check(&self) -> Vec<u32> {
        assert!(self.is_dir(ROOT) && self.image(ROOT).path() == b"/" && self.nodes[ROOT].parent == NONE);
        let mut seen = vec![ROOT];
        let mut at = 0;
        while at < seen.len() {
            let dir = seen[at];
            at += 1;
            let mut prev = NONE;
            let mut child = self.now().first_child(dir);
            while let Some(id) = child {
                let node = &self.nodes[id];
                assert_eq!((node.parent, node.prev), (dir, prev));
                assert_eq!(node.image.is_dir(), self.is_dir(id));
                let path = self.path(id);
                assert_eq!(node.image.is_name_only(), path.len() > WHOLE_PATH_MAX);
                let cut = path.iter().rposition(|&byte| byte == b'/').unwrap();
                let parent_path = if cut == 0 { b"/" } else { &path[..cut] };
                assert_eq!(*self.path(dir), *parent_path);
                assert_eq!(self.find(&path), Some(id));
                seen.push(id);
                prev = id;
                child = self.now().next_sibling(id);
            }
        }

        let removed = self.indexed_removed();
        assert_eq!(seen.len() + removed.len(), self.index.len());
        assert_eq!(seen.len() + removed.len() - 1, self.len);
        assert_eq!(self.bytes, seen[1..].iter().chain(&removed).map(|&id| cost(self.image(id))).sum::<u64>());
        let saved = seen[1..].iter().chain(&removed).map(|&id| self.image(id).saved_bytes());
        assert_eq!(self.saved_bytes, saved.sum::<u64>());
        let movable = seen[1..].iter().chain(&removed).map(|&id| self.image(id).movable_bytes());
        assert_eq!(self.movable_bytes, movable.sum::<u64>());
        seen
    }
}
