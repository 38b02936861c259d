//! Tests of `ringctl`, `ringwal` and `ringbench`, of the recipes and the manual, and of the advice that ringd gives,
//! with real processes.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests of real processes measure real time")]

mod advice;
mod api_choice;
mod archive;
mod backup;
mod change_index;
mod damaged_values;
mod decoded_history;
mod erase_history;
mod errors;
mod etcd_files;
mod history;
mod history_retention;
mod key_history;
mod kubernetes_values;
mod long_values;
mod manual;
mod migration;
mod mistakes;
mod old_data;
mod private_files;
mod recipes;
mod ringbench;
mod ringctl;
mod searches;
mod terminal;
mod top;
mod undo;
mod volumes;

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::LazyLock;

use ringd_testkit::{Instance, Server, Terminal, grpc, scratch, wait_for};
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

static RINGCTL: LazyLock<PathBuf> = LazyLock::new(|| ringd_testkit::build_program("ringctl"));
static RINGWAL: LazyLock<PathBuf> = LazyLock::new(|| ringd_testkit::build_program("ringwal"));
/// Runs the program in the variable `RINGCTL_PROGRAM` with time limits for a busy machine.
const PATIENT_RINGCTL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/patient-ringctl.sh");

/// The contents of a file, empty if there is none.
fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Standard output followed by standard error.
fn all_text(output: &Output) -> String {
    text(&output.stdout) + &text(&output.stderr)
}

/// Runs ringctl for a version of the API, with time limits for a busy machine.
fn ringctl(api: &str, args: &[&str]) -> Output {
    let mut command = Command::new(PATIENT_RINGCTL);
    command.env("RINGCTL_PROGRAM", &*RINGCTL).env("ETCDCTL_API", api).env_remove("ETCDCTL_ENDPOINTS");
    command.args(args).stdin(Stdio::null()).output().expect("ringctl runs")
}

/// Runs a command of ringctl that must succeed, and returns what it prints.
fn ringctl_with(instance: &Instance, api: &str, args: &[&str]) -> String {
    let output = ringctl(api, &[&["--endpoints", &instance.client_url()], args].concat());
    assert!(output.status.success(), "{args:?}: {output:?}");
    all_text(&output)
}

/// A server, and a working directory for programs that use it.
struct ToolTest {
    instance: Instance,
    _server: Server,
    dir: TempDir,
}

impl ToolTest {
    fn new() -> Self {
        Self::with_flags(&[])
    }

    /// `flags` are those of the server.
    fn with_flags(flags: &[&str]) -> Self {
        let instance = Instance::with_flags(flags);
        let server = instance.start();
        Self { instance, _server: server, dir: scratch() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, program: impl AsRef<OsStr>, args: &[&str], env: &[(&str, &str)]) -> Command {
        let mut command = Command::new(program);
        self.configure(command.args(args), env);
        command
    }

    /// Runs a line of the shell at a terminal of this width.
    fn terminal(&self, line: &str, columns: u16, env: &[(&str, &str)]) -> Terminal {
        Terminal::start(line, columns, |command| self.configure(command, env))
    }

    fn configure(&self, command: &mut Command, env: &[(&str, &str)]) {
        command.env("RINGCTL", PATIENT_RINGCTL).env("RINGCTL_PROGRAM", &*RINGCTL);
        command.env("ETCDCTL_ENDPOINTS", self.instance.client_url()).env_remove("ETCDCTL_API");
        command.envs(env.iter().copied()).current_dir(self.dir.path()).stdin(Stdio::null());
    }

    /// Runs ringctl without `ETCDCTL_API`, so it uses the v2 API unless the command or an option exists only in v3.
    fn ringctl(&self, args: &[&str]) -> Output {
        self.command(PATIENT_RINGCTL, args, &[]).output().expect("ringctl runs")
    }

    /// Starts a recipe. Its standard output goes to the file `out`.
    fn start_recipe(&self, script: &str, args: &[&str], env: &[(&str, &str)], out: &Path) -> ProcessGroup {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/recipes").join(script);
        let mut command = self.command("sh", &[], env);
        ProcessGroup::spawn(command.arg(path).args(args).stdout(File::create(out).expect("a scratch file")))
    }

    /// Runs a recipe that must succeed, and returns what it prints.
    fn run_recipe(&self, script: &str, args: &[&str], env: &[(&str, &str)]) -> String {
        let out = tempfile::NamedTempFile::new().expect("a scratch file");
        let status = self.start_recipe(script, args, env, out.path()).wait();
        assert!(status.success(), "{script} {args:?} ended with {status}");
        read(out.path())
    }
}

/// A program and the processes that it starts. Dropping it kills all of them.
struct ProcessGroup(Child);

impl ProcessGroup {
    fn spawn(command: &mut Command) -> Self {
        Self(command.process_group(0).spawn().expect("the program exists"))
    }

    /// Sends a signal to all processes. Does nothing if they have exited.
    fn signal(&self, signal: Signal) {
        kill_process_group(Pid::from_child(&self.0), signal).ok();
    }

    /// Sends SIGTERM only to the program, like a service manager.
    fn terminate(&self) {
        rustix::process::kill_process(Pid::from_child(&self.0), Signal::TERM).ok();
    }

    fn has_exited(&mut self) -> bool {
        self.0.try_wait().expect("a child").is_some()
    }

    fn wait(mut self) -> ExitStatus {
        wait_for("a program to end", || self.0.try_wait().expect("a child"))
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        self.0.wait().ok();
    }
}
