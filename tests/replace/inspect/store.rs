//! The files of an etcd that has lost its power, and checks of what a rescue makes of them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{delete_request, put_request, revision};
use ringd_testkit::{scratch, wait_for};
use serde_json::Value;

use super::copies::{DATABASE, DirectoryCopy};
use super::workload::{compact, if_unchanged, state_at};
use super::{Replacement, objects, started};
use crate::replace::replacement::Program::Etcd;
use crate::tools::common::text;

/// Only a compaction, a snapshot, a deletion or [`commit`] ends a transaction of the database.
const FLAGS: [&str; 2] = ["--snapshot-count=1000", "--backend-batch-interval=1h"];
/// The number of keys that are written first. Some of them are deleted later.
const KEYS: usize = 1300;
pub const LEASE: i64 = 7;

pub struct Store {
    pub cluster: Replacement,
    /// The output of `ls --json`.
    pub state: Vec<Value>,
    /// The database before the last raft snapshot, and before the last transaction.
    pub old_database: Vec<u8>,
    pub previous_database: Vec<u8>,
    /// The revision and the entry with which a purged log begins.
    pub first_logged: (i64, u64),
}

fn commit(client: &GrpcClient) {
    client.call_empty::<()>(Method::Hash, &[]).unwrap();
}

/// Half of the keys are written as a kube-apiserver does it.
pub fn key(number: usize) -> String {
    format!("/{}/shop/{number:04}", ["registry/configmaps", "plain"][number % 2])
}

pub fn value(number: usize, round: usize) -> String {
    format!("<{number:04}-{round}>{}", "x".repeat(if number % 100 == 50 { 9000 } else { 400 }))
}

impl Store {
    pub fn run() -> Self {
        let mut cluster = started(1, &FLAGS);
        let (client, database) = (cluster.grpc(0), cluster.nodes[0].data_dir.join(DATABASE));
        let mut revisions = BTreeMap::new();
        let mut write = |number: usize, round: Option<usize>| {
            let (key, value) = (key(number), round.map(|round| value(number, round)));
            let header = match &value {
                _ if number.is_multiple_of(2) => {
                    let expected = revisions.remove(&number).unwrap_or(0);
                    client.call(&if_unchanged(&key, expected, value.as_deref().map(str::as_bytes))).unwrap().header
                }
                Some(value) => {
                    let lease = if number % 10 == 1 { LEASE } else { 0 };
                    client.call(&PutRequest { lease, ..put_request(&key, value) }).unwrap().header
                }
                None => client.call(&delete_request(&key, "")).unwrap().header,
            };
            revisions.extend(round.map(|_| (number, revision(&header))));
            revision(&header)
        };
        let read_database = || {
            commit(&client);
            fs::read(&database).unwrap()
        };

        client.call(&LeaseGrantRequest { id: LEASE, ttl: 5000 }).unwrap();
        client.add_user("alice").unwrap();
        (0..KEYS).for_each(|number| _ = write(number, Some(0)));
        commit(&client);
        (0..KEYS).step_by(7).for_each(|number| _ = write(number, Some(1)));
        compact(&client, (0..KEYS).step_by(13).map(|number| write(number, None)).max().unwrap());

        (0..KEYS).step_by(9).for_each(|number| _ = write(number, Some(2)));
        let first_logged = (write(1, Some(2)), cluster.status(0).raft_index);
        (0..KEYS).step_by(11).for_each(|number| _ = write(number, Some(3)));
        let old_database = read_database();

        (0..KEYS).step_by(5).for_each(|number| _ = write(number, Some(4)));
        (0..KEYS).step_by(35).for_each(|number| _ = write(number, None));
        cluster.wait_for_log(0, "\"snapshot-index\":2");
        let previous_database = read_database();

        (KEYS - 20..KEYS + 20).for_each(|number| _ = write(number, Some(5)));
        commit(&client);
        let state = state_at(&client, 0);
        cluster.kill(0);
        Self { cluster, state, old_database, previous_database, first_logged }
    }

    pub fn copy(&self) -> DirectoryCopy {
        DirectoryCopy::of(&self.cluster.nodes[0].data_dir)
    }

    /// As in every older cluster, the log of this copy doesn't begin with the first entry.
    pub fn purged_copy(&self) -> DirectoryCopy {
        let copy = self.copy();
        copy.purge_before(self.first_logged.1);
        copy
    }
}

