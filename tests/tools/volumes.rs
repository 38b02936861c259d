//! The commands that write a data directory, with the directories that services have: mount points, symbolic links, and
//! directories of another user.

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ringd_testkit::{Instance, Server, free_port, wait_until};

use super::archiving::stop;
use super::common::{PATIENT_RINGCTL, ProcessGroup, RINGCTL, ToolTest, all_text, ringctl_with};

const NOBODY: u32 = 65_534;
/// The commands, with their API. The name of the new directory follows.
const COMMANDS: [(&str, &[&str]); 5] = [
    ("3", &["snapshot", "restore", "last.db", "--data-dir"]),
    ("3", &["snapshot", "restore", "last.db", "--bump-revision=9", "--mark-compacted", "--data-dir"]),
    ("3", &["migrate", "--data-dir"]),
    ("2", &["backup", "--data-dir=source", "--backup-dir"]),
    ("2", &["backup", "--data-dir=source", "--at=rev:2", "--salvage", "--backup-dir"]),
];

/// A server with one key. The working directory has its snapshot `last.db`, and the link `source` to its data directory.
fn source(flags: &[&str]) -> ToolTest {
    let test = ToolTest::with_flags(flags);
    ringctl_with(&test.instance, "3", &["put", "k", "v"]);
    ringctl_with(&test.instance, "3", &["snapshot", "save", &test.path("last.db").display().to_string()]);
    symlink(&test.instance.data_dir, test.path("source")).expect("a link");
    test
}

/// Creates a directory that looks like the root of a new file system.
fn create_volume(path: &Path, user: Option<u32>) {
    fs::create_dir_all(path.join("lost+found")).expect("a directory");
    fs::set_permissions(path, Permissions::from_mode(0o750)).expect("a directory of this user");
    chown(path, user, user).expect("a directory of this user");
}

fn succeed(mut command: Command) {
    let output = command.output().expect("the program runs");
    assert!(output.status.success(), "{command:?}: {}", all_text(&output));
}

/// Starts a member with the directory, and reads the key.
fn assert_has_key(data_dir: &Path, flags: &[&str]) {
    let mut instance = Instance::at(data_dir);
    instance.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    let _server = instance.start();
    assert_eq!(ringctl_with(&instance, "3", &["get", "k"]), "k\nv\n");
}

fn paths_below(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| [paths_below(&path), vec![path]].concat()).collect()
}

fn assert_belongs_to(directory: &Path, user: u32) {
    for path in paths_below(directory).iter().filter(|path| !path.ends_with("lost+found")) {
        let found = path.metadata().expect("a file");
        assert_eq!((found.uid(), found.gid()), (user, user), "{}", path.display());
    }
}

#[test]
fn a_directory_behind_a_link_is_filled_and_not_replaced() {
    let test = source(&[]);
    for (number, (api, args)) in COMMANDS.into_iter().enumerate() {
        let (volume, link) = (test.path(&format!("volume{number}")), format!("link{number}"));
        create_volume(&volume, None);
        symlink(&volume, test.path(&link)).expect("a link");
        let identity = || volume.metadata().map(|found| (found.ino(), found.mode())).expect("a directory");
        let before = identity();

        succeed(test.command(PATIENT_RINGCTL, &[args, &[&link]].concat(), &[("ETCDCTL_API", api)]));
        assert!(identity() == before && test.path(&link).is_symlink());
        assert_eq!(fs::read_dir(&volume).expect("a directory").count(), 2, "only `member` is new");
        assert_has_key(&test.path(&link), &[]);
    }
}

#[test]
fn the_data_and_the_log_can_be_mount_points() {
    const MOUNT: &str = r#"mount --bind disk data && mount --bind log-disk log && exec "$@""#;
    let test = source(&[]);
    for name in ["data", "log", "disk", "log-disk"] {
        create_volume(&test.path(name), None);
    }
    let mounted = |args: &[&str]| {
        let unshare = ["--map-root-user", "--mount", "sh", "-c", MOUNT, "sh"];
        test.command("unshare", &[&unshare, args].concat(), &[("ETCDCTL_API", "3")])
    };
    succeed(mounted(&[PATIENT_RINGCTL, "snapshot", "restore", "last.db", "--data-dir=data", "--wal-dir=log"]));
    assert_has_key(&test.path("disk"), &[&format!("--wal-dir={}", test.path("log-disk").display())]);
}

