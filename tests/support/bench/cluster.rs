//! Starts clusters of ringd or etcd on this machine, with the same flags. The processes are killed when a [`Cluster`]
//! is dropped.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use super::Error;
use crate::authority::CertificateFiles;
use crate::server::MemberFlags;
use crate::{Server, free_port};

pub const MEMBERS: usize = 3;
/// A cluster without a leader after this time has failed.
const START_LIMIT: Duration = Duration::from_secs(60);
/// An idle process takes at most this processor time per second.
const IDLE_CPU: Duration = Duration::from_millis(30);
const IDLE_LIMIT: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(20);

/// A program, and the flags that only this program gets.
#[derive(Clone, Debug)]
pub struct Program {
    pub name: &'static str,
    pub path: PathBuf,
    pub flags: Vec<String>,
}

struct Member {
    command: Box<dyn Fn() -> Command>,
    client: SocketAddr,
    /// The port for clients with certificates, if the cluster uses TLS.
    tls_port: Option<u16>,
    server: Option<Server>,
    log: PathBuf,
}

pub struct Cluster {
    members: Vec<Member>,
}

/// Sends a request on a new connection. Returns the status and the body.
pub fn request(
    to: SocketAddr,
    method: &str,
    target: &str,
    form: &str,
    limit: Duration,
) -> Result<(u16, String), Error> {
    let mut stream = TcpStream::connect_timeout(&to, limit)?;
    stream.set_read_timeout(Some(limit))?;
    let length = form.len();
    write!(
        stream,
        "{method} {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\
         Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {length}\r\n\r\n{form}"
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let status = answer.get(9..12).and_then(|code| code.parse().ok()).ok_or("no status line")?;
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Ok((status, body.to_owned()))
}

/// The flags for mutual TLS. `side` is empty for clients, and `peer-` for members.
pub fn tls_flags(certificates: &CertificateFiles, side: &str) -> [String; 4] {
    [
        format!("--{side}cert-file={}", certificates.text("good.crt")),
        format!("--{side}key-file={}", certificates.text("good.key")),
        format!("--{side}trusted-ca-file={}", certificates.text("ca.crt")),
        format!("--{side}client-cert-auth"),
    ]
}

impl Cluster {
    /// Starts three members with their data in `dir`, and waits for a leader.
    pub fn start(program: &Program, dir: &Path) -> Result<Cluster, Error> {
        let cluster = Self::launch_new(program, dir, MEMBERS)?;
        cluster.leader()?;
        Ok(cluster)
    }

    /// Starts a new cluster with its data in `dir`, without waiting until the members are healthy.
    pub fn launch_new(program: &Program, dir: &Path, members: usize) -> Result<Cluster, Error> {
        Self::launch_with(program, dir, members, None)
    }

    /// Like [`Cluster::launch_new`]. With `certificates`, the members use mutual TLS among themselves, and on a second port for
    /// clients.
    pub fn launch_with(
        program: &Program,
        dir: &Path,
        members: usize,
        certificates: Option<&CertificateFiles>,
    ) -> Result<Cluster, Error> {
        std::fs::create_dir_all(dir)?;
        let ports = || (0..members).map(|_| free_port()).collect::<Vec<u16>>();
        let (clients, peers) = (ports(), ports());
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let peer_url = |port: u16| if certificates.is_some() { format!("https://127.0.0.1:{port}") } else { url(port) };
        let initial: Vec<String> =
            peers.iter().enumerate().map(|(n, port)| format!("m{n}={}", peer_url(*port))).collect();
        let initial = initial.join(",");
        let mut cluster = Cluster { members: Vec::new() };
        for number in 0..members {
            let (mut program, data) = (program.clone(), dir.join(format!("m{number}")));
            let (client, peer, initial) = (url(clients[number]), peer_url(peers[number]), initial.clone());
            let tls_port = certificates.map(|_| free_port());
            if let Some((certificates, port)) = certificates.zip(tls_port) {
                // If a flag is repeated, both programs use the last one.
                program.flags.push(format!("--listen-client-urls={client},https://127.0.0.1:{port}"));
                program.flags.extend(["", "peer-"].into_iter().flat_map(|side| tls_flags(certificates, side)));
            }
            let log = dir.join(format!("m{number}.log"));
            let command = move || {
                let flags = MemberFlags {
                    name: &format!("m{number}"),
                    data_dir: &data,
                    client_url: &client,
                    peer_url: &peer,
                    listen_peer: None,
                };
                let mut command = flags.apply(Command::new(&program.path));
                command.args(["--initial-cluster", &initial]).args(&program.flags);
                command
            };
            let client = SocketAddr::from(([127, 0, 0, 1], clients[number]));
            cluster.members.push(Member { command: Box::new(command), client, tls_port, server: None, log });
        }
        for number in 0..members {
            cluster.launch(number)?;
        }
        Ok(cluster)
    }

    /// Waits until all members report that they are healthy.
    pub fn wait_until_healthy(&self) -> Result<(), Error> {
        let start = Instant::now();
        for member in &self.members {
            let is_healthy = || request(member.client, "GET", "/health", "", Duration::from_secs(2));
            while !is_healthy().is_ok_and(|(_, body)| body.contains("true")) {
                if start.elapsed() > START_LIMIT {
                    return Err("a member doesn't become healthy; its log is next to its data".into());
                }
                std::thread::sleep(Duration::from_millis(2));
            }
        }
        Ok(())
    }

    pub fn launch(&mut self, number: usize) -> Result<(), Error> {
        let member = &mut self.members[number];
        member.server = Some(Server::spawn_with_log(&mut (member.command)(), &member.log)?);
        Ok(())
    }

    pub fn client(&self, number: usize) -> SocketAddr {
        self.members[number].client
    }

    /// The URL for clients with certificates, if the cluster uses TLS.
    pub fn tls_url(&self, number: usize) -> Option<String> {
        self.members[number].tls_port.map(|port| format!("https://127.0.0.1:{port}"))
    }

    pub fn pid(&self, number: usize) -> Result<u32, Error> {
        Ok(self.members[number].server.as_ref().ok_or("the member isn't running")?.pid())
    }

    fn is_running(&self, number: usize) -> bool {
        self.members[number].server.is_some()
    }

    /// Waits for a leader that accepts a write to `/ready`, and returns its number. The cluster must have [`MEMBERS`]
    /// members.
    pub fn leader(&self) -> Result<usize, Error> {
        let start = Instant::now();
        while start.elapsed() < START_LIMIT {
            for number in (0..MEMBERS).filter(|number| self.is_running(*number)) {
                let limit = Duration::from_secs(2);
                let response = request(self.client(number), "GET", "/v2/stats/self", "", limit);
                if response.is_ok_and(|(_, body)| body.contains("\"StateLeader\""))
                    && request(self.client(number), "PUT", "/v2/keys/ready", "value=1", limit)
                        .is_ok_and(|(status, _)| status < 300)
                {
                    return Ok(number);
                }
            }
            std::thread::sleep(POLL);
        }
        Err("the cluster has no leader; the logs are next to the data".into())
    }

    pub fn kill(&mut self, number: usize) {
        if let Some(server) = self.members[number].server.take() {
            server.kill();
        }
    }

    /// Everything that the member has logged, including earlier runs.
    pub fn log(&self, number: usize) -> Result<String, Error> {
        Ok(std::fs::read_to_string(&self.members[number].log)?)
    }

    /// The index of the last write to `/ready` that this member has applied.
    pub fn index(&self, number: usize) -> Option<u64> {
        let response = request(self.client(number), "GET", "/v2/keys/ready", "", Duration::from_secs(2));
        let body: serde_json::Value = serde_json::from_str(&response.ok()?.1).ok()?;
        body["node"]["modifiedIndex"].as_u64()
    }

    /// The user and system time of all running members. The cluster must have [`MEMBERS`] members.
    pub fn cpu(&self) -> Result<Duration, Error> {
        (0..MEMBERS).filter(|number| self.is_running(*number)).map(|number| cpu_time(self.pid(number)?)).sum()
    }
}

/// The user and system time of a process, and of its children that have ended.
pub fn cpu_time(pid: u32) -> Result<Duration, Error> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The process name is in parentheses and may contain spaces. The times are the fields 14 to 17 of the line.
    let fields = stat.rsplit_once(')').ok_or("no process name")?.1.split_ascii_whitespace();
    let ticks: u64 = fields.skip(11).take(4).filter_map(|field| field.parse::<u64>().ok()).sum();
    Ok(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}

/// Waits until the processes have ended their background work, such as a compaction of etcd.
pub fn wait_until_idle(pids: &[u32]) -> Result<(), Error> {
    let cpu = || pids.iter().map(|pid| cpu_time(*pid)).sum::<Result<Duration, Error>>();
    let start = Instant::now();
    while start.elapsed() < IDLE_LIMIT {
        let before = cpu()?;
        std::thread::sleep(Duration::from_secs(1));
        if cpu()? - before <= IDLE_CPU * pids.len() as u32 {
            return Ok(());
        }
    }
    Err("a server doesn't become idle".into())
}

/// The number after `label` in a file of `/proc/PID`.
pub fn process_figure(pid: u32, file: &str, label: &str) -> Result<f64, Error> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let number = text.lines().find_map(|line| line.strip_prefix(label)?.split_ascii_whitespace().next());
    Ok(number.ok_or_else(|| format!("/proc/{pid}/{file} has no {label}"))?.parse()?)
}
