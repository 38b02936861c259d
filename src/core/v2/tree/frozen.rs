//! Read access to frozen states of the tree.
//!
//! A frozen state shows the tree at the time of [`Tree::freeze`]. Readers start at the root or at a node that they found in the
//! same state, so they never reach nodes that were created later.

use std::borrow::Cow;

use super::super::files_in_use::FilesInUse;
use super::super::image::Image;
use super::Tree;
use super::node::{NONE, ROOT, TreeNode};
use super::states::Saved;
use crate::collections::slab::ID_LIMIT;

impl Tree {
    /// Freezes the current state until [`Tree::thaw`], or until the replaced nodes exceed `bytes_max`. Returns its number.
    pub(in super::super) fn freeze(&mut self, bytes_max: u64) -> u64 {
        self.states.freeze(bytes_max)
    }

    /// Discards a frozen state, if it still exists.
    pub(in super::super) fn thaw(&mut self, number: u64) {
        self.states.thaw(number);
    }

    /// Continues the numbering of the tree that this one replaces, so that the numbers of the old tree's states stay invalid.
    pub(in super::super) fn number_after(&mut self, old: &Self) {
        self.states.number_after(&old.states);
    }

    /// The tree in a frozen state, or `None` if the state was discarded.
    pub(in super::super) fn frozen(&self, number: u64) -> Option<Reader<'_>> {
        Some(Reader { tree: self, saved: Some(self.states.saved(number)?) })
    }

    /// Whether slot `id` contained a node of the tree in a frozen state, and was neither free nor part of a removed subtree.
    pub(in super::super) fn was_in_place(&self, number: u64, id: u32) -> bool {
        self.states.includes(number, id) && self.frozen(number).is_some_and(|state| state.is_in_place(id))
    }

    /// The tree in its current state.
    #[inline]
    pub(in super::super) const fn now(&self) -> Reader<'_> {
        Reader { tree: self, saved: None }
    }

    /// Saves the content of a slot for frozen states. Call this method before each change of a slot.
    #[inline]
    pub(super) fn preserve(&mut self, id: u32) {
        if !self.states.is_empty() {
            self.states.save(id, &self.nodes[id]);
        }
    }
}

/// The tree in one of its states.
#[derive(Clone, Copy)]
pub(in super::super) struct Reader<'s> {
    tree: &'s Tree,
    saved: Option<&'s Saved>,
}

impl<'s> Reader<'s> {
    #[inline]
    fn node(self, id: u32) -> &'s TreeNode {
        match self.saved {
            Some(saved) => saved.get(id).unwrap_or(&self.tree.nodes[id]),
            None => &self.tree.nodes[id],
        }
    }

    #[inline]
    pub(in super::super) fn image(self, id: u32) -> &'s Image {
        &self.node(id).image
    }

    /// The snapshot files that contain values.
    pub(in super::super) const fn files(self) -> &'s FilesInUse {
        &self.tree.files
    }

    fn is_in_place(self, mut id: u32) -> bool {
        while self.node(id).parent != NONE {
            id = self.node(id).parent;
        }
        id == ROOT
    }

    /// The first child of a directory, or `None` for files and empty directories.
    pub(in super::super) fn first_child(self, id: u32) -> Option<u32> {
        Some(self.node(id).first_child).filter(|&child| child < ID_LIMIT)
    }

    /// The next node in the same directory.
    pub(in super::super) fn next_sibling(self, id: u32) -> Option<u32> {
        Some(self.node(id).next).filter(|&next| next != NONE)
    }

    /// The successor of `at` in a preorder traversal of the subtree `top`.
    pub(in super::super) fn after(self, top: u32, at: u32) -> Option<u32> {
        if let Some(child) = self.first_child(at) {
            return Some(child);
        }
        let mut at = at;
        while at != top {
            if let Some(next) = self.next_sibling(at) {
                return Some(next);
            }
            at = self.node(at).parent;
        }
        None
    }

    /// The whole path of a node.
    #[inline]
    pub(in super::super) fn path(self, id: u32) -> Cow<'s, [u8]> {
        let image = self.image(id);
        if image.is_name_only() { Cow::Owned(self.long_path(id)) } else { Cow::Borrowed(image.path()) }
    }

    #[cold]
    fn long_path(self, mut id: u32) -> Vec<u8> {
        let mut names = Vec::new();
        while self.image(id).is_name_only() {
            names.push(self.image(id).path());
            id = self.node(id).parent;
        }
        let mut path = if id == ROOT { Vec::new() } else { self.image(id).path().to_vec() };
        for name in names.iter().rev() {
            path.push(b'/');
            path.extend_from_slice(name);
        }
        path
    }
}
