//! A cluster on loopback in which each member runs etcd or ringd, with the same flags and directory.
//!
//! The flags are those of kubeadm, with mutual TLS. Each member has a second client URL without TLS for the clients of the tests.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Output};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use prost::Message;
use ringd_messages::*;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::grpc::{GrpcClient, GrpcStatus};
use ringd_testkit::v3::{ApiRequest, Metadata, put_request, range_request, revision};
use ringd_testkit::{
    Client, HttpResponse, PATIENCE, Server, build_program, free_port, metric, ringd_program, skip, wait_for,
    wait_until, without_settings,
};

/// The default election timeout in milliseconds. It is long, so that a stalled etcd causes no takeover.
const ELECTION_TIMEOUT: u32 = 5000;
/// The time after which a call counts as failed. A member drops requests silently when the leader changes.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How many lines a failed test prints of each log.
const LOG_LINES: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    Etcd,
    Ringd,
}

/// The stage that a ringd member reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Trial,
    Differs,
    TakenOver,
}

/// The etcd under test.
pub struct InstalledEtcd {
    pub program: PathBuf,
    /// 4 for etcd 3.4.
    pub minor: u32,
}

impl InstalledEtcd {
    fn find() -> Option<Self> {
        let in_path = || {
            let paths = std::env::var_os("PATH")?;
            std::env::split_paths(&paths).map(|dir| dir.join("etcd")).find(|file| file.is_file())
        };
        let program = std::env::var_os("ETCD_BIN").map(PathBuf::from).or_else(in_path)?;

        let output = without_settings(Command::new(&program)).arg("--version").output().expect("etcd runs");
        let minor = String::from_utf8_lossy(&output.stdout).split('.').nth(1).and_then(|minor| minor.parse().ok());
        Some(Self { program, minor: minor.expect("etcd prints its version") })
    }
}

pub struct ClusterMember {
    pub name: String,
    pub data_dir: PathBuf,
    /// The client address without TLS.
    pub client: SocketAddr,
    /// The client URL with mutual TLS.
    pub tls_url: String,
    pub peer_url: String,
    metrics_port: u16,
    /// Additional flags for both programs.
    pub flags: Vec<String>,
    pub etcd_flags: Vec<String>,
    pub ringd_flags: Vec<String>,
    /// The program of the last start.
    pub program: Program,
    pub server: Option<Server>,
    /// The log file of each start.
    logs: Vec<PathBuf>,
}

/// The methods identify members by their position in `members`.
pub struct Cluster {
    pub members: Vec<ClusterMember>,
    pub etcd: &'static InstalledEtcd,
    /// Additional flags for all members and both programs. They override the defaults.
    pub flags: Vec<String>,
    /// With auth, the user and the password for the calls of these methods.
    pub login: Option<(&'static str, &'static str)>,
    /// All members use `ca.crt`, `good.crt` and `good.key`.
    pub certificates: CertificateFiles,
    pub scratch: tempfile::TempDir,
}

/// Processes.
impl Cluster {
    /// Prepares this number of members without starting them. Without etcd, reports that the test is skipped.
    pub fn new(members: usize, flags: &[&str]) -> Option<Self> {
        static ETCD: LazyLock<Option<InstalledEtcd>> = LazyLock::new(InstalledEtcd::find);
        let Some(etcd) = &*ETCD else {
            skip(std::thread::current().name().unwrap_or("a test"), "etcd is not installed");
            return None;
        };

        let mut cluster = Self {
            members: Vec::new(),
            etcd,
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            login: None,
            certificates: CertificateFiles::new(),
            scratch: tempfile::tempdir().expect("a scratch directory"),
        };
        for _ in 0..members {
            cluster.prepare_member();
        }
        Some(cluster)
    }

