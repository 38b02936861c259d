//! The archive as a continuous backup, and the manual's recipe for S3.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use ringd_testkit::{Instance, Server, StopOnDrop, free_port, scratch, wait_until};
use rustix::process::Signal;

use crate::history::ringwal;
use crate::{ProcessGroup, RINGCTL, RINGWAL, all_text, ringctl, text};

const PAGE: &str = include_str!("../../tools/manual/src/archive.md");

fn archiving(archive: &Path, flags: &[&str]) -> Instance {
    Instance::with_flags(&[&[format!("--ringd-archive-dir={}", archive.display()).as_str()], flags].concat())
}

fn put(instance: &Instance, value: &str) {
    assert!(instance.request("PUT", "/v2/keys/n", &format!("value={value}")).status < 300);
}

/// The value of a key, or the reason why the archive has none.
fn show(archive: &Path, key: &str) -> String {
    let output = Command::new(&*RINGWAL).arg("show").arg(archive).arg(key).output().expect("ringwal runs");
    text(if output.status.success() { &output.stdout } else { &output.stderr }).trim_end().to_owned()
}

fn archived_value(archive: &Path) -> String {
    show(archive, "/n")
}

/// Stops a member cleanly, and returns its messages.
fn stop(mut server: Server) -> String {
    server.signal(Signal::TERM.as_raw());
    server.wait_for_exit();
    server.wait_for_log("stopped");
    server.stderr()
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(directory).into_iter().flatten().flatten().map(|file| file.path()).collect();
    files.sort();
    files
}

#[test]
fn the_archive_is_complete_after_a_clean_stop_and_belongs_to_one_log() {
    let scratch = scratch();
    let archive = scratch.path().join("archive");
    let instance = archiving(&archive, &["--snapshot-count=5"]);
    for start in 1..=2 {
        let server = instance.start();
        (1..=20).for_each(|n| put(&instance, &format!("{start}.{n}")));
        let log = stop(server);
        assert_eq!(archived_value(&archive), format!("{start}.20"), "{log}");
    }
    ringwal(&archive, "verify", &[]);

    // The new cluster has the same IDs and file names.
    let before = files(&archive.join("member/wal"));
    fs::remove_dir_all(&instance.data_dir).expect("a directory");
    let server = instance.start();
    put(&instance, "other");
    server.wait_for_log("it has a log that this member doesn't continue");
    assert!(stop(server).contains("is incomplete"));

    Instance::at(&archive).spawn().wait_for_log("it belongs to an archive");
    assert_eq!((files(&archive.join("member/wal")), archived_value(&archive).as_str()), (before, "2.20"));
}

#[test]
fn a_lost_archive_ages_and_is_filled_again() {
    let scratch = scratch();
    let [archive, first, second, link] = ["archive", "first", "second", "link"].map(|name| scratch.path().join(name));
    let mount = |disk: &Path| {
        std::os::unix::fs::symlink(disk, &link).expect("a link");
        fs::rename(&link, &archive).expect("a link");
    };
    fs::create_dir(&first).expect("a directory");
    mount(&first);

    let instance = archiving(&archive, &["--snapshot-count=5"]);
    let server = instance.start();
    let has_snapshot =
        || files(&archive.join("member/snap")).iter().any(|file| file.extension() == Some("snap".as_ref()));
    (1..=10).for_each(|n| put(&instance, &n.to_string()));
    wait_until("a snapshot in the archive", has_snapshot);

    mount(&second);
    server.wait_for_log("cannot archive to ");
    let age = || instance.metric("ringd_archive_age_seconds");
    wait_until("an old archive", || age() > 2.0);

    fs::create_dir(&second).expect("a directory");
    let mut last = age();
    wait_until("a lower age", || std::mem::replace(&mut last, age()) > last);
    wait_until("a complete archive", || has_snapshot() && archived_value(&archive) == "10");
}

#[test]
fn old_files_expire() {
    let scratch = scratch();
    let archive = scratch.path().join("archive");
    archiving(&archive, &["--ringd-archive-retention=7"]).spawn().wait_for_log("such as 168h");

    let instance = archiving(&archive, &["--ringd-archive-retention=1s"]);
    let server = instance.start();
    // Each erasure seals a segment, and then writes a whole state.
    for value in ["1", "2", "3"] {
        put(&instance, value);
        let erased = ringctl("3", &["--endpoints", &instance.client_url(), "erase-history", "--before=now", "--yes"]);
        assert!(erased.status.success(), "{erased:?}");
    }

    let is_later = |file: &PathBuf| !file.to_string_lossy().contains("/0000000000000001-");
    wait_until("the last write", || archived_value(&archive) == "3");
    wait_until("the first segment to expire", || files(&archive.join("member/wal")).iter().all(is_later));
    stop(server);
    assert_eq!(archived_value(&archive), "3");
}

