//! Removal of subtrees in bounded time.
//!
//! A removal detaches the subtree from its parent. From then on no path leads to its nodes. Small subtrees are freed
//! immediately, large ones in slices: first each node is removed from the path index, the tree's count and size, and the set of
//! deadlines, and then the slots are freed, as soon as no frozen state can read them. Links and images stay unchanged until
//! then.

use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::snapshot::Removal;

use super::super::image::Image;
use super::node::{FILE, NONE, ROOT, TreeNode, VALUE_BYTES_PER_NODE, cost, index_bytes};
use super::{IndexedSubtree, Tree, UnindexedSubtree};
use crate::step::Step;

/// Number of nodes that the removals in one turn of the event loop free immediately, which takes about half a millisecond.
/// Smaller in tests, whose trees are small.
const AT_ONCE_MAX: usize = if cfg!(test) { 5 } else { 2048 };
/// Number of nodes that each removal frees immediately even if the turn's limit is exhausted. About as many as a write creates.
const AT_ONCE_MIN: usize = if cfg!(test) { 1 } else { 8 };
/// Hashing this many bytes of a path takes about as long as freeing a node.
const PATH_BYTES_PER_NODE: usize = 1024;

impl Tree {
    /// Whether a node in the path index belongs to the tree and not to a removed subtree.
    #[inline]
    pub(in super::super) fn is_in_place(&self, id: u32) -> bool {
        self.removed.indexed.is_empty() || self.is_below_root(id)
    }

    #[cold]
    fn is_below_root(&self, mut id: u32) -> bool {
        while self.nodes[id].parent != NONE {
            id = self.nodes[id].parent;
        }
        id == ROOT
    }

    /// Removes a node and its descendants. Calls `forgotten` for the image of each removed node, either now or in a later
    /// [`Tree::clear_some`].
    pub(in super::super) fn remove(&mut self, top: u32, mut forgotten: impl FnMut(&Image)) {
        assert_ne!(top, ROOT, "tree: the root stays");
        self.detach(top);
        let most = self.removed.at_once.max(AT_ONCE_MIN);
        let mut budget = most;
        let mut path = std::mem::take(&mut self.removed.scratch);
        path.clear();
        path.extend_from_slice(self.nodes[top].image.path());
        let mut subtree = IndexedSubtree { top, at: top, path, states_below: self.states.readers_below(top) };
        let step = self.unindex(&mut subtree, &mut budget, &mut forgotten);
        self.removed.at_once = self.removed.at_once.saturating_sub(most - budget);
        if step.is_more() {
            self.removed.indexed.push_back(subtree);
            return;
        }

        if self.states.any_before(subtree.states_below) {
            self.removed.unindexed.push_back(UnindexedSubtree { top, states_below: subtree.states_below });
        } else {
            let mut unlimited = usize::MAX;
            let step = self.free_slots(top, &mut unlimited);
            debug_assert!(step.is_done());
        }
        self.removed.scratch = subtree.path;
    }

    /// Continues earlier removals for about half a millisecond, and resets the number of nodes that removals free immediately.
    /// Call this method once per turn.
    #[inline]
    pub(in super::super) fn clear_some(&mut self, forgotten: impl FnMut(&Image)) {
        self.removed.at_once = AT_ONCE_MAX;
        if self.has_removed() {
            self.clear(AT_ONCE_MAX, forgotten);
        }
    }

    /// Frees more than a write of this size adds, so that removed nodes don't accumulate while many entries are applied
    /// in one turn.
    pub(in super::super) fn clear_more_than(
        &mut self,
        nodes: usize,
        value_bytes: usize,
        forgotten: impl FnMut(&Image),
    ) {
        // Twice the size of the write, times two because each removed node is processed twice.
        self.clear(4 * (nodes + value_bytes / VALUE_BYTES_PER_NODE), forgotten);
    }

    #[cold]
    fn clear(&mut self, mut budget: usize, mut forgotten: impl FnMut(&Image)) {
        while budget > 0
            && let Some(mut subtree) = self.removed.indexed.pop_front()
        {
            if self.unindex(&mut subtree, &mut budget, &mut forgotten).is_more() {
                self.removed.indexed.push_front(subtree);
                break;
            }
            let IndexedSubtree { top, states_below, .. } = subtree;
            if self.states.any_before(states_below) {
                self.removed.unindexed.push_back(UnindexedSubtree { top, states_below });
            } else {
                // No frozen state delays this subtree, so it goes before those that may have to wait.
                self.removed.unindexed.push_front(UnindexedSubtree { top, states_below });
            }
        }

        while budget > 0 && self.may_free_slots() {
            let top = self.removed.unindexed[0].top;
            if self.free_slots(top, &mut budget).is_done() {
                self.removed.unindexed.pop_front();
            }
        }

        if budget > 0 {
            self.states.free_discarded();
        }
    }

