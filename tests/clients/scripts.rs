//! The client libraries, and the scripts that use them.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ringd_testkit::transport::{Transport, certificate};
use ringd_testkit::{Instance, installed_path};

/// A script takes about ten seconds on an idle machine.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(300);
pub const PYTHON_ETCD: Library = Library {
    name: "python_etcd",
    script: "python_etcd.py",
    interpreter: "bin/python",
    versions: include_str!("requirements.txt"),
    groups: &["values", "directories", "conditions", "ttl", "watches", "locks", "elections", "service", "auth"],
};
pub const PYTHON_ETCD3: Library = Library {
    name: "python_etcd3",
    script: "python_etcd3.py",
    interpreter: "bin/python",
    versions: include_str!("requirements-etcd3.txt"),
    groups: &["values", "ranges", "transactions", "leases", "watches", "locks"],
};
pub const NODE_ETCD: Library = Library {
    name: "node_etcd",
    script: "node_etcd.js",
    interpreter: "node",
    versions: include_str!("package-lock.json"),
    groups: &["values", "directories", "conditions", "ttl", "watches", "elections", "hosts", "service"],
};
/// Installed in the same folder as [`NODE_ETCD`].
pub const NODE_ETCD3: Library = Library {
    script: "node_etcd3.js",
    groups: &["values", "ranges", "transactions", "leases", "watches", "locks", "elections"],
    ..NODE_ETCD
};

/// A client library and the script that uses it.
pub struct Library {
    /// The library's folder in `installed()`.
    pub name: &'static str,
    pub script: &'static str,
    /// A program in the library's folder or on PATH.
    pub interpreter: &'static str,
    /// The versions that must be installed.
    pub versions: &'static str,
    /// The groups of checks in the script.
    pub groups: &'static [&'static str],
}

impl Library {
    /// The script's command line without its arguments.
    pub fn command(&self) -> Command {
        let folder = installed_path(self.name);
        let versions = fs::read_to_string(folder.join("installed")).unwrap_or_default();
        assert!(versions == self.versions, "other versions of {} are installed: run `.ci/install`", self.name);

        let own = folder.join(self.interpreter);
        let mut command = Command::new(if own.exists() { own.as_path() } else { Path::new(self.interpreter) });
        command.env("NODE_PATH", folder.join("node_modules"));
        // The libraries use deprecated functions.
        command.env("NODE_OPTIONS", "--no-deprecation").env("PYTHONWARNINGS", "ignore");
        // The libraries would use a proxy even for loopback.
        for name in ["http_proxy", "https_proxy", "all_proxy", "grpc_proxy"] {
            command.env_remove(name).env_remove(name.to_uppercase());
        }
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(self.script));
        command
    }
}

/// A running script, which is killed when the value is dropped.
pub struct Script(pub Child);

impl Drop for Script {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs all checks of a script with a server.
pub fn run(mut command: Command, instance: &Instance, groups: &[&str]) {
    let file = tempfile::NamedTempFile::new().expect("an output file");
    let reopen = || file.reopen().expect("an output file");
    if Transport::selected().has_tls {
        for name in ["SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS", "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"] {
            command.env(name, certificate());
        }
    }
    command.arg(instance.server_url()).args(groups).stdin(Stdio::null()).stdout(reopen()).stderr(reopen());
    let mut script = Script(command.spawn().expect("the interpreter starts"));
    let output = || fs::read_to_string(file.path()).expect("an output file");
    let begun = Instant::now();
    let status = loop {
        if let Some(status) = script.0.try_wait().expect("a child") {
            break status;
        }
        assert!(begun.elapsed() < SCRIPT_TIMEOUT, "the script did not end:\n{}", output());
        std::thread::sleep(Duration::from_millis(20));
    };
    let output = output();
    assert!(status.success(), "{command:?} ended with {status}:\n{output}");
    for group in groups {
        assert!(output.contains(&format!("ok {group}/")), "no check of {group} has run:\n{output}");
    }
}
