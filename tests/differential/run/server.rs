//! One of the two servers that get the same calls.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ringd_messages::v3::*;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::v3::range_request;
use ringd_testkit::{ringd_program, wait_for, wait_until};

use super::call::{Call, Outcome, ROOT, outcome};

pub const PASSWORD: &str = "secret";

const FLAGS: [&str; 2] = ["--auth-token-ttl=9000", "--snapshot-count=300"];

/// A cluster whose last member gets the calls. It has one voter, so no election can change an outcome.
pub struct Server {
    cluster: Cluster,
    client: GrpcClient,
    /// `None` for a user who can't log in.
    tokens: BTreeMap<&'static str, Option<String>>,
}

impl Server {
    pub fn alone(program: &Path) -> Self {
        let mut cluster = Cluster::new(1, &FLAGS).with_elections();
        cluster.nodes[0].program = program.to_owned();
        cluster.restart(0);
        Self::connect(cluster)
    }

    /// A ringd learner beside an etcd, which applies all of its proposals.
    pub fn in_trial(etcd: &Path) -> Self {
        let Self { mut cluster, client, .. } = Self::alone(etcd);
        let learner = cluster.prepare_node();
        let node = &mut cluster.nodes[learner];
        let request = MemberAddRequest { peer_urls: vec![node.peer_url.clone()], is_learner: true };
        client.call(&request).expect("a learner");

        node.program = ringd();
        node.flags.extend(["--ringd-takeover=manual", "--ringd-allow-old-etcd"].map(str::to_owned));
        cluster.spawn(learner, &cluster.initial(&cluster.all()), &["--initial-cluster-state=existing"]);
        Self::connect(cluster)
    }

    fn connect(cluster: Cluster) -> Self {
        Self { client: wait_for_service(&cluster), cluster, tokens: BTreeMap::new() }
    }

    /// The minor number of the reported version.
    pub fn minor(&self) -> u32 {
        let status: StatusResponse = self.client.call_empty(Method::Status, &[]).expect("a status");
        status.version.split('.').nth(1).and_then(|minor| minor.parse().ok()).expect("a version")
    }

    pub fn restart(&mut self, is_crash: bool) {
        let member = self.cluster.nodes.len() - 1;
        self.client.close();
        if is_crash {
            self.cluster.kill(member)
        } else {
            self.cluster.stop(member)
        }

        self.cluster.restart(member);
        self.client = wait_for_service(&self.cluster);
        self.log_out();
    }

    pub fn log_out(&mut self) {
        self.tokens.clear();
    }

    fn metadata(&mut self, user: &'static str) -> Vec<(String, String)> {
        let token = self.tokens.entry(user).or_insert_with(|| self.client.log_in(user, PASSWORD).ok());
        token.iter().map(|token| ("token".to_owned(), token.clone())).collect()
    }

    pub fn open(&mut self, method: Method, user: &'static str) -> GrpcCall {
        let metadata = self.metadata(user);
        self.client.begin(method.path(), &metadata).expect("a stream")
    }

    pub fn start(&mut self, call: &Call) -> GrpcCall {
        let stream = self.open(call.method, call.user);
        stream.send(&call.bytes, true).expect("the request is sent");
        stream
    }

    /// Sends a call of root to the first member, which runs etcd in a trial.
    pub fn call_voter(&mut self, call: &Call) -> Outcome {
        let client = self.cluster.grpc(0);
        let stream = client.begin(call.method.path(), &self.metadata(ROOT)).expect("a stream");
        stream.send(&call.bytes, true).expect("the request is sent");
        outcome(call.method, &stream)
    }
}

pub fn ringd() -> PathBuf {
    std::env::var_os("RINGD_BIN").map_or_else(ringd_program, PathBuf::from)
}

/// Waits until the last member has applied its log, and knows the version of its cluster.
fn wait_for_service(cluster: &Cluster) -> GrpcClient {
    let node = cluster.nodes.last().expect("a member");
    wait_until("the version of the cluster", || {
        assert!(!cluster.server(cluster.nodes.len() - 1).has_exited(), "{} has exited", node.program.display());
        let version = node.try_request("GET", "/version", "").map(|response| response.json()["etcdcluster"].take());
        version.is_some_and(|version| version != "not_decided" && version != "3.0.0")
    });

    wait_for("a linearizable read", || {
        let client = node.grpc();
        client.widen_windows().ok()?;
        let is_unavailable = client.call(&range_request("a", "")).is_err_and(|error| error.code == "UNAVAILABLE");
        (!is_unavailable).then_some(client)
    })
}
