//! Watchers of the v3 key space.
//!
//! A watcher doesn't queue events. It has a position in the log of versions (`versions.rs`), and reads the events from there
//! when its client has room. A watcher with unread events holds them for a limited time (`holds.rs`). If its client needs
//! longer, the watch ends when a compaction removes versions that it hasn't read.
//!
//! Invariants:
//! 1. A watcher receives each event of its keys from its first revision on, once and in order.
//! 2. A watcher with new events is woken once ([`Woken`]), and again only after it has read all events of complete revisions.
//! 3. The cost of a write depends on the number of watchers of its key, not on the number of other watchers.
//! 4. The cost of reading old events depends on the watched keys and their changes, not on other changes (`backlog.rs`).

use std::rc::Rc;

use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::KeyRange;

use super::backlog::{Backlog, ListedEvents};
use super::holds::{Hold, Holder};
use super::index::Index;
use super::intervals::Intervals;
use super::key_value::KeyValue;
use super::response::Rejection;
use super::versions::{NONE, Version, Versions};
use crate::collections::path_index::PathIndex;
use crate::collections::slab::Slab;

/// The maximum number of log entries that one read checks, which takes well under a millisecond.
const SCANNED_MAX: u64 = if cfg!(test) { 3 } else { 4096 };
/// After this many consecutive log entries of other keys, a watcher searches for its events if as many entries are left.
const MISSES_MAX: u64 = if cfg!(test) { 1 } else { 128 };

/// The parameters of a watch.
#[derive(Clone, Copy, Debug)]
pub struct WatchRequest<'a> {
    /// The watched keys. They don't have to exist.
    pub range: KeyRange<'a>,
    /// The first revision to report, or zero for the next one.
    pub start_revision: i64,
    /// Whether to leave out puts.
    pub no_put: bool,
    /// Whether to leave out deletions.
    pub no_delete: bool,
    /// Whether events contain the previous version of the key.
    pub prev_kv: bool,
}

/// Identifies a watcher. Identifiers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WatcherId {
    slot: u32,
    generation: u64,
}

/// Reports that a watcher has events to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Woken {
    /// The token that was passed to [`super::Mvcc::watch`].
    pub token: u64,
    pub watcher: WatcherId,
}

/// The change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Whether the key was deleted. `kv` only has its key and `mod_revision` then.
    pub deleted: bool,
    /// The key after the change.
    pub kv: KeyValue,
    /// The key before the change, if it existed, was requested, and isn't compacted.
    pub prev: Option<KeyValue>,
}

/// The state of a watcher after a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchRead {
    /// The watcher has read all events. A [`Woken`] reports the next ones.
    CaughtUp,
    /// There may be more events. The last revision in the output is complete.
    More,
    /// There may be more events of the last revision in the output. Clients expect them in the same response.
    MidRevision,
    /// The watcher was removed, because it needs events before this revision, which were compacted.
    Compacted(Revision),
    /// The watcher doesn't exist.
    Gone,
}

struct Watcher {
    token: u64,
    /// Zero in a vacant slot.
    generation: u64,
    watched: u32,
    next: u32,
    prev: u32,
    /// The first revision to report.
    since: Revision,
    /// The entries of the log of versions that may concern the watcher and are unread: the first one, and the exclusive end.
    unread: (u64, u64),
    /// A search that lets the watcher skip unread entries of other keys.
    backlog: Option<Box<Backlog>>,
    /// Keeps the unread events, and the previous versions of their keys. Shared by the watchers that one write wakes.
    hold: Option<Rc<Hold>>,
    /// The end of `unread` when the hold began. A watcher that gets there has kept up, and gets a new hold.
    renews_at: u64,
    /// The last read revision, if some of its events are unread.
    partly_read: Option<Revision>,
    /// Whether the watcher was woken and has not read all events since. Initially true.
    is_woken: bool,
    /// Whether the watcher needs compacted events.
    is_too_late: bool,
    no_put: bool,
    no_delete: bool,
    prev_kv: bool,
}

/// A watched key or range, and the list of its watchers.
struct WatchedKeys {
    /// The key. Empty for a range.
    key: Box<[u8]>,
    /// The identifier of the range in [`KeyWatchers::ranges`], or [`NONE`] for a key.
    interval: u32,
    head: u32,
    tail: u32,
}

