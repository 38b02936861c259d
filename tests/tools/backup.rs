//! `ringctl backup` and `ringctl import` of earlier states.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Client, Instance, StopOnDrop, flip_bit, scratch, tail_segment, wait_until};
use serde_json::Value;

use super::common::{RINGCTL, all_text, ringctl, ringctl_with, ringwal, text};
use super::copies::{backup, start_copy, try_backup};

/// The ids of the cluster and of its only member.
fn ids(client: &mut Client) -> (String, String) {
    let response = client.request("GET", "/v2/members", "");
    let cluster = response.header("x-etcd-cluster-id").expect("the header").to_owned();
    let members = response.json()["members"].as_array().expect("a list").clone();
    assert_eq!((members.len(), &members[0]["name"]), (1, &"default".into()));
    (cluster, members[0]["id"].as_str().expect("an id").to_owned())
}

fn snapshots(data_dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(data_dir.join("member/snap")).expect("a directory").flatten().map(|file| file.path());
    let mut files: Vec<_> =
        files.filter(|file| file.extension().is_some_and(|extension| extension == "snap")).collect();
    files.sort();
    files
}

#[test]
fn a_backup_under_load_contains_all_acknowledged_writes() {
    const VALUE_BYTES: usize = 4096;
    // The server writes snapshots during the backups.
    let instance = Instance::with_flags(&["--snapshot-count=300"]);
    let _server = instance.start();
    let old_ids = ids(&mut instance.connect());
    let (acknowledged, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let scratch = scratch();
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        scope.spawn(|| {
            let mut client = instance.connect();
            let value = "x".repeat(VALUE_BYTES);
            for n in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                let response = client.request("PUT", &format!("/v2/keys/load/{n}"), &format!("value={n}.{value}"));
                assert_eq!(response.status, 201);
                acknowledged.store(n, Ordering::Release);
            }
        });
        for (round, writes) in [50, 700, 1400].into_iter().enumerate() {
            wait_until("the writes", || acknowledged.load(Ordering::Acquire) >= writes);
            let least = acknowledged.load(Ordering::Acquire);
            let target = scratch.path().join(round.to_string());
            backup(&[], &instance.data_dir, &target);
            check_load(&target, least, &old_ids);
        }
    });
}

/// Checks that a backup contains the first `least` keys or more, without gaps and with their indexes.
fn check_load(target: &Path, least: u64, old_ids: &(String, String)) {
    let (instance, _server) = start_copy(target);
    let mut client = instance.connect();
    let new_ids = ids(&mut client);
    assert!(new_ids.0 != old_ids.0 && new_ids.1 != old_ids.1, "the copy has new ids: {new_ids:?}");
    let load = client.request("GET", "/v2/keys/load", "").json();
    let number_and_index = |node: &Value| {
        let key = node["key"].as_str().and_then(|key| key.rsplit('/').next()).expect("a key");
        let value = node["value"].as_str().and_then(|value| value.split('.').next()).expect("a value");
        assert_eq!(key, value);
        (key.parse().expect("a number"), node["modifiedIndex"].as_u64().expect("an index"))
    };
    let nodes = load["node"]["nodes"].as_array().expect("a directory");
    let mut found: Vec<(u64, u64)> = nodes.iter().map(number_and_index).collect();
    found.sort_unstable();
    assert!(found.len() as u64 >= least, "{} of {least} acknowledged keys", found.len());
    let first = found[0].1;
    let expected: Vec<(u64, u64)> = (1..=found.len() as u64).map(|n| (n, first + n - 1)).collect();
    assert_eq!(found, expected);
    let response = client.request("PUT", "/v2/keys/after", "value=1");
    assert_eq!(response.status, 201);
    // Before this write, the member has used two indexes to store its new client URLs and peer URLs.
    assert_eq!(response.etcd_index(), found.last().expect("not empty").1 + 3, "indexes continue");
}

