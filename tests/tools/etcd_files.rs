//! Snapshot files of etcd: etcd restores those of ringd, and ringd those of etcd, including the history, leases, users
//! and roles. The tests compare the hashes that both calculate over all keys.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use ringd_storage::etcd::bolt::Shape;
use ringd_storage::etcd::bolt_writer::BoltWriter;
use ringd_storage::etcd::schema::{VERSION_KEY_BYTES_MAX, VersionKey, bucket, name, push_lease};
use ringd_storage::ids::{LeaseId, Revision};
use ringd_storage::payload::key_value::KeyValueRecord;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Instance, Server, etcd_program, scratch, without_ring_advice};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::common::{all_text, ringctl, text};

/// The default number of keys in `etcd_and_ringd_restore_many_keys_from_each_other`. `RESTORED_KEYS` changes it.
const KEYS: u64 = 100_000;

fn try_etcdctl(endpoint: &str, user: &str, args: &[&str]) -> Output {
    let mut etcdctl = Command::new("etcdctl");
    etcdctl.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("ETCDCTL_API", "3");
    etcdctl.args(["--endpoints", endpoint, "--command-timeout", "60s", "--dial-timeout", "60s"]);
    if !user.is_empty() {
        etcdctl.args(["--user", user]);
    }
    etcdctl.args(args).output().expect("etcdctl runs")
}

/// Runs a command of etcdctl that must succeed, and returns what it prints. `user` is empty or `NAME:PASSWORD`.
pub fn etcdctl(instance: &Instance, user: &str, args: &[&str]) -> String {
    let output = try_etcdctl(&format!("127.0.0.1:{}", instance.client_port), user, args);
    assert!(output.status.success(), "{args:?}: {output:?}");
    text(&output.stdout)
}

/// The server's hashes of all keys at some revisions, with the revision of the last compaction. 0 is the current
/// revision.
pub fn hashes(instance: &Instance, user: &str, revisions: &[&str]) -> Vec<(u64, i64)> {
    let hash = |revision: &&str| {
        let output = etcdctl(instance, user, &["endpoint", "hashkv", "--rev", revision, "-w", "json"]);
        let output: Value = serde_json::from_str(&output).expect("JSON");
        let hash = &output[0]["HashKV"];
        (hash["hash"].as_u64().expect("a hash"), hash["compact_revision"].as_i64().unwrap_or_default())
    };
    revisions.iter().map(hash).collect()
}

fn save(instance: &Instance, user: &str, file: &Path) {
    etcdctl(instance, user, &["snapshot", "save", file.to_str().expect("a path")]);
}

/// Restores a snapshot file with etcd's tools, and starts etcd with this data.
pub fn etcd_from(etcd: &Path, file: &Path) -> (Instance, Server) {
    let instance = Instance::new();
    let peer = instance.peer_url.clone();
    // Since version 3.5, etcdutl restores files.
    let tools = ["etcdutl", "etcdctl"].map(|name| etcd.with_file_name(name));
    let tool = tools.iter().find(|program| program.is_file()).expect("etcd comes with its tools");
    let mut restore = Command::new(tool);
    restore.env("ETCDCTL_API", "3").args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(&instance.data_dir);
    restore.args(["--name", "default", "--initial-cluster", &format!("default={peer}")]);
    if file.ends_with("db") {
        // A database from a data directory has no hash.
        restore.arg("--skip-hash-check");
    }
    let restored = restore.args(["--initial-advertise-peer-urls", &peer]).output().expect("the tool runs");
    assert!(restored.status.success(), "{restored:?}");
    let server = start_etcd(etcd, &instance);
    (instance, server)
}

pub fn start_etcd(etcd: &Path, instance: &Instance) -> Server {
    let cluster = format!("{}={}", instance.name, instance.peer_url);
    instance.started(instance.etcd(etcd, &["--initial-cluster", &cluster]))
}

/// Starts a new ringd that restores a snapshot file.
fn ringd_from(file: &Path) -> (Instance, Server) {
    let instance = Instance::with_flags(&["--ringd-restore-from", &file.display().to_string()]);
    let server = instance.start();
    (instance, server)
}

