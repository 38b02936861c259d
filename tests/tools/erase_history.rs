//! `DELETE /history` and `ringctl erase-history`: erased values are in no file and no response, and later changes remain.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Client, HttpResponse, Instance, PATIENCE, scratch, tail_segment, wait_until};
use serde_json::Value;

use super::common::{RINGWAL, all_text, ringctl};

/// All secrets contain this text.
const SECRET: &str = "top-secret";

/// The client address of a member.
#[derive(Clone, Copy)]
struct Endpoint(SocketAddr);

impl Endpoint {
    fn of(instance: &Instance) -> Self {
        Self(SocketAddr::from(([127, 0, 0, 1], instance.client_port)))
    }

    fn try_run(self, api: &str, args: &[&str]) -> Result<String, String> {
        let output = ringctl(api, &[&["--endpoints", &format!("http://{}", self.0)], args].concat());
        if output.status.success() { Ok(all_text(&output)) } else { Err(all_text(&output)) }
    }

    fn run(self, api: &str, args: &[&str]) -> String {
        self.try_run(api, args).unwrap_or_else(|text| panic!("{args:?}: {text}"))
    }

    /// Sends a request for `localhost`, because `/history` refuses unknown host names.
    fn ask(self, method: &str, target: &str) -> HttpResponse {
        let mut client = Client::connect(self.0, PATIENCE).expect("a connection");
        client.send(format!("{method} {target} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
        client.receive()
    }

    fn revision(self) -> u64 {
        let answer: Value = serde_json::from_str(&self.run("3", &["get", "none", "-w", "json"])).expect("JSON");
        answer["header"]["revision"].as_u64().expect("a revision")
    }

    /// Writes short and long secrets in both APIs, and calls `between`. Then overwrites or deletes them, last in the v3 API.
    fn leak(self, between: impl FnOnce()) {
        for (api, put) in [("2", "set"), ("3", "put")] {
            for key in ["/overwritten", "/deleted"] {
                self.run(api, &[put, key, SECRET]);
                self.run(api, &[put, &format!("{key}-long"), &SECRET.repeat(100)]);
            }
        }
        between();
        for (api, put, delete) in [("2", "set", "rm"), ("3", "put", "del")] {
            for suffix in ["", "-long"] {
                self.run(api, &[put, &format!("/overwritten{suffix}"), &"harmless".repeat(30)]);
                self.run(api, &[delete, &format!("/deleted{suffix}")]);
            }
        }
    }

    /// Writes the key `/later` in both APIs.
    fn write_later(self, value: &str) {
        self.run("2", &["set", "/later", value]);
        self.run("3", &["put", "/later", value]);
    }

    /// The values in the history of all keys, the newest first.
    fn logged_values(self) -> Vec<String> {
        let response = self.ask("GET", "/history?key=&prefix=true");
        assert!(response.status == 200 && !response.text().contains(SECRET), "{response:?}");
        let lines: Vec<Value> = response.text().lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        assert_eq!(lines.last().map(|last| &last["end"]), Some(&Value::Bool(true)), "{lines:?}");
        lines.iter().filter_map(|line| Some(line["value"].as_str()?.to_owned())).collect()
    }

    /// Checks that no API shows the secrets of [`Endpoint::leak`], whose revisions begin with 2.
    fn assert_no_secret(self) {
        self.logged_values();
        for at in ["rev:2", "rev:5", "raft:6", "raft:12", "7", "1h"] {
            let response = self.ask("GET", &format!("/history/at?key=&prefix=true&at={at}"));
            assert!(response.status == 400 && !response.text().contains(SECRET), "{at}: {response:?}");
        }
        for args in [&["get", "/overwritten", "--rev=2"], &["watch", "/overwritten", "--rev=2"]] {
            assert!(self.try_run("3", args).expect_err("an error").contains("compacted"), "{args:?}");
        }
        assert_eq!(self.ask("GET", "/v2/keys/?wait=true&recursive=true&waitIndex=1").json()["errorCode"], 401);
        assert!(self.run("2", &["get", "/overwritten-long"]).contains("harmless"));
        assert!(self.run("3", &["get", "/overwritten-long"]).contains("harmless"));
    }
}

/// The files below `directory` that contain a secret.
fn files_with_secret(directory: &Path) -> Vec<PathBuf> {
    let found = std::process::Command::new("grep").args(["-rlF", SECRET]).arg(directory).output().expect("grep runs");
    String::from_utf8_lossy(&found.stdout).lines().map(PathBuf::from).collect()
}

fn assert_no_file_has_secret(directory: &Path) {
    assert!(directory.is_dir());
    assert_eq!(files_with_secret(directory), [] as [PathBuf; 0]);
}

fn kept_directories(data_dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(data_dir.join("member")).expect("a directory").map(|entry| entry.expect("a name").path());
    paths.filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("history"))).collect()
}

