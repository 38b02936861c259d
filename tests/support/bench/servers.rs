//! Starts single servers. ringd is pinned to one core, and etcd may use all of them. A process is killed when its
//! [`Server`] is dropped.

use std::fmt::Display;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use rustix::thread::{CpuSet, sched_setaffinity};

use super::Error;
use crate::programs::find_in_path;
use crate::server::MemberFlags;
use crate::{free_port, ringd_program, without_settings};

const START_LIMIT: Duration = Duration::from_secs(120);
const STOP_LIMIT: Duration = Duration::from_secs(60);
/// A flag for measurements with much data, because the default quota of etcd is only 2 GB.
pub const LARGE_QUOTA: &str = "--quota-backend-bytes=64000000000";
/// kubeadm sets this flag, whose default is ten times as high.
pub const KUBEADM_SNAPSHOTS: &str = "--snapshot-count=10000";
/// How often a starting server is polled. This limits the precision of `answered_after`.
const POLL: Duration = Duration::from_millis(2);

#[derive(Clone, Debug)]
pub struct Program {
    pub path: PathBuf,
    pub flags: Vec<String>,
    /// `None` if the program may use all cores.
    core: Option<usize>,
    /// The file `cgroup.procs` of the control group in which the program runs. `None` for that of the benchmark.
    pub control_group: Option<PathBuf>,
    /// The time within which the program must answer after its start.
    pub start_limit: Duration,
}

#[derive(Clone, Debug)]
pub struct Programs {
    pub ringd: Program,
    /// Another build of ringd for comparisons, such as the last release.
    pub earlier: Option<Program>,
    pub etcd: Option<Program>,
    /// The core to which ringd is pinned.
    pub core: usize,
    /// The number of cores, which the system doesn't report to a pinned process.
    cores: usize,
}

/// Turns on the v2 API of an etcd that has it. From 3.6 on, etcd rejects the flag.
fn flags_of(path: &Path) -> Vec<String> {
    let version = Command::new(path).arg("--version").output().map(|output| output.stdout).unwrap_or_default();
    let has_v2 = [b"etcd Version: 3.4.", b"etcd Version: 3.5."].iter().any(|line| version.starts_with(*line));
    if has_v2 { vec!["--enable-v2".to_owned()] } else { Vec::new() }
}

impl Program {
    /// The program with kubeadm's flags and a large quota, on all cores.
    #[must_use]
    pub fn as_in_production(&self) -> Self {
        let flags = self.flags.iter().map(String::as_str).filter(|flag| *flag != "--enable-v2");
        Self {
            flags: flags.chain([LARGE_QUOTA, KUBEADM_SNAPSHOTS]).map(str::to_owned).collect(),
            ..self.on_all_cores()
        }
    }

    #[must_use]
    pub fn on_all_cores(&self) -> Self {
        Self { core: None, ..self.clone() }
    }

    fn command(&self) -> Command {
        let Some(group) = &self.control_group else { return Command::new(&self.path) };
        // The process joins the group before it becomes the server, because ringd reads its memory limit at the start.
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", r#"echo $$ >"$0" && exec "$@""#]).arg(group).arg(&self.path);
        shell
    }
}

impl Programs {
    /// Finds ringd (`RINGD_BIN`, or the one of this build), an earlier build (`EARLIER_BIN`) and etcd (in `PATH`).
    pub fn find(core: Option<usize>) -> Result<Programs, Error> {
        let cores = thread::available_parallelism()?.get();
        let core = core.unwrap_or(cores - 1);
        if core >= cores {
            return Err(format!("there is no core {core}: this machine has {cores}").into());
        }
        let ringd = std::env::var_os("RINGD_BIN").map_or_else(ringd_program, PathBuf::from);
        let etcd = find_in_path("etcd");
        let program = |path: PathBuf, core| Program {
            flags: flags_of(&path),
            path,
            core,
            control_group: None,
            start_limit: START_LIMIT,
        };
        let earlier = std::env::var_os("EARLIER_BIN").map(|path| program(path.into(), Some(core)));
        Ok(Programs { ringd: program(ringd, Some(core)), earlier, etcd: etcd.map(|p| program(p, None)), core, cores })
    }

    pub fn all_cores(&self) -> Vec<usize> {
        (0..self.cores).collect()
    }

    /// All cores except ringd's. If there is no other core, the load shares that of ringd.
    pub fn other_cores(&self) -> Vec<usize> {
        let others: Vec<usize> = (0..self.cores).filter(|c| *c != self.core).collect();
        if others.is_empty() { vec![self.core] } else { others }
    }
}

pub struct Server {
    process: crate::Server,
    pub address: SocketAddr,
    /// The time from the start of the process to its first answer.
    pub answered_after: Duration,
    /// The server is pinned to one core, which the load shouldn't use.
    pub pinned: bool,
}

/// Restricts the main thread of the process to these cores. Threads and processes that it starts later inherit them.
pub fn pin(pid: u32, cores: &[usize]) -> Result<(), Error> {
    let mut set = CpuSet::new();
    cores.iter().for_each(|core| set.set(*core));
    sched_setaffinity(Pid::from_raw(pid.cast_signed()), &set)?;
    Ok(())
}

impl Server {
    /// Starts the program with its data in `dir`, which may already have data, and waits for the first answer.
    pub fn start(program: &Program, dir: &Path) -> Result<Server, Error> {
        Server::start_at(program, dir, free_port())
    }

