//! `ringwal` reads the history of a store from the log of each member. The tests compare it with what clients have
//! received.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::thread;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::put_request;
use ringd_testkit::{Client, Instance, PATIENCE, Server, etcd_program, free_port, wait_for, wait_until};
use serde_json::{Value, json};

use super::common::{RINGWAL, ringctl, ringwal, text};

/// A change of a key, as a client received it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyChange {
    action: String,
    key: String,
    value: Option<String>,
    previous: Option<String>,
}

/// The values of all keys. Directories have none.
type KeyTree = BTreeMap<String, Option<String>>;

/// The changes that clients of the v2 API have received.
#[derive(Default)]
struct V2Recorder {
    /// The changes by their index.
    changes: Mutex<BTreeMap<u64, KeyChange>>,
    /// The key and the error code of each refused request.
    refusals: Mutex<Vec<(String, u64)>>,
    /// All keys at some indexes.
    trees: Vec<(u64, KeyTree)>,
}

/// The changes that clients of the v3 API have received.
#[derive(Default)]
struct V3Recorder {
    /// By revision and key.
    changes: Mutex<BTreeMap<(u64, String), KeyChange>>,
    /// The keys of transactions whose comparison failed.
    refusals: Mutex<Vec<String>>,
    /// All keys at some revisions.
    trees: Vec<(u64, KeyTree)>,
}

