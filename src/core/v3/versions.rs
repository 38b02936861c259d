//! All readable versions of all keys, and a log of versions sorted by revision.
//!
//! Each version is linked to the previous version of the same key. The index (`index.rs`) refers to the newest version of each
//! key, and `shortcuts.rs` to some of the others.
//!
//! Invariants:
//! 1. A version never changes, except that its link is cut when older versions are compacted, and that its value can
//!    move between memory and snapshot files (`placement.rs`).
//! 2. The log contains the versions of all revisions since the last compaction, sorted by revision and position. It may also
//!    contain compacted versions that have not been freed yet.
//! 3. Growth never copies existing entries, because versions and log consist of chunks.
//! 4. A deletion has no copy of its key, so that a member whose memory is full can delete all keys. The deletion uses the key
//!    of the previous version.
//! 5. The shortcuts contain exactly the sampled versions that have a previous version.

use std::collections::VecDeque;

use ringd_storage::ids::Revision;
use ringd_storage::payload::detached::ValueLocation;
use ringd_storage::snapshot::index_bytes_per_item;

use super::files_in_use::FilesInUse;
use super::holds::Holds;
use super::key_value::ALLOCATION_BYTES;
use super::key_value::KeyValue;
use super::shortcuts::Shortcuts;
use crate::collections::slab::Slab;
use crate::step::Step;

/// The value of links that point to no version.
pub(super) const NONE: u32 = u32::MAX;
/// Number of log entries per chunk.
const CHUNK: usize = 4096;
/// Number of versions that [`Versions::prefetch_older`] loads.
pub(super) const PREFETCHED: usize = 32;
const DELETED: u32 = 1 << 31;
/// Memory of a version in addition to its [`KeyValue`]: its slot, its entry in the log, and its share of the index or the
/// shortcuts.
pub(super) const VERSION_OVERHEAD_BYTES: u64 = 48;
/// The size of a version in etcd's database in addition to its message: the header of an element of a page, and the revision.
const ETCD_OVERHEAD_BYTES: u64 = 16 + 17;
/// Memory that the deletion of a key allocates: a slot, and an entry in the log.
pub(super) const DELETION_BYTES: u64 = (size_of::<Version>() + size_of::<u32>()) as u64;
/// A deletion takes over the bytes of a compacted version if these bytes exceed twice the key by at most this size.
const REUSED_BYTES_MAX: usize = 200;
/// The copies of shorter versions aren't remembered, because their locations would add a tenth to the memory.
const REMEMBERED_BYTES_MIN: usize = if cfg!(test) { 12 } else { 256 };
/// Number of links that a search follows before it looks for a shortcut.
const LINKS_BEFORE_SHORTCUT: usize = if cfg!(test) { 1 } else { 4 };
/// Finding a shortcut takes about as long as following this many links.
const SHORTCUT_COST: usize = if cfg!(test) { 1 } else { 4 };

/// A revision, and the number of a change in that revision.
pub(super) type Position = (Revision, u32);

/// A position after all changes of `revision`, and before those of the next one.
pub(super) const fn end_of(revision: Revision) -> Position {
    (revision, u32::MAX)
}

/// A version of a key.
pub(super) struct Version {
    /// For a deletion, this field is empty or contains any version of the key: use [`Versions::key`] and [`Versions::message`].
    pub(super) kv: KeyValue,
    pub(super) revision: Revision,
    /// The previous version of the same key, or [`NONE`].
    pub(super) older: u32,
    /// The position in the revision. The highest bit marks the deletion of the key.
    sub: u32,
}

impl Version {
    pub(super) fn new(kv: KeyValue, revision: Revision, sub: u32, older: u32, deleted: bool) -> Self {
        assert!(sub < DELETED, "a revision changes fewer than 2^31 keys");
        Self { kv, revision, older, sub: if deleted { sub | DELETED } else { sub } }
    }

    /// Whether this version is the deletion of the key.
    #[inline]
    pub(super) const fn is_deleted(&self) -> bool {
        self.sub & DELETED != 0
    }

    /// The position in the revision.
    pub(super) const fn sub(&self) -> u32 {
        self.sub & !DELETED
    }

    /// The order of versions in the log.
    pub(super) const fn position(&self) -> Position {
        (self.revision, self.sub())
    }

    /// The memory that can't move to a file, without the key that a compacted deletion keeps.
    fn fixed_memory(&self) -> u64 {
        if self.is_deleted() { DELETION_BYTES } else { self.kv.fixed_memory() + VERSION_OVERHEAD_BYTES }
    }

    /// Whether the version is long enough for [`Versions::remember_copy`]. Doesn't read the message.
    #[inline]
    fn may_have_copy(&self) -> bool {
        self.kv.stored().len() >= REMEMBERED_BYTES_MIN
    }

