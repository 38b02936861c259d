//! The most recent events, for watches that start in the past.
//!
//! Invariants:
//! 1. The events have consecutive indexes, and the newest one has the store's index.
//! 2. The history has at most `events_max` events and `bytes_max` bytes. The newest event is kept regardless of its size.
//! 3. While a snapshot is being written, the events that belong to it are kept.

use std::collections::VecDeque;
use std::rc::Rc;

use ringd_storage::ids::EtcdIndex;
use ringd_storage::mutation::{self, Mutation};

use super::event::{Action, Event};
use crate::v3::KeyValue;

pub(super) struct EventHistory {
    ring: VecDeque<Rc<Event>>,
    /// Size of the events, wherever their values are.
    bytes: usize,
    /// The part of `bytes` that isn't in memory.
    saved_bytes: usize,
    events_max: usize,
    bytes_max: usize,
    capture: Option<HistoryCapture>,
}

/// The events that a snapshot in progress has not read yet.
struct HistoryCapture {
    /// Indexes of the next and of the last event to read.
    next: u64,
    last: u64,
    /// Events that have left the ring since the snapshot started, oldest first.
    events: VecDeque<Rc<Event>>,
}

/// Memory for up to this many events is allocated in advance, so that the ring never grows with usual settings.
const RESERVED_EVENTS_MAX: usize = 1 << 16;

impl EventHistory {
    pub(super) fn new(events_max: usize, bytes_max: usize) -> Self {
        let events_max = events_max.max(1);
        let ring = VecDeque::with_capacity(events_max.min(RESERVED_EVENTS_MAX) + 1);
        Self { ring, bytes: 0, saved_bytes: 0, events_max, bytes_max, capture: None }
    }

    /// Adds the event of the store's new index.
    pub(super) fn push(&mut self, event: Rc<Event>) {
        if let Some(newest) = self.ring.back() {
            assert_eq!(newest.index.next(), event.index, "history: an index is missing");
        }
        self.bytes += event.weight();
        self.saved_bytes += event.saved_bytes();
        self.ring.push_back(event);
        let events_max = self.events_max - usize::from(mutation::is_on(Mutation::LoseHistoryEvent));
        while self.ring.len() > events_max.max(1) || (self.bytes > self.bytes_max && self.ring.len() > 1) {
            self.remove_oldest();
        }
        debug_assert!(
            (1..=self.events_max).contains(&self.ring.len()),
            "invariant 2: the history has the newest event, and a limit"
        );
    }

    fn remove_oldest(&mut self) {
        let oldest = self.ring.pop_front().expect("the history isn't empty");
        self.bytes -= oldest.weight();
        self.saved_bytes -= oldest.saved_bytes();
        if let Some(capture) = &mut self.capture
            && oldest.index.get() >= capture.next
            && oldest.index.get() <= capture.last
        {
            capture.events.push_back(oldest);
        }
    }

    /// Removes the events up to `index`, except for the newest event.
    pub(super) fn remove_until(&mut self, index: EtcdIndex) {
        while self.ring.len() > 1 && self.oldest().is_some_and(|oldest| oldest <= index) {
            self.remove_oldest();
        }
    }

    /// The index of the oldest event.
    pub(super) fn oldest(&self) -> Option<EtcdIndex> {
        self.ring.front().map(|event| event.index)
    }

    /// The index of the newest event.
    pub(super) fn newest(&self) -> Option<EtcdIndex> {
        self.ring.back().map(|event| event.index)
    }

    /// The first event at or after `from` that matches a watch on `path`. Returns the oldest available index as an error if
    /// `from` is older.
    ///
    /// The rules for matching are etcd's, which differ from those for waiting watchers: hidden keys match, and the removal of
    /// a directory matches each path that starts with the same characters.
    pub(super) fn scan(&self, path: &[u8], recursive: bool, from: EtcdIndex) -> Result<Option<&Rc<Event>>, EtcdIndex> {
        let Some(oldest) = self.oldest() else {
            return Ok(None);
        };
        if from < oldest {
            return Err(oldest);
        }
        let skip = usize::try_from(from.steps_since(oldest)).unwrap_or(usize::MAX);
        Ok(self.ring.iter().skip(skip).find(|event| !event.silent && matches(event, path, recursive)))
    }

