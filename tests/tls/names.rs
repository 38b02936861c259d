//! Members whose URLs and certificates have host names. Each process gets its own `/etc/hosts`, and asks no name server.

use std::net::TcpStream;
use std::process::Command;

use ringd_testkit::authority::{CertificateFiles, CertificateOptions};
use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Instance, Server, build_program, free_port, wait_for, wait_until, without_settings};

use super::common::{can_write, mutual_flags};

const HOSTS: &str = "127.0.0.1 localhost a a.etcd b b.etcd\n127.0.0.2 elsewhere\n::1 both\n127.0.0.1 both\n";
const MOUNT: &str = r#"mount --bind "$0" /etc/hosts && mount --bind "$1" /etc/nsswitch.conf && shift && exec "$@""#;

/// Certificates, and the files that replace those of the resolver.
struct Site(CertificateFiles);

impl Site {
    fn new() -> Self {
        let site = Self(CertificateFiles::new());
        std::fs::write(site.0.path("hosts"), HOSTS).expect("a file");
        std::fs::write(site.0.path("nsswitch.conf"), "hosts: files\n").expect("a file");
        site
    }

    fn confine(&self, command: &Command) -> Command {
        let mut confined = without_settings(Command::new("unshare"));
        // Otherwise, only the first line with a name may count.
        confined.env("RESOLV_MULTI", "on");
        confined.args(["--map-root-user", "--mount", "sh", "-c", MOUNT]);
        confined.args([self.0.path("hosts"), self.0.path("nsswitch.conf")]);
        confined.arg(command.get_program()).args(command.get_args());
        confined
    }

    fn spawn(&self, instance: &Instance) -> Server {
        Server::spawn(self.confine(&instance.command()))
    }

    /// Starts members on the hosts `a.etcd` and `b.etcd`. The second one connects with a certificate for `name`.
    fn start_pair(&self, name: &str) -> Cluster {
        for (stem, hosts) in [("wildcard", &["*.etcd"]), ("outgoing", &[name])] {
            self.0.authority.issue(&self.0.path(stem), &CertificateOptions { hosts, ..Default::default() });
        }

        let mut pair = Cluster::new(2, &[]);
        pair.flags = mutual_flags(&self.0, "peer-", "wildcard");
        for (node, host) in pair.nodes.iter_mut().zip(["a", "b"]) {
            node.peer_url = format!("https://{host}.etcd:{}", node.peer_port);
            node.listen_peer = Some(format!("https://127.0.0.1:{}", node.peer_port));
        }
        pair.nodes[1].flags.push(format!("--peer-client-cert-file={}", self.0.text("outgoing.crt")));
        pair.nodes[1].flags.push(format!("--peer-client-key-file={}", self.0.text("outgoing.key")));

        for member in [0, 1] {
            pair.spawn_command(member, self.confine(&pair.command(member, &pair.initial(&[0, 1]))));
        }
        pair
    }
}

fn named(name: &str) -> Instance {
    let mut instance = Instance::new();
    instance.name = name.to_owned();
    instance
}

#[test]
fn members_with_a_wildcard_certificate_form_a_cluster() {
    let site = Site::new();
    for instance in &site.start_pair("*.etcd").nodes {
        wait_until("a write", || can_write(instance));
    }
}

#[test]
fn a_wildcard_for_another_domain_is_rejected() {
    let site = Site::new();
    site.start_pair("*.other").wait_for_log(0, "does not match any of DNSNames");
}

#[test]
fn proxies_listen_on_the_ipv4_address_of_a_name() {
    let site = Site::new();
    let member = named("a");
    let _member = member.start();

    for kind in ["gateway", "grpc-proxy"] {
        let port = free_port();
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringd"));
        command.args([kind, "start", &format!("--listen-addr=both:{port}"), "--endpoints", &member.client_url()]);
        let _proxy = Server::spawn(site.confine(&command));
        wait_until("a listener on IPv4", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    }
}

#[test]
fn ringbench_tries_all_addresses_of_a_name() {
    let site = Site::new();
    let member = named("a");
    let _member = member.start();

    let mut command = Command::new(build_program("ringbench"));
    command.args(["put", "--clients=1", "--target", &format!("http://both:{}", member.client_port)]);
    let _ringbench = Server::spawn(site.confine(&command));
    wait_until("a write of ringbench", || member.request("GET", "/v2/keys/ringbench", "").status == 200);
}

#[test]
fn short_and_long_names_of_a_host_are_equal() {
    let site = Site::new();
    let (mut first, second) = (named("a"), named("b"));
    let (first_port, second_port) = (first.peer_port, second.peer_port);
    let listed = format!("--initial-cluster=a=http://a.etcd:{first_port}");
    let advertised = |host: &str| format!("--initial-advertise-peer-urls=http://{host}:{first_port}");

    // The advertised URL and the one in the initial cluster.
    first.flags = vec![listed.clone()];
    for (host, is_good) in [("a", true), ("elsewhere", false), ("unknown", false)] {
        let output = site.confine(first.command().args(["--check-config", &advertised(host)])).output().expect("ringd");
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!((output.status.success(), text.contains("but missing from")), (is_good, !is_good), "{text}");
        assert_eq!(text.contains("lookup unknown"), host == "unknown", "{text}");
    }
    first.flags.push(advertised("a"));
    let _first = first.started(site.spawn(&first));

    // The same flags of a restore.
    let ringctl = |args: &[&str]| {
        let mut command = site.confine(Command::new(build_program("ringctl")).args(args));
        command.env("ETCDCTL_API", "3").output().expect("ringctl runs")
    };
    let snapshot = site.0.text("snapshot.db");
    let saved = ringctl(&["--endpoints", &first.client_url(), "--dial-timeout=60s", "snapshot", "save", &snapshot]);
    assert!(saved.status.success(), "{saved:?}");
    for (host, is_good) in [("a", true), ("elsewhere", false)] {
        let directory = format!("--data-dir={}", site.0.text(host));
        let restored = ringctl(&["snapshot", "restore", &snapshot, "--name=a", &directory, &listed, &advertised(host)]);
        assert_eq!(restored.status.success(), is_good, "{restored:?}");
    }

    // The URLs that the cluster knows, and those of a new member. Like k3s, the member advertises no peer URL.
    wait_for("the new member", || {
        let response =
            first.connect().post_json("/v2/members", &format!(r#"{{"peerURLs":["http://b.etcd:{second_port}"]}}"#));
        // 409: an earlier request was successful, but its response was late.
        response.ok().filter(|response| matches!(response.status, 201 | 409))
    });
    let file = format!(
        "name: b\ndata-dir: {}\nlisten-client-urls: {}\nlisten-peer-urls: {}\ninitial-cluster-state: existing\n\
         initial-cluster: a=http://a:{first_port},b=http://b:{second_port}\n",
        second.data_dir.display(),
        second.client_url(),
        second.peer_url
    );
    std::fs::write(site.0.path("b.yml"), file).expect("a file");
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringd"));
    let _second = Server::spawn(site.confine(command.arg("--config-file").arg(site.0.path("b.yml"))));
    wait_until("a write", || can_write(&second));
}
