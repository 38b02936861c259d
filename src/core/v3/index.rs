//! The sorted index of all keys, with the newest version of each.
//!
//! The index has three levels: groups, leaves and keys. A leaf refers to versions, which contain the keys, and stores
//! eight bits of each key's hash, so that a lookup usually reads a single key of the leaf. A group stores eight bytes
//! of the lower bound of each leaf, starting after their common prefix, so that a lookup rarely reads complete bounds.
//!
//! Invariants:
//! 1. Keys are sorted over all leaves. Each leaf contains the keys from its lower bound up to the lower bound of the next leaf.
//!    For the first leaf of a group, the lower bound of the group counts instead. The first leaf of all has no lower bound.
//! 2. No operation copies more than a few thousand entries.
//! 3. Leaves and groups store the number of their existing keys and the revision that has last changed it, so that counting
//!    the keys of a range only reads the versions in its first and last leaf, and in leaves where keys were created or deleted
//!    since the requested revision. They also store the size of these keys, for the size of a prefix.

use std::hash::{BuildHasher, Hasher};

use foldhash::fast::FixedState;
use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::KeyRange;

use super::versions::{Position, Versions, end_of};
use crate::step::Step;

/// Maximum number of keys per leaf. Smaller in tests, which have few keys.
const LEAF_MAX: usize = if cfg!(test) { 4 } else { 64 };
/// Maximum number of leaves per group.
const GROUP_MAX: usize = if cfg!(test) { 4 } else { 1024 };

/// Aggregated information about the keys of a leaf or a group.
#[derive(Clone, Copy, Default)]
struct Summary {
    /// Number of keys that are not deleted.
    live: u64,
    /// The length of these keys and their values.
    bytes: u64,
    /// Upper bound for the revision of the last change.
    newest: Revision,
    /// Upper bound for the revision that has last created or deleted a key.
    counted: Revision,
}

impl Summary {
    /// The summary of a single key, whose newest version is `head`.
    #[inline]
    fn of(versions: &Versions, head: u32) -> Self {
        let version = &versions[head];
        let newest = version.revision;
        if version.is_deleted() {
            return Self { live: 0, bytes: 0, newest, counted: newest };
        }

        let parts = version.kv.parts();
        let value_bytes = version.kv.location().map_or(parts.value.len(), |location| location.length as usize);
        Self { live: 1, bytes: (parts.key.len() + value_bytes) as u64, newest, counted: parts.create_revision }
    }

    /// Whether `live` is also the number of keys before the position `seen`.
    fn has_count_of(&self, seen: Position) -> bool {
        end_of(self.counted) <= seen
    }

    fn with(self, other: Self) -> Self {
        let (newest, counted) = (self.newest.max(other.newest), self.counted.max(other.counted));
        Self { live: self.live + other.live, bytes: self.bytes + other.bytes, newest, counted }
    }

    fn without(self, part: Self) -> Self {
        let live = self.live.checked_sub(part.live).expect("index: only existing keys are deleted");
        Self { live, bytes: self.bytes - part.bytes, ..self }
    }

    /// Removes `parts`, and returns their summary.
    fn split_off(&mut self, parts: impl Iterator<Item = Self>) -> Self {
        let moved = parts.fold(Self { live: 0, bytes: 0, ..*self }, Self::with);
        *self = self.without(moved);
        moved
    }
}

struct Leaf {
    len: usize,
    /// Eight bits of each key's hash.
    marks: [u8; LEAF_MAX],
    /// The newest version of each key.
    heads: [u32; LEAF_MAX],
    summary: Summary,
}

struct BoundedLeaf {
    /// Lower bound of the keys in this leaf.
    from: Box<[u8]>,
    leaf: Box<Leaf>,
}

struct LeafGroup {
    /// Lower bound of the keys in this group.
    from: Box<[u8]>,
    leaves: Vec<BoundedLeaf>,
    /// Length of the common prefix of the leaves' lower bounds, except for the first leaf.
    common: usize,
    /// The eight bytes after the common prefix of each lower bound.
    bound_bytes: Vec<u64>,
    summary: Summary,
}