    /// Whether [`Tree::bytes`] includes removed nodes.
    #[inline]
    pub(in super::super) fn counts_removed(&self) -> bool {
        !self.removed.indexed.is_empty()
    }

    /// Whether [`Tree::clear_some`] has work to do.
    #[inline]
    pub(in super::super) fn has_removed(&self) -> bool {
        self.counts_removed() || self.states.has_discarded() || self.may_free_slots()
    }

    fn may_free_slots(&self) -> bool {
        self.removed.unindexed.front().is_some_and(|first| !self.states.any_before(first.states_below))
    }

    fn detach(&mut self, top: u32) {
        debug_assert_ne!(top, super::ROOT, "invariant 1: the root stays");
        self.preserve(top);
        let path = self.path(top).into_owned();
        let class = [ItemClass::Node as u8];
        self.unsaved.removed(&[&class, &path], Removal::Key);
        if self.is_dir(top) {
            self.unsaved.removed(&[&class, &path, b"/"], Removal::Prefix);
        }
        let TreeNode { parent, next, prev, .. } = self.nodes[top];
        if next != NONE {
            // Frozen states never read `prev`, so the slot doesn't have to be saved.
            self.nodes[next].prev = prev;
        }

        if prev != NONE {
            self.preserve(prev);
            self.nodes[prev].next = next;
        } else {
            self.preserve(parent);
            self.nodes[parent].first_child = next;
        }

        if self.nodes[top].image.is_name_only() {
            // The link to the parent is removed below, so the image needs the whole path.
            self.nodes[top].image = self.nodes[top].image.parts_at(&path).build(&mut Vec::new());
        }
        self.nodes[top].parent = NONE;
    }

    /// Removes nodes of a detached subtree from the path index and from the tree's count and size, until `budget` is used up.
    fn unindex(
        &mut self,
        subtree: &mut IndexedSubtree,
        budget: &mut usize,
        forgotten: &mut impl FnMut(&Image),
    ) -> Step {
        while *budget > 0 {
            let image = &self.nodes[subtree.at].image;
            let cost_of_node = 1 + subtree.path.len() / PATH_BYTES_PER_NODE + image.len() / VALUE_BYTES_PER_NODE;
            *budget = budget.saturating_sub(cost_of_node);
            let hash = self.index.hash(&subtree.path);
            self.index.remove(hash, subtree.at);
            self.len -= 1;
            self.bytes -= cost(image);
            self.index_bytes -= index_bytes(image);
            self.saved_bytes -= image.saved_bytes();
            self.movable_bytes -= image.movable_bytes();
            forgotten(image);
            if !self.advance(subtree) {
                return Step::Done;
            }
        }
        Step::More
    }

    /// Advances to the next node in preorder. Returns false after the last node.
    fn advance(&self, IndexedSubtree { top, at, path, .. }: &mut IndexedSubtree) -> bool {
        let mut next = self.now().first_child(*at);
        while next.is_none() {
            if at == top {
                return false;
            }
            path.truncate(path.len() - 1 - self.nodes[*at].image.name().len());
            next = self.now().next_sibling(*at);
            *at = self.nodes[*at].parent;
        }
        let Some(id) = next else { return false };
        path.push(b'/');
        path.extend_from_slice(self.nodes[id].image.name());
        *at = id;
        true
    }

    /// Frees the slots of a subtree, children before parents, until `budget` is used up.
    fn free_slots(&mut self, top: u32, budget: &mut usize) -> Step {
        let mut at = top;
        loop {
            while let Some(child) = self.now().first_child(at) {
                at = child;
            }
            if *budget == 0 {
                return Step::More;
            }
            *budget = budget.saturating_sub(1 + self.nodes[at].image.len() / VALUE_BYTES_PER_NODE);
            let TreeNode { parent, next, .. } = self.nodes[at];
            let vacant =
                TreeNode { image: self.vacant.clone(), parent: NONE, first_child: FILE, next: NONE, prev: NONE };
            self.nodes.remove(at, vacant);
            if at == top {
                return Step::Done;
            }
            self.nodes[parent].first_child = next;
            at = parent;
        }
    }
}

#[cfg(test)]
impl Tree {
    /// The removed nodes that are still in the path index.
    pub(super) fn indexed_removed(&self) -> Vec<u32> {
        let mut ids = Vec::new();
        for &IndexedSubtree { top, at, .. } in &self.removed.indexed {
            let mut next = Some(at);
            while let Some(at) = next {
                ids.push(at);
                next = self.now().after(top, at);
            }
        }
        ids
    }
}
