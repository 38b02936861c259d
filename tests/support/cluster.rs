//! Clusters of real processes.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use ringd_messages::v3::MoveLeaderRequest;
use tempfile::TempDir;

use crate::grpc::GrpcClient;
use crate::net::TestNetwork;
use crate::output::log_end;
use crate::{
    Client, Frozen, HttpResponse, Instance, LoopDisk, PATIENCE, Server, metric, ringd_program, scratch,
    scratch_on_disk, wait_for, wait_until,
};

/// [`Cluster::try_request`] gives up after this time, because the member may be paused.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// No delay on a busy machine is as long. This also raises the shortest lease to 15 s, and the request timeout to 25 s.
///
/// A member that starts after the others have elected a leader ignores it for two timeouts, which must be far below [`PATIENCE`].
const NO_ELECTIONS: &str = "--election-timeout=10000";
/// With the check, members can only be added or removed after all have been connected for five seconds.
const NO_RECONFIG_CHECK: &str = "--strict-reconfig-check=false";

/// An [`Instance`] in a cluster, with its process.
pub struct ClusterNode {
    instance: Instance,
    /// The server program: ringd, unless a test sets another one.
    pub program: PathBuf,
    /// Shell commands that run before the server. File systems that they mount are visible to this node only. Needs
    /// [`Cluster::with_network`].
    pub prelude: String,
    pub server: Option<Server>,
    /// Follows `server`, which must be dropped first.
    disk: Option<LoopDisk>,
    /// The log of the last process that has ended.
    ended_log: String,
}

impl ClusterNode {
    /// Stalls the disk until the result is dropped.
    #[must_use]
    pub fn freeze(&self) -> Frozen {
        self.disk.as_ref().expect("a cluster on loop disks").freeze()
    }
}

impl Deref for ClusterNode {
    type Target = Instance;

    fn deref(&self) -> &Instance {
        &self.instance
    }
}

impl DerefMut for ClusterNode {
    fn deref_mut(&mut self) -> &mut Instance {
        &mut self.instance
    }
}

/// The methods identify members by their position in `nodes`.
///
/// By default, a cluster is calm: its members use loopback, have their data in memory, and keep their first leader until that
/// hands over. A test asks for anything else before the start:
///
/// ```no_run
/// # use ringd_testkit::cluster::Cluster;
/// let calm = Cluster::new(3, &[]).started();
/// let for_faults = Cluster::new(3, &[]).with_elections().with_network().on_disk().started();
/// ```
pub struct Cluster {
    pub nodes: Vec<ClusterNode>,
    pub net: TestNetwork,
    /// Flags for all members. They override the defaults, and the flags of a node override them.
    pub flags: Vec<String>,
    has_elections: bool,
    pub scratch: TempDir,
}

/// Preparation.
impl Cluster {
    /// Prepares this number of members without starting them.
    pub fn new(members: usize, flags: &[&str]) -> Self {
        let flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        let net = TestNetwork::loopback();
        Self { nodes: Vec::new(), net, flags, has_elections: false, scratch: scratch() }.with_new_nodes(members)
    }

    /// Gives the members the default election timeout, so that they replace a failed leader, and notice a lost quorum. Also
    /// needed to add a member, which ignores leaders for two timeouts. On a busy machine, an election can then happen at any time.
    pub fn with_elections(mut self) -> Self {
        self.has_elections = true;
        self
    }

    /// Gives each member a network namespace, so that members can be disconnected and have mounts of their own. Needs root.
    pub fn with_network(mut self) -> Self {
        let members = self.nodes.len();
        self.net = TestNetwork::new(members);
        self.with_new_nodes(members)
    }

    /// Puts the data of the members on a disk.
    pub fn on_disk(mut self) -> Self {
        let members = self.nodes.len();
        self.scratch = scratch_on_disk();
        self.with_new_nodes(members)
    }

    /// Gives each member a file system of its own, for [`ClusterNode::freeze`]. Needs root.
    pub fn on_loop_disks(mut self) -> Self {
        for node in &mut self.nodes {
            node.data_dir = node.disk.insert(LoopDisk::new(512 << 20)).mount.join("data");
        }
        self
    }

    fn with_new_nodes(mut self, members: usize) -> Self {
        assert!(self.running().is_empty(), "the cluster has been started");
        self.nodes.clear();
        for _ in 0..members {
            self.prepare_node();
        }
        self
    }

    /// Prepares a further member, which the cluster doesn't know yet.
    pub fn prepare_node(&mut self) -> usize {
        let member = self.nodes.len();
        let name = format!("m{member}");
        let instance = Instance::on_host(&name, &self.scratch.path().join(&name), self.net.address(member));
        let (prelude, server, disk, ended_log) = Default::default();
        self.nodes.push(ClusterNode { instance, program: ringd_program(), prelude, server, disk, ended_log });
        member
    }

    /// Bootstraps a cluster of all members.
    pub fn started(mut self) -> Self {
        self.bootstrap(&self.all());
        self
    }
}