/// Up to eight bytes from position `at` on, as a number with the same order.
#[inline]
pub(super) fn eight_bytes(key: &[u8], at: usize) -> u64 {
    let rest = key.get(at..).unwrap_or_default();
    if let Some(first) = rest.first_chunk() {
        return u64::from_be_bytes(*first);
    }
    let mut bytes = [0; 8];
    bytes[..rest.len()].copy_from_slice(rest);
    u64::from_be_bytes(bytes)
}

fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

impl LeafGroup {
    fn new(from: Box<[u8]>, leaves: Vec<BoundedLeaf>, summary: Summary) -> Self {
        let mut group = Self { from, leaves, common: 0, bound_bytes: Vec::new(), summary };
        group.update_bounds();
        group
    }

    /// Updates `common` and `bound_bytes` after a change of the lower bounds.
    fn update_bounds(&mut self) {
        let bounds = || self.leaves.iter().map(|bounded| &*bounded.from);
        // The bounds are sorted, so the common prefix of the second and the last one is common to all bounds between them.
        self.common = match (bounds().nth(1), bounds().next_back()) {
            (Some(second), Some(last)) => common_prefix(second, last),
            _ => 0,
        };
        self.bound_bytes = bounds().map(|from| eight_bytes(from, self.common)).collect();
    }

    /// The leaf of this group that contains `key`, if the key exists.
    #[inline]
    fn leaf_of(&self, key: &[u8]) -> usize {
        let Some(second) = self.leaves.get(1) else { return 0 };
        let prefix = &second.from[..self.common];
        if !key.starts_with(prefix) {
            return if key < prefix { 0 } else { self.leaves.len() - 1 };
        }
        let key_bytes = eight_bytes(key, self.common);
        let bound_bytes = &self.bound_bytes[1..];
        let mut behind = bound_bytes.partition_point(|other| *other < key_bytes);
        // Reads the complete bounds only if eight bytes are not sufficient.
        let equal = bound_bytes[behind..].partition_point(|other| *other == key_bytes);
        behind += self.leaves[1 + behind..1 + behind + equal].partition_point(|bounded| *bounded.from <= *key);
        behind
    }

    fn insert_leaf(&mut self, at: usize, bounded: BoundedLeaf) {
        let fits = at > 1 && at < self.leaves.len()
            || self.leaves.get(1).is_some_and(|second| bounded.from.starts_with(&second.from[..self.common]));
        self.bound_bytes.insert(at, eight_bytes(&bounded.from, self.common));
        self.leaves.insert(at, bounded);
        if !fits {
            self.update_bounds();
        }
    }

    fn remove_leaf(&mut self, at: usize) -> BoundedLeaf {
        self.bound_bytes.remove(at);
        self.leaves.remove(at)
    }
}

/// The position of a key. Valid until keys are added or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyPosition {
    group: usize,
    leaf: usize,
    at: usize,
}

pub(super) struct Index {
    hash: FixedState,
    groups: Vec<LeafGroup>,
}

impl Leaf {
    fn empty() -> Box<Self> {
        Box::new(Self { len: 0, marks: [0; LEAF_MAX], heads: [0; LEAF_MAX], summary: Summary::default() })
    }

    fn insert(&mut self, at: usize, mark: u8, head: u32) {
        self.marks.copy_within(at..self.len, at + 1);
        self.heads.copy_within(at..self.len, at + 1);
        (self.marks[at], self.heads[at]) = (mark, head);
        self.len += 1;
    }

    fn remove(&mut self, at: usize) {
        self.marks.copy_within(at + 1..self.len, at);
        self.heads.copy_within(at + 1..self.len, at);
        self.len -= 1;
    }

    /// Appends the entries from position `at` on to `other`.
    fn move_to(&mut self, at: usize, other: &mut Self) {
        let moved = self.len - at;
        other.marks[other.len..other.len + moved].copy_from_slice(&self.marks[at..self.len]);
        other.heads[other.len..other.len + moved].copy_from_slice(&self.heads[at..self.len]);
        other.len += moved;
        self.len = at;
    }

    /// Position of the first key that is not less than `key`.
    fn lower_bound(&self, versions: &Versions, key: &[u8]) -> usize {
        self.heads[..self.len].partition_point(|&head| versions.key(head) < key)
    }

    fn summaries(&self, versions: &Versions) -> impl Iterator<Item = Summary> {
        self.heads[..self.len].iter().map(|&head| Summary::of(versions, head))
    }
}