fn optional(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

fn required(value: &Value) -> String {
    optional(value).unwrap_or_else(|| panic!("{value} is not a string"))
}

/// The change in a response or event of the v2 API, with its index.
fn v2_change(body: &Value, is_refresh: bool) -> (u64, KeyChange) {
    let (node, previous) = (&body["node"], &body["prevNode"]);
    let action = if is_refresh { "refresh".to_owned() } else { required(&body["action"]) };
    let change = KeyChange {
        action,
        key: required(&node["key"]),
        value: optional(&node["value"]),
        previous: optional(&previous["value"]),
    };
    (node["modifiedIndex"].as_u64().expect("an index"), change)
}

impl V2Recorder {
    /// Sends a request and records the response.
    fn request(&self, client: &mut Client, method: &str, path: &str, form: &str) {
        let response = client.request(method, &format!("/v2/keys{path}"), form).json();
        if let Some(code) = response["errorCode"].as_u64() {
            let key = path.split('?').next().expect("a path").to_owned();
            self.refusals.lock().unwrap().push((key, code));
            return;
        }
        let (index, change) = v2_change(&response, form.contains("refresh=true"));
        assert_eq!(self.changes.lock().unwrap().insert(index, change), None, "two changes with one index");
    }

    /// Records all current keys. No client may write in the meantime.
    fn record_tree(&mut self, cluster: &Cluster, member: usize) {
        let response = cluster.request(member, "GET", "/v2/keys/?recursive=true&quorum=true", "");
        let (mut tree, body) = (KeyTree::new(), response.json());
        let mut directories = vec![&body["node"]];
        while let Some(directory) = directories.pop() {
            for node in directory["nodes"].as_array().into_iter().flatten() {
                tree.insert(required(&node["key"]), optional(&node["value"]));
                directories.push(node);
            }
        }
        self.trees.push((response.etcd_index(), tree));
    }

    /// Records the expired keys. Only watchers learn about them.
    fn record_expirations(&self, cluster: &Cluster, member: usize) {
        let last = cluster.request(member, "GET", "/v2/keys/", "").etcd_index();
        let mut client = connect(cluster, member);
        let mut index = 1;
        // After the last change, a watch would wait for a new one.
        while index <= last && self.changes.lock().unwrap().range(index..).next().is_some() {
            let path = format!("/v2/keys/?wait=true&recursive=true&waitIndex={index}");
            let (found, change) = v2_change(&client.request("GET", &path, "").json(), false);
            if change.action == "expire" {
                self.changes.lock().unwrap().insert(found, change);
            }
            index = found + 1;
        }
    }

    fn compare(&self, data_dir: &Path) {
        let lines = json_lines(data_dir, "log", &["--api", "2", "--refused"]);
        let (refused, changes): (Vec<&Value>, Vec<&Value>) = lines.iter().partition(|line| !line["refused"].is_null());
        let found: BTreeMap<u64, KeyChange> =
            changes.iter().map(|line| (line["index"].as_u64().expect("an index"), logged_change(line))).collect();
        assert_eq!((found.len(), &found), (changes.len(), &*self.changes.lock().unwrap()), "log");
        let code = |line: &Value| line["refused"]["code"].as_u64().expect("a code");
        let mut found: Vec<_> = refused.iter().map(|line| (required(&line["key"]), code(line))).collect();
        let mut expected = self.refusals.lock().unwrap().clone();
        found.sort();
        expected.sort();
        assert_eq!(found, expected, "log --refused");
        for pair in self.trees.windows(2) {
            let [from, to] = [&pair[0], &pair[1]].map(|(index, _)| index.to_string());
            let found = logged_differences(data_dir, &[&from, &to, "--api", "2"]);
            assert_eq!(found, differences(&pair[0].1, &pair[1].1), "diff {from} {to}");
        }
        for (index, tree) in &self.trees {
            let at = index.to_string();
            assert_eq!(&logged_tree(data_dir, &["--recursive", "--at", &at, "--api", "2"]), tree, "ls --at {at}");
            let (key, value) = tree.iter().find(|(_, value)| value.is_some()).expect("a key with a value");
            let found = text(&ringwal(data_dir, "show", &[key, "--at", &at]).stdout);
            assert_eq!(Some(found.trim_end()), value.as_deref(), "show {key} --at {at}");
        }
        let (_, tree) = self.trees.last().expect("a tree");
        let last_changes = json_lines(data_dir, "blame", &["--api", "2"]);
        assert_eq!(last_changes.len(), tree.values().filter(|value| value.is_some()).count());
        for line in &last_changes {
            let changes = self.changes.lock().unwrap();
            let last = changes.iter().rev().find(|(_, change)| line["key"] == change.key).expect("a change");
            assert_eq!(line["last"]["index"].as_u64(), Some(*last.0), "blame {line}");
        }
    }
}

fn base64(text: &str) -> String {
    STANDARD.encode(text)
}

fn from_base64(value: &Value) -> Option<String> {
    value.as_str().map(|text| String::from_utf8(STANDARD.decode(text).expect("base64")).expect("UTF-8"))
}

fn post(client: &mut Client, path: &str, request: &Value) -> Value {
    let response = client.request("POST", path, &request.to_string());
    assert_eq!(response.status, 200, "{path} {request}: {response:?}");
    response.json()
}

fn revision(response: &Value) -> u64 {
    response["header"]["revision"].as_str().and_then(|text| text.parse().ok()).expect("a revision")
}

impl V3Recorder {
    fn record(&self, revision: u64, key: &str, action: &str, value: Option<&str>, previous: Option<String>) {
        let change =
            KeyChange { action: action.to_owned(), key: key.to_owned(), value: value.map(str::to_owned), previous };
        let other = self.changes.lock().unwrap().insert((revision, key.to_owned()), change);
        assert_eq!(other, None, "a revision changed a key twice");
    }

    fn put(&self, client: &mut Client, key: &str, value: &str, lease: &str) {
        let request = json!({"key": base64(key), "value": base64(value), "lease": lease, "prev_kv": true});
        let response = post(client, "/v3/kv/put", &request);
        // JSON omits empty values.
        let previous = &response["prev_kv"];
        let previous = previous.is_object().then(|| from_base64(&previous["value"]).unwrap_or_default());
        self.record(revision(&response), key, "put", Some(value), previous);
    }

    /// Deletes all keys with a prefix, which must end with a slash.
    fn delete(&self, client: &mut Client, prefix: &str) {
        let end = format!("{}0", prefix.strip_suffix('/').expect("a slash"));
        let request = json!({"key": base64(prefix), "range_end": base64(&end), "prev_kv": true});
        let response = post(client, "/v3/kv/deleterange", &request);
        for kv in response["prev_kvs"].as_array().into_iter().flatten() {
            let key = from_base64(&kv["key"]).expect("a key");
            self.record(revision(&response), &key, "delete", None, from_base64(&kv["value"]));
        }
    }

    fn compare_and_swap(&self, client: &mut Client, key: &str, old: &str, new: &str) {
        let compare = json!({"key": base64(key), "target": "VALUE", "result": "EQUAL", "value": base64(old)});
        let put = json!({"request_put": {"key": base64(key), "value": base64(new)}});
        let response = post(client, "/v3/kv/txn", &json!({"compare": [compare], "success": [put]}));
        if response["succeeded"] == true {
            self.record(revision(&response), key, "put", Some(new), Some(old.to_owned()));
        } else {
            self.refusals.lock().unwrap().push(key.to_owned());
        }
    }

    /// Puts a key with a lease, and waits until it expires. No other client may write in the meantime.
    fn expire(&self, client: &mut Client, key: &str, value: &str) {
        let lease = required(&post(client, "/v3/lease/grant", &json!({"TTL": "1"}))["ID"]);
        self.put(client, key, value, &lease);
        let request = json!({"key": base64(key)});
        let response = wait_for("the end of the lease", || {
            Some(post(client, "/v3/kv/range", &request)).filter(|response| response["kvs"].is_null())
        });
        self.record(revision(&response), key, "expire", None, Some(value.to_owned()));
    }

    /// Records all current keys. No client may write in the meantime.
    fn record_tree(&mut self, client: &mut Client) {
        let response = post(client, "/v3/kv/range", &json!({"key": "AA==", "range_end": "AA=="}));
        let key_value =
            |kv: &Value| (from_base64(&kv["key"]).expect("a key"), Some(from_base64(&kv["value"]).unwrap_or_default()));
        let tree = response["kvs"].as_array().into_iter().flatten().map(key_value).collect();
        self.trees.push((revision(&response), tree));
    }

    fn compare(&self, data_dir: &Path) {
        let lines = json_lines(data_dir, "log", &["--api", "3", "--refused"]);
        let (refused, changes): (Vec<&Value>, Vec<&Value>) = lines.iter().partition(|line| !line["refused"].is_null());
        let revision_and_key = |line: &Value| (line["revision"].as_u64().expect("a revision"), required(&line["key"]));
        let found: BTreeMap<_, KeyChange> =
            changes.iter().map(|line| (revision_and_key(line), logged_change(line))).collect();
        let changes_of_clients = self.changes.lock().unwrap();
        assert_eq!((found.len(), &found), (changes.len(), &*changes_of_clients), "log --api 3");
        let mut found: Vec<String> = refused.iter().map(|line| required(&line["key"])).collect();
        let mut expected = self.refusals.lock().unwrap().clone();
        found.sort();
        expected.sort();
        assert_eq!(found, expected, "log --api 3 --refused");
        for pair in self.trees.windows(2) {
            let [from, to] = [&pair[0], &pair[1]].map(|(revision, _)| format!("rev:{revision}"));
            let found = logged_differences(data_dir, &[&from, &to, "--api", "3"]);
            assert_eq!(found, differences(&pair[0].1, &pair[1].1), "diff {from} {to}");
        }
        for (revision, tree) in &self.trees {
            let at = format!("rev:{revision}");
            assert_eq!(&logged_tree(data_dir, &["--at", &at, "--api", "3"]), tree, "ls --at {at}");
            for (key, value) in tree {
                let found = text(&ringwal(data_dir, "show", &[key, "--at", &at, "--api", "3"]).stdout);
                assert_eq!(Some(found.trim_end()), value.as_deref(), "show {key}");
            }
        }
        let last_changes = json_lines(data_dir, "blame", &["--api", "3"]);
        assert_eq!(last_changes.len(), self.trees.last().expect("a tree").1.len());
        for line in &last_changes {
            let last = changes_of_clients.keys().rev().find(|(_, key)| line["key"] == **key).expect("a change");
            assert_eq!(line["last"]["revision"].as_u64(), Some(last.0), "blame {line}");
        }
    }
}

fn json_lines(data_dir: &Path, command: &str, args: &[&str]) -> Vec<Value> {
    let output = ringwal(data_dir, command, &[&["--json"], args].concat());
    text(&output.stdout).lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// A value in the output of ringwal. ringwal prints values that aren't UTF-8 in base64. These tests write only one such
/// value, so this returns it in the form that clients receive in JSON.
fn logged_value(line: &Value, name: &str) -> Option<String> {
    let is_binary = line[format!("{name}Base64")].is_string();
    if is_binary { Some("\u{fffd}\0x".to_owned()) } else { optional(&line[name]) }
}

fn logged_change(line: &Value) -> KeyChange {
    KeyChange {
        action: required(&line["action"]),
        key: required(&line["key"]),
        value: logged_value(line, "value"),
        previous: logged_value(line, "prevValue"),
    }
}

fn logged_tree(data_dir: &Path, args: &[&str]) -> KeyTree {
    let lines = json_lines(data_dir, "ls", args);
    lines.iter().map(|line| (required(&line["key"]), logged_value(line, "value"))).collect()
}

/// The keys that differ, with the words of `ringwal diff`.
fn differences(old: &KeyTree, new: &KeyTree) -> BTreeSet<(String, String)> {
    let differing = old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key));
    let word = |key: &String| match (old.get(key), new.get(key)) {
        (None, _) => "new",
        (_, None) => "gone",
        _ => "changed",
    };
    differing.map(|key| (key.clone(), word(key).to_owned())).collect()
}

