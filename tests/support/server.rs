//! Server processes.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::output::log_end;
use crate::{PATIENCE, wait_until, watchdog};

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

pub(crate) fn read_log(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// The flags that each member of ringd or etcd needs, except those that select its cluster.
pub(crate) struct MemberFlags<'a> {
    pub name: &'a str,
    pub data_dir: &'a Path,
    pub client_url: &'a str,
    pub peer_url: &'a str,
    /// The URL on which the member listens for other members, if that isn't `peer_url`.
    pub listen_peer: Option<&'a str>,
}

impl MemberFlags<'_> {
    /// Adds the flags to `command`, and removes inherited settings.
    pub fn apply(&self, command: Command) -> Command {
        let mut command = without_settings(command);
        command.args(["--name", self.name, "--data-dir"]).arg(self.data_dir);
        command.args(["--listen-client-urls", self.client_url, "--advertise-client-urls", self.client_url]);
        command.args(["--listen-peer-urls", self.listen_peer.unwrap_or(self.peer_url)]);
        command.args(["--initial-advertise-peer-urls", self.peer_url]);
        command
    }
}

/// A server process, killed when dropped. If a test fails, this prints the end of the log.
pub struct Server {
    pub child: Child,
    log: PathBuf,
    _temporary_log: Option<tempfile::TempPath>,
}

impl Server {
    /// Starts a process with its standard error in a temporary file.
    pub fn spawn(mut command: Command) -> Self {
        let (stderr, log) = tempfile::NamedTempFile::new().expect("a log file").into_parts();
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr).spawn();
        let child = child.unwrap_or_else(|error| panic!("cannot start {}: {error}", command.get_program().display()));
        Self::watched(child, log.to_path_buf(), Some(log))
    }

    /// Starts a process that appends all its output to the file `log`.
    pub fn spawn_with_log(command: &mut Command, log: &Path) -> io::Result<Self> {
        let output = File::options().create(true).append(true).open(log)?;
        let child = command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).spawn()?;
        Ok(Self::watched(child, log.to_owned(), None))
    }

    fn watched(child: Child, log: PathBuf, temporary_log: Option<tempfile::TempPath>) -> Self {
        watchdog::watch(Pid::from_child(&child), &log);
        Self { child, log, _temporary_log: temporary_log }
    }

    /// The log up to now. A thread of the server writes it with a delay, so this waits briefly for the log to stop
    /// growing.
    pub fn stderr(&self) -> String {
        let read = || read_log(&self.log);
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

    /// Waits until the heap can't get huge pages. They are permitted for a moment whenever a buffer for the disk gets one.
    pub fn wait_for_small_pages(&self) {
        let status = || std::fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("a running process");
        wait_until("a heap without huge pages", || !status().contains("THP_enabled:\t1"));
    }

    /// Sends a signal by its number.
    pub fn signal(&self, signal: i32) {
        kill_process(Pid::from_child(&self.child), Signal::from_named_raw(signal).expect("a signal")).expect("kill");
    }

    /// Waits until the process exits by itself.
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().expect("a child") {
                watchdog::forget(Pid::from_child(&self.child));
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
            eprintln!("the log of process {} ends with:\n{}", self.pid(), log_end(&self.stderr()));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
        watchdog::forget(Pid::from_child(&self.child));
    }
}