    /// Whether this version is a deletion whose previous version was compacted.
    const fn is_compacted_deletion(&self) -> bool {
        self.is_deleted() && self.older == NONE
    }

    /// Whether this version is a deletion whose key is stored in the previous version.
    #[inline]
    fn borrows_key(&self) -> bool {
        self.kv.stored().is_empty()
    }
}

/// The share of a version in the index of a snapshot. The item of a version contains the key twice.
fn index_bytes(kv: &KeyValue) -> u64 {
    let key_bytes = kv.key().len();
    index_bytes_per_item(key_bytes, 2 * key_bytes)
}

#[inline]
fn key_of(all: &Slab<Version>, id: u32) -> &[u8] {
    let version = &all[id];
    if version.borrows_key() { all[version.older].kv.key() } else { version.kv.key() }
}

pub(super) struct Versions {
    all: Slab<Version>,
    vacant: KeyValue,
    shortcuts: Shortcuts,
    log: VecDeque<Vec<u32>>,
    /// The number of the first log entry. Numbers are never reused.
    first: u64,
    /// Position of the first entry in the first chunk.
    skipped: usize,
    /// The number of the next log entry.
    end: u64,
    bytes: u64,
    compacted_deletion_bytes: u64,
    /// The number of the deletions in `compacted_deletion_bytes`.
    compacted_deletions: u64,
    memory: u64,
    /// The sum of [`Version::fixed_memory`].
    fixed_memory: u64,
    /// The size of the index of a snapshot with all versions that aren't deletions.
    pub(super) index_bytes: u64,
    pub(super) files: FilesInUse,
    pub(super) holds: Holds,
}

impl Versions {
    pub(super) fn new(hash_seed: u64) -> Self {
        let vacant = KeyValue::vacant();
        Self {
            all: Slab::new(),
            vacant,
            shortcuts: Shortcuts::new(hash_seed),
            log: VecDeque::new(),
            first: 0,
            skipped: 0,
            end: 0,
            bytes: 0,
            compacted_deletion_bytes: 0,
            compacted_deletions: 0,
            memory: 0,
            fixed_memory: 0,
            index_bytes: 0,
            files: FilesInUse::default(),
            holds: Holds::default(),
        }
    }

    /// Total size of all versions.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The part of [`Versions::bytes`] that deletions take whose previous versions were compacted.
    pub(super) const fn compacted_deletion_bytes(&self) -> u64 {
        self.compacted_deletion_bytes
    }

    /// The memory of all versions, without the values that are in files.
    pub(super) const fn memory(&self) -> u64 {
        self.memory
    }

    /// The memory of all versions if all long values are in files.
    pub(super) const fn fixed_memory(&self) -> u64 {
        self.fixed_memory + self.compacted_deletion_bytes
    }

    /// Number of slots, some of which may be vacant.
    pub(super) const fn slots(&self) -> u32 {
        self.all.slots()
    }

    pub(super) const fn len(&self) -> usize {
        self.all.live()
    }

    #[inline]
    pub(super) fn key(&self, id: u32) -> &[u8] {
        key_of(&self.all, id)
    }

    /// The version as it appears in events and snapshots.
    #[inline]
    pub(super) fn message(&self, id: u32) -> KeyValue {
        let version = &self.all[id];
        if version.is_deleted() { KeyValue::of_deletion(self.key(id), version.revision) } else { version.kv.clone() }
    }

    /// The least size of the versions in etcd's database, without the compacted deletions.
    pub(super) const fn quota_bytes(&self) -> u64 {
        let only_in_memory = ALLOCATION_BYTES as u64 + VERSION_OVERHEAD_BYTES - ETCD_OVERHEAD_BYTES;
        self.bytes - self.compacted_deletion_bytes - (self.len() as u64 - self.compacted_deletions) * only_in_memory
    }

    /// The size of a version with its value in memory.
    fn weight(&self, id: u32) -> u64 {
        let version = &self.all[id];
        let message = match version.is_deleted() {
            true => KeyValue::deletion_weight(self.key(id), version.revision),
            false => version.kv.weight(),
        };
        message + VERSION_OVERHEAD_BYTES
    }

    /// Adds a version without a log entry.
    pub(super) fn insert(&mut self, version: Version) -> u32 {
        self.memory += version.kv.memory() + VERSION_OVERHEAD_BYTES;
        self.fixed_memory += version.fixed_memory();
        if !version.is_deleted() {
            self.files.add(&version.kv);
            self.index_bytes += index_bytes(&version.kv);
        }
        let id = self.all.insert(version);
        self.bytes += self.weight(id);
        if self.all[id].is_compacted_deletion() {
            self.compacted_deletion_bytes += self.weight(id);
            self.compacted_deletions += 1;
        }
        if self.has_shortcut(id) {
            self.shortcuts.insert(key_of(&self.all, id), self.all[id].position(), id);
        }
        id
    }

