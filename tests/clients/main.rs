//! Runs scripts that use client libraries for etcd against ringd. If etcd 3.4 is on PATH, the scripts also run against
//! it, to prove that they test etcd's behavior.
//!
//! `install.sh` installs the libraries. The tests download nothing, and skip missing libraries.
#![allow(clippy::disallowed_methods, reason = "a test of real processes measures real time")]

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ringd_testkit::installed_path;
use ringd_testkit::transport::{Transport, certificate};
use ringd_testkit::{Instance, etcd_program};

/// A script takes about ten seconds on an idle machine.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(300);

/// A client library and the script that uses it.
struct Library {
    /// The library's folder in `installed()`.
    name: &'static str,
    script: &'static str,
    /// A program in the library's folder or on PATH.
    interpreter: &'static str,
    /// The versions that must be installed.
    versions: &'static str,
    /// The groups of checks in the script.
    groups: &'static [&'static str],
}

const PYTHON_ETCD: Library = Library {
    name: "python_etcd",
    script: "python_etcd.py",
    interpreter: "bin/python",
    versions: include_str!("requirements.txt"),
    groups: &["values", "directories", "conditions", "ttl", "watches", "locks", "elections", "service", "auth"],
};

const PYTHON_ETCD3: Library = Library {
    name: "python_etcd3",
    script: "python_etcd3.py",
    interpreter: "bin/python",
    versions: include_str!("requirements-etcd3.txt"),
    groups: &["values", "ranges", "transactions", "leases", "watches", "locks"],
};

const NODE_ETCD: Library = Library {
    name: "node_etcd",
    script: "node_etcd.js",
    interpreter: "node",
    versions: include_str!("package-lock.json"),
    groups: &["values", "directories", "conditions", "ttl", "watches", "elections", "hosts", "service"],
};

/// Installed in the same folder as [`NODE_ETCD`].
const NODE_ETCD3: Library = Library {
    script: "node_etcd3.js",
    groups: &["values", "ranges", "transactions", "leases", "watches", "locks", "elections"],
    ..NODE_ETCD
};

impl Library {
    /// The script's command line without its arguments.
    fn command(&self) -> Command {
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
struct Script(Child);

impl Drop for Script {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs all checks of a script with a server.
fn run(mut command: Command, instance: &Instance, groups: &[&str]) {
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

fn test_with_ringd(library: &Library) {
    let instance = Instance::new();
    let _server = instance.start();
    run(library.command(), &instance, library.groups);
}

fn test_with_etcd(library: &Library) {
    let instance = Instance::new();
    let cluster = format!("default={}", instance.peer_url);
    let _server = instance.started(instance.etcd(&etcd_program(), &["--initial-cluster", &cluster]));
    run(library.command(), &instance, library.groups);
}

#[test]
fn python_etcd_works_with_ringd() {
    test_with_ringd(&PYTHON_ETCD);
}

#[test]
fn node_etcd_works_with_ringd() {
    test_with_ringd(&NODE_ETCD);
}

#[test]
fn python_etcd3_works_with_ringd() {
    test_with_ringd(&PYTHON_ETCD3);
}

#[test]
fn node_etcd3_works_with_ringd() {
    test_with_ringd(&NODE_ETCD3);
}

#[test]
fn node_etcd3_works_with_etcd() {
    test_with_etcd(&NODE_ETCD3);
}

#[test]
fn python_etcd3_works_with_etcd() {
    test_with_etcd(&PYTHON_ETCD3);
}

#[test]
fn python_etcd_works_with_etcd() {
    test_with_etcd(&PYTHON_ETCD);
}

#[test]
fn node_etcd_works_with_etcd() {
    test_with_etcd(&NODE_ETCD);
}

#[test]
fn all_groups_of_the_scripts_are_run() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients");
    for (library, start) in
        [(PYTHON_ETCD, "@check(\""), (PYTHON_ETCD3, "@check(\""), (NODE_ETCD, "GROUPS."), (NODE_ETCD3, "GROUPS.")]
    {
        let script = fs::read_to_string(folder.join(library.script)).expect("the script");
        let mut found: Vec<&str> = script
            .lines()
            .filter_map(|line| line.strip_prefix(start))
            .map(|rest| rest.split(['"', ' ']).next().unwrap_or_default())
            .collect();
        found.dedup();
        assert_eq!(found, library.groups, "{}", library.script);
    }
}

#[test]
fn the_lock_file_names_no_registry() {
    // Each machine can use its own registry. The hashes identify the packages.
    let lock: serde_json::Value = serde_json::from_str(NODE_ETCD.versions).expect("JSON");
    let packages = lock["packages"].as_object().expect("packages");
    assert!(packages.len() > 1);
    for (name, package) in packages.iter().filter(|(name, _)| !name.is_empty()) {
        assert!(package["resolved"].is_null(), "{name}: install with omit-lockfile-registry-resolved=true");
        assert!(package["integrity"].is_string(), "{name} has no hash");
    }
}