/// The etcd on PATH, and those in the directories of `OTHER_ETCDS`.
pub fn etcds() -> Vec<PathBuf> {
    let others = std::env::var("OTHER_ETCDS").unwrap_or_default();
    let others = others.split_terminator(':').map(|directory| Path::new(directory).join("etcd"));
    [etcd_program()].into_iter().chain(others).collect()
}

#[test]
fn etcd_and_ringd_restore_all_data_from_each_other() {
    const ROOT: &str = "root:secret";
    let dir = scratch();
    let file = |name: &str| dir.path().join(name);
    let instance = Instance::new();
    let server = instance.start();
    let lease = etcdctl(&instance, "", &["lease", "grant", "3600"]);
    let lease = lease.split(' ').nth(1).expect("an id").to_owned();
    for command in [
        &["put", "a", "1"][..],
        &["put", "b", "1", "--lease", &lease],
        &["put", "a", "2"],
        &["del", "a"],
        &["put", "c", "1"],
        &["put", "a", "3"],
        &["compact", "5"],
        &["put", "c", "2"],
        &["del", "b"],
        &["put", "b/x", "", "--lease", &lease],
        &["user", "add", "root:secret"],
        &["user", "grant-role", "root", "root"],
        &["user", "add", "al:pw"],
        &["role", "add", "reads"],
        &["role", "grant-permission", "reads", "read", "a", "b"],
        &["user", "grant-role", "al", "reads"],
        &["auth", "enable"],
    ] {
        etcdctl(&instance, "", command);
    }
    let contents = |instance: &Instance| {
        let commands: [&[&str]; 7] = [
            &["get", "", "--from-key", "-w", "json"],
            &["get", "", "--from-key", "--rev", "6"],
            &["user", "list"],
            &["role", "get", "reads"],
            &["user", "get", "al"],
            &["lease", "list"],
            &["lease", "timetolive", &lease, "--keys"],
        ];
        let mut outputs = commands.map(|command| etcdctl(instance, ROOT, command));
        // The ids in the header and the remaining time of the lease may differ.
        let keys: Value = serde_json::from_str(&outputs[0]).expect("JSON");
        outputs[0] = keys["kvs"].to_string();
        let (_, ttl) = outputs[6].split_once("granted with ").expect("a lease");
        outputs[6] =
            ttl.split_once("remaining").map_or(ttl, |(_, rest)| rest.trim_start_matches(|c| c != ',')).to_owned();
        assert!(etcdctl(instance, "al:pw", &["get", "a"]).contains('3'));
        assert!(!try_etcdctl(&format!("127.0.0.1:{}", instance.client_port), "al:pw", &["get", "c"]).status.success());
        (hashes(instance, ROOT, &["0", "6", "8"]), outputs)
    };
    let expected = contents(&instance);
    save(&instance, ROOT, &file("first"));
    drop(server);
    let status = etcdctl(&instance, "", &["snapshot", "status", file("first").to_str().expect("a path")]);
    assert!(status.contains(", 10, "), "{status}");

    for etcd in etcds() {
        let (in_etcd, mut server) = etcd_from(&etcd, &file("first"));
        assert_eq!(contents(&in_etcd), expected, "{}", etcd.display());
        etcdctl(&in_etcd, ROOT, &["put", "from", "etcd"]);
        etcdctl(&in_etcd, ROOT, &["del", "b/x"]);
        let expected = contents(&in_etcd);
        save(&in_etcd, ROOT, &file("second"));
        server.signal(15);
        server.wait_for_exit();

        let (restored, server) = ringd_from(&file("second"));
        assert_eq!(contents(&restored), expected);
        etcdctl(&restored, ROOT, &["put", "from", "ringd"]);
        drop(server);
        let server = restored.start();
        let value = etcdctl(&restored, ROOT, &["get", "from", "--print-value-only"]);
        assert_eq!(value, "ringd\n", "later starts ignore the file");
        drop(server);
        let (restored, _server) = ringd_from(&in_etcd.data_dir.join("member/snap/db"));
        assert_eq!(contents(&restored), expected);
    }
}