/// Whether etcd serves reads with a copy of this data directory.
pub fn etcd_starts(path: &Path) -> bool {
    let mut cluster = Replacement::new(1, &["--election-timeout=500"]);
    fs::create_dir_all(&cluster.nodes[0].data_dir).unwrap();
    let mut copy = Command::new("cp");
    assert!(copy.arg("-r").arg(path.join("member")).arg(&cluster.nodes[0].data_dir).status().unwrap().success());

    cluster.launch(0, Etcd);
    wait_for("etcd to start or to fail", || {
        let is_serving = || cluster.try_request(0, "GET", "/version", "").map(|_| true);
        if cluster.server(0).has_exited() { Some(false) } else { is_serving() }
    })
}

/// The result of `ringwal rescue`.
pub struct Rescue {
    _scratch: tempfile::TempDir,
    pub file: PathBuf,
    /// The keys with their doubts.
    pub listed: BTreeMap<String, String>,
    pub summary: Value,
}

impl Rescue {
    pub fn of(path: &Path, flags: &str) -> Self {
        Self::try_of(path, flags).expect("a snapshot")
    }

    /// `None` if no key is left.
    pub fn try_of(path: &Path, flags: &str) -> Option<Self> {
        let scratch = scratch();
        let file = scratch.path().join("rescued.db");
        let (code, out, err) = super::ringwal(path, format!("rescue {} --json {flags}", file.display()).trim_end());
        assert!(code == 0 || code == 1 && err.contains("no key can be rescued"), "{code}: {err}");
        assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), usize::from(code == 0));

        let mut lines = Vec::from_iter(out.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
        let (summary, word) = (lines.pop().unwrap(), |value: &Value| value.as_str().unwrap().to_owned());
        let listed = lines.iter().map(|line| (word(&line["key"]), word(&line["doubt"]))).collect();
        (code == 0).then_some(Self { _scratch: scratch, file, listed, summary })
    }

    pub fn is_complete(&self) -> bool {
        self.listed.is_empty() && self.summary["losses"] == serde_json::json!([])
    }

    /// The keys in the snapshot, according to ringwal.
    pub fn keys(&self) -> Vec<Value> {
        objects(0, &self.file, "ls")
    }

    /// Restores the snapshot with etcd's tool, and starts etcd.
    pub fn restore(&self) -> Replacement {
        self.restore_with(None)
    }

    pub fn restore_with(&self, login: Option<(&'static str, &'static str)>) -> Replacement {
        let mut cluster = self.restore_without_start();
        cluster.login = login;
        cluster.start(0, Etcd);
        cluster
    }

    pub fn restore_without_start(&self) -> Replacement {
        let cluster = Replacement::new(1, &["--election-timeout=500"]);
        let tool = cluster.etcd.program.with_file_name(if cluster.etcd.minor < 5 { "etcdctl" } else { "etcdutl" });
        let (mut restore, node) = (Command::new(tool), &cluster.nodes[0]);
        restore.args(["snapshot", "restore", "--name", &node.name, "--initial-cluster", &cluster.initial(&[0])]);
        restore
            .args(["--initial-advertise-peer-urls", &node.peer_url, "--data-dir"])
            .args([&node.data_dir, &self.file]);

        let output = restore.output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
        cluster
    }

    /// Checks that each wrong key is listed, and that missing ones are reported. Returns the number of right values.
    pub fn check(&self, found: &[Value], expected: &[Value], context: &str) -> usize {
        let by_key = |lines: &[Value]| -> BTreeMap<String, Value> {
            lines.iter().map(|line| (line["key"].as_str().unwrap().to_owned(), line.clone())).collect()
        };
        let (found, expected, summary) = (by_key(found), by_key(expected), &self.summary);
        assert_eq!(summary["keys"], found.len(), "{context}: {summary}");

        let content = |line: &Value| (line["value"].clone(), line["lease"].clone());
        for (key, line) in found.iter().filter(|(key, _)| !self.listed.contains_key(*key)) {
            let is_right = expected.get(key).is_some_and(|right| match self.is_complete() {
                true => right == line,
                false => content(right) == content(line),
            });
            assert!(is_right, "{context}: {line:.200} instead of {:.200?}: {summary}", expected.get(key));
        }
        for key in expected.keys().filter(|key| !found.contains_key(*key) && !self.listed.contains_key(*key)) {
            assert!(summary["losses"][0].is_string(), "{context}: {key} is missing: {summary}");
        }
        found.iter().filter(|(key, line)| expected.get(*key).map(content) == Some(content(line))).count()
    }
}