#[test]
fn the_files_that_root_writes_belong_to_the_owner_of_the_directory() {
    let test = source(&["--snapshot-count=5"]);
    let run = |api, args: &[&str]| succeed(test.command(PATIENT_RINGCTL, args, &[("ETCDCTL_API", api)]));
    for (number, (api, args)) in COMMANDS.into_iter().enumerate() {
        let name = number.to_string();
        create_volume(&test.path(&name), Some(NOBODY));
        run(api, &[args, &[&name]].concat());
        assert_belongs_to(&test.path(&name), NOBODY);
    }

    // A backup links the older snapshot files if they have the right owner.
    let snapshots = || paths_below(&test.path("source/member/snap"));
    let mut client = test.instance.connect();
    wait_until("several snapshots", || {
        client.request("POST", "/v2/keys/queue", "value=1").etcd_index() > 20 && snapshots().len() > 1
    });
    create_volume(&test.path("layers"), Some(NOBODY));
    run("2", &["backup", "--data-dir=source", "--backup-dir=layers", "--backup-wal-dir=log"]);
    ["layers", "log"].into_iter().for_each(|name| assert_belongs_to(&test.path(name), NOBODY));
    assert!(snapshots().iter().filter_map(|path| path.metadata().ok()).all(|found| found.uid() == 0));

    create_volume(&test.path("server"), Some(NOBODY));
    assert_has_key(&test.path("server"), &[&format!("--ringd-restore-from={}", test.path("last.db").display())]);
    // The server may have been killed between the creation of a later file and the change of its owner.
    let mut paths = paths_below(&test.path("server/member"));
    paths.retain(|path| path.is_dir() || path.metadata().is_ok_and(|found| found.len() > 0));
    assert!(paths.len() > 4, "{paths:?}");
    assert!(paths.iter().all(|path| path.metadata().is_ok_and(|found| found.uid() == NOBODY)), "{paths:?}");
}

#[test]
fn the_user_of_a_service_needs_no_access_to_the_parent_directory() {
    let test = source(&[]);
    // The other user needs access to the program and to the sources.
    let scratch = tempfile::tempdir_in("/tmp").expect("a directory");
    let path = |name: &str| scratch.path().join(name);
    fs::set_permissions(scratch.path(), Permissions::from_mode(0o711)).expect("a directory of this user");
    fs::copy(&*RINGCTL, path("ringctl")).expect("a copy");
    fs::copy(test.path("last.db"), path("last.db")).expect("a copy");
    chown(path("last.db"), Some(NOBODY), None).expect("a file");
    create_volume(&path("source"), Some(NOBODY));
    let copy = path("source").display().to_string();
    succeed(test.command(PATIENT_RINGCTL, &["backup", "--data-dir=source", "--backup-dir", &copy], &[]));
    fs::copy(PATIENT_RINGCTL, path("patient")).expect("a copy");

    for (number, (api, args)) in COMMANDS.into_iter().enumerate() {
        let name = number.to_string();
        create_volume(&path(&name), Some(NOBODY));
        let env = [("ETCDCTL_API", api), ("RINGCTL_PROGRAM", "./ringctl")];
        let mut command = test.command("sh", &[&["patient"], args, &[&name]].concat(), &env);
        // A child of another test may still have the copy open for writing, which prevents its execution.
        wait_until("an executable copy", || Command::new(path("ringctl")).arg("--version").output().is_ok());
        command.current_dir(scratch.path()).uid(NOBODY).gid(NOBODY);
        succeed(command);
        assert!(path(&name).join("member/owner").exists());
    }
}

#[test]
fn no_member_starts_after_an_interrupted_command_until_it_is_repeated() {
    let test = source(&[]);
    // The command waits for a snapshot from a server that never responds.
    let silent = TcpListener::bind(("127.0.0.1", free_port())).expect("a free port");
    let endpoint = format!("http://{}", silent.local_addr().expect("an address"));
    create_volume(&test.path("volume"), None);
    for (name, staged) in [("volume", "volume/member.partial"), ("new", "new.partial/member.partial")] {
        let args = ["migrate", "--data-dir", name, "--dial-timeout=1h", "--command-timeout=1h"];
        let mut command = test.command(&*RINGCTL, &args, &[("ETCDCTL_API", "3"), ("ETCDCTL_ENDPOINTS", &endpoint)]);
        let running = ProcessGroup::spawn(command.stderr(Stdio::null()));
        wait_until("the incomplete directory", || test.path(staged).exists());
        drop(running);

        let instance = Instance::at(&test.path(name));
        assert_fails(instance.spawn(), "has not finished");
        succeed(test.command(PATIENT_RINGCTL, &args[..3], &[("ETCDCTL_API", "3")]));
        assert_has_key(&test.path(name), &[]);
    }
}

