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

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::shell::host::clock;
use rustix::thread::sched_yield;

/// Longest time to busy-wait, in microseconds. 0 disables busy-waiting. Set before the executor is built.
pub static SPIN_US_MAX: AtomicU64 = AtomicU64::new(0);
/// Consecutive short rounds of work and waiting that enable busy-waiting.
const SHORT_ROUNDS: u32 = 2;

/// Decides whether a thread busy-waits, based on its last rounds of work and waiting.
#[derive(Clone, Copy, Debug, Default)]
pub struct Spin {
    short_rounds: u32,
    /// The end of the last wait.
    works_since: Option<Instant>,
}

impl Spin {
    pub const fn new() -> Self {
        Self { short_rounds: 0, works_since: None }
    }

    /// Begins a wait, and busy-waits until `has_ended` returns true if this is likely to happen soon. The caller may continue
    /// the wait asleep, and then passes the returned instant to [`Self::ended`].
    pub fn begin(&self, mut has_ended: impl FnMut() -> bool) -> Instant {
        let begun = clock::monotonic();
        if self.short_rounds >= SHORT_ROUNDS {
            let most = spin_max();
            while !has_ended() && begun.elapsed() < most {
                sched_yield();
            }
        }
        begun
    }

    /// Records the end of a wait that started at `begun`.
    pub fn ended(&mut self, begun: Instant) {
        let (now, most) = (clock::monotonic(), spin_max());
        let has_worked = self.works_since.map_or(most, |since| begun.saturating_duration_since(since));
        let is_short = has_worked < most && now - begun < most;
        self.short_rounds = if is_short { self.short_rounds.saturating_add(1) } else { 0 };
        self.works_since = Some(now);
    }
}

fn spin_max() -> Duration {
    Duration::from_micros(SPIN_US_MAX.load(Ordering::Relaxed))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Longer than any step of the test takes.
    const LONG_US: u64 = 1_000_000;

    #[test]
    fn busy_waits_only_after_short_rounds() {
        SPIN_US_MAX.store(LONG_US, Ordering::Relaxed);
        let count_polls = |spin: &Spin| {
            let mut polls = 0;
            let begun = spin.begin(|| {
                polls += 1;
                true
            });
            (polls, begun)
        };
        let mut spin = Spin::new();
        // No work precedes the first wait, so that the first round never counts as short.
        for expected in [0, 0, 0, 1, 1] {
            let (polls, begun) = count_polls(&spin);
            assert_eq!(polls, expected);
            spin.ended(begun);
        }
        spin.ended(clock::monotonic() - Duration::from_micros(LONG_US));
        assert_eq!(count_polls(&spin).0, 0, "the last wait was long");
    }
}