    /// Prepares a further member, which the cluster doesn't know yet.
    pub fn prepare_member(&mut self) -> usize {
        let name = format!("m{}", self.members.len());
        self.members.push(ClusterMember {
            data_dir: self.scratch.path().join(&name),
            name,
            client: SocketAddr::from(([127, 0, 0, 1], free_port())),
            tls_url: format!("https://127.0.0.1:{}", free_port()),
            peer_url: format!("https://127.0.0.1:{}", free_port()),
            metrics_port: free_port(),
            flags: Vec::new(),
            etcd_flags: Vec::new(),
            ringd_flags: Vec::new(),
            program: Program::Etcd,
            server: None,
            logs: Vec::new(),
        });
        self.members.len() - 1
    }

    /// The value of `--initial-cluster`.
    pub fn initial(&self) -> String {
        self.members.iter().map(|member| format!("{}={}", member.name, member.peer_url)).collect::<Vec<_>>().join(",")
    }

    pub fn command(&self, member: usize, program: Program) -> Command {
        let member = &self.members[member];
        let (path, own_flags) = match program {
            Program::Etcd => (self.etcd.program.clone(), &member.etcd_flags),
            Program::Ringd => (ringd_program(), &member.ringd_flags),
        };

        let mut command = without_settings(Command::new(path));
        command.args(["--name", &member.name, "--data-dir"]).arg(&member.data_dir);
        command.arg(format!("--listen-client-urls={},http://{}", member.tls_url, member.client));
        command.args(["--advertise-client-urls", &member.tls_url]);
        command.args(["--listen-peer-urls", &member.peer_url, "--initial-advertise-peer-urls", &member.peer_url]);
        command.arg(format!("--listen-metrics-urls=http://127.0.0.1:{}", member.metrics_port));
        command.args(["--initial-cluster", &self.initial(), "--snapshot-count=10000"]);
        command.arg(format!("--election-timeout={ELECTION_TIMEOUT}"));

        for prefix in ["--", "--peer-"] {
            command.arg(format!("{prefix}client-cert-auth=true"));
            for (flag, file) in [("cert-file", "good.crt"), ("key-file", "good.key"), ("trusted-ca-file", "ca.crt")] {
                command.arg(format!("{prefix}{flag}={}", self.certificates.text(file)));
            }
        }
        command.args(match self.etcd.minor {
            ..6 => ["--experimental-initial-corrupt-check=true", "--experimental-watch-progress-notify-interval=5s"],
            _ => ["--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s"],
        });
        if program == Program::Etcd {
            // With this flag, 3.4 has the messages of later versions.
            command.arg("--logger=zap");
        } else {
            // Debian's etcd is too old for a trial with auth.
            command.arg("--ringd-allow-old-etcd");
        }

        command.args(&self.flags).args(&member.flags).args(own_flags);
        command
    }

    /// Starts a member without waiting until it serves clients.
    pub fn spawn(&mut self, member: usize, program: Program) {
        let has_data = self.members[member].data_dir.join("member").exists();
        self.spawn_command(member, program, self.command(member, program));

        // Two etcd members that restart at once would wait for each other's hash until a timeout.
        if program == Program::Etcd && has_data {
            wait_until("etcd to serve its peers", || {
                self.server(member).has_exited() || self.log(member).contains("serving peer")
            });
        }
    }

    /// Starts a member with a changed [`Cluster::command`].
    pub fn spawn_command(&mut self, member: usize, program: Program, mut command: Command) {
        let member = &mut self.members[member];
        assert!(member.server.is_none(), "{} is running", member.name);

        let log = self.scratch.path().join(format!("{}-{}-{program:?}.log", member.name, member.logs.len()));
        member.server = Some(Server::spawn_with_log(&mut command, &log).expect("the server starts"));
        member.program = program;
        member.logs.push(log);
    }

    /// Starts a member and waits until it serves clients.
    pub fn start(&mut self, member: usize, program: Program) {
        self.spawn(member, program);
        self.wait_until_served(member);
    }