/// The block of the manual that contains `part`.
fn block(part: &str) -> &'static str {
    let found = PAGE.split("```").skip(1).step_by(2).find(|block| block.contains(part));
    found.and_then(|block| block.split_once('\n')).expect("a block of the manual").1
}

/// A shell in a scratch directory, whose rclone only knows a server on loopback.
struct Shell {
    dir: tempfile::TempDir,
    path: String,
}

impl Shell {
    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.env_clear().env("PATH", &self.path).env("HOME", self.dir.path());
        command.env("RCLONE_CONFIG", self.dir.path().join("rclone.conf"));
        command.args(["-ec", script]).current_dir(self.dir.path()).stdin(Stdio::null());
        command
    }

    fn try_run(&self, script: &str) -> Output {
        self.command(script).output().expect("a shell")
    }

    fn run(&self, script: &str) {
        let output = self.try_run(script);
        assert!(output.status.success(), "{script}: {}", all_text(&output));
    }

    fn start_s3(&self) -> ProcessGroup {
        let address = format!("127.0.0.1:{}", free_port());
        let config = block("[s3]").replace("https://s3.example.com", &format!("http://{address}"));
        assert!(config.contains(&address), "{config}");
        fs::write(self.dir.path().join("rclone.conf"), config).expect("a file");

        let serve = format!("mkdir -p s3/backups; exec rclone serve s3 s3 -q --addr {address} --auth-key KEY,SECRET");
        let server = ProcessGroup::spawn(&mut self.command(&serve));
        wait_until("the S3 server", || TcpStream::connect(&address).is_ok());
        server
    }
}

#[test]
fn a_killed_member_is_restored_from_s3() {
    let bin = ringd_testkit::installed_path("rclone/bin");
    let path = format!("{}:{}:/usr/bin:/bin", bin.display(), RINGCTL.parent().expect("a directory").display());
    let shell = Shell { dir: scratch(), path };
    let _s3 = shell.start_s3();
    shell.run(block("cat > ringd-upload"));
    let upload =
        |part: &str| shell.try_run(&format!("./ringd-upload {part} archive s3:backups/infra1")).status.success();

    let [archive, bucket] = ["archive", "s3/backups/infra1"].map(|name| shell.dir.path().join(name));
    let instance = archiving(&archive, &["--snapshot-count=50"]);
    let server = instance.start();
    let (acknowledged, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let least = thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        scope.spawn(|| {
            let mut client = instance.connect();
            for n in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                let Ok(response) = client.try_request("PUT", &format!("/v2/keys/load/{n}"), "value=x") else { break };
                assert_eq!(response.status, 201);
                acknowledged.store(n, Ordering::Relaxed);
                thread::sleep(Duration::from_millis(5));
            }
        });

        wait_until("the writes", || acknowledged.load(Ordering::Relaxed) >= 120);
        let least = acknowledged.load(Ordering::Relaxed);
        wait_until("the archive", || show(&archive, &format!("/load/{least}")) == "x");
        // Like the services, this repeats an upload during which the member has replaced a file.
        wait_until("the upload", || upload("log") && upload("snapshots"));
        server.kill();
        least
    });

    // Files that leave the archive leave the bucket.
    let uploaded = files(&bucket)[0].join("member/wal");
    fs::write(archive.join("member/wal/expired"), "x").expect("a file");
    assert!(upload("log") && uploaded.join("expired").exists());
    fs::remove_file(archive.join("member/wal/expired")).expect("a file");
    assert!(upload("snapshots") && !uploaded.join("expired").exists());

    let before = files(&uploaded);
    fs::remove_dir_all(&instance.data_dir).expect("a directory");
    fs::remove_dir_all(archive.join("member")).expect("a directory");
    assert!(!upload("log") && !upload("snapshots"), "an empty directory is no archive");

    shell.run(block("downloaded"));
    let mut restored = Instance::at(&shell.dir.path().join("restored.etcd"));
    restored.flags.clone_from(&instance.flags);
    let server = restored.start();
    let listing = restored.request("GET", "/v2/keys/load", "").json();
    let number = |node: &serde_json::Value| node["key"].as_str()?.strip_prefix("/load/")?.parse::<u64>().ok();
    let numbers: Vec<_> = listing["node"]["nodes"].as_array().expect("keys").iter().filter_map(number).collect();
    let count = numbers.len() as u64;
    assert!(count >= least && numbers.iter().max() == Some(&count), "{count} keys, {least} were archived");

    // The archive of the restored member gets a folder of its own.
    stop(server);
    assert!(upload("snapshots"));
    assert_eq!((files(&bucket).len(), files(&uploaded)), (2, before));
}
