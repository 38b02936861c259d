//! Members that find each other by the token of a discovery service, which may be ringd or etcd, or by SRV records.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_testkit::{Instance, Server, etcd_program, free_port, scratch, wait_until};
use serde_json::{Value, json};

use super::dns::NameServer;

/// A running discovery service.
struct DiscoveryService {
    instance: Instance,
    _server: Server,
}

impl DiscoveryService {
    fn ringd(scratch: &Path) -> Self {
        let instance = Instance::named("service", scratch);
        let server = instance.ringd(&["--initial-cluster", &format!("service={}", instance.peer_url)]);
        instance.wait_until_served(&server);
        Self { instance, _server: server }
    }

    fn etcd(scratch: &Path) -> Self {
        let program = etcd_program();
        let instance = Instance::named("service", scratch);
        let server = instance.etcd(&program, &["--initial-cluster", &format!("service={}", instance.peer_url)]);
        instance.wait_until_served(&server);
        Self { instance, _server: server }
    }

    /// Creates a token for a cluster of `size` members.
    fn token(&self, name: &str, size: &str) -> String {
        let path = format!("/v2/keys/_etcd/registry/{name}");
        let made = self.instance.request("PUT", &format!("{path}/_config/size"), &format!("value={size}"));
        assert_eq!(made.status, 201, "{made:?}");
        format!("{}{path}", self.instance.client_url())
    }
}

/// Waits until the server exits with this code and returns its log.
fn wait_for_exit(mut server: Server, code: i32) -> String {
    assert_eq!(server.wait_for_exit().code(), Some(code), "{}", server.stderr());
    server.stderr()
}

fn check_discovery(service: &DiscoveryService, scratch: &Path) {
    let token = service.token("three", "3");
    let instances: Vec<Instance> = ["a", "b", "c"].iter().map(|name| Instance::named(name, scratch)).collect();
    let mut servers: Vec<Server> = instances.iter().map(|instance| instance.ringd(&["--discovery", &token])).collect();
    for (instance, server) in instances.iter().zip(&servers) {
        instance.wait_until_served(server);
        assert!(server.stderr().contains("discovery: found self "), "{}", server.stderr());
        assert!(server.stderr().contains("discovery: found 3 needed peer(s)"), "{}", server.stderr());
    }
    assert_eq!(instances[0].request("PUT", "/v2/keys/a", "value=1").status, 201);
    assert_eq!(instances[2].request("GET", "/v2/keys/a?quorum=true", "").json()["node"]["value"], "1");
    let members = instances[1].request("GET", "/v2/members", "").json();
    let ids: Vec<&str> =
        members["members"].as_array().expect("a list").iter().filter_map(|m| m["id"].as_str()).collect();
    let listed = service.instance.request("GET", "/v2/keys/_etcd/registry/three", "").json();
    let registered = listed["node"]["nodes"].as_array().expect("a list");
    assert_eq!(registered.len(), 3);
    for node in registered {
        let id = node["key"].as_str().expect("a key").rsplit('/').next().expect("a name");
        assert!(ids.contains(&id), "{id} is not one of {ids:?}");
    }

    // A fourth member becomes a proxy, also after a restart without discovery flags.
    let late = Instance::named("late", scratch);
    let server = late.ringd(&["--discovery", &token]);
    late.wait_until_served(&server);
    assert!(server.stderr().contains("discovery cluster full, falling back to proxy"), "{}", server.stderr());
    assert_eq!(late.request("GET", "/v2/keys/a", "").json()["node"]["value"], "1");
    assert!(!late.data_dir.join("member").exists(), "a proxy has no log");
    server.kill();
    let server = late.ringd(&[]);
    late.wait_until_served(&server);
    assert!(server.stderr().contains("from cluster file"), "{}", server.stderr());
    assert_eq!(late.request("GET", "/v2/keys/a", "").json()["node"]["value"], "1");

    let exits = Instance::named("exits", scratch).ringd(&["--discovery", &token, "--discovery-fallback", "exit"]);
    assert!(wait_for_exit(exits, 1).contains("failed to join discovery cluster (discovery: cluster is full)"));

    // A restarted member doesn't use the service again.
    servers.remove(0).kill();
    let server = instances[0].ringd(&["--discovery", &token]);
    instances[0].wait_until_served(&server);
    assert!(server.stderr().contains("discovery token ignored since a cluster has already been initialized"));
    server.kill();
    // A member without its data may have voted, so it can only rejoin.
    std::fs::remove_dir_all(&instances[0].data_dir).expect("a directory");
    let log = wait_for_exit(instances[0].ringd(&["--discovery", &token, "--ringd-rejoin=false"]), 1);
    assert!(log.contains("has previously registered with discovery service token"), "{log}");
    assert!(!instances[0].data_dir.join("member").exists());
    let server = instances[0].ringd(&["--discovery", &token]);
    instances[0].wait_until_served(&server);
    assert_eq!(instances[0].request("GET", "/v2/keys/a", "").json()["node"]["value"], "1");
}

