//! `ringctl migrate` copies the data of a real etcd to ringd and back while clients write. The command is killed
//! repeatedly. After each direction, both servers must have the same data. At the end, etcd must have each acknowledged
//! write exactly once, with the acknowledged revision.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_messages::v3::{CompactionRequest, HashKVRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest};
use ringd_testkit::cluster::Cluster;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::put_request;
use ringd_testkit::{Client, HttpResponse, Instance, StopOnDrop, etcd_program, scratch, wait_for, wait_until};
use serde_json::{Value, json};

use super::common::{PATIENT_RINGCTL, ProcessGroup, RINGCTL, all_text, read, ringctl, ringctl_with};
use super::etcd_files::{etcd_from, etcdctl, etcds, hashes, write_history};

/// The default number of keys at the start. `MOVED_KEYS` changes it.
const KEYS: u64 = 5_000;
/// Writes per second of all writers together.
const RATE: u32 = 500;
const WRITERS: usize = 4;
/// The default time for each migration. `MOVED_SECONDS` changes it.
const SECONDS: u64 = 2;
const ROOT: &str = "root:secret";

/// The state that the test and its writers share.
#[derive(Default)]
struct WriterControl {
    /// The client port of the server to which the writers write.
    port: AtomicU16,
    may_write: AtomicBool,
    has_ended: AtomicBool,
    /// The number of writers that wait for `may_write`.
    paused: AtomicUsize,
}

impl WriterControl {
    fn pause(&self) {
        self.may_write.store(false, Ordering::SeqCst);
        wait_until("all writers to pause", || self.paused.load(Ordering::SeqCst) == WRITERS);
    }

    fn write_to(&self, instance: &Instance) {
        self.port.store(instance.client_port, Ordering::SeqCst);
        self.may_write.store(true, Ordering::SeqCst);
    }

    fn end(&self) {
        self.may_write.store(false, Ordering::SeqCst);
        self.has_ended.store(true, Ordering::SeqCst);
    }
}

/// Ends the writers when a test fails.
struct EndOnDrop<'a>(&'a WriterControl);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// The key and the revision of an acknowledged write.
type AcknowledgedWrite = (String, i64);

/// A connection to the JSON gateway with a login.
struct GatewaySession {
    client: Client,
    api: &'static str,
    token: String,
}

impl GatewaySession {
    fn open(port: u16) -> Self {
        let mut session = Self { client: Client::open(port).expect("a server"), api: "v3", token: String::new() };
        let (name, password) = ROOT.split_once(':').expect("a name");
        let (call, login) = ("auth/authenticate", json!({ "name": name, "password": password }));
        if session.request(call, &login).status == 404 {
            // The path of etcd 3.3.
            session.api = "v3beta";
        }
        session.token = session.call(call, &login)["token"].as_str().expect("a token").to_owned();
        session
    }

    fn request(&mut self, call: &str, request: &Value) -> HttpResponse {
        let (Self { api, token, .. }, request) = (&*self, request.to_string());
        // An empty token would be invalid.
        let login = if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
        let length = request.len();
        let head = format!("POST /{api}/{call} HTTP/1.1\r\nHost: x\r\n{login}Content-Length: {length}\r\n\r\n");
        self.client.send(head + &request);
        self.client.receive()
    }

    fn call(&mut self, call: &str, request: &Value) -> Value {
        let response = self.request(call, request);
        assert_eq!(response.status, 200, "{call}: {response:?}");
        response.json()
    }
}

