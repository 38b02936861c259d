//! The end of the process: by SIGTERM and SIGINT, after a fatal error, or by a restart. Log messages are flushed first.
//!
//! The first signal requests a clean stop, and the second one ends the process immediately.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::OnceLock;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

static FLUSH_LOG: OnceLock<fn()> = OnceLock::new();

/// Sets the function that flushes log messages, which must return within a limited time. Only the first call has an effect.
pub fn flush_log_with(flush: fn()) {
    let _ = FLUSH_LOG.set(flush);
}

pub fn flush_log() {
    if let Some(flush) = FLUSH_LOG.get() {
        flush();
    }
}

/// Logs an error and ends the process, because the state of the node is no longer reliable.
pub fn die(message: &str) -> ! {
    tracing::error!("{message}");
    flush_log();
    std::process::exit(1)
}

/// Logs a warning, and runs the program again with the same process ID and arguments. For the data directory and for clients,
/// this has the effect of a crash and a restart.
pub fn restart(message: &str) -> ! {
    tracing::warn!("{message}");
    flush_log();
    let (Ok(error) | Err(error)) =
        std::env::current_exe().map(|program| Command::new(program).args(std::env::args_os().skip(1)).exec());
    die(&format!("cannot restart the process: {error}; start ringd again"))
}

/// Returns a future that completes with the number of the first signal.
///
/// # Errors
/// The signal handlers can't be installed.
pub fn stop_signal() -> io::Result<impl Future<Output = i32>> {
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    let (sender, receiver) = futures_channel::oneshot::channel();
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        let mut arrived = signals.forever();
        if let Some(first) = arrived.next() {
            let _ = sender.send(first);
        }
        if let Some(second) = arrived.next() {
            end_by(second);
        }
    })?;
    Ok(async move {
        match receiver.await {
            Ok(signal) => signal,
            // The signal thread has ended, so no signal will ever arrive.
            Err(_) => std::future::pending().await,
        }
    })
}

/// Ends the process through the default action of the signal, so that supervisors see the same status as with etcd (130
/// or 143). The kernel ignores the default action for PID 1, which exits with status 0.
pub fn end_by(signal: i32) -> ! {
    flush_log();
    if std::process::id() != 1 {
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    }
    std::process::exit(0)
}
