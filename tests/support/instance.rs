//! Single members and proxies.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::grpc::GrpcClient;
use crate::http::RESPONSE_TIMEOUT;
use crate::server::MemberFlags;
use crate::transport::{self, Transport};
use crate::{Client, HttpResponse, Server, free_port, metric, ringd_program, scratch, scratch_on_disk, wait_until};

/// A hash of the default cost takes as long as a thousand requests.
const CHEAP_PASSWORDS: &str = "--bcrypt-cost=4";
/// [`Instance::try_request`] gives up after this time, because the server may be paused.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);

/// The name, data directory and ports of a member or proxy. It can be started repeatedly on the same data.
pub struct Instance {
    pub name: String,
    pub data_dir: PathBuf,
    host: IpAddr,
    /// Where tests connect.
    pub client_port: u16,
    /// Where the server listens. Differs from `client_port` if `TEST_TRANSPORT` selects TLS or HTTP/2.
    server_port: u16,
    pub peer_port: u16,
    pub peer_url: String,
    /// The URL on which the server listens for other members, if that isn't `peer_url`.
    pub listen_peer: Option<String>,
    /// Additional flags of [`Instance::command`]. They override the defaults.
    pub flags: Vec<String>,
    _scratch: Option<tempfile::TempDir>,
}

impl Default for Instance {
    fn default() -> Self {
        Self::new()
    }
}

impl Instance {
    /// An instance on loopback with a temporary data directory, which is in memory if there is room.
    pub fn new() -> Self {
        let scratch = scratch();
        let data_dir = scratch.path().join("data");
        Self { _scratch: Some(scratch), ..Self::at(&data_dir) }
    }

    pub fn with_flags(flags: &[&str]) -> Self {
        Self { flags: flags.iter().map(|&flag| flag.to_owned()).collect(), ..Self::new() }
    }

    /// Puts the temporary data directory on a disk.
    pub fn on_disk(self) -> Self {
        let scratch = scratch_on_disk();
        Self { data_dir: scratch.path().join("data"), _scratch: Some(scratch), ..self }
    }

    pub fn at(data_dir: &Path) -> Self {
        Self::on_host("default", data_dir, Ipv4Addr::LOCALHOST.into())
    }

    pub(crate) fn on_host(name: &str, data_dir: &Path, host: IpAddr) -> Self {
        let (client_port, peer_port) = (free_port(), free_port());
        Self {
            name: name.to_owned(),
            data_dir: data_dir.to_owned(),
            host,
            client_port,
            server_port: Transport::selected().server_port(client_port),
            peer_port,
            peer_url: format!("http://{host}:{peer_port}"),
            listen_peer: None,
            flags: Vec::new(),
            _scratch: None,
        }
    }

    /// An instance with its data in `scratch/name`.
    pub fn named(name: &str, scratch: &Path) -> Self {
        Self { name: name.to_owned(), ..Self::at(&scratch.join(name)) }
    }

    /// Lets the member listen for other members with HTTPS, and advertise this URL to them.
    pub fn use_https_for_peers(&mut self) {
        self.peer_url = self.peer_url.replace("http:", "https:");
    }

    /// Where tests connect.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.client_port)
    }

    pub fn client_url(&self) -> String {
        format!("http://{}", self.address())
    }

    /// The URL on which the server listens for clients.
    pub fn server_url(&self) -> String {
        format!("{}://{}:{}", Transport::selected().scheme(), self.host, self.server_port)
    }

    /// The command line of `program`, which is ringd or etcd, without the flags that select its cluster.
    pub fn command_of(&self, program: &Path) -> Command {
        self.configure(Command::new(program))
    }

    pub(crate) fn configure(&self, command: Command) -> Command {
        let flags = MemberFlags {
            name: &self.name,
            data_dir: &self.data_dir,
            client_url: &self.server_url(),
            peer_url: &self.peer_url,
            listen_peer: self.listen_peer.as_deref(),
        };
        let mut command = flags.apply(command);
        command.arg(CHEAP_PASSWORDS);
        if Transport::selected().has_tls {
            let file = transport::certificate();
            command.arg("--cert-file").arg(file).arg("--key-file").arg(file);
        }
        command
    }

    /// The command line of the only member of a cluster. It doesn't spend a second on listening for former peers.
    pub fn command(&self) -> Command {
        let mut command = self.command_of(&ringd_program());
        command.args(["--initial-cluster", &format!("{}={}", self.name, self.peer_url)]);
        command.arg("--ringd-rejoin=false").args(&self.flags);
        command
    }

    /// Starts the only member of a cluster and waits until it serves clients.
    pub fn start(&self) -> Server {
        self.started(self.spawn())
    }

    /// Returns `server` when it serves clients.
    pub fn started(&self, server: Server) -> Server {
        self.wait_until_served(&server);
        server
    }

    /// Starts the only member of a cluster without waiting.
    pub fn spawn(&self) -> Server {
        Server::spawn(self.command())
    }

    /// Starts ringd as a member or proxy. `args` are the flags that select its cluster.
    pub fn ringd(&self, args: &[&str]) -> Server {
        let mut command = self.command_of(&ringd_program());
        command.args(args);
        Server::spawn(command)
    }

    /// Starts a real etcd.
    pub fn etcd(&self, program: &Path, args: &[&str]) -> Server {
        let mut command = self.command_of(program);
        command.args(args).arg("--enable-v2");
        Server::spawn(command)
    }

    /// Waits until a linearizable read succeeds, or is refused by a member without the v2 API.
    pub fn wait_until_served(&self, server: &Server) {
        let status = if self.flags.iter().any(|flag| flag == "--enable-v2=false") { 404 } else { 200 };
        wait_until(&format!("{} to serve", self.name), || {
            let is_served =
                self.try_request("GET", "/v2/keys/?quorum=true", "").is_some_and(|answer| answer.status == status);
            assert!(is_served || !server.has_exited(), "{} exited: {}", self.name, server.stderr());
            is_served
        });
    }

    pub fn connect(&self) -> Client {
        Client::connect(self.address(), RESPONSE_TIMEOUT).expect("the server accepts connections")
    }

    pub fn grpc(&self) -> GrpcClient {
        GrpcClient::open(&self.address().to_string()).expect("the server accepts connections")
    }

    /// Sends a request on a new connection. `None` if there is no response.
    pub fn try_request(&self, method: &str, path: &str, form: &str) -> Option<HttpResponse> {
        Client::connect(self.address(), ATTEMPT_TIMEOUT).ok()?.try_request(method, path, form).ok()
    }

    /// Sends a request on a new connection. Panics if there is no response.
    pub fn request(&self, method: &str, path: &str, form: &str) -> HttpResponse {
        self.connect().request(method, path, form)
    }

    /// The text of `/metrics`.
    pub fn metrics(&self) -> String {
        self.request("GET", "/metrics", "").text()
    }

    /// The current value of a metric, NaN if there is none.
    pub fn metric(&self, name: &str) -> f64 {
        metric(&self.metrics(), name)
    }
}