    /// Starts etcd on all members, and waits until they know each other's client URLs and their common version.
    pub fn bootstrap(&mut self) {
        let members = 0..self.members.len();
        members.clone().for_each(|member| self.spawn(member, Program::Etcd));
        members.clone().for_each(|member| self.wait_until_served(member));

        let version = format!("\"etcdcluster\":\"3.{}.", self.etcd.minor);
        for member in members.clone() {
            wait_until("etcd to agree on its version", || {
                self.try_request(member, "GET", "/version", "").is_some_and(|answer| answer.text().contains(&version))
            });
        }
        members.for_each(|member| self.wait_until_served(member));
    }

    /// Stops a member, and starts `program` in its place.
    pub fn replace(&mut self, member: usize, program: Program) {
        self.stop(member);
        self.start(member, program);
    }

    /// Starts a program that must exit with an error, and returns its log.
    pub fn refused(&mut self, member: usize, program: Program) -> String {
        self.spawn_command(member, program, self.command(member, program));
        assert!(!self.wait_for_exit(member).success(), "{program:?} exited without an error");
        self.log(member)
    }

    /// Stops a member (SIGTERM) and waits until it has exited. etcd first waits for the end of open watches, up to a timeout.
    pub fn stop(&mut self, member: usize) {
        self.server(member).signal(libc::SIGTERM);
        self.wait_for_exit(member);
    }

    /// Kills a member (SIGKILL).
    pub fn kill(&mut self, member: usize) {
        self.members[member].server.take().expect("the member is running").kill();
    }

    pub fn wait_for_exit(&mut self, member: usize) -> ExitStatus {
        self.members[member].server.take().expect("the member is running").wait_for_exit()
    }

    pub fn server(&self, member: usize) -> &Server {
        self.members[member].server.as_ref().expect("the member is running")
    }

    pub fn running(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|&member| self.members[member].server.is_some()).collect()
    }

    /// The log of a member's last start. A running member may not have written its last lines yet.
    pub fn log(&self, member: usize) -> String {
        let file = self.members[member].logs.last().expect("the member has been started");
        String::from_utf8_lossy(&std::fs::read(file).expect("a log file")).into_owned()
    }

    pub fn wait_for_log(&self, member: usize, text: &str) {
        wait_until(&format!("{text:?} in the log of m{member}"), || self.log(member).contains(text));
    }
}

/// Makes one call on a new connection.
pub fn call_at<A: Message + Default>(
    address: SocketAddr,
    method: Method,
    metadata: Metadata<'_>,
    request: &impl Message,
    timeout: Duration,
) -> Result<A, GrpcStatus> {
    let lost = |error: std::io::Error| GrpcStatus { code: "UNAVAILABLE".into(), message: error.to_string() };
    let metadata: Vec<_> = metadata.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();

    let client = GrpcClient::open(&address.to_string()).map_err(lost)?;
    let call = client.begin(method.path(), &metadata).map_err(lost)?;
    call.send(&request.encode_to_vec(), true).map_err(lost)?;

    let has_ended = call.wait(timeout, |_| false, |now| now.ended.is_some());
    if has_ended { call.result() } else { Err(lost(std::io::ErrorKind::TimedOut.into())) }
}

/// Requests.
impl Cluster {
    pub fn client(&self, member: usize) -> GrpcClient {
        GrpcClient::open(&self.members[member].client.to_string()).expect("the member accepts connections")
    }

    /// Makes one call on a new connection, with this metadata instead of [`Cluster::login`].
    pub fn try_call_with<A: Message + Default>(
        &self,
        member: usize,
        method: Method,
        metadata: Metadata<'_>,
        request: &impl Message,
    ) -> Result<A, GrpcStatus> {
        call_at(self.members[member].client, method, metadata, request, CALL_TIMEOUT)
    }