fn logged_differences(data_dir: &Path, args: &[&str]) -> BTreeSet<(String, String)> {
    let lines = json_lines(data_dir, "diff", args);
    lines.iter().map(|line| (required(&line["key"]), required(&line["change"]))).collect()
}

fn connect(cluster: &Cluster, member: usize) -> Client {
    Client::connect(cluster.nodes[member].address(), PATIENCE).expect("the member accepts connections")
}

/// Writes with both APIs in all ways that the log distinguishes.
fn write_history(cluster: &mut Cluster, v2: &mut V2Recorder, v3: &mut V3Recorder) {
    let mut client = connect(cluster, 0);
    v2.request(&mut client, "PUT", "/svc/web/1", "value=10.0.0.1:80&ttl=600");
    v2.request(&mut client, "PUT", "/svc/web/2", "value=10.0.0.2:80&ttl=1");
    v2.request(&mut client, "PUT", "/svc/web/1", "ttl=900&refresh=true&prevExist=true");
    v2.request(&mut client, "PUT", "/config/a", "value=1");
    v2.request(&mut client, "PUT", "/config/a", "value=2&prevValue=1");
    v2.request(&mut client, "PUT", "/config/a", "value=3&prevValue=1");
    v2.request(&mut client, "PUT", "/config/a", "value=3&prevExist=false");
    v2.request(&mut client, "DELETE", "/config/none", "");
    v2.request(&mut client, "POST", "/queue", "value=%ff%00x");
    wait_until("the end of the TTL", || {
        let response = cluster.try_request(0, "GET", "/v2/keys/svc/web/2?quorum=true", "");
        response.is_some_and(|response| response.status == 404)
    });
    v3.put(&mut client, "config/a", "1", "0");
    v3.compare_and_swap(&mut client, "config/a", "1", "2");
    v3.compare_and_swap(&mut client, "config/a", "1", "3");
    v3.expire(&mut client, "svc/web/2", "10.0.0.2:80");
    v3.record_tree(&mut client);
    v2.record_tree(cluster, 0);
    // Two clients write below a directory while a third one deletes it, each through another member.
    thread::scope(|scope| {
        let (cluster, v2, v3) = (&*cluster, &*v2, &*v3);
        for writer in 0..2 {
            scope.spawn(move || {
                let mut client = connect(cluster, writer);
                for n in 0..40 {
                    let key = format!("work/{writer}/{}", n % 7);
                    v2.request(&mut client, "PUT", &format!("/{key}"), &format!("value={n}"));
                    v3.put(&mut client, &key, &n.to_string(), "0");
                }
            });
        }
        scope.spawn(move || {
            let mut client = connect(cluster, 2);
            for _ in 0..15 {
                v2.request(&mut client, "DELETE", "/work?recursive=true", "");
                v2.request(&mut client, "PUT", "/work/owner", "value=2");
                v3.delete(&mut client, "work/");
            }
        });
    });
    v3.put(&mut client, "work/last", "1", "0");
    v3.record_tree(&mut client);
    v2.record_tree(cluster, 1);
    // The leader is killed and returns as a follower.
    let leader = cluster.leader();
    cluster.kill(leader);
    let next = cluster.leader();
    let mut client = connect(cluster, next);
    v2.request(&mut client, "PUT", "/after", "value=the+leader");
    v2.request(&mut client, "DELETE", "/config?recursive=true", "");
    v3.put(&mut client, "after", "the leader", "0");
    v3.delete(&mut client, "config/");
    cluster.restart(leader);
    cluster.wait_until_served(leader);
    v2.request(&mut client, "PUT", "/config/b", "value=new");
    v3.record_tree(&mut client);
    v2.record_tree(cluster, next);
    v2.record_expirations(cluster, next);
    cluster.wait_until_equal();
}