#[test]
fn a_second_backup_on_another_disk_shares_old_snapshots_with_the_first() {
    use std::os::unix::fs::MetadataExt as _;
    let instance = Instance::with_flags(&["--snapshot-count=50"]).on_disk();
    let _server = instance.start();
    let metadata = |path: &Path| std::fs::metadata(path).map(|file| (file.dev(), file.ino(), file.len()));
    let scratch = tempfile::tempdir_in("/dev/shm").expect("a directory on another file system");
    let mut client = instance.connect();
    let backups = [0, 1].map(|round| {
        let before = snapshots(&instance.data_dir).len();
        for n in 0.. {
            if snapshots(&instance.data_dir).len() > before + 1 {
                break;
            }
            let form = format!("value={}", "x".repeat(1000));
            assert_eq!(client.request("PUT", &format!("/v2/keys/{round}/{n}"), &form).status, 201);
        }
        let target = scratch.path().join(round.to_string());
        backup(&[], &instance.data_dir, &target);
        target
    });
    let (first, second) = (snapshots(&backups[0]), snapshots(&backups[1]));
    assert!(first.len() >= 2 && second.len() > first.len(), "{first:?}, {second:?}");
    // The newest snapshot of a backup contains the new member, which is different in each backup.
    for (old, new) in first[..first.len() - 1].iter().zip(&second) {
        assert_eq!(old.file_name(), new.file_name());
        assert_eq!(metadata(old).unwrap(), metadata(new).unwrap(), "they are one file");
    }
    let (copy, _server) = start_copy(&backups[1]);
    assert_eq!(copy.request("GET", "/v2/keys/0/7", "").status, 200);
}

#[test]
fn a_backup_of_one_of_three_members_starts_as_a_cluster_of_one() {
    const KEYS: u64 = 30;
    let cluster = Cluster::new(3, &[]).started();
    let scratch = scratch();
    for instance in &cluster.nodes {
        let name = &instance.name;
        let mut client = instance.connect();
        for n in 0..KEYS {
            assert_eq!(client.request("PUT", &format!("/v2/keys/{name}/{n}"), "value=1").status, 201);
        }
        // The member may not have logged yet that the last entries are committed.
        let target = scratch.path().join(name);
        backup(&[], &instance.data_dir, &target);
        let mut copy = Instance::at(&target);
        copy.name.clone_from(name);
        copy.flags = vec!["--force-new-cluster".to_owned()];
        let _copy = copy.start();
        let keys = copy.request("GET", &format!("/v2/keys/{name}"), "").json();
        assert_eq!(keys["node"]["nodes"].as_array().map(|nodes| nodes.len() as u64), Some(KEYS));
        let members = copy.request("GET", "/v2/members", "").json();
        assert_eq!(members["members"].as_array().map(Vec::len), Some(1), "{members}");
        assert_eq!(members["members"][0]["name"], **name);
        assert_eq!(copy.request("PUT", "/v2/keys/after", "value=1").status, 201);
    }
}

#[test]
fn a_backup_can_have_its_log_in_another_directory() {
    let dir = scratch();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let mut instance = Instance::at(&dir.path().join("data"));
    instance.flags = ["--wal-dir", &path("wal"), "--snapshot-count", "50"].map(str::to_owned).to_vec();
    let mut server = instance.start();
    let mut client = instance.connect();
    for n in 0..120 {
        assert_eq!(client.request("PUT", &format!("/v2/keys/k{n}"), "value=1&ttl=10000").status, 201);
    }
    drop(client);
    server.signal(15);
    server.wait_for_exit();
    let target = dir.path().join("deep/copy");
    backup(&["--wal-dir", &path("wal"), "--backup-wal-dir", &path("copy-wal")], &instance.data_dir, &target);
    assert!(!target.join("member/wal").exists());
    let nested = dir.path().join("nested");
    backup(&["--wal-dir", &path("wal"), "--backup-wal-dir", &path("nested/wal")], &instance.data_dir, &nested);
    assert!(!nested.join("member/wal").exists());
    backup(&["--wal-dir", &path("nested/wal")], &nested, &dir.path().join("again"));
    let files = std::fs::read_dir(dir.path()).expect("a directory").flatten().map(|entry| entry.file_name());
    assert!(
        !files.into_iter().any(|name| name.to_string_lossy().ends_with(".partial")),
        "a temporary directory remains"
    );
    let mut copy = Instance::at(&target);
    copy.flags = ["--wal-dir", &path("copy-wal")].map(str::to_owned).to_vec();
    let _server = copy.start();
    let node = copy.request("GET", "/v2/keys/k7", "").json()["node"].clone();
    assert!(node["ttl"].as_u64().is_some_and(|ttl| ttl > 9000), "{node}");
    let keys = copy.request("GET", "/v2/keys/", "").json();
    assert_eq!(keys["node"]["nodes"].as_array().map(Vec::len), Some(120));
}

