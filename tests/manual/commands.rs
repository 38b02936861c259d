//! Runs all commands in the README and the manual exactly as they are written, and checks the links.
//!
//! Each page has its own network namespace and directory. At the start of a section (`##`), no program is running and
//! the shell is the one that the README sets up, but the files of earlier sections exist. A block of `sh` must succeed, or
//! start a server, which runs until the end of the section. A block of `text` is the expected output of the last commands.
//! Numbers in it may differ.
//!
//! Comments in the Markdown, which don't appear in the manual, control the test:
//!
//! * `<!-- not run: REASON -->`: the test skips the next block. [`NOT_RUN`] lists the permitted reasons.
//! * `<!-- run before: COMMANDS -->`: the test also runs these commands. `stop` ends all programs, and `interrupt` the
//!   newest one.
//! * `<!-- run with: n=1 n=2 -->`: the next commands run once with each of these variables, at the same time.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Instant;
use std::{fs, iter, panic, thread};

use ringd_testkit::{PATIENCE, build_program, scratch, wait_for, wait_until};
use rustix::process::Signal;

use super::pages::{PageStep, ROOT, pages, parse_page};
use crate::tools::common::{PATIENT_RINGCTL, ProcessGroup, RINGCTL, read};

/// The line of the README with which users set up their shell.
const SHELL_SETUP: &str = "export ETCDCTL_API=3\n";
/// More pages at once would only make each of their commands slower.
const PAGES_AT_ONCE: usize = 8;
/// The output of programs that are ready, but don't end.
const READY: &[&str] = &[
    "ready to serve client requests",
    "serving client traffic insecurely",
    "v2 proxy started listening on client requests",
    "ready to proxy client requests",
    "Ctrl-C stops them",
    // `ringctl migrate` continues to copy changes.
    "equal at ",
];
/// The hosts in the examples. Each namespace has all of these addresses.
const HOSTS: &[&str] =
    &["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.8", "10.0.0.9", "10.0.1.11", "10.0.1.12", "10.0.1.13"];

/// The start of a command line that runs a program in a new network namespace. `None` if that isn't permitted.
fn new_namespace() -> Option<Vec<&'static str>> {
    let commands = [vec!["unshare", "--net"], vec!["unshare", "--map-root-user", "--net"]];
    let works = |command: &Vec<&str>| {
        let tried = Command::new(command[0]).args(&command[1..]).arg("true").stderr(Stdio::null()).status();
        tried.is_ok_and(|status| status.success())
    };
    commands.into_iter().find(works)
}

/// The programs, the network and the directory of a page. They are dropped in this order.
struct PageRun {
    /// With their output files.
    running: Vec<(ProcessGroup, PathBuf)>,
    /// A process that keeps the network namespace open.
    network: ProcessGroup,
    dir: tempfile::TempDir,
    is_root: bool,
    count: usize,
}

impl PageRun {
    fn new(new_namespace: &[&str]) -> Self {
        let dir = scratch();
        for name in ["tools", "tests"] {
            symlink(Path::new(ROOT).join(name), dir.path().join(name)).expect("a link");
        }
        let bin = dir.path().join(".bin");
        fs::create_dir(&bin).expect("a directory");
        symlink(PATIENT_RINGCTL, bin.join("ringctl")).expect("a link");
        // ringd is built already. Other commands of cargo fail.
        let cargo = format!("#!/bin/sh\n[ \"$*\" = 'run --release' ] && exec '{}'\n", env!("CARGO_BIN_EXE_ringd"));
        fs::write(bin.join("cargo"), cargo).expect("a script");
        let executable = <fs::Permissions as PermissionsExt>::from_mode(0o755);
        fs::set_permissions(bin.join("cargo"), executable).expect("a mode");
        // With `fail`, an error status of a response is an error of the command.
        fs::write(dir.path().join(".curlrc"), "fail\nsilent\nshow-error\nmax-time = 60\n").expect("a file");
        let addresses = HOSTS.iter().map(|host| format!("ip addr add {host}/32 dev lo; "));
        let commands = format!("ip link set lo up; {} touch up; exec sleep 3600", addresses.collect::<String>());
        let mut holder = Command::new(new_namespace[0]);
        holder.args(&new_namespace[1..]).args(["sh", "-ec", &commands]).current_dir(dir.path()).stdin(Stdio::null());
        let network = ProcessGroup::spawn(&mut holder);
        wait_until("the network", || dir.path().join("up").exists());
        let is_root = !new_namespace.contains(&"--map-root-user");
        Self { dir, network, is_root, running: Vec::new(), count: 0 }
    }

    /// Replaces the variables of earlier commands by those that `setup` exports.
    fn reset_shell(&self, setup: &str) {
        fs::write(self.dir.path().join(".exported"), setup).expect("a file");
    }

    /// Ends all programs like Ctrl-C.
    fn stop(&mut self) {
        self.running.iter().for_each(|(program, _)| program.signal(Signal::INT));
        for (mut program, _) in self.running.drain(..) {
            wait_until("the programs to end", || program.has_exited());
        }
    }

    /// Ends the newest program that still runs like Ctrl-C.
    fn interrupt(&mut self) {
        let program = self
            .running
            .iter_mut()
            .rev()
            .map(|(program, _)| program)
            .find_map(|program| (!program.has_exited()).then_some(program));
        let program = program.expect("a running program");
        program.signal(Signal::INT);
        wait_until("the program to end", || program.has_exited());
    }

