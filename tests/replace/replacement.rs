//! A cluster on loopback in which each member runs etcd or ringd, with the same flags and directory.
//!
//! The flags are those of kubeadm, with mutual TLS. Each member has a second client URL without TLS for the clients of the tests.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use prost::Message;
use ringd_messages::v3::*;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::disk::text;
use ringd_testkit::grpc::{GrpcClient, GrpcStatus};
use ringd_testkit::v3::{ApiRequest, Metadata, put_request, range_request, revision};
use ringd_testkit::{
    HttpResponse, PATIENCE, build_program, free_port, program_in_path, ringd_program, wait_for, wait_until,
    without_settings,
};

/// The default election timeout in milliseconds. It is long, so that a stalled etcd causes no election.
const ELECTION_TIMEOUT: u32 = 5000;
/// The time after which a call counts as failed. A member drops requests silently when the leader changes.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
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
    fn find() -> Self {
        let program = std::env::var_os("ETCD_BIN").map_or_else(|| program_in_path("etcd"), PathBuf::from);
        let output = without_settings(Command::new(&program)).arg("--version").output().expect("etcd runs");
        let minor = String::from_utf8_lossy(&output.stdout).split('.').nth(1).and_then(|minor| minor.parse().ok());
        Self { program, minor: minor.expect("etcd prints its version") }
    }
}

/// What a member has in addition to its node in the [`Cluster`].
pub struct ReplacedMember {
    /// The client URL with mutual TLS.
    pub tls_url: String,
    metrics_port: u16,
    pub etcd_flags: Vec<String>,
    pub ringd_flags: Vec<String>,
    /// The program of the last start.
    pub program: Program,
}

/// A [`Cluster`] whose members change between etcd and ringd. Its own methods use the v3 API, because etcd may have no other.
pub struct Replacement {
    cluster: Cluster,
    pub members: Vec<ReplacedMember>,
    pub etcd: &'static InstalledEtcd,
    /// The program for [`Program::Ringd`].
    pub ringd: PathBuf,
    /// With auth, the user and the password for the calls of these methods.
    pub login: Option<(&'static str, &'static str)>,
    /// Whether both programs get `RINGD_TAKEOVER=manual`.
    pub is_manual: bool,
    /// All members use `ca.crt`, `good.crt` and `good.key`.
    pub certificates: CertificateFiles,
}

impl Deref for Replacement {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Replacement {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

/// Processes.
impl Replacement {
    /// Prepares this number of members without starting them. `flags` are for both programs.
    pub fn new(members: usize, flags: &[&str]) -> Self {
        static ETCD: LazyLock<InstalledEtcd> = LazyLock::new(InstalledEtcd::find);

        let timeout = format!("--election-timeout={ELECTION_TIMEOUT}");
        let common = [&timeout, "--strict-reconfig-check=true", "--snapshot-count=10000"];
        let cluster = Cluster::new(0, &[&common, flags].concat()).with_elections();
        let mut replacement = Self {
            cluster,
            members: Vec::new(),
            etcd: &ETCD,
            ringd: ringd_program(),
            login: None,
            is_manual: false,
            certificates: CertificateFiles::new(),
        };
        for _ in 0..members {
            replacement.prepare_member();
        }
        replacement
    }

    /// Prepares a further member, which the cluster doesn't know yet.
    pub fn prepare_member(&mut self) -> usize {
        let member = self.prepare_node();
        self.nodes[member].use_https_for_peers();
        self.members.push(ReplacedMember {
            tls_url: format!("https://127.0.0.1:{}", free_port()),
            metrics_port: free_port(),
            etcd_flags: Vec::new(),
            ringd_flags: Vec::new(),
            program: Program::Etcd,
        });
        member
    }

