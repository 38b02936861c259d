//! Single members and proxies on loopback.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::server::MemberFlags;
use crate::transport::{self, Transport};
use crate::{Client, HttpResponse, Server, free_port, metric, ringd_program, wait_until};

/// The name, data directory and ports of a member or proxy. It can be started repeatedly on the same data.
pub struct Instance {
    pub name: String,
    pub data_dir: PathBuf,
    /// Where tests connect.
    pub client_port: u16,
    /// Where the server listens. Differs from `client_port` if `TEST_TRANSPORT` selects TLS or HTTP/2.
    server_port: u16,
    pub peer_port: u16,
    /// Additional flags of [`Instance::command`].
    pub flags: Vec<String>,
    _scratch: Option<tempfile::TempDir>,
}

impl Default for Instance {
    fn default() -> Self {
        Self::new()
    }
}

impl Instance {
    /// An instance with a temporary data directory.
    pub fn new() -> Self {
        let scratch = tempfile::tempdir().expect("a scratch directory");
        let data_dir = scratch.path().join("data");
        Self { _scratch: Some(scratch), ..Self::at(&data_dir) }
    }

    pub fn with_flags(flags: &[&str]) -> Self {
        Self { flags: flags.iter().map(|&flag| flag.to_owned()).collect(), ..Self::new() }
    }

    pub fn at(data_dir: &Path) -> Self {
        let client_port = free_port();
        Self {
            name: "default".to_owned(),
            data_dir: data_dir.to_owned(),
            client_port,
            server_port: Transport::selected().server_port(client_port),
            peer_port: free_port(),
            flags: Vec::new(),
            _scratch: None,
        }
    }

    /// An instance with its data in `scratch/name`.
    pub fn named(name: &str, scratch: &Path) -> Self {
        Self { name: name.to_owned(), ..Self::at(&scratch.join(name)) }
    }

    pub fn client_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.client_port)
    }

    /// The URL on which the server listens for clients.
    pub fn server_url(&self) -> String {
        format!("{}://127.0.0.1:{}", Transport::selected().scheme(), self.server_port)
    }

    pub fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer_port)
    }

    /// The command line of `program`, which is ringd or etcd, without the flags that select its cluster.
    pub fn command_of(&self, program: &Path) -> Command {
        let flags = MemberFlags {
            name: &self.name,
            data_dir: &self.data_dir,
            client_url: &self.server_url(),
            peer_url: &self.peer_url(),
            listen_peer: None,
        };
        let mut command = flags.apply(Command::new(program));
        if Transport::selected().has_tls {
            let file = transport::certificate();
            command.arg("--cert-file").arg(file).arg("--key-file").arg(file);
        }
        command
    }

    /// The command line of the only member of a cluster.
    pub fn command(&self) -> Command {
        let mut command = self.command_of(&ringd_program());
        command.args(["--initial-cluster", &format!("{}={}", self.name, self.peer_url())]).args(&self.flags);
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
        Client::open(self.client_port).expect("the server accepts connections")
    }

    /// Sends a request on a new connection. `None` if there is no response.
    pub fn try_request(&self, method: &str, path: &str, form: &str) -> Option<HttpResponse> {
        Client::open(self.client_port).ok()?.try_request(method, path, form).ok()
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
