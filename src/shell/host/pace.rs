//! Slows down a background thread while other threads of the process are busy.

use std::cell::Cell;
use std::thread;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Minimum processor time of the work between two pauses. Shorter pauses would consist mostly of overhead.
const WORK_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The ratio of a pause to the work before the pause, if another thread was busy at the same time.
const PAUSE_PER_WORK: u32 = 5;

thread_local! {
    /// The processor time of this thread and of the process at the end of the last pause.
    static LAST: Cell<(Duration, Duration)> = const { Cell::new((Duration::ZERO, Duration::ZERO)) };
}

fn processor_times() -> (Duration, Duration) {
    let time = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    (time(ClockId::ThreadCPUTime), time(ClockId::ProcessCPUTime))
}

/// Pauses in proportion to the processor time since the last pause: that of this thread or that of all other threads,
/// whichever is less. Even at the lowest priority, constant reading costs a busy event loop more than a twentieth of
/// its throughput, because both threads share caches and memory bandwidth.
pub fn pause_for_others() {
    let (own, all) = processor_times();
    let (own_before, all_before) = LAST.get();
    let worked = own.saturating_sub(own_before);
    if worked >= WORK_MIN {
        let others = all.saturating_sub(all_before).saturating_sub(worked);
        thread::sleep((worked.min(others) * PAUSE_PER_WORK).min(PAUSE_MAX));
        LAST.set(processor_times());
    }
}