    /// Makes one call of any method on a new connection.
    pub fn try_method<A: Message + Default>(
        &self,
        member: usize,
        method: Method,
        request: &impl Message,
    ) -> Result<A, GrpcStatus> {
        let Some((name, password)) = self.login else { return self.try_call_with(member, method, &[], request) };

        let login = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let login: AuthenticateResponse = self.try_call_with(member, Method::Authenticate, &[], &login)?;
        self.try_call_with(member, method, &[("token", &login.token)], request)
    }

    pub fn try_call<R: ApiRequest>(&self, member: usize, request: &R) -> Result<R::Response, GrpcStatus> {
        self.try_method(member, R::METHOD, request)
    }

    /// Repeats a call of any method until it succeeds.
    pub fn method<A: Message + Default>(&self, member: usize, method: Method, request: &impl Message) -> A {
        let begun = Instant::now();
        wait_for(method.path(), || {
            let result = self.try_method(member, method, request);
            if let Err(error) = &result {
                assert!(!self.server(member).has_exited(), "m{member} has exited");
                assert!(begun.elapsed() < PATIENCE, "{} of m{member} keeps failing: {error}", method.path());
            }
            result.ok()
        })
    }

    /// Repeats a call until it succeeds, so a write may be applied more than once.
    pub fn call<R: ApiRequest>(&self, member: usize, request: &R) -> R::Response {
        self.method(member, R::METHOD, request)
    }

    /// Repeats a write that can succeed only once, until it succeeds or fails with a message that contains `done`.
    pub fn call_once<R: ApiRequest>(&self, member: usize, request: &R, done: &str) {
        wait_until(R::METHOD.path(), || {
            self.try_call(member, request).err().is_none_or(|error| error.message.contains(done))
        });
    }

    /// Puts a key at least once, and returns the revision.
    pub fn put(&self, member: usize, key: &str, value: &str) -> i64 {
        revision(&self.call(member, &put_request(key, value)).header)
    }

    /// Reads a key linearizably.
    pub fn get(&self, member: usize, key: &str) -> Option<String> {
        let found = self.call(member, &range_request(key, "")).kvs.pop()?;
        Some(String::from_utf8(found.value).expect("text"))
    }

    /// Sends an HTTP request with a form. `None` if there is no response.
    pub fn try_request(&self, member: usize, method: &str, path: &str, form: &str) -> Option<HttpResponse> {
        Client::connect(self.members[member].client, CALL_TIMEOUT).ok()?.try_request(method, path, form).ok()
    }

    /// Repeats an HTTP request until it gets a status below 500.
    pub fn request(&self, member: usize, method: &str, path: &str, form: &str) -> HttpResponse {
        wait_for(&format!("{method} {path} of m{member}"), || {
            self.try_request(member, method, path, form).filter(|response| response.status < 500)
        })
    }

    /// Runs a command of ringctl's v3 API over mutual TLS.
    pub fn ctl(&self, member: usize, args: &[&str]) -> Output {
        static RINGCTL: LazyLock<PathBuf> = LazyLock::new(|| build_program("ringctl"));

        let mut command = Command::new(&*RINGCTL);
        command.env_clear().env("ETCDCTL_API", "3").args(["--endpoints", &self.members[member].tls_url]);
        for (flag, file) in [("--cacert", "ca.crt"), ("--cert", "good.crt"), ("--key", "good.key")] {
            command.arg(flag).arg(self.certificates.path(file));
        }
        command.args(["--command-timeout=60s", "--dial-timeout=60s"]).args(args).output().expect("ringctl runs")
    }
}

/// The state of the cluster.
impl Cluster {
    /// Waits until a linearizable read succeeds.
    pub fn wait_until_served(&self, member: usize) {
        self.get(member, "health");
    }

    pub fn status(&self, member: usize) -> StatusResponse {
        self.method(member, Method::Status, &())
    }

    /// The ID of a running member.
    pub fn id(&self, member: usize) -> u64 {
        self.status(member).header.expect("a header").member_id
    }