/// Compares the commands that combine both APIs.
fn compare_totals(data_dir: &Path, v2: &V2Recorder, v3: &V3Recorder) {
    let (v2_changes, v3_changes) = (v2.changes.lock().unwrap(), v3.changes.lock().unwrap());
    let changes: Vec<&KeyChange> = v2_changes.values().chain(v3_changes.values()).collect();
    let written: Vec<&String> =
        changes.iter().filter(|change| change.action != "expire").map(|change| &change.key).collect();
    let top = json_lines(data_dir, "top", &["--by", "key", "-n", "1000"]);
    assert_eq!(top.iter().map(|line| line["writes"].as_u64().unwrap()).sum::<u64>(), written.len() as u64, "top");
    for line in &top {
        let writes = written.iter().filter(|key| line["name"] == ***key).count() as u64;
        assert_eq!(line["writes"].as_u64(), Some(writes), "top {line}");
    }
    let intervals = json_lines(data_dir, "plot", &[]);
    let sum = |name: &str| intervals.iter().map(|interval| interval[name].as_u64().unwrap()).sum::<u64>();
    let refusals = v2.refusals.lock().unwrap().len() + v3.refusals.lock().unwrap().len();
    assert_eq!((sum("writes"), sum("refused")), (changes.len() as u64, refusals as u64), "plot");
    assert!(sum("leaderChanges") >= 1);
}