#[test]
fn three_members_find_each_other_through_ringd() {
    let scratch = scratch();
    check_discovery(&DiscoveryService::ringd(scratch.path()), scratch.path());
}

#[test]
fn three_members_find_each_other_through_etcd() {
    let scratch = scratch();
    check_discovery(&DiscoveryService::etcd(scratch.path()), scratch.path());
}

#[test]
fn two_etcds_find_each_other_through_ringd() {
    let scratch = scratch();
    let program = etcd_program();
    let service = DiscoveryService::ringd(scratch.path());
    let token = service.token("etcds", "2");
    let instances: Vec<Instance> = ["a", "b"].iter().map(|name| Instance::named(name, scratch.path())).collect();
    let servers: Vec<Server> =
        instances.iter().map(|instance| instance.etcd(&program, &["--discovery", &token])).collect();
    instances.iter().zip(&servers).for_each(|(instance, server)| instance.wait_until_served(server));
    // A ringd that comes too late becomes a proxy of the etcds.
    let late = Instance::named("late", scratch.path());
    let server = late.ringd(&["--discovery", &token]);
    late.wait_until_served(&server);
    assert_eq!(late.request("PUT", "/v2/keys/a", "value=1").status, 201);
    assert_eq!(instances[1].request("GET", "/v2/keys/a?quorum=true", "").json()["node"]["value"], "1");
}

#[test]
fn invalid_discovery_tokens_end_the_start_with_the_messages_of_etcd() {
    let scratch = scratch();
    let service = DiscoveryService::ringd(scratch.path());
    let refused = |name: &str, token: &str, extra: &[&str], text: &str| {
        let instance = Instance::named(name, scratch.path());
        let log = wait_for_exit(instance.ringd(&[&["--discovery", token], extra].concat()), 1);
        assert!(log.contains(text), "{text}: {log}");
        assert!(!instance.data_dir.join("member").exists(), "a failed discovery leaves no data");
    };
    let nosuch = format!("{}/v2/keys/nosuch", service.instance.client_url());
    refused("nosuch", &nosuch, &[], "failed to join discovery cluster (100: Key not found (/nosuch)");
    refused("bad", &service.token("bad", "x"), &[], "(discovery: size key is bad)");
    let no_keys = format!("{}/tok", service.instance.client_url());
    refused("page", &no_keys, &[], "(discovery: bad discovery endpoint)");
    let one = service.token("one", "2");
    let existing = ["--initial-cluster-state", "existing"];
    refused("existing", &one, &existing, "discovery URL should not be set when joining existing initial cluster");
    let other = service.instance.request("PUT", "/v2/keys/_etcd/registry/one/abc", "value=double=http://127.0.0.1:9");
    assert_eq!(other.status, 201);
    refused("double", &one, &[], "member with duplicated name has registered");
    let garbled = service.token("garbled", "2");
    let other = service.instance.request("PUT", "/v2/keys/_etcd/registry/garbled/abc", "value=nourl");
    assert_eq!(other.status, 201);
    refused("urls", &garbled, &[], "(discovery: invalid URL)");
}

