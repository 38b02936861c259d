//! Cases of ringbench's loads that run with ringd and with etcd.

use std::io::Read;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use ringd_messages::v3::{LeaseLeasesResponse, Method, RangeRequest};
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::{Instance, Server, build_program, free_port, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::common::ProcessGroup;

/// No request times out on a busy machine, and the measurement lasts until the test ends it.
pub const PATIENT: &str = "--duration=600s --timeout=600s";

/// A running load without a warm-up.
pub struct Load(pub ProcessGroup);

#[derive(Debug)]
pub struct Ended {
    pub status: ExitStatus,
    /// Null if none was printed.
    pub result: Value,
    pub message: String,
}

impl Load {
    /// `arguments` are separated by spaces.
    pub fn start(target: &str, arguments: &str) -> Self {
        let mut command = Command::new(build_program("ringbench"));
        command.args(arguments.split(' ')).args(["--json", "--warmup=0", "--target", target]);
        Self(ProcessGroup::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped())))
    }

    pub fn interrupt(self) -> Ended {
        self.0.signal(Signal::INT);
        self.wait()
    }

    pub fn wait(mut self) -> Ended {
        let (mut result, mut message) = (String::new(), String::new());
        self.0.0.stdout.take().expect("a pipe").read_to_string(&mut result).expect("text");
        self.0.0.stderr.take().expect("a pipe").read_to_string(&mut message).expect("text");
        Ended { status: self.0.wait(), result: serde_json::from_str(&result).unwrap_or_default(), message }
    }
}

impl Ended {
    pub fn assert_failed_with(&self, words: &str) {
        assert!(self.status.code() == Some(1) && self.message.contains(words), "expected {words:?}: {self:?}");
    }
}

pub fn start(program: &Path, flags: &[&str]) -> (Instance, Server) {
    let instance = Instance::new();
    let mut command = instance.command_of(program);
    command.arg(format!("--initial-cluster={}={}", instance.name, instance.peer_url)).arg("--enable-v2").args(flags);
    let server = instance.started(Server::spawn(command));
    (instance, server)
}

pub fn revision(instance: &Instance) -> i64 {
    instance.grpc().range("a", "").header.expect("a header").revision
}

/// Starts a load that writes, and waits for ten of its writes.
pub fn writing(instance: &Instance, arguments: &str) -> Load {
    let index = || {
        let newest = |node: &Value| node["modifiedIndex"].as_i64();
        let directory = instance.request("GET", "/v2/keys/ringbench", "").json();
        directory["node"]["nodes"].as_array().into_iter().flatten().filter_map(newest).max().unwrap_or(0)
    };
    let progress = || if arguments.starts_with("put") { index() } else { revision(instance) };

    let (before, load) = (progress(), Load::start(&instance.client_url(), arguments));
    wait_until("writes", || progress() >= before + 10);
    load
}

pub fn check_large_values(program: &Path) {
    let (instance, _server) = start(program, &[]);
    let arguments = format!("v3 put --clients=1 --streams=4 --value-size=1MiB --key-space=4 --rate=20 {PATIENT}");
    let ended = writing(&instance, &arguments).interrupt();
    assert_eq!(ended.result["errors"]["by_status"], json!({}), "{ended:?}");

    // Together, these writes exceed the quota, but the server keeps none of them.
    let (instance, _server) = start(program, &["--max-request-bytes=1000", "--quota-backend-bytes=1000000"]);
    let ended = Load::start(&instance.client_url(), "v3 put --clients=2 --value-size=100KiB --duration=1s").wait();
    ended.assert_failed_with("500: InvalidArgument: etcdserver: request is too large");
}

pub fn check_quota(program: &Path) {
    for load in ["v3 put --value-size=2100 --clients=8 --streams=8", "v3 watch --value-size=100KiB --clients=1"] {
        let (instance, _server) = start(program, &["--quota-backend-bytes=3000000"]);
        for _ in 0..3 {
            let ended = Load::start(&instance.client_url(), &format!("{load} {PATIENT}")).wait();
            ended.assert_failed_with("80 % of its quota of 2.9 MiB");
            assert_eq!(ended.result["errors"]["total"], 0, "{ended:?}");
        }
        instance.grpc().put("/other", "works");
    }

    let (instance, _server) = start(program, &["--quota-backend-bytes=3000000"]);
    Load::start(&instance.client_url(), "kubernetes --nodes=1000").wait().assert_failed_with("80 % of its quota");
    instance.grpc().put("/other", "works");
}

pub fn check_clean_up(program: &Path) {
    let (instance, _server) = start(program, &[]);
    let (client, others) = (instance.grpc(), ["/ringbench/k00000001/other", "/ringbench/other"]);
    let first_revision = others.map(|key| client.put(key, "stays"))[0];

    for load in ["v3 put --key-space=50 --clients=2", "v3 prefixes --clients=3", "put --key-space=50 --clients=2"] {
        writing(&instance, &format!("{load} --clean-up {PATIENT}")).interrupt();
    }
    for load in ["v3 txn --key-space=50", "v3 lease --clients=2 --streams=2"] {
        Load::start(&instance.client_url(), &format!("{load} --clean-up --duration=100ms")).wait();
    }
    let kubernetes = "kubernetes --nodes=60 --pod-lifetime=10s --compaction-interval=10ms --duration=1s --clean-up";
    let ended = Load::start(&instance.client_url(), kubernetes).wait();
    assert!(ended.message.contains("the test doesn't compact") && ended.result["nodes"] == 60, "{ended:?}");

    let keys: Vec<_> = client.range("\0", "\0").kvs.into_iter().map(|pair| pair.key).collect();
    assert_eq!(keys, others.map(str::as_bytes));
    assert_eq!(instance.request("GET", "/v2/keys/ringbench", "").status, 404);
    assert_eq!(client.call_empty::<LeaseLeasesResponse>(Method::LeaseLeases, &[]).expect("leases").leases, []);
    client
        .call(&RangeRequest { key: b"a".into(), revision: first_revision, ..Default::default() })
        .expect("the history");
}

pub fn check_failed_connections(program: &Path) {
    let (files, port) = (CertificateFiles::new(), free_port());
    let instance = Instance::new();
    let mut command = instance.command_of(program);
    command.arg(format!("--initial-cluster={}={}", instance.name, instance.peer_url)).arg("--enable-v2");
    command.arg(format!("--listen-client-urls={},https://127.0.0.1:{port}", instance.server_url()));
    for (flag, file) in [("--cert-file", "good.crt"), ("--key-file", "good.key"), ("--trusted-ca-file", "ca.crt")] {
        command.arg(flag).arg(files.path(file));
    }
    command.arg("--client-cert-auth");
    let _server = instance.started(Server::spawn(command));

    let (secure, cacert) = (format!("https://127.0.0.1:{port}"), format!(" --cacert={}", files.text("ca.crt")));
    let partly_down = format!("{},http://127.0.0.1:{}", instance.client_url(), free_port());
    for load in ["put", "v3 put", "kubernetes"] {
        for (target, flags, words) in [
            (&secure, "", "certificate signed by unknown authority"),
            (&secure, &cacert, "remote error: tls: "),
            (&partly_down, "", "connection refused (start the server"),
        ] {
            Load::start(target, &format!("{load}{flags}")).wait().assert_failed_with(words);
        }
    }
}
