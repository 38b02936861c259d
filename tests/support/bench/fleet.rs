//! Runs `ringbench fleet` in the background, while a test or a benchmark disturbs its servers.

use std::fs::File;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::authority::CertificateFiles;
use crate::server::read_log;
use crate::{build_program, scratch};

const POLL: Duration = Duration::from_millis(20);

/// The process, which is killed when it is dropped. The waits have no limits of their own: `--duration` and `--timeout` end them.
pub struct Fleet {
    child: Child,
    output: TempDir,
}

/// The flags for members with mutual TLS.
pub fn secure_targets(addresses: &[SocketAddr], certificates: &CertificateFiles) -> Vec<String> {
    let targets = addresses.iter().map(|address| format!("--target=https://{address}"));
    let files = [("cacert", "ca.crt"), ("cert", "good.crt"), ("key", "good.key")];
    targets.chain(files.map(|(flag, file)| format!("--{flag}={}", certificates.text(file)))).collect()
}

impl Fleet {
    pub fn start(targets: &[String], flags: &[&str]) -> Self {
        let output = scratch();
        let file = |name| File::create(output.path().join(name)).expect("a scratch file");

        let mut command = Command::new(build_program("ringbench"));
        command.args(["fleet", "--json"]).args(targets).args(flags);
        let child = command.stdin(Stdio::null()).stdout(file("report")).stderr(file("notices")).spawn();
        Self { child: child.expect("ringbench runs"), output }
    }

    fn read(&self, name: &str) -> String {
        read_log(&self.output.path().join(name))
    }

    /// Waits for the first notice with this name. `None` if ringbench has exited without it.
    pub fn notice(&mut self, name: &str) -> Option<Value> {
        loop {
            let (has_exited, text) = (self.has_exited(), self.read("notices"));
            let mut notices = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            let found = notices.find(|notice| notice["notice"] == name);
            if found.is_some() || has_exited {
                return found;
            }
            std::thread::sleep(POLL);
        }
    }

    pub fn has_exited(&mut self) -> bool {
        self.child.try_wait().expect("a child").is_some()
    }

    /// Does nothing if ringbench has exited.
    pub fn signal(&mut self, signal: Signal) {
        if !self.has_exited() {
            kill_process(Pid::from_child(&self.child), signal).expect("kill");
        }
    }

    /// Ends the measurement as with Ctrl-C, and returns the report.
    pub fn finish(mut self) -> Value {
        self.signal(Signal::INT);
        self.report()
    }

    /// Waits until ringbench exits. Panics unless there is a report that agrees with the exit status.
    pub fn report(mut self) -> Value {
        let status = self.child.wait().expect("a child");
        let report: Value = serde_json::from_str(&self.read("report")).unwrap_or_default();
        assert_eq!(report["has_passed"], status.success(), "{status}: {}", self.read("notices"));
        report
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
