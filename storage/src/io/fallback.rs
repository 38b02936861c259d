//! Warnings about features that the kernel, the file system or a sandbox doesn't provide.

use std::fmt::Display;
use std::sync::{Mutex, OnceLock, PoisonError};

static LOG: OnceLock<fn(&str)> = OnceLock::new();
static WARNED: Mutex<Vec<&str>> = Mutex::new(Vec::new());

/// Sets the function that logs the warnings. Without it, they are dropped. Only the first call has an effect.
pub fn log_with(log: fn(&str)) {
    let _ = LOG.set(log);
}

/// Logs `PROBLEM (CAUSE): EFFECT`, unless this process has logged the problem before.
pub fn warn(problem: &'static str, cause: impl Display, effect: &str) {
    let Some(log) = LOG.get() else { return };
    let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    if !warned.contains(&problem) {
        warned.push(problem);
        drop(warned);
        log(&format!("{problem} ({cause}): {effect}"));
    }
}