    /// Starts commands, and returns the file with their output.
    fn start(&mut self, commands: &str, variable: Option<&str>) -> (ProcessGroup, PathBuf) {
        self.count += 1;
        let output = self.dir.path().join(format!(".output-{}", self.count));
        let file = fs::File::create(&output).expect("a file");
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &self.network.0.id().to_string()]);
        if !self.is_root {
            command.args(["--user", "--preserve-credentials"]);
        }
        // Exported variables stay until the end of the section, unless the commands run in several shells.
        let save = if variable.is_none() { "export -p > .exported" } else { "" };
        let script = format!(". ./.exported\nset -eu\n{commands}\n{save}\n");
        // A test that runs in the background of a shell ignores SIGINT, and so would its children.
        command
            .args(["env", "--default-signal=INT", "sh", "-c", &script])
            .current_dir(self.dir.path())
            .stdin(Stdio::null());
        command.stdout(file.try_clone().expect("a file")).stderr(file);
        let programs = Path::new(env!("CARGO_BIN_EXE_ringd")).parent().expect("a directory");
        let path = std::env::var("PATH").unwrap_or_default();
        command.env("PATH", format!("{}:{}:{path}", self.dir.path().join(".bin").display(), programs.display()));
        command.env("RINGCTL_PROGRAM", &*RINGCTL).env("RINGD", env!("CARGO_BIN_EXE_ringd"));
        command.env("CURL_HOME", self.dir.path()).env_remove("ETCDCTL_API");
        // A busy machine can delay a TLS handshake by more than the default.
        command.env("ETCDCTL_DIAL_TIMEOUT", "60s");
        if let Some((name, value)) = variable.and_then(|variable| variable.split_once('=')) {
            command.env(name, value);
        }
        (ProcessGroup::spawn(&mut command), output)
    }

    /// Runs commands until they succeed or are ready.
    fn run(&mut self, commands: &str, variables: &[String]) {
        let begun = Instant::now();
        let started: Vec<_> = if variables.is_empty() {
            vec![self.start(commands, None)]
        } else {
            variables.iter().map(|variable| self.start(commands, Some(variable))).collect()
        };
        for (mut program, output) in started {
            wait_for("commands of the manual", || {
                // Read before the exit status, so that the status also shows a failure just after the ready message.
                let is_ready = READY.iter().any(|text| read(&output).contains(text));
                if let Some(status) = program.0.try_wait().expect("a child") {
                    assert!(status.success(), "{status} after:\n{commands}\n{}", self.outputs(&output));
                    return Some(());
                }
                // Fails before `wait_for` does, to show the outputs.
                let is_late = begun.elapsed() > PATIENCE * 9 / 10;
                assert!(is_ready || !is_late, "no end of:\n{commands}\n{}", self.outputs(&output));
                is_ready.then_some(())
            });
            self.running.push((program, output));
        }
    }

    /// An output, followed by those of the other programs.
    fn outputs(&self, first: &Path) -> String {
        let others = self.running.iter().map(|(_, output)| format!("--- {}", read(output)));
        format!("{}\n{}", read(first), others.collect::<Vec<_>>().join("\n"))
    }
}

/// Replaces each number by a zero, and removes indentation, which depends on the width of numbers.
fn without_numbers(text: &str) -> String {
    let mut out = String::new();
    for c in text.lines().flat_map(|line| line.trim().chars().chain(['\n'])) {
        let c = if c.is_ascii_digit() { '0' } else { c };
        if c != '0' || !out.ends_with('0') {
            out.push(c);
        }
    }
    out
}

fn run_page(page: &Path, new_namespace: &[&str]) {
    let (steps, _) = parse_page(&read(page));
    if !steps.iter().any(|step| matches!(step, PageStep::Run { .. })) {
        return;
    }
    let readme = Path::new(ROOT).join("README.md");
    assert!(read(&readme).contains(SHELL_SETUP));
    let setup = if page == readme { "" } else { SHELL_SETUP };

    let mut run = PageRun::new(new_namespace);
    run.reset_shell(setup);
    for step in &steps {
        match step {
            PageStep::Section => {
                run.stop();
                run.reset_shell(setup);
            }
            PageStep::Stop => run.stop(),
            PageStep::Interrupt => run.interrupt(),
            PageStep::Run { commands, variables } => run.run(commands, variables),
            PageStep::Output(expected) => {
                let output = read(&run.running.last().expect("a block of text follows commands").1);
                assert_eq!(without_numbers(&output), without_numbers(expected), "{output}");
            }
        }
    }
    run.stop();
}

#[test]
fn all_commands_of_the_manual_work() {
    let new_namespace = new_namespace().expect("permission for network namespaces");
    for program in ["ringctl", "ringwal", "ringbench"] {
        build_program(program);
    }
    let pages = pages();
    let queue = Mutex::new(pages.iter());
    let failed_pages = || -> Vec<&PathBuf> {
        let pages = iter::from_fn(|| queue.lock().expect("no panic with the lock").next());
        pages.filter(|page| panic::catch_unwind(|| run_page(page, &new_namespace)).is_err()).collect()
    };

    let failed: Vec<&PathBuf> = thread::scope(|scope| {
        let workers: Vec<_> = (0..PAGES_AT_ONCE).map(|_| scope.spawn(failed_pages)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("panics are caught")).collect()
    });
    assert!(failed.is_empty(), "these pages failed: {failed:?}");
}