#[test]
fn members_wait_for_a_discovery_service_that_starts_late() {
    let scratch = scratch();
    let service = Instance::named("service", scratch.path());
    let member = Instance::named("m", scratch.path());
    let token = format!("{}/v2/keys/late", service.client_url());
    let waiting = member.ringd(&["--discovery", &token]);
    waiting.wait_for_log("discovery: cluster status check: error connecting to");
    let server = service.ringd(&["--initial-cluster", &format!("service={}", service.peer_url)]);
    wait_until("the service", || {
        let written = service.try_request("PUT", "/v2/keys/late/_config/size", "value=1");
        written.is_some_and(|response| response.status < 300)
    });
    member.wait_until_served(&waiting);
    server.kill();
}

#[test]
fn a_signal_ends_the_wait_for_other_members() {
    let scratch = scratch();
    let service = DiscoveryService::ringd(scratch.path());
    let mut waiting = Instance::named("m", scratch.path()).ringd(&["--discovery", &service.token("lonely", "3")]);
    waiting.wait_for_log("found 1 peer(s), waiting for 2 more");
    waiting.signal(15);
    waiting.wait_for_exit();
}

#[test]
fn discovery_proxy_receives_the_complete_url() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
    let address = listener.local_addr().expect("an address");
    let received = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a connection");
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).expect("a head");
            head.push(byte[0]);
        }
        let body = r#"{"errorCode":100,"message":"Key not found","cause":"/tok","index":7}"#;
        let answer = format!("HTTP/1.1 404 Not Found\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(answer.as_bytes()).expect("an answer");
        String::from_utf8_lossy(&head).into_owned()
    });
    let scratch = scratch();
    let flags = ["--discovery", "http://discovery.invalid/v2/keys/tok", "--discovery-proxy", &address.to_string()];
    let log = wait_for_exit(Instance::named("m", scratch.path()).ringd(&flags), 1);
    assert!(log.contains(&format!("using proxy \"http://{address}\"")), "{log}");
    assert!(log.contains("(100: Key not found (/tok) [7])"), "{log}");
    let head = received.join().expect("a request");
    let expected = "GET http://discovery.invalid:80/v2/keys/tok/_config/size?quorum=true HTTP/1.1\r\nHost: discovery.invalid:80\r\n";
    assert!(head.starts_with(expected), "{head}");
}

#[test]
fn members_find_each_other_by_srv_records() {
    let scratch = scratch();
    let instances: Vec<Instance> = ["a", "b", "c"].iter().map(|name| Instance::named(name, scratch.path())).collect();
    let ports: Vec<u16> = instances.iter().map(|instance| instance.peer_port).collect();
    let dns = NameServer::start("_etcd-server-blue._tcp.ring.test", "localhost", &ports);
    let server = dns.address.to_string();
    let flags = ["--discovery-srv", "ring.test", "--discovery-srv-name", "blue", "--ringd-dns-server", &server];
    let servers: Vec<Server> = instances.iter().map(|instance| instance.ringd(&flags)).collect();
    for (instance, server) in instances.iter().zip(&servers) {
        instance.wait_until_served(server);
        assert!(server.stderr().contains("got bootstrap from DNS for etcd-server at "), "{}", server.stderr());
    }
    assert_eq!(instances[0].request("PUT", "/v2/keys/a", "value=1").status, 201);
    let members = instances[1].request("GET", "/v2/members", "").json();
    let mut names: Vec<&str> =
        members["members"].as_array().expect("a list").iter().filter_map(|member| member["name"].as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["a", "b", "c"]);
    // A proxy needs no record of its own.
    let proxy = Instance::named("proxy", scratch.path());
    let server = proxy.ringd(&[&flags[..], &["--proxy", "on"]].concat());
    proxy.wait_until_served(&server);
    assert_eq!(proxy.request("GET", "/v2/keys/a?quorum=true", "").json()["node"]["value"], "1");
    let unlisted = wait_for_exit(Instance::named("stranger", scratch.path()).ringd(&flags), 1);
    assert!(unlisted.contains("cannot find local etcd member \"stranger\" in SRV records"), "{unlisted}");
    let other_domain = ["--discovery-srv", "other.test", "--ringd-dns-server", &dns.address.to_string()];
    let without_records = wait_for_exit(Instance::named("lost", scratch.path()).ringd(&other_domain), 1);
    assert!(without_records.contains("error querying DNS SRV records for _etcd-server "), "{without_records}");
}

