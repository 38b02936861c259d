//! A real kube-apiserver on loopback, with kubectl and controllers. `tests/clients/install.sh` installs the programs.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::process::{Command, Output};
use std::sync::Arc;

use ringd_client::Tls;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde_json::{Value, json};

use crate::authority::CertificateFiles;
use crate::{Client, Server, free_port, installed_path, wait_for};

const TOKEN: &str = "tests-only";
const FLAGS: [&str; 9] = [
    "--bind-address=127.0.0.1",
    "--advertise-address=127.0.0.1",
    "--endpoint-reconciler-type=none",
    "--service-account-issuer=https://tests",
    "--service-cluster-ip-range=10.0.0.0/24",
    "--enable-priority-and-fairness=false",
    // Pods would have to wait for the controller that creates service accounts.
    "--disable-admission-plugins=ServiceAccount",
    "--etcd-healthcheck-timeout=60s",
    "--etcd-readycheck-timeout=60s",
];

/// A kube-apiserver, killed when dropped.
pub struct Kubernetes {
    server: Server,
    port: u16,
    tls: Arc<ClientConfig>,
    files: CertificateFiles,
}

impl Kubernetes {
    pub fn is_installed() -> bool {
        crate::programs::target_tmp_dir().join("clients/kubernetes/bin").exists()
    }

    /// Starts a kube-apiserver and waits until it is ready.
    pub fn start(store_url: &str, flags: &[&str]) -> Self {
        let (port, files) = (free_port(), CertificateFiles::new());
        write_credentials(&files, port);

        let mut command = command("kube-apiserver", &files);
        command.args(["--etcd-servers", store_url, "--secure-port", &port.to_string()]).args(FLAGS).args(flags);
        for (flag, file) in [
            ("--token-auth-file", "tokens"),
            ("--tls-cert-file", "good.crt"),
            ("--tls-private-key-file", "good.key"),
            ("--service-account-key-file", "good.crt"),
            ("--service-account-signing-key-file", "good.key"),
        ] {
            command.arg(flag).arg(files.path(file));
        }

        let tls = Tls::load(None, None, Some(&files.path("ca.crt"))).expect("a certificate");
        let api = Self { server: Server::spawn(command), port, tls: tls.config().expect("a configuration"), files };
        api.get_text("/readyz");
        api.get_text("/api/v1/namespaces/default");
        api
    }

    /// Starts a kube-controller-manager. `controllers` are names with commas between them.
    pub fn controller_manager(&self, controllers: &str) -> Server {
        let mut command = self.client_command("kube-controller-manager");
        command.args(["--controllers", controllers, "--leader-elect=false", "--secure-port=0", "--kube-api-qps=500"]);
        Server::spawn(command)
    }

    pub fn try_kubectl(&self, args: &[&str]) -> Output {
        self.client_command("kubectl").args(args).output().expect("kubectl starts")
    }

    /// Returns the standard output. Panics if kubectl fails.
    pub fn kubectl(&self, args: &[&str]) -> String {
        self.run("kubectl", args)
    }

    /// Returns the standard output. Panics if Helm fails.
    pub fn helm(&self, args: &[&str]) -> String {
        self.run("helm", args)
    }

    fn run(&self, program: &str, args: &[&str]) -> String {
        let output = self.client_command(program).args(args).output().expect("the program starts");
        assert!(output.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs `kubectl apply`, without the slow download of schemas for validation.
    pub fn apply(&self, yaml: &str) {
        let file = tempfile::NamedTempFile::new().expect("a scratch file");
        std::fs::write(&file, yaml).expect("a scratch file");
        self.kubectl(&["apply", "--validate=false", "--filename", &file.path().to_string_lossy()]);
    }

    /// Returns the status and the body. The body of a `PATCH` is a merge patch.
    pub fn try_request(&self, method: &str, path: &str, json: &str) -> Option<(u16, String)> {
        assert!(!self.server.has_exited(), "the kube-apiserver has exited");
        let tls = ClientConnection::new(Arc::clone(&self.tls), IpAddr::from(Ipv4Addr::LOCALHOST).into()).ok()?;
        let mut stream = StreamOwned::new(tls, Client::open(self.port).ok()?.stream);

        let format = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let headers = format!("Authorization: Bearer {TOKEN}\r\nContent-Type: application/{format}");
        let request = format!("{method} {path} HTTP/1.0\r\n{headers}\r\nContent-Length: {}\r\n\r\n{json}", json.len());
        stream.write_all(request.as_bytes()).ok()?;

        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
    }

    /// Waits until the path exists, and returns its JSON.
    pub fn get(&self, path: &str) -> Value {
        serde_json::from_str(&self.get_text(path)).expect("JSON")
    }

    fn get_text(&self, path: &str) -> String {
        wait_for(path, || self.try_request("GET", path, "").filter(|(status, _)| *status == 200)).1
    }

    fn client_command(&self, name: &str) -> Command {
        let mut command = command(name, &self.files);
        command.arg("--kubeconfig").arg(self.files.path("kubeconfig"));
        command
    }
}

/// Without the user's environment and home, a program can't find another cluster.
fn command(name: &str, files: &CertificateFiles) -> Command {
    let folder = if name == "helm" { "helm/bin" } else { "kubernetes/bin" };
    let mut command = Command::new(installed_path(folder).join(name));
    // Fewer garbage collections save processor time.
    command.env_clear().env("HOME", files.path("home")).env("GOGC", "400");
    command
}

fn write_credentials(files: &CertificateFiles, port: u16) {
    let cluster = json!({"server": format!("https://127.0.0.1:{port}"), "certificate-authority": files.text("ca.crt")});
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "tests", "cluster": cluster}],
        "users": [{"name": "tests", "user": {"token": TOKEN}}],
        "contexts": [{"name": "tests", "context": {"cluster": "tests", "user": "tests"}}],
        "current-context": "tests",
    });

    std::fs::write(files.path("kubeconfig"), config.to_string()).expect("a scratch file");
    std::fs::write(files.path("tokens"), format!("{TOKEN},tester,1,system:masters\n")).expect("a scratch file");
}
