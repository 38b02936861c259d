//! Slows down background threads while other threads of the process are busy.
//!
//! A low priority can't do this. It would starve the threads whenever other programs keep the host busy, and constant reading
//! would still cost a busy event loop more than a twentieth of its throughput, because threads share caches and memory bandwidth.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use super::clock;

/// The processor time between two pauses. An event loop on the same processor may have to wait for this long.
const SLICE: Duration = Duration::from_micros(200);
/// Shorter pauses would consist mostly of overhead.
const PAUSE_MIN: Duration = Duration::from_micros(20);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The ratio of a pause to the work before the pause, if the other threads use a whole processor.
const PAUSE_PER_WORK: f64 = 5.0;
/// Minimum duration of a measurement of the load. The kernel adds the time of other running threads only at its ticks.
const MEASUREMENT: Duration = Duration::from_millis(10);

/// The processor time of all threads that pause, in microseconds. They don't pause for each other.
static BACKGROUND_MICROS: AtomicU64 = AtomicU64::new(0);

struct Pace {
    /// The processor time of this thread at the end of the last slice.
    own: Duration,
    /// The beginning of the current measurement, and [`foreground_time`] at that moment.
    measured: (Instant, Duration),
    /// The number of processors that the other threads have used in the last measurement.
    load: f64,
}

thread_local! {
    static PACE: RefCell<Pace> =
        RefCell::new(Pace { own: Duration::ZERO, measured: (clock::monotonic(), foreground_time()), load: 0.0 });
}

fn processor_time(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

/// The processor time of the threads that don't pause.
fn foreground_time() -> Duration {
    let background = Duration::from_micros(BACKGROUND_MICROS.load(Ordering::Relaxed));
    processor_time(ClockId::ProcessCPUTime).saturating_sub(background)
}

/// Pauses in proportion to the work since the last pause, and to the load of the other threads.
pub fn pause_for_others() {
    PACE.with_borrow_mut(|pace| {
        let worked = processor_time(ClockId::ThreadCPUTime).saturating_sub(pace.own);
        if worked < SLICE {
            return;
        }
        pace.own += worked;
        BACKGROUND_MICROS.fetch_add(u64::try_from(worked.as_micros()).unwrap_or_default(), Ordering::Relaxed);

        let (now, (since, before)) = (clock::monotonic(), pace.measured);
        if now >= since + MEASUREMENT {
            pace.measured = (now, foreground_time());
            pace.load = pace.measured.1.saturating_sub(before).div_duration_f64(now - since);
        }

        let pause = worked.mul_f64(PAUSE_PER_WORK * pace.load.min(1.0));
        if pause >= PAUSE_MIN {
            thread::sleep(pause.min(PAUSE_MAX));
        }
    });
}