#[test]
fn all_members_erase_secrets_and_keep_the_later_history() {
    let mut cluster = Cluster::new(3, &["--snapshot-count=7", "--max-snapshots=0"]).started();
    let members: Vec<_> = cluster.nodes.iter().map(|node| Endpoint(node.address())).collect();
    members[0].leak(|| ());
    let moment = format!("rev:{}", members[0].revision());
    members[0].write_later("one");
    cluster.wait_until_equal();
    cluster.stop(2);
    cluster.leader();
    members[1].write_later("two");
    assert!(cluster.nodes.iter().all(|node| files_with_secret(&node.data_dir).len() > 1));

    let refusal = members[0].try_run("2", &["erase-history", "--before", &moment]).expect_err("a refusal");
    assert!(refusal.contains("can't be undone") && refusal.contains("--yes"), "{refusal}");
    assert!(members[0].ask("GET", "/history?key=/deleted").text().contains(SECRET));

    let report = members[0].run("2", &["erase-history", "--before", &moment, "--yes"]);
    for expected in [&moment, "m0: done\n", "m1: done\n", "m2: unreachable", "backups"] {
        assert!(report.contains(expected), "{report}");
    }
    cluster.nodes[..2].iter().for_each(|node| assert_no_file_has_secret(&node.data_dir));

    cluster.restart(2);
    wait_until("m2 to erase its files", || cluster.log(2).contains("removed the erased history"));
    assert_no_file_has_secret(&cluster.nodes[2].data_dir);

    members[0].write_later("three");
    cluster.wait_until_equal();
    cluster.move_leader(0);
    cluster.kill(1);
    cluster.restart(1);
    (0..3).for_each(|member| cluster.wait_until_served(member));
    for member in &members[..2] {
        assert_eq!(member.logged_values(), ["three", "three", "two", "two", "one", "one"]);
        assert!(member.run("3", &["show", "/overwritten-long", "--at", &moment]).contains("harmless"));
    }
    assert!(members[2].logged_values().ends_with(&["one", "one"].map(String::from)));
    members.iter().for_each(|member| member.assert_no_secret());

    let copies = scratch();
    let [data, backup, saved] = [cluster.nodes[1].data_dir.clone(), copies.path().join("b"), copies.path().join("s")]
        .map(|path| path.display().to_string());
    members[1].run("2", &["backup", "--data-dir", &data, "--backup-dir", &backup]);
    members[1].run("3", &["snapshot", "save", &saved]);
    assert_no_file_has_secret(copies.path());
    cluster.nodes.iter().for_each(|node| assert_no_file_has_secret(&node.data_dir));
}

#[test]
fn spares_and_kept_changes_are_erased_too() {
    let instance = Instance::new();
    let (server, member) = (instance.start(), Endpoint::of(&instance));
    member.leak(|| drop(member.run("3", &["defrag"])));
    member.write_later("one");
    let second = format!("rev:{}", member.revision());
    member.write_later("two");

    // A recycled segment keeps its old frames.
    server.kill();
    let wal = instance.data_dir.join("member/wal");
    let segment = files_with_secret(&wal).pop().expect("a segment");
    fs::copy(segment, wal.join("spare-99")).expect("a copy");
    let server = instance.start();

    // The secrets exist after the first moment, so they remain.
    member.run("3", &["erase-history", "--before=rev:3", "--yes"]);
    let [kept] = &kept_directories(&instance.data_dir)[..] else { panic!("one directory") };
    let logged = std::process::Command::new(&*RINGWAL).arg("log").arg(kept).output().expect("ringwal runs");
    assert!(logged.status.success() && all_text(&logged).contains(SECRET), "{logged:?}");
    assert_eq!(files_with_secret(&wal), [] as [PathBuf; 0]);

    member.write_later("three");
    member.run("3", &["erase-history", "--before", &second, "--yes"]);
    assert_no_file_has_secret(&instance.data_dir);
    assert_eq!(member.logged_values(), ["three", "three", "two", "two"]);

    // Repeating an erasure with an earlier moment erases nothing more.
    assert!(member.run("3", &["erase-history", "--before=rev:3", "--yes"]).contains(&second));
    assert_eq!(member.logged_values(), ["three", "three", "two", "two"]);

    // The last change of the v2 API has the secret as its previous value.
    member.run("2", &["set", "/last", SECRET]);
    member.run("2", &["rm", "/last"]);
    let report = member.ask("DELETE", "/history?before=now").json();
    assert_eq!(report["members"][0]["state"], "done", "{report}");
    let last = format!("/v2/keys/last?wait=true&waitIndex={}", report["before"]["index"]);
    assert_eq!(member.ask("GET", &last).json()["errorCode"], 401);
    assert_no_file_has_secret(&instance.data_dir);
    assert_eq!(kept_directories(&instance.data_dir), [] as [PathBuf; 0]);

    server.kill();
    let _server = instance.start();
    member.assert_no_secret();
    assert_eq!(member.logged_values(), [""; 0]);
}

