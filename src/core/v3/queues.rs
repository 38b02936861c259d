//! The keys of locks and elections in the order of their creation.
//!
//! The Lock and Election services and etcd's client libraries ask for the oldest key of a prefix, and for the youngest key before
//! their own. A scan for each of these queries would make the cost of a queue quadratic. After a long scan, the range therefore
//! gets a queue, which the next query fills, and which writes keep up to date.
//!
//! Invariants:
//! 1. Queues are a cache: responses are the same without them, and members may have different ones.
//! 2. A queue contains the existing keys before [`Queue::unread`], including the changes of an unfinished revision.
//! 3. All queues together take at most [`BYTES_MAX`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::{KeyRange, Range, SortOrder, SortTarget};

use super::index::Index;
use super::intervals::Intervals;
use super::versions::{NONE, Versions};

/// Ranges with fewer keys, including deleted ones, are scanned.
pub(super) const SCANNED_KEYS_MIN: usize = if cfg!(test) { 2 } else { 64 };
/// The memory of all queues. Suffices for about 100,000 keys.
const BYTES_MAX: usize = if cfg!(test) { 64 << 10 } else { 8 << 20 };
/// The memory of a key in a queue, in addition to its bytes.
const KEY_BYTES: usize = 48;
/// The memory of a queue without keys, in addition to its range.
const QUEUE_BYTES: usize = 1024;
/// A queue is dropped if no query has used it for this time, or for twice as long at most.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// A key and the revision of its creation.
type Entry = (Revision, Box<[u8]>);

/// The keys of one range.
struct Queue {
    entries: BTreeSet<Entry>,
    /// The next key to add, or `None` when the queue is complete.
    unread: Option<Vec<u8>>,
    /// The last revision that has created or deleted one of the keys that were read.
    changed: Revision,
    bytes: usize,
    is_used: bool,
}

/// The result of [`Queues::find`].
pub(super) enum Lookup<'a> {
    /// The budget is used up before the queue is complete.
    Unfinished,
    /// No queue can answer the query.
    Scan,
    Found {
        key: Option<&'a [u8]>,
        /// Whether further keys match the query.
        more: bool,
        /// Number of keys in the range.
        count: u64,
    },
}

pub(super) struct Queues {
    ranges: Intervals,
    /// The queues by their identifiers in `ranges`.
    all: BTreeMap<u32, Queue>,
    bytes: usize,
    /// The time since idle queues were dropped.
    waited: Duration,
}

/// Whether a query asks for the oldest or youngest key of a range, without other filters than a maximum revision of creation.
#[inline]
pub(super) fn is_queue_query(query: &Range<'_>) -> bool {
    query.target == SortTarget::CreateRevision
        && query.limit == 1
        && query.max_create_revision >= 0
        && [query.min_create_revision, query.min_mod_revision, query.max_mod_revision] == [0; 3]
}

impl Queues {
    pub(super) const fn new(seed: u64) -> Self {
        Self { ranges: Intervals::new(seed), all: BTreeMap::new(), bytes: 0, waited: Duration::ZERO }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Adds a queue for a range with `keys` existing keys, if there is room for them.
    pub(super) fn add(&mut self, range: &KeyRange<'_>, keys: u64) {
        let bytes = QUEUE_BYTES + 2 * range.key.len() + range.end.len();
        let expected = (keys as usize).saturating_mul(KEY_BYTES + range.key.len());
        if expected.saturating_add(self.bytes + bytes) > BYTES_MAX {
            return;
        }

        self.all.entry(self.ranges.insert(range.key, range.limit())).or_insert_with(|| {
            self.bytes += bytes;
            let unread = Some(range.key.to_vec());
            Queue { entries: BTreeSet::new(), unread, changed: Revision::ZERO, bytes, is_used: true }
        });
        debug_assert!(self.bytes <= BYTES_MAX, "invariant 3: the queues have a limit");
    }

    /// Answers a query for which [`is_queue_query`] is true, at `revision`. Each key that is added to the queue has a cost of 1.
    pub(super) fn find(
        &mut self,
        query: &Range<'_>,
        revision: Revision,
        keys: (&Index, &Versions),
        budget: &mut usize,
    ) -> Lookup<'_> {
        let Some(id) = self.ranges.find(query.range.key, query.range.limit()) else { return Lookup::Scan };
        self.change(id, |queue| queue.fill(&query.range, keys, budget));
        let Some(queue) = self.all.get(&id).filter(|queue| queue.changed <= revision) else { return Lookup::Scan };
        if queue.unread.is_some() {
            return Lookup::Unfinished;
        }

        let first_of = |created: Revision| (created, Box::default());
        let matching = match query.max_create_revision {
            0 => queue.entries.range::<Entry, _>(..),
            max => queue.entries.range(..first_of(Revision::new(max.cast_unsigned()).next())),
        };
        let found = if query.order == Some(SortOrder::Descend) {
            // Keys of the same revision are in ascending order also here.
            matching.clone().next_back().and_then(|(created, _)| queue.entries.range(first_of(*created)..).next())
        } else {
            matching.clone().next()
        };
        let more = matching.take(2).count() > 1;
        Lookup::Found { key: found.map(|(_, key)| &**key), more, count: queue.entries.len() as u64 }
    }

