//! `ringctl` and all proxies at a member that can't serve.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::LazyLock;

use ringd_messages::v3::*;
use ringd_testkit::cluster::{Cluster, ClusterNode};
use ringd_testkit::v3::{put_request, range_request, txn_request, watch_request};
use ringd_testkit::{Client, Instance, PATIENCE, Server, build_program, free_port, wait_for, wait_until};

use super::common::{open, proxy};

const SIGKILL: i32 = 9;
const SIGSTOP: i32 = 19;
static RINGCTL: LazyLock<PathBuf> = LazyLock::new(|| build_program("ringctl"));

fn gateway(port: u16, endpoints: &str) -> Server {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringd"));
    command.args(["gateway", "start", "--listen-addr", &format!("127.0.0.1:{port}"), "--endpoints", endpoints]);
    let server = Server::spawn(command);
    server.wait_for_log("ready to proxy client requests to");
    server
}

/// Starts members that receive the messages of other members through relays. Returns the relay of each member, too.
fn start_with_relays(cluster: Cluster) -> (Cluster, Vec<Server>) {
    let mut cluster = cluster.with_elections();
    let add_relay = |node: &mut ClusterNode| {
        let listen = node.listen_peer.insert(format!("http://127.0.0.1:{}", free_port())).clone();
        gateway(node.peer_port, &listen)
    };
    let relays = cluster.nodes.iter_mut().map(add_relay).collect();
    (cluster.started(), relays)
}

/// A command of ringctl with time limits for a busy machine.
fn ringctl(api: &str, endpoints: &str, args: &[&str]) -> Command {
    let limits = match api {
        "2" => ["--timeout=20s", "--total-timeout=60s"],
        _ => ["--dial-timeout=20s", "--command-timeout=60s"],
    };
    let mut command = Command::new(&*RINGCTL);
    command.env_clear().env("ETCDCTL_API", api).stdin(Stdio::null());
    command.args(["--endpoints", endpoints]).args(limits).args(args);
    command
}

