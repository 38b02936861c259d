//! Slows down a program that reads the files of a running member, so that the member can serve its clients.
#![expect(clippy::disallowed_methods, reason = "the thread measures only its own work")]

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Minimum duration of the work between two pauses. Shorter pauses would consist mostly of overhead.
const MIN_WORK: Duration = Duration::from_millis(1);

/// Maximum duration of a pause. Work that would lead to a longer one was mostly waiting for the disk.
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// The ratio of a pause to the duration of the work before it.
const PAUSE_PER_WORK: u32 = 5;

thread_local! {
    /// The end of the last pause.
    static WORKS_SINCE: Cell<Instant> = Cell::new(Instant::now());
}

/// Pauses in proportion to the work since the last pause. Even at the lowest priority, constant reading costs a busy
/// member more than a twentieth of its throughput, because both share caches and memory bandwidth.
pub fn pause_after_work() {
    let worked = Instant::now().saturating_duration_since(WORKS_SINCE.get());
    if worked >= MIN_WORK {
        std::thread::sleep((worked * PAUSE_PER_WORK).min(MAX_PAUSE));
        WORKS_SINCE.set(Instant::now());
    }
}
