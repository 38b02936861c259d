//! Measures how much of the time a disk stalls. A percentile can't tell, because a stall of any length is only one sample.

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::verdict::{BYTES_PER_SECOND_MIN, SYNC_MAX};

/// The time that a disk that is just good enough needs for the sync of `bytes`. With the journal, a sync can take three writes.
pub fn allowance(bytes: usize) -> Duration {
    3 * SYNC_MAX + Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND_MIN)
}

/// Times all writes of a run.
pub struct Stalls {
    origin: Instant,
    measured: Duration,
    stalled: Duration,
    /// The slowest write, in the times of [`Stalls::now`].
    pub longest: Range<Duration>,
}

impl Stalls {
    pub fn new() -> Self {
        Self { origin: Instant::now(), measured: Duration::ZERO, stalled: Duration::ZERO, longest: Range::default() }
    }

    /// The time since the creation.
    pub fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Returns the duration of `write`. The time beyond `allowance` is a stall: a write that arrives then is slower than the limit.
    pub fn time(&mut self, allowance: Duration, write: impl FnOnce() -> io::Result<()>) -> io::Result<Duration> {
        let start = self.now();
        write()?;
        let time = self.now() - start;

        self.measured += time;
        self.stalled += time.saturating_sub(allowance);
        if time > self.longest.end - self.longest.start {
            self.longest = start..start + time;
        }
        Ok(time)
    }

    /// The part of the measured time that stalls have taken.
    pub fn share(&self) -> f64 {
        self.stalled.as_secs_f64() / self.measured.as_secs_f64().max(f64::MIN_POSITIVE)
    }
}