fn number(value: &Value) -> i64 {
    value.as_str().and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// Puts different keys at a constant rate. Each fifth request deletes one of them instead. Half of the keys have a
/// lease.
fn write(control: &WriterControl, writer: usize) -> Vec<AcknowledgedWrite> {
    let (mut written, mut session, mut port, mut lease) = (Vec::new(), None, 0, Value::Null);
    let interval = Duration::from_secs(1) * u32::try_from(WRITERS).expect("a small number") / RATE;
    let mut next = Instant::now();
    for count in 0.. {
        if !control.may_write.load(Ordering::SeqCst) {
            control.paused.fetch_add(1, Ordering::SeqCst);
            while !control.may_write.load(Ordering::SeqCst) {
                if control.has_ended.load(Ordering::SeqCst) {
                    return written;
                }
                thread::sleep(Duration::from_millis(2));
            }
            control.paused.fetch_sub(1, Ordering::SeqCst);
            next = Instant::now();
        }
        let current_port = control.port.load(Ordering::SeqCst);
        if port != current_port {
            let mut opened = GatewaySession::open(current_port);
            lease = opened.call("lease/grant", &json!({ "TTL": 3600 }))["ID"].take();
            (port, session) = (current_port, Some(opened));
        }
        let session = session.as_mut().expect("a connection");
        if count % 5 == 4 {
            let (key, _) = written.swap_remove(count % written.len());
            let response = session.call("kv/deleterange", &json!({ "key": STANDARD.encode(key) }));
            assert_eq!(number(&response["deleted"]), 1);
        } else {
            let key = format!("/written/{writer}/{count}");
            let mut request = json!({ "key": STANDARD.encode(&key), "value": STANDARD.encode(&key) });
            if count % 2 == 0 {
                request["lease"] = lease.clone();
            }
            let response = session.call("kv/put", &request);
            written.push((key, number(&response["header"]["revision"])));
        }
        next += interval;
        thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    written
}

/// Runs `ringctl migrate` from `old` to `new` (with `reverse`, from `new` to `old`) for at least `time`, and kills and
/// restarts it at different points. Then pauses the writers, and checks that both servers have the same data.
fn migrate(control: &WriterControl, old: &Instance, new: &Instance, reverse: bool, time: Duration) {
    let (from, to) = (old.client_url(), new.client_url());
    let mut args = vec!["--endpoints", &from, "--user", ROOT, "migrate", &to];
    args.extend(reverse.then_some("--reverse"));
    let begun = Instant::now();
    // In thousandths of `time`. The processes with the shortest lifetimes are killed during the comparison at their start.
    for lifetime in [20, 350, 115, 55, 650, 205].into_iter().cycle() {
        let mut command = Command::new(PATIENT_RINGCTL);
        command.env("RINGCTL_PROGRAM", &*RINGCTL).env("ETCDCTL_API", "3").args(&args);
        let mut follower = ProcessGroup::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()));
        thread::sleep(time * lifetime / 1000);
        assert!(!follower.has_exited());
        drop(follower);
        if begun.elapsed() > time {
            break;
        }
    }
    control.pause();
    let output = ringctl("3", &[&args[..], &["--once"]].concat());
    assert!(output.status.success() && all_text(&output).contains("equal at revision"), "{output:?}");
    assert_eq!(hashes(new, ROOT, &["0"]), hashes(old, ROOT, &["0"]));
    for command in [&["lease", "list"][..], &["user", "list"], &["user", "get", "al"], &["role", "get", "reads"]] {
        let [old, new] = [old, new].map(|instance| {
            let output = etcdctl(instance, ROOT, command);
            let mut lines: Vec<String> = output.lines().map(str::to_owned).collect();
            lines.sort_unstable();
            lines
        });
        assert_eq!(new, old, "{command:?}");
    }
}

