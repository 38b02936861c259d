//! A progress bar on standard error, shown only if that is a terminal.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

/// Time between two updates, long enough that drawing doesn't affect the measurement.
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);
const STEPS: u64 = 1000;

pub struct Progress {
    bar: Option<ProgressBar>,
    next_update: Instant,
}

impl Progress {
    pub fn new(label: &str, now: Instant) -> Progress {
        let bar = ringd_input::terminal::stderr().is_terminal().then(|| {
            let bar = ProgressBar::new(STEPS);
            let style = ProgressStyle::with_template("{prefix:5} [{bar:40}] {msg}").expect("constant template");
            bar.set_style(style.progress_chars("=> "));
            bar.set_prefix(label.to_owned());
            bar
        });
        Progress { bar, next_update: now }
    }

    /// Writes a line to standard error, above the bar.
    pub fn report(&self, line: &str) {
        let report = || ringd_input::terminal::report(line);
        self.bar.as_ref().map_or_else(report, |bar| bar.suspend(report));
    }

    /// Moves the bar to `fraction` (0 to 1) and shows the message, unless the last update was a short time ago.
    pub fn update(&mut self, now: Instant, fraction: f64, message: impl FnOnce() -> String) {
        let Some(bar) = &self.bar else { return };
        if now >= self.next_update {
            self.next_update = now + UPDATE_INTERVAL;
            bar.set_position((fraction.clamp(0.0, 1.0) * STEPS as f64) as u64);
            bar.set_message(message());
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
