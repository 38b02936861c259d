//! Servers without io_uring, with little lockable memory, or with a restricted `/proc`, as in containers and under systemd.

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use ringd_testkit::{Instance, Server};

use super::common::{samples, stop};

/// The id of a user without privileges.
const NOBODY: u32 = 65534;
/// Mounts `/proc` as systemd does for `ProtectProc=invisible` and `ProcSubset=pid`.
const MOUNT_PROC: &str = "mount -t proc -o subset=pid,hidepid=invisible proc /proc && exec \"$0\" \"$@\"";

/// Runs the command in a mount namespace, after a script that ends with `exec "$0" "$@"`.
fn with_mounts(script: &str, command: &Command) -> Command {
    wrap("unshare", &["--mount", "sh", "-c", script], command)
}

/// The warnings of a log that contain a text.
fn warnings(log: &str, text: &str) -> usize {
    log.lines().filter(|line| line.contains("WARN") && line.contains(text)).count()
}

/// The command line `PROGRAM ARGUMENTS… COMMAND`, for a program that runs the command.
fn wrap(program: &str, arguments: &[&str], command: &Command) -> Command {
    let mut outer = Command::new(program);
    outer.args(arguments).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => outer.env(name, value),
            None => outer.env_remove(name),
        };
    }
    outer
}

fn without_io_uring(instance: &Instance, error: &str) -> Command {
    let wrapper = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/without-io-uring");
    wrap("python3", &[wrapper, error], &instance.command())
}

#[test]
fn without_io_uring_the_server_uses_epoll_and_loses_no_writes() {
    for error in ["EPERM", "ENOSYS"] {
        let instance = Instance::new();
        let server = instance.started(Server::spawn(without_io_uring(&instance, error)));
        let mut client = instance.connect();
        for key in 0..200 {
            let answer = client.request("PUT", &format!("/v2/keys/{key}"), &format!("value={key}"));
            assert_eq!(answer.status, 201);
        }
        assert_eq!(instance.metric("ringd_ring{kind=\"epoll\"}"), 1.0);
        let log = server.stderr();
        assert_eq!(warnings(&log, "no io_uring here (io_uring_setup"), 1, "{log}");
        server.kill();
        let server = instance.started(Server::spawn(without_io_uring(&instance, error)));
        let mut client = instance.connect();
        for key in 0..200 {
            let answer = client.request("GET", &format!("/v2/keys/{key}"), "");
            assert_eq!(answer.json()["node"]["value"], key.to_string());
        }
        assert!(stop(server).contains("stopped"));
    }
}

#[test]
fn ring_io_uring_ends_the_start_where_io_uring_is_missing() {
    let instance = Instance::with_flags(&["--ringd-ring=io_uring"]);
    let mut server = Server::spawn(without_io_uring(&instance, "EPERM"));
    assert_eq!(server.wait_for_exit().code(), Some(1));
    let log = server.stderr();
    assert!(log.contains("cannot set up io_uring") && log.contains("--ringd-ring auto"), "{log}");
}

/// 64 KiB is the limit of containers in older versions of Docker.
#[test]
fn the_server_starts_with_64_kib_of_lockable_memory() {
    // The other user needs access to the program and its data.
    let scratch = tempfile::Builder::new().tempdir_in("/tmp").expect("a directory");
    std::fs::set_permissions(scratch.path(), std::fs::Permissions::from_mode(0o777)).expect("a directory of this user");
    let program = scratch.path().join("ringd");
    std::fs::copy(env!("CARGO_BIN_EXE_ringd"), &program).expect("a copy");
    let instance = Instance::at(&scratch.path().join("data"));
    let command = instance.command();
    let mut limited = Command::new("/bin/sh");
    limited.args(["-c", "ulimit -l 64 && exec \"$0\" \"$@\""]).arg(&program).args(command.get_args());
    limited.uid(NOBODY).gid(NOBODY);
    let server = instance.started(Server::spawn(limited));
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", server.pid())).expect("a process");
    let locked = limits.lines().find(|line| line.starts_with("Max locked memory")).expect("a limit");
    assert!(locked.contains(" 65536 "), "{locked}");
    let mut client = instance.connect();
    assert_eq!(client.request("PUT", "/v2/keys/a", "value=1").status, 201);
    stop(server);
}

/// Linux 6.18 has added this mode. Older kernels reject it, and the server then starts with the usual one.
#[test]
fn a_parent_that_permits_only_advised_huge_pages_does_not_enlarge_an_idle_member() {
    const ONLY_ADVISED: &str =
        "import ctypes, os, sys; ctypes.CDLL(None).prctl(41, 1, 2, 0, 0); os.execv(sys.argv[1], sys.argv[1:])";
    let instance = Instance::new();
    let server = instance.started(Server::spawn(wrap("python3", &["-c", ONLY_ADVISED], &instance.command())));
    server.wait_for_small_pages();
}

/// Where io_uring is missing, the unit tests of the rings can't compare them with it.
#[test]
fn by_default_the_server_uses_io_uring() {
    let instance = Instance::new();
    let _server = instance.start();
    assert_eq!(instance.metric("ringd_ring{kind=\"io_uring\"}"), 1.0);
}