/// Checks that the server has exactly the acknowledged writes, each with its revision.
fn compare(instance: &Instance, mut written: Vec<AcknowledgedWrite>) {
    let mut session = GatewaySession::open(instance.client_port);
    let (mut found, mut from) = (Vec::new(), b"/written/".to_vec());
    loop {
        let page = session.call(
            "kv/range",
            &json!({
                "key": STANDARD.encode(&from), "range_end": STANDARD.encode("/written0"), "limit": 5000, "keys_only": true,
            }),
        );
        for kv in page["kvs"].as_array().into_iter().flatten() {
            let key = STANDARD.decode(kv["key"].as_str().expect("a key")).expect("base64");
            assert_eq!((number(&kv["version"]), &kv["create_revision"]), (1, &kv["mod_revision"]), "{kv}");
            found.push((String::from_utf8(key).expect("text"), number(&kv["mod_revision"])));
        }
        if page["more"] != true {
            break;
        }
        from = [found.last().expect("a key").0.as_bytes(), b"\0"].concat();
    }
    written.sort_unstable();
    assert!(found == written, "the server has {} keys, {} were acknowledged", found.len(), written.len());
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

#[test]
fn migrate_moves_all_writes_from_etcd_to_ringd_and_back() {
    etcds().iter().for_each(|etcd| check_migration(etcd));
}

fn check_migration(etcd: &Path) {
    let keys = setting("MOVED_KEYS", KEYS);
    let time = Duration::from_secs(setting("MOVED_SECONDS", SECONDS));
    let dir = scratch();
    let path = |name: &str| dir.path().join(name);
    std::fs::create_dir(path("snap")).expect("a directory");
    write_history(keys, &path("snap/db"));
    let (old, _etcd) = etcd_from(etcd, &path("snap/db"));
    for command in [
        &["user", "add", ROOT][..],
        &["user", "grant-role", "root", "root"],
        &["user", "add", "al:pw"],
        &["role", "add", "reads"],
        &["role", "grant-permission", "reads", "read", "a", "b"],
        &["user", "grant-role", "al", "reads"],
        &["auth", "enable"],
    ] {
        etcdctl(&old, "", command);
    }
    let control = WriterControl::default();
    thread::scope(|scope| {
        let _end = EndOnDrop(&control);
        let control = &control;
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(control, writer))).collect();
        control.write_to(&old);
        thread::sleep(time / 4);

        let new = Instance::at(&path("new"));
        let (peer, from, data_dir) = (new.peer_url.clone(), old.client_url(), new.data_dir.display().to_string());
        let args = ["--endpoints", &from, "--user", ROOT, "migrate", "--data-dir", &data_dir];
        let cluster = ["--initial-cluster", &format!("default={peer}"), "--initial-advertise-peer-urls", &peer];
        let output = ringctl("3", &[&args[..], &cluster].concat());
        assert!(output.status.success() && all_text(&output).contains("then copy later changes"), "{output:?}");
        let _ringd = new.start();
        migrate(control, &old, &new, false, time);

        control.write_to(&new);
        migrate(control, &old, &new, true, time);

        control.write_to(&old);
        thread::sleep(time / 4);
        control.pause();
        control.end();
        let written = writers.into_iter().flat_map(|writer| writer.join().expect("a writer")).collect::<Vec<_>>();
        // The last writes exist only in etcd.
        let status: Value =
            serde_json::from_str(&etcdctl(&new, ROOT, &["endpoint", "status", "-w", "json"])).expect("JSON");
        let revision = status[0]["Status"]["header"]["revision"].as_i64().expect("a revision");
        assert!(written.iter().any(|(_, written)| *written > revision));
        compare(&old, written);
    });
}

/// Starts `ringctl migrate`, which prints to the file `out`.
fn start_migration(old: &Instance, new: &str, out: &Path) -> ProcessGroup {
    let file = File::create(out).expect("a scratch file");
    let mut command = Command::new(PATIENT_RINGCTL);
    command.env("RINGCTL_PROGRAM", &*RINGCTL).env("ETCDCTL_API", "3");
    command.args(["--endpoints", &old.client_url(), "migrate", new]);
    ProcessGroup::spawn(command.stdin(Stdio::null()).stderr(file.try_clone().expect("a descriptor")).stdout(file))
}

#[test]
fn migrate_compacts_and_compares_under_steady_writes_and_survives_the_loss_of_a_member() {
    let old = Instance::new();
    let _server = old.start();
    let source = old.grpc();
    source.put("first", "1");
    let mut new = Cluster::new(3, &[]).with_elections();
    let (file, out) = (new.scratch.path().join("file"), new.scratch.path().join("out"));
    ringctl_with(&old, "3", &["migrate", "--save", file.to_str().expect("a path")]);

    // The command waits for the new cluster.
    let endpoints: Vec<String> = new.nodes.iter().map(|node| node.address().to_string()).collect();
    let mut migration = start_migration(&old, &endpoints.join(","), &out);
    let (initial, flag) = (new.initial(&[0, 1, 2]), format!("--ringd-restore-from={}", file.display()));
    (0..3).for_each(|member| new.spawn(member, &initial, &[&flag]));
    let mut wait_for_output = |text: &str| {
        wait_until(text, || {
            assert!(!migration.has_exited(), "{}", read(&out));
            read(&out).contains(text)
        });
    };
    wait_for_output("equal at revision 2,");

    new.wait_until_served(2);
    let target = GrpcClient::open(&endpoints[2]).expect("a connection");
    let newest = || ringd_testkit::v3::revision(&target.call(&HashKVRequest { revision: 0 }).expect("a hash").header);
    let has_stopped = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(&has_stopped);
        for writer in ["a", "b"] {
            let (client, has_stopped) = (old.grpc(), &has_stopped);
            scope.spawn(move || {
                while !has_stopped.load(Ordering::SeqCst) {
                    client.put(writer, "1");
                    thread::sleep(Duration::from_millis(5));
                }
            });
        }

        for round in 0..2 {
            let revision = source.put("mark", "1");
            wait_until("the target to follow", || newest() > revision);
            source.call(&CompactionRequest { revision, physical: false }).expect("a compaction");
            wait_until("the target to be compacted", || target.hash(0).compact_revision == revision);
            if round == 0 {
                new.kill(0);
            }
        }
        wait_until("a comparison", || read(&out).matches(", hash ").count() > 1);
    });

    // A write that was applied twice would have changed the revision and the hash.
    let last = source.put("last", "1");
    wait_for_output(&format!("equal at revision {last}, hash {}", source.hash(0).hash));

    wait_for("a write", || target.call(&put_request("from", "elsewhere")).ok());
    assert_eq!(migration.wait().code(), Some(1));
    assert!(read(&out).contains("other client writes to it"), "{}", read(&out));
}