    pub fn command_of(&mut self, member: usize, program: Program) -> Command {
        let own = &self.members[member];
        let (path, own_flags) = match program {
            Program::Etcd => (self.etcd.program.clone(), &own.etcd_flags),
            Program::Ringd => (self.ringd.clone(), &own.ringd_flags),
        };
        self.cluster.nodes[member].program = path;

        let mut command = self.command(member, &self.initial(&self.all()));
        command.arg(format!("--listen-client-urls={},{}", own.tls_url, self.nodes[member].client_url()));
        command.args(["--advertise-client-urls", &own.tls_url]);
        command.arg(format!("--listen-metrics-urls=http://127.0.0.1:{}", own.metrics_port));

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

        command.args(own_flags).envs(self.is_manual.then_some(("RINGD_TAKEOVER", "manual")));
        command
    }

    /// Starts a member without waiting until it serves clients.
    pub fn launch(&mut self, member: usize, program: Program) {
        let has_data = self.nodes[member].data_dir.join("member").exists();
        let command = self.command_of(member, program);
        self.spawn_command(member, command);
        self.members[member].program = program;

        // Two etcd members that restart at once would wait for each other's hash until a timeout.
        if program == Program::Etcd && has_data {
            wait_until("etcd to serve its peers", || {
                self.server(member).has_exited() || self.log(member).contains("serving peer")
            });
        }
    }

    /// Starts a member and waits until it serves clients.
    pub fn start(&mut self, member: usize, program: Program) {
        self.launch(member, program);
        self.wait_for_reads(member);
    }

    /// Starts etcd on all members, and waits until they know each other's client URLs and their common version.
    pub fn start_etcd(&mut self) {
        let members = 0..self.members.len();
        members.clone().for_each(|member| self.launch(member, Program::Etcd));
        members.clone().for_each(|member| self.wait_for_reads(member));

        let version = format!("\"etcdcluster\":\"3.{}.", self.etcd.minor);
        for member in members.clone() {
            wait_until("etcd to agree on its version", || {
                self.try_request(member, "GET", "/version", "").is_some_and(|answer| answer.text().contains(&version))
            });
        }
        members.for_each(|member| self.wait_for_reads(member));
    }

    /// Stops a member, and starts `program` in its place. etcd first waits for the end of open watches, up to a timeout.
    pub fn replace(&mut self, member: usize, program: Program) {
        self.stop(member);
        self.start(member, program);
    }