/// Replaces the list of name servers for one process.
const MOUNT_RESOLV_CONF: &str = "mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";

#[test]
fn a_gateway_finds_members_by_srv_records() {
    let scratch = scratch();
    let member = Instance::named("m", scratch.path());
    let server = member.ringd(&[]);
    member.wait_until_served(&server);
    // `/etc/resolv.conf` can't contain a port, so the name server needs port 53 of an address of its own.
    let [high, low] = (std::process::id() as u16).to_be_bytes();
    let address = format!("127.53.{high}.{low}");
    let socket = UdpSocket::bind((&*address, 53)).expect("port 53, which needs root");
    let _dns = NameServer::serve(socket, "_etcd-client._tcp.ring.test", "localhost", &[member.client_port]);
    let list = scratch.path().join("resolv.conf");
    std::fs::write(&list, format!("nameserver {address}\n")).expect("a file");
    let confined = |program: &str| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", MOUNT_RESOLV_CONF]).arg(&list).arg(program);
        command
    };
    let gateway = Instance::named("gateway", scratch.path());
    let mut command = confined(env!("CARGO_BIN_EXE_ringd"));
    let listen = format!("127.0.0.1:{}", gateway.client_port);
    command.args([
        "gateway",
        "start",
        "--insecure-discovery",
        "--discovery-srv",
        "ring.test",
        "--listen-addr",
        &listen,
    ]);
    let server = Server::spawn(command);
    server.wait_for_log(&format!("ready to proxy client requests to [\"localhost:{}\"]", member.client_port));
    assert_eq!(gateway.request("GET", "/v2/stats/self", "").json()["name"], "m");
}

#[test]
fn members_find_each_other_through_the_v3_api() {
    let scratch = scratch();
    let service = DiscoveryService::ringd(scratch.path());
    let post = |path: &str, body: Value| {
        let response = service.instance.connect().post_json(path, &body.to_string()).expect("a response");
        assert_eq!(response.status, 200, "{path}: {response:?}");
    };
    let size = json!({"key": STANDARD.encode("/_etcd/registry/tok/_config/size"), "value": STANDARD.encode("2")});
    post("/v3/kv/put", size);
    post("/v3/auth/user/add", json!({"name": "root", "password": "x"}));
    post("/v3/auth/role/add", json!({"name": "root"}));
    post("/v3/auth/user/grant", json!({"user": "root", "role": "root"}));
    post("/v3/auth/enable", json!({}));

    // The first endpoint doesn't respond.
    let endpoints = format!("127.0.0.1:{},127.0.0.1:{}", free_port(), service.instance.client_port);
    let start = |name: &str, token: &str, user: &str| {
        let instance = Instance::named(name, scratch.path());
        let flags = ["--discovery-endpoints", &endpoints, "--discovery-token", token, "--discovery-user", user];
        let server = instance.ringd(&flags);
        (instance, server)
    };
    let members = ["a", "b"].map(|name| start(name, "tok", "root:x"));
    for (instance, server) in &members {
        instance.wait_until_served(server);
        assert!(server.stderr().contains("discovery: 2 of 2 members have registered"), "{}", server.stderr());
    }
    assert_eq!(members[0].0.request("PUT", "/v2/keys/a", "value=1").status, 201);
    assert_eq!(members[1].0.request("GET", "/v2/keys/a?quorum=true", "").json()["node"]["value"], "1");
    for (name, token, user, error) in [
        ("c", "tok", "root:x", "discovery: cluster is full"),
        ("d", "none", "root:x", "discovery: size key not found"),
        ("e", "tok", "root:y", "invalid user ID or password"),
        ("f", "tok", "", "user name is empty"),
    ] {
        let log = wait_for_exit(start(name, token, user).1, 1);
        assert!(log.contains(error), "{name}: {log}");
    }
}
