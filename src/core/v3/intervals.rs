//! An interval tree: finds all ranges that contain a key.
//!
//! The tree is a treap, sorted by the start of the ranges, so its expected depth is logarithmic regardless of the order of
//! insertions. Each node refers to the range with the furthest end in its subtree. Each range occurs once.

use std::cmp::Ordering;

use crate::collections::slab::Slab;

const NONE: u32 = u32::MAX;

pub(super) struct Intervals {
    nodes: Slab<Node>,
    root: u32,
    seed: u64,
}

struct Node {
    begin: Box<[u8]>,
    /// The exclusive end of the range, if it has one.
    end: Option<Box<[u8]>>,
    left: u32,
    right: u32,
    /// The node in this subtree whose range has the greatest end.
    furthest: u32,
    /// A random number. No descendant has a greater priority.
    priority: u64,
}

impl Intervals {
    pub(super) const fn new(seed: u64) -> Self {
        Self { nodes: Slab::new(), root: NONE, seed: seed | 1 }
    }

    /// Returns the identifier of the range from `begin` to `end`. Adds the range if it is new.
    pub(super) fn insert(&mut self, begin: &[u8], end: Option<&[u8]>) -> u32 {
        if let Some(id) = self.find(begin, end) {
            return id;
        }
        // The xorshift* random number generator.
        self.seed ^= self.seed << 13;
        self.seed ^= self.seed >> 7;
        self.seed ^= self.seed << 17;
        let priority = self.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let (begin, end) = (begin.into(), end.map(Into::into));
        let id = self.nodes.insert(Node { begin, end, left: NONE, right: NONE, furthest: NONE, priority });
        self.nodes[id].furthest = id;
        self.root = self.insert_below(self.root, id);
        id
    }

    /// Removes the range that [`Self::insert`] has added with this id.
    pub(super) fn remove(&mut self, id: u32) {
        self.root = self.remove_below(self.root, id);
        let vacant = Node { begin: Box::default(), end: None, left: NONE, right: NONE, furthest: NONE, priority: 0 };
        self.nodes.remove(id, vacant);
    }

    /// Calls `see` for each range that contains `key`.
    pub(super) fn containing(&self, key: &[u8], mut see: impl FnMut(u32)) {
        if self.root == NONE {
            return;
        }
        let mut pending = vec![self.root];
        while let Some(at) = pending.pop() {
            if at == NONE || !self.ends_after(self.nodes[at].furthest, key) {
                continue;
            }
            let node = &self.nodes[at];
            if *node.begin <= *key {
                if self.ends_after(at, key) {
                    see(at);
                }
                pending.push(node.right);
            }
            pending.push(node.left);
        }
    }

    /// Start and exclusive end of a range.
    pub(super) fn bounds(&self, id: u32) -> (&[u8], Option<&[u8]>) {
        (&self.nodes[id].begin, self.nodes[id].end.as_deref())
    }

    fn ends_after(&self, id: u32, key: &[u8]) -> bool {
        self.nodes[id].end.as_deref().is_none_or(|end| key < end)
    }

    /// The identifier of a range, if it was added.
    pub(super) fn find(&self, begin: &[u8], end: Option<&[u8]>) -> Option<u32> {
        let mut at = self.root;
        while at != NONE {
            let node = &self.nodes[at];
            at = match (begin, end).cmp(&(&*node.begin, node.end.as_deref())) {
                Ordering::Equal => return Some(at),
                Ordering::Less => node.left,
                Ordering::Greater => node.right,
            };
        }
        None
    }

    fn is_before(&self, one: u32, other: u32) -> bool {
        self.bounds(one) < self.bounds(other)
    }

    fn insert_below(&mut self, tree: u32, new: u32) -> u32 {
        if tree == NONE {
            return new;
        }
        if self.nodes[new].priority > self.nodes[tree].priority {
            (self.nodes[new].left, self.nodes[new].right) = self.split(tree, new);
            return self.updated(new);
        }
        if self.is_before(new, tree) {
            self.nodes[tree].left = self.insert_below(self.nodes[tree].left, new);
        } else {
            self.nodes[tree].right = self.insert_below(self.nodes[tree].right, new);
        }
        self.updated(tree)
    }

