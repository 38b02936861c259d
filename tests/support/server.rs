//! Server processes.

use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use crate::PATIENCE;

/// [`Server::stderr`] returns the log once it hasn't grown for this time, or after [`LOG_READS_MAX`] further reads.
const LOG_PAUSE: Duration = Duration::from_millis(40);
const LOG_READS_MAX: u32 = 5;

/// Keeps `command` from inheriting `ETCD_*` variables, which would configure a server.
pub fn without_settings(mut command: Command) -> Command {
    for name in std::env::vars().map(|(name, _)| name).filter(|name| name.starts_with("ETCD_")) {
        command.env_remove(name);
    }
    command
}

/// A server process, killed when dropped. If a test fails, this prints the end of the log.
pub struct Server {
    pub child: Child,
    log: tempfile::NamedTempFile,
}

impl Server {
    pub fn spawn(mut command: Command) -> Self {
        let log = tempfile::NamedTempFile::new().expect("a log file");
        let stderr = log.reopen().expect("a log file");
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr).spawn();
        Self { child: child.expect("the server starts"), log }
    }

    /// The log up to now. A thread of the server writes it with a delay, so this waits briefly for the log to stop
    /// growing.
    pub fn stderr(&self) -> String {
        let read = || std::fs::read_to_string(self.log.path()).unwrap_or_default();
        let mut log = read();
        for _ in 0..LOG_READS_MAX {
            if self.has_exited() {
                return read();
            }
            std::thread::sleep(LOG_PAUSE);
            let before = log.len();
            log = read();
            if log.len() == before {
                break;
            }
        }
        log
    }

    /// Waits until the log contains `text`.
    pub fn wait_for_log(&self, text: &str) {
        let begun = Instant::now();
        while !self.stderr().contains(text) {
            assert!(begun.elapsed() < PATIENCE, "timed out waiting for {text:?} in {}", self.stderr());
        }
    }

    /// Kills the process (SIGKILL) and waits for its end.
    pub fn kill(mut self) {
        self.child.kill().expect("kill");
        self.child.wait().expect("wait");
    }

    pub fn has_exited(&self) -> bool {
        std::fs::read_to_string(format!("/proc/{}/stat", self.pid()))
            .map_or(true, |stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('Z')))
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal by its number.
    pub fn signal(&self, signal: i32) {
        let pid = rustix::process::Pid::from_child(&self.child);
        let signal = rustix::process::Signal::from_named_raw(signal).expect("a signal");
        rustix::process::kill_process(pid, signal).expect("kill");
    }

    /// Waits until the process exits by itself.
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().expect("a child") {
                return status;
            }
            assert!(begun.elapsed() < PATIENCE, "the server doesn't exit: {}", self.stderr());
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.stderr();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!(
                "the log of process {} ends with:\n{}",
                self.pid(),
                lines[lines.len().saturating_sub(50)..].join("\n")
            );
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