    /// The members that `asked` knows, ordered by ID.
    pub fn member_list(&self, asked: usize) -> Vec<Member> {
        let mut members = self.method::<MemberListResponse>(asked, Method::MemberList, &()).members;
        members.sort_by_key(|member| member.id);
        members
    }

    /// The value of a metric, NaN if there is none.
    pub fn metric(&self, member: usize, name: &str) -> f64 {
        let client = Client::open(self.members[member].metrics_port);
        let response = client.and_then(|mut client| client.try_request("GET", "/metrics", ""));
        response.map_or(f64::NAN, |response| metric(&response.text(), name))
    }

    /// The stage of a ringd member. `None` if it doesn't respond.
    pub fn stage(&self, member: usize) -> Option<Stage> {
        let stages = [(Stage::Trial, "trial"), (Stage::Differs, "differs"), (Stage::TakenOver, "taken-over")];
        let is_current = |name| self.metric(member, &format!("ringd_replacement_stage{{stage=\"{name}\"}}")) == 1.0;
        stages.into_iter().find_map(|(stage, name)| is_current(name).then_some(stage))
    }

    pub fn wait_for_stage(&self, member: usize, stage: Stage) {
        wait_until(&format!("the stage {stage:?} on m{member}"), || {
            assert!(!self.server(member).has_exited(), "m{member} has exited");
            self.stage(member) == Some(stage)
        });
    }

    /// Waits for a running member that considers itself the leader.
    pub fn leader(&self) -> usize {
        wait_for("a leader", || {
            self.running().into_iter().find(|&member| self.metric(member, "etcd_server_is_leader") == 1.0)
        })
    }

    /// Waits until the member `to` has become the leader. In a trial, a ringd member doesn't stay the leader.
    pub fn move_leader(&self, to: usize) {
        let request = MoveLeaderRequest { target_id: self.id(to) };
        wait_until(&format!("m{to} to lead"), || {
            let leader = self.leader();
            leader == to || self.try_call(leader, &request).is_ok()
        });
    }

    /// Adds a voter with a request to the member `asked`, without starting it. etcd refuses that for five seconds after a
    /// member's start, unless it has `--strict-reconfig-check=false`.
    pub fn add(&mut self, asked: usize) -> usize {
        let member = self.prepare_member();
        self.members[member].flags.push("--initial-cluster-state=existing".to_owned());

        let peer_urls = vec![self.members[member].peer_url.clone()];
        self.call_once(asked, &MemberAddRequest { peer_urls: peer_urls.clone(), is_learner: false }, "already exists");

        // The new member may ask any of them for the list.
        for other in self.running() {
            wait_until("the new member to be known", || {
                self.member_list(other).iter().any(|known| known.peer_urls == peer_urls)
            });
        }
        member
    }

    /// Waits until all running members have the same cluster ID, revision and hash, and all acknowledged writes.
    pub fn wait_until_equal(&self) {
        let state = |member| {
            self.wait_until_served(member);
            let response = self.call(member, &HashKVRequest { revision: 0 });
            let header = response.header.expect("a header");
            (header.cluster_id, header.revision, response.compact_revision.max(0), response.hash)
        };

        let begun = Instant::now();
        wait_until("equal hashes", || {
            let states: Vec<_> = self.running().into_iter().map(state).collect();
            let are_equal = states.iter().all(|state| *state == states[0]);
            assert!(are_equal || begun.elapsed() < PATIENCE, "cluster, revision, compaction, hash: {states:?}");
            are_equal
        });
    }
}

impl Drop for Cluster {
    /// If the test has failed, prints the log before the current one of each member. [`Server`] prints the current one.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }

        for member in &mut self.members {
            if let Some(file) = member.logs.iter().rev().nth(usize::from(member.server.is_some())) {
                let log = std::fs::read_to_string(file).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                let end = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
                eprintln!("=== {} ends with:\n{end}", file.display());
            }
            if let Some(server) = member.server.take() {
                eprintln!("=== {} runs {:?} as process {}", member.name, member.program, server.pid());
            }
        }
    }
}
