//! Runs the command line client. Its output goes to temporary files, because a full pipe would block the client.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use ringd_testkit::messages::readable;

use super::context::Context;
use super::is_named;
use super::matching::Mismatch;

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Time limits for commands of the v2 API, because the client's defaults are too short for a busy machine. They don't
/// apply to commands with a timeout of their own, nor to `disposable` servers, which a case may make unable to respond.
const TIMEOUTS: [&str; 4] = ["--timeout", "30s", "--total-timeout", "60s"];
/// The time limit for commands of the v3 API that have no timeout of their own.
const TIMEOUT_V3: &str = "--command-timeout=60s";

/// The offline tool of etcd. If ringctl is started with this program name, it has the same commands.
const OFFLINE_TOOL: &str = "etcdutl";

/// A running client, killed when dropped.
pub struct CtlProcess {
    child: Child,
    stdout: File,
    stderr: File,
}

#[derive(Debug)]
pub struct CtlOutput {
    /// The exit code, or the negated number of the signal that ended the client.
    pub code: i64,
    pub stdout: String,
    pub stderr: String,
}

/// The program of a step: the offline tool, which needs no server, if `tool` is `utl`, and otherwise the client.
pub fn program(ctx: &Context, tool: &str) -> Command {
    let client = &ctx.target.ctl;
    if tool != "utl" {
        return Command::new(client);
    }
    if is_named(client, "etcdctl") {
        return Command::new(client.with_file_name(OFFLINE_TOOL));
    }
    let mut command = Command::new(client);
    command.arg0(OFFLINE_TOOL);
    command
}

/// The arguments of a step. Unless `raw` is set, they include time limits and the server's endpoint.
///
/// In clusters, `--no-sync` prevents that a v2 client also uses the other members, which can lag behind. Servers without a
/// member list need the flag, too.
pub fn arguments(ctx: &Context, argv: &[String], raw: bool) -> Vec<String> {
    let own = argv.iter().map(|a| ctx.expand(a));
    if raw {
        return own.collect();
    }
    if ctx.api == "3" {
        let timeout = (!argv.iter().any(|a| a.contains("timeout"))).then(|| TIMEOUT_V3.to_owned());
        // The certificate of a mirror's destination can't be set in the environment.
        let authority = ctx.target.authority.iter().filter(|_| argv.iter().any(|a| a == "make-mirror"));
        let authority = authority.map(|file| format!("--dest-cacert={}", file.display()));
        let endpoint = ["--endpoints".to_owned(), ctx.endpoint().to_owned()];
        return timeout.into_iter().chain(endpoint).chain(own).chain(authority).collect();
    }
    let adds_no_sync = ctx.target.members != Some(1) && !argv.iter().any(|a| a == "--no-sync");
    let mut all = if adds_no_sync { vec!["--no-sync".to_owned()] } else { Vec::new() };
    if ctx.target.always_responds && !argv.iter().any(|a| a.contains("timeout")) {
        all.extend(TIMEOUTS.map(str::to_owned));
    }
    all.extend(["--endpoints".to_owned(), ctx.endpoint().to_owned()]);
    all.extend(own);
    all
}

impl CtlProcess {
    /// Starts a program with a text as its standard input, which stays open after the text if `stays_open`.
    pub fn start(
        ctx: &Context,
        mut program: Command,
        args: &[String],
        env: &[(String, String)],
        (stdin, stays_open): (&str, bool),
    ) -> Result<Self, Mismatch> {
        let broken = |what: &str, e: std::io::Error| Mismatch(format!("cannot {what}: {e}"));
        let file = || tempfile::tempfile().map_err(|e| broken("make a temporary file", e));
        let (stdout, stderr, mut input) = (file()?, file()?, file()?);
        let share = |f: &File| f.try_clone().map_err(|e| broken("share a temporary file", e));
        input.write_all(stdin.as_bytes()).and_then(|()| input.rewind()).map_err(|e| broken("write the input", e))?;
        let input = match stdin {
            _ if stays_open => Stdio::piped(),
            "" => Stdio::null(),
            _ => Stdio::from(input),
        };
        let mut child = program
            .args(args)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into()))
            .env("HOME", &ctx.tmp)
            .env("ETCDCTL_API", ctx.api)
            .envs(
                ctx.target
                    .authority
                    .iter()
                    .map(|file| (if ctx.api == "3" { "ETCDCTL_CACERT" } else { "ETCDCTL_CA_FILE" }, file)),
            )
            .envs(env.iter().map(|(k, v)| (k, ctx.expand(v))))
            .current_dir(&ctx.tmp)
            .stdin(input)
            .stdout(share(&stdout)?)
            .stderr(share(&stderr)?)
            .spawn()
            .map_err(|e| broken(&format!("run {:?}", program.get_program()), e))?;
        if let Some(input) = &mut child.stdin {
            input.write_all(stdin.as_bytes()).map_err(|e| broken("write the input", e))?;
        }
        Ok(Self { child, stdout, stderr })
    }

    pub fn close_input(&mut self) {
        self.child.stdin = None;
    }

    fn poll(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Whether all threads of the client wait for input or for a timer, or it has exited.
    pub fn is_waiting(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.child.id())).into_iter().flatten().flatten();
        let mut states = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
        states.all(|stat| stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with(['S', 'Z'])))
    }

    /// Waits for `time`. With `must_run`, an earlier exit of the client is an error.
    pub fn run_for(&mut self, time: Duration, must_run: bool) -> Result<(), Mismatch> {
        thread::sleep(time);
        match self.poll() {
            Some(status) if must_run => {
                let (out, err) = self.output();
                Err(Mismatch(format!("ended by itself with {status}; stdout {out:?} stderr {err:?}")))
            }
            _ => Ok(()),
        }
    }

    pub fn interrupt(&mut self) {
        if self.poll().is_none()
            && let Some(pid) = Pid::from_raw(self.child.id().cast_signed())
        {
            // This fails if the client has exited in the meantime.
            kill_process(pid, Signal::INT).ok();
        }
    }

    /// Waits until the client exits.
    pub fn finish(mut self, limit: Duration) -> Result<CtlOutput, Mismatch> {
        let until = Instant::now() + limit;
        let status = loop {
            if let Some(status) = self.poll() {
                break status;
            }
            if Instant::now() > until {
                let (out, err) = self.output();
                return Err(Mismatch(format!("still running after {limit:?}; stdout {out:?} stderr {err:?}")));
            }
            thread::sleep(POLL_INTERVAL);
        };
        let (stdout, stderr) = self.output();
        let signal = std::os::unix::process::ExitStatusExt::signal(&status).unwrap_or(0);
        Ok(CtlOutput { code: i64::from(status.code().unwrap_or(-signal)), stdout, stderr })
    }

    fn output(&mut self) -> (String, String) {
        let text = |file: &mut File| {
            let mut bytes = Vec::new();
            match file.rewind().and_then(|()| file.read_to_end(&mut bytes)) {
                Ok(_) => readable(&bytes),
                Err(e) => format!("<cannot read the output back: {e}>"),
            }
        };
        (text(&mut self.stdout), text(&mut self.stderr))
    }
}

impl Drop for CtlProcess {
    fn drop(&mut self) {
        if self.poll().is_none() {
            // This fails only if the client has just exited.
            self.child.kill().ok();
            self.child.wait().ok();
        }
    }
}