#[test]
fn ringctl_reads_and_restores_files_like_etcdctl() {
    let etcd = etcd_program();
    let dir = scratch();
    let path = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(path("db"), database(500)).expect("a file");
    write_history(500, Path::new(&path("first")));
    let (instance, server) = ringd_from(Path::new(&path("first")));
    etcdctl(&instance, "", &["compact", "50"]);
    let expected = hashes(&instance, "", &["0", "100"]);
    save(&instance, "", Path::new(&path("file")));
    drop(server);
    for format in ["simple", "json", "fields", "table"] {
        let args = ["snapshot", "status", &path("file"), "-w", format];
        let (output, expected) = (ringctl("3", &args), try_etcdctl("127.0.0.1:1", "", &args));
        assert_eq!((output.status.code(), text(&output.stdout)), (Some(0), text(&expected.stdout)), "{format}");
    }
    for (revision, (hash, compacted)) in ["0", "100"].iter().zip(&expected) {
        let output = text(&ringctl("3", &["hashkv", &path("file"), "--rev", revision]).stdout);
        let fields: Vec<&str> = output.trim_end().split(", ").collect();
        assert_eq!((fields[0], fields[2]), (&*hash.to_string(), &*compacted.to_string()), "{output}");
    }
    let new = Instance::at(&dir.path().join("new"));
    let (peer, cluster) = (new.peer_url.clone(), format!("default={}", new.peer_url));
    let restore = |file: &str, more: &[&str]| {
        let args = ["snapshot", "restore", &path(file), "--data-dir", &path("new")];
        let cluster = ["--initial-cluster", &cluster, "--initial-advertise-peer-urls", &peer];
        let output = ringctl("3", &[&args[..], &cluster, more].concat());
        (output.status.code(), text(&output.stderr))
    };
    let (code, error) = restore("db", &[]);
    assert!(code == Some(1) && error.contains("snapshot missing hash but --skip-hash-check=false"), "{error}");
    let (code, error) = restore("db", &["--name", "other"]);
    assert!(code == Some(1) && error.contains("couldn't find local name \"other\""), "{error}");
    assert!(!new.data_dir.exists());
    let (code, error) = restore("file", &[]);
    assert!(code == Some(0) && error.contains("restored"), "{error}");
    assert_eq!(restore("file", &[]), (Some(1), format!("Error: data-dir {:?} exists\n", path("new"))));
    // Until ringd starts, etcd's tools can read the restored database at the path that etcd uses.
    let copy = new.data_dir.join("member/snap/db");
    let status = |file: &str| try_etcdctl("127.0.0.1:1", "", &["snapshot", "status", file]).stdout;
    assert_eq!(status(&copy.display().to_string()), status(&path("file")));
    let server = new.start();
    assert!(!copy.exists());
    assert_eq!(hashes(&new, "", &["0", "100"]), expected);
    drop(server);
    // If etcd is started on this data by mistake, it exits, and leaves an empty database.
    let cluster = format!("default={}", new.peer_url);
    assert!(!new.etcd(&etcd, &["--initial-cluster", &cluster]).wait_for_exit().success() && copy.exists());
    let defrag = || {
        let output = ringctl("3", &["defrag", "--data-dir", &path("new")]);
        (output.status.code(), all_text(&output))
    };
    assert_eq!(defrag(), (Some(0), String::new()));
    let server = new.start();
    assert!(defrag().1.contains("stop the server first"));
    etcdctl(&new, "", &["put", "a", "1"]);
    save(&new, "", Path::new(&path("after")));
    drop(server);
    let (in_etcd, _server) = etcd_from(&etcd, Path::new(&path("after")));
    assert_eq!(etcdctl(&in_etcd, "", &["get", "a", "--print-value-only"]), "1\n");
}

/// A file of etcd 3.5.30, created by `files/make.sh`. The revision of its last compaction is a deletion. etcd keeps
/// this deletion in the file, but excludes it from the hashes.
const ETCD_3_5_FILE: &[u8] = include_bytes!("files/etcd-3.5.30.gz");

