//! Checks that v2 watchers receive every event once and in order, or get an error because the events are gone.
//!
//! As in etcd, a stream on a single key receives the deletion or expiry of that key twice.

use super::CheckResult;
use super::events::EventChecker;

/// The events that a watcher has received without interruption.
#[derive(Clone, Debug)]
pub struct V2WatchSession {
    pub path: Vec<u8>,
    pub recursive: bool,
    /// Whether the watcher receives more than one event per request.
    pub stream: bool,
    /// The first watched index.
    pub from: u64,
    /// The indexes of the received events.
    pub received: Vec<u64>,
    /// The watcher must have received all events up to this index.
    pub complete_until: u64,
}

impl V2WatchSession {
    fn matches(&self, key: &[u8]) -> bool {
        let below =
            self.path == b"/" || key.strip_prefix(self.path.as_slice()).is_some_and(|rest| rest.starts_with(b"/"));
        key == self.path || self.recursive && below
    }

    /// Compares the received events with the recorded ones.
    pub fn check(&self, events: &EventChecker) -> CheckResult {
        let complete_until = self.received.last().copied().unwrap_or(0).max(self.complete_until);
        let expected: Vec<u64> = events
            .iter()
            .filter(|(index, event)| (self.from..=complete_until).contains(index) && self.matches(&event.key))
            .flat_map(|(index, event)| {
                let times = if self.stream && event.removes && *event.key == *self.path { 2 } else { 1 };
                std::iter::repeat_n(index, times)
            })
            .collect();
        // A watch that was interrupted can end between the two copies of a removal.
        let lacks_copy = self.complete_until == 0
            && expected.split_last().is_some_and(|(last, rest)| rest == self.received && rest.last() == Some(last));
        if expected == self.received || lacks_copy {
            return Ok(());
        }
        let at = expected.iter().zip(&self.received).take_while(|(a, b)| a == b).count();
        Err(format!(
            "a watcher of {} from index {} received {:?} instead of {:?} as event {at}",
            String::from_utf8_lossy(&self.path),
            self.from,
            self.received.get(at),
            expected.get(at)
        ))
    }
}

/// Checks the error that the event `requested` is gone, from a store at `index` that keeps `kept` events. Fails if the store
/// must still have the event.
pub fn check_cleared(requested: u64, index: u64, kept: u64) -> CheckResult {
    if requested + kept <= index {
        return Ok(());
    }
    Err(format!("index {requested} was gone for a watcher at index {index}, although {kept} events are kept"))
}

#[cfg(test)]
mod tests {
    use super::super::events::EventSummary;
    use super::*;

    fn events() -> EventChecker {
        let mut events = EventChecker::default();
        for (index, key) in [(4, "/k/a"), (5, "/k/b"), (7, "/k/a"), (9, "/x")] {
            let event =
                EventSummary { key: key.as_bytes().into(), action: "set", value: 0, removes: false, created: 1 };
            events.record(index, event).unwrap();
        }
        events
    }

    fn session(path: &str, recursive: bool, from: u64, received: &[u64], complete_until: u64) -> V2WatchSession {
        V2WatchSession {
            path: path.as_bytes().to_vec(),
            recursive,
            stream: false,
            from,
            received: received.to_vec(),
            complete_until,
        }
    }

    #[test]
    fn complete_sessions_pass() {
        for good in [
            session("/k", true, 1, &[4, 5, 7], 9),
            session("/", true, 5, &[5, 7, 9], 9),
            session("/k/a", false, 1, &[4, 7], 9),
            session("/k/a", false, 5, &[7], 0),
            session("/k", false, 1, &[], 9),
        ] {
            good.check(&events()).unwrap();
        }
        check_cleared(5, 15, 10).unwrap();
    }

    #[test]
    fn only_an_interrupted_stream_may_lack_the_second_copy_of_a_removal() {
        let mut events = events();
        let removal = EventSummary { key: b"/x"[..].into(), action: "delete", value: 0, removes: true, created: 9 };
        events.record(10, removal).unwrap();
        let stream =
            |complete_until| V2WatchSession { stream: true, ..session("/x", false, 1, &[9, 10], complete_until) };
        stream(0).check(&events).unwrap();
        assert!(stream(10).check(&events).is_err());
    }

    #[test]
    fn incomplete_and_wrong_sessions_are_rejected() {
        for (why, bad) in [
            ("a lost event", session("/k", true, 1, &[4, 7], 7)),
            ("a doubled event", session("/k", true, 1, &[4, 5, 5, 7], 7)),
            ("a wrong order", session("/k", true, 1, &[5, 4, 7], 7)),
            ("an event of another key", session("/k/a", false, 1, &[4, 5, 7], 7)),
            ("an invented event", session("/k", true, 1, &[4, 5, 6, 7], 7)),
            ("a lost end", session("/k", true, 1, &[4, 5], 9)),
        ] {
            assert!(bad.check(&events()).is_err(), "{why} wasn't noticed");
        }
        assert!(check_cleared(6, 15, 10).is_err(), "the event is still there");
    }
}