    /// Starts a program that must exit with an error, and returns its log.
    pub fn refused(&mut self, member: usize, program: Program) -> String {
        self.launch(member, program);
        let (code, log) = self.wait_for_exit(member);
        assert_ne!(code, Some(0), "{program:?} exited without an error");
        log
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
impl Replacement {
    /// Makes one call on a new connection, with this metadata instead of [`Replacement::login`].
    pub fn try_call_with<A: Message + Default>(
        &self,
        member: usize,
        method: Method,
        metadata: Metadata<'_>,
        request: &impl Message,
    ) -> Result<A, GrpcStatus> {
        call_at(self.nodes[member].address(), method, metadata, request, CALL_TIMEOUT)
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

    /// Adds a role whose permissions etcd sorts by an order that depends on its version of Go.
    pub fn add_role_with_many_permissions(&self) {
        self.call_once(0, &AuthRoleAddRequest { name: "many".to_owned() }, "already exists");
        for number in 0..30 {
            let (key, range_end) = (vec![b'a' + number % 3], vec![b'z', number * 7 % 30]);
            let perm = Some(Permission { perm_type: PermissionType::Read.into(), key, range_end });
            self.call(0, &AuthRoleGrantPermissionRequest { name: "many".to_owned(), perm });
        }
    }

    /// Repeats an HTTP request until it gets a status below 500.
    pub fn insist(&self, member: usize, method: &str, path: &str, form: &str) -> HttpResponse {
        wait_for(&format!("{method} {path} of m{member}"), || {
            self.try_request(member, method, path, form).filter(|response| response.status < 500)
        })
    }

    /// Runs a command of ringctl's v3 API over mutual TLS.
    pub fn ctl(&self, member: usize, args: &[&str]) -> Output {
        let mut command = Command::new(build_program("ringctl"));
        command.env_clear().env("ETCDCTL_API", "3").args(["--endpoints", &self.members[member].tls_url]);
        for (flag, file) in [("--cacert", "ca.crt"), ("--cert", "good.crt"), ("--key", "good.key")] {
            command.arg(flag).arg(self.certificates.path(file));
        }
        command.args(["--command-timeout=60s", "--dial-timeout=60s"]).args(args).output().expect("ringctl runs")
    }

    /// Runs `snapshot save` on a member that has all acknowledged writes, and returns the file.
    pub fn save_snapshot(&self, member: usize) -> PathBuf {
        self.wait_for_reads(member);
        let path = self.scratch.path().join(format!("m{member}.db"));
        let user = self.login.map(|(name, password)| format!("--user={name}:{password}"));
        let args: Vec<_> = ["snapshot", "save", text(&path)].into_iter().chain(user.as_deref()).collect();

        let output = self.ctl(member, &args);
        assert!(output.status.success(), "{output:?}");
        path
    }

    /// Repeats `ringctl takeover` until it succeeds or fails with this text, because members need a moment to connect.
    pub fn take_over(&self, member: usize, args: &[&str], expected: Result<&str, &str>) {
        let (begun, Ok(part) | Err(part)) = (Instant::now(), expected);
        wait_until(part, || {
            let output = self.ctl(member, &[&["takeover"], args].concat());
            let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            let is_expected = output.status.success() == expected.is_ok() && text.contains(part);
            assert!(is_expected || begun.elapsed() < PATIENCE, "{expected:?}: {text}");
            is_expected
        });
    }
}

/// The state of the cluster.
impl Replacement {
    /// Waits until a linearizable read succeeds.
    pub fn wait_for_reads(&self, member: usize) {
        self.get(member, "health");
    }

    pub fn status(&self, member: usize) -> StatusResponse {
        self.method(member, Method::Status, &())
    }

    /// The version of a member without a suffix such as `-alpha.0`.
    pub fn release(&self, member: usize) -> String {
        self.status(member).version.split('-').take(1).collect()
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
    pub fn claimed_leader(&self) -> usize {
        self.wait_until_one_leads(&self.running())
    }

    /// Waits until the member `to` has become the leader. Beside etcd, a ringd member doesn't stay the leader.
    pub fn hand_over_to(&self, to: usize) {
        let request = MoveLeaderRequest { target_id: self.id(to) };
        wait_until(&format!("m{to} to lead"), || {
            let leader = self.claimed_leader();
            leader == to || self.try_call(leader, &request).is_ok()
        });
    }

    /// Adds a voter with a request to the member `asked`, without starting it. etcd refuses that for five seconds after a
    /// member's start, unless it has `--strict-reconfig-check=false`.
    pub fn add_voter(&mut self, asked: usize) -> usize {
        self.add_as(asked, false)
    }

    /// Like [`Self::add_voter`], for a learner.
    pub fn add_learner(&mut self, asked: usize) -> usize {
        self.add_as(asked, true)
    }

    fn add_as(&mut self, asked: usize, is_learner: bool) -> usize {
        let member = self.prepare_member();
        self.nodes[member].flags.push("--initial-cluster-state=existing".to_owned());

        let peer_urls = vec![self.nodes[member].peer_url.clone()];
        self.call_once(asked, &MemberAddRequest { peer_urls: peer_urls.clone(), is_learner }, "already exists");

        // The new member may ask any of them for the list.
        for other in self.running() {
            wait_until("the new member to be known", || {
                self.member_list(other).iter().any(|known| known.peer_urls == peer_urls)
            });
        }
        member
    }

    /// Waits until all running members have the same cluster ID, revision and hash, and all acknowledged writes.
    pub fn wait_for_equal_hashes(&self) {
        let state = |member| {
            self.wait_for_reads(member);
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
