//! The wall clock and the monotonic clock. No other file of the shell calls `now` of the standard library.

use std::cell::Cell;
use std::time::{Duration, Instant, SystemTime};

use ringd_storage::ids::UnixNanos;

/// Reads the wall clock.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this file provides the clocks")]
pub fn now() -> UnixNanos {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    UnixNanos::new(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
}

/// The monotonic clock, for measuring durations.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this file provides the clocks")]
pub fn monotonic() -> Instant {
    Instant::now()
}

/// Converts times of the monotonic clock to the wall clock, so that requests need to read only one of them.
#[derive(Debug)]
pub struct Anchor {
    /// The time on both clocks when this value was created.
    pub begun: (Instant, UnixNanos),
    /// The time at the last tick.
    last: Cell<(Instant, UnixNanos)>,
    /// The last conversion. All requests that are processed together use the same time.
    converted: Cell<(Instant, UnixNanos)>,
}

impl Default for Anchor {
    fn default() -> Self {
        let begun = (monotonic(), now());
        Self { begun, last: Cell::new(begun), converted: Cell::new(begun) }
    }
}

impl Anchor {
    /// Reads both clocks again, so that a change of the wall clock has an effect.
    pub fn tick(&self) {
        self.last.set((monotonic(), now()));
        self.converted.set(self.last.get());
    }

    #[must_use]
    pub fn uptime(&self, at: Instant) -> Duration {
        at.saturating_duration_since(self.begun.0)
    }

    /// Converts a time after the last tick. A change of the wall clock has an effect after the next tick.
    #[must_use]
    pub fn wall(&self, at: Instant) -> UnixNanos {
        let (converted, known) = self.converted.get();
        if converted == at {
            return known;
        }
        let (anchor, wall) = self.last.get();
        let since = u64::try_from(at.saturating_duration_since(anchor).as_nanos()).unwrap_or(u64::MAX);
        let wall = UnixNanos::new(wall.get().saturating_add(since));
        self.converted.set((at, wall));
        wall
    }
}