#[test]
fn later_changes_in_several_segments_outlast_the_snapshot_of_the_erasure() {
    let instance = Instance::with_flags(&["--max-snapshots=1"]);
    let (_server, member) = (instance.start(), Endpoint::of(&instance));
    ["one", "two"].iter().for_each(|value| member.write_later(value));
    let form = format!("value={}", "x".repeat(1 << 20));
    // This reaches the third segment, and fits into the shortest history.
    for _ in 0..24 {
        assert!(instance.request("PUT", "/v2/keys/large?noValueOnSuccess=true", &form).status < 300);
    }
    member.write_later("three");
    assert!(tail_segment(&instance.data_dir).to_string_lossy().contains("/0000000000000003-"));

    member.run("3", &["erase-history", "--before=rev:2", "--yes"]);
    let mut values = member.logged_values();
    assert_eq!(values.len(), 28);
    values.retain(|value| !value.starts_with('x'));
    assert_eq!(values, ["three", "three", "two", "two"]);
}

#[test]
fn the_kept_changes_end_with_the_log_that_continues_them() {
    let instance = Instance::with_flags(&["--ringd-history-retention=0"]);
    let (_server, member) = (instance.start(), Endpoint::of(&instance));
    ["one", "two"].iter().for_each(|value| member.write_later(value));
    member.run("3", &["erase-history", "--before=rev:2", "--yes"]);
    assert_eq!(kept_directories(&instance.data_dir).len(), 1);

    member.write_later("three");
    member.run("3", &["defrag"]);
    wait_until("the kept changes to be removed", || kept_directories(&instance.data_dir).is_empty());
}

#[test]
fn archives_and_inspected_files_are_reported_and_not_served() {
    let scratch = scratch();
    let archive = scratch.path().canonicalize().expect("a directory").join("archive");
    let instance = Instance::with_flags(&[&format!("--ringd-archive-dir={}", archive.display())]);
    let (_server, member) = (instance.start(), Endpoint::of(&instance));
    member.leak(|| ());
    let moment = format!("rev:{}", member.revision());
    member.write_later("one");
    fs::create_dir(instance.data_dir.join("member/differing-7")).expect("a directory");

    let report = member.run("3", &["erase-history", "--before", &moment, "--yes"]);
    assert!(report.contains(&format!("{} on default", archive.display())), "{report}");
    assert!(report.contains("member/differing-7 on default"), "{report}");
    wait_until("the archive to take the log", || files_with_secret(&instance.data_dir).is_empty());
    assert!(!files_with_secret(&archive).is_empty());

    member.assert_no_secret();
    assert_eq!(member.logged_values(), ["one", "one"]);
}

#[test]
fn wrong_requests_erase_nothing() {
    let instance = Instance::new();
    let (server, member) = (instance.start(), Endpoint::of(&instance));
    member.write_later("one");
    for (query, expected) in [
        ("", "before is missing"),
        ("before=now&key=/later", "unknown parameter"),
        ("before=rev:99", "later than the log"),
        ("before=raft:0", "no history before this moment"),
    ] {
        let response = member.ask("DELETE", &format!("/history?{query}"));
        assert!(response.status == 400 && response.text().contains(expected), "{query}: {response:?}");
    }
    assert_eq!(member.logged_values(), ["one", "one"]);

    for user in ["root:pw", "reader:pw"] {
        member.run("3", &["user", "add", user]);
    }
    member.run("3", &["user", "grant-role", "root", "root"]);
    member.run("3", &["auth", "enable"]);
    let erase = |user: &str| member.try_run("3", &["--user", user, "erase-history", "--before=now", "--yes"]);
    assert_eq!(member.ask("DELETE", "/history?before=now").status, 401);
    erase("reader:pw").expect_err("a refusal");
    assert!(member.run("3", &["--user=root:pw", "log", "/later"]).contains("one"));
    erase("root:pw").expect("a report");
    server.wait_for_log("the user \"root\" at 127.0.0.1 erases the history");
}
