//! Busy-waiting for a short time before the executor thread sleeps.
//!
//! Waking a sleeping thread takes longer than most requests, especially on virtual machines. Busy-waiting pays off for a
//! single client that sends one request after another: the next request arrives within microseconds. [`Spin`] recognizes
//! this case by alternating short periods of work and waiting. In all other cases the thread sleeps at once: with many
//! clients, requests that arrive during the sleep are processed together at a lower cost per request, and waits for a disk
//! or on an idle node are long.
//!
//! The thread yields while busy-waiting, so that other threads on the same processor can run.
//!
//! glommio's own option for busy-waiting only checks for completions in memory. [`super::epoll`] posts completions of sockets
//! and disk operations only in `io_uring_enter`, which this option doesn't call.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Longest time to busy-wait, in microseconds. 0 disables busy-waiting. Set before the executor is built.
pub static SPIN_US_MAX: AtomicU64 = AtomicU64::new(0);
/// Consecutive short rounds of work and waiting that enable busy-waiting.
const SHORT_ROUNDS: u32 = 2;

/// Decides whether a thread busy-waits, based on its last rounds of work and waiting.
#[derive(Clone, Copy, Debug, Default)]
pub struct Spin {
    short_rounds: u32,
    /// The end of the last wait.
    works_since: Option<Duration>,
}

impl Spin {
    pub const fn new() -> Self {
        Self { short_rounds: 0, works_since: None }
    }

    /// How long the next wait should be a busy one.
    pub fn limit(&self) -> Duration {
        if self.short_rounds >= SHORT_ROUNDS { spin_max() } else { Duration::ZERO }
    }

    /// Records the beginning and the end of a wait.
    pub fn waited(&mut self, Range { start, end }: Range<Duration>) {
        let most = spin_max();
        let has_worked = self.works_since.map_or(most, |since| start.saturating_sub(since));
        let is_short = has_worked < most && end - start < most;
        self.short_rounds = if is_short { self.short_rounds.saturating_add(1) } else { 0 };
        self.works_since = Some(end);
    }
}

fn spin_max() -> Duration {
    Duration::from_micros(SPIN_US_MAX.load(Ordering::Relaxed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_waits_only_after_short_rounds() {
        SPIN_US_MAX.store(50, Ordering::Relaxed);
        let mut spin = Spin::new();
        let mut limit_after = |start, end| {
            spin.waited(Duration::from_micros(start)..Duration::from_micros(end));
            spin.limit().as_micros()
        };

        // No work precedes the first wait, so that the first round never counts as short.
        assert_eq!([0, 20, 40, 60].map(|start| limit_after(start, start + 10)), [0, 0, 50, 50]);
        assert_eq!(limit_after(80, 130), 0, "the last wait was long");
    }
}
