//! The files and directories that the programs create are accessible only to their owner, whatever the umask is.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ringd_testkit::{Instance, Server, build_program, scratch, wait_until};

use super::common::{RINGCTL, RINGWAL};

/// The same command with another umask.
fn with_umask(umask: &str, command: &Command) -> Command {
    let mut wrapped = Command::new("sh");
    wrapped.args(["-c", "umask $0; exec \"$@\"", umask]).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapped.env(name, value),
            None => wrapped.env_remove(name),
        };
    }
    wrapped
}

/// All files and directories in a directory and below.
fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| [files_below(&path), vec![path]].concat()).collect()
}

fn assert_private(directory: &Path, umask: &str) {
    for path in files_below(directory) {
        // A running server may have removed the file.
        let Ok(found) = path.symlink_metadata() else { continue };
        let expected = if found.is_dir() { 0o700 } else { 0o600 };
        assert_eq!(found.mode() & 0o777, expected, "{} with umask {umask}", path.display());
    }
}

#[test]
fn files_of_ringd_ringctl_and_ringwal_are_private() {
    for umask in ["000", "022"] {
        let scratch = scratch();
        let at = |name: &str| scratch.path().join(name).display().to_string();
        // The programs replace existing files, which may have other permissions.
        for name in ["all.db", "all.db.part", "plot.svg"] {
            std::fs::write(at(name), "old").expect("a file");
            std::fs::set_permissions(at(name), PermissionsExt::from_mode(0o666)).expect("a mode");
        }

        let mut instance = Instance::at(Path::new(&at("data")));
        let peer = instance.peer_url.replace("http:", "https:");
        instance.flags = vec![
            "--peer-auto-tls".to_owned(),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster=default={peer}"),
            format!("--log-outputs={}", at("ringd.log")),
            format!("--ringd-archive-dir={}", at("archive")),
            "--snapshot-count=10".to_owned(),
        ];
        let server = instance.started(Server::spawn(with_umask(umask, &instance.command())));
        let mut client = instance.connect();
        for n in 0..50 {
            client.request("PUT", "/v2/keys/a", &format!("value={n}"));
        }
        let archived = scratch.path().join("archive/member/snap");
        wait_until("a snapshot in the archive", || {
            files_below(&archived).iter().any(|file| file.extension() == Some("snap".as_ref()))
        });

        let endpoint = instance.client_url();
        let run = |program: &Path, api: &str, args: &[&str]| {
            let mut command = Command::new(program);
            command.args(args).env("ETCDCTL_API", api).env("ETCDCTL_ENDPOINTS", &endpoint);
            let output = with_umask(umask, &command).stdin(Stdio::null()).output().expect("the program runs");
            assert!(output.status.success(), "{args:?}: {output:?}");
        };
        run(&RINGCTL, "3", &["snapshot", "save", &at("all.db")]);
        run(&RINGCTL, "3", &["snapshot", "restore", &at("all.db"), "--data-dir", &at("restored")]);
        run(&RINGCTL, "3", &["migrate", "--data-dir", &at("migrated")]);
        run(&RINGCTL, "2", &["backup", "--data-dir", &at("data"), "--backup-dir", &at("backup")]);
        run(&RINGWAL, "2", &["plot", &at("data"), "--svg", &at("plot.svg")]);
        for name in ["all.db", "restored", "migrated", "backup", "plot.svg", "ringd.log", "data/fixtures/peer/key.pem"]
        {
            assert!(Path::new(&at(name)).exists(), "{name}");
        }
        assert_private(scratch.path(), umask);
        drop(server);
        assert_private(scratch.path(), umask);
    }
}

#[test]
fn files_of_ringbench_are_private() {
    let program = build_program("ringbench");
    for umask in ["000", "022"] {
        let scratch = scratch();
        let mut command = Command::new(&program);
        command.arg("wal").arg(scratch.path()).arg("--quick");
        let mut running =
            with_umask(umask, &command).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("ringbench runs");
        wait_until("the files", || files_below(scratch.path()).len() > 1);
        assert_private(scratch.path(), umask);
        running.kill().expect("the process runs");
        running.wait().expect("a child");
    }
}
