//! Runs the programs under test.

use std::ffi::OsStr;
use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::LazyLock;

use ringd_testkit::{Client, HttpResponse, Instance, PATIENCE, Server, Terminal, scratch, wait_for};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use tempfile::TempDir;

pub static RINGCTL: LazyLock<PathBuf> = LazyLock::new(|| ringd_testkit::build_program("ringctl"));
pub static RINGWAL: LazyLock<PathBuf> = LazyLock::new(|| ringd_testkit::build_program("ringwal"));
/// Runs the program in the variable `RINGCTL_PROGRAM` with time limits for a busy machine.
pub const PATIENT_RINGCTL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/patient-ringctl.sh");

/// The contents of a file, empty if there is none.
pub fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Standard output followed by standard error.
pub fn all_text(output: &Output) -> String {
    text(&output.stdout) + &text(&output.stderr)
}

/// Runs ringctl for a version of the API, with time limits for a busy machine.
pub fn ringctl(api: &str, args: &[&str]) -> Output {
    let mut command = Command::new(PATIENT_RINGCTL);
    command.env("RINGCTL_PROGRAM", &*RINGCTL).env("ETCDCTL_API", api).env_remove("ETCDCTL_ENDPOINTS");
    command.args(args).stdin(Stdio::null()).output().expect("ringctl runs")
}

/// Runs a command of ringctl that must succeed, and returns what it prints.
pub fn ringctl_with(instance: &Instance, api: &str, args: &[&str]) -> String {
    let output = ringctl(api, &[&["--endpoints", &instance.client_url()], args].concat());
    assert!(output.status.success(), "{args:?}: {output:?}");
    all_text(&output)
}

/// A server, and a working directory for programs that use it.
pub struct ToolTest {
    pub instance: Instance,
    _server: Server,
    pub dir: TempDir,
}

impl ToolTest {
    pub fn new() -> Self {
        Self::with_flags(&[])
    }

    /// `flags` are those of the server.
    pub fn with_flags(flags: &[&str]) -> Self {
        let instance = Instance::with_flags(flags);
        let server = instance.start();
        Self { instance, _server: server, dir: scratch() }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn command(&self, program: impl AsRef<OsStr>, args: &[&str], env: &[(&str, &str)]) -> Command {
        let mut command = Command::new(program);
        self.configure(command.args(args), env);
        command
    }

    /// Runs a line of the shell at a terminal of this width.
    pub fn terminal(&self, line: &str, columns: u16, env: &[(&str, &str)]) -> Terminal {
        Terminal::start(line, columns, |command| self.configure(command, env))
    }

    pub fn configure(&self, command: &mut Command, env: &[(&str, &str)]) {
        command.env("RINGCTL", PATIENT_RINGCTL).env("RINGCTL_PROGRAM", &*RINGCTL);
        command.env("ETCDCTL_ENDPOINTS", self.instance.client_url()).env_remove("ETCDCTL_API");
        command.envs(env.iter().copied()).current_dir(self.dir.path()).stdin(Stdio::null());
    }

    /// Runs ringctl without `ETCDCTL_API`, so it uses the v2 API unless the command or an option exists only in v3.
    pub fn ringctl(&self, args: &[&str]) -> Output {
        self.command(PATIENT_RINGCTL, args, &[]).output().expect("ringctl runs")
    }

    /// Starts a recipe. Its standard output goes to the file `out`.
    pub fn start_recipe(&self, script: &str, args: &[&str], env: &[(&str, &str)], out: &Path) -> ProcessGroup {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/recipes").join(script);
        let mut command = self.command("sh", &[], env);
        ProcessGroup::spawn(command.arg(path).args(args).stdout(File::create(out).expect("a scratch file")))
    }

    /// Runs a recipe that must succeed, and returns what it prints.
    pub fn run_recipe(&self, script: &str, args: &[&str], env: &[(&str, &str)]) -> String {
        let out = tempfile::NamedTempFile::new().expect("a scratch file");
        let status = self.start_recipe(script, args, env, out.path()).wait();
        assert!(status.success(), "{script} {args:?} ended with {status}");
        read(out.path())
    }
}

/// A program and the processes that it starts. Dropping it kills all of them.
pub struct ProcessGroup(pub Child);

impl ProcessGroup {
    pub fn spawn(command: &mut Command) -> Self {
        Self(command.process_group(0).spawn().expect("the program exists"))
    }

    /// Sends a signal to all processes. Does nothing if they have exited.
    pub fn signal(&self, signal: Signal) {
        kill_process_group(Pid::from_child(&self.0), signal).ok();
    }

    /// Sends SIGTERM only to the program, like a service manager.
    pub fn terminate(&self) {
        rustix::process::kill_process(Pid::from_child(&self.0), Signal::TERM).ok();
    }

    pub fn has_exited(&mut self) -> bool {
        self.0.try_wait().expect("a child").is_some()
    }

    pub fn wait(mut self) -> ExitStatus {
        wait_for("a program to end", || self.0.try_wait().expect("a child"))
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        self.0.wait().ok();
    }
}

/// Runs a command of ringwal, which must succeed.
pub fn ringwal(data_dir: &Path, command: &str, args: &[&str]) -> Output {
    let output = Command::new(&*RINGWAL).arg(command).arg(data_dir).args(args).output().expect("ringwal runs");
    assert!(output.status.success(), "{command} {args:?}: {output:?}");
    output
}

/// Sends a GET request for `localhost`, because `/history` refuses unknown host names.
pub fn ask(address: SocketAddr, target: &str, headers: &str) -> HttpResponse {
    let mut client = Client::connect(address, PATIENCE).expect("a connection");
    client.send(format!("GET {target} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n"));
    client.receive()
}

pub fn lines(response: &HttpResponse) -> Vec<Value> {
    assert_eq!(response.status, 200, "{response:?}");
    response.text().lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// The found objects, and the last line.
pub fn history(instance: &Instance, target: &str) -> (Vec<Value>, Value) {
    let mut found = lines(&ask(instance.address(), target, ""));
    let last = found.pop().expect("a last line");
    assert_eq!(last["end"], true, "{last}");
    (found, last)
}

pub fn strings<'a>(found: &'a [Value], name: &str) -> Vec<&'a str> {
    found.iter().map(|change| change[name].as_str().unwrap_or_default()).collect()
}