fn run(api: &str, endpoints: &str, args: &[&str]) -> Output {
    ringctl(api, endpoints, args).output().expect("ringctl runs")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A running `ringctl watch`.
struct Watcher {
    process: std::process::Child,
    output: PathBuf,
}

impl Watcher {
    fn start(mut command: Command, output: PathBuf) -> Self {
        let process = command.stdout(File::create(&output).expect("a scratch file")).spawn().expect("ringctl starts");
        Self { process, output }
    }

    fn wait_for(&self, value: &str) {
        let has_value = || std::fs::read_to_string(&self.output).is_ok_and(|events| events.contains(value));
        wait_until(&format!("{value:?} in {}", self.output.display()), has_value);
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        // The process may have exited before.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Writes the key `k` in both APIs. Returns the index and the revision.
fn write(member: &Instance, value: &str) -> (u64, i64) {
    let index = wait_for("a write of the v2 API", || {
        let response = member.try_request("PUT", "/v2/keys/k", &format!("value={value}"))?;
        (response.status < 300).then(|| response.etcd_index())
    });
    let client = member.grpc();
    (index, wait_for("a write of the v3 API", || client.call(&put_request("k", value)).ok()?.header).revision)
}

fn health(address: &str, path: &str) -> u16 {
    let client = Client::connect(address.parse().expect("an address"), PATIENCE);
    client.expect("a connection").request("GET", path, "").status
}

/// Connects all kinds of clients to one of three members, lets `fail` disable that member or its relay, and expects that they
/// continue. The result of `fail` is kept until then.
fn clients_leave_a_member<T>(cluster: Cluster, fail: impl FnOnce(&ClusterNode, &Server) -> T) {
    let (cluster, relays) = start_with_relays(cluster);
    let (scratch, mut members) = (&cluster.scratch, cluster.nodes.iter().zip(&relays).collect::<Vec<_>>());
    let (index, revision) = write(members[0].0, "before");

    // The v2 proxy chooses at random. The other clients begin with the same member.
    let v2_proxy = Instance::named("proxy", scratch.path());
    let _v2_proxy = v2_proxy.ringd(&["--proxy=on", &format!("--initial-cluster=m0={}", members[0].0.peer_url)]);
    let name_at = |client: &mut Client| {
        let response =
            client.try_request("GET", "/v2/stats/self", "").ok().filter(|response| response.status == 200)?;
        response.json()["name"].as_str().map(str::to_owned)
    };
    let name = wait_for("the v2 proxy", || name_at(&mut Client::open(v2_proxy.client_port).ok()?));
    members.sort_by_key(|(member, _)| member.name != name);
    let instances: Vec<&Instance> = members.iter().map(|(member, _)| &***member).collect();
    let endpoints = instances.iter().map(|instance| instance.client_url()).collect::<Vec<_>>().join(",");

    let gateway_port = free_port();
    let _gateway = gateway(gateway_port, &endpoints);
    let mut connection = wait_for("a connection through the gateway", || {
        let mut client = Client::open(gateway_port).ok()?;
        (name_at(&mut client)? == name).then_some(client)
    });
    let (_grpc_proxy, address) = proxy(&instances, &[]);
    let proxied = open(&address);
    let watch = proxied.watch(&[], WatchCreateRequest { start_revision: revision, ..watch_request("k", "") });
    let (after_index, from_revision) = (format!("--after-index={}", index - 1), format!("--rev={revision}"));
    let v2_watch = ["--no-sync", "watch", "--forever", &after_index, "/k"];
    let watchers = [
        Watcher::start(ringctl("2", &endpoints, &v2_watch), scratch.path().join("v2")),
        Watcher::start(ringctl("2", &v2_proxy.client_url(), &v2_watch), scratch.path().join("v2-proxy")),
        Watcher::start(ringctl("3", &endpoints, &["watch", &from_revision, "k"]), scratch.path().join("v3")),
    ];
    watchers.iter().for_each(|watcher| watcher.wait_for("before"));

    let _fault = fail(members[0].0, members[0].1);
    write(members[1].0, "after");
    watchers.iter().for_each(|watcher| watcher.wait_for("after"));
    watch.find_response(|response| response.events.iter().flat_map(|event| &event.kv).any(|kv| kv.value == b"after"));
    assert!(connection.is_closed());

    // Each of these steps can be interrupted by an election.
    wait_until("a write through the gRPC proxy", || proxied.call(&put_request("other", "1")).is_ok());
    wait_until("a healthy gRPC proxy", || health(&address, "/proxy/health") == 200);
    wait_until("a write through the v2 proxy", || v2_proxy.request("PUT", "/v2/keys/other", "value=1").status < 300);
    wait_until("only other members behind the gateway", || {
        (0..3)
            .all(|_| name_at(&mut Client::open(gateway_port).expect("a connection")).is_some_and(|found| found != name))
    });
    for (api, args) in [("2", &["get", "/k"][..]), ("2", &["--no-sync", "get", "/k"]), ("3", &["get", "k"])] {
        wait_until(&format!("{args:?}"), || text(&run(api, &endpoints, args).stdout).ends_with("after\n"));
    }
    wait_until("a write of ringctl", || run("3", &endpoints, &["put", "other", "2"]).status.success());
    let file = scratch.path().join("snapshot.db");
    wait_until("a snapshot without a warning", || {
        let output = run("3", &endpoints, &["snapshot", "save", &file.display().to_string()]);
        output.status.success() && output.stderr.is_empty()
    });
    assert!(text(&std::fs::read(&file).expect("the snapshot")).contains("after"));
}

#[test]
fn clients_and_proxies_leave_an_isolated_member() {
    clients_leave_a_member(Cluster::new(3, &[]), |member, relay| {
        relay.signal(SIGKILL);
        wait_until("the loss of the leader", || member.request("GET", "/health", "").text().contains("NO LEADER"));
    });
}

#[test]
fn clients_and_proxies_leave_a_paused_member() {
    clients_leave_a_member(Cluster::new(3, &[]), |member, _| {
        member.server.as_ref().expect("the member runs").signal(SIGSTOP);
    });
}

#[test]
fn clients_and_proxies_leave_a_member_with_a_frozen_disk() {
    clients_leave_a_member(Cluster::new(3, &[]).on_loop_disks(), |member, _| member.freeze());
}

#[test]
fn without_a_quorum_local_reads_work_and_snapshots_explain_themselves() {
    let mut cluster = Cluster::new(2, &[]).with_elections().started();
    write(&cluster.nodes[1], "local");
    let own = cluster.nodes[1].client_url();
    let both = format!("{},{own}", cluster.nodes[0].client_url());
    let (_proxy, address) = proxy(&[&cluster.nodes[0], &cluster.nodes[1]], &[]);
    cluster.kill(0);
    wait_until("the loss of the leader", || cluster.request(1, "GET", "/health", "").text().contains("NO LEADER"));

    for endpoints in [&own, &both, &address] {
        for args in [&["get", "--consistency=s", "k"][..], &["member", "list"]] {
            let output = run("3", endpoints, args);
            assert!(output.status.success() && !output.stdout.is_empty(), "{endpoints} {args:?}: {output:?}");
        }
    }
    assert_eq!(text(&run("2", &both, &["get", "/k"]).stdout), "local\n");
    assert_eq!(["/health", "/proxy/health", "/proxy/metrics"].map(|path| health(&address, path)), [503, 503, 200]);

    let file = cluster.scratch.path().join("snapshot.db").display().to_string();
    let output = run("3", &both, &["snapshot", "save", &file]);
    assert!(output.status.success() && text(&output.stderr).contains(&format!("{own} has no leader")), "{output:?}");

    // After a restart, the member serves no calls.
    cluster.kill(1);
    cluster.restart(1);
    wait_until("the advice", || {
        let output = ringctl("3", &own, &["--command-timeout=2s", "snapshot", "save", &file]).output();
        let output = output.expect("ringctl runs");
        assert!(!output.status.success(), "{output:?}");
        text(&output.stderr).contains("ringctl backup")
    });
}

#[test]
fn only_transactions_of_serializable_reads_are_answered_without_a_quorum() {
    let mut cluster = Cluster::new(2, &[]).with_elections().started();
    let client = cluster.nodes[0].grpc();
    wait_until("a write", || client.call(&put_request("a", "1")).is_ok());
    cluster.kill(1);

    let read = |serializable| RequestOpKind::RequestRange(RangeRequest { serializable, ..range_request("a", "") });
    let response = client.call(&txn_request([read(true), read(true)])).expect("no quorum is needed");
    assert_eq!(response.responses.len(), 2);

    let in_failure = TxnRequest { failure: txn_request([read(false)]).success, ..txn_request([read(true)]) };
    let nested = txn_request([RequestOpKind::RequestTxn(txn_request([read(false)]))]);
    let calls = [txn_request([read(true), read(false)]), in_failure, nested, txn_request([])]
        .map(|txn| client.start(Method::Txn, &[], &txn, true));
    assert!(calls.iter().all(|call| call.status().code == "UNAVAILABLE"));
}