#[test]
fn a_killed_backup_leaves_no_incomplete_copy() {
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    let value = format!("value={}", "y".repeat(100_000));
    for n in 0..50 {
        assert_eq!(client.request("PUT", &format!("/v2/keys/k{n}"), &value).status, 201);
    }
    let dir = scratch();
    let target = dir.path().join("copy");
    for milliseconds in (0..60).step_by(3) {
        let mut command = Command::new(&*RINGCTL);
        command.args(["backup", "--data-dir"]).arg(&instance.data_dir).arg("--backup-dir").arg(&target);
        let mut child = command.env_remove("ETCDCTL_API").stderr(Stdio::null()).spawn().expect("ringctl runs");
        thread::sleep(Duration::from_millis(milliseconds));
        child.kill().expect("a child");
        child.wait().expect("the process ends");
        if target.exists() {
            // This reads the whole copy, and would fail if it were incomplete.
            backup(&[], &target, &dir.path().join(format!("again-{milliseconds}")));
            std::fs::remove_dir_all(&target).expect("a directory");
        }
    }
    backup(&[], &instance.data_dir, &target);
    assert!(!dir.path().join("copy.partial").exists());
}

#[test]
fn a_backup_refuses_a_directory_that_is_not_empty() {
    let instance = Instance::new();
    let _server = instance.start();
    let dir = scratch();
    std::fs::write(dir.path().join("mine"), "1").expect("a scratch file");
    let (succeeded, error) = try_backup(&[], &instance.data_dir, dir.path());
    assert!(!succeeded && error.contains("is not empty"), "{error}");
    assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 1);
    let (succeeded, error) = try_backup(&[], &dir.path().join("nowhere"), &dir.path().join("copy"));
    assert!(!succeeded && error.contains("nowhere/member/snap: no such file or directory"), "{error}");
    assert!(!dir.path().join("copy").exists());
}

#[test]
fn a_backup_of_an_earlier_state_continues_above_all_later_indexes() {
    let instance = Instance::new();
    let server = instance.start();
    let put = |key: &str, value: &str| {
        let response = instance.request("PUT", &format!("/v2/keys/{key}"), &format!("value={value}"));
        response.json()["node"]["modifiedIndex"].as_u64().expect("an index")
    };
    put("a", "old");
    ringctl_with(&instance, "3", &["put", "k", "old"]);
    let earlier = put("b", "1").to_string();
    put("a", "new");
    ringctl_with(&instance, "3", &["put", "k", "new"]);
    let last = put("c", "1");
    let scratch = scratch();
    let target = scratch.path().join("earlier");
    assert!(!try_backup(&["--at", &(last + 1).to_string()], &instance.data_dir, &target).0, "a future index");
    let output = backup(&["--at", &earlier], &instance.data_dir, &target);
    assert!(output.contains("3 later entries are left out"), "{output}");
    let data_dir = instance.data_dir.display().to_string();
    let output = ringctl_with(&instance, "2", &["import", "--at", &earlier, "--data-dir", &data_dir, "/a"]);
    assert!(output.contains("finished importing 1 keys"), "{output}");
    assert_eq!(instance.request("GET", "/v2/keys/a", "").json()["node"]["value"], "old", "import restores one key");
    drop(server);
    let (copy, _server) = start_copy(&target);
    let a = copy.request("GET", "/v2/keys/a", "");
    assert_eq!((&a.json()["node"]["value"], copy.request("GET", "/v2/keys/c", "").status), (&"old".into(), 404));
    assert!(a.etcd_index() > last, "{} is not above {last}", a.etcd_index());
    let watch = copy.request("GET", &format!("/v2/keys/a?wait=true&waitIndex={last}"), "");
    assert_eq!(watch.json()["errorCode"], 401, "watchers must read the keys again");
    let response: Value = serde_json::from_str(&ringctl_with(&copy, "3", &["get", "k", "-w", "json"])).expect("JSON");
    let revision = response["header"]["revision"].as_u64().expect("a revision");
    assert!(revision > 3 && response["kvs"][0]["value"] == "b2xk", "{response}");
}

/// The value of the key `k` of the v3 API, and the revision of the cluster.
fn value_and_revision(instance: &Instance) -> (String, u64) {
    let response: Value =
        serde_json::from_str(&ringctl_with(instance, "3", &["get", "k", "-w", "json"])).expect("JSON");
    let value = ringctl_with(instance, "3", &["get", "k", "--print-value-only"]);
    (value.trim_end().to_owned(), response["header"]["revision"].as_u64().expect("a revision"))
}

