//! Notices Ctrl-C and SIGTERM, so that a run can print what it has measured.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGINT, SIGTERM};

use crate::error::BenchError;

/// Signals within this time count as one. `timeout` sends its signal twice, and `sudo` may repeat that of the terminal.
const ECHO: Duration = Duration::from_millis(500);

/// How long open requests may take after a signal.
pub const LAST_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Interrupt {
    /// The number of a signal that wasn't taken yet, or 0.
    pending: Arc<AtomicUsize>,
    last: Cell<Option<(i32, Instant)>>,
}

impl Interrupt {
    /// From now on, the signals no longer end the program.
    pub fn catch(&self) -> Result<(), BenchError> {
        for signal in [SIGINT, SIGTERM] {
            let registered = signal_hook::flag::register_usize(signal, Arc::clone(&self.pending), signal as usize);
            registered.map_err(BenchError::io("handle signals"))?;
        }
        Ok(())
    }

    /// Whether a signal has arrived since the last call.
    pub fn take(&self) -> bool {
        let signal = self.pending.swap(0, Ordering::Relaxed) as i32;
        let is_new = signal != 0 && self.last.get().is_none_or(|(_, at)| at.elapsed() >= ECHO);
        if is_new {
            self.last.set(Some((signal, Instant::now())));
        }
        is_new
    }

    pub fn has_happened(&self) -> bool {
        self.pending.load(Ordering::Relaxed) != 0 || self.last.get().is_some()
    }

    pub fn check(&self) -> Result<(), BenchError> {
        if self.has_happened() { Err(BenchError::Interrupted) } else { Ok(()) }
    }

    /// Ends the program by the signal that has arrived, if any. Only then does a shell end a loop of runs.
    pub fn pass_on(&self) {
        self.take();
        if let Some((signal, _)) = self.last.get() {
            signal_hook::low_level::emulate_default_handler(signal).ok();
        }
    }
}