/// Processes.
impl Cluster {
    pub fn all(&self) -> Vec<usize> {
        (0..self.nodes.len()).collect()
    }

    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&member| self.nodes[member].server.is_some()).collect()
    }

    /// The value of `--initial-cluster` for these members.
    pub fn initial(&self, members: &[usize]) -> String {
        let pairs =
            members.iter().map(|&member| format!("{}={}", self.nodes[member].name, self.nodes[member].peer_url));
        pairs.collect::<Vec<_>>().join(",")
    }

    pub fn command(&self, member: usize, initial: &str) -> Command {
        let node = &self.nodes[member];
        let mut command = node.configure(self.net.command(member, &node.prelude, &node.program));
        // The socket files of unix:// URLs are created in the working directory.
        command.current_dir(self.scratch.path());
        command.args(["--initial-cluster", initial, NO_RECONFIG_CHECK]);
        command.args((!self.has_elections).then_some(NO_ELECTIONS)).args(&self.flags).args(&node.flags);
        command
    }

    /// Starts a member without waiting until it serves clients.
    pub fn spawn(&mut self, member: usize, initial: &str, extra: &[&str]) {
        let mut command = self.command(member, initial);
        command.args(extra);
        self.spawn_command(member, command);
    }

    /// Starts a member with a changed [`Cluster::command`].
    pub fn spawn_command(&mut self, member: usize, command: Command) {
        assert!(self.nodes[member].server.is_none(), "m{member} is running");
        self.nodes[member].server = Some(Server::spawn(command));
    }

    /// Bootstraps a cluster of these members, and waits until each serves clients.
    pub fn bootstrap(&mut self, members: &[usize]) {
        let initial = self.initial(members);
        members.iter().for_each(|&member| self.spawn(member, &initial, &[]));
        members.iter().for_each(|&member| self.wait_until_served(member));
    }

    /// Starts a member that has run before. `--initial-cluster` names only this member, because a member with data must
    /// ignore that flag.
    pub fn restart(&mut self, member: usize) {
        let initial = self.initial(&[member]);
        self.spawn(member, &initial, &[]);
    }

    pub fn server(&self, member: usize) -> &Server {
        self.nodes[member].server.as_ref().expect("the member is running")
    }

    /// Sends a signal by its number.
    pub fn signal(&self, member: usize, signal: i32) {
        self.server(member).signal(signal);
    }

    /// Kills a member (SIGKILL).
    pub fn kill(&mut self, member: usize) {
        self.signal(member, 9);
        self.wait_for_exit(member);
    }

    /// Kills a member and deletes its data.
    pub fn destroy(&mut self, member: usize) {
        self.kill(member);
        std::fs::remove_dir_all(&self.nodes[member].data_dir).expect("a data directory");
    }

    /// Stops a member (SIGTERM) and waits until it has exited. A leader hands over first.
    pub fn stop(&mut self, member: usize) {
        self.signal(member, 15);
        self.wait_for_exit(member);
    }

    /// Stops a member of a new cluster, and moves the leadership to a member that has never heard from it. Otherwise the leader would
    /// keep its entries for an election timeout.
    pub fn stop_and_forget(&mut self, member: usize) {
        self.stop(member);
        let successor = self.leader();
        self.move_leader(self.running().into_iter().find(|other| *other != successor).expect("a third member"));
    }

    /// Waits until a member exits. Returns its exit code and its log.
    pub fn wait_for_exit(&mut self, member: usize) -> (Option<i32>, String) {
        let node = &mut self.nodes[member];
        let mut server = node.server.take().expect("the member is running");
        let code = server.wait_for_exit().code();
        node.ended_log = server.stderr();
        (code, node.ended_log.clone())
    }

    /// The log of a member's last start.
    pub fn log(&self, member: usize) -> String {
        let node = &self.nodes[member];
        node.server.as_ref().map_or_else(|| node.ended_log.clone(), Server::stderr)
    }

    /// Waits until the log of a member has a line with this text, and returns the line.
    pub fn wait_for_log(&self, member: usize, text: &str) -> String {
        wait_for(&format!("{text:?} in the log of m{member}"), || {
            self.log(member).lines().find(|line| line.contains(text)).map(str::to_owned)
        })
    }
}

