//! Runs a member under valgrind or strace, and reads what the tool has counted.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::bench::Error;
use ringd_testkit::bench::cluster::tls_flags;
use ringd_testkit::{Instance, Server, free_port, program_in_path, without_settings};

/// Ends the name of a system call that has waited until its timeout.
pub const TIMED_OUT: &str = ", timed out";
/// No busy-waiting, and few timers.
const STEADY_FLAGS: [&str; 3] =
    ["--ringd-spin-before-park-us=0", "--heartbeat-interval=1000", "--election-timeout=10000"];

/// Instructions, or system calls by their names.
pub type Counts = BTreeMap<String, f64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    Callgrind,
    Strace,
}

/// The only member of a cluster.
pub struct Counted {
    pub process: Server,
    pub instance: Instance,
    pub tls_port: u16,
    tool: Tool,
    /// The file of the tool.
    output: PathBuf,
    dumps: usize,
}

impl Counted {
    pub fn start(tool: Tool, program: &Path, certificates: &CertificateFiles) -> Result<Self, Error> {
        let (mut instance, tls_port) = (Instance::with_flags(&STEADY_FLAGS).on_disk(), free_port());
        instance.flags.push(format!("--listen-client-urls={},https://127.0.0.1:{tls_port}", instance.client_url()));
        instance.flags.extend(tls_flags(certificates, ""));
        let output = instance.data_dir.with_file_name("counts");

        let (name, options, output_flag) = match tool {
            Tool::Callgrind => {
                ("valgrind", "--tool=callgrind --instr-atstart=no --trace-children=yes", "--callgrind-out-file")
            }
            // With `-D`, the new process is the member, and strace ends with it. A filter for the status keeps each call on one line.
            Tool::Strace => {
                ("strace", "-D -f -qq -e signal=none -e verbose=none -e status=successful,failed", "--output")
            }
        };
        let mut command = without_settings(Command::new(program_in_path(name)));
        command.args(options.split(' ')).arg(format!("{output_flag}={}", output.display()));
        command.arg(program).args(instance.command().get_args());

        let process = instance.started(Server::spawn(command));
        let server = Self { process, instance, tls_port, tool, output, dumps: 0 };
        if tool == Tool::Callgrind {
            server.tell_callgrind("instrumentation on")?;
        }
        Ok(server)
    }

    /// What all threads of the member do during `work`.
    pub fn count(&mut self, work: impl FnOnce() -> Result<(), Error>) -> Result<Counts, Error> {
        let counts = match self.tool {
            Tool::Callgrind => {
                self.tell_callgrind("zero")?;
                work()?;
                self.tell_callgrind("dump")?;
                self.dumps += 1;
                instructions(&fs::read_to_string(self.output.with_extension(self.dumps.to_string()))?)
            }
            Tool::Strace => {
                let start = fs::metadata(&self.output)?.len() as usize;
                work()?;
                system_calls(&fs::read_to_string(&self.output)?[start..])
            }
        };
        if counts.values().sum::<f64>() > 0.0 {
            Ok(counts)
        } else {
            Err(format!("{:?} counts nothing", self.tool).into())
        }
    }

    /// Returns when the command has been executed.
    fn tell_callgrind(&self, command: &str) -> Result<(), Error> {
        let mut vgdb = Command::new(program_in_path("vgdb"));
        // By default, vgdb waits 100 ms for a sleeping process, whose timers would count meanwhile.
        vgdb.arg(format!("--pid={}", self.process.pid())).arg("--max-invoke-ms=1").args(command.split(' '));
        let output = vgdb.output()?;
        if !output.status.success() {
            return Err(format!("{vgdb:?}: {}", String::from_utf8_lossy(&output.stderr).trim()).into());
        }
        Ok(())
    }
}

fn instructions(dump: &str) -> Counts {
    let total = dump.lines().find_map(|line| line.strip_prefix("totals: ")?.parse().ok());
    total.map(|total| ("instructions".to_owned(), total)).into_iter().collect()
}

/// Each line has the form `THREAD NAME(ARGUMENTS) = RESULT`.
fn system_calls(trace: &str) -> Counts {
    let mut counts = Counts::new();
    for line in trace.lines() {
        let Some((start, _)) = line.split_once('(') else { continue };
        let name = start.rsplit(' ').next().unwrap_or(start);
        let suffix = if line.contains("= -1 ETIMEDOUT") { TIMED_OUT } else { "" };
        *counts.entry(format!("{name}{suffix}")).or_default() += 1.0;
    }
    counts
}