#[test]
fn a_backup_can_bump_the_revision() {
    let instance = Instance::new();
    let server = instance.start();
    let long = "long".repeat(100);
    ringctl_with(&instance, "3", &["put", "k", &long]);
    ringctl_with(&instance, "3", &["defrag"]);
    ringctl_with(&instance, "3", &["put", "other", "1"]);
    assert_eq!(instance.request("PUT", "/v2/keys/a", "value=1").status, 201);
    drop(server);

    let scratch = scratch();
    let target = scratch.path().join("copy");
    for (args, expected) in [
        (&["--bump-revision=1000"][..], "require each other"),
        (&["--mark-compacted"], "require each other"),
        (&["--bump-revision=9223372036854775807", "--mark-compacted"], "too large"),
    ] {
        let (succeeded, error) = try_backup(args, &instance.data_dir, &target);
        assert!(!succeeded && error.contains(expected) && !target.exists(), "{error}");
    }

    backup(&["--bump-revision=1000", "--mark-compacted"], &instance.data_dir, &target);
    let (copy, _server) = start_copy(&target);
    assert_eq!(value_and_revision(&copy), (long, 1003));
    assert_eq!(copy.request("GET", "/v2/keys/a", "").status, 200);
    let old = all_text(&ringctl("3", &["--endpoints", &copy.client_url(), "get", "k", "--rev=1002"]));
    assert!(old.contains("has been compacted"), "{old}");
}

#[test]
fn an_earlier_state_can_be_salvaged() {
    let instance = Instance::new();
    let server = instance.start();
    for revision in 2..=9 {
        ringctl_with(&instance, "3", &["put", "k", &format!("value {revision}")]);
    }
    drop(server);
    let segment = tail_segment(&instance.data_dir);
    let bytes = std::fs::read(&segment).expect("a segment");
    flip_bit(&segment, bytes.windows(7).position(|part| part == b"value 6").expect("the value") as u64);

    let scratch = scratch();
    let target = scratch.path().join("copy");
    assert!(!try_backup(&["--at=rev:3"], &instance.data_dir, &target).0, "the log is damaged");
    for lost in ["--at=rev:7", "--at=0s"] {
        let (succeeded, error) = try_backup(&["--salvage", lost], &instance.data_dir, &target);
        assert!(!succeeded && error.contains("not in the intact part") && error.contains("rev:5"), "{error}");
    }

    let bump = ["--salvage", "--bump-revision=100", "--mark-compacted"];
    for (args, value, least) in [(&["--salvage", "--at=rev:3"][..], "value 3", 10), (&bump, "value 5", 105)] {
        let target = scratch.path().join(value);
        assert!(backup(args, &instance.data_dir, &target).contains("later entries are left out"));
        let (copy, _server) = start_copy(&target);
        let found = value_and_revision(&copy);
        assert!(found.0 == value && found.1 >= least, "{found:?}");
    }
}

#[test]
fn a_state_before_the_newest_snapshot_can_be_salvaged() {
    let instance = Instance::with_flags(&["--snapshot-count=5"]);
    let server = instance.start();
    let mut client = instance.connect();
    let mut put = |value: &str| client.request("PUT", "/v2/keys/a", &format!("value={value}")).etcd_index();
    let earlier = put("old").to_string();
    wait_until("a snapshot after the first write", || put("new") > 20 && snapshots(&instance.data_dir).len() > 1);
    for value in ["damaged", "lost", "lost"] {
        put(value);
    }
    drop(server);
    let segment = tail_segment(&instance.data_dir);
    let bytes = std::fs::read(&segment).expect("a segment");
    flip_bit(&segment, bytes.windows(7).position(|part| part == b"damaged").expect("the value") as u64);

    let scratch = scratch();
    backup(&["--salvage", "--at", &earlier], &instance.data_dir, scratch.path());
    let (copy, _server) = start_copy(scratch.path());
    assert_eq!(copy.request("GET", "/v2/keys/a", "").json()["node"]["value"], "old");
}