#[test]
fn the_log_of_each_member_has_the_history_that_clients_have_seen() {
    let mut cluster = Cluster::new(3, &["--snapshot-count", "60"]).with_elections().started();
    let (mut v2, mut v3) = (V2Recorder::default(), V3Recorder::default());
    write_history(&mut cluster, &mut v2, &mut v3);
    let compare = |cluster: &Cluster, member: usize| {
        let data_dir = &cluster.nodes[member].data_dir;
        v2.compare(data_dir);
        v3.compare(data_dir);
        compare_totals(data_dir, &v2, &v3);
    };
    compare(&cluster, 0); // The member is still running.
    let copy = cluster.scratch.path().join("copy");
    let (from, to) = (cluster.nodes[1].data_dir.display().to_string(), copy.display().to_string());
    assert!(ringctl("2", &["backup", "--data-dir", &from, "--backup-dir", &to]).status.success());
    (0..3).for_each(|member| cluster.stop(member));
    compare(&cluster, 1);
    compare(&cluster, 2);
    let (_, last) = v2.trees.last().expect("a tree");
    assert_eq!(&logged_tree(&copy, &["--recursive", "--api", "2"]), last, "a backup has the newest state");
    let log = text(&ringwal(&copy, "log", &[]).stdout);
    assert!(log.contains("note: the log begins after index"), "{log}");
}

#[test]
fn the_log_has_the_revisions_that_etcdctl_has_seen() {
    let etcdctl = etcd_program().with_file_name("etcdctl");
    let instance = Instance::new();
    let server = instance.start();
    let run = |args: &[&str]| {
        let mut command = Command::new(&etcdctl);
        command.env("ETCDCTL_API", "3").arg(format!("--endpoints=127.0.0.1:{}", instance.client_port)).args(args);
        let output = command.args(["-w", "json"]).output().expect("etcdctl runs");
        assert!(output.status.success(), "{args:?}: {output:?}");
        let response: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        response["header"]["revision"].as_u64().expect("a revision")
    };
    let commands: [&[&str]; 5] = [
        &["put", "a/1", "x"],
        &["put", "a/2", "y"],
        &["put", "a/1", "z"],
        &["del", "a/", "--prefix"],
        &["put", "b", "w"],
    ];
    let revisions = commands.map(run);
    drop(server);
    let lines = json_lines(&instance.data_dir, "log", &["--api", "3"]);
    let found: Vec<_> = lines
        .iter()
        .map(|line| (line["revision"].as_u64().unwrap(), required(&line["action"]), required(&line["key"])))
        .collect();
    let expected = [
        (0, "put", "a/1"),
        (1, "put", "a/2"),
        (2, "put", "a/1"),
        (3, "delete", "a/1"),
        (3, "delete", "a/2"),
        (4, "put", "b"),
    ];
    assert_eq!(found, expected.map(|(n, action, key)| (revisions[n], action.to_owned(), key.to_owned())));
    let at = format!("rev:{}", revisions[2]);
    assert_eq!(text(&ringwal(&instance.data_dir, "show", &["a/1", "--at", &at]).stdout), "z\n");
    assert_eq!(text(&ringwal(&instance.data_dir, "ls", &["--at", &at, "a/"]).stdout), "a/1\na/2\n");
}