    #[inline]
    fn has_shortcut(&self, id: u32) -> bool {
        self.all[id].older != NONE && self.shortcuts.is_sampled(self.all[id].position())
    }

    fn remove_shortcut(&mut self, id: u32) {
        if self.has_shortcut(id) {
            self.shortcuts.remove(key_of(&self.all, id), self.all[id].position(), id);
        }
    }

    #[cfg(test)]
    pub(super) fn assert_shortcuts(&self) {
        let expected = (0..self.slots()).filter(|id| self.has_shortcut(*id));
        assert_eq!(self.shortcuts.slots(), expected.collect(), "invariant 5");
    }

    /// Adds a deletion without a log entry. `older` is the last version of the key, and must not be a deletion.
    pub(super) fn insert_deletion(&mut self, revision: Revision, sub: u32, older: u32) -> u32 {
        debug_assert!(!self.all[older].is_deleted(), "invariant 4: the previous version has the key");
        self.insert(Version::new(self.vacant.clone(), revision, sub, older, true))
    }

    /// Replaces a version by the same version, whose value has another location.
    pub(super) fn replace(&mut self, id: u32, kv: KeyValue) {
        self.forget_copy(id);
        self.memory += kv.memory();
        self.files.add(&kv);
        let old = std::mem::replace(&mut self.all[id].kv, kv);
        self.memory -= old.memory();
        self.files.remove(&old);
    }

    /// Moves the bytes of a version to a new allocation.
    pub(super) fn reallocate(&mut self, id: u32) {
        debug_assert!(!self.all[id].kv.is_shared(), "only the clones of this allocation keep its file in use");
        self.all[id].kv = self.all[id].kv.copied();
    }

    /// The remembered location of a value that is also in memory.
    #[inline]
    pub(super) fn copy_of(&self, id: u32) -> Option<ValueLocation> {
        if self.all[id].may_have_copy() { self.files.copy(id) } else { None }
    }

    /// Remembers where a file has the value of a version, until [`Versions::replace`] or [`Versions::remove`].
    pub(super) fn remember_copy(&mut self, id: u32, copy: ValueLocation) {
        if self.all[id].may_have_copy() {
            self.files.set_copy(id, copy);
        }
    }

    fn forget_copy(&mut self, id: u32) {
        if self.all[id].may_have_copy() {
            self.files.remove_copy(id);
        }
    }

    /// Removes a version, and returns its [`Version::kv`]. A later version can get the same slot.
    pub(super) fn remove(&mut self, id: u32) -> KeyValue {
        let vacant = Version { kv: self.vacant.clone(), revision: Revision::ZERO, older: NONE, sub: 0 };
        self.remove_shortcut(id);
        self.forget_copy(id);
        self.bytes -= self.weight(id);
        if self.all[id].is_compacted_deletion() {
            self.compacted_deletion_bytes -= self.weight(id);
            self.compacted_deletions -= 1;
        }
        let old = self.all.remove(id, vacant);
        self.memory -= old.kv.memory() + VERSION_OVERHEAD_BYTES;
        self.fixed_memory -= old.fixed_memory();
        if !old.is_deleted() {
            self.files.remove(&old.kv);
            self.index_bytes -= index_bytes(&old.kv);
        }
        old.kv
    }

    /// Removes the previous version, if there is one.
    pub(super) fn remove_older(&mut self, id: u32) {
        self.remove_shortcut(id);
        let older = std::mem::replace(&mut self.all[id].older, NONE);
        if older == NONE {
            return;
        }
        let old = self.remove(older);
        let version = &mut self.all[id];
        if version.borrows_key() {
            // New messages for many deletions could double the memory, because the allocator reuses freed bytes only for
            // allocations of the same size.
            let is_reusable = !old.is_shared() && old.stored().len() <= 2 * old.key().len() + REUSED_BYTES_MAX;
            version.kv = if is_reusable { old } else { KeyValue::of_deletion(old.key(), version.revision) };
            self.memory += version.kv.memory();
        }
        if version.is_deleted() {
            self.compacted_deletion_bytes += self.weight(id);
            self.compacted_deletions += 1;
        }
    }

    /// The newest version at `revision` of a key whose newest version is `head`, unless the key was deleted by then.
    #[inline]
    pub(super) fn visible(&self, head: u32, revision: Revision) -> Option<&Version> {
        self.visible_before(head, end_of(revision), &mut 0).map(|id| &self.all[id])
    }