impl Index {
    pub(super) fn new(seed: u64) -> Self {
        Self { hash: FixedState::with_seed(seed), groups: Vec::new() }
    }

    /// Number of existing keys.
    pub(super) fn live(&self) -> u64 {
        self.groups.iter().map(|group| group.summary.live).sum()
    }

    fn mark(&self, key: &[u8]) -> u8 {
        let mut hasher = self.hash.build_hasher();
        hasher.write(key);
        (hasher.finish() >> 56) as u8
    }

    /// The group and the leaf that contain `key`, if the key exists.
    #[inline]
    fn leaf_of(&self, key: &[u8]) -> (usize, usize) {
        // The bound of the first group doesn't count: after the group before it was removed, smaller keys belong to it, too.
        let group = self.groups[1..].partition_point(|group| *group.from <= *key);
        (group, self.groups[group].leaf_of(key))
    }

    /// Whether `key` is greater than all keys. Avoids the search when keys are added in order.
    #[inline]
    fn is_behind_all(&self, versions: &Versions, key: &[u8]) -> bool {
        let last = self.groups.last().and_then(|group| group.leaves.last());
        last.is_none_or(|last| last.leaf.heads[..last.leaf.len].last().is_none_or(|&head| versions.key(head) < key))
    }

    /// The position of `key`.
    pub(super) fn find(&self, versions: &Versions, key: &[u8]) -> Option<KeyPosition> {
        if self.is_behind_all(versions, key) {
            return None;
        }
        let (group, leaf) = self.leaf_of(key);
        let entries = &self.groups[group].leaves[leaf].leaf;
        let mark = self.mark(key);
        let mut marked = memchr::memchr_iter(mark, &entries.marks[..entries.len]);
        let at = marked.find(|&at| versions.key(entries.heads[at]) == key)?;
        Some(KeyPosition { group, leaf, at })
    }

    /// The newest version of the key at `position`.
    #[inline]
    pub(super) fn head(&self, position: KeyPosition) -> u32 {
        self.groups[position.group].leaves[position.leaf].leaf.heads[position.at]
    }

    /// Sets the newest version of the key at `position`.
    pub(super) fn set_head(&mut self, versions: &Versions, position: KeyPosition, head: u32) {
        let group = &mut self.groups[position.group];
        let leaf = &mut group.leaves[position.leaf].leaf;
        let old = Summary::of(versions, std::mem::replace(&mut leaf.heads[position.at], head));
        let new = Summary::of(versions, head);
        for summary in [&mut leaf.summary, &mut group.summary] {
            *summary = summary.without(old).with(new);
        }
    }

    /// Adds a new key. `head` is its newest version.
    pub(super) fn insert(&mut self, versions: &Versions, head: u32) {
        let key = versions.key(head);
        let mark = self.mark(key);
        if self.groups.is_empty() {
            let first = BoundedLeaf { from: Box::default(), leaf: Leaf::empty() };
            self.groups.push(LeafGroup::new(Box::default(), vec![first], Summary::default()));
        }

        let is_last = self.is_behind_all(versions, key);
        let last = self.groups.len() - 1;
        let (mut group, mut leaf) =
            if is_last { (last, self.groups[last].leaves.len() - 1) } else { self.leaf_of(key) };
        let entries = &self.groups[group].leaves[leaf].leaf;
        let mut at = if is_last { entries.len } else { entries.lower_bound(versions, key) };
        if entries.len == LEAF_MAX {
            // If keys are added in order, leaves stay full instead of being split in the middle.
            let cut = if is_last { LEAF_MAX } else { LEAF_MAX / 2 };
            let first = if cut == LEAF_MAX { key } else { versions.key(entries.heads[cut]) };
            let from = separator(versions.key(entries.heads[cut - 1]), first);
            let goes_right = *key >= *from;
            (group, leaf) = self.split(versions, group, leaf, cut, from, goes_right);
            at -= if goes_right { cut } else { 0 };
        }

        let group = &mut self.groups[group];
        let leaf = &mut group.leaves[leaf].leaf;
        leaf.insert(at, mark, head);

        let new = Summary::of(versions, head);
        for summary in [&mut leaf.summary, &mut group.summary] {
            *summary = summary.with(new);
        }
    }