#[test]
fn the_log_names_users_and_clients_as_configured() {
    for (setting, expected) in
        [("all", ["al", "127.0.0.1", "curl/8.5"]), ("user", ["al", "", ""]), ("none", ["", "", ""])]
    {
        let instance = Instance::with_flags(&[&format!("--ringd-log-clients={setting}")]);
        let server = instance.start();
        let mut client = instance.connect();
        let mut request = |method: &str, path: &str, body: &str, login: &str| {
            let content_type =
                if path.starts_with("/v2/auth") { "application/json" } else { "application/x-www-form-urlencoded" };
            client.send(format!(
                "{method} {path} HTTP/1.1\r\nHost: x\r\nUser-Agent: curl/8.5 (x)\r\nContent-Type: {content_type}\r\n\
                 {login}Content-Length: {}\r\n\r\n{body}",
                body.len()
            ));
            let response = client.receive();
            assert!(response.status < 300, "{method} {path}: {response:?}");
        };
        // The passwords of root and al are "x".
        let (root, al) = ("Authorization: Basic cm9vdDp4\r\n", "Authorization: Basic YWw6eA==\r\n");
        request("PUT", "/v2/auth/users/root", r#"{"user":"root","password":"x"}"#, "");
        request("PUT", "/v2/auth/users/al", r#"{"user":"al","password":"x","roles":["root"]}"#, "");
        request("PUT", "/v2/auth/enable", "", "");
        request("PUT", "/v2/keys/a", "value=1", al);
        request("DELETE", "/v2/auth/users/al", "", root);
        drop(server);
        let lines = json_lines(&instance.data_dir, "log", &[]);
        let line = |action: &str| lines.iter().find(|line| line["action"] == action).expect("a line with this action");
        let found = ["user", "client", "program"].map(|name| line("set")[name].as_str().unwrap_or_default());
        assert_eq!(found, expected, "{setting}");
        let expected = if setting == "none" { "" } else { "root" };
        assert_eq!(line("auth-delete-user")["user"].as_str().unwrap_or_default(), expected, "{setting}");
    }
}

#[test]
fn the_log_has_the_traces_of_requests() {
    const PARENT: &str = "00f067aa0ba902b7";
    let trace = |number: u8| format!("{number:02x}f92f3577b34da6a3ce929d0e0e4736");
    let instance = Instance::new();
    let server = instance.start();
    let grpc = instance.grpc();
    for (key, traceparent) in [
        ("grpc-1", format!("00-{}-{PARENT}-01", trace(1))),
        ("grpc-2", format!("00-{}-{PARENT}-00", trace(2))),
        ("grpc-none", String::new()),
        ("grpc-invalid", format!("00-{}-{PARENT}-01", trace(3).to_uppercase())),
    ] {
        let metadata = [("traceparent", traceparent.as_str())];
        let metadata = if traceparent.is_empty() { &[][..] } else { &metadata };
        grpc.call_with(metadata, &put_request(key, "1")).expect("a put");
    }
    let proxy_address = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringd"));
    command.args(["grpc-proxy", "start", "--listen-addr", &proxy_address, "--endpoints", &instance.client_url()]);
    let proxy = Server::spawn(command);
    proxy.wait_for_log("listening for grpc-proxy client requests on");
    let traceparent = format!("00-{}-{PARENT}-01", trace(9));
    let client_of_proxy = GrpcClient::open(&proxy_address).expect("a connection");
    let put = client_of_proxy.call_with(&[("traceparent", traceparent.as_str())], &put_request("grpc-proxy", "1"));
    put.expect("a put");
    let mut client = instance.connect();
    for (method, path, body, traceparent) in [
        ("POST", "/v3/kv/put", r#"{"key":"anNvbg==","value":"MQ=="}"#, format!("00-{}-{PARENT}-01", trace(4))),
        ("PUT", "/v2/keys/v2", "value=1", format!("00-{}-{PARENT}-01", trace(5))),
        ("PUT", "/v2/keys/invalid", "value=1", format!("00-{}-{PARENT}", trace(6))),
        ("PUT", "/v2/keys/two", "value=1", format!("00-{0}-{PARENT}-01\r\nTraceparent: 00-{0}-{PARENT}-01", trace(7))),
        ("PUT", "/v2/auth/users/al", r#"{"user":"al","password":"x"}"#, format!("00-{}-{PARENT}-01", trace(8))),
    ] {
        let content_type = if body.starts_with('{') { "application/json" } else { "application/x-www-form-urlencoded" };
        client.send(format!(
            "{method} {path} HTTP/1.1\r\nHost: x\r\nContent-Type: {content_type}\r\nTraceparent: {traceparent}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        ));
        let response = client.receive();
        assert!(response.status < 300, "{method} {path}: {response:?}");
    }
    drop(server);
    let lines = json_lines(&instance.data_dir, "log", &[]);
    let found: BTreeMap<_, _> = lines
        .iter()
        .filter_map(|line| {
            Some((optional(&line["key"]).or_else(|| optional(&line["name"]))?, optional(&line["trace"])))
        })
        .collect();
    for (key, number) in [
        ("grpc-1", Some(1)),
        ("grpc-2", Some(2)),
        ("grpc-none", None),
        ("grpc-invalid", None),
        ("grpc-proxy", Some(9)),
        ("json", Some(4)),
        ("/v2", Some(5)),
        ("/invalid", None),
        ("/two", None),
    ] {
        assert_eq!(found.get(key), Some(&number.map(trace)), "{key}: {lines:?}");
    }
    assert!(
        lines.iter().any(|line| optional(&line["trace"]) == Some(trace(8))),
        "a write of the v2 auth API: {lines:?}"
    );
    let log = text(&ringwal(&instance.data_dir, "log", &["/v2"]).stdout);
    assert!(log.contains(&format!("  trace {}", trace(5))), "{log}");
}

#[test]
fn a_key_that_several_arguments_select_is_listed_once() {
    let instance = Instance::new();
    let server = instance.start();
    assert_eq!(instance.request("PUT", "/v2/keys/a/b", "value=1").status, 201);
    assert_eq!(instance.request("DELETE", "/v2/keys/a?recursive=true", "").status, 200);
    drop(server);
    let lines = json_lines(&instance.data_dir, "log", &["/a", "/a/b", "/a/"]);
    let deleted = lines.iter().filter(|line| line["action"] == "delete").map(|line| required(&line["key"]));
    assert_eq!(deleted.collect::<Vec<_>>(), ["/a", "/a/b"]);
}

#[test]
fn blame_accepts_a_slash_after_a_key() {
    let instance = Instance::new();
    let server = instance.start();
    assert_eq!(instance.request("PUT", "/v2/keys/a", "value=1").status, 201);
    drop(server);
    let lines = json_lines(&instance.data_dir, "blame", &["/a/"]);
    assert_eq!(lines.iter().map(|line| required(&line["last"]["action"])).collect::<Vec<_>>(), ["set"]);
}

#[test]
fn the_latest_changes_on_both_sides_of_damage_are_listed() {
    let instance = Instance::new();
    let server = instance.start();
    for key in ["a", "b", "damaged", "c"] {
        assert_eq!(instance.request("PUT", &format!("/v2/keys/{key}"), "value=1").status, 201);
    }
    drop(server);
    let segment = ringd_testkit::tail_segment(&instance.data_dir);
    let bytes = std::fs::read(&segment).unwrap();
    let offset = bytes.windows(7).position(|text| text == b"damaged").expect("the log has this key");
    ringd_testkit::flip_bit(&segment, offset as u64);
    let output = Command::new(&*RINGWAL).arg("log").arg(&instance.data_dir).args(["/", "-n", "2"]).output().unwrap();
    let printed = text(&output.stdout);
    let keys = Vec::from_iter(printed.split_whitespace().filter(|word| word.starts_with('/')));
    assert!(output.status.code() == Some(1) && keys == ["/b", "/c"], "{output:?}");
}
