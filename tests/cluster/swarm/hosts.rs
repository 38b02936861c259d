//! The hosts of a round: their files, their processes, and what these have written.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use ringd_testkit::authority::{CertificateOptions, TestAuthority};
use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Client, HttpResponse, Links, Server, installed_path, metric, ringd_program};

use super::clients::Clients;
use super::logs::{FollowedLog, Log};
use super::plan::{Plan, Profile};
use super::record::Record;
use super::relay::Relay;
use super::steps::Needs;
use crate::cluster::common::{SIGKILL, SIGTERM};

/// A member that needs longer doesn't count as serving yet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// This build, or `RINGD_BIN`.
    Ringd,
    LastRelease,
    Etcd,
}

impl Program {
    pub fn path(self) -> PathBuf {
        let variable = |name| std::env::var_os(name).map(PathBuf::from);
        match self {
            Self::Ringd => variable("RINGD_BIN").unwrap_or_else(ringd_program),
            Self::LastRelease => variable("UPGRADE_FROM").expect("UPGRADE_FROM names the last release's ringd"),
            Self::Etcd => variable("ETCD_BIN").unwrap_or_else(|| installed_path("etcd-3.5/etcd")),
        }
    }
}

pub struct Host {
    /// The program of the next start.
    pub program: Program,
    /// How often the host has drawn other settings.
    pub changes: u64,
    pub wal_dir: Option<PathBuf>,
    /// The value of `--initial-cluster` with which the member has founded the cluster. Without one, it joins the current members.
    pub founders: Option<String>,
    pub is_member: bool,
    /// Whether the operator has asked for the removal of the member.
    pub may_exit: bool,
    /// Whether the process has served a linearizable read as a voter.
    pub has_served: bool,
    /// Whether the member has served since it has lost its data, and since the last change of members.
    pub has_data: bool,
    /// A member replaces damaged files only once a day.
    pub was_damaged: bool,
    /// The flags of the last start.
    pub flags: Vec<String>,
    process: Option<Process>,
}

struct Process {
    program: Program,
    output: PathBuf,
    /// `None` for etcd, whose log is read when the process has ended.
    log: Option<FollowedLog>,
    /// Whether the process has got SIGTERM or SIGKILL.
    is_ending: bool,
}

pub struct Hosts {
    pub plan: Plan,
    pub hosts: Vec<Host>,
    pub clients: Arc<Clients>,
    /// The logs of all processes that have ended since the last restore.
    pub logs: Vec<Log>,
    pub is_trial: bool,
    pub links: Option<Links>,
    pub relays: Vec<Relay>,
    pub record: Record,
    pub cluster: Cluster,
    /// The flags for TLS between members.
    tls_flags: Vec<String>,
}

/// Preparation.
impl Hosts {
    /// Prepares at least three hosts, so that a single member can grow.
    pub fn new(plan: Plan, record: Record) -> Self {
        let mut cluster =
            Cluster::new(plan.voters.max(3), &["--strict-reconfig-check=true"]).with_elections().with_network();
        if plan.needs(Needs::LoopDisks) {
            cluster = cluster.on_loop_disks();
        } else if plan.is_on_disk {
            cluster = cluster.on_disk();
        }

        let secret = cluster.scratch.path().join("secret");
        fs::write(&secret, "a secret that all members know").expect("a file");
        fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).expect("a file");

        let is_trial = plan.needs(Needs::Etcd);
        let program = match (is_trial, plan.needs(Needs::LastRelease)) {
            (true, _) => Program::Etcd,
            (false, true) => Program::LastRelease,
            (false, false) => Program::Ringd,
        };
        let mut random = plan.random("wal-dir");
        let host = |member: usize| Host {
            program,
            changes: 0,
            wal_dir: (plan.profile == Profile::Mixed && !is_trial && random.one_in(4))
                .then(|| cluster.nodes[member].data_dir.with_file_name(format!("wal-m{member}"))),
            founders: None,
            is_member: member < plan.voters,
            may_exit: false,
            has_served: false,
            has_data: false,
            was_damaged: false,
            flags: Vec::new(),
            process: None,
        };