    fn remove_below(&mut self, tree: u32, id: u32) -> u32 {
        if tree == id {
            return self.join(self.nodes[id].left, self.nodes[id].right);
        }
        assert!(tree != NONE, "intervals: the range exists");
        if self.is_before(id, tree) {
            self.nodes[tree].left = self.remove_below(self.nodes[tree].left, id);
        } else {
            self.nodes[tree].right = self.remove_below(self.nodes[tree].right, id);
        }
        self.updated(tree)
    }

    /// Splits a tree into the ranges before and after a range.
    fn split(&mut self, tree: u32, at: u32) -> (u32, u32) {
        if tree == NONE {
            return (NONE, NONE);
        }
        if self.is_before(tree, at) {
            let (left, right) = self.split(self.nodes[tree].right, at);
            self.nodes[tree].right = left;
            (self.updated(tree), right)
        } else {
            let (left, right) = self.split(self.nodes[tree].left, at);
            self.nodes[tree].left = right;
            (left, self.updated(tree))
        }
    }

    /// Merges two trees. All ranges of `left` precede those of `right`.
    fn join(&mut self, left: u32, right: u32) -> u32 {
        if left == NONE || right == NONE {
            return left.min(right);
        }
        if self.nodes[left].priority > self.nodes[right].priority {
            self.nodes[left].right = self.join(self.nodes[left].right, right);
            self.updated(left)
        } else {
            self.nodes[right].left = self.join(left, self.nodes[right].left);
            self.updated(right)
        }
    }

    /// Updates a node after a change of its children.
    fn updated(&mut self, id: u32) -> u32 {
        let mut furthest = id;
        for child in [self.nodes[id].left, self.nodes[id].right] {
            if child == NONE {
                continue;
            }
            let other = self.nodes[child].furthest;
            let is_further = match (&self.nodes[other].end, &self.nodes[furthest].end) {
                (Some(other), Some(end)) => other > end,
                (None, Some(_)) => true,
                (_, None) => false,
            };
            furthest = if is_further { other } else { furthest };
        }
        self.nodes[id].furthest = furthest;
        id
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn all_ranges_that_contain_a_key_are_found(
            steps in proptest::collection::vec((any::<bool>(), 0..12_u8, 0..14_u8), 0..120),
        ) {
            let mut intervals = Intervals::new(7);
            let mut known = BTreeMap::new();
            for (insert, begin, end) in steps {
                // The ends 12 and 13 stand for ranges without an end.
                let range = (vec![begin], (end < 12).then(|| vec![end]));
                if insert {
                    let id = intervals.insert(&range.0, range.1.as_deref());
                    prop_assert!(known.insert(range, id).is_none_or(|before| before == id));
                } else if let Some(id) = known.remove(&range) {
                    intervals.remove(id);
                }
                for key in 0..14_u8 {
                    let mut found = Vec::new();
                    intervals.containing(&[key], |id| found.push(id));
                    found.sort_unstable();
                    let contains = |(begin, end): &(Vec<u8>, Option<Vec<u8>>)| {
                        begin[0] <= key && end.as_ref().is_none_or(|end| key < end[0])
                    };
                    let mut expected: Vec<u32> = known.iter().filter(|(range, _)| contains(range)).map(|(_, id)| *id).collect();
                    expected.sort_unstable();
                    prop_assert_eq!(found, expected);
                }
            }
        }
    }

    #[test]
    fn the_tree_stays_flat_if_ranges_are_added_in_order() {
        let mut intervals = Intervals::new(1);
        for number in 0..10_000_u32 {
            intervals.insert(&number.to_be_bytes(), Some(&(number + 1).to_be_bytes()));
        }
        let (mut deepest, mut pending) = (0, vec![(intervals.root, 1)]);
        while let Some((at, depth)) = pending.pop() {
            if at != NONE {
                deepest = deepest.max(depth);
                pending.extend([(intervals.nodes[at].left, depth + 1), (intervals.nodes[at].right, depth + 1)]);
            }
        }
        assert!(deepest < 50, "{deepest}");
    }
}
