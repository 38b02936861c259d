//! The end of the process: by SIGTERM and SIGINT, after a fatal error, or by a restart. Log messages are flushed first.
//!
//! The first signal requests a clean stop, and the second one ends the process immediately.

use std::ffi::{CString, OsStr};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::iterator::Signals;

const STOP_SIGNALS: [i32; 2] = [SIGTERM, SIGINT];

static FLUSH_LOG: OnceLock<fn()> = OnceLock::new();
/// The last signal that has asked for a stop, or 0.
static RECEIVED: LazyLock<Arc<AtomicUsize>> = LazyLock::new(Arc::default);
/// Once this is set, a signal ends the process at once, because the new program would know nothing of it.
static IS_RESTARTING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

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
/// this has the effect of a crash and a restart. The version stays the same, even if an upgrade has replaced the file.
///
/// A process that was asked to stop ends instead.
pub fn restart(message: &str) -> ! {
    tracing::warn!("{message}");
    flush_log();

    IS_RESTARTING.store(true, Ordering::SeqCst);
    if let Ok(signal @ 1..) = i32::try_from(RECEIVED.load(Ordering::SeqCst)) {
        tracing::info!("received signal {signal} before the restart");
        end_by(signal);
    }

    // The name selects the program in the image, and the format of the log.
    let name = std::env::args_os().next().unwrap_or_default();
    // The new program would take an inherited setting for that of the operator.
    ringd_storage::io::huge_pages::use_for_heap(true);
    let run = |program: &OsStr| Command::new(program).arg0(&name).args(std::env::args_os().skip(1)).exec();
    let mut error = run(OsStr::new("/proc/self/exe"));
    if error.kind() == io::ErrorKind::NotFound {
        error = run(&name);
    }
    die(&format!("cannot restart the process: {error}; start ringd again"))
}

/// Gives the process its name back after a [`restart`], for `ps` and `pidof`. The kernel has named it after `/proc/self/exe`.
pub fn restore_name() {
    let program = std::env::args_os().next().unwrap_or_default();
    if rustix::thread::name().is_ok_and(|name| name.as_bytes() == b"exe")
        && let Some(Ok(name)) = Path::new(&program).file_name().map(|name| CString::new(name.as_bytes()))
    {
        let _ = rustix::thread::set_name(&name);
    }
}

/// Returns a future that completes with the number of the first signal.
///
/// # Errors
/// The signal handlers can't be installed.
pub fn stop_signal() -> io::Result<impl Future<Output = i32>> {
    let mut signals = Signals::new(STOP_SIGNALS)?;
    for signal in STOP_SIGNALS {
        flag::register_usize(signal, Arc::clone(&RECEIVED), signal.unsigned_abs() as usize)?;
        flag::register_conditional_default(signal, Arc::clone(&IS_RESTARTING))?;
    }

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

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    /// The program of the tests runs this test once more. A file shows that it hasn't restarted yet.
    #[test]
    fn a_process_that_was_asked_to_stop_does_not_restart() {
        const FILE: &str = "BEFORE_RESTART";
        if let Some(file) = std::env::var_os(FILE) {
            if std::fs::remove_file(file).is_ok() {
                let _stop = stop_signal().unwrap();
                signal_hook::low_level::raise(SIGTERM).unwrap();
                restart("the member was added again");
            }
            return;
        }

        let file = tempfile::NamedTempFile::new().unwrap();
        let mut command = Command::new(std::env::current_exe().unwrap());
        let output = command.arg("asked_to_stop_does_not_restart").env(FILE, file.path()).output().unwrap();

        assert_eq!(output.status.signal(), Some(SIGTERM), "{output:?}");
    }

    /// The program of the tests runs this test twice more: to remove its own file and restart, and to say how it is called then.
    #[test]
    fn a_process_restarts_under_its_name_after_its_file_was_removed() {
        const LINK: &str = "RESTARTED_PROGRAM";
        if let Some(link) = std::env::var_os(LINK) {
            if std::fs::remove_file(link).is_ok() {
                restart("the file is gone");
            }
            // Threads inherit the name of the process, but the threads of tests get their own.
            rustix::thread::set_name(c"exe").unwrap();
            restore_name();
            println!("called {:?}, named {:?}", std::env::args().next().unwrap(), rustix::thread::name().unwrap());
            return;
        }

        let program = std::env::current_exe().unwrap();
        let directory = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
        let link = directory.path().join("ringd");
        std::fs::hard_link(program, &link).unwrap();

        let mut command = Command::new(&link);
        let output = command
            .arg0("bin/etcd")
            .args(["--nocapture", "restarts_under_its_name"])
            .env(LINK, &link)
            .output()
            .unwrap();

        assert!(String::from_utf8_lossy(&output.stdout).contains(r#"called "bin/etcd", named "etcd""#), "{output:?}");
    }
}