#[test]
fn a_file_of_etcd_3_5_is_restored_with_the_same_hashes() {
    const ROOT: &str = "root:secret";
    // The hashes that etcd printed.
    const REVISIONS: [&str; 3] = ["0", "10", "12"];
    const HASHES: [(u64, i64); 3] = [(2_806_740_788, 9), (4_142_255_272, 9), (2_946_341_251, 9)];
    let file = tempfile::NamedTempFile::new().expect("a file");
    let mut unpacked = flate2::read::GzDecoder::new(ETCD_3_5_FILE);
    std::io::copy(&mut unpacked, &mut file.as_file()).expect("a valid archive");
    for (revision, (hash, compacted)) in REVISIONS.iter().zip(HASHES) {
        let output = text(&ringctl("3", &["hashkv", file.path().to_str().expect("a path"), "--rev", revision]).stdout);
        assert!(output.starts_with(&format!("{hash}, ")) && output.ends_with(&format!(", {compacted}\n")), "{output}");
    }
    let (instance, server) = ringd_from(file.path());
    assert_eq!(hashes(&instance, ROOT, &REVISIONS), HASHES);
    drop(server);
    // The second start reads ringd's own files.
    let _server = instance.start();
    assert_eq!(hashes(&instance, ROOT, &REVISIONS), HASHES);
    assert_eq!(etcdctl(&instance, ROOT, &["get", "", "--from-key"]), "c\n2\nt\n1\nu\n1\n");
    assert_eq!(etcdctl(&instance, ROOT, &["get", "", "--from-key", "--rev", "9"]), "b\n1\nc\n1\n");
    assert_eq!(etcdctl(&instance, ROOT, &["user", "list"]), "al\ncy\nroot\n");
    assert_eq!(etcdctl(&instance, "al:pw", &["get", "c", "--print-value-only"]), "2\n");
    assert!(!try_etcdctl(&format!("127.0.0.1:{}", instance.client_port), "al:pw", &["put", "c", "3"]).status.success());
    assert!(etcdctl(&instance, ROOT, &["lease", "list"]).starts_with("found 1 leases"));
    assert_eq!(
        etcdctl(&instance, ROOT, &["member", "list"]).lines().count(),
        1,
        "the members of the old cluster are not restored"
    );
}

#[test]
fn migrate_copies_changes_of_etcd_with_equal_revisions() {
    let etcd = etcd_program();
    let dir = scratch();
    let file = dir.path().join("file");
    let old = Instance::new();
    let _etcd = start_etcd(&etcd, &old);
    let lease = |instance: &Instance| {
        let granted = etcdctl(instance, "", &["lease", "grant", "3600"]);
        granted.split(' ').nth(1).expect("an id").to_owned()
    };
    let first = lease(&old);
    etcdctl(&old, "", &["put", "a", "1", "--lease", &first]);
    etcdctl(&old, "", &["put", "b", "1"]);
    old.request("PUT", "/v2/keys/other", "value=1");
    let output = text(&ringctl("3", &["--endpoints", &old.client_url(), "migrate", "--dry-run"]).stdout);
    for expected in ["2 keys at revision 3, 1 leases, 0 users", "- 1 members", "- the keys of API 2, 1 at the top"] {
        assert!(output.contains(expected), "{output}");
    }
    save(&old, "", &file);
    let (new, _ringd) = ringd_from(&file);
    let migrate = |from: &Instance, to: &Instance| {
        let output = ringctl("3", &["--endpoints", &from.client_url(), "migrate", &to.client_url(), "--once"]);
        (output.status.code(), all_text(&output))
    };
    for round in 0..2 {
        let second = lease(&old);
        etcdctl(&old, "", &["put", "a", "2"]);
        etcdctl(&old, "", &["put", "c/1", &round.to_string(), "--lease", &second]);
        etcdctl(&old, "", &["put", "c/2", "", "--lease", &first]);
        etcdctl(&old, "", &["del", "b"]);
        etcdctl(&old, "", &["put", "c/3", "3"]);
        etcdctl(&old, "", &["lease", "revoke", &second]);
        etcdctl(&old, "", &["del", "c", "--prefix"]);
        let (code, output) = migrate(&old, &new);
        assert!(code == Some(0) && output.contains("equal at revision"), "{output}");
        assert_eq!(hashes(&new, "", &["0", "7"]), hashes(&old, "", &["0", "7"]));
        if round == 0 {
            etcdctl(&old, "", &["compact", "5"]);
        }
    }
    let status: Value = serde_json::from_str(&etcdctl(&old, "", &["get", "a", "-w", "json"])).expect("JSON");
    etcdctl(&old, "", &["compact", &status["header"]["revision"].to_string()]);
    for _ in 0..2 {
        let (code, output) = migrate(&old, &new);
        assert!(code == Some(0) && output.contains("equal at revision"), "{output}");
    }
    // Without a common history, changes can't be copied.
    etcdctl(&new, "", &["put", "from", "elsewhere"]);
    etcdctl(&old, "", &["put", "from", "here"]);
    let (code, output) = migrate(&old, &new);
    assert!(code == Some(1) && output.contains("with a new snapshot"), "{output}");
}

