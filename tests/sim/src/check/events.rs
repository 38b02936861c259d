//! Checks that all responses, events and states of the v2 API are consistent with a single history.
//!
//! Each index has one event, before and after any crash. Every acknowledged write except a refresh is one of these
//! events. At the end, the keys without a TTL on each member are exactly those that result from the events. The index
//! in a host's responses to a client never decreases, unless the host gets a new disk.

use std::collections::BTreeMap;

use super::{CheckResult, digest};

/// The change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventSummary {
    pub key: Box<[u8]>,
    pub action: &'static str,
    /// The digest of the value, or 0 if the event shows none.
    pub value: u64,
    /// Whether the event removes the key.
    pub removes: bool,
    /// The created index of the key.
    pub created: u64,
}

impl EventSummary {
    pub fn value_digest(value: Option<&[u8]>) -> u64 {
        value.map_or(0, |value| digest(&[value]))
    }
}

#[derive(Default)]
pub struct EventChecker {
    events: BTreeMap<u64, EventSummary>,
    /// The highest index in the responses of each host to each client.
    shown: BTreeMap<(u8, u16), u64>,
}

impl EventChecker {
    /// Records an event. Fails if another event with this index is known.
    pub fn record(&mut self, index: u64, event: EventSummary) -> CheckResult {
        match self.events.get(&index) {
            None => {
                self.events.insert(index, event);
                Ok(())
            }
            Some(known) if *known == event => Ok(()),
            Some(known) => Err(format!("index {index} has two events: {known:?} and {event:?}")),
        }
    }

    /// Checks the index in a host's response to a client. Fails if an earlier response had a higher index.
    pub fn check_index(&mut self, host: u8, client: u16, index: u64) -> CheckResult {
        let last = self.shown.entry((host, client)).or_default();
        if index < *last {
            return Err(format!("host {host} showed client {client} index {index} after {last}"));
        }
        *last = index;
        Ok(())
    }

    /// Records that a host has a new disk, so its next response may have a lower index.
    pub fn reset_host(&mut self, host: u8) {
        self.shown.retain(|(of, _), _| *of != host);
    }

    /// Checks the value and the modified index that a read has returned. Fails if the event with this index differs.
    pub fn check_read(&self, key: &[u8], modified: u64, value: &[u8]) -> CheckResult {
        match self.events.get(&modified) {
            Some(event) if *event.key != *key || event.value != digest(&[value]) || event.removes => {
                Err(format!("a read of {} returned index {modified}, which is {event:?}", String::from_utf8_lossy(key)))
            }
            // The event is unknown if it was a refresh, because watchers don't see refreshes.
            _ => Ok(()),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &EventSummary)> {
        self.events.iter().map(|(index, event)| (*index, event))
    }

    /// Compares the keys of a member below `prefix` with the recorded events. `found` has the modified index and the
    /// digest of the value of each key.
    pub fn check_state(&self, prefix: &[u8], found: &BTreeMap<Vec<u8>, (u64, u64)>) -> CheckResult {
        let mut expected: BTreeMap<&[u8], (u64, u64)> = BTreeMap::new();
        for (index, event) in self.iter().filter(|(_, event)| event.key.starts_with(prefix)) {
            if event.removes {
                expected.remove(&*event.key);
            } else {
                expected.insert(&event.key, (index, event.value));
            }
        }
        let shown = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
        for (key, expected) in &expected {
            let found = found.get(*key);
            if found != Some(expected) {
                return Err(format!("{} should be {expected:?} (index, digest), but is {found:?}", shown(key)));
            }
        }
        match found.keys().find(|key| !expected.contains_key(key.as_slice())) {
            Some(key) => Err(format!("{} should not exist", shown(key))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(key: &str, value: &str) -> EventSummary {
        let value = EventSummary::value_digest(Some(value.as_bytes()));
        EventSummary { key: key.as_bytes().into(), action: "set", value, removes: false, created: 1 }
    }

    #[test]
    fn consistent_history_passes() {
        let mut events = EventChecker::default();
        events.record(5, set("/k/a", "1")).unwrap();
        events.record(5, set("/k/a", "1")).unwrap();
        events.record(7, EventSummary { removes: true, ..set("/k/b", "") }).unwrap();
        events.check_index(1, 1, 5).unwrap();
        events.check_index(1, 1, 5).unwrap();
        events.check_index(2, 1, 3).unwrap();
        events.check_read(b"/k/a", 5, b"1").unwrap();
        let found = BTreeMap::from([(b"/k/a".to_vec(), (5, EventSummary::value_digest(Some(b"1"))))]);
        events.check_state(b"/k/", &found).unwrap();
    }

    #[test]
    fn inconsistent_histories_are_rejected() {
        let mut events = EventChecker::default();
        events.record(5, set("/k/a", "1")).unwrap();
        events.check_index(1, 1, 5).unwrap();
        assert!(events.record(5, set("/k/a", "2")).is_err(), "another value");
        assert!(events.record(5, set("/k/b", "1")).is_err(), "another key");
        assert!(events.check_index(1, 1, 4).is_err(), "an index that goes back");
        assert!(events.check_read(b"/k/a", 5, b"2").is_err(), "a read of another value");
        assert!(events.check_state(b"/k/", &BTreeMap::new()).is_err(), "a lost write");
        let older = BTreeMap::from([(b"/k/a".to_vec(), (4, EventSummary::value_digest(Some(b"1"))))]);
        assert!(events.check_state(b"/k/", &older).is_err(), "an older write");
        let value = EventSummary::value_digest(Some(b"1"));
        let more = BTreeMap::from([(b"/k/a".to_vec(), (5, value)), (b"/k/z".to_vec(), (4, value))]);
        assert!(events.check_state(b"/k/", &more).is_err(), "a key that was never written");
    }
}