    /// The events from index `from` on, oldest first.
    pub(super) fn since(&self, from: EtcdIndex) -> impl Iterator<Item = &Rc<Event>> {
        self.ring.iter().skip_while(move |event| event.index < from)
    }

    /// Appends all events after `index` to `out`, oldest first. Then removes all events except the newest one.
    pub(super) fn take(&mut self, index: EtcdIndex, out: &mut Vec<Rc<Event>>) {
        out.extend(self.since(index.next()).cloned());
        self.remove_until(EtcdIndex::new(u64::MAX));
    }

    /// Removes all events. The next event may have any index.
    pub(super) fn forget(&mut self) {
        while !self.ring.is_empty() {
            self.remove_oldest();
        }
    }

    /// Upper bound for the memory of the events.
    pub(super) const fn memory(&self) -> usize {
        self.bytes - self.saved_bytes
    }

    /// The events, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Rc<Event>> {
        self.ring.iter()
    }

    /// The event at this position, counted from the oldest event.
    pub(super) fn get(&self, position: usize) -> Option<&Rc<Event>> {
        self.ring.get(position)
    }

    /// Puts a value into memory in all events that contain this version of the node.
    pub(super) fn keep_value(&mut self, whole: &KeyValue) {
        let needs = |event: &Rc<Event>| event.versions_in_files().any(|version| version.is_same_version(whole));
        for event in self.ring.iter_mut().filter(|event| needs(event)) {
            self.saved_bytes -= event.saved_bytes();
            *event = event.with_value(whole);
            self.saved_bytes += event.saved_bytes();
        }
    }

    /// Selects the events of a snapshot: the newest events up to `bytes_max` bytes, and at least one.
    pub(super) fn begin_capture(&mut self, bytes_max: usize) {
        let last = self.ring.back().map_or(0, |event| event.index.get());
        let (mut first, mut bytes) = (self.ring.front().map_or(1, |event| event.index.get()), self.bytes);
        for event in self.ring.iter().take_while(|event| event.index.get() < last) {
            if bytes <= bytes_max {
                break;
            }
            bytes -= event.weight();
            first += 1;
        }
        self.capture = Some(HistoryCapture { next: first, last, events: VecDeque::new() });
    }

    /// The next event of the snapshot.
    pub(super) fn next_captured(&mut self) -> Option<Rc<Event>> {
        let capture = self.capture.as_mut().expect("a capture is running");
        if capture.next > capture.last {
            return None;
        }
        let event = match capture.events.pop_front() {
            Some(event) => event,
            None => {
                let oldest = self.ring.front().expect("the newest event is always kept").index;
                let position = EtcdIndex::new(capture.next).steps_since(oldest);
                Rc::clone(&self.ring[usize::try_from(position).expect("a position in the ring")])
            }
        };
        assert_eq!(event.index.get(), capture.next, "history: a capture reads consecutive events");
        capture.next += 1;
        Some(event)
    }

    pub(super) fn end_capture(&mut self) {
        self.capture = None;
    }

    #[cfg(test)]
    pub(super) fn check(&self) {
        assert!(self.ring.len() <= self.events_max && (self.bytes <= self.bytes_max || self.ring.len() == 1));
        assert_eq!(self.bytes, self.ring.iter().map(|event| event.weight()).sum::<usize>());
        assert_eq!(self.saved_bytes, self.ring.iter().map(|event| event.saved_bytes()).sum::<usize>());
        assert!(self.ring.iter().zip(self.ring.iter().skip(1)).all(|(a, b)| a.index.next() == b.index));
    }
}

fn matches(event: &Event, path: &[u8], recursive: bool) -> bool {
    let key = event.key();
    if key == path || (recursive && is_below(key, path)) {
        return true;
    }
    let removes_dir = matches!(event.action, Action::Delete | Action::Expire) && event.node.is_dir();
    removes_dir && path.starts_with(key)
}

/// Whether `key` lies below the directory `path`.
fn is_below(key: &[u8], path: &[u8]) -> bool {
    path == b"/" || (key.len() > path.len() && key.starts_with(path) && key[path.len()] == b'/')
}
