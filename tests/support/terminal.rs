//! Runs programs at a pseudoterminal.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::{Child, Command, ExitStatus};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::PATIENCE;

/// A shell at a terminal, killed when dropped.
pub struct Terminal {
    shell: Child,
    master: File,
    received: Vec<u8>,
}

impl Terminal {
    /// Runs a line of `sh` at a terminal of this width. `configure` sets its variables and its directory.
    pub fn start(line: &str, columns: u16, configure: impl FnOnce(&mut Command)) -> Self {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).expect("a terminal");
        unlockpt(&master).expect("a terminal");
        tcsetwinsize(&master, Winsize { ws_row: 200, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }).expect("a size");
        let path = ptsname(&master, Vec::new()).expect("the name of a terminal");
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let open = || rustix::fs::open(&*path, flags, Mode::empty()).expect("a terminal");

        // Only the controlling terminal turns Ctrl-C into a signal. A test run in the background ignores that signal.
        let mut command = Command::new("setsid");
        command.args(["--ctty", "env", "--default-signal=INT", "sh", "-c", line]);
        command.env("TERM", "xterm").env_remove("NO_COLOR");
        configure(&mut command);
        let shell = command.stdin(open()).stdout(open()).stderr(open()).spawn().expect("a shell");
        Self { shell, master: master.into(), received: Vec::new() }
    }

    /// Waits until the terminal has received `text`.
    pub fn wait_for(&mut self, text: &str) {
        while !self.text().contains(text) {
            assert!(self.receive(), "{text:?} doesn't appear: {:?}", self.text());
        }
    }

    pub fn type_keys(&mut self, keys: &str) {
        self.master.write_all(keys.as_bytes()).expect("a terminal");
    }

    /// Waits for the end of the shell. Returns its status, and everything that the terminal has received.
    pub fn finish(mut self) -> (ExitStatus, String) {
        while self.receive() {}
        (self.shell.wait().expect("a child"), self.text())
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.received).into_owned()
    }

    /// Returns false when all programs have closed the terminal.
    fn receive(&mut self) -> bool {
        let limit = Timespec::try_from(PATIENCE).expect("a short time");
        let ready = poll(&mut [PollFd::new(&self.master, PollFlags::IN)], Some(&limit)).expect("a terminal");
        assert!(ready > 0, "timed out waiting for output after {:?}", self.text());

        // Instead of the end of the file, a terminal reports EIO.
        let mut chunk = [0; 4096];
        let read = self.master.read(&mut chunk).unwrap_or(0);
        self.received.extend_from_slice(&chunk[..read]);
        read > 0
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}
