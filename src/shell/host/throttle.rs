//! Limits the log lines about events that clients can repeat, so that one client neither floods the log nor hides the others.
//!
//! A period begins with an event. Within it, each address and each user may cause a few lines, and an event is logged if either has
//! lines left. The other events are counted, and reported at the end of the period.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Maximum number of addresses, and of users, that get lines of their own in a period.
const SOURCES_MAX: usize = 16;

/// The events of a period that weren't logged.
#[derive(Debug, PartialEq, Eq)]
pub struct Omitted {
    pub count: u64,
    /// The line of the last one.
    pub last: String,
}

#[derive(Debug, Default)]
struct Period {
    seconds: u32,
    by_address: BTreeMap<Option<IpAddr>, u32>,
    by_user: BTreeMap<String, u32>,
    omitted: Option<Omitted>,
}

#[derive(Debug)]
pub struct Throttle {
    /// For each address and each user.
    lines_max: u32,
    period_seconds: u32,
    period: RefCell<Option<Period>>,
}

impl Throttle {
    #[must_use]
    pub const fn new(lines_max: u32, period_seconds: u32) -> Self {
        Self { lines_max, period_seconds, period: RefCell::new(None) }
    }

    /// Returns `line` if it may be logged.
    pub fn pass(&self, address: Option<IpAddr>, user: &str, line: String) -> Option<String> {
        let mut period = self.period.borrow_mut();
        let period = period.get_or_insert_default();
        let is_address_free = self.take_line(&mut period.by_address, address);
        let is_user_free = self.take_line(&mut period.by_user, user.to_owned());
        if is_address_free || is_user_free {
            return Some(line);
        }

        let earlier = period.omitted.as_ref().map_or(0, |omitted| omitted.count);
        period.omitted = Some(Omitted { count: earlier + 1, last: line });
        None
    }

    fn take_line<K: Ord>(&self, lines: &mut BTreeMap<K, u32>, source: K) -> bool {
        if lines.len() >= SOURCES_MAX && !lines.contains_key(&source) {
            return false;
        }

        let lines = lines.entry(source).or_default();
        *lines = lines.saturating_add(1);
        *lines <= self.lines_max
    }

    /// Must be called once a second. Returns the omitted events when the period ends, which it also does if the process stops.
    pub fn tick(&self, is_last: bool) -> Option<Omitted> {
        let is_over = |period: &mut Period| {
            period.seconds += 1;
            is_last || period.seconds >= self.period_seconds
        };
        self.period.borrow_mut().take_if(is_over)?.omitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(throttle: &Throttle, host: u32, user: &str) -> bool {
        throttle.pass(Some(IpAddr::V4(host.into())), user, format!("{user} at {host}")).is_some()
    }

    #[test]
    fn omitted_events_are_reported_once_at_the_end_of_their_period() {
        let throttle = Throttle::new(3, 2);
        for _ in 0..2 {
            assert_eq!((0..100).filter(|_| passes(&throttle, 1, "al")).count(), 3);
            assert_eq!(throttle.tick(false), None);
            assert_eq!(throttle.tick(false), Some(Omitted { count: 97, last: "al at 1".to_owned() }));
            assert_eq!(throttle.tick(true), None);
        }
    }

    #[test]
    fn a_flood_from_one_address_or_for_one_user_hides_nobody_else() {
        let one_address = Throttle::new(3, 2);
        let lines = (0..1000).filter(|user| passes(&one_address, 1, &user.to_string())).count();
        assert_eq!(lines, SOURCES_MAX);
        assert!(passes(&one_address, 2, "al"));

        let one_user = Throttle::new(3, 2);
        assert_eq!((0..1000).filter(|host| passes(&one_user, *host, "root")).count(), SOURCES_MAX);
        assert!(passes(&one_user, 999, "al"));
    }
}
