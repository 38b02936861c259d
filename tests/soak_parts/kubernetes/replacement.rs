//! A real kube-apiserver keeps its caches while all members are replaced. `tests/clients/install.sh` installs it.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use ringd_client::Tls;
use ringd_testkit::{Client, Server, free_port, wait_for, wait_until};
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::replace::replacement::Program::Ringd;
use crate::replace::replacement::{Replacement, Stage};

const LAST_ETCD: usize = 2;
const TOKEN: &str = "tests-only";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

struct ApiServer {
    server: Server,
    port: u16,
    tls: Arc<ClientConfig>,
}

impl ApiServer {
    fn start(program: &Path, cluster: &Replacement) -> Self {
        let (port, tokens) = (free_port(), cluster.scratch.path().join("tokens"));
        std::fs::write(&tokens, format!("{TOKEN},tester,1,system:masters\n")).expect("a scratch file");
        let urls: Vec<&str> = cluster.members.iter().map(|member| &*member.tls_url).collect();

        let mut command = Command::new(program);
        command.env_clear().args(["--etcd-servers", &urls.join(","), "--secure-port", &port.to_string()]);
        command.args(["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"]);
        command.args(["--service-account-issuer=https://tests", "--service-cluster-ip-range=10.0.0.0/24"]);
        // Each resource has its own connections, so fewer resources save much processor time.
        let groups = ["apiregistration", "apiextensions", "networking", "discovery"];
        let groups = groups.map(|group| format!("{group}.k8s.io/v1=true")).join(",");
        command.arg(format!("--runtime-config=api/all=false,api/v1=true,{groups}"));
        command.arg("--enable-priority-and-fairness=false");
        command.args(["--admission-control=AlwaysAdmit", "--feature-gates=APIServerIdentity=false,WatchList=true"]);
        command.arg("--token-auth-file").arg(tokens);
        for (flag, file) in [
            ("--etcd-cafile", "ca.crt"),
            ("--etcd-certfile", "good.crt"),
            ("--etcd-keyfile", "good.key"),
            ("--tls-cert-file", "good.crt"),
            ("--tls-private-key-file", "good.key"),
            ("--service-account-key-file", "good.crt"),
            ("--service-account-signing-key-file", "good.key"),
        ] {
            command.arg(flag).arg(cluster.certificates.path(file));
        }

        let tls = Tls::load(None, None, Some(&cluster.certificates.path("ca.crt"))).expect("a certificate");
        let api = Self { server: Server::spawn(command), port, tls: tls.config().expect("a configuration") };
        api.get("/readyz");
        api
    }

    /// Returns the status and the whole response.
    fn try_request(&self, method: &str, path: &str, body: &str) -> Option<(u16, String)> {
        assert!(!self.server.has_exited(), "the kube-apiserver has exited");
        let tls = ClientConnection::new(Arc::clone(&self.tls), IpAddr::from(Ipv4Addr::LOCALHOST).into()).ok()?;
        let mut stream = StreamOwned::new(tls, Client::open(self.port).ok()?.stream);

        let headers = format!("Authorization: Bearer {TOKEN}\r\nContent-Type: application/json");
        let request = format!("{method} {path} HTTP/1.0\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).ok()?;

        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        Some((response.split(' ').nth(1)?.parse().ok()?, response))
    }

    fn get(&self, path: &str) -> String {
        wait_for(path, || self.try_request("GET", path, "").filter(|(status, _)| *status == 200)).1
    }

    /// Creates an object, and waits until the watch of the store has delivered it to the cache.
    fn create(&self, name: &str) {
        let object = format!(r#"{{"metadata":{{"name":"{name}"}}}}"#);
        wait_until(name, || matches!(self.try_request("POST", CONFIG_MAPS, &object), Some((201 | 409, _))));
        self.get(&format!("{CONFIG_MAPS}/{name}?resourceVersion=0"));
    }

    /// For each resource, how often its cache was filled by a list.
    fn lists(&self) -> Vec<String> {
        let metrics = self.get("/metrics");
        let lines = metrics.lines().filter(|line| line.starts_with("apiserver_watch_cache_initializations_total"));
        lines.map(str::to_owned).collect()
    }
}

#[test]
fn a_kube_apiserver_does_not_list_again() {
    let program = ringd_testkit::installed_path("kubernetes/bin/kube-apiserver");
    let mut cluster = Replacement::new(3, &[]);
    cluster.start_etcd();
    let api = ApiServer::start(&program, &cluster);
    api.create("before");
    let lists = api.lists();
    assert!(lists.iter().any(|line| line.contains("configmaps")), "{lists:?}");

    // After SIGTERM, etcd waits 15 seconds for the watches to end. Only the leader gets that time, because it hands over.
    cluster.hand_over_to(LAST_ETCD);
    for member in 0..3 {
        match member {
            LAST_ETCD => cluster.stop(member),
            _ => cluster.kill(member),
        }
        api.create(&format!("without-{member}"));
        cluster.start(member, Ringd);
        api.create(&format!("with-{member}"));
    }

    (0..3).for_each(|member| cluster.wait_for_stage(member, Stage::TakenOver));
    api.create("after");
    api.get("/readyz");
    assert!(api.get(CONFIG_MAPS).contains(r#""name":"before""#));

    let lists_after = api.lists();
    assert!(lists.iter().all(|line| lists_after.contains(line)), "before: {lists:#?}, after: {lists_after:#?}");
}

#[test]
fn a_kube_apiserver_lists_from_its_cache_in_the_trial_of_a_single_member() {
    let mut cluster = Replacement::new(1, &[]);
    cluster.is_manual = true;
    cluster.start_etcd();
    cluster.replace(0, Ringd);
    let api = ApiServer::start(&ringd_testkit::installed_path("kubernetes/bin/kube-apiserver"), &cluster);
    api.create("listed");

    // The cache learns the revision of a foreign key only from a progress notification.
    cluster.put(0, "foreign", "1");
    assert!(api.get(CONFIG_MAPS).contains(r#""name":"listed""#));
    let parts =
        ["apiserver_watch_cache_consistent_read_total", "configmaps", r#"fallback="false""#, r#"success="true""#];
    let is_from_cache = api.get("/metrics").lines().any(|line| parts.iter().all(|part| line.contains(part)));
    assert!(is_from_cache, "the list was read from the store");

    cluster.put(0, "foreign", "2");
    let query = "watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let events = api.get(&format!("{CONFIG_MAPS}?{query}&timeoutSeconds=10"));
    assert!(events.contains(r#""name":"listed""#) && events.contains("k8s.io/initial-events-end"), "{events}");
    assert_eq!(cluster.stage(0), Some(Stage::Trial));
}