/// Writes a snapshot of etcd with the keys of [`database`].
pub fn write_history(keys: u64, file: &Path) {
    let database = database(keys);
    std::fs::write(file, [&database[..], &Sha256::digest(&database)[..]].concat()).expect("a file");
}

/// A database of etcd with this number of keys. Some have two versions, and some are deleted.
fn database(keys: u64) -> Vec<u8> {
    let (mut shape, mut bytes) = (Shape::default(), Vec::new());
    // The first pass measures the pages, and the second one writes them.
    for _ in 0..2 {
        bytes.clear();
        let mut writer = BoltWriter::begin(shape, &mut bytes);
        let mut revision = Revision::new(1);
        let mut put = |writer: &mut BoltWriter, number: u64, version: u64, created: Revision| {
            revision = revision.next();
            let (key, value) = (format!("/registry/{number:08}"), format!("{version} of {number}").repeat(8));
            let is_deletion = version == 0;
            let mut record = KeyValueRecord { key: key.as_bytes(), ..KeyValueRecord::default() };
            if !is_deletion {
                let create_revision = if version == 1 { revision } else { created };
                let lease = LeaseId::new(i64::from(number.is_multiple_of(100)));
                record = KeyValueRecord {
                    create_revision,
                    mod_revision: revision,
                    version,
                    value: value.as_bytes(),
                    lease,
                    ..record
                };
            }
            let (mut message, mut room) = (Vec::new(), [0; VERSION_KEY_BYTES_MAX]);
            record.encode_into(&mut message);
            writer.put(VersionKey { revision, sub: 0, is_deletion }.encode(&mut room), &message, &mut bytes);
            revision
        };
        for number in 0..keys {
            let created = put(&mut writer, number, 1, Revision::ZERO);
            if number.is_multiple_of(3) {
                put(&mut writer, number, 2, created);
            }
            if number % 10 == 9 {
                put(&mut writer, number, 0, created);
            }
        }
        writer.end_bucket(bucket::KEY.as_bytes(), &mut bytes);
        let mut lease = Vec::new();
        push_lease(LeaseId::new(1), 3600, &mut lease);
        writer.put(&1_i64.to_be_bytes(), &lease, &mut bytes);
        writer.end_bucket(bucket::LEASE.as_bytes(), &mut bytes);
        // The tools of etcd 3.5 require this key.
        writer.put(name::CONSISTENT_INDEX.as_bytes(), &1_u64.to_be_bytes(), &mut bytes);
        writer.end_bucket(bucket::META.as_bytes(), &mut bytes);
        shape = writer.finish(&mut bytes);
    }
    bytes
}

#[test]
fn a_database_is_only_restored_with_all_acknowledged_writes() {
    let refusal = |file: &Path| {
        let instance = Instance::with_flags(&["--ringd-restore-from", &file.display().to_string()]);
        let mut server = instance.spawn();
        assert_eq!(server.wait_for_exit().code(), Some(1));
        server.stderr()
    };
    let restore = |file: &Path| {
        let dir = scratch();
        let (file, target) = (file.display().to_string(), dir.path().join("new").display().to_string());
        let output = ringctl("3", &["snapshot", "restore", &file, "--skip-hash-check", "--data-dir", &target]);
        (output.status.success(), text(&output.stderr))
    };

    for etcd in etcds() {
        let old = Instance::new();
        let cluster = format!("{}={}", old.name, old.peer_url);
        let server = old.started(old.etcd(&etcd, &["--initial-cluster", &cluster, "--backend-batch-interval=1h"]));
        etcdctl(&old, "", &["put", "a", "acknowledged"]);
        server.kill();

        let file = old.data_dir.join("member/snap/db");
        let log = refusal(&file);
        assert!(log.contains("etcd's log has later writes") && log.contains("etcdctl snapshot save"), "{log}");
        let (is_restored, error) = restore(&file);
        assert!(!is_restored && error.contains("etcd's log has later writes"), "{error}");

        let dir = scratch();
        let copy = dir.path().join("snap/db");
        std::fs::create_dir(dir.path().join("snap")).expect("a directory");
        std::fs::copy(&file, &copy).expect("a copy");
        assert!(refusal(&copy).contains("may have later writes"));
        let (is_restored, warning) = restore(&copy);
        assert!(is_restored && warning.contains("may have later writes"), "{warning}");

        // After a regular stop, the database has all writes.
        let mut server = start_etcd(&etcd, &old);
        etcdctl(&old, "", &["alarm", "list"]);
        server.signal(15);
        server.wait_for_exit();
        let (new, _server) = ringd_from(&file);
        assert_eq!(etcdctl(&new, "", &["get", "a", "--print-value-only"]), "acknowledged\n");
    }
}

