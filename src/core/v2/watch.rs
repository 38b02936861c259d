//! Watchers that wait for future events.
//!
//! This module selects the watchers of each event. The shell delivers the events and handles slow clients.
//!
//! Invariants:
//! 1. A watcher without `stream` receives at most one event and is then removed.
//! 2. Watchers of the same path are notified in the order of their creation.
//! 3. Without watchers, a write has no additional cost. Otherwise, a write costs one hash probe per ancestor of its path.
//! 4. Identifiers are never reused, so outdated identifiers are recognized.
//! 5. The number of undelivered events is limited to [`FIRED_MAX`], or to [`FIRED_PER_WATCHER`] per watcher if that is more,
//!    plus one event per watcher. At the limit, streaming watchers are removed with their next event. They have received all
//!    events up to that one.

use std::rc::Rc;

use ringd_storage::ids::EtcdIndex;

use super::event::Event;
use crate::collections::path_index::PathIndex;
use crate::collections::slab::Slab;

const NONE: u32 = u32::MAX;

/// Limit for undelivered events with few watchers: two for each connection of the default limit. A [`Fired`] takes 40 bytes.
pub const FIRED_MAX: usize = 1 << 17;
/// Limit for undelivered events per watcher, if there are many watchers. etcd buffers the same number for a slow watcher.
pub const FIRED_PER_WATCHER: usize = 100;

/// Identifies a watcher. Identifiers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PathWatcherId {
    slot: u32,
    generation: u64,
}

/// An event for one watcher.
#[derive(Clone)]
pub struct Fired {
    /// The token that was passed to [`super::Store::watch`].
    pub token: u64,
    pub watcher: PathWatcherId,
    pub event: Rc<Event>,
    /// Whether the watcher was removed, because it expected one event or because too many events are undelivered.
    pub last: bool,
}

/// A watcher (40 bytes). All watchers of a path share one [`WatchedPath`].
struct PathWatcher {
    token: u64,
    since: EtcdIndex,
    watched: u32,
    next: u32,
    prev: u32,
    /// Zero in a vacant slot.
    generation: u64,
    recursive: bool,
    stream: bool,
}

/// A watched path and the list of its watchers.
struct WatchedPath {
    path: Box<[u8]>,
    head: u32,
    tail: u32,
}

pub(super) struct PathWatchers {
    watchers: Slab<PathWatcher>,
    watched: Slab<WatchedPath>,
    by_path: PathIndex,
    next_generation: u64,
    /// Number of undelivered events from earlier turns of the event loop.
    undelivered: usize,
}