    /// Moves the entries from `cut` on to a new leaf with the lower bound `from`. Returns the position of the new leaf if `new`
    /// is set, and otherwise that of the old leaf.
    fn split(
        &mut self,
        versions: &Versions,
        group: usize,
        leaf: usize,
        cut: usize,
        from: Box<[u8]>,
        new: bool,
    ) -> (usize, usize) {
        let old_group = &mut self.groups[group];
        let (old, mut right) = (&mut old_group.leaves[leaf].leaf, Leaf::empty());
        old.move_to(cut, &mut right);
        right.summary = old.summary.split_off(right.summaries(versions));
        old_group.insert_leaf(leaf + 1, BoundedLeaf { from, leaf: right });
        let leaf = leaf + usize::from(new);
        if old_group.leaves.len() <= GROUP_MAX {
            return (group, leaf);
        }

        let is_last = group + 1 == self.groups.len() && leaf + 1 == GROUP_MAX + 1;
        let cut = if is_last { GROUP_MAX } else { GROUP_MAX / 2 };
        let old = &mut self.groups[group];
        let leaves = old.leaves.split_off(cut);
        let summary = old.summary.split_off(leaves.iter().map(|bounded| bounded.leaf.summary));
        old.update_bounds();
        self.groups.insert(group + 1, LeafGroup::new(leaves[0].from.clone(), leaves, summary));
        if leaf >= cut { (group + 1, leaf - cut) } else { (group, leaf) }
    }

    /// Removes a deleted key.
    pub(super) fn remove(&mut self, position: KeyPosition) {
        let KeyPosition { group: at_group, leaf: at_leaf, at } = position;
        let group = &mut self.groups[at_group];
        let leaf = &mut group.leaves[at_leaf].leaf;
        leaf.remove(at);
        let len = leaf.len;
        if len == 0 {
            group.remove_leaf(at_leaf);
            if group.leaves.is_empty() {
                self.groups.remove(at_group);
            }
        } else if len <= LEAF_MAX / 4
            && let Some(next) = group.leaves.get(at_leaf + 1)
            && next.leaf.len + len <= LEAF_MAX / 2
        {
            let mut next = group.remove_leaf(at_leaf + 1).leaf;
            let leaf = &mut group.leaves[at_leaf].leaf;
            next.move_to(0, leaf);
            leaf.summary = leaf.summary.with(next.summary);
        }
    }

    /// Position of the first key that is not less than `key`.
    pub(super) fn seek(&self, versions: &Versions, key: &[u8]) -> Option<KeyPosition> {
        if self.groups.is_empty() {
            return None;
        }
        let (group, leaf) = self.leaf_of(key);
        let at = self.groups[group].leaves[leaf].leaf.lower_bound(versions, key);
        self.skip_leaf_end(KeyPosition { group, leaf, at })
    }

    /// Position of the next key.
    #[inline]
    pub(super) fn next(&self, position: KeyPosition) -> Option<KeyPosition> {
        self.skip_leaf_end(KeyPosition { at: position.at + 1, ..position })
    }

    /// Like [`Index::next`], but skips the rest of a leaf or a group that has no change from `revision` on.
    pub(super) fn next_changed(&self, position: KeyPosition, revision: Revision) -> Option<KeyPosition> {
        let group = &self.groups[position.group];
        if group.summary.newest < revision {
            self.next_group(position.group)
        } else if group.leaves[position.leaf].leaf.summary.newest < revision {
            self.next_leaf(position)
        } else {
            self.next(position)
        }
    }

    /// Converts a position after the end of a leaf to the start of the next one.
    #[inline]
    fn skip_leaf_end(&self, position: KeyPosition) -> Option<KeyPosition> {
        if position.at < self.groups[position.group].leaves[position.leaf].leaf.len {
            return Some(position);
        }
        self.next_leaf(position)
    }

    /// Position of the first key in the next leaf. Leaves are never empty.
    fn next_leaf(&self, position: KeyPosition) -> Option<KeyPosition> {
        if position.leaf + 1 < self.groups[position.group].leaves.len() {
            Some(KeyPosition { group: position.group, leaf: position.leaf + 1, at: 0 })
        } else {
            self.next_group(position.group)
        }
    }

    /// Position of the first key in the group after `group`.
    fn next_group(&self, group: usize) -> Option<KeyPosition> {
        (group + 1 < self.groups.len()).then_some(KeyPosition { group: group + 1, leaf: 0, at: 0 })
    }

