//! Clusters of real processes.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::net::TestNetwork;
use crate::server::MemberFlags;
use crate::{Client, HttpResponse, PATIENCE, Server, free_port, metric, ringd_program, wait_for, wait_until};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

pub struct ClusterNode {
    pub name: String,
    /// The server program: ringd, unless a test sets another one.
    pub program: PathBuf,
    pub client: SocketAddr,
    pub peer_url: String,
    /// The URL on which the node listens for other members, if that isn't `peer_url`.
    pub listen_peer: Option<String>,
    /// Shell commands that run before the server. File systems that they mount are visible to this node only. Needs
    /// network namespaces.
    pub prelude: String,
    pub data_dir: PathBuf,
    pub server: Option<Server>,
}

/// The methods identify members by their position in `nodes`.
pub struct Cluster {
    pub net: TestNetwork,
    pub nodes: Vec<ClusterNode>,
    pub flags: Vec<String>,
    pub scratch: tempfile::TempDir,
}

impl Cluster {
    /// Prepares this number of members without starting them.
    pub fn new(members: usize, flags: &[&str]) -> Self {
        let net = TestNetwork::new(members);
        let scratch = tempfile::tempdir().expect("a scratch directory");
        let nodes = (0..members)
            .map(|member| {
                let ip = net.address(member);
                ClusterNode {
                    name: format!("m{member}"),
                    program: ringd_program(),
                    client: SocketAddr::new(ip, free_port()),
                    peer_url: format!("http://{}", SocketAddr::new(ip, free_port())),
                    listen_peer: None,
                    prelude: String::new(),
                    data_dir: scratch.path().join(format!("m{member}")),
                    server: None,
                }
            })
            .collect();
        Self { net, nodes, flags: flags.iter().map(|&flag| flag.to_owned()).collect(), scratch }
    }

    /// The value of `--initial-cluster` for these members.
    pub fn initial(&self, members: &[usize]) -> String {
        let pairs =
            members.iter().map(|&member| format!("{}={}", self.nodes[member].name, self.nodes[member].peer_url));
        pairs.collect::<Vec<_>>().join(",")
    }

    /// Starts a member without waiting until it serves clients.
    pub fn spawn(&mut self, member: usize, initial: &str, extra: &[&str]) {
        let node = &self.nodes[member];
        let flags = MemberFlags {
            name: &node.name,
            data_dir: &node.data_dir,
            client_url: &format!("http://{}", node.client),
            peer_url: &node.peer_url,
            listen_peer: node.listen_peer.as_deref(),
        };
        let mut command = flags.apply(self.net.command(member, &node.prelude, &node.program));
        // The socket files of unix:// URLs are created in the working directory.
        command.current_dir(self.scratch.path());
        command.args(["--initial-cluster", initial]).args(&self.flags).args(extra);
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

    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&member| self.nodes[member].server.is_some()).collect()
    }

    /// The log of a member since its last start.
    pub fn log(&self, member: usize) -> String {
        self.nodes[member].server.as_ref().map(Server::stderr).unwrap_or_default()
    }

    /// Sends a request to a member. `None` if there is no response.
    pub fn try_request(&self, member: usize, method: &str, path: &str, form: &str) -> Option<HttpResponse> {
        Client::connect(self.nodes[member].client, REQUEST_TIMEOUT).ok()?.try_request(method, path, form).ok()
    }

    /// Sends a request to a member. Panics if there is no response.
    pub fn request(&self, member: usize, method: &str, path: &str, form: &str) -> HttpResponse {
        let response = self.try_request(member, method, path, form);
        response.unwrap_or_else(|| panic!("{method} {path} of m{member}: no response: {}", self.log(member)))
    }

    /// Sends a POST request with a JSON body to a member. `None` if there is no response.
    pub fn post_json(&self, member: usize, path: &str, body: &str) -> Option<HttpResponse> {
        Client::connect(self.nodes[member].client, PATIENCE).ok()?.post_json(path, body).ok()
    }

    /// Adds `member` to the cluster with a request to the member `asked`. Retries, because by default the cluster
    /// refuses the request until its members have been connected for some seconds.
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

    /// The value of a metric of a member, NaN if there is none.
    pub fn metric(&self, member: usize, name: &str) -> f64 {
        self.try_request(member, "GET", "/metrics", "").map_or(f64::NAN, |response| metric(&response.text(), name))
    }

    pub fn wait_until_served(&self, member: usize) {
        let begun = Instant::now();
        wait_for(&format!("m{member} to serve"), || {
            let response = self.try_request(member, "GET", "/v2/keys/?quorum=true", "");
            // Fails before `wait_for` does, to show the logs.
            if begun.elapsed() > PATIENCE - REQUEST_TIMEOUT {
                let logs = self.running().into_iter().map(|member| format!("m{member}: {}", self.log(member)));
                panic!("m{member} does not serve: {response:?}\n{}", logs.collect::<Vec<_>>().join("\n"));
            }
            response.filter(|response| response.status == 200)
        });
    }

    /// Whether a member considers itself the leader.
    pub fn says_it_leads(&self, member: usize) -> bool {
        let stats = self.try_request(member, "GET", "/v2/stats/self", "");
        stats.is_some_and(|response| response.status == 200 && response.json()["state"] == "StateLeader")
    }

    /// Waits for a member that considers itself the leader and can read with a quorum.
    pub fn leader(&self) -> usize {
        let can_read = |member| self.try_request(member, "GET", "/v2/keys/?quorum=true", "");
        wait_for("a leader", || {
            self.running().into_iter().find(|&member| {
                self.says_it_leads(member) && can_read(member).is_some_and(|response| response.status == 200)
            })
        })
    }

    /// The number of snapshot files of a member.
    pub fn snapshots(&self, member: usize) -> usize {
        let directory = self.nodes[member].data_dir.join("member/snap");
        let files = std::fs::read_dir(&directory).unwrap_or_else(|e| panic!("{}: {e}", directory.display()));
        let name = |file: std::io::Result<std::fs::DirEntry>| file.expect("a file").file_name();
        files.map(name).filter(|name| name.to_string_lossy().ends_with(".snap")).count()
    }

    /// Kills a member (SIGKILL).
    pub fn kill(&mut self, member: usize) {
        self.nodes[member].server.take().expect("the member is running").kill();
    }

    /// Kills a member and deletes its data.
    pub fn destroy(&mut self, member: usize) {
        self.kill(member);
        std::fs::remove_dir_all(&self.nodes[member].data_dir).expect("a data directory");
    }

    /// Stops a member (SIGTERM) and waits until it has exited.
    pub fn stop(&mut self, member: usize) {
        let mut server = self.nodes[member].server.take().expect("the member is running");
        server.signal(15);
        server.wait_for_exit();
    }

    /// Waits until a member exits by itself. Returns its exit code and its log.
    pub fn wait_for_exit(&mut self, member: usize) -> (Option<i32>, String) {
        let mut server = self.nodes[member].server.take().expect("the member is running");
        (server.wait_for_exit().code(), server.stderr())
    }

    /// Sends a signal by its number.
    pub fn signal(&self, member: usize, signal: i32) {
        self.nodes[member].server.as_ref().expect("the member is running").signal(signal);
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