    /// Like [`Versions::visible`], but sees only the changes before `end`, and returns the slot. See [`Versions::search`] for
    /// `budget`.
    #[inline]
    pub(super) fn visible_before(&self, head: u32, end: Position, budget: &mut usize) -> Option<u32> {
        let (id, _) = self.search(head, end, budget);
        (id != NONE && !self.all[id].is_deleted()).then_some(id)
    }

    /// The slots of a key's last version before `end` and of the version after it, each of which can be [`NONE`]. `head` is the
    /// newest version of the key. Subtracts the cost from `budget`, which is 1 for each further version that is read.
    #[inline]
    pub(super) fn search(&self, head: u32, end: Position, budget: &mut usize) -> (u32, u32) {
        if self.all[head].position() < end { (head, NONE) } else { self.search_older(head, end, budget) }
    }

    fn search_older(&self, head: u32, end: Position, budget: &mut usize) -> (u32, u32) {
        let (mut newer, mut cost) = (head, 0);
        loop {
            let id = self.all[newer].older;
            cost += usize::from(id != NONE);
            if id == NONE || self.all[id].position() < end {
                *budget = budget.saturating_sub(cost);
                return (id, newer);
            }

            newer = id;
            if cost == LINKS_BEFORE_SHORTCUT {
                let key = self.key(head);
                let is_closer = |to: &u32| self.all[*to].position() < self.all[id].position() && self.key(*to) == key;
                newer = self.shortcuts.first_from(key, end).filter(is_closer).unwrap_or(id);
                cost += SHORTCUT_COST;
            }
        }
    }

    /// Appends a version to the log. Returns the number of the log entry.
    pub(super) fn log(&mut self, id: u32) -> u64 {
        debug_assert!(
            self.first == self.end || self.all[self.logged(self.end - 1)].position() <= self.all[id].position(),
            "invariant 2: the log is sorted"
        );

        if self.log.back().is_none_or(|chunk| chunk.len() == CHUNK) {
            self.log.push_back(Vec::with_capacity(CHUNK));
        }
        self.log.back_mut().expect("a chunk has room").push(id);
        self.end += 1;
        self.end - 1
    }

    /// The number of the first log entry.
    pub(super) const fn log_first(&self) -> u64 {
        self.first
    }

    /// The number of the next log entry.
    pub(super) const fn log_end(&self) -> u64 {
        self.end
    }

    /// The version of a log entry.
    #[inline]
    pub(super) fn logged(&self, number: u64) -> u32 {
        let position = (number - self.first) as usize + self.skipped;
        self.log[position / CHUNK][position % CHUNK]
    }

    /// Loads the previous versions of the log entries from `first` on into the processor's cache. Each loop has independent loads, whose
    /// misses overlap.
    pub(super) fn prefetch_older(&self, first: u64) {
        let mut olders = [NONE; PREFETCHED];
        for (older, number) in olders.iter_mut().zip(first..self.end) {
            *older = self.all[self.logged(number)].older;
        }

        let messages = olders.map(|id| if id == NONE { &[] } else { self.all[id].kv.stored() });
        for message in messages {
            std::hint::black_box(message.first().copied());
        }
    }

    /// Removes the first log entry.
    pub(super) fn log_pop(&mut self) {
        assert!(self.first < self.end, "versions: the log has an entry");
        self.first += 1;
        self.skipped += 1;
        if self.skipped == CHUNK {
            self.log.pop_front();
            self.skipped = 0;
        }
    }

    /// The number of the first log entry with at least this revision.
    pub(super) fn log_find(&self, revision: Revision) -> u64 {
        self.log_number((revision, 0))
    }

    /// The number of the first log entry with at least this [`Version::position`].
    pub(super) fn log_number(&self, position: Position) -> u64 {
        let (mut low, mut high) = (self.first, self.end);
        while low < high {
            let middle = low + (high - low) / 2;
            if self.all[self.logged(middle)].position() < position { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Renumbers the log entries so that the first one has at least `number`. Returns the difference.
    pub(super) fn number_after(&mut self, number: u64) -> u64 {
        let moved = number.saturating_sub(self.first);
        self.first += moved;
        self.end += moved;
        moved
    }

    /// Frees a part of the versions of a replaced key space.
    pub(super) fn free_step(&mut self) -> Step {
        self.log.pop_front();
        self.shortcuts.free_step().and_then(|| self.files.free_step()).and_then(|| self.all.free_step())
    }
}

impl std::ops::Index<u32> for Versions {
    type Output = Version;

    #[inline]
    fn index(&self, id: u32) -> &Version {
        &self.all[id]
    }
}