#[test]
fn short_leases_of_the_new_cluster_wait_for_migrate() {
    let old = Instance::new();
    let _server = old.start();
    let source = old.grpc();
    let dir = scratch();
    let file = dir.path().join("file");
    let lease = wait_for("a snapshot that has the lease", || {
        let lease = source.call(&LeaseGrantRequest { ttl: 2, id: 0 }).expect("a lease").id;
        source.call(&PutRequest { lease, ..put_request("leader", "me") }).ok()?;
        ringctl_with(&old, "3", &["migrate", "--save", file.to_str().expect("a path")]);
        (source.range("leader", "").count == 1).then_some(lease)
    });
    let new = Instance::with_flags(&[&format!("--ringd-restore-from={}", file.display())]);
    let _new_server = new.start();
    let target = new.grpc();

    // A longer lease that was granted later ends first.
    let id = target.call(&LeaseGrantRequest { ttl: 3, id: 0 }).expect("a lease").id;
    let exists = |id| target.call(&LeaseTimeToLiveRequest { id, keys: false }).expect("a TTL").granted_ttl > 0;
    wait_until("the longer lease to expire", || !exists(id));
    assert!(exists(lease));
    assert_eq!(target.range("leader", "").count, 1);

    // Without a migration, the first write starts the lease.
    target.put("other", "1");
    wait_until("the key to expire", || target.range("leader", "").count == 0);
}

/// A sorted line for each node of the v2 API that isn't hidden, and for the nodes in the `hidden` directories.
fn nodes(instance: &Instance, hidden: &[&str]) -> Vec<String> {
    let mut client = instance.connect();
    let mut lines = Vec::new();
    for directory in [&[""], hidden].concat() {
        let response = client.request("GET", &format!("/v2/keys{directory}/?recursive=true&sorted=true"), "");
        assert_eq!(response.status, 200, "{directory}");
        let mut nodes = vec![response.json()["node"].clone()];
        while let Some(node) = nodes.pop() {
            nodes.extend(node["nodes"].as_array().into_iter().flatten().cloned());
            lines.push(format!("{} {} {} {}", node["key"], node["value"], node["dir"], node["ttl"].is_null()));
        }
    }
    lines.sort_unstable();
    lines
}