    /// Like [`Server::start`], with a given port for clients.
    pub fn start_at(program: &Program, dir: &Path, client: u16) -> Result<Server, Error> {
        let url = |port| format!("http://127.0.0.1:{port}");
        let peer_url = &url(free_port());
        let flags =
            MemberFlags { name: "default", data_dir: dir, client_url: &url(client), peer_url, listen_peer: None };
        let mut command = flags.apply(program.command());
        command.args(["--initial-cluster", &format!("default={peer_url}")]).args(&program.flags);

        let log = dir.with_extension("log");
        Server::launch(command, client, program.core, &log, program.start_limit)
    }

    /// Starts the program as a gRPC proxy for `member`, with its output in the file `log`.
    pub fn start_grpc_proxy(program: &Program, member: &Server, log: &Path) -> Result<Server, Error> {
        let port = free_port();
        let mut command = program.command();
        command.args(["grpc-proxy", "start", "--listen-addr", &format!("127.0.0.1:{port}")]);
        command.args(["--endpoints", &member.address.to_string()]);
        Server::launch(command, port, program.core, log, program.start_limit)
    }

    /// Starts this program as a server, with the arguments `flag` and `PORT:details`.
    pub fn start_self(core: Option<usize>, flag: &str, details: impl Display) -> Result<Server, Error> {
        let port = free_port();
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(flag).arg(format!("{port}:{details}"));
        Server::launch(command, port, core, Path::new("/dev/null"), START_LIMIT)
    }

    /// The longest stall of ringd's event loop since the start of the process. NaN for etcd.
    pub fn longest_stall_ms(&self) -> Result<f64, Error> {
        Ok(self.metric("ringd_loop_stall_longest_seconds")? * 1e3)
    }

    /// The largest value of a metric over all of its labels, or NaN if the metric doesn't exist.
    pub fn metric(&self, name: &str) -> Result<f64, Error> {
        let mut stream = TcpStream::connect(self.address)?;
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        let lines =
            text.lines().filter(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{'])));
        Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).fold(f64::NAN, f64::max))
    }

    /// Sends a JSON document with PUT. It must succeed.
    pub fn put(&self, path: &str, document: &str) -> Result<(), Error> {
        self.ask("PUT", path, document)
    }

    /// Calls the v3 API. The call must succeed.
    pub fn call(&self, path: &str, request: &str) -> Result<(), Error> {
        self.ask("POST", path, request)
    }

    fn ask(&self, method: &str, path: &str, document: &str) -> Result<(), Error> {
        let mut stream = TcpStream::connect(self.address)?;
        let length = document.len();
        write!(
            stream,
            "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\n\r\n{document}"
        )?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        if answer.starts_with("HTTP/1.1 2") { Ok(()) } else { Err(format!("{method} {path}: {answer}").into()) }
    }

    fn launch(command: Command, port: u16, core: Option<usize>, log: &Path, limit: Duration) -> Result<Server, Error> {
        let mut command = without_settings(command);
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let started = Instant::now();
        let process = crate::Server::spawn_with_log(&mut command, log)?;
        let mut server = Server { process, address, answered_after: Duration::ZERO, pinned: core.is_some() };
        if let Some(core) = core {
            // The process has only just started. Its later threads inherit the core of the first one.
            pin(server.pid(), &[core])?;
        }
        while !answers(address) {
            if let Some(status) = server.process.child.try_wait()? {
                return Err(format!("{command:?} ended with {status}; its output is in {}", log.display()).into());
            }
            if started.elapsed() > limit {
                return Err(format!("{command:?} doesn't answer; its output is in {}", log.display()).into());
            }
            thread::sleep(POLL);
        }
        server.answered_after = started.elapsed();
        Ok(server)
    }

    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// The processor time that the running threads of the process have used.
    pub fn processor_time(&self) -> Result<Duration, Error> {
        let mut nanos = 0;
        for thread in fs::read_dir(format!("/proc/{}/task", self.pid()))? {
            // The thread may have ended.
            let Ok(text) = fs::read_to_string(thread?.path().join("schedstat")) else { continue };
            nanos += text.split(' ').next().unwrap_or_default().parse::<u64>()?;
        }
        Ok(Duration::from_nanos(nanos))
    }

    pub fn resident_bytes(&self) -> Result<f64, Error> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid()))?;
        let line = status.lines().find(|l| l.starts_with("VmRSS:")).ok_or("no VmRSS")?;
        let kilobytes: f64 = line.split_ascii_whitespace().nth(1).ok_or("no VmRSS")?.parse()?;
        Ok(kilobytes * 1024.0)
    }

    /// Stops the server with SIGTERM, and waits for its end.
    pub fn stop(mut self) -> Result<(), Error> {
        self.process.signal(Signal::TERM.as_raw());
        let signalled_at = Instant::now();
        while self.process.child.try_wait()?.is_none() {
            if signalled_at.elapsed() > STOP_LIMIT {
                return Err("a server didn't stop after SIGTERM".into());
            }
            thread::sleep(POLL);
        }
        Ok(())
    }
}

/// Whether the server answers reads.
fn answers(address: SocketAddr) -> bool {
    let ask = || -> std::io::Result<bool> {
        let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(b"GET /v2/keys/ringbench-start HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n")?;
        let mut head = [0; 12];
        stream.read_exact(&mut head)?;
        // The key doesn't exist, so a ready server answers 404. A starting one answers 5xx or not at all.
        Ok(head.starts_with(b"HTTP/1.1 ") && !head.starts_with(b"HTTP/1.1 5"))
    };
    ask().unwrap_or(false)
}