    /// Updates the queues for the new version `id`. Returns the number of queues that contain its key.
    pub(super) fn update(&mut self, versions: &Versions, id: u32) -> usize {
        let (version, key) = (&versions[id], versions.key(id));
        let older = (version.older != NONE).then(|| &versions[version.older]).filter(|older| !older.is_deleted());
        if older.is_some() && !version.is_deleted() {
            return 0;
        }

        let mut affected = Vec::new();
        self.ranges.containing(key, |id| affected.push(id));
        for &id in &affected {
            self.change(id, |queue| {
                if queue.unread.as_deref().is_some_and(|unread| unread <= key) {
                    return;
                }
                queue.changed = version.revision;
                match older {
                    Some(older) => queue.remove(older.kv.parts().create_revision, key),
                    None => queue.insert(version.revision, key),
                }
            });
        }
        affected.len()
    }

    /// Drops the queues that aren't used any more.
    pub(super) fn tick(&mut self, passed: Duration) {
        self.waited += passed;
        if self.waited < IDLE_TIME {
            return;
        }

        self.waited = Duration::ZERO;
        for (id, queue) in self.all.extract_if(.., |_, queue| !std::mem::take(&mut queue.is_used)) {
            self.bytes -= queue.bytes;
            self.ranges.remove(id);
        }
    }

    /// Changes a queue, and drops it if it has become too large.
    fn change(&mut self, id: u32, change: impl FnOnce(&mut Queue)) {
        let queue = self.all.get_mut(&id).expect("each range has a queue");
        self.bytes -= queue.bytes;
        change(queue);

        if self.bytes + queue.bytes <= BYTES_MAX {
            self.bytes += queue.bytes;
        } else {
            self.all.remove(&id);
            self.ranges.remove(id);
        }
    }
}

impl Queue {
    /// Adds the unread keys until `budget` is used up, or the queue is too large.
    fn fill(&mut self, range: &KeyRange<'_>, (index, versions): (&Index, &Versions), budget: &mut usize) {
        self.is_used = true;
        let mut at = self.unread.take().and_then(|from| index.seek(versions, &from));

        while let Some(position) = at {
            let head = index.head(position);
            let (version, key) = (&versions[head], versions.key(head));
            if !range.contains(key) {
                break;
            }
            if *budget == 0 || self.bytes > BYTES_MAX {
                self.unread = Some(key.to_vec());
                break;
            }

            *budget -= 1;
            let changed = if version.is_deleted() { version.revision } else { version.kv.parts().create_revision };
            self.changed = self.changed.max(changed);
            if !version.is_deleted() {
                self.insert(changed, key);
            }
            at = index.next(position);
        }
    }

    fn insert(&mut self, created: Revision, key: &[u8]) {
        assert!(self.entries.insert((created, key.into())), "queues: a key is created once");
        self.bytes += KEY_BYTES + key.len();
    }

    fn remove(&mut self, created: Revision, key: &[u8]) {
        assert!(self.entries.remove(&(created, key.into())), "queues: a deleted key has existed");
        self.bytes -= KEY_BYTES + key.len();
    }
}