/// Requests.
impl Cluster {
    /// The client address of each member.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address()).collect()
    }

    /// A new gRPC connection to a member.
    pub fn grpc(&self, member: usize) -> GrpcClient {
        self.nodes[member].grpc()
    }

    /// Sends a request to a member. `None` if there is no response.
    pub fn try_request(&self, member: usize, method: &str, path: &str, form: &str) -> Option<HttpResponse> {
        Client::connect(self.nodes[member].address(), REQUEST_TIMEOUT).ok()?.try_request(method, path, form).ok()
    }

    /// Sends a request to a member. Panics if there is no response.
    pub fn request(&self, member: usize, method: &str, path: &str, form: &str) -> HttpResponse {
        let client = Client::connect(self.nodes[member].address(), PATIENCE);
        let response = client.and_then(|mut client| client.try_request(method, path, form));
        response.unwrap_or_else(|error| panic!("{method} {path} of m{member}: no response: {error}"))
    }

    /// Sends a POST request with a JSON body to a member. `None` if there is no response.
    pub fn post_json(&self, member: usize, path: &str, body: &str) -> Option<HttpResponse> {
        Client::connect(self.nodes[member].address(), PATIENCE).ok()?.post_json(path, body).ok()
    }

    /// Adds `member` to the cluster with a request to the member `asked`.
    pub fn add(&self, asked: usize, member: usize) {
        let body = format!("{{\"peerURLs\":[\"{}\"]}}", self.nodes[member].peer_url);
        wait_until("the member to be added", || {
            let response = self.post_json(asked, "/v2/members", &body);
            response.is_some_and(|response| matches!(response.status, 201 | 409))
        });
    }

    /// Removes `member` from the cluster with a request to the member `asked`.
    pub fn remove(&self, asked: usize, member: usize) {
        let id = self.member_id(asked, &self.nodes[member].name).expect("a member");
        wait_until("the member to be removed", || {
            let response = self.try_request(asked, "DELETE", &format!("/v2/members/{id}"), "");
            response.is_some_and(|response| matches!(response.status, 204 | 410))
        });
    }

    /// Makes a member the leader.
    pub fn move_leader(&self, to: usize) {
        let id = self.member_id(to, &self.nodes[to].name).expect("a member");
        let request = MoveLeaderRequest { target_id: u64::from_str_radix(&id, 16).expect("an ID") };
        wait_until(&format!("m{to} to lead"), || {
            let leader = self.leader();
            leader == to || self.grpc(leader).call(&request).is_ok() && self.leader() == to
        });
    }
}

/// The state of the cluster.
impl Cluster {
    /// The value of a metric of a member, NaN if there is none.
    pub fn metric(&self, member: usize, name: &str) -> f64 {
        self.try_request(member, "GET", "/metrics", "").map_or(f64::NAN, |response| metric(&response.text(), name))
    }

    fn can_read(&self, member: usize) -> bool {
        self.try_request(member, "GET", "/v2/keys/?quorum=true", "").is_some_and(|response| response.status == 200)
    }

    /// Waits until a linearizable read succeeds.
    pub fn wait_until_served(&self, member: usize) {
        wait_until(&format!("m{member} to serve"), || {
            assert!(!self.server(member).has_exited(), "m{member} has exited");
            self.can_read(member)
        });
    }

    /// Whether a member considers itself the leader.
    pub fn says_it_leads(&self, member: usize) -> bool {
        self.metric(member, "etcd_server_is_leader") == 1.0
    }

    /// Waits until one of these members considers itself the leader.
    pub fn wait_until_one_leads(&self, members: &[usize]) -> usize {
        wait_for("a leader", || members.iter().copied().find(|&member| self.says_it_leads(member)))
    }

    /// Waits for a member that considers itself the leader and can read with a quorum.
    pub fn leader(&self) -> usize {
        wait_for("a leader", || {
            self.running().into_iter().find(|&member| self.says_it_leads(member) && self.can_read(member))
        })
    }

    /// The number of snapshot files of a member.
    pub fn snapshots(&self, member: usize) -> usize {
        let directory = self.nodes[member].data_dir.join("member/snap");
        let files = std::fs::read_dir(&directory).unwrap_or_else(|e| panic!("{}: {e}", directory.display()));
        let name = |file: std::io::Result<std::fs::DirEntry>| file.expect("a file").file_name();
        files.map(name).filter(|name| name.to_string_lossy().ends_with(".snap")).count()
    }

    /// Waits until all running members have the same v2 keys at the same `X-Etcd-Index`.
    pub fn wait_until_equal(&self) {
        let tree = |member| {
            let response = self.try_request(member, "GET", "/v2/keys/?recursive=true&sorted=true", "")?;
            (response.status == 200).then(|| (response.etcd_index(), response.body))
        };
        let members = self.running();
        wait_until("all members to have the same keys", || {
            let first = tree(members[0]);
            first.is_some() && members.iter().all(|&member| tree(member) == first)
        });
    }

    /// The id of the member with this name, according to the member `asked`.
    pub fn member_id(&self, asked: usize, name: &str) -> Option<String> {
        let members = self.try_request(asked, "GET", "/v2/members", "")?.json();
        let found = members["members"].as_array()?.iter().find(|member| member["name"] == name)?;
        Some(found["id"].as_str()?.to_owned())
    }
}

impl Drop for Cluster {
    /// If the test has failed, prints the logs of ended processes. [`Server`] prints those of the running ones.
    fn drop(&mut self) {
        for node in self.nodes.iter().filter(|_| std::thread::panicking()) {
            if !node.ended_log.is_empty() {
                eprintln!("the log of an ended process of {} ends with:\n{}", node.name, log_end(&node.ended_log));
            }
            if let Some(server) = &node.server {
                eprintln!("{} runs {} as process {}", node.name, node.program.display(), server.pid());
            }
        }
    }
}

/// The other two members of a cluster of three.
pub fn others(member: usize) -> [usize; 2] {
    [(member + 1) % 3, (member + 2) % 3]
}