#[test]
fn migrate_uses_the_login_in_the_url_of_the_new_cluster() {
    let (old, new) = (Instance::new(), Instance::new());
    let _servers = [old.start(), new.start()];
    let with_login = new.client_url().replace("//", "//root:pw@");
    for (api, commands) in [
        (
            "2",
            &[&["user", "add", "root:pw"][..], &["auth", "enable"], &["-u", "root:pw", "role", "remove", "guest"]][..],
        ),
        (
            "3",
            &[
                &["user", "add", "root:pw"],
                &["user", "grant-role", "root", "root"],
                &["--user", "root:pw", "auth", "enable"],
            ],
        ),
    ] {
        commands.iter().for_each(|command| drop(ringctl_with(&new, api, command)));
        let migrate = |url: &str| ringctl(api, &["--endpoints", &old.client_url(), "migrate", url, "--once"]);
        let output = migrate(&with_login);
        assert!(output.status.success() && all_text(&output).contains("equal at"), "API {api}: {output:?}");
        assert!(!migrate(&new.client_url()).status.success(), "API {api}: the cluster needs a login");
    }
    // The flag replaces the password in the URL.
    let with_old_password = new.client_url().replace("//", "//root:old@");
    let output = ringctl("3", &["--endpoints", &with_old_password, "--password", "pw", "user", "list"]);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn migrate_and_import_move_the_keys_of_the_v2_api() {
    let etcd = etcd_program();
    let old = Instance::new();
    let cluster = format!("default={}", old.peer_url);
    let mut server = old.started(old.etcd(&etcd, &["--initial-cluster", &cluster, "--snapshot-count", "20"]));
    let mut client = old.connect();
    let mut write = |method: &str, key: &str, form: &str| {
        let response = client.request(method, &format!("/v2/keys{key}"), form);
        assert!(matches!(response.status, 200 | 201), "{key}: {response:?}");
        response.json()["node"]["modifiedIndex"].as_u64().expect("an index")
    };
    let index = write("PUT", "/d/conditional", "value=1");
    for n in 0..30 {
        write("PUT", &format!("/d/{n}"), &format!("value={n}"));
    }
    write("PUT", "/empty", "dir=true");
    write("PUT", "/ends", "dir=true&ttl=900");
    write("PUT", "/ends/key", "value=%C3%A4&ttl=800");
    write("PUT", "/_hidden/a", "value=1");
    write("PUT", "/_hidden/empty", "dir=true");
    write("POST", "/queue", "value=first");
    // `import` must count indexes like etcd to know that this request succeeded.
    write("PUT", "/d/conditional", &format!("value=2&prevIndex={index}"));
    write("PUT", "/short", "value=1&ttl=1");
    write("DELETE", "/d/7", "");
    wait_until("the end of a TTL", || nodes(&old, &[]).iter().all(|line| !line.starts_with("\"/short\"")));

    let new = Instance::new();
    let _ringd = new.start();
    let to = new.client_url();
    let output = ringctl_with(&old, "2", &["migrate", "--dry-run", &to]);
    let expected = "The source has 36 nodes. 36 would be written to the target";
    assert!(output.contains(expected) && output.contains("users and roles"), "{output}");
    assert_eq!(nodes(&new, &[]).len(), 1);
    let migrate = ["migrate", &to, "--hidden", "/_hidden", "--once"];
    ringctl_with(&old, "2", &migrate);
    assert_eq!(nodes(&new, &["/_hidden"]), nodes(&old, &["/_hidden"]));
    // `migrate` also copies that a directory has lost its TTL.
    write("PUT", "/ends", "dir=true&prevExist=true");
    ringctl_with(&old, "2", &migrate);
    assert_eq!(nodes(&new, &["/_hidden"]), nodes(&old, &["/_hidden"]));

    // Back to etcd. Nodes that only etcd has are deleted only with `--prune`.
    ringctl_with(&new, "2", &["set", "/d/8", "changed"]);
    ringctl_with(&new, "2", &["rm", "--recursive", "/ends"]);
    let back = [&migrate[..], &["--reverse"]].concat();
    let output = ringctl("2", &[&["--endpoints", &old.client_url()], &back[..]].concat());
    assert!(!output.status.success() && all_text(&output).contains("1 nodes only exist in"), "{output:?}");
    ringctl_with(&old, "2", &[&back[..], &["--prune"]].concat());
    assert_eq!(nodes(&old, &["/_hidden"]), nodes(&new, &["/_hidden"]));

    // `import` reads the files of etcd, while etcd runs and after it has stopped.
    let data_dir = old.data_dir.display().to_string();
    for is_stopped in [false, true] {
        if is_stopped {
            server.signal(15);
            server.wait_for_exit();
        }
        let other = Instance::new();
        let _server = other.start();
        ringctl_with(&other, "2", &["import", "--data-dir", &data_dir, "--dirs", "--hidden", "/"]);
        assert_eq!(nodes(&other, &["/_hidden"]), nodes(&new, &["/_hidden"]), "stopped: {is_stopped}");
    }
}