        let mut hosts = Self {
            hosts: cluster.all().into_iter().map(host).collect(),
            clients: Arc::new(Clients::new(cluster.addresses())),
            logs: Vec::new(),
            is_trial,
            links: plan.needs(Needs::Links).then(|| Links::new(&cluster.net, Duration::ZERO)),
            relays: Vec::new(),
            tls_flags: Vec::new(),
            plan,
            record,
            cluster,
        };
        if hosts.plan.needs(Needs::Relays) {
            hosts.add_relays();
        } else if hosts.plan.profile == Profile::Kubeadm {
            hosts.add_certificates();
        }
        hosts
    }

    /// Lets the members reach each other with TLS, and only through relays.
    fn add_relays(&mut self) {
        self.tls_flags.push("--peer-auto-tls".to_owned());
        let mut random = self.plan.random("relays");
        for member in self.cluster.all() {
            let node = &mut self.cluster.nodes[member];
            let own: SocketAddr = node.peer_url.trim_start_matches("http://").parse().expect("an address");
            let relay = Relay::start(self.cluster.net.listen(member), own, random.fork());

            node.peer_url = format!("https://{}", relay.address);
            node.listen_peer = Some(format!("https://{own}"));
            self.relays.push(relay);
        }
    }

    fn add_certificates(&mut self) {
        let addresses: Vec<String> = self.cluster.addresses().iter().map(|address| address.ip().to_string()).collect();
        let hosts: Vec<&str> = addresses.iter().map(String::as_str).collect();
        let authority = TestAuthority::new("authority");
        authority.write_certificate(&self.dir().join("ca.crt"));
        authority.issue(&self.dir().join("peer"), &CertificateOptions { hosts: &hosts, ..Default::default() });

        for (flag, file) in [("cert-file", "peer.crt"), ("key-file", "peer.key"), ("trusted-ca-file", "ca.crt")] {
            self.tls_flags.push(format!("--peer-{flag}={}", self.dir().join(file).display()));
        }
        self.tls_flags.push("--peer-client-cert-auth=true".to_owned());
        self.cluster.nodes.iter_mut().for_each(|node| node.use_https_for_peers());
    }
}

/// Files.
impl Hosts {
    /// The directory for all files that aren't on a member's own disk.
    pub fn dir(&self) -> &Path {
        self.cluster.scratch.path()
    }

    pub fn data_dir(&self, member: usize) -> &Path {
        &self.cluster.nodes[member].data_dir
    }

    /// The data directory, and the separate directory of the log if there is one.
    pub fn directories(&self, member: usize) -> Vec<PathBuf> {
        [self.data_dir(member).to_owned()].into_iter().chain(self.hosts[member].wal_dir.clone()).collect()
    }

    /// The flags of ringd at the next start of a member.
    fn settings(&self, member: usize) -> Vec<String> {
        self.plan.flags_of(&format!("m{member}"), self.hosts[member].changes, self.dir(), self.is_trial)
    }

    /// Whether the next process of a member can replace its files.
    pub fn rejoins(&self, member: usize) -> bool {
        !self.settings(member).iter().any(|flag| flag == "--ringd-rejoin=false")
    }

    /// The value of a flag at the last start of a member.
    pub fn flag(&self, member: usize, name: &str) -> Option<&str> {
        self.hosts[member].flags.iter().rev().find_map(|flag| flag.strip_prefix(name)?.strip_prefix('='))
    }
}

/// Processes.
impl Hosts {
    pub fn members(&self) -> Vec<usize> {
        self.cluster.all().into_iter().filter(|&member| self.hosts[member].is_member).collect()
    }

    pub fn has_process(&self, member: usize) -> bool {
        self.hosts[member].process.is_some()
    }

    /// Starts a member without waiting until it serves clients.
    pub fn start(&mut self, member: usize, extra: &[String]) {
        let host = &self.hosts[member];
        assert!(host.process.is_none(), "m{member} is running");
        let program = host.program;
        let name = format!("m{member}");

        let mut flags = match program {
            Program::Etcd => self.plan.flags_of_etcd(),
            _ => self.settings(member),
        };
        flags.extend(host.wal_dir.iter().map(|dir| format!("--wal-dir={}", dir.display())));
        let state = match host.founders {
            Some(_) => "new",
            None if program != Program::Etcd && self.plan.random(&name).one_in(2) => "auto",
            None => "existing",
        };
        flags.push(format!("--initial-cluster-state={state}"));
        flags.extend_from_slice(extra);
        self.record.note(&format!("  {name} starts as {program:?} with {}", flags.join(" ")));

        self.cluster.nodes[member].program = program.path();
        let initial = host.founders.clone().unwrap_or_else(|| self.cluster.initial(&self.members()));
        let mut command = self.cluster.command(member, &initial);
        command.args(&self.tls_flags).args(&flags);
        // In a cluster that comes from etcd, these flags have other defaults.
        if self.plan.needs(Needs::Etcd) {
            command.arg("--enable-v2=true").args((program != Program::Etcd).then_some("--logger=text"));
            command.env("RINGD_TAKEOVER", "manual");
        }
        self.spawn(member, command, flags);
    }