#[test]
fn the_server_needs_only_its_own_process_in_proc() {
    let confined = |command: &Command| with_mounts(MOUNT_PROC, command);
    let mut check = Command::new(env!("CARGO_BIN_EXE_ringd"));
    check.args(["--check-config", "--data-dir", "none"]);
    let output = |mut command: Command| {
        let checked = command.env("RINGD_DEFAULT_HOST", "0.0.0.0").output().expect("ringd starts");
        String::from_utf8_lossy(&checked.stdout).into_owned()
    };
    assert_eq!(output(confined(&check)), output(check), "with the address of this machine");
    let instance = Instance::new();
    let server = instance.started(Server::spawn(confined(&instance.command())));
    let samples = samples(&instance);
    for name in ["process_resident_memory_bytes", "process_open_fds"] {
        assert!(samples[name] > 0.0, "{name}: {}", server.stderr());
    }
}

/// The memory that a member has logged at its start, in MiB.
fn memory_mib(log: &str) -> u64 {
    let (_, rest) = log.split_once("ringd may use ").unwrap_or_else(|| panic!("{log}"));
    rest.split(' ').next().and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("{log}"))
}

#[test]
fn the_memory_is_known_without_proc_and_hidden_limits_cause_one_warning() {
    let log_with = |script: &str| {
        let instance = Instance::new();
        let script = format!("mount -t tmpfs none /sys/fs/cgroup && {script}");
        let server = instance.started(Server::spawn(with_mounts(&script, &instance.command())));
        assert_eq!(instance.request("PUT", "/v2/keys/a", "value=1").status, 201);
        stop(server)
    };

    let plain = log_with("exec \"$0\" \"$@\"");
    let (in_unit, without_proc) = (log_with(MOUNT_PROC), log_with("mount -t tmpfs none /proc && exec \"$0\" \"$@\""));

    for log in [&plain, &in_unit, &without_proc] {
        assert_eq!(memory_mib(log), memory_mib(&plain), "{log}");
        assert_eq!(warnings(log, "cannot read the limits of the control group"), 1, "{log}");
    }
    assert_eq!(warnings(&in_unit, "/proc/self/statm"), 0, "{in_unit}");
}

#[test]
fn a_read_only_directory_is_reported_with_the_line_for_the_unit() {
    let disk = tempfile::tempdir().expect("a directory");
    let path = disk.path().display();
    let script = format!("mount --bind -o ro {path} {path} && exec \"$0\" \"$@\"");
    let line = format!("`ReadWritePaths={path}`");

    let wal_dir = format!("--wal-dir={path}/wal");
    for instance in [Instance::at(&disk.path().join("data")), Instance::with_flags(&[&wal_dir])] {
        let mut server = Server::spawn(with_mounts(&script, &instance.command()));
        assert_eq!(server.wait_for_exit().code(), Some(1));
        assert!(server.stderr().contains(&line), "{}", server.stderr());

        let checked = with_mounts(&script, instance.command().arg("--check-config")).output().expect("ringd starts");
        assert!(String::from_utf8_lossy(&checked.stdout).contains(&line), "{checked:?}");
    }

    let instance = Instance::with_flags(&[&format!("--ringd-archive-dir={path}/archive")]);
    let server = instance.started(Server::spawn(with_mounts(&script, &instance.command())));
    assert_eq!(warnings(&stop(server), &line), 1);
}

fn check_process(pid: impl ToString) -> (bool, String) {
    let mut check = Command::new(env!("CARGO_BIN_EXE_ringd"));
    check.args(["--check-process", &pid.to_string()]).env("RINGD_TAKEOVER", "manual").env("ETCD_MAX_LEARNERS", "7");
    let output = check.output().expect("ringd starts");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn a_process_is_checked_with_its_settings_and_its_user() {
    let scratch = tempfile::Builder::new().tempdir_in("/tmp").expect("a directory");
    std::fs::set_permissions(scratch.path(), std::fs::Permissions::from_mode(0o777)).expect("a directory of this user");
    let (program, data) = (scratch.path().join("etcd"), scratch.path().join("data"));
    std::fs::copy(env!("CARGO_BIN_EXE_ringd"), &program).expect("a copy");
    let instance = Instance::at(&data);
    let mut command = Command::new("/bin/sh");
    command.args(["-c", "exec \"$0\" \"$@\" --wal-dir log"]).arg(&program).args(instance.command().get_args());
    command.env("ETCD_QUOTA_BACKEND_BYTES", "12345678").current_dir(scratch.path()).uid(NOBODY).gid(NOBODY);
    let server = instance.started(Server::spawn(command));

    let (is_good, report) = check_process(server.pid());
    assert!(is_good && report.contains("has been started before") && !report.contains("learners"), "{report}");
    for setting in ["--quota-backend-bytes=12345678  (variable)", "--wal-dir=log  (flag)", "--ringd-takeover=manual"] {
        assert!(report.contains(setting), "{report}");
    }

    std::os::unix::fs::chown(&data, Some(0), Some(0)).expect("root");
    let (is_good, report) = check_process(server.pid());
    assert!(!is_good && report.contains("permission denied. Give "), "{report}");
}

#[test]
fn a_check_of_the_wrong_process_or_directory_fails() {
    let disk = tempfile::tempdir().expect("a directory");
    let script = format!("mount -t tmpfs none {} && exec \"$0\" \"$@\"", disk.path().display());
    let instance = Instance::at(disk.path());
    let server = instance.started(Server::spawn(with_mounts(&script, &instance.command())));

    for (pid, message) in
        [(server.pid(), "as in a container"), (0, "there is no process 0"), (std::process::id(), "not etcd or ringd")]
    {
        let (is_good, report) = check_process(pid);
        assert!(!is_good && report.contains(message), "{report}");
    }
}