fn assert_fails(mut server: Server, expected: &str) {
    assert_eq!(server.wait_for_exit().code(), Some(1), "{}", server.stderr());
    assert!(server.stderr().contains(expected), "{}", server.stderr());
}

#[test]
fn a_failed_restore_of_the_server_can_be_repeated_with_another_file() {
    let test = source(&[]);
    ringctl_with(&test.instance, "3", &["put", "k", "later"]);
    ringctl_with(&test.instance, "3", &["snapshot", "save", &test.path("other.db").display().to_string()]);
    let flag = |name| format!("--ringd-restore-from={}", test.path(name).display());

    // The restore fails after the log was created, because a directory has the name of a temporary file.
    let mut instance = Instance::at(&test.path("data"));
    let obstacle = test.path("data/member/snap/0000000000000001-0000000000000001.snap.tmp");
    fs::create_dir_all(&obstacle).expect("a directory");
    instance.flags = vec![flag("other.db")];
    assert_fails(instance.spawn(), "Is a directory");
    fs::remove_dir(&obstacle).expect("an empty directory");

    instance.flags.clear();
    assert_fails(instance.spawn(), "has not finished");
    assert_has_key(&instance.data_dir, &[&flag("last.db")]);
    assert_has_key(&instance.data_dir, &[]);
}

#[test]
fn a_restore_keeps_what_is_left_after_member_was_removed() {
    let test = source(&[]);
    let left = ["member.etcd/snap/db", "member.etcd.1/snap/db", "member.ringd/LOCK", "fixtures/peer/key.pem"];
    let left = left.map(|name| test.path("data").join(name));
    for file in &left {
        fs::create_dir_all(file.parent().expect("a parent")).expect("a directory");
        fs::write(file, "kept").expect("a file");
    }

    for (api, args) in COMMANDS {
        succeed(test.command(PATIENT_RINGCTL, &[args, &["data"]].concat(), &[("ETCDCTL_API", api)]));
        assert_has_key(&test.path("data"), &[]);
        fs::remove_dir_all(test.path("data/member")).expect("a directory");
    }
    assert!(left.iter().all(|file| fs::read(file).is_ok_and(|content| content == b"kept")));
}

#[test]
fn member_can_be_a_mount_point_that_a_script_has_emptied() {
    const SCRIPT: &str = r#"mount --bind disk data/member && ! rm -rf data/member && exec "$@""#;
    let test = source(&[]);
    ["data/member", "disk", "view"].into_iter().for_each(|name| create_volume(&test.path(name), None));
    symlink(test.path("disk"), test.path("view/member")).expect("a link");

    for (api, args) in COMMANDS {
        let unshare = ["--map-root-user", "--mount", "sh", "-c", SCRIPT, "sh", PATIENT_RINGCTL];
        succeed(test.command("unshare", &[&unshare, args, &["data"]].concat(), &[("ETCDCTL_API", api)]));
        assert_has_key(&test.path("view"), &[]);
    }
}

#[test]
fn the_directories_that_root_creates_belong_to_the_owner_of_their_parent() {
    let test = source(&[]);
    let run = |api, args: &[&str]| succeed(test.command(PATIENT_RINGCTL, args, &[("ETCDCTL_API", api)]));
    create_volume(&test.path("home"), Some(NOBODY));
    for (number, (api, args)) in COMMANDS.into_iter().enumerate() {
        run(api, &[args, &[&format!("home/{number}/data")]].concat());
    }
    run("3", &["snapshot", "restore", "last.db", "--data-dir=home/data", "--wal-dir=home/logs/wal"]);

    let mut instance = Instance::at(&test.path("home/server"));
    instance.flags = vec![format!("--ringd-archive-dir={}", test.path("home/archive").display())];
    stop(instance.start());
    assert_belongs_to(&test.path("home"), NOBODY);
}
