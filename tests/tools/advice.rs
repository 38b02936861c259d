//! The advice that ringd and its tools give after damage or a lost disk. The tests run the commands exactly as they are
//! printed.

use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{
    Instance, Server, StopOnDrop, etcd_program, flip_bit, last_used_byte, scratch, tail_segment, wait_until,
    without_ring_advice,
};

use super::common::{PATIENT_RINGCTL, RINGCTL, RINGWAL, all_text};

/// A working directory for shell commands that use ringd, ringctl and ringwal.
pub struct Shell {
    dir: tempfile::TempDir,
}

impl Shell {
    pub fn new() -> Self {
        let dir = scratch();
        let programs = [
            ("ringctl", Path::new(PATIENT_RINGCTL)),
            ("ringwal", &RINGWAL),
            ("ringd", Path::new(env!("CARGO_BIN_EXE_ringd"))),
        ];
        for (name, program) in programs {
            symlink(program, dir.path().join(name)).expect("a link");
        }
        Self { dir }
    }

    pub fn run(&self, command: &str, endpoint: &str) -> Output {
        let path = format!("{}:{}", self.dir.path().display(), std::env::var("PATH").expect("a path"));
        let mut shell = Command::new("sh");
        shell.args(["-c", command]).current_dir(self.dir.path()).env("PATH", path).env("RINGCTL_PROGRAM", &*RINGCTL);
        shell.env_remove("ETCDCTL_API").env("ETCDCTL_ENDPOINTS", endpoint).output().expect("sh runs")
    }

    /// Runs a command that must succeed, and returns what it prints.
    pub fn output(&self, command: &str, endpoint: &str) -> String {
        let output = self.run(command, endpoint);
        assert!(output.status.success(), "{command}: {}", all_text(&output));
        all_text(&output)
    }
}

/// The commands and flags in a text, which are in backticks.
pub fn commands(text: &str) -> Vec<String> {
    text.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

pub fn find_command<'a>(commands: &'a [String], start: &str) -> &'a str {
    commands.iter().find(|command| command.starts_with(start)).unwrap_or_else(|| panic!("no {start} in {commands:#?}"))
}

/// The log of a server that must exit with an error, without the hint about io_uring.
fn log_of_failed(mut server: Server) -> String {
    assert_eq!(server.wait_for_exit().code(), Some(1), "{}", server.stderr());
    without_ring_advice(&server.stderr())
}

fn put_keys(instance: &Instance, count: u64) {
    let mut client = instance.connect();
    for n in 0..count {
        assert_eq!(client.request("PUT", &format!("/v2/keys/k/{n}"), "value=1").status, 201);
    }
}

fn count_keys(instance: &Instance) -> u64 {
    let directory = instance.request("GET", "/v2/keys/k", "").json();
    directory["node"]["nodes"].as_array().map_or(0, |nodes| nodes.len() as u64)
}

/// All files in a directory and below, with their sizes and change times.
fn files_of(dir: &Path) -> Vec<(PathBuf, u64, i64, i64)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        let meta = path.metadata().expect("metadata");
        found.push((path.clone(), meta.len(), meta.ctime(), meta.ctime_nsec()));
        if meta.is_dir() {
            found.extend(files_of(&path));
        }
    }
    found.sort();
    found
}

