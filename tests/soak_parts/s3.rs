//! The manual's recipes for an archive in S3, with rclone as the client and as the server.

use std::net::TcpStream;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, thread};

use ringd_testkit::{Instance, StopOnDrop, free_port, scratch, wait_until};

use crate::tools::archiving::{archiving, files, show, stop};
use crate::tools::common::{ProcessGroup, RINGCTL, all_text};

const PAGE: &str = include_str!("../../tools/manual/src/archive.md");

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
    fn new() -> Self {
        let bin = ringd_testkit::installed_path("rclone/bin");
        let path = format!("{}:{}:/usr/bin:/bin", bin.display(), RINGCTL.parent().expect("a directory").display());
        Self { dir: scratch(), path }
    }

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
    let shell = Shell::new();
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

#[test]
fn an_encrypted_upload_is_restored_only_with_its_password() {
    const SECRET: &str = "value-that-the-provider-must-not-see";
    let shell = Shell::new();
    let _s3 = shell.start_s3();
    shell.run(block("cat > ringd-upload"));
    shell.run(block(" crypt "));

    let instance = archiving(&shell.dir.path().join("archive"), &[]);
    let server = instance.start();
    assert_eq!(instance.request("PUT", "/v2/keys/secret", &format!("value={SECRET}")).status, 201);
    stop(server);
    shell.run("for part in log snapshots; do ./ringd-upload $part archive encrypted:infra1; done");

    // grep exits with 1 if it finds nothing, and with 2 after an error.
    let finds = |script: &str| shell.try_run(script).status.code();
    let in_contents = ["archive", "s3"].map(|dir| finds(&format!("grep -rq {SECRET} {dir}")));
    let in_names = ["archive", "s3"].map(|dir| finds(&format!("find {dir} | grep -q member")));
    assert_eq!((in_contents, in_names), ([Some(0), Some(1)], [Some(0), Some(1)]));

    let download = block("downloaded").replace("s3:backups/infra1", "encrypted:infra1");
    shell.run(&download);
    assert_eq!(show(&shell.dir.path().join("restored.etcd"), "/secret"), SECRET);

    shell.run("rm -r downloaded restored.etcd");
    shell.run(block(" crypt "));
    assert!(!shell.try_run(&download).status.success(), "the command above has made another password");
}