#[test]
fn import_restores_keys_of_the_v3_api_with_their_leases() {
    let instance = Instance::new();
    let _server = instance.start();
    let data_dir = instance.data_dir.display().to_string();
    let run = |args: &[&str]| ringctl_with(&instance, "3", args);
    let lease = run(&["lease", "grant", "600"]).split(' ').nth(1).expect("an id").to_owned();
    run(&["put", "app/a", "1"]);
    run(&["put", "app/b", "2"]);
    run(&["put", "app/same", "x"]);
    run(&["put", "app/leased", "3", "--lease", &lease]);
    run(&["put", "other", "1"]);
    // The imports below restore revision 6, the state before the following changes.
    run(&["put", "app/a", "new"]);
    run(&["del", "app/b"]);
    run(&["lease", "revoke", &lease]);
    run(&["put", "app/newer", "4"]);
    run(&["put", "other", "2"]);
    let import = |args: &[&str]| {
        let output = run(&[&["import", "--data-dir", &data_dir, "--at", "rev:6"], args].concat());
        let (age, rest): (Vec<_>, _) = output.split_inclusive('\n').partition(|line| line.ends_with(" ago)\n"));
        assert!(age[0].starts_with("the last write in this state is from "), "{output}");
        rest.concat()
    };
    let values = || run(&["get", "", "--prefix"]).replace('\n', " ");

    assert_eq!(import(&["app/a"]), "finished importing 1 keys; 0 already had this state, 0 deleted\n");
    assert_eq!(values(), "app/a 1 app/newer 4 app/same x other 2 ");

    let output = import(&["app/", "--prefix"]);
    assert!(output.contains("finished importing 2 keys; 2 already had this state, 0 deleted\n"), "{output}");
    assert!(output.contains("1 newer keys stay: app/newer. --delete removes them"), "{output}");
    let renewed = format!(
        "lease {lease} had ended and was granted again for 600 seconds. Unless it is renewed, these keys expire: app/leased"
    );
    assert!(output.contains(&renewed), "{output}");
    assert!(run(&["lease", "timetolive", &lease, "--keys"]).contains("app/leased"));
    assert_eq!(values(), "app/a 1 app/b 2 app/leased 3 app/newer 4 app/same x other 2 ");

    let output = import(&["app/", "--prefix", "--delete", "--no-leases"]);
    assert_eq!(output, "finished importing 1 keys; 3 already had this state, 1 deleted\n");
    run(&["lease", "revoke", &lease]);
    assert_eq!(values(), "app/a 1 app/b 2 app/leased 3 app/same x other 2 ");

    assert_eq!(import(&["never"]), "finished importing 0 keys; 0 already had this state, 0 deleted\n");
    assert!(import(&["--delete"]).contains("finished importing 2 keys"), "all keys, including leases");
    assert!(values().ends_with("other 1 "));
}

/// If all leases were granted first, a lease with a short TTL could end before its keys are written.
#[test]
fn import_writes_the_keys_of_a_lease_directly_after_its_grant() {
    let instance = Instance::new();
    let _server = instance.start();
    let data_dir = instance.data_dir.display().to_string();
    let run = |args: &[&str]| ringctl_with(&instance, "3", args);
    let leases = ["a", "b"].map(|key| {
        let lease = run(&["lease", "grant", "600"]).split(' ').nth(1).expect("an id").to_owned();
        run(&["put", key, "1", "--lease", &lease]);
        lease
    });
    leases.iter().for_each(|lease| drop(run(&["lease", "revoke", lease])));
    run(&["import", "--data-dir", &data_dir, "--at", "rev:3"]);
    let log = text(&ringwal(&instance.data_dir, "dump", &["--json"]).stdout);
    let records = log.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let commands: Vec<String> = records
        .filter_map(|record| record["command"].as_str().map(str::to_owned))
        .filter(|command| ["lease-grant", "v3-txn"].contains(&command.as_str()))
        .collect();
    // The first two leases are those that were revoked.
    assert_eq!(commands[2..], ["lease-grant", "v3-txn", "lease-grant", "v3-txn"], "{log}");
}

#[test]
fn import_deletes_newer_paths_only_with_delete() {
    let instance = Instance::new();
    let _server = instance.start();
    let run = |args: &[&str]| ringctl_with(&instance, "2", args);
    run(&["set", "/app/a", "1"]);
    run(&["set", "/app/kind", "a file"]);
    let node = run(&["-o", "extended", "get", "/app/kind"]);
    let index = node.lines().find_map(|line| line.strip_prefix("Modified-Index: ")).expect("an index").to_owned();
    run(&["rm", "/app/kind"]);
    run(&["set", "/app/kind/now", "a directory"]);
    run(&["set", "/app/new/x", "2"]);
    let data_dir = instance.data_dir.display().to_string();
    let import = |args: &[&str]| run(&[&["import", "--data-dir", &data_dir, "--at", &index], args].concat());
    let output = import(&["/app/a"]);
    assert!(!output.contains("stay"), "{output}");
    let output = import(&["--delete", "/app"]);
    assert!(output.contains("removed 2 keys and directories") && output.contains("importing 2 keys"), "{output}");
    assert_eq!(run(&["ls", "--recursive", "--sort", "/app"]), "/app/a\n/app/kind\n");
    run(&["set", "/late/x", "2"]);
    let output = import(&["/late"]);
    assert!(output.contains("the source has no keys at /late") && output.contains("stay: /late. --delete"), "{output}");
}