    /// The command of a founder that leaves the files of the host's member alone.
    pub fn command_of_stranger(&self, host: usize, initial: &str) -> Command {
        let is_kept = |flag: &String| !flag.starts_with("--ringd-archive-") && !flag.starts_with("--ringd-rejoin");
        let mut command = self.cluster.command(host, initial);
        command.args(&self.tls_flags).args(self.settings(host).into_iter().filter(is_kept));
        command
    }

    fn spawn(&mut self, member: usize, mut command: Command, flags: Vec<String>) {
        let host = &mut self.hosts[member];
        let node = &mut self.cluster.nodes[member];
        let is_etcd = host.program == Program::Etcd;
        self.clients.runs_etcd[member].store(is_etcd, SeqCst);
        self.clients.runs_release[member].store(host.program == Program::LastRelease, SeqCst);

        let output = self.record.new_output(&node.name);
        let log = (!is_etcd).then(|| FollowedLog::start(member, &node.data_dir, host.wal_dir.as_deref()));
        node.server = Some(Server::spawn_with_log(&mut command, &output).expect("a process"));
        host.process = Some(Process { program: host.program, output, log, is_ending: false });
        host.has_served = false;
        host.flags = flags;
    }

    /// Sends a signal by its number, unless the process has been waited for.
    pub fn signal(&mut self, member: usize, signal: i32) {
        self.assert_no_exits();
        let Some(process) = &mut self.hosts[member].process else { return };
        process.is_ending |= [SIGTERM, SIGKILL].contains(&signal);
        self.cluster.signal(member, signal);
    }

    /// Checks that no member has exited by itself.
    pub fn assert_no_exits(&self) {
        for member in self.cluster.all().into_iter().filter(|&member| !self.hosts[member].may_exit) {
            let is_needed = self.hosts[member].process.as_ref().is_some_and(|process| !process.is_ending);
            assert!(!is_needed || !self.cluster.server(member).has_exited(), "m{member} has exited by itself");
        }
    }

    /// Waits until the process of a host exits, and checks its output. The member has applied at least the entry `applied`.
    pub fn wait_for_exit(&mut self, member: usize, applied: u64) {
        let Some(process) = self.hosts[member].process.take() else { return };
        let status = self.cluster.nodes[member].server.take().expect("a process").wait_for_exit();

        match process.log {
            Some(log) => self.logs.extend(log.finish(applied)),
            None => self.logs.push(Log::of_etcd(member, self.data_dir(member))),
        }
        if process.program == Program::Ringd {
            let is_expected = status.success() || matches!(status.signal(), Some(SIGTERM | SIGKILL));
            assert!(is_expected, "m{member} has ended with {status}: see {}", process.output.display());
            self.record.check_output(Some(member), &process.output);
        }

        self.hosts[member].has_served = false;
    }

    /// Waits until the entries that a member has written so far can't be lost to the checker.
    pub fn follow_log(&self, member: usize) {
        self.hosts[member].process.iter().flat_map(|process| &process.log).for_each(FollowedLog::catch_up);
    }
}

/// Probes.
impl Hosts {
    fn get(&self, member: usize, path: &str) -> Option<HttpResponse> {
        let mut client = Client::connect(self.clients.members[member], PROBE_TIMEOUT).ok()?;
        client.try_request("GET", path, "").ok().filter(|response| response.status == 200)
    }

    fn has_metric(&self, member: usize, name: &str, value: f64) -> bool {
        self.get(member, "/metrics").is_some_and(|response| metric(&response.text(), name) == value)
    }

    pub fn says_it_leads(&self, member: usize) -> bool {
        self.has_metric(member, "etcd_server_is_leader", 1.0)
    }

    /// Returns whether the process of a member has served, and asks it if that isn't known yet.
    pub fn probe(&mut self, member: usize) -> bool {
        let host = &self.hosts[member];
        if !(host.has_served && host.has_data)
            && self.get(member, "/v2/keys/?quorum=true").is_some()
            && self.has_metric(member, "etcd_server_is_learner", 0.0)
        {
            self.hosts[member].has_served = true;
            self.hosts[member].has_data = true;
        }
        self.hosts[member].has_served && self.hosts[member].has_data
    }
}

impl Drop for Hosts {
    /// Keeps the files of a failed round, which may be in memory or on loop disks.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        self.cluster.running().into_iter().for_each(|member| self.cluster.signal(member, SIGKILL));
        self.record.keep(self.dir(), "files");
        for member in self.cluster.all().into_iter().filter(|_| self.plan.needs(Needs::LoopDisks)) {
            self.record.keep(self.data_dir(member).parent().expect("a mount point"), &format!("disk-m{member}"));
        }
    }
}