    /// Counts the keys that a range had before the position `seen`. If `budget` runs out, also returns the key at which to
    /// continue. A group or a leaf that lies completely in the range and has had the same keys since then has a cost of 1. Each key
    /// of other leaves has a cost of at least 1.
    pub(super) fn count_some<'v>(
        &self,
        versions: &'v Versions,
        range: &KeyRange<'_>,
        seen: Position,
        budget: &mut usize,
    ) -> (u64, Option<&'v [u8]>) {
        // If no key follows the range, its end doesn't matter.
        let end = range.limit().and_then(|limit| self.seek(versions, limit));
        let (mut at, mut count) = (self.seek(versions, range.key), 0);
        while let Some(position) = at {
            let group = &self.groups[position.group];
            let leaf = &group.leaves[position.leaf].leaf;
            let behind = |other: (usize, usize)| end.is_none_or(|end| (end.group, end.leaf) > other);
            if end.is_some_and(|end| (end.group, end.leaf, end.at) <= (position.group, position.leaf, position.at)) {
                break;
            }
            if *budget == 0 {
                return (count, Some(versions.key(self.head(position))));
            }

            let mut cost = 1;
            if (position.leaf, position.at) == (0, 0)
                && group.summary.has_count_of(seen)
                && end.is_none_or(|end| end.group > position.group)
            {
                count += group.summary.live;
                at = self.next_group(position.group);
            } else if position.at == 0 && leaf.summary.has_count_of(seen) && behind((position.group, position.leaf)) {
                count += leaf.summary.live;
                at = self.next_leaf(position);
            } else {
                let last =
                    if behind((position.group, position.leaf)) { leaf.len } else { end.map_or(leaf.len, |end| end.at) };
                let heads = leaf.heads[position.at..last].iter();
                cost = heads.len();
                count += heads.filter(|&&head| existed(versions, head, seen, budget)).count() as u64;
                at = self.next_leaf(position).filter(|_| last == leaf.len);
            }
            *budget = budget.saturating_sub(cost);
        }
        (count, None)
    }

    /// The length of the existing keys before `end` and of their values. `None` is the end of the index.
    pub(super) fn bytes_before(&self, versions: &Versions, end: Option<KeyPosition>) -> u64 {
        let of_groups = |groups: &[LeafGroup]| groups.iter().map(|group| group.summary.bytes).sum::<u64>();
        let Some(KeyPosition { group, leaf, at }) = end else { return of_groups(&self.groups) };

        let leaves = &self.groups[group].leaves;
        let of_leaves: u64 = leaves[..leaf].iter().map(|bounded| bounded.leaf.summary.bytes).sum();
        let of_keys: u64 = leaves[leaf].leaf.summaries(versions).take(at).map(|key| key.bytes).sum();
        of_groups(&self.groups[..group]) + of_leaves + of_keys
    }

    /// The key at `offset`, if all existing keys and their values followed each other.
    pub(super) fn seek_byte(&self, versions: &Versions, mut offset: u64) -> Option<KeyPosition> {
        let mut contains = |summary: Summary| offset.checked_sub(summary.bytes).map(|rest| offset = rest).is_none();

        let group = self.groups.iter().position(|group| contains(group.summary))?;
        let leaves = &self.groups[group].leaves;
        let leaf = leaves.iter().position(|bounded| contains(bounded.leaf.summary))?;
        let at = leaves[leaf].leaf.summaries(versions).position(contains)?;
        Some(KeyPosition { group, leaf, at })
    }

    /// Frees a part of the index of a replaced key space.
    pub(super) fn free_step(&mut self) -> Step {
        Step::more_if(self.groups.pop().is_some())
    }
}

/// Whether the key whose newest version is `head` existed before the position `seen`.
#[inline]
fn existed(versions: &Versions, head: u32, seen: Position, budget: &mut usize) -> bool {
    // The message takes longer to read than the position, but not as long as a search.
    let is_only_updated = versions[head].position() >= seen && Summary::of(versions, head).has_count_of(seen);
    is_only_updated || versions.visible_before(head, seen, budget).is_some()
}

/// The shortest prefix of `first` that is greater than `last`.
fn separator(last: &[u8], first: &[u8]) -> Box<[u8]> {
    first[..=common_prefix(last, first)].into()
}