impl PathWatchers {
    pub(super) fn new(seed: u64) -> Self {
        let (watchers, watched) = (Slab::new(), Slab::new());
        Self { watchers, watched, by_path: PathIndex::new(seed), next_generation: 1, undelivered: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.watchers.live()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.watchers.live() == 0
    }

    pub(super) fn set_undelivered(&mut self, events: usize) {
        self.undelivered = events;
    }

    /// Adds a watcher on `path` for events from index `since` on.
    pub(super) fn add(
        &mut self,
        path: &[u8],
        recursive: bool,
        stream: bool,
        since: EtcdIndex,
        token: u64,
    ) -> PathWatcherId {
        let hash = self.by_path.hash(path);
        let watched = self.by_path.find(hash, |id| *self.watched[id].path == *path).unwrap_or_else(|| {
            let id = self.watched.insert(WatchedPath { path: path.into(), head: NONE, tail: NONE });
            self.by_path.insert(hash, id);
            id
        });
        let generation = self.next_generation;
        self.next_generation += 1;
        let prev = self.watched[watched].tail;
        let watcher = PathWatcher { token, since, watched, next: NONE, prev, generation, recursive, stream };
        let slot = self.watchers.insert(watcher);
        if prev == NONE {
            self.watched[watched].head = slot;
        } else {
            debug_assert!(
                self.watchers[prev].generation < generation,
                "invariants 2 and 4: watchers are in the order of their creation"
            );
            self.watchers[prev].next = slot;
        }
        self.watched[watched].tail = slot;
        PathWatcherId { slot, generation }
    }

    /// Removes a watcher. Returns false if the watcher didn't exist any more.
    pub(super) fn remove(&mut self, id: PathWatcherId) -> bool {
        if id.slot >= self.watchers.slots() || self.watchers[id.slot].generation != id.generation {
            return false;
        }
        self.remove_slot(id.slot);
        true
    }

    /// Notifies the watchers of the event's path and of all its ancestors.
    pub(super) fn notify(&mut self, event: &Rc<Event>, fired: &mut Vec<Fired>) {
        if self.is_empty() {
            return;
        }
        let path = event.key();
        self.notify_at(b"/", event, false, fired);
        if path == b"/" {
            return;
        }
        for end in (1..path.len()).filter(|&at| path[at] == b'/') {
            self.notify_at(&path[..end], event, false, fired);
        }
        self.notify_at(path, event, false, fired);
    }

    /// Notifies the watchers of `path`. If `removed` is set, the event has removed the node at `path`, possibly together with
    /// a parent directory, and watchers that aren't recursive are notified, too.
    pub(super) fn notify_at(&mut self, path: &[u8], event: &Rc<Event>, removed: bool, fired: &mut Vec<Fired>) {
        if self.is_empty() {
            return;
        }

        let hash = self.by_path.hash(path);
        let Some(watched) = self.by_path.find(hash, |id| *self.watched[id].path == *path) else {
            return;
        };
        let is_own_path = event.key() == path;
        if !is_own_path && is_hidden(path, event.key()) {
            return;
        }

        let fired_max = FIRED_MAX.max(self.len() * FIRED_PER_WATCHER).saturating_sub(self.undelivered);
        let mut at = self.watched[watched].head;
        while at != NONE {
            let watcher = &self.watchers[at];
            let next = watcher.next;
            if (watcher.recursive || is_own_path || removed) && event.index >= watcher.since {
                let id = PathWatcherId { slot: at, generation: watcher.generation };
                let last = !watcher.stream || fired.len() >= fired_max;
                fired.push(Fired { token: watcher.token, watcher: id, event: Rc::clone(event), last });
                if last {
                    self.remove_slot(at);
                }
            }
            at = next;
        }
    }

    /// Number of watched paths.
    pub(super) fn watched_paths(&self) -> usize {
        self.watched.live()
    }

    /// The watched paths at and below `top`, which must not be the root. Each path comes before its ancestors.
    pub(super) fn watched_from(&self, top: &[u8]) -> Vec<Box<[u8]>> {
        let slots = (0..self.watched.slots()).map(|slot| &self.watched[slot].path);
        let below = |path: &[u8]| path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"));
        let mut paths: Vec<_> = slots.filter(|path| below(path)).cloned().collect();
        paths.sort_unstable_by(|a, b| b.cmp(a));
        paths
    }

    /// Removes all watchers of paths below `path`, and appends their tokens and identifiers to `ended`. For the root, removes
    /// all watchers.
    pub(super) fn end_below(&mut self, path: &[u8], ended: &mut Vec<(u64, PathWatcherId)>) {
        for slot in 0..self.watchers.slots() {
            let watcher = &self.watchers[slot];
            if watcher.generation == 0 {
                continue;
            }
            let watched = &self.watched[watcher.watched].path;
            let is_below = path == b"/" || watched.strip_prefix(path).is_some_and(|rest| rest.starts_with(b"/"));
            if is_below {
                ended.push((watcher.token, PathWatcherId { slot, generation: watcher.generation }));
                self.remove_slot(slot);
            }
        }
    }

    fn remove_slot(&mut self, slot: u32) {
        let vacant = PathWatcher {
            token: 0,
            since: EtcdIndex::ZERO,
            watched: NONE,
            next: NONE,
            prev: NONE,
            generation: 0,
            recursive: false,
            stream: false,
        };
        let PathWatcher { watched, next, prev, .. } = self.watchers.remove(slot, vacant);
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
            let hash = self.by_path.hash(&self.watched[watched].path);
            self.by_path.remove(hash, watched);
            self.watched.remove(watched, WatchedPath { path: Box::default(), head: NONE, tail: NONE });
        }
    }
}

/// Whether an event for `key` is hidden from watchers of `watched`, because a path component below `watched` starts with `_`.
/// Events for ancestors of `watched` are never hidden, because the removal of an ancestor also removes `watched`.
fn is_hidden(watched: &[u8], key: &[u8]) -> bool {
    if watched.len() > key.len() {
        return false;
    }
    let below = &key[watched.len()..];
    let first_is_hidden = watched.ends_with(b"/") && below.starts_with(b"_");
    first_is_hidden || below.windows(2).any(|pair| pair == b"/_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_hidden_relative_to_the_watched_path() {
        assert!(is_hidden(b"/", b"/_h"));
        assert!(is_hidden(b"/d", b"/d/_h"));
        assert!(is_hidden(b"/d", b"/d/x/_h/y"));
        assert!(!is_hidden(b"/d/_h", b"/d/_h/y"));
        assert!(!is_hidden(b"/d/_h", b"/d/_h"));
        assert!(!is_hidden(b"/d", b"/d/a_b"));
        assert!(!is_hidden(b"/d/_h/x", b"/d"));
    }

    #[test]
    fn outdated_identifiers_are_ignored() {
        let mut watchers = PathWatchers::new(1);
        let first = watchers.add(b"/a", false, false, EtcdIndex::ZERO, 1);
        assert!(watchers.remove(first));
        assert!(!watchers.remove(first));
        let second = watchers.add(b"/a", false, false, EtcdIndex::ZERO, 2);
        assert_ne!(first, second);
        assert!(!watchers.remove(first));
        assert_eq!(watchers.len(), 1);
        assert!(watchers.remove(second));
        assert!(watchers.is_empty());
    }
}