/// All watchers of the key space.
pub(super) struct KeyWatchers {
    watchers: Slab<Watcher>,
    watched: Slab<WatchedKeys>,
    by_key: PathIndex,
    ranges: Intervals,
    /// The element of `watched` for each range, by the range's identifier.
    by_range: Vec<u32>,
    next_generation: u64,
    woken: Vec<Woken>,
    listed: ListedEvents,
}

impl KeyWatchers {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            watchers: Slab::new(),
            watched: Slab::new(),
            by_key: PathIndex::new(seed),
            ranges: Intervals::new(seed),
            by_range: Vec::new(),
            next_generation: 1,
            woken: Vec::new(),
            listed: ListedEvents::default(),
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.watchers.live() == 0
    }

    pub(super) fn len(&self) -> usize {
        self.watchers.live()
    }

    /// See [`super::Mvcc::watch`].
    pub(super) fn add(
        &mut self,
        request: &WatchRequest<'_>,
        token: u64,
        versions: &Versions,
        revision: Revision,
        compacted: Revision,
    ) -> Result<WatcherId, Rejection> {
        let &WatchRequest { range, no_put, no_delete, prev_kv, .. } = request;
        if !range.is_one() && range.limit().is_some_and(|limit| limit <= range.key) {
            return Err(Rejection::EmptyRange);
        }

        let since = match request.start_revision {
            0 => revision.next(),
            start => Revision::new(u64::try_from(start).unwrap_or_default()),
        };

        // The log may already have entries of an unfinished revision. The watcher reads them when the revision is complete.
        let unread = (versions.log_find(since), versions.log_end());
        let watched = self.watched_keys(&range);
        let generation = self.next_generation;
        self.next_generation += 1;
        let prev = self.watched[watched].tail;
        let slot = self.watchers.insert(Watcher {
            token,
            generation,
            watched,
            next: NONE,
            prev,
            since,
            unread,
            backlog: None,
            hold: None,
            renews_at: 0,
            partly_read: None,
            is_woken: true,
            is_too_late: since < compacted,
            no_put,
            no_delete,
            prev_kv,
        });
        self.watchers[slot].renew_hold(versions);
        if prev == NONE {
            self.watched[watched].head = slot;
        } else {
            self.watchers[prev].next = slot;
        }
        self.watched[watched].tail = slot;
        Ok(WatcherId { slot, generation })
    }

    /// The slot of a key or range in `watched`. Adds an element if there is none.
    fn watched_keys(&mut self, range: &KeyRange<'_>) -> u32 {
        let new = |key: &[u8], interval| WatchedKeys { key: key.into(), interval, head: NONE, tail: NONE };
        if range.is_one() {
            let hash = self.by_key.hash(range.key);
            return self.by_key.find(hash, |id| *self.watched[id].key == *range.key).unwrap_or_else(|| {
                let id = self.watched.insert(new(range.key, NONE));
                self.by_key.insert(hash, id);
                id
            });
        }
        let interval = self.ranges.insert(range.key, range.limit());
        if self.by_range.len() <= interval as usize {
            self.by_range.resize(interval as usize + 1, NONE);
        }
        let watched = &mut self.by_range[interval as usize];
        if *watched == NONE {
            *watched = self.watched.insert(new(b"", interval));
        }
        *watched
    }

    fn get(&self, id: WatcherId) -> Option<&Watcher> {
        let exists = id.slot < self.watchers.slots() && self.watchers[id.slot].generation == id.generation;
        exists.then(|| &self.watchers[id.slot])
    }

    /// Removes a watcher. Returns false if it didn't exist any more.
    pub(super) fn remove(&mut self, id: WatcherId) -> bool {
        let exists = self.get(id).is_some();
        if exists {
            self.remove_slot(id.slot);
        }
        exists
    }

    /// The keys that a watcher watches.
    pub(super) fn range_of(&self, id: WatcherId) -> Option<KeyRange<'_>> {
        self.get(id).map(|watcher| self.range(watcher))
    }

    #[inline]
    fn range(&self, watcher: &Watcher) -> KeyRange<'_> {
        let watched = &self.watched[watcher.watched];
        if watched.interval == NONE {
            return KeyRange::one(&watched.key);
        }
        let (key, end) = self.ranges.bounds(watched.interval);
        KeyRange { key, end: end.unwrap_or(b"\0") }
    }

    /// Whether a watcher has read all log entries that may concern it. True if the watcher doesn't exist.
    pub(super) fn has_read_all(&self, id: WatcherId) -> bool {
        self.get(id).is_none_or(|watcher| !watcher.is_too_late && watcher.unread.0 == watcher.unread.1)
    }

    /// Whether a watcher starts after a revision.
    pub(super) fn starts_after(&self, id: WatcherId, revision: Revision) -> bool {
        self.get(id).is_some_and(|watcher| watcher.since > revision)
    }

    /// See [`super::Mvcc::read_watch`].
    pub(super) fn read(
        &mut self,
        id: WatcherId,
        (index, versions): (&Index, &Versions),
        (revision, compacted): (Revision, Revision),
        bytes_max: usize,
        out: &mut Vec<Event>,
    ) -> WatchRead {
        let Some(watcher) = self.get(id) else { return WatchRead::Gone };
        let (mut at, end) = watcher.unread;
        if watcher.is_too_late || at < end && at < versions.log_first() {
            self.remove(id);
            return WatchRead::Compacted(compacted);
        }

        let mut backlog = self.watchers[id.slot].backlog.take();
        let watcher = &self.watchers[id.slot];
        let range = self.range(watcher);
        // The rest of a partly read revision is read alone, so that the caller learns where the revision ends.
        let partly_read = watcher.partly_read;
        let (mut bytes, mut last) = (0, partly_read);
        let (mut budget, mut misses) = (SCANNED_MAX, 0);
        let mut read = WatchRead::CaughtUp;
        while at < end {
            if let Some(search) = &mut backlog {
                at = search.skip(at, &range, (index, versions), &mut budget);
                if search.ends_before(at) {
                    (backlog, misses) = (None, 0);
                    continue;
                }
            }

            let slot = versions.logged(at);
            let version = &versions[slot];
            if version.revision > revision {
                // This revision is unfinished. The watcher is woken when it is complete.
                break;
            }

            if last != Some(version.revision) && (bytes >= bytes_max || budget == 0 || partly_read.is_some()) {
                read = WatchRead::More;
                break;
            }

            if budget == 0 || bytes >= 2 * bytes_max.max(1) {
                read = WatchRead::MidRevision;
                break;
            }

            (at, budget) = (at + 1, budget - 1);
            if !range.contains(versions.key(slot)) {
                misses += 1;
                if misses >= MISSES_MAX && end - at >= MISSES_MAX && backlog.is_none() {
                    backlog = Some(Box::new(Backlog::new(&range, at, end, &self.listed)));
                }
                continue;
            }

            misses = 0;
            if !watcher.wants(version) {
                continue;
            }

            let prev = (watcher.prev_kv && version.older != NONE).then(|| &versions[version.older]);
            let prev = prev.filter(|prev| !prev.is_deleted()).map(|prev| prev.kv.clone());
            let kv = versions.message(slot);
            bytes += kv.encoded_len() + prev.as_ref().map_or(0, KeyValue::encoded_len);
            last = Some(version.revision);
            out.push(Event { deleted: version.is_deleted(), kv, prev });
        }

        let watcher = &mut self.watchers[id.slot];
        watcher.unread.0 = at;
        watcher.backlog = backlog.filter(|search| !search.ends_before(at));
        if at >= watcher.renews_at {
            watcher.renew_hold(versions);
        }
        watcher.partly_read = last.filter(|_| read == WatchRead::MidRevision);
        if read == WatchRead::CaughtUp {
            watcher.is_woken = at < end;
            if watcher.is_woken {
                self.woken.push(Woken { token: watcher.token, watcher: id });
            }
        }
        read
    }

    /// Passes to `tell` the watchers that were woken since the last call.
    #[inline]
    pub(super) fn take_woken(&mut self, tell: impl FnMut(Woken)) {
        if !self.woken.is_empty() {
            self.woken.drain(..).for_each(tell);
        }
    }

    /// Moves all watchers from the versions of a replaced key space to those of the new one, and wakes them. `old_revision` is
    /// the newest revision of the old key space, `compacted` the last compaction of the new one.
    pub(super) fn change_versions(
        &mut self,
        old: &Versions,
        old_revision: Revision,
        versions: &Versions,
        compacted: Revision,
    ) {
        let end = versions.log_end();
        for slot in 0..self.watchers.slots() {
            let watcher = &mut self.watchers[slot];
            if watcher.generation == 0 {
                continue;
            }

            let (from, to) = watcher.unread;
            let first = if from < to && from >= old.log_first() {
                // The watcher may have read a part of this revision.
                let revision = old[old.logged(from)].revision;
                watcher.is_too_late |= revision < compacted;
                versions.log_find(revision) + (from - old.log_find(revision))
            } else {
                // The watcher may start at a revision that neither key space has reached.
                let next = old_revision.next().max(watcher.since);
                watcher.is_too_late |= from < to || next < compacted;
                versions.log_find(next)
            };
            (watcher.unread, watcher.backlog) = ((first.min(end), end), None);
            watcher.renew_hold(versions);
            if !std::mem::replace(&mut watcher.is_woken, true) {
                let id = WatcherId { slot, generation: watcher.generation };
                self.woken.push(Woken { token: watcher.token, watcher: id });
            }
        }
    }

    fn remove_slot(&mut self, slot: u32) {
        let vacant = Watcher {
            token: 0,
            generation: 0,
            watched: NONE,
            next: NONE,
            prev: NONE,
            since: Revision::ZERO,
            unread: (0, 0),
            backlog: None,
            hold: None,
            renews_at: 0,
            partly_read: None,
            is_woken: true,
            is_too_late: false,
            no_put: false,
            no_delete: false,
            prev_kv: false,
        };
        let Watcher { watched, next, prev, .. } = self.watchers.remove(slot, vacant);
        if prev == NONE {
            self.watched[watched].head = next;
        } else {
            self.watchers[prev].next = next;
        }

        if next == NONE {
            self.watched[watched].tail = prev;
        } else {
            self.watchers[next].prev = prev;
        }

        if self.watched[watched].head == NONE {
            let vacant = WatchedKeys { key: Box::default(), interval: NONE, head: NONE, tail: NONE };
            let WatchedKeys { key, interval, .. } = self.watched.remove(watched, vacant);
            if interval == NONE {
                self.by_key.remove(self.by_key.hash(&key), watched);
            } else {
                self.ranges.remove(interval);
                self.by_range[interval as usize] = NONE;
            }
        }
    }

    /// Wakes the watchers of a new version. `number` is the number of its log entry. Returns the number of watchers of its key.
    pub(super) fn notify(&mut self, versions: &Versions, id: u32, number: u64) -> usize {
        let (version, key) = (&versions[id], versions.key(id));
        let Self { watchers, watched, by_key, ranges, by_range, woken, .. } = self;
        let (mut count, mut hold) = (0, None);
        let mut notify_all = |watched: &WatchedKeys| {
            let mut at = watched.head;
            while at != NONE {
                count += 1;
                let watcher = &mut watchers[at];
                if watcher.wants(version) {
                    if watcher.unread.0 == watcher.unread.1 {
                        watcher.unread.0 = number;
                        watcher.hold = Some(Rc::clone(hold.get_or_insert_with(|| hold_events(versions, id))));
                        watcher.renews_at = number + 1;
                    }
                    watcher.unread.1 = number + 1;
                    if !std::mem::replace(&mut watcher.is_woken, true) {
                        let id = WatcherId { slot: at, generation: watcher.generation };
                        woken.push(Woken { token: watcher.token, watcher: id });
                    }
                }
                at = watcher.next;
            }
        };
        if let Some(id) = by_key.find(by_key.hash(key), |id| *watched[id].key == *key) {
            notify_all(&watched[id]);
        }
        ranges.containing(key, |interval| notify_all(&watched[by_range[interval as usize]]));
        count
    }
}

/// Holds the events from version `id` on.
fn hold_events(versions: &Versions, id: u32) -> Rc<Hold> {
    let before = Revision::new(versions[id].revision.get() - 1);
    Rc::new(versions.holds.hold(before, Holder::Watcher))
}

impl Watcher {
    /// Holds the events that are unread now, instead of earlier ones.
    fn renew_hold(&mut self, versions: &Versions) {
        let (from, to) = self.unread;
        self.hold = (from < to && !self.is_too_late).then(|| hold_events(versions, versions.logged(from)));
        self.renews_at = to;
    }

    /// Whether the watcher reports this version, if it watches the key.
    fn wants(&self, version: &Version) -> bool {
        let is_filtered = if version.is_deleted() { self.no_delete } else { self.no_put };
        version.revision >= self.since && !is_filtered
    }
}
