//! When the transfers of a network disk complete.

use std::time::{Duration, Instant};

use crate::delay::DelayQueue;

/// An idle disk saves up its rates for this time.
const BURST: Duration = Duration::from_millis(100);

/// The limits of a disk. Transfers pass both rates in their order of arrival, and their latencies overlap.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpeed {
    pub latency: Duration,
    pub transfers_per_second: u32,
    pub bytes_per_second: u32,
}

pub(crate) struct Throttle {
    pub speed: DiskSpeed,
    /// The time at which all earlier transfers have passed the rates.
    free_at: Instant,
    queue: DelayQueue,
}

impl Throttle {
    pub fn new(speed: DiskSpeed) -> Self {
        Self { speed, free_at: Instant::now(), queue: DelayQueue::new() }
    }

    /// Calls `complete` at the end of a transfer that begins now.
    pub fn transfer(&mut self, bytes: u32, complete: impl FnOnce() + Send + 'static) {
        let end = self.plan(Instant::now(), bytes);
        self.queue.run_at(end, complete);
    }

    fn plan(&mut self, now: Instant, bytes: u32) -> Instant {
        let by_count = Duration::from_secs(1) / self.speed.transfers_per_second;
        let by_size = Duration::from_secs(1) * bytes / self.speed.bytes_per_second;
        self.free_at = self.free_at.max(now - BURST) + by_count.max(by_size);
        self.free_at.max(now) + self.speed.latency
    }
}

#[test]
fn transfers_overlap_until_they_exceed_a_rate() {
    let speed = DiskSpeed { latency: Duration::from_millis(2), transfers_per_second: 20, bytes_per_second: 1000 };
    let mut throttle = Throttle::new(speed);
    let now = Instant::now() + 10 * BURST;

    let ends_ms = [1, 1, 1, 1000].map(|bytes| (throttle.plan(now, bytes) - now).as_millis());
    assert_eq!(ends_ms, [2, 2, 52, 1052]);
}
