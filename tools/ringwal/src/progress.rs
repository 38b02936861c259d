//! Reports the progress of long steps on standard error.

use std::cell::Cell;
use std::time::{Duration, Instant};

use ringd_input::terminal::report;

const INTERVAL: Duration = Duration::from_secs(2);

/// Prints a line from time to time, so that a log file of the output stays short.
pub fn lines() -> impl Fn(&'static str, u64, u64) {
    let next = Cell::new(Instant::now() + INTERVAL);
    move |step, done, total| {
        let now = Instant::now();
        if now >= next.get() {
            next.set(now + INTERVAL);
            report(&format!("ringwal: {step}: {}%", done.saturating_mul(100) / total.max(done).max(1)));
        }
    }
}