#[test]
fn a_restored_cluster_can_begin_with_a_higher_revision() {
    let dir = scratch();
    let directory = dir.path().join("snap");
    std::fs::create_dir(&directory).expect("a directory");
    // The newest revision is 73.
    let file = directory.join("db");
    std::fs::write(&file, database(50)).expect("a file");
    let instance = Instance::at(&dir.path().join("new"));
    let (peer, cluster) = (instance.peer_url.clone(), format!("default={}", instance.peer_url));
    // The name is similar to that of the data directory, next to which ringctl creates a temporary file.
    let snapshot = instance.data_dir.with_extension("snapshot");
    std::fs::copy(&file, &snapshot).expect("a copy");
    let (source, target) = (snapshot.display().to_string(), instance.data_dir.display().to_string());
    let output = ringctl(
        "3",
        &[
            &["snapshot", "restore", &source, "--skip-hash-check", "--data-dir", &target][..],
            &["--initial-cluster", &cluster, "--initial-advertise-peer-urls", &peer],
            &["--bump-revision=1000", "--mark-compacted"],
        ]
        .concat(),
    );
    assert!(output.status.success(), "{output:?}");
    assert!(std::fs::read(&snapshot).ok() == std::fs::read(&file).ok(), "the source is unchanged");
    // Until ringd starts, `member/snap/db` is a database of etcd with the same revision.
    std::fs::copy(instance.data_dir.join("member/snap/db"), &file).expect("a copy");
    let check = |instance: &Instance| {
        let run = |args: &[&str]| ringctl("3", &[&["--endpoints", &instance.client_url()], args].concat());
        let key = "/registry/00000003";
        let found: Value = serde_json::from_slice(&run(&["get", key, "-w", "json"]).stdout).expect("JSON");
        assert_eq!((&found["header"]["revision"], &found["kvs"][0]["version"]), (&json!(1073), &json!(2)), "{found}");
        let error = all_text(&run(&["get", key, "--rev", "1072"]));
        assert!(error.contains("required revision has been compacted"), "{error}");
        assert!(run(&["put", "a", "1"]).status.success());
    };
    let _server = instance.start();
    check(&instance);
    let (instance, _server) = ringd_from(&file);
    check(&instance);
}

#[test]
fn etcd_and_ringd_restore_many_keys_from_each_other() {
    let etcd = etcd_program();
    let keys = std::env::var("RESTORED_KEYS").map_or(KEYS, |text| text.parse().expect("a number"));
    let dir = scratch();
    let first = dir.path().join("first");
    write_history(keys, &first);
    let (instance, server) = ringd_from(&first);
    let revisions = ["0", "2", &(keys / 2).to_string()];
    let expected = hashes(&instance, "", &revisions);
    let second = dir.path().join("second");
    save(&instance, "", &second);
    drop(server);
    let (instance, server) = etcd_from(&etcd, &second);
    assert_eq!(hashes(&instance, "", &revisions), expected);
    let third = dir.path().join("third");
    save(&instance, "", &third);
    drop(server);
    let (instance, _server) = ringd_from(&third);
    assert_eq!(hashes(&instance, "", &revisions), expected);
}