#[test]
fn data_of_etcd_is_recognized_and_imported_with_the_printed_command() {
    let etcd = etcd_program();
    let shell = Shell::new();
    for has_snapshots in [false, true] {
        let old = Instance::new();
        let cluster = format!("default={}", old.peer_url);
        let snapshot_count = if has_snapshots { "5" } else { "10000" };
        let mut server =
            old.started(old.etcd(&etcd, &["--initial-cluster", &cluster, "--snapshot-count", snapshot_count]));
        put_keys(&old, 20);
        assert_eq!(old.request("POST", "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#).status, 200);
        server.signal(15);
        server.wait_for_exit();
        let before = files_of(&old.data_dir);
        let has = |suffix: &str| before.iter().any(|(path, ..)| path.to_string_lossy().ends_with(suffix));
        assert!(has("snap/db") && has(".wal") && has(".snap") == has_snapshots, "{before:?}");

        let dir = old.data_dir.display();
        let other = scratch();
        let mut with_wal_dir = old.command();
        with_wal_dir.arg("--wal-dir").arg(other.path().join("wal"));
        let output = |command: &str| all_text(&shell.run(command, ""));
        let log = log_of_failed(Server::spawn(with_wal_dir));
        assert!(log.contains("there is no log of etcd") && log.contains("--wal-dir"), "{log}");

        for path in ["", "/member", "/member/wal", "/member/wal/0000000000000000-0000000000000000.wal"] {
            let verdict = output(&format!("ringwal verify {dir}{path}"));
            assert!(verdict.contains("etcd's log has") && verdict.ends_with("ok\n"), "{verdict}");
        }

        let outputs = [
            output(&format!("ringctl backup --data-dir {dir} --backup-dir copy")),
            output(&format!("ringctl backup --salvage --data-dir {dir} --backup-dir copy")),
        ];
        for output in &outputs {
            assert!(output.contains("was written by etcd") && output.contains("not damaged data"), "{output}");
            assert!(!output.contains("emove") && !output.contains("damage:"), "{output}");
        }
        assert_eq!(shell.run(&format!("ringd --check-config --data-dir {dir}"), "").status.code(), Some(0));
        assert_eq!(files_of(&old.data_dir), before, "no file was changed");

        let new = Instance::new();
        let _server = new.start();
        shell.output(find_command(&commands(&outputs[0]), "ringctl import"), &new.client_url());
        assert_eq!(count_keys(&new), 20);
    }
}

#[test]
fn the_printed_commands_save_the_data_of_a_damaged_single_member() {
    const WRITTEN: u64 = 200;
    let scratch = scratch();
    // The printed commands must quote the space.
    let instance = Instance::at(&scratch.path().join("my data"));
    let server = instance.start();
    put_keys(&instance, WRITTEN);
    server.kill();
    let segment = tail_segment(&instance.data_dir);
    flip_bit(&segment, 4096 + (last_used_byte(&segment) - 4096) * 3 / 4);
    let commands_of_ringd = commands(&log_of_failed(instance.spawn()));
    let shell = Shell::new();
    let verified = shell.run(&format!("ringwal verify '{}'", instance.data_dir.display()), "");
    let report = all_text(&verified);
    assert_eq!(verified.status.code(), Some(1), "{report}");
    assert_eq!(commands_of_ringd, commands(&report), "ringd and ringwal give the same advice");
    assert!(report.contains("note: what can be saved ends at raft index "), "{report}");
    for command in &commands_of_ringd {
        assert!(!command.starts_with("rm"), "{command}");
        let output = shell.run(command, "");
        assert!(output.status.success() || command.starts_with("ringwal verify"), "{command}: {}", all_text(&output));
    }
    assert!(instance.data_dir.exists() && scratch.path().join("my data.copy/member/wal").exists());
    let saved = Instance::at(&scratch.path().join("my data.saved"));
    let _server = saved.start();
    let count = count_keys(&saved);
    assert!((WRITTEN / 2..WRITTEN).contains(&count), "{count} of {WRITTEN}");
    assert_eq!(saved.request("GET", &format!("/v2/keys/k/{}", count - 1), "").status, 200);
}

/// The errors of ringctl if the change has already been made.
const ALREADY_CHANGED: [&str; 2] =
    ["Couldn't find a member in the cluster with an ID of", "membership: peerURL exists"];

/// Repeats a command that changes members until it succeeds. For some seconds after the loss of a member, the cluster
/// refuses such changes. A change that times out can still be made later, so that the next attempt fails.
fn change_members(shell: &Shell, command: &str) {
    let mut attempts = 0;
    wait_until(command, || {
        let output = shell.run(command, "http://127.0.0.1:1");
        let error = all_text(&output);
        assert!(!error.contains("Usage"), "{command}: {error}");
        attempts += 1;
        output.status.success() || attempts > 1 && ALREADY_CHANGED.iter().any(|text| error.contains(text))
    });
}

/// Replaces a member with the commands and flags in the log of its failed start.
fn replace_member(cluster: &mut Cluster, member: usize, log: &str) {
    let (shell, commands) = (Shell::new(), commands(&without_ring_advice(log)));
    for command in commands.iter().filter(|command| !command.starts_with("--")) {
        change_members(&shell, command);
    }
    let flags = shell.output(&format!("printf '%s\n' {}", find_command(&commands, "--")), "");
    let flags: Vec<&str> = flags.lines().collect();
    assert_eq!(flags[..3], ["--initial-cluster-state", "existing", "--initial-cluster"], "{flags:?}");
    cluster.spawn(member, flags[3], &flags[..2]);
    cluster.wait_until_served(member);
}

fn put_keys_through(cluster: &Cluster, member: usize, count: u64) {
    for n in 0..count {
        let response = cluster.request(member, "PUT", &format!("/v2/keys/k/{n}"), "value=1");
        assert!(matches!(response.status, 200 | 201), "{response:?}");
    }
}

#[test]
fn the_printed_commands_replace_a_damaged_member() {
    for members in [3, 2] {
        let mut cluster = Cluster::new(members, &["--strict-reconfig-check=true"]).with_elections();
        cluster.bootstrap(&(0..members).collect::<Vec<_>>());
        put_keys_through(&cluster, 0, 50);
        cluster.wait_until_equal();
        cluster.kill(0);
        let data_dir = cluster.nodes[0].data_dir.clone();
        // The list of members is in the first frames of the log, which stay intact.
        let segment = tail_segment(&data_dir);
        flip_bit(&segment, 4096 + (last_used_byte(&segment) - 4096) / 2);
        cluster.spawn(0, &cluster.initial(&[0]), &["--ringd-rejoin=false"]);
        let (code, log) = cluster.wait_for_exit(0);
        assert_eq!(code, Some(1), "{log}");
        Shell::new().output(find_command(&commands(&without_ring_advice(&log)), "mv"), "");
        cluster.restart(0);
        cluster.wait_until_served(0);
        cluster.wait_until_equal();
        put_keys_through(&cluster, 0, 50);
        let old_data = PathBuf::from(format!("{}.damaged", data_dir.display()));
        assert!(old_data.join("member/wal").exists(), "the commands keep the damaged data");
    }
}

#[test]
fn the_printed_commands_replace_a_member_without_data() {
    for members in [3, 2] {
        let flags = ["--strict-reconfig-check=true", "--ringd-rejoin=false"];
        let mut cluster = Cluster::new(members, &flags).with_elections().started();
        put_keys_through(&cluster, 0, 10);
        // The others have then applied the entry which shows that member 0 has started.
        cluster.wait_until_equal();
        cluster.destroy(0);
        let initial = cluster.initial(&cluster.all());
        cluster.spawn(0, &initial, &[]);
        let (code, log) = cluster.wait_for_exit(0);
        assert!(code == Some(1) && log.contains("has already been bootstrapped: "), "{log}");
        if members == 2 {
            assert!(log.contains("restart the other member once with --force-new-cluster"), "{log}");
            cluster.kill(1);
            cluster.spawn(1, &initial, &["--force-new-cluster"]);
            cluster.wait_until_served(1);
        }
        replace_member(&mut cluster, 0, &log);
        cluster.wait_until_equal();
    }
}

/// The value of a variable that `member add` prints.
fn variable(output: &str, name: &str) -> String {
    let value = output.lines().find_map(|line| line.strip_prefix(&format!("{name}=\"")));
    value.and_then(|value| value.strip_suffix('"')).unwrap_or_else(|| panic!("no {name} in {output}")).to_owned()
}

#[test]
fn a_restored_member_has_the_urls_of_its_start_and_accepts_new_members() {
    let mut old = Cluster::new(3, &["--snapshot-count=20"]);
    old.bootstrap(&[0, 1, 2]);
    put_keys_through(&old, 0, 50);
    old.wait_until_equal();
    (0..3).for_each(|member| old.kill(member));
    let shell = Shell::new();
    let from = old.nodes[1].data_dir.display();
    shell.output(&format!("ringctl backup --data-dir {from} --backup-dir first"), "");
    shell.output(&format!("ringctl backup --data-dir {from} --backup-dir second"), "");
    let starts: [(PathBuf, &[&str]); 3] = [
        (shell.dir.path().join("first"), &[]),
        (shell.dir.path().join("second"), &["--force-new-cluster"]),
        (old.nodes[2].data_dir.clone(), &["--force-new-cluster"]),
    ];
    for (data_dir, flags) in starts {
        let mut new = Cluster::new(2, &["--strict-reconfig-check=true"]).with_elections();
        new.nodes[0].data_dir = data_dir;
        let initial = new.initial(&[0]);
        new.spawn(0, &initial, flags);
        new.wait_until_served(0);
        let members = new.request(0, "GET", "/v2/members", "").json();
        assert_eq!(members["members"][0]["peerURLs"], serde_json::json!([new.nodes[0].peer_url]), "{members}");
        let endpoint = format!("http://{}", new.nodes[0].address());
        let output = shell.output(&format!("ringctl member add m1 {}", new.nodes[1].peer_url), &endpoint);
        let cluster = variable(&output, "ETCD_INITIAL_CLUSTER");
        // The order depends on the ids.
        let sorted = |members: &str| members.split(',').map(str::to_owned).collect::<BTreeSet<_>>();
        assert_eq!(sorted(&cluster), sorted(&new.initial(&[0, 1])), "{output}");
        new.spawn(1, &cluster, &["--initial-cluster-state", "existing"]);
        new.wait_until_served(1);
        put_keys_through(&new, 1, 50);
        new.wait_until_equal();
    }
}

#[test]
fn ringwal_reports_no_damage_in_the_log_of_a_running_member() {
    // Each round starts with an empty log, because the time that the commands take grows with the log.
    for _ in 0..4 {
        read_log_of_running_member();
    }
}

fn read_log_of_running_member() {
    // The server also writes and deletes snapshots during the commands.
    let instance = Instance::with_flags(&["--snapshot-count=100", "--max-snapshots=1"]);
    let _server = instance.start();
    let (written, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let shell = Shell::new();
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        for writer in 0..8 {
            let (instance, written, stop) = (&instance, &written, &stop);
            scope.spawn(move || {
                let mut client = instance.connect();
                while !stop.load(Ordering::Relaxed) {
                    let response = client.request("PUT", &format!("/v2/keys/{writer}"), "value=1");
                    assert!(matches!(response.status, 200 | 201), "{response:?}");
                    written.fetch_add(1, Ordering::Relaxed);
                    thread::sleep(Duration::from_millis(10));
                }
            });
        }
        for command in ["dump", "verify", "stat"] {
            let before = written.load(Ordering::Relaxed);
            let output = shell.run(&format!("ringwal {command} '{}' >out", instance.data_dir.display()), "");
            let text = super::common::read(&shell.dir.path().join("out"));
            let end = text.lines().rev().take(5).collect::<Vec<_>>().join("\n");
            wait_until("a write", || written.load(Ordering::Relaxed) > before);
            assert!(output.status.success(), "{command}: {}{end}", all_text(&output));
        }
    });
}
