//! Temporary directories. They have the user's secrets, so they are also removed when a signal ends the program.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use tempfile::TempDir;

static DIRECTORIES: Mutex<Vec<TempDir>> = Mutex::new(Vec::new());

fn directories() -> MutexGuard<'static, Vec<TempDir>> {
    DIRECTORIES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A handler would undo the effect of `nohup`.
fn is_ignored(signal: i32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 != 0)
}

/// Creates a directory that only the user can open. It exists until [`Cleanup`] is dropped.
pub fn directory_in(parent: &Path) -> io::Result<PathBuf> {
    let mut all = directories();
    if all.is_empty() {
        let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM].into_iter().filter(|signal| !is_ignored(*signal)))?;
        std::thread::spawn(move || {
            for signal in signals.forever() {
                // The lock keeps the main thread from ending with an error about the missing files.
                let mut all = directories();
                all.clear();
                emulate_default_handler(signal).ok();
            }
        });
    }

    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let created = tempfile::Builder::new().prefix("ringwal-").permissions(private).tempdir_in(parent)?;
    Ok(all.push_mut(created).path().to_owned())
}

pub struct Cleanup;

impl Drop for Cleanup {
    fn drop(&mut self) {
        directories().clear();
    }
}
