//! Members and clients with certificates.

use std::path::Path;
use std::time::Duration;

use ringd_client::{Client, Options, Tls};
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::openssl::Openssl;
use ringd_testkit::{Instance, Server, free_port};

/// A member with a client port for HTTP, `instance.client_port`, and another for HTTPS.
pub struct TlsMember {
    pub instance: Instance,
    pub https_port: u16,
    pub server: Server,
}

/// An instance with both client ports. Returns the port for HTTPS.
pub fn tls_instance(flags: Vec<String>) -> (Instance, u16) {
    let (mut instance, https_port) = (Instance::new(), free_port());
    let http = instance.client_url();
    instance.flags = vec![format!("--listen-client-urls={http},https://127.0.0.1:{https_port}")];
    instance.flags.extend(flags);
    (instance, https_port)
}

pub fn start_member(flags: Vec<String>) -> TlsMember {
    let (instance, https_port) = tls_instance(flags);
    TlsMember { server: instance.start(), instance, https_port }
}

/// Flags for the certificate of a server. `prefix` is empty for clients, and `peer-` for members.
pub fn certificate_flags(files: &CertificateFiles, prefix: &str, name: &str) -> Vec<String> {
    let text = |ending: &str| files.text(&format!("{name}.{ending}"));
    vec![format!("--{prefix}cert-file={}", text("crt")), format!("--{prefix}key-file={}", text("key"))]
}

/// [`certificate_flags`], and flags that require certificates from clients or other members.
pub fn mutual_flags(files: &CertificateFiles, prefix: &str, name: &str) -> Vec<String> {
    let mut flags = certificate_flags(files, prefix, name);
    flags.push(format!("--{prefix}client-cert-auth"));
    flags.push(format!("--{prefix}trusted-ca-file={}", files.text("ca.crt")));
    flags.push(format!("--{}crl-file={}", if prefix.is_empty() { "client-" } else { prefix }, files.text("crl.pem")));
    flags
}

/// The settings of a client. `identity` is the name of its own certificate, and `ca` the file of trusted authorities.
pub fn tls(files: &CertificateFiles, identity: Option<&str>, ca: &str) -> Tls {
    let path = |ending: &str| identity.map(|name| files.path(&format!("{name}.{ending}")));
    Tls::load(path("crt").as_deref(), path("key").as_deref(), Some(&files.path(ca))).expect("readable files")
}

pub fn client(port: u16, tls: Tls) -> Client {
    client_of(&format!("https://127.0.0.1:{port}"), tls)
}

pub fn client_of(url: &str, tls: Tls) -> Client {
    let timeout = Duration::from_secs(20);
    let options = Options { request_timeout: timeout, total_timeout: Some(timeout), credentials: None, tls };
    Client::new(vec![url.parse().expect("an endpoint")], options)
}

/// Starts three members with HTTPS peer URLs, without waiting. `flags` returns the flags for the member with the given number.
pub fn start_cluster(flags: impl Fn(usize) -> Vec<String>) -> Cluster {
    let mut cluster = Cluster::new(3, &[]);
    for (member, node) in cluster.nodes.iter_mut().enumerate() {
        node.flags = flags(member);
        node.use_https_for_peers();
    }
    (0..3).for_each(|member| cluster.spawn(member, &cluster.initial(&[0, 1, 2]), &[]));
    cluster
}

/// Whether a member accepts a write. A member that the others refuse doesn't respond.
pub fn can_write(instance: &Instance) -> bool {
    let address = ([127, 0, 0, 1], instance.client_port).into();
    let client = ringd_testkit::Client::connect(address, Duration::from_secs(3));
    let response = client.and_then(|mut client| client.try_request("PUT", "/v2/keys/a", "value=1"));
    response.is_ok_and(|response| matches!(response.status, 200 | 201))
}

/// The files of [`CertificateFiles::new`], and certificates of all [`KINDS`]. `ca.crt` also has the certificates that
/// are needed to trust all kinds.
pub fn all_kinds() -> CertificateFiles {
    let files = CertificateFiles::new();
    Openssl(&files.path("")).make_all_kinds();
    let trusted = ["ca.crt", "all.crt"].map(|name| std::fs::read_to_string(files.path(name)).expect("certificates"));
    std::fs::write(files.path("ca.crt"), trusted.concat()).expect("a scratch file");
    files
}

/// A member that requires certificates from clients and members. Its program is ringd or etcd.
pub struct MutualTlsMember {
    pub instance: Instance,
    pub https_port: u16,
    pub server: Server,
}

impl MutualTlsMember {
    /// `program` is an etcd, or `None` for ringd.
    pub fn start(program: Option<&Path>, files: &CertificateFiles, flags: &[&str]) -> Self {
        let (mut instance, https_port) = tls_instance(mutual_flags(files, "", "good"));
        instance.flags.extend(mutual_flags(files, "peer-", "good"));
        instance.use_https_for_peers();
        instance.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
        let server = match program {
            None => instance.spawn(),
            Some(etcd) => {
                let mut command = instance.command_of(etcd);
                command.arg(format!("--initial-cluster={}={}", instance.name, instance.peer_url));
                command.args(&instance.flags).args(["--enable-v2", "--log-outputs=stderr"]);
                Server::spawn(command)
            }
        };
        instance.wait_until_served(&server);
        Self { instance, https_port, server }
    }
}

/// Starts a member that requires certificates on its HTTPS ports, and advertises only the HTTPS URL to clients.
pub fn start_backend(files: &CertificateFiles) -> TlsMember {
    let flags = [mutual_flags(files, "", "good"), mutual_flags(files, "peer-", "good")].concat();
    let (mut instance, https_port) = tls_instance(flags);
    instance.flags.push(format!("--advertise-client-urls=https://127.0.0.1:{https_port}"));
    instance.use_https_for_peers();
    TlsMember { server: instance.start(), instance, https_port }
}

pub fn proxy_flags(backend: &TlsMember) -> Vec<String> {
    vec!["--proxy=on".to_owned(), format!("--initial-cluster=default={}", backend.instance.peer_url)]
}