/// During a compaction, etcd merges pages, and panics if a branch page has only one child. The test uses numbers of
/// leaf pages that leave few children for the last branch page. `storage/tests/files/bolt_rules.rs` tests many other
/// numbers without etcd.
#[test]
fn etcd_compacts_files_whose_last_branch_page_has_few_children() {
    let etcd = etcd_program();
    let dir = scratch();
    let (first, second) = (dir.path().join("first"), dir.path().join("second"));
    // 124 leaf pages with two branch pages, or 247 with three. The other four are the branch page above them, the page
    // with the buckets, and two meta pages.
    for pages in [124 + 2 + 4, 247 + 3 + 4] {
        let pages_of = |keys| {
            write_history(keys, &first);
            first.metadata().expect("a file").len() / 4096
        };
        let (mut keys, mut most) = (1_u64, 10_000);
        while keys < most {
            let middle = keys.midpoint(most);
            if pages_of(middle) < pages { keys = middle + 1 } else { most = middle }
        }
        assert_eq!(pages_of(keys), pages, "each key adds less than a page");
        let (in_ringd, _ringd) = ringd_from(&first);
        save(&in_ringd, "", &second);
        let (in_etcd, mut server) = etcd_from(&etcd, &second);
        for revision in [pages.to_string(), (pages * 10).to_string()] {
            for instance in [&in_ringd, &in_etcd] {
                etcdctl(instance, "", &["compact", "--physical", &revision]);
            }
        }
        etcdctl(&in_etcd, "", &["defrag"]);
        server.signal(15);
        server.wait_for_exit();
        let _server = start_etcd(&etcd, &in_etcd);
        assert_eq!(hashes(&in_etcd, "", &["0"]), hashes(&in_ringd, "", &["0"]), "{pages} pages");
    }
}

#[test]
fn members_that_restore_different_files_form_no_cluster() {
    let mut cluster = Cluster::new(3, &[]).with_elections();
    let (file, other) = (cluster.scratch.path().join("file"), cluster.scratch.path().join("other"));
    write_history(50, &file);
    write_history(51, &other);
    let initial = cluster.initial(&[0, 1, 2]);
    let flag = |file: &Path| format!("--ringd-restore-from={}", file.display());
    cluster.spawn(2, &initial, &[&flag(&other)]);
    for member in [0, 1] {
        cluster.spawn(member, &initial, &[&flag(&file)]);
    }
    (0..2).for_each(|member| cluster.wait_until_served(member));
    assert!(cluster.try_request(2, "GET", "/v2/keys/?quorum=true", "").is_none_or(|response| response.status != 200));
    cluster.destroy(2);
    cluster.spawn(2, &initial, &[&flag(&file)]);
    cluster.wait_until_served(2);
    let keys = [0, 1, 2].map(|member| {
        let endpoint = cluster.nodes[member].address().to_string();
        let output = try_etcdctl(&endpoint, "", &["get", "/registry/00000003", "-w", "json"]);
        let response: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        assert_eq!(response["header"]["revision"], 73);
        response["kvs"].to_string()
    });
    assert!(keys[0].contains("\"version\":2") && keys.iter().all(|key| *key == keys[0]), "{keys:?}");
}

#[test]
fn a_start_with_an_invalid_file_fails_and_can_be_repeated() {
    let dir = scratch();
    let without_hash = dir.path().join("db");
    std::fs::write(&without_hash, database(50)).expect("a file");
    let damaged = dir.path().join("damaged");
    let mut bytes = std::fs::read(&without_hash).expect("a file");
    bytes.extend_from_slice(&[7; 32]);
    std::fs::write(&damaged, bytes).expect("a file");
    let other = dir.path().join("other");
    std::fs::write(&other, "something else\n".repeat(1000)).expect("a file");
    for (file, reason) in [
        (without_hash, "it does not end with its hash"),
        (damaged, "the file is damaged"),
        (dir.path().join("none"), "No such file"),
        (other, "no bbolt file"),
    ] {
        let mut instance = Instance::with_flags(&["--ringd-restore-from", &file.display().to_string()]);
        let mut server = instance.spawn();
        assert_eq!(server.wait_for_exit().code(), Some(1));
        let log = without_ring_advice(&server.stderr());
        assert!(log.contains(&format!("cannot restore from {}", file.display())) && log.contains(reason), "{log}");
        instance.flags.clear();
        drop(instance.start());
    }
}
